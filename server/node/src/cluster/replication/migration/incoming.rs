//! The target's side: what the source sends is applied to slots behind their shut gates, and held by the in-sync set.
//!
//! The records are appended to this shard's own log as they came, so that its replicas hold the slots in the same way, whether
//! they follow or copy. What the source is told to be held is what the whole in-sync set has acknowledged and,
//! with any persistence, synced: a crash after the handover would otherwise take keys of any age.
//!
//! A record that does not fit, a gap, another digest: whatever cannot be so if both sides are right ends the migration, and the
//! source goes on serving the slots.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use nuthatch_budget::Account;
use nuthatch_cluster::migration::source::Said;
use nuthatch_cluster::migration::target::{Step, Target};
use nuthatch_cluster::mutation::Mutation;
use nuthatch_cluster::replication::Input;
use nuthatch_cluster::topology::{AbortReason, Migration, MigrationId, TopologyChange};
use nuthatch_engine::Unapplied;
use nuthatch_engine::record::{RECORD_MAX, Record};
use nuthatch_proto::ids::{Epoch, LogIndex, ReplicationOffset};
use nuthatch_proto::rpc::{MigrationAnswer, MigrationEnd, MigrationFrame, MigrationGreeting, MigrationSum};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::sleep;
use tonic::Streaming;

use super::arrivals::{self, Arrival, Arrivals};
use super::{BURST, PART, give_up, limits, propose};
use crate::cluster::metadata::Event as MetadataEvent;
use crate::cluster::metadata::Shared;
use crate::cluster::metadata::migration::progress::{Progress, Stage};
use crate::cluster::replication::applier::{self, AT_ONCE};
use crate::cluster::replication::driver::{Core, Shares, grown, now, step};
use crate::cluster::replication::{recovery, wire};
use crate::effects::feed::UNREAD_MAX;
use crate::sys::failpoints::Place;
use crate::sys::memory::{self, BUDGET};
use crate::sys::mutation::is_broken;
use crate::sys::{clock, compression, headroom};

/// How long to wait before slots are emptied that cannot be now.
const PAUSE: Duration = Duration::from_millis(2);

/// How long records wait for compression to free memory, or for a joining replica, in milliseconds. The source must see progress.
const INTAKE_WAIT_MS: u64 = 1_000;

/// How often the source hears from a target that waits for its disks, and for how long at most, in milliseconds.
const KEEPALIVE_MS: u64 = 1_000;
const DISK_TIMEOUT_MS: u64 = 600_000;

/// Records that another thread applies, and what tells how many bytes of them it has.
type Aside = (Bytes, oneshot::Receiver<Result<usize, Unapplied>>);

