//! The primary's stream: commands that are applied in their order, and counted.
//!
//! Position is counted in bytes. What was applied is told to the primary each second and when it asks; after a break the
//! stream goes on behind it. A transaction counts when it is whole: of one that was cut off nothing was done, and all of it
//! comes again.
//!
//! What was selected stays selected over a break: the primary does not say it again.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::time::Duration;

use nuthatch_engine::JsonDialect;
use nuthatch_engine::libraries::{Conflicts, Edit};
use nuthatch_proto::resp::Decoder;
use nuthatch_proto::slot::Slot;
use nuthatch_storage::Ticket;

use super::handshake::Position;
use super::pulse::{Beat, Pulse};
use super::wire::{Broken, Wire};
use super::{Resigned, slots_of};
use crate::cluster::metadata::propose::ProposeError;
use crate::dispatch::applied::Stuck;
use crate::dispatch::thread::{READ_LEN, Thread};
use crate::dispatch::{Batch, Window};
use crate::effects::Effects;
use crate::ops::libraries::{self, EditError};
use crate::ops::{import, indexes};
use crate::state::Node;
use crate::state::role::Phase;
use crate::state::role::left_out::{Idle, Untaken};
use crate::state::session::Session;
use crate::sys::memory::BUDGET;
use crate::sys::{clock, headroom};
use crate::telemetry::log;
use crate::transport::outgoing;

