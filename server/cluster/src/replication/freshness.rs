//! How old a replica's data can be, and whether a copy has the writes of a token.
//!
//! A primary echoes the replica's own clock in each append. While it holds its lease, it adds where its log ends and which
//! topology it has: a [`Watermark`]. Every write that was acknowledged before the echoed time is within both, so a replica that
//! has applied both is at least that new. The replica compares its clock only with itself.

use std::collections::VecDeque;

use nuthatch_proto::ids::{Epoch, LogIndex, ReplicationOffset, ShardId};
use nuthatch_proto::position::{Point, Token};

use super::disk::Label;
use super::timing::Time;

/// Beyond this, a new watermark replaces the newest.
const PENDING_MAX: usize = 64;

/// What a replica must apply to have all writes that were acknowledged before some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermark {
    /// That time, on the replica's clock.
    pub time: Time,
    /// The end of the primary's log.
    pub end: ReplicationOffset,
    /// The primary's topology, which shows the slots that have left.
    pub index: LogIndex,
}

/// The watermarks of one primary that a replica has not reached yet.
#[derive(Debug, Default)]
pub struct Watermarks(VecDeque<Watermark>);

impl Watermarks {
    /// Adds the newest.
    pub fn push(&mut self, time: Time, end: ReplicationOffset, index: LogIndex) {
        self.0.truncate(PENDING_MAX - 1);
        self.0.push_back(Watermark { time, end, index });
    }

    /// Removes those that are applied, and returns the newest of them.
    pub fn reach(&mut self, applied: ReplicationOffset, index: LogIndex) -> Option<Watermark> {
        let reached = self.0.iter().take_while(|mark| mark.end <= applied && mark.index <= index).count();
        self.0.drain(..reached).next_back()
    }
}

/// Why a copy lacks a token's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Missing {
    /// They may still arrive.
    Behind,
    /// The log went on without them, or no longer remembers their epoch.
    Lost,
}

impl Label {
    /// The epoch of the primary whose log this is.
    pub fn epoch(&self) -> Option<Epoch> {
        self.epochs.last().map(|last| last.epoch)
    }

    /// The point of an offset in this log.
    pub fn point(&self, offset: ReplicationOffset) -> Option<(ShardId, Point)> {
        let entry = self.epochs.iter().rfind(|entry| entry.start <= offset).or(self.epochs.first())?;
        Some((self.shard, Point::new(self.history.0, entry.epoch, offset.max(entry.start))))
    }

    /// Whether this log, up to `applied`, has the token's writes to its shard.
    pub fn covers(&self, token: &Token, applied: ReplicationOffset) -> Result<(), Missing> {
        let Some(point) = token.point(self.shard) else { return Ok(()) };
        if (point.history, Some(point.epoch)) > (self.history.0, self.epoch()) {
            return Err(Missing::Behind);
        }
        let mut epochs = self.epochs.iter();
        let is_known = point.history == self.history.0 && epochs.any(|entry| entry.epoch == point.epoch);
        if !is_known || epochs.next().is_some_and(|next| next.start < point.offset) {
            return Err(Missing::Lost);
        }
        if point.offset <= applied { Ok(()) } else { Err(Missing::Behind) }
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::ids::Incarnation;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::position::{History, Log};
    use super::*;

    fn label(log: &Log) -> Label {
        let (history, epochs) = (log.history().expect("it is open"), log.epochs().to_vec());
        Label { shard: ShardId([1; 20]), incarnation: Incarnation(1), history, epochs, resumable: true }
    }

    proptest! {
        /// Each primary continues from a prefix of the last one's log, or starts empty.
        #[test]
        fn a_token_is_covered_exactly_if_its_write_is_applied(primaries in vec((0..8_usize, 1..6_usize), 1..8), lag in 0..8_usize) {
            let (mut log, mut history, mut records, mut tokens) = (Log::blank(), 0, Vec::new(), Vec::new());
            for (epoch, (lost, written)) in (1..).zip(primaries) {
                history += u64::from(lost > records.len());
                records.truncate(records.len().saturating_sub(lost));
                log = log.up_to(ReplicationOffset(records.len() as u64));
                log.open(Epoch(epoch), History(LogIndex(history)));
                for _ in 0..written {
                    records.push(tokens.len());
                    log.grow(ReplicationOffset(records.len() as u64));
                    tokens.push(Token::new(LogIndex(0), label(&log).point(log.end())));
                }
            }
            let applied = records.len().saturating_sub(lag);
            for (write, token) in tokens.iter().enumerate() {
                let at = records.iter().position(|&record| record == write).ok_or(Missing::Lost);
                let expected = at.and_then(|at| if at < applied { Ok(()) } else { Err(Missing::Behind) });
                prop_assert_eq!(label(&log).covers(token, ReplicationOffset(applied as u64)), expected);
            }
        }

        /// The primary's log and topology grow by one in each millisecond, and the replica lags in both.
        #[test]
        fn a_lagging_replica_advances_but_never_too_far(log_lag in 0..200_u64, topology_lag in 0..200_u64) {
            let (mut marks, mut fresh, lag) = (Watermarks::default(), Time(0), log_lag.max(topology_lag));
            for now in 200..1000 {
                marks.push(Time(now), ReplicationOffset(now), LogIndex(now));
                fresh = marks.reach(ReplicationOffset(now - log_lag), LogIndex(now - topology_lag)).map_or(fresh, |mark| mark.time);
                prop_assert!(fresh.0 <= now - lag && marks.0.len() <= PENDING_MAX);
            }
            prop_assert!(Time(999).since(fresh) <= 2 * lag);
        }
    }
}
