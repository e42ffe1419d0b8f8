//! The entry node's side of the proxy port: sends a client's round of requests, and writes the replies in order.
//!
//! Every command on data goes through a channel, even to this node, so order and retries follow one set of rules
//! ([`nuthatch_cluster::forwarding::retry`]). [`keyed`] sends requests by slot, and [`fan_out`] to several nodes.

mod blocking;
mod channel;
mod channels;
mod clients;
mod fan_out;
mod info;
mod keyed;
mod links;
mod merge;
mod messages;
mod query;
mod reattach;
mod recovery;
mod redirect;
mod replicas;
mod scan;
mod shared;
mod split;
mod users;
mod writes;

use std::ops::Range;
use std::rc::Rc;
use std::task::Context;
use std::time::{Duration, Instant};

use nuthatch_proto::internal::command_table::Targets;
use nuthatch_proto::resp::ReplyWriter;
use tokio::time::timeout;

use self::blocking::Blocking;
pub(super) use self::channels::Channels;
pub(super) use self::links::Links;
use super::socket::{Closed, OnEof, Socket};
use crate::cluster::metadata::reattach::Attachment;
use crate::dispatch::forward::owner;
use crate::dispatch::thread::{READ_LEN, REPLIES_MAX, Thread};
use crate::state::proxy::{Kind, Request, Round};
use crate::state::routes::Routes;
use crate::state::session::Session;
use crate::sys::clock;
use crate::sys::memory::Exempt;
use crate::transport::pipe::{Buffer, End};

const NOT_RUN: &[u8] =
    b"-CLUSTERDOWN The command was not run: its primary is unavailable (see proxy-timeout)\r\n";
const UNCERTAIN: &[u8] =
    b"-UNCERTAIN The connection to the primary was lost: the write may have been applied\r\n";

/// The delay before a retry grows with the time waited, within this range. A new topology ends it.
const RETRY_DELAY: Range<Duration> = Duration::from_millis(1)..Duration::from_millis(50);

/// A new primary waits so long for a client to take its replies, which it must do before it can move.
const SLOW_READER: Duration = Duration::from_millis(100);

/// A connection's buffers for replies.
#[derive(Default)]
pub(super) struct Replies {
    /// Those that the batch has written itself, and how many bytes of them were passed on.
    own: Buffer,
    passed: usize,
    /// Those that have arrived and wait for earlier ones.
    kept: Buffer,
    /// Those that are ready for the socket.
    ready: Vec<u8>,
    /// After so many bytes of them, the connection closes (`proxy-uncertain close`).
    close_at: Option<usize>,
    /// While present, it takes the reply in place of the client.
    withheld: Option<Vec<u8>>,
    exempt: Exempt,
}

fn is_uncertain(reply: &[u8]) -> bool {
    reply.starts_with(b"-UNCERTAIN ")
}

/// What became of a request on a channel.
enum Outcome {
    /// Where its reply is kept.
    Answered(Range<usize>),
    NotRun,
    Lost,
}

/// One round on its way.
struct Exchange<'a, 's> {
    thread: &'a Thread,
    socket: &'a mut Socket<'s>,
    session: &'a mut Session,
    channels: &'a mut Channels,
    replies: &'a mut Replies,
    blocking: Option<Blocking>,
    /// A node could not be reached, so the delay is no planned one.
    has_met_failure: bool,
    /// The client has published a message that only the broadcast delivers.
    must_pace: bool,
    /// Since when requests have been refused.
    refused_since: Option<Instant>,
}

