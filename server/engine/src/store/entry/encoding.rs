//! Strings and compact hashes in either encoding, plain or compressed, and the changes between the two.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Loan;

use super::{Body, Entry, Header, LENGTH, LENGTH_BITS, ValueRef};
use crate::store::codec::{Buffer, Dictionary, Encoder, LazyValue};
use crate::value::module::Module;
use crate::value::{Hash, Object};

/// A longer hash stays plain: each read of one field decompresses all of it.
const HASH_MAX: usize = 1 << 16;

/// A compressed value is hot after so many uses, each within [`USE_GAP`] units of 1,024 ms of the last.
const HOT_USES: u8 = 4;
const USE_GAP: u16 = 2;

/// Why a plain value is not compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Heat {
    Untried = 0,
    Incompressible = 1,
    Hot = 2,
    /// Hot, but unused since the last sweep.
    Cooling = 3,
}

/// The recent uses of a compressed value.
#[derive(Default, Clone, Copy)]
pub(crate) struct Streak {
    last: u16,
    uses: u8,
}

impl Streak {
    /// Counts a use. Returns whether the value is hot.
    pub(crate) fn count(&mut self, now: Timestamp) -> bool {
        let now = (now.0 >> 10) as u16;
        // Another thread's batch may have a later time.
        let goes_on = now.wrapping_sub(self.last).cast_signed().unsigned_abs() <= USE_GAP;
        *self = Self { last: now, uses: if goes_on { self.uses.saturating_add(1) } else { 1 } };
        self.is_hot()
    }

    pub(crate) fn is_hot(self) -> bool {
        self.uses >= HOT_USES
    }
}

/// What a compressed value has beside its frame.
pub(crate) struct Encoding {
    pub(crate) dictionary: Arc<Dictionary>,
    contents: Contents,
    pub(crate) streak: Streak,
}

/// A string's length, or a flag with a hash's number of fields and its length, each less one.
#[derive(Clone, Copy)]
pub(super) struct Contents(u32);

impl Contents {
    const HASH: u32 = 1 << 31;

    pub(super) fn string(len: usize) -> Option<Self> {
        u32::try_from(len).ok().filter(|&len| len < Self::HASH).map(Self)
    }

    /// A field and its value take at least two bytes, so their number fits.
    fn hash(len: usize, fields: usize) -> Self {
        Self(Self::HASH | ((fields - 1) << 16 | (len - 1)) as u32)
    }

    #[inline]
    fn is_hash(self) -> bool {
        self.0 & Self::HASH != 0
    }

    #[inline]
    fn len(self) -> usize {
        if self.is_hash() { usize::from(self.0 as u16) + 1 } else { self.0 as usize }
    }
}

impl Encoding {
    pub(super) fn new(dictionary: &Arc<Dictionary>, contents: Contents, streak: Streak) -> Self {
        Self { dictionary: Arc::clone(dictionary), contents, streak }
    }

    #[inline]
    pub(super) fn is_hash(&self) -> bool {
        self.contents.is_hash()
    }

    /// Adds a value to the totals, or with a `sign` of -1 removes it.
    pub(super) fn count(&self, frame: &[u8], sign: i64) {
        let totals = &self.dictionary.totals;
        let stored = (frame.len() + size_of::<Self>()) as i64;
        for (total, amount) in [
            (&totals.values, 1),
            (&totals.plain_bytes, self.contents.len() as i64),
            (&totals.stored_bytes, stored),
        ] {
            total.fetch_add((sign * amount).cast_unsigned(), Relaxed);
        }
    }
}

/// A stored string. Its length is free, but its bytes may have to be decompressed.
#[derive(Default, Clone, Copy)]
pub(crate) struct StringRef<'a> {
    pub(super) stored: &'a [u8],
    pub(super) encoding: Option<&'a Encoding>,
}

impl<'a> StringRef<'a> {
    #[cfg(test)]
    pub(crate) fn plain(stored: &'a [u8]) -> Self {
        Self { stored, encoding: None }
    }

    #[inline]
    pub(crate) fn len(self) -> usize {
        self.encoding.map_or(self.stored.len(), |encoding| encoding.contents.len())
    }

    /// How much memory [`Self::bytes`] takes.
    pub(crate) fn buffer_len(self) -> usize {
        self.encoding.map_or(0, |_| self.len())
    }

    #[inline]
    pub(crate) fn bytes(self) -> Plain<'a> {
        self.decompressed().map_or(Plain::Stored(self.stored), Plain::Decompressed)
    }

    /// A loan of a compressed string, which is decompressed only when it is sent.
    pub(crate) fn lend_compressed(self) -> Option<Loan> {
        let value = LazyValue::new(&self.encoding?.dictionary, self.stored, self.len());
        Some(Loan::lazy(value, self.len()))
    }

    /// `None` for a plain string.
    #[inline]
    pub(crate) fn decompressed(self) -> Option<Buffer> {
        let Encoding { dictionary, streak, .. } = self.encoding?;
        Some(dictionary.decompress(self.stored, self.len(), streak.is_hot()))
    }
}

/// A compact hash whose bytes are compressed. None of its fields has an expiry time.
#[derive(Clone, Copy)]
pub(crate) struct CompressedHash<'a> {
    pub(super) frame: &'a [u8],
    pub(super) encoding: &'a Encoding,
}

impl<'a> CompressedHash<'a> {
    /// How many fields it has.
    pub(crate) fn len(self) -> usize {
        ((self.encoding.contents.0 & !Contents::HASH) >> 16) as usize + 1
    }

