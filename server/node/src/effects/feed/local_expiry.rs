//! The expiry times that clients have set on a writable replica.
//!
//! The primary does not know them, so the replica removes those keys itself. All other keys wait for the primary's DEL,
//! because a command that extends their life may be on its way. Lock order: a slot, then the schedule.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nuthatch_engine::value::Object;
use nuthatch_engine::{Context, Effect, Engine};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;

/// A database, a slot and a name.
type Key = (usize, Slot, Arc<[u8]>);
type TimesByKey = BTreeMap<Arc<[u8]>, Timestamp>;

#[derive(Debug, Default)]
pub(crate) struct LocalExpiry(Mutex<Schedule>);

/// When to check each key. Too early is harmless: the engine then tells the right time.
#[derive(Debug, Default)]
struct Schedule {
    by_slot: BTreeMap<(usize, Slot), TimesByKey>,
    by_time: BTreeSet<(Timestamp, Key)>,
}

impl Schedule {
    fn time(&self, db: usize, slot: Slot, key: &[u8]) -> Option<Timestamp> {
        self.by_slot.get(&(db, slot))?.get(key).copied()
    }

    /// Has a key checked no later than `at`.
    fn add(&mut self, db: usize, slot: Slot, key: &[u8], at: Timestamp) {
        if self.time(db, slot, key).is_none_or(|planned| at < planned) {
            self.remove(db, slot, key);
            let key: Arc<[u8]> = key.into();
            self.by_slot.entry((db, slot)).or_default().insert(Arc::clone(&key), at);
            self.by_time.insert((at, (db, slot, key)));
        }
    }

    fn remove(&mut self, db: usize, slot: Slot, key: &[u8]) -> Option<Timestamp> {
        let keys = self.by_slot.get_mut(&(db, slot))?;
        let (key, at) = keys.remove_entry(key)?;
        if keys.is_empty() {
            self.by_slot.remove(&(db, slot));
        }
        self.by_time.remove(&(at, (db, slot, key)));
        Some(at)
    }

    fn remove_slot(&mut self, db: usize, slot: Slot) -> TimesByKey {
        let keys = self.by_slot.remove(&(db, slot)).unwrap_or_default();
        keys.iter().for_each(|(key, &at)| _ = self.by_time.remove(&(at, (db, slot, Arc::clone(key)))));
        keys
    }
}

impl LocalExpiry {
    /// Notes a change by a client (`is_local`) or by the primary.
    #[expect(clippy::wildcard_enum_match_arm, reason = "changes within a value leave its expiry time alone")]
    pub(in crate::effects) fn note(&self, db: usize, slot: Slot, effect: &Effect<'_>, is_local: bool) {
        let mut schedule = self.0.lock();
        let (key, at) = match *effect {
            Effect::Deadline { key, deadline } | Effect::HashDeadline { key, deadline, .. } if is_local => {
                (key, deadline)
            }
            Effect::SetObject { key, object: Object::Hash(hash), deadline } if is_local => {
                schedule.remove(db, slot, key);
                (key, deadline.into_iter().chain(hash.next_deadline()).min())
            }
            Effect::Set { key, deadline, .. }
            | Effect::SetObject { key, deadline, .. }
            | Effect::Deadline { key, deadline } => {
                schedule.remove(db, slot, key);
                (key, deadline.filter(|_| is_local))
            }
            Effect::Delete { key } | Effect::Expire { key } => {
                schedule.remove(db, slot, key);
                return;
            }
            Effect::Rename { key, to } => {
                schedule.remove(db, slot, to);
                (to, schedule.remove(db, slot, key).or(is_local.then_some(Timestamp(0))))
            }
            Effect::Move { key, db: other, to } => {
                schedule.remove(other, Slot::of_key(to), to);
                if let Some(at) = schedule.remove(db, slot, key).or(is_local.then_some(Timestamp(0))) {
                    schedule.add(other, Slot::of_key(to), to, at);
                }
                return;
            }
            Effect::FlushSlot => return drop(schedule.remove_slot(db, slot)),
            Effect::SwapSlot { with } => {
                for (keys, to) in
                    [(schedule.remove_slot(db, slot), with), (schedule.remove_slot(with, slot), db)]
                {
                    keys.into_iter().for_each(|(key, at)| schedule.add(to, slot, &key, at));
                }
                return;
            }
            _ => return,
        };
        if let Some(at) = at {
            schedule.add(db, slot, key, at);
        }
    }

    pub(crate) fn keys(&self) -> usize {
        self.0.lock().by_time.len()
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = Schedule::default();
    }

    /// Checks at most `budget` keys that are due, and returns how many.
    pub(crate) fn expire_due(&self, engine: &Engine, cx: &mut Context<'_>, budget: usize) -> usize {
        for checked in 0..budget {
            let mut schedule = self.0.lock();
            let Some((_, (db, slot, key))) =
                schedule.by_time.first().filter(|(at, _)| *at <= cx.now).cloned()
            else {
                return checked;
            };
            schedule.remove(db, slot, &key);
            drop(schedule);
            if let Some(next) = engine.expire_key(cx, db, &key) {
                self.0.lock().add(db, slot, &key, next);
            }
        }
        budget
    }
}
