//! A server process under measurement: started on a CPU of its own, watched through /proc, ended with the run.
//!
//! CPU time is the user and system time of the process and its children.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;

use nuthatch_harness::{Connection, Process, Signal, TIMEOUT, free_ports, wait_until};
use nuthatch_proto::resp::encode_request;
use tempfile::TempDir;

/// How a server is started: a name, and a command in which `{port}` and `{dir}` are filled in. `{port1}` and `{port2}`
/// are the next two ports.
#[derive(Debug, Clone)]
pub struct ServerSpec {
    /// What it is called in the report.
    pub name: String,
    /// The words of its command line.
    pub command: Vec<String>,
    /// The contents of `{dir}/config`, filled in likewise.
    pub config: String,
}

impl ServerSpec {
    /// Reads `NAME=command with {port} {dir}`; words are split at spaces, `""` is an empty one.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (name, command) = text.split_once('=').ok_or("expected NAME=COMMAND")?;
        let command: Vec<String> = words(command).collect();
        if command.is_empty() {
            return Err("the command is empty".to_owned());
        }
        Ok(Self { name: name.to_owned(), command, config: String::new() })
    }

    /// A program without arguments.
    pub fn new(name: &str, program: &str) -> Self {
        Self { name: name.to_owned(), command: vec![program.to_owned()], config: String::new() }
    }

    /// The same with more arguments, split as in [`parse`](Self::parse).
    #[must_use]
    pub fn with(&self, more: &str) -> Self {
        Self { command: self.command.iter().cloned().chain(words(more)).collect(), ..self.clone() }
    }

    pub(crate) fn is_nuthatch(&self) -> bool {
        self.command.iter().any(|word| word == "server")
    }
}

