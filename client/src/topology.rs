//! What the client knows of the cluster: who owns each slot, and how to reach them.
//!
//! A [`View`] is published as a whole and read without a lock. Two things replace it: a MOVED reply, at once and for one
//! slot, and a [`refresh`], which asks the nodes or their [`sentinel`]s for the whole map.

mod logins;
mod refresh;
mod sentinel;

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use nuthatch_proto::slot::Slot;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use self::sentinel::Sentinels;
use crate::backoff::after;
use crate::connection::{Answer, Connection, Environment, Exchange, Payload};
use crate::error::{Effect, Error, ErrorKind};
use crate::events::ConnectionEvent;
use crate::lock;
use crate::node::{Node, Profile};
use crate::options::{Options, ReadFrom};
use crate::order::Lane;
use crate::router::SlotMap;
use crate::writers::Writers;

/// The slot map with the nodes it speaks of, in the same order.
struct View {
    version: u64,
    /// Never without nodes.
    map: SlotMap,
    nodes: Vec<Arc<Node>>,
    /// The replicas of each of `nodes`.
    replicas: Vec<Vec<Arc<Node>>>,
}

impl View {
    fn members(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.iter().chain(self.replicas.iter().flatten())
    }
}

/// The nodes of a client, and which slots they serve.
// Calls change its reference count, which must not share a cache line with what they read.
#[repr(align(64))]
pub(crate) struct Cluster {
    pub(crate) environment: Arc<Environment>,
    pub(crate) writers: Writers,
    view: ArcSwap<View>,
    /// Every node that was met; those that are neither in the map nor seeds are forgotten with the next full map.
    nodes: Mutex<HashMap<Arc<str>, Arc<Node>>>,
    /// Notified when the map has changed.
    pub(crate) changed: Notify,
    /// Whose turn it is to take a request that any node can take.
    turn: AtomicUsize,
    this: Weak<Self>,
    sentinels: Mutex<Sentinels>,
    /// Whether any refresh has succeeded. Before that, the view holds only the seeds.
    discovered: AtomicBool,
    single_layout: AtomicBool,
    /// The refresher ends with its runtime, which a client can outlive.
    has_refresher: AtomicBool,
    /// When the last refresh ended, and how.
    refreshed: watch::Sender<Option<(Instant, Result<(), Error>)>>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Lets the refresher see that it is not needed any more.
        self.environment.hint.notify_one();
    }
}

/// See [`Cluster::call`].
pub(crate) struct Call<'a> {
    answer: Answer,
    /// Until it has succeeded.
    cluster: Option<&'a Cluster>,
}

impl Future for Call<'_> {
    type Output = Exchange;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Exchange> {
        let answer = Pin::new(&mut self.answer).poll(cx);
        if let Poll::Ready(Exchange { last: Ok(_), .. }) = answer {
            self.cluster = None;
        }
        answer
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if let Some(cluster) = self.cluster {
            cluster.suspect();
        }
    }
}

