//! Real servers on loopback ports: start, ask, kill, start again.
//!
//! A [`Server`] is one process in a directory of its own, on a port whose cluster port is free as well. It is killed and
//! its directory removed when it is dropped. Tests wait for conditions ([`eventually`]), never for time: the limit there
//! only ends a test that has failed.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::{fs, io, thread};

use nuthatch_proto::resp::Frame;
use tempfile::TempDir;

use crate::reply::{field, retry_after, to_text};
use crate::simulation::{self, Host};
use crate::{Connection, Peer, Process, Signal, TIMEOUT, eventually, free_port};

/// What a process is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A node of a cluster.
    Node,
    /// A server on its own.
    Standalone,
    /// Redis or Valkey.
    Peer,
}

/// One server process.
#[derive(Debug)]
pub struct Server {
    kind: Kind,
    binary: PathBuf,
    directory: TempDir,
    /// Its port for clients.
    pub port: u16,
    /// Its Sentinel port and its proxy port.
    listeners: Option<[u16; 2]>,
    options: Vec<String>,
    /// Variables and their values.
    environment: Vec<(String, String)>,
    process: Option<Process>,
    /// The peak resident memory of the processes that it has killed.
    killed_peak: AtomicU64,
    /// `None` in real time.
    host: Option<Host>,
}

impl Server {
    /// A node of a cluster, started and answering.
    pub fn start(binary: &str, options: &[&str]) -> Self {
        Self::stopped(Kind::Node, binary, options).started()
    }

    /// The same with options that name its own port.
    pub fn start_at(binary: &str, options: impl FnOnce(u16) -> Vec<String>) -> Self {
        let mut server = Self::stopped(Kind::Node, binary, &[]);
        server.options = options(server.port);
        server.started()
    }

    /// A node of a cluster with a Sentinel port and a proxy port, started and answering.
    pub fn start_with_listeners(binary: &str, options: &[&str]) -> Self {
        let mut server = Self::stopped(Kind::Node, binary, options);
        server.add_listeners();
        server.started()
    }

    /// A proxy-only node that looks for the cluster of these seeds. [`await_ready`](Self::await_ready) waits until it has joined.
    pub fn proxy_only(binary: &str, seeds: &[Self], options: &[&str]) -> Self {
        let seeds = Vec::from_iter(seeds.iter().map(|seed| seed.address().to_string())).join(",");
        Self::start_with_listeners(binary, &[&["--proxy-only", "yes", "--join", &seeds], options].concat())
    }

    /// Waits until the readiness probe of this cluster node would succeed.
    #[track_caller]
    pub fn await_ready(&self) {
        eventually("the node is ready", || self.find_info("node_readiness").as_deref() == Some("ready"));
    }

    /// Gives it a Sentinel port and a proxy port from its next start on.
    pub fn add_listeners(&mut self) {
        self.listeners = Some([free_port(), free_port()]);
    }

    /// A server that is in no cluster, started and answering.
    pub fn standalone(binary: &str, options: &[&str]) -> Self {
        Self::stopped(Kind::Standalone, binary, options).started()
    }

    /// Redis or Valkey, started and answering.
    ///
    /// # Panics
    /// If it is not installed.
    pub fn peer(peer: Peer, options: &[&str]) -> Self {
        Self::stopped(Kind::Peer, &peer.binary(), options).started()
    }

    /// A server that has a port and an empty directory but does not run yet. [`restart`](Self::restart) starts it.
    pub fn stopped(kind: Kind, binary: &str, options: &[&str]) -> Self {
        let port = free_port();
        // Never one that was there: a run that was cut short leaves the files of its cluster.
        let directory = TempDir::with_prefix(format!("nuthatch-process-{port}-"));
        let directory = directory.expect("the temporary directory is writable");
        let options = options.iter().map(|&option| option.to_owned()).collect();
        Self {
            kind,
            binary: binary.into(),
            directory,
            port,
            listeners: None,
            options,
            environment: Vec::new(),
            process: None,
            killed_peak: AtomicU64::new(0),
            host: simulation::is_active().then(Host::add),
        }
    }

    pub(crate) fn host(&self) -> &Host {
        self.host.as_ref().expect("the test begins with `simulate!`")
    }

    fn started(mut self) -> Self {
        self.restart();
        self
    }

