//! The JSON commands that are split by slot, and those that decode with serde.

use bytes::Bytes;
#[cfg(feature = "json")]
use serde::de::DeserializeOwned;

use super::typed::encode_all;
use crate::args::encode;
use crate::{ArgList, BlockingClient, Client, Error, ToArg};

impl Client {
    /// Like [`Self::json_get`], for each key. In a sharded cluster, it sends one `JSON.MGET` for each slot.
    #[doc = call_errors!()]
    pub fn json_mget(
        &self,
        keys: impl ArgList,
        path: impl ToArg,
    ) -> impl Future<Output = Result<Vec<Option<String>>, Error>> + Send {
        let keys = encode_all(keys);
        let path = encode(path);
        async move { self.read_by_slot("JSON.MGET", &keys?, Some(&path?)).await }
    }

    /// Sets triples of a key, a path and a value. In a sharded cluster, only the `JSON.MSET` of each slot is atomic.
    #[doc = call_errors!()]
    pub fn json_mset(
        &self,
        triples: impl IntoIterator<Item = (impl ToArg, impl ToArg, impl ToArg)>,
    ) -> impl Future<Output = Result<(), Error>> + Send {
        let encode_triple = |(key, path, value)| Ok([encode(key)?, encode(path)?, encode(value)?]);
        let triples: Result<Vec<[Bytes; 3]>, Error> = triples.into_iter().map(encode_triple).collect();
        async move {
            let parts = self.by_slot("JSON.MSET", &triples?, words, None).await;
            parts.into_iter().try_for_each(|(_, reply)| reply.map(drop))
        }
    }
}

fn words(triple: &[Bytes; 3]) -> [&[u8]; 3] {
    triple.each_ref().map(Bytes::as_ref)
}

#[cfg(feature = "json")]
impl Client {
    /// The first match of `path`, or `None` if the key is missing or a `$` path has no match.
    ///
    /// ```no_run
    /// # async fn example(client: nuthatch_client::Client) -> Result<(), nuthatch_client::Error> {
    /// client.json_set("user:7", "$", nuthatch_client::Json([("scores", [1, 2])])).await?;
    /// let scores: Option<Vec<u32>> = client.json_get_as("user:7", "$[0][1]").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc = call_errors!()]
    pub async fn json_get_as<T: DeserializeOwned>(
        &self,
        key: impl ToArg,
        path: &str,
    ) -> Result<Option<T>, Error> {
        first_match(self.json_get(key, path).await?, path)
    }

    /// Like [`Self::json_get_as`], for each key.
    #[doc = call_errors!()]
    pub async fn json_mget_as<T: DeserializeOwned>(
        &self,
        keys: impl ArgList,
        path: &str,
    ) -> Result<Vec<Option<T>>, Error> {
        self.json_mget(keys, path).await?.into_iter().map(|text| first_match(text, path)).collect()
    }
}

/// The reply to a `$` path is an array of the matches, and that to a legacy path is the value itself.
#[cfg(feature = "json")]
fn first_match<T: DeserializeOwned>(text: Option<String>, path: &str) -> Result<Option<T>, Error> {
    let Some(text) = text else { return Ok(None) };
    let value = if path.starts_with('$') {
        serde_json::from_str::<Vec<T>>(&text).map(|matches| matches.into_iter().next())
    } else {
        serde_json::from_str(&text).map(Some)
    };
    value.map_err(Error::conversion)
}

impl BlockingClient {
    /// See [`Client::json_mget`].
    #[doc = call_errors!()]
    pub fn json_mget(&self, keys: impl ArgList, path: impl ToArg) -> Result<Vec<Option<String>>, Error> {
        self.block_on(self.client().json_mget(keys, path))
    }

    /// See [`Client::json_mset`].
    #[doc = call_errors!()]
    pub fn json_mset(
        &self,
        triples: impl IntoIterator<Item = (impl ToArg, impl ToArg, impl ToArg)>,
    ) -> Result<(), Error> {
        self.block_on(self.client().json_mset(triples))
    }
}
