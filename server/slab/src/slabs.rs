//! The slabs, their pool, and the threads' caches.
//!
//! Invariants that the `unsafe` here rests on:
//!
//! - A slab belongs to the pool or to one class. Its header exists only in the latter case, and that class's lock guards it.
//! - A block is in exactly one place: with its owner, in a cache, on its slab's free list, or in the slab's untouched end.
//! - A free block's first word links it to the next one of its list.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr::NonNull;

use parking_lot::Mutex;

use crate::class::{CLASSES, HEADER, SIZES, SLAB, capacity, class_of};

/// How many slabs to take from the source at once, and how many if it cannot give so many.
const REGION_SLABS: [usize; 2] = if cfg!(test) { [4, 1] } else { [512, 16] };

/// Slabs with free blocks are listed by quarters of fullness. Filling the fullest first lets the others empty.
const QUARTERS: usize = 4;
/// The list of slabs that are being emptied, and give out no block.
const DRAINING: usize = QUARTERS;

/// A cache keeps about so many bytes of each class, in at most so many blocks, and no class of which that is less than two blocks.
const CACHED_BYTES: usize = 2048;
const CACHED_BLOCKS: usize = 32;

/// How many slabs a drain changes before it lets other threads use their class.
const DRAIN_BATCH: usize = 256;

/// Where the memory of slabs comes from.
///
/// # Safety
///
/// [`Self::allocate`] must return memory that is aligned to [`SLAB`], and that nothing else uses until it is freed.
pub unsafe trait Source {
    /// A region of `len` bytes that are not resident yet.
    fn allocate(&self, len: usize) -> Option<NonNull<u8>>;

    /// Takes a region back.
    ///
    /// # Safety
    ///
    /// It came from [`Self::allocate`] with that length, and is not used any more.
    unsafe fn free(&self, region: NonNull<u8>, len: usize);

    /// Returns the pages of one slab to the system. The slab stays usable, with any content.
    ///
    /// # Safety
    ///
    /// It lies in a region, and holds nothing of value.
    unsafe fn release(&self, slab: NonNull<u8>);
}

/// What the slabs hold, in bytes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    /// The slabs that have blocks in use.
    pub in_use: u64,
    /// How many of those a drain could empty.
    pub sparse: u64,
    /// Empty slabs that are still resident.
    pub idle: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Slab(NonNull<u8>);

// SAFETY: a slab is plain memory, and the lock of its pool or class guards its header.
unsafe impl Send for Slab {}

struct Header {
    free: FreeList,
    /// The offset of the first block that was never given out.
    untouched: usize,
    live: usize,
    /// Its list and its index there. A full slab is in none.
    listed: Option<(usize, usize)>,
}

const _: () = assert!(size_of::<Header>() <= HEADER);

#[derive(Debug, Clone, Copy)]
struct FreeList(Option<NonNull<u8>>);

impl FreeList {
    /// # Safety
    ///
    /// The block is the caller's, who gives it up.
    #[inline]
    unsafe fn push(&mut self, block: NonNull<u8>) {
        // SAFETY: every block has room and alignment for a word.
        unsafe { block.cast().write(*self) };
        self.0 = Some(block);
    }

    #[inline]
    fn pop(&mut self) -> Option<NonNull<u8>> {
        let block = self.0?;
        // SAFETY: `push` wrote the link, and the block has been the list's since.
        *self = unsafe { block.cast().read() };
        Some(block)
    }
}

#[derive(Debug)]
struct Class {
    /// By quarter of fullness, then [`DRAINING`].
    lists: [Vec<Slab>; QUARTERS + 1],
    slabs: usize,
    /// The free blocks of the slabs that are not draining.
    free: usize,
    capacity: usize,
}

/// Keeps the classes' locks on separate cache lines.
#[derive(Debug)]
#[repr(align(64))]
struct Locked(Mutex<Class>);

impl Class {
    /// The slab must belong to this class.
    fn header(&mut self, slab: Slab) -> &mut Header {
        // SAFETY: this module passes only slabs of this class, whose headers `add` has written. Borrowing the class excludes
        // every other access.
        unsafe { slab.0.cast().as_mut() }
    }

