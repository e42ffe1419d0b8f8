//! The locks of several places. Those of one slot share its lock.

use nuthatch_proto::slot::Slot;
use smallvec::SmallVec;

use super::{Guard, Place, SlotData};
use crate::store::shared::Shared;

/// In ascending order. The first place of each slot has the guard.
pub(crate) struct Locks<'e>(SmallVec<[(Place, Option<Guard<'e>>); 4]>);

impl<'e> Locks<'e> {
    /// The places must be ascending, each once. The error is the one that `lock` has failed for.
    #[inline]
    pub(crate) fn acquire(
        places: &[Place],
        mut lock: impl FnMut(Slot) -> Option<Guard<'e>>,
    ) -> Result<Self, Place> {
        debug_assert!(places.is_sorted_by(|a, b| a < b), "slot locks are taken in ascending order");
        let mut locks = SmallVec::with_capacity(places.len());
        let mut last = None;
        for &place in places {
            let is_locked = last.replace(place.slot) == Some(place.slot);
            locks.push((place, if is_locked { None } else { Some(lock(place.slot).ok_or(place)?) }));
        }
        Ok(Self(locks))
    }

    /// Where the guard of a locked place is.
    #[inline]
    fn index_of(&self, place: Place) -> Option<usize> {
        let index = self.0.binary_search_by_key(&place.rank(), |(place, _)| place.rank()).ok()?;
        if self.0[index].1.is_some() {
            return Some(index);
        }
        Some(self.0.partition_point(|(other, _)| other.slot < place.slot))
    }

    /// The slot of a locked place, with whichever database was selected last.
    #[inline]
    pub(crate) fn slot(&self, place: Place) -> Option<&SlotData> {
        self.0[self.index_of(place)?].1.as_deref()
    }

    /// The same with the place's database selected.
    #[inline]
    pub(crate) fn select(&mut self, shared: &Shared, place: Place) -> Option<&mut SlotData> {
        let index = self.index_of(place)?;
        Some(self.0[index].1.as_mut()?.select(shared, place))
    }

    /// Lends the guard of a locked place, with its database selected.
    pub(crate) fn lend<E>(
        &mut self,
        shared: &Shared,
        place: Place,
        work: impl FnOnce(Guard<'e>) -> Result<Guard<'e>, E>,
    ) -> Result<(), E> {
        let index = self.index_of(place).expect("the place is locked");
        let mut guard = self.0[index].1.take().expect("a loan that has failed is the last");
        guard.select(shared, place);
        self.0[index].1 = Some(work(guard)?);
        Ok(())
    }

    /// Each place with its slot, in which another database may be selected.
    #[inline]
    pub(crate) fn each(&self) -> impl Iterator<Item = (Place, &SlotData)> {
        let mut slot = None;
        self.0.iter().filter_map(move |(place, guard)| {
            slot = guard.as_deref().or(slot);
            Some((*place, slot?))
        })
    }

    /// Each slot once, with the first of its places.
    pub(crate) fn slots_mut(&mut self) -> impl Iterator<Item = (Place, &mut SlotData)> {
        self.0.iter_mut().filter_map(|(place, guard)| Some((*place, guard.as_deref_mut()?)))
    }
}
