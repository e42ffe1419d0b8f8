//! Eviction: which key goes when memory is short.
//!
//! There is no list of keys in the order of their use: each key bears a [`Stamp`] of when or how often it was used, and
//! whoever needs room looks at some keys, drawn so that each has the same chance ([`chart`]), and removes the one that is
//! worth least ([`sample`]).
//!
//! A key whose time has come goes first, and as one that expired. The others are told of as deleted: to copies, which
//! never evict anything themselves, and to who follows or watches. Whether there is need, and who pays for it, is the
//! caller's to decide.
//!
//! Each [`policy`] has a file of its own.
//!
//! Source: Redis documentation, "Key eviction", for the policies of that name; for S3-FIFO see
//! [`standing`](crate::store::standing).

mod chart;
mod in_use;
mod miniature;
mod policy;
mod sample;

pub use chart::Chart;
pub use in_use::KeysInUse;
pub(super) use miniature::{Miniature, Rules};
use policy::Verdict;

use crate::base::notice::Classes;
use crate::engine::Engine;
use crate::engine::locked::LockedSlots;
use crate::execute::settle;
use crate::store::account::Event;
use crate::store::context::Context;
use crate::store::mark::OnBusy;
use crate::store::slot::Place;

/// How many keys that were used go on before one goes that was used too.
const CHANCES_MAX: usize = 32;

/// Which keys may be evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Among {
    /// All.
    All,
    /// Those that have a deadline.
    Expiring,
}

/// Which of them goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum First {
    /// The one that was not used for the longest time.
    LeastRecent,
    /// The one that was used least often.
    LeastFrequent,
    /// The one that S3-FIFO would evict: a newcomer that nobody came back for, or else the one that has gone longest through the
    /// main queue.
    Unpromising,
    /// The one with the lowest hit density, as the adaptive policy has learned it.
    LeastDense,
    /// The one that expires soonest.
    Soonest,
    /// Any.
    Any,
}

/// How keys are chosen: `maxmemory-policy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Eviction {
    /// Which may go.
    pub among: Among,
    /// Which goes first.
    pub first: First,
    /// How many are looked at, at least, to remove one; not 0.
    pub samples: usize,
}

/// What became of an attempt to make room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evicted {
    /// A key went.
    Key,
    /// Keys that may go are in slots that are not served now, and may be again in a moment.
    Later,
    /// There is none that may go.
    Nothing,
}

impl Engine {
    /// Removes a key, if it is still there and served here.
    fn evict_key(&self, cx: &mut Context<'_>, chart: &Chart, place: Place, key: &[u8]) {
        let Some(guard) = chart.lock(self, place) else { return };
        let may_wait = chart.in_use.is_none();
        let mut slots = if may_wait && (guard.is_attended() || !guard.mark.is_free() || self.is_followed()) {
            drop(guard);
            let locked =
                self.lock_with_destinations(place.db, &[place], OnBusy::Defer, self.all_but(cx.holder));
            let Ok(slots) = locked.map_err(|conflict| cx.refuse(conflict)) else { return };
            slots
        } else {
            LockedSlots::one(self, place.db, place.slot, guard)
        };
        if slots.is_shut(place) {
            return;
        }
        if let Some(slot) = slots.slot(place) {
            self.preserve_evicted(place, slot, key);
        }
        cx.touched.set_noting(slots.is_attended());
        if slots.evict(cx, key) {
            cx.stats.evicted_keys += 1;
            slots
                .slot(place)
                .into_iter()
                .for_each(|slot| slot.meter(self.shared(), place).count(Event::Eviction));
            slots.notify(cx, Classes::EVICTED, "evicted", key);
        }
        self.end_unit(cx);
        settle(cx, &mut slots);
        drop(slots);
        // The caller measures memory next, and would evict too much if the key's rows were left.
        if may_wait {
            self.refresh_own_marks();
        }
    }

