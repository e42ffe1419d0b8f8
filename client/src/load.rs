//! Cache-aside with one load per key.
//!
//! Tasks of one client share a flight. Across clients, a lease decides who loads: a key in the same slot, which holds a
//! random token and expires unless its holder renews it. Only the holder of the lease can store the value.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use bytes::Bytes;
use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::{SLOT_COUNT, Slot, hash_tag};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tokio::time::sleep;

use crate::args::{encode, millis};
use crate::backoff::{Backoff, random};
use crate::connection::lock;
use crate::{Args, Client, Command, Error, FromReply, Script, ToArg, cmd};

/// Returns the state and the value. ARGV: the token, the lease's duration, the stale period.
static ACQUIRE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "local value, left = redis.call('GET', KEYS[1]), redis.call('PTTL', KEYS[1])
        if value and (left < 0 or left >= tonumber(ARGV[3])) then return {'fresh', value} end
        local holder = redis.call('GET', KEYS[2])
        if holder and holder ~= ARGV[1] then return {'taken', value} end
        redis.call('SET', KEYS[2], ARGV[1], 'PX', ARGV[2])
        return {'granted', value}",
    )
});

/// ARGV: the token, the lease's duration.
static RENEW: LazyLock<Script> = LazyLock::new(|| {
    Script::new("if redis.call('GET', KEYS[2]) == ARGV[1] then redis.call('PEXPIRE', KEYS[2], ARGV[2]) end")
});

/// ARGV: the token, and optionally a value to store and its time to live.
static RELEASE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('GET', KEYS[2]) ~= ARGV[1] then return end
        if ARGV[2] then redis.call('SET', KEYS[1], ARGV[2], 'PX', ARGV[3]) end
        redis.call('DEL', KEYS[2])",
    )
});

/// For each slot, the lowest number that hashes to it.
static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let (mut tags, mut missing) = (vec![0; usize::from(SLOT_COUNT)], SLOT_COUNT);
    let mut number = 0;
    while missing > 0 {
        number += 1;
        let tag = &mut tags[Slot::of_key(itoa::Buffer::new().format(number).as_bytes()).index()];
        if *tag == 0 {
            (*tag, missing) = (number, missing - 1);
        }
    }
    tags
});

/// The key of the lease: in the slot of `key` and, for the sake of ACL patterns, with the same prefix if possible.
fn lease_key(key: &[u8]) -> Bytes {
    if hash_tag(key).len() < key.len() {
        return [key, b":lease"].concat().into();
    }
    let tag = format!("{{{}}}", TAGS[Slot::of_key(key).index()]);
    let parts =
        if key.contains(&b'{') { [tag.as_bytes(), key, b":lease"] } else { [key, b":lease", tag.as_bytes()] };
    parts.concat().into()
}

/// How [`Client::get_or_load`] caches a value.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct LoadOptions {
    ttl: Duration,
    stale_for: Duration,
    lease: Duration,
}

impl LoadOptions {
    /// A loaded value is fresh for `ttl`.
    pub fn new(ttl: Duration) -> Self {
        Self { ttl, stale_for: Duration::ZERO, lease: Duration::from_secs(5) }
    }

    /// Keeps the value this much longer. During that time one caller reloads it, and the others get the old value at once.
    pub fn stale_for(self, period: Duration) -> Self {
        Self { stale_for: period, ..self }
    }

    /// How long others wait after the loading process has died; 5 seconds by default. A live process renews its lease, so
    /// this does not limit the loader.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease: lease.max(Duration::from_millis(3)), ..self }
    }
}

/// Why [`Client::get_or_load`] failed.
#[derive(Debug, thiserror::Error)]
pub enum LoadError<E> {
    /// The cache could not be read, or the value could not be converted.
    #[error(transparent)]
    Cache(#[from] Error),
    /// This caller's loader failed.
    #[error(transparent)]
    Loader(E),
}

type Flight = Arc<OnceCell<Bytes>>;

/// The loads that a client's tasks are waiting for, by key.
#[derive(Default)]
pub(crate) struct Flights(Mutex<HashMap<Bytes, Flight>>);

/// A caller's part in a flight.
struct Seat<'a> {
    flights: &'a Flights,
    key: &'a Bytes,
    flight: Flight,
}

impl Flights {
    /// Also returns whether the flight was under way.
    fn join<'a>(&'a self, key: &'a Bytes) -> (Seat<'a>, bool) {
        let mut flights = lock(&self.0);
        let flight = Arc::clone(flights.entry(key.clone()).or_default());
        let under_way = Arc::strong_count(&flight) > 2;
        (Seat { flights: self, key, flight }, under_way)
    }
}

impl Drop for Seat<'_> {
    fn drop(&mut self) {
        let mut flights = lock(&self.flights.0);
        // Released under the lock, so that exactly one caller sees itself as the last.
        let flight = std::mem::take(&mut self.flight);
        let is_over = flight.initialized() || Arc::strong_count(&flight) == 2;
        if is_over && flights.get(self.key).is_some_and(|current| Arc::ptr_eq(current, &flight)) {
            flights.remove(self.key);
        }
    }
}

