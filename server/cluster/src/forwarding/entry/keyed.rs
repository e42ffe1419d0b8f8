//! Sends the parts of a round to the owners of their slots, again and again until each has ended.

use std::ops::Range;
use std::rc::Rc;

use nuthatch_proto::ids::ReplicationOffset;

use super::channel::{Outcome, Stream};
use super::channels::Watch;
use super::exchange::{Next, Progress};
use super::recovery::{Attempt, Recovery, Stamped};
use super::waves::{PipelineOrder, next_wave};
use super::{Buffer, Channels, Counter, End, Event, Halt, Host, Job, Pipe, Routes, Step, is_uncertain};
use crate::forwarding::annotation::MessageId;
use crate::forwarding::control::{Control, encode_attempt};
use crate::forwarding::receipts::{Floor, ShardEpoch, Stamp};
use crate::forwarding::retry::{self, Status};

/// A blocking command that is refused after so long was accepted first, so the timeout starts over.
const BLOCKED_MIN_MS: u64 = 1000;

/// One step reads the replies of further parts until so many bytes are kept.
const STEP_BYTES: usize = 4096;

/// What is sent for a round of requests: one part for each slot of a request.
#[derive(Debug, Default)]
pub struct Parts<B> {
    pub bytes: B,
    pub all: Vec<Part>,
    /// The slot and status of each.
    pub attempts: Vec<retry::Attempt>,
    /// A part needs the scripts that the client has sent.
    pub runs_scripts: bool,
    /// A part has [`Repeat::ByReceipt`].
    pub has_receipts: bool,
    pub order: PipelineOrder,
}

impl<B: Buffer> Parts<B> {
    /// Keeps the memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.all.clear();
        self.attempts.clear();
        self.runs_scripts = false;
        self.has_receipts = false;
    }
}

#[derive(Debug, Default)]
pub struct Part {
    pub bytes: Range<usize>,
    /// How many replies precede its own: those to MULTI and the queued commands.
    pub skipped: usize,
    pub repeat: Repeat,
    pub is_keyless: bool,
    /// It belongs to the request of the part before it.
    pub continues_request: bool,
    /// For a PUBLISH, its number among those of the connection, and its ID in the last attempt.
    pub message: Option<u64>,
    pub message_id: MessageId,
    /// Where its reply is kept.
    pub reply: Range<usize>,
    /// The channel of the current attempt.
    channel: Option<usize>,
    /// The position of its last request in the stamped attempt.
    position: u32,
    /// A channel has failed after it was sent.
    was_lost: bool,
}

impl Part {
    pub fn new(bytes: Range<usize>, skipped: usize) -> Self {
        Self { bytes, skipped, ..Self::default() }
    }
}

/// When a part whose reply was lost is sent again.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    /// If it does not write.
    #[default]
    IfRead,
    /// It writes or blocks. If it is stamped, a log without its receipt proves that it has had no effect.
    ByReceipt,
    /// A second run changes nothing more, but can fail because of the first.
    Idempotent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyedKind {
    Plain,
    /// Plain reads, which replicas may answer.
    Reads,
    Watch,
    /// A transaction that depends on watched keys.
    Watched,
}

pub struct Keyed<H: Host> {
    pub parts: Parts<H::Buffer>,
    kind: KeyedKind,
    is_insync: bool,
    /// The current attempt goes to replicas.
    to_replicas: bool,
    /// So many of the first parts have ended.
    ended: usize,
    /// The current attempt is for the parts from `ended` up to here.
    wave_end: usize,
    /// The part whose reply comes next, and how many of its skipped replies have arrived.
    current: usize,
    arrived: usize,
    /// The first error among those.
    refusal: Option<Range<usize>>,
    recovery: Option<Box<Recovery<H>>>,
}

