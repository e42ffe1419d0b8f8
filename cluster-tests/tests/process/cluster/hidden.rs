//! Copies of slots that nobody is to see: what is on its way, came in vain, or is kept after it has gone.

use nuthatch_harness::{Server, eventually};

use super::all_and_nothing;
use super::moving::{SLOT, replica_of, send, send_slowly};
use crate::ELECTION;

#[test]
fn what_came_in_vain_is_not_served_by_a_target_that_has_missed_the_end() {
    simulate!();
    let [source, target] = all_and_nothing();
    let _voter = replica_of(&source);
    let give = format!("CLUSTER SETSLOT {SLOT} NODE {}", target.id());
    send_slowly(&source, &target);
    eventually("a key has come", || target.run("DEBUG HIDDEN-KEYS") != "0");
    target.signal("STOP");
    // The stopped node may have led the metadata group.
    source.run_after(ELECTION, "CONFIG SET cluster-min-insync 1");
    source.ok("CLUSTER CANCELSLOTMIGRATIONS");
    let take = format!("CLUSTER DELSLOTS {SLOT}");
    assert!(source.error(&take).starts_with("TRYAGAIN"));
    target.signal("CONT");
    source.run_after(&["TRYAGAIN"], &take);
    source.ok(&give);
    target.await_reply("EXISTS a", "0");
    assert_eq!(target.run("DBSIZE"), "0");
}

#[test]
fn a_source_that_is_short_of_memory_keeps_no_copy() {
    simulate!();
    let [source, mut target] = all_and_nothing();
    let _voter = replica_of(&source);
    source.await_reply("SETRANGE a 29999999 x", "30000000");
    send(&source, &target);
    source.await_error("EXISTS a", "MOVED");
    // Nobody else would say that the copy is not needed.
    target.kill();
    source.ok("CONFIG SET maxmemory 25mb");
    source.run_after(&["OOM"], "SET b 1");
}

#[test]
fn no_more_comes_than_evicting_makes_room_for() {
    simulate!();
    let [source, target] = all_and_nothing();
    for key in 0..60 {
        source.await_reply(&format!("SETRANGE {{a}}{key} 999999 x"), "1000000");
    }
    let limit = target.number("used_memory") + 5_000_000;
    target.ok(&format!(
        "CONFIG SET maxmemory-policy allkeys-lru cluster-migration-evicts yes maxmemory {limit}"
    ));
    source.ok("CONFIG SET cluster-migration-max-rate 10mb");
    send(&source, &target);
    source.await_text("CLUSTER GETSLOTMIGRATIONS", "out of memory");
}

#[test]
fn a_snapshot_has_only_the_keys_that_a_node_serves() {
    simulate!();
    let [source, target] = all_and_nothing();
    let saved = |node: &Server| {
        node.save();
        let mut reader = Server::stopped(nuthatch_harness::Kind::Standalone, crate::SERVER, &[]);
        std::fs::copy(node.dir().join("dump.rdb"), reader.dir().join("dump.rdb")).expect("it was saved");
        reader.restart();
        reader.run("DBSIZE")
    };
    send_slowly(&source, &target);
    eventually("a key has come", || target.run("DEBUG HIDDEN-KEYS") != "0");
    assert!(saved(&target) == "0" && saved(&source) != "0");
    source.ok("CONFIG SET cluster-migration-max-rate 0");
    source.await_error("EXISTS a", "MOVED");
    assert_eq!(saved(&source), "0");
}

/// It had the topology before the records, and showed the list as it grew.
#[test]
fn a_replica_that_has_missed_a_move_shows_no_part_of_it() {
    simulate!();
    let [first, second] = all_and_nothing();
    let replica = replica_of(&first);
    let push: Vec<&str> =
        ["RPUSH", "a"].into_iter().chain(std::iter::repeat_n("an element", 10_000)).collect();
    first.await_reply("EXISTS a", "0");
    (0..20).for_each(|_| _ = first.connect().run_words(&push));
    eventually("the replica has all", || replica.last_reply(&["READONLY", "LLEN a"]) == ":200000");
    replica.signal("STOP");
    for (from, to) in [(&first, &second), (&second, &first)] {
        send(from, to);
        to.await_reply("LLEN a", "200000");
    }
    first.run("RPUSH a last");
    replica.signal("CONT");
    eventually("it has caught up", || {
        let length = replica.last_reply(&["READONLY", "LLEN a"]);
        assert!(length.starts_with("-MOVED") || length == ":200000" || length == ":200001", "{length}");
        length == ":200001"
    });
}

#[test]
fn a_node_without_replicas_keeps_a_log_only_while_slots_leave() {
    simulate!();
    let [source, target] = all_and_nothing();
    send_slowly(&source, &target);
    assert_eq!(source.info("repl_backlog_active"), "1");
    source.ok("CLUSTER CANCELSLOTMIGRATIONS");
    eventually("it is given up", || source.info("repl_backlog_active") == "0");
    // What was not logged is not missed by who comes later.
    assert_eq!(source.converse(&["CLIENT DURABILITY insync", "SET a 1"]), ["+OK", "+OK"]);
    let replica = replica_of(&source);
    eventually("the replica has it", || replica.last_reply(&["READONLY", "STRLEN a"]) == ":1");
}
