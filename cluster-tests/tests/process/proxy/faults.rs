//! The proxy port while slots move, primaries fail and clients misbehave.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use nuthatch_cluster::forwarding::frame::Hello;
use nuthatch_harness::{Cluster, Connection, Server, Shape, eventually};
use nuthatch_proto::ids::NodeId;

use super::{await_blocked, next, run, run_all, scan, start, two_shards};
use crate::{SERVER, form};

/// Moves the slot of the key `b`.
fn move_slot(from: &Server, to: &Server) {
    from.start_migration(3300..=3300, to);
    to.await_reply("EXISTS {b}none", "0");
}

/// Runs pipelines while `events` does, and asserts that each write has run once and in order.
fn write_during(client: &mut Connection, events: impl FnOnce() + Send) {
    let keys = run(client, "SET b 0; DBSIZE").split_off("OK; ".len());
    thread::scope(|scope| {
        let events = scope.spawn(events);
        for n in (1..).step_by(3).take_while(|_| !events.is_finished()) {
            let replies = run(
                client,
                "INCR b; GET b; MULTI; INCR b; EXEC; EVAL \"return redis.call('INCR', KEYS[1])\" 1 b; DBSIZE",
            );
            assert_eq!(replies, format!("{n}; {n}; OK; QUEUED; {}; {}; {keys}", n + 1, n + 2));
        }
    });
}

#[test]
fn a_migration_shows_in_no_reply() {
    simulate!();
    let nodes = two_shards(&[]);
    let [mut client, mut worker, mut subscriber] = [(); 3].map(|()| nodes[0].connect_proxy());
    let keys: BTreeSet<_> = (0..300).flat_map(|n| [format!("{{b}}{n}"), format!("key{n}")]).collect();
    run_all(&mut client, &Vec::from_iter(keys.iter().map(|key| format!("SET {key} 1"))).join("; "));
    run_all(&mut subscriber, "SSUBSCRIBE b");
    worker.send_line("BLPOP {b}jobs 0");
    await_blocked(&nodes[0], 1);

    let mut pages = 0;
    let scanned = scan(&mut client, || {
        pages += 1;
        // The cursor is within the slot by then.
        if pages == 7 {
            move_slot(&nodes[0], &nodes[1]);
        }
    });
    assert!(pages > 7 && scanned == keys, "{pages} pages, {} keys", scanned.len());
    write_during(&mut client, || {
        [1, 0, 1, 0].into_iter().for_each(|from| move_slot(&nodes[from], &nodes[1 - from]))
    });
    assert_eq!(run(&mut client, "RPUSH {b}jobs job; SPUBLISH b hello"), "1; 1");
    assert_eq!([next(&mut worker), next(&mut subscriber)], ["{b}jobs job", "smessage b hello"]);
}

#[test]
fn a_connection_outlives_planned_and_unplanned_failovers() {
    simulate!();
    let mut nodes = form([(); 3].map(|()| start(&["--cluster-durability", "insync"])), 1, 1);
    let [mut client, mut worker, mut subscriber, mut cache] = [(); 4].map(|()| nodes[2].connect_proxy());
    run_all(&mut subscriber, "SUBSCRIBE news");
    worker.send_line("BLPOP jobs 0");
    write_during(&mut client, || {
        nodes[1].take_over();
        nodes[1].await_in_sync(&nodes[0]);
        nodes[1].stop();
    });
    nodes[1].restart();
    await_blocked(&nodes[0], 1);
    nodes[2].await_in_sync(&nodes[1]);

    assert_eq!(run(&mut client, "SET b 1; WATCH b"), "OK; OK");
    run_all(&mut cache, "HELLO 3; CLIENT TRACKING ON; GET b");
    let mut unlucky = nodes[2].connect_proxy();
    nodes[0].ok("CLIENT PAUSE 100000 WRITE");
    unlucky.send("INCR c\r\nGET b\r\n");
    nodes[0].await_text("CLIENT LIST", "cmd=incr ");
    nodes[0].kill();
    assert_eq!([next(&mut unlucky), next(&mut unlucky)], ["1", "1"]);
    assert_eq!(next(&mut cache), "invalidate nil");
    assert_eq!(run(&mut client, "MULTI; INCR b; EXEC; MGET b c"), "OK; QUEUED; nil; 1 1");
    run_all(&mut client, "RPUSH jobs job");
    assert_eq!(next(&mut worker), "jobs job");
    run_all(&mut client, "PUBLISH news after");
    assert_eq!(next(&mut subscriber), "message news after");
    eventually("the new primary counts the subscriber", || {
        run(&mut client, "PUBSUB NUMSUB news") == "news 1"
    });

    nodes[2].ok("CONFIG SET proxy-timeout 100");
    nodes[1].kill();
    for command in ["GET b", "SET b 2", "DBSIZE"] {
        assert!(run(&mut client, command).starts_with("CLUSTERDOWN The command was not run"), "{command}");
    }
    assert_eq!([nodes[2].info("proxy_uncertain"), nodes[2].info("proxy_failed")], ["0", "3"]);
}

