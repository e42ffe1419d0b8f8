//! Counts what server processes do. Unlike CPU time, counts do not depend on the speed of the machine.
//!
//! Instructions come from Valgrind's callgrind, and are those of user space. The other counts come from the kernel.

use std::fs;
use std::io::{self, Read, Write};
use std::process::{Command, Stdio};

use crate::server::{Server, ServerSpec, output};

const CALLGRIND: &str = "--tool=callgrind --instr-atstart=no --fair-sched=yes --separate-threads=yes \
                         --callgrind-out-file={dir}/callgrind.%p --vgdb-prefix={dir}/vgdb";

/// Which threads count; of a peer, all must. Callgrind slows requests about fiftyfold, so timers would weigh as much more.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Threads {
    All,
    /// Those that run requests.
    Io,
    /// Those that run requests, replicate or migrate.
    IoAndReplication,
}

impl Threads {
    /// Whether the thread with this profile counts. A profile names the functions that ran, but not the thread.
    fn include(self, profile: &str) -> bool {
        let is_io = profile.contains("nuthatch_node::dispatch::");
        match self {
            Self::All => true,
            Self::Io => is_io,
            Self::IoAndReplication => is_io || profile.contains("nuthatch_node::cluster::replication::"),
        }
    }
}

/// The same server under callgrind, with one IO thread and timeouts that allow for its slowness.
pub(crate) fn under_callgrind(spec: &ServerSpec) -> ServerSpec {
    let mut wrapped = ServerSpec::new(&spec.name, "valgrind").with(CALLGRIND);
    wrapped.command.extend(spec.with("--io-threads 1").command);
    if spec.is_nuthatch() { wrapped.with("--cluster-failover-timeout 30000") } else { wrapped }
}

fn tell_callgrind(nodes: &[&Server], command: &str) -> io::Result<()> {
    for node in nodes {
        let prefix = format!("--vgdb-prefix={}/vgdb", node.dir().display());
        output(Command::new("vgdb").args([prefix, format!("--pid={}", node.id())]).args(command.split(' ')))?;
    }
    Ok(())
}

/// The instructions that nodes under callgrind run during `work`, with its result.
pub(crate) fn instructions<T>(
    nodes: &[&Server],
    threads: Threads,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<(f64, T)> {
    tell_callgrind(nodes, "instrumentation on")?;
    tell_callgrind(nodes, "zero")?;
    // Forked children write their profiles when they exit.
    take_profiles(nodes)?;
    let result = work()?;
    tell_callgrind(nodes, "dump")?;
    let mut sum = 0;
    for profile in take_profiles(nodes)? {
        if threads.include(&profile) {
            sum += total(&profile);
        }
    }
    if sum == 0 {
        return Err(
            nodes[0].error("callgrind counted nothing. A stripped binary lacks the names of its functions")
        );
    }
    Ok((sum as f64, result))
}

/// Reads and removes the profiles that callgrind has written, one for each thread.
fn take_profiles(nodes: &[&Server]) -> io::Result<Vec<String>> {
    let mut profiles = Vec::new();
    for node in nodes {
        for entry in fs::read_dir(node.dir())? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with("callgrind.") {
                profiles.push(String::from_utf8_lossy(&fs::read(entry.path())?).into_owned());
                fs::remove_file(entry.path())?;
            }
        }
    }
    Ok(profiles)
}

fn total(profile: &str) -> u64 {
    profile.lines().rev().find_map(|line| line.strip_prefix("totals: ")?.trim().parse().ok()).unwrap_or(0)
}

/// The system calls, wakeups and page faults of the nodes during `work`, with its result.
pub(crate) fn kernel_events<T>(
    nodes: &[&Server],
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<([f64; 3], T)> {
    let ids = Vec::from_iter(nodes.iter().map(|node| node.id().to_string())).join(",");
    let mut perf = Command::new("perf")
        .args(["stat", "-x", ",", "-e", "raw_syscalls:sys_enter,page-faults", "-p", &ids, "--", "cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| io::Error::other(format!("cannot start perf: {error}")))?;
    // perf counts for as long as `cat` runs, and the echo shows that it has begun. A failure shows in the report below.
    if let (Some(input), Some(echo)) = (&mut perf.stdin, &mut perf.stdout) {
        let _ = input.write_all(b"\n").and_then(|()| echo.read_exact(&mut [0]));
    }
    let wakeups = || nodes.iter().map(|node| node.wakeups()).sum::<u64>();
    let before = wakeups();
    let result = work();
    let woken = wakeups().saturating_sub(before);
    let report = String::from_utf8_lossy(&perf.wait_with_output()?.stderr).into_owned();
    let counts =
        Vec::from_iter(report.lines().filter_map(|line| line.split(',').next()?.parse::<f64>().ok()));
    let [syscalls, faults] = counts[..] else {
        return Err(io::Error::other(format!("perf cannot count system calls. It may need root: {report}")));
    };
    Ok(([syscalls, woken as f64, faults], result?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_is_known_by_its_functions() {
        let counted = |function: &str| {
            let profile = format!("summary: 7\nfn=(1) {function}\n0 42\n\ntotals: 42\n");
            assert_eq!(total(&profile), 42);
            [Threads::All, Threads::IoAndReplication, Threads::Io].map(|threads| threads.include(&profile))
        };
        assert_eq!(counted("nuthatch_node::dispatch::execute::data"), [true, true, true]);
        assert_eq!(counted("nuthatch_node::cluster::replication::driver::tick"), [true, true, false]);
        assert_eq!(counted("nuthatch_node::sys::reclaim::Reclaimer::step"), [true, false, false]);
    }
}
