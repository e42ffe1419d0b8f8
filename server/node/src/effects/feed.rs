//! The replicas of Redis that follow a node, and the stream of commands that they are sent.
//!
//! A client becomes a follower by SYNC or PSYNC: it is sent a snapshot (`snapshot`), and from the moment of that
//! snapshot on every change, as commands of Redis ([`nuthatch_engine::Unit`]). The moment is a standstill in which the
//! snapshot begins and the follower joins the stream, so nothing is missing and nothing comes twice. Until the snapshot
//! is sent, what comes after it is kept here.
//!
//! Each thread's [`Tap`](super::tap::Tap) gathers what its commands change and hands it on under the locks of the slots, so that the
//! stream has the order of the changes. While nobody follows, that is one test of a flag per change.
//!
//! A follower that does not take what it is sent is cut off as any client is (`client-output-buffer-limit replica`): what
//! is kept here counts. On a standalone node it can resume from the [`backlog`] ([`resync`]).
//!
//! On a cluster node the stream covers only the [`slots`] that the followers have.
//!
//! Neighbours: `net/connection/follow` talks to one follower, `admin/replication` answers about all of them.

pub(crate) mod backlog;
mod local_expiry;
mod resync;
mod slots;
pub(crate) mod time;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Instant;

use nuthatch_budget::Account;
use nuthatch_config::ReplicationSettings;
use nuthatch_engine::{Engine, Unit};
use nuthatch_proto::ids::Timestamp;
use parking_lot::Mutex;

use self::backlog::{Backlog, Position};
use self::local_expiry::LocalExpiry;
use self::slots::Slots;
pub(crate) use self::slots::UNREAD_MAX;
use super::log::retention::Retention;
use crate::clients::Client;
use crate::clients::pushes::Chain;
use crate::sys::clock;
use crate::sys::data_clock::DataClock;
use crate::sys::memory::BUDGET;

/// Effects are rendered as commands, for followers or for the backlog.
pub(super) const FOLLOWED: u8 = 1;

/// The node is a standalone replica.
const REPLICA: u8 = 2;

/// The stream is that of its primary.
const RELAYED: u8 = 4;

/// The buffer of the stream is given back beyond this.
const ROOM_KEPT: usize = 1 << 20;

/// A client that follows the stream.
#[derive(Debug)]
pub(crate) struct Follower {
    pub(crate) client: Arc<Client>,
    /// The port that it said it listens on.
    port: u16,
    pub(crate) announced_host: Option<Box<str>>,
    /// It came by SYNC and is not expected to say what it has.
    pub(crate) silent: bool,
    /// It has announced [`time::CAPABILITY`].
    pub(crate) follows_clock: bool,
    /// It has been sent the snapshot.
    online: AtomicBool,
    acknowledged: AtomicU64,
    /// Up to where it has synced its append-only file, if it has one.
    pub(crate) synced: Mutex<Option<u64>>,
    heard: AtomicU64,
}

impl Follower {
    pub(crate) fn new(client: Arc<Client>, port: u16, silent: bool, now: Timestamp) -> Self {
        Self {
            client,
            port,
            announced_host: None,
            silent,
            follows_clock: false,
            online: AtomicBool::new(false),
            synced: Mutex::new(None),
            acknowledged: AtomicU64::new(0),
            heard: AtomicU64::new(now.0),
        }
    }

    /// The port that it said it listens on.
    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// The host that it announced, or else the one that it connects from.
    pub(crate) fn host(&self) -> String {
        self.announced_host.as_deref().map_or_else(|| self.source_ip(), str::to_owned)
    }

    /// Whether that address names it, by either host.
    pub(crate) fn is_at(&self, host: &str, port: u16) -> bool {
        port == self.port && (host.eq_ignore_ascii_case(&self.host()) || host == self.source_ip())
    }

    fn source_ip(&self) -> String {
        self.client.addr.ip().to_canonical().to_string()
    }

    /// Whether it has been sent the snapshot.
    pub(crate) fn is_online(&self) -> bool {
        self.online.load(Ordering::Relaxed)
    }

    /// Notes that it has.
    pub(crate) fn set_online(&self) {
        self.heard.store(clock::now().0, Ordering::Relaxed);
        self.online.store(true, Ordering::Relaxed);
    }

