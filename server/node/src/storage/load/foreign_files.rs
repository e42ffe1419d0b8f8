//! Notices that Redis or Valkey has written to `dir` after this node, as after a trial and a return.
//!
//! Neither server reads the other's log, so only the times of the files tell which data is current.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nuthatch_config::Settings;
use nuthatch_storage::{Loader, Origin};

use super::CannotLoad;
use super::redis_aof::RedisAof;

/// How the names of the files of a node's own log begin.
const LOG_PREFIX: &str = "nuthatch";

/// A file, and when it was last written.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Written {
    time: SystemTime,
    path: PathBuf,
}

impl Written {
    pub(super) fn of(path: PathBuf) -> Option<Self> {
        let metadata = fs::metadata(&path).ok().filter(fs::Metadata::is_file)?;
        Some(Self { time: metadata.modified().ok()?, path })
    }

    /// The newest of the directory's files whose name `is_wanted`.
    pub(super) fn newest_in(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> Option<Self> {
        let entries = fs::read_dir(directory).ok()?.flatten();
        let wanted = entries.filter(|entry| is_wanted(&entry.file_name().to_string_lossy()));
        wanted.filter_map(|entry| Self::of(entry.path())).max()
    }

    /// Equal times leave the order open, so they count too.
    pub(super) fn may_be_after(&self, other: &Self) -> bool {
        self.time >= other.time
    }
}

/// Fails if another server has written its log or snapshot since the node's own log in `directory` was last written.
pub(super) fn check_log_is_newest(settings: &Settings, directory: &Path) -> Result<(), CannotLoad> {
    let dump = settings.dump_path();
    let is_foreign_dump = Loader::origin(&dump).is_ok_and(|origin| origin == Origin::Foreign);
    let foreign_dump = Written::of(dump).filter(|_| is_foreign_dump);
    let foreign_log = RedisAof::find(settings).and_then(|aof| aof.last_written(settings));
    let Some(foreign) = foreign_dump.max(foreign_log) else { return Ok(()) };
    let own = Written::newest_in(directory, |name| name.starts_with(LOG_PREFIX));
    if own.is_some_and(|own| foreign.may_be_after(&own)) {
        let reason = format!(
            "another server has since written {}, so this log may be out of date. To use that server's data, move {} \
             away. To use this log, move that server's snapshot and append-only files away",
            foreign.path.display(),
            directory.join(format!("{LOG_PREFIX}*")).display(),
        );
        return Err(CannotLoad { path: directory.to_owned(), reason });
    }
    tracing::warn!(file = %foreign.path.display(), "Not loading the files of another server, which are older than the append log");
    Ok(())
}
