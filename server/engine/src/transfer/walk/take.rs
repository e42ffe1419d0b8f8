//! Taking the next piece of a slot, under its lock.
//!
//! Nothing here is as long as what a slot holds: a piece ends when it has its bytes or has looked at [`STEPS`] buckets.

use nuthatch_proto::slot::Slot;

use super::large::{Large, Sent};
use super::long::{Borrowed, Long, Trailer};
use super::{Point, Walk, tell};
use crate::base::{End, work};
use crate::engine::Engine;
use crate::engine::locking::PATIENCE;
use crate::format::{rdb, record};
use crate::store::effect::Effect;
use crate::store::entry::{Decoded, Entry, ValueRef};
use crate::store::mark::Respect;
use crate::store::slot::{Place, SlotData};
use crate::store::stamp::Used;
use crate::store::table::Table;
use crate::value::module::Module;
use crate::value::stream::{Position, Stream, StreamChange};
use crate::value::{Hash, IntegerText, Item, Kind, LONG, List, Object, ScanOrder};

/// How many buckets a piece looks at, of which most may be empty.
const STEPS: usize = 1024;

/// From so many bytes on the entry of a stream is borrowed: it may have as many fields, each of which is written by itself.
const BORROWED_ENTRY: usize = LONG / 8;

impl Engine {
    /// Appends the next piece of a walk to `out`; how many bytes it has with those that it still [lacks](Walk::lacks), none
    /// while a slow command has the slot. In a turn, as any command.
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
        walk.end_piece(out);
        let Some(&slot) = walk.slots.get(walk.done) else { return Ok(0) };
        let Some(mut data) = self.cell(slot).lock(PATIENCE, Respect::ALL_AFTER_SPIN) else { return Ok(0) };
        pass(walk, at(), out)?;
        if walk.slots.get(walk.done) != Some(&slot) {
            return Ok(0);
        }
        let _step = work::Step::begin("copying a slot");
        let before = out.len();
        match walk.current.large.pop() {
            None => self.next_keys(walk, slot, &data, out),
            Some(mut large) => {
                let place = Place { db: large.db, slot };
                let sent = self.more_of(walk, &mut large, place, data.select(self.shared(), place), out);
                walk.current.large.push(Large { sent: sent.unwrap_or(Sent::All), ..large });
            }
        }
        walk.settle();
        let bytes = (out.len() - before + walk.lacks().unwrap_or(0)) as u64;
        walk.bytes += bytes;
        Ok(bytes)
    }

    /// The keys from the walk's point on.
    fn next_keys(&self, walk: &mut Walk, slot: Slot, data: &SlotData, out: &mut Vec<u8>) {
        let (from, enough, mut steps) = (walk.current.point, out.len() + walk.piece, 0);
        for (db, keys) in data.keys_from(from.db) {
            let place = Place { db, slot };
            let begin = if place.db == from.db { from.at } else { 0 };
            let mut cursor = begin;
            if begin == 0 {
                keys.prefetch_entries();
            }
            loop {
                if out.len() >= enough || !walk.current.large.is_empty() || steps == STEPS {
                    walk.current.point = Point { db: place.db, at: cursor };
                    return;
                }
                steps += 1;
                cursor = keys.scan(cursor, |entry| {
                    let key = entry.key();
                    // A table that was laid out anew may show again what was sent.
                    if Table::point(self.hash().of(key)) < begin || walk.current.is_early(place.db, key) {
                        return;
                    }
                    walk.current.known.get_or_insert_with(|| Box::from(key));
                    let used = self.shared().history(place.db, entry, self.history_time());
                    if is_large(entry, walk.piece) || !whole(out, place, entry, used) {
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
        slot: &mut SlotData,
        out: &mut Vec<u8>,
    ) -> Option<Sent> {
        let key = &*large.key;
        let entry = slot.whole(self.shared().hashed(key), place)?;
        let used = self.shared().history(place.db, entry, self.history_time());
        // Each piece of a compressed value would decompress all of it, and the receiver would keep it plain.
        let is_one_piece = entry.encoding().is_some() || !is_large(entry, walk.piece);
        if large.sent == Sent::Nothing && is_one_piece && whole(out, place, entry, used) {
            return Some(Sent::All);
        }
        let enough = out.len() + walk.piece;
        let mut taken =
            Taken { place, key, enough, records: out, order: &walk.order, begin: 0, long: Vec::new() };
        let scratch = &mut None;
        let to = match entry.value().decoded(scratch) {
            Decoded::String(bytes) => taken.bytes(&bytes.bytes(), entry.capacity(), large.sent),
            Decoded::Object(object) => taken.part(object, large.sent, &mut large.position),
            Decoded::Module(module) => Some(taken.module(module, large.sent)),
        };
        let trailer = (to == Some(Sent::All)).then(|| Trailer { deadline: entry.deadline(), used });
        walk.borrowed = taken.end(trailer.unwrap_or_default());
        to
    }
}

/// Whether a value is sent in pieces. A collection in a compact form is not, since it has no order to go by.
fn is_large(entry: &Entry, piece: usize) -> bool {
    match entry.value() {
        ValueRef::String(bytes) => bytes.len() > piece,
        ValueRef::Module(module) => module.divisible_bytes() > piece,
        ValueRef::CompressedHash(_) => false,
        ValueRef::Object(object) => {
            (object.is_table() || matches!(object.kind(), Kind::List | Kind::Stream))
                && object.memory_bytes() > piece
        }
    }
}

/// Appends all of a key; whether that is no longer than a record may be.
fn whole(records: &mut Vec<u8>, place: Place, entry: &Entry, used: Used) -> bool {
    let (key, deadline) = (entry.key(), entry.deadline());
    let string = entry.as_string().bytes();
    let scratch = &mut None;
    let effect = match entry.value().decoded(scratch) {
        Decoded::String(_) => Effect::Set { key, value: &string, deadline },
        Decoded::Object(object) => Effect::SetObject { key, object, deadline },
        Decoded::Module(module) => {
            let bytes = rdb::module::encode(module);
            let appended =
                record::append(records, place.db, place.slot, &Effect::SetModule { key, bytes: &bytes });
            return appended.map(|()| Trailer { deadline, used }.append(records, place, key)).is_ok();
        }
    };
    record::append_used(records, place.db, place.slot, &effect, used).is_ok()
}

/// A piece of a large value.
struct Taken<'k> {
    place: Place,
    key: &'k [u8],
    records: &'k mut Vec<u8>,
    /// How long they may become.
    enough: usize,
    order: &'k ScanOrder,
    /// Where the scan began, if it is one.
    begin: u64,
    long: Vec<Long>,
}

impl Taken<'_> {
    fn tell(&mut self, effect: Effect<'_>) {
        tell(self.records, self.place.db, self.place.slot, effect);
    }

    fn is_full(&self) -> bool {
        self.records.len() >= self.enough || !self.long.is_empty()
    }

    /// What is still to be copied. The last piece has the key's deadline, behind its elements.
    fn end(self, trailer: Trailer) -> Option<Borrowed> {
        if !self.long.is_empty() {
            let (place, key) = (self.place, self.key.into());
            return Some(Borrowed { place, key, cursor: self.begin, elements: self.long, trailer });
        }
        trailer.append(self.records, self.place, self.key);
        None
    }

    /// The next elements of a collection; what is sent then.
    fn part(&mut self, object: &Object, sent: Sent, position: &mut Vec<Vec<u8>>) -> Option<Sent> {
        match object {
            Object::List(list) => self.elements(object, list, sent),
            Object::Stream(stream) => Some(self.changes(object, stream, position)),
            Object::Hash(hash) => self.scan(sent, Kind::Hash, |taken, cursor| {
                hash.scan(cursor, |field, value| taken.field(object, hash, field, value))
            }),
            Object::Set(set) => self.scan(sent, Kind::Set, |taken, cursor| {
                set.scan(cursor, |member| taken.member(object, member, None))
            }),
            Object::SortedSet(set) => self.scan(sent, Kind::SortedSet, |taken, cursor| {
                set.scan(cursor, |member, score| taken.member(object, member, Some(score)))
            }),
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

    /// The next piece of a module type's value; what is sent then.
    fn module(&mut self, module: &Module, sent: Sent) -> Sent {
        let start = if let Sent::Module(bytes) = sent { bytes } else { 0 };
        let end = start + self.enough - self.records.len();
        module.piece(start..end, &mut |change| {
            self.tell(Effect::ChangeModule { key: self.key, kind: module.kind() as u8, bytes: change })
        });
        if end < module.divisible_bytes() { Sent::Module(end) } else { Sent::All }
    }

    /// The next elements of a list; what is sent then.
    fn elements(&mut self, object: &Object, list: &List, sent: Sent) -> Option<Sent> {
        let (had, mut room) = (sent.elements()?, IntegerText::new());
        for (count, element) in (had..).zip(list.iter_from(had)) {
            if self.is_full() {
                return Some(Sent::Elements { count, of: list.len() });
            }
            let element = element.bytes(&mut room);
            if element.len() > LONG {
                self.long.push(Long::Element(object.lend(element)));
            } else {
                self.tell(Effect::ListPush { key: self.key, end: End::Right, element });
            }
        }
        Some(Sent::All)
    }

    /// What builds a stream on from a position, which goes along; what is sent then.
    fn changes(&mut self, object: &Object, stream: &Stream, position: &mut Vec<Vec<u8>>) -> Sent {
        let before = std::mem::take(position);
        for change in stream.changes_after(Position::of_words(&before)) {
            if let StreamChange::Add { id, fields } = change
                && let Some(parts) =
                    fields.stored().filter(|[first, second]| first.len() + second.len() > BORROWED_ENTRY)
            {
                self.long.push(Long::Entry(id, parts.map(|part| object.lend(part))));
            } else {
                self.tell(Effect::Stream { key: self.key, change });
            }
            if self.is_full() {
                *position = change.position().words();
                return Sent::Stream;
            }
        }
        Sent::All
    }

    /// The next elements of a collection that `scan` shows; what is sent then.
    fn scan(&mut self, sent: Sent, kind: Kind, scan: impl Fn(&mut Self, u64) -> u64) -> Option<Sent> {
        self.begin = sent.cursor(kind)?;
        let (mut cursor, mut steps) = (self.begin, 0);
        loop {
            cursor = scan(self, cursor);
            steps += 1;
            if cursor == 0 {
                return Some(Sent::All);
            }
            if self.is_full() || steps == STEPS {
                return Some(Sent::Scanned { kind, cursor });
            }
        }
    }

    /// A member of a set, or of a sorted one, unless it is shown again.
    fn member(&mut self, object: &Object, member: Item<'_>, score: Option<f64>) {
        let (key, mut room) = (self.key, IntegerText::new());
        let member = member.bytes(&mut room);
        if member.len() > LONG {
            self.long.push(Long::Member(object.lend(member), score));
        } else if !self.order.is_behind(self.begin, member) {
            self.tell(match score {
                None => Effect::SetAdd { key, member },
                Some(score) => Effect::SortedSetAdd { key, member, score },
            });
        }
    }

    /// The same for a field of a hash.
    fn field(&mut self, object: &Object, hash: &Hash, field: Item<'_>, value: Item<'_>) {
        let (key, mut field_room, mut value_room) = (self.key, IntegerText::new(), IntegerText::new());
        let (field, value) = (field.bytes(&mut field_room), value.bytes(&mut value_room));
        let deadline = hash.deadline(field);
        if field.len() + value.len() > LONG {
            self.long.push(Long::Field(object.lend(field), object.lend(value), deadline));
        } else if !self.order.is_behind(self.begin, field) {
            self.tell(Effect::HashSet { key, field, value });
            if deadline.is_some() {
                self.tell(Effect::HashDeadline { key, field, deadline });
            }
        }
    }
}
