//! The slots a command works on, locked for it beforehand.
//!
//! A handler reads and changes keys only through this loan and so never locks. Nearly every command holds exactly one
//! slot, which costs one lock and no search; the others hold several, locked in ascending order.
//!
//! What every command shares happens here, once: a key whose deadline has passed is gone before anybody sees it, a
//! collection that became empty is removed, and counts of hits and misses are kept.

mod module;
mod string;

pub(crate) use string::StringMut;

use std::cell::RefCell;
use std::ops::Range;

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use smallvec::SmallVec;

use crate::base::error::CommandError;
use crate::base::notice::Classes;
use crate::engine::{Engine, Refused};
use crate::format::rdb::Value;
use crate::store::account::Event;
use crate::store::attention::Attention;
use crate::store::context::Context;
use crate::store::effect::Effect;
use crate::store::entry::{Decoded, Entry, ValueRef};
use crate::store::mark::Mark;
use crate::store::meter::Meter;
use crate::store::shared::Shared;
use crate::store::slot::{Gate, Hashed, Keys, Locks, Place, SlotData};
pub(crate) use crate::store::slot::{Guard, NewDeadline};
use crate::store::stamp::Used;
use crate::store::trace::{Action, KeyId};
use crate::store::tuning::Tuned;
use crate::value::{Collection, Hash, Limits, Object, is_hash};

/// Locked slots, and the database the command runs in.
pub(crate) struct LockedSlots<'a> {
    engine: &'a Engine,
    shared: &'a Shared,
    db: usize,
    held: Held<'a>,
    /// The compressed hash that was read last.
    decoded: Option<Object>,
}

enum Held<'a> {
    One(Slot, Guard<'a>),
    Many(Locks<'a>),
}

impl Held<'_> {
    /// The slot of a key in some database, which must be among those locked.
    #[inline(always)]
    fn at(&mut self, shared: &Shared, db: usize, key: &[u8]) -> (Place, &mut SlotData) {
        match self {
            Self::One(slot, guard) => {
                debug_assert_eq!(Slot::of_key(key), *slot, "the slot of a command's key is locked");
                (Place { db, slot: *slot }, guard)
            }
            Self::Many(locks) => {
                let place = Place { db, slot: Slot::of_key(key) };
                let slot = locks.select(shared, place);
                (place, slot.expect("the slots of a command's keys are locked before it runs"))
            }
        }
    }
}

/// What an entry that is put in the place of another counts as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Replacing<'k> {
    /// A new key: the old one was deleted first.
    Key,
    /// A new value of the old key.
    Value,
    /// A new key with the value that this one of the same slot had, which is all that is told.
    Renamed(&'k [u8]),
    /// A new key whose arrival was told at the place that it came from.
    Moved,
    /// A new string that has only zeros outside these ranges, which are all that is told. The first ends where the string does.
    Sparse(&'k [Range<usize>]),
}

/// Whether a lookup counts as a hit or a miss.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lookup {
    Counted,
    Uncounted,
}

/// A value of more bytes is not told again when it is renamed, and not with its zeros when it is new.
const RETOLD_MAX: usize = 1024;

/// `action` is [`Action::Hit`] or [`Action::Peek`].
#[inline(always)]
fn count_hit(cx: &mut Context<'_>, meter: Meter<'_>, key: Hashed<'_>, action: Action) {
    cx.stats.keyspace_hits += 1;
    meter.count(Event::Hit);
    key.trace(cx.now, meter.db(), action, None);
    draw_read(cx, key, Action::RandomHit, cx.stats.keyspace_hits);
}

#[inline]
fn count_miss(cx: &mut Context<'_>, meter: Meter<'_>, key: Hashed<'_>) {
    cx.stats.keyspace_misses += 1;
    meter.count(Event::Miss);
    key.trace(cx.now, meter.db(), Action::Miss, None);
    draw_read(cx, key, Action::RandomMiss, cx.stats.keyspace_misses);
}

/// Reports some of all reads. Unlike the sample of keys, they show the share of a hot key.
#[inline(always)]
fn draw_read(cx: &Context<'_>, key: Hashed<'_>, action: Action, count: u64) {
    let trace = &key.shared.trace;
    if trace.draws(key.hash, count.wrapping_add(cx.now.0)) {
        trace.push(KeyId::new(key.hash, 0), cx.now, action, None, key.bytes);
    }
}

