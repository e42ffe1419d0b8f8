//! The process's allocator: mimalloc, asked in the way that wastes least.
//!
//! The `mimalloc` crate asks for an alignment with every allocation, and mimalloc then makes room for it in all size
//! classes that are not powers of two: 96 bytes become 112, 640 become 768. But its blocks lie at multiples of their
//! class from the start of a page, so that nearly every block is aligned as it is. Here it is asked for the plain size
//! first, and for the alignment only if the block's address shows that it is needed. That is worth a tenth of the
//! memory of small keys, and the plain path is the shorter one.
//!
//! It also counts the bytes that were asked for and not given back ([`allocated`]), because a limit on memory needs a
//! figure that falls when something is freed, which the size of the process does not. Each thread adds up its own and
//! tells the others when it has come to [`TELL_FROM`], so that the count is off by no more than that for each thread. A
//! thread that ends keeps what it has not told.
//!
//! `unsafe` because the allocator's interface is.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::{c_int, c_long, c_void};
use std::ops::RangeInclusive;
use std::ptr;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicPtr, AtomicUsize};

use libmimalloc_sys::{
    mi_free, mi_malloc, mi_malloc_aligned, mi_realloc, mi_realloc_aligned, mi_zalloc, mi_zalloc_aligned,
};

unsafe extern "C" {
    // mimalloc's own, which the crate declares only together with all the rest of its interface.
    fn mi_collect(force: bool);
    fn mi_usable_size(block: *const c_void) -> usize;
    fn mi_option_set_default(option: c_int, value: c_long);
}

/// `mi_option_purge_delay`: after how many milliseconds whichever thread frees or allocates next gives all free memory back.
const PURGE_DELAY: c_int = 15;

/// `mi_option_page_max_reclaim`: how many pages of a size class a thread takes back for itself by freeing a block in them.
const PAGE_MAX_RECLAIM: c_int = 41;

/// mimalloc, as the global allocator.
#[derive(Debug, Default, Clone, Copy)]
pub struct Allocator;

/// What every block of at least its size is aligned to.
const PLAIN_ALIGN: usize = 8;

/// From how many bytes on, more or fewer, a thread tells.
const TELL_FROM: usize = 64 * 1024;

/// The sizes whose page mimalloc frees together with its last block.
const LARGE_BLOCKS: RangeInclusive<usize> = 64 * 1024..=512 * 1024;

/// The last such block that was freed, for each doubling of the size. It keeps its page, so a loop that needs a temporary buffer
/// takes no page faults under [`Purging::AtOnce`].
static HELD_BACK: [AtomicPtr<u8>; 4] = [const { AtomicPtr::new(ptr::null_mut()) }; 4];

/// The sizes that are too large for a slab, and still share a page.
const DISCARDED_BLOCKS: RangeInclusive<usize> = nuthatch_slab::BLOCK_MAX + 1..=*LARGE_BLOCKS.end();

/// Set under [`Purging::ByBlock`].
static DISCARDS_BLOCKS: AtomicBool = AtomicBool::new(false);

/// What the threads have told.
static TOLD: AtomicIsize = AtomicIsize::new(0);

thread_local! {
    /// What this thread has not told.
    static UNTOLD: Cell<isize> = const { Cell::new(0) };
    /// What this thread has allocated since [`take_turnover`], whether it has freed it or not.
    static TURNOVER: Cell<usize> = const { Cell::new(0) };
    /// The last of the [`COLLECTIONS`] that this thread has made.
    static COLLECTED: Cell<usize> = const { Cell::new(0) };
}

/// How often the threads were asked to collect.
static COLLECTIONS: AtomicUsize = AtomicUsize::new(0);

/// By how much threads have grown while they held an [`ExemptGrowth`].
static GROWTH: AtomicIsize = AtomicIsize::new(0);

thread_local! {
    /// This thread's part of that, while it holds one.
    static OWN_GROWTH: Cell<Option<isize>> = const { Cell::new(None) };
}

/// While it lasts, what the thread allocates is reported by [`exempt_bytes`].
#[derive(Debug)]
pub(crate) struct ExemptGrowth {
    is_outermost: bool,
}

