//! Replies to bytes, in RESP2 or RESP3: the writer knows the connection's protocol, so that a command says what it
//! means (a map, a double, a null) once.
//!
//! It writes straight into the connection's output buffer. It checks nothing: a command that announces three elements
//! writes three.
//!
//! A writer may be bounded by a length and by available memory. Past either it stops growing and [is cut](ReplyWriter::is_cut).
//! So commands need no error handling for their output: whoever bounds the writer checks once, when the command is done.
//! The writer also remembers its last error, which is the [outcome](ReplyWriter::outcome) of the command that wrote it.

use std::ops::Range;

use super::double::DoubleText;
use super::loan::{Attachment, Attachments, Loan};
use crate::memory::{Memory, Purpose};
use crate::outcome::{ErrorKind, Outcome};

/// The error that replaces a reply which was cut.
pub const REPLY_TOO_LARGE: &str =
    "ERR reply too large for the reply limit or the available memory; any writes of the request were applied";

/// The longest header: a type, a signed 64-bit number and a line end.
const HEADER_MAX: usize = 23;

/// What a short bulk string has beside its bytes.
const SHORT_FRAME: usize = 7;

/// Taking back more than this frees its memory at once.
const SHRINK_FROM: usize = 1 << 20;

/// From this capacity on, a metered buffer grows by a quarter instead of doubling.
const SMALL_STEPS_FROM: usize = 4 << 20;

/// The protocol version a connection speaks.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// RESP2, what a connection speaks until `HELLO 3`.
    #[default]
    Resp2,
    /// RESP3.
    Resp3,
}

/// Where in the output a reply began, or an array's header waits for its length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub struct Mark {
    at: usize,
    failed: bool,
}

/// Writes replies to the end of a buffer.
pub struct ReplyWriter<'a> {
    out: &'a mut Vec<u8>,
    protocol: Protocol,
    pub(crate) most: usize,
    /// Asked before the buffer grows.
    memory: Option<&'a dyn Memory>,
    purpose: Purpose,
    /// Output was dropped because the buffer could not grow.
    failed: bool,
    /// What `memory` answered then, if it refused.
    shortage: Option<usize>,
    /// About how many bytes were left out since.
    dropped: usize,
    /// The last error, and where its text lies.
    error: Option<(ErrorKind, Range<usize>)>,
    attaches: bool,
    /// `most` is lower by their length.
    attachments: Attachments,
}

impl<'a> ReplyWriter<'a> {
    /// A writer that appends to `out`.
    #[inline]
    pub fn new(out: &'a mut Vec<u8>, protocol: Protocol) -> Self {
        Self {
            out,
            protocol,
            most: usize::MAX,
            memory: None,
            purpose: Purpose::WriteReply,
            failed: false,
            shortage: None,
            dropped: 0,
            error: None,
            attaches: false,
            attachments: Attachments::default(),
        }
    }

    /// Leaves out every string that would begin behind so many bytes. The reply is broken then: whoever sends it looks how long
    /// it is, and ends the connection instead.
    #[inline]
    #[must_use]
    pub fn up_to(self, most: usize) -> Self {
        Self { most, ..self }
    }

    /// Asks `memory` for the added bytes before the buffer grows. If it or the allocator refuses, the reply is cut.
    #[inline]
    #[must_use]
    pub fn metered(self, memory: &'a dyn Memory, purpose: Purpose) -> Self {
        Self { memory: Some(memory), purpose, ..self }
    }

    /// Whether [`Self::bulk_lent`] attaches strings instead of copying them. If so, the caller must send
    /// [`Self::take_attachments`] with the buffer, and [`Self::insert`] and [`Self::repeat`] must not span one.
    #[inline]
    #[must_use]
    pub fn attaching(self, attaches: bool) -> Self {
        Self { attaches, ..self }
    }

    /// Whether large strings are attached by reference.
    pub fn is_attaching(&self) -> bool {
        self.attaches
    }

