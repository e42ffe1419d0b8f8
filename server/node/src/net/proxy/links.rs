//! The forwarding links as one IO thread sees them: those that its clients use, and those that other nodes have opened to it.
//!
//! In a small cluster each thread has its own link to each node. In a larger one, threads share them, so that their number does not grow with cores times nodes.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use nuthatch_cluster::forwarding::frame::Frame;
use nuthatch_cluster::forwarding::receipts::Floor;
use nuthatch_cluster::replication::timing::Timings;
use nuthatch_cluster::topology::{Grant, NodeState, Topology};
use nuthatch_proto::ids::NodeId;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};

use super::{host, outages};
use crate::clients::{Client, Forwarded};
use crate::cluster::control::MetadataHandle;
use crate::dispatch::thread::Thread;
use crate::sys::clock;
use crate::sys::limits::LinkDescriptor;
use crate::transport::direct::{LinkId, Reader, Writer};
use crate::transport::mux::{Mux, Recipient, Status, heartbeat};
use crate::transport::pipe::Pipe;
use crate::transport::stream::Address;

/// A node opens about so many links for its threads, divided among all nodes. It thus also accepts about so many.
const LINKS_MAX: usize = 128;

/// The index of the further link to each node, which this node's subscribers share.
pub(super) const SUBSCRIBERS: u16 = u16::MAX - 1;

/// The interval of heartbeats.
const TICK: Duration = Duration::from_millis(200);

/// A link ends after so many silent ticks if the cluster has lost its peer too.
const TICKS_WHEN_LOST: u32 = 3;

/// Any other link ends after `proxy-timeout` of silence, but no sooner than this.
const SILENCE_MIN: Duration = Duration::from_secs(5);

/// A link without channels ends after so many ticks.
const TICKS_UNUSED: u32 = 50;

/// How long a link that could not connect keeps the clients from dialling again.
const REDIAL_DELAY: Duration = Duration::from_millis(20);

/// The same after a timeout, if the cluster has lost the peer. More TLS handshakes could keep an overloaded node from rejoining.
const REDIAL_DELAY_WHEN_LOST: Duration = Duration::from_secs(1);

/// For so long after a pause, this node may still be learning what has happened meanwhile.
const AFTER_PAUSE: Duration = Duration::from_secs(5);

/// Starts the task of a forwarded client.
type Serve = fn(Rc<Thread>, Arc<Client>, Pipe);

pub(super) type Wakeup = Pin<Box<dyn Future<Output = ()>>>;

pub(in crate::net) struct Links {
    pub(super) thread: Rc<Thread>,
    pub(super) cluster: MetadataHandle,
    index: u16,
    serve: Serve,
    /// The members that did not answer their last query in time, and since when.
    pub(super) silent: RefCell<HashMap<NodeId, Instant>>,
}

impl Links {
    /// Starts to accept links, on a node of a cluster.
    pub(in crate::net) fn start(thread: &Rc<Thread>, index: usize, serve: Serve) -> Option<Rc<Self>> {
        let (cluster, index) = (thread.node.cluster.clone()?, index.try_into().ok()?);
        thread.node.clients.seed_proxy_ids(cluster.view().process);
        let links =
            Rc::new(Self { thread: Rc::clone(thread), cluster, index, serve, silent: RefCell::default() });
        spawn_local(Rc::clone(&links).accept());
        if index == 0 && thread.node.config.settings().forwarding_ports() != [0; 4] {
            spawn_local(outages::watch(Rc::clone(&links)));
        }
        Some(links)
    }

    /// The index of the links for a new client of this thread.
    pub(super) fn index_for_client(&self) -> u16 {
        let topology = self.cluster.topology();
        let per_node = LINKS_MAX / (topology.nodes().len() + topology.proxy_nodes().len()).max(1);
        self.index % per_node.max(1) as u16
    }

    /// Opens a channel for the client, on the link with this index. Failures show when it is read.
    pub(super) fn open(
        self: &Rc<Self>,
        index: u16,
        to: NodeId,
        client: &Client,
    ) -> (Pipe, Option<Arc<Status>>) {
        let link = LinkId { entry: self.cluster.view().me, thread: index };
        if to == link.entry {
            let [ours, theirs] = Pipe::pair();
            let forwarded = Forwarded { link, client: client.id, recipient: None };
            self.adopt(forwarded, client.addr.clone(), client.laddr.clone(), theirs);
            return (ours, None);
        }
        let mut outbound = self.thread.node.forwarding.links.lock();
        let mux = outbound.get(&(index, to)).and_then(Weak::upgrade).unwrap_or_else(|| {
            let mux = Arc::default();
            outbound.retain(|_, mux| mux.strong_count() > 0);
            outbound.insert((index, to), Arc::downgrade(&mux));
            spawn_local(Rc::clone(self).run_outbound(link, to, Arc::clone(&mux)));
            mux
        });
        (mux.open(client.id, client.addr.to_string()), Some(Arc::clone(&mux.status)))
    }

