//! Runs of whole pages, for slabs and for large blocks.
//!
//! A freed run is *idle*: it stays resident, so that reusing it costs no page fault. Once its pages have returned to the system
//! it is *released*. Neighbouring runs of the same kind merge, but never across regions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::class::{PAGE, SLAB};
use crate::lock;

/// Memory is taken from the source in multiples of this size.
pub const REGION: usize = if cfg!(test) { 2 * SLAB } else { 32 << 20 };

/// Where the memory comes from. Addresses have exposed provenance.
///
/// # Safety
///
/// [`Self::allocate`] must return memory that is aligned to [`SLAB`], and that nothing else uses until it is freed.
pub unsafe trait Source {
    /// A region of `len` bytes that are not resident yet.
    fn allocate(&self, len: usize) -> Option<usize>;

    /// Takes a region back.
    ///
    /// # Safety
    ///
    /// It came from [`Self::allocate`] with that length, and is not used any more.
    unsafe fn free(&self, region: usize, len: usize);

    /// The size of the system's pages, of which [`Self::release`] can return only whole ones. ARM kernels have up to 64 KiB.
    fn page_size(&self) -> usize;

    /// Returns pages to the system. They stay usable.
    ///
    /// # Safety
    ///
    /// They lie in one region, and hold nothing of value.
    unsafe fn release(&self, start: usize, len: usize);
}

/// What new pages hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    /// What the source left there. They are not resident yet.
    Fresh,
    /// The bytes of earlier blocks.
    Reused,
}

/// Lengths by start address.
type Spans = BTreeMap<usize, usize>;

#[derive(Debug)]
struct Runs {
    by_start: Spans,
    by_len: BTreeSet<(usize, usize)>,
}

impl Runs {
    const EMPTY: Self = Self { by_start: Spans::new(), by_len: BTreeSet::new() };

    fn insert(&mut self, start: usize, len: usize) {
        if len > 0 {
            self.by_start.insert(start, len);
            self.by_len.insert((len, start));
        }
    }

    /// Takes up to `most` bytes of the run that begins at `start`, if there is one. Returns how many.
    fn take(&mut self, start: usize, most: usize) -> usize {
        let Some(len) = self.by_start.remove(&start) else { return 0 };
        self.by_len.remove(&(len, start));
        let taken = len.min(most);
        self.insert(start + taken, len - taken);
        taken
    }

    /// The start of the shortest run that has `len` bytes.
    fn best_fit(&self, len: usize) -> Option<usize> {
        self.by_len.range((len, 0)..).next().map(|&(_, start)| start)
    }

    /// Adds a run, and returns it as merged with its neighbours.
    fn merge(&mut self, mut start: usize, mut len: usize, regions: &Spans) -> (usize, usize) {
        if !regions.contains_key(&(start + len)) {
            len += self.take(start + len, usize::MAX);
        }
        if let Some((&before, &before_len)) = self.by_start.range(..start).next_back()
            && before + before_len == start
            && !regions.contains_key(&start)
        {
            len += self.take(before, usize::MAX);
            start = before;
        }
        self.insert(start, len);
        (start, len)
    }
}

#[derive(Debug)]
struct State {
    idle: Runs,
    released: Runs,
    regions: Spans,
}

/// A pool of pages. Its methods allocate only small blocks. If all lengths are multiples of [`SLAB`], so are the addresses.
#[derive(Debug)]
pub(crate) struct Pages {
    state: Mutex<State>,
    idle: AtomicUsize,
    /// The bytes that are in use or idle.
    committed: AtomicUsize,
}

impl Pages {
    pub(crate) const fn new() -> Self {
        let state = State { idle: Runs::EMPTY, released: Runs::EMPTY, regions: Spans::new() };
        Self { state: Mutex::new(state), idle: AtomicUsize::new(0), committed: AtomicUsize::new(0) }
    }

    pub(crate) fn idle(&self) -> usize {
        self.idle.load(Relaxed)
    }

    #[inline]
    pub(crate) fn committed(&self) -> usize {
        self.committed.load(Relaxed)
    }

    pub(crate) fn take(&self, len: usize, source: &impl Source) -> Option<(usize, Content)> {
        debug_assert!(len.is_multiple_of(PAGE));
        let mut state = lock(&self.state);
        if let Some(start) = state.idle.best_fit(len) {
            self.idle.fetch_sub(state.idle.take(start, len), Relaxed);
            return Some((start, Content::Reused));
        }
        if state.released.best_fit(len).is_none() {
            let region_len = len.checked_next_multiple_of(REGION)?;
            let region = source.allocate(region_len)?;
            state.regions.insert(region, region_len);
            state.released.insert(region, region_len);
        }
        let start = state.released.best_fit(len)?;
        self.committed.fetch_add(state.released.take(start, len), Relaxed);
        Some((start, Content::Fresh))
    }

    /// Takes the `len` bytes behind a block that ends at `start`, if they are free.
    pub(crate) fn take_at(&self, start: usize, len: usize) -> Option<Content> {
        let mut state = lock(&self.state);
        let end = start.checked_add(len)?;
        let mut at = start;
        while at < end {
            if state.regions.contains_key(&at) {
                return None;
            }
            at += state.idle.by_start.get(&at).or_else(|| state.released.by_start.get(&at))?;
        }
        let mut content = Content::Reused;
        let mut at = start;
        while at < end {
            let reused = state.idle.take(at, end - at);
            let fresh = state.released.take(at, end - at);
            self.idle.fetch_sub(reused, Relaxed);
            if fresh > 0 {
                self.committed.fetch_add(fresh, Relaxed);
                content = Content::Fresh;
            }
            at += reused + fresh;
        }
        Some(content)
    }

    /// # Safety
    ///
    /// The pages came from this pool, and the caller gives them up.
    pub(crate) unsafe fn put(&self, start: usize, len: usize) {
        let State { idle, regions, .. } = &mut *lock(&self.state);
        idle.merge(start, len, regions);
        self.idle.fetch_add(len, Relaxed);
    }

    /// Releases up to `most` bytes of the shortest idle run, which is the least likely to be reused. Returns how many.
    pub(crate) fn release(&self, most: usize, source: &impl Source) -> usize {
        let mut state = lock(&self.state);
        let Some(start) = state.idle.best_fit(0) else { return 0 };
        let len = state.idle.take(start, most);
        self.idle.fetch_sub(len, Relaxed);
        drop(state);
        // SAFETY: the run is free, and no thread can take it while it is in neither list.
        unsafe { source.release(start, len) };
        self.committed.fetch_sub(len, Relaxed);

        let mut state = lock(&self.state);
        let State { released, regions, .. } = &mut *state;
        let (merged, merged_len) = released.merge(start, len, regions);
        if regions.get(&merged) == Some(&merged_len) {
            regions.remove(&merged);
            released.take(merged, merged_len);
            drop(state);
            // SAFETY: the whole region is free, and the pool has forgotten it.
            unsafe { source.free(merged, merged_len) };
            return len;
        }
        // A system page that several runs share stays resident until the last of them is released.
        let page = source.page_size();
        for edge in [start, start + len] {
            let shared = edge - edge % page;
            if shared != edge && merged <= shared && shared + page <= merged + merged_len {
                // SAFETY: the page is free, and no thread can take it while the pool is locked.
                unsafe { source.release(shared, page) };
            }
        }
        len
    }
}
