//! CLIENT: what a connection calls itself, and the list of all.
//!
//! A connection's session is its own; what others may see of it stands in the registry (`clients`), as atomics and short
//! texts. The list is therefore a moment's view of each client, not one moment of all. Names and library names are checked so
//! that no client can break a line of the list. Ending clients is in `kill`.

use nuthatch_cluster::replication::durability::Durability;
use nuthatch_engine::TouchFlag;
use nuthatch_proto::command_table::{CommandSpec, Handler, commands};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::encode::REPLY_TOO_LARGE;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};

use super::client_filter::Filter;
use super::{Call, NO_CLUSTER, NOT_INTEGER, SYNTAX_ERROR, queries, text, wrong_subcommand};
use crate::clients::channel_state::ChannelState;
use crate::clients::maintenance::Endpoint;
use crate::clients::pushes;
use crate::clients::pushes::Class;
use crate::clients::{Client, Held, NO_COMMAND, TransactionState};
use crate::state::proxy::ClientRequest;
use crate::state::session::Replies;
use crate::sys::headroom;
use crate::telemetry::counters;
use crate::transport::stream::Address;

/// Of a client name, library name or library version.
const LABEL_MAX: usize = 64 * 1024;
const LABEL_TOO_LONG: &str = "ERR Client names and library information are limited to 64 KiB";
const ENDPOINT_TYPES: &str =
    "ERR moving-endpoint-type must be internal-ip, internal-fqdn, external-ip, external-fqdn or none";

/// The name, if it is one: printable and without spaces, because CLIENT LIST separates by them.
pub(super) fn valid_name(name: &[u8]) -> Result<String, &'static str> {
    if name.len() > LABEL_MAX {
        Err(LABEL_TOO_LONG)
    } else if name.iter().all(u8::is_ascii_graphic) {
        Ok(text(name))
    } else {
        Err("ERR Client names cannot contain spaces, newlines or special characters.")
    }
}

pub(super) fn get_name(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let name = call.session.client.labels().name;
    reply.bulk_or_null(Some(name.as_bytes()).filter(|name| !name.is_empty()));
}

pub(super) fn set_name(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    match valid_name(call.args.at(2)) {
        Ok(name) => {
            call.session.client.relabel(|labels| labels.name = name);
            reply.ok();
        }
        Err(error) => reply.error(error),
    }
}

pub(super) fn set_info(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    if call.args.at(3).len() > LABEL_MAX {
        return reply.error(LABEL_TOO_LONG);
    }
    let (option, value) = (text(call.args.at(2)), call.args.at(3));
    let option_is = |name: &str| option.eq_ignore_ascii_case(name);
    if !option_is("LIB-NAME") && !option_is("LIB-VER") {
        return reply.error(&format!("ERR Unrecognized option '{option}'"));
    }
    if !value.iter().all(u8::is_ascii_graphic) {
        return reply.error(&format!("ERR {option} cannot contain spaces, newlines or special characters."));
    }
    let value = text(value);
    call.session.client.relabel(|labels| {
        if option_is("LIB-NAME") {
            labels.lib_name = value;
        } else {
            labels.lib_version = value;
        }
    });
    // Notifications depend on the library, which redis-py names after it has subscribed.
    call.node.clients.maintenance.catch_up(&call.session.client);
    reply.ok();
}

/// Unknown capabilities are ignored, so that clients may name those of later servers.
pub(super) fn capa(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    if call.args.skip(2).iter().any(|name| name.eq_ignore_ascii_case(b"redirect")) {
        call.session.redirects = true;
        call.session.client.relabel(|labels| labels.redirects = true);
    }
    if call.args.skip(2).iter().any(|name| name.eq_ignore_ascii_case(b"cluster")) {
        call.session.client.is_cluster_aware.store(true, std::sync::atomic::Ordering::Relaxed);
    }
    reply.ok();
}

/// What ON or OFF mean; nothing if the word is neither.
fn switch(word: &[u8]) -> Option<bool> {
    if word.eq_ignore_ascii_case(b"ON") {
        Some(true)
    } else {
        word.eq_ignore_ascii_case(b"OFF").then_some(false)
    }
}

