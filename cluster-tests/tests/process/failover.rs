//! FAILOVER between standalone servers, and the clients that follow it.

mod resync;

use std::thread;

use nuthatch_harness::{Peer, Server, eventually};

use crate::SERVER;

fn follow(replica: &Server, primary: &Server) {
    replica.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
    await_link(replica, primary);
}

fn await_link(replica: &Server, primary: &Server) {
    eventually("the replica is online", || {
        replica.is_linked() && primary.find_info("slave0").is_some_and(|line| line.contains("state=online"))
    });
}

fn pair() -> (Server, Server) {
    let (primary, replica) = (Server::standalone(SERVER, &[]), Server::standalone(SERVER, &[]));
    follow(&replica, &primary);
    (primary, replica)
}

/// Swaps the roles under a writer, and checks that every acknowledged write is on both servers.
fn swap(primary: &Server, replica: &Server) {
    primary.ok("SET n 0");
    let acknowledged = thread::scope(|scope| {
        let mut writer = primary.connect();
        let writer = scope.spawn(move || (0..).take_while(|_| writer.say("INCR n").starts_with(':')).count());
        eventually("the writer runs", || primary.run("GET n") != "0");
        primary.ok("FAILOVER");
        writer.join().expect("the writer ends").to_string()
    });
    await_link(primary, replica);
    assert_eq!([replica.info("role"), primary.info("master_failover_state")], ["master", "no-failover"]);
    assert_eq!([replica.run("GET n"), primary.run("GET n")], [acknowledged.as_str(); 2]);
}

#[test]
fn the_roles_are_swapped_without_losing_a_write() {
    simulate!();
    let (first, second) = pair();
    swap(&first, &second);
    swap(&second, &first);
    assert_eq!([first.info("sync_full"), second.info("sync_full")], ["1", "0"]);
}

#[test]
#[ignore = "needs Redis 7.0"]
fn the_roles_are_swapped_with_redis() {
    let ours = Server::standalone(SERVER, &[]);
    let redis = Server::peer(Peer::Redis7, &["--save", "", "--repl-diskless-sync-delay", "0"]);
    follow(&redis, &ours);
    swap(&ours, &redis);
    assert_eq!(redis.info("sync_partial_ok"), "1");
    // Redis may have reconnected once before it was promoted.
    let resumed: u32 = ours.info("sync_partial_ok").parse().unwrap();
    swap(&redis, &ours);
    assert_eq!(ours.info("sync_partial_ok"), (resumed + 1).to_string());
    assert_eq!(ours.info("sync_full"), "1");
}

#[test]
fn a_stalled_replica_is_waited_for_until_the_timeout_or_an_abort() {
    simulate!();
    let (primary, replica) = pair();
    let state = || primary.info("master_failover_state");
    replica.signal("STOP");
    primary.ok("SET a 1");
    primary.ok("FAILOVER TIMEOUT 1");
    primary.ok("SET a 2");
    assert_eq!([state(), primary.info("role")], ["no-failover", "master"]);

    primary.ok("FAILOVER");
    assert_eq!([state(), primary.run("GET a")], ["waiting-for-sync", "2"]);
    primary.refuses("FAILOVER", "already in progress");
    primary.refuses("REPLICAOF NO ONE", "while failing over");
    primary.ok("FAILOVER ABORT");

    let force = format!("FAILOVER TO 127.0.0.1 {} FORCE TIMEOUT 1", replica.port);
    primary.ok(&force);
    eventually("it hands over", || state() == "failover-in-progress");
    primary.ok("FAILOVER ABORT");
    primary.ok("SET a 3");
    assert_eq!([state(), primary.info("role")], ["no-failover", "master"]);
    replica.signal("CONT");
}

#[test]
fn bad_requests_change_nothing() {
    simulate!();
    let (primary, replica) = pair();
    for (server, request, expected) in [
        (&replica, "FAILOVER", "server is a replica"),
        (&replica, "PSYNC other 1 FAILOVER", "must match my replid"),
        (&primary, "PSYNC other 1 FAILOVER", "can't be sent to a master"),
        (&primary, "FAILOVER ABORT", "No failover in progress"),
        (&primary, "FAILOVER TO 127.0.0.1 1", "is not a replica"),
        (&primary, "FAILOVER FORCE TIMEOUT 5", "requires both"),
        (&primary, "FAILOVER TIMEOUT 0", "greater than 0"),
        (&primary, "FAILOVER TO x", "syntax error"),
    ] {
        server.refuses(request, expected);
    }
    assert_eq!([primary.info("role"), replica.info("role")], ["master", "slave"]);
}

#[test]
fn a_replica_redirects_clients_that_ask_for_it() {
    simulate!();
    let (primary, replica) = pair();
    let redirect = &*format!("-REDIRECT 127.0.0.1:{}", primary.port);
    assert_eq!(
        replica.converse(&[
            "GET a",
            "CLIENT CAPA later redirect",
            "GET a",
            "PING",
            "READONLY",
            "GET a",
            "SET a 1"
        ]),
        ["$-1", "+OK", redirect, "+PONG", "+OK", "$-1", redirect]
    );
}
