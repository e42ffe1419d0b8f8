//! How much more memory the process can get before the system refuses it or kills the process.
//!
//! `maxmemory` bounds the data between commands. This bounds what one request allocates on top of it. The ceiling is the lowest
//! of the machine's memory, the cgroup's limit and the resource limits, less a reserve for what the allocator does not count.
//! Under `memory-limit` a request must also fit the [`plan`], which a refused request asks for more.
//!
//! A thread reserves a large amount before it allocates, so that two threads never count on the same free memory.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use nuthatch_config::SystemMemory;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};

use super::allocator;
use super::memory::plan;

/// Smaller allocations are always admitted; the reserve covers them.
pub(crate) const LARGE: usize = 1 << 20;

/// Address space taken by code, stacks and the allocator's unused reservations.
const MAPPINGS: u64 = 768 << 20;

/// 0 until it is first needed.
static CEILING: AtomicU64 = AtomicU64::new(0);
/// The resource limit from which it was computed.
static ADDRESS_SPACE: AtomicU64 = AtomicU64::new(u64::MAX);

thread_local! {
    /// Whether the controller is making room for the last reservation that this thread was refused.
    static IS_PENDING: Cell<bool> = const { Cell::new(false) };
}

/// Whether a refusal since the last call is worth another attempt after a wait.
#[inline]
pub(crate) fn take_pending() -> bool {
    IS_PENDING.take()
}

/// How many more bytes may be allocated.
pub(crate) fn available() -> usize {
    available_in_system().min(usize::try_from(plan::available()).unwrap_or(usize::MAX))
}

/// The same without regard to `memory-limit`.
pub(crate) fn available_in_system() -> usize {
    if CEILING.load(Relaxed) == 0 {
        follow(SystemMemory::read());
    }
    let taken = allocator::reserved_by_others().saturating_add(allocator::allocated());
    usize::try_from(CEILING.load(Relaxed).saturating_sub(taken)).unwrap_or(usize::MAX)
}

/// Whether a client's buffers may grow to an `estimate` that allows for their doubling.
pub(crate) fn can_buffer(estimate: usize) -> bool {
    if estimate <= LARGE || estimate <= available() {
        return true;
    }
    // The untouched half of a buffer is not resident, so the node has some time to evict.
    plan::ask_for_reply(estimate as u64) && estimate <= available_in_system() && estimate / 2 <= available()
}

/// The same for a message that is copied on its way. One that is not large is exempt from `memory-limit`, as on the data port.
pub(crate) fn can_buffer_copies(len: usize, copies: usize) -> bool {
    let estimate = len.saturating_mul(copies);
    can_buffer(estimate) || (len < LARGE && estimate <= available_in_system())
}

/// Whether this thread may allocate so many bytes. If so, they are reserved until it has, or until [`release`].
///
/// A thread's reservations overlap: the largest counts.
#[inline]
pub(crate) fn can_allocate(bytes: usize) -> bool {
    bytes < LARGE || reserve_large(bytes, available)
}

/// The same for a primary's data or a file's, which `memory-limit` must not refuse.
pub(crate) fn can_apply(bytes: usize) -> bool {
    bytes < LARGE || reserve_large(bytes, available_in_system)
}

#[cold]
fn reserve_large(bytes: usize, available: fn() -> usize) -> bool {
    static ADMISSION: Mutex<()> = Mutex::new(());
    let _one = ADMISSION.lock();
    if plan::process_limit().is_some() {
        plan::measure();
    }
    let address_space = address_space();
    if address_space.unwrap_or(u64::MAX) != ADDRESS_SPACE.load(Relaxed) {
        follow(SystemMemory::read());
    }
    // Free address space may be fragmented, which only the allocator knows.
    let is_admitted = fits(bytes, available) && (address_space.is_none() || allocator::can_provide(bytes));
    if is_admitted {
        allocator::set_own_reserved(bytes.max(allocator::own_reserved()));
    } else {
        IS_PENDING.set(plan::available() < bytes as u64 && plan::ask_for_reply(bytes as u64));
    }
    is_admitted
}

/// Ends this thread's reservations. Every batch of commands ends with it.
#[inline]
pub(crate) fn release() {
    drop(Scope(0));
}

/// When dropped, ends the reservations made since [`scope`]. For code outside a batch; not to be held across an await.
#[derive(Debug)]
pub(crate) struct Scope(usize);

#[inline]
pub(crate) fn scope() -> Scope {
    Scope(allocator::own_reserved())
}

impl Drop for Scope {
    #[inline]
    fn drop(&mut self) {
        if allocator::own_reserved() > self.0 {
            allocator::set_own_reserved(self.0);
        }
    }
}

/// Whether a script or transaction must stop storing data, if its next command needs `bytes`. Otherwise reserves them.
pub(crate) fn is_exhausted(bytes: usize) -> bool {
    plan::measure_if_due();
    if !fits(LARGE + bytes, available) {
        plan::ask_for_scripts();
        return true;
    }
    !can_allocate(bytes) || is_system_exhausted(bytes)
}

/// The same without regard to `memory-limit`, and without a reservation.
pub(crate) fn is_system_exhausted(bytes: usize) -> bool {
    // Fragmentation can use up the address space before the ceiling is reached. Asking the allocator costs a system call.
    let is_tight = || (available_in_system() as u64) < CEILING.load(Relaxed) / 2 && address_space().is_some();
    !fits(LARGE + bytes, available_in_system) || (is_tight() && !allocator::can_provide(64 * LARGE + bytes))
}

fn fits(bytes: usize, available: fn() -> usize) -> bool {
    if bytes > available_in_system() {
        // A container's limit can be raised while it runs.
        follow(SystemMemory::read());
    }
    bytes <= available()
}

/// Takes over the system's limits as they are now.
#[cold]
pub(super) fn follow(system: SystemMemory) {
    let address_space = address_space();
    ADDRESS_SPACE.store(address_space.unwrap_or(u64::MAX), Relaxed);
    CEILING.store(ceiling(system, address_space), Relaxed);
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
