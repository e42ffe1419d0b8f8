//! A cluster whose announced client ports lead through a slow link. Tests talk to its nodes directly.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nuthatch_cluster::standby::pair::Pair;
use nuthatch_harness::{Server, SlowLink, eventually, free_port, wait_until};
use nuthatch_proto::resp::Frame;

use crate::SERVER;
use crate::subcommands::nuthatch;

pub(super) struct Region {
    /// The first primaries, then the replicas of the first shard.
    pub(super) nodes: Vec<Server>,
    /// The way into this region.
    pub(super) link: SlowLink,
}

/// By key, the digest of its value and its expiry time.
pub(super) type Digests = BTreeMap<String, String>;

impl Region {
    pub(super) fn start(shards: usize, replicas: usize, round_trip_ms: u64, options: &[&str]) -> Self {
        let link = SlowLink::new(Duration::from_millis(round_trip_ms)).expect("a runtime starts");
        let start = |_| {
            let port = free_port();

            let common = format!(
                "--cluster-announce-port {port} --cluster-durability insync --enable-debug-command yes --io-threads 1"
            );
            let node =
                Server::start_with_listeners(SERVER, &[&Vec::from_iter(common.split(' ')), options].concat());
            link.forward(port, node.port).expect("the port is free");
            node
        };
        let nodes: Vec<_> = (0..shards + replicas).map(start).collect();
        for (index, node) in nodes.iter().enumerate() {
            if index > 0 {
                node.meet(&nodes[0]);
            }
            if options.contains(&"single") {
                eventually("the node takes all slots", || node.command("DEL missing") == "0");
            } else if index < shards {
                node.ok(&format!(
                    "CLUSTER ADDSLOTSRANGE {} {}",
                    index * 16384 / shards,
                    (index + 1) * 16384 / shards - 1
                ));
            } else {
                node.replicate(&nodes[0]);
            }
        }
        let region = Self { nodes, link };
        region.settle();
        region
    }

    /// Waits until it can lose a node.
    pub(super) fn settle(&self) {
        let count = self.nodes.len();
        eventually("all nodes are in sync, and three vote", || {
            self.nodes.iter().all(|node| {
                node.command("CLUSTER SHARDS").matches("online").count() == count
                    && node.cluster_info("cluster_state") == "ok"
                    && (count < 3 || node.cluster_info("cluster_metadata_voters").as_str() >= "3")
                    && (node.info("role") == "master" || node.is_linked())
            })
        });
    }

    /// The announced address of a node that runs.
    pub(super) fn address(&self) -> String {
        let nodes = self.live().next().expect("a node runs").command("CLUSTER NODES");
        let own = nodes.lines().find(|line| line.contains("myself"));
        own.and_then(|line| line.split([' ', '@']).nth(1)).expect("it has an address").to_owned()
    }

    fn live(&self) -> impl Iterator<Item = &Server> {
        self.nodes.iter().filter(|node| node.try_command(&["PING"]).is_ok())
    }

    fn primaries(&self) -> impl Iterator<Item = &Server> {
        self.live().filter(|node| node.info("role") == "master")
    }

    /// The index of the node that serves the slot.
    pub(super) fn owner(&self, slot: u16) -> usize {
        let has_slot = |word: &str| {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            first
                .parse()
                .ok()
                .zip(last.parse().ok())
                .is_some_and(|(first, last): (u16, u16)| (first..=last).contains(&slot))
        };
        let owns = |line: &str| line.contains("myself,master") && line.split(' ').skip(8).any(has_slot);
        let mut port = None;
        eventually("a node serves the slot", || {
            port = self
                .live()
                .find(|node| node.command("CLUSTER NODES").lines().any(owns))
                .map(|node| node.port);
            port.is_some()
        });
        self.nodes.iter().position(|node| Some(node.port) == port).expect("it is a member")
    }

    /// Moves slots to the shard of the slot `beside`.
    pub(super) fn migrate(&self, first: u16, last: u16, beside: u16) {
        eventually("the slots move", || {
            let (from, to) = (self.owner(first), self.owner(beside));
            if from != to {
                self.nodes[from].command(&format!(
                    "CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {}",
                    self.nodes[to].id()
                ));
            }
            from == to && self.owner(last) == to
        });
    }

    /// Runs `nuthatch standby` on it, and returns the output.
    #[track_caller]
    pub(super) fn run(&self, subcommand: &str, rest: &str) -> String {
        let (status, text) = nuthatch(&format!("standby {subcommand} {} {rest}", self.address()));
        assert_eq!(status, 0, "{subcommand}: {text}");
        text
    }

    /// The newest role that a node knows.
    pub(super) fn pair(&self) -> Pair {
        let pair = |node: &Server| {
            node.command("CLUSTER STANDBY STATUS")
                .lines()
                .find_map(|line| Pair::parse(line.split_once(':')?.1))
        };
        self.live().filter_map(pair).max_by_key(|pair| pair.revision).expect("a node runs")
    }

    pub(super) fn commit(&self, pair: Pair) {
        eventually("the role is committed", || {
            let _ = self.nodes[0].try_command(&["CLUSTER", "STANDBY", "SET", &pair.to_string()]);
            self.nodes.iter().all(|node| node.info("standby_role") == pair.role.name())
        });
    }

    /// The sum of an INFO field over the primaries.
    pub(super) fn count(&self, field: &str) -> u64 {
        self.primaries().map(|node| node.info(field).parse::<u64>().expect("a count")).sum()
    }

    pub(super) fn is_writable(&self) -> bool {
        self.live().any(|node| node.command("DEL missing") == "0")
    }

    pub(super) fn digests(&self) -> Digests {
        let mut digests = Digests::new();
        for mut connection in self.primaries().map(Server::connect) {
            let keys = connection.ask("KEYS *").expect("it answers");
            let keys = Vec::from_iter(keys.as_elements().into_iter().flatten().filter_map(Frame::as_text));
            let requests =
                keys.iter().flat_map(|&key| [vec!["DEBUG", "DIGEST-VALUE", key], vec!["PEXPIRETIME", key]]);
            let replies = connection.ask_all(&Vec::from_iter(requests)).expect("it answers");
            digests.extend(
                keys.iter()
                    .zip(replies.chunks(2))
                    .map(|(&key, replies)| (key.to_owned(), format!("{replies:?}"))),
            );
        }
        digests
    }

    #[track_caller]
    pub(super) fn await_equal(&self, other: &Self) {
        let mut difference = None;
        let is_equal = wait_until(|| {
            let (ours, theirs) = (self.digests(), other.digests());
            let key = ours.keys().chain(theirs.keys()).find(|key| ours.get(*key) != theirs.get(*key));
            difference = key.map(|key| format!("{key}: {:?} and {:?}", ours.get(key), theirs.get(key)));
            !ours.is_empty() && difference.is_none()
        });
        assert!(is_equal, "the regions differ: {difference:?}");
    }

    /// Waits until every slot of this standby is newer than the call. Equal keys say nothing of the empty slots.
    pub(super) fn await_every_slot(&self) {
        let called = Instant::now();
        eventually("every slot has caught up", || {
            let waited = called.elapsed().as_secs_f64();
            self.primaries()
                .all(|node| node.info("standby_lag_seconds").parse::<f64>().expect("seconds") < waited)
        });
    }
}
