//! Clients that do more than write and read: lists, sets, counters, queues, compare-and-set, keys that expire.
//!
//! A composer belongs to one shard and does one thing after the other, of the kinds that the run asks for. All of a shard do the same
//! kind of thing at the same moments, with few keys: so they meet. What one asks for and hears are [`Transaction`]s. Several steps go out
//! as one MULTI, all at once; a swap takes two rounds, for it has to know what it replaces.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use nuthatch_proto::resp::Frame;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::caller::Caller;
use super::history::{Answer, Micros};
use super::journal::Journal;
use super::keys::{Key, Share, unique};
use super::transaction::{Kind, Step, Transaction};
use super::workload::turn;
use crate::sim::random::Random;

/// How many keys that expire a client looks after.
const LEASES: usize = 8;

/// When the composers of a shard take their turns.
#[derive(Debug, Clone, Copy)]
pub struct Beat {
    /// The first time.
    pub begin: Instant,
    /// How long it is until the next one.
    pub period: Duration,
    /// What they choose by together.
    pub seed: u64,
}

impl Beat {
    /// The chance that all of them have in common at that time.
    fn random(self, due: Instant) -> Random {
        let beats = (due - self.begin).as_nanos() / self.period.as_nanos().max(1);
        Random::new(self.seed.wrapping_add(u64::try_from(beats).unwrap_or(0)))
    }
}

/// See the module.
#[derive(Debug)]
pub struct Composer {
    /// Its number among all clients.
    pub id: u32,
    /// Which keys it uses.
    pub share: Share,
    /// What it does.
    pub kinds: Vec<Kind>,
    /// Whom it asks.
    pub caller: Caller,
    /// What it chooses by.
    pub random: Random,
    /// Where it is noted.
    pub journal: Arc<Journal>,
    /// The keys it has set for a while.
    pub leases: VecDeque<Key>,
    /// How many values it has used.
    pub values: u32,
}

impl Composer {
    /// Goes on until it is told to stop. The others of its shard have the same `beat`.
    pub async fn work(mut self, beat: Beat, stop: Arc<AtomicBool>) {
        let mut ticks = interval_at(beat.begin, beat.period);
        // Who was held up comes back into step.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while let Some(due) = turn(&mut ticks, &stop).await {
            let Some(kind) = beat.random(due).pick(&self.kinds) else { return };
            let steps = self.choose(kind);
            match &steps[..] {
                [Step::Swap(key, _, new)] => self.swap(*key, *new).await,
                _ => self.run(steps).await,
            }
        }
    }

    fn value(&mut self) -> u64 {
        self.values += 1;
        unique(self.id, self.values)
    }

    /// What is asked for next; the answers are still to come.
    fn choose(&mut self, kind: Kind) -> Vec<Step> {
        let is_write = self.random.chance(500);
        let group = self.journal.keys.draw(Some(kind), &self.share, &mut self.random);
        let step = match (kind, is_write) {
            (Kind::Append, _) => {
                let steps = (0..self.random.within(1..5)).map(|_| {
                    let key = group.sibling(self.random.within(0..3));
                    let is_write = self.random.chance(500);
                    if is_write { Step::Append(key, self.value()) } else { Step::List(key, Vec::new()) }
                });
                return steps.collect();
            }
            (Kind::Set, true) => Step::Add(group, self.value()),
            (Kind::Set, false) => Step::Members(group, Vec::new()),
            (Kind::Counter, true) => Step::Increment(group, None),
            (Kind::Counter, false) => Step::Count(group, 0),
            (Kind::Queue, true) => Step::Push(group, self.value()),
            (Kind::Queue, false) => Step::Pop(group, None),
            (Kind::Swap, true) => Step::Swap(group, None, self.value()),
            (Kind::Swap, false) => Step::Get(group, None),
            (Kind::Expiry, _) => self.lease_or_peek(),
        };
        vec![step]
    }

    fn lease_or_peek(&mut self) -> Step {
        if self.leases.len() < LEASES || self.random.chance(100) {
            let value = self.value();
            let own = |number| Key::grouped(Kind::Expiry, value << 16 | number, 0);
            let mut keys = (0..).map(own);
            let key = keys.find(|key| self.share.has(*key)).unwrap_or(own(0));
            self.leases.push_back(key);
            if self.leases.len() > LEASES {
                self.leases.pop_front();
            }
            return Step::Lease(key, value, self.random.within(500..5000));
        }
        Step::Peek(self.leases[self.random.below(self.leases.len())], None)
    }

    fn note(&self, node: usize, steps: Vec<Step>, from: Micros, answer: Answer) {
        let (client, to) = (self.id, self.journal.now());
        self.journal.note_transaction(Transaction { client, node, steps, from, to, answer });
    }

    /// One command, or several as one.
    async fn run(&mut self, mut steps: Vec<Step>) {
        let (node, from) = (self.caller.node, self.journal.now());
        let answer = match self.caller.ask(&requests(&steps)).await {
            Ok(frames) => hear_all(&mut steps, &frames),
            Err(answer) => answer,
        };
        self.note(node, steps, from, answer);
    }

    /// Looks, and replaces what it saw if nobody else has.
    async fn swap(&mut self, key: Key, new: u64) {
        let words = |words: &[&str]| words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>();
        let (node, from, name) = (self.caller.node, self.journal.now(), key.text());
        let seen = self.caller.ask(&[words(&["WATCH", &name]), request(&Step::Get(key, None))]).await;
        let mut steps = vec![Step::Get(key, None)];
        let answer = seen.map_or_else(|answer| answer, |frames| hear(&mut steps, &frames[1..]));
        let Step::Get(_, old) = steps[0] else { return };
        self.note(node, steps, from, answer);
        if answer != Answer::Ok || self.caller.node != node {
            return;
        }
        // That it holds what was seen is decided at the end.
        let (set, from) = (request(&Step::Swap(key, old, new)), self.journal.now());
        let answer = match self.caller.ask(&[words(&["MULTI"]), set, words(&["EXEC"])]).await {
            // Somebody else was faster.
            Ok(frames) if frames.last().is_some_and(|last| last.as_elements().is_none()) => return,
            Ok(_) => Answer::Ok,
            Err(answer) => answer,
        };
        self.note(node, vec![Step::Swap(key, old, new)], from, answer);
    }
}

