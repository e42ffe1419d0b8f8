//! The link to the server that this node follows (`REPLICAOF`): a thread that introduces itself as a replica of Redis does,
//! takes over all data, and applies the stream of commands that comes after it.
//!
//! It does what the newest order of [`Role`](crate::state::role::Role) says, and nothing else of the node's: no connection of a client
//! lives here. A link that breaks is made again after a pause that grows, and goes on where it was if the primary still has
//! what came since; otherwise all data comes anew. What this server has not (modules' data), and a
//! command that fails here, end the link for good: going on would leave out something that nobody notices. With
//! `replica-skip-unsupported` such things are passed over and counted.
//!
//! In a cluster each node may take the keys of its own slots so (`CLUSTER IMPORT`). If its slots change meanwhile, all begins
//! anew: of a slot that it was given it has none of the keys. A node that is no primary any more takes nothing in
//! ([`Resigned`]): its data is a copy of another one's.
//!
//! The parts: [`handshake`], [`framing`] and [`pulse`] decide and touch no socket; [`wire`] is the socket, [`transfer`] takes
//! all data over, [`stream`] follows the stream.

mod framing;
mod handshake;
mod pulse;
mod source_slots;
mod staging;
mod stream;
mod transfer;
mod wire;

use std::cell::OnceCell;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nuthatch_engine::ForeignIndexes;
use nuthatch_engine::libraries::{Edit, Policy};
use nuthatch_engine::{Engine, JsonDialect, LoadError, Wanted};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::time::sleep;

use self::handshake::{Handshake, Heard, Introduction, Position, Unwilling};
use self::stream::{Over, Place};
use self::transfer::Failed;
use self::wire::{Broken, Duty, Wire};
use crate::cluster::metadata::propose::ProposeError;
use crate::dispatch::applied::Stuck;
use crate::dispatch::thread::Thread;
use crate::effects::feed::backlog;
use crate::effects::feed::time::split_time;
use crate::ops::libraries::EditError;
use crate::ops::{failover, import, indexes};
use crate::state::Node;
use crate::state::failover::Stage;
use crate::state::role::left_out::LeftOut;
use crate::state::role::{Order, Phase, Primary, Standing, Transfer, Wish};
use crate::storage::load::{SKIP_INDEXES, SKIPPED_INDEXES};
use crate::sys::clock;
use crate::sys::data_clock::Offsets;
use crate::telemetry::log;

/// The pause before the next attempt: at first, and at most.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The same after a failed snapshot transfer, since every attempt makes the primary fork.
const RESYNC_PAUSE_MIN: Duration = Duration::from_secs(2);
const RESYNC_PAUSE_MAX: Duration = Duration::from_secs(60);

/// How long the primary may take to accept a connection.
const CONNECT_LIMIT: Duration = Duration::from_secs(10);

/// The node has become a copy of another node's data.
#[derive(Debug, thiserror::Error)]
#[error("this node is not the primary of its shard")]
struct Resigned;

impl Resigned {
    /// To be asked while this thread has its turn, or others stand still.
    fn check(engine: &Engine) -> Result<(), Self> {
        if engine.is_passive() { Err(Self) } else { Ok(()) }
    }
}

