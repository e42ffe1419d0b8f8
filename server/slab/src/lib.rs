//! A slab allocator for blocks that their owner can move.
//!
//! A slab has [`SLAB`] bytes, and holds blocks of one size class. An empty slab can serve any class, so a full cache whose sizes
//! change reuses its memory without a page fault. Slabs count their blocks, which tells [`Slabs::drain_next`] where the holes are.
//!
//! All threads share the slabs, so partly filled slabs do not multiply with the threads. A thread's [`Cache`] keeps a few small
//! blocks, which saves most of the locking.
//!
//! A block above [`BLOCK_MAX`] gets whole pages instead, so freeing it leaves no hole.

mod class;
mod pages;
mod placement;
mod slabs;

pub use class::{ALIGN_MAX, BLOCK_MAX, PAGE, SLAB, block_size, usable_size};
pub use pages::{Content, REGION, Source};
pub use placement::{immovable, is_movable, movable};
pub use slabs::{Cache, Drain, Draining, Slabs, Stats};

/// The locks here are the standard library's, because `parking_lot` allocates when a thread first waits.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
