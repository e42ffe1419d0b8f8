//! Whom a run is about: this server, Redis Cluster, or Valkey. They differ in their options, and in nothing else.
//!
//! All get what makes them fail over as fast as they can be asked to: Redis and Valkey a node timeout of 2 seconds, where their default
//! is 15, and leave to serve the slots of the shards that are left.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use super::cluster::Place;
use crate::conformance::Trouble;

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Target {
    /// This server.
    Nuthatch,
    /// redis-server with `cluster-enabled`.
    Redis,
    /// valkey-server, the same way.
    Valkey,
}

/// When a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// When the primary has it.
    Async,
    /// When all copies in sync have it.
    InSync,
}

impl Mode {
    /// Its name in options and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Async => "async",
            Self::InSync => "insync",
        }
    }

    /// The mode of that name.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Async, Self::InSync].into_iter().find(|mode| mode.name() == name)
    }
}

/// Whether there is such a program: the system looks for it as it will for each node.
///
/// # Errors
/// If it cannot be started.
pub fn check_binary(binary: &Path) -> Result<(), Trouble> {
    let mut command = Command::new(binary);
    command.arg("--version").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let started = command.status().map_err(Trouble::when(format!("starting {}", binary.display())));
    started.map(|_| ())
}

impl Target {
    /// Its name in options and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Nuthatch => "nuthatch",
            Self::Redis => "redis",
            Self::Valkey => "valkey",
        }
    }

    /// The target of that name.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Nuthatch, Self::Redis, Self::Valkey].into_iter().find(|target| target.name() == name)
    }

    /// Where its binary is unless somebody says otherwise.
    pub fn binary(self) -> PathBuf {
        match self {
            Self::Nuthatch => Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/release/nuthatch"),
            Self::Redis => "redis-server".into(),
            Self::Valkey => "valkey-server".into(),
        }
    }

    /// Which version a node says that it is, in INFO. Valkey also names the one of Redis that it is compatible with.
    pub fn version(self, info: &str) -> String {
        let field = match self {
            Self::Nuthatch => "nuthatch_version:",
            Self::Redis => "redis_version:",
            Self::Valkey => "valkey_version:",
        };
        let version = info.lines().find_map(|line| line.strip_prefix(field));
        version.unwrap_or_default().trim().to_owned()
    }

    /// The command that starts a node.
    pub fn command(self, binary: &Path, place: &Place, mode: Mode) -> Command {
        let mut command = Command::new(binary);
        let ip = place.ip.to_string();
        let mut options = vec![
            ("port", place.port.to_string()),
            ("bind", ip.clone()),
            ("bind-source-addr", ip.clone()),
            ("dir", place.directory.display().to_string()),
            ("enable-debug-command", "yes".to_owned()),
            ("protected-mode", "no".to_owned()),
            ("cluster-enabled", "yes".to_owned()),
            ("cluster-port", place.cluster_port.to_string()),
            ("cluster-announce-ip", ip),
            ("cluster-announce-bus-port", place.cluster_front.to_string()),
        ];
        let mut more = |name, value: &str| options.push((name, value.to_owned()));
        match self {
            Self::Nuthatch => {
                command.arg("server");
                more("io-threads", "4");
                // The nodes share a cgroup, so each would count the others' memory against its limit.
                more("memory-limit", "0");
                // A scenario that needs snapshots asks for them.
                more("save", "");
                if mode == Mode::Async {
                    more("cluster-durability", "async");
                }
            }
            Self::Redis | Self::Valkey => {
                // Its replicas follow at the port for clients: that link goes through a proxy too.
                more("cluster-announce-port", &place.front.to_string());
                more("cluster-node-timeout", "2000");
                more("cluster-require-full-coverage", "no");
                more("cluster-replica-validity-factor", "0");
                more("repl-diskless-sync-delay", "0");
                more("save", "");
                more("appendonly", "no");
            }
        }
        for (name, value) in options {
            command.arg(format!("--{name}")).arg(value);
        }
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_the_servers_own() {
        let info = "# Server\r\nredis_version:7.2.4\r\nserver_name:valkey\r\nvalkey_version:9.1.0\r\n";
        assert_eq!(Target::Valkey.version(info), "9.1.0");
        assert_eq!(Target::Redis.version(info), "7.2.4");
        assert_eq!(Target::Nuthatch.version(info), "");
    }
}
