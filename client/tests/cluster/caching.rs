//! The near cache against replies that a real server sends only in a race or a fault.

use std::time::Duration;

use nuthatch_client::{Client, ErrorKind, NearCache};

use crate::stub::{Reply, Stubs};
use crate::{get, patient};

const HOUR: Duration = Duration::from_secs(3600);

async fn connect(stubs: &Stubs, max_staleness: Duration) -> Client {
    let cache = NearCache::new(1 << 20).max_staleness(max_staleness);
    patient(&[stubs.address(0)]).near_cache(cache).connect().await.expect("a connection").cached()
}

/// How many of two reads the cache answers, if the server answers `GET` and `PTTL` like this.
async fn hits(value: &'static str, ttl: &'static str, max_staleness: Duration) -> u64 {
    let stubs = Stubs::start(1, move |_, command| match command {
        "GET foo" => Some(Reply::Raw(value.into())),
        "PTTL foo" => Some(Reply::Raw(ttl.into())),
        _ => None,
    })
    .await;
    let client = connect(&stubs, max_staleness).await;
    for _ in 0..2 {
        assert_eq!(get(&client, "foo").await.expect("a value"), "v");
    }
    client.statistics().cache_hits
}

#[tokio::test]
async fn a_reply_is_kept_only_while_it_is_known_to_be_current() {
    let (value, persistent) = ("+v\r\n", ":-1\r\n");
    assert_eq!(hits(value, persistent, HOUR).await, 1);
    assert_eq!(hits(">2\r\n+invalidate\r\n*1\r\n+bar\r\n+v\r\n", persistent, HOUR).await, 1);
    assert_eq!(hits(">2\r\n+invalidate\r\n*1\r\n+foo\r\n+v\r\n", persistent, HOUR).await, 0, "overtaken");
    assert_eq!(hits("+v\r\n>2\r\n+invalidate\r\n_\r\n", persistent, HOUR).await, 0, "flushed");
    assert_eq!(hits(value, ":0\r\n", HOUR).await, 0, "expired");
    assert_eq!(hits(value, "-CLUSTERDOWN x\r\n", HOUR).await, 0, "no longer served");
    assert_eq!(hits(value, persistent, Duration::ZERO).await, 0, "not heard from");
}

#[tokio::test]
async fn a_server_that_cannot_push_is_refused() {
    let stubs =
        Stubs::start(1, |_, command| (command == "HELLO 3").then(|| Reply::Error("NOPROTO".into()))).await;
    let error = get(&connect(&stubs, HOUR).await, "foo").await.unwrap_err();
    assert_eq!(error.kind(), &ErrorKind::Handshake("the near cache needs RESP3".into()));
}
