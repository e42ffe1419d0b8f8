//! The clusters that issued a position token.

use crate::ids::LogIndex;
use crate::position::{SHARDS_MAX, Token};

/// The state of a cluster when it issued a token. Later states compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Issuer {
    /// The index of its topology.
    pub index: LogIndex,
    /// The ID of its data's history.
    pub history: u64,
    /// Its generation in a standby pair, offset by the pair's ID.
    pub generation: u64,
}

impl Token {
    /// Names a cluster by its key. Of two states of one cluster, the later one stays.
    pub fn add_issuer(&mut self, cluster: u64, issuer: Issuer) {
        self.issuers.entry(cluster).and_modify(|own| *own = issuer.max(*own)).or_insert(issuer);
    }

    /// The clusters that it names.
    pub fn issuers(&self) -> impl ExactSizeIterator<Item = (u64, Issuer)> {
        self.issuers.iter().map(|(&cluster, &issuer)| (cluster, issuer))
    }

    /// Whether its text can be parsed again.
    pub fn is_within_limits(&self) -> bool {
        self.shards() + self.issuers.len() <= SHARDS_MAX
    }
}
