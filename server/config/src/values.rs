//! One value for every option, each in its checked form, and the [`Settings`] they amount to.
//!
//! Values are texts that their option's kind has checked and brought into one form: what CONFIG GET answers and CONFIG REWRITE
//! writes. What depends on several options is checked when the typed settings are made, and an error there names them.

use std::fs;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use nuthatch_cluster::endpoint::EndpointType;
use nuthatch_cluster::replication::durability::{Durability, Policy};

use crate::classes;
use crate::error::ConfigError;
use crate::kind::{Kind, output_limits};
use crate::options::{self, OptionId};
use crate::reference::values as expected;
use crate::settings::{
    ClusterSettings, LatencySettings, LogLevel, Permission, ReplicationSettings, Settings, SlowlogSettings,
};
use crate::source::Line;

/// How far the port for nodes is from the port for clients.
const CLUSTER_PORT_OFFSET: u16 = 10_000;

/// A value for every option; `None` where it was not given.
#[derive(Debug, Clone)]
pub(crate) struct Values(Vec<Option<String>>);

impl Default for Values {
    fn default() -> Self {
        Self(options::all().map(|_| None).collect())
    }
}

impl Values {
    /// An option's value.
    pub(crate) fn get(&self, id: OptionId) -> &str {
        self.0[id.index()].as_deref().unwrap_or_else(|| self.default_value(id))
    }

    /// Whether the option was set, even if to its default.
    pub(crate) fn is_given(&self, id: OptionId) -> bool {
        self.0[id.index()].is_some()
    }

    /// Sets an option; the error says what is wrong with the value.
    pub(crate) fn set(&mut self, id: OptionId, value: &str) -> Result<(), String> {
        let value = id.spec().kind.normalize(value, self.get(id))?;
        self.0[id.index()] = Some(value);
        Ok(())
    }

    /// Returns an option to its default.
    pub(crate) fn reset(&mut self, id: OptionId) {
        self.0[id.index()] = None;
    }

    /// Writes directories from the root on, as Redis does: nobody who asks needs to know where the process was started.
    pub(crate) fn make_paths_absolute(&mut self) {
        for id in options::all().filter(|id| id.spec().kind == Kind::Directory) {
            let path = fs::canonicalize(self.get(id)).ok();
            // One that is no text stays as it was given.
            if let Some(path) = path.and_then(|path| path.into_os_string().into_string().ok()) {
                self.0[id.index()] = Some(path);
            }
        }
    }

    /// Applies one line of configuration.
    pub(crate) fn apply(&mut self, line: &Line) -> Result<(), ConfigError> {
        let Line { name, words, place } = line;
        let id = options::find(name)
            .ok_or_else(|| ConfigError::Unknown { name: name.clone(), place: place.clone() })?;
        let kind = id.spec().kind;
        // Redis splits the only word of such an option again, so `--save '""'` is empty.
        let splits = kind.has_words() && !matches!(kind, Kind::PerUser | Kind::PerDatabase(_));
        let inner_words = match &words[..] {
            [word] if splits => crate::words::split(word).ok(),
            _ => None,
        };
        let value = match &inner_words.as_ref().unwrap_or(words)[..] {
            // Several lines of `save` add up.
            words if kind == Kind::Save => save_line(self.get(id), words),
            words if matches!(kind, Kind::PerUser | Kind::PerDatabase(_)) => {
                format!("{} {}", self.get(id), words.join(" "))
            }
            words if kind.has_words() => words.join(" "),
            [value] => value.clone(),
            _ => return Err(ConfigError::Words { name: name.clone(), place: place.clone() }),
        };
        let (name, place) = (name.clone(), place.clone());
        self.set(id, &value).map_err(|reason| {
            let reason = format!("{reason}; expected {}", expected(kind).replace('`', "'"));
            ConfigError::Invalid { name, value, reason, place }
        })
    }

    pub(crate) fn text(&self, name: &'static str) -> &str {
        options::find(name).map_or("", |id| self.get(id))
    }

