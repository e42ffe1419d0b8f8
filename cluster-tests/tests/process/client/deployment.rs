//! The servers of a test, and the faults that it can cause.

use std::ops::{Deref, DerefMut};

use nuthatch_client::{Builder, Client, Slot};
use nuthatch_harness::{Cluster, Peer, Server, TIMEOUT, eventually};

use super::SERVER;
use crate::form;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Standalone,
    Cluster,
    Valkey,
}

/// One server, or three primaries. A fourth node is the replica of the first.
pub(crate) struct Deployment {
    pub(crate) kind: Kind,
    pub(crate) cluster: Cluster,
}

impl Deref for Deployment {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Deployment {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

/// A client that a busy machine does not make time out.
pub(crate) fn patient(builder: Builder) -> Builder {
    builder.deadline(TIMEOUT).connect_timeout(TIMEOUT).stall_timeout(TIMEOUT)
}

fn start_node(kind: Kind) -> Server {
    match kind {
        Kind::Standalone => Server::standalone(SERVER, &[]),
        Kind::Cluster => Server::start(SERVER, &[]),
        Kind::Valkey => {
            let options = ["--cluster-enabled", "yes", "--save", "", "--repl-diskless-sync-delay", "0"];
            Server::peer(Peer::Valkey, &options)
        }
    }
}

impl Deployment {
    pub(crate) fn start(kind: Kind) -> Self {
        if kind == Kind::Standalone {
            return Self { kind, cluster: Cluster::new(vec![start_node(kind)]) };
        }
        let nodes = form([kind; 3].map(start_node), 3, 0);
        Self { kind, cluster: Cluster::new(nodes.into()) }
    }

    /// Adds a node without slots, and returns its index.
    pub(crate) fn add_node(&mut self) -> usize {
        let node = start_node(self.kind);
        node.meet(&self.nodes[0]);
        self.nodes.push(node);
        self.settle();
        self.nodes.len() - 1
    }

    pub(crate) fn add_replica(&mut self) {
        self.add_node();
        self.nodes[3].replicate(&self.nodes[0]);
        // Valkey lists a replica only once its offset has moved.
        self.nodes[0].await_reply("SET {b}replicated 1", "OK");
        self.nodes[0].run("DEL {b}replicated");
        self.iter().for_each(|node| node.await_in_sync(&self[3]));
        self.settle();
    }

    /// Pauses the first primary, which closes no connection, and waits until its replica has taken over.
    pub(crate) fn lose_primary(&self) {
        self.nodes[0].signal("STOP");
        if self.kind == Kind::Valkey {
            self.nodes[3].ok("CLUSTER FAILOVER TAKEOVER");
        }
        eventually("the replica takes over", || self.nodes[3].info("role") == "master");
    }

    /// Starts to move the slot of `key` in the classic way, so that the source answers ASK for missing keys.
    pub(crate) fn begin_asking(&self, key: &str, from: usize, to: usize) {
        let (slot, source, target) = (Slot::of_key(key.as_bytes()), &self.nodes[from], &self.nodes[to]);
        target.ok(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", source.id()));
        source.ok(&format!("CLUSTER SETSLOT {slot} MIGRATING {}", target.id()));
    }

    pub(crate) fn migrate_key(&self, key: &str, from: usize, to: usize) {
        self.nodes[from].ok(&format!("MIGRATE 127.0.0.1 {} {key} 0 60000", self.nodes[to].port));
    }

    /// Moves the slot of `key` and waits until all nodes know.
    pub(crate) fn move_slot(&self, key: &str, from: usize, to: usize) {
        let (slot, source, id) = (Slot::of_key(key.as_bytes()), &self.nodes[from], self.nodes[to].id());
        if self.kind == Kind::Valkey {
            self.begin_asking(key, from, to);
            let keys = source.try_command(&["CLUSTER", "GETKEYSINSLOT", &slot.to_string(), "10000"]);
            for key in keys.expect("it answers").as_elements().expect("a list") {
                self.migrate_key(key.as_text().expect("text"), from, to);
            }
            [to, from]
                .iter()
                .for_each(|&node| self.nodes[node].ok(&format!("CLUSTER SETSLOT {slot} NODE {id}")));
        } else {
            self.migrate(slot.number()..=slot.number(), to);
        }
        let read = format!("EXISTS {key}");
        eventually("the target serves the slot", || self[to].poll(&read).is_ok());
        for node in self.iter().filter(|node| node.port != self[to].port) {
            node.await_error(&read, &format!("MOVED {slot} {}", self[to].address()));
        }
    }

    /// Closes the present connections of all clients, and none that they open in response.
    pub(crate) fn disconnect_clients(&self) {
        let list = |node: &Server| node.run("CLIENT LIST TYPE normal") + &node.run("CLIENT LIST TYPE pubsub");
        let lists: Vec<_> = self.nodes.iter().map(list).collect();
        for (node, list) in self.nodes.iter().zip(lists) {
            for id in list.lines().filter_map(|line| line.strip_prefix("id=")?.split(' ').next()) {
                node.run(&format!("CLIENT KILL ID {id}"));
            }
        }
    }

    /// The primary of `KEYS[shard]`.
    pub(crate) fn primary(&self, shard: usize) -> &Server {
        &self.nodes[shard % self.nodes.len()]
    }

    /// How often a node has run a command.
    pub(crate) fn calls(&self, node: usize, command: &str) -> u64 {
        let (stats, prefix) =
            (self.nodes[node].run("INFO commandstats"), format!("cmdstat_{command}:calls="));
        stats
            .lines()
            .find_map(|line| line.strip_prefix(&prefix)?.split(',').next()?.parse().ok())
            .unwrap_or(0)
    }

    pub(crate) fn builder(&self) -> Builder {
        patient(Client::builder([self.nodes[0].address().to_string()]))
    }

    pub(crate) async fn client(&self) -> Client {
        self.builder().connect().await.expect("the first node answers")
    }
}
