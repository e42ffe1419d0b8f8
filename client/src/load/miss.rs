//! Gets the values of keys that had no fresh one: from this caller's loader, or from the loads of others.
//!
//! A caller first claims all its keys, then loads those that it got in one call, and only then waits for the rest. So two
//! callers with overlapping keys cannot wait for each other.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout_at};

use super::cache::Cache;
use super::flight::{Follower, Leader};
use super::lease::{Lease, Status, lease_key, token_of};
use super::tracking::Tracking;
use super::{LoadError, NOT_FOUND, in_parallel};
use crate::backoff::{Backoff, after};
use crate::{Error, ReadFrom, cmd};

/// How many loads of others a caller waits for.
const LOADS_AWAITED: usize = 2;

/// How a caller coordinates with the others that miss a key.
enum Mode {
    /// Through the key's lease. These are the holders that it has met.
    Leased(Vec<Bytes>),
    /// The server grants no lease, so only with the tasks of this client. It has waited for this many of their loads.
    Local(usize),
}

/// The right to load a key.
struct Permit<'a> {
    cache: &'a Cache<'a>,
    key: Bytes,
    began: Instant,
    lease: Option<Lease<'a>>,
    tracking: Option<Tracking<'a>>,
    leader: Option<Leader<'a>>,
}

/// A load of another caller.
enum Other {
    /// The holder of the lease, with its token.
    Holder(Bytes),
    Task(Follower),
}

enum Claim<'a> {
    /// The value may be gone again.
    Found(Option<Bytes>),
    Load(Box<Permit<'a>>),
    Wait(Other),
}

/// A key of one call.
pub(super) struct Miss<'a> {
    cache: &'a Cache<'a>,
    /// Its position among the call's keys.
    index: usize,
    key: Bytes,
    wait_until: Instant,
    mode: Mode,
    /// A stored value that the caller cannot convert.
    unusable: Option<Bytes>,
}

/// What a read of the cache gave instead of a usable value.
pub(super) enum Cause {
    Absent,
    Unusable(Bytes),
    CacheDown,
}

impl<'a> Miss<'a> {
    pub(super) fn new(cache: &'a Cache<'a>, index: usize, key: Bytes, cause: Cause) -> Self {
        let (mode, unusable) = match cause {
            Cause::Absent => (Mode::Leased(Vec::new()), None),
            Cause::Unusable(value) => (Mode::Leased(Vec::new()), Some(value)),
            Cause::CacheDown => (Mode::Local(0), None),
        };
        Self { cache, index, key, wait_until: after(cache.options.max_wait), mode, unusable }
    }

    async fn claim(&mut self) -> Result<Claim<'a>, Error> {
        let cache = self.cache;
        let flights = &cache.client.state.flights;
        let began = Instant::now();
        let is_overdue = began >= self.wait_until;
        let mut permit = Box::new(Permit {
            cache,
            key: self.key.clone(),
            began,
            lease: None,
            tracking: None,
            leader: None,
        });
        if let Mode::Leased(holders) = &mut self.mode {
            let mut lease = Lease::new(cache, &self.key, self.unusable.as_ref());
            permit.leader = flights.lead(&self.key, Some(&lease.token)).ok();
            let status = match lease.acquire().await {
                Ok(Status::Present(None)) => read_primary(cache, &self.key).await.map(Status::Present),
                status => status,
            };
            match status {
                Ok(Status::Granted) => return Ok(Claim::Load(permit.with(lease).await)),
                Ok(Status::Present(value)) => {
                    // Values that it cannot use count too, so that the call ends.
                    holders.push(Bytes::new());
                    if holders.len() > LOADS_AWAITED {
                        self.mode = Mode::Local(LOADS_AWAITED);
                    }
                    return Ok(Claim::Found(value));
                }
                Ok(Status::Held(token)) => {
                    if !holders.contains(&token) {
                        holders.push(token.clone());
                    }
                    if holders.len() <= LOADS_AWAITED && !is_overdue {
                        return Ok(Claim::Wait(Other::Holder(token)));
                    }
                    lease.token = token;
                    return Ok(Claim::Load(permit.with(lease).await));
                }
                Err(error) if cache.options.fall_back || refuses_writes(&error) => self.mode = Mode::Local(0),
                Err(error) => return Err(error),
            }
        }
        consume_budget().await;
        permit.leader = None;
        if let Mode::Local(awaited) = &mut self.mode
            && *awaited < LOADS_AWAITED
            && !is_overdue
        {
            *awaited += 1;
            match flights.lead(&self.key, None) {
                Ok(leader) => permit.leader = Some(leader),
                Err(follower) => return Ok(Claim::Wait(Other::Task(follower))),
            }
        }
        permit.began = Instant::now();
        Ok(Claim::Load(permit))
    }

    /// Waits until the other load has ended. Returns its value if a task of this client has loaded it.
    async fn wait(&self, other: Other) -> Option<Bytes> {
        let ended = async {
            match other {
                Other::Holder(token) => self.wait_for_holder(&token).await,
                Other::Task(follower) => follower.value(self.cache.began).await,
            }
        };
        timeout_at(self.wait_until, ended).await.ok().flatten()
    }

    async fn wait_for_holder(&self, token: &Bytes) -> Option<Bytes> {
        let _polling = match self.cache.client.state.flights.lead(&self.key, Some(token)) {
            Ok(leader) => leader,
            Err(follower) => return follower.value(self.cache.began).await,
        };
        let mut backoff = Backoff::default();
        loop {
            sleep(backoff.next()).await;
            read_primary(self.cache, &lease_key(&self.key))
                .await
                .ok()?
                .filter(|lease| token_of(lease) == token)?;
        }
    }
}

