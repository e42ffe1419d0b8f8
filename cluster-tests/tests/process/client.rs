//! The Rust client against real servers: `cargo test --test process client::`.
//!
//! Most tests run three times: against a standalone Nuthatch, a Nuthatch cluster and a Valkey cluster.

/// Makes a module of tests for each function that takes a [`Deployment`].
macro_rules! against {
    (all: $($test:ident),*) => {$(
        mod $test {
            against!(@test $test standalone Standalone);
            against!(@clusters $test);
        }
    )*};
    (standalone: $($test:ident),*) => {$(
        mod $test {
            against!(@test $test standalone Standalone);
        }
    )*};
    (clusters: $($test:ident),*) => {$(
        mod $test {
            against!(@clusters $test);
        }
    )*};
    (@clusters $test:ident) => {
        against!(@test $test cluster Cluster);
        against!(@test $test valkey Valkey ignore = "needs Valkey 9.1");
    };
    (@test $test:ident $name:ident $kind:ident $($meta:meta)?) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        $(#[$meta])?
        async fn $name() {
            let kind = crate::client::Kind::$kind;
            if kind != crate::client::Kind::Valkey {
                simulate!();
            }
            let deployment = crate::client::Deployment::start(kind);
            let test = tokio::time::timeout(3 * nuthatch_harness::TIMEOUT, Box::pin(super::$test(deployment)));
            test.await.expect("the test ends").expect("every call succeeds");
        }
    };
}

mod api;
mod caching;
mod commands;
mod cutting;
pub(crate) mod deployment;
mod durability;
mod endpoints;
mod freshness;
mod isolation;
mod loading;
mod logins;
mod model;
mod order;
mod pubsub;
mod recovery;
mod search;
mod sentinel;
mod slow_link;
mod streams;
mod transactions;

use std::time::{Duration, Instant};

use deployment::{Deployment, Kind};
use nuthatch_harness::TIMEOUT;

use crate::SERVER;

/// Keys of the first, second and third shard. Only the first can have a replica.
const KEYS: [&str; 3] = ["{b}", "{c}", "{a}"];

const HOUR: Duration = Duration::from_secs(3600);

type Outcome = Result<(), Box<dyn std::error::Error>>;

async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < TIMEOUT, "never came true: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
