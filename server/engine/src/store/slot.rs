//! One hash slot: its lock, its gate, and the keys that each database has in it.
//!
//! The lock is one byte and stands in the cache line that any command on the slot must read anyway. The gate says
//! whether this node serves the slot now; it is read under the lock, so that routing may be stale and the gate not: a
//! shut gate refuses the command, and whoever shut it knows that nothing runs on the slot.
//!
//! Between two commands of a script the slot is unlocked but reserved ([`crate::execute::reservation`]). Whatever changes or copies keys
//! must respect that; [`SlotRef::force_lock`] does not.
//!
//! Lock, gate and reservation hold for all [`databases`].

mod cell;
mod databases;
mod keys;
mod locks;
mod usage;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use nuthatch_search::{Change, KeyType};
use smallvec::SmallVec;

pub(crate) use self::cell::{Guard, SlotCell, SlotRef};
use self::databases::{Extra, Label};
pub(crate) use self::keys::Keys;
pub(crate) use self::locks::Locks;
use self::usage::{is_use_recorded, renew};
use super::account::cost;
use super::attention::Attention;
use super::entry::{Entry, ValueRef};
use super::journal::Event;
use super::mark::Mark;
use super::meter::{Hooks, Meter};
use super::stamp::{Stamp, Used};
use super::table::{self, Table};
use super::trace::{Action, KeyId};
use crate::base::notice::Classes;
use crate::base::work;
use crate::store::context::Context;
use crate::store::effect::Effect;
use crate::store::shared::Shared;
use crate::store::waiter::Waiter;
use crate::value::{Kind, Object};

/// Background expiry removes at most so many fields of a hash under one lock.
const FIELDS_AT_ONCE: usize = 256;

/// Whether a slot is served here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Gate {
    /// Commands run.
    #[default]
    Open,
    /// Commands are refused and routed again.
    Shut,
}

/// A key and its hash, with the state that a change of its slot needs.
#[derive(Clone, Copy)]
pub(crate) struct Hashed<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) hash: u64,
    pub(crate) shared: &'a Shared,
}

impl Hashed<'_> {
    /// Reports an action on a sampled key, with the key's entry if the action has changed it.
    #[inline(always)]
    pub(crate) fn trace(self, now: Timestamp, db: usize, action: Action, entry: Option<&Entry>) {
        if self.shared.trace.samples(self.hash) {
            let name = if action == Action::Miss { self.bytes } else { &[] };
            self.shared.trace.push(KeyId::new(self.hash, db), now, action, entry, name);
        }
    }
}

/// What the lock protects. All methods work on the database that is [selected](Self::select).
#[derive(Default)]
pub(crate) struct SlotData {
    label: Label,
    pub(crate) mark: Mark,
    keys: Keys,
    extra: Option<Box<Extra>>,
}

impl Deref for SlotData {
    type Target = Keys;

    #[inline]
    fn deref(&self) -> &Keys {
        &self.keys
    }
}

/// Keys on their way to another database or engine, with their bytes if those were counted.
pub(crate) type Contents = (Keys, Option<i64>);

/// A slot of a database. Places are ordered as slots are locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) slot: Slot,
    pub(crate) db: usize,
}

impl Place {
    /// A number in the order of places, which compares without a branch.
    #[inline]
    pub(crate) fn rank(self) -> usize {
        self.slot.index() << 32 | self.db
    }

    /// Tells the sink of a change at this place, and notes it for those who attend to the key.
    #[inline]
    pub(crate) fn emit(self, cx: &Context<'_>, effect: Effect<'_>) {
        self.emit_change(cx, effect, true);
    }

    /// The same; `serves`: the key may have what somebody waits for.
    #[inline]
    pub(crate) fn emit_change(self, cx: &Context<'_>, effect: Effect<'_>, serves: bool) {
        if cx.touched.is_noting()
            && let Some(key) = effect.noticed_key()
        {
            cx.touched.note(self, key, serves);
        }
        cx.sink.emit(self.db, self.slot, &effect);
    }

    /// Notes a key for those who attend to it, of a command that counts as a change whatever it found.
    #[inline]
    pub(crate) fn touch(self, cx: &Context<'_>, key: &[u8]) {
        if cx.touched.is_noting() {
            cx.touched.note(self, key, false);
        }
    }