impl<H: Host> Keyed<H> {
    pub fn new(
        parts: Parts<H::Buffer>,
        kind: KeyedKind,
        is_insync: bool,
        channels: &mut Channels<H>,
    ) -> Self {
        if kind == KeyedKind::Watch && channels.watch == Watch::None {
            channels.watch = Watch::Requested;
        }
        Self {
            parts,
            kind,
            is_insync,
            to_replicas: false,
            ended: 0,
            wave_end: 0,
            current: 0,
            arrived: 0,
            refusal: None,
            recovery: None,
        }
    }

    /// Chooses each pending part's channel.
    fn route(&mut self, channels: &mut Channels<H>, routes: &Routes) {
        let has_outages = channels.host.has_outages();
        for (part, attempt) in
            self.parts.all[..self.wave_end].iter_mut().zip(&mut self.parts.attempts).skip(self.ended)
        {
            part.channel = None;
            let Some(owner) = routes.owner(attempt.slot).filter(|_| attempt.status == Status::Pending) else {
                continue;
            };
            let replica = if self.to_replicas { routes.replica(attempt.slot, channels.id()) } else { None };
            if let Some(replica) = replica {
                part.channel = Some(channels.open_replica(routes, replica));
            } else if has_outages && channels.is_lost(routes.epoch_of_slot(attempt.slot), attempt.writes) {
                attempt.status = Status::Failed;
            } else if self.kind != KeyedKind::Watched || channels.watch == Watch::At(owner) {
                part.channel = Some(channels.to(routes, owner));
            }
        }
    }

    /// Precedes the parts with a request ID on each channel that gets a write.
    fn stamp(&mut self, channels: &mut Channels<H>, routes: &Routes) {
        channels.attempts += 1;
        // Each shard has its own log, so the channels can share the ID.
        let id = u128::from(channels.id()) << 64 | u128::from(channels.attempts);
        for (part, attempt) in
            self.parts.all[..self.wave_end].iter_mut().zip(&self.parts.attempts).skip(self.ended)
        {
            let shard = routes.topology.owner(attempt.slot).filter(|shard| Stamp::applies_to(shard));
            let Some((index, shard)) = part.channel.zip(shard) else { continue };
            let stamped = &mut channels.open[index].stamped;
            if let Stamped::No = stamped {
                let floor = Floor { primary: ShardEpoch::of(shard), offset: ReplicationOffset(0) };
                let stamp = Stamp { attempt: id, requests: 0, floor };
                *stamped = Stamped::Sent(Attempt { stamp, sent: 0, was_blocked: false });
            }
            if let Stamped::Sent(attempt) = stamped {
                attempt.sent += part.skipped as u32 + 1;
                part.position = attempt.sent;
                if part.repeat == Repeat::ByReceipt {
                    attempt.stamp.requests = attempt.sent;
                }
            }
        }
        for channel in &mut channels.open {
            if let Stamped::Sent(Attempt { stamp: stamp @ Stamp { requests: 1.., .. }, .. }) =
                &mut channel.stamped
            {
                stamp.floor.raise(channel.pipe.floors().last);
                channel.pipe.write(&encode_attempt(stamp));
            }
        }
    }

    /// Precedes the connection's PUBLISH with its ID. The owner counts along, so it rarely needs telling.
    fn identify_message(channels: &mut Channels<H>, index: usize, routes: &Routes, number: u64) -> MessageId {
        let id = match routes.sole_primary {
            Some((_, epoch)) => MessageId { epoch: epoch.0, publisher: channels.id(), number },
            None => MessageId::default(),
        };
        let channel = &mut channels.open[index];
        if channel.next_message != id {
            channel.pipe.write(&Control::NextMessage(id).encode());
        }
        channel.next_message = MessageId { number: id.number + u64::from(id.epoch != 0), ..id };
        id
    }

