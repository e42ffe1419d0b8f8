//! Subscriptions that outlive their connections.
//!
//! One task per subscription assigns each channel to a node and keeps a [`listener`] for each of those nodes. A listener
//! hands back the channels that it can no longer serve. They are assigned again after a pause, and once a node has
//! confirmed them the subscriber gets an [`Event::Gap`].

mod listener;

use std::collections::{HashMap, HashSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::Stream;
use nuthatch_proto::slot::Slot;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};

use self::listener::Listener;
use crate::args::encode;
use crate::backoff::Backoff;
use crate::node::Node;
use crate::topology::Cluster;
use crate::{ArgList, Client, Effect, Error, ErrorKind};

/// What a buffered event costs besides its bytes.
const EVENT_OVERHEAD: usize = 128;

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
/// It ends, after an error, only if a server refuses the credentials or a channel. A subscriber that does not keep up fills
/// its [buffer](crate::Builder::queue_bytes); then the server drops the connection, and a gap follows.
#[derive(Debug)]
pub struct Subscription {
    events: mpsc::UnboundedReceiver<Buffered>,
    /// Aborted on drop.
    _task: JoinSet<()>,
}

type Buffered = (Result<Event, Error>, Option<OwnedSemaphorePermit>);

impl Subscription {
    /// The next event. Cancel-safe.
    pub async fn recv(&mut self) -> Option<Result<Event, Error>> {
        self.events.recv().await.map(|(event, _)| event)
    }
}

impl Stream for Subscription {
    type Item = Result<Event, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.events.poll_recv(cx).map(|buffered| buffered.map(|(event, _)| event))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    Pattern,
    Sharded,
}

/// The sending side of a subscription's buffer.
#[derive(Clone)]
struct Buffer {
    events: mpsc::UnboundedSender<Buffered>,
    space: Arc<Semaphore>,
    capacity: usize,
}

impl Buffer {
    async fn send(&self, event: Event) {
        let bytes = match &event {
            Event::Message(message) => message.channel.len() + message.payload.len(),
            Event::Gap(channel) => channel.len(),
        };
        let cost = (bytes + EVENT_OVERHEAD).min(self.capacity) as u32;
        let permit = Arc::clone(&self.space).acquire_many_owned(cost).await.ok();
        // Without a subscriber, this task is about to be aborted.
        let _ = self.events.send((Ok(event), permit));
    }
}

/// A channel or pattern on its way to a listener.
struct Assignment {
    channel: Bytes,
    /// It has been active before, so its confirmation ends a gap.
    resumed: bool,
}

/// What a listener tells the supervisor.
enum Report {
    Confirmed(Bytes),
    Lost(Assignment),
    Refused(Error),
}

struct Supervisor {
    cluster: Arc<Cluster>,
    kind: Kind,
    buffer: Buffer,
    reports: mpsc::UnboundedSender<Report>,
    listeners: HashMap<Arc<str>, mpsc::UnboundedSender<Assignment>>,
    tasks: JoinSet<()>,
}

impl Supervisor {
    async fn run(
        mut self,
        mut unconfirmed: HashSet<Bytes>,
        mut reports: mpsc::UnboundedReceiver<Report>,
        ready: oneshot::Sender<Result<(), Error>>,
    ) {
        let mut waiting: Vec<_> =
            unconfirmed.iter().map(|c| Assignment { channel: c.clone(), resumed: false }).collect();
        let (mut ready, mut backoff, mut retry_at) = (Some(ready), Backoff::default(), Instant::now());
        let error = loop {
            tokio::select! {
                () = sleep_until(retry_at), if !waiting.is_empty() => self.assign(std::mem::take(&mut waiting)),
                Some(report) = reports.recv() => match report {
                    Report::Confirmed(channel) => {
                        unconfirmed.remove(&channel);
                        if unconfirmed.is_empty() {
                            backoff = Backoff::default();
                            ready.take().map(|ready| ready.send(Ok(())));
                        }
                    }
                    Report::Lost(assignment) => {
                        if waiting.is_empty() {
                            self.cluster.suspect();
                            retry_at = Instant::now() + backoff.next();
                        }
                        unconfirmed.insert(assignment.channel.clone());
                        waiting.push(assignment);
                    }
                    Report::Refused(error) => break error,
                },
            }
        };
        match ready {
            Some(ready) => drop(ready.send(Err(error))),
            None => drop(self.buffer.events.send((Err(error), None))),
        }
    }

    fn assign(&mut self, assignments: Vec<Assignment>) {
        while self.tasks.try_join_next().is_some() {}
        self.listeners.retain(|_, listener| !listener.is_closed());
        let any = self.cluster.target(None);
        for assignment in assignments {
            let node = match self.kind {
                Kind::Sharded => self.cluster.target(Some(Slot::of_key(&assignment.channel))),
                Kind::Plain | Kind::Pattern => Arc::clone(&any),
            };
            if let Err(unsent) = self.listener(node).send(assignment) {
                let _ = self.reports.send(Report::Lost(unsent.0));
            }
        }
    }

    fn listener(&mut self, node: Arc<Node>) -> &mpsc::UnboundedSender<Assignment> {
        self.listeners.entry(Arc::clone(node.address())).or_insert_with(|| {
            let (sender, assignments) = mpsc::unbounded_channel();
            let (cluster, buffer, reports) =
                (Arc::clone(&self.cluster), self.buffer.clone(), self.reports.clone());
            self.tasks.spawn(Listener::new(cluster, node, self.kind, buffer, reports).run(assignments));
            sender
        })
    }
}

impl Client {
    /// Subscribes to channels. Returns once the subscription is active.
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
    pub async fn subscribe(&self, channels: impl ArgList) -> Result<Subscription, Error> {
        self.start_subscription(Kind::Plain, distinct(channels)?).await
    }

    /// Subscribes to the channels that match glob patterns.
    pub async fn psubscribe(&self, patterns: impl ArgList) -> Result<Subscription, Error> {
        self.start_subscription(Kind::Pattern, distinct(patterns)?).await
    }

    /// Subscribes to shard channels, each at the owner of its slot. They may be in different slots.
    pub async fn ssubscribe(&self, channels: impl ArgList) -> Result<Subscription, Error> {
        self.start_subscription(Kind::Sharded, distinct(channels)?).await
    }

    async fn start_subscription(&self, kind: Kind, channels: HashSet<Bytes>) -> Result<Subscription, Error> {
        let capacity = self.cluster.options().queue_bytes.min(Semaphore::MAX_PERMITS).min(u32::MAX as usize);
        let ((sender, events), (reports, received)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let buffer = Buffer { events: sender, space: Arc::new(Semaphore::new(capacity)), capacity };
        let (cluster, listeners, tasks) = (Arc::clone(&self.cluster), HashMap::new(), JoinSet::new());
        let (mut task, (ready, is_ready)) = (JoinSet::new(), oneshot::channel());
        task.spawn(
            Supervisor { cluster, kind, buffer, reports, listeners, tasks }.run(channels, received, ready),
        );
        match timeout_at(self.deadline(), is_ready).await {
            Ok(Ok(result)) => result.map(|()| Subscription { events, _task: task }),
            Ok(Err(_)) | Err(_) => Err(Error::new(ErrorKind::Deadline, Effect::NotSent)),
        }
    }
}

fn distinct(channels: impl ArgList) -> Result<HashSet<Bytes>, Error> {
    let channels = channels.into_iter().map(encode).collect::<Result<HashSet<_>, _>>()?;
    if channels.is_empty() { Err(Error::invalid("a subscription needs a channel")) } else { Ok(channels) }
}
