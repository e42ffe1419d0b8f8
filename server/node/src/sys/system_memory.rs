//! How much more memory the process can get before the system refuses it or kills the process.
//!
//! The ceiling is the lowest of the machine's memory, the cgroup's limit and the resource limits, less a reserve for what the
//! allocator does not count. It holds with or without `memory-limit`.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use nuthatch_budget::LARGE;
use nuthatch_config::SystemMemory;
use rustix::process::{Resource, getrlimit};

use super::{allocator, slabs};

/// Address space taken by code, stacks and the allocator's unused reservations.
const MAPPINGS: u64 = 768 << 20;

#[derive(Debug)]
pub(super) struct System {
    /// 0 until it is first needed.
    ceiling: AtomicU64,
    /// The resource limit from which it was computed.
    address_space: AtomicU64,
}

impl System {
    pub(super) const fn new() -> Self {
        Self { ceiling: AtomicU64::new(0), address_space: AtomicU64::new(u64::MAX) }
    }

    /// Takes over the system's limits as they are now.
    #[cold]
    pub(super) fn follow(&self, system: SystemMemory) {
        let address_space = address_space();
        self.address_space.store(address_space.unwrap_or(u64::MAX), Relaxed);
        self.ceiling.store(ceiling(system, address_space), Relaxed);
    }

    /// How many more bytes this thread may allocate.
    pub(super) fn available(&self) -> usize {
        if self.ceiling.load(Relaxed) == 0 {
            self.follow(SystemMemory::read());
        }
        let by_others = allocator::reserved().saturating_sub(allocator::own_reserved() as u64);
        self.ceiling.load(Relaxed).saturating_sub(by_others + allocator::allocated()) as usize
    }

    /// Whether it may allocate a large block. The limits can be raised while the process runs.
    pub(super) fn has(&self, bytes: usize) -> bool {
        let address_space = address_space();
        if bytes > self.available() || address_space.unwrap_or(u64::MAX) != self.address_space.load(Relaxed) {
            self.follow(SystemMemory::read());
        }
        bytes <= self.available() && (address_space.is_none() || slabs::can_provide(bytes))
    }

    /// Whether work that allocates in many small steps must stop.
    pub(super) fn is_exhausted(&self) -> bool {
        // Fragmentation can use up the address space before the ceiling is reached. Finding that out costs system calls.
        let is_tight = (self.available() as u64) < self.ceiling.load(Relaxed) / 2
            && self.address_space.load(Relaxed) != u64::MAX;
        (self.available() < LARGE && !self.has(LARGE)) || (is_tight && !slabs::can_provide(64 * LARGE))
    }
}

fn address_space() -> Option<u64> {
    [Resource::As, Resource::Data].into_iter().filter_map(|resource| getrlimit(resource).current).min()
}

fn ceiling(system: SystemMemory, address_space: Option<u64>) -> u64 {
    let machine = system.physical.map(|physical| physical + system.swap);
    let physical = system.cgroup.into_iter().chain(machine).map(|limit| limit - limit / 16);
    let mapped = address_space.map(|limit| limit - MAPPINGS.clamp(limit / 8, limit / 2));
    physical.chain(mapped).min().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_sets_the_ceiling() {
        let megabytes = |cgroup, address_space| {
            ceiling(SystemMemory { physical: Some(15 << 30), swap: 1 << 30, cgroup }, address_space) >> 20
        };
        assert_eq!(megabytes(None, None), 15 * 1024);
        assert_eq!(megabytes(Some(1 << 30), None), 960);
        assert_eq!(megabytes(None, Some(2 << 30)), 1280);
        assert_eq!(ceiling(SystemMemory { physical: None, swap: 0, cgroup: None }, None), u64::MAX);
    }
}
