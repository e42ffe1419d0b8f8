//! The slabs, the threads' caches, and the allocator that joins them with the pages.
//!
//! Invariants that the `unsafe` here rests on:
//!
//! - A slab belongs to the pool or to one class. Its header exists only in the latter case, and that class's lock guards it.
//! - A block is in exactly one place: with its owner, in a cache, on its slab's free list, or in the slab's untouched end.
//! - A free block's first word links it to the next one of its list.

use std::ops::Range;
use std::ptr::{self, NonNull};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::class::{CLASSES, HEADER, PAGE, SIZES, SLAB, capacity, class_of};
use crate::lock;
use crate::pages::{Content, Pages, Source};

/// The most that one call of the source releases. Other threads' page faults may wait for it.
const RELEASE_STEP: usize = 2 << 20;

/// Slabs with free blocks are listed by quarters of fullness. Filling the fullest first lets the others empty.
const QUARTERS: usize = 4;
/// The list of slabs that are being emptied, and give out no block.
const DRAINING: usize = QUARTERS;

/// A new cache keeps about so many bytes of each class, and no class of which that is less than two blocks.
const CACHED_BYTES: usize = 2048;
/// The most blocks of one class in a cache.
const CACHED_BLOCKS: usize = 32;

/// What the slabs hold, in bytes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    /// The slabs that have blocks in use.
    pub in_use: u64,
    /// How many of those a drain could empty.
    pub sparse: u64,
    /// Empty slabs and free pages that are still resident.
    pub idle: u64,
}

/// How far a drain has come.
#[derive(Debug, Default)]
pub struct Drain {
    class: usize,
    /// How many more slabs of that class it may pick. Holes that form meanwhile must not keep it from the other classes.
    quota: Option<usize>,
}

/// A slab that is to be emptied. Other threads may empty it first, after which its memory is reused or unmapped.
#[derive(Debug, Default, Clone)]
pub struct Draining {
    /// The addresses of the blocks that were ever given out.
    pub blocks: Range<usize>,
    /// The size of each.
    pub block_size: usize,
    /// How many of them are in use.
    pub live: usize,
}

#[derive(Debug, Clone, Copy)]
struct Slab(NonNull<u8>);

// SAFETY: a slab is plain memory, and the lock of its pool or class guards its header.
unsafe impl Send for Slab {}

struct Header {
    free: FreeList,
    /// The offset of the first block that was never given out.
    untouched: usize,
    live: usize,
    /// A full slab is in no list.
    list: Option<usize>,
    previous: Option<Slab>,
    next: Option<Slab>,
}

