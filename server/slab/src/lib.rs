//! A slab allocator for blocks that their owner can move. Only Nuthatch's own crates use it, and any release may change it.
//!
//! A slab has [`SLAB`] bytes, and holds blocks of one size class. An empty slab can serve any class, so a full cache whose sizes
//! change reuses its memory without a page fault. Slabs count their blocks, which tells [`Slabs::begin_drain`] where the holes are.
//!
//! All threads share the slabs, so partly filled slabs do not multiply with the threads. A thread's [`Cache`] keeps a few small
//! blocks, which saves most of the locking.
#![doc(hidden)]

mod class;
mod slabs;

pub use class::{BLOCK_MAX, SLAB, block_size};
pub use slabs::{Cache, Slabs, Source, Stats};
