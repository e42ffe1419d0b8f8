//! The allocator against a list of its blocks. These tests also run under Miri.

use std::alloc::{self, Layout};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

use parking_lot::Mutex;

use super::*;
use crate::BLOCK_MAX;

/// Miri is about a thousand times slower.
const SCALE: usize = if cfg!(miri) { 1 } else { 100 };

struct Heap {
    bytes: AtomicUsize,
    limit: usize,
    page_size: usize,
    /// The numbers of the system pages that were released whole.
    released: Mutex<BTreeSet<usize>>,
}

fn layout(len: usize) -> Layout {
    Layout::from_size_align(len, SLAB).unwrap()
}

// SAFETY: the regions are allocations of their own, with that alignment.
unsafe impl Source for Heap {
    fn allocate(&self, len: usize) -> Option<usize> {
        self.bytes
            .fetch_update(Relaxed, Relaxed, |bytes| Some(bytes + len).filter(|&sum| sum <= self.limit))
            .ok()?;
        // SAFETY: the length is not 0.
        Some(NonNull::new(unsafe { alloc::alloc(layout(len)) })?.as_ptr().expose_provenance())
    }

    unsafe fn free(&self, region: usize, len: usize) {
        self.bytes.fetch_sub(len, Relaxed);
        // SAFETY: it was allocated with that layout.
        unsafe { alloc::dealloc(pointer(region).unwrap().as_ptr(), layout(len)) };
    }

    fn page_size(&self) -> usize {
        self.page_size
    }

    unsafe fn release(&self, start: usize, len: usize) {
        self.released.lock().extend(start.div_ceil(self.page_size)..(start + len) / self.page_size);
        // SAFETY: the pages are unused. Overwriting them shows if they were not.
        unsafe { pointer(start).unwrap().write_bytes(0xdd, len) };
    }
}

fn slabs(limit: usize) -> Slabs<Heap> {
    Slabs::new(Heap { bytes: AtomicUsize::new(0), limit, page_size: SLAB, released: Mutex::default() })
}

/// A block that is filled with one byte.
struct Block {
    address: NonNull<u8>,
    size: usize,
    byte: u8,
}

// SAFETY: it owns its bytes.
unsafe impl Send for Block {}

impl Block {
    fn new(slabs: &Slabs<Heap>, size: usize, byte: u8, cache: Option<&mut Cache>) -> Option<Self> {
        let address =
            if size > BLOCK_MAX { slabs.allocate_large(size)?.0 } else { slabs.allocate(size, cache)? };
        assert_eq!(address.addr().get() % 8, 0);
        // SAFETY: the block has that size.
        unsafe { address.write_bytes(byte, size) };
        Some(Self { address, size, byte })
    }

    fn free(self, slabs: &Slabs<Heap>, cache: Option<&mut Cache>) {
        // SAFETY: the block is initialised, and is freed once. Each test has one allocator.
        unsafe {
            assert!(
                std::slice::from_raw_parts(self.address.as_ptr(), self.size) == vec![self.byte; self.size]
            );
            if self.size > BLOCK_MAX {
                slabs.free_large(self.address, self.size);
            } else {
                slabs.free(self.address, self.size, cache);
            }
        }
    }
}

fn random(seed: &mut u64, below: usize) -> usize {
    *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    (*seed >> 33) as usize % below
}

fn flush(slabs: &Slabs<Heap>, cache: &mut Cache) {
    // SAFETY: each test has one allocator.
    unsafe { slabs.flush(cache) };
}

fn drain_all(slabs: &Slabs<Heap>) -> Vec<usize> {
    let mut drain = Drain::default();
    std::iter::from_fn(|| slabs.drain_next(&mut drain)).map(|slab| slab.blocks.start - HEADER).collect()
}

fn move_blocks(slabs: &Slabs<Heap>, draining: &[usize], blocks: &mut [Block]) {
    for block in blocks {
        if draining.contains(&(block.address.addr().get() / SLAB * SLAB)) {
            let new = Block::new(slabs, block.size, block.byte, None).unwrap();
            std::mem::replace(block, new).free(slabs, None);
        }
    }
}

fn free_all(slabs: &Slabs<Heap>, blocks: Vec<Block>) {
    for block in blocks {
        block.free(slabs, None);
    }
    slabs.release_idle(0);
    assert_eq!((slabs.stats(), slabs.source.bytes.load(Relaxed)), (Stats::default(), 0));
}

