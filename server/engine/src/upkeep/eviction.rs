//! Eviction: which key goes when memory is short.
//!
//! There is no list of keys in the order of their use: each key bears a [`Stamp`] of when or how often it was used, and
//! whoever needs room looks at some keys, drawn so that each has the same chance ([`chart`]), and removes the one that is
//! worth least. They are neighbours in the table of one slot, if it has enough: that is one lock, and all of them can be on
//! their way from memory at once. That is fair only for keys without hash tags, whose slot says nothing about them. Keys that
//! share a tag tend to be used alike, so while tagged keys turn up, each key of a sample is drawn independently.
//!
//! A key whose time has come goes first, and as one that expired. The others are told of as deleted: to copies, which
//! never evict anything themselves, and to who follows or watches. Whether there is need, and who pays for it, is the
//! caller's to decide.
//!
//! Under S3-FIFO the stamp is a key's place in one of two queues. The key that stands first among those looked at goes, unless
//! it was used: then it goes on in the main queue, and the next is looked for. Over five traces that comes within a
//! point of real queues (`hit-ratio` in benches), for no memory but that of who left lately.
//!
//! The adaptive policy evicts the sampled key with the lowest hit [`density`](crate::store::density).
//!
//! Source: Redis documentation, "Key eviction", for the policies of that name; for S3-FIFO see
//! [`standing`](crate::store::standing).

mod chart;

pub use chart::Chart;

use nuthatch_proto::ids::Timestamp;
use smallvec::SmallVec;

use crate::base::notice::Classes;
use crate::engine::Engine;
use crate::engine::locked::LockedSlots;
use crate::execute::settle;
use crate::store::account::Event;
use crate::store::context::Context;
use crate::store::entry::Entry;
use crate::store::slot::{Gate, Place};
use crate::store::stamp::Stamp;
use crate::store::standing::{Queues, Standing};
use crate::store::tuning::Uses;

/// How many keys S3-FIFO looks at, at least: with fewer it finds the front of a queue too rarely.
const QUEUE_SAMPLES: usize = 16;
/// The share of keys that S3-FIFO lets be newcomers.
const NEWCOMERS: f32 = 0.2;
/// How many keys that were used go on before one goes that was used too.
const CHANCES_MAX: usize = 32;

/// How many places may turn out to be empty before the chart is drawn anew.
const MISSES_MAX: usize = 8;

/// For how many samples keys are drawn independently after a tagged key was chosen.
const INDEPENDENT_SAMPLES: u32 = 256;

/// Neighbours are sampled in whole buckets, about this many more than asked for. Independent samples are as large.
const BUCKET_SURPLUS: usize = 3;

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

/// A key that may go.
struct Candidate {
    place: Place,
    key: SmallVec<[u8; 64]>,
    stamp: Stamp,
    /// The higher, the sooner it goes.
    staleness: u64,
}

/// An entry whose time has come is as stale as can be.
const EXPIRED: u64 = u64::MAX;

impl Eviction {
    fn may_go(self, entry: &Entry) -> bool {
        self.among == Among::All || entry.deadline().is_some()
    }

    /// How many keys are looked at for one to go.
    fn samples(self) -> usize {
        match self.first {
            First::LeastRecent | First::LeastFrequent | First::Soonest | First::Any => self.samples,
            First::Unpromising | First::LeastDense => self.samples.max(QUEUE_SAMPLES),
        }
    }
}

/// Removes one key to make room. To be called between commands. `chart` is the caller's, and always the same. A key's
/// memory may come back only by [`Engine::reclaim`], if it is much.
/// [`Stats::evicted_keys`](crate::Stats) counts what was evicted.
pub fn evict(engine: &Engine, cx: &mut Context<'_>, eviction: Eviction, chart: &mut Chart) -> Evicted {
    if engine.hash().is_passive() {
        return Evicted::Nothing;
    }
    let _no_swap = engine.swapping.read();
    let mut chances = CHANCES_MAX;
    loop {
        let Some(candidate) = engine.stalest(cx, eviction, chart) else {
            return if chart.is_waiting() { Evicted::Later } else { Evicted::Nothing };
        };
        if let Some(queues) = engine.adaptive(eviction, chart) {
            queues.advance(chart.keys());
            queues.model().remember(
                engine.hash().of(&candidate.key),
                Standing::of(candidate.stamp).frequency(),
                cx.rng,
            );
        } else if eviction.first == First::Unpromising && candidate.staleness != EXPIRED {
            let standing = Standing::of(candidate.stamp);
            if standing.uses > 0 && chances > 0 {
                chances -= 1;
                engine.let_go_on(&candidate, standing);
                continue;
            }
            engine.hash().queues(candidate.place.db).leave(
                standing,
                engine.hash().of(&candidate.key),
                chart.keys(),
            );
        }
        engine.evict_key(cx, candidate.place, &candidate.key);
        return Evicted::Key;
    }
}

