//! How commands read and edit strings, which may be compressed.

use std::ops::Range;

use super::{LockedSlots, RETOLD_MAX, Replacing, count_hit, tell_miss};
use crate::base::error::CommandError;
use crate::store::codec::Buffer;
use crate::store::compression::Compression;
use crate::store::context::Context;
use crate::store::effect::Effect;
use crate::store::entry::{Entry, Origin, Plain, Streak};
use crate::store::meter::Meter;
use crate::store::slot::{Hashed, Place};
use crate::store::trace::Action;
use crate::value::Kind;

/// A string that is in the store, to change it.
pub(crate) struct StringMut<'s> {
    key: Hashed<'s>,
    entry: &'s mut Entry,
    /// A compressed string stays so until it is edited.
    decompressed: Option<Buffer>,
    /// Set by an edit if the string must be compressed again after the last one.
    recompress: Option<Streak>,
    meter: Meter<'s>,
    compression: &'s Compression,
    place: Place,
}

impl Drop for StringMut<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(streak) = self.recompress {
            self.meter.change(self.entry, |entry| self.compression.store(self.place.db, entry, streak));
        }
    }
}

impl StringMut<'_> {
    #[inline]
    fn edit<R>(&mut self, change: impl FnOnce(&mut Entry) -> R) -> R {
        self.decompressed = None;
        if self.recompress.is_none() {
            self.recompress = self.compression.must_recompress(self.place.db, self.entry);
        }
        self.meter.change(self.entry, |entry| match self.recompress {
            Some(_) => change(entry),
            None => {
                let (result, recompress) = self.compression.edit(self.place.db, entry, change);
                self.recompress = recompress;
                result
            }
        })
    }

    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        self.decompressed.as_deref().unwrap_or_else(|| self.entry.string_bytes())
    }

    /// How long a large string can become without being reallocated.
    pub(crate) fn capacity(&self) -> usize {
        self.entry.capacity()
    }

    /// Replaces the string; it keeps its deadline.
    #[inline]
    pub(crate) fn replace(&mut self, cx: &Context<'_>, value: &[u8]) {
        let deadline = self.entry.deadline();
        self.edit(|entry| entry.set_string(value, deadline));
        self.key.trace(cx.now, self.place.db, Action::Write, Some(self.entry));
        self.place.emit(cx, Effect::Set { key: self.key.bytes, value, deadline });
    }

    /// Says how the string came to be, if it was not given whole.
    pub(crate) fn set_origin(&mut self, origin: Origin) {
        self.entry.set_origin(origin);
    }

    /// Writes over a part of the string, which grows as needed, with zeros before `offset`.
    pub(crate) fn write_at(&mut self, cx: &Context<'_>, offset: usize, bytes: &[u8]) {
        self.edit(|entry| entry.write_at(offset, bytes));
        self.key.trace(cx.now, self.place.db, Action::Write, Some(self.entry));
        self.place.emit(cx, Effect::SetRange { key: self.key.bytes, offset, bytes });
    }
}

impl LockedSlots<'_> {
    /// Stores a string that a command has made, whatever was there before, and without a deadline.
    pub(crate) fn put_string(&mut self, cx: &mut Context<'_>, key: &[u8], value: Vec<u8>) {
        self.put_edited(cx, key, value, Replacing::Value);
    }

    /// The same for a key that is not there, and a string that has only zeros outside the ranges.
    pub(crate) fn put_sparse_string(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
        value: Vec<u8>,
        written: impl IntoIterator<Item = Range<usize>>,
    ) {
        if value.len() <= RETOLD_MAX {
            return self.put_string(cx, key, value);
        }
        // With its last byte first, a copy is allocated once.
        let ranges: Vec<_> = std::iter::once(value.len() - 1..value.len()).chain(written).collect();
        // No copy may show the string before its last range.
        cx.sink.join();
        self.put_edited(cx, key, value, Replacing::Sparse(&ranges));
        cx.sink.part();
    }

    fn put_edited(&mut self, cx: &mut Context<'_>, key: &[u8], value: Vec<u8>, replacing: Replacing<'_>) {
        let mut entry = Entry::owned_string(key, value, None);
        entry.set_origin(Origin::Edited);
        self.put(cx, self.db, key, entry, replacing);
    }

    /// The entry of the string at a key, to read its bytes.
    #[inline]
    pub(crate) fn string_entry(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
    ) -> Result<Option<&Entry>, CommandError> {
        let hashed = self.hashed(key);
        let (at, slot) = self.at(self.db, key);
        let meter = slot.meter(hashed.shared, at);
        let Some(entry) = slot.live(cx, hashed, at) else {
            tell_miss(cx, meter, hashed);
            return Ok(None);
        };
        count_hit(cx, meter, hashed, Action::Hit);
        if hashed.shared.serves_items() && !cx.no_touch {
            entry.note_fetch();
        }
        if entry.encoding().is_some() && !cx.no_touch {
            meter.change(entry, |entry| hashed.shared.compression.read(at.db, cx.now, entry));
        }
        if entry.kind() == Some(Kind::String) { Ok(Some(entry)) } else { Err(CommandError::WrongType) }
    }

    /// The string at a key, for a read.
    #[inline]
    pub(crate) fn string(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
    ) -> Result<Option<Plain<'_>>, CommandError> {
        Ok(self.string_entry(cx, key)?.map(|entry| entry.as_string().bytes()))
    }

    /// The string at a key, to change it.
    #[inline]
    pub(crate) fn string_mut<'s>(
        &'s mut self,
        cx: &mut Context<'_>,
        key: &'s [u8],
    ) -> Result<Option<StringMut<'s>>, CommandError> {
        let hashed = self.hashed(key);
        let (place, slot) = self.at(self.db, key);
        let meter = slot.meter(hashed.shared, place);
        match slot.live(cx, hashed, place) {
            None => Ok(None),
            Some(entry) if entry.kind() == Some(Kind::String) => {
                let compression = &hashed.shared.compression;
                if entry.encoding().is_some() {
                    meter.change(entry, |entry| compression.read(place.db, cx.now, entry));
                }
                let decompressed = entry.as_string().decompressed();
                Ok(Some(StringMut {
                    key: hashed,
                    entry,
                    decompressed,
                    recompress: None,
                    meter,
                    compression,
                    place,
                }))
            }
            Some(_) => Err(CommandError::WrongType),
        }
    }
}
