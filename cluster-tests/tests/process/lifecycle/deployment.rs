//! The servers of a run, with the options that its features need.

use std::collections::BTreeMap;
use std::io;
use std::process::Command;
use std::sync::Arc;

use nuthatch_engine::Rng;
use nuthatch_harness::{Cluster, Kind, Machine, Server, Shape, eventually, free_ports, simulation, wait_for};
use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::Slot;
use nuthatch_tls::authority::{Authority, server_options};
use tempfile::TempDir;

use super::load::{Directory, Endpoint};
use super::model::TAGS;
use super::plan::Feature::{self, *};
use super::plan::Features;
use super::{memory, pick, setting};

/// By how many seconds a machine's clock may be ahead.
pub(super) const CLOCK_ERRORS: [i64; 6] = [0, -90, 90, -7200, 7200, 30 * 86_400];

pub(super) struct Node {
    pub(super) server: Server,
    pub(super) machine: Machine,
    pub(super) endpoint: Endpoint,
    /// Whether it awaits its upgrade.
    pub(super) is_old: bool,
    /// The oldest version of the data that its snapshot may hold.
    pub(super) saved: usize,
}

impl nuthatch_harness::Node for Node {
    fn call(&self, words: &[&str]) -> io::Result<Frame> {
        self.server.call(words)
    }

    fn meet_arguments(&self) -> String {
        self.server.meet_arguments()
    }
}

pub(super) struct Shard {
    /// Indexes of nodes, the primary first.
    pub(super) members: Vec<usize>,
    pub(super) tags: Vec<char>,
}

pub(super) struct Deployment {
    pub(super) binary: String,
    /// Those that are on now.
    pub(super) features: Features,
    pub(super) nodes: Cluster<Node>,
    pub(super) shards: Vec<Shard>,
    /// The same on all nodes, at run time and at the next start.
    pub(super) options: BTreeMap<&'static str, String>,
    pub(super) directory: Arc<Directory>,
    pub(super) authority: Authority,
    pub(super) certificates: TempDir,
}

pub(super) fn slot_of(tag: char) -> u16 {
    Slot::of_key(&[tag as u8]).number()
}

impl Deployment {
    pub(super) fn start(features: Features, rng: &mut Rng) -> Self {
        let authority = Authority::generate().expect("a key is generated");
        let issued = authority.issue("node").expect("the authority signs");
        let certificates = TempDir::new().expect("the temporary directory is writable");
        issued.write(certificates.path()).expect("the directory is writable");
        let members = match features.first() {
            Some(Lone) => vec![vec![0]],
            Some(Pair) => vec![vec![0, 1]],
            Some(Sharded) => vec![vec![0, 2], vec![1, 3]],
            _ => vec![vec![0, 1, 2]],
        };
        let count = members.concat().len();
        let mut this = Self {
            binary: setting("BINARY").unwrap_or_else(|| crate::SERVER.to_owned()),
            features,
            nodes: Cluster::new(Vec::new()),
            shards: members.into_iter().map(|members| Shard { members, tags: TAGS.to_vec() }).collect(),
            options: BTreeMap::new(),
            directory: Arc::new(Directory::new(crate::tls::connector(&issued, Some(&issued)))),
            authority,
            certificates,
        };
        this.configure(&this.first_options());
        let clock_errors = pick(rng, &[&[0][..], &CLOCK_ERRORS]);
        let mut nodes = Vec::new();
        for index in 0..count {
            // The founders set the cluster version.
            let is_old = (rng.below(2) == 0 || index < this.shards.len()) && this.has(Mixed);
            let seed = nodes.first().filter(|_| !this.has(Sharded));
            nodes.push(this.start_node(pick(rng, clock_errors), is_old, seed));
        }
        nodes.iter().for_each(|node| this.directory.add(&node.endpoint));
        let shape =
            if this.has(Sharded) { Shape::Sharded { shards: 2, replicas: 2 } } else { Shape::Single(count) };
        this.nodes = match this.is_cluster() {
            true => Cluster::form(nodes, shape).expect("the nodes form a cluster"),
            false => Cluster::new(nodes),
        };
        this.settle();
        this
    }

