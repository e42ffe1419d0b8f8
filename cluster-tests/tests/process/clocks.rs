//! Wall clocks that are wrong, and their corrections. `lifecycle` mixes these with other events.

use std::fs;

use nuthatch_harness::{Kind, Machine, Peer, Server, eventually};
use nuthatch_proto::resp::Frame;

use crate::{SERVER, join};

const TWO_HOURS: i64 = 7200;
const HOUR_MS: i64 = 3_600_000;
const KEEP_TTLS: [&str; 2] = ["--clock-forward-jump", "correction"];

/// Stores each kind of time: two expiry times an hour ahead, and a delivery an hour ago.
fn store_times(server: &Server, tag: &str) {
    let lines = [
        "SET {}key 1 EX 3600",
        "HSETEX {}hash EX 3600 FIELDS 1 f 1",
        "XADD {}stream 1-1 f 1",
        "XGROUP CREATE {}stream g 0",
        "XCLAIM {}stream g c 0 1-1 FORCE IDLE 3600000",
    ];
    for line in lines {
        server.run(&line.replace("{}", tag));
    }
}

/// The first integer in a command's reply.
fn integer(server: &Server, line: &str) -> Option<i64> {
    fn first(reply: &Frame) -> Option<i64> {
        reply.as_integer().or_else(|| reply.as_elements()?.iter().find_map(first))
    }
    let mut connection = server.connect();
    // A standalone server refuses it, and needs none.
    let _ = connection.say("READONLY");
    first(&connection.ask(line).expect("the server answers"))
}

fn is_near(time: Option<i64>, expected: i64) -> bool {
    time.is_some_and(|time| time.abs_diff(expected) < 600_000)
}

fn has_times(server: &Server, tag: &str) -> bool {
    ["PTTL {}key", "HPTTL {}hash FIELDS 1 f", "XPENDING {}stream g - + 1"]
        .iter()
        .all(|line| is_near(integer(server, &line.replace("{}", tag)), HOUR_MS))
}

fn correct(machine: &mut Machine, server: &Server) {
    machine.set_clock_error(0);
    eventually("the server follows the wall clock", || machine.is_followed_by(server));
}

#[test]
fn a_correction_keeps_ttls_and_moves_absolute_times() {
    simulate!();
    for error in [-TWO_HOURS, TWO_HOURS] {
        let mut machine = Machine::new(error);
        let server = machine.start(Kind::Standalone, SERVER, &KEEP_TTLS);
        store_times(&server, "");
        correct(&mut machine, &server);
        assert!(has_times(&server, ""));

        let (now, at) = (machine.now_ms(), machine.now_ms() + HOUR_MS);
        server.ok(&format!("SET key 1 PXAT {at}"));
        server.run(&format!("HPEXPIREAT hash {at} FIELDS 1 f"));
        server.run(&format!("XCLAIM stream g c 0 1-1 TIME {}", now - HOUR_MS));
        assert!(has_times(&server, ""));
        assert_eq!(
            ["PEXPIRETIME key", "HPEXPIRETIME hash FIELDS 1 f"].map(|line| integer(&server, line)),
            [Some(at); 2]
        );
        assert!(is_near(server.run("XADD stream * f 1").trim_end_matches("-0").parse().ok(), now));
        assert!(is_near(integer(&server, "LASTSAVE").map(|seconds| seconds * 1000), now));

        let other = Server::standalone(SERVER, &[]);
        for (from, to) in [(&server, &other), (&other, &server)] {
            from.run_all(&[&format!("MIGRATE 127.0.0.1 {} '' 0 60000 KEYS key hash stream", to.port)]);
            assert!(has_times(to, "") && from.run("DBSIZE") == "0");
        }
    }
}

#[test]
fn a_forward_jump_counts_as_a_pause_of_the_machine() {
    simulate!();
    let mut machine = Machine::new(-TWO_HOURS);
    let primary = machine.start(Kind::Standalone, SERVER, &[]);
    let replica = Server::standalone(SERVER, &[]);
    replica.follow(&primary);
    let expiry = machine.now_ms() + 3 * HOUR_MS;
    primary.ok("SET short 1 EX 3600");
    primary.ok(&format!("SET long 1 PXAT {expiry}"));
    correct(&mut machine, &primary);
    for server in [&primary, &replica] {
        eventually("the TTL has shrunk", || is_near(integer(server, "PTTL long"), HOUR_MS));
        assert_eq!(integer(server, "PEXPIRETIME long"), Some(expiry));
        assert_eq!(integer(server, "EXISTS short"), Some(0));
    }

    machine.set_clock_error(-TWO_HOURS);
    eventually("the server follows the wall clock", || machine.is_followed_by(&primary));
    assert!(is_near(integer(&primary, "PTTL long"), HOUR_MS), "a jump back is still a correction");
}

#[test]
fn a_correction_reaches_the_disk_and_survives_a_crash_of_the_machine() {
    simulate!();
    for (options, file) in
        [(["--appendonly", "yes"], "appendonlydir/nuthatch-1.clock"), (["--save", "3600 1"], "dump.rdb")]
    {
        let mut machine = Machine::new(-TWO_HOURS);
        let mut server = machine.start(Kind::Standalone, SERVER, &[options, KEEP_TTLS].concat());
        store_times(&server, "");
        server.ok("SAVE");
        let path = server.dir().join(file);
        eventually("the file exists", || path.exists());
        let before = fs::read(&path).unwrap();
        correct(&mut machine, &server);
        eventually("the file changes", || fs::read(&path).unwrap() != before);
        machine.reboot();
        server.restart();
        assert!(has_times(&server, ""), "{options:?}");

        server.kill();
        machine.set_clock_error(-TWO_HOURS);
        machine.reboot();
        server.restart();
        correct(&mut machine, &server);
        assert!(has_times(&server, ""), "a boot with a slow clock has lengthened the TTLs");

        server.stop();
        machine.set_clock_error(TWO_HOURS);
        server.restart();
        assert!(has_times(&server, ""), "a step within one boot is no downtime");

        server.kill();
        machine.set_clock_error(2 * TWO_HOURS);
        machine.reboot();
        server.restart();
        assert_eq!(server.run("EXISTS key hash stream"), "1", "keys expire while the machine is off");
    }
}

