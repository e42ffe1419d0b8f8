//! BITFIELD and BITFIELD_RO: integers of any width within a string.
//!
//! All operations are read before the first one runs, so that a wrong one changes nothing. Then a string that is written
//! to is as long as the farthest write asks for, whether anything was written there or not, as in Redis; if it is read
//! only, it is neither made nor changed.
//!
//! Source: Redis documentation, "BITFIELD".

use nuthatch_proto::resp::{Args, ReplyWriter};
use smallvec::SmallVec;

use super::integer::{Bytes, Form, Overflow};
use crate::base::notice::Classes;
use crate::command::allocation::{admit, admit_growth};
use crate::command::args::{integer, is};
use crate::command::{CommandError, Handled};
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::store::entry::Origin;

/// What is done to an integer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verb {
    Get,
    Set,
    IncrBy,
}

impl Verb {
    fn parse(word: &[u8]) -> Result<Self, CommandError> {
        let verbs = [("GET", Self::Get), ("SET", Self::Set), ("INCRBY", Self::IncrBy)];
        let found = verbs.into_iter().find(|(name, _)| is(word, name));
        found.map(|(_, verb)| verb).ok_or(CommandError::Syntax)
    }
}

/// One operation, on the integer that begins with a bit.
#[derive(Debug, Clone, Copy)]
struct Operation {
    verb: Verb,
    form: Form,
    offset: usize,
    /// The new value, or what is added to the old one.
    number: i64,
    overflow: Overflow,
}

impl Operation {
    /// Reads what follows the verb.
    fn parse<'a>(
        verb: Verb,
        overflow: Overflow,
        mut words: impl Iterator<Item = &'a [u8]>,
        string_max: usize,
    ) -> Result<Self, CommandError> {
        // That a word is missing is said before what is wrong with another.
        let mut next = || words.next().ok_or(CommandError::Syntax);
        let (form, place) = (next()?, next()?);
        let number = if verb == Verb::Get { None } else { Some(next()?) };
        let form = Form::parse(form)?;
        let (place, unit) = place.strip_prefix(b"#").map_or((place, 1), |index| (index, form.bits()));
        let offset = super::offset(place, unit, string_max)?;
        Ok(Self { verb, form, offset, number: number.map_or(Ok(0), integer)?, overflow })
    }

    /// How many bytes a string must have to be written to.
    fn bytes_needed(&self) -> usize {
        (self.offset + self.form.bits()).div_ceil(8)
    }

    /// Replies; what is to be written to the string from the byte on that the integer begins in, if anything is.
    fn run(&self, string: &[u8], reply: &mut ReplyWriter<'_>) -> Option<Bytes> {
        let old = self.form.read(string, self.offset);
        let number = match self.verb {
            Verb::Get => {
                reply.integer(old);
                return None;
            }
            Verb::Set => self.form.given(self.number),
            Verb::IncrBy => i128::from(old) + i128::from(self.number),
        };
        let Some(new) = self.form.fit(number, self.overflow) else {
            reply.null();
            return None;
        };
        reply.integer(if self.verb == Verb::Set { old } else { new });
        Some(self.form.written(string, self.offset, new))
    }
}

/// The operations of a command; most have few.
type Operations = SmallVec<[Operation; 4]>;

fn parse(args: Args<'_>, string_max: usize) -> Result<Operations, CommandError> {
    let (mut operations, mut overflow) = (Operations::new(), Overflow::Wrap);
    let mut words = args.iter();
    while let Some(word) = words.next() {
        if is(word, "OVERFLOW") {
            overflow = Overflow::parse(words.next().ok_or(CommandError::Syntax)?)?;
        } else {
            operations.push(Operation::parse(Verb::parse(word)?, overflow, &mut words, string_max)?);
        }
    }
    Ok(operations)
}

pub(in crate::command) fn bitfield(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let operations = parse(args.skip(2), slots.tuned().string_max())?;
    let writes = operations.iter().filter(|operation| operation.verb != Verb::Get);
    match writes.map(Operation::bytes_needed).max() {
        None => look(cx, slots, args.at(1), &operations, reply),
        Some(len) => edit(cx, slots, args.at(1), &operations, len, reply),
    }
}

