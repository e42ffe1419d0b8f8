//! `get_or_load` and the near cache under races, failures and outages.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use nuthatch_client::cmd::ExpireIf;
use nuthatch_client::{Effect, LoadError, LoadOptions, NearCache, cmd};
use nuthatch_harness::{Cluster, Peer, Server};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::caching::{await_hit, begin_load, load, trusting};
use super::slow_link::SlowLink;
use super::{Deployment, HOUR, Kind, Outcome, eventually};

against!(all: a_load_never_hides_a_newer_value, many_keys_take_one_load, not_found_has_its_own_ttl,
    a_write_that_leaves_no_trace_keeps_a_load_out, a_hung_loader_blocks_no_key, a_value_can_be_stale_for_ever);
against!(standalone: waiting_is_bounded, the_loader_serves_while_the_cache_is_down, the_near_cache_saves_reads,
    a_cancelled_call_leaves_no_lease, a_frozen_cache_costs_one_deadline, a_load_outlasts_the_idle_timeout);

async fn a_load_never_hides_a_newer_value(deployment: Deployment) -> Outcome {
    let (client, other) = (deployment.client().await, deployment.client().await);
    let options = LoadOptions::new(HOUR).stale_for(HOUR).lease(HOUR).max_wait(HOUR);
    let (finish, outdated) = begin_load(&client, "invalidated", options).await;
    other.invalidate("invalidated").await?;
    assert_eq!(load(&client, "invalidated", options, 2).await?, 2);
    finish.send(1).expect("the loader waits");
    assert_eq!((outdated.await??, client.get_as("invalidated").await?), (1, Some(2)));

    // First the key is missing, then it is stale.
    for newer in [2, 3] {
        let (finish, outdated) = begin_load(&client, "written", options).await;
        other.run(cmd::set_for("written", newer, HOUR / 2)).await?;
        finish.send(1).expect("the loader waits");
        assert_eq!((outdated.await??, client.get_as("written").await?), (1, Some(newer)));
    }

    other.set("garbled", "no number").await?;
    assert_eq!((load(&client, "garbled", options, 4).await?, client.get_as("garbled").await?), (4, Some(4)));

    deployment.nodes.iter().for_each(|node| node.ok("CONFIG SET maxmemory-policy noeviction maxmemory 1"));
    eventually("memory is full", async || other.set("{full}x", "v").await.is_err()).await;
    assert_eq!((load(&client, "full", options, 5).await?, client.get("full").await?), (5, None));
    Ok(())
}

async fn a_write_that_leaves_no_trace_keeps_a_load_out(deployment: Deployment) -> Outcome {
    let (client, other) = (deployment.client().await, deployment.client().await);
    let options = LoadOptions::new(HOUR).stale_for(HOUR).lease(HOUR).max_wait(HOUR);
    let (finish, outdated) = begin_load(&client, "deleted", options).await;
    other.batch((cmd::set("deleted", 2), cmd::del(["deleted"]))).await?;
    let finish = async {
        sleep(Duration::from_millis(200)).await;
        finish.send(1).expect("the loader waits");
    };
    assert_eq!(tokio::join!(load(&client, "deleted", options, 3), finish).0?, 3, "a later call loads again");
    assert_eq!((outdated.await??, client.get_as("deleted").await?), (1, Some(3)));

    // The stale value is written again.
    client.expire("deleted", HOUR / 2).await?;
    let (finish, outdated) = begin_load(&client, "deleted", options).await;
    other.run(cmd::set_for("deleted", 3, HOUR / 2)).await?;
    finish.send(1).expect("the loader waits");
    assert_eq!((outdated.await??, client.get_as("deleted").await?), (1, Some(3)));
    assert_eq!(client.keys("*:lease*").await?, [] as [&str; 0]);

    let (finish, outdated) = begin_load(&client, "missing", options).await;
    assert_eq!(client.del(&["missing"]).await?, 0);
    finish.send(1).expect("the loader waits");
    assert_eq!((outdated.await??, client.get("missing").await?), (1, None));
    Ok(())
}

