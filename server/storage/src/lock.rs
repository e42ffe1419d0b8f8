//! Keeps two running servers from writing the same snapshot file.
//!
//! Each save replaces the snapshot, so the lock is on an empty file beside it. A lock file left by a crash locks nothing.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::files::{follow_links, is_locked, with_suffix};

/// The right to write a snapshot file. Removes its lock file when dropped.
#[derive(Debug)]
pub struct SnapshotLock {
    path: PathBuf,
    file: File,
}

impl SnapshotLock {
    /// Fails if another server holds the lock. `None` if the file system allows no lock there.
    pub fn acquire(snapshot: &Path) -> io::Result<Option<Self>> {
        let path = lock_path(snapshot);
        // The previous holder may remove the file between opening and locking it.
        for _ in 0..3 {
            // NFS locks a file exclusively only if it is open for writing. Another user's file may be read-only.
            let opened = File::create_new(&path)
                .or_else(|_| File::options().read(true).write(true).open(&path))
                .or_else(|_| File::open(&path));
            let Ok(file) = opened else { continue };
            match file.try_lock() {
                Err(TryLockError::WouldBlock) => return Err(in_use()),
                Err(TryLockError::Error(_)) if is_locked(&path) => return Err(in_use()),
                _ if is_at(&file, &path) => return Ok(Some(Self { path, file })),
                Ok(()) | Err(TryLockError::Error(_)) => {}
            }
        }
        Ok(None)
    }

    /// Fails if any server holds the lock. Creates no file.
    pub fn check(snapshot: &Path) -> io::Result<()> {
        if is_locked(&lock_path(snapshot)) { Err(in_use()) } else { Ok(()) }
    }

    /// Whether this is the lock of `snapshot`, under any spelling of its path.
    pub fn covers(&self, snapshot: &Path) -> bool {
        is_at(&self.file, &lock_path(snapshot))
    }
}

impl Drop for SnapshotLock {
    fn drop(&mut self) {
        if is_at(&self.file, &self.path) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn lock_path(snapshot: &Path) -> PathBuf {
    with_suffix(&follow_links(snapshot), ".nuthatch-lock")
}

fn is_at(file: &File, path: &Path) -> bool {
    let id = |metadata: io::Result<fs::Metadata>| metadata.ok().map(|found| (found.dev(), found.ino()));
    id(file.metadata()).is_some_and(|open| id(fs::metadata(path)) == Some(open))
}

fn in_use() -> io::Error {
    let text = "another process saves its snapshots there; give each server its own `dbfilename` or `dir`";
    io::Error::new(io::ErrorKind::ResourceBusy, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_file_left_by_a_crash_is_opened_for_writing_as_nfs_demands() {
        let directory = tempfile::tempdir().unwrap();
        let snapshot = directory.path().join("dump.rdb");
        File::create(lock_path(&snapshot)).unwrap();
        let lock = SnapshotLock::acquire(&snapshot).unwrap().unwrap();
        assert!(lock.file.set_len(0).is_ok());
        assert!(SnapshotLock::acquire(&snapshot).is_err());
    }
}
