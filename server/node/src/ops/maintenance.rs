//! Announces failovers, migrations and this node's shutdown as maintenance notifications.
//!
//! The formats are those that redis-py, node-redis and ioredis parse. Events that follow each other closely are announced as
//! one, so a resharding of a thousand slots does not wake each client for every slot.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nuthatch_cluster::topology::{self, MigrationId, SlotRange, Topology};
use nuthatch_proto::ids::{NodeId, ShardId};
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;
use tokio::time::sleep;

use crate::clients::ListenerKind;
use crate::clients::maintenance::{Audience, Endpoint, Notice, Site, Topic};
use crate::cluster::control::MetadataHandle;
use crate::state::Node;
use crate::state::shutdown::MOVING_TIMEOUT;
use crate::sys::clock;

/// An event is announced as ended when there has been no sign of it for so long.
const LINGER: Duration = Duration::from_secs(1);

/// A longer event is announced again. Clients replace even an unlimited timeout by 10 s, which a blocked command would exceed.
const PERIOD_MAX: Duration = Duration::from_secs(4);

/// The time between that end and the next start. Without it, a client's task could miss both.
const GAP: Duration = Duration::from_millis(100);

/// How often a running event is checked, and a failover repeated to the other nodes.
const INTERVAL: Duration = Duration::from_millis(100);

/// The seconds that a start names. Clients take them as a hint, and relax their timeouts until the end.
const EXPECTED_SECONDS: i64 = PERIOD_MAX.as_secs().cast_signed();

/// Announces failovers and migrations until the node ends.
pub(crate) async fn run(node: Arc<Node>) {
    let mut views = node.cluster.as_ref().map(MetadataHandle::subscribe);
    let mut announcer = Announcer::new(&node);
    loop {
        announcer.update(clock::monotonic());
        let changed = async {
            let Some(views) = &mut views else { return pending().await };
            views.changed().await
        };
        tokio::select! {
            () = node.pause.failovers.changed() => {}
            changed = changed => if changed.is_err() { return },
            () = sleep(INTERVAL), if announcer.is_active() => {}
        }
    }
}

/// Sends `MOVING` to the subscribed clients of the proxy port that have not got it.
pub(crate) fn announce_moving(node: &Node, id: u64) {
    let proxy = &node.config.settings().proxy;
    for client in node.clients.all() {
        let Some(endpoint) = client.moving_endpoint() else { continue };
        if !client.is_proxied() || client.is_moving() {
            continue;
        }
        let balancer = if client.addr.is_tls() { &proxy.tls_balancer } else { &proxy.balancer }.as_bytes();
        // Without a balancer the client has nowhere to move, and waiting for it would only prolong the restart.
        if balancer.is_empty() {
            continue;
        }
        let address = (endpoint != Endpoint::Unwanted).then_some(balancer);
        let moving = notice("MOVING", id, 2, |out| {
            out.integer(MOVING_TIMEOUT.as_secs().cast_signed());
            out.bulk_or_null(address);
        });
        client.start_notice(Topic::Moving, &moving);
    }
}

/// What has been announced of one kind of event.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Period {
    #[default]
    Idle,
    Running {
        id: u64,
        since: Instant,
        last_seen: Instant,
    },
    /// It has reached [`PERIOD_MAX`].
    Interrupted {
        at: Instant,
    },
}

/// A start or an end, with its sequence number.
enum Transition {
    Start(u64),
    End(u64),
}

impl Period {
    /// Records whether the event is going on, and returns what must be announced.
    fn observe(&mut self, is_seen: bool, now: Instant) -> Option<Transition> {
        match *self {
            Self::Interrupted { at } if now - at < GAP => None,
            Self::Idle | Self::Interrupted { .. } if is_seen => {
                let id = clock::wall().as_millis() as u64;
                *self = Self::Running { id, since: now, last_seen: now };
                Some(Transition::Start(id))
            }
            Self::Idle | Self::Interrupted { .. } => {
                *self = Self::Idle;
                None
            }
            Self::Running { id, since, .. } if now - since >= PERIOD_MAX => {
                *self = Self::Interrupted { at: now };
                Some(Transition::End(id))
            }
            Self::Running { id, since, .. } if is_seen => {
                *self = Self::Running { id, since, last_seen: now };
                None
            }
            Self::Running { id, last_seen, .. } if now - last_seen >= LINGER => {
                *self = Self::Idle;
                Some(Transition::End(id))
            }
            Self::Running { .. } => None,
        }
    }
}

