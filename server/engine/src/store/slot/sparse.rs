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
