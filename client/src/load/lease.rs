//! The lease that decides who loads a key: a key in the same slot, which holds a random token and expires unless its holder
//! renews it. Only a caller with the token can store the value, and only if the key has not been written meanwhile.
//!
//! A caller that has waited long enough loads under the holder's token, and the first to finish stores. Taking the lease away
//! instead would keep a key uncached for as long as its loads are slow.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{OptionFuture, join};
use nuthatch_proto::slot::{SLOT_COUNT, Slot, hash_tag};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::cache::Cache;
use crate::args::millis;
use crate::backoff::{after, random};
use crate::connection::{Connection, Payload};
use crate::order::{Caller, Scope};
use crate::pool::Access;
use crate::request::PING;
use crate::{Args, Command, Effect, Error, FromReply, Script};

const TOKEN_LEN: usize = 32;
/// A server's `timeout` closes no connection that was idle for only a second.
const RENEWAL_PERIOD_MAX: Duration = Duration::from_secs(1);
/// How often a release is tried, each time for a deadline.
const RELEASES_MAX: usize = 5;

/// ARGV of every script: the token, the stale period, and the digest of a value that counts as missing. After its token, a lease
/// has the age that its newest load will have when it expires.
const READ_LEASE: &str = "local lease = redis.call('GET', KEYS[2])
    local holder, lease_left = lease and lease:sub(1, 32), redis.call('PTTL', KEYS[2])
    local age = (lease and tonumber(lease:sub(33)) or lease_left) - lease_left";
const READ_VALUE: &str = "local value = redis.call('GET', KEYS[1])
    if value and ARGV[3] ~= '' and redis.sha1hex(value) == ARGV[3] then value = false end
    local left = redis.call('PTTL', KEYS[1])
    local fresh = value and (left < 0 or left >= tonumber(ARGV[2]))";

/// Further ARGV: the lease's duration, and the longest wait. Returns a [`Status`]. A large value would delay other calls.
static ACQUIRE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(format!(
        "{READ_LEASE} {READ_VALUE}
        local loads = not fresh and (not holder or holder == ARGV[1])
        if loads then
            holder = ARGV[1]
            redis.call('SET', KEYS[2], holder .. ARGV[4], 'PX', ARGV[4])
        elseif not fresh and age > tonumber(ARGV[5]) then
            loads = true
            redis.call('SET', KEYS[2], holder .. lease_left, 'KEEPTTL')
        end
        if loads then return {{holder, 1, value and redis.sha1hex(value), false}} end
        return {{not fresh and holder or '', 0, value and '', value and #value <= 16384 and value}}"
    ))
});

/// Further ARGV: the value, its time to live, and the digest of the stale value that it replaces. With 0, the key is
/// deleted. It is written even then, because a server tracks a key until it changes.
static STORE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(format!(
        "{READ_LEASE} {READ_VALUE}
        if holder ~= ARGV[1] then return end
        if not value or (not fresh and redis.sha1hex(value) == ARGV[6]) then
            redis.call('SET', KEYS[1], ARGV[4], 'PX', ARGV[5] == '0' and '1000' or ARGV[5])
            if ARGV[5] == '0' then redis.call('DEL', KEYS[1]) end
        end
        redis.call('DEL', KEYS[2])"
    ))
});

