//! The route phase for clients of the proxy port: adds a request to the session's [`Round`] instead of running it.
//!
//! [`target`] says where a command goes. [`owner`] is the other side: what differs for a forwarded client where its commands run.

pub(crate) mod outcome;
pub(crate) mod owner;
pub(super) mod plain;
mod shared;
pub(super) mod split;
mod target;
mod watch;

use nuthatch_cluster::forwarding::control::Control;
use nuthatch_cluster::forwarding::entry::{Part, Repeat};
use nuthatch_cluster::forwarding::retry::Attempt;
use nuthatch_config::Settings;
use nuthatch_lua::Digest;
use nuthatch_proto::command_table::{Flags, Handler, NodeCommand, ScriptCommand, TransactionCommand};
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::slot::Slot;

pub(super) use self::target::slot_of;
use self::target::{Target, is_idempotent, is_recoverable, target, writes};
use super::command::{Command, first_slot};
use super::env::Env;
use super::refusal::{Refusal, busy_error};
use crate::state::Node;
use crate::state::deferral::{Condition, Flow};
use crate::state::proxy::{Kind, Proxy, Request, Round};
use crate::state::queue::{Queue, Queued};
use crate::state::session::{Replies, Session};
use crate::telemetry::counters;

/// The most parts after which a round takes another request.
const PARTS_MAX: usize = 1024;

/// How many of a connection's scripts follow it to other primaries.
const SCRIPTS_MAX: usize = 256;

/// Whether requests are waiting to be forwarded.
pub(super) fn has_round(session: &Session) -> bool {
    session.proxy.as_ref().is_some_and(|proxy| !proxy.round.requests.is_empty())
}

/// Whether a request may follow those of the round.
#[inline]
fn has_capacity(round: &Round) -> bool {
    let is_shareable = |last: &Request| matches!(last.kind, Kind::Plain | Kind::Split(..) | Kind::Publish(_));
    round.requests.last().is_none_or(is_shareable)
        && round.parts.all.len() < PARTS_MAX
        && round.shared.is_empty()
}

/// Whether the command has to wait for the replies to the client's earlier ones.
pub(super) fn must_wait(env: &Env<'_>, session: &Session, settings: &Settings, command: Command<'_>) -> bool {
    let Some(Proxy { round, has_read_messages, .. }) = session.proxy.as_deref() else { return false };
    if round.requests.is_empty() {
        // Otherwise UNSUBSCRIBE would drop a message that was counted, and PING would overtake it.
        return session.client.is_subscribed()
            && !has_read_messages
            && session.wait.search().is_none()
            && !matches!(
                command.spec.handler,
                Handler::Node(NodeCommand::Subscribe | NodeCommand::PSubscribe | NodeCommand::SSubscribe)
            )
            && env.thread.routes().sole_primary.is_some()
            && matches!(target(env, session, settings, command), Ok(Target::Local));
    }
    if !has_capacity(round) || shared::has_changes(session.multi.queue.as_deref(), command) {
        return true;
    }
    match target(env, session, settings, command) {
        Err(_) | Ok(Target::Queue) => false,
        // A write cannot be sent again behind a later one that may have run.
        _ if round.parts.has_receipts && !is_recoverable(session.multi.queue.as_deref(), command.spec) => {
            true
        }
        Ok(Target::Slot(slot)) if round.is_ordered => {
            round.parts.attempts.iter().any(|part| part.slot != slot)
        }
        Ok(Target::Ordered(slot)) => round.parts.attempts.iter().any(|part| part.slot != slot),
        Ok(Target::Slot(_) | Target::Split) => round.is_ordered,
        Ok(Target::Local | Target::Alone(..)) => true,
    }
}

