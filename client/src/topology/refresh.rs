//! Asking for the slot map, and deciding which answer to believe.
//!
//! A few nodes are asked at a time, so that dead ones cost nothing. The first trusted answer wins. A seed may have left the
//! cluster or joined another, so its answer counts only if no member gives one. An empty map never replaces a working one.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use nuthatch_proto::resp::Frame;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout_at};

use super::Cluster;
use super::logins::renew_logins;
use crate::backoff::{Backoff, after, random};
use crate::connection::{Environment, Payload};
use crate::error::{Effect, Error, ErrorKind};
use crate::lock;
use crate::node::{Node, Profile};
use crate::request::PING;
use crate::router::{SlotMap, field};

/// How many nodes are asked for the slots at once.
const ASKED_AT_ONCE: usize = 3;
/// The least time between two refreshes, however many hints there are. A routine refresh asks only one node for this long.
const REFRESH_PAUSE: Duration = Duration::from_millis(50);
/// How old the map may be where no error would show that it is wrong: for pub/sub, and with Sentinel.
const RECENT: Duration = Duration::from_secs(1);
/// A connection that has no call for this long, or at most twice as long, is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Tells the mode and the role, and needs no permission.
const HELLO: &[u8] = b"*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n";
const SLOTS: &[u8] = b"*2\r\n$7\r\nCLUSTER\r\n$5\r\nSLOTS\r\n";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trust {
    /// Another replica, or a cluster without slots.
    LastResort,
    /// The present server, which has become a replica.
    Demoted,
    /// Good if no trusted answer comes.
    Plausible,
    Trusted,
}

pub(super) struct Answer {
    map: SlotMap,
    trust: Trust,
    single_layout: bool,
    /// New connections to the old address, which now leads to another server.
    reconnected: Option<Arc<Node>>,
}

impl Answer {
    pub(super) fn new(map: SlotMap, trust: Trust) -> Self {
        Self { map, trust, single_layout: false, reconnected: None }
    }
}

impl Cluster {
    /// The first refresh. Only a server that is full or busy is asked again.
    pub(crate) async fn connect(&self) -> Result<(), Error> {
        let (deadline, mut backoff) = (after(self.options().deadline), Backoff::default());
        while let Err(error) = self.refresh().await {
            let is_busy = matches!(error.kind(), ErrorKind::Handshake(_)) && !error.kind().is_final();
            let pause = backoff.next();
            if !is_busy || self.options().direct || after(pause) >= deadline {
                return Err(error);
            }
            sleep(pause).await;
        }
        self.ensure_refresher();
        Ok(())
    }

    pub(crate) fn is_discovered(&self) -> bool {
        self.discovered.load(Ordering::Acquire)
    }

    /// Waits until there is a map.
    pub(crate) async fn discover(&self, deadline: Instant) -> Result<(), Error> {
        while !self.is_discovered() {
            let mut refreshed = self.refreshed.subscribe();
            self.suspect();
            let is_late = timeout_at(deadline, refreshed.changed()).await.is_err();
            match self.last_failure() {
                Some(error) if is_late || self.options().is_final(error.kind()) => return Err(error),
                None if is_late => return Err(Error::new(ErrorKind::Deadline, Effect::NotSent)),
                Some(_) | None => {}
            }
        }
        Ok(())
    }

    pub(crate) fn last_failure(&self) -> Option<Error> {
        self.refreshed.borrow().clone()?.1.err()
    }

    /// Keeps the map recent, and returns whether it is. A node that was removed or demoted still accepts pub/sub commands.
    pub(crate) fn keep_recent(&self) -> bool {
        let age = self.refreshed.borrow().as_ref().map_or(Duration::MAX, |(at, _)| at.elapsed());
        if age >= RECENT * 3 / 4 && !self.options().direct {
            self.ensure_refresher();
            self.environment.routine.notify_one();
            return age < RECENT;
        }
        true
    }

    /// Waits until there is a map, and for up to half of the remaining time until it is recent.
    pub(crate) async fn await_recent(&self, deadline: Instant) -> Result<(), Error> {
        self.discover(deadline).await?;
        let mut refreshed = self.refreshed.subscribe();
        if !self.keep_recent() {
            let limit = after(deadline.saturating_duration_since(Instant::now()) / 2);
            let _ = timeout_at(limit, refreshed.changed()).await;
        }
        Ok(())
    }

    /// The map and its primaries, once each of them has confirmed it.
    pub(crate) async fn confirmed_map(&self, deadline: Instant) -> Result<(SlotMap, Vec<Arc<Node>>), Error> {
        let mut backoff = Backoff::default();
        loop {
            let view = self.view.load_full();
            let confirmations =
                Vec::from_iter(view.nodes.iter().map(|node| self.confirm(node, &view.map, deadline)));
            let Err(error) = try_join_all(confirmations).await else {
                return Ok((view.map.clone(), view.nodes.clone()));
            };
            self.suspect();
            let pause = backoff.next();
            if self.options().is_final(error.kind()) || after(pause) >= deadline {
                return Err(error);
            }
            self.pause(pause).await;
        }
    }

