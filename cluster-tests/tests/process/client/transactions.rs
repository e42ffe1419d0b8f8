//! Batches, transactions, blocking commands, scripts and functions, also while slots move.

use std::time::Duration;

use futures_util::future::try_join_all;
use nuthatch_client::cmd::{self, NONE};
use nuthatch_client::{Args, Client, Effect, Error, Frame, Script};

use super::{Deployment, HOUR, KEYS, Kind, Outcome, eventually};

against!(all: batches_keep_their_shape, transactions_are_atomic, blocking_holds_up_no_other_call, scripts_and_functions);
against!(clusters: calls_follow_a_migration, calls_follow_a_failover);

async fn batches_keep_their_shape(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let (sums, (), text) =
        client.batch((KEYS.map(|key| cmd::incr_by(key, 2)), cmd::set("s", "x"), cmd::get("s"))).await?;
    assert_eq!((sums, text), ([2; 3], Some("x".into())));
    let (wrong, sum) = client.batch((cmd::incr("s").fallible(), cmd::incr(KEYS[0]))).await?;
    assert_eq!((wrong.map_err(|error| error.effect()), sum), (Err(Effect::Rejected), 3));
    let effect = |error: Error| error.effect();
    assert_eq!(
        client.batch((cmd::incr("s"), cmd::incr(KEYS[0]))).await.map_err(effect),
        Err(Effect::Unknown)
    );
    assert_eq!(client.batch((cmd::incr("s"), cmd::strlen("s"))).await.map_err(effect), Err(Effect::Rejected));
    let (_, popped, length) =
        client.batch((cmd::rpush("l", [1]), cmd::blpop(["l"], HOUR), cmd::llen("l"))).await?;
    assert_eq!((popped, length), (Some(("l".into(), "1".into())), 0));
    Ok(())
}

async fn increment(client: &Client, key: &'static str) -> Result<(), Error> {
    let attempt = |watch: nuthatch_client::Watch| async move {
        let value: Option<i64> = watch.run(cmd::get(key).decode()).await?;
        Ok(cmd::set(key, value.unwrap_or(0) + 1))
    };
    client.transaction([key], attempt).await
}

async fn transactions_are_atomic(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    assert_eq!(client.atomic((cmd::incr("{a}1"), cmd::incr_by("{a}2", 2))).await?, (1, 2));
    let failed = client.atomic((cmd::llen("{a}1"), cmd::incr("{a}1"))).await.expect_err("not a list");
    assert_eq!((failed.code(), failed.effect()), (Some("WRONGTYPE"), Effect::Unknown));
    let refused = client.atomic((cmd::incr("{a}1"), cmd::del(NONE))).await.expect_err("no key");
    assert_eq!((refused.effect(), client.get_as("{a}1").await?), (Effect::Rejected, Some(2)));
    let across = client.atomic(KEYS.map(cmd::incr)).await.map_err(|error| error.effect());
    assert_eq!(across, if deployment.kind == Kind::Standalone { Ok([1; 3]) } else { Err(Effect::NotSent) });

    let watch = client.watch(["n"]).await?;
    client.set("n", "0").await?;
    assert_eq!(watch.exec(cmd::incr("n")).await?, None);
    let watch = client.watch(["n"]).await?;
    deployment.disconnect_clients();
    watch.run(cmd::get("n")).await.expect_err("the watch is lost");
    assert_eq!(watch.exec(cmd::incr("n")).await?, None);

    let client = deployment.client().await;
    let tasks = (0..40)
        .map(|_| client.clone())
        .map(|client| tokio::spawn(async move { increment(&client, "n").await }));
    try_join_all(tasks).await?.into_iter().collect::<Result<(), _>>()?;
    assert_eq!(client.get_as("n").await?, Some(40));
    Ok(())
}

async fn await_blocked(deployment: &Deployment, node: usize, clients: &str) {
    eventually("that many clients are blocked", async || {
        deployment.nodes[node].info("blocked_clients") == clients
    })
    .await;
}

async fn blocking_holds_up_no_other_call(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let pop = |client: Client| tokio::spawn(async move { client.command(&["BLPOP", KEYS[0], "0"]).await });
    let (cancelled, waiting) = (pop(client.clone()), pop(client.clone()));
    await_blocked(&deployment, 0, "2").await;
    cancelled.abort();
    await_blocked(&deployment, 0, "1").await;
    client.rpush(KEYS[0], "job").await?;
    assert_eq!(waiting.await??, Frame::Array(vec![Frame::bulk(KEYS[0]), Frame::bulk("job")]));
    let deadline = Duration::from_secs(2);
    assert_eq!(client.with_deadline(deadline).blpop([KEYS[0]], deadline + deadline / 10).await?, None);
    Ok(())
}

