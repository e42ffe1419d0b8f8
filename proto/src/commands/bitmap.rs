//! Rows of the commands on the bits of strings.

use super::row::{DENYOOM, FAST, OVERWRITES, READONLY, READS, READS_AND_UPDATES, WRITE, key, keys_from, row};
use super::{Acl, CommandSpec, DataCommand, Group, Handler, KeyFlags};

const fn data(name: &'static str, command: DataCommand, arity: i8) -> CommandSpec {
    row(name, Handler::Data(command), arity, Group::Bitmap).acl(Acl::BITMAP)
}

/// Updates data if it is told to, and returns some.
const MAY_UPDATE: KeyFlags = READS_AND_UPDATES.union(KeyFlags::VARIABLE_FLAGS);

pub(super) const ROWS: &[CommandSpec] = &[
    data("bitcount", DataCommand::BitCount, -2)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .since("2.6.0")
        .history(&[("7.0.0", "Takes BYTE and BIT.")])
        .cost("O(N), N the length of the part looked at")
        .syntax("key [start end [BYTE | BIT]]")
        .about("Counts the bits that are set in a string, or in a part of it."),
    data("bitfield", DataCommand::BitField, -2)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, MAY_UPDATE).noted("It changes nothing if all it is told is to GET.")])
        .since("3.2.0")
        .cost("O(1) per integer")
        .syntax(
            "key [<GET encoding offset | [OVERFLOW <WRAP | SAT | FAIL>] <SET encoding offset value | INCRBY encoding \
             offset increment>> [<GET encoding offset | [OVERFLOW <WRAP | SAT | FAIL>] <SET encoding offset value | \
             INCRBY encoding offset increment>> ...]]",
        )
        .about("Reads, sets and increments integers of any width within a string."),
    data("bitfield_ro", DataCommand::BitFieldRo, -2)
        .flags(&[READONLY, FAST])
        .keys(&[key(1, READS)])
        .since("6.0.0")
        .cost("O(1) per integer")
        .syntax("key [GET encoding offset [GET encoding offset ...]]")
        .about("Reads integers of any width within a string."),
    data("bitop", DataCommand::BitOp, -4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(2, OVERWRITES), keys_from(3, READS)])
        .since("2.6.0")
        .history(&[("8.2.0", "Takes DIFF, DIFF1, ANDOR and ONE.")])
        .cost("O(N), N the length of all strings together")
        .syntax("<AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE> destkey key [key ...]")
        .about("Combines strings bit by bit and stores the result."),
    data("bitpos", DataCommand::BitPos, -3)
        .flags(&[READONLY])
        .keys(&[key(1, READS)])
        .since("2.8.7")
        .history(&[("7.0.0", "Takes BYTE and BIT.")])
        .cost("O(N), N the length of the part looked at")
        .syntax("key bit [start [end [BYTE | BIT]]]")
        .about("Finds the first bit of a string that is set, or that is clear."),
    data("getbit", DataCommand::GetBit, 3)
        .flags(&[READONLY, FAST])
        .keys(&[key(1, READS)])
        .since("2.2.0")
        .cost("O(1)")
        .syntax("key offset")
        .about("Returns a bit of a string."),
    data("setbit", DataCommand::SetBit, 4)
        .flags(&[WRITE, DENYOOM])
        .keys(&[key(1, READS_AND_UPDATES)])
        .since("2.2.0")
        .cost("O(1)")
        .syntax("key offset value")
        .about("Sets or clears a bit of a string; creates it if absent."),
];