    /// It has everything up to that offset.
    pub(crate) fn acknowledge(&self, offset: u64, now: Timestamp) {
        self.acknowledged.store(offset, Ordering::Relaxed);
        self.heard.store(now.0, Ordering::Relaxed);
    }

    /// Up to where it said that it has everything.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// When it last said so.
    pub(crate) fn heard(&self) -> Timestamp {
        Timestamp(self.heard.load(Ordering::Relaxed))
    }
}

/// A follower, and what it will be sent after the snapshot.
#[derive(Debug)]
struct Place {
    follower: Arc<Follower>,
    kept: Option<Chain>,
}

/// The stream.
#[derive(Debug, Default)]
struct Stream {
    backlog: Backlog,
    followers: Vec<Place>,
    retention: Retention,
    /// How many followers there were, including absent ones that the backlog can still serve.
    expected: usize,
    room: Vec<u8>,
    /// The offset of the last clock correction.
    last_clock_step: Option<u64>,
    /// For how long there has been no follower.
    idle_seconds: u64,
    /// Where the last request of [`Feed::request_acks`] begins and ends.
    asked: Option<(u64, u64)>,
    /// The changes that wait behind a copy of arrived slots.
    deferred: Option<Chain>,
    /// When a congested follower was last disconnected.
    dropped_at: Option<Instant>,
}

impl Stream {
    fn write(&mut self, unit: &mut Unit) {
        let mut bytes = std::mem::take(&mut self.room);
        unit.write(&mut bytes, &mut self.backlog.selected);
        self.send(&bytes);
        bytes.clear();
        bytes.shrink_to(ROOM_KEPT);
        self.room = bytes;
    }

    fn send(&mut self, bytes: &[u8]) {
        self.backlog.append(bytes);
        let Some(deferred) = &mut self.deferred else { return self.deliver(bytes) };
        deferred.append(|chunk| chunk.extend_from_slice(bytes));
        let mut is_awaited = false;
        for Place { follower, .. } in &self.followers {
            follower.client.end_if_holds(deferred.len());
            is_awaited |= !follower.client.is_killed();
        }
        if !is_awaited {
            *deferred = Chain::default();
        }
        self.note_memory();
    }

    /// Passes on bytes that the offset already counts.
    fn deliver(&mut self, bytes: &[u8]) {
        for Place { follower, kept } in &mut self.followers {
            match kept {
                None => follower.client.push(bytes),
                Some(kept) if follower.client.is_killed() => *kept = Chain::default(),
                Some(kept) => {
                    kept.append(|chunk| chunk.extend_from_slice(bytes));
                    follower.client.end_if_holds(kept.len());
                }
            }
        }
        self.note_memory();
    }

    /// The bytes that wait for the end of a snapshot.
    fn unsent(&self) -> usize {
        let kept = self.followers.iter().map(|place| &place.kept);
        kept.chain([&self.deferred]).flatten().map(Chain::len).sum()
    }

    fn note_memory(&self) {
        BUDGET.set(Account::Stream, self.backlog.memory() as u64);
        BUDGET.set(Account::Resyncs, self.unsent() as u64);
    }

    fn disconnect(&self) {
        self.followers.iter().for_each(|place| place.follower.client.kill());
    }
}

/// The command stream and the Redis replicas that read it.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    /// Who hears of effects. That somebody follows changes only while no thread has a turn.
    hearers: AtomicU8,
    /// The clock that the times in effects are on.
    pub(super) clock: Arc<DataClock>,
    /// How many have begun to follow with a copy.
    syncs: AtomicU64,
    /// And from where they were.
    resumed: AtomicU64,
    /// How many asked for that in vain.
    refused: AtomicU64,
    pub(crate) local_expiry: LocalExpiry,
    /// How many bytes replicas of a shard were sent because they did not have them in time.
    resent: AtomicU64,
    /// How many seconds somebody has followed.
    seconds: AtomicU64,
    pub(crate) slots: Slots,
    stream: Mutex<Stream>,
}

