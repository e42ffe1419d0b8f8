//! The world's only source of chance: SplitMix64, so that a run is its seed and nothing else.
//!
//! The algorithm is fixed here on purpose: a generator from a library may change with its version, and every seed that was
//! ever written down would mean another run.

use std::ops::Range;

use nuthatch_proto::splitmix;

/// A generator.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    /// The generator of a seed. Neighbouring seeds give unrelated numbers.
    pub fn new(seed: u64) -> Self {
        let mut random = Self(seed ^ 0x6a09_e667_f3bc_c908);
        random.bits();
        random
    }

    /// The next 64 bits.
    pub fn bits(&mut self) -> u64 {
        splitmix::next(&mut self.0)
    }

    /// A number in the range, which must not be empty.
    pub fn within(&mut self, range: Range<u64>) -> u64 {
        range.start + self.bits() % (range.end - range.start)
    }

    /// An index below `length`.
    pub fn below(&mut self, length: usize) -> usize {
        usize::try_from(self.within(0..length as u64)).expect("below a usize")
    }

    /// True with that chance in a thousand.
    pub fn chance(&mut self, permille: u64) -> bool {
        self.within(0..1000) < permille
    }

    /// An index, with a chance in proportion to its weight.
    pub(crate) fn weighted(&mut self, weights: &[u64]) -> usize {
        let mut drawn = self.within(0..weights.iter().sum());
        let mut index = 0;
        while drawn >= weights[index] {
            drawn -= weights[index];
            index += 1;
        }
        index
    }

    /// One of them; none of none.
    pub fn pick<T: Copy>(&mut self, from: &[T]) -> Option<T> {
        (!from.is_empty()).then(|| from[self.below(from.len())])
    }
}