/// The commands for steps that are carried out as one.
pub fn requests(steps: &[Step]) -> Vec<Vec<String>> {
    let mut requests: Vec<_> = steps.iter().map(request).collect();
    if requests.len() > 1 {
        requests.insert(0, vec!["MULTI".to_owned()]);
        requests.push(vec!["EXEC".to_owned()]);
    }
    requests
}

/// Fills in what was answered to them.
pub fn hear_all(steps: &mut [Step], frames: &[Frame]) -> Answer {
    let Some(last) = frames.last().filter(|_| steps.len() > 1) else { return hear(steps, frames) };
    match last.as_elements() {
        Some(answers) => hear(steps, answers),
        None => last.as_error().map_or(Answer::Error, Answer::of_error),
    }
}

/// The command for a step.
fn request(step: &Step) -> Vec<String> {
    let key = step.key().text();
    let (name, rest) = match step {
        Step::Append(_, value) => ("RPUSH", vec![value.to_string()]),
        Step::List(..) => ("LRANGE", vec!["0".to_owned(), "-1".to_owned()]),
        Step::Add(_, value) => ("SADD", vec![value.to_string()]),
        Step::Members(..) => ("SMEMBERS", Vec::new()),
        Step::Increment(..) => ("INCR", Vec::new()),
        Step::Push(_, value) => ("LPUSH", vec![value.to_string()]),
        Step::Pop(..) => ("RPOP", Vec::new()),
        Step::Rest(..) => ("LRANGE", vec!["0".to_owned(), "-1".to_owned()]),
        Step::Swap(key, _, value) if key.is_single() => ("JSON.SET", vec!["$".to_owned(), value.to_string()]),
        Step::Get(key, _) if key.is_single() => ("JSON.GET", Vec::new()),
        Step::Swap(_, _, value) => ("SET", vec![value.to_string()]),
        Step::Count(..) | Step::Get(..) | Step::Peek(..) => ("GET", Vec::new()),
        Step::Lease(_, value, millis) => {
            ("SET", vec![value.to_string(), "PX".to_owned(), millis.to_string()])
        }
    };
    [vec![name.to_owned(), key], rest].concat()
}

/// Fills in what was answered.
fn hear(steps: &mut [Step], answers: &[Frame]) -> Answer {
    if let Some(error) = answers.iter().find_map(Frame::as_error) {
        return Answer::of_error(error);
    }
    let number = |frame: &Frame| frame.as_text().and_then(|text| text.parse().ok());
    let numbers = |frame: &Frame| frame.as_elements().unwrap_or_default().iter().filter_map(number).collect();
    for (step, frame) in steps.iter_mut().zip(answers) {
        match step {
            Step::List(_, values) => *values = numbers(frame),
            Step::Members(_, values) => {
                *values = numbers(frame);
                values.sort_unstable();
            }
            Step::Rest(_, values) => {
                *values = numbers(frame);
                values.reverse();
            }
            Step::Increment(_, value) => {
                *value = frame.as_integer().and_then(|value| u64::try_from(value).ok())
            }
            Step::Count(_, value) => *value = number(frame).unwrap_or(0),
            Step::Pop(_, value) | Step::Get(_, value) | Step::Peek(_, value) => *value = number(frame),
            Step::Append(..) | Step::Add(..) | Step::Push(..) | Step::Swap(..) | Step::Lease(..) => {}
        }
    }
    Answer::Ok
}
