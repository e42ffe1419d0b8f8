//! The released frames of a forwarding link, and the messages that released functions take.

use nuthatch_proto::framing::Laden;
use nuthatch_proto::internal;
use nuthatch_proto::rpc::{PeerCredentials, RaftMessage};
use prost::Message;
use prost::bytes::Bytes;

// `Machine::step`, `Ready`, `Persisted` and `metadata::wire` expose this message, and the semver check does not compare
// types. If it grows, this line fails, and they need wrappers here.
const _: fn(RaftMessage) -> internal::rpc::RaftMessage = std::convert::identity;

/// The first frame of a link.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct Hello {
    /// The entry node's ID.
    #[prost(bytes = "vec", tag = "1")]
    pub from: Vec<u8>,
    /// The index of its IO thread. A link replaces an earlier one of the same node and thread.
    #[prost(uint32, tag = "2")]
    pub thread: u32,
    /// The ID of the node that it expects at this address.
    #[prost(bytes = "vec", tag = "3")]
    pub to: Vec<u8>,
    /// Its `cluster-secret`.
    #[prost(bytes = "bytes", tag = "4")]
    pub secret: Bytes,
    /// Its proof of membership.
    #[prost(message, optional, tag = "5")]
    pub credentials: Option<PeerCredentials>,
}

/// Every later frame. Its fields apply in their order.
#[derive(Clone, PartialEq, Message)]
#[non_exhaustive]
pub struct Frame {
    /// The channel, numbered by the entry node.
    #[prost(uint64, tag = "1")]
    pub channel: u64,
    /// Opens the channel for the client with this ID at the entry node, unless it is 0.
    #[prost(uint64, tag = "2")]
    pub client: u64,
    /// The address of that client.
    #[prost(string, tag = "3")]
    pub address: String,
    /// The next bytes of the stream.
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
    /// The sender has consumed so many more bytes of the opposite stream.
    #[prost(uint32, tag = "5")]
    pub credit: u32,
    /// Ends both streams.
    #[prost(bool, tag = "6")]
    pub close: bool,
}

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
    use nuthatch_proto::framing::decode;

    use super::*;

    #[test]
    fn frames_of_version_4_are_read() {
        let mut bytes = b"\0\0\0\x0b\0\0\0\0\x0a\x01a\x10\x02\x1a\x01b\x22\x01s\0\0\0\x0b\0\0\0\x02\x08\x01\x10\x07\x1a\x01x\x28\x09\x30\x01hi"[..].into();
        let hello =
            Hello { from: "a".into(), thread: 2, to: "b".into(), secret: "s".into(), credentials: None };
        assert_eq!(decode(&mut bytes, 100), Ok(Some(hello)));
        let frame =
            Frame { channel: 1, client: 7, address: "x".into(), data: "hi".into(), credit: 9, close: true };
        assert_eq!(decode(&mut bytes, 100), Ok(Some(frame)));
    }
}
