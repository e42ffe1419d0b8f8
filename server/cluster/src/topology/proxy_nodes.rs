//! Proxy-only nodes: entry nodes without data or vote.
//!
//! They are stored apart from the members, so no rule about votes, slots, replicas, health or recovery sees them. What must
//! reach every proxy port uses [`Topology::all_nodes`]. One that leaves has no tombstone, because thousands come and go.

use std::sync::Arc;

use nuthatch_proto::ids::{LogIndex, NodeId};

use super::{Address, Joiner, Node, Rejected, Role, Topology};

/// Each keeps a connection for the topology, and these must leave the cluster port enough for the members.
const MAX_PROXY_NODES: usize = 512;

fn is_same_socket(one: &Address, other: &Address) -> bool {
    one.bus_port == other.bus_port && one.host == other.host
}

impl Topology {
    /// The proxy-only nodes, ascending by id.
    pub fn proxy_nodes(&self) -> impl ExactSizeIterator<Item = &Node> + Clone {
        self.proxy_nodes.values()
    }

    /// The members, and then the proxy-only nodes.
    pub fn all_nodes(&self) -> impl Iterator<Item = &Node> + Clone {
        self.nodes().chain(self.proxy_nodes())
    }

    /// Whether it is one of the proxy-only nodes.
    pub fn is_proxy_node(&self, id: NodeId) -> bool {
        self.proxy_nodes.contains_key(&id)
    }

    /// Whether a proxy-only node has a member's address: one of them has died, and the other was given its IP address.
    pub fn shares_member_address(&self, node: &Node) -> bool {
        self.is_proxy_node(node.id)
            && self.nodes().any(|member| is_same_socket(&member.address, &node.address))
    }

    pub(super) fn join_proxy(&mut self, index: LogIndex, joiner: &Joiner) -> Result<(), Rejected> {
        if !joiner.address.is_valid() {
            return Err(joiner.address.refusal());
        }
        if self.nodes.contains_key(&joiner.id) {
            return Err(Rejected::OtherStorage(joiner.id));
        }
        if self.is_proxy_node(joiner.id) {
            return Ok(());
        }
        let predecessor = self.proxy_nodes().find(|node| is_same_socket(&node.address, &joiner.address));
        if let Some(id) = predecessor.map(|node| node.id) {
            self.remove_proxy(id);
        }
        if self.proxy_nodes.len() >= MAX_PROXY_NODES {
            return Err(Rejected::TooManyNodes(MAX_PROXY_NODES));
        }
        let node = self.new_node(index, joiner, Role::Watcher);
        Arc::make_mut(&mut self.proxy_nodes).insert(node.id, node);
        Ok(())
    }

    pub(super) fn remove_proxy(&mut self, id: NodeId) {
        Arc::make_mut(&mut self.proxy_nodes).remove(&id);
        self.outcomes.0.remove(&id);
    }

    pub(super) fn proxy_nodes_are_valid(&self) -> bool {
        self.proxy_nodes.len() <= MAX_PROXY_NODES
            && self.proxy_nodes().all(|node| node.role == Role::Watcher && !self.nodes.contains_key(&node.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::arbitrary::{after, alone, joiner, node_id};
    use crate::topology::{ClusterVersion, Outcome, Proposal, ProposalId, SlotRange, TopologyChange};

    fn cluster() -> Topology {
        alone()
    }

    fn id(number: u16) -> NodeId {
        let mut id = node_id(9);
        id.0[..2].copy_from_slice(&number.to_be_bytes());
        id
    }

    fn join(number: u16, port: u16) -> TopologyChange {
        let mut joiner = joiner(9, vec![SlotRange::ALL]);
        joiner.id = id(number);
        joiner.address.bus_port = port;
        TopologyChange::JoinProxy { joiner }
    }

    #[test]
    fn it_gets_no_vote_slots_or_replica_role() {
        let topology = after(&cluster(), &join(1, 1)).unwrap();
        assert_eq!((topology.nodes().len(), topology.shards().len(), topology.assigned()), (1, 1, 0));
        let node = id(1);
        for change in [
            TopologyChange::SetRole { node, role: Role::Voter },
            TopologyChange::AddSlots { node, ranges: vec![SlotRange::ALL] },
            TopologyChange::Replicate { node, primary: node_id(1) },
            TopologyChange::Replicate { node: node_id(1), primary: node },
            TopologyChange::Join {
                joiner: Joiner { id: node, ..joiner(9, Vec::new()) },
                role: Role::Watcher,
            },
            TopologyChange::JoinProxy { joiner: joiner(1, Vec::new()) },
            TopologyChange::Leave { node: node_id(1) },
        ] {
            assert!(after(&topology, &change).is_err(), "{change:?}");
        }
    }

    #[test]
    fn thousands_come_and_go_without_a_trace() {
        let mut topology = cluster();
        for number in 1..=2000 {
            for (seq, change) in (0..).zip([join(number, number), TopologyChange::Leave { node: id(number) }])
            {
                let proposal = Proposal { id: ProposalId { node: id(number), seq }, changes: vec![change] };
                assert_eq!(Proposal::decode(&proposal.encode()).as_ref(), Ok(&proposal));
                let index = LogIndex(topology.applied().0 + 1);
                let (next, outcome) = topology.apply_proposal(index, &proposal);
                assert_eq!(outcome, Outcome::Applied(index));
                topology = next;
            }
        }
        assert!(topology.looks_like(&cluster()) && topology.outcomes.0.is_empty());
    }

    #[test]
    fn a_full_cluster_still_takes_members_and_successors() {
        let full = (1..=MAX_PROXY_NODES as u16)
            .fold(cluster(), |topology, n| after(&topology, &join(n, n)).unwrap());
        assert_eq!(after(&full, &join(999, 999)), Err(Rejected::TooManyNodes(MAX_PROXY_NODES)));
        assert!(full.satisfies(&join(1, 1)));
        assert!(!after(&full, &join(999, 1)).unwrap().is_proxy_node(id(1)));
        assert!(
            after(&full, &TopologyChange::Join { joiner: joiner(2, Vec::new()), role: Role::Watcher })
                .is_ok()
        );
    }

    #[test]
    fn it_holds_the_next_version_back_until_it_is_gone() {
        let next = ClusterVersion(ClusterVersion::LATEST.0 + 1);
        let supported = |process| (process == joiner(1, Vec::new()).process).then_some(next);
        let joined = after(&cluster(), &join(1, 1)).unwrap();
        assert_eq!(TopologyChange::next_version(&joined, supported), None);
        let left = after(&joined, &TopologyChange::Leave { node: id(1) }).unwrap();
        let raise = TopologyChange::next_version(&left, supported).unwrap();
        assert!(after(&left, &raise).is_ok() && after(&joined, &raise).is_err());
    }

    /// Every later release must read these bytes, so never regenerate them.
    #[test]
    fn a_stored_topology_with_one_is_read_whole() {
        let expected = after(&cluster().at_version(ClusterVersion::V5), &join(1, 1)).unwrap();
        assert_eq!(Topology::decode(include_bytes!("../../fixtures/topology-v5.bin")), Ok(expected));
    }
}
