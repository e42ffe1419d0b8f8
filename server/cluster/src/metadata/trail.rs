//! The last proposals that were applied: who has a topology from just before them needs no more to have the present one.
//!
//! While slots move, a topology has hundreds of migrations and changes many times a second. To send all of it to each node outside the
//! group took longer than to agree on the change, and clients of the slots wait for that.
//!
//! Invariant: the proposals are those of consecutive entries, and nothing else has happened to the topology since the first of them.
//!
//! Neighbours: `ready` notes them, the node's `driver/follow` sends them.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use nuthatch_proto::ids::{LogIndex, NodeId};
use nuthatch_proto::rpc::TopologyDelta;
use nuthatch_proto::splitmix::mix;
use prost::Message;

use crate::topology::{ClusterVersion, DecodeError, Proposal, ProposalId, Topology, TopologyChange};

/// How many are kept. Who lacks more is sent the topology.
const KEPT: usize = 512;

/// Beyond the last [`KEPT_MIN`] proposals, the trail is also limited in bytes.
const BYTES_MAX: usize = 128 * 1024;
const KEPT_MIN: usize = 8;

/// Precedes a [`TopologyDelta`]: a byte that starts no protobuf message, and the format's version.
const DELTA_HEADER: &[u8] = &[0, 1];

fn checksum(encoded: &[u8]) -> u64 {
    let word = |bytes: &[u8]| bytes.iter().fold(1, |word, byte| word << 8 | u64::from(*byte));
    encoded.chunks(8).fold(0, |sum, bytes| mix(sum ^ word(bytes)))
}

/// See the module.
#[derive(Debug, Default, Clone)]
pub struct Trail {
    /// The entry of the last one.
    end: LogIndex,
    proposals: VecDeque<Arc<[u8]>>,
    bytes: usize,
    /// Of the topology at `end`.
    checksum: OnceLock<u64>,
}

impl Trail {
    /// That entry was this proposal, and nothing else.
    pub(super) fn note(&mut self, index: LogIndex, proposal: &[u8]) {
        if index.0 != self.end.0 + 1 {
            *self = Self::default();
        }
        self.proposals.push_back(proposal.into());
        self.bytes += proposal.len();
        while self.proposals.len() > if self.bytes > BYTES_MAX { KEPT_MIN } else { KEPT } {
            self.bytes -= self.proposals.pop_front().map_or(0, |oldest| oldest.len());
        }
        (self.end, self.checksum) = (index, OnceLock::new());
    }

    /// Notes an election or a change of voters as a proposal with the same effect, if there is one. Otherwise each
    /// election would send every watcher the whole topology.
    pub(super) fn note_raft_entry(&mut self, before: &Topology, after: &Topology) {
        let changed = after.nodes().zip(before.nodes()).filter(|(new, old)| new.role != old.role);
        let changes =
            changed.map(|(new, _)| TopologyChange::SetRole { node: new.id, role: new.role }).collect();
        // No outcome is stored for a proposer that is not a member.
        let proposal = Proposal { id: ProposalId { node: NodeId([0; 20]), seq: 0 }, changes }.encode();
        if Self::follow(before, &proposal).as_ref() == Some(after) {
            self.note(after.applied(), &proposal);
        }
    }

    pub(super) fn memory(&self) -> usize {
        self.bytes + self.proposals.len() * 2 * size_of::<Arc<[u8]>>()
    }

    /// What brings a node from index `after` to `topology`: the proposals in between if possible, or else all of it.
    pub fn encode_update(&self, topology: &Topology, after: LogIndex) -> Vec<u8> {
        let Some(proposals) = self.between(after, topology.applied()) else { return topology.encode() };
        let checksum = *self.checksum.get_or_init(|| checksum(&topology.encode()));
        let proposals = proposals.map(|proposal| proposal.to_vec().into()).collect();
        let delta = TopologyDelta { after: after.0, proposals, checksum };
        [DELTA_HEADER, &delta.encode_to_vec()].concat()
    }

