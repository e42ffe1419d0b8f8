//! BITOP: strings combined bit by bit.
//!
//! The result is as long as the longest string; the others go on in zeros. It is made block by block, of all strings
//! before the next one, so that a block stays in the processor's cache; each step is a loop over two slices, which the
//! compiler turns into one over whole registers.
//!
//! Source: Redis documentation, "BITOP"; the last four operations are those of Redis 8.2.

use nuthatch_proto::resp::{Args, ReplyWriter};
use smallvec::SmallVec;

use crate::base::notice::Classes;
use crate::command::allocation::admit;
use crate::command::args::is;
use crate::command::{CommandError, Handled};
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::store::entry::{StringRef, ValueRef};

/// How much of the result is made at once.
const BLOCK: usize = 4096;

/// Which bits the result has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    /// Those of all strings.
    And,
    /// Those of any string.
    Or,
    /// Those of an odd number of strings.
    Xor,
    /// Those that the only string does not have.
    Not,
    /// Those of the first string that no other has.
    Diff,
    /// Those of the others that the first string does not have.
    Diff1,
    /// Those of the first string that any other has too.
    AndOr,
    /// Those of exactly one string.
    One,
}

impl Operation {
    fn parse(word: &[u8]) -> Result<Self, CommandError> {
        const WORDS: [(&str, Operation); 8] = [
            ("AND", Operation::And),
            ("OR", Operation::Or),
            ("XOR", Operation::Xor),
            ("NOT", Operation::Not),
            ("DIFF", Operation::Diff),
            ("DIFF1", Operation::Diff1),
            ("ANDOR", Operation::AndOr),
            ("ONE", Operation::One),
        ];
        let found = WORDS.into_iter().find(|(name, _)| is(word, name));
        found.map(|(_, operation)| operation).ok_or(CommandError::Syntax)
    }

    /// Refuses a number of strings that it makes no sense for.
    fn check(self, sources: usize) -> Handled {
        let (fits, error) = match self {
            Self::And | Self::Or | Self::Xor | Self::One => return Ok(()),
            Self::Not => (sources == 1, "ERR BITOP NOT must be called with a single source key."),
            Self::Diff => (sources > 1, "ERR BITOP DIFF must be called with at least two source keys."),
            Self::Diff1 => (sources > 1, "ERR BITOP DIFF1 must be called with at least two source keys."),
            Self::AndOr => (sources > 1, "ERR BITOP ANDOR must be called with at least two source keys."),
        };
        if fits { Ok(()) } else { Err(CommandError::Other(error)) }
    }

    /// The result, which is empty if all strings are.
    fn result(self, strings: &[&[u8]]) -> Vec<u8> {
        let len = strings.iter().map(|string| string.len()).max().unwrap_or(0);
        let mut result = vec![0; len];
        for (index, block) in result.chunks_mut(BLOCK).enumerate() {
            let mut parts = strings.iter().map(|string| string.get(index * BLOCK..).unwrap_or_default());
            let first = parts.next().unwrap_or_default();
            self.fill(block, first, parts);
        }
        result
    }

    /// Makes a block, which is zeros so far, of what the first string and the others have from there on.
    fn fill<'s>(self, block: &mut [u8], first: &[u8], mut others: impl Iterator<Item = &'s [u8]>) {
        match self {
            Self::And => {
                merge(block, first, |_, bits| bits);
                others.for_each(|other| merge(block, other, |all, bits| all & bits));
            }
            Self::Or => {
                merge(block, first, |_, bits| bits);
                others.for_each(|other| merge(block, other, |any, bits| any | bits));
            }
            Self::Xor => {
                merge(block, first, |_, bits| bits);
                others.for_each(|other| merge(block, other, |odd, bits| odd ^ bits));
            }
            Self::Not => merge(block, first, |_, bits| !bits),
            Self::Diff => {
                merge(block, first, |_, bits| bits);
                others.for_each(|other| merge(block, other, |left, bits| left & !bits));
            }
            Self::Diff1 => {
                others.for_each(|other| merge(block, other, |any, bits| any | bits));
                merge(block, first, |any, bits| any & !bits);
            }
            Self::AndOr => {
                others.for_each(|other| merge(block, other, |any, bits| any | bits));
                merge(block, first, |any, bits| any & bits);
            }
            Self::One => {
                merge(block, first, |_, bits| bits);
                let mut several = [0; BLOCK];
                others.by_ref().for_each(|other| {
                    several.iter_mut().zip(&*block).zip(other).for_each(|((s, odd), bits)| *s |= odd & bits);
                    merge(block, other, |odd, bits| odd ^ bits);
                });
                merge(block, &several, |odd, several| odd & !several);
            }
        }
    }
}

/// Changes every byte of a block by that of a string, which goes on in zeros.
#[inline]
fn merge(block: &mut [u8], string: &[u8], change: impl Fn(u8, u8) -> u8) {
    let (met, alone) = block.split_at_mut(string.len().min(block.len()));
    met.iter_mut().zip(string).for_each(|(byte, &bits)| *byte = change(*byte, bits));
    alone.iter_mut().for_each(|byte| *byte = change(*byte, 0));
}

/// Whether the operation is none that only newer servers have: those that follow as replicas of a Redis may not.
pub(crate) fn is_old_operation(word: &[u8]) -> bool {
    match Operation::parse(word) {
        Ok(Operation::And | Operation::Or | Operation::Xor | Operation::Not) => true,
        Ok(Operation::Diff | Operation::Diff1 | Operation::AndOr | Operation::One) | Err(_) => false,
    }
}

