//! From an effect to the bytes of its record.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;

use super::{ANNOUNCED, KIND_BITS, LIBRARY_SLOT, RECORD_MAX, VERSION, WHOLE_MODULE, kind, subkind};
use crate::base::End;
use crate::base::notice::Event;
use crate::format::rdb;
use crate::store::effect::Effect;
use crate::store::stamp::Used;

/// An effect's record would be longer than [`RECORD_MAX`]: who follows the log must be given the slot anew.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the effect needs a record of {0} bytes; the limit is {RECORD_MAX}")]
pub struct TooLong(pub u64);

/// Appends the record of an effect. If it would be too long, nothing is appended.
pub fn append(out: &mut Vec<u8>, db: usize, slot: Slot, effect: &Effect<'_>) -> Result<(), TooLong> {
    append_within(RECORD_MAX, out, db, slot, effect)
}

/// The same with the eviction history that the effect's key has afterwards, unless that is empty.
pub(crate) fn append_used(
    out: &mut Vec<u8>,
    db: usize,
    slot: Slot,
    effect: &Effect<'_>,
    used: Used,
) -> Result<(), TooLong> {
    framed(RECORD_MAX, out, db, slot, |body| {
        if used != Used::default() {
            body.of(kind::HISTORY)
                .optional(used.idle.map(|idle| idle / 1000))
                .optional(used.count.map(u64::from));
        }
        fields(body, effect).flush();
    })
}

/// Appends the record of a keyspace event.
pub fn append_event(out: &mut Vec<u8>, db: usize, slot: Slot, event: &Event<'_>) -> Result<(), TooLong> {
    framed(RECORD_MAX, out, db, slot, |body| {
        let body = body.of(kind::EXTENDED).byte(subkind::EVENT).bytes(event.key);
        body.number(event.class.bits().into()).bytes(event.name.as_bytes());
    })
}

/// Says in an effect's record that its events follow, so that a replica derives none. One about a whole slot has no events.
pub fn mark_announced(record: &mut [u8]) {
    let length_len = record.iter().position(|byte| *byte < 0x80).map_or(record.len(), |last| last + 1);
    if let Some(head) = record.get_mut(length_len)
        && let own = *head & ((1 << KIND_BITS) - 1)
        && !matches!(own, kind::FLUSH_SLOT | kind::SWAP_SLOT)
    {
        *head = ANNOUNCED << KIND_BITS | own;
    }
}

/// Appends the record of a function library's new code, or of its deletion. Only append logs have these.
pub fn append_library(out: &mut Vec<u8>, name: &str, code: Option<&[u8]>) {
    let begin = out.len();
    let mut body = Body { out: &mut *out, small: 0, used: 8, db: 0, slot: LIBRARY_SLOT };
    body.of(kind::LIBRARY).bytes(name.as_bytes()).byte(u8::from(code.is_some()));
    if let Some(code) = code {
        body.bytes(code);
    }
    body.flush();
    make_room(out, begin, (out.len() - begin - 1) as u64);
}

/// Appends the record of all search indexes' definitions. Only append logs have these.
pub fn append_indexes(out: &mut Vec<u8>, definitions: &[u8]) {
    let begin = out.len();
    let mut body = Body { out: &mut *out, small: 0, used: 8, db: 0, slot: LIBRARY_SLOT };
    body.of(kind::DEFINITIONS).byte(0).bytes(definitions);
    body.flush();
    make_room(out, begin, (out.len() - begin - 1) as u64);
}

pub(super) fn append_within(
    limit: u64,
    out: &mut Vec<u8>,
    db: usize,
    slot: Slot,
    effect: &Effect<'_>,
) -> Result<(), TooLong> {
    framed(limit, out, db, slot, |body| _ = fields(body, effect).flush())
}

