//! Exponential backoff with jitter, so that clients that failed together do not retry together.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use tokio::time::Instant;

const PAUSE_FIRST: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Stands in for "never" where an instant is needed.
const FOREVER: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

/// The pauses between the attempts of one operation.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    attempts: u32,
}

impl Backoff {
    /// No pause at first. Then a limit doubles up to its maximum, and the pause lies in its upper half.
    pub(crate) fn next(&mut self) -> Duration {
        let doublings = self.attempts.checked_sub(1);
        self.attempts = self.attempts.saturating_add(1);
        let Some(doublings) = doublings else { return Duration::ZERO };
        let half = PAUSE_FIRST.saturating_mul(1 << doublings.min(16)).min(PAUSE_MAX) / 2;
        half + half * (random() % 1024) as u32 / 1024
    }
}

/// The standard library seeds each hasher differently, from the system's entropy.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(())
}

/// The instant `duration` from now, without overflow.
pub(crate) fn after(duration: Duration) -> Instant {
    Instant::now() + duration.min(FOREVER)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn long_pauses_are_bounded_and_differ() {
        let mut backoff = Backoff::default();
        let pauses: HashSet<_> = (0..200).map(|_| backoff.next()).skip(100).collect();
        assert!(pauses.iter().all(|pause| (PAUSE_MAX / 2..=PAUSE_MAX).contains(pause)));
        assert!(pauses.len() > 50);
    }
}
