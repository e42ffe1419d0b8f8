//! A request gets its memory whatever the hash tags, the policy and the node's role are, and a pipeline takes little.

use std::io::Write;
use std::ops::Range;
use std::thread;
use std::time::Duration;

use nuthatch_harness::{Connection, Kind, Server, eventually, free_port};
use nuthatch_proto::resp::{Frame, encode_request};

use crate::{SERVER, form};

pub(crate) const LIMIT: u64 = 128 << 20;
const CACHE: [&str; 4] = ["--memory-limit", "128mb", "--maxmemory-policy", "allkeys-lru"];

/// It is still to be [filled](fill).
pub(crate) fn full_cache(options: &[&str]) -> Server {
    Server::standalone(SERVER, &[&CACHE, &["--save", ""][..], options].concat())
}

fn sets(prefix: &str, keys: Range<usize>, len: usize) -> Vec<Vec<String>> {
    let value = "v".repeat(len);
    Vec::from_iter(keys.map(|key| vec!["SET".to_owned(), format!("{prefix}{key}"), value.clone()]))
}

#[track_caller]
pub(crate) fn store(server: &Server, prefix: &str, keys: Range<usize>, len: usize) {
    let mut client = server.connect();
    for batch in sets(prefix, keys, len).chunks((100_000 / len).max(1)) {
        client.run_pipeline(batch);
    }
}

/// Stores values of 1 kB until the node evicts or refuses one.
pub(crate) fn fill(server: &Server, prefix: &str) {
    let mut client = server.connect();
    let evicted = server.number("evicted_keys");
    for first in (0..).step_by(200) {
        let replies = client.ask_all(&sets(prefix, first..first + 200, 1000)).expect("it answers");
        if replies.iter().any(|reply| reply.as_error().is_some()) || server.number("evicted_keys") > evicted {
            return;
        }
    }
}

/// Makes a list of so many kB.
fn push(server: &Server, key: &str, kilobytes: usize) {
    let mut client = server.connect();
    for first in (0..kilobytes).step_by(100) {
        // Lua would keep equal strings only once.
        let elements = (first..first + 100).map(|number| format!("{number:01000}"));
        client.run_pipeline(&[Vec::from_iter(
            ["RPUSH".to_owned(), key.to_owned()].into_iter().chain(elements),
        )]);
    }
}

fn elements(reply: &Frame) -> usize {
    reply.as_elements().expect("an array").len()
}

#[track_caller]
fn assert_within_limit(server: &Server) {
    let peak = server.peak_resident();
    assert!(peak <= LIMIT, "the process took {peak} bytes: {}", server.run("INFO memory"));
}

fn queue(client: &mut Connection, requests: &[Vec<String>]) {
    client.run("MULTI");
    for batch in requests.chunks(10) {
        client.run_pipeline(batch);
    }
}