/// Forwards what the last batch has left in the session, and sends all replies of that batch.
/// `is_postponed`: the batch has ended at a command that must follow them.
pub(super) async fn forward(
    thread: &Thread,
    socket: &mut Socket<'_>,
    session: &mut Session,
    channels: &mut Channels,
    replies: &mut Replies,
    is_postponed: bool,
) -> Result<(), Closed> {
    {
        let own = &mut thread.scratch.borrow_mut().replies;
        replies.own.extend(own);
        own.clear();
        own.shrink_to(2 * REPLIES_MAX);
    }
    let mut round = session.proxy.as_mut().map(|proxy| std::mem::take(&mut proxy.round)).unwrap_or_default();
    session.client.begin_wait(round.bytes.len());
    let ended = Exchange {
        thread,
        socket,
        session,
        channels,
        replies,
        blocking: None,
        has_met_failure: false,
        must_pace: false,
        refused_since: None,
    }
    .run(&mut round, is_postponed)
    .await;
    if replies.close_at.is_some() {
        socket.flush().await?;
        Box::pin(socket.linger()).await;
    }
    ended?;
    session.client.end_wait(clock::now());
    round.clear();
    if let Some(proxy) = &mut session.proxy {
        proxy.round = round;
    }
    Ok(())
}

impl Exchange<'_, '_> {
    async fn run(&mut self, round: &mut Round, is_postponed: bool) -> Result<(), Closed> {
        self.session.client.report_forwarded(self.session.db, self.session.last_command);
        // Before the channels hear of a redirection that may be refused.
        if round.is_about_clients() {
            Box::pin(self.client_requests(round)).await?;
        }
        let mut reads_messages = is_postponed && round.requests.is_empty();
        if self.channels.sync(self.session) || reads_messages {
            self.await_sync().await?;
        } else if self.channels.is_stale {
            self.routes().await;
        }

        self.thread.counters.proxy_requests.add(round.requests.len() as u64);
        if !round.requests.is_empty() && !round.is_about_clients() {
            self.send_round(round).await?;
            // The messages of its last request precede the replies that this node writes.
            reads_messages =
                (is_postponed || self.replies.passed < self.replies.own.len()) && self.interleaves_messages();
            if reads_messages {
                self.await_sync().await?;
                self.session.client.take_all_pushes(&mut self.replies.ready);
            }
        }
        if let Some(proxy) = &mut self.session.proxy {
            // It holds for the rest of a pipeline.
            proxy.has_read_messages =
                (proxy.has_read_messages || reads_messages) && (is_postponed || self.socket.input.is_ready());
        }
        self.send_replies(reads_messages).await?;
        if self.must_pace {
            self.await_broadcast().await?;
        }
        // After the replies, so that the client does not wait for it.
        if self.suits_replicas(round) && !self.knows_position() && !Box::pin(self.fetch_position()).await? {
            self.pause_replica_reads();
        }
        let is_unserved =
            self.refused_since.is_some() || (self.channels.open.is_empty() && self.channels.is_listening());
        // Its next connection may reach a member.
        if is_unserved && self.channels.links.is_stranded() { Err(Closed) } else { Ok(()) }
    }

    async fn send_round(&mut self, round: &mut Round) -> Result<(), Closed> {
        let first = &round.requests[0];
        self.pass_own(first.position);
        if let Kind::Blocking | Kind::FanOut(Targets::Written, _) = first.kind {
            self.blocking = Some(Blocking::new(matches!(first.kind, Kind::Blocking), &self.thread.routes()));
            self.flush().await?;
            self.session.release_invalidations();
        }
        match first.kind {
            _ if !round.shared.is_empty() => Box::pin(self.share(round)).await?,
            Kind::FanOut(..) | Kind::Scan(_) => Box::pin(self.fan_out(round)).await?,
            Kind::Position => Box::pin(self.position(first)).await?,
            Kind::Info(ref sections) => Box::pin(self.info(round, sections.as_args())).await?,
            Kind::Clients(_) => {}
            Kind::Plain
            | Kind::Split(..)
            | Kind::Publish(_)
            | Kind::Blocking
            | Kind::Watch
            | Kind::Exec(_) => self.by_slot(round).await?,
        }
        self.blocking = None;
        Ok(())
    }

