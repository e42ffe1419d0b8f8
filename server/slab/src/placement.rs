//! Tells the global allocator which blocks belong in slabs, so that values can use the standard containers.
//!
//! Placement affects only how well memory compacts: a block is freed by its address, wherever it lies.

use std::cell::Cell;

thread_local!(static IS_MOVABLE: Cell<bool> = const { Cell::new(false) });

/// Has `allocate` put its blocks in slabs. Their owner must offer them to compaction. A block stays in a slab when it is resized.
#[inline]
pub fn movable<R>(allocate: impl FnOnce() -> R) -> R {
    with_placement(true, allocate)
}

/// The opposite, for the allocator's own lists.
#[inline]
pub fn immovable<R>(allocate: impl FnOnce() -> R) -> R {
    with_placement(false, allocate)
}

/// Whether this thread's next block belongs in a slab.
#[inline]
pub fn is_movable() -> bool {
    IS_MOVABLE.get()
}

#[inline]
fn with_placement<R>(is_movable: bool, allocate: impl FnOnce() -> R) -> R {
    let outer = IS_MOVABLE.replace(is_movable);
    let result = allocate();
    IS_MOVABLE.set(outer);
    result
}