impl Engine {
    /// The state of the adaptive policy, if that is in use.
    fn adaptive(&self, eviction: Eviction, chart: &Chart) -> Option<&Queues> {
        let db = chart.db.unwrap_or(0);
        (eviction.first == First::LeastDense).then(|| self.hash().queues(db))
    }

    /// The key that is to go first, of some.
    fn stalest(&self, cx: &mut Context<'_>, eviction: Eviction, chart: &mut Chart) -> Option<Candidate> {
        let was_independent = chart.independent > 0;
        let candidate = self.stalest_of_sample(cx, eviction, chart)?;
        if !candidate.key.contains(&b'{') {
            chart.independent = chart.independent.saturating_sub(1);
            return Some(candidate);
        }
        chart.independent = INDEPENDENT_SAMPLES;
        if was_independent { Some(candidate) } else { self.stalest_of_sample(cx, eviction, chart) }
    }

    fn stalest_of_sample(
        &self,
        cx: &mut Context<'_>,
        eviction: Eviction,
        chart: &mut Chart,
    ) -> Option<Candidate> {
        let mut stalest: Option<Candidate> = None;
        let (mut seen, mut newcomers, mut misses) = (0, 0, 0);
        let (is_independent, wants_newcomer) = (chart.independent > 0, chart.newcomers > NEWCOMERS);
        let samples = eviction.samples().saturating_add(if is_independent { BUCKET_SURPLUS } else { 0 });
        let adaptive = self.adaptive(eviction, chart).map(|queues| (queues, queues.model()));
        let recorder = adaptive.map(|(_, model)| model).filter(|model| model.records(cx.rng));
        while seen < samples {
            if misses == MISSES_MAX {
                chart.discard();
                misses = 0;
            }
            let Some(place) = chart.draw(self, eviction.among, cx.rng) else { break };
            let (before, dice) = (seen, cx.rng.next_u64());
            let slot = self.slot(place).lock();
            let is_open = slot.gate == Gate::Open;
            let mut first: Option<(u64, &Entry)> = None;
            let may_go = |entry: &Entry| is_open && eviction.may_go(entry);
            let visit = |entry| {
                let entry: &Entry = entry;
                seen += 1;
                let standing = Standing::of(entry.stamp());
                newcomers += usize::from(standing.is_newcomer);
                let staleness = if entry.deadline().is_some_and(|deadline| deadline <= cx.now) {
                    EXPIRED
                } else if let Some((queues, model)) = adaptive {
                    let (frequency, age) = (standing.frequency(), queues.age(standing));
                    recorder.into_iter().for_each(|model| model.record_sample(frequency, age));
                    model.staleness(frequency, age).into()
                } else {
                    self.staleness(eviction.first, place.db, entry, cx.now, wants_newcomer)
                };
                if first.is_none_or(|(before, _)| staleness > before) {
                    first = Some((staleness, entry));
                }
            };
            if is_independent {
                slot.random(dice, may_go).into_iter().for_each(visit);
            } else {
                slot.sample(dice, samples - before, may_go, visit);
            }
            if let Some((staleness, entry)) = first
                && stalest.as_ref().is_none_or(|stalest| staleness > stalest.staleness)
            {
                stalest = Some(Candidate { place, key: entry.key().into(), stamp: entry.stamp(), staleness });
            }
            misses += usize::from(seen == before);
        }
        recorder.filter(|_| seen > 0).into_iter().for_each(|model| model.record_eviction());
        chart.note_newcomers(newcomers, seen);
        stalest
    }

