//! How much memory the node has allocated, and whether that leaves room for more data.
//!
//! Used memory is what the allocator has given out and not got back: data, what clients have sent and not been answered,
//! and the node's own. It is read from one counter, so that a command may ask. The highest is noted by whoever samples, ten
//! times a second, so a short peak may be missed.
//!
//! The [`controller`] decides what becomes of a node near a limit, and publishes that as the [`plan`].

pub(crate) mod controller;
pub(crate) mod plan;

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;
use nuthatch_config::{MemoryRules, Settings};
use nuthatch_engine::Engine;

use self::controller::UNLIMITED;
use super::allocator::{allocated, unpublished};
use super::headroom;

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

/// What is kept for replicas has limits of its own, and does not count towards that of data: else a node would evict its data
/// for a replica that is slow, and have the more to tell it.
static LOG: AtomicU64 = AtomicU64::new(0);
static FOLLOWERS: AtomicU64 = AtomicU64::new(0);
static STREAM: AtomicU64 = AtomicU64::new(0);

/// How far slots that come, or came in vain, may have taken the node over its limit. They go again for that, and no other key.
static ARRIVING: AtomicU64 = AtomicU64::new(0);

/// Slots that are not served here may take so many bytes.
pub(crate) fn note_arriving(bytes: u64) {
    ARRIVING.store(bytes, Relaxed);
}

/// Buffers of clients, and copies of long elements on their way to another shard: slots may be leaving for lack of memory.
static EXEMPT: AtomicU64 = AtomicU64::new(0);

/// Has so many bytes not count while it lives.
#[derive(Debug, Default)]
pub(crate) struct Exempt(u64);

impl Exempt {
    /// Before they are allocated.
    pub(crate) fn new(bytes: usize) -> Self {
        EXEMPT.fetch_add(bytes as u64, Relaxed);
        Self(bytes as u64)
    }

