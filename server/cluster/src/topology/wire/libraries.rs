//! Function libraries and their changes as messages.

use std::sync::Arc;

use nuthatch_proto::ids::LogIndex;
use nuthatch_proto::rpc::{TopologyLibraries, TopologyLibrary, topology_change as kinds};

use super::super::{LibraryRecords, LibraryUpdate};
use crate::topology::TopologyChange;

fn to_message(name: &str, code: Option<&Arc<[u8]>>) -> TopologyLibrary {
    TopologyLibrary { name: name.to_owned(), code: code.map(|code| code.to_vec().into()) }
}

fn from_message(TopologyLibrary { name, code }: TopologyLibrary) -> LibraryUpdate {
    (name, code.map(|code| code[..].into()))
}

pub(super) fn to_change(expected: LogIndex, updates: &[LibraryUpdate]) -> kinds::Kind {
    let libraries = updates.iter().map(|(name, code)| to_message(name, code.as_ref())).collect();
    kinds::Kind::SetLibraries(TopologyLibraries { revision: expected.0, libraries })
}

pub(super) fn from_change(message: TopologyLibraries) -> TopologyChange {
    let updates = message.libraries.into_iter().map(from_message).collect();
    TopologyChange::SetLibraries { expected: LogIndex(message.revision), updates }
}

/// Absent until the first change, so a topology of an earlier version keeps its bytes.
pub(super) fn to_records(records: &LibraryRecords) -> Option<TopologyLibraries> {
    let libraries = records.code.iter().map(|(name, code)| to_message(name, Some(code))).collect();
    (records.revision != LogIndex(0)).then_some(TopologyLibraries { revision: records.revision.0, libraries })
}

pub(super) fn from_records(message: Option<TopologyLibraries>) -> LibraryRecords {
    let TopologyLibraries { revision, libraries } = message.unwrap_or_default();
    let code = libraries.into_iter().map(from_message).filter_map(|(name, code)| Some((name, code?)));
    LibraryRecords { code: code.collect(), revision: LogIndex(revision) }
}
