//! A cache of replies in the client's process, kept coherent by `CLIENT TRACKING`.
//!
//! Each node has one tracking connection, a [`Source`]. A cached reply is served only while its source is open, still owns
//! the slot, and has recently answered a read of a key: a node that is cut off or deposed sends no invalidations, but it
//! stops answering reads. An entry is created before its read is sent and filled only if it still exists, so an
//! invalidation can overtake a reply without harm. For as long as it exists, equal reads share the one under way.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use nuthatch_proto::command_table::{CommandSpec, DataCommand as C, Flags, Group, Handler};
use nuthatch_proto::resp::Frame;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use tokio::sync::OnceCell;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout_at};

use crate::backoff::after;
use crate::connection::{Connection, Environment, Observer, Payload, Status};
use crate::lock;
use crate::node::{Node, Profile};
use crate::options::NearCache;
use crate::order::{OnEnd, Ticket};
use crate::request::{Class, Request};
use crate::{Args, Client, Effect, Error, ErrorKind};

const DEFAULT_BYTES: usize = 16 << 20;
const SHARDS: usize = 8;
/// How many different reads of one key are kept.
const READS_PER_KEY: usize = 64;
/// The memory of an entry or a cached read besides its bytes.
const OVERHEAD: usize = 160;

/// Reads whose reply changes without a write.
const UNSTABLE: [C; 6] = [C::Ttl, C::PTtl, C::HTtl, C::HPTtl, C::Touch, C::SortRo];

/// The tracking connection to one node.
struct Source {
    id: u64,
    node: Weak<Node>,
    connection: Arc<Connection>,
    /// When the last answered read was sent. The invalidations of earlier writes have arrived.
    verified: Mutex<Instant>,
    probing: AtomicBool,
}

impl Source {
    fn serves(&self, node: &Node) -> bool {
        self.connection.is_open() && std::ptr::eq(self.node.as_ptr(), node)
    }

    fn verify(&self, sent: Instant) {
        let mut verified = lock(&self.verified);
        *verified = sent.max(*verified);
    }
}

pub(crate) struct Read {
    request: Bytes,
    pub(crate) reply: Frame,
    /// When the key expires.
    pub(crate) key_expires: Option<Instant>,
    expires: Instant,
    bytes: usize,
}

/// Without one, the request takes the usual path, with redirections and retries.
type Fetched = Option<Result<Arc<Read>, Error>>;

/// A read that is under way.
struct Fetch {
    request: Bytes,
    entry: u64,
    began: Instant,
    result: OnceCell<Fetched>,
}

/// The cached reads of one key.
#[derive(Clone)]
struct Entry {
    id: u64,
    source: Arc<Source>,
    reads: Vec<Arc<Read>>,
    fetches: Vec<Weak<Fetch>>,
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<Bytes, Entry> for ByBytes {
    fn weight(&self, key: &Bytes, entry: &Entry) -> u64 {
        (OVERHEAD + key.len() + entry.reads.iter().map(|read| read.bytes).sum::<usize>()) as u64
    }
}

pub(crate) struct Store {
    limits: NearCache,
    environment: Arc<Environment>,
    hasher: RandomState,
    shards: [Mutex<Cache<Bytes, Entry, ByBytes>>; SHARDS],
    sources: Mutex<HashMap<Arc<str>, Arc<Source>>>,
    ids: AtomicU64,
}

impl Store {
    pub(crate) fn new(limits: NearCache, environment: &Arc<Environment>) -> Arc<Self> {
        let bytes = limits.bytes / SHARDS;
        // The estimate sizes the history of evicted keys.
        let shard =
            |_| Mutex::new(Cache::with_weighter((bytes / 1024).clamp(16, 1 << 20), bytes as u64, ByBytes));
        let (environment, (hasher, sources, ids)) = (Arc::clone(environment), Default::default());
        Arc::new(Self { limits, environment, hasher, shards: std::array::from_fn(shard), sources, ids })
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.shards.iter().map(|shard| lock(shard).weight()).sum()
    }

    fn shard(&self, key: &[u8]) -> &Mutex<Cache<Bytes, Entry, ByBytes>> {
        &self.shards[self.hasher.hash_one(key) as usize % SHARDS]
    }

    fn remove(&self, key: &[u8]) {
        lock(self.shard(key)).remove(key);
    }

    fn retain(&self, keep: impl Fn(&Entry) -> bool) {
        self.shards.iter().for_each(|shard| lock(shard).retain(|_, entry| keep(entry)));
    }

