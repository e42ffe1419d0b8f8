//! Applies records on the workers, each of which takes some of the slots.
//!
//! A replica does that under the global lock, and logs the batch before it releases the lock. So readers, snapshots and a promotion
//! see whole batches. Slots that no client can read need only the caller's execution guard.

use std::time::{Duration, Instant};

use bytes::Bytes;
use nuthatch_budget::Share;
use nuthatch_engine::{Engine, NoEffects, Partitions, Unapplied};

use super::{AT_ONCE, PATIENCE, Target, astray};
use crate::effects::Effects;
use crate::sys::duty_cycle::DutyCycle;
use crate::sys::memory::BUDGET;
use crate::sys::workers::WORKERS;
use crate::sys::{clock, failpoints, headroom};
use crate::telemetry::totals::Total;

/// One thread keeps up with the writes of fewer cores, and costs less.
const WORKERS_MIN: usize = 3;

/// A worker is woken for no fewer bytes of records.
const PARTITION_MIN: usize = 8 * 1024;

/// The least work, in short records, that the workers must save. While clients read, it must also be worth their wait.
const SAVING_MIN: usize = 24;
const SAVING_MIN_WITH_READERS: usize = 256;

/// The most work of one worker under the global lock: a few milliseconds.
const LOCKED_COST_MAX: usize = 8 * 1024;

/// A worker's part of a round of a resync or a migration.
const ROUND_PER_WORKER: usize = 128 * 1024;

/// A failed attempt at the global lock has stopped readers in vain, so the next one waits this long.
const BACKOFF: Duration = Duration::from_millis(32);

/// How a replica shares its time between the workers and its readers.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Sharing {
    pub(super) has_readers: bool,
    serial_until: Option<Instant>,
}

pub(super) fn has_workers() -> bool {
    WORKERS.size() >= WORKERS_MIN
}

/// How many bytes for slots without readers are worth collecting for one round.
pub(in crate::cluster::replication) fn round_len() -> usize {
    if !has_workers() {
        return ROUND_PER_WORKER;
    }
    let affordable = BUDGET.process_limit().map_or(usize::MAX, |_| BUDGET.share(Share::Margin));
    (WORKERS.size() * ROUND_PER_WORKER).min(affordable)
}

/// None if one thread is to apply so many bytes.
fn partitions_for<'a>(bytes: usize) -> Option<Partitions<'a>> {
    let wanted = if failpoints::always_parallel() { usize::MAX } else { bytes / PARTITION_MIN };
    (has_workers() && wanted > 1).then(|| Partitions::new(wanted.min(WORKERS.size())))
}

fn apply_partitions(
    engine: &Engine,
    effects: &Effects,
    partitions: &Partitions<'_>,
    meanwhile: impl FnOnce(),
) -> Result<(), Unapplied> {
    let mut jobs: Vec<_> = partitions.iter().map(|partition| (partition, Ok(()))).collect();
    WORKERS.for_each_while(
        &mut jobs,
        |(partition, outcome)| {
            let _promised = headroom::scope();
            *outcome = effects.clock.with_context(&NoEffects, |cx| partition.apply(engine, cx));
        },
        meanwhile,
    );
    Total::ParallelBatches.add(1);
    jobs.into_iter().try_for_each(|(_, outcome)| outcome)
}

/// Applies batches to slots that no client reads, and returns the length of their whole records.
pub(in crate::cluster::replication) fn apply_hidden(
    engine: &Engine,
    effects: &Effects,
    batches: &[Bytes],
) -> Result<usize, Unapplied> {
    let mut partitions =
        partitions_for(batches.iter().map(Bytes::len).sum()).unwrap_or_else(|| Partitions::new(1));
    let mut len = 0;
    for records in batches {
        len += partitions.add(records)?;
    }
    if partitions.iter().count() > 1 {
        apply_partitions(engine, effects, &partitions, || ())?;
    } else if let Some(only) = partitions.iter().next() {
        effects.clock.with_context(&NoEffects, |cx| only.apply(engine, cx))?;
    }
    Ok(len)
}

impl Target {
    /// How many bytes of queued batches may share a round. Readers would wait for all of them.
    pub(super) fn follow_round_len(&self) -> usize {
        if has_workers() && !self.sharing.lock().has_readers { round_len().max(2 * AT_ONCE) } else { 0 }
    }

    /// Applies and logs a primary's batches, or returns false if one thread is to do that. The caller has no execution guard.
    pub(super) fn follow_in_parallel(&self, batches: &[Bytes]) -> bool {
        let Some(mut partitions) = partitions_for(batches.iter().map(Bytes::len).sum()) else { return false };
        let Sharing { has_readers, serial_until } = *self.sharing.lock();
        let began = clock::monotonic();
        if serial_until.is_some_and(|until| began < until)
            || self.pubsub.may_hear_events()
            || batches
                .iter()
                .any(|records| records.len() > AT_ONCE || partitions.add(records) != Ok(records.len()))
            || !is_worth_locking(&partitions, has_readers)
        {
            return false;
        }
        let outcome = self.engine.stand_still_within(PATIENCE, || {
            // Events and blocked readers would show the order of the workers. Neither can begin under this lock.
            if self.pubsub.may_hear_events() || partitions.may_serve_readers(&self.engine) {
                return false;
            }
            let log = || {
                for records in batches {
                    self.effects.log.extend_shared(records);
                }
            };
            if let Err(why) = apply_partitions(&self.engine, &self.effects, &partitions, log) {
                astray(&self.effects, &why);
            }
            true
        });
        let is_applied = outcome == Some(true);
        let took = began.elapsed();
        let pause = match (is_applied, has_readers) {
            // Readers get at least half of the time.
            (true, true) => DutyCycle::percent(50).pause_after(took),
            (true, false) => Duration::ZERO,
            (false, true) => BACKOFF,
            (false, false) => PATIENCE,
        };
        self.sharing.lock().serial_until = Some(began + took + pause);
        is_applied
    }
}

fn is_worth_locking(partitions: &Partitions<'_>, has_readers: bool) -> bool {
    let largest = partitions.largest_cost();
    let saving = partitions.cost() - largest;
    if failpoints::always_parallel() {
        return saving > 0;
    }
    let saving_min = if has_readers { SAVING_MIN_WITH_READERS } else { SAVING_MIN };
    saving >= saving_min.max(largest / 2) && largest <= LOCKED_COST_MAX && !partitions.has_slow_record()
}
