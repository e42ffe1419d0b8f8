//! A primary's side of a conversation with a replica: the log as it grows, and before that copies of slots if it needs them.
//!
//! What a replica is sent is one stream, and its order says what belongs together: a slot is declared copied after the records
//! that its copy includes, so the replica passes over records of slots that it does not have yet, and applies those of slots that
//! it has. So slots are copied a few at a time while clients go on ([`copier`]).
//!
//! Nothing is made ready before what was is on its way ([`queue`]). A [`Flow`] sizes the window, and slows the writers for a
//! replica that joins. The log keeps what an in-sync replica lacks. Any other that is stuck falls out of the backlog
//! (`repl-backlog-size`); then the session ends and it resyncs.
//!
//! A conversation that streams is served by any [exchange](Core::exchange). Its task sees to the rest: copies, a full socket, long
//! runs of frames, and the socket while no IO thread watches it.
//!
//! Invariants: frames are whole and in order; one conversation for each life, the newest; the memory of one is bounded by
//! the backlog and the longest record.

use std::io;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use nuthatch_cluster::replication::answer::UNKNOWN;
use nuthatch_cluster::replication::flow::{Flow, Lag};
use nuthatch_cluster::replication::message::{Ack, Session, Sync, SyncKind};
use nuthatch_cluster::topology::{ClusterVersion, Grant};
use nuthatch_engine::Classes;
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::rpc::primary_frame::Frame;
use nuthatch_proto::rpc::replica_frame::Frame as Said;
use nuthatch_proto::rpc::{CopyEnd, PrimaryFrame, ReplicaFrame, SlotsCopied};
use nuthatch_proto::slot::Slot;
use tokio::io::Interest;
use tokio::task::{AbortHandle, spawn_blocking};

use self::copier::{Batch, Copier, Part};
use self::queue::{Queue, Ready};
use super::driver::{Core, Shares, now, settle};
use super::exchange::Endpoint;
use super::lease::promised_lease_ms;
use super::timed_frame::timed_frame;
use super::wire;
use crate::effects::Effects;
use crate::effects::log::Found;
use crate::sys::clock;
use crate::sys::memory::BUDGET;
use crate::sys::workers::WORKERS;
use crate::telemetry::totals::Total;
use crate::transport::direct::{DetachedLine, Line};

pub(super) mod copier;
mod queue;

/// Less than so many bytes wait until the replica has acknowledged what it was sent before: while many clients write, what they
/// do meanwhile goes in one message, and while few do there is nothing to wait for.
const FEW: u64 = 32 * 1024;

/// About how many bytes of slots are read at a time, and which part of a second's worth at most if the rate is limited.
const BATCH: u64 = super::walker::ROUND_MAX;
const BATCHES_PER_SECOND: u64 = 16;

/// A batch with fewer bytes of slots was held up by a rate limit or a lock, and the writers get the difference.
const BATCH_SHARE: u64 = 256 * 1024;

/// How many frames are sent in a row before the thread's other tasks run, and share an acknowledgement. Each of those
/// wakes this thread, which costs as much as to send a frame.
const FRAMES_PER_TURN: u32 = 6;

/// The same for each link in an exchange, which clients or timers wait for. The link's task sends the rest.
const FRAMES_PER_EXCHANGE: u32 = 2;

/// How often one exchange reads a link. A sound replica never says so much.
const READS_MAX: usize = 256;

/// After how many milliseconds in which a replica says nothing, not even that it still takes something large, its conversation is over.
const SILENCE_MAX: u64 = 10_000;

/// How often a copy that pauses for its rate looks for more to do.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(1);

/// What it is about.
#[derive(Debug)]
enum Stage {
    /// The machine has not said how it goes on.
    Greeted,
    /// The replica is about to say which slots it wants.
    Asking,
    /// The replica empties these slots, and answers no ping meanwhile.
    Emptying(Vec<Slot>),
    /// Slots are copied. None while another thread reads some.
    Copying(Option<Box<Copier>>),
    /// The log, as it grows.
    Streaming,
}

