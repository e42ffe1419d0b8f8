//! Active expiry: keys whose deadline has passed are removed on time, used or not.
//!
//! Every key is also checked when it is used, so nobody ever sees an expired one; what happens here frees the memory
//! and tells the replicas. There is no sampling: whoever sets a deadline pushes a hint onto a time wheel ([`crate::store::wheels`]),
//! and [`crate::Engine::expire_due`], called every few tens of milliseconds, looks where due hints point. The node
//! has a wheel per 256 slots, behind a lock of its own that is held for a push or a handful of polls.
//!
//! Hints are never taken back, so keys that are deleted or given new deadlines leave stale ones. They are harmless, and
//! their number is bounded: as it grows and once a second, a wheel is compared with its slots, and if most of its hints are stale it is
//! rebuilt from the keys that are there, in slices.
//!
//! A hash of which fields have deadlines says itself when somebody is to come ([`Hash::call`]), and whoever has come asks
//! it again: it has one hint that counts, however many of its fields expire.
//!
//! On a copy nothing is removed: hints are pushed and compared, and lie there for the day when it becomes a primary.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;

use crate::base::work;
use crate::engine::Engine;
use crate::store::context::Context;
use crate::store::mark::{Cause, Conflict, OnBusy};
use crate::store::slot::{Gate, Place};
use crate::store::wheels::{Budget, Due};

/// How soon a hint for a slot that is not served now comes again, in milliseconds.
const RETRY_AFTER: u64 = 1000;

/// The same for a slot that a script has reserved, or a slow command holds.
const RETRY_RESERVED_AFTER: u64 = 40;

/// How many hints a step cascades, or how many fields it removes.
const MOVES_PER_STEP: usize = 2048;

/// How many hints a step follows during a snapshot, which saves other keys along with the expired ones.
const SNAPSHOT_HINTS: usize = 16;

/// About how many keys lie where a hint points.
const KEYS_PER_HINT: usize = 32;

/// What a step of expiry has done.
#[derive(Debug, Default, Clone, Copy)]
pub struct Expired {
    /// How many hints it has followed.
    pub hints: usize,
    /// Whether hints may still be due.
    pub is_behind: bool,
    /// Whether it has skipped a busy or reserved slot.
    pub has_skipped: bool,
}

impl Engine {
    /// Removes keys whose deadline has passed, in all databases. The work is bounded: at most about `budget` hints
    /// are followed. Answers how many were; if that reaches `budget`, more may be due. To be called every few tens of
    /// milliseconds, of a copy too, which removes nothing; [`Stats::expired_keys`](crate::Stats) counts the keys that were
    /// removed.
    pub fn expire_due(&self, cx: &mut Context<'_>, budget: usize) -> usize {
        self.forget_hints(cx);
        let mut handled = 0;
        loop {
            let step = self.expire_step(cx, budget - handled);
            handled += step.hints;
            if handled == budget || !step.is_behind {
                return handled;
            }
        }
    }

    /// Follows up to `hints` due hints, in a time that does not depend on the number of keys.
    pub fn expire_step(&self, cx: &mut Context<'_>, hints: usize) -> Expired {
        if self.shared().is_passive() {
            return Expired::default();
        }
        let _step = work::Step::with_budget("expiry", hints.saturating_mul(KEYS_PER_HINT));
        let hints = if self.running_snapshot().is_some() { hints.min(SNAPSHOT_HINTS) } else { hints };
        let mut budget = Budget { hints, moves: MOVES_PER_STEP };
        self.wheels.follow_due(cx, &mut budget, |cx, due| self.follow_hint(cx, due));
        Expired {
            hints: hints - budget.hints,
            is_behind: budget.is_spent(),
            has_skipped: cx.take_conflict().is_some(),
        }
    }

    /// Whether [`Self::expire_due`] may find work by that time, if nothing is written meanwhile.
    pub fn may_expire_by(&self, time: Timestamp) -> bool {
        !self.shared().is_passive() && self.wheels.may_be_due_by(time)
    }

    /// Forgets what it knows of deadlines that are none any more, where most are: in place of [`Self::expire_due`], for a
    /// server that removes nothing by itself.
    pub(crate) fn forget_hints(&self, cx: &mut Context<'_>) {
        while self.rebuild_step(cx.now) {}
    }

