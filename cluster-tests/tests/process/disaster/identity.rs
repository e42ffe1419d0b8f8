//! Metadata files that were copied, lost or restored, and the memory that metadata takes.

use std::fs;

use nuthatch_harness::{Kind, Server, eventually};

use crate::subcommands::{nuthatch, succeed};
use crate::{ELECTION, SERVER, await_everywhere, blank, join, shard};

const FILE: &str = "metadata.redb";

/// The metadata file as a disk image of the running node would have it.
fn image_of(node: &Server) -> Vec<u8> {
    node.signal("STOP");
    let image = fs::read(node.dir().join(FILE)).expect("the file exists");
    node.signal("CONT");
    image
}

fn start_from(image: &[u8], options: &[&str]) -> Server {
    let mut copy = Server::stopped(Kind::Node, SERVER, options);
    fs::write(copy.dir().join(FILE), image).expect("the directory is writable");
    copy.spawn().expect("the binary runs");
    copy
}

#[track_caller]
fn assert_refused(mut copy: Server) {
    eventually("the copy exits", || copy.has_ended());
    assert!(copy.log().contains("duplicate node ID"));
}

#[test]
fn a_copy_of_any_running_member_exits() {
    simulate!();
    // The leader and primary, a replica, another voter and a node without a vote.
    let nodes: [Server; 4] = shard(&[]);
    nodes[0].ok("SET key value");
    for node in &nodes {
        assert_refused(start_from(&image_of(node), &[]));
    }
    let (port, bus) = (nodes[0].port.to_string(), (nodes[0].port + 10_000).to_string());
    let same_address = ["--cluster-announce-port", &port, "--cluster-announce-bus-port", &bus];
    assert_refused(start_from(&image_of(&nodes[0]), &same_address));
    eventually("the key is served", || nodes.iter().any(|node| node.answers("GET key", "value")));
}

#[test]
fn a_copy_from_before_a_join_or_a_move_exits() {
    simulate!();
    let nodes = blank::<2>(&[]);
    let images = nodes.each_ref().map(image_of);
    let mut nodes = join(nodes);
    nodes[0].ok("SET key value");
    for image in images {
        assert_refused(start_from(&image, &["--join", &nodes[0].address().to_string()]));
    }
    let unmoved = image_of(&nodes[1]);
    nodes[1].move_to_another_port();
    nodes[1].restart();
    await_everywhere(&nodes, "cluster_state", "ok");
    assert_refused(start_from(&unmoved, &[]));
    // The only voter's copy elects itself.
    assert_refused(start_from(&image_of(&nodes[0]), &[]));
    assert_eq!(nodes[0].run("GET key"), "value");
}

#[test]
fn a_paused_node_with_the_last_copy_keeps_its_place_until_the_node_timeout() {
    simulate!();
    let nodes = join(blank::<3>(&["--cluster-node-timeout", "120000"]));
    nodes[0].ok("SET key value");
    let image = image_of(&nodes[0]);
    nodes[0].signal("STOP");
    let copy = start_from(&image, &[]);
    eventually("the copy is kept waiting", || copy.log().contains("Cannot register"));
    nodes[0].signal("CONT");
    assert_refused(copy);
    await_everywhere(&nodes, "cluster_state", "ok");
    assert_eq!(nodes[0].run("GET key"), "value");

    nodes.iter().for_each(|node| node.ok("CONFIG SET cluster-node-timeout 1000"));
    let image = image_of(&nodes[0]);
    nodes[0].signal("STOP");
    let moved = start_from(&image, &[]);
    eventually("the new process takes over", || moved.log().contains("Shard is offline"));
    let [original, _others @ ..] = nodes;
    original.signal("CONT");
    assert_refused(original);
}

