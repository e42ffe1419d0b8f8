//! One thread's counters: written by that thread alone, read by whoever reports them.
//!
//! Because there is one writer, counting is a load and a store, not a locked instruction. `CONFIG RESETSTAT` therefore
//! does not write here: it remembers what the sums were ([`super::Telemetry`]).
//!
//! Changes to the data are counted by who hears of them all (`effects/tap`).

use std::sync::atomic::{AtomicU64, Ordering};

use nuthatch_engine::Stats;
use nuthatch_memcached::Counter as MemcachedCounter;
use nuthatch_proto::command_table::{CommandSpec, Handler};

use super::histogram::Histogram;
use super::hot_keys::Sampler;

/// Room for every command of the table.
pub(crate) const COMMANDS_MAX: u16 = Handler::INDEXES;

const MEMCACHED_COUNTERS: usize = MemcachedCounter::NAMES.len();

/// A counter with one writer.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    /// Adds; only the thread that owns the counter may.
    #[inline]
    pub(crate) fn add(&self, n: u64) {
        self.0.store(self.0.load(Ordering::Relaxed).wrapping_add(n), Ordering::Relaxed);
    }

    /// Sets; only the thread that owns the counter may.
    #[inline]
    pub(crate) fn set(&self, n: u64) {
        self.0.store(n, Ordering::Relaxed);
    }

    /// Reads, from any thread.
    #[inline]
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// What happened to one command.
#[derive(Debug, Default)]
pub(crate) struct CommandCounters {
    /// How often it ran.
    pub(crate) calls: Counter,
    /// How long that took in nanoseconds; commands of one batch share its time evenly.
    pub(crate) nanoseconds: Counter,
    /// How long each call took.
    pub(crate) durations: Histogram,
    /// How often it was refused before it ran.
    pub(crate) rejected: Counter,
    /// How often it answered with an error.
    pub(crate) failed: Counter,
}

/// One thread's counters.
#[derive(Debug)]
pub(crate) struct ThreadCounters {
    /// Commands that ran.
    pub(crate) commands: Counter,
    /// How often something was read from a client.
    pub(crate) reads: Counter,
    /// How often something was written to one.
    pub(crate) writes: Counter,
    /// Bytes read from clients.
    pub(crate) net_input: Counter,
    /// Bytes written to clients.
    pub(crate) net_output: Counter,
    /// Of the proxy port: requests, repeated rounds, and errors for requests that did not or may have run.
    pub(crate) proxy_requests: Counter,
    pub(crate) proxy_retries: Counter,
    pub(crate) proxy_failed: Counter,
    pub(crate) proxy_uncertain: Counter,
    pub(crate) proxy_recovered: Counter,
    pub(crate) proxy_resent: Counter,
    /// Replies that were errors.
    pub(crate) error_replies: Counter,
    /// Requests that only the single layout accepts.
    pub(crate) cross_slot: Counter,
    pub(crate) sampler: Sampler,
    /// Changes to the data.
    effects: Counter,
    keyspace_hits: Counter,
    keyspace_misses: Counter,
    expired_keys: Counter,
    evicted_keys: Counter,
    expired_fields: Counter,
    /// How often the requests of a client were run, how many were decoded, and the same for prefetched keys.
    pub(crate) batches: Counter,
    pub(crate) requests: Counter,
    pub(crate) prefetches: Counter,
    pub(crate) prefetched_keys: Counter,
    pub(crate) memcached: [Counter; MEMCACHED_COUNTERS],
    by_command: Box<[CommandCounters]>,
}

impl Default for ThreadCounters {
    fn default() -> Self {
        Self {
            commands: Counter::default(),
            reads: Counter::default(),
            writes: Counter::default(),
            net_input: Counter::default(),
            net_output: Counter::default(),
            proxy_requests: Counter::default(),
            proxy_retries: Counter::default(),
            proxy_failed: Counter::default(),
            proxy_uncertain: Counter::default(),
            proxy_recovered: Counter::default(),
            proxy_resent: Counter::default(),
            error_replies: Counter::default(),
            cross_slot: Counter::default(),
            sampler: Sampler::default(),
            effects: Counter::default(),
            keyspace_hits: Counter::default(),
            keyspace_misses: Counter::default(),
            expired_keys: Counter::default(),
            evicted_keys: Counter::default(),
            expired_fields: Counter::default(),
            batches: Counter::default(),
            requests: Counter::default(),
            prefetches: Counter::default(),
            prefetched_keys: Counter::default(),
            memcached: Default::default(),
            by_command: (0..COMMANDS_MAX).map(|_| CommandCounters::default()).collect(),
        }
    }
}

