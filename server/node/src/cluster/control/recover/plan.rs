//! A recovery plan in the words that the operator confirms.

use std::hash::{DefaultHasher, Hash, Hasher};

use nuthatch_cluster::topology::change::rebuild::{Rebuilt, ShardOutcome};
use nuthatch_cluster::topology::{Shard, Topology};

/// What a recovery would do.
pub(crate) struct Plan {
    /// One line per node, and one per shard with slots.
    pub(crate) lines: Vec<String>,
    pub(super) topology: Topology,
}

impl Plan {
    pub(super) fn new(old: &Topology, Rebuilt { topology, shards }: Rebuilt) -> Self {
        let nodes = old.nodes().map(|node| match topology.node(node.id) {
            Some(_) => format!("Keep node {} ({})", node.address, node.id),
            None => format!("Remove node {} ({}): unreachable", node.address, node.id),
        });
        let mut lines: Vec<_> = nodes.collect();
        lines.sort();
        for shard in old.shards().iter().filter(|shard| old.has_slots(shard.id)) {
            lines.extend(shards.get(&shard.id).map(|outcome| describe(old, shard, *outcome)));
        }
        if let unowned @ 1.. = old.assigned().saturating_sub(topology.assigned()) {
            lines.push(format!(
                "No shard can take {unowned} of these slots yet: assign them with redis-cli --cluster fix"
            ));
        }
        Self { lines, topology }
    }

    /// Equal for plans that read the same.
    pub(crate) fn id(&self) -> String {
        let mut hasher = DefaultHasher::new();
        self.lines.hash(&mut hasher);
        format!("{:016x}", hasher.finish())
    }
}

fn describe(old: &Topology, shard: &Shard, outcome: ShardOutcome) -> String {
    let at = |id| old.node(id).map(|node| node.address.to_string()).unwrap_or_default();
    let action = match outcome {
        ShardOutcome::Kept => "leave it as it is".to_owned(),
        ShardOutcome::Promoted(node) => format!("promote the in-sync replica {}", at(node)),
        ShardOutcome::PromotedStale(node) => {
            format!("DATA LOSS: promote {}, which had fallen behind", at(node))
        }
        ShardOutcome::FromDisk => "restart from the disk of an in-sync member".to_owned(),
        ShardOutcome::Offline(node) => {
            format!("DATA LOSS: stays offline, since {} has only an outdated disk copy", at(node))
        }
        ShardOutcome::Emptied(node) => format!("DATA LOSS: no copy is left; start empty on {}", at(node)),
        ShardOutcome::Dissolved => {
            "DATA LOSS: no member is left; other shards take its slots, empty".to_owned()
        }
    };
    format!("Shard of {} ({} slots): {action}", at(shard.primary.node), old.slots_of(shard.id).count())
}
