//! A primary's side of a conversation with a replica: the log as it grows, and before that copies of slots if it needs them.
//!
//! What a replica is sent is one stream, and its order says what belongs together: the copy of a slot comes after the records
//! up to the moment at which it was made, so the replica passes over records of slots that it does not have yet, and applies
//! those of slots that it has. So slots are copied one after the other while clients go on, and what is kept here at a time
//! is one slot.
//!
//! Nothing is made ready before what was is on its way ([`queue`]). A replica that takes it too slowly finds one day that the
//! log has gone on without it (`repl-backlog-size`); then the conversation ends and it begins anew.
//!
//! Invariants: frames are whole and in order; one conversation for each life, the newest; the memory of one is bounded by
//! the largest slot, or the longest record.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use nuthatch_cluster::replication::Input;
use nuthatch_cluster::replication::message::{Ack, Message, Session, Sync, SyncKind};
use nuthatch_cluster::topology::Grant;
use nuthatch_engine::Engine;
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::rpc::primary_frame::Frame;
use nuthatch_proto::rpc::replica_frame::Frame as Said;
use nuthatch_proto::rpc::{CopyEnd, PrimaryFrame, ReplicaFrame, SlotPiece, SlotsCopied};
use nuthatch_proto::slot::Slot;
use tokio::task::{AbortHandle, spawn_blocking};

use self::queue::{Queue, Ready};
use super::driver::{Core, Shares, now, settle, step};
use super::wire;
use crate::effects::feed::Feed;
use crate::effects::log::{EffectLog, Found};
use crate::sys::clock;
use crate::transport::direct::{Line, Reader};

mod queue;

/// Less than so many bytes wait until the replica has acknowledged what it was sent before: while many clients write, what they
/// do meanwhile goes in one message, and while few do there is nothing to wait for.
const FEW: u64 = 32 * 1024;

/// Of the log, no more than so many bytes are on their way at a time: pings go behind them, and a replica that has much to do
/// must hear of its primary in time.
const ON_THE_WAY_MAX: u64 = 256 * 1024;

/// A slot that takes more bytes is copied by a thread of its own: that takes a while, and pings and acknowledgements must go on.
const BYTES_AT_ONCE: usize = 1024 * 1024;

/// How many slots are looked at before others have their turn.
const SLOTS_PER_TURN: usize = 512;

/// After how many milliseconds in which a replica says nothing, not even that it still takes something large, its conversation is over.
const SILENCE_MAX: u64 = 10_000;

/// How long to wait for a turn to copy a slot in.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(1);