#[test]
fn threads_share_blocks_beside_drains_and_releases() {
    let slabs = slabs(usize::MAX);
    let blocks = Mutex::new(Vec::<Block>::new());
    let work = |mut seed: u64| {
        let mut cache = Cache::new();
        for step in 0..600 * SCALE {
            let cache = (step % 7 > 0).then_some(&mut cache);
            // The blocks grow and shrink in waves, so that slabs empty.
            if random(&mut seed, 10) < if (step / (100 * SCALE)).is_multiple_of(2) { 8 } else { 2 } {
                let largest = [24, 1100, BLOCK_MAX, 21_000][random(&mut seed, 4)];
                let size = largest - random(&mut seed, largest.min(24 * SCALE));
                let block = Block::new(&slabs, size, step as u8, cache).unwrap();
                blocks.lock().push(block);
                continue;
            }
            let mut all = blocks.lock();
            if !all.is_empty() {
                let index = random(&mut seed, all.len());
                let block = all.swap_remove(index);
                drop(all);
                block.free(&slabs, cache);
            }
        }
        flush(&slabs, &mut cache);
    };
    thread::scope(|scope| {
        let workers = [1, 2].map(|seed| scope.spawn(move || work(seed)));
        while !workers.iter().all(|worker| worker.is_finished()) {
            let draining = drain_all(&slabs);
            move_blocks(&slabs, &draining, &mut blocks.lock());
            slabs.end_drain();
            slabs.release_idle(2 * SLAB as u64);
            thread::yield_now();
        }
    });
    free_all(&slabs, blocks.into_inner());
}

#[test]
fn a_drain_leaves_less_than_a_slab_of_holes_and_needs_no_memory() {
    let slabs = slabs(usize::MAX);
    let mut seed = 1;
    let size = 4000;
    let all: Vec<_> = (0..200 * SCALE).map(|n| Block::new(&slabs, size, n as u8, None).unwrap()).collect();
    let (mut kept, freed): (Vec<_>, Vec<_>) = all.into_iter().partition(|_| random(&mut seed, 3) == 0);
    for block in freed {
        block.free(&slabs, None);
    }
    slabs.release_idle(0);
    let before = slabs.stats();
    let draining = drain_all(&slabs);
    assert_eq!((draining.len() * SLAB) as u64, before.sparse);
    move_blocks(&slabs, &draining, &mut kept);
    assert_eq!(slabs.end_drain(), 0);
    let in_use = (kept.len().div_ceil(capacity(class_of(size))) * SLAB) as u64;
    assert_eq!(slabs.stats(), Stats { in_use, sparse: 0, idle: before.in_use - in_use });
    free_all(&slabs, kept);
}

#[test]
fn a_drain_describes_each_slab_and_ends_although_new_holes_form() {
    let slabs = slabs(20 * SLAB);
    let mut blocks: Vec<_> = std::iter::from_fn(|| Block::new(&slabs, BLOCK_MAX, 1, None)).collect();
    let make_holes = |blocks: &mut Vec<Block>, round: usize| {
        for slab in 0..4 {
            blocks.remove(12 * round + 3 * slab).free(&slabs, None);
        }
    };
    make_holes(&mut blocks, 0);
    let mut drain = Drain::default();
    let slab = slabs.drain_next(&mut drain).unwrap();
    let addresses = Vec::from_iter(slab.blocks.clone().step_by(slab.block_size));
    let found = blocks.iter().filter(|block| addresses.contains(&block.address.addr().get())).count();
    assert_eq!((addresses.len(), slab.live, found), (4, 3, 3));
    move_blocks(&slabs, &[slab.blocks.start - HEADER], &mut blocks);
    make_holes(&mut blocks, 1);
    assert_eq!((slabs.stats().idle, slabs.stats().sparse), (SLAB as u64, SLAB as u64));
    assert!(slabs.drain_next(&mut drain).is_none());
    free_all(&slabs, blocks);
}

#[test]
fn idle_memory_returns_in_steps() {
    let slabs = slabs(usize::MAX);
    Block::new(&slabs, 3 * RELEASE_STEP, 1, None).unwrap().free(&slabs, None);
    for left in [2 * RELEASE_STEP as u64, RELEASE_STEP as u64, 0] {
        assert_eq!((slabs.release_some(u64::MAX), slabs.committed()), (left, left));
    }
}

