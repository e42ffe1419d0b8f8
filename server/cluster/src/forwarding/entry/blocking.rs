//! A forwarded request that may wait for ever: a blocking command, `WAIT` or `WAITAOF`.
//!
//! Only the owner knows whether a pop has taken an element. So when the client or this node leaves, the entry node asks the owner
//! to cancel the wait, and reads on: the owner then either replies or closes the channel.

use nuthatch_proto::ids::Epoch;

use super::{Channel, Channels, Event, Host, Pipe, Routes};
use crate::forwarding::annotation::Waiter;
use crate::forwarding::control::{CANCEL, Control, FINISH};
use crate::replication::timing::Time;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Waits {
    ForKeys,
    ForReplicas,
}

/// Whether the client and this node still want the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller {
    pub input: Input,
    pub drain: Drain,
}

impl Caller {
    pub const PRESENT: Self = Self { input: Input::Open, drain: Drain::No };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    Open,
    /// The client has closed its sending side, and may still read.
    HalfClosed,
    /// It has waited for a reply, and then closed the connection.
    TimedOut,
}

/// How far the node's shutdown is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Drain {
    No,
    Begun,
    Overdue,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cancellation {
    Possible,
    Sent,
}

pub(super) struct Blocking {
    waits: Waits,
    since: Time,
    /// When it was last sent.
    pub(super) sent: Time,
    /// From the last owner at which it was blocked.
    waiter: Option<Waiter>,
    cancellation: Cancellation,
    /// The epoch of the primary that it was last sent to, in the single layout.
    epoch: Option<Epoch>,
}

impl Blocking {
    pub(super) fn new(waits: Waits, now: Time) -> Self {
        Self { waits, since: now, sent: now, waiter: None, cancellation: Cancellation::Possible, epoch: None }
    }

    pub(super) fn was_blocked(&self) -> bool {
        self.waiter.is_some()
    }

    pub(super) fn suspend(&mut self, waiter: Waiter) {
        self.waiter = Some(waiter);
    }

    pub(super) fn resume_on<H: Host>(
        &mut self,
        channels: &mut Channels<H>,
        index: usize,
        routes: &Routes,
        is_retry: bool,
    ) {
        self.cancellation = Cancellation::Possible;
        self.epoch = routes.sole_primary.filter(|_| self.waits == Waits::ForKeys).map(|(_, epoch)| epoch);
        self.sent = channels.host.now();
        if is_retry {
            let blocked = self.waiter.as_ref().map(|waiter| (waiter.rank, waiter.stream_ids.as_args()));
            let resume = Control::Resume { waited_ms: self.sent.since(self.since), blocked };
            channels.open[index].pipe.write(&resume.encode());
        }
        // A command that was blocked keeps the new primary waiting until it is blocked there.
        if !self.was_blocked() {
            self.attach(&mut channels.host);
        }
    }

    pub(super) fn attach(&self, host: &mut impl Host) {
        host.notify(Event::Waiter(self.epoch));
    }

    fn must_end(&self, caller: Caller) -> bool {
        caller.input != Input::Open
            || caller.drain == Drain::Overdue
            || (self.waits == Waits::ForKeys && caller.drain == Drain::Begun)
    }

    pub(super) fn cancel_if_due<H: Host>(&mut self, channel: &Channel<H>, caller: Caller) {
        if self.cancellation == Cancellation::Possible && self.must_end(caller) {
            channel.pipe.write(if caller.input == Input::HalfClosed { FINISH } else { CANCEL });
            self.cancellation = Cancellation::Sent;
        }
    }

    /// `WAIT` goes to several channels, and each is cancelled by itself.
    pub(super) fn note_outcome(&mut self) {
        if self.cancellation == Cancellation::Sent {
            self.cancellation = Cancellation::Possible;
        }
    }

    /// Whether a command that was refused is not sent again.
    pub(super) fn is_abandoned(&self, caller: Caller) -> bool {
        caller.input == Input::TimedOut || (self.was_blocked() && self.must_end(caller))
    }
}
