//! Cache-aside with one load per key.
//!
//! A [`lease`] decides who loads. Every caller that misses asks the server who holds it, and waits for that holder only, so it
//! never gets the result of a load that was invalidated before the call. Where no lease can be had, tasks share only loads that
//! began after their calls.

mod cache;
mod flight;
mod lease;
mod miss;
mod tracking;

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use futures_util::{StreamExt, stream};
use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::Slot;

use self::cache::Cache;
pub(crate) use self::flight::Flights;
use self::lease::lease_key;
use self::miss::{Cause, Miss, resolve};
use crate::args::encode;
#[cfg(feature = "near-cache")]
use crate::backoff::after;
use crate::backoff::random;
use crate::{Client, Error, FromReply, ToArg, cmd};

/// Stored for a value that the source does not have. It is not UTF-8, and it ends with the version of this format.
const NOT_FOUND: Bytes = Bytes::from_static(b"\xffnuthatch:not-found:1");
/// How many keys of one call have a command under way, so that each command has its whole deadline.
const KEYS_AT_ONCE: usize = 512;
/// Far less than the longest lifetime, so that a value is fresh at first.
const STALE_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// How [`Client::get_or_load`] caches a value.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct LoadOptions {
    ttl: Duration,
    jitter: Duration,
    not_found_for: Option<Duration>,
    stale_for: Duration,
    lease: Duration,
    max_wait: Duration,
    fall_back: bool,
}

impl LoadOptions {
    /// A loaded value is fresh for `ttl`.
    pub fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            jitter: Duration::ZERO,
            not_found_for: None,
            stale_for: Duration::ZERO,
            lease: Duration::from_secs(5),
            max_wait: Duration::from_secs(30),
            fall_back: false,
        }
    }

    /// Shortens each TTL by a random time of up to `most`, so that values that were loaded together do not expire together.
    /// No TTL loses more than half.
    pub fn jitter(self, most: Duration) -> Self {
        Self { jitter: most, ..self }
    }

    /// Remembers for `ttl` that the loader of [`Client::get_or_load_optional`] or [`Client::get_or_load_many`] did not find a
    /// value. By default, the next call loads again.
    ///
    /// The key then holds the bytes `\xffnuthatch:not-found:1`, which a plain `GET` returns as they are.
    pub fn not_found_for(self, ttl: Duration) -> Self {
        Self { not_found_for: Some(ttl), ..self }
    }

    /// Keeps the value this much longer. During that time one caller reloads it, and the others get the old value at once.
    pub fn stale_for(self, period: Duration) -> Self {
        Self { stale_for: period.min(STALE_MAX), ..self }
    }

    /// How long others wait after the loading process has died; 5 seconds by default. A live process renews its lease, so
    /// this does not limit the loader.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease: lease.max(Duration::from_millis(3)), ..self }
    }

    /// How long a caller waits for the loads of others before it runs its own loader; 30 seconds by default. A caller that finds
    /// an older load does not wait, and reloads a stale value too. The first load to finish is stored.
    pub fn max_wait(self, max_wait: Duration) -> Self {
        Self { max_wait, ..self }
    }

    /// Runs the loader when the cache fails, instead of returning [`LoadError::Cache`]. While the key's primary is known to be
    /// unreachable, calls do not wait for it. The source must be able to bear that load.
    pub fn fall_back(self) -> Self {
        Self { fall_back: true, ..self }
    }

    /// How long the server keeps a value that is fresh for `ttl`.
    fn lifetime(&self, ttl: Duration) -> Duration {
        let cut = self.jitter.min(ttl / 2) / 1024 * (random() % 1025) as u32;
        (ttl - cut).saturating_add(self.stale_for)
    }
}

/// Why [`Client::get_or_load`] failed.
#[derive(Debug, thiserror::Error)]
pub enum LoadError<E> {
    /// The cache could not be read, or the loaded value could not be converted.
    #[error(transparent)]
    Cache(#[from] Error),
    /// This caller's loader failed.
    #[error(transparent)]
    Loader(E),
}

fn convert<T: FromReply>(value: &Bytes) -> Result<Option<T>, Error> {
    if *value == NOT_FOUND { Ok(None) } else { T::from_reply(Frame::Bulk(value.clone())).map(Some) }
}

fn encode_found(value: Option<impl ToArg>) -> Result<Bytes, Error> {
    value.map_or(Ok(NOT_FOUND), encode)
}

/// The results, in order.
async fn in_parallel<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    stream::iter(futures).buffered(KEYS_AT_ONCE).collect().await
}

