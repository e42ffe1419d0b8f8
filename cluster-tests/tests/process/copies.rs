//! Shards with replicas, as real processes: copying, following, and taking over.

use std::time::{Duration, Instant};

use nuthatch_harness::{Server, eventually};
use nuthatch_proto::resp::Frame;

use crate::{await_everywhere, blank, join, shard};

const OPTIONS: &[&str] = &["--enable-debug-command", "yes"];

/// One write of each kind of value, and keys enough for most slots.
fn fill(node: &Server, from: usize) {
    let mut lines: Vec<String> =
        (from..from + 2_000).map(|number| format!("SET k{number} {number}")).collect();
    lines.extend((from..from + 100).map(|number| format!("EXPIRE k{number} 1000")));
    lines.extend((from..from + 20).flat_map(|number| {
        [
            format!("RPUSH l{number} a b c"),
            format!("LPOP l{number}"),
            format!("HSET h{number} f v"),
            format!("SADD s{number} m n"),
            format!("ZADD z{number} 1.5 m"),
            format!("DEL k{number}"),
        ]
    }));
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    node.run_all(&lines);
}

/// A primary with all slots, a node that is to copy it, and a third for the majority of the metadata group.
fn cluster() -> [Server; 3] {
    join(blank::<3>(OPTIONS))
}

fn is_in_sync(primary: &Server, replica: &Server) -> bool {
    let online = primary.find_info("slave0").is_some_and(|line| line.contains("state=online"));
    online && replica.info("master_link_status") == "up"
}

/// Waits until the copy has what the primary had, and compares.
#[track_caller]
fn compare(primary: &Server, replica: &Server) {
    let offset = |node: &Server| node.info("master_repl_offset");
    eventually("the replica has the whole log", || offset(primary) == offset(replica));
    assert_eq!(primary.run("DEBUG DIGEST"), replica.run("DEBUG DIGEST"));
    assert_ne!(primary.run("DEBUG DIGEST"), "0".repeat(40));
}

#[test]
fn the_offset_in_info_and_role_includes_every_answered_write() {
    simulate!();
    let [primary, _replica] = shard(&[]);
    let mut client = primary.connect();
    let mut previous = 0;
    for _ in 0..100 {
        let replies = client.run_pipeline(&[vec!["INCR", "n"], vec!["INFO", "replication"], vec!["ROLE"]]);
        let offset = replies[2].as_elements().and_then(|role| role[1].as_integer()).expect("an offset");
        let info = replies[1].as_text().expect("text");
        assert!(
            offset > previous && info.contains(&format!("master_repl_offset:{offset}\r\n")),
            "{offset}: {info}"
        );
        previous = offset;
    }
}

#[test]
fn a_replica_copies_follows_and_takes_over() {
    simulate!();
    let mut nodes = cluster();
    fill(&nodes[0], 0);
    nodes[1].ok(&format!("CLUSTER REPLICATE {}", nodes[0].id()));
    // More is written while slots are copied.
    fill(&nodes[0], 5_000);
    eventually("the copy is whole", || is_in_sync(&nodes[0], &nodes[1]));
    fill(&nodes[0], 10_000);
    assert_eq!(nodes[0].converse(&["SET k1 acknowledged", "WAIT 1 20000"]), ["+OK", ":1"]);
    compare(&nodes[0], &nodes[1]);

    let moved = nodes[1].error("GET k1");
    assert!(moved.starts_with("MOVED "), "{moved}");
    assert_eq!(nodes[1].converse(&["READONLY", "GET k1"]), ["+OK", "$12"]);
    let moved = nodes[1].converse(&["READONLY", "SET k1 2"]);
    assert!(moved[1].starts_with("-MOVED "), "{moved:?}");
    assert!(nodes[1].error("FLUSHALL").starts_with("READONLY "));
    assert!(nodes[1].error("WAIT 0 0").starts_with("ERR WAIT cannot be used with replica instances."));

    nodes[2].await_in_sync(&nodes[1]);
    nodes[0].kill();
    nodes[1].await_reply("GET k1", "acknowledged");
    fill(&nodes[1], 20_000);
    assert!(nodes[1].run("ROLE").contains("master"));

    nodes[0].restart();
    eventually("the old primary follows", || is_in_sync(&nodes[1], &nodes[0]));
    fill(&nodes[1], 30_000);
    compare(&nodes[1], &nodes[0]);
}

