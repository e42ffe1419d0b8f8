//! Saving, copying and loading keep to the memory limit, with one value that is most of the data or values that compress well.

use nuthatch_harness::{Server, eventually};

use crate::SERVER;

/// The memory beside what an empty server takes, which depends on the build. It holds the queue once, but not twice.
const MEMORY: u64 = 96 << 20;
const JOBS: u64 = 13_000;

#[track_caller]
fn assert_within(server: &Server, limit: u64) {
    let peak = server.peak_resident();
    assert!(peak <= limit, "the process took {peak} of {limit} bytes: {}", server.run("INFO memory"));
}

#[test]
fn a_queue_of_most_of_the_memory_is_saved_copied_and_loaded_while_in_use() {
    simulate!();
    let mut primary = Server::standalone(SERVER, &["--io-threads", "1"]);
    let limit = primary.peak_resident() + MEMORY;
    primary.ok(&format!("CONFIG SET memory-limit {limit}"));
    let options = ["--io-threads", "1", "--memory-limit", &limit.to_string()];
    let mut client = primary.connect();
    // Files do not compress elements of this length.
    let job = |number: u64| format!("{number:04000}");
    let mut pushed = 0;
    while pushed < JOBS {
        let push = |number| vec!["RPUSH".to_owned(), "jobs".to_owned(), job(number)];
        client.run_pipeline(&Vec::from_iter((pushed..pushed + 100).map(push)));
        pushed += 100;
    }
    let mut work_until = |what, is_done: &dyn Fn() -> bool| {
        eventually(what, || {
            assert_eq!(client.query("LPOP jobs"), job(pushed - JOBS));
            client.run_words(&["RPUSH", "jobs", &job(pushed)]);
            pushed += 1;
            is_done()
        });
    };

    primary.ok("CONFIG SET appendonly yes");
    work_until("the log has a base", &|| {
        primary.number("aof_rewrite_scheduled") + primary.number("aof_rewrite_in_progress") == 0
    });
    assert_eq!(primary.info("aof_last_bgrewrite_status"), "ok");

    // The second snapshot arrives while the replica is full of the first.
    let replica = Server::standalone(SERVER, &[&options[..], &["--repl-diskless-load", "swapdb"]].concat());
    for copies in 1..=2 {
        replica.run_all(&["REPLICAOF NO ONE", "SET diverged 1"]);
        replica.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
        work_until("the replica has a copy", &|| {
            primary.number("sync_full") == copies && replica.is_linked()
        });
    }
    let check = |server: &Server| {
        for index in [JOBS - 1, JOBS / 2, 0] {
            server.await_reply(&format!("LINDEX jobs {index}"), &job(pushed - JOBS + index));
        }
        assert_within(server, limit);
    };
    check(&replica);
    check(&primary);
    drop(replica);
    primary.set_options(&[&options[..], &["--appendonly", "yes"]].concat());
    primary.restart();
    check(&primary);
}

#[test]
fn sparse_bitmaps_of_many_times_maxmemory_are_written_and_replayed() {
    simulate!();
    let options = ["--maxmemory", "16mb", "--value-compression", "yes", "--appendonly", "yes"];
    let mut server = Server::standalone(SERVER, &options);
    let most = server.peak_resident() + (40 << 20);
    let set = |key: usize, bit: &str| ["SETBIT", &key.to_string(), bit, "1"].map(str::to_owned).to_vec();
    // Half of them exist before they grow.
    let mut client = server.connect();
    client.run_pipeline(&Vec::from_iter((0..60).map(|key| set(key, "7"))));
    client.run_pipeline(&Vec::from_iter((0..120).map(|key| set(key, "8000000"))));
    assert_within(&server, most);
    server.restart();
    server.await_reply("DBSIZE", "120");
    assert_eq!(["BITCOUNT 0", "BITPOS 119 1"].map(|line| server.run(line)), ["2", "8000000"]);
    assert_within(&server, most);
}
