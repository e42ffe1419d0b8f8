//! The current frames of a forwarding link, from `forwarding.proto`.

use bytes::Bytes;

pub use super::rpc::{ForwardingFrame as Frame, ForwardingHello as Hello};
use crate::framing::Laden;

impl Laden for Hello {
    fn load(&mut self) -> Option<&mut Bytes> {
        None
    }
}

impl Laden for Frame {
    fn load(&mut self) -> Option<&mut Bytes> {
        Some(&mut self.data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::framing::decode;

    #[test]
    fn frames_of_version_4_are_read() {
        let mut bytes = b"\0\0\0\x0b\0\0\0\0\x0a\x01a\x10\x02\x1a\x01b\x22\x01s\0\0\0\x0b\0\0\0\x02\x08\x01\x10\x07\x1a\x01x\x28\x09\x30\x01hi"[..].into();
        let hello =
            Hello { from: "a".into(), thread: 2, to: "b".into(), secret: "s".into(), credentials: None };
        assert_eq!(decode(&mut bytes, 100), Ok(Some(hello)));
        let frame = Frame {
            channel: 1,
            client: 7,
            address: "x".into(),
            data: "hi".into(),
            credit: 9,
            close: true,
            ..Frame::default()
        };
        assert_eq!(decode(&mut bytes, 100), Ok(Some(frame)));
    }
}
