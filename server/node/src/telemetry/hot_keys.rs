//! Finds hot keys from samples, in bounded memory.
//!
//! Two consumers share the machinery. [`HotKeys::recent`] follows request rates all the time, from about a thousand samples
//! per second and thread. A [`Session`] of the HOTKEYS command measures CPU time or traffic, at the ratio it was asked for.
//! Each thread's [`Sampler`] picks the commands, and `dispatch/account` brings them here.

mod sampler;
mod session;
mod top;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use nuthatch_proto::ids::Timestamp;
use parking_lot::Mutex;

pub(crate) use self::sampler::Sampler;
pub(crate) use self::session::{Metric, Options, Session};
use self::top::{TopKey, TopKeys};
use super::counters::Sums;

/// Finds every key with more than about 0.4% of the requests.
const RECENT_ENTRIES: usize = 256;
/// Gives the integer weights of `recent` fractions, for their decay.
const UNIT: u64 = 256;
/// What remains of a weight after a second.
pub(crate) const DECAY: f32 = 0.75;
/// A key with fewer recent samples may have been picked by chance.
const SAMPLES_MIN: f32 = 3.5;

#[derive(Debug)]
pub(crate) struct HotKeys {
    recent: TopKeys,
    session: ArcSwapOption<Session>,
    /// By metric: one command in so many goes to the session. 0: none.
    strides: [AtomicU64; 2],
    /// Held while a session starts or ends.
    changing: Mutex<()>,
}

impl Default for HotKeys {
    fn default() -> Self {
        let (session, strides, changing) = Default::default();
        Self { recent: TopKeys::new(RECENT_ENTRIES), session, strides, changing }
    }
}

impl HotKeys {
    /// Adds a sample that stands for so many requests.
    pub(crate) fn add_requests(&self, key: &[u8], requests: u64) {
        self.recent.add(key, requests * UNIT);
    }

    /// To be called once a second.
    pub(crate) fn decay(&self) {
        self.recent.scale(DECAY);
    }

    /// The most requested keys of the last seconds, each with its requests per second.
    pub(crate) fn recent(&self, count: usize) -> impl Iterator<Item = (TopKey, f32)> {
        // A steady rate adds up to this many seconds' worth, halfway between two decays.
        let seconds = 1.0 / (1.0 - DECAY) - 0.5;
        let keys = self.recent.heaviest().into_iter().filter(|key| key.samples >= SAMPLES_MIN).take(count);
        keys.map(move |key| {
            let rate = key.weight as f32 / UNIT as f32 / seconds;
            (key, rate)
        })
    }

    #[inline]
    pub(crate) fn stride(&self, metric: Metric) -> u64 {
        self.strides[metric as usize].load(Ordering::Relaxed)
    }

    /// The running session or the last one. If its duration has passed, it is ended with these totals.
    pub(crate) fn session(&self, now: Timestamp, totals: impl FnOnce() -> Sums) -> Option<Arc<Session>> {
        let session = self.session.load_full()?;
        if let Some(end) = session.deadline().filter(|end| *end <= now && session.is_running()) {
            self.end(&session, end, &totals());
        }
        Some(session)
    }

    /// Replaces the last session; false if that still runs.
    pub(crate) fn start(&self, session: Session) -> bool {
        let strides = Metric::ALL.map(|metric| session.stride(metric));
        self.replace(Some(Arc::new(session)), strides)
    }

    /// Frees the last session; false if it still runs.
    pub(crate) fn reset(&self) -> bool {
        self.replace(None, [0; 2])
    }

    /// False if the session had ended before.
    pub(crate) fn end(&self, session: &Session, now: Timestamp, totals: &Sums) -> bool {
        let _changing = self.changing.lock();
        let was_running = session.end(now, totals);
        if was_running {
            self.strides.iter().for_each(|stride| stride.store(0, Ordering::Relaxed));
        }
        was_running
    }

    fn replace(&self, session: Option<Arc<Session>>, strides: [u64; 2]) -> bool {
        let _changing = self.changing.lock();
        if self.session.load().as_ref().is_some_and(|last| last.is_running()) {
            return false;
        }
        self.session.store(session);
        self.strides.iter().zip(strides).for_each(|(stride, new)| stride.store(new, Ordering::Relaxed));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_rate_is_estimated_and_fades() {
        let hot = HotKeys::default();
        let half_second = || (0..50).for_each(|_| hot.add_requests(b"steady", 10));
        for _ in 0..30 {
            half_second();
            hot.decay();
            half_second();
        }
        hot.add_requests(b"sampled once", 500);
        let found: Vec<_> = hot.recent(10).map(|(top, rate)| (top.key, rate.round())).collect();
        assert_eq!(found, [(b"steady".to_vec(), 1000.0)]);
        (0..30).for_each(|_| hot.decay());
        assert_eq!(hot.recent(10).count(), 0);
    }
}
