//! The order of the log when batches overlap. One test thread plays two IO threads, so nothing depends on timing.

use std::net::SocketAddr;
use std::sync::Arc;

use nuthatch_config::{Config, Program, Request};
use nuthatch_engine::{Engine, EngineOptions};
use nuthatch_proto::resp::Decoder;

use super::batch::Batch;
use super::thread::Thread;
use crate::effects::log::Found;
use crate::state::Node;
use crate::state::session::Session;
use crate::sys::clock;

const SETUP: &str = "MSET a 0 b 0; RPUSH list 1 2; SELECT 1; SET a 0";

fn node() -> Arc<Node> {
    let Ok(Request::Run(config)) = Config::from_arguments(Program::Server, &[]) else {
        panic!("the defaults are valid")
    };
    let engine = Arc::new(Engine::new(EngineOptions { databases: 2, in_cluster: false, hash_seed: 1 }));
    let node = Node::new(
        *config,
        engine,
        Arc::default(),
        Arc::default(),
        None,
        Default::default(),
        Default::default(),
    );
    let node = Arc::new(node.expect("a node"));
    node.effects.disk.set_loaded(None);
    node.effects.keep_log(true);
    node.effects.log_groups(true);
    node
}

/// Runs a pipeline as a batch of a new IO thread, and `meanwhile` before that batch ends.
fn run(node: &Arc<Node>, pipeline: &str, meanwhile: impl FnOnce()) {
    let thread = Thread::new(Arc::clone(node), 1);
    let scratch = &mut *thread.scratch.borrow_mut();
    let address = SocketAddr::from(([127, 0, 0, 1], 0));
    let mut session = Session::new(node.clients.register(address, address, -1, clock::now()), &node.users);
    let mut decoder = Decoder::default();
    let mut batch = Batch::new(&thread, &mut session, &mut scratch.engine);
    let mut input = format!("{}\r\n", pipeline.replace("; ", "\r\n")).into_bytes();
    let turn = batch.run(&mut decoder, &mut input, &mut 0, &mut scratch.window, &mut scratch.replies);
    let replies = String::from_utf8_lossy(&scratch.replies);
    assert!(
        !turn.is_interrupted() && !replies.lines().any(|line| line.starts_with('-')),
        "{pipeline}: {replies}"
    );
    meanwhile();
}

/// Whether the writes of `first` are logged before those of `second`, although its batch ends later.
fn stays_first(first: &str, second: &str) -> bool {
    let log = |work: &dyn Fn(&Arc<Node>)| {
        let node = node();
        run(&node, SETUP, || ());
        let start = node.effects.log.end();
        work(&node);
        let Found::Records(records) = node.effects.log.read(start) else { panic!("{first}: no records") };
        records
    };
    let serial = log(&|node| [first, second].into_iter().for_each(|pipeline| run(node, pipeline, || ())));
    serial == log(&|node| run(node, first, || run(node, second, || ())))
}

/// Each reads `a` and writes only other keys.
const READERS: &[&str] = &[
    "COPY a b REPLACE",
    "COPY a b DB 1",
    "BITOP NOT b a",
    "SORT list BY nosort GET * STORE b",
    "MULTI; GET a; SET b 1; EXEC",
    "WATCH a; MULTI; SET b 1; EXEC",
    r#"EVAL "redis.call('SET', KEYS[2], redis.call('GET', KEYS[1]))" 2 a b"#,
    r#"EVAL "redis.call('SET', 'b', redis.call('GET', 'a'))" 0"#,
    "SET b 1; GET a; SET b 2",
    "SET b 1; MGET c a; SET b 2",
    "SET b 1; SETNX a 1; SET b 2",
];

#[test]
fn a_write_is_logged_after_what_it_has_read() {
    let pipelines = ["GET a; SET b 1", "EXISTS c a; SELECT 1; SET b 1", "SCAN 0; SET b 1"];
    for reader in READERS.iter().chain(&pipelines) {
        assert!(stays_first("INCR a", reader), "{reader}");
    }
    assert!(stays_first("DEL a", "BLPOP a list 0"));
    assert!(stays_first("SELECT 1; INCR a", "SELECT 1; COPY a c DB 0"));
}

#[test]
fn a_write_is_logged_before_the_next_change_of_what_it_has_read() {
    let on_all_slots = [
        "SET b 1; SCAN 0",
        "MULTI; DBSIZE; SET b 1; EXEC",
        "MULTI; GET a; SELECT 1; SET b 1; EXEC",
        r#"MULTI; GET a; EVAL "redis.call('SET', 'b', 1)" 0; EXEC"#,
    ];
    for reader in READERS.iter().chain(&on_all_slots) {
        assert!(stays_first(reader, "INCR a"), "{reader}");
    }
    for reader in ["BLPOP absent list 0", "FLUSHALL ASYNC", "SWAPDB 0 1"] {
        assert!(stays_first(reader, "RPUSH absent 1"), "{reader}");
    }
}

#[test]
fn a_write_is_logged_before_a_message_tells_of_it() {
    assert!(stays_first("INCR a; PUBLISH channel done", "SET b 1"));
}

#[test]
fn independent_batches_leave_each_others_lanes_alone() {
    assert!(!stays_first("SET a 1; GET c", "GET c; SET b 1; GET d"));
}
