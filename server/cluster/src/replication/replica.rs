//! The replica's rules: whom it follows, what it acknowledges, what it promises, and when it lets itself be fenced.
//!
//! A replica greets the primary of its view until it is told how it gets what it lacks; then it takes appends in order.
//! A conversation that has a gap, or that nobody answers, is begun anew under the next number.
//!
//! ```text
//!   Greeting --Partial--> Streaming --gap, silence--> Greeting
//!      \--Slots, Full--> Copying --Copied--> Streaming
//! ```
//!
//! - R4: what is of an epoch below the fence, or of another conversation, is not taken, and so not acknowledged.
//! - R5: a fence for this very life is accepted when no promise is open on this node's own clock, and never while what
//!   is held is no log: such a copy stands for nothing. That cannot be a member of the in-sync set, as a primary has a
//!   member removed from it before the member starts anew.
//! - A forced fence is accepted no earlier than any other. But until it is, or the leader has forgotten it, the primary is promised
//!   nothing new; else one that is alive would renew its promise for ever.
//! - A fence that no promotion came of ends when the metadata has removed this member from the in-sync set since: no
//!   promotion can count on it any more. Without this rule the member could not follow before the next failover.
//!
//! Suspicion counts from when the primary last heard this node, told by its own time coming back. So it covers both
//! directions: a primary that sends but hears nothing cannot commit, and is no better than a silent one. Who is suspected is
//! promised nothing more. The time that an append spends in a queue is not silence.

use nuthatch_proto::ids::ReplicationOffset;

use super::disk::{DiskState, Synced};
use super::member::{self, Output, Own};
use super::message::{
    Ack, Append, Fence, FenceAnswer, Fenced, Message, Pledge, Session, Suspect, Sync, SyncKind,
};
use super::position::{History, Log, Position};
use super::timing::{PrimaryClock, Time, Timings};
use crate::mutation::Mutation;

/// The primary may learn of its promotion a moment later than its replicas do: the second greeting comes soon, the next
/// ones later and later.
const FIRST_WAIT_MS: u64 = 5;

/// The longest backoff between two handshakes, in multiples of [`Timings::retry_ms`].
const LAST_WAIT: u64 = 5;

/// The timeout of a handshake, in leases. With TLS it takes three round trips, and a lease can be kept with two.
const HANDSHAKE_LEASES: u64 = 2;

/// How a replica stands with its primary.
#[derive(Debug)]
enum Link {
    /// The next handshake is due at `again`. An open connection delays it, at most until `timeout`.
    Greeting { again: Time, wait_ms: u64, timeout: Time },
    /// Its driver fetches what it lacks of that log.
    Copying { source: Log },
    /// It takes appends.
    Streaming,
    /// Resyncs have failed repeatedly, and the next handshake is due at that time.
    Backoff { until: Time },
}

/// The part of a replica in one epoch.
#[derive(Debug)]
pub(super) struct Replica {
    link: Link,
    /// When something of the conversation last came.
    heard: Time,
    /// This node's time of the last answer that the primary is known to have heard.
    heard_back: Time,
    /// When it sent the greeting of this session.
    greeted: Time,
    primary_clock: PrimaryClock,
    suspected: Option<Time>,
    /// Until when it promises nothing new: its primary is being replaced on an operator's word.
    withholds_until: Time,
    /// How many resyncs in a row were cut short.
    failed_resyncs: u32,
}

impl Replica {
    pub(super) fn new(now: Time) -> Self {
        let link = Link::Greeting { again: now, wait_ms: FIRST_WAIT_MS, timeout: now };
        Self {
            link,
            heard: now,
            heard_back: now,
            greeted: now,
            primary_clock: PrimaryClock::default(),
            suspected: None,
            withholds_until: now,
            failed_resyncs: 0,
        }
    }

    pub(super) fn silence_ms(&self, now: Time) -> u64 {
        now.since(self.heard_back)
    }

    pub(super) fn tick(&mut self, own: &mut Own, now: Time, out: &mut Vec<Output>) {
        let Timings { retry_ms, suspect_ms, copy_ms, .. } = *own.timings();
        let again = match self.link {
            Link::Greeting { again, .. } | Link::Backoff { until: again } => again,
            Link::Copying { .. } => self.heard.after(copy_ms),
            Link::Streaming => self.heard.after(suspect_ms),
        };
        if now >= again {
            self.greet(own, now, out);
        }
        let silence_ms = self.silence_ms(now);
        let reported = self.suspected.is_some_and(|at| now.since(at) < retry_ms);
        let expects = own.shard.is_in_sync(own.me) && !own.leaves;
        if silence_ms >= own.timings().suspect_ms && !reported && expects {
            self.suspected = Some(now);
            out.push(Output::Suspect(Suspect { member: own.me, epoch: own.shard.epoch, silence_ms }));
        }
    }

