//! Options that only other versions of Redis (6.2 to 8.10) or Valkey (up to 9.1) have. They are accepted without effect, so
//! that those servers' configuration files start a node.
//!
//! Values are checked by type only. An option that gains an effect moves to the table of its subject.

use super::{INT, Kind, OptionSpec, PORT, kept};

const BOOL: Kind = Kind::Bool;
const NUMBER: Kind = Kind::Integer(-1, i64::MAX as u64);
const MEMORY: Kind = Kind::Memory(0);
const TEXT: Kind = Kind::Text;

pub(super) const OPTIONS: &[OptionSpec] = &[
    // Redis 7.4 to 8.8. Valkey has some of them too.
    kept("aof-load-corrupt-tail-max-size", NUMBER, "0"),
    kept("aof-rewrite-cpulist", TEXT, ""),
    kept("array-slice-size", NUMBER, "4096"),
    kept("array-sparse-kmax", NUMBER, "10"),
    kept("array-sparse-kmin", NUMBER, "5"),
    kept("bgsave-cpulist", TEXT, ""),
    kept("bio-cpulist", TEXT, ""),
    kept("cluster-compatibility-sample-ratio", NUMBER, "0"),
    kept("cluster-ping-interval", NUMBER, "0").hidden(),
    kept("cluster-slot-migration-handoff-max-lag-bytes", MEMORY, "1048576"),
    kept("cluster-slot-migration-max-archived-tasks", NUMBER, "32").hidden(),
    kept("cluster-slot-migration-sync-buffer-drain-timeout", NUMBER, "60000").hidden(),
    kept("cluster-slot-migration-write-pause-timeout", NUMBER, "10000"),
    kept("key-memory-histograms", BOOL, "no"),
    kept("lazyexpire-nested-arbitrary-keys", BOOL, "yes").hidden(),
    kept("lookahead", NUMBER, "16"),
    kept("max-new-connections-per-cycle", NUMBER, "10"),
    kept("max-new-tls-connections-per-cycle", NUMBER, "1"),
    kept("prefetch-batch-max-size", NUMBER, "16").hidden(),
    kept("repl-rdb-channel", BOOL, "yes").hidden(),
    kept("replica-full-sync-buffer-limit", MEMORY, "0"),
    kept("server-cpulist", TEXT, ""),
    kept("slowlog-entry-max-argc", NUMBER, "32"),
    kept("slowlog-entry-max-string-len", NUMBER, "128"),
    kept("vset-force-single-threaded-execution", BOOL, "no"),
    // Redis 8.10.
    kept("backup-sealed-ttl", NUMBER, "0"),
    kept("backupdirname", TEXT, "backupdir"),
    kept("hash-max-template-entries", NUMBER, "0"),
    kept("hash-min-template-entries", NUMBER, "0"),
    kept("hash-rdb-load-max-template-entries", NUMBER, "0"),
    kept("hash-rdb-load-min-template-entries", NUMBER, "0"),
    kept("hash-rdb-load-template-disassembly-threshold", NUMBER, "0"),
    kept("preload-file", TEXT, ""),
    kept("repl-compression", TEXT, "0").hidden(),
    kept("repl-compression-max-latency", NUMBER, "100").hidden(),
    kept("tls-expected-peer-name", TEXT, ""),
    // Valkey.
    kept("cluster-announce-client-ipv4", TEXT, ""),
    kept("cluster-announce-client-ipv6", TEXT, ""),
    kept("cluster-announce-client-port", PORT, "0"),
    kept("cluster-announce-client-tls-port", PORT, "0"),
    kept("cluster-blacklist-ttl", NUMBER, "60"),
    kept("cluster-config-save-behavior", Kind::Word(&["sync", "best-effort"]), "sync"),
    kept("cluster-manual-failover-timeout", NUMBER, "5000"),
    kept("cluster-message-gossip-perc", NUMBER, "10").hidden(),
    kept("cluster-slot-migration-log-max-len", NUMBER, "1000"),
    kept("debug-context", TEXT, "").hidden(),
    kept("dual-channel-replication-enabled", BOOL, "no"),
    kept("enable-debug-assert", BOOL, "no").hidden(),
    kept("extended-redis-compatibility", BOOL, "no"),
    kept("hash-seed", TEXT, ""),
    kept("import-mode", BOOL, "no"),
    kept("io-threads-always-active", BOOL, "no").hidden(),
    kept("log-timestamp-format", Kind::Word(&["legacy", "iso8601", "milliseconds"]), "legacy"),
    kept("min-io-threads-avoid-copy-reply", NUMBER, "7").hidden(),
    kept("min-string-size-avoid-copy-reply", MEMORY, "16384").hidden(),
    kept("min-string-size-avoid-copy-reply-threaded", MEMORY, "65536").hidden(),
    kept("mptcp", BOOL, "no"),
    kept("rdb-version-check", Kind::Word(&["strict", "relaxed"]), "strict"),
    kept("rdma-bind", TEXT, ""),
    kept("rdma-completion-vector", NUMBER, "-1"),
    kept("rdma-port", PORT, "0"),
    kept("rdma-rx-size", NUMBER, "1048576"),
    kept("repl-mptcp", BOOL, "no"),
    kept("slot-migration-max-failover-repl-bytes", TEXT, "0"),
    kept("tls-auto-reload-interval", NUMBER, "0"),
    kept("unixsocketgroup", TEXT, ""),
    // Removed from current versions.
    kept("gopher-enabled", BOOL, "no").hidden(),
    kept("lua-replicate-commands", BOOL, "yes").hidden(),
    kept("events-per-io-thread", INT, "2").hidden(),
    kept("list-max-ziplist-entries", INT, "512").hidden(),
    kept("list-max-ziplist-value", INT, "64").hidden(),
];
