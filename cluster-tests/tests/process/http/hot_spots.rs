//! HOTKEYS, and the statistics of slots that rebalancing by load or memory plans from.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use nuthatch_harness::{Peer, Server, eventually};
use nuthatch_proto::slot::Slot;

use crate::proxy::flatten;
use crate::subcommands::nuthatch;
use crate::{SERVER, blank, join};

fn words(server: &Server, line: &str) -> Vec<String> {
    flatten(&server.connect().ask(line).expect("an answer"))
}

/// The words after a field's name.
fn after(words: &[String], field: &str, count: usize) -> String {
    words.iter().skip_while(|word| *word != field).skip(1).take(count).cloned().collect::<Vec<_>>().join(" ")
}

#[test]
fn a_session_ranks_keys_until_its_duration_ends() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    server.ok("SET before 1");
    server.ok("HOTKEYS START METRICS 2 CPU NET COUNT 2");
    server.run_all(&["SET a 1", "GET c", "SET long 0123456789012345678901234567890", "MGET a b"]);
    server.ok("HOTKEYS STOP");
    server.run_all(&["GET b"; 10]);
    let report = words(&server, "HOTKEYS GET");
    assert!(after(&report, "by-cpu-time-us", 5).ends_with(" by-net-bytes"), "two keys: {report:?}");
    assert_eq!(after(&report, "by-net-bytes", 9), "long 66 a 54");

    server.ok("HOTKEYS START METRICS 1 NET DURATION 1 SAMPLE 10");
    eventually("it ends", || after(&words(&server, "HOTKEYS GET"), "tracking-active", 1) == "0");
    assert_eq!(after(&words(&server, "HOTKEYS GET"), "collection-duration-ms", 1), "1000");
    server.ok("HOTKEYS RESET");
    assert_eq!(server.converse(&["HOTKEYS GET"]), ["$-1"]);
}

#[test]
#[ignore = "needs Redis 8.8"]
fn hotkeys_answers_as_redis_does() {
    let servers = [Server::start(SERVER, &[]), Server::peer(Peer::Redis8, &["--cluster-enabled", "yes"])];
    let servers = servers.map(|server| join([server]));
    // `a` is in slot 15495.
    let script = "GET; STOP; RESET; START; START METRICS 0; START METRICS 3 CPU NET X; START METRICS 2 CPU; START METRICS 1 X;
        START METRICS 2 NET NET; START COUNT 1 CPU; + COUNT 65; + COUNT; + DURATION 0; + SAMPLE 0; + FOO 1; + SLOTS 0 1;
        + SLOTS 2 1; + SLOTS 1 16384; + SLOTS 2 1 1; + SLOTS 1 1 SLOTS 1 2;
        +; +; RESET; !SET a 1; !MGET a {a}b; !GET z; GET; STOP; STOP; GET;
        + SLOTS 3 15495 7 8; !SET a 22; !GET z; GET; STOP;
        START METRICS 2 CPU X SAMPLE 5 SLOTS 1 3; GET; STOP; RESET; GET";
    for step in script.split(';').map(str::trim) {
        let line = step.strip_prefix('!').map_or_else(|| format!("HOTKEYS {step}"), str::to_owned);
        let line = line.replace('+', "START METRICS 1 NET");
        let [ours, theirs] = servers.each_ref().map(|[server]| {
            let mut words = words(server, &line);
            for index in 1..words.len() {
                if ["-us", "-ms", "all-slots"].iter().any(|end| words[index - 1].ends_with(end)) {
                    words[index].clear();
                }
            }
            words
        });
        assert_eq!(ours, theirs, "{line}");
    }
}

#[test]
fn slot_statistics_include_requests_and_memory_when_asked() {
    simulate!();
    let [server] = join(blank(&[]));
    server.await_reply("SET a 1", "OK");
    server.run("SETRANGE b 100000 x");
    server.run_all(&["GET a"; 2000]);
    let busiest = words(&server, "CLUSTER SLOT-STATS ORDERBY requests LIMIT 1");
    assert_eq!(busiest[..4], ["15495", "key-count", "1", "requests"]);
    assert!((900..=2010).contains(&busiest[4].parse::<u32>().unwrap()), "{busiest:?}");
    let usage = server.run("MEMORY USAGE b");
    let expected = ["3300", "key-count", "1", "memory-bytes", &usage];
    assert_eq!(words(&server, "CLUSTER SLOT-STATS SLOTSRANGE 3300 3300 WITH memory-bytes"), expected);
    assert_eq!(words(&server, "CLUSTER SLOT-STATS SLOTSRANGE 3300 3300"), expected[..3]);
}

/// What `nuthatch rebalance` prints.
fn rebalance(server: &Server, arguments: &str) -> String {
    nuthatch(&format!("rebalance {} {arguments}", server.address())).1
}

#[test]
fn rebalancing_by_memory_halves_the_data() {
    simulate!();
    let [full, empty] = join(blank(&[]));
    let keys = (0..).map(|n| format!("key:{n}")).filter(|key| Slot::of_key(key.as_bytes()).index() < 200);
    keys.take(100).for_each(|key| _ = full.run(&format!("SETRANGE {key} 10000 x")));
    assert!(rebalance(&full, "--by memory --dry-run").contains("2.00 times its share of the data, and 1.0"));
    assert_eq!(empty.run("DBSIZE"), "0");
    assert!(rebalance(&full, "--by memory").ends_with("slots moved.\n"));
    eventually("half has arrived", || (47..=53).contains(&empty.run("DBSIZE").parse::<u32>().unwrap()));
    assert!(rebalance(&full, "--by memory").ends_with("No slots need to move.\n"));
}

#[test]
fn rebalancing_by_load_names_a_slot_that_is_the_problem() {
    simulate!();
    let [busy, _idle] = join(blank(&[]));
    let refusal = rebalance(&busy, "--by load --seconds 1");
    assert!(refusal.contains("measure under load"), "{refusal}");
    let is_done = AtomicBool::new(false);
    let report = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                busy.run_all(&["GET a"; 500]);
            }
        });
        let report = rebalance(&busy, "--by load --seconds 3");
        is_done.store(true, Ordering::Relaxed);
        report
    });
    let expected = format!("Slot 15495 on {} alone has 100% of the requests", busy.address());
    assert!(report.contains(&expected) && report.ends_with("No slots need to move.\n"), "{report}");
}
