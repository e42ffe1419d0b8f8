//! Records applied to a copy: a replica follows its primary so, and a slot that moves is brought up to date.
//!
//! Applying a slot's effects in their order to a copy of the slot yields the slot. So a record is taken at its word: no
//! gate is asked, no limit of memory and no clock, for the primary has asked them; what is past its deadline is there
//! until a record says that it is gone. Those who watch a key hear that it changed. Of those who wait, only who reads
//! a stream is served, which takes nothing; no effect is emitted. Keyspace events are published if the context asks for them.
//!
//! An effect that cannot have been one of this slot (a pop from an empty list, a key of another type) says that the copy
//! is none any more ([`Divergence`]), and so does a string that would be longer than any may be. It changes nothing, or
//! not all that it should; the caller gives the copy up and takes a new one.
//!
//! Neighbours: [`crate::format::record`] has the bytes, `apply/coming` reads them ahead, `apply/slot` has the work on the slot,
//! `apply/elements` that on its collections, `apply/long` that on elements of megabytes.

mod coming;
mod elements;
mod events;
mod group;
mod long;
pub(crate) mod partition;
mod slot;

use std::time::Duration;

use crate::engine::Engine;
use crate::format::rdb;
use crate::format::record::{Change, Group, Malformed, Record};
use crate::store::context::Context;
use crate::store::effect::Effect;
use crate::store::mark::Respect;
use crate::store::slot::Place;
use crate::value::{Hash, LONG};
use coming::Coming;
use long::Loose;
use slot::{Absent, Target};

/// How many records are applied to a slot that is not served before others may have its lock.
const SHUT_RUN: usize = 256;

/// Why an effect does not fit the copy it was to be applied to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Divergence {
    /// Its database is not there.
    #[error("database {0} does not exist")]
    NoDatabase(usize),
    /// It changes or takes a key that is not there.
    #[error("the key does not exist")]
    NoKey,
    /// The key holds a value of another type.
    #[error("the key holds another type")]
    OtherType,
    /// It changes or takes an element that is not there, or more of them than there are.
    #[error("the elements to change do not exist")]
    NoElement,
    /// It adds an element that is there.
    #[error("the element to add already exists")]
    ElementThere,
    /// It ends the life of what has no deadline.
    #[error("the item to expire has no expiry time")]
    NoDeadline,
    /// It empties a slot, or exchanges two, that are empty.
    #[error("the slot is empty")]
    NoKeys,
    /// It has a value that no effect has.
    #[error("the value is invalid for the key")]
    BadValue,
}

/// Why not all records of a row were applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unapplied {
    /// The bytes from there on are no record.
    #[error("at byte {at}: {why}")]
    Malformed {
        /// Where, counted from the first record.
        at: usize,
        /// What is wrong.
        why: Malformed,
    },
    /// The copy is none any more.
    #[error("the copy has diverged: cannot apply the effect at byte {at}: {why}")]
    Diverged {
        /// Where, counted from the first record.
        at: usize,
        /// What does not fit.
        why: Divergence,
    },
}

/// Records that are ready to be applied: see [`Engine::prepare`].
#[derive(Debug)]
pub struct Prepared<'a> {
    records: &'a [u8],
    first: Option<Loose>,
}

type Applied = Result<(), Divergence>;

impl Engine {
    /// Applies records that stand one behind the other, in a turn as any command; how many bytes they took. Fewer than
    /// there are if the last one is not whole. Those of one slot that stand together are seen together: they may be a
    /// transaction's.
    pub fn apply(&self, cx: &mut Context<'_>, records: &[u8]) -> Result<usize, Unapplied> {
        self.apply_prepared(cx, Prepared { records, first: None })
    }