#[test]
fn slabs_that_a_drain_could_not_empty_are_used_again() {
    let slabs = slabs(2 * SLAB);
    let mut blocks: Vec<_> = std::iter::from_fn(|| Block::new(&slabs, BLOCK_MAX, 1, None)).collect();
    assert_eq!(blocks.len(), 8);
    for index in [7, 6, 1, 0] {
        blocks.remove(index).free(&slabs, None);
    }
    assert_eq!(drain_all(&slabs).len(), 1);
    assert_eq!(slabs.end_drain(), SLAB as u64);
    blocks.extend(std::iter::from_fn(|| Block::new(&slabs, BLOCK_MAX, 2, None)));
    assert_eq!(blocks.len(), 8);
    free_all(&slabs, blocks);
}

#[test]
fn many_threads_need_no_more_slabs_than_one() {
    let slabs = slabs(usize::MAX);
    let mut caches: Vec<_> = (0..64).map(|_| Cache::new()).collect();
    let mut blocks = Vec::new();
    for cache in &mut caches {
        for size in [24, 96, 200, 400] {
            blocks.extend(Block::new(&slabs, size, 1, Some(cache)));
        }
    }
    assert_eq!(slabs.stats().in_use, 4 * SLAB as u64);
    for cache in &mut caches {
        flush(&slabs, cache);
    }
    free_all(&slabs, blocks);
}

#[test]
fn a_cache_grows_for_the_class_in_use_as_far_as_it_may() {
    let slabs = slabs(usize::MAX);
    let mut cache = Cache::new();
    for (size, allowed) in [(2000, 8), (5000, 3), (2000, 0)] {
        slabs.set_cache_growth(allowed * crate::usable_size(size));
        let blocks = Vec::from_iter((0..40).filter_map(|_| Block::new(&slabs, size, 1, Some(&mut cache))));
        let mut most = 0;
        for block in blocks {
            block.free(&slabs, Some(&mut cache));
            most = most.max(cache.bins[class_of(size)].count as usize);
        }
        assert_eq!(most, allowed);
        flush(&slabs, &mut cache);
        assert_eq!(slabs.stats().in_use, 0);
    }
}

#[test]
fn large_blocks_keep_their_bytes_and_leave_no_holes() {
    let slabs = slabs(usize::MAX);
    slabs.set_idle_max(2 * SLAB);
    let mut seed = 1;
    let mut blocks = Vec::<Block>::new();
    let mut peak = 0;
    for step in 0..100 * SCALE {
        let spread = if step % 50 == 0 { 40 * SLAB } else { SLAB };
        let size = BLOCK_MAX + 1 + random(&mut seed, spread);
        let index = random(&mut seed, 40);
        if index >= blocks.len() {
            blocks.push(Block::new(&slabs, size, step as u8, None).unwrap());
        } else if step % 3 == 0 {
            blocks.swap_remove(index).free(&slabs, None);
        } else {
            let block = &mut blocks[index];
            let kept = block.size.min(size);
            // SAFETY: the block has its old size before, and the new one afterwards.
            unsafe {
                block.address = slabs.resize_large(block.address, block.size, size).unwrap();
                block.address.add(kept).write_bytes(block.byte, size - kept);
            }
            block.size = size;
        }
        let in_use: usize = blocks.iter().map(|block| crate::usable_size(block.size)).sum();
        peak = peak.max(in_use);
        assert_eq!(slabs.committed() - slabs.stats().idle, in_use as u64);
        assert!(slabs.committed() <= (peak + 3 * SLAB) as u64, "step {step}");
    }
    free_all(&slabs, blocks);
}

#[test]
fn a_system_page_returns_with_the_last_block_on_it() {
    for page_size in [PAGE, 4 * PAGE, 16 * PAGE] {
        let mut slabs = slabs(usize::MAX);
        slabs.source.page_size = page_size;
        let mut blocks = Vec::from_iter((0..5).filter_map(|_| Block::new(&slabs, 5 * PAGE, 1, None)));
        let pages = blocks[0].address.addr().get() / page_size..blocks[4].address.addr().get() / page_size;
        for index in [1, 2, 0, 0] {
            blocks.remove(index).free(&slabs, None);
            slabs.release_idle(0);
        }
        assert_eq!(*slabs.source.released.lock(), pages.collect(), "{page_size}");
        free_all(&slabs, blocks);
    }
}
