//! MessagePack as values of Lua.
//!
//! Tables that are being read are kept on a stack of their own, so that how deep they are in each other is no matter of the
//! thread's stack. Nothing is set aside for a length before its bytes are there.

use std::ffi::c_int;

use mlua::{Error, Lua};

use crate::arguments::located;
use crate::stack::{Builder, Step};

/// How many values are returned at once, as many as the stack of Lua holds.
pub(super) const RESULTS_MAX: usize = 7900;

/// How deep tables are in each other.
const DEPTH_MAX: usize = 3900;

/// Why a string is not read.
#[derive(Debug)]
pub(super) enum Unreadable {
    /// It is too short.
    Missing,
    /// It has a type that there is no value for.
    BadFormat,
    /// It has more values, or deeper ones, than Lua's stack holds.
    TooMany,
    /// The interpreter refused a value.
    Refused(Error),
}

impl Unreadable {
    /// The error that the script sees.
    pub(super) fn raised(self, lua: &Lua) -> Error {
        match self {
            Self::Missing => located(lua, "Missing bytes in input."),
            Self::BadFormat => located(lua, "Bad data format in input."),
            Self::TooMany => located(
                lua,
                "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)",
            ),
            Self::Refused(error) => error,
        }
    }
}

impl From<Error> for Unreadable {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

/// A table that is being read, and how many elements or members are still to come.
enum Open {
    Array { next: c_int, left: usize },
    Map { has_key: bool, left: usize },
}

/// What begins at a place.
enum Piece<'a> {
    Value(Step<'a>),
    Array(usize),
    Map(usize),
}

/// A cursor over the string.
pub(super) struct Reader<'a> {
    bytes: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    pub(super) fn is_done(&self) -> bool {
        self.bytes.is_empty()
    }

    /// How many bytes are left.
    pub(super) fn left(&self) -> usize {
        self.bytes.len()
    }

    /// Pushes the next value, whole.
    pub(super) fn value(&mut self, builder: &mut Builder) -> Result<(), Unreadable> {
        let mut open: Vec<Open> = Vec::new();
        loop {
            let (step, begun) = match self.piece()? {
                Piece::Value(step) => (step, None),
                Piece::Array(0) | Piece::Map(0) => (Step::Table, None),
                Piece::Array(left) => (Step::Table, Some(Open::Array { next: 1, left })),
                Piece::Map(left) => (Step::Table, Some(Open::Map { has_key: false, left })),
            };
            builder.apply(step)?;
            match begun {
                Some(_) if open.len() >= DEPTH_MAX => return Err(Unreadable::TooMany),
                Some(table) => open.push(table),
                None => store(&mut open, builder)?,
            }
            if open.is_empty() {
                return Ok(());
            }
        }
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], Unreadable> {
        let (taken, rest) = self.bytes.split_at_checked(len).ok_or(Unreadable::Missing)?;
        self.bytes = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Unreadable> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    fn string(&mut self, len: usize) -> Result<Piece<'a>, Unreadable> {
        Ok(Piece::Value(Step::String(self.take(len)?)))
    }

    /// A length of two bytes or of four.
    fn short(&mut self) -> Result<usize, Unreadable> {
        Ok(u16::from_be_bytes(self.array()?).into())
    }

    fn long(&mut self) -> Result<usize, Unreadable> {
        Ok(u32::from_be_bytes(self.array()?) as usize)
    }

    fn piece(&mut self) -> Result<Piece<'a>, Unreadable> {
        let [first] = self.array()?;
        let low = usize::from(first & 0x0f);
        let number = match first {
            0x00..=0x7f => f64::from(first),
            0xe0..=0xff => f64::from(first.cast_signed()),
            0xcc => f64::from(u8::from_be_bytes(self.array()?)),
            0xcd => f64::from(u16::from_be_bytes(self.array()?)),
            0xce => f64::from(u32::from_be_bytes(self.array()?)),
            0xcf => u64::from_be_bytes(self.array()?) as f64,
            0xd0 => f64::from(i8::from_be_bytes(self.array()?)),
            0xd1 => f64::from(i16::from_be_bytes(self.array()?)),
            0xd2 => f64::from(i32::from_be_bytes(self.array()?)),
            0xd3 => i64::from_be_bytes(self.array()?) as f64,
            0xca => f64::from(f32::from_be_bytes(self.array()?)),
            0xcb => f64::from_be_bytes(self.array()?),
            0xc0 => return Ok(Piece::Value(Step::Nil)),
            0xc2 | 0xc3 => return Ok(Piece::Value(Step::Boolean(first == 0xc3))),
            0xa0..=0xbf => return self.string(usize::from(first & 0x1f)),
            0xd9 => {
                let [len] = self.array()?;
                return self.string(len.into());
            }
            0xda => {
                let len = self.short()?;
                return self.string(len);
            }
            0xdb => {
                let len = self.long()?;
                return self.string(len);
            }
            0x90..=0x9f => return Ok(Piece::Array(low)),
            0xdc => return Ok(Piece::Array(self.short()?)),
            0xdd => return Ok(Piece::Array(self.long()?)),
            0x80..=0x8f => return Ok(Piece::Map(low)),
            0xde => return Ok(Piece::Map(self.short()?)),
            0xdf => return Ok(Piece::Map(self.long()?)),
            0xc1 | 0xc4..=0xc9 | 0xd4..=0xd8 => return Err(Unreadable::BadFormat),
        };
        Ok(Piece::Value(Step::Number(number)))
    }
}

/// Stores the value on top in the innermost table. A table that is complete then goes into the one around it.
fn store(open: &mut Vec<Open>, builder: &mut Builder) -> mlua::Result<()> {
    while let Some(table) = open.last_mut() {
        let left = match table {
            Open::Array { next, left } => {
                builder.apply(Step::SetElement(*next))?;
                *next = next.saturating_add(1);
                left
            }
            Open::Map { has_key, left } => {
                *has_key = !*has_key;
                if *has_key {
                    break;
                }
                builder.apply(Step::SetField)?;
                left
            }
        };
        *left -= 1;
        if *left > 0 {
            break;
        }
        open.pop();
    }
    Ok(())
}
