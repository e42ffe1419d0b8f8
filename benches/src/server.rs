//! A server process under measurement: started on a CPU of its own, watched through /proc, ended with the run.
//!
//! CPU time is the user and system time of the process and its children.

use std::fs;
use std::io;
use std::net::TcpStream;
use std::process::Command;

use nuthatch_harness::{Connection, Process, TIMEOUT, free_port};
use tempfile::TempDir;

/// How a server is started: a name, and a command in which `{port}` and `{dir}` are filled in.
#[derive(Debug, Clone)]
pub struct ServerSpec {
    /// What it is called in the report.
    pub name: String,
    /// The words of its command line.
    pub command: Vec<String>,
}

impl ServerSpec {
    /// Reads `NAME=command with {port} {dir}`; words are split at spaces, `""` is an empty one.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (name, command) = text.split_once('=').ok_or("expected NAME=COMMAND")?;
        let word = |word: &str| if word == "\"\"" { String::new() } else { word.to_owned() };
        let command: Vec<String> = command.split_whitespace().map(word).collect();
        if command.is_empty() {
            return Err("the command is empty".to_owned());
        }
        Ok(Self { name: name.to_owned(), command })
    }

    /// The same with more arguments.
    #[must_use]
    pub fn with(&self, more: &[&str]) -> Self {
        let command = self.command.iter().cloned().chain(more.iter().map(|&word| word.to_owned()));
        Self { name: self.name.clone(), command: command.collect() }
    }
}

/// A server that runs until it is dropped.
#[derive(Debug)]
pub struct Server {
    /// Its name in the report.
    pub name: String,
    /// Where it listens, on the loopback address.
    pub port: u16,
    process: Process,
    _dir: TempDir,
}

impl Server {
    /// Starts a server on one CPU and waits until it answers.
    pub fn start(spec: &ServerSpec, cpu: usize) -> io::Result<Self> {
        let port = free_port();
        let dir = TempDir::with_prefix("nuthatch-compare-")?;
        let fill = |word: &String| {
            word.replace("{port}", &port.to_string()).replace("{dir}", &dir.path().display().to_string())
        };
        let mut command = Command::new("taskset");
        command.args(["-c", &cpu.to_string()]).args(spec.command.iter().map(fill));
        let mut process = Process::spawn(command, &dir.path().join("log"))?;
        process.wait_until_ready(([127, 0, 0, 1], port).into())?;
        Ok(Self { name: spec.name.clone(), port, process, _dir: dir })
    }

    /// A connection to it.
    pub fn connect(&self) -> io::Result<TcpStream> {
        TcpStream::connect(("127.0.0.1", self.port))
    }

    /// Runs a command whose reply is text. An error reply is an error.
    pub fn ask(&self, line: &str) -> io::Result<String> {
        let reply = Connection::connect(([127, 0, 0, 1], self.port).into(), TIMEOUT)?.ask(line)?;
        match reply.as_text().filter(|_| reply.as_error().is_none()) {
            Some(text) => Ok(text.to_owned()),
            None => Err(io::Error::other(format!("{} answers {line} with {reply:?}", self.name))),
        }
    }

    /// Its resident memory, in bytes.
    pub fn resident_bytes(&self) -> u64 {
        tree(self.process.id()).into_iter().map(resident).sum()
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

fn resident(process: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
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
    fn this_process_has_used_time_and_memory() {
        let me = std::process::id();
        assert!(tree(me).contains(&me));
        let (before, began) = (run_time(me), std::time::Instant::now());
        let busy = move || while run_time(me) < before + 50_000_000 && began.elapsed() < TIMEOUT {};
        std::thread::spawn(busy).join().expect("it does not panic");
        assert!(run_time(me) >= before + 50_000_000, "a thread that has ended still counts");
        assert!(resident(me) > 100_000);
    }
}
