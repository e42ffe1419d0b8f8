//! What the clients of one port have sent and received during a step, and whether the manual allows it.

use std::collections::BTreeSet;

use super::client::CLOSED;

pub(super) const SUBSCRIBER_CLOSED: &str = "CLOSED while subscribed";

/// The worst that a step does to a node. Each level allows what the lower ones do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Disruption {
    /// Clients notice nothing.
    #[default]
    None,
    /// A planned failover or a migration. It redirects or disconnects clients, except on proxy ports.
    Handover,
    /// A node stops serving in an orderly way.
    Shutdown,
    /// A node fails. A job is lost with the reply that carried it.
    Crash,
}

/// What clients may see of a step.
#[derive(Debug, Default)]
pub(crate) struct Allowance {
    pub(crate) disruption: Disruption,
    /// Whether each key may lose one run of acknowledged writes.
    pub(crate) loses_writes: bool,
    /// Whether a write may be lost that was read, but not yet stored and acknowledged.
    pub(crate) loses_unstored: bool,
    /// The data port of the only node whose proxy clients may see an error, and with it lose a job.
    pub(crate) only_entry: Option<u16>,
    /// Whether every node has `proxy-uncertain close`.
    pub(crate) closes_if_uncertain: bool,
    /// Whether a subscriber may be disconnected, and only then miss messages.
    pub(crate) disconnects_subscribers: bool,
    /// The beginnings of further errors.
    pub(crate) errors: Vec<&'static str>,
}

impl Allowance {
    pub(super) fn permits(&self, error: &str, is_proxied: bool) -> bool {
        let least = match error.split(' ').next() {
            Some("UNCERTAIN") if is_proxied && self.closes_if_uncertain => return false,
            Some(CLOSED) if is_proxied && self.disconnects_subscribers => Disruption::None,
            _ if self.errors.iter().any(|allowed| error.starts_with(allowed)) => Disruption::None,
            Some("MOVED" | "READONLY" | "MASTERDOWN" | "UNBLOCKED" | CLOSED) if !is_proxied => {
                Disruption::Handover
            }
            Some("TRYAGAIN") if !is_proxied => Disruption::Shutdown,
            Some("CLUSTERDOWN" | "LOADING" | "UNCERTAIN" | CLOSED) => Disruption::Shutdown,
            _ => return false,
        };
        self.disruption >= least
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Acknowledged,
    Refused,
    Unknown,
}

impl Outcome {
    pub(super) fn of(error: Option<&str>) -> Self {
        match error.and_then(|error| error.split(' ').next()) {
            None => Self::Acknowledged,
            Some("UNCERTAIN" | CLOSED) => Self::Unknown,
            Some(_) => Self::Refused,
        }
    }
}

/// Where the writer sends each item. All but the list have a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sink {
    List,
    Queue,
    Stream,
    Channel,
}

#[derive(Debug)]
pub(super) struct Item {
    pub(super) is_atomic: bool,
    /// By [`Sink`].
    pub(super) outcomes: [Outcome; 4],
}

/// An item is known by its index.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) items: Vec<Item>,
    /// By [`Sink`].
    pub(super) received: [Vec<usize>; 4],
    pub(super) unanswered_pops: usize,
    /// Each with the data port of the node that the client had dialled.
    pub(super) errors: BTreeSet<(u16, String)>,
    /// The first item of the step.
    pub(super) began_at: usize,
    /// The first item that was sent after the servers had recovered.
    pub(super) recovered_at: usize,
}

impl History {
    /// Compares it with the items that the list and the stream hold.
    pub(super) fn check(
        &self,
        list: &[usize],
        stream: &[usize],
        allowance: &Allowance,
        is_proxied: bool,
    ) -> Result<(), String> {
        for (sink, stored) in [(Sink::List, list), (Sink::Stream, stream)] {
            self.check_order(sink, stored)?;
            let lost = self.missing(sink, stored)?;
            let is_one_run = lost.first().zip(lost.last()).is_some_and(|(first, last)| {
                *last < self.recovered_at && !stored.iter().any(|item| (first..last).contains(&item))
            });
            if !(allowance.loses_writes && is_one_run) {
                expect_none(&format!("the {sink:?} has lost"), &lost)?;
            }
        }
        let [_, jobs, entries, messages] = &self.received;
        let [list, stream, entries] = [list, stream, entries].map(BTreeSet::from_iter);
        let torn = list.symmetric_difference(&stream).filter(|&&&item| self.items[item].is_atomic);
        expect_none("half of a transaction or script is stored", &Vec::from_iter(torn))?;
        expect_none("the stream's reader missed", &Vec::from_iter(stream.difference(&entries)))?;

        let mut lost_jobs = self.missing(Sink::Queue, jobs)?;
        if allowance.loses_writes {
            lost_jobs.retain(|&item| item >= self.recovered_at);
            self.check_order(
                Sink::Queue,
                &Vec::from_iter(jobs.iter().copied().filter(|&item| item >= self.recovered_at)),
            )?;
        } else {
            let undone = entries.difference(&stream).filter(|_| !allowance.loses_unstored);
            expect_none("entries were read and then lost", &Vec::from_iter(undone))?;
            self.check_order(Sink::Queue, jobs)?;
        }
        let drops_replies = allowance.disruption >= Disruption::Crash;
        if !drops_replies || lost_jobs.len() > self.unanswered_pops {
            expect_none("no worker got the jobs", &lost_jobs)?;
        }

        // The proxy port hides planned changes from the clients that stay connected.
        let is_hidden = is_proxied && allowance.disruption < Disruption::Crash && self.errors.is_empty();
        let was_disconnected = allowance.disconnects_subscribers && !self.errors.is_empty();
        let is_calm = (allowance.disruption == Disruption::None && !was_disconnected) || is_hidden;
        let mut messages = messages.clone();
        if !is_calm {
            messages.sort_unstable();
        }
        self.check_order(Sink::Channel, &messages)?;
        let mut lost_messages = self.missing(Sink::Channel, &messages)?;
        lost_messages.retain(|item| is_calm && *item >= self.began_at);
        expect_none("the subscriber missed", &lost_messages)
    }

    fn outcome(&self, sink: Sink, item: usize) -> Outcome {
        self.items.get(item).map_or(Outcome::Refused, |item| item.outcomes[sink as usize])
    }

    /// The acknowledged items that were not found. Fails if a refused one was.
    fn missing(&self, sink: Sink, found: &[usize]) -> Result<Vec<usize>, String> {
        let found = BTreeSet::from_iter(found.iter().copied());
        let refused = found.iter().filter(|&&item| self.outcome(sink, item) == Outcome::Refused);
        expect_none(&format!("the {sink:?} has refused items"), &Vec::from_iter(refused))?;
        let is_missing =
            |item: &usize| self.outcome(sink, *item) == Outcome::Acknowledged && !found.contains(item);
        Ok((0..self.items.len()).filter(is_missing).collect())
    }

    /// No item comes twice, and only an unanswered one may come late.
    fn check_order(&self, sink: Sink, found: &[usize]) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        let misplaced = found.iter().filter(|&&item| {
            !seen.insert(item) || (seen.last() != Some(&item) && self.outcome(sink, item) != Outcome::Unknown)
        });
        expect_none(&format!("the {sink:?} repeats or reorders"), &Vec::from_iter(misplaced))
    }
}

fn expect_none(problem: &str, cases: &[impl std::fmt::Debug]) -> Result<(), String> {
    match cases.len() {
        0 => Ok(()),
        count => Err(format!("{problem}: {:?}, {count} in all", &cases[..count.min(10)])),
    }
}
