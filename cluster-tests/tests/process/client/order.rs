//! A task's calls take effect in the order of their first poll.

use std::pin::pin;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use nuthatch_client::{Client, Durability, Effect, Error, Script, cmd};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio::{join, try_join};

use super::caching::await_hit;
use super::slow_link::SlowLink;
use super::{Deployment, KEYS, Kind, Outcome, eventually};

against!(all: a_full_queue_keeps_the_order, a_missing_script_keeps_its_place, a_cached_read_follows_a_write,
    a_transaction_keeps_its_place, a_call_that_is_not_polled_holds_up_no_other);
against!(clusters: levels_of_durability_keep_the_order, redirections_keep_the_order);
against!(standalone: retries_keep_the_order, a_late_write_replaces_no_later_one, a_cancelled_pop_takes_no_later_job,
    a_read_sees_the_write_that_was_retried, joined_calls_share_their_round_trips,
    a_transaction_that_stalls_holds_up_no_call, a_write_outlives_its_broken_connection);

const KEY: &str = KEYS[0];
const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Pushes the numbers from 1 to `count`, and checks the length that each push returns.
async fn push_all(client: &Client, key: &str, count: i64) -> Result<(), Error> {
    let pushes = stream::iter(1..=count).map(|n| client.run(cmd::rpush(key, [n])));
    let lengths: Vec<i64> = pushes.buffered(2000).try_collect().await?;
    assert_eq!((1..).zip(lengths).find(|(n, length)| n != length), None, "a number and its place");
    Ok(())
}

fn push_script() -> Script {
    Script::new("return redis.call('RPUSH', KEYS[1], ARGV[1])")
}

async fn a_full_queue_keeps_the_order(deployment: Deployment) -> Outcome {
    push_all(&deployment.client().await, KEY, 5000).await?;
    Ok(push_all(&deployment.builder().queue(16).connect().await?, KEYS[1], 5000).await?)
}

async fn retries_keep_the_order(mut deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    deployment.nodes[0].kill();
    eventually("the connection ends", async || client.statistics().connections_closed > 0).await;
    let restart = async {
        sleep(300 * MILLISECOND).await;
        deployment.nodes[0].restart();
    };
    Ok(join!(push_all(&client, KEY, 20), restart).0?)
}

async fn a_missing_script_keeps_its_place(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let script = || client.run(push_script().call::<i64>([KEY], ["v"]));
    for first in [1, 5] {
        deployment.nodes[0].ok("SCRIPT FLUSH");
        let lengths = try_join!(biased; script(), client.rpush(KEY, "v"), script(), client.rpush(KEY, "v"))?;
        assert_eq!(lengths, (first, first + 1, first + 2, first + 3));
    }
    Ok(())
}

async fn levels_of_durability_keep_the_order(mut deployment: Deployment) -> Outcome {
    deployment.add_replica();
    let client = deployment.client().await;
    push_all(&client.with_durability(Durability::Replicas(1)), "{b}confirmed", 200).await?;
    let mut handles = vec![client.with_durability(Durability::Replicas(1)), client.clone()];
    if deployment.kind == Kind::Cluster {
        handles.extend([Durability::InSync, Durability::Async].map(|level| client.with_durability(level)));
    }
    let pushes = handles.iter().rev().cycle().take(20).map(|handle| handle.rpush(KEY, "v"));
    assert_eq!(try_join_all(pushes).await?, Vec::from_iter(1..=20));
    Ok(())
}

async fn redirections_keep_the_order(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    client.get(KEY).await?;
    deployment.move_slot(KEY, 0, 1);
    push_all(&client, KEY, 5000).await?;
    assert!(client.statistics().redirections > 0);
    deployment.move_slot(KEYS[2], 2, 1);
    try_join!(biased; client.set(KEYS[2], "v"), client.flushall(), client.set(KEYS[1], "v"))?;
    assert_eq!(client.keys("*").await?, [KEYS[1]]);
    Ok(())
}

async fn a_cached_read_follows_a_write(deployment: Deployment) -> Outcome {
    let client = deployment.client().await.cached();
    await_hit(&client, KEY, None).await;
    for sum in 1..10 {
        let replies = try_join!(biased; client.get_as(KEY), client.incr(KEY), client.get_as(KEY))?;
        assert_eq!(replies, ((sum > 1).then_some(sum - 1), sum, Some(sum)));
    }
    Ok(())
}