    pub(crate) fn resize(&mut self, bytes: usize) {
        if self.0 != bytes as u64 {
            EXEMPT.fetch_add((bytes as u64).wrapping_sub(self.0), Relaxed);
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

/// Lua heaps and cached EVAL texts, which have limits of their own.
static SCRIPTS: AtomicU64 = AtomicU64::new(0);

pub(crate) fn note_scripts(bytes: u64) {
    SCRIPTS.store(bytes, Relaxed);
}

/// What running commands were admitted for replies and temporary results. They may yet fail, so no key is evicted for it.
static WORKING: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// This thread's part of that.
    static OWN_WORKING: Cell<u64> = const { Cell::new(0) };
}

/// Whether the running command may allocate so many bytes. If so, they are exempt until [`release_working`].
pub(crate) fn admit_working(bytes: usize) -> bool {
    let fits = headroom::can_allocate(bytes);
    if fits && bytes >= headroom::LARGE {
        let more = (bytes as u64).saturating_sub(OWN_WORKING.get());
        OWN_WORKING.set(OWN_WORKING.get() + more);
        WORKING.fetch_add(more, Relaxed);
    }
    fits
}

/// This thread's commands are done: what they left counts from now on.
#[inline]
pub(crate) fn release_working() {
    if OWN_WORKING.get() > 0 {
        WORKING.fetch_sub(OWN_WORKING.take(), Relaxed);
    }
}

/// How many bytes are used.
pub(crate) fn used() -> u64 {
    allocated()
}

/// Resident bytes of the process; 0 if that cannot be read.
pub(crate) fn resident() -> u64 {
    statm(1)
}

/// The bytes of Raft messages that wait to be sent.
pub(crate) static LINKS: AtomicU64 = AtomicU64::new(0);

/// The part of the resident memory that maps files, mostly the program's code.
pub(crate) fn resident_files() -> u64 {
    statm(2)
}

fn statm(column: usize) -> u64 {
    // Writers near `memory-limit` measure often, so the file stays open.
    static STATM: LazyLock<Option<File>> = LazyLock::new(|| File::open("/proc/self/statm").ok());
    let mut line = [0; 128];
    let len = STATM.as_ref().and_then(|file| file.read_at(&mut line, 0).ok()).unwrap_or(0);
    let statm = str::from_utf8(&line[..len]).unwrap_or_default();
    let pages = statm.split(' ').nth(column).and_then(|pages| pages.parse::<u64>().ok());
    pages.unwrap_or(0) * rustix::param::page_size() as u64
}

/// The log of effects takes so many of them.
pub(crate) fn note_log(bytes: usize) {
    LOG.store(bytes as u64, Relaxed);
}

/// The backlog for Redis replicas takes so many, and what they will be sent after their snapshots so many more.
pub(crate) fn note_followers(backlog: usize, unsent: usize) {
    STREAM.store(backlog as u64, Relaxed);
    FOLLOWERS.store(unsent as u64, Relaxed);
}

/// How many of them the backlogs take.
#[inline]
pub(crate) fn backlog() -> u64 {
    LOG.load(Relaxed) + STREAM.load(Relaxed)
}

/// Among how many backlogs that is divided: the shard's, and the one for Redis replicas.
fn backlogs() -> u64 {
    if LOG.load(Relaxed).min(STREAM.load(Relaxed)) > 1 << 20 { 2 } else { 1 }
}

/// How many of them are kept for replicas.
pub(crate) fn for_replicas() -> u64 {
    backlog() + FOLLOWERS.load(Relaxed)
}

/// How many of them do not count towards the limit.
pub(crate) fn exempted() -> u64 {
    for_replicas()
        + EXEMPT.load(Relaxed)
        + SCRIPTS.load(Relaxed)
        + WORKING.load(Relaxed)
        + nuthatch_engine::orphaned_bytes() as u64
        + nuthatch_engine::snapshot_bytes() as u64
        + nuthatch_engine::internal::codec_bytes() as u64
        + super::allocator::exempt_bytes()
}

/// How many of them count towards the limit.
pub(crate) fn counted() -> u64 {
    used().saturating_sub(exempted())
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
    /// Code, stacks, rounding and other holes.
    pub(crate) overhead: u64,
}

impl Parts {
    pub(crate) fn of(used: u64, resident: u64) -> Self {
        let slabs = super::slabs::SLABS.stats();
        let exempt = exempted().min(used);
        let backlog = backlog().min(exempt);
        let reclaimable = slabs.idle + slabs.sparse;
        let overhead = resident.saturating_sub(used + reclaimable);
        Self { data: used - exempt, backlog, buffers: exempt - backlog, reclaimable, overhead }
    }
}

/// The most that may [count](counted): the lower of `maxmemory` and what `memory-limit` leaves. [`UNLIMITED`] without either.
pub(crate) fn limit(maxmemory: u64) -> u64 {
    limit_beside(maxmemory, exempted())
}

#[inline]
fn limit_beside(maxmemory: u64, exempt: u64) -> u64 {
    plan::data_limit(exempt).min(if maxmemory == 0 { UNLIMITED } else { maxmemory })
}

/// Slots that come leave one part in so many of the limit to clients, who would have keys evicted or be refused otherwise.
const HEAD_ROOM: u64 = 32;

/// The most that `maxmemory` lets be used with slots that come; 0: there is no such limit.
pub(crate) fn limit_for_slots(settings: &Settings) -> u64 {
    settings.maxmemory - settings.maxmemory / HEAD_ROOM
}

/// The lower of that and the same part of what `memory-limit` leaves now.
pub(crate) fn current_limit_for_slots(configured: u64) -> Option<u64> {
    let process = Some(limit(0)).filter(|&limit| limit != UNLIMITED).map(|limit| limit - limit / HEAD_ROOM);
    process.into_iter().chain((configured > 0).then_some(configured)).min()
}

/// Memory was over its limit when that was last looked at, and no key was left to evict.
static EXHAUSTED: AtomicBool = AtomicBool::new(false);

/// Says whether that is so.
pub(crate) fn note_exhausted(is_exhausted: bool) {
    EXHAUSTED.store(is_exhausted, Relaxed);
}

/// Whether eviction can make no more room.
pub(crate) fn is_exhausted() -> bool {
    EXHAUSTED.load(Relaxed)
}

/// Whether more is used than may be.
pub(crate) fn is_over_limit(settings: &Settings) -> bool {
    exceeds_limit(settings, 0)
}

/// Whether a write that can evict nothing is refused.
pub(crate) fn is_full(settings: &Settings) -> bool {
    if !is_over_limit(settings) {
        return false;
    }
    let data = counted().saturating_sub(ARRIVING.load(Relaxed));
    data > limit(0).saturating_add(plan::expendable()) || (1..data).contains(&settings.maxmemory)
}

/// Like [`is_over_limit`], but with what this thread has yet to add to the count. That rises in steps of hundreds of small
/// keys, and evicting a whole step at once would delay requests.
#[inline]
pub(crate) fn is_eviction_due(settings: &Settings) -> bool {
    exceeds_limit(settings, unpublished())
}

#[inline]
fn exceeds_limit(settings: &Settings, more: u64) -> bool {
    if settings.maxmemory == 0 && plan::process_limit().is_none() {
        return false;
    }
    let exempt = exempted();
    (used() + more).saturating_sub(exempt + ARRIVING.load(Relaxed)) > limit_beside(settings.maxmemory, exempt)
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
    let limit = limit(maxmemory);
    if limit == UNLIMITED
        || rules.policy(Some(db)).is_some()
        || own.reserved > 0 && !engine.memory_exceeds(db, own.reserved)
    {
        return None;
    }
    let all = rules.databases.iter().enumerate();
    let unused: u64 = all.map(|(db, own)| own.reserved.saturating_sub(engine.estimate_memory(db))).sum();
    let kept = counted().saturating_sub(borrowers(rules, engine).map(|(_, bytes)| bytes).sum());
    (unused > 0).then_some((kept, limit.saturating_sub(unused)))
}
