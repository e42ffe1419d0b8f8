//! SWAPDB: two databases exchange their keys, for all clients at once.
//!
//! Clients keep the number of their database, and find the other's keys under it. What is exchanged is the content of
//! every slot, so that no command needs to ask which database a number means today. It takes the locks of the slots with
//! keys in either, in their order. Gates stay where they are.

use std::sync::atomic::Ordering;

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::Slot;

use crate::base::error::CommandError;
use crate::command::allocation::announce;
use crate::command::{Handled, parse_integer};
use crate::engine::locked::LockedSlots;
use crate::engine::{Engine, EngineOptions};
use crate::execute::work_off;
use crate::store::attention::Attention;
use crate::store::context::Context;
use crate::store::effect::Effect;
use crate::store::slot::{Contents, Locks, Place, SlotData};

/// About what a swap allocates for a slot: its locks, and a parked database.
const BYTES_PER_SLOT: usize = 256;

/// Exchanges two databases.
pub(super) fn swapdb(
    engine: &Engine,
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    if engine.in_cluster() {
        return Err(CommandError::SwapInCluster);
    }
    let index = |text, error| parse_integer(text).and_then(|n| i32::try_from(n).ok()).ok_or(error);
    let one = index(args.at(1), CommandError::Other("ERR invalid first DB index"))?;
    let other = index(args.at(2), CommandError::Other("ERR invalid second DB index"))?;
    let there = |db| usize::try_from(db).ok().filter(|&db| db < engine.usable_databases());
    let (one, other) = there(one).zip(there(other)).ok_or(CommandError::DbIndex)?;
    let bytes = engine.occupied_in([one, other]).len() * BYTES_PER_SLOT;
    announce(cx, bytes, || bytes)?;
    engine.swap(cx, one, other);
    reply.ok();
    Ok(())
}

impl Engine {
    /// Lets `load` fill an empty engine whose keys [`Self::replace_with`] can take over. Commands go on meanwhile.
    pub fn load_aside<T, E>(&self, load: impl FnOnce(&Self) -> Result<T, E>) -> Result<(Self, T), E> {
        let hash_seed = self.shared().tuned.limits().hash_seed;
        let other = Self::new(EngineOptions { databases: self.databases(), in_cluster: false, hash_seed })
            .with_compression_of(self);
        other.shared().align_queues_with(self.shared());
        load(&other).map(|loaded| (other, loaded))
    }

    /// Replaces all keys with those of an engine from [`Self::load_aside`], in a time that does not depend on their number.
    /// The caller holds the global lock, and no snapshot is running. The new keys emit no effects.
    pub fn replace_with(&self, cx: &mut Context<'_>, other: &Self) {
        self.clear(cx);
        for db in other.used_databases() {
            for loaded in other.existing_in(db) {
                let place = loaded.place;
                let mut own = self.slot(place).force_lock();
                let mut loaded = loaded.force_lock();
                let contents = loaded.exchange(other.shared(), place, Contents::default());
                let former = own.exchange(self.shared(), place, contents);
                loaded.exchange(other.shared(), place, former);
                own.touch_live(self.shared(), cx.now);
            }
        }
        self.wheels.swap(&other.wheels);
        self.shared().compression.groups().for_each(|(_, group)| group.reset());
        self.change_stored_definitions(|all| *all = other.definitions());
        *self.skipped_indexes() = other.take_skipped_indexes();
        self.shared()
            .had_streams
            .fetch_or(other.shared().had_streams.load(Ordering::Relaxed), Ordering::Relaxed);
        self.serve_all_anew(cx);
    }

    /// Exchanges the keys of two databases. Nobody sees a part of it: all slots of both are locked for as long.
    fn swap(&self, cx: &mut Context<'_>, one: usize, other: usize) {
        if one == other {
            return;
        }
        let _no_count = self.swapping.write();
        let (one, other) = (one.min(other), one.max(other));
        let mut locks = self.lock_occupied([one, other]);
        cx.sink.join();
        for (Place { slot, .. }, data) in locks.slots_mut() {
            let places = [one, other].map(|db| Place { db, slot });
            self.expire_watched(cx, data, places);
            // A replica refuses to swap empty slots.
            if self.swap_slot(cx.now, data, places) {
                places[0].emit(cx, Effect::SwapSlot { with: other });
            }
        }
        cx.sink.part();
        self.shared().compression.note_swap(one, other);
        self.tell_observer(|observer| observer.all_changed());
        if self.is_followed() {
            cx.sink.done(true);
            self.end_unit(cx);
        }
        // Those who wait in one may find in it now what was in the other.
        for (place, slot) in locks.each() {
            for key in slot.attention_of(place.db).into_iter().flat_map(Attention::awaited) {
                cx.touched.note(place, key, true);
            }
        }
        work_off(cx, &mut LockedSlots::many(self, one, locks));
    }

