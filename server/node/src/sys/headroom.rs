//! How much more memory the process can get before the system refuses it or kills the process.
//!
//! `maxmemory` bounds the data between commands. This bounds what one request allocates on top of it. The ceiling is the lowest
//! of the machine's memory, the cgroup's limit and the resource limits, less a reserve for what the allocator does not count.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use nuthatch_config::SystemMemory;
use rustix::process::{Resource, getrlimit};

use super::allocator;

/// Smaller allocations are always admitted; the reserve covers them.
pub(crate) const LARGE: usize = 1 << 20;

/// Address space taken by code, stacks and the allocator's unused reservations.
const MAPPINGS: u64 = 768 << 20;

/// 0 until it is first needed.
static CEILING: AtomicU64 = AtomicU64::new(0);

/// How many more bytes may be allocated.
pub(crate) fn available() -> usize {
    if CEILING.load(Relaxed) == 0 {
        refresh();
    }
    usize::try_from(CEILING.load(Relaxed).saturating_sub(allocator::allocated())).unwrap_or(usize::MAX)
}

/// Whether a block of that size may be allocated now.
pub(crate) fn can_allocate(bytes: usize) -> bool {
    // Free address space may be fragmented, which only the allocator knows.
    bytes < LARGE || (fits(bytes) && (address_space().is_none() || allocator::can_provide(bytes)))
}

/// Whether a script or transaction must stop storing data, with a command of `bytes` to run next.
pub(crate) fn is_exhausted(bytes: usize) -> bool {
    // Fragmentation can use up the address space before the ceiling is reached. Asking the allocator costs a system call.
    let is_tight = || (available() as u64) < CEILING.load(Relaxed) / 2 && address_space().is_some();
    !fits(LARGE + bytes) || (is_tight() && !allocator::can_provide(64 * LARGE + 2 * bytes))
}

fn fits(bytes: usize) -> bool {
    if bytes > available() {
        // A container's limit can be raised while it runs.
        refresh();
    }
    bytes <= available()
}

#[cold]
fn refresh() {
    CEILING.store(ceiling(SystemMemory::read(), address_space()), Relaxed);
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
