//! The state of a thread that runs commands: its buffers, its counters and its context for the engine.
//!
//! IO threads and the link to a Redis primary each have one.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nuthatch_budget::SHORT_REPLY;
use nuthatch_cluster::forwarding::entry::Routes;
use nuthatch_config::{Config, Settings};
use nuthatch_engine::{Chart, Context, KeysInUse, Rng, Seat, SharedRequest, Stats};
use nuthatch_proto::ids::{LogIndex, Timestamp};
use nuthatch_proto::memory::{Memory, Purpose};
use nuthatch_proto::resp::Attachments;

use super::gather::Gather;
use super::intake::Intake;
use super::job::Suspended;
use super::ledger::Ledger;
use super::meter::Meter;
use super::runner::Runners;
use super::scheduler::Scheduler;
use super::shedding::Shedding;
use super::window::Window;
use crate::cluster::shard::waiting::Waiting;
use crate::effects::tap::Tap;
use crate::state::Node;
use crate::state::deferral::Flow;
use crate::state::stepper::queue::{Queue, Work};
use crate::sys::data_clock::Offsets;
use crate::sys::headroom::{self, OnShortage, ThisThread};
use crate::sys::memory::BUDGET;
use crate::telemetry::counters::ThreadCounters;

/// What the tasks of one thread share.
pub(crate) struct Thread {
    pub(crate) node: Arc<Node>,
    pub(crate) counters: Arc<ThreadCounters>,
    /// Where its effects go.
    pub(crate) tap: Tap,
    /// Its turns to run commands.
    pub(crate) seat: Seat,
    /// Borrowed between two awaits, never across one.
    pub(crate) scratch: RefCell<Scratch>,
    /// The output of the Memcached codec, which runs while `scratch` is borrowed.
    pub(crate) translated: RefCell<Vec<u8>>,
    /// Whether it rests before it sleeps.
    pub(crate) gather: Arc<Gather>,
    /// Its connections that hold replies back.
    pub(crate) waiting: Waiting,
    /// Its interpreters of scripts.
    pub(crate) runners: Runners,
    pub(crate) suspended: Suspended,
    pub(crate) scheduler: Scheduler,
    pub(crate) shedding: Shedding,
    pub(crate) routes: RefCell<Option<Rc<Routes>>>,
    /// The running request's. Its interpreters share it.
    pub(super) memory: Rc<Meter>,
    /// Of the running script or transaction.
    pub(crate) in_use: RefCell<KeysInUse>,
    /// Present while a script's command may list keys.
    pub(super) listed: RefCell<Option<KeysInUse>>,
    /// When expiry last skipped a busy slot.
    pub(crate) expiry_skipped: Cell<Option<Instant>>,
    /// The long KEYS commands and the queries that read this node's data, and the queries that ask the shards.
    pub(crate) scans: Queue,
    pub(crate) forwarded_queries: Queue,
    /// For a transaction that has to free memory.
    pub(crate) reservation: Cell<Option<nuthatch_engine::Reservation>>,
}

impl Thread {
    /// For a thread without client connections.
    pub(crate) fn new(node: Arc<Node>, seed: u64) -> Self {
        let counters = node.telemetry.thread();
        Self {
            tap: Tap::new(Arc::clone(&counters), Arc::clone(&node.effects)),
            counters,
            seat: node.engine.seat(),
            scratch: RefCell::new(Scratch::new(seed, &node.config)),
            translated: RefCell::default(),
            gather: Arc::default(),
            waiting: Waiting::default(),
            runners: Runners::default(),
            suspended: Suspended::default(),
            scheduler: Scheduler::default(),
            shedding: Shedding::default(),
            routes: RefCell::default(),
            memory: Rc::default(),
            in_use: RefCell::default(),
            listed: RefCell::default(),
            expiry_skipped: Cell::default(),
            scans: Queue::new(Work::Scan),
            forwarded_queries: Queue::new(Work::Forward),
            reservation: Cell::default(),
            node,
        }
    }

