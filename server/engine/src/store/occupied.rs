//! Which slots of the first database may have keys, so that whoever goes through it does not lock the empty ones.
//!
//! A bit is set under the slot's lock with the first key, and taken back by a flush. So a set bit says nothing, and one that is not
//! set says that there is no key.

use std::sync::atomic::{AtomicU64, Ordering};

use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use super::slot::Place;

const WORDS: usize = SLOT_COUNT as usize / 64;

/// See the module.
#[derive(Debug)]
pub(crate) struct Occupied([AtomicU64; WORDS]);

impl Default for Occupied {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; WORDS])
    }
}

/// The positions of a word's set bits, in ascending order.
pub(crate) fn set_bits(mut bits: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let bit = (bits != 0).then(|| bits.trailing_zeros() as usize)?;
        bits &= bits - 1;
        Some(bit)
    })
}

impl Occupied {
    /// A slot gets a key. The caller holds its lock.
    #[inline]
    pub(crate) fn note(&self, at: Place) {
        let (word, bit) = self.place(at.slot);
        if at.db == 0 && word.load(Ordering::Relaxed) & bit == 0 {
            word.fetch_or(bit, Ordering::Release);
        }
    }

    /// A slot has no key. The caller holds its lock.
    pub(crate) fn forget(&self, slot: Slot) {
        let (word, bit) = self.place(slot);
        word.fetch_and(!bit, Ordering::Release);
    }

    /// The slots that may have keys, in ascending order from one on.
    pub(crate) fn from(&self, first: usize) -> impl Iterator<Item = Slot> {
        let words = self.0.iter().enumerate().skip(first / 64);
        words.flat_map(move |(index, word)| {
            let mut bits = word.load(Ordering::Acquire);
            if index == first / 64 {
                bits &= u64::MAX << (first % 64);
            }
            set_bits(bits).filter_map(move |bit| Slot::new((index * 64 + bit) as u16))
        })
    }

    #[inline]
    fn place(&self, slot: Slot) -> (&AtomicU64, u64) {
        (&self.0[slot.index() / 64], 1 << (slot.index() % 64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_come_in_their_order_from_anywhere() {
        let occupied = Occupied::default();
        let slot = |number| Slot::new(number).expect("a slot");
        for number in [0, 63, 64, 5000, 16_383] {
            occupied.note(Place { db: 0, slot: slot(number) });
        }
        occupied.forget(slot(64));
        occupied.forget(slot(65));
        let from = |first| occupied.from(first).map(Slot::index).collect::<Vec<_>>();
        assert_eq!(from(0), [0, 63, 5000, 16_383]);
        assert_eq!(from(63), [63, 5000, 16_383]);
        assert_eq!(from(5001), [16_383]);
        assert!(from(usize::from(SLOT_COUNT)).is_empty());
    }
}
