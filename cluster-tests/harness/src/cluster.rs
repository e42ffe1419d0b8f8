//! Forms a cluster of Nuthatch, Redis or Valkey nodes, and makes an operator's changes to it.

use std::io;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut, RangeInclusive};

use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::SLOT_COUNT;

use crate::reply::{field, retry_after, to_text};
use crate::{Connection, Kind, Server, TIMEOUT, eventually, wait_for};

/// The refusal of a migration while the former owner still has its copy of a slot.
pub(crate) const JUST_MIGRATED: &str = "its old copy has not been deleted yet";

/// A running node. Tools that start processes in their own way implement it to use [`Cluster`].
pub trait Node {
    /// Runs a command on a connection that sees the cluster. An error reply is a [`Frame`].
    fn call(&self, words: &[&str]) -> io::Result<Frame>;

    /// The arguments with which `CLUSTER MEET` reaches it.
    fn meet_arguments(&self) -> String;

    /// Where a shard's slots begin, for a tool that depends on the rounding.
    fn first_slot(shard: usize, shards: usize) -> usize {
        usize::from(SLOT_COUNT) * shard / shards
    }
}

impl Node for Server {
    fn call(&self, words: &[&str]) -> io::Result<Frame> {
        self.try_command(words)
    }

    fn meet_arguments(&self) -> String {
        format!("127.0.0.1 {}", self.port)
    }
}

impl Node for SocketAddr {
    fn call(&self, words: &[&str]) -> io::Result<Frame> {
        let mut connection = Connection::connect(*self, TIMEOUT)?;
        // The single layout needs this. Redis refuses it, and shows its cluster anyway.
        connection.ask("CLIENT CAPA cluster")?;
        connection.call(words)
    }

    fn meet_arguments(&self) -> String {
        format!("{} {}", self.ip(), self.port())
    }
}

/// The roles that nodes have at first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// The primaries come first and share the slots evenly. Nodes after the replicas have no role.
    Sharded {
        /// The number of primaries.
        shards: usize,
        /// The number of all replicas, which are given to the primaries in turn.
        replicas: usize,
    },
    /// `cluster-layout single` with so many nodes, of which the first is the primary.
    Single(usize),
}

/// The nodes of a cluster, as a slice.
#[derive(Debug)]
pub struct Cluster<N = Server> {
    /// In the order of the [`Shape`].
    pub nodes: Vec<N>,
}

impl Cluster {
    /// Starts Nuthatch nodes, each with a proxy port and a Sentinel port, and waits until the cluster is healthy.
    #[track_caller]
    pub fn start(binary: &str, shape: Shape, options: &[&str]) -> Self {
        Self::start_with(shape, |_| {
            let mut node = Server::stopped(Kind::Node, binary, options);
            node.add_listeners();
            node
        })
    }

    /// Like [`start`](Self::start), with the stopped server that `prepare` returns for each index.
    #[track_caller]
    pub fn start_with(shape: Shape, prepare: impl FnMut(usize) -> Server) -> Self {
        let count = match shape {
            Shape::Sharded { shards, replicas } => shards + replicas,
            Shape::Single(count) => count,
        };
        let mut nodes: Vec<_> = (0..count).map(prepare).collect();
        if let Shape::Single(_) = shape {
            let seed = nodes[0].address().to_string();
            nodes.iter_mut().for_each(|node| node.add_options(&["--cluster-layout", "single"]));
            nodes[1..].iter_mut().for_each(|node| node.add_options(&["--join", &seed]));
        }
        nodes.iter_mut().for_each(Server::restart);
        Self::form(nodes, shape).expect("the nodes form a cluster")
    }
}

impl<N: Node> Cluster<N> {
    /// Takes nodes that need no forming.
    pub fn new(nodes: Vec<N>) -> Self {
        Self { nodes }
    }

    /// Gives running nodes their roles, and waits until the cluster is healthy. Nodes of the single layout need `join`.
    pub fn form(nodes: Vec<N>, shape: Shape) -> io::Result<Self> {
        let cluster = Self::new(nodes);
        let assigned = match shape {
            Shape::Sharded { shards, replicas } => cluster.assign_roles(shards, replicas),
            Shape::Single(count) => {
                wait_for(|| match (0..count).filter(|&index| cluster.is_primary(index)).count() {
                    1 => Ok(()),
                    primaries => Err(format!("there are {primaries} primaries")),
                })
            }
        };
        assigned.map_err(io::Error::other)?;
        wait_for(|| cluster.check_health()).map_err(io::Error::other)?;
        Ok(cluster)
    }

    fn assign_roles(&self, shards: usize, replicas: usize) -> Result<(), String> {
        for shard in 0..shards {
            let [first, end] = [shard, shard + 1].map(|part| N::first_slot(part, shards));
            self.ask(shard, &format!("CLUSTER ADDSLOTSRANGE {first} {}", end - 1))?;
        }
        for index in 1..self.len() {
            self.ask(index, &format!("CLUSTER MEET {}", self[0].meet_arguments()))?;
        }
        wait_for(|| self.check_health())?;
        for index in shards..shards + replicas {
            self.ask(
                index,
                &format!("CLUSTER REPLICATE {}", self.ask((index - shards) % shards, "CLUSTER MYID")?),
            )?;
        }
        Ok(())
    }

