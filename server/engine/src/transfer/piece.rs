//! Loads the pieces that a snapshot handed to its sink.
//!
//! Pieces are independent, so several threads may load them at once. Their keys come slot by slot, so a slot is locked
//! once for a run of keys and its table stays in the cache.

use std::cell::Cell;
use std::io::{self, Read};

use nuthatch_proto::slot::Slot;

use crate::engine::Engine;
use crate::engine::locked::Guard;
use crate::format::rdb::Value;
use crate::format::rdb::file::{self, Key, LoadError};
use crate::store::context::Context;
use crate::store::entry::Entry;
use crate::store::slot::Place;
use crate::transfer::load::Loaded;
use crate::transfer::pace::paced;

/// The slot of the last key, which stays locked for the next one.
type Locked<'e> = Cell<Option<(Place, Guard<'e>)>>;

/// Why a piece is none of the slot's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadPiece {
    /// Its bytes are no keys.
    #[error("malformed key data")]
    Malformed,
    /// It has a key of another slot.
    #[error("unexpected key from slot {0}")]
    OtherSlot(Slot),
    /// It has a key that came before.
    #[error("duplicate key")]
    Twice,
    /// It is of a database that is not there.
    #[error("database {0} does not exist")]
    NoDatabase(usize),
}

/// The bytes of one or more pieces.
#[derive(Debug)]
pub enum PieceInput<'a, R> {
    /// In memory.
    Held(&'a [u8]),
    /// A buffered input and their length. They are decoded as they are read.
    Streamed(R, u64),
}

impl Engine {
    /// Adds the keys of one or more pieces, before any command runs. Gates are ignored and no effects are emitted.
    pub fn load_piece(
        &self,
        cx: &Context<'_>,
        db: usize,
        input: PieceInput<'_, impl Read>,
        keep_expired: bool,
    ) -> io::Result<Result<Loaded, BadPiece>> {
        let locked = Locked::default();
        let pace = self.pace_unlocked(&locked);
        let limits = self.shared().tuned.limits();
        let mut failure = None;
        let loaded = match input {
            PieceInput::Held(piece) => {
                self.load_keys(cx, db, file::keys(piece, &limits, &pace), keep_expired, &locked)
            }
            PieceInput::Streamed(input, len) => {
                let keys = file::streamed_keys(input, len, &limits, &pace)
                    .map(|key| key.map_err(|error| failure = Some(error)).ok());
                self.load_keys(cx, db, keys, keep_expired, &locked)
            }
        };
        if let Some(LoadError::Unreadable(error)) = failure { Err(error) } else { Ok(loaded) }
    }

    /// A pause may wait for compaction, which needs the slot.
    fn pace_unlocked(&self, locked: &Locked<'_>) -> impl Fn(usize) -> bool {
        paced(move || {
            locked.set(None);
            self.pause_loading();
        })
    }

    fn load_keys<'e, 'k>(
        &'e self,
        cx: &Context<'_>,
        db: usize,
        keys: impl Iterator<Item = Option<Key<'k>>>,
        keep_expired: bool,
        locked: &Locked<'e>,
    ) -> Result<Loaded, BadPiece> {
        if db >= self.databases() {
            return Err(BadPiece::NoDatabase(db));
        }
        let mut loaded = Loaded::default();
        let pace = self.pace_unlocked(locked);
        let (limits, shift) = (self.shared().tuned.limits(), -cx.wall_offset);
        for key in keys {
            let (key, mut value, expiry, used) = key.ok_or(BadPiece::Malformed)?;
            let expiry = expiry.map(|time| shift.apply(time));
            if let Value::Object(object) = &mut value {
                object.shift_times(shift, &limits);
            }
            if !keep_expired && expiry.is_some_and(|expiry| expiry <= cx.now) {
                loaded.expired += 1;
                continue;
            }
            let place = Place { db, slot: Slot::of_key(&key) };
            let held = locked.take().filter(|(held, _)| *held == place);
            let mut slot = held.map_or_else(|| self.slot(place).force_lock(), |(_, slot)| slot);
            let hashed = self.shared().hashed(&key);
            if slot.get(hashed).is_some() {
                return Err(BadPiece::Twice);
            }
            let (field_expiry, entry) = match value {
                Value::String(value) => (None, Entry::owned_string(&key, value, expiry)),
                Value::Module(module) => (None, Entry::module(&key, module, expiry)),
                Value::Object(mut object) => (
                    object.expiring_mut().and_then(|hash| hash.call(cx.now).or(hash.called())),
                    Entry::object(&key, object, expiry),
                ),
            };
            let bytes = entry.memory_bytes();
            slot.insert(cx, hashed, place, entry);
            slot.set_used(hashed, place, cx.now, used);
            expiry.into_iter().chain(field_expiry).for_each(|at| self.push_hint(cx, place, hashed.hash, at));
            loaded.keys += 1;
            locked.set(Some((place, slot)));
            pace(bytes);
        }
        Ok(loaded)
    }
}