/// Linked through the headers, because a vector would be copied under the class's lock whenever it grows.
#[derive(Debug)]
struct List {
    first: Option<Slab>,
    last: Option<Slab>,
    len: usize,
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
    lists: [List; QUARTERS + 1],
    slabs: usize,
    /// The blocks in use.
    live: usize,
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
        let header = Header {
            free: FreeList(None),
            untouched: HEADER,
            live: 0,
            list: None,
            previous: None,
            next: None,
        };
        // SAFETY: the slab comes from the pool, so nothing else uses it.
        unsafe { slab.0.cast().write(header) };
        self.capacity = capacity(class);
        self.slabs += 1;
        self.free += self.capacity;
        self.list_by_fullness(slab);
    }

    #[inline]
    fn move_to(&mut self, slab: Slab, list: Option<usize>) {
        if self.header(slab).list != list {
            self.relink(slab, list);
        }
    }

    fn relink(&mut self, slab: Slab, list: Option<usize>) {
        let Header { list: old, previous, next, .. } = *self.header(slab);
        if let Some(old) = old {
            match previous {
                Some(previous) => self.header(previous).next = next,
                None => self.lists[old].first = next,
            }
            match next {
                Some(next) => self.header(next).previous = previous,
                None => self.lists[old].last = previous,
            }
            self.lists[old].len -= 1;
        }
        self.header(slab).list = list;
        if let Some(list) = list {
            let last = self.lists[list].last.replace(slab);
            match last {
                Some(last) => self.header(last).next = Some(slab),
                None => self.lists[list].first = Some(slab),
            }
            self.header(slab).previous = last;
            self.header(slab).next = None;
            self.lists[list].len += 1;
        }
    }

    fn list_by_fullness(&mut self, slab: Slab) {
        let quarter = self.header(slab).live * QUARTERS / self.capacity;
        self.move_to(slab, (quarter < QUARTERS).then_some(quarter));
    }

    fn take(&mut self, size: usize) -> Option<NonNull<u8>> {
        let slab = self.lists[..QUARTERS].iter().rev().find_map(|list| list.last)?;
        let header = self.header(slab);
        let block = header.free.pop().unwrap_or_else(|| {
            header.untouched += size;
            // SAFETY: a listed slab has a free block. With none on its free list, that lies in its untouched end.
            unsafe { slab.0.add(header.untouched - size) }
        });
        header.live += 1;
        self.live += 1;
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
        if header.list != Some(DRAINING) {
            self.free += 1;
            self.free -= if is_empty { self.capacity } else { 0 };
            self.list_by_fullness(slab);
        }
        self.live -= 1;
        if is_empty {
            self.move_to(slab, None);
            self.slabs -= 1;
        }
        is_empty.then_some(slab)
    }

    /// How many slabs the live blocks could do without.
    fn sparse(&self) -> usize {
        self.slabs - self.live.div_ceil(self.capacity)
    }

    /// Starts to drain one of the emptiest slabs, if those that remain can hold all live blocks.
    fn drain_one(&mut self, block_size: usize) -> Option<Draining> {
        if self.sparse() <= self.lists[DRAINING].len {
            return None;
        }
        let slab = self.lists[..QUARTERS].iter().find_map(|list| list.first)?;
        let Header { live, untouched, .. } = *self.header(slab);
        self.free -= self.capacity - live;
        self.move_to(slab, Some(DRAINING));
        let start = slab.0.addr().get();
        Some(Draining { blocks: start + HEADER..start + untouched, block_size, live })
    }

    fn stop_draining_one(&mut self) -> bool {
        let Some(slab) = self.lists[DRAINING].last else { return false };
        self.free += self.capacity - self.header(slab).live;
        self.list_by_fullness(slab);
        true
    }
}

/// A thread's free blocks. It serves one [`Slabs`], and must be [flushed](Slabs::flush) before it is dropped, or its blocks leak.
///
/// Until the next flush, it grows for the classes whose lock the thread takes most often.
#[derive(Debug)]
pub struct Cache {
    bins: [Bin; CLASSES],
    /// By how many bytes their capacities have grown.
    grown: usize,
}

/// The cached blocks of one class. Half of its capacity moves to or from the slabs at once.
#[derive(Debug, Clone, Copy)]
struct Bin {
    list: FreeList,
    count: u32,
    capacity: u32,
}

impl Bin {
    const UNCACHED: Self = Self { list: FreeList(None), count: 0, capacity: 0 };
}

impl Default for Cache {
    fn default() -> Self {
        Self::new()
    }
}

impl Cache {
    /// An empty one.
    pub const fn new() -> Self {
        let mut bins = [Bin::UNCACHED; CLASSES];
        let mut class = 0;
        while SIZES[class] <= CACHED_BYTES / 2 {
            let blocks = CACHED_BYTES / SIZES[class];
            bins[class].capacity = if blocks < CACHED_BLOCKS { blocks } else { CACHED_BLOCKS } as u32;
            class += 1;
        }
        Self { bins, grown: 0 }
    }

    /// Makes a class's bin one block larger, unless the cache would have grown by more than `most` bytes.
    fn grow(&mut self, class: usize, most: usize) -> &mut Bin {
        let bin = &mut self.bins[class];
        if (bin.capacity as usize) < CACHED_BLOCKS && self.grown + SIZES[class] <= most {
            self.grown += SIZES[class];
            bin.capacity += 1;
        }
        bin
    }
}

fn pointer(address: usize) -> Option<NonNull<u8>> {
    NonNull::new(ptr::with_exposed_provenance_mut(address))
}

/// The allocator. It keeps its lists in the global allocator, which must not put those in slabs.
#[derive(Debug)]
pub struct Slabs<S> {
    classes: [Locked; CLASSES],
    /// The pages of slabs. Without large blocks between them they stay dense, and can become huge pages. Locked after any class.
    pool: Pages,
    large: Pages,
    idle_max: AtomicUsize,
    cache_growth: AtomicUsize,
    source: S,
}