#[inline]
fn framed(
    limit: u64,
    out: &mut Vec<u8>,
    db: usize,
    slot: Slot,
    write: impl FnOnce(&mut Body<'_>),
) -> Result<(), TooLong> {
    let begin = out.len();
    // Most records are shorter than 128 bytes, so one byte is left for the length.
    let mut body = Body { out: &mut *out, small: 0, used: 8, db, slot };
    write(&mut body);
    let length = (out.len() - begin - 1) as u64;
    if length > limit {
        out.truncate(begin);
        return Err(TooLong(length));
    }
    match u8::try_from(length) {
        Ok(short) if short <= 0x7F => out[begin] = short,
        Ok(_) | Err(_) => make_room(out, begin, length),
    }
    Ok(())
}

/// Writes a length that takes more than the one byte that was left for it.
fn make_room(out: &mut Vec<u8>, begin: usize, length: u64) {
    let mut room = [0; 10];
    let taken = number(&mut room, length);
    let (end, more) = (out.len(), taken - 1);
    out.resize(end + more, 0);
    out.copy_within(begin + 1..end, begin + 1 + more);
    out[begin..=begin + more].copy_from_slice(&room[..taken]);
}

// Keeps the body in registers on the write path, although slot copies call this too.
#[inline(always)]
fn fields<'b, 'o>(body: &'b mut Body<'o>, effect: &Effect<'_>) -> &'b mut Body<'o> {
    match *effect {
        Effect::Set { key, value, deadline } => body.of(kind::SET).bytes(key).deadline(deadline).bytes(value),
        Effect::SetRange { key, offset, bytes } => {
            body.of(kind::SET_RANGE).bytes(key).count(offset).bytes(bytes)
        }
        Effect::Reserve { key, capacity } => body.of(kind::RESERVE).bytes(key).count(capacity),
        Effect::SetObject { key, object, deadline } => body
            .of(kind::SET_OBJECT)
            .bytes(key)
            .deadline(deadline)
            .rest(|out| rdb::append_object(out, object)),
        Effect::Delete { key } => body.of(kind::DELETE).bytes(key),
        Effect::Expire { key } => body.of(kind::EXPIRE).bytes(key),
        Effect::Rename { key, to } => body.of(kind::RENAME).bytes(key).bytes(to),
        Effect::Move { key, db, to } => {
            body.of(kind::EXTENDED).byte(subkind::MOVE).bytes(key).count(db).bytes(to)
        }
        Effect::Deadline { key, deadline } => body.of(kind::DEADLINE).bytes(key).deadline(deadline),
        Effect::HashSet { key, field, value } => body.of(kind::HASH_SET).bytes(key).bytes(field).bytes(value),
        Effect::HashDeadline { key, field, deadline } => {
            body.of(kind::HASH_DEADLINE).bytes(key).bytes(field).deadline(deadline)
        }
        Effect::HashDelete { key, field } => body.of(kind::HASH_DELETE).bytes(key).bytes(field),
        Effect::HashExpire { key, field } => body.of(kind::HASH_EXPIRE).bytes(key).bytes(field),
        Effect::ListPush { key, end, element } => body.of(kind::LIST_PUSH).bytes(key).end(end).bytes(element),
        Effect::ListPop { key, end, count } => body.of(kind::LIST_POP).bytes(key).end(end).count(count),
        Effect::ListInsert { key, index, element } => {
            body.of(kind::LIST_INSERT).bytes(key).count(index).bytes(element)
        }
        Effect::ListSet { key, index, element } => {
            body.of(kind::LIST_SET).bytes(key).count(index).bytes(element)
        }
        Effect::ListRemove { key, from, indexes, element } => {
            body.of(kind::LIST_REMOVE).bytes(key).end(from).bytes(indexes.0).bytes(element)
        }
        Effect::SetAdd { key, member } => body.of(kind::SET_ADD).bytes(key).bytes(member),
        Effect::SetRemove { key, member } => body.of(kind::SET_REMOVE).bytes(key).bytes(member),
        Effect::SortedSetAdd { key, member, score } => {
            body.of(kind::SORTED_SET_ADD).bytes(key).bytes(member).score(score)
        }
        Effect::SortedSetRemove { key, member } | Effect::SortedSetPop { key, member, .. } => {
            body.of(kind::SORTED_SET_REMOVE).bytes(key).bytes(member)
        }
        Effect::Stream { key, change } => body.of(kind::STREAM).bytes(key).stream_change(change),
        Effect::SetModule { key, bytes } => body.of(kind::MODULE).bytes(key).byte(WHOLE_MODULE).bytes(bytes),
        Effect::ChangeModule { key, kind, bytes } => body.of(kind::MODULE).bytes(key).byte(kind).bytes(bytes),
        Effect::SwapSlot { with } => body.of(kind::SWAP_SLOT).count(with),
        Effect::FlushSlot => body.of(kind::FLUSH_SLOT),
    }
}

/// Writes a number at the beginning of a room that is long enough for it; how many bytes it takes, ten at most.
pub(super) fn number(room: &mut [u8], mut number: u64) -> usize {
    let mut len = 0;
    while number > 0x7F {
        room[len] = number as u8 | 0x80;
        number >>= 7;
        len += 1;
    }
    room[len] = number as u8;
    len + 1
}

/// No effect has more bytes of numbers in a row, with those of the record's head.
const SMALL_MAX: usize = 40;

/// A record behind its length. Numbers gather in a word until there is a text to go behind them: a vector that grows by one byte
/// at a time costs more than the record. In memory they would be written one by one and read all at once, and the processor waits
/// for that.
pub(super) struct Body<'o> {
    out: &'o mut Vec<u8>,
    /// The lowest byte is the first.
    small: u64,
    /// How many bits of it are.
    used: u32,
    db: usize,
    slot: Slot,
}

