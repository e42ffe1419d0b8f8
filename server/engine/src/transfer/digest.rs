//! Digests of data, to tell whether two sets of keys are the same without comparing them: DEBUG DIGEST and DIGEST-VALUE.
//!
//! Equal data has equal digests, in every form its values may be kept in, in any order where order means nothing, on any
//! node and after any restart. What counts is the type, the value and whether there is a deadline, but not when; of a whole
//! node also the keys and their databases. A key that is past its deadline counts as gone.
//!
//! Of a slot there is an exact digest besides, for two copies of it: there the deadlines themselves count, and what is past
//! its deadline, for it is in both copies until an effect takes it out of both.
//!
//! A digest is not a proof: its function mixes well, and does not resist who wants two values to have the same one.

use std::fmt;

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use nuthatch_proto::splitmix::finalize;

use crate::base::time_shift::TimeShift;
use crate::engine::Engine;
use crate::format::record;
use crate::store::effect::Effect;
use crate::store::entry::{Decoded, Entry, ValueRef};
use crate::store::slot::{Place, SlotData};
use crate::transfer::audit::Excerpt;
use crate::value::module::{Field, Module};
use crate::value::stream::{Position, StreamChange};
use crate::value::{Hash, IntegerText, Item, Object};

/// A digest: 160 bits.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Digest([u64; 3]);

/// What a slot holds, in all databases.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct SlotDigest {
    /// How many keys.
    pub keys: usize,
    /// The digest of all that they are.
    pub digest: Digest,
}

/// What of the data counts.
#[derive(Debug, Clone, Copy)]
enum Seen {
    /// What is there for everybody then, and whether it has a deadline.
    At(Timestamp),
    /// All that is stored, with its times shifted.
    Stored(TimeShift),
    /// The same, but of each element only its length and [`SPAN`] bytes from that offset on.
    From(usize, TimeShift),
}

/// So many bytes of an element are read at a time where a part of a value is compared.
pub(crate) const SPAN: usize = 256 * 1024;

impl Seen {
    /// Whether what has that deadline is gone.
    fn is_gone(self, deadline: Timestamp) -> bool {
        match self {
            Self::At(now) => deadline <= now,
            Self::Stored(_) | Self::From(..) => false,
        }
    }

    /// The digest of an element.
    fn item(self, item: Item<'_>) -> Digest {
        let mut room = IntegerText::new();
        let bytes = item.bytes(&mut room);
        match self {
            Self::From(offset, _) if bytes.len() > SPAN => {
                let rest = bytes.get(offset..).unwrap_or_default();
                Digest::of_words(Digest::of(&rest[..rest.len().min(SPAN)]).0.into_iter(), bytes.len())
            }
            // It counted when the offset was 0.
            Self::From(1.., _) => Digest::default(),
            Self::At(_) | Self::Stored(_) | Self::From(0, _) => Digest::of(bytes),
        }
    }

    /// What a deadline adds.
    fn mark(self, deadline: Timestamp) -> Digest {
        match self {
            Self::At(_) => Digest::of(b"expires"),
            Self::Stored(shift) | Self::From(_, shift) => Digest::of(&shift.apply(deadline).0.to_le_bytes()),
        }
    }
}

/// What each part begins with: any three numbers of many bits.
const SEEDS: [u64; 3] = [0x9e37_79b9_7f4a_7c15, 0xc2b2_ae3d_27d4_eb4f, 0x1656_67b1_9e37_79f9];

impl Digest {
    /// The digest of bytes. Slots on the move are read whole by this, on both sides: so words go to three sums in turn, and only those,
    /// with what is left over, to all parts.
    fn of(bytes: &[u8]) -> Self {
        let (words, rest) = bytes.as_chunks();
        let (stripes, words) = words.as_chunks::<3>();
        let sums = stripes.iter().fold(SEEDS, |sums, stripe| {
            std::array::from_fn(|lane| {
                finalize(sums[lane] ^ u64::from_le_bytes(stripe[lane])).wrapping_add(SEEDS[lane])
            })
        });
        let last = (!rest.is_empty()).then(|| {
            let mut word = [0; 8];
            word[..rest.len()].copy_from_slice(rest);
            word
        });
        let words = words.iter().copied().chain(last).map(u64::from_le_bytes);
        Self::of_words(sums.into_iter().filter(|_| !stripes.is_empty()).chain(words), bytes.len())
    }

