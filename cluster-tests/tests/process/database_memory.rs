//! Limits, reservations and eviction policies per database.

use nuthatch_harness::{Kind, Server, eventually, wait_until};
use nuthatch_proto::resp::Frame;

use crate::subcommands::nuthatch;
use crate::{SERVER, http, join};

const MB: u64 = 1 << 20;
/// Sixteen of these values count for a little under 1 MiB.
const VALUE_LEN: usize = 65_000;
const QUEUE_AND_CACHE: [&str; 6] = [
    "--maxmemory",
    "20mb",
    "--database-reserved-memory",
    "0 4mb",
    "--database-maxmemory-policy",
    "0 noeviction 1 allkeys-lru",
];

/// A figure of INFO databasestats; 0 for a database without a line.
fn stat(server: &Server, db: usize, name: &str) -> u64 {
    let info = server.run("INFO databasestats");
    info.lines().find_map(|line| line.strip_prefix(&format!("database_{db}:"))).map_or(0, |line| {
        line.split(',')
            .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
            .expect("a number")
    })
}

/// Retries, because a key may expire between the two readings.
pub(crate) fn check_counters(server: &Server) {
    for db in 0..2 {
        let (mut counter, mut recount) = (String::new(), String::new());
        wait_until(|| {
            counter = format!(":{}", stat(server, db, "used_memory"));
            recount = server.last_reply(&[&format!("SELECT {db}"), "DEBUG RECOUNT-MEMORY"]);
            counter == recount
        });
        assert_eq!(counter, recount, "the memory of database {db} at port {}", server.port);
    }
}

fn configure(server: &Server, name: &str, value: &str) -> Option<String> {
    server.try_command(&["CONFIG", "SET", name, value]).expect("it answers").as_error().map(str::to_owned)
}

/// Writes keys up to the first error, and returns that.
fn fill(server: &Server, db: usize, keys: std::ops::Range<usize>) -> Option<String> {
    let (mut client, value) = (server.connect(), "x".repeat(VALUE_LEN));
    assert_eq!(client.say(&format!("SELECT {db}")), "+OK");
    let replies = keys.map(|key| client.call(&["SET", &format!("k{key}"), &value]).expect("it answers"));
    replies.into_iter().find_map(|reply: Frame| reply.as_error().map(str::to_owned))
}

/// Writes ten times `maxmemory` to the cache, while the queue fills its reservation.
fn flood(server: &Server) {
    eventually("it serves both databases", || server.converse(&["SELECT 1", "SET k0 1"]) == ["+OK"; 2]);
    for round in 0..16 {
        std::thread::scope(|threads| {
            threads.spawn(|| assert_eq!(fill(server, 1, round * 202..(round + 1) * 202), None));
            assert_eq!(fill(server, 0, round * 4..(round + 1) * 4), None);
        });
    }
    assert_eq!((server.run("DBSIZE").as_str(), stat(server, 0, "evicted_keys")), ("64", 0));
    assert!(stat(server, 1, "evicted_keys") > 2900);
    assert!((MB..16 * MB).contains(&stat(server, 1, "used_memory")));
    check_counters(server);
}

#[test]
fn a_flooded_cache_costs_a_queue_nothing() {
    simulate!();
    flood(&Server::standalone(SERVER, &QUEUE_AND_CACHE));
}

#[test]
fn a_flooded_cache_costs_a_queue_nothing_in_the_single_layout() {
    simulate!();
    let options = ["--cluster-layout", "single", "--enable-debug-command", "yes"];
    flood(&Server::start(SERVER, &[&QUEUE_AND_CACHE[..], &options].concat()));
}

#[test]
fn a_flooded_cache_costs_a_queue_nothing_in_a_sharded_cluster_and_any_node_reports_it() {
    simulate!();
    let options =
        [&QUEUE_AND_CACHE[..], &["--cluster-databases", "2", "--enable-debug-command", "yes"]].concat();
    let (other, http) = http::start(Kind::Node, &options);
    let [primary, _other] = join([Server::start(SERVER, &options), other]);
    flood(&primary);
    eventually("the other node shows the evictions", || {
        let body = http.api("databases");
        let mut rows = body["databases"].as_array().expect("a list").iter();
        rows.any(|row| {
            row["node"] == primary.id()
                && row["db"] == 1
                && row["evicted_keys"] == stat(&primary, 1, "evicted_keys")
        })
    });
}

