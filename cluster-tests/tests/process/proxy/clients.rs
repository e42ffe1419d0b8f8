//! One view of the clients and of INFO through every proxy port.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use nuthatch_harness::{Connection, Server, eventually};

use super::{next, run, run_all, start, two_shards};
use crate::form;

/// A primary, its replica, and a member without data.
fn one_shard() -> [Server; 3] {
    form([(); 3].map(|()| start(&["--cluster-databases", "4"])), 1, 1)
}

/// A client that has forwarded nothing, and its ID.
fn named(node: &Server, name: &str) -> (Connection, String) {
    let mut client = node.connect_proxy();
    run_all(&mut client, &format!("CLIENT SETNAME {name}"));
    let id = run(&mut client, "CLIENT ID");
    (client, id)
}

/// Some fields of each listed client, sorted.
fn list(client: &mut Connection, filters: &str, names: &[&str]) -> Vec<String> {
    let pick = |line: &str| {
        let fields = line.split(' ').filter_map(|field| field.split_once('='));
        Vec::from_iter(fields.filter(|(name, _)| names.contains(name)).map(|(_, value)| value)).join(" ")
    };
    let mut lines: Vec<_> = run(client, &format!("CLIENT LIST {filters}")).lines().map(pick).collect();
    lines.sort();
    lines
}

#[track_caller]
fn field<'a>(info: &'a str, name: &str) -> &'a str {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).expect(name)
}

/// INFO once the field has the value.
fn await_info(client: &mut Connection, name: &str, value: &str) -> String {
    let mut info = String::new();
    eventually(&format!("{name} is {value}"), || {
        info = run(client, "INFO everything");
        field(&info, name) == value
    });
    info
}

fn await_blocked(client: &mut Connection, name: &str) {
    eventually("the client blocks", || list(client, "FLAGS b", &["name"]) == [name]);
}

#[test]
fn every_entry_node_lists_each_client_once() {
    simulate!();
    let nodes = one_shard();
    let (mut worker, worker_id) = named(&nodes[0], "worker");
    let (mut subscriber, _) = named(&nodes[1], "subscriber");
    let (mut watcher, _) = named(&nodes[1], "watcher");
    let (_idle, idle_id) = named(&nodes[2], "idle");
    run_all(&mut subscriber, "SUBSCRIBE news");
    run_all(&mut watcher, "WATCH a; SET a 1");
    worker.send("PING\r\nSELECT 2\r\nPING\r\nBLPOP jobs 0\r\n");
    for admin in &mut nodes.each_ref().map(|node| named(node, "admin").0) {
        await_blocked(admin, "worker");
        assert_eq!(
            list(admin, "NOT-NAME admin", &["name", "flags", "db", "cmd", "watch"]),
            ["idle N 0 client|id 0", "subscriber P 0 subscribe 0", "watcher d 0 set 1", "worker b 2 blpop 0"]
        );
        assert_eq!(list(admin, "", &["id"]).len(), 7);
        assert_eq!(list(admin, "SKIPME yes", &["id"]).len(), 6);
        assert_eq!(list(admin, "TYPE pubsub", &["name"]), ["subscriber"]);
        assert_eq!(
            list(admin, &format!("ID {idle_id} 1 {worker_id} {idle_id}"), &["name"]),
            ["idle", "idle", "worker"]
        );
        assert_eq!(run(admin, "CLIENT LIST ID x; CLIENT LIST x"), "ERR Invalid client ID; ERR syntax error");
        let replies = run(admin, "MULTI; ECHO x; CLIENT LIST NAME idle; CLIENT KILL NAME none; ECHO y; EXEC");
        assert!(replies.contains(&format!("; x id={idle_id} ")) && replies.ends_with("\n 0 y"), "{replies}");
        admin.check("CLIENT REPLY SKIP\r\nCLIENT LIST\r\nPING\r\n", "+PONG\r\n");
        let info = await_info(admin, "connected_clients", "7");
        assert_eq!(
            ["blocked_clients", "pubsub_clients", "watching_clients"].map(|name| field(&info, name)),
            ["1"; 3]
        );
    }
    assert!(run(&mut nodes[0].connect(), "CLIENT ID").parse::<u32>().is_ok());
    assert!(!nodes[0].run("CLIENT LIST").contains("name=idle"));
}

