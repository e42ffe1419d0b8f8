//! The data path: bytes to requests, requests to replies.
//!
//! A batch is what one read brought. It runs window by window: up to [`WINDOW`] requests are decoded and looked up,
//! their keys hashed and the memory they will touch asked for ([`nuthatch_engine::Engine::prefetch`]), then they run in
//! their order. Time, configuration and topology are read once for the whole batch.
//!
//! [`request`] describes the phases that each command goes through.

pub(crate) mod account;
mod admit;
pub(crate) mod applied;
mod asked;
mod authorize;
mod block;
pub(crate) mod deferred;
mod eviction;
mod execute;
pub(crate) mod expiry;
pub(crate) mod forward;
pub(crate) mod gather;
pub(crate) mod intake;
mod large;
pub(crate) mod ledger;
mod migrate;
mod refusal;
mod reply;
mod request;
mod resolve;
mod route;
mod scheduler;
pub(crate) mod script;
#[cfg(test)]
mod tests;
pub(crate) mod thread;
mod track;
pub(crate) mod transaction;
mod window;

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::internal::command_table::Handler;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Args, Decoder, Limits, ReplyWriter};

use self::account::Span;
use self::admit::Status;
use self::deferred::Deferred;
use self::request::{Command, Origin};
use self::thread::{EngineSide, REPLIES_MAX, Thread};
pub(crate) use self::window::Window;
use self::window::{Filled, Request};
use crate::admin::{Deferral, Flow};
use crate::clients::{Progress, pushes};
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::shared::View;
use crate::state::session::{Replies, Session};
use crate::sys::clock;
use crate::sys::memory::Exempt;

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
    Wait(Deferred),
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

/// One run over the requests that one connection sent.
pub(crate) struct Batch<'a> {
    thread: &'a Thread,
    session: &'a mut Session,
    decoder: &'a mut Decoder,
    engine: &'a mut EngineSide,
    now: Timestamp,
    started: Duration,
    /// When it began, if users share the thread by weight.
    charged_from: Option<Duration>,
    /// Read within the turn: the engine cannot become a copy of another node's data between the two, so no command that was
    /// routed to a primary runs on a copy.
    view: Option<Arc<View>>,
    /// Whether the engine was a copy then.
    copy: bool,
    /// The thread's turn, but while this batch has all others stand still, or none is to be had.
    turn: Option<nuthatch_engine::Turn<'a>>,
    /// A script takes long: only what may run beside it does.
    busy: bool,
    /// Whether nothing speaks against any command, for as long as only commands on data run.
    free: bool,
    /// Whether the last request was counted as a command that ran, and is at its end.
    counted: bool,
    status: Status,
    /// Whether slots were being handed over when the running script or transaction began. No gate shuts while it runs.
    in_handover: bool,
    /// How many bytes one reply may have.
    replies_max: usize,
    /// Whether the reply of the command that runs is an error which was counted where it came from.
    error_counted: bool,
    /// Whether replies may have large strings attached.
    attaches: bool,
}

impl<'a> Batch<'a> {
    /// A run over a client's requests. Reads the clock and the topology.
    #[inline]
    pub(crate) fn new(
        thread: &'a Thread,
        session: &'a mut Session,
        decoder: &'a mut Decoder,
        engine: &'a mut EngineSide,
    ) -> Self {
        let (node, mut batch) = (&thread.node, Self::unrestricted(thread, session, decoder, engine));
        #[cfg(debug_assertions)]
        crate::sys::failpoints::be_late();
        let (settings, running) = (&batch.engine.settings, &node.scripts.running);
        batch.turn = thread.seat.try_turn().or_else(|| script::wait_for_turn(thread, settings));
        let may_be_busy = node.engine.has_suspended_scripts() || running.was_busy();
        batch.busy = batch.turn.is_none()
            || (may_be_busy && running.is_busy(batch.now, settings.busy_reply_threshold));
        batch.view = node.cluster.as_ref().map(MetadataHandle::view);
        let reign = batch.view.as_ref().map(|view| &view.replication.reign);
        let stake = reign.and_then(|reign| reign.stake(reign.is_insync(batch.session.durability)));
        match batch.session.proxy {
            // Its owners hold its replies back.
            Some(_) => batch.engine.ledger.open(None, false),
            None => batch.engine.ledger.open(stake, node.effects.disk.is_logging()),
        }
        batch.status = Status::of(node, batch.view.as_deref(), settings, batch.session);
        batch.replies_max = pushes::most(&settings.output_limits, batch.session.client.class());
        batch.copy = node.engine.is_passive();
        batch.charged_from =
            thread.scheduler.begin(batch.session.login(), batch.started).then_some(batch.started);
        batch
    }

