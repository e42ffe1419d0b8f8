//! Slots that an administrator moves: begun, and waited for.
//!
//! Tools move slots one by one, in several commands: they announce the move (`SETSLOT MIGRATING`), ask for keys until there are
//! none, and then say who the owner is. Here the first command begins the move, and the next one waits for its end. If
//! the move fails for a reason that passes, it is begun again: the node has been told that the slot is to go,
//! and stands by that until it is gone, the administrator says otherwise, or it has failed too often.
//!
//! Invariants: what is promised is known to this process only, and is nothing without the topology; whoever waits for a move
//! does so as long as it is under way, and for a bounded time otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::topology::{
    AbortReason, Migration, MigrationId, MigrationState, Rejected, SlotRange, Topology, TopologyChange,
};
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::cluster::metadata::propose::{ProposeError, Proposer};
use crate::cluster::metadata::{Retry, Views};

/// How often a move is begun.
const ATTEMPTS: u32 = 6;

/// How long to wait after a first failure; twice as long after each further one.
const PAUSE: Duration = Duration::from_millis(100);

/// How long to wait for room where so many migrations are under way as there may be. Those that are done stay for a while.
const ROOM_WITHIN: Duration = Duration::from_secs(30);

/// Why a slot is still here. `Display` is the error for the client, its code first.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MoveError {
    /// It cannot begin.
    #[error(transparent)]
    Refused(#[from] ProposeError),
    /// It was given up.
    #[error("ERR Slot {0} was not moved: {1}")]
    Aborted(Slot, AbortReason),
}

/// The migration that a slot is in.
pub(crate) fn of_slot(topology: &Topology, slot: Slot) -> Option<&Migration> {
    topology.migrations().iter().find(|migration| migration.is_syncing() && migration.has(slot))
}

/// Who serves a slot.
pub(crate) fn owner(topology: &Topology, slot: Slot) -> Option<NodeId> {
    topology.owner(slot).map(|shard| shard.primary.node)
}

pub(crate) struct Moves {
    views: Arc<Views>,
    proposer: Arc<Proposer>,
    /// Slots of this node that are to go to others.
    promises: Mutex<BTreeMap<Slot, NodeId>>,
    /// Migrations that are to be given up because this node was emptied, and are not decided yet.
    emptied: Mutex<BTreeSet<MigrationId>>,
}

impl Moves {
    pub(crate) fn new(proposer: Arc<Proposer>) -> Self {
        let views = Arc::clone(&proposer.views);
        Self { views, proposer, promises: Mutex::default(), emptied: Mutex::default() }
    }

    /// Notes where the slot is to go. `None` if it is gone, or stays.
    pub(crate) fn promise(&self, slot: Slot, to: Option<NodeId>) {
        match to {
            Some(to) => self.promises.lock().insert(slot, to),
            None => self.promises.lock().remove(&slot),
        };
    }

    fn promised(&self, slot: Slot) -> Option<NodeId> {
        self.promises.lock().get(&slot).copied()
    }

    /// Forgets what was promised of slots that are gone: they may come back.
    pub(super) fn forget_kept_promises(&self) {
        let (mut promises, view) = (self.promises.lock(), self.views.get());
        promises.retain(|slot, _| owner(&view.topology, *slot) == Some(view.me));
    }

    /// Whether a slot of this node is about to go to another one.
    pub(crate) fn is_leaving(&self, slot: Slot) -> bool {
        let view = self.views.get();
        owner(&view.topology, slot) == Some(view.me)
            && (self.promised(slot).is_some() || of_slot(&view.topology, slot).is_some())
    }

    /// Has slots begin to move. While there are too many migrations it waits.
    pub(crate) async fn begin_moves(&self, changes: Vec<TopologyChange>) -> Result<(), ProposeError> {
        let begun = Instant::now();
        let mut retry = Retry::new(&self.views);
        loop {
            match self.proposer.propose(changes.clone()).await {
                Err(ProposeError::Rejected(Rejected::TooManyMigrations(_)))
                    if begun.elapsed() < ROOM_WITHIN =>
                {
                    retry.wait().await
                }
                begun => return begun.map(|_| ()),
            }
        }
    }

