//! A replica's copy changes only as its primary says, and what a node does not serve it says nothing of.

use std::net::TcpListener;

use nuthatch_harness::{Connection, Server, eventually, wait_for};

use super::{SERVER, form, shard};

/// Has the replica take over, and waits until the former primary follows it.
fn switch(nodes: &[Server; 3]) {
    nodes[1].take_over();
    eventually("it is followed", || nodes[0].is_linked());
}

#[test]
fn neither_a_transaction_nor_a_script_empties_a_copy() {
    simulate!();
    let nodes = shard(&["--replica-read-only", "no"]);
    let mut client = nodes[0].connect();
    assert_eq!(["MULTI", "FLUSHALL"].map(|line| client.query(line)), ["+OK", "+QUEUED"]);
    switch(&nodes);
    for line in ["EXEC", "EVAL \"return redis.call('FLUSHALL')\" 0"] {
        let reply = client.query(line);
        assert!(reply.contains("READONLY"), "{line}: {reply}");
    }
    nodes[0].await_reply("DBSIZE", "1");
}

#[test]
fn a_key_that_migrates_during_a_switch_stays_in_the_copy() {
    simulate!();
    let nodes = shard(&[]);
    let other = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let mut client = nodes[0].connect();
    client.send_line(&format!(
        "MIGRATE 127.0.0.1 {} probe 0 60000",
        other.local_addr().expect("it is bound").port()
    ));
    let mut other = Connection::new(other.accept().expect("the key is sent").0);
    switch(&nodes);
    other.send_line("+OK");
    assert!(client.reply().starts_with('-'));
    nodes[0].await_reply("DBSIZE", "1");
}

#[test]
fn a_primary_that_came_back_empty_neither_counts_nor_flushes_what_others_have() {
    simulate!();
    let mut nodes = shard(&[]);
    nodes[1..].iter().for_each(|node| node.signal("STOP"));
    nodes[0].restart();
    for line in ["FLUSHALL", "DBSIZE", "KEYS *"] {
        assert_eq!(nodes[0].error(line), "CLUSTERDOWN The cluster is down", "{line}");
    }
}

#[test]
fn debug_changes_nothing_behind_the_back_of_replicas() {
    simulate!();
    for node in &shard(&[])[..2] {
        for line in ["DEBUG POPULATE 10", "DEBUG RELOAD"] {
            node.refuses(line, "is not replicated");
        }
    }
}

#[test]
fn a_transaction_reads_no_copy_that_has_become_too_old() {
    simulate!();
    let nodes = shard(&[]);
    let mut client = nodes[1].connect();
    assert_eq!(client.query("READONLY"), "+OK");
    eventually("the copy is read", || client.query("GET probe") == "1");
    assert_eq!(["MULTI", "GET probe"].map(|line| client.query(line)), ["+OK", "+QUEUED"]);
    [2, 0].into_iter().for_each(|node| nodes[node].signal("STOP"));
    nodes[1].ok("CONFIG SET replica-max-lag 300");
    eventually("it is too old", || nodes[1].last_reply(&["READONLY", "GET probe"]).starts_with("-MOVED"));
    assert!(client.query("EXEC").contains("MOVED"));
}

#[test]
fn wait_is_not_for_what_others_write() {
    simulate!();
    let nodes = shard(&["--cluster-writes-when-cut-off", "yes"]);
    let mut client = nodes[0].connect();
    assert_eq!(["SET a 1", "WAIT 1 0"].map(|line| client.query(line)), ["+OK", ":1"]);
    // Without a majority the replica stays in the in-sync set.
    [2, 1].into_iter().for_each(|node| nodes[node].signal("STOP"));
    nodes[0].ok("SET b 1");
    assert_eq!(client.query("WAIT 1 100"), ":1");
    client.send_line("CLIENT REPLY SKIP\r\nEVAL \"return redis.call('SET', KEYS[1], 2)\" 1 a");
    assert_eq!(client.query("WAIT 1 100"), ":0");
}

#[test]
fn the_durability_that_one_node_is_started_with_is_that_of_all() {
    simulate!();
    let options: [&[&str]; 3] = [&["--cluster-durability", "async"], &[], &[]];
    let nodes = form(options.map(|options| Server::start(SERVER, options)));
    nodes[1].await_text("CONFIG GET cluster-durability", "async");
}

#[test]
fn a_copy_at_a_limited_rate_has_what_is_written_meanwhile() {
    simulate!();
    let mut nodes = shard(&["--replica-copy-max-rate", "20kb", "--cluster-durability", "async"]);
    let append = |node: &Server, value: &str| {
        for key in 0..200 {
            wait_for(|| node.poll(&format!("APPEND {key} {value}"))).unwrap();
        }
    };
    append(&nodes[0], &(0..4_000).map(|number: u32| number.pow(2).to_string()).collect::<String>());
    nodes[1].restart();
    eventually("some keys have come", || nodes[1].poll("DBSIZE").is_ok_and(|keys| keys != "0"));
    append(&nodes[0], "more");
    assert_eq!(nodes[1].info("master_link_status"), "down", "all of them take minutes");
    nodes[0].ok("CONFIG SET replica-copy-max-rate 0");
    nodes[1].await_reply("DEBUG DIGEST", &nodes[0].run("DEBUG DIGEST"));
}
