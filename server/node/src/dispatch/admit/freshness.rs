//! Holds reads to the connection's `CLIENT STALENESS` and `CLIENT AFTER`, and to what their replica has acknowledged.
//!
//! A replica that cannot meet them sends the client to its primary. Only a primary reports a token as lost, because a replica
//! may follow one that never comes to serve. A token's writes to other shards matter only if their slots have moved here, and
//! routing serves such a slot only once it is complete.

use std::sync::atomic::Ordering;
use std::time::Duration;

use nuthatch_cluster::mutation::Mutation;
use nuthatch_cluster::replication::freshness::Missing;
use nuthatch_cluster::standby::history;
use nuthatch_proto::command_table::{CommandSpec, Flags, Handler, ScriptCommand};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::position::Token;
use nuthatch_proto::redirect::Redirect;
use tokio::time::timeout;

use super::runs_any;
use crate::cluster::metadata::View;
use crate::dispatch::command::{Command, first_slot, waits_for_exec};
use crate::dispatch::env::Env;
use crate::dispatch::refusal::{Objection, Refusal};
use crate::state::Node;
use crate::state::deferral::{Condition, Flow};
use crate::state::session::Session;
use crate::sys::{clock, mutation};
use crate::telemetry::totals::Total;

/// How long a replica waits for a token's writes, in milliseconds.
const WAIT_MS: u64 = 50;

/// A replica that is older will hardly catch up in that time, so it does not wait.
const WAIT_AGE_MAX_MS: u64 = 500;

const TOO_OLD: &str =
    "MASTERDOWN This replica may be older than CLIENT STALENESS or CLIENT AFTER allows. Use the primary";

const AHEAD: &str = "TRYAGAIN The token of CLIENT AFTER is ahead of this primary: a failover is under way, or the token is damaged";

/// Whether a primary can skip [`check`].
#[inline]
pub(super) fn is_met_by_primary(env: &Env<'_>, session: &Session) -> bool {
    let token = session.reads.token().zip(env.view.as_ref());
    token.is_none_or(|(token, view)| in_log(&env.thread.node, view, token).is_ok())
}

/// `Some` if the command has to wait.
pub(super) fn check(
    env: &Env<'_>,
    session: &mut Session,
    command: Command<'_>,
) -> Result<Option<Flow>, Objection> {
    let (node, spec, reads) = (&*env.thread.node, command.spec, &session.reads);
    if !reads_now(session, spec) {
        return Ok(None);
    }
    let Some(view) = env.view.as_deref() else {
        // The replication protocol of Redis tells a replica neither its age nor its position.
        return if node.role.is_replica() { Err(redirect(env, session, command)) } else { Ok(None) };
    };
    if !env.is_replica {
        // The entry node took this node for a replica, and has added writes to the client's token.
        let is_misrouted = session.client.forwarded.is_some() && session.readonly;
        return match reads.token().map_or(Ok(()), |token| in_log(node, view, token)) {
            Ok(()) => Ok(None),
            Err(Missing::Lost) if !is_misrouted => Err(Objection::Local(Refusal::PositionLost)),
            Err(_) if session.client.forwarded.is_none() => {
                Err(Objection::Local(Refusal::Stale(AHEAD.to_owned())))
            }
            Err(_) => Err(Objection::Local(Redirect::TryAgain.into())),
        };
    }
    // A read that is redirected looks up no key, and must still make the primary send sooner.
    view.replication.note_reader();
    let is_within =
        |bound| view.replication.freshness.age(view.topology.applied()).is_some_and(|age| age <= bound);
    if reads.staleness.is_some_and(|bound| !is_within(bound.into())) && !mutation::is_broken(Mutation::AnyAge)
    {
        return Err(redirect(env, session, command));
    }
    let Some(after) = session.reads.after.as_mut().filter(|_| !mutation::is_broken(Mutation::AnyPosition))
    else {
        return Ok(None);
    };
    let Err(missing) = at_replica(node, view, &after.token) else { return Ok(None) };
    let may_wait = missing == Missing::Behind && is_within(WAIT_AGE_MAX_MS);
    if may_wait && env.now < *after.timeout.get_or_insert(Timestamp(env.now.0 + WAIT_MS)) {
        return Ok(Some(session.retry(Condition::Position)));
    }
    Err(redirect(env, session, command))
}

