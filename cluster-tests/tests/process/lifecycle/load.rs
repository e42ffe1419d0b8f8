//! The clients that run during a step. Each kind of port has a writer, a blocked worker, a stream reader and a subscriber.
//!
//! The writer sends numbered items to a list, a queue, a stream and a channel. The consumers block without a timeout, so a
//! lost wake-up stops them for good.

mod client;
mod history;
mod memcached;
mod search;

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nuthatch_engine::Rng;
use nuthatch_harness::{eventually, first_error, wait_for};
use nuthatch_proto::resp::Frame;
use parking_lot::Mutex;

use self::client::{CLOSED, Client, Port};
pub(super) use self::client::{Directory, Endpoint};
pub(super) use self::history::{Allowance, Disruption};
use self::history::{History, Item, Outcome, SUBSCRIBER_CLOSED, Sink};
pub(super) use self::memcached::MemcachedLoad;
pub(super) use self::search::SearchLoad;
use super::deployment::Deployment;
use super::model::{TAGS, numbers};
use super::plan::{Feature, Features};
use super::workload::{Form, padded, words};
use super::{memory, pick};

const CONSUMED: [Sink; 3] = [Sink::Queue, Sink::Stream, Sink::Channel];

/// Writers do not pause for this long around a fault, so that it meets requests in flight.
const BURST: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
enum Phase {
    Writing { burst_end: Instant },
    Draining,
    Done,
}

/// What the clients of one port share.
struct Group {
    port: Port,
    tag: char,
    prefix: String,
    features: Features,
    phase: Mutex<Phase>,
    history: Mutex<History>,
}

pub(super) struct Load {
    groups: Vec<Arc<Group>>,
    writers: Vec<JoinHandle<()>>,
}

impl Load {
    /// Returns once every client works.
    pub(super) fn start(deployment: &Deployment, step: usize, rng: &mut Rng) -> Self {
        let ports = [Port::Data, Port::Unix, Port::Proxy, Port::Sentinel];
        let mut load = Self { groups: Vec::new(), writers: Vec::new() };
        let first_tag = rng.below(TAGS.len());
        for port in ports.into_iter().take(if deployment.is_cluster() { 4 } else { 2 }) {
            let tag = TAGS[(first_tag + port as usize) % TAGS.len()];
            // Where the layout allows it, an item spans slots.
            let slot = if deployment.has(Feature::Sharded) { format!("{{{tag}}}") } else { String::new() };
            let group = Arc::new(Group {
                port,
                tag,
                prefix: format!("{slot}load:{step}:{port:?}:"),
                features: deployment.features.clone(),
                phase: Mutex::new(Phase::Writing { burst_end: Instant::now() }),
                history: Mutex::default(),
            });
            let mut spawn = |sink: Option<Sink>| {
                let client = Client::new(&deployment.directory, port, tag, rng);
                let group = Arc::clone(&group);
                thread::spawn(move || match sink {
                    Some(sink) => group.consume(client, sink),
                    None => group.write(client),
                })
            };
            CONSUMED.into_iter().for_each(|sink| drop(spawn(Some(sink))));
            load.writers.push(spawn(None));
            load.groups.push(group);
        }
        load.await_progress(&CONSUMED);
        for mut history in load.groups.iter().map(|group| group.history.lock()) {
            history.began_at = history.items.len();
        }
        load.burst();
        load
    }

    pub(super) fn burst(&self) {
        self.enter(Phase::Writing { burst_end: Instant::now() + BURST });
        self.writers.iter().for_each(|writer| writer.thread().unpark());
    }

    /// The hash tag of the proxy clients' keys.
    pub(super) fn proxied_tag(&self) -> char {
        self.groups.iter().find(|group| group.port == Port::Proxy).expect("it is a cluster").tag
    }

    fn enter(&self, phase: Phase) {
        self.groups.iter().for_each(|group| *group.phase.lock() = phase);
    }

    /// Waits until every worker has got a job that was sent after this call.
    pub(super) fn await_jobs(&self) {
        self.await_progress(&[Sink::Queue]);
    }