/// A migration into this shard.
#[derive(Debug)]
pub(super) struct Incoming {
    migration: Migration,
    machine: Target,
    out: mpsc::UnboundedSender<MigrationAnswer>,
    /// The beginning of a record of which the rest is to come.
    rest: Vec<u8>,
    /// Where this shard's log ended when so much of the stream was in it, as far as that is not held by all.
    marks: VecDeque<(ReplicationOffset, u64)>,
    held: u64,
    task: AbortHandle,
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A source has greeted: makes a place for the slots, if the topology says that they are to come here.
pub(in super::super) fn greeted(
    core: &Shares,
    greeting: &MigrationGreeting,
    frames: Streaming<MigrationFrame>,
    out: mpsc::UnboundedSender<MigrationAnswer>,
) {
    let view = core.borrow().shared.view();
    let id = MigrationId(greeting.id);
    let epochs = (Epoch(greeting.from_epoch), Epoch(greeting.to_epoch));
    let is_ours = |migration: &&Migration| {
        let serves = core.borrow().serves() == Some((migration.to, migration.to_epoch));
        migration.is_syncing() && serves && (migration.from_epoch, migration.to_epoch) == epochs
    };
    let Some(migration) = view.topology.migration(id).filter(is_ours) else {
        let _ = out.send(wire::migration_answer_out(Said::Failed(AbortReason::TargetChanged)));
        return;
    };
    tracing::info!(migration = id.0, slots = migration.slot_count(), "Receiving slots");
    // A second conversation would begin with what the first one left.
    if core.borrow().migrations.incoming.contains_key(&id) {
        return;
    }
    let task = tokio::task::spawn_local(take_all(core.clone(), id, frames));
    let incoming = Incoming {
        migration: migration.clone(),
        machine: Target::new(now(), limits(&core.borrow().shared)),
        out,
        rest: Vec::new(),
        marks: VecDeque::new(),
        held: 0,
        task: task.abort_handle(),
    };
    core.borrow_mut().migrations.incoming.insert(id, incoming);
}

/// How long a Redis replica may hold up a migration. The source gives up after five seconds.
const FOLLOWER_WAIT_MS: u64 = 2_000;

/// Takes what comes and does what the machine says, until the migration is decided.
async fn take_all(core: Shares, id: MigrationId, frames: Streaming<MigrationFrame>) {
    let mut frames = Arrivals::new(frames);
    let began = now();
    while !core.borrow().make_place(id) {
        if now().since(began) >= FOLLOWER_WAIT_MS {
            // The old keys of these slots stay until Redis replicas were told to delete them.
            core.borrow().effects.feed.disconnect_congested(UNREAD_MAX, "holds up a migration");
        }
        sleep(PAUSE).await;
    }
    if !store_place(&core, id).await {
        tracing::warn!(migration = id.0, "Cannot take slots: a disk of this shard is failing or too slow");
        return give_up(&core.borrow().shared, id, AbortReason::LinkLost);
    }
    core.borrow_mut().say_ready(id);
    let mut stirred = core.borrow().stirred.subscribe();
    let mut open = true;
    while core.borrow().migrations.incoming.contains_key(&id) {
        stirred.mark_unchanged();
        tokio::select! {
            first = frames.next(), if open => open = take_burst(&core, id, first, &mut frames).await,
            // At each tick too.
            _ = stirred.changed() => {}
        }
        while core.borrow_mut().act(id) {}
        // Acknowledgements and ticks are for the same thread.
        tokio::task::yield_now().await;
    }
}

/// Takes a frame and those that have arrived behind it; whether the stream is still open.
async fn take_burst(
    core: &Shares,
    id: MigrationId,
    mut next: Option<Arrival>,
    frames: &mut Arrivals,
) -> bool {
    let began = clock::monotonic();
    while let Some(arrival) = next {
        take(core, id, arrival).await;
        let is_taking =
            core.borrow().migrations.incoming.get(&id).is_some_and(|one| !one.machine.has_failed());
        match (is_taking && began.elapsed() < BURST).then(|| frames.next().now_or_never()).flatten() {
            Some(ready) => next = ready,
            None => return true,
        }
    }
    // What was granted is granted, whether the source is there or not.
    core.borrow_mut().fail(id, AbortReason::LinkLost);
    false
}

/// Waits until the emptied slots are on the disks of the in-sync set; `false` if a disk fails. Slots that arrive empty bring no
/// record to wait for, and what they held here before must stay deleted.
async fn store_place(core: &Shares, id: MigrationId) -> bool {
    let (mut stirred, effects) = (core.borrow().stirred.subscribe(), Arc::clone(&core.borrow().effects));
    // The topology may be newer than the one that this thread has acted on.
    effects.disk.set_arriving(true);
    let (began, mut said, mut emptied) = (now(), now(), None);
    loop {
        if emptied.is_none() && !effects.disk.awaits_base() {
            emptied = Some(effects.log.end());
            recovery::note_disk(core);
            sync_log(core);
        }
        if emptied.is_some_and(|emptied| core.borrow().durable() >= emptied) {
            return true;
        }
        if now().since(said) >= KEEPALIVE_MS {
            if effects.disk.log.status().error.is_some() || now().since(began) >= DISK_TIMEOUT_MS {
                return false;
            }
            said = now();
            core.borrow().say(id, Said::Held(0));
        }
        let _ = stirred.changed().await;
    }
}

/// Has the in-sync set make the log durable as it is now.
fn sync_log(core: &Shares) {
    grown(core);
    step(core, Input::SyncLog);
}

/// Arriving slots obey the write limit, or they would use up the clients' part of it.
fn is_throttled(core: &Core) -> bool {
    let reign = &core.shared.replication.reign;
    let end = core.effects.log.tip();
    if reign.pacing.must_send(end) {
        reign.hurry();
    }
    reign.pacing.is_over_limit(end)
}

async fn take(core: &Shares, id: MigrationId, arrival: Arrival) {
    match arrival {
        Arrival::Records(records) => {
            let began = now();
            while (core.borrow().awaits_compression(records.records.len())
                || headroom::must_pause_applying()
                || is_throttled(&core.borrow()))
                && now().since(began) < INTAKE_WAIT_MS
            {
                sleep(PAUSE).await;
            }
            let takes = {
                let core = &mut *core.borrow_mut();
                let Some(incoming) = core.migrations.incoming.get_mut(&id) else { return };
                core.shared.migrations.note(id, |progress| progress.keys = records.keys);
                incoming.machine.take(now(), records.start, records.records.len() as u64)
            };
            if takes {
                let before = core.borrow_mut().allow_for_growth(id);
                let aside = core.borrow_mut().stage(id, records.records);
                if let Some((records, applied)) = aside {
                    let applied = applied.await;
                    core.borrow_mut().note_dequeued(id);
                    core.borrow_mut().note_staged(id, &records, applied.ok());
                }
                core.borrow_mut().note_growth(id, before);
                // The machine that says what is on the replicas must know of it.
                sync_log(core);
                core.borrow().migrations.failpoints.reach(Place::TargetTaking);
            }
        }
        Arrival::Sums(sums) => compare(core, id, sums).await,
        Arrival::End(end) => core.borrow_mut().conclude(id, &end),
        Arrival::Unexpected => core.borrow_mut().fail(id, AbortReason::CopyDiffers),
    }
}

/// Checks that slots hold what the source says at this point of the stream.
async fn compare(core: &Shares, id: MigrationId, sums: Vec<MigrationSum>) {
    if !core.borrow_mut().take_sums(id, &sums) {
        return;
    }
    let engine = Arc::clone(&core.borrow().engine);
    if !arrivals::digests_match(engine, id, sums).await {
        core.borrow_mut().fail(id, AbortReason::CopyDiffers);
    }
}

/// Takes that change for agreed on before it is: for tests that break this rule.
fn foresee(shared: &Shared, change: &TopologyChange) {
    let topology = &shared.view().topology;
    if let Ok(foreseen) = topology.apply(LogIndex(topology.applied().0 + 1), change) {
        let _ = shared.raft.tell(MetadataEvent::Followed(Box::new(foreseen)));
    }
}

impl Core {
    fn durable(&self) -> ReplicationOffset {
        self.member.as_ref().map(|(_, member)| member.durable()).unwrap_or_default()
    }

