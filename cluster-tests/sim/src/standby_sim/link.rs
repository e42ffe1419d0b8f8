//! Drives a [`Sender`] and a [`Receiver`] in the same order as the node does.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;

use nuthatch_cluster::replication::timing::Time;
use nuthatch_cluster::standby::Primary;
use nuthatch_cluster::standby::checkpoint::Note;
use nuthatch_cluster::standby::frame::{Batch, Request};
use nuthatch_cluster::standby::pair::Pair;
use nuthatch_cluster::standby::receiver::Receiver;
use nuthatch_cluster::standby::receiver::memory::{Admission, Capacity, Change, LimitedReceiver};
use nuthatch_cluster::standby::sender::Sender;
use nuthatch_proto::slot::Slot;

use super::checks::Checker;
use super::options::{Mistake, Report};
use super::shard::{Entry, Record, Shard};
use super::{SLOTS, slots};
use crate::sim::random::Random;

#[derive(Debug)]
pub(super) struct Message {
    batch: Batch,
    records: Vec<Record>,
    /// For the checks: the source's [`Shard::last`] of each slot when it was copied.
    lasts: [Option<u64>; SLOTS],
}

#[derive(Default)]
pub(super) struct Link {
    sender: Sender,
    /// What is copied of the slot in progress.
    copied: Vec<u64>,
    lasts: [Option<u64>; SLOTS],
    /// What the standby holds back.
    staged: Vec<Record>,
    pub(super) requests: VecDeque<Request>,
    pub(super) messages: VecDeque<Message>,
    /// The source has ended it. What it sent may still arrive.
    pub(super) is_closed: bool,
    /// Nothing arrives before this time.
    pub(super) stalled_until: u64,
}

impl Link {
    pub(super) fn send(
        &mut self,
        source: &mut Shard,
        now: u64,
        random: &mut Random,
        mistake: Option<Mistake>,
    ) {
        let (pair, end, sender) = (source.view.pair, source.end(), &mut self.sender);
        sender.review(&|slot| source.owns(slot), end);
        for request in self.requests.drain(..random.below(self.requests.len() + 1)) {
            source.with_log(|source, log| sender.accept(&request, &pair, source, log));
        }
        sender.mark(now, if mistake == Some(Mistake::EarlyMark) { 0 } else { end }, &pair);
        let mut records = Vec::new();
        if let Some(slot) = sender.copying().or_else(|| sender.to_copy().next()) {
            let keys = source.keys(slot);
            let is_deleted = sender.copying().is_some() && !keys.starts_with(&self.copied);
            let from = sender.copying().filter(|_| !is_deleted).map_or(0, |_| self.copied.len());
            self.copied = keys[..keys.len().min(from + random.below(40))].to_vec();
            if sender.copied(slot, (self.copied == keys).then_some(source.end()), source) {
                self.lasts[slot.index()] = source.last(slot);
                records.extend(is_deleted.then_some((slot, None)));
                records.extend(self.copied[from..].iter().map(|&number| (slot, Some(number))));
            }
        }
        let commit = if mistake == Some(Mistake::SendsUncommitted) { end } else { source.committed.end };
        let mut cursor = sender.cursor(source.start, commit, source);
        let last = source.lineage().epoch_end(cursor).map_or(commit, |end| end.min(commit));
        for end in cursor + 1..=last.min(cursor + random.within(1..8)) {
            let entry = &source.log[cursor as usize];
            if let Some(stop) = sender.pass_note(&entry.note, cursor..end, source) {
                cursor = stop;
                break;
            }
            records.extend(entry.records.iter().filter(|(slot, _)| sender.pass(*slot, end)));
            cursor = end;
        }
        let batch = sender.finish(cursor, source);
        // Some batches arrive together with the one before, and the standby joins them.
        if cursor.is_multiple_of(2)
            && self.messages.back().is_some_and(|earlier| batch.supersedes(&earlier.batch))
        {
            records.splice(..0, self.messages.pop_back().into_iter().flat_map(|earlier| earlier.records));
        }
        self.messages.push_back(Message { batch, records, lasts: self.lasts });
    }
}

/// A standby primary's links, by the key of their source.
pub(super) struct Follower {
    pub(super) pair: Pair,
    pub(super) receiver: Receiver,
    pub(super) links: BTreeMap<u64, Link>,
    pub(super) limits: Limits,
}

/// How many numbers a standby's primary may hold.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) data: usize,
    pub(super) staged: usize,
}

impl Follower {
    pub(super) fn new(pair: Pair, limits: Limits) -> Self {
        Self { pair, receiver: Receiver::new(pair), links: BTreeMap::new(), limits }
    }

