//! SYNC, PSYNC, REPLCONF, ROLE and REPLICAOF: what replicas of Redis say and ask, and whose replica it is.
//!
//! A client becomes a replica in its connection (`net/connection/follow`); here is checked whether it may.
//! What this node follows itself is the link's business (`redis_link`).

use std::sync::Arc;

use nuthatch_cluster::replication::Role;
use nuthatch_config::option;
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::resp::number::parse_integer;

use super::{Call, NOT_INTEGER, SYNTAX_ERROR, failover, text};
use crate::cluster::control::MetadataHandle;
use crate::effects::feed::Follower;
use crate::effects::feed::time;
use crate::ops::import;
use crate::state::deferral::{Deferral, Flow, Link, Rules};
use crate::state::role::{Phase, Primary};
use crate::sys::memory::BUDGET;

const HOST_MAX: usize = 255;

pub(super) fn sync(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    // Who follows already gets no second answer, as in Redis.
    if call.session.client.is_follower() {
        return Flow::Done;
    }
    if call.args.get(2).is_some_and(|offset| parse_integer(offset).is_none()) {
        reply.error(NOT_INTEGER);
        return Flow::Done;
    }
    if call.args.get(1).is_some_and(|word| word.eq_ignore_ascii_case(b"standby")) {
        if call.node.in_cluster() {
            return call.session.defer(Deferral::TakeOver(Link::Standby));
        }
        reply.error(super::NO_CLUSTER);
        return Flow::Done;
    }
    if call.node.failover.is_running() {
        reply.error("NOMASTERLINK Can't SYNC while failing over");
        return Flow::Done;
    }
    if failover::is_promotion(call.args) {
        let promoted = failover::promote(call.node, call.args.at(1)).inspect_err(|error| reply.error(error));
        return promoted.map_or(Flow::Done, |()| call.session.defer(Deferral::TakeOver(Link::Follower)));
    }
    if call.node.has_incomplete_slots() {
        // A backup would pass for complete.
        reply.error("LOADING This standby cluster is still copying slots");
        return Flow::Done;
    }
    let role = &call.node.role;
    // A copy of another node of the cluster has no stream. Who asks for one tries again, until it is the primary.
    let is_copy = (call.node.engine.is_passive() || call.node.engine.is_frozen())
        && !call.session.introduction.as_ref().is_some_and(|replica| replica.rdb_only);
    if is_copy || (role.is_replica() && !role.is_linked()) {
        reply.error("NOMASTERLINK Can't SYNC while not connected with my master");
        return Flow::Done;
    }
    call.session.defer(Deferral::TakeOver(Link::Follower))
}

pub(super) fn replconf(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let mut options = call.args.skip(1);
    if !options.len().is_multiple_of(2) {
        return reply.error(SYNTAX_ERROR);
    }
    let replica = call.session.introduction.get_or_insert_default();
    while let (Some(option), Some(value)) = (options.get(0), options.get(1)) {
        match option.to_ascii_lowercase().as_slice() {
            b"listening-port" => {
                let Some(port) = parse_integer(value) else { return reply.error(NOT_INTEGER) };
                replica.port = u16::try_from(port).unwrap_or(0);
            }
            b"rdb-only" => match parse_integer(value) {
                Some(number) => replica.rdb_only = number != 0,
                None => return reply.error(NOT_INTEGER),
            },
            b"rdb-filter-only" => {
                replica.without_keys = true;
                let mut parts = value.split(u8::is_ascii_whitespace).filter(|part| !part.is_empty());
                if let Some(other) = parts.find(|part| !part.eq_ignore_ascii_case(b"functions")) {
                    return reply.error(&format!("ERR Unsupported rdb-filter-only option: {}", text(other)));
                }
            }
            b"capa" => {
                replica.eof |= value.eq_ignore_ascii_case(b"eof");
                replica.psync2 |= value.eq_ignore_ascii_case(b"psync2");
                replica.clock |= value == time::CAPABILITY.as_bytes();
            }
            // Redis does not send it.
            b"version" => {
                let major = value.split(|&byte| byte == b'.').next().and_then(parse_integer);
                replica.valkey = major >= Some(9);
            }
            b"ip-address" => {
                // It becomes a part of an INFO field, and of `replicaof` after a FAILOVER.
                let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b".-_:%[]".contains(byte);
                if value.len() > HOST_MAX || !value.iter().all(is_plain) {
                    return reply.error(&format!("ERR REPLCONF ip-address must be an IP address or a host name of at most {HOST_MAX} bytes"));
                }
                replica.announced_host = (!value.is_empty()).then(|| text(value).into());
            }
            // Neither is answered.
            b"getack" => return,
            b"ack" => {
                let follower = call.node.effects.feed.follower(&call.session.client);
                let offset = parse_integer(value).and_then(|offset| u64::try_from(offset).ok());
                if let (Some(follower), Some(offset)) = (follower, offset) {
                    follower.acknowledge(offset, call.now);
                    call.node.effects.feed.start_streaming(&follower);
                    if options.at(options.len() - 2).eq_ignore_ascii_case(b"memory")
                        && let Some(bytes) = parse_integer(options.at(options.len() - 1))
                    {
                        BUDGET.note_replica_demand(
                            bytes.try_into().unwrap_or(0),
                            crate::sys::clock::since_epoch(),
                        );
                    }
                    let has_fack = options.get(2).is_some_and(|word| word.eq_ignore_ascii_case(b"fack"));
                    let synced = options.get(3).filter(|_| has_fack).and_then(parse_integer);
                    *follower.synced.lock() = synced.and_then(|offset| u64::try_from(offset).ok());
                }
                return;
            }
            _ => return reply.error(&format!("ERR Unrecognized REPLCONF option: {}", text(option))),
        }
        options = options.skip(2);
    }
    reply.ok();
}