#[test]
fn a_chain_of_replicas_follows_the_primarys_clock_without_a_resync() {
    simulate!();
    let mut machines = [-TWO_HOURS, TWO_HOURS, 0].map(Machine::new);
    let [primary, middle, last] =
        machines.each_ref().map(|machine| machine.start(Kind::Standalone, SERVER, &KEEP_TTLS));
    store_times(&primary, "old");
    middle.follow(&primary);
    last.follow(&middle);
    correct(&mut machines[0], &primary);
    // A whole value is replicated in another form than its changes.
    let restore = "return redis.call('RESTORE', KEYS[1], 0, redis.call('DUMP', KEYS[1]), 'REPLACE')";
    for key in ["oldhash", "oldstream"] {
        assert_eq!(primary.try_command(&["EVAL", restore, "1", key]).unwrap().as_text(), Some("OK"));
    }
    store_times(&primary, "new");
    eventually("the replicas have the times", || {
        [&middle, &last].iter().all(|replica| has_times(replica, "old") && has_times(replica, "new"))
    });
    assert_eq!(integer(&last, "PEXPIRETIME oldkey"), integer(&primary, "PEXPIRETIME oldkey"));

    middle.ok("REPLICAOF NO ONE");
    let in_an_hour = machines[1].now_ms() + HOUR_MS;
    eventually("the new primary's clock counts", || {
        is_near(integer(&last, "PEXPIRETIME oldkey"), in_an_hour)
    });
    assert!(has_times(&middle, "old") && has_times(&last, "old"));
    assert_eq!([primary.info("sync_full"), middle.info("sync_full")], ["1", "1"]);
}

#[test]
fn a_replica_that_missed_a_correction_does_not_return_to_its_time() {
    simulate!();
    let mut machine = Machine::new(-TWO_HOURS);
    let primary = machine.start(
        Kind::Standalone,
        SERVER,
        &[["--repl-ping-replica-period", "3600"], KEEP_TTLS].concat(),
    );
    let port = primary.port.to_string();
    let mut replica = Server::standalone(SERVER, &["--appendonly", "yes", "--replicaof", "127.0.0.1", &port]);
    eventually("the link is up", || replica.is_linked());
    replica.stop();
    correct(&mut machine, &primary);
    primary.ok("SET key 1 EX 3600");
    eventually("the correction is old", || integer(&primary, "PTTL key") < Some(HOUR_MS - 3000));
    replica.restart();
    replica.await_reply("GET key", "1");
    assert!(integer(&replica, "PTTL key") < Some(HOUR_MS - 1000));
}

#[test]
fn a_node_that_took_an_earlier_clock_still_frees_expired_keys() {
    simulate!();
    let (machine, primary) = (Machine::new(TWO_HOURS), Server::standalone(SERVER, &[]));
    let server = machine.start(Kind::Standalone, SERVER, &KEEP_TTLS);
    server.ok("SET key 1 EX 3600");
    server.follow(&primary);
    server.ok("REPLICAOF NO ONE");
    server.await_reply("SET key 1 PX 1", "OK");
    eventually("the key is freed", || server.info("expired_keys") == "1");
}

#[test]
fn migrations_and_failovers_keep_ttls_between_different_clocks() {
    simulate!();
    let machines = [-TWO_HOURS, TWO_HOURS, 0].map(Machine::new);
    let [source, target, replica] =
        join(machines.each_ref().map(|machine| machine.start(Kind::Node, SERVER, &KEEP_TTLS)));
    replica.replicate(&target);
    store_times(&source, "{a}");
    // Large values move, and are compared, in pieces.
    let fill =
        "for i = 1, 3000 do redis.call('HSETEX', KEYS[1], 'EX', 3600, 'FIELDS', 1, i, ('x'):rep(200)) end";
    assert_eq!(source.try_command(&["EVAL", fill, "1", "{a}large"]).unwrap().as_error(), None);
    let slot = source.run("CLUSTER KEYSLOT a");
    source.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", target.id()));
    eventually("the slot arrives", || has_times(&target, "{a}") && has_times(&replica, "{a}"));
    replica.take_over();
    let in_an_hour = machines[2].now_ms() + HOUR_MS;
    eventually("the new primary's clock counts", || {
        is_near(integer(&target, "HPEXPIRETIME {a}large FIELDS 1 7"), in_an_hour)
    });
    assert!(has_times(&replica, "{a}"));
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn a_peer_that_replicates_gets_the_corrected_times() {
    for peer in [Peer::Redis8, Peer::Valkey] {
        let mut machine = Machine::new(-TWO_HOURS);
        let (primary, replica) =
            (machine.start(Kind::Standalone, SERVER, &KEEP_TTLS), Server::peer(peer, &[]));
        store_times(&primary, "old");
        replica.follow(&primary);
        correct(&mut machine, &primary);
        eventually("the replica has the old times", || has_times(&replica, "old"));
        store_times(&primary, "new");
        eventually("the replica has the new times", || has_times(&replica, "new"));
    }
}
