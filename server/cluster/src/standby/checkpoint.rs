//! Checkpoints: where the keys of each slot came from.
//!
//! They are part of a shard's data. A [`Note`] in the log changes them, atomically with the records that it heads, and a
//! snapshot holds the whole [`Table`]. A shard that restarts empty has none, which is how its peer recognises the loss.

use nuthatch_proto::slot::Slot;
use prost::{Enumeration, Message};

use super::Primary;
use super::ancestry::Ancestry;
use super::messages::Entry;
pub use super::messages::{Checkpoint, Note};
use super::pair::{Pair, Role};
use super::position::Position;
use super::slots::{group, ungroup};
use crate::topology::DecodeError;

const VERSION: u32 = 1;
/// That of a note with an [`Ancestry`], from cluster version 5 on.
const ANCESTRY_VERSION: u32 = 2;

/// What a shard holds of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
pub enum State {
    /// None of the pair's data. Later records of the slot remove leftovers or stage a migration, and are never sent.
    Absent = 0,
    /// An unfinished copy, on a standby.
    Incomplete = 1,
    /// The pair's data.
    Complete = 2,
    /// The same, at the end of a migration. If that commits, the slot continues in the target's log.
    Sealed = 3,
}

impl Checkpoint {
    /// One without a source.
    pub fn new(pair: &Pair, state: State) -> Self {
        Self { pair: pair.id, state: state.into(), ..Self::default() }
    }

    /// Whether the slot holds that pair's data as of some time.
    pub fn is_complete(&self, pair: &Pair) -> bool {
        self.pair == pair.id && matches!(self.state(), State::Complete | State::Sealed)
    }

    /// On a standby: the source, unless the cluster has been writable since and may have changed the slot.
    pub(super) fn current_source(&self, pair: &Pair, written: u64) -> Option<Position> {
        let is_unchanged = self.generation == pair.generation || written <= self.offset;
        self.source.filter(|_| is_unchanged && self.is_complete(pair))
    }

    /// Whether an operator has run `follow --replace` since the slot last caught up.
    pub fn may_be_replaced(&self, pair: &Pair) -> bool {
        match self.replace_before {
            // The two times may come from different clocks, so their order means nothing.
            Some(seen) => pair.replace_before != 0 && pair.replace_before != seen,
            None => self.time < pair.replace_before,
        }
    }
}

impl FromIterator<(Slot, Checkpoint)> for Note {
    fn from_iter<I: IntoIterator<Item = (Slot, Checkpoint)>>(checkpoints: I) -> Self {
        Self::new(&Vec::from_iter(checkpoints))
    }
}

impl Note {
    pub(crate) fn new(checkpoints: &[(Slot, Checkpoint)]) -> Self {
        let entries = group(checkpoints).map(|(slots, checkpoint)| Entry { slots, checkpoint }).collect();
        Self { version: VERSION, entries, ancestry: None }
    }

    pub(crate) fn with_ancestry(self, ancestry: Ancestry) -> Self {
        if ancestry.is_empty() {
            self
        } else {
            Self { version: ANCESTRY_VERSION, ancestry: Some(ancestry), ..self }
        }
    }

    /// Reads a stored note.
    pub fn parse(bytes: &[u8]) -> Result<Self, DecodeError> {
        let note =
            Some(Self::decode(bytes)?).filter(|note| matches!(note.version, VERSION | ANCESTRY_VERSION));
        note.ok_or(DecodeError::Impossible("the format version of a standby checkpoint"))
    }