/// The primary's pings must not wait until the whole of a large slot is there.
#[test]
fn a_slot_may_take_longer_to_copy_than_a_primary_may_be_silent() {
    simulate!();
    let nodes = cluster();
    // The first slot that is copied.
    nodes[0].ok("DEBUG POPULATE 150000 {06S}");
    let link = nodes[0].link_to(&nodes[1]);
    link.shape(Duration::ZERO, Some(500_000));
    let begun = Instant::now();
    nodes[1].ok(&format!("CLUSTER REPLICATE {}", nodes[0].id()));
    eventually("the copy is whole", || is_in_sync(&nodes[0], &nodes[1]));
    assert!(begun.elapsed() > Duration::from_secs(6), "the copy took only {:?}", begun.elapsed());
    assert_eq!(nodes[0].info("sync_full"), "1", "it did not begin anew");
}

#[test]
fn large_values_change_while_a_replica_copies_them() {
    simulate!([1, 705_369]);
    let options = [OPTIONS, &["--replica-copy-max-rate", "500kb"]].concat();
    let [primary, replica] = join(blank(&options));
    let text = "v".repeat(500);
    let write = |numbers: std::ops::Range<usize>, kinds: usize| {
        let lines = numbers.flat_map(|number| {
            let lines = [
                format!("HSET {{a}}hash {} {text}", number % 700),
                format!("RPUSH {{a}}list {text}"),
                format!("APPEND {{b}}string {text}"),
                format!("SET {{b}}{} {text}", number % 900),
                format!("HDEL {{a}}hash {}", number * 7 % 700),
                "LPOP {a}list".to_owned(),
            ];
            lines.into_iter().take(kinds)
        });
        let lines: Vec<String> = lines.collect();
        primary.run_all(&Vec::from_iter(lines.iter().map(String::as_str)));
    };
    write(0..600, 4);
    replica.ok(&format!("CLUSTER REPLICATE {}", primary.id()));
    let mut next = 600;
    eventually("the copy is whole", || {
        write(next..next + 2, 6);
        next += 2;
        is_in_sync(&primary, &replica)
    });
    compare(&primary, &replica);
    assert_eq!(primary.info("sync_full"), "1", "it did not begin anew");
}

/// Two values that are longer than any message between nodes: a string, and a hash of many fields.
#[test]
fn values_longer_than_a_message_are_copied_and_followed() {
    simulate!();
    let nodes = cluster();
    let text = "v".repeat(20 << 20);
    let set = |words: &[&str]| nodes[0].try_command(words).expect("it answers");
    assert_eq!(set(&["SET", "long", &text]).as_text(), Some("OK"));
    for number in 0..20 {
        assert_eq!(set(&["HSET", "many", &number.to_string(), &text[..1 << 20]]), Frame::Integer(1));
    }
    nodes[1].ok(&format!("CLUSTER REPLICATE {}", nodes[0].id()));
    eventually("the copy is whole", || is_in_sync(&nodes[0], &nodes[1]));
    compare(&nodes[0], &nodes[1]);
    // Now as a record, and one that is longer than all that is kept for replicas.
    assert_eq!(set(&["SET", "longer", &text.repeat(4)]).as_text(), Some("OK"));
    assert_eq!(nodes[0].converse(&["SET k1 1", "WAIT 1 20000"]), ["+OK", ":1"]);
    compare(&nodes[0], &nodes[1]);
    assert_eq!(nodes[0].info("sync_full"), "1", "it did not begin anew");
}

