//! What a client has begun on the proxy port keeps its meaning when the primary changes.

use std::time::{Duration, Instant};

use nuthatch_harness::{Server, eventually};

use super::{await_blocked, next, run, run_all, trio, two_shards};
use crate::SERVER;

#[test]
fn blocked_clients_keep_their_order_and_their_place_in_a_stream() {
    simulate!();
    let nodes = trio(&[]);
    let mut writer = nodes[2].connect_proxy();
    let commands = ["BLPOP other jobs 0"; 6].into_iter().chain(["XREAD BLOCK 0 STREAMS other log $ $"]);
    let mut waiters = Vec::new();
    run_all(&mut writer, "XADD log 1-1 old entry");
    for (index, command) in commands.enumerate() {
        waiters.push(nodes[index % 3].connect_proxy());
        waiters[index].send_line(command);
        await_blocked(&nodes[0], index + 1);
    }
    run_all(&mut writer, "SET other string");
    nodes.fail_over(1);
    // The writes wait at the next primary, and so come before the waiters.
    let mut early = nodes[2].connect();
    run_all(&mut early, "CLIENT CAPA cluster");
    early.send("CLUSTER FAILOVER\r\nRPUSH jobs 0 1 2 3 4 5\r\nLLEN jobs\r\nXADD log 2-1 new entry\r\n");
    assert_eq!([(); 4].map(|()| next(&mut early)), ["OK", "6", "0", "2-1"]);
    let expected = (0..6).map(|job| format!("jobs {job}")).chain(["log 2-1 new entry".to_owned()]);
    assert_eq!(Vec::from_iter(waiters.iter_mut().map(next)), Vec::from_iter(expected));
}

#[test]
fn failovers_restart_no_timeout() {
    simulate!();
    let nodes = trio(&[]);
    let began = Instant::now();
    let waits = [("BLPOP jobs 4", "nil"), ("XREAD BLOCK 4000 STREAMS log $", "nil"), ("WAIT 3 4000", "")];
    let waiters = waits.map(|(command, reply)| {
        let mut client = nodes[2].connect_proxy();
        std::thread::spawn(move || {
            assert_eq!(run(&mut client, command).trim_matches(char::is_numeric), reply);
            began.elapsed()
        })
    });
    for round in 1.. {
        assert!(began.elapsed() < nuthatch_harness::TIMEOUT, "each failover restarts a timeout");
        if waiters.iter().all(|waiter| waiter.is_finished()) {
            break;
        }
        nodes.fail_over(round % 2);
        std::thread::sleep(Duration::from_millis(200));
    }
    for waiter in waiters {
        let waited = waiter.join().unwrap();
        assert!((3900..4500).contains(&waited.as_millis()), "{waited:?}");
    }
}

#[test]
fn a_new_primary_runs_the_writes_that_it_held_before_it_hands_over() {
    simulate!();
    let nodes = trio(&[]);
    let entry = Server::proxy_only(SERVER, &nodes, &[]);
    entry.await_ready();
    // The next primary holds writes for the failover timeout, because this entry node does not answer.
    entry.signal("STOP");
    let mut writer = nodes[1].connect();
    run_all(&mut writer, "CLIENT CAPA cluster");
    writer.send("CLUSTER FAILOVER\r\nSET a 1\r\n");
    assert_eq!(next(&mut writer), "OK");
    eventually("the write is held or has run", || {
        nodes[1].number("blocked_clients") == 1 || nodes[1].answers("GET a", "1")
    });
    nodes[0].take_over();
    assert_eq!(next(&mut writer), "OK");
}

#[test]
fn wait_counts_replicas_unless_a_failover_may_have_lost_the_write() {
    simulate!();
    let mut nodes = trio(&[]);
    let [mut client, mut durable] = [(); 2].map(|()| nodes[2].connect_proxy());
    run_all(&mut client, "CLIENT DURABILITY async; SET a 1");
    nodes.fail_over(1);
    nodes.fail_over(0);
    assert_eq!(run(&mut client, "WAIT 2 0; SET a 2"), "2; OK");
    run_all(&mut durable, "SET b 1");
    nodes[0].kill();
    assert_eq!(run(&mut durable, "GET b; WAIT 1 0"), "1; 1");
    assert_eq!(run(&mut client, "WAIT 1 0; WAIT 1 0"), "0; 1");
}

#[test]
fn a_watch_outlasts_planned_failovers_and_misses_no_change() {
    simulate!();
    let nodes = trio(&[]);
    let mut writer = nodes[0].connect_proxy();
    let keys = ["untouched", "before", "between", "after"];
    let watchers = keys.map(|key| {
        let mut client = nodes[2].connect_proxy();
        run_all(&mut client, &format!("WATCH other; SELECT 1; WATCH {key}"));
        client
    });
    run_all(&mut writer, "SELECT 1; SET before 1; DEL before");
    nodes.fail_over(1);
    run_all(&mut writer, "SET between 1");
    nodes.fail_over(2);
    run_all(&mut writer, "SET after 1");
    let results =
        watchers.map(|mut client| run(&mut client, "MULTI; INCR n; EXEC").split_off("OK; QUEUED; ".len()));
    assert_eq!(results, ["1", "nil", "nil", "nil"]);
}

#[test]
fn a_new_primary_does_not_wait_for_a_client_that_stops_reading() {
    simulate!();
    let nodes = trio(&[]);
    let mut stalled = nodes[2].connect_proxy();
    run_all(&mut stalled, "SETRANGE large 1000000 x; WATCH a");
    stalled.send("GET large\r\n".repeat(100));
    assert_eq!(stalled.line(), "$1000001");
    nodes.fail_over(1);
    run_all(&mut nodes[2].connect_proxy(), "SET a 1");
    nodes.settle();
    assert!(!nodes[1].log().contains("Taking writes before"));
}

#[test]
fn an_error_of_a_script_is_no_refusal() {
    simulate!();
    let nodes = two_shards(&[]);
    let client = &mut nodes[0].connect_proxy();
    // The loop outlasts a time slice.
    for work in ["", "for i = 1, 2e6 do end"] {
        for error in ["TRYAGAIN in 3 s", "MOVED 1 a:1", "ASK 1 a:1", "CLUSTERDOWN soon", "LOADING more"] {
            let pipeline = format!("EVAL \"{work} return redis.error_reply('{error}')\" 1 a; SET a 1");
            assert_eq!(run(client, &pipeline), format!("{error}; OK"));
        }
    }
    assert_eq!(nodes[0].number("proxy_retries"), 0);
}
