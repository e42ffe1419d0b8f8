//! The inner loop of a scan. The compiler vectorises it: with SSE2 or NEON for the target, and again with AVX2.
//!
//! `unsafe` is needed only to call the second instance.

/// The caller makes sure that the sum fits.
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
    portable_dot(copy, target)
}

#[inline(always)]
fn portable_dot(copy: &[i8], target: &[i16]) -> i32 {
    let mut sum = 0_i32;
    for (&x, &y) in copy.iter().zip(target) {
        sum = sum.wrapping_add(i32::from(x).wrapping_mul(y.into()));
    }
    sum
}
