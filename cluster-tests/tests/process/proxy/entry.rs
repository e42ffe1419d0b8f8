//! Proxy-only nodes: how they come and go, and that the cluster does not count on them.

use nuthatch_harness::{Cluster, Connection, Kind, Server, Shape, eventually};

use super::{next, run, run_all, start, two_shards};
use crate::SERVER;

const ONE_SHARD: Shape = Shape::Sharded { shards: 1, replicas: 2 };

pub(super) fn sidecar(seeds: &[Server], options: &[&str]) -> Server {
    let node = Server::proxy_only(SERVER, seeds, &[&["--proxy-timeout", "50000"], options].concat());
    node.await_ready();
    node
}

pub(super) fn lone_primary(options: &[&str]) -> [Server; 1] {
    let node = start(options);
    node.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    [node]
}

pub(super) fn listed(member: &Server) -> usize {
    let info = member.run("CLUSTER INFO");
    let count = info.lines().find_map(|line| line.strip_prefix("cluster_proxy_only_nodes:"));
    count.map_or(0, |count| count.parse().expect("a number"))
}

#[track_caller]
fn await_join_error(node: &Server, part: &str) {
    eventually(part, || node.find_info("cluster_join_error").is_some_and(|error| error.contains(part)));
    assert_eq!(node.info("node_readiness"), "joining");
}

pub(super) fn subscribe(node: &Server) -> Connection {
    let mut subscriber = node.connect_proxy();
    run_all(&mut subscriber, "SUBSCRIBE news");
    subscriber
}

