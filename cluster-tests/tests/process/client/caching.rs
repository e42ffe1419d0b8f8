//! The near cache and `get_or_load`.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use nuthatch_client::{Client, Error, LoadError, LoadOptions, NearCache, cmd};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{Deployment, HOUR, KEYS, Outcome, eventually};

against!(all: the_near_cache_is_coherent, a_thousand_calls_load_once, a_lease_passes_on, a_stale_value_is_served);
against!(clusters: the_near_cache_follows_the_slots);

const CAPACITY: usize = 1 << 20;

/// Only invalidations and disconnections remove its entries.
pub(super) async fn trusting(deployment: &Deployment) -> Result<Client, Error> {
    let cache = NearCache::new(CAPACITY).max_age(HOUR).max_staleness(HOUR);
    Ok(deployment.builder().near_cache(cache).connect().await?.cached())
}

/// Waits until the near cache answers with that value.
pub(super) async fn await_hit(client: &Client, key: &str, value: Option<i64>) {
    eventually("the cache has the value", async || {
        let hits = client.statistics().cache_hits;
        client.get_as(key).await.is_ok_and(|read| read == value) && client.statistics().cache_hits > hits
    })
    .await;
}

async fn the_near_cache_is_coherent(deployment: Deployment) -> Outcome {
    let (client, other) = (trusting(&deployment).await?, deployment.client().await);
    for key in KEYS {
        await_hit(&client, key, None).await;
        other.incr(key).await?;
        await_hit(&client, key, Some(1)).await;
    }
    let reads = deployment.calls(0, "get");
    assert_eq!((client.get_as(KEYS[0]).await?, deployment.calls(0, "get")), (Some(1), reads));
    for sum in 2..100 {
        if sum % 2 == 0 { client.incr(KEYS[0]).await } else { client.atomic(cmd::incr(KEYS[0])).await }?;
        assert_eq!(client.get_as(KEYS[0]).await?, Some(sum), "a client reads its own writes");
    }
    other.expire(KEYS[1], Duration::from_millis(50)).await?;
    await_hit(&client, KEYS[1], None).await;
    other.flushall().await?;
    await_hit(&client, KEYS[2], None).await;

    deployment.disconnect_clients();
    eventually("the cache is dropped", async || client.statistics().cache_bytes == 0).await;
    deployment.primary(2).run("INCR {a}");
    await_hit(&client, KEYS[2], Some(1)).await;

    let writer = deployment.client().await;
    writer.batch((0..300).map(|key| cmd::set(key, [0; 10_000])).collect::<Vec<_>>()).await?;
    for key in 0..300 {
        client.get(key.to_string()).await?;
    }
    let bytes = client.statistics().cache_bytes as usize;
    assert!((CAPACITY / 2..=CAPACITY).contains(&bytes), "{bytes}");
    Ok(())
}

async fn the_near_cache_follows_the_slots(mut deployment: Deployment) -> Outcome {
    deployment.add_replica();
    let client = deployment.builder().near_cache(NearCache::new(CAPACITY)).connect().await?.cached();
    await_hit(&client, KEYS[1], None).await;
    deployment.move_slot(KEYS[1], 1, 2);
    assert_eq!(deployment.nodes[2].run("INCR {c}"), "1");
    await_hit(&client, KEYS[1], Some(1)).await;
    await_hit(&client, KEYS[0], None).await;
    deployment.lose_primary();
    deployment.nodes[3].await_reply("SET {b} 1", "OK");
    await_hit(&client, KEYS[0], Some(1)).await;
    Ok(())
}

