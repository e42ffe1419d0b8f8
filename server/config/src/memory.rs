//! `memory-limit`, and the memory that the machine and the cgroup have for the process.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use crate::options::FromValue;

/// `memory-limit auto` leaves this part of the cgroup's limit to the kernel, for files being written and for bursts in sockets.
const KERNEL_SHARE: u64 = 32;

/// `memory-limit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryLimit {
    /// That of the cgroup, as it changes.
    Auto,
    /// So many.
    Bytes(u64),
    /// No limit.
    None,
}

impl MemoryLimit {
    /// The limit in bytes, if there is one.
    pub fn bytes(self, system: SystemMemory) -> Option<u64> {
        match self {
            Self::Auto => {
                // Without a limit, cgroup v1 shows a huge number. Under lxcfs and gVisor, the limit is also the machine's size.
                let cgroup = system.cgroup.filter(|&limit| limit <= system.physical.unwrap_or(1 << 60))?;
                Some(cgroup - cgroup / KERNEL_SHARE)
            }
            Self::Bytes(bytes) => Some(bytes),
            Self::None => None,
        }
    }
}

impl FromValue for MemoryLimit {
    fn from_value(text: &str) -> Self {
        match text {
            "auto" => Self::Auto,
            "0" => Self::None,
            _ => Self::Bytes(u64::from_value(text)),
        }
    }
}

/// The memory that the system has for this process, in bytes. What cannot be read is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SystemMemory {
    /// The machine's physical memory.
    pub physical: Option<u64>,
    /// Its swap space.
    pub swap: u64,
    /// The lowest limit of the process's cgroup and its ancestors.
    pub cgroup: Option<u64>,
}

impl SystemMemory {
    /// As it is now: a container's limit can change while it runs. What can no longer be read keeps its last value.
    pub fn read() -> Self {
        Reading::current().memory
    }

    /// The most that the process can keep resident.
    pub fn limit(self) -> Option<u64> {
        // Without a limit, cgroup v1 shows a huge number.
        self.physical.map(|physical| physical.min(self.cgroup.unwrap_or(u64::MAX)))
    }
}

/// The system's memory, and where its limit is set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reading {
    /// The figures.
    pub memory: SystemMemory,
    /// The file with [`SystemMemory::cgroup`].
    pub limit_file: Option<PathBuf>,
}

impl Reading {
    const NONE: Self =
        Self { memory: SystemMemory { physical: None, swap: 0, cgroup: None }, limit_file: None };

    /// See [`SystemMemory::read`].
    pub fn current() -> Self {
        static LAST: Mutex<Reading> = Mutex::new(Reading::NONE);
        let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
        *last = last.next(|path| fs::read_to_string(path).unwrap_or_default());
        last.clone()
    }

    /// `read` returns nothing for a file that it cannot read.
    fn next(&self, read: impl Fn(&Path) -> String) -> Self {
        let meminfo = read(Path::new("/proc/meminfo"));
        let bytes =
            |name| Some(meminfo.split_once(name)?.1.split_whitespace().next()?.parse::<u64>().ok()? * 1024);
        let memberships = read(Path::new("/proc/self/cgroup"));
        let files = if memberships.is_empty() {
            Vec::from_iter(self.limit_file.clone())
        } else {
            cgroup_limit_files(&memberships)
        };
        // The innermost statistics have the limits of all ancestors, and those of a large group are slow to read.
        let mut has_statistics = false;
        let mut limit = |file: &PathBuf| {
            let is_statistics = file.ends_with("memory.stat");
            if is_statistics && has_statistics {
                return None;
            }
            let text = read(file);
            has_statistics |= is_statistics && !text.is_empty();
            if text.is_empty() && self.limit_file.as_ref() == Some(file) {
                return self.memory.cgroup;
            }
            // In cgroup v1 a container cannot see its parent, whose limit appears only here.
            let inherited = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
            inherited.unwrap_or(&text).trim().parse().ok()
        };
        let limits = Vec::from_iter(files.into_iter().filter_map(|file| Some((limit(&file)?, file))));
        // Of equal limits, the outermost cgroup's is reached first.
        let (cgroup, limit_file) = limits.into_iter().rev().min_by_key(|&(limit, _)| limit).unzip();
        let memory = SystemMemory {
            physical: bytes("MemTotal:").or(self.memory.physical),
            swap: bytes("SwapTotal:").unwrap_or(self.memory.swap),
            cgroup,
        };
        Self { memory, limit_file }
    }
}

/// What a cgroup is charged, and the kernel cannot reclaim. Page cache is left out: it always fills the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CgroupUsage {
    /// The anonymous memory of all its processes.
    pub anonymous: u64,
    /// Sockets, other kernel memory, and files in memory.
    pub other: u64,
}

impl CgroupUsage {
    /// The directory of the cgroup that sets [`SystemMemory::cgroup`].
    pub fn directory() -> Option<PathBuf> {
        Reading::current().limit_file?.parent().map(Path::to_owned)
    }

    /// As it is now. What cannot be read is 0.
    pub fn read(directory: &Path) -> Self {
        Self::parse(&fs::read_to_string(directory.join("memory.stat")).unwrap_or_default())
    }

