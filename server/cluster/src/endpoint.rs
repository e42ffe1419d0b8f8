//! How nodes are named to clients in redirections, `CLUSTER SLOTS` and `CLUSTER SHARDS`.

use crate::topology::Address;

/// The values of `cluster-preferred-endpoint-type`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum EndpointType {
    /// The announced IP address.
    #[default]
    Ip,
    /// The announced host name, or `?` for a node without one.
    Hostname,
    /// No host: the client keeps the host it connected to and changes only the port.
    Unknown,
}

impl EndpointType {
    /// The host that clients are given for `address`.
    pub fn host(self, address: &Address) -> Option<&str> {
        match self {
            Self::Ip => Some(&address.host),
            Self::Hostname if address.hostname.is_empty() => Some("?"),
            Self::Hostname => Some(&address.hostname),
            Self::Unknown => None,
        }
    }
}