#[test]
fn it_serves_as_any_proxy_port_and_is_hidden_from_cluster_clients() {
    simulate!();
    let nodes = two_shards(&[]);
    let other = &mut nodes[1].connect_proxy();
    run_all(other, "CONFIG SET timeout 900 appendonly yes; ACL SETUSER app on >pw ~a +get");
    let script = run(other, "SCRIPT LOAD \"return 7\"");
    let entry = sidecar(&nodes, &[]);
    let client = &mut entry.connect_proxy();
    assert_eq!(run(client, &format!("SET a 1; SET b 2; DBSIZE; EVALSHA {script} 0")), "OK; OK; 2; 7");
    assert!(run(&mut entry.connect_proxy(), "AUTH app pw; GET a; GET b").starts_with("OK; 1; NOPERM"));
    assert!(entry.run("CONFIG GET timeout").contains("900"));
    run_all(client, "CLIENT SETNAME beside; CONFIG SET timeout 800");
    assert!(nodes[0].run("CONFIG GET timeout").contains("800"));
    eventually("other ports list its client", || run(other, "CLIENT LIST").contains("name=beside"));
    let mut subscribers = [&entry, &nodes[0]].map(subscribe);
    for publisher in [client, other] {
        assert_eq!(run(publisher, "PUBLISH news 1"), "2");
        subscribers.iter_mut().for_each(|subscriber| assert_eq!(next(subscriber), "message news 1"));
    }

    let id = entry.id();
    assert_eq!(listed(&nodes[0]), 1);
    assert_eq!(nodes[0].cluster_info("cluster_known_nodes"), "2");
    assert_eq!(nodes[0].cluster_info("cluster_metadata_voters"), "1");
    for view in ["NODES", "SHARDS", "SLOTS"] {
        assert!(!nodes[0].run(&format!("CLUSTER {view}")).contains(&id), "{view}");
    }
    eventually("the other member is a Sentinel", || {
        let sentinels = run(&mut nodes[0].connect_sentinel(), "SENTINEL SENTINELS mymaster");
        assert!(!sentinels.contains(&id), "{sentinels}");
        sentinels.contains(&nodes[1].id())
    });
    nodes[0].refuses(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 0 NODE {id}"), "Unknown node");
    entry.refuses(&format!("CLUSTER REPLICATE {}", nodes[0].id()), "proxy-only");
    entry.refuses("CLUSTER RESET", "proxy-only");
    entry.refuses("GET a", "MOVED");
    assert_eq!(std::fs::read_dir(entry.dir()).expect("a directory").count(), 1, "only its log");
}

#[test]
fn its_connections_outlive_the_primary() {
    simulate!();
    for shape in [Shape::Single(3), ONE_SHARD] {
        let mut nodes = Cluster::start(SERVER, shape, &["--cluster-durability", "insync"]);
        let entry = sidecar(&nodes, &[]);
        let client = &mut entry.connect_proxy();
        let subscriber = &mut subscribe(&entry);
        assert_eq!(run(client, "INCR n"), "1");
        nodes.settle();
        let primary = nodes.owner(0);
        nodes[primary].kill();
        assert_eq!(run(client, "GET n"), "1");
        run_all(client, "PUBLISH news 1");
        assert_eq!(next(subscriber), "message news 1");
        assert_eq!(run(client, "INCR n"), "2");
    }
}

#[test]
fn a_new_primary_waits_for_its_subscribers_after_a_failure() {
    simulate!();
    // The entry node's pause must stay under 5 s, after which its subscribers are disconnected.
    let options =
        ["--cluster-failover-timeout", "2000", "--cluster-node-timeout", "60000", "--proxy-timeout", "50000"];
    let mut nodes = Cluster::start(SERVER, Shape::Single(3), &options);
    eventually("the timeout is agreed", || {
        nodes[0].run("CONFIG GET cluster-failover-timeout").contains("2000")
    });
    let entry = sidecar(&nodes, &[]);
    let subscriber = &mut subscribe(&entry);
    entry.signal("STOP");
    let primary = nodes.owner(0);
    nodes[primary].kill();
    let publisher = &mut nodes[nodes.owner(0)].connect_proxy();
    publisher.send_line("PUBLISH news 1");
    // Time for the message to get lost, if the primary did not wait.
    std::thread::sleep(std::time::Duration::from_millis(300));
    entry.signal("CONT");
    assert_eq!(next(publisher), "1");
    assert_eq!(next(subscriber), "message news 1");
}

#[test]
fn it_leaves_restarts_and_is_forgotten_without_an_operator() {
    simulate!();
    let nodes = lone_primary(&["--cluster-node-timeout", "600000"]);
    let member = &nodes[0];
    let mut entry = sidecar(&nodes, &[]);
    entry.restart();
    entry.await_ready();
    assert_eq!(listed(member), 1, "it replaces its predecessor");
    let client = &mut entry.connect_proxy();
    assert_eq!(run(client, "INCR n"), "1");
    entry.signal("TERM");
    client.expect_closed();
    entry.wait();
    assert_eq!(listed(member), 0);

    entry.restart();
    entry.await_ready();
    entry.kill();
    assert_eq!(run(&mut member.connect_proxy(), "CONFIG SET timeout 9; PUBLISH news 1"), "OK; 0");
    assert_eq!(listed(member), 1);
    assert_eq!(member.cluster_info("cluster_state"), "ok");
    member.ok("CONFIG SET cluster-node-timeout 1000");
    eventually("it is forgotten", || listed(member) == 0);
}

#[test]
fn after_a_long_pause_it_rejoins_and_disconnects_only_subscribers() {
    simulate!();
    let nodes = lone_primary(&[]);
    let member = &nodes[0];
    let entry = sidecar(&nodes, &[]);
    let [mut client, mut later_subscriber] = [(); 2].map(|()| entry.connect_proxy());
    let mut subscriber = subscribe(&entry);
    run_all(&mut client, "INCR n");
    run_all(&mut later_subscriber, "INCR n");
    entry.signal("STOP");
    run_all(&mut member.connect_proxy(), "CONFIG SET timeout 900");
    member.ok("CONFIG SET cluster-node-timeout 1000");
    eventually("it is forgotten", || listed(member) == 0);
    member.ok("CONFIG SET cluster-node-timeout 15000");
    entry.signal("CONT");
    subscriber.expect_closed();
    entry.await_ready();
    assert_eq!(run(&mut client, "GET n"), "2");
    assert!(entry.run("CONFIG GET timeout").contains("900"));
    run_all(&mut later_subscriber, "SUBSCRIBE news");
    member.run("PUBLISH news 1");
    assert_eq!(next(&mut later_subscriber), "message news 1");
}

#[test]
fn it_waits_for_a_cluster_and_never_founds_one() {
    simulate!();
    let mut seeds = [Server::stopped(Kind::Node, SERVER, &[])];
    let entry = Server::proxy_only(SERVER, &seeds, &["--cluster-layout", "single", "--proxy-timeout", "100"]);
    await_join_error(&entry, "connection refused");
    assert!(run(&mut entry.connect_proxy(), "SET a 1").starts_with("LOADING"));
    entry.refuses("CLUSTER ADDSLOTSRANGE 0 16383", "proxy-only");
    let seed = &mut seeds[0];
    seed.restart();
    await_join_error(&entry, "has not formed");

    // Clients that came early must not escape a password that only the cluster knows.
    let secret = "CONFIG SET cluster-secret a-secret-of-the-test";
    entry.run_all(&[secret, "CONFIG SET proxy-timeout 50000"]);
    let mut operator = entry.connect();
    run_all(&mut operator, "PING");
    let client = &mut entry.connect_proxy();
    client.send_line("SET a 1");
    run_all(
        &mut seed.connect(),
        &format!("ACL SETUSER default >pw; CLUSTER ADDSLOTSRANGE 0 16383; {secret}"),
    );
    assert!(next(client).starts_with("NOAUTH"));
    assert_eq!(run(client, "AUTH pw; SET a 1"), "OK; OK");
    operator.expect_closed();
}

#[test]
fn a_wrong_configuration_is_named() {
    simulate!();
    let secret = "--cluster-secret a-secret-of-the-test";
    let nodes = lone_primary(&Vec::from_iter(secret.split(' ').chain(["--cluster-databases", "4"])));
    for (options, error) in [
        ("--databases 4".to_owned(), "cluster-secret is missing"),
        (format!("{secret} --databases 2"), "has 4 databases"),
        (
            format!("{secret} --cluster-announce-bus-port {}", nodes[0].port + 10_000),
            "cannot reach this node",
        ),
    ] {
        await_join_error(&Server::proxy_only(SERVER, &nodes, &Vec::from_iter(options.split(' '))), error);
    }
    assert_eq!(listed(&nodes[0]), 0);
    let error = Server::stopped(Kind::Standalone, SERVER, &["--proxy-only", "yes"]).try_restart();
    assert!(error.expect_err("it has no seeds").to_string().contains("requires join"));
}

#[test]
fn it_follows_a_forced_recovery() {
    simulate!();
    let mut nodes = Cluster::start(SERVER, ONE_SHARD, &["--cluster-durability", "insync"]);
    let entry = sidecar(&nodes[..1], &[]);
    let client = &mut entry.connect_proxy();
    run_all(client, "SET a 1");
    nodes.settle();
    nodes[..2].iter_mut().for_each(Server::kill);
    eventually("the majority is missed", || nodes[2].run("CLUSTER INFO").contains("majority:missing"));
    let plan = run(&mut nodes[2].connect(), "CLUSTER RECOVER PLAN");
    assert!(!plan.contains(&entry.id()), "{plan}");
    nodes[2].ok(&format!("CLUSTER RECOVER APPLY {}", plan.split(' ').next().expect("an ID")));
    assert_eq!(run(client, "GET a"), "1");
}

#[test]
fn it_follows_a_cluster_whose_only_voter_is_replaced() {
    simulate!();
    let nodes = Cluster::start(SERVER, Shape::Sharded { shards: 1, replicas: 1 }, &[]);
    let entry = sidecar(&nodes[..1], &[]);
    nodes.fail_over(1);
    nodes[0].ok("CLUSTER RESET");
    nodes[1].ok("ACL SETUSER later");
    eventually("it hears of later changes", || entry.run("ACL USERS").contains("later"));
    assert_eq!(run(&mut entry.connect_proxy(), "INCR n"), "1");
}

#[test]
fn it_lets_a_lost_cluster_be_founded_again_and_joins_that() {
    simulate!();
    let mut nodes = Cluster::start(SERVER, Shape::Single(2), &[]);
    let entry = sidecar(&nodes, &[]);
    let client = &mut entry.connect_proxy();
    run_all(client, "SELECT 3; SET a 1");
    nodes.iter_mut().for_each(Server::kill);
    std::fs::remove_file(nodes[0].dir().join("metadata.redb")).expect("it exists");
    nodes[0].restart();
    assert_eq!(run(client, "GET a"), "nil");
}
