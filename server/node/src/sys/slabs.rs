//! The process's [`Slabs`], in which the engine keeps its entries.
//!
//! Their regions come from mimalloc, so that both share the address space, which `ulimit -v` may bound. Blocks count in
//! [`allocator::allocated`] like any other allocation, and regions do not.
//!
//! `unsafe` because the interfaces of both allocators are.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::RefCell;
use std::ptr::{self, NonNull};

use libmimalloc_sys::{mi_free, mi_malloc_aligned};
use nuthatch_slab::{Cache, SLAB, Slabs, Source};

use super::allocator;

pub(crate) static SLABS: Slabs<Regions> = Slabs::new(Regions);

/// Has the engines keep their entries in slabs, if the process uses our allocator.
pub(crate) fn install() {
    if allocator::is_installed() {
        nuthatch_engine::internal::use_slabs(&Entries);
    }
}

#[derive(Debug)]
pub(crate) struct Regions;

/// # Safety
///
/// The range is the caller's, and holds nothing of value.
unsafe fn discard_pages(start: NonNull<u8>, len: usize) {
    // SAFETY: the advice only replaces the content with zeros. If it fails, the pages stay resident.
    unsafe { libc::madvise(start.as_ptr().cast(), len, libc::MADV_DONTNEED) };
}

// SAFETY: each region is a block of mimalloc with that alignment.
unsafe impl Source for Regions {
    fn allocate(&self, len: usize) -> Option<NonNull<u8>> {
        // SAFETY: the alignment is a power of two, and the block is new.
        unsafe {
            let region = NonNull::new(mi_malloc_aligned(len, SLAB).cast())?;
            discard_pages(region, len);
            Some(region)
        }
    }

    unsafe fn free(&self, region: NonNull<u8>, _len: usize) {
        // SAFETY: the caller returns a region that it got from here.
        unsafe { mi_free(region.as_ptr().cast()) }
    }

    unsafe fn release(&self, slab: NonNull<u8>) {
        // SAFETY: the slab is empty.
        unsafe { discard_pages(slab, SLAB) }
    }
}

/// `None` on a thread that must not reuse the blocks that it frees.
struct OwnCache(Option<Cache>);

impl OwnCache {
    fn flush(&mut self) {
        if let Some(cache) = &mut self.0 {
            // SAFETY: only `SLABS` is ever given this cache.
            unsafe { SLABS.flush(cache) }
        }
    }
}

impl Drop for OwnCache {
    fn drop(&mut self) {
        self.flush();
    }
}

thread_local!(static CACHE: RefCell<OwnCache> = const { RefCell::new(OwnCache(Some(Cache::new()))) });

/// Returns this thread's cached blocks to their slabs.
pub(super) fn flush_cache() {
    CACHE.with_borrow_mut(OwnCache::flush);
}

/// For the thread that compacts, which would otherwise move each entry into the block of the one before.
pub(super) fn disable_cache() {
    CACHE.set(OwnCache(None));
}

/// A thread that is ending has no cache any more.
#[inline]
fn with_cache<R>(work: impl Fn(Option<&mut Cache>) -> R) -> R {
    CACHE.try_with(|own| work(own.borrow_mut().0.as_mut())).unwrap_or_else(|_| work(None))
}

struct Entries;

// SAFETY: blocks are aligned to 8 and hold the layout's size. The engine asks for no larger alignment or size than the slabs have.
unsafe impl GlobalAlloc for Entries {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        debug_assert!(layout.align() <= 8);
        let Some(block) = with_cache(|cache| SLABS.allocate(layout.size(), cache)) else {
            return ptr::null_mut();
        };
        allocator::count_allocation(layout.size());
        block.as_ptr()
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        allocator::count(-layout.size().cast_signed());
        // SAFETY: the caller gives up a block that it got from here with that size, and the cache serves only `SLABS`.
        with_cache(|cache| unsafe { SLABS.free(NonNull::new_unchecked(block), layout.size(), cache) });
    }
}
