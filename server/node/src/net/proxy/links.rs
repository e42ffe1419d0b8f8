//! The forwarding links of one IO thread: one to each node that its clients use, and those that other nodes have opened.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use nuthatch_cluster::internal::receipts::Floor;
use nuthatch_cluster::replication::timing::Timings;
use nuthatch_cluster::topology::{ClusterVersion, Grant, NodeState, Topology};
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::internal::forwarding::Frame;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use crate::clients::{Client, Forwarded};
use crate::cluster::control::MetadataHandle;
use crate::dispatch::thread::Thread;
use crate::sys::clock;
use crate::transport::direct::{Line, LinkId};
use crate::transport::mux::{Floors, Mux, heartbeat};
use crate::transport::pipe::Pipe;
use crate::transport::stream::Address;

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

/// Starts the task of a forwarded client.
type Serve = fn(Rc<Thread>, std::sync::Arc<Client>, Pipe);

pub(in crate::net) struct Links {
    pub(super) thread: Rc<Thread>,
    pub(super) cluster: MetadataHandle,
    index: u16,
    serve: Serve,
    outbound: RefCell<HashMap<NodeId, Weak<Mux>>>,
    /// The members that did not answer their last query in time, and since when.
    pub(super) silent: RefCell<HashMap<NodeId, Instant>>,
}

impl Links {
    /// Starts to accept links, on a node of a cluster.
    pub(in crate::net) fn start(thread: &Rc<Thread>, index: usize, serve: Serve) -> Option<Rc<Self>> {
        let (cluster, index) = (thread.node.cluster.clone()?, index.try_into().ok()?);
        thread.node.clients.seed_proxy_ids(cluster.view().process);
        let links = Rc::new(Self {
            thread: Rc::clone(thread),
            cluster,
            index,
            serve,
            outbound: RefCell::default(),
            silent: RefCell::default(),
        });
        spawn_local(Rc::clone(&links).accept());
        Some(links)
    }

    /// Opens a channel for the client. Failures show when it is read.
    pub(super) fn open(self: &Rc<Self>, to: NodeId, client: &Client) -> (Pipe, Option<Rc<Floors>>) {
        let link = LinkId { entry: self.cluster.view().me, thread: self.index };
        if to == link.entry {
            let [ours, theirs] = Pipe::pair();
            self.adopt(
                Forwarded { link, client: client.id, is_loopback: true },
                client.addr.clone(),
                client.laddr.clone(),
                theirs,
            );
            return (ours, None);
        }
        let mut outbound = self.outbound.borrow_mut();
        let mux = outbound.get(&to).and_then(Weak::upgrade).unwrap_or_else(|| {
            let mux = Rc::default();
            outbound.retain(|_, mux| mux.strong_count() > 0);
            outbound.insert(to, Rc::downgrade(&mux));
            spawn_local(Rc::clone(self).run_outbound(link, to, Rc::clone(&mux)));
            mux
        });
        (mux.open(client.id, client.addr.to_string()), Some(Rc::clone(&mux.floors)))
    }

    pub(super) fn own_floor(&self) -> Option<Floor> {
        self.cluster.replication().reign.floors.get().map(|report| report.floor)
    }

    fn reported_floor(&self) -> Option<Floor> {
        self.own_floor().filter(|_| self.cluster.topology().version() >= ClusterVersion::V5)
    }

    async fn report_floors(&self, mux: &Mux) {
        let mut floors = self.cluster.replication().reign.floors.subscribe();
        let mut views = self.cluster.subscribe();
        loop {
            mux.report(self.reported_floor());
            tokio::select! {
                Ok(()) = floors.changed() => {}
                Ok(()) = views.changed() => {}
                else => return,
            }
        }
    }

    /// `proxy-timeout`, plus the time by which the cluster has lengthened its failovers.
    pub(super) fn timeout(&self) -> Duration {
        let longer = self.cluster.topology().timings().lease_ms.saturating_sub(Timings::default().lease_ms);
        self.thread.node.config.settings().service.proxy.timeout + Duration::from_millis(longer)
    }

