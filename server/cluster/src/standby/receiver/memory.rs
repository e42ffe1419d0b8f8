//! What a standby does with records when its memory is short.
//!
//! A full standby takes only what does not grow a slot. Any other slot is paused: it keeps its copy, and leaves its link.
//! Replaying the log would grow that slot before a later deletion could shrink it, so paused slots are copied again in
//! rounds, and take the copy if it is no larger. If all of them are larger, the source's data does not fit.

use std::collections::BTreeSet;

use nuthatch_proto::slot::Slot;

use super::{Receiver, Update};
use crate::replication::timing::Time;
use crate::standby::Primary;
use crate::standby::frame::{Batch, Reason};

const ROUND_INTERVAL_MS: u64 = 1_000;
/// The wait after a round that had copies refused, as a multiple of its length. It limits the load on the source.
const BACKOFF_FACTOR: u64 = 4;

/// What a batch has for one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Records, perhaps none, for the keys that it has.
    Records,
    /// A part of its replacement.
    Copy {
        /// Earlier parts are staged.
        is_continued: bool,
        /// More parts follow, and the slot has a complete copy.
        needs_staging: bool,
    },
}

/// What becomes of a [`Change`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// It changes the slot now.
    Apply,
    /// The driver holds it back.
    Stage,
    /// It is dropped, and the slot stays at its checkpoint.
    Pause,
    /// Memory cannot hold both copies: the old one is marked incomplete, and then replaced in place.
    Discard,
}

/// The state of a standby primary's memory before a batch.
#[derive(Debug, Clone, Copy)]
pub struct Capacity {
    /// No slot may grow.
    pub is_full: bool,
    /// The batch fits beside the data and the staged copies.
    pub can_stage: bool,
}

impl Capacity {
    /// Decides on a change. `grows` says whether it may leave the slot larger than it is.
    pub fn admit(self, change: Change, grows: impl FnOnce() -> bool) -> Admission {
        let needs_staging = matches!(change, Change::Copy { needs_staging: true, .. });
        if self.is_full && ((needs_staging && !self.can_stage) || grows()) {
            Admission::Pause
        } else if !needs_staging {
            Admission::Apply
        } else if self.can_stage {
            Admission::Stage
        } else {
            Admission::Discard
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Paused {
    pub(super) slots: BTreeSet<Slot>,
    /// When the last round began; `None` once a round has had nothing to ask for.
    began: Option<Time>,
    due: Time,
}

impl Paused {
    pub(super) fn insert(&mut self, slot: Slot, is_copy: bool, now: Time) {
        self.slots.insert(slot);
        let elapsed = now.since(*self.began.get_or_insert(now));
        if is_copy {
            self.due = now.after(elapsed.saturating_mul(BACKOFF_FACTOR));
        }
    }
}

/// The part of a [`Receiver`] that limits memory.
pub trait LimitedReceiver {
    /// [`Receiver::receive`] for a driver that stages copies and limits its memory. `admit` decides for each slot of the link.
    fn receive_with<E>(
        &mut self,
        now: Time,
        source: u64,
        batch: &Batch,
        primary: &dyn Primary,
        admit: &mut dyn FnMut(Slot, Change) -> Admission,
        apply: impl FnOnce(&Update) -> Result<Option<u64>, E>,
    ) -> Result<(), E>;

    /// Whether slots have been paused, and have not all followed for a round since.
    fn has_paused(&self) -> bool;

    /// Memory has become free, so the next round need not wait long.
    fn end_backoff(&mut self);

    /// Begins a round of requests for the paused slots, if one is due. Call it before [`Receiver::plan`].
    fn resume(&mut self, now: Time, is_full: bool, primary: &dyn Primary);
}

impl LimitedReceiver for Receiver {
    fn receive_with<E>(
        &mut self,
        now: Time,
        source: u64,
        batch: &Batch,
        primary: &dyn Primary,
        admit: &mut dyn FnMut(Slot, Change) -> Admission,
        apply: impl FnOnce(&Update) -> Result<Option<u64>, E>,
    ) -> Result<(), E> {
        let update = self.update(now, source, batch, primary, admit);
        let end = apply(&update)?;
        self.settle(now, source, batch, &update.note, end);
        Ok(())
    }

    fn has_paused(&self) -> bool {
        self.paused.began.is_some()
    }

    fn end_backoff(&mut self) {
        self.paused.due = Time::default();
    }

    fn resume(&mut self, now: Time, is_full: bool, primary: &dyn Primary) {
        let Paused { slots, began, due } = &mut self.paused;
        if began.is_none_or(|began| now < began.after(ROUND_INTERVAL_MS).max(*due)) {
            return;
        }
        *began = (!slots.is_empty()).then_some(now);
        let reason = if is_full { Reason::Stale } else { Reason::Retry };
        slots.retain(|&slot| {
            // An empty slot cannot shrink.
            let stays = is_full && !primary.has_keys(slot);
            self.waiting.extend((!stays).then_some((slot, (reason, now))));
            stays
        });
    }
}
