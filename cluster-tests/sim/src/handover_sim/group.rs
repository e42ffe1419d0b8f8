//! The metadata group as one log that never fails. What an entry makes of the cluster is decided by the real [`Topology`].
//!
//! Nodes 0 and 1 are of the first shard, 2 and 3 of the second.

use std::sync::Arc;

use nuthatch_cluster::mutation::{Mutation, Rules};
use nuthatch_cluster::topology::{
    Grant, GroupId, MigrationId, Role, Shard, SlotRange, Topology, TopologyChange,
};
use nuthatch_proto::ids::{Epoch, LogIndex};
use nuthatch_proto::slot::Slot;

use crate::shard_sim::metadata::{joiner, node_id, place_of, registration};

/// The one that moves: what is so of it is so of any number.
pub(crate) const SLOT: Slot = Slot::new(7).expect("it is below the count");

/// Slots on their way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Move {
    pub(super) id: MigrationId,
    /// The shard that they leave.
    pub(super) from: usize,
    /// The epochs of that one and of the other when it began.
    pub(super) epochs: [Epoch; 2],
}

/// What an entry of the log makes of the cluster, as far as nodes go by it here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Agreed {
    pub(super) primaries: [usize; 2],
    pub(super) epochs: [Epoch; 2],
    /// Whether each shard's replica is in sync.
    pub(super) in_sync: [bool; 2],
    /// The shard that has the slots.
    pub(super) owner: usize,
    pub(super) moving: Option<Move>,
}

/// The group.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) topology: Arc<Topology>,
}

impl Group {
    /// Two shards with a replica in sync each; the first has the slots.
    pub(super) fn new(broken: Option<Mutation>) -> Self {
        let slots = vec![SlotRange::single(SLOT)];
        let topology = Topology::singleton(GroupId([9; 16]), LogIndex(1), joiner(0, slots));
        let mut group = Self { topology: topology.ruled_by(Rules::without(broken)).into() };
        for place in 1..4 {
            let join = TopologyChange::Join { joiner: joiner(place, Vec::new()), role: Role::Watcher };
            assert!(group.apply(&join), "a cluster is set up");
        }
        for (primary, replica) in [(0, 1), (2, 3)] {
            let (node, primary) = (node_id(replica), node_id(primary));
            assert!(group.apply(&TopologyChange::Replicate { node, primary }), "it has nothing");
            assert!(group.apply(&group.grow(replica)), "it has all that there is");
        }
        group
    }

    /// Applies an entry; whether it was not refused.
    pub(super) fn apply(&mut self, change: &TopologyChange) -> bool {
        let index = LogIndex(self.topology.applied().0 + 1);
        let applied = self.topology.apply(index, change);
        let done = applied.is_ok();
        self.topology = applied.unwrap_or_else(|_| self.topology.advanced(index)).into();
        done
    }

    /// What nodes learn.
    pub(super) fn agreed(&self) -> Agreed {
        let shards = [self.shard(0), self.shard(2)];
        let number = |shard: &Shard| place_of(shard.primary.node) / 2;
        let moving = self.topology.migrations().iter().rfind(|migration| migration.is_syncing());
        Agreed {
            primaries: shards.map(|shard| place_of(shard.primary.node)),
            epochs: shards.map(|shard| shard.epoch),
            in_sync: shards.map(|shard| shard.isr.len() > 1),
            owner: self.topology.owner(SLOT).map(number).expect("it only moves"),
            moving: moving.map(|migration| Move {
                id: migration.id,
                from: usize::from(migration.from != shards[0].id),
                epochs: [migration.from_epoch, migration.to_epoch],
            }),
        }
    }

    /// The first rule of the topology that does not hold.
    pub(super) fn broken_invariant(&self) -> Option<&'static str> {
        self.topology.broken_invariant()
    }

    /// A node's next process makes itself known.
    pub(super) fn register(place: usize, life: u64) -> TopologyChange {
        registration(place, 4 * life + place as u64 + 1)
    }

    /// The replica has caught up.
    pub(super) fn grow(&self, replica: usize) -> TopologyChange {
        let &Shard { id: shard, epoch, isr_version, primary: by, .. } = self.shard(replica);
        TopologyChange::GrowIsr { shard, epoch, isr_version, by, member: self.life(replica) }
    }

    /// The replica is not waited for any more.
    pub(super) fn shrink(&self, replica: usize) -> TopologyChange {
        let &Shard { id: shard, epoch, isr_version, primary: by, .. } = self.shard(replica);
        TopologyChange::ShrinkIsr { shard, epoch, isr_version, by, out: self.life(replica) }
    }

    /// The replica takes over.
    pub(super) fn promote(&self, replica: usize) -> TopologyChange {
        let &Shard { id: shard, epoch, .. } = self.shard(replica);
        TopologyChange::Promote { shard, epoch, primary: self.life(replica), fenced: Vec::new() }
    }

    /// The slots are to go to the other shard.
    pub(super) fn start(&self) -> TopologyChange {
        let Agreed { primaries, owner, .. } = self.agreed();
        let [from, to] = [owner, 1 - owner].map(|shard| node_id(primaries[shard]));
        let slots = vec![SlotRange::single(SLOT)];
        TopologyChange::StartMigration { slots, from, to }
    }

    fn shard(&self, place: usize) -> &Shard {
        self.topology.shard_of(node_id(place)).expect("nobody leaves")
    }

    fn life(&self, place: usize) -> Grant {
        let node = self.topology.node(node_id(place)).expect("nobody leaves");
        Grant { node: node.id, incarnation: node.incarnation }
    }
}
