//! `CLIENT STALENESS`, `CLIENT POSITION` and `CLIENT AFTER`. The partition harness has them under faults.
//!
//! A bound of 0 and a token from the future stand for a replica that is too old.

use nuthatch_harness::{Connection, Server, eventually};

use crate::proxy::{run, run_all};
use crate::{SERVER, form, single_layout};

/// Runs a write and returns its token.
fn write(client: &mut Connection, command: &str) -> String {
    let replies = run(client, &format!("{command}; CLIENT POSITION"));
    replies.strip_prefix("OK; ").unwrap_or_else(|| panic!("{replies}")).to_owned()
}

/// The token of a later write in the same epoch.
fn later(token: &str) -> String {
    format!("{token}000000")
}

fn fail_over(to: &Server, from: &Server) {
    to.take_over();
    eventually("the roles change", || from.is_linked() && to.answers("DEL {b}none", "0"));
}

/// A primary with all slots, its replica, and a primary without slots.
fn sharded() -> [Server; 3] {
    let options = ["--io-threads", "1"];
    form([(); 3].map(|()| Server::start_with_listeners(SERVER, &options)), 1, 1)
}

#[test]
fn a_replica_serves_only_what_meets_the_bound_and_the_token() {
    simulate!();
    let [primary, replica, _other] = sharded();
    let (mut writer, mut reader, moved) =
        (primary.connect(), replica.connect(), format!("MOVED 3300 {}", primary.address()));
    run_all(&mut reader, "READONLY; CLIENT STALENESS 60000");
    let (mut value, mut served, mut token) = (0, 0, String::new());
    eventually("the replica serves new writes", || {
        value += 1;
        token = write(&mut writer, &format!("SET b {value}"));
        let reply = run(&mut reader, &format!("CLIENT AFTER {token}; GET b")).split_off("OK; ".len());
        assert!(reply == moved || reply == value.to_string(), "{reply} after {value}");
        served += usize::from(reply != moved);
        served == 20
    });
    for condition in
        ["STALENESS 0".to_owned(), format!("AFTER {token} {}", later(&token)), "AFTER 1.99999".to_owned()]
    {
        assert_eq!(
            run(&mut reader, &format!("RESET; READONLY; GET b; CLIENT {condition}; PING")),
            format!("RESET; OK; {value}; OK; PONG")
        );
        assert_eq!(
            run(&mut reader, "GET b; MULTI; GET b; EXEC; EVAL \"return 1\" 1 b; DBSIZE"),
            format!("{moved}; OK; QUEUED; {moved}; {moved}; MOVED 0 {}", primary.address())
        );
    }

    fail_over(&replica, &primary);
    replica.ok("SET b new");
    assert_eq!(run(&mut writer, "CLIENT POSITION").split('_').next_back(), token.split('_').next_back());
    assert_eq!(run(&mut reader, &format!("CLIENT STALENESS 0; CLIENT AFTER {token}; GET b")), "OK; OK; new");
    for client in [&mut reader, &mut primary.connect_proxy()] {
        assert_eq!(run(client, &format!("CLIENT AFTER {}; SET c 1", later(&token))), "OK; OK");
        assert!(run(client, "GET b").starts_with("POSITIONLOST "));
        assert_eq!(run(client, "CLIENT AFTER OFF; GET b"), "OK; new");
    }

    run_all(&mut writer, "READONLY; CLIENT STALENESS 500");
    eventually("the former primary is fresh", || run(&mut writer, "GET b") == "new");
    replica.signal("STOP");
    eventually("its data ages", || run(&mut writer, "GET b").starts_with("MOVED "));
}

