//! Reading and writing the words and numbers of a line.

use memchr::memchr;

/// The words of a line, which any number of spaces separate.
#[derive(Debug, Clone)]
pub(crate) struct Words<'a>(pub(crate) &'a [u8]);

impl<'a> Words<'a> {
    /// The next word, if it is likely to be long.
    #[inline]
    pub(crate) fn next_key(&mut self) -> Option<&'a [u8]> {
        self.take_word(|rest| memchr(b' ', rest))
    }

    #[inline]
    fn take_word(&mut self, find_space: impl FnOnce(&[u8]) -> Option<usize>) -> Option<&'a [u8]> {
        let start = self.0.iter().position(|&byte| byte != b' ')?;
        let rest = &self.0[start..];
        let (word, rest) = rest.split_at(find_space(rest).unwrap_or(rest.len()));
        self.0 = rest;
        Some(word)
    }
}

impl<'a> Iterator for Words<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        self.take_word(|rest| rest.iter().position(|&byte| byte == b' '))
    }
}

/// An unsigned number.
#[inline]
pub(crate) fn number<T: TryFrom<u64>>(word: &[u8]) -> Option<T> {
    let digits = word.strip_prefix(b"+").unwrap_or(word);
    if digits.is_empty() {
        return None;
    }
    let mut number = 0_u64;
    for &digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        number = number.checked_mul(10)?.checked_add(u64::from(digit - b'0'))?;
    }
    T::try_from(number).ok()
}

/// Some clients print a negative time as an unsigned number. This one would be a date in 2101.
const WRAPPED_FROM: u32 = (-1_i32 << 27).cast_unsigned();

/// An expiry time. Unlike memcached's, it may be a date after 2038.
#[inline]
pub(crate) fn expiry(word: &[u8]) -> Option<i64> {
    match word.strip_prefix(b"-") {
        Some(digits) => number::<u32>(digits).map(|seconds| -i64::from(seconds)),
        None => number::<u32>(word)
            .map(|time| if time >= WRAPPED_FROM { time.cast_signed().into() } else { time.into() }),
    }
}

/// The length of a request's data.
pub(crate) fn data_len(word: &[u8]) -> Option<usize> {
    number::<i32>(word).map(|len| len.unsigned_abs() as usize)
}

/// Inlined, so that the prefix has a fixed length and is copied without a call.
#[inline(always)]
pub(crate) fn put_number(out: &mut Vec<u8>, prefix: &[u8], number: impl itoa::Integer + TryInto<u8>) {
    out.extend_from_slice(prefix);
    match number.try_into() {
        Ok(digit @ 0..10) => out.push(b'0' + digit),
        Ok(small @ 10..100) => out.extend_from_slice(&[b'0' + small / 10, b'0' + small % 10]),
        Ok(_) | Err(_) => put_digits(out, number),
    }
}

/// The line that begins a bulk string of RESP.
#[inline(always)]
pub(crate) fn put_length(out: &mut Vec<u8>, len: usize) {
    match u8::try_from(len) {
        Ok(digit @ 0..10) => out.extend_from_slice(&[b'$', b'0' + digit, b'\r', b'\n']),
        Ok(small @ 10..100) => {
            out.extend_from_slice(&[b'$', b'0' + small / 10, b'0' + small % 10, b'\r', b'\n'])
        }
        Ok(_) | Err(_) => {
            out.push(b'$');
            put_digits(out, len);
            out.extend_from_slice(b"\r\n");
        }
    }
}

#[inline(never)]
fn put_digits(out: &mut Vec<u8>, number: impl itoa::Integer) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

#[inline]
pub(crate) fn put_line(out: &mut Vec<u8>, parts: &[&[u8]]) {
    for part in parts {
        out.extend_from_slice(part);
    }
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn numbers_are_written_in_decimal(number in -300..300_i64) {
            let mut out = Vec::new();
            put_number(&mut out, b" ", number);
            let len = number.unsigned_abs() as usize;
            put_length(&mut out, len);
            prop_assert_eq!(out, format!(" {number}${len}\r\n").into_bytes());
        }
    }
}
