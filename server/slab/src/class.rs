//! The size classes.

/// The size and the alignment of a slab.
pub const SLAB: usize = 64 * 1024;

/// The bytes before a slab's first block: a cache line.
pub(crate) const HEADER: usize = 64;

const USABLE: usize = SLAB - HEADER;

/// The unit and the alignment of larger blocks.
pub const PAGE: usize = 4096;

/// A block whose size is a multiple of an alignment up to this has that alignment.
pub const ALIGN_MAX: usize = HEADER;

/// The largest block in a slab.
pub const BLOCK_MAX: usize = USABLE / 4 / ALIGN_MAX * ALIGN_MAX;

/// The alignment of blocks, and the smallest difference between two classes.
pub(crate) const STEP: usize = 8;

/// Above this size, only the number of blocks in a slab sets the classes.
const ROUNDED_MAX: usize = 3968;

/// The size to ask for. Up to about 4 KiB there are 16 sizes per doubling, which waste about 2 %.
#[inline]
pub const fn block_size(bytes: usize) -> usize {
    let step = if bytes <= 256 || bytes > ROUNDED_MAX { STEP } else { 1 << ((bytes - 1).ilog2() - 4) };
    (bytes + step - 1) & !(step - 1)
}

/// The memory that a block of that size takes: its class, or its pages.
#[inline]
pub const fn usable_size(size: usize) -> usize {
    if size <= BLOCK_MAX { SIZES[class_of(size)] } else { size.next_multiple_of(PAGE) }
}

/// The class after one of that size. Above 1 KiB, it is as large as it can be without a slab holding fewer blocks.
const fn next_size(size: usize) -> usize {
    let least = block_size(size + STEP);
    if least <= 1024 {
        return least;
    }
    let blocks = USABLE / least.next_multiple_of(ALIGN_MAX);
    USABLE / blocks / ALIGN_MAX * ALIGN_MAX
}

pub(crate) const CLASSES: usize = {
    let mut count = 0;
    let mut size = 0;
    while size < BLOCK_MAX {
        size = next_size(size);
        count += 1;
    }
    count
};

/// The block size of each class.
pub(crate) static SIZES: [usize; CLASSES] = {
    let mut sizes = [next_size(0); CLASSES];
    let mut class = 1;
    while class < CLASSES {
        sizes[class] = next_size(sizes[class - 1]);
        class += 1;
    }
    sizes
};

/// The class of each size, in steps.
static CLASS_OF: [u8; BLOCK_MAX / STEP + 1] = {
    let mut classes = [0; BLOCK_MAX / STEP + 1];
    let mut steps = 1;
    while steps < classes.len() {
        let previous = classes[steps - 1];
        classes[steps] = if steps * STEP <= SIZES[previous as usize] { previous } else { previous + 1 };
        steps += 1;
    }
    classes
};

/// The smallest class whose blocks hold `size` bytes. Panics above [`BLOCK_MAX`].
#[inline]
pub(crate) const fn class_of(size: usize) -> usize {
    CLASS_OF[size.div_ceil(STEP)] as usize
}

/// How many blocks a slab holds.
pub(crate) fn capacity(class: usize) -> usize {
    USABLE / SIZES[class]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_size_gets_the_smallest_class_that_holds_it() {
        for size in 1..=BLOCK_MAX {
            let class = class_of(size);
            assert!(SIZES[class].is_multiple_of(ALIGN_MAX.min(1 << size.trailing_zeros())), "{size}");
            assert!(SIZES[class] >= size && (class == 0 || SIZES[class - 1] < size), "{size}");
            assert!(block_size(size) >= size && block_size(size) - size <= (size / 16).max(7), "{size}");
        }
    }
}
