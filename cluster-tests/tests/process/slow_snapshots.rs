//! A snapshot that waits for its replica or its disk delays only the writes for which there is no memory.

use std::io::{self, Write};
use std::net::TcpStream;
use std::{fs, thread};

use nuthatch_harness::{Server, eventually};

use crate::SERVER;
use crate::persistence::restart_with_faulty_disk;

/// The memory beside what an empty server takes, which depends on the build.
const MEMORY: u64 = 64 << 20;
const BATCH: u64 = 25;

fn start() -> Server {
    let options =
        "--io-threads 1 --maxmemory-policy allkeys-lru --repl-diskless-sync-delay 0 --repl-timeout 3600";
    Server::standalone(SERVER, &Vec::from_iter(options.split(' ')))
}

fn write(server: &Server, prefix: &str, keys: u64) {
    let mut client = server.connect();
    for batch in 0..keys / BATCH {
        let set = |key| vec!["SET".to_owned(), format!("{prefix}:{batch}:{key}"), "v".repeat(4000)];
        client.run_pipeline(&Vec::from_iter((0..BATCH).map(set)));
    }
}

/// Fills the cache, and returns its limit.
fn fill(server: &Server, prefix: &str) -> u64 {
    let limit = server.resident() + MEMORY;
    server.ok(&format!("CONFIG SET memory-limit {limit}"));
    write(server, prefix, MEMORY / 4000);
    assert!(server.number("evicted_keys") > 0);
    limit
}

/// Asks for a snapshot, and reads none of it.
fn stall_snapshot(server: &Server) -> TcpStream {
    let mut reader = TcpStream::connect(server.address()).expect("it accepts");
    reader.write_all(b"REPLCONF capa eof\r\nREPLCONF rdb-only 1\r\nPSYNC ? -1\r\n").expect("it reads");
    eventually("the snapshot has begun", || server.number("current_save_keys_total") > 0);
    reader
}

fn has_deferred_write(server: &Server) -> bool {
    // A client whose first command waits has no `cmd` yet.
    let waits = |line: &str| !line.contains(" argv-mem=0 ") && !line.contains(" cmd=client|list ");
    server.run("CLIENT LIST").lines().any(waits)
}

#[track_caller]
fn finish(server: &Server, mut reader: TcpStream, limit: u64) {
    let keys = server.number("current_save_keys_total");
    let bytes = io::copy(&mut reader, &mut io::sink()).expect("the snapshot ends");
    assert!(keys > 0 && bytes > keys * 4000, "{keys} keys in {bytes} bytes");
    assert!(server.peak_resident() <= limit, "{}", server.run("INFO memory"));
}

#[test]
fn a_full_cache_is_flushed_and_refilled_without_evictions() {
    for (prefix, policy) in [("old", "allkeys-lru"), ("{old}", "noeviction")] {
        let server = start();
        let limit = fill(&server, prefix);
        let reader = stall_snapshot(&server);
        let keys = server.number("current_save_keys_total") / 2 / BATCH * BATCH;
        server.ok(&format!("CONFIG SET maxmemory-policy {policy}"));
        server.ok("FLUSHDB ASYNC");
        write(&server, "new", keys);
        assert_eq!(server.run("DBSIZE"), keys.to_string());
        finish(&server, reader, limit);
    }
}

#[test]
fn reads_are_answered_while_writes_wait_for_a_hung_scratch_file() {
    for command in ["PING", "FLUSHDB ASYNC"] {
        let mut server = start();
        let fault = restart_with_faulty_disk(&mut server);
        let limit = fill(&server, "old");
        fs::write(&fault, "hang").unwrap();
        let reader = stall_snapshot(&server);
        server.run(command);
        thread::scope(|scope| {
            let writer = scope.spawn(|| write(&server, "new", 5000));
            let mut sizes = Vec::new();
            eventually("the writer waits", || {
                sizes.push(server.run("DBSIZE") + &server.info("evicted_keys"));
                // A writer that a busy machine has not run yet changes nothing either.
                sizes.last_chunk::<10>().is_some_and(|last| last[0] == last[9]) && has_deferred_write(&server)
            });
            assert_eq!(server.run("EXISTS absent"), "0");
            assert!(!writer.is_finished());
            fs::remove_file(&fault).unwrap();
        });
        finish(&server, reader, limit);
    }
}
