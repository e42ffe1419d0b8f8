//! Nothing happens without a cause: bursts, large values and slow links are not faults.

use std::thread;
use std::time::{Duration, Instant};

use nuthatch_harness::data::{Generator, text};
use nuthatch_harness::simulation::{self, Link};
use nuthatch_harness::{Cluster, Connection, Server, Shape, eventually};
use nuthatch_proto::resp::Frame;

use crate::{SERVER, await_everywhere, blank, form, shard, single_layout};

const MB: usize = 1_000_000;

/// The slot of the keys that migrate. The other keys are in a slot that stays with the first shard.
const MOVING_SLOT: u16 = 3300;

fn set(client: &mut Connection, key: &str, value: &str) {
    let reply = client.call(&["SET", key, value]).expect("the write is answered");
    assert_eq!(reply.as_text(), Some("OK"), "{reply:?}");
}

/// Sends one pipeline of writes from each of `clients` connections, all at the same moment.
fn burst(primary: &Server, clients: usize, writes: usize, len: usize) {
    let connections: Vec<_> = (0..clients).map(|_| primary.connect()).collect();
    thread::scope(|threads| {
        for (number, mut client) in connections.into_iter().enumerate() {
            threads.spawn(move || {
                let request = |write| {
                    vec![
                        "SET".into(),
                        format!("{{f}}{}:{write}", number % 20).into(),
                        text(number + write, len),
                    ]
                };
                let requests: Vec<_> = (0..writes).map(request).collect();
                for reply in client.ask_all(&requests).expect("the writes are answered") {
                    assert_eq!(reply.as_text(), Some("OK"), "{reply:?}");
                }
            });
        }
    });
}

/// Writes up to 25 MB per second, and reads between the writes.
fn write_for(primary: &Server, duration: Duration, len: usize) {
    let began = Instant::now();
    while began.elapsed() < duration {
        burst(primary, 1, 500_000usize.div_ceil(len), len);
        assert_eq!(primary.run("EXISTS {f}0:0"), "1");
        thread::sleep(Duration::from_millis(20));
    }
}

/// Both directions between two nodes.
struct Route([Link; 2]);

impl Route {
    fn new(primary: &Server, replica: &Server) -> Self {
        Self([primary.link_to(replica), replica.link_to(primary)])
    }

    fn shape(&self, one_way_ms: u64, rate: u64) {
        for link in &self.0 {
            link.shape(Duration::from_millis(one_way_ms), Some(rate));
        }
    }
}

fn await_applied(primary: &Server, replicas: usize) {
    assert_eq!(primary.last_reply(&["SET {f}last 1", &format!("WAIT {replicas} 0")]), format!(":{replicas}"));
}

/// The lines of all logs that tell of a change of role, a resync, a departure from the in-sync set or a warning.
fn events(nodes: &[Server]) -> Vec<String> {
    // A simulated thread reads 200 MB per second, so a burst does keep it busy, and the server says so.
    let is_load_report = |line: &str| line.contains("A thread stalled thread=io cause=busy");
    let is_event = |line: &&str| {
        !is_load_report(line)
            && [" warning ", " error ", "left the in-sync set", "is now the primary", "Starting resync"]
                .iter()
                .any(|part| line.contains(part))
    };
    nodes
        .iter()
        .flat_map(|node| node.log().lines().filter(is_event).map(str::to_owned).collect::<Vec<_>>())
        .collect()
}

#[track_caller]
fn assert_no_event_since(nodes: &[Server], before: &[String]) {
    let mut new = events(nodes);
    new.retain(|line| !before.contains(line));
    assert_eq!(new, [""; 0]);
}

#[derive(Debug, Clone, Copy)]
enum Traffic {
    Pipelines,
    Pages,
    LargeValue,
    SlowerLink,
    Resharding,
    ImpatientClients,
}

