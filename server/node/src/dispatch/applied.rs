//! The commands of the server that is followed: they are run, and nobody asks whether they may be.
//!
//! They were decided elsewhere: no limit of this server refuses them, no pause holds them back, nobody gets a reply. But a
//! primary sends changes, not questions, and nothing that could wait: whatever else comes is not run. A command that fails
//! here succeeded there, so the data is not the same any more, or the command does not exist here; who applies them is told
//! of the first such one and goes no further, unless it is to be passed over.
//!
//! Keys are there for these commands until they are deleted, whatever their deadlines
//! ([`nuthatch_engine::Context::sees_expired`]): the primary says when they go.

use nuthatch_budget::Demand;
use nuthatch_engine::libraries::{Conflicts, Edit};
use nuthatch_proto::command_table::{
    CommandSpec, FindKeys, Flags, Handler, NodeCommand, Routing, TransactionCommand, keys,
};
use nuthatch_proto::outcome::Outcome;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Args, Decoder, ProtocolError};
use nuthatch_proto::slot::Slot;

use super::batch::Batch;
use super::command::{Command, Origin};
use super::pipeline::prefetch;
use super::reply;
use super::resolve::unalias;
use super::window::{Filled, Request, Window};
use crate::admin::resolve::resolve;
use crate::admin::text;
use crate::ops::indexes;
use crate::ops::libraries::{self, EditError};
use crate::state::Node;
use crate::state::deferral::{Deferral, Flow};
use crate::sys::{clock, headroom};
use crate::telemetry::log;
use crate::telemetry::totals::Total;

/// How long a command waits before it tries again, if a client's script is in its way.
const SCRIPT_POLL: std::time::Duration = std::time::Duration::from_micros(200);

/// How much of an error of ours is kept.
const REASON_MAX: usize = 300;

/// What became of the commands that were there.
#[derive(Debug, Default)]
pub(crate) struct Applied {
    /// The primary wants to know how far we are.
    pub(crate) asked: bool,
    /// How many were passed over.
    pub(crate) passed_over: u64,
    /// On a cluster node, the edits of the function libraries, for the caller to propose.
    pub(crate) edits: Vec<Edit>,
}

/// A command that cannot be applied.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Unapplied {
    pub(crate) command: String,
    pub(crate) key: Option<String>,
    pub(crate) reason: String,
}

impl std::fmt::Display for Unapplied {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { command, key, reason } = self;
        match key {
            Some(key) => write!(f, "{command} on key '{key}': {reason}"),
            None => write!(f, "{command}: {reason}"),
        }
    }
}

/// Why the stream ends here.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Stuck {
    /// A command of it.
    #[error("the primary sent a command that cannot be applied: {0}")]
    Command(Unapplied),
    /// Its form.
    #[error("malformed replication stream: {0}")]
    Form(ProtocolError),
}