/// As `redis-cli --cluster del-node` does it.
#[test]
fn a_replica_can_be_reset_right_after_it_was_forgotten() {
    simulate!();
    let nodes = cluster();
    fill(&nodes[0], 0);
    nodes[1].ok(&format!("CLUSTER REPLICATE {}", nodes[0].id()));
    eventually("the copy is whole", || is_in_sync(&nodes[0], &nodes[1]));
    for node in [&nodes[2], &nodes[0]] {
        node.ok(&format!("CLUSTER FORGET {}", nodes[1].id()));
    }
    assert_eq!(nodes[1].run("CLUSTER RESET"), "OK");
    nodes[1].await_text("CLUSTER INFO", "cluster_known_nodes:1\r\n");
    assert_eq!(nodes[1].run("DBSIZE"), "0");
}

#[test]
fn an_operator_changes_the_primary_and_alone_gives_lost_data_up() {
    simulate!();
    let mut nodes = cluster();
    nodes[2].ok("CONFIG SET witness yes");
    nodes[2].await_error("CLUSTER ADDSLOTS 0", "is a witness");
    nodes[0].ok("SET k1 kept");
    nodes[1].replicate(&nodes[0]);
    nodes.iter().for_each(|node| node.await_in_sync(&nodes[1]));
    assert_eq!(nodes[0].error("CLUSTER FAILOVER"), "ERR You should send CLUSTER FAILOVER to a replica");
    nodes[1].ok("CLUSTER FAILOVER");
    assert_eq!(nodes[1].run("GET k1"), "kept");
    nodes[0].await_error("GET k1", "MOVED ");

    nodes.iter().for_each(|node| node.await_in_sync(&nodes[0]));
    let give_up = format!("CLUSTER FORCE-EMPTY {}", nodes[0].id());
    nodes[2].refuses(&give_up, "is not offline");
    nodes[..2].iter_mut().for_each(Server::kill);
    nodes[..2].iter_mut().for_each(Server::restart);
    nodes[2].await_text("CLUSTER INFO", "cluster_shards_offline:1");
    assert!(nodes[1].error("GET k1").starts_with("CLUSTERDOWN "));
    nodes[2].ok(&give_up);
    nodes[0].await_reply("SET k1 new", "OK");
}

/// Counts twice, and is busy in between for longer than a primary may be silent.
const SLOW: &str = "redis.call('INCR', KEYS[1]) \
    local function now() return redis.call('INFO', 'server'):match('server_time_usec:(%d+)') / 1000 end \
    local begun = now() repeat until now() - begun > 700 \
    return redis.call('INCR', KEYS[1])";

#[test]
fn a_planned_switch_waits_for_a_command_that_takes_long() {
    simulate!();
    let nodes = shard::<3>(OPTIONS);
    nodes[0].ok("CONFIG SET busy-reply-threshold 1");
    std::thread::scope(|threads| {
        let slow = threads.spawn(|| nodes[0].try_command(&["EVAL", SLOW, "1", "n"]));
        nodes[0].await_error("PING", "BUSY ");
        nodes[1].ok("CLUSTER FAILOVER");
        let counted = slow.join().expect("no panic").expect("an answer");
        assert_eq!(counted, Frame::Integer(2), "it was answered, and is not in doubt");
    });
    assert_eq!(nodes[1].run("GET n"), "2");
}