struct Announcer<'a> {
    node: &'a Node,
    /// For the data port: this node holds requests.
    own_failover: Period,
    /// For the proxy port: any node does.
    any_failover: Period,
    /// For the data port: slots leave this node.
    own_migration: Period,
    any_migration: Period,
    /// The slots of `own_migration`.
    leaving: BTreeSet<Slot>,
    /// The newest migration that was seen, so that one that begins and ends between two updates is not missed.
    newest: Option<MigrationId>,
}

impl<'a> Announcer<'a> {
    fn new(node: &'a Node) -> Self {
        Self {
            node,
            own_failover: Period::Idle,
            any_failover: Period::Idle,
            own_migration: Period::Idle,
            any_migration: Period::Idle,
            leaving: BTreeSet::new(),
            newest: node.cluster.as_ref().and_then(|cluster| newest_migration(&cluster.topology())),
        }
    }

    fn is_active(&self) -> bool {
        [self.own_failover, self.any_failover, self.own_migration, self.any_migration] != [Period::Idle; 4]
    }

    fn update(&mut self, now: Instant) {
        let Node { pause, cluster, .. } = self.node;
        let is_held = pause.is_switching(clock::now()) || pause.awaits_reattachment(clock::now());
        let is_own = pause.failovers.take(Site::ThisNode) || is_held;
        let is_any = pause.failovers.take(Site::OtherNode) || is_own;
        if is_own && let Some(cluster) = cluster {
            cluster.announce_failover();
        }
        let names = ["FAILING_OVER", "FAILED_OVER"];
        let transition = self.own_failover.observe(is_own, now);
        self.announce(ListenerKind::Data, Topic::Failover, names, transition);
        let transition = self.any_failover.observe(is_any, now);
        self.announce(ListenerKind::Proxy, Topic::Failover, names, transition);
        if let Some(cluster) = cluster {
            let view = cluster.view();
            self.update_migrations(&view.topology, view.me, now);
        }
    }

    fn update_migrations(&mut self, topology: &Topology, me: NodeId, now: Instant) {
        let seen = std::mem::replace(&mut self.newest, newest_migration(topology));
        let own_shard = topology.shard_of(me).filter(|shard| shard.primary.node == me).map(|shard| shard.id);
        let mut is_any = false;
        let mut is_own = false;
        for migration in topology.migrations() {
            let is_new = Some(migration.id) > seen;
            if !is_new && !migration.is_syncing() {
                continue;
            }
            is_any = true;
            if Some(migration.from) == own_shard {
                is_own = true;
                self.leaving.extend(migration.slots.iter().flat_map(|range| range.slots()));
            }
        }
        let transition = self.any_migration.observe(is_any, now);
        self.announce(ListenerKind::Proxy, Topic::Migration, ["MIGRATING", "MIGRATED"], transition);
        match self.own_migration.observe(is_own, now) {
            Some(Transition::Start(id)) => {
                let slots = slot_list(self.leaving.iter().copied());
                let start =
                    notice("SMIGRATING", cluster_wide(topology, me, id), 1, |out| out.bulk(slots.as_bytes()));
                for audience in audiences(ListenerKind::Data) {
                    self.node.clients.announce_start(audience, Topic::Migration, &start);
                }
            }
            Some(Transition::End(id)) => self.announce_moved_slots(topology, me, id),
            None => {}
        }
    }

