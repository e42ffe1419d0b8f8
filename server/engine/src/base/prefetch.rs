//! Asking the processor for a cache line before it is needed: a hint without effect on what the program computes.
//!
//! A batch of requests is known before its first one runs, so the memory all of them will touch can be on its way at once
//! instead of one miss after the other. On other processors than x86-64 and aarch64 nothing is asked for.

/// Brings the cache line of that address closer, if the processor can. The address need not be valid.
#[inline]
pub(crate) fn line<T>(address: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch reads nothing that the program sees and never faults, whatever the address; the instruction
    // is part of every x86-64 processor.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: as above. The intrinsic for this instruction is not stable.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address.addr(), options(readonly, nostack, preserves_flags));
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

/// Brings all of a value closer.
#[inline]
pub fn value<T>(value: &T) {
    let address: *const u8 = (&raw const *value).cast();
    for offset in (0..size_of::<T>()).step_by(64) {
        line(address.wrapping_add(offset));
    }
}
