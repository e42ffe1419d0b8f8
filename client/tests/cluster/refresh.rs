//! A call that gets no reply makes the client look for a new primary.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nuthatch_client::{Client, Effect};
use tokio::time::{sleep, timeout};

use crate::patient;
use crate::stub::{Reply, Stubs};

const NEVER: Duration = Duration::from_secs(3600);

/// Node 0, the only seed and primary, is replaced by its replica and answers with `failure` from then on.
async fn check(failure: fn() -> Reply, call: impl AsyncFnOnce(&Client)) {
    let failed = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&failed);
    let stubs =
        Stubs::start(2, move |node, _| (node == 0 && seen.load(Ordering::Relaxed)).then(failure)).await;
    stubs.assign(&[(0, 16383, 0)]);
    stubs.show_replica(1);
    let builder = patient(&[stubs.address(0)]).deadline(Duration::from_secs(2));
    let client = builder.stall_timeout(NEVER).refresh_interval(NEVER).connect().await.expect("connected");
    failed.store(true, Ordering::Relaxed);
    stubs.assign(&[(0, 16383, 1)]);
    call(&client).await;
    let refreshed = async {
        while client.nodes() != [stubs.address(1)] {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(60), refreshed).await.expect("the map is refreshed");
}

#[tokio::test]
#[ignore = "needs replies within 2 s"]
async fn after_silence() {
    let single = async |client: &Client| {
        assert_eq!(client.incr("foo").await.unwrap_err().effect(), Effect::Unknown);
    };
    let pipelined = async |client: &Client| {
        assert_eq!(client.del(&["foo", "bar"]).await.unwrap_err().effect(), Effect::Unknown);
    };
    tokio::join!(check(|| Reply::Nothing, single), check(|| Reply::Nothing, pipelined));
}

#[tokio::test]
#[ignore = "needs replies within 2 s"]
async fn after_the_callers_own_timeout() {
    let call = async |client: &Client| {
        timeout(Duration::from_millis(10), client.incr("foo")).await.unwrap_err();
    };
    check(|| Reply::Nothing, call).await;
}

#[tokio::test]
#[ignore = "needs replies within 2 s"]
async fn after_a_write_whose_connection_was_lost() {
    check(|| Reply::Close, async |client| drop(client.incr("foo").await.unwrap_err())).await;
}
