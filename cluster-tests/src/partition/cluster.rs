//! A cluster of real processes on one machine: started, formed, broken and mended.
//!
//! Node `n` listens and dials at an address of its own, 127.0.x.(n+1); all have the same ports. The first nodes are the
//! primaries, which share the slots evenly, the others their replicas in turn. Other nodes reach a node through its proxies
//! ([`Links`]), clients directly. Or each is in a network namespace with an address there.
//!
//! All processes end with the value, also those that were stopped, and with the thread that starts them ([`launch`]). Several nemeses may
//! be at work on one cluster at a time.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{self, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

pub use nuthatch_harness::launch;
use nuthatch_harness::{Process, Shape, Signal, free_ports};
use nuthatch_node::failpoints;
use nuthatch_proto::resp::Frame;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use self::launch::Launcher;
use super::connection::Blocking;
use super::health;
use super::keys::slots_of;
use super::links::{Links, Network};
use super::namespaces::Namespaces;
use super::preload::{Preload, REFUSED_FILE};
use super::scenario::{Act, Deployment, SINGLE_LAYOUT, Scenario};
use super::target::{Mode, Target};
use super::workload::proxy_options;
use crate::conformance::Trouble;

mod growth;
mod sidecars;

/// How long a new cluster may take until it is whole.
const FORMING_LIMIT: Duration = Duration::from_secs(60);

/// How long a node may take to answer a command of the harness.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// What a log has where a thread has panicked.
const PANIC: &str = "panicked at";

/// The file in a node's directory that has orders for its named places.
const ORDERS: &str = "failpoints";

/// Shows a connection the cluster behind the single layout. Elsewhere it has no effect.
pub(super) const SEE_CLUSTER: [&str; 3] = ["CLIENT", "CAPA", "cluster"];

/// What a cluster is made of.
#[derive(Debug, Clone)]
pub struct Layout {
    /// Whose processes they are.
    pub target: Target,
    /// Their binary.
    pub binary: PathBuf,
    /// When writes are acknowledged.
    pub mode: Mode,
    /// How many shards there are.
    pub shards: usize,
    /// How many replicas each has.
    pub replicas: usize,
    /// How many more shards there is room for, with as many replicas each: they come and go.
    pub later: usize,
    /// Options of this server beside those that all have.
    pub options: &'static [(&'static str, &'static str)],
    /// Options that whoever runs it wants every node to have, whosever server it is. They come last, and so prevail.
    pub wanted: Vec<(String, String)>,
    /// What the processes run with.
    pub preload: Preload,
    /// What connects them.
    pub network: Network,
}

impl Layout {
    /// What a scenario needs: nodes of this server, from `target/release`, behind proxies.
    pub fn of(scenario: &Scenario) -> Self {
        Self {
            target: Target::Nuthatch,
            binary: Target::Nuthatch.binary(),
            mode: scenario.mode,
            shards: scenario.deployment().shards(),
            replicas: scenario.replicas,
            later: if scenario.act == Act::Grow { 3 } else { 0 },
            options: scenario.options,
            wanted: if scenario.deployment().is_proxied() { proxy_options() } else { Vec::new() },
            preload: scenario.preload(),
            network: Network::Proxies,
        }
    }

    pub(super) fn is_single(&self) -> bool {
        self.options.contains(&SINGLE_LAYOUT)
    }

    /// How many nodes there are at first.
    fn founders(&self) -> usize {
        self.shards * (1 + self.replicas)
    }
}

/// Where a node is.
#[derive(Debug, Clone)]
pub struct Place {
    /// Its address, for both listening and dialling.
    pub ip: IpAddr,
    /// Its port for clients.
    pub port: u16,
    /// The proxy before that, for replicas that use it.
    pub front: u16,
    /// Its port for other nodes.
    pub cluster_port: u16,
    /// The proxy before that.
    pub cluster_front: u16,
    /// Its files.
    pub directory: PathBuf,
}

impl Place {
    /// Where clients connect.
    pub fn address(&self) -> SocketAddr {
        (self.ip, self.port).into()
    }

    fn ask(&self, limit: Duration, words: Vec<&str>) -> std::io::Result<Frame> {
        Ok(Blocking::connect(self.address(), limit)?.ask_all(&[SEE_CLUSTER.to_vec(), words])?.remove(1))
    }
}

