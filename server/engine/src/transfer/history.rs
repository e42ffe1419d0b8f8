//! Eviction history: how recently or how often each key was used, in a form that outlives this process.
//!
//! A stamp is relative to one engine's clock and queues, so keys travel with an idle time or a counter instead ([`Used`]).
//! Snapshots, slot copies and MIGRATE carry it beside each value. This file also exports it alone, for the append log,
//! which records no reads.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;

use crate::engine::Engine;
use crate::format::rdb::file;
use crate::store::slot::Place;
use crate::transfer::piece::BadPiece;

const PIECE_LEN: usize = 1 << 20;

impl Engine {
    /// Makes slot copies and MIGRATE carry eviction history as of `now`, or none. The caller keeps the time current.
    pub fn set_history_time(&self, now: Option<Timestamp>) {
        self.shared().tuned.set_history_time(now);
    }

    /// The time that was set last.
    pub fn history_time(&self) -> Option<Timestamp> {
        self.shared().tuned.history_time()
    }

    /// Hands out the history of all keys in independent pieces. No command may run: `take` is called under slot locks.
    pub fn export_history<E>(
        &self,
        now: Timestamp,
        mut take: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut piece = Vec::new();
        for db in self.used_databases() {
            for slot in self.existing_in(db) {
                for entry in slot.force_lock().iter() {
                    file::history_entry(
                        &mut piece,
                        db,
                        entry.key(),
                        self.shared().history(db, entry, Some(now)),
                    );
                    if piece.len() >= PIECE_LEN {
                        take(&piece)?;
                        piece.clear();
                    }
                }
            }
        }
        take(&piece)
    }

    /// Applies such a piece to the keys that still exist. It never changes a value.
    pub fn import_history(&self, now: Timestamp, piece: &[u8]) -> Result<(), BadPiece> {
        let apply = |db, key: &[u8], used| {
            let place = Place { db, slot: Slot::of_key(key) };
            if let Some(slot) = self.existing_slot(place) {
                let hashed = self.shared().hashed(key);
                slot.force_lock().set_used(hashed, place, now, used);
            }
        };
        file::history_entries(piece, apply).ok_or(BadPiece::Malformed)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::format::record::{self, Record};
    use crate::store::effect::Effect;
    use crate::store::stamp::{Counting, Kind, Stamp, Used};
    use crate::store::standing::Queues;
    use crate::store::tuning::Uses;
    use crate::testing::Bench;

    #[test]
    fn a_key_that_is_used_during_a_snapshot_does_not_look_ancient() {
        let (now, later, queues) = (Timestamp(1 << 40), Timestamp((1 << 40) + 300_000), Queues::default());
        let lfu = Uses::Count(Counting { log_factor: 10, decay_minutes: 1 });
        assert_eq!(Used::of(Stamp::time(later), now, Uses::Time, &queues).idle, Some(0));
        assert_eq!(Used::of(Stamp::first(later), now, lfu, &queues).count, Some(5));
        assert_eq!(Used::of(Stamp::first(now), later, lfu, &queues).count, Some(0));
    }

    #[test]
    fn version_1_of_the_record_applies() {
        let mut bench = Bench::new();
        let record = b"\x12\x3e\0\xfb\x30\x01\x0a\0\x20\0\xfb\x30\x03key\0\x01v";
        let (engine, mut cx) = bench.parts();
        assert_eq!(engine.apply(&mut cx, record), Ok(record.len()));
        bench.check_all(&[("OBJECT IDLETIME key", ":10"), ("GET key", "v")]);
    }

    proptest! {
        #[test]
        fn a_place_in_the_queues_round_trips(bits in 0_u32..1 << 24) {
            let (now, queues) = (Timestamp(1), Queues::default());
            let stamp = Stamp::new(Kind::Queue, bits);
            let used = Used::of(stamp, now, Uses::Queue, &queues);
            prop_assert_eq!(used.stamp(now, Uses::Queue, &queues), Some(stamp));
        }

        #[test]
        fn both_encodings_round_trip_and_reject_truncation(key: Vec<u8>, idle: Option<u32>, count: Option<u8>) {
            let used = Used { idle: idle.map(|seconds| u64::from(seconds) * 1000), count };
            let (mut bytes, mut piece, mut found) = (Vec::new(), Vec::new(), Vec::new());
            record::append_used(&mut bytes, 3, Slot::of_key(&key), &Effect::Delete { key: &key }, used).unwrap();
            prop_assert_eq!(Record::history(&bytes).unwrap_or_default(), used);
            prop_assert_eq!(Record::read(&bytes).unwrap().unwrap().0.change.key(), Some(&key[..]));
            file::history_entry(&mut piece, 3, &key, used);
            file::history_entries(&piece, |db, key, used| found.push((db, key.to_vec(), used))).unwrap();
            prop_assert_eq!(found, [(3, key, used)]);
            for len in 1..piece.len() {
                prop_assert_eq!(file::history_entries(&piece[..len], |_, _, _| ()), None);
            }
        }
    }
}
