//! The commonest commands, for any [`ToArg`].
//!
//! On [`Client`] they take `AsRef<[u8]>`. No bound covers both traits, so the wider forms have a type of their own.

use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;

use crate::args::{Pairs, Put, Words, encode};
use crate::{ArgList, Args, BlockingClient, Client, Error, PairList, ToArg, cmd};

/// A [`Client`] on which every command takes numbers, `Json` and your own [`ToArg`] types. It dereferences to the client.
///
/// ```no_run
/// # async fn example() -> Result<(), nuthatch_client::Error> {
/// let client = nuthatch_client::Client::connect("redis://cache").await?.typed();
/// client.set("k", 5).await?;
/// client.hset("h", [("n", 1)]).await?;
/// client.del(["k", "h"]).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct TypedClient(Client);

impl Client {
    /// A clone whose `get`, `set`, `del` and the like take any [`ToArg`].
    #[must_use]
    pub fn typed(&self) -> TypedClient {
        TypedClient(self.clone())
    }
}

impl Deref for TypedClient {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.0
    }
}

/// `fn name(parameters) -> Reply = command;`, or `=> list;` for a method of the client that splits the list by slot.
macro_rules! methods {
    ($(fn $name:ident($($parameter:ident: $type:ty),*) -> $reply:ty $(= $command:expr)? $(=> $list:expr)?;)*) => {
        impl TypedClient {$(
            #[doc = concat!("See [`Client::", stringify!($name), "`].")]
            #[doc = call_errors!()]
            pub fn $name(&self, $($parameter: $type),*) -> impl Future<Output = Result<$reply, Error>> + Send {
                $(self.0.run($command))?
                $(let list = $list; async move { self.0.$name(&list?).await })?
            }
        )*}

        impl BlockingClient {$(
            #[doc = concat!("See [`Client::", stringify!($name), "`].")]
            #[doc = call_errors!()]
            pub fn $name(&self, $($parameter: $type),*) -> Result<$reply, Error> {
                self.block_on(self.client().$name($($parameter),*))
            }
        )*}
    };
}

methods! {
    fn get(key: impl ToArg) -> Option<Bytes> = cmd::get(key);
    fn set(key: impl ToArg, value: impl ToArg) -> () = cmd::set(key, value);
    fn set_for(key: impl ToArg, value: impl ToArg, ttl: Duration) -> () = cmd::set_for(key, value, ttl);
    fn set_if_absent(key: impl ToArg, value: impl ToArg) -> bool = cmd::set_if_absent(key, value);
    fn incr(key: impl ToArg) -> i64 = cmd::incr(key);
    fn incr_by(key: impl ToArg, increment: i64) -> i64 = cmd::incr_by(key, increment);
    fn expire(key: impl ToArg, ttl: Duration) -> bool = cmd::expire(key, ttl);
    fn ttl(key: impl ToArg) -> Option<Duration> = cmd::ttl(key);
    fn hset(key: impl ToArg, fields: impl PairList) -> i64 = cmd::hset(key, fields);
    fn hget(key: impl ToArg, field: impl ToArg) -> Option<Bytes> = cmd::hget(key, field);
    fn hgetall(key: impl ToArg) -> Vec<(Bytes, Bytes)> = cmd::hgetall(key);
    fn lpush(key: impl ToArg, element: impl ToArg) -> i64 = cmd::lpush(key, [element]);
    fn rpush(key: impl ToArg, element: impl ToArg) -> i64 = cmd::rpush(key, [element]);
    fn lpop(key: impl ToArg) -> Option<Bytes> = cmd::lpop(key);
    fn lrange(key: impl ToArg, first: i64, last: i64) -> Vec<Bytes> = cmd::lrange(key, first, last);
    fn sadd(key: impl ToArg, member: impl ToArg) -> bool = cmd::sadd(key, [member]).decode();
    fn smembers(key: impl ToArg) -> Vec<Bytes> = cmd::smembers(key);
    fn del(keys: impl ArgList) -> i64 => encode_all(keys);
    fn unlink(keys: impl ArgList) -> i64 => encode_all(keys);
    fn exists(keys: impl ArgList) -> i64 => encode_all(keys);
    fn touch(keys: impl ArgList) -> i64 => encode_all(keys);
    fn mget(keys: impl ArgList) -> Vec<Option<Bytes>> => encode_all(keys);
    fn mset(pairs: impl PairList) -> () => encode_pairs(pairs);
}

pub(super) fn encode_all(keys: impl ArgList) -> Result<Vec<Bytes>, Error> {
    keys.into_iter().map(encode).collect()
}

fn encode_pairs(pairs: impl PairList) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let encode = |pair| {
        let mut args = Args::default();
        Pairs([pair]).put(&mut args);
        let bytes = args.finish()?;
        let mut words = Words::of(&bytes).map(|word| bytes.slice_ref(word));
        let pair = words.next().zip(words.next()).filter(|_| words.next().is_none());
        pair.ok_or_else(|| Error::invalid("a key or value must be exactly one argument"))
    };
    pairs.into_iter().map(encode).collect()
}
