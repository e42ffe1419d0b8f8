//! Maintenance notifications on the proxy and data ports. `clients/maintenance.py` tries them with real clients.

use nuthatch_harness::{Connection, Server};

use super::{next, run, run_all, start, trio, two_shards};
use crate::SERVER;

fn subscribe(mut client: Connection, endpoint: &str) -> Connection {
    run_all(&mut client, "HELLO 3");
    client.send_line(&format!("CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type {endpoint}"));
    // The cluster's formation may still count as a failover, whose start can precede the reply.
    while next(&mut client) != "OK" {}
    client
}

/// Skips to the next push with that name, and returns what follows its sequence number.
#[track_caller]
fn await_push(client: &mut Connection, name: &str) -> String {
    loop {
        let push = next(client);
        if let Some(rest) = push.strip_prefix(name).and_then(|rest| rest.strip_prefix(' ')) {
            return rest.split_once(' ').map_or("", |(_, rest)| rest).to_owned();
        }
    }
}

#[test]
fn wrong_requests_name_their_cause() {
    let server = Server::standalone(SERVER, &[]);
    let client = &mut server.connect();
    assert!(run(client, "CLIENT MAINT_NOTIFICATIONS ON").contains("RESP3"));
    run_all(client, "HELLO 3; CLIENT MAINT_NOTIFICATIONS ON; CLIENT MAINT_NOTIFICATIONS OFF");
    assert_eq!(run(client, "CLIENT MAINT_NOTIFICATIONS MAYBE"), "ERR syntax error");
    assert!(run(client, "CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type near").contains("internal-ip"));
    for address in ["cache", "cache:0", "cache:70000", ":6380", "a/b:6380"] {
        server.refuses(&format!("CONFIG SET proxy-balancer {address}"), "host:port");
    }
}

#[test]
fn a_failover_is_announced_while_a_request_waits_and_only_to_subscribers() {
    let nodes = trio(&[]);
    let mut quiet = subscribe(nodes[2].connect_proxy(), "none");
    quiet.send_line("CLIENT MAINT_NOTIFICATIONS OFF");
    while next(&mut quiet) != "OK" {}
    let mut clients = [nodes[2].connect_proxy(), nodes[0].connect()].map(|client| subscribe(client, "none"));
    clients[0].send_line("BLPOP jobs 0");
    nodes.fail_over(1);
    for client in &mut clients {
        assert_eq!(await_push(client, "FAILING_OVER"), "4 []");
    }
    // The old primary closes the connections of its data port instead.
    assert_eq!(await_push(&mut clients[0], "FAILED_OVER"), "[]");
    assert_eq!(run(&mut quiet, "RPUSH jobs job"), "1");
    while next(&mut clients[0]) != "jobs job" {}
}

#[test]
fn a_crash_is_announced_before_the_delayed_reply() {
    let mut nodes = trio(&["--cluster-failover-timeout", "2000"]);
    let mut client = subscribe(nodes[2].connect_proxy(), "none");
    // Ends any period that the cluster's formation has begun.
    nodes.fail_over(1);
    await_push(&mut client, "FAILED_OVER");
    nodes.settle();
    nodes[1].kill();
    client.send_line("INCR a");
    let mut is_announced = false;
    for push in std::iter::repeat_with(|| next(&mut client)).take_while(|reply| reply != "1") {
        is_announced |= push.starts_with("FAILING_OVER ");
    }
    assert!(is_announced);
}

#[test]
fn a_migration_names_its_slots_and_their_new_owner_on_the_data_port() {
    let [source, target] = two_shards(&[]);
    let mut direct = subscribe(source.connect(), "none");
    let mut proxied = subscribe(target.connect_proxy(), "none");
    source.start_migration(10..=20, &target);
    assert_eq!(await_push(&mut direct, "SMIGRATING"), "10-20");
    // On a slow machine, the first periods end before the slots have moved.
    let moves =
        std::iter::repeat_with(|| await_push(&mut direct, "SMIGRATED")).find(|moves| !moves.is_empty());
    assert_eq!(moves, Some(format!("{} {} 10-20", source.address(), target.address())));
    assert_eq!(await_push(&mut proxied, "MIGRATING"), "4 []");
    assert_eq!(await_push(&mut proxied, "MIGRATED"), "[]");

    // A list of moves would make a cluster client drop this subscriber's connection.
    direct.send_line("SUBSCRIBE news");
    while next(&mut direct) != "subscribe news 1" {}
    source.start_migration(30..=30, &target);
    await_push(&mut direct, "SMIGRATING");
    assert_eq!(await_push(&mut direct, "SMIGRATED"), "");
}

#[test]
fn a_draining_node_names_its_balancer_to_those_who_want_it() {
    let mut node = start(&["--proxy-balancer", "cache.example:6380"]);
    let mut clients = ["external-fqdn", "none"].map(|endpoint| subscribe(node.connect_proxy(), endpoint));
    node.signal("TERM");
    for (client, expected) in clients.iter_mut().zip(["2 cache.example:6380", "2 nil"]) {
        assert_eq!(await_push(client, "MOVING"), expected);
    }
    // The connections are closed even if their clients do not move.
    node.wait();
}

#[test]
fn node_redis_is_not_moved_without_an_address_or_with_state() {
    let [node, _other] = two_shards(&[]);
    let connect = |library: &str, endpoint: &str, setup: &str| {
        let mut client = node.connect_proxy();
        run_all(&mut client, &format!("HELLO 3; CLIENT SETINFO LIB-NAME {library}; {setup}"));
        subscribe(client, endpoint)
    };
    let moved =
        [connect("redis-py", "internal-ip", "CLIENT TRACKING ON"), connect("node-redis", "none", "PING")];
    let closed =
        [connect("node-redis", "internal-ip", "PING"), connect("node-redis", "none", "CLIENT TRACKING ON")];
    node.signal("TERM");
    for mut client in moved {
        assert_eq!(await_push(&mut client, "MOVING"), "2 nil");
    }
    for mut client in closed {
        while let Ok(push) = client.frame() {
            assert_ne!(super::flatten(&push)[0], "MOVING");
        }
    }
}
