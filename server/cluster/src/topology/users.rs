//! The cluster's ACL users.
//!
//! Rules are opaque text here. The proposer computes a user's new rules and swaps them in if the revision is unchanged,
//! so passwords never enter the log and applying an entry does not depend on a release's command table.

use std::collections::BTreeMap;
use std::sync::Arc;

use nuthatch_proto::ids::LogIndex;

use super::{Rejected, Topology};

/// The most bytes of all records. Replacing all of them fits into one proposal.
const BYTES_MAX: usize = 512 * 1024;
/// What a record takes beside its name and rules.
const RECORD_OVERHEAD: usize = 32;
/// How many deletions are remembered of users that no known configuration defines.
const TOMBSTONES_MAX: usize = 256;

/// How many different definitions in the members' files are remembered for one user or option.
pub const REPLACED_MAX: usize = 16;

/// Records by user name.
pub type UserRecords = BTreeMap<String, UserRecord>;

/// A user, or a tombstone that hides a configured user of that name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserRecord {
    /// Its rules as in an ACL file; none if it is deleted.
    pub rules: Option<String>,
    /// Some node's configuration defines it, so its tombstone never expires.
    pub configured: bool,
    /// The index of its last change.
    pub revision: LogIndex,
    /// The index of its last deletion, by which a node that skips topologies notices that it was created again.
    pub deleted: LogIndex,
    /// Digests of the definitions in the members' files that it has replaced. Any other that all members have is an edit, and
    /// replaces it in turn. Empty if they are unknown.
    pub replaced: Vec<u64>,
}

/// The new state of one user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserUpdate {
    /// Its name.
    pub name: String,
    /// Its new rules; none deletes it.
    pub rules: Option<String>,
    /// The proposer's configuration defines it.
    pub configured: bool,
    /// The revision that the proposer saw; 0 if there was no record.
    pub expected: LogIndex,
    /// The new [`UserRecord::replaced`]. Empty if the proposer does not know it.
    pub replaced: Vec<u64>,
}

pub(super) fn fit(records: &UserRecords) -> bool {
    let bytes = |(name, record): (&String, &UserRecord)| {
        RECORD_OVERHEAD + name.len() + record.rules.as_ref().map_or(0, String::len)
    };
    records.iter().map(bytes).sum::<usize>() <= BYTES_MAX
}

impl Topology {
    /// The users that were set or deleted for the whole cluster.
    pub fn users(&self) -> &Arc<UserRecords> {
        &self.users
    }

    pub(super) fn set_users(&mut self, index: LogIndex, updates: &[UserUpdate]) -> Result<(), Rejected> {
        let records = Arc::make_mut(&mut self.users);
        for update in updates {
            let record = records.entry(update.name.clone()).or_default();
            record.configured |= update.configured;
            if !update.replaced.is_empty() || record.rules != update.rules {
                record.replaced = update.replaced.iter().copied().take(REPLACED_MAX).collect();
            }
            // A tool that sends one command to all nodes at once causes no conflict.
            if record.rules == update.rules && record.revision != LogIndex(0) {
                continue;
            }
            if record.revision != update.expected {
                return Err(Rejected::UserChanged);
            }
            record.rules.clone_from(&update.rules);
            record.revision = index;
            if record.rules.is_none() {
                record.deleted = index;
            }
        }
        expire_tombstones(records);
        if fit(records) { Ok(()) } else { Err(Rejected::UsersTooLarge(BYTES_MAX)) }
    }
}

fn expire_tombstones(records: &mut UserRecords) {
    let expirable = records.iter().filter(|(_, record)| record.rules.is_none() && !record.configured);
    let mut by_age: Vec<_> = expirable.map(|(name, record)| (record.revision, name.clone())).collect();
    by_age.sort_unstable();
    for (_, name) in by_age.iter().rev().skip(TOMBSTONES_MAX) {
        records.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::super::arbitrary::{after, copied};
    use super::*;
    use crate::topology::TopologyChange;

    fn update(name: &str, rules: Option<&str>) -> UserUpdate {
        UserUpdate {
            name: name.into(),
            rules: rules.map(Into::into),
            configured: false,
            expected: LogIndex(0),
            replaced: Vec::new(),
        }
    }

    fn set(topology: &Topology, updates: &[UserUpdate]) -> Result<Topology, Rejected> {
        after(topology, &TopologyChange::SetUsers { updates: updates.to_vec() })
    }

    fn cluster() -> Topology {
        copied()
    }

    #[test]
    fn a_stale_update_is_rejected_unless_it_changes_nothing() {
        let topology = set(&cluster(), &[update("a", Some("on"))]).unwrap();
        assert_eq!(set(&topology, &[update("a", Some("off"))]), Err(Rejected::UserChanged));
        assert_eq!(set(&topology, &[update("a", Some("on"))]).unwrap().users(), topology.users());
    }

    #[test]
    fn tombstones_expire_unless_they_hide_a_configured_user() {
        let topology =
            set(&cluster(), &[UserUpdate { configured: true, ..update("kept", None) }, update("old", None)])
                .unwrap();
        let many: Vec<_> = (0..TOMBSTONES_MAX).map(|n| update(&n.to_string(), None)).collect();
        let topology = set(&topology, &many).unwrap();
        assert!(topology.users().contains_key("kept") && !topology.users().contains_key("old"));
    }

    #[test]
    fn users_are_bounded() {
        let rules = "x".repeat(BYTES_MAX);
        assert_eq!(set(&cluster(), &[update("a", Some(&rules))]), Err(Rejected::UsersTooLarge(BYTES_MAX)));
    }

    #[test]
    fn the_stored_form_is_stable() {
        let stored =
            [&cluster().encode()[..], b"\xa2\x06\x0d\x0a\x01a\x12\x02on\x18\x01\x20\x07\x28\x05"].concat();
        let topology = Topology::decode(&stored).unwrap();
        let record = UserRecord {
            rules: Some("on".into()),
            configured: true,
            revision: LogIndex(7),
            deleted: LogIndex(5),
            replaced: Vec::new(),
        };
        assert_eq!(topology.users()["a"], record);
        assert_eq!(Topology::decode(&topology.encode()).unwrap(), topology);
    }
}
