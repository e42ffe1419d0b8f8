//! Walks over keys in bounded steps, in the order of database, slot and bucket.
//!
//! A cursor holds no lock between its steps. It meets every key that exists from its first step to its last, however the tables
//! are resized meanwhile. Looking at a key neither counts as a use nor expires it.

use std::ops::Range;

use nuthatch_proto::item;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use crate::base::work;
use crate::engine::Engine;
use crate::store::entry::{Entry, ValueRef};
use crate::store::slot::{Place, SlotData, SlotRef};
use crate::store::trace::KeyId;
use crate::value::Kind;

/// The position of a walk, and where it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cursor {
    db: usize,
    pub(crate) slot: usize,
    pub(crate) bucket: u64,
    /// The first database to leave out.
    end: usize,
    /// The only slot to visit in each database.
    only: Option<Slot>,
    includes_shut: bool,
}

impl Default for Cursor {
    fn default() -> Self {
        Self::ALL
    }
}

impl Cursor {
    /// Over all databases.
    pub const ALL: Self =
        Self { db: 0, slot: 0, bucket: 0, end: usize::MAX, only: None, includes_shut: false };

    /// Over one database, from a slot and a bucket on.
    pub(crate) fn in_database(db: usize, slot: usize, bucket: u64) -> Self {
        Self { db, slot, bucket, end: db + 1, ..Self::ALL }
    }

    /// Over one whole database.
    pub fn of_database(db: usize) -> Self {
        Self::in_database(db, 0, 0)
    }

    /// Over one slot in some databases.
    pub fn in_slot(slot: Slot, databases: Range<usize>) -> Self {
        Self { db: databases.start, end: databases.end, slot: slot.index(), only: Some(slot), ..Self::ALL }
    }

    /// Lets [`Self::step`] also visit slots whose gate is shut.
    #[must_use]
    pub fn including_shut(self) -> Self {
        Self { includes_shut: true, ..self }
    }

    /// Visits the next hundred or so keys of one slot, and repeats none. Returns their database, or `None` at the end.
    /// It waits for a slow command.
    pub fn step(&mut self, engine: &Engine, mut visit: impl FnMut(ScannedKey<'_>)) -> Option<usize> {
        let _step = work::Step::begin("a scan");
        let (place, cell) = self.seek(engine)?;
        let data =
            if self.includes_shut { Some(cell.force_lock()) } else { engine.open_slot(place.db, place.slot) };
        self.read(engine, data.as_deref(), |entry| visit(ScannedKey { engine, place, entry }));
        Some(place.db)
    }

    /// Whether it has left that slot behind.
    pub fn has_passed(&self, db: usize, slot: usize) -> bool {
        (db, slot) < (self.db, self.slot)
    }

    /// Moves to the first slot from here on that may have keys. `None` at the end.
    pub(crate) fn seek<'e>(&mut self, engine: &'e Engine) -> Option<(Place, SlotRef<'e>)> {
        let end = self.end;
        for db in engine.shared().occupancy.used_from(self.db).take_while(|&db| db < end) {
            if db != self.db {
                self.move_to(db, self.only.map_or(0, Slot::index));
            }
            let found = engine
                .occupied(db, self.slot)
                .next()
                .filter(|&slot| self.only.is_none_or(|only| only == slot));
            if let Some(slot) = found {
                self.move_to(db, slot.index());
                return Some((Place { db, slot }, engine.slot(Place { db, slot })));
            }
            self.move_to(db, SLOT_COUNT.into());
        }
        None
    }

    fn move_to(&mut self, db: usize, slot: usize) {
        if (db, slot) != (self.db, self.slot) {
            *self = Self { db, slot, bucket: 0, ..*self };
        }
    }

    /// The second half of a step, for a caller that locks the slot from [`Self::seek`] itself. Without `data` it skips the slot.
    pub(crate) fn read(&mut self, engine: &Engine, data: Option<&SlotData>, visit: impl FnMut(&Entry)) {
        let Some(data) = data else { return self.skip_slot() };
        data.next_entries(engine.hash(), &mut self.bucket).into_iter().for_each(visit);
        self.advance(self.bucket);
    }

    /// Goes on at the bucket that a table's scan has returned, which is 0 after its last.
    pub(crate) fn advance(&mut self, bucket: u64) {
        if bucket == 0 {
            self.skip_slot();
        } else {
            self.bucket = bucket;
        }
    }

    pub(crate) fn skip_database(&mut self) {
        self.move_to(self.db, SLOT_COUNT.into());
    }

    pub(crate) fn skip_slot(&mut self) {
        self.move_to(self.db, self.slot + 1);
    }
}

