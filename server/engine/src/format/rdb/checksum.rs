//! The CRC-64 of RDB files, in parts that several threads can compute.

use crc::CRC_64_REDIS;
use crc_fast::{CrcAlgorithm, Digest};

use super::CRC64;

/// For fewer bytes, tables are faster than the setup of SIMD.
const SIMD_FROM: usize = 256;

/// `x^(8 * 2^i)`, by which `2^i` more bytes multiply a checksum.
const SHIFTS: [u64; 64] = {
    let mut shifts = [1 << (63 - 8); 64];
    let mut index = 1;
    while index < shifts.len() {
        shifts[index] = multiply(shifts[index - 1], shifts[index - 1]);
        index += 1;
    }
    shifts
};

/// Multiplies two polynomials modulo the generator. Their highest bit stands for `x^0`.
const fn multiply(mut left: u64, mut right: u64) -> u64 {
    let mut product = 0;
    while left != 0 {
        product ^= right * (left >> 63);
        left <<= 1;
        right = (right >> 1) ^ (CRC_64_REDIS.poly.reverse_bits() * (right & 1));
    }
    product
}

/// The checksum of consecutive bytes.
#[derive(Debug, Default, Clone, Copy)]
pub struct Crc64 {
    value: u64,
    len: u64,
}

impl Crc64 {
    /// The checksum of those bytes.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        let mut checksum = Self::default();
        checksum.update(bytes);
        checksum
    }

    /// Appends bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.len += bytes.len() as u64;
        self.value = if bytes.len() < SIMD_FROM {
            let mut digest = CRC64.digest_with_initial(self.value.reverse_bits());
            digest.update(bytes);
            digest.finalize()
        } else {
            let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Redis, self.value);
            digest.update(bytes);
            digest.finalize()
        };
    }

    /// Appends the bytes that `next` covers.
    ///
    /// `crc_fast::checksum_combine` builds its matrices in every call, which takes 300 times as long for a snapshot's block.
    pub fn combine(&mut self, next: Self) {
        for (bit, shift) in SHIFTS.iter().enumerate() {
            if next.len >> bit & 1 == 1 {
                self.value = multiply(self.value, *shift);
            }
        }
        self.value ^= next.value;
        self.len += next.len;
    }

    /// The number that a file stores.
    #[must_use]
    pub fn value(self) -> u64 {
        self.value
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn parts_have_the_checksum_of_the_whole(parts in vec(vec(any::<u8>(), 0..3 * SIMD_FROM), 0..4)) {
            let mut updated = Crc64::default();
            let mut combined = Crc64::default();
            for part in &parts {
                updated.update(part);
                combined.combine(Crc64::of(part));
            }
            prop_assert_eq!([updated.value(), combined.value()], [CRC64.checksum(&parts.concat()); 2]);
        }
    }
}