    /// Empties the slots that are to come; `false` if that cannot be done now.
    fn make_place(&self, id: MigrationId) -> bool {
        let Some(incoming) = self.migrations.incoming.get(&id) else { return true };
        self.empty(incoming.migration.slots.iter().flat_map(|range| range.slots()))
    }

    fn say(&self, id: MigrationId, said: Said) {
        if let Some(incoming) = self.migrations.incoming.get(&id) {
            // A source that does not hear it gives up.
            let _ = incoming.out.send(wire::migration_answer_out(said));
        }
    }

    /// Lets the source begin. Its silence counts from now.
    fn say_ready(&mut self, id: MigrationId) {
        let Some(incoming) = self.migrations.incoming.get_mut(&id) else { return };
        incoming.machine = Target::new(now(), limits(&self.shared));
        self.say(id, Said::Ready);
        self.migrations.failpoints.reach(Place::TargetReady);
    }

    fn fail(&mut self, id: MigrationId, reason: AbortReason) {
        if let Some(incoming) = self.migrations.incoming.get_mut(&id) {
            incoming.machine.fail(reason);
        }
    }

    /// How much may be used with slots that come, unless there is no limit or keys are evicted for them.
    fn limit(&self) -> Option<u64> {
        let rules = self.shared.views.rules();
        memory::current_limit_for_slots(rules.memory_limit).filter(|_| !rules.migration_evicts)
    }

    /// By how much so many bytes more would leave clients too little memory.
    fn excess(&self, bytes: usize) -> u64 {
        self.limit().map_or(0, |limit| BUDGET.data().saturating_add(bytes as u64).saturating_sub(limit))
    }

    fn lacks_room(&self, bytes: usize) -> bool {
        self.excess(bytes) > 0 && !compression::free_for_migration(&self.engine)
            || BUDGET.has_nothing_to_evict()
    }