    /// Sends the client its remaining replies, and then its pushes.
    async fn send_replies(&mut self, with_all_pushes: bool) -> Result<(), Closed> {
        self.pass_own(self.replies.own.len());
        self.replies.own.clear();
        self.replies.kept.clear();
        self.replies.passed = 0;
        // Only now, because an invalidation must follow the reply that it is about.
        if with_all_pushes {
            self.session.client.take_all_pushes(&mut self.replies.ready);
        } else if self.session.client.is_pushed() {
            self.session.client.take_pushes(&mut self.replies.ready);
        }
        self.session.client.report_forwarded(self.session.db, self.session.last_command);
        self.send_ready()?;
        if !self.socket.is_flushed() && self.session.client.is_subscribed() {
            Box::pin(self.flush_listening()).await?;
        }
        self.await_reader().await?;
        self.session.release_invalidations();
        Ok(())
    }

    /// Waits until the primaries that answer have applied the client's subscriptions, and their earlier messages have arrived.
    async fn await_sync(&mut self) -> Result<(), Closed> {
        self.routes().await;
        let check = owner::message(&[owner::CHECK]);
        self.channels.open.iter_mut().for_each(|channel| channel.send(&check, 1));
        for index in 0..self.channels.open.len() {
            self.receive(index).await?;
        }
        Ok(())
    }

