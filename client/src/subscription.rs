//! Subscriptions that outlive their connections.
//!
//! The subscriptions of a client share a [`hub`], which assigns their channels to nodes and keeps one [`listener`] for each of
//! those nodes. Each subscription has its own [`inbox`], so a slow one delays no other.

mod hub;
mod inbox;
mod listener;

use std::collections::{HashMap, HashSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::Stream;
use tokio::runtime::{self, Handle};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout_at;

use self::hub::{Change, Hub};
use self::inbox::Inbox;
use crate::args::encode;
use crate::lock;
use crate::topology::Cluster;
use crate::{ArgList, Client, Effect, Error, ErrorKind};

/// A shared connection is always read, so a subscription's buffer must also hold what a server would keep for a slow subscriber.
const BUFFER_FACTOR: usize = 4;

/// A published message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The channel that it was published on.
    pub channel: Bytes,
    /// The pattern that matched, in a pattern subscription.
    pub pattern: Option<Bytes>,
    /// What was published.
    pub payload: Bytes,
}

/// What a [`Subscription`] yields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A message.
    Message(Message),
    /// The subscription to this channel or pattern was interrupted and is active again. Messages may have been missed.
    Gap(Bytes),
}

/// A stream of messages that resubscribes after a lost connection, a failover or a slot migration. Dropping it
/// unsubscribes.
///
/// It ends, after an error, only if a server refuses a channel, or credentials that have no [provider](crate::Builder::credentials).
/// A subscriber that does not keep up fills its [buffer](crate::Builder::queue_bytes); then it gets a gap in place of messages.
#[derive(Debug)]
pub struct Subscription {
    client: Client,
    hub: mpsc::UnboundedSender<Change>,
    inbox: Arc<Inbox>,
    kind: Kind,
    channels: HashSet<Bytes>,
}

// Released auto traits. The inbox's waker hides them, but a panic cannot leave it half changed.
impl std::panic::UnwindSafe for Subscription {}
impl std::panic::RefUnwindSafe for Subscription {}

impl Subscription {
    /// The next event. Cancel-safe.
    pub async fn recv(&mut self) -> Option<Result<Event, Error>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Adds channels, patterns or shard channels: the kind that the subscription began with. Returns once they are active. If it
    /// fails or is cancelled, none is added.
    ///
    /// # Errors
    /// A server refuses a channel, or does not confirm it by the deadline.
    pub async fn add(&mut self, channels: impl ArgList) -> Result<(), Error> {
        self.join(distinct(channels)?).await
    }

    /// Drops channels. Their events that are already on the way are still delivered.
    ///
    /// # Errors
    /// A channel cannot be encoded.
    pub fn remove(&mut self, channels: impl ArgList) -> Result<(), Error> {
        let channels = distinct(channels)?;
        let removed = channels.into_iter().filter(|channel| self.channels.remove(channel)).collect();
        self.leave(removed);
        Ok(())
    }

    async fn join(&mut self, mut channels: HashSet<Bytes>) -> Result<(), Error> {
        let deadline = self.client.deadline();
        let ended = || Error::new(ErrorKind::Lost("the subscription has ended".into()), Effect::NotSent);
        if self.inbox.has_ended() {
            return Err(ended());
        }
        self.client.cluster.await_recent(deadline).await?;
        channels.retain(|channel| !self.channels.contains(channel));
        let (topics, confirmations): (Vec<_>, Vec<_>) = channels
            .iter()
            .map(|channel| {
                let (ready, confirmation) = oneshot::channel();
                (((self.kind, channel.clone()), ready), confirmation)
            })
            .unzip();
        self.hub.send(Change::Join(Arc::clone(&self.inbox), topics)).map_err(|_| ended())?;
        let mut joining = Joining(self, channels);
        for confirmation in confirmations {
            let confirmed = timeout_at(deadline, confirmation).await;
            confirmed
                .map_err(|_| Error::new(ErrorKind::Deadline, Effect::NotSent))?
                .map_err(|_| ended())??;
        }
        joining.0.channels.extend(joining.1.drain());
        Ok(())
    }