pub(in crate::command) fn bitfield_ro(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let operations = parse(args.skip(2), slots.tuned().string_max())?;
    if operations.iter().any(|operation| operation.verb != Verb::Get) {
        return Err(CommandError::Other("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    look(cx, slots, args.at(1), &operations, reply)
}

/// Runs operations of which none writes.
fn look(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    key: &[u8],
    operations: &[Operation],
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let string = &*slots.string(cx, key)?.unwrap_or_default();
    reply.array(operations.len());
    operations.iter().for_each(|one| reply.integer(one.form.read(string, one.offset)));
    Ok(())
}

/// Runs operations of which some write, on a string that has so many bytes at least from then on.
fn edit(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    key: &[u8],
    operations: &[Operation],
    len: usize,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let mut changed = false;
    if let Some(mut string) = slots.string_mut(cx, key)? {
        admit_growth(cx, &string, len)?;
        reply.array(operations.len());
        let grows = string.bytes().len() < len;
        for operation in operations {
            let Some(bytes) = operation.run(string.bytes(), reply) else { continue };
            let (begin, bytes) = (operation.offset / 8, bytes.as_ref());
            let differs = string.bytes().get(begin..begin + bytes.len()) != Some(bytes);
            if differs {
                string.write_at(cx, begin, bytes);
            }
            // As in Redis, every write is one that counts if any of them was to make the string longer.
            changed |= differs || grows;
        }
        if string.bytes().len() < len {
            string.write_at(cx, len - 1, &[0]);
        }
        string.set_origin(Origin::Edited);
    } else {
        admit(cx, len)?;
        reply.array(operations.len());
        let mut string = vec![0; len];
        let mut written = Vec::new();
        for operation in operations {
            let Some(bytes) = operation.run(&string, reply) else { continue };
            let range = operation.offset / 8..operation.offset / 8 + bytes.as_ref().len();
            string[range.clone()].copy_from_slice(bytes.as_ref());
            written.push(range);
            changed = true;
        }
        slots.put_sparse_string(cx, key, string, written);
    }
    if changed {
        slots.notify(cx, Classes::STRING, "setbit", key);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Bench;

    const SYNTAX: &str = "-ERR syntax error";
    const OFFSET: &str = "-ERR bit offset is not an integer or out of range";
    const INTEGER: &str = "-ERR value is not an integer or out of range";
    const FORM: &str =
        "-ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";

    #[test]
    fn integers_are_read_written_and_counted_up() {
        let mut bench = Bench::new();
        bench.check_all(&[
            ("BITFIELD b SET u8 0 65 SET u8 #1 66 GET u16 0", "[:0 :0 :16706]"),
            ("GET b", "AB"),
            ("BITFIELD b INCRBY u8 0 1 GET i4 4", "[:66 :2]"),
            ("BITFIELD b INCRBY u8 0 200 OVERFLOW SAT INCRBY u8 0 300", "[:10 :255]"),
            ("BITFIELD b OVERFLOW FAIL INCRBY u8 0 1 OVERFLOW WRAP INCRBY u8 0 1", "[nil :0]"),
            ("BITFIELD b GET u8 1000 GET i64 8", "[:0 :4755801206503243776]"),
            ("BITFIELD b", "[]"),
            ("BITFIELD_RO b GET u8 8 GET u8 8", "[:66 :66]"),
            ("SET i 5", "+OK"),
            ("BITFIELD i GET u8 0", "[:53]"),
            ("OBJECT ENCODING i", "int"),
            ("BITFIELD i SET u8 0 53", "[:53]"),
            ("OBJECT ENCODING i", "raw"),
        ]);
    }

    #[test]
    fn a_string_grows_to_the_farthest_write() {
        let mut bench = Bench::new();
        bench.classes = Classes::all();
        bench.check_all(&[
            ("BITFIELD b GET u8 100 OVERFLOW SAT", "[:0]"),
            ("EXISTS b", ":0"),
            ("BITFIELD b OVERFLOW FAIL INCRBY u2 20 5", "[nil]"),
            ("STRLEN b", ":3"),
        ]);
        assert_eq!(bench.effects(), ["set b \0\0\0"]);
        assert!(!bench.notices().iter().any(|notice| notice.starts_with("setbit")));
        bench.check("BITFIELD b SET u8 0 0", "[:0]");
        assert!(bench.effects().is_empty() && bench.notices().is_empty());
        bench.check("BITFIELD b SET u8 27 0 SET u8 0 0", "[:0 :0]");
        assert_eq!(bench.effects(), ["range b 3 \0\0"]);
        assert_eq!(bench.notices(), ["setbit b@0"]);
        bench.check("BITFIELD b OVERFLOW FAIL SET u8 48 256 SET u8 0 0", "[nil :0]");
        assert_eq!(bench.effects(), ["range b 6 \0"]);
        assert_eq!(bench.notices(), ["setbit b@0"]);
    }

    #[test]
    fn a_wrong_operation_changes_nothing() {
        let mut bench = Bench::new();
        bench.check_all(&[
            ("BITFIELD b SET u8 0 1 GET", SYNTAX),
            ("BITFIELD b SET u99 0", SYNTAX),
            ("BITFIELD b SET u99 x x", FORM),
            ("BITFIELD b SET u8 x x", OFFSET),
            ("BITFIELD b SET u8 0 x", INTEGER),
            ("BITFIELD b GET u8 -1", OFFSET),
            ("BITFIELD b GET u8 #536870912", OFFSET),
            ("BITFIELD b GET u8 #2305843009213693952", OFFSET),
            ("BITFIELD b GET u8 4294967295", "[:0]"),
            ("BITFIELD b FOO u8 0", SYNTAX),
            ("BITFIELD b OVERFLOW", SYNTAX),
            ("BITFIELD b OVERFLOW FOO SET u8 0", "-ERR Invalid OVERFLOW type specified"),
            ("BITFIELD_RO b SET u8 0 1", "-ERR BITFIELD_RO only supports the GET subcommand"),
            ("BITFIELD_RO b SET u8 0 1 GET x 0", FORM),
            ("EXISTS b", ":0"),
            ("RPUSH l a", ":1"),
            ("BITFIELD l", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("BITFIELD l SET u8 0 1", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
    }
}
