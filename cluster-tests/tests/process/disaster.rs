//! A lost majority, changed addresses and a metadata file from a backup.

use nuthatch_harness::{Server, eventually};

use crate::subcommands::nuthatch;
use crate::{await_everywhere, blank, join, shard};

mod identity;

/// Runs `nuthatch recover` without input, and returns its output.
fn recover(node: &Server, flags: &str) -> Result<String, String> {
    let (status, text) = nuthatch(&format!("recover {} {flags}", node.address()));
    if status == 0 { Ok(text) } else { Err(text) }
}

fn await_no_majority(node: &Server) {
    eventually("the log names the remedy", || node.log().contains("nuthatch recover"));
    assert_eq!(node.cluster_info("cluster_state"), "fail");
}

#[test]
fn survivors_keep_their_data_and_former_members_stay_out() {
    simulate!();
    let [mut primary, replica, mut voter, watcher] = shard(&[]);
    assert_eq!(primary.converse(&["SET key value", "WAIT 1 0"]), ["+OK", ":1"]);
    assert!(recover(&watcher, "--yes").unwrap_err().contains("Nothing to recover"));

    voter.kill();
    primary.signal("STOP");
    [&replica, &watcher].into_iter().for_each(await_no_majority);
    replica.refuses(&format!("CLUSTER FORGET {}", "0".repeat(40)), "1 of 3 voters");
    let unconfirmed = recover(&watcher, "").unwrap_err();
    for expected in [&format!("promote the in-sync replica {}", replica.address()), "split brain", "--yes"] {
        assert!(unconfirmed.contains(expected), "{unconfirmed}");
    }
    watcher.refuses("CLUSTER RECOVER APPLY 0", "no longer matches");
    assert_eq!(watcher.cluster_info("cluster_known_nodes"), "4");

    recover(&watcher, "--yes").unwrap();
    replica.await_reply("GET key", "value");

    primary.signal("CONT");
    voter.spawn().unwrap();
    for former in [&mut primary, &mut voter] {
        assert!(!former.process().wait().success());
        assert!(former.log().contains("was removed from its cluster"));
    }
    watcher.replicate(&replica);
    assert_eq!(replica.converse(&["SET key newer", "WAIT 1 0"]), ["+OK", ":1"]);
    drop((replica, watcher));
    assert!(voter.try_restart().is_err(), "the exclusion is on disk");
}

#[test]
fn backup_and_restore_name_a_missing_majority() {
    simulate!();
    let [mut primary, mut voter, survivor] = join(blank(&[]));
    let run = |tool: &str, directory: &str| {
        nuthatch(&format!(
            "{tool} --timeout 2 {} {}/{directory}",
            survivor.address(),
            survivor.dir().display()
        ))
    };
    assert_eq!(run("backup", "first").0, 0);
    primary.kill();
    voter.kill();
    await_no_majority(&survivor);
    for (status, error) in [run("backup", "second"), run("restore", "first")] {
        assert!(status != 0 && error.contains("has no majority"), "{error}");
    }
}

#[test]
fn a_surviving_primary_takes_writes_again() {
    simulate!();
    let [primary, mut replica, mut voter] = shard(&[]);
    primary.ok("SET key value");
    voter.kill();
    replica.kill();
    await_no_majority(&primary);
    recover(&primary, "--yes").unwrap();
    primary.await_reply("SET other value", "OK");
    assert_eq!(primary.run("GET key"), "value");
}

#[test]
fn a_survivor_that_restarted_brings_its_shard_back_from_disk() {
    simulate!();
    let mut nodes: [Server; 3] = shard(&["--appendonly", "yes", "--appendfsync", "always"]);
    nodes[0].run_all(&["SET key value", "WAITAOF 1 1 0"]);
    let [primary, replica, voter] = &mut nodes;
    voter.kill();
    primary.kill();
    await_no_majority(replica);
    replica.restart();
    let output = recover(replica, "--yes").unwrap();
    assert!(output.contains("restart from the disk"), "{output}");
    replica.await_reply("GET key", "value");

    replica.restart();
    replica.await_reply("GET key", "value");
}

