//! Turns the counts of one or more nodes into misses at each size, or into the reason why they are not known.

use std::array;

use nuthatch_engine::insight::{FACTORS, MISSES_MIN, REAL_SIZE};
use nuthatch_proto::rpc::InsightReport;

/// The fewest stored keys in the sample.
const KEYS_MIN: u64 = 150;
/// How far the simulated cache of the real size may be from the real misses of the same keys.
const MISMATCH_MAX: f64 = 0.2;
/// At most one event in this many may have been lost.
const LOST_SHARE: u64 = 100;
/// How far chance moves the sample's misses from their share of all. A wider gap comes from a hot key that always misses,
/// and so adds as many misses at any size.
const SAMPLING_ERROR: f64 = 0.15;
/// After a period this long, a size that has not filled is known to be enough.
const SETTLED_MS: u64 = 3_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    /// The real size.
    Measured,
    Estimated,
    /// A simulated cache had not filled when the period began.
    Provisional,
    /// Keys that the policy may not evict exceed this size.
    DoesNotFit,
    Unknown,
}

impl Status {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Measured => "measured",
            Self::Estimated => "estimated",
            Self::Provisional => "provisional",
            Self::DoesNotFit => "does-not-fit",
            Self::Unknown => "unknown",
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Size {
    pub(crate) factor: f64,
    pub(crate) bytes: u64,
    pub(crate) status: Status,
    pub(crate) misses_per_second: Option<f64>,
    /// False for a smaller size that may yet fill, and then miss more often.
    pub(crate) is_safe: bool,
}

#[derive(Debug)]
pub(crate) struct Curve<'a> {
    /// The longest of the periods.
    pub(crate) milliseconds: u64,
    pub(crate) reads_per_second: f64,
    pub(crate) sizes: [Size; FACTORS.len()],
    /// Why only the real size is known.
    pub(crate) reason: Option<&'a str>,
}

