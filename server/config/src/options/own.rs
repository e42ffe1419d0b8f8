//! The root of the options that do something: [`Settings`].
//!
//! Names, defaults and forms are Redis's where Redis has the option. A new option is one row here, or in the struct of its
//! subject.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use nuthatch_engine::{Classes, Tuning};

use super::acl::AclSettings;
use super::cluster::ClusterSettings;
use super::databases::{Amount, MemoryRules, POLICY};
use super::declare::milliseconds;
use super::defrag::DefragSettings;
use super::listeners::{MemcachedSettings, ProxySettings, SentinelSettings};
use super::observation::{LatencySettings, SlowlogSettings};
use super::persistence::{DEFAULT_SAVE_POINTS, PersistenceSettings, save_points};
use super::replication::ReplicationSettings;
use super::tls::TlsSettings;
use super::values::ValueSettings;
use super::{COUNT, INT, Kind, PORT, kept, works};
use crate::classes;
use crate::kind::{OutputLimit, output_limits};
use crate::memory::MemoryLimit;

const OUTPUT_LIMITS: &str = "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60";

settings! {
    /// The configuration as the node reads it: typed, checked and immutable. `CONFIG SET` publishes a new one.
    ///
    /// A field has the value in effect: `settings.rs` resolves the automatic ones, such as `io-threads 0`.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Settings {
        /// Client port. 0: none if `tls-port` is set, otherwise a free port, shown in the log and by `CONFIG GET`.
        pub port: u16 = works("port", PORT, "6379").alone();
        /// Addresses to listen on. An address prefixed with `-` is skipped if unavailable.
        pub bind: Vec<String> = works("bind", Kind::Addresses, "* -::*").alone();
        /// Source IP address for connections to other cluster nodes. Empty: the system chooses.
        pub source_address: Option<IpAddr> = works("bind-source-addr", Kind::Text, "").only_restart()
            => |text| text.parse().ok();
        /// The path of a Unix socket for clients, absolute or relative to `dir`. With `port 0`, a standalone node then
        /// opens no TCP port. Empty: none.
        pub unixsocket: Option<PathBuf> = works("unixsocket", Kind::Text, "").fixed().in_dir();
        /// The permissions of the Unix socket, in octal. 0: as the umask allows.
        pub unixsocket_mode: u32 = works("unixsocketperm", Kind::Text, "0").fixed()
            => |text| octal_mode(text).unwrap_or(0);
        /// Maximum number of connections waiting to be accepted.
        pub tcp_backlog: u32 = works("tcp-backlog", INT, "511").fixed();
        /// Idle seconds before TCP keepalive probes start. Applies to new connections. 0: disabled.
        pub tcp_keepalive: u32 = works("tcp-keepalive", INT, "300");
        /// Idle seconds before a client is disconnected. 0: never.
        pub timeout: u64 = works("timeout", INT, "0");
        /// Maximum number of connected clients.
        pub maxclients: usize = works("maxclients", Kind::Integer(1, u32::MAX as u64), "10000");
        /// Accept only local clients and joining nodes while no password is set.
        pub protected_mode: bool = works("protected-mode", Kind::Bool, "yes").matters_if_given();
        /// Password that clients must send with AUTH. Empty: none.
        pub requirepass: Option<String> = works("requirepass", Kind::Text, "");
        /// Number of databases. A sharded cluster uses `cluster-databases` instead.
        pub databases: usize = works("databases", Kind::Integer(1, 1_000_000), "16").fixed();
        /// Number of threads that serve clients, and of workers for replication, migrations and files. 0: one per
        /// available core, but at most one per 16 MiB of `memory-limit`.
        pub io_threads: usize = works("io-threads", Kind::Integer(0, 1024), "0").fixed();
        /// Directory for the node's files.
        pub dir: PathBuf = works("dir", Kind::Directory, ".").protected();
        /// Log file. Empty: standard output.
        pub logfile: Option<PathBuf> = works("logfile", Kind::Text, "").fixed();
        /// Log verbosity.
        pub loglevel: LogLevel = works("loglevel", LogLevel::KIND, "notice");
        /// File to write the process ID to. Empty: none.
        pub pidfile: Option<PathBuf> = works("pidfile", Kind::Text, "").fixed();
        /// Maximum size of a request argument.
        pub max_bulk_len: u64 = works("proto-max-bulk-len", Kind::Memory(1 << 20), "536870912");
        /// Keyspace notifications to publish: `K` (keyspace channels) or `E` (keyevent channels), plus event classes
        /// (`A`: all except `m` and `n`). `S`, `T`, `I` and `V` add [channels for hash
        /// fields](COMPATIBILITY.md#notifications-for-hash-fields).
        pub notice_classes: Classes = works("notify-keyspace-events", Kind::NoticeClasses, "")
            => |text| classes::parse(text).unwrap_or_default();
        /// The most input buffered for one client, including a MULTI queue, before it is disconnected.
        pub query_buffer_limit: u64 = works("client-query-buffer-limit", Kind::Memory(1 << 20), "1073741824");
        /// Unsent output at which a client is disconnected, per class: a hard limit, and a soft limit with its
        /// duration.
        pub output_limits: [OutputLimit; 3] =
            works("client-output-buffer-limit", Kind::OutputLimits, OUTPUT_LIMITS) => output_limits;
        /// Allow DEBUG for no clients, all clients or local clients.
        pub debug_command: Permission = works("enable-debug-command", Permission::KIND, "no").fixed();
        /// Allow changes to protected options from no clients, all clients or local clients.
        pub protected_configs: Permission = works("enable-protected-configs", Permission::KIND, "no").fixed();
        /// Memory limit, in bytes or as a percentage of the cgroup's limit or the machine's memory. Above it, the node
        /// evicts keys by `maxmemory-policy` or refuses commands that need memory. 0: no limit.
        pub(crate) maxmemory_amount: Amount = works("maxmemory", Kind::MemoryOrShare, "0");
        /// The most resident memory of the process, apart from the program's code. Near it, the node evicts keys by
        /// `maxmemory-policy` or refuses commands that need memory. `auto`: the cgroup's limit, less 1/32 for the
        /// kernel. 0: no limit.
        pub memory_limit: MemoryLimit = works("memory-limit", Kind::MemoryOrAuto(24 << 20), "auto");
        /// The memory for the buffers of all clients, in bytes or as a percentage of `maxmemory`. Above it, the node
        /// disconnects the largest clients. 0: no limit.
        pub(crate) maxmemory_clients_amount: Amount = works("maxmemory-clients", Kind::MemoryOrPercent, "0");
        /// `cache` suits disposable, independent keys. It changes the defaults to `save ""`, `maxmemory-policy
        /// allkeys-adaptive`, `cluster-restart-empty yes`, `cluster-migration-evicts yes` and `proxy-order slot`,
        /// and lets the proxy port split MSET.
        pub is_cache: bool = works("preset", Kind::Word(&["none", "cache"]), "none").only_restart() => |word| word == "cache";
        /// How to choose keys to evict. `volatile-` policies evict only keys with a TTL. `allkeys-s3fifo` resists
        /// scans. `allkeys-adaptive` learns from the workload and suits most caches.
        pub maxmemory_policy: String = works("maxmemory-policy", POLICY, "noeviction").for_cache("allkeys-adaptive");
        /// Minimum number of keys sampled per eviction. More is slower but more accurate.
        pub(crate) maxmemory_samples: usize = works("maxmemory-samples", Kind::Integer(1, i32::MAX as u64), "5");
        /// Compress strings and compact hashes in memory, except those in frequent use. Set it on replicas and standbys
        /// too.
        pub(crate) value_compression: bool = works("value-compression", Kind::Bool, "no");
        /// Refuse writes when there are fewer replicas than this.
        pub min_replicas: u32 = works("min-replicas-to-write", INT, "0").alias("min-slaves-to-write");
        /// Disable transparent huge pages for new memory, where they can stall requests for milliseconds.
        pub disable_thp: bool = works("disable-thp", Kind::Bool, "yes").fixed();
        /// Make ASYNC the default for FLUSHALL and FLUSHDB.
        pub lazy_user_flush: bool = works("lazyfree-lazy-user-flush", Kind::Bool, "no");
        /// The cluster.
        pub cluster: ClusterSettings;
        /// The limits and defaults of the data types.
        pub values: ValueSettings;
        /// Milliseconds after which a search fails. Its `TIMEOUT` can only shorten that.
        pub search_timeout: Duration = works("search-timeout", Kind::Integer(1, 3_600_000), "2000") => milliseconds;
        /// The most memory of one search's result, and of all cursors of a node together.
        pub search_max_bytes: usize = works("search-max-result-size", Kind::MemoryWithin(1024, 1 << 29), "134217728");
        /// The version that HELLO and INFO report. The caches of redis-py and Jedis require `7.4`. `7.0` reports 7.2,
        /// gives OBJECT ENCODING and ACL the wording of 7.0, and makes DUMP payloads readable by older servers.
        pub compatibility: Compatibility = works("compatibility-version", Compatibility::KIND, "7.4");
        /// Logarithmic factor of the LFU counter. Higher values make it grow more slowly.
        pub(crate) lfu_log_factor: u32 = works("lfu-log-factor", INT, "10");
        /// Idle minutes after which a key's LFU counter drops by 1.
        pub(crate) lfu_decay_minutes: u32 = works("lfu-decay-time", INT, "1");
        /// Keys remembered for CLIENT TRACKING. Beyond it, keys are invalidated early. 0: only the limit of 256 MiB
        /// applies.
        pub tracking_max_keys: usize = works("tracking-table-max-keys", COUNT, "1000000");
        /// The largest Lua heap. A script that needs more fails. The heap does not count towards `maxmemory`.
        pub lua_memory_limit: usize = works("lua-memory-limit", Kind::Memory(1 << 20), "1073741824");
        /// Milliseconds a script may run before other clients get BUSY. 0 means no limit.
        pub busy_reply_threshold: u64 = works("busy-reply-threshold", COUNT, "5000").alias("lua-time-limit");
        /// Track CPU time and network traffic per slot for CLUSTER SLOT-STATS.
        pub slot_stats: bool = works("cluster-slot-stats-enabled", Kind::Bool, "no");
        /// SLOWLOG and COMMANDLOG.
        pub slowlog: SlowlogSettings;
        /// LATENCY.
        pub latency: LatencySettings;
        /// Replication and migration.
        pub replication: ReplicationSettings;
        /// The memory of each database.
        pub memory: MemoryRules;
        /// Active defragmentation.
        pub defrag: DefragSettings;
        /// The snapshot file in `dir`.
        pub dbfilename: String = works("dbfilename", Kind::FileName, "dump.rdb").protected();
        /// Pairs of seconds and changes: save a snapshot when both are reached, and at shutdown. Empty: never.
        pub save_points: Vec<(u64, u64)> = works("save", Kind::Save, DEFAULT_SAVE_POINTS).for_cache("").matters_if_given()
            => save_points;
        /// The append log, failed saves and shutdown.
        pub persistence: PersistenceSettings;
        /// TLS.
        pub tls: TlsSettings;
        /// Users, their limits and the audit log.
        pub acl: AclSettings;
        /// Run in the background, unless `supervised` applies. The command returns when the node has started. Set
        /// `logfile`, or the log is discarded.
        pub daemonize: bool = works("daemonize", Kind::Bool, "no").fixed();
        /// Tell this service manager when the node has started. `auto`: the one that the environment shows.
        pub supervised: Supervised = works("supervised", Supervised::KIND, "no").fixed();
        /// Keep the names and values of keys, and the errors of function libraries, out of the log.
        pub hides_user_data: bool = works("hide-user-data-from-log", Kind::Bool, "yes");
        /// The format of log lines. `legacy`: plain text.
        pub log_format: LogFormat = works("log-format", LogFormat::KIND, "legacy");
        /// What it means when the wall clock jumps ahead. `elapsed`: TTLs shrink by the jump, as in Redis. `correction`: keys
 /// keep their TTL, and so outlive an absolute expiry time.
        pub clock_jumps_elapse: bool = works("clock-forward-jump", Kind::Word(&["correction", "elapsed"]), "elapsed")
            => |word| word == "elapsed";
        /// A file that holds `requirepass`, relative to `dir`.
        _requirepass_file: () = works("requirepass-file", Kind::Text, "").only_restart().in_dir();
        /// A file that holds `masterauth`, relative to `dir`.
        _masterauth_file: () = works("masterauth-file", Kind::Text, "").only_restart().in_dir();
        /// A file that holds `cluster-secret`, relative to `dir`.
        _secret_file: () = works("cluster-secret-file", Kind::Text, "").only_restart().in_dir();
        /// A file that holds `cluster-secret-alternate`, relative to `dir`.
        _alternate_secret_file: () = works("cluster-secret-alternate-file", Kind::Text, "").only_restart().in_dir();
        _logo: () = kept("always-show-logo", Kind::Bool, "no").fixed();
        _cluster_file: () = kept("cluster-config-file", Kind::Text, "nodes.conf").fixed();
        _title: () = kept("proc-title-template", Kind::Title, "{title} {listen-addr} {server-mode}");
        _sets_title: () = kept("set-proc-title", Kind::Bool, "yes").fixed();
        /// Port for health probes, metrics, the JSON API and the console. 0: none.
        pub http_port: u16 = works("http-port", PORT, "0").only_restart();
        /// Addresses for `http-port`, written as for `bind`.
        pub http_bind: Vec<String> = works("http-bind", Kind::Addresses, "127.0.0.1 -::1").only_restart();
        /// Serve HTTPS on `http-port`, with `tls-cert-file`. `tls-auth-clients` then applies to all paths but the
        /// probes.
        pub(crate) http_tls: bool = works("http-tls", Kind::Bool, "no");
        /// Sample requests and keys, for `nuthatch insight`, the console's hot keys and slot map, and `nuthatch
        /// rebalance --by load`.
        pub key_sampling: bool = works("key-sampling", Kind::Bool, "yes");
        /// Up to 64 glob patterns by which `nuthatch insight` and the metrics group keys. A key belongs to the first
        /// that matches. Empty: the report learns patterns, and the metrics have no groups.
        pub key_groups: Vec<String> = works("key-groups", Kind::Words, "");
        /// The Sentinel port.
        pub sentinel: SentinelSettings;
        /// The proxy port.
        pub proxy: ProxySettings;
        /// The Memcached port.
        pub memcached: MemcachedSettings;
    }
    derived {
        /// `maxmemory` in bytes; 0 for no limit.
        pub maxmemory: u64;
        /// `maxmemory-clients` in bytes; 0 for no limit.
        pub maxmemory_clients: u64;
        /// Whether any database has a policy that evicts.
        pub evicts: bool;
        /// Whether a memory limit or a lack of replicas may forbid a command.
        pub is_guarded: bool;
        /// From how many nanoseconds on a command is noted by SLOWLOG, LATENCY or CLUSTER SLOT-STATS.
        pub noteworthy: u64;
        /// The version that HELLO and INFO report.
        pub redis_version: &'static str;
        /// What is tuned in the engine.
        pub tuning: Tuning;
    }
}

words! {
    /// How much is logged.
    pub enum LogLevel { Debug = "debug", Verbose = "verbose", Notice = "notice", Warning = "warning", Nothing = "nothing" }
}

words! {
    /// The format of log lines.
    pub enum LogFormat { Legacy = "legacy", Logfmt = "logfmt", Json = "json" }
}

words! {
    /// Which service manager to notify.
    pub enum Supervised { Upstart = "upstart", Systemd = "systemd", Auto = "auto", No = "no" }
}

words! {
    /// The version of Redis to behave as.
    pub enum Compatibility { Redis72 = "7.2", Redis70 = "7.0", Redis74 = "7.4" }
}

words! {
    /// Which clients may do something that can harm.
    pub enum Permission { No = "no", Yes = "yes", Local = "local" }
}

impl Permission {
    /// Whether a connection from there has it.
    pub fn is_given_to(self, peer: IpAddr) -> bool {
        match self {
            Self::No => false,
            Self::Yes => true,
            Self::Local => peer.to_canonical().is_loopback(),
        }
    }
}

pub(crate) fn octal_mode(text: &str) -> Option<u32> {
    u32::from_str_radix(text, 8).ok().filter(|&mode| mode <= 0o777)
}
