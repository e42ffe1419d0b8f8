//! From bytes to the record that they are, or to what is wrong with them.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;

use super::{ANNOUNCED, KIND_BITS, RECORD_MAX, VERSION, WHOLE_MODULE, kind, subkind};
use crate::base::End;
use crate::base::notice::{Classes, Event};
use crate::store::effect::{Effect, Indexes};
use crate::store::slot::Place;
use crate::store::stamp::Used;
use crate::value::module::ModuleKind;

const HISTORY_HEAD: u8 = VERSION << KIND_BITS | kind::HISTORY;

/// Why bytes are no record. The words are those of the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// It says that it is longer than any.
    #[error("the record has {0} bytes; the limit is {RECORD_MAX}")]
    TooLong(u64),
    /// It is of another version.
    #[error("unsupported record version {0}; this release reads up to version {ANNOUNCED}")]
    Version(u8),
    /// There is no such kind.
    #[error("unknown record type {0}")]
    Kind(u8),
    /// It ends within that field.
    #[error("the record's {0} is truncated")]
    CutOff(&'static str),
    /// That field has none of the values it can have.
    #[error("the record's {0} is invalid")]
    Value(&'static str),
    /// It goes on behind its last field.
    #[error("the record has {0} trailing bytes")]
    Trailing(usize),
    /// The key is not of that slot.
    #[error("the record's key does not belong to slot {0}")]
    OtherSlot(Slot),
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
    /// Its keyspace events follow as records of their own.
    pub is_announced: bool,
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
    /// Nothing changes: replicas publish it.
    Event(Event<'a>),
}

/// What matters about a record when several threads apply a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    Plain,
    GroupHeader,
    /// It can put entries into a stream that a blocked client reads.
    MayServeReader,
    /// Its work grows with the slot, or with a capacity.
    Slow,
    /// It changes another slot too.
    Move,
}

impl<'a> Change<'a> {
    /// The key that changed; none if all of the slot did.
    pub fn key(&self) -> Option<&'a [u8]> {
        match self {
            Self::Effect(effect) => effect.key(),
            Self::Object { key, .. } | Self::Event(Event { key, .. }) => Some(key),
        }
    }
}

impl<'a> Record<'a> {
    /// The record that the bytes begin with, and how many it takes; `None` if they end within it.
    pub fn read(bytes: &'a [u8]) -> Result<Option<(Self, usize)>, Malformed> {
        let Some((fields, taken)) = frame(bytes)? else { return Ok(None) };
        Ok(Some((Self::of(fields)?, taken)))
    }

    /// The eviction history in the record that the bytes begin with, if it has any.
    #[inline]
    pub(crate) fn history(bytes: &[u8]) -> Option<Used> {
        let (mut fields, _) = frame(bytes).ok()??;
        (fields.rest.first() == Some(&HISTORY_HEAD))
            .then(|| fields.begin().and_then(|_| fields.used()).ok())?
    }

    /// Whether the bytes are one record that empties a slot.
    #[inline]
    pub fn is_flush(bytes: &[u8]) -> bool {
        matches!(*bytes, [0..0x80, head, ..] if head == VERSION << KIND_BITS | kind::FLUSH_SLOT)
    }

    /// Of which slot the record is that the bytes begin with, and how many it takes; nothing else of it is looked at.
    #[inline]
    pub fn slot_of(bytes: &'a [u8]) -> Result<Option<(Slot, usize)>, Malformed> {
        Ok(header(bytes)?.map(|(_, place, taken)| (place.slot, taken)))
    }

    /// The other slot that the record changes which the bytes begin with, if it moves a key.
    #[inline]
    pub fn destination(bytes: &[u8]) -> Option<Slot> {
        let (head, ..) = header(bytes).ok()??;
        if head & kind::EXTENDED == kind::EXTENDED { Record::read_destination(bytes) } else { None }
    }

