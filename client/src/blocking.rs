//! The client for programs without an async runtime.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use tokio::runtime::{Handle, Runtime};
use tokio::task::block_in_place;

use crate::{
    Batch, Builder, Client, Command, Effect, Error, ErrorKind, FromReply, LoadError, LoadOptions, ToArg,
    TypedClient,
};

/// A client whose calls block. Clones share the connections and the thread that serves them.
///
/// It has a method for each data command. [`Self::block_on`] and [`Self::iter`] reach the rest of the async API.
///
/// ```no_run
/// # fn main() -> Result<(), nuthatch_client::Error> {
/// let cache = nuthatch_client::BlockingClient::connect("redis://cache")?;
/// cache.set("k", 5)?;
/// for event in cache.iter(cache.block_on(cache.client().subscribe(["news"]))?) {
///     println!("{:?}", event?);
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Panics
/// Its calls panic inside an async task.
#[derive(Debug, Clone)]
pub struct BlockingClient {
    client: TypedClient,
    handle: Handle,
    _runtime: Arc<Background>,
}

/// A runtime that may be dropped inside another.
#[derive(Debug)]
struct Background(Option<Runtime>);

impl Drop for Background {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl Builder {
    /// Like [`Self::connect`], without an async runtime.
    ///
    /// # Errors
    /// As for [`Self::connect`].
    pub fn connect_blocking(self) -> Result<BlockingClient, Error> {
        let blocking = BlockingClient::new(&self.connect_lazy()?)?;
        blocking.block_on(blocking.client.cluster.connect())?;
        Ok(blocking)
    }
}

impl BlockingClient {
    /// See [`Client::connect`].
    ///
    /// # Errors
    /// As for [`Client::connect`].
    pub fn connect(url: &str) -> Result<Self, Error> {
        Builder::from_url(url)?.connect_blocking()
    }

    /// Wraps a client, such as a [lazy](Builder::connect_lazy) one, and starts a thread for it.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn new(client: &Client) -> Result<Self, Error> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("nuthatch-client").enable_all().build();
        let failed = |error| ErrorKind::Connect(format!("cannot start a runtime: {error}"));
        let runtime = runtime.map_err(|error| Error::new(failed(error), Effect::NotSent))?;
        Ok(Self {
            client: client.typed(),
            handle: runtime.handle().clone(),
            _runtime: Arc::new(Background(Some(runtime))),
        })
    }

    /// The async client inside.
    pub fn client(&self) -> &TypedClient {
        &self.client
    }

    /// A clone with other settings, as in `cache.with(|client| client.with_deadline(limit))`.
    #[must_use]
    pub fn with(&self, change: impl FnOnce(&Client) -> Client) -> Self {
        Self { client: change(&self.client).typed(), ..self.clone() }
    }

    /// Waits for a call of the [async client](Self::client).
    pub fn block_on<T>(&self, call: impl Future<Output = T>) -> T {
        self.handle.block_on(call)
    }

    /// Iterates over a scan, a consumer or a subscription.
    pub fn iter<S: Stream + Unpin>(&self, mut stream: S) -> impl Iterator<Item = S::Item> + use<S> {
        let this = self.clone();
        std::iter::from_fn(move || this.block_on(stream.next()))
    }

    /// See [`Client::run`].
    #[doc = call_errors!()]
    pub fn run<T>(&self, command: Command<T>) -> Result<T, Error> {
        self.block_on(self.client.run(command))
    }

    /// See [`Client::get_as`].
    #[doc = call_errors!()]
    pub fn get_as<T: FromReply>(&self, key: impl ToArg) -> Result<Option<T>, Error> {
        self.block_on(self.client.get_as(key))
    }

    /// See [`Client::batch`].
    #[doc = call_errors!()]
    pub fn batch<B: Batch>(&self, batch: B) -> Result<B::Output, Error> {
        self.block_on(self.client.batch(batch))
    }

    /// See [`Client::atomic`].
    #[doc = call_errors!()]
    pub fn atomic<B: Batch>(&self, batch: B) -> Result<B::Output, Error> {
        self.block_on(self.client.atomic(batch))
    }

    /// See [`Client::get_or_load`]. The loader may block, and may use this client.
    ///
    /// # Errors
    /// As for [`Client::get_or_load`].
    pub fn get_or_load<T: ToArg + FromReply, E>(
        &self,
        key: impl ToArg,
        options: LoadOptions,
        load: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, LoadError<E>> {
        self.block_on(self.client.get_or_load(key, options, || async { block_in_place(load) }))
    }

    /// See [`Client::get_or_load_optional`]. The loader may block, and may use this client.
    ///
    /// # Errors
    /// As for [`Client::get_or_load`].
    pub fn get_or_load_optional<T: ToArg + FromReply, E>(
        &self,
        key: impl ToArg,
        options: LoadOptions,
        load: impl FnOnce() -> Result<Option<T>, E>,
    ) -> Result<Option<T>, LoadError<E>> {
        self.block_on(self.client.get_or_load_optional(key, options, || async { block_in_place(load) }))
    }

    /// See [`Client::get_or_load_many`]. The loader may block, and may use this client.
    ///
    /// # Errors
    /// As for [`Client::get_or_load`].
    pub fn get_or_load_many<I, K, T, L, E>(
        &self,
        ids: impl IntoIterator<Item = I>,
        key_of: impl Fn(&I) -> K,
        options: LoadOptions,
        mut load: impl FnMut(Vec<I>) -> Result<L, E>,
    ) -> Result<HashMap<I, T>, LoadError<E>>
    where
        I: Clone + Eq + Hash,
        K: ToArg,
        T: ToArg + FromReply,
        L: IntoIterator<Item = (I, T)>,
    {
        let load = |ids| std::future::ready(block_in_place(|| load(ids)));
        self.block_on(self.client.get_or_load_many(ids, key_of, options, load))
    }

    /// See [`Client::invalidate`].
    #[doc = call_errors!()]
    pub fn invalidate(&self, key: impl ToArg) -> Result<(), Error> {
        self.block_on(self.client.invalidate(key))
    }
}