#[test]
fn a_client_that_blocks_or_stops_reading_delays_nobody() {
    simulate!();
    let nodes = two_shards(&[]);
    let [mut client, mut stalled, mut worker] = [(); 3].map(|()| nodes[0].connect_proxy());
    client.run_words(&["SET", "a", &"x".repeat(1 << 20)]);
    let memory = || nodes.iter().map(|node| node.number("used_memory")).sum::<u64>();
    let before = memory();
    stalled.send("GET a\r\n".repeat(1000));
    assert_eq!(stalled.line(), "$1048576");
    (1..500).for_each(|n| assert_eq!(run(&mut client, "INCR d"), n.to_string()));
    assert!(memory() < before + (32 << 20));
    assert!(nodes[1].info("keyspace_hits").parse::<u32>().unwrap() < 100);

    let id = run(&mut worker, "CLIENT ID");
    worker.send("BLPOP {a}jobs 0\r\nBLPOP {a}jobs 0\r\n");
    await_blocked(&nodes[1], 1);
    assert_eq!(run(&mut client, &format!("CLIENT UNBLOCK {id}")), "1");
    assert_eq!(next(&mut worker), "nil");
    await_blocked(&nodes[1], 1);
    drop(worker);
    await_blocked(&nodes[1], 0);
}

#[test]
fn a_link_needs_the_member_key() {
    simulate!();
    let nodes = two_shards(&[]);
    let id = |node: &Server| node.id().parse::<NodeId>().unwrap().0.to_vec().into();
    let credentials = Some(Default::default());
    let hello = Hello { from: id(&nodes[1]), to: id(&nodes[0]), credentials, ..Hello::default() };
    let mut bytes = b"NUTHATCH PROXY1\r\n"[..].into();
    nuthatch_proto::framing::encode(hello, &mut bytes);
    let mut link = Connection::connect(
        (nodes[0].address().ip(), nodes[0].port + 10_000).into(),
        Duration::from_secs(30),
    )
    .unwrap();
    link.send(bytes);
    link.expect_closed();
}

#[test]
fn a_node_without_a_cluster_sends_its_clients_away() {
    simulate!();
    let node = start(&["--proxy-timeout", "100"]);
    let mut client = node.connect_proxy();
    assert!(run(&mut client, "GET a").starts_with("CLUSTERDOWN"));
    client.expect_closed();
}

#[test]
fn a_removed_node_of_the_single_layout_sends_clients_of_several_slots_away() {
    simulate!();
    let nodes = Cluster::start(SERVER, Shape::Single(2), &[]);
    let mut client = nodes[1].connect_proxy();
    crate::subcommands::succeed(&format!("remove {} {}", nodes[0].address(), nodes[1].address()));
    eventually("the node is blank", || nodes[1].signature().len() == 1);
    let reply = client.say("RENAME a b");
    assert!(reply.starts_with("-CLUSTERDOWN"), "{reply}");
    client.expect_closed();
}

#[test]
fn a_removed_node_keeps_no_client_that_only_listens() {
    simulate!();
    let nodes = Cluster::start(SERVER, Shape::Single(2), &[]);
    let listen = |commands| {
        let mut client = nodes[1].connect_proxy();
        run_all(&mut client, commands);
        client
    };
    let listeners = ["SUBSCRIBE news", "MONITOR"].map(listen);
    crate::subcommands::succeed(&format!("remove {} {}", nodes[0].address(), nodes[1].address()));
    eventually("the node is blank", || nodes[1].signature().len() == 1);
    eventually("they are disconnected", || {
        let clients = nodes[1].run("CLIENT LIST");
        !clients.contains("cmd=subscribe") && !clients.contains("cmd=monitor")
    });
    drop(listeners);
    nodes[1].ok("CONFIG SET proxy-timeout 1");
    listen("SUBSCRIBE news").expect_closed();
}
