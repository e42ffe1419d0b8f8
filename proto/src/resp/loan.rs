//! Large strings in replies by reference: a reply holds a [`Loan`] of the stored bytes instead of a copy.

use std::fmt;
use std::ops::{Deref, Range};
use std::sync::Arc;

/// A part of a shared buffer, which stays as it is for as long as the loan lives.
pub struct Loan {
    buffer: Arc<dyn AsRef<[u8]> + Send + Sync>,
    range: Range<usize>,
}

impl Loan {
    /// Those very bytes, if they lie in the buffer.
    pub fn within<B: AsRef<[u8]> + Send + Sync + 'static>(buffer: &Arc<B>, part: &[u8]) -> Option<Self> {
        let all = B::as_ref(buffer);
        let start = part.as_ptr().addr().checked_sub(all.as_ptr().addr())?;
        let range = start..start + part.len();
        (range.end <= all.len()).then(|| Self { buffer: Arc::clone(buffer) as _, range })
    }

    /// One of bytes that no buffer lends.
    pub fn of_copy(bytes: &[u8]) -> Self {
        Self { buffer: Arc::new(bytes.to_vec()), range: 0..bytes.len() }
    }

    /// One of a buffer of `len` bytes that it makes when they are first read.
    pub fn lazy(buffer: impl AsRef<[u8]> + Send + Sync + 'static, len: usize) -> Self {
        Self { buffer: Arc::new(buffer), range: 0..len }
    }

    /// Its length, without reading the buffer.
    pub fn size(&self) -> usize {
        self.range.len()
    }

    /// Drops so many bytes from its front, or all that it has.
    pub fn advance(&mut self, count: usize) {
        self.range.start += count.min(self.range.len());
    }
}

impl Deref for Loan {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &(*self.buffer).as_ref()[self.range.clone()]
    }
}

impl fmt::Debug for Loan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Loan({} bytes)", self.range.len())
    }
}

/// Bytes that belong into a buffer of replies and were not copied there.
#[derive(Debug)]
pub struct Attachment {
    /// Before which byte of the buffer they go.
    pub at: usize,
    /// The bytes.
    pub bytes: Loan,
}

/// The attachments of one buffer, in its order.
#[derive(Debug, Default)]
pub struct Attachments {
    list: Vec<Attachment>,
    bytes: usize,
}

impl Attachments {
    /// Whether there is none.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// How many bytes they add to the buffer.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// How many of those go behind an offset.
    pub(crate) fn bytes_after(&self, offset: usize) -> usize {
        self.list.iter().rev().take_while(|one| one.at > offset).map(|one| one.bytes.size()).sum()
    }

    /// Adds one behind all others.
    pub fn push(&mut self, attachment: Attachment) {
        self.bytes += attachment.bytes.size();
        self.list.push(attachment);
    }

    /// Follows the buffer, in which a range of whole replies has become `len` other bytes.
    pub fn replace(&mut self, range: Range<usize>, len: usize) {
        let [first, end] =
            [range.start, range.end].map(|offset| self.list.partition_point(|one| one.at <= offset));
        self.bytes -= self.list.drain(first..end).map(|one| one.bytes.size()).sum::<usize>();
        self.list[first..].iter_mut().for_each(|one| one.at = one.at - range.len() + len);
    }
}

impl IntoIterator for Attachments {
    type Item = Attachment;
    type IntoIter = std::vec::IntoIter<Attachment>;

    fn into_iter(self) -> Self::IntoIter {
        self.list.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{Protocol, ReplyWriter};

    fn joined(mut buffer: Vec<u8>, attachments: Attachments) -> String {
        for Attachment { at, bytes } in attachments.into_iter().rev() {
            buffer.splice(at..at, bytes.iter().copied());
        }
        String::from_utf8(buffer).unwrap()
    }

    fn lend(reply: &mut ReplyWriter<'_>, text: &str) {
        reply.bulk_lent(text.as_bytes(), || Some(Loan::of_copy(text.as_bytes())));
    }

    #[test]
    fn attachments_follow_rewinds_and_replacements() {
        let mut buffer = Vec::new();
        let mut reply = ReplyWriter::new(&mut buffer, Protocol::Resp2).attaching(true);
        ["a", "bb", "ccc"].into_iter().for_each(|text| lend(&mut reply, text));
        let mark = reply.mark();
        lend(&mut reply, "dropped");
        reply.rewind(mark);
        let mut attachments = reply.take_attachments();
        assert_eq!((&buffer[..], attachments.bytes()), (&b"$1\r\n\r\n$2\r\n\r\n$3\r\n\r\n"[..], 6));

        buffer.splice(6..12, *b"-E\r\n");
        attachments.replace(6..12, 4);
        assert_eq!(attachments.bytes(), 4);
        assert_eq!(joined(buffer, attachments), "$1\r\na\r\n-E\r\n$3\r\nccc\r\n");
    }

    #[test]
    fn attachments_count_towards_the_limit() {
        let mut buffer = Vec::new();
        let mut reply = ReplyWriter::new(&mut buffer, Protocol::Resp2).up_to(30).attaching(true);
        let start = reply.mark();
        lend(&mut reply, "0123456789");
        assert!(!reply.is_cut());
        lend(&mut reply, "0123456789");
        assert!(reply.is_cut());
        assert_eq!(reply.len_since(start), 34);
        reply.rewind(start);
        assert_eq!((reply.is_cut(), reply.remaining()), (false, 30));
    }

    #[test]
    fn a_writer_copies_unless_it_is_told_to_attach() {
        let mut buffer = Vec::new();
        lend(&mut ReplyWriter::new(&mut buffer, Protocol::Resp2), "a");
        assert_eq!(buffer, b"$1\r\na\r\n");
    }
}
