//! A shard returns from its members' disks. The `blackout` fault scenarios do the same under load.

use std::fs;
use std::ops::RangeInclusive;

use nuthatch_harness::{Server, eventually};

use crate::{SERVER, blank, join, shard};

const LOG: &[&str] = &["--appendonly", "yes", "--cluster-node-timeout", "1000"];
const SNAPSHOTS: &[&str] = &["--save", "3600 1", "--cluster-node-timeout", "1000"];

/// Stops all before any is killed, so that there is no failover.
fn crash<const N: usize>(nodes: [&mut Server; N]) {
    nodes.iter().for_each(|node| node.signal("STOP"));
    nodes.into_iter().for_each(Server::kill);
}

/// Writes the key, and waits until the replica is in sync and has it on disk.
fn store(primary: &Server, replica: &Server, value: &str) {
    let write = format!("SET key {value}");
    eventually("the replica has the write", || primary.converse(&[&write, "WAIT 1 500"]) == ["+OK", ":1"]);
    if replica.info("aof_enabled") == "1" {
        primary.run_all(&[&write, "WAITAOF 1 1 0"]);
    }
}

#[test]
fn a_shard_without_replicas_returns_and_can_get_one() {
    simulate!();
    for options in [LOG, SNAPSHOTS] {
        let [mut node] = join(blank(options));
        for value in ["1", "2"] {
            node.ok(&format!("SET key {value} EX 1000"));
            if options == LOG {
                node.kill()
            } else {
                node.stop()
            }
            node.restart();
            node.await_reply("GET key", value);
            assert_ne!(node.run("TTL key"), "-1");
        }
        let replica = Server::start(SERVER, options);
        replica.meet(&node);
        replica.replicate(&node);
        replica.await_reply("DBSIZE", "1");
    }
}

#[test]
fn a_live_replica_takes_over_and_the_disk_copy_resumes_by_partial_resync() {
    simulate!();
    for options in [LOG, SNAPSHOTS] {
        let [mut primary, replica, _voter] = shard(options);
        store(&primary, &replica, "old");
        if options == LOG {
            primary.kill()
        } else {
            primary.stop()
        }
        primary.restart();
        store(&replica, &primary, "new");
        assert_eq!(replica.info("sync_full"), "0");
        assert_ne!(replica.info("sync_partial_ok"), "0");
    }
}

#[test]
fn a_shard_waits_for_its_last_in_sync_member() {
    simulate!();
    let [mut primary, mut replica, _voter] = shard(SNAPSHOTS);
    store(&primary, &replica, "old");
    primary.stop();
    replica.await_reply("SET key new", "OK");
    replica.stop();
    primary.restart();
    eventually("it has registered", || primary.log().contains("Found a disk copy"));
    primary.refuses("GET key", "MOVED");
    replica.restart();
    replica.await_reply("GET key", "new");
}

#[test]
fn only_a_complete_copy_returns_alone_unless_an_operator_accepts_it() {
    simulate!();
    for fsync in ["always", "everysec"] {
        let options = [LOG, &["--appendfsync", fsync, "--cluster-durability", "insync"]].concat();
        let [mut primary, mut replica, voter] = shard(&options);
        store(&primary, &replica, "kept");
        replica.refuses("CLUSTER ACCEPT-COPY", "is not offline");
        crash([&mut primary, &mut replica]);
        replica.restart();
        if fsync == "everysec" {
            eventually("the shard waits", || voter.cluster_info("cluster_shards_offline") == "1");
            eventually("the log says what to do", || replica.log().contains("CLUSTER ACCEPT-COPY"));
            replica.run_after(&["has not registered"], "CLUSTER ACCEPT-COPY");
        }
        replica.await_reply("GET key", "kept");
        primary.restart();
        store(&replica, &primary, "later");
    }
}

#[test]
fn files_from_before_force_empty_are_set_aside() {
    simulate!();
    let [mut primary, mut replica, voter] = shard(LOG);
    store(&primary, &replica, "old");
    crash([&mut primary, &mut replica]);
    fs::remove_dir_all(replica.dir().join("appendonlydir")).expect("it has a log");
    replica.restart();
    replica.await_error("CLUSTER ACCEPT-COPY", "has no copy");
    let force = format!("CLUSTER FORCE-EMPTY {}", replica.id());
    voter.run_after(&["is not offline"], &force);
    primary.restart();
    eventually("it follows", || primary.is_linked());
    assert_eq!([&primary, &replica].map(|node| node.run("DBSIZE")), ["0", "0"]);
    assert!(primary.files().iter().any(|name| name.contains(".unused-")), "{:?}", primary.files());
}

