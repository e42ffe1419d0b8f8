//! Makes the [`Settings`] of a set of values: reads each row's field, derives the other fields, and checks that the options
//! go together.

use std::thread;

use nuthatch_acl::{Dialect, Options};

use crate::options::own::{Compatibility, octal_mode};
use crate::options::protections;
use crate::options::replication::primary;
use crate::values::Values;
use crate::{ConfigError, Settings};

/// Each key group is a label of several metrics.
const KEY_GROUPS_MAX: usize = 64;

impl Settings {
    /// The error is the first conflict between options.
    pub(crate) fn new(values: &Values) -> Result<Self, ConfigError> {
        let mut settings = Self::unchecked(values);
        settings.check_tls()?;
        protections::check(values, &settings)?;
        let has_only_a_socket = settings.port == 0 && settings.tls.port == 0 && settings.unixsocket.is_some();
        if settings.cluster.enabled && has_only_a_socket {
            return option!("port").conflict(
                "a cluster node needs a TCP port beside its Unix socket, because redirections name one",
            );
        }
        settings.check_cluster()?;
        settings.check_source(values)?;
        settings.check_listeners()?;
        check_primary(values)?;
        if settings.cluster.enabled && settings.replication.primary.is_some() {
            return option!("replicaof").conflict("replicaof directive not allowed in cluster mode");
        }
        settings.resolve_memory()?;
        settings.check_key_groups()?;
        check_socket_mode(values)?;
        settings.check_persistence()?;
        if settings.io_threads == 0 {
            let cores = thread::available_parallelism().map_or(1, usize::from);
            settings.io_threads = default_io_threads(cores, settings.process_limit());
        }
        Ok(settings)
    }

    /// The first conflict in each independent group of options.
    pub(crate) fn conflicts(values: &Values) -> impl Iterator<Item = ConfigError> {
        let mut settings = Self::unchecked(values);
        let groups = [
            settings.check_tls(),
            protections::check(values, &settings),
            settings.check_cluster(),
            settings.check_source(values),
            check_primary(values),
            settings.check_persistence(),
            check_socket_mode(values),
            settings.check_listeners(),
            settings.resolve_memory().and_then(|()| settings.check_key_groups()),
        ];
        groups.into_iter().filter_map(Result::err)
    }

    /// Lacks what depends on the machine: the memory limits in bytes, and the default number of threads.
    pub(crate) fn unchecked(values: &Values) -> Self {
        let mut settings = Self::read(values);
        // Before `cluster-databases` replaces `databases`.
        settings.tuning = settings.engine_tuning();
        settings.derive_cluster();
        settings.derive_tls();
        settings.derive_persistence(values);
        settings.noteworthy = if settings.slot_stats { 0 } else { settings.lowest_threshold() };
        settings.replication.has_default_backlog = !values.is_given(option!("repl-backlog-size"));
        settings.replication.is_durability_configured =
            values.is_given(option!("cluster-durability")) || settings.replication.writes_when_cut_off;
        settings.defrag.is_turned_off = values.is_given(option!("activedefrag")) && !settings.defrag.enabled;
        let (version, dialect) = match settings.compatibility {
            Compatibility::Redis70 => (nuthatch_proto::REDIS_VERSION, Dialect::Redis70),
            Compatibility::Redis72 => (nuthatch_proto::REDIS_VERSION, Dialect::Redis72),
            Compatibility::Redis74 => ("7.4.0", Dialect::Redis72),
        };
        settings.redis_version = version;
        settings.acl.options =
            Options { all_channels: settings.acl.all_channels, idempotent: false, dialect };
        settings
    }

    fn check_source(&self, values: &Values) -> Result<(), ConfigError> {
        let option = option!("bind-source-addr");
        let text = values.get(option);
        if self.source_address.is_none() && !text.is_empty() {
            return option
                .conflict(format!("'{text}' is not an IP address; use one of this machine's addresses"));
        }
        Ok(())
    }

    fn check_key_groups(&self) -> Result<(), ConfigError> {
        let count = self.key_groups.len();
        if count > KEY_GROUPS_MAX {
            return option!("key-groups")
                .conflict(format!("{count} patterns are more than the {KEY_GROUPS_MAX} allowed"));
        }
        Ok(())
    }
}

fn check_primary(values: &Values) -> Result<(), ConfigError> {
    let option = option!("replicaof");
    primary(values.get(option)).map(drop).or_else(|reason| option.conflict(reason))
}

fn check_socket_mode(values: &Values) -> Result<(), ConfigError> {
    let option = option!("unixsocketperm");
    if octal_mode(values.get(option)).is_none() {
        return option.conflict("expected an octal mode from 0 to 777");
    }
    Ok(())
}

/// One per core, as far as the memory limit allows for their stacks, buffers and allocator caches.
fn default_io_threads(cores: usize, memory_limit: Option<u64>) -> usize {
    const MEMORY_PER_THREAD: u64 = 16 << 20;
    memory_limit.map_or(cores, |limit| (limit / MEMORY_PER_THREAD).clamp(1, cores as u64) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_threads_fit_the_memory_limit() {
        let limits = [None, Some(8 << 30), Some(250 << 20), Some(10 << 20)];
        assert_eq!(limits.map(|limit| default_io_threads(64, limit)), [64, 64, 15, 1]);
    }
}
