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
//! Invariants: frames are whole and in order; one conversation for each life, the newest; the memory of one is bounded by
//! the backlog and the longest record.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use nuthatch_cluster::replication::flow::{Flow, Lag};
use nuthatch_cluster::replication::message::{Ack, Session, Sync, SyncKind};
use nuthatch_cluster::topology::Grant;
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::rpc::primary_frame::Frame;
use nuthatch_proto::rpc::replica_frame::Frame as Said;
use nuthatch_proto::rpc::{CopyEnd, PrimaryFrame, ReplicaFrame, SlotsCopied};
use nuthatch_proto::slot::Slot;
use tokio::task::{AbortHandle, spawn_blocking};

use self::copier::{Batch, Copier, Part};
use self::queue::{Queue, Ready};
use super::driver::{Core, Shares, drive, now, settle};
use super::lease::promised_lease_ms;
use super::timed_frame::timed_frame;
use super::wire;
use crate::effects::Effects;
use crate::effects::log::Found;
use crate::sys::clock;
use crate::sys::memory::BUDGET;
use crate::sys::workers::WORKERS;
use crate::telemetry::totals::Total;
use crate::transport::direct::{Line, Reader};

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
    /// The connection, until it begins.
    line: Option<Line>,
    /// How the replica gets what it lacks, until it goes on with that.
    kind: Option<SyncKind>,
    stage: Stage,
    /// How many bytes of the log it is sent that were there before it came.
    lacks: u64,
    /// Up to where it was sent the log.
    cursor: ReplicationOffset,
    ready: Queue,
    pub(super) flow: Flow,
    acked: ReplicationOffset,
    /// Up to where the replica's clients can read the log.
    pub(super) applied: ReplicationOffset,
    pub(super) synced: Option<ReplicationOffset>,
    heard: u64,
    /// As the replica's last acknowledgement said.
    has_readers: bool,
    task: Option<AbortHandle>,
}

