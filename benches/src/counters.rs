//! Counts what server processes do. Unlike CPU time, counts do not depend on the speed of the machine.
//!
//! Instructions come from Valgrind's callgrind, and are those of user space. The other counts come from the kernel.

use std::io::{self, Read, Write};
use std::panic::resume_unwind;
use std::process::{Child, Command, Stdio};
use std::{fs, thread};

use crate::server::{Server, ServerSpec, output};

const CALLGRIND: &str = "--tool=callgrind --instr-atstart=no --fair-sched=yes --separate-threads=yes \
                         --callgrind-out-file={dir}/callgrind.%p --vgdb-prefix={dir}/vgdb";

/// What callgrind has written about some processes.
pub(crate) struct Profiles(Vec<String>);

impl Profiles {
    /// The instructions of all threads.
    pub(crate) fn total(&self) -> u64 {
        self.threads().sum()
    }

    /// The instructions of the thread that has run most.
    pub(crate) fn busiest_thread(&self) -> u64 {
        self.threads().max().unwrap_or(0)
    }

    fn threads(&self) -> impl Iterator<Item = u64> {
        let lines = self.0.iter().flat_map(|profile| profile.lines());
        lines.filter_map(|line| line.strip_prefix("totals: ")?.trim().parse().ok())
    }

    /// The instructions of a function, with those of the functions that it calls.
    pub(crate) fn inclusive(&self, function: &str) -> u64 {
        let mut sum = 0;
        for profile in &self.0 {
            // A name appears once, behind the number by which later lines refer to it.
            let mut numbers = Vec::new();
            let mut is_inside = false;
            for line in profile.lines() {
                if let Some((key @ ("fn" | "cfn"), value)) = line.split_once('=') {
                    let (number, name) = value.split_once(' ').unwrap_or((value, ""));
                    if name == function {
                        numbers.push(number);
                    }
                    if key == "fn" {
                        is_inside = numbers.contains(&number);
                    }
                } else if is_inside
                    && line.starts_with(|first: char| first.is_ascii_digit() || "+-*".contains(first))
                {
                    sum += line.split(' ').nth(1).and_then(|cost| cost.parse().ok()).unwrap_or(0);
                }
            }
        }
        sum
    }
}

/// The same server under callgrind, with one IO thread and timeouts that allow for its slowness.
pub(crate) fn under_callgrind(spec: &ServerSpec) -> ServerSpec {
    let mut wrapped = ServerSpec::new(&spec.name, "valgrind").with(CALLGRIND);
    wrapped.command.extend(spec.with("--io-threads 1").command);
    if spec.is_nuthatch() { wrapped.with("--cluster-failover-timeout 30000") } else { wrapped }
}

/// Sends monitor commands to all nodes at once.
fn tell_callgrind(nodes: &[&Server], commands: &[&str]) -> io::Result<()> {
    let tell = |node: &&Server| {
        let mut vgdb = Command::new("vgdb");
        vgdb.args([format!("--vgdb-prefix={}/vgdb", node.dir().display()), format!("--pid={}", node.id())]);
        for command in commands {
            vgdb.arg("-c").args(command.split(' '));
        }
        output(&mut vgdb)
    };
    in_parallel(nodes, tell).map(drop)
}

/// Runs `work` on each item in a thread of its own. Returns the results in their order, or the first error.
pub(crate) fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&T) -> io::Result<R> + Sync,
) -> io::Result<Vec<R>> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(items.iter().map(|item| scope.spawn(|| work(item))));
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
    })
}

/// What nodes under callgrind run during `work`, with its result.
pub(crate) fn profile<T>(
    nodes: &[&Server],
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<(Profiles, T)> {
    tell_callgrind(nodes, &["instrumentation on", "zero"])?;
    // Forked children write their profiles when they exit.
    take_profiles(nodes)?;
    let result = work()?;
    tell_callgrind(nodes, &["dump"])?;
    Ok((Profiles(take_profiles(nodes)?), result))
}

/// Reads and removes the profiles that callgrind has written.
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

/// The system calls, wakeups and page faults of the nodes during `work`, with its result.
pub(crate) fn kernel_events<T>(
    nodes: &[&Server],
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<([f64; 3], T)> {
    let perf = attach_perf(nodes)?;
    let wakeups = || nodes.iter().map(|node| node.wakeups()).sum::<u64>();
    let before = wakeups();
    let result = work();
    let woken = wakeups().saturating_sub(before);
    let report = String::from_utf8_lossy(&perf.wait_with_output()?.stderr).into_owned();
    let counts =
        Vec::from_iter(report.lines().filter_map(|line| line.split(',').next()?.parse::<f64>().ok()));
    let [syscalls, faults] = counts[..] else {
        return Err(io::Error::other(format!("perf reported no counts: {report}")));
    };
    Ok(([syscalls, woken as f64, faults], result?))
}

/// perf counts for as long as `cat` runs, and the echo shows that it has begun.
fn attach_perf(nodes: &[&Server]) -> io::Result<Child> {
    let ids = Vec::from_iter(nodes.iter().map(|node| node.id().to_string())).join(",");
    let mut report = Vec::new();
    // perf fails if a thread exits while it attaches.
    for _ in 0..5 {
        let mut perf = Command::new("perf")
            .args(["stat", "-x", ",", "-e", "raw_syscalls:sys_enter,page-faults", "-p", &ids, "--", "cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| io::Error::other(format!("cannot start perf: {error}")))?;
        if let (Some(input), Some(echo)) = (&mut perf.stdin, &mut perf.stdout)
            && input.write_all(b"\n").and_then(|()| echo.read_exact(&mut [0])).is_ok()
        {
            return Ok(perf);
        }
        report = perf.wait_with_output()?.stderr;
    }
    let report = String::from_utf8_lossy(&report);
    Err(io::Error::other(format!("perf cannot count system calls. It may need root: {report}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_counts_with_its_calls_and_without_its_callers() {
        let profile = "summary: 62\nfn=(1) main\n0 5\ncfn=(2) serve\ncalls=3 0\n* 50\n\n\
                       fn=(2)\n0 20\ncfn=(3) serve_one\ncalls=1 0\n+1 30\n\nfn=(3)\n0 30\n\ntotals: 55\n";
        let profiles = Profiles(vec![profile.to_owned(); 2]);
        assert_eq!(profiles.total(), 110);
        assert_eq!(
            ["main", "serve", "serve_one", "other"].map(|name| profiles.inclusive(name)),
            [110, 100, 60, 0]
        );
    }
}
