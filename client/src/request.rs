//! A command made ready to send: its bytes, the slot that it belongs to, and whether it may be sent twice.
//!
//! All three come from the command table, the same that the server routes by, on the caller's own thread and before
//! anything is queued. The bytes are encoded once, however often they are sent.
//!
//! Commands that change the connection are refused here, because a connection belongs to everyone who asks that node:
//! after a `MULTI` or a `CLIENT REPLY OFF` nobody's replies would be his own. So are commands that do not have exactly one
//! reply, such as `UNSUBSCRIBE`: replies are matched to callers by their order.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nuthatch_proto::command_table::{
    self, CommandSpec, DataCommand, Flags, Handler, KeyFlags, KeyspaceCommand, NodeCommand,
    TransactionCommand,
};
use nuthatch_proto::resp::Frame;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::slot::Slot;

use crate::args::{Args, Words};
use crate::atomicity::Atomicity;
use crate::error::{Effect, Error, ErrorKind};
use crate::pool::Access;

pub(crate) const ASKING: &[u8] = b"*1\r\n$6\r\nASKING\r\n";
pub(crate) const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// What a request needs from the connection that carries it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// Nothing: any shared connection will do.
    Plain,
    /// A connection of its own, for up to that long.
    Blocking(Duration),
    /// `WAIT` or `WAITAOF`: the connections that carried the writes.
    Wait,
    /// `CLIENT DURABILITY`: all connections, future ones too.
    Durability,
}

/// A command made ready to send, or a whole transaction.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) bytes: Bytes,
    /// More than one for a transaction.
    pub(crate) replies: usize,
    /// The slot of the first key; a command without one goes to any node.
    pub(crate) slot: Option<Slot>,
    /// Whether running it twice does no harm, so that it may be sent again when its fate is unknown.
    pub(crate) repeatable: bool,
    /// Whether it may change data.
    pub(crate) writes: bool,
    /// It is a `PUBLISH`. Any node takes it, but its slot is that of the channel, so that messages keep their order.
    pub(crate) publishes: bool,
    pub(crate) atomicity: Atomicity,
    pub(crate) class: Class,
    pub(crate) access: Access,
    pub(crate) spec: Option<&'static CommandSpec>,
    /// The source of the script that an `EVALSHA` names.
    pub(crate) script: Option<Arc<[u8]>>,
    /// The commands of a transaction.
    pub(crate) parts: Option<Arc<[Self]>>,
    /// It needs no order with its task's calls on other keys.
    pub(crate) is_ordered_by_key: bool,
}

impl Request {
    pub(crate) fn new(arguments: &[impl AsRef<[u8]>]) -> Result<Self, Error> {
        Self::from_args(Args::default().args(arguments.iter().map(AsRef::as_ref)))
    }

    /// Refuses what would change the connection under everyone else's feet.
    pub(crate) fn from_args(args: Args) -> Result<Self, Error> {
        let request = Self::unchecked(args)?;
        if request.spec.is_some_and(|spec| changes_connection(spec, &request)) {
            let name =
                String::from_utf8_lossy(request.words().next().unwrap_or_default()).to_ascii_uppercase();
            return Err(Error::new(ErrorKind::NotShared(name), Effect::NotSent));
        }
        Ok(request)
    }

    /// For a connection that the caller has to itself.
    pub(crate) fn unchecked(args: Args) -> Result<Self, Error> {
        let bytes = args.finish()?;
        let words = Words::of(&bytes);
        let name = words.clone().next().ok_or_else(|| Error::new(ErrorKind::Empty, Effect::NotSent))?;
        let spec = spec(name, words.clone());
        let has = |flag| spec.is_some_and(|spec| spec.flags.contains(flag));
        let atomicity = spec.map_or(Atomicity::AllOrNothing, Atomicity::of);
        let class = spec.map_or(Class::Plain, |spec| class(spec, words.clone()));
        let publishes = spec.is_some_and(|spec| matches!(spec.handler, Handler::Node(NodeCommand::Publish)));
        Ok(Self {
            publishes,
            replies: 1,
            slot: first_key(spec.filter(|_| !publishes), words.clone()).map(Slot::of_key),
            access: spec.map_or(Access::UNKNOWN, |spec| Access::of(spec, words)),
            // A second `XREAD BLOCK ... $` would skip what arrived in between.
            repeatable: has(Flags::READONLY) && class == Class::Plain,
            writes: has(Flags::WRITE) || spec.is_none() || atomicity == Atomicity::Partial,
            atomicity,
            class,
            spec,
            script: None,
            parts: None,
            is_ordered_by_key: false,
            bytes,
        })
    }

    /// The commands between `MULTI` and `EXEC`, for the owner of `slot`.
    pub(crate) fn transaction(commands: Vec<Self>, slot: Option<Slot>) -> Self {
        let mut bytes = MULTI.to_vec();
        commands.iter().for_each(|command| bytes.extend_from_slice(&command.bytes));
        bytes.extend_from_slice(EXEC);
        Self {
            bytes: bytes.into(),
            replies: commands.len() + 2,
            slot: slot.or_else(|| commands.iter().find_map(|command| command.slot)),
            publishes: false,
            repeatable: commands.iter().all(|command| command.repeatable),
            writes: commands.iter().any(|command| command.writes),
            atomicity: Atomicity::AllOrNothing,
            class: Class::Plain,
            access: Self::access_of(&commands),
            spec: command_table::lookup(b"MULTI"),
            script: None,
            is_ordered_by_key: false,
            parts: Some(commands.into()),
        }
    }