#[test]
fn scripts_and_watches_follow_a_planned_switch() {
    simulate!();
    let nodes = shard::<3>(OPTIONS);
    let count = || {
        let counted =
            |node: &Server| node.try_command(&["EVAL", "return redis.call('INCR', KEYS[1])", "1", "n"]);
        let mut times = 0_u64;
        loop {
            let answer = counted(&nodes[0]).expect("an answer");
            if answer.as_integer().is_none() {
                return (times, answer);
            }
            times += 1;
        }
    };
    for _ in 0..5 {
        let before: u64 = nodes[0].run("INCR n").parse().expect("a number");
        let counts = std::thread::scope(|threads| {
            let clients = [(); 4].map(|()| threads.spawn(count));
            eventually("they count", || nodes[0].run("GET n") != before.to_string());
            nodes[1].ok("CLUSTER FAILOVER");
            assert_eq!(nodes[1].run("WATCH n"), "OK");
            clients.map(|client| client.join().expect("no panic"))
        });
        for (_, last) in &counts {
            assert!(matches!(last, Frame::Error(text) if text.starts_with("MOVED ")), "{last:?}");
        }
        let times: u64 = counts.iter().map(|(times, _)| times).sum();
        assert_eq!(nodes[1].run("GET n"), (before + times).to_string());
        eventually("the old one follows", || is_in_sync(&nodes[1], &nodes[0]));
        nodes[0].take_over();
    }
}

/// Two nodes hold the data, and a third one only votes.
#[test]
fn with_a_witness_one_copy_goes_on_and_one_that_hears_nobody_falls_silent() {
    simulate!();
    let mut nodes = cluster();
    nodes[2].ok("CONFIG SET witness yes");
    nodes[2].await_error("CLUSTER ADDSLOTS 0", "is a witness");
    nodes[0].ok("SET k1 kept");
    nodes[1].ok(&format!("CLUSTER REPLICATE {}", nodes[0].id()));
    nodes[2].await_in_sync(&nodes[1]);
    nodes[0].kill();
    nodes[1].await_reply("GET k1", "kept");

    nodes[0].restart();
    eventually("the old primary follows", || is_in_sync(&nodes[1], &nodes[0]));
    let reads = |node: &Server| node.last_reply(&["READONLY", "GET k1"]);
    assert_eq!(reads(&nodes[0]), "$4");
    // Nobody can replace the primary now, or tell the copy that it is out of date.
    nodes[1..].iter_mut().for_each(Server::kill);
    eventually("the copy does not answer", || reads(&nodes[0]).starts_with('-'));
}

/// Waits until five of the six nodes vote, and returns the index of the other.
fn await_watcher(nodes: &[Server; 6]) -> usize {
    await_everywhere(nodes, "cluster_metadata_voters", "5");
    let is_watcher = |node: &Server| {
        node.log()
            .lines()
            .rfind(|line| line.contains("Raft role changed"))
            .is_some_and(|line| line.ends_with("watcher"))
    };
    let mut watchers = Vec::new();
    eventually("one node is a watcher", || {
        watchers = (0..6).filter(|&index| is_watcher(&nodes[index])).collect();
        watchers.len() == 1
    });
    watchers[0]
}

#[test]
fn a_node_outside_the_metadata_group_names_the_leader_while_there_is_one() {
    simulate!();
    let mut nodes = join(blank::<6>(OPTIONS));
    let watcher = await_watcher(&nodes);
    nodes.swap(0, watcher);
    let leader = |node: &Server| node.cluster_info("cluster_metadata_leader");
    eventually("it names the leader", || {
        !leader(&nodes[0]).is_empty() && leader(&nodes[0]) == leader(&nodes[1])
    });
    nodes[1..4].iter_mut().for_each(Server::kill);
    eventually("it names none", || leader(&nodes[0]).is_empty());
}

/// Only five nodes vote. The sixth may follow the very node that is gone.
#[test]
fn a_replica_outside_the_metadata_group_takes_over() {
    simulate!();
    let mut nodes = join(blank::<6>(OPTIONS));
    let replica = await_watcher(&nodes);
    nodes[replica].ok(&format!("CLUSTER REPLICATE {}", nodes[0].id()));
    nodes[1].await_in_sync(&nodes[replica]);
    assert_eq!(nodes[0].converse(&["SET k acknowledged", "WAIT 1 20000"]), ["+OK", ":1"]);
    nodes[0].kill();
    nodes[replica].await_reply("GET k", "acknowledged");
}
