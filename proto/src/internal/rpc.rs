//! The current node-to-node messages and their tonic stubs.
//!
//! They are wire types only: each crate converts them once, at its edge, into types that cannot be wrong. Nothing here
//! validates anything, and `bytes` fields are views of the received frame (`bytes::Bytes`), so a small value that is
//! kept for long must be copied.

use bytes::Bytes;

use crate::framing::Laden;
pub use crate::generated::current::*;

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

impl Laden for RaftMessage {
    fn load(&mut self) -> Option<&mut Bytes> {
        None
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn a_primary_frame_of_version_5_keeps_its_bytes() {
        let bytes = &b"\x38\x05\x6a\x04\x08\x07\x10\x09\x70\x00\x78\x03\x82\x01\x04\x08\x01\x10\x02"[..];
        let frame = PrimaryFrame {
            frame: Some(primary_frame::Frame::Length(5)),
            watermark: Some(Watermark { end: 7, index: 9 }),
            time: Some(0),
            wall_offset: -2,
            loaded: Some(ReplicationPosition { epoch: 1, offset: 2 }),
            has_more: false,
        };
        assert_eq!(frame.encode_to_vec(), bytes);
        assert_eq!(PrimaryFrame::decode(bytes), Ok(frame));
    }
}