    /// The keys of this node were removed: what was about to come or to go stays where it is, for there is something else to copy now.
    ///
    /// Nobody waits for that, nor for a metadata group that is away. If the commit comes first, nothing that was removed comes back
    /// with it: the source's stream tells the target of the removal too. Each migration is given up once, however often the node is
    /// emptied meanwhile.
    pub(crate) fn give_up_moves(&self, runtime: &Handle) {
        let view = self.views.get();
        let mine = view.topology.shard_of(view.me).map(|shard| shard.id);
        let is_ours = |one: &&Migration| one.is_syncing() && [one.from, one.to].map(Some).contains(&mine);
        let ids: BTreeSet<_> = view.topology.migrations().iter().filter(is_ours).map(|one| one.id).collect();
        let known = std::mem::replace(&mut *self.emptied.lock(), ids.clone());
        for id in ids.difference(&known).copied() {
            let proposer = Arc::clone(&self.proposer);
            let abort = TopologyChange::AbortMigration { id, reason: AbortReason::Flushed };
            runtime.spawn(async move { proposer.decide_change(abort).await });
        }
    }

    /// Waits until a slot that is about to go to another node is gone, or stays.
    pub(crate) async fn await_move(&self, slot: Slot) -> Result<(), MoveError> {
        let mut views = self.views.subscribe();
        let mut failed = 0;
        loop {
            let view = self.views.get();
            if owner(&view.topology, slot) != Some(view.me) {
                self.promise(slot, None);
                return Ok(());
            }
            let Some(id) = of_slot(&view.topology, slot).map(|migration| migration.id) else {
                let Some(to) = self.promised(slot) else { return Ok(()) };
                // It may have ended for good long before anybody asks.
                let last = view.topology.migrations().iter().rev().find(|one| one.has(slot));
                if let Some(MigrationState::Aborted(reason)) = last.map(|one| one.state)
                    && !passes(reason)
                {
                    self.promise(slot, None);
                    return Err(MoveError::Aborted(slot, reason));
                }
                let slots = vec![SlotRange::single(slot)];
                let begun =
                    self.begin_moves(vec![TopologyChange::StartMigration { slots, from: view.me, to }]).await;
                // The planner may have been first.
                let topology = Arc::clone(&self.views.get().topology);
                if owner(&topology, slot) == Some(view.me) && of_slot(&topology, slot).is_none() {
                    begun?;
                }
                continue;
            };
            let is_over =
                |topology: &Topology| !topology.migration(id).is_some_and(|migration| migration.is_syncing());
            let Ok(view) = views.wait_for(|view| is_over(&view.topology)).await.map(|view| Arc::clone(&view))
            else {
                return Err(ProposeError::Unavailable.into());
            };
            let state = view.topology.migration(id).map(|migration| migration.state);
            if let Some(MigrationState::Aborted(reason)) = state {
                failed += 1;
                if !passes(reason) || failed >= ATTEMPTS || self.promised(slot).is_none() {
                    if self.promised(slot).is_some() && reason.is_fault() {
                        // Or the planner would go on with what the administrator is told has failed.
                        self.proposer
                            .propose(vec![TopologyChange::AbortMigration {
                                id,
                                reason: AbortReason::Cancelled,
                            }])
                            .await?;
                    }
                    self.promise(slot, None);
                    return Err(MoveError::Aborted(slot, reason));
                }
                sleep(PAUSE * 2u32.pow(failed - 1)).await;
            }
        }
    }
}

/// Whether what was given up for that reason may go well the next time.
fn passes(reason: AbortReason) -> bool {
    match reason {
        AbortReason::Cancelled | AbortReason::TargetFull | AbortReason::SlotsReassigned => false,
        AbortReason::SourceChanged
        | AbortReason::TargetChanged
        | AbortReason::LinkLost
        | AbortReason::FellBehind
        | AbortReason::PauseOverrun
        | AbortReason::CopyDiffers
        | AbortReason::Flushed => true,
    }
}
