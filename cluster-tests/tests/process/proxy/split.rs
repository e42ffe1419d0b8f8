//! Multi-key commands in transactions that `proxy-split-transactions` splits.

use nuthatch_harness::Connection;

use super::{run, run_all, two_shards};

const SPLIT: [&str; 2] = ["--proxy-split-transactions", "yes"];

/// The reply to EXEC, after each command was queued.
#[track_caller]
fn exec(client: &mut Connection, commands: &str) -> String {
    run_all(client, &format!("MULTI; {commands}"));
    run(client, "EXEC")
}

#[test]
fn each_command_gets_one_reply_and_sees_the_earlier_ones() {
    simulate!();
    let nodes = two_shards(&SPLIT);
    let client = &mut nodes[0].connect_proxy();
    // Django's `set_many`, without and with a timeout.
    assert_eq!(exec(client, "MSET a 0 b 0"), "OK");
    assert_eq!(exec(client, "MSET a 1 b 2; EXPIRE a 300; EXPIRE b 300"), "OK 1 1");
    run_all(
        client,
        "MULTI; PING; INCR b; MGET b d a b; MSET c 4 a 5 c 6; MGET c; EXISTS a a d c; DEL d b a; GET a",
    );
    client.check(
        "EXEC\r\n",
        "*8\r\n+PONG\r\n:3\r\n*4\r\n$1\r\n3\r\n$-1\r\n$1\r\n1\r\n$1\r\n3\r\n+OK\r\n*1\r\n$1\r\n6\r\n:3\r\n:2\r\n$-1\r\n",
    );
    assert_eq!(
        exec(client, "JSON.MSET a $ 1 b $ 2; JSON.MGET b d a $; TOUCH a b; UNLINK a b c"),
        "OK [2] nil [1] 2 3"
    );
}

#[test]
fn a_failure_in_one_slot_is_reported_as_a_partial_write() {
    simulate!();
    let nodes = two_shards(&SPLIT);
    let client = &mut nodes[0].connect_proxy();
    let reply = exec(client, "SET a text; JSON.MSET a $ 1 b $ 2; JSON.GET b");
    assert!(reply.starts_with("OK UNCERTAIN") && reply.ends_with(" 2"), "{reply}");
    nodes[1].ok("CONFIG SET min-replicas-to-write 1");
    assert!(exec(client, "MSET c 1 d 2; GET c").starts_with("UNCERTAIN"));
    assert_eq!(run(client, "MGET c d"), "1 nil");
}

#[test]
fn a_transaction_that_cannot_be_split_writes_nothing() {
    simulate!();
    let nodes = two_shards(&SPLIT);
    let client = &mut nodes[0].connect_proxy();
    for (command, error) in
        [("MSETNX a 1 b 2", "CROSSSLOT"), ("RENAME a b", "CROSSSLOT"), ("MSET a 1 b", "ERR wrong number")]
    {
        run_all(client, "MULTI; MSET c 1 d 2");
        assert!(run(client, command).starts_with(error), "{command}");
        assert!(run(client, "EXEC").starts_with("EXECABORT"), "{command}");
    }
    run_all(client, "WATCH a");
    assert!(exec(client, "MSET a 1 b 2").starts_with("CROSSSLOT"));
    assert!(exec(client, "SELECT 0; MSET a 1 b 2").starts_with("CROSSSLOT"));
    assert!(run(&mut nodes[0].connect(), "MULTI; MSET b 1 c 2").starts_with("OK; CROSSSLOT"));

    run_all(client, "MULTI; MSET a 1 b 2");
    nodes[0].ok("CONFIG SET proxy-split-transactions no");
    assert!(run(client, "EXEC").contains("proxy-split-transactions"));
    assert!(run(client, "MULTI; MSET a 1 b 2").contains("proxy-split-transactions"));
    assert_eq!(run(client, "DISCARD; DBSIZE"), "OK; 0");
}
