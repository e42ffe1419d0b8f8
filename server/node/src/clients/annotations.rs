//! What a node tells a forwarded client's entry node besides replies. Needs cluster version 5.
//!
//! An annotation is a RESP3 push whose first word is `PROXY`, which no command can produce. It precedes the reply or message that it
//! describes, and the entry node removes it. Numbers are eight bytes, big-endian.

use nuthatch_proto::resp::{Protocol, ReplyWriter};

use super::Client;
use super::pubsub::Stamp;
use crate::sys::headroom;
use crate::sys::memory::Exempt;

const NAME: &[u8] = b"PROXY";

/// The reply is the command's own result, although it reads like a refusal.
pub(crate) const RESULT: &[u8] = b"result";
/// `EPOCH PUBLISHER NUMBER CHANNEL MESSAGE`: a transaction or script has published this, and the entry node is to broadcast it.
pub(crate) const PUBLISHED: &[u8] = b"published";
/// The start of the annotation with the [`Stamp`] of the next message. Every subscriber gets one per message, so it is not scanned.
const STAMP: &[u8] = b">3\r\n$5\r\nPROXY\r\n$5\r\nstamp\r\n$24\r\n";
pub(crate) const STAMP_LEN: usize = STAMP.len() + 24 + 2;
/// `RANK [ID...]`: the command was blocked. If it is refused now, it resumes elsewhere with these.
pub(crate) const SUSPENDED: &[u8] = b"suspended";
/// The resumed command is blocked again.
pub(crate) const RESUMED: &[u8] = b"resumed";
/// `FLOOR`: the stamped command was still blocked after the log had reached it.
pub(crate) const FLOOR: &[u8] = b"floor";

pub(crate) fn encode(out: &mut Vec<u8>, words: &[&[u8]]) {
    let mut writer = ReplyWriter::new(out, Protocol::Resp3);
    writer.push(1 + words.len());
    writer.bulk(NAME);
    words.iter().for_each(|word| writer.bulk(word));
}

/// Whether a complete value is an annotation.
#[inline]
pub(crate) fn is_annotation(value: &[u8]) -> bool {
    let [b'>', rest @ ..] = value else { return false };
    rest.splitn(2, |&byte| byte == b'\n').nth(1).is_some_and(|words| words.starts_with(b"$5\r\nPROXY\r\n"))
}

pub(super) fn encode_stamp(out: &mut Vec<u8>, stamp: Stamp) {
    out.extend_from_slice(STAMP);
    out.extend_from_slice([stamp.epoch, stamp.publisher, stamp.number].map(u64::to_be_bytes).as_flattened());
    out.extend_from_slice(b"\r\n");
}

/// The stamp that the bytes start with, if all of it has arrived.
#[inline]
pub(crate) fn stamp(bytes: &[u8]) -> Option<Stamp> {
    let numbers = bytes.get(..STAMP_LEN)?.strip_prefix(STAMP)?.as_chunks().0.first_chunk()?;
    let [epoch, publisher, number] = numbers.map(u64::from_be_bytes);
    Some(Stamp { epoch, publisher, number })
}

pub(crate) fn number(word: &[u8]) -> Option<u64> {
    word.try_into().ok().map(u64::from_be_bytes)
}

/// The annotations of the running request.
#[derive(Debug, Default)]
pub(super) struct Pending {
    bytes: Vec<u8>,
    exempt: Exempt,
}

impl Client {
    /// Annotates the reply to the running request.
    pub(crate) fn annotate(&self, words: &[&[u8]]) {
        let Pending { bytes, exempt } = &mut *self.annotations.get_or_init(Box::default).lock();
        exempt.resize(2 * (bytes.len() + words.iter().map(|word| word.len() + 32).sum::<usize>()));
        encode(bytes, words);
    }

    pub(crate) fn with_annotations<R>(&self, read: impl FnOnce(&[u8]) -> R) -> R {
        match self.annotations.get() {
            Some(pending) => read(&pending.lock().bytes),
            None => read(&[]),
        }
    }

    /// Moves the annotations before the reply that starts at `begin`.
    #[inline]
    pub(crate) fn insert_annotations(&self, replies: &mut Vec<u8>, begin: usize) {
        let Some(pending) = self.annotations.get() else { return };
        let Pending { bytes, exempt: _copy } = std::mem::take(&mut *pending.lock());
        if bytes.len() >= headroom::LARGE {
            self.set_pending_output(replies.len() + bytes.len());
            replies.reserve_exact(bytes.len());
        }
        replies.extend_from_slice(&bytes);
        replies[begin..].rotate_right(bytes.len());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_stamp_is_an_annotation_that_is_read_only_when_complete(numbers: [u64; 3], len in 0..STAMP_LEN) {
            let [epoch, publisher, number] = numbers;
            let mut bytes = Vec::new();
            encode_stamp(&mut bytes, Stamp { epoch, publisher, number });
            let mut expected = Vec::new();
            encode(&mut expected, &[b"stamp", numbers.map(u64::to_be_bytes).as_flattened()]);
            prop_assert!(bytes == expected && is_annotation(&bytes));
            prop_assert_eq!([stamp(&bytes), stamp(&bytes[..len])], [Some(Stamp { epoch, publisher, number }), None]);
        }
    }
}
