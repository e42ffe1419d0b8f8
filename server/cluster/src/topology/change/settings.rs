//! What is said about members and the cluster without touching slots: roles, health, settings.
//!
//! A role follows the metadata group's configuration and never the other way round; health is only spoken of the life
//! that was observed, so a late report says nothing of a node that has restarted since.

use nuthatch_proto::ids::{Incarnation, NodeId};

use super::super::node::{Node, NodeState, Role};
use super::super::property::codec::read::recovered_in;
use super::super::property::codec::{is_scoped, is_search_condition, is_search_index};
use super::super::{FAILOVER_TIMEOUT, MAX_NODES, MAX_SETTINGS, Rejected, Topology};

/// The longest name of a setting.
const MAX_KEY: usize = 128;
/// The longest value of a setting.
pub(in crate::topology) const MAX_VALUE: usize = 4096;

/// How many settings may describe single members and shards, besides each shard's `Property::Recovered`.
pub(super) const MAX_MEMBER_SETTINGS: usize = 24 * MAX_NODES;

/// Search indexes have lower limits where they are created. These hold for concurrent proposals.
const MAX_SEARCH_INDEXES: usize = 2048;
const MAX_SEARCH_INDEX_BYTES: usize = 2 << 20;

impl Topology {
    pub(in crate::topology) fn settings_fit(&self) -> bool {
        let indexes = self.settings.iter().filter(|(key, _)| is_search_index(key));
        let index_bytes: usize = indexes.clone().map(|(key, value)| key.len() + value.len()).sum();
        let indexes = indexes.count();
        let of_members = self.settings.keys().filter(|key| is_scoped(key)).count();
        let exempt = || self.shards.iter().filter(|shard| recovered_in(self, shard.id).0 > 0).count();
        (of_members <= MAX_MEMBER_SETTINGS || of_members <= MAX_MEMBER_SETTINGS + exempt())
            && self.settings.len() - of_members - indexes <= MAX_SETTINGS
            && indexes <= MAX_SEARCH_INDEXES
            && index_bytes <= MAX_SEARCH_INDEX_BYTES
    }

    pub(super) fn set_role(&mut self, id: NodeId, role: Role) -> Result<(), Rejected> {
        let others = self.nodes.values().any(|node| node.id != id && node.role == Role::Voter);
        let node = self.member(id)?;
        if node.role == Role::Voter && role != Role::Voter && !others {
            return Err(Rejected::LastVoter(id));
        }
        node.role = role;
        Ok(())
    }

    pub(super) fn set_witness(&mut self, id: NodeId, witness: bool) -> Result<(), Rejected> {
        let shard = self.shard_of(id).ok_or(Rejected::UnknownNode(id))?;
        let alone = shard.primary.node == id && shard.replicas.is_empty();
        if witness && (!alone || self.has_slots(shard.id)) {
            return Err(Rejected::NoWitness(id));
        }
        self.member(id)?.witness = witness;
        Ok(())
    }

    /// Whether that member is there for its vote alone.
    pub(super) fn is_witness(&self, id: NodeId) -> bool {
        self.node(id).is_some_and(|node| node.witness)
    }

    pub(super) fn set_state(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        state: NodeState,
    ) -> Result<(), Rejected> {
        let node = self.member(id)?;
        if node.incarnation != incarnation {
            return Err(Rejected::OtherIncarnation(id));
        }
        node.state = state;
        Ok(())
    }

    pub(in crate::topology) fn set_config(&mut self, key: &str, value: Option<&str>) -> Result<(), Rejected> {
        if key == FAILOVER_TIMEOUT {
            self.keep_former_timeout(value)?;
        }
        let Some(value) = value.filter(|_| !is_search_condition(key)) else {
            self.settings.remove(key);
            return Ok(());
        };
        if !is_search_index(key) && (key.is_empty() || key.len() > MAX_KEY || value.len() > MAX_VALUE) {
            return Err(Rejected::InvalidSetting);
        }
        self.settings.insert(key.to_owned(), value.to_owned());
        if !self.settings_fit() {
            self.settings.remove(key);
            return Err(Rejected::TooManySettings(MAX_SETTINGS));
        }
        Ok(())
    }

    fn member(&mut self, id: NodeId) -> Result<&mut Node, Rejected> {
        self.nodes.get_mut(&id).ok_or(Rejected::UnknownNode(id))
    }
}