impl<S: Source> Slabs<S> {
    /// One without memory.
    pub const fn new(source: S) -> Self {
        let classes = [const {
            Locked(Mutex::new(Class {
                lists: [const { List { first: None, last: None, len: 0 } }; QUARTERS + 1],
                slabs: 0,
                live: 0,
                free: 0,
                capacity: 1,
            }))
        }; CLASSES];
        Self {
            classes,
            pool: Pages::new(),
            large: Pages::new(),
            idle_max: AtomicUsize::new(64 << 20),
            cache_growth: AtomicUsize::new(0),
            source,
        }
    }

    /// A block of `size` bytes, aligned to 8. `None` if the source has no memory. Panics above [`BLOCK_MAX`](crate::BLOCK_MAX).
    #[inline]
    pub fn allocate(&self, size: usize, mut cache: Option<&mut Cache>) -> Option<NonNull<u8>> {
        let class = class_of(size);
        if let Some(cache) = &mut cache
            && let Some(block) = cache.bins[class].list.pop()
        {
            cache.bins[class].count -= 1;
            return Some(block);
        }
        self.refill(class, cache)
    }

    #[inline(never)]
    fn refill(&self, class: usize, cache: Option<&mut Cache>) -> Option<NonNull<u8>> {
        let bin = cache.map(|cache| cache.grow(class, self.cache_growth.load(Relaxed)));
        let mut locked = lock(&self.classes[class].0);
        if locked.free == 0 {
            let (start, content) = self.pool.take(SLAB, &self.source)?;
            self.offset_growth(content, SLAB);
            locked.add(Slab(pointer(start)?), class);
        }
        let block = locked.take(SIZES[class]);
        if let Some(Bin { list, count, capacity }) = bin {
            while *count + 1 < *capacity / 2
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
        let mut uncached = Bin::UNCACHED;
        let bin = cache.map_or(&mut uncached, |cache| &mut cache.bins[class]);
        // SAFETY: the caller gives the block up, and the list has only blocks of this class.
        unsafe {
            bin.list.push(block);
            bin.count += 1;
            if bin.count > bin.capacity {
                self.shrink(class, bin, bin.capacity / 2);
            }
        }
    }

    /// Returns all but `keep` blocks of a list to their slabs.
    ///
    /// # Safety
    ///
    /// The list has only blocks of this allocator and that class.
    #[inline(never)]
    unsafe fn shrink(&self, class: usize, Bin { list, count, .. }: &mut Bin, keep: u32) {
        let mut locked = lock(&self.classes[class].0);
        while *count > keep
            && let Some(block) = list.pop()
        {
            *count -= 1;
            // SAFETY: the block is of this class, and has left the list.
            if let Some(empty) = unsafe { locked.put(block) } {
                // SAFETY: the slab came from the pool, and has left its class.
                unsafe { self.pool.put(empty.0.addr().get(), SLAB) };
            }
        }
    }

    /// Returns a cache's blocks to their slabs.
    ///
    /// # Safety
    ///
    /// The cache serves only this allocator.
    pub unsafe fn flush(&self, cache: &mut Cache) {
        for (class, bin) in cache.bins.iter_mut().enumerate() {
            if bin.count > 0 {
                // SAFETY: a cache lists its blocks by class.
                unsafe { self.shrink(class, bin, 0) };
            }
        }
        *cache = const { Cache::new() };
    }

    /// Sets by how many bytes each cache may grow.
    pub fn set_cache_growth(&self, bytes: usize) {
        self.cache_growth.store(bytes, Relaxed);
    }

    /// A block of whole pages. `None` if the source has no memory.
    pub fn allocate_large(&self, size: usize) -> Option<(NonNull<u8>, Content)> {
        let (start, content) = self.large.take(size.next_multiple_of(PAGE), &self.source)?;
        self.offset_growth(content, size.next_multiple_of(PAGE));
        Some((pointer(start)?, content))
    }

    /// Frees a block of whole pages.
    ///
    /// # Safety
    ///
    /// It came from this allocator with that size, and is not used any more.
    pub unsafe fn free_large(&self, block: NonNull<u8>, size: usize) {
        // SAFETY: the caller gives the pages up.
        unsafe { self.large.put(block.addr().get(), size.next_multiple_of(PAGE)) }
    }

    /// Changes the size of a block of whole pages, in place if it can. A block that moves is not resident twice.
    ///
    /// # Safety
    ///
    /// As for [`Self::free_large`], unless the result is `None`. The new size is not 0.
    pub unsafe fn resize_large(
        &self,
        block: NonNull<u8>,
        size: usize,
        new_size: usize,
    ) -> Option<NonNull<u8>> {
        let start = block.addr().get();
        let len = size.next_multiple_of(PAGE);
        let new_len = new_size.next_multiple_of(PAGE);
        if new_len < len {
            // SAFETY: the caller gives up the block's end.
            unsafe { self.large.put(start + new_len, len - new_len) };
        } else if let Some(content) = self.large.take_at(start + len, new_len - len) {
            self.offset_growth(content, new_len - len);
        } else {
            let (moved, content) = self.allocate_large(new_size)?;
            for at in (0..len).step_by(16 * SLAB) {
                let piece = (len - at).min(16 * SLAB);
                // SAFETY: both blocks have the piece, and the old one is not read again.
                unsafe {
                    block.add(at).copy_to_nonoverlapping(moved.add(at), piece.min(size - at));
                    self.large.put(start + at, piece);
                }
                self.offset_growth(content, piece);
            }
            return Some(moved);
        }
        pointer(start)
    }

    /// With more idle bytes than these, the allocator takes no fresh pages without releasing as many.
    pub fn set_idle_max(&self, bytes: usize) {
        self.idle_max.store(bytes, Relaxed);
    }

    fn offset_growth(&self, content: Content, len: usize) {
        if content == Content::Fresh {
            self.release(self.idle().saturating_sub(self.idle_max.load(Relaxed)).min(len));
        }
    }

    fn idle(&self) -> usize {
        self.pool.idle() + self.large.idle()
    }

    /// The bytes that are resident once all blocks have been written.
    #[inline]
    pub fn committed(&self) -> u64 {
        (self.pool.committed() + self.large.committed()) as u64
    }

    /// Takes each class's lock for a moment.
    pub fn stats(&self) -> Stats {
        let mut stats = Stats { idle: self.idle() as u64, ..Stats::default() };
        for class in &self.classes {
            let class = lock(&class.0);
            stats.in_use += (class.slabs * SLAB) as u64;
            stats.sparse += (class.sparse() * SLAB) as u64;
        }
        stats
    }

    /// Picks the next slab whose blocks fit in the holes of the others. It gives out no block until [`Self::end_drain`]. The caller
    /// empties it by allocating each of its blocks again, without a cache.
    pub fn drain_next(&self, drain: &mut Drain) -> Option<Draining> {
        loop {
            let mut class = lock(&self.classes.get(drain.class)?.0);
            let quota = drain.quota.get_or_insert_with(|| class.sparse());
            if *quota > 0
                && let Some(slab) = class.drain_one(SIZES[drain.class])
            {
                *quota -= 1;
                return Some(slab);
            }
            *drain = Drain { class: drain.class + 1, quota: None };
        }
    }

    /// The bytes of the slabs that the drain has not emptied yet.
    pub fn draining(&self) -> u64 {
        self.classes.iter().map(|class| (lock(&class.0).lists[DRAINING].len * SLAB) as u64).sum()
    }

    /// Returns those slabs to use. Returns their bytes.
    pub fn end_drain(&self) -> u64 {
        let mut left = 0;
        for class in &self.classes {
            while lock(&class.0).stop_draining_one() {
                left += SLAB as u64;
            }
        }
        left
    }

    /// Returns idle memory to the system, except for `keep` bytes.
    pub fn release_idle(&self, keep: u64) {
        self.release((self.idle() as u64).saturating_sub(keep) as usize);
    }

    /// Returns the first few of so many idle bytes to the system. Returns how many are left for further calls.
    pub fn release_some(&self, bytes: u64) -> u64 {
        let bytes = self.idle().min(bytes as usize);
        self.release(bytes.min(RELEASE_STEP));
        bytes.saturating_sub(RELEASE_STEP) as u64
    }

    fn release(&self, mut bytes: usize) {
        while bytes > 0 {
            let pages = if self.pool.idle() > self.large.idle() { &self.pool } else { &self.large };
            match pages.release(bytes.next_multiple_of(SLAB).min(RELEASE_STEP), &self.source) {
                0 => return,
                released => bytes = bytes.saturating_sub(released),
            }
        }
    }
}

#[cfg(test)]
mod tests;
