//! What a script returns becomes its reply.
//!
//! Tables follow the convention in [`crate::stack`], and an array ends at its first nil. A result may contain itself, or one thing
//! very often, so depth and length have limits.

use std::convert::Infallible;
use std::ffi::c_int;

use nuthatch_proto::outcome::Outcome;
use nuthatch_proto::resp::{Protocol, ReplyWriter};

use crate::failure::Failure;
use crate::output::Repeats;
use crate::stack::{DEPTH_MAX, Field, Item, TableRef};

/// How long the reply of a script may get.
const REPLY_MAX: usize = 512 * 1024 * 1024;

/// Why what a script returned cannot be its reply.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unfit {
    /// It is too deep.
    #[error("ERR reached lua stack limit")]
    Deep,
    /// It is too long.
    #[error("ERR the reply of the script is too long")]
    Long,
}

/// What a script returned as its reply; `protocol` is the one that the script has chosen. Answers whether the reply is an
/// error that has been counted already.
pub(crate) fn to_reply(
    value: Item<'_>,
    protocol: Protocol,
    reply: &mut ReplyWriter<'_>,
) -> Result<bool, Unfit> {
    let (begin, end) = (reply.mark(), reply.written() + REPLY_MAX);
    Writer { protocol, reply, end, repeats: None }.value(value, 0)?;
    Ok(
        matches!(value, Item::Table(table) if reply.outcome(begin) != Outcome::Done && Failure::is_counted(table)),
    )
}

struct Writer<'r, 'w> {
    protocol: Protocol,
    reply: &'r mut ReplyWriter<'w>,
    end: usize,
    /// Made for the first table within a table.
    repeats: Option<Repeats>,
}

/// The fields that give a table another meaning than an array's, in the order in which they are asked.
const KINDS: [Field; 7] =
    [Field::Err, Field::Ok, Field::Double, Field::Map, Field::Set, Field::BigNumber, Field::VerbatimString];

impl Writer<'_, '_> {
    fn value(&mut self, value: Item<'_>, depth: usize) -> Result<(), Unfit> {
        if depth > DEPTH_MAX {
            return Err(Unfit::Deep);
        }
        if self.reply.written() > self.end || self.reply.is_cut() {
            return Err(Unfit::Long);
        }
        match value {
            Item::String(text) => self.reply.bulk(text),
            Item::Boolean(value) if self.protocol == Protocol::Resp3 => self.reply.boolean(value),
            Item::Boolean(true) => self.reply.integer(1),
            // As C does where it is defined: towards zero.
            Item::Number(number) => self.reply.integer(number as i64),
            Item::Table(table) if depth == 0 => self.table(table, depth)?,
            Item::Table(table) => {
                let start = self.reply.written();
                match self.repeats.get_or_insert_default().find(table.address(), depth) {
                    Some(range) if start + range.len() > self.end => return Err(Unfit::Long),
                    Some(range) => self.reply.repeat(range),
                    None => {
                        self.table(table, depth)?;
                        let written = start..self.reply.written();
                        self.repeats.get_or_insert_default().note(table.address(), depth, written);
                    }
                }
            }
            Item::Boolean(false) | Item::Nil | Item::Other => self.reply.null(),
        }
        Ok(())
    }

    fn table(&mut self, table: TableRef<'_>, depth: usize) -> Result<(), Unfit> {
        let special =
            KINDS.into_iter().find_map(|kind| table.field(kind, |value| self.special(kind, value, depth)));
        special.unwrap_or_else(|| self.array(table, depth))
    }

    /// Writes a table by one of its fields; `None` if that does not have the type for it.
    fn special(&mut self, kind: Field, value: Item<'_>, depth: usize) -> Option<Result<(), Unfit>> {
        match (kind, value) {
            (Field::Err, Item::String(text)) => self.reply.error_bytes(text),
            (Field::Ok, Item::String(text)) => self.line(b'+', text),
            (Field::Double, Item::Number(double)) => self.reply.double(double),
            (Field::Map, Item::Table(map)) => {
                self.reply.map(count(map));
                return Some(map.pairs(|key, value| {
                    [key, value].into_iter().try_for_each(|item| self.value(item, depth + 1))
                }));
            }
            (Field::Set, Item::Table(set)) => {
                self.reply.set(count(set));
                return Some(set.pairs(|member, _| self.value(member, depth + 1)));
            }
            (Field::BigNumber, Item::String(digits)) => match self.reply.protocol() {
                Protocol::Resp2 => self.reply.bulk(&digits.iter().copied().map(unbroken).collect::<Vec<_>>()),
                Protocol::Resp3 => self.line(b'(', digits),
            },
            (Field::VerbatimString, Item::Table(verbatim)) => {
                verbatim.field(Field::String, |text| {
                    verbatim.field(Field::Format, |format| self.verbatim(format, text))
                })?;
            }
            _ => return None,
        }
        Some(Ok(()))
    }

    fn verbatim(&mut self, format: Item<'_>, text: Item<'_>) -> Option<()> {
        let (Item::String(format), Item::String(text)) = (format, text) else { return None };
        // The format is three letters, whatever the script has.
        let mut letters: String = String::from_utf8_lossy(format).chars().take(3).collect();
        letters.retain(|letter| letter.is_ascii_graphic());
        self.reply.verbatim(&format!("{letters:<3}"), text);
        Some(())
    }

    /// A line; breaks in it become spaces.
    fn line(&mut self, kind: u8, text: &[u8]) {
        match (kind, text) {
            (b'+', b"OK") => self.reply.ok(),
            _ => {
                let line = [kind].into_iter().chain(text.iter().copied().map(unbroken)).chain(*b"\r\n");
                self.reply.raw(&line.collect::<Vec<_>>());
            }
        }
    }

    // Elements are counted first: a deferred header would move what `repeats` points to.
    fn array(&mut self, table: TableRef<'_>, depth: usize) -> Result<(), Unfit> {
        let is_there = |position: &c_int| table.element(*position, |element| !matches!(element, Item::Nil));
        let len = (1..c_int::MAX).take_while(is_there).count();
        self.reply.array(len);
        (1..c_int::MAX)
            .take(len)
            .try_for_each(|position| table.element(position, |element| self.value(element, depth + 1)))
    }
}

fn count(table: TableRef<'_>) -> usize {
    let mut count = 0;
    let Ok(()) = table.pairs(|_, _| {
        count += 1;
        Ok::<_, Infallible>(())
    });
    count
}

fn unbroken(byte: u8) -> u8 {
    if byte == b'\r' || byte == b'\n' { b' ' } else { byte }
}
