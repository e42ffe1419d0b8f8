//! A set of slots as a bitmap.

use crate::slot::{SLOT_COUNT, Slot};

const BYTES: usize = SLOT_COUNT as usize / 8;

/// Slot `n` is bit `n % 8` of byte `n / 8`, also between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotSet(Box<[u8; BYTES]>);

impl Default for SlotSet {
    fn default() -> Self {
        Self(Box::new([0; BYTES]))
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = Self::default();
        for slot in slots {
            set.insert(slot);
        }
        set
    }
}

impl SlotSet {
    /// Every slot.
    pub fn all() -> Self {
        Self(Box::new([u8::MAX; BYTES]))
    }

    /// The inverse of [`Self::as_bytes`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Some(Self(Box::new(bytes.try_into().ok()?)))
    }

    /// The bitmap.
    pub fn as_bytes(&self) -> &[u8] {
        &*self.0
    }

    /// Whether it has no slot.
    pub fn is_empty(&self) -> bool {
        *self.0 == [0; BYTES]
    }

    /// Whether it has the slot.
    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        self.0[slot.index() / 8] >> (slot.index() % 8) & 1 == 1
    }

    /// Adds the slot.
    #[inline]
    pub fn insert(&mut self, slot: Slot) {
        self.0[slot.index() / 8] |= 1 << (slot.index() % 8);
    }

    /// Removes the slot, if it is there.
    #[inline]
    pub fn remove(&mut self, slot: Slot) {
        self.0[slot.index() / 8] &= !(1 << (slot.index() % 8));
    }

    /// Adds the slots of `other` from `first` to `last`.
    pub fn add_from(&mut self, other: &Self, first: Slot, last: Slot) {
        for byte in first.index() / 8..=last.index() / 8 {
            let from_first = u8::MAX << first.index().saturating_sub(8 * byte);
            let to_last = u8::MAX >> (8 * byte + 7).saturating_sub(last.index());
            self.0[byte] |= other.0[byte] & from_first & to_last;
        }
    }

    /// Removes a subset. Returns `false`, and changes nothing, if `other` is none.
    pub fn subtract(&mut self, other: &Self) -> bool {
        let is_subset = self.0.iter().zip(&*other.0).all(|(own, other)| other & !own == 0);
        if is_subset {
            for (own, other) in self.0.iter_mut().zip(&*other.0) {
                *own &= !other;
            }
        }
        is_subset
    }
}
