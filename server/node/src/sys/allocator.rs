//! The process's allocator. The data and all large blocks lie in the [slabs](super::slabs), which know their holes. mimalloc has
//! the other small blocks, which cannot move and would keep slabs from emptying.
//!
//! The `mimalloc` crate asks for an alignment with every allocation, and mimalloc then makes room for it in all size
//! classes that are not powers of two: 96 bytes become 112, 640 become 768. But its blocks lie at multiples of their
//! class from the start of a page, so that nearly every block is aligned as it is. Here it is asked for the plain size
//! first, and for the alignment only if the block's address shows that it is needed.
//!
//! It also counts the bytes that were asked for and not given back ([`allocated`]), because a limit on memory needs a
//! figure that falls when something is freed, which the size of the process does not. Each thread adds up its own and
//! tells the others when it has come to [`TELL_FROM`], so that the count is off by no more than that for each thread. A
//! thread that ends keeps what it has not told.
//!
//! `unsafe` because the allocator's interface is.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::{c_int, c_long};
use std::ptr::{self, NonNull};
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicIsize, AtomicUsize};

use libmimalloc_sys::{mi_free, mi_malloc, mi_malloc_aligned, mi_realloc, mi_realloc_aligned};
use nuthatch_slab::{ALIGN_MAX, BLOCK_MAX, PAGE, is_movable, movable, usable_size};

use super::slabs;

unsafe extern "C" {
    // mimalloc's own, which the crate declares only together with all the rest of its interface.
    fn mi_collect(force: bool);
    fn mi_option_set_default(option: c_int, value: c_long);
}

/// `mi_option_purge_delay`: after how many milliseconds whichever thread frees or allocates next gives all free memory back.
const PURGE_DELAY: c_int = 15;

/// `mi_option_arena_reserve`: how many KiB of address space mimalloc takes at once.
const ARENA_RESERVE: c_int = 23;

/// The global allocator of a node.
#[derive(Debug, Default, Clone, Copy)]
pub struct Allocator;

/// What every block of at least its size is aligned to.
const PLAIN_ALIGN: usize = 8;

/// From how many bytes on, more or fewer, a thread tells.
const TELL_FROM: usize = 64 * 1024;

/// What the threads have told.
static TOLD: AtomicIsize = AtomicIsize::new(0);

thread_local! {
    /// What this thread has not told.
    static UNTOLD: Cell<isize> = const { Cell::new(0) };
    /// Is added to that in an ending thread, so that it publishes every change.
    static EXIT_BIAS: Cell<isize> = const { Cell::new(0) };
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
    /// This thread's part of that, and how many it holds.
    static OWN_GROWTH: Cell<isize> = const { Cell::new(0) };
    static EXEMPTIONS: Cell<usize> = const { Cell::new(0) };
}

/// While it lasts, what the thread allocates is reported by [`exempt_bytes`].
#[derive(Debug)]
pub(crate) struct ExemptGrowth(());

pub(crate) fn exempt_growth() -> ExemptGrowth {
    EXEMPTIONS.set(EXEMPTIONS.get() + 1);
    ExemptGrowth(())
}

impl Drop for ExemptGrowth {
    fn drop(&mut self) {
        EXEMPTIONS.set(EXEMPTIONS.get() - 1);
        if EXEMPTIONS.get() == 0 && OWN_GROWTH.get() != 0 {
            GROWTH.fetch_sub(OWN_GROWTH.take().max(0), Relaxed);
        }
    }
}

/// By how much this thread has grown under its exemptions.
pub(crate) fn own_growth() -> isize {
    OWN_GROWTH.get()
}

