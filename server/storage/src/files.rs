//! Crash-safe file replacement: write under a temporary name, sync, rename, sync the directory.
//!
//! A temporary file is locked while its process lives, so that leftovers of a crash can be told from work in progress.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::{Builder, NamedTempFile};

// Redis, which may share the directory, uses other names.
const PREFIX: &str = "nuthatch-";
const SUFFIX: &str = ".unfinished";

/// A file that is removed on drop unless it was persisted.
#[derive(Debug)]
pub struct TempFile(NamedTempFile);

impl TempFile {
    /// Creates one in `directory`, with the permissions of any new file.
    pub fn create(directory: &Path) -> io::Result<Self> {
        let permissions = Permissions::from_mode(0o666);
        let file =
            Builder::new().prefix(PREFIX).suffix(SUFFIX).permissions(permissions).tempfile_in(directory)?;
        // On a file system without locks `remove_unfinished` gets none either, and removes nothing.
        let _ = file.as_file().lock();
        Ok(Self(file))
    }

    /// The open file.
    pub fn file(&self) -> &File {
        self.0.as_file()
    }

    /// Atomically and durably replaces `path`, which is in the same directory.
    pub fn persist(self, path: &Path) -> io::Result<()> {
        self.file().sync_all()?;
        self.0.persist(path)?;
        sync_parent(path)
    }
}

impl Write for TempFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes the creation or renaming of `path` durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Removes the temporary files that killed processes left in `directory`.
pub fn remove_unfinished(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let is_temporary =
            entry.file_name().to_str().is_some_and(|name| name.starts_with(PREFIX) && name.ends_with(SUFFIX));
        if is_temporary && File::open(entry.path()).is_ok_and(|file| file.try_lock().is_ok()) {
            // A leftover only wastes space.
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Renames a file or directory to the first free `NAME.unused-N` and logs that. Does nothing if it does not exist.
pub fn set_aside(path: &Path) -> io::Result<()> {
    if !path.try_exists()? {
        return Ok(());
    }
    let candidate = |number| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".unused-{number}"));
        PathBuf::from(name)
    };
    let target =
        (1..u32::MAX).map(candidate).find(|name| !name.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
    fs::rename(path, &target)?;
    tracing::warn!(
        from = %path.display(),
        to = %target.display(),
        "Moved stored data that this node does not use. Delete it when you no longer need it."
    );
    sync_parent(path)
}