/// Has an `insync` read at a replica wait for the records that were acknowledged before it came: their writers may have their replies.
pub(super) fn await_acknowledged(env: &Env<'_>, session: &mut Session, command: Command<'_>) -> Option<Flow> {
    let acknowledged = env.view.as_ref()?.replication.freshness.acknowledged();
    // A resync lowers it.
    let wanted = session.wait.position.take().map_or(acknowledged, |wanted| wanted.min(acknowledged));
    let must_wait =
        wanted > env.thread.node.effects.log.tip() && env.status.insync && reads_now(session, command.spec);
    must_wait.then(|| {
        session.wait.position = Some(wanted);
        session.retry(Condition::Position)
    })
}

/// Has the first read of a batch at a standalone replica wait, once, for the writes that have arrived.
pub(super) fn await_arrived(env: &Env<'_>, session: &mut Session, command: Command<'_>) -> Option<Flow> {
    let node = &env.thread.node;
    let has_waited = session.wait.position.take().is_some();
    let is_first = reads_now(session, command.spec) && !env.has_polled_link.replace(true);
    (is_first && !has_waited && node.role.arrivals.are_pending()).then(|| {
        session.wait.position = Some(node.effects.log.tip());
        session.retry(Condition::Position)
    })
}

/// Waits until the replica has what the read needs, or until it is time to look again.
pub(crate) async fn wait(node: &Node, session: &Session) {
    let Some(cluster) = &node.cluster else { return node.role.arrivals.await_applied().await };
    let after = session.reads.after.as_ref();
    let left = match (session.wait.position, after.and_then(|after| after.timeout)) {
        (None, Some(timeout)) => timeout.0.saturating_sub(clock::now().0),
        (Some(_), _) | (None, None) => WAIT_MS,
    };
    let is_behind = || match session.wait.position {
        Some(wanted) => node.effects.log.tip() < wanted,
        None => {
            after.is_some_and(|after| at_replica(node, &cluster.view(), &after.token) == Err(Missing::Behind))
        }
    };
    let caught_up = async {
        loop {
            let advanced = cluster.replication().freshness.advanced.notified();
            if !is_behind() {
                return;
            }
            advanced.await;
        }
    };
    let _ = timeout(Duration::from_millis(left), caught_up).await;
}

/// Whether the command runs now, and only reads.
fn reads_now(session: &Session, spec: &CommandSpec) -> bool {
    let is_queued = session.multi.queue.is_some() && waits_for_exec(spec);
    !is_queued
        && runs_any(session, spec, may_read)
        && !runs_any(session, spec, |spec| spec.flags.contains(Flags::WRITE))
}

fn may_read(spec: &CommandSpec) -> bool {
    spec.flags.contains(Flags::READONLY)
        || matches!(spec.handler, Handler::Data(_) | Handler::Keyspace(_))
        || matches!(spec.handler, Handler::Script(script) if script != ScriptCommand::Load)
}

fn in_log(node: &Node, view: &View, token: &Token) -> Result<(), Missing> {
    history::check(&view.topology, token)?;
    // First the offset: a new primary's records must not count under its predecessor's label.
    let applied = node.effects.log.tip();
    view.replication.freshness.label().as_ref().ok_or(Missing::Behind)?.covers(token, applied)
}

fn at_replica(node: &Node, view: &View, token: &Token) -> Result<(), Missing> {
    in_log(node, view, token)?;
    let applied = view.topology.applied();
    let is_current = match history::own_index(&view.topology, token) {
        None => token.index() <= applied,
        // The other cluster's writes have no point in this log, but the primary had them all when it became active.
        Some(index) => {
            let since = clock::lease().saturating_sub(node.effects.standby.learned.load(Ordering::Relaxed));
            index <= applied && view.replication.freshness.age(applied).is_some_and(|age| age <= since)
        }
    };
    if is_current { Ok(()) } else { Err(Missing::Behind) }
}

/// Sends the client to the primary, in the way that it understands.
#[cold]
fn redirect(env: &Env<'_>, session: &Session, Command { spec, args, .. }: Command<'_>) -> Objection {
    let node = &env.thread.node;
    Total::StaleReads.add(1);
    if session.client.forwarded.is_some() {
        return Objection::Final(Redirect::TryAgain.into());
    }
    if !node.looks_standalone_to(&session.client) {
        let slot = first_slot(spec, args)
            .or_else(|| session.multi.queue.as_ref()?.commands.iter().find_map(|queued| queued.slot))
            .unwrap_or_else(|| env.thread.routes().home);
        return Objection::TooOld(slot);
    }
    let primary = match &env.view {
        Some(view) => super::single::other_primary(node, session, view),
        None => node.role.primary().map(|primary| (primary.host, primary.port)),
    };
    match primary.filter(|_| session.redirects) {
        Some((host, port)) => Refusal::ToPrimary(host, port).into(),
        None => Refusal::Stale(TOO_OLD.to_owned()).into(),
    }
}
