//! A cluster whose nodes reach each other through relays, which hold back one kind of traffic.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Instant;

use nuthatch_harness::{Cluster, Kind, Relay, Server, Shape, Shaper, eventually};
use tokio::sync::watch;

use crate::SERVER;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Traffic {
    /// Forwarded requests, from the first INCR on.
    Requests,
    Replies,
    Replication,
    /// Forwarded requests, from the first subscription on.
    Subscriptions,
}

#[derive(Default)]
pub(super) struct Valve {
    pub(super) held: watch::Sender<Option<Traffic>>,
    pub(super) is_holding: AtomicBool,
    /// Entry nodes see the end of their links, but the owner does not.
    pub(super) ends_replies: AtomicBool,
}

/// What the dialling side of a connection has sent.
#[derive(Default)]
struct Seen {
    replication: AtomicBool,
    session: AtomicBool,
    incr: AtomicBool,
    subscription: AtomicBool,
}

struct Direction {
    valve: Arc<Valve>,
    seen: Arc<Seen>,
    is_inbound: bool,
}

impl Shaper for Direction {
    fn inspect(&self, chunk: &[u8]) {
        let Seen { replication, session, incr, subscription } = &*self.seen;
        for (flag, text) in [
            (replication, "NUTHATCH COPIES"),
            (session, "\nsession\r"),
            (incr, "\nINCR\r"),
            (subscription, "\nsubscribe\r"),
        ] {
            flag.fetch_or(self.is_inbound && String::from_utf8_lossy(chunk).contains(text), SeqCst);
        }
    }

    async fn hold(&self, len: usize, _: Instant) -> bool {
        let traffic = Some(match self.is_inbound {
            true if self.seen.incr.load(SeqCst) => Traffic::Requests,
            true if self.seen.subscription.load(SeqCst) => Traffic::Subscriptions,
            false if self.seen.session.load(SeqCst) => Traffic::Replies,
            false if self.seen.replication.load(SeqCst) => Traffic::Replication,
            _ => return true,
        });
        let mut held = self.valve.held.subscribe();
        self.valve.is_holding.fetch_or(*held.borrow() == traffic, SeqCst);
        held.wait_for(|held| *held != traffic).await.map(drop).expect("the valve exists");
        let is_ended = self.valve.ends_replies.load(SeqCst);
        if is_ended && len == 0 {
            std::future::pending::<()>().await;
        }
        !(is_ended && traffic == Some(Traffic::Replies))
    }
}

/// Node 0 is the first primary.
pub(super) struct Network {
    pub(super) nodes: Cluster,
    /// For the connections that each node accepts.
    pub(super) valves: Vec<Arc<Valve>>,
    relays: Vec<Relay>,
}

impl Network {
    pub(super) fn start(shape: Shape, options: &[&str]) -> Self {
        let mut valves = Vec::new();
        let mut relays = Vec::new();
        let nodes = Cluster::start_with(shape, |_| {
            let mut node = Server::stopped(Kind::Node, SERVER, &["--io-threads", "1"]);
            let valve = Arc::<Valve>::default();
            valves.push(Arc::clone(&valve));
            let ip = node.address().ip();
            let relay = Relay::shaped((ip, 0).into(), (ip, node.port + 10_000).into(), move |_| {
                let seen = Arc::<Seen>::default();
                [true, false].map(|is_inbound| Direction {
                    valve: valve.clone(),
                    seen: seen.clone(),
                    is_inbound,
                })
            })
            .expect("a port is free");
            node.add_listeners();
            node.add_options(&["--cluster-announce-bus-port", &relay.address().port().to_string()]);
            node.add_options(&["--cluster-durability", "insync", "--notify-keyspace-events", "KA"]);
            node.add_options(options);
            relays.push(relay);
            node
        });
        if nodes.owner(0) != 0 {
            nodes.fail_over(0);
            nodes.settle();
        }
        Self { nodes, valves, relays }
    }

    pub(super) fn hold(&self, node: usize, traffic: Traffic) {
        self.valves[node].held.send_replace(Some(traffic));
    }

    pub(super) fn await_held(&self, node: usize) {
        eventually("the relay holds traffic", || self.valves[node].is_holding.load(SeqCst));
    }

    /// Closes the node's accepted connections. What was held is lost.
    pub(super) fn disconnect(&self, node: usize) {
        self.relays[node].cut(true);
        eventually("the connections are closed", || self.valves[node].held.receiver_count() == 0);
        self.valves[node].held.send_replace(None);
        self.relays[node].cut(false);
    }

    pub(super) fn kill(&mut self, node: usize) {
        self.nodes[node].kill();
        self.disconnect(node);
    }
}
