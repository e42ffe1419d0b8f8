//! Gathers the frames that have arrived at a target into batches for the workers.
//!
//! A stream has one batch in progress. If that fails, no later records may enter the log, because the replicas could not apply
//! them. The socket is read meanwhile, so the batches grow when the target falls behind.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::stream::Peekable;
use futures_util::{FutureExt, StreamExt};
use nuthatch_cluster::topology::MigrationId;
use nuthatch_engine::Engine;
use nuthatch_proto::rpc::migration_frame::Frame;
use nuthatch_proto::rpc::{MigrationEnd, MigrationFrame, MigrationRecords, MigrationSum};
use tokio::task::spawn_blocking;
use tonic::{Status, Streaming};

use super::PART;
use crate::cluster::replication::wire;
use crate::sys::memory::Exempt;
use crate::sys::workers::{WORKERS, yield_to_requests};
use crate::telemetry::totals::Total;

/// Fewer bytes of records, as during a handover, are applied before a worker would wake.
const FEW: usize = 32 * 1024;

/// The most frames in a batch.
const FRAMES_MAX: usize = 1024;

/// The most workers that compare a batch of digests. The source's round had no more.
const WORKERS_MAX: usize = 16;

/// One frame, or several of a kind.
pub(super) enum Arrival {
    Records(MigrationRecords),
    Sums(Vec<MigrationSum>),
    End(MigrationEnd),
    Unexpected,
}

/// See the module.
pub(super) struct Arrivals(Peekable<Streaming<MigrationFrame>>);

impl Arrivals {
    pub(super) fn new(frames: Streaming<MigrationFrame>) -> Self {
        Self(frames.peekable())
    }

    /// `None` when the stream has ended. Cancelling it loses no frame.
    pub(super) async fn next(&mut self) -> Option<Arrival> {
        let frame = self.0.next().await?.ok()?.frame;
        Some(match frame.inspect(count) {
            Some(Frame::Records(first)) => Arrival::Records(self.join_records(first)),
            Some(Frame::Sum(first)) => Arrival::Sums(self.gather_sums(first)),
            Some(Frame::End(end)) => Arrival::End(end),
            Some(Frame::Greeting(_)) | None => Arrival::Unexpected,
        })
    }

    /// The next frame, if it has arrived and belongs to the batch.
    fn next_if(&mut self, belongs: impl FnOnce(&Frame) -> bool) -> Option<Frame> {
        if !has_workers() {
            return None;
        }
        let belongs = |next: &Result<MigrationFrame, Status>| {
            next.as_ref().is_ok_and(|next| next.frame.as_ref().is_some_and(belongs))
        };
        Pin::new(&mut self.0).next_if(belongs).now_or_never()??.ok()?.frame.inspect(count)
    }

    fn join_records(&mut self, mut joined: MigrationRecords) -> MigrationRecords {
        let mut len = joined.records.len();
        let mut parts = vec![joined.records.clone()];
        while parts.len() < FRAMES_MAX {
            let continues = |next: &MigrationRecords| {
                next.start.checked_sub(joined.start) == Some(len as u64) && len + next.records.len() <= PART
            };
            let next = self.next_if(|next| matches!(next, Frame::Records(next) if continues(next)));
            let Some(Frame::Records(next)) = next else { break };
            len += next.records.len();
            joined.keys = next.keys;
            parts.push(next.records);
        }
        if parts.len() > 1 {
            joined.records = Exempt::new(len).attach_to(parts.concat());
        }
        joined
    }

    fn gather_sums(&mut self, first: MigrationSum) -> Vec<MigrationSum> {
        let mut len = wire::sum_length(&first);
        let mut sums = vec![first];
        while sums.len() < FRAMES_MAX
            && len < PART as u64
            && let Some(Frame::Sum(next)) = self.next_if(|next| matches!(next, Frame::Sum(_)))
        {
            len += wire::sum_length(&next);
            sums.push(next);
        }
        sums
    }
}

fn count(frame: &Frame) {
    Total::MigrationBytesIn.add(frame.encoded_len() as u64);
}

/// With two cores, other threads would only add wakeups.
fn has_workers() -> bool {
    WORKERS.size() > 2
}

/// Whether the workers are to apply these records.
pub(super) fn is_for_workers(records: &[u8]) -> bool {
    has_workers() && records.len() >= FEW
}

/// Whether the slots have the source's digests.
pub(super) async fn digests_match(engine: Arc<Engine>, id: MigrationId, mut sums: Vec<MigrationSum>) -> bool {
    if !has_workers() {
        return sums.iter_mut().all(|sum| digest_matches(&engine, id, sum));
    }
    let compare = move || {
        let differs = AtomicBool::new(false);
        let share = sums.len().div_ceil(WORKERS_MAX);
        WORKERS.for_each(&mut Vec::from_iter(sums.chunks_mut(share)), |sums| {
            for sum in sums.iter_mut() {
                yield_to_requests();
                if !digest_matches(&engine, id, sum) {
                    differs.store(true, Ordering::Relaxed);
                }
            }
        });
        !differs.into_inner()
    };
    spawn_blocking(compare).await.unwrap_or(false)
}

fn digest_matches(engine: &Engine, id: MigrationId, sum: &mut MigrationSum) -> bool {
    let excerpt = sum.excerpt.take().map(wire::excerpt);
    let ours = wire::slot(sum.slot).ok().map(|slot| engine.digest_excerpt(slot, excerpt.as_ref()));
    let matches =
        ours.is_some_and(|ours| ours.keys as u64 == sum.keys && ours.digest.to_string() == sum.digest);
    if !matches {
        tracing::error!(
            migration = id.0,
            slot = %sum.slot,
            keys = ours.map(|ours| ours.keys),
            source_keys = sum.keys,
            database = excerpt.as_ref().map(|part| part.db),
            within_value = excerpt.is_some_and(|part| part.key.is_some()),
            "Migrated slot differs from the source"
        );
    }
    matches
}
