//! The process's [`Slabs`], which hold the data and every large block.
//!
//! Their own lists must not lie in slabs, so every call from the global allocator runs [`immovable`].
//!
//! `unsafe` because the interfaces of the kernel and of the slabs are.

use std::cell::RefCell;
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use nuthatch_slab::{BLOCK_MAX, Cache, Content, PAGE, REGION, Slabs, Source, immovable};

use super::full_memory::HUGE;
use super::os;

pub(crate) static SLABS: Slabs<Regions> = Slabs::new(Regions);

/// The kernel gives out no higher address unless it is asked to.
const ADDRESSES: usize = 1 << 48;

/// A bit for each [`REGION`] of the address space that belongs to the slabs. Only a page or two of it are ever touched.
static OWNED: [AtomicU64; ADDRESSES / REGION / 64] = [const { AtomicU64::new(0) }; _];

/// From this size on, a zeroed block takes no memory until it is written.
const LAZY_ZEROS_FROM: usize = 1 << 20;

#[inline]
pub(super) fn contains(address: usize) -> bool {
    let region = address % ADDRESSES / REGION;
    OWNED[region / 64].load(Relaxed) & 1 << (region % 64) != 0
}

fn toggle_owned(start: usize, len: usize) {
    for region in start / REGION..(start + len) / REGION {
        OWNED[region / 64].fetch_xor(1 << (region % 64), Relaxed);
    }
}

#[derive(Debug)]
pub(crate) struct Regions;

/// # Safety
///
/// The range is mapped, and is not used any more.
unsafe fn unmap(start: usize, len: usize) {
    // SAFETY: the caller says so. An empty range is an error without effect.
    unsafe { libc::munmap(ptr::with_exposed_provenance_mut(start), len) };
}

// SAFETY: each region is a mapping of its own, and is aligned to `REGION`.
unsafe impl Source for Regions {
    fn allocate(&self, len: usize) -> Option<usize> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: the mapping is new, and only its ends outside the region are removed.
        unsafe {
            let mapped = libc::mmap(ptr::null_mut(), len.checked_add(REGION)?, access, flags, -1, 0);
            if mapped == libc::MAP_FAILED {
                return None;
            }
            let start = mapped.expose_provenance();
            // The kernel maps downwards, so the upper end keeps regions adjacent.
            let region = (start + 1).next_multiple_of(REGION);
            unmap(start, region - start);
            unmap(region + len, start + REGION - region);
            // A collapse turns huge pages on for a moment, during which a fault here would take 2 MiB.
            let advice =
                if super::huge_pages::are_wanted() { os::MADV_HUGEPAGE } else { os::MADV_NOHUGEPAGE };
            if let Some(advice) = advice {
                libc::madvise(ptr::with_exposed_provenance_mut(region), len, advice);
            }
            toggle_owned(region, len);
            Some(region)
        }
    }

    unsafe fn free(&self, region: usize, len: usize) {
        toggle_owned(region, len);
        // SAFETY: the caller returns a region that it got from here.
        unsafe { unmap(region, len) }
    }

    fn page_size(&self) -> usize {
        rustix::param::page_size()
    }

    unsafe fn release(&self, start: usize, len: usize) {
        let page = self.page_size();
        let first = start.next_multiple_of(page);
        let len = ((start + len) / page * page).saturating_sub(first);
        let first = ptr::with_exposed_provenance_mut::<u8>(first);
        // SAFETY: the pages lie within the range, which holds nothing of value. The advice fails for locked memory.
        unsafe {
            // The kernel keeps all of a huge page that is freed in part. It splits one of which a part is advised to be cold.
            if let Some(cold) = os::MADV_COLD
                && len > 0
            {
                let last = first.add(len - page);
                libc::madvise(first.cast(), page, cold);
                if first.addr() / HUGE != last.addr() / HUGE {
                    libc::madvise(last.cast(), page, cold);
                }
            }
            if libc::madvise(first.cast(), len, libc::MADV_DONTNEED) != 0 {
                first.write_bytes(0, len);
            }
        }
    }
}

/// Whether the address space has room for a block of that size.
pub(super) fn can_provide(bytes: usize) -> bool {
    let Some(len) = bytes.checked_next_multiple_of(REGION) else { return false };
    // SAFETY: the region was just allocated.
    retry(|| Regions.allocate(len)).inspect(|&region| unsafe { Regions.free(region, len) }).is_some()
}

/// Idle pages keep their regions, which count towards `ulimit -v`.
fn retry<T>(attempt: impl Fn() -> Option<T>) -> Option<T> {
    immovable(|| {
        attempt().or_else(|| {
            SLABS.release_idle(0);
            attempt()
        })
    })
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
pub(crate) fn flush_cache() {
    CACHE.with_borrow_mut(OwnCache::flush);
}

/// For the thread that compacts, which would otherwise move each entry into the block of the one before.
pub(super) fn disable_cache() {
    drop(CACHE.replace(OwnCache(None)));
}

/// A thread that is ending has no cache any more.
#[inline]
fn with_cache<R>(work: impl Fn(Option<&mut Cache>) -> R) -> R {
    immovable(|| CACHE.try_with(|own| work(own.borrow_mut().0.as_mut())).unwrap_or_else(|_| work(None)))
}

#[inline]
pub(super) fn allocate(size: usize) -> Option<NonNull<u8>> {
    if size <= BLOCK_MAX {
        return with_cache(|cache| SLABS.allocate(size, cache));
    }
    retry(|| SLABS.allocate_large(size)).map(|(block, _)| block)
}

/// For a size above [`BLOCK_MAX`].
pub(super) fn allocate_zeroed(size: usize) -> Option<NonNull<u8>> {
    let (block, content) = retry(|| SLABS.allocate_large(size))?;
    let release_zeroes = cfg!(target_os = "linux");
    let len = size.next_multiple_of(PAGE);
    let page = Regions.page_size();
    // SAFETY: the block is new, and has whole pages.
    unsafe {
        match content {
            Content::Fresh if release_zeroes && page == PAGE => {}
            Content::Fresh | Content::Reused if release_zeroes && size >= LAZY_ZEROS_FROM.max(page) => {
                Regions.release(block.addr().get(), len);
                // Larger system pages may be shared with the neighbouring blocks, and then keep their bytes.
                let edge = page - PAGE;
                block.write_bytes(0, edge);
                block.add(len - edge).write_bytes(0, edge);
            }
            Content::Fresh | Content::Reused => block.write_bytes(0, size),
        }
    }
    Some(block)
}

/// # Safety
///
/// The block came from here with that size, and is not used any more.
#[inline]
pub(super) unsafe fn free(block: NonNull<u8>, size: usize) {
    // SAFETY: the caller says so, and the cache serves only `SLABS`.
    unsafe {
        if size <= BLOCK_MAX {
            with_cache(|cache| SLABS.free(block, size, cache));
        } else {
            immovable(|| SLABS.free_large(block, size));
        }
    }
}

/// # Safety
///
/// As for [`free`], unless the result is `None`. Both sizes are above [`BLOCK_MAX`].
pub(super) unsafe fn resize(block: NonNull<u8>, size: usize, new_size: usize) -> Option<NonNull<u8>> {
    // SAFETY: the caller says so.
    retry(|| unsafe { SLABS.resize_large(block, size, new_size) })
}
