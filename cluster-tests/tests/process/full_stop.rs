//! With `cluster-shutdown-wait`, a whole cluster stops, while the last copy of a running one waits.

use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use nuthatch_harness::{Connection, Server, eventually};

use crate::{SERVER, await_everywhere, blank, form, shard, single_layout};

const LOG: &[&str] = &["--appendonly", "yes"];
const SNAPSHOTS: &[&str] = &["--save", "3600 1"];

const DELAYED: &str = "Delaying the shutdown";
const RUNNING: &str = "another member was not told to stop";
const UNKNOWN: &str = "too many members are missing";

fn options(more: &[&'static str]) -> Vec<&'static str> {
    let common = "--cluster-shutdown-wait 3600 --cluster-node-timeout 1000 --cluster-durability insync";
    common.split(' ').chain(more.iter().copied()).collect()
}

#[track_caller]
fn await_log(node: &Server, text: &str) {
    eventually(text, || node.log().contains(text));
}

/// Signals a node, and waits until it has exited or decided to stay.
fn terminate(node: &mut Server) {
    node.signal("TERM");
    eventually("it exits or waits", || node.has_ended() || node.log().contains(DELAYED));
}

#[track_caller]
fn await_exit(node: &mut Server) {
    assert!(node.process().wait().success(), "{}", node.log());
}

/// Waits until the primary has the only in-sync copy.
#[track_caller]
fn write_alone(primary: &Server) {
    primary.await_reply("SET key last", "OK");
}

/// Increments a key until the connection ends, and returns the last acknowledged value.
fn count(mut client: Connection) -> u64 {
    let replies = std::iter::from_fn(|| client.try_say("INCR key"));
    replies.filter_map(|reply| reply.strip_prefix(':')?.parse().ok()).max().unwrap_or(0)
}

#[test]
fn all_nodes_stop_in_turn_and_return_with_every_acknowledged_write() {
    simulate!();
    for (persistence, order) in [(LOG, [0, 1, 2]), (SNAPSHOTS, [2, 1, 0])] {
        let mut nodes = single_layout::start::<3>(&options(persistence));
        let writers =
            nodes.each_ref().map(Server::connect_proxy).map(|client| thread::spawn(|| count(client)));
        nodes[0].await_reply("EXISTS key", "1");
        for index in order {
            terminate(&mut nodes[index]);
        }
        nodes.iter_mut().for_each(await_exit);
        let acknowledged = writers.map(|writer| writer.join().expect("it counts")).into_iter().max();
        nodes.iter_mut().for_each(Server::restart);
        let mut kept = None;
        eventually("the shard serves", || {
            kept = nodes.iter().find_map(|node| node.try_run("INCRBY key 0").ok()?.parse::<u64>().ok());
            kept.is_some()
        });
        assert!(kept >= acknowledged, "{acknowledged:?} writes were acknowledged, and {kept:?} kept");
    }
}

#[test]
fn a_cluster_stops_during_a_migration() {
    simulate!();
    let mut nodes = form(blank::<4>(&options(LOG)), 2, 2);
    nodes[1].ok("CONFIG SET cluster-migration-max-rate 1kb");
    let mut client = nodes[1].connect();
    for index in 0..200 {
        assert_eq!(client.say(&format!("SETRANGE {{key}}{index} 9999 x")), ":10000");
    }
    nodes[1].start_migration(12539..=12539, &nodes[0]);
    nodes.iter_mut().rev().for_each(terminate);
    nodes.iter_mut().for_each(await_exit);
    nodes.iter_mut().for_each(Server::restart);
    eventually("the slot is served with all its keys", || {
        nodes
            .iter()
            .any(|node| node.converse(&["EXISTS {key}1", "CLUSTER COUNTKEYSINSLOT 12539"]) == [":1", ":200"])
    });
}

#[test]
fn the_last_copy_waits_for_a_witness_but_not_for_a_proxy_only_node() {
    simulate!();
    let start = |more| Server::start(SERVER, &options(more));
    let nodes = form([start(&[]), start(&[]), start(&["--witness", "yes"])], 1, 1);
    let sidecar = Server::proxy_only(SERVER, &nodes, &[]);
    sidecar.await_ready();
    let [mut primary, mut replica, mut witness] = nodes;
    // The topology does not show the crash yet.
    replica.kill();
    primary.signal("TERM");
    await_log(&primary, RUNNING);
    primary.refuses("SHUTDOWN ABORT", "No shutdown in progress");
    write_alone(&primary);
    witness.stop();
    await_exit(&mut primary);
}

#[test]
fn copies_that_are_told_to_stop_together_do_not_count_on_each_other() {
    simulate!();
    // The topology lists a node as in sync while it drains its proxy port.
    let mut nodes = single_layout::start::<3>(&options(&["--proxy-drain-delay", "1000"]));
    let seed = nodes[0].address().to_string();
    let mut witness = Server::start(
        SERVER,
        &[
            "--cluster-layout",
            "single",
            "--witness",
            "yes",
            "--join",
            &seed,
            "--cluster-shutdown-wait",
            "3600",
        ],
    );
    for node in &nodes {
        eventually("the witness has joined", || node.run("CLUSTER INFO").contains("cluster_known_nodes:4"));
    }
    write_alone(&nodes[0]);
    for node in &nodes {
        node.signal("TERM");
    }
    eventually("one exits", || nodes.iter_mut().any(Server::has_ended));
    for node in &mut nodes {
        eventually("it exits or waits", || node.has_ended() || node.log().contains(DELAYED));
    }
    eventually("the shard serves", || {
        nodes
            .iter()
            .any(|node| node.try_command(&["GET", "key"]).is_ok_and(|reply| reply.as_text() == Some("last")))
    });
    witness.stop();
    nodes.iter_mut().for_each(await_exit);
}

#[test]
fn a_node_that_has_not_rejoined_does_not_wait() {
    simulate!();
    let [mut primary, mut replica, voter] = shard(&options(LOG));
    replica.signal("STOP");
    write_alone(&primary);
    voter.signal("STOP");
    primary.kill();
    primary.restart();
    primary.stop();
    assert!(!primary.log().contains(DELAYED));
    replica.kill();
}

#[test]
fn a_member_that_returns_in_time_gets_the_last_copy() {
    simulate!();
    let [mut primary, mut replica] = shard(&options(&["--cluster-node-timeout", "15000"]));
    replica.stop();
    write_alone(&primary);
    primary.signal("TERM");
    await_log(&primary, "All remaining members were told to stop");
    replica.restart();
    await_exit(&mut primary);
    assert_eq!(replica.run("DBSIZE"), "1");
}

#[test]
fn the_last_copy_waits_for_silent_members_but_not_for_crashed_ones() {
    simulate!();
    let [mut primary, mut replica, mut voter] = shard(&options(LOG));
    // This notice must not outlive the restart.
    replica.stop();
    replica.restart();
    primary.await_in_sync(&replica);
    replica.signal("STOP");
    write_alone(&primary);
    voter.signal("STOP");
    primary.signal("TERM");
    await_log(&primary, UNKNOWN);
    replica.kill();
    voter.kill();
    await_exit(&mut primary);
}

#[test]
fn a_copy_that_is_only_in_memory_waits_for_crashed_members() {
    simulate!();
    let [mut primary, mut replica, mut voter] = shard(&options(&["--save", ""]));
    replica.kill();
    write_alone(&primary);
    voter.kill();
    primary.signal("TERM");
    await_log(&primary, UNKNOWN);
    voter.restart();
    replica.restart();
    await_exit(&mut primary);
    replica.await_reply("GET key", "last");
}

#[test]
fn the_last_copy_still_waits_after_a_pause_has_marked_it_as_failed() {
    simulate!();
    let nodes = shard::<5>(&options(&[]));
    await_everywhere(&nodes, "cluster_metadata_voters", "5");
    let [mut primary, mut replica, voter, _fourth, _fifth] = nodes;
    let id = primary.id();
    let has_failed =
        || voter.run("CLUSTER NODES").lines().any(|line| line.starts_with(&id) && line.contains(",fail "));
    replica.kill();
    write_alone(&primary);
    primary.signal("TERM");
    await_log(&primary, RUNNING);
    primary.signal("STOP");
    eventually("it is marked as failed", has_failed);
    primary.signal("CONT");
    eventually("the mark is cleared", || !has_failed());
    replica.restart();
    await_exit(&mut primary);
    replica.await_reply("GET key", "last");
}

#[test]
fn the_last_copy_still_waits_while_it_knows_that_it_is_marked_as_failed() {
    // Only in some schedules does the mark reach it.
    simulate!([1, 2, 3, 4, 5]);
    let nodes = shard::<5>(&options(&[]));
    await_everywhere(&nodes, "cluster_metadata_voters", "5");
    let [mut primary, mut replica, others @ ..] = nodes;
    let id = primary.id();
    replica.kill();
    write_alone(&primary);
    primary.signal("TERM");
    await_log(&primary, RUNNING);
    // It answers probes too late, but still hears the metadata group. A delay of whole probe intervals would race with the leader's check.
    let links = others.each_ref().map(|other| primary.link_to(other));
    links.iter().for_each(|link| link.shape(Duration::from_millis(1750), None));
    eventually("it is marked as failed", || {
        others[0].run("CLUSTER NODES").lines().any(|line| line.starts_with(&id) && line.contains(",fail "))
    });
    thread::sleep(Duration::from_secs(5));
    drop(links);
    replica.restart();
    await_exit(&mut primary);
    replica.await_reply("GET key", "last");
}

#[test]
fn the_last_node_stops_although_the_addresses_of_the_others_are_silent() {
    simulate!();
    let [mut primary, replica, voter] = shard(&options(LOG));
    let mut others = [replica, voter];
    let _silent = others.each_mut().map(|node| {
        write_alone(&primary);
        assert_eq!(node.connect().try_say("SHUTDOWN"), None);
        await_exit(node);
        TcpListener::bind((node.address().ip(), node.address().port() + 10_000))
            .expect("its cluster port is free")
    });
    primary.stop();
    assert!(primary.log().contains(DELAYED));
}

#[test]
fn a_node_that_cannot_save_keeps_its_data_and_holds_up_no_other() {
    simulate!();
    let [mut primary, mut replica, mut voter] =
        shard(&options(&["--save", "3600 1", "--enable-protected-configs", "yes"]));
    replica.stop();
    write_alone(&primary);
    // No file has such a long name.
    primary.ok(&format!("CONFIG SET dbfilename {}", "x".repeat(300)));
    terminate(&mut primary);
    voter.stop();
    await_log(&primary, "can't exit");
    primary.ok("CONFIG SET dbfilename dump.rdb");
    eventually("it exits", || {
        primary.signal("TERM");
        primary.has_ended()
    });
    for node in [&mut primary, &mut replica, &mut voter] {
        node.restart();
    }
    primary.await_reply("GET key", "last");
}