    /// Removes one key to make room. To be called between commands, or after [`Chart::spare`]. `chart` is the caller's, and always the same. A key's
    /// memory may come back only by [`Engine::reclaim`], if it is much.
    /// [`Stats::evicted_keys`](crate::Stats) counts what was evicted.
    pub fn evict(&self, cx: &mut Context<'_>, eviction: Eviction, chart: &mut Chart) -> Evicted {
        if self.shared().is_passive() {
            return Evicted::Nothing;
        }
        let mut chances = CHANCES_MAX;
        loop {
            let Some((candidate, key)) = self.stalest(cx, eviction, chart) else {
                self.shared().compression.note_eviction(chart.db, false);
                return if chart.is_waiting() { Evicted::Later } else { Evicted::Nothing };
            };
            let queues = self.shared().queues(candidate.place.db);
            let verdict = eviction
                .first
                .confirm(queues, &candidate, chances > 0, cx.rng, || chart.advance_clock(queues));
            if let Verdict::Keep(stamp) = verdict {
                if let Some(mut slot) = chart.lock(self, candidate.place) {
                    slot.set_stamp(self.shared(), &key, stamp);
                }
                chances -= 1;
                continue;
            }
            self.evict_key(cx, chart, candidate.place, &key);
            self.shared().compression.note_eviction(Some(candidate.place.db), true);
            return Evicted::Key;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use nuthatch_proto::slot::Slot;

    use super::*;
    use crate::store::slot::Gate;
    use crate::store::tuning::Uses;
    use crate::testing::Bench;

    /// Evicts up to so many keys; which are left.
    fn evict(bench: &mut Bench, among: Among, first: First, count: usize) -> BTreeSet<String> {
        let mut chart = Chart::default();
        for _ in 0..count {
            let (engine, mut cx) = bench.parts();
            let eviction = Eviction { among, first, samples: 400 };
            if engine.evict(&mut cx, eviction, &mut chart) == Evicted::Nothing {
                break;
            }
        }
        let keys = bench.run("KEYS *");
        keys.trim_matches(['[', ']']).split_whitespace().map(str::to_owned).collect()
    }

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|&name| name.to_owned()).collect()
    }

    #[test]
    fn the_key_that_was_unused_longest_goes_first() {
        let mut bench = Bench::new();
        for key in ["a", "b", "c", "d"] {
            bench.check(&format!("SET {key} 1"), "+OK");
            bench.now += 2_000;
        }
        bench.check("GET a", "1");
        bench.effects();
        bench.classes = Classes::all();
        assert_eq!(evict(&mut bench, Among::All, First::LeastRecent, 2), names(&["a", "d"]));
        assert_eq!(bench.effects(), ["delete b", "delete c"]);
        assert_eq!(bench.notices(), ["evicted b@0", "evicted c@0"]);
        assert_eq!(bench.stats.evicted_keys, 2);
    }

    #[test]
    fn eviction_within_a_request_spares_keys_that_are_used_watched_locked_or_reserved() {
        use nuthatch_proto::resp::args::OwnedArgs;

        let mut bench = Bench::new();
        bench.check("MSET used 1 {used}beside 1 locked 1 reserved 1 own 1 free 1 {used}watched 1", "+OK");
        let (engine, mut cx) = bench.parts();
        let mut watching = engine.watching();
        engine.watch(&mut cx, &mut watching, 0, Slot::of_key(b"used"), b"{used}watched").unwrap();
        let mut reservations = ["own", "reserved"].map(|key| {
            let mut reservation = engine.reservation();
            engine.reserve_keys(&mut reservation, 0, OwnedArgs::from_iter([key]).as_args()).unwrap().unwrap();
            reservation
        });
        let mut in_use = KeysInUse::default();
        in_use.set_holder(reservations[0].held());
        in_use.add(engine, b"used");
        let mut chart = Chart::default();
        chart.spare(Some(in_use.into()));

        let locked = engine.slot(Place { db: 0, slot: Slot::of_key(b"locked") }).force_lock();
        let eviction = Eviction { among: Among::All, first: First::Any, samples: 100 };
        while engine.evict(&mut cx, eviction, &mut chart) == Evicted::Key {}
        drop(locked);
        for reservation in &mut reservations {
            engine.end_reservation(&mut cx, reservation);
        }
        drop(cx);
        bench.check("MGET used {used}beside locked reserved own free {used}watched", "[1 nil 1 1 nil nil 1]");
        assert!(!watching.is_touched());
    }