/// The place of a command among all commands' counters.
#[inline]
pub(crate) fn place(spec: &CommandSpec) -> u16 {
    spec.index()
}

impl ThreadCounters {
    /// The counters of one command.
    #[inline]
    pub(crate) fn command(&self, spec: &CommandSpec) -> &CommandCounters {
        &self.by_command[usize::from(place(spec))]
    }

    /// The counters of the command at that place.
    pub(crate) fn at(&self, place: u16) -> &CommandCounters {
        &self.by_command[usize::from(place)]
    }

    /// Counts a change to the data.
    #[inline]
    pub(crate) fn count_effect(&self) {
        self.effects.add(1);
    }

    /// How many changes the thread has made.
    pub(crate) fn effects(&self) -> u64 {
        self.effects.get()
    }

    /// Takes over what the engine counted for this thread.
    #[inline]
    pub(crate) fn publish(&self, stats: &Stats) {
        self.keyspace_hits.set(stats.keyspace_hits);
        self.keyspace_misses.set(stats.keyspace_misses);
        self.expired_keys.set(stats.expired_keys);
        self.evicted_keys.set(stats.evicted_keys);
        self.expired_fields.set(stats.expired_fields);
    }

    /// Adds the thread's counters to sums.
    pub(crate) fn add_to(&self, sums: &mut Sums) {
        sums.commands += self.commands.get();
        sums.reads += self.reads.get();
        sums.writes += self.writes.get();
        sums.net_input += self.net_input.get();
        sums.net_output += self.net_output.get();
        sums.proxy_requests += self.proxy_requests.get();
        sums.proxy_retries += self.proxy_retries.get();
        sums.proxy_failed += self.proxy_failed.get();
        sums.proxy_uncertain += self.proxy_uncertain.get();
        sums.proxy_recovered += self.proxy_recovered.get();
        sums.proxy_resent += self.proxy_resent.get();
        sums.error_replies += self.error_replies.get();
        sums.cross_slot += self.cross_slot.get();
        sums.keyspace_hits += self.keyspace_hits.get();
        sums.keyspace_misses += self.keyspace_misses.get();
        sums.expired_keys += self.expired_keys.get();
        sums.evicted_keys += self.evicted_keys.get();
        sums.expired_fields += self.expired_fields.get();
        sums.batches += self.batches.get();
        sums.requests += self.requests.get();
        sums.prefetches += self.prefetches.get();
        sums.prefetched_keys += self.prefetched_keys.get();
        for (sum, own) in sums.memcached.iter_mut().zip(&self.memcached) {
            *sum += own.get();
        }
        for (sum, own) in sums.by_command.iter_mut().zip(&self.by_command) {
            sum.calls += own.calls.get();
            sum.nanoseconds += own.nanoseconds.get();
            sum.rejected += own.rejected.get();
            sum.failed += own.failed.get();
        }
    }
}

/// One command's counters, summed over the threads.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CommandSums {
    pub(crate) calls: u64,
    pub(crate) nanoseconds: u64,
    pub(crate) rejected: u64,
    pub(crate) failed: u64,
}

/// All threads' counters together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sums {
    pub(crate) commands: u64,
    pub(crate) reads: u64,
    pub(crate) writes: u64,
    pub(crate) net_input: u64,
    pub(crate) net_output: u64,
    pub(crate) proxy_requests: u64,
    pub(crate) proxy_retries: u64,
    pub(crate) proxy_failed: u64,
    pub(crate) proxy_uncertain: u64,
    pub(crate) proxy_recovered: u64,
    pub(crate) proxy_resent: u64,
    pub(crate) error_replies: u64,
    pub(crate) cross_slot: u64,
    pub(crate) keyspace_hits: u64,
    pub(crate) keyspace_misses: u64,
    pub(crate) expired_keys: u64,
    pub(crate) evicted_keys: u64,
    pub(crate) expired_fields: u64,
    pub(crate) batches: u64,
    pub(crate) requests: u64,
    pub(crate) prefetches: u64,
    pub(crate) prefetched_keys: u64,
    /// How often the threads woke, did what there was to do, and rested.
    pub(crate) cycles: u64,
    /// For how long they did not rest, in microseconds.
    pub(crate) busy: u64,
    pub(crate) memcached: [u64; MEMCACHED_COUNTERS],
    by_command: Vec<CommandSums>,
}