impl Cluster {
    pub(crate) fn new(options: Options) -> Result<Arc<Self>, Error> {
        if options.seeds.is_empty() {
            return Err(Error::new(
                ErrorKind::NoCluster("no seed addresses were given".into()),
                Effect::NotSent,
            ));
        }
        let environment = Environment::new(options);
        let seeds = environment.options.seeds.iter();
        let nodes: HashMap<_, _> =
            seeds.map(|seed| (Arc::clone(seed), Node::new(seed, &environment))).collect();
        let view = View {
            version: 0,
            map: SlotMap::unknown(nodes.keys().cloned().collect()),
            nodes: nodes.values().cloned().collect(),
            replicas: vec![Vec::new(); nodes.len()],
        };
        Ok(Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            sentinels: Mutex::new(Sentinels::new(&environment)),
            environment,
            writers: Writers::default(),
            view: ArcSwap::from_pointee(view),
            nodes: Mutex::new(nodes),
            changed: Notify::new(),
            turn: AtomicUsize::new(crate::backoff::random() as usize),
            discovered: AtomicBool::new(false),
            single_layout: AtomicBool::new(false),
            has_refresher: AtomicBool::new(false),
            refreshed: watch::Sender::new(None),
        }))
    }

    pub(crate) fn options(&self) -> &Options {
        &self.environment.options
    }

    /// The node to ask: the slot's owner, or any for what has no slot or nobody is known to own.
    pub(crate) fn target(&self, slot: Option<Slot>) -> Arc<Node> {
        let view = self.view.load();
        let owner = slot.and_then(|slot| view.map.owner(slot));
        let index = owner.unwrap_or_else(|| self.turn.fetch_add(1, Ordering::Relaxed) % view.nodes.len());
        Arc::clone(&view.nodes[index])
    }

    /// Like [`Self::target`], but the same slot always gives the same node.
    pub(crate) fn fixed_targets(&self) -> impl Fn(Option<Slot>) -> Arc<Node> {
        let (view, any) = (self.view.load(), std::cell::OnceCell::new());
        move |slot| {
            let turn = || self.turn.fetch_add(1, Ordering::Relaxed) % view.nodes.len();
            let owner = slot.and_then(|slot| view.map.owner(slot));
            Arc::clone(&view.nodes[owner.unwrap_or_else(|| *any.get_or_init(turn))])
        }
    }

    /// The version of the map, and the lane of the calls on each slot. A call without a slot may have none until it has a node.
    pub(crate) fn homes(&self) -> (u64, impl Fn(Option<Slot>) -> Option<Lane>) {
        let view = self.view.load();
        let is_sharded =
            self.is_discovered() && view.map.clustered() && !self.single_layout.load(Ordering::Relaxed);
        let version = if is_sharded { view.version } else { 0 };
        let home = move |slot: Option<Slot>| {
            if !is_sharded {
                return Some(Lane::Primary);
            }
            Some(Lane::Node(Arc::as_ptr(&view.nodes[view.map.owner(slot?)?]).addr()))
        };
        (version, home)
    }

    /// The lane of the calls to a node.
    pub(crate) fn home_of(&self, node: &Arc<Node>) -> Lane {
        let view = self.view.load();
        let is_sharded = view.map.clustered() && !self.single_layout.load(Ordering::Relaxed);
        let is_only_primary = !is_sharded && view.nodes.iter().any(|primary| Arc::ptr_eq(primary, node));
        if is_only_primary { Lane::Primary } else { Lane::Node(Arc::as_ptr(node).addr()) }
    }

    /// The replica to read the slot from, or none if its primary suits better.
    pub(crate) fn replica(&self, slot: Slot, reads: ReadFrom) -> Option<Arc<Node>> {
        let view = self.view.load();
        let owner = view.map.owner(slot)?;
        let pick = |in_zone: bool| {
            let suits = |node: &&Arc<Node>| (!in_zone || node.is_in_zone()) && !node.is_quarantined();
            let candidates = view.replicas[owner].iter().filter(suits);
            let turn = self.turn.fetch_add(1, Ordering::Relaxed).checked_rem(candidates.clone().count())?;
            candidates.clone().nth(turn).cloned()
        };
        match reads {
            ReadFrom::Primary => None,
            ReadFrom::Nearest if view.nodes[owner].is_in_zone() => None,
            ReadFrom::Nearest => pick(true),
            ReadFrom::Replica if self.options().zone.is_some() => pick(true).or_else(|| pick(false)),
            ReadFrom::Replica => pick(false),
        }
    }

    pub(crate) fn owner(&self, slot: Slot) -> Option<String> {
        let view = self.view.load();
        view.map.owner(slot).map(|index| view.map.nodes()[index].to_string())
    }

    /// Whether the map has that node, as a primary or a replica. An address that leads to another server gets a new node.
    pub(crate) fn has(&self, node: &Node) -> bool {
        self.view.load().members().any(|member| std::ptr::eq(&**member, node))
    }

    /// The node at that address, whether or not it is known to be in the cluster.
    pub(crate) fn node(&self, address: &str) -> Arc<Node> {
        self.node_in(&mut lock(&self.nodes), &address.into())
    }

    fn node_in(&self, nodes: &mut HashMap<Arc<str>, Arc<Node>>, address: &Arc<str>) -> Arc<Node> {
        Arc::clone(nodes.entry(Arc::clone(address)).or_insert_with(|| Node::new(address, &self.environment)))
    }

    /// Whether the keys of one command have to be in one slot.
    pub(crate) fn clustered(&self) -> bool {
        self.view.load().map.clustered()
    }

    /// Whether the keys of one request must share a slot.
    pub(crate) fn is_sharded(&self) -> bool {
        self.clustered() && !self.single_layout.load(Ordering::Relaxed)
    }

    /// The primaries of the map.
    pub(crate) fn nodes(&self) -> Vec<Arc<Node>> {
        self.view.load().nodes.clone()
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        let nodes = lock(&self.nodes);
        nodes.values().flat_map(|node| node.connections()).map(|connection| connection.queued_bytes()).sum()
    }

    /// Takes note that the slot has another owner, and has the whole map asked for.
    pub(crate) fn moved(&self, slot: Slot, address: &str) {
        self.publish(None, |map| map.moved(slot, address));
        self.suspect();
    }

    /// Calls a node, and refreshes the map if the call fails, times out or is cancelled. A host that has vanished causes
    /// no connection error, so a missing reply may be the only sign of a failover.
    pub(crate) fn call(&self, connection: &Connection, payload: Payload, deadline: Instant) -> Call<'_> {
        self.ensure_refresher();
        Call { answer: connection.call(payload, deadline), cluster: Some(self) }
    }

    /// Has the map asked for soon.
    pub(crate) fn suspect(&self) {
        self.ensure_refresher();
        self.environment.hint.notify_one();
    }

    /// Pauses before a retry, but no longer than until the map changes.
    pub(crate) async fn pause(&self, pause: Duration) {
        if !pause.is_zero() {
            let _ = timeout(pause, self.changed.notified()).await;
        }
    }

    /// Replaces the map by what `change` makes of it, and the node at the address of `reconnected` by that one.
    fn publish(&self, reconnected: Option<Arc<Node>>, change: impl FnOnce(&SlotMap) -> Option<SlotMap>) {
        // The lock makes changes follow each other; readers never take it.
        let mut known = lock(&self.nodes);
        let old = self.view.load_full();
        let Some(map) = change(&old.map).filter(|map| *map != old.map || reconnected.is_some()) else {
            return;
        };
        known.extend(reconnected.map(|node| (Arc::clone(node.address()), node)));
        let mut node = |address: &Arc<str>| self.node_in(&mut known, address);
        let nodes = map.nodes().iter().map(&mut node).collect();
        let replicas =
            (0..map.nodes().len()).map(|at| map.replicas_of(at).map(&mut node).collect()).collect();
        let view = Arc::new(View { version: old.version + 1, map, nodes, replicas });
        self.view.store(Arc::clone(&view));
        self.environment
            .clustered
            .store(view.map.clustered() || self.options().sentinel.is_some(), Ordering::Relaxed);
        self.environment.counters.topology_changes.add(1);
        self.environment.events.send(ConnectionEvent::TopologyChanged);
        for node in old.nodes.iter().chain(&view.nodes) {
            let is_primary = view.nodes.iter().any(|primary| Arc::ptr_eq(primary, node));
            node.is_replaced.store(!is_primary, Ordering::Relaxed);
        }
        // Callers that wait for a failed primary need not sit out their deadlines.
        for departed in old.members().filter(|node| !view.map.has(node.address())) {
            departed.connections().iter().for_each(|connection| connection.retire());
        }
        self.changed.notify_waiters();
    }

    /// Forgets the nodes that are neither in the map nor seeds.
    fn forget_strangers(&self) {
        let mut nodes = lock(&self.nodes);
        let view = self.view.load();
        nodes.retain(|address, _| view.map.has(address) || self.options().seeds.contains(address));
    }

    /// Closes the connections that had no call since the last time.
    async fn close_unused(&self) {
        let unused = Vec::from_iter(lock(&self.nodes).values().flat_map(|node| node.shrink()));
        let deadline = after(self.options().deadline);
        join_all(unused.into_iter().map(|connection| self.writers.retire(connection, deadline))).await;
    }

    /// Connects to every member, because a node names its zone in the handshake.
    fn learn_zones(&self) {
        if self.options().zone.is_some() {
            let view = self.view.load();
            view.nodes.iter().for_each(|node| drop(node.shared(Profile::Default)));
            view.replicas.iter().flatten().for_each(|node| drop(node.shared(Profile::Replica)));
        }
    }
}
