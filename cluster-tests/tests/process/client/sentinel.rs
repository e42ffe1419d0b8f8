//! Sentinel URLs and the single layout.

use nuthatch_client::{Builder, Client, ReadFrom, cmd};
use nuthatch_harness::{Connection, Peer, Server, TIMEOUT};
use tokio::time::timeout;

use super::deployment::patient;
use super::streams::expect;
use super::{Outcome, eventually};

async fn await_replica_read(client: &Client, replicas: &[&Server]) {
    eventually("a replica serves a read", async || {
        client.with_read_from(ReadFrom::Replica).strlen("a").await.is_ok()
            && replicas
                .iter()
                .any(|replica| replica.run("INFO commandstats").contains("cmdstat_strlen:calls=1"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_way_into_the_single_layout_survives_a_failover() -> Outcome {
    simulate!();
    let [mut primary, second, third] = crate::single_layout::start(&[]);
    primary.ok("ACL SETUSER app on nopass ~* +@read +@write +@connection +@transaction");
    [&second, &third].iter().for_each(|node| node.await_text("ACL USERS", "app"));
    let connect = async |url: String| patient(Builder::from_url(&url)?).connect().await;
    let unknown = connect(format!("redis+sentinel://{}/other", primary.sentinel_address())).await;
    assert!(unknown.is_err_and(|error| error.to_string().contains("No such master")));
    eventually("the Sentinels know each other", async || {
        crate::sentinel::column(&mut primary.connect_sentinel(), "SENTINELS", "flags") == ["sentinel"; 2]
    })
    .await;
    let clients = [
        connect(format!("redis+sentinel://{}/mymaster/2", primary.sentinel_address())).await?,
        connect(format!("redis://{}/3", second.address())).await?,
        connect(format!("redis://app@{},{},{}/4", second.address(), primary.address(), third.address()))
            .await?,
    ];
    let mut news = clients[0].subscribe(["news"]).await?;
    await_replica_read(&clients[0], &[&second, &third]).await;
    for keys in [["a", "b"], ["c", "d"]] {
        for client in &clients {
            // A read finds out whether the connection still works.
            assert_eq!(client.mget(&keys).await?, [None, None]);
            client.atomic(keys.map(|key| cmd::set(key, 1))).await?;
        }
        primary.kill();
    }
    timeout(TIMEOUT, expect(&mut news, &["news gap"])).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Valkey 9.1"]
async fn a_sentinel_process_is_followed() -> Outcome {
    let [primary, replica] =
        [(); 2].map(|()| Server::peer(Peer::Valkey, &["--repl-diskless-sync-delay", "0"]));
    replica.follow(&primary);
    let monitor = format!("requirepass secret\nsentinel monitor main 127.0.0.1 {} 1", primary.port);
    let (_sentinel, address) = crate::sentinel::start_sentinel(&primary, &monitor);
    let url = format!("redis+sentinel://{address}/main/1?sentinel_password=secret");
    let client = patient(Builder::from_url(&url)?).connect_lazy()?;
    assert_eq!(client.atomic(["a", "b"].map(cmd::incr)).await?, [1, 1]);
    await_replica_read(&client, &[&replica]).await;

    let mut admin = Connection::connect(address, TIMEOUT)?;
    admin.run("AUTH secret");
    crate::sentinel::fail_over(&mut admin, "main");
    eventually("the idle client follows", async || client.nodes() == [replica.address().to_string()]).await;
    assert_eq!(client.incr("a").await?, 2);
    Ok(())
}
