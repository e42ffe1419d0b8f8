//! The scheduler itself: a seed replays, a failure is reported, and each fault has its effect.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use nuthatch_harness::simulation::{self, Stall};
use nuthatch_harness::{Server, eventually};

use crate::{SERVER, shard};

const SECOND: Duration = Duration::from_secs(1);

fn duration_of(work: impl FnOnce()) -> Duration {
    let begun = Instant::now();
    work();
    begun.elapsed()
}

/// A standalone primary and its replica, without noise.
fn pair() -> [Server; 2] {
    simulation::stop_noise();
    let servers = [(); 2].map(|()| Server::standalone(SERVER, &["--repl-diskless-sync-delay", "0"]));
    servers[1].follow(&servers[0]);
    replicate(&servers[0], "SET key 0");
    servers
}

fn replicate(primary: &Server, write: &str) {
    assert_eq!(primary.last_reply(&[write, "WAIT 1 0"]), ":1");
}

#[test]
fn a_seed_repeats_its_schedule_and_another_seed_does_not() {
    // Real time: it starts the simulations.
    let test = "full_stop::a_cluster_stops_during_a_migration";
    let outcomes = [1, 1, 2].map(|seed| simulation::run(test, seed));
    let [first, again, other] = outcomes.each_ref().map(|outcome| {
        assert!(outcome.has_passed, "{}", outcome.output);
        outcome.output.lines().last().expect("a summary")
    });
    assert!(first.contains("schedule"), "{first}");
    assert_ne!(first, other);
    // Otherwise the run has said that it cannot.
    if outcomes[0].can_be_replayed {
        assert_eq!(first, again);
    }
}

#[test]
fn a_deadlock_fails_the_test_and_shows_the_logs() {
    // Real time: it starts the simulation.
    if simulation::is_active() {
        let server = Server::standalone(SERVER, &[]);
        server.signal("STOP");
        loop {
            thread::park();
        }
    }
    let outcome = simulation::run("simulation::a_deadlock_fails_the_test_and_shows_the_logs", 1);
    assert!(!outcome.has_passed);
    for text in ["deadlock", "Ready to accept connections"] {
        assert!(outcome.output.contains(text), "{}", outcome.output);
    }
}

#[test]
fn a_test_that_does_not_exist_does_not_pass() {
    // Real time: it starts the simulation.
    assert!(!simulation::run("simulation::missing", 1).has_passed);
}

#[test]
fn connections_end_as_in_tcp() {
    simulate!();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    assert_eq!(TcpListener::bind(address).unwrap_err().kind(), ErrorKind::AddrInUse);
    let connect = || (TcpStream::connect(address).unwrap(), listener.accept().unwrap().0);

    let (mut client, mut server) = connect();
    client.write_all(b"request").unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(std::io::read_to_string(&mut server).unwrap(), "request");
    server.write_all(b"reply").unwrap();
    drop(server);
    assert_eq!(std::io::read_to_string(&mut client).unwrap(), "reply");

    let (mut client, server) = connect();
    client.write_all(b"unread").unwrap();
    drop(server);
    assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);

    let (mut client, server) = connect();
    drop(server);
    client.write_all(b"lost").unwrap();
    assert_eq!(client.write_all(b"refused").unwrap_err().kind(), ErrorKind::BrokenPipe);

    let (mut client, _server) = connect();
    client.set_write_timeout(Some(SECOND)).unwrap();
    assert_eq!(client.write_all(&vec![0; 16 << 20]).unwrap_err().kind(), ErrorKind::WouldBlock);

    drop(listener);
    assert_eq!(TcpStream::connect(address).unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

#[test]
fn a_link_has_a_delay_and_a_rate() {
    simulate!();
    let [primary, replica] = pair();
    let link = primary.link_to(&replica);
    link.shape(SECOND, None);
    assert_eq!(duration_of(|| replicate(&primary, "SET key 1")).as_secs(), 1);
    link.shape(Duration::ZERO, Some(10_000));
    let write = format!("SET key {}", "x".repeat(35_000));
    assert_eq!(duration_of(|| replicate(&primary, &write)).as_secs(), 3);
    drop(link);
    assert_eq!(duration_of(|| replicate(&primary, &write)).as_secs(), 0);
}

#[test]
fn a_cut_link_holds_its_packets_back() {
    simulate!();
    let [primary, replica] = pair();
    let link = primary.link_to(&replica);
    link.cut();
    assert_eq!(primary.last_reply(&["SET key 1", "WAIT 1 5000"]), ":0");
    assert_eq!(replica.run("GET key"), "0");
    link.reconnect();
    replica.await_reply("GET key", "1");
    assert_eq!(primary.number("sync_full") + primary.number("sync_partial_ok"), 1);
}

#[test]
fn a_primary_whose_links_are_cut_is_replaced() {
    simulate!();
    let [primary, replica, voter] = shard(&[]);
    let links = [&replica, &voter].map(|other| [primary.link_to(other), other.link_to(&primary)]);
    links.as_flattened().iter().for_each(simulation::Link::cut);
    replica.await_reply("SET key new", "OK");
    assert!(primary.try_run("SET key old").is_err());
    drop(links);
    eventually("the former primary follows", || primary.is_linked());
    assert_eq!(replica.run("GET key"), "new");
}

#[test]
fn a_stalled_disk_delays_only_what_needs_it() {
    simulate!();
    simulation::stop_noise();
    let server = Server::standalone(SERVER, &[]);
    server.stall(Stall::Disk, 2 * SECOND + SECOND / 2);
    assert_eq!(duration_of(|| server.ok("SET key value")).as_secs(), 0);
    assert_eq!(duration_of(|| server.save()).as_secs(), 2);
}

#[test]
fn a_stalled_process_or_thread_answers_late() {
    simulate!();
    simulation::stop_noise();
    let server = Server::standalone(SERVER, &[]);
    let mut client = server.connect();
    let mut is_late = || duration_of(|| drop(client.run("PING"))) > SECOND;
    server.stall(Stall::Process, 2 * SECOND);
    assert!(is_late());
    assert!(!(0..1000).any(|_| is_late()));
    // A stall may hit another thread than this client's.
    eventually("the client's thread stalls", || {
        server.stall(Stall::Thread, 2 * SECOND);
        (0..100).any(|_| is_late())
    });
}
