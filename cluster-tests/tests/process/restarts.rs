//! A shard returns from its members' disks. The `blackout` fault scenarios do the same under load.

use std::fs;

use nuthatch_harness::{Server, eventually};

use crate::{SERVER, join, shard};

const LOG: &[&str] = &["--appendonly", "yes", "--cluster-node-timeout", "1000"];
const SNAPSHOTS: &[&str] = &["--save", "3600 1", "--cluster-node-timeout", "1000"];

fn stop(node: &mut Server) {
    node.signal("TERM");
    assert!(node.process().wait().success(), "{}", node.log());
}

/// Stops all before any is killed, so that there is no failover.
fn crash<const N: usize>(nodes: [&mut Server; N]) {
    nodes.iter().for_each(|node| node.signal("STOP"));
    nodes.into_iter().for_each(Server::kill);
}

#[track_caller]
fn serves(node: &Server, value: &str) {
    eventually("the node serves the key", || node.command("GET key") == value);
}

/// Writes the key, and waits until the replica is in sync and has it on disk.
fn store(primary: &Server, replica: &Server, value: &str) {
    let write = format!("SET key {value}");
    eventually("the replica has the write", || primary.converse(&[&write, "WAIT 1 500"]) == ["+OK", ":1"]);
    if replica.info("aof_enabled") == "1" {
        let synced = primary.connect().ask_all(&[vec!["SET", "key", value], vec!["WAITAOF", "1", "1", "0"]]);
        assert!(synced.is_ok_and(|replies| replies.iter().all(|reply| reply.as_error().is_none())));
    }
}

#[test]
fn a_shard_without_replicas_returns_and_can_get_one() {
    for options in [LOG, SNAPSHOTS] {
        let [mut node] = join([Server::start(SERVER, options)]);
        for value in ["1", "2"] {
            node.ok(&format!("SET key {value} EX 1000"));
            if options == LOG {
                node.kill()
            } else {
                stop(&mut node)
            }
            node.restart();
            serves(&node, value);
            assert_ne!(node.command("TTL key"), "-1");
        }
        let replica = Server::start(SERVER, options);
        replica.meet(&node);
        replica.replicate(&node);
        eventually("the copies are equal", || replica.command("DBSIZE") == "1");
    }
}

#[test]
fn a_live_replica_takes_over_and_the_disk_copy_resumes_by_partial_resync() {
    for options in [LOG, SNAPSHOTS] {
        let [mut primary, replica, _voter] = shard(options);
        store(&primary, &replica, "old");
        if options == LOG {
            primary.kill()
        } else {
            stop(&mut primary)
        }
        primary.restart();
        store(&replica, &primary, "new");
        assert_eq!(replica.info("sync_full"), "0");
        assert_ne!(replica.info("sync_partial_ok"), "0");
    }
}

#[test]
fn a_shard_waits_for_its_last_in_sync_member() {
    let [mut primary, mut replica, _voter] = shard(SNAPSHOTS);
    store(&primary, &replica, "old");
    stop(&mut primary);
    eventually("the replica takes over", || replica.command("SET key new") == "OK");
    stop(&mut replica);
    primary.restart();
    eventually("it has registered", || primary.log().contains("Found a disk copy"));
    assert!(primary.command("GET key").contains("MOVED"));
    replica.restart();
    serves(&replica, "new");
}

#[test]
fn only_a_complete_copy_returns_alone_unless_an_operator_accepts_it() {
    for fsync in ["always", "everysec"] {
        let options = [LOG, &["--appendfsync", fsync, "--cluster-durability", "insync"]].concat();
        let [mut primary, mut replica, voter] = shard(&options);
        store(&primary, &replica, "kept");
        assert!(replica.command("CLUSTER ACCEPT-COPY").contains("is not offline"));
        crash([&mut primary, &mut replica]);
        replica.restart();
        if fsync == "everysec" {
            eventually("the shard waits", || voter.cluster_info("cluster_shards_offline") == "1");
            eventually("the log says what to do", || replica.log().contains("CLUSTER ACCEPT-COPY"));
            eventually("the copy is accepted", || replica.command("CLUSTER ACCEPT-COPY") == "OK");
        }
        serves(&replica, "kept");
        primary.restart();
        store(&replica, &primary, "later");
    }
}

