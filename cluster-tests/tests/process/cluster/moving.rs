//! What else may happen while slots move, and what operators are told meanwhile.

use std::thread;

use nuthatch_harness::{Server, eventually};

use super::{SERVER, all_and_nothing, blank, join};

/// The slot of `a`.
pub(super) const SLOT: u16 = 15_495;

/// How many keys a slow move has.
const KEYS: usize = 40;

pub(super) fn send(from: &Server, to: &Server) {
    from.start_migration(SLOT..=SLOT, to);
}

/// Begins a move that takes more than a minute.
pub(super) fn send_slowly(from: &Server, to: &Server) {
    for key in 0..KEYS {
        from.await_reply(&format!("SETRANGE {{a}}{key} 99999 x"), "100000");
    }
    from.ok("CONFIG SET cluster-migration-max-rate 50kb");
    send(from, to);
    to.await_text("CLUSTER GETSLOTMIGRATIONS", "copying");
}

fn drain(node: &Server) -> String {
    format!("CLUSTER NODE DRAIN {}", node.id())
}

fn await_all(node: &Server) {
    node.await_reply("DBSIZE", &KEYS.to_string());
}

/// A third node, which copies that one.
pub(super) fn replica_of(primary: &Server) -> Server {
    let replica = Server::start(SERVER, &[]);
    replica.meet(primary);
    replica.replicate(primary);
    primary.await_reply("WAIT 1 100", "1");
    replica.await_text("CLUSTER INFO", "cluster_metadata_voters:3");
    replica
}

#[test]
fn workers_move_small_slots_in_few_migrations() {
    simulate!();
    let [source, target] = crate::blank(&["--io-threads", "4"]);
    source.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    target.meet(&source);
    source.await_reply("SET a 1", "OK");
    // The slots of `b` and `f` are in the first range, and those of `a` and `e` in the second.
    let tags = ["a", "b", "b", "c", "d", "e", "f", "g"].iter().cycle();
    let writes =
        Vec::from_iter(tags.zip(0..400).map(|(tag, key)| format!("SETRANGE {{{tag}}}{key} 29999 x")));
    source.run_all(&Vec::from_iter(writes.iter().map(String::as_str)));
    // The target has to ask for the source's size.
    target.await_text("CLUSTER INFO", "cluster_state:ok");
    target.start_migration(3072..=4095, &target);
    target.await_reply("DBSIZE", "150");
    assert!(!source.run("CLUSTER GETSLOTMIGRATIONS").contains("failed"));
    source.start_migration(15_360..=16_383, &target);
    target.await_reply("DBSIZE", "251");
    source.await_text("CLUSTER GETSLOTMIGRATIONS", "15360-15871");
}

/// The thread that replicates waited for the script with what had come, and the replica took over.
#[test]
fn a_slow_script_at_the_target_costs_it_nothing() {
    simulate!();
    let [source, target] = all_and_nothing();
    source.ok(&format!("CLUSTER SETSLOT 0 NODE {}", target.id()));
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
    simulate!();
    let [source, target] = all_and_nothing();
    send_slowly(&source, &target);
    let drain = format!("CLUSTER NODE DRAIN {}", target.id());
    let applied = || source.cluster_info("cluster_metadata_applied");
    assert_eq!(source.run(&drain), "DRAINING 1 slots are left");
    eventually("to ask again is no work for the metadata group", || {
        let before = applied();
        assert_eq!(source.run(&drain), "DRAINING 1 slots are left");
        applied() == before
    });
}

#[test]
fn nor_is_the_replica_of_a_primary_that_is_gone() {
    simulate!();
    let [mut primary, mut other] = all_and_nothing();
    let replica = replica_of(&primary);
    let drain = format!("CLUSTER NODE DRAIN {}", replica.id());
    replica.await_reply(&drain, "OK");
    other.kill();
    primary.kill();
    replica.refuses(&drain, "last copy");
}

