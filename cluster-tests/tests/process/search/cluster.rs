//! Indexes across shards, and in the single layout.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;

use nuthatch_harness::{Cluster, Connection, Kind, Server, Shape, TIMEOUT, eventually};
use tempfile::TempDir;

use super::{CREATE, ask, check, info, show, store};
use crate::SERVER;
use crate::subcommands::succeed;

pub(super) fn start(shape: Shape, options: &[&str]) -> Cluster {
    Cluster::start_with(shape, |_| {
        let mut node = Server::stopped(Kind::Node, SERVER, options);
        node.add_listeners();
        node
    })
}

/// Every port that takes queries, with a proxy-only node's.
fn ports(nodes: &[Server], sidecar: &Server) -> Vec<Connection> {
    sidecar.await_ready();
    nodes
        .iter()
        .flat_map(|node| [node.connect(), node.connect_proxy()])
        .chain([sidecar.connect_proxy()])
        .collect()
}

#[test]
fn any_port_of_any_node_answers_for_all_shards() {
    simulate!();
    let nodes = start(Shape::Sharded { shards: 3, replicas: 1 }, &["--search-timeout", "600000"]);
    let sidecar = Server::proxy_only(SERVER, &nodes, &["--search-timeout", "600000"]);
    let mut ports = ports(&nodes, &sidecar);
    store(&mut ports[1], 100);
    for number in 0..ports.len() {
        check(
            &mut ports[number],
            &[
                (CREATE, "OK"),
                ("FT.SEARCH i * SORTBY n DESC LIMIT 1 2 RETURN 1 n", "[100 doc:98 [n 98] doc:97 [n 97]]"),
            ],
        );
        let first = ask(&mut ports[number], "FT.AGGREGATE i '@n:[0 2]' SORTBY 1 @n WITHCURSOR COUNT 2");
        let cursor =
            first.strip_prefix("[[3 [n 0] [n 1]] ").and_then(|rest| rest.strip_suffix(']')).expect(&first);
        let other = (number + 3) % ports.len();
        let other = &mut ports[other];
        assert_eq!(info(other, "i", "num_docs"), "100");
        check(
            other,
            &[
                (CREATE, "-Index already exists"),
                (&format!("FT.CURSOR READ i {cursor}"), "[[3 [n 2]] 0]"),
                (&format!("FT.CURSOR READ i {cursor}"), "-Cursor not found"),
                ("FT.AGGREGATE i * GROUPBY 1 @t REDUCE SUM 1 @n AS sum", "[1 [t x sum 4950]]"),
                ("FT.DROPINDEX i", "OK"),
                ("FT._LIST", "[]"),
            ],
        );
    }

    let proxy = &mut nodes[3].connect_proxy();
    let script = "EVAL \"return redis.call('FT.SEARCH', 'i', '*')\" 0";
    check(
        proxy,
        &[
            (CREATE, "OK"),
            (script, "-ERR A command on all shards"),
            ("ACL SETUSER u on nopass +@all ~other:*", "OK"),
        ],
    );
    check(
        &mut nodes[0].connect(),
        &[(script, "-ERR A command on all shards"), ("AUTH u x", "OK"), ("FT.SEARCH i *", "-NOPERM")],
    );
    proxy.send("HSET doc:new n -1\r\nFT.SEARCH i '@n:[-1 -1]' NOCONTENT\r\nDEL doc:new\r\n");
    assert_eq!([(); 3].map(|()| show(&proxy.frame().unwrap())), ["1", "[1 doc:new]", "1"]);
    check(
        proxy,
        &[
            ("SET doc:string x", "OK"),
            ("FT.DROPINDEX i DD", "OK"),
            ("KEYS *", "[doc:string]"),
            (CREATE, "OK"),
        ],
    );
    check(&mut nodes[0].connect(), &[("FLUSHALL", "OK"), ("FT._LIST", "[i]")]);
    check(proxy, &[("FLUSHALL", "OK"), ("FT._LIST", "[]")]);
}

