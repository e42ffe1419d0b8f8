//! Anything with more than one node, and the rules of the house.
//!
//! Nobody depends on this crate. [`sim`] is a seeded world for the metadata group, [`shard_sim`] one for
//! a replicated shard, [`handover_sim`] one for slots that move between two, [`standby_sim`] one for two clusters.
//! [`transcript`] replays readable files
//! of commands and answers, [`topology_log`] puts arbitrary bytes through the topology's rules, [`process`] starts real
//! servers on loopback ports, [`partition`] breaks clusters of them while clients watch. [`tidy`] holds the rules that `tests/tidy.rs` runs over the repository.

pub mod conformance;
#[doc(hidden)]
pub mod entry_sim;
pub mod handover_sim;
pub mod partition;
pub mod shard_sim;
pub mod sim;
pub mod standby_sim;
pub mod tidy;
pub mod topology_log;
pub mod transcript;

/// Real servers on loopback ports, from [`nuthatch_harness`].
pub mod process {
    pub use nuthatch_harness::{Connection as Conversation, Server, eventually, free_port, free_ports};
}
