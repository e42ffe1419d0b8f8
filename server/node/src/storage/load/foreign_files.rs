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
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::storage) struct Written {
    pub(in crate::storage) time: SystemTime,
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
}

/// Fails if another server has written its log or snapshot since the node last wrote its own.
/// `log` is the directory of the node's log, if it is about to load that.
pub(super) fn check_own_files_are_newest(settings: &Settings, log: Option<&Path>) -> Result<(), CannotLoad> {
    let (own_dump, foreign_dump) = match Loader::origin(&settings.dump_path()) {
        Ok(Origin::Foreign) => (None, Written::of(settings.dump_path())),
        Ok(Origin::Plain | Origin::Positioned(_)) => (Written::of(settings.dump_path()), None),
        Err(_) => (None, None),
    };
    let foreign_log = RedisAof::find(settings).and_then(|aof| aof.last_written(settings));
    let own = match log {
        Some(log) => Written::newest_in(log, |name| name.starts_with(LOG_PREFIX)),
        None => own_dump.clone(),
    };
    let Some((own, foreign)) = own.zip(foreign_dump.max(foreign_log.clone())) else { return Ok(()) };
    // Equal times leave the order open.
    if foreign.time < own.time {
        if log.is_some() {
            tracing::warn!(file = %foreign.path.display(), "Not loading the files of another server, which are older than the append log");
        }
        return Ok(());
    }
    // Without `appendonly`, that log may well be another instance's, and Redis would skip it too.
    if log.is_none() && !settings.persistence.appendonly {
        tracing::warn!(file = %foreign.path.display(), "Another server has written its log after this node's snapshot, which may be out of date");
        return Ok(());
    }
    let mut outdated = Vec::from_iter(log.map(|log| log.join(format!("{LOG_PREFIX}*"))));
    outdated.extend(own_dump.map(|dump| dump.path));
    // That server went on without its log, which would be loaded in place of its snapshot.
    if let Some(foreign_log) = foreign_log.filter(|foreign_log| foreign_log.time < own.time) {
        outdated.push(foreign_log.path.with_file_name(format!("{}*", settings.persistence.filename)));
    }
    let remedy = if settings.cluster.enabled {
        "then give its snapshot to `nuthatch restore --flush` if you need its data".to_owned()
    } else {
        let outdated = Vec::from_iter(outdated.iter().map(|path| path.display().to_string()));
        format!("or to use its data instead, move away {}", outdated.join(" "))
    };
    let reason = format!(
        "another server has since written {}, so this data may be out of date. Move that server's files away, {remedy}. \
         Servers that share a directory need their own `dbfilename` and `appendfilename`",
        foreign.path.display(),
    );
    Err(CannotLoad { path: log.map_or(own.path, Path::to_owned), reason })
}