    /// Reads the replies to the current part, from the log if its channel breaks. Returns the outcome of its last request.
    #[inline]
    fn receive_part(
        &mut self,
        channels: &mut Channels<H>,
        progress: &mut Progress,
        index: usize,
    ) -> Result<Outcome, Halt> {
        let part = &self.parts.all[self.current];
        loop {
            if let Some(recovery) = &mut self.recovery {
                let findings = recovery.step(&mut channels.host)?;
                channels.open[index].stamped = Stamped::Settled(recovery.attempt, findings);
                channels.open[index].replay(part.position - (part.skipped + 1 - self.arrived) as u32);
                self.recovery = None;
            }
            let outcome = match progress.receive(channels, index) {
                Err(Halt::ForInput)
                    if channels.host.has_outages() && self.have_reads_timed_out(channels, index) =>
                {
                    channels.open[index].close(&mut channels.host, End::Broken);
                    continue;
                }
                outcome => outcome?,
            };
            if outcome == Outcome::Lost
                && let Stamped::Sent(mut attempt) = channels.open[index].stamped
                && part.position <= attempt.stamp.requests
            {
                // The request ID may have been written before the link was connected.
                attempt.stamp.floor.raise(channels.open[index].pipe.floors().first);
                let now = channels.host.now();
                let since = progress.refused_since.filter(|_| !attempt.was_blocked).unwrap_or(now);
                progress.refused_since = Some(since);
                self.recovery = Some(Box::new(Recovery::new(attempt, since, &channels.host)));
                continue;
            }
            if self.arrived == part.skipped {
                self.arrived = 0;
                return Ok(outcome);
            }
            self.arrived += 1;
            if let Outcome::Answered(reply) = outcome
                && channels.kept[reply.start] == b'-'
            {
                self.refusal.get_or_insert(reply);
            }
        }
    }

    /// Whether a channel awaits only reads, whose own timeout has passed before that of its link.
    #[cold]
    fn have_reads_timed_out(&self, channels: &mut Channels<H>, index: usize) -> bool {
        let primary = channels.open[index].role.epoch();
        let mut awaited = self.parts.all[..self.wave_end].iter().zip(&self.parts.attempts).skip(self.current);
        channels.host.policy().abandons_reads
            && primary.is_some()
            && channels.is_lost(primary, false)
            && !awaited.any(|(part, attempt)| part.channel == Some(index) && attempt.writes)
    }

    #[inline]
    fn settle_part(&mut self, channels: &mut Channels<H>, index: usize, outcome: Outcome) {
        let part = &mut self.parts.all[self.current];
        let attempt = &mut self.parts.attempts[self.current];
        let refusal = self.refusal.take();
        let channel = &mut channels.open[index];
        if part.message.is_some()
            && !matches!(&outcome, Outcome::Answered(reply) if channels.kept[reply.start] == b':')
        {
            // The owner has not counted this one.
            channel.next_message.number = 0;
        }
        match outcome {
            Outcome::NotRun => {}
            Outcome::Lost => {
                let is_proven = part.repeat == Repeat::ByReceipt
                    && channel.stamped.allows_resend(part.position, part.was_lost);
                let is_harmless = part.repeat == Repeat::Idempotent && !part.was_lost;
                if (is_proven || is_harmless) && channels.host.policy().resends {
                    channels.host.notify(Event::Count(Counter::Resent));
                } else {
                    attempt.status = Status::Lost;
                }
                part.was_lost = true;
            }
            Outcome::Answered(reply) => {
                let is_uncertain = is_uncertain(&channels.kept[reply.clone()]);
                if attempt.writes {
                    channel.note_write(self.is_insync && !is_uncertain);
                }
                attempt.status = Status::Answered;
                if part.repeat == Repeat::Idempotent && part.was_lost && channels.kept[reply.start] == b'-' {
                    attempt.status = Status::Uncertain;
                } else if channel.stream == Stream::Replaying {
                    channels.host.notify(Event::Count(Counter::Recovered));
                } else if is_uncertain {
                    channels.host.notify(Event::Count(Counter::Uncertain));
                }
                if !part.is_keyless {
                    channels.note_answer(index);
                }
                part.reply = refusal.map_or(reply, |error| abort_transaction(&mut channels.kept, error));
            }
        }
    }

