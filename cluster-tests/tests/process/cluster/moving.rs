//! What else may happen while slots move, and what operators are told meanwhile.

use std::thread;

use nuthatch_harness::{Server, eventually};

use super::{SERVER, all_and_nothing};

/// The slot of `a`.
pub(super) const SLOT: u16 = 15_495;

/// How many keys a slow move has.
const KEYS: usize = 40;

pub(super) fn id(node: &Server) -> String {
    node.command("CLUSTER MYID")
}

pub(super) fn send(from: &Server, to: &Server) {
    from.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {}", id(to)));
}

/// Begins a move that takes more than a minute.
pub(super) fn send_slowly(from: &Server, to: &Server) {
    for key in 0..KEYS {
        eventually("it is written", || from.command(&format!("SETRANGE {{a}}{key} 99999 x")) == "100000");
    }
    from.ok("CONFIG SET cluster-migration-max-rate 50kb");
    send(from, to);
    eventually("keys are on their way", || to.command("CLUSTER GETSLOTMIGRATIONS").contains("copying"));
}

fn await_all(node: &Server) {
    eventually("the slot has come", || node.command("DBSIZE") == KEYS.to_string());
}

/// A third node, which copies that one.
pub(super) fn replica_of(primary: &Server) -> Server {
    let replica = Server::start(SERVER, &[]);
    replica.ok(&format!("CLUSTER MEET 127.0.0.1 {}", primary.port));
    eventually("it is taken on", || replica.command(&format!("CLUSTER REPLICATE {}", id(primary))) == "OK");
    eventually("it is in sync", || primary.command("WAIT 1 100") == "1");
    eventually("three nodes vote", || replica.command("CLUSTER INFO").contains("cluster_metadata_voters:3"));
    replica
}

/// The thread that replicates waited for the script with what had come, and the replica took over.
#[test]
fn a_slow_script_at_the_target_costs_it_nothing() {
    let [source, target] = all_and_nothing();
    source.ok(&format!("CLUSTER SETSLOT 0 NODE {}", id(&target)));
    let _replica = replica_of(&target);
    send_slowly(&source, &target);
    // All stand still, as for a script.
    target.ok("DEBUG SLEEP 3");
    source.ok("CONFIG SET cluster-migration-max-rate 0");
    await_all(&target);
    assert_eq!(target.info("role"), "master");
}

#[test]
fn a_node_that_slots_are_on_their_way_to_is_not_drained() {
    let [source, target] = all_and_nothing();
    send_slowly(&source, &target);
    let drain = format!("CLUSTER NODE DRAIN {}", id(&target));
    let applied = || {
        source
            .command("CLUSTER INFO")
            .lines()
            .find(|line| line.contains("metadata_applied"))
            .map(str::to_owned)
    };
    assert_eq!(source.command(&drain), "DRAINING 1 slots are left");
    eventually("to ask again is no work for the metadata group", || {
        let before = applied().expect("it is told");
        assert_eq!(source.command(&drain), "DRAINING 1 slots are left");
        applied() == Some(before)
    });
}

#[test]
fn nor_is_the_replica_of_a_primary_that_is_gone() {
    let [mut primary, mut other] = all_and_nothing();
    let replica = replica_of(&primary);
    let drain = format!("CLUSTER NODE DRAIN {}", id(&replica));
    eventually("it is not needed", || replica.command(&drain) == "OK");
    other.kill();
    primary.kill();
    assert!(replica.command(&drain).contains("last copy"));
}

