//! The released functions that encode, decode and apply a released [`Effect`].

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;

use super::Effect;
use crate::engine::Engine;
use crate::format::record::{self as current, Malformed, TooLong};
use crate::store::context::Context;
use crate::transfer::apply::{Divergence, apply_record};

/// Appends the record of an effect. If it would be too long, nothing is appended.
pub fn append(out: &mut Vec<u8>, db: usize, slot: Slot, effect: &Effect<'_>) -> Result<(), TooLong> {
    current::append(out, db, slot, &effect.current())
}

/// A record, borrowed from its bytes.
#[derive(Debug, Clone, Copy)]
pub struct Record<'a> {
    /// The database.
    pub db: usize,
    /// The slot.
    pub slot: Slot,
    /// What changed in it.
    pub change: Change<'a>,
}

/// What a record says.
#[derive(Debug, Clone, Copy)]
pub enum Change<'a> {
    /// An effect.
    Effect(Effect<'a>),
    /// An [`Effect::SetObject`], the object still as the bytes it came in, which nobody has looked at.
    Object {
        /// The key.
        key: &'a [u8],
        /// The object's bytes.
        bytes: &'a [u8],
        /// When it expires, if it does.
        deadline: Option<Timestamp>,
    },
}

impl<'a> Change<'a> {
    /// The key that changed; none if all of the slot did.
    pub fn key(&self) -> Option<&'a [u8]> {
        self.current().key()
    }

    fn current(self) -> current::Change<'a> {
        match self {
            Self::Effect(effect) => current::Change::Effect(effect.current()),
            Self::Object { key, bytes, deadline } => current::Change::Object { key, bytes, deadline },
        }
    }
}

impl<'a> Record<'a> {
    /// The record that the bytes begin with, and how many it takes; `None` if they end within it.
    pub fn read(bytes: &'a [u8]) -> Result<Option<(Self, usize)>, Malformed> {
        let Some((record, len)) = current::Record::read(bytes)? else { return Ok(None) };
        let change = match record.change {
            current::Change::Effect(effect) => {
                Change::Effect(Effect::of(effect).unwrap_or_else(|| Effect::opaque(effect, &bytes[..len])))
            }
            current::Change::Object { key, bytes, deadline } => Change::Object { key, bytes, deadline },
        };
        Ok(Some((Self { db: record.db, slot: record.slot, change }, len)))
    }

    /// Whether the bytes are one record that empties a slot.
    #[inline]
    pub fn is_flush(bytes: &[u8]) -> bool {
        current::Record::is_flush(bytes)
    }

    /// Of which slot the record is that the bytes begin with, and how many it takes; nothing else of it is looked at.
    pub fn slot_of(bytes: &'a [u8]) -> Result<Option<(Slot, usize)>, Malformed> {
        current::Record::slot_of(bytes)
    }

    /// The name and code in the record that the bytes begin with, if that is a whole record of a function library.
    #[expect(clippy::type_complexity, reason = "a name, and code that may be absent")]
    pub fn library(bytes: &'a [u8]) -> Result<Option<(&'a str, Option<&'a [u8]>)>, Malformed> {
        current::Record::library(bytes)
    }

    /// How many bytes the record will take that these are the beginning of, if they tell that and it may be so long.
    pub fn length_of(bytes: &[u8]) -> Option<usize> {
        current::Record::length_of(bytes)
    }

    /// How many bytes the whole records among these [reserve](Effect::Reserve), up to the first that is malformed.
    pub fn reserved(bytes: &'a [u8]) -> usize {
        current::Record::reserved(bytes)
    }
}

impl Engine {
    /// Applies one record.
    pub fn apply_record(&self, cx: &mut Context<'_>, record: &Record<'_>) -> Result<(), Divergence> {
        let change = record.change.current();
        apply_record(self, cx, &current::Record { db: record.db, slot: record.slot, change })
    }
}
