//! LZF in steps, for strings that are too long to hold both plain and compressed.
//!
//! A stream is a sequence of literal runs and of references to the last [`WINDOW`] bytes, without a header or an end. So the
//! streams of consecutive slices, joined, are a stream of the whole string.
//!
//! Source: liblzf's `lzf_c.c` for the format and the hash, as the `lzf` crate has them. That crate works only on whole buffers.

use super::read::{Malformed, Read};

/// How far back a reference reaches.
pub(super) const WINDOW: usize = 1 << 13;

const LITERALS_MAX: usize = 32;
const MATCH_MAX: usize = 264;

/// A reference with this length code has the rest of its length in another byte.
const LONG: usize = 7;

/// Appends the stream of `bytes`, which is up to 1/32 longer than they are.
pub(super) fn compress(out: &mut Vec<u8>, bytes: &[u8]) {
    let hash = |at: usize| {
        let word = u32::from_be_bytes([0, bytes[at], bytes[at + 1], bytes[at + 2]]);
        usize::from((word >> 8).wrapping_sub(word * 5) as u16)
    };
    let mut last_seen = vec![0_u32; 1 << 16];
    let mut written = 0;
    let mut at = 0;
    while at + 4 < bytes.len() {
        let earlier = std::mem::replace(&mut last_seen[hash(at)], at as u32) as usize;
        if earlier == 0 || at - earlier > WINDOW || bytes[earlier..earlier + 3] != bytes[at..at + 3] {
            at += 1;
            continue;
        }
        let most = MATCH_MAX.min(bytes.len() - at - 2);
        let len = common_prefix(&bytes[earlier..earlier + most], &bytes[at..at + most]);
        literals(out, &bytes[written..at]);
        let distance = at - earlier - 1;
        let code = LONG.min(len - 2);
        out.push((code << 5 | distance >> 8) as u8);
        if code == LONG {
            out.push((len - 2 - LONG) as u8);
        }
        out.push(distance as u8);
        at += len;
        written = at;
        last_seen[hash(at - 2)] = (at - 2) as u32;
        last_seen[hash(at - 1)] = (at - 1) as u32;
    }
    literals(out, &bytes[written..]);
}

fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    // Sparse bitmaps are nearly all such matches.
    if one.last() == other.last() && one == other {
        return one.len();
    }
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

fn literals(out: &mut Vec<u8>, bytes: &[u8]) {
    for run in bytes.chunks(LITERALS_MAX) {
        out.push(run.len() as u8 - 1);
        out.extend_from_slice(run);
    }
}

/// Appends at most `most` bytes to `out`, which ends with the window. Returns the end of `stream` that is no whole instruction.
pub(super) fn expand<'s>(out: &mut Vec<u8>, mut stream: &'s [u8], mut most: usize) -> Read<&'s [u8]> {
    while let Some((&first, rest)) = stream.split_first() {
        let first = usize::from(first);
        let (len, low, rest) = match (first >> 5, rest) {
            (0, _) => {
                let Some((run, rest)) = rest.split_at_checked(first + 1) else { break };
                most = most.checked_sub(run.len()).ok_or(Malformed)?;
                out.extend_from_slice(run);
                stream = rest;
                continue;
            }
            (LONG, [more, low, rest @ ..]) => (LONG + 2 + usize::from(*more), low, rest),
            (code @ ..LONG, [low, rest @ ..]) => (code + 2, low, rest),
            _ => break,
        };
        most = most.checked_sub(len).ok_or(Malformed)?;
        let distance = ((first & 0x1F) << 8 | usize::from(*low)) + 1;
        let from = out.len().checked_sub(distance).ok_or(Malformed)?;
        let end = out.len() + len;
        // A reference may overlap the bytes that it makes.
        while out.len() < end {
            out.extend_from_within(from..out.len().min(from + end - out.len()));
        }
        stream = rest;
    }
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn compressed(bytes: &[u8], slice: usize) -> Vec<u8> {
        let mut stream = Vec::new();
        for slice in bytes.chunks(slice) {
            compress(&mut stream, slice);
        }
        stream
    }

    /// The `lzf` crate indexes past its buffer here.
    #[test]
    fn a_match_may_follow_as_many_bytes_of_literals_as_the_input_has() {
        let bytes = Vec::from_iter((0..192).chain(1..7));
        assert_eq!(::lzf::decompress(&compressed(&bytes, 198), 198), Ok(bytes));
    }

    proptest! {
        #[test]
        fn slices_join_and_expand_in_steps(
            runs in prop::collection::vec((0..4_u8, prop_oneof![9 => 1..3_usize, 1 => 1..600_usize]), 1..400),
            step in 1..5000_usize,
        ) {
            let bytes = Vec::from_iter(runs.iter().flat_map(|&(byte, len)| vec![byte; len]));
            if let Ok(expected) = ::lzf::compress(&bytes) {
                prop_assert_eq!(compressed(&bytes, bytes.len()), expected);
            }
            let stream = compressed(&bytes, step);
            let (first, second) = stream.split_at(step % stream.len());
            let mut out = Vec::new();
            let rest = [expand(&mut out, first, bytes.len()).unwrap(), second].concat();
            prop_assert_eq!(expand(&mut out, &rest, bytes.len()), Ok(&[][..]));
            prop_assert_eq!(&out, &bytes);
            prop_assert_eq!(::lzf::decompress(&stream, bytes.len()), Ok(bytes));
        }

        #[test]
        fn no_stream_makes_more_than_it_may(stream: Vec<u8>, most in 0..500_usize) {
            let mut out = vec![0; WINDOW / 2];
            let _ = expand(&mut out, &stream, most);
            prop_assert!(out.len() <= WINDOW / 2 + most);
        }
    }
}
