//! What happens instead, for the options without effect that change durability, security, routing or failover in Redis.
//!
//! The node warns with this sentence when such an option differs from its default. All other options without effect
//! only tune or debug Redis.

/// Options, and the consequence of ignoring them.
#[rustfmt::skip]
pub(crate) static CONSEQUENCES: &[(&[&str], &str)] = &[
    // Durability.
    (&["aof-load-corrupt-tail-max-size"], "Damage to the append log other than a torn last write stops the start"),
    (&["aof-use-rdb-preamble"], "The append log starts from an RDB file, and Redis's tools cannot read it"),
    (&["no-appendfsync-on-rewrite"], "The append log is synced during rewrites too, which can delay writes on a busy disk"),
    (&["rdbchecksum"], "Snapshots always have a checksum, and one that does not match is refused"),
    (&["rdb-version-check"], "A snapshot of a later RDB version loads if all that it holds is known"),
    (&["replica-ignore-disk-write-errors"], "A replica whose disk fails keeps applying its primary's writes in memory only"),
    (&["replica-ignore-maxmemory"], "A replica never evicts, so it can exceed its maxmemory"),
    (&["propagation-error-behavior"], "A failing command from a Redis primary stops replication but not the node; see replica-skip-unsupported"),
    (&["cluster-config-save-behavior"], "A node that cannot write its cluster state exits"),
    (&["oom-score-adj", "oom-score-adj-values"], "The kernel's OOM score stays as inherited; set OOMScoreAdjust in the service manager"),
    // Security.
    (&["enable-module-command", "loadmodule"], "No module is loaded. One that the images of Redis and Valkey do not bundle stops the start"),
    (&["lua-enable-deprecated-api"], "Scripts that call getfenv, setfenv or newproxy fail"),
    (&["rdb-del-sync-files"], "Snapshots for replication pass through temporary files, which are always deleted"),
    (&["sanitize-dump-payload"], "Every RESTORE payload and snapshot is validated, for all users"),
    (&["syslog-enabled", "syslog-facility", "syslog-ident"], "Nothing is sent to syslog; the log goes to logfile or standard output"),
    (&["tls-ciphers", "tls-ciphersuites", "tls-dh-params-file", "tls-prefer-server-ciphers"], "Clients may choose any cipher suite with ECDHE and AES-GCM or ChaCha20-Poly1305, and no other. With TLS on, a list that may exclude one of those is an error"),
    (&["tls-key-file-pass", "tls-client-key-file-pass"], "An encrypted key cannot be loaded; decrypt it and restrict the file's permissions"),
    (&["tls-session-caching", "tls-session-cache-size", "tls-session-cache-timeout"], "TLS sessions are never resumed"),
    (&["tls-auto-reload-interval"], "Certificates are reloaded whenever their files change"),
    // Routing.
    (&["cluster-allow-reads-when-down"], "Reads get CLUSTERDOWN whenever writes do; see cluster-require-full-coverage"),
    (&["cluster-announce-client-ipv4", "cluster-announce-client-ipv6"], "Clients are redirected to cluster-announce-ip, or to cluster-announce-hostname if that is preferred"),
    (&["cluster-announce-client-port", "cluster-announce-client-tls-port"], "Clients are redirected to cluster-announce-port or cluster-announce-tls-port"),
    (&["cluster-config-file"], "The file is neither read nor written; cluster state is in metadata.redb, so each node needs its own dir"),
    (&["cluster-blacklist-ttl"], "A forgotten node stays out until it joins again as a blank node"),
    (&["extended-redis-compatibility"], "The node always identifies itself to clients as Redis"),
    (&["hash-seed"], "Each process orders keys differently, so a cursor starts its walk again at another node"),
    (&["mptcp", "repl-mptcp"], "Connections use plain TCP and do not survive the loss of a network path"),
    (&["rdma-bind", "rdma-port"], "The node does not listen for RDMA clients"),
    // Failover.
    (&["cluster-manual-failover-timeout"], "CLUSTER FAILOVER keeps its own fixed time limits"),
    (&["cluster-migration-barrier"], "A replica moves to a shard that lacks one only if its own has more than cluster-replicas"),
    (&["cluster-replica-validity-factor"], "Only in-sync replicas are promoted automatically; a shard without one stays down"),
    (&["cluster-slot-migration-handoff-max-lag-bytes", "cluster-slot-migration-write-pause-timeout", "slot-migration-max-failover-repl-bytes"], "The handover of migrating slots keeps its own limits on lag and pause"),
    (&["replica-announced"], "The replica is always reported as announced"),
];

/// The consequence of ignoring that option, unless it only tunes.
pub(crate) fn of(name: &str) -> Option<&'static str> {
    CONSEQUENCES.iter().find(|(names, _)| names.contains(&name)).map(|(_, consequence)| *consequence)
}

#[cfg(test)]
mod tests {
    use super::super::{Effect, OptionSpec};
    use super::*;

    #[test]
    fn only_options_without_effect_are_listed() {
        for name in CONSEQUENCES.iter().flat_map(|(names, _)| *names) {
            let spec = OptionSpec::find(name).expect(name);
            assert_eq!((spec.name, spec.effect), (*name, Effect::Kept));
        }
    }
}
