//! Where the keys are, so that each has the same chance to be looked at: a slot is drawn as often as it has keys.
//!
//! The numbers of keys are read slot by slot and go stale as keys come and go. So a chart serves for a while, some tenth
//! of the keys it knows of, and is then drawn anew. That costs a few nanoseconds for each key that it serves for, and
//! at most a lock for each slot that has any. A chart belongs to one thread.

use std::sync::Arc;

use super::KeysInUse;
use super::{Among, Candidate, Eviction, policy};
use crate::base::rng::Rng;
use crate::engine::Engine;
use crate::engine::locked::Guard;
use crate::store::slot::{Gate, Place};
use crate::store::tuning::Uses;
use crate::store::weights::Weights;

/// A chart serves for this part of the keys it knows of.
const SERVES: u64 = 8;
/// And for so many at least.
const SERVES_MIN: u64 = 16;

/// See the module.
#[derive(Debug, Default)]
pub struct Chart {
    /// The only database that it covers.
    pub(crate) db: Option<usize>,
    slots: Weights,
    among: Option<Among>,
    /// Whether there are more in slots that are shut.
    shut: bool,
    /// For how many draws it still serves.
    left: u64,
    /// For how many more evictions each key is drawn independently.
    pub(super) independent: u32,
    /// What the last sample chose, the stalest last, and for which policy.
    pub(super) candidates: Vec<Candidate>,
    pub(super) sampled_for: Option<Eviction>,
    pub(super) policy: policy::State,
    pub(super) in_use: Option<Arc<KeysInUse>>,
}

impl Chart {
    /// For evicting from one database only. The default covers all.
    pub fn of_database(db: usize) -> Self {
        Self { db: Some(db), ..Self::default() }
    }

    /// For evicting in the middle of a request, which has used these keys.
    #[doc(hidden)]
    pub fn spare(&mut self, in_use: Option<Arc<KeysInUse>>) {
        self.in_use = in_use;
    }

    #[inline]
    pub(super) fn spares(&self, hash: u64) -> bool {
        self.in_use.as_ref().is_some_and(|in_use| in_use.contains(hash))
    }

    /// Locks a slot, unless it is to be spared.
    #[inline]
    pub(super) fn lock<'e>(&self, engine: &'e Engine, place: Place) -> Option<Guard<'e>> {
        match &self.in_use {
            Some(in_use) => in_use.try_lock(engine, place),
            None => engine.existing_slot(place)?.lock_to_free_memory(),
        }
    }

    /// Has it drawn anew with the next use.
    pub(super) fn discard(&mut self) {
        self.left = 0;
    }

    /// How many keys there were that may go.
    pub(super) fn keys(&self) -> u64 {
        self.slots.keys()
    }

    /// The slot of some key that may go; none if there is no key.
    pub(super) fn draw(&mut self, engine: &Engine, among: Among, rng: &mut Rng) -> Option<Place> {
        // Where there was no key there may be one now, and whoever asks would be refused memory.
        if self.left == 0 || self.among != Some(among) || self.keys() == 0 {
            self.renew(engine, among);
        }
        self.left = self.left.saturating_sub(1);
        self.slots.draw(rng)
    }

    /// Whether keys that may go are in slots that are not served now, and may be again in a moment.
    pub(super) fn is_waiting(&self) -> bool {
        self.shut
    }

    fn renew(&mut self, engine: &Engine, among: Among) {
        self.slots.clear();
        (self.among, self.shut) = (Some(among), false);
        // Whoever is refused for want of keys that expire comes here each time: that must cost little.
        let has_any =
            |db: &usize| among == Among::All || engine.wheels(*db).is_some_and(|wheels| !wheels.is_empty());
        for db in self.db.map_or(0..engine.databases(), |db| db..db + 1).filter(has_any) {
            for place in engine.hash().occupied.from(0).map(|slot| Place { db, slot }) {
                if engine.existing_slot(place).is_none() {
                    break;
                }
                let Some(data) = self.lock(engine, place) else {
                    self.shut = true;
                    continue;
                };
                let own = match among {
                    Among::All => data.len(),
                    Among::Expiring => data.expiring(),
                };
                match data.gate {
                    _ if own == 0 => {}
                    Gate::Shut => self.shut = true,
                    Gate::Open => self.slots.push(place, own),
                }
            }
        }
        let keys = self.keys();
        self.left = (keys / SERVES).max(SERVES_MIN);
        let db = self.db.unwrap_or(0);
        if keys > 0 && self.in_use.is_none() {
            match engine.hash().uses(db) {
                Uses::Queue => engine.hash().queues(db).suit(keys),
                Uses::Density => engine.hash().queues(db).model().resize(keys),
                Uses::Time | Uses::Count(_) => {}
            }
        }
    }
}