#[inline]
fn tell_miss(cx: &mut Context<'_>, meter: Meter<'_>, key: Hashed<'_>) {
    count_miss(cx, meter, key);
    cx.notify(meter.db(), Classes::KEY_MISS, "keymiss", key.bytes);
}

/// Tells the sink of the changes a handler makes to one collection.
pub(crate) struct Emitter<'a, 'c> {
    cx: &'a Context<'c>,
    place: Place,
    key: &'a [u8],
    limits: &'a Limits,
    held: Option<&'a HeldNotices>,
    shared: &'a Shared,
}

/// Notices of a handler that may be creating its key: they come after the notice that the key is new.
type HeldNotices = RefCell<SmallVec<[(Classes, &'static str); 2]>>;

impl Emitter<'_, '_> {
    /// Until when collections stay compact.
    #[inline]
    pub(crate) fn limits(&self) -> &Limits {
        self.limits
    }

    /// The collection's key.
    pub(crate) fn key(&self) -> &[u8] {
        self.key
    }

    /// Tells of one change.
    #[inline]
    pub(crate) fn emit(&self, effect: Effect<'_>) {
        self.place.emit(self.cx, effect);
    }

    /// Takes all elements away at once, which is told as the end of the key; a large collection is freed later.
    pub(crate) fn take_all<C: Collection>(&self, collection: &mut C) {
        let all = std::mem::take(collection).into_object();
        self.shared.reclaim.entry(Entry::object(b"", all, None));
        self.emit(Effect::Delete { key: self.key });
    }

    /// Has the command count as a change for those who watch the key, although it may have found nothing to change.
    pub(crate) fn touch(&self) {
        self.place.touch(self.cx, self.key);
    }

    /// See [`Context::note_field`].
    #[inline]
    pub(crate) fn note_field(&self, field: &[u8]) {
        self.cx.note_field(field);
    }

    /// Tells of an event on the collection's key.
    #[inline]
    pub(crate) fn notify(&self, class: Classes, event: &'static str) {
        match self.held {
            None => self.cx.notify(self.place.db, class, event, self.key),
            Some(held) => held.borrow_mut().push((class, event)),
        }
    }
}

/// The collection that a value must be, if there is one. Not for hashes, which may be compressed.
#[inline]
pub(crate) fn typed<C: Collection>(value: Option<ValueRef<'_>>) -> Result<Option<&C>, CommandError> {
    match value {
        None => Ok(None),
        Some(ValueRef::String(_) | ValueRef::Module(_) | ValueRef::CompressedHash(_)) => {
            Err(CommandError::WrongType)
        }
        Some(ValueRef::Object(object)) => C::of(object).map(Some).ok_or(CommandError::WrongType),
    }
}

impl<'a> LockedSlots<'a> {
    /// The one slot of a command.
    #[inline]
    pub(crate) fn one(engine: &'a Engine, db: usize, slot: Slot, guard: Guard<'a>) -> Self {
        Self { engine, shared: engine.shared(), db, held: Held::One(slot, guard), decoded: None }
    }

    /// The slots of a command with several.
    pub(crate) fn many(engine: &'a Engine, db: usize, locks: Locks<'a>) -> Self {
        Self { engine, shared: engine.shared(), db, held: Held::Many(locks), decoded: None }
    }

    /// From now on commands run in that database.
    pub(crate) fn select(&mut self, db: usize) {
        self.db = db;
        if let Held::One(slot, guard) = &mut self.held {
            guard.select(self.shared, Place { db, slot: *slot });
        }
    }

    /// Whether anybody attends to keys of the slots.
    #[inline]
    pub(crate) fn is_attended(&self) -> bool {
        match &self.held {
            Held::One(_, guard) => guard.is_attended(),
            Held::Many(locks) => locks.each().any(|(place, slot)| slot.attention_of(place.db).is_some()),
        }
    }

    /// Whether somebody follows the engine.
    pub(crate) fn is_followed(&self) -> bool {
        self.engine.is_followed()
    }

    fn several(&self) -> impl Iterator<Item = (Place, &SlotData)> {
        let locks = if let Held::Many(locks) = &self.held { Some(locks) } else { None };
        locks.into_iter().flat_map(Locks::each)
    }

    /// The databases of the locked places, each once.
    pub(crate) fn locked_databases(&self) -> SmallVec<[usize; 2]> {
        let mut databases = SmallVec::<[usize; 2]>::from_elem(self.db, 1);
        for (place, _) in self.several() {
            if let Err(index) = databases.binary_search(&place.db) {
                databases.insert(index, place.db);
            }
        }
        databases
    }

    /// The mark of each locked slot, with one of its places.
    pub(crate) fn each_mark(&mut self, mut visit: impl FnMut(Place, &mut Mark)) {
        match &mut self.held {
            Held::One(slot, guard) => visit(Place { db: self.db, slot: *slot }, &mut guard.mark),
            Held::Many(locks) => locks.slots_mut().for_each(|(place, slot)| visit(place, &mut slot.mark)),
        }
    }

    /// Reports all of them as read: see [`crate::store::effect::EffectSink::note_read`].
    #[inline]
    pub(crate) fn note_reads(&self, cx: &Context<'_>) {
        if !cx.reports_reads {
            return;
        }
        match &self.held {
            Held::One(slot, _) => cx.sink.note_read(Some(*slot)),
            Held::Many(locks) => locks.each().for_each(|(place, _)| cx.sink.note_read(Some(place.slot))),
        }
    }

    /// The slots that must be locked with these for those who wait in them. One alone is held only where nobody attends to it.
    pub(crate) fn destinations(&self) -> impl Iterator<Item = Place> {
        self.several()
            .filter_map(|(place, slot)| slot.attention_of(place.db))
            .flat_map(Attention::destinations)
    }

    /// Whether a slot's gate is shut, or the slot is not among those locked.
    pub(crate) fn is_shut(&self, place: Place) -> bool {
        self.unselected(place).is_none_or(|slot| slot.gate() == Gate::Shut)
    }

    /// Fails if the gate of one of these places is shut.
    #[inline]
    pub(crate) fn check_gates<'p>(&self, places: impl IntoIterator<Item = &'p Place>) -> Result<(), Refused> {
        let shut = places.into_iter().find(|&&place| self.is_shut(place));
        shut.map_or(Ok(()), |shut| Err(Refused { slot: shut.slot }))
    }

    /// The engine that the slots are of.
    pub(crate) fn engine(&self) -> &'a Engine {
        self.engine
    }

    /// A slot, if it is among those locked. Another database may be selected in it.
    #[inline]
    fn unselected(&self, place: Place) -> Option<&SlotData> {
        match &self.held {
            Held::One(slot, guard) => (place == Place { db: self.db, slot: *slot }).then_some(&**guard),
            Held::Many(locks) => locks.slot(place),
        }
    }

    /// Lets a snapshot see a key before a look that is no command's removes it as expired.
    pub(crate) fn preserve_expired(&mut self, now: Timestamp, db: usize, key: &[u8]) {
        let engine = self.engine;
        let place = Place { db, slot: Slot::of_key(key) };
        if let Some(slot) = self.slot(place) {
            engine.preserve_expired(place, slot, now, key);
        }
    }

    /// A slot, if it is among those locked.
    pub(crate) fn slot(&mut self, place: Place) -> Option<&mut SlotData> {
        match &mut self.held {
            Held::One(slot, guard) => (place == Place { db: self.db, slot: *slot }).then_some(&mut **guard),
            Held::Many(locks) => locks.select(self.shared, place),
        }
    }

    /// The database the command runs in.
    pub(crate) fn db(&self) -> usize {
        self.db
    }

    /// Tells of an event on a key of the command's database.
    #[inline]
    pub(crate) fn notify(&self, cx: &Context<'_>, class: Classes, event: &'static str, key: &[u8]) {
        cx.notify(self.db, class, event, key);
    }

    /// Until when collections stay compact.
    pub(crate) fn limits(&self) -> Limits {
        self.shared.tuned.limits()
    }

    /// Whether the slots are a part of a cluster's.
    pub(crate) fn in_cluster(&self) -> bool {
        self.engine.in_cluster()
    }

    /// Whether the slots are a copy, which a command that only reads may not even note something in.
    pub(crate) fn is_passive(&self) -> bool {
        self.shared.is_passive()
    }

    /// How many databases there are.
    pub(crate) fn databases(&self) -> usize {
        self.engine.usable_databases()
    }

    #[inline(always)]
    fn at(&mut self, db: usize, key: &[u8]) -> (Place, &mut SlotData) {
        self.held.at(self.shared, db, key)
    }

    #[inline]
    fn hashed<'k>(&self, key: &'k [u8]) -> Hashed<'k>
    where
        'a: 'k,
    {
        self.shared.hashed(key)
    }

    /// Whether a key is still stored although its time has come, and is ours to remove.
    pub(crate) fn is_overdue(&mut self, now: Timestamp, db: usize, key: &[u8]) -> bool {
        let hashed = self.hashed(key);
        self.at(db, key).1.is_overdue(now, hashed)
    }

    /// The live entry at a key, for changes and for commands that count no hit.
    #[inline]
    pub(crate) fn entry_in(&mut self, cx: &mut Context<'_>, db: usize, key: &[u8]) -> Option<&mut Entry> {
        let hashed = self.hashed(key);
        let (at, slot) = self.at(db, key);
        slot.live(cx, hashed, at)
    }

    /// The same in the command's own database.
    #[inline]
    pub(crate) fn entry(&mut self, cx: &mut Context<'_>, key: &[u8]) -> Option<&mut Entry> {
        self.entry_in(cx, self.db, key)
    }

    /// The live entry at a key, for a read: counts a hit or a miss.
    #[inline]
    pub(crate) fn read_entry(&mut self, cx: &mut Context<'_>, key: &[u8]) -> Option<&Entry> {
        let hashed = self.hashed(key);
        let (at, slot) = self.at(self.db, key);
        let meter = slot.meter(hashed.shared, at);
        let Some(entry) = slot.live(cx, hashed, at) else {
            tell_miss(cx, meter, hashed);
            return None;
        };
        count_hit(cx, meter, hashed, Action::Hit);
        Some(entry)
    }

    /// The live entry at a key, for a command that looks at it without using it: counts a hit or a miss.
    pub(crate) fn unused_entry(&mut self, cx: &mut Context<'_>, key: &[u8]) -> Option<&Entry> {
        let hashed = self.hashed(key);
        let (at, slot) = self.at(self.db, key);
        let meter = slot.meter(hashed.shared, at);
        let entry = slot.unused(cx, hashed, at).map(|entry| &*entry);
        match entry {
            Some(_) => count_hit(cx, meter, hashed, Action::Peek),
            None => tell_miss(cx, meter, hashed),
        }
        entry
    }

    /// The live entry at a key, for somebody who asks about it: no use, and neither a hit nor a miss.
    pub(crate) fn entry_asked_about(&mut self, cx: &mut Context<'_>, key: &[u8]) -> Option<&Entry> {
        let hashed = self.hashed(key);
        let (at, slot) = self.at(self.db, key);
        slot.unused(cx, hashed, at).map(|entry| &*entry)
    }

    /// The same, but counts a hit or a miss. A miss causes no notification.
    pub(crate) fn inspected_entry(&mut self, cx: &mut Context<'_>, key: &[u8]) -> Option<&Entry> {
        let hashed = self.hashed(key);
        let (at, slot) = self.at(self.db, key);
        let meter = slot.meter(hashed.shared, at);
        let entry = slot.unused(cx, hashed, at).map(|entry| &*entry);
        match entry {
            Some(_) => count_hit(cx, meter, hashed, Action::Peek),
            None => count_miss(cx, meter, hashed),
        }
        entry
    }

    /// What is tuned in the engine.
    #[inline]
    pub(crate) fn tuned(&self) -> &'a Tuned {
        &self.shared.tuned
    }

    /// The collection at a key, for a read.
    #[inline]
    pub(crate) fn read<C: Collection>(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
    ) -> Result<Option<&C>, CommandError> {
        if is_hash::<C>() {
            return self.hash_at(cx, key, Lookup::Counted);
        }
        typed(self.read_entry(cx, key).map(Entry::value))
    }

    /// The collection at a key, for commands that count no hit.
    pub(crate) fn look<C: Collection>(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
    ) -> Result<Option<&C>, CommandError> {
        if is_hash::<C>() {
            return self.hash_at(cx, key, Lookup::Uncounted);
        }
        typed(self.entry(cx, key).map(|entry| entry.value()))
    }

    /// The same for a hash, which is decoded if it is compressed and not hot.
    #[inline]
    fn hash_at<C: Collection>(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
        lookup: Lookup,
    ) -> Result<Option<&C>, CommandError> {
        let hashed = self.hashed(key);
        let (at, slot) = self.held.at(self.shared, self.db, key);
        let meter = slot.meter(hashed.shared, at);
        let Some(entry) = slot.live(cx, hashed, at) else {
            if lookup == Lookup::Counted {
                tell_miss(cx, meter, hashed);
            }
            return Ok(None);
        };
        if lookup == Lookup::Counted {
            count_hit(cx, meter, hashed, Action::Hit);
            if entry.encoding().is_some() {
                meter.change_as(None, entry, |entry| hashed.shared.compression.read(at.db, cx.now, entry));
            }
        }
        match Entry::value(entry).decoded(&mut self.decoded) {
            Decoded::Object(object) => C::of(object).map(Some).ok_or(CommandError::WrongType),
            Decoded::String(_) | Decoded::Module(_) => Err(CommandError::WrongType),
        }
    }

    /// The values at several keys at once, for a read, each as `view` sees it: [`typed`] where one type will do.
    pub(crate) fn read_many<'s, 'k, V>(
        &'s mut self,
        cx: &mut Context<'_>,
        keys: impl Iterator<Item = &'k [u8]> + Clone,
        view: impl Fn(Option<ValueRef<'s>>) -> Result<V, CommandError>,
    ) -> Result<SmallVec<[V; 8]>, CommandError> {
        // First what changes the slots: keys whose time has come go. Time stands still until the values are seen.
        for key in keys.clone() {
            self.read_entry(cx, key);
        }
        let slots = &*self;
        keys.map(|key| view(slots.seen(key).map(Entry::value))).collect()
    }

    /// The entry at a key that was looked up already and found live.
    fn seen(&self, key: &[u8]) -> Option<&Entry> {
        let keys: &Keys = match &self.held {
            Held::One(_, guard) => guard,
            Held::Many(locks) => {
                locks.slot(Place { db: self.db, slot: Slot::of_key(key) })?.keys_of(self.db)?
            }
        };
        keys.get(self.hashed(key))
    }

    /// Puts a collection at a key, over whatever is there and without a deadline, and tells of that event; an empty one
    /// removes the key instead.
    pub(crate) fn store<C: Collection>(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
        collection: C,
        class: Classes,
        event: &'static str,
    ) {
        let object = collection.into_object();
        if !object.is_empty() {
            self.put(cx, self.db, key, Entry::object(key, object, None), Replacing::Value);
            self.notify(cx, class, event, key);
        } else if self.delete(cx, key) {
            self.notify(cx, Classes::GENERIC, "del", key);
        }
    }

    /// Changes the collection at a key, if there is one; it is removed if `change` leaves it empty.
    pub(crate) fn modify<C: Collection, R>(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
        change: impl FnOnce(&mut C, &Emitter<'_, '_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        let (hashed, limits) = (self.hashed(key), self.shared.tuned.limits());
        let engine = self.engine;
        let (place, slot) = self.at(self.db, key);
        let meter = slot.meter(hashed.shared, place);
        let Some(entry) = slot.live(cx, hashed, place) else { return Ok(None) };
        let had_deadlines = C::EXPIRES && entry.has_field_deadlines();
        let emitter = Emitter { cx, place, key, limits: &limits, held: None, shared: hashed.shared };
        let result = meter.change_collection(cx.now, entry, |collection| change(collection, &emitter));
        let result = result.ok_or(CommandError::WrongType)?;
        hashed.trace(cx.now, place.db, Action::Write, Some(entry));
        let Some(object) = entry.object_mut() else { return Ok(Some(result)) };
        if object.is_empty() {
            slot.remove(hashed, place);
            hashed.trace(cx.now, place.db, Action::Delete, None);
            cx.notify(place.db, Classes::GENERIC, "del", key);
        } else if C::EXPIRES && (had_deadlines || object.expiring().is_some()) {
            let call = object.expiring_mut().and_then(|hash| hash.call(cx.now));
            slot.note_field_deadlines(hashed);
            call.into_iter().for_each(|at| engine.push_hint(cx, place, hashed.hash, at));
        }
        Ok(Some(result))
    }

    /// Changes the collection at a key, or an empty one that is put there unless `change` leaves it empty.
    pub(crate) fn modify_or_create<C: Collection, R>(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
        change: impl FnOnce(&mut C, &Emitter<'_, '_>) -> R,
    ) -> Result<R, CommandError> {
        let (hashed, limits) = (self.hashed(key), self.shared.tuned.limits());
        let (place, slot) = self.at(self.db, key);
        let meter = slot.meter(hashed.shared, place);
        let Some(entry) = slot.live(cx, hashed, place) else {
            let mut collection = C::default();
            let held = cx.wants(Classes::NEW).then(HeldNotices::default);
            let emitter =
                Emitter { cx, place, key, limits: &limits, held: held.as_ref(), shared: hashed.shared };
            let result = change(&mut collection, &emitter);
            let object = collection.into_object();
            if !object.is_empty() {
                slot.insert(cx, hashed, place, Entry::object(key, object, None));
                cx.notify(place.db, Classes::NEW, "new", key);
            }
            for (class, event) in held.into_iter().flat_map(RefCell::into_inner) {
                cx.notify(place.db, class, event, key);
            }
            return Ok(result);
        };
        let had_deadlines = C::EXPIRES && entry.has_field_deadlines();
        let emitter = Emitter { cx, place, key, limits: &limits, held: None, shared: hashed.shared };
        let result = meter.change_collection(cx.now, entry, |collection| change(collection, &emitter));
        let result = result.ok_or(CommandError::WrongType)?;
        hashed.trace(cx.now, place.db, Action::Write, Some(entry));
        let Some(object) = entry.object_mut() else { return Ok(result) };
        if object.is_empty() {
            slot.remove(hashed, place);
            hashed.trace(cx.now, place.db, Action::Delete, None);
            cx.notify(place.db, Classes::GENERIC, "del", key);
        } else if had_deadlines {
            // They may have gone; none has come.
            slot.note_field_deadlines(hashed);
        }
        Ok(result)
    }

    /// Stores a string, whatever was there before.
    #[inline]
    pub(crate) fn set_string(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
        value: &[u8],
        deadline: NewDeadline,
    ) {
        let hashed = self.hashed(key);
        let (place, slot) = self.at(self.db, key);
        let (new, deadline) = (deadline, slot.set_string(cx, hashed, place, value, deadline));
        if let NewDeadline::At(deadline) = new {
            self.engine.push_hint(cx, place, hashed.hash, deadline);
        }
        place.emit(cx, Effect::Set { key, value, deadline });
    }

    /// Removes a key; whether it was there.
    pub(crate) fn delete(&mut self, cx: &mut Context<'_>, key: &[u8]) -> bool {
        self.remove(cx, key, Action::Delete)
    }

    /// Removes a key to free memory. Returns whether it was there.
    pub(crate) fn evict(&mut self, cx: &mut Context<'_>, key: &[u8]) -> bool {
        self.remove(cx, key, Action::Evict)
    }

    fn remove(&mut self, cx: &mut Context<'_>, key: &[u8], action: Action) -> bool {
        let hashed = self.hashed(key);
        let (place, slot) = self.at(self.db, key);
        hashed.trace(cx.now, place.db, action, None);
        let Some(entry) = slot.remove_live(cx, hashed, place) else { return false };
        hashed.shared.discard(place, entry);
        place.emit(cx, Effect::Delete { key });
        true
    }

    /// Sets or clears the deadline of a key that is there; whether it is.
    pub(crate) fn set_deadline(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
        deadline: Option<Timestamp>,
    ) -> bool {
        let hashed = self.hashed(key);
        let (place, slot) = self.at(self.db, key);
        let set = slot.set_deadline(hashed, place, deadline);
        if set {
            if hashed.shared.trace.samples(hashed.hash) {
                hashed.trace(cx.now, place.db, Action::Expire, slot.get(hashed));
            }
            place.emit(cx, Effect::Deadline { key, deadline });
            if let Some(deadline) = deadline {
                self.engine.push_hint(cx, place, hashed.hash, deadline);
            }
        }
        set
    }

    /// Moves a key's value and deadline to another name or database, over whatever is there; it must be another place.
    pub(crate) fn move_key(&mut self, cx: &mut Context<'_>, from: &[u8], db: usize, to: &[u8]) {
        let hashed = self.hashed(from);
        let (place, slot) = self.at(self.db, from);
        if let Some(mut entry) = slot.remove(hashed, place) {
            hashed.trace(cx.now, place.db, Action::Delete, None);
            if db != place.db {
                // The other database may have another dictionary.
                entry.decompress();
            }
            let is_large = entry.plain_bytes() > RETOLD_MAX;
            if is_large && place == (Place { db, slot: Slot::of_key(to) }) {
                return self.put(cx, db, to, entry.renamed(to), Replacing::Renamed(from));
            }
            if is_large && cx.sink.takes_moves() {
                place.emit(cx, Effect::Move { key: from, db, to });
                return self.put(cx, db, to, entry.renamed(to), Replacing::Moved);
            }
            place.emit(cx, Effect::Delete { key: from });
            self.put(cx, db, to, entry.renamed(to), Replacing::Key);
        }
    }

    /// Copies a key's value and deadline to another name or database, over whatever is there.
    pub(crate) fn copy_key(&mut self, cx: &mut Context<'_>, from: &[u8], db: usize, to: &[u8]) {
        if let Some(copy) = self.entry(cx, from).map(|entry| entry.copied(to)) {
            self.put(cx, db, to, copy, Replacing::Key);
        }
    }

    /// Stores a value from outside, over whatever is there.
    pub(crate) fn restore(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
        value: Value,
        deadline: Option<Timestamp>,
        used: Used,
    ) {
        let entry = match value {
            Value::String(value) => Entry::owned_string(key, value, deadline),
            Value::Module(module) => Entry::module(key, module, deadline),
            Value::Object(mut object) => {
                object.shift_times(-cx.wall_offset, &self.limits());
                object.expiring_mut().and_then(|hash| hash.call(cx.now));
                Entry::object(key, object, deadline)
            }
        };
        self.put(cx, self.db, key, entry, Replacing::Key);
        let hashed = self.hashed(key);
        let (place, slot) = self.at(self.db, key);
        slot.set_used(hashed, place, cx.now, used);
    }

    fn put(&mut self, cx: &mut Context<'_>, db: usize, key: &[u8], entry: Entry, replacing: Replacing<'_>) {
        let hashed = self.hashed(key);
        let (place, slot) = self.at(db, key);
        let replaced = slot.remove(hashed, place);
        let is_new = replacing != Replacing::Value || replaced.is_none();
        replaced.into_iter().for_each(|old| hashed.shared.reclaim.entry(old));
        let Some(entry) = slot.insert(cx, hashed, place, entry) else { return };
        if is_new {
            cx.notify(db, Classes::NEW, "new", key);
        }
        let deadline = entry.deadline();
        let call = if let ValueRef::Object(object) = entry.value() {
            object.expiring().and_then(Hash::called)
        } else {
            None
        };
        // As in Redis, a new value of an old key serves nobody: who waits for the key has passed it over.
        let emit = |effect| place.emit_change(cx, effect, is_new);
        match replacing {
            Replacing::Key | Replacing::Value => match entry.value() {
                ValueRef::String(value) => {
                    place.emit_change(cx, Effect::Set { key, value: &value.bytes(), deadline }, is_new)
                }
                ValueRef::Object(object) => emit(Effect::SetObject { key, object, deadline }),
                ValueRef::CompressedHash(hash) => {
                    place.emit_change(cx, Effect::SetObject { key, object: &hash.decode(), deadline }, is_new)
                }
                ValueRef::Module(value) => module::emit_whole(cx, place, key, value, deadline),
            },
            Replacing::Renamed(_) | Replacing::Moved => {
                if let Replacing::Renamed(from) = replacing {
                    place.emit(cx, Effect::Rename { key: from, to: key });
                }
                if cx.touched.is_noting() {
                    cx.touched.note(place, key, true);
                }
            }
            Replacing::Sparse(ranges) => {
                emit(Effect::Set { key, value: b"", deadline });
                if let ValueRef::String(value) = entry.value() {
                    let value = value.bytes();
                    for range in ranges {
                        place.emit(
                            cx,
                            Effect::SetRange { key, offset: range.start, bytes: &value[range.clone()] },
                        );
                    }
                }
            }
        }
        deadline.into_iter().chain(call).for_each(|at| self.engine.push_hint(cx, place, hashed.hash, at));
    }
}
