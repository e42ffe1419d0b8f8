//! Where the effects of writes go after the engine emits them.
//!
//! Each thread's [`tap`] passes them to the consumers that [`Effects`] owns.

pub(crate) mod disk;
pub(crate) mod feed;
mod invalidator;
pub(crate) mod log;
pub(crate) mod standby;
pub(crate) mod tap;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use nuthatch_engine::{Effect, EffectSink, Engine};
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::disk::Disk;
use self::feed::Feed;
use self::feed::backlog::Position;
use self::log::EffectLog;
use self::log::lane::Lane;
use crate::clients::tracking::Tracking;
use crate::sys::data_clock::DataClock;

/// Replicas or a migration read the log.
const LOGGED: u8 = 1;
/// The log is written to disk.
const STORED: u8 = 2;
/// Effects are dropped.
const CLOSED: u8 = 4;
/// Changes to several slots or databases are logged as a group.
const GROUPED: u8 = 8;
/// A standby cluster may read the log, or this cluster is one.
const PAIRED: u8 = 16;
/// Slots may migrate, or a member may not know records that move a key between slots.
const SLOTS_APART: u8 = 32;
/// A replica is copying slots.
const RESYNCING: u8 = 64;

/// The consumers of a node's writes.
#[derive(Debug)]
pub(crate) struct Effects {
    /// The replication log: records for replicas and migrations.
    pub(crate) log: EffectLog,
    /// The append log and the snapshot files.
    pub(crate) disk: Arc<Disk>,
    /// The command stream for Redis replicas.
    pub(crate) feed: Feed,
    /// The clients that cache what they read.
    pub(crate) tracking: Arc<Tracking>,
    /// The clock that the times in effects are on.
    pub(crate) clock: Arc<DataClock>,
    pub(crate) standby: standby::Standby,
    /// Each closes when a transaction or script that has published is in the log.
    publishing: Mutex<Vec<watch::Receiver<()>>>,
    state: AtomicU8,
}

impl Default for Effects {
    fn default() -> Self {
        let disk = Arc::new(Disk::default());
        let feed = Feed::default();
        let clock = Arc::clone(&feed.clock);
        Self {
            log: EffectLog::with_subscriber(disk.clone()),
            disk,
            feed,
            tracking: Arc::default(),
            clock,
            standby: standby::Standby::default(),
            publishing: Mutex::default(),
            state: AtomicU8::new(0),
        }
    }
}

impl Effects {
    /// Whether the log or the command stream needs effects.
    #[inline]
    pub(crate) fn is_heard(&self) -> bool {
        self.is_recorded() || self.feed.is_active()
    }

    /// Whether changes enter the log, be it for other nodes or for the disk.
    #[inline]
    pub(crate) fn is_recorded(&self) -> bool {
        self.state.load(Ordering::Relaxed) & (LOGGED | STORED | PAIRED) != 0
    }

    /// Logs all writes so far, for a request that may depend on any of them.
    pub(crate) fn log_all_writes(&self) {
        if self.is_recorded() {
            self.log.bring_in();
        }
    }

    /// Notes that a transaction or script has published. Drop the result when its writes are logged.
    fn begin_publishing(&self) -> watch::Sender<()> {
        let (sender, receiver) = watch::channel(());
        let mut publishing = self.publishing.lock();
        publishing.retain(|other| other.has_changed().is_ok());
        publishing.push(receiver);
        sender
    }

    /// Waits until the transactions and scripts that have published so far are logged.
    pub(crate) async fn await_publishers(&self) {
        let publishing = self.publishing.lock().clone();
        for mut publisher in publishing {
            let _ = publisher.changed().await;
        }
    }

    /// Has changes enter the log for the disk's sake, or no longer.
    pub(crate) fn store_log(&self, store: bool) {
        self.set(STORED, store);
    }

    /// Whether the log is kept for replicas or a migration.
    pub(crate) fn is_logged(&self) -> bool {
        self.state.load(Ordering::Relaxed) & LOGGED != 0
    }

    /// Keeps the log from now on, or no longer. A copy of a slot that is made afterwards has what came before.
    pub(crate) fn keep_log(&self, keep: bool) {
        self.set(LOGGED, keep);
    }

    #[inline]
    fn logs_groups(&self) -> bool {
        self.state.load(Ordering::Relaxed) & GROUPED != 0
    }

    pub(crate) fn log_groups(&self, on: bool) {
        self.set(GROUPED, on);
    }

    /// Whether a key that moves to another slot may be logged without its value. Whoever copies slot by slot says so before the first.
    fn takes_moves(&self) -> bool {
        self.state.load(Ordering::SeqCst) & (PAIRED | SLOTS_APART | RESYNCING) == 0
    }

    pub(crate) fn keep_slots_apart(&self, on: bool) {
        self.set(SLOTS_APART, on);
    }

    pub(crate) fn set_resyncing(&self, on: bool) {
        if on != (self.state.load(Ordering::Relaxed) & RESYNCING != 0) {
            self.set(RESYNCING, on);
        }
    }

    /// Has nobody hear of any change any more, nor be answered: the end of the node has cut a script short, and what others would
    /// see is a half of what it does. To be called before its slots are released; connections check before they send.
    pub(crate) fn close(&self) {
        self.set(CLOSED, true);
    }

    /// Whether that is so.
    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.state.load(Ordering::Relaxed) & CLOSED != 0
    }

    /// The position of the data in the command stream, if it has one. The caller holds the global lock.
    pub(crate) fn stream_position(&self) -> Option<Position> {
        self.feed.position().filter(|_| !self.is_closed())
    }

    fn set(&self, flag: u8, on: bool) {
        match on {
            true => self.state.fetch_or(flag, Ordering::SeqCst),
            false => self.state.fetch_and(!flag, Ordering::SeqCst),
        };
    }
}

/// Hears of keys that go with their slot.
#[derive(Debug)]
pub(crate) struct Departures {
    effects: Arc<Effects>,
    lane: Arc<Lane>,
}

impl Departures {
    pub(crate) fn new(effects: Arc<Effects>) -> Self {
        let lane = effects.log.lane();
        Self { effects, lane }
    }

    /// Call it before a slot is emptied, even one without keys: a standby must not take the result for the slot's data.
    /// Redis replicas that still have its keys must resync.
    pub(crate) fn begin(&self, engine: &Engine, slot: Slot) {
        self.effects.log.remove_checkpoints(&[slot]);
        let feed = &self.effects.feed;
        if feed.covers(slot) && !engine.is_open(slot) {
            feed.slots.remove(slot);
            feed.slots.emptied.notify_one();
            if engine.count_slot(slot, || ()).0 > 0 {
                feed.dismiss();
            }
        }
    }
}

impl EffectSink for Departures {
    fn emit(&self, db: usize, slot: Slot, effect: &Effect<'_>) {
        if self.effects.is_recorded() {
            self.effects.log.push(&self.lane, db, slot, effect);
            self.effects.log.bring_in_from(&self.lane);
        }
    }
}
