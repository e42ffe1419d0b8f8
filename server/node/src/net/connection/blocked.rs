//! A connection while it is blocked: what it listens to, and how it goes on.
//!
//! It listens to its letterbox, to the clock, to pushes, and to its socket, from which it reads on. What the client
//! sends is kept for later, within the limit of every request; but a client that goes away must be noticed at once, so
//! that it is not given an element.
//!
//! Whoever ends the wait decides: when the time is up, the connection itself does so only if nobody else was faster,
//! and otherwise an outcome is on its way.

use std::future::{Future, pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use nuthatch_cluster::replication::answer::Stake;
use nuthatch_engine::Outcome;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::resp::args::OwnedArgs;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::{Connection, End, Input};
use crate::clients::Client;
use crate::dispatch::ledger::{Deed, Held};
use crate::dispatch::thread::Thread;
use crate::dispatch::{Turn, account};
use crate::state::blocked::{Blocked, DEMOTED, UNBLOCKED};
use crate::sys::clock;

impl Connection<'_> {
    /// Waits for what the command asks for, and sends its reply.
    #[cold]
    pub(super) async fn blocked(&mut self, args: OwnedArgs) -> Result<Turn, End> {
        let Some(blocked) = self.session.blocked.take() else { return Ok(Turn::Done { drained: true }) };
        self.session.client.begin_wait(args.as_args().bytes());
        let outcome = self.outcome(&blocked).await;
        let (before, took) = (blocked.stake, blocked.took);
        self.session.client.end_wait(clock::now());
        let waiter = Arc::clone(blocked.wait.waiter());
        self.session.client.set_blocked(None);
        self.thread.node.engine.leave(blocked.wait);
        let mut replies = Vec::new();
        let mut reply = ReplyWriter::new(&mut replies, self.session.protocol());
        let (outcome, stake) = outcome?;
        let deed = match outcome {
            Outcome::Reply(_) if waiter.writes() => Some(Deed::Wrote),
            // That nothing has come is a word about the data too.
            Outcome::Reply(_) | Outcome::TimedOut => Some(Deed::Read),
            Outcome::Unblocked | Outcome::Demoted | Outcome::Moved => None,
        };
        match outcome {
            Outcome::Reply(bytes) => {
                account::ended_apart(self.thread, &self.session.client, args.as_args(), took);
                reply.raw(&bytes);
            }
            Outcome::TimedOut => waiter.reply_in_vain(&mut reply),
            Outcome::Unblocked => reply.error(UNBLOCKED),
            Outcome::Demoted => {
                reply.error(DEMOTED);
                account::answered_apart(self.thread, args.as_args(), &replies);
                self.send_apart(&mut replies).await?;
                return Ok(Turn::Close);
            }
            Outcome::Moved if !self.thread.node.serves_keys() => {
                reply.error(&Redirect::ClusterDown.to_string());
            }
            Outcome::Moved => return self.run_again(&args).await,
        }
        account::answered_apart(self.thread, args.as_args(), &replies);
        self.session.silence(&mut replies, 0);
        if let Some(deed) = deed {
            // There may have been no replicas when the wait began.
            let stake = stake.or(before).or_else(|| self.stake());
            let held = stake.map(|stake| Held::alone(&self.thread.node.feed, stake, deed, &replies));
            self.hold_apart(held, &mut replies).await?;
        }
        self.send_apart(&mut replies).await?;
        Ok(Turn::Done { drained: true })
    }

    /// Waits for the end of the wait.
    async fn outcome(&mut self, blocked: &Blocked) -> Result<(Outcome, Option<Stake>), End> {
        let mut alarm = pin!(until(blocked.wait.deadline(), self.thread.node.time()));
        let mut rung = false;
        loop {
            let heard = poll_fn(|cx| {
                if !rung && alarm.as_mut().poll(cx).is_ready() {
                    rung = true;
                    blocked.wait.waiter().end(Outcome::TimedOut);
                }
                if let Some(outcome) = blocked.letterbox.take() {
                    return Poll::Ready(Ok(Some(outcome)));
                }
                if self.session.client.is_killed() {
                    return Poll::Ready(Err(End::of(&self.session.client)));
                }
                if self.session.client.is_pushed() {
                    return Poll::Ready(Ok(None));
                }
                let Self { thread, stream, session, input, .. } = self;
                poll_keep(thread, stream, &session.client, input, cx).map(Err)
            });
            if let Some(outcome) = heard.await? {
                return Ok(outcome);
            }
            self.send_apart(&mut Vec::new()).await?;
        }
    }
}

/// Keeps what a client sends while it waits. Ready when the connection is at its end.
pub(super) fn poll_keep(
    thread: &Thread,
    stream: &mut TcpStream,
    client: &Client,
    input: &mut Input,
    cx: &mut task::Context<'_>,
) -> Poll<End> {
    let mut scratch = thread.scratch.borrow_mut();
    loop {
        let mut read = ReadBuf::new(&mut scratch.input);
        match Pin::new(&mut *stream).poll_read(cx, &mut read) {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Err(error)) => return Poll::Ready(error.into()),
            Poll::Ready(Ok(())) if read.filled().is_empty() => return Poll::Ready(End::Closed),
            Poll::Ready(Ok(())) => {}
        }
        thread.counters.net_input.add(read.filled().len() as u64);
        input.bytes.extend_from_slice(read.filled());
        input.ready = true;
        client.set_pending_input(input.len(), input.room());
        if input.len() as u64 > thread.node.config.settings().query_buffer_limit {
            return Poll::Ready(End::QueryTooLong);
        }
    }
}

/// Waits until then; for ever, if there is no such time.
async fn until(deadline: Option<Timestamp>, now: Timestamp) {
    match deadline {
        Some(deadline) => sleep(Duration::from_millis(deadline.0.saturating_sub(now.0))).await,
        None => pending().await,
    }
}
