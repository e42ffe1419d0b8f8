//! The caller's own types and errors, the blocking client, and databases in a cluster.

use std::time::Duration;

use futures_util::TryStreamExt;
use nuthatch_client::cmd::{self, ScanOptions};
use nuthatch_client::{Args, Builder, Event, Json, LoadOptions, Script, ToArg, hash_fields};
use nuthatch_harness::Cluster;

use super::deployment::patient;
use super::{Deployment, HOUR, KEYS, Kind, Outcome};
use crate::{blank, join};

against!(standalone: own_types_go_both_ways);

struct UserId(u64);

impl ToArg for UserId {
    fn write(&self, args: &mut Args) {
        args.push(format!("user:{}", self.0).as_bytes());
    }
}

#[derive(Debug, PartialEq)]
struct User {
    r#type: String,
    age: Option<u8>,
    tags: Json<Vec<u32>>,
}

hash_fields!(User { r#type, age, tags });

async fn own_types_go_both_ways(deployment: Deployment) -> Outcome {
    let client = deployment.client().await.typed();
    client.set("k", 5).await?;
    client.mset([(UserId(1), Json([1]))]).await?;
    assert_eq!((client.get(UserId(1)).await?, client.hset("h", &[("n", 1)]).await?), (Some("[1]".into()), 1));
    assert_eq!((client.get_as("k").await?, client.get_as("k").await?), (Some(5_u8), Some(5_f32)));
    assert_eq!(client.get_as("k").await?, Some(b"5".to_vec()));
    assert_eq!(client.run(cmd::incr("k").decode::<String>()).await?, "6");
    assert_eq!(client.del(["k"]).await?, 1);
    client.set_for("brief", 1, Duration::from_micros(1)).await?;
    let joined = Script::new("return ARGV[1] .. ARGV[2]").call_with::<String>(cmd::NONE, ("a", 1));
    assert_eq!(client.run(joined).await?, "a1");

    assert_eq!(client.hgetall_as::<User>(UserId(2)).await?, None);
    for age in [Some(36), None] {
        let user = User { r#type: "admin".into(), age, tags: Json(vec![1]) };
        client.hset_from(UserId(2), &user).await?;
        assert_eq!(client.hgetall_as(UserId(2)).await?, Some(user));
    }
    let error = client.hgetall_as::<User>("h").await.expect_err("it is no user");
    assert_eq!(error.to_string(), "cannot convert the reply: field type is missing");

    let sell = client.try_transaction(["stock"], |watch| async move {
        watch.run(cmd::get("stock")).await?.ok_or("sold out")?;
        Ok::<_, Box<dyn std::error::Error>>(cmd::decr("stock"))
    });
    assert_eq!(sell.await.expect_err("there is none").to_string(), "sold out");
    Ok(())
}

#[test]
fn the_blocking_client_needs_no_runtime() -> Outcome {
    simulate!();
    let deployment = Deployment::start(Kind::Standalone);
    let cache = deployment.builder().connect_blocking()?;
    cache.set("k", 5)?;
    assert_eq!(cache.get_or_load("loaded", LoadOptions::new(HOUR), || cache.decr("k"))?, 4);
    let mut news = cache.iter(cache.block_on(cache.client().subscribe(["news"]))?);
    assert_eq!(cache.batch((cmd::incr("loaded"), cmd::publish("news", "hi")))?, (5, 1));
    drop(cache);
    assert!(matches!(news.next(), Some(Ok(Event::Message(message))) if message.payload == "hi"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_spans_the_shards() -> Outcome {
    simulate!();
    let nodes = join(blank::<2>(&["--cluster-databases", "4"]));
    let url =
        |database| Builder::from_url(&format!("redis://{}/{database}", nodes[0].address())).map(patient);
    let (client, other) = (url(3)?.connect_lazy()?, url(0)?.connect().await?);
    assert!(url(4)?.connect().await.is_err_and(|error| error.to_string().contains("out of range")));
    client.mset(&KEYS.map(|key| (key, "1"))).await?;
    let deployment = Deployment { kind: Kind::Cluster, cluster: Cluster::new(nodes.into()) };
    deployment.move_slot(KEYS[1], 0, 1);
    assert_eq!((client.incr(KEYS[1]).await?, other.incr(KEYS[1]).await?), (2, 1));
    assert_eq!(client.scan(ScanOptions::new()).try_collect::<Vec<_>>().await?.len(), 3);
    client.flushdb().await?;
    assert_eq!((client.dbsize().await?, other.dbsize().await?), (0, 1));
    Ok(())
}