#[test]
fn clients_of_other_entry_nodes_are_unblocked_and_killed() {
    simulate!();
    let nodes = one_shard();
    let (mut worker, id) = named(&nodes[1], "worker");
    let admin = &mut named(&nodes[2], "admin").0;
    for (reason, reply) in [("TIMEOUT", "nil"), ("ERROR", "UNBLOCKED")] {
        worker.send_line("BLPOP jobs 0");
        await_blocked(admin, "worker");
        assert_eq!(run(admin, &format!("CLIENT UNBLOCK {id} {reason}; CLIENT UNBLOCK {id}")), "1; 0");
        assert!(next(&mut worker).starts_with(reply));
    }
    worker.send_line("BLPOP jobs 0");
    await_blocked(admin, "worker");
    run_all(admin, "ACL SETUSER app on >pw +@all -@admin");
    assert!(run(&mut nodes[2].connect_proxy(), "AUTH app pw; CLIENT KILL FLAGS b").starts_with("OK; NOPERM"));
    assert_eq!(run(admin, "CLIENT KILL FLAGS b; RPUSH jobs x; LLEN jobs"), "1; 1; 1");
    worker.expect_closed();

    let (mut idle, _) = named(&nodes[0], "idle");
    let address = list(admin, "NAME idle", &["addr"]).concat();
    assert_eq!(
        run(admin, &format!("CLIENT KILL {address}; CLIENT KILL {address}")),
        "OK; ERR No such client"
    );
    idle.expect_closed();

    let mut operator = nodes[2].connect();
    for (skip, count) in [("", "3"), ("SKIPME no", "4")] {
        let mut others = nodes.each_ref().map(|node| named(node, "other").0);
        assert_eq!(run(admin, &format!("CLIENT KILL USER default {skip}")), count);
        others.iter_mut().for_each(|other| other.expect_closed());
    }
    admin.expect_closed();
    assert_eq!(run(&mut operator, "PING"), "PONG");
}

#[test]
fn invalidations_are_redirected_to_any_entry_node() {
    simulate!();
    let nodes = two_shards(&[]);
    let writer = &mut nodes[1].connect_proxy();
    let protocols =
        [("SUBSCRIBE __redis__:invalidate", "message __redis__:invalidate"), ("HELLO 3", "invalidate")];
    for (node, mode) in nodes.iter().flat_map(|node| [(node, ""), (node, " BCAST")]) {
        for (setup, message) in protocols {
            let cache = &mut nodes[0].connect_proxy();
            let (mut target, id) = named(node, "target");
            run_all(&mut target, setup);
            run_all(cache, &format!("CLIENT TRACKING ON REDIRECT {id}{mode}; MGET a b"));
            for unknown in [1, 1_u64 << 52] {
                assert_eq!(
                    run(cache, &format!("CLIENT TRACKING ON REDIRECT {unknown}{mode}; CLIENT GETREDIR")),
                    format!("ERR The client ID you want redirect to does not exist; {id}")
                );
            }
            cache.send_line("BLPOP jobs 0");
            await_blocked(writer, "");
            for key in ["a", "b"] {
                run_all(writer, &format!("INCR {key}"));
                assert_eq!(next(&mut target), format!("{message} {key}"));
            }
            let blocked = list(writer, "FLAGS bt", &["id"]).concat();
            assert_eq!(run(writer, &format!("CLIENT UNBLOCK {blocked}")), "1");
            assert_eq!(next(cache), "nil");

            run_all(cache, "HELLO 3; GET a");
            run_all(writer, &format!("CLIENT KILL ID {id}; INCR a"));
            assert_eq!(next(cache), format!("tracking-redir-broken {id}"));
            assert_eq!(list(writer, &format!("ID {blocked} FLAGS R"), &["redir"]), [id]);
            assert!(run(cache, "HELLO 2; CLIENT TRACKINGINFO").contains("broken_redirect"));
        }
    }
    let (_target, id) = named(&nodes[1], "target");
    run_all(&mut nodes[0].connect_proxy(), &format!("CLIENT TRACKING ON REDIRECT {id}"));
    run_all(writer, "QUIT");
    eventually("no channel outlives its client", || !nodes[1].run("CLIENT LIST").contains("fd=-1"));
}

