//! The node's data at startup and at exit.
//!
//! Small files are loaded before the first client is accepted. Larger ones are loaded while clients get `-LOADING`. At exit the
//! last files are written after every other thread has stopped, so they hold everything that was acknowledged.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use nuthatch_config::{DEFAULT_SAVE_POINTS, Program, Settings, option};
use nuthatch_storage::{Loader, Origin, follow_links, remove_unfinished, remove_unfinished_of};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::sleep;

use super::StartError;
use crate::effects::disk::ownership::SharedFile;
use crate::ops::save::{self, Purpose};
use crate::ops::{self, append_log, libraries};
use crate::state::Node;
use crate::storage::load::{self, Source};
use crate::storage::redis_log::RedisLog;
use crate::storage::{permissions, stream_position};
use crate::sys::clock;

/// From this many bytes on, clients are accepted while the files load.
const BACKGROUND_FROM: u64 = 4 << 20;
const POLL_PERIOD: Duration = Duration::from_millis(1);
const PROGRESS_PERIOD: Duration = Duration::from_secs(5);

/// The load at startup; `None` if it has finished.
pub(super) struct Loading(Option<oneshot::Receiver<Result<(), StartError>>>);

impl Loading {
    /// Returns when the files are loaded, or have turned out to be large.
    pub(super) fn start(node: &Arc<Node>) -> Result<Self, StartError> {
        node.role.set_loading(true);
        let ((done, mut outcome), loader) = (oneshot::channel(), Arc::clone(node));
        thread::Builder::new()
            .name("nuthatch-load".to_owned())
            .spawn(move || _ = done.send(load(&loader)))?;
        while node.persistence.loading.total.load(Ordering::Relaxed) < BACKGROUND_FROM {
            match outcome.try_recv() {
                Ok(result) => return result.map(|()| Self(None)),
                Err(TryRecvError::Empty) => thread::sleep(POLL_PERIOD),
                Err(TryRecvError::Closed) => return Err(panicked()),
            }
        }
        Ok(Self(Some(outcome)))
    }

    /// Logs progress until the load ends. Returns `false` if the node was stopped first.
    pub(super) async fn finish(self, node: &Node) -> Result<bool, StartError> {
        let Some(mut outcome) = self.0 else { return Ok(true) };
        let progress = &node.persistence.loading;
        loop {
            tokio::select! {
                result = &mut outcome => return result.map_err(|_| panicked())?.map(|()| true),
                () = node.stopped() => break,
                () = sleep(PROGRESS_PERIOD) => {
                    let (bytes, total) = progress.bytes();
                    tracing::info!(percent = bytes * 100 / total.max(1), bytes, total, "Loading data");
                }
            }
        }
        progress.cancelled.store(true, Ordering::Relaxed);
        let _ = outcome.await;
        Ok(false)
    }
}

/// The node would accept writes until its first save point, and then lose them.
pub(super) fn check_writable(settings: &Settings) -> Result<(), StartError> {
    let Err(problem) = permissions::check_directories(settings) else { return Ok(()) };
    let tolerates_errors =
        !settings.save_points.is_empty() && !settings.persistence.stop_writes_on_save_error;
    if !tolerates_errors {
        return Err(StartError::Unwritable(problem));
    }
    tracing::warn!(%problem, "This node cannot store its data, and will lose all writes when it stops");
    Ok(())
}

fn panicked() -> StartError {
    io::Error::other("the loader thread panicked").into()
}

fn load(node: &Node) -> Result<(), StartError> {
    let (settings, began) = (Arc::clone(&node.config.settings()), clock::monotonic());
    if settings.proxy.only {
        // The files in its directory are another server's.
        *node.persistence.unloaded_dump.lock() = settings.dump_path().canonicalize().ok();
        node.effects.disk.set_loaded(None);
        node.role.set_loading(false);
        return Ok(());
    }
    let shared = |SharedFile { option, path, source }| StartError::File { option, path, source };
    node.effects.disk.files.check_start(&settings).map_err(shared)?;
    remove_unfinished(&settings.dir);
    remove_unfinished_of(&follow_links(&settings.dump_path()));
    let renames = &node.config.declared().renames;
    node.effects.feed.resize_backlog(settings.replication.backlog);
    // Under its own name, the node may be on trial beside a running Redis.
    let replaces_redis = node.config.program() == Program::RedisServer && !node.in_cluster();
    if replaces_redis && settings.persistence.appendonly {
        *node.persistence.redis_log.lock() = RedisLog::find(&settings);
    }
    let source = load::load(&node.engine, &node.effects, &settings, renames, &node.persistence.loading)?;
    if let Some(Source { loaded, .. }) = &source {
        let elapsed_ms = began.elapsed().as_millis();
        tracing::info!(keys = loaded.keys, expired = loaded.expired, elapsed_ms, "DB loaded from disk");
        node.persistence.set_loaded(loaded, node.changes());
        libraries::install(node, loaded.libraries.clone());
    }
    let copy = source.as_ref().map_or(Ok(None), Source::disk_copy)?;
    look_after_dump(node, &settings, source.as_ref());
    announce(&node.config.settings());
    let failed = |source| StartError::File { option: "appendonly", path: settings.append_log_path(), source };
    node.update_history_time();
    append_log::start(node).map_err(failed)?;
    if !node.in_cluster() {
        ops::clock::correct(node);
    }
    node.engine.stand_still(|| {
        // The copy must stay as it is reported until this node has a role in its shard.
        node.engine.set_passive(copy.is_some());
        node.effects.disk.set_loaded(copy);
        node.role.set_loading(false);
    });
    // Until the next tick, writers would pass for loaded data.
    node.freeing.control.set_loading(super::upkeep::is_loading(node));
    Ok(())
}