/// Does work that is no part of that growth.
pub(super) fn without_exemption<R>(work: impl FnOnce() -> R) -> R {
    let exemptions = EXEMPTIONS.take();
    let growth = OWN_GROWTH.take();
    let result = work();
    EXEMPTIONS.set(EXEMPTIONS.get() + exemptions);
    GROWTH.fetch_sub(OWN_GROWTH.replace(growth).max(0), Relaxed);
    result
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

#[inline]
pub(super) fn reserved() -> u64 {
    RESERVED.load(Acquire) as u64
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

/// Returns mimalloc's free memory to the kernel, at once and on this thread.
pub(crate) fn give_back() {
    // SAFETY: it is declared as mimalloc's header has it, may be called at any time, and touches nothing that is allocated.
    unsafe { mi_collect(true) }
}

/// Leaves that to [`give_back`]. By itself mimalloc has it done in the middle of a command, and in a node without clients never.
pub(super) fn purge_on_request() {
    // Not "never": that is -1, and would keep `give_back` from working as well.
    const HOUR: c_long = 3_600_000;
    // SAFETY: it is declared as mimalloc's header has it, and stores a number.
    unsafe { mi_option_set_default(PURGE_DELAY, HOUR) }
}

/// Before the first allocation. mimalloc would take a gigabyte of the address space, which `ulimit -v` may bound.
pub(super) fn configure() {
    // SAFETY: as in `purge_on_request`.
    unsafe { mi_option_set_default(ARENA_RESERVE, 64 * 1024) }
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
        slabs::flush_cache();
        // SAFETY: as in `give_back`.
        unsafe { mi_collect(false) }
    }
}

/// Publishes what an ending thread has counted, and what its destructors will free. The total would drift with each thread otherwise.
pub(crate) fn before_thread_exit() {
    publish(UNTOLD.get());
    EXIT_BIAS.set(isize::MIN);
    UNTOLD.set(isize::MIN);
}

#[inline]
fn count_allocation(bytes: usize) {
    TURNOVER.set(TURNOVER.get().wrapping_add(bytes));
    count(bytes.cast_signed());
}

/// Counts bytes that were allocated, or freed if they are negative. Sizes of blocks are below `isize::MAX`.
#[inline]
fn count(bytes: isize) {
    let sum = UNTOLD.get().wrapping_add(bytes);
    if sum.unsigned_abs() < TELL_FROM {
        UNTOLD.set(sum);
    } else {
        publish(sum);
    }
}

#[cold]
fn publish(sum: isize) {
    let sum = sum.wrapping_sub(EXIT_BIAS.get());
    if EXEMPTIONS.get() > 0 {
        // A thread that has freed data must not offset the growth of another.
        let before = OWN_GROWTH.replace(OWN_GROWTH.get().wrapping_add(sum));
        GROWTH.fetch_add(OWN_GROWTH.get().max(0) - before.max(0), Relaxed);
    }
    TOLD.fetch_add(sum, Relaxed);
    UNTOLD.set(EXIT_BIAS.get());
    if sum > 0 && own_reserved() > 0 {
        set_own_reserved(own_reserved().saturating_sub(sum.unsigned_abs()));
    }
}

#[inline]
fn belongs_in_slabs(layout: Layout) -> bool {
    if layout.size() > BLOCK_MAX {
        return layout.align() <= PAGE;
    }
    is_movable() && layout.align() <= ALIGN_MAX && layout.size() & (layout.align() - 1) == 0
}

/// Counts a block of the slabs with its rounding, so that evicting it frees what it counts.
#[inline]
fn count_block(block: Option<NonNull<u8>>, size: usize) -> *mut u8 {
    let Some(block) = block else { return ptr::null_mut() };
    count_allocation(usable_size(size));
    block.as_ptr()
}

#[inline(never)]
fn allocate_in_slabs(size: usize) -> *mut u8 {
    count_block(slabs::allocate(size), size)
}

/// # Safety
///
/// As for [`slabs::free`].
#[inline(never)]
unsafe fn free_in_slabs(block: *mut u8, size: usize) {
    count(-usable_size(size).cast_signed());
    // SAFETY: the caller says so, and no block is null.
    unsafe { slabs::free(NonNull::new_unchecked(block), size) }
}

// SAFETY: blocks hold at least the layout's size, and return to the allocator that their address belongs to. The slabs get only
// layouts that they align, and an address from mimalloc that is not aligned is asked for again. Neither unwinds.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if belongs_in_slabs(layout) {
            return allocate_in_slabs(layout.size());
        }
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
        if layout.size() > BLOCK_MAX && belongs_in_slabs(layout) {
            return count_block(slabs::allocate_zeroed(layout.size()), layout.size());
        }
        // SAFETY: the caller's layout is passed on, and the block has its size.
        unsafe {
            let block = self.alloc(layout);
            if !block.is_null() {
                block.write_bytes(0, layout.size());
            }
            block
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller gives back a block that it got from here.
        unsafe {
            if slabs::contains(block.addr()) {
                return free_in_slabs(block, layout.size());
            }
            count(-layout.size().cast_signed());
            mi_free(block.cast());
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller gives a live block that it got from here, and a size that is valid with its alignment.
        unsafe {
            let new = Layout::from_size_align_unchecked(size, layout.align());
            if slabs::contains(block.addr()) || belongs_in_slabs(new) {
                return resize_with_slabs(block, layout, new);
            }
            let block = if layout.align() <= PLAIN_ALIGN {
                mi_realloc(block.cast(), size)
            } else {
                mi_realloc_aligned(block.cast(), size, layout.align())
            };
            if !block.is_null() {
                TURNOVER.set(TURNOVER.get().wrapping_add(size));
                count(size.cast_signed().wrapping_sub(layout.size().cast_signed()));
            }
            block.cast()
        }
    }
}

