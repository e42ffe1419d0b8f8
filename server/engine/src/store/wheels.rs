//! The time wheels of a node, with a hint for each expiry time in any database. `upkeep::expiry` follows the hints.
//!
//! Locks are taken in the order rebuild, slot, wheel.

mod rebuild;
pub(crate) mod wheel;

use std::iter::StepBy;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::store::cells::Cells;
use crate::store::context::Context;
use crate::store::entry::{Entry, ValueRef};
use crate::store::shared::Shared;
use crate::store::slot::{Keys, Place};
use crate::store::table::Table;
use crate::value::Hash;
use rebuild::Rebuild;
#[cfg(test)]
pub(crate) use rebuild::{COMPARE_EVERY, COMPARE_FROM};
use wheel::{GROUP_BITS, Hint, PLACE_BITS, Wheel};

const GROUPS: usize = SLOT_COUNT as usize >> GROUP_BITS;

/// The most bits of a hint's place that name its database. The other 16 still find a bucket in any segment.
const DATABASE_BITS_MAX: u32 = 10;

/// Up to so many keys that a swap brings to a group get their hints at once, under the swap's locks.
const PUSHED_AT_ONCE: usize = 32;

/// How many hints are taken from a wheel at a time.
const BATCH: usize = 32;

pub(crate) struct Wheels {
    groups: Box<[Group; GROUPS]>,
    databases: usize,
    /// How many low bits of a hint's place are those of its database's number.
    database_bits: u32,
    /// The group at which rebuilds go on.
    next_rebuild: AtomicUsize,
}

/// Where a hint that is due points.
pub(crate) struct Due {
    pub(crate) slot: Slot,
    /// One, unless the node has more than a hint tells apart.
    pub(crate) databases: StepBy<Range<usize>>,
    /// The first bits of the order of the key's hash, and their number.
    pub(crate) leading: u32,
    pub(crate) bits: u32,
}

/// On a cache line of its own, because all writers lock it.
#[derive(Default)]
#[repr(align(64))]
struct Group {
    hints: Mutex<Hints>,
    rebuild: Mutex<Rebuild>,
}

#[derive(Default)]
struct Hints {
    /// None until the first hint.
    wheel: Option<Box<Wheel>>,
    /// The wheel that a rebuild replaces. Its hints still come due, so keys expire on time meanwhile.
    old: Option<Box<Wheel>>,
    /// The keys that swaps have brought since the last check for a rebuild.
    arrived: usize,
}

/// What a step of expiry may still do.
pub(crate) struct Budget {
    /// Hints to follow.
    pub(crate) hints: usize,
    /// Hints to cascade, and fields to remove.
    pub(crate) moves: usize,
}

impl Budget {
    pub(crate) fn is_spent(&self) -> bool {
        self.hints == 0 || self.moves == 0
    }
}

/// Of the key, and of its earliest field.
fn expiry_times(entry: &Entry) -> impl Iterator<Item = Timestamp> {
    let field = match entry.has_field_deadlines().then(|| entry.value()) {
        Some(ValueRef::Object(object)) => object.expiring().and_then(Hash::called),
        Some(ValueRef::String(_) | ValueRef::Module(_) | ValueRef::CompressedHash(_)) | None => None,
    };
    entry.deadline().into_iter().chain(field)
}

impl Wheels {
    pub(crate) fn new(databases: usize) -> Self {
        Self {
            groups: Box::new(std::array::from_fn(|_| Group::default())),
            databases,
            database_bits: databases.next_power_of_two().ilog2().min(DATABASE_BITS_MAX),
            next_rebuild: AtomicUsize::new(0),
        }
    }

    fn hints(&self, slot: Slot) -> &Mutex<Hints> {
        &self.groups[slot.index() >> GROUP_BITS].hints
    }

    #[inline]
    fn hint(&self, at: Place, hash: u64) -> Hint {
        let [_, slot] = at.slot.number().to_be_bytes();
        let database = (1 << self.database_bits) - 1;
        Hint { slot, place: Table::leading(hash, PLACE_BITS) as u32 & !database | at.db as u32 & database }
    }

    fn due(&self, group: usize, hint: Hint) -> Option<Due> {
        let step = 1 << self.database_bits;
        Some(Due {
            slot: Slot::new((group << GROUP_BITS) as u16 | u16::from(hint.slot))?,
            databases: (hint.place as usize % step..self.databases).step_by(step),
            leading: hint.place >> self.database_bits,
            bits: PLACE_BITS - self.database_bits,
        })
    }

    /// Has somebody look for the key of that hash when the deadline has passed.
    #[inline]
    pub(crate) fn push(&self, now: Timestamp, at: Place, hash: u64, deadline: Timestamp) {
        self.hints(at.slot).lock().push(now, self.hint(at, hash), deadline);
    }

