//! A copy that is given a primary's records is the primary's equal, whatever the commands were, from wherever on its
//! slots were copied, and in whatever forms it keeps them.

pub(crate) mod commands;
mod writes;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nuthatch_proto::command_table::Handler;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;
use proptest::prelude::*;

use self::commands::{Command, DATABASES, Swarm, TAGS};
use super::{Divergence, Unapplied};
use crate::format::record::{Malformed, Record, append};
use crate::store::slot::Place;
use crate::testing::slot_records;
use crate::testing::{printed, row};
use crate::value::Limits;
use crate::{
    Among, Chart, Context, DatabaseStats, Effect, EffectSink, Engine, Evicted, Eviction, First, Mailbox,
    NoEffects, Outcome, Places, Rng, Stats, Tuning, Wait,
};

/// A primary's log.
#[derive(Default)]
pub(crate) struct Log(Mutex<Vec<u8>>);

impl Log {
    pub(crate) fn len(&self) -> usize {
        self.0.lock().expect("no test panics while it holds the log").len()
    }

    pub(crate) fn from(&self, offset: usize) -> Vec<u8> {
        self.0.lock().expect("no test panics while it holds the log")[offset..].to_vec()
    }
}

impl EffectSink for Log {
    fn emit(&self, db: usize, slot: Slot, effect: &Effect<'_>) {
        let mut log = self.0.lock().expect("no test panics while it holds the log");
        append(&mut log, db, slot, effect).expect("it is short");
    }
}

/// Whoever hears of effects on a copy has heard of a bug.
pub(crate) struct Nothing;

impl EffectSink for Nothing {
    fn emit(&self, _: usize, _: Slot, effect: &Effect<'_>) {
        panic!("a copy has an effect of its own: {effect:?}");
    }
}

/// A client whose replies nobody reads.
struct Silent;

impl Mailbox for Silent {
    fn deliver(&self, _: Outcome) {}

    fn is_refused(&self) -> bool {
        false
    }

    fn is_open(&self) -> bool {
        true
    }
}

/// An engine and what a thread of it has.
pub(crate) struct Node {
    pub(crate) engine: Engine,
    stats: Stats,
    rng: Rng,
    waits: Vec<Wait>,
}

impl Node {
    pub(crate) fn new(seed: u64) -> Self {
        let engine = crate::testing::counting_engine(DATABASES, seed);
        Self { engine, stats: Stats::default(), rng: Rng::new(seed), waits: Vec::new() }
    }

    pub(crate) fn with<R>(
        &mut self,
        effects: &dyn EffectSink,
        now: u64,
        work: impl FnOnce(&Engine, &mut Context<'_>) -> R,
    ) -> R {
        work(&self.engine, &mut Context::new(Timestamp(now), effects, &mut self.stats, &mut self.rng))
    }

    pub(crate) fn run(
        &mut self,
        effects: &dyn EffectSink,
        now: u64,
        db: usize,
        words: &[Vec<u8>],
    ) -> Vec<u8> {
        let owned: OwnedArgs = words.iter().collect();
        let (args, mut out) = (owned.as_args(), Vec::new());
        let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
        let spec = commands::row(words).expect("a command");
        let wait = self.with(effects, now, |engine, cx| match spec.handler {
            Handler::Keyspace(command) => {
                engine.execute_keyspace(cx, db, command, args, &mut reply);
                None
            }
            Handler::Data(_) | Handler::Container => {
                let (command, slot) = row(args);
                if spec.flags.contains(nuthatch_proto::command_table::Flags::BLOCKING) {
                    let asked = (command, args, slot);
                    let attempt = engine.execute_or_wait(cx, db, asked, Arc::new(Silent), &mut reply);
                    match attempt.expect("gates are open") {
                        crate::Attempt::Waiting(wait) => Some(wait),
                        crate::Attempt::Answered(_) => None,
                    }
                } else {
                    engine.execute(cx, db, command, args, slot, &mut reply).expect("gates are open");
                    None
                }
            }
            Handler::Node(_) | Handler::Transaction(_) | Handler::Script(_) => panic!("not the engine's"),
        });
        self.waits.extend(wait);
        out
    }

    pub(crate) fn digests(&self) -> Vec<(crate::SlotDigest, usize)> {
        crate::testing::check_accounts(&self.engine);
        let slots = TAGS.iter().map(|tag| Slot::of_key(tag.as_bytes()));
        slots.map(|slot| self.engine.digest_slot(slot, || 0)).collect()
    }
}

/// A primary and a copy that follows it from a distance.
pub(crate) struct Pair {
    pub(crate) primary: Node,
    pub(crate) log: Log,
    copy: Node,
    /// How much of the log the copy has applied, and from where on what concerns a slot.
    applied: usize,
    copied: BTreeMap<Slot, usize>,
    pub(crate) now: u64,
    pub(crate) db: usize,
    pub(crate) swarm: Swarm,
    /// What was done, for who reads of a failure.
    pub(crate) history: Vec<String>,
}

/// A command as one would write it.
fn text(words: &[Vec<u8>]) -> String {
    let words: Vec<_> = words.iter().map(|word| word.escape_ascii().to_string()).collect();
    words.join(" ")
}

impl Pair {
    pub(crate) fn new(swarm: Swarm) -> Self {
        let (primary, copy) = (Node::new(1), Node::new(2));
        let limits = Limits {
            hash_entries: 3,
            list_size: 4,
            set_integers: 2,
            set_entries: 3,
            sorted_set_entries: 3,
            ..Limits::default()
        };
        copy.engine.tune(Tuning { limits, ..Tuning::default() });
        copy.engine.set_passive(true);
        let log = Log::default();
        Self {
            primary,
            log,
            copy,
            applied: 0,
            copied: BTreeMap::new(),
            now: 1_000_000,
            db: 0,
            swarm,
            history: Vec::new(),
        }
    }