    /// Does a slice of that, and returns whether more may be left.
    pub fn rebuild_step(&self, now: Timestamp) -> bool {
        self.retry_cleanups();
        let _step = work::Step::begin("a wheel's rebuild");
        self.wheels.rebuild(now, self.shared(), &self.cells)
    }

    /// Removes what has expired where a hint points, or returns after how many milliseconds to try again.
    fn follow_hint(&self, cx: &mut Context<'_>, Due { slot, databases, leading, bits }: Due) -> Option<u64> {
        let Some(mut data) = self.cell(slot).lock(OnBusy::Defer, self.all_but(cx.holder)) else {
            cx.refuse(Conflict(Cause::Slot(Place { db: 0, slot })));
            return Some(RETRY_RESERVED_AFTER);
        };
        if data.gate() == Gate::Shut {
            return Some(RETRY_AFTER);
        }
        for db in databases {
            if data.keys_of(db).is_none_or(|keys| keys.timed() == 0) {
                continue;
            }
            let place = Place { db, slot };
            data.select(self.shared(), place);
            if self.is_followed() {
                data.near(leading, bits, |entry| self.preserve_expired(place, &data, cx.now, entry.key()));
            }
            for (hash, call) in data.expire_near(cx, self.shared(), place, leading, bits) {
                self.push_hint(cx, place, hash, call);
            }
        }
        None
    }

