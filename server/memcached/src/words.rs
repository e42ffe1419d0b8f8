//! Reading and writing the words and numbers of a line.

/// The words of a line, which any number of spaces separate.
#[derive(Debug, Clone)]
pub(crate) struct Words<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Words<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let start = self.0.iter().position(|&byte| byte != b' ')?;
        let rest = &self.0[start..];
        let (word, rest) = rest.split_at(rest.iter().position(|&byte| byte == b' ').unwrap_or(rest.len()));
        self.0 = rest;
        Some(word)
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

#[inline]
pub(crate) fn put_number(out: &mut Vec<u8>, prefix: &[u8], number: impl itoa::Integer) {
    out.extend_from_slice(prefix);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

#[inline]
pub(crate) fn put_line(out: &mut Vec<u8>, parts: &[&[u8]]) {
    for part in parts {
        out.extend_from_slice(part);
    }
    out.extend_from_slice(b"\r\n");
}
