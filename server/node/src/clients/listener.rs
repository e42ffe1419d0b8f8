//! How a client has reached this node.

use std::sync::atomic::Ordering;

use super::{Client, IDLE, KILLED, PUSHED};
use crate::transport::direct::LinkId;
use crate::transport::mux::{Candidate, Recipient};

/// The kind of port that a client connected to. It sets the connection's mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListenerKind {
    Data,
    Sentinel,
    Proxy,
    /// The Memcached port of a standalone server.
    Memcached,
    /// That of a cluster node, which forwards as the proxy port does.
    MemcachedProxy,
}

impl ListenerKind {
    /// Whether commands on data run through channels.
    #[inline]
    pub(crate) fn forwards(self) -> bool {
        matches!(self, Self::Proxy | Self::MemcachedProxy)
    }

    pub(crate) fn is_memcached(self) -> bool {
        matches!(self, Self::Memcached | Self::MemcachedProxy)
    }
}

/// The client of a proxy port that a channel stands for.
#[derive(Debug)]
pub(crate) struct Forwarded {
    pub(crate) link: LinkId,
    /// Its ID at its entry node.
    pub(crate) client: u64,
    /// None if that is this node.
    pub(crate) recipient: Option<Recipient>,
}

pub(super) struct LinkSubscriber<'a> {
    client: &'a Client,
    recipient: &'a Recipient,
}

impl Candidate for LinkSubscriber<'_> {
    fn recipient(&self) -> &Recipient {
        self.recipient
    }

    fn is_idle(&self) -> bool {
        self.client.signals.load(Ordering::Acquire) & (IDLE | PUSHED | KILLED) == IDLE
    }

    fn send_alone(&self, message: &[u8]) {
        self.client.push_common_array(message);
    }
}

impl Client {
    /// Whether it is connected to a port of this node that forwards, so that its commands on data run through channels.
    pub(crate) fn is_proxied(&self) -> bool {
        self.listener.forwards() && self.forwarded.is_none()
    }

    /// The ID that the application knows: for a channel, that of its client.
    pub(crate) fn public_id(&self) -> u64 {
        self.forwarded.as_ref().map_or(self.id, |forwarded| forwarded.client)
    }

    /// Like [`Self::report`], for a forwarded request, which outlasts its batch.
    pub(crate) fn report_forwarded(&self, db: usize, last_command: u16) {
        self.db.store(db, Ordering::Relaxed);
        self.last_command.store(last_command, Ordering::Relaxed);
    }

    /// Whether it is the channel of a client of this node, which must not be counted twice.
    pub(crate) fn is_loopback(&self) -> bool {
        self.forwarded.as_ref().is_some_and(|forwarded| forwarded.recipient.is_none())
    }

    /// Sets whether the channel waits for requests and its link has taken all its output.
    pub(crate) fn set_idle(&self, is_idle: bool) {
        if is_idle {
            self.signals.fetch_or(IDLE, Ordering::AcqRel);
        } else {
            self.signals.fetch_and(!IDLE, Ordering::AcqRel);
            if let Some(recipient) = self.recipient() {
                recipient.await_multicast();
            }
        }
    }

    fn recipient(&self) -> Option<&Recipient> {
        self.forwarded.as_ref()?.recipient.as_ref()
    }

    /// Present if the channel is on a link that takes multicast messages.
    #[inline]
    pub(super) fn as_candidate(&self) -> Option<LinkSubscriber<'_>> {
        let recipient = self.recipient().filter(|recipient| recipient.has_capacity())?;
        Some(LinkSubscriber { client: self, recipient }).filter(Candidate::is_idle)
    }

    /// Whether a client of another node has redirected its invalidations to this one.
    #[inline]
    pub(crate) fn is_invalidation_target(&self) -> bool {
        self.is_invalidation_target.load(Ordering::Relaxed)
    }

    pub(crate) fn set_invalidation_target(&self) {
        if !self.is_invalidation_target.swap(true, Ordering::Relaxed) {
            self.wake();
        }
    }
}
