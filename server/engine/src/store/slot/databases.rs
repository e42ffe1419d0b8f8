//! The databases of a slot.
//!
//! The one that was used last has its keys in the slot's cache line, and the others are parked behind a pointer. So a command costs
//! the same in any database that has the node to itself, and a database takes no memory in a slot where it has nothing.

use std::mem;

use hashbrown::HashTable;
use smallvec::SmallVec;

use super::{Gate, Keys, Place, SlotData};
use crate::store::attention::Attention;
use crate::store::meter::Hooks;
use crate::store::shared::Shared;

/// The selected database, its hooks and the slot's gate, in one word so that a slot fits its cache line.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Label(u32);

impl Label {
    const SHUT: u32 = 1 << 7;
    const DATABASE_SHIFT: u32 = 8;

    fn new(db: usize, hooks: Hooks) -> Self {
        Self((db as u32) << Self::DATABASE_SHIFT | u32::from(hooks.bits()))
    }

    #[inline]
    fn db(self) -> usize {
        (self.0 >> Self::DATABASE_SHIFT) as usize
    }

    #[inline]
    pub(super) fn hooks(self) -> Hooks {
        Hooks::from_bits_truncate(self.0 as u8)
    }

    fn set(&mut self, bits: u32, is_on: bool) {
        self.0 = if is_on { self.0 | bits } else { self.0 & !bits };
    }

    pub(super) fn set_hook(&mut self, hook: Hooks, is_on: bool) {
        self.set(hook.bits().into(), is_on);
    }
}

/// What most slots do not have.
#[derive(Default)]
pub(super) struct Extra {
    /// Who attends to keys of the selected database.
    pub(super) attention: Option<Box<Attention>>,
    /// Boxed, so that the table's spare capacity is small.
    parked: HashTable<Box<Parked>>,
}

/// A database that has keys or attention in the slot, and is not selected.
#[derive(Default)]
struct Parked {
    label: Label,
    keys: Keys,
    attention: Option<Box<Attention>>,
    /// Its part of the database's account.
    bytes: i64,
}

const _: () = assert!(size_of::<Parked>() == 64, "a small database has one of these for each key");