    /// A batch to which no limit applies. It has no execution guard yet.
    #[inline]
    fn unrestricted(
        thread: &'a Thread,
        session: &'a mut Session,
        decoder: &'a mut Decoder,
        engine: &'a mut EngineSide,
    ) -> Self {
        thread.node.activity.note();
        engine.refresh(&thread.node);
        engine.no_touch = session.no_touch;
        let started = clock::since_epoch();
        Self {
            thread,
            session,
            decoder,
            engine,
            now: clock::timestamp(started),
            started,
            charged_from: None,
            view: None,
            copy: false,
            turn: None,
            busy: false,
            free: false,
            counted: false,
            status: Status::default(),
            in_handover: false,
            replies_max: usize::MAX,
            error_counted: false,
            attaches: false,
        }
    }

    /// Takes the one reading of the clock that TIME and expiry go by until the script or transaction ends.
    #[inline]
    fn freeze_time(&mut self) {
        self.engine.frozen_time = clock::since_epoch();
        self.now = clock::timestamp(self.engine.frozen_time);
    }

    /// Runs the requests that begin at `buffer[*start..]` and moves `start` behind those that were run.
    pub(crate) fn run(
        &mut self,
        buffer: &mut [u8],
        start: &mut usize,
        window: &mut Window,
        replies: &mut Vec<u8>,
    ) -> Turn {
        self.thread.counters.batches.add(1);
        let turn = loop {
            let limits = self.limits();
            let engine = &self.thread.node.engine;
            let db = self.session.db;
            let filled = window
                .fill(buffer, *start, self.decoder, &limits, |slot, key| engine.prefetch(db, slot, key));
            self.thread.counters.requests.add(window.requests().len() as u64);
            prefetch(self.thread, db, buffer, window);
            let effects = &self.thread.node.effects;
            if effects.is_recorded() {
                effects.log.look_ahead(window.requests().iter().map(|request| request.slot));
            }
            if let Some(turn) = self.run_window(buffer, start, window, replies) {
                break turn;
            }
            match filled {
                Filled::More
                    if self.charged_from.is_some_and(|from| self.started >= from + scheduler::QUANTUM) =>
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
    fn report(&mut self, replies: &mut Vec<u8>) {
        self.charge_replies(replies);
        self.session.client.report(Progress {
            now: self.now,
            db: self.session.db,
            last_command: self.session.last_command,
        });
        self.thread.counters.publish(&self.engine.stats);
    }

    fn limits(&self) -> Limits {
        let bulk_max = self.engine.settings.max_bulk_len;
        Limits { bulk_max, authenticated: self.session.authenticated(), ..Limits::default() }
    }

    /// Runs the window's requests; `Some` if the batch ends there.
    fn run_window(
        &mut self,
        buffer: &[u8],
        start: &mut usize,
        window: &Window,
        replies: &mut Vec<u8>,
    ) -> Option<Turn> {
        self.session.refresh_login();
        self.free = admit::is_open(self);
        // The requests that ran and are not accounted for: where they begin, and a bit for each that was counted.
        let mut span = Span { first: 0, counted: 0 };
        for (run, request) in window.requests().iter().enumerate() {
            let args = window.args(buffer, request);
            let is_short = request.end - mem::replace(start, request.end) < large::RESERVES_FROM;
            let alone = !request.is_quick;
            if alone && run > span.first {
                self.account(span, window, buffer);
                span = Span { first: run, counted: 0 };
            }
            self.counted = false;
            if !self.free && self.session.tracker.is_some() {
                self.begin_tracked(replies);
            }
            let begin = replies.len();
            let flow =
                match (request.spec.map(|spec| Command { spec, args, slot: request.slot }), request.plain) {
                    (Some(command), Some(data))
                        if self.free && is_short && authorize::passes(self, command) =>
                    {
                        request::run_fast(self, command, data, replies)
                    }
                    _ => self.run_one(request, args, replies),
                };
            if self.session.replies != Replies::On && !matches!(flow, Flow::Defer(_)) {
                self.session.silence(replies, begin);
            }
            if self.engine.ledger.is_open() {
                self.enter(request, args, begin, replies);
            }
            span.counted |= u32::from(self.counted) << (run - span.first);
            // One that goes on is accounted for below, by the reading of the clock before it.
            if alone && !matches!(flow, Flow::Defer(_)) {
                self.account(span, window, buffer);
                span = Span { first: run + 1, counted: 0 };
            }
            // What was pushed while a command ran stands behind its reply, the client's own messages among it.
            if self.session.client.is_pushed() && flow != script::SUSPENDED {
                match flow {
                    Flow::Close => self.session.client.take_all_pushes(replies),
                    Flow::Done | Flow::Defer(_) => self.session.client.take_pushes(replies),
                }
            }
            let turn = match flow {
                Flow::Done if replies.len() + self.engine.attachments.bytes() >= REPLIES_MAX => Turn::Flush,
                Flow::Done => continue,
                Flow::Close => Turn::Close,
                Flow::Defer(command) => Turn::Wait(self.defer(command, args)),
            };
            self.account(span, window, buffer);
            return Some(turn);
        }
        self.account(span, window, buffer);
        None
    }

    /// Runs a request that was held back, or that has to be routed again.
    pub(crate) fn run_again(&mut self, args: &OwnedArgs, replies: &mut Vec<u8>) -> Turn {
        self.session.refresh_login();
        if self.session.tracker.is_some() {
            self.begin_tracked(replies);
        }
        let request = Request::alone(args.as_args());
        let (begin, args) = (replies.len(), args.as_args());
        self.counted = false;
        let flow = self.run_one(&request, args, replies);
        if self.counted {
            account::ended_apart(self.thread, &self.session.client, args, account::since(self.started));
        }
        match flow {
            Flow::Defer(command) => Turn::Wait(self.defer(command, args)),
            flow @ (Flow::Done | Flow::Close) => {
                self.session.silence(replies, begin);
                if self.engine.ledger.is_open() {
                    self.enter(&request, args, begin, replies);
                }
                self.charge_replies(replies);
                if flow == Flow::Close { Turn::Close } else { Turn::Flush }
            }
        }
    }

    /// Takes a client's request through all phases.
    fn run_one(&mut self, request: &Request, args: Args<'_>, replies: &mut Vec<u8>) -> Flow {
        let command = match resolve::from_client(self, request, args, replies) {
            Ok(command) => command,
            Err(flow) => return flow,
        };
        if self.session.proxy.is_some() && forward::must_wait(self, command) {
            return Flow::Defer(Deferral::Forwarding);
        }
        let attaches = self.may_attach() && matches!(command.spec.handler, Handler::Data(_));
        let mut reply =
            reply::bounded(replies, self.session.protocol(), self.replies_max).attaching(attaches);
        request::run(self, command, &mut Origin::Client, &mut reply)
            .unwrap_or_else(|refusal| refusal.send(self, Some(command.spec), replies))
    }

    #[cold]
    fn defer(&mut self, command: Deferral, args: Args<'_>) -> Deferred {
        let stake = self.engine.ledger.basis();
        let original = (command == Deferral::Renamed).then(|| resolve::unalias(self, args)).flatten();
        let _exempt = Exempt::new(args.bytes() + 8 * args.len());
        Deferred {
            command,
            args: original.unwrap_or_else(|| args.into()),
            began: self.started,
            stake,
            script: self.thread.suspended.outcome.take().into(),
            _exempt,
        }
    }
}

/// Brings what a window's commands will touch closer, one level for all of them before the next. A key alone has
/// nothing to wait beside and is better run at once.
#[inline]
fn prefetch(thread: &Thread, db: usize, buffer: &[u8], window: &Window) {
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
