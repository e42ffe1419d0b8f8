//! How a shard returns from the copies on its members' disks.
//!
//! An in-sync member that restarts with a copy keeps its entry in the in-sync set, under its old incarnation. Nothing can
//! be committed until a live primary removes that entry or a live member is promoted. So when no member is left running,
//! the set still names exactly the nodes that received every committed write, and the furthest of their copies is chosen:
//!
//! - once all of them have reported; or
//! - once the missing ones are declared failed, if one of the reported copies is known to be complete.
//!
//! Anything else may lose writes that another disk still has, and is left to an operator ([`Topology::accept_copy`]).

use nuthatch_proto::ids::{Epoch, LogIndex, NodeId, ShardId};

use super::super::shard::{CopyReport, Grant, Restarted, Shard, ShardState};
use super::super::{ClusterVersion, Rejected, Topology};
use crate::mutation::Mutation;
use crate::replication::durability::{Durability, Policy};

impl Topology {
    /// Records the disk copy of an in-sync member that has restarted. Returns `false` if the copy does not count.
    pub(super) fn note_copy(&mut self, node: NodeId, copy: CopyReport) -> bool {
        // Old entries are replayed, and all voters must reach the same state.
        if self.version() < ClusterVersion::V2 {
            return false;
        }
        let Some(shard) = self.shard_mut(copy.shard).ok().filter(|shard| copy.is_of(shard)) else {
            return false;
        };
        let Some(&member) = shard.isr.iter().find(|member| member.node == node) else { return false };
        // A forced recovery names the holder of an outdated copy under an incarnation that never ran.
        if shard.is_offline() && member.incarnation.0 == 0 {
            return false;
        }
        shard.restarted.retain(|known| known.member != member);
        shard.restarted.push(Restarted { member, copy });
        shard.isr_version += 1;
        shard.state = ShardState::Active;
        true
    }

    /// Gives a primary to each shard that can return from disk now. Runs after every change.
    pub(super) fn review_recoveries(&mut self, index: LogIndex) {
        for place in 0..self.shards.len() {
            if let Some(primary) = self.copy_to_recover_from(&self.shards[place]) {
                self.grant_recovered(index, self.shards[place].id, primary);
            }
        }
    }

    /// Begins an epoch that may lack committed writes, so that a missing receipt from before it proves nothing.
    fn grant_recovered(&mut self, index: LogIndex, id: ShardId, primary: Grant) {
        let slot_epoch = self.next_epoch(index);
        let Ok(shard) = self.shard_mut(id) else { return };
        shard.grant(primary, &[], slot_epoch);
        let epoch = shard.epoch;
        self.set_recovered(id, epoch);
    }

    fn copy_to_recover_from(&self, shard: &Shard) -> Option<Grant> {
        let is_complete = |known: &Restarted| self.is_complete(shard, known);
        let furthest = shard.restarted.iter().max_by_key(|known| {
            let is_up = !self.has_failed(known.member.node);
            (known.copy.epoch, known.copy.offset, is_complete(known), is_up, known.member == shard.primary)
        })?;
        // Otherwise a primary whose replicas must not take over would never return from an orderly restart.
        let has_no_successor = furthest.member == shard.primary
            && shard.unreported().all(|node| self.priorities(shard).rank(node).is_none());
        let is_due = shard.unreported().next().is_none()
            || ((self.has_no_live_copy(shard) || has_no_successor)
                && shard.restarted.iter().any(is_complete))
            || self.rules.broken(Mutation::FirstCopy);
        self.registered(furthest.member.node).filter(|_| is_due)
    }

    /// Whether the copy has every write that clients were told is done. With `async` only the primary's can.
    fn is_complete(&self, shard: &Shard, known: &Restarted) -> bool {
        // Until version 9, some member may have `async` as its default.
        let durability =
            if self.version() < ClusterVersion::V9 { Durability::Async } else { Durability::default() };
        let policy = Policy { durability, ..Policy::default() }.agreed(self);
        known.copy.complete
            && known.copy.incarnation == known.member.incarnation
            && (known.member == shard.primary || policy.durability == Durability::Insync)
    }

    /// Whether every in-sync member of the shard has restarted or is declared failed.
    pub fn has_no_live_copy(&self, shard: &Shard) -> bool {
        shard.is_offline() || shard.unreported().all(|node| self.has_failed(node))
    }