    /// Changes the purpose of [`Self::metered`], and returns the former one.
    #[inline]
    pub fn replace_purpose(&mut self, purpose: Purpose) -> Purpose {
        std::mem::replace(&mut self.purpose, purpose)
    }

    /// About how much a metered buffer grows for `more` bytes.
    #[inline]
    pub fn growth_for(&self, more: usize) -> usize {
        let capacity = self.out.capacity();
        if capacity - self.out.len() >= more {
            return 0;
        }
        more.max(if capacity < SMALL_STEPS_FROM { capacity } else { capacity / 4 })
    }

    /// Whether the buffer lacks strings that were attached.
    #[inline]
    pub fn has_attachments(&self) -> bool {
        !self.attachments.is_empty()
    }

    /// Takes them, when the reply is complete.
    pub fn take_attachments(&mut self) -> Attachments {
        std::mem::take(&mut self.attachments)
    }

    /// Makes room for `more` bytes; false if they must be dropped.
    #[inline]
    fn reserve(&mut self, more: usize) -> bool {
        self.out.capacity() - self.out.len() >= more || self.grow(more)
    }

    #[cold]
    fn grow(&mut self, more: usize) -> bool {
        let Some(memory) = self.memory else {
            self.out.reserve(more);
            return true;
        };
        if self.is_cut() {
            self.failed = true;
            self.note_dropped(more);
            return false;
        }
        let len = self.out.len();
        let capacity = self.out.capacity();
        let step = if capacity < SMALL_STEPS_FROM { capacity } else { capacity / 4 };
        let new = (capacity + step).min(self.most).max(len + more);
        self.shortage = memory.reserve(new - capacity, self.purpose).err();
        self.failed = self.shortage.is_some() || self.out.try_reserve_exact(new - len).is_err();
        if self.failed {
            self.dropped = more;
        }
        !self.failed
    }

    /// For a command that stops early because the reply [is cut](Self::is_cut): about how much more it would have written.
    #[cold]
    pub fn note_dropped(&mut self, bytes: usize) {
        self.dropped = self.dropped.saturating_add(bytes);
    }

    /// About how long a reply that is cut would have been since the mark. It tells how much memory a second attempt needs.
    pub fn whole_len(&self, mark: Mark) -> usize {
        self.since(mark).len().saturating_add(self.dropped)
    }

