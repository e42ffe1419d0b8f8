//! Applies a [`Group`] of records under the locks of all its slots, so that readers of a replica see all of it or nothing.

use std::time::Duration;

use nuthatch_proto::slot::Slot;
use smallvec::SmallVec;

use super::coming::Coming;
use super::slot::{Target, swap_locked};
use super::{Applied, Divergence, Unapplied};
use crate::engine::Engine;
use crate::engine::locked::LockedSlots;
use crate::execute::waiting::serve_all_copied;
use crate::format::record::{Change, Group, Malformed, Record};
use crate::store::context::Context;
use crate::store::effect::Effect;
use crate::store::mark::{Holder, OnBusy, Respect};
use crate::store::slot::{Locks, Place};

/// Ascending, each once.
type Places = SmallVec<[Place; 16]>;

/// With more places, a group takes too long for a thread with other duties.
const PLACES_AT_ONCE: usize = 1024;

/// The place that a record changes, and the other one if it swaps two or moves a key.
fn places_of(record: &Record<'_>) -> (Place, Option<Place>) {
    let place = Place { db: record.db, slot: record.slot };
    if let Change::Effect(Effect::Move { db, to, .. }) = record.change {
        return (place, Some(Place { db, slot: Slot::of_key(to) }));
    }
    let Change::Effect(Effect::SwapSlot { with }) = record.change else { return (place, None) };
    (place, Some(Place { db: with, ..place }))
}

impl Engine {
    /// Applies the group that comes next. Returns `false` if none does, or if a slot stays locked beyond the timeout.
    pub(super) fn apply_group(
        &self,
        cx: &mut Context<'_>,
        coming: &mut Coming<'_, '_>,
        timeout: Option<Duration>,
    ) -> Result<bool, Unapplied> {
        let Some(group) = coming.group()? else { return Ok(false) };
        let (places, end) = (self.places_in(group, coming.at())?, coming.at() + group.encoded_len());
        let Some(mut locks) = self.lock_group(&places, timeout) else { return Ok(false) };
        coming.enter_group(group);
        while coming.at() < end
            && let Some(record) = coming.next()?
        {
            let (place, other) = places_of(&record);
            if let Change::Effect(Effect::Move { .. }) = record.change {
                coming.note(self.apply_move(cx, &record, &mut locks))?;
            } else if let Some(other) = other {
                let data = locks.select(self.shared(), place).expect("every place is locked");
                coming.note(swap_locked(self, cx, data, place, other.db).map(drop))?;
            } else {
                locks.lend(self.shared(), place, |guard| {
                    let mut target = Target::of(self, cx, place, guard);
                    while coming.at() < end
                        && let Some(record) = coming.next()?.filter(|next| places_of(next) == (place, None))
                    {
                        let applied = target.apply(&record);
                        target.finish(&record, applied, coming)?;
                    }
                    Ok::<_, Unapplied>(target.into_guard())
                })?;
            }
        }
        self.end_group(cx, &places, locks);
        Ok(true)
    }