async fn scripts_and_functions(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let add = Script::new("return redis.call('INCRBY', KEYS[1], ARGV[1])");
    for sum in [2, 4, 6] {
        for key in KEYS {
            assert_eq!(client.run(add.call::<i64>([key], [2])).await?, sum);
        }
    }
    assert_eq!(deployment.calls(0, "eval"), 1, "the source is sent once");
    let echo = Script::new("return {redis.call('GET', KEYS[1]), ARGV[1], ARGV[2]}").read_only();
    let call = echo.call::<(i64, String, f64)>([KEYS[1]], [Args::default().arg("x").arg(1.5)]);
    assert_eq!(client.batch((call, cmd::incr(KEYS[1]))).await?, ((6, "x".to_owned(), 1.5), 7));

    let library = "#!lua name=counters
        redis.register_function('bump', function(keys, args) return redis.call('INCRBY', keys[1], args[1]) end)
        redis.register_function{function_name='peek', flags={'no-writes'},
            callback=function(keys) return redis.call('GET', keys[1]) end}";
    assert_eq!(client.function_load(library).await?, "counters");
    assert_eq!(client.batch(KEYS.map(|key| cmd::fcall::<i64>("bump", [key], [10]))).await?, [16, 17, 16]);
    assert_eq!(client.run(cmd::fcall_ro::<i64>("peek", [KEYS[2]], NONE)).await?, 16);
    assert!(client.function_delete("counters").await?);
    assert!(!client.function_delete("counters").await?);
    Ok(())
}

async fn calls_follow_a_migration(deployment: Deployment) -> Outcome {
    let (client, pipelining, atomic) =
        (deployment.client().await, deployment.client().await, deployment.client().await);
    let blocked = deployment.client().await;
    let popped = tokio::spawn(async move { blocked.blpop(["{b}jobs"], Duration::ZERO).await });
    await_blocked(&deployment, 0, "1").await;
    let watch = client.watch(["{b}n"]).await?;
    deployment.move_slot(KEYS[0], 0, 1);
    assert_eq!(watch.exec(cmd::incr("{b}n")).await?, None);
    increment(&client, "{b}n").await?;
    assert_eq!(pipelining.batch(["{b}n", "{a}", "{b}n"].map(cmd::incr)).await?, [2, 1, 3]);
    assert_eq!(atomic.atomic(["{b}n"; 2].map(cmd::incr)).await?, [4, 5]);
    client.rpush("{b}jobs", "job").await?;
    assert_eq!(popped.await??, Some(("{b}jobs".into(), "job".into())));
    Ok(())
}

async fn calls_follow_a_failover(mut deployment: Deployment) -> Outcome {
    deployment.add_replica();
    let client =
        deployment.builder().refresh_interval(HOUR).stall_timeout(HOUR).connect().await?.with_deadline(HOUR);
    let blocked = client.clone();
    let popped = tokio::spawn(async move { blocked.blpop(["{b}jobs"], Duration::ZERO).await });
    await_blocked(&deployment, 0, "1").await;
    deployment.lose_primary();
    // Only the silence of the old primary can end these calls.
    assert_eq!(client.get(KEYS[0]).await?, None);
    assert_eq!(popped.await?.map_err(|error| error.effect()), Err(Effect::Unknown));
    assert_eq!(client.batch(KEYS.map(cmd::incr)).await?, [1; 3]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Valkey 9.1"]
async fn every_kind_of_call_follows_ask() -> Outcome {
    let deployment = Deployment::start(Kind::Valkey);
    let client = deployment.builder().near_cache(nuthatch_client::NearCache::new(1 << 20)).connect().await?;
    client.mset(&[("{b}gone", "0"), ("{b}here", "0")]).await?;
    deployment.begin_asking(KEYS[0], 0, 1);
    deployment.migrate_key("{b}gone", 0, 1);
    assert_eq!(client.incr("{b}gone").await?, 1);
    assert_eq!(client.batch(["{b}gone", "{b}here", "{b}gone", "{c}"].map(cmd::incr)).await?, [2, 1, 3, 1]);
    assert_eq!(client.atomic(["{b}gone"; 2].map(cmd::incr)).await?, [4, 5]);
    increment(&client, "{b}gone").await?;
    assert_eq!(
        client.run(Script::new("return redis.call('INCR', KEYS[1])").call::<i64>(["{b}gone"], NONE)).await?,
        7
    );
    assert_eq!(client.cached().get_as("{b}gone").await?, Some(7));
    client.rpush("{b}jobs", "job").await?;
    assert!(client.blpop(["{b}jobs"], HOUR).await?.is_some());
    assert_eq!(
        client.owner(nuthatch_client::Slot::of_key(b"b")),
        Some(deployment.nodes[0].address().to_string())
    );
    assert!(client.statistics().redirections >= 9, "{:?}", client.statistics());

    // TRYAGAIN until both keys are on one node.
    let reader = client.clone();
    let both = tokio::spawn(async move { reader.mget(&["{b}gone", "{b}here"]).await });
    let retries = client.statistics().retries;
    eventually("the read is retried", async || client.statistics().retries > retries + 1).await;
    deployment.move_slot(KEYS[0], 0, 1);
    assert_eq!(both.await??, [Some("7".into()), Some("1".into())]);
    Ok(())
}
