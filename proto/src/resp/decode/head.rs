//! How a request begins. Most begin as the one before them did: the same command with as many arguments.
//!
//! All that stands before the second argument usually fits into 32 bytes. Who remembers them can tell with one or two comparisons
//! that the next request begins alike, and reads on behind them ([`Decoder::decode_like`]).

use super::whole::{Progress, arguments};
use super::{Decoder, Limits, Span, place};

/// The bytes that are compared at once.
const LEN: usize = size_of::<u128>();

/// The beginning of a request: how many arguments it has, and the first of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    bytes: u128,
    /// Of those bytes, the ones that count.
    mask: u128,
    /// Its last bytes, if it is longer than the first.
    end: u128,
    len: usize,
    /// The first argument, relative to the request.
    name: Span,
    /// How many arguments follow.
    others: usize,
}

impl Head {
    /// How the request at `buffer[start..]` begins, with those arguments; `None` if that is too long or was typed by hand.
    pub fn of(buffer: &[u8], start: usize, arguments: &[Span]) -> Option<Self> {
        let (name, others) = arguments.split_first()?;
        let name = Span { start: name.start.checked_sub(place(start))?, len: name.len };
        let len = name.start as usize + name.len as usize + 2;
        if buffer.get(start) != Some(&b'*') || len > 2 * LEN {
            return None;
        }
        let mask = u128::MAX >> (8 * LEN.saturating_sub(len));
        let end = first_bytes(buffer, start + len.saturating_sub(LEN))?;
        Some(Self { bytes: first_bytes(buffer, start)? & mask, mask, end, len, name, others: others.len() })
    }
}

impl Decoder {
    /// Decodes the request at `buffer[start..]` as [`Self::decode`] does, if it begins like that one and is there as a whole;
    /// where the next one begins. Otherwise nothing has happened. Only for clients that have authenticated.
    #[inline]
    pub fn decode_like(
        &self,
        head: &Head,
        buffer: &[u8],
        start: usize,
        limits: &Limits,
        spans: &mut Vec<Span>,
    ) -> Option<usize> {
        let is_like = first_bytes(buffer, start)? & head.mask == head.bytes
            && (head.len <= LEN || first_bytes(buffer, start + head.len - LEN)? == head.end);
        if !is_like || !self.is_at_rest() || u32::try_from(buffer.len()).is_err() {
            return None;
        }
        let found = spans.len();
        spans.push(Span { start: place(start) + head.name.start, len: head.name.len });
        match arguments(buffer, start + head.len, head.others, limits, spans) {
            Progress { read, remaining: 0 } => Some(read),
            Progress { .. } => {
                spans.truncate(found);
                None
            }
        }
    }
}

#[inline]
fn first_bytes(buffer: &[u8], start: usize) -> Option<u128> {
    buffer.get(start..).and_then(|rest| rest.first_chunk()).copied().map(u128::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Decoded;
    use super::*;

    fn decoded(buffer: &mut [u8], start: usize) -> (Option<usize>, Vec<Span>) {
        let mut spans = Vec::new();
        match Decoder::default().decode(buffer, start, &Limits::default(), &mut spans) {
            Ok(Decoded::Request { end }) => (Some(end), spans),
            Ok(Decoded::Nothing { .. } | Decoded::Incomplete { .. }) | Err(_) => (None, Vec::new()),
        }
    }

    /// What the second request of a text is found to be, by the head of the first.
    fn alike(text: &str) -> (Option<usize>, Vec<Span>) {
        let mut buffer = text.as_bytes().to_vec();
        let (first, spans) = decoded(&mut buffer, 0);
        let head = Head::of(&buffer, 0, &spans).expect("it is short");
        let mut spans = Vec::new();
        let start = first.expect("the first one is whole");
        let end = Decoder::default().decode_like(&head, &buffer, start, &Limits::default(), &mut spans);
        (end, spans)
    }

    #[test]
    fn a_request_that_begins_alike_is_read() {
        let get = "*2\r\n$3\r\nGET\r\n$1\r\na\r\n";
        let (end, spans) = alike(&format!("{get}*2\r\n$3\r\nGET\r\n$2\r\nbc\r\n"));
        assert_eq!(end, Some(2 * get.len() + 1));
        assert_eq!(spans, [Span { start: 28, len: 3 }, Span { start: 37, len: 2 }]);
    }

    #[test]
    fn another_request_is_left_alone() {
        let get = "*2\r\n$3\r\nGET\r\n$1\r\na\r\n";
        for other in
            ["*2\r\n$3\r\nget\r\n$1\r\na\r\n", "*3\r\n$3\r\nGET\r\n$1\r\na\r\n", &get[..18], "GET a\r\n"]
        {
            assert_eq!(alike(&format!("{get}{other}")), (None, Vec::new()), "{other:?}");
        }
    }

    #[test]
    fn a_long_name_is_compared_to_its_end() {
        let request = |name: &str| format!("*2\r\n$11\r\n{name}\r\n$1\r\na\r\n");
        let first = request("ZRANGESTORE");
        assert_eq!(alike(&first.repeat(2)).0, Some(2 * first.len()));
        assert_eq!(alike(&format!("{first}{}", request("ZRANGESTORF"))).0, None);
    }

    #[test]
    fn only_what_is_short_and_no_line_has_a_head() {
        for text in ["GET a\r\n", "*1\r\n$22\r\nINCRBYFLOATINCRBYFLOAT\r\n", "\r\n"] {
            let mut buffer = text.as_bytes().to_vec();
            let (_, spans) = decoded(&mut buffer, 0);
            assert_eq!(Head::of(&buffer, 0, &spans), None, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn what_is_read_by_a_head_is_what_is_decoded(
            first in "\\*[1-3]\r\n(\\$[0-3]\r\n[a-b]{1,3}\r\n){1,3}",
            second in "\\*[1-3]\r\n(\\$[0-3]\r\n[a-b]{1,3}\r\n){1,3}[a\r\n]{0,3}",
        ) {
            let mut buffer = [first, second].concat().into_bytes();
            let (end, spans) = decoded(&mut buffer, 0);
            if let (Some(end), Some(head)) = (end, Head::of(&buffer, 0, &spans)) {
                let mut spans = Vec::new();
                let like = Decoder::default().decode_like(&head, &buffer, end, &Limits::default(), &mut spans);
                let found = (like, spans);
                prop_assert!(found == (None, Vec::new()) || found == decoded(&mut buffer, end));
            }
        }
    }
}
