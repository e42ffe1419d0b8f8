//! What the servers' processes run with where their clock or their disk is to be broken: a library that stands between them and
//! the system's calls. Without root, and without a word of it in the server.
//!
//! Disks are harmed by a few lines of C that are compiled for the run (`disk.c`), wall clocks set by libfaketime, which is in
//! every distribution. Leases do not follow the wall clock: how fast their clock runs the server itself has to be told
//! ([`CLOCK_RATE`]).

use std::fs;
use std::path::Path;
use std::process::Command;

use nuthatch_node::failpoints::CLOCK_RATE;

use crate::conformance::Trouble;

/// Where Debian has libfaketime.
const FAKETIME: &str = if cfg!(target_arch = "aarch64") {
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1"
} else {
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1"
};

/// The file in a node's directory that it relies on.
pub const METADATA_FILE: &str = "metadata.redb";

/// The file beside it that says what it was when it was synced last.
pub const UNDO_FILE: &str = "disk.undo";

/// The file beside them that is there once something of the metadata file was refused.
pub const REFUSED_FILE: &str = "disk.refused";

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Preload {
    /// Nothing.
    Nothing,
    /// What can have a disk fail.
    Disk,
    /// What can set a wall clock.
    Clock,
    /// Lease clocks that run so many thousandths faster on every other node of a shard, and slower on the rest.
    Rate(i32),
}

impl Preload {
    /// Makes what processes of a run in that directory need.
    ///
    /// # Errors
    /// If there is no C compiler, or no libfaketime.
    pub fn prepare(self, directory: &Path) -> Result<(), Trouble> {
        match self {
            Self::Nothing | Self::Rate(_) => Ok(()),
            Self::Clock if Path::new(FAKETIME).exists() => Ok(()),
            Self::Clock => Err(Trouble(format!("there is no {FAKETIME}: install libfaketime"))),
            Self::Disk => {
                let source = directory.join("disk.c");
                fs::write(&source, include_str!("disk.c")).map_err(Trouble::when("writing disk.c"))?;
                let mut compiler = Command::new("cc");
                compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(directory.join("disk.so")).arg(source);
                let status = compiler.status().map_err(Trouble::when("starting the C compiler"))?;
                if status.success() { Ok(()) } else { Err(Trouble("disk.c does not compile".to_owned())) }
            }
        }
    }

    /// Whether a process that answers runs with it: a wrapper or another kind of binary may have dropped it, and then nothing breaks.
    ///
    /// # Errors
    /// If not.
    pub fn check(self, process: u32) -> Result<(), Trouble> {
        let (file, trace) = match self {
            Self::Nothing => return Ok(()),
            Self::Disk => ("maps", "disk.so"),
            Self::Clock => ("maps", "libfaketime"),
            Self::Rate(_) => ("environ", CLOCK_RATE),
        };
        let path = format!("/proc/{process}/{file}");
        let text = fs::read(&path).map_err(Trouble::when(format!("reading {path}")))?;
        let is_there = text.windows(trace.len()).any(|window| window == trace.as_bytes());
        if is_there { Ok(()) } else { Err(Trouble(format!("process {process} runs without {trace}"))) }
    }

    /// Has a node run with it that is that member of its shard. `directory` is the run's, `own` the node's.
    pub fn add_to(
        self,
        command: &mut Command,
        (shard, member): (usize, usize),
        directory: &Path,
        own: &Path,
    ) {
        match self {
            Self::Nothing => {}
            Self::Disk => {
                command.env("LD_PRELOAD", directory.join("disk.so")).env("DISK_FAULT", own.join("disk"));
                command.env("DISK_FILE", own.join(METADATA_FILE)).env("DISK_UNDO", own.join(UNDO_FILE));
                command.env("DISK_REFUSED", own.join(REFUSED_FILE));
            }
            Self::Clock => {
                command.env("LD_PRELOAD", FAKETIME).env("FAKETIME_TIMESTAMP_FILE", own.join("clock"));
                command.envs([("FAKETIME_CACHE_DURATION", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
            }
            Self::Rate(rate) => {
                // Who is fast is its primary in one shard, and the replica in the next.
                let rate = if (shard + member).is_multiple_of(2) { rate } else { -rate };
                command.env(CLOCK_RATE, rate.to_string());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clocks_of_a_shard_differ() {
        let rate = |shard, member| {
            let mut command = Command::new("server");
            Preload::Rate(5).add_to(&mut command, (shard, member), Path::new(""), Path::new(""));
            let set = command.get_envs().find(|(name, _)| *name == CLOCK_RATE).and_then(|(_, rate)| rate);
            set.expect("it is set").to_owned()
        };
        for shard in 0..4 {
            assert_ne!(rate(shard, 0), rate(shard, 1), "shard {shard}");
            assert_ne!(rate(shard, 0), rate(shard + 1, 0), "all primaries would be fast, or all slow");
        }
    }
}
