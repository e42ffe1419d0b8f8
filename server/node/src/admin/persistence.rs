//! SAVE, BGSAVE, BGREWRITEAOF and LASTSAVE, DEBUG RELOAD, and SHUTDOWN where that takes time.
//!
//! What takes long runs on a thread of its own, and only the client that asked for it waits. The right to write the file is
//! claimed before a command is deferred, so that two never write it at once and the second is told so.
//!
//! Neighbours: `persistence` writes and loads the file, `info` says how that went.

use std::sync::Arc;

use nuthatch_engine::libraries::Libraries;
use nuthatch_proto::resp::{Args, ReplyWriter};
use tokio::task::{spawn_blocking, spawn_local};

use super::{Call, SYNTAX_ERROR};
use crate::ops::append_log;
use crate::ops::save::{self, Purpose};
use crate::ops::shutdown::{self, Wish};
use crate::state::Node;
use crate::state::deferral::{Flow, Rules};
use crate::storage::load;
use crate::sys::clock;

const BUSY: &str = "ERR Background save already in progress";

pub(super) fn save(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    if call.node.persistence.claim() {
        return call.session.finish(Rules::Save, async |call| {
            saved(call.node, call.reply).await;
            Flow::Done
        });
    }
    reply.error(BUSY);
    Flow::Done
}

/// Writes the file; the right to do so is claimed.
async fn saved(node: &Arc<Node>, reply: &mut ReplyWriter<'_>) {
    let saver = Arc::clone(node);
    match spawn_blocking(move || save::save(&saver, Purpose::Command)).await {
        Ok(Ok(())) => reply.ok(),
        Ok(Err(_)) | Err(_) => reply.error("ERR"),
    }
}

pub(super) fn bgsave(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    let schedule = match (call.args.len(), call.args.get(1)) {
        (1, _) => false,
        (2, Some(word)) if word.eq_ignore_ascii_case(b"SCHEDULE") => true,
        (2, Some(word)) if word.eq_ignore_ascii_case(b"CANCEL") => {
            return match call.node.persistence.cancel() {
                true => reply.simple("Background saving cancelled"),
                false => reply.error("ERR Background saving is currently not in progress or scheduled"),
            };
        }
        (_, _) => return reply.error(SYNTAX_ERROR),
    };
    if !call.node.persistence.begin() {
        reply.error(BUSY);
    } else if call.session.executing && !schedule {
        reply.simple("Background saving scheduled");
    } else {
        reply.simple("Background saving started");
    }
}

pub(super) fn bgrewriteaof(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    if call.node.persistence.rewrites.lock().began.is_some() {
        return reply.error("ERR Background append only file rewriting already in progress");
    }
    append_log::request_rewrite(call.node);
    if call.session.executing || call.node.persistence.record().began.is_some() {
        reply.simple("Background append only file rewriting scheduled");
    } else {
        reply.simple("Background append only file rewriting started");
    }
}

pub(super) fn lastsave(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    reply.integer(
        i64::try_from(clock::to_wall_seconds(call.node.persistence.record().last_save)).unwrap_or(i64::MAX),
    );
}

/// `DEBUG RELOAD [NOSAVE] [NOFLUSH] [MERGE]`.
pub(super) fn reload(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    match parse_reload(call.args) {
        None => reply.error("ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options."),
        // The file would have them too.
        Some((true, false))
            if !call.node.libraries().is_empty()
                && !call.args.iter().any(|word| word.eq_ignore_ascii_case(b"MERGE")) =>
        {
            reply.error(
                "ERR Error trying to load the RDB dump: its libraries exist, and MERGE was not given.",
            );
        }
        // In a transaction it is refused by whoever runs that, and nobody would give the right back.
        Some((save, _)) if save && !call.session.executing && !call.node.persistence.claim() => {
            reply.error(BUSY)
        }
        Some((save, flush)) => {
            return call.session.finish(Rules::Save, async move |call| {
                reloaded(call.node, save, flush, call.reply).await;
                Flow::Done
            });
        }
    }
    Flow::Done
}

/// Whether to save first, and whether to empty the databases.
fn parse_reload(args: Args<'_>) -> Option<(bool, bool)> {
    let (mut save, mut flush) = (true, true);
    for option in args.skip(2).iter() {
        match option.to_ascii_uppercase().as_slice() {
            b"NOSAVE" => save = false,
            b"NOFLUSH" => flush = false,
            b"MERGE" => {}
            _ => return None,
        }
    }
    Some((save, flush))
}

/// Saves if that is wanted, for which the right is claimed, and loads what was saved.
async fn reloaded(node: &Arc<Node>, save: bool, flush: bool, reply: &mut ReplyWriter<'_>) {
    let node = Arc::clone(node);
    let work = move || {
        if save && save::save(&node, Purpose::Command).is_err() {
            return Err("ERR");
        }
        let settings = Arc::clone(&node.config.settings());
        let install = |loaded: nuthatch_engine::Loaded| {
            let mut all = if flush { Libraries::default() } else { node.libraries() };
            all.merge(&loaded.libraries);
            crate::ops::libraries::install(&node, all);
        };
        load::reload(&node.engine, &node.effects, &settings.dump_path(), flush, install).map_err(|error| {
            tracing::warn!(%error, "DEBUG RELOAD failed");
            "ERR Error trying to load the RDB dump, check server logs."
        })
    };
    match spawn_blocking(work).await {
        Ok(Ok(())) => reply.ok(),
        Ok(Err(error)) => reply.error(error),
        Err(_) => reply.error("ERR"),
    }
}

/// Ends the node, or says that it goes on.
pub(super) async fn shut_down(node: &Arc<Node>, wish: Wish, reply: &mut ReplyWriter<'_>) -> Flow {
    // The client may be gone before that is done.
    if spawn_local(shutdown::end(Arc::clone(node), wish)).await.unwrap_or(false) {
        return Flow::Close;
    }
    reply.error("ERR Errors trying to SHUTDOWN. Check logs.");
    Flow::Done
}
