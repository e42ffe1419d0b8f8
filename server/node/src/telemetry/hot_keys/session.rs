//! One run of the HOTKEYS command, from START until its results are dropped.
//!
//! Totals over all commands are differences of the node's counters, so unsampled commands need not be seen. Only a session
//! for selected slots sees every command.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;

use super::Sampler;
use super::top::{TopKey, TopKeys};
use crate::telemetry::counters::Sums;

/// Finds every key with more than about 0.05% of a metric.
const ENTRIES: usize = 2048;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metric {
    /// In nanoseconds.
    Cpu,
    /// In bytes of requests and replies.
    Net,
}

impl Metric {
    pub(crate) const ALL: [Self; 2] = [Self::Cpu, Self::Net];

    fn total(self, sums: &Sums) -> u64 {
        match self {
            Self::Cpu => sums.in_commands() * 1000,
            Self::Net => sums.net_input + sums.net_output,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) metrics: Vec<Metric>,
    /// How many keys are reported.
    pub(crate) count: usize,
    pub(crate) seconds: Option<u64>,
    /// One command in so many is sampled; from 1 to `i32::MAX`.
    pub(crate) ratio: u64,
    /// Ascending. None: all.
    pub(crate) slots: Option<Vec<Slot>>,
}

#[derive(Debug)]
struct Meter {
    /// None if the metric was not asked for.
    top: Option<TopKeys>,
    total_at_start: u64,
    selected: AtomicU64,
    sampled: AtomicU64,
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) options: Options,
    pub(crate) started: Timestamp,
    /// The process's user and system seconds then.
    pub(crate) cpu_at_start: [f64; 2],
    meters: [Meter; 2],
    /// When it ended, and the totals then.
    ended: OnceLock<(Timestamp, [u64; 2])>,
}

/// What a session has found for one metric.
pub(crate) struct Findings {
    /// Of all commands.
    pub(crate) total: u64,
    /// Of the commands in the selected slots, if there is a selection.
    pub(crate) selected: u64,
    /// Of the sampled commands that have keys.
    pub(crate) sampled: u64,
    pub(crate) keys: Option<Vec<TopKey>>,
}

impl Session {
    pub(crate) fn new(options: Options, started: Timestamp, totals: &Sums, cpu_at_start: [f64; 2]) -> Self {
        let meters = Metric::ALL.map(|metric| Meter {
            top: options.metrics.contains(&metric).then(|| TopKeys::new(ENTRIES)),
            total_at_start: metric.total(totals),
            selected: AtomicU64::new(0),
            sampled: AtomicU64::new(0),
        });
        Self { options, started, cpu_at_start, meters, ended: OnceLock::new() }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.ended.get().is_none()
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.options.seconds.map(|seconds| Timestamp(self.started.0 + seconds * 1000))
    }

    pub(super) fn stride(&self, metric: Metric) -> u64 {
        match self.options.slots {
            Some(_) => 1,
            None if self.options.metrics.contains(&metric) => self.options.ratio,
            None => 0,
        }
    }

    pub(super) fn end(&self, now: Timestamp, totals: &Sums) -> bool {
        self.ended.set((now, Metric::ALL.map(|metric| metric.total(totals)))).is_ok()
    }

    /// Shares a command's amount evenly among its keys.
    pub(crate) fn add<'a>(
        &self,
        metric: Metric,
        amount: u64,
        keys: impl Iterator<Item = &'a [u8]> + Clone,
        sampler: &Sampler,
    ) {
        let (meter, Some(first)) = (&self.meters[metric as usize], keys.clone().next()) else { return };
        if let Some(slots) = &self.options.slots {
            if slots.binary_search(&Slot::of_key(first)).is_err() {
                return;
            }
            meter.selected.fetch_add(amount, Ordering::Relaxed);
            if sampler.below(self.options.ratio) != 0 {
                return;
            }
        }
        // As in Redis, the remainder is dropped.
        let count = keys.clone().count() as u64;
        let share = amount / count;
        meter.sampled.fetch_add(share * count, Ordering::Relaxed);
        if let Some(top) = &meter.top {
            keys.for_each(|key| top.add(key, share));
        }
    }

    pub(crate) fn milliseconds(&self, now: Timestamp) -> u64 {
        self.ended.get().map_or(now, |(end, _)| *end).0.saturating_sub(self.started.0)
    }

    pub(crate) fn findings(&self, metric: Metric, totals: &Sums) -> Findings {
        let meter = &self.meters[metric as usize];
        let total =
            self.ended.get().map_or_else(|| metric.total(totals), |(_, totals)| totals[metric as usize]);
        Findings {
            total: total.saturating_sub(meter.total_at_start),
            selected: meter.selected.load(Ordering::Relaxed),
            sampled: meter.sampled.load(Ordering::Relaxed),
            keys: meter.top.as_ref().map(|top| top.heaviest().into_iter().take(self.options.count).collect()),
        }
    }
}
