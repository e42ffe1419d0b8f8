//! Chooses the files to load at startup, and loads them.
//!
//! With `appendonly` the append log comes first, then an append-only file of Redis, then dump.rdb. A temporary
//! append log comes first without `appendonly` too. A file that is passed over is logged. It stops the start if another
//! server wrote it after the node's own files, or if the node would serve an empty store in its place. One that cannot be
//! read stops the start, because running without it would end in overwriting it.

mod foreign_files;
pub(super) mod redis_aof;

use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use nuthatch_acl::Renames;
use nuthatch_cluster::replication::disk::DiskCopy;
use nuthatch_config::Settings;
use nuthatch_engine::{Engine, LoadError, Loaded, NoEffects, RdbReader};
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::slot::Slot;
use nuthatch_storage::{
    ClockReading, Directory, LoadProgress, Loader, Origin, Owner, Position, Problem, follow_links,
};
use rustix::fs::Access;

use self::redis_aof::RedisAof;
use super::{permissions, rdb_version, stream_position};
use crate::effects::Effects;
use crate::effects::disk::ownership::{loads_log, owner};
use crate::effects::log::checkpoints::CHECKPOINTS_FIELD;
use crate::sys::memory::BUDGET;
use crate::sys::workers::{WORKERS, yield_to_requests};
use crate::sys::{clock, headroom};

/// One thread reads the file, and cannot keep more than about this many busy.
const THREADS_MAX: usize = 16;

/// Each thread has a few megabytes of queue and buffers, so it needs so much of `memory-limit`.
const LIMIT_PER_THREAD: u64 = 128 << 20;

const REPLACE_FILE: &str = "move the file away to start without its data, or put a good copy in its place";

pub(crate) const SKIP_INDEXES: &str =
    "to take the keys without them, set `replica-skip-unsupported yes`, and create them again afterwards";
pub(crate) const SKIPPED_INDEXES: &str = "Skipped search definitions. Create them again after the move";

/// A file cannot be loaded. `Display` says what to do about it.
#[derive(Debug, thiserror::Error)]
#[error("cannot load {}: {reason}", path.display())]
pub(crate) struct CannotLoad {
    path: PathBuf,
    reason: String,
}

impl CannotLoad {
    /// A file that the node may not read is probably intact, so that remedy replaces `advice`.
    fn new(path: &Path, error: impl std::fmt::Display, advice: Option<&str>) -> Self {
        let reason = match permissions::remedy(path, Access::READ_OK).as_deref().or(advice) {
            Some(advice) => format!("{error}; {advice}"),
            None => error.to_string(),
        };
        Self { path: path.to_owned(), reason }
    }

    fn dump(path: &Path, error: impl std::fmt::Display) -> Self {
        Self::new(path, error, Some(REPLACE_FILE))
    }

    /// The keys of a standalone server, or of Redis, on a cluster node.
    fn of_no_shard(path: &Path) -> Self {
        let reason = "its keys belong to no shard of this cluster. Start without `cluster-enabled yes` to serve them. To \
                      move them in, start the cluster in another `dir`, and use `nuthatch restore` or CLUSTER IMPORT";
        Self { path: path.to_owned(), reason: reason.to_owned() }
    }

    fn log(nuthatch_storage::Error { path, problem }: nuthatch_storage::Error) -> Self {
        let advice = match problem {
            Problem::Damaged { .. } => Some(
                "restore its directory from a copy, or move the directory away to start without its data",
            ),
            Problem::Io(_) | Problem::Version(_) | Problem::Database(_) | Problem::Torn(_) => None,
        };
        Self::new(&path, problem, advice)
    }
}

/// What was loaded.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) path: PathBuf,
    pub(crate) loaded: Loaded,
    /// Where a cluster node's copy stands.
    pub(crate) position: Option<Position>,
}