    /// The digest of so many bytes, eight in a word.
    fn of_words(words: impl Iterator<Item = u64>, len: usize) -> Self {
        let [first, second, third] = SEEDS;
        let begin = |seed| finalize(seed ^ len as u64);
        let add = |sum, word, seed| finalize(sum ^ word).wrapping_add(seed);
        let sums = (begin(first), begin(second), begin(third));
        let (one, two, three) = words.fold(sums, |(one, two, three), word| {
            (add(one, word, first), add(two, word, second), add(three, word, third))
        });
        Self([one, two, three])
    }

    /// Adds what has no place among the rest: added in another order, it comes to the same.
    fn add(&mut self, other: Self) {
        for (part, other) in self.0.iter_mut().zip(other.0) {
            *part ^= other;
        }
    }

    /// Adds what comes after the rest.
    pub(crate) fn append(&mut self, other: Self) {
        self.add(other);
        *self = Self::of_words(self.0.into_iter(), size_of_val(&self.0));
    }

    /// Two things that belong together, in this order.
    fn pair(first: Self, second: Self) -> Self {
        let mut pair = Self::default();
        pair.append(first);
        pair.append(second);
        pair
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, second, third] = self.0;
        write!(f, "{first:016x}{second:016x}{:08x}", third & 0xffff_ffff)
    }
}

impl Engine {
    /// The digest of all keys in all databases, but those in slots whose gate is shut; nought if there are none. Each slot
    /// is locked while it is looked at.
    pub fn digest(&self, now: Timestamp) -> Digest {
        let mut all = Digest::default();
        for db in self.used_databases() {
            for (_, slot) in self.slots(db) {
                slot.iter().filter_map(|entry| key(db, entry, Seen::At(now))).for_each(|key| all.add(key));
            }
        }
        all
    }

    /// The exact digest of a slot, its gate open or shut, with what `at` says at that moment: called under the slot's lock, it
    /// must not call the engine.
    pub fn digest_slot<T>(&self, slot: Slot, at: impl Fn() -> T) -> (SlotDigest, T) {
        let data = self.cell(slot).force_lock();
        let at = at();
        (of_slot(&data, TimeShift::ZERO), at)
    }

    /// The digest of what a key holds, whatever the key is called; nought if there is no such key.
    pub fn digest_of(&self, db: usize, key: &[u8], now: Timestamp) -> Digest {
        let place = Place { db, slot: Slot::of_key(key) };
        let Some(cell) = self.existing_slot(place) else { return Digest::default() };
        let slot = cell.force_lock();
        slot.get(self.shared().hashed(key)).and_then(|entry| value(entry, Seen::At(now))).unwrap_or_default()
    }
}

/// The exact digest of a slot in all its databases.
pub(crate) fn of_slot(data: &SlotData, shift: TimeShift) -> SlotDigest {
    let mut all = SlotDigest::default();
    for (db, slot) in data.all_keys() {
        all.keys += slot.len();
        let keys = slot.iter().filter_map(|entry| key(db, entry, Seen::Stored(shift)));
        keys.for_each(|key| all.digest.add(key));
    }
    all
}

/// The exact digest of a value.
pub(crate) fn of_value(entry: &Entry, shift: TimeShift) -> Digest {
    value(entry, Seen::Stored(shift)).unwrap_or_default()
}

