//! Where this node tells others to reach it.
//!
//! What the configuration leaves out is found out: the address that the node listens on if that is one, or else the one
//! that others see. The configuration may change while the node runs; who waits for that tells the group.

use std::sync::Arc;

use arc_swap::ArcSwap;
use nuthatch_cluster::topology::Address;
use tokio::sync::Notify;

/// The address of a node that does not know another of its own yet.
pub(crate) const LOOPBACK: &str = "127.0.0.1";

/// Clients could not read what they would be told. `Display` names the options.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot announce '{0}': 'cluster-announce-ip' and 'cluster-announce-hostname' must not \
         contain spaces, commas, '@' or '='"
)]
pub(crate) struct InvalidAnnounce(String);

/// What the configuration says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Announce {
    /// The host; without it, it is found out.
    pub host: Option<String>,
    /// The port for clients.
    pub port: u16,
    /// The port for nodes.
    pub bus_port: u16,
    /// The host name that clients are told beside it; empty is none.
    pub hostname: String,
}

impl Announce {
    /// Whether clients could read it.
    pub(crate) fn check(&self) -> Result<(), InvalidAnnounce> {
        let address = self.address(|| LOOPBACK.to_owned());
        if address.is_valid() {
            Ok(())
        } else {
            Err(InvalidAnnounce(format!("{address} {}", address.hostname)))
        }
    }

    /// The address, with that host if none is configured.
    pub(crate) fn address(&self, found: impl FnOnce() -> String) -> Address {
        Address {
            host: self.host.clone().unwrap_or_else(found),
            port: self.port,
            bus_port: self.bus_port,
            hostname: self.hostname.clone(),
        }
    }
}

/// What the configuration says now, and where the node listens.
#[derive(Debug)]
pub(crate) struct Announced {
    now: ArcSwap<Announce>,
    bound: Option<String>,
    changed: Notify,
}

impl Announced {
    /// `bound` is the one address that the node listens on, if it is one.
    pub(crate) fn new(announce: Announce, bound: Option<String>) -> Self {
        Self { now: ArcSwap::from_pointee(announce), bound, changed: Notify::new() }
    }

    /// The address, with that host if neither the configuration nor the socket says one.
    pub(crate) fn address(&self, found: impl FnOnce() -> String) -> Address {
        self.now.load().address(|| self.bound.clone().unwrap_or_else(found))
    }

    /// Whether the host is to be found out.
    pub(crate) fn is_without_host(&self) -> bool {
        self.bound.is_none() && self.now.load().host.is_none()
    }

    /// Announces something else from now on.
    pub(crate) fn change(&self, announce: Announce) {
        if **self.now.load() != announce {
            self.now.store(Arc::new(announce));
            self.changed.notify_one();
        }
    }

    /// Waits for a change that nobody has waited for yet.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}
