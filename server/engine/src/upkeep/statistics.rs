//! Figures that are computed on request, so that writes need not maintain them.

use nuthatch_proto::ids::Timestamp;

use crate::engine::Engine;
use crate::engine::report::Report;
use crate::store::entry::ValueRef;
use crate::value::Kind;

/// A slot's lock is released after so many steps of its scan.
const STEPS_PER_LOCK: usize = 16;
const SAMPLED_SLOTS: usize = 64;

impl Engine {
    /// Visits the type and length of every string (bytes) and collection (elements) in a database. It holds no lock for long.
    pub fn visit_lengths(&self, db: usize, mut visit: impl FnMut(Kind, usize)) {
        for (slot, guard) in self.slots(db) {
            let (mut held, mut cursor, mut steps) = (Some(guard), 0, 0_usize);
            while let Some(data) = held.take().or_else(|| self.open_slot(db, slot)) {
                cursor = data.scan(cursor, |entry| match entry.value() {
                    ValueRef::String(bytes) => visit(Kind::String, bytes.len()),
                    ValueRef::Object(object) => visit(object.kind(), object.len()),
                    ValueRef::CompressedHash(hash) => visit(Kind::Hash, hash.len()),
                    ValueRef::Module(_) => {}
                });
                if cursor == 0 {
                    break;
                }
                steps += 1;
                held = (!steps.is_multiple_of(STEPS_PER_LOCK)).then_some(data);
            }
        }
    }
}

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
