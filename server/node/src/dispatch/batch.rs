//! The state of one run over a connection's requests, from taking the execution guard to logging the writes.
//!
//! Only the modules that run commands see it whole. They lend each phase the parts that it uses.

use std::time::Duration;

use nuthatch_engine::OnBusy;
use nuthatch_proto::command_table::{CommandSpec, DataCommand, Flags, Handler};
use nuthatch_proto::item::Header;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::account::{Account, Tally};
use super::env::Env;
use super::refusal::Refusal;
use super::status::Status;
use super::thread::{EngineSide, Thread};
use super::wait::wait_for_turn;
use super::{receipt, reject};
use crate::admin::shared;
use crate::clients::pushes;
use crate::cluster::control::MetadataHandle;
use crate::ops::indexes;
use crate::state::deferral::{Deferral, Flow};
use crate::state::session::{Replies, Session};
use crate::sys::clock;

/// One run over the requests that one connection sent.
pub(crate) struct Batch<'a> {
    pub(super) env: Env<'a>,
    pub(super) session: &'a mut Session,
    pub(super) engine: &'a mut EngineSide,
    pub(super) tally: Tally,
    /// When it began, if users share the thread by weight.
    pub(super) charged_from: Option<Duration>,
    /// Whether replies may have large strings attached.
    attaches: bool,
}

impl<'a> Batch<'a> {
    /// A run over a client's requests. Reads the clock and the topology.
    #[inline]
    pub(crate) fn new(thread: &'a Thread, session: &'a mut Session, engine: &'a mut EngineSide) -> Self {
        let (node, mut batch) = (&thread.node, Self::unrestricted(thread, session, engine));
        #[cfg(debug_assertions)]
        crate::sys::failpoints::be_late();
        let (settings, running) = (&batch.engine.settings, &node.scripts.running);
        batch.env.guard = thread.seat.try_turn().or_else(|| wait_for_turn(thread, settings));
        let may_be_busy = node.engine.has_suspended_scripts() || running.was_busy();
        batch.env.busy = batch.env.guard.is_none()
            || (may_be_busy && running.is_busy(batch.env.now, settings.busy_reply_threshold));
        batch.env.view = node.cluster.as_ref().map(MetadataHandle::borrow_view);
        if let Some(view) = &batch.env.view
            && view.topology.changed() != batch.engine.topology_change
        {
            batch.engine.topology_change = view.topology.changed();
            shared::follow::refresh(node);
            indexes::refresh(node);
            batch.engine.refresh_settings(node);
        }
        let settings = &batch.engine.settings;
        let reign = batch.env.view.as_ref().map(|view| &view.replication.reign);
        let stake = reign.and_then(|reign| reign.stake(reign.is_insync(batch.session.durability)));
        match batch.session.proxy {
            // Its owners hold its replies back.
            Some(_) => batch.engine.ledger.open(None, false),
            None => batch.engine.ledger.open(stake, node.effects.disk.is_logging()),
        }
        batch.engine.ledger.logged_before = thread.tap.logged();
        receipt::check_epoch(batch.session, &batch.engine.ledger);
        batch.env.status = Status::of(node, batch.env.view.as_deref(), settings, batch.session);
        batch.env.replies_max = pushes::most(&settings.output_limits, batch.session.client.class());
        batch.env.is_replica = node.engine.is_passive();
        let is_charged = thread.scheduler.begin(batch.session.auth.login(), batch.tally.started);
        batch.charged_from = is_charged.then_some(batch.tally.started);
        batch
    }

    /// A run over what the server that is followed has sent. Waits for the thread's turn.
    pub(crate) fn of_primary(
        thread: &'a Thread,
        session: &'a mut Session,
        engine: &'a mut EngineSide,
    ) -> Self {
        engine.sees_expired = true;
        let turn = thread.seat.turn();
        let mut batch = Self::unrestricted(thread, session, engine);
        batch.env.guard = Some(turn);
        batch.env.on_busy = OnBusy::Wait;
        batch
    }

