//! Runs more seeds of a simulation than the tests do, and ends with the trace of the first one that breaks an invariant.
//!
//! ```text
//! cargo run --release -p nuthatch-sim --bin simulate -- replication --seeds 10000
//! ```

use clap::{Parser, ValueEnum};
use nuthatch_sim::{handover_sim, shard_sim, sim};

/// Runs the cluster's machines in a simulated world with faults.
#[derive(Debug, Parser)]
struct Arguments {
    /// Which world.
    world: World,
    /// How many seeds, from 0 on.
    #[arg(long, default_value_t = 300)]
    seeds: u64,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum World {
    /// The metadata group.
    Metadata,
    /// A shard with its replicas.
    Replication,
    /// Two shards between which slots move.
    Handover,
}

fn main() {
    let Arguments { world, seeds } = Arguments::parse();
    match world {
        World::Metadata => _ = sim::world::RUNS.check_seeds(seeds, Default::default()),
        World::Replication => _ = shard_sim::world::RUNS.check_seeds(seeds, Default::default()),
        World::Handover => _ = handover_sim::world::RUNS.check_seeds(seeds, Default::default()),
    }
}