async fn a_cancelled_call_leaves_no_lease(deployment: Deployment) -> Outcome {
    let link = SlowLink::to(&deployment.nodes[0]);
    let client = link.builder().connect().await?;
    let options = LoadOptions::new(HOUR).lease(HOUR);
    // Afterwards the server has the scripts.
    begin_load(&client, "other", options).await.1.abort();
    for delay in [500, 3000, 7000].map(Duration::from_millis) {
        eventually("no key is left", async || deployment.nodes[0].run("DBSIZE") == "0").await;
        link.delay("EVAL", delay);
        timeout(Duration::from_millis(200), load(&client, "k", options, 1)).await.expect_err("it is slow");
        sleep(delay + Duration::from_secs(1)).await;
        assert_eq!(deployment.nodes[0].run("DBSIZE"), "0", "{delay:?}");
    }
    Ok(())
}

async fn a_hung_loader_blocks_no_key(deployment: Deployment) -> Outcome {
    let (client, other) = (deployment.client().await, deployment.client().await);
    let max_wait = Duration::from_secs(2);
    let options = LoadOptions::new(HOUR).max_wait(max_wait);
    let _hung = begin_load(&client, "missing", options).await;
    let patient = load(&client, "missing", options.max_wait(HOUR), 3);
    assert_eq!(tokio::try_join!(load(&client, "missing", options, 2), patient)?, (2, 2));
    assert_eq!(other.get_as("missing").await?, Some(2));

    // Each of these callers gives up before it has waited that long.
    let _hung = begin_load(&client, "impatient", options).await;
    let is_loaded = async || timeout(max_wait / 4, load(&other, "impatient", options, 2)).await.is_ok();
    eventually("one of them loads", is_loaded).await;
    assert_eq!(other.get_as("impatient").await?, Some(2));

    // The first loader is only slow. The second, which hangs too, keeps the others from loading.
    let options = options.stale_for(HOUR);
    other.run(cmd::set_for("stale", 1, HOUR / 2)).await?;
    let (finish, slow) = begin_load(&client, "stale", options).await;
    sleep(max_wait * 11 / 10).await;
    let _hung = timeout(10 * max_wait, begin_load(&other, "stale", options)).await?;
    assert_eq!(load(&other, "stale", options.max_wait(HOUR / 60), 9).await?, 1);
    finish.send(2).expect("the loader waits");
    assert_eq!((slow.await??, other.get_as("stale").await?), (2, Some(2)));

    other.expire("stale", HOUR / 2).await?;
    let _hung = begin_load(&client, "stale", options).await;
    eventually("it is refreshed", async || load(&other, "stale", options, 3).await.is_ok_and(|n| n == 3))
        .await;
    assert_eq!(client.get_as("stale").await?, Some(3));
    Ok(())
}

async fn a_load_outlasts_the_idle_timeout(deployment: Deployment) -> Outcome {
    deployment[0].ok("CONFIG SET timeout 2");
    let client = deployment.client().await;
    let slowly = || sleep(Duration::from_secs(20)).map(|()| Ok::<_, Infallible>(1));
    client.get_or_load("k", LoadOptions::new(HOUR), slowly).await?;
    assert_eq!(client.get_as("k").await?, Some(1));
    Ok(())
}

async fn a_value_can_be_stale_for_ever(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    for (key, ttl) in [("hour", HOUR), ("ever", Duration::MAX)] {
        let options = LoadOptions::new(ttl).stale_for(Duration::MAX);
        for (client, value) in [(&client, 1), (&client, 2), (&client.cached(), 3)] {
            assert_eq!(load(client, key, options, value).await?, 1);
            sleep(Duration::from_millis(10)).await;
        }
    }
    Ok(())
}

async fn a_frozen_cache_costs_one_deadline(deployment: Deployment) -> Outcome {
    let (server, deadline) = (&deployment.nodes[0], Duration::from_millis(500));
    let options = LoadOptions::new(HOUR);
    for (round, (options, freezes_first)) in
        [(options.fall_back(), true), (options, true), (options, false)].into_iter().enumerate()
    {
        let client = deployment.client().await.with_deadline(deadline);
        let frozen_at = Mutex::new(None);
        let freeze = || {
            server.signal("STOP");
            frozen_at.lock().get_or_insert_with(Instant::now);
        };
        if freezes_first {
            freeze();
        }
        let query = |ids: Vec<i64>| {
            freeze();
            std::future::ready(Ok::<_, Infallible>(ids.into_iter().map(|id| (id, id))))
        };
        let found = client.get_or_load_many(0..3000, |id| format!("{round}:{id}"), options, query).await;
        let waited = frozen_at.lock().expect("it is frozen").elapsed();
        server.signal("CONT");
        assert!(waited < deadline * 3 / 2, "round {round} took {waited:?}");
        assert_eq!(found.ok().map(|found| found.len()), (round != 1).then_some(3000));
    }
    Ok(())
}

