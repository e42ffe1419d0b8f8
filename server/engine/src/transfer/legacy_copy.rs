//! Whole copies of slots, for resyncs below cluster version 3 only. Later versions use `walk`, which holds no lock for long.
//!
//! A slot is copied under its lock, in all databases at once, and what the caller reads at that moment (the offset of its
//! log) belongs to the copy: it is what the records before that offset made, and the records from there on bring it up to
//! date ([`Engine::apply`]). The other slots go on meanwhile. Keys that are past their deadline are in it like all others,
//! for only a record says that they are gone.
//!
//! The receiver builds the slot aside, from pieces that come in their order, and puts it in the place of what it had at
//! one moment ([`Engine::replace_slot`]). What a piece promises is believed as far as there are bytes.
//!
//! A piece is keys as a file of ours has them, nothing compressed; a key is never divided, so a piece may be as long as the
//! largest value, and whoever sends it divides it by length. How long a slot's lock is held follows from how much is in the
//! slot: who has no time for that says how much it has time for.

use std::collections::BTreeMap;

use nuthatch_proto::slot::Slot;

use crate::base::time_shift::TimeShift;
use crate::engine::Engine;
use crate::format::rdb::{Value, Version, file};
use crate::store::context::Context;
use crate::store::entry::Entry;
use crate::store::slot::{Hashed, Place, SlotData};
use crate::transfer::piece::BadPiece;

/// A piece is about so long, unless a single key is longer.
const PIECE: usize = 256 * 1024;

/// A slot's keys on their way into an engine, and nobody's yet. Dropped, it frees them here and now.
pub struct SlotCopy {
    slot: Slot,
    databases: BTreeMap<usize, SlotData>,
}

impl std::fmt::Debug for SlotCopy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let keys: usize = self.databases.values().map(SlotData::len).sum();
        f.debug_struct("SlotCopy").field("slot", &self.slot).field("keys", &keys).finish_non_exhaustive()
    }
}

impl SlotCopy {
    /// Nothing yet of that slot.
    pub fn new(slot: Slot) -> Self {
        Self { slot, databases: BTreeMap::new() }
    }

    /// Which slot it is of.
    pub fn slot(&self) -> Slot {
        self.slot
    }
}

impl Engine {
    /// Copies the keys of a slot in all databases, with what `at` says at that moment. `take` is given each piece and its
    /// database; both are called under the slot's lock and must not call the engine. `None` if the keys take more than `most`
    /// bytes of memory: then the pieces that were taken are not all. Who sets such a limit does not wait for a slow command either.
    pub fn export_slot<T>(
        &self,
        slot: Slot,
        most: usize,
        at: impl Fn() -> T,
        mut take: impl FnMut(usize, Vec<u8>),
    ) -> Option<T> {
        let (slots, at) = if most == usize::MAX {
            self.outwait_scripts(|| self.try_lock_everywhere(slot, &at))
        } else {
            self.try_lock_everywhere(slot, at)?
        };
        let mut left = most;
        for (place, slot) in &slots {
            let mut piece = Vec::new();
            for entry in slot.iter() {
                left = left.checked_sub(entry.plain_bytes())?;
                file::entry(&mut piece, entry, Default::default(), Version::Ours, TimeShift::ZERO);
                if piece.len() >= PIECE {
                    take(place.db, std::mem::take(&mut piece));
                }
            }
            if !piece.is_empty() {
                take(place.db, piece);
            }
        }
        Some(at)
    }

    /// Adds a piece to a copy that is to become a slot of this engine, and of no other.
    pub fn import_piece(
        &self,
        cx: &Context<'_>,
        copy: &mut SlotCopy,
        db: usize,
        piece: &[u8],
    ) -> Result<(), BadPiece> {
        if db >= self.databases() {
            return Err(BadPiece::NoDatabase(db));
        }
        let SlotCopy { slot, databases } = copy;
        let data = databases.entry(db).or_default();
        for key in file::keys(piece, &self.hash().tuned.limits(), &|_| true) {
            let (key, value, deadline, _) = key.ok_or(BadPiece::Malformed)?;
            if Slot::of_key(&key) != *slot {
                return Err(BadPiece::OtherSlot(Slot::of_key(&key)));
            }
            let hashed = Hashed { bytes: &key, hash: self.hash().of(&key), hasher: self.hash() };
            if data.get(hashed).is_some() {
                return Err(BadPiece::Twice);
            }
            let entry = match value {
                Value::String(value) => Entry::owned_string(&key, value, deadline),
                Value::Module(module) => Entry::module(&key, module, deadline),
                Value::Object(mut object) => {
                    // The time that this calls for is noted with all others when the copy takes its place.
                    object.expiring_mut().and_then(|hash| hash.call(cx.now));
                    Entry::object(&key, object, deadline)
                }
            };
            data.insert(cx, hashed, Place { db, slot: *slot }, entry);
        }
        Ok(())
    }

    /// Puts a copy in the place of what the slot holds, in all databases at one moment, its gate open or shut. Those who
    /// watch keys of it hear that they changed; what was there is freed later.
    pub fn replace_slot(&self, cx: &mut Context<'_>, copy: SlotCopy) {
        let SlotCopy { slot, databases: mut new } = copy;
        let _needed = Vec::from_iter(new.keys().map(|&db| self.slot(Place { db, slot })));
        let (slots, ()) = self.lock_everywhere(slot, || ());
        let mut old = Vec::new();
        for (place, mut slot) in slots {
            let mut new = new.remove(&place.db).unwrap_or_default();
            slot.touch_live(self.hash(), cx.now);
            slot.swap((self.hash(), place), &mut new, (self.hash(), place));
            slot.touch_live(self.hash(), cx.now);
            self.push_hints(place, &slot);
            old.push(self.preserve_table(place, new.clear(self.hash(), place)));
        }
        self.hash().reclaim.tables(old);
        self.tell_observer(|observer| observer.slot_changed(slot));
        self.serve_anew(cx, slot);
    }
}

#[cfg(test)]
mod tests;