impl Batch<'_> {
    /// Runs the commands that begin at `buffer[*start..]`, and moves `start` behind those that were run. `known_only`: what
    /// cannot be applied is passed over. `consumed` gets the bytes of each command under the guard under which it ran, and the
    /// selected database unless a transaction is open.
    pub(crate) fn apply(
        &mut self,
        decoder: &mut Decoder,
        buffer: &mut [u8],
        start: &mut usize,
        window: &mut Window,
        known_only: bool,
        mut consumed: impl FnMut(&[u8], Option<usize>),
    ) -> Result<Applied, Stuck> {
        let (mut applied, mut replies) = (Applied::default(), Vec::new());
        loop {
            let (limits, engine, db) = (self.limits(), &self.env.thread.node.engine, self.session.db);
            let filled = window
                .fill(buffer, *start, decoder, &limits, |slot, key| Some(engine.prefetch(db, slot, key)));
            prefetch(self.env.thread, db, buffer, window);
            for request in window.requests() {
                let args = window.args(buffer, request);
                let bytes = &buffer[std::mem::replace(start, request.end)..request.end];
                replies.clear();
                match self.apply_one(request, args, &mut replies, &mut applied.edits) {
                    Ok(asked) => applied.asked |= asked,
                    Err(unapplied) if known_only => {
                        applied.passed_over += 1;
                        self.env.thread.node.effects.feed.stop_relaying();
                        let reason = log::user_data(&unapplied);
                        tracing::warn!(
                            command = unapplied.command,
                            reason,
                            "Skipped a command from the primary"
                        );
                    }
                    Err(unapplied) => return Err(Stuck::Command(unapplied)),
                }
                consumed(bytes, self.session.multi.queue.is_none().then_some(self.session.db));
            }
            match filled {
                Filled::More => {}
                Filled::Incomplete { end } => {
                    let db = self.session.multi.queue.is_none().then_some(self.session.db);
                    consumed(&buffer[*start..end], db);
                    *start = end;
                    break;
                }
                Filled::Broken(error) => return Err(Stuck::Form(error)),
            }
        }
        self.env.thread.counters.publish(&self.engine.stats);
        Ok(applied)
    }

    /// Runs one command; whether it asks how far we are.
    fn apply_one(
        &mut self,
        request: &Request,
        args: Args<'_>,
        replies: &mut Vec<u8>,
        edits: &mut Vec<Edit>,
    ) -> Result<bool, Unapplied> {
        // A Redis primary with the same `rename-command` lines sends the new names.
        if request.spec.is_none()
            && let Some(original) = unalias(&self.env.thread.node, self.session, args)
        {
            return self.apply_one(&Request::alone(original.as_args()), original.as_args(), replies, edits);
        }
        if request.spec.is_none()
            && let Some(plain) = indexes::import::plain_command(args)
        {
            return self.apply_one(&Request::alone(plain.as_args()), plain.as_args(), replies, edits);
        }
        if let Some(edit) = Edit::parse(args) {
            let node = &self.env.thread.node;
            let applied = edit.map_err(EditError::from).and_then(|edit| {
                if !node.in_cluster() {
                    return libraries::apply(node, &edit, Conflicts::Overwrite);
                }
                edits.push(edit);
                Ok(())
            });
            return applied
                .map(|()| false)
                .map_err(|error| unapplied(None, args, error.to_string().as_bytes()));
        }
        let spec = resolve(request.spec, args).map_err(|error| unapplied(request.spec, args, &error))?;
        if spec.handler == Handler::Node(NodeCommand::ReplConf) {
            return Ok(args.get(1).is_some_and(|word| word.eq_ignore_ascii_case(b"getack")));
        }
        if spec.handler == Handler::Node(NodeCommand::Ping)
            && args.len() == 2
            && !self.env.thread.node.in_cluster()
        {
            self.env.thread.node.effects.feed.follow_ping(args.at(1));
            self.engine.refresh(&self.env.thread.node);
        }
        if !belongs_in_stream(spec) {
            return Err(unapplied(Some(spec), args, b"not a write command"));
        }
        let own;
        let (args, slot) = if self.env.thread.node.in_cluster() {
            match share(&self.env.thread.node, spec, args)
                .map_err(|text| unapplied(Some(spec), args, text))?
            {
                Share::All => (args, request.slot),
                Share::None => return Ok(false),
                Share::Some(words) => {
                    own = words;
                    let first =
                        keys(spec, own.as_args()).ok().and_then(|mut keys| own.as_args().get(keys.next()?));
                    (own.as_args(), Slot::of_key(first.unwrap_or_default()))
                }
            }
        } else {
            (args, request.slot)
        };
        headroom::reserve_for_primary(2 * args.bytes()).unwrap_or_else(headroom::log_overrun);
        let errors = self.env.thread.counters.error_replies.get();
        let thread = self.env.thread;
        let (flow, outcome, error) = loop {
            let mut reply = reply::bounded(thread, replies, spec, self.session.protocol(), usize::MAX);
            let begin = reply.mark();
            let flow = self
                .run_command(Command { spec, args, slot }, Origin::Primary, &mut reply)
                .map_err(|refusal| unapplied(Some(spec), args, &Vec::from(refusal)))?;
            let deferral = self.session.wait.take_deferral();
            if flow != Flow::Retry {
                break (flow, reply.outcome(begin), reply.last_error().to_vec());
            }
            // It has not run: it lacks memory, or another thread wants the global lock first.
            replies.clear();
            self.env.guard = None;
            let demand = thread.memory.request().demand();
            if let Demand::Asked(bytes) = demand {
                headroom::reserve_for_primary(bytes).unwrap_or_else(headroom::log_overrun);
                thread.memory.request().set_demand(Demand::Refused, clock::since_epoch());
            } else if !deferral.as_ref().is_some_and(Deferral::awaits_end_of_pause) {
                std::thread::sleep(SCRIPT_POLL);
            }
            self.env.guard = Some(self.env.thread.seat.turn());
        };
        thread.memory.end_request();
        if flow == Flow::Close {
            return Err(unapplied(Some(spec), args, b"its transaction is too large"));
        }
        // Of a transaction, a command within it may have failed.
        let runs = spec.handler == Handler::Transaction(TransactionCommand::Exec);
        let failed = runs && self.env.thread.counters.error_replies.get() != errors;
        if failed || outcome != Outcome::Done {
            Total::UnexpectedErrors.add(1);
            return Err(unapplied(Some(spec), args, &error));
        }
        Ok(false)
    }
}

