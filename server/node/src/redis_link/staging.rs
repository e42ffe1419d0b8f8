//! Holds a primary's snapshot in a temporary file until it is known to load, so that a refused snapshot costs no data.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};

use nuthatch_config::Settings;
use nuthatch_engine::{Engine, LoadError, Wanted};
use nuthatch_proto::slot::Slot;
use nuthatch_storage::charge_append;

/// The temporary file cannot be written.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot stage the primary's snapshot on disk: {0}; free some space, or set repl-diskless-load flushdb to delete this \
     node's data first"
)]
pub(super) struct CannotStage(#[from] io::Error);

/// Also behind shut gates, as in a cluster node that has just started.
pub(super) fn has_keys(engine: &Engine) -> bool {
    Slot::all().any(|slot| engine.count_slot(slot, || ()).0 > 0)
}

/// An unnamed file, which disappears with the process.
pub(super) struct Staging {
    file: BufWriter<File>,
    len: u64,
    write_error: Option<io::Error>,
}

impl Staging {
    /// `None` if the snapshot is to be loaded straight from the socket.
    pub(super) fn if_needed(engine: &Engine, settings: &Settings) -> Option<Self> {
        if !has_keys(engine) || settings.replication.flushes_before_load() {
            return None;
        }
        match tempfile::tempfile_in(&settings.dir).or_else(|_| tempfile::tempfile()) {
            Ok(file) => Some(Self { file: BufWriter::new(file), len: 0, write_error: None }),
            // A memory-only node on a read-only file system must still be able to resync.
            Err(error) => {
                tracing::warn!(%error, "No writable directory to stage the snapshot in; deleting this node's data first");
                None
            }
        }
    }

    /// Copies one RDB file from `input`, and checks that the engine can load it.
    pub(super) fn fill(
        &mut self,
        engine: &Engine,
        input: impl Read,
        wanted: Wanted,
    ) -> Result<(), LoadError> {
        engine.verify_rdb(Tee { input, staging: self }, wanted)
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        charge_append(self.file.get_ref(), self.len, bytes.len())?;
        self.len += bytes.len() as u64;
        self.file.write_all(bytes)
    }

    /// The copy, positioned at its start.
    pub(super) fn into_file(self) -> Result<File, CannotStage> {
        self.write_error.map_or(Ok(()), Err)?;
        let mut file = self.file.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.rewind()?;
        Ok(file)
    }
}

struct Tee<'a, R> {
    input: R,
    staging: &'a mut Staging,
}

impl<R: Read> Read for Tee<'_, R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.input.read(out)?;
        self.staging.append(&out[..len]).map_err(|error| self.staging.write_error.insert(error).kind())?;
        Ok(len)
    }
}
