//! Keeps the channels of a client that only listens in step with the topology.

use std::task::Context;
use std::time::Duration;

use super::Channels;
use super::links::Wakeup;

/// How soon such a client replaces a lost channel.
const REOPEN_DELAY: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Idle {
    state: State,
    /// Completes at the next change of the topology, or when a repair is due.
    wakeup: Option<Wakeup>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    Current,
    /// A channel has failed, and is replaced after [`REOPEN_DELAY`].
    Failed,
    /// The channels need a refresh.
    Stale,
}

impl Idle {
    pub(super) fn is_stale(&self) -> bool {
        self.state == State::Stale
    }

    pub(super) fn note_refresh(&mut self) {
        if self.is_stale() {
            self.state = State::Current;
        }
    }

    /// Relays the pushes, and interrupts the client's wait for requests once the channels are stale.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, channels: &mut Channels) {
        channels.relay_pushes();
        if !channels.follows_topology() {
            return;
        }
        let links = &channels.host.links;
        if self.state == State::Current && self.wakeup.is_some() && channels.needs_repair() {
            self.state = State::Failed;
            self.wakeup = Some(links.next_topology(REOPEN_DELAY));
        }
        if !self.is_stale() && self.wakeup.as_mut().is_none_or(|wakeup| wakeup.as_mut().poll(cx).is_ready()) {
            self.state = State::Stale;
            self.wakeup = Some(links.next_topology(Duration::MAX));
        }
        if self.is_stale() {
            channels.host.client.interrupt();
        }
    }
}
