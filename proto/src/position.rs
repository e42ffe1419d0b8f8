//! The tokens of `CLIENT POSITION` and `CLIENT AFTER`.
//!
//! As text, a token is `1.INDEX`, followed by `_SHARD.HISTORY.EPOCH.OFFSET` for each shard in ascending order. The 1 is the
//! format's version. The characters are safe in cookies, headers and URLs.

mod codec;
mod issuer;

use std::collections::BTreeMap;

pub use self::issuer::Issuer;
use crate::ids::{Epoch, LogIndex, ReplicationOffset, ShardId};

/// The most shards in a valid token. Each cluster that it names counts as one.
pub const SHARDS_MAX: usize = 1024;

/// The text is not a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("Invalid position token: pass a reply of CLIENT POSITION unchanged")]
pub struct InvalidToken;

/// A point in one shard's replication log. Later points compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    /// The metadata index at which the shard last started empty.
    pub history: LogIndex,
    /// The epoch of the primary that wrote up to here.
    pub epoch: Epoch,
    /// The offset in that primary's log.
    pub offset: ReplicationOffset,
}

impl Point {
    /// The point with these parts.
    pub fn new(history: LogIndex, epoch: Epoch, offset: ReplicationOffset) -> Self {
        Self { history, epoch, offset }
    }
}

/// The writes that a read must reflect. The default token covers none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Token {
    index: LogIndex,
    points: BTreeMap<ShardId, Point>,
    issuers: BTreeMap<u64, Issuer>,
}

impl Token {
    /// A token for writes up to a point of one shard, under a topology no newer than `index`.
    pub fn new(index: LogIndex, point: Option<(ShardId, Point)>) -> Self {
        Self { index, points: point.into_iter().collect(), issuers: BTreeMap::new() }
    }

    /// Makes it cover the other token's writes too. Of two points in one shard, the later one stays.
    pub fn merge(&mut self, other: &Self) {
        self.index = self.index.max(other.index);
        for (&shard, &point) in &other.points {
            self.points.entry(shard).and_modify(|own| *own = point.max(*own)).or_insert(point);
        }
        other.issuers().for_each(|(cluster, issuer)| self.add_issuer(cluster, issuer));
    }

    /// A node with an older topology may not know that a written slot has moved.
    pub fn index(&self) -> LogIndex {
        self.index
    }

    /// Its point in a shard.
    pub fn point(&self, shard: ShardId) -> Option<Point> {
        self.points.get(&shard).copied()
    }

    /// How many shards it has a point in.
    pub fn shards(&self) -> usize {
        self.points.len()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn token(shard: u8, [index, history, epoch, offset]: [u64; 4]) -> Token {
        let point = Point::new(LogIndex(history), Epoch(epoch), ReplicationOffset(offset));
        Token::new(LogIndex(index), Some((ShardId([shard; 20]), point)))
    }

    #[test]
    fn version_1_stays_readable() {
        let text = "1.9_abababababababababababababababababababab.2.3.400";
        assert_eq!(text.parse(), Ok(token(0xab, [9, 2, 3, 400])));
        for bad in [
            "",
            "1.",
            "2.9",
            "1.+9",
            "1.9_",
            &text[..48],
            &format!("{text}.5"),
            &format!("{text}{}", &text[3..]),
        ] {
            assert_eq!(bad.parse::<Token>(), Err(InvalidToken), "{bad}");
        }
    }

    #[test]
    fn a_token_that_names_its_cluster_stays_readable() {
        let text = "1.9_00000000000000000000000100000000000000cd.9.77.5_abababababababababababababababababababab.2.3.400";
        let mut expected = token(0xab, [9, 2, 3, 400]);
        expected.add_issuer(0xcd, Issuer { index: LogIndex(9), history: 77, generation: 5 });
        assert_eq!(expected.to_string(), text);
        assert_eq!(text.parse(), Ok(expected));
    }

    #[test]
    fn the_number_of_shards_is_limited() {
        let text = |shards| {
            (0..shards).fold("1.0".to_owned(), |text, n| text + &format!("_{n:040}.{0}.{0}.{0}", u64::MAX))
        };
        assert_eq!(
            [SHARDS_MAX, SHARDS_MAX + 1].map(|shards| text(shards).parse::<Token>().is_ok()),
            [true, false]
        );
    }

    proptest! {
        #[test]
        fn a_client_that_takes_clusters_for_shards_merges_them_alike(parts in vec([0..3_u8, 0..3, 0..3, 0..3], 0..8)) {
            let merge = |prefix: &str| {
                let mut merged = Token::default();
                for [key, first, second, third] in &parts {
                    merged.merge(&format!("1.0_{prefix}{key:016}.{first}.{second}.{third}").parse().unwrap());
                }
                merged.to_string().replace(prefix, "")
            };
            prop_assert_eq!(merge("000000000000000000000001"), merge("abababababababababababab"));
        }

        #[test]
        fn a_merged_token_covers_its_parts_and_survives_as_text(parts in vec((0..4_u8, any::<[u64; 4]>()), 0..8)) {
            let mut merged = Token::default();
            parts.iter().for_each(|&(shard, numbers)| merged.merge(&token(shard, numbers)));
            for (shard, numbers) in parts {
                let (part, shard) = (token(shard, numbers), ShardId([shard; 20]));
                prop_assert!(merged.index() >= part.index() && merged.point(shard) >= part.point(shard));
            }
            prop_assert_eq!(merged.to_string().parse(), Ok(merged));
        }

        #[test]
        fn a_damaged_token_is_refused_or_read_consistently(damage in vec((0..52_usize, any::<u8>()), 1..3)) {
            let mut text = token(1, [9, 2, 3, 400]).to_string().into_bytes();
            damage.into_iter().for_each(|(at, byte)| text[at] = byte);
            if let Ok(token) = Token::parse(&text) {
                prop_assert_eq!(token.to_string().parse(), Ok(token));
            }
        }
    }
}
