//! One cluster of a pair, as its nodes describe it in CLUSTER STANDBY STATUS.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use nuthatch_cluster::standby::frame::SEEDS_MAX;
use nuthatch_cluster::standby::pair::Pair;
use nuthatch_proto::slot::SLOT_COUNT;
use tokio::time::{Instant, sleep};

use super::refuse;
use crate::Error;
use crate::reply::Fields;
use crate::session::{PeerLogin, Session, Target};
use crate::slots::{self, Range};
use crate::survey::{Cluster, Node};

pub(super) const ALL_SLOTS: usize = SLOT_COUNT as usize;
pub(super) const RETRY: Duration = Duration::from_millis(100);
/// Long enough for an election.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(20);

/// One node's reply.
#[derive(Clone)]
pub(super) struct Status {
    pub(super) address: String,
    pub(super) pair: Pair,
    fields: Fields,
    received: Instant,
}

impl Status {
    async fn read(session: &Session, address: &str) -> Result<Self, Error> {
        let reply = session.reads.command_at(address, &["CLUSTER", "STANDBY", "STATUS"]).await;
        let mut fields = Fields::default();
        match reply.map_err(Error::from) {
            Err(error) if error.says("unknown subcommand") => {
                return refuse(format!("{address} does not support standby clusters; upgrade it"));
            }
            Err(error) if error.says("cluster support disabled") => {
                return refuse(format!("{address} is not the data port of a cluster node"));
            }
            reply => fields.add(&reply?),
        }
        let pair = fields.get("pair").and_then(Pair::parse).ok_or(Error::Reply("CLUSTER STANDBY STATUS"))?;
        Ok(Self { address: address.to_owned(), pair, fields, received: Instant::now() })
    }

    pub(super) fn number(&self, name: &str) -> u64 {
        self.fields.number(name).unwrap_or(0)
    }

    pub(super) fn ranges(&self, name: &str) -> Vec<Range> {
        self.fields.get(name).and_then(slots::parse).unwrap_or_default()
    }

    pub(super) fn error(&self) -> Option<&str> {
        self.fields.get("error").filter(|error| !error.is_empty())
    }
}

/// The slots that any of these nodes lists in that field.
pub(super) fn union<'a>(nodes: impl Iterator<Item = &'a Status>, name: &str) -> Vec<Range> {
    slots::collapse(nodes.flat_map(|node| node.ranges(name)).flat_map(Range::slots))
}

pub(crate) struct Side {
    pub(crate) session: Session,
    pub(super) cluster: Cluster,
    /// The newest that any node has shown.
    pub(crate) pair: Pair,
    seed_id: String,
    /// The first reply to the last poll. Changes go to that node.
    contact: Status,
    replies: Vec<Status>,
}

impl Side {
    pub(crate) async fn new(session: Session) -> Result<Self, Error> {
        let contact = Status::read(&session, &session.seed).await?;
        let (seed_id, cluster) = tokio::try_join!(session.seed_id(), Cluster::fetch(&session))?;
        let mut side = Self { session, cluster, pair: contact.pair, seed_id, contact, replies: Vec::new() };
        side.poll().await;
        Ok(side)
    }