    fn await_progress(&self, sinks: &[Sink]) {
        for mut history in self.groups.iter().map(|group| group.history.lock()) {
            history.recovered_at = history.items.len();
        }
        for group in &self.groups {
            group.wait_for(|history| {
                let is_stuck =
                    |sink: &&Sink| history.received[**sink as usize].last() < Some(&history.recovered_at);
                sinks
                    .iter()
                    .find(is_stuck)
                    .map_or(Ok(()), |sink| Err(format!("the {sink:?} delivers nothing")))
            });
        }
    }

    /// Checks that every client works again, stops the writers, and checks what the clients have seen.
    pub(super) fn finish(&mut self, deployment: &Deployment, allowance: &Allowance) {
        self.await_progress(&CONSUMED);
        self.enter(Phase::Draining);
        eventually("the writers get their last replies", || self.writers.iter().all(JoinHandle::is_finished));
        self.writers.drain(..).for_each(|writer| writer.join().expect("the writer ends normally"));
        for group in &self.groups {
            let reads = [
                format!("LRANGE {} 0 -1", group.key(Sink::List)),
                format!("XRANGE {} - +", group.key(Sink::Stream)),
            ];
            let stored = Form::Plain.run(&mut deployment.owner(group.tag).server.connect(), &reads);
            let is_proxied = group.port == Port::Proxy
                || (group.port == Port::Sentinel && deployment.has(Feature::Sharded));
            group.wait_for(|history| {
                history.check(&items(&stored[0]), &items(&stored[1]), allowance, is_proxied)
            });
            for (entry, error) in &group.history.lock().errors {
                let has_missed = allowance.disconnects_subscribers && error == SUBSCRIBER_CLOSED;
                let is_spared = group.port == Port::Proxy
                    && !has_missed
                    && allowance.only_entry.is_some_and(|only| only != *entry);
                assert!(
                    allowance.permits(error, is_proxied) && !is_spared,
                    "{} {error} at node {entry}",
                    group.prefix
                );
            }
        }
    }

    /// Wakes the consumers with a last item, so that they end, and deletes the keys.
    pub(super) fn clean_up(&self, deployment: &Deployment) {
        self.enter(Phase::Done);
        for group in &self.groups {
            let mut lines = group.lines(group.history.lock().items.len(), 0);
            lines.extend(
                [Sink::List, Sink::Queue, Sink::Stream].map(|sink| format!("DEL {}", group.key(sink))),
            );
            Form::Plain.run(&mut deployment.owner(group.tag).server.connect(), &lines);
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.enter(Phase::Done);
    }
}

fn items(reply: &Frame) -> Vec<usize> {
    numbers(reply).into_iter().map(|number| number as usize).collect()
}

impl Group {
    fn key(&self, sink: Sink) -> String {
        format!("{}{sink:?}", self.prefix)
    }

    fn wait_for(&self, check: impl Fn(&History) -> Result<(), String>) {
        if let Err(problem) = wait_for(|| check(&self.history.lock())) {
            let History { items, recovered_at, errors, .. } = &*self.history.lock();
            panic!(
                "{} {problem}; {} items, recovery at {recovered_at}, errors {errors:?}",
                self.prefix,
                items.len()
            );
        }
    }

    /// The commands of an item, in the order of [`Sink`].
    fn lines(&self, item: usize, job_len: usize) -> Vec<String> {
        vec![
            format!("RPUSH {} {item}", self.key(Sink::List)),
            format!("RPUSH {} {}", self.key(Sink::Queue), padded(item as u64, job_len)),
            format!("XADD {} {item}-1 item {item}", self.key(Sink::Stream)),
            format!("PUBLISH {} {item}", self.key(Sink::Channel)),
        ]
    }

    fn phase(&self) -> Phase {
        *self.phase.lock()
    }

    fn connect(&self, client: &mut Client) -> bool {
        let unexpected = client.connect();
        self.history.lock().errors.extend(unexpected.map(|error| (client.entry, error)));
        client.is_connected()
    }

