//! A slot of a copy, locked, and the changes of its keys.
//!
//! The deadlines that come with them are noted for who makes keys expire, although nobody does on a copy: one that
//! becomes a primary goes on with them at once.

use std::sync::Arc;

use nuthatch_proto::ids::Timestamp;

use super::events::{Events, KeyState};
use super::{Applied, Divergence};
use crate::base::notice::Classes;
use crate::engine::Engine;
use crate::engine::locked::{Guard, LockedSlots};
use crate::engine::snapshot::Snapshot;
use crate::execute::waiting::serve_all_copied;
use crate::format::rdb;
use crate::format::record::{Change, Record};
use crate::store::context::Context;
use crate::store::effect::Effect;
use crate::store::entry::Entry;
use crate::store::mark::{Holder, OnBusy};
use crate::store::slot::{Gate, Hashed, Place, SlotData};
use crate::store::stamp::Used;
use crate::store::tuning::Tuning;
use crate::value::module::ModuleKind;
use crate::value::{Collection, Hash, Kind, Limits, Object};

/// What it means that the collection an effect changes is not there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Absent {
    /// It comes into being.
    Empty,
    /// It cannot be.
    Wrong,
}

/// A slot of a copy.
pub(super) struct Target<'e, 'x, 'c> {
    engine: &'e Engine,
    cx: &'x mut Context<'c>,
    place: Place,
    slot: Guard<'e>,
    /// The keys that changed and that somebody waits for.
    awaited: Vec<Box<[u8]>>,
    events: Events,
    snapshot: Option<Arc<Snapshot>>,
}

impl<'e, 'x, 'c> Target<'e, 'x, 'c> {
    pub(super) fn lock(engine: &'e Engine, cx: &'x mut Context<'c>, place: Place) -> Self {
        let lock = || engine.slot(place).lock(OnBusy::Wait, engine.all_but(Holder::NONE));
        Self::of(engine, cx, place, engine.outwait_scripts(lock))
    }

    pub(super) fn of(engine: &'e Engine, cx: &'x mut Context<'c>, place: Place, slot: Guard<'e>) -> Self {
        Self {
            snapshot: engine.running_snapshot(),
            engine,
            cx,
            place,
            slot,
            awaited: Vec::new(),
            events: Events::default(),
        }
    }

    pub(super) fn data(&self) -> &SlotData {
        &self.slot
    }

