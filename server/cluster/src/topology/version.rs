//! The cluster version, which gates everything that an older release would not understand.
//!
//! The version is part of the topology, so all nodes switch at the same log index. It never falls, and it rises only
//! when the registered process of every member has reported support, or to [`ClusterVersion::OLDEST`] after a full stop.
//!
//! To add a feature, check [`Topology::version`] before sending a new frame, record or kind of change, and wherever an existing
//! change gets new behaviour. Each release raises the oldest version, and deletes the checks at or below it. Only those that
//! decide the result of a change stay, because a restart replays old entries under their old version.

use std::fmt;

use super::{ProcessId, Rejected, Topology};
use crate::topology::TopologyChange;

/// A version of the protocol between nodes and of the metadata they store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// The first release, which reports no version.
    pub const V1: Self = Self(1);
    /// From here on, a registration reports the node's disk copy.
    pub const V2: Self = Self(2);
    /// From here on, a replica that names itself as its primary leaves its shard.
    pub const V4: Self = Self(4);
    /// From here on, a shard's last epoch that began from disk is stored.
    pub const V5: Self = Self(5);
    /// From here on, a migration's connection begins with a preface.
    pub const V9: Self = Self(9);
    /// The lowest version at which this build runs a cluster: that of the previous release. It opens the files of all lower ones.
    pub const OLDEST: Self = Self(8);
    /// The first release of [`Self::OLDEST`].
    pub const OLDEST_RELEASE: &str = "0.1.7";
    /// The highest version that this build supports.
    pub const LATEST: Self = Self::V9;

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
}

#[cfg(test)]
mod tests {
    use super::super::arbitrary::{after, copied, node_id, restart};
    use super::super::{DecodeError, GroupId, Profile};
    use super::*;

    const NEXT: ClusterVersion = ClusterVersion(ClusterVersion::LATEST.0 + 1);

    #[test]
    fn acl_rules_name_no_command_that_the_oldest_version_lacks() {
        let known = Vec::from_iter(include_str!("version/commands.txt").split_whitespace());
        for top in nuthatch_proto::command_table::commands() {
            let subcommands = top.subcommands.iter().map(|sub| format!("{}|{}", top.name, sub.name));
            for name in subcommands.chain([top.name.to_owned()]) {
                // The previous release disables a user whose rules it cannot parse.
                assert!(
                    known.contains(&name.as_str()),
                    "rules that name {name} need a later cluster version"
                );
            }
        }
    }

    #[test]
    fn one_old_or_silent_member_holds_the_version_back() {
        for third in [None, Some(ClusterVersion::LATEST)] {
            let supported = |process| if process == ProcessId([3; 16]) { third } else { Some(NEXT) };
            assert_eq!(TopologyChange::next_version(&copied(), supported), None);
        }
    }

    #[test]
    fn a_restart_after_the_reports_voids_them() {
        let raise = TopologyChange::next_version(&copied(), |_| Some(NEXT)).unwrap();
        assert_eq!(after(&copied(), &raise).unwrap().version(), NEXT);
        let unconfirmed = Rejected::VersionUnconfirmed { node: node_id(3), version: NEXT };
        assert_eq!(after(&restart(&copied(), 3), &raise), Err(unconfirmed));
    }

    #[test]
    fn old_files_reach_the_oldest_version_without_any_report() {
        let old = copied().at_version(ClusterVersion::V1);
        let raise = TopologyChange::oldest_version(&old);
        assert_eq!(after(&old, &raise).unwrap().version(), ClusterVersion::OLDEST);
        let raised = copied().at_version(NEXT);
        assert_eq!(after(&raised, &raise).unwrap().version(), NEXT);
    }

    /// Every later release must read these bytes, so never regenerate them.
    #[test]
    fn a_stored_topology_of_version_2_is_read_whole() {
        let recovered =
            Topology { group: GroupId([7; 16]), generation: 1, ..copied().at_version(ClusterVersion::V2) };
        let profile = Profile { zone: "north".to_owned(), priority: 0, pinned: true, ..Profile::default() };
        let expected = after(&recovered, &TopologyChange::SetProfile { node: node_id(2), profile }).unwrap();
        assert_eq!(Topology::decode(include_bytes!("../../fixtures/topology-v2.bin")), Ok(expected));
    }

    #[test]
    fn a_topology_of_a_later_release_is_not_read() {
        assert_eq!(Topology::decode(&copied().at_version(NEXT).encode()), Err(DecodeError::TooNew(NEXT)));
    }
}
