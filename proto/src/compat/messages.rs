//! The framing of released messages that differ from the current ones.

use bytes::Bytes;

use crate::framing::Laden;
use crate::rpc::{PrimaryFrame, ReplicaFrame, primary_frame};

impl Laden for PrimaryFrame {
    fn load(&mut self) -> Option<&mut Bytes> {
        use primary_frame::Frame;
        match self.frame.as_mut()? {
            Frame::Part(part) | Frame::SlotRecords(part) => Some(part),
            Frame::Append(append) => Some(&mut append.records),
            Frame::Piece(piece) => Some(&mut piece.keys),
            Frame::Sync(_) | Frame::Copied(_) | Frame::End(_) | Frame::Length(_) => None,
        }
    }
}

impl Laden for ReplicaFrame {
    fn load(&mut self) -> Option<&mut Bytes> {
        None
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn released_frames_skip_newer_fields() {
        let frame = Some(primary_frame::Frame::Length(5));
        assert_eq!(PrimaryFrame::decode(&b"\x38\x05\x70\x03"[..]), Ok(PrimaryFrame { frame }));
        assert_eq!(ReplicaFrame::decode(&b"\x78\x88\x27"[..]), Ok(ReplicaFrame { frame: None }));
    }
}
