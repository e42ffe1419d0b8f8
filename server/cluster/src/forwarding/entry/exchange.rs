//! Takes one job through attempts, each routed by one topology, until it has ended or timed out.

use std::ops::Range;
use std::rc::Rc;

use super::blocking::{Blocking, Caller, Input, Waits};
use super::channel::{Outcome, Received};
use super::reattach::Move;
use super::{Channels, Counter, Event, Host, Routes};
use crate::forwarding::control::Control;
use crate::replication::timing::Time;

/// The delay before a retry grows with the time waited, within these milliseconds. A new topology ends it.
pub(super) const RETRY_DELAY: Range<u64> = 1..50;

/// Why a step cannot go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Halt {
    /// Step again when a pipe has input.
    ForInput,
    /// Step again when a pipe has input, the topology changes, or it is this time.
    Until(Time),
    /// Close the client's connection, without a reply.
    Disconnect,
}

/// What a step has achieved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// So many of the first parts have their final status.
    Ended(usize),
    /// The transaction has not run and must fail, because its watched keys may have changed.
    WatchLost,
    Done,
}

/// How an attempt goes on.
pub enum Next {
    Step(Step),
    /// With another attempt, at once or after a delay.
    Repeat,
    BackOff,
}

pub trait Job<H: Host> {
    /// Begins an attempt.
    fn send(&mut self, channels: &mut Channels<H>, progress: &mut Progress);
    fn receive(&mut self, channels: &mut Channels<H>, progress: &mut Progress) -> Result<Next, Halt>;
}

/// What the attempts of a job share.
pub struct Progress {
    /// Those of the current attempt.
    pub(super) routes: Rc<Routes>,
    /// Since when the job's requests have been refused.
    pub(super) refused_since: Option<Time>,
    pub(super) blocking: Option<Blocking>,
    pub(super) caller: Caller,
}

enum Phase {
    /// The channels are to follow the routes.
    Routing,
    Moving(Box<Move>),
    Sending,
    Receiving,
    Waiting(Time),
}

pub struct Exchange<J> {
    pub job: J,
    progress: Progress,
    phase: Phase,
}

impl<J> Exchange<J> {
    /// `waits` is present for a command that may wait for ever.
    #[inline]
    pub fn new(job: J, host: &impl Host, waits: Option<Waits>) -> Self {
        let blocking = waits.map(|waits| Blocking::new(waits, host.now()));
        let progress =
            Progress { routes: host.routes(), refused_since: None, blocking, caller: Caller::PRESENT };
        Self { job, progress, phase: Phase::Routing }
    }

    /// For a job whose first attempt also uses the channels to former primaries.
    pub fn without_refresh(job: J, host: &impl Host) -> Self {
        Self { phase: Phase::Sending, ..Self::new(job, host, None) }
    }

    /// Those of the last attempt.
    pub fn routes(&self) -> &Routes {
        &self.progress.routes
    }

    pub fn was_refused(&self) -> bool {
        self.progress.refused_since.is_some()
    }

    /// Whether its command may wait for ever, so that the host must step it when the [`Caller`] changes.
    pub fn is_blocking(&self) -> bool {
        self.progress.blocking.is_some()
    }