impl Drop for Conversation {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

/// What a conversation has to say next.
enum Next {
    Frame(Frame),
    /// What another thread reads next: the log, and about so many bytes of slots.
    Copy(Box<Copier>, u64),
    /// Nothing before something happens.
    Nothing,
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
        conversation.ready.begin_at(conversation.cursor);
        if let Some(line) = conversation.line.take() {
            let task = tokio::task::spawn_local(converse(shares, to, session, line));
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

    /// Whether the replica has everything, and was heard within so many milliseconds.
    pub(super) fn is_at_rest(&self, within_ms: u64) -> bool {
        let is_heard = clock::lease().saturating_sub(self.heard) < within_ms;
        matches!(self.stage, Stage::Streaming) && self.on_the_way() == 0 && is_heard
    }

    /// Whether the replica is streaming, and no client would see that its records come later.
    pub(super) fn takes_large_batches(&self) -> bool {
        matches!(self.stage, Stage::Streaming) && !self.has_readers
    }

    /// Whether the replica is to acknowledge something before it is sent more of a log that ends there.
    fn waits(&self, end: ReplicationOffset, window_max: u64) -> bool {
        let on_the_way = self.on_the_way();
        self.flow.is_full(on_the_way, window_max) || (on_the_way > 0 && end.0 - self.cursor.0 < FEW)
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

/// Sends what there is to say and hears what the replica answers, until the conversation is over.
async fn converse(core: Shares, to: Grant, session: Session, line: Line) {
    if let Err(error) = talk(&core, to, session, line).await {
        tracing::debug!(replica = %to.node, %error, "Replication session ended");
    }
    let core = &mut *core.borrow_mut();
    if let Some(conversation) = core.conversations.get_mut(&to).filter(|known| known.session == session) {
        // This is the task that would be ended.
        conversation.task = None;
        core.conversations.remove(&to);
    }
}

async fn talk(core: &Shares, to: Grant, session: Session, mut line: Line) -> io::Result<()> {
    let Line { reader, writer, .. } = &mut line;
    let mut stirred = core.borrow().stirred.subscribe();
    let mut sent_in_turn = 0;
    loop {
        let (mut is_idle, mut is_soon) = (false, false);
        if writer.is_clear() {
            stirred.mark_unchanged();
            let next = core.borrow_mut().next(to, session);
            match next {
                Next::Frame(frame) => {
                    Total::ReplicationBytesOut.add(frame.encoded_len() as u64);
                    core.borrow_mut().note_sent(to, &frame);
                    sent_in_turn += 1;
                    let has_more = sent_in_turn < FRAMES_PER_TURN
                        && matches!(frame, Frame::Append(_))
                        && core.borrow().continues_batch(to);
                    writer.put(PrimaryFrame { has_more, ..timed_frame(frame, &core.borrow()) });
                    if sent_in_turn == FRAMES_PER_TURN {
                        sent_in_turn = 0;
                        tokio::task::yield_now().await;
                    }
                }
                Next::Copy(copier, budget) => {
                    tokio::task::spawn_local(copy(core.clone(), to, session, copier, budget));
                    is_idle = true;
                }
                Next::Nothing => is_idle = true,
                Next::Soon => is_soon = true,
                Next::Over => return Ok(()),
            }
        }
        if is_idle {
            sent_in_turn = 0;
        }
        tokio::select! {
            biased;
            said = reader.next() => match said? {
                Some(said) => hear(core, to, session, said, reader)?,
                None => return Ok(()),
            },
            written = writer.flush(), if !is_idle && !is_soon => written?,
            // It ends with this task.
            _ = stirred.changed(), if is_idle => {}
            () = async { tokio::time::sleep(PAUSE).await }, if is_soon => {}
        }
    }
}

/// Takes what the replica has said, and what has come with it.
fn hear(core: &Shares, to: Grant, session: Session, said: ReplicaFrame, more: &mut Reader) -> io::Result<()> {
    let unsound = |what| io::Error::new(io::ErrorKind::InvalidData, what);
    let mut next = Some(said);
    while let Some(said) = next {
        let lease_ms = promised_lease_ms(&said);
        match said.frame {
            Some(Said::Ack(ack)) => {
                let ack = wire::ack(ack).map_err(unsound)?;
                if (ack.member, ack.session) != (to, session) {
                    return Err(io::Error::other("the message names a different replica"));
                }
                if said.memory_demand > 0 {
                    BUDGET.note_replica_demand(said.memory_demand, clock::since_epoch());
                }
                core.borrow_mut().note_ack(&ack, !said.has_no_readers, said.received, said.unapplied);
                drive(core, |member, out| member.step_ack(now(), ack, lease_ms, out));
            }
            Some(Said::Slots(request)) => {
                let slots = wire::slots(&request).map_err(unsound)?;
                core.borrow_mut().want(to, session, slots);
            }
            Some(Said::Hello(_)) | None => {
                return Err(io::Error::other("unexpected message after the handshake"));
            }
        }
        next = more.take()?;
    }
    settle(core);
    Ok(())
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
        let conversation = Conversation {
            session,
            line: Some(line),
            kind: None,
            stage: Stage::Greeted,
            lacks: 0,
            cursor: ReplicationOffset(0),
            ready: Queue::default(),
            flow: Flow::new(now()),
            acked: ReplicationOffset(0),
            applied: ReplicationOffset(0),
            synced: None,
            heard: clock::lease(),
            has_readers: true,
            task: None,
        };
        self.conversations.insert(with, conversation);
    }

    /// Whether some replica would be sent the next change at once.
    pub(super) fn is_free(&self) -> bool {
        let waits = |known: &Conversation| matches!(known.stage, Stage::Streaming) && known.on_the_way() > 0;
        self.conversations.is_empty() || !self.conversations.values().all(waits)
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
            }
            self.stirred.send_replace(());
        }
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
    fn window_max(&self) -> u64 {
        (self.backlog_size().history as u64).max(BUDGET.history_min())
    }

    /// Whether more records follow at once, and no client gains from an acknowledgement before them.
    fn continues_batch(&self, to: Grant) -> bool {
        let (Some((_, member)), Some(conversation)) = (&self.member, self.conversations.get(&to)) else {
            return false;
        };
        let end = member.log().end();
        conversation.cursor < end
            && conversation.takes_large_batches()
            && !conversation.waits(end, self.window_max())
            && !self.shared.replication.reign.has_waiters()
    }

    fn next(&mut self, to: Grant, session: Session) -> Next {
        let window_max = self.window_max();
        let Some((_, member)) = &self.member else { return Next::Over };
        let Some(conversation) = self.conversations.get_mut(&to).filter(|known| known.session == session)
        else {
            return Next::Over;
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
            Stage::Greeted | Stage::Asking | Stage::Emptying(_) => Next::Nothing,
            Stage::Copying(_) if conversation.flow.is_full(0, window_max) => Next::Nothing,
            Stage::Copying(_) => self.copy_some(to),
            Stage::Streaming if !has_records => Next::Nothing,
            Stage::Streaming => match self.effects.log.read(conversation.cursor) {
                Found::End => self.ready_frame(to),
                Found::Gone => {
                    tracing::warn!(replica = %to.node, "Replica fell behind repl-backlog-size and needs a full resync");
                    Next::Over
                }
                Found::Records(records) => {
                    conversation.append(records, end);
                    self.ready_frame(to)
                }
            },
        }
    }

    /// What is ready.
    fn ready_frame(&mut self, to: Grant) -> Next {
        let ready = self.conversations.get_mut(&to).and_then(|conversation| conversation.ready.pop());
        ready.map_or(Next::Nothing, |ready| self.frame_of(to, ready))
    }

    /// The frame for that. What it says of the primary is so now, and not when it was made ready.
    fn frame_of(&self, to: Grant, ready: Ready) -> Next {
        let (start, end, records) = match ready {
            Ready::Frame(frame) => return Next::Frame(frame),
            Ready::Append { start, end, records } => (start, end, records),
        };
        let header =
            self.member.as_ref().zip(self.conversations.get(&to)).and_then(|((_, member), conversation)| {
                member.header(now(), to, conversation.session, start, end)
            });
        let (time, emptied) = (self.effects.clock.now(), self.shared.replication.alignment.emptied());
        let append = |header| Next::Frame(Frame::Append(wire::append_out(&header, records, time, emptied)));
        header.map_or(Next::Over, append)
    }

    /// Has the next batch read, or ends the copy.
    fn copy_some(&mut self, to: Grant) -> Next {
        let Some(conversation) = self.conversations.get_mut(&to) else { return Next::Over };
        let Stage::Copying(copier) = &mut conversation.stage else { return Next::Nothing };
        if copier.as_ref().is_some_and(|copier| copier.is_done()) {
            conversation.stage = Stage::Streaming;
            return Next::Frame(Frame::End(CopyEnd { end: conversation.cursor.0 }));
        }
        let budget = match (self.pace.pauses(clock::monotonic()), self.shared.views.rules().copy_max_rate) {
            (true, _) if conversation.cursor >= self.effects.log.appended() => {
                conversation.flow.note_unused(BATCH_SHARE);
                return Next::Soon;
            }
            // The log goes on meanwhile, and must not leave the replica behind.
            (true, _) => 0,
            (false, rate) => rate.map_or(BATCH, |rate| rate.get().div_ceil(BATCHES_PER_SECOND).min(BATCH)),
        };
        copier.take().map_or(Next::Nothing, |copier| Next::Copy(copier, budget))
    }
}