    /// Does what takes long of applying records that begin with an element of megabytes. It needs no turn, and so keeps nobody from a standstill.
    pub fn prepare<'a>(&self, records: &'a [u8]) -> Prepared<'a> {
        let first = Record::read(&records[Group::skipped_len(records)..])
            .ok()
            .flatten()
            .filter(|(_, length)| *length > LONG);
        Prepared { records, first: first.and_then(|(record, _)| self.loose(&record)) }
    }

    fn loose(&self, record: &Record<'_>) -> Option<Loose> {
        Loose::of(&record.change, &self.shared().tuned.limits())
    }

    /// Does the rest of [`Self::apply`].
    pub fn apply_prepared(&self, cx: &mut Context<'_>, prepared: Prepared<'_>) -> Result<usize, Unapplied> {
        self.apply_coming(cx, Coming::new(self, prepared.records), prepared.first)
    }

    fn apply_coming(
        &self,
        cx: &mut Context<'_>,
        mut coming: Coming<'_, '_>,
        mut prepared: Option<Loose>,
    ) -> Result<usize, Unapplied> {
        while let Some(first) = self.next_ungrouped(cx, &mut coming, None)? {
            let loose = prepared.take().or_else(|| coming.is_long().then(|| self.loose(&first))?);
            match self.only_place(&first) {
                Some(place) => {
                    let mut target = Target::lock(self, cx, place);
                    let applied = match first.change.key().zip(loose) {
                        Some((key, loose)) => target.with_events(&first, |target| target.adopt(key, loose)),
                        None => target.apply(&first),
                    };
                    target.finish(&first, applied, &mut coming)?;
                    self.apply_run(target, place, &mut coming)?;
                }
                None => coming.note(self.apply_record(cx, &first))?,
            }
        }
        Ok(coming.at())
    }

    /// The same for a thread with other duties: it ends before the first slot that others keep for longer than that, and
    /// before a record about two slots.
    pub fn apply_within(
        &self,
        cx: &mut Context<'_>,
        records: &[u8],
        patience: Duration,
    ) -> Result<usize, Unapplied> {
        let mut coming = Coming::new(self, records);
        while let Some(first) = self.next_ungrouped(cx, &mut coming, Some(patience))? {
            let Some(place) = self.only_place(&first) else { break };
            let Some(slot) = self.slot(place).lock(patience, Respect::ALL_AFTER_SPIN) else { break };
            let mut target = Target::of(self, cx, place, slot);
            let applied = target.apply(&first);
            target.finish(&first, applied, &mut coming)?;
            self.apply_run(target, place, &mut coming)?;
        }
        Ok(coming.at())
    }

    /// Applies the groups that come next, and returns the record behind them.
    #[inline]
    fn next_ungrouped<'a>(
        &self,
        cx: &mut Context<'_>,
        coming: &mut Coming<'a, '_>,
        timeout: Option<Duration>,
    ) -> Result<Option<Record<'a>>, Unapplied> {
        loop {
            let next = coming.next()?;
            if next.is_some() || !self.apply_group(cx, coming, timeout)? {
                return Ok(next);
            }
        }
    }

    /// Applies the records that come next, as long as they are of that place, which the target is.
    fn apply_run(
        &self,
        mut target: Target<'_, '_, '_>,
        place: Place,
        coming: &mut Coming<'_, '_>,
    ) -> Result<(), Unapplied> {
        // Behind a shut gate nothing is seen, together or apart; and who counts keys is not to wait for all of them.
        for _ in 0..if target.is_shut() { SHUT_RUN } else { usize::MAX } {
            let next = coming.next_holding(Some((place, target.data())))?;
            let Some(record) = next.filter(|record| self.only_place(record) == Some(place)) else {
                break;
            };
            if coming.is_long() && target.is_shut() {
                break;
            }
            let applied = target.apply(&record);
            target.finish(&record, applied, coming)?;
        }
        target.serve_readers();
        Ok(())
    }

    /// The place that the record changes, if it is one that exists and the only one.
    fn only_place(&self, record: &Record<'_>) -> Option<Place> {
        let has_other =
            matches!(record.change, Change::Effect(Effect::SwapSlot { .. } | Effect::Move { .. }));
        (!has_other && record.db < self.databases()).then_some(Place { db: record.db, slot: record.slot })
    }

    /// Applies one record.
    pub(crate) fn apply_record(&self, cx: &mut Context<'_>, record: &Record<'_>) -> Result<(), Divergence> {
        let Record { db, slot, ref change, .. } = *record;
        if db >= self.databases() {
            return Err(Divergence::NoDatabase(db));
        }
        if let Change::Effect(Effect::Move { .. }) = change {
            return self.apply_lone_move(cx, record);
        }
        let mut target = Target::lock(self, cx, Place { db, slot });
        if let Change::Effect(Effect::SwapSlot { with }) = *change {
            return target.swap(with);
        }
        target.apply(record)
    }
}

