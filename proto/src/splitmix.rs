//! SplitMix64, for sampling and hashing, never for secrets.
//!
//! The output must not change: nodes of different releases compare digests and compute slot placement with it.

const INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;

/// Advances a generator's state and returns its next number.
#[inline]
pub fn next(state: &mut u64) -> u64 {
    *state = state.wrapping_add(INCREMENT);
    finalize(*state)
}

/// Hashes a number: the first output of the generator with that seed.
#[inline]
pub fn mix(mut seed: u64) -> u64 {
    next(&mut seed)
}

/// The output function: a permutation in which each input bit flips about half of the output bits.
#[inline]
pub fn finalize(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_sequence_is_stable() {
        let mut state = 0;
        let numbers = [(); 3].map(|()| super::next(&mut state));
        assert_eq!(numbers, [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4, 0x06c4_5d18_8009_454f]);
    }
}