    #[cold]
    fn read_destination(bytes: &[u8]) -> Option<Slot> {
        let Change::Effect(Effect::Move { to, .. }) = Record::read(bytes).ok()??.0.change else {
            return None;
        };
        Some(Slot::of_key(to))
    }

    /// Like [`Self::slot_of`], with the record's class and database.
    #[inline]
    pub(crate) fn classify(bytes: &[u8]) -> Result<Option<(Class, Place, usize)>, Malformed> {
        let Some((head, place, taken)) = header(bytes)? else { return Ok(None) };
        let class = match head & ((1 << KIND_BITS) - 1) {
            kind::GROUP => Class::GroupHeader,
            kind::STREAM | kind::RENAME | kind::SET_OBJECT => Class::MayServeReader,
            kind::SWAP_SLOT | kind::FLUSH_SLOT | kind::RESERVE => Class::Slow,
            kind::EXTENDED if Record::destination(bytes).is_some() => Class::Move,
            _ => Class::Plain,
        };
        Ok(Some((class, place, taken)))
    }

    /// The definitions in the record that the bytes begin with, if that is a whole record of search indexes.
    pub fn indexes(bytes: &'a [u8]) -> Result<Option<&'a [u8]>, Malformed> {
        let Some((mut fields, _)) = frame(bytes)? else { return Ok(None) };
        if fields.begin()?.0 != VERSION << KIND_BITS | kind::DEFINITIONS {
            return Ok(None);
        }
        if fields.byte("subkind")? != 0 {
            return Err(Malformed::Value("subkind"));
        }
        let definitions = fields.bytes("definitions")?;
        if fields.rest.is_empty() {
            Ok(Some(definitions))
        } else {
            Err(Malformed::Trailing(fields.rest.len()))
        }
    }

    /// The name and code in the record that the bytes begin with, if that is a whole record of a function library.
    #[expect(clippy::type_complexity, reason = "a name, and code that may be absent")]
    pub fn library(bytes: &'a [u8]) -> Result<Option<(&'a str, Option<&'a [u8]>)>, Malformed> {
        let Some((mut fields, _)) = frame(bytes)? else { return Ok(None) };
        if fields.begin()?.0 != VERSION << KIND_BITS | kind::LIBRARY {
            return Ok(None);
        }
        let name = str::from_utf8(fields.bytes("name")?).map_err(|_| Malformed::Value("name"))?;
        let code = match fields.byte("code")? {
            0 => None,
            1 => Some(fields.bytes("code")?),
            _ => return Err(Malformed::Value("code")),
        };
        if fields.rest.is_empty() {
            Ok(Some((name, code)))
        } else {
            Err(Malformed::Trailing(fields.rest.len()))
        }
    }

    /// How many bytes the record will take that these are the beginning of, if they tell that and it may be so long.
    pub fn length_of(bytes: &[u8]) -> Option<usize> {
        let mut fields = Fields { rest: bytes };
        let length = fields.number("length").ok().filter(|length| *length <= RECORD_MAX)?;
        usize::try_from(length).ok()?.checked_add(bytes.len() - fields.rest.len())
    }

    /// How many bytes the whole records among these [reserve](Effect::Reserve), up to the first that is malformed.
    pub fn reserved(mut bytes: &'a [u8]) -> usize {
        let mut sum = 0_usize;
        while let Ok(Some((record, taken))) = Self::read(bytes) {
            if let Change::Effect(Effect::Reserve { capacity, .. }) = record.change {
                sum = sum.saturating_add(capacity);
            } else if let Change::Effect(Effect::ChangeModule { kind, bytes, .. }) = record.change {
                sum = sum.saturating_add(ModuleKind::numbered(kind).map_or(0, |kind| kind.reserves(bytes)));
            }
            bytes = &bytes[taken..];
        }
        sum
    }

    fn of(mut fields: Fields<'a>) -> Result<Self, Malformed> {
        let (mut head, db, slot) = fields.begin()?;
        if head == HISTORY_HEAD {
            fields.used()?;
            let inner = fields.begin()?;
            if (inner.1, inner.2) != (db, slot) {
                return Err(Malformed::Value("slot"));
            }
            head = inner.0;
        }
        let change = change(&mut fields, head & ((1 << KIND_BITS) - 1))?;
        if !fields.rest.is_empty() {
            return Err(Malformed::Trailing(fields.rest.len()));
        }
        // A key in another slot's table would be found by nobody.
        let is_elsewhere = |key| Slot::of_key(key) != slot;
        if change.key().is_some_and(is_elsewhere)
            || matches!(change, Change::Effect(Effect::Rename { to, .. }) if is_elsewhere(to))
        {
            return Err(Malformed::OtherSlot(slot));
        }
        Ok(Self { db, slot, change, is_announced: head >> KIND_BITS == ANNOUNCED })
    }
}

/// The head, place and length of a whole record. One thread reads these of all records, so the usual forms have a short path.
#[inline(always)]
fn header(bytes: &[u8]) -> Result<Option<(u8, Place, usize)>, Malformed> {
    let (taken, body) = match bytes {
        [len @ 4..0x80, body @ ..] => (1 + usize::from(*len), body),
        [low @ 0x80..=0xFF, high @ 1..0x80, body @ ..] => {
            (2 + usize::from(low & 0x7F) + (usize::from(*high) << 7), body)
        }
        _ => return any_header(bytes),
    };
    if let [head, db @ 0..0x80, low, high, ..] = *body
        && matches!(head >> KIND_BITS, VERSION | ANNOUNCED)
        && taken <= bytes.len()
        && let Some(slot) = Slot::new(u16::from_le_bytes([low, high]))
    {
        return Ok(Some((head, Place { db: db.into(), slot }, taken)));
    }
    any_header(bytes)
}

fn any_header(bytes: &[u8]) -> Result<Option<(u8, Place, usize)>, Malformed> {
    let Some((mut fields, taken)) = frame(bytes)? else { return Ok(None) };
    let (head, db, slot) = fields.begin()?;
    Ok(Some((head, Place { db, slot }, taken)))
}

/// The fields of the record that the bytes begin with, and how many it takes; `None` if they end within it.
pub(super) fn frame(bytes: &[u8]) -> Result<Option<(Fields<'_>, usize)>, Malformed> {
    let mut fields = Fields { rest: bytes };
    let length = match fields.number("length") {
        Err(Malformed::CutOff(_)) => return Ok(None),
        length => length?,
    };
    if length > RECORD_MAX {
        return Err(Malformed::TooLong(length));
    }
    let Some(body) = usize::try_from(length).ok().and_then(|length| fields.rest.get(..length)) else {
        return Ok(None);
    };
    let taken = bytes.len() - fields.rest.len() + body.len();
    Ok(Some((Fields { rest: body }, taken)))
}

fn change<'a>(fields: &mut Fields<'a>, kind: u8) -> Result<Change<'a>, Malformed> {
    let mut key = || fields.bytes("key");
    let effect = match kind {
        kind::SET => {
            let (key, deadline) = (key()?, fields.deadline()?);
            Effect::Set { key, deadline, value: fields.bytes("value")? }
        }
        kind::SET_RANGE => {
            let key = key()?;
            let offset = fields.count("offset")?;
            let bytes = fields.bytes("value")?;
            // No allocation is that large.
            if isize::try_from(offset).is_err() {
                return Err(Malformed::Value("offset"));
            }
            Effect::SetRange { key, offset, bytes }
        }
        kind::MODULE => module_effect(key()?, fields.byte("subkind")?, fields.bytes("value")?),
        kind::SET_OBJECT => {
            let (key, deadline) = (key()?, fields.deadline()?);
            return Ok(Change::Object { key, deadline, bytes: fields.rest() });
        }
        kind::DELETE => Effect::Delete { key: key()? },
        kind::EXPIRE => Effect::Expire { key: key()? },
        kind::RESERVE => Effect::Reserve { key: key()?, capacity: fields.count("capacity")? },
        kind::RENAME => Effect::Rename { key: key()?, to: key()? },
        kind::DEADLINE => Effect::Deadline { key: key()?, deadline: fields.deadline()? },
        kind::HASH_SET => {
            Effect::HashSet { key: key()?, field: fields.bytes("field")?, value: fields.bytes("value")? }
        }
        kind::HASH_DEADLINE => {
            Effect::HashDeadline { key: key()?, field: fields.bytes("field")?, deadline: fields.deadline()? }
        }
        kind::HASH_DELETE => Effect::HashDelete { key: key()?, field: fields.bytes("field")? },
        kind::HASH_EXPIRE => Effect::HashExpire { key: key()?, field: fields.bytes("field")? },
        kind::LIST_PUSH => {
            Effect::ListPush { key: key()?, end: fields.end()?, element: fields.bytes("element")? }
        }
        kind::LIST_POP => Effect::ListPop { key: key()?, end: fields.end()?, count: fields.count("count")? },
        kind::LIST_INSERT => Effect::ListInsert {
            key: key()?,
            index: fields.count("index")?,
            element: fields.bytes("element")?,
        },
        kind::LIST_SET => {
            Effect::ListSet { key: key()?, index: fields.count("index")?, element: fields.bytes("element")? }
        }
        kind::LIST_REMOVE => Effect::ListRemove {
            key: key()?,
            from: fields.end()?,
            indexes: Indexes(fields.bytes("indexes")?),
            element: fields.bytes("element")?,
        },
        kind::SET_ADD => Effect::SetAdd { key: key()?, member: fields.bytes("member")? },
        kind::SET_REMOVE => Effect::SetRemove { key: key()?, member: fields.bytes("member")? },
        kind::SORTED_SET_ADD => {
            Effect::SortedSetAdd { key: key()?, member: fields.bytes("member")?, score: fields.score()? }
        }
        kind::SORTED_SET_REMOVE => Effect::SortedSetRemove { key: key()?, member: fields.bytes("member")? },
        kind::STREAM => Effect::Stream { key: key()?, change: fields.stream_change()? },
        kind::SWAP_SLOT => Effect::SwapSlot { with: fields.count("other database")? },
        kind::FLUSH_SLOT => Effect::FlushSlot,
        kind::EXTENDED => return extended(fields),
        unknown => return Err(Malformed::Kind(unknown)),
    };
    Ok(Change::Effect(effect))
}

