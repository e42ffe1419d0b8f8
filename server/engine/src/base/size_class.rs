//! The sizes that the allocator really gives: what is asked for is rounded up to one of them.
//!
//! Whoever keeps many small allocations asks for a whole class, so that it has the use of all that it pays for: entries
//! grow within their class in place, and compact collections need no slack of their own to grow into. The figures are
//! those of the slabs; with another allocator nothing breaks, and a little is wasted.

use nuthatch_slab::usable_size;

/// The class of a size. Large classes are a sixteenth apart, which bounds the copying of a block that grows.
#[inline]
pub(crate) const fn size_class(size: usize) -> usize {
    match size {
        ..=256 => size.next_multiple_of(16),
        257..=0x1_0000 => usable_size(size),
        _ => size.next_multiple_of(1 << ((size - 1).ilog2() - 4)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_those_of_the_allocator() {
        for (size, class) in [
            (1, 16),
            (16, 16),
            (17, 32),
            (129, 144),
            (257, 272),
            (4000, 4032),
            (17_000, 20_480),
            (200_000, 204_800),
        ] {
            assert_eq!(size_class(size), class, "{size}");
        }
    }
}
