//! Scripts beside other commands: isolation, long scripts, and what ends them.

use std::thread;

use nuthatch_harness::{Connection, Server, eventually};
use nuthatch_proto::resp::Frame;
use nuthatch_proto::splitmix;

use crate::{SERVER, shard};

/// Runs until a client subscribes to `go`.
const WAIT: &str = "repeat until redis.call('publish', 'go', '') > 0";

const ACCOUNTS: u64 = 8;
const TOTAL: i64 = 0;

fn server(io_threads: &str, busy_after: &str) -> Server {
    Server::standalone(SERVER, &["--io-threads", io_threads, "--busy-reply-threshold", busy_after])
}

fn calls(server: &Server, command: &str) -> Option<String> {
    server
        .run("INFO commandstats")
        .lines()
        .find(|line| line.starts_with(&format!("cmdstat_{command}:")))
        .map(str::to_owned)
}

/// Sends requests of which the last runs [`WAIT`], and returns once it does.
fn begin(server: &Server, requests: &[&str]) -> Connection {
    let mut client = server.connect();
    requests.iter().for_each(|request| client.send_line(request));
    eventually("the script runs", || calls(server, "publish").is_some());
    client
}

fn let_end(server: &Server) -> Connection {
    let mut subscriber = server.connect();
    subscriber.send_line("SUBSCRIBE go");
    subscriber
}

fn await_command(server: &Server, command: &str) {
    server.await_text("CLIENT LIST", &format!("cmd={command} "));
}

#[test]
fn a_long_script_holds_up_only_its_own_slots() {
    simulate!();
    for io_threads in ["1", "3"] {
        let server = server(io_threads, "1000000");
        let mut popper = server.connect();
        popper.send_line("BLMOVE list elsewhere LEFT LEFT 0");
        await_command(&server, "blmove");
        let body = format!(
            "redis.call('set', 'a', 'half') redis.call('rpush', 'list', 'x') {WAIT} return redis.call('set', 'a', 'whole')"
        );
        let mut script = begin(&server, &[&format!("EVAL \"{body}\" 0")]);
        server.ok("SET b 1");
        let mut other = server.connect();
        assert_eq!(other.say("EVAL \"return redis.call('incr', KEYS[1])\" 1 b"), ":2");
        let waiting = [("strlen", "STRLEN a"), ("llen", "LLEN elsewhere"), ("dbsize", "DBSIZE")].map(
            |(name, request)| {
                let mut client = server.connect();
                client.send_line(request);
                await_command(&server, name);
                client
            },
        );
        let _subscriber = let_end(&server);
        assert_eq!(script.hear(), "+OK");
        assert_eq!(waiting.map(|mut client| client.hear()), [":5", ":1", ":3"]);
        assert_eq!(popper.frame().expect("an element"), Frame::bulk("x"));
    }
}

#[test]
fn a_script_waits_for_the_slot_of_another() {
    simulate!();
    let server = server("1", "1000000");
    let mut first = begin(
        &server,
        &[&format!("EVAL \"redis.call('incr', KEYS[1]) {WAIT} return redis.call('incr', KEYS[1])\" 1 a")],
    );
    let mut second = server.connect();
    second.send_line("EVAL \"redis.call('set', 'b', 1) return redis.call('incr', 'a')\" 0");
    eventually("it has begun", || calls(&server, "set").is_some());
    let _subscriber = let_end(&server);
    assert_eq!([first.hear(), second.hear()], [":2", ":3"]);
}

#[test]
fn a_script_runs_to_its_end_without_its_client() {
    simulate!();
    let server = server("1", "1000000");
    let _client = begin(
        &server,
        &[&format!("EVAL \"redis.call('incr', KEYS[1]) {WAIT} redis.call('incr', KEYS[1])\" 1 a")],
    );
    assert_eq!(server.run("CLIENT KILL TYPE normal"), "1");
    let _subscriber = let_end(&server);
    assert_eq!(server.run("GET a"), "2");
}

#[test]
fn a_transaction_goes_on_behind_its_long_script() {
    simulate!();
    let server = server("1", "1000000");
    let script = format!("EVAL \"{WAIT} return redis.call('incr', 'a')\" 0");
    let mut client = begin(&server, &["MULTI", "INCR a", &script, "INCR b", &script, "SELECT 1", "EXEC"]);
    let mut reader = server.connect();
    reader.send_line("INCR b");
    await_command(&server, "incr");
    let _subscriber = let_end(&server);
    let replies: Vec<String> = (0..12).map(|_| client.hear()).collect();
    assert_eq!(replies[6..], ["*5", ":1", ":2", ":1", ":3", "+OK"]);
    assert_eq!(client.say("EXISTS a"), ":0");
    assert_eq!(reader.hear(), ":2");
}

