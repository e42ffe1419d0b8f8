//! Moves amounts between slots and databases. Their sum must be the same wherever and whenever it is read.

use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;

use nuthatch_engine::Rng;
use nuthatch_harness::{Connection, Server, eventually, first_error};
use nuthatch_proto::resp::Frame;

use super::{settle, start};

const ACCOUNTS: [&str; 4] = ["a", "b", "c", "d"];
/// The accounts add up to zero. The rest is in the keys that are renamed and moved.
const SUM: i64 = 1001;

/// Runs commands that are separated by semicolons. Returns the last reply.
fn run(client: &mut Connection, lines: &str) -> Option<Frame> {
    let requests: Vec<Vec<_>> = lines.split(';').map(|line| line.split_whitespace().collect()).collect();
    let mut replies = client.ask_all(&requests).ok()?;
    // A random RENAME or MOVE can be invalid. The other errors are those of a node that does not serve.
    let expected = [
        "ERR no such key",
        "ERR source and destination",
        "MASTERDOWN",
        "READONLY",
        "UNCERTAIN",
        "LOADING",
        "EXECABORT",
    ];
    for error in replies.chunks(1).filter_map(first_error) {
        assert!(expected.iter().any(|start| error.starts_with(start)), "{error}");
    }
    replies.pop()
}

fn random_transfer(rng: &mut Rng) -> String {
    let ([from, to], amount) = ([(); 2].map(|()| ACCOUNTS[rng.below(ACCOUNTS.len())]), rng.below(100));
    let [db, other] = [(); 2].map(|()| rng.below(2));
    let transfer = match rng.below(64) {
        0 => "SWAPDB 0 1".to_owned(),
        1..8 => format!("MOVE moved {other}"),
        8..16 => ["RENAME left right", "RENAME right left"][other].to_owned(),
        16..40 => format!("MULTI; DECRBY {from} {amount}; SELECT {other}; INCRBY {to} {amount}; EXEC"),
        _ => format!(
            "EVAL redis.call('DECRBY',KEYS[1],{amount})redis.call('SELECT',{other})redis.call('INCRBY','{to}',{amount}) 1 {from}"
        ),
    };
    format!("SELECT {db}; {transfer};")
}

/// `None` if the node does not serve reads now.
fn sum(client: &mut Connection) -> Option<i64> {
    let read = "MGET a b c d left right moved";
    let reply = run(client, &format!("MULTI; SELECT 0; {read}; SELECT 1; {read}; EXEC"))?;
    let values = reply.as_elements()?.iter().filter_map(Frame::as_elements).flatten();
    Some(values.filter_map(|value| value.as_text()?.parse::<i64>().ok()).sum())
}

/// Checks the replicas while transfers run, then kills the primary. Returns how many batches it acknowledged.
fn transfer_until_killed(nodes: &[Server]) -> i64 {
    let acknowledged = &AtomicI64::new(0);
    let mut sums = Vec::new();
    thread::scope(|scope| {
        for seed in 0..2 {
            let (mut client, mut rng) = (nodes[0].connect(), Rng::new(seed));
            let mut batch = move || {
                String::from_iter((0..16).map(|_| random_transfer(&mut rng))) + "SELECT 2; INCR batches"
            };
            scope.spawn(move || {
                while let Some(reply) = run(&mut client, &batch()) {
                    acknowledged.fetch_max(reply.as_integer().unwrap_or(0), Ordering::Relaxed);
                }
            });
        }
        let mut readers: Vec<_> = nodes[1..].iter().map(Server::connect).collect();
        nuthatch_harness::wait_until(|| {
            (0..50).for_each(|_| sums.extend(readers.iter_mut().filter_map(sum)));
            acknowledged.load(Ordering::Relaxed) >= 100 && sums.len() >= 1000
        });
        nodes[0].signal("KILL");
    });
    assert!(sums.len() >= 1000 && acknowledged.load(Ordering::Relaxed) >= 100, "the shard stopped serving");
    assert_eq!(sums.into_iter().find(|&sum| sum != SUM), None);
    acknowledged.load(Ordering::Relaxed)
}

#[test]
fn the_sum_holds_at_replicas_after_a_failover_and_after_a_restart() {
    simulate!();
    let mut nodes =
        start::<3>(&["--cluster-durability", "insync", "--appendonly", "yes", "--io-threads", "2"]);
    nodes[0].ok("MSET left 1000 moved 1");
    eventually("all nodes have the keys", || nodes.iter().all(|node| sum(&mut node.connect()) == Some(SUM)));
    let acknowledged = transfer_until_killed(&nodes);
    let check = |nodes: &mut [Server]| {
        settle(nodes);
        nodes.iter().for_each(|node| assert_eq!(sum(&mut node.connect()), Some(SUM)));
        let batches = run(&mut nodes[0].connect(), "SELECT 2; GET batches").unwrap();
        assert!(batches.as_text().unwrap().parse::<i64>().unwrap() >= acknowledged);
    };
    check(&mut nodes[1..]);
    nodes[0].restart();
    check(&mut nodes);
    nodes.iter_mut().for_each(Server::kill);
    nodes.iter_mut().for_each(Server::restart);
    check(&mut nodes);
}