    /// Waits for the next change of the cluster, but at most so long.
    pub(super) fn next_topology(&self, limit: Duration) -> Wakeup {
        let mut views = self.cluster.subscribe();
        views.mark_unchanged();
        Box::pin(async move { _ = timeout(limit, views.changed()).await })
    }

    /// Whether the link's thread has lately stood still for longer than a failover takes.
    pub(super) fn was_paused(&self, link: &Status) -> bool {
        link.longest_gap(AFTER_PAUSE)
            > TICK + Duration::from_millis(self.cluster.topology().timings().lease_ms)
    }

    /// Whether the link's thread has lately sent no heartbeat for as long as the other node accepts.
    pub(super) fn may_have_timed_out(link: &Status) -> bool {
        link.longest_gap(AFTER_PAUSE) > SILENCE_MIN - TICK
    }

    /// None if the clients and the other links have left only the descriptors that the node needs itself.
    fn take_descriptor(&self) -> Option<LinkDescriptor> {
        let threads = self.thread.node.telemetry.io_threads.lock();
        LinkDescriptor::take(threads.values().map(|(_, connections)| connections.load(Relaxed)).sum())
    }

    pub(super) fn own_floor(&self) -> Option<Floor> {
        self.cluster.replication().reign.floors.get().map(|report| report.floor)
    }

    async fn report_floors(&self, mux: &Mux) {
        let mut floors = self.cluster.replication().reign.floors.subscribe();
        loop {
            mux.report(self.own_floor());
            if floors.changed().await.is_err() {
                return;
            }
        }
    }

    /// `proxy-timeout`, plus the time by which the cluster has lengthened its failovers.
    pub(super) fn timeout(&self) -> Duration {
        let longer = self
            .cluster
            .borrow_view()
            .topology
            .timings()
            .lease_ms
            .saturating_sub(Timings::default().lease_ms);
        self.thread.node.config.settings().proxy.timeout + Duration::from_millis(longer)
    }

    /// Whether this node has no cluster and is not about to get one, as after its removal.
    pub(super) fn is_stranded(&self) -> bool {
        let view = self.cluster.borrow_view();
        let uptime = clock::now().0.saturating_sub(self.thread.node.started.0);
        view.is_alone()
            && view.topology.assigned() == 0
            && !self.cluster.will_join()
            && Duration::from_millis(uptime) > self.timeout()
    }

    fn adopt(&self, forwarded: Forwarded, addr: Address, laddr: Address, pipe: Pipe) {
        let client = self.thread.node.clients.register_forwarded(forwarded, addr, laddr, clock::now());
        (self.serve)(Rc::clone(&self.thread), client, pipe);
    }

    async fn run_outbound(self: Rc<Self>, link: LinkId, to: NodeId, mux: Arc<Mux>) {
        let descriptor = self.take_descriptor();
        let clients = &self.thread.node.clients;
        let may_hold = |id, unread| clients.get(id).is_some_and(|client| host::may_hold(&client, unread));
        let is_open = Cell::new(false);
        let run = async {
            let opened = match descriptor {
                Some(_) => self.cluster.open_link(link, to).await,
                None => Err(io::Error::other("too many open files")),
            };
            match opened {
                Ok(((reader, writer), first)) => {
                    is_open.set(true);
                    mux.status.floors.lock().first = Floor::decode(&first.floor);
                    mux.run(reader, writer, |_, _, _| {}, may_hold).await
                }
                Err(error) => {
                    sleep(REDIAL_DELAY).await;
                    if error.kind() == io::ErrorKind::TimedOut && !is_current(&self.cluster.topology(), to) {
                        self.next_topology(REDIAL_DELAY_WHEN_LOST).await;
                    }
                    Err(error)
                }
            }
        };
        tokio::select! {
            ended = run => tracing::debug!(node = %to, ?ended, "A forwarding link has ended"),
            () = self.supervise(&mux, to, Some(link.thread), &is_open) => {}
        }
    }

