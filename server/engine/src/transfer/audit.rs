//! Comparing slots with their copies by digests, while both go on changing, and without holding a lock for long.
//!
//! A copy that has applied the records up to some place is what the original was there. So the original can say at any moment what
//! the digest of a slot is, and the copy looks when it has come that far. A slot that takes long to read is gone through in
//! [`Excerpt`]s: some keys, or some elements of a large value. They are given by name, for the two keep them in different orders. How
//! many keys the slot has and how long the value is counts each time, which shows what the copy has too much. An excerpt with a long element
//! is repeated, each time for the next part of that.
//!
//! As with SCAN, what is there all the time is seen. Not seen are names longer than [`NAME_MAX`],
//! elements of a list that slip past as it is popped, and the rest of what has more than doubled meanwhile: an audit ends.
//!
//! Neighbours: `walk` makes the copy, `digest` has the digests.

use std::collections::VecDeque;

use nuthatch_proto::slot::Slot;

use crate::base::time_shift::TimeShift;
use crate::base::work;
use crate::engine::Engine;
use crate::engine::locking::PATIENCE;
use crate::store::entry::{Decoded, Entry, ValueRef};
use crate::store::mark::Respect;
use crate::store::slot::{Place, SlotData};
use crate::transfer::digest::{self, Digest, SPAN, SlotDigest};
use crate::value::stream::{Position, StreamChange};
use crate::value::{IntegerText, Item, Object};

/// About so many bytes are read under a lock.
const EFFORT: usize = 256 * 1024;

/// Looking a name up counts as so many.
const LOOKUP: usize = 256;

/// So does looking at a bucket, or at the next element of a list.
const STEP: usize = 32;

/// A longer name is not sent.
const NAME_MAX: usize = 64 * 1024;

/// A part of a slot.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Excerpt {
    /// The database.
    pub db: usize,
    /// The key whose value it is a part of, unless it is whole keys.
    pub key: Option<Vec<u8>>,
    /// Those keys, or fields or members of that value; of a stream, the position that it begins behind.
    pub names: Vec<Vec<u8>>,
    /// Where it begins in a string or a list.
    pub first: usize,
    /// How many bytes or elements it has from there.
    pub count: usize,
    /// From which byte on a part of each long element is read.
    pub offset: usize,
}

/// What a copy must find too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sum {
    /// In which slot.
    pub slot: Slot,
    /// Of which part, unless of all.
    pub excerpt: Option<Excerpt>,
    /// What [`Engine::digest_excerpt`] says of it.
    pub found: SlotDigest,
}

/// How far the comparing of some slots has come. See the module.
#[derive(Debug)]
pub struct Audit {
    slots: VecDeque<Slot>,
    /// What is left of the first one, if that is begun; the last is next.
    tasks: Vec<Task>,
    /// The excerpt that comes before those, and how long its longest element was.
    again: Option<(Excerpt, usize)>,
    effort: usize,
    shift: TimeShift,
}

/// The keys of a database, or the value of one key.
#[derive(Debug, Default)]
struct Task {
    db: usize,
    key: Option<Vec<u8>>,
    /// That of a scan, or an index.
    cursor: u64,
    /// The same in a stream.
    position: Vec<Vec<u8>>,
    /// How many more keys, elements or bytes are looked at.
    left: usize,
}

impl Audit {
    /// Nothing of these slots is compared yet.
    pub fn new(slots: impl IntoIterator<Item = Slot>) -> Self {
        Self {
            slots: slots.into_iter().collect(),
            tasks: Vec::new(),
            again: None,
            effort: EFFORT,
            shift: TimeShift::ZERO,
        }
    }

    /// Compares with a copy whose times were shifted by this much.
    pub fn set_time_shift(&mut self, shift: TimeShift) {
        self.shift = shift;
    }

    /// Whether there are no more sums.
    pub fn is_over(&self) -> bool {
        self.slots.is_empty()
    }

    /// Whether a part of the first slot is left.
    fn is_begun(&self) -> bool {
        !self.tasks.is_empty() || self.again.is_some()
    }