#[test]
fn one_thread_answers_busy_and_takes_kill_and_shutdown() {
    simulate!();
    let mut server = server("1", "1");
    for requests in [
        &["EVAL \"while true do end\" 0"][..],
        &["MULTI", "SELECT 1", "EVAL \"while true do pcall(redis.call, 'get', 'a') end\" 0", "EXEC"],
    ] {
        let mut client = server.connect();
        requests.iter().for_each(|request| client.send_line(request));
        server.await_error("PING", "BUSY ");
        server.ok("SCRIPT KILL");
        eventually("the script fails", || client.hear().starts_with("-ERR Script killed by user"));
        assert_eq!(server.run("PING"), "PONG");
    }
    let mut client = server.connect();
    client.send_line("EVAL \"redis.call('set', 'a', 1) while true do end\" 0");
    server.await_error("PING", "BUSY ");
    assert!(server.error("SCRIPT KILL").starts_with("UNKILLABLE "));
    assert_eq!(server.connect().try_say("SHUTDOWN NOSAVE"), None);
    server.wait();
}

#[test]
fn a_long_script_causes_no_failover_and_reaches_the_replica_whole() {
    simulate!();
    let [primary, replica, _voter] = shard::<3>(&["--io-threads", "1", "--busy-reply-threshold", "1000000"]);
    let mut client = primary.connect();
    client.talk(&[("SET n 0", "+OK"), ("WAIT 1 0", ":1")]);
    let mut script = begin(
        &primary,
        &[&format!("EVAL \"redis.call('incr', KEYS[1]) {WAIT} return redis.call('incr', KEYS[1])\" 1 n")],
    );
    let mut reader = replica.connect();
    assert_eq!(reader.say("READONLY"), "+OK");
    // Several times as long as a primary may be silent.
    let uptime = || primary.number("uptime_in_seconds");
    let begun = uptime();
    eventually("three seconds pass", || {
        assert_ne!(reader.run("GET n"), Frame::bulk("1"));
        uptime() >= begun + 3
    });
    let _subscriber = let_end(&primary);
    assert_eq!(script.hear(), ":2");
    assert_eq!(primary.info("role"), "master");
    eventually("the replica has it", || reader.run("GET n") == Frame::bulk("2"));
}

fn sum(reply: &Frame) -> i64 {
    let number = |frame: &Frame| frame.as_integer().or_else(|| frame.as_text()?.parse().ok());
    let numbers = reply.as_elements().unwrap_or(std::slice::from_ref(reply));
    numbers.iter().map(|frame| number(frame).unwrap_or_else(|| panic!("{reply:?}"))).sum()
}

/// One seeded client. Every way of writing keeps the total, and every way of reading checks it.
fn transfer(server: &Server, mut seed: u64) {
    const DECLARED: &str =
        "redis.call('decrby', KEYS[1], 7) for i = 1, ARGV[1] do end return redis.call('incrby', KEYS[2], 7)";
    const UNDECLARED: &str =
        "redis.call('decrby', ARGV[2], 5) for i = 1, ARGV[1] do end return redis.call('incrby', ARGV[3], 5)";
    const AUDIT: &str = "local sum = 0 for i = 0, ARGV[2] - 1 do sum = sum + redis.call('get', 'account' .. i) for j = 1, ARGV[1] / 8 do end end return sum";
    const SCAN: &str = "local sum = 0 for _, key in ipairs(redis.call('keys', '*')) do sum = sum + redis.call('get', key) end return sum";
    let (mut client, all) =
        (server.connect(), Vec::from_iter((0..ACCOUNTS).map(|number| format!("account{number}"))));
    let mut call = |words: &[&str]| client.run_words(words);
    let mut random = |bound: u64| splitmix::next(&mut seed) % bound;
    for _ in 0..300 {
        let [from, to] = [(); 2].map(|()| all[random(ACCOUNTS) as usize].as_str());
        // The longer pause outlasts a time slice.
        let pause = if random(8) == 0 { "400000" } else { "500" };
        match random(32) {
            0..8 => _ = sum(&call(&["EVAL", DECLARED, "2", from, to, pause])),
            8..15 => _ = sum(&call(&["EVAL", UNDECLARED, "0", pause, from, to])),
            15..20 => {
                call(&["MULTI"]);
                call(&["DECRBY", from, "3"]);
                if random(2) == 0 {
                    call(&["EVAL", UNDECLARED, "0", pause, to, from]);
                }
                call(&["INCRBY", to, "3"]);
                sum(&call(&["EXEC"]));
            }
            20..22 => {
                let pairs =
                    all.iter().zip(["9", "-9"].iter().cycle()).flat_map(|(key, value)| [key.as_str(), value]);
                assert_eq!(call(&Vec::from_iter(["MSET"].into_iter().chain(pairs))).as_text(), Some("OK"));
            }
            22..27 => assert_eq!(
                sum(&call(&Vec::from_iter(["MGET"].into_iter().chain(all.iter().map(String::as_str))))),
                TOTAL
            ),
            27..31 => assert_eq!(sum(&call(&["EVAL", AUDIT, "0", pause, &ACCOUNTS.to_string()])), TOTAL),
            _ => assert_eq!(sum(&call(&["EVAL", SCAN, "0"])), TOTAL),
        }
    }
}