/// The digest of a part of a value, with the type, the size and the deadline of all of it.
pub(crate) fn of_part(
    entry: &Entry,
    &Excerpt { ref names, first, count, offset, .. }: &Excerpt,
    shift: TimeShift,
) -> Digest {
    let size = Digest::of(&(size(entry) as u64).to_le_bytes());
    let mut digest = Digest::pair(Digest::of(entry.type_name().as_bytes()), size);
    let mut append = |part: Option<Digest>| digest.append(part.unwrap_or_default());
    append(entry.deadline().map(|deadline| Seen::Stored(shift).mark(deadline)));
    if let ValueRef::Object(object) = entry.value() {
        object.prefetch_elements(names);
    }
    let (after, names) = (Position::of_words(names), names.iter().map(Vec::as_slice));
    match entry.value().decoded(&mut None) {
        Decoded::String(bytes) => {
            append(bytes.bytes().get(first..bytes.len().min(first.saturating_add(count))).map(Digest::of))
        }
        Decoded::Module(module) if module.divisible_bytes() == 0 => append(Some(of_module(module))),
        Decoded::Module(module) => {
            module.piece(first..first.saturating_add(count), &mut |change| append(Some(Digest::of(change))))
        }
        Decoded::Object(Object::List(list)) => list
            .iter_from(first)
            .take(count)
            .for_each(|element| append(Some(Seen::From(offset, shift).item(element)))),
        Decoded::Object(Object::Set(set)) => {
            names.for_each(|name| append(set.contains(name).then(|| Digest::of(name))))
        }
        Decoded::Object(Object::SortedSet(set)) => names.for_each(|name| append(set.score(name).map(score))),
        Decoded::Object(Object::Stream(stream)) => {
            append(Some(changes(stream.changes_after(after).take(count), Seen::From(offset, shift))))
        }
        Decoded::Object(Object::Hash(hash)) => names.for_each(|name| {
            append(
                hash.get(name)
                    .and_then(|value| field(hash, (Item::Bytes(name), value), Seen::From(offset, shift))),
            );
        }),
    }
    digest
}

/// How many bytes or elements a value has.
pub(crate) fn size(entry: &Entry) -> usize {
    match entry.value() {
        ValueRef::String(bytes) => bytes.len(),
        ValueRef::Object(Object::Stream(stream)) => stream.parts(),
        ValueRef::Object(object) => object.len(),
        ValueRef::CompressedHash(hash) => hash.len(),
        ValueRef::Module(module) => module.divisible_bytes(),
    }
}

/// The digest of a key with its value, unless its time has passed.
fn key(db: usize, entry: &Entry, seen: Seen) -> Option<Digest> {
    let key = Digest::pair(Digest::of(&(db as u64).to_le_bytes()), Digest::of(entry.key()));
    Some(Digest::pair(key, value(entry, seen)?))
}

/// The digest of a value, unless its time has passed.
fn value(entry: &Entry, seen: Seen) -> Option<Digest> {
    if entry.deadline().is_some_and(|deadline| seen.is_gone(deadline)) {
        return None;
    }
    let mut digest = Digest::of(entry.type_name().as_bytes());
    match entry.value().decoded(&mut None) {
        Decoded::String(bytes) => digest.append(Digest::of(&bytes.bytes())),
        Decoded::Module(module) => digest.append(of_module(module)),
        Decoded::Object(Object::List(list)) => {
            list.iter().for_each(|element| digest.append(seen.item(element)))
        }
        Decoded::Object(Object::Set(set)) => set.iter().for_each(|member| digest.add(seen.item(member))),
        Decoded::Object(Object::SortedSet(set)) => {
            set.iter().for_each(|(member, its)| digest.add(Digest::pair(seen.item(member), score(its))));
        }
        Decoded::Object(Object::Stream(stream)) => {
            // As in Redis, whose replicas do not know when consumers were seen.
            let counts =
                |change: &StreamChange<'_>| matches!(seen, Seen::Stored(_)) || change.is_of_entries();
            digest.append(changes(stream.changes_after(Position::START).take_while(counts), seen));
        }
        Decoded::Object(Object::Hash(hash)) => {
            let mut fields = hash.iter_all().filter_map(|pair| field(hash, pair, seen)).peekable();
            // With its last field the key has gone, whether or not it has been removed.
            fields.peek()?;
            fields.for_each(|field| digest.add(field));
        }
    }
    if let Some(deadline) = entry.deadline() {
        digest.add(seen.mark(deadline));
    }
    Some(digest)
}