async fn a_transaction_keeps_its_place(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let mut attempts = 0;
    let transaction = client.transaction([KEY], |watch| {
        attempts += 1;
        let (client, is_first) = (&client, attempts == 1);
        async move {
            // The closure's own calls are part of the transaction's place.
            client.incr(KEYS[1]).await?;
            if is_first {
                client.rpush(KEY, "conflict").await?;
            }
            Ok(cmd::rpush(KEY, [watch.run(cmd::llen(KEY)).await?]))
        }
    });
    let atomic = client.atomic((cmd::incr("{b}other"), cmd::rpush(KEY, ["v"])));
    let lengths = try_join!(biased; client.rpush(KEY, "v"), transaction, atomic, client.rpush(KEY, "v"))?;
    assert_eq!(lengths, (1, 3, (1, 4), 5));
    Ok(())
}

async fn a_call_that_is_not_polled_holds_up_no_other(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let mut script = pin!(client.run(push_script().call::<i64>([KEY], ["v"])));
    let mut batch = pin!(client.batch(cmd::rpush(KEY, ["v"])));
    assert!((&mut script).now_or_never().is_none() && (&mut batch).now_or_never().is_none());
    assert_eq!((client.rpush(KEY, "v").await?, batch.await?, script.await?), (3, 2, 1));
    Ok(())
}

async fn a_late_write_replaces_no_later_one(deployment: Deployment) -> Outcome {
    let server = &deployment.nodes[0];
    server.ok("ACL SETUSER limited on >secret ~* +@all -@admin");
    let link = SlowLink::to(server);
    let limited = link.builder().username("limited").password("secret");
    // The longer delay outlasts the stall timeout.
    for (builder, delay) in [(link.builder(), 2), (link.builder(), 20), (limited, 20)] {
        let client = builder.connect().await?;
        let transaction = async || client.transaction([KEY], |_| async { Ok(cmd::set(KEY, "later")) }).await;
        for way in ["plain", "transaction", "cancelled"] {
            let lands = Instant::now() + delay * SECOND;
            link.delay("outdated", delay * SECOND);
            match timeout(
                if way == "cancelled" { SECOND / 2 } else { 2 * SECOND },
                client.set(KEY, "outdated"),
            )
            .await
            {
                Ok(result) => assert_eq!(result.expect_err("it is late").effect(), Effect::Unknown),
                Err(_) => assert_eq!(way, "cancelled"),
            }
            eventually("the later write succeeds", async || {
                if way == "transaction" { transaction().await } else { client.set(KEY, "later").await }
                    .is_ok()
            })
            .await;
            let may_kill = client.command(&["ACL", "WHOAMI"]).await?.as_text() != Some("limited");
            assert!(!may_kill || delay == 2 || Instant::now() + 13 * SECOND < lands, "{way}: a long wait");
            tokio::time::sleep_until((lands + SECOND).into()).await;
            assert_eq!(server.run(&format!("GET {KEY}")), "later", "{way}, {delay} s");
        }
    }
    Ok(())
}

async fn a_cancelled_pop_takes_no_later_job(deployment: Deployment) -> Outcome {
    let link = SlowLink::to(&deployment.nodes[0]);
    let client = link.builder().connect().await?;
    // A task can feed its own pop.
    assert!(try_join!(biased; client.blpop([KEY], 10 * SECOND), client.rpush(KEY, "job"))?.0.is_some());
    link.delay("BLPOP", 500 * MILLISECOND);
    timeout(200 * MILLISECOND, client.blpop([KEY], Duration::ZERO)).await.expect_err("there is no job");
    client.rpush(KEY, "job").await?;
    sleep(SECOND).await;
    assert_eq!(client.llen(KEY).await?, 1);
    Ok(())
}

