//! What a merge asks of the shards.
//!
//! ```text
//! Rank ──> Fetch ──> the answer
//!            │ a hit has changed
//!            v
//!          Load ──> Use ──> the answer
//! ```
//!
//! An export begins with `Load`, and a deep page repeats `Rank` in its place. If there are no fields to fetch, `Use` follows `Rank`.

use std::sync::Arc;

use nuthatch_proto::slot::{Slot, SlotSet};

use crate::hits::{Decoder, encode_text};

/// Only so many hits count as used. A request for more is an export, which should protect no key from eviction.
pub(crate) const USED_MAX: usize = 1024;

/// The version of a round's encoding, and of the hits that answer it.
const FORMAT: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Round {
    /// Ungrouped rows with their fields, and no further round.
    Whole,
    /// The groups, or the best rows with only the values that select them.
    Rank,
    /// The same, but rows have all their fields.
    Load,
    /// The fields of these hits, if they still match. They count as used.
    Fetch(Arc<[Vec<u8>]>),
    /// These hits count as used.
    Use(Arc<[Vec<u8>]>),
}

impl Round {
    /// `None` if it reads the whole index.
    pub(crate) fn keys(&self) -> Option<&[Vec<u8>]> {
        match self {
            Self::Whole | Self::Rank | Self::Load => None,
            Self::Fetch(keys) | Self::Use(keys) => Some(keys),
        }
    }

    pub fn slots(&self) -> SlotSet {
        self.keys().map_or_else(SlotSet::all, |keys| keys.iter().map(|key| Slot::of_key(key)).collect())
    }

    pub fn encode(&self) -> Vec<u8> {
        let kind = match self {
            Self::Whole => b'w',
            Self::Rank => b'r',
            Self::Load => b'l',
            Self::Fetch(_) => b'f',
            Self::Use(_) => b'u',
        };
        let mut out = vec![FORMAT, kind];
        for key in self.keys().unwrap_or_default() {
            encode_text(&mut out, key);
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let [FORMAT, kind, rest @ ..] = bytes else { return None };
        let mut decoder = Decoder(rest);
        let mut keys = Vec::new();
        while !decoder.0.is_empty() {
            keys.push(decoder.text()?);
        }
        Some(match kind {
            b'w' => Self::Whole,
            b'r' => Self::Rank,
            b'l' => Self::Load,
            b'f' => Self::Fetch(keys.into()),
            b'u' => Self::Use(keys.into()),
            _ => return None,
        })
    }
}