    pub(crate) fn number<T: TryFrom<i128> + Default>(&self, name: &'static str) -> T {
        self.text(name).parse::<i128>().ok().and_then(|n| n.try_into().ok()).unwrap_or_default()
    }

    pub(crate) fn yes(&self, name: &'static str) -> bool {
        self.text(name) == "yes"
    }

    pub(crate) fn optional<T: for<'a> From<&'a str>>(&self, name: &'static str) -> Option<T> {
        Some(self.text(name)).filter(|text| !text.is_empty()).map(T::from)
    }

    /// The typed form; an error if options do not go together.
    pub(crate) fn settings(&self) -> Result<Settings, ConfigError> {
        let tls = self.tls()?;
        if self.number::<u16>("port") == 0
            && tls.port == 0
            && !self.text("unixsocket").is_empty()
            && self.yes("cluster-enabled")
        {
            let reason =
                "a cluster node needs a TCP port beside its Unix socket, because redirections name one"
                    .to_owned();
            return Err(ConfigError::Conflict { name: "port", reason });
        }
        let cluster = self.cluster()?;
        self.check_listeners()?;
        let replication = self.replication()?;
        if cluster.enabled && replication.primary.is_some() {
            let reason = "replicaof directive not allowed in cluster mode".to_owned();
            return Err(ConfigError::Conflict { name: "replicaof", reason });
        }
        let io_threads = match self.number("io-threads") {
            0 => default_io_threads(
                thread::available_parallelism().map_or(1, usize::from),
                self.process_memory().limit.bytes(crate::SystemMemory::read()),
            ),
            threads => threads,
        };
        let min_replicas: u32 = self.number("min-replicas-to-write");
        let maxmemory = self.maxmemory()?;
        let memory_rules = self.memory_rules()?;
        Ok(Settings {
            lazy_user_flush: self.yes("lazyfree-lazy-user-flush"),
            port: self.number("port"),
            bind: self.text("bind").split(' ').map(str::to_owned).filter(|word| !word.is_empty()).collect(),
            http_port: self.number("http-port"),
            http_bind: self.text("http-bind").split_whitespace().map(str::to_owned).collect(),
            tcp_backlog: self.number("tcp-backlog"),
            tcp_keepalive: self.number("tcp-keepalive"),
            timeout: self.number("timeout"),
            maxclients: self.number("maxclients"),
            protected_mode: self.yes("protected-mode"),
            requirepass: self.optional("requirepass"),
            acl: self.acl(),
            databases: self.number(if self.is_sharded() { "cluster-databases" } else { "databases" }),
            io_threads,
            dir: PathBuf::from(self.text("dir")),
            logfile: self.optional::<String>("logfile").map(PathBuf::from),
            loglevel: self.loglevel(),
            pidfile: self.optional::<String>("pidfile").map(PathBuf::from),
            max_bulk_len: self.number("proto-max-bulk-len"),
            query_buffer_limit: self.number("client-query-buffer-limit"),
            maxmemory_clients: self.maxmemory_clients(maxmemory),
            unixsocket: self
                .optional::<String>("unixsocket")
                .map(|path| PathBuf::from(self.text("dir")).join(path)),
            unixsocket_mode: self.unixsocket_mode()?,
            output_limits: output_limits(self.text("client-output-buffer-limit")),
            debug_command: self.permission("enable-debug-command"),
            protected_configs: self.permission("enable-protected-configs"),
            notice_classes: classes::parse(self.text("notify-keyspace-events")).unwrap_or_default(),
            maxmemory,
            maxmemory_policy: self.text("maxmemory-policy").to_owned(),
            min_replicas,
            is_guarded: min_replicas > 0 || maxmemory > 0 || !memory_rules.databases.is_empty(),
            disable_thp: self.yes("disable-thp"),
            defrag: self.defrag(),
            tuning: self.tuning(),
            lua_memory_limit: self.number("lua-memory-limit"),
            tracking_max_keys: self.number("tracking-table-max-keys"),
            busy_reply_threshold: self.number("busy-reply-threshold"),
            noteworthy: if self.slot_stats() { 0 } else { noteworthy(&self.slowlog(), &self.latency()) },
            slot_stats: self.slot_stats(),
            key_sampling: self.yes("key-sampling"),
            slowlog: self.slowlog(),
            latency: self.latency(),
            replication,
            dbfilename: self.text("dbfilename").to_owned(),
            persistence: self.persistence()?,
            service: self.service(),
            tls,
            save_points: if self.yes("proxy-only") { Vec::new() } else { save_points(self.text("save")) },
            cluster,
        })
    }