/// Adds the command to the round. `None` if it runs on this node. `position` is where its reply belongs.
pub(super) fn add(
    env: &Env<'_>,
    session: &mut Session,
    settings: &Settings,
    command: Command<'_>,
    position: usize,
) -> Result<Option<Flow>, Refusal> {
    let target = target(env, session, settings, command)?;
    let is_ordered = matches!(target, Target::Ordered(_));
    let (slot, mut kind) = match target {
        Target::Queue => return Ok(None),
        // A transaction needs the thread's execution guard.
        Target::Local
            if env.guard.is_none()
                && command.spec.handler == Handler::Transaction(TransactionCommand::Exec) =>
        {
            return Err(Refusal::Busy(busy_error(&env.thread.node)));
        }
        Target::Local => {
            session.proxy.iter_mut().for_each(|proxy| proxy.is_synced = false);
            return Ok(None);
        }
        Target::Slot(slot) | Target::Ordered(slot)
            if command.spec.handler == Handler::Node(NodeCommand::Publish) =>
        {
            (Some(slot), Kind::Publish([1, 2].map(|index| command.args.at(index).len())))
        }
        Target::Slot(slot) | Target::Ordered(slot) => (Some(slot), Kind::Plain),
        Target::Alone(slot, kind) => (Some(slot), kind),
        Target::Split => (None, Kind::Plain),
    };
    // The round and the channel each keep a copy.
    let node = &env.thread.node;
    let repeated = if slot.is_none() { split::repeated_bytes(session, command) } else { 0 };
    let copies =
        2 * (command.args.bytes() + 16 * command.args.len() + session.multi.queued_bytes() + repeated);
    if !super::eviction::obtain(env, session, copies)? {
        return Ok(Some(session.retry(Condition::Memory)));
    }
    let queue = session.multi.queue.take();
    if queue.is_some() {
        session.multi.show(&session.client);
    }
    let Some(proxy) = session.proxy.as_deref_mut() else { return Ok(None) };
    for (spec, args) in queue.iter().flat_map(|queue| queue.requests()).chain([(command.spec, command.args)])
    {
        if let Handler::Script(script) = spec.handler {
            note_script(node, proxy, script, args, slot.is_none());
        }
    }
    if shared::has_changes(queue.as_deref(), command) {
        proxy.round.shared = shared::changes(queue.as_deref(), command);
    }
    let first = proxy.round.parts.all.len();
    let mut parts = Parts { round: &mut proxy.round, caching: std::mem::take(&mut session.caching) };
    match (&queue, slot) {
        (None, Some(slot)) => {
            parts.add(slot, writes(command.spec) && !matches!(kind, Kind::Publish(_)), 0, |round| {
                encode(round, command.args.iter())
            })
        }
        (None, None) => kind = parts.split_command(command),
        (Some(queue), Some(slot)) => parts.add_transaction(slot, queue.commands.iter()),
        (Some(queue), None) => kind = parts.split_transaction(&queue.commands),
    }
    for part in proxy.round.parts.all.iter_mut().skip(first + 1) {
        part.continues_request = true;
    }
    if let Kind::Publish(_) = kind {
        proxy.published += 1;
        proxy.round.parts.all[first].message = Some(proxy.published);
    }
    proxy.has_read_messages = false;
    let (round, is_silent) = (&mut proxy.round, session.replies != Replies::On);
    if is_recoverable(queue.as_deref(), command.spec) {
        round.expect_receipts(first, matches!(kind, Kind::Blocking));
    } else if queue.is_none() && is_idempotent(command.spec) {
        round.parts.all[first].repeat = Repeat::Idempotent;
    }
    if !matches!(command.spec.handler, Handler::Data(_)) {
        round.parts.all[first].is_keyless = is_keyless(queue.as_deref(), command);
    }
    round.is_ordered |= is_ordered;
    round.needs_primary |= proxy.watch.is_some()
        || !matches!((&kind, command.spec.handler), (Kind::Plain | Kind::Split(..), Handler::Data(_)))
        || !command.spec.flags.contains(Flags::READONLY);
    round.requests.push(Request { kind, parts: first..round.parts.all.len(), position, is_silent });
    session.last_command = counters::place(command.spec);
    Ok(Some(Flow::Done))
}

/// Remembers a script that the client sends, so that it follows the client to other primaries.
fn note_script(node: &Node, proxy: &mut Proxy, script: ScriptCommand, args: Args<'_>, is_split: bool) {
    proxy.round.parts.runs_scripts |= matches!(script, ScriptCommand::EvalSha | ScriptCommand::EvalShaRo);
    if matches!(script, ScriptCommand::Eval | ScriptCommand::EvalRo | ScriptCommand::Load)
        && proxy.scripts.len() < SCRIPTS_MAX
    {
        let text = args.at(1 + usize::from(script == ScriptCommand::Load));
        let digest = Digest::of(text);
        // A SCRIPT LOAD reaches this node if it succeeds, but the other parts of a split transaction cannot wait for that.
        if script != ScriptCommand::Load || is_split {
            owner::keep_script(node, digest, text);
        }
        proxy.scripts.extend((!proxy.scripts.contains(&digest)).then_some(digest));
    }
}

fn is_keyless(queue: Option<&Queue>, command: Command<'_>) -> bool {
    let mut requests = queue.iter().flat_map(|queue| queue.requests()).chain([(command.spec, command.args)]);
    requests.all(|(spec, args)| first_slot(spec, args).is_none())
}

/// The database that a transaction leaves selected, if it has a valid SELECT.
fn selected(commands: &[Queued], databases: usize) -> Option<usize> {
    let selects =
        commands.iter().rev().filter(|queued| queued.spec.handler == Handler::Node(NodeCommand::Select));
    selects
        .filter_map(|queued| parse_integer(queued.args.as_args().at(1))?.try_into().ok())
        .find(|&db| db < databases)
}

/// Encodes the parts of one request.
struct Parts<'a> {
    round: &'a mut Round,
    /// CLIENT CACHING precedes the request.
    caching: bool,
}

impl Parts<'_> {
    #[inline]
    fn add(&mut self, slot: Slot, writes: bool, skipped: usize, write: impl FnOnce(&mut Round)) {
        let start = self.round.parts.bytes.len();
        if self.caching {
            self.round.parts.bytes.extend(&Control::Caching.encode());
        }
        write(self.round);
        self.round.parts.all.push(Part::new(start..self.round.parts.bytes.len(), skipped));
        self.round.parts.attempts.push(Attempt::new(slot, writes));
    }

    fn add_transaction<'q>(
        &mut self,
        slot: Slot,
        commands: impl ExactSizeIterator<Item = &'q Queued> + Clone,
    ) {
        self.add(slot, commands.clone().any(|queued| writes(queued.spec)), 1 + commands.len(), |round| {
            round.parts.bytes.extend(b"*1\r\n$5\r\nmulti\r\n");
            commands.for_each(|queued| encode(round, queued.args.as_args().iter()));
            round.parts.bytes.extend(b"*1\r\n$4\r\nexec\r\n");
        });
    }
}

fn encode<'w>(round: &mut Round, words: impl Iterator<Item = &'w [u8]> + Clone) {
    let size = 16 + words.clone().map(|word| word.len() + 16).sum::<usize>();
    let mut request = round.parts.bytes.writer(size);
    request.array(words.clone().count());
    words.for_each(|word| request.bulk(word));
}
