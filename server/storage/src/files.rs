//! Crash-safe file replacement: write under a temporary name, sync, rename, sync the directory.
//!
//! A temporary file is locked while its process lives, so that leftovers of a crash can be told from work in progress.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::{Builder, NamedTempFile};

use crate::quota::charge_append;

// Redis, which may share the directory, uses other names.
const PREFIX: &str = "nuthatch-";
const SUFFIX: &str = ".unfinished";

/// As many symbolic links as Linux follows in one path.
const LINKS_MAX: usize = 40;

/// A file that is removed on drop unless it was persisted.
#[derive(Debug)]
pub struct TempFile {
    file: NamedTempFile,
    len: u64,
}

impl TempFile {
    /// Creates one in `directory`, with the permissions of any new file.
    pub fn create(directory: &Path) -> io::Result<Self> {
        Self::with_prefix(directory, PREFIX)
    }

    /// Creates one beside the file `path`, under a name that only [`remove_unfinished_of`] that file matches.
    pub fn beside(path: &Path) -> io::Result<Self> {
        Self::with_prefix(parent(path), &prefix_of(path))
    }

    fn with_prefix(directory: &Path, prefix: &str) -> io::Result<Self> {
        let permissions = Permissions::from_mode(0o666);
        let file =
            Builder::new().prefix(prefix).suffix(SUFFIX).permissions(permissions).tempfile_in(directory)?;
        // On a file system without locks `remove_unfinished` gets none either, and removes nothing.
        let _ = file.as_file().lock();
        Ok(Self { file, len: 0 })
    }

    /// The open file.
    pub fn file(&self) -> &File {
        self.file.as_file()
    }

    /// The directory that it is in.
    pub fn directory(&self) -> &Path {
        parent(self.file.path())
    }

    /// Atomically and durably replaces `path`, which is in the same directory.
    pub fn persist(self, path: &Path) -> io::Result<()> {
        self.file().sync_all()?;
        self.file.persist(path)?;
        sync_parent(path)
    }
}

impl Write for TempFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        charge_append(self.file(), self.len, bytes.len())?;
        let written = self.file().write(bytes)?;
        self.len += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes the creation or renaming of `path` durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// The file that `path` links to, whether it exists or not. Renaming or replacing `path` itself would undo the link.
pub fn follow_links(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else { break };
        path = parent(&path).join(target);
    }
    path
}

/// Whether any process, this one included, has locked the file or directory.
pub(crate) fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// A checksum stands for the file's name, which may be too long to extend.
fn prefix_of(path: &Path) -> String {
    format!("{PREFIX}{:08x}-", crc32fast::hash(path.file_name().unwrap_or_default().as_encoded_bytes()))
}

/// Removes the files of [`TempFile::create`] that killed processes left in `directory`.
pub fn remove_unfinished(directory: &Path) {
    remove_unlocked(directory, PREFIX);
}

/// Removes the files of [`TempFile::beside`] that killed processes left for `path`.
pub fn remove_unfinished_of(path: &Path) {
    remove_unlocked(parent(path), &prefix_of(path));
}

fn remove_unlocked(directory: &Path, prefix: &str) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let random = name.to_str().and_then(|name| name.strip_prefix(prefix)?.strip_suffix(SUFFIX));
        if random.is_some_and(|random| !random.contains('-'))
            && entry.file_type().is_ok_and(|kind| kind.is_file())
            // Shared, because NFS refuses a reader an exclusive lock.
            && File::open(entry.path()).is_ok_and(|file| file.try_lock_shared().is_ok())
        {
            // A leftover only wastes space.
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Renames a file or directory to the first free `NAME.unused-N` and logs that. Does nothing if it does not exist.
/// A symbolic link stays, and its target is renamed.
pub fn set_aside(path: &Path) -> io::Result<()> {
    let path = &follow_links(path);
    if !path.try_exists()? {
        return Ok(());
    }
    let target = unused_name(path)?;
    fs::rename(path, &target)?;
    report_set_aside(path, &target);
    sync_parent(path)
}

pub(crate) fn unused_name(path: &Path) -> io::Result<PathBuf> {
    let mut candidates = (1..u32::MAX).map(|number| with_suffix(path, &format!(".unused-{number}")));
    Ok(candidates.find(|name| name.symlink_metadata().is_err()).ok_or(io::ErrorKind::AlreadyExists)?)
}

pub(crate) fn report_set_aside(from: &Path, to: &Path) {
    tracing::warn!(
        from = %from.display(),
        to = %to.display(),
        "Moved stored data that this node does not use. Delete it when you no longer need it."
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_leftovers_of_the_named_file_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let paths = ["own.rdb", "other.rdb"].map(|name| directory.path().join(name));
        let leftovers = paths.each_ref().map(|path| TempFile::beside(path).unwrap().file.keep().unwrap().1);
        let in_progress = TempFile::beside(&paths[0]).unwrap();
        // As on NFS, no exclusive lock can be taken.
        let reader = File::open(&leftovers[0]).unwrap();
        reader.lock_shared().unwrap();
        remove_unfinished(directory.path());
        remove_unfinished_of(&paths[0]);
        assert_eq!(leftovers.map(|path| path.exists()), [false, true]);
        in_progress.persist(&paths[0]).unwrap();
    }
}
