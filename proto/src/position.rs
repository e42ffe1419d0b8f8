//! The tokens of `CLIENT POSITION` and `CLIENT AFTER`.
//!
//! As text, a token is `1.INDEX`, followed by `_SHARD.HISTORY.EPOCH.OFFSET` for each shard in ascending order. The 1 is the
//! format's version. The characters are safe in cookies, headers and URLs.
//!
//! From cluster version 5, a token also names each cluster that issued it, in a part `_CLUSTER.INDEX.HISTORY.GENERATION` before
//! the shards. Released clients refuse any other syntax, so `CLUSTER` is an ID from a reserved range. They keep the greater
//! of two parts with the same ID, which is the right way to merge these too.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::ids::{Epoch, LogIndex, ReplicationOffset, ShardId};

/// The most shards in a valid token. Each cluster that it names counts as one.
pub const SHARDS_MAX: usize = 1024;

/// The length of a shard's part with the longest numbers.
const PART_LEN_MAX: usize = 41 + 3 * 21;

/// Begins the ID of a cluster's part, whose key follows. Another meaning for the part's numbers needs another prefix.
const CLUSTER_PREFIX: &[u8; 12] = b"\0\0\0\0\0\0\0\0\0\0\0\x01";

/// The text is not a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("Invalid position token: pass a reply of CLIENT POSITION unchanged")]
#[non_exhaustive]
pub struct InvalidToken;

/// A point in one shard's replication log. Later points compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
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

/// The state of a cluster when it issued a token. Later states compare greater.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Issuer {
    /// The index of its topology.
    pub index: LogIndex,
    /// The ID of its data's history.
    pub history: u64,
    /// Its generation in a standby pair, offset by the pair's ID.
    pub generation: u64,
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

    /// Reads a token.
    pub fn parse(text: &[u8]) -> Result<Self, InvalidToken> {
        let text = (text.len() <= (SHARDS_MAX + 1) * PART_LEN_MAX).then_some(text);
        text.and_then(|text| read(str::from_utf8(text).ok()?)).ok_or(InvalidToken)
    }

    /// Makes it cover the other token's writes too. Of two points in one shard, the later one stays.
    pub fn merge(&mut self, other: &Self) {
        self.index = self.index.max(other.index);
        for (&shard, &point) in &other.points {
            self.points.entry(shard).and_modify(|own| *own = point.max(*own)).or_insert(point);
        }
        other.issuers().for_each(|(cluster, issuer)| self.add_issuer(cluster, issuer));
    }

    /// Names a cluster by its key. Of two states of one cluster, the later one stays.
    #[doc(hidden)]
    pub fn add_issuer(&mut self, cluster: u64, issuer: Issuer) {
        self.issuers.entry(cluster).and_modify(|own| *own = issuer.max(*own)).or_insert(issuer);
    }

    /// The clusters that it names.
    #[doc(hidden)]
    pub fn issuers(&self) -> impl ExactSizeIterator<Item = (u64, Issuer)> {
        self.issuers.iter().map(|(&cluster, &issuer)| (cluster, issuer))
    }

    /// Whether its text can be parsed again.
    #[doc(hidden)]
    pub fn is_within_limits(&self) -> bool {
        self.points.len() + self.issuers.len() <= SHARDS_MAX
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

fn read(text: &str) -> Option<Token> {
    let number = |text: &str| text.parse().ok().filter(|_| !text.starts_with('+'));
    let mut parts = text.strip_prefix("1.")?.split('_');
    let mut token = Token::new(LogIndex(number(parts.next()?)?), None);
    for part in parts {
        let mut fields = part.splitn(4, '.');
        let id: ShardId = fields.next()?.parse().ok()?;
        let mut next = || number(fields.next()?);
        let is_repeated = if let Some(key) = id.0.strip_prefix(CLUSTER_PREFIX) {
            let issuer = Issuer { index: LogIndex(next()?), history: next()?, generation: next()? };
            token.issuers.insert(u64::from_be_bytes(key.try_into().ok()?), issuer).is_some()
        } else {
            let point = Point::new(LogIndex(next()?), Epoch(next()?), ReplicationOffset(next()?));
            token.points.insert(id, point).is_some()
        };
        if is_repeated || !token.is_within_limits() {
            return None;
        }
    }
    Some(token)
}

impl FromStr for Token {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        Self::parse(text.as_bytes())
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1.{}", self.index)?;
        for (cluster, Issuer { index, history, generation }) in self.issuers() {
            let mut id = ShardId([0; 20]);
            let (prefix, key) = id.0.split_at_mut(CLUSTER_PREFIX.len());
            prefix.copy_from_slice(CLUSTER_PREFIX);
            key.copy_from_slice(&cluster.to_be_bytes());
            write!(f, "_{id}.{index}.{history}.{generation}")?;
        }
        self.points
            .iter()
            .try_for_each(|(shard, at)| write!(f, "_{shard}.{}.{}.{}", at.history, at.epoch, at.offset))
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