    fn source(self: &Arc<Self>, node: &Arc<Node>) -> Arc<Source> {
        let mut sources = lock(&self.sources);
        if let Some(source) = sources.get(node.address()).filter(|source| source.serves(node)) {
            return Arc::clone(source);
        }
        sources
            .values()
            .filter(|source| source.node.strong_count() == 0)
            .for_each(|source| source.connection.close());
        sources.retain(|_, source| source.connection.is_open());
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        let observer = Box::new(Invalidations { store: Arc::downgrade(self), source: id });
        let source = Arc::new(Source {
            id,
            node: Arc::downgrade(node),
            connection: node.open(Profile::Tracking, Some(observer)),
            verified: Mutex::new(Instant::now()),
            probing: AtomicBool::new(false),
        });
        sources.insert(Arc::clone(node.address()), Arc::clone(&source));
        source
    }

    fn lookup(&self, key: &[u8], request: &Request, owner: &Node) -> Option<Arc<Read>> {
        let (source, read) = {
            let shard = lock(self.shard(key));
            let entry = shard.get(key)?;
            (
                Arc::clone(&entry.source),
                Arc::clone(entry.reads.iter().find(|read| read.request == request.bytes)?),
            )
        };
        let now = Instant::now();
        let silence = now.saturating_duration_since(*lock(&source.verified));
        if !source.serves(owner) || now >= read.expires || silence >= self.limits.max_staleness {
            return None;
        }
        if silence >= self.limits.max_staleness / 4 && !source.probing.swap(true, Ordering::Relaxed) {
            tokio::spawn(probe(source, Args::new("PTTL").arg(key), after(self.limits.max_staleness)));
        }
        Some(read)
    }

    /// Makes sure that the key has an entry from this source, and joins or starts a read for it.
    fn reserve(&self, key: &[u8], request: &Request, source: &Arc<Source>) -> Arc<Fetch> {
        let mut shard = lock(self.shard(key));
        let mut entry =
            shard.peek(key).filter(|entry| entry.source.id == source.id).cloned().unwrap_or_else(|| {
                let id = self.ids.fetch_add(1, Ordering::Relaxed);
                Entry { id, source: Arc::clone(source), reads: Vec::new(), fetches: Vec::new() }
            });
        let suits = |fetch: &Arc<Fetch>| {
            fetch.request == request.bytes
                && !fetch.result.initialized()
                && fetch.began.elapsed() < self.limits.max_staleness
        };
        if let Some(fetch) = entry.fetches.iter().filter_map(Weak::upgrade).find(suits) {
            return fetch;
        }
        let (request, began) = (Bytes::copy_from_slice(&request.bytes), Instant::now());
        let fetch = Arc::new(Fetch { request, entry: entry.id, began, result: OnceCell::new() });
        entry.fetches.retain(|fetch| fetch.strong_count() > 0);
        entry.fetches.truncate(READS_PER_KEY);
        entry.fetches.push(Arc::downgrade(&fetch));
        shard.insert(Bytes::copy_from_slice(key), entry);
        fetch
    }

    fn fill(&self, key: &[u8], id: u64, read: Arc<Read>) {
        let mut shard = lock(self.shard(key));
        let Some(mut entry) = shard.peek(key).filter(|entry| entry.id == id).cloned() else { return };
        entry.fetches.retain(|fetch| fetch.upgrade().is_some_and(|fetch| fetch.request != read.request));
        entry.reads.retain(|older| older.request != read.request);
        if entry.reads.len() == READS_PER_KEY {
            entry.reads.remove(0);
        }
        entry.reads.push(read);
        shard.insert(Bytes::copy_from_slice(key), entry);
    }
}

/// Checks that the source still serves a key.
async fn probe(source: Arc<Source>, command: Args, deadline: Instant) {
    let sent = Instant::now();
    if let Ok(bytes) = command.finish() {
        match source.connection.call(Payload::new(bytes, 1), deadline).await.last {
            Ok(Frame::Integer(_)) => source.verify(sent),
            // It has lost the slot or its lease, and may not have sent invalidations.
            Ok(_) => source.connection.close(),
            Err(_) => {}
        }
    }
    source.probing.store(false, Ordering::Relaxed);
}

struct Invalidations {
    store: Weak<Store>,
    source: u64,
}

impl Observer for Invalidations {
    fn invalidate(&self, keys: &Frame) {
        let (Some(store), Some(keys)) = (self.store.upgrade(), keys.as_elements()) else {
            return self.closed();
        };
        store.environment.counters.cache_invalidations.add(keys.len());
        keys.iter().filter_map(Frame::as_bytes).for_each(|key| store.remove(key));
    }

