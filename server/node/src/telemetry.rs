//! What the node counts, and the log.
//!
//! Threads count for themselves ([`counters`]); [`Telemetry`] knows all of them, adds them up when somebody asks, and
//! remembers since when (`CONFIG RESETSTAT`). What happens rarely is counted under a lock here.

pub(crate) mod acl_log;
pub(crate) mod audit;
pub(crate) mod counters;
pub(crate) mod escape;
pub(crate) mod events;
pub(crate) mod histogram;
pub(crate) mod hot_keys;
pub(crate) mod insight;
mod key_sizes;
pub(crate) mod log;
mod recent;
pub(crate) mod redact;
pub(crate) mod slot_usage;
pub(crate) mod slowlog;
pub(crate) mod stalls;
pub(crate) mod totals;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use nuthatch_proto::command_table::CommandSpec;
use nuthatch_proto::ids::Timestamp;
use parking_lot::Mutex;
use tokio::runtime::RuntimeMetrics;

use counters::{COMMANDS_MAX, Sums, ThreadCounters};
use events::Events;
use histogram::Distribution;
use hot_keys::HotKeys;
use slowlog::Slowlog;
use totals::Total;

/// How many different error codes are counted apart; clients must not be able to fill the memory with new ones.
const ERROR_CODES_MAX: usize = 128;

/// A longer word is no code.
const ERROR_CODE_MAX: usize = 32;

/// After how many milliseconds the log says again that a client speaks HTTP.
const ATTACK_TOLD_EVERY: u64 = 60_000;

/// Over how many milliseconds the momentary rates are averaged.
const RATE_WINDOW_MS: u64 = 1_550;

/// A sample of the growing sums.
#[derive(Debug, Default, Clone, Copy)]
struct Sample {
    milliseconds: u64,
    commands: u64,
    lookups: u64,
    net_input: u64,
    net_output: u64,
    cycles: u64,
    busy: u64,
    replication_input: u64,
    replication_output: u64,
}

/// Rates over the last second and a half.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub(crate) struct Rates {
    pub(crate) ops_per_sec: u64,
    /// Whether any key was looked up in that time.
    pub(crate) has_lookups: bool,
    pub(crate) input_kbps: f64,
    pub(crate) output_kbps: f64,
    pub(crate) replication_input_kbps: f64,
    pub(crate) replication_output_kbps: f64,
    pub(crate) cycles_per_sec: u64,
    /// How many microseconds one took.
    pub(crate) cycle: u64,
}

/// The counters of an IO thread, and the number of its connections.
type IoThread = (Arc<ThreadCounters>, Arc<AtomicUsize>);

/// The node's counters.
#[derive(Debug, Default)]
pub(crate) struct Telemetry {
    threads: Mutex<Vec<Arc<ThreadCounters>>>,
    /// Those of the threads with connections.
    runtimes: Mutex<Vec<RuntimeMetrics>>,
    pub(crate) io_threads: Mutex<BTreeMap<usize, IoThread>>,
    baseline: Mutex<Sums>,
    /// What the distributions of commands were at the last reset, by place.
    durations_before: Mutex<HashMap<u16, Distribution>>,
    errors: Mutex<BTreeMap<String, u64>>,
    samples: Mutex<Vec<Sample>>,
    connections_received: AtomicU64,
    connections_rejected: AtomicU64,
    /// When a client was last said to speak HTTP.
    attack_told: AtomicU64,
    expiry_caught_up: AtomicU64,
    /// The commands that took long.
    pub(crate) slowlog: Slowlog,
    /// The commands with large requests, and those with large replies (COMMANDLOG).
    pub(crate) large_requests: Slowlog,
    pub(crate) large_replies: Slowlog,
    /// The moments at which something did.
    pub(crate) events: Events,
    pub(crate) hot_keys: HotKeys,
    pub(crate) insight: insight::Insight,
    pub(crate) key_sizes: key_sizes::KeySizes,
}

impl Telemetry {
    /// Counters for one more thread.
    pub(crate) fn thread(&self) -> Arc<ThreadCounters> {
        let counters = Arc::new(ThreadCounters::default());
        self.threads.lock().push(Arc::clone(&counters));
        counters
    }