    pub(crate) fn access_of<'a>(requests: impl IntoIterator<Item = &'a Self>) -> Access {
        requests.into_iter().map(|request| request.access).reduce(Access::merge).unwrap_or(Access::UNKNOWN)
    }

    pub(crate) fn words(&self) -> Words<'_> {
        Words::of(&self.bytes)
    }

    /// The request itself, or the commands of a transaction.
    pub(crate) fn commands(&self) -> &[Self] {
        self.parts.as_deref().unwrap_or(std::slice::from_ref(self))
    }

    /// The keys of a single command.
    pub(crate) fn keys(&self) -> Vec<&[u8]> {
        let Some(spec) = self.spec.filter(|spec| !spec.has_one_key()) else {
            return Vec::from_iter(first_key(self.spec, self.words()));
        };
        let words = Vec::from_iter(self.words());
        // Only numbers and keywords say where the keys are, so values need not be copied whole.
        let short: OwnedArgs = words.iter().map(|word| &word[..word.len().min(32)]).collect();
        let positions = command_table::keys(spec, short.as_args()).into_iter().flatten();
        positions.filter_map(|position| words.get(position).copied()).collect()
    }

    pub(crate) fn slots(&self) -> Vec<Slot> {
        self.commands().iter().flat_map(Self::keys).map(Slot::of_key).chain(self.slot).collect()
    }

    /// Turns `EVALSHA` into `EVAL`, if the source is known.
    pub(crate) fn inline_script(&mut self) {
        if let Some(source) = self.script.take() {
            let name = if self.writes { "EVAL" } else { "EVAL_RO" };
            if let Ok(bytes) = Args::new(name).arg(source).args(self.words().skip(2)).finish() {
                self.bytes = bytes;
            }
        }
    }

    /// Whether a replica may answer. A scan's cursor is valid only on the node that returned it.
    pub(crate) fn suits_replica(&self) -> bool {
        let reads = |spec: &CommandSpec| spec.flags.contains(Flags::READONLY) && !has_cursor(spec);
        self.slot.is_some() && self.class == Class::Plain && self.spec.is_some_and(reads)
    }

    /// Whether the reply is an error after which the command may have run.
    pub(crate) fn is_in_doubt(&self, reply: &Frame) -> bool {
        reply.as_error().is_some_and(|error| self.atomicity.effect_of(error) == Effect::Unknown)
    }
}

/// The command's row, or its subcommand's.
fn spec(name: &[u8], mut words: Words<'_>) -> Option<&'static CommandSpec> {
    let spec = command_table::lookup(name)?;
    if spec.subcommands.is_empty() {
        return Some(spec);
    }
    words.nth(1).and_then(|name| spec.subcommand(name)).or(Some(spec))
}

/// The first key. Of a command that the table does not know, the first argument is taken for it: where that is wrong,
/// the server says where to go.
fn first_key<'a>(spec: Option<&CommandSpec>, mut words: Words<'a>) -> Option<&'a [u8]> {
    let Some(spec) = spec else { return words.nth(1) };
    let position = match spec.first_key() {
        Some(position) => position,
        None if spec.keys.is_empty() => return None,
        // A shard channel or a cluster-wide cursor.
        None if spec.keys[0].flags.contains(KeyFlags::NOT_KEY) => 1,
        None => {
            let owned: OwnedArgs = words.clone().collect();
            command_table::keys(spec, owned.as_args()).ok()?.next()?
        }
    };
    words.nth(position)
}

