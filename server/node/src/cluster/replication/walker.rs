//! Copies slots while clients write to them, for replicas, standbys and migrations.
//!
//! The [`Walker`] alternates between two steps. In a round, each worker reads pieces of its own slots ([`slot`]). Between rounds,
//! one thread scans the log, and forwards the records about data that was already copied.
//!
//! Each slot has the offset up to which its copy includes the log. A round may move that beyond the walker's cursor, and the scan
//! then skips the slot's earlier records. So only the records of one slot keep their order, which suffices while no client reads the copy.

mod slot;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use nuthatch_cluster::topology::AbortReason;
use nuthatch_engine::record::{Group, Record, shift_times};
use nuthatch_engine::{Engine, Seat, Sum, TimeShift};
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::slot::Slot;
use nuthatch_storage::Workers;
use parking_lot::Mutex;

use self::slot::{SlotWalk, Step, next_chunk};
use crate::effects::log::EffectLog;
use crate::sys::allocator;
use crate::sys::memory::{BUDGET, Exempt};
use crate::sys::workers::yield_to_requests;

/// About how many bytes a round reads at most, and the same as a divisor of `memory-limit`.
pub(super) const ROUND_MAX: u64 = 1024 * 1024;
const ROUNDS_PER_LIMIT: u64 = 128;

/// The least and the most of that for one worker. The least is one piece.
const SHARE_MIN: u64 = 64 * 1024;
pub(super) const SHARE_MAX: u64 = 256 * 1024;

/// How many pieces and digests a worker takes in one round. Most may be of empty slots.
const STEPS_MAX: usize = 1024;

/// How long a round waits for records that are being staged.
const STAGING_TIMEOUT: Duration = Duration::from_millis(100);

/// About how many bytes a round reads.
#[derive(Debug, Clone, Copy)]
pub(super) struct Quota {
    pub(super) paced: u64,
    /// In addition, for what was written ahead of the walks. Otherwise a growing value might never end.
    pub(super) owed: u64,
}

/// What a round has read. The digests are sent behind the records.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) records: Vec<Bytes>,
    pub(super) sums: Vec<Sum>,
    /// How many bytes count towards the rate.
    pub(super) paced: u64,
    /// False if scripts or slow commands were in the way. An empty slot advances the copy without records.
    pub(super) has_advanced: bool,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Walker {
    /// The offset of the next record to scan.
    pub(super) cursor: ReplicationOffset,
    /// To the receiver's data clock.
    pub(super) shift: TimeShift,
    /// Each slot's digests follow its copy, while both nodes still have it in their CPU caches.
    pub(super) has_digests: bool,
    pending: VecDeque<Slot>,
    /// At most one for each worker.
    begun: Vec<SlotWalk>,
    /// Ascending, each with the offset up to which its copy includes the log.
    copied: Vec<(Slot, ReplicationOffset)>,
    copied_keys: u64,
    workers: Workers,
    /// How many workers the next round may use. It doubles from 1, and returns there after a huge piece, of which each worker
    /// would otherwise buffer one.
    width: usize,
    seats: Vec<Seat>,
}

