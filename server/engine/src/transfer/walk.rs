//! The copying of slots that are about to move, while commands go on changing them.
//!
//! A [`Walk`] goes through the keys of its slots in the order in which SCAN shows them. So it knows of every key whether the
//! target has it, and of a large value (`walk/large`) what part of it. What it yields is a stream of effect records:
//! pieces of the slots as they are, and between them those of the source's own records that are about what was sent.
//! Applied in their order they fit strictly ([`Engine::apply`]), at the target and at whoever follows the target's log,
//! and when all is sent and passed on the slots are the same.
//!
//! A piece is taken under the slot's lock, for about as long as 64 KiB take, and only when all that the log has by then was passed on
//! ([`Engine::walk_on`]): so it begins exactly where the target's part ends. When the walk is whole, [`Walk::pass`] goes on telling
//! what happens in its slots. An element of megabytes is only borrowed under the lock (`walk/long`).
//!
//! What is written ahead of the walk is not passed on, and makes its way longer. That is counted ([`Walk::owed`]): whoever sends as much
//! again, beyond his pace, comes to the end however fast a value grows.
//!
//! No key may [move](Effect::Move) between slots once a walk has begun one of them.
//!
//! Not here: gates, offsets, and how fast one may go, which are the node's affair.
//!
//! Neighbours: `walk/take` reads the slots, `audit` compares them afterwards, `staging` is about the slots at the target.

mod large;
mod long;
mod take;

use std::collections::{BTreeMap, BTreeSet};

use nuthatch_proto::slot::Slot;

use crate::engine::Engine;
use crate::format::record::{self, Change, Group, Malformed, Record};
use crate::store::effect::Effect;
use crate::store::key_hash::KeyHash;
use crate::store::table::Table;
use crate::value::ScanOrder;
use large::{Large, Sent, Verdict};
use long::Borrowed;

/// A piece is about so many bytes, and a value that takes more is sent in several.
const PIECE: usize = 64 * 1024;

/// The copying of slots that are about to move. See the module.
#[derive(Debug)]
pub struct Walk {
    hash: KeyHash,
    order: ScanOrder,
    databases: usize,
    piece: usize,
    /// Ascending, each once.
    slots: Box<[Slot]>,
    /// How many of them are sent whole.
    done: usize,
    /// The next one.
    current: Current,
    keys: u64,
    bytes: u64,
    borrowed: Option<Borrowed>,
}

/// How far a walk has come.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// How many slots it has sent whole.
    pub slots: usize,
    /// How many there are.
    pub of: usize,
    /// How many keys it has sent.
    pub keys: u64,
    /// How many bytes, with those of the records that were passed on.
    pub bytes: u64,
}

/// A slot of which a part is sent.
#[derive(Debug, Default)]
struct Current {
    /// Every key that stands below is sent, but for those in `large`.
    point: Point,
    /// Keys below the point of which a part is sent, or nothing yet.
    large: Vec<Large>,
    /// Keys that count as below the point, by database: one that was has been renamed to them.
    early: BTreeMap<usize, BTreeSet<Box<[u8]>>>,
    /// A key of the slot, if the target may have any: with it the slot is emptied there whether it has keys or not.
    known: Option<Box<[u8]>>,
    /// See [`Walk::owed`].
    owed: u64,
}

impl Current {
    fn is_early(&self, db: usize, key: &[u8]) -> bool {
        self.early.get(&db).is_some_and(|keys| keys.contains(key))
    }
}

/// A point in the order of a slot's keys: the databases one after the other, in each the order of [`Table`].
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Point {
    db: usize,
    at: u64,
}

/// How much of a database the target has of the current slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Extent {
    Nothing,
    Part,
    All,
}

impl Engine {
    /// Begins to copy slots.
    pub fn walk(&self, slots: impl IntoIterator<Item = Slot>) -> Walk {
        let mut slots: Vec<Slot> = slots.into_iter().collect();
        slots.sort_unstable();
        slots.dedup();
        Walk {
            hash: self.hash().clone(),
            order: ScanOrder::new(self.shared().tuned.limits().hash_seed),
            databases: self.databases(),
            piece: PIECE,
            slots: slots.into(),
            done: 0,
            current: Current::default(),
            keys: 0,
            bytes: 0,
            borrowed: None,
        }
    }
}

impl Walk {
    /// Whether all is sent: from now on records are to be passed on, and nothing else.
    pub fn is_whole(&self) -> bool {
        self.done == self.slots.len() && self.borrowed.is_none()
    }

    /// How far it has come.
    pub fn progress(&self) -> Progress {
        Progress { slots: self.done, of: self.slots.len(), keys: self.keys, bytes: self.bytes }
    }

    /// Passes on what the source's log has next: appends to `out` what the target must be told of it. Answers how many bytes
    /// the records took; fewer than there are if the last one is not whole.
    pub fn pass(&mut self, records: &[u8], out: &mut Vec<u8>) -> Result<usize, Malformed> {
        self.end_piece(out);
        let (mut at, before) = (0, out.len());
        while let Some((slot, taken)) = Record::slot_of(&records[at..])? {
            let bytes = &records[at..at + taken];
            at += taken;
            match self.slots.binary_search(&slot) {
                // No client reads the slots at the target yet.
                _ if Group::starts(bytes) => {}
                Ok(index) if index < self.done => out.extend_from_slice(bytes),
                Ok(index) if index == self.done => {
                    if let Some((record, _)) = Record::read(bytes)? {
                        self.judge(&record, bytes, out);
                    }
                }
                Ok(_) | Err(_) => {}
            }
        }
        self.bytes += (out.len() - before) as u64;
        Ok(at)
    }