    /// Whether the next part's reply may be read before those of the ended parts are passed on.
    #[inline]
    fn may_read_ahead(&self, channels: &Channels<H>) -> bool {
        // Messages must keep their order with replies and with each other.
        let orders_messages =
            channels.interleaves_messages() || self.parts.all[self.ended - 1].message.is_some();
        // The host drops what is kept, which would lose an error among the first replies of a transaction.
        let is_single = self.parts.all.get(self.ended).is_some_and(|next| next.skipped == 0);
        is_single && !orders_messages && channels.kept.len() < STEP_BYTES
    }

    /// Applies a part's final status.
    #[inline]
    fn end_part(&mut self, channels: &mut Channels<H>) {
        let part = &self.parts.all[self.ended];
        let status = &mut self.parts.attempts[self.ended].status;
        // The lost attempt may have had its effect, or sent its message.
        if *status == Status::Failed
            && part.was_lost
            && (part.repeat == Repeat::Idempotent || part.message_id.epoch != 0)
        {
            *status = Status::Uncertain;
        }
        if self.kind == KeyedKind::Watch
            && (*status != Status::Answered || channels.kept[part.reply.start] == b'+')
        {
            let at = part.channel.map(|index| Watch::At(channels.open[index].node));
            channels.watch =
                at.filter(|&at| [Watch::Requested, at].contains(&channels.watch)).unwrap_or(Watch::Lost);
        }
        self.ended += 1;
    }

    /// Decides what follows an attempt that has left parts open.
    #[cold]
    fn conclude(&mut self, channels: &mut Channels<H>, progress: &mut Progress) -> Result<Next, Halt> {
        let routes = Rc::clone(&progress.routes);
        let first = self.parts.attempts[0];
        let first_channel = self.parts.all[0].channel;
        let may_follow =
            first.status == Status::Pending && first_channel.is_some() && routes.sole_primary.is_some();
        if self.kind == KeyedKind::Watched && !may_follow && !(first.status == Status::Lost && first.writes) {
            return Ok(Next::Step(Step::WatchLost));
        }
        if let Some(blocking) = &progress.blocking {
            if first.status == Status::Lost && (first.writes || !blocking.was_blocked()) {
                // Workers expect a lost connection here, not an error. A reader whose IDs are known can resume.
                if first.writes {
                    channels.host.notify(Event::Count(Counter::Uncertain));
                }
                return Err(Halt::Disconnect);
            }
            let is_connected = first_channel.is_some_and(|index| !channels.open[index].has_ended());
            if is_connected && channels.host.now().since(blocking.sent) > BLOCKED_MIN_MS {
                progress.refused_since = None;
            }
        }
        let has_timed_out = progress.has_timed_out(&channels.host);
        if self.to_replicas {
            retry::plan(&mut self.parts.attempts[self.ended..self.wave_end], false);
            channels.pause_replica_reads();
            return Ok(Next::Repeat);
        }
        // A failure says nothing about the primaries of a newer topology.
        if Rc::ptr_eq(&routes, &channels.host.routes()) {
            self.fail_lost_shards(channels, &routes);
        }
        let attempts = &mut self.parts.attempts[self.ended..self.wave_end];
        retry::plan(attempts, has_timed_out);
        let is_pending = attempts.iter().any(|attempt| attempt.status == Status::Pending);
        Ok(if is_pending { Next::BackOff } else { Next::Repeat })
    }

    fn fail_lost_shards(&mut self, channels: &mut Channels<H>, routes: &Routes) {
        for (part, attempt) in
            self.parts.all[..self.wave_end].iter().zip(&mut self.parts.attempts).skip(self.ended)
        {
            if matches!(attempt.status, Status::Pending | Status::Lost)
                && channels.note_failure(routes.epoch_of_slot(attempt.slot), part.channel, attempt.writes)
                && !(attempt.status == Status::Lost && attempt.writes)
            {
                attempt.status = Status::Failed;
            }
        }
    }
}

