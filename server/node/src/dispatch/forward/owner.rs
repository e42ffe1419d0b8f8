//! A forwarded client at the node that runs its commands, and the control messages that its entry node sends among them.
//!
//! A control message is a request named `PROXY`, which no client can send through an entry node. It has no reply unless
//! it is a query, or its description names one.
//!
//! Once a request is refused because this node cannot serve it, the channel is *fenced*: all later ones are refused too, until the
//! next [`session`] message. The entry node can then resend them in order.

use std::sync::Arc;
use std::time::Duration;

use bytes::BufMut;
use nuthatch_cluster::internal::receipts;
use nuthatch_cluster::replication::durability::Durability;
use nuthatch_lua::{Digest, Retention, Source};
use nuthatch_proto::ids::Epoch;
use nuthatch_proto::internal::command_table::{CommandSpec, Handler, NodeCommand, Routing, Targets};
use nuthatch_proto::position::Token;
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter, encode_request};

use super::watch;
use crate::admin::{Call, Deferral, Flow, queries};
use crate::clients::annotations::number;
use crate::clients::pubsub::{Kind, Stamp};
use crate::clients::tracking::{Mode, Options};
use crate::clients::users::Credential;
use crate::dispatch::env::Env;
use crate::dispatch::ledger::ELSEWHERE;
use crate::dispatch::receipt;
use crate::dispatch::refusal::Refusal;
use crate::dispatch::thread::{EngineSide, Thread};
use crate::state::Node;
use crate::state::blocked::Resumption;
use crate::state::session::Session;
use crate::sys::{clock, memory};

pub(in crate::dispatch) const NAME: &[u8] = b"PROXY";

/// `USER DB FLAGS [PREFIX...]`
const SESSION: &[u8] = b"session";
/// `[FINGERPRINT]`: answers OK, provided that this node serves exactly those slots.
pub(crate) const CHECK: &[u8] = b"check";
/// Answers with a token for the channel's writes.
pub(crate) const POSITION: &[u8] = b"position";
/// `STALENESS TOKEN`, each empty if there is none. With a staleness, a replica may answer.
const READS: &[u8] = b"reads";
/// `KIND NAME`
pub(crate) const SUBSCRIBE: &[u8] = b"subscribe";
pub(crate) const UNSUBSCRIBE: &[u8] = b"unsubscribe";
/// `TEXT [FLUSHES]`: ignored if this node has seen more flushes of the cluster's scripts.
pub(crate) const SCRIPT: &[u8] = b"script";
pub(crate) const UNWATCH: &[u8] = b"unwatch";
pub(super) const CACHING: &[u8] = b"caching";

// The following need cluster version 5.

/// `MILLISECONDS [RANK ID...]`: the next command has waited for so long, and was blocked if it has a rank.
pub(crate) const RESUME: &[u8] = b"resume";
/// `EPOCH PUBLISHER NUMBER` for the next PUBLISH. Later ones count up from there.
pub(crate) const STAMP: &[u8] = b"stamp";
/// `STAMP` of the requests that follow.
const ATTEMPT: &[u8] = b"attempt";
/// `STAMP`: answers with what the log says of that attempt. Needs no session.
pub(crate) const OUTCOME: &[u8] = b"outcome";
/// Answers with the watched keys, after the last message.
pub(crate) const DETACH: &[u8] = b"detach";
/// `EPOCH [DB KEY]...`: answers OK once this node serves.
pub(crate) const WATCH: &[u8] = b"watch";
/// The next transaction depends on watched keys.
pub(crate) const WATCHED: &[u8] = b"watched";
/// Closes the channel if the previous command still waits. Encoded, because a waiting connection looks for it in its input.
pub(crate) const CANCEL: &[u8] = b"*2\r\n$5\r\nPROXY\r\n$6\r\ncancel\r\n";
/// The same, except that a command which a failover or migration holds back still runs.
pub(crate) const FINISH: &[u8] = b"*2\r\n$5\r\nPROXY\r\n$6\r\nfinish\r\n";

const DURABILITIES: [(u8, Durability); 2] = [(b'a', Durability::Async), (b's', Durability::Insync)];
const TRACKING: [(u8, Mode); 4] =
    [(b't', Mode::Default), (b'i', Mode::OptIn), (b'o', Mode::OptOut), (b'b', Mode::Broadcast)];

pub(crate) fn message(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_request(&mut bytes, &[&[NAME], words].concat());
    bytes
}

const ATTEMPT_START: &[u8] = b"*3\r\n$5\r\nPROXY\r\n$7\r\nattempt\r\n$64\r\n";

