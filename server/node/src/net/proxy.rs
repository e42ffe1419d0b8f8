//! Drives the entry node's [state machines](nuthatch_cluster::forwarding::entry) for a client of the proxy port.
//!
//! Every command on data goes through a channel, even to this node, so order and retries follow one set of rules. This module
//! gives the machines their surroundings ([`host`]), waits when they halt, and writes the replies in order ([`replies`]).

mod clients;
mod host;
mod idle;
mod info;
mod links;
mod merge;
mod outages;
mod query;
mod redirect;
mod replies;
mod requests;
mod search;
mod shared;
mod split;
mod users;

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use nuthatch_cluster::forwarding::entry::{
    self, Barrier, Caller, Drain, Exchange, Halt, History, Host, Input, Job, Position, Profile, ReadRules,
    Step,
};
use tokio::time::{sleep, timeout};

use self::host::{Entry, Link};
use self::idle::Idle;
pub(super) use self::links::Links;
use self::replies::Replies;
use super::socket::{Awaited, Closed, OnEof, Socket};
use crate::clients::Client;
use crate::clients::maintenance::Site;
use crate::clients::tracking::Mode;
use crate::cluster::metadata::reattach::Attachment;
use crate::dispatch::forward::owner;
use crate::dispatch::thread::Thread;
use crate::state::proxy::Round;
use crate::state::session::Session;
use crate::state::shutdown::{DRAIN_FORCED_AFTER, MOVING_BUSY_AFTER};
use crate::sys::clock;

/// A new primary waits so long for a client to take its replies, which it must do before it can move.
const SLOW_READER: Duration = Duration::from_millis(100);

/// How often a publisher checks whether the members have caught up.
const PACING: Duration = Duration::from_millis(1);

type Channels = entry::Channels<Entry>;

/// What a connection to the proxy port keeps between rounds.
pub(super) struct Forwarder {
    channels: Channels,
    replies: Replies,
    idle: Idle,
}

/// What a [`Forwarder`] takes to another thread, where it opens new channels.
pub(super) struct DetachedForwarder {
    history: History,
    /// Present if a write of the client may still be on its way there. Otherwise the client uses the links of its new thread.
    link: Option<Link>,
}

/// Takes one round to the owners and back.
struct Driver<'a, 's> {
    thread: &'a Thread,
    socket: &'a mut Socket<'s>,
    session: &'a mut Session,
    channels: &'a mut Channels,
    replies: &'a mut Replies,
    idle: &'a mut Idle,
    /// An owner has refused a request of the round.
    was_refused: bool,
    /// The replies so far may end inside that of a transaction, where no push can follow.
    is_about_clients: bool,
    /// Whether a client that times out may leave requests of the round that are not sent yet.
    awaited: Awaited,
}

impl Forwarder {
    pub(super) async fn new(links: Rc<Links>, client: Arc<Client>) -> Self {
        let channels = Channels::new(Entry::new(links, client).await);
        Self { channels, replies: Replies::default(), idle: Idle::default() }
    }

    /// Whether the client would not notice new channels. The owners know which keys it tracks.
    pub(super) fn can_detach(&self, session: &Session) -> bool {
        session.tracker.is_none() && self.channels.are_replaceable()
    }

    pub(super) fn detach(mut self) -> DetachedForwarder {
        let history = self.channels.take_history();
        let link = history.has_lost_requests().then_some(self.channels.host.link);
        DetachedForwarder { history, link }
    }

    pub(super) fn restore(&mut self, detached: DetachedForwarder) {
        self.channels.restore(detached.history);
        if let Some(link) = detached.link {
            self.channels.host.link = link;
        }
    }

    /// Attends to the channels between two rounds, and starts an empty round if they need a refresh.
    pub(super) fn poll_idle(&mut self, cx: &mut Context<'_>) {
        self.idle.poll(cx, &mut self.channels);
    }

