//! Adds a primary's clock, watermark and disk copy to its frames.

use nuthatch_cluster::replication::position::Position;
use nuthatch_proto::ids::{Epoch, ReplicationOffset};
use nuthatch_proto::rpc::primary_frame::Frame;
use nuthatch_proto::rpc::{PrimaryFrame, ReplicationPosition};

use super::driver::Core;

pub(super) fn timed_frame(frame: Frame, core: &Core) -> PrimaryFrame {
    let shared = &core.shared;
    let clock = &shared.replication.clock;
    let is_timed = matches!(frame, Frame::Sync(_));
    PrimaryFrame {
        watermark: matches!(frame, Frame::Append(_)).then(|| core.watermark()).flatten(),
        loaded: is_timed.then(|| loaded_copy(core)).flatten(),
        frame: Some(frame),
        time: is_timed.then(|| clock.now().0),
        wall_offset: clock.wall_offset().millis(),
        has_more: false,
    }
}

/// The end of the disk copy that the primary's process started from.
fn loaded_copy(core: &Core) -> Option<ReplicationPosition> {
    let Position { epoch, offset } = core.shared.replication.freshness.loaded.lock().as_ref()?.position()?;
    Some(ReplicationPosition { epoch: epoch.0, offset: offset.0 })
}

pub(super) fn loaded_position(copy: ReplicationPosition) -> Position {
    Position { epoch: Epoch(copy.epoch), offset: ReplicationOffset(copy.offset) }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn the_encoding_of_version_7_stays_readable() {
        assert!(PrimaryFrame::decode(&b"\x88\x01\x01"[..]).unwrap().has_more);
    }

    #[test]
    fn the_encoding_of_version_5_stays_readable() {
        let frame = PrimaryFrame::decode(&b"\x82\x01\x04\x08\x07\x10\x09"[..]).unwrap();
        assert!(matches!(frame.loaded, Some(ReplicationPosition { epoch: 7, offset: 9 })));
    }
}
