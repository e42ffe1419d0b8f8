//! The options of the Sentinel, proxy and Memcached ports.

use std::time::Duration;

use nuthatch_cluster::forwarding::entry::PipelineOrder;

use super::declare::milliseconds;
use super::{Kind, PORT, works};
use crate::{ConfigError, Settings};

settings! {
    /// The options of the Sentinel port.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct SentinelSettings {
        /// Port on which a cluster node answers Sentinel clients. 0: none.
        pub port: u16 = works("sentinel-port", PORT, "0").only_restart();
        /// Sentinel port for TLS. Needs `tls-port`. 0: none.
        pub tls_port: u16 = works("tls-sentinel-port", PORT, "0").only_restart();
        /// Advertised Sentinel port. 0: `sentinel-port`.
        pub announce_port: u16 = works("sentinel-announce-port", PORT, "0");
        /// Advertised Sentinel port for TLS. 0: `tls-sentinel-port`.
        pub announce_tls_port: u16 = works("sentinel-announce-tls-port", PORT, "0");
        /// The name that Sentinel clients ask for. Use the same one on every node.
        pub master_name: String = works("sentinel-master-name", Kind::Label, "mymaster").only_restart();
        /// With `no`, clients of the Sentinel port can find nodes and subscribe to events without logging in.
        pub require_auth: bool = works("sentinel-require-auth", Kind::Bool, "yes");
    }
}

settings! {
    /// The options of the proxy port.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ProxySettings {
        /// Port on which a cluster node acts as a standalone primary and forwards requests. 0: none.
        pub port: u16 = works("proxy-port", PORT, "0").only_restart();
        /// Proxy port for TLS. Needs `tls-port`. 0: none.
        pub tls_port: u16 = works("tls-proxy-port", PORT, "0").only_restart();
        /// Run a proxy port beside an application, without data, vote or files. Needs `join`. Implies `cluster-enabled
        /// yes`, and `io-threads 1` unless that is set.
        pub only: bool = works("proxy-only", Kind::Bool, "no").only_restart();
        /// Milliseconds that the proxy port holds a request while no node can serve it.
        pub timeout: Duration = works("proxy-timeout", Kind::Integer(1, 3_600_000), "5000") => milliseconds;
        /// Milliseconds that a stopping node keeps its proxy port open after its readiness probe has begun to fail. Set
        /// it to the time that the load balancer needs to notice.
        pub drain_delay: Duration = works("proxy-drain-delay", Kind::Integer(0, 3_600_000), "0") => milliseconds;
        /// The address of the load balancer in front of the proxy ports. With it, a stopping node sends `MOVING`, so
        /// that redis-py reconnects early.
        pub balancer: String = works("proxy-balancer", Kind::Endpoint, "");
        /// The same for clients of `tls-proxy-port`.
        pub tls_balancer: String = works("tls-proxy-balancer", Kind::Endpoint, "");
        /// Send an `insync` write once more if it was lost with a failed primary. Turn it off if a command crashes the
        /// server.
        pub resends: bool = works("proxy-resend", Kind::Bool, "yes");
        /// What a proxy client gets if a write's outcome is unknown. `error`: the reply `UNCERTAIN`. `close`: its
        /// connection is closed.
        pub closes_if_uncertain: bool = works("proxy-uncertain", Kind::Word(&["error", "close"]), "error")
            => |word| word == "close";
        /// Which pipelined requests of a proxy client run in order. `writes`: all, except that neighbouring reads run
        /// concurrently. `slot`: those of each slot, which is faster. `strict`: all. The Memcached port takes `writes` for `slot`.
        pub order: PipelineOrder = works("proxy-order", Kind::Word(&["writes", "slot", "strict"]), "writes").for_cache("slot")
            => pipeline_order;
        /// On the proxy port, run a cross-slot MSET, JSON.MSET or transaction without WATCH slot by slot. It is
 /// then not atomic.
        pub split_transactions: bool = works("proxy-split-transactions", Kind::Bool, "no");
    }
}

