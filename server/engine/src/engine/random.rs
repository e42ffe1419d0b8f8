//! The slot of a uniformly random key, for RANDOMKEY.
//!
//! Counting keys locks every occupied slot once, so a burst of calls shares one count. Writes maintain nothing for it.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;

use crate::base::rng::Rng;
use crate::engine::report::Report;
use crate::store::slot::Place;

/// A count is reused for at most this long,
const MAX_AGE_MS: u64 = 100;
/// and for one draw per this many keys, so that a client deleting what it draws barely skews it.
const KEYS_PER_DRAW: u64 = 16;

impl Report<'_> {
    /// An open slot of the database, with a probability proportional to its keys.
    pub(crate) fn random_slot(&self, db: usize, now: Timestamp, rng: &mut Rng) -> Option<Slot> {
        let mut cached = self.engine.shared().occupancy.weights(db)?.lock();
        if cached.draws_left == 0 || now.0.abs_diff(cached.built_at_ms) > MAX_AGE_MS {
            cached.weights.clear();
            self.slots(db).for_each(|(slot, data)| cached.weights.push(Place { db, slot }, data.len()));
            cached.built_at_ms = now.0;
            cached.draws_left = cached.weights.keys() / KEYS_PER_DRAW;
        }
        cached.draws_left = cached.draws_left.saturating_sub(1);
        cached.weights.draw(rng).map(|place| place.slot)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::testing::Bench;

    #[test]
    fn every_key_is_equally_likely_however_slots_are_filled() {
        let mut bench = Bench::new();
        (0..180).for_each(|n| bench.check(&format!("SET {{tag}}{n} 1"), "+OK"));
        (0..20).for_each(|n| bench.check(&format!("SET {n} 1"), "+OK"));
        let mut times = BTreeMap::new();
        (0..20_000).for_each(|_| *times.entry(bench.run("RANDOMKEY")).or_insert(0) += 1);
        assert_eq!(times.len(), 200);
        // The mean is 100 and the standard deviation 10.
        assert!(times.values().all(|n| (60..=140).contains(n)), "{times:?}");
    }

    #[test]
    fn a_stale_count_hides_no_key() {
        let mut bench = Bench::new();
        (0..1_000).for_each(|n| bench.check(&format!("SET {{tag}}{n} 1"), "+OK"));
        bench.run("RANDOMKEY");
        bench.check_all(&[("FLUSHALL", "+OK"), ("SET a 1", "+OK"), ("RANDOMKEY", "a")]);
    }
}