#[test]
fn a_chain_of_meets_heals_a_cluster_whose_addresses_all_changed() {
    simulate!();
    let mut nodes = join(blank::<6>(&["--cluster-restart-empty", "yes"]));
    await_everywhere(&nodes, "cluster_metadata_voters", "5");
    nodes.iter_mut().for_each(Server::kill);
    for node in &mut nodes {
        node.move_to_another_port();
        node.restart();
    }
    nodes.windows(2).for_each(|pair| pair[0].meet(&pair[1]));
    await_everywhere(&nodes, "cluster_state", "ok");
    await_addresses(&nodes);
}

/// Stops three voters and a watcher, and heals only the voters, at new addresses.
fn leave_a_watcher_behind() -> [Server; 4] {
    let mut nodes = shard(&["--cluster-restart-empty", "yes"]);
    nodes.iter_mut().for_each(Server::kill);
    let voters = &mut nodes[..3];
    for voter in voters.iter_mut() {
        voter.move_to_another_port();
        voter.restart();
    }
    voters[1..].iter().for_each(|voter| voters[0].meet(voter));
    await_everywhere(voters, "cluster_state", "ok");
    await_addresses(voters);
    nodes
}

fn await_addresses(nodes: &[Server]) {
    eventually("all nodes know all addresses", || {
        let mut views = nodes.iter().map(|node| node.run("CLUSTER NODES"));
        views.all(|view| nodes.iter().all(|node| view.contains(&node.address().to_string())))
    });
}

#[test]
fn a_meet_after_the_majority_has_healed_brings_back_a_moved_watcher() {
    simulate!();
    let mut nodes = leave_a_watcher_behind();
    nodes[3].move_to_another_port();
    nodes[3].restart();
    nodes[2].meet(&nodes[3]);
    await_addresses(&nodes);
    await_everywhere(&nodes, "cluster_state", "ok");
}

#[test]
fn a_watcher_that_was_down_while_all_voters_moved_finds_them() {
    simulate!();
    let mut nodes = leave_a_watcher_behind();
    nodes[3].restart();
    await_addresses(&nodes);
    await_everywhere(&nodes, "cluster_state", "ok");
}

#[test]
fn announced_host_names_heal_it_without_an_operator() {
    simulate!();
    let named = ["--cluster-restart-empty", "yes", "--cluster-announce-hostname", "localhost"];
    let elsewhere =
        [&named[..], &["--bind", "127.0.0.1", "127.0.0.2", "--cluster-announce-ip", "127.0.0.2"]].concat();
    let mut nodes = join(blank::<3>(&elsewhere));
    nodes.iter_mut().for_each(Server::kill);
    for node in &mut nodes {
        node.set_options(&[&named[..], &["--bind", "127.0.0.1"]].concat());
        node.restart();
    }
    await_everywhere(&nodes, "cluster_state", "ok");
    eventually("the old addresses are gone", || !nodes[0].run("CLUSTER NODES").contains("127.0.0.2"));
}

#[test]
fn a_node_that_has_moved_tells_a_named_seed_its_new_address() {
    // Real time: a node finds its own address with a UDP socket, which simulations lack.
    let options =
        "--bind 127.0.0.1 127.0.0.2 --cluster-announce-ip 127.0.0.2 --cluster-failover-timeout 30000";
    let mut nodes: [Server; 4] = shard(&Vec::from_iter(options.split(' ')));
    for node in &mut nodes {
        node.kill();
        node.move_to_another_port();
    }
    let [seed, _, _, watcher] = &mut nodes;
    seed.restart();
    // Only the resolver understands this name. Unlike `localhost`, it has no IPv6 address.
    watcher.set_options(&["--bind", "0.0.0.0", "--join", &format!("127.1:{}", seed.port)]);
    watcher.restart();
    eventually("the seed finds the watcher", || seed.log().contains("Found a member at a new address"));
    assert!(seed.log().contains(&format!("node={} address=127.0.0.1:", watcher.id())), "{}", seed.log());
}

#[test]
fn a_voter_restored_from_an_old_file_catches_up() {
    simulate!();
    let mut nodes = join(blank::<3>(&[]));
    let file = nodes[2].dir().join("metadata.redb");
    nodes[2].kill();
    let backup = std::fs::read(&file).unwrap();
    nodes[2].restart();
    await_everywhere(&nodes, "cluster_state", "ok");
    nodes[2].kill();
    std::fs::write(&file, backup).unwrap();
    nodes[2].restart();
    await_everywhere(&nodes, "cluster_state", "ok");
    eventually("it follows the log", || !nodes[2].cluster_info("cluster_metadata_leader").is_empty());
}
