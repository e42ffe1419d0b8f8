//! The account phase: counts commands and their durations, and shows them to monitors.
//!
//! The clock is read once for all commands of a window that always take the same time; they share the time between two
//! readings evenly. A command whose time grows with the data has a reading before it and one behind it, so that a slow
//! one is found however the requests were sent. What took long is noted by name ([`note`]); the rest is counted. A command
//! that waited for an element is told of when it has one, without its wait; one that was deferred, when it is answered.

mod sampling;

use std::time::Duration;

use nuthatch_cluster::forwarding::annotation::Annotation;
use nuthatch_config::Settings;
use nuthatch_proto::command_table::{CommandSpec, Flags, Handler, NodeCommand, TransactionCommand, lookup};
use nuthatch_proto::outcome::Outcome;
use nuthatch_proto::resp::{Args, Mark, ReplyWriter};

use super::command::{Command, first_slot};
use super::env::Env;
use super::thread::Thread;
use super::window::{Request, Window};
use crate::admin::resolve::resolve;
use crate::clients::Client;
use crate::clients::monitors::{Occasion, Sender};
use crate::state::deferral::{Deferral, Flow};
use crate::state::session::Session;
use crate::sys::clock;
use crate::telemetry::counters;
use crate::telemetry::events::{Event, Sample};
use crate::telemetry::hot_keys::Metric;
use crate::telemetry::redact::is_secret;
use crate::telemetry::slot_usage::Cost;
use crate::telemetry::slowlog::{SlowCommand, abridged};
use crate::telemetry::stalls;
use crate::telemetry::totals::Total;

/// Requests of a window that ran since the clock was read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    /// The first of them.
    pub(super) first: usize,
    /// A bit for each one that a command was counted for: not for those that were refused or queued.
    pub(super) counted: u32,
}

/// What the phase remembers from one command of a batch to the next.
#[derive(Default)]
pub(super) struct Tally {
    /// The last reading of the clock.
    pub(super) started: Duration,
    /// Whether the last request was counted as a command that ran, and is at its end.
    pub(super) counted: bool,
    /// How the last command that failed has done so, until the ledger takes it.
    pub(super) failure: Option<Outcome>,
    /// Whether the reply of the command that runs is an error which was counted where it came from.
    pub(super) error_counted: bool,
    /// Whether that reply is a script's own error with the code of a redirection.
    pub(super) is_script_error: bool,
}

/// The parts of a batch that the phase uses.
pub(super) struct Account<'b> {
    pub(super) env: &'b Env<'b>,
    pub(super) session: &'b mut Session,
    pub(super) settings: &'b Settings,
    pub(super) tally: &'b mut Tally,
}

