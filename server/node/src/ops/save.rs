//! Saves the data: for SAVE and BGSAVE, at a save point, at shutdown, and before a rollback.
//!
//! `storage/snapshot` writes the file, and `storage/persistence` keeps the outcome for INFO.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use nuthatch_config::Settings;
use nuthatch_storage::{TempFile, follow_links, set_aside};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout_at};

use super::append_log;
use crate::clients::pause::Switch;
use crate::effects::disk::Moment;
use crate::state::Node;
use crate::storage::persistence::CLAIM_EVERY;
use crate::storage::snapshot::Contents;
use crate::sys::clock;
use crate::sys::timer;

/// What a save is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A client waits for it.
    Command,
    /// BGSAVE, or a save point.
    Background,
    /// The node ends with it, unless it fails: from its moment on commands on data wait. Those of a cluster's node do not, for
    /// others take over from it, and have what is written meanwhile.
    End {
        /// It ends all the same if it fails.
        force: bool,
    },
    /// A cluster node has stopped, so the file holds everything that it acknowledged.
    Exit,
}

/// Writes the file. The caller has claimed the right, has no turn, and may wait.
pub(crate) fn save(node: &Node, purpose: Purpose) -> io::Result<()> {
    let settings = Arc::clone(&node.config.settings());
    let files = &node.effects.disk.files;
    let saved = files.lock_snapshot(&settings.dump_path()).and_then(|is_new| {
        node.effects.disk.outlast_reset(|| write(node, &settings, purpose)).inspect_err(|_| {
            if is_new && settings.save_points.is_empty() {
                files.unlock_snapshot(None);
            }
        })
    });
    match &saved {
        Ok(_) => tracing::info!("DB saved on disk"),
        Err(error) => {
            tracing::warn!(path = %settings.dump_path().display(), %error, "Cannot save the data")
        }
    }
    if let Purpose::End { force } = purpose {
        end_or_go_on(node, saved.is_ok(), force);
    }
    // An interruption says nothing about the disk.
    let is_interrupted = saved.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::Interrupted);
    let changes = saved.as_ref().copied().unwrap_or(0);
    node.persistence.finish(saved.is_ok(), purpose == Purpose::Background && !is_interrupted, changes);
    saved.map(drop)
}

/// Returns how many changes the file covers.
fn write(node: &Node, settings: &Settings, purpose: Purpose) -> io::Result<u64> {
    let (disk, path, mut changes) = (&node.effects.disk, settings.dump_path(), 0);
    let (target, mut moment) = (follow_links(&path), Moment::default());
    let check = || match node.persistence.record().is_cancelled {
        true => Err(io::Error::new(io::ErrorKind::Interrupted, "cancelled by BGSAVE CANCEL")),
        false => Ok(()),
    };
    let taken = node.snapshots.take(TempFile::beside(&target)?, check, || {
        changes = node.changes();
        if matches!(purpose, Purpose::End { .. }) && !node.in_cluster() {
            // Later writes would be lost. No thread has a turn, so none is in the middle of a command.
            node.pause.hold(Switch::MakingWay, clock::now());
        }
        let position = disk.while_whole(|| {
            let end = node.effects.log.end();
            moment = disk.begin_save(end);
            Ok(disk.log.position(end.0, purpose == Purpose::Exit))
        })?;
        Ok(node.snapshot_contents(Some(position)))
    })?;
    node.persistence.record.lock().save_memory = taken.memory;
    let mut unloaded = node.persistence.unloaded_dump.lock();
    if unloaded.is_some() && *unloaded == path.canonicalize().ok() {
        set_aside(&path)?;
        *unloaded = None;
    }
    node.snapshots.keep_as(taken, &target)?;
    if disk.end_save(moment, purpose == Purpose::Exit) {
        append_log::reconfigure(node);
    }
    if let Err(error) = disk.log.retire(&disk.files.log_path(settings)) {
        if disk.log.is_temporary() {
            // The next start would load that log instead of this snapshot.
            return Err(error);
        }
        tracing::warn!(%error, "Cannot move the outdated append log aside. Delete it before you enable appendonly.");
    }
    Ok(changes)
}

