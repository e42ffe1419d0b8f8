//! Stalls: times in which an IO thread or the replication thread served nothing else.
//!
//! A thread finds its own stalls when one of its timers fires ([`Detector::check`]), so this adds no wakeup. The cause is the
//! longest work that the thread has timed since the last check, unless its CPU time shows that it did not run.

use std::cell::Cell;
use std::time::{Duration, Instant};

use nuthatch_proto::command_table::{CommandSpec, commands};
use parking_lot::Mutex;

use super::totals::Total;
use crate::sys::clock;

/// A fifth of the default lease.
const THRESHOLD: Duration = Duration::from_millis(100);

/// Reading the CPU time is a system call, so frequent checks share a reading.
const CPU_READING_EVERY: Duration = Duration::from_millis(50);

/// For each kind of thread and cause.
const LOG_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ThreadKind {
    Io,
    /// It renews the lease.
    Replication,
}

impl ThreadKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Io => "io",
            Self::Replication => "replication",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    Command,
    GlobalLock,
    Expiry,
    Eviction,
    Indexes,
    /// Counting memory, or returning it to the allocator.
    Memory,
    /// The thread ran, but no single piece of work explains the stall.
    Busy,
    /// It was throttled, swapped out, paused or blocked.
    OffCpu,
}

impl Cause {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::GlobalLock => "global_lock",
            Self::Expiry => "expiry",
            Self::Eviction => "eviction",
            Self::Indexes => "indexes",
            Self::Memory => "memory",
            Self::Busy => "busy",
            Self::OffCpu => "off_cpu",
        }
    }
}

/// The stalls of one kind of thread that had one cause.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stalls {
    pub(crate) thread: ThreadKind,
    pub(crate) cause: Cause,
    pub(crate) count: u64,
    pub(crate) sum: Duration,
    pub(crate) longest: Duration,
    /// Unix time in seconds, or 0.
    pub(crate) latest: u64,
    logged: Option<Instant>,
}

impl Stalls {
    const fn none(thread: ThreadKind, cause: Cause) -> Self {
        Self {
            thread,
            cause,
            count: 0,
            sum: Duration::ZERO,
            longest: Duration::ZERO,
            latest: 0,
            logged: None,
        }
    }
}

/// Every series exists from the start, because Prometheus misses the first increase of a new one.
const NONE: [Stalls; 10] = [
    Stalls::none(ThreadKind::Io, Cause::Command),
    Stalls::none(ThreadKind::Io, Cause::GlobalLock),
    Stalls::none(ThreadKind::Io, Cause::Expiry),
    Stalls::none(ThreadKind::Io, Cause::Eviction),
    Stalls::none(ThreadKind::Io, Cause::Indexes),
    Stalls::none(ThreadKind::Io, Cause::Memory),
    Stalls::none(ThreadKind::Io, Cause::Busy),
    Stalls::none(ThreadKind::Io, Cause::OffCpu),
    Stalls::none(ThreadKind::Replication, Cause::Busy),
    Stalls::none(ThreadKind::Replication, Cause::OffCpu),
];

static STALLS: Mutex<[Stalls; NONE.len()]> = Mutex::new(NONE);

pub(crate) fn all() -> [Stalls; NONE.len()] {
    *STALLS.lock()
}

pub(super) fn reset() {
    *STALLS.lock() = NONE;
}

/// Something that a thread did without yielding.
#[derive(Clone, Copy)]
struct Work {
    cause: Cause,
    length: Duration,
    command: Option<&'static CommandSpec>,
}

thread_local! {
    /// Since the last check.
    static LONGEST: Cell<Option<Work>> = const { Cell::new(None) };
}

fn note(work: Work) {
    // A batch's first command is timed together with its wait for the global lock.
    let weight = |work: Work| if work.cause == Cause::GlobalLock { 2 * work.length } else { work.length };
    if LONGEST.get().is_none_or(|longest| weight(work) > weight(longest)) {
        LONGEST.set(Some(work));
    }
}

#[cold]
pub(crate) fn note_command(spec: &'static CommandSpec, nanoseconds: u64) {
    note(Work { cause: Cause::Command, length: Duration::from_nanos(nanoseconds), command: Some(spec) });
}

/// Times a step of background work, or a wait, until it is dropped. It must not span an await.
#[must_use]
pub(crate) struct Timer {
    cause: Cause,
    began: Instant,
}

impl Timer {
    pub(crate) fn start(cause: Cause) -> Self {
        Self { cause, began: clock::monotonic() }
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        let length = self.began.elapsed();
        if self.cause != Cause::GlobalLock {
            Total::LongestStepMicroseconds.raise_to(u64::try_from(length.as_micros()).unwrap_or(u64::MAX));
        }
        note(Work { cause: self.cause, length, command: None });
    }
}

/// Finds the stalls of the thread that made it.
pub(crate) struct Detector {
    thread: ThreadKind,
    cpu: Duration,
    cpu_read_at: Instant,
}

impl Detector {
    pub(crate) fn new(thread: ThreadKind) -> Self {
        Self { thread, cpu: clock::thread_cpu(), cpu_read_at: clock::monotonic() }
    }

    /// To be called when a timer has fired, or a yield has returned, that much too late.
    pub(crate) fn check(&mut self, late: Duration) {
        let work = LONGEST.take().filter(|work| work.length >= late / 2);
        let length = work.map_or(late, |work| work.length.max(late));
        if length < THRESHOLD && self.cpu_read_at.elapsed() < CPU_READING_EVERY {
            return;
        }
        let before = std::mem::replace(self, Self::new(self.thread));
        if length < THRESHOLD {
            return;
        }
        let cpu = self.cpu.saturating_sub(before.cpu);
        let cause = match work {
            Some(work) if work.cause == Cause::GlobalLock || cpu >= THRESHOLD.min(length / 2) => work.cause,
            None if cpu >= length / 2 => Cause::Busy,
            Some(_) | None => Cause::OffCpu,
        };
        if let Some(count) = record(self.thread, cause, length) {
            tracing::warn!(
                thread = %self.thread.name(),
                cause = %cause.name(),
                command = work.and_then(|work| work.command).map(top_level_name),
                duration_ms = length.as_millis() as u64,
                cpu_ms = cpu.min(length).as_millis() as u64,
                count,
                "A thread stalled"
            );
        }
    }
}

/// A subcommand's own name would mislead: CONFIG GET is not GET.
fn top_level_name(spec: &CommandSpec) -> &'static str {
    let is_container = |outer: &&CommandSpec| outer.subcommands.iter().any(|own| own.index() == spec.index());
    commands().iter().find(is_container).unwrap_or(spec).name
}

/// Counts a stall. Returns the new count if it is to be logged.
fn record(thread: ThreadKind, cause: Cause, length: Duration) -> Option<u64> {
    let mut all = STALLS.lock();
    let stalls = all.iter_mut().find(|stalls| stalls.thread == thread && stalls.cause == cause)?;
    stalls.count += 1;
    stalls.sum += length;
    stalls.longest = stalls.longest.max(length);
    stalls.latest = clock::wall().as_secs();
    if stalls.logged.is_some_and(|logged| logged.elapsed() < LOG_EVERY) {
        return None;
    }
    stalls.logged = Some(clock::monotonic());
    Some(stalls.count)
}
