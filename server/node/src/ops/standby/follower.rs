//! A standby primary's links, one per source shard, as its [`Receiver`] decides.
//!
//! They have a thread of their own, because applying a batch waits for locks. A follower that is ahead of its replicas stops
//! reading, and the sources then stop sending.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::KnownError;
use nuthatch_cluster::replication::timing::Time;
use nuthatch_cluster::standby::frame::{Batch, Body, Map, Request, SEEDS_MAX};
use nuthatch_cluster::standby::pair::Pair;
use nuthatch_cluster::standby::receiver::Receiver;
use nuthatch_cluster::standby::receiver::memory::LimitedReceiver;
use nuthatch_cluster::topology::{Property, Seeds};
use nuthatch_cluster::window::Window;
use nuthatch_engine::libraries::{Conflicts, Edit, Libraries, Policy};
use nuthatch_proto::ids::{Epoch, LogIndex, ShardId, Timestamp};
use nuthatch_proto::slot::Slot;
use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until};

use super::coalesce::Coalescer;
use super::source_clock::SourceClock;
use super::{RETRY, link};
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::View;
use crate::cluster::replication::standby::staging::{MemoryLimit, Staging};
use crate::cluster::replication::standby::{LocalPrimary, own_shard};
use crate::effects::standby::Links;
use crate::ops::{indexes, libraries};
use crate::state::Node;
use crate::sys::memory::BUDGET;
use crate::sys::{allocator, clock, headroom};

/// How often links and slots are reviewed while a slot waits for a link, and otherwise.
const BUSY_TICK: Duration = Duration::from_millis(20);
const IDLE_TICK: Duration = Duration::from_millis(250);
const RECONNECT_MS: u64 = 250;
/// After so long without a batch, other nodes are asked whether the source is still a primary.
const SILENCE_MS: u64 = 1_000;
/// How much of the log may be unconfirmed by this shard's replicas, until their rate calls for more.
const WINDOW_MIN: u64 = 2 * 1024 * 1024;
const REQUESTS_MAX: usize = 32;
const LOOKUPS_MAX: usize = 4;

/// A source, the number of the link to it, and what has arrived there.
type Event = (u64, u64, link::Received);

struct Link {
    number: u64,
    address: String,
    requests: mpsc::Sender<Request>,
    task: AbortHandle,
    /// The lease clock at its last message.
    heard: Option<u64>,
    /// The same when it failed.
    failed: Option<u64>,
    behind: u64,
    source_clock: SourceClock,
    staging: Staging,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Follower {
    node: Arc<Node>,
    cluster: MetadataHandle,
    pair: Pair,
    shard: (ShardId, Epoch),
    receiver: Receiver,
    links: BTreeMap<u64, Link>,
    events: mpsc::Sender<Event>,
    /// How many links were opened.
    opened: u64,
    lookups: JoinSet<(String, io::Result<Map>)>,
    /// How many were started, and the lease clock at the last.
    looked: (usize, u64),
    /// The topology whose slots the receiver has.
    seen: Option<LogIndex>,
    storing_seeds: Option<AbortHandle>,
    error: Option<String>,
    /// `maxmemory` at the last check, if the node was within it.
    within: Option<u64>,
    /// The log that the replicas have yet to confirm, counted from `window_start`.
    window: Window,
    window_start: u64,
}

/// Follows in that role and epoch until it is cancelled.
pub(super) async fn run(node: &Arc<Node>, cluster: &MetadataHandle, pair: Pair, shard: (ShardId, Epoch)) {
    loop {
        let ((_running, cancelled), (events, queue)) = (oneshot::channel::<()>(), mpsc::channel(1));
        let (links, opened, lookups, looked, seen, storing_seeds, error) = Default::default();
        let (node, cluster, receiver) = (Arc::clone(node), cluster.clone(), Receiver::new(pair));
        let window_start = node.effects.log.tip().0;
        let mut follower = Follower {
            node,
            cluster,
            pair,
            shard,
            receiver,
            links,
            events,
            opened,
            lookups,
            looked,
            seen,
            storing_seeds,
            error,
            within: None,
            window: Window::new(Time(clock::lease()), WINDOW_MIN),
            window_start,
        };
        let outcome = spawn_blocking(move || {
            let runtime =
                Builder::new_current_thread().on_thread_park(allocator::collect).enable_all().build()?;
            runtime.block_on(async {
                tokio::select! {
                    () = follower.follow(queue) => {}
                    _ = cancelled => {}
                }
            });
            *follower.node.effects.standby.links.lock() = Links::default();
            // A name lookup must not delay the node's exit.
            runtime.shutdown_background();
            io::Result::Ok(())
        })
        .await;
        tracing::error!(?outcome, "Restarting the standby links");
        sleep(RETRY).await;
    }
}

impl Follower {
    async fn follow(&mut self, mut events: mpsc::Receiver<Event>) {
        let (mut views, mut reviewed) = (self.cluster.subscribe(), Instant::now());
        loop {
            let view = self.cluster.view();
            let may_read = self.has_capacity(&view);
            let is_busy =
                !may_read || self.receiver.is_waiting() || self.seen != Some(view.topology.changed());
            tokio::select! {
                Some(event) = events.recv(), if may_read => self.take(event).await,
                Some(Ok((address, answer))) = self.lookups.join_next() => match answer {
                    Ok(map) => self.receiver.set_map(map),
                    Err(error) if self.links.is_empty() => self.note_error(format!("{address}: {error}")),
                    Err(_) => {}
                },
                Ok(()) = views.changed() => {}
                () = sleep_until(reviewed + if is_busy { BUSY_TICK } else { IDLE_TICK }) => {
                    self.review(&self.cluster.view());
                    reviewed = Instant::now();
                }
            }
        }
    }

