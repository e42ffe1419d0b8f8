//! The inner loop of a scan. The compiler vectorises the portable one, but uses only half of an AVX2 register for it.

/// The slices have the same length. The caller makes sure that the sum fits.
#[inline]
pub(super) fn dot(copy: &[i8], target: &[i16]) -> i32 {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return unsafe { dot_with_avx2(copy, target) };
    }
    portable_dot(copy, target)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn dot_with_avx2(copy: &[i8], target: &[i16]) -> i32 {
    use std::arch::x86_64 as x86;

    /// A scan reads the following rows next, and the processor's own prefetching stops at each page.
    const PREFETCH_BYTES: usize = 2048;

    let ((lines, copy_rest), (targets, target_rest)) = (copy.as_chunks::<64>(), target.as_chunks::<64>());
    let mut sums = x86::_mm256_setzero_si256();
    for (line, target) in lines.iter().zip(targets) {
        x86::_mm_prefetch::<{ x86::_MM_HINT_T0 }>(line.as_ptr().wrapping_add(PREFETCH_BYTES));
        for (x, y) in line.as_chunks::<16>().0.iter().zip(target.as_chunks::<16>().0) {
            // SAFETY: the arrays have the sizes of the registers, and these loads need no alignment.
            let (x, y) = unsafe {
                (x86::_mm_loadu_si128(x.as_ptr().cast()), x86::_mm256_loadu_si256(y.as_ptr().cast()))
            };
            sums = x86::_mm256_add_epi32(sums, x86::_mm256_madd_epi16(x86::_mm256_cvtepi8_epi16(x), y));
        }
    }
    // SAFETY: both types have 32 bytes, and any bits are valid for both.
    let sums = unsafe { std::mem::transmute::<x86::__m256i, [i32; 8]>(sums) };
    sums.into_iter().fold(portable_dot(copy_rest, target_rest), i32::wrapping_add)
}

#[inline(always)]
fn portable_dot(copy: &[i8], target: &[i16]) -> i32 {
    let mut sum = 0_i32;
    for (&x, &y) in copy.iter().zip(target) {
        sum = sum.wrapping_add(i32::from(x).wrapping_mul(y.into()));
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_gives_the_portable_result() {
        let copy = Vec::from_iter((0..300).map(|n: i32| (n * 37) as i8));
        let target = Vec::from_iter((0..300).map(|n: i32| (n * 7919) as i16));
        for len in 0..300 {
            assert_eq!(
                dot(&copy[..len], &target[..len]),
                portable_dot(&copy[..len], &target[..len]),
                "{len}"
            );
        }
    }
}