#[test]
fn a_slot_that_has_come_back_is_promised_to_nobody() {
    let [first, second] = all_and_nothing();
    first.ok(&format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", id(&second)));
    eventually("it has gone", || second.command("SET {a}stays 1") == "OK");
    send(&second, &first);
    eventually("it is back", || first.command("GET {a}stays") == "1");
    assert!(first.command(&format!("CLUSTER GETKEYSINSLOT {SLOT} 1")).contains("stays"));
}

#[test]
fn a_move_goes_on_when_its_source_has_failed_over() {
    let [mut source, target] = all_and_nothing();
    let _replica = replica_of(&source);
    send_slowly(&source, &target);
    eventually("the replica has all", || source.command("WAIT 1 100") == "1");
    source.kill();
    await_all(&target);
}

#[test]
fn what_a_busy_target_has_not_dropped_yet_does_not_come_back() {
    let [source, target] = all_and_nothing();
    let (_voter, give) = (replica_of(&source), format!("CLUSTER SETSLOT {SLOT} NODE {}", id(&target)));
    send_slowly(&source, &target);
    eventually("a key has come", || target.command("DEBUG HIDDEN-KEYS") != "0");
    thread::scope(|scope| {
        scope.spawn(|| target.ok("DEBUG SLEEP 2"));
        (0..KEYS).for_each(|key| _ = source.command(&format!("DEL {{a}}{key}")));
        source.command("CLUSTER CANCELSLOTMIGRATIONS");
        source.ok(&give);
    });
    eventually("it serves the slot", || target.command("EXISTS a") == "0");
    assert_eq!(target.command("DBSIZE"), "0");
}

#[test]
fn no_key_is_evicted_for_slots_that_come_unless_that_is_allowed() {
    let [source, target] = all_and_nothing();
    // The slot of `b`.
    source.ok(&format!("CLUSTER SETSLOT 3300 NODE {}", id(&target)));
    for key in 0..KEYS {
        eventually("it is written", || target.command(&format!("SETRANGE {{b}}{key} 999999 x")) == "1000000");
    }
    // One value, which takes all its room when little of it has come.
    assert_eq!(source.command("SETRANGE {a}large 19999999 x"), "20000000");
    let limit = target.info("used_memory").parse::<u64>().expect("a number") + 14_000_000;
    target.ok(&format!("CONFIG SET maxmemory-policy allkeys-lru maxmemory {limit}"));
    send(&source, &target);
    eventually("it is refused", || {
        target.converse(&["SET b 1"; 100]);
        source.command("CLUSTER GETSLOTMIGRATIONS").contains("out of memory")
    });
    assert_eq!(target.info("evicted_keys"), "0");

    target.ok("CONFIG SET cluster-migration-evicts yes");
    send(&source, &target);
    eventually("the slot has come", || target.command("EXISTS a") == "0");
    eventually("room is made", || target.info("evicted_keys") != "0");
}

#[test]
fn who_waits_in_a_slot_is_sent_after_it_and_goes_on_there() {
    let [source, target] = all_and_nothing();
    let replica = replica_of(&source);
    eventually("it is written", || source.command("XGROUP CREATE {a}s g 0 MKSTREAM") == "OK");
    let (read, consume) = ("XREAD BLOCK 0 STREAMS {a}s $", "XREADGROUP GROUP g c BLOCK 0 STREAMS {a}s >");
    let waits = |ending: &dyn Fn()| {
        thread::scope(|scope| {
            let all = [(&source, "BLPOP {a}l 0"), (&source, read), (&source, consume), (&replica, read)];
            let all = all
                .map(|(node, command)| scope.spawn(move || node.converse(&["READONLY", command]).remove(1)));
            eventually("all wait", || {
                [&source, &replica].map(|node| node.info("blocked_clients")) == ["3", "1"]
            });
            ending();
            all.map(|client| client.join().expect("it is answered"))
        })
    };
    let served = waits(&|| _ = source.converse(&["RPUSH {a}l first", "XADD {a}s 1 f first"]));
    assert_eq!(served, ["*2", "*1", "*1", "*1"]);
    let (sent, moved) =
        (waits(&|| send(&source, &target)), format!("MOVED {SLOT} 127.0.0.1:{}", target.port));
    assert!(sent.iter().all(|reply| reply.contains(&moved)), "{sent:?}");

    eventually("the slot has come", || target.command("XADD {a}s 2 f second") == "2-0");
    let next = target.command(consume);
    assert!(next.contains("second") && !next.contains("first"), "{next}");
    assert_eq!(target.command("XACK {a}s g 1 2"), "2");
}

#[test]
fn of_two_copies_only_one_is_drained() {
    let [primary, _other] = all_and_nothing();
    let replica = replica_of(&primary);
    let drain = |node| primary.command(&format!("CLUSTER NODE DRAIN {}", id(node)));
    eventually("it has handed over", || drain(&primary) == "OK");
    eventually("it is in sync again", || replica.command("WAIT 1 100") == "1");
    assert!(drain(&replica).contains("not drained"));
    primary.ok(&format!("CLUSTER NODE WEIGHT {} 100", id(&primary)));
    eventually("the other may go instead", || drain(&replica) == "OK");
}

#[test]
fn clients_have_no_more_memory_while_slots_come() {
    let [mut source, target] = all_and_nothing();
    source.ok(&format!("CLUSTER SETSLOT 3300 NODE {}", id(&target)));
    let used = || target.info("used_memory").parse::<u64>().expect("a number");
    let before = used();
    target.ok(&format!("CONFIG SET maxmemory {}", before + 30_000_000));
    for key in 0..100 {
        eventually("it is written", || source.command(&format!("SETRANGE {{a}}{key} 999999 x")) == "1000000");
    }
    source.ok("CONFIG SET cluster-migration-max-rate 5mb");
    send(&source, &target);
    eventually("much has come", || used() > before + 10_000_000);
    // Of two nodes one cannot decide that the move is over.
    source.kill();
    (0..60).for_each(|key| _ = target.command(&format!("SETRANGE {{b}}{key} 999999 x")));
    assert!(used() < before + 35_000_000, "{} bytes more", used() - before);
}

#[test]
fn of_two_that_are_drained_at_once_the_one_that_may_go_does_not_take_over() {
    let [primary, _other] = all_and_nothing();
    let replica = replica_of(&primary);
    let asked = [&primary, &replica].map(|node| (node, format!("CLUSTER NODE DRAIN {}", id(node))));
    let answers = thread::scope(|scope| {
        let asking = asked.each_ref().map(|(node, drain)| scope.spawn(|| node.command(drain)));
        asking.map(|asking| asking.join().expect("it is answered"))
    });
    for ((node, _), _) in asked.iter().zip(answers).filter(|(_, answer)| answer == "OK") {
        eventually("who may go is no primary", || node.info("role") == "slave");
    }
    eventually("one may go", || asked.iter().any(|(node, drain)| node.command(drain) == "OK"));
}

#[test]
fn a_replica_that_was_drained_before_its_shard_had_slots_is_no_heir() {
    let [source, primary] = all_and_nothing();
    let replica = replica_of(&primary);
    let drain = |node| primary.command(&format!("CLUSTER NODE DRAIN {}", id(node)));
    eventually("it is not needed", || drain(&replica) == "OK");
    send(&source, &primary);
    eventually("the slot has come", || primary.command("SET a 1") == "OK");
    assert!(drain(&primary).contains("not drained"));
}

#[test]
fn no_key_is_evicted_to_send_a_long_element() {
    let [source, target] = all_and_nothing();
    eventually("it is written", || source.command("SET b 1") == "OK");
    source.try_command(&["HSET", "a", "f", &"x".repeat(40_000_000)]).expect("it answers");
    let used = || source.info("used_memory").parse::<u64>().expect("a number");
    eventually("the request is freed", || used() < 70_000_000);
    source.ok(&format!("CONFIG SET maxmemory-policy allkeys-lru maxmemory {}", used() + 20_000_000));
    // On a busy machine the slowest pace would take more than the test's minute.
    source.ok("CONFIG SET cluster-migration-max-latency 0");
    send(&source, &target);
    eventually("the slot has come", || {
        source.converse(&["SET b 1"; 100]);
        target.command("EXISTS {a}none") == "0"
    });
    assert_eq!([source.info("evicted_keys"), target.command("HSTRLEN a f")], ["0", "40000000"]);
}

#[test]
fn what_commands_cost_is_told_by_slot_until_the_slot_leaves() {
    let [source, target] = all_and_nothing();
    let told = |wish: &str| source.command(&format!("CLUSTER SLOT-STATS {wish}"));
    let traffic = || {
        let told = told(&format!("SLOTSRANGE {SLOT} {SLOT}"));
        let numbers =
            told.split(|letter: char| !letter.is_ascii_digit()).filter_map(|word| word.parse().ok());
        numbers.collect::<Vec<u64>>().last_chunk().copied()
    };
    eventually("it is written", || source.command("SET b 1") == "OK");
    assert!(told("ORDERBY cpu-usec").contains("Unrecognized sort metric"));
    source.ok("CONFIG SET cluster-slot-stats-enabled yes");
    // Each is counted once: on its own, in a transaction, as a script, and when it has waited.
    source.converse(&["SET a 1", "MULTI", "GET a", "EXEC"]);
    source.command("BLPOP {a}l 0.01");
    source.command("EVAL return(redis.call('GET',KEYS[1])) 1 a");
    assert_eq!(traffic(), Some([27 + 20 + 35 + 68, 5 + 7 + 5 + 7]));
    assert!(told("ORDERBY cpu-usec LIMIT 1").contains(&SLOT.to_string()));
    send(&source, &target);
    eventually("the slot has gone", || target.command("GET a") == "1");
    send(&target, &source);
    eventually("it is back", || source.command("GET a") == "1");
    assert_eq!(traffic(), Some([20, 7]));
    source.ok("CONFIG RESETSTAT");
    assert_eq!(traffic(), Some([0, 0]));
}
