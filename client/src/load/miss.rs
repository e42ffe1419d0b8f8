//! Gets the values of keys that had no fresh one: from this caller's loader, or from the loads of others.
//!
//! A caller first claims all its keys, then loads those that it got in one call, and only then waits for the rest. So two
//! callers with overlapping keys cannot wait for each other.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout_at};

use super::flight::{Follower, Leader};
use super::lease::{Lease, lease_key};
use super::{LoadError, LoadOptions, NOT_FOUND, in_parallel};
use crate::backoff::{Backoff, after};
use crate::{Client, Error, ReadFrom, cmd};

/// How many loads of others a caller waits for.
const LOADS_AWAITED: usize = 2;

/// How a caller coordinates with the others that miss a key.
enum Mode {
    /// Through the key's lease. These are the holders that it has met.
    Leased(Vec<Bytes>),
    /// The server grants no lease, so only with the tasks of this client. It has waited for this many of their loads.
    Local(usize),
    /// It has waited enough.
    Alone,
}

/// The right to load a key.
#[derive(Default)]
struct Permit<'a> {
    lease: Option<Lease<'a>>,
    leader: Option<Leader<'a>>,
    /// The value that the load replaces.
    stale: Option<Bytes>,
}

/// A load of another caller.
enum Other {
    /// The holder of the lease, with its token.
    Holder(Bytes),
    Task(Follower),
}

enum Claim<'a> {
    Found(Bytes),
    Load(Box<Permit<'a>>),
    Wait(Other),
}

/// A key of one call.
pub(super) struct Miss<'a> {
    client: &'a Client,
    /// Its position among the call's keys.
    index: usize,
    key: Bytes,
    options: LoadOptions,
    began: Instant,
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
    /// `began` is when the call began.
    pub(super) fn new(
        client: &'a Client,
        index: usize,
        key: Bytes,
        options: LoadOptions,
        began: Instant,
        cause: Cause,
    ) -> Self {
        let (mode, unusable) = match cause {
            Cause::Absent => (Mode::Leased(Vec::new()), None),
            Cause::Unusable(value) => (Mode::Leased(Vec::new()), Some(value)),
            Cause::CacheDown => (Mode::Local(0), None),
        };
        Self { client, index, key, options, began, wait_until: after(options.max_wait), mode, unusable }
    }

    async fn claim(&mut self) -> Result<Claim<'a>, Error> {
        if let Mode::Leased(holders) = &mut self.mode {
            let mut lease = Lease::new(self.client, &self.key, self.options, self.unusable.as_ref());
            let leader = self.client.state.flights.lead(&self.key, Some(&lease.token)).ok();
            match lease.acquire().await {
                Ok((holder, stale)) if holder == lease.token => {
                    return Ok(Claim::Load(Box::new(Permit { lease: Some(lease), leader, stale })));
                }
                Ok((holder, value)) => {
                    if value.is_some() || !holders.contains(&holder) {
                        holders.push(holder.clone());
                    }
                    let may_wait = holders.len() <= LOADS_AWAITED;
                    if !may_wait {
                        self.mode = Mode::Alone;
                    }
                    match value {
                        Some(value) => return Ok(Claim::Found(value)),
                        None if may_wait => return Ok(Claim::Wait(Other::Holder(holder))),
                        None => {}
                    }
                }
                Err(error) if self.options.fall_back || refuses_writes(&error) => self.mode = Mode::Local(0),
                Err(error) => return Err(error),
            }
        }
        consume_budget().await;
        let mut permit = Box::<Permit<'a>>::default();
        if let Mode::Local(awaited) = &mut self.mode
            && *awaited < LOADS_AWAITED
        {
            *awaited += 1;
            match self.client.state.flights.lead(&self.key, None) {
                Ok(leader) => permit.leader = Some(leader),
                Err(follower) => return Ok(Claim::Wait(Other::Task(follower))),
            }
        }
        Ok(Claim::Load(permit))
    }

    /// Waits until the other load has ended. Returns its value if a task of this client has loaded it.
    async fn wait(&mut self, other: Other) -> Option<Bytes> {
        let ended = async {
            match other {
                Other::Holder(token) => self.wait_for_holder(&token).await,
                // Without a lease, a load that began earlier may have been invalidated since.
                Other::Task(follower) => {
                    follower.result().await.filter(|(began, _)| *began >= self.began).map(|(_, value)| value)
                }
            }
        };
        let result = timeout_at(self.wait_until, ended).await;
        if result.is_err() {
            self.mode = Mode::Alone;
        }
        result.ok().flatten()
    }

    async fn wait_for_holder(&self, token: &Bytes) -> Option<Bytes> {
        let _polling = match self.client.state.flights.lead(&self.key, Some(token)) {
            Ok(leader) => leader,
            Err(follower) => return follower.result().await.map(|(_, value)| value),
        };
        let primary = self.client.with_read_from(ReadFrom::Primary);
        let mut backoff = Backoff::default();
        loop {
            sleep(backoff.next()).await;
            // A batch bypasses the near cache.
            let present = primary.batch(cmd::get(lease_key(&self.key))).await;
            present.ok()?.filter(|present| present == token)?;
        }
    }
}

fn refuses_writes(error: &Error) -> bool {
    matches!(error.code(), Some("OOM" | "READONLY" | "MISCONF" | "NOREPLICAS" | "UNCERTAIN"))
}

impl Permit<'_> {
    async fn finish(self: Box<Self>, value: Bytes, options: LoadOptions) {
        if let Some(mut lease) = self.lease {
            let ttl = if value == NOT_FOUND { options.not_found_for } else { Some(options.ttl) };
            let lifetime = ttl.map_or(Duration::ZERO, |ttl| options.lifetime(ttl));
            lease.store(&value, lifetime, self.stale.as_ref()).await;
        }
        if let Some(leader) = self.leader {
            leader.finish(&value);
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
    while let Some(&Miss { client, options, .. }) = misses.first() {
        let claims = in_parallel(misses.iter_mut().map(Miss::claim).collect()).await;
        let mut permits = Vec::new();
        let mut waiting = Vec::new();
        let mut answered = Vec::new();
        for (miss, claim) in misses.drain(..).zip(claims) {
            match claim? {
                Claim::Found(value) => answered.push((miss, Some(value))),
                Claim::Load(permit) => permits.push((miss.index, permit)),
                Claim::Wait(other) => waiting.push((miss, other)),
            }
        }
        if !permits.is_empty() {
            client.counters().loads.add(1);
            let indices = permits.iter().map(|(index, _)| *index).collect();
            let loaded = load(indices).await?;
            let mut stores = Vec::new();
            for ((index, permit), value) in permits.into_iter().zip(loaded) {
                stores.push(permit.finish(value.clone(), options));
                values.push((index, value));
            }
            in_parallel(stores).await;
        }
        let mut waits = Vec::new();
        for (mut miss, other) in waiting {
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
