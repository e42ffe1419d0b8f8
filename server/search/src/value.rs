//! The values of results, their order, and points on the earth.

use std::borrow::Cow;
use std::cmp::Reverse;

use crate::words::parse_number;

/// The radius that the `GEO*` commands use, in metres.
const EARTH_RADIUS: f64 = 6_372_797.560_856;
const LATITUDE_MAX: f64 = 85.051_128_78;

#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) enum Value {
    #[default]
    Null,
    Number(f64),
    Text(Vec<u8>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Ascending,
    Descending,
}

/// A value's place in one direction. A missing value is last in both.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SortKey {
    /// The bound of a value that only the document has.
    Unknown,
    Number(u64),
    Ascending(Vec<u8>),
    Descending(Reverse<Vec<u8>>),
    Missing,
    /// The place by several values.
    List(Vec<Self>),
}

impl SortKey {
    /// About its memory.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.heap_bytes()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Ascending(text) | Self::Descending(Reverse(text)) => text.len(),
            Self::List(keys) => keys.iter().map(Self::bytes).sum(),
            Self::Unknown | Self::Number(_) | Self::Missing => 0,
        }
    }

    #[inline]
    pub(crate) fn of_number(number: f64, direction: Direction) -> Self {
        // The addition turns -0 into 0. Flipping the bits makes them ascend with the number.
        let bits = (number + 0.0).to_bits();
        let bits = if bits >> 63 == 0 { bits | 1 << 63 } else { !bits };
        Self::Number(if direction == Direction::Ascending { bits } else { !bits })
    }
}

impl Value {
    pub(crate) fn sort_key(&self, direction: Direction) -> SortKey {
        self.clone().into_sort_key(direction)
    }

    #[inline]
    pub(crate) fn into_sort_key(self, direction: Direction) -> SortKey {
        match (self, direction) {
            (Self::Null, _) => SortKey::Missing,
            (Self::Number(number), _) => SortKey::of_number(number, direction),
            (Self::Text(text), Direction::Ascending) => SortKey::Ascending(text),
            (Self::Text(text), Direction::Descending) => SortKey::Descending(Reverse(text)),
        }
    }

    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Self::Null => None,
            Self::Number(number) => Some(*number),
            Self::Text(text) => parse_number(text),
        }
    }

    pub(crate) fn text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Null => None,
            Self::Number(number) => Some(format_number(*number).into_bytes().into()),
            Self::Text(text) => Some(text.into()),
        }
    }

    /// About its memory.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + if let Self::Text(text) = self { text.len() + 8 } else { 0 }
    }
}

/// An integer of 64 bits in full, and any other number like C's `%.12g`.
pub(crate) fn format_number(number: f64) -> String {
    if number.is_nan() {
        return "nan".to_owned();
    }
    if number.is_infinite() {
        return number.to_string();
    }
    // A double's own text would end in zeros after 17 digits.
    if number.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(&number) {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.11e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or_default();
    match exponent.parse::<i32>().unwrap_or(0) {
        -4..12 => scientific.parse::<f64>().unwrap_or(number).to_string(),
        exponent => format!("{}e{exponent:+03}", digits.trim_end_matches('0').trim_end_matches('.')),
    }
}

/// In degrees.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Point {
    longitude: f64,
    latitude: f64,
}

impl Point {
    /// Rounds to the precision of [`Self::to_bits`], about a centimetre, so that a point is at no distance from itself.
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<Self> {
        (longitude.abs() <= 180.0 && latitude.abs() <= LATITUDE_MAX)
            .then(|| Self::from_bits(Self { longitude, latitude }.to_bits()))
    }

    /// `longitude,latitude`, or the same with a space.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let text = text.trim_ascii();
        let at = text.iter().position(|&byte| byte == b',').or(text.iter().position(|&byte| byte == b' '))?;
        Self::new(parse_number(&text[..at])?, parse_number(&text[at + 1..])?)
    }

    /// Never `u64::MAX`.
    pub(crate) fn to_bits(self) -> u64 {
        let fixed = |degrees: f64| ((degrees + 180.0) * 1e7).round() as u64;
        fixed(self.longitude) << 32 | fixed(self.latitude)
    }

    pub(crate) fn from_bits(bits: u64) -> Self {
        let degrees = |fixed: u64| f64::from(fixed as u32) / 1e7 - 180.0;
        Self { longitude: degrees(bits >> 32), latitude: degrees(bits) }
    }

    pub(crate) fn metres_to(self, other: Self) -> f64 {
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let cosines = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let angle =
            haversine(other.latitude - self.latitude) + cosines * haversine(other.longitude - self.longitude);
        2.0 * EARTH_RADIUS * angle.sqrt().min(1.0).asin()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_twelve_digits() {
        let numbers = [-0.0, 1e15, 2.0 / 3.0, -2.384_185_791_015_625e-7, 1e20, 0.0001, f64::NEG_INFINITY];
        let texts =
            ["0", "1000000000000000", "0.666666666667", "-2.38418579102e-07", "1e+20", "0.0001", "-inf"];
        assert_eq!(numbers.map(format_number), texts);
    }
}
