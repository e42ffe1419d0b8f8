//! Looks into many slots, one at a time, for a command such as DBSIZE or INFO.
//!
//! A report that may be deferred leaves out a busy slot and keeps the conflict. Its caller discards the figures, and repeats it later.

use std::cell::Cell;
use std::time::Duration;

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;

use crate::engine::locked::Guard;
use crate::engine::{DatabaseStats, Engine};
use crate::store::attention::Attention;
use crate::store::mark::{Cause, Conflict, OnBusy, Respect};
use crate::store::slot::{Gate, Keys, Place};

/// See the module. Its figures are those of the [`Engine`] methods with the same names.
pub struct Report<'e> {
    pub(crate) engine: &'e Engine,
    on_busy: OnBusy,
    conflict: Cell<Option<Conflict>>,
}

/// The figures of a database while its slots are added up.
#[derive(Default, Clone)]
struct Sum {
    stats: DatabaseStats,
    time_left: u128,
}

impl Sum {
    fn add(&mut self, keys: &Keys, now: Timestamp) {
        self.stats.keys += keys.len();
        self.stats.expires += keys.expiring();
        self.stats.expiring_hashes += keys.timed() - keys.expiring();
        self.stats.table_bytes += keys.table_bytes();
        self.time_left += u128::from(keys.time_left(now));
    }

    fn finish(self) -> DatabaseStats {
        let average = self.time_left.checked_div(self.stats.expires as u128).unwrap_or(0);
        DatabaseStats { avg_ttl: u64::try_from(average).unwrap_or(u64::MAX), ..self.stats }
    }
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

    /// `None` if the database has no keys in the slot, or if the report has failed.
    pub(crate) fn lock(&self, place: Place) -> Option<Guard<'e>> {
        self.engine.existing_slot(place)?;
        let mut slot = self.lock_cell(place.slot)?;
        slot.select(self.engine.shared(), place);
        Some(slot)
    }

    fn lock_cell(&self, slot: Slot) -> Option<Guard<'e>> {
        let cell = self.engine.cell(slot);
        if self.check().is_err() {
            return cell.lock(Duration::ZERO, Respect::ALL);
        }
        let data = cell.lock(self.on_busy, Respect::Nobody);
        if data.is_none() {
            self.conflict.set(Some(Conflict(Cause::Slot(Place { db: 0, slot }))));
        }
        data
    }

    /// A slot's data, even if a script has reserved it. `None` also if its gate is shut, which is not waited for.
    pub(crate) fn open_slot(&self, db: usize, slot: Slot) -> Option<Guard<'e>> {
        let place = Place { db, slot };
        self.engine.existing_slot(place)?;
        let mut data = self.open_cell(slot)?;
        data.select(self.engine.shared(), place);
        Some(data)
    }

    fn open_cell(&self, slot: Slot) -> Option<Guard<'e>> {
        if self.engine.cells.is_shut(slot) {
            return None;
        }
        let guard = self.lock_cell(slot)?;
        if !guard.mark.is_free() {
            self.engine.note_dirty_read();
        }
        (guard.gate() == Gate::Open).then_some(guard)
    }

    /// The open slots of a database that may have keys, each locked while it is looked at.
    pub(crate) fn slots(&self, db: usize) -> impl Iterator<Item = (Slot, Guard<'e>)> {
        self.engine.occupied(db, 0).filter_map(move |slot| Some((slot, self.open_slot(db, slot)?)))
    }

    /// Shows who attends to keys, in all slots and databases.
    fn each_attention(&self, mut visit: impl FnMut(&Attention)) {
        for data in Slot::all().filter_map(|slot| self.lock_cell(slot)) {
            data.all_attention().for_each(&mut visit);
        }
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

    /// A database in numbers.
    pub fn database_stats(&self, db: usize, now: Timestamp) -> DatabaseStats {
        let mut sum = Sum::default();
        self.slots(db).for_each(|(_, slot)| sum.add(&slot, now));
        sum.finish()
    }

    /// The same for all [listed](Engine::listed_databases) databases, from one pass over the slots.
    pub fn listed_stats(&self, now: Timestamp) -> Vec<DatabaseStats> {
        let mut sums = vec![Sum::default(); self.engine.listed_databases().end];
        for data in self.engine.occupied_anywhere(0).filter_map(|slot| self.open_cell(slot)) {
            for (db, keys) in data.all_keys() {
                // A database may have got its first key meanwhile.
                if let Some(sum) = sums.get_mut(db) {
                    sum.add(keys, now);
                }
            }
        }
        sums.into_iter().map(Sum::finish).collect()
    }

    /// For how many keys anybody waits, and for how many of them a consumer of a group.
    pub fn awaited_keys(&self) -> (usize, usize) {
        let (mut all, mut in_groups) = (0, 0);
        self.each_attention(|attention| {
            all += attention.awaited().count();
            in_groups += attention
                .awaited()
                .filter(|key| attention.readers(key).any(|reader| reader.writes()))
                .count();
        });
        (all, in_groups)
    }

    /// How many different keys are watched and have not changed yet.
    pub fn watched_keys(&self) -> usize {
        let mut count = 0;
        self.each_attention(|attention| count += attention.watched().count());
        count
    }
}

impl std::fmt::Debug for Report<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Report").field("conflict", &self.conflict).finish_non_exhaustive()
    }
}