#[inline]
fn hash(db: usize) -> u64 {
    (db as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

fn rehash(parked: &impl AsRef<Parked>) -> u64 {
    hash(parked.as_ref().label.db())
}

impl Extra {
    pub(super) fn is_empty(&self) -> bool {
        self.attention.is_none() && self.parked.is_empty()
    }

    fn unpark(&mut self, db: usize) -> Option<Box<Parked>> {
        Some(self.parked.find_entry(hash(db), |parked| parked.label.db() == db).ok()?.remove().0)
    }
}

impl SlotData {
    #[inline]
    pub(crate) fn gate(&self) -> Gate {
        if self.label.0 & Label::SHUT == 0 { Gate::Open } else { Gate::Shut }
    }

    pub(crate) fn set_gate(&mut self, gate: Gate) {
        self.label.set(Label::SHUT, gate == Gate::Shut);
    }

    #[inline(always)]
    pub(super) fn is_selected(&self, db: usize) -> bool {
        self.label.db() == db
    }

    /// Makes all other methods work on that database.
    #[inline(always)]
    pub(crate) fn select(&mut self, shared: &Shared, at: Place) -> &mut Self {
        if !self.is_selected(at.db) {
            self.switch(shared, at);
        }
        self
    }

    #[cold]
    fn switch(&mut self, shared: &Shared, at: Place) {
        let gate = self.gate();
        let mut extra = self.extra.take().unwrap_or_default();
        let mut other = extra.unpark(at.db).unwrap_or_else(|| {
            Box::new(Parked { label: Label::new(at.db, shared.hooks(at.db)), ..Parked::default() })
        });
        mem::swap(&mut self.label, &mut other.label);
        mem::swap(&mut self.keys, &mut other.keys);
        mem::swap(&mut extra.attention, &mut other.attention);
        self.set_gate(gate);
        if (self.label.hooks() | other.label.hooks()).contains(Hooks::ACCOUNT) {
            other.bytes = shared.slot_bytes.replace(at.slot, other.bytes);
        }
        // A report must still meet the slot from which a running script has deleted the last key.
        if other.keys.len() == 0 && self.mark.is_free() {
            shared.occupancy.forget(Place { db: other.label.db(), ..at });
        }
        if other.keys.len() > 0 || other.attention.is_some() {
            extra.parked.insert_unique(rehash(&other), other, rehash);
        } else if extra.parked.len() < extra.parked.capacity() / 4 {
            extra.parked.shrink_to_fit(rehash);
        }
        self.extra = (!extra.is_empty()).then_some(extra);
    }

    /// Takes the selected database off the lists of occupied slots, if it has no keys here.
    pub(crate) fn forget_if_empty(&self, shared: &Shared, at: Place) {
        if self.len() == 0 {
            shared.occupancy.forget(at);
            if self.parked().next().is_none() {
                shared.occupancy.forget_everywhere(at.slot);
            }
        }
    }

    fn parked(&self) -> impl Iterator<Item = &Parked> {
        self.extra.iter().flat_map(|extra| &extra.parked).map(Box::as_ref)
    }

    fn find(&self, db: usize) -> Option<&Parked> {
        self.extra.as_ref()?.parked.find(hash(db), |parked| parked.label.db() == db).map(Box::as_ref)
    }

    /// The keys of any database.
    pub(crate) fn keys_of(&self, db: usize) -> Option<&Keys> {
        if self.is_selected(db) { Some(&self.keys) } else { self.find(db).map(|parked| &parked.keys) }
    }

    /// Who attends to keys of any database.
    #[inline]
    pub(crate) fn attention_of(&self, db: usize) -> Option<&Attention> {
        let extra = self.extra.as_ref()?;
        if self.is_selected(db) { extra.attention.as_deref() } else { self.find(db)?.attention.as_deref() }
    }

    /// The keys of each database that has some, in no order.
    pub(crate) fn all_keys(&self) -> impl Iterator<Item = (usize, &Keys)> {
        let parked = self.parked().map(|parked| (parked.label.db(), &parked.keys));
        std::iter::once((self.label.db(), &self.keys)).chain(parked).filter(|(_, keys)| keys.len() > 0)
    }

    /// The same in ascending order, from one database on.
    pub(crate) fn keys_from(&self, first: usize) -> SmallVec<[(usize, &Keys); 4]> {
        let mut all = SmallVec::from_iter(self.all_keys().filter(|&(db, _)| db >= first));
        all.sort_unstable_by_key(|&(db, _)| db);
        all
    }

    /// The number of keys in all databases.
    pub(crate) fn total_len(&self) -> usize {
        self.all_keys().map(|(_, keys)| keys.len()).sum()
    }

    pub(crate) fn all_attention(&self) -> impl Iterator<Item = &Attention> {
        self.attention().into_iter().chain(self.parked().filter_map(|parked| parked.attention.as_deref()))
    }

    /// The selected database and the parked ones, in ascending order.
    pub(crate) fn databases(&self) -> SmallVec<[usize; 4]> {
        let mut all = SmallVec::from_iter(self.parked().map(|parked| parked.label.db()));
        all.push(self.label.db());
        all.sort_unstable();
        all
    }

    /// Follows a change of [`Shared::hooks`] for search indexes.
    pub(crate) fn set_indexed(&mut self, db: usize, is_on: bool) {
        if self.is_selected(db) {
            self.label.set_hook(Hooks::INDEXES, is_on);
        } else if let Some(extra) = &mut self.extra
            && let Some(parked) = extra.parked.find_mut(hash(db), |parked| parked.label.db() == db)
        {
            parked.label.set_hook(Hooks::INDEXES, is_on);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nuthatch_proto::slot::Slot;

    use super::*;
    use crate::store::mark::Respect;
    use crate::testing::Bench;

    fn databases(bench: &Bench, key: &[u8]) -> Vec<usize> {
        bench.engine.cell(Slot::of_key(key)).force_lock().databases().to_vec()
    }

    #[test]
    fn reads_leave_nothing_behind() {
        let mut bench = Bench::new();
        bench.check("SET a 1", "+OK");
        for db in [1, 2, 0] {
            bench.db = db;
            for command in ["GET a", "HGETALL b", "TTL a", "DBSIZE", "SCAN 0", "KEYS *", "RANDOMKEY"] {
                bench.run(command);
            }
        }
        assert!(bench.engine.used_databases().eq([0]));
        assert!(bench.engine.cell(Slot::of_key(b"a")).force_lock().extra.is_none());
    }

    #[test]
    fn a_database_leaves_a_slot_with_its_keys() {
        for (removal, left) in [("DEL a", vec![0]), ("FLUSHDB", vec![0]), ("SWAPDB 1 2", vec![0, 2])] {
            let mut bench = Bench::new();
            bench.check("SET a 0", "+OK");
            bench.db = 1;
            bench.check("SET a 1", "+OK");
            assert_eq!(databases(&bench, b"a"), [0, 1]);
            bench.run(removal);
            bench.db = 0;
            bench.check("GET a", "0");
            assert_eq!(databases(&bench, b"a"), left, "{removal}");
            assert_eq!(bench.engine.occupied(1, 0).count(), 0, "{removal}");
        }
    }

    #[test]
    fn gate_and_reservation_hold_for_all_databases() {
        let bench = Bench::new();
        let engine = &bench.engine;
        let place = |db| Place { db, slot: Slot::of_key(b"a") };
        assert!(engine.try_shut(place(0).slot));
        assert_eq!(engine.slot(place(1)).force_lock().gate(), Gate::Shut);
        engine.set_gate(place(0).slot, Gate::Open);
        assert_eq!(engine.slot(place(0)).force_lock().gate(), Gate::Open);
        engine.reserve_all(&mut engine.reservation()).unwrap();
        assert!(engine.slot(place(2)).lock(Duration::ZERO, Respect::ALL).is_none());
    }
}