    /// Exchanges the keys of two databases in one slot. Returns whether either had any.
    pub(crate) fn swap_slot(&self, now: Timestamp, data: &mut SlotData, places: [Place; 2]) -> bool {
        if places.iter().all(|place| data.keys_of(place.db).is_none_or(|keys| keys.len() == 0)) {
            return false;
        }
        let shared = self.shared();
        let [here, there] = places;
        // A watched key changes if it is there before or after.
        data.select(shared, here).touch_live(shared, now);
        let mut contents = data.exchange(shared, here, Contents::default());
        self.swap_progress(places);
        for place in [there, here] {
            data.select(shared, place).touch_live(shared, now);
            contents = data.exchange(shared, place, contents);
            data.touch_live(shared, now);
            self.wheels.push_all(now, shared, place, data);
            // Blocked clients are about to take from keys that no command has named.
            for key in data.attention().into_iter().flat_map(Attention::awaited) {
                self.preserve_key(place, data, key);
            }
        }
        true
    }

    /// The slots that may have keys in either database, in ascending order.
    fn occupied_in(&self, databases: [usize; 2]) -> Vec<Slot> {
        let mut slots = Vec::from_iter(databases.into_iter().flat_map(|db| self.occupied(db, 0)));
        slots.sort();
        slots.dedup();
        slots
    }

    /// Locks in both databases each slot that has keys in either, or that a waiting client would move elements to.
    fn lock_occupied(&self, databases: [usize; 2]) -> Locks<'_> {
        let mut slots = self.occupied_in(databases);
        loop {
            let places =
                Vec::from_iter(slots.iter().flat_map(|&slot| databases.map(|db| Place { db, slot })));
            let locks = Locks::acquire(&places, |slot| Some(self.cell(slot).force_lock()));
            let locks = locks.expect("it waits for every lock");
            // A writer may have begun another slot.
            let known = slots.len();
            slots.extend(self.occupied_in(databases));
            for attention in locks.each().filter_map(|(place, slot)| slot.attention_of(place.db)) {
                slots.extend(attention.destinations().map(|place| place.slot));
            }
            slots.sort();
            slots.dedup();
            if slots.len() == known {
                return locks;
            }
        }
    }

    /// Removes watched keys whose deadline has passed, so that none comes to where it is watched as an absent one.
    fn expire_watched(&self, cx: &mut Context<'_>, data: &mut SlotData, places: [Place; 2]) {
        let attention = places.iter().filter_map(|place| data.attention_of(place.db));
        let keys: Vec<Box<[u8]>> = attention.flat_map(Attention::watched).map(Box::from).collect();
        for key in keys {
            for place in places {
                data.select(self.shared(), place);
                self.preserve_expired(place, data, cx.now, &key);
                data.live(cx, self.shared().hashed(&key), place);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::slot::Slot;

    use crate::testing::Bench;

    #[test]
    fn keys_that_come_into_the_first_database_are_counted_and_flushed() {
        let mut bench = Bench::new();
        bench.db = 1;
        bench.check("SET a 1", "+OK");
        bench.db = 0;
        bench.check_all(&[("SWAPDB 0 1", "+OK"), ("DBSIZE", ":1"), ("FLUSHALL", "+OK"), ("EXISTS a", ":0")]);
    }

    #[test]
    fn a_watched_key_that_is_there_before_or_after_has_changed() {
        for (key, touched) in [("before", true), ("after", true), ("both", true), ("neither", false)] {
            let mut bench = Bench::new();
            bench.check("MSET before 1 both 1", "+OK");
            bench.db = 7;
            bench.check("MSET after 1 both 1", "+OK");
            bench.db = 0;
            let (engine, mut cx) = bench.parts();
            let mut watching = engine.watching();
            let slot = Slot::of_key(key.as_bytes());
            engine.watch(&mut cx, &mut watching, 0, slot, key.as_bytes()).expect("gates are open");
            bench.check("SWAPDB 7 0", "+OK");
            assert_eq!(watching.is_touched(), touched, "{key}");
        }
    }

    #[test]
    fn deadlines_of_fields_go_along() {
        let mut bench = Bench::new();
        bench.check_all(&[
            ("HSET h f v g w", ":2"),
            ("HPEXPIRE h 100 FIELDS 1 f", "[:1]"),
            ("SWAPDB 0 1", "+OK"),
        ]);
        bench.db = 1;
        bench.now += 100;
        bench.check_all(&[("HGETALL h", "[g w]"), ("DEL h", ":1")]);
    }

    #[test]
    fn a_key_that_has_expired_is_no_change_where_it_comes_to() {
        let mut bench = Bench::new();
        bench.check("SET stale 1 PX 10", "+OK");
        bench.now += 10;
        bench.db = 1;
        let (engine, mut cx) = bench.parts();
        let mut watching = engine.watching();
        let slot = Slot::of_key(b"stale");
        engine.watch(&mut cx, &mut watching, 1, slot, b"stale").expect("gates are open");
        bench.effects();
        bench.check_all(&[("SWAPDB 0 1", "+OK"), ("EXISTS stale", ":0")]);
        assert_eq!(bench.effects().len(), 1, "the key expires, and no empty slots are swapped");
        assert!(!watching.is_touched());
    }
}
