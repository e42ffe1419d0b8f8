//! A snapshot holds what there was at its moment, whatever happens between its slices. Slices are tiny here.

use std::collections::BTreeMap;
use std::sync::Arc;

use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;

use super::{PartSink, SLICE, SnapshotSink, Unsaved};
use crate::base::work;
use crate::execute::waiting::Wait;
use crate::store::slot::Place;
use crate::store::waiter::{Mailbox, Outcome};
use crate::testing::row;
use crate::transfer::apply::tests::commands::{self, Command, DATABASES, Swarm, TAGS};
use crate::transfer::apply::tests::{Node, Nothing, Pair};
use crate::upkeep::eviction::{Among, Eviction, First};
use crate::value::Limits;
use crate::{Engine, PieceInput, Rng, SlotDigest, Tuning};

#[derive(Default)]
struct Pieces(Mutex<Vec<(usize, Vec<u8>)>>);

impl SnapshotSink for Pieces {
    fn take(&self, db: usize, keys: &[u8]) {
        self.0.lock().push((db, keys.to_vec()));
    }
}

impl Pieces {
    fn begin(engine: &Engine) -> Arc<Self> {
        let pieces = Arc::<Self>::default();
        assert!(engine.begin_snapshot(|_| true, |_| pieces.clone()).is_some());
        pieces
    }

    /// One step of a worker.
    fn copy_small_keys(&self, engine: &Engine, tag: &str) -> Unsaved {
        let mut keys = BTreeMap::new();
        let unsaved = engine.copy_small_keys(Slot::of_key(tag.as_bytes()), SLICE, &mut keys);
        self.0.lock().extend(keys);
        unsaved
    }

    /// The digests of what the rest of the snapshot makes of the pieces, once they are loaded.
    fn finish(&self, engine: &Engine) -> Vec<(SlotDigest, usize)> {
        TAGS.iter().for_each(|tag| engine.copy_slot(Slot::of_key(tag.as_bytes())));
        engine.snapshot.lock().take();
        engine.shared().adopter.lock().take();
        engine.note_followers();
        let mut loaded = Node::new(9);
        for (index, (db, keys)) in self.0.lock().iter().enumerate() {
            loaded
                .with(&Nothing, 0, |engine, cx| match index % 2 {
                    0 => engine.load_piece(cx, *db, PieceInput::<&[u8]>::Held(keys), true).unwrap(),
                    _ => engine
                        .load_piece(cx, *db, PieceInput::Streamed(&keys[..], keys.len() as u64), true)
                        .unwrap(),
                })
                .expect("it is valid");
        }
        loaded.digests()
    }
}

fn slice(engine: &Engine, db: usize, tag: &str) -> bool {
    let snapshot = engine.running_snapshot().expect("it has begun");
    engine.copy_slice(&snapshot, Place { db, slot: Slot::of_key(tag.as_bytes()) })
}

fn run(pair: &mut Pair, line: &str) {
    pair.run(Command { words: line.split(' ').map(|word| word.as_bytes().to_vec()).collect(), dumped: None });
}

/// A primary and a replica in which nothing stays compact.
fn nodes(swarm: Swarm) -> (Pair, Node) {
    let limits = Limits {
        hash_entries: 1,
        list_size: 4,
        set_integers: 1,
        set_entries: 1,
        sorted_set_entries: 1,
        ..Limits::default()
    };
    let (pair, replica) = (Pair::new(swarm), Node::new(5));
    replica.engine.set_passive(true);
    [&pair.primary, &replica]
        .iter()
        .for_each(|node| node.engine.tune(Tuning { limits, ..Tuning::default() }));
    (pair, replica)
}

fn follow(pair: &Pair, replica: &mut Node, applied: &mut usize) {
    let records = pair.log.from(*applied);
    assert_eq!(replica.with(&Nothing, pair.now, |engine, cx| engine.apply(cx, &records)), Ok(records.len()));
    *applied += records.len();
}