/// The client was told QUEUED for the command that the owner has refused with `error`.
#[cold]
fn abort_transaction(kept: &mut impl Buffer, error: Range<usize>) -> Range<usize> {
    let reply = [b"-EXECABORT Transaction discarded because of: ", &kept[error][1..]].concat();
    kept.append(&reply);
    kept.len() - reply.len()..kept.len()
}

impl<H: Host> Job<H> for Keyed<H> {
    fn send(&mut self, channels: &mut Channels<H>, progress: &mut Progress) {
        let routes = Rc::clone(&progress.routes);
        let is_retry = progress.refused_since.is_some();
        self.current = self.ended;
        let Parts { order, all, attempts, .. } = &self.parts;
        self.wave_end = self.ended
            + next_wave(*order, &all[self.ended..], &attempts[self.ended..], |slot| routes.owner(slot));
        self.to_replicas = self.kind == KeyedKind::Reads
            && !is_retry
            && channels.may_use_replicas()
            && channels.knows_position();
        self.route(channels, &routes);
        for channel in &mut channels.open {
            channel.stamped = Stamped::No;
        }
        if self.parts.has_receipts && self.is_insync {
            self.stamp(channels, &routes);
        }
        // Neighbouring parts for one channel are written together.
        let mut unwritten = 0..0;
        for at in self.ended..self.wave_end {
            let part = &mut self.parts.all[at];
            let Some(index) = part.channel else { continue };
            debug_assert!(
                !(self.parts.attempts[at].writes && part.was_lost) || part.repeat != Repeat::IfRead,
                "a write whose reply was lost is sent again only if it cannot take effect twice"
            );
            if unwritten.is_empty() {
                unwritten = part.bytes.clone();
                if self.parts.runs_scripts {
                    let channel = &mut channels.open[index];
                    channel.scripts = channels.host.send_scripts(&channel.pipe, channel.scripts);
                }
                if let Some(number) = part.message {
                    part.message_id = Self::identify_message(channels, index, &routes, number);
                }
                if self.kind == KeyedKind::Watched && is_retry {
                    channels.open[index].pipe.write(&Control::Watched.encode());
                }
                progress.resume_on(channels, index);
            }
            unwritten.end = part.bytes.end;
            channels.open[index].outstanding += part.skipped + 1;
            if !self.parts.all[..self.wave_end]
                .get(at + 1)
                .is_some_and(|next| next.channel == Some(index) && next.message.is_none())
            {
                channels.open[index].pipe.write(&self.parts.bytes[std::mem::take(&mut unwritten)]);
            }
        }
    }

    #[inline]
    fn receive(&mut self, channels: &mut Channels<H>, progress: &mut Progress) -> Result<Next, Halt> {
        let reported = self.ended;
        while self.current < self.wave_end {
            if let Some(index) = self.parts.all[self.current].channel {
                let outcome = match self.receive_part(channels, progress, index) {
                    // The next step halts again.
                    Err(_) if self.ended > reported => break,
                    outcome => outcome?,
                };
                self.settle_part(channels, index, outcome);
            }
            self.current += 1;
            let has_ended = self.ended + 1 == self.current
                && !matches!(self.parts.attempts[self.ended].status, Status::Pending | Status::Lost);
            if has_ended {
                self.end_part(channels);
            }
            if self.ended > reported && !(has_ended && self.may_read_ahead(channels)) {
                break;
            }
        }
        if self.ended > reported {
            return Ok(Next::Step(Step::Ended(self.ended)));
        }
        if self.ended == self.parts.all.len() {
            Ok(Next::Step(Step::Done))
        } else if self.ended == self.wave_end {
            progress.refused_since = None;
            Ok(Next::Repeat)
        } else {
            self.conclude(channels, progress)
        }
    }
}