fn of_module(module: &Module) -> Digest {
    let mut digest = Digest::default();
    module.save(&mut |field| {
        digest.append(match field {
            Field::Unsigned(number) => Digest::of(&number.to_le_bytes()),
            Field::Double(number) => Digest::of(&number.to_le_bytes()),
            Field::Bytes(bytes) => Digest::of(bytes),
        });
    });
    digest
}

/// The digest of a hash's field with its value, unless its time has passed.
fn field(hash: &Hash, (field, value): (Item<'_>, Item<'_>), seen: Seen) -> Option<Digest> {
    let pair = Digest::pair(seen.item(field), seen.item(value));
    match hash.deadline(field.bytes(&mut IntegerText::new())) {
        Some(deadline) if seen.is_gone(deadline) => None,
        Some(deadline) => Some(Digest::pair(pair, seen.mark(deadline))),
        None => Some(pair),
    }
}

/// The digest of a stream's parts. Entries may be long, and are read where they are; the others by their records.
fn changes<'a>(changes: impl Iterator<Item = StreamChange<'a>>, seen: Seen) -> Digest {
    let (mut digest, mut bytes) = (Digest::default(), Vec::new());
    for mut change in changes {
        if let Seen::Stored(shift) | Seen::From(_, shift) = seen {
            change = change.shifted(shift);
        }
        bytes.clear();
        if let StreamChange::Add { id, fields } = change {
            digest.append(Digest::of(&id.to_bytes()));
            match (seen, fields.long()) {
                // As two elements, of which a part is found without going through the fields before it.
                (Seen::From(..), Some(packed)) => {
                    packed.into_iter().for_each(|bytes| digest.append(seen.item(Item::Bytes(bytes))));
                }
                (Seen::From(..), None) | (Seen::At(_) | Seen::Stored(_), _) => {
                    fields.iter().for_each(|item| digest.append(seen.item(item)));
                }
            }
        } else if record::append(&mut bytes, 0, Slot::of_key(b""), &Effect::Stream { key: b"", change })
            .is_ok()
        {
            digest.append(Digest::of(&bytes));
        }
    }
    digest
}