    /// Where clients connect.
    pub fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.port).into()
    }

    /// The address of its Sentinel port.
    pub fn sentinel_address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.listeners.expect("it was given listeners")[0]).into()
    }

    /// The address of its proxy port.
    pub fn proxy_address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.listeners.expect("it was given listeners")[1]).into()
    }

    /// The data directory. The file `log` in it receives the server's output.
    pub fn dir(&self) -> &Path {
        self.directory.path()
    }

    /// Sets the binary for the next start, as an upgrade does.
    pub fn set_binary(&mut self, binary: &str) {
        self.binary = binary.into();
    }

    /// Sets a variable of its environment, and starts it anew with that.
    pub fn restart_with(&mut self, variable: &str, value: &str) {
        self.set_variable(variable, value);
        self.restart();
    }

    /// Sets a variable of its environment for its next start.
    pub fn set_variable(&mut self, variable: &str, value: &str) {
        self.environment.push((variable.to_owned(), value.to_owned()));
    }

    /// Preloads a shared library from the next start on.
    pub fn preload(&mut self, library: &Path) {
        // The loader splits `LD_PRELOAD` at spaces, which the directory may contain.
        self.set_variable("LD_LIBRARY_PATH", &library.parent().expect("a directory").to_string_lossy());
        self.set_variable("LD_PRELOAD", &library.file_name().expect("a file").to_string_lossy());
    }

    /// The command line for a node in its directory.
    fn invocation(&self, port: u16) -> Command {
        let mut command = Command::new(&self.binary);
        if self.kind != Kind::Peer {
            // The defaults follow the machine's cores and its cgroup, in which other tests' servers run too.
            command.args(["server", "--memory-limit", "0"]);
            // A proxy-only node has one thread on every machine.
            if !self.options.iter().any(|option| option == "--proxy-only") {
                command.args(["--io-threads", "2"]);
            }
        }
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1"]);
        command.args(match self.kind {
            Kind::Node => ["--cluster-enabled", "yes"],
            Kind::Standalone | Kind::Peer => ["--enable-debug-command", "yes"],
        });
        if let Some([sentinel, proxy]) = self.listeners {
            command.args(["--sentinel-port", &sentinel.to_string(), "--proxy-port", &proxy.to_string()]);
        }
        command.arg("--dir").arg(self.directory.path()).args(&self.options).stdin(Stdio::null());
        command.envs(self.environment.iter().map(|(variable, value)| (variable, value)));
        command.envs(self.host.iter().map(|host| ("SIMULATION_HOST", host.number().to_string())));
        command
    }

    /// Starts it again, with what it left in its directory, and waits until it answers.
    #[track_caller]
    pub fn restart(&mut self) {
        self.try_restart().unwrap_or_else(|error| panic!("{error}"));
    }

    /// Like [`restart`](Self::restart), for a server that may refuse to start. The error has the exit status and the log.
    pub fn try_restart(&mut self) -> io::Result<()> {
        let address = self.address();
        self.spawn()?.wait_until_ready(address)
    }

    /// Like [`try_restart`](Self::try_restart), but does not wait for an answer.
    pub fn spawn(&mut self) -> io::Result<&mut Process> {
        self.kill();
        let process = Process::spawn(self.invocation(self.port), &self.dir().join("log"))?;
        Ok(self.process.insert(process))
    }

    /// The process, for its id or exit status.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("it was started")
    }

    /// Gives it another port for its next start.
    pub fn move_to_another_port(&mut self) {
        self.port = free_port();
    }

    /// The options for its next start.
    pub fn set_options(&mut self, options: &[&str]) {
        self.options = options.iter().map(|option| (*option).to_owned()).collect();
    }

    /// Adds options for the next start.
    pub fn add_options(&mut self, options: &[&str]) {
        self.options.extend(options.iter().map(|&option| option.to_owned()));
    }

    /// Kills it, as `kill -9` does.
    pub fn kill(&mut self) {
        if let Some(peak) = self.process.take().and_then(|process| process.peak_resident()) {
            self.killed_peak.fetch_max(peak, Relaxed);
        }
    }

    /// The highest [`resident`](Self::resident) memory of its process and of those that it has killed.
    ///
    /// # Panics
    /// If the kernel has reported no peak.
    #[track_caller]
    pub fn peak_resident(&self) -> u64 {
        let running = self.process.as_ref().and_then(Process::peak_resident);
        let peak = self.killed_peak.load(Relaxed).max(running.unwrap_or(0));
        assert!(peak > 0, "the server on port {} has ended, or this kernel reports no VmHWM", self.port);
        peak
    }

    /// The resident bytes that `memory-limit` bounds: all but the program's pages.
    ///
    /// # Panics
    /// If the server cannot read the figure.
    #[track_caller]
    pub fn resident(&self) -> u64 {
        let resident = self.number("allocator_resident");
        assert!(resident > 0, "the server on port {} cannot read its resident memory", self.port);
        resident
    }

    /// Lowers the peak to the present resident memory.
    pub fn reset_peak_resident(&self) {
        self.killed_peak.store(0, Relaxed);
        if let Some(process) = &self.process {
            process.reset_peak_resident();
        }
    }

    /// Waits until it has ended by itself.
    pub fn wait(&mut self) {
        self.process().wait();
        self.process = None;
    }

    /// Whether it has ended by itself.
    ///
    /// # Panics
    /// If it was not started.
    pub fn has_ended(&mut self) -> bool {
        self.process().status().is_some()
    }

    /// Sends it a signal, by its name: STOP has it stand still, CONT go on.
    ///
    /// # Panics
    /// If it does not run.
    pub fn signal(&self, name: &str) {
        let signal = match name {
            "HUP" => Signal::HUP,
            "INT" => Signal::INT,
            "QUIT" => Signal::QUIT,
            "KILL" => Signal::KILL,
            "TERM" => Signal::TERM,
            "STOP" => Signal::STOP,
            "CONT" => Signal::CONT,
            _ => panic!("unknown signal {name}"),
        };
        let process = self.process.as_ref().expect("it runs");
        process.signal(signal).expect("the process exists");
        // In real time, the threads stop one after the other.
        if signal == Signal::STOP && !simulation::is_active() {
            eventually("all its threads are stopped", || process.is_paused());
        }
    }

    /// What it has logged since it was first started.
    pub fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }

    /// The names of the files in its directory, in their order.
    pub fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(self.directory.path()).into_iter().flatten().flatten();
        let mut names: Vec<_> =
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    /// Changes a file in its directory.
    ///
    /// # Panics
    /// If there is none of that name.
    pub fn change_file(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let path = self.directory.path().join(name);
        let mut bytes = fs::read(&path).expect("the file is there");
        change(&mut bytes);
        fs::write(path, bytes).expect("its directory is writable");
    }

    /// Starts a second process on this server's directory, which must end by itself; its status and what it said.
    pub fn start_another_here(&self) -> (ExitStatus, String) {
        let output = self.invocation(free_port()).output().expect("the binary runs");
        let mut said = String::from_utf8_lossy(&output.stderr).into_owned();
        said.push_str(&String::from_utf8_lossy(&output.stdout));
        (output.status, said)
    }

    /// Runs a command.
    ///
    /// # Errors
    /// If the server is not there or does not answer. An error reply is an answer.
    pub fn try_command(&self, words: &[&str]) -> io::Result<Frame> {
        let mut connection = Connection::connect(self.address(), TIMEOUT)?;
        if matches!(words, ["CLUSTER" | "INFO", ..]) && self.options.iter().any(|option| option == "single") {
            // The single layout shows its cluster only on request.
            connection.ask("CLIENT CAPA cluster")?;
        }
        connection.call(words)
    }

    /// Runs a command, and returns its reply as text.
    ///
    /// # Panics
    /// On an error reply, or if the server does not answer.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        match self.try_run(line) {
            Ok(reply) => reply,
            Err(error) => panic!("{line} at port {}: {error}", self.port),
        }
    }

    /// Like [`run`](Self::run), but returns an error reply.
    #[track_caller]
    pub fn try_run(&self, line: &str) -> Result<String, String> {
        match self.try_command(&Vec::from_iter(line.split_whitespace())) {
            Ok(reply) => to_text(&reply),
            Err(error) => panic!("port {} does not answer {line:?}: {error}", self.port),
        }
    }

    /// Like [`run`](Self::run), but repeats the command while its error contains one of the `transient` texts.
    #[track_caller]
    pub fn run_after(&self, transient: &[&str], line: &str) -> String {
        match retry_after(transient, || self.try_run(line)) {
            Ok(reply) => reply,
            Err(error) => panic!("{line} at port {}: {error}", self.port),
        }
    }

    /// Runs inline commands on one connection. None may fail.
    #[track_caller]
    pub fn run_all(&self, lines: &[&str]) {
        let mut connection = self.connect();
        for line in lines {
            connection.run(line);
        }
    }

    /// Runs a command that must fail with an error that contains `part`.
    #[track_caller]
    pub fn refuses(&self, line: &str, part: &str) {
        let error = self.error(line);
        assert!(error.contains(part), "{line} at port {}: {error}", self.port);
    }

    /// Runs a command that must fail, and returns the error.
    #[track_caller]
    #[must_use = "check which error it is"]
    pub fn error(&self, line: &str) -> String {
        self.try_run(line).expect_err(line)
    }

    /// A field of INFO.
    ///
    /// # Panics
    /// If there is none of that name.
    #[track_caller]
    pub fn info(&self, field: &str) -> String {
        self.find_info(field).unwrap_or_else(|| panic!("INFO has no field {field}"))
    }

    /// A field of INFO that is a count.
    #[track_caller]
    pub fn number(&self, field: &str) -> u64 {
        self.info(field).parse().expect(field)
    }

    /// A field of INFO, if there is one of that name.
    pub fn find_info(&self, field: &str) -> Option<String> {
        self.field("INFO", field)
    }

    /// A field of CLUSTER INFO.
    #[track_caller]
    pub fn cluster_info(&self, field: &str) -> String {
        self.field("CLUSTER INFO", field).unwrap_or_else(|| panic!("CLUSTER INFO has no field {field}"))
    }

    fn field(&self, command: &str, name: &str) -> Option<String> {
        field(&self.run(command), name).map(str::to_owned)
    }

    /// Runs a command that must answer OK.
    #[track_caller]
    pub fn ok(&self, line: &str) {
        assert_eq!(self.run(line), "OK", "{line} at port {}", self.port);
    }

    /// Sends lines on one connection, each after the reply to the one before; the first line of each reply.
    #[must_use = "check the replies, or use `run_all`"]
    pub fn converse(&self, lines: &[&str]) -> Vec<String> {
        let mut conversation = self.connect();
        lines.iter().map(|line| conversation.say(line)).collect()
    }

    /// The first line of the reply to the last command. The commands before it must not fail.
    #[track_caller]
    #[must_use]
    pub fn last_reply(&self, lines: &[&str]) -> String {
        let (last, earlier) = lines.split_last().expect("a command");
        let mut connection = self.connect();
        for line in earlier {
            connection.run(line);
        }
        connection.say(last)
    }

    /// A connection that lasts while other things happen.
    pub fn connect(&self) -> Connection {
        Connection::connect(self.address(), TIMEOUT).expect("it listens")
    }

    /// A connection to its Sentinel port.
    pub fn connect_sentinel(&self) -> Connection {
        Connection::connect(self.sentinel_address(), TIMEOUT).expect("it listens")
    }

    /// A connection to its proxy port.
    pub fn connect_proxy(&self) -> Connection {
        Connection::connect(self.proxy_address(), TIMEOUT).expect("it listens")
    }

    /// The node id.
    pub fn id(&self) -> String {
        self.run("CLUSTER MYID")
    }

    /// Joins the cluster of `member`.
    #[track_caller]
    pub fn meet(&self, member: &Self) {
        self.ok(&format!("CLUSTER MEET 127.0.0.1 {}", member.port));
    }

    /// Becomes a replica of another member, and waits until the link is up.
    #[track_caller]
    pub fn replicate(&self, primary: &Self) {
        let replicate = format!("CLUSTER REPLICATE {}", primary.id());
        self.run_after(&["Unknown node"], &replicate);
        eventually("the replication link is up", || self.is_linked());
    }

    /// Whether this is a replica whose link to its primary is up.
    pub fn is_linked(&self) -> bool {
        self.find_info("master_link_status").is_some_and(|link| link == "up")
    }

    /// The cluster as this node sees it, comparable between nodes: for each member its id, address and slots.
    pub fn signature(&self) -> Vec<String> {
        let nodes = self.run("CLUSTER NODES");
        let member = |line: &str| {
            let words: Vec<_> = line.split(' ').collect();
            let slots = words.get(8..).unwrap_or_default().join(" ");
            format!("{} {} {slots}", words[0], words[1])
        };
        nodes.lines().map(member).collect()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            #[expect(clippy::print_stderr, reason = "a failed test shows what the server said")]
            let () = eprintln!("--- log of the server on port {}\n{}", self.port, self.log());
        }
    }
}
