//! Indexes in a full cache.

use std::ops::Range;

use nuthatch_engine::Rng;
use nuthatch_harness::{Connection, Server, eventually};

use super::{ask, check, info, show};
use crate::SERVER;

const DIM: usize = 256;
const CREATE: &str =
    "FT.CREATE i SCHEMA id TAG body TEXT n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 256 DISTANCE_METRIC COSINE";
const MB: u64 = 1 << 20;

fn vector(number: usize) -> String {
    let rng = &mut Rng::new(number as u64);
    (0..DIM).map(|_| char::from(b'!' + rng.below(90) as u8)).collect()
}

fn write(client: &mut Connection, numbers: Range<usize>, ttl_ms: Option<u32>) {
    for numbers in Vec::from_iter(numbers).chunks(100) {
        let mut requests = Vec::new();
        for &n in numbers {
            let line = format!("HSET k{n} id id{n} body group{},word{n}ing n {n} v {}", n / 50, vector(n));
            requests.push(Vec::from_iter(line.split(' ').map(str::to_owned)));
            requests.extend(ttl_ms.map(|ms| vec!["PEXPIRE".to_owned(), format!("k{n}"), ms.to_string()]));
        }
        client.run_pipeline(&requests);
    }
}

/// Each of some keys must be its own nearest neighbour, and the index about as large as a new one.
fn check_against_rebuild(server: &Server) {
    let client = &mut server.connect();
    assert_eq!(info(client, "i", "num_docs"), server.run("DBSIZE"));
    for _ in 0..20 {
        let key = server.run("RANDOMKEY");
        let target = vector(key[1..].parse().expect("a number"));
        let reply = client.run_words(&[
            "FT.SEARCH",
            "i",
            "*=>[KNN 1 @v $b]",
            "NOCONTENT",
            "PARAMS",
            "2",
            "b",
            &target,
        ]);
        assert_eq!(show(&reply), format!("[1 {key}]"));
    }
    let used = ["used_memory", "used_memory_search_indexes"].map(|name| server.number(name));
    server.ok("FT.DROPINDEX i");
    eventually("the index is freed", || server.number("used_memory_search_indexes") == 0);
    let freed = used[0] - server.number("used_memory");
    server.ok(CREATE);
    client.run("FT.SEARCH i * LIMIT 0 0");
    let fresh = server.number("used_memory_search_indexes");
    assert!(used[1] <= fresh + fresh / 10, "{used:?} instead of {fresh}");
    assert!(freed.abs_diff(used[1]) < used[1] / 4, "{freed} bytes were counted as {}", used[1]);
}

#[test]
fn ten_turnovers_by_eviction_leave_an_index_like_a_new_one() {
    simulate!();
    let server =
        Server::standalone(SERVER, &["--maxmemory-policy", "allkeys-lru", "--search-timeout", "600000"]);
    server.ok(CREATE);
    let limit = server.number("used_memory") + 8 * MB;
    server.ok(&format!("CONFIG SET maxmemory {limit}"));
    for round in 0..20 {
        write(&mut server.connect(), round * 4000..(round + 1) * 4000, None);
        let used = server.number("used_memory") - server.number("mem_not_counted_for_evict");
        assert!(
            used < limit + MB / 2 && (round < 3 || used > limit - MB),
            "{used} of {limit} in round {round}"
        );
    }
    server.ok("CONFIG SET maxmemory 0");
    assert!(server.number("evicted_keys") > 10 * server.run("DBSIZE").parse::<u64>().unwrap());
    check_against_rebuild(&server);
}

#[test]
fn keys_that_expire_take_their_memory_out_of_the_index() {
    simulate!();
    let server = Server::standalone(SERVER, &["--search-timeout", "600000"]);
    server.ok(CREATE);
    write(&mut server.connect(), 0..4000, None);
    write(&mut server.connect(), 4000..44_000, Some(200));
    eventually("the keys expire", || server.run("DBSIZE") == "4000");
    check_against_rebuild(&server);
}

#[test]
fn a_build_that_does_not_fit_pauses_or_evicts() {
    simulate!();
    for (option, policy) in
        [("maxmemory", "maxmemory-policy"), ("database-maxmemory", "database-maxmemory-policy")]
    {
        let ample = if option == "maxmemory" { "1gb" } else { "0 1gb" };
        let server =
            Server::standalone(SERVER, &["--search-timeout", "600000", &format!("--{option}"), ample]);
        let client = &mut server.connect();
        write(client, 0..10_000, None);
        let (db, used) = match option {
            "maxmemory" => ("", server.number("used_memory")),
            _ => ("0 ", server.run("INFO databasestats").split(['=', ',']).nth(1).unwrap().parse().unwrap()),
        };
        client.run(&format!("CONFIG SET {policy} '{db}noeviction' {option} '{db}{}'", used + MB));
        check(
            client,
            &[
                (CREATE, "OK"),
                ("FT.SEARCH i * LIMIT 0 0", "-OOM The index is incomplete"),
                ("DBSIZE", "10000"),
            ],
        );
        assert_eq!(info(client, "i", "indexing"), "1");
        assert!(server.number("used_memory_search_indexes") < 2 * MB);

        client.run(&format!("CONFIG SET {policy} '{db}allkeys-lru'"));
        client.run("FT.SEARCH i * LIMIT 0 0");
        eventually("eviction ends", || {
            ask(client, "FT.SEARCH i * LIMIT 0 0") == format!("[{}]", server.run("DBSIZE"))
        });
        assert!((1000..7000).contains(&server.number("evicted_keys")), "{}", server.number("evicted_keys"));
    }
}

#[test]
fn a_node_above_its_limit_gets_its_index_back_after_a_restart() {
    simulate!();
    for persistence in [["--appendonly", "yes"], ["--save", "3600 1"]] {
        let options =
            [&persistence[..], &["--search-timeout", "600000", "--database-maxmemory", "0 1mb"]].concat();
        let mut server = Server::standalone(SERVER, &options);
        server.connect().run_words(&["CONFIG", "SET", "database-maxmemory", "0 1gb"]);
        write(&mut server.connect(), 0..4000, None);
        server.ok(CREATE);
        server.stop();
        server.restart();
        check(&mut server.connect(), &[("FT.SEARCH i * LIMIT 0 0", "[4000]"), ("SET k v", "-OOM")]);
    }
}

#[test]
fn only_returned_hits_count_as_used() {
    simulate!();
    let server = Server::standalone(SERVER, &["--maxmemory-policy", "allkeys-lfu", "--lfu-log-factor", "0"]);
    let client = &mut server.connect();
    write(client, 0..50, None);
    server.ok(CREATE);
    assert_eq!(ask(client, "FT.SEARCH i * SORTBY id NOCONTENT LIMIT 0 1"), "[50 k0]");
    let frequencies = Vec::from_iter((0..50).map(|n| server.run(&format!("OBJECT FREQ k{n}"))));
    assert!(frequencies[1..].iter().all(|other| *other < frequencies[0]), "{frequencies:?}");
}
