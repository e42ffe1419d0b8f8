//! A table's allocations one after another, for defragmentation: each segment's buckets, then its entries.

use super::bucket::WIDTH;
use super::segment::Segment;
use super::{Entry, Form, Table};
use crate::base::defrag_pass::Pass;
use crate::base::{prefetch, work};

/// A place in that order. After the table has changed it names some other part, or none.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Position {
    segment: usize,
    /// 0 for the buckets, then one more than the index of an entry's word.
    word: usize,
}

impl Position {
    pub(crate) fn advance(&mut self) {
        self.word += 1;
    }

    pub(crate) fn skip_segment(&mut self) {
        *self = Self { segment: self.segment + 1, word: 0 };
    }
}

pub(crate) enum Part<'a> {
    /// A lone entry has none.
    Buckets(Option<&'a mut Segment>),
    Key(&'a mut Entry),
}

impl Part<'_> {
    pub(crate) fn is_key(&self) -> bool {
        matches!(self, Self::Key(_))
    }

    pub(crate) fn defrag(&mut self, pass: &mut Pass) {
        match self {
            Self::Buckets(Some(segment)) => segment.defrag(pass),
            Self::Buckets(None) => {}
            Self::Key(entry) => entry.defrag(pass),
        }
    }
}

impl Table {
    /// Moves a key's entry to a new allocation, if it lies at that address. Returns whether it did.
    pub(crate) fn relocate(&mut self, hash: u64, key: &[u8], address: usize) -> bool {
        work::visit(1);
        let entry = self.locate(hash, key).and_then(|place| self.get_mut(place));
        let Some(entry) = entry.filter(|entry| entry.address().addr() == address) else { return false };
        entry.relocate();
        true
    }

    /// The first part from a position on, to which the position is moved.
    pub(crate) fn part(&mut self, at: &mut Position) -> Option<Part<'_>> {
        let segments = match &mut self.0 {
            Form::Lone(entry) => {
                return match (at.segment, at.word) {
                    (0, 0) => Some(Part::Buckets(None)),
                    (0, 1) => Some(Part::Key(entry)),
                    _ => None,
                };
            }
            Form::One(segment) => std::slice::from_mut(segment),
            Form::Many(directory) => &mut directory.segments,
        };
        while let Some(word) = at.word.checked_sub(1) {
            let (segment, bucket, position) = (segments.get(at.segment)?, word / WIDTH, word % WIDTH);
            if let Some(ahead) = segment.at(bucket + 1, position) {
                prefetch::line(ahead.address());
            }
            if segment.at(bucket, position).is_some() {
                return segments[at.segment].at_mut(bucket, position).map(Part::Key);
            } else if bucket < segment.buckets() {
                at.advance();
            } else {
                at.skip_segment();
            }
        }
        Some(Part::Buckets(Some(segments.get_mut(at.segment)?)))
    }
}
