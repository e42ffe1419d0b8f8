//! A replica's side of a conversation with its primary.
//!
//! The machine greets, and each greeting is a conversation of its own: the link of the one before ends. What arrives is
//! taken in its order: appends go to the machine, which says what of them to apply and acknowledge; slots that are
//! copied are emptied, and then built from records. While that goes on, the log's records of slots that are not whole yet are passed
//! over, and the others applied.
//!
//! What is long comes in parts, with pings between them ([`parts`]). Other threads build the slots ([`rounds`]).
//!
//! Invariants: the frames of one conversation never touch what another one built; records are kept up to the longest that
//! may be; what does not fit (a gap, a piece that is none) ends the conversation, and the machine begins the next.
//!
//! Neighbours: `serve` is the other side, `driver` owns the machine.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use nuthatch_cluster::replication::Input;
use nuthatch_cluster::replication::message::{Ack, Append, Hello, Message, Session, SyncKind};
use nuthatch_cluster::topology::Grant;
use nuthatch_engine::record::Record;
use nuthatch_engine::{Context, Engine, TimeShift, Unapplied};
use nuthatch_proto::ids::{LogIndex, ReplicationOffset, Timestamp};
use nuthatch_proto::rpc::primary_frame::Frame;
use nuthatch_proto::rpc::replica_frame::Frame as Said;
use nuthatch_proto::rpc::{PrimaryFrame, ReplicaFrame, ReplicationAppend, ReplicationHello};
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use self::parts::Parts;
use self::rounds::Rounds;
use super::applier::PATIENCE;
use super::driver::{Core, Shares, step};
use super::lease::leased_frame;
use super::report::report;
use super::timed_frame::loaded_position;
use super::wire;
use crate::clients::pause::Switch;
use crate::sys::clock;
use crate::sys::memory::BUDGET;
use crate::telemetry::totals::Total;
use crate::transport::direct::{Reader, Writer};
use crate::transport::peers::PeerAddress;

mod parts;
mod rollback;
mod rounds;

/// How often a ping is taken once more while another thread builds slots.
const REPEAT: Duration = Duration::from_millis(50);

/// So many bytes of records take little time to apply.
const SHORT: usize = 8 * 1024;

/// Slots on their way here.
#[derive(Debug)]
struct Copying {
    /// Which slots are here: their records are applied.
    held: Box<[bool]>,
    /// Where the records begin; none before the first comes, if nothing was here.
    placed: bool,
    /// The slots that are to be copied, until they have been emptied.
    stale: Option<Vec<Slot>>,
}