    /// Counts what that runtime does too.
    pub(crate) fn watch(&self, runtime: RuntimeMetrics) {
        self.runtimes.lock().push(runtime);
    }

    /// How many seconds the busiest IO thread has worked.
    pub(crate) fn busiest_thread_seconds(&self) -> f64 {
        let busiest = self.runtimes.lock().iter().map(|runtime| runtime.worker_total_busy_duration(0)).max();
        busiest.unwrap_or_default().as_secs_f64()
    }

    /// Counts a connection that was accepted.
    pub(crate) fn connection_received(&self) {
        self.connections_received.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a connection that was turned away.
    pub(crate) fn connection_rejected(&self) {
        self.connections_rejected.fetch_add(1, Ordering::Relaxed);
    }

    /// How many connections were accepted and how many turned away.
    pub(crate) fn connections(&self) -> (u64, u64) {
        (self.connections_received.load(Ordering::Relaxed), self.connections_rejected.load(Ordering::Relaxed))
    }

    /// Whether the log is to say that a client speaks HTTP: once in a while, because whoever does can do so often.
    pub(crate) fn tells_of_attack(&self, now: Timestamp) -> bool {
        let told = self.attack_told.load(Ordering::Relaxed);
        let is_due = told == 0 || now.0.saturating_sub(told) > ATTACK_TOLD_EVERY;
        // Of several threads one tells.
        is_due
            && self
                .attack_told
                .compare_exchange(told, now.0.max(1), Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    /// Counts an error reply by its code, the reply's first word.
    pub(crate) fn error(&self, reply: &[u8]) {
        let text = reply.strip_prefix(b"-").unwrap_or(reply);
        // As in Redis: a text of one word, which a script may have made up, has no code.
        let end = text.iter().take(ERROR_CODE_MAX).position(|byte| *byte == b' ');
        let code = end.map_or("ERR".into(), |end| String::from_utf8_lossy(&text[..end]));
        let mut errors = self.errors.lock();
        if let Some(count) = errors.get_mut(&*code) {
            *count += 1;
        } else if errors.len() < ERROR_CODES_MAX {
            errors.insert(code.into_owned(), 1);
        }
    }

    /// The error codes and how often each was sent.
    pub(crate) fn errors(&self) -> Vec<(String, u64)> {
        self.errors.lock().iter().map(|(code, &count)| (code.clone(), count)).collect()
    }

    /// All threads' counters since the start.
    pub(crate) fn total(&self) -> Sums {
        self.add_to(Sums::default())
    }

    fn add_to(&self, mut sums: Sums) -> Sums {
        self.threads.lock().iter().for_each(|thread| thread.add_to(&mut sums));
        sums.net_output += totals::SHARED_OUTPUT.load(Ordering::Relaxed);
        for runtime in &*self.runtimes.lock() {
            let busy = runtime.worker_total_busy_duration(0).as_micros();
            sums.cycles += runtime.worker_park_count(0);
            sums.busy += u64::try_from(busy).unwrap_or(u64::MAX);
        }
        sums
    }

    /// How many changes all threads have made to the data. Save points depend on it, so nothing resets it.
    pub(crate) fn changes(&self) -> u64 {
        self.threads.lock().iter().map(|thread| thread.effects()).sum()
    }

    /// All threads' counters since the last reset.
    pub(crate) fn sums(&self) -> Sums {
        self.total().since(&self.baseline.lock())
    }

    fn distribution_at(&self, place: u16) -> Distribution {
        let mut distribution = Distribution::default();
        self.threads.lock().iter().for_each(|thread| thread.at(place).durations.add_to(&mut distribution));
        distribution
    }

    /// How long the calls of a command took since the last reset.
    pub(crate) fn distribution(&self, spec: &CommandSpec) -> Distribution {
        let place = counters::place(spec);
        let now = self.distribution_at(place);
        match self.durations_before.lock().get(&place) {
            Some(before) => now.since(before),
            None => now,
        }
    }

    /// How long the calls of all commands took since the start.
    pub(crate) fn all_durations(&self) -> Distribution {
        let mut distribution = Distribution::default();
        for thread in &*self.threads.lock() {
            (0..COMMANDS_MAX).for_each(|place| thread.at(place).durations.add_to(&mut distribution));
        }
        distribution
    }

    /// Notes that no expired key is waiting to be removed.
    pub(crate) fn note_expiry_caught_up(&self, now: Timestamp) {
        self.expiry_caught_up.store(now.0, Ordering::Relaxed);
    }

    pub(crate) fn expiry_caught_up(&self) -> Timestamp {
        Timestamp(self.expiry_caught_up.load(Ordering::Relaxed))
    }

    /// Begins to count from zero (`CONFIG RESETSTAT`).
    pub(crate) fn reset(&self) {
        *self.baseline.lock() = self.total();
        *self.durations_before.lock() = (0..COMMANDS_MAX)
            .map(|place| (place, self.distribution_at(place)))
            .filter(|(_, distribution)| distribution.calls() > 0)
            .collect();
        self.errors.lock().clear();
        Total::clear_all();
        stalls::reset();
        self.connections_received.store(0, Ordering::Relaxed);
        self.connections_rejected.store(0, Ordering::Relaxed);
    }

    /// Takes a sample for the momentary rates; called several times a second.
    pub(crate) fn sample(&self, milliseconds: u64) {
        let sums = self.add_to(Sums::without_commands());
        let mut samples = self.samples.lock();
        samples.retain(|sample| milliseconds.saturating_sub(sample.milliseconds) <= RATE_WINDOW_MS);
        samples.push(Sample {
            milliseconds,
            commands: sums.commands,
            lookups: sums.keyspace_hits + sums.keyspace_misses,
            net_input: sums.net_input,
            net_output: sums.net_output,
            cycles: sums.cycles,
            busy: sums.busy,
            replication_input: Total::ReplicationBytesIn.get(),
            replication_output: Total::ReplicationBytesOut.get(),
        });
    }

    /// The momentary rates.
    pub(crate) fn rates(&self) -> Rates {
        let samples = self.samples.lock();
        let (Some(first), Some(last)) = (samples.first(), samples.last()) else { return Rates::default() };
        let Some(elapsed @ 1..) = last.milliseconds.checked_sub(first.milliseconds) else {
            return Rates::default();
        };
        let kilobytes = |bytes: u64| bytes as f64 / 1024.0 / (elapsed as f64 / 1000.0);
        let cycles = last.cycles - first.cycles;
        Rates {
            ops_per_sec: (last.commands - first.commands) * 1000 / elapsed,
            has_lookups: last.lookups != first.lookups,
            cycles_per_sec: cycles * 1000 / elapsed,
            cycle: (last.busy - first.busy) / cycles.max(1),
            input_kbps: kilobytes(last.net_input - first.net_input),
            output_kbps: kilobytes(last.net_output - first.net_output),
            replication_input_kbps: kilobytes(last.replication_input.saturating_sub(first.replication_input)),
            replication_output_kbps: kilobytes(
                last.replication_output.saturating_sub(first.replication_output),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_is_told_of_at_once_and_then_once_a_minute() {
        let telemetry = Telemetry::default();
        let told = [5000, 5000, 65_000, 65_001, 65_002, 125_002]
            .map(|now| telemetry.tells_of_attack(Timestamp(now)));
        assert_eq!(told, [true, false, false, true, false, true]);
    }

    #[test]
    fn errors_are_counted_by_their_code_up_to_a_bound() {
        let telemetry = Telemetry::default();
        telemetry.error(b"-ERR no\r\n");
        telemetry.error(b"-ERR other\r\n");
        telemetry.error(b"-WRONGPASS x\r\n");
        telemetry.error(b"-made-up\r\n");
        assert_eq!(telemetry.errors(), [("ERR".to_owned(), 3), ("WRONGPASS".to_owned(), 1)]);
        (0..1000).for_each(|n| telemetry.error(format!("-E{n} x").as_bytes()));
        assert_eq!(telemetry.errors().len(), ERROR_CODES_MAX);
    }

    #[test]
    fn rates_are_what_happened_between_the_samples() {
        let telemetry = Telemetry::default();
        let thread = telemetry.thread();
        telemetry.sample(1000);
        thread.commands.add(500);
        thread.net_input.add(1024);
        telemetry.sample(1500);
        let rates = telemetry.rates();
        assert_eq!((rates.ops_per_sec, rates.input_kbps), (1000, 2.0));
    }
}
