//! Finds the end of a request without keeping any of it, so that a server can refuse one that is too large and go on with the next.

use super::ProtocolError;

/// Passes over one array of bulk strings, from its first byte.
#[derive(Debug, Default)]
pub struct Skipper {
    state: State,
    /// The arguments whose header has not begun.
    remaining: u64,
}

#[derive(Debug, Default, Clone, Copy)]
enum State {
    #[default]
    Start,
    /// In the array's header or an argument's, with the digits so far.
    Count(u64),
    Length(u64),
    /// So many bytes come before the next header.
    Bytes(u64),
}

fn with_digit(number: u64, byte: u8) -> Option<u64> {
    number.checked_mul(10)?.checked_add(char::from(byte).to_digit(10)?.into())
}

impl Skipper {
    /// Takes the next bytes. Returns how many of them belong to the request, if it ends among them.
    pub fn skip(&mut self, bytes: &[u8]) -> Result<Option<usize>, ProtocolError> {
        let mut at = 0;
        loop {
            if matches!(self.state, State::Bytes(0)) && self.remaining == 0 {
                return Ok(Some(at));
            }
            let Some(&byte) = bytes.get(at) else { return Ok(None) };
            let mut taken = 1;
            self.state = match (self.state, byte) {
                (State::Start, b'*') => State::Count(0),
                (State::Start, _) => return Err(ProtocolError::InvalidMultibulkLength),
                (State::Count(count), b'\r') => {
                    self.remaining = count;
                    State::Bytes(1)
                }
                (State::Count(count), _) => {
                    State::Count(with_digit(count, byte).ok_or(ProtocolError::InvalidMultibulkLength)?)
                }
                // The rest of the header's line end, and the argument's.
                (State::Length(len), b'\r') => State::Bytes(len.saturating_add(3)),
                (State::Length(len), _) => {
                    State::Length(with_digit(len, byte).ok_or(ProtocolError::InvalidBulkLength)?)
                }
                (State::Bytes(0), b'$') => {
                    self.remaining -= 1;
                    State::Length(0)
                }
                (State::Bytes(0), got) => return Err(ProtocolError::ExpectedBulk { got }),
                (State::Bytes(left), _) => {
                    taken = (bytes.len() - at).min(usize::try_from(left).unwrap_or(usize::MAX));
                    State::Bytes(left - taken as u64)
                }
            };
            at += taken;
        }
    }

    /// How many more bytes the last header has announced.
    pub fn announced(&self) -> u64 {
        if let State::Bytes(left) = self.state { left } else { 0 }
    }

    /// Finds the incomplete request at the end of a pipeline. Returns where it starts, and the skipper for its rest.
    pub fn of_last(pipeline: &[u8]) -> Option<(usize, Self)> {
        let mut start = 0;
        loop {
            let rest = &pipeline[start..];
            if *rest.first()? != b'*' {
                start += rest.iter().position(|&byte| byte == b'\n')? + 1;
                continue;
            }
            let mut skipper = Self::default();
            match skipper.skip(rest).ok()? {
                Some(len) => start += len,
                None => return Some((start, skipper)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::resp::encode_request;

    proptest! {
        #[test]
        fn a_request_ends_at_its_last_byte_however_it_is_cut(
            arguments in vec(vec(any::<u8>(), 0..40), 1..8),
            piece in 1..50_usize,
        ) {
            let mut stream = Vec::new();
            encode_request(&mut stream, &arguments);
            let len = stream.len();
            stream.extend(b"*1\r\n$4\r\nPING\r\n");
            let mut skipper = Skipper::default();
            let mut pieces = stream.chunks(piece).enumerate();
            let end = pieces.find_map(|(index, bytes)| Some(index * piece + skipper.skip(bytes).unwrap()?));
            prop_assert_eq!(end, Some(len));
        }
    }

    #[test]
    fn the_last_request_of_a_pipeline_is_found_if_it_is_incomplete() {
        let last = |bytes: &[u8]| Skipper::of_last(bytes).map(|(start, rest)| (start, rest.announced()));
        assert_eq!(last(b"PING\r\n*1\r\n$1\r\n*\r\n*1\r\n$90\r\nab"), Some((17, 90)));
        assert_eq!([&b""[..], b"*0\r\n", b"*0\r\nPI", b"*x\r\n*1"].map(last), [None; 4]);
    }

    #[test]
    fn a_broken_header_is_an_error() {
        for stream in ["PING\r\n", "*x", "*1\r\n:1", "*1\r\n$-1", "*1\r\n$99999999999999999999"] {
            assert!(Skipper::default().skip(stream.as_bytes()).is_err(), "{stream}");
        }
    }
}