impl nuthatch_harness::Node for Place {
    fn call(&self, words: &[&str]) -> std::io::Result<Frame> {
        self.ask(FORMING_LIMIT, words.to_vec())
    }

    fn meet_arguments(&self) -> String {
        format!("{} {} {}", self.ip, self.port, self.cluster_front)
    }

    fn first_slot(shard: usize, shards: usize) -> usize {
        slots_of(shard, shards).0
    }
}

#[derive(Debug)]
struct Node {
    place: Place,
    child: Mutex<Option<Process>>,
    /// Which shard it holds.
    home: AtomicUsize,
}

impl Node {
    /// The number of its process, if it has one.
    fn process(&self) -> Option<u32> {
        Some(self.child.lock().as_ref()?.id())
    }
}

/// See the module.
#[derive(Debug)]
pub struct Cluster {
    /// What it is made of.
    pub layout: Layout,
    /// What connects the nodes.
    pub links: Arc<Links>,
    directory: PathBuf,
    nodes: Vec<Node>,
    /// The proxy-only nodes. In the links they follow the members.
    sidecars: Vec<Node>,
    /// How many of them are members; the others are to come.
    count: AtomicUsize,
    /// Processes that ended although nobody had them end.
    crashes: Mutex<Vec<String>>,
    /// The most memory that one of them had taken when the last was killed, in KiB.
    peak: AtomicU64,
    /// Who starts them.
    launcher: Launcher,
    has_peer: bool,
}

impl Cluster {
    /// Starts the processes in that directory, and makes them a cluster that is whole. The runtime carries the links.
    ///
    /// # Errors
    /// If a process cannot be started, or they do not become a cluster.
    pub fn start(layout: Layout, directory: &Path, runtime: &Handle) -> Result<Self, Trouble> {
        Self::start_side(Deployment::Sharded, layout, directory, runtime)
    }

    /// With a standby, another cluster reaches the nodes through the links, as one more node after the last.
    pub(super) fn start_side(
        deployment: Deployment,
        layout: Layout,
        directory: &Path,
        runtime: &Handle,
    ) -> Result<Self, Trouble> {
        let count = layout.founders();
        let room = count + layout.later * (1 + layout.replicas);
        let has_peer = deployment == Deployment::Standby;
        let places =
            places(room + if deployment.has_sidecars() { count } else { 0 }, directory, layout.network)?;
        layout.preload.prepare(directory)?;
        let spaces = match layout.network {
            Network::Proxies => None,
            Network::Namespaces => Some(Namespaces::new(places.len())?),
        };
        // A standby's links do not use `bind-source-addr`.
        let peer = has_peer.then_some(IpAddr::from([127, 0, 0, 1]));
        let links = Links::new(places.iter().map(|place| place.ip).chain(peer).collect(), spaces);
        let proxied = places.iter().enumerate().filter(|_| layout.network == Network::Proxies);
        for (number, place) in proxied {
            let fronts = [(place.front, place.port), (place.cluster_front, place.cluster_port)];
            for (front, back) in fronts {
                links
                    .carry(runtime, (place.ip, front).into(), number, (place.ip, back).into())
                    .map_err(Trouble::when("listening for a proxy"))?;
            }
        }
        let homes = (0..).map(|number| number % layout.shards);
        let node = |(place, home)| Node { place, child: Mutex::default(), home: AtomicUsize::new(home) };
        let mut nodes: Vec<_> = places.into_iter().zip(homes).map(node).collect();
        let sidecars = nodes.split_off(room);
        let (directory, count, launcher) = (directory.to_owned(), AtomicUsize::new(count), Launcher::start());
        let (crashes, peak) = Default::default();
        let cluster =
            Self { layout, links, directory, nodes, sidecars, count, crashes, peak, launcher, has_peer };
        if cluster.layout.preload == Preload::Clock {
            (0..cluster.len()).try_for_each(|node| cluster.set_clock(node, 0))?;
        }
        (0..cluster.len()).try_for_each(|node| cluster.run(node))?;
        cluster.form()?;
        cluster.start_sidecars()?;
        let mut processes = cluster.nodes.iter().filter_map(Node::process);
        processes.try_for_each(|process| cluster.layout.preload.check(process))?;
        Ok(cluster)
    }