#[test]
fn transfers_on_several_threads_keep_their_total() {
    simulate!();
    let server = server("4", "1000000");
    (0..ACCOUNTS).for_each(|number| server.ok(&format!("SET account{number} 0")));
    thread::scope(|threads| {
        for seed in 1..=8 {
            let server = &server;
            threads.spawn(move || transfer(server, seed));
        }
    });
}

#[test]
fn a_call_with_a_full_stack_of_arguments_gets_its_reply() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let line = format!("EVAL return(#redis.call(ARGV[1],unpack(ARGV,2))) 0 MGET{}", " k".repeat(7990));
    assert_eq!(server.converse(&[line.as_str()]), [":7990"]);
}

#[test]
fn time_stands_still_within_a_script_or_transaction() {
    simulate!();
    const TIME: &str = "table.concat(redis.call('time'), ' ')";
    let server = server("1", "1000000");
    let mut client = server.connect();
    // Longer than the TTL and than a time slice.
    let spin = "local from = os.clock() repeat until os.clock() > from + 0.02";
    let script = format!(
        "EVAL \"local first = {TIME} redis.call('set', 'k', 1, 'px', 5) {spin} assert(first == {TIME}) \
         local now = redis.call('time') assert(redis.call('pttl', 'k') == 5) \
         return redis.call('pexpiretime', 'k') - now[1] * 1000 - math.floor(now[2] / 1000)\" 0"
    );
    assert_eq!(client.say(&script), ":5");

    let eval = format!("EVAL \"{spin} return redis.call('time')\" 0");
    for pair in [["TIME", "TIME"], ["TIME", &eval], [&eval, "TIME"], [&eval, &eval]] {
        for request in ["MULTI", pair[0], pair[1]] {
            client.run(request);
        }
        assert_eq!(client.say("EXEC"), "*2");
        assert_eq!(client.frame().expect("a time"), client.frame().expect("a time"), "{pair:?}");
    }
    assert_ne!(client.query(&eval), client.query(&eval));
}

#[test]
fn a_script_that_waits_for_the_time_to_pass_ends_once_it_is_busy() {
    simulate!();
    let server = server("1", "50");
    let script = "EVAL \"local function now() return table.concat(redis.call('time'), ' ') end \
                  redis.call('set', 'k', 1, 'px', 5) local first = now() repeat until now() ~= first \
                  return redis.call('pttl', 'k')\" 0";
    assert_eq!(server.connect().say(script), ":5");
}

#[test]
fn with_a_threshold_of_zero_no_script_becomes_busy() {
    simulate!();
    let server = server("1", "0");
    let script = "EVAL \"local function now() return table.concat(redis.call('time'), ' ') end \
                  local first = now() for i = 1, 1e7 do end return first == now()\" 0";
    let mut other = server.connect();
    thread::scope(|scope| {
        let running = scope.spawn(|| server.connect().say(script));
        while !running.is_finished() {
            assert_eq!(other.say("PING"), "+PONG");
        }
        assert_eq!(running.join().unwrap(), ":1");
    });
}

#[test]
fn a_command_that_outlasts_the_threshold_does_not_move_the_time() {
    simulate!();
    let server = server("1", "1");
    let mut client = server.connect();
    for line in ["MULTI", "TIME", "DEBUG SLEEP 0.01", "TIME"] {
        client.run(line);
    }
    let Frame::Array(replies) = client.ask("EXEC").unwrap() else { panic!("EXEC failed") };
    assert_eq!(replies[0], replies[2]);

    client.run("DEBUG SET-DISABLE-DENY-SCRIPTS 1");
    let script = "EVAL \"local first = redis.call('time') redis.call('debug', 'sleep', 0.01) \
                  return table.concat(first, ' ') == table.concat(redis.call('time'), ' ')\" 0";
    assert_eq!(client.say(script), ":1");
}

/// The numbers are those of Redis and Valkey.
#[test]
fn scripts_continue_one_random_sequence_and_do_not_disturb_each_other() {
    simulate!();
    const DRAW: &str = "return math.random(1000000)";
    let server = server("2", "1000000");
    let eval = |body: &str| server.connect().say(&format!("EVAL \"{body}\" 0"));
    assert_eq!([eval(DRAW), eval(DRAW)], [":396465", ":840486"]);
    let mut seeded = begin(&server, &[&format!("EVAL \"math.randomseed(10) {WAIT} {DRAW}\" 0")]);
    assert_ne!(eval(&format!("math.randomseed(11) {DRAW}")), ":878852");
    let _subscriber = let_end(&server);
    assert_eq!([seeded.hear(), eval(DRAW)], [":878852", ":795807"]);
}