async fn a_read_sees_the_write_that_was_retried(deployment: Deployment) -> Outcome {
    let (server, client) = (&deployment.nodes[0], deployment.client().await);
    let primary = TcpListener::bind("127.0.0.1:0").await?;
    for in_batch in [false, true] {
        server.ok("SET k old");
        server.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.local_addr()?.port()));
        let (set, _) = join!(biased; client.set("k", "new"), client.publish("changed", "k"));
        assert!(set.is_err_and(|error| error.is_overtaken() && error.effect() == Effect::Rejected));

        let retries = client.statistics().retries;
        let promote = async {
            eventually("the write is retried", async || client.statistics().retries > retries + 2).await;
            server.ok("REPLICAOF NO ONE");
            Ok(())
        };
        let read = async { if in_batch { client.batch(cmd::get("k")).await } else { client.get("k").await } };
        let replies = try_join!(biased; client.get("k"), client.set("k", "new"), read, promote)?;
        assert_eq!(replies, (Some("old".into()), (), Some("new".into()), ()));
    }
    Ok(())
}

async fn joined_calls_share_their_round_trips(deployment: Deployment) -> Outcome {
    let link = nuthatch_harness::SlowLink::new(50 * MILLISECOND)?;
    let port = nuthatch_harness::free_port();
    link.forward(port, deployment.nodes[0].port)?;
    let client = Client::builder([format!("127.0.0.1:{port}")]).connect().await?;
    let call = async |n: i64| match n % 4 {
        0 => client.rpush(KEY, "v").await,
        1 => client.llen(KEY).await,
        2 => client.run(push_script().call([KEY], ["v"])).await,
        _ => client.batch((cmd::incr("n"), cmd::llen(KEY))).await.map(|(_, length)| length),
    };
    // The deadline allows 20 round trips.
    assert_eq!(try_join_all((0..500).map(call)).await?, Vec::from_iter((0..500).map(|n| n / 2 + 1)));

    let cached = client.cached();
    let call = async |n: i64| match n % 4 {
        0 => client.run(cmd::set(n, 1)).await,
        1 => cached.get("other").await.map(drop),
        2 => client.blpop([n], 10 * MILLISECOND).await.map(drop),
        _ => client.transaction([n], |_| std::future::ready(Ok(cmd::set(n, 1)))).await,
    };
    try_join_all((0..200).map(call)).await?;
    Ok(())
}

async fn a_transaction_that_stalls_holds_up_no_call(deployment: Deployment) -> Outcome {
    let client = Client::builder([deployment[0].address().to_string()]).connect_lazy()?;
    let mut read = pin!(client.mget(&[KEY]));
    assert!((&mut read).now_or_never().is_none());
    client.incr(KEY).await?;

    let transaction = |_| client.transaction([KEY], |_| std::future::ready(Ok(cmd::incr(KEY))));
    let mut transactions = stream::iter(0..12).map(transaction).buffered(4);
    while transactions.try_next().await?.is_some() {
        client.get(KEY).await?;
    }
    let slow = client.transaction([KEY], |_| sleep(2 * SECOND).map(|()| Ok(cmd::incr(KEY))));
    assert_eq!(try_join!(biased; slow, client.get_as(KEY))?, (14, Some(13)));
    Ok(())
}

/// A proxy closes the client's side of a new connection, and forwards its first write later.
async fn a_write_outlives_its_broken_connection(deployment: Deployment) -> Outcome {
    let (listener, server) = (TcpListener::bind("127.0.0.1:0").await?, deployment[0].address());
    let client = Client::builder([listener.local_addr()?.to_string()]).connect_lazy()?;
    let forward = move |mut client: TcpStream| async move {
        let mut server = TcpStream::connect(server).await?;
        let mut buffer = vec![0; 4096];
        loop {
            let mut reply = [0; 4096];
            tokio::select! {
                len = server.read(&mut reply) => match len? {
                    0 => return std::io::Result::Ok(()),
                    len => client.write_all(&reply[..len]).await?,
                },
                len = client.read(&mut buffer) => {
                    let request = &buffer[..len?];
                    if request.is_empty() || request.windows(8).any(|text| text == b"outdated") {
                        drop(client);
                        sleep(400 * MILLISECOND).await;
                        return server.write_all(request).await;
                    }
                    server.write_all(request).await?;
                }
            }
        }
    };
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client));
        }
    });
    for command in [cmd::set(KEY, "outdated"), cmd::set(KEY, "outdated").idempotent()] {
        assert_eq!(client.run(command).await.expect_err("it is cut off").effect(), Effect::Unknown);
        client.set(KEY, "later").await?;
        sleep(SECOND).await;
        assert_eq!(deployment[0].run(&format!("GET {KEY}")), "later");
        deployment.disconnect_clients();
        sleep(SECOND).await;
    }
    Ok(())
}
