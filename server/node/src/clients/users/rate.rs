//! A lock-free rate limiter (the generic cell rate algorithm) that allows a burst of one second.

use std::sync::atomic::{AtomicU64, Ordering};

use nuthatch_proto::ids::Timestamp;

const SECOND: u64 = 1_000_000_000;

#[derive(Debug, Default)]
pub(super) struct RateLimiter {
    /// When the full burst is available again, in nanoseconds.
    recovered_at: AtomicU64,
}

impl RateLimiter {
    pub(super) fn try_acquire(&self, per_second: u32, now: Timestamp) -> bool {
        let (now, cost) = (now.0.saturating_mul(1_000_000), SECOND / u64::from(per_second.max(1)));
        let charge = |at: u64| Some(at.max(now).saturating_add(cost)).filter(|next| next - now <= SECOND);
        self.recovered_at.fetch_update(Ordering::Relaxed, Ordering::Relaxed, charge).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_one_burst_and_then_the_rate() {
        let limiter = RateLimiter::default();
        let admitted = |ms| (0..1000).filter(|_| limiter.try_acquire(100, Timestamp(ms))).count();
        assert_eq!([5000, 5000, 5009, 5010, 5500, 60_000].map(admitted), [100, 0, 0, 1, 49, 100]);
    }
}
