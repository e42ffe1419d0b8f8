//! Saves the data: for SAVE and BGSAVE, at a save point, and at shutdown.
//!
//! `storage/snapshot` writes the file, and `storage/persistence` keeps the outcome for INFO.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::clients::pause::Switch;
use crate::state::Node;
use crate::sys::clock;

/// How often the save points are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);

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
}

impl Purpose {
    fn is_last(self) -> bool {
        match self {
            Self::End { .. } => true,
            Self::Command | Self::Background => false,
        }
    }
}

/// Writes the file; whether that succeeded. The caller has claimed the right, has no turn, and may wait.
pub(crate) fn save(node: &Node, purpose: Purpose) -> bool {
    let settings = Arc::clone(&node.config.settings());
    let mut changes = 0;
    let taken = node.snapshots.take(&settings.dir, || {
        changes = node.telemetry.sums().effects;
        if purpose.is_last() && !node.in_cluster() {
            // What clients wrote from here on nobody would have. No thread has a turn, so none is in the midst of a command.
            node.pause.hold(Switch::MakingWay, clock::now());
        }
        node.visible_slots()
    });
    let done = taken.and_then(|taken| node.snapshots.keep_as(taken, &settings.dir, &settings.dbfilename));
    match &done {
        Ok(()) => tracing::info!("DB saved on disk"),
        Err(error) => {
            tracing::warn!(path = %settings.dir.join(&settings.dbfilename).display(), %error, "Cannot save the data")
        }
    }
    if let Purpose::End { force } = purpose {
        end_or_go_on(node, done.is_ok(), force);
    }
    node.persistence.finish(done.is_ok(), purpose == Purpose::Background, changes);
    done.is_ok()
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
        let asked = timeout(LOOK_EVERY, node.persistence.wanted.notified()).await.is_ok();
        if asked || (!node.in_cluster() && is_due(&node) && node.persistence.claim()) {
            let saver = Arc::clone(&node);
            if spawn_blocking(move || save(&saver, Purpose::Background)).await.is_err() {
                tracing::error!("The save thread panicked");
            }
        }
    }
}

fn is_due(node: &Node) -> bool {
    // A part of the data would be saved over all of it.
    !node.role.is_loading()
        && node.persistence.is_due(&node.config.settings().save_points, node.telemetry.sums().effects)
}

/// Whether a node that is told to end saves unasked: a standalone one with save points, unless it has only a part of the data.
pub(crate) fn is_saved_at_end(node: &Node) -> bool {
    !node.in_cluster() && !node.role.is_loading() && !node.config.settings().save_points.is_empty()
}

/// Writes the file and asks the node to end; `false` if that failed, and the node goes on, which it does not with `force`.
pub(crate) async fn save_and_end(node: &Arc<Node>, force: bool) -> bool {
    // One that is on lacks what has changed since it began.
    node.persistence.claim_in_turn().await;
    let saver = Arc::clone(node);
    // That asks the node to end, too: the client that wants it may be gone by then.
    spawn_blocking(move || save(&saver, Purpose::End { force })).await.unwrap_or(false) || force
}
