//! This node's load in each of the last seconds, so that the console's plots are full when it opens.

use std::collections::VecDeque;
use std::time::Instant;

use nuthatch_proto::rpc::LoadSample;

use crate::state::Node;
use crate::sys::{clock, memory};
use crate::telemetry::counters::Sums;
use crate::telemetry::histogram::Distribution;

pub(crate) const SECONDS_MAX: usize = 300;

#[derive(Debug, Default)]
pub(super) struct History {
    /// Oldest first.
    samples: VecDeque<LoadSample>,
    previous: Option<(Instant, Sums, Distribution)>,
}

impl History {
    /// To be called once a second. Returns whether commands may have run since the last call.
    pub(super) fn record(&mut self, node: &Node) -> bool {
        // Rounded, because the timer and the node's time drift apart.
        let time = (clock::to_wall(clock::now()).0 + 500) / 1000;
        while self.samples.back().is_some_and(|last| last.time > time) {
            // The wall clock was set back.
            self.samples.pop_back();
        }
        if self.samples.back().is_some_and(|last| last.time == time) {
            return true;
        }
        let (now, sums, durations) =
            (clock::monotonic(), node.telemetry.total(), node.telemetry.all_durations());
        let Some((then, old_sums, old_durations)) =
            self.previous.replace((now, sums.clone(), durations.clone()))
        else {
            return true;
        };
        let (sums, durations) = (sums.since(&old_sums), durations.since(&old_durations));
        let rate = |count: u64| (count as f64 / (now - then).as_secs_f64()).round() as u64;
        if self.samples.len() == SECONDS_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(LoadSample {
            time,
            commands: rate(sums.commands),
            hits: rate(sums.keyspace_hits),
            misses: rate(sums.keyspace_misses),
            p50_ns: durations.percentile(50.0),
            p99_ns: durations.percentile(99.0),
            memory: memory::used(),
        });
        sums.commands > 0
    }

    pub(super) fn last(&self, seconds: usize) -> Vec<LoadSample> {
        self.samples.iter().skip(self.samples.len().saturating_sub(seconds)).copied().collect()
    }
}