    /// Runs a command on the primary.
    pub(crate) fn run(&mut self, mut command: Command) {
        if let Some(index) = command.dumped {
            let dump = [b"DUMP".to_vec(), command.words[index].clone()];
            let payload = self.primary.run(&self.log, self.now, self.db, &dump);
            let end = payload.iter().position(|&byte| byte == b'\n').expect("a reply");
            command.words[index] = payload[end + 1..payload.len().max(end + 3) - 2].to_vec();
        }
        self.history.push(format!("{}: {}", self.db, text(&command.words)));
        self.primary.run(&self.log, self.now, self.db, &command.words);
    }

    /// Runs a few commands as one.
    pub(crate) fn run_together(&mut self, rng: &mut Rng) {
        let mut all = Vec::new();
        while all.len() < 1 + rng.below(4) {
            let words = commands::write(rng, self.swarm, self.now).words;
            if commands::row(&words).is_some_and(|row| matches!(row.handler, Handler::Data(_))) {
                self.history.push(format!("{}: together: {}", self.db, text(&words)));
                all.push(words.iter().collect::<OwnedArgs>());
            }
        }
        let db = self.db;
        self.primary.with(&self.log, self.now, |engine, cx| {
            let mut places = Places::default();
            for words in &all {
                let (command, slot) = row(words.as_args());
                engine.add_places(&mut places, db, command, words.as_args(), slot);
            }
            let begun = engine.begin(cx, &places, None).expect("gates are open");
            let mut transaction = begun.expect("nothing is watched");
            for words in &all {
                let (command, _) = row(words.as_args());
                let mut out = Vec::new();
                let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
                transaction.run(cx, db, command, words.as_args(), &mut reply);
            }
            transaction.end(cx);
        });
    }

    /// The copy applies what it has not.
    fn catch_up(&mut self) {
        let records = self.log.from(self.applied);
        let mut at = 0;
        while let Some((record, taken)) = Record::read(&records[at..]).expect("the primary wrote it") {
            let offset = self.applied + at;
            if self.copied.get(&record.slot).is_none_or(|&from| offset >= from) {
                let applied =
                    self.copy.with(&Nothing, self.now, |engine, cx| engine.apply_record(cx, &record));
                assert_eq!(applied, Ok(()), "{record:?} after {:#?}", self.history);
            }
            at += taken;
        }
        assert_eq!(at, records.len());
        self.applied += at;
    }

    /// The copy takes a slot anew, wherever it stands otherwise.
    fn copy_slot(&mut self, slot: Slot) {
        let records = slot_records(&self.primary.engine, slot);
        self.copy.with(&Nothing, self.now, |engine, cx| {
            engine.clear_slot(cx, slot);
            assert_eq!(engine.apply(cx, &records), Ok(records.len()));
        });
        self.copied.insert(slot, self.log.len());
        self.history.push(format!("slot {slot} is copied"));
    }

    /// What the copy must have when it has applied all records.
    #[track_caller]
    fn compare(&self) {
        assert_eq!(self.copy.digests(), self.primary.digests(), "{:#?}", self.history);
    }