/// Runs `change` before and during a snapshot of the primary, and of a replica that follows it.
fn check(seed: u64, rounds: usize, mut change: impl FnMut(&mut Pair, &mut Rng, bool)) {
    let ((mut pair, mut replica), mut rng, mut applied) = (nodes(Swarm::new(seed)), Rng::new(seed), 0);
    (0..rounds).for_each(|_| change(&mut pair, &mut rng, false));
    follow(&pair, &mut replica, &mut applied);
    // The file format drops a few details of streams, so the reference is a snapshot without changes.
    let expected = Pieces::begin(&pair.primary.engine).finish(&pair.primary.engine);
    let pieces = [&pair.primary, &replica].map(|node| Pieces::begin(&node.engine));
    for _ in 0..rounds {
        change(&mut pair, &mut rng, true);
        follow(&pair, &mut replica, &mut applied);
        let (db, tag) = (rng.below(2) * rng.below(DATABASES), TAGS[rng.below(2) * rng.below(TAGS.len())]);
        for (pieces, node) in pieces.iter().zip([&pair.primary, &replica]) {
            if seed % 2 == 1 {
                pieces.copy_small_keys(&node.engine, tag);
            }
            slice(&node.engine, db, tag);
        }
        if rng.below(4) == 0 {
            pair.primary.engine.drain_snapshot();
        }
    }
    for (pieces, node) in pieces.iter().zip([&pair.primary, &replica]) {
        assert_eq!(pieces.finish(&node.engine), expected, "seed {seed}: {:#?}", pair.history);
    }
}

#[test]
fn any_commands_leave_the_snapshot_alone() {
    for seed in 0..40 {
        check(seed, 120, |pair, rng, is_during| match rng.below(12) {
            0 => {
                pair.now += rng.below(2_000) as u64;
                pair.primary.with(&pair.log, pair.now, |engine, cx| engine.expire_due(cx, 2));
            }
            1 => pair.db = rng.below(2) * rng.below(DATABASES),
            2 if is_during => pair.run_together(rng),
            3 | 4 => pair.run(commands::read(rng, pair.swarm, pair.now)),
            _ => pair.run(commands::write(rng, pair.swarm, pair.now)),
        });
    }
}

const GROW: [&str; 7] = [
    "HSET {a}h f# v# g# w#",
    "SADD {a}s m# #",
    "ZADD {a}z # m#",
    "RPUSH {a}l e# f#",
    "LPUSH {a}l d#",
    "XADD {a}x * f v#",
    "APPEND {a}k text#",
];
const CHANGE: [&str; 14] = [
    "HDEL {a}h f# g#",
    "HINCRBY {a}h n# 1",
    "SREM {a}s m# #",
    "ZINCRBY {a}z 2 m#",
    "ZREM {a}z m#",
    "LPOP {a}l",
    "LPOP {a}l 3",
    "RPOP {a}l 4",
    "BRPOP {a}l 0",
    "LMOVE {a}l {b}l RIGHT LEFT",
    "XADD {a}x MAXLEN 1# * f v",
    "EXPIRE {a}h 1000",
    "HGETALL {a}h",
    "SET {a}key# value",
];

#[test]
fn so_do_changes_to_the_elements_of_large_values() {
    for seed in 0..20 {
        check(seed, 300, |pair, rng, is_during| {
            let lines: &[&str] = if is_during && rng.below(4) > 0 { &CHANGE } else { &GROW };
            run(pair, &lines[rng.below(lines.len())].replace('#', &rng.below(60).to_string()));
        });
    }
}

struct Unread;

impl Mailbox for Unread {
    fn deliver(&self, _: Outcome) {}

    fn is_open(&self) -> bool {
        true
    }

    fn is_refused(&self) -> bool {
        false
    }
}

