//! Which Tcl suites there are: their sources, their units, and the few edits that they need.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use nuthatch_harness::Peer;
use tempfile::TempDir;

use crate::conformance::debian::Archive;
use crate::conformance::{Trouble, programs};

/// A peer's suite, and how Nuthatch is deployed for it.
#[derive(Debug)]
pub struct Suite {
    /// Its name on the command line and in reports.
    pub name: &'static str,
    pub(super) source: &'static Source,
    pub(super) mode: Mode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Standalone,
    /// One node that owns all slots.
    Cluster,
    /// The proxy port of a replica in the single layout. The peer is standalone.
    Proxy,
}

#[derive(Debug)]
pub(super) struct Source {
    pub(super) archive: Archive,
    pub(super) peer: Peer,
    /// Besides [`COMMON_UNITS`].
    own_units: &'static str,
    edits: &'static [Edit],
}

/// Replaces the first `count` occurrences of a text in a file under `tests`.
#[derive(Debug)]
struct Edit {
    file: &'static str,
    old: &'static str,
    new: &'static str,
    count: usize,
}

/// The units of both suites that have cases for an external server.
const COMMON_UNITS: &str = "type/string type/incr type/list type/list-3 type/set type/zset type/hash type/stream \
    type/stream-cgroups acl acl-v2 bitfield bitops dump expire functions geo hyperloglog info-command introspection \
    introspection-2 keyspace latency-monitor lazyfree multi other pause protocol pubsub pubsubshard quit replybufsize scan \
    scripting slowlog sort tracking violations";

/// Units that the suites skip against an external server. They start standalone servers themselves.
pub(super) const SELF_LAUNCHING: [&str; 2] = ["unit/acl", "unit/acl-v2"];

/// The topics that run through the proxy port. The others are about one server process.
const PROXY_TOPICS: &str =
    "type bitops bitfield geo hyperloglog keyspace scan expire sort dump multi scripting functions pubsub";

const SHARD_CHANNELS: Edit =
    Edit { file: "unit/pubsubshard.tcl", old: "pubsubshard external:skip", new: "pubsubshard", count: 1 };

const VALKEY: Source = Source {
    archive: Archive {
        package: "valkey",
        version: "9.1.2",
        compression: "gz",
        sha1: "f9faa46df0782fe6237dd977b3074c5316df3558",
        sha256: "8e8557da7426a51b4e0fb514a65ef6241dc7c85cb408243af389070abf379cec",
    },
    peer: Peer::Valkey,
    own_units: "commandlog hashexpire",
    edits: &[
        SHARD_CHANNELS,
        // A misspelt name would be sent to the machine's resolver.
        Edit { file: "unit/multi.tcl", old: "localhost_", new: "127.0.0.1", count: 2 },
        // Valkey frees lazily by default, and so replicates UNLINK where Redis replicates DEL.
        Edit {
            file: "test_helper.tcl",
            old: "![string match $pattern $value]",
            new: "![string match [regsub ^unlink $pattern del] [regsub ^unlink $value del]]",
            count: 1,
        },
    ],
};

const REDIS: Source = Source {
    archive: Archive {
        package: "redis",
        version: "8.6.3",
        compression: "gz",
        sha1: "6187b6b0e62284c4d8109cd133cd5b4c2082aeb0",
        sha256: "58d0d1eb49a1ea6c2179659707fec171b1e2e2b8d5157ed2ec59d1d66ad5a654",
    },
    peer: Peer::Redis8,
    own_units: "type/hash-field-expire hotkeys info-keysizes networking querybuf",
    edits: &[
        SHARD_CHANNELS,
        Edit { file: "unit/multi.tcl", old: "localhsot", new: "127.0.0.1", count: 2 },
        // These cases need only one server.
        Edit { file: "unit/hotkeys.tcl", old: "{external:skip \"hotkeys\"}", new: "{hotkeys}", count: 1 },
        Edit {
            file: "unit/type/hash-field-expire.tcl",
            old: "external:skip needs:debug",
            new: "needs:debug",
            count: 1,
        },
        // Through a proxy port each CONFIG SET is a Raft entry, so only the options that have changed are restored.
        Edit {
            file: "support/server.tcl",
            old: "catch {r config set $param $val}",
            new: "catch {if {[r config get $param] ne [list $param $val]} {r config set $param $val}}",
            count: 1,
        },
        // Only Nuthatch has this field.
        Edit {
            file: "unit/info-keysizes.tcl",
            old: "[$server info keysizes]",
            new: "[regsub {keysizes_age_seconds:\\S*} [$server info keysizes] {}]",
            count: 1,
        },
    ],
};

/// All of them.
pub const SUITES: [Suite; 4] = [
    Suite { name: "tcl-valkey", source: &VALKEY, mode: Mode::Standalone },
    Suite { name: "tcl-redis", source: &REDIS, mode: Mode::Standalone },
    Suite { name: "tcl-redis-cluster", source: &REDIS, mode: Mode::Cluster },
    Suite { name: "tcl-redis-proxy", source: &REDIS, mode: Mode::Proxy },
];

impl Suite {
    /// Its units, as the suite names them.
    pub fn units(&self) -> Vec<String> {
        let names = COMMON_UNITS.split(' ').chain(self.source.own_units.split(' '));
        let mut units = Vec::from_iter(names.map(|name| format!("unit/{name}")));
        units.retain(|unit| match self.mode {
            Mode::Standalone => true,
            Mode::Cluster => !SELF_LAUNCHING.contains(&&**unit),
            Mode::Proxy => PROXY_TOPICS.split(' ').any(|topic| unit.split('/').nth(1) == Some(topic)),
        });
        units
    }

    /// Whether CI runs a share of it.
    pub fn is_in_ci(&self) -> bool {
        self.mode != Mode::Cluster
    }
}

impl Source {
    /// An edited copy for one run, with links to the peer's programs in `src`.
    pub(super) fn copy(&self, work: &Path, peer: &Path) -> Result<TempDir, Trouble> {
        let source = self.archive.unpack(work)?;
        let copy = TempDir::with_prefix_in("suite-", work).map_err(Trouble::when("copying the suite"))?;
        programs::run(
            Command::new("cp")
                .arg("-R")
                .args([source.join("runtest"), source.join("tests")])
                .arg(copy.path()),
        )?;
        for Edit { file, old, new, count } in self.edits {
            let path = copy.path().join("tests").join(file);
            let text = fs::read_to_string(&path).map_err(Trouble::when(format!("reading {file}")))?;
            if text.matches(old).count() < *count {
                return Err(Trouble(format!("{file} lacks '{old}'")));
            }
            fs::write(&path, text.replacen(old, new, *count))
                .map_err(Trouble::when(format!("editing {file}")))?;
        }
        let programs = copy.path().join("src");
        fs::create_dir(&programs).map_err(Trouble::when("copying the suite"))?;
        for tool in ["server", "cli", "benchmark", "check-aof", "check-rdb", "sentinel"] {
            let name = format!("{}-{tool}", self.archive.package);
            symlink(peer.with_file_name(&name), programs.join(&name))
                .map_err(Trouble::when(format!("linking {name}")))?;
        }
        Ok(copy)
    }
}