impl Source {
    /// The copy of a shard, on a cluster node.
    pub(crate) fn disk_copy(&self) -> Result<Option<DiskCopy>, CannotLoad> {
        let decode = |at: &Position| DiskCopy::decode(&at.label, ReplicationOffset(at.offset), at.complete);
        self.position.as_ref().map(decode).transpose().map_err(|error| CannotLoad::dump(&self.path, error))
    }
}

/// Loads the node's files into an empty engine, and resumes the append log if that is what it loaded.
pub(crate) fn load(
    engine: &Engine,
    effects: &Effects,
    settings: &Settings,
    renames: &Renames,
    progress: &LoadProgress,
) -> Result<Option<Source>, CannotLoad> {
    // Also for the snapshots of a primary, later.
    engine.set_loading_pause(|| {
        headroom::pause_applying();
        yield_to_requests();
    });
    let affordable =
        BUDGET.process_limit().map_or(THREADS_MAX, |limit| limit.div_ceil(LIMIT_PER_THREAD) as usize);
    let threads = WORKERS.size().min(THREADS_MAX).min(affordable);
    let loader = Loader { engine, now: clock::now(), workers: &WORKERS, threads, progress };
    let (root, directory) = (settings.append_log_path(), effects.disk.files.log_path(settings));
    if Directory::has_log(&directory) {
        if loads_log(settings, &directory) {
            foreign_files::check_own_files_are_newest(settings, Some(&directory))?;
            return load_log(&loader, effects, settings);
        }
        match Directory::check_unused(&directory).and_then(|()| owner(settings).check(&directory)) {
            // The first save would set it aside.
            Ok(()) if !settings.save_points.is_empty() && !settings.dump_path().exists() => {
                let reason = "appendonly is off, and there is no snapshot. Start with `appendonly yes` to use its data, or \
                              move it away to start empty";
                return Err(CannotLoad { path: directory, reason: reason.to_owned() });
            }
            Ok(()) => tracing::warn!(
                directory = %directory.display(),
                "Not loading the append log because appendonly is off. Restart with `appendonly yes` to use its data."
            ),
            Err(reason) => {
                tracing::warn!(directory = %directory.display(), %reason, "Not loading the append log")
            }
        }
    } else {
        let below = fs::read_dir(&root).into_iter().flatten().flatten().map(|entry| entry.path());
        let named = below.filter(|path| path.extension().is_some_and(|end| end == "nuthatch"));
        for other in named.chain([root]).filter(|path| Directory::has_log(path)) {
            tracing::warn!(directory = %other.display(), "Not loading an append log that is not marked with this appendfilename");
        }
    }
    foreign_files::check_own_files_are_newest(settings, None)?;
    if let Some(aof) = RedisAof::find(settings) {
        if let Some(reason) = reason_to_skip_redis_aof(settings) {
            tracing::warn!(file = %aof.path.display(), reason, "Not loading the append-only file of Redis");
        } else if settings.cluster.enabled {
            return Err(CannotLoad::of_no_shard(&aof.path));
        } else {
            let libraries = aof.load(&loader, renames, settings.persistence.load_truncated)?;
            check_foreign_indexes(engine, settings, &aof.path)?;
            let loaded = Loaded { keys: count_keys(engine), libraries, ..Loaded::default() };
            return Ok(Some(Source { path: aof.path, loaded, position: None }));
        }
    }
    load_dump(&loader, effects, settings)
}

fn reason_to_skip_redis_aof(settings: &Settings) -> Option<&'static str> {
    if !settings.persistence.appendonly {
        Some("appendonly is off")
    } else {
        let is_ours = Loader::origin(&settings.dump_path()).is_ok_and(|origin| origin != Origin::Foreign);
        is_ours.then_some("Nuthatch has saved a snapshot here since")
    }
}