/// The conversation with the primary.
#[derive(Debug)]
pub(super) struct Link {
    session: Session,
    /// To the primary, once it has been greeted.
    out: Option<Writer>,
    copying: Option<Copying>,
    /// It takes appends.
    whole: bool,
    /// The primary makes way: commands wait here, because this node may be about to take over.
    expects: bool,
    /// The lease clock when something last came.
    heard: u64,
    /// The payload of all frames so far, in bytes.
    received: u64,
    /// The primary does not need the next acknowledgement.
    may_skip_ack: bool,
    /// The lease clock at the last one that was sent.
    acked_at: u64,
    /// The header of the last append, which stands in for a ping that waits behind data.
    last_append: Option<Append>,
    /// The last acknowledgement, if it covered records that were not applied yet.
    ahead: Option<Ack>,
    task: AbortHandle,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Why a conversation ended.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error(transparent)]
    Connection(#[from] io::Error),
    #[error(transparent)]
    Unsound(#[from] wire::Unsound),
    #[error("unexpected replication frame: {0}")]
    Misfit(&'static str),
    #[error("cannot build a slot: {0}")]
    Records(#[from] Unapplied),
}

impl Link {
    /// Greets the primary, in a conversation of its own.
    pub(super) fn dial(core: &Shares, to: Grant, hello: Hello) {
        let session = hello.session;
        let link = {
            let borrowed = core.borrow();
            let Some((place, _)) = &borrowed.member else { return };
            let view = borrowed.shared.view();
            let Some(node) = view.topology.node(to.node) else { return };
            let address = borrowed.shared.members.address_of(node);
            let greeting = wire::hello_out(
                place.group,
                place.shard,
                &hello,
                borrowed.shared.peers.credentials.presented(),
            );
            let task = tokio::task::spawn_local(converse(core.clone(), address, greeting, session));
            let (out, copying, whole, expects, heard) = (None, None, false, false, 0);
            Self {
                session,
                out,
                copying,
                whole,
                expects,
                heard,
                received: 0,
                may_skip_ack: false,
                acked_at: 0,
                last_append: None,
                ahead: None,
                task: task.abort_handle(),
            }
        };
        let before = core.borrow_mut().link.replace(link);
        // A task that is ended here may be the one that runs: then it ends at its next await.
        drop(before);
    }

    /// Says something, if there is room on the way; whether there was.
    fn say(&mut self, frame: Said) -> bool {
        self.out
            .as_mut()
            .is_some_and(|out| out.say(ReplicaFrame { frame: Some(frame), ..Default::default() }))
    }

    /// The session, while the primary has neither answered nor closed the connection.
    pub(super) fn pending_handshake(&self) -> Option<Session> {
        (self.heard == 0 && !self.task.is_finished()).then_some(self.session)
    }

    /// Whether it takes appends.
    pub(super) fn is_whole(&self) -> bool {
        self.whole
    }

    /// Whether slots are being copied.
    pub(super) fn is_copying(&self) -> bool {
        self.copying.is_some()
    }

    /// The lease clock when the primary was last heard.
    pub(super) fn heard(&self) -> u64 {
        self.heard
    }
}

async fn converse(core: Shares, address: PeerAddress, greeting: ReplicationHello, session: Session) {
    let ended = match begin(&core, &address, greeting, session).await {
        Ok(reader) => take_all(&core, session, reader).await,
        Err(ended) => Err(ended.into()),
    };
    if let Err(ended) = ended {
        tracing::debug!(primary = %address, reason = %ended, "Replication session ended");
    }
    // A primary that said nothing did not want the conversation, or is not there: the machine greets again in its time.
    let was_heard =
        core.borrow_mut().link.as_mut().filter(|link| link.session == session).is_some_and(|link| {
            // The primary must see the end now: the next handshake may be seconds away.
            link.out = None;
            link.heard > 0
        });
    if was_heard {
        step(&core, Input::LinkLost { session });
    }
}

/// Greets the primary; what it says comes there.
async fn begin(
    core: &Shares,
    address: &PeerAddress,
    greeting: ReplicationHello,
    session: Session,
) -> io::Result<Reader> {
    let shared = Arc::clone(&core.borrow().shared);
    let (reader, mut writer) = shared.peers.call_primary(address).await?;
    writer.put(ReplicaFrame { frame: Some(Said::Hello(greeting)), ..Default::default() });
    writer.flush().await?;
    if let Some(link) = core.borrow_mut().link.as_mut().filter(|link| link.session == session) {
        link.out = Some(writer);
    }
    Ok(reader)
}

async fn take_all(core: &Shares, session: Session, mut reader: Reader) -> Result<(), Ended> {
    let mut parts = Parts::default();
    let mut rounds = Rounds::default();
    while let Some(PrimaryFrame { frame, time, wall_offset, watermark, loaded, has_more }) =
        next_frame(core, &mut reader).await?
    {
        let frame = frame.ok_or(Ended::Misfit("empty frame"))?;
        Total::ReplicationBytesIn.add(frame.encoded_len() as u64);
        let is_short = matches!(&frame, Frame::Append(append) if append.records.len() <= SHORT);
        if let Frame::Sync(sync) = &frame
            && wire::sync(sync.clone())?.kind != SyncKind::Partial
        {
            // A copy begins after the queued records, which may wait for a slow read. The handshake stays pending meanwhile.
            while core.borrow().applier.is_behind() {
                sleep(PATIENCE).await;
            }
        }
        while core.borrow().applier.is_flooded()
            && !matches!(&frame, Frame::Append(ping) if ping.records.is_empty())
        {
            sleep(PATIENCE).await;
        }
        let drained = core.borrow().applier.before_append(has_more);
        if let Some(drained) = drained {
            drained.await;
        }
        let ours = match &mut core.borrow_mut().link {
            Some(link) if link.session == session => {
                link.heard = clock::lease();
                link.received += wire::payload_len(&frame);
                link.may_skip_ack = has_more;
                true
            }
            Some(_) | None => false,
        };
        if !ours {
            return Ok(());
        }
        core.borrow().effects.clock.set_wall_offset(TimeShift::from_millis(wall_offset));
        match frame {
            Frame::Sync(sync) => {
                let sync = wire::sync(sync)?;
                if !core.borrow().may_resync(&sync.log, loaded.map(loaded_position)) {
                    continue;
                }
                tracing::info!(kind = %sync.kind, "Starting resync from the primary");
                step(core, Input::Message(Message::Sync(sync)));
                if let Some(time) = time {
                    core.borrow().effects.clock.synchronize(Timestamp(time));
                }
                empty_stale_slots(core).await?;
            }
            Frame::Length(length) => {
                core.borrow().effects.log.shrink_for(length.min(u32::MAX.into()) as usize);
                parts.expect(length)?;
            }
            Frame::Part(part) => parts.add(&part)?,
            Frame::Append(mut append) => {
                // A ping may come between the parts of something else.
                if append.end > append.start {
                    append.records = parts.end_with(append.records)?;
                }
                core.borrow().note_watermark(&append, watermark);
                let len = append.records.len();
                take_append(core, append, &mut rounds)?;
                rounds.after_frame(core, len).await?;
            }
            Frame::SlotRecords(records) => {
                take_slot_records(core, parts.end_with(records)?, &mut rounds).await?
            }
            Frame::Copied(copied) => {
                let (first, last) = wire::span(&copied.slots.ok_or(Ended::Misfit("no slots"))?)?;
                core.borrow_mut().note_copied(first, last)?;
                repeat_ping(core);
            }
            Frame::End(end) => {
                rounds.finish(core).await?;
                let end = ReplicationOffset(end.end);
                core.borrow_mut().end_copy(end)?;
                step(core, Input::Copied { session, end });
            }
        }
        // The machine's other inputs are for the same thread. A yield costs a system call, and the next read usually waits anyway.
        if is_short { tokio::task::coop::consume_budget().await } else { tokio::task::yield_now().await }
    }
    Ok(())
}

/// On a slow link a frame takes longer than the failover timeout. Its bytes show that the primary is alive.
async fn next_frame(core: &Shares, reader: &mut Reader) -> io::Result<Option<PrimaryFrame>> {
    let mut has_read = false;
    loop {
        let next: Option<PrimaryFrame> = reader.take()?;
        let is_unfinished = match &next {
            Some(next) => matches!(next.frame, Some(Frame::Part(_))),
            None => has_read,
        };
        if is_unfinished {
            repeat_ping_if_due(core);
        }
        if next.is_some() {
            return Ok(next);
        }
        if !reader.fill().await? {
            return Ok(None);
        }
        has_read = true;
    }
}

fn repeat_ping_if_due(core: &Shares) {
    let ping_ms = core.borrow().timings().ping_ms;
    let is_due = core.borrow().link.as_ref().is_some_and(|link| clock::lease() >= link.acked_at + ping_ms);
    if is_due {
        repeat_ping(core);
    }
}

/// Slots take time, and pings wait until they are taken: that slots come says as much as a ping that is late, so the last one is
/// taken once more.
fn repeat_ping(core: &Shares) {
    let ping = core.borrow().link.as_ref().and_then(|link| link.last_append);
    if let Some(ping) = ping {
        step(core, Input::Message(Message::Append(ping)));
    }
}

/// Has another thread take a step of the resync, while this one goes on answering.
async fn resync_step<R: Send + 'static>(
    core: &Shares,
    step: impl FnOnce(&Engine, &mut Context<'_>) -> R + Send + 'static,
) -> Result<R, Ended> {
    let done = core.borrow().applier.resync(step);
    await_step(core, done).await
}

async fn await_step<R>(core: &Shares, mut done: oneshot::Receiver<R>) -> Result<R, Ended> {
    loop {
        let outcome = timeout(REPEAT, &mut done).await;
        repeat_ping(core);
        if let Ok(outcome) = outcome {
            return outcome.map_err(|_| Ended::Misfit("the node is stopping"));
        }
    }
}

async fn empty_stale_slots(core: &Shares) -> Result<(), Ended> {
    let stale = core.borrow_mut().link.as_mut().and_then(|link| link.copying.as_mut()?.stale.take());
    let Some(slots) = stale else { return Ok(()) };
    // Reads that were let in just before must not find the slots empty.
    let engine = Arc::clone(&core.borrow().engine);
    let _ = spawn_blocking(move || engine.stand_still(|| ())).await;
    resync_step(core, move |engine, cx| {
        let has_keys = |slot: &Slot| engine.count_slot(*slot, || ()).0 > 0;
        slots.into_iter().filter(has_keys).for_each(|slot| engine.clear_slot(cx, slot));
    })
    .await
}

async fn take_slot_records(core: &Shares, records: Bytes, rounds: &mut Rounds) -> Result<(), Ended> {
    let mut rest = &records[..];
    while !rest.is_empty() {
        match Record::slot_of(rest) {
            Ok(Some((slot, length))) if core.borrow().is_wanted(slot) => rest = &rest[length..],
            Ok(_) | Err(_) => return Err(Ended::Misfit("malformed record, or one of the wrong slot")),
        }
    }
    let len = records.len();
    rounds.push(records);
    repeat_ping(core);
    rounds.after_frame(core, len).await
}

fn take_append(core: &Shares, append: ReplicationAppend, rounds: &mut Rounds) -> Result<(), Ended> {
    let header = wire::append(&append);
    let records = append.records;
    core.borrow().effects.clock.follow(Timestamp(append.shard_time));
    core.borrow().shared.replication.alignment.note_emptied(LogIndex(append.emptied));
    if header.end.0.checked_sub(header.start.0) != Some(records.len() as u64) {
        return Err(Ended::Misfit("append with a wrong length"));
    }
    let whole = {
        let core = &mut *core.borrow_mut();
        let Some(link) = &mut core.link else { return Ok(()) };
        if std::mem::replace(&mut link.expects, header.resigned) != header.resigned {
            let pause = &core.shared.replication.pause;
            match header.resigned {
                // Otherwise clients would be sent to and fro until both nodes know who the primary is.
                true => pause.hold(Switch::Arriving, clock::now()),
                false => pause.let_go(Switch::Arriving),
            }
        }
        link.last_append = Some(Append { start: header.end, ..header });
        match link.copying {
            Some(_) => core.follow_meanwhile(header.start, &records, rounds)?,
            None => core.records = (header.start, records),
        }
        core.link.as_ref().is_some_and(|link| link.copying.is_none())
    };
    step(core, Input::Message(Message::Append(header)));
    let core = &mut *core.borrow_mut();
    core.records.1 = Bytes::new();
    if let Some(link) = &mut core.link {
        link.whole |= whole;
    }
    // The next tick is too far away to say that reads are still good.
    if core.ticks.is_resting() {
        report(core);
        core.check_rest();
    }
    Ok(())
}

impl Core {
    /// Sends an acknowledgement, if there is room: the next one says as much.
    pub(super) fn acknowledge(&mut self, ack: &Ack) {
        let ping_ms = self.timings().ping_ms;
        if let Some(link) = &mut self.link {
            let now = clock::lease();
            // The lease depends on acknowledgements, however long a batch takes.
            if std::mem::take(&mut link.may_skip_ack) && now < link.acked_at + ping_ms {
                return;
            }
            link.acked_at = now;
        }
        self.send_ack(ack);
    }

    /// Tells the primary that the queued records are applied. It repeats the last promise, because a new one would delay a failover.
    pub(super) fn acknowledge_applied(&mut self) {
        if let Some(ack) = self.link.as_mut().and_then(|link| link.ahead.take()) {
            self.send_ack(&ack);
        }
    }

    fn send_ack(&mut self, ack: &Ack) {
        let lease_ms = self.timings().lease_ms;
        let has_readers = self.shared.replication.has_readers();
        self.applier.set_has_readers(has_readers);
        let has_no_readers = !has_readers;
        let event_classes = self.shared.pubsub.classes().bits();
        let memory_demand = BUDGET.demand_for_primary();
        if let Some(Link { out: Some(out), received, ahead, .. }) =
            self.link.as_mut().filter(|link| link.session == ack.session)
        {
            let held = self.applier.held();
            let offset = ack.offset.map(|offset| held.map_or(offset, |held| held.min(offset)));
            let applied = self.applier.applied();
            *ahead = applied.map(|_| *ack);
            let unapplied = match (offset, applied) {
                (Some(offset), Some(applied)) => offset.0.saturating_sub(applied.0),
                _ => 0,
            };
            let freshness = &self.shared.replication.freshness;
            if let Some(offset) = offset.filter(|&offset| unapplied > 0 && offset > freshness.acknowledged())
            {
                freshness.set_acknowledged(offset);
            }
            let ack = wire::ack_out(&Ack { offset, ..*ack });
            let received = Some(*received);
            let frame = leased_frame(Said::Ack(ack), lease_ms);
            out.say(ReplicaFrame {
                has_no_readers,
                memory_demand,
                received,
                unapplied,
                event_classes,
                ..frame
            });
        }
    }

    /// Asks for the slots that are to be copied.
    pub(super) fn begin_copy(&mut self, session: Session, kind: SyncKind) {
        self.applier.settle();
        self.effects.disk.begin_resync();
        self.shared.replication.freshness.set_acknowledged(ReplicationOffset(0));
        let log = &self.effects.log;
        let Some(link) = self.link.as_mut().filter(|link| link.session == session) else { return };
        let (wanted, placed) = match kind {
            SyncKind::Slots { after } => (log.cut(after), true),
            SyncKind::Partial | SyncKind::Full => (Slot::all().collect(), false),
        };
        let replication = &self.shared.replication;
        replication.readable_until.store(0, Ordering::Relaxed);
        replication.freshness.set_label(None);
        // The primary repeats them in its log.
        log.clear_checkpoints();
        if !placed {
            self.effects.clock.forget();
            self.member.iter().for_each(|(_, member)| replication.alignment.note_whole(member.shard()));
        }
        tracing::info!(slots = wanted.len(), "Resync: copying slots from the primary");
        let mut held: Box<[bool]> = vec![true; usize::from(SLOT_COUNT)].into();
        wanted.iter().for_each(|slot| held[slot.index()] = false);
        let request = wire::slots_out(&wanted);
        link.copying = Some(Copying { held, placed, stale: Some(wanted) });
        link.whole = false;
        // Nothing but the greeting and a few acknowledgements went before it.
        if !link.say(Said::Slots(request)) {
            self.link = None;
        }
    }

    /// Takes records that come while slots are copied.
    fn follow_meanwhile(
        &mut self,
        start: ReplicationOffset,
        records: &Bytes,
        rounds: &mut Rounds,
    ) -> Result<(), Ended> {
        let log = &self.effects.log;
        let Some(copying) = self.link.as_mut().and_then(|link| link.copying.as_mut()) else { return Ok(()) };
        if records.is_empty() {
            return Ok(());
        }
        if !std::mem::replace(&mut copying.placed, true) {
            log.restart(start);
        }
        if log.end() != start {
            return Err(Ended::Misfit("a gap in the records"));
        }
        let mut wanted_from = 0;
        let mut at = 0;
        while at < records.len() {
            let Ok(Some((slot, len))) = Record::slot_of(&records[at..]) else {
                return Err(Ended::Misfit("malformed record"));
            };
            let is_held = copying.held[slot.index()];
            // It was logged before this resync began. The next one copies all slots.
            if Record::destination(&records[at..]).is_some_and(|other| copying.held[other.index()] != is_held)
            {
                tracing::info!(
                    "Resync starts over with all slots: a key has moved between a kept slot and a copied one"
                );
                return Err(Ended::Misfit("a key has moved between a kept slot and a copied one"));
            }
            if !is_held {
                rounds.push(records.slice(wanted_from..at));
                wanted_from = at + len;
            }
            at += len;
        }
        rounds.push(records.slice(wanted_from..));
        log.extend_shared(records);
        Ok(())
    }

    /// Whether a slot is being copied, and is not whole yet.
    fn is_wanted(&self, slot: Slot) -> bool {
        self.link
            .as_ref()
            .and_then(|link| link.copying.as_ref())
            .is_some_and(|copying| !copying.held[slot.index()])
    }

    fn note_copied(&mut self, first: Slot, last: Slot) -> Result<(), Ended> {
        let Some(copying) = self.link.as_mut().and_then(|link| link.copying.as_mut()) else {
            return Err(Ended::Misfit("unrequested slots"));
        };
        for slot in (first.number()..=last.number()).filter_map(Slot::new) {
            if std::mem::replace(&mut copying.held[slot.index()], true) {
                return Err(Ended::Misfit("unrequested slot"));
            }
            self.effects.log.note_copied(slot);
        }
        Ok(())
    }

    fn end_copy(&mut self, end: ReplicationOffset) -> Result<(), Ended> {
        let Some(link) = &mut self.link else { return Ok(()) };
        let Some(copying) = link.copying.take() else {
            return Err(Ended::Misfit("end marker outside a resync"));
        };
        if !copying.placed {
            self.effects.log.restart(end);
        }
        if self.effects.log.end() != end || copying.held.iter().any(|held| !held) {
            return Err(Ended::Misfit("end marker of an incomplete resync"));
        }
        tracing::info!(offset = %end, "Resync finished");
        link.whole = true;
        // A ping from before the first record may name another offset.
        link.last_append = link.last_append.map(|last| Append { start: end, end, ..last });
        Ok(())
    }
}
