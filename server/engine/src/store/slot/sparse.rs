//! The slots of a database other than the first. They exist only while they hold something.
//!
//! Slots are allocated in groups, and the groups of a range share a pin count. Whoever has a slot pins its range, and the last to leave
//! frees the groups that have become vacant. A range with many keys becomes permanent, and then needs no pin.
#![expect(unsafe_code, reason = "a slot is borrowed for as long as its range is pinned")]

use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, fence};

use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::RwLock;

use super::SlotCell;
use crate::store::occupied::set_bits;

const GROUP_LEN: usize = 4;
const GROUPS: usize = u64::BITS as usize;
const RANGE_LEN: usize = GROUP_LEN * GROUPS;
const RANGES: usize = SLOT_COUNT as usize / RANGE_LEN;

/// What a permanent range takes, and what all of an engine's may take at most.
const RANGE_BYTES: usize = RANGE_LEN * size_of::<SlotCell>() + size_of::<Groups>();
pub(super) const PERMANENT_MAX: usize = 15 * RANGES * RANGE_BYTES;

type Groups = [OnceLock<Box<[SlotCell; GROUP_LEN]>>; GROUPS];

#[derive(Default)]
struct Range {
    /// A read lock is a pin. The write lock is only tried, so nothing waits for it for long.
    groups: RwLock<OnceLock<Box<Groups>>>,
    /// A bit for each group that exists, and for each that may be vacant.
    present: AtomicU64,
    vacant: AtomicU64,
    is_permanent: AtomicBool,
}

pub(crate) struct SparseSlots([OnceLock<Box<Range>>; RANGES]);

impl Default for SparseSlots {
    fn default() -> Self {
        Self(std::array::from_fn(|_| OnceLock::new()))
    }
}

/// Keeps a slot from being freed.
pub(super) struct Pin<'e> {
    range: &'e Range,
    group: u8,
}

/// The cell must not be used after the pin is dropped.
pub(super) type Pinned<'e> = (&'e SlotCell, Option<Pin<'e>>);

fn group_of(slot: Slot) -> usize {
    slot.index() % RANGE_LEN / GROUP_LEN
}

impl SparseSlots {
    #[inline]
    fn range(&self, slot: Slot) -> Option<&Range> {
        self.0[slot.index() / RANGE_LEN].get().map(Box::as_ref)
    }

    #[inline]
    pub(crate) fn has(&self, slot: Slot) -> bool {
        self.range(slot).is_some_and(|range| range.present.load(SeqCst) >> group_of(slot) & 1 == 1)
    }

    /// The slots that exist, in ascending order from one on.
    pub(crate) fn from(&self, first: usize) -> impl Iterator<Item = Slot> {
        let ranges = self.0.iter().enumerate().skip(first / RANGE_LEN);
        ranges
            .filter_map(|(index, range)| Some((index, range.get()?)))
            .flat_map(|(index, range)| {
                set_bits(range.present.load(SeqCst)).map(move |bit| index * GROUPS + bit)
            })
            .flat_map(move |group| first.max(group * GROUP_LEN)..(group + 1) * GROUP_LEN)
            .filter_map(|index| Slot::new(index as u16))
    }

    /// A slot that is never freed.
    #[inline]
    pub(crate) fn permanent(&self, slot: Slot) -> Option<&SlotCell> {
        let range = self.range(slot)?;
        if !range.is_permanent.load(Acquire) {
            return None;
        }
        // SAFETY: nothing borrows the groups of a permanent range mutably.
        let groups = unsafe { &*range.groups.data_ptr() };
        Some(&groups.get()?[group_of(slot)].get()?[slot.index() % GROUP_LEN])
    }

    #[inline]
    pub(super) fn existing(&self, slot: Slot) -> Option<Pinned<'_>> {
        if let Some(cell) = self.permanent(slot) {
            return Some((cell, None));
        }
        let (groups, pin) = self.has(slot).then(|| self.pin(slot))?;
        Some((&groups.get()?[group_of(slot)].get()?[slot.index() % GROUP_LEN], Some(pin)))
    }

    #[inline]
    pub(super) fn get_or_create(&self, slot: Slot) -> Pinned<'_> {
        if let Some(cell) = self.permanent(slot) {
            return (cell, None);
        }
        let (groups, pin) = self.pin(slot);
        let groups = groups.get_or_init(|| Box::new(std::array::from_fn(|_| OnceLock::new())));
        let group = groups[group_of(slot)].get_or_init(Box::default);
        if !self.has(slot) {
            pin.range.present.fetch_or(1 << pin.group, SeqCst);
            pin.note_vacant();
            // Whoever changes the defaults of slots either finds this one, or has its change seen.
            fence(SeqCst);
        }
        (&group[slot.index() % GROUP_LEN], Some(pin))
    }

    #[inline]
    fn pin(&self, slot: Slot) -> (&OnceLock<Box<Groups>>, Pin<'_>) {
        let range = self.0[slot.index() / RANGE_LEN].get_or_init(Box::default);
        std::mem::forget(range.groups.read_recursive());
        // SAFETY: the read lock lasts until the pin is dropped, and callers keep what they borrow together with the pin.
        (unsafe { &*range.groups.data_ptr() }, Pin { range, group: group_of(slot) as u8 })
    }
}