#[test]
fn a_restart_neither_loses_nor_revives_migrated_keys() {
    simulate!();
    for options in [LOG, SNAPSHOTS] {
        let mut nodes = join(blank::<2>(options));
        nodes[0].ok("MSET key moved {key}deleted 1");
        for (from, to) in [(0, 1), (1, 0)] {
            nodes[from].start_migration(12539..=12539, &nodes[to]);
            nodes[to].await_reply("GET key", "moved");
            assert_eq!(nodes[to].run("DEL {key}deleted"), to.to_string());
            nodes.iter_mut().for_each(if options == LOG { Server::kill } else { Server::stop });
            nodes.iter_mut().for_each(Server::restart);
            nodes[to].await_reply("GET key", "moved");
            assert_eq!([from, to].map(|node| nodes[node].run("DBSIZE")), ["0", "1"]);
        }
    }
}

fn has_temporary_log(node: &Server) -> bool {
    node.dir().join("appendonlydir/nuthatch.temporary").exists()
}

/// They include the slot of `key`, and move in 16 batches.
const SLOTS: RangeInclusive<u16> = 12000..=12999;

fn await_migration(node: &Server) {
    eventually("all batches have moved", || {
        node.run("CLUSTER NODES")
            .lines()
            .any(|line| line.contains("myself") && line.ends_with(" 12000-12999"))
    });
}

#[test]
fn with_snapshots_alone_slots_are_on_every_disk_at_the_handover() {
    simulate!();
    let [source, mut primary, mut replica] = join(blank(SNAPSHOTS));
    replica.replicate(&primary);
    source.ok("SET key moved");
    source.start_migration(SLOTS, &primary);
    await_migration(&primary);
    crash([&mut primary, &mut replica]);
    assert!(primary.log().matches("Rewrote the append log").count() < 3, "no snapshot for each batch");
    // The replica's files are all that is left.
    fs::remove_dir_all(primary.dir().join("appendonlydir")).expect("it has a temporary log");
    let _ = fs::remove_file(primary.dir().join("dump.rdb"));
    primary.restart();
    replica.restart();
    replica.await_reply("GET key", "moved");
    replica.refuses("WAITAOF 1 0 0", "appendonly is disabled");
    eventually("a snapshot replaces the log", || !replica.dir().join("appendonlydir").exists());
    crash([&mut primary, &mut replica]);
    primary.restart();
    replica.restart();
    replica.await_reply("GET key", "moved");
}

#[test]
fn with_snapshots_alone_slots_that_return_do_not_revive_the_old_snapshot() {
    simulate!();
    let [mut first, mut second] = join(blank(SNAPSHOTS));
    first.ok("MSET key old {key}deleted 1");
    first.save();
    first.start_migration(SLOTS, &second);
    await_migration(&second);
    assert!(has_temporary_log(&second) && !has_temporary_log(&first));
    second.ok("SET key new");
    assert_eq!(second.run("DEL {key}deleted"), "1");
    second.start_migration(SLOTS, &first);
    first.await_reply("GET key", "new");
    crash([&mut first, &mut second]);
    first.restart();
    second.restart();
    first.await_reply("GET key", "new");
    assert_eq!(first.run("EXISTS {key}deleted"), "0");
}

#[test]
fn a_restarted_node_serves_as_soon_as_it_reports_ok() {
    simulate!();
    let [mut node] = join(blank(LOG));
    node.ok("SET key value");
    for _ in 0..3 {
        node.restart();
        let mut connection = node.connect();
        let round = [vec!["CLUSTER", "INFO"], vec!["GET", "key"]];
        let mut replies = Vec::new();
        // No pause between attempts: the gap was milliseconds long.
        eventually("it reports ok", || {
            (0..1_000).any(|_| {
                replies = connection.ask_all(&round).expect("it answers");
                replies[0].as_text().is_some_and(|info| info.contains("cluster_state:ok"))
            })
        });
        assert_eq!(replies[1].as_text(), Some("value"), "{replies:?}");
    }
}

#[test]
fn commands_wait_out_a_long_failover_timeout_after_a_restart_from_disk() {
    simulate!();
    let mut nodes = shard::<2>(&["--appendonly", "yes", "--cluster-failover-timeout", "4000"]);
    nodes[0].run_all(&["SET key value", "WAITAOF 1 1 0"]);
    nodes.iter_mut().for_each(Server::kill);
    nodes.iter_mut().for_each(Server::restart);
    eventually("a node serves", || {
        nodes.iter().any(|node| {
            let reply = node.poll("GET key");
            assert!(!reply.as_ref().is_err_and(|error| error.starts_with("TRYAGAIN")), "{reply:?}");
            reply.as_deref() == Ok("value")
        })
    });
}

#[test]
fn a_member_that_returns_without_a_restart_is_no_longer_failed() {
    simulate!();
    let nodes = join(blank::<3>(&["--cluster-node-timeout", "1000"]));
    let has_failed = || nodes[0].run("CLUSTER NODES").contains(",fail ");
    // The leader probes one of them first in each turn, and the other last.
    for node in &nodes[1..] {
        node.signal("STOP");
        eventually("it is marked as failed", has_failed);
        node.signal("CONT");
        eventually("the mark is cleared", || !has_failed());
    }
}
