//! The options of Redis 7.2 that have no meaning here, or none yet: taken, kept, shown.
//!
//! A configuration made for Redis must start here, and a tool that sets one of these must not fail. So each is checked as
//! its kind says, remembered and returned; the log names those that were given a value which has no effect.
//!
//! Names, ranges and defaults are those of Redis's own table. An option that begins to work moves from here to the file
//! of what it concerns.

use super::{INT, Kind, OptionSpec, kept};

const BOOL: Kind = Kind::Bool;
const MEMORY: Kind = Kind::Memory(0);
const TEXT: Kind = Kind::Text;
const WORDS: Kind = Kind::Words;

/// The rows.
pub(super) const OPTIONS: &[OptionSpec] = &[
    kept("active-expire-effort", Kind::Integer(1, 10), "1"),
    kept("activerehashing", BOOL, "yes"),
    kept("aof-disable-auto-gc", BOOL, "no"),
    kept("aof-rewrite-incremental-fsync", BOOL, "yes"),
    kept("aof-timestamp-enabled", BOOL, "no"),
    kept("aof-use-rdb-preamble", BOOL, "yes"),
    kept("aof_rewrite_cpulist", TEXT, "").fixed(),
    kept("bgsave_cpulist", TEXT, "").fixed(),
    kept("bio_cpulist", TEXT, "").fixed(),
    kept("cluster-allow-reads-when-down", BOOL, "no"),
    kept("cluster-announce-human-nodename", TEXT, ""),
    kept("cluster-link-sendbuf-limit", MEMORY, "0"),
    kept("cluster-migration-barrier", INT, "1"),
    kept("cluster-replica-validity-factor", INT, "10").alias("cluster-slave-validity-factor"),
    kept("crash-log-enabled", BOOL, "yes"),
    kept("crash-memcheck-enabled", BOOL, "yes"),
    kept("dynamic-hz", BOOL, "yes"),
    kept("enable-module-command", Kind::Word(&["no", "yes", "local"]), "no").fixed(),
    kept("hz", Kind::Hertz, "10"),
    kept("ignore-warnings", TEXT, ""),
    kept("io-threads-do-reads", BOOL, "no"),
    kept("jemalloc-bg-thread", BOOL, "yes"),
    kept("lazyfree-lazy-eviction", BOOL, "no"),
    kept("lazyfree-lazy-expire", BOOL, "no"),
    kept("lazyfree-lazy-server-del", BOOL, "no"),
    kept("lazyfree-lazy-user-del", BOOL, "no"),
    kept("list-compress-depth", INT, "0"),
    kept("loadmodule", WORDS, "").fixed().only_in_files(),
    kept("locale-collate", TEXT, ""),
    kept("maxmemory-eviction-tenacity", Kind::Integer(0, 100), "10"),
    kept("no-appendfsync-on-rewrite", BOOL, "no"),
    kept("oom-score-adj-values", Kind::OomScores, "0 200 800"),
    kept("oom-score-adj", Kind::Word(&["no", "yes", "relative", "absolute"]), "no"),
    kept("propagation-error-behavior", Kind::Word(&["ignore", "panic", "panic-on-replicas"]), "ignore"),
    kept("rdb-del-sync-files", BOOL, "no"),
    kept("rdb-key-save-delay", Kind::Integer(i32::MIN as i64, i32::MAX as u64), "0").hidden(),
    kept("rdb-save-incremental-fsync", BOOL, "yes"),
    kept("rdbchecksum", BOOL, "yes").fixed(),
    kept("rdbcompression", BOOL, "yes"),
    kept("repl-disable-tcp-nodelay", BOOL, "no"),
    kept("repl-diskless-sync-delay", INT, "5"),
    kept("repl-diskless-sync-max-replicas", INT, "0"),
    kept("replica-announced", BOOL, "yes"),
    kept("replica-ignore-disk-write-errors", BOOL, "no"),
    kept("replica-ignore-maxmemory", BOOL, "yes").alias("slave-ignore-maxmemory"),
    kept("replica-lazy-flush", BOOL, "no").alias("slave-lazy-flush"),
    kept("sanitize-dump-payload", Kind::Word(&["no", "yes", "clients"]), "no"),
    kept("server_cpulist", TEXT, "").fixed(),
    kept("socket-mark-id", Kind::Integer(0, 4294967295), "0").fixed(),
    kept("syslog-enabled", BOOL, "no").fixed(),
    kept(
        "syslog-facility",
        Kind::Word(&["user", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7"]),
        "local0",
    )
    .fixed(),
    kept("syslog-ident", TEXT, "redis").fixed(),
    kept("tls-ciphersuites", TEXT, ""),
    kept("tls-ciphers", TEXT, ""),
    kept("tls-client-key-file-pass", TEXT, ""),
    kept("tls-dh-params-file", TEXT, ""),
    kept("tls-key-file-pass", TEXT, ""),
    kept("tls-prefer-server-ciphers", BOOL, "no"),
    kept("tls-session-cache-size", INT, "20480"),
    kept("tls-session-cache-timeout", INT, "300"),
    kept("tls-session-caching", BOOL, "yes"),
    kept("use-exit-on-panic", BOOL, "no").hidden(),
    kept("key-load-delay", Kind::Integer(i32::MIN as i64, i32::MAX as u64), "0").hidden(),
    kept("watchdog-period", INT, "0").hidden(),
    kept("loading-process-events-interval-bytes", Kind::Integer(1024, i32::MAX as u64), "2097152").hidden(),
    kept("lua-enable-deprecated-api", BOOL, "no").hidden().fixed().alias("lua-enable-insecure-api"),
];