#[test]
fn every_key_is_found_once_through_resharding_and_failovers() {
    simulate!();
    const KEYS: usize = 300;
    let mut nodes = start(Shape::Sharded { shards: 2, replicas: 2 }, &[]);
    nodes[0].ok(CREATE);
    store(&mut nodes[0].connect_proxy(), KEYS);
    for primary in &nodes[..2] {
        assert_eq!(primary.run("WAIT 1 60000"), "1");
    }
    let new = Server::start_with_listeners(SERVER, &[]);
    new.meet(&nodes[0]);
    nodes.nodes.push(new);
    nodes.settle();
    let addresses = Vec::from_iter(nodes.iter().flat_map(|node| [node.address(), node.proxy_address()]));
    let expected = format!("[{KEYS} {}]", Vec::from_iter((0..KEYS).map(|n| format!("doc:{n}"))).join(" "));
    let (is_done, answers) = (AtomicBool::new(false), AtomicUsize::new(0));
    thread::scope(|scope| {
        let reader = scope.spawn(|| {
            for address in addresses.iter().cycle().take_while(|_| !is_done.load(Relaxed)) {
                let query = "FT.SEARCH i @t:{x} SORTBY n NOCONTENT LIMIT 0 1000";
                let Ok(reply) =
                    Connection::connect(*address, TIMEOUT).and_then(|mut client| client.ask(query))
                else {
                    continue;
                };
                let reply = show(&reply);
                let is_error =
                    ["-CLUSTERDOWN", "-LOADING", "-ERR Timeout"].iter().any(|code| reply.starts_with(code));
                assert!(reply == expected || is_error, "{address}: {reply}");
                answers.fetch_add(usize::from(!is_error), Relaxed);
            }
        });
        let await_answers = || {
            let before = answers.load(Relaxed);
            eventually("queries succeed", || {
                reader.is_finished() || answers.load(Relaxed) > before + addresses.len()
            });
        };
        let steps = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for (slots, to) in [(0..=3000, 4), (9000..=12_000, 4), (1000..=2000, 1)] {
                nodes.migrate(slots, to);
                await_answers();
            }
            nodes.fail_over(2);
            await_answers();
            nodes.settle();
            nodes[1].kill();
            await_answers();
            nodes[1].restart();
            nodes.settle();
            await_answers();
        }));
        is_done.store(true, Relaxed);
        steps.unwrap();
    });
}

#[test]
fn the_single_layout_is_one_server_with_databases_and_transactions() {
    simulate!();
    let nodes = start(Shape::Single(3), &["--search-timeout", "600000", "--appendonly", "yes"]);
    let proxy = &mut nodes[2].connect_proxy();
    check(
        proxy,
        &[
            ("SELECT 1", "OK"),
            (CREATE, "OK"),
            ("MULTI", "OK"),
            ("HSET doc:1 n 1", "QUEUED"),
            ("FT.SEARCH i *", "QUEUED"),
            ("EXEC", "[1 [1 doc:1 [n 1]]]"),
            ("MULTI", "OK"),
            ("FT.DROPINDEX i", "QUEUED"),
            ("EXEC", "[-ERR Command not allowed inside a transaction]"),
            ("MULTI", "OK"),
            ("FT.DROPINDEX i", "QUEUED"),
            ("DEL doc:1", "QUEUED"),
            ("EXEC", "-EXECABORT Transaction discarded because of: In a cluster a transaction cannot change"),
            ("WAIT 2 60000", "2"),
        ],
    );
    let found = ("FT.SEARCH i *", "[1 doc:1 [n 1]]");
    check(
        &mut nodes[1].connect(),
        &[("FT._LIST", "[]"), ("SELECT 1", "OK"), found, ("FT.DROPINDEX i", "-READONLY")],
    );

    let directory = TempDir::new().unwrap();
    let restored = Server::standalone(SERVER, &[]);
    succeed(&format!("backup {} {}", nodes[0].address(), directory.path().display()));
    check(
        &mut nodes[0].connect(),
        &[("FLUSHDB", "OK"), ("SELECT 1", "OK"), found, ("FLUSHDB", "OK"), ("FT._LIST", "[]")],
    );
    for target in [&restored, &nodes[0]] {
        succeed(&format!("restore {} {} --flush", target.address(), directory.path().display()));
        check(&mut target.connect(), &[("SELECT 1", "OK"), found]);
    }
}

#[test]
fn a_removed_node_does_not_tell_a_query_that_the_index_is_gone() {
    simulate!();
    let nodes = start(Shape::Sharded { shards: 1, replicas: 2 }, &[]);
    let mut client = nodes[2].connect();
    check(&mut nodes[0].connect(), &[(CREATE, "OK"), ("FT.SEARCH other *", "-Unknown index name")]);
    check(&mut client, &[("FT.SEARCH i *", "[0]")]);
    succeed(&format!("remove {} {}", nodes[0].address(), nodes[2].address()));
    eventually("it forgets the index", || ask(&mut client, "FT._LIST") == "[]");
    check(&mut client, &[("FT.SEARCH i *", "-CLUSTERDOWN"), ("FT.AGGREGATE i *", "-CLUSTERDOWN")]);
}