    /// Whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.ancestry.is_none()
    }

    /// The slots and their checkpoints.
    pub fn iter(&self) -> impl Iterator<Item = (Slot, &Checkpoint)> {
        ungroup(self.entries.iter().map(|entry| (&entry.slots, &entry.checkpoint)))
    }

    /// The note that ends a migration's stream. Call it when the gates are shut. `log` appends a note and returns its end.
    pub fn for_handover(
        pair: &Pair,
        primary: &dyn Primary,
        slots: &[Slot],
        log: impl FnOnce(&Self) -> u64,
    ) -> Self {
        let held = slots.iter().map(|&slot| (slot, primary.checkpoint(slot)));
        if pair.role == Role::Standby {
            let moved = |slot, held: Checkpoint| Checkpoint {
                source: held.current_source(pair, primary.written(slot)),
                offset: 0,
                ..held
            };
            return held.map(|(slot, held)| (slot, moved(slot, held))).collect();
        }
        // After a forced promotion, the target must empty what this shard has not yet.
        let incomplete = held.clone().filter(|(_, held)| held.state() == State::Incomplete);
        let complete = held.filter(|(_, held)| held.is_complete(pair));
        // The generation and the demotion prove to the peer that the slot has its writes from before a switchover.
        let sealed = |Checkpoint { generation, demotion, .. }| Checkpoint {
            generation,
            demotion,
            ..Checkpoint::new(pair, State::Sealed)
        };
        let seal: Self = complete.map(|(slot, held)| (slot, sealed(held))).collect();
        let source = (!seal.is_empty()).then(|| primary.lineage().position(log(&seal)));
        let note: Self = seal
            .iter()
            .map(|(slot, sealed)| (slot, Checkpoint { source, state: State::Complete.into(), ..*sealed }))
            .chain(incomplete.map(|(slot, held)| (slot, Checkpoint { offset: 0, ..held })))
            .collect();
        let Some((mut ancestry, source)) = primary.ancestry().zip(source) else { return note };
        ancestry.insert(primary.lineage(), source.offset);
        note.with_ancestry(ancestry)
    }

    /// The note that adds a primary's epoch to its shard's ancestry, unless that has it.
    pub fn for_epoch(primary: &dyn Primary) -> Option<Self> {
        primary.ancestry().filter(|known| !known.has(primary.lineage()))?;
        let mut ancestry = Ancestry::default();
        ancestry.insert(primary.lineage(), primary.end());
        Some(Self::new(&[]).with_ancestry(ancestry))
    }
}

/// The last checkpoint of every slot. It takes no memory before the first.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Table {
    slots: Vec<Checkpoint>,
    pub(crate) ancestry: Ancestry,
}

impl Table {
    /// A slot's checkpoint.
    pub fn get(&self, slot: Slot) -> Checkpoint {
        self.slots.get(slot.index()).copied().unwrap_or_default()
    }

    /// The slots in that state, which is not [`State::Absent`].
    pub fn slots_in(&self, state: State) -> Vec<Slot> {
        Slot::all()
            .zip(&self.slots)
            .filter(|(_, held)| held.state == state as i32)
            .map(|(slot, _)| slot)
            .collect()
    }

    /// Applies a note whose records end at `end`. A repeated checkpoint never replaces a newer one.
    pub fn apply(&mut self, note: &Note, end: u64) {
        note.ancestry.iter().for_each(|ancestry| self.ancestry.merge(ancestry));
        for (slot, new) in note.iter() {
            if self.slots.len() <= slot.index() {
                self.slots.resize((slot.index() + 1).next_power_of_two(), Checkpoint::default());
            }
            let (held, offset) =
                (&mut self.slots[slot.index()], if new.offset == 0 { end } else { new.offset });
            if offset >= held.offset {
                *held = Checkpoint { offset, ..*new };
            }
        }
    }

    /// The note that repeats all checkpoints, for a snapshot or a replica's resync.
    pub fn to_note(&self) -> Note {
        let held =
            Slot::all().zip(self.slots.iter().copied()).filter(|(_, held)| held.state() != State::Absent);
        Note::from_iter(held).with_ancestry(self.ancestry.clone())
    }

    /// The note that must precede the cleanup of these slots, or a migration into them.
    pub fn removal(&self, slots: &[Slot]) -> Note {
        let held = slots.iter().filter(|slot| self.get(**slot).state() != State::Absent);
        held.map(|&slot| (slot, Checkpoint::default())).collect()
    }

    /// The logs that the slots came from.
    pub fn ancestry(&self) -> &Ancestry {
        &self.ancestry
    }
}
