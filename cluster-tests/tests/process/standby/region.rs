//! A cluster whose announced client ports lead through a slow link. Tests talk to its nodes directly.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::time::{Duration, Instant};

use nuthatch_cluster::standby::pair::Pair;
use nuthatch_harness::{
    Cluster, Kind, Server, Shape, SlowLink, eventually, first_error, free_port, wait_for,
};
use nuthatch_proto::resp::Frame;

use crate::SERVER;
use crate::subcommands::succeed;

pub(super) struct Region {
    cluster: Cluster,
    /// The way into this region.
    pub(super) link: SlowLink,
}

/// By key, the digest of its value and its expiry time.
pub(super) type Digests = BTreeMap<String, String>;

impl Deref for Region {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Region {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl Region {
    pub(super) fn start(shards: usize, replicas: usize, round_trip_ms: u64, options: &[&str]) -> Self {
        Self::with_shape(Shape::Sharded { shards, replicas }, round_trip_ms, options)
    }

    pub(super) fn with_shape(shape: Shape, round_trip_ms: u64, options: &[&str]) -> Self {
        let link = SlowLink::new(Duration::from_millis(round_trip_ms)).expect("a runtime starts");
        let prepare = |_| {
            let port = free_port();

            let common = format!(
                "--cluster-announce-port {port} --cluster-durability insync --enable-debug-command yes --io-threads 1"
            );
            let mut node = Server::stopped(Kind::Node, SERVER, &Vec::from_iter(common.split(' ')));
            node.add_options(options);
            node.add_listeners();
            link.forward(port, node.port).expect("the port is free");
            node
        };
        Self { cluster: Cluster::start_with(shape, prepare), link }
    }

    /// The announced address of a node that runs.
    pub(super) fn address(&self) -> String {
        let nodes = self.live().next().expect("a node runs").run("CLUSTER NODES");
        let own = nodes.lines().find(|line| line.contains("myself"));
        own.and_then(|line| line.split([' ', '@']).nth(1)).expect("it has an address").to_owned()
    }

    fn live(&self) -> impl Iterator<Item = &Server> {
        self.nodes.iter().filter(|node| node.try_command(&["PING"]).is_ok())
    }

    /// Runs `nuthatch standby` on it, and returns the output.
    #[track_caller]
    pub(super) fn run(&self, subcommand: &str, rest: &str) -> String {
        succeed(&format!("standby {subcommand} {} {rest}", self.address()))
    }

    /// The newest role that a node knows.
    pub(super) fn pair(&self) -> Pair {
        let pair = |node: &Server| {
            node.run("CLUSTER STANDBY STATUS").lines().find_map(|line| Pair::parse(line.split_once(':')?.1))
        };
        self.live().filter_map(pair).max_by_key(|pair| pair.revision).expect("a node runs")
    }

    pub(super) fn commit(&self, pair: Pair) {
        self[0].connect().run_words(&["CLUSTER", "STANDBY", "SET", &pair.to_string()]);
        eventually("all nodes have the role", || {
            self.nodes.iter().all(|node| node.info("standby_role") == pair.role.name())
        });
    }

    /// The sum of an INFO field over the primaries.
    pub(super) fn count(&self, field: &str) -> u64 {
        self.primaries().map(|node| node.info(field).parse::<u64>().expect("a count")).sum()
    }

    pub(super) fn is_writable(&self) -> bool {
        self.live().any(|node| node.answers("DEL missing", "0"))
    }

    /// Fails while a primary refuses reads, as a standby does during a copy.
    pub(super) fn digests(&self) -> Result<Digests, String> {
        let mut digests = Digests::new();
        for mut connection in self.primaries().map(Server::connect) {
            let mut ask = |requests: &[Vec<&str>]| {
                let replies = connection.ask_all(requests).expect("it answers");
                first_error(&replies).map(str::to_owned).map_or(Ok(replies), Err)
            };
            let keys = ask(&[vec!["KEYS", "*"]])?.remove(0);
            let keys = Vec::from_iter(keys.as_elements().into_iter().flatten().filter_map(Frame::as_text));
            let requests =
                keys.iter().flat_map(|&key| [vec!["DEBUG", "DIGEST-VALUE", key], vec!["PEXPIRETIME", key]]);
            let replies = ask(&Vec::from_iter(requests))?;
            digests.extend(
                keys.iter()
                    .zip(replies.chunks(2))
                    .map(|(&key, replies)| (key.to_owned(), format!("{replies:?}"))),
            );
        }
        Ok(digests)
    }

    #[track_caller]
    pub(super) fn await_equal(&self, other: &Self) {
        let compare = || {
            let ours = self.digests()?;
            let theirs = other.digests()?;
            match ours.keys().chain(theirs.keys()).find(|key| ours.get(*key) != theirs.get(*key)) {
                Some(key) => Err(format!("{key}: {:?} and {:?}", ours.get(key), theirs.get(key))),
                None if ours.is_empty() => Err("both are empty".to_owned()),
                None => Ok(()),
            }
        };
        wait_for(compare).expect("the regions become equal");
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
