//! BITPOS: where the first bit is that is set, or clear.
//!
//! Source: Redis documentation, "BITPOS".

use nuthatch_proto::resp::{Args, ReplyWriter};

use super::span::{Span, Unit};
use crate::command::args::integer;
use crate::command::{CommandError, Handled};
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;

/// How many bytes are passed over at once: as many as a processor compares in one or two steps.
const STRIDE: usize = 32;

pub(in crate::command) fn bitpos(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let wanted = match integer(args.at(2))? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::Other("ERR The bit argument must be 1 or 0.")),
    };
    let range = args.skip(3);
    if range.len() > 3 {
        return Err(CommandError::Syntax);
    }
    // The unit is read before the end, which shows in which error a client gets.
    let start = range.get(0).map_or(Ok(0), integer)?;
    let unit = Unit::parse(range.get(2))?;
    let end = range.get(1).map(integer).transpose()?;
    let position = match slots.string(cx, args.at(1))?.as_deref() {
        // A missing key is zeros without end.
        None => (!wanted).then_some(0),
        Some(string) => position(string, wanted, start, end, unit),
    };
    match position {
        Some(position) => reply.count(position),
        None => reply.integer(-1),
    }
    Ok(())
}

fn position(string: &[u8], wanted: bool, start: i64, end: Option<i64>, unit: Unit) -> Option<usize> {
    let span = Span::between(start, end.unwrap_or(-1), unit, string.len())?;
    let found = next(&string[..=span.last / 8], span.first, wanted).filter(|&at| at <= span.last);
    // Without an end the string goes on in zeros.
    let is_open = !wanted && end.is_none();
    found.or_else(|| is_open.then_some(string.len() * 8))
}

/// The first such bit from one of the string's bits on.
fn next(string: &[u8], from: usize, wanted: bool) -> Option<usize> {
    // A byte without such a bit. Where others differ from it they have one.
    let without: u8 = if wanted { 0 } else { 0xff };
    let within = |index: usize, byte: u8| index * 8 + byte.leading_zeros() as usize;
    let first = (string[from / 8] ^ without) & (0xff >> (from % 8));
    if first != 0 {
        return Some(within(from / 8, first));
    }
    let begin = from / 8 + 1;
    let (strides, _) = string[begin..].as_chunks::<STRIDE>();
    let begin = begin + STRIDE * strides.iter().take_while(|stride| **stride == [without; STRIDE]).count();
    let index = begin + string[begin..].iter().position(|&byte| byte != without)?;
    Some(within(index, string[index] ^ without))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::tests::bit;
    use super::*;
    use crate::testing::Bench;

    #[test]
    fn the_first_bit_is_found_in_bytes_and_in_bits() {
        let mut bench = Bench::new();
        bench.check_all(&[
            ("SETBIT s 20 1", ":0"),
            ("BITPOS s 1", ":20"),
            ("BITPOS s 0", ":0"),
            ("BITPOS s 1 0 1", ":-1"),
            ("BITPOS s 1 -1", ":20"),
            ("BITPOS s 0 20 22 BIT", ":21"),
            ("BITPOS s 1 21 -1 BIT", ":-1"),
            ("BITPOS s 1 3", ":-1"),
            ("BITPOS none 0", ":0"),
            ("BITPOS none 1", ":-1"),
        ]);
    }

    #[test]
    fn a_string_of_ones_goes_on_in_zeros_unless_an_end_was_given() {
        let mut bench = Bench::new();
        assert_eq!(bench.run_words(&[&b"SET"[..], b"f", b"\xff\xff"]), "+OK");
        bench.check_all(&[
            ("BITPOS f 0", ":16"),
            ("BITPOS f 0 1", ":16"),
            ("BITPOS f 0 0 -1", ":-1"),
            ("BITPOS f 0 2", ":-1"),
            ("SET e \"\"", "+OK"),
            ("BITPOS e 0", ":-1"),
        ]);
    }

    #[test]
    fn arguments_are_read_in_the_order_of_redis() {
        let mut bench = Bench::new();
        let integer = "-ERR value is not an integer or out of range";
        bench.check_all(&[
            ("BITPOS none 2", "-ERR The bit argument must be 1 or 0."),
            ("BITPOS none x", integer),
            ("BITPOS none 1 x y z", integer),
            ("BITPOS none 1 0 1", ":-1"),
            ("SET s foobar", "+OK"),
            ("BITPOS s 0 x 1 foo", integer),
            ("BITPOS s 0 1 x foo", "-ERR syntax error"),
            ("BITPOS s 0 1 x BIT", integer),
            ("BITPOS s 0 1 2 BIT x", "-ERR syntax error"),
            ("RPUSH l a", ":1"),
            ("BITPOS l 2", "-ERR The bit argument must be 1 or 0."),
            ("BITPOS l 1 x", integer),
            ("BITPOS l 1 0", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
    }

    proptest! {
        #[test]
        fn the_first_one_is_found(
            (len, from) in (1..200_usize, any::<prop::sample::Index>()),
            others in prop::collection::vec(any::<prop::sample::Index>(), 0..3),
            wanted: bool,
        ) {
            let mut string = vec![if wanted { 0 } else { 0xff }; len];
            others.iter().for_each(|at| string[at.index(len)] ^= 0x24);
            let from = from.index(len * 8);
            let expected = (from..len * 8).find(|&at| bit(&string, at) == wanted);
            prop_assert_eq!(next(&string, from, wanted), expected);
        }
    }
}