/// A conversation with one life of a replica.
#[derive(Debug)]
pub(super) struct Conversation {
    session: Session,
    line: DetachedLine,
    endpoint: Arc<Endpoint>,
    /// How the replica gets what it lacks, until it goes on with that.
    kind: Option<SyncKind>,
    stage: Stage,
    /// How many bytes of the log it is sent that were there before it came.
    lacks: u64,
    /// Up to where it was sent the log.
    cursor: ReplicationOffset,
    /// Replies wait until the log is sent up to there.
    awaited: ReplicationOffset,
    ready: Queue,
    pub(super) flow: Flow,
    acked: ReplicationOffset,
    /// Up to where the replica's clients can read the log.
    pub(super) applied: ReplicationOffset,
    pub(super) synced: Option<ReplicationOffset>,
    heard: u64,
    /// As the replica's last acknowledgement said.
    has_readers: bool,
    event_classes: Classes,
    task: Option<AbortHandle>,
}

impl Drop for Conversation {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

/// What a conversation does when it has no frame to send.
enum Halt {
    /// What another thread reads next: the log, and about so many bytes of slots.
    Copy(Box<Copier>, u64),
    /// Nothing before something happens.
    Nothing,
    /// Nothing before the socket has room.
    Blocked,
    /// More frames, after the thread's other work.
    More,
    /// Something, in a moment.
    Soon,
    /// It is over.
    Over,
}

impl Conversation {
    /// Sends the log from there on.
    pub(super) fn stream(core: &Shares, to: Grant, session: Session, from: ReplicationOffset) {
        Self::begin(core, to, session, |conversation, end| {
            conversation.lacks = end.0.saturating_sub(from.0);
            conversation.cursor = from;
            conversation.stage = Stage::Streaming;
        });
    }

    /// Copies slots, when the replica has said which, and sends the log from there on.
    pub(super) fn serve(core: &Shares, to: Grant, session: Session) {
        Self::begin(core, to, session, |conversation, end| {
            conversation.cursor = match conversation.kind {
                Some(SyncKind::Slots { after }) => after,
                Some(SyncKind::Partial | SyncKind::Full) | None => end,
            };
            conversation.stage = Stage::Asking;
        });
    }

    fn begin(core: &Shares, to: Grant, session: Session, set: impl FnOnce(&mut Self, ReplicationOffset)) {
        let shares = core.clone();
        let core = &mut *core.borrow_mut();
        let end = core.effects.log.end();
        let Some(conversation) = core.conversations.get_mut(&to).filter(|known| known.session == session)
        else {
            return;
        };
        set(conversation, end);
        if !conversation.is_streaming() {
            core.effects.set_resyncing(true);
        }
        conversation.ready.begin_at(conversation.cursor);
        if conversation.task.is_none() {
            let task =
                tokio::task::spawn_local(converse(shares, to, session, Arc::clone(&conversation.endpoint)));
            conversation.task = Some(task.abort_handle());
        }
    }

    /// Whether it takes appends, what it holds, and when it was heard; none before it is served.
    pub(super) fn standing(&self) -> Option<(bool, ReplicationOffset, u64)> {
        match self.stage {
            Stage::Greeted => None,
            Stage::Asking | Stage::Emptying(_) | Stage::Copying(_) => Some((false, self.acked, self.heard)),
            Stage::Streaming => Some((true, self.acked, self.heard)),
        }
    }

    /// The offset from which the replica needs the log; none before it is served.
    pub(super) fn oldest_needed(&self) -> Option<ReplicationOffset> {
        match self.stage {
            Stage::Greeted => None,
            Stage::Asking | Stage::Emptying(_) | Stage::Copying(_) => Some(self.ready.sent_to()),
            Stage::Streaming => Some(self.acked.min(self.cursor)),
        }
    }