    /// Counts a key that was removed because its time had come, and tells of it.
    fn tell_expired(self, cx: &mut Context<'_>, key: &[u8]) {
        cx.stats.expired_keys += 1;
        self.emit(cx, Effect::Expire { key });
        cx.notify(self.db, Classes::EXPIRED, "expired", key);
    }
}

/// What becomes of a key's deadline when a string is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NewDeadline {
    /// It has none afterwards.
    Clear,
    /// It keeps the one it has.
    Keep,
    /// It expires then.
    At(Timestamp),
}

fn show_hidden_fields(shared: &Shared, entry: &mut Entry) {
    if let Some(hash) = entry.object_mut().and_then(Object::expiring_mut) {
        hash.show_hidden(&shared.tuned.limits());
    }
}

impl SlotData {
    #[inline]
    pub(crate) fn meter<'h>(&self, shared: &'h Shared, at: Place) -> Meter<'h> {
        Meter { shared, at, hooks: self.label.hooks() }
    }

    /// Adds its entries to the database's account, or takes them out.
    pub(crate) fn set_counted(&mut self, shared: &Shared, at: Place, is_counted: bool) {
        let known = self.meter(shared, at).take();
        self.label.set_hook(Hooks::ACCOUNT, is_counted);
        self.book(shared, at, known);
    }

    fn book(&self, shared: &Shared, at: Place, known: Option<i64>) {
        if self.label.hooks().contains(Hooks::ACCOUNT) {
            self.meter(shared, at).add(known.unwrap_or_else(|| self.iter().map(cost).sum()));
        }
    }

    /// Whether anybody attends to a key of the slot.
    #[inline]
    pub(crate) fn is_attended(&self) -> bool {
        self.attention().is_some()
    }

    /// Who attends to keys of the slot, to add to them.
    pub(crate) fn attention_mut(&mut self) -> &mut Attention {
        self.extra.get_or_insert_default().attention.get_or_insert_default()
    }

    /// Takes from those who attend to keys of the slot.
    pub(crate) fn attend_less(&mut self, less: impl FnOnce(&mut Attention)) {
        let Some(extra) = &mut self.extra else { return };
        if let Some(attention) = &mut extra.attention {
            less(attention);
            extra.attention.take_if(|attention| attention.is_empty());
        }
        self.extra.take_if(|extra| extra.is_empty());
    }

    /// Tells those who watch a key that it changed.
    #[inline]
    pub(crate) fn touch(&mut self, key: &[u8]) {
        if self.is_attended() {
            self.attend_less(|attention| attention.touch(key));
        }
    }

    /// Who attends to keys of the slot.
    #[inline]
    pub(crate) fn attention(&self) -> Option<&Attention> {
        self.extra.as_ref()?.attention.as_deref()
    }

    /// Whether anybody waits for a key.
    pub(crate) fn is_awaited(&self, key: &[u8]) -> bool {
        self.attention().is_some_and(|attention| attention.is_awaited(key))
    }

    /// Takes the first waiter out of the key's queue whom a value of that type and length satisfies.
    pub(crate) fn next_waiter(&mut self, key: &[u8], kind: Kind, len: usize) -> Option<Arc<Waiter>> {
        let mut next = None;
        self.attend_less(|attention| next = attention.next_waiter(key, kind, len));
        next
    }

    /// Tells those who watch a key that is there and alive that it changed: all keys are about to go.
    pub(crate) fn touch_live(&mut self, shared: &Shared, now: Timestamp) {
        let Some(attention) = self.extra.as_mut().and_then(|extra| extra.attention.as_mut()) else { return };
        attention.touch_where(|key| {
            let entry = self.keys.get(shared.hashed(key));
            entry.is_some_and(|entry| entry.deadline().is_none_or(|deadline| deadline > now))
        });
        self.attend_less(|_| {});
    }

    /// The entry of a key, which counts as used; one whose deadline has passed is removed first, which emits its
    /// deletion (unless it is to stay: [`Context::keep_expired`], [`Shared::is_passive`]; or is seen all the same:
    /// [`Context::sees_expired`]), and so is every field of a hash.
    #[inline]
    pub(crate) fn live(&mut self, cx: &mut Context<'_>, key: Hashed<'_>, at: Place) -> Option<&mut Entry> {
        let place = self.locate_live(cx, key, at)?;
        let entry = self.keys.table.get_mut(place)?;
        if !is_use_recorded(cx, key.shared, at.db, entry) {
            renew(cx, key.shared, at.db, entry);
        }
        Some(entry)
    }

    /// The same for somebody whose look is no use of the key.
    #[inline]
    pub(crate) fn unused(&mut self, cx: &mut Context<'_>, key: Hashed<'_>, at: Place) -> Option<&mut Entry> {
        let place = self.locate_live(cx, key, at)?;
        self.keys.table.get_mut(place)
    }

    /// Counts a key as used, and changes nothing else.
    pub(crate) fn note_use(&mut self, cx: &mut Context<'_>, key: Hashed<'_>, at: Place) {
        if let Some(entry) =
            self.keys.table.locate(key.hash, key.bytes).and_then(|place| self.keys.table.get_mut(place))
        {
            renew(cx, key.shared, at.db, entry);
        }
    }

    /// Whether a key is still stored although its time has come, and is ours to remove.
    pub(crate) fn is_overdue(&self, now: Timestamp, key: Hashed<'_>) -> bool {
        let entry = self.keys.table.locate(key.hash, key.bytes).and_then(|place| self.keys.table.get(place));
        !key.shared.is_passive() && entry.and_then(Entry::deadline).is_some_and(|deadline| deadline <= now)
    }

    /// The entry of a key as it is stored, whether or not its time or that of a field has come; it counts as used.
    pub(crate) fn stored(&mut self, cx: &mut Context<'_>, key: Hashed<'_>, at: Place) -> Option<&mut Entry> {
        let meter = self.meter(key.shared, at);
        let place = self.keys.table.locate(key.hash, key.bytes)?;
        let entry = self.keys.table.get_mut(place)?;
        if !is_use_recorded(cx, key.shared, at.db, entry) {
            renew(cx, key.shared, at.db, entry);
        }
        if entry.has_field_deadlines() {
            meter.change(entry, |entry| show_hidden_fields(key.shared, entry));
        }
        Some(entry)
    }

    /// The same for somebody who copies the key, which is no use of it.
    pub(crate) fn whole(&mut self, key: Hashed<'_>, at: Place) -> Option<&Entry> {
        let meter = self.meter(key.shared, at);
        let place = self.keys.table.locate(key.hash, key.bytes)?;
        let entry = self.keys.table.get_mut(place)?;
        if entry.has_field_deadlines() {
            meter.change(entry, |entry| show_hidden_fields(key.shared, entry));
        }
        Some(entry)
    }

    #[inline]
    fn locate_live(&mut self, cx: &mut Context<'_>, key: Hashed<'_>, at: Place) -> Option<table::Place> {
        let place = self.keys.table.locate(key.hash, key.bytes)?;
        let is_live = !self.keys.table.get(place)?.is_timed() || self.outlives(cx, key, place, at);
        is_live.then_some(place)
    }

    /// Whether an entry that has a deadline, or fields that do, is there after what is past its own was removed.
    fn outlives(&mut self, cx: &mut Context<'_>, key: Hashed<'_>, place: table::Place, at: Place) -> bool {
        let Some(entry) = self.keys.table.get(place) else { return false };
        if entry.deadline().is_some_and(|deadline| deadline <= cx.now) {
            if !cx.sees_expired {
                self.expire(cx, key, place, at);
            }
            return cx.sees_expired;
        }
        !entry.has_field_deadlines() || self.expire_fields(cx, key, place, at, usize::MAX)
    }

    #[cold]
    fn expire(&mut self, cx: &mut Context<'_>, key: Hashed<'_>, place: table::Place, at: Place) {
        if cx.keep_expired || key.shared.is_passive() {
            return;
        }
        if let Some(entry) = self.remove_at(key.shared, place, at) {
            key.shared.discard(at, entry);
        }
        self.touch(key.bytes);
        at.tell_expired(cx, key.bytes);
    }

    /// Removes up to `most` fields of a hash whose deadlines have passed, or hides them where they are to stay; whether the hash
    /// is left.
    #[cold]
    fn expire_fields(
        &mut self,
        cx: &mut Context<'_>,
        key: Hashed<'_>,
        place: table::Place,
        at: Place,
        most: usize,
    ) -> bool {
        let meter = self.meter(key.shared, at);
        let Some(entry) = self.keys.table.get_mut(place) else { return true };
        let only_hides = cx.keep_expired || key.shared.is_passive();
        // Every read of such a hash comes here, so indexes hear only of removals.
        let is_empty = meter.change_as(None, entry, |entry| {
            let hash = entry.object_mut()?.expiring_mut()?;
            if cx.sees_expired || hash.hides_live_field(cx.now) {
                hash.show_hidden(&key.shared.tuned.limits());
            }
            hash.next_deadline().filter(|&next| next <= cx.now && !cx.sees_expired)?;
            if only_hides {
                hash.hide_expired(cx.now);
            } else {
                for _ in 0..most {
                    let Some(field) = hash.pop_expired(cx.now) else { break };
                    work::visit(1);
                    cx.stats.expired_fields += 1;
                    at.emit(cx, Effect::HashExpire { key: key.bytes, field: &field });
                    cx.note_field(&field);
                }
            }
            Some(hash.is_empty())
        });
        let Some(is_empty) = is_empty else { return true };
        if only_hides {
            return !is_empty;
        }
        meter.mark(Some(KeyType::Hash), key.bytes, Change::Value);
        self.touch(key.bytes);
        cx.notify(at.db, Classes::HASH, "hexpired", key.bytes);
        if is_empty {
            self.remove_at(key.shared, place, at);
            cx.notify(at.db, Classes::GENERIC, "del", key.bytes);
        } else {
            self.note_field_deadlines(key);
        }
        !is_empty
    }

    /// Notes whether the entry of a key is a hash of which fields have deadlines, after those have changed.
    pub(crate) fn note_field_deadlines(&mut self, key: Hashed<'_>) {
        let Some(place) = self.keys.table.locate(key.hash, key.bytes) else { return };
        let Some(entry) = self.keys.table.get_mut(place) else { return };
        let before = entry.has_field_deadlines();
        entry.note_field_deadlines();
        let after = entry.has_field_deadlines();
        self.keys.count_field_deadlines(before, after);
    }

    /// Removes the expired ones of the entries whose hashes have these leading bits in their order, and expired fields of
    /// the others; when to come again, and for the key of which hash.
    pub(crate) fn expire_near(
        &mut self,
        cx: &mut Context<'_>,
        shared: &Shared,
        at: Place,
        leading: u32,
        bits: u32,
    ) -> SmallVec<[(u64, Timestamp); 1]> {
        let mut near: SmallVec<[Box<[u8]>; 1]> = SmallVec::new();
        self.keys.table.near(u64::from(leading), bits, |entry| {
            let is_due = |deadline: Timestamp| deadline <= cx.now;
            let has_call =
                || matches!(entry.value(), ValueRef::Object(object) if object.expiring().is_some());
            if entry.deadline().is_some_and(is_due) || entry.has_field_deadlines() && has_call() {
                near.push(entry.key().into());
            }
        });
        let mut calls = SmallVec::new();
        for key in near {
            let key = shared.hashed(&key);
            let Some(place) = self.keys.table.locate(key.hash, key.bytes) else { continue };
            let has_expired =
                self.keys.table.get(place).and_then(Entry::deadline).is_some_and(|time| time <= cx.now);
            let is_left = if has_expired {
                self.outlives(cx, key, place, at)
            } else {
                self.expire_fields(cx, key, place, at, FIELDS_AT_ONCE)
            };
            let hash = self
                .keys
                .table
                .get_mut(place)
                .filter(|_| is_left)
                .and_then(Entry::object_mut)
                .and_then(Object::expiring_mut);
            calls.extend(hash.and_then(|hash| hash.call(cx.now)).map(|call| (key.hash, call)));
        }
        calls
    }

    fn remove_at(&mut self, shared: &Shared, place: table::Place, at: Place) -> Option<Entry> {
        let entry = self.keys.table.remove(&shared.hash, place)?;
        self.meter(shared, at).remove(&entry);
        self.note(shared, at, self.keys.table.len() + 1, Event::Remove(&entry));
        self.keys.count_deadline(entry.deadline(), None);
        self.keys.count_field_deadlines(entry.has_field_deadlines(), false);
        if let Some(attention) = self.attention() {
            attention.recall(entry.key());
        }
        Some(entry)
    }

    /// Stores a string, whatever was there before; its deadline afterwards.
    #[inline]
    pub(crate) fn set_string(
        &mut self,
        cx: &mut Context<'_>,
        key: Hashed<'_>,
        at: Place,
        value: &[u8],
        deadline: NewDeadline,
    ) -> Option<Timestamp> {
        let request = cx.request;
        let meter = self.meter(key.shared, at);
        let Some(entry) = self.live(cx, key, at) else {
            let deadline = match deadline {
                NewDeadline::Clear | NewDeadline::Keep => None,
                NewDeadline::At(time) => Some(time),
            };
            self.insert(cx, key, at, Entry::string_in(request, key.bytes, value, deadline));
            cx.notify(at.db, Classes::NEW, "new", key.bytes);
            return deadline;
        };
        let (before, had_fields) = (entry.deadline(), entry.has_field_deadlines());
        let after = match deadline {
            NewDeadline::Clear => None,
            NewDeadline::Keep => before,
            NewDeadline::At(time) => Some(time),
        };
        let set = |entry: &mut Entry| entry.set_string_in(request, value, after);
        if let Some(old) =
            meter.change(entry, |entry| key.shared.compression.overwrite(at.db, cx.now, entry, set))
        {
            key.shared.reclaim.entry(old);
        }
        key.trace(cx.now, at.db, Action::Write, Some(entry));
        self.keys.count_deadline(before, after);
        self.keys.count_field_deadlines(had_fields, false);
        after
    }

    /// Stores a string with that deadline over whatever is there, expired or not.
    pub(crate) fn overwrite(
        &mut self,
        cx: &mut Context<'_>,
        key: Hashed<'_>,
        at: Place,
        value: &[u8],
        deadline: Option<Timestamp>,
    ) {
        let meter = self.meter(key.shared, at);
        let Some(entry) = self.stored(cx, key, at) else {
            self.insert(cx, key, at, Entry::string(key.bytes, value, deadline));
            return;
        };
        let (before, had_fields) = (entry.deadline(), entry.has_field_deadlines());
        let set = |entry: &mut Entry| entry.set_string(value, deadline);
        if let Some(old) =
            meter.change(entry, |entry| key.shared.compression.overwrite(at.db, cx.now, entry, set))
        {
            key.shared.reclaim.entry(old);
        }
        self.keys.count_deadline(before, deadline);
        self.keys.count_field_deadlines(had_fields, false);
    }

    /// Adds an entry whose key is not in the slot.
    pub(crate) fn insert(
        &mut self,
        cx: &Context<'_>,
        key: Hashed<'_>,
        at: Place,
        mut entry: Entry,
    ) -> Option<&Entry> {
        let meter = self.meter(key.shared, at);
        key.shared.compression.insert(at.db, &mut entry);
        meter.insert(&entry);
        self.note(key.shared, at, self.keys.table.len(), Event::Insert(&entry));
        if self.gate() == Gate::Open {
            key.trace(cx.now, at.db, Action::Write, Some(&entry));
        }
        entry.set_stamp(Stamp::initial(key.shared.uses(at.db), key.shared.queues(at.db), key.hash, cx.now));
        self.keys.count_deadline(None, entry.deadline());
        self.keys.count_field_deadlines(false, entry.has_field_deadlines());
        if entry.kind() == Some(Kind::Stream) {
            key.shared.had_streams.store(true, Ordering::Relaxed);
        }
        if self.keys.table.len() == 0 {
            key.shared.occupancy.note(at);
        }
        let place = self.keys.table.insert(&key.shared.hash, key.hash, entry);
        self.keys.table.get(place)
    }

    /// Says of a key how it was used elsewhere, as far as the policy asks.
    pub(crate) fn set_used(&mut self, key: Hashed<'_>, at: Place, now: Timestamp, used: Used) {
        let Some(stamp) = used.stamp(now, key.shared.uses(at.db), key.shared.queues(at.db)) else { return };
        let place = self.keys.table.locate(key.hash, key.bytes);
        if let Some(entry) = place.and_then(|place| self.keys.table.get_mut(place)) {
            entry.set_stamp(stamp);
        }
    }

    /// Says of a key, if it is there, how it was used.
    pub(crate) fn set_stamp(&mut self, shared: &Shared, key: &[u8], stamp: Stamp) {
        let place = self.keys.table.locate(shared.hash.of(key), key);
        if let Some(entry) = place.and_then(|place| self.keys.table.get_mut(place)) {
            entry.set_stamp(stamp);
        }
    }

    /// Takes the entry out, expired or not.
    pub(crate) fn remove(&mut self, key: Hashed<'_>, at: Place) -> Option<Entry> {
        let place = self.keys.table.locate(key.hash, key.bytes)?;
        self.remove_at(key.shared, place, at)
    }

    /// Takes the entry out if it is live.
    pub(crate) fn remove_live(&mut self, cx: &mut Context<'_>, key: Hashed<'_>, at: Place) -> Option<Entry> {
        let place = self.locate_live(cx, key, at)?;
        self.remove_at(key.shared, place, at)
    }

    /// Sets or clears the deadline of a key that is there; whether it is.
    pub(crate) fn set_deadline(&mut self, key: Hashed<'_>, at: Place, deadline: Option<Timestamp>) -> bool {
        let meter = self.meter(key.shared, at);
        let Some(place) = self.keys.table.locate(key.hash, key.bytes) else { return false };
        let Some(entry) = self.keys.table.get_mut(place) else { return false };
        let before = entry.deadline();
        meter.change_as(Some(Change::Expiry), entry, |entry| entry.set_deadline(deadline));
        self.keys.count_deadline(before, deadline);
        true
    }

    /// Lets `change` compress or decompress an entry.
    pub(crate) fn change_encoding(
        &mut self,
        shared: &Shared,
        at: Place,
        place: table::Place,
        change: impl FnOnce(&mut Entry),
    ) {
        let meter = self.meter(shared, at);
        if let Some(entry) = self.keys.table.get_mut(place) {
            meter.change_as(None, entry, change);
            let key = shared.hashed(entry.key());
            key.trace(Timestamp(0), at.db, Action::Resize, Some(entry));
        }
    }

    /// See [`Table::relocate`].
    pub(crate) fn relocate(&mut self, hash: u64, key: &[u8], address: usize) -> bool {
        self.keys.table.relocate(hash, key, address)
    }

    /// See [`Table::part`].
    pub(crate) fn part(&mut self, at: &mut table::Position) -> Option<table::Part<'_>> {
        self.keys.table.part(at)
    }

    /// Replaces the keys, and returns the former ones.
    pub(crate) fn exchange(&mut self, shared: &Shared, at: Place, (keys, bytes): Contents) -> Contents {
        let former_bytes = self.meter(shared, at).take();
        shared.trace.note_bulk_change();
        self.note(shared, at, self.len(), Event::Clear);
        let former = std::mem::replace(&mut self.keys, keys);
        self.book(shared, at, bytes);
        self.meter(shared, at).mark_slot();
        if self.len() > 0 {
            shared.occupancy.note(at);
        }
        (former, former_bytes)
    }

    /// Removes everything.
    pub(crate) fn clear(&mut self, shared: &Shared, at: Place) -> Table {
        self.meter(shared, at).take();
        if self.len() > 0 {
            self.meter(shared, at).mark_slot();
            self.note(shared, at, self.keys.table.len(), Event::Clear);
        }
        if self.gate() == Gate::Open && self.len() > 0 {
            shared.compression.note_cleared_slot(at.db);
        }
        if let Some(attention) = self.attention() {
            attention.awaited().for_each(|key| attention.recall(key));
        }
        std::mem::take(&mut self.keys).table
    }
}
