//! The slots that eviction must leave alone while it runs in the middle of a request.
//!
//! Such an eviction is logged before the request's own writes. That order is true only for keys that the request has not used.

use std::time::Duration;

use nuthatch_proto::internal::command_table::DataCommand;
use nuthatch_proto::resp::Args;
use nuthatch_proto::slot::Slot;

use crate::command;
use crate::engine::Engine;
use crate::engine::locked::Guard;
use crate::store::mark::Holder;
use crate::store::slot::Place;
use crate::store::touched::HeldBack;

/// Up to this length the list may have duplicates, and keeps its memory.
const SHORT: usize = 1024;

/// The slots that a script or transaction has used, and does not keep locked.
#[derive(Debug, Default, Clone)]
pub struct SlotsInUse {
    /// A script may reserve all slots. Those that it has not used stay open to eviction.
    holder: Holder,
    places: Vec<Place>,
    has_all: bool,
}

impl SlotsInUse {
    /// Names the request's reservation.
    #[inline]
    pub fn set_holder(&mut self, held: &HeldBack) {
        self.holder = held.holder;
    }

    /// Adds the slots of a command; `slot` is that of its first key.
    pub fn add(&mut self, engine: &Engine, db: usize, command: DataCommand, args: Args<'_>, slot: Slot) {
        let first = Place { db, slot };
        let several = command::places(command, args, first, engine);
        let places = several.as_deref().unwrap_or(std::slice::from_ref(&first));
        if self.places.len() + places.len() > self.places.capacity().max(SHORT) {
            *self = self.sorted();
            self.places.reserve(self.places.len());
        }
        self.places.extend_from_slice(places);
    }

    /// Adds every slot.
    #[inline]
    pub fn add_all(&mut self) {
        self.has_all = true;
    }

    /// Ends the request.
    #[inline]
    pub fn clear(&mut self) {
        self.holder = Holder::NONE;
        self.has_all = false;
        self.places.clear();
        self.places.shrink_to(SHORT);
    }

    /// A copy for [`Chart::spare`](super::Chart::spare).
    #[must_use]
    pub fn sorted(&self) -> Self {
        let mut copy = self.clone();
        copy.places.sort_unstable();
        copy.places.dedup();
        copy
    }

    /// Locks a slot that is not in use. It never waits, because the thread may hold any other lock.
    pub(super) fn try_lock<'e>(&self, engine: &'e Engine, place: Place) -> Option<Guard<'e>> {
        if self.has_all || self.places.binary_search(&place).is_ok() {
            return None;
        }
        let slot = engine.existing_slot(place)?.try_lock_for(Duration::ZERO)?;
        // Serving a blocked client could lock more slots, and a watched key may be the transaction's own.
        (!slot.mark.excludes(self.holder) && !slot.is_attended()).then_some(slot)
    }
}
