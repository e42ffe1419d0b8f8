//! Copies slots while clients write to them, for replicas, standbys and migrations.
//!
//! The engine's [`Walk`] reads a slot in pieces of about 64 KiB and unlocks it in between. A write to data that was already
//! copied must reach the receiver as a log record. A write to other data must not, because a later piece includes it.
//!
//! The walk tells the two apart by its position, so it must see each record before it advances. The [`Walker`] therefore feeds
//! it the log to its end under the slot's lock, just before each piece. Callers catch up first, to keep that lock short.

use bytes::Bytes;
use nuthatch_cluster::topology::AbortReason;
use nuthatch_engine::{Engine, Walk};
use nuthatch_proto::ids::ReplicationOffset;

use crate::effects::log::{EffectLog, Found};

/// Why a step did not finish.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Stop {
    /// It can be repeated with capacity for so many bytes.
    Lacks(usize),
    Failed(AbortReason),
}

pub(super) struct Walker<'a, T> {
    pub(super) log: &'a EffectLog,
    /// The offset of the next record to feed.
    pub(super) cursor: &'a mut ReplicationOffset,
    pub(super) observer: T,
}

pub(super) trait Observer {
    /// Sees a chunk of the log before the walk appends its share to `out`. An error leaves the chunk unread.
    fn before_chunk(&mut self, records: &Bytes, out: &mut Vec<u8>) -> Result<(), Stop>;
}

impl<T: Observer> Walker<'_, T> {
    /// Feeds one chunk of the log, which ends at `to` or earlier.
    pub(super) fn feed(
        &mut self,
        walk: Option<&mut Walk>,
        to: ReplicationOffset,
        out: &mut Vec<u8>,
    ) -> Result<(), Stop> {
        let mut records = match self.log.read(*self.cursor) {
            Found::Records(records) => records,
            Found::End if *self.cursor >= to => return Ok(()),
            // The records left the backlog, or were cut off when this node became a replica.
            Found::End | Found::Gone => return Err(Stop::Failed(AbortReason::FellBehind)),
        };
        records.truncate(usize::try_from(to.0.saturating_sub(self.cursor.0)).unwrap_or(usize::MAX));
        self.observer.before_chunk(&records, out)?;
        if walk.is_some_and(|walk| walk.pass(&records, out) != Ok(records.len())) {
            return Err(Stop::Failed(AbortReason::CopyDiffers));
        }
        self.cursor.0 += records.len() as u64;
        Ok(())
    }

    /// Feeds the log up to `to`.
    pub(super) fn catch_up(
        &mut self,
        mut walk: Option<&mut Walk>,
        to: ReplicationOffset,
        out: &mut Vec<u8>,
    ) -> Result<(), Stop> {
        while *self.cursor < to {
            self.feed(walk.as_deref_mut(), to, out)?;
        }
        Ok(())
    }

    /// Appends the next piece and returns its size, or `None` while a slow command has the slot. Needs the execution guard.
    pub(super) fn piece(
        &mut self,
        engine: &Engine,
        walk: &mut Walk,
        out: &mut Vec<u8>,
    ) -> Result<Option<u64>, Stop> {
        let log = self.log;
        let mut had_lock = false;
        let under_lock = |walk: &mut Walk, end, out: &mut Vec<u8>| {
            had_lock = true;
            self.catch_up(Some(walk), end, out)
        };
        let bytes = engine.walk_on(walk, out, || log.end(), under_lock)?;
        Ok(had_lock.then_some(bytes))
    }
}