#[test]
fn a_slot_that_has_come_back_is_promised_to_nobody() {
    simulate!();
    let [first, second] = all_and_nothing();
    first.ok(&format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", second.id()));
    second.await_reply("SET {a}stays 1", "OK");
    send(&second, &first);
    first.await_reply("GET {a}stays", "1");
    assert!(first.run(&format!("CLUSTER GETKEYSINSLOT {SLOT} 1")).contains("stays"));
}

#[test]
fn a_move_goes_on_when_its_source_has_failed_over() {
    simulate!();
    let [mut source, target] = all_and_nothing();
    let _replica = replica_of(&source);
    send_slowly(&source, &target);
    source.await_reply("WAIT 1 100", "1");
    source.kill();
    await_all(&target);
}

#[test]
fn what_a_busy_target_has_not_dropped_yet_does_not_come_back() {
    simulate!();
    let [source, target] = all_and_nothing();
    let (_voter, give) = (replica_of(&source), format!("CLUSTER SETSLOT {SLOT} NODE {}", target.id()));
    send_slowly(&source, &target);
    eventually("a key has come", || target.run("DEBUG HIDDEN-KEYS") != "0");
    thread::scope(|scope| {
        scope.spawn(|| target.ok("DEBUG SLEEP 2"));
        (0..KEYS).for_each(|key| _ = source.run(&format!("DEL {{a}}{key}")));
        source.run("CLUSTER CANCELSLOTMIGRATIONS");
        source.ok(&give);
    });
    target.await_reply("EXISTS a", "0");
    assert_eq!(target.run("DBSIZE"), "0");
}

#[test]
fn no_key_is_evicted_for_slots_that_come_unless_that_is_allowed() {
    simulate!();
    let [source, target] = all_and_nothing();
    // The slot of `b`.
    source.ok(&format!("CLUSTER SETSLOT 3300 NODE {}", target.id()));
    for key in 0..KEYS {
        target.await_reply(&format!("SETRANGE {{b}}{key} 999999 x"), "1000000");
    }
    // One value, which takes all its room when little of it has come.
    assert_eq!(source.run("SETRANGE {a}large 19999999 x"), "20000000");
    let limit = target.number("used_memory") + 14_000_000;
    target.ok(&format!("CONFIG SET maxmemory-policy allkeys-lru maxmemory {limit}"));
    send(&source, &target);
    eventually("it is refused", || {
        target.run_all(&["SET b 1"; 100]);
        source.run("CLUSTER GETSLOTMIGRATIONS").contains("out of memory")
    });
    assert_eq!(target.info("evicted_keys"), "0");

    target.ok("CONFIG SET cluster-migration-evicts yes");
    send(&source, &target);
    target.await_reply("EXISTS a", "0");
    eventually("room is made", || target.info("evicted_keys") != "0");
}

#[test]
fn who_waits_in_a_slot_is_sent_after_it_and_goes_on_there() {
    simulate!();
    let [source, target] = all_and_nothing();
    let replica = replica_of(&source);
    source.await_reply("XGROUP CREATE {a}s g 0 MKSTREAM", "OK");
    let (read, consume) = ("XREAD BLOCK 0 STREAMS {a}s $", "XREADGROUP GROUP g c BLOCK 0 STREAMS {a}s >");
    let waits = |ending: &dyn Fn()| {
        thread::scope(|scope| {
            let all = [(&source, "BLPOP {a}l 0"), (&source, read), (&source, consume), (&replica, read)];
            let all = all.map(|(node, command)| scope.spawn(move || node.last_reply(&["READONLY", command])));
            eventually("all wait", || {
                [&source, &replica].map(|node| node.info("blocked_clients")) == ["3", "1"]
            });
            ending();
            all.map(|client| client.join().expect("it is answered"))
        })
    };
    let served = waits(&|| source.run_all(&["RPUSH {a}l first", "XADD {a}s 1 f first"]));
    assert_eq!(served, ["*2", "*1", "*1", "*1"]);
    let (sent, moved) =
        (waits(&|| send(&source, &target)), format!("MOVED {SLOT} 127.0.0.1:{}", target.port));
    assert!(sent.iter().all(|reply| reply.contains(&moved)), "{sent:?}");

    target.await_reply("XADD {a}s 2 f second", "2-0");
    let next = target.run(consume);
    assert!(next.contains("second") && !next.contains("first"), "{next}");
    assert_eq!(target.run("XACK {a}s g 1 2"), "2");
}

#[test]
fn of_two_copies_only_one_is_drained() {
    simulate!();
    let [primary, _other] = all_and_nothing();
    let replica = replica_of(&primary);
    primary.await_reply(&drain(&primary), "OK");
    eventually("the replica learns of its promotion", || replica.info("role") == "master");
    replica.await_reply("WAIT 1 100", "1");
    primary.refuses(&drain(&replica), "not drained");
    primary.ok(&format!("CLUSTER NODE WEIGHT {} 100", primary.id()));
    primary.await_reply(&drain(&replica), "OK");
}

#[test]
fn clients_have_no_more_memory_while_slots_come() {
    simulate!();
    // With save points, the buffers of a temporary append log would count too.
    let [mut source, target] = join(blank(&["--save", ""]));
    source.ok(&format!("CLUSTER SETSLOT 3300 NODE {}", target.id()));
    let used = || target.number("used_memory");
    let before = used();
    target.ok(&format!("CONFIG SET maxmemory {}", before + 30_000_000));
    for key in 0..100 {
        source.await_reply(&format!("SETRANGE {{a}}{key} 999999 x"), "1000000");
    }
    source.ok("CONFIG SET cluster-migration-max-rate 5mb");
    send(&source, &target);
    eventually("much has come", || used() > before + 10_000_000);
    // Of two nodes one cannot decide that the move is over.
    source.kill();
    for error in (0..60).filter_map(|key| target.try_run(&format!("SETRANGE {{b}}{key} 999999 x")).err()) {
        assert!(error.starts_with("OOM") || error.starts_with("CLUSTERDOWN"), "{error}");
    }
    assert!(used() < before + 35_000_000, "{} bytes more", used() - before);
}

#[test]
fn of_two_that_are_drained_at_once_the_one_that_may_go_does_not_take_over() {
    simulate!();
    let [primary, _other] = all_and_nothing();
    let replica = replica_of(&primary);
    let asked = [&primary, &replica].map(|node| (node, format!("CLUSTER NODE DRAIN {}", node.id())));
    let is_drained = |node: &Server, drain: &str| match node.try_run(drain) {
        Ok(reply) => reply == "OK",
        Err(error) if error.contains("not drained") || error.starts_with("TRYAGAIN") => false,
        Err(error) => panic!("{error}"),
    };
    let answers = thread::scope(|scope| {
        let asking = asked.each_ref().map(|(node, drain)| scope.spawn(|| is_drained(node, drain)));
        asking.map(|asking| asking.join().expect("it is answered"))
    });
    for ((node, _), _) in asked.iter().zip(answers).filter(|&(_, is_drained)| is_drained) {
        eventually("who may go is no primary", || node.info("role") == "slave");
    }
    eventually("one may go", || asked.iter().any(|(node, drain)| is_drained(node, drain)));
}

#[test]
fn a_replica_that_was_drained_before_its_shard_had_slots_is_no_heir() {
    simulate!();
    let [source, primary] = all_and_nothing();
    let replica = replica_of(&primary);
    primary.await_reply(&drain(&replica), "OK");
    send(&source, &primary);
    primary.await_reply("SET a 1", "OK");
    primary.refuses(&drain(&primary), "not drained");
}

#[test]
fn no_key_is_evicted_to_send_a_long_element() {
    simulate!();
    let [source, target] = all_and_nothing();
    source.await_reply("SET b 1", "OK");
    source.connect().run_words(&["HSET", "a", "f", &"x".repeat(40_000_000)]);
    let used = || source.number("used_memory");
    eventually("the request is freed", || used() < 70_000_000);
    source.ok(&format!("CONFIG SET maxmemory-policy allkeys-lru maxmemory {}", used() + 20_000_000));
    send(&source, &target);
    eventually("the slot has come", || {
        source.run_all(&["SET b 1"; 100]);
        target.answers("EXISTS {a}none", "0")
    });
    assert_eq!([source.info("evicted_keys"), target.run("HSTRLEN a f")], ["0", "40000000"]);
}

#[test]
fn what_commands_cost_is_told_by_slot_until_the_slot_leaves() {
    simulate!();
    let [source, target] = all_and_nothing();
    let told = |wish: &str| source.run(&format!("CLUSTER SLOT-STATS {wish}"));
    let traffic = || {
        let told = told(&format!("SLOTSRANGE {SLOT} {SLOT}"));
        let numbers =
            told.split(|letter: char| !letter.is_ascii_digit()).filter_map(|word| word.parse().ok());
        numbers.collect::<Vec<u64>>().last_chunk().copied()
    };
    source.await_reply("SET b 1", "OK");
    source.refuses("CLUSTER SLOT-STATS ORDERBY cpu-usec", "Unrecognized sort metric");
    source.ok("CONFIG SET cluster-slot-stats-enabled yes");
    // Each is counted once: on its own, in a transaction, as a script, and when it has waited.
    source.run_all(&["SET a 1", "MULTI", "GET a", "EXEC"]);
    source.run("BLPOP {a}l 0.01");
    source.run("EVAL return(redis.call('GET',KEYS[1])) 1 a");
    assert_eq!(traffic(), Some([27 + 20 + 35 + 68, 5 + 7 + 5 + 7]));
    assert!(told("ORDERBY cpu-usec LIMIT 1").contains(&SLOT.to_string()));
    send(&source, &target);
    target.await_reply("GET a", "1");
    send(&target, &source);
    source.await_reply("GET a", "1");
    assert_eq!(traffic(), Some([20, 7]));
    source.ok("CONFIG RESETSTAT");
    assert_eq!(traffic(), Some([0, 0]));
}