#[test]
fn a_reservation_is_lent_only_to_caches_and_protects_a_cache_too() {
    simulate!();
    let server = Server::standalone(SERVER, &QUEUE_AND_CACHE);
    assert_eq!(configure(&server, "database-reserved-memory", "0 4mb 1 2mb"), None);
    assert_eq!(fill(&server, 1, 0..16), None);
    assert!(fill(&server, 2, 0..320).unwrap().contains("'database-reserved-memory' of other databases"));
    assert_eq!(fill(&server, 1, 16..64), None);
    assert_eq!(stat(&server, 1, "evicted_keys"), 0);
    assert_eq!(fill(&server, 0, 0..64), None);
    assert!(fill(&server, 0, 64..320).unwrap().starts_with("OOM"));
    assert!((3 * MB / 2..3 * MB).contains(&stat(&server, 1, "used_memory")));

    // A reservation holds even if the node's limit cannot.
    server.ok("FLUSHDB");
    server.ok("CONFIG SET maxmemory 6mb");
    assert_eq!(fill(&server, 0, 0..64), None);
    assert!(fill(&server, 2, 0..1).unwrap().contains("> 'maxmemory'"));
}

#[test]
fn a_database_at_its_limit_refuses_writes_or_evicts_its_own_keys() {
    simulate!();
    let (server, http) = http::start(Kind::Standalone, &[]);
    assert_eq!((fill(&server, 1, 0..32), server.run("SET a 1").as_str()), (None, "OK"));
    assert_eq!(configure(&server, "database-maxmemory", "1 1mb"), None);
    for lines in [
        &["SELECT 1", "SET b 1"][..],
        &["MOVE a 1"],
        &["COPY a b DB 1"],
        &["MULTI", "SELECT 1", "SET b 1", "EXEC"],
        &["SELECT 1", "EVAL \"redis.call('set','b',1)\" 0"],
        &["EVAL \"redis.call('select',1) redis.call('set','b',1)\" 0"],
        &["EVAL \"redis.call('set','a',1) redis.call('select',1) redis.call('set','b',1)\" 0"],
    ] {
        let reply = server.converse(lines).pop().unwrap();
        assert!(
            reply.contains("OOM") && reply.contains("database 1 > 'database-maxmemory'"),
            "{lines:?}: {reply}"
        );
    }
    server.run_all(&["SELECT 1", "MULTI", "DEL k0", "SELECT 0", "SET b 1", "EXEC"]);
    assert_eq!(server.last_reply(&["SELECT 1", "EXISTS k0 k1 k2"]), ":2");
    assert_eq!(["hits", "misses"].map(|name| stat(&server, 1, name)), [2, 1]);

    assert_eq!(configure(&server, "database-maxmemory-policy", "1 allkeys-s3fifo"), None);
    eventually("it shrinks without a write", || stat(&server, 1, "used_memory") <= MB);
    assert_eq!(fill(&server, 1, 32..64), None);
    assert!(stat(&server, 1, "used_memory") < MB + 2 * VALUE_LEN as u64);
    assert_eq!(server.run("DBSIZE"), "2");
    assert!(http.metric("nuthatch_db_evicted_keys_total{db=\"db1\"}") >= Some(46.0));
    server.ok("CONFIG RESETSTAT");
    assert_eq!(stat(&server, 1, "hits"), 0);
    check_counters(&server);
}

#[test]
fn contradictions_are_refused_by_name() {
    simulate!();
    let base = "--maxmemory 100mb --database-maxmemory 1 10% --database-reserved-memory 0 50mb";
    let server = Server::standalone(SERVER, &base.split(' ').collect::<Vec<_>>());
    for (name, value, reason) in [
        ("database-maxmemory", "1 200mb", "database 1 exceed 'maxmemory'"),
        ("database-reserved-memory", "1 11mb", "database 1 exceed 'database-maxmemory'"),
        ("database-reserved-memory", "0 60mb 2 60mb", "in all exceed 'maxmemory'"),
        ("database-maxmemory-policy", "16 noeviction", "no database 16, because 'databases' is 16"),
        ("maxmemory", "40mb", "database 0 exceed 'maxmemory'"),
        ("maxmemory", "0", "database 1 has a percentage"),
    ] {
        let mut errors = vec![configure(&server, name, value).unwrap()];
        for subcommand in ["server", "config check /dev/null --"] {
            let (status, output) = nuthatch(&format!(
                "{subcommand} {base} --bind 127.0.0.1 --port {} --{name} {value}",
                server.port
            ));
            assert_ne!(status, 0);
            errors.push(output);
        }
        assert!(errors.iter().all(|error| error.contains(name) && error.contains(reason)), "{errors:?}");
    }
    assert_eq!(stat(&server, 1, "maxmemory"), 10 * MB);
}

#[test]
fn reservations_cannot_grow_beyond_memory_limit() {
    simulate!();
    const EXCESS: &str = "exceeds 'memory-limit'";
    let server = Server::standalone(SERVER, &["--memory-limit", "1gb"]);
    let reserve = |sizes| server.connect().say(&format!("CONFIG SET database-reserved-memory '{sizes}'"));
    assert!(reserve("0 2gb").contains(EXCESS));
    assert_eq!(reserve("0 600mb"), "+OK");
    assert!(reserve("0 600mb 1 50%").contains(EXCESS));
    server.refuses("CONFIG SET memory-limit 500mb", EXCESS);
}
