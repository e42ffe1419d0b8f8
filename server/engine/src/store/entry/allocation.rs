//! Chooses between the slabs and the global allocator. An entry's layout alone decides, so freeing finds the same one.

use std::alloc::{self, GlobalAlloc, Layout};
use std::sync::OnceLock;

use nuthatch_slab::BLOCK_MAX;

/// The allocator of entries of up to [`BLOCK_MAX`] bytes, unless that is the global one. The first entry fixes the choice.
static SLABS: OnceLock<Option<&'static (dyn GlobalAlloc + Sync)>> = OnceLock::new();

/// Has all engines of the process keep their entries in slabs. Does nothing once any entry has been made.
pub fn use_slabs(slabs: &'static (dyn GlobalAlloc + Sync)) {
    SLABS.get_or_init(|| Some(slabs));
}

#[inline]
pub(super) fn slabs_for(layout: Layout) -> Option<&'static (dyn GlobalAlloc + Sync)> {
    SLABS.get_or_init(|| None).filter(|_| layout.size() <= BLOCK_MAX)
}

/// # Safety
///
/// The layout is not empty, and its alignment is at most 8.
#[inline]
pub(super) unsafe fn allocate(layout: Layout) -> *mut u8 {
    // SAFETY: both allocators accept such a layout.
    unsafe {
        match slabs_for(layout) {
            Some(slabs) => slabs.alloc(layout),
            None => alloc::alloc(layout),
        }
    }
}

/// # Safety
///
/// [`allocate`] made the allocation with that layout, and nothing uses it any more.
#[inline]
pub(super) unsafe fn deallocate(address: *mut u8, layout: Layout) {
    // SAFETY: the layout selects the same allocator as when the allocation was made.
    unsafe {
        match slabs_for(layout) {
            Some(slabs) => slabs.dealloc(address, layout),
            None => alloc::dealloc(address, layout),
        }
    }
}