    fn packed(self) -> StringRef<'a> {
        StringRef { stored: self.frame, encoding: Some(self.encoding) }
    }

    #[inline(never)]
    pub(crate) fn decode(self) -> Object {
        Object::Hash(Hash::from_packed(&self.packed().bytes(), self.len()))
    }
}

impl<'a> ValueRef<'a> {
    /// The same value, but a compressed hash is decoded into `scratch` and lent from there.
    #[inline(always)]
    pub(crate) fn decoded<'s>(self, scratch: &'s mut Option<Object>) -> Decoded<'s>
    where
        'a: 's,
    {
        match self {
            Self::String(string) => Decoded::String(string),
            Self::Object(object) => Decoded::Object(object),
            Self::CompressedHash(hash) => Decoded::Object(scratch.insert(hash.decode())),
            Self::Module(module) => Decoded::Module(module),
        }
    }
}

/// A value for a reader of all its elements.
#[derive(Clone, Copy)]
pub(crate) enum Decoded<'a> {
    String(StringRef<'a>),
    Object(&'a Object),
    Module(&'a Module),
}

/// The bytes of a string.
pub(crate) enum Plain<'a> {
    Stored(&'a [u8]),
    Decompressed(Buffer),
}

impl Default for Plain<'_> {
    fn default() -> Self {
        Self::Stored(&[])
    }
}

impl Deref for Plain<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Stored(bytes) => bytes,
            Self::Decompressed(buffer) => buffer,
        }
    }
}

impl Entry {
    /// The string, empty if the value is not one.
    #[inline]
    pub(crate) fn as_string(&self) -> StringRef<'_> {
        match self.value() {
            ValueRef::String(string) => string,
            ValueRef::Module(_) | ValueRef::Object(_) | ValueRef::CompressedHash(_) => StringRef::default(),
        }
    }

    /// The bytes that compression works on: those of a string or a compact hash. Empty for other values.
    #[inline]
    pub(crate) fn compressible(&self) -> StringRef<'_> {
        match self.value() {
            ValueRef::String(string) => string,
            ValueRef::CompressedHash(hash) => hash.packed(),
            ValueRef::Object(Object::Hash(hash)) => {
                let stored = hash.packed().filter(|bytes| bytes.len() <= HASH_MAX).unwrap_or_default();
                StringRef { stored, encoding: None }
            }
            ValueRef::Module(_) | ValueRef::Object(_) => StringRef::default(),
        }
    }

    /// The same for a string that is known to be plain.
    #[inline]
    pub(crate) fn string_bytes(&self) -> &[u8] {
        assert!(self.encoding().is_none(), "a string is decompressed before it is edited");
        self.as_string().stored
    }

    /// About the size of a copy that is not compressed.
    pub(crate) fn plain_bytes(&self) -> usize {
        self.memory_bytes().max(self.compressible().len())
    }

    #[inline]
    pub(crate) fn heat(&self) -> Heat {
        match self.header().value_len >> LENGTH_BITS {
            0 => Heat::Untried,
            1 => Heat::Incompressible,
            2 => Heat::Hot,
            _ => Heat::Cooling,
        }
    }

    #[inline]
    pub(crate) fn set_heat(&mut self, heat: Heat) {
        let header = self.header();
        self.write_header(Header {
            value_len: header.value_len & LENGTH | (heat as u16) << LENGTH_BITS,
            ..header
        });
    }

    /// Compresses a value, or compresses it again. Changes nothing and returns false if it does not shrink.
    pub(crate) fn compress(&mut self, encoder: &Encoder, streak: Streak) -> bool {
        let string = self.compressible();
        let contents = match self.value() {
            _ if string.len() == 0 => None,
            ValueRef::String(_) | ValueRef::Module(_) => Contents::string(string.len()),
            ValueRef::Object(object) => Some(Contents::hash(string.len(), object.len())),
            ValueRef::CompressedHash(hash) => Some(hash.encoding.contents),
        };
        let Some(contents) = contents else { return false };
        let Some(frame) = encoder.compress(&string.bytes(), size_of::<Encoding>()) else { return false };
        if !self.is_compressed_by(encoder) || frame.len() < string.stored.len() {
            let encoding = Encoding::new(&encoder.dictionary, contents, streak);
            encoding.count(&frame, 1);
            self.reencode(Self::build_encoded(
                self.key(),
                Body::string(&frame, None),
                self.deadline(),
                Some(encoding),
            ));
        }
        true
    }

    pub(crate) fn is_compressed_by(&self, encoder: &Encoder) -> bool {
        self.encoding().is_some_and(|encoding| Arc::ptr_eq(&encoding.dictionary, &encoder.dictionary))
    }

    pub(crate) fn decompress(&mut self) {
        if let Some(streak) = self.streak_mut() {
            // Keeps it out of the codec's cache.
            *streak = Streak::default();
            let plain = match self.value() {
                ValueRef::CompressedHash(hash) => Self::object(self.key(), hash.decode(), self.deadline()),
                ValueRef::String(_) | ValueRef::Object(_) | ValueRef::Module(_) => {
                    Self::string(self.key(), &self.as_string().bytes(), self.deadline())
                }
            };
            self.reencode(plain);
        }
    }

    fn reencode(&mut self, mut new: Self) {
        new.set_origin(self.origin());
        self.replace(new);
    }
}