    /// The first conflict in each independent group of options. [`Self::settings`] stops at the first of all.
    pub(crate) fn conflicts(&self) -> impl Iterator<Item = ConfigError> {
        let groups = [self.tls().err(), self.cluster().err(), self.source().err(), self.replication().err()];
        let more = [self.persistence().err(), self.unixsocket_mode().err(), self.check_listeners().err()];
        groups.into_iter().chain(more).chain([self.memory_rules().err()]).flatten()
    }

    fn maxmemory_clients(&self, maxmemory: u64) -> u64 {
        let bytes = match self.text("maxmemory-clients").strip_suffix('%') {
            Some(percent) => maxmemory.saturating_mul(percent.parse().unwrap_or(0)) / 100,
            None => self.number("maxmemory-clients"),
        };
        // A tiny limit would disconnect the operator who comes to correct it.
        if bytes == 0 { 0 } else { bytes.max(128 * 1024) }
    }

    fn unixsocket_mode(&self) -> Result<u32, ConfigError> {
        let mode = u32::from_str_radix(self.text("unixsocketperm"), 8).ok().filter(|&mode| mode <= 0o777);
        let reason = "expected an octal mode from 0 to 777";
        mode.ok_or_else(|| ConfigError::Conflict { name: "unixsocketperm", reason: reason.to_owned() })
    }

    fn replication(&self) -> Result<ReplicationSettings, ConfigError> {
        Ok(ReplicationSettings {
            ping_period: self.number("repl-ping-replica-period"),
            timeout: self.number("repl-timeout"),
            max_lag: self.number("min-replicas-max-lag"),
            shutdown_timeout: self.number("shutdown-timeout"),
            serve_stale: self.yes("replica-serve-stale-data"),
            read_only: self.yes("replica-read-only"),
            backlog: self.number("repl-backlog-size"),
            replica_max_lag: self.number("replica-max-lag"),
            migration_max_latency: NonZeroU64::new(self.number("cluster-migration-max-latency")),
            migration_evicts: self.yes("cluster-migration-evicts"),
            copy_max_rate: NonZeroU64::new(self.number("replica-copy-max-rate")),
            migration_max_rate: NonZeroU64::new(self.number("cluster-migration-max-rate")),
            writes_when_cut_off: self.yes("cluster-writes-when-cut-off"),
            restart_empty: self.yes("cluster-restart-empty"),
            policy: Policy {
                durability: Durability::parse(self.text("cluster-durability").as_bytes()).unwrap_or_default(),
                min_insync: self.number("cluster-min-insync"),
            },
            primary: self.primary()?,
            user: self.optional("masteruser"),
            password: self.optional("masterauth"),
            announce_ip: self.optional("replica-announce-ip"),
            announce_port: self.number("replica-announce-port"),
            priority: self.number("replica-priority"),
            flush_before_load: self.text("repl-diskless-load").starts_with("flush"),
            skip_unsupported: self.yes("replica-skip-unsupported"),
        })
    }

    /// Whom to follow; nobody if nothing is said, or `no one`.
    fn primary(&self) -> Result<Option<(String, u16)>, ConfigError> {
        let text = self.text("replicaof");
        if text.is_empty() || text.eq_ignore_ascii_case("no one") {
            return Ok(None);
        }
        let conflict = |reason: &str| ConfigError::Conflict { name: "replicaof", reason: reason.to_owned() };
        let [host, port] = text.split(' ').collect::<Vec<_>>()[..] else {
            return Err(conflict("wrong number of arguments: expected a host and a port"));
        };
        let port = port
            .parse()
            .ok()
            .filter(|&port: &u16| port > 0)
            .ok_or_else(|| conflict("Invalid master port"))?;
        Ok(Some((host.to_owned(), port)))
    }