    #[test]
    fn only_keys_with_a_deadline_go_where_that_is_asked() {
        let mut bench = Bench::new();
        for (key, seconds) in [("a", 300), ("b", 100), ("c", 200)] {
            bench.check(&format!("SET {key} 1 EX {seconds}"), "+OK");
            bench.check(&format!("SET {key}:stays 1"), "+OK");
        }
        assert_eq!(
            evict(&mut bench, Among::Expiring, First::Soonest, 1),
            names(&["a", "c", "a:stays", "b:stays", "c:stays"])
        );
        let stay = names(&["a:stays", "b:stays", "c:stays"]);
        assert_eq!(evict(&mut bench, Among::Expiring, First::Any, 9), stay);
        assert_eq!(bench.stats.evicted_keys, 3);
        assert_eq!(evict(&mut bench, Among::Expiring, First::LeastRecent, 1), stay);
        assert!(evict(&mut bench, Among::All, First::Any, 9).is_empty());
    }

    #[test]
    fn the_key_that_was_used_least_goes_first_where_uses_are_counted() {
        let mut bench = Bench::new();
        let uses = Uses::Count(crate::Counting { log_factor: 0, decay_minutes: 1 });
        bench.engine.track_uses(0, uses);
        for (key, uses) in [("a", 9), ("b", 3), ("c", 6)] {
            bench.check(&format!("SET {key} 1"), "+OK");
            (0..uses).for_each(|_| bench.check(&format!("GET {key}"), "1"));
        }
        assert_eq!(evict(&mut bench, Among::All, First::LeastFrequent, 1), names(&["a", "c"]));
        assert_eq!(evict(&mut bench, Among::All, First::LeastFrequent, 1), names(&["a"]));
    }

    #[test]
    fn keys_that_are_used_outlive_any_number_that_come_once() {
        let mut bench = Bench::new();
        bench.engine.track_uses(0, Uses::Queue);
        let eviction = Eviction { among: Among::All, first: First::Unpromising, samples: 5 };
        let mut chart = Chart::default();
        for n in 0..5_000 {
            // A hundred keys are asked for now and then, among thousands that are not.
            for key in [format!("used:{}", n % 100), format!("once:{n}")] {
                if bench.run(&format!("GET {key}")) == "nil" {
                    bench.check(&format!("SET {key} 1"), "+OK");
                    if n >= 400 {
                        let (engine, mut cx) = bench.parts();
                        assert_eq!(engine.evict(&mut cx, eviction, &mut chart), Evicted::Key);
                    }
                }
            }
        }
        bench.check("DBSIZE", ":500");
        let used = (0..100).filter(|n| bench.run(&format!("EXISTS used:{n}")) == ":1").count();
        assert!(used >= 95, "{used} of 100 are left");
    }

    #[test]
    fn the_adaptive_policy_follows_a_workload_from_a_loop_to_recency() {
        let mut bench = Bench::new();
        bench.engine.track_uses(0, Uses::Density);
        let eviction = Eviction { among: Among::All, first: First::LeastDense, samples: 5 };
        let (mut chart, mut stored) = (Chart::default(), 0);
        let mut is_hit = |key: &usize| {
            let is_new = bench.run(&format!("SETNX {{t}}{key} 1")) == ":1";
            stored += usize::from(is_new);
            if is_new && stored > 200 {
                let (engine, mut cx) = bench.parts();
                assert_eq!(engine.evict(&mut cx, eviction, &mut chart), Evicted::Key);
            }
            !is_new
        };
        // LRU has no hit in a loop that exceeds the cache. The best policy hits two times in three.
        let hits = (0..9000).map(|n| n % 300).filter(&mut is_hit).count();
        assert!(hits > 4500, "{hits} hits in the loop");
        // Each key is used once more, soon. The frequent keys of the loop must make way.
        let hits = (1000..6000).flat_map(|n| [n, n - 50]).filter(&mut is_hit).count();
        assert!(hits > 4000, "{hits} hits of 4950");
    }

    fn evict_with(bench: &mut Bench, chart: &mut Chart, among: Among, first: First) -> Evicted {
        let (engine, mut cx) = bench.parts();
        engine.evict(&mut cx, Eviction { among, first, samples: 5 }, chart)
    }

