//! How much memory the node has allocated, and whether that leaves room for more data.
//!
//! Used memory is what the allocator has given out and not got back: data, what clients have sent and not been answered,
//! and the node's own. It is read from one counter, so that a command may ask. The highest is noted by whoever samples, ten
//! times a second, so a short peak may be missed.
//!
//! The [`BUDGET`] decides what becomes of a node near a limit. Like the allocator's count, it belongs to the process.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::Thread;

use bytes::Bytes;
use nuthatch_budget::{Account, Budget, Process, Share, UNLIMITED};
use nuthatch_config::{MemoryRules, Settings};
use nuthatch_engine::Engine;
use nuthatch_lua::Scripts;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::allocator::{self, allocated, unpublished};
use super::slabs::SLABS;
use super::system_memory::System;

pub(crate) static BUDGET: Budget<Host> = Budget::new(Host {
    system: System::new(),
    reclaimer: Mutex::new(None),
    stepped: Notify::const_new(),
    eviction_due: Notify::const_new(),
});

pub(crate) type Reservation = nuthatch_budget::Reservation<'static, Host>;

/// This process, as the budget sees it.
#[derive(Debug)]
pub(crate) struct Host {
    pub(super) system: System,
    /// The thread that steps the controller.
    pub(super) reclaimer: Mutex<Option<Thread>>,
    pub(crate) stepped: Notify,
    pub(crate) eviction_due: Notify,
}

impl Process for Host {
    #[inline]
    fn allocated(&self) -> u64 {
        allocated()
    }

    #[inline]
    fn exempt(&self) -> u64 {
        let engine = nuthatch_engine::orphaned_bytes()
            + nuthatch_engine::snapshot_bytes()
            + nuthatch_engine::codec_bytes();
        engine as u64 + allocator::exempt_bytes()
    }

    #[inline]
    fn committed(&self) -> u64 {
        SLABS.committed()
    }

    #[inline]
    fn promised(&self) -> u64 {
        allocator::reserved()
    }

    fn resident(&self) -> u64 {
        // A busy thread passes here often, and its cached blocks would hold up a compaction.
        allocator::collect();
        anonymous()
    }

    #[inline]
    fn take_turnover(&self, bytes: u64) -> bool {
        allocator::take_turnover(bytes as usize)
    }

    fn wake(&self) {
        wake();
    }
}

/// Has the controller take its next step soon.
pub(crate) fn wake() {
    if let Some(thread) = &*BUDGET.process.reclaimer.lock() {
        thread.unpark();
    }
}

/// The most memory that was used.
#[derive(Debug, Default)]
pub(crate) struct Peak {
    bytes: AtomicU64,
    unix_time: AtomicU64,
}

impl Peak {
    /// What is used now, and the most that was, this included.
    pub(crate) fn sample(&self) -> (u64, u64) {
        let used = used();
        let before = self.bytes.fetch_max(used, Relaxed);
        if used > before {
            self.unix_time.store(super::clock::wall().as_secs(), Relaxed);
        }
        (used, before.max(used))
    }

    pub(crate) fn unix_time(&self) -> u64 {
        self.unix_time.load(Relaxed)
    }
}

/// Counts a buffer, so that it is not taken for data.
#[derive(Debug, Default)]
pub(crate) struct Exempt(u64);

impl Exempt {
    /// Before they are allocated.
    pub(crate) fn new(bytes: usize) -> Self {
        BUDGET.replace(Account::Buffers, 0, bytes as u64);
        Self(bytes as u64)
    }

    pub(crate) fn resize(&mut self, bytes: usize) {
        if self.0 != bytes as u64 {
            BUDGET.replace(Account::Buffers, self.0, bytes as u64);
            self.0 = bytes as u64;
        }
    }
}

impl Drop for Exempt {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl Exempt {
    /// Keeps the exemption until the last reference to `buffer` is dropped.
    pub(crate) fn attach_to(self, buffer: Vec<u8>) -> Bytes {
        Bytes::from_owner(ExemptBuffer { buffer, _exempt: self })
    }
}

struct ExemptBuffer {
    buffer: Vec<u8>,
    _exempt: Exempt,
}

impl AsRef<[u8]> for ExemptBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

/// Keeps the cached EVAL texts within their share, and exempts them and the interpreters' heaps.
pub(crate) fn account_scripts(scripts: &Scripts) {
    scripts.shrink_to(BUDGET.share(Share::Scripts));
    BUDGET.set(Account::Scripts, scripts.bounded_bytes());
}

/// How many bytes are used.
pub(crate) fn used() -> u64 {
    allocated()
}

/// The bytes of Raft messages that wait to be sent.
pub(crate) static LINKS: AtomicU64 = AtomicU64::new(0);

/// Resident bytes of the process; 0 if that cannot be read.
pub(crate) fn resident() -> u64 {
    Statm::read().resident
}

/// The resident bytes that `memory-limit` bounds. The rest are clean pages of the program, which the kernel can reclaim.
pub(crate) fn anonymous() -> u64 {
    Statm::read().anonymous()
}

/// One reading of `/proc/self/statm`, in bytes. What cannot be read is 0.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Statm {
    /// The size of the address space.
    pub(crate) mapped: u64,
    pub(crate) resident: u64,
    /// The part of that which maps files.
    files: u64,
}

