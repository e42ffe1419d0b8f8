//! Finds and imports the append-only files that a Redis or Valkey left in the data directory.
//!
//! Redis 7 and later keep a directory with a manifest; Redis 6.2 keeps a single file.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use nuthatch_acl::{Renames, Resolved};
use nuthatch_config::Settings;
use nuthatch_engine::aof::{self, ReplayError};
use nuthatch_engine::libraries::Libraries;
use nuthatch_engine::{Context, JsonDialect, NoEffects, Rng, Stats};
use nuthatch_proto::resp::Args;
use nuthatch_storage::Loader;

use super::CannotLoad;
use super::foreign_files::Written;
use crate::storage::rdb_version;

/// An append-only log written by Redis or Valkey.
#[derive(Debug)]
pub(in crate::storage) struct RedisAof {
    /// The manifest, or the single file.
    pub(super) path: PathBuf,
    is_manifest: bool,
}

impl RedisAof {
    pub(in crate::storage) fn find(settings: &Settings) -> Option<Self> {
        let (directory, name) = (settings.append_log_path(), &settings.persistence.filename);
        let manifest = directory.join(format!("{name}.manifest"));
        // Parts that lost their manifest must stop the start, not be passed over.
        if manifest.is_file() || has_parts(&directory, name) {
            return Some(Self { path: manifest, is_manifest: true });
        }
        let path = settings.dir.join(name);
        path.is_file().then_some(Self { path, is_manifest: false })
    }

    /// The newest of its files.
    pub(in crate::storage) fn last_written(&self, settings: &Settings) -> Option<Written> {
        if !self.is_manifest {
            return Written::of(self.path.clone());
        }
        Written::newest_in(&settings.append_log_path(), |name| is_part(name, &settings.persistence.filename))
    }

    /// Replays the log into an empty engine. Nothing may expire or be evicted meanwhile.
    pub(super) fn load(
        &self,
        loader: &Loader<'_>,
        renames: &Renames,
        allow_truncated: bool,
    ) -> Result<Libraries, CannotLoad> {
        let mut libraries = Libraries::default();
        // Redis logs the commands that it generates under their original names, even if clients cannot use those.
        let unalias = |args: Args<'_>| match renames.resolve(args) {
            Resolved::Alias(original) => Some(original),
            Resolved::Unchanged | Resolved::Removed => None,
        };
        let files = self.files()?;
        let size = |path: &PathBuf| Ok(fs::metadata(path).map_err(|error| failure(path, error))?.len());
        let bytes = files.iter().map(size).sum::<Result<u64, CannotLoad>>()?;
        tracing::info!(file = %self.path.display(), bytes, "Importing the append-only file of Redis");
        loader.progress.total.store(bytes, Ordering::Relaxed);
        // A snapshot at the start of the log tells the version. Without one, only the layout does.
        loader.engine.set_source_dialect(if self.is_manifest {
            JsonDialect::Redis8
        } else {
            JsonDialect::Redis7
        });
        for (index, path) in files.iter().enumerate() {
            rdb_version::check_file(path);
            let input = loader.progress.open(path).map_err(|error| failure(path, error))?;
            let (mut stats, mut rng) = (Stats::default(), Rng::new(0));
            let cx = &mut Context::new(loader.now, &NoEffects, &mut stats, &mut rng);
            match aof::replay(loader.engine, cx, &mut libraries, input, unalias) {
                Ok(()) => {}
                // A crash can tear only the last file.
                Err(error @ ReplayError::Truncated(offset)) if index + 1 == files.len() => {
                    if !allow_truncated {
                        return Err(failure(
                            path,
                            format!("{error}; set `aof-load-truncated yes` to load the rest"),
                        ));
                    }
                    let bytes = size(path)?.saturating_sub(offset);
                    tracing::warn!(file = %path.display(), offset, bytes, "Ignoring the torn end of the file");
                }
                Err(error) => return Err(failure(path, error)),
            }
        }
        Ok(libraries)
    }

    /// The files to replay, in order.
    fn files(&self) -> Result<Vec<PathBuf>, CannotLoad> {
        if !self.is_manifest {
            return Ok(vec![self.path.clone()]);
        }
        let text = fs::read(&self.path).map_err(|error| failure(&self.path, error))?;
        let names = aof::parse_manifest(&text).map_err(|error| failure(&self.path, error))?;
        Ok(names.iter().map(|name| self.path.with_file_name(OsStr::from_bytes(name))).collect())
    }
}

fn failure(path: &Path, reason: impl ToString) -> CannotLoad {
    CannotLoad::new(path, reason.to_string(), None)
}

/// Whether the directory has base or incremental files of that log.
fn has_parts(directory: &Path, log_name: &str) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| is_part(&entry.file_name().to_string_lossy(), log_name))
}

pub(in crate::storage) fn is_part(name: &str, log_name: &str) -> bool {
    let part = name.strip_prefix(log_name).and_then(|rest| rest.strip_prefix('.')?.split_once('.'));
    let is_numbered =
        matches!(part, Some((number, "base.rdb" | "base.aof" | "incr.aof")) if number.parse::<u64>().is_ok());
    // A single file that Redis has converted keeps its name.
    is_numbered || name == log_name
}