    /// The topology that such an update stands for. `None` if `own` already includes all its proposals.
    pub fn decode_update(own: &Topology, update: &[u8]) -> Result<Option<Topology>, DecodeError> {
        let Some(delta) = update.strip_prefix(DELTA_HEADER) else {
            return Topology::decode(update).map(Some);
        };
        let (delta, invalid) =
            (TopologyDelta::decode(delta)?, || DecodeError::Impossible("a topology update"));
        let known = own.applied().0.checked_sub(delta.after).and_then(|known| usize::try_from(known).ok());
        let known = known.filter(|_| delta.proposals.len() <= KEPT).ok_or_else(invalid)?;
        let mut result = None;
        for proposal in delta.proposals.iter().skip(known) {
            result = Some(Self::follow(result.as_ref().unwrap_or(own), proposal).ok_or_else(invalid)?);
        }
        if result.as_ref().is_some_and(|result| checksum(&result.encode()) != delta.checksum) {
            return Err(invalid());
        }
        Ok(result)
    }

    /// The encoded proposals that lead from the topology of one index to that of a later one, if they are all here.
    pub fn between(&self, from: LogIndex, to: LogIndex) -> Option<impl Iterator<Item = &[u8]>> {
        let count = usize::try_from(to.0.checked_sub(from.0)?).ok().filter(|_| to == self.end)?;
        let first = self.proposals.len().checked_sub(count)?;
        Some(self.proposals.range(first..).map(|proposal| &**proposal))
    }

    /// What the next of them makes of a topology; none if this build cannot apply it.
    pub fn follow(topology: &Topology, proposal: &[u8]) -> Option<Topology> {
        let index = LogIndex(topology.applied().0.checked_add(1)?);
        let (next, _) = topology.apply_proposal(index, &Proposal::decode(proposal).ok()?);
        (next.version() <= ClusterVersion::LATEST).then_some(next)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::topology::arbitrary::{alone, node_id};

    /// The topologies before and after each of `count` proposals that set a key to `value`.
    fn history(count: u64, value: &str) -> (Trail, Vec<Topology>) {
        let (mut trail, mut all) = (Trail::default(), vec![alone()]);
        for seq in 0..count {
            let changes =
                vec![TopologyChange::Config { key: (seq % 9).to_string(), value: Some(value.to_owned()) }];
            let proposal = Proposal { id: ProposalId { node: node_id(1), seq }, changes }.encode();
            let next = Trail::follow(&all[all.len() - 1], &proposal).expect("a proposal");
            trail.note(next.applied(), &proposal);
            all.push(next);
        }
        (trail, all)
    }

    #[test]
    fn a_delta_applies_only_to_topologies_of_the_same_log() {
        let (trail, all) = history(3, "a");
        let update = trail.encode_update(&all[3], all[1].applied());
        let decode = |own: &Topology| Trail::decode_update(own, &update);
        assert!(decode(&all[0]).is_err());
        assert_eq!(decode(&all[1]), Ok(Some(all[3].clone())));
        assert_eq!(decode(&all[2]), Ok(Some(all[3].clone())));
        assert_eq!(decode(&all[3]), Ok(None));
        assert!(decode(&history(1, "b").1[1]).is_err());
    }

    #[test]
    fn a_node_far_behind_gets_the_whole_topology() {
        let (trail, all) = history(KEPT as u64 + 1, "a");
        let last = &all[KEPT + 1];
        let update = trail.encode_update(last, all[0].applied());
        assert_eq!(update, last.encode());
        assert_eq!(Trail::decode_update(&all[0], &update), Ok(Some(last.clone())));
    }

    #[test]
    fn format_1_is_stable() {
        assert_eq!(checksum(b"123456789"), 0x2df2_f97b_7a20_e128);
        let (before, mut trail) = (alone(), Trail::default());
        let proposal = b"\x0a\x14nnnnnnnnnnnnnnnnnnnn\x10\x07";
        let after = Trail::follow(&before, proposal).unwrap();
        trail.note(after.applied(), proposal);
        let sum = checksum(&after.encode()).to_le_bytes();
        let fixture = [&b"\x00\x01\x08\x01\x12\x18"[..], &proposal[..], &b"\x19"[..], &sum[..]].concat();
        assert_eq!(trail.encode_update(&after, before.applied()), fixture);
        assert_eq!(Trail::decode_update(&before, &fixture), Ok(Some(after)));
    }

    proptest! {
        #[test]
        fn a_damaged_delta_yields_no_other_topology(damage in vec(any::<(usize, u8)>(), 1..4)) {
            let (trail, all) = history(2, "a");
            let mut update = trail.encode_update(&all[2], all[0].applied());
            let length = update.len();
            damage.into_iter().for_each(|(at, byte)| update[at % length] = byte);
            if let Ok(Some(decoded)) = Trail::decode_update(&all[0], &update) {
                prop_assert_eq!(&decoded, &all[2]);
            }
        }
    }
}
