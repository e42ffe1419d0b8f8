//! Runs a round of a request on one shard's index: a part at a time, and within a part a batch of rows at a time.
//!
//! A batch gives each match a bound on its rank, or adds it to its group. Matches are then loaded from their keys, best bound
//! first, for as long as one can enter the result. A key that may have changed since its row was read is matched again.
//!
//! If slots may move, a part's hits are staged until the part is done. So a slot that leaves costs at most that part.

mod load;
mod rows;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::sync::Arc;

use foldhash::fast::FixedState;
use nuthatch_proto::slot::{Slot, SlotSet};
use smallvec::SmallVec;

use crate::document::Store;
use crate::error::Result;
use crate::hits::Hits;
use crate::index::{Index, PARTS, Version};
use crate::marks::{SLOTS_PER_PART, Slots};
use crate::matcher::{Matcher, Subject, Truth};
use crate::part::Walk;
use crate::quota::Quota;
use crate::request::Request;
use crate::round::{Round, USED_MAX};
use crate::score::Statistics;
use crate::selection::Selection;
use crate::timer::{Halt, Timer};
use crate::value::SortKey;
use crate::vector::Bounds;

type Distances = SmallVec<[Option<Bounds>; 2]>;

/// A request in progress on one shard.
pub struct Scan {
    index: Arc<Index>,
    selection: Selection,
    /// The writes that it must see.
    version: Version,
    /// The slots that it was asked for, less those that it has found closed. Without any, it reads all open slots.
    slots: Option<SlotSet>,
    /// The part of each key to fetch, and its position in the round, in ascending order.
    wanted: Vec<(usize, usize)>,
    /// By column, the tag field that has its text.
    tags: Vec<Option<usize>>,
    part: usize,
    phase: Phase,
    /// The rest of the part, after its first batch.
    walk: Option<Walk>,
    statistics: Statistics,
    pending: Pending,
    found: Found,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Statistics,
    Matching,
    /// The part's rows are done, and its slots must still be open.
    Checking,
    Committing,
}

#[derive(Default)]
struct Found {
    committed: Hits,
    staged: Hits,
    /// The slots of the current part that have a match.
    slots: Slots,
}

/// The matches of the last batch that are still to be loaded.
#[derive(Default)]
struct Pending {
    /// How many marks the part's rows reflected.
    marks: u64,
    hasher: FixedState,
    keys: Vec<u8>,
    candidates: BinaryHeap<Reverse<Candidate>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// Its rank is no better. [`SortKey::Unknown`] unless it matches for certain, so that it is loaded in any case.
    bound: SortKey,
    /// The start and end of its key in [`Pending::keys`].
    key: [usize; 2],
    /// The bits of its score, if it matches for certain. Then the total counts it already.
    score: Option<u64>,
}

impl Candidate {
    fn key(&self) -> Range<usize> {
        self.key[0]..self.key[1]
    }
}

impl Found {
    #[inline]
    fn admits(&self, keep: usize, sort_key: &SortKey, key: &[u8]) -> bool {
        self.committed.admits(keep, sort_key, key) && self.staged.admits(keep, sort_key, key)
    }

    /// For the staged hits.
    fn quota<'a>(&self, selection: &'a Selection, timer: &'a Timer<'a>) -> Quota<'a> {
        let quota = selection.quota(timer, 0);
        Quota { beside: quota.copies * self.committed.bytes, ..quota }
    }
}

impl Scan {
    /// The request must have been parsed with the index's schema.
    pub fn new(index: Arc<Index>, request: Arc<Request>) -> Self {
        Self::of_round(index, request, Round::Whole, None)
    }

    /// With `slots`, no slot of the store may open while the scan lasts. Without, none may close either.
    pub fn of_round(index: Arc<Index>, request: Arc<Request>, round: Round, slots: Option<SlotSet>) -> Self {
        index.note_query();
        let has_words = round.keys().is_none() && request.query.leaves.iter().any(|leaf| leaf.is_text);
        let mut wanted = Vec::new();
        if let Round::Fetch(keys) = &round {
            wanted.extend(keys.iter().map(|key| Slot::of_key(key).index() / SLOTS_PER_PART).zip(0..));
            wanted.sort_unstable();
        }
        let may_group = round != Round::Whole;
        let phase = if has_words && request.needs_scores() { Phase::Statistics } else { Phase::Matching };
        let selection = Selection::new(request, round, may_group);
        Self {
            version: index.version(),
            index,
            slots,
            wanted,
            tags: rows::tags(&selection),
            selection,
            part: 0,
            phase,
            walk: None,
            statistics: Statistics::default(),
            pending: Pending::default(),
            found: Found::default(),
        }
    }

    /// What it answers.
    pub(crate) fn request(&self) -> &Arc<Request> {
        &self.selection.request
    }

    /// Whether the index has slots left to read.
    pub fn is_building(&self) -> bool {
        self.index.build().is_some()
    }

    /// The slots that its result covers.
    pub fn slots(&self) -> Option<&SlotSet> {
        self.slots.as_ref()
    }