    /// Retires an outbound link that has no channels. Under the lock, no other thread can open one meanwhile.
    fn retire(&self, mux: &Mux, index: u16, peer: NodeId) -> bool {
        let mut outbound = self.thread.node.forwarding.links.lock();
        mux.is_unused() && outbound.remove(&(index, peer)).is_some()
    }

    /// Returns when the link is to end. An outbound one has an index.
    async fn supervise(&self, mux: &Mux, peer: NodeId, index: Option<u16>, is_open: &Cell<bool>) {
        let is_outbound = index.is_some();
        let mut unused = 0;
        let mut served = None;
        while unused < TICKS_UNUSED || !index.is_some_and(|index| self.retire(mux, index, peer)) {
            served = self.thread.routes().epoch_of(peer).map(|epoch| (epoch, clock::monotonic())).or(served);
            sleep(TICK).await;
            // A primary that hands over to stop leaves the in-sync set, but still answers what it was sent.
            let is_leaving = served.is_some_and(|(epoch, seen)| {
                seen.elapsed() < SILENCE_MIN && self.thread.routes().has_handed_over(&epoch)
            });
            let (silent, timeout) = (mux.tick(), self.timeout());
            // Until the primary is replaced, its clients would only dial it again.
            let is_dialling_primary = !is_open.get() && self.thread.routes().epoch_of(peer).is_some();
            let is_lost = is_outbound
                && !is_leaving
                && !is_dialling_primary
                && silent >= TICKS_WHEN_LOST
                && !is_current(&self.cluster.topology(), peer);
            let lease = Duration::from_millis(self.cluster.topology().timings().lease_ms);
            if is_lost || TICK * silent > timeout.max(SILENCE_MIN).max(lease) {
                return tracing::warn!(node = %peer, "Closing a forwarding link: the node does not answer");
            }
            if is_outbound && silent >= TICKS_WHEN_LOST {
                // Without a replica no failover is worth waiting for, so the reads end a tick before their timeout.
                let has_replica =
                    self.cluster.topology().shard_of(peer).is_some_and(|shard| !shard.replicas.is_empty());
                outages::note_silence(self, peer, TICK * (silent + u32::from(!has_replica)));
            }
            unused = if is_outbound && mux.is_unused() { unused + 1 } else { 0 };
        }
    }

    async fn accept(self: Rc<Self>) {
        let (mut incoming, mut tasks) =
            (self.cluster.shared.forwarding.add_io_thread(), HashMap::<_, JoinHandle<_>>::new());
        while let Some((link, line)) = incoming.recv().await {
            // After a pause, dials that have timed out arrive in any order. They must not replace the link that followed them.
            let Ok(connection) = line.move_to_current_runtime() else { continue };
            tasks.retain(|_, task| !task.is_finished());
            // A write that is still in the old link must not overtake the client's later ones.
            if let Some(predecessor) = tasks.remove(&link) {
                predecessor.abort();
                self.thread.node.clients.kill_forwarded(link);
            }
            tasks.insert(link, spawn_local(Rc::clone(&self).run_inbound(link, connection)));
        }
    }

    async fn run_inbound(self: Rc<Self>, link: LinkId, connection: (Reader, Writer, SocketAddr)) {
        let Some(_descriptor) = self.take_descriptor() else { return };
        let (reader, mut writer, local) = connection;
        writer.put(heartbeat(self.own_floor()));
        let accept = |frame: &Frame, pipe, recipient: Recipient| {
            if let Ok(addr) = frame.address.parse::<SocketAddr>() {
                let forwarded = Forwarded { link, client: frame.client, recipient: Some(recipient) };
                self.adopt(forwarded, addr.into(), local.into(), pipe);
            }
        };
        let mux = Mux::default();
        let is_open = Cell::new(true);
        tokio::select! {
            ended = mux.run(reader, writer, accept, |_, _| false) => tracing::debug!(node = %link.entry, ?ended, "A forwarding link has ended"),
            () = self.supervise(&mux, link.entry, None, &is_open) => {}
            () = self.report_floors(&mux) => {}
        }
        self.thread.node.clients.kill_forwarded(link);
    }
}

/// Whether the node is a working primary or an in-sync replica.
fn is_current(topology: &Topology, id: NodeId) -> bool {
    topology.node(id).zip(topology.shard_of(id)).is_some_and(|(node, shard)| {
        let grant = Grant { node: id, incarnation: node.incarnation };
        node.state == NodeState::Active && (shard.is_served_by(grant) || shard.is_in_sync(grant))
    })
}
