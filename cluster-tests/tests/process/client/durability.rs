//! Durability levels, `WAIT`, and reads from replicas.

use std::time::Duration;

use nuthatch_client::{Client, Durability, Effect, ErrorKind, Frame, ReadFrom, cmd};

use super::{Deployment, KEYS, Kind, Outcome, eventually};

against!(clusters: waiting_goes_where_the_write_went, reads_prefer_the_zone);

/// Whether each shard refuses this client's writes for lack of replicas, which it does only at `insync`.
async fn is_insync(client: &Client) -> [bool; 3] {
    // A read finds out whether the connections still work, and may be retried.
    client.batch(KEYS.map(cmd::get)).await.expect("reads are served");
    let results = client.batch(KEYS.map(|key| cmd::incr(key).fallible())).await.expect("each has its result");
    results.map(|result| result.is_err_and(|error| error.code() == Some("NOREPLICAS")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_level_holds_on_every_node_and_after_reconnection() -> Outcome {
    simulate!();
    let deployment = Deployment::start(Kind::Cluster);
    deployment.nodes[0].ok("CONFIG SET cluster-durability async cluster-min-insync 2");
    let (plain, raw) = (deployment.client().await, deployment.client().await);
    let built = deployment.builder().durability(Durability::InSync).connect().await?;
    eventually("all nodes have the setting", async || is_insync(&built).await == [true; 3]).await;
    raw.command(&["CLIENT", "DURABILITY", "insync"]).await?;
    for _ in 0..2 {
        for client in [&built, &raw, &plain.with_durability(Durability::InSync)] {
            assert_eq!(is_insync(client).await, [true; 3]);
        }
        for client in [&plain, &built.with_durability(Durability::Async)] {
            assert_eq!(is_insync(client).await, [false; 3]);
        }
        deployment.disconnect_clients();
    }
    let refused =
        built.transaction([KEYS[1]], |_| async { Ok(cmd::incr(KEYS[1])) }).await.expect_err("insync");
    assert!(refused.to_string().contains("NOREPLICAS"), "{refused}");
    Ok(())
}

async fn waiting_goes_where_the_write_went(mut deployment: Deployment) -> Outcome {
    deployment.add_replica();
    let client = deployment.client().await;
    for _ in 0..6 {
        let mut pipeline = client.pipeline();
        pipeline.command(&["INCR", KEYS[0]]).command(&["WAIT", "1", "0"]);
        assert_eq!(pipeline.run().await.remove(1)?, Frame::Integer(1));
    }
    client.incr(KEYS[0]).await?;
    deployment.disconnect_clients();
    client.get(KEYS[0]).await?;
    assert_eq!(
        client.command(&["WAIT", "1", "0"]).await?,
        Frame::Integer(0),
        "the connection that wrote is gone"
    );
    client.get(KEYS[1]).await?;
    client.batch([KEYS[0], KEYS[1]].map(cmd::incr)).await?;
    assert_eq!(client.command(&["WAIT", "1", "20"]).await?, Frame::Integer(0), "one shard has no replica");

    let confirmed = client.with_durability(Durability::Replicas(1));
    assert_eq!(confirmed.atomic(cmd::incr(KEYS[0])).await?, 9);
    let error = confirmed.with_deadline(Duration::from_secs(2)).incr(KEYS[1]).await.expect_err("no replica");
    assert_eq!((error.code(), error.effect()), (Some("UNCERTAIN"), Effect::Unknown));
    if deployment.kind == Kind::Valkey {
        let error =
            client.with_durability(Durability::InSync).incr(KEYS[0]).await.expect_err("not in Valkey");
        assert!(
            matches!((error.kind(), error.effect()), (ErrorKind::Handshake(_), Effect::NotSent)),
            "{error}"
        );
    }
    Ok(())
}

async fn reads_prefer_the_zone(mut deployment: Deployment) -> Outcome {
    deployment.add_replica();
    deployment.nodes[0].ok("CONFIG SET availability-zone north");
    deployment.nodes[3].ok("CONFIG SET availability-zone south");
    for (zone, reads, node) in [
        ("south", ReadFrom::Nearest, 3),
        ("north", ReadFrom::Nearest, 0),
        ("west", ReadFrom::Nearest, 0),
        ("north", ReadFrom::Replica, 3),
        ("south", ReadFrom::Primary, 0),
    ] {
        let client = deployment.builder().zone(zone).read_from(reads).connect().await?;
        eventually("all reads go to that node", async || {
            let before = deployment.calls(node, "get");
            let single = client.get(KEYS[0]).await;
            let batch = client.batch([KEYS[0]; 4].map(cmd::get)).await;
            single.is_ok() && batch.is_ok() && deployment.calls(node, "get") == before + 5
        })
        .await;
        client.incr(KEYS[0]).await?;
    }
    let client = deployment.client().await.with_read_from(ReadFrom::Replica);
    deployment.nodes[3].kill();
    assert_eq!(client.get_as(KEYS[0]).await?, Some(5), "the primary stands in");
    Ok(())
}