    /// How far the replica is behind a log that ends at `end`; none before its stream begins.
    pub(super) fn lag(&self, end: u64, capacity: u64) -> Option<Lag> {
        let has_slots = match self.stage {
            Stage::Greeted | Stage::Asking | Stage::Emptying(_) => return None,
            Stage::Copying(_) => false,
            // Only an acknowledgement after the last slot has an offset.
            Stage::Streaming => self.acked.0 > 0,
        };
        let needed = if has_slots { self.acked } else { self.ready.sent_to() };
        Some(Lag { end, needed: needed.0, capacity, has_slots })
    }

    pub(super) fn is_streaming(&self) -> bool {
        matches!(self.stage, Stage::Streaming)
    }

    /// Whether the replica is streaming, and was heard within so many milliseconds.
    pub(super) fn is_heard(&self, within_ms: u64) -> bool {
        self.is_streaming() && clock::lease().saturating_sub(self.heard) < within_ms
    }

    /// Whether it also has everything.
    pub(super) fn is_at_rest(&self, within_ms: u64) -> bool {
        self.is_heard(within_ms) && self.on_the_way() == 0
    }

    /// Whether the replica is to acknowledge something before it is sent more of a log that ends there.
    fn waits(&self, end: ReplicationOffset, window_max: u64) -> bool {
        let on_the_way = self.on_the_way();
        let may_gather = on_the_way > 0 && self.cursor >= self.awaited;
        self.flow.is_full(on_the_way, window_max) || (may_gather && end.0 - self.cursor.0 < FEW)
    }

    /// The replica goes on with what it was told. Greetings that waited for a cut link come all at once and are all answered: only
    /// the last of them is more than that.
    fn follow_up(&mut self, to: Grant, effects: &Effects) {
        let Some(kind) = self.kind.take() else { return };
        tracing::info!(replica = %to.node, %kind, "Starting resync of a replica");
        effects.feed.count_sync(kind == SyncKind::Partial);
        effects.feed.count_resent(self.lacks);
        if matches!(self.stage, Stage::Streaming) {
            // This ping says that the replica was heard. On a slow link, the first records would say so too late.
            self.ready.push_records(self.cursor, Bytes::new());
        }
    }

    /// How many bytes of the log the replica was sent and has not acknowledged.
    fn on_the_way(&self) -> u64 {
        self.cursor.0.saturating_sub(self.acked.0)
    }

    /// Makes a batch ready; how many bytes of slots it has.
    fn take_batch(&mut self, batch: Batch) -> u64 {
        let mut bytes = 0;
        for part in batch.parts {
            match part {
                Part::Log(records) => self.cursor = self.ready.push_records(self.cursor, records),
                Part::Records(records) => {
                    bytes += records.len();
                    self.ready.push_slot_records(records);
                }
                Part::Copied(first, last) => {
                    self.ready.push(Frame::Copied(SlotsCopied { slots: Some(wire::span_out(first, last)) }));
                }
            }
        }
        bytes as u64
    }

