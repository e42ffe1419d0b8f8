//! Operator procedures that a run can go through on top of its random faults.

use std::collections::BTreeMap;

use nuthatch_cluster::metadata::{PersistBatch, vote};
use nuthatch_cluster::replication::position::{History, Log};
use nuthatch_cluster::topology::change::rebuild::Survivor;
use nuthatch_cluster::topology::{GroupId, RaftId, Topology};
use nuthatch_proto::ids::NodeId;

use super::super::disk::Disk;
use super::{Happening, Mutation, Place, World};

/// A procedure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Drill {
    /// The cluster starts at version 1, and its nodes restart on the current release and publish zones.
    Upgrade,
    /// A voter's disk is copied during the faults and put back after them.
    Rollback,
    /// About half of the nodes are destroyed, and the rest form a new group.
    Disaster,
    /// Two nodes keep changing roles. At rest, the primary must have the vote.
    Pair,
    /// The replica of two nodes is destroyed as soon as a failover would reply. The other node must go on alone, even if late
    /// proposals then promote the dead one.
    LoseReplica,
}

/// A copy of a voter's disk.
pub(super) struct Backup {
    place: Place,
    raft_id: RaftId,
    disk: Disk,
}

impl World {
    pub(super) fn drill(&mut self, drill: Drill) -> Result<(), String> {
        match drill {
            Drill::Upgrade | Drill::Pair => {}
            Drill::LoseReplica => self.lose_replica(),
            Drill::Rollback => self.back_up(),
            Drill::Disaster => self.destroy_and_rebuild()?,
        }
        Ok(())
    }

    fn lose_replica(&mut self) {
        if self.healed_at.is_some() {
            return;
        }
        let replica = |primary: Place| 1 - primary;
        let Some(primary) =
            (0..2).find(|place| self.can_spare_replica(*place) && self.is_member(replica(*place)))
        else {
            return self.after(1, Happening::Drill(Drill::LoseReplica));
        };
        self.nodes[replica(primary)].process = None;
        self.destroyed = Some(replica(primary));
        // The founder has had the vote from the start, which proves little.
        self.report.drills += u64::from(primary != 0);
    }

    /// Whether that node's own topology makes it the primary of a replica, with a vote that is not moving.
    fn can_spare_replica(&self, place: Place) -> bool {
        let Some(topology) = self.topology_at(place) else { return false };
        let is_primary = vote::preferred_voter(&topology) == Some(self.nodes[place].raft_id);
        is_primary && (!vote::is_moving(&topology) || self.options.mutation == Some(Mutation::IgnoreVote))
    }

    fn back_up(&mut self) {
        let place = self.random.below(self.nodes.len());
        let node = &self.nodes[place];
        if self.is_member(place) && self.ledger.voters().contains(&node.raft_id) && self.can_lose_a_voter() {
            self.backup = Some(Backup { place, raft_id: node.raft_id, disk: node.disk.clone() });
        }
    }

    /// Returns whether there was a backup to restore.
    pub(super) fn restore_backup(&mut self) -> Result<bool, String> {
        let backup = self.backup.take().filter(|backup| self.nodes[backup.place].raft_id == backup.raft_id);
        let Some(Backup { place, disk, .. }) = backup else { return Ok(false) };
        self.nodes[place].disk = disk;
        self.nodes[place].crash(&mut self.random);
        self.start(place)?;
        self.report.drills += 1;
        Ok(true)
    }

    fn destroy_and_rebuild(&mut self) -> Result<(), String> {
        let places = 0..self.nodes.len();
        let mut left: Vec<Place> = places.clone().filter(|_| self.random.chance(500)).collect();
        let newest =
            left.iter().filter_map(|place| self.topology_at(*place)).max_by_key(|known| known.applied());
        let Some(base) = newest else { return Ok(()) };
        left.retain(|place| {
            let node = &self.nodes[*place];
            self.is_member(*place) && node.process.is_some() && base.node_by_raft_id(node.raft_id).is_some()
        });
        let Some(voter) = self.random.pick(&left) else { return Ok(()) };
        let survivors: BTreeMap<_, _> =
            left.iter().filter_map(|place| survivor(&base, self.nodes[*place].id)).collect();
        let group = GroupId([0xd1; 16]);
        let rebuilt =
            base.rebuild(group, self.nodes[voter].id, &survivors).map_err(|error| error.to_string())?;

        self.ledger.rebuilt(&rebuilt.topology, base.applied());
        // Raft messages of the old group stay in flight. Its answers are void, so clients ask the new one.
        self.queue.cancel(|happening| matches!(happening, Happening::Answer(..)));
        self.clients[self.writers..].iter_mut().for_each(|client| client.request = None);
        self.strangers.clear();
        self.leaving.clear();
        for place in places {
            let node = &mut self.nodes[place];
            node.process = None;
            if place == voter {
                node.disk.write(PersistBatch::bootstrap(&rebuilt.topology, node.raft_id));
                node.disk.sync();
            } else if left.contains(&place) {
                node.become_member(group, node.raft_id);
            } else {
                node.wipe(&mut self.random, None);
            }
            self.start(place)?;
        }
        self.report.drills += 1;
        Ok(())
    }
}

fn survivor(topology: &Topology, id: NodeId) -> Option<(NodeId, Survivor)> {
    let (shard, mut log) = (topology.shard_of(id)?, Log::blank());
    log.open(shard.epoch, History(shard.history));
    Some((id, Survivor { process: topology.node(id)?.process, shard: shard.id, log }))
}
