//! Memory returns to the system after deletions, and `maxmemory` as a percentage.

use nuthatch_harness::{Server, eventually};

use crate::{SERVER, blank, join};

const KEYS: usize = 16_000;
const MB: u64 = 1 << 20;

fn value(key: usize) -> String {
    format!("{key:01000}")
}

/// Stores 60 MB in strings, small hashes and the chunks of one list, and deletes nine tenths of the keys.
fn fragment(options: &[&str]) -> (Server, u64) {
    let server = Server::standalone(SERVER, &[&["--hash-max-listpack-value", "1000"], options].concat());
    let (mut client, empty) = (server.connect(), server.resident());
    let mut run = |keys: &mut dyn Iterator<Item = usize>, commands: &[&str]| {
        for batch in keys.collect::<Vec<_>>().chunks(100) {
            let request = |key: usize, command: &str| {
                let line = command.replace('#', &key.to_string()).replace('$', &value(key));
                line.split(' ').map(str::to_owned).collect::<Vec<_>>()
            };
            let requests =
                batch.iter().flat_map(|&key| commands.iter().map(move |command| request(key, command)));
            client.run_pipeline(&requests.collect::<Vec<_>>());
        }
    };
    for first in (0..KEYS).step_by(100) {
        run(&mut (first..first + 100), &["SET s# $", "HSET h# a $ b $ c $"]);
        run(&mut (first..first + 10), &["RPUSH list $"]);
    }
    run(&mut (0..KEYS).filter(|key| key % 10 > 0), &["DEL s# h#"]);
    (server, empty)
}

fn is_compact(server: &Server, empty: u64) -> bool {
    server.resident() < empty + 30 * MB
}

fn check_data(server: &Server) {
    let mut client = server.connect();
    for key in (0..KEYS).step_by(100) {
        assert_eq!(client.query(&format!("GET s{key}")), value(key));
        assert_eq!(client.query(&format!("HGET h{key} c")), value(key));
        assert_eq!(client.query(&format!("LINDEX list {}", key / 10)), value(key));
    }
}

#[test]
fn active_defragmentation_returns_memory_and_then_rests() {
    simulate!();
    let (server, empty) =
        fragment(&["--active-defrag-ignore-bytes", "1mb", "--active-defrag-cycle-min", "25"]);
    assert!(!is_compact(&server, empty));
    assert_eq!(server.number("active_defrag_hits"), 0);

    server.ok("CONFIG SET activedefrag yes");
    eventually("the memory returns", || is_compact(&server, empty));
    eventually("it rests", || server.number("active_defrag_running") == 0);
    assert!(server.number("active_defrag_key_hits") > 1000);
    check_data(&server);
}

#[test]
fn memory_purge_defragments_without_the_option() {
    simulate!();
    let (server, empty) = fragment(&[]);
    assert!(!is_compact(&server, empty));

    server.ok("MEMORY PURGE");
    eventually("the memory returns", || is_compact(&server, empty));
    check_data(&server);
    server.connect().check("MULTI\r\nMEMORY PURGE\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n");
}

#[test]
fn maxmemory_takes_a_percentage() {
    simulate!();
    let server = Server::standalone(SERVER, &["--maxmemory", "100%"]);
    let all = server.number("maxmemory");
    assert!(all > 0 && all <= server.number("total_system_memory"));

    server.ok("CONFIG SET maxmemory 25%");
    assert_eq!(server.number("maxmemory"), all / 4);
    // Monitoring reads this as a number.
    assert!(server.run("CONFIG GET maxmemory").contains(&(all / 4).to_string()));
    server.refuses("CONFIG SET maxmemory 101%", "less or equal to 100");
    server.refuses("CONFIG SET maxmemory x%", "must be a memory");
}

/// Leaves the server 2 MB for more data, and keeps writing from another connection during `work`.
fn assert_evicts_nothing(server: &Server, work: impl FnOnce() + Send) {
    let mut client = server.connect();
    client.talk(&[("SET cached 1", "+OK")]);
    let limit = server.number("used_memory") - server.number("mem_not_counted_for_evict") + 2 * MB;
    server.ok(&format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-random"));
    std::thread::scope(|scope| {
        let work = scope.spawn(work);
        while !work.is_finished() {
            client.talk(&[("SET cached 1", "+OK")]);
        }
    });
    client.talk(&[("SET cached 1", "+OK")]);
    assert_eq!(server.number("evicted_keys"), 0);
}

#[test]
fn the_slow_log_and_the_acl_log_evict_nothing() {
    simulate!();
    let server =
        Server::standalone(SERVER, &["--slowlog-log-slower-than", "0", "--slowlog-max-len", "100000"]);
    assert_evicts_nothing(&server, || {
        let mut client = server.connect();
        client.run(&format!("CLIENT SETNAME {}", "n".repeat(60_000)));
        for user in 0..128 {
            assert!(client.say(&format!("AUTH user{user} wrong")).starts_with("-WRONGPASS"));
            client.talk(&[("PING", "+PONG")]);
        }
    });
}

#[test]
fn a_snapshot_of_large_values_evicts_nothing() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    assert_eq!(server.run("SETRANGE string 7999999 x"), "8000000");
    server.connect().run_pipeline(&vec![vec!["RPUSH", "list", &value(1).repeat(100)]; 80]);
    assert_evicts_nothing(&server, || {
        server.run("BGSAVE");
        eventually("it is saved", || server.dir().join("dump.rdb").exists());
    });
}

#[test]
fn messages_for_a_stalled_node_evict_nothing() {
    simulate!();
    let [node, stalled] = join(blank(&[]));
    stalled.signal("STOP");
    assert_evicts_nothing(&node, || {
        node.connect().run_pipeline(&vec![vec!["PUBLISH", "news", &value(1).repeat(20)]; 600]);
    });
}