#[test]
fn a_target_drops_its_cache_after_a_lost_link_or_primary() {
    simulate!();
    let mut nodes = one_shard();
    let cache = &mut nodes[1].connect_proxy();
    let (mut target, id) = named(&nodes[2], "target");
    run_all(&mut target, "SUBSCRIBE __redis__:invalidate");
    nodes[1].ok("CONFIG SET proxy-timeout 5000");
    run_all(cache, &format!("HELLO 3; CLIENT TRACKING ON REDIRECT {id}; GET a"));
    nodes[2].signal("STOP");
    nodes[0].ok("SET a 1");
    assert_eq!(next(cache), format!("tracking-redir-broken {id}"));
    nodes[2].signal("CONT");
    // The message that was in the lost link may arrive too.
    let is_flush = |message: String| message == "message __redis__:invalidate nil";
    assert!(is_flush(next(&mut target)) || is_flush(next(&mut target)));
    eventually("the redirection works again", || list(cache, "FLAGS R", &["id"]).is_empty());

    run_all(cache, "GET a");
    nodes[0].kill();
    assert!(is_flush(next(&mut target)));
}

#[test]
fn info_describes_all_shards() {
    simulate!();
    let nodes = two_shards(&["--maxmemory", "1gb", "--cluster-databases", "4"]);
    let client = &mut nodes[0].connect_proxy();
    run_all(client, "SET a 1 EX 10000; SET d 1 EX 10000; SET b 1234 EX 40000; SET c 1234; GET a; GET b");
    run_all(client, "SELECT 1; SET a 1; SELECT 2; SET b 1; HELLO 3");
    let info = &await_info(client, "proxy_missing_shards", "0");
    let ttl = field(info, "db0").strip_prefix("keys=4,expires=3,avg_ttl=").expect(info);
    let ttl = ttl.strip_suffix(",subexpiry=0").expect(info);
    assert!((19_000_000..21_000_000).contains(&ttl.parse::<u64>().unwrap()), "{ttl}");
    assert!(info.contains("db1:keys=1,expires=0,avg_ttl=0,subexpiry=0\r\ndb2:keys=1,"), "{info}");
    assert!(field(info, "cmdstat_set").starts_with("calls=6,"));
    assert_eq!(
        ["keyspace_hits", "maxmemory_human", "db0_distrib_strings_sizes", "allocator_rss_ratio", "arch_bits"]
            .map(|name| field(info, name)),
        ["2", "2.00G", "1=2,4=2", "1.00", "64"]
    );
    let [ratio, resident, used] = ["mem_fragmentation_ratio", "used_memory_rss", "used_memory"]
        .map(|name| field(info, name).parse::<f64>().unwrap());
    assert!(resident > 0.0 && (ratio - resident / used).abs() < 0.01);

    let names = |info: &str| {
        BTreeSet::from_iter(info.lines().filter_map(|line| line.split(':').next()).map(str::to_owned))
    };
    let own = names(&run(&mut nodes[0].connect(), "INFO"));
    assert_eq!(own.difference(&names(info)).next(), None);
    for nested in ["MULTI; INFO; EXEC", "EVAL \"return redis.call('INFO')\" 0"] {
        assert_eq!(field(&run(client, nested), "loading"), "0");
    }
    assert_eq!(run(client, "INFO nonsense"), "");
    nodes[1].ok("CONFIG SET maxmemory 0");
    await_info(client, "maxmemory", "0");
}

#[test]
fn a_member_that_is_down_is_left_out_and_returns_with_new_ids() {
    simulate!();
    let mut nodes = form([(); 3].map(|()| start(&[])), 3, 0);
    let [(mut admin, first), (_other, second), (_lost, third)] =
        nodes.each_ref().map(|node| named(node, "app"));
    for signal in ["STOP", "KILL"] {
        nodes[2].signal(signal);
        let began = Instant::now();
        assert_eq!(list(&mut admin, "", &["name"]), ["app"; 2]);
        assert_eq!(run(&mut admin, &format!("CLIENT UNBLOCK {third}; CLIENT KILL ID {third}")), "0; 0");
        assert_eq!(run(&mut admin, &format!("CLIENT TRACKING ON REDIRECT {second}")), "OK");
        assert_eq!(field(&await_info(&mut admin, "proxy_missing_shards", "1"), "connected_clients"), "2");
        assert!(began.elapsed() < Duration::from_secs(5), "a command waited for proxy-timeout");
    }
    nodes[2].restart();
    let (_new, fourth) = named(&nodes[2], "new");
    eventually("the member is listed again", || list(&mut admin, "NAME new", &["id"]) == [&*fourth]);
    let mut ids = [first, second, third, fourth].map(|id| id.parse::<u64>().unwrap());
    ids.sort_unstable();
    assert!(ids[3] < 1 << 53 && ids.windows(2).all(|pair| pair[1] - pair[0] > 10_000), "{ids:?}");
}
