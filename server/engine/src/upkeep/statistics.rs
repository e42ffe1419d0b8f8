//! Figures that are computed on request, so that writes need not maintain them.

use nuthatch_proto::ids::Timestamp;

use crate::engine::report::Report;
use crate::store::entry::ValueRef;

const SAMPLED_SLOTS: usize = 64;

impl Report<'_> {
    /// From a small sample: the percentage of the keys with an expiry time that are overdue, and the same for hashes with such fields.
    pub fn stale_percentages(&self, now: Timestamp) -> [f64; 2] {
        let mut counts = [(0_u32, 0_u32); 2];
        for (_, data) in self.engine.used_databases().flat_map(|db| self.slots(db).take(SAMPLED_SLOTS)) {
            data.scan(0, |entry| {
                let hash =
                    if let ValueRef::Object(object) = entry.value() { object.expiring() } else { None };
                let times = [entry.deadline(), hash.and_then(|hash| hash.next_deadline())];
                for ((stale, all), time) in counts.iter_mut().zip(times) {
                    *stale += u32::from(time.is_some_and(|time| time < now));
                    *all += u32::from(time.is_some());
                }
            });
        }
        counts.map(|(stale, all)| f64::from(stale) * 100.0 / f64::from(all.max(1)))
    }
}