    /// Removes one key, or fields of it, if they have expired. Returns when to call again, if ever.
    pub fn expire_key(&self, cx: &mut Context<'_>, db: usize, key: &[u8]) -> Option<Timestamp> {
        let place = Place { db, slot: Slot::of_key(key) };
        self.existing_slot(place)?;
        let Some(mut slot) = self.slot(place).lock(OnBusy::Defer, self.all_but(cx.holder)) else {
            return Some(Timestamp(cx.now.0.saturating_add(RETRY_RESERVED_AFTER)));
        };
        self.preserve_expired(place, &slot, cx.now, key);
        let entry = slot.unused(cx, self.shared().hashed(key), place)?;
        let field = entry.object_mut().and_then(|object| object.expiring()?.next_deadline());
        entry.deadline().into_iter().chain(field).min()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::wheels::{COMPARE_EVERY, COMPARE_FROM};
    use crate::testing::Bench;

    fn hints(bench: &Bench) -> usize {
        bench.engine.wheels.len()
    }

    #[test]
    fn due_keys_are_removed_within_a_tick() {
        let mut bench = Bench::new();
        for (key, millis) in [("a", 1), ("b", 100), ("c", 60_000), ("d", 86_400_000), ("e", 31_536_000_000)] {
            bench.check(&format!("SET {key} 1 PX {millis}"), "+OK");
            bench.effects();
            let start = bench.now;
            bench.now = start + millis - 1;
            assert_eq!(bench.expire(100), 0, "{key} early");
            bench.now = start + millis + 15;
            assert_eq!(bench.expire(100), 1, "{key} late");
            assert_eq!(bench.effects(), [format!("delete {key}")]);
            bench.check("DBSIZE", ":0");
            bench.now += 1000;
        }
        assert_eq!(hints(&bench), 0);
        assert_eq!(bench.stats.expired_keys, 5);
    }

    #[test]
    fn a_key_that_lives_longer_than_a_hint_said_stays() {
        let mut bench = Bench::new();
        bench.check("SET a 1 PX 100", "+OK");
        bench.check("PEXPIRE a 5000", ":1");
        bench.check("SET b 1 PX 100", "+OK");
        bench.check("PERSIST b", ":1");
        bench.check("SET c 1 PX 100", "+OK");
        bench.check("SET c 2", "+OK");
        bench.now += 200;
        bench.expire(100);
        bench.check("EXISTS a b c", ":3");
        bench.check("RENAME a d", "+OK");
        bench.now += 5000;
        bench.expire(100);
        bench.check("EXISTS b c", ":2");
        bench.check("DBSIZE", ":2");
    }

    #[test]
    fn fields_are_removed_within_a_tick_and_the_hash_with_the_last() {
        let mut bench = Bench::new();
        bench.check("HSET h a 1 b 2 c 3 d 4", ":4");
        bench.check("HPEXPIRE h 100 FIELDS 1 a", "[:1]");
        bench.check("HPEXPIRE h 50 FIELDS 1 b", "[:1]");
        bench.check("HPEXPIRE h 300000 FIELDS 2 c d", "[:1 :1]");
        bench.effects();
        let start = bench.now;
        for (after, effects) in [
            (49, vec![]),
            (66, vec!["hdel h b"]),
            (99, vec![]),
            (116, vec!["hdel h a"]),
            (299_999, vec![]),
            (300_016, vec!["hdel h c", "hdel h d"]),
        ] {
            bench.now = start + after;
            bench.expire(100);
            assert_eq!(bench.effects(), effects, "{after}");
        }
        bench.check("DBSIZE", ":0");
        assert_eq!(bench.stats.expired_fields, 4);
        assert_eq!((hints(&bench), bench.stats.expired_keys), (0, 0));
    }

    #[test]
    fn a_hash_has_one_hint_that_counts() {
        let mut bench = Bench::new();
        bench.check("HSET h a 1 b 2", ":2");
        for n in 0..1_000 {
            bench.check(&format!("HPEXPIRE h {} FIELDS 1 a", 5_000 + n), "[:1]");
        }
        assert_eq!(hints(&bench), 1);
        bench.now += 5_016;
        bench.expire(100);
        assert_eq!(hints(&bench), 1);
        bench.check("HPTTL h FIELDS 2 a b", "[:983 :-1]");
        bench.check("COPY h copy", ":1");
        bench.check("RENAME h {h}moved", "+OK");
        bench.now += 1_000;
        bench.expire(100);
        let mut effects = bench.effects().split_off(1_002);
        effects[3..].sort();
        assert_eq!(
            effects,
            ["put copy hash", "delete h", "put {h}moved hash", "hdel copy a", "hdel {h}moved a"]
        );
        assert_eq!(hints(&bench), 0);
        // Hints that were forgotten are given anew by the hashes themselves.
        for n in 0..COMPARE_FROM {
            bench.check(&format!("HSET {{g}}{n} f v"), ":1");
            for _ in 0..4 {
                bench.check(&format!("HPEXPIRE {{g}}{n} 500 FIELDS 1 f"), "[:1]");
                bench.check(&format!("HPERSIST {{g}}{n} FIELDS 1 f"), "[:1]");
            }
        }
        bench.check("HPEXPIRE {g}7 60000 FIELDS 1 f", "[:1]");
        bench.now += COMPARE_EVERY;
        bench.expire(0);
        assert_eq!(hints(&bench), 1);
        bench.now += 60_000;
        bench.expire(10);
        bench.check("EXISTS {g}7", ":0");
    }

    /// One hash tag makes a slot and a wheel as crowded as those of a very large node.
    #[test]
    fn crowded_wheels_cascade_and_are_rebuilt_in_bounded_steps() {
        let keys = 2 * work::STEP_MAX;
        let mut bench = Bench::new();
        for round in 0..3 {
            for key in 0..keys {
                bench.check(&format!("SET {{g}}{key} 1 EX {}", 90_000 + round), "+OK");
            }
        }
        bench.now += COMPARE_EVERY;
        bench.expire(1);
        assert_eq!(hints(&bench), keys);
        bench.now += 100_000_000;
        while bench.expire(64) > 0 {}
        bench.check("DBSIZE", ":0");
    }

    #[test]
    fn the_wheel_of_flushed_keys_is_freed_with_the_garbage() {
        let mut bench = Bench::new();
        for key in 0..2 * work::STEP_MAX {
            bench.check(&format!("SET {{g}}{key} 1 EX 90000"), "+OK");
        }
        bench.check("FLUSHALL", "+OK");
        while bench.engine.reclaim(512) > 0 {}
        let lazyfree = bench.engine.lazyfree();
        bench.now += COMPARE_EVERY;
        bench.expire(1);
        assert_eq!(hints(&bench), 0);
        assert!(bench.engine.has_garbage());
        assert_eq!(bench.engine.reclaim(512), 512);
        while bench.engine.reclaim(512) > 0 {}
        assert!(!bench.engine.has_garbage());
        assert_eq!(bench.engine.lazyfree(), lazyfree);
    }

    #[test]
    fn many_fields_expire_in_bounded_steps() {
        let mut bench = Bench::new();
        for field in 0..2 * work::STEP_MAX {
            bench.check(&format!("HSETEX h PX 100 FIELDS 1 {field} v"), ":1");
        }
        bench.now += 116;
        while bench.expire(64) > 0 {}
        bench.check("DBSIZE", ":0");
    }

    #[test]
    fn keys_expire_on_time_while_their_wheel_is_rebuilt() {
        let mut bench = Bench::new();
        let mut rng = crate::Rng::new(1);
        let mut times = std::collections::BTreeMap::new();
        let mut steps = 0;
        for _ in 0..400 {
            for _ in 0..100 {
                let key = rng.below(3000);
                let millis = 1 + rng.below(30_000) as u64;
                bench.check(&format!("SET {{g}}{key} 1 PX {millis}"), "+OK");
                times.insert(key, bench.now + millis);
            }
            bench.now += 64;
            let now = Timestamp(bench.now);
            steps += usize::from(bench.engine.rebuild_step(now));
            let mut cx = Context::new(now, &crate::NoEffects, &mut bench.stats, &mut rng);
            while bench.engine.expire_step(&mut cx, 64).is_behind {}
            let allowed = times.values().filter(|&&time| time + 16 > now.0).count();
            assert!(bench.engine.count_keys_in_slot(0, Slot::of_key(b"{g}")) <= allowed);
        }
        assert!(steps > 30, "{steps} steps of rebuilds");
    }

    #[test]
    fn databases_share_the_wheels_and_their_bound() {
        let mut bench = Bench::new();
        for round in 0..20 {
            for db in 0..16 {
                bench.db = db;
                (0..20).for_each(|n| bench.check(&format!("SET {{g}}{n} 1 EX {}", 100 + db + round), "+OK"));
            }
            bench.expire(1);
            assert!(hints(&bench) < 4 * 16 * 20, "{}", hints(&bench));
        }
        bench.check("SWAPDB 0 15", "+OK");
        bench.now += 119_000;
        for expired in 1..=16 {
            bench.now += 16;
            bench.expire(usize::MAX);
            assert_eq!(bench.stats.expired_keys, 20 * expired);
            bench.now += 984;
        }
    }

    #[test]
    fn keys_expire_in_databases_that_a_hint_does_not_tell_apart() {
        let mut bench = Bench::new();
        bench.engine = Engine::new(crate::EngineOptions { databases: 5000, in_cluster: false, hash_seed: 1 });
        for (db, millis) in [(7, 100), (1031, 200), (4103, 300), (4999, 400)] {
            bench.db = db;
            bench.check(&format!("SET a 1 PX {millis}"), "+OK");
        }
        bench.now += 16;
        for expired in 1..=4 {
            bench.now += 100;
            assert_eq!((bench.expire(100), bench.stats.expired_keys), (1, expired));
        }
    }

    #[test]
    fn work_per_call_is_bounded() {
        let mut bench = Bench::new();
        (0..500).for_each(|n| bench.check(&format!("SET key:{n} 1 PX 10"), "+OK"));
        bench.now += 100;
        assert_eq!(bench.expire(100), 100);
        bench.check("DBSIZE", ":400");
        assert_eq!(bench.expire(1000), 400);
        bench.check("DBSIZE", ":0");
    }

    #[test]
    fn a_slot_that_is_shut_keeps_its_keys_until_it_opens() {
        let mut bench = Bench::new();
        let slot = Slot::of_key(b"a");
        bench.check("SET a 1 PX 10", "+OK");
        bench.engine.set_gate(slot, Gate::Shut);
        bench.now += 100;
        bench.expire(10);
        assert_eq!(bench.engine.count_keys_in_slot(0, slot), 1);
        bench.engine.set_gate(slot, Gate::Open);
        bench.now += RETRY_AFTER + 16;
        bench.expire(10);
        assert_eq!(bench.engine.count_keys_in_slot(0, slot), 0);
    }

    #[test]
    fn a_copy_hides_what_is_past_its_deadline_until_it_is_a_primary() {
        let mut bench = Bench::new();
        bench.check_all(&[("SET a 1 PX 100", "+OK"), ("SET b 1", "+OK"), ("HSET h e 0 f 1 g 2", ":3")]);
        bench.check_all(&[("HPEXPIRE h 50 FIELDS 1 e", "[:1]"), ("HPEXPIRE h 100 FIELDS 1 f", "[:1]")]);
        bench.check_all(&[("HSET i f 1", ":1"), ("HPEXPIRE i 100 FIELDS 1 f", "[:1]")]);
        bench.effects();
        bench.engine.set_passive(true);
        assert!(bench.engine.is_passive());
        let before = bench.engine.digest_slot(Slot::of_key(b"h"), || ());
        bench.now += 50;
        bench.check_all(&[("HMGET h e f", "[nil 1]"), ("GET a", "1"), ("EXISTS i", ":1")]);
        bench.now += 50;
        bench.check_all(&[
            ("GET a", "nil"),
            ("EXISTS a i h b", ":2"),
            ("TYPE i", "+none"),
            ("HMGET h e f g", "[nil nil 2]"),
            ("HLEN h", ":1"),
            ("HGETALL h", "[g 2]"),
            ("HSCAN h 0", "[0 [g 2]]"),
            ("HTTL h FIELDS 2 e g", "[:-2 :-1]"),
            ("HLEN i", ":0"),
            ("SCAN 0 MATCH [ai]", "[0 []]"),
            ("KEYS [ai]", "[]"),
            ("DBSIZE", ":4"),
        ]);
        assert_eq!((bench.expire(100), bench.effects().len()), (0, 0));
        assert_eq!((bench.stats.expired_keys, bench.stats.expired_fields), (0, 0));
        // It is all there, for other copies and for those who compare.
        assert_eq!(bench.engine.digest_slot(Slot::of_key(b"h"), || ()), before);
        bench.engine.set_passive(false);
        bench.now += 16;
        bench.expire(100);
        let mut effects = bench.effects();
        effects.sort();
        assert_eq!(effects, ["delete a", "hdel h e", "hdel h f", "hdel i f"]);
        bench.check_all(&[("DBSIZE", ":2"), ("HGETALL h", "[g 2]")]);
    }

    #[test]
    fn stale_hints_do_not_pile_up_on_a_copy_either() {
        let mut bench = Bench::new();
        bench.check("SET {g}stays 1 EX 5000", "+OK");
        for n in 0..2 * COMPARE_FROM {
            bench.check(&format!("SET {{g}}{n} 1 EX 1000"), "+OK");
            bench.check(&format!("DEL {{g}}{n}"), ":1");
        }
        bench.engine.set_passive(true);
        bench.now += COMPARE_EVERY;
        assert_eq!((bench.expire(10), hints(&bench)), (0, 1));
    }

    #[test]
    fn stale_hints_do_not_pile_up() {
        let mut bench = Bench::new();
        bench.check("SET {g}stays 1 EX 5000", "+OK");
        for _ in 0..50 {
            for n in 0..1000 {
                bench.check(&format!("SET {{g}}{n} 1 EX 1000"), "+OK");
                bench.check(&format!("DEL {{g}}{n}"), ":1");
            }
            bench.now += COMPARE_EVERY;
            bench.expire(1000);
        }
        assert!(hints(&bench) <= COMPARE_FROM + 1000, "{}", hints(&bench));
        bench.now += 5_000_000;
        bench.expire(100_000);
        bench.check("DBSIZE", ":0");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// After a poll at some time, exactly the keys with later deadlines are left.
        #[test]
        fn what_is_left_is_what_is_not_due(
            keys in proptest::collection::vec((0..400u32, 1..4_000u64), 1..600),
            pause in 1..4_000u64,
        ) {
            let mut bench = Bench::new();
            let mut deadlines = std::collections::BTreeMap::new();
            for (key, millis) in keys {
                // Many keys of one slot, so that places are shared.
                bench.check(&format!("SET {{g}}{key} 1 PX {millis}"), "+OK");
                deadlines.insert(key, bench.now + millis);
                bench.now += 1;
                deadlines.retain(|_, &mut deadline| deadline > bench.now);
            }
            bench.now += pause;
            bench.now += 16;
            bench.expire(usize::MAX);
            let late = deadlines.values().filter(|&&deadline| deadline + 16 > bench.now).count();
            let alive = deadlines.values().filter(|&&deadline| deadline > bench.now).count();
            let left = bench.engine.count_keys_in_slot(0, Slot::of_key(b"{g}"));
            prop_assert!((alive..=late).contains(&left), "{} {} {}", alive, left, late);
        }
    }
}