    /// What both reply to the same question, the copy being asked first; their words sorted.
    fn replies(&mut self, words: &[Vec<u8>]) -> [Vec<String>; 2] {
        let of_copy = self.copy.run(&Nothing, self.now, self.db, words);
        let of_primary = self.primary.run(&self.log, self.now, self.db, words);
        [of_copy, of_primary].map(|reply| {
            let text = printed(&reply);
            let text = text.trim_matches(['[', ']']);
            // Compact sorted sets make 0 of the score -0.
            let mut words: Vec<_> =
                text.split(' ').map(|word| if word == "-0" { "0" } else { word }.to_owned()).collect();
            words.sort();
            words
        })
    }

    fn step(&mut self, dice: u64) {
        let mut rng = Rng::new(dice);
        match rng.below(100) {
            0..5 => {
                self.now += rng.below(150) as u64;
                self.history.push(format!("it is {}", self.now));
            }
            5..8 => drop(self.primary.with(&self.log, self.now, |engine, cx| engine.expire_due(cx, 3))),
            8..10 => self.db = rng.below(DATABASES) * rng.below(2),
            10..14 => self.copy_slot(Slot::of_key(TAGS[rng.below(TAGS.len())].as_bytes())),
            14..22 => {
                // Whatever the copy has, its reads change nothing in it, and see nothing expired.
                let words = commands::read(&mut rng, self.swarm, self.now).words;
                self.copy.run(&Nothing, self.now, self.db, &words);
                self.copy.with(&Nothing, self.now, |engine, cx| {
                    assert_eq!(engine.expire_due(cx, 9), 0);
                    assert_eq!(engine.evict(cx, EVICTION, &mut Chart::default()), Evicted::Nothing);
                });
            }
            22..26 => {
                self.catch_up();
                self.compare();
                let words = commands::read(&mut rng, self.swarm, self.now).words;
                let [of_copy, of_primary] = self.replies(&words);
                assert_eq!(of_copy, of_primary, "{} after {:#?}", text(&words), self.history);
            }
            26..28 => {
                for wait in std::mem::take(&mut self.primary.waits) {
                    self.primary.engine.leave(wait);
                }
            }
            28..36 => self.run_together(&mut rng),
            36 => {
                let evict = |engine: &Engine, cx: &mut Context<'_>| {
                    engine.evict(cx, EVICTION, &mut Chart::default());
                };
                self.primary.with(&self.log, self.now, evict);
            }
            _ => self.run(commands::write(&mut rng, self.swarm, self.now)),
        }
    }

    /// Whatever lies behind, the copy can become the primary's equal, and its successor.
    fn end(&mut self) {
        self.catch_up();
        let now = Timestamp(self.now);
        self.compare();
        assert_eq!(self.copy.engine.digest(now), self.primary.engine.digest(now));
        for db in 0..DATABASES {
            // Tables are as large as they once had to be.
            let stats = |node: &Node| DatabaseStats { table_bytes: 0, ..node.engine.database_stats(db, now) };
            assert_eq!(stats(&self.copy), stats(&self.primary));
        }
        self.copy.engine.set_passive(false);
        // What came due within the last tick may be gone in one and still stored in the other.
        self.expire_after(400);
        let now = Timestamp(self.now);
        assert_eq!(self.copy.engine.digest(now), self.primary.engine.digest(now), "{:#?}", self.history);
        // No command sets a deadline as far away as this: neither may have forgotten any.
        self.expire_after(10_000);
        self.compare();
        for node in [&self.copy, &self.primary] {
            let slots = (0..DATABASES).flat_map(|db| node.engine.slots(db));
            assert_eq!(slots.map(|(_, slot)| slot.timed()).sum::<usize>(), 0, "{:#?}", self.history);
        }
    }

    /// Time passes, and both remove what is due.
    fn expire_after(&mut self, millis: u64) {
        self.now += millis;
        for node in [&mut self.copy, &mut self.primary] {
            node.with(&NoEffects, self.now, |engine, cx| engine.expire_due(cx, usize::MAX));
        }
    }
}

/// Any key goes to make room.
const EVICTION: Eviction = Eviction { among: Among::All, first: First::Any, samples: 5 };

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_copy_that_applies_the_records_is_its_primarys_equal(
        steps in prop::collection::vec(any::<u64>(), 1..500),
        swarm in any::<u64>().prop_map(Swarm::new),
        followed in any::<bool>(),
    ) {
        let mut pair = Pair::new(swarm);
        pair.primary.engine.follow(followed);
        steps.iter().for_each(|&dice| pair.step(dice));
        pair.end();
    }
}

