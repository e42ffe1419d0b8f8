//! The standby checkpoints of this node's slots.
//!
//! Every note passes through [`EffectLog::extend`], on primaries, on replicas and during a load. So the table is always that of
//! the log's end.

use std::io;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use nuthatch_cluster::standby::checkpoint::{Note, Table};
use nuthatch_engine::record::Group;
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::slot::Slot;
use prost::Message;

use super::EffectLog;

/// The header field of a snapshot that holds the table.
pub(crate) const CHECKPOINTS_FIELD: &str = "nuthatch-checkpoints";

impl EffectLog {
    /// Appends a group that this primary has made and applied, and returns where it ends.
    pub(crate) fn append_group(&self, mut group: Vec<u8>) -> u64 {
        // The backlog may keep this buffer, and counts its length.
        group.shrink_to_fit();
        self.bring_in();
        let end = self.extend_shared(&group.into());
        self.tell();
        end
    }

    /// Appends a note unless it is empty, and returns where the log ends then. The caller holds its execution guard, so that
    /// no snapshot begins meanwhile.
    pub(crate) fn append_note(&self, note: &Note) -> u64 {
        if note.is_empty() {
            return self.tip().0;
        }
        self.append_group(Group::with_note(&note.encode_to_vec(), Vec::new()))
    }

    /// Logs that the next records of these slots are no writes of clients.
    pub(crate) fn remove_checkpoints(&self, slots: &[Slot]) {
        let note = self.checkpoints.read().removal(slots);
        self.append_note(&note);
    }

    /// Logs the whole table for a replica's resync, which must reach the returned offset.
    pub(crate) fn repeat_checkpoints(&self) -> Option<ReplicationOffset> {
        let note = self.checkpoints.read().to_note();
        (!note.is_empty()).then(|| ReplicationOffset(self.append_note(&note)))
    }

    pub(crate) fn clear_checkpoints(&self) {
        *self.checkpoints.write() = Table::default();
    }

    pub(super) fn apply_note(&self, note: &[u8], end: u64) {
        match Note::parse(note) {
            Ok(note) => self.checkpoints.write().apply(&note, end),
            Err(error) => {
                // An older checkpoint would have records applied twice.
                tracing::error!(%error, "Discarding the standby checkpoints: one is unreadable");
                self.clear_checkpoints();
            }
        }
    }

    /// The value of [`CHECKPOINTS_FIELD`], if there are any.
    pub(crate) fn save_checkpoints(&self) -> Option<String> {
        let note = self.checkpoints.read().to_note();
        (!note.is_empty()).then(|| BASE64_STANDARD.encode(note.encode_to_vec()))
    }

    pub(crate) fn load_checkpoints(&self, field: Option<Vec<u8>>) -> io::Result<()> {
        if let Some(field) = field {
            let invalid = |_| io::Error::other("the standby checkpoints are damaged");
            let note =
                Note::parse(&BASE64_STANDARD.decode(field).map_err(invalid)?).map_err(io::Error::other)?;
            self.checkpoints.write().apply(&note, 0);
        }
        Ok(())
    }
}
