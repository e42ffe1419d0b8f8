//! The options of the Sentinel, proxy and Memcached ports.

use super::{Kind, OptionSpec, PORT, works};

/// The rows.
#[rustfmt::skip]
pub(super) static OPTIONS: &[OptionSpec] = &[
    works("sentinel-port", PORT, "0", "Port on which a cluster node answers Sentinel clients. 0: none.").only_restart(),
    works("tls-sentinel-port", PORT, "0", "Sentinel port for TLS. Needs `tls-port`. 0: none.").only_restart(),
    works("sentinel-announce-port", PORT, "0", "Advertised Sentinel port. 0: `sentinel-port`."),
    works("sentinel-announce-tls-port", PORT, "0", "Advertised Sentinel port for TLS. 0: `tls-sentinel-port`."),
    works("sentinel-master-name", Kind::Label, "mymaster", "The name that Sentinel clients ask for. Use the same one on every node.").only_restart(),
    works("sentinel-require-auth", Kind::Bool, "yes", "With `no`, clients of the Sentinel port can find nodes and subscribe to events without logging in."),
    works("proxy-port", PORT, "0", "Port on which a cluster node acts as a standalone primary and forwards requests. 0: none.").only_restart(),
    works("tls-proxy-port", PORT, "0", "Proxy port for TLS. Needs `tls-port`. 0: none.").only_restart(),
    works("proxy-only", Kind::Bool, "no", "Run a proxy port beside an application, without data, vote or files. Needs `join`. Implies `cluster-enabled yes`, and `io-threads 1` unless that is set.").only_restart(),
    works("proxy-timeout", Kind::Integer(1, 3_600_000), "5000", "Milliseconds that the proxy port holds a request while no node can serve it."),
    works("proxy-drain-delay", Kind::Integer(0, 3_600_000), "0", "Milliseconds that a stopping node keeps its proxy port open after its readiness probe has begun to fail. Set it to the time that the load balancer needs to notice."),
    works("proxy-balancer", Kind::Endpoint, "", "The address of the load balancer in front of the proxy ports. With it, a stopping node sends `MOVING`, so that redis-py reconnects early."),
    works("tls-proxy-balancer", Kind::Endpoint, "", "The same for clients of `tls-proxy-port`."),
    works("proxy-resend", Kind::Bool, "yes", "Send an `insync` write once more if it was lost with a failed primary. Turn it off if a command crashes the server."),
    works("proxy-uncertain", Kind::Word(&["error", "close"]), "error", "What a proxy client gets if a write's outcome is unknown. `error`: the reply `UNCERTAIN`. `close`: its connection is closed."),
    works("proxy-order", Kind::Word(&["slot", "strict"]), "slot", "Which pipelined requests of a proxy client run in order. `slot`: those of each slot. `strict`: all."),
    works("proxy-split-transactions", Kind::Bool, "no", "On the proxy port, run a cross-slot transaction without WATCH slot by slot. It is then not atomic."),
    works("memcached-port", PORT, "0", "Port for Memcached clients. A cluster node forwards their requests. 0: none.").only_restart(),
    works("tls-memcached-port", PORT, "0", "Memcached port for TLS. Needs `tls-port`. 0: none.").only_restart(),
    works("memcached-user", Kind::Label, "", "The user of Memcached clients that do not log in. They get its permissions without its password. Not set: that of the cluster's members. Empty: the default user, if it needs no password.").only_restart(),
    works("memcached-max-item-size", Kind::MemoryWithin(1024, 1 << 29), "1048576", "The largest value that a Memcached client may store."),
    works("memcached-read-timeout", Kind::Integer(0, 3_600_000), "1000", "Milliseconds for which a shard may lack a primary before Memcached reads of its keys are misses. Writes wait for `proxy-timeout`."),
];
