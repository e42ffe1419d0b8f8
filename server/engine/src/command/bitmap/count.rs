//! BITCOUNT: how many bits are set.
//!
//! Source: Redis documentation, "BITCOUNT".

use nuthatch_proto::resp::{Args, ReplyWriter};

use super::span::{Span, Unit};
use crate::command::args::integer;
use crate::command::{CommandError, Handled};
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;

pub(in crate::command) fn bitcount(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (start, end, unit) = match args.len() {
        2 => (0, -1, Unit::parse(None)?),
        // Only Valkey takes a start alone.
        3 => (integer(args.at(2))?, -1, Unit::parse(None)?),
        4 | 5 => (integer(args.at(2))?, integer(args.at(3))?, Unit::parse(args.get(4))?),
        _ => return Err(CommandError::Syntax),
    };
    let is_reversed = start < 0 && end < 0 && start > end;
    let count = match slots.string(cx, args.at(1))?.as_deref() {
        Some(string) if !is_reversed => {
            Span::between(start, end, unit, string.len()).map_or(0, |span| ones_within(string, span))
        }
        Some(_) | None => 0,
    };
    reply.count(count);
    Ok(())
}

/// The set bits of a part: those of its bytes, without those before its first bit and behind its last one.
fn ones_within(string: &[u8], Span { first, last }: Span) -> usize {
    let bytes = &string[first / 8..=last / 8];
    let before = u32::from(string[first / 8]) >> (8 - first % 8);
    let behind = (u32::from(string[last / 8]) << (last % 8 + 1)) & 0xff;
    ones(bytes) - (before.count_ones() + behind.count_ones()) as usize
}

/// The set bits of bytes, in words: a processor without an instruction for it counts several words at once.
fn ones(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks::<8>();
    let in_words: u64 = words.iter().map(|word| u64::from(u64::from_ne_bytes(*word).count_ones())).sum();
    let in_rest: u32 = rest.iter().map(|byte| byte.count_ones()).sum();
    in_words as usize + in_rest as usize
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::tests::bit;
    use super::*;
    use crate::testing::Bench;

    #[test]
    fn set_bits_are_counted_in_bytes_and_in_bits() {
        let mut bench = Bench::new();
        bench.check_all(&[
            ("SET s foobar", "+OK"),
            ("BITCOUNT s", ":26"),
            ("BITCOUNT s 0 0", ":4"),
            ("BITCOUNT s 1 1 byte", ":6"),
            ("BITCOUNT s 5 30 BIT", ":17"),
            ("BITCOUNT s -5 -6 BIT", ":0"),
            ("SET i 12", "+OK"),
            ("BITCOUNT i", ":6"),
            ("BITCOUNT none", ":0"),
        ]);
        assert_eq!(bench.effects().len(), 2);
    }

    #[test]
    fn a_range_is_refused_where_redis_reads_it() {
        let mut bench = Bench::new();
        let integer = "-ERR value is not an integer or out of range";
        bench.check_all(&[
            ("BITCOUNT none 1 x", integer),
            ("SET s foobar", "+OK"),
            ("BITCOUNT s 1", ":22"),
            ("BITCOUNT s 1 2 BIT x", "-ERR syntax error"),
            ("BITCOUNT s 1 2 foo", "-ERR syntax error"),
            ("BITCOUNT s -1 -2 foo", "-ERR syntax error"),
            ("BITCOUNT s 1 x foo", integer),
            ("BITCOUNT s x 1", integer),
            ("RPUSH l a", ":1"),
            ("BITCOUNT l x 1", integer),
            ("BITCOUNT l 1", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
    }

    proptest! {
        #[test]
        fn as_many_are_counted_as_there_are(
            string in prop::collection::vec(any::<u8>(), 1..60),
            (first, last) in (0..480_usize, 0..480_usize),
        ) {
            let all = string.len() * 8;
            let (first, last) = (first % all, last % all);
            let span = Span { first: first.min(last), last: first.max(last) };
            let expected = (span.first..=span.last).filter(|&at| bit(&string, at)).count();
            prop_assert_eq!(ones_within(&string, span), expected);
        }
    }
}