    async fn confirm(&self, node: &Node, known: &SlotMap, deadline: Instant) -> Result<(), Error> {
        let payload = Payload::new(Bytes::from_static(SLOTS), 1);
        let kind = match self.call(&node.shared(Profile::Default), payload, deadline).await.last {
            // `SCRIPT KILL` must still reach it.
            Ok(Frame::Error(text)) if text.starts_with("BUSY ") => return Ok(()),
            Ok(reply) => match slot_map(&reply, node) {
                Ok(map) if map.has_owners_of(known) => return Ok(()),
                Ok(_) => ErrorKind::NoCluster("the primaries disagree about the slots".into()),
                Err(kind) => unreachable_cluster(kind),
            },
            Err(failure) => failure.kind,
        };
        Err(Error::new(kind, Effect::NotSent).at(node.address(), None))
    }

    #[inline]
    pub(crate) fn ensure_refresher(&self) {
        if !self.has_refresher.load(Ordering::Relaxed) {
            self.start_refresher();
        }
    }

    #[cold]
    fn start_refresher(&self) {
        if let Ok(runtime) = Handle::try_current()
            && !self.has_refresher.swap(true, Ordering::Relaxed)
        {
            runtime.spawn(Refresher(Weak::clone(&self.this)).run(Arc::clone(&self.environment)));
        }
    }

    pub(crate) async fn refresh(&self) -> Result<(), Error> {
        self.refresh_from(ASKED_AT_ONCE).await
    }

    async fn refresh_from(&self, at_first: usize) -> Result<(), Error> {
        let result = Box::pin(self.best_answer(at_first)).await.map(|answer| {
            self.single_layout.store(answer.single_layout, Ordering::Relaxed);
            self.publish(answer.reconnected, |_| Some(answer.map));
            self.discovered.store(true, Ordering::Release);
            self.forget_strangers();
            self.learn_zones();
        });
        let result = result.map_err(|reason| Error::new(unreachable_cluster(reason), Effect::NotSent));
        self.refreshed.send_replace(Some((Instant::now(), result.clone())));
        result
    }

    fn candidates(&self) -> Vec<Arc<Node>> {
        let has_sentinels = self.options().sentinel.is_some();
        let mut candidates = if has_sentinels { lock(&self.sentinels).nodes.clone() } else { self.nodes() };
        let first = random() as usize % candidates.len();
        candidates.rotate_left(first);
        for address in self.view.load().map.replicas().iter().chain(&self.options().seeds) {
            if !has_sentinels && !candidates.iter().any(|node| node.address() == address) {
                candidates.push(self.node(address));
            }
        }
        candidates
    }

    async fn best_answer(&self, mut at_once: usize) -> Result<Answer, ErrorKind> {
        let (mut candidates, mut asked) = (self.candidates().into_iter(), FuturesUnordered::new());
        let (mut best, mut reason) = (None::<Answer>, ErrorKind::NoCluster("no node was contacted".into()));
        let mut slow = pin!(sleep(REFRESH_PAUSE));
        loop {
            while asked.len() < at_once
                && let Some(node) = candidates.next()
            {
                asked.push(self.ask(node));
            }
            tokio::select! {
                answer = asked.next() => match answer {
                    Some(Ok(answer)) if answer.trust == Trust::Trusted => return Ok(answer),
                    Some(Ok(answer)) => best = best.filter(|best| best.trust >= answer.trust).or(Some(answer)),
                    Some(Err(kind)) => reason = kind,
                    None => return best.ok_or(reason),
                },
                () = &mut slow, if at_once < ASKED_AT_ONCE => at_once = ASKED_AT_ONCE,
            }
        }
    }

    /// Asks one node for the slots. One that is no cluster owns them all, and so does the node of a direct client.
    async fn ask(&self, node: Arc<Node>) -> Result<Answer, ErrorKind> {
        if let Some(name) = &self.options().sentinel {
            return self.ask_sentinel(&node, name).await;
        }
        if self.options().direct {
            self.query(&node, Profile::Default, [PING]).await?;
            return Ok(Answer::new(SlotMap::single(node.address()), Trust::Trusted));
        }
        let is_standalone = |hello: &Frame| field(hello, "mode") == Some("standalone");
        let [hello, slots] = if self.is_discovered() && self.clustered() {
            self.query(&node, Profile::Default, [HELLO, SLOTS]).await?
        } else {
            let hello = self.hello(&node).await?;
            if is_standalone(&hello) {
                return Ok(self.standalone(&node, &hello).await);
            }
            let [slots] = self.query(&node, Profile::Default, [SLOTS]).await?;
            [hello, slots]
        };
        let single_layout = field(&hello, "cluster_layout") == Some("single");
        if let Some(refusal) = slots.as_error() {
            if is_standalone(&hello)
                || refusal.contains("cluster support disabled")
                || refusal.starts_with("ERR unknown")
            {
                return Ok(self.standalone(&node, &hello).await);
            }
            if single_layout && refusal.starts_with("NOPERM") {
                self.environment.hides_cluster.store(true, Ordering::Relaxed);
                node.connections().iter().for_each(|connection| connection.close());
                return Ok(self.standalone(&node, &self.hello(&node).await?).await);
            }
        }
        let (map, known) = (slot_map(&slots, &node)?, &self.view.load().map);
        let trust = match (map.is_empty(), known.is_empty()) {
            (true, false) => return Err(ErrorKind::NoCluster(format!("{} knows no slots", node.address()))),
            (true, true) => Trust::LastResort,
            (false, true) => Trust::Trusted,
            _ if known.has(node.address()) || map.nodes().iter().any(|node| known.has(node)) => {
                Trust::Trusted
            }
            _ => Trust::Plausible,
        };
        Ok(Answer { single_layout, ..Answer::new(map, trust) })
    }