    pub(super) fn into_guard(self) -> Guard<'e> {
        self.slot
    }

    /// Applies a change and publishes its keyspace events, unless the slot is not served.
    #[inline]
    pub(super) fn with_events(
        &mut self,
        record: &Record<'_>,
        apply: impl FnOnce(&mut Self) -> Applied,
    ) -> Applied {
        let change = &record.change;
        if let Some(snapshot) = &self.snapshot {
            snapshot.preserve_record(self.engine.shared(), self.place, &self.slot, change);
        }
        let is_heard = !self.cx.classes.is_empty() && !self.is_shut();
        let before = is_heard.then(|| self.state(change));
        apply(self)?;
        let slot = self.place.slot;
        self.engine.tell_observer(|observer| match change {
            Change::Object { key, .. } => observer.key_changed_in(self.place.db, slot, key),
            Change::Event(_) => {}
            Change::Effect(effect) if effect.key().is_none() => observer.slot_changed(slot),
            Change::Effect(effect) => {
                effect.invalidated_keys().for_each(|key| observer.key_changed_in(self.place.db, slot, key))
            }
        });
        if let Some(before) = before {
            let (states, db) = ((before, self.state(change)), self.place.db);
            self.events.publish(record, states, self.cx, db);
        }
        Ok(())
    }

    fn state(&self, change: &Change<'_>) -> Option<KeyState> {
        self.slot.get(self.hashed(change.key()?)).map(|entry| KeyState { expiry: entry.deadline() })
    }

    /// Until when collections stay compact.
    pub(super) fn limits(&self) -> Limits {
        self.engine.shared().tuned.limits()
    }

    fn hashed<'k>(&self, key: &'k [u8]) -> Hashed<'k>
    where
        'e: 'k,
    {
        self.engine.shared().hashed(key)
    }

    fn call_at(&self, key: Hashed<'_>, deadline: Option<Timestamp>) {
        if let Some(deadline) = deadline {
            self.engine.push_hint(self.cx, self.place, key.hash, deadline);
        }
    }

    pub(super) fn set(&mut self, key: &[u8], value: &[u8], deadline: Option<Timestamp>) -> Applied {
        let hashed = self.hashed(key);
        self.slot.overwrite(self.cx, hashed, self.place, value, deadline);
        self.call_at(hashed, deadline);
        self.touch(key);
        Ok(())
    }

    pub(super) fn write_at(&mut self, key: &[u8], offset: usize, bytes: &[u8]) -> Applied {
        let longest = self.longest_string();
        let fits = offset.checked_add(bytes.len()).is_some_and(|end| end <= longest);
        self.edit_string(key, |entry| {
            fits.then(|| entry.write_at(offset, bytes)).ok_or(Divergence::BadValue)
        })?;
        self.touch(key);
        Ok(())
    }

    pub(super) fn reserve(&mut self, key: &[u8], capacity: usize) -> Applied {
        let capacity = capacity.min(self.longest_string());
        self.edit_string(key, |entry| {
            entry.reserve(capacity);
            Ok(())
        })
    }

    pub(super) fn set_used(&mut self, key: &[u8], used: Used) {
        let hashed = self.hashed(key);
        self.slot.set_used(hashed, self.place, self.cx.now, used);
    }

    pub(super) fn is_shut(&self) -> bool {
        self.slot.gate() == Gate::Shut
    }

    /// A short record can make a long string, but none that is longer than any is, here or by default.
    fn longest_string(&self) -> usize {
        self.engine.shared().tuned.string_max().max(Tuning::default().string_max)
    }

    fn edit_string(&mut self, key: &[u8], change: impl FnOnce(&mut Entry) -> Applied) -> Applied {
        let hashed = self.hashed(key);
        let meter = self.slot.meter(hashed.shared, self.place);
        let entry = self.slot.stored(self.cx, hashed, self.place).ok_or(Divergence::NoKey)?;
        if entry.kind() != Some(Kind::String) {
            return Err(Divergence::OtherType);
        }
        let compression = &hashed.shared.compression;
        meter.change(entry, |entry| compression.change(self.place.db, self.cx.now, entry, change))
    }

    pub(super) fn put(&mut self, key: &[u8], object: Object, deadline: Option<Timestamp>) -> Applied {
        if object.is_empty() {
            return Err(Divergence::BadValue);
        }
        self.replace(key, Some(Entry::object(key, object, deadline)));
        Ok(())
    }

    pub(super) fn set_module(&mut self, key: &[u8], bytes: &[u8]) -> Applied {
        let module = rdb::module::decode(bytes, self.limits().hash_seed).ok_or(Divergence::BadValue)?;
        self.replace(key, Some(Entry::module(key, module, None)));
        Ok(())
    }

    pub(super) fn change_module(&mut self, key: &[u8], kind: u8, change: &[u8]) -> Applied {
        let kind = ModuleKind::numbered(kind).ok_or(Divergence::BadValue)?;
        let hashed = self.hashed(key);
        let meter = self.slot.meter(hashed.shared, self.place);
        if let Some(entry) = self.slot.stored(self.cx, hashed, self.place) {
            meter.change(entry, |entry| {
                let module = entry.module_mut().filter(|module| module.kind() == kind);
                module.ok_or(Divergence::OtherType)?.apply(change).ok_or(Divergence::BadValue)
            })?;
            self.touch(key);
        } else {
            let module = kind.create(change, self.limits().hash_seed).ok_or(Divergence::NoKey)?;
            self.replace(key, Some(Entry::module(key, module, None)));
        }
        Ok(())
    }

    pub(super) fn rename(&mut self, key: &[u8], to: &[u8]) -> Applied {
        let hashed = self.hashed(key);
        let entry = self.slot.remove(hashed, self.place);
        self.touch(key);
        self.replace(to, entry.map(|entry| entry.renamed(to)));
        Ok(())
    }

    /// The first half of a move.
    pub(super) fn take_out(&mut self, record: &Record<'_>, key: &[u8]) -> Result<Entry, Divergence> {
        let mut entry = None;
        self.with_events(record, |target| {
            let hashed = target.hashed(key);
            entry = target.slot.remove(hashed, target.place);
            target.touch(key);
            Ok(())
        })?;
        entry.ok_or(Divergence::NoKey)
    }

    /// The second half, at the other place.
    pub(super) fn take_in(&mut self, moved: &Record<'_>, to: &[u8], mut entry: Entry) -> Applied {
        let Place { db, slot } = self.place;
        if db != moved.db {
            // This database may have another dictionary.
            entry.decompress();
        }
        // Snapshots and indexes hear that the key changes in any way.
        let arrival =
            Record { db, slot, change: Change::Effect(Effect::Rename { key: to, to }), is_announced: true };
        self.with_events(&arrival, |target| {
            target.replace(to, Some(entry.renamed(to)));
            Ok(())
        })?;
        if !moved.is_announced && !self.is_shut() {
            self.cx.notify(db, Classes::NEW, "new", to);
            self.cx.notify(db, Classes::GENERIC, if db == moved.db { "rename_to" } else { "move_to" }, to);
        }
        Ok(())
    }

    /// Puts an entry at its key, or nothing, whatever is there.
    fn replace(&mut self, key: &[u8], entry: Option<Entry>) {
        let hashed = self.hashed(key);
        if let Some(old) = self.slot.remove(hashed, self.place) {
            hashed.shared.reclaim.entry(old);
        }
        if let Some(mut entry) = entry {
            let hash = entry.object_mut().and_then(Object::expiring_mut);
            let calls = [hash.and_then(|hash| hash.call(self.cx.now).or(hash.called())), entry.deadline()];
            self.slot.insert(self.cx, hashed, self.place, entry);
            calls.into_iter().for_each(|at| self.call_at(hashed, at));
        }
        self.touch(key);
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Applied {
        let hashed = self.hashed(key);
        let entry = self.slot.remove(hashed, self.place).ok_or(Divergence::NoKey)?;
        hashed.shared.discard(self.place, entry);
        self.touch(key);
        Ok(())
    }

    pub(super) fn expire(&mut self, key: &[u8]) -> Applied {
        match self.slot.get(self.hashed(key)).map(Entry::deadline) {
            None => Err(Divergence::NoKey),
            Some(None) => Err(Divergence::NoDeadline),
            Some(Some(_)) => self.remove(key),
        }
    }

    pub(super) fn set_deadline(&mut self, key: &[u8], deadline: Option<Timestamp>) -> Applied {
        let hashed = self.hashed(key);
        if !self.slot.set_deadline(hashed, self.place, deadline) {
            return Err(Divergence::NoKey);
        }
        self.call_at(hashed, deadline);
        self.touch(key);
        Ok(())
    }

    pub(super) fn flush(&mut self) -> Applied {
        if self.slot.len() == 0 {
            return Err(Divergence::NoKeys);
        }
        let shared = self.engine.shared();
        self.slot.touch_live(shared, self.cx.now);
        shared
            .reclaim
            .table_later(self.engine.preserve_table(self.place, self.slot.clear(shared, self.place)));
        Ok(())
    }

    /// Changes the collection at a key; it is removed if that leaves it empty.
    pub(super) fn change<C: Collection>(
        &mut self,
        key: &[u8],
        absent: Absent,
        change: impl FnOnce(&mut C, &Limits) -> Applied,
    ) -> Applied {
        let (hashed, limits) = (self.hashed(key), self.engine.shared().tuned.limits());
        let meter = self.slot.meter(hashed.shared, self.place);
        let Some(entry) = self.slot.stored(self.cx, hashed, self.place) else {
            if absent == Absent::Wrong {
                return Err(Divergence::NoKey);
            }
            let mut collection = C::default();
            change(&mut collection, &limits)?;
            return self.put(key, collection.into_object(), None);
        };
        let had_deadlines = C::EXPIRES && entry.has_field_deadlines();
        meter
            .change_collection(self.cx.now, entry, |collection| change(collection, &limits))
            .ok_or(Divergence::OtherType)??;
        let Some(object) = entry.object_mut() else {
            self.touch(key);
            return Ok(());
        };
        if object.is_empty() {
            self.slot
                .remove(hashed, self.place)
                .into_iter()
                .for_each(|entry| hashed.shared.reclaim.entry(entry));
        } else if had_deadlines || object.expiring().is_some() {
            let call = object.expiring_mut().and_then(|hash: &mut Hash| hash.call(self.cx.now));
            self.slot.note_field_deadlines(hashed);
            self.call_at(hashed, call);
        }
        self.touch(key);
        Ok(())
    }

    /// Tells those who watch a key that it changed, and notes it for those who wait.
    fn touch(&mut self, key: &[u8]) {
        self.slot.touch(key);
        if self.slot.is_awaited(key) && self.awaited.last().is_none_or(|last| **last != *key) {
            self.awaited.push(key.into());
        }
    }

    /// Gives those who wait for streams of the slot what has come.
    pub(super) fn serve_readers(self) {
        if !self.awaited.is_empty() {
            self.engine.serve_copied(self.cx, self.place, self.slot, &self.awaited);
        }
    }

    /// Exchanges the keys of the slot with those of the same slot in another database.
    pub(super) fn swap(self, with: usize) -> Applied {
        let Self { engine, cx, place, mut slot, .. } = self;
        let places = swap_locked(engine, cx, &mut slot, place, with)?;
        slot.select(engine.shared(), place);
        serve_all_copied(cx, &mut LockedSlots::one(engine, place.db, place.slot, slot), &places);
        Ok(())
    }
}

/// Exchanges the keys of one slot in two databases. Returns both places.
pub(super) fn swap_locked(
    engine: &Engine,
    cx: &Context<'_>,
    data: &mut SlotData,
    place: Place,
    with: usize,
) -> Result<[Place; 2], Divergence> {
    if with >= engine.databases() || with == place.db {
        return Err(Divergence::NoDatabase(with));
    }
    let places = [place, Place { db: with, ..place }];
    if !engine.swap_slot(cx.now, data, places) {
        return Err(Divergence::NoKeys);
    }
    engine.shared().compression.note_swap(place.db, with);
    engine.tell_observer(|observer| observer.slot_changed(place.slot));
    Ok(places)
}