    fn add(&mut self, slab: Slab, class: usize) {
        let header = Header { free: FreeList(None), untouched: HEADER, live: 0, listed: None };
        // SAFETY: the slab comes from the pool, so nothing else uses it.
        unsafe { slab.0.cast().write(header) };
        self.capacity = capacity(class);
        self.slabs += 1;
        self.free += self.capacity;
        self.list_by_fullness(slab);
    }

    fn move_to(&mut self, slab: Slab, list: Option<usize>) {
        let listed = self.header(slab).listed;
        if listed.map(|(list, _)| list) == list {
            return;
        }
        if let Some((old, index)) = listed {
            self.lists[old].swap_remove(index);
            if let Some(&moved) = self.lists[old].get(index) {
                self.header(moved).listed = listed;
            }
        }
        self.header(slab).listed = list.map(|list| (list, self.lists[list].len()));
        if let Some(list) = list {
            self.lists[list].push(slab);
        }
    }

    fn list_by_fullness(&mut self, slab: Slab) {
        let quarter = self.header(slab).live * QUARTERS / self.capacity;
        self.move_to(slab, (quarter < QUARTERS).then_some(quarter));
    }

    fn take(&mut self, size: usize) -> Option<NonNull<u8>> {
        let slab = *self.lists[..QUARTERS].iter().rev().find_map(|list| list.last())?;
        let header = self.header(slab);
        let block = header.free.pop().unwrap_or_else(|| {
            header.untouched += size;
            // SAFETY: a listed slab has a free block. With none on its free list, that lies in its untouched end.
            unsafe { slab.0.add(header.untouched - size) }
        });
        header.live += 1;
        self.free -= 1;
        self.list_by_fullness(slab);
        Some(block)
    }

    /// Returns the block's slab if that is empty now, and has left the class.
    ///
    /// # Safety
    ///
    /// The block came from [`Self::take`], and the caller gives it up.
    unsafe fn put(&mut self, block: NonNull<u8>) -> Option<Slab> {
        // SAFETY: the block lies in a slab, and slabs are aligned to their size.
        let slab = Slab(unsafe { block.sub(block.addr().get() % SLAB) });
        let header = self.header(slab);
        // SAFETY: the caller gives the block up.
        unsafe { header.free.push(block) };
        header.live -= 1;
        let is_empty = header.live == 0;
        if !matches!(header.listed, Some((DRAINING, _))) {
            self.free += 1;
            self.free -= if is_empty { self.capacity } else { 0 };
            self.list_by_fullness(slab);
        }
        if is_empty {
            self.move_to(slab, None);
            self.slabs -= 1;
        }
        is_empty.then_some(slab)
    }

    /// Starts to drain one of the emptiest slabs, if the others have the free blocks for its live ones. Returns how many those are.
    fn drain_one(&mut self, promised: usize) -> Option<(Slab, usize)> {
        let slab = *self.lists[..QUARTERS].iter().find_map(|list| list.first())?;
        if self.free < promised + self.capacity {
            return None;
        }
        let live = self.header(slab).live;
        self.free -= self.capacity - live;
        self.move_to(slab, Some(DRAINING));
        Some((slab, live))
    }

    fn stop_draining_one(&mut self) -> bool {
        let Some(&slab) = self.lists[DRAINING].last() else { return false };
        self.free += self.capacity - self.header(slab).live;
        self.list_by_fullness(slab);
        true
    }
}

/// The empty slabs. The lowest addresses are used first, so that the highest regions can be freed.
#[derive(Debug)]
struct Pool {
    resident: BTreeSet<Slab>,
    released: BTreeSet<Slab>,
    /// The first slab of each region, with how many slabs it has and how many of them are released.
    regions: BTreeMap<Slab, (usize, usize)>,
}

impl Pool {
    fn region_of(&mut self, slab: Slab) -> (&Slab, &mut (usize, usize)) {
        self.regions.range_mut(..=slab).next_back().expect("every slab lies in a region")
    }

