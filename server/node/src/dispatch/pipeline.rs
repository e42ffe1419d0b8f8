//! Runs a client's requests window by window.
//!
//! The requests of a [`Window`] are decoded and looked up, their keys hashed and the memory they will touch asked for
//! ([`nuthatch_engine::Engine::prefetch`]). Then they run in their order.

use std::mem;
use std::ops::ControlFlow;

use nuthatch_budget::{Demand, SHORT_REPLY};
use nuthatch_cluster::forwarding::control;
use nuthatch_engine::OnBusy;
use nuthatch_proto::command_table::{CommandSpec, DataCommand, Flags, Handler, keys};
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::outcome::Outcome;
use nuthatch_proto::resp::{Args, Decoder, Limits, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::account::{self, Span};
use super::admit::memory::RESERVES_FROM;
use super::batch::Batch;
use super::command::{Command, Origin};
use super::deferred::Deferred;
use super::forward::{self, owner};
use super::refusal::Refusal;
use super::thread::{REPLIES_MAX, Thread};
use super::window::{Filled, Request, Window};
use super::{admit, authorize, block, execute, reply, request, resolve, scheduler, track, wait};
use crate::clients::Progress;
use crate::state::deferral::{Condition, Deferral, Flow};
use crate::state::session::Replies;
use crate::sys::memory::{BUDGET, Exempt};
use crate::sys::{clock, headroom};

/// After so many conflicts a request queues at the locks. Its slots might never be free all at once.
const CONFLICTS_MAX: u8 = 3;

/// How a batch ended.
pub(crate) enum Turn {
    /// Every request that is complete was run. `drained`: and the socket has no more.
    Done {
        /// Whether the socket was emptied.
        drained: bool,
    },
    /// The replies should be written before the rest runs.
    Flush,
    /// A command has to wait for something; the rest comes after it.
    Wait(Box<Deferred>),
    /// The connection is to be closed once the replies are written.
    Close,
}

impl Turn {
    /// Whether requests may be left that are complete.
    pub(crate) fn is_interrupted(&self) -> bool {
        match self {
            Self::Flush | Self::Wait(_) => true,
            Self::Done { .. } | Self::Close => false,
        }
    }
}

impl Batch<'_> {
    /// Only a proxy-only node's renames change, because it follows the members'.
    #[inline]
    pub(super) fn refresh_renames(&self, window: &mut Window) {
        if self.engine.settings.proxy.only {
            window.renames = self.env.thread.node.users.renames.load_full();
        }
    }

    /// Runs the requests that begin at `buffer[*start..]` and moves `start` behind those that were run.
    pub(crate) fn run(
        &mut self,
        decoder: &mut Decoder,
        buffer: &mut [u8],
        start: &mut usize,
        window: &mut Window,
        replies: &mut Vec<u8>,
    ) -> Turn {
        self.env.thread.counters.batches.add(1);
        self.refresh_renames(window);
        let turn = loop {
            let limits = self.limits();
            let engine = &self.env.thread.node.engine;
            let db = self.session.db;
            // A client of the proxy port uses no key here.
            let is_local = self.session.proxy.is_none();
            let filled = window.fill(buffer, *start, decoder, &limits, |slot, key| {
                is_local.then(|| engine.prefetch(db, slot, key))
            });
            self.env.thread.counters.requests.add(window.requests().len() as u64);
            if is_local {
                prefetch(self.env.thread, db, buffer, window);
                let effects = &self.env.thread.node.effects;
                if effects.is_recorded() {
                    effects.log.look_ahead(window.requests().iter().map(|request| request.slot));
                }
            }
            if let Some(turn) = self.run_window(buffer, start, window, replies) {
                break turn;
            }
            match filled {
                Filled::More
                    if self
                        .charged_from
                        .is_some_and(|from| self.tally.started >= from + scheduler::QUANTUM) =>
                {
                    break Turn::Flush;
                }
                Filled::More => {}
                Filled::Incomplete { end } => {
                    *start = end;
                    break Turn::Done { drained: true };
                }
                Filled::Broken(error) => {
                    ReplyWriter::new(replies, self.session.protocol()).error_bytes(&error.reply());
                    break Turn::Close;
                }
            }
        };
        self.report(replies);
        turn
    }

    #[inline]
    pub(super) fn report(&mut self, replies: &mut Vec<u8>) {
        reply::charge(self.session, replies);
        self.session.client.report(Progress {
            now: self.env.now,
            db: self.session.db,
            last_command: self.session.last_command,
        });
        self.env.thread.counters.publish(&self.engine.stats);
    }

    pub(super) fn limits(&self) -> Limits {
        let bulk_max = self.engine.settings.max_bulk_len;
        Limits { bulk_max, authenticated: self.session.auth.authenticated(), ..Limits::default() }
    }

    /// Runs the window's requests; `Some` if the batch ends there.
    pub(super) fn run_window(
        &mut self,
        buffer: &[u8],
        start: &mut usize,
        window: &Window,
        replies: &mut Vec<u8>,
    ) -> Option<Turn> {
        self.session.auth.refresh(&self.session.client);
        self.env.is_open = admit::is_open(&self.env, self.session);
        // The requests that ran and are not accounted for: where they begin, and a bit for each that was counted.
        let mut span = Span { first: 0, counted: 0 };
        for (run, request) in window.requests().iter().enumerate() {
            let args = window.args(buffer, request);
            let is_short = request.end - mem::replace(start, request.end) < RESERVES_FROM;
            let alone = !request.is_quick;
            if alone && run > span.first {
                self.account().span(span, window, buffer);
                span = Span { first: run, counted: 0 };
            }
            self.tally.counted = false;
            if !self.env.is_open && self.session.tracker.is_some() {
                track::before_request(&self.env, self.session, self.engine, replies);
            }
            let begin = replies.len();
            let flow =
                match (request.spec.map(|spec| Command { spec, args, slot: request.slot }), request.plain) {
                    (Some(command), Some(data))
                        if self.env.is_open
                            && is_short
                            && !self.session.forwarded.is_fenced
                            && authorize::passes(&self.env, self.session, command) =>
                    {
                        request::run_fast(self, command, data, replies)
                    }
                    (Some(command), Some(_))
                        if is_short && self.forward_fast(command, request, buffer, begin) =>
                    {
                        Flow::Done
                    }
                    _ if is_short => self.run_one(request, args, replies),
                    _ => self.run_long(request, args, replies),
                };
            self.session.forwarded.stamped.note_reply(replies, begin);
            if self.session.replies != Replies::On && !flow.is_deferred() {
                self.session.silence(replies, begin);
            }
            if self.engine.ledger.is_open() {
                self.enter(request, args, begin, replies);
            }
            span.counted |= u32::from(self.tally.counted) << (run - span.first);
            // One that goes on is accounted for below, by the reading of the clock before it.
            if alone && !flow.is_deferred() {
                let began = self.tally.started;
                self.account().span(span, window, buffer);
                span = Span { first: run + 1, counted: 0 };
                if wait::yield_to_deferred(began) {
                    self.tally.started = clock::since_epoch();
                }
            }
            // What was pushed while a command ran stands behind its reply, the client's own messages among it.
            if self.session.client.is_pushed() && flow != Flow::Suspended && !forward::has_round(self.session)
            {
                if flow == Flow::Close {
                    self.session.client.take_all_pushes(replies);
                } else {
                    self.session.client.take_pushes(replies);
                }
            }
            let turn = match flow {
                Flow::Done if is_worth_a_write(replies.len() + self.engine.attachments.bytes()) => {
                    Turn::Flush
                }
                Flow::Done if !self.env.is_open && self.has_paced_write() => Turn::Flush,
                Flow::Done => continue,
                Flow::Close => Turn::Close,
                Flow::Retry | Flow::Pending | Flow::Suspended => Turn::Wait(Box::new(self.defer(args))),
            };
            self.account().span(span, window, buffer);
            return Some(turn);
        }
        self.account().span(span, window, buffer);
        None
    }

    #[inline(never)]
    fn has_paced_write(&self) -> bool {
        self.engine.ledger.wrote_in().is_some() && admit::is_paced(&self.env)
    }

    /// Forwards a short, plain request as it came, if that is all that the phases would do. Returns whether it has.
    #[inline(never)]
    fn forward_fast(
        &mut self,
        command: Command<'_>,
        request: &Request,
        buffer: &[u8],
        position: usize,
    ) -> bool {
        if let Some(slot) = forward::plain::slot(&self.env, self.session, command)
            && let Some(encoding) = request.encoding(buffer)
            && authorize::passes(&self.env, self.session, command)
        {
            forward::plain::add(self.session, command.spec, slot, encoding, position);
            return true;
        }
        false
    }

    /// Runs a request that was held back, or that has to be routed again.
    pub(crate) fn run_again(
        &mut self,
        Deferred { args, memory, _exempt, .. }: Deferred,
        replies: &mut Vec<u8>,
    ) -> Turn {
        self.session.auth.refresh(&self.session.client);
        if self.session.tracker.is_some() {
            track::before_request(&self.env, self.session, self.engine, replies);
        }
        if let Demand::Granted(bytes) = memory.demand() {
            self.session.client.spend(bytes);
        }
        self.env.thread.memory.retry(memory);
        let request = Request::alone(args.as_args());
        let (begin, args) = (replies.len(), args.as_args());
        self.tally.counted = false;
        let began = self.tally.started;
        let flow = self.run_long(&request, args, replies);
        if flow != Flow::Retry {
            self.session.wait.position = None;
            self.session.wait.conflicts = 0;
        }
        if self.tally.counted {
            account::ended_apart(
                self.env.thread,
                &self.session.client,
                args,
                account::since(self.tally.started),
            );
            wait::yield_to_deferred(began);
        }
        match flow {
            Flow::Retry | Flow::Pending | Flow::Suspended => Turn::Wait(Box::new(self.defer(args))),
            flow @ (Flow::Done | Flow::Close) => {
                self.session.wait.progress = None;
                self.session.wait.resumption = None;
                self.session.forwarded.stamped.note_reply(replies, begin);
                self.session.silence(replies, begin);
                if self.engine.ledger.is_open() {
                    self.enter(&request, args, begin, replies);
                }
                reply::charge(self.session, replies);
                if flow == Flow::Close { Turn::Close } else { Turn::Flush }
            }
        }
    }

    /// A deferred request is copied, so a large one blocks on a busy slot instead. So does one that keeps losing its slots.
    #[cold]
    fn run_long(&mut self, request: &Request, args: Args<'_>, replies: &mut Vec<u8>) -> Flow {
        if args.bytes() >= headroom::LARGE || self.session.wait.conflicts >= CONFLICTS_MAX {
            self.env.on_busy = OnBusy::Wait;
        }
        let flow = self.run_one(request, args, replies);
        self.env.on_busy = OnBusy::Defer;
        flow
    }

    /// Takes a client's request through all phases.
    fn run_one(&mut self, request: &Request, args: Args<'_>, replies: &mut Vec<u8>) -> Flow {
        if request.spec.is_none()
            && self.session.client.forwarded.is_some()
            && args.get(0) == Some(control::NAME)
        {
            return owner::apply(&mut self.env, self.session, self.engine, args, replies);
        }
        let command = match resolve::from_client(&self.env, self.session, request, args) {
            Ok(ControlFlow::Continue(command)) => command,
            Ok(ControlFlow::Break(flow)) => return flow,
            Err(refusal) => return self.refuse(refusal, request.spec, args, replies),
        };
        if self.session.proxy.is_some()
            && forward::must_wait(&self.env, self.session, &self.engine.settings, command)
        {
            return self.session.retry(Condition::Forwarded);
        }
        let attaches = self.may_attach() && matches!(command.spec.handler, Handler::Data(_));
        let begin = replies.len();
        let mut most = self.env.replies_max;
        if command.spec.is_repeatable() && BUDGET.process_limit().is_some() {
            most = most.min(self.env.thread.memory.request().longest_reply());
            // A script builds its reply elsewhere.
            if !matches!(command.spec.handler, Handler::Script(_)) {
                self.env.thread.memory.allocate_reply(replies);
            }
        }
        let mut reply = reply::bounded(self.env.thread, replies, command.spec, self.session.protocol(), most)
            .attaching(attaches);
        let flow = self
            .run_command(command, Origin::Client, &mut reply)
            .unwrap_or_else(|refusal| self.refuse(refusal, Some(command.spec), args, replies));
        if !flow.is_deferred() {
            self.session.wait.resumption = None;
            self.session.client.insert_annotations(replies, begin);
        }
        flow
    }

    /// Runs a command that takes its own locks, and may wait.
    pub(super) fn run_command(
        &mut self,
        command: Command<'_>,
        mut origin: Origin<'_, '_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<Flow, Refusal> {
        request::run(self, command, &mut origin, reply, |batch, _, reply| {
            let spec = command.spec;
            batch.env.is_open &= matches!(spec.handler, Handler::Data(_));
            match spec.handler {
                Handler::Data(which) if spec.flags.contains(Flags::BLOCKING) => {
                    block::run(batch, command, which, reply)
                }
                Handler::Data(which) => execute::data(batch, command, which, reply),
                Handler::Keyspace(which) => execute::keyspace(batch, command, which, reply),
                Handler::Node(which) => execute::node(batch, command, which, reply),
                Handler::Transaction(which) => {
                    let flow = batch.transact(which, command, reply);
                    batch.env.thread.end_atomic(flow);
                    flow
                }
                Handler::Script(which) => {
                    let flow = batch.run_script(which, command, reply);
                    batch.env.thread.end_atomic(flow);
                    flow
                }
                Handler::Container => Flow::Done,
            }
        })
    }

    /// Records the commit condition of a request's reply.
    #[inline]
    fn enter(&mut self, request: &Request, args: Args<'_>, begin: usize, replies: &[u8]) {
        let has_run =
            self.session.multi.queue.is_none() && self.tally.failure.is_none() && begin < replies.len();
        match request.spec {
            // What nearly every request comes to.
            Some(spec) if has_run && request.has_one_key => {
                let tap = &self.env.thread.tap;
                self.engine.ledger.enter_done(spec, begin..replies.len(), || tap.seen(request.slot));
            }
            Some(_) | None => self.enter_any(request, args, begin, replies),
        }
    }

    #[inline(never)]
    fn enter_any(&mut self, request: &Request, args: Args<'_>, begin: usize, replies: &[u8]) {
        let thread = self.env.thread;
        let is_queued = self.session.multi.queue.is_some();
        let outcome = self.tally.failure.take().unwrap_or(Outcome::Done);
        self.engine.ledger.enter(request.spec, args, is_queued, outcome, begin..replies.len(), |spec| {
            match spec.handler {
                Handler::Data(_) if thread.node.is_single() && !spec.has_one_key() && args.len() > 2 => {
                    Some(seen_in_any_slot(thread, spec, args))
                }
                Handler::Data(_) | Handler::Container => thread.tap.seen(request.slot),
                Handler::Keyspace(_) | Handler::Transaction(_) | Handler::Script(_) | Handler::Node(_) => {
                    Some(thread.node.effects.log.end())
                }
            }
        });
    }

    #[cold]
    fn defer(&mut self, args: Args<'_>) -> Deferred {
        // A large request that is rewritten needs no copy.
        let args =
            if self.session.wait.has_deferral(Deferral::replaces_arguments) { args.take(0) } else { args };
        let _exempt = Exempt::new(args.bytes() + 8 * args.len());
        Deferred {
            args: args.into(),
            began: self.tally.started,
            stake: self.engine.ledger.basis(),
            memory: self.env.thread.memory.suspend(),
            script: self.env.thread.suspended.outcome.take(),
            _exempt,
        }
    }
}

/// Up to where the log tells of a command whose keys may be in several slots.
#[inline(never)]
fn seen_in_any_slot(thread: &Thread, spec: &CommandSpec, args: Args<'_>) -> ReplicationOffset {
    let log = &thread.node.effects.log;
    let end = log.end();
    let is_confirmed =
        thread.node.cluster.as_ref().is_none_or(|cluster| end <= cluster.replication().reign.confirmed());
    let reads_only_its_keys =
        spec.flags.contains(Flags::READONLY) && spec.handler != Handler::Data(DataCommand::SortRo);
    match keys(spec, args) {
        Ok(keys) if reads_only_its_keys && !is_confirmed => {
            // A record that waits on a lane was written after the command ran.
            let written = keys.into_iter().map(|at| log.written(Slot::of_key(args.at(at))));
            written.max().map_or(end, |written| written.min(end))
        }
        Ok(_) | Err(_) => end,
    }
}

/// Whether so many bytes of replies are sent before the next request runs. While memory is short, a slow client holds few.
#[inline]
fn is_worth_a_write(bytes: usize) -> bool {
    bytes >= SHORT_REPLY && (bytes >= REPLIES_MAX || BUDGET.limits_replies())
}

/// Brings what a window's commands will touch closer, one level for all of them before the next. A key alone has
/// nothing to wait beside and is better run at once.
#[inline]
pub(super) fn prefetch(thread: &Thread, db: usize, buffer: &[u8], window: &Window) {
    if window.requests().len() > 1 || window.keys().len() > 1 {
        let engine = &thread.node.engine;
        thread.counters.prefetches.add(1);
        thread.counters.prefetched_keys.add(window.keys().len() as u64);
        engine.prefetch_keys(db, window.keys());
        if window.has_elements() {
            engine.prefetch_elements(db, window.elements(buffer));
        }
    }
}