    /// Waits for the next reply on a channel.
    async fn receive(&mut self, index: usize) -> Result<Outcome, Closed> {
        let start = self.replies.kept.len();
        let received = if self.blocking.is_some() {
            self.await_unblocked(index).await?
        } else {
            let (channels, kept) = (&mut *self.channels, &mut self.replies.kept);
            let poll = |cx: &mut Context<'_>| {
                channels.open[index].poll_reply(cx, &channels.client, |reply| kept.extend(reply))
            };
            self.socket.wait(OnEof::Continue, poll).await?
        };
        self.has_met_failure |= received.is_err();
        let state = &mut self.channels.open[index].state;
        self.must_pace |= std::mem::take(&mut state.must_pace);
        let is_result = std::mem::take(&mut state.is_result);
        match received {
            _ if !channel::may_hold(&self.session.client, self.replies.kept.len()) => Err(Closed),
            Ok(()) if !is_result && owner::is_refusal(&self.replies.kept[start..]) => {
                self.channels.open[index].state.is_fenced = true;
                Ok(Outcome::NotRun)
            }
            Ok(())
                if self.channels.open[index].state.is_replica
                    && self.replies.kept[start..].starts_with(b"-BUSY ") =>
            {
                Ok(Outcome::NotRun)
            }
            Ok(()) => Ok(Outcome::Answered(start..self.replies.kept.len())),
            Err(End::Unreachable) => Ok(Outcome::NotRun),
            Err(End::Broken | End::Closed) => Ok(Outcome::Lost),
        }
    }

    /// Whether this reply to a write means that the whole in-sync set has it.
    fn is_replicated(&self, reply: &Range<usize>) -> bool {
        self.channels.links.cluster.replication().reign.is_insync(self.session.durability)
            && !is_uncertain(&self.replies.kept[reply.clone()])
    }

    /// Whether requests have been refused for `proxy-timeout`.
    fn has_timed_out(&mut self) -> bool {
        self.refused_since.get_or_insert_with(clock::monotonic).elapsed() >= self.channels.links.timeout()
            || self.channels.links.is_stranded()
    }

    /// Waits before the next attempt, unless the topology has changed since the last one.
    async fn back_off(&mut self, routes: &Rc<Routes>) -> Result<(), Closed> {
        self.thread.counters.proxy_retries.add(1);
        self.flush().await?;
        let waited = self.refused_since.map_or(Duration::ZERO, |since| since.elapsed());
        let mut wakeup = self.channels.next_topology(waited.clamp(RETRY_DELAY.start, RETRY_DELAY.end));
        if Rc::ptr_eq(routes, &self.thread.routes()) {
            self.socket.wait(OnEof::Continue, |cx| wakeup.as_mut().poll(cx)).await?;
        }
        let is_cancelled = match &self.blocking {
            Some(blocking) => {
                self.socket.has_timed_out() || (blocking.was_blocked() && self.must_cancel()?)
            }
            None => false,
        };
        // A client that has left during an outage may repeat the request on another connection.
        let is_abandoned = is_cancelled || (self.socket.has_eof() && self.has_met_failure);
        if is_abandoned { Err(Closed) } else { Ok(()) }
    }

    /// Writes the reply to a request from the replies that are kept, which have about so many bytes for it.
    fn answer(&mut self, request: &Request, size: usize, write: impl FnOnce(&[u8], &mut ReplyWriter<'_>)) {
        if let Some(withheld) = &mut self.replies.withheld {
            return write(&self.replies.kept, &mut ReplyWriter::new(withheld, self.session.protocol()));
        }
        // A reply about clients may stand inside that of a transaction.
        if self.session.client.is_pushed()
            && self.interleaves_messages()
            && !matches!(request.kind, Kind::Clients(_))
        {
            self.session.client.take_all_pushes(&mut self.replies.ready);
        }
        self.pass_own(request.position);
        let Replies { kept, ready, exempt, close_at, .. } = &mut *self.replies;
        if size > REPLIES_MAX {
            exempt.resize(2 * (ready.len() + size));
        }
        if !request.is_silent {
            let start = ready.len();
            write(kept, &mut ReplyWriter::new(ready, self.session.protocol()));
            if is_uncertain(&ready[start..])
                && self.thread.node.config.settings().service.proxy.closes_if_uncertain
            {
                close_at.get_or_insert(start);
            }
        }
    }

    /// Counts an error of the proxy port's own.
    fn error(&self, is_uncertain: bool) -> &'static [u8] {
        let counters = &self.thread.counters;
        let (counter, error) = if is_uncertain {
            (&counters.proxy_uncertain, UNCERTAIN)
        } else {
            (&counters.proxy_failed, NOT_RUN)
        };
        counter.add(1);
        counters.error_replies.add(1);
        self.thread.node.telemetry.error(error);
        error
    }

    fn pass_own(&mut self, up_to: usize) {
        let Replies { own, passed, ready, .. } = &mut *self.replies;
        ready.extend_from_slice(&own[std::mem::replace(passed, up_to)..up_to]);
    }

    async fn flush(&mut self) -> Result<(), Closed> {
        self.send_ready()?;
        self.await_reader().await
    }

    /// Waits until the client has taken its replies.
    async fn await_reader(&mut self) -> Result<(), Closed> {
        if self.socket.is_flushed() {
            return self.socket.flush().await;
        }
        if let Ok(flushed) = Box::pin(timeout(SLOW_READER, self.socket.flush())).await {
            return flushed;
        }
        let request = self.blocking.as_ref().and_then(|blocking| blocking.attachment.as_ref());
        let _excused =
            [self.channels.attachment.as_ref(), request].map(|attachment| attachment.map(Attachment::excuse));
        self.socket.flush().await
    }

    fn send_ready(&mut self) -> Result<(), Closed> {
        const CAPACITY_KEPT: usize = 16 * 1024;
        if let Some(len) = self.replies.close_at {
            self.replies.ready.truncate(len);
            return self.socket.send(&mut self.replies.ready).and(Err(Closed));
        }
        // One server runs a short pipeline before it can notice that the client has left.
        if self.socket.send(&mut self.replies.ready).is_err() && self.socket.input.len() > READ_LEN {
            return Err(Closed);
        }
        self.replies.ready.shrink_to(CAPACITY_KEPT);
        if !self.socket.is_flushed() && !self.session.authenticated() {
            return Err(self.socket.disconnect(crate::clients::Limit::OutputBuffer));
        }
        self.replies.exempt = Exempt::default();
        Ok(())
    }
}