impl<'a> Curve<'a> {
    /// The nodes' periods differ, so their counts are added as rates.
    pub(crate) fn of(reports: &[&'a InsightReport]) -> Self {
        let sum = |count: fn(&InsightReport) -> u64| {
            reports.iter().map(|report| count(report)).fold(0, u64::saturating_add)
        };
        let rate = |count: &dyn Fn(&InsightReport) -> u64| -> f64 {
            reports
                .iter()
                .map(|report| count(report) as f64 * 1000.0 / report.milliseconds.max(1) as f64)
                .sum()
        };
        let reads = rate(&|report| report.reads);
        let misses = rate(&|report| report.misses);
        let sampled = rate(&|report| report.causes.iter().copied().fold(0, u64::saturating_add));
        let simulated: [f64; FACTORS.len()] =
            array::from_fn(|size| rate(&|report| report.simulated.get(size).copied().unwrap_or(0)));

        let given = reports.iter().map(|report| report.reason.as_str()).find(|reason| !reason.is_empty());
        let milliseconds = reports.iter().map(|report| report.milliseconds).max().unwrap_or(0);
        // After a failover, one node's few samples would weigh as much as the others' many.
        let has_restarted = |report: &&InsightReport| {
            report.milliseconds < milliseconds / 2 && report.samples < MISSES_MIN / reports.len() as u64
        };
        let reason = if given.is_some() {
            given
        } else if sum(|report| report.lost_events) > sum(|report| report.events) / LOST_SHARE {
            Some("overflow")
        } else if sum(|report| report.samples) < MISSES_MIN {
            Some("few-misses")
        } else if sum(|report| report.sampled_keys) < KEYS_MIN {
            Some("few-keys")
        } else if reports.iter().any(has_restarted) {
            Some("starting")
        } else if (simulated[REAL_SIZE] - sampled).abs() >= MISMATCH_MAX * sampled {
            Some("mismatch")
        } else {
            None
        };

        // Within the bounds, a size has the real misses times its simulated ones, divided by those of the real size.
        let correction = (misses / sampled).clamp(1.0 - SAMPLING_ERROR, 1.0 + SAMPLING_ERROR);
        let scale = correction * sampled / simulated[REAL_SIZE];
        let is_limited = reports.iter().all(|report| report.memory_limit > 0);
        let limit = if is_limited { sum(|report| report.memory_limit) } else { 0 };
        let is_settled = reports.iter().all(|report| report.milliseconds >= SETTLED_MS);
        let sizes = array::from_fn(|size| {
            let status = if size == REAL_SIZE && reads > 0.0 {
                Status::Measured
            } else if reason.is_some() {
                Status::Unknown
            } else if reports.iter().any(|report| report.exceeded.get(size) == Some(&true)) {
                Status::DoesNotFit
            } else if reports.iter().all(|report| report.filled.get(size) == Some(&true)) {
                Status::Estimated
            } else {
                Status::Provisional
            };
            let misses_per_second = match status {
                Status::Measured => Some(misses),
                Status::Estimated | Status::Provisional => {
                    Some((misses + scale * (simulated[size] - simulated[REAL_SIZE])).max(0.0).min(reads))
                }
                Status::DoesNotFit | Status::Unknown => None,
            };
            let may_fill = status == Status::Provisional && size < REAL_SIZE && !is_settled;
            let is_safe = reason.is_none() && misses_per_second.is_some() && !may_fill;
            let factor = FACTORS[size];
            Size { factor, bytes: (limit as f64 * factor) as u64, status, misses_per_second, is_safe }
        });
        Self { milliseconds, reads_per_second: reads, sizes, reason }
    }

    pub(crate) fn hit_ratio(&self, size: &Size) -> Option<f64> {
        size.misses_per_second
            .filter(|_| self.reads_per_second > 0.0)
            .map(|misses| 1.0 - misses / self.reads_per_second)
    }
}

/// What a reason's code means.
pub(super) fn explain(reason: &str) -> &'static str {
    match reason {
        "off" => "A node with key-sampling no adds neither its reads nor its keys.",
        "replica" => "There is no curve, because no primary with slots answered. Ask the primary.",
        "small-limit" => "Reads are not sampled under a memory limit of less than 16 MiB.",
        "starting" => "There is no curve yet, because a node has only just begun to sample.",
        "database-rules" => "There is no curve for a node with limits or policies per database.",
        "no-limit" => "There is no curve without maxmemory or memory-limit.",
        "no-eviction" => "There is no curve, because maxmemory-policy is noeviction.",
        "overflow" => {
            "There is no curve, because a command touched more keys than the simulation could follow."
        }
        "few-misses" => "There is too little traffic for a curve: the sampled keys must miss 1,000 times.",
        "few-keys" => "There are too few keys for a curve: the sample must have 150.",
        "mismatch" => "There is no curve, because the simulation is more than 20 % from the real misses.",
        _ => "There is no curve.",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> InsightReport {
        InsightReport {
            milliseconds: 1000,
            reads: 100_000,
            misses: 21_000,
            causes: vec![5_000, 0, 0, 15_000],
            simulated: vec![60_000, 40_000, 20_000, 10_000, 8_000],
            samples: 1250,
            filled: vec![true, true, true, true, false],
            exceeded: vec![false; 5],
            events: 10_000,
            sampled_keys: 1000,
            memory_limit: 1 << 30,
            ..InsightReport::default()
        }
    }

    fn misses(report: &InsightReport) -> [Option<u64>; 5] {
        Curve::of(&[report]).sizes.map(|size| size.misses_per_second.map(|misses| misses.round() as u64))
    }

    #[test]
    fn the_real_misses_scale_the_simulated_ones() {
        assert_eq!(misses(&report()), [63_000, 42_000, 21_000, 10_500, 8_400].map(Some));
        let statuses = Curve::of(&[&report()]).sizes.map(|size| size.status.name());
        assert_eq!(statuses, ["estimated", "estimated", "measured", "estimated", "provisional"]);
    }

    #[test]
    fn a_hot_key_that_always_misses_is_not_scaled() {
        assert_eq!(misses(&InsightReport { misses: 60_000, ..report() })[3], Some(48_500));
    }

    #[test]
    fn doubtful_counts_give_only_the_real_size() {
        for (reason, report) in [
            ("few-misses", InsightReport { samples: 999, ..report() }),
            ("few-keys", InsightReport { sampled_keys: 149, ..report() }),
            ("overflow", InsightReport { lost_events: 101, ..report() }),
            ("mismatch", InsightReport { causes: vec![16_000], ..report() }),
            ("mismatch", InsightReport { causes: Vec::new(), simulated: Vec::new(), ..report() }),
            ("no-eviction", InsightReport { reason: "no-eviction".to_owned(), ..report() }),
        ] {
            assert_eq!(Curve::of(&[&report]).reason, Some(reason));
            assert_eq!(misses(&report), [None, None, Some(21_000), None, None], "{reason}");
        }
    }

    #[test]
    fn a_node_that_has_just_restarted_or_has_no_limit_leaves_the_sum_unknown() {
        let restarted = InsightReport { milliseconds: 100, samples: 20, ..report() };
        assert_eq!(Curve::of(&[&report(), &restarted]).reason, Some("starting"));
        let unlimited = InsightReport { memory_limit: 0, ..report() };
        assert_eq!(Curve::of(&[&report(), &unlimited]).sizes[REAL_SIZE].bytes, 0);
    }

    #[test]
    fn a_smaller_size_is_safe_once_it_has_filled_or_the_period_is_long() {
        let unfilled = InsightReport { filled: vec![false; 5], exceeded: vec![true], ..report() };
        assert_eq!(Curve::of(&[&unfilled]).sizes.map(|size| size.is_safe), [false, false, true, true, true]);
        let long = InsightReport { milliseconds: SETTLED_MS, ..unfilled };
        assert_eq!(Curve::of(&[&long]).sizes.map(|size| size.is_safe), [false, true, true, true, true]);
    }
}
