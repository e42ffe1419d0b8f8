//! Records security events: administrative commands in the audit log, denials and failed logins there and in ACL LOG.

use nuthatch_acl::{Denial, full_name};
use nuthatch_proto::command_table::{CommandSpec, Flags, Handler, NodeCommand, TransactionCommand};
use nuthatch_proto::outcome::Outcome as CommandOutcome;
use nuthatch_proto::resp::Args;

use super::{client, text};
use crate::clients::Progress;
use crate::clients::monitors::Sender;
use crate::state::Node;
use crate::state::deferral::Flow;
use crate::state::session::Session;
use crate::sys::clock;
use crate::telemetry::acl_log::{Event, Reason};
use crate::telemetry::audit::{Outcome, Record};
use crate::telemetry::redact::is_secret;
use crate::telemetry::slowlog::abridged;

/// How much of an unknown user name is recorded.
const NAME_MAX: usize = 256;

/// Records a command that was run, if it is administrative.
#[inline]
pub(crate) fn command(
    node: &Node,
    session: &Session,
    spec: &CommandSpec,
    args: Args<'_>,
    flow: Flow,
    outcome: CommandOutcome,
) {
    if node.users.audit.is_none() || !is_administrative(spec) {
        return;
    }
    let outcome = match flow {
        Flow::Retry => return,
        Flow::Pending | Flow::Suspended => Outcome::Started,
        Flow::Done | Flow::Close if outcome != CommandOutcome::Done => Outcome::Error,
        Flow::Done | Flow::Close => Outcome::Ok,
    };
    let name = full_name(spec);
    let words = abridged(args, |index| is_redacted(spec, args, index, outcome));
    let words = words.iter().skip(name.split('|').count()).map(|word| text(word)).collect();
    write(node, session, session.auth.user_name(), outcome, name, words);
}

fn is_administrative(spec: &CommandSpec) -> bool {
    match spec.handler {
        // Replicas send it every second.
        Handler::Node(NodeCommand::ReplConf) | Handler::Data(_) => false,
        Handler::Node(
            NodeCommand::Migrate
            | NodeCommand::ScriptFlush
            | NodeCommand::ScriptKill
            | NodeCommand::FunctionKill
            | NodeCommand::FunctionDelete
            | NodeCommand::FunctionFlush
            | NodeCommand::FunctionLoad
            | NodeCommand::FunctionRestore,
        ) => true,
        Handler::Keyspace(_) => spec.flags.contains(Flags::WRITE),
        Handler::Node(_) | Handler::Transaction(_) | Handler::Script(_) | Handler::Container => {
            spec.flags.contains(Flags::ADMIN)
        }
    }
}

fn is_redacted(spec: &CommandSpec, args: Args<'_>, index: usize, outcome: Outcome) -> bool {
    let is = |command| spec.handler == Handler::Node(command);
    // In a malformed request a secret can stand anywhere.
    let may_be_malformed = outcome != Outcome::Ok;
    if is(NodeCommand::AclSetUser) {
        let word = args.at(index);
        return matches!(word, [b'>' | b'<' | b'#' | b'!', ..])
            || (may_be_malformed && (index > 2 || word.contains(&b' ')));
    }
    // An audit must say whose account was read or deleted.
    if is(NodeCommand::AclGetUser) || is(NodeCommand::AclDelUser) {
        return false;
    }
    is_secret(args, index)
        || (may_be_malformed && is(NodeCommand::ConfigSet) && index > 2)
        || (may_be_malformed && is(NodeCommand::Migrate) && index > 3)
}

#[cold]
pub(crate) fn denial(
    node: &Node,
    session: &Session,
    spec: &CommandSpec,
    args: Args<'_>,
    denial: Denial,
    sender: Sender,
) {
    let reason = match denial {
        Denial::Database(_) => Reason::Database,
        Denial::Command => Reason::Command,
        Denial::Key(_) | Denial::SortPattern(_) => Reason::Key,
        Denial::Channel(_) => Reason::Channel,
    };
    let (user, object) = (session.auth.user_name(), denial.object(spec, args));
    let shown = if reason == Reason::Command { Vec::new() } else { vec![object.clone()] };
    write(node, session, user, Outcome::Denied, full_name(spec), shown);
    // The log shows the client's line with the request that it has sent.
    let request = match sender {
        Sender::Script => session.last_command,
        Sender::Client if session.executing => Handler::Transaction(TransactionCommand::Exec).index(),
        Sender::Client => spec.index(),
    };
    log(
        node,
        session,
        request,
        Event { reason, context: context(session, sender), object, user: user.to_owned() },
    );
}

pub(super) fn auth_failure(node: &Node, session: &Session, user: &[u8]) {
    let user = text(&user[..user.len().min(NAME_MAX)]);
    write(node, session, &user, Outcome::AuthFailed, "auth".to_owned(), Vec::new());
    let event = Event {
        reason: Reason::Auth,
        context: context(session, Sender::Client),
        object: "AUTH".to_owned(),
        user,
    };
    log(node, session, Handler::Node(NodeCommand::Auth).index(), event);
}

fn context(session: &Session, sender: Sender) -> &'static str {
    match sender {
        Sender::Script => "lua",
        Sender::Client if session.multi.queue.is_some() || session.executing => "multi",
        Sender::Client => "toplevel",
    }
}

fn log(node: &Node, session: &Session, last_command: u16, event: Event) {
    let now = clock::now();
    session.client.report(Progress { now, db: session.db, last_command });
    node.acl_log.add(
        event,
        client::describe(&session.client, now),
        now,
        node.config.settings().acl.log_max_len,
    );
}

fn write(node: &Node, session: &Session, user: &str, outcome: Outcome, command: String, args: Vec<String>) {
    if let Some(audit) = &node.users.audit {
        let (address, client) = (session.client.addr.to_string(), session.client.id);
        audit.add(&Record { user, address, client, outcome, command, args });
    }
}
