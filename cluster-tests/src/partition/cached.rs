//! Counters that the Rust client increments and that three kinds of caches read.
//!
//! The near cache of the Rust client protects itself against silent nodes. A [`Party::Tracker`] does not: it trusts its node
//! until an invalidation comes or the connection ends, so it tests the server alone. The [`Party::Control`] ignores
//! invalidations, to prove in every run that [`staleness`](super::checkers::staleness) can fail.
//!
//! A [`Party::Loader`] reads the counters of a database by cache-aside, and a [`Party::Source`] changes and invalidates them.
//!
//! Each lane is one slot. It has one permanent counter, and others that are cached as missing before their first write.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nuthatch_client::{Client, Effect, LoadOptions, NearCache};
use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::connection::Connection;
use super::history::Micros;
use super::journal::Journal;
use super::keys::Share;

/// How long the near cache serves the replies of a silent node.
pub const MAX_STALENESS: Micros = 1_000_000;

const READ_PERIOD: Duration = Duration::from_millis(100);
const WRITE_PERIOD: Duration = Duration::from_millis(250);

/// How often each lane gets a new counter.
const GENERATION: Micros = 2_000_000;

/// Who used a counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Party {
    /// The counter's only writer, which increments it through the Rust client.
    Writer,
    /// The near cache of the Rust client.
    NearCache,
    /// A plain `CLIENT TRACKING` cache at one node.
    Tracker,
    /// A cache that ignores invalidations.
    Control,
    /// The only writer of a counter in the database. Its increment ends with the invalidation.
    Source,
    /// `get_or_load_many` or `get_or_load_optional`.
    Loader,
}

/// An increment that may have run, or a read that a cache answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// The key.
    pub counter: String,
    /// Who wrote or read it.
    pub by: Party,
    /// The sum or the cached value, which is 0 for a missing key. An increment with an unknown outcome has none.
    pub value: Option<u64>,
    /// When a read began, or an increment ended.
    pub at: Micros,
}

#[derive(Clone)]
struct Lane {
    tag: String,
    journal: Arc<Journal>,
}

impl Lane {
    /// The permanent counter, and those whose ages in generations are in the range.
    fn counters(&self, ages: std::ops::Range<u64>) -> Vec<String> {
        let newest = self.journal.now() / GENERATION + 1;
        let generations = ages.filter_map(|age| newest.checked_sub(age)).filter(|&generation| generation > 0);
        [0].into_iter().chain(generations).map(|generation| format!("{{{}}}{generation}", self.tag)).collect()
    }

    fn written(&self) -> Vec<String> {
        self.counters(1..3)
    }

    fn read(&self) -> Vec<String> {
        self.counters(0..4)
    }

    fn note(&self, counter: &str, by: Party, value: Option<u64>, at: Micros) {
        self.journal.note_access(Access { counter: counter.to_owned(), by, value, at });
    }
}

/// Runs all parties until `stop` is set. Each shard has a lane among the slots that move, and one among the others.
pub async fn work(nodes: Vec<SocketAddr>, journal: Arc<Journal>, stop: Arc<AtomicBool>) {
    let shards = journal.shards;
    let shares =
        (0..shards).flat_map(|shard| [false, true].map(|moves| Share { shard, shards, moves: Some(moves) }));
    let tag = |share: Share| {
        (0..u64::MAX).map(|n| format!("cached{n}")).find(|tag| share.has_slot(Slot::of_key(tag.as_bytes())))
    };
    let lanes: Vec<_> =
        shares.filter_map(tag).map(|tag| Lane { tag, journal: Arc::clone(&journal) }).collect();
    let mut tasks = JoinSet::new();
    for lane in &lanes {
        tasks.spawn(write(nodes.clone(), lane.clone()));
        tasks.spawn(read(nodes.clone(), lane.clone()));
    }
    let database = Arc::new(Database::default());
    for lane in &lanes {
        tasks.spawn(change_source(nodes.clone(), lane.clone(), Arc::clone(&database)));
        tasks.spawn(load(nodes.clone(), vec![lane.clone()], Arc::clone(&database)));
    }
    tasks.spawn(load(nodes.clone(), lanes.clone(), database));
    for &node in &nodes {
        let lanes = lanes.clone();
        tasks.spawn(async move {
            let mut control = HashMap::new();
            loop {
                // A tracker loses its cache with its connection.
                let _ = track(node, &lanes, &mut control).await;
                sleep(READ_PERIOD).await;
            }
        });
    }
    while !stop.load(Ordering::Relaxed) {
        sleep(READ_PERIOD).await;
    }
    tasks.shutdown().await;
}

/// A client for one lane, so that other lanes' redirections do not tell it of changes.
async fn connect(nodes: &[SocketAddr]) -> Client {
    let cache = NearCache::new(1 << 20).max_staleness(Duration::from_micros(MAX_STALENESS));
    loop {
        match Client::builder(nodes.iter().map(ToString::to_string)).near_cache(cache).connect().await {
            Ok(client) => return client,
            Err(_) => sleep(READ_PERIOD).await,
        }
    }
}

async fn write(nodes: Vec<SocketAddr>, lane: Lane) {
    let client = connect(&nodes).await;
    loop {
        for counter in lane.written() {
            match client.incr(&counter).await {
                Err(error) if error.effect() != Effect::Unknown => {}
                sum => {
                    lane.note(&counter, Party::Writer, sum.ok().map(i64::unsigned_abs), lane.journal.now())
                }
            }
        }
        sleep(WRITE_PERIOD).await;
    }
}