async fn many_keys_take_one_load(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let options = LoadOptions::new(HOUR).jitter(HOUR / 4).not_found_for(HOUR).lease(HOUR).max_wait(HOUR);
    let loads = Mutex::new(Vec::new());
    let query = |ids: Vec<i64>| {
        loads.lock().push(ids.clone());
        std::future::ready(Ok::<_, Infallible>(Vec::from_iter(
            ids.into_iter().filter(|id| id % 10 != 9).map(|id| (id, -id)),
        )))
    };
    let key = |id: &i64| format!("row:{id}");
    client.mset(&[("row:0", "100"), ("row:1", "no number")]).await?;
    let (finish, other) = begin_load(&client, "row:2", options).await;
    let finish_other = async {
        eventually("the rest is loaded meanwhile", async || !loads.lock().is_empty()).await;
        finish.send(102).expect("the loader waits");
    };
    let ids = (0..1000).chain(0..10);
    let found = tokio::join!(client.get_or_load_many(ids.clone(), key, options, query), finish_other).0?;
    let mut expected = HashMap::from_iter((0..1000).filter(|id| id % 10 != 9).map(|id| (id, -id)));
    expected.extend([(0, 100), (2, other.await??)]);
    assert_eq!(found, expected);
    assert_eq!(client.get_or_load_many(ids, key, options, query).await?, expected);
    assert_eq!(*loads.lock(), [Vec::from_iter([1].into_iter().chain(3..1000))]);

    let ttls = client.batch(Vec::from_iter((3..1000).map(|id| cmd::ttl(key(&id))))).await?;
    let minutes = HashSet::<u64>::from_iter(ttls.into_iter().map(|ttl| ttl.expect("a TTL").as_secs() / 60));
    assert!(minutes.len() >= 15 && minutes.iter().all(|minutes| (40..=60).contains(minutes)), "{minutes:?}");

    // Callers that get each other's leases must not wait for each other.
    let second = deployment.client().await;
    loads.lock().clear();
    let (first, second) = tokio::join!(
        client.get_or_load_many(1000..1500, key, options, query),
        second.get_or_load_many((1000..1500).rev(), key, options, query)
    );
    assert_eq!((first?, loads.lock().concat().len()), (second?, 500));
    Ok(())
}

async fn not_found_has_its_own_ttl(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let optional = async |key, options, value: Option<i64>| {
        client.get_or_load_optional(key, options, || std::future::ready(Ok::<_, Infallible>(value))).await
    };
    let forgetting = LoadOptions::new(HOUR);
    let options = forgetting.not_found_for(HOUR / 6);
    assert_eq!(optional("none", forgetting, None).await?, None);
    assert!(deployment.iter().all(|node| node.number("tracking_total_keys") == 0));
    assert_eq!(
        (optional("a", forgetting, None).await?, optional("a", options, Some(1)).await?),
        (None, Some(1))
    );
    assert_eq!((optional("b", options, None).await?, optional("b", options, Some(1)).await?), (None, None));
    assert!(client.ttl("a").await? > Some(HOUR / 2) && client.ttl("b").await? <= Some(HOUR / 6));
    assert_eq!(client.get("b").await?.as_deref(), Some(&b"\xffnuthatch:not-found:1"[..]), "a stored format");
    client.invalidate("b").await?;
    assert_eq!(optional("b", options, Some(2)).await?, Some(2));

    // A stale value whose row has gone is deleted, and a caller that needs a value replaces the marker.
    assert_eq!(optional("a", forgetting.stale_for(2 * HOUR), None).await?, None);
    assert_eq!((client.get("a").await?, optional("a", options, None).await?), (None, None));
    assert_eq!((load(&client, "a", options, 3).await?, client.get_as("a").await?), (3, Some(3)));
    Ok(())
}