impl Client {
    /// The value of `key`, or else what `load` returns, which is then stored.
    ///
    /// However many tasks and processes miss at once, one runs its loader and the others wait for that value. If the loader
    /// fails, is cancelled or its process dies, the next caller loads. After two such loads, or
    /// [`LoadOptions::max_wait`], each waiting caller runs its own loader. The deadline applies to each command, not to the wait.
    ///
    /// A value that cannot be stored is returned all the same. One that is written during the load is kept, and one that cannot
    /// be converted to `T` is replaced.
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
    ///
    /// # Errors
    /// [`LoadError::Loader`] if this caller's loader fails, and [`LoadError::Cache`] if the cache cannot be read and
    /// [`LoadOptions::fall_back`] is not set.
    pub async fn get_or_load<T: ToArg + FromReply, E, F: Future<Output = Result<T, E>>>(
        &self,
        key: impl ToArg,
        options: LoadOptions,
        load: impl FnOnce() -> F,
    ) -> Result<T, LoadError<E>> {
        let key = encode(key)?;
        let cache = Cache::new(self, options);
        let cause = match self.look_up(&cache, &key).await? {
            Ok(value) => match convert(&value) {
                Ok(Some(value)) => return Ok(value),
                Ok(None) | Err(_) => Cause::Unusable(value),
            },
            Err(cause) => cause,
        };
        let is_usable = |value: &Bytes| matches!(convert::<T>(value), Ok(Some(_)));
        let load = async { Ok(encode(load().await.map_err(LoadError::Loader)?)?) };
        let value = Box::pin(load_one(Miss::new(&cache, 0, key, cause), is_usable, load)).await?;
        Ok(T::from_reply(Frame::Bulk(value))?)
    }

    /// Like [`Self::get_or_load`], for a source that may not have the value; see [`LoadOptions::not_found_for`].
    ///
    /// # Errors
    /// As for [`Self::get_or_load`].
    pub async fn get_or_load_optional<T: ToArg + FromReply, E, F: Future<Output = Result<Option<T>, E>>>(
        &self,
        key: impl ToArg,
        options: LoadOptions,
        load: impl FnOnce() -> F,
    ) -> Result<Option<T>, LoadError<E>> {
        let key = encode(key)?;
        let cache = Cache::new(self, options);
        let cause = match self.look_up(&cache, &key).await? {
            Ok(value) => match convert(&value) {
                Ok(value) => return Ok(value),
                Err(_) => Cause::Unusable(value),
            },
            Err(cause) => cause,
        };
        let is_usable = |value: &Bytes| convert::<T>(value).is_ok();
        let load = async { Ok(encode_found(load().await.map_err(LoadError::Loader)?)?) };
        let value = Box::pin(load_one(Miss::new(&cache, 0, key, cause), is_usable, load)).await?;
        Ok(convert(&value)?)
    }

    /// Like [`Self::get_or_load_optional`] for each id, with one call of `load` for all that this caller must load. An id
    /// that `load` leaves out is not found, and is missing from the result.
    ///
    /// Ids that others are loading are awaited. Only if such a load fails or is invalidated, `load` is called again for those.
    ///
    /// ```no_run
    /// # use std::collections::HashMap;
    /// # async fn query(ids: Vec<u32>) -> std::io::Result<Vec<(u32, String)>> { Ok(Vec::new()) }
    /// # async fn example(client: nuthatch_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use nuthatch_client::LoadOptions;
    ///
    /// let options = LoadOptions::new(Duration::from_secs(600))
    ///     .jitter(Duration::from_secs(60))
    ///     .not_found_for(Duration::from_secs(10));
    /// let names: HashMap<u32, String> =
    ///     client.get_or_load_many([7, 8, 9], |id| format!("user:{id}:name"), options, query).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`Self::get_or_load`]. One error fails the whole call.
    pub async fn get_or_load_many<I, K, T, L, E, F>(
        &self,
        ids: impl IntoIterator<Item = I>,
        key_of: impl Fn(&I) -> K,
        options: LoadOptions,
        mut load: impl FnMut(Vec<I>) -> F,
    ) -> Result<HashMap<I, T>, LoadError<E>>
    where
        I: Clone + Eq + Hash,
        K: ToArg,
        T: ToArg + FromReply,
        L: IntoIterator<Item = (I, T)>,
        F: Future<Output = Result<L, E>>,
    {
        let cache = Cache::new(self, options);
        let ids = distinct(ids);
        let keys = ids.iter().map(|id| encode(key_of(id))).collect::<Result<Vec<_>, _>>()?;
        let lookups = in_parallel(keys.iter().map(|key| self.look_up(&cache, key)).collect()).await;
        let mut found = HashMap::new();
        let mut misses = Vec::new();
        for (index, (key, lookup)) in keys.into_iter().zip(lookups).enumerate() {
            let cause = match lookup? {
                Ok(value) => match convert(&value) {
                    Ok(value) => {
                        found.extend(value.map(|value| (ids[index].clone(), value)));
                        continue;
                    }
                    Err(_) => Cause::Unusable(value),
                },
                Err(cause) => cause,
            };
            misses.push(Miss::new(&cache, index, key, cause));
        }
        let load_indices = |indices: Vec<usize>| {
            let wanted = Vec::from_iter(indices.into_iter().map(|index| ids[index].clone()));
            let loading = load(wanted.clone());
            async move {
                let mut loaded = HashMap::<I, T>::from_iter(loading.await.map_err(LoadError::Loader)?);
                Ok(wanted.iter().map(|id| encode_found(loaded.remove(id))).collect::<Result<_, _>>()?)
            }
        };
        for (index, value) in resolve(misses, |value| convert::<T>(value).is_ok(), load_indices).await? {
            found.extend(convert(&value)?.map(|value| (ids[index].clone(), value)));
        }
        Ok(found)
    }