    pub(super) fn disconnect(&mut self, source: u64) {
        self.links.remove(&source);
        self.receiver.disconnect(source);
    }

    pub(super) fn request(&mut self, shard: &mut Shard, now: u64) {
        self.receiver.set_slots(&Vec::from_iter(slots().filter(|slot| shard.owns(*slot))));
        shard.append(self.receiver.unmarked(shard), Vec::new());
        self.receiver.resume(Time(now), shard.memory() > self.limits.data, shard);
        for (source, request) in
            self.receiver.plan(Time(now), shard, &mut |source| self.links.contains_key(&source))
        {
            self.links.get_mut(&source).expect("only open links get requests").requests.push_back(request);
        }
    }

    pub(super) fn receive(
        &mut self,
        shard: &mut Shard,
        now: u64,
        source: u64,
        Message { batch, records, lasts }: Message,
        mistake: Option<Mistake>,
        checker: &mut Checker,
    ) -> Result<Report, String> {
        let staged = &mut self.links.get_mut(&source).expect("the message came on it").staged;
        let earlier = std::mem::take(staged);
        let used = shard.memory();
        let capacity =
            Capacity { is_full: used > self.limits.data, can_stage: earlier.len() <= self.limits.staged };
        let mut report = Report::default();
        let mut admit = |slot: Slot, change| {
            let size = shard.keys(slot).len();
            let grows = || match change {
                _ if mistake == Some(Mistake::PausesDeletions) => true,
                Change::Records => size_after(slot, size, &records) > size,
                Change::Copy { is_continued: false, .. } => size_after(slot, 0, &records) > size,
                Change::Copy { .. } => size_after(slot, size_after(slot, 0, &earlier), &records) > size,
            };
            let admission = capacity.admit(change, grows);
            report.pauses += usize::from(admission == Admission::Pause);
            report.discards += usize::from(admission == Admission::Discard);
            if mistake == Some(Mistake::NoStaging) { Admission::Apply } else { admission }
        };
        let (mut note, mut reset, mut applied, mut is_idle) = Default::default();
        let is_separate = mistake == Some(Mistake::SeparateNote);
        let Ok(()) = self.receiver.receive_with(Time(now), source, &batch, shard, &mut admit, |update| {
            let all =
                earlier.iter().filter(|(slot, _)| update.continued.contains(slot)).chain(&records).copied();
            staged.extend(all.clone().filter(|(slot, _)| update.staged.contains(slot)));
            applied = Vec::from_iter(all.filter(|(slot, _)| update.slots.contains(slot)));
            (note, reset, report.recopies) = (update.note.clone(), update.reset.clone(), update.recopies);
            is_idle = update.is_idle && applied.is_empty();
            Ok::<_, Infallible>((!is_idle).then_some(shard.end() + 1 + u64::from(is_separate)))
        });
        // A replacement takes effect at each primary when that learns of it.
        checker.applied_under.insert(self.pair.replace_before, now);
        let unaware = checker.applied_under.range(..self.pair.replace_before).map(|(_, time)| time + 1);
        let replace_before = unaware.fold(self.pair.replace_before, u64::max);
        for (slot, new) in note.iter().filter(|(slot, _)| shard.checkpoint(*slot).is_complete(&self.pair)) {
            let is_discarded = !new.is_complete(&self.pair);
            if is_discarded && capacity.can_stage {
                return Err(format!("slot {slot} loses its copy before the replacement is complete"));
            }
            let is_ahead = |write: &u64| !checker.descends(lasts[slot.index()], *write);
            if (is_discarded || reset.contains(&slot))
                && let Some(last) = shard.last(slot).filter(is_ahead)
            {
                if shard.checkpoint(slot).time < replace_before {
                    checker.released.extend(shard.keys(slot));
                } else if !checker.released.contains(&last) {
                    return Err(format!("a source that lost writes to slot {slot} erases its copy"));
                }
            }
        }
        let mut records = applied;
        records.splice(..0, shard.flushes(&reset));
        if is_idle {
            shard.live.table.apply(&note, 0);
        } else if is_separate {
            shard.push(Entry { note: Note::default(), records, generation: None });
            shard.push(Entry { note, ..Entry::default() });
        } else {
            shard.push(Entry { note, records, generation: None });
        }
        if capacity.is_full && shard.memory() > used {
            return Err("a full standby grows".into());
        }
        Ok(report)
    }
}

fn size_after(slot: Slot, size: usize, records: &[Record]) -> usize {
    records
        .iter()
        .filter(|record| record.0 == slot)
        .fold(size, |size, record| record.1.map_or(0, |_| size + 1))
}