impl Target<'_, '_, '_> {
    /// Gives the record's key the eviction history that came with it, and moves on to the next record.
    #[inline]
    fn finish(
        &mut self,
        record: &Record<'_>,
        applied: Applied,
        coming: &mut Coming<'_, '_>,
    ) -> Result<(), Unapplied> {
        if let Some(used) = coming.history()
            && let Some(key) = record.change.key()
        {
            self.set_used(key, used);
        }
        coming.note(applied)
    }

    fn apply(&mut self, record: &Record<'_>) -> Applied {
        self.with_events(record, |target| match record.change {
            Change::Event(_) => Ok(()),
            Change::Effect(effect) => target.take(effect),
            Change::Object { key, bytes, deadline } => {
                let object = rdb::read_object(bytes, &target.limits());
                target.put(key, object.ok_or(Divergence::BadValue)?, deadline)
            }
        })
    }

    fn take(&mut self, effect: Effect<'_>) -> Applied {
        match effect {
            Effect::Set { key, value, deadline } => self.set(key, value, deadline),
            Effect::SetRange { key, offset, bytes } => self.write_at(key, offset, bytes),
            Effect::Reserve { key, capacity } => self.reserve(key, capacity),
            Effect::SetObject { key, object, deadline } => self.put(key, object.clone(), deadline),
            Effect::Delete { key } => self.remove(key),
            Effect::Expire { key } => self.expire(key),
            Effect::Rename { key, to } => self.rename(key, to),
            Effect::Deadline { key, deadline } => self.set_deadline(key, deadline),
            Effect::HashSet { key, field, value } => {
                self.change(key, Absent::Empty, |hash: &mut Hash, limits| {
                    hash.set(field, value, limits);
                    Ok(())
                })
            }
            Effect::HashDeadline { key, field, deadline } => {
                self.change(key, Absent::Wrong, elements::field_deadline(field, deadline))
            }
            Effect::HashDelete { key, field } => self.change(key, Absent::Wrong, elements::field_gone(field)),
            Effect::HashExpire { key, field } => {
                self.change(key, Absent::Wrong, elements::field_expired(field))
            }
            Effect::ListPush { key, end, element } => {
                self.change(key, Absent::Empty, elements::pushed(end, element))
            }
            Effect::ListPop { key, end, count } => {
                self.change(key, Absent::Wrong, elements::popped(end, count))
            }
            Effect::ListInsert { key, index, element } => {
                self.change(key, Absent::Wrong, elements::inserted(index, element))
            }
            Effect::ListSet { key, index, element } => {
                self.change(key, Absent::Wrong, elements::replaced(index, element))
            }
            Effect::ListRemove { key, from, indexes, element } => {
                self.change(key, Absent::Wrong, elements::taken(from, indexes.count(), element))
            }
            Effect::SetAdd { key, member } => self.change(key, Absent::Empty, elements::joined(member)),
            Effect::SetRemove { key, member } => self.change(key, Absent::Wrong, elements::left(member)),
            Effect::SortedSetAdd { key, member, score } => {
                self.change(key, Absent::Empty, elements::scored(member, score))
            }
            Effect::SortedSetRemove { key, member } | Effect::SortedSetPop { key, member, .. } => {
                self.change(key, Absent::Wrong, elements::unscored(member))
            }
            Effect::Stream { key, change } => {
                let absent = if change.may_create() { Absent::Empty } else { Absent::Wrong };
                self.change(key, absent, elements::streamed(change))
            }
            Effect::SetModule { key, bytes } => self.set_module(key, bytes),
            Effect::ChangeModule { key, kind, bytes } => self.change_module(key, kind, bytes),
            // They need the locks of two slots, and are seen to before.
            Effect::SwapSlot { with } | Effect::Move { db: with, .. } => Err(Divergence::NoDatabase(with)),
            Effect::FlushSlot => self.flush(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