#[cold]
fn extended<'a>(fields: &mut Fields<'a>) -> Result<Change<'a>, Malformed> {
    match fields.byte("subkind")? {
        subkind::MOVE => {
            let key = fields.bytes("key")?;
            Ok(Change::Effect(Effect::Move {
                key,
                db: fields.count("other database")?,
                to: fields.bytes("key")?,
            }))
        }
        subkind::EVENT => {
            let key = fields.bytes("key")?;
            let class = u32::try_from(fields.number("class")?).map_err(|_| Malformed::Value("class"))?;
            let name = str::from_utf8(fields.bytes("name")?).map_err(|_| Malformed::Value("name"))?;
            Ok(Change::Event(Event { class: Classes::from_bits_retain(class), name, key }))
        }
        _ => Err(Malformed::Value("subkind")),
    }
}

/// The effect that a module record with that subkind holds.
pub(super) fn module_effect<'a>(key: &'a [u8], subkind: u8, bytes: &'a [u8]) -> Effect<'a> {
    match subkind {
        WHOLE_MODULE => Effect::SetModule { key, bytes },
        kind => Effect::ChangeModule { key, kind, bytes },
    }
}

/// What is left of a record.
pub(super) struct Fields<'a> {
    rest: &'a [u8],
}

impl<'a> Fields<'a> {
    /// What every record begins with: its head, its database and its slot.
    pub(super) fn begin(&mut self) -> Result<(u8, usize, Slot), Malformed> {
        let head = self.byte("head")?;
        if !matches!(head >> KIND_BITS, VERSION | ANNOUNCED) {
            return Err(Malformed::Version(head >> KIND_BITS));
        }
        let db = self.count("database")?;
        let slot = Slot::new(u16::from_le_bytes(self.array("slot")?)).ok_or(Malformed::Value("slot"))?;
        Ok((head, db, slot))
    }

