//! Divides time between a background job and the requests.

use std::time::Duration;

/// The percentage of the time in which a job works.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DutyCycle(u32);

impl DutyCycle {
    pub(crate) const fn percent(percent: u32) -> Self {
        debug_assert!(matches!(percent, 1..=100), "a duty cycle is from 1% to 100%");
        Self(percent)
    }

    /// How long the job pauses after it has worked for that time.
    pub(crate) fn pause_after(self, work: Duration) -> Duration {
        work.saturating_mul(100 - self.0) / self.0
    }

    /// How long the job may work after others have had that time.
    pub(crate) fn work_after(self, pause: Duration) -> Duration {
        pause.saturating_mul(self.0).checked_div(100 - self.0).unwrap_or(Duration::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_and_pause_are_in_the_ratio_of_the_percentage() {
        let work = Duration::from_millis(6);
        for (percent, pause_ms) in [(1, 594), (25, 18), (50, 6), (75, 2)] {
            let pause = Duration::from_millis(pause_ms);
            assert_eq!(DutyCycle::percent(percent).pause_after(work), pause);
            assert_eq!(DutyCycle::percent(percent).work_after(pause), work);
        }
        assert_eq!(DutyCycle::percent(100).pause_after(work), Duration::ZERO);
        assert_eq!(DutyCycle::percent(100).work_after(work), Duration::MAX);
    }
}