    fn first_options(&self) -> Vec<(&'static str, &'static str)> {
        let mut options =
            vec![("io-threads", "3"), ("repl-diskless-sync-delay", "0"), ("unixsocket", "socket")];
        options.extend([("enable-debug-command", "yes"), ("stream-idmp-duration", "86400")]);
        // The model knows no expiry, and the machines' clocks are days apart.
        options.push(("clock-forward-jump", "correction"));
        options.extend(self.persistence());
        let has_preset = self.has(Sharded) && self.has(Full);
        // In real time, a busy machine must cause no failover or timeout that the step does not expect.
        let can_starve = self.is_cluster() && !simulation::is_active();
        let conditional = [
            (can_starve, ("cluster-failover-timeout", "3000")),
            (can_starve, ("proxy-timeout", "30000")),
            (self.has(Compressed), ("value-compression", "yes")),
            (self.has(Async), ("cluster-durability", "async")),
            (self.has(Sharded), ("cluster-databases", "4")),
            (self.has(Sharded) && self.has(Full) && !has_preset, ("cluster-migration-evicts", "yes")),
            (has_preset, ("preset", "cache")),
            // The steps choose their own policies, and decide when data may be lost.
            (has_preset, ("maxmemory-policy", "noeviction")),
            (has_preset, ("cluster-restart-empty", "no")),
            (self.has(Single), ("cluster-layout", "single")),
            (self.has(Tls), (if self.is_cluster() { "tls-cluster" } else { "tls-replication" }, "yes")),
        ];
        options.extend(conditional.into_iter().filter_map(|(applies, option)| applies.then_some(option)));
        options
    }

    /// No run reaches these save points by itself.
    pub(super) fn persistence(&self) -> [(&'static str, &'static str); 2] {
        [
            ("appendonly", if self.has(Log) { "yes" } else { "no" }),
            ("save", if self.has(Saves) { "3600 1" } else { "" }),
        ]
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.has(Sharded) || self.has(Single)
    }

    /// Starts a server on a new machine. It joins or replicates `seed`.
    pub(super) fn start_node(&self, clock_error: i64, is_old: bool, seed: Option<&Node>) -> Node {
        let mut node = self.stopped_node(clock_error, is_old);
        self.command_line(&node, seed).start(&mut node.server);
        node
    }

    /// Starts a proxy-only node with only the options that it cannot learn, and tells the clients.
    pub(super) fn start_sidecar(&self) -> Node {
        let mut node = self.stopped_node(0, false);
        let CommandLine { binary, flags } = self.command_line(&node, Some(self.primary(0)));
        let needed = ["--join", "--cluster-port", "--proxy-", "--tls-", "--memcached-"];
        let pairs = flags.chunks(2).filter(|pair| needed.iter().any(|prefix| pair[0].starts_with(prefix)));
        let flags = pairs.flatten().cloned().chain(["--proxy-only", "yes"].map(str::to_owned)).collect();
        CommandLine { binary, flags }.start(&mut node.server);
        node.server.await_text("INFO", "node_readiness:ready");
        self.directory.sidecar.get_or_init(|| node.endpoint.clone());
        node
    }

    fn stopped_node(&self, clock_error: i64, is_old: bool) -> Node {
        let machine = Machine::new(clock_error);
        let mut server =
            machine.stopped(if self.is_cluster() { Kind::Node } else { Kind::Standalone }, "", &[]);
        server.set_variable(nuthatch_node::failpoints::ALWAYS_PARALLEL, "1");
        server.set_variable(nuthatch_node::failpoints::ALWAYS_MOVE, "1");
        let endpoint = Endpoint::of(&server, self.is_cluster(), self.has(Tls).then(|| free_ports(3)));
        Node { server, machine, endpoint, is_old, saved: 0 }
    }

    pub(super) fn start_again(&mut self, index: usize) {
        let is_replica = self.has(Pair) && index != self.shards[0].members[0];
        self.command_line(&self.nodes[index], is_replica.then(|| self.primary(0)))
            .start(&mut self.nodes[index].server);
    }

    fn command_line(&self, node: &Node, seed: Option<&Node>) -> CommandLine {
        let mut options = self.options.clone();
        if let Some(port) = node.endpoint.first_tls_port {
            let ports = [
                ("tls-port", port),
                ("tls-proxy-port", port + 1),
                ("tls-sentinel-port", port + 2),
                ("cluster-port", node.server.port + 10_000),
            ];
            let count = if self.is_cluster() { ports.len() } else { 1 };
            options.extend(ports[..count].iter().map(|&(name, port)| (name, port.to_string())));
        }
        options.entry("memory-limit").or_insert(memory::process_limit(self, 1).to_string());
        options.insert("memcached-port", node.endpoint.memcached_port.to_string());
        if self.has(Closes) {
            options.insert("proxy-uncertain", "close".to_owned());
        }
        options.extend(seed.map(|seed| match self.is_cluster() {
            true => ("join", seed.server.address().to_string()),
            false => ("replicaof", format!("127.0.0.1 {}", seed.endpoint.link_port())),
        }));
        let mut flags: Vec<_> =
            options.into_iter().flat_map(|(name, value)| [format!("--{name}"), value]).collect();
        flags.extend(server_options(self.certificates.path()).into_iter().filter(|_| self.has(Tls)));
        let binary = setting("OLD_BINARY").filter(|_| node.is_old).unwrap_or_else(|| self.binary.clone());
        CommandLine { binary, flags }
    }

