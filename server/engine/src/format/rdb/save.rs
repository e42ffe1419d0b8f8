//! From a value of ours to the bytes of a payload, in the plain forms that every version of Redis reads.
//!
//! Strings that are small integers are written as integers, longer ones compressed where that makes them shorter, as
//! Redis does; but not for a copy of ours, which is written under the lock of a slot and soon read again.

use super::read::STRING_MAX;
use super::{kind, lzf, module, stream};
use crate::base::time_shift::TimeShift;
use crate::store::entry::{Decoded, ValueRef};
use crate::value::{Hash, IntegerText, Item, Object};

/// Who is to read a payload.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Version {
    /// Redis 7.2 and we.
    Current,
    /// Also servers as old as Redis 5, as a target of MIGRATE may be; but for hashes whose fields have deadlines, which
    /// would lose them there without a word, and for streams, which are as Redis 7.0 has them.
    #[default]
    Oldest,
    /// Another node of ours.
    Ours,
    /// Valkey 9: like [`Self::Oldest`], with its own form for hashes whose fields expire.
    Valkey,
}

impl Version {
    /// Only the later kind has each consumer's time of its last successful read.
    pub(super) fn stream_kind(self) -> u8 {
        match self {
            Self::Current | Self::Ours => kind::STREAM_3,
            Self::Oldest | Self::Valkey => kind::STREAM_2,
        }
    }
    pub(super) fn number(self) -> u16 {
        match self {
            Self::Current | Self::Ours => 11,
            Self::Oldest => 9,
            Self::Valkey => super::format::VALKEY,
        }
    }
}

/// The first version that has hashes whose fields have deadlines.
const EXPIRING_HASHES: u16 = 12;

/// The first version whose streams count what was added to them and read.
pub(super) const COUNTED_STREAMS: u16 = 10;

/// Shorter strings are not worth compressing.
const COMPRESS_FROM: usize = 21;

/// The same in files, which have millions of them: the encoder clears a table of 256 KiB for each that it compresses.
const COMPRESS_IN_FILES_FROM: usize = 4096;

/// Writes a value with its type, and in a file with its key between them; the number of the format's version.
pub(super) fn value(
    out: &mut Vec<u8>,
    key: Option<&[u8]>,
    value: ValueRef<'_>,
    version: Version,
    shift: TimeShift,
) -> u16 {
    value_in_parts(out, key, value, version, shift, |_| {})
}

/// The same, and calls a [`Flush`](super::parts::Flush) between the elements of a list, hash, set or sorted set.
pub(super) fn value_in_parts(
    out: &mut Vec<u8>,
    key: Option<&[u8]>,
    value: ValueRef<'_>,
    version: Version,
    shift: TimeShift,
    flush: impl Fn(&mut Vec<u8>),
) -> u16 {
    let string = match (version, key) {
        (Version::Ours, _) => plain_string,
        (Version::Current | Version::Oldest | Version::Valkey, Some(_)) => string_of_file,
        (Version::Current | Version::Oldest | Version::Valkey, None) => string,
    };
    let item = |out: &mut Vec<u8>, item: Item<'_>| {
        flush(out);
        match item {
            Item::Bytes(bytes) => string(out, bytes),
            Item::Integer(number) => integer(out, number),
        }
    };
    let begin = |out: &mut Vec<u8>, kind| {
        out.push(kind);
        key.into_iter().for_each(|key| string(out, key));
    };
    match value.decoded(&mut None) {
        Decoded::String(bytes) => {
            begin(out, kind::STRING);
            string(out, &bytes.bytes());
        }
        Decoded::Module(value) => {
            begin(out, kind::MODULE);
            module::save(out, value, string);
        }
        Decoded::Object(Object::List(list)) => {
            begin(out, kind::LIST);
            length(out, list.len());
            list.iter().for_each(|element| item(out, element));
        }
        Decoded::Object(Object::Set(set)) => {
            begin(out, kind::SET);
            length(out, set.len());
            set.iter().for_each(|member| item(out, member));
        }
        Decoded::Object(Object::Hash(hash)) if hash.has_deadlines() && version == Version::Valkey => {
            begin(out, kind::HASH_VALKEY);
            valkey_hash(out, hash, shift, item);
        }
        Decoded::Object(Object::Hash(hash)) if hash.has_deadlines() => {
            begin(out, kind::HASH_METADATA);
            expiring_hash(out, hash, shift, item);
            return EXPIRING_HASHES;
        }
        Decoded::Object(Object::Hash(hash)) => {
            begin(out, kind::HASH);
            length(out, hash.len());
            for (field, value) in hash.iter() {
                item(out, field);
                item(out, value);
            }
        }
        Decoded::Object(Object::Stream(value)) => {
            let kind = version.stream_kind();
            begin(out, kind);
            stream::save(out, value, kind, string, shift);
            return version.number().max(COUNTED_STREAMS);
        }
        Decoded::Object(Object::SortedSet(set)) => {
            begin(out, kind::ZSET);
            length(out, set.len());
            for (member, score) in set.iter() {
                item(out, member);
                out.extend_from_slice(&score.to_le_bytes());
            }
        }
    }
    version.number()
}