    /// Forwards what the last batch has left in the session, and sends all replies of that batch.
    /// `is_postponed`: the batch has ended at a command that must follow them.
    pub(super) async fn forward(
        &mut self,
        thread: &Thread,
        socket: &mut Socket<'_>,
        session: &mut Session,
        is_postponed: bool,
    ) -> Result<(), Closed> {
        let Self { channels, replies, idle } = self;
        replies.take_own(&mut thread.scratch.borrow_mut().replies);
        let mut round =
            session.proxy.as_mut().map(|proxy| std::mem::take(&mut proxy.round)).unwrap_or_default();
        session.client.begin_wait(round.parts.bytes.len());
        let is_about_clients = round.is_about_clients();
        let awaited = if round.requests.len() > 1 { Awaited::Turn } else { Awaited::Commit };
        let mut driver = Driver {
            thread,
            socket,
            session,
            channels,
            replies,
            idle,
            was_refused: false,
            is_about_clients,
            awaited,
        };
        let ended = driver.run(&mut round, is_postponed).await;
        if replies.must_close() {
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
}

impl Driver<'_, '_> {
    async fn run(&mut self, round: &mut Round, is_postponed: bool) -> Result<(), Closed> {
        self.session.client.report_forwarded(self.session.db, self.session.last_command);
        // Before the channels hear of a redirection that may be refused.
        if self.is_about_clients {
            Box::pin(self.client_requests(round)).await?;
        }
        let mut reads_messages = is_postponed && round.requests.is_empty();
        if self.update_channels() || reads_messages {
            Box::pin(self.barrier(Barrier::Sync)).await?;
        } else if self.idle.is_stale() {
            Box::pin(self.barrier(Barrier::Refresh)).await?;
        }

        self.thread.counters.proxy_requests.add(round.requests.len() as u64);
        self.session.client.traffic.commands.add(round.requests.len() as u64);
        if !round.requests.is_empty() && !self.is_about_clients {
            self.send_round(round).await?;
            // The messages of its last request precede the replies that this node writes.
            reads_messages = (is_postponed || self.replies.has_own()) && self.channels.interleaves_messages();
            if reads_messages {
                Box::pin(self.barrier(Barrier::Sync)).await?;
                self.session.client.take_all_pushes(&mut self.replies.ready);
            }
        }
        if let Some(proxy) = &mut self.session.proxy {
            // It holds for the rest of a pipeline.
            proxy.has_read_messages =
                (proxy.has_read_messages || reads_messages) && (is_postponed || self.socket.input.is_ready());
        }
        self.send_replies(reads_messages).await?;
        if std::mem::take(&mut self.channels.host.must_pace) {
            Box::pin(self.await_broadcast()).await?;
        }
        // After the replies, so that the client does not wait for it.
        if round.only_reads() && self.channels.may_use_replicas() && !self.channels.knows_position() {
            Box::pin(self.finish(Exchange::without_refresh(Position::ForReplicas, &self.channels.host)))
                .await?;
        }
        // Its next connection may reach a member.
        let is_unserved = self.was_refused || self.channels.is_deaf();
        if is_unserved && self.channels.host.links.is_stranded() { Err(Closed) } else { Ok(()) }
    }

    /// Tells the channels what commands on this node have changed. Returns whether their replies must wait until that has arrived.
    fn update_channels(&mut self) -> bool {
        let Some(proxy) = self.session.proxy.as_deref_mut() else { return false };
        self.channels.begin_round(proxy.watch.is_some());
        if std::mem::replace(&mut proxy.is_synced, true) {
            return false;
        }
        let names = std::mem::take(&mut proxy.subscriptions);
        let is_watching = proxy.watch.is_some();
        let Session { client, tracker, reads, .. } = &*self.session;
        let mut changes = Vec::with_capacity(names.len());
        for (kind, name) in names {
            let is_added = client.is_subscribed_to(kind, &name);
            changes.push((kind, name, is_added));
        }
        if client.is_subscribed()
            && tracker.is_none()
            && !is_watching
            && !self.channels.is_listening()
            && self.channels.host.join_subscribers()
        {
            self.channels.close_all();
        }
        let profile = Profile {
            session: owner::session(self.session),
            is_subscribed: client.is_subscribed(),
            is_monitor: client.is_monitor(),
            is_broadcast: tracker.as_ref().is_some_and(|tracker| tracker.options.mode == Mode::Broadcast),
        };
        // Pushes would come from replicas as well as from primaries.
        let staleness = reads.staleness.filter(|_| tracker.is_none() && !client.is_restricted());
        self.channels.update(profile, ReadRules { staleness, token: reads.token().cloned() }, &changes)
    }

    async fn barrier(&mut self, barrier: Barrier) -> Result<(), Closed> {
        self.idle.note_refresh();
        self.finish(Exchange::new(barrier, &self.channels.host, None)).await.map(drop)
    }

    /// Takes an exchange whose job has no parts to its end.
    async fn finish<J: Job<Entry>>(&mut self, mut exchange: Exchange<J>) -> Result<Exchange<J>, Closed> {
        while self.step(&mut exchange).await? != Step::Done {}
        self.was_refused |= exchange.was_refused();
        Ok(exchange)
    }

    /// Takes a step, and waits as often as the exchange halts.
    async fn step<J: Job<Entry>>(&mut self, exchange: &mut Exchange<J>) -> Result<Step, Closed> {
        let mut stepped =
            exchange.step(self.channels, caller(self.thread, self.socket, &self.session.client));
        loop {
            self.socket.check_open()?;
            let halt = match stepped {
                Ok(step) => return Ok(step),
                Err(Halt::Disconnect) => return Err(Closed),
                Err(halt @ (Halt::ForInput | Halt::Until(_))) => halt,
            };
            let is_blocking = exchange.is_blocking();
            if is_blocking && self.session.client.is_pushed() {
                self.session.client.take_pushes(&mut self.replies.ready);
            }
            let mut timer = None;
            let may_notify = !self.is_about_clients;
            let has_notices = may_notify && self.session.client.has_notices();
            if has_notices {
                self.session.client.take_notices(&mut self.replies.ready);
            }
            if (is_blocking || has_notices || halt != Halt::ForInput) && self.replies.has_ready() {
                Box::pin(self.flush()).await?;
            }
            if let Halt::Until(time) = halt {
                let host = &self.channels.host;
                if host.has_outages() {
                    // A primary that has crashed announces nothing.
                    self.thread.node.pause.failovers.raise(Site::OtherNode);
                }
                timer = Some(host.links.next_topology(Duration::from_millis(time.since(host.now()))));
            }
            let known = caller(self.thread, self.socket, &self.session.client);
            let on_eof = match (is_blocking, known.input) {
                (true, Input::Open) => OnEof::Close,
                (false, _) if self.session.awaits_replies() => OnEof::CloseIfTimedOut(self.awaited),
                _ => OnEof::Continue,
            };
            let Self { thread, channels, session, .. } = self;
            let waited = self.socket.wait(on_eof, |cx| {
                let stepped =
                    exchange.step(channels, Caller { drain: drain(thread, &session.client), ..known });
                let is_waiting = stepped == Err(halt)
                    && !(is_blocking && session.client.is_pushed())
                    && !(may_notify && session.client.has_notices())
                    && timer.as_mut().is_none_or(|timer| timer.as_mut().poll(cx).is_pending());
                if is_waiting { Poll::Pending } else { Poll::Ready(stepped) }
            });
            stepped = match waited.await {
                Err(Closed) if on_eof == OnEof::Close && self.socket.has_eof() => Err(halt),
                stepped => stepped?,
            };
        }
    }

    /// Sends the client its remaining replies, and then its pushes.
    async fn send_replies(&mut self, with_all_pushes: bool) -> Result<(), Closed> {
        self.replies.pass_all_own();
        self.channels.kept.clear();
        // Only now, because an invalidation must follow the reply that it is about.
        if with_all_pushes {
            self.session.client.take_all_pushes(&mut self.replies.ready);
        } else if self.session.client.is_pushed() {
            self.session.client.attach_pushes(&mut self.replies.ready, &mut self.replies.attached);
        }
        self.session.client.report_forwarded(self.session.db, self.session.last_command);
        self.replies.send(self.socket, self.session)?;
        if !self.socket.is_flushed() && self.session.client.is_subscribed() {
            Box::pin(self.flush_listening()).await?;
        }
        self.await_reader().await?;
        self.session.release_invalidations();
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Closed> {
        self.replies.send(self.socket, self.session)?;
        self.await_reader().await
    }

    /// Waits until the client has taken its replies, or has sent more than those.
    async fn await_reader(&mut self) -> Result<(), Closed> {
        if self.socket.is_flushed() {
            return self.socket.flush().await;
        }
        if let Ok(flushed) = Box::pin(timeout(SLOW_READER, self.socket.flush_or_run_ahead())).await {
            return flushed;
        }
        let Entry { attachment, waiter, .. } = &self.channels.host;
        let _excused = [attachment, waiter].map(|attachment| attachment.as_ref().map(Attachment::excuse));
        self.socket.flush_or_run_ahead().await
    }

    /// Waits for a slow subscriber. Its backlog gathers here, where it outlasts the primary.
    async fn flush_listening(&mut self) -> Result<(), Closed> {
        while !self.socket.is_flushed() {
            if self.idle.is_stale() {
                self.barrier(Barrier::Refresh).await?;
                self.channels.kept.clear();
            }
            let mut flush = pin!(self.socket.flush());
            std::future::poll_fn(|cx| {
                self.idle.poll(cx, self.channels);
                if self.idle.is_stale() { Poll::Ready(Ok(())) } else { flush.as_mut().poll(cx) }
            })
            .await?;
        }
        Ok(())
    }

    /// Slows a publisher down to the pace of the members, which would otherwise miss messages.
    async fn await_broadcast(&mut self) -> Result<(), Closed> {
        while self.channels.host.links.cluster.broadcast().is_congested() {
            let mut delay = pin!(sleep(PACING));
            self.socket.wait(OnEof::Continue, |cx| delay.as_mut().poll(cx)).await?;
        }
        Ok(())
    }
}

#[inline]
fn caller(thread: &Thread, socket: &Socket<'_>, client: &Client) -> Caller {
    let input = match socket.has_eof() {
        false => Input::Open,
        true if socket.has_timed_out() => Input::TimedOut,
        true => Input::HalfClosed,
    };
    Caller { input, drain: drain(thread, client) }
}

#[inline]
fn drain(thread: &Thread, client: &Client) -> Drain {
    match thread.node.draining_since.get().map(Instant::elapsed) {
        None => Drain::No,
        // Its blocked command may still end by itself, and the client then moves without an error.
        Some(elapsed) if elapsed < MOVING_BUSY_AFTER && client.is_moving() => Drain::No,
        Some(elapsed) if elapsed < DRAIN_FORCED_AFTER => Drain::Begun,
        Some(_) => Drain::Overdue,
    }
}