async fn read(nodes: Vec<SocketAddr>, lane: Lane) {
    let client = connect(&nodes).await.cached();
    loop {
        for counter in lane.read() {
            let (hits, at) = (client.statistics().cache_hits, lane.journal.now());
            if let Ok(value) = client.get_as::<u64>(&counter).await
                && client.statistics().cache_hits > hits
            {
                lane.note(&counter, Party::NearCache, Some(value.unwrap_or(0)), at);
            }
        }
        sleep(READ_PERIOD).await;
    }
}

/// The source of cache-aside. A counter is missing until its first increment.
#[derive(Default)]
struct Database(Mutex<HashMap<String, u64>>);

impl Database {
    /// Is slow after it has read, so that many loads are overtaken by an invalidation.
    async fn query(&self, rows: Vec<String>) -> Result<HashMap<String, u64>, Infallible> {
        let mut found = self.0.lock().clone();
        found.retain(|row, _| rows.contains(row));
        sleep(READ_PERIOD).await;
        Ok(found)
    }
}

fn row(counter: String) -> String {
    counter + ":row"
}

async fn change_source(nodes: Vec<SocketAddr>, lane: Lane, database: Arc<Database>) {
    let client = connect(&nodes).await;
    loop {
        for row in lane.written().into_iter().map(row) {
            let sum = *database.0.lock().entry(row.clone()).and_modify(|sum| *sum += 1).or_insert(1);
            if client.invalidate(&row).await.is_ok() {
                lane.note(&row, Party::Source, Some(sum), lane.journal.now());
            }
            sleep(WRITE_PERIOD).await;
        }
    }
}

/// Values go stale within a run, and nothing but an invalidation removes them.
async fn load(nodes: Vec<SocketAddr>, lanes: Vec<Lane>, database: Arc<Database>) {
    let client = connect(&nodes).await;
    let options = LoadOptions::new(2 * WRITE_PERIOD)
        .jitter(WRITE_PERIOD)
        .not_found_for(2 * WRITE_PERIOD)
        .stale_for(Duration::from_secs(3600))
        .max_wait(Duration::from_secs(1));
    let lane = &lanes[0];
    // One turn in two also loads while the cache is down.
    for options in [options, options.fall_back()].into_iter().cycle() {
        let rows = Vec::from_iter(lanes.iter().flat_map(Lane::read).map(row));
        let began = lane.journal.now();
        let query = |rows| database.query(rows);
        if let Ok(found) = client.get_or_load_many(rows.clone(), String::clone, options, query).await {
            for row in &rows {
                lane.note(row, Party::Loader, Some(found.get(row).copied().unwrap_or(0)), began);
            }
        }
        let began = lane.journal.now();
        let query = async || database.query(rows[..1].to_vec()).await.map(|found| found.into_values().next());
        if let Ok(value) = client.get_or_load_optional(&rows[0], options, query).await {
            lane.note(&rows[0], Party::Loader, Some(value.unwrap_or(0)), began);
        }
        sleep(READ_PERIOD).await;
    }
}

/// A connection with tracking, and what it has cached.
struct Tracker {
    connection: Connection,
    cache: HashMap<String, u64>,
}

impl Tracker {
    /// Runs a command and applies the invalidations that precede its reply.
    async fn ask(&mut self, words: &[&str]) -> io::Result<Frame> {
        let request = words.iter().map(|&word| word.to_owned()).collect();
        let mut frame = self.connection.ask_all(&[request]).await?.remove(0);
        while let Frame::Push(push) = &frame {
            match push.get(1).and_then(Frame::as_elements) {
                Some(keys) => {
                    self.cache.retain(|cached, _| keys.iter().all(|key| key.as_text() != Some(cached)))
                }
                None => self.cache.clear(),
            }
            frame = self.connection.hear().await?;
        }
        Ok(frame)
    }
}

async fn track(node: SocketAddr, lanes: &[Lane], control: &mut HashMap<String, u64>) -> io::Result<()> {
    let mut tracker = Tracker { connection: Connection::open(node).await?, cache: HashMap::new() };
    for command in [&["HELLO", "3"][..], &["CLIENT", "TRACKING", "ON"]] {
        if let Frame::Error(refusal) = tracker.ask(command).await? {
            return Err(io::Error::other(refusal));
        }
    }
    loop {
        let at = lanes.first().map_or(0, |lane| lane.journal.now());
        tracker.ask(&["PING"]).await?;
        for lane in lanes {
            let (counters, mut is_served) = (lane.read(), true);
            for counter in &counters {
                if let Some(&value) = tracker.cache.get(counter) {
                    lane.note(counter, Party::Tracker, Some(value), at);
                } else if is_served {
                    let reply = tracker.ask(&["GET", counter]).await?;
                    is_served = reply.as_error().is_none();
                    let value = reply.as_text().and_then(|text| text.parse().ok()).unwrap_or(0);
                    tracker.cache.extend(is_served.then(|| (counter.clone(), value)));
                }
            }
            if let Some(&value) = tracker.cache.get(&counters[0]) {
                lane.note(
                    &counters[0],
                    Party::Control,
                    Some(*control.entry(counters[0].clone()).or_insert(value)),
                    at,
                );
            }
        }
        sleep(READ_PERIOD).await;
    }
}