    fn primary<'a>(&self, node: &'a Node, view: &'a View) -> Option<LocalPrimary<'a>> {
        let is_current = own_shard(view) == Some(self.shard) && view.topology.pair() == self.pair;
        LocalPrimary::new(&node.engine, &node.effects, view).filter(|_| is_current)
    }

    /// Hurries the paused slots if memory has become free or the limit has risen, and returns the limit.
    fn check_memory(&mut self) -> MemoryLimit {
        let maxmemory = self.node.config.settings().maxmemory;
        let within = Some(if maxmemory == 0 { u64::MAX } else { maxmemory })
            .filter(|_| BUDGET.data() <= BUDGET.data_limit(maxmemory));
        if std::mem::replace(&mut self.within, within) < within {
            self.receiver.end_backoff();
        }
        MemoryLimit::new(maxmemory)
    }

    fn has_capacity(&mut self, view: &View) -> bool {
        let log = &self.node.effects.log;
        let Some(commit) = self.primary(&self.node, view).and_then(|primary| primary.commit()) else {
            return false;
        };
        let now = Time(clock::lease());
        let end = log.tip();
        self.window.note_sent(now, end.0.saturating_sub(self.window_start));
        self.window.note_acked(now, commit.saturating_sub(self.window_start));
        // A small backlog overrides the window's minimum too.
        let max = log.capacity() as u64 / 4;
        end.0 <= commit + self.window.size(max).min(max)
            && !view.replication.reign.pacing.is_over_limit(end)
            && !headroom::must_pause_applying()
    }

    async fn take(&mut self, (source, number, message): Event) {
        let Some(link) =
            self.links.get_mut(&source).filter(|link| link.number == number && link.failed.is_none())
        else {
            return;
        };
        link.heard = Some(clock::lease());
        let outcome = match message {
            Ok((Body::Map(map), ..)) => return self.receiver.set_map(map),
            Ok((Body::Batch(mut batch), records, _exempt)) => {
                if batch.time != 0 {
                    batch.time = clock::to_wall(Timestamp(batch.time).min(clock::now())).0;
                }
                link.behind = batch.behind;
                link.source_clock.advance(&mut batch, clock::now().0);
                self.apply(source, &batch, records)
            }
            Ok((Body::Libraries(_), dump, _exempt)) => self.set_libraries(&dump).await,
            Ok((Body::Indexes(_), text, _exempt)) => self.set_indexes(&text).await,
            Ok(_) => Err(io::Error::other("unexpected message")),
            Err(error) => Err(error),
        };
        if let Err(error) = outcome {
            self.fail(source, &error);
        }
    }

