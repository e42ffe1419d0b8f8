//! FLUSHALL and FLUSHDB that are answered when the memory is free again.
//!
//! The keys are gone before anything here happens: the engine has put them aside, and a thread of its own
//! ([`freeing`](crate::sys::freeing)) frees them, so that nobody's commands wait behind a million of them. Redis frees
//! them at once where it is told SYNC, and stands still meanwhile. Here only the client that asked waits.
//!
//! Within a transaction nothing waits: there the answer comes at once, and the memory a little later.
//!
//! In a cluster they also end the migrations of the node ([`note`]).

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nuthatch_cluster::mutation::Mutation;
use nuthatch_config::Settings;
use nuthatch_engine::Engine;
use nuthatch_proto::command_table::KeyspaceCommand;
use nuthatch_proto::resp::Args;
use tokio::time::sleep;

use crate::clients::Client;
use crate::ops::indexes;
use crate::state::Node;
use crate::state::deferral::{Flow, Rules};
use crate::state::session::Session;
use crate::sys::freeing::Freeing;
use crate::sys::mutation::is_broken;

/// How often to look.
const PAUSE: Duration = Duration::from_millis(1);

/// Whether the answer to this command, which has just run, waits for memory.
pub(crate) fn waits(command: KeyspaceCommand, args: Args<'_>, settings: &Settings, engine: &Engine) -> bool {
    use KeyspaceCommand as C;
    let mode = args.get(1);
    let flushes = matches!(command, C::FlushAll | C::FlushDb);
    let sync = mode.map_or(!settings.lazy_user_flush, |mode| mode.eq_ignore_ascii_case(b"sync"));
    flushes && sync && (is_held_by_snapshot(engine) || engine.lazyfree().pending > 0)
}

fn is_held_by_snapshot(engine: &Engine) -> bool {
    engine.snapshot_backlog().is_some_and(|backlog| backlog.has_detached)
}

/// A command on whole databases has run. If it removed their keys, slots that move do so no more.
/// As in Redis, a node with save points stores a FLUSHALL before it answers.
pub(crate) fn note(command: KeyspaceCommand, node: &Node, client: &Client) {
    use KeyspaceCommand as C;
    if command == C::FlushAll && !node.config.settings().save_points.is_empty() {
        node.snapshots.hurry();
        client.unsaved_flush.store(node.effects.disk.note_flush(), Ordering::Relaxed);
    }
    if matches!(command, C::FlushAll | C::FlushDb)
        && !is_broken(Mutation::FlushIgnored)
        && let Some(cluster) = &node.cluster
    {
        cluster.give_up_moves();
    }
}

/// The databases that a command empties.
pub(crate) fn databases(command: KeyspaceCommand, db: usize) -> Range<usize> {
    if command == KeyspaceCommand::FlushAll {
        0..usize::MAX
    } else {
        db..db + usize::from(command == KeyspaceCommand::FlushDb)
    }
}

/// Whether a flush drops indexes of the cluster. On a shard's own port it does not, because the other shards keep their keys.
pub(crate) fn drops_cluster_indexes(command: KeyspaceCommand, node: &Node, session: &Session) -> bool {
    let databases = databases(command, session.db);
    !databases.is_empty()
        && (node.is_single() || session.client.forwarded.is_some())
        && indexes::exist_in(node, &databases)
}

/// Has a flush answered once its indexes are dropped and its memory is free.
pub(crate) fn defer(session: &Session) -> Flow {
    session.finish(Rules::Write, async |call| {
        let dropped = drop_cluster_indexes(call.node, call.session, call.args).await;
        wait(&call.node.engine, &call.node.freeing).await;
        match dropped {
            Ok(()) => call.reply.ok(),
            Err(error) => call.reply.error(&error),
        }
        Flow::Done
    })
}

/// The error is the reply.
async fn drop_cluster_indexes(node: &Node, session: &Session, args: Args<'_>) -> Result<(), String> {
    let is_all = args.at(0).eq_ignore_ascii_case(b"flushall");
    let command = if is_all { KeyspaceCommand::FlushAll } else { KeyspaceCommand::FlushDb };
    let Some(cluster) = node.cluster.as_ref().filter(|_| drops_cluster_indexes(command, node, session))
    else {
        return Ok(());
    };
    let dropped = indexes::replace(node, cluster, |all| all.clear(databases(command, session.db))).await;
    dropped.map_err(|_| {
        "UNCERTAIN The keys were deleted, but the cluster has not dropped their search indexes".to_owned()
    })
}

/// Waits until what waits now is free.
async fn wait(engine: &Engine, freeing: &Freeing) {
    while is_held_by_snapshot(engine) {
        sleep(PAUSE).await;
    }
    let debt = engine.debt();
    freeing.wake();
    while !engine.is_paid(debt) {
        sleep(PAUSE).await;
    }
}