pub(crate) fn exempt_growth() -> ExemptGrowth {
    let outer = OWN_GROWTH.get();
    OWN_GROWTH.set(outer.or(Some(0)));
    ExemptGrowth { is_outermost: outer.is_none() }
}

impl Drop for ExemptGrowth {
    fn drop(&mut self) {
        if self.is_outermost
            && let Some(growth) = OWN_GROWTH.take().filter(|&growth| growth != 0)
        {
            GROWTH.fetch_sub(growth, Relaxed);
        }
    }
}

pub(crate) fn exempt_bytes() -> u64 {
    u64::try_from(GROWTH.load(Relaxed)).unwrap_or(0)
}

/// Bytes that threads have reserved and not allocated yet.
static RESERVED: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// This thread's part of that. Its allocations use it up, so that no byte counts twice.
    static OWN_RESERVED: Cell<usize> = const { Cell::new(0) };
}

#[inline]
pub(super) fn own_reserved() -> usize {
    OWN_RESERVED.get()
}

pub(super) fn reserved_by_others() -> u64 {
    RESERVED.load(Acquire).saturating_sub(OWN_RESERVED.get()) as u64
}

#[cold]
pub(super) fn set_own_reserved(bytes: usize) {
    // Release: a thread that sees the reservation shrink also sees the allocation.
    RESERVED.fetch_add(bytes.wrapping_sub(OWN_RESERVED.replace(bytes)), Release);
}

/// How many bytes are allocated; 0 if the process uses another allocator.
pub(crate) fn allocated() -> u64 {
    // A sum below zero is one whose parts are not all told.
    u64::try_from(TOLD.load(Relaxed)).unwrap_or(0)
}

/// Whether this is the process's global allocator.
pub(super) fn is_installed() -> bool {
    let before = TURNOVER.get();
    drop(std::hint::black_box(Box::new(0_u8)));
    TURNOVER.get() != before
}

/// Whether this thread has allocated so many bytes since this last returned true. The process cannot have grown by more for it.
#[inline]
pub(super) fn take_turnover(bytes: usize) -> bool {
    let is_reached = TURNOVER.get() >= bytes;
    if is_reached {
        TURNOVER.set(0);
    }
    is_reached
}

/// What this thread has allocated beyond [`allocated`].
pub(super) fn unpublished() -> u64 {
    u64::try_from(UNTOLD.get()).unwrap_or(0)
}

/// Whether a block of that size can be had now. It is neither touched nor counted.
pub(crate) fn can_provide(bytes: usize) -> bool {
    // SAFETY: any size may be asked for, and what is freed is null or was just allocated.
    unsafe {
        let block = mi_malloc(bytes);
        mi_free(block);
        !block.is_null()
    }
}

/// Gives memory that is free back to the kernel, at once and on this thread; does nothing if the process uses another
/// allocator.
pub(crate) fn give_back() {
    for held in &HELD_BACK {
        // SAFETY: the block was freed by its owner, and the swap gives it to this thread alone. Null is ignored.
        unsafe { mi_free(held.swap(ptr::null_mut(), AcqRel).cast()) }
    }
    // SAFETY: it is declared as mimalloc's header has it, may be called at any time, and touches nothing that is allocated.
    unsafe { mi_collect(true) }
}

/// Frees a large buffer, and returns its pages to the system. mimalloc would keep them while any block in the same 4 MiB is in use.
pub(crate) fn free_and_discard(mut buffer: Vec<u8>) {
    // SAFETY: the buffer's content is not read again.
    unsafe { discard(buffer.as_mut_ptr(), buffer.capacity()) }
}

/// Returns the whole pages within a block to the system.
///
/// # Safety
///
/// The block is the caller's, and holds nothing of value.
#[cold]
unsafe fn discard(block: *mut u8, size: usize) {
    let page = rustix::param::page_size();
    let skipped = block.align_offset(page);
    let len = size.saturating_sub(skipped) / page * page;
    if len > 0 {
        // SAFETY: the pages lie within the block. If the advice fails, they stay resident.
        unsafe { libc::madvise(block.add(skipped).cast(), len, libc::MADV_DONTNEED) };
    }
}

#[inline]
fn is_discarded(size: usize) -> bool {
    DISCARDED_BLOCKS.contains(&size) && DISCARDS_BLOCKS.load(Relaxed)
}