/// A lease that this caller may hold. Dropping it releases it in the background.
struct Lease<'a> {
    client: &'a Client,
    keys: [Bytes; 2],
    token: String,
    held: bool,
}

impl Lease<'_> {
    fn call<T: FromReply>(&self, script: &Script, args: Args) -> Command<T> {
        script.call(&self.keys, [Args::default().arg(&self.token).arg(args)]).idempotent()
    }

    async fn keep<T>(&self, duration: Duration) -> T {
        loop {
            sleep(duration / 3).await;
            // A lost lease only means that the value will not be stored.
            let _ = self.client.run(self.call::<()>(&RENEW, Args::default().arg(millis(duration)))).await;
        }
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        if self.held
            && let Ok(runtime) = Handle::try_current()
        {
            let (client, release) = (self.client.clone(), self.call::<()>(&RELEASE, Args::default()));
            runtime.spawn(async move { client.run(release).await });
        }
    }
}

impl Client {
    /// The value of `key`, or else what `load` returns, which is then stored.
    ///
    /// However many tasks and processes miss at once, one runs its loader and the others wait for that value. If the loader
    /// fails, is cancelled or its process dies, the next caller loads. The deadline applies to each command, not to the
    /// wait. A value that cannot be stored is returned all the same.
    ///
    /// ```no_run
    /// # async fn query(id: u32) -> std::io::Result<String> { Ok(String::new()) }
    /// # async fn example(client: nuthatch_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use nuthatch_client::LoadOptions;
    ///
    /// let options = LoadOptions::new(Duration::from_secs(60));
    /// let name: String = client.get_or_load("user:7:name", options, || query(7)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get_or_load<T: ToArg + FromReply, E, F: Future<Output = Result<T, E>>>(
        &self,
        key: impl ToArg,
        options: LoadOptions,
        load: impl FnOnce() -> F,
    ) -> Result<T, LoadError<E>> {
        let key = encode(key)?;
        let (value, left) = if options.stale_for.is_zero() {
            (self.get(&key).await?, None)
        } else {
            self.batch((cmd::get(&key), cmd::ttl(&key))).await?
        };
        let value = match value {
            Some(fresh) if left.is_none_or(|left| left >= options.stale_for) => fresh,
            stale => {
                let (seat, under_way) = self.state.flights.join(&key);
                match stale.filter(|_| under_way) {
                    Some(stale) => stale,
                    None => {
                        seat.flight.get_or_try_init(|| self.load_once(&key, options, load)).await?.clone()
                    }
                }
            }
        };
        Ok(T::from_reply(Frame::Bulk(value))?)
    }

    /// Deletes a value of [`Self::get_or_load`] and revokes its lease, so that a load that began before cannot store what it
    /// has read. Call it after changing the source.
    pub async fn invalidate(&self, key: impl ToArg) -> Result<(), Error> {
        let key = encode(key)?;
        let deleted = self.run(cmd::del([&key, &lease_key(&key)]).idempotent()).await;
        lock(&self.state.flights.0).remove(&key);
        deleted.map(drop)
    }

    async fn load_once<T: ToArg, E, F: Future<Output = Result<T, E>>>(
        &self,
        key: &Bytes,
        options: LoadOptions,
        load: impl FnOnce() -> F,
    ) -> Result<Bytes, LoadError<E>> {
        let token = format!("{:016x}{:016x}", random(), random());
        let mut lease = Lease { client: self, keys: [key.clone(), lease_key(key)], token, held: false };
        let terms = Args::default().arg(millis(options.lease)).arg(millis(options.stale_for));
        let mut backoff = Backoff::default();
        while !lease.held {
            // If the reply never arrives, the lease may have been granted.
            lease.held = true;
            let (state, value): (String, Option<Bytes>) =
                self.run(lease.call(&ACQUIRE, terms.clone())).await?;
            lease.held = state == "granted";
            match value {
                _ if lease.held => {}
                Some(value) => return Ok(value),
                None => sleep(backoff.next()).await,
            }
        }
        self.counters().loads.add(1);
        let value = tokio::select! {
            loaded = load() => encode(loaded.map_err(LoadError::Loader)?)?,
            never = lease.keep(options.lease) => never,
        };
        let stored = Args::default().arg(&value).arg(millis(options.ttl.saturating_add(options.stale_for)));
        lease.held = self.run(lease.call::<()>(&RELEASE, stored)).await.is_err();
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_lease_is_in_the_slot_of_its_key(key in "[ab{}]{0,6}") {
            let lease = lease_key(key.as_bytes());
            prop_assert_eq!(Slot::of_key(&lease), Slot::of_key(key.as_bytes()));
            prop_assert!(key.contains('{') || lease.starts_with(key.as_bytes()), "the prefix is lost");
        }
    }
}
