//! What queries hold, use and wait for. The search crate tests scans under writes and migrations, and the node its queue.

use nuthatch_harness::{Connection, Server, Shape, eventually};

use super::cluster::start;
use super::{CREATE, ask, check, info, show, store};
use crate::SERVER;

const COUNT: &str = "FT.AGGREGATE i * LOAD * GROUPBY 1 @t REDUCE COUNT 0 AS all";

/// Runs a test on a standalone node, and on the proxy port of two shards.
fn alone_and_sharded(options: &[&str], test: impl Fn(&[Server], &dyn Fn() -> Connection)) {
    let options = [&["--search-timeout", "600000"], options].concat();
    let server = [Server::standalone(SERVER, &options)];
    server[0].ok(CREATE);
    test(&server, &|| server[0].connect());
    let nodes = start(Shape::Sharded { shards: 2, replicas: 0 }, &options);
    nodes[0].ok(CREATE);
    test(&nodes, &|| nodes[1].connect_proxy());
}

#[test]
fn a_query_holds_and_uses_only_its_result() {
    simulate!();
    let options = [
        "--search-max-result-size",
        "20kb",
        "--maxmemory-policy",
        "allkeys-lfu",
        "--lfu-log-factor",
        "0",
        "--lfu-decay-time",
        "0",
    ];
    alone_and_sharded(&options, |_, connect| {
        let client = &mut connect();
        store(client, 400);
        client.run_words(&["HSET", "doc:0", "large", &"x".repeat(100_000)]);
        let frequencies = |client: &mut Connection| {
            Vec::from_iter((0..400).map(|n| ask(client, &format!("OBJECT FREQ doc:{n}"))))
        };
        let before = frequencies(client);
        check(
            client,
            &[
                (COUNT, "[1 [t x all 400]]"),
                ("FT.SEARCH i * SORTBY n LIMIT 3 1", "[400 doc:3 [n 3 t x body word3]]"),
                ("FT.SEARCH i * SORTBY n LIMIT 5 1 NOCONTENT", "[400 doc:5]"),
                ("FT.AGGREGATE i * LOAD * SORTBY 2 @t @n LIMIT 7 1", "[1 [t x n 7 body word7]]"),
                ("FT.AGGREGATE i * FILTER \"@body=='word9'\"", "[1 [body word9]]"),
            ],
        );
        let after = frequencies(client);
        assert_eq!(Vec::from_iter((0..400).filter(|&n| before[n] != after[n])), [3, 5, 7, 9]);
    });
}

#[test]
fn exports_wait_for_their_turn_and_their_memory() {
    simulate!();
    alone_and_sharded(&["--memory-limit", "128mb", "--maxmemory-policy", "allkeys-lru"], |nodes, connect| {
        let client = &mut connect();
        for n in 0..100 {
            client.run_words(&["HSET", &format!("doc:{n}"), "large", &"x".repeat(50_000)]);
        }
        std::thread::scope(|scope| {
            for mut client in Vec::from_iter((0..30).map(|_| connect())) {
                scope.spawn(move || {
                    assert_eq!(client.run("FT.AGGREGATE i * LOAD *").as_elements().unwrap().len(), 101);
                });
            }
        });
        for node in nodes {
            assert!(node.peak_resident() <= 128 << 20, "{}", node.peak_resident());
        }
    });
}

#[test]
fn a_query_after_an_added_field_keeps_a_full_cache() {
    simulate!();
    let server =
        Server::standalone(SERVER, &["--search-timeout", "600000", "--maxmemory-policy", "allkeys-lru"]);
    let client = &mut server.connect();
    client.run(CREATE);
    store(client, 20_000);
    client.run(COUNT);
    // The first eviction allocates a table, which takes the place of many keys.
    let limit = server.number("used_memory") - 100_000;
    server.ok(&format!("CONFIG SET maxmemory {limit}"));
    eventually("the cache is at its limit", || server.number("mem_data") <= limit);
    let before = server.number("evicted_keys");
    client.run("FT.ALTER i SCHEMA ADD added TAG");
    client.run(COUNT);
    let evicted = server.number("evicted_keys") - before;
    assert!(evicted < 600, "{evicted}");
}

#[test]
fn a_subscriber_of_the_proxy_port_gets_its_answer() {
    simulate!();
    let nodes = start(Shape::Single(1), &["--search-timeout", "600000"]);
    let client = &mut nodes[0].connect_proxy();
    check(client, &[(CREATE, "OK"), ("HSET doc:1 n 1", "1")]);
    client.run("HELLO 3");
    ask(client, "SUBSCRIBE news");
    assert!(show(&client.run("FT.SEARCH i *")).contains("doc:1 extra_attributes [n 1]"));
}

#[test]
fn a_node_is_ready_during_a_first_build_but_not_during_a_rebuild() {
    // Real time: only computing makes a build last.
    let mut nodes = start(Shape::Single(1), &["--appendonly", "yes", "--search-timeout", "600000"]);
    store(&mut nodes[0].connect(), 20_000);
    nodes[0].await_ready();
    nodes[0].ok(CREATE);
    assert_eq!(nodes[0].find_info("node_readiness").as_deref(), Some("ready"));
    eventually("the index is built", || info(&mut nodes[0].connect(), "i", "indexing") == "0");
    let complete = nodes[0].number("used_memory_search_indexes");
    nodes[0].stop();
    nodes[0].restart();
    nodes[0].await_ready();
    assert!(nodes[0].number("used_memory_search_indexes") > complete / 100 * 99);
}