    fn parse(stat: &str) -> Self {
        let field = |name| {
            stat.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse::<u64>().ok())
        };
        let sum = |names: &[&'static str]| {
            names.iter().filter_map(|&name| field(name)).fold(0, u64::saturating_add)
        };
        if let Some(anonymous) = field("total_rss") {
            // Cgroup v1 has a separate limit for sockets, and does not say how much kernel memory is reclaimable. Page tables are not.
            return Self { anonymous, other: sum(&["total_shmem"]).saturating_add(anonymous / 512) };
        }
        let kernel = match field("kernel") {
            Some(kernel) => kernel.saturating_sub(sum(&["slab_reclaimable"])),
            // Before Linux 5.18.
            None => sum(&["kernel_stack", "pagetables", "percpu", "slab_unreclaimable"]),
        };
        Self { anonymous: sum(&["anon"]), other: kernel.saturating_add(sum(&["sock", "shmem"])) }
    }
}

/// The files with the memory limits of the process's cgroup and its ancestors, in cgroup v2 or v1.
fn cgroup_limit_files(memberships: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in memberships.lines() {
        let (root, group, names): (_, _, &[_]) =
            match line.split_once(':').and_then(|(_, rest)| rest.split_once(":/")) {
                Some(("", group)) => ("/sys/fs/cgroup", group, &["memory.max", "memory.high"]),
                Some(("memory", group)) => {
                    ("/sys/fs/cgroup/memory", group, &["memory.stat", "memory.limit_in_bytes"])
                }
                _ => continue,
            };
        for group in Path::new(group).ancestors() {
            files.extend(names.iter().map(|name| Path::new(root).join(group).join(name)));
        }
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cgroup_uses_what_the_kernel_cannot_reclaim() {
        for (stat, anonymous, other) in [
            (
                "anon_thp 7\nanon 1000\nfile 9000\nkernel_stack 5\nkernel 300\nsock 20\nshmem 1\nslab_reclaimable 100\n",
                1000,
                221,
            ),
            ("anon 1000\nkernel_stack 5\nsock 20\nslab_reclaimable 100\nslab_unreclaimable 40\n", 1000, 65),
            ("rss 1\ntotal_cache 9000\ntotal_rss 1024\ntotal_shmem 30\n", 1024, 32),
            ("anon x\nsock\n", 0, 0),
        ] {
            assert_eq!(CgroupUsage::parse(stat), CgroupUsage { anonymous, other }, "{stat}");
        }
    }

    #[test]
    fn the_lowest_limit_counts() {
        let megabytes = |memberships: &str| {
            let read = |path: &Path| match path.to_str().unwrap() {
                "/proc/meminfo" => "MemTotal: 15728640 kB\nSwapTotal: 1048576 kB\n",
                "/proc/self/cgroup" => memberships,
                "/sys/fs/cgroup/pod/memory.max" => "1073741824\n",
                "/sys/fs/cgroup/unit/memory.high" => "268435456\n",
                "/sys/fs/cgroup/memory/docker/memory.limit_in_bytes" => "536870912\n",
                "/sys/fs/cgroup/memory/task/memory.stat" => "rss 1\nhierarchical_memory_limit 134217728\n",
                "/sys/fs/cgroup/memory/memory.limit_in_bytes" => "9223372036854771712\n",
                _ => "max\n",
            };
            Reading::NONE.next(|path| read(path).to_owned()).memory.limit().map(|bytes| bytes >> 20)
        };
        assert_eq!(megabytes("0::/\n"), Some(15 * 1024));
        assert_eq!(megabytes("4:memory:/\n"), Some(15 * 1024));
        assert_eq!(megabytes("0::/pod/server\n"), Some(1024));
        assert_eq!(megabytes("0::/unit\n"), Some(256));
        assert_eq!(megabytes("5:cpu:/pod\n4:memory:/docker/1\n"), Some(512));
        assert_eq!(megabytes("4:memory:/task\n"), Some(128));
        assert_eq!(Reading::NONE.next(|_| String::new()).memory.limit(), None);
    }

    #[test]
    fn a_limit_stays_until_it_is_seen_to_change() {
        let next = |last: &Reading, memberships: &str, limit: &str| {
            last.next(|path| match path.to_str().unwrap() {
                "/proc/meminfo" if !memberships.is_empty() => "MemTotal: 1024 kB\n".to_owned(),
                "/proc/self/cgroup" => memberships.to_owned(),
                "/sys/fs/cgroup/pod/memory.max" => limit.to_owned(),
                _ => String::new(),
            })
        };
        let first = next(&Reading::NONE, "0::/pod\n", "1048576\n");
        assert_eq!(
            MemoryLimit::Auto.bytes(first.memory),
            Some(1_048_576 / 32 * 31),
            "it equals the machine's memory"
        );
        assert_eq!(next(&first, "0::/pod\n", ""), first);
        assert_eq!(next(&first, "", ""), first);
        assert_eq!(next(&first, "0::/pod\n", "max\n").memory.cgroup, None);
        assert_eq!(next(&first, "0::/other\n", "").memory.cgroup, None);
    }
}
