//! The time wheels of a database, with a hint for each expiry time. `upkeep::expiry` follows the hints.
//!
//! Locks are taken in the order rebuild, slot, wheel.

mod rebuild;
pub(crate) mod wheel;

use std::sync::OnceLock;

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::store::context::Context;
use crate::store::shared::Shared;
use crate::store::table::Table;
#[cfg(test)]
pub(crate) use rebuild::{COMPARE_EVERY, COMPARE_FROM};
use rebuild::{NextSlot, Rebuild};
use wheel::{GROUP_BITS, Hint, PLACE_BITS, Wheel};

const GROUPS: usize = SLOT_COUNT as usize >> GROUP_BITS;

/// How many hints are taken from a wheel at a time.
const BATCH: usize = 32;

/// The wheels of one database.
pub(crate) struct Wheels {
    groups: [OnceLock<Box<Group>>; GROUPS],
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
    /// Keys have arrived without hints since the last rebuild began.
    is_incomplete: bool,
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

impl Default for Wheels {
    fn default() -> Self {
        Self { groups: std::array::from_fn(|_| OnceLock::new()) }
    }
}

fn hint(slot: u8, hash: u64) -> Hint {
    Hint { slot, place: Table::leading(hash, PLACE_BITS) as u32 }
}

impl Wheels {
    fn hints(&self, slot: Slot) -> &Mutex<Hints> {
        &self.groups[slot.index() >> GROUP_BITS].get_or_init(Box::default).hints
    }

    fn existing(&self) -> impl Iterator<Item = &Group> {
        self.groups.iter().filter_map(|group| group.get().map(Box::as_ref))
    }

    /// Has somebody look for the key of that hash when the deadline has passed.
    #[inline]
    pub(crate) fn push(&self, now: Timestamp, slot: Slot, hash: u64, deadline: Timestamp) {
        let [_, within] = slot.number().to_be_bytes();
        self.hints(slot).lock().push(now, hint(within, hash), deadline);
    }

    /// Leaves it to a rebuild to push the hints of a slot's keys.
    pub(crate) fn request_rebuild(&self, slot: Slot) {
        self.hints(slot).lock().is_incomplete = true;
    }

    /// Exchanges the hints with those of another database. Slots may be locked, but no step of expiry may run.
    pub(crate) fn swap(&self, other: &Self) {
        for (own, other) in self.groups.iter().zip(&other.groups) {
            if own.get().or(other.get()).is_none() {
                continue;
            }
            let [own, other] = [own, other].map(|group| group.get_or_init(Box::default));
            std::mem::swap(&mut *own.rebuild.lock(), &mut *other.rebuild.lock());
            std::mem::swap(&mut *own.hints.lock(), &mut *other.hints.lock());
        }
    }

    /// Passes due hints to `follow`, which may ask for a retry after some milliseconds.
    pub(crate) fn follow_due(
        &self,
        cx: &mut Context<'_>,
        budget: &mut Budget,
        follow: impl Fn(&mut Context<'_>, Slot, Hint) -> Option<u64>,
    ) {
        let start = cx.rng.below(GROUPS);
        for number in (0..GROUPS).map(|offset| (start + offset) % GROUPS) {
            let Some(group) = self.groups[number].get() else { continue };
            while !budget.is_spent() {
                let hints = group.hints.lock().poll(cx.now, budget);
                if hints.is_empty() {
                    break;
                }
                let fields = cx.stats.expired_fields;
                for hint in hints {
                    let slot = u16::try_from(number << GROUP_BITS | usize::from(hint.slot)).ok();
                    if let Some(delay) = slot.and_then(Slot::new).and_then(|slot| follow(cx, slot, hint)) {
                        let later = Timestamp(cx.now.0.saturating_add(delay));
                        group.hints.lock().push(cx.now, hint, later);
                    }
                }
                budget.moves = budget.moves.saturating_sub((cx.stats.expired_fields - fields) as usize);
            }
        }
    }

    /// Does a slice of a rebuild, and returns whether there was one to do.
    pub(crate) fn rebuild(&self, now: Timestamp, shared: &Shared, next_slot: NextSlot<'_, '_>) -> bool {
        // The fixed order finishes one wheel before the next, so few exist twice.
        for (number, group) in self.groups.iter().enumerate() {
            let first = number << GROUP_BITS;
            let in_group =
                |within| next_slot(first + within).filter(|(slot, _)| slot.index() >> GROUP_BITS == number);
            if let Some(group) = group.get()
                && let Some(mut rebuild) = group.rebuild.try_lock()
                && rebuild.step(now, shared, &group.hints, &in_group)
            {
                return true;
            }
        }
        false
    }

    pub(crate) fn may_be_due_by(&self, time: Timestamp) -> bool {
        self.existing().any(|group| {
            let hints = group.hints.lock();
            hints.awaits_rebuild() || hints.wheel.as_ref().is_some_and(|wheel| wheel.may_be_due_by(time))
        })
    }

    /// Whether no key has a deadline.
    pub(crate) fn is_empty(&self) -> bool {
        self.existing()
            .map(|group| group.hints.lock())
            .all(|hints| hints.len() == 0 && !hints.awaits_rebuild())
    }

    /// How many hints there are.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.existing().map(|group| group.hints.lock().len()).sum()
    }
}

impl Hints {
    fn len(&self) -> usize {
        self.wheel.as_ref().map_or(0, |wheel| wheel.len())
    }

    fn awaits_rebuild(&self) -> bool {
        self.is_incomplete || self.old.is_some()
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
