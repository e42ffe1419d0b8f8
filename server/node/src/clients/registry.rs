//! The registry of a node's client connections.
//!
//! It applies the limits that a connection cannot check for itself: idle timeouts, soft output limits and `maxmemory-clients`.
//!
//! On a member's proxy port, IDs count up from a number that the process draws from 2^52. That needs no agreement, so it also
//! covers clients that connect before the node has joined or registered.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use dashmap::DashMap;
use nuthatch_cluster::topology::ProcessId;
use nuthatch_config::Settings;
use nuthatch_engine::Outcome;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Protocol;

use super::budget::Budget;
use super::maintenance::Maintenance;
use super::pushes::{Class, OutputLimits};
use super::{Client, Forwarded, ListenerKind};
use crate::sys::memory::BUDGET;
use crate::transport::direct::LinkId;
use crate::transport::stream::Address;

/// The IDs of proxy ports begin above this, which leaves each process as many below 2^53, the limit of JavaScript.
const PROXY_ID_MIN: u64 = 1 << 51;

/// All connections.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    by_id: DashMap<u64, Arc<Client>>,
    last_id: AtomicU64,
    proxy_id_base: AtomicU64,
    has_had_channels: AtomicBool,
    /// The Sentinel, proxy and Memcached ports, which never change.
    ports: OnceLock<[(u16, ListenerKind); 6]>,
    /// What they may hold.
    pub(super) limits: Arc<OutputLimits>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) maintenance: Maintenance,
}

impl Clients {
    /// Applies the configured limits.
    pub(crate) fn configure(&self, settings: &Settings) {
        let mut limits = settings.output_limits;
        let replicas = &mut limits[Class::Replica as usize];
        if replicas.hard != 0 {
            // As in Redis: a replica within the backlog would only reconnect and ask for the same bytes.
            replicas.hard = replicas.hard.max(settings.replication.backlog);
        }
        self.limits.set(limits);
        self.budget.set_limit(settings.maxmemory_clients);
        let Settings { sentinel, proxy, memcached, .. } = settings;
        let memcached_kind =
            if settings.cluster.enabled { ListenerKind::MemcachedProxy } else { ListenerKind::Memcached };
        self.ports.get_or_init(|| {
            [
                (sentinel.port, ListenerKind::Sentinel),
                (sentinel.tls_port, ListenerKind::Sentinel),
                (proxy.port, ListenerKind::Proxy),
                (proxy.tls_port, ListenerKind::Proxy),
                (memcached.port, memcached_kind),
                (memcached.tls_port, memcached_kind),
            ]
        });
    }

    /// Sets where the IDs of the proxy port begin.
    pub(crate) fn seed_proxy_ids(&self, process: ProcessId) {
        let random = u128::from_le_bytes(process.0) as u64;
        self.proxy_id_base.store(PROXY_ID_MIN + (random >> 12), Ordering::Relaxed);
    }

    fn id_base(&self, is_proxied: bool) -> u64 {
        if is_proxied { self.proxy_id_base.load(Ordering::Relaxed) } else { 0 }
    }

    /// The client of this node's proxy port that has the ID.
    pub(crate) fn get_proxied(&self, id: u64) -> Option<Arc<Client>> {
        self.get(id).filter(|client| client.is_proxied() && !client.is_killed())
    }

    /// An unregistered client that queues what `sender` pushes to a client of another member. `None` if no proxy port has such IDs.
    pub(crate) fn stand_in(&self, id: u64, sender: &Client) -> Option<Arc<Client>> {
        (PROXY_ID_MIN..4 * PROXY_ID_MIN).contains(&id).then(|| {
            let client = Client::new(self, id, sender.addr.clone(), sender.laddr.clone(), -1, sender.created);
            client.set_protocol(Protocol::Resp3);
            Arc::new(client)
        })
    }

    /// The listener that has this local address.
    pub(crate) fn listener_at(&self, local: &Address) -> ListenerKind {
        let (Address::Tcp(local) | Address::Tls(local), Some(ports)) = (local, self.ports.get()) else {
            return ListenerKind::Data;
        };
        let listener = ports.iter().find(|&&(port, _)| port != 0 && port == local.port());
        listener.map_or(ListenerKind::Data, |&(_, kind)| kind)
    }

    /// How many are connected to that kind of port.
    pub(crate) fn count_at(&self, listener: ListenerKind) -> usize {
        self.by_id.iter().filter(|client| client.listener == listener && client.forwarded.is_none()).count()
    }

    /// How many are connected to a Memcached port.
    pub(crate) fn count_memcached(&self) -> usize {
        self.by_id.iter().filter(|client| client.listener.is_memcached()).count()
    }

    /// Disconnects the largest clients while all together exceed `maxmemory-clients`.
    #[inline]
    pub(crate) fn enforce_memory_limit(&self) {
        if self.budget.may_be_exceeded() {
            self.budget.evict(self.by_id.iter().map(|client| Arc::clone(&client)));
        }
    }