pub(super) fn role(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let role = &call.node.role;
    if let Some(primary) = role.primary().filter(|_| !call.node.in_cluster()) {
        let standing = role.standing().clone();
        reply.array(5);
        reply.bulk(b"slave");
        reply.bulk(primary.host.as_bytes());
        reply.integer(i64::from(primary.port));
        reply.bulk(standing.phase.word().as_bytes());
        let offset = (standing.phase == Phase::Connected).then_some(standing.applied);
        return reply.integer(offset.map_or(-1, |offset| i64::try_from(offset).unwrap_or(i64::MAX)));
    }
    if let Some(cluster) = &call.node.cluster {
        return role_in_shard(&call, cluster, reply);
    }
    let followers = online(&call);
    reply.array(3);
    reply.bulk(b"master");
    reply.integer(i64::try_from(call.node.effects.feed.offset()).unwrap_or(i64::MAX));
    reply.array(followers.len());
    followers.iter().for_each(|follower| show(follower, reply));
}

/// The replicas of Redis that have been sent the snapshot.
fn online(call: &Call<'_>) -> Vec<Arc<Follower>> {
    let mut followers = call.node.effects.feed.followers();
    followers.retain(|follower| follower.is_online());
    followers
}

fn show(follower: &Follower, reply: &mut ReplyWriter<'_>) {
    reply.array(3);
    reply.bulk(follower.host().as_bytes());
    reply.bulk(follower.port().to_string().as_bytes());
    reply.bulk(follower.acknowledged().to_string().as_bytes());
}

/// ROLE of a node of a cluster.
fn role_in_shard(call: &Call<'_>, cluster: &MetadataHandle, reply: &mut ReplyWriter<'_>) {
    let (view, report) = (cluster.view(), cluster.replication().report());
    let address = |node| view.topology.node(node).map(|node| &node.address);
    let offset = i64::try_from(call.node.effects.log.end().0).unwrap_or(i64::MAX);
    let looks_like_replica = call.node.looks_like_replica_to(&call.session.client);
    if looks_like_replica || report.role == Some(Role::Replica) {
        let shard = if looks_like_replica { view.single_shard() } else { view.topology.shard_of(view.me) };
        // A shard that is offline names its last primary, which may be this very node.
        let shard = shard.filter(|shard| shard.primary.node != view.me);
        let primary = shard.and_then(|shard| address(shard.primary.node));
        reply.array(5);
        reply.bulk(b"slave");
        reply.bulk(primary.map_or("", |primary| &primary.host).as_bytes());
        reply.integer(primary.map_or(0, |primary| primary.port.into()));
        reply.bulk(match (report.linked, report.copying) {
            (true, _) => b"connected",
            (false, true) => b"sync",
            (false, false) => b"connecting",
        });
        return reply.integer(offset);
    }
    let copies = report.replicas.iter().filter(|replica| replica.online);
    let copies: Vec<_> = copies.filter_map(|replica| Some((address(replica.node)?, replica.acked))).collect();
    let followers = online(call);
    reply.array(3);
    reply.bulk(b"master");
    reply.integer(offset);
    reply.array(copies.len() + followers.len());
    for (address, acked) in copies {
        reply.array(3);
        reply.bulk(address.host.as_bytes());
        reply.bulk(address.port.to_string().as_bytes());
        reply.bulk(acked.to_string().as_bytes());
    }
    followers.iter().for_each(|follower| show(follower, reply));
}

pub(super) fn replicaof(call: Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    let (host, port) = (call.args.at(1), call.args.at(2));
    if call.node.in_cluster() {
        return super::import::begin_task(call.session);
    }
    if call.node.failover.is_running() {
        reply.error("ERR REPLICAOF not allowed while failing over.");
        return Flow::Done;
    }
    if host.eq_ignore_ascii_case(b"no") && port.eq_ignore_ascii_case(b"one") {
        return stand_alone(&call, reply);
    }
    follow(&call, host, port, reply);
    Flow::Done
}

/// Has the node follow nobody, which is answered when it is so.
fn stand_alone(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    if !call.node.role.stand_alone() {
        reply.ok();
        return Flow::Done;
    }
    call.node.config.note(option!("replicaof"), "");
    // In a transaction nobody waits: writes are refused for some moments more.
    if call.session.executing {
        reply.ok();
        return Flow::Done;
    }
    call.session.finish(Rules::Work, async |call| {
        call.node.role.settled().await;
        call.reply.ok();
        Flow::Done
    })
}

/// Has the node follow that server.
fn follow(call: &Call<'_>, host: &[u8], port: &[u8], reply: &mut ReplyWriter<'_>) {
    let Some(port) = parse_integer(port).and_then(|port| u16::try_from(port).ok()) else {
        return reply.error("ERR Invalid master port");
    };
    let host = text(host);
    if !import::follow(call.node, Primary { host: host.clone(), port }) {
        return reply.simple("OK Already connected to specified master");
    }
    call.node.config.note(option!("replicaof"), &format!("{host} {port}"));
    reply.ok();
}