fn block(pair: &mut Pair, blocked: &str) -> Wait {
    let words: OwnedArgs = blocked.split(' ').collect();
    let (command, slot) = row(words.as_args());
    let wait = pair.primary.with(&Nothing, pair.now, |engine, cx| {
        let mut out = Vec::new();
        let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
        engine.execute_or_wait(cx, 0, (command, words.as_args(), slot), Arc::new(Unread), &mut reply)
    });
    let Ok(crate::Attempt::Waiting(wait)) = wait else { panic!("it waits") };
    wait
}

#[test]
fn so_do_the_moves_of_blocked_clients() {
    for blocked in [
        "BLMOVE {a}empty {a}done LEFT LEFT 0",
        "BLMOVE {a}empty {b}done LEFT LEFT 0",
        "BLMOVEM {a}jobs {a}done LEFT LEFT 0 EXACTLY 51 BULK",
    ] {
        let (mut pair, _) = nodes(Swarm::new(1));
        for number in 0..50 {
            for key in ["{a}jobs", "{a}done", "{b}done"] {
                run(&mut pair, &format!("RPUSH {key} {number}"));
            }
        }
        let wait = block(&mut pair, blocked);
        let expected = Pieces::begin(&pair.primary.engine).finish(&pair.primary.engine);
        let pieces = Pieces::begin(&pair.primary.engine);
        run(&mut pair, "RPUSH {a}empty new");
        run(&mut pair, "RPUSH {a}jobs new");
        assert!(!wait.waiter().is_waiting());
        assert_eq!(pieces.finish(&pair.primary.engine), expected, "{blocked}");
    }
}

const REMOVE: [&str; 3] = ["DEL {a}h {a}s", "UNLINK {a}z {a}z {a}l", "PEXPIRE {a}h 1"];

#[test]
fn so_do_removals_of_large_values_and_new_keys_in_their_place() {
    for seed in 0..20 {
        check(seed, 300, |pair, rng, is_during| {
            pair.now += u64::from(is_during);
            let kinds: [&[&str]; 8] = [&GROW, &GROW, &GROW, &GROW, &CHANGE, &CHANGE, &CHANGE, &REMOVE];
            let lines = kinds[if is_during { rng.below(kinds.len()) } else { 0 }];
            run(pair, &lines[rng.below(lines.len())].replace('#', &rng.below(60).to_string()));
        });
    }
}

fn evict_one(pair: &mut Pair) {
    let eviction = Eviction { among: Among::All, first: First::Any, samples: 5 };
    pair.primary
        .with(&pair.log, pair.now, |engine, cx| engine.evict(cx, eviction, &mut crate::Chart::default()));
}

#[test]
fn so_do_flushes_swaps_and_evictions() {
    for seed in 0..12 {
        check(seed, 200, |pair, rng, is_during| {
            pair.db = rng.below(2) * rng.below(2);
            let lines: &[&str] = match rng.below(60) {
                _ if !is_during => &GROW,
                0 => &["FLUSHDB", "FLUSHDB", "FLUSHALL"],
                1 | 2 => &["SWAPDB 0 1", "SWAPDB 0 2"],
                3 => return evict_one(pair),
                4 => &REMOVE,
                5..30 => &GROW,
                _ => &CHANGE,
            };
            run(pair, &lines[rng.below(lines.len())].replace('#', &rng.below(60).to_string()));
        });
    }
}

/// Runs `before`, and then `during` in a snapshot, which must not notice.
fn check_once(before: &[&str], during: impl FnOnce(&mut Pair)) {
    let (mut pair, _) = nodes(Swarm::new(1));
    for line in before {
        run(&mut pair, line);
    }
    let expected = Pieces::begin(&pair.primary.engine).finish(&pair.primary.engine);
    let pieces = Pieces::begin(&pair.primary.engine);
    during(&mut pair);
    assert_eq!(pieces.finish(&pair.primary.engine), expected);
}

