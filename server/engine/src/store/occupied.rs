//! Which slots may have keys, so that whoever goes through a database does not lock the empty ones.
//!
//! A bit is set under the slot's lock with the first key, and taken back by a flush or when another database uses the slot. So a set bit
//! says nothing, and one that is not set says that there is no key.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::Mutex;

use super::slot::Place;
use super::weights::CachedWeights;

const WORDS: usize = SLOT_COUNT as usize / 64;

/// The occupied slots of each database, and of all together.
pub(crate) struct Occupancy {
    any: SlotSet,
    each: Box<[OnceLock<Box<Database>>]>,
    /// A bit for each database that has ever had a key.
    used: Box<[AtomicU64]>,
}

#[derive(Default)]
struct Database {
    slots: SlotSet,
    /// For RANDOMKEY. Locked before any slot.
    weights: Mutex<CachedWeights>,
}

struct SlotSet([AtomicU64; WORDS]);

impl Default for SlotSet {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; WORDS])
    }
}

/// The positions of a word's set bits, in ascending order.
fn set_bits(mut bits: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let bit = (bits != 0).then(|| bits.trailing_zeros() as usize)?;
        bits &= bits - 1;
        Some(bit)
    })
}

/// The same for many words, from one position on.
fn bits_from(words: &[AtomicU64], first: usize) -> impl Iterator<Item = usize> {
    words.iter().enumerate().skip(first / 64).flat_map(move |(index, word)| {
        let wanted = if index == first / 64 { u64::MAX << (first % 64) } else { u64::MAX };
        set_bits(word.load(Ordering::Acquire) & wanted).map(move |bit| index * 64 + bit)
    })
}

impl SlotSet {
    fn contains(&self, slot: Slot) -> bool {
        self.0[slot.index() / 64].load(Ordering::Acquire) >> (slot.index() % 64) & 1 == 1
    }

    /// The caller holds the slot's lock.
    #[inline]
    fn set(&self, slot: Slot, is_occupied: bool) {
        if self.contains(slot) != is_occupied {
            self.0[slot.index() / 64].fetch_xor(1 << (slot.index() % 64), Ordering::Release);
        }
    }
}

impl Occupancy {
    pub(crate) fn new(databases: usize) -> Self {
        let occupancy = Self {
            any: SlotSet::default(),
            each: (0..databases).map(|_| OnceLock::new()).collect(),
            used: (0..databases.div_ceil(64)).map(|_| AtomicU64::new(0)).collect(),
        };
        if databases > 0 {
            occupancy.get_or_create(0);
        }
        occupancy
    }

    pub(crate) fn databases(&self) -> usize {
        self.each.len()
    }

    #[inline]
    fn existing(&self, db: usize) -> Option<&Database> {
        self.each.get(db)?.get().map(Box::as_ref)
    }

    #[inline]
    fn get_or_create(&self, db: usize) -> &Database {
        self.each[db].get_or_init(|| {
            self.used[db / 64].fetch_or(1 << (db % 64), Ordering::Release);
            Box::default()
        })
    }

    /// A database gets its first key in a slot. The caller holds the slot's lock, as for the next two.
    pub(crate) fn note(&self, at: Place) {
        self.any.set(at.slot, true);
        self.get_or_create(at.db).slots.set(at.slot, true);
    }

    /// It has none.
    pub(crate) fn forget(&self, at: Place) {
        if let Some(database) = self.existing(at.db) {
            database.slots.set(at.slot, false);
        }
    }

    /// No database has any.
    pub(crate) fn forget_everywhere(&self, slot: Slot) {
        self.any.set(slot, false);
    }

    #[inline]
    pub(crate) fn contains(&self, at: Place) -> bool {
        self.existing(at.db).is_some_and(|database| database.slots.contains(at.slot))
    }

    /// The slots in which a database may have keys, or any database, in ascending order from one on.
    pub(crate) fn slots_from(&self, db: Option<usize>, first: usize) -> impl Iterator<Item = Slot> {
        let words = match db {
            None => &self.any.0[..],
            Some(db) => self.existing(db).map_or(&[][..], |database| &database.slots.0),
        };
        bits_from(words, first).filter_map(|index| Slot::new(index as u16))
    }

    /// The first database and those that have ever had a key, in ascending order from one on.
    pub(crate) fn used_from(&self, first: usize) -> impl Iterator<Item = usize> {
        bits_from(&self.used, first)
    }

    pub(crate) fn weights(&self, db: usize) -> Option<&Mutex<CachedWeights>> {
        self.existing(db).map(|database| &database.weights)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_come_in_their_order_from_anywhere() {
        let occupancy = Occupancy::new(100);
        let place = |db, number| Place { db, slot: Slot::new(number).expect("a slot") };
        for number in [0, 63, 64, 5000, 16_383] {
            occupancy.note(place(70, number));
        }
        occupancy.note(place(3, 7));
        occupancy.forget(place(70, 64));
        occupancy.forget(place(70, 65));
        let from = |db, first| occupancy.slots_from(db, first).map(Slot::index).collect::<Vec<_>>();
        assert_eq!(from(Some(70), 0), [0, 63, 5000, 16_383]);
        assert_eq!(from(Some(70), 63), [63, 5000, 16_383]);
        assert_eq!(from(Some(70), 5001), [16_383]);
        assert!(from(Some(70), usize::from(SLOT_COUNT)).is_empty() && from(Some(4), 0).is_empty());
        assert_eq!(from(None, 1), [7, 63, 64, 5000, 16_383]);
        assert!(occupancy.used_from(1).eq([3, 70]));
    }
}
