//! The released eviction policies. They have no variant for the adaptive policy, and name it as S3-FIFO plus a switch.

use crate::engine::Engine;
use crate::internal as current;
use crate::store::context::Context;
use crate::store::tuning::Counting;
use crate::upkeep::eviction::{Among, Chart, Evicted};

/// What is remembered of the use of keys, so that those can be evicted that are worth least.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Uses {
    /// When a key was used last.
    Time,
    /// How often, as LFU policies count.
    Count(Counting),
    /// Its place in the queues of S3-FIFO.
    Queue,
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

impl Uses {
    pub(crate) fn current(self) -> current::Uses {
        match self {
            Self::Time => current::Uses::Time,
            Self::Count(counting) => current::Uses::Count(counting),
            Self::Queue => current::Uses::Queue,
        }
    }
}

impl current::Uses {
    /// The value for a field of a released struct.
    pub fn released(self) -> Uses {
        match self {
            Self::Time => Uses::Time,
            Self::Count(counting) => Uses::Count(counting),
            Self::Queue | Self::Density => Uses::Queue,
        }
    }
}

impl current::Eviction {
    /// The value for a field of a released struct.
    pub fn released(self) -> Eviction {
        let first = match self.first {
            current::First::LeastRecent => First::LeastRecent,
            current::First::LeastFrequent => First::LeastFrequent,
            current::First::Unpromising | current::First::LeastDense => First::Unpromising,
            current::First::Soonest => First::Soonest,
            current::First::Any => First::Any,
        };
        Eviction { among: self.among, first, samples: self.samples }
    }
}

impl Engine {
    /// Overrides [`crate::Tuning::uses`] for one database. All databases share one [`crate::Counting`].
    pub fn set_database_uses(&self, db: usize, uses: Option<Uses>) {
        self.hash().set_uses(db, uses.map(Uses::current));
    }

    /// Has [`Uses::Queue`] and [`First::Unpromising`] rank a database's keys by learned hit density instead of by S3-FIFO. A
    /// [`Chart`] of all databases follows database 0.
    pub fn set_adaptive(&self, db: usize, is_adaptive: bool) {
        self.hash().set_adaptive(db, is_adaptive);
    }

    /// Removes one key to make room. To be called between commands. `chart` is the caller's, and always the same. A key's
    /// memory may come back only by [`Self::reclaim`], if it is much.
    /// [`Stats::evicted_keys`](crate::Stats) counts what was evicted.
    pub fn evict(&self, cx: &mut Context<'_>, eviction: Eviction, chart: &mut Chart) -> Evicted {
        let first = match eviction.first {
            First::LeastRecent => current::First::LeastRecent,
            First::LeastFrequent => current::First::LeastFrequent,
            First::Unpromising if self.hash().is_adaptive(chart.db.unwrap_or(0)) => {
                current::First::LeastDense
            }
            First::Unpromising => current::First::Unpromising,
            First::Soonest => current::First::Soonest,
            First::Any => current::First::Any,
        };
        let eviction = current::Eviction { among: eviction.among, first, samples: eviction.samples };
        current::evict(self, cx, eviction, chart)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Tuning;
    use crate::testing::Bench;

    /// The effects of a loop over more keys than fit.
    fn history(
        set_up: fn(&Engine),
        evict: &dyn Fn(&Engine, &mut Context<'_>, &mut Chart) -> Evicted,
    ) -> Vec<String> {
        let mut bench = Bench::new();
        let mut chart = Chart::default();
        set_up(&bench.engine);
        for key in (0..80).cycle().take(400) {
            bench.run(&format!("INCR {{k}}{key}"));
            if bench.run("DBSIZE") == ":50" {
                let (engine, mut cx) = bench.parts();
                assert_eq!(evict(engine, &mut cx, &mut chart), Evicted::Key);
            }
        }
        bench.effects()
    }

    #[test]
    fn the_switch_selects_the_adaptive_policy() {
        let eviction = current::Eviction { among: Among::All, first: current::First::LeastDense, samples: 5 };
        assert_eq!(eviction.released().first, First::Unpromising);
        let adaptive =
            history(|engine| engine.track_uses(0, current::Uses::Density), &|engine, cx, chart| {
                current::evict(engine, cx, eviction, chart)
            });
        let released =
            |set_up| history(set_up, &|engine, cx, chart| engine.evict(cx, eviction.released(), chart));
        let switched = released(|engine| {
            engine.set_adaptive(0, true);
            engine.tune(Tuning { uses: Uses::Queue, ..Tuning::default() });
        });
        assert_eq!(switched, adaptive);
        assert_ne!(released(|engine| engine.set_database_uses(0, Some(Uses::Queue))), adaptive);
    }
}