    #[test]
    fn a_candidate_that_lost_its_expiry_time_after_the_sample_stays() {
        let mut bench = Bench::new();
        let mut chart = Chart::default();
        (0..5_000).for_each(|n| bench.check(&format!("SET {n} 1 EX 100"), "+OK"));
        for _ in 0..2 {
            assert_eq!(evict_with(&mut bench, &mut chart, Among::Expiring, First::Soonest), Evicted::Key);
        }
        assert!(!chart.candidates.is_empty());
        (0..5_000).for_each(|n| _ = bench.run(&format!("PERSIST {n}")));
        assert_eq!(evict_with(&mut bench, &mut chart, Among::Expiring, First::Soonest), Evicted::Nothing);
    }

    #[test]
    fn the_adaptive_policy_evicts_large_values_first_unless_they_are_in_use() {
        let mut bench = Bench::new();
        bench.engine.track_uses(0, Uses::Density);
        let mut chart = Chart::default();
        bench.run("SETRANGE busy 1000000 x");
        let large = "x".repeat(4000);
        for n in 0..5_000 {
            bench.run(&format!("MSET small:{n} 1 large:{n} {large}"));
            bench.check("STRLEN busy", ":1000001");
            for _ in (0..2).filter(|_| n >= 1_000) {
                evict_with(&mut bench, &mut chart, Among::All, First::LeastDense);
            }
        }
        let large = bench.run("KEYS large:*").matches("large").count();
        assert!(large < 500, "{large} of 2000 keys are large");
    }

    #[test]
    fn the_adaptive_policy_keeps_large_collections_in_use_from_its_first_eviction() {
        let mut bench = Bench::new();
        bench.engine.track_uses(0, Uses::Density);
        let mut chart = Chart::default();
        let members: String = (0..300).map(|n| format!(" {n} player{n}")).collect();
        for board in 0..30 {
            bench.run(&format!("ZADD board{board}{members}"));
        }
        // The clock ticks every 31 evictions, so a set is up to seven ticks old when it is read.
        for n in 0..8000 {
            bench.run(&format!("SET {n} 1"));
            if n % 7 == 0 {
                bench.check(&format!("ZCARD board{}", n / 7 % 30), ":300");
            }
            if n >= 2000 {
                evict_with(&mut bench, &mut chart, Among::All, First::LeastDense);
            }
        }
    }

    #[test]
    fn uses_count_from_the_moment_of_a_change_of_policy() {
        let mut bench = Bench::new();
        bench.run("SET a 1");
        bench.engine.track_uses(0, Uses::Density);
        bench.check("OBJECT FREQ a", ":1");
        bench.run("GET a");
        bench.check("OBJECT FREQ a", ":2");
    }

    #[test]
    fn keys_in_use_outlive_the_others_after_every_change_of_policy() {
        let lfu = Uses::Count(crate::Counting { log_factor: 10, decay_minutes: 1 });
        let policies = [
            (Uses::Time, First::LeastRecent),
            (lfu, First::LeastFrequent),
            (Uses::Queue, First::Unpromising),
            (Uses::Density, First::LeastDense),
        ];
        let mut failures = Vec::new();
        for (old, _) in policies {
            for (new, first) in policies {
                let mut bench = Bench::new();
                let mut chart = Chart::default();
                bench.engine.track_uses(0, old);
                for n in 0..2000 {
                    bench.run(&format!("SET {}:{n} 1", if n < 100 { "hot" } else { "old" }));
                }
                bench.now += 20_000;
                for n in 0..300 {
                    bench.run(&format!("GET hot:{}", n % 100));
                }
                bench.engine.track_uses(0, new);
                let mut replace = |bench: &mut Bench, keys: std::ops::Range<usize>| {
                    for n in keys {
                        bench.now += 100;
                        bench.run(&format!("SET new:{n} 1"));
                        // Without any hits, the adaptive policy would have no reason to prefer new keys.
                        for stride in [37, 101, 211] {
                            bench.run(&format!("GET new:{}", n.saturating_sub(n * stride % 3000)));
                        }
                        evict_with(bench, &mut chart, Among::All, first);
                    }
                };
                let count = |bench: &mut Bench, name: &str| bench.run("KEYS *").matches(name).count();
                replace(&mut bench, 0..600);
                let hot = count(&mut bench, "hot");
                replace(&mut bench, 600..8000);
                let cold = count(&mut bench, "old");
                if hot < 98 || cold > 1900 / 3 {
                    failures.push(format!(
                        "{old:?} to {new:?}: {hot} keys in use and {cold} unused ones are left"
                    ));
                }
            }
        }
        assert_eq!(failures, [""; 0]);
    }

