//! Slots that move with their keys: the drivers of the machines in `nuthatch_cluster::migration`.
//!
//! What is to move stands in the topology, and nothing else starts or ends a migration: at each new topology what runs here is
//! compared with it ([`see`]). The source's primary ([`outgoing`]) sends a stream of records that the engine's walk makes of the
//! slots and of this node's log of effects; the target's ([`incoming`]) applies it to the slots behind their shut gates, and
//! appends it to its own log, so that its replicas hold the same. The thread that replicates drives both, because it
//! has the log's offsets at hand, and leaves bulk work to the workers.
//!
//! Invariants: a slot's keys are touched here only while it is not served here; what is left over of a migration that came to
//! nothing is removed by the shard's primary, and its replicas hear of it as of any other change.
//!
//! Neighbours: `metadata/gates` shuts and opens, `admin/pause` has commands wait meanwhile.

mod allowance;
mod arrivals;
pub(super) mod clocks;
pub(crate) mod incoming;
pub(crate) mod outgoing;
mod reader;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::migration::keeping::Keeping;
use nuthatch_cluster::migration::{AT_ONCE, Limits};
use nuthatch_cluster::replication::timing::Time;
use nuthatch_cluster::standby::checkpoint::State;
use nuthatch_cluster::topology::{
    AbortReason, Holding, Migration, MigrationId, MigrationState, Topology, TopologyChange,
};
use nuthatch_engine::{Context, Debt, Rng, Stats};
use nuthatch_proto::ids::{Epoch, ShardId};
use nuthatch_proto::slot::Slot;

use self::allowance::Allowance;
use self::incoming::Incoming;
use self::outgoing::Outgoing;
use super::applier;
use super::driver::{Core, Shares, now};
use super::pace::Pace;
use crate::cluster::metadata::{Shared, View};
use crate::effects::Departures;
use crate::sys::clock;
use crate::sys::failpoints::{Failpoints, Place};
use crate::sys::memory::{self, BUDGET};
use crate::transport::peers::{Client, PeerAddress};

/// How often it is looked which copies are not needed any more, in milliseconds: the group decides on all of them at once.
const FINISH_EVERY_MS: u64 = 1_000;

/// A target takes at most so many bytes of records at once.
const PART: usize = 1024 * 1024;

/// How long a stream is worked on before the thread's other tasks run. Its frames and answers share system calls meanwhile.
const BURST: Duration = Duration::from_micros(300);

/// How much of the log is kept while slots leave, so that they can fall behind for a moment.
const BACKLOG_MIN: usize = 64 * 1024 * 1024;

/// So many successful handovers end the effect of any number of timeouts.
const TIMEOUTS_MAX: u32 = 8;

/// What this node has to do with migrations.
#[derive(Debug, Default)]
pub(super) struct Migrations {
    outgoing: BTreeMap<MigrationId, Outgoing>,
    incoming: BTreeMap<MigrationId, Incoming>,
    /// The connections of committed ones, for the next. A new connection would have to grow its congestion window.
    idle: Vec<(PeerAddress, Client)>,
    /// Incoming ones that have records in the applier's queue, in its order. They may have ended since.
    queued: Vec<MigrationId>,
    /// Those that were committed, and whose source keeps its copy.
    kept: Keeping,
    /// The last topology after which what was left over has been removed.
    swept: Option<Arc<Topology>>,
    /// Slots of which what was left over could not be removed then.
    unswept: BTreeSet<Slot>,
    /// When it was last looked whose copies are not needed any more.
    looked: Option<Time>,
    /// The log of effects is kept for those that leave alone: no replica has ever needed it.
    pub(super) owns_log: bool,
    /// The data came from disk, and has not been swept yet.
    pub(super) from_disk: bool,
    /// How many handovers from here have timed out, less those that succeeded since.
    timeouts: u32,
    allowance: Allowance,
    /// What was still to be freed when none came any more.
    leftovers: Option<Debt>,
    pace: Pace,
    failpoints: Failpoints,
}