/// The message with a stamp. Most rounds have one, so it is made without allocating.
pub(crate) fn attempt(stamp: &receipts::Stamp) -> [u8; ATTEMPT_START.len() + 64 + 2] {
    let mut bytes = [0; _];
    let mut out = &mut bytes[..];
    [ATTEMPT_START, &stamp.encode(), b"\r\n"].into_iter().for_each(|piece| out.put_slice(piece));
    bytes
}

/// The message that gives a channel the state of this session.
pub(crate) fn session(session: &Session) -> Vec<u8> {
    let (client, tracking) = (&session.client, session.tracker.as_ref().map(|tracker| &tracker.options));
    let switches = [
        // In RESP3 a message cannot be mistaken for a reply. A subscriber in RESP2 forwards no commands.
        (b'3', session.protocol() == Protocol::Resp3 || client.is_subscribed()),
        (b'T', session.no_touch),
        (b'e', client.no_evict()),
        (b'm', client.is_monitor()),
        (b'l', tracking.is_some_and(|options| options.no_loop)),
    ];
    let durability = DURABILITIES.map(|(flag, level)| (flag, session.durability == Some(level)));
    let mode = TRACKING.map(|(flag, mode)| (flag, tracking.is_some_and(|options| options.mode == mode)));
    let flags: Vec<_> = switches
        .into_iter()
        .chain(durability)
        .chain(mode)
        .filter_map(|(flag, on)| on.then_some(flag))
        .collect();
    let db = session.db.to_string();
    let mut words = vec![SESSION, session.user_name().as_bytes(), db.as_bytes(), &flags];
    words.extend(tracking.iter().flat_map(|options| &options.prefixes).map(|prefix| &**prefix));
    message(&words)
}

/// The message that gives a channel this user, and no other state.
pub(crate) fn login(user: &str) -> Vec<u8> {
    message(&[SESSION, user.as_bytes(), b"0", b""])
}

/// The message that sets the conditions for a channel's reads.
pub(crate) fn reads(staleness: Option<u32>, token: Option<&Token>) -> Vec<u8> {
    let staleness = staleness.map(u32::to_be_bytes);
    let token = token.map(Token::to_string).unwrap_or_default();
    message(&[READS, staleness.as_slice().as_flattened(), token.as_bytes()])
}