    /// Whether the shard has a disk copy, but waits for failed members that may have a better one.
    pub fn awaits_copies(&self, shard: &Shard) -> bool {
        !shard.restarted.is_empty() && self.has_no_live_copy(shard)
    }

    /// Makes a member the primary with whatever it holds, on an operator's command.
    pub(super) fn accept_copy(
        &mut self,
        index: LogIndex,
        id: ShardId,
        epoch: Epoch,
        member: Grant,
    ) -> Result<(), Rejected> {
        let shard = self.shard(id).ok_or(Rejected::UnknownShard(id))?;
        if shard.epoch != epoch {
            return Err(Rejected::OtherEpoch { shard: id, epoch: shard.epoch });
        }
        if !self.has_no_live_copy(shard) {
            return Err(Rejected::NotOffline(id));
        }
        if !shard.members().any(|node| node == member.node) {
            return Err(Rejected::NotAReplica(member.node));
        }
        if self.registered(member.node) != Some(member) {
            return Err(Rejected::OtherIncarnation(member.node));
        }
        self.grant_recovered(index, id, member);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::ids::ReplicationOffset;

    use super::super::super::arbitrary::{address, after, copied, life, node_id, restart, shard_id};
    use super::super::super::{NodeState, ProcessId, Profile, ProposalId, StorageId};
    use super::super::settings::MAX_MEMBER_SETTINGS;
    use super::*;
    use crate::replication::durability::DURABILITY;
    use crate::topology::property::codec::read::recovered_in;
    use crate::topology::{Proposal, TopologyChange};

    /// Node 1 is the primary, node 2 is in sync, node 3 is not.
    fn cluster() -> Topology {
        copied()
    }

    fn shard(topology: &Topology) -> &Shard {
        topology.shard(shard_id(1)).expect("it stays")
    }

    /// The running node that is the primary.
    fn serving(topology: &Topology) -> Option<u8> {
        (1..=3).find(|number| shard(topology).primary == life(topology, node_id(*number)))
    }

    fn apply(topology: &Topology, change: TopologyChange) -> Topology {
        let next = after(topology, &change).expect("it is legal");
        let proposal = Proposal { id: ProposalId { node: node_id(1), seq: 1 }, changes: vec![change] };
        assert_eq!(Proposal::decode(&proposal.encode()), Ok(proposal));
        assert_eq!(Topology::decode(&next.encode()).as_ref(), Ok(&next));
        next
    }

    /// What the first incarnation of a node left on its disk.
    fn copy(number: u8, offset: u64, complete: bool) -> CopyReport {
        let &Shard { id: shard, history, epoch, .. } = shard(&cluster());
        let incarnation = life(&cluster(), node_id(number)).incarnation;
        CopyReport { shard, history, incarnation, epoch, offset: ReplicationOffset(offset), complete }
    }

    fn back(topology: &Topology, number: u8, copy: CopyReport) -> Topology {
        let process = ProcessId(u128::from(topology.applied().0).to_be_bytes());
        let (node, storage, address) = (node_id(number), StorageId([number; 16]), address(number));
        apply(topology, TopologyChange::RegisterWithCopy { node, storage, process, address, copy })
    }

    fn fail(topology: &Topology, number: u8) -> Topology {
        let Grant { node, incarnation } = life(topology, node_id(number));
        apply(topology, TopologyChange::SetState { node, incarnation, state: NodeState::Failed })
    }

    #[test]
    fn the_furthest_in_sync_copy_wins_once_all_have_reported() {
        let waiting = back(&back(&cluster(), 3, copy(3, 99, true)), 1, copy(1, 5, false));
        assert_eq!(serving(&fail(&waiting, 2)), None);
        for (offset, winner) in [(4, 1), (5, 1), (6, 2)] {
            let recovered = back(&waiting, 2, copy(2, offset, false));
            assert_eq!(serving(&recovered), Some(winner));
            assert_eq!(shard(&recovered).history, shard(&waiting).history);
        }
        assert_eq!(serving(&restart(&waiting, 2)), Some(1), "no copy is a report too");
    }

    #[test]
    fn a_complete_copy_waits_only_for_members_that_may_be_running() {
        let waiting = back(&cluster(), 1, copy(1, 5, true));
        assert_eq!((serving(&waiting), serving(&fail(&waiting, 2))), (None, Some(1)));
        let earlier = CopyReport { incarnation: copy(3, 0, true).incarnation, ..copy(1, 5, true) };
        assert_eq!(serving(&fail(&back(&cluster(), 1, earlier), 2)), None, "another incarnation wrote it");
    }

    #[test]
    fn a_complete_primary_returns_if_its_replicas_must_not_take_over() {
        let profile = Profile { priority: 0, ..Profile::default() };
        let topology = apply(&cluster(), TopologyChange::SetProfile { node: node_id(2), profile });
        assert_eq!(
            [false, true].map(|complete| serving(&back(&topology, 1, copy(1, 5, complete)))),
            [None, Some(1)]
        );
    }

    #[test]
    fn a_replicas_copy_is_complete_only_with_insync() {
        let chosen = TopologyChange::Config { key: DURABILITY.into(), value: Some("async".into()) };
        for (topology, primary) in [(apply(&cluster(), chosen), 1), (cluster(), 2)] {
            let topology = fail(&back(&topology, 2, copy(2, 5, true)), 1);
            assert_eq!(shard(&topology).primary.node, node_id(primary));
        }
    }

    #[test]
    fn a_copy_counts_for_nothing_at_version_1_or_from_another_history() {
        let foreign = CopyReport { history: LogIndex(77), ..copy(1, 5, true) };
        for (topology, copy) in
            [(cluster().at_version(ClusterVersion::V1), copy(1, 5, true)), (cluster(), foreign)]
        {
            assert_eq!(shard(&back(&topology, 1, copy)), shard(&restart(&topology, 1)));
        }
    }

    #[test]
    fn an_offline_shard_returns_with_its_files_or_from_an_accepted_copy() {
        let accept = |topology: &Topology| TopologyChange::AcceptCopy {
            shard: shard_id(1),
            epoch: shard(topology).epoch,
            member: life(topology, node_id(3)),
        };
        assert_eq!(after(&cluster(), &accept(&cluster())), Err(Rejected::NotOffline(shard_id(1))));
        let offline = restart(&restart(&cluster(), 2), 1);
        assert_eq!(serving(&back(&offline, 2, copy(2, 5, true))), None, "it had left the in-sync set");
        assert_eq!(serving(&back(&offline, 1, copy(1, 5, false))), Some(1));
        let accepted = apply(&offline, accept(&offline));
        assert_eq!((serving(&accepted), shard(&accepted).history), (Some(3), shard(&offline).history));
    }

    #[test]
    fn from_version_5_an_epoch_from_disk_or_from_an_accepted_copy_is_a_barrier() {
        for (version, barrier) in [(ClusterVersion::V4, Epoch(0)), (ClusterVersion::V5, Epoch(2))] {
            let start = cluster().at_version(version);
            let &Shard { id: shard, epoch, .. } = shard(&start);
            let offline = restart(&restart(&start, 2), 1);
            let accept = TopologyChange::AcceptCopy { shard, epoch, member: life(&offline, node_id(3)) };
            assert_eq!(recovered_in(&apply(&offline, accept), shard), barrier);
            assert_eq!(recovered_in(&back(&offline, 1, copy(1, 5, true)), shard), barrier);
            let primary = life(&start, node_id(2));
            let promote = TopologyChange::Promote { shard, epoch, primary, fenced: Vec::new() };
            assert_eq!(recovered_in(&apply(&back(&start, 1, copy(1, 5, true)), promote), shard), Epoch(0));
        }
    }

    #[test]
    fn a_barrier_fits_beside_full_settings_and_ends_with_its_shard() {
        let mut full = restart(&cluster(), 2);
        full.settings.extend((0..MAX_MEMBER_SETTINGS).map(|number| (format!("shared {number}"), "1".into())));
        let mut recovered = back(&full, 1, copy(1, 5, false));
        assert_eq!(recovered_in(&recovered, shard_id(1)), Epoch(2));
        assert!(recovered.set_config("shared more", Some("1")).is_err());
        for number in [3, 2, 1] {
            recovered.withdraw(LogIndex(99), node_id(number));
        }
        assert_eq!(recovered_in(&recovered, shard_id(1)), Epoch(0));
    }
}
