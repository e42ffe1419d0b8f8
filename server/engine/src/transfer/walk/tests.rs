//! Slots that are walked through while commands change them are the same at the target, and at whoever follows it.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use proptest::prelude::*;

use super::Walk;
use crate::Audit;
use crate::Gate;
use crate::Rng;
use crate::Tuning;
use crate::testing::printed;
use crate::transfer::apply::tests::commands::{self, Command, DATABASES, Swarm, TAGS};
use crate::transfer::apply::tests::{Node, Nothing, Pair};
use crate::value::{LONG, Limits};

/// A source, and the target of its slots with a replica.
struct Move {
    source: Pair,
    targets: [Node; 2],
    walk: Walk,
    audit: Audit,
    /// How much of the log was passed on.
    passed: usize,
    /// How many bytes the targets were given.
    delivered: usize,
}

/// How many members there are in a collection that has many.
const MANY: usize = 300;

fn slots() -> impl Iterator<Item = Slot> {
    TAGS.iter().map(|tag| Slot::of_key(tag.as_bytes()))
}

fn words(command: &str) -> Vec<Vec<u8>> {
    command.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

impl Move {
    /// Nothing is compact at the source for long, and pieces are about so many bytes.
    fn new(swarm: Swarm, piece: usize) -> Self {
        let source = Pair::new(swarm);
        let limits = Limits {
            hash_entries: 2,
            list_size: 4,
            set_integers: 2,
            set_entries: 2,
            sorted_set_entries: 2,
            ..Limits::default()
        };
        source.primary.engine.tune(Tuning { limits, ..Tuning::default() });
        let targets = [Node::new(7), Node::new(8)];
        targets[1].engine.set_passive(true);
        for target in &targets {
            slots().for_each(|slot| target.engine.set_gate(slot, Gate::Shut));
        }
        source.primary.engine.set_history_time(Some(Timestamp(1)));
        let mut walk = source.primary.engine.walk(slots());
        walk.piece = piece;
        Self { source, targets, walk, audit: Audit::new(slots()).with_effort(piece), passed: 0, delivered: 0 }
    }

    fn run(&mut self, command: &str) {
        self.source.run(Command { words: words(command), dumped: None });
    }

    /// Sends the next piece; how long it is.
    fn take(&mut self) -> u64 {
        let Pair { primary, log, .. } = &self.source;
        let mut out = Vec::new();
        let piece = primary.engine.walk_on(
            &mut self.walk,
            &mut out,
            || (),
            |walk, (), out| walk.pass(&log.from(self.passed), out).map(|taken| self.passed += taken),
        );
        self.deliver(&out);
        piece.expect("the source wrote its log")
    }

    /// Passes on what the log has.
    fn send(&mut self) {
        let (records, mut out) = (self.source.log.from(self.passed), Vec::new());
        assert_eq!(self.walk.pass(&records, &mut out), Ok(records.len()));
        self.passed += records.len();
        self.deliver(&out);
    }

    fn deliver(&mut self, out: &[u8]) {
        self.delivered += out.len();
        self.source.history.push(format!("sent {} bytes: {:?}", out.len(), self.walk.current));
        for target in &mut self.targets {
            let applied = target.with(&Nothing, self.source.now, |engine, cx| engine.apply(cx, out));
            assert_eq!(applied, Ok(out.len()), "{:#?}", self.source.history);
        }
    }

    /// Sends all that is left.
    fn finish(&mut self) {
        for _ in 0..100_000 {
            if self.walk.is_whole() {
                self.send();
                while !self.audit.is_over() {
                    self.audit_on();
                }
                return self.compare();
            }
            self.take();
            self.send();
        }
        panic!("it does not end: {:#?}", self.source.history);
    }

    /// An audit finds no difference where there is none.
    fn audit_on(&mut self) {
        if let Some((sum, ())) = self.source.primary.engine.audit_on(&mut self.audit, || ()) {
            let found = self.targets[0].engine.digest_excerpt(sum.slot, sum.excerpt.as_ref());
            assert_eq!(found, sum.found, "{sum:?} after {:#?}", self.source.history);
        }
    }

    #[track_caller]
    fn compare(&self) {
        let digests = self.source.primary.digests();
        for target in &self.targets {
            assert_eq!(target.digests(), digests, "{:#?}", self.source.history);
        }
    }

    /// Adds many elements to a collection that may be of any type, or removes many, perhaps all.
    fn change_many(&mut self, rng: &mut Rng) {
        let key = format!("{}many", TAGS[rng.below(2)]);
        let Pair { primary, log, now, db, .. } = &mut self.source;
        let kind = printed(&primary.run(log, *now, *db, &words(&format!("TYPE {key}"))));
        let adds = rng.below(5) < 3;
        let first = rng.below(2) * rng.below(MANY - 3);
        // Often all or nearly all.
        let last = [MANY, MANY - 3, first + 1 + rng.below(MANY)][rng.below(3)];
        let members = |between: &str| (first..last).map(|n| format!(" m{n}{between}")).collect::<String>();
        if rng.below(8) == 0 {
            return self.run(&[format!("PEXPIRE {key} 200"), format!("PERSIST {key}")][rng.below(2)]);
        }
        self.run(&match (&*kind, adds) {
            ("+none", _) => match rng.below(5) {
                0 => format!("SADD {key}{}", members("")),
                1 => format!("HSET {key}{}", members(" v")),
                2 => format!("ZADD {key}{}", members("").replace('m', "1 m")),
                3 => format!("RPUSH {key}{}", members("")),
                _ => format!("SET {key} {}", "value".repeat(last)),
            },
            ("+set", true) => format!("SADD {key}{}", members("")),
            ("+set", false) => format!("SREM {key}{}", members("")),
            ("+hash", true) => format!("HSET {key}{}", members(" w")),
            ("+hash", false) => format!("HDEL {key}{}", members("")),
            ("+zset", true) => format!("ZADD {key}{}", members("").replace('m', "2 m")),
            ("+zset", false) => format!("ZREM {key}{}", members("")),
            ("+list", true) => format!("{} {key}{}", ["LPUSH", "RPUSH"][rng.below(2)], members("")),
            ("+list", false) if rng.below(2) == 0 => {
                format!("LREM {key} {} m{first}", rng.below(5) as i64 - 2)
            }
            ("+list", false) => format!("{} {key} {}", ["LPOP", "RPOP"][rng.below(2)], last - first),
            ("+string", true) => format!("SETRANGE {key} {first} {}", "other".repeat(last - first)),
            (_, _) => format!("DEL {key}"),
        });
        if rng.below(4) == 0 {
            let other = format!("{key}{}", rng.below(9));
            self.run(&[format!("RENAME {key} {other}"), format!("RENAME {other} {key}")][rng.below(2)]);
        }
        if rng.below(16) == 0 {
            self.run(&format!("DEL {key}"));
        }
    }

    fn step(&mut self, dice: u64) {
        let mut rng = Rng::new(dice);
        match rng.below(100) {
            0..4 => self.source.now += rng.below(150) as u64,
            4..8 => {
                let Self { source: Pair { primary, log, now, .. }, targets, .. } = self;
                primary.with(log, *now, |engine, cx| engine.expire_due(cx, 3));
                // Whatever is staged stays until a record says that it is gone.
                for target in targets {
                    target.with(&Nothing, *now, |engine, cx| engine.expire_due(cx, 9));
                }
            }
            8..10 => self.source.db = rng.below(DATABASES) * rng.below(2),
            10..14 => self.source.run_together(&mut rng),
            14..24 => _ = self.take(),
            24..34 => self.send(),
            34..60 => self.change_many(&mut rng),
            _ => self.source.run(commands::write(&mut rng, self.source.swarm, self.source.now)),
        }
        if self.walk.is_whole() && self.passed == self.source.log.len() {
            self.compare();
            self.audit_on();
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn slots_that_are_changed_all_the_time_are_the_same_at_the_target(
        steps in prop::collection::vec(any::<u64>(), 1..500),
        begin in 0..200_usize,
        swarm in any::<u64>().prop_map(Swarm::new),
        piece in prop::sample::select(vec![1_usize, 60, 500, 5_000]),
    ) {
        let mut moved = Move::new(swarm, piece);
        for (number, &dice) in steps.iter().enumerate() {
            if number < begin {
                // First there is to be something.
                moved.change_many(&mut Rng::new(dice));
            } else {
                moved.step(dice);
            }
        }
        moved.finish();
    }

    #[test]
    fn so_are_values_that_are_renamed_across_the_walk(seed: u64) {
        let (mut moved, mut rng) = (Move::new(Swarm::new(0), 500), Rng::new(seed));
        for round in 0..200 {
            let [key, other] = [(); 2].map(|()| format!("{{a}}{}", rng.below(60)));
            moved.run(&format!("RPUSH {key}{}", format!(" {round:0300}").repeat(4)));
            if round > 100 {
                moved.run(&format!("RENAME {other} {key}"));
                (0..6).for_each(|_| _ = moved.take());
            }
        }
        moved.finish();
    }

    #[test]
    fn so_is_a_stream_wherever_in_it_the_walk_is(seed: u64, changes in 0..8) {
        let (mut moved, mut rng) = (Move::new(Swarm::new(0), 1), Rng::new(seed));
        (0..9).for_each(|n| moved.run(&format!("XADD {{a}}k 0-* f {n}")));
        for group in ["g0", "g1"] {
            moved.run(&format!("XGROUP CREATE {{a}}k {group} 0"));
            (0..3).for_each(|n| moved.run(&format!("XREADGROUP GROUP {group} {n} COUNT 2 STREAMS {{a}}k >")));
        }
        for _ in 0..60 {
            moved.take();
            (0..changes).for_each(|_| moved.source.run(commands::stream_write(&mut rng, "{a}k")));
        }
        moved.finish();
    }
}

/// Makes a value of 200 elements at `{a}k`, sends it up to so many bytes, changes it by one command, and sends the rest; how
/// many bytes the rest took.
#[track_caller]
fn sent_after(make: &str, bytes: u64, change: &str) -> u64 {
    let mut moved = Move::new(Swarm::new(0), 60);
    (0..200).for_each(|n| moved.run(&make.replace('$', &n.to_string())));
    while moved.walk.progress().bytes < bytes {
        moved.take();
        moved.send();
    }
    let before = moved.walk.progress().bytes;
    moved.run(change);
    moved.finish();
    moved.walk.progress().bytes - before
}

#[test]
fn a_large_value_goes_on_where_it_was() {
    for (make, changes) in [
        (
            "RPUSH {a}k $",
            &[
                "LPUSH {a}k x y z",
                "RPUSH {a}k x y z",
                "LPOP {a}k 9",
                "LTRIM {a}k 3 50",
                "LINSERT {a}k BEFORE 20 x",
                "LSET {a}k 20 x",
                "LREM {a}k 1 20",
                "RENAME {a}k {a}l",
                "RENAME {a}k {a}m",
                "LREM {a}k -1 180",
            ][..],
        ),
        ("SADD {a}k $", &["SPOP {a}k 9", "DEL {a}k", "RENAME {a}k {a}l", "FLUSHALL"]),
        ("HSET {a}k $ v", &["HDEL {a}k 1 2 3 4 5 6", "PEXPIRE {a}k 1000"]),
        ("ZADD {a}k $ $", &["ZPOPMIN {a}k 9", "ZREMRANGEBYRANK {a}k 2 9"]),
        (
            "APPEND {a}k 0123456789abcdef-$",
            &["SETRANGE {a}k 40 everywhere", "APPEND {a}k more", "RENAME {a}k {a}l"],
        ),
    ] {
        let all = sent_after(make, 0, "GET {a}none");
        for change in changes {
            let rest = sent_after(make, all / 2, change);
            assert!(rest < all * 6 / 10, "{change}: {rest} of {all}");
        }
    }
}

#[test]
fn a_value_that_changes_faster_than_it_is_read_gets_across_in_pieces() {
    for (make, changes) in [
        ("RPUSH {a}k $", &["LREM {a}k 1 $", "RPUSH {a}k a b c d e f g h i"][..]),
        ("RPUSH {a}k $", &["LPOP {a}k 9", "RPUSH {a}k a b c d e f g h i"]),
        ("XADD {a}k 0-* f $", &["XADD {a}k MAXLEN 1000 0-* f $"; 9]),
        ("APPEND {a}k 0123456789", &["APPEND {a}k 01234567890123456789"; 9]),
        (
            "SADD {a}k $",
            &["SADD {a}k a$ b$ c$ d$ e$ f$ g$ h$ i$ j$ k$ l$ m$ n$ o$ p$ q$ r$ s$ t$ u$ v$ w$ x$ y$ z$"],
        ),
    ] {
        let mut moved = Move::new(Swarm::new(0), 60);
        (0..1_000).for_each(|n| moved.run(&make.replace('$', &n.to_string())));
        moved.passed = moved.source.log.len();
        let (mut round, mut longest) = (0, 0);
        while !moved.walk.is_whole() {
            changes.iter().for_each(|change| moved.run(&change.replace('$', &round.to_string())));
            longest = longest.max(moved.take());
            while moved.walk.owed() > 0 {
                let piece = moved.take();
                moved.walk.make_up(piece);
                longest = longest.max(piece);
            }
            round += 1;
            assert!(
                round < 600 && longest < 1_000,
                "{changes:?}: {round} rounds, a piece of {longest} bytes"
            );
        }
        moved.finish();
    }
}

/// A table that shrinks joins buckets, and a scan shows again what it has shown of them.
#[test]
fn what_a_shrunk_collection_shows_again_is_not_sent_again() {
    let mut moved = Move::new(Swarm::new(0), 60);
    let members = |from: usize| (from..2_000).map(|n| format!(" {n}")).collect::<String>();
    moved.run(&format!("SADD {{a}}k{}", members(0)));
    for left in [1_000, 500, 200, 90, 40, 7] {
        (0..5).for_each(|_| {
            moved.take();
            moved.send();
        });
        moved.run(&format!("SREM {{a}}k{}", members(left)));
    }
    moved.finish();
}

/// How an element `$` with the number `%` gets into `{a}k`, and what may happen to a long one; `#` is another.
const LONG_ONES: &[(&str, &[&str])] = &[
    (
        "RPUSH {a}k $",
        &["LSET {a}k 6 x", "LSET {a}k 6 #", "LREM {a}k 0 $", "LINSERT {a}k BEFORE g #", "LPOP {a}k 7"],
    ),
    ("SADD {a}k $", &["SREM {a}k $", "SADD {a}k #"]),
    ("ZADD {a}k 1 $", &["ZREM {a}k $", "ZINCRBY {a}k 1 $", "ZADD {a}k 1 #"]),
    ("HSET {a}k $ v", &["HDEL {a}k $", "HSET {a}k $ w", "HSET {a}k $ #"]),
    ("HSET {a}k % $", &["HDEL {a}k 6", "HSET {a}k 6 #", "HSET {a}k 6 x"]),
    ("HSET {a}k % $, HPEXPIRE {a}k 900 FIELDS 1 %", &["HPERSIST {a}k FIELDS 1 6", "HSET {a}k g #"]),
    ("XADD {a}k 0-* f $", &["XDEL {a}k 0-7", "XADD {a}k 0-* f #", "XTRIM {a}k MAXLEN 1"]),
];

#[test]
fn a_long_element_is_copied_as_it_was_when_its_slot_is_free_again() {
    let [long, other] = ["x", "y"].map(|letter| letter.repeat(LONG + 1));
    for (add, changes) in LONG_ONES {
        for change in changes.iter().chain(&["DEL {a}k", "RENAME {a}k {a}l", "COPY {a}k {a}l"]) {
            let mut moved = Move::new(Swarm::new(0), 60);
            for (number, element) in ["a", "b", "c", "d", "e", "f", &long, "g"].into_iter().enumerate() {
                let add = add.replace('%', &number.to_string());
                add.split(", ").for_each(|add| moved.run(&add.replace('$', element)));
            }
            moved.run("PEXPIRE {a}k 999");
            (moved.passed, moved.source.history) = (moved.source.log.len(), Vec::new());
            while moved.walk.lacks().is_none() {
                assert!(!moved.walk.is_whole(), "{add}");
                moved.take();
                assert!(moved.delivered < 9_000, "{add}: it was copied under the lock");
            }
            moved.run(&change.replace('$', &long).replace('#', &other));
            moved.finish();
        }
    }
}

/// Its room doubled again and again, and all that had come was copied each time.
#[test]
fn a_long_string_gets_its_room_at_once() {
    let mut moved = Move::new(Swarm::new(0), super::PIECE);
    moved.run("SETRANGE {a}k 2999998 x");
    moved.run("APPEND {a}k x");
    moved.passed = moved.source.log.len();
    let capacity = |node: &Node| {
        let data = node.engine.cell(Slot::of_key(b"a")).force_lock();
        data.all_keys().flat_map(|(_, slot)| slot.iter()).map(|entry| entry.capacity()).sum::<usize>()
    };
    let wanted = 3_000_000 + 3_000_000 / 8;
    assert!(capacity(&moved.source.primary) > wanted);
    while !moved.walk.is_whole() {
        moved.take();
        assert!(moved.targets.iter().map(capacity).all(|has| has == 0 || has == wanted));
    }
    assert_eq!(moved.targets.each_ref().map(capacity), [wanted; 2]);
    moved.finish();
}

#[test]
fn a_filter_is_sent_in_pieces_while_it_grows() {
    let mut moved = Move::new(Swarm::new(0), 60);
    moved.run("BF.RESERVE {a}k 0.000001 20");
    moved.run("PEXPIRE {a}k 1000");
    for item in 0..100 {
        assert!(moved.take() < 300 && (item > 30 || !moved.walk.is_whole()));
        moved.run(&format!("BF.ADD {{a}}k {item}"));
    }
    moved.finish();
}
