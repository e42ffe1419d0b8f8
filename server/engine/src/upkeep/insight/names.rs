//! A uniform sample of key names, in a fixed number of bytes.
//!
//! When the log is full, it drops half of its names at random, and those that stay count double. The caller then offers
//! only half as many.

use crate::base::rng::Rng;
use crate::store::trace::shortened;

/// A name follows its length, its level, its period and its tag.
const HEADER: usize = 4;
const LEVEL: usize = 1;
const PERIOD: usize = 2;
const TAG: usize = 3;
const LEVEL_MAX: u8 = 48;

/// See the module.
#[derive(Debug)]
pub struct NameLog {
    bytes: Vec<u8>,
    capacity: usize,
    /// One name in two to this power is wanted.
    level: u8,
}

/// A name in a [`NameLog`].
#[derive(Debug, Clone, Copy)]
pub struct Logged<'a> {
    /// A long name lacks its middle.
    pub name: &'a [u8],
    /// What the log's owner says about it.
    pub tag: u8,
    /// How many names it stands for.
    pub weight: u64,
}

impl NameLog {
    pub(super) fn new(capacity: usize) -> Self {
        Self { bytes: Vec::new(), capacity, level: 0 }
    }

    /// A name is wanted if a random number is at most this.
    pub(super) fn bound(&self) -> u64 {
        u64::MAX >> self.level
    }

    pub(super) fn push(&mut self, name: &[u8], tag: u8, period: u8, rng: &mut Rng) {
        let [head, tail] = shortened(name);
        let len = head.len() + tail.len();
        let needed = self.bytes.len() + HEADER + len;
        if needed > self.capacity {
            return self.thin(rng);
        }
        if needed > self.bytes.capacity() {
            self.bytes.reserve_exact((2 * needed).min(self.capacity) - self.bytes.len());
        }
        self.bytes.extend_from_slice(&[len as u8, self.level, period, tag]);
        self.bytes.extend_from_slice(head);
        self.bytes.extend_from_slice(tail);
    }

    fn thin(&mut self, rng: &mut Rng) {
        self.level = LEVEL_MAX.min(self.level + 1);
        let level = self.level;
        self.retain(|header| {
            let is_thinned = header[LEVEL] < level;
            header[LEVEL] = header[LEVEL].max(level);
            !is_thinned || rng.below(2) == 0
        });
    }

    /// Drops the names of a period.
    pub(super) fn forget(&mut self, period: u8) {
        self.retain(|header| header[PERIOD] != period);
    }

    /// Asks for twice as many names if the log is nearly empty, as it is after traffic has fallen.
    pub(super) fn widen(&mut self) {
        if self.bytes.len() < self.capacity / 4 {
            self.level = self.level.saturating_sub(1);
        }
    }

    fn retain(&mut self, mut keep: impl FnMut(&mut [u8]) -> bool) {
        let mut kept = 0;
        let mut start = 0;
        while start < self.bytes.len() {
            let end = start + HEADER + usize::from(self.bytes[start]);
            if keep(&mut self.bytes[start..start + HEADER]) {
                self.bytes.copy_within(start..end, kept);
                kept += end - start;
            }
            start = end;
        }
        self.bytes.truncate(kept);
    }

    /// The names, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = Logged<'_>> {
        let mut rest = self.bytes.as_slice();
        std::iter::from_fn(move || {
            let (entry, after) = rest.split_at(HEADER + usize::from(*rest.first()?));
            rest = after;
            Some(Logged { name: &entry[HEADER..], tag: entry[TAG], weight: 1 << entry[LEVEL] })
        })
    }
}