    /// Its life is about to end: the primary is told, so that no write waits until it is missed.
    pub(super) fn leave(&mut self, own: &mut Own, now: Time, out: &mut Vec<Output>) {
        own.leaves = true;
        answer(own, now, own.session, None, Pledge::Farewell, out);
    }

    fn greet(&mut self, own: &mut Own, now: Time, out: &mut Vec<Output>) {
        let wait_ms = match self.link {
            Link::Greeting { wait_ms, .. } => {
                wait_ms.saturating_mul(2).min(LAST_WAIT * own.timings().retry_ms)
            }
            Link::Copying { .. } | Link::Streaming | Link::Backoff { .. } => FIRST_WAIT_MS,
        };
        let timeout = now.after(own.timings().lease_ms.saturating_mul(HANDSHAKE_LEASES));
        self.link = Link::Greeting { again: now.after(wait_ms), wait_ms, timeout };
        // While the shard may still return from the copy that this node reported, no resync may replace it.
        let is_reported = own.shard.has_restarted(own.me.node);
        if own.fence <= own.shard.epoch && own.has_member(own.me.node) && !own.leaves && !is_reported {
            let hello = member::greeting(own);
            self.greeted = now;
            out.push(Output::Send { to: own.shard.primary, message: Message::Hello(hello) });
        }
    }

    pub(super) fn await_handshake(&mut self, now: Time) {
        if let Link::Greeting { again, timeout, .. } = &mut self.link
            && now < *timeout
        {
            *again = now.after(FIRST_WAIT_MS).max(*again);
        }
    }

    pub(super) fn sync(&mut self, own: &mut Own, now: Time, sync: Sync, out: &mut Vec<Output>) {
        let expected =
            sync.session == own.session && sync.epoch == own.shard.epoch && own.fence <= sync.epoch;
        if !expected || !matches!(self.link, Link::Greeting { .. }) || !member::is_sound(own, &sync) {
            return;
        }
        self.heard = now;
        match sync.kind {
            SyncKind::Partial => {
                let is_prefix = own.log.divergence(&sync.log) == Some(own.log.end());
                if !is_prefix && !own.rules().broken(Mutation::ByOffset) {
                    return;
                }
                own.log.follow(&sync.log);
                out.push(own.label());
                self.link = Link::Streaming;
            }
            SyncKind::Slots { .. } | SyncKind::Full => {
                if own.shard.is_in_sync(own.me) && !own.rules().broken(Mutation::CopyInSync) {
                    return;
                }
                own.discard();
                self.link = Link::Copying { source: sync.log };
                out.push(Output::Copy { session: sync.session, kind: sync.kind });
            }
        }
    }

    pub(super) fn copied(
        &mut self,
        own: &mut Own,
        now: Time,
        session: Session,
        end: ReplicationOffset,
        out: &mut Vec<Output>,
    ) {
        let Link::Copying { source } = &self.link else { return };
        if session != own.session {
            return;
        }
        let mut log = source.clone();
        log.grow(end);
        own.log = log.up_to(end);
        out.push(own.label());
        self.link = Link::Streaming;
        (self.heard, self.failed_resyncs) = (now, 0);
        answer(own, now, session, Some(own.log.end()), Pledge::Nothing, out);
    }

    /// Tells the primary at once of a sync that it is waiting for.
    pub(super) fn disk(&mut self, own: &mut Own, now: Time, disk: DiskState, out: &mut Vec<Output>) {
        let is_awaited = own.disk.strict || !own.disk.synced.covers(own.sync_to);
        own.disk = disk;
        if is_awaited && matches!(self.link, Link::Streaming) && own.fence <= own.shard.epoch {
            answer(own, now, own.session, Some(own.held()), Pledge::Nothing, out);
        }
    }

    pub(super) fn link_lost(&mut self, own: &mut Own, now: Time, session: Session, out: &mut Vec<Output>) {
        if session != own.session || matches!(self.link, Link::Backoff { .. }) {
            return;
        }
        let was_copying = matches!(self.link, Link::Copying { .. });
        self.failed_resyncs = self.failed_resyncs.saturating_add(was_copying.into());
        // Each attempt costs the primary a walk over its slots, and the cause may last.
        match self.failed_resyncs.checked_sub(2).filter(|_| was_copying) {
            Some(doublings) => {
                let Timings { retry_ms, copy_ms, .. } = *own.timings();
                let wait_ms = retry_ms.saturating_mul(2u64.saturating_pow(doublings)).min(copy_ms);
                self.link = Link::Backoff { until: now.after(wait_ms) };
            }
            None => self.greet(own, now, out),
        }
    }

