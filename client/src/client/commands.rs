//! Typed commands whose method is more than its constructor in [`cmd`].
//!
//! Those with several keys are split by slot where the server is a cluster: then each slot's part is atomic, not the
//! whole. Those on the whole keyspace go to every primary.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
#[cfg(feature = "near-cache")]
use futures_util::future::try_join_all;
use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::Slot;

use super::{Client, mark_partial_write};
use crate::request::Request;
use crate::{Args, Error, FromReply, ToArg, cmd};

impl Client {
    /// The value of `key`.
    #[doc = call_errors!()]
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        self.run(cmd::get(key.as_ref())).await
    }

    /// The value of `key`, converted to `T`.
    #[doc = call_errors!()]
    pub async fn get_as<T: FromReply>(&self, key: impl ToArg) -> Result<Option<T>, Error> {
        self.run(cmd::get(key).decode()).await
    }

    /// Sets `key` to `value`, without an expiry.
    #[doc = call_errors!()]
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.run(cmd::set(key.as_ref(), value.as_ref())).await
    }

    /// Sets `key` to `value` for that long, which is rounded up to milliseconds.
    #[doc = call_errors!()]
    pub async fn set_for(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<(), Error> {
        self.run(cmd::set_for(key.as_ref(), value.as_ref(), ttl)).await
    }

    /// Sets `key` to `value` if it does not exist; whether it did.
    #[doc = call_errors!()]
    pub async fn set_if_absent(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.run(cmd::set_if_absent(key.as_ref(), value.as_ref())).await
    }

    /// Adds 1 to the number at `key`; the sum.
    #[doc = call_errors!()]
    pub async fn incr(&self, key: impl AsRef<[u8]>) -> Result<i64, Error> {
        self.run(cmd::incr(key.as_ref())).await
    }

    /// Adds to the number at `key`; the sum.
    #[doc = call_errors!()]
    pub async fn incr_by(&self, key: impl AsRef<[u8]>, increment: i64) -> Result<i64, Error> {
        self.run(cmd::incr_by(key.as_ref(), increment)).await
    }

    /// Has `key` expire after that long; false if there is no such key.
    #[doc = call_errors!()]
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, Error> {
        self.run(cmd::expire(key.as_ref(), ttl)).await
    }

    /// How long `key` will exist; nothing if there is no such key, or it does not expire.
    #[doc = call_errors!()]
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<Duration>, Error> {
        self.run(cmd::ttl(key.as_ref())).await
    }

    /// Deletes keys; how many existed.
    #[doc = call_errors!()]
    pub async fn del(&self, keys: &[impl AsRef<[u8]>]) -> Result<i64, Error> {
        self.sum("DEL", keys).await
    }

    /// Deletes keys and frees their memory in the background; how many existed.
    #[doc = call_errors!()]
    pub async fn unlink(&self, keys: &[impl AsRef<[u8]>]) -> Result<i64, Error> {
        self.sum("UNLINK", keys).await
    }

    /// How many of the keys exist.
    #[doc = call_errors!()]
    pub async fn exists(&self, keys: &[impl AsRef<[u8]>]) -> Result<i64, Error> {
        #[cfg(feature = "near-cache")]
        if self.settings.cached {
            let reads = Vec::from_iter(keys.iter().map(|key| self.run(cmd::exists([key.as_ref()]))));
            return Ok(try_join_all(reads).await?.into_iter().fold(0, i64::saturating_add));
        }
        self.sum("EXISTS", keys).await
    }

    /// Marks keys as recently used; how many exist.
    #[doc = call_errors!()]
    pub async fn touch(&self, keys: &[impl AsRef<[u8]>]) -> Result<i64, Error> {
        self.sum("TOUCH", keys).await
    }

    /// The values of the keys, in their order.
    #[doc = call_errors!()]
    pub async fn mget(&self, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Bytes>>, Error> {
        #[cfg(feature = "near-cache")]
        if self.settings.cached {
            let read = |get| async {
                let value = self.run(get).await;
                value.or_else(|error| if error.code() == Some("WRONGTYPE") { Ok(None) } else { Err(error) })
            };
            let reads = Vec::from_iter(keys.iter().map(|key| read(cmd::get(key.as_ref()))));
            return try_join_all(reads).await;
        }
        self.read_by_slot("MGET", keys, None).await
    }

    /// Sets keys to values.
    #[doc = call_errors!()]
    pub async fn mset(&self, pairs: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]) -> Result<(), Error> {
        let parts = self.by_slot("MSET", pairs, |(key, value)| [key.as_ref(), value.as_ref()], None).await;
        parts.into_iter().try_for_each(|(_, reply)| reply.map(drop))
    }

    /// Sets fields of the hash at `key`; how many are new.
    #[doc = call_errors!()]
    pub async fn hset(
        &self,
        key: impl AsRef<[u8]>,
        fields: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)],
    ) -> Result<i64, Error> {
        let command =
            cmd::hset(key.as_ref(), fields.iter().map(|(field, value)| (field.as_ref(), value.as_ref())));
        self.run(command).await
    }

    /// One field of the hash at `key`.
    #[doc = call_errors!()]
    pub async fn hget(&self, key: impl AsRef<[u8]>, field: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        self.run(cmd::hget(key.as_ref(), field.as_ref())).await
    }

    /// All fields of the hash at `key`, in no order.
    #[doc = call_errors!()]
    pub async fn hgetall(&self, key: impl AsRef<[u8]>) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.run(cmd::hgetall(key.as_ref())).await
    }

    /// Adds an element to the end of the list at `key`; its length then. [`cmd::rpush`] adds several.
    #[doc = call_errors!()]
    pub async fn rpush(&self, key: impl AsRef<[u8]>, element: impl AsRef<[u8]>) -> Result<i64, Error> {
        self.run(cmd::rpush(key.as_ref(), [element.as_ref()])).await
    }

    /// Adds an element to the start of the list at `key`; its length then. [`cmd::lpush`] adds several.
    #[doc = call_errors!()]
    pub async fn lpush(&self, key: impl ToArg, element: impl ToArg) -> Result<i64, Error> {
        self.run(cmd::lpush(key, [element])).await
    }

    /// Takes the first element of the list at `key`.
    #[doc = call_errors!()]
    pub async fn lpop(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        self.run(cmd::lpop(key.as_ref())).await
    }

    /// The elements of the list at `key` from `first` to `last`, both included; negative ones count from the end.
    #[doc = call_errors!()]
    pub async fn lrange(&self, key: impl AsRef<[u8]>, first: i64, last: i64) -> Result<Vec<Bytes>, Error> {
        self.run(cmd::lrange(key.as_ref(), first, last)).await
    }

    /// Adds a member to the set at `key`; whether it is new. [`cmd::sadd`] adds several.
    #[doc = call_errors!()]
    pub async fn sadd(&self, key: impl AsRef<[u8]>, member: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.run(cmd::sadd(key.as_ref(), [member.as_ref()]).decode()).await
    }

    /// The members of the set at `key`, in no order.
    #[doc = call_errors!()]
    pub async fn smembers(&self, key: impl AsRef<[u8]>) -> Result<Vec<Bytes>, Error> {
        self.run(cmd::smembers(key.as_ref())).await
    }

    /// The number of keys on all primaries.
    #[doc = call_errors!()]
    pub async fn dbsize(&self) -> Result<i64, Error> {
        Ok(self.run_on_primaries(cmd::dbsize()).await?.into_iter().fold(0, i64::saturating_add))
    }

    /// The keys on all primaries that match a glob pattern. [`Self::scan`] does not block the servers.
    #[doc = call_errors!()]
    pub async fn keys(&self, pattern: impl ToArg) -> Result<Vec<Bytes>, Error> {
        Ok(self.run_on_primaries(cmd::keys(pattern)).await?.concat())
    }

    /// Deletes the keys of the selected database on all primaries.
    #[doc = call_errors!()]
    pub async fn flushdb(&self) -> Result<(), Error> {
        self.run_on_primaries(cmd::flushdb().idempotent()).await.map(drop)
    }

    /// Deletes the keys of all databases on all primaries.
    #[doc = call_errors!()]
    pub async fn flushall(&self) -> Result<(), Error> {
        self.run_on_primaries(cmd::flushall().idempotent()).await.map(drop)
    }

    /// The sum of the replies to a command on these keys.
    async fn sum(&self, name: &str, keys: &[impl AsRef<[u8]>]) -> Result<i64, Error> {
        let parts = self.by_slot(name, keys, |key| [key.as_ref()], None).await;
        parts.into_iter().try_fold(0, |sum, (_, reply)| Ok(i64::from_reply(reply?)?.saturating_add(sum)))
    }

    /// The values that a command returns for these keys, in their order.
    pub(super) async fn read_by_slot<T: FromReply + Clone>(
        &self,
        name: &str,
        keys: &[impl AsRef<[u8]>],
        last: Option<&Bytes>,
    ) -> Result<Vec<Option<T>>, Error> {
        let mut values = vec![None; keys.len()];
        for (members, reply) in self.by_slot(name, keys, |key| [key.as_ref()], last).await {
            let found = Vec::<Option<T>>::from_reply(reply?)?;
            if found.len() != members.len() {
                return Err(Error::unexpected("as long as the list of keys"));
            }
            members.into_iter().zip(found).for_each(|(member, value)| values[member] = value);
        }
        Ok(values)
    }

    /// Runs a command on many items, each of which gives some arguments, a key first: once for each slot, or once for
    /// all where slots mean nothing. Each command ends with `last`. Which items went together, and the reply.
    pub(super) async fn by_slot<T, const N: usize>(
        &self,
        name: &str,
        items: &[T],
        arguments: impl Fn(&T) -> [&[u8]; N],
        last: Option<&Bytes>,
    ) -> Vec<(Vec<usize>, Result<Frame, Error>)> {
        let split = async {
            let sharded = self.cluster.is_sharded();
            let (mut members, mut commands) = (Vec::<Vec<usize>>::new(), Vec::new());
            let mut of_slot: HashMap<Option<Slot>, usize> = HashMap::new();
            for (index, item) in items.iter().enumerate() {
                let arguments = arguments(item);
                let group =
                    *of_slot.entry(sharded.then(|| Slot::of_key(arguments[0]))).or_insert_with(|| {
                        members.push(Vec::new());
                        commands.push(Args::new(name));
                        commands.len() - 1
                    });
                members[group].push(index);
                arguments.iter().for_each(|argument| commands[group].push(argument));
            }
            let requests: Vec<_> =
                commands.into_iter().map(|command| Request::from_args(command.args(last))).collect();
            let writes = requests.iter().flatten().any(|request| request.writes);
            let mut replies = self.execute_all(requests).await;
            if writes {
                mark_partial_write(&mut replies);
            }
            members.into_iter().zip(replies).collect()
        };
        self.once_discovered(split).await.unwrap_or_else(|error| vec![(Vec::new(), Err(error))])
    }
}
