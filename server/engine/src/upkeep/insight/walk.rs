//! Finds the keys that the simulation starts with, and the names that patterns are learned from.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;

use super::NameLog;
use crate::base::rng::Rng;
use crate::engine::Engine;
use crate::store::entry::Entry;
use crate::store::slot::{Place, SlotData};
use crate::store::table::CURSOR_BITS;
use crate::store::trace::KeyId;
use crate::store::tuning::Uses;

impl Engine {
    /// Visits the keys of a slot that are below `bound`. `visit` returns the bound for the following keys.
    pub(super) fn visit_below(
        &self,
        db: usize,
        slot: &SlotData,
        mut bound: u64,
        mut visit: impl FnMut(KeyId, &Entry) -> u64,
    ) {
        let mut cursor = 0;
        loop {
            cursor = slot.scan(cursor, |entry| {
                let key = KeyId::new(self.hash().of(entry.key()), db);
                if key.0 < bound {
                    bound = visit(key, entry);
                }
            });
            if cursor == 0 || cursor > bound >> (u64::BITS - CURSOR_BITS) {
                return;
            }
        }
    }

    /// The names of random keys, in at most `bytes` bytes. Waits for slots that slow commands hold.
    pub fn sample_names(&self, bytes: usize) -> NameLog {
        let mut names = NameLog::new(bytes);
        let mut rng = Rng::new(self.hash().of(b""));
        for db in self.used_databases() {
            for (_, slot) in self.slots(db) {
                self.visit_below(db, &slot, names.bound(), |_, entry| {
                    names.push(entry.key(), 0, 0, &mut rng);
                    names.bound()
                });
            }
        }
        names
    }

    /// When a key was last used. Unlike `now` less its idle time, it stays the same until the next use.
    pub fn last_use(&self, db: usize, key: &[u8], now: Timestamp) -> Option<Timestamp> {
        let shared = self.shared();
        let slot = self.slot(Place { db, slot: Slot::of_key(key) }).force_lock();
        let entry = slot.get(shared.hashed(key))?;
        (shared.uses(db) == Uses::Time).then(|| shared.usage(db, entry, Uses::Time, now).last_use(now))
    }
}