impl Walker {
    pub(super) fn new(slots: Vec<Slot>, cursor: ReplicationOffset, workers: Workers) -> Self {
        Self {
            cursor,
            shift: TimeShift::ZERO,
            has_digests: false,
            pending: slots.into(),
            begun: Vec::new(),
            copied: Vec::new(),
            copied_keys: 0,
            workers,
            width: 1,
            seats: Vec::new(),
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.pending.is_empty() && self.begun.is_empty()
    }

    /// The slots of which a part has been read.
    pub(super) fn in_progress(&self) -> impl Iterator<Item = Slot> {
        self.begun.iter().map(|walk| walk.slot)
    }

    /// How many keys were read.
    pub(super) fn keys(&self) -> u64 {
        self.copied_keys + self.begun.iter().map(SlotWalk::keys).sum::<u64>()
    }

    /// How many bytes were written ahead of the walks, and not made up for.
    pub(super) fn owed(&self) -> u64 {
        self.begun.iter().map(SlotWalk::owed).sum()
    }

    /// Removes the slots whose copies are complete as of the cursor. Their later records are not forwarded.
    pub(super) fn take_copied(&mut self) -> Vec<Slot> {
        self.copied.extract_if(.., |(_, offset)| *offset <= self.cursor).map(|(slot, _)| slot).collect()
    }

    /// Scans the log up to `to`, or until it has about `enough` bytes of records for the receiver, and returns those.
    pub(super) fn follow(
        &mut self,
        log: &EffectLog,
        to: ReplicationOffset,
        enough: u64,
        mut on_chunk: impl FnMut(Bytes),
    ) -> Result<Bytes, AbortReason> {
        let _growth = allocator::exempt_growth();
        let mut out = Vec::new();
        while self.cursor < to && (out.len() as u64) < enough {
            let chunk = next_chunk(log, self.cursor, to)?;
            self.forward(&chunk, &mut out)?;
            on_chunk(chunk);
        }
        seal(out, self.shift)
    }

    fn forward(&mut self, mut records: &[u8], out: &mut Vec<u8>) -> Result<(), AbortReason> {
        if self.begun.is_empty() && self.copied.is_empty() {
            self.cursor.0 += records.len() as u64;
            return Ok(());
        }
        while !records.is_empty() {
            let Ok(Some((slot, len))) = Record::slot_of(records) else {
                return Err(AbortReason::CopyDiffers);
            };
            let (record, rest) = records.split_at(len);
            records = rest;
            self.cursor.0 += len as u64;
            if let Some(walk) = self.begun.iter_mut().find(|walk| walk.slot == slot) {
                walk.forward(record, self.cursor, out)?;
            } else if let Ok(index) = self.copied.binary_search_by_key(&slot, |(slot, _)| *slot)
                && self.copied[index].1 < self.cursor
                && !Group::starts(record)
            {
                out.extend_from_slice(record);
            }
        }
        Ok(())
    }

    /// Reads one round, and may block. Callers follow the log first, so that the workers have little of it to scan.
    pub(super) fn read(
        &mut self,
        engine: &Engine,
        log: &EffectLog,
        quota: Quota,
    ) -> Result<Round, AbortReason> {
        let (width, quota) = self.divide(quota);
        self.seats.resize_with(self.seats.len().max(width), || engine.seat());
        // Staged records are in their slots a moment before they are in the log.
        let Some(staging) = log.staging.try_lock_for(STAGING_TIMEOUT) else { return Ok(Round::default()) };
        self.begun.sort_by_key(SlotWalk::owed);
        for walk in &mut self.begun {
            walk.offset = walk.offset.max(self.cursor);
        }
        let job = Job {
            engine,
            log,
            quota,
            shift: self.shift,
            has_digests: self.has_digests,
            has_huge: AtomicBool::new(false),
            pending: Mutex::new(&mut self.pending),
            begun: Mutex::new(&mut self.begun),
        };
        let mut shares = Vec::from_iter(self.seats[..width].iter().map(|seat| (seat, Ok(Share::default()))));
        self.workers.for_each(&mut shares, |(seat, share)| *share = job.read_share(seat));
        drop(staging);
        let shares = shares.into_iter().map(|(_, share)| share).collect::<Result<Vec<_>, _>>()?;
        if shares.iter().any(|share| share.longest > SHARE_MAX) {
            self.width = 1;
        } else if shares.iter().any(|share| share.paced >= SHARE_MIN) {
            self.width = 2 * width;
        }
        Ok(self.collect(shares))
    }

    /// How many workers read a round, and the quota of each.
    fn divide(&self, quota: Quota) -> (usize, Quota) {
        let by_memory = BUDGET.process_limit().map_or(u64::MAX, |limit| limit / ROUNDS_PER_LIMIT);
        let paced = quota.paced.min(by_memory);
        // Of two cores, the socket needs one.
        let threads = if self.workers.size() > 2 { self.workers.size() } else { 1 };
        let slots = self.pending.len() + self.begun.len();
        let width = (self.width.min(threads).min(slots) as u64).min(paced / SHARE_MIN).max(1);
        (width as usize, Quota { paced: (paced / width).min(SHARE_MAX), owed: quota.owed / width })
    }

    fn collect(&mut self, shares: Vec<Share>) -> Round {
        let mut round = Round::default();
        for share in shares {
            round.records.push(share.records);
            round.sums.extend(share.sums);
            round.paced += share.paced;
            round.has_advanced |= share.steps > 0;
            self.begun.extend(share.unfinished);
            self.copied.extend(share.copied);
            self.copied_keys += share.copied_keys;
        }
        self.copied.sort();
        round
    }
}

/// What the workers of a round have in common.
struct Job<'a> {
    engine: &'a Engine,
    log: &'a EffectLog,
    quota: Quota,
    shift: TimeShift,
    has_digests: bool,
    /// A worker has buffered a huge element. The others leave theirs for later rounds.
    has_huge: AtomicBool,
    pending: Mutex<&'a mut VecDeque<Slot>>,
    /// The last one is owed most.
    begun: Mutex<&'a mut Vec<SlotWalk>>,
}