    fn is_small(&self, data: &SlotData) -> bool {
        let mut entries = data.all_keys().flat_map(|(_, slot)| slot.iter());
        entries.try_fold(self.effort, |left, entry| left.checked_sub(STEP + entry.plain_bytes())).is_some()
    }
}

impl Engine {
    /// The next sum of an audit, with what `at` says at that moment: called under the slot's lock, it must not call the engine.
    /// None if it is over, and while a slow command has the slot.
    pub fn audit_on<T>(&self, audit: &mut Audit, at: impl Fn() -> T) -> Option<(Sum, T)> {
        let &slot = audit.slots.front()?;
        let mut data = self.cell(slot).lock(PATIENCE, Respect::ALL_AFTER_SPIN)?;
        let at = at();
        if !audit.is_begun() {
            data.all_keys().for_each(|(_, slot)| slot.prefetch_entries());
        }
        let _step = work::Step::begin("a digest check");
        if !audit.is_begun() && !audit.is_small(&data) {
            let keys = data.keys_from(0).into_iter().map(|(db, slot)| Task {
                db,
                left: 2 * slot.len(),
                ..Task::default()
            });
            audit.tasks.extend(keys);
        }
        let next =
            audit.again.take().or_else(|| audit.tasks.pop().map(|task| self.choose(audit, task, &mut data)));
        let excerpt = next.map(|(excerpt, longest)| {
            let offset = excerpt.offset + SPAN;
            audit.again = (offset < longest).then(|| (Excerpt { offset, ..excerpt.clone() }, longest));
            excerpt
        });
        if !audit.is_begun() {
            audit.slots.pop_front();
        }
        let found = self.digest_locked(&mut data, excerpt.as_ref(), audit.shift);
        Some((Sum { slot, excerpt, found }, at))
    }

    /// The digest of a part of a slot, or of all, with the number of all its keys.
    pub fn digest_excerpt(&self, slot: Slot, excerpt: Option<&Excerpt>) -> SlotDigest {
        self.digest_locked(&mut self.cell(slot).force_lock(), excerpt, TimeShift::ZERO)
    }

    fn digest_locked(&self, data: &mut SlotData, excerpt: Option<&Excerpt>, shift: TimeShift) -> SlotDigest {
        let Some(excerpt) = excerpt else { return digest::of_slot(data, shift) };
        let mut sum = Digest::default();
        match &excerpt.key {
            Some(key) => {
                sum = self
                    .stored(data, excerpt.db, key)
                    .map_or(sum, |entry| digest::of_part(entry, excerpt, shift))
            }
            None => {
                for key in &excerpt.names {
                    sum.append(
                        self.stored(data, excerpt.db, key)
                            .map(|entry| digest::of_value(entry, shift))
                            .unwrap_or_default(),
                    );
                }
            }
        }
        SlotDigest { keys: data.total_len(), digest: sum }
    }

    fn stored<'s>(&self, data: &'s mut SlotData, db: usize, key: &[u8]) -> Option<&'s Entry> {
        // An excerpt from another node may name any database.
        data.keys_of(db)?.get(self.shared().hashed(key))?;
        let place = Place { db, slot: Slot::of_key(key) };
        data.select(self.shared(), place).whole(self.shared().hashed(key), place)
    }

    /// The next excerpt of a task, and how long its longest element is. What is left of it, and the large values that were found, go to the audit.
    fn choose(&self, audit: &mut Audit, mut task: Task, data: &mut SlotData) -> (Excerpt, usize) {
        let (db, mut large) = (task.db, Vec::new());
        let mut choice = Choice {
            excerpt: Excerpt { db, key: task.key.clone(), ..Excerpt::default() },
            effort: audit.effort,
            longest: 0,
        };
        let goes_on = match &task.key {
            Some(key) => {
                self.stored(data, db, key).is_some_and(|entry| choice.elements(&mut task, entry.value()))
            }
            None => data.keys_of(db).is_some_and(|slot| {
                choice.scan(&mut task, |choice, cursor| {
                    // After deletions, most buckets may be empty.
                    choice.spend(LOOKUP);
                    slot.scan(cursor, |entry| {
                        let (key, bytes) = (entry.key(), entry.plain_bytes());
                        if bytes > audit.effort && key.len() <= NAME_MAX {
                            large.push(Task {
                                db,
                                key: Some(key.to_vec()),
                                left: 2 * digest::size(entry),
                                ..Task::default()
                            });
                        } else {
                            choice.name(Item::Bytes(key), bytes);
                        }
                    })
                })
            }),
        };
        let seen = if choice.excerpt.count > 0 {
            choice.excerpt.count
        } else {
            choice.excerpt.names.len() + large.len()
        };
        task.left = task.left.saturating_sub(seen);
        audit.tasks.extend((goes_on && task.left > 0).then_some(task).into_iter().chain(large));
        (choice.excerpt, choice.longest)
    }
}

