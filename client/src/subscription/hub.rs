//! The task that keeps a client's topics subscribed, and hands their messages to the inboxes.
//!
//! A shard channel belongs on its slot's primary, keyspace notifications on every primary, and anything else on any one primary.
//! Whenever a node confirms a topic, the subscribers that had it before get a gap.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::Slot;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep_until};

use super::inbox::Inbox;
use super::listener::{Listener, Report, Request};
use super::{Event, Kind, Topic};
use crate::backoff::{Backoff, after, random};
use crate::error::{Effect, Error, ErrorKind};
use crate::node::Node;
use crate::router::{Course, Step, resolve};
use crate::topology::Cluster;

/// How often the links are compared with the slot map.
const CHECK: Duration = Duration::from_millis(500);
/// A member keeps its topics for this long against the map, which may have come from a node that lags.
const GRACE: Duration = Duration::from_secs(1);
const REPORTS_BUFFERED: usize = 64;

type Ready = oneshot::Sender<Result<(), Error>>;

pub(super) enum Change {
    Join(Arc<Inbox>, Vec<(Topic, Ready)>),
    /// With the id of an inbox.
    Leave(usize, Topic),
}

/// The inboxes of one topic, by id.
#[derive(Default)]
struct Subscribers {
    active: HashMap<usize, Arc<Inbox>>,
    joining: HashMap<usize, (Arc<Inbox>, Ready)>,
}

/// The hub's side of a listener. Dropping it closes the connection.
struct Link {
    node: Arc<Node>,
    requests: mpsc::UnboundedSender<Request>,
    /// With the numbers of the requests.
    requested: HashMap<Topic, u64>,
    confirmed: HashSet<Topic>,
    misplaced_since: Option<Instant>,
    _task: JoinSet<()>,
}

impl Link {
    fn has(&self, topic: &Topic) -> bool {
        self.confirmed.contains(topic) || self.requested.contains_key(topic)
    }

    fn send(&self, request: Request) {
        // A listener that has ended has reported that.
        let _ = self.requests.send(request);
    }
}

/// How the channels of keyspace notifications start.
const NOTIFICATIONS: [&str; 6] = [
    "__keyspace@",
    "__keyevent@",
    "__subkeyspace@",
    "__subkeyevent@",
    "__subkeyspaceitem@",
    "__subkeyspaceevent@",
];

/// Each node publishes keyspace notifications only to its own subscribers.
fn is_everywhere((kind, name): &Topic) -> bool {
    *kind != Kind::Sharded && (name.starts_with(b"__key") || name.starts_with(b"__subkey"))
}

pub(super) struct Hub {
    cluster: Arc<Cluster>,
    topics: HashMap<Topic, Subscribers>,
    links: BTreeMap<u64, Link>,
    reports: mpsc::Sender<(u64, Report)>,
    /// The node for topics that any primary serves, until it fails to take them.
    home: Option<Arc<Node>>,
    /// Numbers links and requests.
    serial: u64,
    /// Topics may be missing from nodes, or be on the wrong ones.
    unsettled: bool,
    check_at: Instant,
    backoff: Backoff,
}

impl Hub {
    /// Starts a hub that lives as long as the sender and its clones.
    pub(super) fn spawn(cluster: &Arc<Cluster>) -> mpsc::UnboundedSender<Change> {
        let ((sender, changes), (reports, received)) =
            (mpsc::unbounded_channel(), mpsc::channel(REPORTS_BUFFERED));
        let (cluster, (topics, links, serial, unsettled, backoff)) =
            (Arc::clone(cluster), Default::default());
        let hub = Self {
            cluster,
            topics,
            links,
            reports,
            home: None,
            serial,
            unsettled,
            check_at: after(CHECK),
            backoff,
        };
        tokio::spawn(hub.run(changes, received));
        sender
    }

    async fn run(
        mut self,
        mut changes: mpsc::UnboundedReceiver<Change>,
        mut reports: mpsc::Receiver<(u64, Report)>,
    ) {
        let cluster = Arc::clone(&self.cluster);
        let (mut changed, mut timer) = (pin!(cluster.changed.notified()), pin!(sleep_until(self.check_at)));
        loop {
            if timer.deadline() != self.check_at {
                timer.as_mut().reset(self.check_at);
            }
            tokio::select! {
                change = changes.recv() => match change {
                    Some(Change::Join(inbox, topics)) => self.join(&inbox, topics),
                    Some(Change::Leave(inbox, topic)) => self.leave(inbox, &topic),
                    None => return,
                },
                Some((link, report)) = reports.recv() => {
                    if self.receive(link, report) {
                        // The subscriber may only be waiting for its turn.
                        yield_now().await;
                    }
                }
                () = &mut changed => {
                    changed.set(cluster.changed.notified());
                    self.unsettled = true;
                    self.check();
                }
                () = &mut timer => self.check(),
            }
        }
    }

