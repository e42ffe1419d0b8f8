//! What a cluster must have for a fault to do anything: a run whose links are cut between nobody and nobody would keep every promise.

use super::scenario::{Act, Harm, Mishap, Scenario, Shape};
use crate::conformance::Trouble;

/// How many there must be at least.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Least {
    shards: usize,
    /// Of each shard.
    replicas: usize,
    /// In all.
    nodes: usize,
}

/// Anything that is a cluster.
const ANY: Least = Least { shards: 1, replicas: 0, nodes: 1 };

/// One shard is hit, and another one is needed for that.
const OTHERS: Least = Least { shards: 2, ..ANY };

/// A replica is hit, or loses its primary.
const REPLICAS: Least = Least { replicas: 1, ..ANY };

const fn nodes(nodes: usize) -> Least {
    Least { nodes, ..ANY }
}

fn least(act: Act) -> Least {
    match act {
        Act::Kill
        | Act::LoseAll
        | Act::Blackout(_)
        | Act::Restart
        | Act::Rolling
        | Act::Retire
        | Act::Stop
        | Act::StopDrifting(_)
        | Act::Grow => ANY,
        Act::KillTwo => Least { replicas: 2, ..ANY },
        Act::KillLeader => OTHERS,
        Act::StopLeader => Least { replicas: 1, ..OTHERS },
        // Five of them vote, and another one is to get a vote.
        Act::Regroup => Least { shards: 2, replicas: 1, nodes: 6 },
        Act::Switch | Act::StopReplica | Act::Starve | Act::Clock => REPLICAS,
        Act::Cut(shape) => least_to_cut(shape),
        Act::Move(
            Mishap::KillSource
            | Mishap::KillTarget
            | Mishap::StopSource
            | Mishap::KillWinner
            | Mishap::Cut
            | Mishap::Quorum
            | Mishap::Blackout
            | Mishap::Bulk
            | Mishap::Watch
            | Mishap::Meddle
            | Mishap::Full,
        ) => OTHERS,
        Act::Disk(Harm::Full | Harm::Sync) => Least { replicas: 1, ..OTHERS },
        Act::Disk(Harm::Flip) => REPLICAS,
    }
}

fn least_to_cut(shape: Shape) -> Least {
    match shape {
        Shape::Isolate | Shape::Deaf => nodes(2),
        Shape::Others | Shape::Islands => OTHERS,
        // Of three voters, each has two neighbours, and so reaches all. There are five as soon as there are as many nodes.
        Shape::Ring => Least { nodes: 5, ..REPLICAS },
        Shape::Minority => Least { nodes: 5, replicas: 1, ..OTHERS },
        Shape::Bridge => nodes(3),
        Shape::Replicas | Shape::Mute | Shape::Flap | Shape::Slow | Shape::Breaking | Shape::Narrow => {
            REPLICAS
        }
    }
}

/// Whether the fault does anything to so many shards with so many replicas each.
///
/// # Errors
/// If not: which option is to be another one.
pub fn check(scenario: &Scenario, shards: usize, replicas: usize) -> Result<(), Trouble> {
    let least = least(scenario.act);
    let count = shards * (1 + replicas);
    let mend = if shards < least.shards {
        format!("--shards {shards}: give it --shards {} or more", least.shards)
    } else if replicas < least.replicas {
        format!("--replicas {replicas}: give it --replicas {} or more", least.replicas)
    } else if count < least.nodes {
        let enough = least.nodes.div_ceil(shards) - 1;
        format!(
            "{count} nodes (--shards {shards}, --replicas {replicas}): give it --replicas {enough} or more"
        )
    } else {
        return Ok(());
    };
    Err(Trouble(format!("the faults of {} do nothing with {mend}", scenario.name)))
}
