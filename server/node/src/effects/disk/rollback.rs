//! The snapshot that a replica needs before a resync discards writes which its primary has lost. `ops/save` writes it.

use std::path::PathBuf;

use nuthatch_cluster::replication::position::Position;
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(crate) struct Rollback {
    wanted: Mutex<Option<Position>>,
    saved: Mutex<Option<(Position, PathBuf)>>,
}

impl Rollback {
    fn is_saved(&self, position: Position) -> bool {
        self.saved.lock().as_ref().is_some_and(|(saved, _)| *saved == position)
    }

    /// Asks for a snapshot of the data at that position, and returns whether it has been written.
    pub(crate) fn require(&self, position: Position) -> bool {
        *self.wanted.lock() = Some(position);
        self.is_saved(position)
    }

    pub(crate) fn take_request(&self) -> Option<Position> {
        self.wanted.lock().take().filter(|position| !self.is_saved(*position))
    }

    pub(crate) fn set_saved(&self, position: Position, path: PathBuf) {
        *self.saved.lock() = Some((position, path));
    }

    /// Whether the last snapshot still waits for an operator to remove it.
    pub(crate) fn has_file(&self) -> bool {
        self.saved.lock().as_ref().is_some_and(|(_, path)| path.exists())
    }
}
