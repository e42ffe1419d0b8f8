//! A forwarded client at the node that runs its commands, and the [control messages](nuthatch_cluster::forwarding::control) that its entry node sends among them.
//!
//! Once a request is refused because this node cannot serve it, the channel is *fenced*: all later ones are refused too, until the
//! next [`session`] message. The entry node can then resend them in order.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::forwarding::control::{Control, SessionState};
use nuthatch_engine::OnBusy;
use nuthatch_lua::{Digest, Retention, Source};
use nuthatch_proto::command_table::{CommandSpec, Handler, KeyspaceCommand, NodeCommand, Routing, Targets};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};
use nuthatch_search::Round;

use super::watch;
use crate::admin::{Call, queries};
use crate::clients::tracking::Options;
use crate::clients::users::Credential;
use crate::dispatch::env::Env;
use crate::dispatch::receipt;
use crate::dispatch::refusal::Refusal;
use crate::dispatch::thread::{EngineSide, Thread};
use crate::state::Node;
use crate::state::blocked::Resumption;
use crate::state::deferral::{Deferral, Flow, Rules, Task};
use crate::state::search::Search;
use crate::state::session::Session;
use crate::state::session::wait::Progress;
use crate::sys::clock;
use crate::sys::memory::account_scripts;

/// The message that gives a channel the state of this session.
pub(crate) fn session(session: &Session) -> Vec<u8> {
    let client = &session.client;
    let tracking = session.tracker.as_ref().map(|tracker| &tracker.options);
    let prefixes = OwnedArgs::from_iter(tracking.iter().flat_map(|options| &options.prefixes));
    let state = SessionState {
        user: session.auth.user_name().as_bytes(),
        db: session.db,
        // In RESP3 a message cannot be mistaken for a reply. A subscriber in RESP2 forwards no commands.
        protocol: if client.is_subscribed() { Protocol::Resp3 } else { session.protocol() },
        no_touch: session.no_touch,
        no_evict: client.no_evict(),
        is_monitor: client.is_monitor(),
        no_loop: tracking.is_some_and(|options| options.no_loop),
        durability: session.durability,
        tracking: tracking.map(|options| options.mode),
        prefixes: prefixes.as_args(),
    };
    Control::Session(state).encode()
}

/// Refuses what is meant for a primary if this node is none. Commands on keys are left to routing.
pub(in crate::dispatch) fn admit(
    thread: &Thread,
    session: &Session,
    spec: &CommandSpec,
) -> Result<(), Refusal> {
    // A client's ACL LIST is never forwarded. This one is the entry node's own, so it needs no session (`net/proxy/users`).
    if spec.handler == Handler::Node(NodeCommand::AclList) {
        return Ok(());
    }
    let may_run = matches!(spec.handler, Handler::Data(_))
        || matches!(
            spec.handler,
            Handler::Keyspace(KeyspaceCommand::FtCursorRead | KeyspaceCommand::FtCursorDel)
        )
        || matches!(spec.routing, Routing::FanOut(Targets::Members, _))
        || thread.served_slots().is_some()
        || (session.wait.search().is_some_and(|search| search.outlasts_migrations())
            && !thread.node.engine.is_passive());
    if may_run && !session.forwarded.is_fenced { Ok(()) } else { Err(Redirect::TryAgain.into()) }
}

