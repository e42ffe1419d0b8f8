//! SWAPDB: two databases exchange their keys, for all clients at once.
//!
//! Clients keep the number of their database, and find the other's keys under it. What is exchanged is the content of
//! every slot, so that no command needs to ask which database a number means today. It takes the locks of the slots with
//! keys in either, in their order, for up to a millisecond; gates stay where they are.
//!
//! The hints of keys with deadlines go along. One that an expiring thread has taken from its wheel and not yet followed
//! would look into the wrong database: so the two exclude each other.

use std::sync::atomic::Ordering;

use nuthatch_proto::resp::{Args, ReplyWriter};
use smallvec::SmallVec;

use crate::base::error::CommandError;
use crate::command::allocation::announce;
use crate::command::{Handled, parse_integer};
use crate::engine::locked::{Guard, LockedSlots};
use crate::engine::{Engine, EngineOptions};
use crate::execute::work_off;
use crate::store::attention::Attention;
use crate::store::context::Context;
use crate::store::effect::Effect;
use crate::store::slot::{Place, SlotCell, SlotData};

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
    // Each slot with keys is allocated in both databases, and locked.
    let slots = engine.occupied_in([one, other]).len();
    let bytes = slots * (size_of::<SlotCell>() + 2 * size_of::<(Place, Guard<'_>)>());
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
        for (db, loaded) in other.databases.used_from(0) {
            for slot in other.occupied(db, 0) {
                let place = Place { db, slot };
                let mut own = self.slot(place).force_lock();
                own.swap(
                    (self.shared(), place),
                    &mut other.slot(place).force_lock(),
                    (other.shared(), place),
                );
                own.touch_live(self.shared(), cx.now);
            }
            self.wheels(db).into_iter().for_each(|wheels| wheels.swap(&loaded.wheels));
            self.shared().compression.reset(db);
        }
        self.change_stored_definitions(|all| *all = other.definitions());
        *self.skipped_indexes() = other.take_skipped_indexes();
        self.shared()
            .had_streams
            .fetch_or(other.shared().had_streams.load(Ordering::Relaxed), Ordering::Relaxed);
        self.serve_all_anew(cx);
    }

    /// Exchanges the keys of two databases. Nobody sees a part of it: all slots of both are locked for as long.
    fn swap(&self, cx: &mut Context<'_>, one: usize, other: usize) {
        if one == other || (self.databases.existing(one).or(self.databases.existing(other))).is_none() {
            return;
        }
        // Hints of keys that expire are not to be on their way from a wheel to a slot meanwhile.
        let _no_expiry = self.swapping.write();
        let (one, other) = (one.min(other), one.max(other));
        let mut slots = self.lock_occupied([one, other]);
        let count = slots.len() / 2;
        let (left, right) = slots.split_at_mut(count);
        cx.sink.join();
        for ((place, left), (there, right)) in left.iter_mut().zip(right) {
            if left.len() + right.len() > 0 {
                self.expire_watched(cx, (*place, left), (*there, right));
            }
            // That may have emptied both, and a replica refuses to swap empty slots.
            if left.len() + right.len() > 0 {
                // A watched key changes if it is there before or after.
                left.touch_live(self.shared(), cx.now);
                right.touch_live(self.shared(), cx.now);
                self.swap_slots((*place, left), (*there, right));
                left.touch_live(self.shared(), cx.now);
                right.touch_live(self.shared(), cx.now);
                place.emit(cx, Effect::SwapSlot { with: other });
            }
        }
        cx.sink.part();
        [one, other].into_iter().for_each(|db| self.shared().compression.reset(db));
        self.tell_observer(|observer| observer.all_changed());
        self.databases.get_or_create(one).wheels.swap(&self.databases.get_or_create(other).wheels);
        if self.is_followed() {
            cx.sink.done(true);
            self.end_unit(cx);
        }
        // Those who wait in one may find in it now what was in the other.
        for (place, slot) in &slots {
            for key in slot.attention().into_iter().flat_map(Attention::awaited) {
                cx.touched.note(*place, key, true);
            }
        }
        work_off(cx, &mut LockedSlots::many(self, one, slots));
    }

    /// Locks in both databases each slot that has keys in either, or that a waiting client would move elements to.
    fn lock_occupied(&self, databases: [usize; 2]) -> SmallVec<[(Place, Guard<'_>); 4]> {
        let mut slots = self.occupied_in(databases);
        loop {
            let places = databases.iter().flat_map(|&db| slots.iter().map(move |&slot| Place { db, slot }));
            let mut locked = SmallVec::<[_; 4]>::with_capacity(2 * slots.len());
            locked.extend(places.map(|place| (place, self.slot(place).force_lock())));
            // A writer may have begun another slot, and locking has allocated whole groups of them.
            let known = slots.len();
            slots.extend(self.occupied_in(databases));
            for attention in locked.iter().filter_map(|(_, slot)| slot.attention()) {
                slots.extend(attention.destinations().map(|place| place.slot));
            }
            slots.sort_unstable();
            slots.dedup();
            if slots.len() == known {
                return locked;
            }
        }
    }

    /// Removes watched keys whose deadline has passed, so that none comes to where it is watched as an absent one.
    fn expire_watched(
        &self,
        cx: &mut Context<'_>,
        (here, left): (Place, &mut SlotData),
        (there, right): (Place, &mut SlotData),
    ) {
        let attention = [left.attention(), right.attention()].into_iter().flatten();
        let keys: Vec<Box<[u8]>> = attention.flat_map(Attention::watched).map(Box::from).collect();
        for key in keys {
            self.preserve_expired(here, left, cx.now, &key);
            self.preserve_expired(there, right, cx.now, &key);
            let key = self.shared().hashed(&key);
            left.live(cx, key, here);
            right.live(cx, key, there);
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