#[test]
fn requests_evict_the_other_keys_of_their_hash_tag() {
    simulate!();
    let server =
        full_cache(&["--io-threads", "1", "--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]);
    let [mut client, mut worker, mut watcher] = [(); 3].map(|()| server.connect());
    worker.send_line("BLPOP {app}jobs 0");
    watcher.run("WATCH {app}unchanged");
    let mut check = |round: usize, request: &dyn Fn(&mut Connection) -> usize, expected| {
        fill(&server, &format!("{{app}}{round}:"));
        push(&server, "{app}list", 10_000);
        store(&server, &format!("{{app}}more{round}:"), 0..20_000, 1000);
        assert_eq!(request(&mut client), expected, "round {round}");
        assert_within_limit(&server);
        server.run("DEL {app}list");
    };
    let transaction = |client: &mut Connection| {
        queue(client, &sets("{app}page", 0..1000, 10_000));
        let replies = client.run("EXEC");
        replies.as_elements().expect("an array").iter().filter(|reply| reply.as_error().is_none()).count()
    };
    check(0, &transaction, 1000);
    let script = "for i = 1, 10000 do redis.call('SET', KEYS[1] .. i, string.rep('v', 1000)) end return {1}";
    check(1, &|client| elements(&client.run_words(&["EVAL", script, "1", "{app}row"])), 1);
    check(2, &|client| elements(&client.run("LPOP {app}list 10000")), 10_000);
    let pop = "redis.call('SET', '{app}done', 1) return redis.call('RPOP', KEYS[1], 10000)";
    check(3, &|client| elements(&client.run_words(&["EVAL", pop, "1", "{app}list"])), 10_000);
    watcher.talk(&[("MULTI", "+OK"), ("EXEC", "*0")]);
}

#[test]
fn a_waiting_client_gets_an_element_that_has_to_be_evicted_for() {
    simulate!();
    let server = full_cache(&["--io-threads", "1"]);
    let mut worker = server.connect();
    push(&server, "{app}staged", 12_000);
    worker.send_line("BLMPOP 0 1 {app}jobs LEFT COUNT 12000");
    eventually("it waits", || server.number("blocked_clients") == 1);
    for round in 0..12 {
        store(&server, &format!("{{app}}{round}:"), 0..10_000, 1000);
        server.run("TOUCH {app}staged");
    }
    server.ok("RENAME {app}staged {app}jobs");
    let reply = worker.frame().expect("a reply");
    assert_eq!(elements(&reply.as_elements().expect("an array")[1]), 12_000);
    assert_within_limit(&server);
}

#[test]
fn a_script_keeps_the_keys_that_it_has_listed() {
    simulate!();
    let server = full_cache(&[]);
    store(&server, "old:", 0..10_000, 1000);
    fill(&server, "key:");
    let script = "local keys = redis.call('KEYS', 'old:*') \
                  for _, key in ipairs(keys) do redis.call('SET', 'new:' .. key, redis.call('GET', key)) end \
                  return #keys";
    let copied = server.connect().run_words(&["EVAL", script, "0"]).as_integer();
    assert!(copied > Some(9_000), "{copied:?}");
}

/// Reads the whole list `log` alone, in a transaction, and in a short and a long script.
fn read_log(server: &Server, len: usize) {
    let mut client = server.connect();
    assert_eq!(elements(&client.run("LRANGE log 0 -1")), len);
    queue(&mut client, &[["LRANGE", "log", "0", "-1"].map(str::to_owned).into()]);
    assert_eq!(elements(&client.run("EXEC").as_elements().expect("an array")[0]), len);
    for delay in ["", "for i = 1, 2000 do redis.call('LLEN', KEYS[1]) end"] {
        let script = format!("{delay} return redis.call('LRANGE', KEYS[1], 0, -1)");
        assert_eq!(elements(&client.run_words(&["EVAL_RO", &script, "1", "log"])), len);
    }
    assert!(!server.run("INFO errorstats").contains("errorstat_ERR"));
    assert_within_limit(server);
}

#[test]
fn a_node_full_of_keys_without_expiry_is_read_under_a_volatile_policy() {
    simulate!();
    let server = full_cache(&["--maxmemory-policy", "volatile-lru"]);
    push(&server, "log", 3_000);
    fill(&server, "key:");
    read_log(&server, 3_000);
}

#[test]
fn a_script_that_is_too_large_leaves_the_reserve_to_others() {
    simulate!();
    let server = full_cache(&["--maxmemory-policy", "noeviction"]);
    push(&server, "log", 9_000);
    fill(&server, "key:");
    let error = server.error("EVAL_RO return(redis.call('LRANGE',KEYS[1],0,-1)) 1 log");
    assert!(error.contains("not enough memory") || error.contains("too long"), "{error}");
    assert_eq!(elements(&server.connect().run("LRANGE log 0 -1")), 9_000);
}

#[test]
fn a_volatile_policy_evicts_all_that_it_may_before_it_refuses_a_write() {
    simulate!();
    let server = full_cache(&["--maxmemory-policy", "volatile-lru"]);
    let mut client = server.connect();
    for mut batch in sets("key:", 0..120_000, 1000).chunks(100).map(<[_]>::to_vec) {
        for words in &mut batch {
            words.extend(["EX", "100000"].map(str::to_owned));
        }
        client.run_pipeline(&batch);
    }
    assert!(server.number("mem_data") > LIMIT / 8 * 5, "keys with an expiry time borrow the reserve");
    let element = "e".repeat(1000);
    let push = vec![vec!["RPUSH", "permanent", &element]; 100];
    while client.ask_all(&push).expect("it answers").iter().all(|reply| reply.as_error().is_none()) {}
    assert_eq!(server.run("DBSIZE"), "1");
}

#[test]
fn the_replica_of_a_full_cache_is_read() {
    simulate!();
    let [primary, replica] = [(); 2].map(|()| full_cache(&["--repl-diskless-sync-delay", "0"]));
    replica.follow(&primary);
    fill(&primary, "key:");
    push(&primary, "log", 3_000);
    store(&primary, "more:", 0..10_000, 1000);
    replica.await_reply("EXISTS more:9999", "1");
    read_log(&replica, 3_000);
}

#[test]
fn a_full_cache_is_read_although_a_pause_stops_its_eviction() {
    simulate!();
    let server = full_cache(&[]);
    fill(&server, "key:");
    push(&server, "log", 4_000);
    server.ok("CLIENT PAUSE 2000 WRITE");
    let script = "return redis.call('LRANGE', KEYS[1], 0, -1)";
    assert_eq!(elements(&server.connect().run_words(&["EVAL_RO", script, "1", "log"])), 4_000);
    assert_within_limit(&server);
}

#[test]
fn a_short_read_does_not_wait_for_a_lower_limit() {
    simulate!();
    let server = full_cache(&[]);
    fill(&server, "key:");
    let mut client = server.connect();
    // Nothing is evicted during the pause.
    client.run("CLIENT PAUSE 600000 WRITE");
    client.run("CONFIG SET memory-limit 64mb");
    let reads = Vec::from_iter((0..1000).map(|key| vec!["GET".to_owned(), format!("key:{key}")]));
    let began = std::time::Instant::now();
    client.run_pipeline(&reads);
    assert!(began.elapsed() < Duration::from_secs(3), "a wait for memory takes 6 s of simulated time");
}

#[test]
fn a_pipeline_that_is_read_at_its_end_evicts_nothing() {
    simulate!();
    let port = free_port();
    let mut node = Server::stopped(Kind::Node, SERVER, &CACHE);
    node.add_options(&["--memcached-port", &port.to_string()]);
    node.add_listeners();
    node.restart();
    let [node] = form([node], 1, 0);
    let mut resp = Vec::new();
    let mut memcached = Vec::new();
    for words in sets("row:", 0..100_000, 500) {
        encode_request(&mut resp, &words);
        write!(memcached, "set {} 0 0 500\r\n{}\r\n", words[1], words[2]).unwrap();
    }
    let memcached_client =
        Connection::connect((node.address().ip(), port).into(), nuthatch_harness::TIMEOUT).unwrap();
    let ports = [
        (node.connect(), &resp, "+OK"),
        (node.connect_proxy(), &resp, "+OK"),
        (memcached_client, &memcached, "STORED"),
    ];
    for (mut client, requests, reply) in ports {
        client.send(requests);
        for _ in 0..100_000 {
            assert_eq!(client.line(), reply);
        }
        assert_eq!(node.number("evicted_keys"), 0, "{reply}");
    }
}

#[test]
fn a_client_that_pauses_within_its_share_delays_nobody() {
    simulate!();
    let server = full_cache(&[]);
    fill(&server, "key:");
    let mut client = server.connect();
    queue(&mut client, &sets("queued:", 0..500, 10_000));
    for _ in 0..6 {
        let began = std::time::Instant::now();
        store(&server, "page", 0..1, 3 << 20);
        assert!(began.elapsed() < Duration::from_secs(2), "a turn takes 3 s of simulated time");
        thread::sleep(Duration::from_secs(1));
    }
    assert_eq!(elements(&client.run("EXEC")), 500);
}

#[test]
fn an_upload_that_pauses_delays_others_only_beyond_its_share_and_until_it_is_dropped() {
    simulate!();
    let server = full_cache(&[]);
    fill(&server, "key:");
    for (len, seconds) in [(12_000_000, 2), (30_000_000, 6)] {
        let mut uploader = server.connect();
        uploader.send(format!("*3\r\n$3\r\nSET\r\n$5\r\nvideo\r\n${len}\r\n{}", "v".repeat(len / 4)));
        eventually("it has its buffer", || server.number("mem_buffers") >= len as u64);
        let began = std::time::Instant::now();
        store(&server, "page", 0..1, 3 << 20);
        assert!(began.elapsed() < Duration::from_secs(seconds), "{:?} of simulated time", began.elapsed());
        if len as u64 <= LIMIT / 8 {
            uploader.check(format!("{}\r\n", "v".repeat(len - len / 4)), "+OK\r\n");
        }
    }
    assert_within_limit(&server);
}

#[test]
fn a_waiting_read_keeps_its_key_although_that_is_the_next_to_go() {
    simulate!();
    let server = full_cache(&["--maxmemory-policy", "volatile-ttl", "--maxmemory-samples", "64"]);
    push(&server, "log", 8_000);
    server.run("EXPIRE log 1000");
    let mut client = server.connect();
    let value = "v".repeat(100_000);
    for key in 0.. {
        if server.number("mem_data") + 500_000 > server.number("mem_data_limit") {
            break;
        }
        client.run_words(&["SET", &key.to_string(), &value, "EX", "100000"]);
    }
    server.run("CONFIG RESETSTAT");
    assert_eq!(elements(&client.run("LRANGE log 0 -1")), 8_000);
    assert!(server.number("evicted_keys") > 0);
}

#[test]
fn a_large_pop_evicts_for_its_reply_alone() {
    simulate!();
    for (add, pop) in [("SADD large", "SPOP"), ("ZADD large 0", "ZPOPMIN")] {
        let server = full_cache(&[]);
        fill(&server, "key:");
        let mut client = server.connect();
        let request = |member| Vec::from_iter(format!("{add} {member:01000}").split(' ').map(str::to_owned));
        for batch in Vec::from_iter((0..32_000).map(request)).chunks(100) {
            client.run_pipeline(batch);
        }
        let evicted = server.number("evicted_keys");
        assert!(elements(&client.run(&format!("{pop} large 30000"))) >= 30_000);
        assert!(server.number("evicted_keys") - evicted < 45_000, "{pop}");
        assert_within_limit(&server);
    }
}

#[test]
fn a_cache_without_active_defragmentation_compacts_instead_of_evicting_its_keys() {
    simulate!();
    let server = full_cache(&["--activedefrag", "no"]);
    store(&server, "key:", 0..400_000, 300);
    let before: usize = server.run("DBSIZE").parse().unwrap();
    store(&server, "report", 0..1, 6 << 20);
    assert!(server.run("DBSIZE").parse::<usize>().unwrap() > before / 5 * 4);
    assert_within_limit(&server);
}
