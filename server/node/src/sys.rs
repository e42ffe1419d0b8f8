//! The process and the operating system: allocator, memory accounting, clocks, resource limits and test hooks.
//!
//! The lowest layer. It knows nothing of clients, commands or other nodes.

pub(crate) mod activity;
pub(crate) mod allocator;
pub(crate) mod background;
mod before_main;
pub(crate) mod clock;
pub(crate) mod compression;
pub(crate) mod daemon;
pub(crate) mod data_clock;
pub(crate) mod defrag;
pub(crate) mod duty_cycle;
pub(crate) mod failpoints;
pub(crate) mod freeing;
mod full_memory;
pub(crate) mod headroom;
pub(crate) mod huge_pages;
pub(crate) mod limits;
mod mappings;
pub(crate) mod memory;
pub(crate) mod mutation;
pub(crate) mod os;
pub(crate) mod panics;
pub(crate) mod polling;
pub(crate) mod reclaim;
pub(crate) mod slabs;
pub(crate) mod supervisor;
mod system_memory;
pub(crate) mod tasks;
pub(crate) mod timer;
pub(crate) mod workers;

/// The commit or other name of this build, from `build.rs`.
pub(crate) const BUILD: &str = env!("NUTHATCH_BUILD_NAME");
