//! Counters of the process for events off the path of a command. Any thread may add to them.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The output that no thread's own counter has, since the start.
pub(crate) static SHARED_OUTPUT: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, Clone, Copy)]
pub(crate) enum Total {
    ReplicationBytesIn,
    ReplicationBytesOut,
    /// For how long writes had to wait for replicas.
    WritesThrottledMilliseconds,
    MigrationBytesIn,
    MigrationBytesOut,
    ActivelyExpiredKeys,
    ActivelyExpiredFields,
    ExpiryMicroseconds,
    ExpiryBudgetsReached,
    /// Milliseconds above `maxmemory`.
    OverLimit,
    /// The same since memory was last below it.
    CurrentOverLimit,
    /// Reads that a replica was too old for.
    StaleReads,
    /// Batches of another node's records that several workers applied.
    ParallelBatches,
    /// Batches that were queued by `user-cpu-weight`.
    QueuedBatches,
    /// Connections that changed their IO thread.
    MovedConnections,
    /// How often the reply buffer of a thread outgrew what it keeps, and was shrunk again.
    OversizedReplyBuffers,
    SlowCommands,
    SlowMicroseconds,
    SlowestMicroseconds,
    /// The longest step of background work on an IO thread.
    LongestStepMicroseconds,
    /// Requests of a proxy port's clients that needed more than one slot.
    CrossSlotRefusals,
    /// Commands from a primary that failed here.
    UnexpectedErrors,
    /// Client certificates that name no enabled user.
    UnknownCertificates,
}

const COUNT: usize = Total::UnknownCertificates as usize + 1;

static TOTALS: [AtomicU64; COUNT] = [const { AtomicU64::new(0) }; COUNT];

impl Total {
    pub(crate) fn add(self, amount: u64) {
        TOTALS[self as usize].fetch_add(amount, Relaxed);
    }

    /// Adds one, and returns the sum.
    pub(crate) fn increment(self) -> u64 {
        TOTALS[self as usize].fetch_add(1, Relaxed) + 1
    }

    pub(crate) fn raise_to(self, value: u64) {
        TOTALS[self as usize].fetch_max(value, Relaxed);
    }

    pub(crate) fn clear(self) {
        TOTALS[self as usize].store(0, Relaxed);
    }

    pub(crate) fn get(self) -> u64 {
        TOTALS[self as usize].load(Relaxed)
    }

    pub(super) fn clear_all() {
        TOTALS.iter().for_each(|total| total.store(0, Relaxed));
    }
}