    pub(super) fn servers(&self) -> impl Iterator<Item = &Server> {
        self.nodes.iter().map(|node| &node.server)
    }

    pub(super) fn primaries(&self) -> Vec<usize> {
        self.shards.iter().map(|shard| shard.members[0]).collect()
    }

    pub(super) fn primary(&self, shard: usize) -> &Node {
        &self.nodes[self.shards[shard].members[0]]
    }

    pub(super) fn shard_of(&self, tag: char) -> usize {
        self.shards.iter().position(|shard| shard.tags.contains(&tag)).expect("every tag has a shard")
    }

    pub(super) fn owner(&self, tag: char) -> &Node {
        self.primary(self.shard_of(tag))
    }

    pub(super) fn configure(&mut self, options: &[(&'static str, impl AsRef<str>)]) {
        self.servers().for_each(|server| configure(server, options));
        self.options.extend(options.iter().map(|(name, value)| (*name, value.as_ref().to_owned())));
    }

    /// Runs a subcommand that must succeed.
    #[track_caller]
    pub(super) fn tool(&self, line: &str) {
        let output =
            Command::new(&self.binary).args(line.split_whitespace()).output().expect("the binary runs");
        let text = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "nuthatch {line}: {}", String::from_utf8_lossy(&text));
    }

    /// Waits until every shard takes writes with all its members and no file is being written, and notes the roles.
    pub(super) fn settle(&mut self) {
        if self.nodes.iter().all(|node| !node.is_old) {
            self.features.remove(&Mixed);
        }
        wait_for(|| self.find_roles()).unwrap_or_else(|problem| panic!("no recovery: {problem}"));
        for Node { server, machine, .. } in self.primaries().into_iter().map(|index| &self.nodes[index]) {
            eventually("the primary follows its wall clock", || machine.is_followed_by(server));
        }
        let idle = ["rdb_bgsave_in_progress:0", "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"];
        for server in self.servers() {
            eventually("saves and rewrites end", || {
                let info = server.run("INFO persistence");
                idle.iter().all(|field| info.contains(field))
            });
        }
    }

    fn find_roles(&mut self) -> Result<(), String> {
        if self.is_cluster() {
            self.nodes.check_health()?;
        }
        let server = |index: usize| &self.nodes[index].server;
        let mut refusals = Vec::new();
        for Shard { members, tags } in &mut self.shards {
            members.sort_by_cached_key(|&index| server(index).is_linked());
            if !members[1..].iter().all(|&index| server(index).is_linked()) {
                return Err(format!("a replica of {members:?} has no link"));
            }
            let write = |tag: &char| server(members[0]).connect().try_say(&format!("DEL {{{tag}}}missing"));
            let replies = TAGS.iter().map(|tag| (*tag, write(tag)));
            let (accepted, refused): (Vec<_>, _) =
                replies.partition(|(_, reply)| reply.as_deref() == Some(":0"));
            *tags = accepted.into_iter().map(|(tag, _)| tag).collect();
            refusals.extend(refused);
        }
        let served: usize = self.shards.iter().map(|shard| shard.tags.len()).sum();
        if served == TAGS.len() { Ok(()) } else { Err(format!("{served} tags take writes: {refusals:?}")) }
    }
}

struct CommandLine {
    binary: String,
    flags: Vec<String>,
}

impl CommandLine {
    fn start(self, server: &mut Server) {
        server.set_binary(&self.binary);
        server.set_options(&Vec::from_iter(self.flags.iter().map(String::as_str)));
        server.restart();
    }
}

pub(super) fn configure(server: &Server, options: &[(&str, impl AsRef<str>)]) {
    let mut words = vec!["CONFIG", "SET"];
    words.extend(options.iter().flat_map(|(name, value)| [*name, value.as_ref()]));
    assert_eq!(server.try_command(&words).expect("the server answers").as_error(), None, "{words:?}");
}