    fn awaits_compression(&self, bytes: usize) -> bool {
        self.excess(bytes) > 0 && compression::free_for_migration(&self.engine)
    }

    /// Keeps clients from paying for what is about to be applied. Answers how much is used now.
    fn allow_for_growth(&mut self, id: MigrationId) -> u64 {
        if let Some(incoming) = self.migrations.incoming.get(&id).filter(|_| self.limit().is_some()) {
            self.migrations.allowance.begin(id, incoming.machine.taken());
            BUDGET.set(Account::Arriving, self.migrations.allowance.bytes());
        }
        BUDGET.data()
    }

    /// It is applied. If that was too much the slots will go again, and until then this last step does not count.
    fn note_growth(&mut self, id: MigrationId, before: u64) {
        let (grown, excess) = (BUDGET.data().saturating_sub(before), self.excess(0));
        self.migrations.allowance.end(id, grown, excess);
        self.migrations.leftovers = None;
        BUDGET.set(Account::Arriving, self.migrations.allowance.bytes());
    }

    /// Ends that when nothing comes, and what came in vain has been freed. After a sweep.
    pub(super) fn end_allowance(&mut self) {
        if self.applier.is_behind() {
            return;
        }
        let (excess, migrations) = (self.excess(0), &mut self.migrations);
        migrations.allowance.end_decided(|id| !migrations.incoming.contains_key(id), excess);
        let is_gone = migrations.incoming.is_empty() && migrations.unswept.is_empty();
        if is_gone && self.engine.is_paid(*migrations.leftovers.get_or_insert_with(|| self.engine.debt())) {
            (migrations.allowance, migrations.leftovers) = Default::default();
        }
        BUDGET.set(Account::Arriving, migrations.allowance.bytes());
    }

    /// Applies records to slots that nobody sees yet, and has the replicas do the same. What may take long is done aside: then those
    /// are what [`Self::note_staged`] is to hear of.
    fn stage(&mut self, id: MigrationId, mut records: Bytes) -> Option<Aside> {
        // A long record gets all its room at once: a buffer that grows is copied each time.
        let rest = &self.migrations.incoming.get(&id)?.rest;
        let room = Record::length_of(rest).map_or(0, |length| length + PART);
        if !records.is_empty() && self.lacks_room(records.len().max(room.saturating_sub(rest.capacity()))) {
            self.fail(id, AbortReason::TargetFull);
            return None;
        }
        let incoming = self.migrations.incoming.get_mut(&id)?;
        if !incoming.rest.is_empty() {
            incoming.rest.reserve_exact(room.saturating_sub(incoming.rest.len()));
            incoming.rest.extend_from_slice(&records);
            if Record::slot_of(&incoming.rest) == Ok(None) {
                return None;
            }
            records = std::mem::take(&mut incoming.rest).into();
        }
        if self.limit().is_some() && self.lacks_room(Record::reserved(&records)) {
            self.fail(id, AbortReason::TargetFull);
            return None;
        }
        let is_long = matches!(Record::slot_of(&records), Ok(Some((_, length))) if length > AT_ONCE);
        let apart = (!is_long && !arrivals::is_for_workers(&records) && !applier::has_long_runs(&records))
            .then(|| self.effects.log.staging.try_lock())
            .flatten();
        // A script has all others stand still. It may take long, and this thread has replicas to answer.
        let Some(turn) = apart.and_then(|apart| Some((self.staging_seat.try_turn()?, apart))) else {
            if !self.applier.is_behind() {
                self.migrations.queued.clear();
            }
            self.migrations.queued.push(id);
            return Some((records.clone(), self.applier.stage(records)));
        };
        let applied = applier::stage(&self.engine, &self.effects, &records);
        drop(turn);
        self.note_staged(id, &records, Some(applied));
        None
    }

    /// The applier is done with that migration's records, and so with all that were queued before them.
    fn note_dequeued(&mut self, id: MigrationId) {
        if let Some(index) = self.migrations.queued.iter().position(|queued| *queued == id) {
            self.migrations.queued.drain(..=index);
        }
    }