    fn join(&mut self, inbox: &Arc<Inbox>, topics: Vec<(Topic, Ready)>) {
        let home = self.home();
        for (topic, ready) in topics {
            self.topics
                .entry(topic.clone())
                .or_default()
                .joining
                .insert(inbox.id(), (Arc::clone(inbox), ready));
            self.place(&topic, &home);
        }
    }

    fn leave(&mut self, inbox: usize, topic: &Topic) {
        let Some(Subscribers { active, joining }) = self.topics.get_mut(topic) else { return };
        active.remove(&inbox);
        joining.remove(&inbox);
        if active.is_empty() && joining.is_empty() {
            self.unsubscribe(topic);
        }
    }

    fn unsubscribe(&mut self, topic: &Topic) -> Subscribers {
        for link in self.links.values_mut() {
            if link.confirmed.remove(topic) || link.requested.remove(topic).is_some() {
                link.send(Request::Unsubscribe(topic.clone()));
            }
        }
        self.topics.remove(topic).unwrap_or_default()
    }

    fn home(&mut self) -> Arc<Node> {
        let primaries = self.cluster.nodes();
        self.home.take_if(|home| !primaries.iter().any(|node| Arc::ptr_eq(node, home)));
        Arc::clone(
            self.home.get_or_insert_with(|| Arc::clone(&primaries[random() as usize % primaries.len()])),
        )
    }

    fn link_to(&self, node: &Arc<Node>) -> Option<(&u64, &Link)> {
        self.links.iter().find(|(_, link)| Arc::ptr_eq(&link.node, node))
    }

    /// Subscribes wherever the topic is missing.
    fn place(&mut self, topic: &Topic, home: &Arc<Node>) {
        let nodes = match topic {
            _ if is_everywhere(topic) => self.cluster.nodes(),
            _ if self.links.values().any(|link| link.has(topic)) => Vec::new(),
            (Kind::Sharded, channel) => vec![self.cluster.target(Some(Slot::of_key(channel)))],
            (Kind::Plain | Kind::Pattern, _) => vec![Arc::clone(home)],
        };
        for node in nodes {
            self.serial += 1;
            let id = self.link_to(&node).map_or(self.serial, |(id, _)| *id);
            let link = self.links.entry(id).or_insert_with(|| {
                let ((sender, requests), mut task) = (mpsc::unbounded_channel(), JoinSet::new());
                let (cluster, reports) = (Arc::clone(&self.cluster), self.reports.clone());
                task.spawn(Listener { id, cluster, requests, reports }.run(Arc::clone(&node)));
                let (requested, confirmed) = Default::default();
                Link { node, requests: sender, requested, confirmed, misplaced_since: None, _task: task }
            });
            if !link.has(topic) {
                link.requested.insert(topic.clone(), self.serial);
                link.send(Request::Subscribe(topic.clone(), self.serial));
            }
        }
        self.admit(topic);
    }

    fn is_active(&self, topic: &Topic) -> bool {
        if !is_everywhere(topic) {
            return self.links.values().any(|link| link.confirmed.contains(topic));
        }
        let has_confirmed = |node| self.link_to(node).is_some_and(|(_, link)| link.confirmed.contains(topic));
        self.cluster.nodes().iter().all(has_confirmed)
    }

    fn admit(&mut self, topic: &Topic) {
        if self.is_active(topic)
            && let Some(Subscribers { active, joining }) = self.topics.get_mut(topic)
        {
            for (id, (inbox, ready)) in joining.drain() {
                active.insert(id, inbox);
                // A caller that has given up is about to leave.
                let _ = ready.send(Ok(()));
            }
        }
    }

    /// Returns whether an inbox has become full.
    fn deliver(&self, topic: &Topic, event: &Event) -> bool {
        let inboxes = self.topics.get(topic).into_iter().flat_map(|subscribers| subscribers.active.values());
        inboxes.fold(false, |filled, inbox| filled | inbox.push(&topic.1, event.clone()))
    }

