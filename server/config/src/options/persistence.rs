//! The options of the append log, failed saves and shutdown signals.

use std::path::{Path, PathBuf};

use super::{FromValue, INT, Kind, works};
use crate::values::Values;
use crate::{ConfigError, Settings};

/// The default of `save`, as in Redis.
pub const DEFAULT_SAVE_POINTS: &str = "3600 1 300 100 60 10000";

const SIGNAL: Kind = Kind::Flags(&["default", "save", "nosave", "now", "force", "safe", "failover"]);

settings! {
    /// The options of the append log, failed saves and shutdown.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct PersistenceSettings {
        /// Refuse writes while there are save points and the last background save has failed.
        pub stop_writes_on_save_error: bool = works("stop-writes-on-bgsave-error", Kind::Bool, "yes");
        /// Write every change to the append log, and load that log at startup.
        pub appendonly: bool = works("appendonly", Kind::Bool, "no");
        /// When the append log is synced: once a second, before each reply, or when the kernel decides.
        pub fsync: AppendFsync = works("appendfsync", AppendFsync::KIND, "everysec");
        /// The directory of the append log, in `dir`.
        pub dirname: String = works("appenddirname", Kind::Text, "appendonlydir").fixed();
        /// The name of this server's append log in `appenddirname`. An append-only file of Redis or Valkey with this
        /// name is imported at the first start.
        pub filename: String = works("appendfilename", Kind::Text, "appendonly.aof").fixed();
        /// Cut off a torn write at the end of the append log. With `no` it stops the start.
        pub load_truncated: bool = works("aof-load-truncated", Kind::Bool, "yes");
        /// Rewrite the append log when it has grown by this percentage of its base. 0: never.
        pub rewrite_percentage: u64 = works("auto-aof-rewrite-percentage", INT, "100");
        /// Do not rewrite the append log automatically while it is smaller than this.
        pub rewrite_min_size: u64 = works("auto-aof-rewrite-min-size", Kind::Memory(0), "67108864");
        /// The options of SHUTDOWN that apply to SIGINT.
        pub on_sigint: ShutdownOptions = works("shutdown-on-sigint", SIGNAL, "default");
        /// The options of SHUTDOWN that apply to SIGTERM.
        pub on_sigterm: ShutdownOptions = works("shutdown-on-sigterm", SIGNAL, "default");
    }
    derived {
        /// `save` was given, even if as empty.
        pub has_save_setting: bool;
    }
}

impl Default for PersistenceSettings {
    fn default() -> Self {
        Self::read(&Values::default())
    }
}

words! {
    /// When the append log is synced.
    pub enum AppendFsync { EverySec = "everysec", Always = "always", No = "no" }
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
    /// Keep running as a primary with slots, unless `force` is set.
    pub safe: bool,
}

impl FromValue for ShutdownOptions {
    fn from_value(text: &str) -> Self {
        let has = |flag| text.split(' ').any(|word| word == flag);
        let save = (has("save") || has("nosave")).then(|| has("save"));
        Self { save, now: has("now"), force: has("force"), safe: has("safe") }
    }
}

/// Pairs of seconds and changes.
pub(super) fn save_points(text: &str) -> Vec<(u64, u64)> {
    let numbers: Vec<u64> = text.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    numbers.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect()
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

    pub(crate) fn derive_persistence(&mut self, values: &Values) {
        let save = option!("save");
        self.persistence.has_save_setting = values.is_given(save);
        self.persistence.stop_writes_on_save_error &= !values.get(save).is_empty();
        if self.proxy.only {
            self.persistence.appendonly = false;
            self.save_points.clear();
        }
    }

    pub(crate) fn check_persistence(&self) -> Result<(), ConfigError> {
        let dirname = self.persistence.dirname.as_str();
        if self.persistence.appendonly && Path::new(dirname).file_name().is_none_or(|name| name != dirname) {
            return option!("appenddirname")
                .conflict("it must be a name, not a path; use `dir` to choose the location");
        }
        Ok(())
    }
}