#[test]
fn the_proxy_port_reads_from_replicas_and_tracks_the_writes() {
    simulate!();
    let [primary, replica, entry] = sharded();
    entry.connect_proxy().run("CONFIG SET proxy-split-transactions yes");
    let move_slot = |slot: u16, key: &str| {
        primary.start_migration(slot..=slot, &entry);
        entry.await_reply(&format!("EXISTS {{{key}}}none"), "0");
    };
    move_slot(15495, "a");
    let (mut client, mut other, mut value) = (entry.connect_proxy(), replica.connect_proxy(), 0);
    let mut read_own_writes = |client: &mut Connection, at: &Server| {
        at.ok("CONFIG RESETSTAT");
        eventually("the replica answers", || {
            value += 1;
            assert_eq!(run(client, &format!("MSET a {value} b {value}")), "OK");
            (0..3).for_each(|_| assert_eq!(run(client, "MGET a b"), format!("{value} {value}")));
            at.info("keyspace_hits").parse::<u32>().unwrap() >= 10
        });
    };
    run_all(&mut client, "CLIENT STALENESS 60000");
    read_own_writes(&mut client, &replica);

    let token = write(&mut client, "MSET a x b y c z");
    assert_eq!(token.matches('_').count(), 3, "the cluster and two shards: {token}");
    assert_eq!(
        run(&mut other, &format!("CLIENT STALENESS 60000; CLIENT AFTER {token}; MGET a b c")),
        "OK; OK; x y z"
    );
    move_slot(7365, "c");
    assert_eq!(run(&mut other, "MGET a b c; CLIENT POSITION"), format!("x y z; {token}"));
    replica.ok("CONFIG RESETSTAT");
    eventually("the primary answers what the replica refuses", || {
        assert_eq!(run(&mut other, "CLIENT STALENESS 1; GET b; GET a"), "OK; y; x");
        replica.info("stale_reads_redirected") != "0"
    });

    run_all(&mut client, "SET b 0");
    fail_over(&replica, &primary);
    read_own_writes(&mut client, &primary);
    let last = run(&mut client, "GET b");
    primary.signal("TERM");
    eventually("the replica has left", || replica.info("connected_slaves") == "0");
    assert_eq!(run(&mut client, "GET b"), last);
}

#[test]
fn a_plain_client_of_the_single_layout_is_sent_to_the_primary() {
    simulate!();
    let [primary, replica] = single_layout::start(&[]);
    let (token, mut reader) = (write(&mut primary.connect_proxy(), "MSET a 1 b 2"), replica.connect());
    for client in [&mut reader, &mut replica.connect_proxy()] {
        run_all(client, &format!("CLIENT STALENESS 60000; CLIENT AFTER {token}"));
        replica.ok("CONFIG RESETSTAT");
        eventually("the replica answers", || {
            let reply = run(client, "MGET a b");
            assert!(reply == "1 2" || reply.starts_with("MASTERDOWN "), "{reply}");
            replica.info("keyspace_hits") != "0"
        });
    }
    assert!(
        run(&mut reader, "CLIENT STALENESS 0; KEYS *")
            .starts_with("OK; MASTERDOWN This replica may be older")
    );
    assert_eq!(
        run(&mut reader, "CLIENT CAPA redirect; READONLY; GET a"),
        format!("OK; OK; REDIRECT {}", primary.address())
    );
}

#[test]
fn a_standalone_server_accepts_the_commands_and_refuses_bad_arguments() {
    simulate!();
    let node = Server::standalone(SERVER, &[]);
    let mut client = node.connect();
    let token = write(&mut client, "SET a 1");
    assert_eq!(run(&mut client, &format!("CLIENT AFTER {token}; CLIENT STALENESS 0; GET a")), "OK; OK; 1");
    for (command, error) in [
        ("CLIENT STALENESS -1", "ERR The staleness must be"),
        ("CLIENT STALENESS 4294967296", "ERR The staleness must be"),
        ("CLIENT AFTER 2.0", "ERR Invalid position token"),
        ("CLIENT AFTER OFF 1.0", "ERR Invalid position token"),
        ("MULTI; CLIENT POSITION", "OK; ERR Command not allowed inside a transaction"),
    ] {
        assert!(run(&mut client, command).starts_with(error), "{command}");
    }
}