async fn a_thousand_calls_load_once(deployment: Deployment) -> Outcome {
    let (started, loads) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let clients = try_join_all((0..4).map(|_| deployment.builder().connect())).await?;
    let calls = (0..1000).map(|number| {
        let (clients, started, loads) = (clients.clone(), Arc::clone(&started), Arc::clone(&loads));
        tokio::spawn(async move {
            started.fetch_add(1, Ordering::Relaxed);
            let load = || async {
                loads.fetch_add(1, Ordering::Relaxed);
                // Until every client has sent its 250 reads and has asked for the lease a few times.
                while started.load(Ordering::Relaxed) < 1000
                    || clients.iter().any(|c| c.statistics().commands < 254)
                {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                Ok::<_, Infallible>(number)
            };
            clients[number % 4]
                .get_or_load("hot", LoadOptions::new(HOUR).lease(Duration::from_secs(3)), load)
                .await
        })
    });
    let values = try_join_all(calls).await?.into_iter().collect::<Result<Vec<_>, _>>()?;
    assert_eq!(loads.load(Ordering::Relaxed), 1);
    assert!(values.iter().all(|value| *value == values[0]));
    assert_eq!((clients[0].get_as("hot").await?, clients[0].dbsize().await?), (Some(values[0]), 1));
    Ok(())
}

type Loading = (oneshot::Sender<i64>, JoinHandle<Result<i64, LoadError<oneshot::error::RecvError>>>);

/// Starts a load that returns what is sent, and waits until it holds the lease.
pub(super) async fn begin_load(client: &Client, key: &'static str, options: LoadOptions) -> Loading {
    let (client, (finish, value), (begun, has_begun)) =
        (client.clone(), oneshot::channel(), oneshot::channel());
    let load = || async { begun.send(()).map(|()| value).expect("the test waits").await };
    let call = tokio::spawn(async move { client.get_or_load(key, options, load).await });
    has_begun.await.expect("the loader runs");
    (finish, call)
}

pub(super) async fn load(
    client: &Client,
    key: &str,
    options: LoadOptions,
    value: i64,
) -> Result<i64, LoadError<Infallible>> {
    client.get_or_load(key, options, || async { Ok(value) }).await
}

async fn a_lease_passes_on(deployment: Deployment) -> Outcome {
    let (client, other) = (deployment.client().await, deployment.client().await);
    let options = LoadOptions::new(HOUR).lease(HOUR);

    let (finish, failing) = begin_load(&client, "failed", options).await;
    drop(finish);
    assert!(matches!(failing.await?, Err(LoadError::Loader(_))));
    assert_eq!(load(&other, "failed", options, 2).await?, 2);

    let (_finish, cancelled) = begin_load(&client, "cancelled", options).await;
    cancelled.abort();
    assert_eq!(load(&other, "cancelled", options, 2).await?, 2);

    let (finish, outdated) = begin_load(&client, "changed", options).await;
    other.invalidate("changed").await?;
    finish.send(1).expect("the loader waits");
    assert_eq!((outdated.await??, load(&other, "changed", options, 2).await?), (1, 2));

    // A runtime that stands still neither renews nor releases, like a process that has died.
    let builder = deployment.builder();
    let die = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let (begun, has_begun) = oneshot::channel();
        runtime.spawn(async move {
            let load =
                || async { begun.send(()).map(|()| pending::<Result<i64, Error>>()).expect("awaited").await };
            builder
                .connect()
                .await?
                .get_or_load("died", options.lease(Duration::from_millis(300)), load)
                .await
        });
        runtime.block_on(has_begun).expect("the loader runs");
        std::mem::forget(runtime);
    };
    tokio::task::spawn_blocking(die).await?;
    assert_eq!(load(&other, "died", options, 2).await?, 2);
    Ok(())
}

async fn a_stale_value_is_served(deployment: Deployment) -> Outcome {
    let (client, other) = (deployment.client().await, deployment.client().await);
    let options = LoadOptions::new(HOUR).stale_for(HOUR).lease(HOUR);
    assert_eq!([load(&client, "k", options, 1).await?, load(&other, "k", options, 9).await?], [1, 1]);
    client.expire("k", HOUR / 2).await?;
    let (finish, reloading) = begin_load(&client, "k", options).await;
    assert_eq!([load(&client, "k", options, 9).await?, load(&other, "k", options, 9).await?], [1, 1]);
    finish.send(2).expect("the loader waits");
    assert_eq!([reloading.await??, load(&other, "k", options, 9).await?], [2, 2]);
    Ok(())
}
