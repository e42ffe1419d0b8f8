//! A client of Nuthatch, and of any other server that speaks Redis's protocol, clustered or not.
//!
//! | Task | Start at |
//! | --- | --- |
//! | Connect | [`Client::connect`] with [a URL](Builder::from_url); [`Builder`] for options |
//! | Start while the cache is down | [`Builder::connect_lazy`], [`LoadOptions::fall_back`] |
//! | Rotate passwords and certificates | [`Builder::credentials`], [`Builder::tls_provider`] |
//! | Reach a cluster behind NAT | [`Builder::map_addresses`] |
//! | Run without async | [`BlockingClient`] |
//! | Run typed commands | The methods of [`Client`], and the constructors in [`cmd`] |
//! | Use your own types | [`ToArg`], [`FromReply`], [`Command::decode`], [`Client::typed`] |
//! | Store structs as hashes | [`hash_fields!`], [`Client::hset_from`], [`Client::hgetall_as`] |
#![cfg_attr(
    feature = "json",
    doc = "| Store values and documents with serde | [`Json`], [`Client::json_get_as`] |"
)]
//! | Run other commands | [`Client::command`], [`Command::new`], [`Client::run_on_primaries`] |
//! | Pipeline across shards | [`Client::batch`] |
//! | Run transactions | [`Client::atomic`]; [`Client::transaction`] with `WATCH` |
//! | Run scripts and functions | [`Script`], [`Client::function_load`], [`cmd::fcall`] |
#![cfg_attr(feature = "search", doc = "| Search by text, tags, numbers and vectors | [`search`] |")]
//! | Scan keys, and consume streams | [`Client::scan`], [`Client::consume`] |
//! | Subscribe | [`Client::subscribe`], [`Client::psubscribe`], [`Client::ssubscribe`] |
//! | Choose when a write is acknowledged | [`Builder::durability`], [`Client::with_durability`] |
//! | Read from replicas | [`Builder::read_from`], [`Builder::zone`] |
#![cfg_attr(feature = "near-cache", doc = "| Cache in the process | [`Client::cached`], [`NearCache`] |")]
//! | Cache a database's rows | [`Client::get_or_load`], [`Client::get_or_load_many`], [`LoadOptions`], [`Client::invalidate`] |
//! | Handle errors | [`Error`], [`Effect`] |
//! | Monitor | [`Client::statistics`], [`Client::connection_events`] |
//! | Test a service | [Testing a service](#testing-a-service) |
//! | Read whole programs | [`examples`] |
//!
#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(clippy::missing_errors_doc)]
#![cfg_attr(docsrs, feature(doc_cfg))]

/// The `# Errors` section of a call that fails only as all calls do.
macro_rules! call_errors {
    () => {
        "\n\n# Errors\nThe server refuses the call, no reply comes by the deadline, or the reply has another type. \
         [`Error::effect`](crate::Error::effect) says whether it may have run."
    };
}

mod args;
mod atomicity;
mod backoff;
mod batch;
mod blocking;
mod changes;
mod client;
pub mod cmd;
mod command;
mod connection;
mod consumer;
mod credentials;
mod error;
mod events;
mod hash;
#[cfg(feature = "json")]
mod json;
mod load;
#[cfg(feature = "flags")]
mod login;
#[cfg(feature = "near-cache")]
mod near_cache;
mod node;
pub mod nodes;
mod options;
mod order;
mod pool;
mod reply;
mod request;
mod router;
mod script;
#[cfg(feature = "search")]
pub mod search;
mod snapshot;
mod statistics;
mod subscription;
#[cfg(feature = "flags")]
mod tool_address;
mod topology;
mod trace;
mod writers;

pub use args::{ArgList, Args, Pair, PairList, ToArg};
pub use batch::Batch;
pub use blocking::BlockingClient;
pub use bytes::Bytes;
pub use client::Client;
pub use client::builder::Builder;
pub use client::freshness::Position;
pub use client::pipeline::Pipeline;
pub use client::transaction::Watch;
pub use client::typed::TypedClient;
pub use command::{Command, Fallible};
pub use consumer::Consumer;
pub use credentials::{Credentials, ProviderError};
pub use error::{Effect, Error, ErrorKind};
pub use events::ConnectionEvent;
pub use hash::ToHash;
#[doc(hidden)]
pub use hash::{HashField, HashReply};
#[cfg(feature = "json")]
pub use json::Json;
pub use load::{LoadError, LoadOptions};
#[cfg(feature = "flags")]
pub use login::Login;
pub use nuthatch_proto::resp::Frame;
pub use nuthatch_proto::slot::Slot;
#[cfg(feature = "near-cache")]
pub use options::NearCache;
pub use options::{Durability, ReadFrom};
pub use reply::FromReply;
pub use script::Script;
pub use snapshot::Snapshot;
pub use statistics::Statistics;
pub use subscription::{Event, Message, Subscription};
#[cfg(feature = "flags")]
#[doc(hidden)]
pub use tool_address::ToolAddress;

/// No invariant of this crate spans a panic under a lock, so poisoning is ignored.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// What [`Builder::tls`] needs.
pub mod tls {
    pub use nuthatch_tls::{Connector, Error, Identity, Pem, Roots, Versions};
}

/// Complete programs. Each takes a server's URL as its argument.
#[cfg(doc)]
pub mod examples {
    /// Cache-aside for axum, with a near cache. It also serves while the cache is down.
    ///
    #[doc = concat!("```no_run\n", include_str!("../examples/cache_aside.rs"), "```")]
    #[cfg(all(feature = "json", feature = "near-cache"))]
    pub mod cache_aside {}

    /// A login store for axum.
    ///
    #[doc = concat!("```no_run\n", include_str!("../examples/login_store.rs"), "```")]
    pub mod login_store {}

    /// A rate limiter in a script.
    ///
    #[doc = concat!("```no_run\n", include_str!("../examples/rate_limiter.rs"), "```")]
    pub mod rate_limiter {}

    /// Workers on a consumer group.
    ///
    #[doc = concat!("```no_run\n", include_str!("../examples/queue_worker.rs"), "```")]
    pub mod queue_worker {}
}