impl Account<'_> {
    /// Shares the time since the clock was read last among the commands of the span.
    #[inline]
    pub(super) fn span(&mut self, span: Span, window: &Window, buffer: &[u8]) {
        let ran = u64::from(span.counted.count_ones());
        let now = clock::since_epoch();
        let elapsed = u64::try_from(now.saturating_sub(self.tally.started).as_nanos()).unwrap_or(u64::MAX);
        self.tally.started = now;
        sampling::replay(self.env.thread);
        let Some(share) = elapsed.checked_div(ran) else { return };
        let settings = self.settings;
        let (mut counted, is_noteworthy) = (span.counted, share >= settings.noteworthy);
        let is_tracked = self.env.thread.node.telemetry.hot_keys.stride(Metric::Cpu) != 0;
        // Commands in a row that are the same are counted together.
        for alike in window.requests()[span.first..].chunk_by(Request::is_alike) {
            let Some(first) = alike.first().filter(|_| counted != 0) else { break };
            let len = alike.len().min(u32::BITS as usize) as u32;
            let mut these = counted & u32::MAX >> (u32::BITS - len);
            counted = counted.checked_shr(len).unwrap_or(0);
            let Some(spec) = first.command(window.args(buffer, first)) else { continue };
            count(self.env.thread, settings, spec, share, u64::from(these.count_ones()));
            while these != 0 && (is_noteworthy || is_tracked) {
                let args = || window.args(buffer, &alike[these.trailing_zeros() as usize]);
                if is_noteworthy {
                    // Only here: the time of a command that ends apart includes its waits.
                    stalls::note_command(spec, share);
                    note(
                        self.env.thread,
                        settings,
                        &self.session.client,
                        Sender::Client,
                        spec,
                        args(),
                        share,
                    );
                }
                if sampling::is_due(self.env.thread, Metric::Cpu) {
                    sampling::track(self.env.thread, Metric::Cpu, spec, args(), share);
                }
                these &= these - 1;
            }
        }
    }

    /// Counts a client's command whose reply starts at `begin`. Its duration is counted with its [`Span`].
    #[inline(always)]
    pub(super) fn finish(
        &mut self,
        Command { spec, args, .. }: Command<'_>,
        flow: Flow,
        reply: &ReplyWriter<'_>,
        begin: Mark,
    ) {
        self.session.last_command = counters::place(spec);
        if flow == Flow::Retry || (flow == Flow::Suspended && matches!(spec.handler, Handler::Script(_))) {
            // It has not run, or is counted when it ends.
            return;
        }
        self.count_call(spec, reply, begin);
        if self.tally.counted {
            self.count_traffic(spec, args, reply.since(begin));
            self.show(spec, args, Sender::Client);
        }
        if flow == Flow::Pending && self.session.wait.has_deferral(Deferral::is_timed_later) {
            self.tally.counted = false;
        }
    }

    /// Counts a command of a transaction or a script, which is timed by itself.
    pub(super) fn nested(
        &mut self,
        command: Command<'_>,
        started: Duration,
        sender: Sender,
        flow: Flow,
        reply: &ReplyWriter<'_>,
        begin: Mark,
    ) {
        let Command { spec, args, .. } = command;
        took(self.env.thread, self.settings, &self.session.client, sender, spec, args, since(started));
        sampling::replay(self.env.thread);
        if sender == Sender::Client {
            self.finish(command, flow, reply, begin);
        } else {
            self.count_call(spec, reply, begin);
            self.show(spec, args, sender);
        }
    }

    #[inline(always)]
    fn count_call(&mut self, spec: &CommandSpec, reply: &ReplyWriter<'_>, begin: Mark) {
        let outcome = reply.outcome(begin);
        if outcome != Outcome::Done && !self.count_failure(spec, outcome, reply.since(begin)) {
            return;
        }
        self.env.thread.counters.command(spec).calls.add(1);
        self.tally.counted = true;
        self.env.thread.counters.commands.add(1);
        self.session.client.traffic.commands.add(1);
    }

    /// Returns false for a redirection, whose command counts as refused and not as called.
    #[cold]
    fn count_failure(&mut self, spec: &CommandSpec, outcome: Outcome, error: &[u8]) -> bool {
        self.tally.failure = Some(outcome);
        if self.env.view.is_some() && outcome.is_redirection() {
            let is_result = std::mem::take(&mut self.tally.is_script_error)
                || spec.handler == Handler::Node(NodeCommand::Debug);
            if !is_result {
                self.session.fence();
                refused(self.env.thread, Some(spec), error);
                return false;
            }
            if self.session.client.forwarded.is_some() {
                self.session.client.annotate(&Annotation::Result);
            }
        }
        self.env.thread.counters.command(spec).failed.add(1);
        if !std::mem::take(&mut self.tally.error_counted) {
            count_error(self.env.thread, error);
        }
        true
    }

    /// Shows a command that was run to those in MONITOR mode.
    #[inline]
    fn show(&self, spec: &CommandSpec, args: Args<'_>, sender: Sender) {
        let monitors = &self.env.thread.node.monitors;
        if monitors.any() {
            monitors.show(spec, args, occasion(self.session, sender));
        }
    }

    /// Counts a client's command that was run and its reply towards their slot, if that is asked for, and notes large ones.
    #[inline(always)]
    fn count_traffic(&self, spec: &CommandSpec, args: Args<'_>, reply: &[u8]) {
        if self.env.thread.counters.sampler.is_request_due() {
            sampling::sample_request(self.env.thread, self.env.now, spec, args);
        }
        if sampling::is_due(self.env.thread, Metric::Net) {
            sampling::track(self.env.thread, Metric::Net, spec, args, length(args) + reply.len() as u64);
        }
        if may_be_large(self.settings, args, reply) {
            note_sizes(self.env.thread, self.settings, &self.session.client, args, reply);
        }
        if self.settings.slot_stats {
            charge(
                self.env.thread,
                spec,
                args,
                &[(Cost::BytesIn, length(args)), (Cost::BytesOut, reply.len() as u64)],
            );
        }
    }
}