    /// How many bytes were written to what is still to be sent of the current slot, and not made up for.
    pub fn owed(&self) -> u64 {
        self.current.owed
    }

    /// If the last piece has long elements that are not copied yet: about how many bytes. So the caller can account for the memory before
    /// it is taken, and have a thread that has the time [end the piece](Self::end_piece).
    pub fn lacks(&self) -> Option<usize> {
        self.borrowed.as_ref().map(Borrowed::bytes)
    }

    /// Appends what the last piece [lacks](Self::lacks), which needs neither a lock nor a turn. Whatever else appends does this first.
    pub fn end_piece(&mut self, out: &mut Vec<u8>) {
        if let Some(borrowed) = self.borrowed.take() {
            borrowed.copy(&self.order, out);
        }
    }

    /// A piece of so many bytes was sent for what is owed.
    pub fn make_up(&mut self, bytes: u64) {
        self.current.owed = self.current.owed.saturating_sub(bytes);
    }

    /// Judges a record of the current slot.
    fn judge(&mut self, record: &Record<'_>, bytes: &[u8], out: &mut Vec<u8>) {
        let (db, slot) = (record.db, record.slot);
        let Some(key) = record.change.key() else { return self.judge_slot(record, bytes, out) };
        if let Change::Effect(Effect::Rename { to, .. }) = record.change {
            if self.rename(db, key, to) {
                out.extend_from_slice(bytes);
            }
        } else if let Some(large) = self.current.large.iter_mut().find(|large| large.is(db, key)) {
            match large.judge(&record.change, &self.order) {
                Verdict::Later => self.current.owed += bytes.len() as u64,
                Verdict::Same => out.extend_from_slice(bytes),
                Verdict::Other(effect) => tell(out, db, slot, effect),
                Verdict::Gone => {
                    // It can be deleted for certain only if it is there for certain.
                    tell(out, db, slot, Effect::Set { key, value: b"", deadline: None });
                    tell(out, db, slot, Effect::Delete { key });
                }
            }
            self.settle();
        } else if self.has_passed(db, key) {
            self.current.known.get_or_insert_with(|| key.into());
            out.extend_from_slice(bytes);
        } else {
            self.current.owed += bytes.len() as u64;
        }
    }

    fn has_passed(&self, db: usize, key: &[u8]) -> bool {
        Point { db, at: Table::point(self.hash.of(key)) } < self.current.point
            || self.current.is_early(db, key)
    }

    /// What was sent of a key is of another from now on; whether the target may have either.
    fn rename(&mut self, db: usize, key: &[u8], to: &[u8]) -> bool {
        let passed = [key, to].map(|key| self.has_passed(db, key));
        let Current { large, early, .. } = &mut self.current;
        large.retain(|large| !large.is(db, to));
        large.iter_mut().filter(|large| large.is(db, key)).for_each(|large| large.key = to.into());
        match passed {
            [true, false] => _ = early.entry(db).or_default().insert(to.into()),
            [false, true] => large.push(Large::new(db, to.into())),
            [true, true] => {}
            [false, false] => return false,
        }
        self.current.known.get_or_insert_with(|| key.into());
        self.settle();
        true
    }

    /// Judges a record that is about all keys.
    fn judge_slot(&mut self, record: &Record<'_>, bytes: &[u8], out: &mut Vec<u8>) {
        let (db, slot) = (record.db, record.slot);
        let swapped = match record.change {
            Change::Effect(Effect::SwapSlot { with }) => Some(with),
            Change::Effect(_) | Change::Object { .. } | Change::Event(_) => None,
        };
        let extent = self.extent(db);
        match (extent, swapped) {
            (Extent::Part, None) => {
                self.empty(db, slot, out);
                self.current.large.retain(|large| large.db != db);
                self.settle();
            }
            // What was a part of one is a part of the other, which this does not keep apart: the slot begins anew.
            (_, Some(with)) if extent != self.extent(with) || extent == Extent::Part => {
                (0..self.databases.min(self.current.point.db + 1)).for_each(|db| self.empty(db, slot, out));
                self.current = Current { known: self.current.known.take(), ..Current::default() };
            }
            (Extent::All, _) => out.extend_from_slice(bytes),
            (Extent::Nothing | Extent::Part, _) => {}
        }
    }

    /// How much of a database the target has of the current slot.
    fn extent(&self, db: usize) -> Extent {
        let Current { point, large, .. } = &self.current;
        if db > point.db || (db == point.db && point.at == 0) {
            Extent::Nothing
        } else if db < point.db && large.iter().all(|large| large.db != db) {
            Extent::All
        } else {
            Extent::Part
        }
    }

    /// Has the target empty the current slot in a database, whether it has keys there or not.
    fn empty(&self, db: usize, slot: Slot, out: &mut Vec<u8>) {
        if let Some(key) = &self.current.known {
            tell(out, db, slot, Effect::Set { key, value: b"", deadline: None });
            tell(out, db, slot, Effect::FlushSlot);
        }
    }

    /// Forgets the large values that are sent whole, and goes on with the next slot if that was all.
    fn settle(&mut self) {
        let before = self.current.large.len();
        self.current.large.retain(|large| large.sent != Sent::All);
        self.keys += (before - self.current.large.len()) as u64;
        if self.current.point.db == self.databases && self.current.large.is_empty() {
            self.done += 1;
            self.current = Current::default();
        }
    }
}

/// Appends a record of something that a client's request had room for.
fn tell(out: &mut Vec<u8>, db: usize, slot: Slot, effect: Effect<'_>) {
    record::append(out, db, slot, &effect).expect("a request, and so an element, is below 4 GiB");
}

#[cfg(test)]
mod tests;