impl Migrations {
    pub(super) fn has_outgoing(&self) -> bool {
        !self.outgoing.is_empty()
    }

    pub(super) fn new(failpoints: Failpoints) -> Self {
        Self { failpoints, ..Self::default() }
    }

    /// Says so where a test waits for the commit of what is under way here.
    fn note_commits(&self, topology: &Topology) {
        let is_committed = |id: &MigrationId| {
            topology.migration(*id).is_some_and(|known| known.state == MigrationState::Committed)
        };
        if self.outgoing.keys().any(is_committed) {
            self.failpoints.reach(Place::SourceCommitted);
        }
        if self.incoming.keys().any(is_committed) {
            self.failpoints.reach(Place::TargetCommitted);
        }
    }

    /// Ends the decided ones. The connection of an aborted one may be dead or full, so it is closed.
    fn end_outgoing(&mut self, topology: &Topology) {
        for (id, outgoing) in &mut self.outgoing {
            let state = topology.migration(*id).map(|known| known.state);
            if state == Some(MigrationState::Committed) {
                self.idle.extend(outgoing.connection.take());
                self.timeouts = self.timeouts.saturating_sub(1);
            } else if state == Some(MigrationState::Aborted(AbortReason::PauseOverrun)) {
                self.timeouts = (self.timeouts + 1).min(TIMEOUTS_MAX);
            }
        }
        self.outgoing.retain(|id, _| topology.migration(*id).is_some_and(Migration::is_syncing));
        self.idle.drain(..self.idle.len().saturating_sub(AT_ONCE));
    }

    /// Whether nothing is under way that needs frequent ticks.
    pub(super) fn is_idle(&self) -> bool {
        self.outgoing.is_empty()
            && self.incoming.is_empty()
            && self.unswept.is_empty()
            && self.allowance.bytes() == 0
    }

    /// This node is in no shard, or in another one.
    pub(super) fn withdraw(&mut self) {
        self.outgoing.clear();
        self.incoming.clear();
        self.kept = Keeping::default();
        self.swept = None;
        self.owns_log = false;
    }
}

/// Compares what runs with what is agreed.
pub(super) fn see(core: &Shares, view: &View) {
    let topology = &view.topology;
    let is_syncing = |id: &MigrationId| topology.migration(*id).is_some_and(Migration::is_syncing);
    {
        let core = &mut *core.borrow_mut();
        core.migrations.note_commits(topology);
        core.migrations.end_outgoing(topology);
        core.migrations.incoming.retain(|id, _| is_syncing(id));
    }
    start(core, topology);
}

/// Begins what is to leave this shard, if it is this node that serves it.
fn start(core: &Shares, topology: &Topology) {
    let Some((shard, epoch)) = core.borrow().serves() else { return };
    for migration in topology.migrations().iter().filter(|one| one.is_syncing() && one.from == shard) {
        let begins = {
            let migrations = &core.borrow().migrations;
            migrations.outgoing.len() < AT_ONCE && !migrations.outgoing.contains_key(&migration.id)
        };
        if begins && migration.from_epoch == epoch {
            Outgoing::begin(core, topology, migration);
        }
    }
}

/// What is to be done as time goes by.
pub(super) fn tick(core: &Shares) {
    let view = core.borrow().shared.view();
    if view.topology.migrations().iter().any(|one| one.is_syncing() || one.keeper().is_some()) {
        see(core, &view);
        core.borrow_mut().finish(&view);
    }
    let core = &mut *core.borrow_mut();
    core.sweep(&view.topology);
    core.end_allowance();
    core.end_log(&view.topology);
    let (replication, most) = (&core.shared.replication, core.shared.views.rules().migration_max_latency);
    let is_late =
        replication.latency.lock().take().zip(most).is_some_and(|(latency, most)| latency > most.get());
    if is_late && replication.serves_clients() {
        core.migrations.pace.note_busy(clock::monotonic());
    }
}