/// # Safety
///
/// As for [`GlobalAlloc::realloc`].
#[inline(never)]
unsafe fn resize_with_slabs(block: *mut u8, old: Layout, new: Layout) -> *mut u8 {
    let is_in_slabs = slabs::contains(block.addr());
    let growth = usable_size(new.size()).wrapping_sub(usable_size(old.size())).cast_signed();
    if is_in_slabs && growth == 0 {
        return block;
    }
    // SAFETY: the block is live with the old layout, and is given up only if there is a new one.
    unsafe {
        if is_in_slabs && old.size().min(new.size()) > BLOCK_MAX {
            let Some(block) = slabs::resize(NonNull::new_unchecked(block), old.size(), new.size()) else {
                return ptr::null_mut();
            };
            TURNOVER.set(TURNOVER.get().wrapping_add(new.size()));
            count(growth);
            return block.as_ptr();
        }
        let moved =
            if old.size() <= BLOCK_MAX { movable(|| Allocator.alloc(new)) } else { Allocator.alloc(new) };
        if !moved.is_null() {
            moved.copy_from_nonoverlapping(block, old.size().min(new.size()));
            Allocator.dealloc(block, old);
        }
        moved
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
            assert_eq!(told() - before, 102_400);
            let block = Allocator.realloc(block, layout, 10);
            assert_eq!(told() - before, 10);
            Allocator.dealloc(block, Layout::from_size_align(10, 8).expect("a small layout"));
        }
        assert_eq!(told(), before);
    }

    #[test]
    fn blocks_are_aligned_and_keep_their_bytes() {
        let _alone = ALONE.lock();
        check_layouts();
        movable(check_layouts);
    }

    fn check_layouts() {
        for align in [1, 2, 8, 16, 64, 4096, 8192] {
            for size in [1, 8, 9, 16, 24, 88, 96, 640, 1280, 1536, 5000, 9000, 100_000, 1_100_000] {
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
        let _alone = ALONE.lock();
        let outer = exempt_growth();
        publish(7);
        drop(exempt_growth());
        assert_eq!(own_growth(), 7);
        without_exemption(|| publish(-7));
        assert_eq!(own_growth(), 7);
        drop(outer);
        assert_eq!(own_growth(), 0);
    }
}
