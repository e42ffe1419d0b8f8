//! The active side of one link: which slots are copied, and which records are sent.
//!
//! A sender lasts for one epoch of its primary. The driver makes each batch in this order:
//!
//! 1. [`Sender::review`] after a topology change. Under a valid lease, [`Sender::accept`] and [`Sender::mark`].
//! 2. Copy slots of [`Sender::to_copy`], and report them with [`Sender::copied`].
//! 3. Read the log from [`Sender::cursor`], at most to the commit offset, through [`Sender::pass`] and [`Sender::pass_note`].
//!    Stop at the end of an epoch: a slot that migrated in it must get no position that its new owner does not know.
//! 4. [`Sender::finish`].
//!
//! A copy may include uncommitted writes, so its slot gets a checkpoint only when step 3 reaches the offset of the copy.

use std::collections::BTreeMap;
use std::ops::Range;

use nuthatch_proto::ids::{LogIndex, ReplicationOffset};
use nuthatch_proto::slot::Slot;

use super::Primary;
use super::ancestry::Ancestry;
use super::checkpoint::{Checkpoint, Note, State};
use super::frame::{Batch, Held, Reason, Released, Request};
use super::pair::Pair;
use super::slots::{group, ungroup};
use crate::replication::freshness::Watermarks;
use crate::replication::position::EPOCHS_MAX;
use crate::replication::timing::Time;

/// A slot that is sent from the log.
#[derive(Debug, Clone, Copy)]
struct Stream {
    /// The standby has it up to this offset.
    at: u64,
    /// If the slot is not served here: where to stop.
    until: Option<u64>,
    /// This batch has records of it.
    is_changed: bool,
}

/// The active side of one link.
#[derive(Debug, Default)]
pub struct Sender {
    streams: BTreeMap<Slot, Stream>,
    /// The slots to copy, with the offsets of their checkpoints. A newer checkpoint means a migration.
    queued: BTreeMap<Slot, u64>,
    copying: Option<Slot>,
    request: u64,
    /// With the demotion in place of the topology's index.
    marks: Watermarks,
    reset: Vec<Slot>,
    leaving: Vec<Slot>,
    released: BTreeMap<Slot, Reason>,
}

/// The offset of this log at which the slot was as the standby holds it, going by where the slot came from.
fn arrival(own: Checkpoint, held: Held, request: &Request) -> Option<u64> {
    let source = own.source?;
    let came_from_standby = held.unchanged_since.is_some_and(|since| since <= source.offset)
        && request.lineage.epochs.len() <= 2 * EPOCHS_MAX
        && request.lineage.contains(source, request.end);
    let is_same = held.source.is_some_and(|held| held.precedes(source) && source.precedes(held));
    (is_same || came_from_standby).then_some(own.offset)
}

/// Whether a copy from here might destroy writes that only the standby has.
fn is_lost(own: Checkpoint, held: Held, pair: &Pair, ancestry: &Ancestry, primary: &dyn Primary) -> bool {
    match held.origin.map_or(Some(true), |origin| ancestry.descends(own, origin, primary)) {
        Some(true) => held.is_protected && !own.is_complete(pair),
        Some(false) => true,
        // An empty slot can change its owner without a migration, which leaves no evidence.
        None => held.is_protected,
    }
}

impl Sender {
    /// Takes a request. `log` appends a note and returns its end; no gate may shut during this call.
    pub fn accept(
        &mut self,
        request: &Request,
        pair: &Pair,
        primary: &dyn Primary,
        log: impl FnOnce(&Note) -> u64,
    ) {
        self.request = request.number;
        request.cancelled.iter().for_each(|slot| self.remove(slot));
        let (end, mut unmarked) = (primary.end(), Vec::new());
        let ancestry = primary.ancestry().unwrap_or_default();
        for (slot, held) in ungroup(request.wanted.iter().map(|wanted| (&wanted.slots, wanted.held))) {
            self.remove(slot);
            let (own, serves) = (primary.checkpoint(slot), primary.serves(slot));
            // Since an earlier generation, a failback may have discarded records of this log. It leaves a checkpoint.
            let may_replay =
                |from| held.unchanged_since.is_none() || (own.is_complete(pair) && own.offset <= from);
            let in_log = held
                .source
                .filter(|source| primary.lineage().contains(*source, end) && may_replay(source.offset));
            let arrival = arrival(own, held, request).filter(|_| own.is_complete(pair));
            if let Some(at) = arrival.or(in_log.map(|source| source.offset)) {
                self.streams.insert(slot, Stream { at, until: (!serves).then_some(end), is_changed: false });
                if serves {
                    // Another shard may have owned the slot at the earlier marks.
                    self.marks = Watermarks::default();
                }
            } else if !serves || (pair.demotion != 0 && held.demotion == pair.demotion) {
                // A switchover may already count on the standby's copy, so that must not start over.
                self.release(slot, Reason::Moved);
            } else if own.state() == State::Incomplete {
                self.release(slot, Reason::Retry);
            } else if is_lost(own, held, pair, &ancestry, primary) {
                self.release(slot, Reason::Lost);
            } else if own.is_complete(pair) {
                self.queued.insert(slot, own.offset);
            } else {
                unmarked.push(slot);
            }
        }
        if !unmarked.is_empty() {
            let offset =
                log(&unmarked.iter().map(|&slot| (slot, Checkpoint::new(pair, State::Complete))).collect());
            self.queued.extend(unmarked.into_iter().map(|slot| (slot, offset)));
        }
    }

    fn remove(&mut self, slot: Slot) {
        self.streams.remove(&slot);
        self.queued.remove(&slot);
        self.released.remove(&slot);
        self.copying.take_if(|copying| *copying == slot);
    }

