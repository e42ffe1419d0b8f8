//! Brings the log of a replaced Redis up to date at exit, so that Redis can take the directory back.
//!
//! With `appendonly`, Redis reads only its own log, and would start with the data from before the move. A snapshot under the
//! name `appendfilename` is a valid log of Redis 6.2, which later releases convert.

use std::time::SystemTime;
use std::{fs, io};

use nuthatch_config::Settings;
use nuthatch_storage::{Loader, Origin, TempFile, follow_links, set_aside};

use super::load::redis_aof::{RedisAof, is_part};
use super::snapshot::Taken;

/// The log that Redis has left in `dir`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RedisLog {
    modified: SystemTime,
}

impl RedisLog {
    pub(crate) fn find(settings: &Settings) -> Option<Self> {
        Some(Self { modified: RedisAof::find(settings)?.last_written(settings)?.time })
    }

    /// Replaces it with a snapshot. The files that Redis wrote are set aside.
    pub(crate) fn replace(
        self,
        settings: &Settings,
        snapshot: impl FnOnce(TempFile) -> io::Result<Taken>,
    ) -> io::Result<()> {
        let name = &settings.persistence.filename;
        let path = follow_links(&settings.dir.join(name));
        let file = snapshot(TempFile::create(path.parent().unwrap_or(&settings.dir))?)?.file;
        if Self::find(settings) != Some(self) {
            return Err(io::Error::other("it has changed since this node started"));
        }
        // The next start would take a later time for a write of Redis.
        file.file().set_modified(self.modified)?;
        if !matches!(Loader::origin(&path), Ok(Origin::Plain)) {
            set_aside(&path)?;
        }
        file.persist(&path)?;
        let directory = settings.append_log_path();
        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            if is_part(&entry.file_name().to_string_lossy(), name) {
                set_aside(&entry.path())?;
            }
        }
        // It goes last: after a crash in between, Redis then refuses to start instead of loading old parts.
        set_aside(&directory.join(format!("{name}.manifest")))
    }
}
