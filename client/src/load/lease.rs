//! The lease that decides who loads a key: a key in the same slot, which holds a random token and expires unless its holder
//! renews it. Only the holder can store the value, and only if the key has not been written meanwhile.

use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use nuthatch_proto::slot::{SLOT_COUNT, Slot, hash_tag};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::LoadOptions;
use crate::args::millis;
use crate::backoff::random;
use crate::pool::Access;
use crate::{Args, Client, Command, Error, FromReply, Script};

/// ARGV of every script: the token, the stale period, and the digest of a value that counts as missing.
const READ: &str = "local holder, value = redis.call('GET', KEYS[2]), redis.call('GET', KEYS[1])
    if value and ARGV[3] ~= '' and redis.sha1hex(value) == ARGV[3] then value = false end
    local left = redis.call('PTTL', KEYS[1])
    local fresh = value and (left < 0 or left >= tonumber(ARGV[2]))";

/// Further ARGV: the lease's duration.
static ACQUIRE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(format!(
        "{READ}
        if fresh then return {{'', value}} end
        if holder and holder ~= ARGV[1] then return {{holder, value}} end
        redis.call('SET', KEYS[2], ARGV[1], 'PX', ARGV[4])
        return {{ARGV[1], value}}"
    ))
});

/// Further ARGV: the value, its time to live, and the digest of the stale value that it replaces. With 0, that is deleted.
static STORE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(format!(
        "{READ}
        if holder ~= ARGV[1] then return end
        if not value or (not fresh and redis.sha1hex(value) == ARGV[6]) then
            if ARGV[5] == '0' then redis.call('DEL', KEYS[1])
            else redis.call('SET', KEYS[1], ARGV[4], 'PX', ARGV[5]) end
        end
        redis.call('DEL', KEYS[2])"
    ))
});

/// Further ARGV: the lease's new duration. With 0, it is released.
static RENEW: LazyLock<Script> = LazyLock::new(|| {
    Script::new("if redis.call('GET', KEYS[2]) == ARGV[1] then redis.call('PEXPIRE', KEYS[2], ARGV[4]) end")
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

fn digest(value: Option<&Bytes>) -> String {
    value.map(|value| sha1_smol::Sha1::from(value).digest().to_string()).unwrap_or_default()
}

/// A lease that this caller may hold. Dropping it releases it in the background.
pub(super) struct Lease<'a> {
    client: &'a Client,
    options: LoadOptions,
    keys: [Bytes; 2],
    pub(super) token: Bytes,
    /// The digest of a value that the caller cannot convert.
    unusable: String,
    held: bool,
    renewal: JoinSet<()>,
}

impl<'a> Lease<'a> {
    pub(super) fn new(
        client: &'a Client,
        key: &Bytes,
        options: LoadOptions,
        unusable: Option<&Bytes>,
    ) -> Self {
        let (keys, token) =
            ([key.clone(), lease_key(key)], format!("{:016x}{:016x}", random(), random()).into());
        Self {
            client,
            options,
            keys,
            token,
            unusable: digest(unusable),
            held: false,
            renewal: JoinSet::new(),
        }
    }

    fn call<T: FromReply>(&self, script: &Script, args: impl Into<Args>) -> Command<T> {
        let args = (&self.token, millis(self.options.stale_for), &self.unusable, args.into());
        let mut command = script.call_with(&self.keys, args).idempotent();
        // These scripts are quick, so they need not share a connection with others that may be slow.
        if let Ok(request) = &mut command.request {
            request.access = Access::WRITE;
        }
        command
    }

    /// The holder's token, which is empty if the value is fresh, and the value.
    pub(super) async fn acquire(&mut self) -> Result<(Bytes, Option<Bytes>), Error> {
        let duration = self.options.lease;
        // If the reply never arrives, the lease may have been granted.
        self.held = true;
        let (holder, value): (Bytes, _) = self.client.run(self.call(&ACQUIRE, (millis(duration),))).await?;
        self.held = holder == self.token;
        if self.held {
            // In a task of its own, because the loader may block.
            let (client, renew) = (self.client.clone(), self.call::<()>(&RENEW, (millis(duration),)));
            self.renewal.spawn(async move {
                loop {
                    sleep(duration / 3).await;
                    // A lost lease only means that the value will not be stored.
                    let _ = client.run(renew.clone()).await;
                }
            });
        }
        Ok((holder, value))
    }

    /// Stores the value in place of the `stale` one if possible, and releases the lease.
    pub(super) async fn store(&mut self, value: &Bytes, lifetime: Duration, stale: Option<&Bytes>) {
        let ttl = millis(lifetime);
        self.held = self.client.run(self.call::<()>(&STORE, (value, ttl, digest(stale)))).await.is_err();
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        if self.held
            && let Ok(runtime) = Handle::try_current()
        {
            let (client, release) = (self.client.clone(), self.call::<()>(&RENEW, (0,)));
            runtime.spawn(async move { client.run(release).await });
        }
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
