//! The cluster's standby role as the data path obeys it, and the state of this node's standby links.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nuthatch_cluster::routing::Served;
use nuthatch_cluster::standby::checkpoint::State;
use nuthatch_cluster::standby::pair::{Pair, Role};
use nuthatch_engine::Engine;
use nuthatch_proto::slot::Slot;
use parking_lot::{Mutex, RwLock};

use super::{Effects, PAIRED};
use crate::sys::clock;

#[derive(Debug, Default)]
pub(crate) struct Standby {
    /// Changes under the global lock, before the topology that says so is published.
    pair: RwLock<Pair>,
    /// The slots of that topology. Its lock orders the changes of the role.
    served: Mutex<Option<Arc<Served>>>,
    pub(crate) peer_check: Mutex<PeerCheck>,
    /// The lease clock when this node learned the role and generation.
    pub(crate) learned: AtomicU64,
    /// The links on which this primary sends.
    pub(crate) senders: AtomicU64,
    /// Bytes of records that were sent or received.
    pub(crate) record_bytes: AtomicU64,
    /// Bytes of the compressed frames that carried them.
    pub(crate) frame_bytes: AtomicU64,
    /// Complete slots that had to be copied again.
    pub(crate) recopies: AtomicU64,
    pub(crate) links: Mutex<Links>,
}

/// Whether this process has asked the peer about a promotion, and heard of none.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerCheck {
    #[default]
    Pending,
    /// Only for this role: before it registers, a node may have an old topology.
    PassedFor(Pair),
    Passed,
}

/// The links on which this primary receives.
#[derive(Debug, Default, Clone)]
pub(crate) struct Links {
    pub(crate) up: usize,
    pub(crate) down: usize,
    /// The most bytes of log that one source has yet to send.
    pub(crate) behind: u64,
    /// Slots that no longer follow, because their source has lost them.
    pub(crate) lost: Vec<Slot>,
    /// Why a link is down or paused. It may quote the peer.
    pub(crate) error: Option<String>,
}

impl Standby {
    pub(crate) fn pair(&self) -> Pair {
        *self.pair.read()
    }

    /// Whether writes in that role have to wait for the peer's answer.
    pub(crate) fn awaits_peer(&self, pair: &Pair) -> bool {
        matches!(pair.role, Role::Active | Role::Demoting)
            && ![PeerCheck::Passed, PeerCheck::PassedFor(*pair)].contains(&self.peer_check.lock())
    }

    pub(crate) fn count_bytes(&self, records: usize, frames: usize) {
        self.record_bytes.fetch_add(records as u64, Ordering::Relaxed);
        self.frame_bytes.fetch_add(frames as u64, Ordering::Relaxed);
    }
}

impl Effects {
    /// Whether the cluster has a standby, or is one.
    pub(crate) fn is_paired(&self) -> bool {
        self.state.load(Ordering::Relaxed) & PAIRED != 0
    }

    /// Whether a standby's copy of one of these slots is unfinished. That can outlast the role.
    pub(crate) fn has_incomplete(&self, slots: impl IntoIterator<Item = Slot>) -> bool {
        let pair = self.standby.pair();
        let table = self.log.checkpoints.read();
        slots.into_iter().map(|slot| table.get(slot)).any(|held| {
            held.state() == State::Incomplete || (pair.role == Role::Standby && !held.is_complete(&pair))
        })
    }

    /// Obeys a new topology.
    pub(crate) fn set_pair(&self, engine: &Engine, pair: Pair, served: &Arc<Served>) {
        self.obey(engine, pair, self.standby.served.lock().insert(Arc::clone(served)));
    }

    /// Allows or stops writes after incomplete slots were emptied, or the peer was asked.
    pub(crate) fn review_pair(&self, engine: &Engine) {
        if let Some(served) = &*self.standby.served.lock() {
            self.obey(engine, self.standby.pair(), served);
        }
    }

    fn obey(&self, engine: &Engine, pair: Pair, served: &Served) {
        let must_freeze = || {
            !pair.role.is_writable()
                || self.standby.awaits_peer(&pair)
                || self
                    .log
                    .checkpoints
                    .read()
                    .slots_in(State::Incomplete)
                    .into_iter()
                    .any(|slot| served.has(slot))
        };
        let old = self.standby.pair();
        if old == pair && engine.is_frozen() == must_freeze() {
            return;
        }
        if (old.role, old.generation) != (pair.role, pair.generation) {
            self.standby.learned.store(clock::lease(), Ordering::Relaxed);
        }
        engine.stand_still(|| {
            *self.standby.pair.write() = pair;
            self.set(PAIRED, pair.role != Role::None);
            engine.set_frozen(must_freeze());
            if pair.role == Role::Standby {
                // Its keys change without commands.
                self.feed.dismiss();
            }
        });
        if old.role != pair.role {
            tracing::info!(
                role = pair.role.name(),
                generation = pair.generation,
                "The cluster's standby role changed"
            );
        }
    }
}
