//! The typed form of the options of the Sentinel, proxy and Memcached ports.

use std::time::Duration;

use crate::error::ConfigError;
use crate::options;
use crate::service::ServiceSettings;
use crate::values::Values;

/// Each port's option, and whether it is for TLS.
const PORTS: [(&str, bool); 6] = [
    ("sentinel-port", false),
    ("tls-sentinel-port", true),
    ("proxy-port", false),
    ("tls-proxy-port", true),
    ("memcached-port", false),
    ("tls-memcached-port", true),
];

/// The options of the Sentinel port, except for the text `sentinel-master-name`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SentinelSettings {
    /// `sentinel-port`; 0 for none.
    pub port: u16,
    /// `tls-sentinel-port`; 0 for none.
    pub tls_port: u16,
    /// `sentinel-announce-port`.
    pub announce_port: u16,
    /// `sentinel-announce-tls-port`.
    pub announce_tls_port: u16,
    /// `sentinel-require-auth`.
    pub require_auth: bool,
}

/// The options of the proxy port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProxySettings {
    /// `proxy-port`; 0 for none.
    pub port: u16,
    /// `tls-proxy-port`; 0 for none.
    pub tls_port: u16,
    /// `proxy-timeout`.
    pub timeout: Duration,
    /// Whether `proxy-order` is `strict`.
    pub strict_order: bool,
    /// `proxy-split-transactions`.
    pub split_transactions: bool,
    /// `proxy-only`.
    pub only: bool,
    /// `proxy-resend`.
    pub resends: bool,
    /// `proxy-uncertain close`.
    pub closes_if_uncertain: bool,
}

/// The options of the Memcached port, except for the text `memcached-user`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemcachedSettings {
    /// `memcached-port`; 0 for none.
    pub port: u16,
    /// `tls-memcached-port`; 0 for none.
    pub tls_port: u16,
    /// `memcached-max-item-size`.
    pub max_item_size: usize,
    /// `memcached-read-timeout`.
    pub read_timeout: Duration,
}

impl MemcachedSettings {
    /// Whether either port is set.
    pub fn is_enabled(&self) -> bool {
        self.port != 0 || self.tls_port != 0
    }
}

impl ServiceSettings {
    /// The ports whose requests a cluster node forwards; 0 for each that is not set.
    pub fn forwarding_ports(&self) -> [u16; 4] {
        [self.proxy.port, self.proxy.tls_port, self.memcached.port, self.memcached.tls_port]
    }

    /// The Sentinel, proxy and Memcached ports that are set: the option, the port, and whether it is for TLS.
    pub fn ports(&self) -> impl Iterator<Item = (&'static str, u16, bool)> + use<> {
        let ports = [
            self.sentinel.port,
            self.sentinel.tls_port,
            self.proxy.port,
            self.proxy.tls_port,
            self.memcached.port,
            self.memcached.tls_port,
        ];
        PORTS
            .into_iter()
            .zip(ports)
            .filter(|&(_, port)| port != 0)
            .map(|((name, tls), port)| (name, port, tls))
    }
}

impl Values {
    pub(crate) fn sentinel(&self) -> SentinelSettings {
        SentinelSettings {
            port: self.number("sentinel-port"),
            tls_port: self.number("tls-sentinel-port"),
            announce_port: self.number("sentinel-announce-port"),
            announce_tls_port: self.number("sentinel-announce-tls-port"),
            require_auth: self.yes("sentinel-require-auth"),
        }
    }

    pub(crate) fn proxy(&self) -> ProxySettings {
        ProxySettings {
            port: self.number("proxy-port"),
            tls_port: self.number("tls-proxy-port"),
            timeout: Duration::from_millis(self.number("proxy-timeout")),
            only: self.yes("proxy-only"),
            resends: self.yes("proxy-resend"),
            closes_if_uncertain: self.text("proxy-uncertain") == "close",
            strict_order: self.text("proxy-order") == "strict",
            split_transactions: self.yes("proxy-split-transactions"),
        }
    }

    pub(crate) fn memcached(&self) -> MemcachedSettings {
        MemcachedSettings {
            port: self.number("memcached-port"),
            tls_port: self.number("tls-memcached-port"),
            max_item_size: self.number("memcached-max-item-size"),
            read_timeout: Duration::from_millis(self.number("memcached-read-timeout")),
        }
    }

    /// Gives a proxy-only node its own defaults. It has `databases` in either layout, because it learns the layout later.
    pub(crate) fn apply_proxy_only_defaults(&mut self) {
        if !self.yes("proxy-only") {
            return;
        }
        let databases = self.text("databases").to_owned();
        for (name, value) in
            [("cluster-enabled", "yes"), ("io-threads", "1"), ("cluster-databases", &databases)]
        {
            if let Some(id) = options::find(name).filter(|&id| !self.is_given(id)) {
                let _ = self.set(id, value);
            }
        }
    }

    fn check_proxy_only(&self) -> Result<(), ConfigError> {
        let proxy = self.proxy();
        let reason = match () {
            () if !proxy.only => return Ok(()),
            () if self.text("join").trim_matches([' ', ',']).is_empty() => {
                "requires join, with the addresses of some members"
            }
            () if self.service().forwarding_ports() == [0; 4] => {
                "requires proxy-port or tls-proxy-port, or a Memcached port"
            }
            () if self.yes("witness") => "a witness votes and a proxy-only node does not; choose one",
            () if (1..5).contains(&self.number::<u32>("cluster-max-version")) => {
                "requires a cluster-max-version of at least 5"
            }
            () => return Ok(()),
        };
        Err(ConfigError::Conflict { name: "proxy-only", reason: reason.to_owned() })
    }

    pub(crate) fn check_listeners(&self) -> Result<(), ConfigError> {
        self.check_proxy_only()?;
        let conflict = |name, reason: &str| Err(ConfigError::Conflict { name, reason: reason.to_owned() });
        // Events separate their words by spaces, and INFO its fields by commas.
        let master = self.text("sentinel-master-name");
        if master.is_empty() || master.contains(|c: char| c.is_whitespace() || ",=".contains(c)) {
            return conflict("sentinel-master-name", "expected a name without spaces, commas or '='");
        }
        let mut taken = vec![("port", self.number("port")), ("tls-port", self.number("tls-port"))];
        if let Some(cluster) = self.cluster().ok().filter(|cluster| cluster.enabled) {
            taken.push(("cluster-port", cluster.port));
        }
        for (name, port, is_tls) in self.service().ports() {
            if !self.yes("cluster-enabled") && !name.ends_with("memcached-port") {
                return conflict(name, "requires cluster-enabled yes");
            }
            if is_tls && self.number::<u16>("tls-port") == 0 {
                return conflict(name, "requires tls-port, whose certificates it uses");
            }
            if let Some((other, _)) = taken.iter().find(|other| other.1 == port) {
                return conflict(name, &format!("port {port} is already used by '{other}'"));
            }
            taken.push((name, port));
        }
        Ok(())
    }
}
