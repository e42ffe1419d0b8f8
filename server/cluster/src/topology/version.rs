//! The cluster version, which gates everything that an older release would not understand.
//!
//! The version is part of the topology, so all nodes switch at the same log index. It never falls, and it rises only
//! when the registered process of every member has reported support.
//!
//! To add a feature, check [`Topology::version`] before sending a new frame or record, and wherever an existing change
//! gets new behaviour. List a new kind of change in [`TopologyChange::min_version`].

use std::fmt;

use nuthatch_proto::command_table::is_peer_name;

use super::property::codec;
use super::{DATABASES, FAILOVER_TIMEOUT, LAYOUT, ProcessId, Rejected, Topology};
use crate::topology::TopologyChange;

/// A version of the protocol between nodes and of the metadata they store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// The first release, which reports no version.
    pub const V1: Self = Self(1);
    /// Adds persistence, node profiles, users and forced recovery.
    pub const V2: Self = Self(2);
    /// Adds function libraries, and resyncs that copy slots in pieces.
    pub const V3: Self = Self(3);
    /// Adds clock corrections and eviction history to replication and migration, the single layout, databases, standby
    /// clusters, JSON and Bloom filters.
    pub const V4: Self = Self(4);
    /// Adds what standbys, replicas and imports need to recognise a source that has gone back in time.
    pub const V5: Self = Self(5);
    /// Adds one copy of a message for all subscribers of an entry node, reports of messages that a node has missed,
    /// the commands on Memcached items, and search indexes.
    pub const V6: Self = Self(6);
    /// Adds the memory that a replica asks its primary to free, its reports of the bytes that it has read, one
    /// acknowledgement for several appends, `FT.ALTER` and aliases of search indexes, and queries in rounds.
    pub const V7: Self = Self(7);
    /// Adds what a replica has yet to apply to its acknowledgements, and the call with which it orders messages behind writes.
    /// Of two nodes, the replica is sure to pass its vote to the primary. ACL rules may name commands that only a peer has.
    pub const V8: Self = Self(8);
    /// The lowest version at which this build runs a cluster: that of the previous release. It opens the files of all lower ones.
    pub const OLDEST: Self = Self::V8;
    /// The first release of [`Self::OLDEST`].
    pub const OLDEST_RELEASE: &str = "0.1.7";
    /// The highest version that this build supports.
    pub const LATEST: Self = Self::V8;

    /// The version in a message, where a missing one means [`Self::V1`].
    pub fn from_wire(number: Option<u32>) -> Self {
        number.map_or(Self::V1, Self).max(Self::V1)
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl TopologyChange {
    /// The change that raises the version as far as all members allow, if it can rise. `supported` gives the highest
    /// version that a process has reported.
    pub fn next_version(
        topology: &Topology,
        supported: impl Fn(ProcessId) -> Option<ClusterVersion>,
    ) -> Option<Self> {
        let processes = topology.all_nodes().map(|node| node.process);
        // `None` sorts first, so one member that has not reported holds the version back.
        let to = processes.clone().map(supported).min()??;
        (to > topology.version && topology.departing.is_empty())
            .then(|| Self::RaiseVersion { to, supporters: processes.collect() })
    }

    /// The change that raises a version from old files to [`ClusterVersion::OLDEST`]. It waits for no member, because one that is
    /// down can return only with a release that has this version.
    pub fn oldest_version(topology: &Topology) -> Self {
        let supporters = topology.all_nodes().map(|node| node.process).collect();
        Self::RaiseVersion { to: ClusterVersion::OLDEST, supporters }
    }

    /// The cluster version from which this change may enter the log.
    pub fn min_version(&self) -> ClusterVersion {
        match self {
            Self::Set(property) => property.min_version(),
            Self::Config { key, .. } if [LAYOUT, DATABASES, FAILOVER_TIMEOUT, "user-database"].contains(&&**key) => ClusterVersion::V4,
            Self::Config { key, .. } => codec::min_version(key),
            Self::SetUsers { updates } if updates.iter().filter_map(|update| update.rules.as_deref()).any(needs_v8) => ClusterVersion::V8,
            Self::SetUsers { updates } if updates.iter().filter_map(|update| update.rules.as_deref()).any(needs_v7) => ClusterVersion::V7,
            Self::SetUsers { updates } if updates.iter().filter_map(|update| update.rules.as_deref()).any(needs_v6) => ClusterVersion::V6,
            Self::SetUsers { updates } if updates.iter().filter_map(|update| update.rules.as_deref()).any(needs_v5) => ClusterVersion::V5,
            Self::SetUsers { updates } if updates.iter().filter_map(|update| update.rules.as_deref()).any(needs_v4) => ClusterVersion::V4,
            Self::Register { .. }
            // A registration on the wire, whose copy every member ignores at version 1.
            | Self::RegisterWithCopy { .. }
            | Self::Join { .. }
            | Self::Forget { .. }
            | Self::Leave { .. }
            | Self::AddSlots { .. }
            | Self::DelSlots { .. }
            | Self::FlushSlots { .. }
            | Self::SetSlotNode { .. }
            | Self::AssignByRing
            | Self::SetRole { .. }
            | Self::SetState { .. }
            | Self::Replicate { .. }
            | Self::ShrinkIsr { .. }
            | Self::GrowIsr { .. }
            | Self::Promote { .. }
            | Self::SetWitness { .. }
            | Self::ForceEmpty { .. }
            | Self::StartMigration { .. }
            | Self::CommitMigration { .. }
            | Self::AbortMigration { .. }
            | Self::FinishMigration { .. }
            | Self::SetWeight { .. }
            | Self::Drain { .. }
            // A version 1 member skips this one, and while such a member exists the others reject it.
            | Self::RaiseVersion { .. } => ClusterVersion::V1,
            Self::SetProfile { .. } | Self::SetUsers { .. } | Self::AcceptCopy { .. } => ClusterVersion::V2,
            Self::SetLibraries { .. } => ClusterVersion::V3,
            Self::SetScripts { .. } | Self::JoinProxy { .. } => ClusterVersion::V5,
        }
    }
}

/// Older releases disable a user with such rules.
fn needs_v4(rules: &str) -> bool {
    let is_of_module =
        |name: &str| ["@json", "@bloom", "json.", "bf."].iter().any(|prefix| name.starts_with(prefix));
    rules.split(' ').any(|rule| rule.strip_prefix(['+', '-']).is_some_and(is_of_module))
        || rules.split(' ').any(|rule| rule.starts_with("db=") || rule == "resetdbs")
}

fn needs_v5(rules: &str) -> bool {
    names_any(rules, &["cluster|unset", "json.numpowby", "sentinel"])
}

fn needs_v6(rules: &str) -> bool {
    names_any(rules, &["blmovem", "client|maint_notifications", "lmovem", "sdiffcard", "sunioncard"])
        || names_any(rules, &["mc.read", "mc.update", "mc.write", "@search", "ft._list", "ft.aggregate"])
        || names_any(rules, &["ft.create", "ft.cursor", "ft.dropindex", "ft.info", "ft.search"])
}

fn needs_v7(rules: &str) -> bool {
    names_any(rules, &["ft.aliasadd", "ft.aliasdel", "ft.aliasupdate", "ft.alter"])
}

fn needs_v8(rules: &str) -> bool {
    command_names(rules).any(is_peer_name) || names_any(rules, &["memory|insight"])
}

fn command_names(rules: &str) -> impl Iterator<Item = &str> {
    rules.split([' ', '(', ')']).filter_map(|rule| rule.strip_prefix(['+', '-']))
}

/// Whether ACL rules name one of the commands, or a subcommand of one.
fn names_any(rules: &str, commands: &[&str]) -> bool {
    command_names(rules).any(|name| {
        commands.contains(&name) || name.split_once('|').is_some_and(|(top, _)| commands.contains(&top))
    })
}

impl Topology {
    /// The version that all members support and use.
    pub fn version(&self) -> ClusterVersion {
        self.version
    }

    /// The same topology at another version, for founding a cluster.
    #[must_use]
    pub fn at_version(self, version: ClusterVersion) -> Self {
        Self { version, ..self }
    }

    /// Rejected if a member has joined or restarted since the reports, because it may run an older release.
    pub(super) fn raise_version(
        &mut self,
        to: ClusterVersion,
        supporters: &[ProcessId],
    ) -> Result<(), Rejected> {
        if let Some(node) = self.all_nodes().find(|node| !supporters.contains(&node.process)) {
            return Err(Rejected::VersionUnconfirmed { node: node.id, version: to });
        }
        self.version = self.version.max(to);
        Ok(())
    }

    /// Rejects a change that belongs to a later version.
    pub fn check_version(&self, change: &TopologyChange) -> Result<(), Rejected> {
        let (needed, current) = (change.min_version(), self.version());
        if needed <= current { Ok(()) } else { Err(Rejected::VersionTooLow { needed, current }) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::arbitrary::{after, copied, node_id, restart};
    use super::super::{DecodeError, GroupId, Profile};
    use super::*;

    const V1: ClusterVersion = ClusterVersion::V1;
    const V2: ClusterVersion = ClusterVersion::V2;

    #[test]
    fn acl_rules_on_commands_after_version_4_need_a_later_version() {
        let is_gated = |rule: &str| needs_v5(rule) || needs_v6(rule) || needs_v7(rule) || needs_v8(rule);
        let known = Vec::from_iter(include_str!("version/commands-v4.txt").split_whitespace());
        for top in nuthatch_proto::command_table::commands() {
            let subcommands = top.subcommands.iter().map(|sub| format!("{}|{}", top.name, sub.name));
            for name in subcommands.chain([top.name.to_owned()]) {
                assert_eq!(is_gated(&format!("+{name}")), !known.contains(&name.as_str()), "{name}");
            }
        }
    }

    #[test]
    fn one_old_or_silent_member_holds_the_version_back() {
        for third in [None, Some(V1)] {
            let supported = |process| if process == ProcessId([3; 16]) { third } else { Some(V2) };
            assert_eq!(TopologyChange::next_version(&copied(), supported), None);
        }
    }

    #[test]
    fn a_restart_after_the_reports_voids_them() {
        let raise = TopologyChange::next_version(&copied(), |_| Some(V2)).unwrap();
        let unconfirmed = Rejected::VersionUnconfirmed { node: node_id(3), version: V2 };
        assert_eq!(after(&restart(&copied(), 3), &raise), Err(unconfirmed));
    }

    #[test]
    fn a_new_change_waits_for_its_version() {
        let change = TopologyChange::SetProfile { node: node_id(1), profile: Profile::default() };
        assert_eq!(after(&copied(), &change), Err(Rejected::VersionTooLow { needed: V2, current: V1 }));
        let raised =
            after(&copied(), &TopologyChange::next_version(&copied(), |_| Some(V2)).unwrap()).unwrap();
        assert!(after(&raised, &change).is_ok());
    }

    /// Every later release must read these bytes, so never regenerate them.
    #[test]
    fn a_stored_topology_of_version_2_is_read_whole() {
        let recovered = Topology { group: GroupId([7; 16]), generation: 1, ..copied().at_version(V2) };
        let profile = Profile { zone: "north".to_owned(), priority: 0, pinned: true, ..Profile::default() };
        let expected = after(&recovered, &TopologyChange::SetProfile { node: node_id(2), profile }).unwrap();
        assert_eq!(Topology::decode(include_bytes!("../../fixtures/topology-v2.bin")), Ok(expected));
    }

    #[test]
    fn a_topology_of_a_later_release_is_not_read() {
        let later = ClusterVersion(ClusterVersion::LATEST.0 + 1);
        assert_eq!(Topology::decode(&copied().at_version(later).encode()), Err(DecodeError::TooNew(later)));
    }
}
