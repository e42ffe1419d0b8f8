//! Changes that cause no redirection: removed nodes, new primaries, ended runtimes and silent servers.

use std::time::Duration;

use nuthatch_client::{Client, Effect, Event, cmd};
use nuthatch_harness::{Relay, Server, TIMEOUT};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use super::caching::await_hit;
use super::deployment::patient;
use super::streams::expect;
use super::{Deployment, HOUR, KEYS, Outcome, SERVER, eventually};
use crate::shard;
use crate::subcommands::succeed;

against!(clusters: commands_for_all_keys_reach_the_present_primaries);
against!(standalone: a_name_leads_to_the_new_primary, a_batch_keeps_its_order, a_deadline_outlasts_the_stall_timeout);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_seed_strands_neither_calls_nor_subscriptions() -> Outcome {
    simulate!();
    let [seed, heir] = shard(&[]);
    let builder = patient(Client::builder([seed.address().to_string()])).refresh_interval(HOUR);
    let (client, publisher) = (builder.clone().connect().await?, builder.clone().connect().await?);
    let mut news = builder.connect().await?.subscribe(["news"]).await?;
    let remove = format!("remove {} -h 127.0.0.1 -p {}", seed.address(), heir.port);
    succeed(&remove);
    eventually("it is blank", async || seed.cluster_info("cluster_slots_assigned") == "0").await;

    timeout(TIMEOUT, expect(&mut news, &["news gap"])).await?;
    eventually("the publisher moves", async || publisher.publish("news", "hi").await.is_ok_and(|n| n == 1))
        .await;
    assert!(matches!(news.recv().await, Some(Ok(Event::Message(_)))));
    for sum in 1..10 {
        assert_eq!(client.incr("n").await?, sum);
        client.refresh().await?;
    }
    let nodes = [heir.address().to_string()];
    drop(heir);
    client.refresh().await.expect_err("only the blank seed answers");
    assert_eq!(client.nodes(), nodes);
    Ok(())
}

async fn commands_for_all_keys_reach_the_present_primaries(mut deployment: Deployment) -> Outcome {
    deployment.add_replica();
    let (empty, builder) = (deployment.add_node(), deployment.builder().refresh_interval(HOUR));
    let connect = || builder.clone().connect();
    let (counter, lister, flusher) = (connect().await?, connect().await?, connect().await?);
    flusher.set(KEYS[1], "v").await?;
    deployment.move_slot(KEYS[1], 1, empty);
    assert_eq!(counter.dbsize().await?, 1);
    assert_eq!(lister.keys("*").await?, [KEYS[1]]);
    flusher.flushall().await?;
    assert_eq!(deployment.nodes[empty].run("DBSIZE"), "0");

    flusher.set(KEYS[0], "v").await?;
    let replica = &deployment.nodes[3];
    let failover =
        if deployment.kind == super::Kind::Valkey { "CLUSTER FAILOVER TAKEOVER" } else { "CLUSTER FAILOVER" };
    replica.await_reply("DBSIZE", "1");
    replica.ok(failover);
    eventually("the roles change", async || deployment.nodes[0].info("role") == "slave").await;
    flusher.flushall().await?;
    assert_eq!(replica.run("DBSIZE"), "0");
    Ok(())
}

async fn a_name_leads_to_the_new_primary(deployment: Deployment) -> Outcome {
    let (old, new) = (&deployment.nodes[0], Server::standalone(SERVER, &[]));
    let relay = Relay::start(old.address());
    let client = patient(Client::builder([relay.address().to_string()])).connect().await?.cached();
    let mut news = client.subscribe(["news"]).await?;
    await_hit(&client, "cached", None).await;
    new.ok("SET cached 1");
    relay.point_at(new.address());
    old.ok(&format!("REPLICAOF 127.0.0.1 {}", new.port));
    assert_eq!((client.incr("n").await?, new.run("GET n")), (1, "1".into()));
    assert_eq!(client.get_as("cached").await?, Some(1));
    expect(&mut news, &["news gap"]).await;

    let both =
        patient(Client::builder([old, &new].map(|server| server.address().to_string()))).connect().await?;
    for _ in 0..10 {
        assert_eq!(both.nodes(), [new.address().to_string()]);
        both.refresh().await?;
    }
    Ok(())
}

#[test]
fn a_client_outlives_its_runtime() -> Outcome {
    simulate!();
    let [mut primary, replica, _voter] = shard(&[]);
    let client =
        Runtime::new()?.block_on(patient(Client::builder([primary.address().to_string()])).connect())?;
    primary.kill();
    assert_eq!(Runtime::new()?.block_on(client.get("k"))?, None);
    assert_eq!(client.nodes(), [replica.address().to_string()]);
    Ok(())
}

async fn a_batch_keeps_its_order(deployment: Deployment) -> Outcome {
    let (server, client) = (&deployment.nodes[0], deployment.client().await);
    let primary = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    server.ok("SET k old");
    server.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.local_addr()?.port()));
    let (set, _) = client.batch((cmd::set("k", "new").fallible(), cmd::publish("changed", "k"))).await?;
    let error = set.expect_err("the message is out");
    assert_eq!(
        (error.code(), error.effect(), error.is_overtaken()),
        (Some("READONLY"), Effect::Rejected, true)
    );

    let promote = async {
        eventually("the write is retried", async || client.statistics().retries > 2).await;
        server.ok("REPLICAOF NO ONE");
    };
    let (replies, ()) =
        tokio::join!(client.batch((cmd::get("k"), cmd::set("k", "new"), cmd::get("k"))), promote);
    assert_eq!(replies?, (Some("old".into()), (), Some("new".into())));
    Ok(())
}

async fn a_deadline_outlasts_the_stall_timeout(deployment: Deployment) -> Outcome {
    let client = deployment.builder().stall_timeout(Duration::from_millis(200)).connect_lazy()?;
    client.get("n").await?;
    deployment.nodes[0].ok("CLIENT PAUSE 3600000 WRITE");
    let resume = async {
        eventually("the write waits", async || deployment.nodes[0].info("blocked_clients") == "1").await;
        // The stall timeout has passed, and the write still waits.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let other = client.clone();
        let read = tokio::spawn(async move { other.get("n").await }).await.expect("it does not panic");
        deployment.nodes[0].ok("CLIENT UNPAUSE");
        read
    };
    assert_eq!(tokio::try_join!(client.incr("n"), resume)?, (1, None));
    Ok(())
}

/// Dropping packets needs privileges, so this reads the socket's timer.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_blocked_connection_is_kept_alive() -> Outcome {
    // Real time: it tests the kernel's TCP.
    let deployment = Deployment::start(super::Kind::Standalone);
    let (server, client) = (&deployment.nodes[0], deployment.client().await);
    tokio::spawn(async move { client.blpop(["jobs"], Duration::ZERO).await });
    let has_timer = || {
        let list = server.run("CLIENT LIST");
        let blocked = list.lines().find(|line| line.contains("cmd=blpop"))?;
        let port: u16 =
            blocked.split(' ').find_map(|word| word.strip_prefix("addr=127.0.0.1:"))?.parse().ok()?;
        let (ends, sockets) = (
            format!(":{port:04X} 0100007F:{:04X}", server.port),
            std::fs::read_to_string("/proc/net/tcp").ok()?,
        );
        let timer = sockets.lines().find(|line| line.contains(&ends))?.split_whitespace().nth(5)?;
        Some(u64::from_str_radix(timer.strip_prefix("02:")?, 16).ok()? <= 1600)
    };
    eventually("a keepalive probe is due in 15 seconds", async || has_timer() == Some(true)).await;
    Ok(())
}
