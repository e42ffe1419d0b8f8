//! The counts of the simulation, and the recent period that a report covers.
//!
//! The period is the later half of the reads, which leaves out the time in which the caches warmed up. It lasts an hour at
//! most, so that it shows today's load.

use std::array;
use std::collections::VecDeque;

use nuthatch_proto::ids::Timestamp;

use super::{FACTORS, MISSES_MIN};

pub(super) const LENGTH_MAX_MS: u64 = 3_600_000;
/// The period moves in steps of this time, or of a quarter of the reads.
const STEP_MS: u64 = 120_000;
const STEP_READS_MIN: u64 = 4096;
const MARKS_MAX: usize = 64;

/// Counters that only rise.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// All hits and misses of the real cache.
    pub reads: u64,
    /// Its misses.
    pub misses: u64,
    /// The real misses of sampled keys, in the order of [`super::CAUSES`]. Each counts for as many keys as its key stands for.
    pub causes: [u64; 4],
    /// The misses of each simulated cache, weighted likewise.
    pub simulated: [u64; FACTORS.len()],
    /// The misses of the simulated cache of the real size, each counted once.
    pub samples: u64,
    /// The keys that each cache refused, because keys that it may not evict fill it.
    pub refused: [u64; FACTORS.len()],
    /// The events that were simulated.
    pub events: u64,
    /// The events that the queue had no space for.
    pub lost_events: u64,
}

impl Counts {
    fn since(&self, earlier: &Self) -> Self {
        Self {
            reads: self.reads - earlier.reads,
            misses: self.misses - earlier.misses,
            causes: array::from_fn(|cause| self.causes[cause] - earlier.causes[cause]),
            simulated: array::from_fn(|size| self.simulated[size] - earlier.simulated[size]),
            samples: self.samples - earlier.samples,
            refused: array::from_fn(|size| self.refused[size] - earlier.refused[size]),
            events: self.events - earlier.events,
            lost_events: self.lost_events - earlier.lost_events,
        }
    }
}

/// The state at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Mark {
    pub(super) time: Timestamp,
    pub(super) counts: Counts,
    pub(super) has_filled: [bool; FACTORS.len()],
}

/// What happened in the period.
#[derive(Debug, Clone, Copy, Default)]
pub struct Period {
    /// Its length.
    pub milliseconds: u64,
    /// What the counters gained.
    pub counts: Counts,
    /// Whether each cache had filled before the period began.
    pub has_filled: [bool; FACTORS.len()],
}

#[derive(Debug)]
pub(super) struct Window {
    /// The first one starts the period. Never empty.
    marks: VecDeque<Mark>,
    /// The number of the first mark, which wraps.
    first: u8,
    /// The real cache's reads before the simulation began.
    earlier_reads: u64,
}

impl Window {
    pub(super) fn new(start: Mark) -> Self {
        Self { marks: [start].into(), first: 0, earlier_reads: start.counts.reads }
    }

    /// The number of the last mark.
    pub(super) fn step(&self) -> u8 {
        self.first.wrapping_add(self.marks.len() as u8 - 1)
    }

    /// Moves the period on. Calls `forget` with the number of each step that it no longer covers.
    pub(super) fn advance(&mut self, now: Mark, mut forget: impl FnMut(u8)) {
        let reads = |mark: &Mark| mark.counts.reads - self.earlier_reads;
        let age = |mark: &Mark| now.time.0.saturating_sub(mark.time.0);
        let last = &self.marks[self.marks.len() - 1];
        let has_grown = reads(&now) - reads(last) >= STEP_READS_MIN.max(reads(last) / 4);
        if age(last) >= STEP_MS || (has_grown && self.marks.len() < MARKS_MAX / 2) {
            self.marks.push_back(now);
        }
        while let Some(next) = self.marks.get(1) {
            let is_in_first_half = reads(next) <= reads(&now) / 2;
            let leaves_enough = now.counts.samples - next.counts.samples >= MISSES_MIN;
            if age(&self.marks[0]) <= LENGTH_MAX_MS && !(is_in_first_half && leaves_enough) {
                break;
            }
            self.marks.pop_front();
            forget(self.first);
            self.first = self.first.wrapping_add(1);
        }
    }

    pub(super) fn period(&self, now: &Mark) -> Period {
        let start = &self.marks[0];
        Period {
            milliseconds: now.time.0.saturating_sub(start.time.0),
            counts: now.counts.since(&start.counts),
            has_filled: array::from_fn(|size| start.has_filled[size] && now.has_filled[size]),
        }
    }
}
