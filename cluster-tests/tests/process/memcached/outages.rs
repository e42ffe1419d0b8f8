//! An unavailable cache gives misses, and resets the connection of a silent delete that it cannot run.

use std::io::{ErrorKind, Read};

use nuthatch_harness::{Connection, Kind, eventually};

use super::{cluster, connect, set, sidecar, start};

/// A read that waited for `proxy-timeout` would exceed the client's timeout.
const LONG_TIMEOUTS: &str = "--proxy-timeout 600000 --cluster-node-timeout 600000";

#[track_caller]
fn assert_reset(client: &mut Connection) {
    assert_eq!(client.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
}

#[test]
fn a_hung_primary_gives_misses_and_keeps_a_write_waiting() {
    simulate!();
    let nodes = cluster(1, 0, LONG_TIMEOUTS);
    let entry = sidecar(&nodes[0], LONG_TIMEOUTS);
    let [mut reader, mut writer] = [(); 2].map(|()| connect(&entry));
    assert_eq!([set(&mut reader, "k", "1"), set(&mut writer, "k", "1")], ["STORED"; 2]);
    nodes[0].signal("STOP");
    writer.send_line("incr k 1");
    reader.talk(&[("get k", "END"), ("mg k", "EN")]);
    connect(&entry).talk(&[("get k", "END")]);
    nodes[0].signal("CONT");
    assert_eq!(writer.line(), "2");
    eventually("the item is back", || reader.say("mg k") == "HD");
}

#[test]
fn a_sidecar_gives_misses_until_it_has_joined() {
    simulate!();
    let mut nodes = cluster(1, 0, "--preset cache");
    nodes[0].kill();
    let entry = start(Kind::Node, &format!("--proxy-only yes --join {} {LONG_TIMEOUTS}", nodes[0].address()));
    let client = &mut connect(&entry);
    client.talk(&[("get a b", "END"), ("set a 0 0 1 noreply\r\nx\r\nmg a", "EN")]);
    assert!(set(client, "a", &"x".repeat(500_000)).starts_with("SERVER_ERROR LOADING"));
    let get = [&[0x80, 0, 0, 1][..], &[0; 7], &[1], &[0; 12], b"a"].concat();
    connect(&entry).check(get, [0x81, 0, 0, 0, 0, 0, 0, 1]);
    let worker = &mut connect(&entry);
    worker.send_line("delete a noreply");
    assert_reset(worker);
    // Until the node knows its users, it cannot tell a login from an item.
    assert!(set(&mut connect(&entry), "auth", "app secret").starts_with("SERVER_ERROR LOADING"));

    nodes[0].restart();
    eventually("the same connection is served", || set(client, "a", "x") == "STORED");
}

#[test]
fn a_silent_delete_that_times_out_resets_its_connection() {
    simulate!();
    let mut nodes = cluster(1, 0, "");
    let entry = sidecar(&nodes[0], "--proxy-timeout 200");
    nodes[0].kill();
    let worker = &mut connect(&entry);
    worker.send_line("delete a noreply");
    assert_reset(worker);
}

#[test]
fn a_stopping_node_resets_the_connections_of_silent_writers() {
    simulate!();
    let nodes = cluster(1, 0, "");
    for server in [&start(Kind::Standalone, ""), &sidecar(&nodes[0], ""), &nodes[0]] {
        let worker = &mut connect(server);
        worker.talk(&[("delete a noreply\r\nmn", "MN")]);
        server.signal("TERM");
        assert_reset(worker);
    }
}
