//! ACL users and their changes as messages.

use nuthatch_proto::ids::LogIndex;
use nuthatch_proto::rpc::{TopologyUser, topology_change as kinds};

use super::super::{UserRecord, UserRecords, UserUpdate};
use crate::topology::TopologyChange;

pub(super) fn to_change(updates: &[UserUpdate]) -> kinds::Kind {
    let message = |UserUpdate { name, rules, configured, expected, replaced }| TopologyUser {
        replaced,
        name,
        rules,
        configured,
        revision: expected.0,
        deleted: 0,
    };
    kinds::Kind::SetUsers(kinds::SetUsers { users: updates.iter().cloned().map(message).collect() })
}

pub(super) fn from_change(message: kinds::SetUsers) -> TopologyChange {
    let update = |TopologyUser { name, rules, configured, revision, replaced, .. }| UserUpdate {
        replaced,
        name,
        rules,
        configured,
        expected: LogIndex(revision),
    };
    TopologyChange::SetUsers { updates: message.users.into_iter().map(update).collect() }
}

pub(super) fn to_records(records: &UserRecords) -> Vec<TopologyUser> {
    let message = |(name, record): (&String, &UserRecord)| TopologyUser {
        name: name.clone(),
        rules: record.rules.clone(),
        configured: record.configured,
        revision: record.revision.0,
        deleted: record.deleted.0,
        replaced: record.replaced.clone(),
    };
    records.iter().map(message).collect()
}

pub(super) fn from_records(messages: Vec<TopologyUser>) -> UserRecords {
    let record = |TopologyUser { name, rules, configured, revision, deleted, replaced }| {
        (
            name,
            UserRecord {
                rules,
                configured,
                revision: LogIndex(revision),
                deleted: LogIndex(deleted),
                replaced,
            },
        )
    };
    messages.into_iter().map(record).collect()
}
