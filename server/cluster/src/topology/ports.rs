//! Each member's Sentinel and proxy ports.

use std::num::NonZeroU16;

use nuthatch_proto::ids::NodeId;

use super::Topology;
use crate::topology::{Property, TopologyChange, property};

/// One field of [`Ports`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortKind {
    /// The Sentinel port.
    Sentinel,
    /// The Sentinel port for TLS.
    TlsSentinel,
    /// The proxy port.
    Proxy,
    /// The proxy port for TLS.
    TlsProxy,
}

impl PortKind {
    pub(super) const ALL: [Self; 4] = [Self::Sentinel, Self::TlsSentinel, Self::Proxy, Self::TlsProxy];
}

/// The ports on which a member serves clients without cluster support.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    /// Its Sentinel port.
    pub sentinel: Option<NonZeroU16>,
    /// Its Sentinel port for TLS.
    pub tls_sentinel: Option<NonZeroU16>,
    /// Its proxy port.
    pub proxy: Option<NonZeroU16>,
    /// Its proxy port for TLS.
    pub tls_proxy: Option<NonZeroU16>,
}

impl TopologyChange {
    /// The changes that publish these as the member's ports; none if the topology has them already.
    pub fn publish_ports(topology: &Topology, node: NodeId, ports: Ports) -> Vec<Self> {
        PortKind::ALL
            .into_iter()
            .zip([ports.sentinel, ports.tls_sentinel, ports.proxy, ports.tls_proxy])
            .map(|(kind, port)| Property::Port(node, kind, port))
            .filter(|port| !property::is_stored(topology, port))
            .map(Self::Set)
            .collect()
    }
}

impl Topology {
    /// The ports that a member has published.
    pub fn ports(&self, node: NodeId) -> Ports {
        let [sentinel, tls_sentinel, proxy, tls_proxy] =
            PortKind::ALL.map(|kind| property::port(self, node, kind));
        Ports { sentinel, tls_sentinel, proxy, tls_proxy }
    }
}