/// Has the group decide changes of migrations, all or none. What comes of it stands in the topology.
fn propose(shared: &Arc<Shared>, changes: Vec<TopologyChange>) {
    let asking = Arc::clone(shared);
    shared.runtime.spawn(async move { asking.proposer.decide_changes(changes).await });
}

/// The limits under the cluster's `cluster-failover-timeout`.
fn limits(shared: &Shared) -> Limits {
    Limits::with_lease(shared.view().topology.timings().lease_ms)
}

/// Asks for an abort.
fn give_up(shared: &Arc<Shared>, id: MigrationId, reason: AbortReason) {
    tracing::warn!(migration = id.0, %reason, "Requesting migration abort");
    propose(shared, vec![TopologyChange::AbortMigration { id, reason }]);
}

impl Core {
    /// The shard that this node serves now, and the epoch.
    fn serves(&self) -> Option<(ShardId, Epoch)> {
        let (place, member) = self.member.as_ref()?;
        let standing = member.standing().filter(|standing| standing.serving)?;
        (!self.engine.is_passive() && !self.awaits_engine).then_some((place.shard, standing.epoch))
    }

    /// How much of the log is kept: more while slots leave.
    pub(super) fn backlog_wanted(&self) -> usize {
        let configured = self.shared.views.rules().backlog;
        if self.migrations.outgoing.is_empty() { configured } else { configured.max(BACKLOG_MIN) }
    }

    /// Gives the log up when no slots leave any more, if it was kept for that.
    fn end_log(&mut self, topology: &Topology) {
        let Some((shard, _)) = self.serves().filter(|_| self.migrations.owns_log) else { return };
        if self.migrations.outgoing.is_empty()
            && topology.migrations().iter().all(|one| one.from != shard || one.has_ended())
        {
            self.migrations.owns_log = false;
            self.effects.keep_log(false);
            if !self.effects.is_paired() {
                self.effects.log.set_capacity(0);
            }
            self.set_capacity();
        }
    }

    /// Lets former owners drop what they kept, where this shard has been safe for long enough.
    fn finish(&mut self, view: &View) {
        let Some((shard, _)) = self.serves() else { return };
        if self.migrations.looked.is_some_and(|looked| now().since(looked) < FINISH_EVERY_MS) {
            return;
        }
        self.migrations.looked = Some(now());
        let Some(own) = view.topology.shard(shard) else { return };
        let safe = own.isr.len() >= self.policy.min_insync.min(own.replicas.len() + 1);
        let committed = |one: &&Migration| one.state == MigrationState::Committed && one.to == shard;
        let committed = view.topology.migrations().iter().filter(committed).map(|one| one.id);
        let mut over = self.migrations.kept.over(now(), committed, safe, &Limits::default());
        if !over.is_empty() {
            self.migrations.failpoints.reach(Place::TargetFinishing);
        }
        over.extend(self.given_up(shard).map(|one| one.id));
        if !over.is_empty() {
            propose(
                &self.shared,
                over.into_iter().map(|id| TopologyChange::FinishMigration { id }).collect(),
            );
        }
    }

    /// The migrations of which this shard has dropped what came in vain; and if it is short of memory, those of which it keeps what
    /// went: keys that are served would be evicted or refused for that.
    fn given_up(&self, shard: ShardId) -> impl Iterator<Item = &Migration> {
        let limit = memory::current_limit_for_slots(self.shared.views.rules().memory_limit);
        let is_short = limit.is_some_and(|limit| BUDGET.data() >= limit);
        let swept = self.migrations.swept.iter().filter(|_| self.migrations.unswept.is_empty());
        swept
            .flat_map(|topology| topology.migrations())
            .filter(move |one| one.keeper() == Some(shard) && (one.to == shard || is_short))
    }

