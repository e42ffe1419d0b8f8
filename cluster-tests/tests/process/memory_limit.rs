//! `memory-limit` bounds the process, and the backlog is as large as its replicas need.

use std::io::Write;
use std::thread;

use nuthatch_harness::{Cluster, Kind, Server, Shape, eventually};
use nuthatch_proto::resp::encode_request;

use crate::subcommands::nuthatch;
use crate::{SERVER, shard};

const MB: usize = 1 << 20;
const LIMIT: u64 = 96 << 20;
const CACHE: [&str; 4] = ["--memory-limit", "96mb", "--maxmemory-policy", "allkeys-adaptive"];

/// Stores so many megabytes in values of that size. Returns the errors.
fn write(server: &Server, prefix: &str, megabytes: usize, size: usize) -> Vec<String> {
    let mut client = server.connect();
    let value = "v".repeat(size);
    let mut errors = Vec::new();
    for batch in Vec::from_iter(0..megabytes * MB / size).chunks((MB / 4 / size).max(1)) {
        let request = |key| vec!["SET".to_owned(), format!("{prefix}{key}"), value.clone()];
        let replies = client.ask_all(&Vec::from_iter(batch.iter().map(request))).expect("the server answers");
        errors.extend(replies.iter().filter_map(|reply| reply.as_error().map(str::to_owned)));
    }
    errors
}

#[track_caller]
fn assert_within_limit(server: &Server) {
    let peak = server.peak_resident();
    assert!(peak <= LIMIT, "the process took {peak} bytes: {}", server.run("INFO memory"));
}

#[test]
fn a_cache_fills_its_limit_through_shifting_sizes_stuck_readers_and_a_resync() {
    simulate!();
    let [primary, replica] = [(); 2].map(|()| Server::standalone(SERVER, &CACHE));
    for size in [600, 40_000, 3000] {
        assert_eq!(write(&primary, &format!("{size}:"), 82, size), [""; 0]);
    }
    assert!(primary.number("mem_data") > LIMIT / 2, "{}", primary.run("INFO memory"));

    primary.ok(&format!("SET wanted {}", "v".repeat(4000)));
    let mut request = Vec::new();
    encode_request(&mut request, &[&["MGET"][..], &["wanted"; 1000]].concat());
    let mut stuck = Vec::from_iter((0..30).map(|_| primary.connect()));
    for client in &mut stuck {
        client.write_all(&request.repeat(4)).expect("the socket takes the requests");
    }
    assert_eq!(write(&primary, "more", 10, 3000), [""; 0]);
    assert!(primary.number("mem_data") > LIMIT / 3, "{}", primary.run("INFO memory"));
    drop(stuck);

    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(write(&primary, "last", 82, 5000), [""; 0]));
        primary.run("BGSAVE");
        replica.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
    });
    eventually("the replica catches up", || {
        replica.is_linked() && replica.run("DBSIZE") == primary.run("DBSIZE")
    });
    assert_within_limit(&primary);
    assert_within_limit(&replica);
}

#[test]
fn a_full_cache_evicts_for_large_transactions_results_and_snapshots() {
    simulate!();
    let options = ["--memory-limit", "128mb", "--maxmemory-policy", "volatile-random"];
    let server = Server::standalone(SERVER, &options);
    let mut client = server.connect();
    let value = "v".repeat(10_000);
    let mut run = |line: &str, count: usize| {
        let request = |n: usize| {
            Vec::from_iter(line.replace('#', &n.to_string()).split(' ').map(|word| word.replace('$', &value)))
        };
        for batch in Vec::from_iter(0..count).chunks(25) {
            client.run_pipeline(&Vec::from_iter(batch.iter().copied().map(request)));
        }
    };
    run("HSET large # $", 600);
    run("SET cached# $ EX 1000", 13_200);
    assert!(server.number("evicted_keys") > 0);
    server.ok("SAVE");
    assert_eq!(server.run("SETRANGE long 6000000 x"), "6000001");
    run("MULTI", 1);
    run("RPUSH list $", 600);
    run("EXEC", 1);
    assert_eq!(server.run("LLEN list"), "600");
    assert!(server.peak_resident() <= 128 << 20, "{}", server.run("INFO memory"));
}

