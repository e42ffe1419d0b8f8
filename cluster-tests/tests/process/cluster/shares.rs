//! Who gets which slots, who says so, and how nodes go.

use nuthatch_harness::{Server, eventually, wait_for};
use nuthatch_proto::resp::Frame;

use super::moving::SLOT;
use super::{SERVER, all_and_nothing};

/// One more member, without slots.
fn member_of(cluster: &Server, options: &[&str]) -> Server {
    let node = Server::start(SERVER, options);
    node.meet(cluster);
    cluster.await_text("CLUSTER NODES", &node.id());
    node
}

/// The one that has the key `a`, which is set to 1, and the other. Slots that had no owner are told of a moment before they are served.
fn owner_first<'s>(one: &'s Server, other: &'s Server) -> (&'s Server, &'s Server) {
    let is_so = |(owner, other): &(&Server, &Server)| {
        owner.answers("SET a 1", "OK") && other.poll("GET a").is_err_and(|error| error.starts_with("MOVED"))
    };
    wait_for(|| [(one, other), (other, one)].into_iter().find(is_so).ok_or(())).expect("one serves the key")
}

/// They were answered before their votes were given to others, and the last node could decide nothing any more.
#[test]
fn nodes_may_be_ended_as_soon_as_they_are_forgotten() {
    simulate!();
    let first = Server::start(SERVER, &[]);
    let [second, last] = [(); 2].map(|()| member_of(&first, &[]));
    last.await_text("CLUSTER INFO", "cluster_metadata_voters:3");
    for mut node in [first, second] {
        last.ok(&format!("CLUSTER FORGET {}", node.id()));
        node.kill();
    }
    last.ok("CLUSTER ADDSLOTS 0");
}

fn is_even(node: &Server) -> bool {
    node.info("slot_migrations") == "0" && !node.run("CLUSTER REBALANCE DRYRUN").contains("slots from")
}

/// redis-cli said that it had moved slots, and the planner had moved them back already.
#[test]
fn what_is_moved_by_hand_stays_until_a_rebalance_is_asked_for() {
    simulate!();
    let first = Server::start(SERVER, &[]);
    let second = member_of(&first, &[]);
    first.ok("CLUSTER REBALANCE");
    first.await_text("CLUSTER INFO", "cluster_state:ok");
    first.ok("CONFIG SET cluster-auto-rebalance yes");
    let (from, to) = owner_first(&first, &second);
    from.ok(&format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", to.id()));
    to.await_reply("SET a 2", "OK");
    from.await_error("GET a", "MOVED");
    let others: String =
        from.signature().iter().find(|line| line.contains(&from.id())).cloned().unwrap_or_default();
    let ranges =
        others.split(' ').filter(|word| word.bytes().all(|byte| byte == b'-' || byte.is_ascii_digit()));
    let ranges: Vec<_> =
        ranges.filter_map(|range| range.split_once('-')).map(|(a, b)| format!("{a} {b}")).collect();
    from.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {} NODE {}", ranges.join(" "), to.id()));
    eventually("they have moved", || from.info("slot_migrations") == "0");
    assert_eq!(from.error("CLUSTER CANCELSLOTMIGRATIONS"), "ERR No migrations ongoing");
    assert!(!is_even(from));
    from.ok("CLUSTER REBALANCE");
    from.ok("CLUSTER CANCELSLOTMIGRATIONS");
    from.ok("CLUSTER REBALANCE");
    // What is refused halts nothing: it has some of these slots already.
    let refused = to.error(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 16383 NODE {}", to.id()));
    assert!(refused.starts_with("ERR"), "{refused}");
    eventually("they are evened out", || is_even(from));
}

#[test]
fn a_node_that_is_told_to_rebalance_has_a_cluster_do_so_that_was_made_by_hand() {
    simulate!();
    let [first, _second] = all_and_nothing();
    assert!(first.run("CONFIG GET cluster-auto-rebalance").contains("no"));
    let _third = member_of(&first, &["--cluster-auto-rebalance", "yes"]);
    eventually("slots are evened out", || is_even(&first));
}

#[test]
fn a_node_with_keys_of_a_slot_that_has_no_owner_is_not_drained() {
    simulate!();
    let [other, node] = all_and_nothing();
    other.ok(&format!("CLUSTER SETSLOT {SLOT} NODE {}", node.id()));
    node.await_reply("SET a 1", "OK");
    node.ok(&format!("CLUSTER DELSLOTS {SLOT}"));
    let drain = format!("CLUSTER NODE DRAIN {}", node.id());
    node.refuses(&drain, &format!("has keys of slot {SLOT}"));
    other.refuses(&drain, "may have");
    node.ok(&format!("CLUSTER ADDSLOTS {SLOT}"));
    assert_eq!(node.info("shard_weight"), "100", "a refused drain changes nothing");
    assert!(node.run(&drain).starts_with("DRAINING"));
    other.await_reply("GET a", "1");
}

#[test]
fn a_drain_that_does_not_go_on_says_why() {
    simulate!();
    let [full, node] = all_and_nothing();
    full.ok(&format!("CLUSTER SETSLOT {SLOT} NODE {}", node.id()));
    node.await_reply("SET a 1", "OK");
    full.ok("CONFIG SET maxmemory 1");
    let drain = format!("CLUSTER NODE DRAIN {}", node.id());
    eventually("it tells", || node.run(&drain).ends_with("has failed: the target is out of memory"));
}

#[test]
fn asking_for_the_keys_of_a_slot_whose_move_has_failed_does_not_move_it() {
    simulate!();
    let [source, target] = all_and_nothing();
    source.await_reply("SET a 1", "OK");
    target.ok("CONFIG SET maxmemory 1");
    source.ok(&format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", target.id()));
    source.await_text("CLUSTER GETSLOTMIGRATIONS", "out of memory");
    target.ok("CONFIG SET maxmemory 0");
    source.refuses(&format!("CLUSTER GETKEYSINSLOT {SLOT} 1"), "was not moved");
    assert_eq!(source.run("GET a"), "1");
}

/// They were two entries, and between them the planner could begin to make up for the move.
#[test]
fn a_move_by_hand_and_its_halt_are_agreed_on_together() {
    simulate!();
    let first = Server::start(SERVER, &["--enable-debug-command", "yes"]);
    let second = member_of(&first, &["--enable-debug-command", "yes"]);
    first.ok("CLUSTER REBALANCE");
    first.await_text("CLUSTER INFO", "cluster_state:ok");
    let (from, to) = owner_first(&first, &second);
    from.ok("CONFIG SET cluster-migration-max-rate 1");
    from.run("SETRANGE a 9000000 x");
    let applied = || match from.try_command(&["DEBUG", "METADATA"]) {
        Ok(Frame::Array(reply)) => match reply[..] {
            [Frame::Integer(index), _] => index,
            _ => panic!("{reply:?}"),
        },
        other => panic!("{other:?}"),
    };
    // Other entries may come between by chance.
    eventually("it takes one entry", || {
        from.ok("CONFIG SET cluster-auto-rebalance yes");
        let before = applied();
        from.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {}", to.id()));
        let entries = applied() - before;
        from.ok("CLUSTER CANCELSLOTMIGRATIONS");
        entries == 1
    });
}
