//! Two clusters, one the standby of the other, as a seeded simulation of the machines in [`nuthatch_cluster::standby`].
//!
//! Each metadata group is one log, which its primaries apply late. Replicas are only a commit offset that lags:
//! [`shard_sim`](crate::shard_sim) tests those. A slot is a list of unique numbers, so a repeated or skipped record shows.
//! Each number takes one unit of memory.
//!
//! `shard` is a primary's data, `cluster` the metadata and migrations, `link` the node's drivers, `world` the clients,
//! operators and faults, and `checks` the invariants.

mod checks;
mod cluster;
mod link;
mod options;
mod shard;
mod world;

use nuthatch_proto::slot::Slot;

pub use self::options::{Mistake, Options, RUNS, Report, Scenario};

const SLOTS: usize = 4;

fn slots() -> impl Iterator<Item = Slot> {
    Slot::all().take(SLOTS)
}