    fn take(&mut self, len: usize, name: &'static str) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(Malformed::CutOff(name))?;
        self.rest = rest;
        Ok(taken)
    }

    pub(super) fn array<const N: usize>(&mut self, name: &'static str) -> Result<[u8; N], Malformed> {
        self.take(N, name)?.try_into().map_err(|_| Malformed::CutOff(name))
    }

    pub(super) fn byte(&mut self, name: &'static str) -> Result<u8, Malformed> {
        Ok(self.array::<1>(name)?[0])
    }

    /// A number; one that is written longer than it must be is none, nor is one of more than 64 bits.
    pub(super) fn number(&mut self, name: &'static str) -> Result<u64, Malformed> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.byte(name)?;
            let bits = u64::from(byte & 0x7F);
            if bits << shift >> shift != bits {
                break;
            }
            number |= bits << shift;
            if byte < 0x80 {
                return if byte == 0 && shift > 0 { Err(Malformed::Value(name)) } else { Ok(number) };
            }
        }
        Err(Malformed::Value(name))
    }

    fn count(&mut self, name: &'static str) -> Result<usize, Malformed> {
        usize::try_from(self.number(name)?).map_err(|_| Malformed::Value(name))
    }

    pub(super) fn bytes(&mut self, name: &'static str) -> Result<&'a [u8], Malformed> {
        let len = self.count(name)?;
        self.take(len, name)
    }

    fn used(&mut self) -> Result<Used, Malformed> {
        let idle = self.optional("idle time")?.map(|seconds| seconds.saturating_mul(1000));
        let count = self.optional("counter")?.map(u8::try_from).transpose();
        Ok(Used { idle, count: count.map_err(|_| Malformed::Value("counter"))? })
    }

    fn deadline(&mut self) -> Result<Option<Timestamp>, Malformed> {
        Ok(self.optional("deadline")?.map(Timestamp))
    }

    pub(super) fn optional(&mut self, name: &'static str) -> Result<Option<u64>, Malformed> {
        match self.byte(name)? {
            0 => Ok(None),
            1 => self.number(name).map(Some),
            _ => Err(Malformed::Value(name)),
        }
    }

    pub(super) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    fn end(&mut self) -> Result<End, Malformed> {
        const NAME: &str = "end of the list";
        match self.byte(NAME)? {
            0 => Ok(End::Left),
            1 => Ok(End::Right),
            _ => Err(Malformed::Value(NAME)),
        }
    }

    fn score(&mut self) -> Result<f64, Malformed> {
        let score = f64::from_le_bytes(self.array("score")?);
        if score.is_nan() { Err(Malformed::Value("score")) } else { Ok(score) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_short_path_reads_the_same_headers() {
        let edges = [0, 1, 3, 4, VERSION << KIND_BITS, 0x7F, 0x80];
        for number in 0..edges.len().pow(6) {
            let mut bytes = [0; 131];
            for (byte, position) in bytes.iter_mut().zip(0..6) {
                *byte = edges[number / edges.len().pow(position) % edges.len()];
            }
            for len in [5, 131] {
                assert_eq!(header(&bytes[..len]), any_header(&bytes[..len]), "{bytes:?}");
            }
        }
    }
}
