//! Hashes and JSON documents as search indexes read them. A read changes nothing: it passes over what has expired.

use std::cell::Cell;

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use nuthatch_search::{Document, Growth, Halt, Item, KeyType, NEVER, Store, Visit};

use super::Engine;
use super::locked::Guard;
use crate::base::json_dialect::JsonDialect;
use crate::base::work;
use crate::store::context::Context;
use crate::store::entry::{Decoded, Entry};
use crate::store::mark::{Cause, Conflict, Holder, OnBusy, Respect};
use crate::store::slot::{Hashed, Place};
use crate::value::json::{self, Budget, Path, Value};
use crate::value::module::{ModuleType, Variant};
use crate::value::{Collection, Hash, IntegerText};

/// The keys of one database.
pub struct Documents<'a> {
    engine: &'a Engine,
    db: usize,
    now: Timestamp,
    /// The script whose reservations do not keep it out.
    holder: Holder,
    on_busy: OnBusy,
    conflict: Cell<Option<Conflict>>,
    /// If set, a slot that has opened after this value of [`Engine::gate_changes`] counts as shut.
    pub open_since: Option<u64>,
    has_capacity: &'a dyn Fn(usize, Growth) -> bool,
}

struct HashView<'a> {
    entry: &'a Entry,
    hash: &'a Hash,
    now: Timestamp,
}

struct JsonView<'a> {
    entry: &'a Entry,
    document: &'a json::Document,
    /// All paths share it, because the slot is locked meanwhile.
    budget: Budget,
    has_exceeded_work: Cell<bool>,
}

impl<'a> Documents<'a> {
    pub(super) fn new(
        engine: &'a Engine,
        db: usize,
        now: Timestamp,
        has_capacity: &'a dyn Fn(usize, Growth) -> bool,
    ) -> Self {
        Self {
            engine,
            db,
            now,
            holder: Holder::NONE,
            on_busy: OnBusy::Defer,
            conflict: Cell::new(None),
            open_since: None,
            has_capacity,
        }
    }

    /// For a command. `has_capacity` says whether a database's indexes may take more memory.
    pub fn of_command(
        engine: &'a Engine,
        cx: &Context<'_>,
        db: usize,
        has_capacity: &'a dyn Fn(usize, Growth) -> bool,
    ) -> Self {
        cx.note_read(None);
        Self { holder: cx.holder, on_busy: cx.on_busy, ..Self::new(engine, db, cx.now, has_capacity) }
    }

    /// The cause of the last [`Halt::Reserved`].
    pub fn take_conflict(&self) -> Option<Conflict> {
        self.conflict.take()
    }

    /// Counts a key as used, for eviction.
    pub fn note_use(&self, cx: &mut Context<'_>, key: &[u8]) {
        let place = Place { db: self.db, slot: Slot::of_key(key) };
        if let Some(mut slot) =
            self.engine.existing_slot(place).and_then(|slot| slot.lock(self.on_busy, Respect::Nobody))
        {
            slot.note_use(cx, self.hashed(key), place);
        }
    }

    fn hashed<'k>(&'k self, key: &'k [u8]) -> Hashed<'k> {
        self.engine.shared.hashed(key)
    }

    fn lock(&self, slot: Slot) -> Result<Guard<'a>, Halt> {
        let place = Place { db: self.db, slot };
        self.engine.slot(place).lock(self.on_busy, self.engine.all_but(self.holder)).ok_or_else(|| {
            self.conflict.set(Some(Conflict(Cause::Slot(place))));
            Halt::Reserved
        })
    }
}

impl Store for Documents<'_> {
    fn now(&self) -> u64 {
        self.now.0
    }

    fn is_open(&self, slot: Slot) -> bool {
        match self.open_since {
            Some(gate_changes) => self.engine.cells.is_open_since(slot, gate_changes),
            None => self.engine.is_open(slot),
        }
    }

    fn has_capacity(&self, growth: Growth) -> bool {
        (self.has_capacity)(self.db, growth)
    }

    fn read(
        &self,
        key_type: KeyType,
        key: &[u8],
        now: u64,
        visit: &mut dyn FnMut(&dyn Document),
    ) -> Result<(), Halt> {
        if let Some(entry) = self.lock(Slot::of_key(key))?.get(self.hashed(key)) {
            view(entry, key_type, Timestamp(now), visit);
        }
        Ok(())
    }

    fn scan(
        &self,
        key_type: KeyType,
        wanted: &dyn Fn(&[u8]) -> bool,
        (slot, cursor): (Slot, u64),
        now: u64,
        visit: Visit<'_>,
    ) -> Result<u64, Halt> {
        let _step = work::Step::begin("building an index");
        Ok(self.lock(slot)?.scan(cursor, |entry| {
            if wanted(entry.key()) {
                view(entry, key_type, Timestamp(now), &mut |document| visit(entry.key(), document));
            }
        }))
    }
}