    fn permission(&self, name: &'static str) -> Permission {
        match self.text(name) {
            "yes" => Permission::Yes,
            "local" => Permission::Local,
            _ => Permission::No,
        }
    }

    fn slowlog(&self) -> SlowlogSettings {
        let size_log = |min_bytes, max_len| crate::settings::SizeLog {
            min_bytes: self.text(min_bytes).parse().unwrap_or(usize::MAX),
            max_len: self.text(max_len).parse().unwrap_or(0),
        };
        SlowlogSettings {
            // -1, none, is no number of this type.
            slower_than: self.text("slowlog-log-slower-than").parse().ok().map(Duration::from_micros),
            max_len: self.number("slowlog-max-len"),
            requests: size_log("commandlog-request-larger-than", "commandlog-large-request-max-len"),
            replies: size_log("commandlog-reply-larger-than", "commandlog-large-reply-max-len"),
        }
    }

    pub(crate) fn is_sharded(&self) -> bool {
        self.yes("cluster-enabled") && self.text("cluster-layout") == "sharded"
    }

    fn check_layout(&self) -> Result<(), ConfigError> {
        let reason = match self.number::<u32>("cluster-max-version") {
            _ if self.text("cluster-layout") == "sharded" => return Ok(()),
            _ if !self.yes("cluster-enabled") => "'single' requires cluster-enabled yes",
            1..4 => "'single' requires a cluster-max-version of at least 4",
            _ => return Ok(()),
        };
        Err(ConfigError::Conflict { name: "cluster-layout", reason: reason.to_owned() })
    }

    fn slot_stats(&self) -> bool {
        self.yes("cluster-enabled") && self.yes("cluster-slot-stats-enabled")
    }

    fn latency(&self) -> LatencySettings {
        let percentiles = self.text("latency-tracking-info-percentiles").split_whitespace();
        LatencySettings {
            threshold: self.number("latency-monitor-threshold"),
            tracking: self.yes("latency-tracking"),
            percentiles: percentiles.filter_map(|word| word.parse().ok()).collect(),
        }
    }

    fn loglevel(&self) -> LogLevel {
        match self.text("loglevel") {
            "debug" => LogLevel::Debug,
            "verbose" => LogLevel::Verbose,
            "warning" => LogLevel::Warning,
            "nothing" => LogLevel::Nothing,
            _ => LogLevel::Notice,
        }
    }

    /// Where connections to other nodes come from.
    fn source(&self) -> Result<Option<IpAddr>, ConfigError> {
        let text = self.text("bind-source-addr");
        if text.is_empty() {
            return Ok(None);
        }
        text.parse().map(Some).map_err(|_| {
            let reason = format!("'{text}' is not an IP address; use one of this machine's addresses");
            ConfigError::Conflict { name: "bind-source-addr", reason }
        })
    }