    pub(super) fn append(&mut self, own: &mut Own, now: Time, append: Append, out: &mut Vec<Output>) {
        let expected =
            append.epoch == own.shard.epoch && append.session == own.session && own.fence <= append.epoch;
        if !expected && !own.rules().broken(Mutation::OldEpoch) {
            // Only the primary of the view can be told: of an earlier one no address is kept.
            if append.epoch == own.shard.epoch && append.epoch < own.fence {
                answer(own, now, append.session, None, Pledge::Refusal, out);
            }
            return;
        }
        let offset = match self.link {
            Link::Greeting { .. } | Link::Backoff { .. } => return,
            Link::Copying { .. } => None,
            Link::Streaming if append.start > own.log.end() => return self.greet(own, now, out),
            Link::Streaming => Some(self.take(own, &append, out)),
        };
        self.heard = now;
        let timings = own.settings.timings;
        // The primary removes a replica long before its queue is this long.
        let latest = append.sent.after(timings.slow_ms.saturating_mul(2));
        let queued_ms = self.primary_clock.at_receipt(append.sent, now, latest).since(append.sent);
        // A session's first append echoes no answer of it, and may be the last header before a long value on a slow link.
        let heard = append.heard.unwrap_or_default().max(self.greeted);
        self.heard_back = self.heard_back.max(heard.after(queued_ms).min(now));
        let pledge = match append.resigned {
            true => {
                own.promise.release(now, append.epoch, append.sent);
                Pledge::Release(append.sent)
            }
            // A primary that sends but hears nothing would never be replaced: each of its pings would renew the promise.
            false if self.silence_ms(now) >= timings.suspect_ms => Pledge::Nothing,
            false if now < self.withholds_until => Pledge::Nothing,
            false => {
                own.promise.give(now, append.epoch, append.sent, &timings);
                Pledge::Promise(append.sent)
            }
        };
        answer(own, now, append.session, offset, pledge, out);
    }

    fn take(&mut self, own: &mut Own, append: &Append, out: &mut Vec<Output>) -> ReplicationOffset {
        let start = own.log.end();
        if append.end > start {
            own.log.grow(append.end);
            out.push(Output::Apply { start, end: append.end });
        }
        own.commit = own.commit.max(append.commit.min(own.log.end()));
        own.sync_to = own.sync_to.max(append.sync_to).max(own.baseless);
        own.must_store = own.must_store.max(append.sync_to);
        own.held()
    }

    pub(super) fn fence(&mut self, own: &mut Own, now: Time, fence: Fence, out: &mut Vec<Output>) {
        let by_name = own.rules().broken(Mutation::ByName) && fence.member.node == own.me.node;
        if fence.member != own.me && !by_name {
            return;
        }
        // A life that holds no log stands for nothing.
        let nothing = Position { epoch: own.shard.epoch, offset: ReplicationOffset(0) };
        let ours = own.log.history() == Some(History(own.shard.history));
        let position = own.log.position().filter(|_| ours);
        let Some(position) = position.or(by_name.then_some(nothing)) else { return };
        // Whoever has left the in-sync set since is not promoted, and would wait in vain for the fence to end.
        let has_left = own.shard.isr_version > fence.isr_version && !own.shard.is_in_sync(own.me);
        if fence.epoch < own.fence || fence.epoch <= own.shard.epoch || (has_left && !by_name) {
            return;
        }
        if fence.forced {
            // Until the fence is repeated when the promise is over, and once more if that is lost. A leader that is gone repeats nothing.
            let Timings { retry_ms, .. } = *own.timings();
            self.withholds_until = now.after(own.timings().promise_ms() + 2 * retry_ms);
        }
        let open = own.promise.ends_in(now).filter(|_| !own.rules().broken(Mutation::IgnorePromise));
        let answer = match open {
            Some(ends_in_ms) => FenceAnswer::Promised { ends_in_ms },
            None => {
                own.fence = fence.epoch;
                own.fenced_at = Some(own.fenced_at.unwrap_or(0).max(fence.isr_version));
                FenceAnswer::Fenced(position)
            }
        };
        out.push(Output::Fenced(Fenced { member: own.me, epoch: fence.epoch, answer }));
    }
}

/// Tells the primary what this replica holds. It is called after all else, so that nothing is said before it is so.
fn answer(
    own: &mut Own,
    now: Time,
    session: Session,
    offset: Option<ReplicationOffset>,
    pledge: Pledge,
    out: &mut Vec<Output>,
) {
    if own.disk.synced == Synced::NoBase {
        own.baseless = own.log.end();
    }
    let synced = match own.disk.synced {
        // So nothing counts as durable before this member would demand it of others as the primary.
        Synced::Saved(saved) => Synced::Saved(saved.min(own.must_store)),
        synced if synced.covers(own.baseless) => synced,
        Synced::Unlogged | Synced::NoBase | Synced::UpTo(_) => Synced::NoBase,
    };
    let ack = Ack { member: own.me, session, epoch: own.shard.epoch, offset, synced, pledge, sent: now };
    out.push(Output::Send { to: own.shard.primary, message: Message::Ack(ack) });
}