    /// Fails on an error reply too.
    fn ask(&self, index: usize, line: &str) -> Result<String, String> {
        let reply = self[index].call(&Vec::from_iter(line.split(' '))).map_err(|error| error.to_string());
        reply.and_then(|reply| to_text(&reply)).map_err(|error| format!("{line} at node {index}: {error}"))
    }

    /// Whether all nodes agree on members, roles and slots, all replicas are in sync, and a voter may be lost.
    pub fn check_health(&self) -> Result<(), String> {
        let mut first_view = None;
        for index in 0..self.len() {
            let info = self.ask(index, "CLUSTER INFO")? + &self.ask(index, "INFO replication")?;
            let members = self.ask(index, "CLUSTER NODES")?;
            let view = roles(&members);
            let voters =
                field(&info, "cluster_metadata_voters").and_then(|count| count.parse::<usize>().ok());
            let is_nuthatch = voters.is_some();
            let problem = if view.len() != self.len() || members.contains("handshake") {
                "knows other members"
            } else if *first_view.get_or_insert_with(|| view.clone()) != view {
                "disagrees with node 0"
            } else if field(&info, "cluster_state") != Some("ok") {
                "does not serve"
            } else if members.contains("myself,slave") && field(&info, "master_link_status") != Some("up") {
                "has no link to its primary"
            } else if self.len() >= 3 && voters.is_some_and(|count| count < 3) {
                "knows too few voters"
            } else if is_nuthatch
                && self.ask(index, "CLUSTER SHARDS")?.matches("online").count() != self.len()
            {
                "sees a node that is not in sync"
            } else {
                continue;
            };
            return Err(format!("node {index} {problem}:\n{members}{info}"));
        }
        Ok(())
    }

    /// Waits until the cluster [is healthy](Self::check_health).
    #[track_caller]
    pub fn settle(&self) {
        if let Err(problem) = wait_for(|| self.check_health()) {
            panic!("the cluster did not become healthy: {problem}");
        }
    }

    /// The nodes that answer as primaries.
    pub fn primaries(&self) -> impl Iterator<Item = &N> {
        (0..self.len()).filter(|&index| self.is_primary(index)).map(|index| &self[index])
    }

    fn is_primary(&self, index: usize) -> bool {
        self.ask(index, "INFO replication").is_ok_and(|info| field(&info, "role") == Some("master"))
    }

    /// Waits until a running node owns the slot, and returns its index.
    #[track_caller]
    pub fn owner(&self, slot: u16) -> usize {
        let has_slot = |range: &str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            first.parse().is_ok_and(|first: u16| first <= slot)
                && last.parse().is_ok_and(|last: u16| slot <= last)
        };
        let owns = |line: &str| line.contains("myself,master") && line.split(' ').skip(8).any(has_slot);
        let is_owner =
            |&index: &usize| self.ask(index, "CLUSTER NODES").is_ok_and(|text| text.lines().any(owns));
        wait_for(|| (0..self.len()).find(is_owner).ok_or(slot)).expect("a node owns the slot")
    }

    /// Moves slots of one shard to the shard of the primary `to`, and waits until they have left.
    #[track_caller]
    pub fn migrate(&self, slots: RangeInclusive<u16>, to: usize) {
        let request = migration_request(&slots, &self.ask(to, "CLUSTER MYID").expect("the target answers"));
        let (first, last) = slots.into_inner();
        retry_after(&[JUST_MIGRATED], || self.ask(self.owner(first), &request))
            .expect("the migration starts");
        eventually("the slots arrive", || self.owner(first) == to && self.owner(last) == to);
    }

    /// Makes a replica the primary of its shard by a planned failover.
    #[track_caller]
    pub fn fail_over(&self, replica: usize) {
        self.ask(replica, "CLUSTER FAILOVER").expect("the failover starts");
        eventually("the replica takes over", || self.is_primary(replica));
    }

    /// The nodes, to bind each to a name.
    #[track_caller]
    pub fn into_array<const COUNT: usize>(self) -> [N; COUNT] {
        self.nodes.try_into().unwrap_or_else(|nodes: Vec<N>| panic!("there are {} nodes", nodes.len()))
    }
}

pub(crate) fn migration_request(slots: &RangeInclusive<u16>, target: &str) -> String {
    format!("CLUSTER MIGRATESLOTS SLOTSRANGE {} {} NODE {target}", slots.start(), slots.end())
}

/// Each member's ID, primary and slots, from `CLUSTER NODES`.
fn roles(members: &str) -> Vec<String> {
    let is_compared =
        |&(column, word): &(usize, &str)| matches!(column, 0 | 3 | 8..) && !word.starts_with('[');
    let role = |line: &str| format!("{:?}", Vec::from_iter(line.split(' ').enumerate().filter(is_compared)));
    let mut roles: Vec<_> = members.lines().map(role).collect();
    roles.sort();
    roles
}

impl<N> Deref for Cluster<N> {
    type Target = [N];

    fn deref(&self) -> &[N] {
        &self.nodes
    }
}

impl<N> DerefMut for Cluster<N> {
    fn deref_mut(&mut self) -> &mut [N] {
        &mut self.nodes
    }
}