/// The standard output of a program that must succeed.
pub(crate) fn output(command: &mut Command) -> io::Result<String> {
    let output =
        command.output().map_err(|error| io::Error::other(format!("cannot start {command:?}: {error}")))?;
    if !output.status.success() {
        return Err(io::Error::other(format!(
            "{command:?} failed: {}",
            String::from_utf8_lossy(&output.stderr)
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn words(line: &str) -> impl Iterator<Item = String> {
    line.split_whitespace().map(|word| if word == "\"\"" { "" } else { word }.to_owned())
}

/// A connection to a local port.
pub fn connect(port: u16) -> io::Result<Connection> {
    Connection::connect(([127, 0, 0, 1], port).into(), TIMEOUT)
}

/// A server that runs until it is dropped.
#[derive(Debug)]
pub struct Server {
    /// Its name in the report.
    pub name: String,
    /// Where it listens, on the loopback address.
    pub port: u16,
    process: Process,
    dir: TempDir,
}

impl Server {
    /// Starts a server on these CPUs and waits until it answers.
    pub fn start(spec: &ServerSpec, cpus: &str) -> io::Result<Self> {
        let mut server = Self::spawn(spec, cpus)?;
        server.wait_until_ready()?;
        Ok(server)
    }

    pub(crate) fn wait_until_ready(&mut self) -> io::Result<()> {
        self.process.wait_until_ready(([127, 0, 0, 1], self.port).into())
    }

    /// The same without waiting, for a server that does not speak RESP.
    pub(crate) fn spawn(spec: &ServerSpec, cpus: &str) -> io::Result<Self> {
        let port = free_ports(3);
        let dir = TempDir::with_prefix("nuthatch-compare-")?;
        let fill = |word: &String| {
            let word =
                word.replace("{port1}", &(port + 1).to_string()).replace("{port2}", &(port + 2).to_string());
            word.replace("{port}", &port.to_string()).replace("{dir}", &dir.path().display().to_string())
        };
        fs::write(dir.path().join("config"), fill(&spec.config))?;
        let mut command = Command::new("taskset");
        command.args(["-c", cpus]).args(spec.command.iter().map(fill));
        let process = Process::spawn(command, &dir.path().join("log"))?;
        Ok(Self { name: spec.name.clone(), port, process, dir })
    }

    /// Its directory.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// What it has logged.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) -> io::Result<()> {
        self.process.signal(Signal::KILL)?;
        self.process.wait();
        Ok(())
    }

    /// An error that names this server.
    pub fn error(&self, problem: &str) -> io::Error {
        io::Error::other(format!("{}: {problem}", self.name))
    }

    /// Runs a command. Returns the reply if it is text or a number; an error reply is an error.
    pub fn ask(&self, line: &str) -> io::Result<String> {
        let reply = connect(self.port)?.ask(line)?;
        if let Some(error) = reply.as_error() {
            return Err(self.error(&format!("{line}: {error}")));
        }
        Ok(reply
            .as_integer()
            .map_or_else(|| reply.as_text().unwrap_or_default().to_owned(), |number| number.to_string()))
    }

    /// Repeats a command until its reply passes the test.
    pub fn wait_for(&self, line: &str, holds: impl Fn(&str) -> bool) -> io::Result<()> {
        let in_time = wait_until(|| self.ask(line).is_ok_and(|reply| holds(&reply)));
        in_time
            .then_some(())
            .ok_or_else(|| self.error(&format!("timed out; {line} gives {:?}", self.ask(line))))
    }

    /// Sends commands in pipelines; `;` separates several in one item. Fails at the first error but OOM, which Redis answers at
    /// times while it evicts.
    pub fn fill(&self, mut lines: impl Iterator<Item = String>) -> io::Result<()> {
        let mut connection = connect(self.port)?;
        loop {
            let (mut requests, mut count) = (Vec::new(), 0);
            for line in lines.by_ref().take(500) {
                for command in line.split(';') {
                    encode_request(&mut requests, &command.split(' ').collect::<Vec<_>>());
                    count += 1;
                }
            }
            if count == 0 {
                return Ok(());
            }
            connection.write_all(&requests)?;
            for _ in 0..count {
                if let Some(error) = connection.frame()?.as_error().filter(|error| !error.starts_with("OOM"))
                {
                    return Err(self.error(error));
                }
            }
        }
    }

    /// Its resident memory, in bytes.
    pub fn resident_bytes(&self) -> u64 {
        tree(self.process.id()).into_iter().map(|process| status_bytes(process, "VmRSS:")).sum()
    }

    /// The part of its main process's resident memory that maps files, mostly code.
    pub(crate) fn resident_file_bytes(&self) -> u64 {
        status_bytes(self.process.id(), "RssFile:")
    }

    pub(crate) fn id(&self) -> u32 {
        self.process.id()
    }

    /// How often its present threads have gone to sleep.
    pub(crate) fn wakeups(&self) -> u64 {
        let mut sum = 0;
        for thread in fs::read_dir(format!("/proc/{}/task", self.id())).into_iter().flatten().flatten() {
            let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
            let line = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
            sum += line.and_then(|count| count.trim().parse().ok()).unwrap_or(0);
        }
        sum
    }

    /// Its minor page faults so far.
    pub(crate) fn page_faults(&self) -> u64 {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.process.id())).unwrap_or_default();
        let mut fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields).split_whitespace();
        fields.nth(7).and_then(|faults| faults.parse().ok()).unwrap_or(0)
    }
}

/// The CPU time that servers have used together, in nanoseconds.
pub fn cpu_nanoseconds(servers: &[Server]) -> u64 {
    servers.iter().flat_map(|server| tree(server.process.id())).map(run_time).sum()
}

/// A process and its descendants.
fn tree(root: u32) -> Vec<u32> {
    let mut found = vec![root];
    let mut next = 0;
    let parents = parents();
    while next < found.len() {
        let parent = found[next];
        found.extend(parents.iter().filter(|(_, of)| *of == parent).map(|(process, _)| *process));
        next += 1;
    }
    found
}

/// Every process with its parent.
fn parents() -> Vec<(u32, u32)> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries
        .filter_map(|entry| {
            let process = entry.ok()?.file_name().to_str()?.parse().ok()?;
            let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
            // After the name in parentheses: the state, then the parent.
            let parent = stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()?;
            Some((process, parent))
        })
        .collect()
}

/// Nanoseconds of CPU time, in ticks of 10 ms. The finer counters of the threads would leave out those that have ended.
fn run_time(process: u32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields).split_whitespace();
    fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>() * 10_000_000
}

fn status_bytes(process: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kilobytes = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kilobytes.unwrap_or(0) * 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_line_is_split_at_spaces() {
        let spec = ServerSpec::parse("redis=redis-server --port {port} --save \"\"").expect("well-formed");
        assert_eq!(spec.name, "redis");
        assert_eq!(spec.command, ["redis-server", "--port", "{port}", "--save", ""]);
        assert!(ServerSpec::parse("redis").is_err());
        assert!(ServerSpec::parse("redis= ").is_err());
    }

    #[test]
    #[ignore = "needs CPU times in /proc"]
    fn this_process_has_used_time_and_memory() {
        let me = std::process::id();
        assert!(tree(me).contains(&me));
        let (before, began) = (run_time(me), std::time::Instant::now());
        let busy = move || while run_time(me) < before + 50_000_000 && began.elapsed() < TIMEOUT {};
        std::thread::spawn(busy).join().expect("it does not panic");
        assert!(run_time(me) >= before + 50_000_000, "a thread that has ended still counts");
        assert!(status_bytes(me, "VmRSS:") > 100_000);
    }
}
