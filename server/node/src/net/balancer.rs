//! Finds IO threads that stay busy while others are idle, and has them [shed](crate::dispatch::shedding) connections.
//!
//! It runs with the main thread's other periodic work, and reads the busy times that the runtimes keep anyway.

use std::time::{Duration, Instant};

use super::io_thread::IoThread;
use crate::dispatch::shedding::Goal;
use crate::sys::{clock, failpoints};

const SAMPLE_EVERY: Duration = Duration::from_millis(500);

/// A thread counts as busy or idle after so many such samples in a row.
const SAMPLES: u32 = 2;

/// Parts of its time. Nothing moves between them, so a node whose load fluctuates is left alone.
const BUSY_FROM: f32 = 0.7;
const IDLE_BELOW: f32 = 0.35;

#[derive(Debug, Default, Clone, Copy)]
struct Usage {
    total: Duration,
    /// The last sample.
    share: f32,
    busy_samples: u32,
    idle_samples: u32,
}

impl Usage {
    fn add(&mut self, share: f32) {
        self.share = share;
        self.busy_samples = if share >= BUSY_FROM { SAMPLES.min(self.busy_samples + 1) } else { 0 };
        self.idle_samples = if share < IDLE_BELOW { SAMPLES.min(self.idle_samples + 1) } else { 0 };
    }
}

pub(crate) struct Balancer<'a> {
    threads: &'a [IoThread],
    usage: Vec<Usage>,
    sampled: Instant,
    is_forced: bool,
}

impl<'a> Balancer<'a> {
    pub(crate) fn new(threads: &'a [IoThread]) -> Self {
        let is_forced = std::env::var_os(failpoints::ALWAYS_MOVE).is_some();
        Self { threads, usage: vec![Usage::default(); threads.len()], sampled: clock::monotonic(), is_forced }
    }

    pub(crate) fn tick(&mut self) {
        if self.is_forced {
            for (thread, next) in self.threads.iter().zip(self.threads.iter().cycle().skip(1)) {
                thread.shed(next, Goal::Forced);
            }
        }
        let elapsed = self.sampled.elapsed();
        if elapsed < SAMPLE_EVERY {
            return;
        }
        self.sampled += elapsed;
        for (thread, usage) in self.threads.iter().zip(&mut self.usage) {
            let Some(metrics) = thread.metrics() else { return };
            let total = metrics.worker_total_busy_duration(0);
            let busy = total.saturating_sub(std::mem::replace(&mut usage.total, total));
            // A thread reports no time during a slow command. The count is odd while it sleeps.
            let is_stuck = busy.is_zero() && metrics.worker_park_unpark_count(0).is_multiple_of(2);
            usage.add(if is_stuck { 1.0 } else { busy.div_duration_f32(elapsed).min(1.0) });
        }
        while let Some((busy, idle, goal)) = take_pair(&mut self.usage) {
            self.threads[busy].shed(&self.threads[idle], goal);
        }
    }
}

/// The busiest of the busy threads, and the idlest of the idle ones. Both then need new samples.
fn take_pair(usage: &mut [Usage]) -> Option<(usize, usize, Goal)> {
    let by_share = |one: &usize, other: &usize| usage[*one].share.total_cmp(&usage[*other].share);
    let busy = (0..usage.len()).filter(|&index| usage[index].busy_samples == SAMPLES).max_by(by_share)?;
    let idle = (0..usage.len()).filter(|&index| usage[index].idle_samples == SAMPLES).min_by(by_share)?;
    usage[busy].busy_samples = 0;
    usage[idle].idle_samples = 0;
    Some((busy, idle, Goal::CloseGap(1.0 - usage[idle].share / usage[busy].share)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(samples: &[[f32; 4]]) -> Vec<(usize, usize, Goal)> {
        let mut usage = [Usage::default(); 4];
        let mut pairs = Vec::new();
        for shares in samples {
            for (usage, &share) in usage.iter_mut().zip(shares) {
                usage.add(share);
            }
            pairs.extend(std::iter::from_fn(|| take_pair(&mut usage)));
        }
        pairs
    }

    #[test]
    fn each_busy_thread_gets_an_idle_one_of_its_own() {
        assert_eq!(
            pairs(&[[0.8, 0.0, 1.0, 0.2]; 3]),
            [(2, 1, Goal::CloseGap(1.0)), (0, 3, Goal::CloseGap(0.75))]
        );
    }

    #[test]
    fn bursts_and_moderate_differences_move_nothing() {
        assert_eq!(pairs(&[[1.0, 0.0, 0.0, 0.0], [0.0, 1.0, 0.0, 0.0]].repeat(5)), []);
        assert_eq!(pairs(&[[0.6, 0.0, 0.0, 0.0]; 9]), []);
        assert_eq!(pairs(&[[1.0, 0.4, 0.9, 1.0]; 9]), []);
    }
}