/// What of a command is for this node, which takes the keys of its own slots.
enum Share {
    All,
    None,
    /// This command in its place.
    Some(OwnedArgs),
}

/// What of a command is for a node of a cluster. What combines keys of several nodes is nobody's: a cluster has no such
/// commands, whoever sends them.
fn share(node: &Node, spec: &CommandSpec, args: Args<'_>) -> Result<Share, &'static [u8]> {
    // Messages would come once from each node that takes part.
    if matches!(spec.handler, Handler::Node(NodeCommand::Publish | NodeCommand::SPublish)) {
        return Ok(Share::None);
    }
    let places: Vec<usize> = keys(spec, args).map(Iterator::collect).unwrap_or_default();
    let is_ours = |&&place: &&usize| args.get(place).is_some_and(|key| node.engine.serves(Slot::of_key(key)));
    let ours = places.iter().filter(is_ours).count();
    for key in places.iter().filter(|place| !is_ours(place)).filter_map(|&place| args.get(place)) {
        node.role.left_out.lock().slots.insert(Slot::of_key(key));
    }
    if ours == places.len() {
        Ok(Share::All)
    } else if ours == 0 {
        Ok(Share::None)
    } else if !matches!(spec.routing, Routing::Split(_) | Routing::SplitOnReplay) {
        Err(b"its keys belong to several shards")
    } else {
        let width = spec.words_per_key();
        let words = places.iter().filter(is_ours).flat_map(|&place| args.skip(place).take(width).iter());
        let mut own: OwnedArgs = args.take(1).iter().collect();
        if spec.keys.iter().any(|keys| matches!(keys.find, FindKeys::KeyNum { .. })) {
            own.push(ours.to_string().as_bytes());
        }
        let options = args.iter().skip(places.last().map_or(0, |last| last + width));
        words.chain(options).for_each(|word| own.push(word));
        Ok(Share::Some(own))
    }
}

/// Whether a primary sends such commands: those that change something, and what is said around them. None of them waits.
fn belongs_in_stream(spec: &CommandSpec) -> bool {
    let changes = spec.flags.intersects(Flags::WRITE.union(Flags::MAY_REPLICATE));
    match spec.handler {
        Handler::Data(_) | Handler::Keyspace(_) => changes && !spec.flags.contains(Flags::BLOCKING),
        Handler::Script(_) | Handler::Transaction(_) => true,
        Handler::Node(command) => matches!(
            command,
            NodeCommand::Ping
                | NodeCommand::Select
                | NodeCommand::Publish
                | NodeCommand::SPublish
                | NodeCommand::ScriptFlush
        ),
        Handler::Container => false,
    }
}

fn unapplied(spec: Option<&CommandSpec>, args: Args<'_>, reason: &[u8]) -> Unapplied {
    let key = match spec {
        Some(spec) => spec.first_key().or_else(|| keys(spec, args).ok()?.next()).and_then(|at| args.get(at)),
        // Of a command that does not exist here the key is most probably the first word.
        None => args.get(1),
    };
    let short = |bytes: &[u8]| text(&bytes[..bytes.len().min(REASON_MAX)]);
    Unapplied {
        command: short(args.get(0).unwrap_or_default()).to_uppercase(),
        key: key.map(short),
        reason: short(reason),
    }
}
