//! The node-to-node messages and their tonic stubs.
//!
//! They are wire types only: each crate converts them once, at its edge, into types that cannot be wrong. Nothing here
//! validates anything, and `bytes` fields are views of the received frame (`bytes::Bytes`), so a small value that is
//! kept for long must be copied.

use bytes::Bytes;

pub use self::generated::*;
use crate::framing::Laden;

#[expect(
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    reason = "generated code: what it says is documented in the schema"
)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/nuthatch.cluster.v1.rs"));
    include!(concat!(env!("OUT_DIR"), "/standby_messages.rs"));
}

impl Laden for PrimaryFrame {
    fn load(&mut self) -> Option<&mut Bytes> {
        use primary_frame::Frame;
        match self.frame.as_mut()? {
            Frame::Part(part) | Frame::SlotRecords(part) => Some(part),
            Frame::Append(append) => Some(&mut append.records),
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

impl Laden for ForwardingHello {
    fn load(&mut self) -> Option<&mut Bytes> {
        None
    }
}

impl Laden for ForwardingFrame {
    fn load(&mut self) -> Option<&mut Bytes> {
        Some(&mut self.data)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::framing::decode;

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

    #[test]
    fn forwarding_frames_of_version_4_are_read() {
        let mut bytes = b"\0\0\0\x0b\0\0\0\0\x0a\x01a\x10\x02\x1a\x01b\x22\x01s\0\0\0\x0b\0\0\0\x02\x08\x01\x10\x07\x1a\x01x\x28\x09\x30\x01hi"[..].into();
        let hello = ForwardingHello {
            from: "a".into(),
            thread: 2,
            to: "b".into(),
            secret: "s".into(),
            credentials: None,
        };
        assert_eq!(decode(&mut bytes, 100), Ok(Some(hello)));
        let frame = ForwardingFrame {
            channel: 1,
            client: 7,
            address: "x".into(),
            data: "hi".into(),
            credit: 9,
            close: true,
            ..ForwardingFrame::default()
        };
        assert_eq!(decode(&mut bytes, 100), Ok(Some(frame)));
    }
}