/// Applies effects of key `k` in database 0 to an engine on which these commands ran.
fn applied(commands: &[&str], effects: &[Effect<'_>]) -> (Node, Result<usize, Unapplied>) {
    let mut node = Node::new(5);
    for command in commands {
        let words: Vec<Vec<u8>> = command.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        node.run(&NoEffects, 1_000_000, 0, &words);
    }
    let mut records = Vec::new();
    for &effect in effects {
        append(&mut records, 0, Slot::of_key(b"k"), &effect).expect("it is short");
    }
    let applied = node.with(&NoEffects, 1_000_000, |engine, cx| engine.apply(cx, &records));
    (node, applied)
}

/// Each engine counts its ticks from when it first heard of a deadline, so one removes a key up to a tick after the other.
#[test]
fn a_copy_that_removes_a_key_a_tick_earlier_is_its_primarys_equal() {
    let mut pair = Pair::new(Swarm::new(0));
    let run = |pair: &mut Pair, command: &str| {
        let words = command.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        pair.run(Command { words, dumped: None });
    };
    run(&mut pair, "SET {a}k0 1 PX 1000");
    pair.now += 8;
    pair.catch_up();
    run(&mut pair, "SET {a}k0 1 PX 399");
    pair.end();
}

#[test]
fn an_effect_that_does_not_fit_is_told() {
    use crate::base::End;
    let (key, element, field): (&[u8], &[u8], &[u8]) = (b"k", b"e", b"f");
    let (end, far) = (End::Left, Some(Timestamp(u64::MAX)));
    let check = |command: &str, effect, why| {
        let (_, applied) = applied(&[command], &[effect]);
        assert_eq!(applied, Err(Unapplied::Diverged { at: 0, why }), "{command}: {effect:?}");
    };
    let none = "SET other 1";
    for effect in [
        Effect::Delete { key },
        Effect::Expire { key },
        Effect::Deadline { key, deadline: None },
        Effect::SetRange { key, offset: 0, bytes: element },
        Effect::Reserve { key, capacity: 9 },
        Effect::HashDelete { key, field },
        Effect::ListPop { key, end, count: 1 },
        Effect::SetRemove { key, member: element },
        Effect::SortedSetRemove { key, member: element },
    ] {
        check(none, effect, Divergence::NoKey);
    }
    for effect in [
        Effect::SetRange { key, offset: 0, bytes: element },
        Effect::Reserve { key, capacity: 9 },
        Effect::HashSet { key, field, value: element },
        Effect::SetAdd { key, member: element },
        Effect::SortedSetAdd { key, member: element, score: 1.0 },
    ] {
        check("RPUSH k a b", effect, Divergence::OtherType);
    }
    check("SET k 1", Effect::ListPush { key, end, element }, Divergence::OtherType);
    for effect in [
        Effect::ListPop { key, end, count: 3 },
        Effect::ListPop { key, end: End::Right, count: usize::MAX },
        Effect::ListSet { key, index: 2, element },
        Effect::ListInsert { key, index: 3, element },
        Effect::ListRemove { key, from: end, indexes: crate::store::effect::Indexes(&[0, 0]), element: b"a" },
    ] {
        check("RPUSH k a b", effect, Divergence::NoElement);
    }
    check("SADD k e", Effect::SetAdd { key, member: element }, Divergence::ElementThere);
    check("SADD k a", Effect::SetRemove { key, member: element }, Divergence::NoElement);
    check("ZADD k 1 a", Effect::SortedSetRemove { key, member: element }, Divergence::NoElement);
    check("HSET k a 1", Effect::HashDelete { key, field }, Divergence::NoElement);
    check(
        "HSET k a 1",
        Effect::HashDeadline { key, field, deadline: Some(Timestamp(9)) },
        Divergence::NoElement,
    );
    check("HSET k f 1", Effect::HashDeadline { key, field, deadline: None }, Divergence::NoDeadline);
    check("HSET k f 1", Effect::HashDeadline { key, field, deadline: far }, Divergence::BadValue);
    check("HSET k f 1", Effect::HashExpire { key, field }, Divergence::NoDeadline);
    check("SET k 1", Effect::Expire { key }, Divergence::NoDeadline);
    check(
        "SET k 1",
        Effect::SetRange { key, offset: isize::MAX as usize, bytes: element },
        Divergence::BadValue,
    );
    check("SET k 1", Effect::SetRange { key, offset: 1 << 40, bytes: element }, Divergence::BadValue);
    check("SET k 1", Effect::SwapSlot { with: 0 }, Divergence::NoDatabase(0));
    check("SET k 1", Effect::SwapSlot { with: DATABASES }, Divergence::NoDatabase(DATABASES));
    check(none, Effect::SwapSlot { with: 1 }, Divergence::NoKeys);
    check(none, Effect::FlushSlot, Divergence::NoKeys);
}

#[test]
fn what_does_not_fit_is_found_where_it_is() {
    let (first, then) =
        (Effect::Set { key: b"k", value: b"1", deadline: None }, Effect::Delete { key: b"k" });
    let (_, all) = applied(&[], &[first, then]);
    let (_, again) = applied(&[], &[first, then, then]);
    let end = all.expect("both fit");
    assert_eq!(again, Err(Unapplied::Diverged { at: end, why: Divergence::NoKey }));
    let mut node = Node::new(1);
    let mut apply = |bytes: &[u8]| node.with(&NoEffects, 1, |engine, cx| engine.apply(cx, bytes));
    let mut record = Vec::new();
    append(&mut record, DATABASES, Slot::of_key(b"k"), &first).expect("it is short");
    let why = Divergence::NoDatabase(DATABASES);
    assert_eq!(apply(&record), Err(Unapplied::Diverged { at: 0, why }));
    record.clear();
    append(&mut record, 0, Slot::of_key(b"k"), &first).expect("it is short");
    let whole = record.len();
    record.extend_from_slice(&[9, 0x20]);
    assert_eq!(apply(&record), Ok(whole));
    record.truncate(whole);
    record.extend_from_slice(&[1, 0xFF]);
    assert_eq!(apply(&record), Err(Unapplied::Malformed { at: whole, why: Malformed::Version(7) }));
}

#[test]
fn who_has_other_duties_does_not_wait_for_a_slot() {
    let mut node = Node::new(1);
    let set = |key| Effect::Set { key, value: b"1", deadline: None };
    let mut records = Vec::new();
    let ends = [&b"a"[..], b"k", b"b"].map(|key| {
        append(&mut records, 0, Slot::of_key(key), &set(key)).expect("it is short");
        records.len()
    });
    let mut apply = |records: &[u8], kept: Option<&[u8]>| {
        node.with(&NoEffects, 1, |engine, cx| {
            let _kept = kept.map(|key| engine.slot(Place { db: 0, slot: Slot::of_key(key) }).force_lock());
            engine.apply_within(cx, records, Duration::ZERO)
        })
    };
    assert_eq!(apply(&records, Some(b"k")), Ok(ends[0]));
    assert_eq!(apply(&records[ends[0]..], None), Ok(ends[2] - ends[0]));
    // Nor for two.
    append(&mut records, 0, Slot::of_key(b"k"), &Effect::SwapSlot { with: 1 }).expect("it is short");
    assert_eq!(apply(&records[ends[2]..], None), Ok(0));
}

#[test]
fn watched_keys_change_and_those_who_wait_are_not_served() {
    let effects: [&[Effect<'_>]; 6] = [
        &[Effect::Set { key: b"k", value: b"1", deadline: None }],
        &[Effect::ListPush { key: b"k", end: crate::base::End::Left, element: b"e" }],
        &[Effect::SetAdd { key: b"k", member: b"e" }],
        &[Effect::Set { key: b"k", value: b"1", deadline: None }, Effect::FlushSlot],
        &[Effect::Set { key: b"k", value: b"1", deadline: None }, Effect::SwapSlot { with: 1 }],
        &[Effect::Set { key: b"k", value: b"1", deadline: None }, Effect::Delete { key: b"k" }],
    ];
    for effects in effects {
        let mut node = Node::new(1);
        let slot = Slot::of_key(b"k");
        let mut watching = node.engine.watching();
        node.with(&NoEffects, 1, |engine, cx| engine.watch(cx, &mut watching, 0, slot, b"k").expect("open"));
        let words = ["BLPOP", "k", "0"].map(|word| word.as_bytes().to_vec());
        node.run(&NoEffects, 1, 0, &words);
        let mut records = Vec::new();
        for &effect in effects {
            append(&mut records, 0, slot, &effect).expect("it is short");
        }
        node.with(&NoEffects, 1, |engine, cx| engine.apply(cx, &records)).expect("it fits");
        assert!(watching.is_touched(), "{effects:?}");
        node.engine.unwatch(watching);
        let waiter = node.waits.pop().expect("it waits");
        assert!(waiter.waiter().end(Outcome::TimedOut), "{effects:?}");
        node.engine.leave(waiter);
    }
}