/// Further ARGV: the lease's new duration. With 0, it is released.
static RENEW: LazyLock<Script> = LazyLock::new(|| {
    Script::new(format!(
        "{READ_LEASE}
        if holder ~= ARGV[1] then return end
        if ARGV[4] == '0' then redis.call('DEL', KEYS[2])
        else redis.call('SET', KEYS[2], holder .. (age + ARGV[4]), 'PX', ARGV[4]) end"
    ))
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
pub(super) fn lease_key(key: &[u8]) -> Bytes {
    if hash_tag(key).len() < key.len() {
        return [key, b":lease"].concat().into();
    }
    let tag = format!("{{{}}}", TAGS[Slot::of_key(key).index()]);
    let parts =
        if key.contains(&b'{') { [tag.as_bytes(), key, b":lease"] } else { [key, b":lease", tag.as_bytes()] };
    parts.concat().into()
}

/// The token in the value of a lease.
pub(super) fn token_of(lease: &[u8]) -> &[u8] {
    &lease[..lease.len().min(TOKEN_LEN)]
}

/// What a claim has found.
pub(super) enum Status {
    /// The caller is to load.
    Granted,
    /// The key has a value, which is left out if it is large.
    Present(Option<Bytes>),
    /// The key is missing, and the holder of this token is loading it.
    Held(Bytes),
}

/// A lease that this caller may hold. Dropping it releases it in the background.
pub(super) struct Lease<'a> {
    cache: &'a Cache<'a>,
    keys: [Bytes; 2],
    pub(super) token: Bytes,
    /// The digests of a value that the caller cannot convert, and of the stale value that its load replaces.
    unusable: String,
    stale: String,
    /// Who has asked for it, for as long as it may be held.
    holder: Option<Caller>,
    renewal: JoinSet<()>,
}

impl<'a> Lease<'a> {
    pub(super) fn new(cache: &'a Cache<'a>, key: &Bytes, unusable: Option<&Bytes>) -> Self {
        Self {
            cache,
            keys: [key.clone(), lease_key(key)],
            token: format!("{:016x}{:016x}", random(), random()).into(),
            unusable: unusable
                .map(|value| sha1_smol::Sha1::from(value).digest().to_string())
                .unwrap_or_default(),
            stale: String::new(),
            holder: None,
            renewal: JoinSet::new(),
        }
    }

    fn call<T: FromReply>(&self, script: &Script, args: impl Into<Args>) -> Command<T> {
        let args = (&self.token, millis(self.cache.options.stale_for), &self.unusable, args.into());
        let mut command = script.call_with(&self.keys, args).idempotent();
        // These scripts are quick, so they need not share a connection with others that may be slow.
        if let Ok(request) = &mut command.request {
            request.access = Access::WRITE;
            request.is_ordered_by_key = true;
        }
        command
    }

    pub(super) async fn acquire(&mut self) -> Result<Status, Error> {
        let options = &self.cache.options;
        let claim = self.call(&ACQUIRE, (millis(options.lease), millis(options.max_wait)));
        // If the reply never arrives, the lease may have been granted.
        self.holder = Some(Caller::current());
        let result =
            self.cache.run::<(Bytes, bool, Option<String>, Option<Bytes>)>(&self.keys[0], claim).await;
        let is_held = result
            .as_ref()
            .map_or_else(|error| error.effect() == Effect::Unknown, |reply| reply.0 == self.token);
        self.holder.take_if(|_| !is_held);
        let (token, loads, digest, value) = result?;
        if !loads {
            return Ok(if digest.is_some() { Status::Present(value) } else { Status::Held(token) });
        }
        self.token = token;
        self.stale = digest.unwrap_or_default();
        Ok(Status::Granted)
    }

    /// Keeps the lease, and the connection that tracks the key, which a server would close when idle.
    pub(super) fn renew(&mut self, tracking: Option<Arc<Connection>>) {
        let duration = self.cache.options.lease;
        let client = self.cache.client.clone();
        let renew = self.holder.map(|_| self.call::<()>(&RENEW, (millis(duration),)));
        // In a task of its own, because the loader may block.
        self.renewal.spawn(async move {
            loop {
                sleep(RENEWAL_PERIOD_MAX.min(duration / 3)).await;
                let ping = tracking.as_ref().map(|connection| {
                    connection.call(Payload::new(Bytes::from_static(PING), 1), client.deadline())
                });
                // A failure only means that the value will not be stored.
                join(
                    OptionFuture::from(ping),
                    OptionFuture::from(renew.clone().map(|renew| client.run(renew))),
                )
                .await;
            }
        });
    }

    /// Stores the value if possible, and ends the lease.
    pub(super) async fn store(&mut self, value: &Bytes, lifetime: Duration) {
        self.end(self.call(&STORE, (value, millis(lifetime), &self.stale))).await;
    }

    /// Ends the lease, if the caller holds it, before a later call can find it.
    pub(super) async fn release(&mut self) {
        if self.holder.is_some() {
            self.end(self.call(&RENEW, (0,))).await;
        }
    }

    async fn end(&mut self, script: Command<()>) {
        if self.cache.run(&self.keys[0], script).await.is_ok() {
            self.holder = None;
        }
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        let (Some(caller), Ok(runtime)) = (self.holder, Handle::try_current()) else { return };
        let options = self.cache.client.cluster.options();
        let client = self.cache.client.with_deadline(options.deadline);
        // The release must not pass a claim that is still on its way.
        let scope =
            Scope { slots: [Slot::of_key(&self.keys[0])].into(), only_reads: true, ..Scope::default() };
        let ticket = client.state.order.reserve(caller, scope);
        let limit = after(self.cache.options.lease.saturating_add(options.stall_timeout));
        let release = self.call::<()>(&RENEW, (0,));
        runtime.spawn(async move {
            ticket.await_earlier(limit).await;
            drop(ticket);
            for _ in 0..RELEASES_MAX {
                if !client.run(release.clone()).await.is_err_and(|error| error.effect() != Effect::Rejected) {
                    break;
                }
            }
        });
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
