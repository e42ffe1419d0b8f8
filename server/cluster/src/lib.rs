//! The control plane of Nuthatch, as values and deterministic machines: what the cluster looks like, how that may
//! change, and where a command belongs.
//!
//! Nothing here reads a clock, rolls dice, opens a socket or touches a disk. [`topology`] is the value that the
//! metadata group agrees on, and the pure function that changes it; [`ring`] decides which shard should own which slot, and
//! [`rebalance`] what moves next for that;
//! [`replication`] says who may serve a shard and what of it is committed; [`migration`] hands slots over between shards; [`routing`] answers a command's question;
//! [`views`] draws the topology as Redis's CLUSTER commands show it. Which rule of all these a test breaks, [`mutation`] says.

pub mod endpoint;
pub mod forwarding;
pub mod intent;
mod known_error;
pub mod metadata;
pub mod migration;
pub mod mutation;
pub mod placement;
pub mod rebalance;
pub mod replication;
pub mod ring;
pub mod routing;
pub mod standby;
pub mod topology;
pub mod views;
pub mod window;

pub use self::known_error::KnownError;