impl Body<'_> {
    /// Begins it.
    fn of(&mut self, kind: u8) -> &mut Self {
        let (db, [low, high]) = (self.db, self.slot.number().to_le_bytes());
        self.byte(VERSION << KIND_BITS | kind).count(db).byte(low).byte(high)
    }

    #[inline]
    pub(super) fn byte(&mut self, byte: u8) -> &mut Self {
        if self.used == u64::BITS {
            self.flush();
        }
        self.small |= u64::from(byte) << self.used;
        self.used += u8::BITS;
        self
    }

    #[inline]
    fn flush(&mut self) -> &mut Self {
        // All of them, because so many bytes are copied without a call; what is too much goes again.
        let end = self.out.len() + (self.used / u8::BITS) as usize;
        self.out.extend_from_slice(&self.small.to_le_bytes());
        self.out.truncate(end);
        (self.small, self.used) = (0, 0);
        self
    }

    #[inline]
    pub(super) fn number(&mut self, mut value: u64) -> &mut Self {
        while value > 0x7F {
            self.byte(value as u8 | 0x80);
            value >>= 7;
        }
        self.byte(value as u8)
    }

    #[inline]
    fn count(&mut self, count: usize) -> &mut Self {
        self.number(count as u64)
    }

    #[inline]
    pub(super) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        // With the rest of the record: a long text is not to be moved again for a few bytes.
        let wanted = bytes.len() + 2 * SMALL_MAX;
        if self.out.capacity() - self.out.len() < wanted {
            self.out.reserve(wanted);
        }
        self.count(bytes.len()).flush();
        self.out.extend_from_slice(bytes);
        self
    }

    #[inline]
    fn deadline(&mut self, deadline: Option<Timestamp>) -> &mut Self {
        self.optional(deadline.map(|deadline| deadline.0))
    }

    #[inline]
    pub(super) fn optional(&mut self, number: Option<u64>) -> &mut Self {
        self.byte(u8::from(number.is_some()));
        match number {
            Some(number) => self.number(number),
            None => self,
        }
    }

    fn end(&mut self, end: End) -> &mut Self {
        self.byte(match end {
            End::Left => 0,
            End::Right => 1,
        })
    }

    fn score(&mut self, score: f64) -> &mut Self {
        self.flush();
        self.out.extend_from_slice(&score.to_le_bytes());
        self
    }

    /// Ends it with what needs no length.
    pub(super) fn rest(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> &mut Self {
        self.flush();
        write(self.out);
        self
    }
}