/// Nanoseconds since then.
pub(crate) fn since(started: Duration) -> u64 {
    u64::try_from(clock::since_epoch().saturating_sub(started).as_nanos()).unwrap_or(u64::MAX)
}

/// Counts a command that has not run, and its error.
#[cold]
pub(super) fn refused(thread: &Thread, spec: Option<&CommandSpec>, error: &[u8]) {
    if let Some(spec) = spec {
        thread.counters.command(spec).rejected.add(1);
    }
    count_error(thread, error);
}

#[cold]
fn count_error(thread: &Thread, error: &[u8]) {
    thread.counters.error_replies.add(1);
    thread.node.telemetry.error(error);
}

#[cold]
pub(super) fn occasion(session: &Session, sender: Sender) -> Occasion {
    let addr = (sender == Sender::Client).then(|| session.client.addr.clone());
    Occasion { time: clock::wall(), db: session.db, addr }
}

/// Counts how long a command took that did not end among those of its window.
pub(crate) fn ended_apart(thread: &Thread, client: &Client, args: Args<'_>, nanoseconds: u64) {
    if let Ok(spec) = resolve(args.get(0).and_then(lookup), args) {
        took(thread, &thread.node.config.settings(), client, Sender::Client, spec, args, nanoseconds);
    }
}

/// Counts a reply that was made apart from its window.
pub(crate) fn answered_apart(thread: &Thread, args: Args<'_>, outcome: Outcome, reply: &[u8]) {
    let spec = resolve(args.get(0).and_then(lookup), args).ok();
    if let Some(spec) = spec.filter(|_| thread.node.config.settings().slot_stats) {
        charge(thread, spec, args, &[(Cost::BytesOut, reply.len() as u64)]);
    }
    if outcome == Outcome::Done {
        return;
    }
    if let Some(spec) = spec {
        thread.counters.command(spec).failed.add(1);
    }
    count_error(thread, reply);
}

/// Counts what a command has cost towards its slot, if it has one.
#[cold]
fn charge(thread: &Thread, spec: &CommandSpec, args: Args<'_>, costs: &[(Cost, u64)]) {
    if let Some((cluster, slot)) = thread.node.cluster.as_ref().zip(first_slot(spec, args)) {
        costs.iter().for_each(|&(cost, amount)| cluster.replication().usage.add(slot, cost, amount));
    }
}

/// How many bytes a request has as an array of bulk strings.
fn length(args: Args<'_>) -> u64 {
    let head = |count: usize| u64::from(count.checked_ilog10().unwrap_or(0)) + "*0\r\n".len() as u64;
    head(args.len()) + args.iter().map(|arg| head(arg.len()) + arg.len() as u64 + 2).sum::<u64>()
}

