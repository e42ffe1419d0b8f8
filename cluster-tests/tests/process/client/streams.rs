//! Scans, consumer groups and subscriptions, also across migrations, failovers and lost connections.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use nuthatch_client::cmd::{self, ScanOptions};
use nuthatch_client::{Bytes, Client, Consumer, Event, Subscription};

use super::{Deployment, KEYS, Kind, Outcome, eventually};

against!(all: scans_return_everything, consumers_lose_no_entry, subscriptions_survive_a_disconnection);
against!(clusters: streams_survive_a_migration, streams_survive_a_failover);

/// Writes 100 keys to one slot of each shard.
async fn fill(client: &Client) -> Result<HashSet<Bytes>, nuthatch_client::Error> {
    let keys: HashSet<Bytes> =
        KEYS.iter().flat_map(|tag| (0..100).map(move |n| format!("{tag}key{n}").into())).collect();
    client.batch(keys.iter().map(|key| cmd::set(key, 1)).collect::<Vec<_>>()).await.map(|_| keys)
}

fn options() -> ScanOptions {
    ScanOptions::new().pattern("*key*").count(10)
}

async fn scans_return_everything(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let keys = fill(&client).await?;
    client.run(cmd::hset("hash", (0..2000).map(|n| (n, n)))).await?;
    assert_eq!(client.scan(options()).try_collect::<HashSet<_>>().await?, keys);
    assert_eq!(client.scan(ScanOptions::new().key_type("hash")).try_collect::<Vec<_>>().await?, ["hash"]);
    assert_eq!(client.hscan("hash", ScanOptions::new()).try_collect::<HashSet<_>>().await?.len(), 2000);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Valkey 9.1"]
async fn a_scan_finds_the_keys_of_a_half_migrated_slot() -> Outcome {
    let deployment = Deployment::start(Kind::Valkey);
    let client = deployment.client().await;
    let keys = fill(&client).await?;
    deployment.begin_asking(KEYS[2], 2, 0);
    deployment.migrate_key("{a}key7", 2, 0);
    assert_eq!(client.scan(options()).try_collect::<HashSet<_>>().await?, keys);
    Ok(())
}

async fn consumers_lose_no_entry(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let consumer = |name| Consumer::new(KEYS[0], "workers", name).batch(2);
    let mut ids = client.batch((0..3).map(|n| cmd::xadd(KEYS[0], [("n", n)])).collect::<Vec<_>>()).await?;
    let first = client.consume(consumer("ada")).try_next().await?.ok_or("no entry")?;
    assert_eq!((first.id, client.xack(KEYS[0], "workers", [first.id]).await?), (ids[0], 1));

    let mut restarted = client.consume(consumer("ada")).map_ok(|entry| entry.id);
    assert_eq!([restarted.try_next().await?, restarted.try_next().await?], [Some(ids[1]), Some(ids[2])]);
    let next = tokio::spawn(async move {
        let lost = restarted.next().await;
        (lost, restarted.skip_while(|result| std::future::ready(result.is_err())).try_next().await)
    });
    eventually("the consumer waits", async || deployment.nodes[0].info("blocked_clients") == "1").await;
    deployment.disconnect_clients();
    let client = deployment.client().await;
    ids.push(client.xadd(KEYS[0], [("n", 3)]).await?);
    let (lost, after) = next.await?;
    assert_eq!((lost.is_some_and(|result| result.is_err()), after?), (true, Some(ids[3])));

    let mut heir =
        client.consume(consumer("grace").claim_after(Duration::from_millis(1))).map_ok(|entry| entry.id);
    let mut unclaimed: HashSet<_> = ids[1..].iter().copied().collect();
    while !unclaimed.is_empty() {
        let id = heir.try_next().await?.ok_or("the stream ended")?;
        assert!(unclaimed.remove(&id) || id != ids[0]);
        client.xack(KEYS[0], "workers", [id]).await?;
    }
    Ok(())
}

/// The next events, in any order, as `channel payload` or `channel gap`.
pub(super) async fn expect(subscription: &mut Subscription, expected: &[&str]) {
    let mut events = HashSet::new();
    for _ in expected {
        events.insert(match subscription.recv().await.expect("it goes on").expect("no refusal") {
            Event::Message(message) => [&message.channel[..], b" ", &message.payload].concat(),
            Event::Gap(channel) => [&channel[..], b" gap"].concat(),
        });
    }
    let events: HashSet<_> = events.iter().map(|event| str::from_utf8(event).expect("text")).collect();
    assert_eq!(events, expected.iter().copied().collect());
}

async fn subscriptions_survive_a_disconnection(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let (mut plain, mut pattern) =
        (client.subscribe(["news", "sport"]).await?, client.psubscribe(["n*"]).await?);
    let mut sharded = client.ssubscribe(KEYS).await?;
    for round in 0..2 {
        let publisher = deployment.client().await;
        publisher
            .batch((cmd::publish("news", "hi"), KEYS.map(|channel| cmd::spublish(channel, "hi"))))
            .await?;
        expect(&mut plain, &["news hi"]).await;
        let Some(Event::Message(message)) = pattern.try_next().await? else {
            panic!("no message in round {round}")
        };
        assert_eq!((message.pattern, message.channel), (Some("n*".into()), "news".into()));
        expect(&mut sharded, &["{a} hi", "{b} hi", "{c} hi"]).await;
        deployment.disconnect_clients();
        expect(&mut plain, &["news gap", "sport gap"]).await;
        expect(&mut pattern, &["n* gap"]).await;
        expect(&mut sharded, &["{a} gap", "{b} gap", "{c} gap"]).await;
    }
    drop((plain, pattern, sharded));
    eventually("dropping unsubscribes", async || {
        deployment.nodes.iter().all(|node| node.run("CLIENT LIST TYPE pubsub").is_empty())
    })
    .await;

    deployment.iter().for_each(|node| node.ok("ACL SETUSER guest on nopass +@all resetchannels"));
    let guest = deployment.builder().username("guest").password("").connect().await?;
    assert_eq!(guest.subscribe(["news"]).await.expect_err("no permission").code(), Some("NOPERM"));
    Ok(())
}

async fn streams_survive_a_migration(deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let keys = fill(&client).await?;
    let mut sharded = client.ssubscribe(KEYS).await?;
    // The last shard's keys go to the first, whose scan has begun.
    let mut scan = client.scan(options());
    let mut found: HashSet<_> = scan.by_ref().take(101).try_collect().await?;
    deployment.move_slot(KEYS[2], 2, 0);
    found.extend(scan.try_collect::<Vec<_>>().await?);
    assert_eq!(found, keys);
    expect(&mut sharded, &["{a} gap"]).await;
    client.batch(KEYS.map(|channel| cmd::spublish(channel, "hi"))).await?;
    expect(&mut sharded, &["{a} hi", "{b} hi", "{c} hi"]).await;
    Ok(())
}

async fn streams_survive_a_failover(mut deployment: Deployment) -> Outcome {
    deployment.add_replica();
    let client = deployment.client().await;
    let keys = fill(&client).await?;
    deployment.nodes[3].await_reply("DBSIZE", "100");
    let mut sharded = client.ssubscribe([KEYS[0]]).await?;
    let mut scan = client.scan(options());
    let mut found: HashSet<_> = scan.by_ref().take(1).try_collect().await?;
    deployment.lose_primary();
    expect(&mut sharded, &["{b} gap"]).await;
    client.spublish(KEYS[0], "hi").await?;
    expect(&mut sharded, &["{b} hi"]).await;
    found.extend(scan.try_collect::<Vec<_>>().await?);
    assert_eq!(found, keys);
    Ok(())
}
