//! Ranges of hash slots, as replies and plans write them.

use std::fmt;
use std::ops::RangeInclusive;

use nuthatch_proto::slot::SLOT_COUNT;
use serde::{Deserialize, Serialize};

/// An inclusive, non-empty range of valid slots. In JSON it is `[first, last]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "[i64; 2]")]
pub(crate) struct Range(u16, u16);

impl TryFrom<[i64; 2]> for Range {
    type Error = String;

    fn try_from([first, last]: [i64; 2]) -> Result<Self, String> {
        match (u16::try_from(first), u16::try_from(last)) {
            (Ok(first), Ok(last)) if first <= last && last < SLOT_COUNT => Ok(Self(first, last)),
            _ => Err(format!("{first}-{last} is not a range of slots from 0 to {}", SLOT_COUNT - 1)),
        }
    }
}

impl Range {
    pub(crate) fn slots(self) -> RangeInclusive<u16> {
        self.0..=self.1
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == self.1 { self.0.fmt(f) } else { write!(f, "{}-{}", self.0, self.1) }
    }
}

/// Parses `0-9 12`.
pub(crate) fn parse(text: &str) -> Option<Vec<Range>> {
    let range = |word: &str| {
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        Range::try_from([first.parse().ok()?, last.parse().ok()?]).ok()
    };
    text.split_whitespace().map(range).collect()
}

/// Merges neighbouring slots, which must be valid, into ranges.
pub(crate) fn collapse(slots: impl IntoIterator<Item = u16>) -> Vec<Range> {
    let mut slots: Vec<u16> = slots.into_iter().collect();
    slots.sort_unstable();
    slots.chunk_by(|a, b| b - a <= 1).map(|run| Range(run[0], run[run.len() - 1])).collect()
}

pub(crate) fn count(ranges: &[Range]) -> usize {
    ranges.iter().map(|range| range.slots().len()).sum()
}

/// The first few ranges, for a table.
pub(crate) fn summary(ranges: &[Range]) -> String {
    const SHOWN: usize = 3;
    let shown = ranges.iter().take(SHOWN).map(Range::to_string).collect::<Vec<_>>().join(" ");
    if ranges.len() > SHOWN { format!("{shown} and {} more", ranges.len() - SHOWN) } else { shown }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_round_trip_and_invalid_ones_are_refused() {
        let ranges = collapse([9, 0, 2, 1, 1, 16383, 20, 21]);
        assert_eq!(parse("0-2 9 20-21 16383-16383"), Some(ranges.clone()));
        assert_eq!((count(&ranges), summary(&ranges).as_str()), (7, "0-2 9 20-21 and 1 more"));
        assert_eq!(serde_json::to_string(&ranges[0]).unwrap(), "[0,2]");
        for text in ["2-1", "16384", "-1", "a", "1-"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