/// Applies a control message. A malformed one closes the channel.
#[cold]
pub(in crate::dispatch) fn apply(
    env: &mut Env<'_>,
    session: &mut Session,
    side: &mut EngineSide,
    args: Args<'_>,
    replies: &mut Vec<u8>,
) -> Flow {
    let Some(control) = Control::decode(args) else { return Flow::Close };
    let node = &*env.thread.node;
    let mut reply = ReplyWriter::new(replies, session.protocol());
    let try_again = |reply: &mut ReplyWriter<'_>| reply.error(&Redirect::TryAgain.to_string());
    match control {
        Control::Session(state) => {
            // The user or the database may be so new that this node does not know it yet.
            session.forwarded.is_fenced = adopt(node, session, state).is_none();
            env.is_open = false;
            env.refresh(session, side);
        }
        Control::Check(slots) => {
            if slots.is_some() && env.thread.served_slots() != slots {
                session.fence();
            }
            session.write_pushes(&mut reply);
            if session.forwarded.is_fenced { try_again(&mut reply) } else { reply.ok() }
        }
        Control::Reads { staleness, token } => {
            session.reads.set_token(token);
            session.reads.staleness = staleness;
            session.set_readonly(staleness.is_some());
            env.is_open = false;
        }
        Control::Position if session.last_write.is_recorded() || env.thread.served_slots().is_some() => {
            reply.bulk(session.last_write.token(node).to_string().as_bytes());
        }
        Control::Position => try_again(&mut reply),
        Control::Subscribe(kind, name) => _ = node.pubsub.subscribe(&session.client, kind, name),
        Control::Unsubscribe(kind, name) => _ = node.pubsub.unsubscribe(&session.client, kind, name),
        Control::Script { text, flushes } => {
            let applied = node.shared.scripts.lock();
            if flushes >= applied.flushes {
                keep_script(node, Digest::of(text), text);
            }
        }
        Control::Unwatch => session.end_transaction(&node.engine),
        Control::Query(query) => {
            let report = &node.engine.report(OnBusy::Wait);
            let call = Call { node, session, now: env.now, args: args.skip(2), report };
            queries::answer(call, query, env.guard.is_some(), replies);
        }
        Control::Caching => session.caching = true,
        Control::Resume { waited_ms, blocked } => {
            session.wait.resumption = Some(Box::new(Resumption {
                since: clock::monotonic(),
                waited: Duration::from_millis(waited_ms),
                rank: blocked.map(|(rank, _)| rank),
                stream_ids: blocked.map(|(_, ids)| ids.into()).unwrap_or_default(),
            }));
        }
        Control::NextMessage(id) => session.forwarded.next_stamp = Some(Box::new(id)),
        Control::Attempt(stamp) => {
            let Some(view) = &env.view else { return Flow::Close };
            let epoch_number = view.replication.reign.floors.epoch_number(&stamp.floor.primary);
            session.forwarded.stamped.begin(&stamp, epoch_number);
            receipt::check_epoch(session, &side.ledger);
        }
        Control::Outcome(_) => return session.defer(Deferral::Finish(Task::Receipts, Rules::Idle)),
        Control::Detach => {
            node.pubsub.forget(&session.client);
            session.write_pushes(&mut reply);
            watch::export(session, &mut reply);
        }
        Control::Watch(..) if env.is_replica || env.thread.served_slots().is_none() => try_again(&mut reply),
        Control::Watch(epoch, keys) => {
            watch::import(env, session, side, epoch, keys);
            reply.ok();
        }
        Control::Watched => watch::require(env, session),
        Control::Holds(epoch) => {
            // The hold begins before the topology is published.
            let is_waiting = env.thread.routes().sole_primary.is_some_and(|(_, current)| {
                current < epoch || (current == epoch && node.pause.awaits_reattachment(clock::now()))
            });
            if is_waiting { reply.ok() } else { try_again(&mut reply) }
        }
        Control::Share { slots, round, timeout_ms } => {
            let Some(round) = Round::decode(round) else { return Flow::Close };
            let mut search = Search { share: Some((slots, round)), ..Search::new(clock::since_epoch()) };
            search.stepper.timeout = Duration::from_millis(timeout_ms);
            session.wait.progress = Some(Progress::Search(Box::new(search)));
        }
        // The command has ended by itself.
        Control::Cancel | Control::Finish => {}
    }
    Flow::Done
}

fn adopt(node: &Node, session: &mut Session, state: SessionState<'_>) -> Option<()> {
    session.set_protocol(state.protocol);
    if state.user != SessionState::NODE {
        session.log_in(&node.users, state.user, Credential::Forwarded).ok()?;
    }
    session.db = Some(state.db).filter(|&db| db < node.engine.databases())?;
    session.no_touch = state.no_touch;
    session.caching = false;
    session.durability = state.durability;
    let client = &session.client;
    client.set_no_evict(state.no_evict);
    // The entry node shows its own commands directly.
    if state.is_monitor && !client.is_loopback() {
        node.monitors.add(client);
    } else {
        node.monitors.remove(client);
    }
    let tracking = &node.effects.tracking;
    match state.tracking {
        Some(mode) => {
            let prefixes = state.prefixes.iter().map(Arc::from).collect();
            session.tracker = Some(
                tracking.enable(client, Options { mode, redirect: None, no_loop: state.no_loop, prefixes }),
            );
        }
        None => session.stop_tracking(tracking),
    }
    Some(())
}

/// Adds a script to the node's cache. It is compiled when it first runs.
pub(super) fn keep_script(node: &Node, digest: Digest, text: &[u8]) {
    if node.scripts.get(digest).is_none()
        && let Ok(source) = Source::new(digest, text)
    {
        node.scripts.keep(Arc::new(source), Retention::Evictable);
        account_scripts(&node.scripts);
    }
}
