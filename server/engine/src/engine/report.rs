//! Looks into many slots, one at a time, for a command such as DBSIZE or INFO.
//!
//! A report that may be deferred leaves out a busy slot and keeps the conflict. Its caller discards the figures, and repeats it later.

use std::cell::Cell;
use std::time::Duration;

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;

use crate::engine::locked::Guard;
use crate::engine::{DatabaseStats, Engine};
use crate::store::mark::{Cause, Conflict, OnBusy, Respect};
use crate::store::slot::{Gate, Place};

/// See the module. Its figures are those of the [`Engine`] methods with the same names.
pub struct Report<'e> {
    pub(crate) engine: &'e Engine,
    on_busy: OnBusy,
    conflict: Cell<Option<Conflict>>,
}

impl Engine {
    /// Begins a report.
    pub fn report(&self, on_busy: OnBusy) -> Report<'_> {
        Report { engine: self, on_busy, conflict: Cell::new(None) }
    }
}

impl<'e> Report<'e> {
    /// Fails if a slot was left out.
    pub fn check(&self) -> Result<(), Conflict> {
        self.conflict.get().map_or(Ok(()), Err)
    }

    /// `None` if the slot does not exist, or if the report has failed.
    pub(crate) fn lock(&self, place: Place) -> Option<Guard<'e>> {
        let cell = self.engine.existing_slot(place)?;
        if self.check().is_err() {
            return cell.lock(Duration::ZERO, Respect::ALL);
        }
        let slot = cell.lock(self.on_busy, Respect::Nobody);
        if slot.is_none() {
            self.conflict.set(Some(Conflict(Cause::Slot(place))));
        }
        slot
    }

    /// A slot's data, even if a script has reserved it. `None` also if its gate is shut, which is not waited for.
    pub(crate) fn open_slot(&self, db: usize, slot: Slot) -> Option<Guard<'e>> {
        if self.engine.databases.is_shut(slot) {
            return None;
        }
        let guard = self.lock(Place { db, slot })?;
        if !guard.mark.is_free() {
            self.engine.note_dirty_read();
        }
        (guard.gate == Gate::Open).then_some(guard)
    }

    /// The open slots of a database that may have keys, each locked while it is looked at.
    pub(crate) fn slots(&self, db: usize) -> impl Iterator<Item = (Slot, Guard<'e>)> {
        self.engine.occupied(db, 0).filter_map(move |slot| Some((slot, self.open_slot(db, slot)?)))
    }

    /// All slots that exist, open or shut.
    pub(crate) fn all_slots(&self) -> impl Iterator<Item = Guard<'e>> {
        self.engine.existing_slots().filter_map(|(place, _)| self.lock(place))
    }

    /// How many keys a slot has.
    pub fn count_keys_in_slot(&self, db: usize, slot: Slot) -> usize {
        self.lock(Place { db, slot }).map_or(0, |data| data.len())
    }

    /// Up to `count` keys of a slot.
    pub fn keys_in_slot(&self, db: usize, slot: Slot, count: usize) -> Vec<Vec<u8>> {
        let Some(data) = self.lock(Place { db, slot }) else { return Vec::new() };
        data.iter().take(count).map(|entry| entry.key().to_vec()).collect()
    }

    /// How many hashes of a database have fields that expire.
    pub fn expiring_hashes(&self, db: usize) -> usize {
        self.slots(db).map(|(_, slot)| slot.timed() - slot.expiring()).sum()
    }

    /// A database in numbers.
    pub fn database_stats(&self, db: usize, now: Timestamp) -> DatabaseStats {
        let mut stats = DatabaseStats::default();
        let mut left: u128 = 0;
        for (_, slot) in self.slots(db) {
            stats.keys += slot.len();
            stats.expires += slot.expiring();
            stats.table_bytes += slot.table_bytes();
            left += u128::from(slot.time_left(now));
        }
        let average = left.checked_div(stats.expires as u128).unwrap_or(0);
        stats.avg_ttl = u64::try_from(average).unwrap_or(u64::MAX);
        stats
    }

    /// For how many keys anybody waits, and for how many of them a consumer of a group.
    pub fn awaited_keys(&self) -> (usize, usize) {
        let (mut all, mut in_groups) = (0, 0);
        for slot in self.all_slots() {
            let Some(attention) = slot.attention() else { continue };
            all += attention.awaited().count();
            in_groups += attention
                .awaited()
                .filter(|key| attention.readers(key).any(|reader| reader.writes()))
                .count();
        }
        (all, in_groups)
    }

    /// How many different keys are watched and have not changed yet.
    pub fn watched_keys(&self) -> usize {
        self.all_slots().map(|slot| slot.attention().map_or(0, |attention| attention.watched().count())).sum()
    }
}

impl std::fmt::Debug for Report<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Report").field("conflict", &self.conflict).finish_non_exhaustive()
    }
}
