//! Sockets and connections between nodes, without what is said on them.
//!
//! [`bind`] and [`listening`] open listening sockets. [`incoming`] accepts peers, [`peers`] dials them with
//! [`credentials`], and [`tls`] encrypts both directions.
//! [`outbox`] queues Raft messages, and [`direct`] frames the replication stream. Whatever a peer sends is bounded in
//! size, number and time.

pub(crate) mod bind;
pub(crate) mod callers;
pub(crate) mod credentials;
mod dial;
pub(crate) mod direct;
pub(crate) mod incoming;
pub(crate) mod listening;
pub(crate) mod mux;
pub(crate) mod outbox;
pub(crate) mod outgoing;
pub(crate) mod peers;
pub(crate) mod pipe;
pub(crate) mod secret;
pub(crate) mod stream;
pub(crate) mod tls;
pub(crate) mod unix;
pub(crate) mod version;