#[test]
fn so_does_a_swap_that_serves_a_blocked_client() {
    check_once(&["RPUSH {a}l 1 2", "SWAPDB 0 1"], |pair| {
        let wait = block(pair, "BLPOP {a}l 0");
        run(pair, "SWAPDB 0 1");
        assert!(!wait.waiter().is_waiting());
    });
}

#[test]
fn so_does_a_sort_that_finds_expired_keys() {
    check_once(&["RPUSH {a}l 1 2", "SET {a}w1 1 PX 5", "SET {b}v2 1 PX 5", "SET {a}out 1"], |pair| {
        pair.now += 10;
        run(pair, "SORT {a}l BY {a}w* GET {b}v* STORE {a}out");
    });
}

#[test]
fn keys_that_are_swapped_behind_the_copier_are_saved() {
    let mut bench = crate::testing::Bench::new();
    bench.db = 1;
    for number in 0..100 {
        bench.run(&format!("SET {{a}}{number} v"));
    }
    let engine = &bench.engine;
    Pieces::begin(engine);
    let slot = Slot::of_key(b"a");
    let mut places = Some([0, 1].map(|db| Place { db, slot }));
    let swap_once = || {
        if let Some(places) = places.take() {
            assert!(engine.swap_slot(
                nuthatch_proto::ids::Timestamp(bench.now),
                &mut engine.cell(slot).force_lock(),
                places
            ));
        }
        Ok::<(), ()>(())
    };
    assert_eq!(engine.copy_slot_paced(slot, swap_once), Ok(()));
    assert!(!slice(engine, 0, "a"));
}

#[test]
fn workers_take_short_slices_and_leave_large_values() {
    let (mut pair, _) = nodes(Swarm::new(0));
    for number in 0..300 {
        pair.db = number % 2;
        let len = if number % 25 == 0 { 4 * SLICE } else { SLICE / 2 };
        run(&mut pair, &format!("SET {{a}}{number} {}", "v".repeat(len)));
    }
    let engine = &pair.primary.engine;
    let pieces = Pieces::begin(engine);
    loop {
        let before = pieces.0.lock().len();
        let unsaved = pieces.copy_small_keys(engine, "a");
        assert!(pieces.0.lock()[before..].iter().map(|(_, keys)| keys.len()).sum::<usize>() <= 2 * SLICE);
        match unsaved {
            Unsaved::Nothing => break,
            Unsaved::Keys => {}
            Unsaved::LargeValue(db) => engine.copy_slice_to_sink(db, Slot::of_key(b"a")),
        }
    }
    engine.end_snapshot();
    assert_eq!(pieces.finish(engine), pair.primary.digests());
}

/// Stores more keys than one step may visit.
fn crowd(pair: &mut Pair, prefix: &str) -> usize {
    let batches = work::STEP_MAX / 1000 + 4;
    for batch in 0..batches {
        run(
            pair,
            &format!("MSET{}", String::from_iter((0..1000).map(|key| format!(" {prefix}{batch}:{key} v")))),
        );
    }
    batches * 1000
}

#[test]
fn no_command_copies_a_crowded_slot() {
    let (mut pair, mut replica) = nodes(Swarm::new(0));
    let mut applied = 0;
    crowd(&mut pair, "{a}");
    run(&mut pair, "RPUSH {a}l 1 2");
    follow(&pair, &mut replica, &mut applied);
    let expected = pair.primary.digests();
    let pieces = [&pair.primary, &replica].map(|node| Pieces::begin(&node.engine));
    for line in ["SORT {a}l GET {a}0:* STORE {a}out", "SWAPDB 0 1", "FLUSHALL"] {
        let _step = work::Step::begin(line);
        run(&mut pair, line);
        follow(&pair, &mut replica, &mut applied);
    }
    for (pieces, node) in pieces.iter().zip([&pair.primary, &replica]) {
        let step = work::Step::begin("a slice of flushed keys");
        assert!(node.engine.drain_snapshot());
        drop(step);
        assert_eq!(pieces.finish(&node.engine), expected);
    }
}