impl Feed {
    /// Whether it needs to see effects.
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.hearers.load(Ordering::Relaxed) != 0
    }

    /// Whether this node writes a stream of its own.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.hearers.load(Ordering::Relaxed) & FOLLOWED != 0
    }

    /// Sends all followers away: they lack something that the stream does not have, and begin anew.
    pub(crate) fn dismiss(&self) {
        let mut stream = self.stream.lock();
        stream.disconnect();
        stream.backlog.deactivate();
        self.set(RELAYED, false);
    }

    /// Closes the connections of all followers, which may resume later.
    pub(crate) fn disconnect(&self) {
        self.stream.lock().disconnect();
    }

    pub(super) fn set(&self, hearer: u8, hears: bool) {
        if hears {
            self.hearers.fetch_or(hearer, Ordering::SeqCst);
        } else {
            self.hearers.fetch_and(!hearer, Ordering::SeqCst);
        }
    }

    /// Lets a client follow from now on; the position at which it begins. To be called while no thread has a turn.
    pub(crate) fn join(&self, engine: &Engine, follower: Arc<Follower>, with_backlog: bool) -> Position {
        let mut stream = self.stream.lock();
        // Its connection may have ended already, and has left then.
        if !follower.client.is_killed() {
            self.count_sync(false);
            if with_backlog {
                stream.backlog.activate();
            }
            // The newcomer has not been told which database is selected. Of a relayed stream its snapshot tells it.
            stream.backlog.selected.take_if(|_| !self.is_relaying());
            stream.followers.push(Place { follower, kept: Some(Chain::default()) });
            self.update_rendering(engine, &stream);
        }
        stream.backlog.share()
    }

    /// Sends a follower that is online what was kept for it, and then the rest as it comes.
    pub(crate) fn start_streaming(&self, follower: &Follower) {
        let mut stream = self.stream.lock();
        let place = stream.followers.iter_mut().find(|place| place.follower.client.id == follower.client.id);
        let Some(kept) = place.and_then(|place| place.kept.take()) else { return };
        let mut unsent = kept.len() + stream.unsent();
        for chunk in kept.into_chunks() {
            follower.client.push(&chunk);
            unsent -= chunk.len();
            BUDGET.set(Account::Resyncs, unsent as u64);
        }
    }

    /// The client follows no longer, if it did. The caller has no turn. `None`: a script is in the way, and it is to be called again.
    pub(crate) fn leave(&self, engine: &Engine, client: &Client) -> Option<()> {
        if !client.is_follower() {
            return Some(());
        }
        engine.try_stand_still(|| {
            let mut stream = self.stream.lock();
            stream.followers.retain(|place| place.follower.client.id != client.id);
            self.update_rendering(engine, &stream);
        })
    }

    /// How many copies of a batch are kept: one in the backlog, and one for each replica.
    pub(super) fn copies(&self) -> usize {
        1 + self.stream.lock().followers.len()
    }

    /// Writes what a unit says. Called under the locks of its slots. Returns whether a follower is to be sent it now.
    pub(crate) fn append(&self, unit: &mut Unit) -> bool {
        let mut stream = self.stream.lock();
        if self.is_relaying() {
            unit.clear();
            return false;
        }
        stream.write(unit);
        stream.followers.iter().any(|place| place.kept.is_none())
    }

    /// Writes what waits to the followers' sockets, as far as they have room.
    pub(crate) fn send_all(&self) {
        if self.is_on() {
            for follower in self.followers() {
                follower.client.send_pushes();
            }
        }
    }

    /// Says how much memory is kept for followers: it falls as they take it.
    pub(crate) fn note_memory(&self) {
        self.stream.lock().note_memory();
    }

    /// The offset that a follower acknowledges once it has the whole stream. Asks for that if the stream has grown since the last call.
    pub(crate) fn request_acks(&self) -> u64 {
        let mut stream = self.stream.lock();
        let offset = stream.backlog.offset();
        if self.is_relaying() || stream.followers.iter().all(|place| place.follower.acknowledged() >= offset)
        {
            return offset;
        }
        if stream.asked.is_none_or(|(_, end)| end != offset) {
            // Redis acknowledges what precedes the request, so a SELECT in front shows that the request has arrived too.
            stream.backlog.selected = None;
            let mut unit = Unit::default();
            unit.push(0, &[b"REPLCONF", b"GETACK", b"*"]);
            stream.write(&mut unit);
            stream.asked = Some((offset, stream.backlog.offset()));
        }
        stream.asked.map_or(offset, |(begin, _)| begin + 1)
    }

    /// Writes a command that changes no data.
    pub(crate) fn say(&self, db: usize, words: &[&[u8]]) {
        let mut unit = Unit::default();
        unit.push(db, words);
        self.append(&mut unit);
    }

    /// Sends replicas a PING when it is time, and cuts those off that were silent for too long. To be called each second.
    /// `is_ending`: a PING would put them ahead of the last snapshot.
    pub(crate) fn keep_alive(&self, settings: &ReplicationSettings, now: Timestamp, is_ending: bool) {
        self.resize_backlog(settings.backlog);
        if is_ending || self.followers().iter().all(|follower| follower.client.is_killed()) {
            return;
        }
        let seconds = self.seconds.fetch_add(1, Ordering::Relaxed) + 1;
        if seconds.is_multiple_of(settings.ping_period.max(1)) {
            self.ping();
        }
        for follower in self.followers() {
            // While it loads the snapshot it sends only newlines.
            let loading = (follower.acknowledged() == 0).then(|| follower.client.last_active());
            let silent = now.0.saturating_sub(follower.heard().max(loading.unwrap_or_default()).0) / 1000;
            if follower.is_online() && !follower.silent && silent > settings.timeout {
                tracing::warn!(replica = %follower.client.addr, "Disconnecting timedout replica");
                follower.client.kill();
            }
        }
    }

    /// How many followers were heard of in so many seconds.
    pub(crate) fn heard_within(&self, seconds: u64, now: Timestamp) -> u32 {
        let is_near = |follower: &Arc<Follower>| now.0.saturating_sub(follower.heard().0) / 1000 <= seconds;
        let followers = self.followers();
        let near = followers.iter().filter(|follower| follower.is_online() && is_near(follower)).count();
        u32::try_from(near).unwrap_or(u32::MAX)
    }

    /// How many followers said that they have everything up to that offset.
    pub(crate) fn acknowledged(&self, offset: u64) -> usize {
        let followers = self.followers();
        followers.iter().filter(|follower| follower.is_online() && follower.acknowledged() >= offset).count()
    }

    /// How many followers said that they have synced everything up to that offset to disk.
    pub(crate) fn synced(&self, offset: u64) -> usize {
        self.followers()
            .iter()
            .filter(|follower| follower.is_online() && *follower.synced.lock() >= Some(offset))
            .count()
    }

    /// Whether anybody follows who says what they have.
    pub(crate) fn is_awaited(&self) -> bool {
        self.followers().iter().any(|follower| !follower.silent)
    }

    /// Whether all of those have everything up to that offset.
    pub(crate) fn have_all(&self, offset: u64) -> bool {
        let has_all = |follower: &Arc<Follower>| follower.is_online() && follower.acknowledged() >= offset;
        self.followers().iter().all(|follower| follower.silent || has_all(follower))
    }

    /// One more begins to follow: from where it is, or with a copy.
    pub(crate) fn count_sync(&self, resumes: bool) {
        let count = if resumes { &self.resumed } else { &self.syncs };
        count.fetch_add(1, Ordering::Relaxed);
    }

    /// How many have begun to follow since the start: with a copy, and from where they were.
    pub(crate) fn syncs(&self) -> (u64, u64) {
        (self.syncs.load(Ordering::Relaxed), self.resumed.load(Ordering::Relaxed))
    }

    /// So many bytes more go to a replica of a shard that begins to follow.
    pub(crate) fn count_resent(&self, bytes: u64) {
        self.resent.fetch_add(bytes, Ordering::Relaxed);
    }

    /// How many there were.
    pub(crate) fn resent(&self) -> u64 {
        self.resent.load(Ordering::Relaxed)
    }

    /// How many bytes were written.
    pub(crate) fn offset(&self) -> u64 {
        self.stream.lock().backlog.offset()
    }

    /// All followers.
    pub(crate) fn followers(&self) -> Vec<Arc<Follower>> {
        self.stream.lock().followers.iter().map(|place| Arc::clone(&place.follower)).collect()
    }

    /// The follower that a client is, if it is one.
    pub(crate) fn follower(&self, client: &Client) -> Option<Arc<Follower>> {
        let stream = self.stream.lock();
        let place = stream.followers.iter().find(|place| place.follower.client.id == client.id);
        place.map(|place| Arc::clone(&place.follower))
    }
}
