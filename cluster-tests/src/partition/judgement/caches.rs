//! The verdicts on the `cache` workload.

use super::seconds;
use super::verdicts::Verdicts;
use crate::partition::cached::{MAX_STALENESS, Party};
use crate::partition::checkers::staleness;
use crate::partition::history::{History, Micros};
use crate::partition::target::Mode;
use crate::partition::workload::CACHE;

/// How long an invalidation may take.
const DELIVERY: Micros = 500_000;

impl Verdicts<'_> {
    pub(super) fn of_caches(&mut self) {
        let History { setting, accesses, faults, .. } = self.history;
        if !setting.workload.iter().any(|name| name == CACHE) {
            return;
        }
        // Where a failover may lose writes, an older value can be the current one.
        let is_promised = setting.mode == Mode::InSync;
        let (wrong, acknowledged) = staleness::miscounted(accesses);
        let evidence = format!("{} of {acknowledged} sums are impossible", wrong.len());
        let promise = "the Rust client neither loses nor repeats an increment";
        self.judge(is_promised, promise, wrong.is_empty() && acknowledged > 0, evidence);

        let limit = DELIVERY + setting.stall;
        for (promise, party, limit, excuses) in [
            ("a tracking client is not left with a stale value", Party::Tracker, limit, &faults[..]),
            (
                "the near cache keeps its staleness bound, also during faults",
                Party::NearCache,
                limit + MAX_STALENESS,
                &[],
            ),
            ("cache-aside serves no invalidated value, also during faults", Party::Loader, 0, &[]),
        ] {
            let found = staleness::check(accesses, party, limit, excuses);
            let first = found.stale.first().map_or(String::new(), |(hit, age)| {
                format!(
                    ": the first is {} after {}, outdated for {}",
                    hit.counter,
                    seconds(hit.at),
                    seconds(*age)
                )
            });
            let unshown = if found.after_faults == 0 { ", but none came after the last fault" } else { "" };
            let evidence = format!("{} of {} hits are stale{first}{unshown}", found.stale.len(), found.hits);
            self.judge(is_promised, promise, found.stale.is_empty() && found.after_faults > 0, evidence);
        }

        let control = staleness::check(accesses, Party::Control, limit, faults);
        let evidence = format!("{} of {} hits are stale", control.stale.len(), control.hits);
        self.judge(
            is_promised,
            "a cache that ignores invalidations is caught",
            !control.stale.is_empty(),
            evidence,
        );
    }
}