/// Visits the entry if it has that type and has not expired.
fn view(entry: &Entry, key_type: KeyType, now: Timestamp, visit: &mut dyn FnMut(&dyn Document)) {
    if entry.deadline().is_some_and(|expiry| expiry <= now) {
        return;
    }
    match (key_type, entry.value().decoded(&mut None)) {
        (KeyType::Hash, Decoded::Object(object)) => {
            if let Some(hash) = Hash::of(object).filter(|hash| !hash.is_over(now)) {
                visit(&HashView { entry, hash, now });
            }
        }
        (KeyType::Json, Decoded::Module(module)) => {
            if let Some(document) = json::Document::of(module) {
                visit(&JsonView { entry, document, budget: Budget::new(), has_exceeded_work: false.into() });
            }
        }
        _ => {}
    }
}

impl HashView<'_> {
    fn is_live(&self, field: &[u8]) -> bool {
        self.hash.deadline(field).is_none_or(|expiry| expiry > self.now)
    }
}

impl Document for HashView<'_> {
    fn expiry(&self) -> u64 {
        self.entry.deadline().map_or(NEVER, |expiry| expiry.0)
    }

    fn field_expiry(&self) -> u64 {
        self.hash.next_deadline().map_or(NEVER, |expiry| expiry.0)
    }

    fn items(&self, identifier: &[u8], visit: &mut dyn FnMut(Item<'_>)) {
        if let Some(value) = self.hash.get(identifier).filter(|_| self.is_live(identifier)) {
            visit(Item::Bytes(value.bytes(&mut IntegerText::new())));
        }
    }

    fn text(&self, identifier: &[u8]) -> Option<Vec<u8>> {
        Some(self.hash.get(identifier).filter(|_| self.is_live(identifier))?.to_vec())
    }

    fn fields(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let all = self.hash.iter().map(|(field, value)| (field.to_vec(), value));
        all.filter(|(field, _)| self.is_live(field)).map(|(field, value)| (field, value.to_vec())).collect()
    }

    fn bytes(&self) -> usize {
        self.hash.memory_bytes() + 64 * self.hash.len()
    }

    fn has_exceeded_work(&self) -> bool {
        false
    }
}

/// An identifier without `$` names nothing in a JSON document.
fn path(identifier: &[u8]) -> Option<Path<'_>> {
    identifier.starts_with(b"$").then(|| Path::parse(identifier, JsonDialect::Current).ok())?
}

fn item(value: Value<'_>) -> Item<'_> {
    match value {
        Value::Null => Item::Null,
        Value::Bool(value) => Item::Bool(value),
        Value::Integer(number) => Item::Number(number as f64),
        Value::Float(number) => Item::Number(number),
        Value::String(text) => Item::String(text),
        Value::Array(_) | Value::Object(_) => Item::Other,
    }
}

fn print(value: Value<'_>) -> Vec<u8> {
    let mut text = Vec::new();
    value.print(|bytes| text.extend_from_slice(bytes));
    text
}

impl Document for JsonView<'_> {
    fn expiry(&self) -> u64 {
        self.entry.deadline().map_or(NEVER, |expiry| expiry.0)
    }

    fn field_expiry(&self) -> u64 {
        NEVER
    }

    fn items(&self, identifier: &[u8], visit: &mut dyn FnMut(Item<'_>)) {
        let Some(path) = path(identifier) else { return };
        let outcome = path.values(self.document.root(), &self.budget, |value| {
            let Value::Array(array) = value else {
                visit(item(value));
                return Ok(());
            };
            self.budget.spend(array.len(), 0)?;
            visit(Item::Array);
            for element in array.elements() {
                visit(item(element));
            }
            Ok(())
        });
        if outcome.is_err() {
            self.has_exceeded_work.set(true);
            visit(Item::Other);
        }
    }

    fn text(&self, identifier: &[u8]) -> Option<Vec<u8>> {
        let first = path(identifier)?.first(self.document.root(), &self.budget);
        match first.inspect_err(|_| self.has_exceeded_work.set(true)).ok()?? {
            Value::Null => None,
            Value::Bool(value) => Some(vec![b'0' + u8::from(value)]),
            Value::String(text) => Some(text.to_vec()),
            value @ (Value::Integer(_) | Value::Float(_) | Value::Array(_) | Value::Object(_)) => {
                Some(print(value))
            }
        }
    }

    fn fields(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        vec![(b"$".to_vec(), print(self.document.root()))]
    }

    fn bytes(&self) -> usize {
        self.document.memory_bytes()
    }

    fn has_exceeded_work(&self) -> bool {
        self.has_exceeded_work.get()
    }
}
