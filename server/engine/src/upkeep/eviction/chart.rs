//! Where the keys are, so that each has the same chance to be looked at: a slot is drawn as often as it has keys.
//!
//! The numbers of keys are read slot by slot and go stale as keys come and go. So a chart serves for a while, some tenth
//! of the keys it knows of, and is then drawn anew. That costs a few nanoseconds for each key that it serves for, and
//! at most a lock for each slot that has any. A chart belongs to one thread. Threads share their slot weights, which take 16 bytes
//! for each database in each slot.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use nuthatch_proto::slot::SLOT_COUNT;

use super::KeysInUse;
use super::sample::Candidate;
use super::{Among, Eviction, policy};
use crate::base::rng::Rng;
use crate::engine::Engine;
use crate::engine::locked::Guard;
use crate::store::mark::{OnBusy, Respect};
use crate::store::slot::{Gate, Keys, Place, SlotData};
use crate::store::standing::Queues;
use crate::store::weights::Counts;

/// A chart serves for this part of the keys it knows of.
const SERVES: u64 = 8;
/// And for so many at least.
const SERVES_MIN: u64 = 16;

/// A thread advances the clock once it has evicted this part of the keys, a sixteenth of a tick.
const CLOCKED_PART: u64 = 1024;
const UNCLOCKED_MAX: u64 = 256;

/// See the module.
#[derive(Debug, Default)]
pub struct Chart {
    /// The only database that it covers.
    pub(crate) db: Option<usize>,
    counts: Option<Arc<Counts>>,
    among: Option<Among>,
    /// The draws that this thread has taken and not made.
    left: i64,
    /// For how many more evictions each key is drawn independently.
    pub(super) independent: u32,
    /// What the last sample chose, the stalest last, and for which policy.
    pub(super) candidates: Vec<Candidate>,
    pub(super) sampled_for: Option<Eviction>,
    pub(super) policy: policy::State,
    /// The evictions for which this thread has yet to advance the clock.
    unclocked: u64,
    pub(super) in_use: Option<Arc<KeysInUse>>,
}

impl Chart {
    /// For evicting from one database only. The default covers all.
    pub fn of_database(db: usize) -> Self {
        Self { db: Some(db), ..Self::default() }
    }

    /// For evicting in the middle of a request, which has used these keys.
    pub fn spare(&mut self, in_use: Option<Arc<KeysInUse>>) {
        self.in_use = in_use;
    }

    #[inline]
    pub(super) fn spares(&self, engine: &Engine, slot: &SlotData, key: &[u8], hash: u64) -> bool {
        engine.spared.contains(hash)
            || self.in_use.as_ref().is_some_and(|in_use| in_use.contains(slot, key, hash))
    }