/// Why the stream is over.
#[derive(Debug, thiserror::Error)]
pub(super) enum Over {
    /// The connection.
    #[error(transparent)]
    Broken(#[from] Broken),
    /// What it brings.
    #[error(transparent)]
    Stuck(#[from] Stuck),
    /// A command that does not end.
    #[error("the primary sent a command longer than client-query-buffer-limit")]
    TooLong,
    /// The node has other slots than when it took all data over.
    #[error("this node's slots changed")]
    OtherSlots,
    /// The cluster does not take the primary's function libraries.
    #[error("cannot import the function libraries: {0}")]
    Libraries(EditError),
    /// The cluster has not taken the primary's search indexes.
    #[error("cannot import the search indexes: {0}")]
    Indexes(ProposeError),
    /// No shard takes some of the source's keys.
    #[error(transparent)]
    LeftOut(#[from] Untaken),
    /// It takes nothing in any more.
    #[error(transparent)]
    Resigned(#[from] Resigned),
}

/// Where the stream is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) position: Position,
    /// The database that is selected.
    pub(super) db: usize,
    pub(super) dialect: JsonDialect,
    /// The slots whose keys are taken.
    pub(super) slots: Vec<Slot>,
    /// Edits of the libraries before `position` that the cluster has yet to commit.
    pub(super) edits: VecDeque<Edit>,
}

/// Has the cluster commit the pending edits of the libraries.
pub(super) fn propose_edits(node: &Node, wire: &mut Wire<'_>, place: &mut Place) -> Result<(), Over> {
    while let Some((cluster, edit)) = node.cluster.as_ref().zip(place.edits.front()) {
        let may_skip = node.config.settings().replication.skip_unsupported;
        match wire.finish(libraries::propose(node, cluster, edit, Conflicts::Overwrite))? {
            Ok(()) => {}
            Err(error) if may_skip && !matches!(error, EditError::Undecided(_)) => {
                tracing::warn!(
                    reason = log::user_data(&error),
                    "Skipped function libraries from the primary"
                );
                node.role.standing().passed_over += 1;
            }
            Err(error) => return Err(Over::Libraries(error)),
        }
        place.edits.pop_front();
    }
    Ok(())
}

/// The same for the search indexes.
pub(super) fn propose_indexes(node: &Node, wire: &mut Wire<'_>) -> Result<(), Over> {
    let Some(cluster) = node.cluster.as_ref().filter(|_| !node.role.index_edits.lock().is_empty()) else {
        return Ok(());
    };
    wire.finish(indexes::import::commit(node, cluster))?.map_err(Over::Indexes)
}

/// Follows the stream until that ends; `place` says where it is.
pub(super) fn follow(thread: &Thread, wire: &mut Wire<'_>, place: &mut Place) -> Result<(), Over> {
    let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
    let stream = wire.connection.stream.socket();
    let (addr, laddr) = (stream.peer_addr().unwrap_or(nowhere), stream.local_addr().unwrap_or(nowhere));
    let client = thread.node.clients.register(addr, laddr, stream.as_raw_fd(), clock::now());
    client.set_primary();
    thread.node.role.arrivals.set_socket(stream.as_fd().try_clone_to_owned().ok().map(Into::into));
    thread.tap.set_link();
    let mut session = Session::internal(Arc::clone(&client));
    session.db = place.db;
    let mut reading = Reading {
        thread,
        wire,
        place,
        session,
        decoder: Decoder::default(),
        window: Window::default(),
        open: Open::default(),
        unsynced: None,
        synced: 0,
        acknowledged: 0,
    };
    let over = reading.run();
    thread.node.role.arrivals.set_socket(None);
    reading.session.end(&thread.node.engine);
    thread.node.clients.remove(client.id);
    over
}

/// The primary keeps unacknowledged bytes in place of data, so no more than these wait for the next heartbeat.
const ACK_EVERY: u64 = 1 << 20;

/// The part of a transaction that has arrived.
#[derive(Default)]
struct Open {
    len: u64,
    /// Kept only while the stream is relayed.
    bytes: Vec<u8>,
}

impl Open {
    /// Counts and relays a command. `db` is `None` within a transaction.
    fn consume(&mut self, effects: &Effects, place: &mut Place, bytes: &[u8], db: Option<usize>) {
        if bytes.is_empty() {
            return;
        }
        // Decoding has changed the bytes of an inline command.
        let is_inline = bytes.trim_ascii_start().first().is_some_and(|&first| first != b'*');
        let is_buffered = effects.feed.is_relaying() && (db.is_none() || self.len > 0);
        let needed = self.bytes.len() + bytes.len();
        let _reserved = headroom::scope();
        if is_inline
            || (is_buffered
                && needed > self.bytes.capacity()
                && headroom::reserve_for_primary(2 * needed).is_err())
        {
            effects.feed.stop_relaying();
        } else if is_buffered {
            self.bytes.extend_from_slice(bytes);
        }
        self.len += bytes.len() as u64;
        if let Some(db) = db {
            effects.feed.relay(if is_buffered { &self.bytes } else { bytes }, db);
            place.position.offset += std::mem::take(&mut self.len);
            place.db = db;
            self.bytes.clear();
            self.bytes.shrink_to(READ_LEN);
        }
    }
}

struct Reading<'t, 'w, 'r> {
    thread: &'t Thread,
    wire: &'w mut Wire<'r>,
    place: &'w mut Place,
    session: Session,
    decoder: Decoder,
    window: Window,
    open: Open,
    /// An offset of the stream that is on its way to the disk, and the last one that has arrived there.
    unsynced: Option<(Ticket, u64)>,
    synced: u64,
    acknowledged: u64,
}

impl Reading<'_, '_, '_> {
    fn run(&mut self) -> Result<(), Over> {
        let mut pulse = Pulse::new(clock::monotonic());
        // The primary counts us in when it first hears of us.
        self.acknowledge(&mut pulse)?;
        loop {
            if self.session.client.is_killed() {
                return Err(Broken::Killed.into());
            }
            crate::sys::allocator::collect();
            headroom::pause_applying();
            super::await_replicas(&self.thread.node);
            self.apply(&mut pulse)?;
            let patience = self.patience();
            match pulse.beat(clock::monotonic(), patience) {
                Beat::Gone => return Err(Broken::Silent(patience).into()),
                Beat::Speak => {
                    if self.thread.node.in_cluster() && slots_of(&self.thread.node.engine) != self.place.slots
                    {
                        return Err(Over::OtherSlots);
                    }
                    self.acknowledge(&mut pulse)?;
                }
                Beat::Wait(pause) => {
                    if self.wire.fill_tracked(pause, &self.thread.node.role.arrivals)? {
                        self.session.client.set_active(clock::now());
                        pulse.heard(clock::monotonic());
                    }
                }
            }
        }
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(self.thread.node.config.settings().replication.timeout)
    }

    fn acknowledge(&mut self, pulse: &mut Pulse) -> Result<(), Over> {
        import::check_left_out(&self.thread.node, Idle::MayBegin)?;
        self.acknowledged = self.place.position.offset;
        let offset = self.acknowledged.to_string();
        let synced = self.synced_offset().map(|synced| synced.to_string());
        let demand = BUDGET.demand_for_primary().to_string();
        let mut words = vec!["REPLCONF", "ACK", &offset];
        if let Some(synced) = &synced {
            words.extend(["FACK", synced]);
        }
        // Redis and earlier releases ignore further pairs.
        if demand != "0" && !self.thread.node.in_cluster() {
            words.extend(["MEMORY", &demand]);
        }
        self.wire.send(&outgoing::request(&words), self.patience())?;
        pulse.spoke(clock::monotonic());
        Ok(())
    }

    /// How much of the stream the append log has synced, for WAITAOF on the primary.
    fn synced_offset(&mut self) -> Option<u64> {
        let log = &self.thread.node.effects.disk.log;
        log.synced_offset()?;
        let latest = (log.ticket(), self.place.position.offset);
        let mut candidates = [latest].into_iter().chain(self.unsynced);
        if let Some((_, offset)) = candidates.find(|(ticket, _)| log.is_synced(*ticket)) {
            (self.synced, self.unsynced) = (offset, None);
        }
        self.unsynced.get_or_insert(latest);
        Some(self.synced)
    }

    /// Runs what is there.
    fn apply(&mut self, pulse: &mut Pulse) -> Result<(), Over> {
        if self.wire.connection.unused().is_empty() {
            return Ok(());
        }
        let Self { thread, wire, place, session, decoder, window, open, .. } = self;
        let known_only = thread.node.config.settings().replication.skip_unsupported;
        let (buffer, from) = wire.connection.unused_mut();
        let mut start = from;
        let applied = {
            let mut scratch = thread.scratch.borrow_mut();
            let mut batch = Batch::of_primary(thread, session, &mut scratch.engine);
            Resigned::check(&thread.node.engine)?;
            thread.node.engine.set_source_dialect(place.dialect);
            let effects = &thread.node.effects;
            let applied = batch.apply(decoder, buffer, &mut start, window, known_only, |bytes, db| {
                open.consume(effects, place, bytes, db)
            });
            // A part of the failed command or transaction may have been applied.
            applied.inspect_err(|_| effects.feed.stop_relaying())?
        };
        wire.connection.consume(start - from);
        place.edits.extend(applied.edits);
        // Before the offset shows, because an operator then stops the import.
        propose_indexes(&thread.node, wire)?;
        let left = wire.connection.unused().len() as u64;
        thread.node.role.note(Phase::Connected, |standing| {
            standing.heard = Some(clock::now());
            standing.applied = place.position.offset;
            standing.read = place.position.offset + open.len + left;
            standing.passed_over += applied.passed_over;
        });
        propose_edits(&thread.node, wire, place)?;
        if left > thread.node.config.settings().query_buffer_limit {
            return Err(Over::TooLong);
        }
        if applied.asked || self.place.position.offset.abs_diff(self.acknowledged) >= ACK_EVERY {
            self.acknowledge(pulse)?;
        }
        Ok(())
    }
}
