//! What an error says about its command, and which commands are never sent.

use nuthatch_client::{Effect, ErrorKind};

use crate::stub::{Reply, Stubs};
use crate::{client, error, get, times};

fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

#[tokio::test]
async fn an_error_is_rejected_only_if_nothing_was_written() {
    for (command, text, effect) in [
        ("INCR foo", "UNCERTAIN The replicas in sync have not confirmed the write", Effect::Unknown),
        ("EVAL s 1 foo", "WRONGTYPE Operation script: 0a, on @user_script:1.", Effect::Unknown),
        ("evalsha 0a 1 foo", "TRYAGAIN Multiple keys script: 0a, on @user_script:1.", Effect::Unknown),
        ("FCALL f 1 foo", "out of stock", Effect::Unknown),
        ("MIGRATE h 1 foo 0 1", "IOERR error or timeout reading to target instance", Effect::Unknown),
        ("CLUSTER ADDSLOTS 1", "CLUSTERDOWN The metadata group has no leader", Effect::Unknown),
        ("CLUSTER FAILOVER", "ERR The failover was not decided in time; it may still be", Effect::Unknown),
        ("FUNCTION DELETE f", "CLUSTERDOWN No leader; the change may still be made", Effect::Unknown),
        ("CLUSTER ADDSLOTS 1", "ERR Slot 1 is already busy", Effect::Rejected),
        ("EVALSHA 0a 1 foo", "NOSCRIPT No matching script.", Effect::Rejected),
        ("EVAL s 1 foo", "ERR Error compiling script (new function): user_script:1: x", Effect::Rejected),
        ("EVAL_RO s 1 foo", "WRONGTYPE Operation script: 0a, on @user_script:1.", Effect::Rejected),
        ("INCR foo", "OOM command not allowed", Effect::Rejected),
    ] {
        let stubs = Stubs::start(1, times(3, 0, command, error(text))).await;
        let (client, words) = (client(&stubs).await, words(command));
        let mut pipeline = client.pipeline();
        pipeline.command(&words);
        let mut results = pipeline.run().await;
        results.push(client.command(&words).await);
        results.push(client.command_at(stubs.address(0), &words).await);
        for result in results {
            let error = result.expect_err(text);
            assert_eq!((error.kind(), error.effect()), (&ErrorKind::Server(text.into()), effect));
        }
        assert_eq!(stubs.asked().len(), 3, "{command} was retried");
    }
}

#[tokio::test]
async fn a_script_that_has_not_started_is_retried() {
    let stubs = Stubs::start(1, times(1, 0, "EVAL s 1 foo", error("TRYAGAIN Multiple keys"))).await;
    client(&stubs).await.command(&words("EVAL s 1 foo")).await.expect("the second time");
    assert_eq!(stubs.asked().len(), 2);
}

#[tokio::test]
async fn a_write_that_fails_in_some_slots_may_have_run() {
    let stubs = Stubs::start(2, |_, command| match command {
        "MSET foo 1" | "DEL foo" => Some(Reply::Error("NOREPLICAS Not enough good replicas".into())),
        "MSET bar 2" => Some(Reply::Raw("+OK\r\n".into())),
        "DEL bar" => Some(Reply::Raw(":1\r\n".into())),
        _ => None,
    })
    .await;
    let client = client(&stubs).await;
    assert_eq!(client.mset(&[("foo", "1"), ("bar", "2")]).await.unwrap_err().effect(), Effect::Unknown);
    assert_eq!(client.del(&["bar", "foo"]).await.unwrap_err().effect(), Effect::Unknown);
    assert_eq!(client.del(&["foo"]).await.unwrap_err().effect(), Effect::Rejected);
}

#[tokio::test]
async fn commands_without_exactly_one_reply_are_not_sent() {
    let stubs = Stubs::start(1, |_, _| None).await;
    let client = client(&stubs).await;
    for command in [
        "unsubscribe",
        "PUNSUBSCRIBE a b",
        "SUNSUBSCRIBE a",
        "REPLCONF ACK 0",
        "SYNC",
        "SCRIPT debug yes",
        "CLUSTER SYNCSLOTS ACK",
    ] {
        let error = client.command(&words(command)).await.expect_err(command);
        assert!(matches!(error.kind(), ErrorKind::NotShared(_)), "{error}");
    }
    assert_eq!(get(&client, "foo").await.unwrap(), "0: GET foo");
    assert_eq!(stubs.asked(), ["0: GET foo"]);
}