/// What it is about.
#[derive(Debug)]
enum Stage {
    /// The machine has not said how it goes on.
    Greeted,
    /// The replica is about to say which slots it wants.
    Asking,
    /// These are still to be copied.
    Copying(VecDeque<Slot>),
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
    acked: ReplicationOffset,
    pub(super) synced: Option<ReplicationOffset>,
    heard: u64,
    /// Another thread copies a slot for it.
    copies: bool,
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
    /// What is in that slot, when it is copied.
    Copy(Slot),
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
        let end = core.feed.log.end();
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
            Stage::Asking | Stage::Copying(_) => Some((false, self.acked, self.heard)),
            Stage::Streaming => Some((true, self.acked, self.heard)),
        }
    }

    /// Whether the replica is to acknowledge something before it is sent more of a log that ends there.
    fn waits(&self, end: ReplicationOffset) -> bool {
        let on_the_way = self.on_the_way();
        on_the_way >= ON_THE_WAY_MAX || (on_the_way > 0 && end.0 - self.cursor.0 < FEW)
    }

    /// The replica goes on with what it was told. Greetings that waited for a cut link come all at once and are all answered: only
    /// the last of them is more than that.
    fn follow_up(&mut self, to: Grant, feed: &Feed) {
        let Some(kind) = self.kind.take() else { return };
        tracing::info!(replica = %to.node, %kind, "Starting resync of a replica");
        feed.count_sync(kind == SyncKind::Partial);
        feed.count_resent(self.lacks);
    }

    /// How many bytes of the log the replica was sent and has not acknowledged.
    fn on_the_way(&self) -> u64 {
        self.cursor.0.saturating_sub(self.acked.0)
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
    let mut has_sent = false;
    loop {
        let (mut is_idle, mut is_soon) = (false, false);
        if writer.is_clear() {
            stirred.mark_unchanged();
            let next = core.borrow_mut().next(to, session);
            match next {
                Next::Frame(frame) => {
                    writer.put(PrimaryFrame { frame: Some(frame) });
                    // Where one follows the other: ticks and other conversations are for the same thread.
                    if std::mem::replace(&mut has_sent, true) {
                        tokio::task::yield_now().await;
                    }
                }
                Next::Copy(slot) => {
                    tokio::task::spawn_local(copy(core.clone(), to, session, slot));
                    is_idle = true;
                }
                Next::Nothing => is_idle = true,
                Next::Soon => is_soon = true,
                Next::Over => return Ok(()),
            }
        }
        has_sent &= !is_idle;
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
        match said.frame {
            Some(Said::Ack(ack)) => {
                let ack = wire::ack(ack).map_err(unsound)?;
                if (ack.member, ack.session) != (to, session) {
                    return Err(io::Error::other("the message names a different replica"));
                }
                core.borrow_mut().note_ack(&ack);
                step(core, Input::Message(Message::Ack(ack)));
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

/// A slot's keys in pieces, and where the log ended when they were so.
struct Copied {
    at: ReplicationOffset,
    pieces: Vec<SlotPiece>,
}

impl Copied {
    /// None if the slot takes more than `most` bytes. The caller has a turn.
    fn of(engine: &Engine, log: &EffectLog, slot: Slot, most: usize) -> Option<Self> {
        let mut pieces = Vec::new();
        let take = |db, piece: Vec<u8>| {
            let database = u32::try_from(db).unwrap_or(u32::MAX);
            pieces.push(SlotPiece { slot: slot.number().into(), database, keys: piece.into() });
        };
        let at = engine.export_slot(slot, most, || log.end(), take)?;
        Some(Self { at, pieces })
    }
}

/// Copies a slot beside the thread that replicates.
async fn copy(core: Shares, to: Grant, session: Session, slot: Slot) {
    let (engine, feed) = {
        let core = core.borrow();
        (Arc::clone(&core.engine), Arc::clone(&core.feed))
    };
    let copied = spawn_blocking(move || {
        let seat = engine.seat();
        let _apart = feed.log.staging.lock();
        let _turn = seat.turn();
        Copied::of(&engine, &feed.log, slot, usize::MAX)
    });
    let copied = copied.await.ok().flatten();
    let core = &mut *core.borrow_mut();
    let Some(conversation) = core.conversations.get_mut(&to).filter(|known| known.session == session) else {
        return;
    };
    conversation.copies = false;
    if copied.and_then(|copied| core.take_copy(to, slot, copied)).is_none() {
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
            acked: ReplicationOffset(0),
            synced: None,
            heard: clock::lease(),
            copies: false,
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
        self.conversations.retain(|_, known| now.saturating_sub(known.heard) < SILENCE_MAX);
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
            self.stirred.send_replace(());
        }
    }

    fn note_ack(&mut self, ack: &Ack) {
        let conversation = self.conversations.get_mut(&ack.member);
        if let Some(conversation) = conversation.filter(|known| known.session == ack.session) {
            conversation.follow_up(ack.member, &self.feed);
            conversation.heard = clock::lease();
            conversation.synced = ack.offset.and(ack.synced.offset());
            conversation.acked = conversation.acked.max(ack.offset.unwrap_or_default());
            self.stirred.send_replace(());
        }
    }

    /// The replica has said which slots it wants.
    fn want(&mut self, member: Grant, session: Session, slots: Vec<Slot>) {
        let conversation = self.conversations.get_mut(&member);
        if let Some(conversation) = conversation.filter(|known| known.session == session)
            && matches!(conversation.stage, Stage::Asking)
        {
            conversation.stage = Stage::Copying(slots.into());
            conversation.follow_up(member, &self.feed);
            // Before the first slot, however large that is: the replica takes it once more with each piece.
            self.ping(member, session);
            self.stirred.send_replace(());
        }
    }

    fn next(&mut self, to: Grant, session: Session) -> Next {
        let Some((_, member)) = &self.member else { return Next::Over };
        let Some(conversation) = self.conversations.get_mut(&to).filter(|known| known.session == session)
        else {
            return Next::Over;
        };
        if let Some(ready) = conversation.ready.pop() {
            return self.frame_of(to, ready);
        }
        match conversation.stage {
            Stage::Greeted | Stage::Asking => Next::Nothing,
            Stage::Copying(_) if conversation.copies => Next::Nothing,
            // The log goes on meanwhile, and must not leave the replica behind.
            Stage::Copying(_) if self.pace.rests() => match self.feed.log.read(conversation.cursor) {
                Found::End => Next::Soon,
                Found::Gone => Next::Over,
                Found::Records(records) => {
                    conversation.append(records, self.feed.log.appended());
                    self.ready_frame(to)
                }
            },
            Stage::Copying(_) => self.copy_some(to),
            // What the machine has not heard of could not be acknowledged to it.
            Stage::Streaming if conversation.cursor >= member.log().end() => Next::Nothing,
            Stage::Streaming if conversation.waits(member.log().end()) => Next::Nothing,
            Stage::Streaming => match self.feed.log.read(conversation.cursor) {
                Found::End => Next::Nothing,
                Found::Gone => {
                    tracing::warn!(replica = %to.node, "Replica fell behind repl-backlog-size and needs a full resync");
                    Next::Over
                }
                Found::Records(records) => {
                    conversation.append(records, member.log().end());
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
        let (time, emptied) = (self.shared.replication.time(), self.shared.replication.alignment.emptied());
        let append = |header| Next::Frame(Frame::Append(wire::append_out(&header, records, time, emptied)));
        header.map_or(Next::Over, append)
    }

    /// Makes ready the copy of the next slot, or word of empty ones, or of the end.
    fn copy_some(&mut self, to: Grant) -> Next {
        let Some(turn) = self.seat.try_turn() else { return Next::Soon };
        let (engine, log) = (&self.engine, &self.feed.log);
        let Some(apart) = log.staging.try_lock() else { return Next::Soon };
        let Some(conversation) = self.conversations.get_mut(&to) else { return Next::Over };
        let Stage::Copying(slots) = &mut conversation.stage else { return Next::Nothing };
        // A slot without keys that was not written to since is one without keys where the records end that were sent.
        // One that a slow command has is copied aside.
        let is_empty = |slot| {
            engine.export_slot(slot, 0, || (), |_, _| {}).is_some()
                && log.written(slot) <= conversation.cursor
        };
        let Some(&first) = slots.front() else {
            conversation.stage = Stage::Streaming;
            return Next::Frame(Frame::End(CopyEnd { end: conversation.cursor.0 }));
        };
        let mut last = None;
        for _ in 0..SLOTS_PER_TURN {
            let follows = |slot: &Slot| last.is_none_or(|last: Slot| last.number() + 1 == slot.number());
            let Some(slot) = slots.front().copied().filter(follows).filter(|slot| is_empty(*slot)) else {
                break;
            };
            last = Some(slot);
            slots.pop_front();
        }
        if let Some(last) = last {
            return Next::Frame(Frame::Copied(SlotsCopied { slots: Some(wire::span_out(first, last)) }));
        }
        slots.pop_front();
        let Some(copied) = Copied::of(engine, log, first, BYTES_AT_ONCE) else {
            conversation.copies = true;
            return Next::Copy(first);
        };
        drop((turn, apart));
        self.take_copy(to, first, copied).map_or(Next::Over, |()| self.ready_frame(to))
    }

    /// Makes a slot's copy ready behind the records before it. None if the log has them no longer.
    fn take_copy(&mut self, to: Grant, slot: Slot, copied: Copied) -> Option<()> {
        let conversation = self.conversations.get_mut(&to)?;
        while conversation.cursor < copied.at {
            let Found::Records(records) = self.feed.log.read(conversation.cursor) else { return None };
            conversation.append(records, copied.at);
        }
        let bytes = copied.pieces.iter().map(|piece| piece.keys.len() as u64).sum();
        self.feed.count_resent(bytes);
        self.pace.worked(clock::monotonic(), bytes, self.shared.rules().copy_max_rate, false);
        copied.pieces.into_iter().for_each(|piece| conversation.ready.push_piece(piece));
        let slots = Some(wire::span_out(slot, slot));
        conversation.ready.push(Frame::Copied(SlotsCopied { slots }));
        Some(())
    }
}
