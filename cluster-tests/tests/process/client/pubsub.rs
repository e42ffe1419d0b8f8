//! The order of messages, keyspace notifications, and subscriptions that share connections.

use nuthatch_client::{Event, cmd};

use super::streams::expect;
use super::{Deployment, KEYS, Outcome, eventually};

against!(clusters: messages_keep_their_order_and_come_from_every_primary);
against!(standalone: subscriptions_change_and_share_a_connection, a_slow_subscriber_gets_a_gap);

async fn messages_keep_their_order_and_come_from_every_primary(mut deployment: Deployment) -> Outcome {
    let client = deployment.client().await;
    let mut news = client.subscribe(["news"]).await?;
    for number in 0..100 {
        client.publish("news", number).await?;
    }
    client.batch(Vec::from_iter((100..200).map(|number| cmd::publish("news", number)))).await?;
    for number in 0..200 {
        expect(&mut news, &[&format!("news {number}")]).await;
    }
    client.atomic((cmd::publish(KEYS[1], "any slot"), cmd::incr(KEYS[0]))).await?;

    let empty = deployment.add_node();
    deployment.nodes.iter().for_each(|node| node.ok("CONFIG SET notify-keyspace-events E$"));
    let mut events = client.subscribe(["__keyevent@0__:set"]).await?;
    let mut matching = client.psubscribe(["__key*__:*"]).await?;
    client.batch(KEYS.map(|key| cmd::set(key, 1))).await?;
    for subscription in [&mut events, &mut matching] {
        expect(subscription, &["__keyevent@0__:set {a}", "__keyevent@0__:set {b}", "__keyevent@0__:set {c}"])
            .await;
    }
    deployment.move_slot(KEYS[1], 1, empty);
    expect(&mut events, &["__keyevent@0__:set gap"]).await;
    loop {
        client.set(KEYS[1], "2").await?;
        if let Event::Message(message) = events.recv().await.ok_or("it has ended")?? {
            assert_eq!(message.payload, KEYS[1]);
            return Ok(());
        }
    }
}

async fn subscriptions_change_and_share_a_connection(deployment: Deployment) -> Outcome {
    let server = &deployment.nodes[0];
    server.ok("ACL SETUSER app on nopass +@all &a &b &c");
    let client = deployment.builder().username("app").connect().await?;
    let (mut first, mut second) = (client.subscribe(["a"]).await?, client.subscribe(["a"]).await?);
    let mut sharded = client.ssubscribe(["a"]).await?;
    assert_eq!(server.run("CLIENT LIST TYPE pubsub").lines().count(), 1);
    first.remove(["a"])?;
    assert_eq!(first.add(["c", "secret"]).await.expect_err("forbidden").code(), Some("NOPERM"));
    first.add(["b"]).await?;
    sharded.remove(["a"])?;
    sharded.add(["a"]).await?;
    client.batch((["a", "c", "b"].map(|channel| cmd::publish(channel, 1)), cmd::spublish("a", 2))).await?;
    expect(&mut first, &["b 1"]).await;
    expect(&mut second, &["a 1"]).await;
    expect(&mut sharded, &["a 2"]).await;
    drop(second);
    eventually("only one channel is left", async || server.info("pubsub_channels") == "1").await;
    Ok(())
}

async fn a_slow_subscriber_gets_a_gap(deployment: Deployment) -> Outcome {
    let client = deployment.builder().queue_bytes(1).connect().await?;
    let (mut slow, mut fast) = (client.subscribe(["a"]).await?, client.subscribe(["a"]).await?);
    for number in 0..10 {
        client.publish("a", number).await?;
        expect(&mut fast, &[&format!("a {number}")]).await;
    }
    // Its reply follows the delivery of the last message.
    slow.add(["b"]).await?;
    expect(&mut slow, &["a 0", "a gap"]).await;
    client.publish("a", 10).await?;
    expect(&mut slow, &["a 10"]).await;
    Ok(())
}