    /// Removes keys that this shard has no use for, once after each change of the topology.
    fn sweep(&mut self, topology: &Arc<Topology>) {
        let Some((shard, _)) = self.serves() else {
            self.migrations.swept = None;
            self.migrations.unswept.clear();
            return;
        };
        let before = self.migrations.swept.replace(Arc::clone(topology));
        let changed = match before {
            Some(before) if before.changed() == topology.changed() => Some(Vec::new()),
            Some(before) => topology.slots_changed_since(&before),
            None => {
                self.migrations.unswept.clear();
                None
            }
        };
        let changed = changed.unwrap_or_else(|| Slot::all().collect());
        if changed.is_empty() && self.migrations.unswept.is_empty() {
            return;
        }
        let (holdings, mut due) = (topology.holdings(shard), std::mem::take(&mut self.migrations.unswept));
        // It is left over still if the slot has lost its owner since.
        due.retain(|slot| matches!(holdings[slot.index()], Holding::Nothing | Holding::Unowned));
        due.extend(changed.into_iter().filter(|slot| holdings[slot.index()] == Holding::Nothing));
        if std::mem::take(&mut self.migrations.from_disk) {
            // The files may be older than the removal of a slot that moved away and has lost its owner since.
            let is_unowned = |slot: &Slot| holdings[slot.index()] == Holding::Unowned;
            due.extend(Slot::all().filter(is_unowned).filter(|slot| topology.may_have_copy(*slot, shard)));
        }
        let mut is_unsure = false;
        let is_left_over = |slot: &Slot| {
            let known = self.has_leftovers(*slot, topology);
            is_unsure |= known.is_none();
            known == Some(true)
        };
        if !self.empty(due.iter().copied().filter(is_left_over)) || is_unsure {
            self.migrations.unswept = due;
        }
    }

    /// Whether a slot has keys that are left over in that topology; none if that cannot be told now. While a sweep goes on a slot may come
    /// here and be written to; its gate opens only when that is published, so the keys are counted first.
    fn has_leftovers(&self, slot: Slot, topology: &Topology) -> Option<bool> {
        let owner = |topology: &Topology| topology.owner(slot).map(|shard| shard.id);
        let has_checkpoint = self.effects.log.checkpoints.read().get(slot).state() != State::Absent;
        if !has_checkpoint && self.engine.count_slot(slot, || ()).0 == 0 {
            return Some(false);
        }
        if owner(&self.shared.view().topology) != owner(topology) {
            return None;
        }
        match owner(topology) {
            Some(_) => Some(true),
            // Its last owner may have been this shard, in topologies that no sweep has seen.
            None => self.gates.try_lock().map(|gates| !gates.has_served(slot)),
        }
    }

    /// Whether the applier may hold records other than those of running migrations, which can keep it busy for minutes.
    fn has_stray_records(&self) -> bool {
        let Migrations { queued, incoming, .. } = &self.migrations;
        self.applier.is_behind() && (queued.is_empty() || queued.iter().any(|id| !incoming.contains_key(id)))
    }

    /// Removes all keys of slots that are not served here; `false` if that would have to wait: for a script, for a large value that
    /// may be on its way into them, or until Redis replicas were told to delete the keys.
    fn empty(&self, slots: impl Iterator<Item = Slot>) -> bool {
        let Some(_turn) = self.seat.turn_within(applier::PATIENCE).filter(|_| !self.has_stray_records())
        else {
            return false;
        };
        let departures = Departures::new(Arc::clone(&self.effects));
        let (mut stats, mut rng) = (Stats::default(), Rng::new(0));
        let mut cx = Context::new(self.effects.clock.now(), &departures, &mut stats, &mut rng);
        let mut is_done = true;
        for slot in slots {
            let has_keys = self.engine.count_slot(slot, || ()).0 > 0;
            if has_keys && self.effects.feed.covers(slot) && !self.shared.view().shows(slot) {
                is_done = false;
                continue;
            }
            departures.begin(&self.engine, slot);
            if !has_keys {
                continue;
            }
            self.shared.replication.alignment.note_emptied(self.shared.view().topology.applied());
            self.engine.purge_slot(&mut cx, slot);
        }
        is_done
    }
}