    /// Sends `SMIGRATED` with the present owners of the slots that have left.
    fn announce_moved_slots(&mut self, topology: &Topology, me: NodeId, id: u64) {
        let mut by_owner = BTreeMap::<ShardId, Vec<Slot>>::new();
        for slot in std::mem::take(&mut self.leaving) {
            if let Some(owner) = topology.owner(slot).filter(|owner| owner.members().all(|node| node != me)) {
                by_owner.entry(owner.id).or_default().push(slot);
            }
        }
        let endpoint_type = self.node.config.settings().cluster.endpoint_type;
        for audience in audiences(ListenerKind::Data) {
            let address = |node: &topology::Node| {
                Some(format!("{}:{}", endpoint_type.host(&node.address)?, node.client_port(audience.is_tls)))
            };
            let moves = Vec::from_iter(by_owner.iter().filter_map(|(&shard, slots)| {
                let target = topology.node(topology.shard(shard)?.primary.node)?;
                Some([address(topology.node(me)?)?, address(target)?, slot_list(slots.iter().copied())])
            }));
            let end = notice("SMIGRATED", cluster_wide(topology, me, id + 1), 1, |out| {
                out.array(moves.len());
                for words in &moves {
                    out.array(words.len());
                    for word in words {
                        out.bulk(word.as_bytes());
                    }
                }
            });
            self.node.clients.announce_end(audience, Topic::Migration, &end);
        }
    }

    /// Sends a start or an end that names no shards.
    fn announce(
        &self,
        listener: ListenerKind,
        topic: Topic,
        [start, end]: [&str; 2],
        transition: Option<Transition>,
    ) {
        for audience in audiences(listener) {
            match transition {
                Some(Transition::Start(id)) => {
                    let start = notice(start, id, 2, |out| {
                        out.integer(EXPECTED_SECONDS);
                        out.bulk(b"[]");
                    });
                    self.node.clients.announce_start(audience, topic, &start);
                }
                Some(Transition::End(id)) => {
                    self.node.clients.announce_end(
                        audience,
                        topic,
                        &notice(end, id, 1, |out| out.bulk(b"[]")),
                    );
                }
                None => {}
            }
        }
    }
}

/// Makes a sequence number differ from those of other nodes, because a cluster client ignores a number that it has seen.
fn cluster_wide(topology: &Topology, me: NodeId, id: u64) -> u64 {
    // With a time in milliseconds, the result stays below 2^53, the limit of JavaScript.
    const NODES_MAX: u64 = 1024;
    id * NODES_MAX + topology.nodes().position(|node| node.id == me).unwrap_or(0) as u64 % NODES_MAX
}

fn audiences(listener: ListenerKind) -> [Audience; 2] {
    [false, true].map(|is_tls| Audience { listener, is_tls })
}

fn newest_migration(topology: &Topology) -> Option<MigrationId> {
    topology.migrations().iter().map(|migration| migration.id).max()
}

/// Ascending slots as `1,3-7`.
fn slot_list(slots: impl Iterator<Item = Slot>) -> String {
    Vec::from_iter(SlotRange::collapse(slots).iter().map(SlotRange::to_string)).join(",")
}

/// A push with its name, its sequence number and so many further elements.
fn notice(name: &str, id: u64, more: usize, write_more: impl FnOnce(&mut ReplyWriter<'_>)) -> Notice {
    let mut bytes = Vec::new();
    let mut out = ReplyWriter::new(&mut bytes, Protocol::Resp3);
    out.push(2 + more);
    out.bulk(name.as_bytes());
    out.integer(id.cast_signed());
    write_more(&mut out);
    bytes.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_event_is_announced_in_short_periods_and_ends() {
        let begin = clock::monotonic();
        let mut period = Period::Idle;
        let mut transitions = String::new();
        for tick in 0..200 {
            match period.observe(tick < 100, begin + INTERVAL * tick) {
                Some(Transition::Start(_)) => transitions += &format!("{tick}-"),
                Some(Transition::End(_)) => transitions += &format!("{tick} "),
                None => {}
            }
        }
        assert_eq!(transitions, "0-40 41-81 82-109 ");
        assert_eq!(period, Period::Idle);
    }
}