/// How an attempt ended.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error(transparent)]
    Broken(#[from] Broken),
    #[error(transparent)]
    Unwilling(#[from] Unwilling),
    #[error(transparent)]
    Failed(#[from] Failed),
    #[error(transparent)]
    Over(#[from] Over),
    #[error(transparent)]
    Resigned(#[from] Resigned),
    #[error("the primary offered a partial resync that was not requested")]
    NoPlace,
    #[error(
        "the source has restarted, was replaced or has dropped its backlog, and may lack keys that this shard has; keep them with \
         REPLICAOF NO ONE, or replace them with REPLICAOF host port"
    )]
    OtherHistory,
    #[error("cannot take the primary's snapshot: {0}; {SKIP_INDEXES}")]
    ForeignIndexes(ForeignIndexes),
}

/// An import obeys the write limit, as clients do.
fn await_replicas(node: &Node) {
    let Some(cluster) = &node.cluster else { return };
    let reign = &cluster.replication().reign;
    while reign.pacing.is_over_limit(node.effects.log.tip()) && !node.is_ending() {
        reign.hurry();
        thread::sleep(Duration::from_millis(1));
    }
}

/// The slots whose keys this node takes: all of them but in a cluster.
fn slots_of(engine: &Engine) -> Vec<Slot> {
    Slot::all().filter(|&slot| engine.serves(slot)).collect()
}

/// What is to follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    /// Another order is.
    Order,
    /// It may go better next time.
    Again,
    /// It will not until something changes.
    Halt,
}

impl Ended {
    fn clamp_pause(&self, pause: Duration) -> Duration {
        if matches!(self, Self::Failed(_)) {
            pause.clamp(RESYNC_PAUSE_MIN, RESYNC_PAUSE_MAX)
        } else {
            pause.min(PAUSE_MAX)
        }
    }

    fn next(&self) -> Next {
        match self {
            Self::Broken(broken)
            | Self::Failed(Failed::Broken(broken))
            | Self::Over(Over::Broken(broken)) => {
                if matches!(broken, Broken::Overruled) {
                    Next::Order
                } else {
                    Next::Again
                }
            }
            Self::OtherHistory | Self::Unwilling(Unwilling::MissingSlot(_)) => Next::Halt,
            Self::Unwilling(_)
            | Self::Resigned(_)
            | Self::NoPlace
            | Self::Failed(
                Failed::NoData(_) | Failed::Staging(_) | Failed::Resigned(_) | Failed::Undecided(_),
            ) => Next::Again,
            Self::Failed(Failed::Data(error)) => match error {
                LoadError::Unknown { .. } | LoadError::TooNew(_) | LoadError::NoDatabase(_) => Next::Halt,
                LoadError::Unreadable(_)
                | LoadError::NotRdb
                | LoadError::CutOff(_)
                | LoadError::Damaged { .. }
                | LoadError::Checksum => Next::Again,
            },
            Self::ForeignIndexes(_)
            | Self::Over(Over::LeftOut(_) | Over::Indexes(ProposeError::Rejected(_))) => Next::Halt,
            Self::Over(Over::Libraries(EditError::Undecided(_)) | Over::Indexes(_)) => Next::Again,
            Self::Over(Over::Stuck(Stuck::Command(_)) | Over::TooLong | Over::Libraries(_)) => Next::Halt,
            Self::Over(Over::Stuck(Stuck::Form(_)) | Over::OtherSlots | Over::Resigned(_)) => Next::Again,
        }
    }
}

/// Starts the thread. It ends when that is ordered.
pub(crate) fn start(node: Arc<Node>) -> io::Result<JoinHandle<()>> {
    let runtime =
        Builder::new_current_thread().on_thread_park(crate::sys::allocator::collect).enable_all().build()?;
    let seed = clock::seed()?;
    thread::Builder::new().name("replica-link".to_owned()).spawn(move || {
        let orders = node.role.orders();
        let mut link = Link { node, runtime, orders, seed, thread: OnceCell::new(), place: None };
        link.serve();
        // A name that is being looked up is not waited for.
        link.runtime.shutdown_background();
    })
}

struct Link {
    node: Arc<Node>,
    runtime: Runtime,
    orders: watch::Receiver<Order>,
    seed: u64,
    /// What commands run on, from the first order on.
    thread: OnceCell<Thread>,
    /// Where in the stream it is; none if the data is not that of a stream.
    place: Option<Place>,
}

impl Link {
    fn serve(&mut self) {
        loop {
            let Order { number, wish } = self.orders.borrow_and_update().clone();
            match wish {
                Wish::End => return,
                Wish::Rest => self.rest(),
                Wish::Discard => {
                    self.place = None;
                    let (node, seed) = (&self.node, self.seed);
                    transfer::discard(self.thread.get_or_init(|| Thread::new(Arc::clone(node), seed)));
                    self.rest();
                }
                Wish::Follow(primary) => {
                    self.node.role.settle(number);
                    self.demote();
                    self.follow(number, &primary);
                }
            }
            self.node.role.settle(number);
            let (runtime, orders) = (&self.runtime, &mut self.orders);
            // The node, which has the other end, is held by this thread.
            let _ = runtime.block_on(orders.wait_for(|order| order.number != number));
        }
    }

    /// Follows nobody: the data is our own from here on.
    fn rest(&mut self) {
        let role = &self.node.role;
        if !role.is_replica() {
            return;
        }
        let offset = self.place.take().map_or(0, |place| place.position.offset);
        self.node.engine.stand_still(|| {
            self.node.effects.feed.promote(&self.node.engine, offset);
            role.promote();
        });
        tracing::info!("MASTER MODE enabled: this node now accepts writes");
    }

    /// Ends a standalone node's own stream. A new primary is asked to continue only data that is exactly that of a position.
    fn demote(&mut self) {
        let Node { engine, effects, role, config, cluster: None, .. } = &*self.node else { return };
        effects.feed.resize_backlog(config.settings().replication.backlog);
        let position = engine.stand_still(|| {
            effects.feed.demote(engine, effects.stream_position());
            effects.stream_position()
        });
        self.place = position.map(|backlog::Position { replid, offset, db, dialect }| {
            role.primary_replid().clone_from(&replid);
            role.note(Phase::Waiting, |standing| (standing.read, standing.applied) = (offset, offset));
            Place {
                position: Position { replid, offset },
                db,
                dialect,
                slots: slots_of(engine),
                edits: Default::default(),
            }
        });
    }

    /// Follows a server until there is another order, or what comes cannot be taken over.
    fn follow(&mut self, number: u64, primary: &Primary) {
        let mut pause = PAUSE_MIN;
        loop {
            let mut duty = Duty::new(&self.orders, number);
            if duty.is_over() {
                return;
            }
            let applied = self.node.role.standing().applied;
            let Err(ended) = self.attempt(number, primary) else { return };
            let next = ended.next();
            self.tell(next, &ended);
            if next != Next::Again {
                return;
            }
            // It came further than the attempt before.
            if self.node.role.standing().applied != applied {
                pause = PAUSE_MIN;
            }
            pause = ended.clamp_pause(pause);
            if duty.during(&self.runtime, async { sleep(pause).await }).is_err() {
                return;
            }
            pause *= 2;
        }
    }

    /// Notes and logs how an attempt ended.
    fn tell(&self, next: Next, ended: &Ended) {
        let phase = if next == Next::Halt { Phase::Halted } else { Phase::Waiting };
        let trouble = (next != Next::Order).then(|| ended.to_string());
        let may_name_key = matches!(
            ended,
            Ended::Failed(Failed::Data(LoadError::Unknown { .. } | LoadError::Damaged { .. }))
                | Ended::Over(Over::Stuck(Stuck::Command(_)) | Over::Libraries(_))
        );
        let reason = if may_name_key { log::user_data(ended) } else { ended.to_string() };
        match next {
            Next::Order => {}
            Next::Again => tracing::warn!(%reason, "The link to the primary is down; reconnecting"),
            Next::Halt
                if matches!(
                    ended,
                    Ended::OtherHistory | Ended::Unwilling(_) | Ended::Over(Over::LeftOut(_))
                ) =>
            {
                tracing::error!(%reason, "The import stopped")
            }
            Next::Halt => tracing::error!(
                %reason,
                "Replication stopped, and INFO replication has the reason. Run REPLICAOF to retry; replica-skip-unsupported \
                 skips unsupported data and commands"
            ),
        }
        self.node.role.note(phase, |standing: &mut Standing| {
            if standing.heard.is_some() {
                standing.earlier_attempts = standing.attempts;
            }
            standing.down_since.get_or_insert(clock::now());
            (standing.heard, standing.trouble) = (None, trouble);
        });
    }

    /// Connects, takes over what is missing, and follows the stream until that ends.
    fn attempt(&mut self, number: u64, primary: &Primary) -> Result<(), Ended> {
        let node = Arc::clone(&self.node);
        Resigned::check(&node.engine)?;
        node.role.note(Phase::Connecting, |standing| standing.attempts += 1);
        tracing::info!(host = %primary.host, port = primary.port, "Connecting to the primary");
        let duty = Duty::new(&self.orders, number);
        let mut wire = Wire::connect(
            &self.runtime,
            duty,
            primary,
            node.tls.replication_connector().as_ref(),
            CONNECT_LIMIT,
        )?;
        let seed = self.seed;
        let thread = self.thread.get_or_init(|| Thread::new(Arc::clone(&node), seed));
        node.role.note(Phase::Handshake, |_| {});
        let stage = node.failover.stage().clone();
        let failover = if let Stage::Handshake { replid } = stage {
            self.place.take_if(|place| place.position.replid != replid);
            Some(replid)
        } else {
            None
        };
        let heard = introduce(&node, &mut wire, self.place.as_ref(), failover);
        match &heard {
            Ok(_) => failover::complete(&node),
            Err(Ended::Unwilling(refusal)) => _ = failover::abort(&node, &refusal.to_string()),
            // The replica may have taken over, so only the operator may abort.
            Err(_) => {}
        }
        let ((heard, time), data_clock) = (heard?, &node.effects.clock);
        match heard {
            Heard::Rest(replid) => {
                let place = self.place.as_mut().ok_or(Ended::NoPlace)?;
                if let Some(replid) = replid {
                    // Another server has taken over from a Nuthatch, and no snapshot tells its version.
                    if time.is_none() && !node.in_cluster() && place.dialect == JsonDialect::Original {
                        place.dialect = JsonDialect::Redis8;
                    }
                    node.effects.feed.continue_as(&replid, place.dialect);
                    place.position.replid = replid;
                }
                match time {
                    // Keeps the old times in the backlog from setting the clock back.
                    Some(Timestamp(0)) => data_clock.synchronize(data_clock.now()),
                    Some(time) => data_clock.synchronize((-data_clock.wall_offset()).apply(time)),
                    None => {}
                }
                tracing::info!(offset = place.position.offset + 1, "Partial resync from primary");
            }
            Heard::Everything(position) => {
                let is_behind =
                    self.place.as_ref().is_some_and(|place| position.offset < place.position.offset);
                if import::held_replid(&node).is_some_and(|held| held != position.replid || is_behind) {
                    wire.finish(node.effects.disk.loaded())?;
                    if staging::has_keys(&node.engine) {
                        return Err(Ended::OtherHistory);
                    }
                }
                // Until all of it is here the data is that of no stream.
                self.place = None;
                data_clock.set_has_primary_time(true);
                self.place = Some(resynchronize(thread, &mut wire, position, data_clock.offsets_of(time))?);
            }
            Heard::Nothing | Heard::Say(_) => return Err(Ended::NoPlace),
        }
        data_clock.set_has_primary_time(time.is_some() || node.in_cluster());
        let Some(place) = &mut self.place else { return Ok(()) };
        stream::propose_indexes(&node, &mut wire)?;
        stream::propose_edits(&node, &mut wire, place)?;
        if let Some(cluster) = &node.cluster {
            wire.finish(import::set_replid(cluster, &place.position.replid))?.map_err(Failed::from)?;
        }
        node.role.primary_replid().clone_from(&place.position.replid);
        let offset = place.position.offset;
        node.role.note(Phase::Connected, |standing| {
            (standing.read, standing.applied, standing.heard) = (offset, offset, Some(clock::now()));
            standing.up_since = clock::now();
            standing.downtime +=
                standing.down_since.map_or(0, |since| standing.up_since.0.saturating_sub(since.0));
            (standing.down_since, standing.trouble) = (None, None);
        });
        let over = stream::follow(thread, &mut wire, place);
        if matches!(over, Err(Over::OtherSlots | Over::Stuck(_) | Over::LeftOut(_))) {
            self.place = None;
        }
        Ok(over?)
    }
}

/// Introduces this node as a replica that is at `place`; what the primary decides, and its time.
fn introduce(
    node: &Node,
    wire: &mut Wire<'_>,
    place: Option<&Place>,
    failover: Option<String>,
) -> Result<(Heard, Option<Timestamp>), Ended> {
    let settings = Arc::clone(&node.config.settings());
    let replication = &settings.replication;
    let introduction = Introduction {
        user: replication.user.clone(),
        password: replication.password.clone(),
        // The source's Sentinels must not find a cluster node: they would promote it, or make it import again.
        port: if replication.announce_port == 0 && !node.in_cluster() {
            settings.client_port(settings.tls.replication)
        } else {
            replication.announce_port
        },
        address: replication.announce_ip.clone(),
        position: place.map(|place| place.position.clone()),
        failover,
        follows_clock: !node.in_cluster(),
        slots: if node.in_cluster() { slots_of(&node.engine) } else { Vec::new() },
    };
    let patience = Duration::from_secs(replication.timeout);
    let (mut handshake, first) = Handshake::begin(&introduction);
    wire.send(&first, patience)?;
    loop {
        let line = wire.line(patience)?;
        let (line, time) = split_time(&line);
        match handshake.hear(line)? {
            Heard::Nothing => {}
            Heard::Say(request) => wire.send(&request, patience)?,
            heard @ (Heard::Everything(_) | Heard::Rest(_)) => {
                return Ok((heard, time.filter(|_| introduction.follows_clock)));
            }
        }
    }
}

/// Takes over all data, after which the stream is at that position.
fn resynchronize(
    thread: &Thread,
    wire: &mut Wire<'_>,
    position: Position,
    time: Offsets,
) -> Result<Place, Ended> {
    let node = &thread.node;
    tracing::info!(replid = %position.replid, offset = position.offset, "Full resync from primary");
    let transfer = Transfer { total: None, read: 0, heard: Timestamp(clock::now().0) };
    node.role.note(Phase::Transfer, |standing| standing.transfer = transfer);
    let known_only = node.config.settings().replication.skip_unsupported;
    let (began, slots) = (clock::monotonic(), slots_of(&node.engine));
    let loaded = transfer::receive(thread, wire, Wanted { expired: true, known_only }, &position, time)?;
    tracing::info!(
        keys = loaded.keys,
        skipped = loaded.passed_over,
        elapsed_ms = began.elapsed().as_millis(),
        "Loaded the primary's snapshot"
    );
    node.role.note(Phase::Transfer, |standing| standing.passed_over = loaded.passed_over);
    match indexes::import::note_snapshot(node) {
        Ok(()) => {}
        Err(error) if known_only => tracing::warn!(reason = %error, "{SKIPPED_INDEXES}"),
        Err(error) => return Err(Ended::ForeignIndexes(error)),
    }
    *node.role.left_out.lock() = LeftOut::new(loaded.other_slots);
    // Other shards may import from other servers, so a cluster keeps the libraries that this one lacks.
    let has_edit = node.in_cluster() && !loaded.libraries.is_empty();
    let edits = has_edit.then_some(Edit::Restore(loaded.libraries, Policy::Replace)).into_iter().collect();
    Ok(Place {
        position,
        db: loaded.stream_db.unwrap_or(0),
        dialect: node.engine.source_dialect(),
        slots,
        edits,
    })
}
