//! What readers, snapshots and a promotion see of a replica whose workers apply the log.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use nuthatch_harness::{Connection, Server, eventually};
use nuthatch_node::failpoints::ALWAYS_PARALLEL;

use crate::proxy::{run, run_all};
use crate::{SERVER, blank, join, single_layout};

const OPTIONS: [&str; 4] = ["--io-threads", "4", "--enable-debug-command", "yes"];
const COUNTERS: usize = 32;

/// The second node uses its workers however small the machine's speed makes the batches.
fn start<const N: usize>() -> [Server; N] {
    let mut nodes: [Server; N] = single_layout::start(&OPTIONS);
    nodes[1].restart_with(ALWAYS_PARALLEL, "1");
    eventually("the replica is back", || nodes[1].is_linked());
    nodes[0].await_in_sync(&nodes[1]);
    nodes
}

/// Increments the counters in their order, and `left` and `right` in a transaction after each pass.
fn write_passes(writer: &mut Connection) -> bool {
    let mut pass: Vec<String> = (0..COUNTERS).map(|number| format!("INCR counter:{number}")).collect();
    pass.extend(["MULTI", "INCR left", "INCR right", "EXEC"].map(str::to_owned));
    let requests: Vec<Vec<&str>> =
        pass.iter().cycle().take(100 * pass.len()).map(|line| line.split(' ').collect()).collect();
    writer.ask_all(&requests).is_ok()
}

#[track_caller]
fn assert_prefix(reader: &mut Connection) {
    let keys: Vec<String> = (0..COUNTERS).map(|number| format!("counter:{number}")).collect();
    let reply = run(reader, &format!("MGET {} left right", keys.join(" ")));
    let values: Vec<u64> = reply.split(' ').map(|value| value.parse().expect(&reply)).collect();
    assert!(values.is_sorted_by(|earlier, later| earlier >= later), "{reply}");
    assert!(values[0] - values[COUNTERS] <= 1, "{reply}");
    assert_eq!(values[COUNTERS], values[COUNTERS + 1], "a transaction is torn");
}

/// Repeats `write` on the primary until `work` has ended or the primary is gone.
fn under_load(mut writer: Connection, write: impl Fn(&mut Connection) -> bool + Sync, work: impl FnOnce()) {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                if !write(&mut writer) {
                    break;
                }
            }
        });
        let _stop = Stop(&is_done);
        work();
    });
}

#[test]
fn readers_snapshots_and_a_promotion_see_a_prefix_with_whole_transactions() {
    simulate!();
    let [mut primary, replica, other] = start();
    let mut writer = primary.connect();
    assert!(write_passes(&mut writer));
    eventually("the replica has all keys", || replica.answers("GET right", "100"));
    let mut restored = Server::standalone(SERVER, &["--save", ""]);
    restored.kill();

    under_load(writer, write_passes, || {
        let mut reader = replica.connect();
        eventually("workers apply batches between the reads", || {
            for _ in 0..200 {
                assert_prefix(&mut reader);
            }
            replica.number("parallel_apply_batches") >= 40
        });
        replica.ok("SAVE");
        primary.kill();
    });

    std::fs::copy(replica.dir().join("dump.rdb"), restored.dir().join("dump.rdb")).unwrap();
    restored.restart();
    assert_prefix(&mut restored.connect());
    let serves = |node: &&Server| node.answers("DEL absent", "0");
    eventually("a replica is promoted", || [&replica, &other].iter().any(serves));
    assert_prefix(&mut [&replica, &other].into_iter().find(serves).unwrap().connect());
}

#[test]
fn keyspace_events_keep_the_order_of_the_log() {
    simulate!();
    let [primary, replica] = start();
    replica.ok("CONFIG SET notify-keyspace-events E$");
    // The replica's acknowledgement tells the primary which events it wants.
    assert_eq!(primary.last_reply(&["SET first 1", "WAIT 1 0"]), ":1");
    let mut subscriber = replica.connect();
    run_all(&mut subscriber, "SUBSCRIBE __keyevent@0__:incrby");
    assert!(write_passes(&mut primary.connect()));
    let counters = (0..COUNTERS).map(|number| format!("counter:{number}"));
    for key in counters.chain(["left", "right"].map(str::to_owned)).cycle().take(100 * (COUNTERS + 2)) {
        let event = format!("{:?}", subscriber.frame().unwrap());
        assert!(event.contains(&format!("{key:?}")), "{event} instead of {key}");
    }
}

#[test]
fn workers_build_an_equal_replica_under_writes() {
    simulate!();
    let [primary, replica] = join(blank(&OPTIONS));
    primary.ok("DEBUG POPULATE 30000 key 300");
    let append = |writer: &mut Connection| {
        let commands: Vec<String> =
            (0..500).map(|number| format!("APPEND key:{number} x; RPUSH list:{number} x")).collect();
        run_all(writer, &commands.join("; "));
        true
    };
    under_load(primary.connect(), append, || {
        replica.replicate(&primary);
        primary.await_in_sync(&replica);
    });
    eventually("the data is equal", || replica.run("DEBUG DIGEST") == primary.run("DEBUG DIGEST"));
    assert_eq!(primary.number("sync_full"), 1);
    assert!(replica.number("parallel_apply_batches") > 0);
}
