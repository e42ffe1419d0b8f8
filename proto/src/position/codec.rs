//! A token as text.
//!
//! From cluster version 5, a token also names each cluster that issued it, in a part `_CLUSTER.INDEX.HISTORY.GENERATION` before
//! the shards. Released clients refuse any other syntax, so `CLUSTER` is an ID from a reserved range. They keep the greater
//! of two parts with the same ID, which is the right way to merge these too.

use std::fmt;
use std::str::FromStr;

use super::{InvalidToken, Point, SHARDS_MAX, Token};
use crate::ids::{Epoch, LogIndex, ReplicationOffset, ShardId};
use crate::position::Issuer;

/// The length of a shard's part with the longest numbers.
const PART_LEN_MAX: usize = 41 + 3 * 21;

/// Begins the ID of a cluster's part, whose key follows. Another meaning for the part's numbers needs another prefix.
const CLUSTER_PREFIX: &[u8; 12] = b"\0\0\0\0\0\0\0\0\0\0\0\x01";

impl Token {
    /// Reads a token.
    pub fn parse(text: &[u8]) -> Result<Self, InvalidToken> {
        let text = (text.len() <= (SHARDS_MAX + 1) * PART_LEN_MAX).then_some(text);
        text.and_then(|text| read(str::from_utf8(text).ok()?)).ok_or(InvalidToken)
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
