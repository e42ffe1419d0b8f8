//! Warns of an RDB file that a later Redis or Valkey wrote than this release knows.

use std::io::{self, Read};

use nuthatch_engine::{RDB_MAGIC_LEN, later_rdb_version};

/// Passes an input through, and logs the warning once its first bytes have been read.
pub(crate) struct VersionCheck<R> {
    input: R,
    magic: Vec<u8>,
}

impl<R> VersionCheck<R> {
    pub(crate) fn new(input: R) -> Self {
        Self { input, magic: Vec::new() }
    }
}

impl<R: Read> Read for VersionCheck<R> {
    #[inline]
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.input.read(out)?;
        let missing = RDB_MAGIC_LEN - self.magic.len();
        if missing > 0 {
            self.magic.extend_from_slice(&out[..len.min(missing)]);
            if let Some(version) = later_rdb_version(&self.magic) {
                tracing::warn!(
                    version,
                    "The snapshot has a later RDB version than this release knows. It loads only if all that it holds is known"
                );
            }
        }
        Ok(len)
    }
}

/// Logs the warning for a file that begins with such a snapshot.
pub(super) fn check_file(path: &std::path::Path) {
    if let Ok(file) = std::fs::File::open(path) {
        // Loading the file reports any error.
        let _ = VersionCheck::new(file).read_exact(&mut [0; RDB_MAGIC_LEN]);
    }
}