    fn apply(&mut self, source: u64, batch: &Batch, records: Vec<u8>) -> io::Result<()> {
        self.check_memory();
        let (node, view) = (&*self.node, self.cluster.view());
        let applied = self.primary(node, &view).and_then(|primary| {
            let staging = &mut self.links.get_mut(&source)?.staging;
            primary.exclusively(|| {
                staging.receive(
                    &mut self.receiver,
                    &primary,
                    batch,
                    records,
                    &node.config.settings(),
                    &node.pubsub,
                )
            })
        });
        applied.unwrap_or_else(|| Err(io::Error::other("this node's role is changing")))
    }

    async fn set_libraries(&self, dump: &[u8]) -> io::Result<()> {
        let wanted = Libraries::from_dump(dump).map_err(io::Error::other)?;
        if wanted != self.node.libraries() && self.cluster.topology().pair() == self.pair {
            let edit = Edit::Restore(wanted, Policy::Flush);
            libraries::propose(&self.node, &self.cluster, &edit, Conflicts::Overwrite)
                .await
                .map_err(io::Error::other)?;
        }
        Ok(())
    }

    async fn set_indexes(&self, text: &[u8]) -> io::Result<()> {
        let wanted = self.node.engine.decode_definitions(text).map_err(io::Error::other)?;
        if self.cluster.topology().pair() == self.pair {
            indexes::replace(&self.node, &self.cluster, |all| all.clone_from(&wanted))
                .await
                .map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn fail(&mut self, source: u64, error: &dyn std::fmt::Display) {
        self.receiver.disconnect(source);
        let Some(link) = self.links.get_mut(&source) else { return };
        link.task.abort();
        (link.heard, link.failed) = (None, Some(clock::lease()));
        let error = format!("{}: {error}", link.address);
        self.note_error(error);
    }

    fn note_error(&mut self, error: String) {
        if self.error.is_none() {
            tracing::warn!(error, "Cannot follow the active cluster");
        }
        self.error = Some(error);
    }

    /// Opens and closes links, asks for the slots that are on none, and publishes the outcome.
    fn review(&mut self, view: &View) {
        let now = clock::lease();
        if self.seen.replace(view.topology.changed()) != Some(view.topology.changed()) {
            self.receiver.set_slots(&Vec::from_iter(Slot::all().filter(|slot| view.served.has(*slot))));
        }
        self.links.retain(|&source, link| {
            let stays = self.receiver.map().primary(source) == Some(&link.address)
                && link.failed.is_none_or(|failed| now < failed + RECONNECT_MS);
            if !stays {
                self.receiver.disconnect(source);
            }
            stays
        });
        let missing = self.request_slots(view, now);
        let up = self
            .links
            .values()
            .filter(|link| link.heard.is_some_and(|heard| now < heard + SILENCE_MS))
            .count();
        let down = (self.links.len() - up + missing).max(usize::from(up == 0 && self.receiver.is_waiting()));
        if down > 0 {
            self.look_up(view, now);
        } else if self.receiver.has_paused() {
            self.note_error(KnownError::StandbyFull.to_string());
        } else if !self.receiver.is_waiting() && self.error.take().is_some() {
            tracing::info!("Following the active cluster");
        }
        self.store_seeds(view);
        let (lost, mut shown) =
            (Vec::from_iter(self.receiver.lost()), self.node.effects.standby.links.lock());
        if shown.lost.is_empty() && !lost.is_empty() {
            tracing::error!(
                "The active cluster may have lost writes that this standby has. Those slots keep their keys, and no longer \
                 follow. See `nuthatch standby status`"
            );
        }
        let behind = self.links.values().map(|link| link.behind).max().unwrap_or(0);
        *shown = Links { up, down, behind, lost, error: self.error.clone() };
    }

    /// Returns how many of the needed sources have no primary.
    fn request_slots(&mut self, view: &View, now: u64) -> usize {
        let node = Arc::clone(&self.node);
        let Some(primary) = self.primary(&node, view) else { return 0 };
        let unmarked = || self.receiver.unmarked(&primary);
        if !unmarked().is_empty()
            && primary.exclusively(|| node.effects.log.append_note(&unmarked())).is_none()
        {
            return 0;
        }
        let is_full = self.check_memory().is_reached();
        self.receiver.resume(Time(now), is_full, &primary);
        let mut needed = Vec::new();
        let requests = self.receiver.plan(Time(now), &primary, &mut |source| {
            let link = self.links.get(&source);
            needed.extend(link.is_none().then_some(source));
            link.is_some_and(|link| link.heard.is_some())
        });
        for (source, request) in requests {
            if self.links.get(&source).is_none_or(|link| link.requests.try_send(request).is_err()) {
                self.fail(source, &"the source takes no requests");
            }
        }
        needed.into_iter().filter(|source| !self.connect(view, *source)).count()
    }

    /// Returns whether the source has an address.
    fn connect(&mut self, view: &View, source: u64) -> bool {
        let Some(address) = self.receiver.map().primary(source).map(str::to_owned) else { return false };
        self.opened += 1;
        let (node, events, number, to) =
            (Arc::clone(&self.node), self.events.clone(), self.opened, address.clone());
        let (is_tls, hello) = (link::seeds(&view.topology).0, link::hello(&view.topology, Some(source)));
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let task = tokio::spawn(async move {
            let Err(error): io::Result<Infallible> = async {
                let (reader, writer) = link::open(&node, is_tls, &to, hello).await?;
                let mut messages = Coalescer::new(link::messages(node, reader));
                let receive_all = async {
                    loop {
                        let message = messages.next().await?;
                        let _ = events.send((source, number, Ok(message))).await;
                    }
                };
                tokio::select! {
                    biased;
                    failed = receive_all => failed,
                    failed = link::send_all(writer, queue) => failed,
                }
            }
            .await;
            let _ = events.send((source, number, Err(error))).await;
        });
        self.links.insert(
            source,
            Link {
                number,
                address,
                requests,
                task: task.abort_handle(),
                heard: None,
                failed: None,
                behind: 0,
                source_clock: SourceClock::default(),
                staging: Staging::new(source),
            },
        );
        true
    }

    /// Asks the next known node of the peer for its map.
    fn look_up(&mut self, view: &View, now: u64) {
        let mut seeds = link::seeds(&view.topology).1;
        seeds.extend(self.receiver.map().seeds.iter().map(String::as_str));
        if seeds.is_empty() || self.lookups.len() >= LOOKUPS_MAX || now < self.looked.1 + RECONNECT_MS {
            return;
        }
        let address = seeds[self.looked.0 % seeds.len()].to_owned();
        let (node, topology) = (Arc::clone(&self.node), Arc::clone(&view.topology));
        self.looked = (self.looked.0 + 1, now);
        self.lookups.spawn(async move {
            let answer = link::ask(&node, &topology, &address).await;
            (address, answer)
        });
    }

    /// Keeps the stored addresses current while the peer's nodes are replaced. The first one is the operator's.
    fn store_seeds(&mut self, view: &View) {
        let ((is_tls, stored), known) = (link::seeds(&view.topology), &self.receiver.map().seeds);
        let known = known
            .iter()
            .map(String::as_str)
            .filter(|seed| seed.len() < 300 && !seed.contains(' '))
            .take(SEEDS_MAX);
        let is_due = view.serves_single_shard()
            && view.topology.pair() == self.pair
            && known.clone().any(|seed| !stored.contains(&seed));
        if is_due && self.storing_seeds.as_ref().is_none_or(AbortHandle::is_finished) {
            let addresses = Vec::from_iter(stored.first().copied().into_iter().chain(known));
            let change = Property::StandbySeeds(Some(Seeds::new(is_tls, &addresses))).into();
            let cluster = self.cluster.clone();
            let task = tokio::spawn(async move {
                let _ = cluster.commit(vec![change]).await;
                sleep(RETRY).await;
            });
            self.storing_seeds = Some(task.abort_handle());
        }
    }
}