#[test]
fn nothing_happens_without_a_cause() {
    simulate!([1, 2, 3, 4]);
    let seed = simulation::seed().unwrap_or(0);
    let mut random = Generator::new(seed);
    let options: &[&str] = match seed % 4 {
        0 => &[],
        1 => &["--repl-backlog-size", "1mb"],
        2 => &["--memory-limit", "256mb", "--maxmemory-policy", "allkeys-lru"],
        _ => &["--repl-backlog-size", "1mb", "--appendonly", "yes"],
    };
    let is_sharded = seed % 8 < 3;
    let (shape, replicas) =
        if is_sharded { (Shape::Sharded { shards: 2, replicas: 2 }, 1) } else { (Shape::Single(3), 2) };
    let cluster = Cluster::start(SERVER, shape, options);
    let primary = &cluster[0];
    await_applied(primary, replicas);
    let mut client = primary.connect();
    for key in 0..200 {
        set(&mut client, &format!("{{b}}{key}"), &text(key, 20_000));
    }
    let before = events(&cluster);
    assert_eq!(before.iter().find(|line| line.contains(" warning ")), None);

    let mut steps = [
        Traffic::Pipelines,
        Traffic::Pages,
        Traffic::LargeValue,
        Traffic::SlowerLink,
        Traffic::Resharding,
        Traffic::ImpatientClients,
    ];
    random.shuffle(&mut steps);
    for step in steps {
        eprintln!("{step:?}");
        match step {
            Traffic::Pipelines => burst(primary, 8, 2_500, 1_000),
            Traffic::Pages => burst(primary, 150, 1, MB),
            Traffic::LargeValue => burst(primary, 2, 1, (10 + random.below(10)) * MB),
            Traffic::SlowerLink => {
                let route = Route::new(primary, &cluster[2]);
                let one_way_ms = random.pick(&[1, 20, 40]);
                let len = random.pick(&[20_000, 500_000]);
                for rate in [100 * MB, 5 * MB / 2] {
                    route.shape(one_way_ms, rate as u64);
                    write_for(primary, Duration::from_secs(2), len);
                }
                burst(primary, 12, 1, MB);
                await_applied(primary, replicas);
            }
            Traffic::Resharding if is_sharded => thread::scope(|threads| {
                threads.spawn(|| burst(primary, 30, 1, MB));
                cluster.migrate(MOVING_SLOT..=MOVING_SLOT + 100, 1);
                cluster.migrate(MOVING_SLOT..=MOVING_SLOT + 100, 0);
            }),
            Traffic::Resharding => {}
            Traffic::ImpatientClients => {
                let route = Route::new(primary, &cluster[2]);
                route.shape(1, 5 * MB as u64);
                thread::scope(|threads| {
                    threads.spawn(|| burst(primary, 8, 1, MB));
                    for _ in 0..10 {
                        let mut impatient = primary.connect();
                        impatient.send("SET {f}seen 1\r\nBRPOP {f}jobs 0\r\n");
                        thread::sleep(Duration::from_millis(100));
                    }
                });
                eventually("they have left", || primary.number("blocked_clients") == 0);
                assert_eq!(primary.last_reply(&["LPUSH {f}jobs a", "DEL {f}jobs"]), ":1");
            }
        }
        await_applied(primary, replicas);
        assert_no_event_since(&cluster, &before);
    }
}

#[test]
fn a_queue_in_the_network_is_not_silence() {
    simulate!([1, 2]);
    let nodes: [Server; 3] = shard(&[]);
    let [primary, replica, _] = &nodes;
    await_applied(primary, 1);
    let before = events(&nodes);
    let link = primary.link_to(replica);
    thread::scope(|threads| {
        threads.spawn(|| write_for(primary, Duration::from_secs(3), 20_000));
        // As when a router's buffer fills and drains: every byte is late, and bytes never stop arriving.
        for delay_ms in (0..=800).step_by(20).chain([0]) {
            link.shape(Duration::from_millis(delay_ms), None);
            thread::sleep(Duration::from_millis(20));
        }
    });
    await_applied(primary, 1);
    let mut new = events(&nodes);
    // Raft's heartbeats share the link.
    new.retain(|line| !before.contains(line) && !line.contains("Raft leader"));
    assert_eq!(new, [""; 0]);
}

#[test]
fn a_link_that_trickles_costs_the_replica_its_place_and_not_the_primary() {
    simulate!([1, 2, 3]);
    let nodes: [Server; 3] = shard(&[]);
    let [primary, replica, third] = &nodes;
    let routes = [Route::new(primary, replica), Route::new(primary, third)];
    for rate in [50 * MB as u64, 200_000] {
        for route in &routes {
            route.shape(20, rate);
        }
        write_for(primary, Duration::from_secs(3), 20_000);
    }
    eventually("the replica leaves the in-sync set", || {
        write_for(primary, Duration::from_millis(100), 20_000);
        !primary.run("CLUSTER SLOTS").contains(&replica.id())
    });
    drop(routes);
    primary.await_in_sync(replica);
    assert_eq!(primary.info("role"), "master");
}

#[test]
fn large_writes_wait_within_the_memory_limit_and_reads_do_not() {
    simulate!();
    let [primary, replica, _third] = shard(&["--repl-backlog-size", "1mb", "--memory-limit", "128mb"]);
    let link = primary.link_to(&replica);
    link.shape(Duration::ZERO, Some(20 * MB as u64));
    let full_resyncs = primary.number("sync_full");
    thread::scope(|threads| {
        let writers = threads.spawn(|| burst(&primary, 80, 1, MB));
        while !writers.is_finished() {
            let began = Instant::now();
            assert!(primary.number("mem_backlog") < 64 * MB as u64);
            assert_eq!(primary.run("EXISTS {b}absent"), "0");
            assert!(began.elapsed() < Duration::from_millis(300));
            thread::sleep(Duration::from_millis(50));
        }
    });
    assert!(primary.number("sync_throttled_ms") > 2_000);
    await_applied(&primary, 1);
    assert_eq!(primary.number("sync_full"), full_resyncs);
}