pub(super) fn no_evict(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let Some(on) = switch(call.args.at(2)) else { return reply.error(SYNTAX_ERROR) };
    call.session.client.set_no_evict(on);
    reply.ok();
}

pub(super) fn no_touch(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let Some(on) = switch(call.args.at(2)) else { return reply.error(SYNTAX_ERROR) };
    call.session.no_touch = on;
    call.session.client.set_no_touch(on);
    reply.ok();
}

/// `ON | OFF [MOVING-ENDPOINT-TYPE type]`. A node knows one address of its balancer, whichever kind is asked for.
pub(super) fn maint_notifications(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let Some(on) = switch(call.args.at(2)) else { return reply.error(SYNTAX_ERROR) };
    let endpoint = match call.args.len() {
        3 => Endpoint::Any,
        5 if call.args.at(3).eq_ignore_ascii_case(b"moving-endpoint-type") => {
            match &call.args.at(4).to_ascii_lowercase()[..] {
                b"none" => Endpoint::Unwanted,
                b"internal-ip" | b"internal-fqdn" | b"external-ip" | b"external-fqdn" => Endpoint::Wanted,
                _ => return reply.error(ENDPOINT_TYPES),
            }
        }
        _ => return reply.error(SYNTAX_ERROR),
    };
    let client = &call.session.client;
    if !on {
        client.stop_notices();
    } else if client.protocol() == Protocol::Resp3 {
        call.node.clients.maintenance.subscribe(client, endpoint);
    } else {
        return reply.error("ERR maintenance notifications need RESP3, see HELLO");
    }
    reply.ok();
}

/// When the connection's writes are answered: only a cluster has replicas in sync.
pub(super) fn durability(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let Some(level) = Durability::parse(call.args.at(2)) else { return reply.error(SYNTAX_ERROR) };
    if !call.node.in_cluster() {
        return reply.error(NO_CLUSTER);
    }
    call.session.durability = Some(level);
    reply.ok();
}

pub(super) fn reply_mode(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let mode = call.args.at(2);
    match switch(mode) {
        Some(true) => {
            call.session.replies = Replies::On;
            reply.ok();
        }
        Some(false) => call.session.replies = Replies::Off,
        None if !mode.eq_ignore_ascii_case(b"SKIP") => reply.error(SYNTAX_ERROR),
        None if call.session.replies == Replies::Off => {}
        None => call.session.replies = Replies::SkipTwo,
    }
}

/// Ends the waiting of a client that is blocked.
pub(super) fn unblock(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    if call.args.len() > 4 {
        return reply.error_bytes(&wrong_subcommand("CLIENT", call.args));
    }
    let with_error = match call.args.get(3) {
        None => false,
        Some(reason) if reason.eq_ignore_ascii_case(b"TIMEOUT") => false,
        Some(reason) if reason.eq_ignore_ascii_case(b"ERROR") => true,
        Some(_) => return reply.error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
    };
    let Some(id) = parse_integer(call.args.at(2)) else { return reply.error(NOT_INTEGER) };
    if queries::are_needed(&call) {
        return queries::defer(call.session, ClientRequest::Unblock(call.args.into()), reply);
    }
    let clients = match &call.session.client.forwarded {
        Some(_) => call.node.clients.channels_of(id.cast_unsigned()),
        None => Vec::from_iter(call.node.clients.get(id.cast_unsigned())),
    };
    reply.integer(i64::from(clients.iter().any(|client| client.unblock(with_error))));
}

pub(super) fn info(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    report_own(&call);
    let line = describe_to(&call, &call.session.client, ChannelState::default()) + "\n";
    reply.verbatim("txt", line.as_bytes());
}

/// Brings what others see of the caller up to this very command: it is told only at the end of a batch.
fn report_own(call: &Call<'_>) {
    let spec = call.args.get(0).and_then(nuthatch_proto::command_table::lookup);
    let spec = spec.and_then(|spec| call.args.get(1).and_then(|name| spec.subcommand(name)));
    call.session.client.report(crate::clients::Progress {
        now: call.now,
        db: call.session.db,
        last_command: spec.map_or(NO_COMMAND, counters::place),
    });
}

