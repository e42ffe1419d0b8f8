//! What the model knows of the world.

/// The shard that has the slots in the beginning: nodes 0 and 1, the first its primary.
pub(crate) const SOURCE: usize = 0;
/// The shard that is to have them: nodes 2 and 3.
pub(crate) const TARGET: usize = 1;

/// A rule that is taken away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A source that has paused goes on only when the metadata log says that the migration has ended.
    NoTimer,
    /// A source that has granted answers no more reads.
    ReadBlock,
    /// The target confirms what its whole in-sync set has.
    Replicated,
    /// The new owner is committed only if neither shard has changed since.
    Compare,
    /// Nobody acts against its own promise.
    Lease,
    /// Who is fenced takes nothing of an earlier epoch.
    OldEpoch,
    /// The target takes nothing more of the migration after it has confirmed.
    Closed,
}

impl Rule {
    /// All of them.
    pub(crate) const ALL: [Self; 7] = [
        Self::NoTimer,
        Self::ReadBlock,
        Self::Replicated,
        Self::Compare,
        Self::Lease,
        Self::OldEpoch,
        Self::Closed,
    ];
}

/// How far the migration is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Migration {
    Running,
    Committed,
    Aborted,
}

/// An entry of the metadata log: what it makes of the two shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Meta {
    /// Of each shard. In the second one its second member is the primary.
    pub(crate) epochs: [u8; 2],
    /// The shard that has the slots.
    pub(crate) owner: usize,
    pub(crate) migration: Migration,
}

/// The world.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(crate) metadata: Vec<Meta>,
    /// Which entry of it each node knows.
    pub(crate) views: [usize; 4],
    /// What each node has of the slots: writes, each with a number of its own.
    pub(crate) values: [Vec<u8>; 4],
    /// How much of it each node knows to be on its in-sync set.
    pub(crate) committed: [usize; 4],
    /// Whether each shard's second member has been fenced.
    pub(crate) fenced: [bool; 2],
    /// Whether its promise to the first one holds.
    pub(crate) promised: [bool; 2],
    /// Whether the source's first primary takes no writes, and answers no reads.
    pub(crate) paused: bool,
    pub(crate) blocked: bool,
    /// What it had when it paused.
    pub(crate) last: Option<Vec<u8>>,
    /// Whether the target has confirmed that, and the source has granted it the slots.
    pub(crate) confirmed: bool,
    pub(crate) granted: bool,
    /// The writes that were acknowledged, as bits.
    pub(crate) acked: u8,
}

impl State {
    /// The source has one write that was acknowledged.
    pub(crate) fn initial() -> Self {
        let meta = Meta { epochs: [1, 1], owner: SOURCE, migration: Migration::Running };
        Self {
            metadata: vec![meta],
            views: [0; 4],
            values: [vec![0], vec![0], vec![], vec![]],
            committed: [1, 1, 0, 0],
            fenced: [false; 2],
            promised: [true; 2],
            paused: false,
            blocked: false,
            last: None,
            confirmed: false,
            granted: false,
            acked: 1,
        }
    }

    /// The last entry.
    pub(crate) fn top(&self) -> Meta {
        self.metadata[self.metadata.len() - 1]
    }

    /// What a node knows of the metadata.
    pub(crate) fn view(&self, node: usize) -> Meta {
        self.metadata[self.views[node]]
    }

    /// Whether a node takes itself for its shard's primary.
    pub(crate) fn leads(&self, node: usize) -> bool {
        usize::from(self.view(node).epochs[node / 2]) == node % 2 + 1
    }

    /// Whether it takes the slots for its own, too.
    pub(crate) fn serves(&self, node: usize) -> bool {
        self.leads(node) && self.view(node).owner == node / 2
    }

    /// Whether a read is answered there, with all that the node has.
    pub(crate) fn answers(&self, node: usize) -> bool {
        // Who leads alone needs no promise.
        let promised = node % 2 == 1 || self.promised[node / 2];
        let blocked = node == 0 && self.blocked;
        self.serves(node) && promised && !blocked && self.committed[node] == self.values[node].len()
    }

    /// Whether a node has all that was acknowledged.
    pub(crate) fn holds_acked(&self, node: usize) -> bool {
        self.acked & !bits(&self.values[node]) == 0
    }

    /// Whether a node has acknowledged a write that the other shard does not have.
    pub(crate) fn acked_there(&self, node: usize) -> bool {
        let length = self.values[node].len();
        let is_news = (0..4).all(|other| other / 2 == node / 2 || self.values[other].len() < length);
        is_news && length > 1 && self.committed[node] == length && self.holds_acked(node)
    }
}

/// Writes as bits.
pub(crate) fn bits(writes: &[u8]) -> u8 {
    writes.iter().fold(0, |bits, write| bits | 1 << write)
}