#[test]
fn blank_seeds_wait_for_the_old_cluster_and_rejoin_it_after_a_recovery() {
    simulate!();
    let mut nodes = [(); 3].map(|()| Server::stopped(Kind::Node, SERVER, &[]));
    let seeds = format!("{},{}", nodes[0].address(), nodes[1].address());
    for node in &mut nodes {
        // With a password, blank nodes refuse the members' calls.
        node.set_options(&["--join", &seeds, "--requirepass", "secret"]);
        node.restart();
    }
    let shows = |node: &Server, field: &str| {
        let mut connection = node.connect();
        connection.run("AUTH secret");
        connection.call(&["CLUSTER", "INFO"]).unwrap().as_text().unwrap().contains(field)
    };
    eventually("three nodes vote", || nodes.iter().all(|node| shows(node, "cluster_metadata_voters:3")));
    let [seeds @ .., survivor] = &mut nodes;
    seeds.iter_mut().for_each(Server::kill);
    for seed in &mut *seeds {
        fs::remove_file(seed.dir().join(FILE)).unwrap();
        seed.restart();
    }
    eventually("the seeds say why they wait", || {
        seeds.iter().all(|seed| seed.log().contains("Not founding"))
    });
    eventually("the survivor has no majority", || survivor.log().contains("has no majority"));
    assert!(seeds.iter().all(|seed| shows(seed, "cluster_known_nodes:1")));
    assert!(seeds.iter().all(|seed| !seed.log().contains("Refusing a peer")), "the password is right");

    succeed(&format!("recover {} --yes -a secret", survivor.address()));
    eventually("they are one cluster", || nodes.iter().all(|node| shows(node, "cluster_known_nodes:3")));
}

/// Makes the first three nodes lose the deletion of a user and `more` later entries. The first is left stopped.
fn lose_changes(nodes: &mut [Server], more: usize) {
    let has_user = |node: &Server| node.run("ACL USERS").contains("leaver");
    nodes[0].ok("ACL SETUSER leaver on +@all");
    eventually("all nodes have the user", || nodes.iter().all(has_user));
    let image = image_of(&nodes[1]);
    nodes[2].kill();
    assert_eq!(nodes[0].run("ACL DELUSER leaver"), "1");
    (0..more).for_each(|_| nodes[0].ok("CONFIG SET cluster-min-insync 1"));
    eventually("non-voters have the deletion", || !nodes[3..].iter().any(has_user));
    nodes[..2].iter_mut().for_each(Server::kill);
    fs::write(nodes[1].dir().join(FILE), image).expect("the directory is writable");
    nodes[1..3].iter_mut().for_each(Server::restart);
    nodes[1].run_after(&[ELECTION[0], "has not registered"], "CONFIG SET cluster-min-insync 1");
}

fn assert_rollback_is_reported(nodes: &[Server]) {
    let doctor_reports = || nuthatch(&format!("doctor {}", nodes[1].address())).1.contains("rolled back");
    eventually("all nodes report it", || {
        nodes
            .iter()
            .all(|node| node.info("metadata_rolled_back") == "1" && node.log().contains("rolled back"))
    });
    assert!(doctor_reports());
    nodes[0].ok("CLUSTER RECOVER DISMISS");
    eventually("the report is gone", || !doctor_reports());
    assert!(nodes.iter().all(|node| node.run("ACL DRYRUN leaver PING") == "OK"), "all nodes agree again");
}

#[test]
fn a_voter_reports_changes_that_the_group_has_lost_and_catches_up() {
    simulate!();
    let mut nodes = join(blank::<3>(&["--cluster-restart-empty", "yes"]));
    lose_changes(&mut nodes, 20);
    nodes[0].restart();
    assert_rollback_is_reported(&nodes);
    await_everywhere(&nodes, "cluster_state", "ok");
}

#[test]
fn a_node_without_a_vote_reports_them_too() {
    simulate!();
    let mut nodes = Vec::from(join(blank::<3>(&[])));
    nodes.push(Server::start(SERVER, &[]));
    nodes[3].meet(&nodes[0]);
    lose_changes(&mut nodes, 20);
    assert_rollback_is_reported(&nodes[1..]);
}

#[test]
fn replaced_libraries_do_not_count_towards_maxmemory() {
    simulate!();
    let nodes = join(blank::<4>(&[]));
    let load = |build: u32| {
        let padding = "x".repeat(100_000);
        let code = format!(
            "#!lua name=app\n-- {padding}\nredis.register_function('f', function() return {build} end)"
        );
        assert_eq!(
            nodes[0].try_command(&["FUNCTION", "LOAD", "REPLACE", &code]).unwrap().as_text(),
            Some("app")
        );
    };
    let counted = |node: &Server| {
        let [used, exempt] = ["used_memory", "mem_not_counted_for_evict"]
            .map(|field| node.info(field).parse::<i64>().unwrap());
        used - exempt
    };
    load(0);
    let before = nodes.each_ref().map(counted);
    (1..60).for_each(load);
    for (node, before) in nodes.iter().zip(before) {
        eventually("the old code is freed or exempt", || counted(node) - before < 2_000_000);
    }
}