fn load_log(
    loader: &Loader<'_>,
    effects: &Effects,
    settings: &Settings,
) -> Result<Option<Source>, CannotLoad> {
    let (path, in_cluster) = (effects.disk.files.log_path(settings), settings.cluster.enabled);
    tracing::info!(directory = %path.display(), "Loading the append log");
    let loader = &on_stored_clock(loader, effects, Loader::log_clock(&path).map_err(CannotLoad::log)?);
    let backlog =
        if in_cluster { usize::try_from(settings.replication.backlog).unwrap_or(usize::MAX) } else { 0 };
    let size = BUDGET.backlog_size(backlog);
    // Under `memory-limit`, the data that is being loaded may need the rest.
    effects.log.set_capacity(if BUDGET.process_limit().is_some() { size.history } else { size.most });
    let checkpoints = Loader::log_field(&path, CHECKPOINTS_FIELD).map_err(CannotLoad::log)?;
    effects.log.load_checkpoints(checkpoints).map_err(|error| CannotLoad::dump(&path, error))?;
    // A refilled backlog lets replicas resume by partial resync.
    let refill = |start, records: &[u8]| {
        if in_cluster {
            continue_at(effects, start);
            effects.log.extend(records);
        }
    };
    let stream = stream_position::take_from_log(&path, settings.databases).filter(|_| !in_cluster);
    let recovered =
        loader.log(&path, settings.persistence.load_truncated, refill).map_err(CannotLoad::log)?;
    let position = Some(recovered.position.clone()).filter(|position| !position.label.is_empty());
    if position.is_some() && !in_cluster {
        let reason = "a cluster node wrote it; start with `cluster-enabled yes`, or move it away".to_owned();
        return Err(CannotLoad { path, reason });
    }
    let keys = count_keys(loader.engine);
    if position.is_none() && in_cluster && (keys > 0 || !recovered.loaded.libraries.is_empty()) {
        return Err(CannotLoad::of_no_shard(&path));
    }
    match Owner::of(&path) {
        None => tracing::info!("The append log names no owner. It now belongs to this appendfilename."),
        Some(previous) if previous != owner(settings) => tracing::warn!(
            ?previous,
            "The append log was written under another dbfilename. If that is another server, give each its own appendfilename."
        ),
        Some(_) => {}
    }
    continue_at(effects, recovered.position.offset);
    let libraries = recovered.loaded.libraries.clone();
    effects.disk.log.resume(recovered);
    stream.into_iter().for_each(|stream| effects.feed.restore(loader.engine, stream));
    Ok(Some(Source { path, loaded: Loaded { keys, libraries, ..Loaded::default() }, position }))
}