    fn end_group<'e>(&'e self, cx: &mut Context<'_>, places: &[Place], locks: Locks<'e>) {
        let mut slots = LockedSlots::many(self, 0, locks);
        if slots.is_attended() {
            serve_all_copied(cx, &mut slots, places);
        }
    }

    /// Applies a move outside any group.
    pub(super) fn apply_lone_move(&self, cx: &mut Context<'_>, record: &Record<'_>) -> Applied {
        let (from, to) = places_of(record);
        let to = to.filter(|to| *to != from).ok_or(Divergence::BadValue)?;
        if to.db >= self.databases() {
            return Err(Divergence::NoDatabase(to.db));
        }
        let places = [from.min(to), from.max(to)];
        let mut locks = self.lock_group(&places, None).expect("it has no timeout");
        self.apply_move(cx, record, &mut locks)?;
        self.end_group(cx, &places, locks);
        Ok(())
    }

    fn apply_move<'e>(&'e self, cx: &mut Context<'_>, record: &Record<'_>, locks: &mut Locks<'e>) -> Applied {
        let (Change::Effect(Effect::Move { key, to, .. }), (source, Some(destination))) =
            (record.change, places_of(record))
        else {
            return Err(Divergence::BadValue);
        };
        let mut entry = None;
        locks.lend(self.shared(), source, |guard| {
            let mut target = Target::of(self, cx, source, guard);
            entry = Some(target.take_out(record, key)?);
            Ok(target.into_guard())
        })?;
        locks.lend(self.shared(), destination, |guard| {
            let mut target = Target::of(self, cx, destination, guard);
            target.take_in(record, to, entry.ok_or(Divergence::NoKey)?)?;
            Ok(target.into_guard())
        })
    }

    fn places_in(&self, group: Group<'_>, at: usize) -> Result<Places, Unapplied> {
        let (mut places, mut rest) = (Places::new(), group.records);
        while !rest.is_empty() {
            let read = Record::read(rest).and_then(|read| read.ok_or(Malformed::CutOff("group")));
            let (record, taken) = read.map_err(|why| Unapplied::Malformed { at, why })?;
            let (place, swapped) = places_of(&record);
            places.extend(Some(place).filter(|place| places.last() != Some(place)));
            places.extend(swapped);
            rest = &rest[taken..];
        }
        places.sort_unstable();
        places.dedup();
        match places.iter().find(|place| place.db >= self.databases()) {
            Some(place) => Err(Unapplied::Diverged { at, why: Divergence::NoDatabase(place.db) }),
            None => Ok(places),
        }
    }

    /// Holds no lock while it waits for a script, which may need another of these slots.
    fn lock_group(&self, places: &[Place], timeout: Option<Duration>) -> Option<Locks<'_>> {
        let lock = |slot| match timeout {
            Some(timeout) => self.cell(slot).lock(timeout, Respect::ALL_AFTER_SPIN),
            None => self.cell(slot).lock(OnBusy::Wait, self.all_but(Holder::NONE)),
        };
        let lock_all = || Locks::acquire(places, lock).ok();
        match timeout {
            Some(_) => (places.len() <= PLACES_AT_ONCE).then(lock_all)?,
            None => Some(self.outwait_scripts(lock_all)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::format::record::append;
    use crate::testing::Bench;

    /// `MSET a 1 b 2` as append logs hold it. Every later release must read these bytes.
    const STORED: &[u8] = include_bytes!("../../../fixtures/group-v1.bin");

    #[test]
    fn a_stored_group_is_applied_whole_or_not_at_all() {
        let mut bench = Bench::new();
        let (engine, mut cx) = bench.parts();
        (0..STORED.len()).for_each(|len| assert_eq!(engine.apply(&mut cx, &STORED[..len]), Ok(0)));
        for (locked, other) in [(b"a", b"b"), (b"b", b"a")] {
            let _reader = engine.slot(Place { db: 0, slot: Slot::of_key(locked) }).force_lock();
            assert_eq!(engine.apply_within(&mut cx, STORED, Duration::ZERO), Ok(0));
            assert_eq!(engine.count_keys_in_slot(0, Slot::of_key(other)), 0);
        }
        assert_eq!(engine.apply(&mut cx, STORED), Ok(STORED.len()));
        drop(cx);
        assert!(bench.run("GET a").contains('1') && bench.run("GET b").contains('2'));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn groups_change_what_their_records_change_and_damage_causes_no_panic(
            requests in prop::collection::vec(prop::collection::vec((0..2_usize, 0..4_u8, any::<bool>()), 1..24), 1..6),
            damage in prop::collection::vec((0..Group::HEADER_LEN, any::<u8>()), 32),
        ) {
            let (mut plain, mut grouped) = (Vec::new(), Vec::new());
            for request in requests {
                let mut records = Vec::new();
                for (db, key, swaps) in request {
                    let set = Effect::Set { key: &[key], value: b"v", deadline: None };
                    for effect in &[set, Effect::SwapSlot { with: 2 }][..=usize::from(swaps)] {
                        append(&mut records, db, Slot::of_key(&[key]), effect).unwrap();
                    }
                }
                plain.extend(&records);
                Group::wrap(&mut records, None);
                grouped.extend(&records);
            }
            let [expected, found] = [plain, grouped].map(|records: Vec<u8>| {
                let mut bench = Bench::new();
                let (engine, mut cx) = bench.parts();
                assert_eq!(engine.apply(&mut cx, &records), Ok(records.len()));
                let counts = [0, 1, 2].map(|db| [0, 1, 2, 3].map(|key| engine.count_keys_in_slot(db, Slot::of_key(&[key]))));
                for &(at, byte) in &damage {
                    let mut damaged = STORED.repeat(2);
                    damaged[at] = byte;
                    assert!(engine.apply(&mut cx, &damaged).unwrap_or(0) <= damaged.len());
                }
                counts
            });
            prop_assert_eq!(found, expected);
        }
    }
}
