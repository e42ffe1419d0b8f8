//! Clusters: other shard counts, write load, migrations and failures.

use std::thread;

use nuthatch_client::{Client, Frame};
use nuthatch_harness::{Server, eventually};
use tempfile::tempdir;

use super::{YEAR_2100, fails, rdb_files, succeeds, tool};
use crate::client::deployment::patient;
use crate::{SERVER, blank, form, shard};

const KEYS_PER_TYPE: u64 = 200;

/// Primaries with equal shares of the slots, in the order in which a backup visits them.
fn cluster<const N: usize>() -> [Server; N] {
    let mut nodes = blank::<N>(&[]);
    nodes.sort_by_key(|node| node.address().to_string());
    form(nodes, N, 0)
}

/// Runs commands wherever their keys are.
#[tokio::main(flavor = "current_thread")]
async fn routed(node: &Server, lines: impl Iterator<Item = String>) -> Vec<Frame> {
    let builder = patient(Client::builder([node.address().to_string()]));
    let mut pipeline = builder.connect().await.expect("connected").pipeline();
    for line in lines {
        pipeline.command(&Vec::from_iter(line.split(' ')));
    }
    pipeline.run().await.into_iter().map(|reply| reply.expect("no error")).collect()
}

/// Runs the templates for every key number `#`, with an expiry time of its own for `@`.
fn for_all_keys(node: &Server, templates: &[&str]) -> Vec<Frame> {
    let lines = (0..KEYS_PER_TYPE).flat_map(|n| {
        templates
            .iter()
            .map(move |line| line.replace('#', &n.to_string()).replace('@', &(YEAR_2100 + n).to_string()))
    });
    routed(node, lines)
}

/// Writes 1,200 keys.
fn fill(node: &Server) {
    for_all_keys(
        node,
        &[
            "SET string:# # PXAT @",
            "RPUSH list:# a # c",
            "SADD set:# # m",
            "ZADD zset:# 1.5 a # b",
            "PEXPIREAT zset:# @",
            "HSET hash:# f # g w",
            "HPEXPIREAT hash:# @ FIELDS 1 f",
            "XADD stream:# 1-# f v",
            "XGROUP CREATE stream:# g 0",
            "XREADGROUP GROUP g c STREAMS stream:# >",
        ],
    );
}

fn contents(node: &Server) -> Vec<Frame> {
    for_all_keys(
        node,
        &[
            "GET string:#",
            "PEXPIRETIME string:#",
            "LRANGE list:# 0 -1",
            "PEXPIRETIME list:#",
            "SORT_RO set:# ALPHA",
            "ZRANGE zset:# 0 -1 WITHSCORES",
            "PEXPIRETIME zset:#",
            "HMGET hash:# f g",
            "HPEXPIRETIME hash:# FIELDS 2 f g",
            "XRANGE stream:# - +",
            "XPENDING stream:# g",
        ],
    )
}

#[test]
fn three_shards_under_write_load_restore_into_five() {
    simulate!();
    let (source, target, directory) = (cluster::<3>(), cluster::<5>(), tempdir().unwrap());
    fill(&source[0]);
    // Two keys of one slot that are always written together.
    let mut writer = source[0].connect();
    let mut write =
        |round: u64| assert_eq!(writer.say(&format!("MSET {{bar}}a {round} {{bar}}b {round}")), "+OK");
    write(0);
    let command = tool("backup", &source[1], &directory);
    let backup = thread::spawn(|| succeeds(command));
    (1..).take_while(|_| !backup.is_finished()).for_each(write);
    assert!(backup.join().unwrap().starts_with("Backed up 1202 keys"));

    assert_eq!(succeeds(tool("restore", &target[4], &directory)), "Restored 1202 keys");
    assert_eq!(contents(&target[0]), contents(&source[0]));
    let pair = routed(&target[0], ["GET {bar}a", "GET {bar}b"].into_iter().map(String::from));
    assert!(pair[0] == pair[1] && pair[0] != Frame::Null, "{pair:?}");

    target[1].ok("SET bar extra");
    fails(tool("restore", &target[0], &directory), "already has 1203 keys");
    succeeds(tool("restore --flush", &target[0], &directory));
    assert_eq!(target.iter().map(|node| node.run("DBSIZE").parse::<u64>().unwrap()).sum::<u64>(), 1202);
}

#[test]
fn slots_that_move_between_two_snapshots_are_saved_exactly_once() {
    simulate!();
    let ([first, second, third], directory) = (cluster(), tempdir().unwrap());
    fill(&first);
    // The backup waits at the second node while the other two trade slots.
    second.signal("STOP");
    let command = tool("backup --jobs 1 --timeout 300", &first, &directory);
    let backup = thread::spawn(|| succeeds(command));
    eventually("the first shard is saved", || !rdb_files(directory.path()).is_empty());
    for (from, to, start) in [(&first, &third, 1000), (&third, &first, 12000)] {
        let (end, before) = (start + 99, from.run("DBSIZE"));
        from.start_migration(start..=end, to);
        [from, to].iter().for_each(|node| node.await_text("CLUSTER NODES", &format!(" {start}-{end}")));
        assert_ne!(from.run("DBSIZE"), before, "the slots had keys");
    }
    second.signal("CONT");
    assert!(backup.join().unwrap().starts_with("Backed up 1200 keys"));
    assert_eq!(rdb_files(directory.path()).len(), 4, "the first node is asked twice");

    let target = Server::standalone(SERVER, &[]);
    succeeds(tool("restore", &target, &directory));
    assert_eq!(contents(&target), contents(&first));
}

#[test]
fn a_backup_waits_for_a_failover() {
    simulate!();
    let ([mut primary, replica, _voter], directory) = (shard(&[]), tempdir().unwrap());
    assert_eq!(primary.converse(&["SET k v", "WAIT 1 0"]), ["+OK", ":1"]);
    primary.kill();
    assert!(succeeds(tool("backup", &replica, &directory)).starts_with("Backed up 1 key"));
}

#[test]
fn a_shard_that_lost_its_data_fails_the_backup_and_leaves_no_files() {
    simulate!();
    let (mut nodes, directory) = (cluster::<3>(), tempdir().unwrap());
    nodes[2].restart();
    fails(tool("backup --timeout 2", &nodes[0], &directory), "cannot back up slots 10922-16383: ");
    assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 0);
}

#[test]
fn a_cluster_needs_all_slots_and_takes_only_database_0() {
    simulate!();
    let (source, node) = (Server::standalone(SERVER, &[]), Server::start(SERVER, &[]));
    assert_eq!(source.converse(&["SET a 1", "SELECT 3", "SET b 2", "SAVE"]), ["+OK"; 4]);
    fails(tool("backup", &node, node.dir().join("backup")), "slots 0-16383 are not assigned");
    fails(tool("restore", &node, source.dir()), "slots 0-16383 are not assigned");
    node.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    fails(tool("restore", &node, source.dir()), "keys in database 3");
    assert_eq!(node.run("DBSIZE"), "0");
}