    /// Returns whether an inbox has become full.
    fn receive(&mut self, id: u64, report: Report) -> bool {
        let Some(link) = self.links.get_mut(&id) else { return false };
        match report {
            Report::Message(topic, message) if link.confirmed.contains(&topic) => {
                // Every node delivers an ordinary message, so only one counts.
                let is_local =
                    NOTIFICATIONS.iter().any(|start| message.channel.starts_with(start.as_bytes()));
                let is_copy = is_everywhere(&topic)
                    && !is_local
                    && self.links.range(..id).any(|(_, link)| link.confirmed.contains(&topic));
                return !is_copy && self.deliver(&topic, &Event::Message(message));
            }
            Report::Answered(topic, number, reply) if link.requested.get(&topic) == Some(&number) => {
                link.requested.remove(&topic);
                if let Frame::Error(text) = reply {
                    let node = Arc::clone(&link.node);
                    self.refused(&node, &topic, text);
                } else {
                    link.confirmed.insert(topic.clone());
                    self.deliver(&topic, &Event::Gap(topic.1.clone()));
                    self.admit(&topic);
                }
            }
            Report::Moved(topic) if link.confirmed.contains(&topic) => {
                link.confirmed.remove(&topic);
                self.retry();
            }
            Report::Closed(reason) => {
                self.home.take_if(|home| Arc::ptr_eq(home, &link.node) && link.confirmed.is_empty());
                let denies =
                    |text: &str| ["WRONGPASS", "NOAUTH", "NOPERM"].iter().any(|code| text.starts_with(code));
                if matches!(&reason, ErrorKind::Handshake(text) if denies(text))
                    && self.cluster.options().is_final(&reason)
                {
                    let error = Error::new(reason, Effect::Rejected).at(link.node.address(), None);
                    std::mem::take(&mut link.requested).keys().for_each(|topic| self.fail(topic, &error));
                }
                self.close(id);
                self.retry();
            }
            Report::Message(..) | Report::Answered(..) | Report::Moved(_) => {}
        }
        false
    }

    fn refused(&mut self, node: &Node, topic: &Topic, text: String) {
        if Course::default().after_reply(&Frame::Error(text.clone())) == Step::Done
            && !text.starts_with("BUSY ")
        {
            return self.fail(
                topic,
                &Error::new(ErrorKind::Server(text), Effect::Rejected).at(node.address(), None),
            );
        }
        self.home.take_if(|_| topic.0 != Kind::Sharded);
        if let Some(Redirect::Moved { slot, endpoint }) = Redirect::parse(&text)
            && !endpoint.starts_with("?:")
        {
            self.cluster.moved(slot, &resolve(&endpoint, node.address()));
        }
        self.retry();
    }

    fn fail(&mut self, topic: &Topic, error: &Error) {
        let Subscribers { active, joining } = self.unsubscribe(topic);
        active.values().for_each(|inbox| inbox.end(Some(error.clone())));
        joining.into_values().for_each(|(_, ready)| drop(ready.send(Err(error.clone()))));
    }

    fn close(&mut self, id: u64) {
        // No confirmation will follow for a topic that the remaining nodes have already.
        for topic in self.links.remove(&id).into_iter().flat_map(|link| link.confirmed) {
            if self.links.values().any(|link| link.confirmed.contains(&topic)) {
                self.deliver(&topic, &Event::Gap(topic.1.clone()));
            }
        }
    }

    fn retry(&mut self) {
        self.cluster.suspect();
        if !std::mem::replace(&mut self.unsettled, true) {
            self.check_at = self.check_at.min(after(self.backoff.next()));
        }
    }

    /// Leaves the nodes that the map speaks against, and places the topics that lack a node.
    fn check(&mut self) {
        self.check_at = after(CHECK);
        self.cluster.keep_recent();
        if !std::mem::take(&mut self.unsettled)
            && self.links.values().all(|link| link.misplaced_since.is_none())
        {
            self.backoff = Backoff::default();
            return self.links.retain(|_, link| !link.confirmed.is_empty() || !link.requested.is_empty());
        }
        let (primaries, mut outdated) = (self.cluster.nodes(), Vec::new());
        for (&id, link) in &mut self.links {
            let owns = |(kind, channel): &Topic| {
                *kind != Kind::Sharded
                    || self
                        .cluster
                        .owner(Slot::of_key(channel))
                        .is_none_or(|owner| owner == **link.node.address())
            };
            if primaries.iter().any(|node| Arc::ptr_eq(node, &link.node)) && link.confirmed.iter().all(owns) {
                link.misplaced_since = None;
            } else if !self.cluster.has(&link.node)
// As a replica, it would repeat the notifications of its successor.
|| link.confirmed.iter().any(is_everywhere) || link.misplaced_since.get_or_insert_with(Instant::now).elapsed() >= GRACE
            {
                outdated.push(id);
            } else {
                self.cluster.suspect();
            }
        }
        outdated.into_iter().for_each(|id| self.close(id));
        let home = self.home();
        Vec::from_iter(self.topics.keys().cloned()).iter().for_each(|topic| self.place(topic, &home));
    }
}

/// Also runs when the runtime drops the task.
impl Drop for Hub {
    fn drop(&mut self) {
        self.topics
            .values()
            .flat_map(|subscribers| subscribers.active.values())
            .for_each(|inbox| inbox.end(None));
    }
}
