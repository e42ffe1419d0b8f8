//! The cluster as a Sentinel would describe it: one primary, its replicas, and the other Sentinels.
//!
//! In the single layout these are the shard's data ports. No data port of a sharded cluster serves all keys, so there
//! the primary is a proxy port, the same one at every member, and has no replicas.
//!
//! Source: what the Sentinel of Valkey 9.1 answers and publishes.

mod events;
mod replies;

use std::fmt;
use std::num::NonZeroU16;

use nuthatch_proto::ids::{Epoch, NodeId, ReplicationOffset, Timestamp};
use nuthatch_proto::slot::Slot;

use super::{Health, LocalView, is_in_sync, members};
use crate::endpoint::EndpointType;
use crate::routing::MetadataContact;
use crate::topology::{Layout, Node, Role, Shard, Topology};

/// What the description depends on beside the topology and the [`LocalView`].
#[derive(Debug, Default, Clone)]
pub struct Context {
    /// `sentinel-master-name`.
    pub name: String,
    /// Whether the client uses TLS, and so is given TLS ports.
    pub tls: bool,
    /// How hosts are named.
    pub endpoint_type: EndpointType,
    /// The wall clock.
    pub now: Timestamp,
    /// `cluster-node-timeout`, in milliseconds.
    pub node_timeout: u64,
    /// Whether this node, if it is a primary, has lost its lease.
    pub lacks_lease: bool,
    /// The replicas that are known to refuse reads although they are in sync.
    pub unreadable: Vec<NodeId>,
}

/// Why a node names no primary. `Display` is the error for the client.
///
/// Clients take `LOADING` for a passing state, and redis-py for a connection error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoPrimary {
    /// The node has not registered, or no slot has an owner.
    #[error("LOADING This node is starting, or its cluster has not formed yet; ask another Sentinel")]
    Starting,
    /// The node's topology may be outdated.
    #[error("LOADING This node hears neither the metadata group nor the primary; ask another Sentinel")]
    Isolated,
    /// No port serves all keys.
    #[error(
        "ERR A sharded cluster has no single primary; set cluster-layout single, or proxy-port (tls-proxy-port for \
         TLS) on every node"
    )]
    Sharded,
    /// The cluster is a standby, or fenced.
    #[error("LOADING This cluster is not the active one; ask another Sentinel")]
    NotActive,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Endpoint {
    host: String,
    port: u16,
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// One port of one member.
#[derive(Debug, Clone)]
struct Instance {
    node: NodeId,
    endpoint: Endpoint,
    /// Sentinel's `s_down`: clients should avoid it.
    is_down: bool,
    is_connected: bool,
    /// The age of its unanswered probe, in milliseconds.
    pending: Option<u64>,
    /// Milliseconds since it last answered.
    silence: u64,
    priority: u32,
    offset: ReplicationOffset,
}

impl Instance {
    fn new(node: &Node, port: u16, local: &LocalView, context: &Context) -> Self {
        let (peer, address) = (local.peers.get(&node.id), &node.address);
        let is_connected = peer.is_none_or(|peer| peer.connected);
        let age = |time: Timestamp| context.now.0.saturating_sub(time.0);
        // Sentinel clients understand neither an empty host nor `?`.
        let by_name = context.endpoint_type == EndpointType::Hostname && !address.hostname.is_empty();
        let host = if by_name { &address.hostname } else { &address.host };
        Self {
            node: node.id,
            endpoint: Endpoint { host: host.clone(), port },
            is_down: !is_connected || local.health(node) != Health::Well,
            is_connected,
            pending: peer.map(|peer| peer.ping_sent).filter(|sent| sent.0 != 0).map(age),
            silence: peer.map_or(0, |peer| age(peer.pong_received)),
            priority: node.profile.priority,
            offset: peer.map_or(local.replication_offset, |peer| peer.replication_offset),
        }
    }

    fn down_if(self, is_down: bool) -> Self {
        Self { is_down: self.is_down || is_down, ..self }
    }
}

/// What one node tells Sentinel clients at one moment.
#[derive(Debug, Clone)]
pub struct Service {
    context: Context,
    primary: Instance,
    /// Sentinel's `o_down`: the metadata group agrees that the primary is gone.
    has_failed: bool,
    epoch: Epoch,
    replicas: Vec<Instance>,
    sentinels: Vec<Instance>,
    quorum: usize,
    /// `cluster-failover-timeout`, in milliseconds.
    failover_timeout: u64,
}

impl Service {
    /// Describes the cluster from this node.
    pub fn new(topology: &Topology, local: &LocalView, context: Context) -> Result<Self, NoPrimary> {
        local.standing.grant().ok_or(NoPrimary::Starting)?;
        let (tls, is_single) = (context.tls, topology.layout() == Layout::Single);
        let instance = |node, port| Instance::new(node, port, local, &context);
        let (shard, node, port) = find_primary(topology, tls)?;
        let has_failed = shard.is_offline() || !topology.is_running(shard.primary);
        let primary = instance(node, port).down_if(has_failed || (local.is_me(node) && context.lacks_lease));
        if primary.is_down && local.contact == MetadataContact::Lost {
            return Err(NoPrimary::Isolated);
        }
        let replicas = members(topology, shard).skip(1).filter(|_| is_single).map(|node| {
            let is_readable = is_in_sync(shard, node) && !context.unreadable.contains(&node.id);
            instance(node, node.client_port(tls)).down_if(!is_readable)
        });
        let sentinels = topology.nodes().filter(|node| !local.is_me(node)).filter_map(|node| {
            let ports = topology.ports(node.id);
            Some(instance(node, if tls { ports.tls_sentinel } else { ports.sentinel }?.get()))
        });
        Ok(Self {
            primary,
            has_failed,
            epoch: shard.shown_epoch(),
            replicas: replicas.collect(),
            sentinels: sentinels.collect(),
            quorum: topology.nodes_in_role(Role::Voter).count() / 2 + 1,
            failover_timeout: topology.timings().lease_ms,
            context,
        })
    }

    /// The replica that a planned failover should promote.
    pub fn successor(&self) -> Option<NodeId> {
        let candidates = self.replicas.iter().filter(|replica| !replica.is_down && replica.priority != 0);
        candidates.min_by_key(|replica| replica.priority).map(|replica| replica.node)
    }
}

/// The shard whose primary clients are sent to, that node, and the port.
fn find_primary<'a>(topology: &'a Topology, tls: bool) -> Result<(&'a Shard, &'a Node, u16), NoPrimary> {
    let first = Slot::all().find_map(|slot| topology.owner(slot)).ok_or(NoPrimary::Starting)?;
    let candidate = |shard: &'a Shard| {
        let (node, ports) = (topology.node(shard.primary.node)?, topology.ports(shard.primary.node));
        let port = match topology.layout() {
            Layout::Single => Some(node.client_port(tls)),
            Layout::Sharded => if tls { ports.tls_proxy } else { ports.proxy }.map(NonZeroU16::get),
        };
        Some((shard, node, port?))
    };
    let others = topology.shards().iter().filter(|shard| topology.has_slots(shard.id));
    let mut candidates = std::iter::once(first).chain(others).filter_map(candidate);
    let running = candidates.clone().find(|(shard, ..)| topology.is_running(shard.primary));
    running.or_else(|| candidates.next()).ok_or(NoPrimary::Sharded)
}
