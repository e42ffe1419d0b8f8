//! Clients that write and read, one key at a time.
//!
//! Half of their operations are reads of registers; a quarter writes registers, a quarter records ([`keys`](super::keys)).
//!
//! Some only read, at one node, and wait for it however long it stands still. What a stopped process has been asked meanwhile it
//! answers first when it goes on, before it can know that another one has taken over: they are who would see old values.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use nuthatch_proto::resp::Frame;
use tokio::time::{MissedTickBehavior, interval, interval_at, sleep};

use super::caller::Caller;
use super::history::{Action, Answer, Operation};
use super::journal::Journal;
use super::keys::{Key, Share, unique};
use super::transaction::Kind;
use super::workload::turn;
use crate::conformance::Trouble;
use crate::sim::random::Random;

/// See the module.
#[derive(Debug)]
pub struct Client {
    /// Its number.
    pub id: u32,
    /// Which keys it uses.
    pub share: Share,
    /// Whom it asks.
    pub caller: Caller,
    /// How many operations there were.
    pub attempts: u32,
    /// What it chooses by.
    pub random: Random,
    /// Where it is noted.
    pub journal: Arc<Journal>,
}

impl Client {
    /// Goes on until it is told to stop.
    pub async fn work(mut self, period: Duration, stop: Arc<AtomicBool>) {
        let delay = period.mul_f64(self.random.within(0..1000) as f64 / 1000.0);
        let mut ticks = interval_at((Instant::now() + delay).into(), period);
        while let Some(due) = turn(&mut ticks, &stop).await {
            self.journal.woke_late(due.into());
            self.attempt().await;
            // What the answer took is not the clients' fault.
            ticks.reset();
        }
    }

    /// The same of one that only reads. Its turns stay where they are, so that some come at any moment at which the node stops.
    pub async fn read(mut self, begin: tokio::time::Instant, period: Duration, stop: Arc<AtomicBool>) {
        let mut ticks = interval_at(begin, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while turn(&mut ticks, &stop).await.is_some() {
            let key = self.journal.keys.draw(None, &self.share, &mut self.random);
            self.ask(Action::Read, key, None).await;
        }
    }

    /// Writes records, and now and then increments a counter, which differs in a copy that applies a write twice.
    pub(super) async fn write(mut self, period: Duration, stop: Arc<AtomicBool>) {
        let mut ticks = interval(period);
        while let Some(due) = turn(&mut ticks, &stop).await {
            self.journal.woke_late(due.into());
            self.attempts += 1;
            let key = self.next_record();
            self.ask(Action::Write, key, Some(key.0)).await;
            if self.random.chance(250) {
                let counter = self.journal.keys.draw(Some(Kind::Counter), &self.share, &mut self.random);
                // The copies must agree whatever the reply is.
                let _ = self.caller.ask(&[vec!["INCR".to_owned(), counter.text()]]).await;
            }
            ticks.reset();
        }
    }

    /// Reads each key, and repeats a read that fails, for up to `timeout`.
    pub(super) async fn read_back(mut self, keys: Vec<Key>, timeout: Duration) -> Result<(), Trouble> {
        for key in keys {
            let began = Instant::now();
            while self.ask(Action::Read, key, None).await != Answer::Ok {
                if began.elapsed() > timeout {
                    return Err(Trouble(format!("{} cannot be read back", key.text())));
                }
                sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(())
    }

    fn next_record(&mut self) -> Key {
        while !self.share.has(Key::record(self.id, self.attempts)) {
            self.attempts += 1;
        }
        Key::record(self.id, self.attempts)
    }

    /// One operation, from the choice to the record.
    async fn attempt(&mut self) {
        self.attempts += 1;
        let mut key = self.journal.keys.draw(None, &self.share, &mut self.random);
        if self.random.chance(500) {
            self.ask(Action::Read, key, None).await;
            return;
        }
        if self.random.chance(500) {
            key = self.next_record();
        }
        self.ask(Action::Write, key, Some(unique(self.id, self.attempts))).await;
    }

    async fn ask(&mut self, action: Action, key: Key, written: Option<u64>) -> Answer {
        let (node, from) = (self.caller.node, self.journal.now());
        let request = match written {
            Some(value) => vec!["SET".to_owned(), key.text(), value.to_string()],
            None => vec!["GET".to_owned(), key.text()],
        };
        let (answer, read) = match self.caller.ask(&[request]).await {
            Ok(frames) => {
                (Answer::Ok, frames.first().and_then(Frame::as_text).and_then(|text| text.parse().ok()))
            }
            Err(answer) => (answer, None),
        };
        let (value, to) = (written.or(read), self.journal.now());
        self.journal.note(Operation { client: self.id, node, action, key, value, from, to, answer });
        answer
    }
}