#[test]
fn evictions_within_a_request_leave_its_keys_alone_and_reach_the_replica_and_the_log() {
    simulate!();
    let options = "--memory-limit 96mb --maxmemory-policy allkeys-random --io-threads 1 --enable-debug-command yes \
                   --appendonly yes --auto-aof-rewrite-percentage 0 --repl-diskless-sync-delay 0";
    let [mut primary, replica] =
        [(); 2].map(|()| Server::standalone(SERVER, &Vec::from_iter(options.split(' '))));
    replica.follow(&primary);
    let grow = "EVAL \"redis.call('SCAN', 0) local t = {} for i = 1, 2000 do t[i] = i .. redis.call('GET', 'own0') end\" 0";
    let read = format!("MGET{}", " own0".repeat(2000));
    // Under slot locks, a reservation, the global lock, and as a script that reserves every slot.
    for (round, (keys, middle)) in
        [(10, ["PING", &read]), (200, ["PING", &read]), (200, ["DBSIZE", &read]), (200, ["PING", grow])]
            .into_iter()
            .enumerate()
    {
        let mut part = 0;
        let mut evicted = primary.number("evicted_keys");
        while primary.number("evicted_keys") < evicted + 100 {
            part += 1;
            assert_eq!(write(&primary, &format!("{round}:{part}:"), 2, 10_000), [""; 0]);
            primary.run("WAIT 1 0");
        }
        let mut client = primary.connect();
        client.run("MULTI");
        for key in 0..keys {
            client.run(&format!("SET own{key} {}", "v".repeat(8000)));
        }
        for line in middle {
            client.run(line);
        }
        client.run(&format!("EXISTS{}", String::from_iter((0..keys).map(|key| format!(" own{key}")))));
        evicted = primary.number("evicted_keys");
        let reply = client.run("EXEC");
        let replies = reply.as_elements().expect("an array");
        assert_eq!(replies.iter().find_map(|reply| reply.as_error()), None, "round {round}");
        assert_eq!(replies.last().and_then(|reply| reply.as_integer()), Some(keys), "round {round}");
        assert!(primary.number("evicted_keys") > evicted, "round {round}");
    }
    assert_within_limit(&primary);
    eventually("the replica has the same data", || {
        replica.run("DEBUG DIGEST") == primary.run("DEBUG DIGEST")
    });
    assert_eq!(primary.number("sync_full"), 1);
    primary.ok("CONFIG SET memory-limit 0");
    primary.run_all(&["SET last 1", "WAITAOF 1 0 0"]);
    let digest = primary.run("DEBUG DIGEST");
    primary.add_options(&["--memory-limit", "0"]);
    primary.restart();
    primary.await_reply("DEBUG DIGEST", &digest);
}

#[test]
fn a_script_that_writes_in_every_slot_finishes() {
    simulate!();
    let server =
        Server::standalone(SERVER, &["--memory-limit", "128mb", "--maxmemory-policy", "allkeys-lfu"]);
    assert_eq!(write(&server, "key", 112, 10_000), [""; 0]);
    let script =
        "for i = 1, 150000 do redis.call('SET', i, ARGV[1]) end return redis.call('EXISTS', 1, 2, 3)";
    assert_eq!(server.connect().query(&format!("EVAL \"{script}\" 0 {}", "v".repeat(120))), ":3");
    assert!(server.peak_resident() <= 128 << 20, "{}", server.run("INFO memory"));
}

#[test]
fn a_full_cache_notices_that_a_blocked_client_with_a_pipeline_has_gone() {
    simulate!();
    let server = Server::standalone(SERVER, &CACHE);
    assert_eq!(write(&server, "key", 82, 10_000), [""; 0]);
    let mut client = server.connect();
    client.write_all(format!("BLPOP jobs 0\r\n{}", "PING\r\n".repeat(50_000)).as_bytes()).unwrap();
    eventually("it is blocked", || server.number("blocked_clients") == 1);
    drop(client);
    eventually("it is gone", || server.number("blocked_clients") == 0);
}

#[test]
fn concurrent_transactions_with_large_replies_take_turns() {
    simulate!();
    let server = Server::standalone(SERVER, &CACHE);
    assert_eq!(write(&server, "key", 82, 10_000), [""; 0]);
    let value = "v".repeat(8000);
    let requests =
        [vec!["MULTI"], vec!["SET", "own", &value], [&["MGET"][..], &["own"; 800]].concat(), vec!["EXEC"]];
    thread::scope(|scope| {
        for _ in 0..24 {
            scope.spawn(|| server.connect().run_pipeline(&requests));
        }
    });
    assert_within_limit(&server);
}

#[test]
fn a_long_request_on_the_proxy_port_waits_for_eviction() {
    simulate!();
    let options = ["--memory-limit", "128mb", "--cluster-layout", "single", "--io-threads", "1"];
    let server = Server::start_with_listeners(SERVER, &[&options, &CACHE[2..]].concat());
    server.await_text("CLUSTER INFO", "cluster_state:ok");
    assert_eq!(write(&server, "key", 132, 10_000), [""; 0]);
    let mut client = server.connect_proxy();
    let value = "v".repeat(1_000_000);
    for key in ["a", "b", "c"] {
        client.run_pipeline(&[vec!["PING"], vec!["SET", key, &value]]);
    }
    assert!(server.peak_resident() <= 128 << 20, "{}", server.run("INFO memory"));
}