    fn closed(&self) {
        if let Some(store) = self.store.upgrade() {
            store.retain(|entry| entry.source.id != self.source);
        }
    }
}

/// The key of a read whose reply depends on that key's value alone.
fn cacheable(request: &Request) -> Option<&[u8]> {
    let has_one_key = |spec: &CommandSpec| {
        spec.has_one_key() || (spec.handler == Handler::Data(C::Exists) && request.words().count() == 2)
    };
    let spec = request.spec.filter(|spec| spec.flags.contains(Flags::READONLY) && has_one_key(spec))?;
    let is_stable = !UNSTABLE.map(Handler::Data).contains(&spec.handler)
        && !spec.tips.contains(&"nondeterministic_output")
        && (spec.group != Group::Stream
            || matches!(spec.handler, Handler::Data(C::XRange | C::XRevRange | C::XLen)));
    // Subcommands have their key second, and report on the server rather than the value.
    (is_stable && request.class == Class::Plain && spec.first_key() == Some(1))
        .then(|| request.words().nth(1))?
}

/// A loop of hits must not starve timers, or the task that receives invalidations.
pub(crate) async fn cooperate(hit: Arc<Read>) -> Arc<Read> {
    consume_budget().await;
    hit
}

fn size(frame: &Frame) -> usize {
    let pairs =
        if let Frame::Map(pairs) = frame { pairs.iter().map(|(k, v)| size(k) + size(v)).sum() } else { 0 };
    let elements: usize = frame.as_elements().unwrap_or_default().iter().map(size).sum();
    size_of::<Frame>() + frame.as_bytes().map_or(0, <[u8]>::len) + elements + pairs
}

impl Client {
    /// A clone whose single-key reads, such as `GET` and `HGETALL`, go through the
    /// [near cache](crate::Builder::near_cache). So do [`Self::mget`] and [`Self::exists`], key by key, and therefore not
    /// atomically. Batches and all other commands go to the servers.
    ///
    /// If the builder has set no limits, the cache holds 16 MiB, and is bypassed where a server refuses `CLIENT TRACKING`.
    ///
    /// A write by any clone of this client is visible at once. A write by another client is visible when its invalidation
    /// arrives, and after [`NearCache::max_staleness`] at the latest. A node's entries are dropped with its connection.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), nuthatch_client::Error> {
    /// use nuthatch_client::{Client, NearCache};
    ///
    /// let client = Client::builder(["127.0.0.1:6379"]).near_cache(NearCache::new(64 << 20)).connect().await?;
    /// let flags = client.cached().hgetall("feature-flags").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn cached(&self) -> Self {
        self.state.cache.get_or_init(|| Store::new(NearCache::new(DEFAULT_BYTES), &self.cluster.environment));
        let mut client = self.clone();
        client.settings.cached = true;
        client
    }