impl Statm {
    pub(crate) fn read() -> Self {
        // Writers near `memory-limit` measure often, so the file stays open.
        static FILE: LazyLock<Option<File>> = LazyLock::new(|| File::open("/proc/self/statm").ok());
        let mut line = [0; 128];
        let len = FILE.as_ref().and_then(|file| file.read_at(&mut line, 0).ok()).unwrap_or(0);
        let mut columns = str::from_utf8(&line[..len]).unwrap_or_default().split(' ');
        let mut next = || {
            let pages = columns.next().and_then(|pages| pages.parse::<u64>().ok());
            pages.unwrap_or(0) * rustix::param::page_size() as u64
        };
        Self { mapped: next(), resident: next(), files: next() }
    }

    pub(crate) fn anonymous(self) -> u64 {
        self.resident.saturating_sub(self.files)
    }
}

/// Where the resident memory is, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Parts {
    /// What counts towards the limit.
    pub(crate) data: u64,
    pub(crate) backlog: u64,
    pub(crate) buffers: u64,
    /// Empty slabs, and those that compaction would empty.
    pub(crate) reclaimable: u64,
    /// The rest, such as stacks, rounding and other holes.
    pub(crate) overhead: u64,
}

impl Parts {
    pub(crate) fn of(used: u64, resident: u64) -> Self {
        let slabs = SLABS.stats();
        let exempt = (BUDGET.backlog() + BUDGET.buffers()).min(used);
        let backlog = BUDGET.backlog().min(exempt);
        let reclaimable = slabs.idle + slabs.sparse;
        let overhead = resident.saturating_sub(used + reclaimable);
        Self { data: used - exempt, backlog, buffers: exempt - backlog, reclaimable, overhead }
    }
}

/// The most that `maxmemory` lets be used with slots that come; 0: there is no such limit.
pub(crate) fn limit_for_slots(settings: &Settings) -> u64 {
    settings.maxmemory - Share::BesideSlots.of(settings.maxmemory)
}

/// The lower of that and the same part of what `memory-limit` leaves now.
pub(crate) fn current_limit_for_slots(configured: u64) -> Option<u64> {
    let process = Some(BUDGET.data_limit(0))
        .filter(|&limit| limit != UNLIMITED)
        .map(|limit| limit - Share::BesideSlots.of(limit));
    process.into_iter().chain((configured > 0).then_some(configured)).min()
}

/// Whether more is used than may be.
pub(crate) fn is_over_limit(settings: &Settings) -> bool {
    BUDGET.is_above_limit(settings.maxmemory, 0)
}

/// Like [`is_over_limit`], but with what this thread has yet to add to the count. That rises in steps of hundreds of small
/// keys, and evicting a whole step at once would delay requests.
#[inline]
pub(crate) fn is_eviction_due(settings: &Settings) -> bool {
    BUDGET.is_above_limit(settings.maxmemory, unpublished())
}

/// The databases that evict and are above their reservation, and by how much.
pub(crate) fn borrowers(rules: &MemoryRules, engine: &Engine) -> impl Iterator<Item = (usize, u64)> {
    let all = rules.databases.iter().enumerate();
    all.filter(|(db, own)| rules.policy(Some(*db)).is_some() && engine.memory_exceeds(*db, own.reserved))
        .map(|(db, own)| (db, engine.estimate_memory(db).saturating_sub(own.reserved)))
}

/// For a database that cannot give borrowed memory back: what eviction cannot free, and the limit less the unused reservations.
pub(crate) fn unreserved_usage(
    rules: &MemoryRules,
    maxmemory: u64,
    engine: &Engine,
    db: usize,
) -> Option<(u64, u64)> {
    let own = rules.databases.get(db).filter(|own| rules.reserved > own.reserved)?;
    let limit = BUDGET.data_limit(maxmemory);
    if limit == UNLIMITED
        || rules.policy(Some(db)).is_some()
        || own.reserved > 0 && !engine.memory_exceeds(db, own.reserved)
    {
        return None;
    }
    let all = rules.databases.iter().enumerate();
    let unused: u64 = all.map(|(db, own)| own.reserved.saturating_sub(engine.estimate_memory(db))).sum();
    let kept = BUDGET.data().saturating_sub(borrowers(rules, engine).map(|(_, bytes)| bytes).sum());
    (unused > 0).then_some((kept, limit.saturating_sub(unused)))
}