    #[test]
    fn a_key_whose_time_has_come_goes_as_one_that_expired() {
        let mut bench = Bench::new();
        bench.check("SET a 1", "+OK");
        bench.now += 5_000;
        bench.check("SET b 1 PX 10", "+OK");
        bench.now += 10;
        assert_eq!(evict(&mut bench, Among::All, First::LeastRecent, 1), names(&["a"]));
        assert_eq!((bench.stats.expired_keys, bench.stats.evicted_keys), (1, 0));
    }

    #[test]
    fn keys_of_every_database_and_slot_are_drawn_alike() {
        let mut bench = Bench::new();
        // Nearly all keys are in one slot.
        for n in 0..3_000 {
            bench.db = n % 2;
            bench.check(&format!("SET {{x}}{n} 1"), "+OK");
        }
        for n in 0..300 {
            bench.check(&format!("SET {n} 1"), "+OK");
        }
        let left = evict(&mut bench, Among::All, First::Any, 1_650);
        let spread = left.iter().filter(|key| !key.starts_with("{x}")).count();
        assert!((60..240).contains(&spread), "{spread} of 300 are left");
    }

    #[test]
    fn a_key_that_comes_after_there_was_none_can_go_at_once() {
        let mut bench = Bench::new();
        let mut chart = Chart::default();
        for among in [Among::All, Among::Expiring] {
            let eviction = Eviction { among, first: First::Any, samples: 5 };
            for _ in 0..3 {
                let (engine, mut cx) = bench.parts();
                assert_eq!(engine.evict(&mut cx, eviction, &mut chart), Evicted::Nothing);
            }
            bench.check("SET a 1 EX 100", "+OK");
            let (engine, mut cx) = bench.parts();
            assert_eq!(engine.evict(&mut cx, eviction, &mut chart), Evicted::Key);
            bench.check("DBSIZE", ":0");
        }
    }

    #[test]
    fn a_copy_and_a_slot_that_is_not_served_evict_nothing() {
        let mut bench = Bench::new();
        bench.check("SET a 1", "+OK");
        bench.engine.set_passive(true);
        assert_eq!(evict(&mut bench, Among::All, First::Any, 1), names(&["a"]));
        bench.engine.set_passive(false);
        let slot = Slot::of_key(b"a");
        bench.engine.set_gate(slot, Gate::Shut);
        let (engine, mut cx) = bench.parts();
        // It may be served again in a moment: nobody is to be told that there is no memory.
        let eviction = Eviction { among: Among::All, first: First::Any, samples: 5 };
        assert_eq!(engine.evict(&mut cx, eviction, &mut Chart::default()), Evicted::Later);
        bench.engine.set_gate(slot, Gate::Open);
        bench.check("EXISTS a", ":1");
    }

    #[test]
    fn who_watches_a_key_hears_that_it_is_gone() {
        let mut bench = Bench::new();
        bench.check("SET a 1", "+OK");
        let (engine, mut cx) = bench.parts();
        let mut watching = engine.watching();
        engine.watch(&mut cx, &mut watching, 0, Slot::of_key(b"a"), b"a").expect("the slot is served");
        assert!(!watching.is_touched());
        evict(&mut bench, Among::All, First::Any, 1);
        assert!(watching.is_touched());
    }

    #[test]
    fn a_hash_tag_neither_exposes_nor_protects_its_keys() {
        for (cold, hot) in [("cold", "{hot}"), ("{cold}", "hot"), ("{cold}", "{hot}")] {
            let mut bench = Bench::new();
            for prefix in [cold, hot] {
                (0..1_000).for_each(|n| bench.check(&format!("SET {prefix}{n} 1"), "+OK"));
                bench.now += 60_000;
            }
            let eviction = Eviction { among: Among::All, first: First::LeastRecent, samples: 5 };
            let mut chart = Chart::default();
            for _ in 0..500 {
                let (engine, mut cx) = bench.parts();
                assert_eq!(engine.evict(&mut cx, eviction, &mut chart), Evicted::Key);
            }
            let left = bench.run("KEYS *").matches("hot").count();
            assert!(left >= 980, "{left} keys of {hot} are left beside {cold}");
        }
    }
}