    fn take(&mut self, source: &impl Source) -> Option<Slab> {
        if let Some(slab) = self.resident.pop_first() {
            return Some(slab);
        }
        if self.released.is_empty() {
            let (first, count) =
                REGION_SLABS.into_iter().find_map(|count| Some((source.allocate(count * SLAB)?, count)))?;
            self.regions.insert(Slab(first), (count, count));
            // SAFETY: the region has that many slabs.
            self.released.extend((0..count).map(|index| Slab(unsafe { first.add(index * SLAB) })));
        }
        let slab = self.released.pop_first()?;
        let (_, (_, released)) = self.region_of(slab);
        *released -= 1;
        Some(slab)
    }

    /// Returns the slab's region and its length if none of its slabs is resident any more. The pool has then forgotten it.
    fn put_released(&mut self, slab: Slab) -> Option<(Slab, usize)> {
        self.released.insert(slab);
        let (&first, (count, released)) = self.region_of(slab);
        *released += 1;
        if released < count {
            return None;
        }
        let count = *count;
        self.regions.remove(&first);
        for _ in 0..count {
            let next = *self.released.range(first..).next().expect("all slabs of the region are released");
            self.released.remove(&next);
        }
        Some((first, count * SLAB))
    }
}

/// A thread's free blocks. It serves one [`Slabs`], and must be [flushed](Slabs::flush) before it is dropped, or its blocks leak.
#[derive(Debug)]
pub struct Cache([(FreeList, usize); CLASSES]);

impl Default for Cache {
    fn default() -> Self {
        Self::new()
    }
}

impl Cache {
    /// An empty one.
    pub const fn new() -> Self {
        Self([(FreeList(None), 0); CLASSES])
    }
}

/// How many blocks of a class move between a cache and the slabs at once: half of what the cache holds. 0 for a class that is not cached.
fn batch(class: usize) -> usize {
    (CACHED_BYTES / SIZES[class]).min(CACHED_BLOCKS) / 2
}

/// The allocator. Its regions return to the source only through [`Self::release_idle`].
#[derive(Debug)]
pub struct Slabs<S> {
    classes: [Locked; CLASSES],
    /// Locked after any class.
    pool: Mutex<Pool>,
    source: S,
}

impl<S: Source> Slabs<S> {
    /// One without memory.
    pub const fn new(source: S) -> Self {
        let pool = Pool { resident: BTreeSet::new(), released: BTreeSet::new(), regions: BTreeMap::new() };
        let classes = [const {
            Locked(Mutex::new(Class {
                lists: [const { Vec::new() }; QUARTERS + 1],
                slabs: 0,
                free: 0,
                capacity: 1,
            }))
        }; CLASSES];
        Self { classes, pool: Mutex::new(pool), source }
    }

    /// A block of `size` bytes, aligned to 8. `None` if the source has no memory. Panics above [`BLOCK_MAX`](crate::BLOCK_MAX).
    #[inline]
    pub fn allocate(&self, size: usize, cache: Option<&mut Cache>) -> Option<NonNull<u8>> {
        let class = class_of(size);
        let mut cached = cache.map(|cache| &mut cache.0[class]);
        if let Some((list, count)) = &mut cached
            && let Some(block) = list.pop()
        {
            *count -= 1;
            return Some(block);
        }
        self.refill(class, cached)
    }

    #[inline(never)]
    fn refill(&self, class: usize, cached: Option<&mut (FreeList, usize)>) -> Option<NonNull<u8>> {
        let mut locked = self.classes[class].0.lock();
        if locked.free == 0 {
            locked.add(self.pool.lock().take(&self.source)?, class);
        }
        let block = locked.take(SIZES[class]);
        if let Some((list, count)) = cached {
            while *count + 1 < batch(class)
                && let Some(more) = locked.take(SIZES[class])
            {
                // SAFETY: the block was just taken, and goes to nobody else.
                unsafe { list.push(more) };
                *count += 1;
            }
        }
        block
    }