/// Whether a reply means that the request has had no effect, and belongs elsewhere or later.
pub(crate) fn is_refusal(reply: &[u8]) -> bool {
    reply.strip_prefix(b"-").is_some_and(|error| ELSEWHERE.iter().any(|code| error.starts_with(code)))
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
        || matches!(spec.routing, Routing::FanOut(Targets::Members, _))
        || thread.routes().served(&thread.node.engine).is_some();
    if may_run && !session.is_fenced { Ok(()) } else { Err(Redirect::TryAgain.into()) }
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
    let (node, client) = (&*env.thread.node, &session.client);
    let kind = Kind::ALL.into_iter().find(|&kind| args.get(2) == Some(&[kind as u8]));
    match (args.get(1).unwrap_or_default(), args.len(), kind) {
        (SESSION, 5.., _) => {
            // The user or the database may be so new that this node does not know it yet.
            session.is_fenced = adopt(node, session, args.skip(2)).is_none();
            env.is_open = false;
            env.refresh(session, side);
        }
        (CHECK, ..) => {
            let served = || env.thread.routes().served(&node.engine).map(u64::to_be_bytes);
            if args.get(2).is_some_and(|wanted| served().is_none_or(|served| served != wanted)) {
                session.fence();
            }
            let mut reply = ReplyWriter::new(replies, session.protocol());
            session.write_pushes(&mut reply);
            if session.is_fenced { reply.error(&Redirect::TryAgain.to_string()) } else { reply.ok() }
        }
        (READS, 4, _) => {
            let token = (!args.at(3).is_empty()).then(|| Token::parse(args.at(3))).transpose();
            let Ok(token) = token else { return Flow::Close };
            session.reads.set_token(token);
            session.reads.staleness = args.at(2).try_into().ok().map(u32::from_be_bytes);
            session.set_readonly(session.reads.staleness.is_some());
            env.is_open = false;
        }
        (POSITION, ..) => {
            let (last, mut reply) = (&session.last_write, ReplyWriter::new(replies, session.protocol()));
            if last.is_recorded() || env.thread.routes().served(&node.engine).is_some() {
                reply.bulk(last.token(node).to_string().as_bytes());
            } else {
                reply.error(&Redirect::TryAgain.to_string());
            }
        }
        (SUBSCRIBE, 4, Some(kind)) => _ = node.pubsub.subscribe(client, kind, args.at(3)),
        (UNSUBSCRIBE, 4, Some(kind)) => _ = node.pubsub.unsubscribe(client, kind, args.at(3)),
        (SCRIPT, 3 | 4, _) => {
            let flushes = args.get(3).and_then(|word| word.try_into().ok()).map_or(0, u64::from_be_bytes);
            let applied = node.shared.scripts.lock();
            if flushes >= applied.flushes {
                keep_script(node, Digest::of(args.at(2)), args.at(2));
            }
        }
        (UNWATCH, ..) => session.end_transaction(&node.engine),
        (queries::QUERY, 3.., _) => {
            return queries::answer(
                Call { node, session, now: env.now, args: args.skip(2) },
                env.guard.is_some(),
                replies,
            );
        }
        (CACHING, ..) => session.caching = true,
        (RESUME, 3.., _) => {
            let Some(waited) = number(args.at(2)).map(Duration::from_millis) else { return Flow::Close };
            let rank = args.get(3).and_then(number);
            let stream_ids = args.iter().skip(4).collect();
            session.resumption =
                Some(Box::new(Resumption { since: clock::monotonic(), waited, rank, stream_ids }));
        }
        (STAMP, 5, _) => {
            let [Some(epoch), Some(publisher), Some(number)] = [2, 3, 4].map(|index| number(args.at(index)))
            else {
                return Flow::Close;
            };
            session.next_stamp = Some(Box::new(Stamp { epoch, publisher, number }));
        }
        (ATTEMPT, 3, _) => return begin_attempt(env, session, side, args.at(2)),
        (OUTCOME, 3, _) => return Flow::Defer(Deferral::Receipts),
        (DETACH, ..) => {
            let mut reply = ReplyWriter::new(replies, session.protocol());
            node.pubsub.forget(client);
            session.write_pushes(&mut reply);
            watch::export(session, &mut reply);
        }
        (WATCH, 3.., _) => {
            let Some(epoch) = number(args.at(2)).map(Epoch) else { return Flow::Close };
            let mut reply = ReplyWriter::new(replies, session.protocol());
            if env.is_replica || env.thread.routes().served(&node.engine).is_none() {
                reply.error(&Redirect::TryAgain.to_string());
            } else {
                watch::import(env, session, side, epoch, args.skip(3));
                reply.ok();
            }
        }
        (WATCHED, ..) => watch::require(env, session),
        // The command has ended by itself.
        (b"cancel" | b"finish", ..) => {}
        _ => return Flow::Close,
    }
    Flow::Done
}

fn begin_attempt(env: &Env<'_>, session: &mut Session, side: &EngineSide, stamp: &[u8]) -> Flow {
    let Some((stamp, view)) = receipts::Stamp::decode(stamp).zip(env.view.as_ref()) else {
        return Flow::Close;
    };
    session.stamped.begin(&stamp, view.replication.reign.floors.epoch_number(&stamp.floor.primary));
    receipt::check_epoch(session, &side.ledger);
    Flow::Done
}

fn adopt(node: &Node, session: &mut Session, args: Args<'_>) -> Option<()> {
    let has = |flag: u8| args.at(2).contains(&flag);
    session.set_protocol(if has(b'3') { Protocol::Resp3 } else { Protocol::Resp2 });
    session.log_in(&node.users, args.at(0), Credential::Forwarded).ok()?;
    session.db = str::from_utf8(args.at(1)).ok()?.parse().ok().filter(|&db| db < node.engine.databases())?;
    (session.no_touch, session.caching) = (has(b'T'), false);
    session.durability = DURABILITIES.into_iter().find_map(|(flag, level)| has(flag).then_some(level));
    let (client, tracking) = (&session.client, &node.effects.tracking);
    client.set_no_evict(has(b'e'));
    // The entry node shows its own commands directly.
    match has(b'm') && !client.is_loopback() {
        true => node.monitors.add(client),
        false => node.monitors.remove(client),
    }
    match TRACKING.into_iter().find(|(flag, _)| has(*flag)) {
        Some((_, mode)) => {
            let prefixes = args.skip(3).iter().map(Arc::from).collect();
            session.tracker =
                Some(tracking.enable(client, Options { mode, redirect: None, no_loop: has(b'l'), prefixes }));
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
        memory::note_scripts(node.scripts.bounded_bytes());
    }
}
