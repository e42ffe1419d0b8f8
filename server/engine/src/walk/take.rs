//! Taking the next piece of a slot, under its lock.
//!
//! Nothing here is as long as what a slot holds: a piece ends when it has its bytes or has looked at [`STEPS`] buckets.

use nuthatch_proto::ids::Timestamp;

use super::large::{Large, Sent};
use super::{LONG, Point, Walk, tell};
use crate::effect::record;
use crate::effect::{Effect, End};
use crate::engine::Engine;
use crate::store::entry::{Entry, ValueRef};
use crate::store::locked::Guard;
use crate::store::slot::{Hashed, Place};
use crate::store::table::Table;
use crate::value::stream::{Position, Stream};
use crate::value::{Hash, IntegerText, Item, Kind, List, Object, ScanOrder};

/// How many buckets a piece looks at, of which most may be empty.
const STEPS: usize = 1024;

impl Engine {
    /// Appends the next piece of a walk to `out`; how many bytes it has, none while a slow command has the slot, or `out`
    /// [lacks](Walk::lacks) room. In a turn, as any command.
    ///
    /// Under the slot's lock `at` is asked where the log ends, and `pass` has the walk [pass on](Walk::pass) the log up to there; what
    /// that fails with is the error. Neither may call the engine.
    pub fn walk_on<T, E>(
        &self,
        walk: &mut Walk,
        out: &mut Vec<u8>,
        at: impl Fn() -> T,
        pass: impl FnOnce(&mut Walk, T, &mut Vec<u8>) -> Result<(), E>,
    ) -> Result<u64, E> {
        walk.lacks = 0;
        let Some(&slot) = walk.slots.get(walk.done) else { return Ok(0) };
        let Some((mut slots, at)) = self.try_lock_everywhere(slot, at) else { return Ok(0) };
        pass(walk, at, out)?;
        if walk.slots.get(walk.done) != Some(&slot) {
            return Ok(0);
        }
        let before = out.len();
        match walk.current.large.pop() {
            None => self.next_keys(walk, &slots, out),
            Some(mut large) => {
                let guard = slots.iter_mut().find(|(place, _)| place.db == large.db);
                let sent =
                    guard.and_then(|(place, guard)| self.more_of(walk, &mut large, *place, guard, out));
                walk.current.large.push(Large { sent: sent.unwrap_or(Sent::All), ..large });
            }
        }
        walk.settle();
        let bytes = (out.len() - before) as u64;
        walk.bytes += bytes;
        Ok(bytes)
    }

    /// The keys from the walk's point on.
    fn next_keys(&self, walk: &mut Walk, slots: &[(Place, Guard<'_>)], out: &mut Vec<u8>) {
        let (from, enough, mut steps) = (walk.current.point, out.len() + walk.piece, 0);
        for (place, slot) in slots.iter().filter(|(place, _)| place.db >= from.db) {
            let begin = if place.db == from.db { from.at } else { 0 };
            let mut cursor = begin;
            loop {
                if out.len() >= enough || !walk.current.large.is_empty() || steps == STEPS {
                    walk.current.point = Point { db: place.db, at: cursor };
                    return;
                }
                steps += 1;
                cursor = slot.scan(cursor, |entry| {
                    let key = entry.key();
                    // A table that was laid out anew may show again what was sent.
                    if Table::point(self.hash().of(key)) < begin || walk.current.is_early(place.db, key) {
                        return;
                    }
                    walk.current.known.get_or_insert_with(|| Box::from(key));
                    if is_large(entry, walk.piece) || !whole(out, *place, entry) {
                        walk.current.large.push(Large::new(place.db, key.into()));
                    } else {
                        walk.keys += 1;
                    }
                });
                if cursor == 0 {
                    break;
                }
            }
        }
        walk.current.point = Point { db: walk.databases, at: 0 };
    }

    /// More of a large value; what is sent then. None if it is gone.
    fn more_of(
        &self,
        walk: &mut Walk,
        large: &mut Large,
        place: Place,
        slot: &mut Guard<'_>,
        out: &mut Vec<u8>,
    ) -> Option<Sent> {
        let key = &*large.key;
        let entry = slot.whole(Hashed { bytes: key, hash: self.hash().of(key), hasher: self.hash() })?;
        if large.sent == Sent::Nothing && !is_large(entry, walk.piece) && whole(out, place, entry) {
            return Some(Sent::All);
        }
        let before = out.len();
        let mut taken = Taken { place, key, enough: before + walk.piece, records: out, lacks: 0 };
        let to = match entry.value() {
            ValueRef::Object(Object::List(list)) => taken.elements(list, large.sent),
            ValueRef::Object(Object::Stream(stream)) => Some(taken.changes(stream, &mut large.position)),
            ValueRef::String(bytes) => taken.bytes(bytes, entry.capacity(), large.sent),
            ValueRef::Object(Object::Hash(hash)) => {
                taken.scan(&walk.order, large.sent, Kind::Hash, |taken, cursor, is_new| {
                    hash.scan(cursor, |field, value| taken.field(hash, field, value, is_new))
                })
            }
            ValueRef::Object(Object::Set(set)) => {
                taken.scan(&walk.order, large.sent, Kind::Set, |taken, cursor, is_new| {
                    set.scan(cursor, |member| taken.member(member, None, is_new))
                })
            }
            ValueRef::Object(Object::SortedSet(set)) => {
                taken.scan(&walk.order, large.sent, Kind::SortedSet, |taken, cursor, is_new| {
                    set.scan(cursor, |member, score| taken.member(member, Some(score), is_new))
                })
            }
        };
        if taken.lacks > 0 {
            walk.lacks = taken.lacks + out.len() - before;
            out.truncate(before);
            return Some(large.sent);
        }
        if to == Some(Sent::All) {
            taken.end(entry.deadline());
        }
        to
    }
}

/// Whether a value is sent in pieces. A collection in a compact form is not, since it has no order to go by.
fn is_large(entry: &Entry, piece: usize) -> bool {
    match entry.value() {
        ValueRef::String(bytes) => bytes.len() > piece,
        ValueRef::Object(object) => {
            (object.is_table() || matches!(object.kind(), Kind::List | Kind::Stream))
                && object.memory_bytes() > piece
        }
    }
}

/// Appends all of a key; whether that is no longer than a record may be.
fn whole(records: &mut Vec<u8>, place: Place, entry: &Entry) -> bool {
    let (key, deadline) = (entry.key(), entry.deadline());
    let effect = match entry.value() {
        ValueRef::String(value) => Effect::Set { key, value, deadline },
        ValueRef::Object(object) => Effect::SetObject { key, object, deadline },
    };
    record::append(records, place.db, place.slot, &effect).is_ok()
}

/// A piece of a large value.
struct Taken<'k> {
    place: Place,
    key: &'k [u8],
    records: &'k mut Vec<u8>,
    /// How long they may become.
    enough: usize,
    /// How many bytes of long elements there was no room for.
    lacks: usize,
}

impl Taken<'_> {
    fn tell(&mut self, effect: Effect<'_>) {
        tell(self.records, self.place.db, self.place.slot, effect);
    }

