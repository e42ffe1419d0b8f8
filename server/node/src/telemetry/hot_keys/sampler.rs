//! Decides which of one thread's commands are sampled. An unsampled command costs a countdown.
//!
//! Gaps between samples are random, so that a periodic pipeline cannot hide a key.

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::splitmix;

use super::Metric;
use crate::telemetry::counters::Counter;

/// The longest mean gap between samples of requests. It bounds how long a thread is blind after its load has dropped.
const STRIDE_MAX: u64 = 512;
/// After so many samples or milliseconds, the stride is set to give one sample a millisecond. Adjusting it more often
/// would tie it to the position of a command in its pipeline.
const WINDOW_SAMPLES: u64 = 64;
const WINDOW_MS: u64 = 250;
/// After a window this long, the commands of the last gap say nothing about the one that ends it.
const IDLE_MS: u64 = 2000;

#[derive(Debug, Default)]
pub(crate) struct Sampler {
    /// Commands to skip before the next sample of requests.
    skip: Counter,
    /// What `skip` began with.
    skipped: Counter,
    stride: Counter,
    window_start: Counter,
    window_samples: Counter,
    /// Like `skip`, for each metric of a session.
    session_skips: [Counter; 2],
    seed: Counter,
}

impl Sampler {
    /// Counts a command. If it is a sample, [`Self::take_request`] must follow.
    #[inline]
    pub(crate) fn is_request_due(&self) -> bool {
        let skip = self.skip.get();
        self.skip.set(skip.wrapping_sub(1));
        skip == 0
    }

    /// Returns how many commands the sample stands for, and plans the next one.
    pub(crate) fn take_request(&self, now: Timestamp) -> u64 {
        let elapsed = now.0.saturating_sub(self.window_start.get());
        let weight = if elapsed < IDLE_MS { self.skipped.get() + 1 } else { 1 };
        let (mut stride, mut samples) = (self.stride.get(), self.window_samples.get() + 1);
        if samples >= WINDOW_SAMPLES || elapsed >= WINDOW_MS {
            (stride, samples) = (stride * samples / elapsed.max(1), 0);
            self.window_start.set(now.0);
        }
        self.window_samples.set(samples);
        self.stride.set(stride.clamp(1, STRIDE_MAX));
        self.skip.set(self.random_skip(self.stride.get()));
        self.skipped.set(self.skip.get());
        weight
    }

    /// Counts a command for a session that samples one in `stride`, which is not 0.
    #[inline]
    pub(crate) fn is_due(&self, metric: Metric, stride: u64) -> bool {
        let skip = &self.session_skips[metric as usize];
        // A longer one is left over from an earlier session.
        let is_due = !(1..=2 * (stride - 1)).contains(&skip.get());
        skip.set(if is_due { self.random_skip(stride) } else { skip.get() - 1 });
        is_due
    }

    pub(crate) fn below(&self, bound: u64) -> u64 {
        let mut seed = self.seed.get();
        let bits = splitmix::next(&mut seed) >> 32;
        self.seed.set(seed);
        (bits * bound) >> 32
    }

    /// Uniform, with a mean of `stride - 1`.
    fn random_skip(&self, stride: u64) -> u64 {
        self.below(2 * stride - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten seconds of commands; returns the samples and their total weight.
    fn sample(per_second: u64) -> (usize, u64) {
        let sampler = Sampler::default();
        let due = (0..10 * per_second).filter(|_| sampler.is_request_due());
        let weights: Vec<_> = due.map(|n| sampler.take_request(Timestamp(n * 1000 / per_second))).collect();
        (weights.len(), weights.iter().sum())
    }

    #[test]
    fn light_load_is_counted_exactly_and_heavy_load_by_few_samples() {
        assert_eq!(sample(100), (1000, 1000));
        let (samples, weight) = sample(100_000);
        assert!(
            (3000..15_000).contains(&samples) && (999_000..=1_000_000).contains(&weight),
            "{samples} {weight}"
        );
    }

    #[test]
    fn a_session_gets_its_ratio_whatever_the_last_one_had() {
        let sampler = Sampler::default();
        let due = |stride| (0..100_000).filter(|_| sampler.is_due(Metric::Cpu, stride)).count();
        assert_eq!((due(i32::MAX as u64), due(1)), (1, 100_000));
        assert!((9500..10_500).contains(&due(10)));
    }
}