/// Counts a command, and notes it if it took long.
#[inline]
fn took(
    thread: &Thread,
    settings: &Settings,
    client: &Client,
    sender: Sender,
    spec: &CommandSpec,
    args: Args<'_>,
    nanoseconds: u64,
) {
    count(thread, settings, spec, nanoseconds, 1);
    if sender == Sender::Client && sampling::is_due(thread, Metric::Cpu) {
        sampling::track(thread, Metric::Cpu, spec, args, nanoseconds);
    }
    if nanoseconds >= settings.noteworthy {
        note(thread, settings, client, sender, spec, args, nanoseconds);
    }
}

/// Counts commands that took so long each.
#[inline]
fn count(thread: &Thread, settings: &Settings, spec: &CommandSpec, nanoseconds: u64, times: u64) {
    let counted = thread.counters.command(spec);
    counted.nanoseconds.add(nanoseconds.saturating_mul(times));
    if settings.latency.tracking {
        counted.durations.record(nanoseconds, times);
    }
}

/// Tells SLOWLOG, LATENCY and CLUSTER SLOT-STATS of a command that took long enough for one of them.
#[cold]
fn note(
    thread: &Thread,
    settings: &Settings,
    client: &Client,
    sender: Sender,
    spec: &CommandSpec,
    args: Args<'_>,
    nanoseconds: u64,
) {
    let (telemetry, now) = (&thread.node.telemetry, || clock::wall().as_secs());
    // A script's time has that of its commands in it.
    if settings.slot_stats && sender == Sender::Client {
        charge(thread, spec, args, &[(Cost::Nanoseconds, nanoseconds)]);
    }
    // EXEC is as long as the commands in it, which are noted themselves.
    let is_exec = spec.handler == Handler::Transaction(TransactionCommand::Exec);
    let is_slow =
        settings.slowlog.slower_than.is_some_and(|limit| u128::from(nanoseconds) >= limit.as_nanos());
    if is_slow && !is_exec {
        Total::SlowCommands.add(1);
        Total::SlowMicroseconds.add(nanoseconds / 1000);
        Total::SlowestMicroseconds.raise_to(nanoseconds / 1000);
        telemetry.slowlog.add(log_entry(client, args, nanoseconds / 1000), settings.slowlog.max_len);
    }
    let (milliseconds, threshold) = (nanoseconds / 1_000_000, settings.latency.threshold);
    if threshold > 0 && milliseconds >= threshold {
        let event = if spec.flags.contains(Flags::FAST) { Event::FastCommand } else { Event::Command };
        telemetry.events.add(event, Sample { second: now(), milliseconds });
    }
}

/// Whether a command may belong in the logs of large requests or replies.
#[inline]
fn may_be_large(settings: &Settings, args: Args<'_>, reply: &[u8]) -> bool {
    // No header of a request or an argument is longer.
    const HEADER_MAX: usize = 16;
    reply.len() >= settings.slowlog.reply_min_bytes
        || args.bytes() + HEADER_MAX * (args.len() + 1) >= settings.slowlog.request_min_bytes
}

/// Tells COMMANDLOG of a command whose request or reply is large.
#[cold]
fn note_sizes(thread: &Thread, settings: &Settings, client: &Client, args: Args<'_>, reply: &[u8]) {
    // The commands of a transaction are noted themselves.
    if args.at(0).eq_ignore_ascii_case(b"exec") {
        return;
    }
    let telemetry = &thread.node.telemetry;
    let limits = &settings.slowlog;
    for (log, min_bytes, max_len, bytes) in [
        (&telemetry.large_requests, limits.request_min_bytes, limits.requests_max_len, length(args)),
        (&telemetry.large_replies, limits.reply_min_bytes, limits.replies_max_len, reply.len() as u64),
    ] {
        if bytes >= min_bytes as u64 {
            log.add(log_entry(client, args, bytes), max_len);
        }
    }
}

fn log_entry(client: &Client, args: Args<'_>, amount: u64) -> SlowCommand {
    SlowCommand {
        id: 0,
        time: clock::wall().as_secs(),
        amount,
        words: abridged(args, |index| is_secret(args, index)),
        address: client.addr.to_string(),
        name: client.labels().name,
    }
}