    /// The client of that number.
    pub(crate) fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.by_id.get(&id).map(|client| Arc::clone(&client))
    }

    /// Registers a connection.
    pub(crate) fn register(
        &self,
        addr: impl Into<Address>,
        laddr: impl Into<Address>,
        fd: i32,
        now: Timestamp,
    ) -> Arc<Client> {
        let laddr = laddr.into();
        let base = self.id_base(self.listener_at(&laddr).forwards());
        let id = base + self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let client = Arc::new(Client::new(self, id, addr.into(), laddr, fd, now));
        self.by_id.insert(id, Arc::clone(&client));
        client
    }

    /// Ends the waits of all: what they wait for will not come from clients any more.
    pub(crate) fn end_waits(&self) {
        for client in &self.by_id {
            if let Some(waiter) = client.blocked() {
                waiter.end(Outcome::Demoted);
            }
        }
    }

    /// Registers the channel of a proxy port's client.
    pub(crate) fn register_forwarded(
        &self,
        forwarded: Forwarded,
        addr: Address,
        laddr: Address,
        now: Timestamp,
    ) -> Arc<Client> {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        self.has_had_channels.store(true, Ordering::Relaxed);
        let (listener, forwarded) = (ListenerKind::Proxy, Some(Box::new(forwarded)));
        let client = Arc::new(Client { listener, forwarded, ..Client::new(self, id, addr, laddr, -1, now) });
        self.by_id.insert(id, Arc::clone(&client));
        client
    }

    /// The channels of the client with this ID.
    pub(crate) fn channels_of(&self, id: u64) -> Vec<Arc<Client>> {
        self.channels(|from| from.client == id)
    }

    /// The open channels of the selected clients.
    pub(crate) fn channels(&self, selects: impl Fn(&Forwarded) -> bool) -> Vec<Arc<Client>> {
        let open = self.by_id.iter().filter(|client| !client.is_killed());
        open.filter(|client| client.forwarded.as_deref().is_some_and(&selects))
            .map(|client| Arc::clone(&client))
            .collect()
    }

    /// Whether any proxy port has forwarded to this node.
    pub(crate) fn has_had_channels(&self) -> bool {
        self.has_had_channels.load(Ordering::Relaxed)
    }

    /// Whether a channel has had a request since then, or waits for a reply.
    pub(crate) fn has_active_channels(&self, since: Timestamp) -> bool {
        let is_active =
            |client: &Client| client.waits.load(Ordering::Acquire) || client.last_active() >= since;
        self.by_id.iter().any(|client| client.forwarded.is_some() && is_active(&client))
    }

    /// Ends the channels of a link, with the requests that they have not run.
    pub(crate) fn kill_forwarded(&self, link: LinkId) {
        let channels = self
            .by_id
            .iter()
            .filter(|client| client.forwarded.as_ref().is_some_and(|from| from.link == link));
        channels.for_each(|client| client.kill());
    }

    /// Forgets a connection that has ended.
    pub(crate) fn remove(&self, id: u64) {
        let Some((_, client)) = self.by_id.remove(&id) else { return };
        if let Some(&limit) = client.exceeded.get() {
            self.budget.count_disconnection(limit);
            let name = client.labels().name;
            tracing::warn!(id, addr = %client.addr, %name, %limit, "Disconnected a client that exceeded a limit");
        }
    }

    /// How many of them are blocked.
    pub(crate) fn blocked(&self) -> usize {
        self.by_id.iter().filter(|client| client.is_blocked()).count()
    }

    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.by_id.iter().filter(|client| !client.is_loopback()).count()
    }

    /// All of them, in the order they connected.
    pub(crate) fn all(&self) -> Vec<Arc<Client>> {
        let mut all: Vec<_> = self.by_id.iter().map(|entry| Arc::clone(entry.value())).collect();
        all.retain(|client| !client.is_killed());
        all.sort_unstable_by_key(|client| client.id.wrapping_sub(self.id_base(client.is_proxied())));
        all
    }

    /// Ends those that have held too much output for too long.
    pub(crate) fn kill_over_limit(&self) {
        self.by_id.iter().for_each(|client| client.end_if_over_limit());
        self.budget.invalidate();
        if self.budget.may_be_exceeded() || BUDGET.has_queued_clients() || BUDGET.has_many_pushes() {
            self.budget.evict(self.by_id.iter().map(|client| Arc::clone(&client)));
        }
    }

    /// Ends those that have been silent for longer than that (`timeout`), unless it is for them to listen.
    pub(crate) fn kill_idle(&self, now: Timestamp, seconds: u64) {
        for client in &self.by_id {
            // In this order: who has just ceased to wait is active.
            let silent = || now.0.saturating_sub(client.last_active().0) > seconds.saturating_mul(1000);
            if !client.listens() && silent() {
                client.kill();
            }
        }
    }
}