    pub(crate) fn cluster(&self) -> Result<ClusterSettings, ConfigError> {
        self.check_layout()?;
        self.check_user_databases()?;
        let enabled = self.yes("cluster-enabled");
        let uses_tls_port = self.yes("tls-cluster") && self.number::<u16>("tls-port") != 0;
        let clients: u16 = self.number(if uses_tls_port { "tls-port" } else { "port" });
        if enabled && clients == 0 {
            let reason = "a cluster node needs a fixed port".to_owned();
            return Err(ConfigError::Conflict { name: "port", reason });
        }
        let port = match (self.number("cluster-port"), clients.checked_add(CLUSTER_PORT_OFFSET)) {
            (0, Some(port)) => port,
            (0, None) if enabled => {
                let reason = format!(
                    "the default cluster port, {clients} + {CLUSTER_PORT_OFFSET}, exceeds 65535; set cluster-port"
                );
                return Err(ConfigError::Conflict { name: "port", reason });
            }
            (port, _) => port,
        };
        let join: Vec<_> =
            self.text("join").split([' ', ',']).map(str::to_owned).filter(|w| !w.is_empty()).collect();
        if !enabled && !join.is_empty() {
            let reason = "requires cluster-enabled yes".to_owned();
            return Err(ConfigError::Conflict { name: "join", reason });
        }
        if let Some(wrong) = join.iter().find(|member| !is_seed(member)) {
            let reason = format!("'{wrong}' is not an address; use host:port or host:port@cluster-port");
            return Err(ConfigError::Conflict { name: "join", reason });
        }
        Ok(ClusterSettings {
            enabled,
            port,
            source: self.source()?,
            secret: self.optional("cluster-secret"),
            alternate_secret: self.optional("cluster-secret-alternate"),
            join,
            replicas: self.number("cluster-replicas"),
            witness: self.yes("witness"),
            zone: self.text("availability-zone").to_owned(),
            allow_replica_migration: self.yes("cluster-allow-replica-migration"),
            no_failover: self.yes("cluster-replica-no-failover"),
            max_version: self.number("cluster-max-version"),
            auto_rebalance: Some(self.text("cluster-auto-rebalance"))
                .filter(|word| *word != "if-joined")
                .map(|word| word == "yes"),
            announce_ip: self.text("cluster-announce-ip").to_owned(),
            announce_port: self.number("cluster-announce-port"),
            announce_bus_port: self.number("cluster-announce-bus-port"),
            announce_hostname: self.text("cluster-announce-hostname").to_owned(),
            endpoint_type: match self.text("cluster-preferred-endpoint-type") {
                "hostname" => EndpointType::Hostname,
                "unknown-endpoint" => EndpointType::Unknown,
                _ => EndpointType::Ip,
            },
            node_timeout: self.number("cluster-node-timeout"),
            require_full_coverage: self.yes("cluster-require-full-coverage"),
            shard_channels_when_down: self.yes("cluster-allow-pubsubshard-when-down"),
        })
    }
}

/// The lower one of the two thresholds, in nanoseconds.
fn noteworthy(slowlog: &SlowlogSettings, latency: &LatencySettings) -> u64 {
    let slow =
        slowlog.slower_than.map_or(u64::MAX, |limit| u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX));
    let event = if latency.threshold == 0 { u64::MAX } else { latency.threshold.saturating_mul(1_000_000) };
    slow.min(event)
}

/// Pairs of seconds and changes.
fn save_points(text: &str) -> Vec<(u64, u64)> {
    let numbers: Vec<u64> = text.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    numbers.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect()
}

/// Whether it is `host:port`, or `host:port@cluster-port`.
fn is_seed(text: &str) -> bool {
    let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port != 0);
    let (text, cluster_port) = text.split_once('@').map_or((text, None), |(text, port)| (text, Some(port)));
    cluster_port.is_none_or(is_port)
        && text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && is_port(port))
}

fn save_line(current: &str, words: &[String]) -> String {
    let added = words.join(" ");
    if added.trim().is_empty() || current.is_empty() { added } else { format!("{current} {added}") }
}

