//! A primary's frame with the fields of cluster versions 4 and 5.
//!
//! On the wire it is a `PrimaryFrame`. That generated type is public and exhaustive, so it cannot gain fields.

use bytes::Bytes;
use nuthatch_cluster::replication::position::Position;
use nuthatch_cluster::topology::ClusterVersion;
use nuthatch_proto::framing::Laden;
use nuthatch_proto::ids::{Epoch, ReplicationOffset};
use nuthatch_proto::rpc::primary_frame::Frame;
use nuthatch_proto::rpc::{ReplicationAppend, SlotPiece};

use super::driver::Core;
use super::watermark::Watermark;

#[derive(prost::Message)]
pub(super) struct TimedFrame {
    #[prost(oneof = "Frame", tags = "1, 2, 3, 4, 5, 6, 7, 8")]
    pub(super) frame: Option<Frame>,
    #[prost(message, optional, tag = "13")]
    pub(super) watermark: Option<Watermark>,
    /// The primary's data clock, in the first frame of a session.
    #[prost(uint64, optional, tag = "14")]
    pub(super) time: Option<u64>,
    /// The primary's wall offset in milliseconds.
    #[prost(sint64, tag = "15")]
    pub(super) wall_offset: i64,
    /// In the first frame of a session, from cluster version 5 on.
    #[prost(message, optional, tag = "16")]
    pub(super) loaded: Option<LoadedCopy>,
}

/// The end of the disk copy that the primary's process started from.
#[derive(Clone, Copy, prost::Message)]
pub(super) struct LoadedCopy {
    #[prost(uint64, tag = "1")]
    epoch: u64,
    #[prost(uint64, tag = "2")]
    offset: u64,
}

impl LoadedCopy {
    fn of(core: &Core) -> Option<Self> {
        let Position { epoch, offset } =
            core.shared.replication.freshness.loaded.lock().as_ref()?.position()?;
        (core.shared.view().topology.version() >= ClusterVersion::V5)
            .then_some(Self { epoch: epoch.0, offset: offset.0 })
    }
}

impl From<LoadedCopy> for Position {
    fn from(copy: LoadedCopy) -> Self {
        Self { epoch: Epoch(copy.epoch), offset: ReplicationOffset(copy.offset) }
    }
}

impl TimedFrame {
    pub(super) fn new(frame: Frame, core: &Core) -> Self {
        let shared = &core.shared;
        let clock = &shared.replication.clock;
        let is_timed =
            matches!(frame, Frame::Sync(_)) && shared.view().topology.version() >= ClusterVersion::V4;
        // Before version 4 the offset stays 0, which is not encoded.
        Self {
            watermark: matches!(frame, Frame::Append(_)).then(|| core.watermark()).flatten(),
            loaded: is_timed.then(|| LoadedCopy::of(core)).flatten(),
            frame: Some(frame),
            time: is_timed.then(|| clock.now().0),
            wall_offset: clock.wall_offset().millis(),
        }
    }
}

impl Laden for TimedFrame {
    fn load(&mut self) -> Option<&mut Bytes> {
        match self.frame.as_mut()? {
            Frame::Part(bytes)
            | Frame::SlotRecords(bytes)
            | Frame::Append(ReplicationAppend { records: bytes, .. })
            | Frame::Piece(SlotPiece { keys: bytes, .. }) => Some(bytes),
            Frame::Sync(_) | Frame::Copied(_) | Frame::End(_) | Frame::Length(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn the_encoding_of_version_5_stays_readable() {
        let frame = TimedFrame::decode(&b"\x82\x01\x04\x08\x07\x10\x09"[..]).unwrap();
        assert!(matches!(frame.loaded, Some(LoadedCopy { epoch: 7, offset: 9 })));
    }
}