/// An excerpt in the making.
struct Choice {
    excerpt: Excerpt,
    /// How many more bytes may be read.
    effort: usize,
    /// How many bytes the longest element has.
    longest: usize,
}

impl Choice {
    /// Whether there was effort left for so many bytes, of which there may be too many.
    fn spend(&mut self, bytes: usize) -> bool {
        let had = self.effort;
        self.effort = had.saturating_sub(bytes);
        had > 0
    }

    /// The same for an element.
    fn element(&mut self, element: Item<'_>) -> bool {
        let is_taken = self.spend(STEP + length(element));
        self.longest = self.longest.max(if is_taken { length(element) } else { 0 });
        is_taken
    }

    /// The same for a part of a stream.
    fn change(&mut self, change: &StreamChange<'_>) -> bool {
        let long = if let StreamChange::Add { fields, .. } = change { fields.long() } else { None };
        let Some([names, values]) = long else { return self.spend(LOOKUP + change.weight()) };
        let is_taken = self.spend(LOOKUP + names.len() + values.len());
        self.longest = self.longest.max(if is_taken { names.len().max(values.len()) } else { 0 });
        is_taken
    }

    /// Takes in a field of a hash.
    fn field(&mut self, field: Item<'_>, value: Item<'_>) {
        self.longest = self.longest.max(length(value));
        self.name(field, length(value));
    }

    /// Takes in what has that name and so many bytes beside it.
    fn name(&mut self, name: Item<'_>, bytes: usize) {
        if length(name) <= NAME_MAX {
            self.spend(LOOKUP + length(name) + bytes);
            self.excerpt.names.push(name.to_vec());
        }
    }

    /// Takes in what a scan shows next; whether it goes on.
    fn scan(&mut self, task: &mut Task, mut step: impl FnMut(&mut Self, u64) -> u64) -> bool {
        while self.spend(STEP) {
            task.cursor = step(self, task.cursor);
            if task.cursor == 0 {
                return false;
            }
        }
        true
    }

    /// Takes in the next so many of all; whether there are more.
    fn range(&mut self, task: &mut Task, count: usize, of: usize) -> bool {
        (self.excerpt.first, self.excerpt.count) = (task.cursor as usize, count);
        task.cursor = task.cursor.saturating_add(count as u64);
        task.cursor < of as u64
    }

    /// Takes in the next elements of a value; whether there are more.
    fn elements(&mut self, task: &mut Task, value: ValueRef<'_>) -> bool {
        match value.decoded(&mut None) {
            Decoded::String(bytes) => self.range(task, self.effort, bytes.len()),
            Decoded::Module(module) => self.range(task, self.effort, module.divisible_bytes()),
            Decoded::Object(Object::List(list)) => {
                let next = list.iter_from(task.cursor as usize);
                let count = next.take_while(|&element| self.element(element)).count();
                self.range(task, count, list.len())
            }
            Decoded::Object(Object::Stream(stream)) => {
                let names = std::mem::take(&mut task.position);
                let next =
                    stream.changes_after(Position::of_words(&names)).take_while(|change| self.change(change));
                if let Some((last, count)) = next.zip(1..).last() {
                    (task.position, self.excerpt.count) = (last.position().words(), count);
                }
                self.excerpt.names = names;
                self.effort == 0 && task.position.iter().all(|word| word.len() <= NAME_MAX)
            }
            Decoded::Object(Object::Hash(hash)) => {
                self.scan(task, |choice, cursor| hash.scan(cursor, |field, value| choice.field(field, value)))
            }
            Decoded::Object(Object::Set(set)) => {
                self.scan(task, |choice, cursor| set.scan(cursor, |member| choice.name(member, 0)))
            }
            Decoded::Object(Object::SortedSet(set)) => {
                self.scan(task, |choice, cursor| set.scan(cursor, |member, _| choice.name(member, 0)))
            }
        }
    }
}

