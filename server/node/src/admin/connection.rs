//! AUTH, HELLO, PING, RESET, SELECT, and the switches of cluster mode.
//!
//! These change the session and nothing else, so they run at once and on the connection's own task.

use nuthatch_acl::{DEFAULT_USER, PasswordHash};
use nuthatch_proto::command_table::NodeCommand;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};

use super::client::valid_name;
use super::{Call, NOT_INTEGER, SYNTAX_ERROR, audit, sentinel, text};
use crate::clients::ListenerKind;
use crate::clients::pubsub::Kind;
use crate::clients::users::{Credential, LoginError};
use crate::state::Node;
use crate::state::session::Session;

pub(super) fn ping(args: Args<'_>, reply: &mut ReplyWriter<'_>) {
    match args.len() {
        1 => reply.simple("PONG"),
        2 => reply.bulk(args.at(1)),
        _ => reply.error("ERR wrong number of arguments for 'ping' command"),
    }
}

fn log_in(node: &Node, session: &mut Session, user: &[u8], password: &[u8]) -> Result<(), LoginError> {
    let result = session.log_in(&node.users, user, Credential::Password(PasswordHash::of(password)));
    if result == Err(LoginError::WrongPassword) {
        audit::auth_failure(node, session, user);
    }
    result
}

pub(super) fn auth(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let (user, password) = match call.args.len() {
        2 => (DEFAULT_USER.as_bytes(), call.args.at(1)),
        3 => (call.args.at(1), call.args.at(2)),
        _ => return reply.error(SYNTAX_ERROR),
    };
    if call.args.len() == 2 && call.node.users.get(user).is_some_and(|user| user.is_nopass()) {
        return reply.error(
            "ERR AUTH <password> called without any password configured for the default user. \
             Are you sure your configuration is correct?",
        );
    }
    match log_in(call.node, call.session, user, password) {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(&error.to_string()),
    }
}

pub(super) fn hello(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let args = call.args;
    let protocol = match args.get(1) {
        None => call.session.protocol(),
        Some(version) => match parse_integer(version) {
            None => return reply.error("ERR Protocol version is not an integer or out of range"),
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return reply.error("NOPROTO unsupported protocol version"),
        },
    };
    let mut name = None;
    let mut credentials = None;
    let mut options = args.skip(2);
    while let Some(option) = options.get(0) {
        if option.eq_ignore_ascii_case(b"AUTH") && options.len() >= 3 {
            credentials = Some((options.at(1), options.at(2)));
            options = options.skip(3);
        } else if option.eq_ignore_ascii_case(b"SETNAME") && options.len() >= 2 {
            // Before anybody is logged in.
            name = match valid_name(options.at(1)) {
                Ok(name) => Some(name),
                Err(error) => return reply.error(error),
            };
            options = options.skip(2);
        } else {
            return reply.error(&format!("ERR Syntax error in HELLO option '{}'", text(option)));
        }
    }
    if let Some((user, password)) = credentials
        && let Err(error) = log_in(call.node, call.session, user, password)
    {
        return reply.error(&error.to_string());
    }
    if !call.session.auth.authenticated() && !sentinel::waives_login(call.node, call.session) {
        return reply.error(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
             <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the \
             same time",
        );
    }
    if let Some(name) = name {
        call.session.client.relabel(|labels| labels.name = name);
    }
    // What was pushed until now is in the protocol until now.
    call.session.write_pushes(reply);
    call.session.set_protocol(protocol);
    reply.set_protocol(protocol);
    greet(call.node, call.session, protocol, reply);
}

fn greet(node: &Node, session: &Session, protocol: Protocol, reply: &mut ReplyWriter<'_>) {
    let settings = node.config.settings();
    let zone = &settings.cluster.zone;
    let is_single = node.is_single() && session.client.listener == ListenerKind::Data;
    reply.map(
        6 + usize::from(is_single)
            + usize::from(!session.client.is_sentinel())
            + usize::from(!zone.is_empty()),
    );
    reply.bulk(b"server");
    reply.bulk(b"redis");
    reply.bulk(b"version");
    reply.bulk(settings.redis_version.as_bytes());
    reply.bulk(b"proto");
    reply.integer(if protocol == Protocol::Resp3 { 3 } else { 2 });
    reply.bulk(b"id");
    reply.integer(i64::try_from(session.client.id).unwrap_or(i64::MAX));
    reply.bulk(b"mode");
    if session.client.is_sentinel() {
        reply.bulk(b"sentinel");
    } else {
        reply.bulk(if node.looks_standalone_to(&session.client) { b"standalone" } else { b"cluster" });
        reply.bulk(b"role");
        let follows =
            (node.role.is_replica() && !node.in_cluster()) || node.looks_like_replica_to(&session.client);
        reply.bulk(if follows { b"replica" } else { b"master" });
    }
    reply.bulk(b"modules");
    reply.array(0);
    if is_single {
        reply.bulk(b"cluster_layout");
        reply.bulk(b"single");
    }
    if !zone.is_empty() {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.as_bytes());
    }
}

pub(super) fn reset(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    Kind::ALL.into_iter().for_each(|kind| call.session.note_subscriptions(kind, call.args.take(0)));
    call.node.pubsub.forget(&call.session.client);
    call.node.monitors.remove(&call.session.client);
    call.session.stop_tracking(&call.node.effects.tracking);
    call.session.write_pushes(reply);
    call.session.reset(&call.node.users, &call.node.engine);
    reply.set_protocol(Protocol::Resp2);
    reply.simple("RESET");
}

pub(super) fn select(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let Some(db) = parse_integer(call.args.at(1)) else { return reply.error(NOT_INTEGER) };
    if i32::try_from(db).is_err() {
        return reply.error("ERR value is out of range, value must between -2147483648 and 2147483647");
    }
    if call.node.is_sharded() && call.node.engine.usable_databases() == 1 && db != 0 {
        let remedy = if call.session.proxy.is_some() { "; raise cluster-databases" } else { "" };
        return reply.error(&format!("ERR SELECT is not allowed in cluster mode{remedy}"));
    }
    match usize::try_from(db) {
        Ok(db) if db < call.node.engine.usable_databases() => {
            call.session.db = db;
            reply.ok();
        }
        Ok(_) | Err(_) => reply.error("ERR DB index is out of range"),
    }
}

/// ASKING, READONLY, READWRITE.
pub(super) fn cluster_mode(command: NodeCommand, call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    // READONLY also keeps a standalone replica from redirecting reads.
    let is_useful = !call.node.looks_standalone_to(&call.session.client)
        || (call.session.redirects && command != NodeCommand::Asking);
    if !is_useful {
        return reply.error(super::NO_CLUSTER);
    }
    if command == NodeCommand::Asking {
        call.session.asking = true;
    } else {
        call.session.set_readonly(command == NodeCommand::ReadOnly);
    }
    reply.ok();
}