fn has_cursor(spec: &CommandSpec) -> bool {
    matches!(
        spec.handler,
        Handler::Data(DataCommand::HScan | DataCommand::SScan | DataCommand::ZScan)
            | Handler::Keyspace(KeyspaceCommand::Scan | KeyspaceCommand::ClusterScan)
    )
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other blocking commands end with their timeout")]
fn class(spec: &CommandSpec, mut words: Words<'_>) -> Class {
    let (timeout, per_second) = match spec.handler {
        Handler::Node(NodeCommand::Wait | NodeCommand::WaitAof) => return Class::Wait,
        Handler::Node(NodeCommand::ClientDurability) => return Class::Durability,
        _ if !spec.flags.contains(Flags::BLOCKING) => return Class::Plain,
        Handler::Data(DataCommand::BLMPop | DataCommand::BZMPop) => (words.nth(1), 1.0),
        Handler::Data(DataCommand::BLMoveM) => (words.nth(5), 1.0),
        Handler::Data(DataCommand::XRead | DataCommand::XReadGroup) => (block_option(words), 1000.0),
        _ => (words.last(), 1.0),
    };
    let Some(timeout) = timeout else { return Class::Plain };
    // The server refuses a malformed timeout at once, so waiting forever is safe for that too.
    let timeout = str::from_utf8(timeout).ok().and_then(|text| text.parse::<f64>().ok());
    let timeout = timeout.filter(|&n| n > 0.0).and_then(|n| Duration::try_from_secs_f64(n / per_second).ok());
    Class::Blocking(timeout.unwrap_or(Duration::MAX))
}

/// The value of `BLOCK` in `XREAD` or `XREADGROUP`.
fn block_option(mut words: Words<'_>) -> Option<&[u8]> {
    loop {
        match &words.next()?.to_ascii_uppercase()[..] {
            b"BLOCK" => return words.next(),
            b"STREAMS" => return None,
            b"GROUP" => drop(words.nth(1)),
            _ => {}
        }
    }
}

fn changes_connection(spec: &CommandSpec, request: &Request) -> bool {
    use NodeCommand as C;
    match spec.handler {
        Handler::Node(command) => matches!(
            command,
            C::Asking
                | C::Auth
                | C::ClientAfter
                | C::ClientCaching
                | C::ClientCapa
                | C::ClientMaintNotifications
                | C::ClientNoEvict
                | C::ClientNoTouch
                | C::ClientPosition
                | C::ClientReply
                | C::ClientSetInfo
                | C::ClientSetName
                | C::ClientStaleness
                | C::ClientTracking
                | C::Hello
                | C::Monitor
                | C::PSubscribe
                | C::PSync
                | C::PUnsubscribe
                | C::Quit
                | C::ReadOnly
                | C::ReadWrite
                | C::ReplConf
                | C::Reset
                | C::ScriptDebug
                | C::Select
                | C::SSubscribe
                | C::Subscribe
                | C::SUnsubscribe
                | C::Sync
                | C::Unsubscribe
        ),
        Handler::Transaction(command) => command != TransactionCommand::Unwatch,
        // Only other servers have CLUSTER SYNCSLOTS and CLIENT IMPORT-SOURCE, so they have no rows.
        Handler::Container => request.words().nth(1).is_some_and(|word| {
            word.eq_ignore_ascii_case(b"SYNCSLOTS") || word.eq_ignore_ascii_case(b"IMPORT-SOURCE")
        }),
        Handler::Data(_) | Handler::Keyspace(_) | Handler::Script(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(arguments: &[&str], key: Option<&str>, repeatable: bool) {
        let request = Request::new(arguments).expect("allowed");
        let slot = key.map(|key| Slot::of_key(key.as_bytes()));
        assert_eq!((request.slot, request.repeatable), (slot, repeatable), "{arguments:?}");
    }

    #[test]
    fn requests_are_routed_by_their_first_key() {
        check(&["get", "k"], Some("k"), true);
        check(&["SET", "{tag}k", "v"], Some("tag"), false);
        check(&["MGET", "a", "b"], Some("a"), true);
        check(&["PING"], None, false);
        check(&["CLUSTERSCAN", "0-{tag}-7"], Some("tag"), true);
        check(&["FCALL_RO", "f", "1", "k"], Some("k"), true);
        check(&["SPUBLISH", "news", "x"], Some("news"), false);
        check(&["DBSIZE"], None, true);
        check(&["CLUSTER", "SLOTS"], None, false);
        check(&["CONFIG", "GET", "x"], None, false);
        check(&["GET"], None, true);
        check(&["FUTURE.COMMAND", "k", "x"], Some("k"), false);
        check(&["FUTURE.COMMAND"], None, false);
    }

    #[test]
    fn the_shared_connection_is_protected() {
        for arguments in [&["multi"][..], &["SUBSCRIBE", "x"], &["client", "reply", "off"], &["SELECT", "1"]]
        {
            let error = Request::new(arguments).expect_err("refused");
            assert!(matches!(error.kind(), ErrorKind::NotShared(_)), "{arguments:?}");
            assert_eq!(error.effect(), Effect::NotSent);
        }
        assert_eq!(Request::new(&[] as &[&str]).expect_err("empty").kind(), &ErrorKind::Empty);
    }

    #[test]
    fn blocking_commands_are_recognised_with_their_timeouts() {
        let blocking = |millis| Class::Blocking(Duration::from_millis(millis));
        for (command, class) in [
            ("BLPOP a b 1.5", blocking(1500)),
            ("blmove a b LEFT RIGHT 0", Class::Blocking(Duration::MAX)),
            ("BLMOVEM a b LEFT RIGHT 3 COUNT 2 BULK", blocking(3000)),
            ("BZMPOP 2 1 k MIN", blocking(2000)),
            ("XREAD COUNT 1 block 250 STREAMS k $", blocking(250)),
            ("XREAD STREAMS block 0", Class::Plain),
            ("XREADGROUP GROUP block streams BLOCK 500 STREAMS k >", blocking(500)),
            ("WAIT 1 0", Class::Wait),
            ("client durability insync", Class::Durability),
        ] {
            let words: Vec<_> = command.split(' ').collect();
            assert_eq!(Request::new(&words).unwrap().class, class, "{command}");
        }
    }
}
