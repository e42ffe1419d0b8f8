//! Reports on this node for the HTTP port of any member: status, recent load, notable keys and the slow log.
//!
//! A report never waits long. Whatever needs slot locks is computed in the [`Background`], and only while somebody asks.
//! Reports hold keys and arguments unfiltered: the node that shows them applies its user's permissions.

pub(crate) mod answers;
mod big_keys;
mod failovers;
mod history;
pub(crate) mod insight;
mod key_groups;
mod patterns;
mod slot_load;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::topology::{Migration, MigrationId};
use nuthatch_engine::{DatabaseStats, DatabaseUsage};
use nuthatch_proto::rpc::{
    DatabaseReport, DatabaseReports, HotKey, InsightReport, InspectRequest, InspectResponse, KeyGroup,
    MigrationReport, NodeReport, ReplicaLag, ResidentMemory, SlowCommandReport,
};
use parking_lot::Mutex;
use tokio::time::sleep_until;

use self::big_keys::BigKeys;
use self::failovers::Failovers;
use self::history::History;
pub(crate) use self::history::SECONDS_MAX;
pub(crate) use self::slot_load::SLOTS_PER_ENTRY;
use self::slot_load::SlotLoad;
use super::readiness::Readiness;
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::shared::Inspect;
use crate::state::Node;
use crate::sys::background::{Background, Reuse};
use crate::sys::duty_cycle::DutyCycle;
use crate::sys::memory::{self, BUDGET};
use crate::sys::{clock, timer};

/// How many entries of the slow log a node reports.
const SLOW_COMMANDS_MAX: usize = 32;
const HOT_KEYS_MAX: usize = 20;
const CLIENT_NAME_MAX: usize = 256;

/// The scan of all keys bounds its own steps.
const REUSE: Reuse = Reuse { age: Duration::from_millis(500), duty: DutyCycle::percent(100) };

/// The counts that need a walk over all slots.
#[derive(Debug, Default)]
pub(crate) struct Census {
    pub(crate) databases: Vec<DatabaseStats>,
    /// Keys that clients are blocked on, and those of them that consumer groups read.
    pub(crate) awaited_keys: (usize, usize),
    /// The keys of each migration that leaves this node's shard.
    leaving: BTreeMap<MigrationId, u64>,
}

impl Census {
    fn take(node: &Node) -> Self {
        let (engine, now) = (&node.engine, node.time());
        let keys = |migration: &Migration| {
            let slots = migration.slots.iter().flat_map(|range| range.slots());
            (migration.id, slots.map(|slot| engine.count_slot(slot, || ()).0 as u64).sum())
        };
        Self {
            databases: engine.report(nuthatch_engine::OnBusy::Wait).listed_stats(now),
            awaited_keys: if node.clients.blocked() > 0 { engine.awaited_keys() } else { (0, 0) },
            leaving: node.cluster.iter().flat_map(outgoing).map(|migration| keys(&migration)).collect(),
        }
    }
}

fn resident_memory() -> ResidentMemory {
    let memory::Parts { data, backlog, buffers, reclaimable, overhead } =
        memory::Parts::of(memory::used(), memory::anonymous());
    let limit = BUDGET.process_limit().unwrap_or(0);
    ResidentMemory { limit, data, backlog, buffers, reclaimable, overhead }
}

/// The migrations that this node is sending.
fn outgoing(cluster: &MetadataHandle) -> Vec<Migration> {
    let view = cluster.view();
    let led = view.topology.shard_of(view.me).filter(|shard| shard.primary.node == view.me);
    let is_outgoing = |one: &&Migration| one.is_syncing() && led.is_some_and(|shard| shard.id == one.from);
    view.topology.migrations().iter().filter(is_outgoing).cloned().collect()
}

/// Makes the reports of one node.
pub(crate) struct Inspector {
    pub(crate) node: Arc<Node>,
    census: Background<Census>,
    big_keys: Background<BigKeys>,
    history: Mutex<History>,
    slot_load: Mutex<SlotLoad>,
    failovers: Failovers,
}

