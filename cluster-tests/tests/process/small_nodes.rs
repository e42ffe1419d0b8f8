//! A node's fixed costs follow its limit, and a database costs what it holds.

use nuthatch_harness::{Cluster, Server, Shape, eventually};

use crate::SERVER;
use crate::request_memory::{fill, store};

/// Runs a command in each database.
fn in_each(server: &Server, databases: usize, command: &str) {
    let lines = (0..databases).flat_map(|db| [format!("SELECT {db}"), command.to_owned()]);
    let requests = Vec::from_iter(lines.map(|line| Vec::from_iter(line.split(' ').map(str::to_owned))));
    server.connect().run_pipeline(&requests);
}

#[test]
fn a_database_costs_what_it_holds() {
    simulate!();
    let server = Server::standalone(SERVER, &["--databases", "65536"]);
    let growth = {
        let before = server.number("used_memory");
        move |server: &Server| server.number("used_memory").saturating_sub(before)
    };
    in_each(&server, 65_536, "GET theme");
    in_each(&server, 65_536, "MGET theme language");
    assert!(growth(&server) < 1 << 20, "reads take {} bytes", growth(&server));
    in_each(&server, 1000, "SET theme dark EX 1000");
    server.ok("SAVE");
    assert!(growth(&server) < 8 << 20, "one key in each takes {} bytes", growth(&server));

    in_each(&server, 1000, &format!("MSET{}", String::from_iter((0..60).map(|key| format!(" {key} value")))));
    server.ok("FLUSHALL");

    let keys = String::from_iter((0..20_000).map(|key| format!(" {key} value")));
    in_each(&server, 20, &format!("MSET{keys}"));
    server.ok("FLUSHALL SYNC");
    eventually("the slots go with their keys", || growth(&server) < 6 << 20);
}

/// A simulated process has 12 MiB of code, which must displace no key.
#[test]
fn a_small_node_holds_data_within_its_limit() {
    simulate!();
    for (limit, keys) in [(24_u64, 14_000), (32, 20_500)] {
        let options = ["--memory-limit", &format!("{limit}mb"), "--maxmemory-policy", "allkeys-lru"];
        let server = Server::standalone(SERVER, &options);
        assert!(server.log().contains(&format!("Memory limit bytes={} source=memory-limit", limit << 20)));
        fill(&server, "old:");
        store(&server, "new:", 0..50_000, 1000);
        let held = || server.run("DBSIZE").parse::<usize>().unwrap();
        let before = held();
        assert!(before >= keys, "{before} keys in {limit} MiB: {}", server.run("INFO memory"));
        server.ok("SAVE");
        assert!(held() + 2500 >= before, "a save leaves {} of {before} keys", held());
        for _ in 0..2 {
            server.ok("SWAPDB 0 1");
        }
        store(&server, "new:", 0..20_000, 1000);
        server.run_all(&["MULTI", "SWAPDB 0 1", "EXEC"]);
        assert_eq!(held(), 0);
        assert!(server.peak_resident() <= limit << 20, "{} bytes in {limit} MiB", server.peak_resident());
    }
}

#[test]
fn the_backlog_of_a_small_node_leaves_most_memory_to_keys() {
    simulate!();
    let options = |limit| {
        ["--memory-limit", limit, "--maxmemory-policy", "allkeys-lru", "--repl-diskless-sync-delay", "0"]
    };
    let check = |primary: &Server| {
        store(primary, "new:", 0..30_000, 1000);
        let data = primary.number("mem_data");
        assert!(data > 2 * primary.number("mem_backlog"), "{}", primary.run("INFO memory"));
        assert_eq!(primary.number("sync_full"), 1);
    };
    for limit in ["24mb", "32mb"] {
        let [primary, replica] = [(); 2].map(|()| Server::standalone(SERVER, &options(limit)));
        replica.follow(&primary);
        check(&primary);
        let cluster = Cluster::start(SERVER, Shape::Sharded { shards: 1, replicas: 1 }, &options(limit));
        check(&cluster[0]);
    }
}