    /// A script or transaction has ended, or is suspended.
    #[inline]
    pub(super) fn end_atomic(&self, flow: Flow) {
        self.in_use.borrow_mut().clear();
        if flow != Flow::Retry {
            self.memory.end_request();
        }
    }

    /// The routes by the newest topology.
    pub(crate) fn routes(&self) -> Rc<Routes> {
        let view = self.node.cluster.as_ref().expect("only a cluster forwards").borrow_view();
        let mut routes = self.routes.borrow_mut();
        routes.take_if(|routes| !Arc::ptr_eq(&routes.topology, &view.topology));
        Rc::clone(
            routes.get_or_insert_with(|| {
                Rc::new(Routes::new(Arc::clone(&view.topology), view.me, view.raft_id()))
            }),
        )
    }

    /// The fingerprint of this node's slots, if it is a primary and has opened all their gates.
    pub(crate) fn served_slots(&self) -> Option<u64> {
        let engine = &self.node.engine;
        if engine.is_passive() { None } else { self.routes().served(|slot| engine.serves(slot)) }
    }
}

impl Memory for Thread {
    fn reserve(&self, bytes: usize, purpose: Purpose) -> Result<(), usize> {
        let memory = &self.memory;
        let result = match purpose {
            // The append log makes another copy.
            Purpose::Result if self.node.effects.disk.is_logging() => {
                memory.reserve(bytes.saturating_add(bytes / 8 * 5), OnShortage::Retry)
            }
            Purpose::Result | Purpose::ReadReply => memory.reserve(bytes, OnShortage::Retry),
            Purpose::WriteReply => memory.reserve(bytes, OnShortage::Overdraw),
            Purpose::AtomicReply => memory.reserve(bytes, OnShortage::Evict),
            Purpose::NodeReply => memory
                .reserve(bytes, OnShortage::Retry)
                .or_else(|_| memory.reserve(bytes, headroom::SHORT_WAIT)),
        };
        result.map_err(|shortage| shortage.needed)
    }

    fn announce(&self, most: usize, exact: &dyn Fn() -> usize) -> Result<(), usize> {
        // A reply's buffer has up to a quarter to spare.
        let padded = |bytes: usize| bytes + bytes / 4;
        if padded(most) <= BUDGET.unreserved() as usize {
            return Ok(());
        }
        let bytes = padded(exact());
        if bytes < headroom::LARGE {
            return Ok(());
        }
        self.memory.request().announce(bytes, &mut ThisThread::default()).map_err(|shortage| shortage.needed)
    }

    fn note_listed(&self, key: &[u8]) {
        if let Some(listed) = &mut *self.listed.borrow_mut() {
            listed.add(&self.node.engine, key);
        }
    }
}

/// How many bytes are read at once.
pub(crate) const READ_LEN: usize = 64 * 1024;

/// The same while memory is short.
pub(crate) const SHORT_READ: usize = 4096;

/// Replies beyond this are written before more requests of the batch run.
pub(crate) const REPLIES_MAX: usize = 256 * 1024;

/// Where a thread looks for keys to evict.
#[derive(Default)]
pub(super) struct Charts {
    pub(super) all: Chart,
    pub(super) databases: BTreeMap<usize, Chart>,
    pub(super) retry_at: BTreeMap<usize, u64>,
    /// For eviction in the middle of a request: where its effects go, and the keys that it spares.
    pub(super) beside: Option<(Rc<Tap>, Arc<KeysInUse>)>,
}