/// What CLIENT LIST and CLIENT KILL call a type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Type {
    /// The server that this one follows.
    Primary,
    /// Clients.
    Of(Class),
}

impl Type {
    /// The type of that name.
    pub(super) fn parse(name: &[u8]) -> Option<Self> {
        let is = |word: &str| name.eq_ignore_ascii_case(word.as_bytes());
        if is("normal") {
            Some(Self::Of(Class::Normal))
        } else if is("pubsub") {
            Some(Self::Of(Class::Pubsub))
        } else if is("replica") || is("slave") {
            Some(Self::Of(Class::Replica))
        } else {
            (is("master") || is("primary")).then_some(Self::Primary)
        }
    }

    pub(super) fn has(self, client: &Client) -> bool {
        match self {
            Self::Primary => client.is_primary(),
            Self::Of(class) => !client.is_primary() && client.class() == class,
        }
    }
}

pub(super) fn list(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    report_own(&call);
    let filter = match Filter::of_list(&call) {
        Ok(filter) => filter,
        Err(error) => return reply.error(&error),
    };
    if queries::are_needed(&call) {
        return queries::defer(call.session, ClientRequest::List(call.args.into()), reply);
    }
    let clients = &call.node.clients;
    let state = ChannelState::default();
    let selected: Vec<_> = match listed_ids(call.args) {
        Some(ids) => ids.into_iter().filter_map(|id| clients.get(id)).collect(),
        None => clients.all().into_iter().filter(|client| filter.selects(client, state, call.now)).collect(),
    };
    write_lines(selected.iter().map(|client| describe_to(&call, client, state)), reply);
}

/// The IDs of a CLIENT LIST that has no other filter. It shows them in the order in which they are named, and as often.
pub(crate) fn listed_ids(args: Args<'_>) -> Option<Vec<u64>> {
    if args.len() < 4 || !args.at(2).eq_ignore_ascii_case(b"ID") {
        return None;
    }
    args.skip(3).iter().map(|id| parse_integer(id).map(i64::cast_unsigned)).collect()
}

/// The reply of CLIENT LIST.
pub(crate) fn write_lines(clients: impl Iterator<Item = impl AsRef<str>>, reply: &mut ReplyWriter<'_>) {
    let mut lines = String::new();
    for line in clients {
        let line = line.as_ref();
        // An ID may be named any number of times.
        let len = lines.len() + line.len();
        if len > pushes::BYTES_MAX as usize
            || (len >= lines.capacity() && headroom::reserve(2 * len, headroom::SHORT_WAIT).is_err())
        {
            return reply.error(REPLY_TOO_LARGE);
        }
        lines.push_str(line);
        lines.push('\n');
    }
    reply.verbatim("txt", lines.as_bytes());
}

/// The name under which a command is counted: `get`, `client|list`.
pub(crate) fn command_name(place: u16) -> String {
    let is = |spec: &CommandSpec| spec.handler != Handler::Container && counters::place(spec) == place;
    for spec in commands() {
        if is(spec) {
            return spec.name.to_owned();
        }
        if let Some(subcommand) = spec.subcommands.iter().find(|subcommand| is(subcommand)) {
            return format!("{}|{}", spec.name, subcommand.name);
        }
    }
    "NULL".to_owned()
}

/// The letters of a client's state, in Redis's order.
pub(super) fn flags(client: &Client, transaction: &TransactionState, state: ChannelState) -> String {
    let mut letters = String::new();
    let tracker = client.tracker();
    let states = [
        (client.is_follower(), 'S'),
        (client.is_monitor(), 'O'),
        (client.is_primary(), 'M'),
        (client.is_subscribed(), 'P'),
        (transaction.queued.is_some(), 'x'),
        (client.is_blocked() || client.is_paused() || state.is_blocked, 'b'),
        (tracker.is_some(), 't'),
        (tracker.as_ref().is_some_and(|tracker| tracker.is_broken()), 'R'),
        (tracker.as_ref().is_some_and(|tracker| !tracker.options.prefixes.is_empty()), 'B'),
        (transaction.touched.as_ref().is_some_and(TouchFlag::is_touched) || state.is_touched, 'd'),
        (client.readonly(), 'r'),
        (client.no_evict(), 'e'),
        (client.no_touch(), 'T'),
        (matches!(client.addr, Address::Unix(_)), 'U'),
    ];
    letters.extend(states.into_iter().filter(|(on, _)| *on).map(|(_, letter)| letter));
    if letters.is_empty() { "N".to_owned() } else { letters }
}