    /// How many nodes there are now.
    pub fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many shards there are now.
    pub fn shards(&self) -> usize {
        (0..self.len()).map(|node| self.home(node) + 1).max().unwrap_or(0)
    }

    /// Which shard a node holds, whoever leads.
    pub fn home(&self, node: usize) -> usize {
        self.nodes[node].home.load(Ordering::Relaxed)
    }

    /// Where clients reach each node, also those that are to come.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.place.address()).collect()
    }

    /// The nodes that hold a shard, whoever leads.
    pub fn members(&self, shard: usize) -> Vec<usize> {
        (0..self.len()).filter(|&node| self.home(node) == shard).collect()
    }

    /// Starts a node's process, with what the last one left on its disk. Does not wait for it.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn run(&self, number: usize) -> Result<(), Trouble> {
        let Layout { target, binary, mode, options, wanted, preload, network, .. } = &self.layout;
        let Place { ip, port, cluster_front, .. } = &self.nodes[0].place;
        let member = format!("{ip}:{port}@{cluster_front}");
        let node = &self.nodes[number];
        let doing = || format!("starting {}", binary.display());
        let mut command = target.command(binary, &node.place, *mode);
        if *target == Target::Nuthatch {
            for (name, value) in *options {
                command.arg(format!("--{name}")).arg(value);
            }
            if self.has_peer {
                command.arg("--cluster-announce-port").arg(node.place.front.to_string());
            }
            if number >= self.layout.founders() || (number > 0 && self.layout.is_single()) {
                command.arg("--join").arg(member);
            }
            command.env(failpoints::VARIABLE, node.place.directory.join(ORDERS));
            command.env(failpoints::ALWAYS_PARALLEL, "1");
        }
        for (name, value) in wanted {
            command.arg(format!("--{name}")).arg(value);
        }
        let place = (number % self.layout.shards, number / self.layout.shards);
        preload.add_to(&mut command, place, &self.directory, &node.place.directory);
        if *network == Network::Namespaces {
            command = Namespaces::within(number, &command);
        }
        let child = Process::spawn_bound(&self.launcher, command, &node.place.directory.join("log"));
        let child = child.map_err(Trouble::when(doing()))?;
        // One whose disk failed was to end with a word.
        let ended = node.child.lock().replace(child).and_then(|mut last| last.status());
        if let Some(status) =
            ended.filter(|status| status.signal().is_some_and(|signal| signal != Signal::KILL.as_raw()))
        {
            self.crashes.lock().push(format!("node {number} ended by itself: {status}"));
        }
        Ok(())
    }

    /// Ends a node's process as `kill -9` does.
    pub fn kill(&self, number: usize) {
        self.peak.fetch_max(self.memory(), Ordering::Relaxed);
        if let Some(mut child) = self.nodes[number].child.lock().take() {
            // It may have ended already: at a named place, or because it was asked to. Or by itself.
            let is_meant =
                |status: &ExitStatus| status.success() || status.signal() == Some(Signal::KILL.as_raw());
            if let Some(status) = child.status().filter(|status| !is_meant(status)) {
                self.crashes.lock().push(format!("node {number} ended by itself: {status}"));
            }
        }
    }

    /// What nodes did that none should: end by themselves, or panic.
    pub fn complaints(&self) -> Vec<String> {
        let fallen =
            self.fallen().into_iter().map(|node| format!("node {node} ended by itself: see its log"));
        let panicked = (0..self.nodes.len()).filter(|&node| {
            let log = fs::read(self.directory(node).join("log")).unwrap_or_default();
            // The library that reads the metadata file finds some damage so, and the server catches that.
            String::from_utf8_lossy(&log).lines().any(|line| line.contains(PANIC) && !line.contains("/redb-"))
        });
        let panicked = panicked.map(|node| format!("node {node} panicked: see its log"));
        let all: Vec<_> = self.crashes.lock().iter().cloned().chain(panicked).collect();
        fallen.chain(all).chain(self.sidecar_complaints()).collect()
    }

    /// The most memory that one of the processes has taken, in KiB, of those that have been killed too.
    pub fn memory(&self) -> u64 {
        let most = |node: &Node| Some(node.child.lock().as_ref()?.peak_resident()? / 1024);
        self.nodes.iter().filter_map(most).max().unwrap_or(0).max(self.peak.load(Ordering::Relaxed))
    }

    /// Asks a node's process to end, and waits until it has.
    ///
    /// # Errors
    /// If it does not in time.
    pub fn terminate(&self, number: usize, limit: Duration) -> Result<(), Trouble> {
        self.signal(number, Signal::TERM);
        let patience = health::Patience::new(limit);
        patience.wait(&format!("node {number} ends"), || self.fallen().contains(&number))?;
        self.kill(number);
        Ok(())
    }

    /// Stops a node's process where it is.
    pub fn pause(&self, number: usize) {
        self.signal(number, Signal::STOP);
    }

    /// Whether it is stopped; a process that is gone is, too.
    pub fn is_paused(&self, number: usize) -> bool {
        self.nodes[number].child.lock().as_ref().is_none_or(Process::is_paused)
    }

    /// Lets it go on.
    pub fn resume(&self, number: usize) {
        self.signal(number, Signal::CONT);
    }

    fn signal(&self, number: usize, signal: Signal) {
        if let Some(child) = &*self.nodes[number].child.lock() {
            // It may have ended by itself.
            let _ = child.signal(signal);
        }
    }

    /// Those whose process has ended although nobody killed it.
    pub fn fallen(&self) -> Vec<usize> {
        let has_ended = |child: &mut Process| child.status().is_some();
        let has_fallen = |node: &usize| self.nodes[*node].child.lock().as_mut().is_some_and(has_ended);
        (0..self.nodes.len()).filter(has_fallen).collect()
    }

    /// Asks a node one thing, on a connection of its own.
    ///
    /// # Errors
    /// If it is not there or does not answer. An error reply is an answer.
    pub fn ask(&self, number: usize, line: &str) -> std::io::Result<Frame> {
        self.ask_within(ANSWER_LIMIT, number, line)
    }

    /// The same of something that takes its time.
    ///
    /// # Errors
    /// If it is not there or does not answer.
    pub fn ask_within(&self, limit: Duration, number: usize, line: &str) -> std::io::Result<Frame> {
        self.nodes[number].place.ask(limit, line.split_whitespace().collect())
    }

    /// The same where an error is none.
    ///
    /// # Errors
    /// If there is no answer, or an error.
    pub fn command(&self, number: usize, line: &str) -> Result<(), Trouble> {
        let answer = self.ask(number, line).map_err(Trouble::when(format!("{line} at node {number}")))?;
        match answer.as_error() {
            None => Ok(()),
            Some(error) => Err(Trouble(format!("{line} at node {number}: {error}"))),
        }
    }

    /// Sends a node requests at once; their replies in order.
    ///
    /// # Errors
    /// If it is not there, or for so long says nothing although one is missing.
    pub fn ask_all(
        &self,
        limit: Duration,
        number: usize,
        requests: &[Vec<String>],
    ) -> std::io::Result<Vec<Frame>> {
        Blocking::connect(self.nodes[number].place.address(), limit)?.ask_all(requests)
    }

    /// Who leads the metadata group, as the first node says that knows.
    pub fn leader(&self) -> Option<usize> {
        let told = |node: usize| {
            let info = health::text(self.ask(node, "CLUSTER INFO"));
            let leader = info
                .lines()
                .find_map(|line| line.strip_prefix("cluster_metadata_leader:"))?
                .trim()
                .to_owned();
            (!leader.is_empty()).then_some(leader)
        };
        let leader = (0..self.len()).find_map(told)?;
        (0..self.len()).find(|&node| health::text(self.ask(node, "CLUSTER MYID")) == leader)
    }

    /// Where a node's files are.
    pub fn directory(&self, number: usize) -> &Path {
        &self.nodes[number].place.directory
    }

    /// Has a node carry out an order at one of its named places.
    ///
    /// # Errors
    /// If it cannot be written down.
    pub fn order(&self, number: usize, order: &str) -> Result<(), Trouble> {
        self.put(number, ORDERS, Some(order))
    }

    /// Whether it has not done so yet.
    pub fn has_order(&self, number: usize) -> bool {
        self.directory(number).join(ORDERS).exists()
    }

    /// Takes the order back; whether it had not been carried out.
    pub fn take_order_back(&self, number: usize) -> bool {
        fs::remove_file(self.directory(number).join(ORDERS)).is_ok()
    }

    /// Has a node's disk fail in that way, or be sound again. See `disk.c`.
    ///
    /// # Errors
    /// If that cannot be written down.
    pub fn set_disk(&self, number: usize, fault: Option<&str>) -> Result<(), Trouble> {
        // What it refused before is another fault's. Mostly it is not there.
        let _ = fault.map(|_| fs::remove_file(self.directory(number).join(REFUSED_FILE)));
        self.put(number, "disk", fault)
    }

    /// Whether a node's disk has refused something of its metadata since it was last made to fail.
    pub fn has_refused(&self, number: usize) -> bool {
        self.directory(number).join(REFUSED_FILE).exists()
    }

    /// Sets a node's wall clock so many seconds off.
    ///
    /// # Errors
    /// If that cannot be written down.
    pub fn set_clock(&self, number: usize, seconds: i64) -> Result<(), Trouble> {
        self.put(number, "clock", Some(&format!("{seconds:+}\n")))
    }

    /// A file of the node's directory that its process looks at, whole or not at all.
    fn put(&self, number: usize, name: &str, text: Option<&str>) -> Result<(), Trouble> {
        let (file, new) = (self.directory(number).join(name), self.directory(number).join("new"));
        let done = match text {
            Some(text) => fs::write(&new, text).and_then(|()| fs::rename(&new, &file)),
            None => fs::remove_file(&file),
        };
        done.map_err(Trouble::when(format!("changing {}", file.display())))
    }

    fn form(&self) -> Result<(), Trouble> {
        let shards = self.layout.shards;
        let patience = health::Patience::new(FORMING_LIMIT);
        let mut fallen = Vec::new();
        patience.wait("every node answers", || {
            fallen = self.fallen();
            !fallen.is_empty() || (0..self.len()).all(|node| self.ask(node, "PING").is_ok())
        })?;
        if let Some(&node) = fallen.first() {
            let log = fs::read_to_string(self.directory(node).join("log")).unwrap_or_default();
            let said = log.lines().last().unwrap_or("nothing");
            return Err(Trouble(format!("node {node} ended as soon as it was started, and said: {said}")));
        }
        let places = self.nodes[..self.len()].iter().map(|node| node.place.clone()).collect();
        let shape = if self.layout.is_single() {
            Shape::Single(self.len())
        } else {
            Shape::Sharded { shards, replicas: self.len() - shards }
        };
        nuthatch_harness::Cluster::form(places, shape).map_err(Trouble::when("forming the cluster"))?;
        patience.wait("the cluster is whole", || health::is_whole(self).is_ok())
    }

    /// Waits until every node knows as many as there are.
    fn know_all(&self, patience: health::Patience) -> Result<(), Trouble> {
        let known = format!("cluster_known_nodes:{}\r", self.len());
        patience.wait("every node knows all", || {
            (0..self.len()).all(|node| health::text(self.ask(node, "CLUSTER INFO")).contains(&known))
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.kill(node));
    }
}

/// Directories and free ports for so many nodes.
fn places(count: usize, directory: &Path, network: Network) -> Result<Vec<Place>, Trouble> {
    let port = free_ports(4);
    let third = u8::try_from(process::id() % 250 + 1).unwrap_or(1);
    let place = |number: usize| {
        let directory = directory.join(format!("node-{number}"));
        fs::create_dir_all(&directory).map_err(Trouble::when(format!("making {}", directory.display())))?;
        let last = u8::try_from(number + 1).map_err(|_| Trouble("too many nodes".to_owned()))?;
        let cluster_port = port + 1;
        let (ip, cluster_front, front) = match network {
            Network::Proxies => (IpAddr::from([127, 0, third, last]), port + 2, port + 3),
            Network::Namespaces => (Namespaces::address(number), cluster_port, port),
        };
        Ok(Place { ip, port, cluster_port, cluster_front, front, directory })
    };
    (0..count).map(place).collect()
}
