//! Anything with more than one node, and the rules of the house.
//!
//! [`partition`] breaks clusters of real servers while clients watch, [`conformance`] runs other projects' test suites, and
//! [`topology_log`] puts arbitrary bytes through the topology's rules. [`tidy`] holds the rules that `tests/tidy.rs` runs over
//! the repository. The simulations are re-exported from [`nuthatch_sim`].

pub mod conformance;
pub mod partition;
pub mod tidy;
pub mod topology_log;

pub use nuthatch_sim::{entry_sim, handover_sim, shard_sim, sim, standby_sim, transcript};

/// Real servers on loopback ports, from [`nuthatch_harness`].
pub mod process {
    pub use nuthatch_harness::{Connection as Conversation, Server, eventually, free_port, free_ports};
}