fn load_dump(
    loader: &Loader<'_>,
    effects: &Effects,
    settings: &Settings,
) -> Result<Option<Source>, CannotLoad> {
    let (path, in_cluster) = (settings.dump_path(), settings.cluster.enabled);
    let size = match fs::metadata(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            // Most likely a volume that is not mounted yet.
            let is_unreachable = follow_links(&path).parent().is_some_and(|parent| !parent.exists());
            let reason = "it links into a directory that does not exist";
            return if is_unreachable { Err(CannotLoad::dump(&path, reason)) } else { Ok(None) };
        }
        metadata => metadata.map_err(|error| CannotLoad::dump(&path, error))?.len(),
    };
    let failed = |error: nuthatch_storage::Error| CannotLoad::dump(&error.path, error.problem);
    let position = match Loader::origin(&path) {
        Ok(Origin::Positioned(position)) => Some(position),
        Err(error) if in_cluster => return Err(failed(error)),
        // The engine's reader accepts any RDB file, or says what is wrong with it.
        Ok(Origin::Plain | Origin::Foreign) | Err(_) => None,
    };
    if in_cluster && position.as_ref().is_none_or(|position| position.label.is_empty()) {
        // A node that has not joined a shard yet saves an empty snapshot.
        let is_empty = is_empty_snapshot(&path).map_err(|error| CannotLoad::dump(&path, error))?;
        return if is_empty { Ok(None) } else { Err(CannotLoad::of_no_shard(&path)) };
    }
    tracing::info!(file = %path.display(), bytes = size, "Loading the snapshot");
    rdb_version::check_file(&path);
    let loader = &on_stored_clock(loader, effects, Loader::snapshot_clock(&path));
    loader.progress.total.store(size, Ordering::Relaxed);
    let loaded = if position.is_some() {
        let stream = stream_position::of_snapshot(&path, settings.databases).filter(|_| !in_cluster);
        // Expired keys stay until the stream deletes them, on this node as on the others.
        let (_, loaded) = loader.snapshot(&path, in_cluster || stream.is_some()).map_err(failed)?;
        stream.into_iter().for_each(|stream| effects.feed.restore(loader.engine, stream));
        loaded
    } else {
        let file = loader.progress.open(&path).map_err(|error| CannotLoad::dump(&path, error))?;
        let loaded = effects
            .clock
            .with_context(&NoEffects, |cx| loader.engine.load(cx, file))
            .map_err(|error| CannotLoad::dump(&path, error))?;
        check_foreign_indexes(loader.engine, settings, &path)?;
        loaded
    };
    let position = position.filter(|_| in_cluster);
    if let Some(position) = &position {
        continue_at(effects, position.offset);
        let checkpoints = Loader::snapshot_field(&path, CHECKPOINTS_FIELD);
        effects.log.load_checkpoints(checkpoints).map_err(|error| CannotLoad::dump(&path, error))?;
        effects.disk.log.inherit(position);
        effects.disk.set_saved(ReplicationOffset(position.offset));
    }
    Ok(Some(Source { path, loaded, position }))
}

/// Fails if the file that was just loaded has search definitions of Redis or Valkey, unless they may be left out.
fn check_foreign_indexes(engine: &Engine, settings: &Settings, path: &Path) -> Result<(), CannotLoad> {
    let Err(error) = engine.take_skipped_indexes().foreign.check() else { return Ok(()) };
    if !settings.replication.skip_unsupported {
        return Err(CannotLoad::new(path, error, Some(SKIP_INDEXES)));
    }
    tracing::warn!(reason = %error, "{SKIPPED_INDEXES}");
    Ok(())
}

fn is_empty_snapshot(path: &Path) -> Result<bool, LoadError> {
    let mut reader = RdbReader::new(BufReader::new(File::open(path)?))?;
    Ok(reader.next_key()?.is_none() && reader.libraries().is_empty())
}

fn continue_at(effects: &Effects, offset: u64) {
    if effects.log.tip().0 != offset {
        effects.log.restart(ReplicationOffset(offset));
    }
}

fn count_keys(engine: &Engine) -> u64 {
    Slot::all().map(|slot| engine.count_slot(slot, || ()).0 as u64).sum()
}

/// Puts what the file has in place of the data, or beside it (`DEBUG RELOAD`). The caller has no turn, and may wait.
pub(crate) fn reload(
    engine: &Engine,
    effects: &Effects,
    path: &Path,
    flush: bool,
    then: impl FnOnce(Loaded),
) -> Result<(), CannotLoad> {
    let progress = LoadProgress::default();
    let file = progress.open(path).map_err(|error| CannotLoad::dump(path, error))?;
    let loaded = engine.stand_still(|| {
        effects.disk.log.detach();
        effects.feed.dismiss();
        effects.clock.with_context(&NoEffects, |cx| {
            if flush {
                engine.clear(cx);
            }
            engine.load(cx, file).map(then)
        })
    });
    loaded.map_err(|error| CannotLoad::dump(path, error))
}

/// Continues the clock of the files that are about to be loaded.
fn on_stored_clock<'a>(loader: &Loader<'a>, effects: &Effects, stored: Option<ClockReading>) -> Loader<'a> {
    stored.iter().for_each(|stored| effects.clock.resume(stored));
    Loader { now: effects.clock.now(), ..*loader }
}