fn score(score: f64) -> Digest {
    // Makes 0 of -0: they are equal scores, and a compact form does not tell them apart.
    Digest::of(&(score + 0.0).to_le_bytes())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::tuning::Tuning;
    use crate::testing::Bench;
    use crate::value::Limits;

    fn digest(bench: &Bench, key: &str) -> String {
        bench.engine.digest_of(0, key.as_bytes(), Timestamp(bench.now)).to_string()
    }

    /// What holds the same under two keys, and what does not.
    #[track_caller]
    fn check(commands: &[&str], same: bool) {
        let mut bench = Bench::new();
        for command in commands {
            assert!(!bench.run(command).starts_with('-'), "{command}");
        }
        assert_eq!(digest(&bench, "a") == digest(&bench, "b"), same, "{commands:?}");
    }

    #[test]
    fn equal_values_have_equal_digests_and_others_do_not() {
        check(&["SET a 1", "SET b 1"], true);
        check(&["SET a 1", "SET b 2"], false);
        check(&["SET a abcdefgh", "SET b abcdefgh0"], false);
        check(&["RPUSH a x y", "RPUSH b x y"], true);
        check(&["RPUSH a x y", "RPUSH b y x"], false);
        check(&["RPUSH a x", "SET b x"], false);
        check(&["SADD a 1 2 x", "SADD b x 2 1"], true);
        check(&["SADD a x y", "RPUSH b x y"], false);
        check(&["ZADD a 1 x 2 y", "ZADD b 2 y 1 x"], true);
        check(&["ZADD a 1 x 2 y", "ZADD b 2 x 1 y"], false);
        let long = "a".repeat(80);
        check(&[&format!("ZADD a -0 {long}"), &format!("ZADD b 0 {long}")], true);
        check(&["HSET a f v g w", "HSET b g w f v"], true);
        check(&["HSET a f v g w", "HSET b f w g v"], false);
        check(&["HSET a f g", "HSET b g f"], false);
        check(&["SET a 1 EX 100", "SET b 1 EX 200"], true);
        check(&["SET a 1 EX 100", "SET b 1"], false);
        check(&["HSET a f v", "HSET b f v", "HPEXPIRE a 100 FIELDS 1 f"], false);
    }

    #[test]
    fn what_is_past_its_deadline_does_not_count() {
        let mut bench = Bench::new();
        bench.run("SET a 1 PX 10");
        bench.run("HSET h f v g w");
        let with_both = digest(&bench, "h");
        bench.run("HPEXPIRE h 10 FIELDS 1 g");
        bench.run("HSET i f v");
        assert_ne!(digest(&bench, "a"), "0".repeat(40));
        bench.now += 10;
        assert_eq!(digest(&bench, "a"), "0".repeat(40));
        assert_eq!(digest(&bench, "h"), digest(&bench, "i"));
        assert_ne!(digest(&bench, "h"), with_both);
        bench.run("HPEXPIRE i 10 FIELDS 1 f");
        bench.now += 10;
        assert_eq!(digest(&bench, "i"), "0".repeat(40), "no field is left");
    }

    #[test]
    fn the_digest_of_all_depends_on_keys_and_databases_and_no_order() {
        let all = |commands: &[&str]| {
            let mut bench = Bench::new();
            for command in commands {
                match command.strip_prefix("SELECT ") {
                    Some(db) => bench.db = db.parse().expect("a number"),
                    None => drop(bench.run(command)),
                }
            }
            bench.engine.digest(Timestamp(bench.now)).to_string()
        };
        assert_eq!(all(&[]), "0".repeat(40));
        assert_eq!(all(&["SET a 1", "SET b 2"]), all(&["SET b 2", "SET c 3", "DEL c", "SET a 1"]));
        assert_ne!(all(&["SET a 1"]), all(&["SET b 1"]));
        assert_ne!(all(&["SET a 1"]), all(&["SELECT 3", "SET a 1"]));
        assert_ne!(all(&["SET a 1", "SET b 2"]), all(&["SET a 2", "SET b 1"]));
    }

    proptest! {
        #[test]
        fn forms_do_not_matter(members in prop::collection::hash_set("[a-c0-9]{1,4}", 1..20)) {
            let mut bench = Bench::new();
            let compact = Tuning::default();
            let limits = Limits {
                hash_entries: 0, set_integers: 0, set_entries: 0, sorted_set_entries: 0, list_size: 1, ..Limits::default()
            };
            let members: Vec<&str> = members.iter().map(String::as_str).collect();
            for command in ["RPUSH", "SADD", "ZADD", "HSET"] {
                let words = |key: &'static str| {
                    let elements = members.iter().flat_map(move |&member| match command {
                        "ZADD" => vec!["1", member],
                        "HSET" => vec![member, "1"],
                        _ => vec![member],
                    });
                    [command, key].into_iter().chain(elements).collect::<Vec<_>>()
                };
                bench.engine.tune(compact);
                bench.run("DEL a b");
                bench.run_words(&words("a"));
                bench.engine.tune(Tuning { limits, ..compact });
                bench.run_words(&words("b"));
                prop_assert_eq!(digest(&bench, "a"), digest(&bench, "b"), "{}", command);
            }
        }
    }

    #[test]
    fn every_byte_and_its_place_count() {
        let with_one = |len, at| Digest::of(&(0..len).map(|place| u8::from(place == at)).collect::<Vec<_>>());
        let all: Vec<_> = (0..80).flat_map(|len| (0..=len).map(move |at| with_one(len, at).0[0])).collect();
        assert_eq!(all.iter().collect::<std::collections::BTreeSet<_>>().len(), all.len());
    }
}