async fn waiting_is_bounded(deployment: Deployment) -> Outcome {
    let (client, options) = (deployment.client().await, LoadOptions::new(HOUR).lease(HOUR).max_wait(HOUR));
    let (running, most) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let fail = || async {
        most.fetch_max(running.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
        sleep(Duration::from_millis(100)).await;
        running.fetch_sub(1, Ordering::Relaxed);
        Err::<i64, _>(())
    };
    let results = join_all((0..30).map(|_| client.get_or_load("failing", options, fail))).await;
    assert!(results.iter().all(|result| matches!(result, Err(LoadError::Loader(())))));
    assert!(most.into_inner() > 1, "the callers failed one after the other");

    let _hanging = begin_load(&client, "hanging", options).await;
    assert_eq!(load(&client, "hanging", options.max_wait(Duration::from_millis(10)), 2).await?, 2);
    Ok(())
}

async fn the_loader_serves_while_the_cache_is_down(mut deployment: Deployment) -> Outcome {
    let (client, options) =
        (deployment.builder().connect_lazy()?.with_deadline(HOUR), LoadOptions::new(HOUR));
    let hasty = client.with_deadline(Duration::from_millis(100));
    for key in ["before the first connection", "after it"] {
        deployment.nodes[0].kill();
        eventually("connecting fails", async || {
            hasty.get(key).await.is_err_and(|error| {
                error.effect() == Effect::NotSent && error.to_string().contains("cannot connect")
            })
        })
        .await;
        assert!(matches!(load(&hasty, key, options, 1).await, Err(LoadError::Cache(_))));
        let loads = client.statistics().loads;
        let slowly = || async {
            sleep(Duration::from_millis(10)).await;
            Ok::<_, Infallible>(1)
        };
        let values =
            try_join_all((0..20).map(|_| client.get_or_load(key, options.fall_back(), slowly))).await?;
        assert_eq!((values, client.statistics().loads - loads < 20), (vec![1; 20], true));
        deployment.nodes[0].restart();
        eventually("values are stored again", async || {
            let stored = deployment.nodes[0]
                .try_command(&["GET", key])
                .is_ok_and(|value| value.as_text() == Some("2"));
            load(&client, key, options.fall_back(), 2).await.is_ok() && stored
        })
        .await;
    }
    Ok(())
}

async fn the_near_cache_saves_reads(deployment: Deployment) -> Outcome {
    let client = trusting(&deployment).await?;
    client.batch((cmd::set("a", 1), cmd::rpush("list", [1]), cmd::set_for("loaded", 1, 2 * HOUR))).await?;
    try_join_all((0..100).map(|_| client.get("a"))).await?;
    assert_eq!(deployment.calls(0, "get"), 1);
    let options = LoadOptions::new(HOUR).stale_for(HOUR);
    for _ in 0..3 {
        assert_eq!(client.mget(&["a", "b"]).await?, [Some("1".into()), None]);
        assert_eq!(
            (client.exists(&["a", "b", "a"]).await?, load(&client, "loaded", options, 9).await?),
            (2, 1)
        );
    }
    assert_eq!(["get", "mget", "exists"].map(|command| deployment.calls(0, command)), [3, 0, 2]);
    assert_eq!(client.mget(&["list"]).await?, [None]);
    client.expire("loaded", HOUR / 2).await?;
    assert_eq!(load(&client, "loaded", options, 2).await?, 2);

    let hits = async {
        for _ in 0..10_000_000 {
            client.get("a").await.expect("it is cached");
        }
    };
    timeout(Duration::from_millis(20), hits).await.expect_err("hits yield to the timer");
    await_hit(&deployment.client().await.cached(), "a", Some(1)).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Valkey 9.1"]
async fn max_age_ends_an_expired_field_that_valkey_has_not_announced() -> Outcome {
    let deployment =
        Deployment { kind: Kind::Standalone, cluster: Cluster::new(vec![Server::peer(Peer::Valkey, &[])]) };
    deployment.nodes[0].ok("DEBUG SET-ACTIVE-EXPIRE 0");
    let cache = NearCache::new(1 << 20).max_age(Duration::from_millis(500));
    let client = deployment.builder().near_cache(cache).connect().await?.cached();
    client.hset("h", &[("f", "v"), ("other", "v")]).await?;
    client.hpexpire("h", ["f"], Duration::from_millis(200), ExpireIf::Always).await?;
    eventually("the field is gone", async || client.hget("h", "f").await.is_ok_and(|value| value.is_none()))
        .await;
    Ok(())
}