/// The earliest deadline and the fields, each with how much later its own is, and one more.
fn expiring_hash(out: &mut Vec<u8>, hash: &Hash, shift: TimeShift, item: impl Fn(&mut Vec<u8>, Item<'_>)) {
    let earliest = hash.next_deadline().map_or(0, |deadline| shift.apply(deadline).0);
    out.extend_from_slice(&earliest.to_le_bytes());
    length(out, hash.iter_all().count());
    let mut room = IntegerText::new();
    for (field, value) in hash.iter_all() {
        let deadline = hash.deadline(field.bytes(&mut room));
        let later = deadline.map_or(0, |deadline| shift.apply(deadline).0.saturating_sub(earliest) + 1);
        length(out, usize::try_from(later).unwrap_or(usize::MAX));
        item(out, field);
        item(out, value);
    }
}

/// Each field with its value and its expiry time, which is -1 for none.
fn valkey_hash(out: &mut Vec<u8>, hash: &Hash, shift: TimeShift, item: impl Fn(&mut Vec<u8>, Item<'_>)) {
    length(out, hash.iter_all().count());
    let mut text = IntegerText::new();
    for (field, value) in hash.iter_all() {
        let expiry = hash.deadline(field.bytes(&mut text)).map_or(u64::MAX, |expiry| shift.apply(expiry).0);
        item(out, field);
        item(out, value);
        out.extend_from_slice(&expiry.to_le_bytes());
    }
}

pub(super) fn length(out: &mut Vec<u8>, length: usize) {
    number(out, length as u64);
}

/// Any number, as a length is written.
pub(super) fn number(out: &mut Vec<u8>, length: u64) {
    match length {
        0..=0x3F => out.push(length as u8),
        0x40..=0x3FFF => out.extend_from_slice(&(0x4000 | length as u16).to_be_bytes()),
        0x4000..=0xFFFF_FFFF => {
            out.push(0x80);
            out.extend_from_slice(&(length as u32).to_be_bytes());
        }
        _ => {
            out.push(0x81);
            out.extend_from_slice(&length.to_be_bytes());
        }
    }
}

pub(super) fn string(out: &mut Vec<u8>, bytes: &[u8]) {
    if is_compressible(bytes.len()) {
        let mut packed = Vec::with_capacity(bytes.len() + bytes.len().div_ceil(32));
        lzf::compress(&mut packed, bytes);
        if packed.len() + 4 < bytes.len() {
            compressed_head(out, packed.len(), bytes.len());
            return out.extend_from_slice(&packed);
        }
    }
    plain_string(out, bytes);
}

/// Readers refuse a compressed string that claims to be very long.
pub(super) fn is_compressible(len: usize) -> bool {
    len >= COMPRESS_FROM && len as u64 <= STRING_MAX
}

/// What precedes the LZF stream of a string.
pub(super) fn compressed_head(out: &mut Vec<u8>, packed: usize, len: usize) {
    out.push(0xC3);
    length(out, packed);
    length(out, len);
}

pub(super) fn string_of_file(out: &mut Vec<u8>, bytes: &[u8]) {
    if bytes.len() < COMPRESS_IN_FILES_FROM { plain_string(out, bytes) } else { string(out, bytes) }
}

/// The same, not compressed.
pub(super) fn plain_string(out: &mut Vec<u8>, bytes: &[u8]) {
    if let Item::Integer(number) = Item::new(bytes) {
        return integer(out, number);
    }
    length(out, bytes.len());
    out.extend_from_slice(bytes);
}

pub(super) fn integer(out: &mut Vec<u8>, number: i64) {
    if let Ok(number) = i8::try_from(number) {
        out.push(0xC0);
        out.extend_from_slice(&number.to_le_bytes());
    } else if let Ok(number) = i16::try_from(number) {
        out.push(0xC1);
        out.extend_from_slice(&number.to_le_bytes());
    } else if let Ok(number) = i32::try_from(number) {
        out.push(0xC2);
        out.extend_from_slice(&number.to_le_bytes());
    } else {
        let mut room = IntegerText::new();
        let text = room.format(number).as_bytes();
        length(out, text.len());
        out.extend_from_slice(text);
    }
}
