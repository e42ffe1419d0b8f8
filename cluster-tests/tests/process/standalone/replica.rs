//! Clients that follow the server as replicas of Redis do, and the file that it keeps its data in.

use std::os::unix::fs::PermissionsExt;
use std::thread;

use super::*;

/// On a slow machine, a PING would appear in the streams that these tests compare.
fn start_without_pings() -> Server {
    start(&["--repl-ping-replica-period", "3600"])
}

/// Becomes a replica; the snapshot.
fn follow(client: &mut Client) -> Vec<u8> {
    client.send("SYNC\r\n");
    let line = loop {
        // A newline says that the server is still at it.
        let line = client.line();
        if !line.is_empty() {
            break line;
        }
    };
    let len: usize = line.strip_prefix('$').expect("a length").parse().expect("a number");
    let mut snapshot = vec![0; len];
    client.read_exact(&mut snapshot).expect("the snapshot");
    snapshot
}

/// The next command of the stream.
fn next_command(client: &mut Client) -> String {
    let words: usize = client.line().trim_start_matches('*').parse().expect("how many words");
    (0..words).map(|_| client.bulk()).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_replica_is_sent_the_data_and_then_every_change() {
    simulate!();
    let server = start_without_pings();
    let (mut client, mut replica) = (server.connect(), server.connect());
    client.talk(&[("SET a 1", "+OK"), ("RPUSH l x", ":1")]);
    let snapshot = follow(&mut replica);
    assert!(snapshot.starts_with(b"REDIS0009"));
    client.talk(&[("SET b 2 PXAT 9999999999999", "+OK"), ("MULTI", "+OK"), ("INCR b", "+QUEUED")]);
    client.talk(&[("LPUSH l y z", "+QUEUED"), ("EXEC", "*2\r\n:3\r\n:3"), ("PUBLISH c m", ":0")]);
    client.talk(&[("SELECT 2", "+OK"), ("FLUSHALL", "+OK")]);
    let expected = [
        "SELECT 0",
        "SET b 2 PXAT 9999999999999",
        "MULTI",
        "INCR b",
        "LPUSH l y z",
        "EXEC",
        "PUBLISH c m",
        "SELECT 2",
        "FLUSHALL",
    ];
    for command in expected {
        assert_eq!(next_command(&mut replica), command);
    }
    client.talk(&[("CLIENT KILL TYPE replica", ":1"), ("SET c 3", "+OK")]);
    // It is sent nothing any more.
    let mut rest = Vec::new();
    replica.read_to_end(&mut rest).expect("the end");
    assert_eq!(rest, b"");
}

#[test]
fn a_message_follows_the_writes_that_its_script_made_before() {
    simulate!();
    let server = start_without_pings();
    let mut replica = server.connect();
    follow(&mut replica);
    let script = "redis.call('SET', 'a', 1) return redis.call('PUBLISH', 'c', 'm')";
    server.connect().check(request(&["EVAL", script, "0"]), ":0\r\n");
    for command in ["MULTI", "SELECT 0", "SET a 1", "PUBLISH c m", "EXEC"] {
        assert_eq!(next_command(&mut replica), command);
    }
}

#[test]
fn who_wants_only_functions_is_sent_no_keys() {
    simulate!();
    let server = start_without_pings();
    let mut replica = server.connect();
    replica.talk(&[
        ("SET somekey 1", "+OK"),
        ("REPLCONF rdb-only 1", "+OK"),
        ("REPLCONF rdb-filter-only functions", "+OK"),
        ("REPLCONF rdb-filter-only \"functions foo\"", "-ERR Unsupported rdb-filter-only option: foo"),
    ]);
    let snapshot = follow(&mut replica);
    assert!(snapshot.starts_with(b"REDIS0009"));
    assert!(!snapshot.windows(7).any(|part| part == b"somekey"));
}

#[test]
fn changes_meanwhile_are_in_the_snapshot_or_in_the_stream() {
    // Real time: threads run in parallel.
    let server = start_without_pings();
    let mut writer = server.connect();
    writer.talk(&[("SET n 0", "+OK")]);
    let check_replicas = || {
        for _ in 0..5 {
            let mut replica = server.connect();
            // The number is written as text or as an integer of one, two or four bytes.
            let snapshot = follow(&mut replica);
            let at = snapshot.windows(3).position(|part| part == b"\x00\x01n").expect("the key") + 3;
            let number = match snapshot[at] {
                0xC0 => i64::from(snapshot[at + 1] as i8),
                0xC1 => i64::from(i16::from_le_bytes([snapshot[at + 1], snapshot[at + 2]])),
                0xC2 => i64::from(i32::from_le_bytes(snapshot[at + 1..at + 5].try_into().expect("four"))),
                other => panic!("{other:x} begins no small number"),
            };
            assert_eq!(
                (next_command(&mut replica), next_command(&mut replica)),
                ("SELECT 0".to_owned(), "INCR n".to_owned())
            );
            let mut observer = server.connect();
            observer.send("GET n\r\n");
            let seen: i64 = observer.bulk().parse().expect("a number");
            // So many commands had been run at least: none of them is missing in between.
            for _ in number + 1..seen {
                assert_eq!(next_command(&mut replica), "INCR n");
            }
            drop(replica);
        }
    };
    thread::scope(|threads| {
        let checker = threads.spawn(check_replicas);
        let mut last = 0;
        while !checker.is_finished() {
            last += 1;
            writer.check("INCR n\r\n", format!(":{last}\r\n"));
        }
    });
}

#[test]
fn what_was_saved_is_there_after_the_next_start() {
    simulate!();
    let mut server = start(&["--save", ""]);
    server.connect().talk(&[("SET a 1", "+OK"), ("HSET h f v", ":1"), ("SAVE", "+OK"), ("SET b 1", "+OK")]);
    server.signal("TERM");
    assert!(server.process().wait().success());
    server.restart();
    server.connect().talk(&[("DBSIZE", ":2"), ("GET a", "$1\r\n1"), ("HGET h f", "$1\r\nv")]);
}

#[test]
fn a_save_that_fails_harms_nothing_and_a_damaged_file_is_not_started_with() {
    simulate!();
    let mut server = start(&["--dbfilename", "taken", "--save", ""]);
    std::fs::create_dir_all(server.dir().join("taken/by-something")).expect("a directory");
    server.connect().talk(&[("SET a 1", "+OK"), ("SAVE", "-ERR"), ("GET a", "$1\r\n1")]);
    assert_eq!(server.files(), ["log", "taken"]);
    std::fs::write(server.dir().join("dump.rdb"), b"REDIS0011\x00\x01").expect("a file");
    server.set_options(&[]);
    let error = server.try_restart().expect_err("no start").to_string();
    assert!(
        error.contains("it is cut off after 11 bytes") && error.contains("move the file away"),
        "{error}"
    );
}

/// Who makes copies of it is often another user.
#[test]
fn a_saved_file_has_the_permissions_of_any_new_file() {
    simulate!();
    let server = start(&[]);
    server.ok("SAVE");
    std::fs::write(server.dir().join("other"), "").expect("a file");
    let mode = |name| server.dir().join(name).metadata().expect("a file").permissions().mode();
    assert_eq!(mode("dump.rdb"), mode("other"));
}

/// In a container one may be killed again and again, and has the same process id each time.
#[test]
fn what_a_killed_server_has_left_unfinished_is_removed() {
    simulate!();
    let mut server = Server::stopped(Kind::Standalone, SERVER, &[]);
    let names = ["nuthatch-a.unfinished", "nuthatch-b.unfinished", "temp-1.rdb"];
    let paths = names.map(|name| server.dir().join(name));
    paths.iter().for_each(|path| std::fs::write(path, "").expect("a file"));
    // Another server is still at it.
    let held = std::fs::File::open(&paths[1]).expect("it is there");
    held.lock().expect("nobody else has it");
    server.restart();
    server.connect().talk(&[("SET a 1", "+OK"), ("SAVE", "+OK")]);
    assert_eq!(paths.map(|path| path.exists()), [false, true, true], "one is Redis'");
}

#[test]
fn a_node_that_is_told_to_follow_takes_no_writes() {
    simulate!();
    let server = start_without_pings();
    let read_only = "-READONLY You can't write against a read only replica.";
    server.connect().talk(&[
        ("SET a 1", "+OK"),
        ("REPLICAOF 127.0.0.1 1", "+OK"),
        ("SET a 2", read_only),
        ("GET a", "$1\r\n1"),
        ("SYNC", "-NOMASTERLINK Can't SYNC while not connected with my master"),
        ("REPLICAOF NO ONE", "+OK"),
        ("SET a 2", "+OK"),
        ("ROLE", "*3\r\n$6\r\nmaster\r\n:0\r\n*0"),
    ]);
}
