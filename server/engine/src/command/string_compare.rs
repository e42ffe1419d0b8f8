//! Comparisons with a stored string, for compare-and-set (`SET ... IFEQ`) and compare-and-delete (DELEX, DELIFEQ).
//!
//! A digest is the 64-bit XXH3 hash of the value in hexadecimal. Clients compute it themselves or ask for it with DIGEST.

use nuthatch_proto::resp::{Args, ReplyWriter};
use twox_hash::XxHash3_64;

use super::args::is;
use super::{CommandError, Handled};
use crate::base::notice::Classes;
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;

const DIGEST_LEN: usize = 16;

/// How the stored string is compared with a command's operand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    DigestEqual,
    DigestNotEqual,
}

impl Comparison {
    pub(super) fn parse(word: &[u8]) -> Option<Self> {
        [
            ("IFEQ", Self::Equal),
            ("IFNE", Self::NotEqual),
            ("IFDEQ", Self::DigestEqual),
            ("IFDNE", Self::DigestNotEqual),
        ]
        .into_iter()
        .find_map(|(name, comparison)| is(word, name).then_some(comparison))
    }

    /// A missing key equals no operand.
    pub(super) fn holds(self, stored: Option<&[u8]>, operand: &[u8]) -> Result<bool, CommandError> {
        let equal = match (stored, self) {
            (None, _) => false,
            (Some(stored), Self::Equal | Self::NotEqual) => stored == operand,
            (Some(_), _) if operand.len() != DIGEST_LEN => {
                return Err(CommandError::Other("ERR must be exactly 16 hexadecimal characters"));
            }
            (Some(stored), _) => hex_digest(stored).eq_ignore_ascii_case(operand),
        };
        Ok(equal == matches!(self, Self::Equal | Self::DigestEqual))
    }
}

fn hex_digest(value: &[u8]) -> [u8; DIGEST_LEN] {
    let hash = XxHash3_64::oneshot(value);
    std::array::from_fn(|index| b"0123456789abcdef"[(hash >> (60 - 4 * index)) as usize & 0xF])
}

pub(super) fn digest(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    match slots.string(cx, args.at(1))?.as_deref() {
        Some(value) => reply.bulk(&hex_digest(value)),
        None => reply.null(),
    }
    Ok(())
}

pub(super) fn delex(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    const NOT_STRING: &str = "ERR Key should be of string type if conditions are specified";
    const BAD_CONDITION: &str = "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE";
    let key = args.at(1);
    let matches = match args.len() {
        2 => true,
        4 => match slots.string_mut(cx, key).map_err(|_| CommandError::Other(NOT_STRING))? {
            Some(stored) => Comparison::parse(args.at(2))
                .ok_or(CommandError::Other(BAD_CONDITION))?
                .holds(Some(stored.bytes()), args.at(3))?,
            None => false,
        },
        _ => return Err(CommandError::WrongArity("delex")),
    };
    reply.integer(i64::from(matches && delete(cx, slots, key)));
    Ok(())
}

pub(super) fn delifeq(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let key = args.at(1);
    let matches = slots.string_mut(cx, key)?.is_some_and(|stored| stored.bytes() == args.at(2));
    reply.integer(i64::from(matches && delete(cx, slots, key)));
    Ok(())
}

fn delete(cx: &mut Context<'_>, slots: &mut LockedSlots<'_>, key: &[u8]) -> bool {
    let deleted = slots.delete(cx, key);
    if deleted {
        slots.notify(cx, Classes::GENERIC, "del", key);
    }
    deleted
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

    #[test]
    fn compare_and_set() {
        Bench::new().check_all(&[
            ("SET a 1 IFEQ 1", "nil"),
            ("SET a 1 IFNE 1", "+OK"),
            ("SET a 2 IFNE 1", "nil"),
            ("DIGEST a", "65cd25028f98f158"),
            ("SET a 2 IFDNE 65cd25028f98f158", "nil"),
            ("SET a 2 IFDEQ 65CD25028F98F158", "+OK"),
            ("SET a 3 IFEQ 2 GET PX 100", "2"),
            ("SET a 4 IFEQ 2 GET", "3"),
            ("PTTL a", ":100"),
            ("SET a 4 GET IFDEQ x", "-ERR must be exactly 16 hexadecimal characters"),
            ("SET a 4 NX IFEQ 3", "-ERR syntax error"),
            ("SET a 4 IFEQ 3 IFNE 2", "-ERR syntax error"),
            ("SET a 4 IFEQ", "-ERR syntax error"),
            ("RPUSH list x", ":1"),
            ("SET list 1 IFNE x", WRONG_TYPE),
        ]);
    }

    #[test]
    fn compare_and_delete() {
        Bench::new().check_all(&[
            ("MSET a 1 b 2", "+OK"),
            ("DELEX a IFNE 1", ":0"),
            ("DELEX a IF 1", "-ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"),
            ("DELEX a IFEQ", "-ERR wrong number of arguments for 'delex' command"),
            ("DELEX a IFDEQ 65cd25028f98f158", ":1"),
            ("DELEX a IFNE 1", ":0"),
            ("DELIFEQ b 1", ":0"),
            ("DELIFEQ b 2", ":1"),
            ("RPUSH list x", ":1"),
            ("DELIFEQ list x", WRONG_TYPE),
            ("DELEX list IFEQ x", "-ERR Key should be of string type if conditions are specified"),
            ("DELEX list", ":1"),
            ("DBSIZE", ":0"),
        ]);
    }
}