    /// Drops the keys of writes from the cache, so that their caller reads them back even if the server's invalidation is still on its way.
    pub(crate) fn invalidation<'a>(&self, writes: impl Iterator<Item = &'a Request>) -> Option<OnEnd> {
        let mut writes = writes.peekable();
        let store = Arc::clone(self.state.cache.get().filter(|_| writes.peek().is_some())?);
        let mut keys = Vec::new();
        for write in writes {
            if write.spec.is_some_and(|spec| matches!(spec.handler, Handler::Keyspace(_))) {
                return Some(Box::new(move || store.retain(|_| false)));
            }
            keys.extend(write.keys().into_iter().map(Bytes::copy_from_slice));
        }
        Some(Box::new(move || keys.iter().for_each(|key| store.remove(key))))
    }

    /// The cache and the key, if the cache may answer.
    fn cache_for<'a>(&'a self, request: &'a Request) -> Option<(&'a Arc<Store>, &'a [u8])> {
        let store = self.state.cache.get().filter(|_| self.settings.cached)?;
        let is_allowed = self
            .freshness
            .as_ref()
            .is_none_or(|freshness| freshness.allows_cache(store.limits.max_staleness));
        Some((store, cacheable(request).filter(|_| is_allowed)?))
    }

    /// A hit that needs no place in the order, because the task has no other call.
    pub(crate) fn instant_hit(&self, request: &Request) -> Option<Arc<Read>> {
        let (store, key) = self.cache_for(request).filter(|_| self.state.order.is_idle())?;
        let read = store.lookup(key, request, &self.cluster.target(request.slot))?;
        self.counters().cache_hits.add(1);
        Some(read)
    }

    /// Like [`Self::read_cached`], as a call of its own.
    pub(crate) async fn read_with_expiry(&self, request: Request) -> Fetched {
        if let Some(read) = self.instant_hit(&request) {
            return Some(Ok(cooperate(read).await));
        }
        let (client, scope) = (self.clone(), self.scope(&request));
        let read = |ticket| async move { client.read_cached(&request, &ticket, client.deadline()).await };
        self.state.order.run(scope, read).await
    }

    /// The result from the cache or through it, after the task's earlier writes.
    pub(crate) async fn read_cached(&self, request: &Request, ticket: &Ticket, deadline: Instant) -> Fetched {
        let (store, key) = self.cache_for(request)?;
        ticket.turn_alone(deadline).await?;
        let fetched = self.read_through(store, key, request, deadline).await;
        if fetched.is_none() {
            ticket.wait_alone();
        }
        fetched
    }

    async fn read_through(
        &self,
        store: &Arc<Store>,
        key: &[u8],
        request: &Request,
        deadline: Instant,
    ) -> Fetched {
        let node = self.cluster.target(request.slot);
        if let Some(read) = store.lookup(key, request, &node) {
            self.counters().cache_hits.add(1);
            return Some(Ok(cooperate(read).await));
        }
        self.counters().cache_misses.add(1);
        let source = store.source(&node);
        if source.connection.health().status() == Status::Blocked {
            return None;
        }
        let fetch = store.reserve(key, request, &source);
        // Each caller has its own deadline. If the one that reads gives up, the next one reads.
        let fetched = fetch.result.get_or_init(|| self.fetch(store, &source, key, &fetch));
        let result = match Box::pin(timeout_at(deadline, fetched)).await {
            Ok(fetched) => fetched.clone()?,
            Err(_) => Err(Error::new(ErrorKind::Deadline, Effect::Unknown)),
        };
        Some(result.map_err(|error| error.at(node.address(), request.slot)))
    }

    async fn fetch(&self, store: &Store, source: &Source, key: &[u8], fetch: &Fetch) -> Fetched {
        let (options, sent) = (self.cluster.options(), Instant::now());
        // Redis can announce an expiry long after it happened.
        let bytes = [&fetch.request[..], &Args::new("PTTL").arg(key).finish().ok()?].concat();
        let payload = Payload { is_movable: true, ..Payload::new(bytes.into(), 2) };
        let mut exchange = self.cluster.call(&source.connection, payload, after(Duration::MAX)).await;
        let left = match exchange.last {
            Ok(left) => left.as_integer(),
            Err(failure) if options.is_final(&failure.kind) && options.near_cache.is_some() => {
                return Some(Err(Error::new(failure.kind, Effect::NotSent)));
            }
            Err(_) => return None,
        };
        let reply = exchange.earlier.pop().filter(|reply| reply.as_error().is_none())?;
        let ends = |period: Duration| after(period.saturating_sub(sent.elapsed()));
        let key_expires = left.and_then(|left| left.try_into().ok()).map(Duration::from_millis).map(ends);
        let expires = key_expires.into_iter().fold(ends(store.limits.max_age), Instant::min);
        let bytes = OVERHEAD + fetch.request.len() + size(&reply);
        let read = Arc::new(Read { request: fetch.request.clone(), reply, key_expires, expires, bytes });
        if left.is_some() {
            source.verify(sent);
            store.fill(key, fetch.entry, Arc::clone(&read));
        }
        Some(Ok(read))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reads_that_depend_on_one_value_are_cached() {
        let is_cached = |command: &str| {
            cacheable(&Request::new(&command.split(' ').collect::<Vec<_>>()).unwrap()).is_some()
        };
        for command in ["GET k", "HGETALL k", "SMEMBERS k", "ZRANGE k 0 1", "XRANGE k - +"] {
            assert!(is_cached(command), "{command}");
        }
        for command in [
            "SET k v",
            "MGET a b",
            "PTTL k",
            "SRANDMEMBER k",
            "HRANDFIELD k",
            "ZRANDMEMBER k",
            "HSCAN k 0",
            "XPENDING k g",
            "OBJECT FREQ k",
            "EVAL_RO s 1 k",
            "DBSIZE",
            "GET",
        ] {
            assert!(!is_cached(command), "{command}");
        }
    }
}
