//! Reads a command's arguments from left to right.

use std::str::FromStr;

use nuthatch_proto::resp::Args;

use crate::error::{Error, Result, invalid, quote};

/// A longer text is no number. An aggregation may convert one value many times.
const NUMBER_MAX: usize = 1024;

#[derive(Clone, Copy)]
pub(crate) struct Words<'a>(pub(crate) Args<'a>);

impl<'a> Iterator for Words<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let word = self.0.get(0)?;
        self.0 = self.0.skip(1);
        Some(word)
    }
}

impl<'a> Words<'a> {
    /// Consumes the next word if it is that keyword.
    pub(crate) fn accept(&mut self, keyword: &str) -> bool {
        let is_next = self.0.get(0).is_some_and(|word| word.eq_ignore_ascii_case(keyword.as_bytes()));
        if is_next {
            self.0 = self.0.skip(1);
        }
        is_next
    }

    /// The next word in upper case, for matching and for messages.
    pub(crate) fn keyword(&mut self) -> Option<String> {
        self.next().map(keyword)
    }

    pub(crate) fn value(&mut self, option: &str) -> Result<&'a [u8]> {
        self.next().ok_or_else(|| Error::Invalid(format!("{option} needs a value")))
    }

    pub(crate) fn number<T: FromStr>(&mut self, option: &str) -> Result<T> {
        let word = self.value(option)?;
        parse(word).ok_or_else(|| Error::Invalid(format!("Bad value {} for {option}", quote(word))))
    }

    /// A count, and so many words.
    pub(crate) fn list(&mut self, option: &str) -> Result<Self> {
        let count: usize = self.number(option)?;
        if count > self.0.len() {
            return invalid(format!("{option} announces {count} arguments, but {} follow", self.0.len()));
        }
        let list = Self(self.0.take(count));
        self.0 = self.0.skip(count);
        Ok(list)
    }
}

pub(crate) fn keyword(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(64)]).to_ascii_uppercase()
}

pub(crate) fn parse<T: FromStr>(word: &[u8]) -> Option<T> {
    str::from_utf8(word).ok()?.parse().ok()
}

/// A number that can be compared: infinite perhaps, but not NaN.
pub(crate) fn parse_number(word: &[u8]) -> Option<f64> {
    if word.len() > NUMBER_MAX {
        return None;
    }
    parse::<f64>(word.trim_ascii()).filter(|number| !number.is_nan())
}

/// The error for a keyword that is not expected. `left_out` lists those that Redis has.
pub(crate) fn unexpected(keyword: &str, left_out: &[&str]) -> Error {
    if left_out.contains(&keyword) {
        Error::Unsupported(keyword.to_owned())
    } else {
        Error::Invalid(format!("Unknown argument {}", quote(keyword.as_bytes())))
    }
}

pub(crate) fn check_language(word: &[u8]) -> Result<()> {
    if word.eq_ignore_ascii_case(b"english") {
        Ok(())
    } else {
        Err(Error::Unsupported(format!("The language {}", quote(word))))
    }
}