    /// The same of an element of so many bytes.
    fn element(&mut self, bytes: usize, effect: Effect<'_>) {
        if bytes > LONG && bytes > self.records.capacity() - self.records.len() {
            self.lacks += bytes;
        } else {
            self.tell(effect);
        }
    }

    fn is_full(&self) -> bool {
        self.records.len() >= self.enough || self.lacks > 0
    }

    /// The last piece has the key's deadline.
    fn end(&mut self, deadline: Option<Timestamp>) {
        if deadline.is_some() {
            self.tell(Effect::Deadline { key: self.key, deadline });
        }
    }

    /// The next bytes of a string that has room for so many; what is sent then.
    fn bytes(&mut self, string: &[u8], capacity: usize, sent: Sent) -> Option<Sent> {
        let (key, had) = (self.key, sent.bytes()?);
        let end = string.len().min(had + self.enough - self.records.len());
        let bytes = string.get(had..end)?;
        if sent == Sent::Nothing {
            self.tell(Effect::Set { key, value: bytes, deadline: None });
            // Some more is for what is appended on the way, if it has room for that here.
            self.tell(Effect::Reserve { key, capacity: capacity.min(string.len() + string.len() / 8) });
        } else {
            self.tell(Effect::SetRange { key, offset: had, bytes });
        }
        Some(if end == string.len() { Sent::All } else { Sent::Bytes(end) })
    }

    /// The next elements of a list; what is sent then.
    fn elements(&mut self, list: &List, sent: Sent) -> Option<Sent> {
        let (had, mut room) = (sent.elements()?, IntegerText::new());
        for (count, element) in (had..).zip(list.iter_from(had)) {
            if self.is_full() {
                return Some(Sent::Elements { count, of: list.len() });
            }
            let element = element.bytes(&mut room);
            self.element(element.len(), Effect::ListPush { key: self.key, end: End::Right, element });
        }
        Some(Sent::All)
    }

    /// What builds a stream on from a position, which goes along; what is sent then.
    fn changes(&mut self, stream: &Stream, position: &mut Vec<Vec<u8>>) -> Sent {
        let before = std::mem::take(position);
        for change in stream.changes_after(Position::of_words(&before)) {
            self.element(change.weight(), Effect::Stream { key: self.key, change });
            if self.is_full() {
                *position = if self.lacks > 0 { before.clone() } else { change.position().words() };
                return Sent::Stream;
            }
        }
        Sent::All
    }

    /// The next elements of a collection that `scan` shows; what is sent then. It is to tell of those that are new.
    fn scan(
        &mut self,
        order: &ScanOrder,
        sent: Sent,
        kind: Kind,
        scan: impl Fn(&mut Self, u64, &dyn Fn(&[u8]) -> bool) -> u64,
    ) -> Option<Sent> {
        let begin = sent.cursor(kind)?;
        let (mut cursor, mut steps) = (begin, 0);
        loop {
            cursor = scan(self, cursor, &|element| !order.is_behind(begin, element));
            steps += 1;
            if cursor == 0 {
                return Some(Sent::All);
            }
            if self.is_full() || steps == STEPS {
                return Some(Sent::Scanned { kind, cursor });
            }
        }
    }

    /// A member of a set, or of a sorted one.
    fn member(&mut self, member: Item<'_>, score: Option<f64>, is_new: &dyn Fn(&[u8]) -> bool) {
        let (key, mut room) = (self.key, IntegerText::new());
        let member = member.bytes(&mut room);
        if is_new(member) {
            self.element(
                member.len(),
                match score {
                    None => Effect::SetAdd { key, member },
                    Some(score) => Effect::SortedSetAdd { key, member, score },
                },
            );
        }
    }

    /// A field of a hash.
    fn field(&mut self, hash: &Hash, field: Item<'_>, value: Item<'_>, is_new: &dyn Fn(&[u8]) -> bool) {
        let (key, mut field_room, mut value_room) = (self.key, IntegerText::new(), IntegerText::new());
        let (field, value) = (field.bytes(&mut field_room), value.bytes(&mut value_room));
        if is_new(field) {
            self.element(field.len() + value.len(), Effect::HashSet { key, field, value });
            let deadline = hash.deadline(field);
            if deadline.is_some() {
                self.element(field.len(), Effect::HashDeadline { key, field, deadline });
            }
        }
    }
}