impl Inspector {
    /// Answers the other members too, for as long as the result is held.
    pub(crate) fn new(node: &Arc<Node>) -> Arc<Self> {
        let (census, big_keys, history, slot_load, failovers) = Default::default();
        let inspector =
            Arc::new(Self { node: Arc::clone(node), census, big_keys, history, slot_load, failovers });
        let _ = node.inspector.set(Arc::<Self>::downgrade(&inspector));
        if let Some(cluster) = &node.cluster {
            cluster.set_inspector(Arc::<Self>::downgrade(&inspector));
        }
        inspector
    }

    /// Records load and failovers until the task is dropped.
    pub(crate) async fn record(self: Arc<Self>) {
        let load = async {
            loop {
                insight::update(&self.node).await;
                // All nodes sample at the turn of a second, so that their samples can be added up.
                let past = Duration::from_nanos(clock::wall().subsec_nanos().into());
                let turn = clock::monotonic() + Duration::from_secs(1).saturating_sub(past);
                sleep_until(timer::next_after(turn.into(), timer::GRID)).await;
                let has_commands = self.history.lock().record(&self.node);
                self.node.telemetry.hot_keys.decay();
                if let Some(cluster) = &self.node.cluster {
                    let mut slot_load = self.slot_load.lock();
                    slot_load.decay();
                    if has_commands {
                        slot_load.record(&cluster.replication().usage);
                    }
                }
            }
        };
        let failovers = async {
            if let Some(cluster) = &self.node.cluster {
                self.failovers.watch(cluster.subscribe()).await;
            }
        };
        tokio::join!(load, failovers);
    }

    /// The latest counts; none if slots have been locked since they were first asked for.
    pub(crate) async fn census(&self) -> Option<Arc<Census>> {
        let node = Arc::clone(&self.node);
        self.census.get(REUSE, move |_| Census::take(&node)).await
    }

    /// Advances the scan of all keys.
    async fn scan(&self) -> Option<Arc<BigKeys>> {
        let node = Arc::clone(&self.node);
        self.big_keys.get(REUSE, move |last| last.cloned().unwrap_or_default().advance(&node)).await
    }

    /// Such a node is not scanned, because it would repeat its primary's keys.
    fn is_cluster_replica(&self) -> bool {
        self.node.in_cluster() && self.node.engine.is_passive()
    }

    /// The groups that `key-groups` names, from the last scan. Starts the next step of the scan, and does not wait for it.
    pub(crate) fn named_groups(&self) -> Vec<KeyGroup> {
        let is_named = !self.node.config.settings().key_groups.is_empty();
        if !is_named || !self.node.config.settings().key_sampling || self.is_cluster_replica() {
            return Vec::new();
        }
        let node = Arc::clone(&self.node);
        let scan = self.big_keys.latest(REUSE, move |last| last.cloned().unwrap_or_default().advance(&node));
        let mut report = InsightReport::default();
        if let Some(scan) = scan {
            scan.value.groups.report(&self.node, &mut report);
        }
        report.groups
    }

    async fn insight(&self, with_groups: bool) -> InsightReport {
        insight::update(&self.node).await;
        let is_scanned =
            with_groups && self.node.config.settings().key_sampling && !self.is_cluster_replica();
        let scan = if is_scanned { self.scan().await } else { None };
        let mut report = insight::report(&self.node);
        report.scanning = is_scanned;
        if let Some(scan) = scan {
            scan.groups.report(&self.node, &mut report);
        }
        report
    }

    pub(crate) fn failovers_seen(&self) -> u64 {
        self.failovers.total()
    }

