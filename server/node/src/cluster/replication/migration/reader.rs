//! Reads what a source sends: pieces of the slots, their digests, and between them what has changed.
//!
//! Only a short stretch of the log is read on the replication thread, which has replicas to answer. That keeps a handover's pause
//! free of other threads.

use std::num::NonZeroU64;

use bytes::Bytes;
use nuthatch_cluster::migration::source::Facts;
use nuthatch_cluster::topology::{AbortReason, Migration};
use nuthatch_engine::{Engine, TimeShift};
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::rpc::MigrationSum;

use crate::cluster::replication::walker::{Quota, ROUND_MAX, SHARE_MAX, Walker};
use crate::cluster::replication::wire;
use crate::effects::log::EffectLog;
use crate::sys::workers::WORKERS;

/// So many bytes of the log take little time.
const SHORT: u64 = 2 * 1024 * 1024;

/// A limited rate is spread over so many rounds.
const ROUNDS_PER_SECOND: u64 = 1024;

/// What to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Job {
    /// What the log has next.
    Follow,
    /// The next pieces and digests.
    Read,
    /// Pieces for what is owed.
    MakeUp,
}

/// What a job has brought, in the order in which it is to be sent.
#[derive(Default)]
pub(super) struct Reading {
    pub(super) records: Vec<Bytes>,
    pub(super) sums: Vec<MigrationSum>,
    /// How many bytes of the records are pieces of slots.
    pub(super) copied: u64,
    /// Scripts or slow commands were in the way.
    pub(super) was_blocked: bool,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Reader {
    walker: Walker,
    /// Until the first job, the log does not concern the target.
    has_begun: bool,
}

impl Reader {
    pub(super) fn new(migration: &Migration) -> Self {
        let slots = migration.slots.iter().flat_map(|range| range.slots()).collect();
        let mut walker = Walker::new(slots, ReplicationOffset(0), WORKERS.clone());
        walker.has_digests = true;
        Self { walker, has_begun: false }
    }

    pub(super) fn set_time_shift(&mut self, shift: TimeShift) {
        self.walker.shift = shift;
    }

    /// What is left to read, of a log that ends there.
    pub(super) fn facts(&self, end: ReplicationOffset) -> Facts {
        Facts {
            copied: self.walker.is_done(),
            unread: if self.has_begun { end.0.saturating_sub(self.walker.cursor.0) } else { 0 },
            owed: self.walker.owed(),
            ..Facts::default()
        }
    }

    /// How many keys were read.
    pub(super) fn keys(&self) -> u64 {
        self.walker.keys()
    }

    /// Whether the replication thread has the time to follow the log up to there.
    pub(super) fn is_near(&self, end: ReplicationOffset) -> bool {
        self.facts(end).unread <= SHORT
    }

    /// Does a job, on a log that reaches `end`. `rate` is the most bytes per second.
    pub(super) fn read(
        &mut self,
        job: Job,
        engine: &Engine,
        log: &EffectLog,
        end: ReplicationOffset,
        rate: Option<NonZeroU64>,
    ) -> Result<Reading, AbortReason> {
        if !std::mem::replace(&mut self.has_begun, true) {
            self.walker.cursor = end;
        }
        let mut records = vec![self.walker.follow(log, end, SHARE_MAX, drop)?];
        let paced = rate.map_or(ROUND_MAX, |rate| rate.get().div_ceil(ROUNDS_PER_SECOND).min(ROUND_MAX));
        let quota = match job {
            Job::Follow => return Ok(Reading { records, ..Reading::default() }),
            Job::Read => Quota { paced, owed: 0 },
            Job::MakeUp => Quota { paced: 0, owed: SHARE_MAX },
        };
        let round = self.walker.read(engine, log, quota)?;
        let copied = round.records.iter().map(|records| records.len() as u64).sum();
        records.extend(round.records);
        let sums = round.sums.into_iter().map(wire::sum_out).collect();
        Ok(Reading { records, sums, copied, was_blocked: !round.has_advanced })
    }
}
