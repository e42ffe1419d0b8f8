//! Beside a slow replica, requests run on arrival, light writers pass heavy ones, and clients that leave take nothing.

use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use nuthatch_harness::data::text;
use nuthatch_harness::simulation::Link;
use nuthatch_harness::{Cluster, Connection, Kind, Server, Shape, eventually};

use crate::{memcached, single_layout};

const MB: usize = 1_000_000;

/// A primary whose first replica is behind a link of 3 MB/s.
struct Shard {
    nodes: [Server; 3],
    _link: Link,
    is_proxied: bool,
}

impl Shard {
    /// At both levels, on the primary's own port and on another node's proxy port.
    #[expect(clippy::print_stderr, reason = "a failed test shows its variant")]
    fn for_each(test: impl Fn(&Self)) {
        for (level, is_proxied) in [("insync", false), ("insync", true), ("async", false), ("async", true)] {
            eprintln!("{level}, proxied: {is_proxied}");
            let nodes: [Server; 3] =
                single_layout::start(&["--cluster-durability", level, "--proxy-timeout", "30000"]);
            let link = nodes[0].link_to(&nodes[1]);
            link.shape(Duration::from_millis(1), Some(3 * MB as u64));
            test(&Self { nodes, _link: link, is_proxied });
        }
    }

    fn connect(&self) -> Connection {
        if self.is_proxied { self.nodes[2].connect_proxy() } else { self.nodes[0].connect() }
    }

    /// A read that does not wait for the replica.
    fn peek(&self, command: &str) -> String {
        let mut client = self.nodes[0].connect();
        client.run("CLIENT DURABILITY async");
        client.query(command)
    }

    /// Holds up all writes for three seconds. The reply comes on the returned connection.
    fn store_export(&self) -> Connection {
        let mut client = self.nodes[0].connect();
        client.send(format!("*3\r\n$3\r\nSET\r\n$6\r\nexport\r\n${}\r\n{}\r\n", 9 * MB, "a".repeat(9 * MB)));
        eventually("the export has run", || self.peek("EXISTS export") == ":1");
        client
    }

    /// Sends the commands one by one without reading, and closes the connection after a timeout.
    fn give_up_on(&self, commands: &[&str]) {
        let mut client = self.connect();
        for command in commands {
            client.send_line(command);
            thread::sleep(Duration::from_millis(30));
        }
        thread::sleep(Duration::from_millis(200));
        drop(client);
        thread::sleep(Duration::from_millis(150));
    }
}

#[test]
fn a_client_that_has_left_takes_no_job_and_undoes_no_write() {
    simulate!([1, 2]);
    Shard::for_each(|shard| {
        let mut export = shard.store_export();
        shard.give_up_on(&["BRPOP jobs 0"]);
        shard.give_up_on(&["SET order draft", "SET order open", "BRPOP jobs 0"]);
        let mut producer = shard.connect();
        producer.send_line("SET order paid");
        assert_eq!(
            [shard.connect().say("LPUSH jobs invoice"), producer.hear(), export.hear()],
            [":1", "+OK", "+OK"]
        );
        thread::sleep(Duration::from_millis(200));
        assert_eq!([producer.query("GET order"), producer.query("LLEN jobs")], ["paid", ":1"]);
    });
}

#[test]
fn a_blocking_pop_behind_a_held_reply_takes_nothing_for_a_client_that_has_left() {
    simulate!();
    let [primary, replica, _other] = single_layout::start(&["--cluster-failover-timeout", "10000"]);
    replica.signal("STOP");
    let mut worker = primary.connect();
    worker.send("SET heartbeat 1\r\nBRPOP jobs 0\r\n");
    eventually("the pop blocks", || primary.number("blocked_clients") == 1);
    drop(worker);
    thread::sleep(Duration::from_millis(100));
    assert_eq!(primary.last_reply(&["CLIENT DURABILITY async", "LPUSH jobs invoice", "LLEN jobs"]), ":1");
    replica.signal("CONT");
}

#[test]
fn a_memcached_client_that_has_left_undoes_no_write_and_keeps_its_silent_ones() {
    simulate!();
    let shape = Shape::Sharded { shards: 1, replicas: 2 };
    let options = "--cluster-failover-timeout 10000";
    let nodes: [Server; 3] =
        Cluster::start_with(shape, |_| memcached::stopped(Kind::Node, options)).into_array();
    for (entry, suffix, expected) in [(0, "", "1"), (0, " noreply", "2"), (2, "", "1"), (2, " noreply", "2")]
    {
        nodes[1].signal("STOP");
        let mut client = memcached::connect(&nodes[entry]);
        client.send("set order 0 0 1\r\n1\r\n");
        thread::sleep(Duration::from_millis(30));
        client.send(format!("set order 0 0 1{suffix}\r\n2\r\n"));
        thread::sleep(Duration::from_millis(200));
        drop(client);
        thread::sleep(Duration::from_millis(100));
        nodes[1].signal("CONT");
        thread::sleep(Duration::from_millis(200));
        let mut reader = memcached::connect(&nodes[0]);
        assert_eq!([reader.say("mg order v"), reader.line()], ["VA 1", expected], "node {entry}{suffix}");
    }
}

#[test]
fn a_pop_keeps_its_deadline_and_a_half_closed_client_its_pipeline() {
    simulate!();
    Shard::for_each(|shard| {
        let mut export = shard.store_export();
        let began = Instant::now();
        shard.connect().run("BRPOP jobs 0.2");
        assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
        let mut loader = shard.connect();
        loader.send("INCR n\r\n".repeat(5));
        loader.stream().shutdown(Shutdown::Write).expect("it is open");
        loader.expect(":1\r\n:2\r\n:3\r\n:4\r\n:5\r\n");
        assert_eq!(export.hear(), "+OK");
    });
}

#[test]
fn a_light_writer_passes_fifty_heavy_ones() {
    simulate!();
    Shard::for_each(|shard| {
        let is_done = AtomicBool::new(false);
        let longest = thread::scope(|threads| {
            for number in 0..50 {
                let (mut client, is_done) = (shard.connect(), &is_done);
                threads.spawn(move || {
                    let value = text(number, 100_000);
                    while !is_done.load(Relaxed) {
                        assert_eq!(
                            client.run_words(&["SET", &number.to_string(), &value]).as_text(),
                            Some("OK")
                        );
                    }
                });
            }
            // Their first writes come all at once.
            thread::sleep(Duration::from_secs(3));
            let mut client = shard.connect();
            let time = |_| {
                let began = Instant::now();
                client.run("INCR visits");
                began.elapsed()
            };
            let longest = (0..25).map(time).max();
            is_done.store(true, Relaxed);
            longest
        });
        assert!(longest < Some(Duration::from_millis(500)), "{longest:?}");
        assert!(!shard.nodes[0].log().contains("left the in-sync set"));
    });
}
