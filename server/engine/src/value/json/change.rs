//! One change to a document, and its form in the replication log and the append log.
//!
//! The bytes are an opcode, an [`Event`] or 0, the length of the [`Location`], the location, and the operands. Numbers have
//! 32 bits, little-endian, and values are compact JSON. A new form takes a new opcode.

use std::ops::Range;

use smallvec::SmallVec;

use super::{Location, MAX_SIZE, Parsed, Value};

const SET: u8 = 1;
const REMOVE: u8 = 2;
const APPEND: u8 = 3;
const INSERT: u8 = 4;
const CUT: u8 = 5;

#[derive(Debug)]
pub(crate) struct Change<'a> {
    pub(crate) location: Location,
    pub(crate) operation: Operation<'a>,
}

#[derive(Debug)]
pub(crate) enum Operation<'a> {
    /// Replaces a value or adds a member.
    Set(Value<'a>),
    /// Removes a member. A plan turns the removal of elements into [`Self::Cut`].
    Remove,
    /// Extends a string.
    Append(&'a [u8]),
    /// Inserts elements before an index.
    Insert(usize, &'a [Parsed<'a>]),
    /// Removes ascending ranges of elements, in one pass.
    Cut(SmallVec<[Range<usize>; 2]>),
}

macro_rules! events {
    ($($variant:ident = $number:literal $name:literal,)*) => {
        /// The keyspace event of a command.
        #[derive(Debug, Clone, Copy)]
        pub(crate) enum Event {
            $($variant = $number,)*
        }

        impl Event {
            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }
        }

        pub(super) fn event(change: &[u8]) -> Option<&'static str> {
            match change.get(1)? { $($number => Some($name),)* _ => None }
        }
    };
}

events! {
    Set = 1 "json.set",
    MSet = 2 "json.mset",
    Merge = 3 "json.merge",
    Del = 4 "json.del",
    Clear = 5 "json.clear",
    Toggle = 6 "json.toggle",
    NumIncrBy = 7 "json.numincrby",
    NumMultBy = 8 "json.nummultby",
    StrAppend = 9 "json.strappend",
    ArrAppend = 10 "json.arrappend",
    ArrInsert = 11 "json.arrinsert",
    ArrPop = 12 "json.arrpop",
    ArrTrim = 13 "json.arrtrim",
    NumPowBy = 14 "json.numpowby",
}

impl Change<'_> {
    pub(crate) fn encode(&self, event: Option<Event>, mut put: impl FnMut(&[u8])) {
        let number = |number: usize| (number as u32).to_le_bytes();
        let opcode = match self.operation {
            Operation::Set(_) => SET,
            Operation::Remove => REMOVE,
            Operation::Append(_) => APPEND,
            Operation::Insert(..) => INSERT,
            Operation::Cut(_) => CUT,
        };
        put(&[opcode, event.map_or(0, |event| event as u8)]);
        put(&number(self.location.bytes().len()));
        put(self.location.bytes());
        match &self.operation {
            Operation::Set(value) => value.print(&mut put),
            Operation::Remove => {}
            Operation::Append(suffix) => put(suffix),
            Operation::Insert(index, items) => {
                put(&number(*index));
                for item in *items {
                    put(b"\n");
                    item.value().print(&mut put);
                }
            }
            Operation::Cut(ranges) => {
                ranges.iter().for_each(|range| put([range.start, range.end].map(number).as_flattened()));
            }
        }
    }
}

/// Reads untrusted bytes and lends the change to `apply`.
pub(super) fn decode(
    bytes: &[u8],
    hash_seed: u64,
    apply: impl FnOnce(&Change<'_>) -> Option<()>,
) -> Option<()> {
    let (&[opcode, _event], mut rest) = bytes.split_first_chunk()?;
    let len = take_number(&mut rest)?;
    let location = Location::decode(rest.split_off(..len)?)?;
    let parse = |text| Parsed::new(text, MAX_SIZE, hash_seed).ok();
    let (parsed, items): (Parsed<'_>, Vec<_>);
    let operation = match opcode {
        SET => {
            parsed = parse(rest)?;
            Operation::Set(parsed.value())
        }
        REMOVE if rest.is_empty() => Operation::Remove,
        APPEND if str::from_utf8(rest).is_ok() => Operation::Append(rest),
        INSERT => {
            let index = take_number(&mut rest)?;
            items =
                rest.strip_prefix(b"\n")?.split(|&byte| byte == b'\n').map(parse).collect::<Option<_>>()?;
            Operation::Insert(index, &items)
        }
        CUT => {
            let mut ranges = SmallVec::new();
            while !rest.is_empty() {
                ranges.push(take_number(&mut rest)?..take_number(&mut rest)?);
            }
            Operation::Cut(ranges)
        }
        _ => return None,
    };
    apply(&Change { location, operation })
}

fn take_number(rest: &mut &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?) as usize)
}
