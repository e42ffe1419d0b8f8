//! What a source sends, read out of its engine and its log: pieces of the slots, then the sums of an audit, and between them what has changed.
//!
//! No reading takes long unless it is given room for that. One that comes to a long element or record stops before it and says how much it
//! lacks; `outgoing` has another thread do it again with that, for its own has replicas to answer.
//!
//! Invariant: a piece or a sum comes behind all that the log had when it was taken, and before the rest.

use bytes::Bytes;
use nuthatch_cluster::migration::source::Facts;
use nuthatch_cluster::topology::{AbortReason, Migration};
use nuthatch_engine::effect::record::shift_times;
use nuthatch_engine::{Audit, Engine, Seat, Sum, TimeShift, Walk};
use nuthatch_proto::ids::ReplicationOffset;

use crate::cluster::replication::walker::{Observer, Stop, Walker};
use crate::effects::log::EffectLog;
use crate::sys::allocator;
use crate::sys::memory::Exempt;

/// So many bytes of the log are copied at a time without having been given room.
const SHORT: usize = 2 * 1024 * 1024;

/// No more room than this is taken for a piece before it is known to be needed.
const GUESS_MAX: usize = 128 * 1024;

/// What to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Job {
    /// What the log has next.
    Follow,
    /// The next piece or sum.
    Read,
    /// The same for what is owed.
    MakeUp,
}

/// What a thread reads from.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    pub(super) engine: &'a Engine,
    pub(super) seat: &'a Seat,
    pub(super) log: &'a EffectLog,
    /// So far the log reaches at least.
    pub(super) end: ReplicationOffset,
}

/// What a job has brought, in the order in which it is to be sent.
pub(super) struct Reading {
    pub(super) records: Bytes,
    pub(super) sum: Result<Option<Sum>, Stop>,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Reader {
    walk: Walk,
    /// Up to where the log has been passed on; none before there is anything that it could be about.
    cursor: Option<ReplicationOffset>,
    audit: Audit,
    /// A sum that waits until the log has been passed on up to there.
    sum: Option<(Sum, ReplicationOffset)>,
    /// How many bytes the next piece will have, by the last one: a buffer that grows is copied each time, under the slot's lock.
    guess: usize,
    /// To the data clock of the target.
    shift: TimeShift,
    has_advanced: bool,
}

impl Reader {
    pub(super) fn new(engine: &Engine, migration: &Migration) -> Self {
        let slots = || migration.slots.iter().flat_map(|range| range.slots());
        Self {
            walk: engine.walk(slots()),
            cursor: None,
            audit: Audit::new(slots()),
            sum: None,
            guess: 0,
            shift: TimeShift::ZERO,
            has_advanced: false,
        }
    }

    pub(super) fn set_time_shift(&mut self, shift: TimeShift) {
        self.shift = shift;
        self.audit.set_time_shift(shift);
    }

    /// What is left to read, of a log that ends there.
    pub(super) fn facts(&self, end: ReplicationOffset) -> Facts {
        Facts {
            copied: self.walk.is_whole() && self.audit.is_over() && self.sum.is_none(),
            unread: self.cursor.map_or(0, |cursor| end.0.saturating_sub(cursor.0)),
            owed: self.walk.owed(),
            ..Facts::default()
        }
    }

    /// How many keys were read.
    pub(super) fn keys(&self) -> u64 {
        self.walk.progress().keys
    }

    /// Whether the last job moved the walk on. That yields no records at an empty slot or just before a large value.
    pub(super) fn has_advanced(&self) -> bool {
        self.has_advanced
    }

    /// Does a job, with the room that it lacked before, if any.
    pub(super) fn read(&mut self, job: Job, origin: Origin<'_>, lacked: Option<usize>) -> Reading {
        self.has_advanced = false;
        // As much again is for what is written meanwhile.
        let room = lacked.map_or(0, |bytes| 2 * bytes);
        let is_piece = job != Job::Follow && !self.walk.is_whole();
        let mut exempt = Exempt::new(room);
        // A compressed value outgrows the buffer.
        let _growth = lacked.is_none().then(allocator::exempt_growth);
        let mut records = Vec::with_capacity(if is_piece { room.max(self.guess) } else { room });
        let mut sum = self.fill(job, origin, &mut records);
        if self.shift != TimeShift::ZERO {
            exempt.resize(records.capacity() + records.len());
            match shift_times(&records, self.shift) {
                Ok(shifted) => records = shifted,
                Err(_) => sum = Err(Stop::Failed(AbortReason::CopyDiffers)),
            }
        }
        exempt.resize(records.capacity());
        if is_piece {
            self.guess = (2 * records.len()).min(GUESS_MAX);
        }
        Reading { records: exempt.attach_to(records), sum }
    }

    fn fill(&mut self, job: Job, origin: Origin<'_>, out: &mut Vec<u8>) -> Result<Option<Sum>, Stop> {
        if self.sum.is_none() && self.walk.lacks().is_none() {
            match job {
                Job::Follow if self.cursor.is_none() => {}
                Job::Follow => {
                    walker(origin, &mut self.cursor).feed(Some(&mut self.walk), origin.end, out)?
                }
                Job::Read => _ = self.read_on(origin, out)?,
                Job::MakeUp => self.read_on(origin, out).map(|bytes| self.walk.make_up(bytes))?,
            }
        }
        match self.walk.lacks() {
            Some(bytes) if bytes > out.capacity() - out.len() => return Err(Stop::Lacks(bytes)),
            Some(_) => self.walk.end_piece(out),
            None => {}
        }
        if let Some((_, at)) = self.sum {
            walker(origin, &mut self.cursor).catch_up(Some(&mut self.walk), at, out)?;
        }
        Ok(self.sum.take().map(|(sum, _)| sum))
    }

    /// Takes the next piece or sum, unless a script or a slow command is in the way; how many bytes the piece has.
    fn read_on(&mut self, origin: Origin<'_>, out: &mut Vec<u8>) -> Result<u64, Stop> {
        let Origin { engine, seat, log, end } = origin;
        let is_audited = self.walk.is_whole();
        if !is_audited {
            walker(origin, &mut self.cursor).catch_up(Some(&mut self.walk), end, out)?;
        }
        let Some(_turn) = seat.try_turn() else { return Ok(0) };
        // A standby's batch is in the slots a moment before it is in the log.
        let staging = engine.is_frozen().then(|| log.staging.try_lock());
        if let Some(None) = staging {
            return Ok(0);
        }
        if is_audited {
            self.sum = engine.audit_on(&mut self.audit, || log.end());
            return Ok(0);
        }
        let bytes = walker(origin, &mut self.cursor).piece(engine, &mut self.walk, out)?;
        self.has_advanced = bytes.is_some();
        Ok(bytes.unwrap_or(0))
    }
}

fn walker<'a>(origin: Origin<'a>, cursor: &'a mut Option<ReplicationOffset>) -> Walker<'a, CapacityCheck> {
    Walker { log: origin.log, cursor: cursor.get_or_insert(origin.end), observer: CapacityCheck }
}

/// Stops before a long chunk of the log, unless the output has capacity for it.
struct CapacityCheck;

impl Observer for CapacityCheck {
    fn before_chunk(&mut self, records: &Bytes, out: &mut Vec<u8>) -> Result<(), Stop> {
        let fits = records.len() <= SHORT.max(out.capacity() - out.len());
        if fits { Ok(()) } else { Err(Stop::Lacks(records.len())) }
    }
}