    fn release(&mut self, slot: Slot, reason: Reason) {
        self.remove(slot);
        self.released.insert(slot, reason);
    }

    fn release_at_gap(&mut self, slot: Slot, primary: &dyn Primary) {
        self.release(slot, if primary.serves(slot) { Reason::Stale } else { Reason::Moved });
    }

    /// Stops following the slots that `is_owned` denies, at the present end of the log.
    pub fn review(&mut self, is_owned: &dyn Fn(Slot) -> bool, end: u64) {
        for (_, stream) in self.streams.iter_mut().filter(|(slot, _)| !is_owned(**slot)) {
            stream.until.get_or_insert(end);
        }
    }

    /// Every write that was acknowledged before the standby's `time` is in the log before `end`.
    pub fn mark(&mut self, time: u64, end: u64, pair: &Pair) {
        self.marks.push(Time(time), ReplicationOffset(end), LogIndex(pair.demotion));
    }

    /// Whether the slot is served here and sent from the log.
    pub fn is_streaming(&self, slot: Slot) -> bool {
        self.streams.get(&slot).is_some_and(|stream| stream.until.is_none())
    }

    /// The slots that still need a copy.
    pub fn to_copy(&self) -> impl Iterator<Item = Slot> {
        self.queued.keys().copied()
    }

    /// The slot whose copy has begun and may go on. A part of any other slot is useless.
    pub fn copying(&self) -> Option<Slot> {
        self.copying
    }

    /// The copy in progress starts over.
    pub fn restart_copy(&mut self) {
        self.copying = None;
    }

    /// A part of a slot was read, or its rest as of the offset `complete_at`. Returns whether to send that.
    pub fn copied(&mut self, slot: Slot, complete_at: Option<u64>, primary: &dyn Primary) -> bool {
        let Some(&offset) = self.queued.get(&slot) else { return false };
        if !primary.serves(slot) || primary.checkpoint(slot).offset != offset {
            self.release(slot, Reason::Retry);
            return false;
        }
        if self.copying.replace(slot) != Some(slot) {
            self.reset.push(slot);
        }
        if let Some(at) = complete_at {
            self.remove(slot);
            self.streams.insert(slot, Stream { at, until: None, is_changed: false });
        }
        true
    }

    /// Where to read the log next. Its oldest record begins at `start`; slots that need an older one are released.
    pub fn cursor(&mut self, start: u64, commit: u64, primary: &dyn Primary) -> u64 {
        let (mut cursor, mut overrun) = (commit, Vec::new());
        for (&slot, stream) in &mut self.streams {
            if stream.at >= start {
                cursor = cursor.min(stream.at);
            } else if primary.written(slot) <= stream.at && stream.until.is_none() && primary.serves(slot) {
                stream.at = stream.at.max(commit);
            } else {
                overrun.push(slot);
            }
        }
        overrun.into_iter().for_each(|slot| self.release_at_gap(slot, primary));
        cursor
    }

    /// Whether to send the record of that slot that ends at `end`.
    pub fn pass(&mut self, slot: Slot, end: u64) -> bool {
        let Some(stream) = self.streams.get_mut(&slot).filter(|stream| stream.at < end) else { return false };
        stream.is_changed = true;
        true
    }

    /// Takes a note that spans these offsets without its records. Returns the offset at which the batch must end, if any.
    pub fn pass_note(&mut self, note: &Note, span: Range<u64>, primary: &dyn Primary) -> Option<u64> {
        let mut stop = None;
        for (slot, checkpoint) in note.iter().filter(|(_, checkpoint)| checkpoint.offset == 0) {
            let Some(stream) = self.streams.get(&slot).filter(|stream| stream.at < span.end) else {
                continue;
            };
            if checkpoint.state() == State::Sealed {
                let is_last = primary.checkpoint(slot).offset == span.end;
                self.leaving.push(slot);
                self.release(slot, if is_last { Reason::Moved } else { Reason::Retry });
                stop = Some(span.end);
                continue;
            }
            if stream.is_changed {
                self.leaving.push(slot);
                stop = Some(span.start);
            }
            self.release_at_gap(slot, primary);
        }
        stop
    }

    /// Ends a batch that has read the log up to `cursor`.
    pub fn finish(&mut self, cursor: u64, primary: &dyn Primary) -> Batch {
        let (mut current, mut ended) = (Vec::with_capacity(self.streams.len()), Vec::new());
        for (&slot, stream) in self.streams.iter_mut().filter(|(_, stream)| stream.at <= cursor) {
            match stream.until {
                None => current.push(slot),
                Some(until) => {
                    // An unchanged slot keeps its checkpoint, which its new owner may know.
                    self.leaving.extend(stream.is_changed.then_some(slot));
                    ended.extend((until <= cursor).then_some(slot));
                }
            }
            (stream.at, stream.is_changed) = (cursor, false);
        }
        ended.into_iter().for_each(|slot| self.release(slot, Reason::Moved));
        let mark = self.marks.reach(ReplicationOffset(cursor), LogIndex(u64::MAX));
        let released = group(&Vec::from_iter(std::mem::take(&mut self.released)));
        Batch {
            request: self.request,
            reset: std::mem::take(&mut self.reset).into(),
            current: current.into(),
            leaving: std::mem::take(&mut self.leaving).into(),
            released: released.map(|(slots, reason)| Released { slots, reason: reason.into() }).collect(),
            position: primary.lineage().position(cursor),
            time: mark.map_or(0, |mark| mark.time.0),
            demotion: mark.map_or(0, |mark| mark.index.0),
            behind: primary.end().saturating_sub(cursor),
            ..Batch::default()
        }
    }
}
