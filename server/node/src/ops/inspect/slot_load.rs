//! Turns the request counters of slots into recent rates, at the resolution of the console's slot map.

use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use crate::telemetry::hot_keys::DECAY;
use crate::telemetry::slot_usage::{Cost, SlotUsage};

pub(crate) const SLOTS_PER_ENTRY: usize = 16;

/// For each run of slots: its counter a second ago, and a moving average of requests per second.
#[derive(Debug, Default)]
pub(super) struct SlotLoad(Vec<(u64, f32)>);

impl SlotLoad {
    /// To be called once a second.
    pub(super) fn record(&mut self, usage: &SlotUsage) {
        self.0.resize(usize::from(SLOT_COUNT) / SLOTS_PER_ENTRY, (0, 0.0));
        let mut counts = Slot::all().map(|slot| usage.get(slot, Cost::Requests));
        for (before, rate) in &mut self.0 {
            let now: u64 = counts.by_ref().take(SLOTS_PER_ENTRY).sum();
            *rate = DECAY * *rate + (1.0 - DECAY) * now.saturating_sub(*before) as f32;
            *before = now;
        }
    }

    pub(super) fn rates(&self) -> Vec<f32> {
        self.0.iter().map(|(_, rate)| *rate).collect()
    }
}
