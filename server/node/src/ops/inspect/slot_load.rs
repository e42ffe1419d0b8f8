//! Turns the request counters of slots into recent rates, at the resolution of the console's slot map.

use nuthatch_proto::slot::SLOT_COUNT;

use crate::telemetry::hot_keys::DECAY;
use crate::telemetry::slot_usage::{Cost, SlotUsage};

pub(crate) const SLOTS_PER_ENTRY: usize = 16;

/// For each run of slots: its counter a second ago, and a moving average of requests per second.
#[derive(Debug, Default)]
pub(super) struct SlotLoad(Vec<(u64, f32)>);

impl SlotLoad {
    /// To be called once a second.
    pub(super) fn decay(&mut self) {
        self.0.resize(usize::from(SLOT_COUNT) / SLOTS_PER_ENTRY, (0, 0.0));
        for (_, rate) in &mut self.0 {
            *rate *= DECAY;
        }
    }

    /// Adds the last second's requests, after [`Self::decay`].
    pub(super) fn record(&mut self, usage: &SlotUsage) {
        for ((before, rate), now) in self.0.iter_mut().zip(usage.sums(Cost::Requests, SLOTS_PER_ENTRY)) {
            *rate += (1.0 - DECAY) * now.saturating_sub(*before) as f32;
            *before = now;
        }
    }

    pub(super) fn rates(&self) -> Vec<f32> {
        self.0.iter().map(|(_, rate)| *rate).collect()
    }
}