#[test]
fn a_replica_above_its_limit_forwards_replies_that_are_not_large() {
    simulate!();
    let nodes = Cluster::start_with(Shape::Single(2), |_| {
        let mut node = Server::stopped(Kind::Node, SERVER, &[]);
        node.add_listeners();
        node
    });
    assert_eq!(write(&nodes[0], "key", 40, 900_000), [""; 0]);
    nodes[1].await_reply("DBSIZE", &nodes[0].run("DBSIZE"));
    nodes[1].ok("CONFIG SET memory-limit 32mb");
    nodes[1].await_text("INFO memory", "memory_state:exhausted");
    assert_eq!(nodes[1].connect_proxy().query("GET key0").len(), 900_000);
}

#[test]
fn reads_go_on_while_a_pause_keeps_the_node_from_evicting() {
    simulate!();
    let server = Server::standalone(SERVER, &CACHE);
    write(&server, "key", 50, 10_000);
    server.ok("CLIENT PAUSE 600000 WRITE");
    server.ok("CONFIG SET memory-limit 48mb");
    server.await_text("INFO memory", "memory_state:exhausted");
    assert_eq!(server.run("STRLEN key4999"), "10000");
    server.ok("CLIENT UNPAUSE");
    eventually("the process shrinks", || server.resident() < 48 << 20);
}

#[test]
fn a_full_store_refuses_writes_restarts_whole_and_recovers_after_deletions() {
    simulate!();
    let mut server = Server::standalone(SERVER, &[&CACHE[..2], &["--appendonly", "yes"]].concat());
    let errors = write(&server, "old", 102, 2000);
    assert!(
        !errors.is_empty() && errors.iter().all(|error| error.contains("'memory-limit'")),
        "{:?}",
        errors.first()
    );
    let keys = (102 * MB / 2000 - errors.len()).to_string();
    assert!(nuthatch(&format!("doctor {}", server.address())).1.contains("memory-full"));
    assert_eq!(
        server.connect().ask(&format!("MGET{}", " old0".repeat(1000))).expect("it answers").as_error(),
        None
    );
    server.restart();
    eventually("all keys are loaded", || server.try_run("DBSIZE").as_ref() == Ok(&keys));

    let deletions =
        (0..102 * MB / 2000).filter(|key| key % 4 > 0).map(|key| vec!["DEL".to_owned(), format!("old{key}")]);
    for batch in Vec::from_iter(deletions).chunks(1000) {
        server.connect().run_pipeline(batch);
    }
    assert_eq!(write(&server, "new", 20, 9000), [""; 0]);
    assert_within_limit(&server);
}

#[test]
fn the_backlog_is_small_and_grows_for_a_replica_that_is_away() {
    simulate!();
    for limit in [["--maxmemory", "32mb"], ["--memory-limit", "160mb"]] {
        let options = [&limit[..], &CACHE[2..], &["--repl-diskless-sync-delay", "0"]].concat();
        let pair = [(); 2].map(|()| Server::standalone(SERVER, &options));
        pair[1].ok(&format!("REPLICAOF 127.0.0.1 {}", pair[0].port));
        let cluster = shard(&[&options[..], &["--cluster-replica-no-failover", "yes"]].concat());
        for [primary, replica] in [pair, cluster] {
            let has_caught_up = || {
                replica.is_linked() && replica.info("slave_repl_offset") == primary.info("master_repl_offset")
            };
            let is_small = |server: &Server| server.number("mem_backlog") < 8 * MB as u64;
            eventually("the replica has a copy", has_caught_up);
            write(&primary, "before", 16, 10_000);
            eventually("the backlogs shrink", || has_caught_up() && is_small(&primary) && is_small(&replica));
            let full_copies = primary.info("sync_full");

            replica.signal("STOP");
            primary.run("CLIENT KILL TYPE replica");
            assert_eq!(write(&primary, "away", 50, 10_000), [""; 0]);
            replica.signal("CONT");
            eventually("the replica catches up", has_caught_up);
            assert_eq!(primary.info("sync_full"), full_copies, "{limit:?}");
        }
    }
}

#[test]
fn a_backlog_of_large_values_leaves_the_keys_a_quarter_of_the_limit() {
    simulate!();
    let options =
        [&["--memory-limit", "128mb", "--cluster-replica-no-failover", "yes"], &CACHE[2..]].concat();
    let [primary, replica] = shard(&options);
    eventually("the replica has a copy", || replica.is_linked());
    replica.signal("STOP");
    primary.run("CLIENT KILL TYPE replica");
    // Each of these values takes a chunk of twice its size. All stay for the replica, unless the capacity allows for that.
    assert_eq!(write(&primary, "first", 40, 132_000), [""; 0]);
    eventually("the backlog is within its share", || primary.number("mem_backlog") < 64 * MB as u64);
    assert_eq!(write(&primary, "second", 10, 132_000), [""; 0]);
    let keys: usize = primary.run("DBSIZE").parse().expect("a number");
    // The backlog may take half of the limit. The margins and the slabs' holes take part of the rest.
    assert!(keys * 132_000 > 128 * MB / 4, "{}", primary.run("INFO memory"));
}