    /// Some of these records were applied, or do not fit. None: nobody knows.
    fn note_staged(&mut self, id: MigrationId, records: &Bytes, applied: Option<Result<usize, Unapplied>>) {
        let Some(incoming) = self.migrations.incoming.get_mut(&id) else { return };
        match applied {
            Some(Ok(taken)) if ((records.len() - taken) as u64) <= RECORD_MAX => {
                // The beginning of a record of which the rest is to come.
                incoming.rest = records.slice(taken..).into();
                if self.effects.is_recorded() {
                    incoming.marks.push_back((self.effects.log.end(), incoming.machine.taken()));
                }
            }
            Some(Ok(_)) | None => self.fail(id, AbortReason::CopyDiffers),
            Some(Err(why)) => {
                tracing::warn!(migration = id.0, reason = %why, "Cannot apply migrated data");
                self.fail(id, AbortReason::CopyDiffers);
            }
        }
    }

    /// Counts digests as a part of the stream, and returns whether they are to be compared.
    fn take_sums(&mut self, id: MigrationId, sums: &[MigrationSum]) -> bool {
        let Some(Incoming { migration, machine, .. }) = self.migrations.incoming.get_mut(&id) else {
            return false;
        };
        if !sums.iter().all(|sum| wire::slot(sum.slot).is_ok_and(|slot| migration.has(slot))) {
            machine.fail(AbortReason::CopyDiffers);
            return false;
        }
        let length = sums.iter().map(wire::sum_length).sum();
        length == 0 || machine.take(now(), machine.taken(), length)
    }

    /// The stream is at its end, and the source serves the slots no more: whether they hold what they should.
    fn conclude(&mut self, id: MigrationId, end: &MigrationEnd) {
        let Some(incoming) = self.migrations.incoming.get_mut(&id) else { return };
        let slots = incoming.migration.slots.iter().flat_map(|range| range.slots());
        let alike = incoming.rest.is_empty()
            && slots.map(|slot| self.engine.count_slot(slot, || ()).0 as u64).eq(end.keys.iter().copied());
        incoming.machine.conclude(now(), end.end, alike);
        // Whoever comes from now on was sent here by the source, or will be sent there in vain.
        let (shared, slots) = (&self.shared, incoming.migration.slots.clone());
        let undecided = || shared.view().topology.migration(id).is_some_and(Migration::is_syncing);
        shared.replication.pause.hold_undecided(id, slots, undecided);
        self.migrations.failpoints.reach(Place::TargetGranted);
    }

    /// Does what the machine says next; whether there may be more.
    fn act(&mut self, id: MigrationId) -> bool {
        let durable = self.durable();
        let (shared, is_full) = (Arc::clone(&self.shared), self.lacks_room(0));
        let Some(incoming) = self.migrations.incoming.get_mut(&id) else { return false };
        if is_full && incoming.machine.taken() > 0 {
            incoming.machine.fail(AbortReason::TargetFull);
        }
        while let Some(&(_, taken)) = incoming.marks.front().filter(|(end, _)| *end <= durable) {
            incoming.held = taken;
            incoming.marks.pop_front();
        }
        if incoming.marks.is_empty() {
            incoming.held = incoming.machine.taken();
        }
        let (sent, held) = (incoming.machine.taken(), incoming.held);
        let stage = if sent > 0 { Stage::Copying } else { Stage::Waiting };
        shared.migrations.note(id, |progress| {
            *progress = Progress { stage, sent, held, heard: clock::now(), ..*progress };
        });
        let said = match incoming.machine.step(now(), held) {
            Step::Wait => return false,
            Step::Hold(end) => Said::Held(end),
            Step::Commit => {
                let &Migration { id, from_epoch, to_epoch, .. } = &incoming.migration;
                let change = TopologyChange::CommitMigration { id, from_epoch, to_epoch };
                if is_broken(Mutation::EarlyServe) {
                    foresee(&shared, &change);
                }
                propose(&shared, vec![change]);
                self.migrations.failpoints.reach(Place::TargetCommitting);
                return false;
            }
            Step::GiveUp(reason) => {
                give_up(&shared, id, reason);
                Said::Failed(reason)
            }
        };
        // A source that does not hear it hears of the topology.
        let _ = incoming.out.send(wire::migration_answer_out(said));
        match said {
            Said::Held(_) => self.migrations.failpoints.reach(Place::TargetHolding),
            Said::Ready | Said::Failed(_) => {}
        }
        true
    }
}
