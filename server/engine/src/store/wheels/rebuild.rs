//! Replaces a wheel of mostly stale hints with one that is filled from the keys, a slice at a time.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;

use super::wheel::{GROUP_BITS, Wheel};
use super::{Hints, Wheels};
use crate::store::cells::Cells;
use crate::store::mark::{OnBusy, Respect};
use crate::store::shared::Shared;
use crate::store::slot::Place;

/// A wheel is compared with its slots after so many milliseconds, or once it has grown by a quarter.
pub(crate) const COMPARE_EVERY: u64 = 1000;
const TABLES_PER_PAUSE: u64 = 1 << GROUP_BITS;

/// A wheel of fewer hints is rebuilt only if all are stale.
pub(crate) const COMPARE_FROM: usize = 512;

/// About how many keys a step reads, and what a read of one table counts as at least.
const KEYS_PER_STEP: usize = 1024;
const KEYS_PER_READ: usize = 4;

/// One wheel and its slots.
pub(super) struct Source<'a> {
    pub(super) wheels: &'a Wheels,
    pub(super) shared: &'a Shared,
    pub(super) cells: &'a Cells,
    pub(super) number: usize,
}

pub(super) enum Rebuild {
    Idle(Comparison),
    /// The keys before that position have hints on the new wheel.
    Filling(Position),
    /// All keys have.
    Filled,
}

/// When a wheel was last compared with its slots.
#[derive(Default)]
pub(super) struct Comparison {
    time: Timestamp,
    /// Its hints then.
    len: usize,
    /// How many tables were read. Many lengthen the pause, so that an idle node rests however many databases it has.
    tables: u64,
}

#[derive(Default)]
pub(super) struct Position {
    slot: usize,
    db: usize,
    cursor: u64,
}

impl Default for Rebuild {
    fn default() -> Self {
        Self::Idle(Comparison::default())
    }
}

impl Rebuild {
    pub(super) fn is_running(&self) -> bool {
        !matches!(self, Self::Idle(_))
    }

    /// Has the next comparison follow the shortest pause.
    pub(super) fn hasten(&mut self) {
        if let Self::Idle(last) = self {
            last.tables = 0;
        }
    }

    /// Returns whether it has made progress.
    pub(super) fn step(&mut self, now: Timestamp, source: &Source<'_>) -> bool {
        match self {
            Self::Idle(last) => {
                if !source.is_due(now, last) {
                    return false;
                }
                // An expiry time that is set from here on gets its hint on the new wheel. An earlier one is found in its slot.
                let mut hints = source.hints().lock();
                hints.old = Some(hints.wheel.take().unwrap_or_else(|| Box::new(Wheel::new(now))));
                hints.arrived = 0;
                *self = Self::Filling(Position::default());
            }
            Self::Filling(position) => match source.fill(now, position) {
                Some(keys) => return keys > 0,
                None => *self = Self::Filled,
            },
            Self::Filled => {
                let mut hints = source.hints().lock();
                *self = Self::Idle(Comparison { time: now, len: hints.len(), tables: 0 });
                let old = hints.old.take();
                drop(hints);
                if let Some(wheel) = old {
                    source.shared.reclaim.wheel(wheel);
                }
            }
        }
        true
    }
}

impl Source<'_> {
    fn hints(&self) -> &Mutex<Hints> {
        &self.wheels.groups[self.number].hints
    }

    /// Those that may have keys, from an index on.
    fn slots(&self, first: usize) -> impl Iterator<Item = Slot> {
        let slots = self.shared.occupancy.slots_from(None, first.max(self.number << GROUP_BITS));
        slots.take_while(|slot| slot.index() >> GROUP_BITS == self.number)
    }

    /// Returns how many keys it has read, or `None` if those were the last.
    fn fill(&self, now: Timestamp, position: &mut Position) -> Option<usize> {
        let mut read = 0;
        for slot in self.slots(position.slot) {
            if slot.index() != position.slot {
                *position = Position { slot: slot.index(), ..Position::default() };
            }
            let Some(data) = self.cells.get(slot).lock(OnBusy::Defer, Respect::Nobody) else {
                return Some(read);
            };
            for (db, keys) in data.keys_from(position.db).into_iter().filter(|(_, keys)| keys.timed() > 0) {
                if db != position.db {
                    *position = Position { db, cursor: 0, ..*position };
                }
                loop {
                    if read >= KEYS_PER_STEP {
                        return Some(read);
                    }
                    let entries = keys.next_entries(&self.shared.hash, &mut position.cursor);
                    read += entries.len().max(KEYS_PER_READ);
                    self.wheels.push_each(now, self.shared, Place { db, slot }, entries.iter().copied());
                    if position.cursor == 0 {
                        break;
                    }
                }
            }
            *position = Position { slot: slot.index() + 1, ..Position::default() };
        }
        None
    }

    fn is_due(&self, now: Timestamp, last: &mut Comparison) -> bool {
        let mut hints = self.hints().lock();
        if hints.is_incomplete() || hints.wheel.as_ref().is_some_and(|wheel| wheel.is_on_other_clock(now)) {
            return true;
        }
        hints.arrived = 0;
        let len = hints.len();
        drop(hints);
        let has_grown = len >= COMPARE_FROM && len > last.len + last.len / 4;
        let pause = COMPARE_EVERY * (1 + last.tables / TABLES_PER_PAUSE);
        if len == 0 || (!has_grown && now.0.abs_diff(last.time.0) < pause) {
            return false;
        }
        *last = Comparison { time: now, len, tables: 0 };
        // So many expiry times justify the wheel's size.
        let mut wanted = if len < COMPARE_FROM { 1 } else { (len - COMPARE_FROM / 2) / 2 };
        for slot in self.slots(0) {
            let Some(data) = self.cells.get(slot).lock(OnBusy::Defer, Respect::Nobody) else { return false };
            for (_, keys) in data.all_keys() {
                last.tables += 1;
                wanted = wanted.saturating_sub(keys.timed());
                if wanted == 0 {
                    return false;
                }
            }
        }
        true
    }
}