/// The string that a value must be; an empty one if there is no value.
fn string(value: Option<ValueRef<'_>>) -> Result<StringRef<'_>, CommandError> {
    match value {
        None => Ok(StringRef::default()),
        Some(ValueRef::String(string)) => Ok(string),
        Some(ValueRef::Object(_) | ValueRef::Module(_) | ValueRef::CompressedHash(_)) => {
            Err(CommandError::WrongType)
        }
    }
}

pub(in crate::command) fn bitop(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (operation, key, sources) = (Operation::parse(args.at(1))?, args.at(2), args.skip(3));
    operation.check(sources.len())?;
    let result = {
        let strings = slots.read_many(cx, sources.iter(), string)?;
        let buffers: usize = strings.iter().map(|string| string.buffer_len()).sum();
        admit(cx, buffers + strings.iter().map(|string| string.len()).max().unwrap_or(0))?;
        let plain: SmallVec<[_; 8]> = strings.iter().map(|string| string.bytes()).collect();
        operation.result(&plain.iter().map(|bytes| &**bytes).collect::<SmallVec<[_; 8]>>())
    };
    reply.count(result.len());
    if !result.is_empty() {
        slots.put_string(cx, key, result);
        slots.notify(cx, Classes::STRING, "set", key);
    } else if slots.delete(cx, key) {
        slots.notify(cx, Classes::GENERIC, "del", key);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::tests::bit;
    use super::*;
    use crate::testing::Bench;

    #[test]
    fn the_result_is_a_string_like_any_other() {
        let mut bench = Bench::new();
        bench.classes = Classes::all();
        bench.check_all(&[
            ("MSET {t}a abc {t}b ab", "+OK"),
            ("SET {t}d 1 EX 100", "+OK"),
            ("BITOP AND {t}d {t}a {t}b", ":3"),
            ("GET {t}d", "ab\0"),
            ("TTL {t}d", ":-1"),
            ("BITOP xor {t}d {t}d {t}b", ":3"),
            ("GET {t}d", "\0\0\0"),
            ("SET {t}d 12", "+OK"),
            ("BITOP OR {t}d {t}d", ":2"),
            ("GET {t}d", "12"),
            ("OBJECT ENCODING {t}d", "raw"),
        ]);
        bench.notices();
        bench.effects();
        bench.check("BITOP OR other {t}a", ":3");
        assert_eq!(bench.notices(), ["new other@0", "set other@0"]);
        assert_eq!(bench.effects(), ["set other abc"]);
        bench.check("BITOP OR other none nothing", ":0");
        assert_eq!(bench.effects(), ["delete other"]);
        assert_eq!(bench.notices().last().map(String::as_str), Some("del other@0"));
    }

    #[test]
    fn operations_are_refused_with_the_texts_of_redis() {
        let mut bench = Bench::new();
        let few = |name: &str| format!("-ERR BITOP {name} must be called with at least two source keys.");
        bench.check_all(&[
            ("RPUSH l a", ":1"),
            ("SET s a", "+OK"),
            ("BITOP NAND d l", "-ERR syntax error"),
            ("BITOP NOT d l s", "-ERR BITOP NOT must be called with a single source key."),
            ("BITOP DIFF d l", &few("DIFF")),
            ("BITOP diff1 d l", &few("DIFF1")),
            ("BITOP ANDOR d l", &few("ANDOR")),
            ("BITOP ONE l s", ":1"),
            ("BITOP AND l s", ":1"),
            ("RPUSH m a", ":1"),
            ("BITOP AND l s m", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("GET l", "a"),
        ]);
    }

    /// Whether the result has a bit that these strings have or have not.
    fn expected(operation: Operation, bits: &[bool]) -> bool {
        let count = bits.iter().filter(|bit| **bit).count();
        let others = bits[1..].contains(&true);
        match operation {
            Operation::And => count == bits.len(),
            Operation::Or => count > 0,
            Operation::Xor => count % 2 == 1,
            Operation::Not => count == 0,
            Operation::Diff => bits[0] && !others,
            Operation::Diff1 => others && !bits[0],
            Operation::AndOr => bits[0] && others,
            Operation::One => count == 1,
        }
    }

    proptest! {
        #[test]
        fn every_bit_is_what_the_operation_says(
            strings in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..70), 1..5),
            // Somewhere in the result a block ends and the next one begins.
            padding in prop::sample::select(vec![0, BLOCK - 30]),
            word in prop::sample::select(vec!["and", "or", "xor", "not", "diff", "diff1", "andor", "one"]),
        ) {
            let operation = Operation::parse(word.as_bytes()).unwrap();
            let strings: Vec<Vec<u8>> =
                strings.into_iter().map(|string| [vec![0x5a; padding], string].concat()).collect();
            let strings = if operation == Operation::Not { &strings[..1] } else { &strings[..] };
            let slices: Vec<&[u8]> = strings.iter().map(Vec::as_slice).collect();
            let result = operation.result(&slices);
            prop_assert_eq!(result.len(), slices.iter().map(|string| string.len()).max().unwrap_or(0));
            for at in 0..result.len() * 8 {
                let bits: Vec<bool> = slices.iter().map(|string| bit(string, at)).collect();
                prop_assert_eq!(bit(&result, at), expected(operation, &bits), "{} {} {:?}", word, at, bits);
            }
        }
    }
}