async fn read_primary(cache: &Cache<'_>, key: &[u8]) -> Result<Option<Bytes>, Error> {
    let primary = cache.client.with_read_from(ReadFrom::Primary);
    // A batch bypasses the near cache.
    cache.ask(key, || primary.batch(cmd::get(key))).await
}

fn refuses_writes(error: &Error) -> bool {
    matches!(error.code(), Some("OOM" | "READONLY" | "MISCONF" | "NOREPLICAS" | "UNCERTAIN"))
}

impl<'a> Permit<'a> {
    async fn with(mut self: Box<Self>, mut lease: Lease<'a>) -> Box<Self> {
        self.tracking = Tracking::start(self.cache, &self.key).await;
        lease.renew(self.tracking.as_ref().and_then(Tracking::connection));
        self.lease = Some(lease);
        self
    }

    async fn finish(mut self: Box<Self>, value: Bytes) {
        let options = &self.cache.options;
        // Unless the key is known to be unchanged, only the calls that began before the load may share it.
        let mut current_until = self.began;
        if let (Some(lease), Some(tracking)) = (&mut self.lease, &self.tracking)
            && tracking.check().await.unwrap_or(false)
        {
            let ttl = if value == NOT_FOUND { options.not_found_for } else { Some(options.ttl) };
            lease.store(&value, ttl.map_or(Duration::ZERO, |ttl| options.lifetime(ttl))).await;
            current_until = Instant::now();
        } else if let Some(lease) = &mut self.lease {
            lease.release().await;
        }
        if self.lease.is_some() || self.leader.is_some() {
            let token = self.lease.as_ref().map(|lease| &lease.token);
            self.cache.client.state.flights.finish(&self.key, token, (current_until, value));
        }
    }
}

/// Returns each key's position and value. `load` takes positions, and returns a value for each.
pub(super) async fn resolve<E, F: Future<Output = Result<Vec<Bytes>, LoadError<E>>>>(
    mut misses: Vec<Miss<'_>>,
    is_usable: fn(&Bytes) -> bool,
    mut load: impl FnMut(Vec<usize>) -> F,
) -> Result<Vec<(usize, Bytes)>, LoadError<E>> {
    let mut values = Vec::new();
    while let Some(&Miss { cache, .. }) = misses.first() {
        let claims = in_parallel(misses.iter_mut().map(Miss::claim).collect()).await;
        let mut permits = Vec::new();
        let mut waiting = Vec::new();
        let mut answered = Vec::new();
        for (miss, claim) in misses.drain(..).zip(claims) {
            match claim? {
                Claim::Found(value) => answered.push((miss, value)),
                Claim::Load(permit) => permits.push((miss.index, permit)),
                Claim::Wait(other) => waiting.push((miss, other)),
            }
        }
        if !permits.is_empty() {
            cache.client.counters().loads.add(1);
            let indices = permits.iter().map(|(index, _)| *index).collect();
            let loaded = load(indices).await?;
            let mut stores = Vec::new();
            for ((index, permit), value) in permits.into_iter().zip(loaded) {
                stores.push(permit.finish(value.clone()));
                values.push((index, value));
            }
            in_parallel(stores).await;
        }
        let mut waits = Vec::new();
        for (miss, other) in waiting {
            waits.push(async move {
                let value = miss.wait(other).await;
                (miss, value)
            });
        }
        answered.extend(in_parallel(waits).await);
        for (mut miss, value) in answered {
            match value {
                Some(value) if is_usable(&value) => values.push((miss.index, value)),
                value => {
                    miss.unusable = value.or(miss.unusable);
                    misses.push(miss);
                }
            }
        }
    }
    Ok(values)
}