    /// The client stays with a standalone server until it fails, is demoted, or refuses a command as a replica.
    async fn standalone(&self, node: &Node, hello: &Frame) -> Answer {
        let answer = |trust| Answer::new(SlotMap::single(node.address()), trust);
        let is_primary = field(hello, "role") == Some("master");
        let was_primary = node.was_primary.fetch_or(is_primary, Ordering::Relaxed);
        if self.clustered() || !self.has(node) {
            return answer(match (is_replica(hello), self.is_discovered()) {
                (true, _) => Trust::LastResort,
                (false, true) => Trust::Plausible,
                (false, false) => Trust::Trusted,
            });
        }
        let is_demoted = node.demoted.swap(false, Ordering::Relaxed) || (was_primary && is_replica(hello));
        if is_primary || !is_demoted {
            return answer(Trust::Trusted);
        }
        // The address may be a name or a proxy that leads to the new primary by now.
        let fresh = Node::new(node.address(), &self.environment);
        fresh.was_primary.store(true, Ordering::Relaxed);
        match self.hello(&fresh).await {
            Ok(hello) if !is_replica(&hello) => Answer { reconnected: Some(fresh), ..answer(Trust::Trusted) },
            Ok(_) | Err(_) => answer(Trust::Demoted),
        }
    }

    pub(super) async fn hello(&self, node: &Node) -> Result<Frame, ErrorKind> {
        self.query(node, Profile::Default, [HELLO]).await.map(|[hello]| hello)
    }

    pub(super) async fn query<const N: usize>(
        &self,
        node: &Node,
        profile: Profile,
        commands: [&[u8]; N],
    ) -> Result<[Frame; N], ErrorKind> {
        let payload = Payload { refreshes: true, ..Payload::new(commands.concat().into(), N) };
        let mut exchange = node.shared(profile).call(payload, after(self.options().deadline)).await;
        exchange.earlier.push(exchange.last.map_err(|failure| failure.kind)?);
        exchange.earlier.try_into().map_err(|_| ErrorKind::Unsolicited)
    }
}

pub(super) fn is_replica(hello: &Frame) -> bool {
    field(hello, "role") == Some("replica")
}

fn slot_map(reply: &Frame, node: &Node) -> Result<SlotMap, ErrorKind> {
    if let Some(refusal) = reply.as_error() {
        return Err(ErrorKind::Server(refusal.to_owned()));
    }
    SlotMap::from_reply(reply, node.address())
        .ok_or(ErrorKind::Unexpected { expected: "a list of slot ranges" })
}

/// A refused password stays what it is; all else means that there is no cluster.
fn unreachable_cluster(reason: ErrorKind) -> ErrorKind {
    if matches!(reason, ErrorKind::Handshake(_) | ErrorKind::NoCluster(_)) {
        return reason;
    }
    ErrorKind::NoCluster(reason.to_string())
}

/// The task that refreshes the view and the logins, and closes idle connections, until the last client is gone.
struct Refresher(Weak<Cluster>);

impl Refresher {
    async fn run(self, environment: Arc<Environment>) {
        tokio::select! {
            () = self.refresh_view(&environment) => {}
            never = renew_logins(&self.0, &environment) => match never {},
            () = self.close_idle() => {}
        }
    }

    async fn close_idle(&self) {
        sleep(IDLE_TIMEOUT).await;
        while let Some(cluster) = self.0.upgrade() {
            cluster.close_unused().await;
            drop(cluster);
            sleep(IDLE_TIMEOUT).await;
        }
    }

    async fn refresh_view(&self, environment: &Environment) {
        let Environment { options, hint, routine, .. } = environment;
        let interval =
            options.refresh_interval.min(options.sentinel.as_ref().map_or(Duration::MAX, |_| RECENT));
        while self.0.strong_count() > 0 {
            let at_first = tokio::select! {
                biased;
                () = hint.notified() => ASKED_AT_ONCE,
                () = routine.notified() => 1,
                () = sleep(interval) => 1,
            };
            if let Some(cluster) = self.0.upgrade() {
                // If nobody answers, the view stays as it is, and the next failing call hints again.
                let _ = cluster.refresh_from(at_first).await;
            }
            sleep(REFRESH_PAUSE).await;
        }
    }
}

impl Drop for Refresher {
    fn drop(&mut self) {
        if let Some(cluster) = self.0.upgrade() {
            cluster.has_refresher.store(false, Ordering::Relaxed);
        }
    }
}