    fn write(&self, mut client: Client) {
        while let Phase::Writing { burst_end } = self.phase() {
            if !client.is_connected() && !self.connect(&mut client) {
                continue;
            }
            let begun = Instant::now();
            self.write_item(&mut client);
            if client.is_connected() && client.rng.below(4) == 0 {
                let lines = memory::pressure(&self.features, self.tag, &mut client.rng);
                let replies = client.send(&Form::Plain.requests(&lines));
                let error = first_error(&replies).map(|error| (client.entry, cause(error)));
                self.history.lock().errors.extend(error);
            }
            if client.is_connected() && client.rng.below(16) == 0 {
                self.keep_slot_busy(&mut client);
            }
            if begun > burst_end {
                // A slow build gets less load.
                thread::park_timeout(
                    (begun.elapsed() * 8).clamp(Duration::from_millis(10), Duration::from_millis(50)),
                );
            }
        }
    }

    /// Holds the queue's slot for some milliseconds, so that its worker and the background work are deferred.
    fn keep_slot_busy(&self, client: &mut Client) {
        let key = format!("{}slow", self.prefix);
        let lines = [
            format!("LLEN {}", self.key(Sink::Queue)),
            format!("SETRANGE {key} 1200 x"),
            format!("LCS {key} {key} LEN"),
            format!("DEL {key}"),
        ];
        let replies = client.send(&Form::Transaction.requests(&lines));
        self.history.lock().errors.extend(first_error(&replies).map(|error| (client.entry, cause(error))));
    }

    fn write_item(&self, client: &mut Client) {
        let form = Form::draw(&self.features, &mut client.rng);
        let is_atomic = form != Form::Plain;
        let mut history = self.history.lock();
        let item = history.items.len();
        history.items.push(Item { is_atomic, outcomes: [Outcome::Unknown; 4] });
        // Large jobs must not pile up in a full cache while the worker is away.
        let is_queue_empty =
            history.received[Sink::Queue as usize].last().is_some_and(|last| last + 1 == item);
        drop(history);
        let is_large = self.features.contains(&Feature::Large) && is_queue_empty && client.rng.below(16) == 0;
        let job_len = if is_large { pick(&mut client.rng, &[20_000, 300_000]) } else { 0 };
        let replies = client.send(&form.requests(&self.lines(item, job_len)));
        let errors =
            [0, 1, 2, 3].map(|sink| if is_atomic { first_error(&replies) } else { replies[sink].as_error() });
        let mut history = self.history.lock();
        history.items[item].outcomes = errors.map(Outcome::of);
        history.errors.extend(errors.into_iter().flatten().map(|error| (client.entry, cause(error))));
    }

    fn consume(&self, mut client: Client, sink: Sink) {
        let key = self.key(sink);
        let mut last_id = "0".to_owned();
        let mut heard_before = Vec::new();
        client.avoids_standby = sink == Sink::Channel;
        while !matches!(self.phase(), Phase::Done) {
            let is_new = !client.is_connected();
            if is_new && !self.connect(&mut client) {
                continue;
            }
            let request = match sink {
                Sink::Channel if is_new => words(&format!("SUBSCRIBE {key}")),
                Sink::Channel => Vec::new(),
                Sink::Stream => words(&format!("XREAD BLOCK 0 STREAMS {key} {last_id}")),
                Sink::List | Sink::Queue => words(&format!("BLPOP {key} 0")),
            };
            let reply = client.send(&[request]).remove(0);
            let mut history = self.history.lock();
            if let Some(error) = reply.as_error() {
                history.unanswered_pops +=
                    usize::from(sink == Sink::Queue && Outcome::of(Some(error)) == Outcome::Unknown);
                let error = if sink == Sink::Channel && error == CLOSED { SUBSCRIBER_CLOSED } else { error };
                history.errors.insert((client.entry, error.to_owned()));
            } else if sink == Sink::Channel && is_new {
                // A message can reach the next node after the subscriber has.
                heard_before.clone_from(&history.received[sink as usize]);
            } else if let received @ [.., last] = &items(&reply)[..] {
                last_id = format!("{last}-1");
                history.received[sink as usize]
                    .extend(received.iter().filter(|item| !heard_before.contains(item)));
            } else {
                history.errors.insert((client.entry, format!("MALFORMED {reply:?} from the {sink:?}")));
            }
        }
    }
}

fn cause(error: &str) -> String {
    error.trim_start_matches("EXECABORT Transaction discarded because of: ").to_owned()
}
