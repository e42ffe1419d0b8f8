//! The released functions that build, encode and apply changes.

use nuthatch_proto::ids::{LogIndex, NodeId};

pub use super::change::TopologyChange;
use super::change::{released, try_released};
use crate::internal;
use crate::metadata::{Machine, ProposeError};
use crate::topology::property::codec::member_key;
use crate::topology::{ClusterVersion, DecodeError, Outcome, ProposalId, Rejected, Topology};

impl TopologyChange {
    fn current(&self) -> internal::TopologyChange {
        self.clone().into()
    }

    /// The cluster version from which this change may enter the log.
    pub fn min_version(&self) -> ClusterVersion {
        self.current().min_version()
    }

    /// Sets or removes a setting that describes one member, and is removed with it. Needs cluster version 4.
    pub fn member_setting(node: NodeId, name: &str, value: Option<String>) -> Self {
        Self::Config { key: member_key(node, name), value }
    }

    /// Publishes the value that a member's configuration gives a cluster-wide option. One that is too long counts as none.
    pub fn configured(node: NodeId, option: &str, value: Option<&str>) -> Self {
        released(internal::TopologyChange::configured(node, option, value))
    }

    /// Marks a value as copied from the cluster to the members' files, so that it never undoes a later CONFIG SET.
    pub fn rewritten(option: &str, value: &str) -> Self {
        released(internal::TopologyChange::rewritten(option, value))
    }
}

/// Changes to be applied together or not at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// Its identity: proposed again, it is applied once.
    pub id: ProposalId,
    /// The changes, each seeing those before it.
    pub changes: Vec<TopologyChange>,
}

impl Proposal {
    fn current(&self) -> internal::Proposal {
        internal::Proposal {
            id: self.id,
            changes: self.changes.iter().map(TopologyChange::current).collect(),
        }
    }

    /// The proposal as bytes: the data of a log entry.
    pub fn encode(&self) -> Vec<u8> {
        self.current().encode()
    }

    /// Reads what [`Proposal::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let internal::Proposal { id, changes } = internal::Proposal::decode(bytes)?;
        let changes: Option<_> = changes.into_iter().map(try_released).collect();
        Ok(Self { id, changes: changes.ok_or(DecodeError::Missing("a change's kind"))? })
    }
}

impl Topology {
    /// The topology after the change at that log index, or why it is refused.
    pub fn apply(&self, index: LogIndex, change: &TopologyChange) -> Result<Self, Rejected> {
        self.apply_change(index, &change.current())
    }

    /// Applies the log entry at `index`: all of the proposal's changes or none, and what came of it. The entry counts as
    /// applied either way.
    pub fn apply_proposal(&self, index: LogIndex, proposal: &Proposal) -> (Self, Outcome) {
        self.apply_entry(index, &proposal.current())
    }

    /// What each change would come to if those before it that can be applied were. Nothing is changed: this is how a
    /// transaction learns which of its commands fail, as Redis lets commands of EXEC fail one by one.
    pub fn rehearse<'a>(
        &self,
        changes: impl IntoIterator<Item = &'a TopologyChange>,
    ) -> Vec<Result<(), Rejected>> {
        self.rehearse_changes(&Vec::from_iter(changes.into_iter().map(TopologyChange::current)))
    }

    /// Whether the change is already as good as made: applying it succeeds and alters nothing.
    pub fn satisfies(&self, change: &TopologyChange) -> bool {
        self.satisfies_change(&change.current())
    }

    /// Rejects a change that belongs to a later version.
    pub fn check_version(&self, change: &TopologyChange) -> Result<(), Rejected> {
        self.check_min_version(&change.current())
    }

    /// What a member has published with [`TopologyChange::member_setting`].
    pub fn member_setting(&self, node: NodeId, name: &str) -> Option<&str> {
        self.setting(&member_key(node, name))
    }
}

impl Machine {
    /// Puts a proposal into the log. What comes of it is told by `Event::Applied`, or `Event::Lost` if this node
    /// stops leading first; then the same proposal, under the same id, goes to the next leader, and is applied once
    /// however often it got into the log. A proposal whose id is waiting here already waits on.
    pub fn propose(&mut self, proposal: &Proposal) -> Result<(), ProposeError> {
        self.submit(&proposal.current())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::intent::{self, Request};
    use crate::standby::pair::{self, Pair};
    use crate::topology::arbitrary::{any_proposal, copied, node_id};

    fn config(key: &str, value: &str) -> TopologyChange {
        TopologyChange::Config { key: key.to_owned(), value: Some(value.to_owned()) }
    }

    #[test]
    fn a_released_caller_sees_settings() {
        assert_eq!(Pair::default().detach().change(), config("standby", "1 none 1 0 0 0 0 0 0 0"));
        let node = node_id(3);
        let plan =
            Request::Remove(vec![node], None).plan(&copied().at_version(ClusterVersion::V4), 0).unwrap();
        assert_eq!(plan.changes.first(), Some(&config(&format!("member {node} removing"), "yes")));
        assert_eq!(plan.changes.last(), Some(&config("intent-revision", "1")));
        assert_eq!(plan.after.member_setting(node, "removing"), Some("yes"));
    }

    #[test]
    fn settings_obey_the_rules_of_their_properties_however_they_are_written() {
        let no_import = Some("ERR A cluster cannot be a standby and run CLUSTER IMPORT at the same time");
        let mut topology = copied().at_version(ClusterVersion::V4);
        for (change, error) in [
            (config("standby", "nonsense"), Some("ERR Invalid standby role")),
            (config("standby", "1 standby 2 7 8 4 0 9 0 0"), Some(pair::CONFLICT)),
            (config("standby", "1 standby 02 7 8 4 0 9 0 0"), Some(pair::CONFLICT)),
            (config("standby", "1 standby 01 7 8 4 0 9 0 0"), None),
            (config("import x", "y"), no_import),
            (config(&format!("import {}", node_id(1)), "h 1"), no_import),
            (config("standby", "1 active 2 7 8 4 0 9 0 0"), None),
            (config("import x", "y"), None),
            (config("standby", "1 standby 3 7 8 4 0 9 0 0"), no_import),
            (config("intent-revision", "01"), Some(intent::CONFLICT)),
            (config("intent-revision", "1"), None),
        ] {
            let index = LogIndex(topology.applied().0 + 1);
            let proposal =
                Proposal { id: ProposalId { node: node_id(1), seq: index.0 }, changes: vec![change] };
            assert_eq!(Proposal::decode(&proposal.encode()).as_ref(), Ok(&proposal));
            let (next, outcome) = topology.apply_proposal(index, &proposal);
            let refused = error.map(|error| Outcome::Rejected { index, error: error.to_owned() });
            assert_eq!(outcome, refused.unwrap_or(Outcome::Applied(index)), "{proposal:?}");
            topology = next;
        }
    }

    proptest! {
        #[test]
        fn conversions_lose_nothing(proposal in any_proposal()) {
            prop_assert_eq!(Proposal::decode(&proposal.encode()).map(|read| read.current()), Ok(proposal));
        }
    }
}
