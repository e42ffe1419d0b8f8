//! What replication knows about a member's data files: how much of the log is synced, and which log they hold.
//!
//! The node stores a [`Label`] with its data and hands it back after a restart, as a [`DiskCopy`]. Which copy a shard
//! returns from is decided in `topology/change/recovery.rs`.

use nuthatch_proto::ids::{Epoch, Incarnation, LogIndex, ReplicationOffset, ShardId};
use nuthatch_proto::rpc;
use prost::Message;

use super::position::{EpochStart, History, Log};
use crate::topology::{CopyReport, DecodeError, Shard};

const LABEL_VERSION: u32 = 1;

/// How much of a member's log would survive a power failure.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Synced {
    /// The member keeps its data in memory only, so there is nothing to wait for.
    #[default]
    Unlogged,
    /// Nothing yet: the snapshot that the append log starts from is still being written.
    NoBase,
    /// Everything up to this offset.
    UpTo(ReplicationOffset),
    /// The same for a member with snapshots alone. It stores what [`SyncLog`](super::Input::SyncLog) asks for, and need not
    /// store more than that to join the in-sync set.
    Saved(ReplicationOffset),
}

impl Synced {
    /// The state of a member that is `logging` or not, and has synced up to `offset` if it has a base.
    pub fn new(logging: bool, offset: Option<ReplicationOffset>) -> Self {
        if logging { offset.map_or(Self::NoBase, Self::UpTo) } else { Self::Unlogged }
    }

    /// Up to where the log is in an append log, if any of it is.
    pub fn offset(self) -> Option<ReplicationOffset> {
        match self {
            Self::UpTo(offset) => Some(offset),
            Self::NoBase | Self::Unlogged | Self::Saved(_) => None,
        }
    }

    /// Whether a wait for `offset` to be synced is over.
    pub fn covers(self, offset: ReplicationOffset) -> bool {
        match self {
            Self::Unlogged => true,
            Self::NoBase => false,
            Self::UpTo(synced) | Self::Saved(synced) => synced >= offset,
        }
    }

    /// The part of a log ending at `end` that needs no more waiting.
    pub(super) fn limit(self, end: ReplicationOffset) -> ReplicationOffset {
        match self {
            Self::Unlogged => end,
            Self::NoBase => ReplicationOffset(0),
            Self::UpTo(synced) | Self::Saved(synced) => synced.min(end),
        }
    }
}

/// The state of a member's append log.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct DiskState {
    /// How much is synced.
    pub synced: Synced,
    /// `appendfsync always`: the member acknowledges only what is synced.
    pub strict: bool,
}

/// Identifies the log that a member's data files hold a prefix of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Label {
    pub(super) shard: ShardId,
    pub(super) incarnation: Incarnation,
    pub(super) history: History,
    pub(super) epochs: Vec<EpochStart>,
    pub(super) resumable: bool,
}

impl Label {
    /// Its shard, history and epochs.
    pub fn parts(&self) -> (ShardId, History, &[EpochStart]) {
        (self.shard, self.history, &self.epochs)
    }

    /// The label as it is stored.
    pub fn encode(&self) -> Vec<u8> {
        let epoch = |entry: &EpochStart| rpc::ReplicationEpoch { epoch: entry.epoch.0, start: entry.start.0 };
        let message = rpc::DiskLabel {
            version: LABEL_VERSION,
            shard: self.shard.0.to_vec().into(),
            incarnation: self.incarnation.0,
            history: self.history.0.0,
            epochs: self.epochs.iter().map(epoch).collect(),
            resumable: self.resumable,
        };
        message.encode_to_vec()
    }
}

/// The data that a restarted process has loaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskCopy {
    /// What the process tells the metadata group when it registers.
    pub report: CopyReport,
    /// Whether the offset identifies the data, as a partial resync needs. A primary without replicas may not count its writes.
    pub resumable: bool,
    /// The log that it holds.
    pub log: Log,
}

impl DiskCopy {
    /// The copy in files with that label, whose records end at `offset`. See [`CopyReport::complete`].
    pub fn decode(label: &[u8], offset: ReplicationOffset, complete: bool) -> Result<Self, DecodeError> {
        let label = rpc::DiskLabel::decode(label)?;
        if label.version != LABEL_VERSION {
            return Err(DecodeError::Impossible("the label's format version"));
        }
        let shard = ShardId(label.shard[..].try_into().map_err(|_| DecodeError::Impossible("a shard id"))?);
        let (history, incarnation) = (LogIndex(label.history), Incarnation(label.incarnation));
        let epoch = |entry: &rpc::ReplicationEpoch| EpochStart {
            epoch: Epoch(entry.epoch),
            start: ReplicationOffset(entry.start),
        };
        let log = Log::from_parts(Some(History(history)), label.epochs.iter().map(epoch).collect(), offset);
        let (position, log) = log
            .and_then(|log| Some((log.position()?, log)))
            .ok_or(DecodeError::Impossible("the epoch table"))?;
        let report = CopyReport { shard, history, incarnation, epoch: position.epoch, offset, complete };
        Ok(Self { report, resumable: label.resumable, log })
    }

    /// Whether it is a copy of the shard's present data, however old.
    pub fn is_of(&self, shard: &Shard) -> bool {
        self.report.is_of(shard)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Format version 1. Every later release must read it.
    const FIXTURE: &[u8] =
        b"\x08\x01\x12\x14ssssssssssssssssssss\x18\x09\x20\x04\x2a\x02\x08\x01\x2a\x04\x08\x03\x10\x64\x30\x01";

    #[test]
    fn a_stored_label_gives_the_position_that_the_records_reached() {
        let start = |epoch, start| EpochStart { epoch: Epoch(epoch), start: ReplicationOffset(start) };
        let (shard, incarnation, history) = (ShardId([b's'; 20]), Incarnation(9), LogIndex(4));
        let epochs = vec![start(1, 0), start(3, 100)];
        let label = Label { shard, incarnation, history: History(history), epochs, resumable: true };
        assert_eq!(label.encode(), FIXTURE);
        for (offset, epoch) in [(ReplicationOffset(99), Epoch(1)), (ReplicationOffset(100), Epoch(3))] {
            let copy = DiskCopy::decode(FIXTURE, offset, true).expect("it is valid");
            assert_eq!(
                copy.report,
                CopyReport { shard, history, incarnation, epoch, offset, complete: true }
            );
            assert!(copy.resumable);
        }
    }

    #[test]
    fn a_later_format_is_refused() {
        let later = [b"\x08\x02", &FIXTURE[2..]].concat();
        let refusal = DecodeError::Impossible("the label's format version");
        assert_eq!(DiskCopy::decode(&later, ReplicationOffset(0), false), Err(refusal));
    }

    proptest! {
        #[test]
        fn a_damaged_label_is_refused_or_consistent(at in 0..FIXTURE.len(), byte: u8, end in 0..200u64) {
            let mut bytes = FIXTURE.to_vec();
            bytes[at] = byte;
            if let Ok(copy) = DiskCopy::decode(&bytes, ReplicationOffset(end), false) {
                prop_assert_eq!(copy.log.divergence(&copy.log), Some(ReplicationOffset(end)));
            }
        }
    }
}