/// What a thread lends the engine with every batch.
pub(crate) struct EngineSide {
    pub(crate) stats: Stats,
    pub(crate) rng: Rng,
    /// Whether keys are used without a trace by the client of this batch.
    pub(crate) no_touch: bool,
    /// What TIME answers within the running script or transaction.
    pub(super) frozen_time: Duration,
    /// When a script last checked whether it must pause or end.
    pub(super) polled_time: Duration,
    /// Whether keys are there until they are deleted: the commands are those of the server that is followed.
    pub(crate) sees_expired: bool,
    /// The settings of the last batch.
    pub(crate) settings: Arc<Settings>,
    /// The last change of the topology that a batch has seen.
    pub(super) topology_change: LogIndex,
    /// The data clock of the last batch.
    pub(super) clock: Offsets,
    /// What the replies of the last batch rest on.
    pub(crate) ledger: Ledger,
    /// Where the thread looks for keys to evict.
    pub(super) charts: Charts,
    /// The buffer of the requests that run, if the store may keep it.
    pub(super) request: Option<SharedRequest>,
    /// What belongs into the replies of the last batch and was not copied there.
    pub(crate) attachments: Attachments,
}

impl EngineSide {
    pub(super) fn new(seed: u64, config: &Config) -> Self {
        let (stats, ledger, charts) = Default::default();
        Self {
            stats,
            rng: Rng::new(seed),
            no_touch: false,
            frozen_time: Duration::ZERO,
            polled_time: Duration::ZERO,
            sees_expired: false,
            settings: Arc::clone(&config.settings()),
            topology_change: LogIndex(0),
            clock: Offsets::default(),
            ledger,
            charts,
            request: None,
            attachments: Attachments::default(),
        }
    }

    /// Takes over the settings and the shard's time as they are now.
    #[inline]
    pub(crate) fn refresh(&mut self, node: &Node) {
        self.refresh_settings(node);
        self.clock = node.effects.clock.offsets();
    }

    #[inline]
    pub(super) fn refresh_settings(&mut self, node: &Node) {
        let settings = node.config.settings();
        if !Arc::ptr_eq(&self.settings, &settings) {
            self.settings = Arc::clone(&settings);
        }
    }

    /// The surroundings of commands that run now, by the steady clock.
    #[inline]
    pub(crate) fn context<'a>(&'a mut self, thread: &'a Thread, now: Timestamp) -> Context<'a> {
        self.context_with(thread, &thread.tap, now)
    }

    #[inline]
    pub(super) fn context_with<'a>(
        &'a mut self,
        thread: &'a Thread,
        tap: &'a Tap,
        now: Timestamp,
    ) -> Context<'a> {
        let (no_touch, sees_expired) = (self.no_touch, self.sees_expired);
        let mut cx = self
            .clock
            .context(now, tap, &mut self.stats, &mut self.rng)
            .with_notices(&*thread.node.pubsub, self.settings.notice_classes);
        cx.memory = thread;
        cx.request = self.request.as_ref();
        if thread.node.effects.is_recorded() {
            cx.report_reads(true);
            let logged = thread.node.effects.log.event_classes();
            if !logged.is_empty() {
                cx.log_events(logged);
            }
        }
        cx.no_touch = no_touch;
        cx.sees_expired = sees_expired;
        cx
    }
}

/// A thread's buffers, shared by its connections.
pub(crate) struct Scratch {
    /// What was just read.
    pub(crate) input: Vec<u8>,
    /// The replies of the batch.
    pub(crate) replies: Vec<u8>,
    /// The requests being run.
    pub(crate) window: Window,
    /// Requests that were read and run in a moment.
    pub(crate) intake: Intake,
    pub(crate) engine: EngineSide,
}

impl Scratch {
    /// Prepares for a batch while writes wait for memory. Returns how much to read, since that may have to be kept.
    #[cold]
    pub(crate) fn economize(&mut self) -> usize {
        // A long reply asks for memory only if the buffer has to grow.
        if BUDGET.limits_replies() {
            self.replies.shrink_to(2 * SHORT_REPLY);
        }
        SHORT_READ
    }

    fn new(seed: u64, config: &Config) -> Self {
        Self {
            engine: EngineSide::new(seed, config),
            input: vec![0; READ_LEN],
            replies: Vec::with_capacity(READ_LEN),
            window: Window::default(),
            intake: Intake::default(),
        }
    }
}