    /// Goes on as far as it can without waiting.
    #[inline]
    pub fn step<H: Host>(&mut self, channels: &mut Channels<H>, caller: Caller) -> Result<Step, Halt>
    where
        J: Job<H>,
    {
        let progress = &mut self.progress;
        progress.caller = caller;
        loop {
            self.phase = match &mut self.phase {
                Phase::Routing => {
                    Move::begin(channels, &progress.routes).map_or(Phase::Sending, Phase::Moving)
                }
                Phase::Moving(state) => {
                    state.step(channels, &progress.routes)?;
                    Phase::Sending
                }
                Phase::Sending => {
                    self.job.send(channels, progress);
                    Phase::Receiving
                }
                Phase::Receiving => match self.job.receive(channels, progress)? {
                    Next::Step(step) => return Ok(step),
                    Next::Repeat => {
                        progress.routes = channels.host.routes();
                        Phase::Routing
                    }
                    Next::BackOff => {
                        channels.host.notify(Event::Count(Counter::Retries));
                        let now = channels.host.now();
                        Phase::Waiting(retry_time(now, progress.refused_since.unwrap_or(now)))
                    }
                },
                Phase::Waiting(until) => {
                    let routes = channels.host.routes();
                    if Rc::ptr_eq(&routes, &progress.routes) && channels.host.now() < *until {
                        return Err(Halt::Until(*until));
                    }
                    if progress.is_abandoned(channels.has_met_failure) {
                        return Err(Halt::Disconnect);
                    }
                    progress.routes = routes;
                    Phase::Routing
                }
            };
        }
    }
}

pub(super) fn retry_time(now: Time, waiting_since: Time) -> Time {
    now.after(now.since(waiting_since).clamp(RETRY_DELAY.start, RETRY_DELAY.end))
}

impl Progress {
    /// Notes a refusal. Returns whether requests have been refused for the whole timeout.
    pub(super) fn has_timed_out(&mut self, host: &impl Host) -> bool {
        let now = host.now();
        now.since(*self.refused_since.get_or_insert(now)) >= host.policy().timeout_ms
    }

    fn is_abandoned(&self, has_met_failure: bool) -> bool {
        // A client that has left during an outage may repeat the request on another connection.
        (self.caller.input != Input::Open && has_met_failure)
            || self.blocking.as_ref().is_some_and(|blocking| blocking.is_abandoned(self.caller))
    }

    /// Precedes each request of an attempt.
    #[inline]
    pub(super) fn resume_on<H: Host>(&mut self, channels: &mut Channels<H>, index: usize) {
        if let Some(blocking) = &mut self.blocking {
            blocking.resume_on(channels, index, &self.routes, self.refused_since.is_some());
        }
    }

    /// The outcome of the job's next request on a channel.
    #[inline]
    pub(super) fn receive<H: Host>(
        &mut self,
        channels: &mut Channels<H>,
        index: usize,
    ) -> Result<Outcome, Halt> {
        let Some(blocking) = &mut self.blocking else { return channels.receive(index) };
        blocking.cancel_if_due(&channels.open[index], self.caller);
        loop {
            match channels.open[index].next(&mut channels.host, &mut channels.kept) {
                Ok(Received::Outcome(outcome)) => {
                    blocking.note_outcome();
                    channels.has_met_failure |= channels.open[index].has_ended();
                    return Ok(outcome);
                }
                Ok(Received::Suspended(waiter)) => {
                    blocking.suspend(waiter);
                    // The command was accepted, so the timeout starts over.
                    self.refused_since = None;
                    channels.note_answer(index);
                }
                Ok(Received::Resumed) => {
                    blocking.attach(&mut channels.host);
                    channels.note_answer(index);
                }
                Err(halt) => {
                    channels.relay_pushes();
                    return Err(halt);
                }
            }
        }
    }
}

/// Has the channels follow the topology.
pub enum Barrier {
    /// It does no more than that.
    Refresh,
    /// It also waits until the primaries that answer have applied the client's subscriptions, and their earlier messages have arrived.
    Sync,
}

impl<H: Host> Job<H> for Barrier {
    fn send(&mut self, channels: &mut Channels<H>, _: &mut Progress) {
        if let Self::Sync = self {
            let check = Control::Check(None).encode();
            for index in 0..channels.open.len() {
                if !channels.leads_to_lost_shard(index) {
                    channels.open[index].send(&check, 1);
                }
            }
        }
    }

    fn receive(&mut self, channels: &mut Channels<H>, _: &mut Progress) -> Result<Next, Halt> {
        for index in 0..channels.open.len() {
            if channels.open[index].outstanding > 0 {
                channels.receive(index)?;
            }
        }
        Ok(Next::Step(Step::Done))
    }
}