    /// The keys that count as used, given its result.
    pub fn used<'a>(&'a self, hits: &'a Hits) -> impl Iterator<Item = &'a [u8]> {
        let Selection { round, omits_fields, .. } = &self.selection;
        let unconfirmed = (*round == Round::Whole && !omits_fields).then(|| hits.keys());
        let returned = round.keys().unwrap_or_default().iter().map(Vec::as_slice);
        let keys = returned.chain(unconfirmed.into_iter().flatten()).take(USED_MAX);
        keys.filter(|key| self.slots.as_ref().is_none_or(|slots| slots.contains(Slot::of_key(key))))
    }

    /// About the memory that it holds.
    pub fn bytes(&self) -> usize {
        let pending = self.pending.keys.len() + self.pending.candidates.len() * size_of::<Candidate>();
        self.found.committed.bytes + self.found.staged.bytes + pending
    }

    /// Goes on until the result is complete.
    pub fn step(&mut self, store: &dyn Store, timer: &Timer<'_>) -> Result<Hits, Halt> {
        while self.part < PARTS {
            self.load_pending(store, timer)?;
            match self.phase {
                Phase::Matching if !self.needs_part() => self.part += 1,
                Phase::Statistics | Phase::Matching => {
                    self.read_part(store, timer)?;
                    timer.check_spent()?;
                    timer.check()?;
                }
                Phase::Checking => self.check_slots(store),
                Phase::Committing => {
                    self.commit(timer)?;
                    self.part += 1;
                    self.phase = Phase::Matching;
                }
            }
        }
        if self.slots.is_some() && self.selection.round == Round::Rank {
            // A shard sends its whole ranking.
            let hits = &self.found.committed;
            self.selection.quota(timer, hits.encoded_len()).ensure(hits.bytes)?;
        }
        let Found { committed, staged, .. } = std::mem::take(&mut self.found);
        Ok(if self.slots.is_some() { committed } else { staged })
    }

    fn needs_part(&self) -> bool {
        let has_slots = |slots: &SlotSet| {
            slots.as_bytes()[self.part * SLOTS_PER_PART / 8..][..SLOTS_PER_PART / 8]
                .iter()
                .any(|&bits| bits != 0)
        };
        self.slots.as_ref().is_none_or(has_slots)
            && (self.selection.round.keys().is_none() || !self.wanted_in_part().is_empty())
    }

    fn wanted_in_part(&self) -> &[(usize, usize)] {
        let rest = &self.wanted[self.wanted.partition_point(|&(part, _)| part < self.part)..];
        &rest[..rest.partition_point(|&(part, _)| part == self.part)]
    }

    /// Adds the part to the statistics, or matches its next batch.
    fn read_part(&mut self, store: &dyn Store, timer: &Timer<'_>) -> Result<(), Halt> {
        let index = Arc::clone(&self.index);
        let request = Arc::clone(self.request());
        index.catch_up(self.part, &self.version, store, timer)?;
        let (state, marks) = index.read_whole(self.part, store, timer)?;
        let before = timer.spent();
        let matcher = Matcher::new(&request.query, &state.part, timer);
        let preparation = timer.spent() - before;
        if self.phase == Phase::Statistics {
            self.statistics.add(&matcher);
            self.part = (self.part + 1) % PARTS;
            if self.part == 0 {
                self.phase = Phase::Matching;
            }
            return Ok(());
        }
        let mut rows = match self.walk.take() {
            Some(walk) => std::mem::take(&mut *walk.lock()),
            None => self.first_rows(&matcher, store.now()),
        };
        self.pending.marks = marks;
        let outcome = self.match_batch(&mut rows, &matcher, preparation, store, timer);
        if rows.is_empty() {
            self.phase = Phase::Checking;
        } else {
            self.walk = Some(state.part.walks.add(rows));
        }
        Ok(outcome?)
    }

    /// Leaves out the part's slots that have closed. If one of them had a match, the part restarts without it.
    fn check_slots(&mut self, store: &dyn Store) {
        self.phase = Phase::Committing;
        let Some(slots) = &mut self.slots else { return };
        let matched = std::mem::take(&mut self.found.slots);
        let numbers = self.part * SLOTS_PER_PART..(self.part + 1) * SLOTS_PER_PART;
        for slot in numbers.filter_map(|number| Slot::new(number as u16)) {
            if slots.contains(slot) && !store.is_open(slot) {
                slots.remove(slot);
                if matched.contains(slot) {
                    self.found.staged = Hits::default();
                    self.phase = Phase::Matching;
                }
            }
        }
    }

    fn commit(&mut self, timer: &Timer<'_>) -> Result<(), Halt> {
        let Found { committed, staged, .. } = &mut self.found;
        if self.slots.is_none() {
            return Ok(());
        }
        if committed.best.len() < staged.best.len() {
            std::mem::swap(committed, staged);
        }
        committed.total += std::mem::take(&mut staged.total);
        while let Some((rank, record)) = staged.pop_first() {
            self.selection.join(committed, rank, record);
            self.selection.quota(timer, 0).ensure(committed.bytes)?;
            timer.check()?;
        }
        Ok(())
    }
}

#[inline]
fn truth(matcher: &Matcher<'_>, subject: Subject<'_>) -> Truth {
    if matcher.query.knn.is_some_and(|knn| subject.distances[knn.clause].is_none()) {
        return Truth::No;
    }
    match matcher.truth(&matcher.query.root, subject) {
        truth @ (Truth::Maybe | Truth::Yes) if matcher.part.rows[subject.row as usize].is_valid => truth,
        Truth::Maybe | Truth::Yes | Truth::No => Truth::No,
    }
}
