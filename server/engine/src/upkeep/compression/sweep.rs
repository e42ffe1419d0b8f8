//! One pass over a group of databases that compresses cold strings and moves values to the current dictionary.
//!
//! It follows SCAN's order, so it meets every key that stays throughout. It includes slots that are still arriving.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use smallvec::SmallVec;

use crate::base::work;
use crate::engine::Engine;
use crate::engine::cursor::Cursor;
use crate::store::codec::Encoder;
use crate::store::compression::{GroupId, LENGTHS, Signals};
use crate::store::entry::{Entry, Heat, Streak};
use crate::store::mark::{OnBusy, Respect};

/// The effort of a step in bytes to compress, and what a look at a bucket or a key counts as.
const STEP: usize = 64 * 1024;
const LOOK: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// Compresses the hot values that were not used since the last such sweep.
    Cool,
    /// Also tries the values that did not shrink with an earlier dictionary.
    Convert,
    Free,
}

pub(super) struct Sweep {
    goal: Goal,
    id: GroupId,
    cursor: Cursor,
    /// The uncompressed bytes at the start, and those that were left plain for being hot.
    uncompressed: u64,
    kept: u64,
    /// The bytes of formerly hot values. They count towards the next training, since edits may have made them.
    compressed: u64,
    pub(super) keys: u64,
}

impl Sweep {
    pub(super) fn new(goal: Goal, id: GroupId, signals: &Signals) -> Self {
        Self {
            goal,
            id,
            cursor: id.map_or(Cursor::ALL, Cursor::of_database),
            uncompressed: signals.uncompressed.load(Relaxed),
            kept: 0,
            compressed: 0,
            keys: 0,
        }
    }

    /// Returns whether more is left. With `dense`, compresses every string again with that.
    pub(super) fn step(&mut self, engine: &Engine, hot_max: u64, dense: Option<&Encoder>) -> bool {
        // A look at a bucket counts as up to eight entries, even if it is empty.
        let _step = work::Step::with_budget("compression", STEP / LOOK * 8);
        let shared = engine.shared();
        let group = shared.compression.group(self.id);
        let current = Arc::clone(&group.encoder.read());
        let retries = self.goal == Goal::Convert;
        let is_due = |entry: &Entry| {
            let is_done =
                entry.is_compressed_by(&current) || entry.heat() == Heat::Incompressible && !retries;
            (dense.is_some() || !is_done) && LENGTHS.contains(&entry.compressible().len())
        };
        let mut effort = 0;
        while effort < STEP {
            let Some((place, cell)) = self.cursor.seek(engine) else { return false };
            if shared.compression.id_of(place.db) != self.id {
                self.cursor.skip_database();
                continue;
            }
            let Some(mut data) = cell.lock(OnBusy::Defer, Respect::Nobody) else { return true };
            let mut due = SmallVec::<[_; 16]>::new();
            let next = data.scan(self.cursor.bucket, |entry| {
                self.keys += 1;
                effort += LOOK;
                if is_due(entry) {
                    due.extend(data.locate(shared.hash.of(entry.key()), entry.key()));
                }
            });
            self.cursor.advance(next);
            effort += LOOK;
            for position in due {
                data.change_encoding(shared, place, position, |entry| {
                    let len = entry.compressible().len();
                    if self.keeps(entry, hot_max) {
                        return;
                    }
                    self.compressed += if entry.heat() == Heat::Cooling || entry.heat() == Heat::Hot {
                        len as u64
                    } else {
                        0
                    };
                    match dense {
                        Some(dense) => _ = entry.compress(dense, Streak::default()),
                        None if group.compress(entry, Streak::default()) == 0 => return,
                        None => {}
                    }
                    shared.compression.index_plain_hash(place.db, entry);
                    effort += len;
                });
            }
        }
        true
    }

    /// Whether a value stays plain for being hot.
    fn keeps(&mut self, entry: &mut Entry, hot_max: u64) -> bool {
        let cools = self.goal == Goal::Cool;
        let kept = self.kept + entry.compressible().len() as u64;
        let keeps = kept <= hot_max && (entry.heat() == Heat::Hot || entry.heat() == Heat::Cooling && !cools);
        if keeps {
            self.kept = kept;
            if cools {
                entry.set_heat(Heat::Cooling);
            }
        }
        keeps
    }

    pub(super) fn finish(&self, signals: &Signals) {
        signals.written.fetch_add(self.compressed, Relaxed);
        signals.uncompressed.fetch_add(self.kept.wrapping_sub(self.uncompressed), Relaxed);
    }
}
