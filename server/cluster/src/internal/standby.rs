//! The standby's protection against a source that has gone back in time, and against a lack of memory.

use nuthatch_proto::slot::Slot;

use crate::standby::Primary;
pub use crate::standby::ancestry::Ancestry;
use crate::standby::checkpoint::{Checkpoint, Note, Table};
use crate::standby::frame::Batch;
use crate::standby::pair::Pair;
use crate::standby::position::Lineage;
use crate::standby::receiver::Update;
pub use crate::standby::receiver::memory::{Admission, Capacity, Change, LimitedReceiver};
pub use crate::standby::refusal::{generation_in_refusal, refusal_text};

/// Which read tokens a cluster honours.
pub mod history {
    pub use crate::standby::history::*;
}

#[doc(hidden)]
impl Note {
    /// The note that adds a primary's epoch to its shard's ancestry, unless that has it.
    pub fn for_epoch(primary: &dyn Primary) -> Option<Self> {
        primary.ancestry().filter(|known| !known.has(primary.lineage()))?;
        let mut ancestry = Ancestry::default();
        ancestry.insert(primary.lineage(), primary.end());
        Some(Self::new(&[]).with_ancestry(ancestry))
    }
}

#[doc(hidden)]
impl Batch {
    /// Whether this batch, with the records of the one before it in front of its own, has the effect of both.
    pub fn supersedes(&self, earlier: &Self) -> bool {
        let only_advances = |batch: &Self| {
            batch.reset.iter().chain(batch.leaving.iter()).next().is_none() && batch.released.is_empty()
        };
        only_advances(self)
            && only_advances(earlier)
            && self.request == earlier.request
            && self.current == earlier.current
            && self.wall_offset == earlier.wall_offset
            && (self.time != 0 || earlier.time == 0)
    }
}

#[doc(hidden)]
impl Checkpoint {
    /// Whether an operator has run `follow --replace` since the slot last caught up.
    pub fn may_be_replaced(&self, pair: &Pair) -> bool {
        match self.replace_before {
            // The two times may come from different clocks, so their order means nothing.
            Some(seen) => pair.replace_before != 0 && pair.replace_before != seen,
            None => self.time < pair.replace_before,
        }
    }
}

#[doc(hidden)]
impl Table {
    /// The logs that the slots came from.
    pub fn ancestry(&self) -> &Ancestry {
        &self.ancestry
    }
}

#[doc(hidden)]
impl Lineage {
    /// Where the epoch ends that continues from `offset`, if it has ended.
    pub fn epoch_end(&self, offset: u64) -> Option<u64> {
        self.epochs.iter().map(|entry| entry.start).find(|start| *start > offset)
    }
}

#[doc(hidden)]
impl Update {
    /// The slots whose records the driver holds back, ascending.
    pub fn staged(&self) -> &[Slot] {
        &self.staged
    }

    /// The slots whose records from this link's earlier batches still count, ascending.
    pub fn continued(&self) -> &[Slot] {
        &self.continued
    }
}