/// When free memory returns to the system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purging {
    /// At [`give_back`]. By itself mimalloc has that done by the thread that happens to need memory next. For half a gigabyte that
    /// is 25 ms in the middle of a command, and in a node without clients it is never.
    OnRequest,
    /// As it is freed, which costs page faults. Otherwise mimalloc lays new pages of up to 4 MiB over resident memory, which then
    /// stays resident for the sake of a single block.
    AtOnce,
    /// Also each of the [`DISCARDED_BLOCKS`] by itself. One long-lived block otherwise keeps the free blocks of its whole page
    /// resident, for each thread and size class, so that eviction frees nothing.
    ByBlock,
}

pub(crate) fn set_purging(purging: Purging) {
    // Not "never": that is -1, and would keep `give_back` from working as well.
    const HOUR: c_long = 3_600_000;
    DISCARDS_BLOCKS.store(purging == Purging::ByBlock, Relaxed);
    if purging != Purging::OnRequest {
        // Afterwards mimalloc no longer looks for what it has put off.
        give_back();
    }
    // SAFETY: it is declared as mimalloc's header has it, and stores a number; both its old value and this one are valid to who reads it.
    unsafe { mi_option_set_default(PURGE_DELAY, if purging == Purging::OnRequest { HOUR } else { 0 }) }
}

/// Has threads share the pages in which they free blocks, beyond some for their own use.
///
/// By default a thread that deletes keys keeps all the pages. Then no other thread, and so no defragmentation, can fill their
/// holes.
pub(crate) fn share_sparse_pages() {
    // SAFETY: as in `set_purging`.
    unsafe { mi_option_set_default(PAGE_MAX_RECLAIM, 64) }
}

/// Asks all threads to [`collect`]: only its owner can release a page that another thread has emptied.
pub(crate) fn ask_threads_to_collect() {
    COLLECTIONS.fetch_add(1, Relaxed);
}

/// Releases this thread's empty pages for the next [`give_back`], if that was asked for. For threads that store data, between
/// two pieces of work.
pub(crate) fn collect() {
    let asked = COLLECTIONS.load(Relaxed);
    if COLLECTED.replace(asked) != asked {
        super::slabs::flush_cache();
        // SAFETY: as in `give_back`.
        unsafe { mi_collect(false) }
    }
}

#[inline]
pub(super) fn count_allocation(bytes: usize) {
    TURNOVER.set(TURNOVER.get().wrapping_add(bytes));
    count(bytes.cast_signed());
}

/// Counts bytes that were allocated, or freed if they are negative. Sizes of blocks are below `isize::MAX`.
#[inline]
pub(super) fn count(bytes: isize) {
    let sum = UNTOLD.get().wrapping_add(bytes);
    if sum.unsigned_abs() < TELL_FROM {
        UNTOLD.set(sum);
    } else {
        publish(sum);
    }
}

#[cold]
fn publish(sum: isize) {
    if let Some(growth) = OWN_GROWTH.get() {
        OWN_GROWTH.set(Some(growth.wrapping_add(sum)));
        GROWTH.fetch_add(sum, Relaxed);
    }
    TOLD.fetch_add(sum, Relaxed);
    UNTOLD.set(0);
    if sum > 0 && own_reserved() > 0 {
        set_own_reserved(own_reserved().saturating_sub(sum.unsigned_abs()));
    }
}

/// Keeps a freed block, and returns the one that was kept before, or null.
#[cold]
fn hold_back(block: *mut u8, size: usize) -> *mut u8 {
    HELD_BACK[(size / LARGE_BLOCKS.start()).ilog2() as usize].swap(block, AcqRel)
}