/// A line of CLIENT LIST.
pub(super) fn describe(client: &Client, now: Timestamp) -> String {
    describe_with(client, now, client.held(), ChannelState::default())
}

/// The same for a caller. What the caller itself holds is the request that asks for it.
pub(super) fn describe_to(call: &Call<'_>, client: &Client, state: ChannelState) -> String {
    if client.id != call.session.client.public_id() {
        return describe_with(client, call.now, client.held(), state);
    }
    let header = |number: usize| format!("*{number}\r\n").len();
    let words = call.args.iter().map(|word| header(word.len()) + word.len() + 2);
    let held = Held {
        input: header(call.args.len()) + words.sum::<usize>(),
        arguments: call.args.bytes(),
        output: 0,
        ..client.held()
    };
    describe_with(client, call.now, held, state)
}

/// A connection has no buffer of replies of its own, so `rbs` and `rbp` are nought and all it holds is `omem`.
fn describe_with(client: &Client, now: Timestamp, held: Held, state: ChannelState) -> String {
    let (labels, transaction) = (client.labels(), client.transaction());
    let Held { input, input_room, arguments, output } = held;
    let total = size_of::<Client>() + input + input_room + arguments + transaction.bytes + output;
    let seconds = |since: Timestamp| now.0.saturating_sub(since.0) / 1000;
    let [channels, patterns, shard_channels] = client.subscription_counts();
    let redirect = super::tracking::redirect(client.tracker().as_deref());
    let resp = match client.protocol() {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    };
    format!(
        "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={channels} psub={patterns} ssub={shard_channels} multi={} \
         qbuf={input} qbuf-free={input_room} argv-mem={arguments} multi-mem={} rbs=0 rbp=0 obl=0 oll={} omem={output} tot-mem={total} events={} \
         cmd={} user={} redir={redirect} resp={resp} lib-name={} lib-ver={} watch={} capa={} \
         tot-net-in={} tot-net-out={} tot-cmds={}",
        client.id,
        client.addr,
        client.laddr,
        client.fd,
        labels.name,
        seconds(client.created),
        seconds(client.last_active()),
        flags(client, &transaction, state),
        client.db(),
        transaction.queued.map_or_else(|| "-1".to_owned(), |queued| queued.to_string()),
        transaction.bytes,
        usize::from(output > 0),
        if output > 0 { "rw" } else { "r" },
        command_name(client.last_command()),
        client.user().as_ref().map_or(nuthatch_acl::DEFAULT_USER, |user| &user.name),
        labels.lib_name,
        labels.lib_version,
        transaction.watched + state.watched as usize,
        if labels.redirects { "r" } else { "" },
        client.traffic.bytes_in.get(),
        client.traffic.bytes_out.get(),
        // A blocked command is counted when it starts, but shown when it ends.
        client.traffic.commands.get().saturating_sub((client.is_blocked() || state.is_blocked).into()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_named_as_they_are_counted() {
        let place = |words: &[&str]| {
            let spec = nuthatch_proto::command_table::lookup(words[0].as_bytes()).expect("a command");
            let spec = words.get(1).map_or(spec, |w| spec.subcommand(w.as_bytes()).expect("a subcommand"));
            counters::place(spec)
        };
        assert_eq!(command_name(place(&["get"])), "get");
        assert_eq!(command_name(place(&["client", "list"])), "client|list");
        assert_eq!(command_name(NO_COMMAND), "NULL");
    }

    #[test]
    fn names_have_no_blanks() {
        assert_eq!(valid_name(b"worker-1"), Ok("worker-1".to_owned()));
        assert!(valid_name(b"a b").is_err() && valid_name("é".as_bytes()).is_err());
    }
}