/// One per core, as far as the memory limit allows for their stacks, buffers and allocator caches.
fn default_io_threads(cores: usize, memory_limit: Option<u64>) -> usize {
    const MEMORY_PER_THREAD: u64 = 16 << 20;
    memory_limit.map_or(cores, |limit| (limit / MEMORY_PER_THREAD).clamp(1, cores as u64) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Place;

    fn values(lines: &[&str]) -> Result<Values, String> {
        let mut values = Values::default();
        for line in lines {
            let mut words = line.split(' ').map(str::to_owned);
            let name = words.next().unwrap_or_default();
            let line = Line { name, words: words.collect(), place: Place::Arguments };
            values.apply(&line).map_err(|error| error.to_string())?;
        }
        values.settings().map_err(|error| error.to_string())?;
        Ok(values)
    }

    #[track_caller]
    fn check(lines: &[&str], name: &'static str, expected: &str) {
        assert_eq!(values(lines).expect("valid").text(name), expected);
    }

    #[track_caller]
    fn refused(lines: &[&str], expected: &str) {
        assert_eq!(values(lines).expect_err("invalid"), expected);
    }

    #[test]
    fn the_default_threads_fit_the_memory_limit() {
        let limits = [None, Some(8 << 30), Some(250 << 20), Some(10 << 20)];
        assert_eq!(limits.map(|limit| default_io_threads(64, limit)), [64, 64, 15, 1]);
    }

    #[test]
    fn lines_set_values() {
        check(&["port 7001"], "port", "7001");
        check(&["save 900 1", "save 60 5"], "save", "900 1 60 5");
        check(&["save 900 1", "save "], "save", "");
        check(&["save 900 1", r#"save """#], "save", "");
        check(&["bind '::1'", "memory-limit 1Gi"], "bind", "::1");
        check(&["maxmemory 2MiB"], "maxmemory", "2097152");
        check(
            &["client-output-buffer-limit normal 1kb 0 0"],
            "client-output-buffer-limit",
            "normal 1024 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        );
        let open = "user default on nopass sanitize-payload ~* &* +@all";
        check(&[open], "user", "default on nopass sanitize-payload ~* &* +@all");
        check(&["slaveof no one"], "replicaof", "no one");
    }

    #[test]
    fn a_wrong_line_is_refused_with_the_mend() {
        refused(&["prot 1"], "the command line: unknown option 'prot'; did you mean 'port'?");
        let (_, errors) = crate::Config::check(crate::Program::Server, &["--search-timout=5".to_owned()]);
        assert!(errors[0].to_string().ends_with("did you mean 'search-timeout'?"));
        refused(&["nonsense 1"], "the command line: unknown option 'nonsense'; see `nuthatch server --help`");
        refused(
            &["port 70000"],
            "the command line: option 'port' does not take '70000': argument must be between 0 and 65535 inclusive; \
             expected a number, 0 to 65535",
        );
        refused(
            &["port"],
            "the command line: option 'port' takes one value: put it in quotes if it has spaces, or \"\" if it is empty",
        );
        refused(&["join a:1"], "option 'join': requires cluster-enabled yes");
        refused(
            &["cluster-enabled yes", "join a"],
            "option 'join': 'a' is not an address; use host:port or host:port@cluster-port",
        );
        refused(
            &["cluster-enabled yes", "port 60000"],
            "option 'port': the default cluster port, 60000 + 10000, exceeds 65535; set cluster-port",
        );
    }

    #[test]
    fn port_0_is_no_door_that_is_shut() {
        assert!(values(&["port 0"]).is_ok());
        refused(
            &["port 0", "unixsocket /run/redis.sock", "cluster-enabled yes"],
            "option 'port': a cluster node needs a TCP port beside its Unix socket, because redirections name one",
        );
        refused(&["unixsocketperm 778"], "option 'unixsocketperm': expected an octal mode from 0 to 777");
        refused(&["port 0", "cluster-enabled yes"], "option 'port': a cluster node needs a fixed port");
    }

    #[test]
    fn a_cluster_has_one_database() {
        let settings =
            values(&["cluster-enabled yes", "join a:1,b:2"]).expect("valid").settings().expect("valid");
        assert_eq!(
            (settings.databases, settings.cluster.join),
            (1, vec!["a:1".to_owned(), "b:2".to_owned()])
        );
    }

    #[test]
    fn connections_come_from_an_ip_address() {
        let source = |line| values(&[line]).expect("known").settings().expect("valid").cluster.source;
        assert_eq!(source("bind-source-addr 127.0.0.9"), Some(IpAddr::from([127, 0, 0, 9])));
        assert_eq!(source("bind-source-addr "), None);
        refused(
            &["bind-source-addr here"],
            "option 'bind-source-addr': 'here' is not an IP address; use one of this machine's addresses",
        );
    }
}