    /// Makes the next records ready, which end at `to` or before.
    fn append(&mut self, mut records: Bytes, to: ReplicationOffset) {
        records.truncate(usize::try_from(to.0 - self.cursor.0).unwrap_or(usize::MAX));
        self.cursor = self.ready.push_records(self.cursor, records);
    }
}

/// Does for a conversation what an exchange cannot, until it is over.
async fn converse(core: Shares, to: Grant, session: Session, endpoint: Arc<Endpoint>) {
    if let Err(error) = talk(&core, to, session, &endpoint).await {
        core.borrow_mut().end_conversation(to, &error);
    }
}

async fn talk(core: &Shares, to: Grant, session: Session, endpoint: &Endpoint) -> io::Result<()> {
    let mut stirred = core.borrow().stirred.subscribe();
    let mut socket = None;
    loop {
        settle(core);
        stirred.mark_unchanged();
        let halt = core.borrow_mut().send_and_publish(to, session);
        let is_blocked = matches!(halt, Halt::Blocked);
        let is_soon = matches!(halt, Halt::Soon);
        let has_more = matches!(halt, Halt::More);
        match halt {
            Halt::Copy(copier, budget) => {
                _ = tokio::task::spawn_local(copy(core.clone(), to, session, copier, budget))
            }
            Halt::Over => return Ok(()),
            Halt::Nothing | Halt::Blocked | Halt::More | Halt::Soon => {}
        }
        if endpoint.is_watched() && !is_blocked {
            socket = None;
        } else if socket.is_none() {
            socket = Some(endpoint.register(Interest::READABLE | Interest::WRITABLE)?);
        }
        let interest = if is_blocked { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
        tokio::select! {
            biased;
            Some(ready) = async { Some(socket.as_ref()?.ready(interest).await) } => {
                let mut ready = ready?;
                if ready.ready().is_readable() || ready.ready().is_read_closed() {
                    endpoint.set_readable();
                }
                ready.clear_ready();
            }
            () = async {}, if has_more => {}
            // It ends with this task.
            _ = stirred.changed(), if !has_more => {}
            () = endpoint.unwatched.notified() => {}
            () = async { tokio::time::sleep(PAUSE).await }, if is_soon => {}
        }
        // A socket that has ended is ready for ever, and its conversation may have been ended by this very task.
        if has_more { tokio::task::yield_now().await } else { tokio::task::coop::consume_budget().await }
    }
}

/// Reads the next batch beside the thread that replicates, which must wait for no slot's lock.
async fn copy(core: Shares, to: Grant, session: Session, mut copier: Box<Copier>, budget: u64) {
    let (engine, effects) = {
        let core = core.borrow();
        (Arc::clone(&core.engine), Arc::clone(&core.effects))
    };
    let read = spawn_blocking(move || (copier.read(&engine, &effects.log, budget), copier)).await;
    let core = &mut *core.borrow_mut();
    let Some(conversation) = core.conversations.get_mut(&to).filter(|known| known.session == session) else {
        return;
    };
    if let Ok((Ok(batch), copier)) = read {
        conversation.stage = Stage::Copying(Some(copier));
        core.pace.copied(clock::monotonic(), batch.paced, core.shared.views.rules().copy_max_rate);
        let copied = conversation.take_batch(batch);
        conversation.flow.note_unused(BATCH_SHARE.saturating_sub(copied));
        core.effects.feed.count_resent(copied);
    } else {
        tracing::warn!(replica = %to.node, "Replica fell behind repl-backlog-size during its resync");
        core.conversations.remove(&to);
    }
    core.stirred.send_replace(());
}

impl Core {
    /// A replica has greeted: what the machine says to that goes there.
    pub(super) fn greet(&mut self, with: Grant, session: Session, line: Line) {
        if self.conversations.get(&with).is_some_and(|known| known.session >= session) {
            return;
        }
        let Ok(line) = line.detach() else { return };
        let conversation = Conversation {
            session,
            endpoint: Arc::new(Endpoint::new(Arc::clone(line.socket()))),
            line,
            kind: None,
            stage: Stage::Greeted,
            lacks: 0,
            cursor: ReplicationOffset(0),
            awaited: ReplicationOffset(0),
            ready: Queue::default(),
            flow: Flow::new(now()),
            acked: ReplicationOffset(0),
            applied: ReplicationOffset(0),
            synced: None,
            heard: clock::lease(),
            has_readers: true,
            event_classes: Classes::empty(),
            task: None,
        };
        self.conversations.insert(with, conversation);
    }

    /// The replica that follows that one, for a loop that may end conversations.
    fn replica_after(&self, last: Option<Grant>) -> Option<Grant> {
        let from = last.map_or(Bound::Unbounded, Bound::Excluded);
        self.conversations.range((from, Bound::Unbounded)).next().map(|(grant, _)| *grant)
    }

    fn end_conversation(&mut self, with: Grant, error: &io::Error) {
        tracing::debug!(replica = %with.node, %error, "Replication session ended");
        self.conversations.remove(&with);
    }

    /// Has the next exchange read the links that IO threads watch, because those may be busy. Returns whether there are any.
    pub(super) fn poll_watched_links(&self) -> bool {
        let mut has_any = false;
        for conversation in self.conversations.values().filter(|known| known.endpoint.is_watched()) {
            conversation.endpoint.set_readable();
            has_any = true;
        }
        has_any
    }

    /// Tells the IO threads which links they may watch, and whether slots are being copied.
    pub(super) fn publish_links(&self) {
        self.effects.set_resyncing(!self.conversations.values().all(Conversation::is_streaming));
        let streaming =
            || self.conversations.values().filter(|known| known.is_streaming()).map(|known| &known.endpoint);
        if !streaming().map(Arc::as_ptr).eq(self.endpoints.load().iter().map(Arc::as_ptr)) {
            self.endpoints.store(Arc::new(streaming().cloned().collect()));
        }
    }

    /// Takes what the replicas have said, until the machine has outputs. Returns whether a link was read.
    pub(super) fn read_links(&mut self) -> bool {
        let mut has_read = false;
        let mut last = None;
        while let Some(from) = self.replica_after(last) {
            last = Some(from);
            let conversation = &self.conversations[&from];
            if conversation.task.is_some() && conversation.endpoint.take_readable() {
                has_read = true;
                if let Err(error) = self.read_link(from) {
                    self.end_conversation(from, &error);
                }
            }
        }
        has_read
    }

    fn read_link(&mut self, from: Grant) -> io::Result<()> {
        let mut reads_left = READS_MAX;
        loop {
            let must_stop = self.has_outputs();
            let Some(conversation) = self.conversations.get_mut(&from) else { return Ok(()) };
            if must_stop {
                conversation.endpoint.set_readable();
                return Ok(());
            }
            if let Some(said) = conversation.line.take()? {
                let session = conversation.session;
                self.hear(from, session, said)?;
            } else if reads_left == 0 {
                return Ok(());
            } else {
                reads_left = if conversation.line.fill()? { reads_left - 1 } else { 0 };
            }
        }
    }

    fn hear(&mut self, from: Grant, session: Session, said: ReplicaFrame) -> io::Result<()> {
        let unsound = |what| io::Error::new(io::ErrorKind::InvalidData, what);
        let lease_ms = promised_lease_ms(&said);
        match said.frame {
            Some(Said::Ack(ack)) => {
                let ack = wire::ack(ack).map_err(unsound)?;
                if (ack.member, ack.session) != (from, session) {
                    return Err(io::Error::other("the message names a different replica"));
                }
                if said.memory_demand > 0 {
                    BUDGET.note_replica_demand(said.memory_demand, clock::since_epoch());
                }
                self.note_ack(&ack, !said.has_no_readers, said.received, said.unapplied);
                self.note_event_classes(from, Classes::from_bits_truncate(said.event_classes));
                self.step_with(|member, out| member.step_ack(now(), ack, lease_ms, out));
            }
            Some(Said::Slots(request)) => self.want(from, session, wire::slots(&request).map_err(unsound)?),
            Some(Said::Hello(_)) | None => {
                return Err(io::Error::other("unexpected message after the handshake"));
            }
        }
        Ok(())
    }

    /// Has the log up to there go to the replicas with readers, without waiting for an acknowledgement.
    pub(super) fn send_at_once(&mut self, end: ReplicationOffset) {
        for conversation in self.conversations.values_mut().filter(|known| known.has_readers) {
            conversation.awaited = end;
        }
    }

    /// Up to where the log was written to all links that have readers and room.
    pub(super) fn sent_to_readers(&self) -> ReplicationOffset {
        let has_room = |known: &Conversation| {
            !known.line.is_blocked() && !known.flow.is_full(known.on_the_way(), self.window_max())
        };
        let links = self
            .conversations
            .values()
            .filter(|known| known.is_streaming() && known.has_readers && has_room(known));
        links.map(|known| known.ready.sent_to()).min().unwrap_or(UNKNOWN)
    }

    /// Sends what the streaming links have room for, and leaves the rest to their tasks.
    pub(super) fn send_streams(&mut self) {
        let mut last = None;
        while let Some(to) = self.replica_after(last) {
            last = Some(to);
            let conversation = &self.conversations[&to];
            if conversation.is_streaming()
                && !conversation.line.is_blocked()
                && !matches!(self.send(to, conversation.session, FRAMES_PER_EXCHANGE), Halt::Nothing)
            {
                self.stirred.send_replace(());
            }
        }
    }

    fn send_and_publish(&mut self, to: Grant, session: Session) -> Halt {
        let sent = self.sent_to_readers();
        let halt = self.send(to, session, FRAMES_PER_TURN);
        if self.sent_to_readers() != sent {
            self.publish();
        }
        halt
    }

    /// Sends up to so many frames. A conversation that is over is ended.
    fn send(&mut self, to: Grant, session: Session, frames: u32) -> Halt {
        if self.conversations.get(&to).is_none_or(|known| known.session != session) {
            return Halt::Over;
        }
        let sent = self.send_frames(to, frames);
        match &sent {
            Ok(Halt::Over) => _ = self.conversations.remove(&to),
            Ok(_) => {}
            Err(error) => self.end_conversation(to, error),
        }
        sent.unwrap_or(Halt::Over)
    }

    fn send_frames(&mut self, to: Grant, frames: u32) -> io::Result<Halt> {
        if let Some(conversation) = self.conversations.get_mut(&to).filter(|known| known.line.is_blocked()) {
            conversation.line.flush()?;
        }
        for left in (0..frames).rev() {
            if self.conversations[&to].line.is_blocked() {
                return Ok(Halt::Blocked);
            }
            let frame = match self.next(to) {
                Ok(frame) => frame,
                Err(halt) => return Ok(halt),
            };
            Total::ReplicationBytesOut.add(frame.encoded_len() as u64);
            self.note_sent(to, &frame);
            let has_more = left > 0 && matches!(frame, Frame::Append(_)) && self.continues_batch(to);
            let frame = PrimaryFrame { has_more, ..timed_frame(frame, self) };
            if let Some(conversation) = self.conversations.get_mut(&to) {
                conversation.line.send(frame)?;
            }
        }
        Ok(Halt::More)
    }

    /// Tells the machine which replicas answer, but take no records. With `appendfsync always`, they may be waiting for their disks.
    pub(super) fn note_stalled(&mut self) {
        let Some((_, member)) = &mut self.member else { return };
        for (replica, conversation) in &self.conversations {
            let is_stalled = conversation.flow.is_stalled(member.timings()) && !self.effects.disk.is_strict();
            member.set_stalled(*replica, is_stalled);
        }
    }

    /// Ends conversations with those who are gone without a word, or stand still.
    pub(super) fn miss_the_silent(&mut self) {
        let now = clock::lease();
        let timeout_ms = SILENCE_MAX.max(self.timings().lease_ms);
        self.conversations.retain(|_, known| now.saturating_sub(known.heard) < timeout_ms);
    }

    /// Ends conversations that the machine does not want.
    pub(super) fn end_if_idle(&mut self) {
        self.conversations.retain(|_, conversation| !matches!(conversation.stage, Stage::Greeted));
    }

    /// Sends how the replica gets what it lacks: the first frame of the conversation.
    pub(super) fn answer(&mut self, to: Grant, sync: &Sync) {
        let conversation = self.conversations.get_mut(&to);
        if let Some(conversation) = conversation.filter(|known| known.session == sync.session) {
            conversation.kind = Some(sync.kind);
            conversation.ready.push(Frame::Sync(wire::sync_out(sync)));
        }
    }

    /// Sends a ping, before all that waits for room.
    pub(super) fn ping(&mut self, to: Grant, session: Session) {
        let conversation = self.conversations.get_mut(&to).filter(|known| known.session == session);
        if let Some(conversation) = conversation.filter(|known| !matches!(known.stage, Stage::Greeted)) {
            conversation.ready.ping();
            self.ticks.pinged = Some(clock::monotonic().into());
            self.stirred.send_replace(());
        }
    }

    fn note_sent(&mut self, to: Grant, frame: &Frame) {
        if let Some(conversation) = self.conversations.get_mut(&to) {
            conversation.flow.note_sent(now(), wire::payload_len(frame));
        }
    }

    fn note_ack(&mut self, ack: &Ack, has_readers: bool, received: Option<u64>, unapplied: u64) {
        self.start_copier(ack.member, ack.session);
        let timings = self.timings();
        let conversation = self.conversations.get_mut(&ack.member);
        if let Some(conversation) = conversation.filter(|known| known.session == ack.session) {
            conversation.follow_up(ack.member, &self.effects);
            conversation.heard = clock::lease();
            conversation.has_readers = has_readers;
            conversation.synced = ack.offset.and(ack.synced.offset());
            conversation.acked = conversation.acked.max(ack.offset.unwrap_or_default());
            let applied = ack.offset.unwrap_or_default().0.saturating_sub(unapplied);
            conversation.applied = conversation.applied.max(ReplicationOffset(applied));
            if let Some(received) = received {
                let sent = conversation.ready.sent_to();
                let unacked = ack.offset.map_or(0, |_| sent.0.saturating_sub(conversation.acked.0));
                conversation.flow.note_received(now(), received, unacked, &timings);
                conversation.flow.note_acked(now(), sent.0 - unacked, sent.0);
            }
        }
    }

    /// Has the log carry the keyspace events that any replica publishes. Those of expiry alone have the same names when derived.
    fn note_event_classes(&mut self, of: Grant, classes: Classes) {
        if let Some(conversation) = self.conversations.get_mut(&of) {
            conversation.event_classes = classes;
        }
        let wanted: Classes = self.conversations.values().map(|known| known.event_classes).collect();
        let needs_names = wanted.intersects(Classes::NAMED_BY_COMMAND);
        let may_log = needs_names && self.shared.view().topology.version() >= ClusterVersion::V9;
        // A replica's next classes are most likely this node's own.
        let logged = (wanted | self.shared.pubsub.classes())
            & (Classes::NAMED_BY_COMMAND | Classes::EXPIRED | Classes::NEW);
        self.effects.log.set_event_classes(if may_log { logged } else { Classes::empty() });
    }

    /// The replica has said which slots it wants.
    fn want(&mut self, member: Grant, session: Session, slots: Vec<Slot>) {
        let conversation = self.conversations.get_mut(&member);
        if let Some(conversation) = conversation.filter(|known| known.session == session)
            && matches!(conversation.stage, Stage::Asking)
        {
            conversation.stage = Stage::Emptying(slots);
            // Before the first slot, however large that is: the replica takes it once more with each piece.
            self.ping(member, session);
        }
    }

    /// Begins to copy, if the replica was emptying its slots.
    fn start_copier(&mut self, member: Grant, session: Session) {
        let conversation = self.conversations.get_mut(&member);
        if let Some(conversation) = conversation.filter(|known| known.session == session)
            && let Stage::Emptying(slots) = &mut conversation.stage
        {
            let slots = std::mem::take(slots);
            // An empty replica needs no earlier record, and the backlog may have dropped them meanwhile.
            if conversation.kind == Some(SyncKind::Full) {
                conversation.cursor = self.effects.log.end();
                conversation.ready.begin_at(conversation.cursor);
            }
            let mut copier = Copier::new(slots, conversation.cursor, WORKERS.clone());
            copier.must_reach = self.effects.log.repeat_checkpoints();
            conversation.stage = Stage::Copying(Some(Box::new(copier)));
        }
    }

    /// The replica may have to queue a whole window, so a small node gets a small one.
    pub(super) fn window_max(&self) -> u64 {
        (self.backlog_size().history as u64).max(BUDGET.history_min())
    }

    /// Whether more records follow at once, so that one acknowledgement can serve for both.
    fn continues_batch(&self, to: Grant) -> bool {
        let (Some((_, member)), Some(conversation)) = (&self.member, self.conversations.get(&to)) else {
            return false;
        };
        let end = member.log().end();
        conversation.is_streaming()
            && conversation.cursor < end
            && !conversation.waits(end, self.window_max())
    }

    fn next(&mut self, to: Grant) -> Result<Frame, Halt> {
        let window_max = self.window_max();
        let Some((_, member)) = &self.member else { return Err(Halt::Over) };
        let Some(conversation) = self.conversations.get_mut(&to) else {
            return Err(Halt::Over);
        };
        // What the machine has not heard of could not be acknowledged to it.
        let end = member.log().end();
        let has_records = matches!(conversation.stage, Stage::Streaming)
            && conversation.cursor < end
            && !conversation.waits(end, window_max);
        // Records renew the lease too, so they replace a ping that is due.
        if !(has_records && conversation.ready.is_empty())
            && let Some(ready) = conversation.ready.pop()
        {
            return self.frame_of(to, ready);
        }
        match conversation.stage {
            Stage::Greeted | Stage::Asking | Stage::Emptying(_) => Err(Halt::Nothing),
            Stage::Copying(_) if conversation.flow.is_full(0, window_max) => Err(Halt::Nothing),
            Stage::Copying(_) => self.copy_some(to),
            Stage::Streaming if !has_records => Err(Halt::Nothing),
            Stage::Streaming => match self.effects.log.read(conversation.cursor) {
                Found::End => self.ready_frame(to),
                Found::Gone => {
                    tracing::warn!(replica = %to.node, "Replica fell behind repl-backlog-size and needs a full resync");
                    Err(Halt::Over)
                }
                Found::Records(records) => {
                    conversation.append(records, end);
                    self.ready_frame(to)
                }
            },
        }
    }

    /// What is ready.
    fn ready_frame(&mut self, to: Grant) -> Result<Frame, Halt> {
        let ready = self.conversations.get_mut(&to).and_then(|conversation| conversation.ready.pop());
        ready.map_or(Err(Halt::Nothing), |ready| self.frame_of(to, ready))
    }

    /// The frame for that. What it says of the primary is so now, and not when it was made ready.
    fn frame_of(&self, to: Grant, ready: Ready) -> Result<Frame, Halt> {
        let (start, end, records) = match ready {
            Ready::Frame(frame) => return Ok(frame),
            Ready::Append { start, end, records } => (start, end, records),
        };
        let header =
            self.member.as_ref().zip(self.conversations.get(&to)).and_then(|((_, member), conversation)| {
                member.header(now(), to, conversation.session, start, end)
            });
        let (time, emptied) = (self.effects.clock.now(), self.shared.replication.alignment.emptied());
        let append = |header| Ok(Frame::Append(wire::append_out(&header, records, time, emptied)));
        header.map_or(Err(Halt::Over), append)
    }

    /// Has the next batch read, or ends the copy.
    fn copy_some(&mut self, to: Grant) -> Result<Frame, Halt> {
        let Some(conversation) = self.conversations.get_mut(&to) else { return Err(Halt::Over) };
        let Stage::Copying(copier) = &mut conversation.stage else { return Err(Halt::Nothing) };
        if copier.as_ref().is_some_and(|copier| copier.is_done()) {
            conversation.stage = Stage::Streaming;
            return Ok(Frame::End(CopyEnd { end: conversation.cursor.0 }));
        }
        let budget = match (self.pace.pauses(clock::monotonic()), self.shared.views.rules().copy_max_rate) {
            (true, _) if conversation.cursor >= self.effects.log.appended() => {
                conversation.flow.note_unused(BATCH_SHARE);
                return Err(Halt::Soon);
            }
            // The log goes on meanwhile, and must not leave the replica behind.
            (true, _) => 0,
            (false, rate) => rate.map_or(BATCH, |rate| rate.get().div_ceil(BATCHES_PER_SECOND).min(BATCH)),
        };
        copier.take().map_or(Err(Halt::Nothing), |copier| Err(Halt::Copy(copier, budget)))
    }
}
