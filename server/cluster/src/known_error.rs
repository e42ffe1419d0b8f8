//! The errors that a tool gets from a node as text, and acts on.
//!
//! Other releases send and match the same texts, so they must not change.

use crate::topology::Rejected;

const STANDBY_FULL: &str = "paused";

/// `Display` is the text on the wire.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages document the variants")]
pub enum KnownError {
    /// Never [`Rejected::Other`].
    #[error(transparent)]
    Rejected(Rejected),
    #[error("ERR This node has joined or left a cluster in the meantime; the change may not have been made")]
    OtherGroup,
    #[error("ERR You should send CLUSTER FAILOVER to a replica")]
    AlreadyPrimary,
    #[error("{STANDBY_FULL}: some slots do not fit in this node's memory-limit or maxmemory")]
    StandbyFull,
}

impl KnownError {
    /// The inverse of `Display`.
    pub fn parse(text: &str) -> Option<Self> {
        if text.starts_with(STANDBY_FULL) {
            return Some(Self::StandbyFull);
        }
        let rejected = Rejected::from_text(text.to_owned());
        if !matches!(rejected, Rejected::Other(_)) {
            return Some(Self::Rejected(rejected));
        }
        [Self::OtherGroup, Self::AlreadyPrimary].into_iter().find(|known| known.to_string() == text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_texts_are_read_and_written_unchanged() {
        for text in [
            "ERR Unknown node 0123456789012345678901234567890123456789",
            "ERR Too many slot migrations are under way (at most 512)",
            "TRYAGAIN The user was changed by another command at the same time",
            "TRYAGAIN The libraries were changed by another command at the same time",
            "TRYAGAIN Another drain or removal changed the cluster at the same time",
            "ERR Duplicate node ID: a node with the same ID runs at a:1",
            "ERR This node has joined or left a cluster in the meantime; the change may not have been made",
            "ERR You should send CLUSTER FAILOVER to a replica",
            "paused: some slots do not fit in this node's memory-limit or maxmemory",
        ] {
            assert_eq!(KnownError::parse(text).expect(text).to_string(), text);
            assert_eq!(KnownError::parse(&text[1..]), None);
        }
    }
}
