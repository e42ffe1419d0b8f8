//! Replaces a wheel of mostly stale hints with one that is filled from the keys, a slice at a time.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;

use super::wheel::{GROUP_BITS, Wheel};
use super::{Hints, hint};
use crate::store::entry::{Entry, ValueRef};
use crate::store::mark::{OnBusy, Respect};
use crate::store::shared::Shared;
use crate::store::slot::SlotRef;
use crate::value::Hash;

/// How often a wheel is compared with its slots, in milliseconds.
pub(crate) const COMPARE_EVERY: u64 = 1000;

/// A wheel of fewer hints than this is not worth comparing.
pub(crate) const COMPARE_FROM: usize = 2048;

/// About how many keys a step reads.
const KEYS_PER_STEP: usize = 512;

const GROUP_LEN: usize = 1 << GROUP_BITS;

/// The first slot that may have keys, from an index on.
pub(super) type NextSlot<'f, 'e> = &'f dyn Fn(usize) -> Option<(Slot, SlotRef<'e>)>;

pub(super) enum Rebuild {
    Idle {
        compared: Timestamp,
    },
    /// The keys before this slot of the group and this cursor have hints on the new wheel.
    Filling {
        slot: usize,
        cursor: u64,
    },
}

impl Default for Rebuild {
    fn default() -> Self {
        Self::Idle { compared: Timestamp::default() }
    }
}

impl Rebuild {
    /// Returns whether it has made progress.
    pub(super) fn step(
        &mut self,
        now: Timestamp,
        shared: &Shared,
        hints: &Mutex<Hints>,
        slots: NextSlot<'_, '_>,
    ) -> bool {
        match self {
            Self::Idle { compared } => {
                if !is_due(now, compared, hints, slots) {
                    return false;
                }
                // An expiry time that is set from here on gets its hint on the new wheel. An earlier one is found in its slot.
                let mut hints = hints.lock();
                hints.old = Some(hints.wheel.take().unwrap_or_else(|| Box::new(Wheel::new(now))));
                hints.is_incomplete = false;
                *self = Self::Filling { slot: 0, cursor: 0 };
            }
            Self::Filling { slot, cursor } if *slot < GROUP_LEN => {
                let mut keys = 0;
                while keys < KEYS_PER_STEP && *slot < GROUP_LEN {
                    let Some((next, cell)) = slots(*slot) else {
                        *slot = GROUP_LEN;
                        break;
                    };
                    if std::mem::replace(slot, next.index() % GROUP_LEN) != *slot {
                        *cursor = 0;
                    }
                    let Some(data) = cell.lock(OnBusy::Defer, Respect::Nobody) else { return keys > 0 };
                    if data.timed() == 0 {
                        *cursor = 0;
                    } else {
                        let entries = data.next_entries(&shared.hash, cursor);
                        keys += entries.len().max(KEYS_PER_STEP / 32);
                        let mut hints = hints.lock();
                        for entry in entries {
                            for time in expiry_times(entry) {
                                hints.push(now, hint(*slot as u8, shared.hash.of(entry.key())), time);
                            }
                        }
                    }
                    *slot += usize::from(*cursor == 0);
                }
            }
            Self::Filling { .. } => {
                let old = hints.lock().old.take();
                if let Some(wheel) = old {
                    shared.reclaim.wheel(wheel);
                }
                *self = Self::Idle { compared: now };
            }
        }
        true
    }
}

fn is_due(now: Timestamp, compared: &mut Timestamp, hints: &Mutex<Hints>, slots: NextSlot<'_, '_>) -> bool {
    let hints = hints.lock();
    if hints.is_incomplete || hints.wheel.as_ref().is_some_and(|wheel| wheel.is_on_other_clock(now)) {
        return true;
    }
    let len = hints.len();
    drop(hints);
    if len == 0 || now.0.abs_diff(compared.0) < COMPARE_EVERY {
        return false;
    }
    *compared = now;
    // A database that has lost its keys does not keep their hints.
    if len < COMPARE_FROM {
        return slots(0).is_none();
    }
    let all = std::iter::successors(slots(0), |(slot, _)| slots(slot.index() % GROUP_LEN + 1));
    let timed: Option<usize> =
        all.map(|(_, cell)| Some(cell.lock(OnBusy::Defer, Respect::Nobody)?.timed())).sum();
    timed.is_some_and(|timed| len > 2 * timed + COMPARE_FROM / 2)
}

/// Of the key, and of its earliest field.
fn expiry_times(entry: &Entry) -> impl Iterator<Item = Timestamp> {
    let field = match entry.has_field_deadlines().then(|| entry.value()) {
        Some(ValueRef::Object(object)) => object.expiring().and_then(Hash::called),
        Some(ValueRef::String(_) | ValueRef::Module(_) | ValueRef::CompressedHash(_)) | None => None,
    };
    entry.deadline().into_iter().chain(field)
}
