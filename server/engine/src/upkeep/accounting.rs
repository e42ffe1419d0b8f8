//! Turns accounting per database on and off, and reads the accounts. The caller enforces any limits.

use std::sync::atomic::Ordering::Relaxed;

use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::resp::Args;
use nuthatch_proto::slot::Slot;

use crate::command::key::{copy_database, move_database};
use crate::engine::Engine;
use crate::store::account::{Account, Event, cost};
use crate::store::slot::Place;

/// The counters of one database.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct DatabaseUsage {
    /// The memory of its keys, values and search indexes, also in slots that are not served.
    pub bytes: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Keys that were evicted.
    pub evicted_keys: u64,
}

impl Engine {
    /// Turns accounting on or off. Existing databases follow through [`Self::count_memory`].
    pub fn set_accounting(&self, is_on: bool) {
        let mut uncounted = self.uncounted.lock();
        if self.shared().counts_databases.swap(is_on, Relaxed) != is_on {
            *uncounted = Some(0);
        }
    }

    /// Applies [`Self::set_accounting`] to about `budget` more keys; whether any are left.
    pub fn count_memory(&self, mut budget: usize) -> bool {
        let mut uncounted = self.uncounted.lock();
        let Some(first) = uncounted.take() else { return false };
        let is_on = self.shared().counts_databases.load(Relaxed);
        for slot in Slot::all().skip(first) {
            if budget == 0 {
                *uncounted = Some(slot.index());
                return true;
            }
            let mut data = self.cell(slot).force_lock();
            for db in data.databases() {
                let place = Place { db, slot };
                data.select(self.shared(), place).set_counted(self.shared(), place, is_on);
                budget = budget.saturating_sub(data.len());
            }
        }
        false
    }

    /// A database's counters. Takes no lock.
    pub fn database_usage(&self, db: usize) -> DatabaseUsage {
        self.shared().existing_account(db).map_or_else(DatabaseUsage::default, |account| DatabaseUsage {
            bytes: account.bytes() + self.index_memory(db),
            hits: account.events(Event::Hit),
            misses: account.events(Event::Miss),
            evicted_keys: account.events(Event::Eviction),
        })
    }

    /// [`DatabaseUsage::bytes`] to within 8 KiB per other thread, and cheap enough for every write.
    #[inline]
    pub fn estimate_memory(&self, db: usize) -> u64 {
        self.shared().existing_account(db).map_or(0, |account| account.estimate() + self.index_memory(db))
    }

    /// Whether [`DatabaseUsage::bytes`] is above a bound.
    #[inline]
    pub fn memory_exceeds(&self, db: usize, bound: u64) -> bool {
        let exceeds = |account: &Account| {
            bound.checked_sub(self.index_memory(db)).is_none_or(|rest| account.exceeds(rest))
        };
        self.shared().existing_account(db).is_some_and(exceeds)
    }

    /// The memory of a database's search indexes.
    #[inline]
    pub fn index_memory(&self, db: usize) -> u64 {
        self.shared().index_bytes(db).load(Relaxed) as u64
    }

    /// What [`DatabaseUsage::bytes`] should be, from a pass over all keys.
    pub fn recount_memory(&self, db: usize) -> u64 {
        let keys = self.existing_in(db).map(|slot| slot.force_lock().iter().map(cost).sum::<i64>() as u64);
        keys.sum::<u64>() + self.index_memory(db)
    }

    /// Sets the hits, misses and evictions of all databases to zero.
    pub fn reset_database_usage(&self) {
        (0..self.databases())
            .filter_map(|db| self.shared().existing_account(db))
            .for_each(Account::reset_events);
    }

    /// The memory of one slot's keys in all databases, from a pass over them.
    pub fn slot_memory(&self, slot: Slot) -> u64 {
        let data = self.cell(slot).force_lock();
        data.all_keys().flat_map(|(_, keys)| keys.iter()).map(cost).sum::<i64>() as u64
    }

    /// The database that MOVE or COPY names as its destination.
    #[inline]
    pub fn destination_database(&self, command: DataCommand, args: Args<'_>) -> Option<usize> {
        if command == DataCommand::Move {
            move_database(args, self.usable_databases())
        } else if command == DataCommand::Copy {
            copy_database(args, self.usable_databases())
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{Bench, check_accounts};
    use crate::{Among, Chart, Counting, Evicted, Eviction, First, Uses};

    #[test]
    fn writes_during_the_first_count_are_counted_once() {
        let mut bench = Bench::new();
        for is_on in [false, true, false, true] {
            bench.engine.set_accounting(is_on);
            while bench.engine.count_memory(20) {
                bench.run("SWAPDB 0 1");
                (0..50).for_each(|n| _ = bench.run(&format!("APPEND {n} {n:020}")));
            }
            (0..50).for_each(|n| _ = bench.run(&format!("RPUSH list{n} {n}")));
            assert_eq!(bench.engine.database_usage(0).bytes > 0, is_on);
            check_accounts(&bench.engine);
        }
        bench.check("FLUSHALL", "+OK");
        assert_eq!([0, 1].map(|db| bench.engine.database_usage(db).bytes), [0, 0]);
    }

    #[test]
    fn each_database_has_its_own_policy_and_counters() {
        let mut bench = Bench::new();
        bench.engine.track_uses(1, Uses::Count(Counting { log_factor: 0, decay_minutes: 0 }));
        bench.check_all(&[("SET a 1", "+OK"), ("OBJECT IDLETIME a", ":0")]);
        bench.db = 1;
        bench.check_all(&[("GET a", "nil"), ("SET a 1", "+OK"), ("GET a", "1"), ("OBJECT FREQ a", ":6")]);
        let ((engine, mut cx), mut chart) = (bench.parts(), Chart::of_database(1));
        let eviction = Eviction { among: Among::All, first: First::LeastFrequent, samples: 5 };
        for expected in [Evicted::Key, Evicted::Nothing] {
            assert_eq!(engine.evict(&mut cx, eviction, &mut chart), expected);
        }
        let usage = [0, 1].map(|db| engine.database_usage(db));
        assert_eq!(
            usage.map(|db| (db.bytes, db.hits, db.misses, db.evicted_keys)),
            [(28, 1, 0, 0), (0, 2, 1, 1)]
        );
    }
}