    /// The same for all keys that have arrived at a place. Many are left to a rebuild.
    pub(crate) fn push_all(&self, now: Timestamp, shared: &Shared, at: Place, keys: &Keys) {
        if keys.timed() == 0 {
            return;
        }
        let mut hints = self.hints(at.slot).lock();
        hints.arrived += keys.len();
        if !hints.is_incomplete() {
            drop(hints);
            self.push_each(now, shared, at, keys.iter());
        }
    }

    fn push_each<'a>(
        &self,
        now: Timestamp,
        shared: &Shared,
        at: Place,
        entries: impl Iterator<Item = &'a Entry>,
    ) {
        let mut hints = self.hints(at.slot).lock();
        for entry in entries {
            for time in expiry_times(entry) {
                hints.push(now, self.hint(at, shared.hash.of(entry.key())), time);
            }
        }
    }

    /// Many hints have become stale.
    pub(crate) fn note_flush(&self) {
        for group in self.groups.iter() {
            if let Some(mut rebuild) = group.rebuild.try_lock() {
                rebuild.hasten();
            }
        }
    }

    /// Exchanges the hints with those of another engine. No step of expiry may run.
    pub(crate) fn swap(&self, other: &Self) {
        for (own, other) in self.groups.iter().zip(other.groups.iter()) {
            std::mem::swap(&mut *own.rebuild.lock(), &mut *other.rebuild.lock());
            std::mem::swap(&mut *own.hints.lock(), &mut *other.hints.lock());
        }
    }

    /// Passes due hints to `follow`, which may ask for a retry after some milliseconds.
    pub(crate) fn follow_due(
        &self,
        cx: &mut Context<'_>,
        budget: &mut Budget,
        follow: impl Fn(&mut Context<'_>, Due) -> Option<u64>,
    ) {
        let start = cx.rng.below(GROUPS);
        for number in (0..GROUPS).map(|offset| (start + offset) % GROUPS) {
            let group = &self.groups[number];
            while !budget.is_spent() {
                let hints = group.hints.lock().poll(cx.now, budget);
                if hints.is_empty() {
                    break;
                }
                let fields = cx.stats.expired_fields;
                for hint in hints {
                    if let Some(delay) = self.due(number, hint).and_then(|due| follow(cx, due)) {
                        let later = Timestamp(cx.now.0.saturating_add(delay));
                        group.hints.lock().push(cx.now, hint, later);
                    }
                }
                budget.moves = budget.moves.saturating_sub((cx.stats.expired_fields - fields) as usize);
            }
        }
    }

    /// Does a slice of a rebuild, and returns whether there was one to do.
    pub(crate) fn rebuild(&self, now: Timestamp, shared: &Shared, cells: &Cells) -> bool {
        // One wheel is finished before the next, so few exist twice. Each gets its turn, however fast the others fill.
        let first = self.next_rebuild.load(Relaxed);
        for number in (first..GROUPS).chain(0..first) {
            if let Some(mut rebuild) = self.groups[number].rebuild.try_lock()
                && rebuild.step(now, &rebuild::Source { wheels: self, shared, cells, number })
            {
                let next = if rebuild.is_running() { number } else { (number + 1) % GROUPS };
                self.next_rebuild.store(next, Relaxed);
                return true;
            }
        }
        false
    }

    pub(crate) fn may_be_due_by(&self, time: Timestamp) -> bool {
        self.groups.iter().any(|group| {
            let hints = group.hints.lock();
            hints.awaits_rebuild() || hints.wheel.as_ref().is_some_and(|wheel| wheel.may_be_due_by(time))
        })
    }

    /// Whether no key has a deadline.
    pub(crate) fn is_empty(&self) -> bool {
        self.groups
            .iter()
            .map(|group| group.hints.lock())
            .all(|hints| hints.len() == 0 && !hints.awaits_rebuild())
    }

    /// How many hints there are.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.groups.iter().map(|group| group.hints.lock().len()).sum()
    }
}

impl Hints {
    /// Whether keys have arrived without hints since the last rebuild began.
    fn is_incomplete(&self) -> bool {
        self.arrived > PUSHED_AT_ONCE
    }

    fn len(&self) -> usize {
        self.wheel.as_ref().map_or(0, |wheel| wheel.len())
    }

    fn awaits_rebuild(&self) -> bool {
        self.is_incomplete() || self.old.is_some()
    }

    #[inline]
    fn push(&mut self, now: Timestamp, hint: Hint, deadline: Timestamp) {
        self.wheel.get_or_insert_with(|| Box::new(Wheel::new(now))).push(hint, deadline);
    }

    /// Cascades only where no hint is due.
    fn poll(&mut self, now: Timestamp, budget: &mut Budget) -> SmallVec<[Hint; BATCH]> {
        let mut due = SmallVec::new();
        for wheel in self.old.iter_mut().chain(&mut self.wheel) {
            while due.len() < BATCH && budget.hints > 0 {
                if let Some(hint) = wheel.poll(now) {
                    due.push(hint);
                    budget.hints -= 1;
                    continue;
                }
                match wheel.cascade(now, budget.moves) {
                    0 => break,
                    moved => budget.moves -= moved,
                }
            }
        }
        due
    }
}