/// A key as a [`Cursor`] sees it. Its slot is locked.
#[derive(Clone, Copy)]
pub struct ScannedKey<'a> {
    engine: &'a Engine,
    place: Place,
    entry: &'a Entry,
}

impl<'a> ScannedKey<'a> {
    /// Its database.
    pub fn db(self) -> usize {
        self.place.db
    }

    /// Its slot.
    pub fn slot(self) -> Slot {
        self.place.slot
    }

    /// Its whole name.
    pub fn name(self) -> &'a [u8] {
        self.entry.key()
    }

    /// What TYPE answers.
    pub fn type_name(self) -> &'static str {
        self.entry.type_name()
    }

    /// What MEMORY USAGE answers.
    pub fn bytes(self) -> u64 {
        self.entry.memory_bytes() as u64
    }

    /// Its CAS token, if it is a Memcached item.
    pub fn item_token(self) -> Option<u64> {
        let ValueRef::String(string) = self.entry.value() else { return None };
        Some(item::Header::split(&string.bytes())?.0.token)
    }

    /// Whether it has an expiry time.
    pub fn expires(self) -> bool {
        self.entry.deadline().is_some()
    }

    /// The bytes of a string, or the elements of a collection.
    pub fn length(self) -> Option<(Kind, usize)> {
        match self.entry.value() {
            ValueRef::String(bytes) => Some((Kind::String, bytes.len())),
            ValueRef::Object(object) => Some((object.kind(), object.len())),
            ValueRef::CompressedHash(hash) => Some((Kind::Hash, hash.len())),
            ValueRef::Module(_) => None,
        }
    }

    /// Its ID, if the simulation of other cache sizes samples it.
    pub fn sampled(self) -> Option<KeyId> {
        let hash = self.engine.hash().of(self.name());
        self.engine.shared().trace.samples(hash).then(|| KeyId::new(hash, self.place.db))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::slot::Gate;
    use crate::testing::Bench;

    /// The keys from the cursor on, as `DB:NAME`, sorted.
    fn rest(bench: &Bench, mut cursor: Cursor) -> Vec<String> {
        let mut keys = Vec::new();
        let mut push = |key: ScannedKey<'_>| keys.push(format!("{}:{}", key.db(), key.name().escape_ascii()));
        while cursor.step(&bench.engine, &mut push).is_some() {}
        keys.sort();
        keys
    }

    fn crowd(bench: &mut Bench, count: usize) {
        for number in 0..count {
            bench.check(&format!("SET {{b}}{number} 1"), "+OK");
        }
    }

    #[test]
    fn a_cursor_stays_within_its_databases_slots_and_gates() {
        let mut bench = Bench::new();
        for db in [0, 3, 9] {
            bench.db = db;
            bench.check("MSET a 1 b 2", "+OK");
        }
        let slot = Slot::of_key(b"b");
        assert_eq!(rest(&bench, Cursor::ALL), ["0:a", "0:b", "3:a", "3:b", "9:a", "9:b"]);
        assert_eq!(rest(&bench, Cursor::in_database(3, 0, 0)), ["3:a", "3:b"]);
        assert!(rest(&bench, Cursor::in_database(2, 0, 0)).is_empty());
        assert_eq!(rest(&bench, Cursor::in_slot(slot, 1..9)), ["3:b"]);
        bench.engine.set_gate(slot, Gate::Shut);
        assert_eq!(rest(&bench, Cursor::ALL), ["0:a", "3:a", "9:a"]);
        assert_eq!(rest(&bench, Cursor::in_slot(slot, 0..16).including_shut()), ["0:b", "3:b", "9:b"]);
    }

    /// The steps assert their own bounds.
    #[test]
    fn a_crowded_slot_is_read_in_short_steps_without_repeats() {
        let mut bench = Bench::new();
        crowd(&mut bench, work::STEP_MAX + 1000);
        let mut keys = rest(&bench, Cursor::ALL);
        assert_eq!(keys.len(), work::STEP_MAX + 1000);
        keys.dedup();
        assert_eq!(keys.len(), work::STEP_MAX + 1000);
    }

    #[test]
    fn the_bucket_of_a_slot_that_was_freed_is_not_used_for_the_next() {
        let mut bench = Bench::new();
        bench.db = 1;
        crowd(&mut bench, 2000);
        let mut cursor = Cursor::ALL;
        while cursor.bucket == 0 {
            assert!(cursor.step(&bench.engine, |_| {}).is_some());
        }
        bench.check("FLUSHDB", "+OK");
        assert!(Slot::of_key(b"a") > Slot::of_key(b"b"));
        for number in 0..2000 {
            bench.check(&format!("SET {{a}}{number} 1"), "+OK");
        }
        assert_eq!(rest(&bench, cursor).len(), 2000);
    }
}
