//! Copies one slot, and takes its digests.
//!
//! The engine's [`Walk`] reads a slot in pieces of about 64 KiB and unlocks it in between. A write to data that was already
//! copied must reach the receiver as a log record. A write to other data must not, because a later piece includes it.
//!
//! The walk tells the two apart by its position, so it must see each of the slot's records before it advances. It gets them under
//! the slot's lock, just before each piece. The log knows where a slot's last record ends, so it is read only after a write.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use nuthatch_cluster::topology::AbortReason;
use nuthatch_engine::{Audit, Engine, Seat, Sum, TimeShift, Walk};
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::slot::Slot;

use super::SHARE_MAX;
use crate::effects::log::{EffectLog, Found};

/// How long a step waits for the global lock to end.
const GUARD_TIMEOUT: Duration = Duration::from_millis(2);

/// Reserved beside long elements, or the rest of their records would double the buffer.
const HEADERS_MAX: usize = 64 * 1024;

/// What a step has read.
pub(super) enum Step {
    /// So many bytes of the slot.
    Piece(u64),
    Digest(Sum),
}

/// See the module.
#[derive(Debug)]
pub(super) struct SlotWalk {
    pub(super) slot: Slot,
    /// Up to where the copy includes the log.
    pub(super) offset: ReplicationOffset,
    /// Until the first piece, no record concerns the receiver.
    has_begun: bool,
    walk: Walk,
    audit: Audit,
}

impl SlotWalk {
    /// Takes digests if there is a shift for their times.
    pub(super) fn new(engine: &Engine, slot: Slot, digest_shift: Option<TimeShift>) -> Self {
        let mut audit = Audit::new(digest_shift.map(|_| slot));
        audit.set_time_shift(digest_shift.unwrap_or(TimeShift::ZERO));
        Self { slot, offset: ReplicationOffset(0), has_begun: false, walk: engine.walk([slot]), audit }
    }

    pub(super) fn is_copied(&self) -> bool {
        self.walk.is_whole()
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_copied() && self.audit.is_over()
    }

    pub(super) fn keys(&self) -> u64 {
        self.walk.progress().keys
    }

    pub(super) fn owed(&self) -> u64 {
        self.walk.owed()
    }

    pub(super) fn make_up(&mut self, bytes: u64) {
        self.walk.make_up(bytes);
    }

    /// Appends what the receiver needs of one of the slot's records, which ends at that offset.
    pub(super) fn forward(
        &mut self,
        record: &[u8],
        end: ReplicationOffset,
        out: &mut Vec<u8>,
    ) -> Result<(), AbortReason> {
        if self.has_begun && end > self.offset { pass(&mut self.walk, record, out) } else { Ok(()) }
    }

    /// Appends the slot's new records and its next piece, or takes the next digest. `None` while a script or a slow command is in the way,
    /// or a huge element must wait because the round `has_huge` already.
    pub(super) fn step(
        &mut self,
        engine: &Engine,
        log: &EffectLog,
        seat: &Seat,
        has_huge: &AtomicBool,
        out: &mut Vec<u8>,
    ) -> Result<Option<Step>, AbortReason> {
        let Self { slot, offset, has_begun, walk, audit } = self;
        let may_buffer = |len: usize| len as u64 <= SHARE_MAX || !has_huge.swap(true, Ordering::Relaxed);
        if let Some(len) = walk.lacks() {
            if !may_buffer(len) {
                return Ok(None);
            }
            end_piece(walk, out);
            return Ok(Some(Step::Piece(len as u64)));
        }
        let last_write = || last_write(log, *slot);
        // This leaves little to do under the lock.
        if *has_begun {
            catch_up(walk, offset, log, last_write(), out)?;
        }
        let Some(guard) = seat.turn_within(GUARD_TIMEOUT) else { return Ok(None) };
        if walk.is_whole() {
            let Some((sum, end)) = engine.audit_on(audit, last_write) else { return Ok(None) };
            drop(guard);
            catch_up(walk, offset, log, end, out)?;
            return Ok(Some(Step::Digest(sum)));
        }
        let mut had_lock = false;
        // The last write before the first piece may have left the backlog long ago.
        let floor = if *has_begun { *offset } else { log.tip() };
        let position = || last_write().max(floor);
        let bytes = engine.walk_on(walk, out, position, |walk, end, out| {
            had_lock = true;
            if !std::mem::replace(has_begun, true) {
                *offset = end;
            }
            catch_up(walk, offset, log, end, out)
        })?;
        drop(guard);
        if walk.lacks().is_some_and(may_buffer) {
            end_piece(walk, out);
        }
        Ok(had_lock.then_some(Step::Piece(bytes - walk.lacks().unwrap_or(0) as u64)))
    }
}

/// Appends the long elements that the last piece has only borrowed.
fn end_piece(walk: &mut Walk, out: &mut Vec<u8>) {
    if let Some(len) = walk.lacks() {
        out.reserve_exact(len + HEADERS_MAX);
        walk.end_piece(out);
    }
}

/// An offset behind the slot's last record. If that record still waits on a lane, this brings it into the log.
fn last_write(log: &EffectLog, slot: Slot) -> ReplicationOffset {
    let written = log.written(slot);
    if written <= log.tip() { written } else { log.end() }
}

/// Feeds a walk the log from `offset` up to `to`.
fn catch_up(
    walk: &mut Walk,
    offset: &mut ReplicationOffset,
    log: &EffectLog,
    to: ReplicationOffset,
    out: &mut Vec<u8>,
) -> Result<(), AbortReason> {
    while *offset < to {
        let chunk = next_chunk(log, *offset, to)?;
        pass(walk, &chunk, out)?;
        offset.0 += chunk.len() as u64;
    }
    Ok(())
}

fn pass(walk: &mut Walk, records: &[u8], out: &mut Vec<u8>) -> Result<(), AbortReason> {
    end_piece(walk, out);
    if walk.pass(records, out) == Ok(records.len()) { Ok(()) } else { Err(AbortReason::CopyDiffers) }
}

/// The log's next records, which end at `to` or earlier.
pub(super) fn next_chunk(
    log: &EffectLog,
    from: ReplicationOffset,
    to: ReplicationOffset,
) -> Result<Bytes, AbortReason> {
    // Otherwise they left the backlog, or were cut off when this node became a replica.
    let Found::Records(mut records) = log.read(from) else { return Err(AbortReason::FellBehind) };
    records.truncate(usize::try_from(to.0 - from.0).unwrap_or(usize::MAX));
    Ok(records)
}
