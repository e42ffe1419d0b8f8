//! An orderly restart keeps the data, and no start serves an empty store in place of files.

use std::thread::sleep;
use std::time::Duration;

use nuthatch_harness::{Cluster, Kind, Server, Shape, eventually};

use crate::SERVER;
use crate::proxy::run;

#[track_caller]
fn refuses_to_start(server: &mut Server, reason: &str) {
    assert!(server.try_restart().is_err());
    assert!(server.log().contains(reason), "{}", server.log());
}

#[test]
fn a_server_saves_unless_it_is_told_not_to() {
    simulate!();
    for (options, save, kept) in [
        (&[][..], "3600 1 300 100 60 10000", "1"),
        (&["--save", "900 1"], "900 1", "1"),
        (&["--save", ""], "", "0"),
        (&["--preset", "cache"], "", "0"),
    ] {
        let mut server = Server::standalone(SERVER, options);
        assert_eq!(run(&mut server.connect(), "CONFIG GET save"), format!("save {save}"));
        server.ok("SET k v");
        server.stop();
        server.restart();
        assert_eq!(server.run("DBSIZE"), kept, "{options:?}");
    }
}

#[test]
fn a_cluster_returns_with_its_keys_after_all_nodes_were_stopped() {
    simulate!();
    let mut nodes: [Server; 4] =
        Cluster::start(SERVER, Shape::Sharded { shards: 2, replicas: 2 }, &[]).into_array();
    nodes[0].ok("SET b 1");
    nodes[1].ok("SET a 2");
    nodes.iter().for_each(|node| node.signal("TERM"));
    nodes.iter_mut().for_each(Server::wait);
    nodes.iter_mut().for_each(Server::restart);
    for (key, value) in [("b", "1"), ("a", "2")] {
        eventually("the key is served", || {
            nodes.iter().any(|node| node.answers(&format!("GET {key}"), value))
        });
    }
}

#[test]
fn a_cluster_node_does_not_start_on_the_keys_of_a_standalone_server() {
    simulate!();
    for persistence in [&[][..], &["--appendonly", "yes", "--save", ""]] {
        let mut server = Server::standalone(SERVER, persistence);
        server.ok("SET account 100");
        server.stop();
        server.add_options(&["--cluster-enabled", "yes", "--cluster-layout", "single"]);
        refuses_to_start(&mut server, "belong to no shard");
        server.set_options(persistence);
        server.restart();
        assert_eq!(server.run("GET account"), "100");
    }
}

#[test]
fn a_node_without_a_shard_starts_again_on_its_own_snapshot() {
    simulate!();
    let mut node = Server::start(SERVER, &[]);
    node.stop();
    node.restart();
    assert_eq!(node.run("PING"), "PONG");
}

#[test]
fn a_server_does_not_start_empty_beside_its_append_log() {
    simulate!();
    let mut server = Server::standalone(SERVER, &["--appendonly", "yes"]);
    server.ok("SET k v");
    server.kill();
    server.set_options(&[]);
    refuses_to_start(&mut server, "appendonly is off");
}

#[test]
fn a_consumer_keeps_its_inactive_time() {
    simulate!();
    let mut server = Server::standalone(SERVER, &[]);
    let poll = "XREADGROUP GROUP g worker STREAMS s >";
    server.run_all(&["XGROUP CREATE s g $ MKSTREAM", "XADD s * job 1", poll]);
    sleep(Duration::from_secs(3));
    server.run(poll);
    server.stop();
    server.restart();
    let info = run(&mut server.connect(), "XINFO CONSUMERS s g");
    let time = |name| {
        info.split_whitespace().skip_while(|word| *word != name).nth(1).unwrap().parse::<u64>().unwrap()
    };
    assert!(time("inactive") - time("idle") >= 3000, "{info}");
}

#[test]
fn a_signal_with_safe_leaves_a_primary_running() {
    simulate!();
    let mut node = Server::stopped(Kind::Node, SERVER, &["--shutdown-on-sigterm", "safe"]);
    node.restart();
    node.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    node.await_reply("SET k v", "OK");
    node.signal("TERM");
    eventually("the signal is refused", || node.log().contains("Not shutting down"));
    assert_eq!(node.run("GET k"), "v");
}
