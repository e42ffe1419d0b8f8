//! Moves a forwarded client's watched keys to the next primary in a planned failover.
//!
//! The former primary confirms that the keys did not change while it served. The new one watches them, and then confirms that it
//! has changed no key at all. If either cannot, the transaction fails as it does after a change.

use nuthatch_cluster::forwarding::control::number;
use nuthatch_engine::Watching;
use nuthatch_proto::ids::Epoch;
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::Slot;

use crate::dispatch::env::Env;
use crate::dispatch::thread::EngineSide;
use crate::state::session::Session;

/// Replies with the database and name of each watched key, or with none if one has changed.
pub(super) fn export(session: &Session, reply: &mut ReplyWriter<'_>) {
    let keys = Vec::from_iter(
        session.multi.watching.as_deref().and_then(Watching::unchanged_keys).into_iter().flatten(),
    );
    reply.array(2 * keys.len());
    for (db, key) in keys {
        reply.bulk(&(db as u64).to_be_bytes());
        reply.bulk(key);
    }
}

/// Watches the keys that were exported at the end of `epoch`.
pub(super) fn import(
    env: &Env<'_>,
    session: &mut Session,
    side: &mut EngineSide,
    epoch: Epoch,
    words: Args<'_>,
) {
    let engine = &env.thread.node.engine;
    let watching = session.multi.watching.get_or_insert_with(|| Box::new(engine.watching()));
    let mut cx = side.context(env.thread, env.now);
    let mut keys = words.iter().zip(words.iter().skip(1)).step_by(2);
    let are_watched = env.guard.is_some()
        && keys.all(|(db, key)| {
            let db = number(db).and_then(|db| usize::try_from(db).ok()).filter(|&db| db < engine.databases());
            db.is_some_and(|db| engine.watch(&mut cx, watching, db, Slot::of_key(key), key).is_ok())
        });
    drop(cx);
    // Watching removes a key that has expired meanwhile, which then shows in the log.
    env.thread.tap.log_writes();
    if !are_watched || !log_ends_with(env, epoch) {
        watching.touch();
    }
    session.multi.show(&session.client);
}

fn log_ends_with(env: &Env<'_>, epoch: Epoch) -> bool {
    let effects = &env.thread.node.effects;
    let label = env.view.as_ref().and_then(|view| view.replication.freshness.label().clone());
    let next = label
        .and_then(|label| label.parts().2.iter().skip_while(|entry| entry.epoch != epoch).nth(1).copied());
    effects.is_logged() && next.is_some_and(|next| next.start == effects.log.end())
}

/// Fails the next transaction if an earlier attempt has used up the watch.
pub(super) fn require(env: &Env<'_>, session: &mut Session) {
    if session.multi.watching.is_none() {
        session.multi.watching.insert(Box::new(env.thread.node.engine.watching())).touch();
    }
}
