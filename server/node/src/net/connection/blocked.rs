//! A connection while it is blocked: what it listens to, and how it goes on.
//!
//! It listens to its letterbox, to the clock, to pushes, and to its socket, from which it reads on. What the client
//! sends is kept for later, within the limit of every request; but a client that goes away must be noticed at once, so
//! that it is not given an element.
//!
//! Whoever ends the wait decides: when the time is up, the connection itself does so only if nobody else was faster,
//! and otherwise an outcome is on its way.

use std::future::{Future, pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use nuthatch_cluster::forwarding::annotation::{Annotation, Waiter};
use nuthatch_cluster::replication::answer::Stake;
use nuthatch_engine::Outcome;
use nuthatch_proto::command_table::{keys, lookup};
use nuthatch_proto::ids::{ReplicationOffset, Timestamp};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::{Args, Attachments, ReplyWriter};
use nuthatch_proto::slot::Slot;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::wait::Resume;
use super::{Closed, Connection};
use crate::dispatch::ledger::{Deed, Held};
use crate::dispatch::{Deferred, Turn, account};
use crate::net::socket::OnEof;
use crate::state::blocked::{Blocked, DEMOTED, REPLY_HEAD, Resumption, UNBLOCKED};
use crate::state::session::wait::Progress;
use crate::sys::clock;

/// How often XREADGROUP with CLAIM looks for entries that have become idle enough.
const CLAIM_INTERVAL: Duration = Duration::from_millis(100);

impl Connection<'_> {
    /// Waits for what the command asks for, and sends its reply.
    #[cold]
    pub(super) async fn blocked(&mut self, request: Deferred) -> Result<Resume, Closed> {
        let args = &request.args;
        let Some(Progress::Blocked(blocked)) = self.session.wait.progress.take() else {
            return Ok(Resume::Turn(Turn::Done { drained: true }));
        };
        self.session.client.begin_wait(args.as_args().bytes());
        if self.session.forwarded.stamped.is_active() && !blocked.wait.waiter().writes() {
            // Should this node fail, XREAD resumes with the IDs that `$` stands for now.
            // A failure shows in the wait, which must be left properly.
            let _ = self.send_apart(&mut suspended(&blocked.resumption(args.as_args()))).await;
        }
        let outcome = self.outcome(&blocked).await;
        let (before, took) = (blocked.stake, blocked.took);
        self.session.client.end_wait(clock::now());
        let resumption =
            matches!(outcome, Ok((Outcome::Moved, _))).then(|| blocked.resumption(args.as_args()));
        let waiter = Arc::clone(blocked.wait.waiter());
        self.session.client.set_blocked(None);
        self.thread.node.engine.leave(blocked.wait);
        self.session.client.set_awaited_keys(0);
        let mut replies = Vec::new();
        if let Some(resumption) = resumption.as_ref().filter(|_| self.session.client.forwarded.is_some()) {
            self.send_apart(&mut suspended(resumption)).await?;
        }
        let mut reply = ReplyWriter::new(&mut replies, self.session.protocol());
        let begin = reply.mark();
        let (outcome, stake) = outcome?;
        let is_timeout = matches!(outcome, Outcome::TimedOut);
        let deed = match outcome {
            Outcome::Reply(_) | Outcome::Error(_) if waiter.writes() => Some(Deed::Wrote),
            // That nothing has come is a word about the data too.
            Outcome::Reply(_) | Outcome::Error(_) | Outcome::TimedOut => Some(Deed::Read),
            Outcome::Unblocked | Outcome::Demoted | Outcome::Moved => None,
        };
        if matches!(outcome, Outcome::Reply(_) | Outcome::Error(_)) {
            account::ended_apart(self.thread, &self.session.client, args.as_args(), took);
        }
        match outcome {
            Outcome::Reply(bytes) => reply.raw(&bytes),
            Outcome::Error(text) => reply.error_bytes(&text),
            Outcome::TimedOut => waiter.reply_in_vain(&mut reply),
            Outcome::Unblocked => reply.error(UNBLOCKED),
            Outcome::Demoted => {
                reply.error(DEMOTED);
                account::answered_apart(
                    self.thread,
                    args.as_args(),
                    reply.outcome(begin),
                    reply.since(begin),
                );
                self.send_apart(&mut replies).await?;
                return Ok(Resume::Turn(Turn::Close));
            }
            Outcome::Moved if !self.thread.node.serves_keys() => {
                reply.error(&Redirect::ClusterDown.to_string());
            }
            Outcome::Moved => {
                self.session.wait.resumption = resumption.map(Box::new);
                return Ok(Resume::Retry(request));
            }
        }
        account::answered_apart(self.thread, args.as_args(), reply.outcome(begin), reply.since(begin));
        self.session.forwarded.stamped.note_reply(&replies, 0);
        self.session.silence(&mut replies, 0);
        if let Some(deed) = deed {
            // The client's next write may depend on the one that served it.
            self.thread.node.effects.log_all_writes();
            // There may have been no replicas when the wait began.
            let stake = stake.or(before).or_else(|| self.stake());
            let mut held = Held::alone(&self.thread.node.effects, stake, deed, &replies);
            if let Some(stake) = held.as_mut().and_then(|held| held.stake.as_mut()).filter(|_| is_timeout) {
                // Nothing has come for its keys. That rests on no write to other slots.
                stake.offset = stake.offset.min(self.last_write_to_keys(args.as_args()));
            }
            self.hold_apart(held, &mut replies).await?;
        }
        // A failed commit has replaced the reply with an error.
        if let Some(whole) =
            blocked.letterbox.long_reply().filter(|whole| replies == whole.bytes()[..REPLY_HEAD])
        {
            let mut attachments = Attachments::default();
            replies.clear();
            whole.append_to(&mut replies, Some(&mut attachments));
            self.socket.send_with(&mut replies, attachments)?;
        }
        self.send_apart(&mut replies).await?;
        self.note_written();
        Ok(Resume::Turn(Turn::Done { drained: true }))
    }

    fn last_write_to_keys(&self, args: Args<'_>) -> ReplicationOffset {
        let log = &self.thread.node.effects.log;
        let positions = args.get(0).and_then(lookup).and_then(|spec| keys(spec, args).ok());
        let written = positions.into_iter().flatten().map(|at| log.written(Slot::of_key(args.at(at))));
        written.max().unwrap_or_else(|| log.tip())
    }

    /// Waits for the end of the wait.
    async fn outcome(&mut self, blocked: &Blocked) -> Result<(Outcome, Option<Stake>), Closed> {
        let mut alarm = pin!(until(blocked.deadline(), self.thread.node.time()));
        let mut rung = false;
        let node = &self.thread.node;
        let mut claims = blocked.wait.claims().then(|| interval(CLAIM_INTERVAL));
        claims.iter_mut().for_each(|ticks| ticks.set_missed_tick_behavior(MissedTickBehavior::Delay));
        let floor = self.session.forwarded.stamped.active().map(|attempt| attempt.floor);
        let mut floors =
            floor.and(node.cluster.as_ref()).map(|cluster| cluster.replication().reign.floors.subscribe());
        // The entry node needs one report to know that a resent command has not crashed this node.
        let mut reported = floor.filter(|_| blocked.waited.is_zero());
        loop {
            // In this order: a pop that follows the check is logged beyond the floor.
            if let Some(report) = floors.as_mut().and_then(|floors| *floors.borrow_and_update())
                && reported < Some(report.floor.offset)
                && blocked.wait.waiter().is_waiting()
            {
                reported = Some(report.floor.offset);
                let mut annotation = Vec::new();
                Annotation::Floor(report.floor).encode(&mut annotation);
                self.send_apart(&mut annotation).await?;
            }
            let mut raised = pin!(floors.as_mut().map(watch::Receiver::changed));
            let heard = self.socket.wait(OnEof::Close, |cx| {
                if !rung && alarm.as_mut().poll(cx).is_ready() {
                    rung = true;
                    blocked.wait.waiter().end(Outcome::TimedOut);
                }
                while claims.as_mut().is_some_and(|ticks| ticks.poll_tick(cx).is_ready()) {
                    if node.engine.has_claimable(&blocked.wait, node.time()) {
                        blocked.wait.waiter().end(Outcome::Moved);
                    }
                }
                if let Some(outcome) = blocked.letterbox.take() {
                    return Poll::Ready(Some(outcome));
                }
                let is_raised = raised.as_mut().as_pin_mut().is_some_and(|raised| raised.poll(cx).is_ready());
                if is_raised || self.session.client.is_pushed() { Poll::Ready(None) } else { Poll::Pending }
            });
            match heard.await {
                // It left while its earlier replies were held.
                Ok(Some((Outcome::Unblocked, _))) if self.socket.has_left() => return Err(Closed),
                Ok(Some(outcome)) => return Ok(outcome),
                Ok(None) => {}
                Err(closed) if blocked.wait.waiter().end(Outcome::Unblocked) => return Err(closed),
                // A writer has claimed the waiter. What it pops for the client is still sent.
                Err(_) => {
                    return Ok(poll_fn(|_| blocked.letterbox.take().map_or(Poll::Pending, Poll::Ready)).await);
                }
            }
            self.send_apart(&mut Vec::new()).await?;
        }
    }
}

fn suspended(resumption: &Resumption) -> Vec<u8> {
    let waiter =
        Waiter { rank: resumption.rank.unwrap_or_default(), stream_ids: resumption.stream_ids.clone() };
    let mut annotation = Vec::new();
    Annotation::Suspended(waiter).encode(&mut annotation);
    annotation
}

/// Waits until then; for ever, if there is no such time.
async fn until(deadline: Option<Timestamp>, now: Timestamp) {
    match deadline {
        Some(deadline) => sleep(Duration::from_millis(deadline.0.saturating_sub(now.0))).await,
        None => pending().await,
    }
}