    /// The protocol it writes.
    #[inline]
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Switches the protocol of what follows (`HELLO`).
    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
    }

    #[inline]
    fn resp3(&self) -> bool {
        self.protocol == Protocol::Resp3
    }

    /// How many bytes the buffer holds.
    #[inline]
    pub fn written(&self) -> usize {
        self.out.len()
    }

    /// How many more bytes [`Self::up_to`] allows.
    pub fn remaining(&self) -> usize {
        self.most.saturating_sub(self.out.len())
    }

    /// Whether the reply is incomplete and must not be sent ([`Self::up_to`], [`Self::metered`]).
    #[inline]
    pub fn is_cut(&self) -> bool {
        self.failed || self.out.len() > self.most
    }

    /// Replaces what was written since the mark with [`REPLY_TOO_LARGE`].
    #[cold]
    pub fn refuse(&mut self, mark: Mark) {
        self.rewind(mark);
        let mut unmetered = ReplyWriter::new(self.out, self.protocol);
        unmetered.error(REPLY_TOO_LARGE);
        self.error = unmetered.error;
    }

    /// Whether the reply that begins at the mark is an error.
    #[inline]
    pub fn outcome(&self, mark: Mark) -> Outcome {
        match &self.error {
            Some((kind, text)) if text.start == mark.at + 1 => Outcome::Failed(*kind),
            _ => Outcome::Done,
        }
    }

    /// The text of the last error, which may be an element of a reply. Empty if there is none.
    pub fn last_error(&self) -> &[u8] {
        self.error.as_ref().and_then(|(_, text)| self.out.get(text.clone())).unwrap_or_default()
    }

    /// What the request would have taken in all, if its memory has cut the reply since the mark.
    pub fn shortage(&self, mark: Mark) -> Option<usize> {
        self.shortage.filter(|_| !mark.failed)
    }

    /// This place in the output.
    #[inline]
    pub fn mark(&self) -> Mark {
        Mark { at: self.out.len(), failed: self.failed }
    }

    /// What was written since the mark.
    pub fn since(&self, mark: Mark) -> &[u8] {
        self.out.get(mark.at..).unwrap_or_default()
    }

    /// How long that is with its attachments.
    pub fn len_since(&self, mark: Mark) -> usize {
        self.since(mark).len() + self.attachments.bytes_after(mark.at)
    }

    /// Takes back all that was written since the mark.
    pub fn rewind(&mut self, mark: Mark) {
        let dropped = self.since(mark).len();
        if self.has_attachments() {
            self.most += self.attachments.bytes_after(mark.at);
            self.attachments.replace(mark.at..self.out.len(), 0);
        }
        self.out.truncate(mark.at);
        if dropped > SHRINK_FROM.max(mark.at) {
            self.out.shrink_to_fit();
        }
        self.failed = mark.failed;
        if !mark.failed {
            self.shortage = None;
            self.dropped = 0;
        }
        self.error.take_if(|(_, text)| text.start > mark.at);
    }

    /// Bytes that are RESP already.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        if self.reserve(bytes.len()) {
            self.out.extend_from_slice(bytes);
        }
    }

    /// A writer with the same protocol and bound, for a reply that is built in another buffer.
    pub fn with_buffer<'b>(&self, out: &'b mut Vec<u8>) -> ReplyWriter<'b> {
        ReplyWriter::new(out, self.protocol).up_to(self.remaining())
    }

    /// Appends the output of such a writer, cut or whole. An empty buffer is exchanged for it instead.
    pub fn append(&mut self, other: &mut ReplyWriter<'_>) {
        if self.out.is_empty() && self.out.capacity() < other.out.len() {
            std::mem::swap(self.out, other.out);
        } else {
            self.raw(other.out);
        }
        self.failed |= other.failed;
    }

    /// Appends a copy of earlier output, between two values of [`Self::written`].
    pub fn repeat(&mut self, range: Range<usize>) {
        if self.reserve(range.len()) {
            self.out.extend_from_within(range);
        }
    }

    #[inline]
    fn line(&mut self, kind: u8, text: &[u8]) {
        if !self.reserve(text.len() + 3) {
            return;
        }
        self.out.push(kind);
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }

    #[inline(always)]
    fn header(&mut self, kind: u8, number: i64) {
        // Small numbers are nearly all headers there are.
        match number {
            0..=9 => self.raw(&[kind, b'0' + number as u8, b'\r', b'\n']),
            10..=99 => {
                let (tens, ones) = (b'0' + (number / 10) as u8, b'0' + (number % 10) as u8);
                self.raw(&[kind, tens, ones, b'\r', b'\n']);
            }
            _ => self.line(kind, itoa::Buffer::new().format(number).as_bytes()),
        }
    }

    /// A simple string; the text has no line break.
    #[inline]
    pub fn simple(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    /// `+OK`.
    #[inline]
    pub fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    /// An error, its code first (`ERR no such key`). Line breaks in the text become spaces, and go at its end, as in Redis.
    pub fn error(&mut self, text: &str) {
        self.error_bytes(text.as_bytes());
    }

    /// The same with bytes that need not be text: a client is told of its own words as it sent them.
    pub fn error_bytes(&mut self, text: &[u8]) {
        let is_break = |&b: &u8| b == b'\r' || b == b'\n';
        let len = text.iter().rposition(|b| !is_break(b)).map_or(0, |last| last + 1);
        if !self.reserve(len + 3) {
            return;
        }
        self.out.push(b'-');
        let start = self.out.len();
        self.out.extend(text[..len].iter().map(|b| if is_break(b) { b' ' } else { *b }));
        // The client reads the code in the line that is sent.
        self.error = Some((ErrorKind::of(&self.out[start..]), start..start + len));
        self.out.extend_from_slice(b"\r\n");
    }

    /// An integer.
    #[inline]
    pub fn integer(&mut self, number: i64) {
        self.header(b':', number);
    }

    /// A count or a length as an integer.
    #[inline]
    pub fn count(&mut self, number: usize) {
        self.header(b':', i64::try_from(number).unwrap_or(i64::MAX));
    }

    /// A bulk string.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        if self.is_cut() {
            return self.note_dropped(SHORT_FRAME + bytes.len());
        }
        if !self.reserve(HEADER_MAX + bytes.len() + 2) {
            return;
        }
        self.header(b'$', i64::try_from(bytes.len()).unwrap_or(i64::MAX));
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// A bulk string that may be the name of a key.
    pub fn key(&mut self, key: &[u8]) {
        if let Some(memory) = self.memory {
            memory.note_listed(key);
        }
        self.bulk(key);
    }

    /// A bulk string that is attached if the writer is [`Self::attaching`] and `lend` has a loan of those bytes.
    pub fn bulk_lent(&mut self, bytes: &[u8], lend: impl FnOnce() -> Option<Loan>) {
        if !self.try_attach(bytes.len(), lend) {
            self.bulk(bytes);
        }
    }

    /// Attaches a bulk string of `len` bytes if it can. Otherwise it writes nothing, and returns false.
    pub fn try_attach(&mut self, len: usize, lend: impl FnOnce() -> Option<Loan>) -> bool {
        let attaches = self.attaches && len <= self.most && !self.is_cut() && self.reserve(HEADER_MAX + 2);
        let Some(loan) = attaches.then(lend).flatten() else { return false };
        self.header(b'$', i64::try_from(loan.size()).unwrap_or(i64::MAX));
        self.most -= loan.size();
        self.attachments.push(Attachment { at: self.out.len(), bytes: loan });
        self.out.extend_from_slice(b"\r\n");
        true
    }

    /// How many bytes the buffer holds, including earlier replies.
    pub fn buffered(&self) -> usize {
        self.out.len()
    }

    /// A bulk string, or null.
    #[inline]
    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// An integer's digits as a bulk string.
    pub fn bulk_integer(&mut self, number: i64) {
        self.bulk(itoa::Buffer::new().format(number).as_bytes());
    }

    /// A verbatim string of three-letter format (`txt`, `mkd`); a bulk string in RESP2.
    pub fn verbatim(&mut self, format: &str, text: &[u8]) {
        if self.resp3() {
            self.header(b'=', i64::try_from(text.len() + 4).unwrap_or(i64::MAX));
            self.raw(format.as_bytes());
            self.raw(b":");
            self.raw(text);
            self.raw(b"\r\n");
        } else {
            self.bulk(text);
        }
    }

    /// Null: `_` in RESP3, the null bulk string in RESP2.
    #[inline]
    pub fn null(&mut self) {
        self.raw(if self.resp3() { b"_\r\n" } else { b"$-1\r\n" });
    }

    /// Null where an array was asked for: `_` in RESP3, the null array in RESP2.
    pub fn null_array(&mut self) {
        self.raw(if self.resp3() { b"_\r\n" } else { b"*-1\r\n" });
    }

    /// A boolean; 1 or 0 in RESP2.
    pub fn boolean(&mut self, value: bool) {
        match (self.resp3(), value) {
            (true, true) => self.raw(b"#t\r\n"),
            (true, false) => self.raw(b"#f\r\n"),
            (false, value) => self.integer(i64::from(value)),
        }
    }

    /// A double; its text as a bulk string in RESP2. Written as Redis does: the shortest digits that read back the
    /// same, `inf`, `-inf`, `nan`.
    pub fn double(&mut self, value: f64) {
        self.double_text(DoubleText::default().format(value));
    }

    /// A double in a text of the caller's; a bulk string in RESP2.
    pub fn double_text(&mut self, text: &str) {
        if self.resp3() {
            self.line(b',', text.as_bytes());
        } else {
            self.bulk(text.as_bytes());
        }
    }

    /// The header of an array of that many elements.
    #[inline]
    pub fn array(&mut self, len: usize) {
        self.header(b'*', i64::try_from(len).unwrap_or(i64::MAX));
    }

    /// The header of a map of that many pairs; an array of twice as many elements in RESP2.
    pub fn map(&mut self, pairs: usize) {
        if self.resp3() {
            self.header(b'%', i64::try_from(pairs).unwrap_or(i64::MAX));
        } else {
            self.array(pairs * 2);
        }
    }

    /// The header of a set; an array in RESP2.
    pub fn set(&mut self, len: usize) {
        self.header(if self.resp3() { b'~' } else { b'*' }, i64::try_from(len).unwrap_or(i64::MAX));
    }

    /// The header of an out-of-band push; an array in RESP2.
    pub fn push(&mut self, len: usize) {
        self.header(if self.resp3() { b'>' } else { b'*' }, i64::try_from(len).unwrap_or(i64::MAX));
    }

    /// The header of an array whose length is not known yet: put in later by [`Self::finish_array`].
    pub fn deferred_array(&mut self) -> Mark {
        self.mark()
    }

    /// Puts the header of an array of `len` elements where it was left out. Moves what was written since.
    pub fn finish_array(&mut self, mark: Mark, len: usize) {
        self.finish(mark, b'*', len);
    }

    /// As [`Self::finish_array`], for a set.
    pub fn finish_set(&mut self, mark: Mark, len: usize) {
        self.finish(mark, if self.resp3() { b'~' } else { b'*' }, len);
    }

    /// As [`Self::finish_array`], for a map of that many pairs.
    pub fn finish_map(&mut self, mark: Mark, pairs: usize) {
        if self.resp3() {
            self.finish(mark, b'%', pairs);
        } else {
            self.finish(mark, b'*', pairs * 2);
        }
    }

    fn finish(&mut self, mark: Mark, kind: u8, len: usize) {
        self.insert(mark, |reply| reply.header(kind, i64::try_from(len).unwrap_or(i64::MAX)));
    }

    /// Inserts what `write` writes at the mark. Moves what was written since.
    pub fn insert(&mut self, mark: Mark, write: impl FnOnce(&mut Self)) {
        let end = self.out.len();
        // An error there becomes an element.
        self.error.take_if(|(_, text)| text.start > mark.at);
        write(self);
        if !self.is_cut() {
            let inserted = self.out.len() - end;
            self.out[mark.at..].rotate_right(inserted);
        }
    }

    /// Changes the bound of [`Self::up_to`], and returns the former one.
    #[inline]
    pub fn replace_bound(&mut self, most: usize) -> usize {
        std::mem::replace(&mut self.most, most)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn written(protocol: Protocol, write: impl FnOnce(&mut ReplyWriter<'_>)) -> String {
        let mut out = Vec::new();
        write(&mut ReplyWriter::new(&mut out, protocol));
        String::from_utf8(out).expect("text")
    }

    #[track_caller]
    fn check(write: impl Fn(&mut ReplyWriter<'_>), resp2: &str, resp3: &str) {
        assert_eq!(written(Protocol::Resp2, &write), resp2);
        assert_eq!(written(Protocol::Resp3, &write), resp3);
    }

    #[test]
    fn a_reply_that_is_too_long_does_not_grow() {
        let mut out = Vec::new();
        let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2).up_to(1000);
        (0..100).for_each(|_| reply.bulk(&[b'x'; 100]));
        assert!((1001..1200).contains(&out.len()), "{}", out.len());
    }

    #[test]
    fn each_kind_in_both_protocols() {
        check(|r| r.simple("PONG"), "+PONG\r\n", "+PONG\r\n");
        check(|r| r.error("ERR a\r\nb"), "-ERR a  b\r\n", "-ERR a  b\r\n");
        check(|r| r.error("ERR a\r\n\n"), "-ERR a\r\n", "-ERR a\r\n");
        check(|r| r.integer(-42), ":-42\r\n", ":-42\r\n");
        check(|r| r.bulk(b"0123456789"), "$10\r\n0123456789\r\n", "$10\r\n0123456789\r\n");
        check(|r| r.null(), "$-1\r\n", "_\r\n");
        check(|r| r.null_array(), "*-1\r\n", "_\r\n");
        check(|r| r.boolean(true), ":1\r\n", "#t\r\n");
        check(|r| r.double(3.5), "$3\r\n3.5\r\n", ",3.5\r\n");
        check(|r| r.map(2), "*4\r\n", "%2\r\n");
        check(|r| r.set(2), "*2\r\n", "~2\r\n");
        check(|r| r.push(2), "*2\r\n", ">2\r\n");
        check(|r| r.verbatim("txt", b"hi"), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n");
    }

    #[test]
    fn a_deferred_header_lands_before_its_elements() {
        check(
            |r| {
                let mark = r.deferred_array();
                (0..12).for_each(|n| r.integer(n % 10));
                r.finish_array(mark, 12);
            },
            "*12\r\n:0\r\n:1\r\n:2\r\n:3\r\n:4\r\n:5\r\n:6\r\n:7\r\n:8\r\n:9\r\n:0\r\n:1\r\n",
            "*12\r\n:0\r\n:1\r\n:2\r\n:3\r\n:4\r\n:5\r\n:6\r\n:7\r\n:8\r\n:9\r\n:0\r\n:1\r\n",
        );
    }

    #[test]
    fn only_a_reply_that_is_an_error_has_failed() {
        let mut out = Vec::new();
        let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
        let array = reply.deferred_array();
        reply.error("ERR full");
        assert_eq!(reply.outcome(array), Outcome::Failed(ErrorKind::Other));
        reply.finish_array(array, 2);
        let element = reply.mark();
        reply.error("MOVED 1 host:1");
        assert_eq!(reply.outcome(array), Outcome::Done);
        assert_eq!(reply.outcome(element), Outcome::Failed(ErrorKind::Redirect));
        assert_eq!(reply.outcome(reply.mark()), Outcome::Done);
        assert_eq!(reply.last_error(), b"MOVED 1 host:1");
        reply.rewind(element);
        reply.error("TRYAGAIN\nlater");
        assert_eq!(reply.outcome(element), Outcome::Failed(ErrorKind::Redirect));
        reply.rewind(element);
        reply.integer(-1);
        assert_eq!((reply.outcome(element), reply.last_error()), (Outcome::Done, &b""[..]));
    }

    #[test]
    fn no_kind_of_output_grows_past_the_available_memory() {
        let kinds: [fn(&mut ReplyWriter<'_>); 8] = [
            |r| r.bulk(b"text"),
            |r| r.integer(12_345),
            |r| r.array(1),
            |r| r.null(),
            |r| r.error("ERR no"),
            |r| r.double(0.5),
            |r| r.verbatim("txt", b"text"),
            |r| r.repeat(0..5),
        ];
        for write in kinds {
            let mut out = b"+OK\r\n".to_vec();
            let taken = Cell::new(out.capacity());
            let memory = |bytes| taken.replace(taken.get() + bytes) + bytes <= 1000;
            let mut reply = ReplyWriter::new(&mut out, Protocol::Resp3).metered(&memory, Purpose::ReadReply);
            let begin = reply.mark();
            (0..1000).for_each(|_| write(&mut reply));
            // Rewinding a later part must not hide that an earlier one is missing.
            reply.rewind(reply.mark());
            assert!(reply.is_cut() && (490..=1000).contains(&reply.written()), "{}", reply.written());
            assert!(reply.shortage(begin).is_some() && reply.shortage(reply.mark()).is_none());
            reply.refuse(begin);
            assert!(!reply.is_cut() && reply.shortage(begin).is_none());
            assert_eq!(reply.outcome(begin), Outcome::Failed(ErrorKind::TooLarge));
            assert_eq!(out, format!("+OK\r\n-{REPLY_TOO_LARGE}\r\n").as_bytes());
        }
    }
}