/// The last save is over. To be called before anybody else may save: that might fail, and would let commands go on.
fn end_or_go_on(node: &Node, is_saved: bool, force: bool) {
    if !is_saved && !node.is_ending() {
        let rest = if force { "Exit anyway." } else { "can't exit." };
        tracing::warn!("Error trying to save the DB, {rest}");
    }
    if is_saved || force {
        node.stop();
    } else if !node.in_cluster() && !node.is_ending() {
        node.pause.let_go(Switch::MakingWay);
    }
}

/// Writes the file when that is asked for or a save point says so. Runs on the main thread until the node ends.
pub(crate) async fn run(node: Arc<Node>) {
    loop {
        let asked = timeout_at(timer::next_second(), node.persistence.wanted.notified()).await.is_ok();
        if asked {
            let saver = Arc::clone(&node);
            if spawn_blocking(move || save(&saver, Purpose::Background)).await.is_err() {
                tracing::error!("The save thread panicked");
            }
        } else if is_due(&node) {
            node.persistence.begin();
        } else if let Some(position) = node.effects.disk.rollback.take_request() {
            let saver = Arc::clone(&node);
            match spawn_blocking(move || write_rollback(&saver))
                .await
                .unwrap_or_else(|panic| Err(panic.into()))
            {
                Ok(path) => {
                    tracing::error!(file = %path.display(), "The primary has lost writes that this replica has. Saved its keys before the resync");
                    node.effects.disk.rollback.set_saved(position, path);
                }
                Err(error) => tracing::error!(
                    %error,
                    "Cannot save the writes that the primary has lost. This replica resyncs once its dir takes a snapshot"
                ),
            }
        }
    }
}

/// Writes a plain snapshot under a name that no start loads and no save replaces.
fn write_rollback(node: &Node) -> io::Result<PathBuf> {
    let dump = follow_links(&node.config.settings().dump_path());
    let mut path = dump.clone();
    path.as_mut_os_string().push(format!(".rollback-{}", clock::wall().as_millis()));
    let contents =
        || node.effects.disk.while_whole(|| Ok(Contents { served: None, ..node.snapshot_contents(None) }));
    let taken = node.snapshots.take(TempFile::beside(&dump)?, || Ok(()), contents)?;
    node.snapshots.keep_as(taken, &path).map(|()| path)
}

/// Returns once a snapshot covers that flush, or an attempt has failed. The save points then retry it.
pub(crate) async fn save_flush(node: &Arc<Node>, number: u64) {
    while !node.effects.disk.is_flush_saved(number) && has_whole_data(node) {
        if node.persistence.claim() {
            let saver = Arc::clone(node);
            let _ = spawn_blocking(move || save(&saver, Purpose::Background)).await;
            return;
        }
        sleep(CLAIM_EVERY).await;
    }
}

fn is_due(node: &Node) -> bool {
    let disk = &node.effects.disk;
    // A part of the data would be saved over all of it.
    has_whole_data(node)
        && node.persistence.record().began.is_none()
        && node.persistence.is_due(&node.config.settings().save_points, node.changes(), disk.needs_save())
}

/// Whether no load or full resync is in progress.
pub(crate) fn has_whole_data(node: &Node) -> bool {
    !node.role.is_loading() && node.effects.disk.is_whole()
}

/// Writes the file and asks the node to end; `false` if that failed, and the node goes on, which it does not with `force`.
pub(crate) async fn save_and_end(node: &Arc<Node>, force: bool) -> bool {
    // One that is on lacks what has changed since it began.
    node.persistence.claim_in_turn().await;
    let saver = Arc::clone(node);
    // That asks the node to end, too: the client that wants it may be gone by then.
    spawn_blocking(move || save(&saver, Purpose::End { force }).is_ok()).await.unwrap_or(false) || force
}
