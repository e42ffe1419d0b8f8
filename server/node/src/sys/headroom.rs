//! How much more memory the process can get before the system refuses it or kills the process.
//!
//! `maxmemory` bounds the data between commands. This bounds what one request allocates on top of it. The ceiling is the lowest
//! of the machine's memory, the cgroup's limit and the resource limits, less a reserve for what the allocator does not count.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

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
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    CEILING.store(ceiling(read, address_space()), Relaxed);
}

fn address_space() -> Option<u64> {
    [Resource::As, Resource::Data].into_iter().filter_map(|resource| getrlimit(resource).current).min()
}

fn ceiling(read: impl Fn(&Path) -> String, address_space: Option<u64>) -> u64 {
    let meminfo = read(Path::new("/proc/meminfo"));
    let kilobytes = |name| meminfo.split_once(name)?.1.split_whitespace().next()?.parse::<u64>().ok();
    let machine = kilobytes("MemTotal:").map(|total| (total + kilobytes("SwapTotal:").unwrap_or(0)) * 1024);
    let files = cgroup_limit_files(&read(Path::new("/proc/self/cgroup")));
    let cgroups = files.iter().filter_map(|file| read(file).trim().parse().ok());
    let physical = cgroups.chain(machine).map(|limit| limit - limit / 16);
    let mapped = address_space.map(|limit| limit - MAPPINGS.clamp(limit / 8, limit / 2));
    physical.chain(mapped).min().unwrap_or(u64::MAX)
}

/// The files with the memory limits of the process's cgroup and its ancestors, in cgroup v2 or v1.
fn cgroup_limit_files(memberships: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in memberships.lines() {
        let (root, group, file) = match line.split_once(':').and_then(|(_, rest)| rest.split_once(":/")) {
            Some(("", group)) => ("/sys/fs/cgroup", group, "memory.max"),
            Some(("memory", group)) => ("/sys/fs/cgroup/memory", group, "memory.limit_in_bytes"),
            _ => continue,
        };
        files.extend(Path::new(group).ancestors().map(|group| Path::new(root).join(group).join(file)));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_sets_the_ceiling() {
        let megabytes = |memberships: &str, address_space| {
            let read = |path: &Path| match path.to_str().unwrap() {
                "/proc/meminfo" => "MemTotal: 15728640 kB\nSwapTotal: 1048576 kB\n",
                "/proc/self/cgroup" => memberships,
                "/sys/fs/cgroup/pod/memory.max" => "1073741824\n",
                "/sys/fs/cgroup/memory/memory.limit_in_bytes" => "536870912\n",
                _ => "max\n",
            };
            ceiling(|path| read(path).to_owned(), address_space) >> 20
        };
        assert_eq!(megabytes("0::/\n", None), 15 * 1024);
        assert_eq!(megabytes("0::/pod/server\n", None), 960);
        assert_eq!(megabytes("5:cpu:/pod\n4:memory:/docker/1\n", None), 480);
        assert_eq!(megabytes("", Some(2 << 30)), 1280);
        assert_eq!(ceiling(|_| String::new(), None), u64::MAX);
    }
}
