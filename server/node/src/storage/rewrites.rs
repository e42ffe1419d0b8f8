//! When the append log is due for a rewrite, and how past rewrites went.
//!
//! `ops/append_log` performs them.

use std::io;
use std::time::{Duration, Instant};

use nuthatch_config::PersistenceSettings;
use nuthatch_storage::Status;

/// The longest pause after failures. Short while there is no base, because writes may be refused until there is one.
const BACKOFF_MAX: Duration = Duration::from_secs(3600);
const URGENT_BACKOFF_MAX: Duration = Duration::from_secs(5);

/// See the module.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Rewrites {
    /// BGREWRITEAOF has asked for one.
    pub(crate) requested: bool,
    /// When the running one began.
    pub(crate) began: Option<Instant>,
    pub(crate) took: Option<Duration>,
    pub(crate) completed: u64,
    pub(crate) consecutive_failures: u32,
    failed_at: Option<Instant>,
}

impl Rewrites {
    pub(crate) fn is_due(&self, status: &Status, settings: &PersistenceSettings, now: Instant) -> bool {
        let has_grown = settings.rewrite_percentage > 0
            && status.base_size + status.log_size > settings.rewrite_min_size
            && status.log_size.saturating_mul(100)
                >= status.base_size.saturating_mul(settings.rewrite_percentage);
        let backoff = Duration::from_secs(2_u64.saturating_pow(self.consecutive_failures) / 2)
            .min(if status.needs_base { URGENT_BACKOFF_MAX } else { BACKOFF_MAX });
        let may_retry = self.failed_at.is_none_or(|failed_at| now >= failed_at + backoff);
        self.requested || (may_retry && (status.needs_base || has_grown))
    }

    pub(crate) fn begin(&mut self, now: Instant) {
        (self.requested, self.began) = (false, Some(now));
    }

    pub(crate) fn finish(&mut self, result: &io::Result<()>, now: Instant) {
        self.took = self.began.take().map(|began| now - began);
        match result {
            Ok(()) => (self.completed, self.consecutive_failures) = (self.completed + 1, 0),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => {
                (self.failed_at, self.consecutive_failures) = (Some(now), self.consecutive_failures + 1)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::clock;

    #[test]
    fn growth_triggers_a_rewrite_and_failures_delay_it() {
        let settings =
            PersistenceSettings { rewrite_percentage: 100, rewrite_min_size: 50, ..Default::default() };
        let sized = |base_size, log_size| Status { base_size, log_size, ..Status::default() };
        let (mut rewrites, now) = (Rewrites::default(), clock::monotonic());
        let sizes = [sized(10, 30), sized(100, 99), sized(100, 100)];
        assert_eq!(sizes.map(|status| rewrites.is_due(&status, &settings, now)), [false, false, true]);
        (0..5).for_each(|_| rewrites.finish(&Err(io::ErrorKind::StorageFull.into()), now));
        let after = |seconds, status| rewrites.is_due(&status, &settings, now + Duration::from_secs(seconds));
        assert!(!after(15, sized(100, 100)) && after(16, sized(100, 100)));
        assert!(after(5, Status { needs_base: true, ..Status::default() }));
    }
}