    /// Whether this node has no cluster and is not about to get one, as after its removal.
    pub(super) fn is_stranded(&self) -> bool {
        let (view, uptime) = (self.cluster.view(), clock::now().0.saturating_sub(self.thread.node.started.0));
        view.is_alone()
            && view.topology.assigned() == 0
            && !self.cluster.will_join()
            && Duration::from_millis(uptime) > self.timeout()
    }

    fn adopt(&self, forwarded: Forwarded, addr: Address, laddr: Address, pipe: Pipe) {
        let client = self.thread.node.clients.register_forwarded(forwarded, addr, laddr, clock::now());
        (self.serve)(Rc::clone(&self.thread), client, pipe);
    }

    async fn run_outbound(self: Rc<Self>, link: LinkId, to: NodeId, mux: Rc<Mux>) {
        let run = async {
            match self.cluster.open_link(link, to).await {
                Ok(((reader, writer), first)) => {
                    mux.floors.first.set(Floor::decode(&first.floor));
                    mux.run(reader, writer, |_, _| {}).await
                }
                Err(error) => {
                    sleep(REDIAL_DELAY).await;
                    Err(error)
                }
            }
        };
        tokio::select! {
            ended = run => tracing::debug!(node = %to, ?ended, "A forwarding link has ended"),
            () = self.supervise(&mux, to, true) => {}
        }
    }

    /// Returns when the link is to end.
    async fn supervise(&self, mux: &Mux, peer: NodeId, is_outbound: bool) {
        let mut unused = 0;
        let mut served = None;
        while unused < TICKS_UNUSED {
            served = self.thread.routes().epoch_of(peer).map(|epoch| (epoch, clock::monotonic())).or(served);
            sleep(TICK).await;
            // A primary that hands over to stop leaves the in-sync set, but still answers what it was sent.
            let is_leaving = served.is_some_and(|(epoch, seen)| {
                seen.elapsed() < SILENCE_MIN && self.thread.routes().has_handed_over(&epoch)
            });
            let (silent, timeout) = (mux.tick(), self.timeout());
            let is_lost = is_outbound
                && !is_leaving
                && silent >= TICKS_WHEN_LOST
                && !is_current(&self.cluster.topology(), peer);
            let lease = Duration::from_millis(self.cluster.topology().timings().lease_ms);
            if is_lost || TICK * silent > timeout.max(SILENCE_MIN).max(lease) {
                return tracing::warn!(node = %peer, "Closing a forwarding link: the node does not answer");
            }
            unused = if is_outbound && mux.is_unused() { unused + 1 } else { 0 };
        }
    }

    async fn accept(self: Rc<Self>) {
        let (mut incoming, mut tasks) = (self.cluster.accept_links(), HashMap::<_, JoinHandle<_>>::new());
        while let Some((link, line)) = incoming.recv().await {
            tasks.retain(|_, task| !task.is_finished());
            // A write that is still in the old link must not overtake the client's later ones.
            if let Some(predecessor) = tasks.remove(&link) {
                predecessor.abort();
                self.thread.node.clients.kill_forwarded(link);
            }
            tasks.insert(link, spawn_local(Rc::clone(&self).run_inbound(link, line)));
        }
    }

    async fn run_inbound(self: Rc<Self>, link: LinkId, line: Line) {
        let Ok((reader, mut writer, local)) = line.move_to_current_runtime() else { return };
        writer.put(heartbeat(self.reported_floor()));
        let accept = |frame: &Frame, pipe| {
            if let Ok(addr) = frame.address.parse::<SocketAddr>() {
                self.adopt(
                    Forwarded { link, client: frame.client, is_loopback: false },
                    addr.into(),
                    local.into(),
                    pipe,
                );
            }
        };
        let mux = Mux::default();
        tokio::select! {
            ended = mux.run(reader, writer, accept) => tracing::debug!(node = %link.entry, ?ended, "A forwarding link has ended"),
            () = self.supervise(&mux, link.entry, false) => {}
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