    /// A batch to which no limit applies. It has no execution guard yet.
    #[inline]
    fn unrestricted(thread: &'a Thread, session: &'a mut Session, engine: &'a mut EngineSide) -> Self {
        thread.node.activity.note();
        engine.refresh(&thread.node);
        engine.no_touch = session.no_touch;
        let started = clock::since_epoch();
        Self {
            env: Env::unrestricted(thread, clock::timestamp(started)),
            session,
            engine,
            tally: Tally { started, ..Tally::default() },
            charged_from: None,
            attaches: false,
        }
    }

    /// For a caller that sends the thread's attachments with the replies.
    #[inline]
    pub(crate) fn attaching(mut self) -> Self {
        self.attaches = true;
        self
    }

    /// Whether the reply of a command on data may have attachments.
    #[inline]
    pub(super) fn may_attach(&self) -> bool {
        self.attaches && self.session.replies == Replies::On && !self.session.forwarded.stamped.is_active()
    }

    /// Asserts what the admit phase must have ensured before a command reaches the engine.
    #[inline]
    pub(super) fn debug_assert_admitted(&self, spec: &CommandSpec) {
        debug_assert!(self.env.guard.is_some(), "a thread runs commands only under its execution guard");
        // Only the commands of a Redis primary see expired keys, and no role refuses them.
        debug_assert!(
            !spec.flags.contains(Flags::WRITE)
                || self.engine.sees_expired
                || !self.env.thread.node.engine.is_frozen(),
            "a cluster with a standby role takes writes only while it is the active one"
        );
    }

    /// Takes the one reading of the clock that TIME and expiry go by until the script or transaction ends.
    #[inline]
    pub(super) fn freeze_time(&mut self) {
        self.engine.frozen_time = clock::since_epoch();
        self.engine.polled_time = self.engine.frozen_time;
        self.env.now = clock::timestamp(self.engine.frozen_time);
    }

    /// The time for TIME in a script. It advances again after `busy-reply-threshold`, as in Redis, so that a
    /// script that waits for it ends. As there, it moves only at a poll, so one slow command does not move it.
    pub(super) fn script_time(&self) -> Duration {
        let (now, frozen) = (self.engine.polled_time, self.engine.frozen_time);
        let threshold = Duration::from_millis(self.engine.settings.busy_reply_threshold);
        if threshold.is_zero() || now.saturating_sub(frozen) < threshold { frozen } else { now }
    }

    /// Brings the writes so far into the log, and notes where they end.
    #[inline]
    pub(super) fn log_writes(&mut self) {
        self.env.thread.tap.bring_in();
        self.engine.ledger.settle(|| self.env.thread.node.effects.log.tip());
        self.session.last_write.note(&self.env.thread.node, self.engine.ledger.basis());
    }

    #[inline]
    pub(super) fn account(&mut self) -> Account<'_> {
        Account {
            env: &self.env,
            session: self.session,
            settings: &self.engine.settings,
            tally: &mut self.tally,
        }
    }

    /// Answers a refused request with a reply of its own.
    #[cold]
    pub(super) fn refuse(
        &mut self,
        refusal: Refusal,
        spec: Option<&CommandSpec>,
        args: Args<'_>,
        replies: &mut Vec<u8>,
    ) -> Flow {
        let writes_item = spec.is_some_and(|spec| spec.handler == Handler::Data(DataCommand::McWrite));
        if writes_item && refusal.is_for_memory() && self.session.multi.queue.is_none() {
            // `MC.UPDATE` still counts the request, and deletes what a `set` was meant to replace.
            let header = args.at(3).get(..Header::LEN).unwrap_or_default();
            let update = [b"MC.UPDATE", args.at(1), args.at(2), header].into_iter().collect();
            return self.session.defer(Deferral::Rewrite(update));
        }
        let mut reply = ReplyWriter::new(replies, self.session.protocol());
        let begin = reply.mark();
        let flow =
            reject::answer(self.env.thread, self.session, &self.engine.settings, refusal, spec, &mut reply);
        self.tally.failure = Some(reply.outcome(begin));
        flow
    }
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        // Before the replies are sent, and before anybody else has the turn.
        self.log_writes();
        self.env.thread.node.engine.refresh_own_marks();

        self.env.thread.memory.end_batch();
        if let Some(from) = self.charged_from
            && let Some(login) = self.session.auth.login()
        {
            self.env.thread.scheduler.charge(login, clock::since_epoch().saturating_sub(from));
        }
    }
}