fn pipeline_order(word: &str) -> PipelineOrder {
    match word {
        "slot" => PipelineOrder::Slot,
        "strict" => PipelineOrder::Strict,
        _ => PipelineOrder::Writes,
    }
}

settings! {
    /// The options of the Memcached port.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct MemcachedSettings {
        /// Port for Memcached clients. A cluster node forwards their requests. 0: none.
        pub port: u16 = works("memcached-port", PORT, "0").only_restart();
        /// Memcached port for TLS. Needs `tls-port`. 0: none.
        pub tls_port: u16 = works("tls-memcached-port", PORT, "0").only_restart();
        /// The user of Memcached clients that do not log in. They get its permissions without its password. Not set:
        /// that of the cluster's members. Empty: the default user, if it needs no password.
        pub user: String = works("memcached-user", Kind::Label, "").only_restart().matters_if_given();
        /// The largest value that a Memcached client may store.
        pub max_item_size: usize = works("memcached-max-item-size", Kind::MemoryWithin(1024, 1 << 29), "1048576");
        /// Milliseconds for which a shard may lack a primary before Memcached reads of its keys are misses. Writes wait
        /// for `proxy-timeout`.
        pub read_timeout: Duration = works("memcached-read-timeout", Kind::Integer(0, 3_600_000), "1000")
            => milliseconds;
    }
}

impl MemcachedSettings {
    /// Whether either port is set.
    pub fn is_enabled(&self) -> bool {
        self.port != 0 || self.tls_port != 0
    }
}

impl Settings {
    /// The ports whose requests a cluster node forwards; 0 for each that is not set.
    pub fn forwarding_ports(&self) -> [u16; 4] {
        [self.proxy.port, self.proxy.tls_port, self.memcached.port, self.memcached.tls_port]
    }

    /// The Sentinel, proxy and Memcached ports that are set: the option, the port, and whether it is for TLS.
    pub fn ports(&self) -> impl Iterator<Item = (&'static str, u16, bool)> + use<> {
        let ports = [
            (option!("sentinel-port").name, self.sentinel.port, false),
            (option!("tls-sentinel-port").name, self.sentinel.tls_port, true),
            (option!("proxy-port").name, self.proxy.port, false),
            (option!("tls-proxy-port").name, self.proxy.tls_port, true),
            (option!("memcached-port").name, self.memcached.port, false),
            (option!("tls-memcached-port").name, self.memcached.tls_port, true),
        ];
        ports.into_iter().filter(|&(_, port, _)| port != 0)
    }

    fn check_proxy_only(&self) -> Result<(), ConfigError> {
        let reason = match () {
            () if !self.proxy.only => return Ok(()),
            () if self.cluster.join.is_empty() => "requires join, with the addresses of some members",
            () if self.forwarding_ports() == [0; 4] => {
                "requires proxy-port or tls-proxy-port, or a Memcached port"
            }
            () if self.cluster.witness => "a witness votes and a proxy-only node does not; choose one",
            () => return Ok(()),
        };
        option!("proxy-only").conflict(reason)
    }

    pub(crate) fn check_listeners(&self) -> Result<(), ConfigError> {
        self.check_proxy_only()?;
        // Events separate their words by spaces, and INFO its fields by commas.
        let master = &self.sentinel.master_name;
        if master.is_empty() || master.contains(|c: char| c.is_whitespace() || ",=".contains(c)) {
            return option!("sentinel-master-name").conflict("expected a name without spaces, commas or '='");
        }
        let conflict = |name, reason: &str| Err(ConfigError::Conflict { name, reason: reason.to_owned() });
        let mut taken = vec![("port", self.port), ("tls-port", self.tls.port)];
        if self.cluster.enabled {
            taken.push(("cluster-port", self.cluster.port));
        }
        for (name, port, is_tls) in self.ports() {
            if !self.cluster.enabled && !name.ends_with("memcached-port") {
                return conflict(name, "requires cluster-enabled yes");
            }
            if is_tls && self.tls.port == 0 {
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