// SAFETY: blocks come from mimalloc, hold at least the layout's size, and are aligned as it says: an address that is not
// is given back at once and asked for again with the alignment. mimalloc's own functions never unwind.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: any size may be asked for, and the layout's alignment is a power of two. What is freed was just
        // allocated and is not returned.
        unsafe {
            let block = mi_malloc(layout.size());
            if block.is_null() {
                return block.cast();
            }
            count_allocation(layout.size());
            if block.addr() & (layout.align() - 1) == 0 {
                return block.cast();
            }
            mi_free(block);
            mi_malloc_aligned(layout.size(), layout.align()).cast()
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`. Every block has the plain alignment.
        let block: *mut u8 = unsafe {
            if layout.align() <= PLAIN_ALIGN {
                mi_zalloc(layout.size()).cast()
            } else {
                mi_zalloc_aligned(layout.size(), layout.align()).cast()
            }
        };
        if !block.is_null() {
            count_allocation(layout.size());
        }
        block
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed());
        let mut block = block;
        if is_discarded(layout.size()) {
            // SAFETY: the caller gives up the block.
            unsafe { discard(block, layout.size()) }
        } else if LARGE_BLOCKS.contains(&layout.size()) {
            block = hold_back(block, layout.size());
        }
        // SAFETY: the caller, or an earlier one, gives back a block it got from here. Null is ignored.
        unsafe { mi_free(block.cast()) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller gives a live block it got from here, and a size that is valid with its alignment.
        unsafe {
            // mimalloc would move the block and leave the old one resident.
            if is_discarded(layout.size()) && !(layout.size()..=mi_usable_size(block.cast())).contains(&size)
            {
                let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                if !moved.is_null() {
                    ptr::copy_nonoverlapping(block, moved, size.min(layout.size()));
                    self.dealloc(block, layout);
                }
                return moved;
            }
        }
        // SAFETY: the caller gives a block it got from here; the alignment is a power of two.
        let block: *mut u8 = unsafe {
            if layout.align() <= PLAIN_ALIGN {
                mi_realloc(block.cast(), size).cast()
            } else {
                mi_realloc_aligned(block.cast(), size, layout.align()).cast()
            }
        };
        if !block.is_null() {
            TURNOVER.set(TURNOVER.get().wrapping_add(size));
            count(size.cast_signed().wrapping_sub(layout.size().cast_signed()));
        }
        block
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Who allocates here holds it: what all threads have is counted in one place.
    static ALONE: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

    #[test]
    fn what_is_allocated_is_counted_until_it_is_freed() {
        let _alone = ALONE.lock();
        // The tests' own allocations come from elsewhere, so that only these are counted.
        let told = || TOLD.load(Relaxed) + UNTOLD.get();
        let before = told();
        let layout = Layout::from_size_align(100_000, 8).expect("a small layout");
        // SAFETY: the layout is not empty, and the block is freed once with the size it then has.
        unsafe {
            let block = Allocator.alloc(layout);
            assert_eq!(told() - before, 100_000);
            let block = Allocator.realloc(block, layout, 10);
            assert_eq!(told() - before, 10);
            Allocator.dealloc(block, Layout::from_size_align(10, 8).expect("a small layout"));
        }
        assert_eq!(told(), before);
    }

    #[test]
    fn blocks_are_aligned_and_keep_their_bytes() {
        let _alone = ALONE.lock();
        for align in [1, 2, 8, 16, 64, 4096] {
            for size in [1, 8, 9, 16, 24, 88, 96, 640, 1280, 5000, 100_000] {
                let layout = Layout::from_size_align(size, align).expect("a small layout");
                // SAFETY: the layouts are not empty; each block is written within its size and freed once.
                unsafe {
                    let block = Allocator.alloc(layout);
                    assert!(!block.is_null() && block.addr().is_multiple_of(align), "{layout:?}");
                    block.write_bytes(7, size);
                    let block = Allocator.realloc(block, layout, size * 3);
                    assert!(block.addr().is_multiple_of(align), "{layout:?}");
                    assert!((0..size).all(|at| block.add(at).read() == 7), "{layout:?}");
                    Allocator.dealloc(block, Layout::from_size_align(size * 3, align).expect("the same"));
                    let zeroed = Allocator.alloc_zeroed(layout);
                    assert!((0..size).all(|at| zeroed.add(at).read() == 0), "{layout:?}");
                    Allocator.dealloc(zeroed, layout);
                }
            }
        }
    }

    #[test]
    fn a_nested_exemption_leaves_the_growth_to_the_outer_one() {
        let outer = exempt_growth();
        publish(7);
        drop(exempt_growth());
        assert_eq!(OWN_GROWTH.get(), Some(7));
        publish(-7);
        drop(outer);
        assert_eq!(OWN_GROWTH.get(), None);
    }
}