    /// Locks a slot, unless it is busy.
    #[inline]
    pub(super) fn lock<'e>(&self, engine: &'e Engine, place: Place) -> Option<Guard<'e>> {
        let slot = engine.existing_slot(place)?;
        let Some(in_use) = &self.in_use else { return slot.lock(OnBusy::Defer, Respect::Nobody) };
        let mut data = in_use.try_lock(slot.cell)?;
        data.select(engine.shared(), place);
        Some(data)
    }

    /// Makes the next draw use new counts. It waits for a thread that is counting, since these counts find no keys.
    pub(super) fn discard(&mut self) {
        self.left = 0;
        self.among = None;
        if let Some(counts) = &self.counts {
            counts.draws.store(0, Relaxed);
        }
    }

    /// How many keys there were that may go.
    pub(super) fn keys(&self) -> u64 {
        self.counts.as_ref().map_or(0, |counts| counts.slots.keys())
    }

    /// Counts an eviction for the clock of those queues. Every hit reads that clock, so it is rarely written.
    pub(super) fn advance_clock(&mut self, queues: &Queues) {
        self.unclocked += 1;
        if self.unclocked >= (self.keys() / CLOCKED_PART).min(UNCLOCKED_MAX) {
            queues.advance(std::mem::take(&mut self.unclocked), self.keys());
        }
    }

    /// The slot of some key that may go; none if there is no key.
    pub(super) fn draw(&mut self, engine: &Engine, among: Among, rng: &mut Rng) -> Option<Place> {
        if self.left <= 0 || self.among != Some(among) {
            self.renew(engine, among);
        }
        self.left -= 1;
        self.counts.as_ref()?.slots.draw(rng)
    }

    /// Whether keys that may go are in slots that are not served now, and may be again in a moment.
    pub(super) fn is_waiting(&self) -> bool {
        self.counts.as_ref().is_some_and(|counts| counts.shut)
    }

    fn renew(&mut self, engine: &Engine, among: Among) {
        let is_usable = self.among.replace(among) == Some(among) && self.keys() > 0;
        self.left = self.counts.as_deref().filter(|_| is_usable).map_or(0, Counts::take_draws);
        if self.left > 0 {
            return;
        }
        // A running request skips its own slots, and must not wait for a lock.
        if self.in_use.is_some() {
            return self.count(engine, among);
        }
        let mut all = match engine.eviction_counts.0.try_lock() {
            Some(all) => all,
            // The old counts serve while another thread makes new ones.
            None if is_usable => return,
            None => engine.eviction_counts.0.lock(),
        };
        let latest = &mut all.entry(self.db).or_default()[usize::from(among == Among::All)];
        if let Some(counts) = latest.upgrade() {
            self.left = counts.take_draws();
            self.counts = Some(counts);
        }
        if self.left == 0 {
            self.count(engine, among);
            *latest = self.counts.as_ref().map(Arc::downgrade).unwrap_or_default();
        }
    }

    fn count(&mut self, engine: &Engine, among: Among) {
        // A swap could hide all keys from the count. It may be waiting for the slots of a running request.
        let _no_swap = self.in_use.is_none().then(|| engine.swapping.read());
        let mut counts = self.counts.take().and_then(Arc::into_inner).unwrap_or_default();
        counts.slots.clear();
        counts.shut = false;
        let mut skipped = 0;
        // Whoever is refused for want of keys that expire comes here each time: that must cost little.
        let has_any = among == Among::All || !engine.wheels.is_empty();
        for slot in engine.shared().occupancy.slots_from(self.db, 0).take_while(|_| has_any) {
            let cell = engine.cell(slot);
            let data = match &self.in_use {
                Some(in_use) => in_use.try_lock(cell),
                None if skipped == 0 => cell.lock(OnBusy::Defer, Respect::Nobody),
                // One command may hold thousands of slots.
                None => cell.lock(Duration::ZERO, Respect::ALL),
            };
            let Some(data) = data else {
                skipped += 1;
                counts.shut = true;
                continue;
            };
            let mut add = |(db, keys): (usize, &Keys)| {
                let own = match among {
                    Among::All => keys.len(),
                    Among::Expiring => keys.expiring(),
                };
                match data.gate() {
                    _ if own == 0 => {}
                    Gate::Shut => counts.shut = true,
                    Gate::Open => counts.slots.push(Place { db, slot }, own),
                }
            };
            match self.db {
                Some(db) => data.keys_of(db).into_iter().for_each(|keys| add((db, keys))),
                None => data.all_keys().for_each(add),
            }
        }
        let keys = counts.slots.keys();
        // The keys of a busy slot soon get their chance again.
        let most = if skipped > 0 { SLOT_COUNT.into() } else { u64::MAX };
        // Without keys, every draw counts again: a write would be refused although a key has come since.
        counts.draws =
            AtomicI64::new(if keys == 0 { 0 } else { (keys / SERVES).clamp(SERVES_MIN, most).cast_signed() });
        self.left = counts.take_draws();
        self.counts = Some(Arc::new(counts));
        let db = self.db.unwrap_or(0);
        if keys > 0 && self.in_use.is_none() {
            engine.shared().queues(db).resize(engine.shared().uses(db), keys);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_share_their_counts() {
        let mut bench = crate::testing::Bench::new();
        for key in 0..4000 {
            bench.check(&format!("SET {key} v"), "+OK");
        }
        let mut charts = [(); 4].map(|()| Chart::default());
        let rng = &mut Rng::new(1);
        for _ in 0..1000 {
            for chart in &mut charts {
                assert!(chart.draw(&bench.engine, Among::All, rng).is_some());
            }
            let copies = std::collections::BTreeSet::from_iter(
                charts.iter().map(|chart| chart.counts.as_ref().map(Arc::as_ptr)),
            );
            assert!(copies.len() <= 2, "only the newest counts and those before are in use");
        }
    }
}