    /// Connects to the other cluster, at the stored address that answers first.
    pub(crate) async fn peer(&self, target: &Target, login: &PeerLogin) -> Result<Self, Error> {
        let connect = async |address| {
            let peer = Self::new(target.connect_peer(address, login).await?).await?;
            if peer.key() == self.pair.peer {
                Ok(peer)
            } else {
                refuse(format!("{address} is another cluster now"))
            }
        };
        let mut attempts = FuturesUnordered::from_iter(self.stored_seeds().split(' ').skip(1).map(connect));
        let mut reasons = BTreeSet::new();
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(peer) => return Ok(peer),
                Err(error) => _ = reasons.insert(error.to_string()),
            }
        }
        let shown = Vec::from_iter(reasons.iter().take(3).map(String::as_str)).join("; ");
        refuse(format!("cannot reach the peer cluster at any of its stored addresses: {shown}"))
    }

    /// The address by which messages name the cluster.
    pub(super) fn name(&self) -> &str {
        &self.session.seed
    }

    pub(super) fn key(&self) -> u64 {
        self.contact.number("cluster_key")
    }

    /// The cluster's time, which may differ from this machine's.
    pub(crate) fn now(&self) -> u64 {
        self.contact.number("time").saturating_add(self.contact.received.elapsed().as_millis() as u64)
    }

    pub(crate) fn stored_seeds(&self) -> &str {
        self.contact.fields.get("seeds").unwrap_or_default()
    }

    /// How the peer reaches this cluster: at `first`, and at the addresses that its nodes announce.
    pub(super) fn seeds(&self, is_tls: bool, first: Option<&str>) -> String {
        let announced = |node: &Node| Some(format!("{}:{}", node.ip, node.address.rsplit_once(':')?.1));
        let nodes = self.cluster.nodes().filter(|node| node.health != "fail").filter_map(announced);
        let mut words = vec![if is_tls { "tls" } else { "tcp" }.to_owned()];
        words.extend(first.map(str::to_owned));
        words.extend(nodes.filter(|address| Some(address.as_str()) != first).take(SEEDS_MAX));
        words.join(" ")
    }

    /// Whether it has stored any address that the other cluster's nodes announce.
    pub(super) fn knows_address_of(&self, other: &Self) -> bool {
        let announced = other.seeds(false, None);
        announced
            .split(' ')
            .skip(1)
            .any(|address| self.stored_seeds().split(' ').any(|stored| stored == address))
    }

    fn address<'a>(&'a self, node: &'a Node) -> &'a str {
        if node.id == self.seed_id { self.name() } else { &node.address }
    }

    /// Asks all nodes at once, until every slot is accounted for: a dead node that has been replaced costs no time.
    pub(super) async fn poll(&mut self) {
        let ask = |node| Status::read(&self.session, self.address(node));
        let (mut asked, mut replies) =
            (FuturesUnordered::from_iter(self.cluster.nodes().map(ask)), Vec::new());
        let is_complete = |replies: &[Status]| {
            replies.iter().map(|reply| slots::count(&reply.ranges("slots"))).sum::<usize>() >= ALL_SLOTS
                && slots::count(&union(replies.iter(), "slots")) == ALL_SLOTS
        };
        while let Some(reply) = asked.next().await {
            replies.extend(reply.ok().filter(|reply| reply.number("cluster_key") == self.key()));
            if is_complete(&replies) {
                break;
            }
        }
        drop(asked);
        if !is_complete(&replies) {
            // The missing slots may be at a new node.
            let _ = self.refresh().await;
        }
        let newest = replies.iter().rev().max_by_key(|reply| reply.pair.revision);
        if let Some(newest) = newest.filter(|newest| newest.pair.revision >= self.pair.revision) {
            (self.pair, self.contact) = (newest.pair, newest.clone());
        }
        replies.sort_by(|one, other| one.address.cmp(&other.address));
        self.replies = replies;
    }

    /// Fetches the nodes and migrations again.
    pub(super) async fn refresh(&mut self) -> Result<(), Error> {
        self.cluster = Cluster::fetch(&self.session).await?;
        Ok(())
    }

    /// The nodes that served slots in the cluster's present role at the last poll.
    pub(super) fn primaries(&self) -> impl Iterator<Item = &Status> + Clone {
        let role = |pair: Pair| (pair.id, pair.role, pair.generation, pair.replace_before);
        self.replies
            .iter()
            .filter(move |node| role(node.pair) == role(self.pair) && !node.fields.is("slots", ""))
    }

    /// How many slots the primaries list in that field.
    pub(super) fn count(&self, name: &str) -> usize {
        slots::count(&union(self.primaries(), name))
    }

    /// Whether every slot has a primary for which that field is not 0.
    pub(super) fn all_have(&self, name: &str) -> bool {
        slots::count(&union(self.primaries().filter(|node| node.number(name) != 0), "slots")) == ALL_SLOTS
    }

    /// A standby's lag; `None` unless all shards have answered.
    pub(super) fn lag_ms(&self) -> Option<u64> {
        self.primaries().map(|node| node.number("lag_ms")).max().filter(|_| self.count("slots") == ALL_SLOTS)
    }

    pub(super) fn link_error(&self) -> Option<String> {
        self.primaries().find_map(|node| Some(format!("{} reports: {}", node.address, node.error()?)))
    }

    /// Has every running data node log in at the peer, because any of them may become a primary.
    pub(crate) async fn check_links(&self, seeds: &str) -> Result<(), Error> {
        let check = async |node| {
            let command = ["CLUSTER", "STANDBY", "CHECK", seeds];
            self.session.reads.command_at(self.address(node), &command).await.map_err(Error::from)
        };
        let nodes = self.cluster.owners().flat_map(|shard| shard.nodes()).filter(|node| node.is_online());
        let mut checks = FuturesUnordered::from_iter(nodes.map(check));
        while let Some(checked) = checks.next().await {
            if let Some(error) = checked.err().filter(|error| !error.is_transient()) {
                return refuse(format!(
                    "{} could not follow its peer, so nothing was changed: {error}",
                    self.name()
                ));
            }
        }
        Ok(())
    }

    /// Commits the next role. Returns false if another change came first.
    pub(super) async fn try_commit(&mut self, next: Pair, seeds: Option<&str>) -> Result<bool, Error> {
        self.try_set(next, seeds.as_slice()).await
    }

    /// Commits the last step of a switchover, after which this cluster honours the read tokens of `old`.
    pub(super) async fn try_take_over(&mut self, next: Pair, old: &Self) -> Result<bool, Error> {
        let history = old.contact.fields.number("history").unwrap_or(old.key()).to_string();
        self.try_set(next, &["HISTORY", &history]).await
    }

    async fn try_set(&mut self, next: Pair, rest: &[&str]) -> Result<bool, Error> {
        let (text, began) = (next.to_string(), Instant::now());
        let command = [&["CLUSTER", "STANDBY", "SET", &text], rest].concat();
        let (mut address, mut attempts) = (self.contact.address.clone(), 0);
        while let Err(error) = self.session.reads.command_at(&address, &command).await.map_err(Error::from) {
            if !error.is_transient() || began.elapsed() > COMMIT_TIMEOUT {
                return Err(error);
            }
            sleep(RETRY).await;
            self.poll().await;
            if self.pair.revision >= next.revision {
                // Only the reply may have been lost.
                return Ok(self.pair == next || (next.must_fence && self.pair == next.peer_fenced()));
            }
            // A node that answers may still be cut off from the leader.
            attempts += 1;
            address.clone_from(&self.replies.iter().cycle().nth(attempts).unwrap_or(&self.contact).address);
        }
        self.pair = next;
        Ok(true)
    }

    pub(super) async fn commit(&mut self, next: Pair, seeds: Option<&str>) -> Result<(), Error> {
        if self.try_commit(next, seeds).await? {
            return Ok(());
        }
        refuse(format!("the role of {} has changed meanwhile; run the command again", self.name()))
    }
}