    async fn status(&self) -> NodeReport {
        let (node, census) = (&*self.node, self.census().await);
        let mut report = NodeReport {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_seconds: clock::now().0.saturating_sub(node.started.0) / 1000,
            readiness: Readiness::of(node).name().to_owned(),
            clients: node.clients.len() as u64,
            keys: census.as_ref().map(|census| census.databases.iter().map(|db| db.keys as u64).sum()),
            memory: memory::used(),
            max_memory: node.config.settings().maxmemory,
            compression_saved: node.engine.compression_stats().saved_bytes(),
            resident: Some(resident_memory()),
            failovers: self.failovers.recent(),
            ..NodeReport::default()
        };
        let Some(cluster) = &node.cluster else { return report };
        let replication = cluster.replication().report();
        report.replicas.extend(replication.replicas.iter().map(|replica| ReplicaLag {
            node: replica.node.0.to_vec().into(),
            bytes: replication.offset.0.saturating_sub(replica.acked.0),
        }));
        report.migrations.extend(outgoing(cluster).iter().map(|migration| {
            let progress = cluster.migrations().get(migration.id);
            MigrationReport {
                id: migration.id.0,
                stage: progress.stage.word().to_owned(),
                keys: census.as_ref().and_then(|census| census.leaving.get(&migration.id).copied()),
                keys_sent: progress.keys,
                bytes_sent: progress.sent,
            }
        }));
        report
    }

    fn slow_commands(&self) -> Vec<SlowCommandReport> {
        let count = SLOW_COMMANDS_MAX.min(self.node.config.settings().slowlog.max_len);
        let entries = self.node.telemetry.slowlog.newest(count).into_iter();
        entries
            .map(|entry| SlowCommandReport {
                time: entry.time,
                microseconds: entry.amount,
                words: entry.words.into_iter().map(Into::into).collect(),
                client_address: entry.address,
                client_name: entry.name.chars().take(CLIENT_NAME_MAX).collect(),
            })
            .collect()
    }
}

/// The databases that are in use or have rules; none without rules per database.
pub(crate) fn databases(node: &Node) -> Vec<DatabaseReport> {
    let rules = &node.config.settings().memory;
    let reports = rules.databases.iter().enumerate().filter_map(|(db, rules)| {
        let usage = node.engine.database_usage(db);
        (rules.is_named || usage != DatabaseUsage::default()).then(|| DatabaseReport {
            db: db as u32,
            memory: usage.bytes,
            max_memory: rules.limit,
            reserved_memory: rules.reserved,
            policy: rules.policy.clone(),
            hits: usage.hits,
            misses: usage.misses,
            evicted_keys: usage.evicted_keys,
        })
    });
    reports.collect()
}

#[tonic::async_trait]
impl Inspect for Inspector {
    fn databases(&self) -> DatabaseReports {
        DatabaseReports {
            databases: databases(&self.node),
            standby: super::standby::status::report(&self.node),
        }
    }

    async fn inspect(&self, request: &InspectRequest) -> InspectResponse {
        BUDGET.note_inspection();
        let mut response = InspectResponse::default();
        if request.status {
            response.status = Some(self.status().await);
        }
        if request.insight {
            response.insight = Some(self.insight(request.key_groups).await);
        }
        if request.big_keys && !self.is_cluster_replica() {
            let scan = self.scan().await;
            response.big_keys = scan.as_deref().map(BigKeys::largest).unwrap_or_default();
            response.big_keys_partial = !scan.is_some_and(|scan| scan.has_seen_all());
        }
        if request.hot_keys {
            let keys = self.node.telemetry.hot_keys.recent(HOT_KEYS_MAX);
            response.hot_keys.extend(keys.map(|(top, rate)| HotKey {
                key: top.key.into(),
                truncated: top.is_truncated,
                rate,
            }));
        }
        if request.slot_load {
            response.slot_load = self.slot_load.lock().rates();
        }
        if request.slow_commands {
            response.slow_commands = self.slow_commands();
        }
        response.history = self.history.lock().last(request.history_seconds as usize);
        response
    }
}