#[test]
fn a_replica_frees_no_key_while_it_applies_a_flush() {
    let (mut pair, mut replica) = nodes(Swarm::new(0));
    let keys = crowd(&mut pair, "");
    run(&mut pair, "FLUSHALL");
    follow(&pair, &mut replica, &mut 0);
    assert_eq!(replica.engine.lazyfree().pending, keys);
}

#[test]
fn an_evicted_large_value_is_saved_later() {
    check_once(&[&format!("RPUSH {{a}}l{}", " element".repeat(1000))], |pair| {
        evict_one(pair);
        let backlog = pair.primary.engine.snapshot_backlog().expect("it has begun");
        assert!(backlog.has_detached && backlog.bytes < 1000, "{backlog:?}");
    });
}

#[test]
fn a_command_copies_little_of_a_large_value_or_a_crowded_slot() {
    for line in GROW.iter().chain(&CHANGE).chain(&REMOVE).filter(|line| !line.contains("MAXLEN")) {
        let (mut pair, _) = nodes(Swarm::new(0));
        for (number, line) in
            (0..200).flat_map(|number| GROW.iter().chain(CHANGE.last()).map(move |line| (number, line)))
        {
            run(&mut pair, &line.replace('#', &number.to_string()));
        }
        let pieces = Pieces::begin(&pair.primary.engine);
        run(&mut pair, &line.replace('#', "7"));
        pair.now += 10;
        run(&mut pair, "EXISTS {a}h");
        pair.primary.engine.running_snapshot().expect("it has begun").hand_on();
        assert!(pieces.0.lock().iter().all(|(_, keys)| keys.len() < 100), "{line}");
        assert!((0..100).all(|_| slice(&pair.primary.engine, 0, TAGS[0])), "{line}");
    }
}

/// The lengths of what arrives, at a sink that has memory for nothing long.
#[derive(Default)]
struct Lengths(Mutex<Vec<usize>>);

impl SnapshotSink for Lengths {
    fn take(&self, _: usize, keys: &[u8]) {
        self.0.lock().push(keys.len());
    }

    fn admit(&self, bytes: usize) -> bool {
        bytes < 2000
    }

    fn parts(&self) -> Option<&dyn PartSink> {
        Some(self)
    }
}

impl PartSink for Lengths {
    fn take_part(&self, _: u64, _: u64, bytes: Vec<u8>) {
        self.0.lock().push(bytes.len());
    }

    fn end_key(&self, _: u64, _: usize, _: Slot) {}
}

#[test]
fn a_large_value_leaves_in_short_parts_whatever_changes_it() {
    for (grow, change) in [
        ("RPUSH k element#", "LPOP k 1900"),
        ("RPUSH k element#", "RPOP k 1900"),
        ("SADD k member#", "SPOP k"),
        ("ZADD k # member#", "ZPOPMIN k"),
        ("HSET k field# v", "DEL k"),
        ("HSETEX k EX 99 FIELDS 1 field# v", "HGET k field1"),
        ("XADD k * f #,XGROUP CREATE k g 0,XREADGROUP GROUP g c STREAMS k >", "XTRIM k MAXLEN 1"),
        ("APPEND k text#-#", "SETBIT k 0 1"),
    ] {
        let mut bench = crate::testing::Bench::new();
        for number in 0..2000 {
            for line in grow.split(',') {
                bench.run(&line.replace('#', &number.to_string()));
            }
        }
        let sink = Arc::<Lengths>::default();
        bench.engine.begin_snapshot(|_| true, |_| sink.clone());
        bench.run(change);
        bench.engine.copy_slot(Slot::of_key(b"k"));
        let lengths = sink.0.lock();
        assert!(lengths.iter().sum::<usize>() > 10_000, "{grow}");
        assert!(lengths.iter().all(|&len| len < 2000), "{change}: {lengths:?}");
    }
}
