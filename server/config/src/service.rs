//! The typed form of the options for running as a service.

use std::time::Duration;

use nuthatch_engine::ModuleTuning;

use crate::listeners::{MemcachedSettings, ProxySettings, SentinelSettings};
use crate::values::Values;

/// Which service manager to notify (`supervised`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is the value of its name")]
pub enum Supervised {
    No,
    Auto,
    Systemd,
    Upstart,
}

/// The format of log lines (`log-format`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is the value of its name")]
pub enum LogFormat {
    Legacy,
    Logfmt,
    Json,
}

/// How the process behaves as a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServiceSettings {
    /// `daemonize`.
    pub daemonize: bool,
    /// `supervised`.
    pub supervised: Supervised,
    /// `log-format`.
    pub log_format: LogFormat,
    /// The version that HELLO and INFO report (`compatibility-version`).
    pub redis_version: &'static str,
    /// The Sentinel port.
    pub sentinel: SentinelSettings,
    /// The proxy port.
    pub proxy: ProxySettings,
    /// Whether any database has a policy that evicts.
    pub evicts: bool,
    /// `stream-idmp-duration` and `stream-idmp-maxsize`.
    pub idempotency_window: (u32, u32),
    /// The `json-*` and `bf-*` options.
    pub modules: ModuleTuning,
    /// The Memcached port.
    pub memcached: MemcachedSettings,
    /// `search-timeout`.
    pub search_timeout: Duration,
    /// `search-max-result-size`.
    pub search_max_bytes: usize,
}

impl Values {
    fn modules(&self) -> ModuleTuning {
        let mut modules = ModuleTuning::default();
        modules.json_max_bytes = self.number("json-max-document-size");
        modules.bloom_max_bytes = self.number("bf-max-filter-size");
        modules.bloom_error_rate = self.text("bf-error-rate").parse().unwrap_or(modules.bloom_error_rate);
        modules.bloom_capacity = self.number("bf-initial-size");
        modules.bloom_expansion = self.number("bf-expansion-factor");
        modules
    }

    pub(crate) fn service(&self) -> ServiceSettings {
        ServiceSettings {
            daemonize: self.yes("daemonize"),
            supervised: match self.text("supervised") {
                "auto" => Supervised::Auto,
                "systemd" => Supervised::Systemd,
                "upstart" => Supervised::Upstart,
                _ => Supervised::No,
            },
            log_format: match self.text("log-format") {
                "logfmt" => LogFormat::Logfmt,
                "json" => LogFormat::Json,
                _ => LogFormat::Legacy,
            },
            redis_version: match self.text("compatibility-version") {
                "7.4" => "7.4.0",
                _ => nuthatch_proto::REDIS_VERSION,
            },
            sentinel: self.sentinel(),
            proxy: self.proxy(),
            memcached: self.memcached(),
            modules: self.modules(),
            search_timeout: Duration::from_millis(self.number("search-timeout")),
            search_max_bytes: self.number("search-max-result-size"),
            evicts: self.memory_rules().is_ok_and(|rules| rules.evictions().next().is_some()),
            idempotency_window: (self.number("stream-idmp-duration"), self.number("stream-idmp-maxsize")),
        }
    }
}
