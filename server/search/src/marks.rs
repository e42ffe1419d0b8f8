//! The keys and slots of one part that have changed since they were read.

use nuthatch_proto::slot::Slot;

pub(crate) const SLOTS_PER_PART: usize = 256;

/// Beyond so many bytes of keys, a mark stands for the key's whole slot.
const KEY_BYTES_MAX: usize = 256 * 1024;

/// An empty list keeps so much memory, so that a mark usually allocates none.
const CAPACITY_KEPT: usize = 1024;

/// What has changed about a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Anything, or the key is gone.
    Value,
    /// Only its expiry time. A semantic cache renews that on every hit.
    Expiry,
}

/// Some of a part's slots, by their position in it.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Slots([u128; 2]);

impl Slots {
    pub(crate) const ALL: Self = Self([u128::MAX; 2]);

    pub(crate) fn insert(&mut self, slot: Slot) {
        self.0[slot.index() / 128 % 2] |= 1 << (slot.index() % 128);
    }

    pub(crate) fn contains(self, slot: Slot) -> bool {
        self.0[slot.index() / 128 % 2] >> (slot.index() % 128) & 1 == 1
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.0 = [self.0[0] | other.0[0], self.0[1] | other.0[1]];
    }

    pub(crate) fn len(self) -> usize {
        (self.0[0].count_ones() + self.0[1].count_ones()) as usize
    }

    /// Removes the first slot. `part` is the number of their part.
    pub(crate) fn pop(&mut self, part: usize) -> Option<Slot> {
        let half = self.0.iter().position(|&bits| bits != 0)?;
        let bit = self.0[half].trailing_zeros() as usize;
        self.0[half] &= !(1 << bit);
        Slot::new((part * SLOTS_PER_PART + half * 128 + bit) as u16)
    }
}

/// A queue of keys in one buffer: for each a byte for its [`Change`], its length, and the key.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    bytes: Vec<u8>,
    first: usize,
    last: usize,
}

impl Keys {
    const HEADER: usize = 1 + size_of::<usize>();

    pub(crate) fn push(&mut self, key: &[u8], change: Change) {
        self.last = self.bytes.len();
        self.bytes.push(u8::from(change == Change::Expiry));
        self.bytes.extend_from_slice(&key.len().to_ne_bytes());
        self.bytes.extend_from_slice(key);
    }

    fn at(&self, offset: usize) -> Option<(&[u8], Change)> {
        let (&is_expiry, rest) = self.bytes.get(offset..)?.split_first()?;
        let (len, rest) = rest.split_first_chunk()?;
        Some((
            &rest[..usize::from_ne_bytes(*len)],
            if is_expiry == 1 { Change::Expiry } else { Change::Value },
        ))
    }

    pub(crate) fn front(&self) -> Option<(&[u8], Change)> {
        self.at(self.first)
    }

    pub(crate) fn pop_front(&mut self) {
        self.first += self.front().map_or(0, |(key, _)| Self::HEADER + key.len());
        if self.first == self.bytes.len() {
            self.bytes.clear();
            self.bytes.shrink_to(CAPACITY_KEPT);
            self.first = 0;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Marks {
    pub(crate) keys: Keys,
    pub(crate) slots: Slots,
}

impl Marks {
    pub(crate) fn add(&mut self, slot: Slot, key: &[u8], change: Change) {
        // One command may change a key several times.
        if self.slots.contains(slot) || self.keys.at(self.keys.last) == Some((key, Change::Value)) {
            return;
        }
        if self.keys.bytes.len() + key.len() > KEY_BYTES_MAX {
            self.slots.insert(slot);
        } else {
            self.keys.push(key, change);
        }
    }
}
