//! Lengths, numbers and strings of the RDB format, from bytes that nobody vouches for.
//!
//! A length's two highest bits tell its form; the fourth form is not a length but a specially written string: an
//! integer in 1, 2 or 4 bytes, or LZF-compressed bytes. Nothing is allocated that the bytes at hand cannot fill.

use std::borrow::Cow;

use super::lzf;

/// The bytes are no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Malformed;

pub(super) type Read<T> = Result<T, Malformed>;

/// The longest string, as Redis has it by default.
pub(super) const STRING_MAX: u64 = 512 * 1024 * 1024;

/// LZF makes at most so many bytes of one.
const LZF_EXPANSION: u64 = 264;

const INTEGER_8: u8 = 0;
const INTEGER_16: u8 = 1;
const INTEGER_32: u8 = 2;
pub(super) const COMPRESSED: u8 = 3;

/// A length, or how the string that stands in its place is written.
enum Length {
    Plain(u64),
    Special(u8),
}

/// Decides whether so many more bytes may be made by expanding compressed data.
pub(crate) type Admit<'a> = &'a dyn Fn(usize) -> bool;

/// What is left to read.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    rest: &'a [u8],
    admit: Admit<'a>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self::admitting(bytes, &|_| true)
    }

    pub(super) fn admitting(bytes: &'a [u8], admit: Admit<'a>) -> Self {
        Self { rest: bytes, admit }
    }

    /// Fails if so many more bytes may not be made.
    pub(super) fn expand(&self, bytes: usize) -> Read<()> {
        if (self.admit)(bytes) { Ok(()) } else { Err(Malformed) }
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    /// How many bytes are left: no count of elements can be larger.
    pub(super) fn left(&self) -> usize {
        self.rest.len()
    }

    pub(super) fn take(&mut self, len: usize) -> Read<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(Malformed)?;
        self.rest = rest;
        Ok(taken)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Read<[u8; N]> {
        self.take(N)?.try_into().map_err(|_| Malformed)
    }

    pub(super) fn byte(&mut self) -> Read<u8> {
        Ok(self.array::<1>()?[0])
    }

    fn length_or_special(&mut self) -> Read<Length> {
        let first = self.byte()?;
        let low = u64::from(first & 0x3F);
        Ok(match first >> 6 {
            0 => Length::Plain(low),
            1 => Length::Plain(low << 8 | u64::from(self.byte()?)),
            2 if first == 0x80 => Length::Plain(u64::from(u32::from_be_bytes(self.array()?))),
            2 if first == 0x81 => Length::Plain(u64::from_be_bytes(self.array()?)),
            2 => return Err(Malformed),
            _ => Length::Special(first & 0x3F),
        })
    }

    /// A length: of a string, or of whatever is counted.
    pub(super) fn length(&mut self) -> Read<u64> {
        match self.length_or_special()? {
            Length::Plain(length) => Ok(length),
            Length::Special(_) => Err(Malformed),
        }
    }

    pub(super) fn string(&mut self) -> Read<Cow<'a, [u8]>> {
        match self.length_or_special()? {
            Length::Plain(length) => {
                let length = usize::try_from(length).map_err(|_| Malformed)?;
                self.take(length).map(Cow::Borrowed)
            }
            Length::Special(COMPRESSED) => self.compressed().map(Cow::Owned),
            Length::Special(form) => integer_text(self, form).map(Cow::Owned),
        }
    }

    fn compressed(&mut self) -> Read<Vec<u8>> {
        let packed = self.length()?;
        let len = expanded_len(packed, self.length()?)?;
        let stream = self.take(usize::try_from(packed).map_err(|_| Malformed)?)?;
        self.expand(len)?;
        let mut out = Vec::with_capacity(len);
        let is_whole = lzf::expand(&mut out, stream, len)?.is_empty() && out.len() == len;
        if is_whole { Ok(out) } else { Err(Malformed) }
    }
}

/// Checks the length that a compressed string claims.
pub(super) fn expanded_len(packed: u64, len: u64) -> Read<usize> {
    if packed == 0 || len > STRING_MAX || len > packed.saturating_mul(LZF_EXPANSION) {
        return Err(Malformed);
    }
    usize::try_from(len).map_err(|_| Malformed)
}

/// A string that is written as an integer of that form.
pub(super) fn integer_text<'a>(input: &mut impl Input<'a>, form: u8) -> Read<Vec<u8>> {
    let number = match form {
        INTEGER_8 => i32::from(i8::from_le_bytes(input.array()?)),
        INTEGER_16 => i32::from(i16::from_le_bytes(input.array()?)),
        INTEGER_32 => i32::from_le_bytes(input.array()?),
        _ => return Err(Malformed),
    };
    Ok(number.to_string().into_bytes())
}

impl<'a> Input<'a> for Reader<'a> {
    fn array<const N: usize>(&mut self) -> Read<[u8; N]> {
        self.array()
    }

    fn length(&mut self) -> Read<u64> {
        self.length()
    }

    fn string(&mut self) -> Read<Cow<'a, [u8]>> {
        self.string()
    }

    fn expand(&self, bytes: usize) -> Read<()> {
        self.expand(bytes)
    }

    fn left(&self) -> usize {
        self.left()
    }
}

/// What values are decoded from: a [`Reader`], or a file as it is read.
pub(super) trait Input<'a> {
    fn array<const N: usize>(&mut self) -> Read<[u8; N]>;

    fn length(&mut self) -> Read<u64>;

    fn string(&mut self) -> Read<Cow<'a, [u8]>>;

    /// Fails if so many more bytes may not be made.
    fn expand(&self, bytes: usize) -> Read<()>;

    /// At most so many bytes are left. It falls by each one that is read.
    fn left(&self) -> usize;

    /// A string that is a key's whole value.
    fn string_value(&mut self) -> Read<Vec<u8>> {
        self.string().map(Cow::into_owned)
    }

    /// Whether the decoder should drop the elements that it has so far, because the value is large and is only verified.
    fn should_discard(&mut self) -> bool {
        false
    }

    fn byte(&mut self) -> Read<u8> {
        Ok(self.array::<1>()?[0])
    }

    /// How many elements follow: at least one, and no more than there are bytes.
    fn count(&mut self) -> Read<usize> {
        let count = usize::try_from(self.length()?).map_err(|_| Malformed)?;
        if count == 0 || count > self.left() { Err(Malformed) } else { Ok(count) }
    }

    /// A score in eight bytes; NaN is none.
    fn score(&mut self) -> Read<f64> {
        let score = f64::from_le_bytes(self.array()?);
        if score.is_nan() { Err(Malformed) } else { Ok(score) }
    }

    /// A score as text behind its length, as Redis wrote it before version 8.
    fn score_text(&mut self) -> Read<f64> {
        match self.byte()? {
            253 => Err(Malformed),
            254 => Ok(f64::INFINITY),
            255 => Ok(f64::NEG_INFINITY),
            length => parse_score(&(0..length).map(|_| self.byte()).collect::<Read<Vec<u8>>>()?),
        }
    }
}

/// A score's text; NaN is none.
pub(super) fn parse_score(text: &[u8]) -> Read<f64> {
    let score = std::str::from_utf8(text).ok().and_then(|text| text.trim().parse::<f64>().ok());
    score.filter(|score| !score.is_nan()).ok_or(Malformed)
}