    /// Frees a block.
    ///
    /// # Safety
    ///
    /// The block came from this allocator's [`Self::allocate`] with that size, and is not used any more. The cache serves only
    /// this allocator.
    #[inline]
    pub unsafe fn free(&self, block: NonNull<u8>, size: usize, cache: Option<&mut Cache>) {
        let class = class_of(size);
        let mut uncached = (FreeList(None), 0);
        let is_cached = cache.is_some();
        let cached = cache.map_or(&mut uncached, |cache| &mut cache.0[class]);
        // SAFETY: the caller gives the block up, and the list has only blocks of this class.
        unsafe {
            cached.0.push(block);
            cached.1 += 1;
            let is_full = cached.1 > CACHED_BLOCKS || cached.1 * SIZES[class] > CACHED_BYTES;
            if !is_cached || is_full || SIZES[class] > CACHED_BYTES / 2 {
                self.shrink(class, cached, if is_cached { batch(class) } else { 0 });
            }
        }
    }

    /// Returns all but `keep` blocks of a list to their slabs.
    ///
    /// # Safety
    ///
    /// The list has only blocks of this allocator and that class.
    #[inline(never)]
    unsafe fn shrink(&self, class: usize, (list, count): &mut (FreeList, usize), keep: usize) {
        let mut locked = self.classes[class].0.lock();
        while *count > keep
            && let Some(block) = list.pop()
        {
            *count -= 1;
            // SAFETY: the block is of this class, and has left the list.
            if let Some(empty) = unsafe { locked.put(block) } {
                self.pool.lock().resident.insert(empty);
            }
        }
    }

    /// Returns a cache's blocks to their slabs.
    ///
    /// # Safety
    ///
    /// The cache serves only this allocator.
    pub unsafe fn flush(&self, cache: &mut Cache) {
        for (class, cached) in cache.0.iter_mut().enumerate() {
            if cached.1 > 0 {
                // SAFETY: a cache lists its blocks by class.
                unsafe { self.shrink(class, cached, 0) };
            }
        }
    }

    /// Takes each class's lock for a moment.
    pub fn stats(&self) -> Stats {
        let mut stats = Stats { idle: (self.pool.lock().resident.len() * SLAB) as u64, ..Stats::default() };
        for class in &self.classes {
            let class = class.0.lock();
            stats.in_use += (class.slabs * SLAB) as u64;
            stats.sparse += (class.free / class.capacity * SLAB) as u64;
        }
        stats
    }

    /// Picks the slabs whose blocks fit in the holes of the others, and returns their addresses. They give out no block until
    /// [`Self::end_drain`]. The caller empties them by allocating each of their blocks again, without a cache.
    pub fn begin_drain(&self) -> Vec<usize> {
        let mut addresses = Vec::new();
        for class in &self.classes {
            let mut locked = class.0.lock();
            let mut promised = 0;
            while let Some((slab, live)) = locked.drain_one(promised) {
                promised += live;
                addresses.push(slab.0.addr().get());
                if addresses.len() % DRAIN_BATCH == 0 {
                    parking_lot::MutexGuard::bump(&mut locked);
                }
            }
        }
        addresses
    }

    /// Returns the slabs that a drain has not emptied to use. Returns their bytes.
    pub fn end_drain(&self) -> u64 {
        let mut left = 0;
        for class in &self.classes {
            let mut locked = class.0.lock();
            while locked.stop_draining_one() {
                left += 1;
                if left % DRAIN_BATCH == 0 {
                    parking_lot::MutexGuard::bump(&mut locked);
                }
            }
        }
        (left * SLAB) as u64
    }

    /// Returns the memory of empty slabs to the system, except for `keep` bytes.
    pub fn release_idle(&self, keep: u64) {
        loop {
            let mut pool = self.pool.lock();
            if (pool.resident.len() * SLAB) as u64 <= keep {
                return;
            }
            let Some(slab) = pool.resident.pop_last() else { return };
            drop(pool);
            // SAFETY: the slab is empty, and no thread can take it while it is outside the pool.
            unsafe { self.source.release(slab.0) };
            let unused = self.pool.lock().put_released(slab);
            if let Some((region, len)) = unused {
                // SAFETY: all its slabs were empty, and the pool has forgotten them.
                unsafe { self.source.free(region.0, len) };
            }
        }
    }
}

#[cfg(test)]
mod tests;