/// Keeps a loaded dump.rdb up to date, and protects one that was not loaded.
fn look_after_dump(node: &Node, settings: &Settings, source: Option<&Source>) {
    let path = settings.dump_path();
    let file = path.display();
    let is_temporary = node.effects.disk.log.is_temporary() && !settings.persistence.appendonly;
    match source {
        Some(source) if source.path == path || is_temporary => {
            // Under `preset cache`, every restart would otherwise return to this file.
            if !node.config.settings().persistence.has_save_setting
                && node.effects.disk.files.check_snapshot(&path).is_ok()
            {
                node.config.note(option!("save"), DEFAULT_SAVE_POINTS);
            }
            return;
        }
        _ if !path.exists() => return,
        Some(_) if matches!(Loader::origin(&path), Ok(Origin::Positioned(_))) => {
            return tracing::info!(%file, "Not loading the snapshot because the append log takes precedence");
        }
        Some(_) => tracing::warn!(%file, "Not loading the snapshot because the append log takes precedence"),
        // It has no keys, or the start would have failed.
        None => return,
    }
    *node.persistence.unloaded_dump.lock() = path.canonicalize().ok();
}

fn announce(settings: &Settings) {
    let points: Vec<_> =
        settings.save_points.iter().map(|(seconds, changes)| format!("{seconds} {changes}")).collect();
    let (dir, save) = (settings.dir.display(), points.join(" "));
    if settings.persistence.appendonly {
        tracing::info!(appendfsync = settings.persistence.fsync.name(), save, %dir, "Persistence: append log");
    } else if save.is_empty() {
        tracing::info!(
            "Persistence: off, data is in memory only. Set `appendonly yes` or `save` to keep it across restarts."
        );
    } else {
        tracing::info!(save, %dir, "Persistence: snapshots");
    }
}

/// Writes the last files and closes the append log. `scripts_ended`: no script is still running.
pub(super) fn close(node: &Node, scripts_ended: bool) -> Result<(), StartError> {
    let (disk, settings) = (&node.effects.disk, node.config.settings());
    node.snapshots.allow_final();
    // An aborted script has left half of its changes in memory, and none in the log.
    let may_snapshot = scripts_ended && !node.effects.is_closed() && disk.is_whole();
    let rewritten =
        if may_snapshot && disk.log.status().needs_base { append_log::rewrite(node) } else { Ok(()) };
    node.effects.log.end();
    ops::clock::store(node);
    let closed = rewritten.and(disk.log.close());
    // Before the stream position, which a later change of the directory would void.
    if may_snapshot && let Err(error) = disk.log.store_history(&node.engine) {
        tracing::warn!(%error, "Cannot store the eviction history");
    }
    let is_log_complete =
        may_snapshot && closed.is_ok() && disk.durable_offset() == Some(node.effects.log.end());
    if let Some(position) = node
        .effects
        .stream_position()
        .filter(|_| is_log_complete && !node.persistence.rewrites.lock().requested)
        && let Err(error) = stream_position::add_to_log(&disk.files.log_path(&settings), &position)
    {
        tracing::warn!(%error, "Cannot store the replication offset; the next start needs a full resync");
    }
    if may_snapshot && node.persistence.save_at_exit.load(Ordering::Relaxed) {
        let failed = |source| StartError::File { option: "save", path: settings.dump_path(), source };
        save::save(node, Purpose::Exit).map_err(failed)?;
    }
    if may_snapshot {
        update_redis_log(node, &settings);
    }
    disk.files.unlock_snapshot(None);
    closed.map_err(|source| StartError::File {
        option: "appendonly",
        path: settings.append_log_path(),
        source,
    })
}

/// The node's own files are complete by now, so a failure loses nothing.
fn update_redis_log(node: &Node, settings: &Settings) {
    let Some(log) = node.persistence.redis_log.lock().take() else { return };
    let snapshot = |file| node.snapshots.take(file, || Ok(()), || Ok(node.snapshot_contents(None)));
    match log.replace(settings, snapshot) {
        Ok(()) => tracing::info!("Updated the append-only file of Redis. Delete it if you will not go back."),
        Err(error) => {
            tracing::warn!(%error, "Cannot update the append-only file of Redis, which is out of date")
        }
    }
}
