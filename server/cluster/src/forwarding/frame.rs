//! The frames of a forwarding link.
//!
//! The entry node sends a [`Hello`] and waits for an empty frame. After that the link carries *channels*: one pair of RESP byte
//! streams for each client. Channel 0 does not exist, so an empty frame also serves as a heartbeat.
//!
//! `forwarding.proto` describes the frames.

pub use nuthatch_proto::rpc::{ForwardingFrame as Frame, ForwardingHello as Hello};

/// How many bytes of a channel may be sent and not yet credited.
pub const WINDOW: usize = 256 * 1024;