    fn leave(&self, channels: HashSet<Bytes>) {
        for channel in channels {
            // The hub may have ended with its runtime.
            let _ = self.hub.send(Change::Leave(self.inbox.id(), (self.kind, channel)));
        }
    }

    fn leave_all(&mut self) {
        let channels = std::mem::take(&mut self.channels);
        self.leave(channels);
    }
}

/// Leaves channels that were not all confirmed.
struct Joining<'a>(&'a mut Subscription, HashSet<Bytes>);

impl Drop for Joining<'_> {
    fn drop(&mut self) {
        self.0.leave(std::mem::take(&mut self.1));
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.leave_all();
    }
}

impl Stream for Subscription {
    type Item = Result<Event, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let event = ready!(self.inbox.poll(cx));
        if let Some(Err(_)) = event {
            self.leave_all();
        }
        Poll::Ready(event)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    Plain,
    Pattern,
    Sharded,
}

/// A channel or a pattern.
type Topic = (Kind, Bytes);

/// The hubs of a client, one for each runtime, so that a subscription depends only on the runtime that began it.
#[derive(Default)]
pub(crate) struct Hubs(Mutex<HashMap<runtime::Id, mpsc::WeakUnboundedSender<Change>>>);

impl Hubs {
    fn current(&self, cluster: &Arc<Cluster>) -> mpsc::UnboundedSender<Change> {
        let (mut hubs, id) = (lock(&self.0), Handle::current().id());
        hubs.retain(|_, hub| hub.upgrade().is_some_and(|hub| !hub.is_closed()));
        let hub = hubs.get(&id).and_then(|hub| hub.upgrade()).unwrap_or_else(|| Hub::spawn(cluster));
        hubs.insert(id, hub.downgrade());
        hub
    }
}

impl Client {
    /// Subscribes to channels. Returns once the subscription is active.
    ///
    /// Channels and patterns that start with `__key` or `__subkey`, those of keyspace notifications, are heard on every primary.
    ///
    /// ```no_run
    /// # async fn example(client: nuthatch_client::Client) -> Result<(), nuthatch_client::Error> {
    /// use nuthatch_client::Event;
    ///
    /// let mut news = client.subscribe(["news"]).await?;
    /// while let Some(event) = news.recv().await {
    ///     match event? {
    ///         Event::Message(message) => println!("{:?}", message.payload),
    ///         Event::Gap(channel) => println!("messages on {channel:?} may have been missed"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// A server refuses a channel, or does not confirm it by the deadline.
    pub async fn subscribe(&self, channels: impl ArgList) -> Result<Subscription, Error> {
        self.start_subscription(Kind::Plain, distinct(channels)?).await
    }

    /// Subscribes to the channels that match glob patterns.
    ///
    /// # Errors
    /// A server refuses a channel, or does not confirm it by the deadline.
    pub async fn psubscribe(&self, patterns: impl ArgList) -> Result<Subscription, Error> {
        self.start_subscription(Kind::Pattern, distinct(patterns)?).await
    }

    /// Subscribes to shard channels, each at the owner of its slot. They may be in different slots.
    ///
    /// # Errors
    /// A server refuses a channel, or does not confirm it by the deadline.
    pub async fn ssubscribe(&self, channels: impl ArgList) -> Result<Subscription, Error> {
        self.start_subscription(Kind::Sharded, distinct(channels)?).await
    }

    async fn start_subscription(&self, kind: Kind, channels: HashSet<Bytes>) -> Result<Subscription, Error> {
        if channels.is_empty() {
            return Err(Error::invalid("a subscription needs a channel"));
        }
        let (hub, inbox) = (
            self.state.hubs.current(&self.cluster),
            Inbox::new(self.cluster.options().queue_bytes.saturating_mul(BUFFER_FACTOR)),
        );
        let mut subscription =
            Subscription { client: self.clone(), hub, inbox, kind, channels: HashSet::new() };
        subscription.join(channels).await?;
        Ok(subscription)
    }
}

fn distinct(channels: impl ArgList) -> Result<HashSet<Bytes>, Error> {
    channels.into_iter().map(encode).collect()
}