    /// Deletes a value of [`Self::get_or_load`] and revokes its lease, so that a load that began before cannot store what it
    /// has read. Call it after changing the source.
    #[doc = call_errors!()]
    pub async fn invalidate(&self, key: impl ToArg) -> Result<(), Error> {
        let key = encode(key)?;
        self.run(cmd::del([&key, &lease_key(&key)]).idempotent()).await.map(drop)
    }

    /// The fresh value of a key, or why there is none.
    async fn look_up(&self, cache: &Cache<'_>, key: &Bytes) -> Result<Result<Bytes, Cause>, Error> {
        let options = &cache.options;
        if options.fall_back && self.is_down(key) {
            return Ok(Err(Cause::CacheDown));
        }
        match cache.ask(key, || self.fresh_value(key, options.stale_for)).await {
            Ok(value) => Ok(value.ok_or(Cause::Absent)),
            Err(_) if options.fall_back => Ok(Err(Cause::CacheDown)),
            Err(error) => Err(error),
        }
    }

    /// Whether the last attempt to reach the key's primary failed. If so, another starts in the background.
    fn is_down(&self, key: &[u8]) -> bool {
        let is_down = if self.cluster.is_discovered() {
            self.cluster.target(Some(Slot::of_key(key))).is_down(self.durability().0)
        } else {
            self.cluster.last_failure().is_some()
        };
        if is_down {
            self.cluster.suspect();
        }
        is_down
    }

    async fn fresh_value(&self, key: &Bytes, stale_for: Duration) -> Result<Option<Bytes>, Error> {
        if stale_for.is_zero() {
            return self.get(key).await;
        }
        #[cfg(feature = "near-cache")]
        if self.settings.cached
            && self.cluster.is_discovered()
            && let Some(read) = self.read_with_expiry(cmd::get(key).request?).await.transpose()?
        {
            let value = Option::from_reply(read.reply.clone())?;
            return Ok(value.filter(|_| read.key_expires.is_none_or(|at| at >= after(stale_for))));
        }
        let (value, left) = self.batch((cmd::get(key), cmd::ttl(key))).await?;
        Ok(value.filter(|_| left.is_none_or(|left| left >= stale_for)))
    }
}

fn distinct<I: Clone + Eq + Hash>(ids: impl IntoIterator<Item = I>) -> Vec<I> {
    let mut seen = HashSet::new();
    ids.into_iter().filter(|id| seen.insert(id.clone())).collect()
}

async fn load_one<E>(
    miss: Miss<'_>,
    is_usable: fn(&Bytes) -> bool,
    load: impl Future<Output = Result<Bytes, LoadError<E>>>,
) -> Result<Bytes, LoadError<E>> {
    // A load ends the miss of its key, so there is no second one.
    let mut load = Some(load);
    let load_once = |_| {
        let load = load.take();
        async { Ok(Vec::from_iter(OptionFuture::from(load).await.transpose()?)) }
    };
    let value = resolve(vec![miss], is_usable, load_once).await?.pop();
    Ok(value.ok_or_else(|| Error::unexpected("a loaded value"))?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_spreads_lifetimes_within_its_bounds() {
        let seconds = Duration::from_secs;
        let options = LoadOptions::new(seconds(100)).jitter(seconds(20)).stale_for(seconds(1000));
        for (ttl, least) in [(100, 1080), (10, 1005)] {
            let lifetimes = HashSet::<Duration>::from_iter((0..200).map(|_| options.lifetime(seconds(ttl))));
            assert!(lifetimes.len() > 100);
            assert!(
                lifetimes.iter().all(|lifetime| (seconds(least)..=seconds(1000 + ttl)).contains(lifetime))
            );
        }
        assert_eq!(LoadOptions::new(Duration::MAX).lifetime(Duration::MAX), Duration::MAX);
    }
}