#[test]
fn a_reply_that_is_paced_becomes_an_error_when_the_primary_is_cut_off() {
    simulate!();
    let [primary, replica, third] = shard(&["--cluster-durability", "async"]);
    // Both ways: a replica that closed its link would lift the limit, and the lease may still allow the reply then.
    let links = [primary.link_to(&replica), primary.link_to(&third), replica.link_to(&primary)];
    links[0].shape(Duration::ZERO, Some(4 * MB as u64));
    thread::scope(|threads| {
        let waiting = threads.spawn(|| {
            primary.connect().call(&["SET", "large", &text(0, 30 * MB)]).expect("the write is answered")
        });
        eventually("writes wait", || primary.number("sync_throttled_ms") > 100);
        for link in &links {
            link.cut();
        }
        let reply = waiting.join().expect("the client ends");
        assert!(matches!(&reply, Frame::Error(error) if error.starts_with("UNCERTAIN")), "{reply:?}");
    });
}

#[test]
fn a_promoted_replica_has_what_its_slower_sibling_lacks() {
    simulate!();
    let [mut primary, fast, slow] = single_layout::start(&["--repl-backlog-size", "1mb"]);
    let link = primary.link_to(&slow);
    link.shape(Duration::ZERO, Some(4 * MB as u64));
    thread::scope(|threads| {
        for key in 0..10 {
            let mut client = primary.connect();
            threads.spawn(move || client.call(&["SET", &key.to_string(), &text(key, MB)]));
        }
        fast.await_reply("DBSIZE", "10");
        primary.kill();
    });
    eventually("both replicas have the keys", || {
        fast.info("role") == "master" && slow.answers("DBSIZE", "10")
    });
    assert_eq!([fast.number("sync_full"), fast.number("sync_partial_ok")], [0, 1]);
}

#[test]
fn a_promoted_replica_serves_although_the_link_to_its_sibling_trickles() {
    simulate!([1, 2]);
    let [mut primary, fast, slow] = single_layout::start(&[]);
    let links = [primary.link_to(&slow), fast.link_to(&slow)];
    for link in &links {
        link.shape(Duration::ZERO, Some(100_000));
    }
    burst(&primary, 1, 1, 3 * MB / 2);
    fast.await_reply("DBSIZE", "1");
    primary.kill();
    let killed_at = Instant::now();
    fast.await_reply("SET a 1", "OK");
    // The sibling would need 15 s to catch up.
    assert!(killed_at.elapsed() < Duration::from_secs(6), "{:?}", killed_at.elapsed());
}

#[test]
fn one_replica_keeps_its_copy_until_the_other_is_in_sync() {
    simulate!([1, 2, 3]);
    let nodes: [Server; 5] = form(blank(&["--repl-backlog-size", "1mb"]), 1, 2);
    let (primary, replicas) = (&nodes[0], &nodes[1..3]);
    await_everywhere(&nodes, "cluster_metadata_voters", "5");
    set(&mut primary.connect(), "old", "1");
    await_applied(primary, 2);
    let links: Vec<_> = replicas.iter().map(|replica| primary.link_to(replica)).collect();
    for replica in replicas {
        let id = replica.id();
        replica.signal("STOP");
        eventually("the replica leaves", || !primary.run("CLUSTER SLOTS").contains(&id));
    }
    burst(primary, 20, 1, MB);
    // The sessions time out, so that the backlog is all that could serve the replicas.
    eventually("no replica is connected", || primary.number("connected_slaves") == 0);
    let resyncs = |replica: &Server| replica.log().matches("Resync: copying slots").count();
    let before: Vec<_> = replicas.iter().map(resyncs).collect();
    for (replica, link) in replicas.iter().zip(&links) {
        link.shape(Duration::from_millis(5), Some(20 * MB as u64));
        replica.signal("CONT");
    }
    // A resync that is interrupted leaves its replica empty, and silent.
    let mut is_interrupted = false;
    let mut paused_until = None;
    eventually("both replicas are in sync", || {
        let has_begun = [0, 1].map(|index| resyncs(&replicas[index]) > before[index]);
        let slots = primary.run("CLUSTER SLOTS");
        let in_sync = [0, 1].map(|index| slots.contains(&replicas[index].id()));
        assert!(has_begun != [true; 2] || in_sync != [false; 2], "both have discarded their copies");
        if let Some(first) = has_begun.iter().position(|begun| *begun).filter(|_| !is_interrupted) {
            is_interrupted = true;
            paused_until = Some((first, Instant::now() + Duration::from_secs(2)));
            links[first].cut();
        }
        if let Some((first, _)) = paused_until.take_if(|(_, until)| Instant::now() >= *until) {
            links[first].reconnect();
        }
        in_sync == [true; 2]
    });
}
