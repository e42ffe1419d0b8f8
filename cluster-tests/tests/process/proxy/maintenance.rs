//! Maintenance notifications on the proxy and data ports. `clients/maintenance_comparison.py` tries them with real clients.

use nuthatch_harness::{Connection, Server};

use super::{next, run, run_all, start, trio, two_shards};
use crate::SERVER;

/// Subscribes as an application does, which gets every kind.
fn subscribe(mut client: Connection) -> Connection {
    run_all(&mut client, "HELLO 3");
    confirm(&mut client, "CLIENT MAINT_NOTIFICATIONS ON");
    client
}

/// Subscribes before it names its library, as redis-py does.
fn subscribe_as(mut client: Connection, library: &str, endpoint: &str) -> Connection {
    run_all(&mut client, "HELLO 3");
    confirm(&mut client, &format!("CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type {endpoint}"));
    if !library.is_empty() {
        confirm(&mut client, &format!("CLIENT SETINFO LIB-NAME {library}"));
    }
    client
}

fn confirm(client: &mut Connection, command: &str) {
    client.send_line(command);
    // The cluster's formation may still count as a failover, whose start can precede the reply.
    while next(client) != "OK" {}
}

#[track_caller]
fn assert_closed_without_moving(mut client: Connection) {
    while let Ok(push) = client.frame() {
        assert_ne!(super::flatten(&push)[0], "MOVING");
    }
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
    simulate!();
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
    simulate!();
    let nodes = trio(&[]);
    let mut quiet = subscribe(nodes[2].connect_proxy());
    confirm(&mut quiet, "CLIENT MAINT_NOTIFICATIONS OFF");
    let helped = ["redis-py", "ioredis(bullmq_v6)"]
        .map(|library| subscribe_as(nodes[2].connect_proxy(), library, "internal-ip"));
    let others = ["node-redis", "untested", ""]
        .map(|library| subscribe_as(nodes[2].connect_proxy(), library, "internal-ip"));
    let mut clients = [nodes[2].connect_proxy(), nodes[0].connect()].map(subscribe);
    clients[0].send_line("BLPOP jobs 0");
    nodes.fail_over(1);
    for client in &mut clients {
        assert_eq!(await_push(client, "FAILING_OVER"), "4 []");
    }
    // The old primary closes the connections of its data port instead.
    assert_eq!(await_push(&mut clients[0], "FAILED_OVER"), "[]");
    assert_eq!(run(&mut quiet, "RPUSH jobs job"), "1");
    while next(&mut clients[0]) != "jobs job" {}
    for mut client in helped {
        await_push(&mut client, "FAILED_OVER");
    }
    for mut client in others {
        assert_eq!(run(&mut client, "PING"), "PONG");
    }
}

#[test]
fn a_crash_is_announced_before_the_delayed_reply() {
    simulate!();
    let mut nodes = trio(&[]);
    let mut client = subscribe(nodes[2].connect_proxy());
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
    simulate!();
    let [source, target] = two_shards(&[]);
    let mut direct = subscribe(source.connect());
    let mut proxied = subscribe(target.connect_proxy());
    let libraries = ["redis-py", "node-redis", "ioredis", ""].map(|library| {
        [source.connect(), target.connect_proxy()].map(|client| subscribe_as(client, library, "internal-ip"))
    });
    source.start_migration(10..=20, &target);
    assert_eq!(await_push(&mut direct, "SMIGRATING"), "10-20");
    // The first periods may end before the slots have moved.
    let moves =
        std::iter::repeat_with(|| await_push(&mut direct, "SMIGRATED")).find(|moves| !moves.is_empty());
    assert_eq!(moves, Some(format!("{} {} 10-20", source.address(), target.address())));
    assert_eq!(await_push(&mut proxied, "MIGRATING"), "4 []");
    assert_eq!(await_push(&mut proxied, "MIGRATED"), "[]");

    for mut client in libraries.into_iter().flatten() {
        client.send_line("PING");
        for push in std::iter::repeat_with(|| next(&mut client)).take_while(|reply| reply != "PONG") {
            assert!(!push.contains("MIGRAT"), "{push}");
        }
    }
}

#[test]
fn a_draining_node_names_its_balancer_only_to_clients_that_move_safely() {
    simulate!();
    let mut node = start(&["--proxy-balancer", "cache.example:6380"]);
    let moved = [
        (subscribe(node.connect_proxy()), "2 cache.example:6380"),
        (subscribe_as(node.connect_proxy(), "redis-py(rq_v3)", "external-fqdn"), "2 cache.example:6380"),
        (subscribe_as(node.connect_proxy(), "redis-py", "none"), "2 nil"),
    ];
    let closed = ["node-redis", "ioredis", "untested", ""]
        .map(|library| subscribe_as(node.connect_proxy(), library, "internal-ip"));
    node.signal("TERM");
    for (mut client, expected) in moved {
        assert_eq!(await_push(&mut client, "MOVING"), expected);
        // The connection is closed even if its client does not move.
        assert_closed_without_moving(client);
    }
    for client in closed {
        assert_closed_without_moving(client);
    }
    node.wait();
}

#[test]
fn no_client_is_moved_without_a_balancer() {
    simulate!();
    let mut node = start(&[]);
    let clients =
        [subscribe(node.connect_proxy()), subscribe_as(node.connect_proxy(), "redis-py", "internal-ip")];
    node.signal("TERM");
    for client in clients {
        assert_closed_without_moving(client);
    }
    node.wait();
}
