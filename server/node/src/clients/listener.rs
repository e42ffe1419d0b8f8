//! How a client has reached this node.

use std::sync::atomic::Ordering;

use super::Client;
use crate::transport::direct::LinkId;

/// The kind of port that a client connected to. It sets the connection's mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListenerKind {
    Data,
    Sentinel,
    Proxy,
}

/// The client of a proxy port that a channel stands for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Forwarded {
    pub(crate) link: LinkId,
    /// Its ID at its entry node.
    pub(crate) client: u64,
    /// That is this node.
    pub(crate) is_loopback: bool,
}

impl Client {
    /// Whether it is connected to this node's proxy port, so that its commands on data run through channels.
    pub(crate) fn is_proxied(&self) -> bool {
        self.listener == ListenerKind::Proxy && self.forwarded.is_none()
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
        self.forwarded.as_ref().is_some_and(|forwarded| forwarded.is_loopback)
    }
}