/// What one worker has read in a round.
#[derive(Default)]
struct Share {
    records: Bytes,
    sums: Vec<Sum>,
    copied: Vec<(Slot, ReplicationOffset)>,
    copied_keys: u64,
    unfinished: Option<SlotWalk>,
    steps: usize,
    paced: u64,
    made_up: u64,
    /// The bytes of the longest piece.
    longest: u64,
}

impl Job<'_> {
    fn read_share(&self, seat: &Seat) -> Result<Share, AbortReason> {
        let _growth = allocator::exempt_growth();
        let mut share = Share::default();
        let mut out = Vec::new();
        while let Some(mut walk) = self.next_walk(&share) {
            self.advance(&mut walk, seat, &mut share, &mut out)?;
            if !walk.is_done() {
                share.unfinished = Some(walk);
                break;
            }
            share.copied.push((walk.slot, walk.offset));
            share.copied_keys += walk.keys();
        }
        share.records = seal(out, self.shift)?;
        Ok(share)
    }

    fn has_quota(&self, share: &Share) -> bool {
        share.paced < self.quota.paced && share.steps < STEPS_MAX
    }

    fn makes_up(&self, share: &Share, walk: &SlotWalk) -> bool {
        walk.owed() > 0 && share.made_up < self.quota.owed && share.steps < STEPS_MAX
    }

    fn next_walk(&self, share: &Share) -> Option<SlotWalk> {
        let has_quota = self.has_quota(share);
        let begun = self.begun.lock().pop_if(|walk| has_quota || self.makes_up(share, walk));
        if begun.is_some() || !has_quota {
            return begun;
        }
        let slot = self.pending.lock().pop_front()?;
        Some(SlotWalk::new(self.engine, slot, self.has_digests.then_some(self.shift)))
    }

    /// Reads a slot until it is done or busy, or the quota is used.
    fn advance(
        &self,
        walk: &mut SlotWalk,
        seat: &Seat,
        share: &mut Share,
        out: &mut Vec<u8>,
    ) -> Result<(), AbortReason> {
        while !walk.is_done() && (self.has_quota(share) || self.makes_up(share, walk)) {
            yield_to_requests();
            if out.capacity() == 0 && !walk.is_copied() {
                // The last piece exceeds the quota, and a buffer that grows is copied under the slot's lock.
                out.reserve_exact((self.quota.paced + SHARE_MIN + SHARE_MIN / 8) as usize);
            }
            let makes_up = self.makes_up(share, walk);
            let Some(step) = walk.step(self.engine, self.log, seat, &self.has_huge, out)? else { break };
            share.steps += 1;
            match step {
                Step::Piece(bytes) => {
                    share.longest = share.longest.max(bytes);
                    if makes_up {
                        walk.make_up(bytes);
                        share.made_up += bytes;
                    } else {
                        share.paced += bytes;
                    }
                }
                // The slot's next records must not pass its digest, so they wait for the next round.
                Step::Digest(sum) => {
                    share.sums.push(sum);
                    break;
                }
            }
        }
        Ok(())
    }
}

/// Converts the times of records, and counts their memory until they are sent.
fn seal(mut records: Vec<u8>, shift: TimeShift) -> Result<Bytes, AbortReason> {
    if records.is_empty() {
        return Ok(Bytes::new());
    }
    if shift != TimeShift::ZERO {
        records = shift_times(&records, shift).map_err(|_| AbortReason::CopyDiffers)?;
    }
    // The sender's window counts only their length.
    if records.len() < records.capacity() / 4 {
        records = records.clone();
    }
    Ok(Exempt::new(records.capacity()).attach_to(records))
}