#[test]
fn files_from_before_force_empty_are_set_aside() {
    let [mut primary, mut replica, voter] = shard(LOG);
    store(&primary, &replica, "old");
    crash([&mut primary, &mut replica]);
    fs::remove_dir_all(replica.dir().join("appendonlydir")).expect("it has a log");
    replica.restart();
    eventually("it has nothing to offer", || replica.command("CLUSTER ACCEPT-COPY").contains("has no copy"));
    let force = format!("CLUSTER FORCE-EMPTY {}", replica.id());
    eventually("the primary has failed", || voter.command(&force) == "OK");
    primary.restart();
    eventually("it follows", || primary.is_linked());
    assert_eq!([&primary, &replica].map(|node| node.command("DBSIZE")), ["0", "0"]);
    assert!(primary.files().iter().any(|name| name.contains(".unused-")), "{:?}", primary.files());
}

#[test]
fn a_restart_neither_loses_nor_revives_migrated_keys() {
    let migrate = |from: &Server, to: &Server| {
        let order = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 12539 12539 NODE {}", to.id());
        eventually("the migration starts", || from.command(&order) == "OK");
        serves(to, "moved");
    };
    for options in [LOG, SNAPSHOTS] {
        let mut nodes = join([(); 2].map(|()| Server::start(SERVER, options)));
        nodes[0].ok("MSET key moved {key}deleted 1");
        for (from, to) in [(0, 1), (1, 0)] {
            migrate(&nodes[from], &nodes[to]);
            assert_eq!(nodes[to].command("DEL {key}deleted"), to.to_string());
            nodes.iter_mut().for_each(if options == LOG { Server::kill } else { stop });
            nodes.iter_mut().for_each(Server::restart);
            serves(&nodes[to], "moved");
            assert_eq!([from, to].map(|node| nodes[node].command("DBSIZE")), ["0", "1"]);
        }
    }
}

fn has_temporary_log(node: &Server) -> bool {
    node.dir().join("appendonlydir/nuthatch.temporary").exists()
}

/// Starts moving the slots from 12,000 to 12,999, which include that of `key`: 16 batches.
fn start_migration(from: &Server, to: &Server) {
    let order = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 12000 12999 NODE {}", to.id());
    eventually("the migration starts", || from.command(&order) == "OK");
}

fn await_migration(node: &Server) {
    eventually("all batches have moved", || {
        node.command("CLUSTER NODES")
            .lines()
            .any(|line| line.contains("myself") && line.ends_with(" 12000-12999"))
    });
}

#[test]
fn with_snapshots_alone_slots_are_on_every_disk_at_the_handover() {
    let [source, mut primary, mut replica] = join([(); 3].map(|()| Server::start(SERVER, SNAPSHOTS)));
    replica.replicate(&primary);
    source.ok("SET key moved");
    start_migration(&source, &primary);
    await_migration(&primary);
    crash([&mut primary, &mut replica]);
    assert!(primary.log().matches("Rewrote the append log").count() < 3, "no snapshot for each batch");
    // The replica's files are all that is left.
    fs::remove_dir_all(primary.dir().join("appendonlydir")).expect("it has a temporary log");
    let _ = fs::remove_file(primary.dir().join("dump.rdb"));
    primary.restart();
    replica.restart();
    serves(&replica, "moved");
    assert!(replica.command("WAITAOF 1 0 0").contains("appendonly is disabled"));
    eventually("a snapshot replaces the log", || !replica.dir().join("appendonlydir").exists());
    crash([&mut primary, &mut replica]);
    primary.restart();
    replica.restart();
    serves(&replica, "moved");
}

#[test]
fn with_snapshots_alone_slots_that_return_do_not_revive_the_old_snapshot() {
    let [mut first, mut second] = join([(); 2].map(|()| Server::start(SERVER, SNAPSHOTS)));
    first.ok("MSET key old {key}deleted 1");
    first.ok("SAVE");
    start_migration(&first, &second);
    await_migration(&second);
    assert!(has_temporary_log(&second) && !has_temporary_log(&first));
    second.ok("SET key new");
    assert_eq!(second.command("DEL {key}deleted"), "1");
    start_migration(&second, &first);
    serves(&first, "new");
    crash([&mut first, &mut second]);
    first.restart();
    second.restart();
    serves(&first, "new");
    assert_eq!(first.command("EXISTS {key}deleted"), "0");
}

#[test]
fn a_restarted_node_serves_as_soon_as_it_reports_ok() {
    let [mut node] = join([Server::start(SERVER, LOG)]);
    node.ok("SET key value");
    for _ in 0..3 {
        node.kill();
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
