//! Slots that move to and fro between two shards while nodes fail, as a seeded world around the real machines of both sides.
//!
//! Each shard has a primary and a replica. What is between those two is simple here and always right, and the metadata group is one
//! log that never fails: [`shard_sim`](crate::shard_sim) and [`sim`](crate::sim) try that. So whatever goes wrong is the handover's:
//! what the machines of [`nuthatch_cluster::migration`] and the topology decide, and what whoever performs it must keep to.
//!
//! What is checked: a read that is answered shows every write that was acknowledged before, or a later one to its key, whoever
//! answers it, and nothing that FLUSHALL has removed; clients do not wait behind shut gates for long; the topology keeps its invariants; and when the faults end, every
//! migration ends and one node serves. `handover_model` goes through every interleaving of a smaller world.
//!
//! A simulator that finds nothing proves nothing: each rule of [`OF_MIGRATION`](nuthatch_cluster::mutation::Mutation::OF_MIGRATION) is taken away in turn, and must be missed.
//!
//! [`world`] is time, clients and faults, [`shards`] the nodes, [`group`] what is agreed on, [`moves`] the two sides at work.

pub mod group;
pub mod moves;
pub mod shards;
pub mod world;

use std::ops::AddAssign;

/// What happened in a run, to see that enough did.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Report {
    /// Migrations that were committed.
    pub commits: u64,
    /// Those that were given up.
    pub aborts: u64,
    /// How often a shard failed over while slots moved: the one that they left, and the one that they went to.
    pub failovers: [u64; 2],
    /// How often one of them was emptied meanwhile.
    pub flushes: u64,
    /// How often records came to a target without memory for them.
    pub overflows: u64,
    /// Writes that were acknowledged.
    pub writes: u64,
    /// Reads that were answered.
    pub reads: u64,
}

impl AddAssign for Report {
    fn add_assign(&mut self, other: Self) {
        self.commits += other.commits;
        self.aborts += other.aborts;
        self.failovers[0] += other.failovers[0];
        self.failovers[1] += other.failovers[1];
        self.flushes += other.flushes;
        self.overflows += other.overflows;
        self.writes += other.writes;
        self.reads += other.reads;
    }
}