impl Default for Sums {
    fn default() -> Self {
        Self {
            by_command: vec![CommandSums::default(); usize::from(COMMANDS_MAX)],
            ..Self::without_commands()
        }
    }
}

impl Sums {
    /// Skips the counters of each command, which take most of the time to add up.
    pub(super) fn without_commands() -> Self {
        Self {
            commands: 0,
            reads: 0,
            writes: 0,
            net_input: 0,
            net_output: 0,
            proxy_requests: 0,
            proxy_retries: 0,
            proxy_failed: 0,
            proxy_uncertain: 0,
            proxy_recovered: 0,
            proxy_resent: 0,
            error_replies: 0,
            cross_slot: 0,
            keyspace_hits: 0,
            keyspace_misses: 0,
            expired_keys: 0,
            evicted_keys: 0,
            expired_fields: 0,
            batches: 0,
            requests: 0,
            prefetches: 0,
            prefetched_keys: 0,
            cycles: 0,
            busy: 0,
            memcached: [0; MEMCACHED_COUNTERS],
            by_command: Vec::new(),
        }
    }

    /// One command's sums.
    pub(crate) fn command(&self, spec: &CommandSpec) -> CommandSums {
        self.by_command[usize::from(place(spec))]
    }

    /// How long all commands took, in microseconds.
    pub(crate) fn in_commands(&self) -> u64 {
        self.by_command.iter().map(|command| command.nanoseconds).sum::<u64>() / 1000
    }

    /// What was counted since `earlier`.
    pub(crate) fn since(mut self, earlier: &Self) -> Self {
        let less = |now: &mut u64, then: u64| *now = now.saturating_sub(then);
        less(&mut self.commands, earlier.commands);
        less(&mut self.reads, earlier.reads);
        less(&mut self.writes, earlier.writes);
        less(&mut self.net_input, earlier.net_input);
        less(&mut self.net_output, earlier.net_output);
        less(&mut self.proxy_requests, earlier.proxy_requests);
        less(&mut self.proxy_retries, earlier.proxy_retries);
        less(&mut self.proxy_failed, earlier.proxy_failed);
        less(&mut self.proxy_uncertain, earlier.proxy_uncertain);
        less(&mut self.proxy_recovered, earlier.proxy_recovered);
        less(&mut self.proxy_resent, earlier.proxy_resent);
        less(&mut self.error_replies, earlier.error_replies);
        less(&mut self.cross_slot, earlier.cross_slot);
        less(&mut self.keyspace_hits, earlier.keyspace_hits);
        less(&mut self.keyspace_misses, earlier.keyspace_misses);
        less(&mut self.expired_keys, earlier.expired_keys);
        less(&mut self.evicted_keys, earlier.evicted_keys);
        less(&mut self.expired_fields, earlier.expired_fields);
        less(&mut self.batches, earlier.batches);
        less(&mut self.requests, earlier.requests);
        less(&mut self.prefetches, earlier.prefetches);
        less(&mut self.prefetched_keys, earlier.prefetched_keys);
        less(&mut self.cycles, earlier.cycles);
        less(&mut self.busy, earlier.busy);
        for (now, then) in self.memcached.iter_mut().zip(earlier.memcached) {
            less(now, then);
        }
        for (now, then) in self.by_command.iter_mut().zip(&earlier.by_command) {
            less(&mut now.calls, then.calls);
            less(&mut now.nanoseconds, then.nanoseconds);
            less(&mut now.rejected, then.rejected);
            less(&mut now.failed, then.failed);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use nuthatch_proto::command_table::commands;

    use super::*;

    #[test]
    fn every_command_has_a_place_of_its_own() {
        let mut taken = HashMap::new();
        let all = commands().iter().flat_map(|spec: &CommandSpec| [spec].into_iter().chain(spec.subcommands));
        for spec in all.filter(|spec| spec.handler != Handler::Container) {
            let place = place(spec);
            assert!(place < COMMANDS_MAX - 1, "{}", spec.name);
            assert_eq!(taken.insert(place, spec.name), None, "{}", spec.name);
        }
    }

    #[test]
    fn sums_start_again_from_a_baseline() {
        let counters = ThreadCounters::default();
        counters.commands.add(3);
        let mut then = Sums::default();
        counters.add_to(&mut then);
        counters.commands.add(2);
        let mut now = Sums::default();
        counters.add_to(&mut now);
        assert_eq!(now.since(&then).commands, 2);
    }
}
