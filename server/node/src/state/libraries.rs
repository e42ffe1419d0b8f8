//! The code of the node's function libraries. `ops/libraries` changes it.

use std::collections::VecDeque;
use std::sync::Arc;

use nuthatch_cluster::topology::{LibraryRecords, Topology};
use nuthatch_engine::libraries::Libraries;

/// How many deletions a cluster node remembers.
const DELETED_MAX: usize = 256;

/// The libraries that the node serves.
#[derive(Debug, Default)]
pub(crate) struct LibraryStore {
    pub(crate) libraries: Libraries,
    /// In a cluster, the records that `libraries` is a copy of.
    pub(crate) records: Arc<LibraryRecords>,
    /// Libraries that were deleted through another node, oldest first. Clients send the deletion to every primary.
    deleted_elsewhere: VecDeque<String>,
}

impl LibraryStore {
    /// Remembers the libraries that `next` lacks.
    pub(crate) fn note_deletions(&mut self, next: &Libraries) {
        self.deleted_elsewhere.retain(|name| next.get(name).is_none());
        let deleted = self.libraries.iter().map(|(name, _)| name).filter(|name| next.get(name).is_none());
        self.deleted_elsewhere.extend(deleted.map(str::to_owned));
        self.deleted_elsewhere.drain(..self.deleted_elsewhere.len().saturating_sub(DELETED_MAX));
    }

    /// Forgets a deletion, and returns whether it was remembered.
    pub(crate) fn take_deletion(&mut self, name: &str) -> bool {
        let index = self.deleted_elsewhere.iter().position(|deleted| deleted == name);
        index.and_then(|index| self.deleted_elsewhere.remove(index)).is_some()
    }
}

/// The libraries of a cluster.
pub(crate) fn of_topology(topology: &Topology) -> Libraries {
    let mut libraries = Libraries::default();
    topology.libraries().code.iter().for_each(|(name, code)| libraries.set(name, Some(Arc::clone(code))));
    libraries
}
