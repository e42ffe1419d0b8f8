//! Hands out the encoding of one large key in parts, so that it is never in memory whole.
//!
//! Parts are not made in the order of the file: a list is saved from both ends, and the head has counts that are known last.
//! So each part has a rank, and the key is its parts by ascending rank.

use crate::base::charge::Charge;

/// The first ranks of the sections, of which the tail counts down.
pub(super) const HEAD: u64 = 0;
const BODY: u64 = 1;
pub(super) const TRAILER: u64 = 1 << 63;
const TAIL: u64 = u64::MAX;

/// Where the parts of one key go.
#[derive(Clone, Copy)]
pub(crate) struct Output<'a> {
    /// About how many bytes a part has.
    pub(crate) part_len: usize,
    /// Takes a rank and the bytes.
    pub(crate) take: &'a dyn Fn(u64, Vec<u8>),
}

impl Output<'_> {
    /// Hands out what `encode` writes, from that rank on. `encode` gets a function to call wherever a part may end.
    pub(super) fn section(self, rank: u64, encode: impl FnOnce(&mut Vec<u8>, Flush<'_>)) {
        let rank = std::cell::Cell::new(rank);
        let mut rest = Vec::new();
        encode(&mut rest, &|bytes| {
            if bytes.len() >= self.part_len {
                (self.take)(rank.replace(rank.get() + 1), std::mem::take(bytes));
            }
        });
        (self.take)(rank.get(), rest);
    }
}

/// May take away the bytes that were written so far.
pub(super) type Flush<'a> = &'a dyn Fn(&mut Vec<u8>);

/// The encoded elements that do not fill a part yet.
#[derive(Debug, Default)]
pub(super) struct Parts {
    pub(super) body: Vec<u8>,
    /// Last byte first, because it grows towards the body.
    tail: Vec<u8>,
    count: u64,
    charge: Charge,
}

impl Parts {
    /// Puts what `encode` appends before the rest of the tail.
    pub(super) fn prepend_to_tail(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let before = self.tail.len();
        encode(&mut self.tail);
        self.tail[before..].reverse();
    }

    /// Hands out the parts that are full.
    pub(super) fn flush(&mut self, output: Output<'_>) {
        if self.body.len() >= output.part_len {
            (output.take)(BODY + self.count, std::mem::take(&mut self.body));
            self.count += 1;
        }
        if self.tail.len() >= output.part_len {
            self.tail.reverse();
            (output.take)(TAIL - self.count, std::mem::take(&mut self.tail));
            self.count += 1;
        }
        self.charge.set(self.body.capacity() + self.tail.capacity());
    }
}