impl Pin<'_> {
    #[inline]
    pub(super) fn note_vacant(&self) {
        self.range.vacant.fetch_or(1 << self.group, SeqCst);
    }

    /// Makes the range permanent if all its groups exist, and permanent ranges have `taken` less than `most` bytes.
    #[inline]
    pub(super) fn keep_range(&self, taken: &AtomicUsize, most: usize) {
        if self.range.present.load(Relaxed) == u64::MAX
            && taken.load(Relaxed) < most
            && !self.range.is_permanent.swap(true, Release)
        {
            taken.fetch_add(RANGE_BYTES, Relaxed);
        }
    }
}

impl Drop for Pin<'_> {
    #[inline(never)]
    fn drop(&mut self) {
        // SAFETY: the pin owns a read lock.
        unsafe { self.range.groups.force_unlock_read() };
        if self.range.vacant.load(SeqCst) != 0 {
            self.range.free_vacant();
        }
    }
}

impl Range {
    /// Does nothing if the range is pinned: the last pin then does it.
    #[cold]
    fn free_vacant(&self) {
        let Some(mut lock) = self.groups.try_write() else { return };
        let vacant = self.vacant.swap(0, SeqCst);
        // It was set under a pin, so it cannot change now.
        if self.is_permanent.load(Relaxed) {
            return;
        }
        let Some(groups) = lock.get_mut() else { return };
        for index in set_bits(vacant) {
            if groups[index].get_mut().is_some_and(|group| group.iter_mut().all(SlotCell::is_vacant)) {
                self.present.fetch_and(!(1 << index), SeqCst);
                groups[index].take();
            }
        }
        if self.present.load(Relaxed) == 0 {
            lock.take();
        }
    }
}

/// These also run under Miri, which finds a use of a freed slot and a race with the thread that frees it.
#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::store::mark::{Holder, Respect};
    use crate::store::slot::{Defaults, SlotRef, Source};

    /// Miri is about a thousand times slower.
    const ROUNDS: usize = if cfg!(miri) { 8 } else { 20_000 };

    #[derive(Default)]
    struct Database {
        slots: SparseSlots,
        defaults: Defaults,
        has_indexes: AtomicBool,
    }

    fn slot(index: usize) -> Slot {
        Slot::new(index as u16).unwrap()
    }

    impl Database {
        fn source(&self, index: usize) -> Source<'_> {
            Source { defaults: &self.defaults, has_indexes: &self.has_indexes, slot: slot(index) }
        }

        fn created(&self, index: usize) -> SlotRef<'_> {
            SlotRef::created(&self.slots, self.source(index))
        }

        fn existing(&self, index: usize) -> Option<SlotRef<'_>> {
            SlotRef::existing(&self.slots, self.source(index))
        }

        fn allocated(&self) -> usize {
            self.slots.from(0).count()
        }
    }

    #[test]
    fn the_last_pin_of_a_range_frees_its_vacant_groups() {
        let database = Database::default();
        let holder = Holder::numbered(0);
        let pinned = database.created(0);
        drop(database.created(GROUP_LEN).force_lock());
        database.created(2 * GROUP_LEN).force_lock().mark.take(holder);
        assert_eq!(database.allocated(), 3 * GROUP_LEN);
        drop(pinned.force_lock());
        assert_eq!(database.allocated(), GROUP_LEN);
        assert!(database.existing(0).is_none());

        // A lock that fails gives up its pin too.
        assert!(database.created(2 * GROUP_LEN).lock(Duration::ZERO, Respect::ALL).is_none());
        let mut guard = database.existing(2 * GROUP_LEN).unwrap().force_lock();
        guard.mark.free(holder);
        guard.unlock_fair();
        assert_eq!(database.allocated(), 0);
        drop(database.created(0));
        assert_eq!(database.allocated(), 0);
    }

    #[test]
    fn a_permanent_range_lends_its_slots_without_a_pin() {
        let database = Database::default();
        let taken = AtomicUsize::new(0);
        let pin = database.slots.get_or_create(slot(0)).1.unwrap();
        pin.keep_range(&taken, PERMANENT_MAX);
        assert!(database.slots.permanent(slot(0)).is_none(), "it lacks groups");
        for index in (0..RANGE_LEN).step_by(GROUP_LEN) {
            database.created(index);
        }
        pin.keep_range(&taken, PERMANENT_MAX);
        let cell = database.slots.permanent(slot(0)).unwrap();
        std::thread::scope(|scope| {
            // All groups are vacant, so this takes the write lock.
            scope.spawn(move || drop(pin));
            drop(cell.force_lock());
            drop(database.existing(RANGE_LEN - 1).unwrap().force_lock());
        });
        assert!(cell.peek().is_some());
        assert_eq!((database.allocated(), taken.into_inner()), (RANGE_LEN, RANGE_BYTES));
    }

    #[test]
    fn a_slot_has_one_holder_although_threads_free_and_allocate_it() {
        let database = &Database::default();
        let is_held = &[(); 2 * GROUP_LEN].map(|()| AtomicBool::new(false));
        std::thread::scope(|scope| {
            for thread in 1..=4 {
                scope.spawn(move || {
                    for round in 0..ROUNDS {
                        let index = round * thread % is_held.len();
                        let _slot =
                            database.existing(index).unwrap_or_else(|| database.created(index)).force_lock();
                        assert!(!is_held[index].swap(true, Relaxed));
                        is_held[index].store(false, Relaxed);
                    }
                });
            }
        });
        assert_eq!(database.allocated(), 0);
    }
}
