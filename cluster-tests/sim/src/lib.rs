//! Seeded simulations of the state machines in `nuthatch-cluster`. The crate does not depend on the node, so an edit to the
//! node does not rebuild it.
//!
//! [`sim`] simulates the metadata group, [`shard_sim`] a replicated shard, [`handover_sim`] a migration between two shards,
//! and [`standby_sim`] two clusters. `entry_sim` adds entry nodes to a shard or a migration. [`transcript`] replays files of
//! commands and replies.

pub mod entry_sim;
mod events;
pub mod handover_sim;
#[expect(missing_docs, reason = "many names need no comment")]
pub mod register;
pub mod shard_sim;
pub mod sim;
pub mod standby_sim;
pub mod transcript;