    /// How soon the entry is to go, as a number that is higher the sooner. `wants_newcomer`: the queue of newcomers is too
    /// long.
    fn staleness(&self, first: First, db: usize, entry: &Entry, now: Timestamp, wants_newcomer: bool) -> u64 {
        match first {
            First::LeastRecent => entry.stamp().idle(now),
            First::LeastFrequent => match self.hash().uses(db) {
                Uses::Count(law) => u64::from(u32::MAX - entry.stamp().count(now, law)),
                // The policy has just changed.
                Uses::Time | Uses::Queue | Uses::Density => 0,
            },
            First::Unpromising => {
                let standing = Standing::of(entry.stamp());
                let is_wanted = standing.is_newcomer == wants_newcomer;
                u64::from(is_wanted) << 32 | u64::from(self.hash().queues(db).age(standing))
            }
            First::Soonest => entry.deadline().map_or(0, |deadline| EXPIRED - 1 - deadline.0),
            First::Any => 0,
            // The caller ranks these with the model.
            First::LeastDense => 0,
        }
    }

    /// Puts a key that was used behind the others in the main queue.
    fn let_go_on(&self, candidate: &Candidate, standing: Standing) {
        let stamp = self.hash().queues(candidate.place.db).go_on(standing);
        self.slot(candidate.place).lock().set_stamp(self.hash(), &candidate.key, stamp);
    }

    /// Removes a key, if it is still there and served here.
    fn evict_key(&self, cx: &mut Context<'_>, place: Place, key: &[u8]) {
        let guard = self.slot(place).lock();
        let mut slots = if guard.is_attended() || !guard.mark.is_free() || self.is_followed() {
            drop(guard);
            let Ok(slots) = self.lock_available(cx, &[], || self.lock_with_destinations(place.db, &[place]))
            else {
                return;
            };
            slots
        } else {
            LockedSlots::one(self, place.db, place.slot, guard)
        };
        if slots.is_shut(place) {
            return;
        }
        slots.slot(place).into_iter().for_each(|slot| self.preserve_key(place, slot, key));
        cx.touched.set_noting(slots.is_attended());
        if slots.delete(cx, key) {
            cx.stats.evicted_keys += 1;
            slots
                .slot(place)
                .into_iter()
                .for_each(|slot| slot.meter(self.hash(), place).count(Event::Eviction));
            slots.notify(cx, Classes::EVICTED, "evicted", key);
        }
        self.end_unit(cx);
        settle(cx, &mut slots);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use nuthatch_proto::slot::Slot;

    use super::*;
    use crate::testing::Bench;

    /// Evicts up to so many keys; which are left.
    fn evict(bench: &mut Bench, among: Among, first: First, count: usize) -> BTreeSet<String> {
        let mut chart = Chart::default();
        for _ in 0..count {
            let (engine, mut cx) = bench.parts();
            let eviction = Eviction { among, first, samples: 400 };
            if super::evict(engine, &mut cx, eviction, &mut chart) == Evicted::Nothing {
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
        bench.engine.tune(crate::Tuning { uses: uses.released(), ..crate::Tuning::default() });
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
        bench.engine.tune(crate::Tuning { uses: Uses::Queue.released(), ..crate::Tuning::default() });
        let eviction = Eviction { among: Among::All, first: First::Unpromising, samples: 5 };
        let mut chart = Chart::default();
        for n in 0..5_000 {
            // A hundred keys are asked for now and then, among thousands that are not.
            for key in [format!("used:{}", n % 100), format!("once:{n}")] {
                if bench.run(&format!("GET {key}")) == "nil" {
                    bench.check(&format!("SET {key} 1"), "+OK");
                    if n >= 400 {
                        let (engine, mut cx) = bench.parts();
                        assert_eq!(super::evict(engine, &mut cx, eviction, &mut chart), Evicted::Key);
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
                assert_eq!(super::evict(engine, &mut cx, eviction, &mut chart), Evicted::Key);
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
                assert_eq!(super::evict(engine, &mut cx, eviction, &mut chart), Evicted::Nothing);
            }
            bench.check("SET a 1 EX 100", "+OK");
            let (engine, mut cx) = bench.parts();
            assert_eq!(super::evict(engine, &mut cx, eviction, &mut chart), Evicted::Key);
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
        assert_eq!(super::evict(engine, &mut cx, eviction, &mut Chart::default()), Evicted::Later);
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
                assert_eq!(super::evict(engine, &mut cx, eviction, &mut chart), Evicted::Key);
            }
            let left = bench.run("KEYS *").matches("hot").count();
            assert!(left >= 980, "{left} keys of {hot} are left beside {cold}");
        }
    }
}
