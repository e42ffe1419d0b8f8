//! The typed form of the persistence options.
//!
//! `options/persistence` has their rows.

use std::path::{Path, PathBuf};

use crate::error::ConfigError;
use crate::options;
use crate::settings::Settings;
use crate::values::Values;

/// When the append log is synced (`appendfsync`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AppendFsync {
    /// Before each reply.
    Always,
    /// Once a second.
    #[default]
    EverySec,
    /// When the kernel decides.
    No,
}

impl AppendFsync {
    /// The option's value.
    pub fn name(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::EverySec => "everysec",
            Self::No => "no",
        }
    }
}

/// The options of SHUTDOWN.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShutdownOptions {
    /// Whether to save a snapshot; `None`: if there are save points.
    pub save: Option<bool>,
    /// Do not wait for replicas.
    pub now: bool,
    /// Exit even if saving fails.
    pub force: bool,
}

/// What concerns the append log, failed saves and shutdown.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PersistenceSettings {
    /// `appendonly`.
    pub appendonly: bool,
    /// `appendfsync`.
    pub fsync: AppendFsync,
    /// `appenddirname`.
    pub dirname: String,
    /// `appendfilename`.
    pub filename: String,
    /// `aof-load-truncated`.
    pub load_truncated: bool,
    /// `auto-aof-rewrite-percentage`.
    pub rewrite_percentage: u64,
    /// `auto-aof-rewrite-min-size`.
    pub rewrite_min_size: u64,
    /// `stop-writes-on-bgsave-error` is on and there are save points.
    pub stop_writes_on_save_error: bool,
    /// `save` was given, even if as empty.
    pub has_save_setting: bool,
    /// `shutdown-on-sigint`.
    pub on_sigint: ShutdownOptions,
    /// `shutdown-on-sigterm`.
    pub on_sigterm: ShutdownOptions,
}

impl Settings {
    /// The snapshot file.
    pub fn dump_path(&self) -> PathBuf {
        self.dir.join(&self.dbfilename)
    }

    /// The directory of the append log.
    pub fn append_log_path(&self) -> PathBuf {
        self.dir.join(&self.persistence.dirname)
    }
}

impl Values {
    pub(crate) fn persistence(&self) -> Result<PersistenceSettings, ConfigError> {
        let appendonly = self.yes("appendonly") && !self.yes("proxy-only");
        let dirname = self.text("appenddirname");
        if appendonly && Path::new(dirname).file_name().is_none_or(|name| name != dirname) {
            let reason = "it must be a name, not a path; use `dir` to choose the location".to_owned();
            return Err(ConfigError::Conflict { name: "appenddirname", reason });
        }
        let mut policies = [AppendFsync::Always, AppendFsync::No].into_iter();
        Ok(PersistenceSettings {
            appendonly,
            fsync: policies.find(|policy| policy.name() == self.text("appendfsync")).unwrap_or_default(),
            dirname: dirname.to_owned(),
            filename: self.text("appendfilename").to_owned(),
            load_truncated: self.yes("aof-load-truncated"),
            rewrite_percentage: self.number("auto-aof-rewrite-percentage"),
            rewrite_min_size: self.number("auto-aof-rewrite-min-size"),
            stop_writes_on_save_error: self.yes("stop-writes-on-bgsave-error")
                && !self.text("save").is_empty(),
            has_save_setting: options::find("save").is_some_and(|id| self.is_given(id)),
            on_sigint: self.shutdown_options("shutdown-on-sigint"),
            on_sigterm: self.shutdown_options("shutdown-on-sigterm"),
        })
    }

    fn shutdown_options(&self, name: &'static str) -> ShutdownOptions {
        let has = |flag| self.text(name).split(' ').any(|word| word == flag);
        let save = (has("save") || has("nosave")).then(|| has("save"));
        ShutdownOptions { save, now: has("now"), force: has("force") }
    }
}