fn length(item: Item<'_>) -> usize {
    item.bytes(&mut IntegerText::new()).len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EngineOptions;
    use crate::store::tuning::Tuning;
    use crate::testing::Bench;
    use crate::value::Limits;

    impl Audit {
        /// One whose excerpts have about so many bytes.
        pub(crate) fn with_effort(self, effort: usize) -> Self {
            Self { effort, ..self }
        }
    }

    /// How to make much of something, and what makes a copy of it differ in one place.
    const CASES: &[(&str, &[&str])] = &[
        ("SET {a}$ v", &["SET {a}7 w", "RENAME {a}7 {a}x", "SET {a}x v", "PEXPIRE {a}7 9"]),
        (
            "APPEND {a}k 0123456789012345678901234567890123456789",
            &["SETRANGE {a}k 23999 x", "APPEND {a}k x", "PEXPIRE {a}k 9"],
        ),
        ("RPUSH {a}k element-$", &["LSET {a}k 0 x", "LSET {a}k 599 x", "RPUSH {a}k x"]),
        ("SADD {a}k m$", &["SREM {a}k m7, SADD {a}k x", "SADD {a}k x", "SET {a}k v"]),
        ("HSET {a}k f$ v", &["HSET {a}k f7 w", "HPEXPIRE {a}k 9 FIELDS 1 f7", "HSET {a}k x v"]),
        ("XADD {a}k 1-$ f v", &["XSETID {a}k 2-0", "XTRIM {a}k MAXLEN 598, XADD {a}k 2-0 f v"]),
        (
            "XGROUP CREATE {a}k g 0 MKSTREAM, XADD {a}k 1-$ f v, XREADGROUP GROUP g c$ STREAMS {a}k >",
            &["XCLAIM {a}k g c1 0 1-599", "XGROUP SETID {a}k g 0"],
        ),
        ("BF.INSERT {a}k CAPACITY 20000 ITEMS $", &["BF.ADD {a}k x", "BF.LOADCHUNK {a}k 27000 x"]),
        ("ZADD {a}k $ m$", &["ZADD {a}k 0 m7", "ZADD {a}k 0 x"]),
    ];

    fn run(bench: &mut Bench, make: &str, numbers: std::ops::Range<usize>) {
        for n in numbers {
            make.split(", ").for_each(|command| _ = bench.run(&command.replace('$', &n.to_string())));
        }
    }

    fn made(make: &str, hash_seed: u64) -> Bench {
        let mut bench = Bench::new();
        bench.engine = Engine::new(EngineOptions { databases: 1, in_cluster: false, hash_seed });
        run(&mut bench, make, 0..600);
        bench
    }

    fn audit() -> Audit {
        Audit::new([Slot::of_key(b"a")]).with_effort(2_000)
    }

    #[test]
    fn one_difference_in_a_large_slot_is_found_in_small_steps() {
        for (make, changes) in CASES {
            let (original, mut audit) = (made(make, 1), audit());
            let sums = Vec::from_iter(std::iter::from_fn(|| original.engine.audit_on(&mut audit, || ())));
            assert!(sums.len() > 10, "{make}: {} steps", sums.len());
            let is_alike = |copy: &Bench| {
                sums.iter()
                    .all(|(sum, ())| copy.engine.digest_excerpt(sum.slot, sum.excerpt.as_ref()) == sum.found)
            };
            assert!(is_alike(&made(make, 2)), "{make}");
            for change in *changes {
                let mut copy = made(make, 2);
                run(&mut copy, change, 0..1);
                assert!(!is_alike(&copy), "{change}");
            }
        }
    }

    #[test]
    fn an_audit_ends_however_fast_its_slot_grows() {
        for (make, _) in CASES {
            let (mut original, mut audit) = (made(make, 1), audit());
            let ends = (6..600).any(|round| {
                run(&mut original, make, round * 100..round * 100 + 100);
                original.engine.audit_on(&mut audit, || ()).is_none()
            });
            assert!(ends, "{make}");
        }
    }

    #[test]
    fn a_slot_of_many_keys_is_copied_and_compared_in_bounded_steps() {
        let mut bench = Bench::new();
        let slot = Slot::of_key(b"a");
        for (command, first) in [("SET {a}$ v", 0), ("DEL {a}$", work::STEP_MAX / 2)] {
            run(&mut bench, command, first..2 * work::STEP_MAX);
            let mut walk = bench.engine.walk([slot]);
            while !walk.is_whole() {
                bench.engine.walk_on(&mut walk, &mut Vec::new(), || (), |_, (), _| Ok::<_, ()>(())).unwrap();
            }
            let mut audit = Audit::new([slot]);
            while let Some((sum, ())) = bench.engine.audit_on(&mut audit, || ()) {
                let _step = work::Step::begin("the target's digest check");
                assert_eq!(bench.engine.digest_excerpt(slot, sum.excerpt.as_ref()), sum.found);
            }
        }
    }

    #[test]
    fn an_excerpt_may_be_of_anything() {
        for (make, _) in CASES {
            let (key, names) = (Some(b"{a}k".to_vec()), vec![b"none".to_vec()]);
            let excerpt =
                Excerpt { db: 0, key, names, first: usize::MAX, count: usize::MAX, offset: usize::MAX };
            assert_ne!(made(make, 1).engine.digest_excerpt(Slot::of_key(b"a"), Some(&excerpt)).keys, 0);
        }
    }

    #[test]
    fn a_long_element_is_compared_whole_in_small_steps() {
        let part = "x".repeat(SPAN - 1);
        for make in ["HSET a f", "RPUSH a short", "XADD a 1 f"] {
            let sums = |element: &str| {
                let (mut bench, mut audit) = (Bench::new(), audit());
                bench.run(&format!("{make} {}", element.replace('-', &part)));
                Vec::from_iter(std::iter::from_fn(|| bench.engine.audit_on(&mut audit, || ())))
            };
            let original = sums("a-b-c-d");
            assert_eq!(sums("a-b-c-d"), original);
            for other in ["A-b-c-d", "a-B-c-d", "a-b-C-d", "a-b-c-D"].map(sums) {
                let differing = original.iter().zip(other).filter(|(one, other)| *one != other).count();
                assert_eq!(differing, 1, "{make}");
            }
        }
    }

    /// All of it was read under one lock, on both sides.
    #[test]
    fn an_entry_of_many_fields_is_compared_whole_in_small_steps() {
        let sums = |odd: usize, limits: Limits| {
            let (mut bench, mut audit) = (Bench::new(), audit());
            let field = |n| format!(" f {}", if n == odd { "y" } else { "x" }.repeat(SPAN / 1000));
            bench.engine.tune(Tuning { limits, ..Tuning::default() });
            bench.run("XADD a 1 other names");
            bench.run(&format!("XADD a 2{}", String::from_iter((1..=4000).map(field))));
            Vec::from_iter(std::iter::from_fn(|| bench.engine.audit_on(&mut audit, || ())))
        };
        let original = sums(0, Limits::default());
        assert!((5..10).contains(&original.len()), "{} steps", original.len());
        assert_eq!(sums(0, Limits { stream_node_bytes: 0, ..Limits::default() }), original);
        for odd in [1, 2500, 4000] {
            assert_ne!(sums(odd, Limits::default()), original);
        }
    }
}
