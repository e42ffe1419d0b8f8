//! Where one thread's effects go: they are counted, and while somebody follows, gathered and handed on.
//!
//! What a command or a transaction changes is one [`Unit`]; what changes outside of any, because its time has come, is
//! one each. The engine says where a unit begins and ends, and ends it under the locks of its slots: so the order of the
//! stream is that of the changes of each slot.
//!
//! The log that copies follow has the records of a command, a transaction or a script in one piece too: where there may be
//! several they are gathered here, and appended under the locks of their slots when all of it has run ([`Tap::gather`],
//! [`EffectSink::join`]). So a copy never has a part of it, neither for its readers nor when it takes over.

mod receipts;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use nuthatch_engine::{Effect, EffectSink, Event, Running, Unit};
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;

use self::receipts::Group;
use super::Effects;
use super::invalidator::Invalidator;
use crate::effects::log::lane::Lane;
use crate::sys::headroom::{self, OnShortage};
use crate::telemetry::counters::ThreadCounters;

/// Beyond so many bytes, a request's records stay together only if their memory can be reserved.
const GATHERED_MAX: usize = 16 * 1024 * 1024;

/// They never do beyond this. The append log, which must not store a part of a transaction, then takes a new base.
const STORED_GATHERED_MAX: usize = if cfg!(test) { GATHERED_MAX } else { 1 << 30 };

/// A batch's buffer doubles as it grows, and is then copied into the stream and into a replica's queue.
const UNIT_COPIES: usize = 4;

/// See the module.
#[derive(Debug)]
pub(crate) struct Tap {
    counters: Arc<ThreadCounters>,
    effects: Arc<Effects>,
    /// The thread's way into the log.
    lane: Arc<Lane>,
    /// Nobody contends for it: only the thread itself comes here.
    unit: Mutex<Unit>,
    /// How many have said that records belong together, one within the other; only the thread itself does.
    joined: AtomicU32,
    /// Nor for this.
    gathered: Mutex<Group>,
    /// There are some.
    has_gathered: AtomicBool,
    /// The thread applies a primary's stream.
    is_link: AtomicBool,
    /// It is writing on behalf of a blocked client.
    is_serving: AtomicBool,
    /// It has queued commands for Redis replicas, and has not sent them.
    has_fed: AtomicBool,
    pub(crate) invalidator: Invalidator,
}

/// While it lasts, records are gathered; then they are appended to the log.
#[derive(Debug)]
pub(crate) struct Gathering<'a>(&'a Tap);

/// What a suspended script has changed so far.
#[derive(Debug)]
pub(crate) struct Gathered(Group, Unit);

impl Drop for Gathering<'_> {
    fn drop(&mut self) {
        self.0.part();
    }
}

impl Tap {
    pub(crate) fn new(counters: Arc<ThreadCounters>, effects: Arc<Effects>) -> Self {
        let (unit, joined, gathered, has_gathered, is_link, is_serving, invalidator) = Default::default();
        let lane = effects.log.lane();
        Self {
            counters,
            effects,
            lane,
            unit,
            joined,
            gathered,
            has_gathered,
            is_link,
            is_serving,
            has_fed: AtomicBool::new(false),
            invalidator,
        }
    }

    /// Marks the thread as the one that applies a primary's stream.
    pub(crate) fn set_link(&self) {
        self.is_link.store(true, Ordering::Relaxed);
    }

    /// From now on all that the thread changes belongs together. To be dropped before the locks of the slots are, or others may
    /// run; one within another one means nothing.
    pub(crate) fn gather(&self) -> Gathering<'_> {
        self.join();
        Gathering(self)
    }

    /// Takes out what was gathered, so that the thread can run other commands.
    pub(crate) fn set_aside(&self) -> Gathered {
        self.has_gathered.store(false, Ordering::Relaxed);
        Gathered(std::mem::take(&mut self.gathered.lock()), std::mem::take(&mut self.unit.lock()))
    }

    /// Goes on gathering where [`Self::set_aside`] left off.
    pub(crate) fn take_up(&self, Gathered(group, unit): Gathered) {
        self.has_gathered.store(!group.records.is_empty() || group.publishing.is_some(), Ordering::Relaxed);
        (*self.gathered.lock(), *self.unit.lock()) = (group, unit);
    }

    /// What the thread has changed goes to the end of the log. To be called when it has nothing more to do, before it answers.
    #[inline]
    pub(crate) fn bring_in(&self) {
        self.log_writes();
        self.invalidator.flush(&self.effects.tracking);
    }

    /// Appends the thread's completed writes to the log.
    #[inline]
    pub(crate) fn log_writes(&self) {
        if self.effects.is_recorded() {
            self.effects.log.bring_in_from(&self.lane);
        }
    }

    /// How many bytes the thread has added to the log.
    #[inline]
    pub(crate) fn logged(&self) -> u64 {
        self.lane.logged()
    }

    /// Whether [`Self::send_feed`] has anything to do.
    #[inline]
    pub(crate) fn has_fed(&self) -> bool {
        self.has_fed.load(Ordering::Relaxed)
    }

    /// Writes the thread's changes to the Redis replicas whose sockets have room. Replies follow it, so a crash loses none of their writes.
    pub(crate) fn send_feed(&self) {
        if self.has_fed() {
            self.has_fed.store(false, Ordering::Relaxed);
            self.effects.feed.send_all();
        }
    }

    fn feed(&self, unit: &mut Unit) {
        if self.effects.feed.append(unit) {
            self.has_fed.store(true, Ordering::Relaxed);
        }
    }

    /// The thread is about to publish. In a transaction or script, replicas deliver the message only after all its writes.
    pub(crate) fn before_publish(&self) {
        if self.joined.load(Ordering::Relaxed) > 0 && self.effects.is_logged() && self.effects.logs_groups() {
            self.gathered.lock().publishing.get_or_insert_with(|| self.effects.begin_publishing());
            self.has_gathered.store(true, Ordering::Relaxed);
        }
    }

    /// Passes a PUBLISH on to Redis replicas, behind the earlier writes of its transaction or script.
    pub(crate) fn publish(&self, db: usize, words: &[&[u8]]) {
        let mut unit = self.unit.lock();
        unit.push(db, words);
        self.pass_on(&mut unit);
    }

    /// Up to where the log tells of a slot that the thread has looked at; none if it will when the thread has brought in what it
    /// changed.
    #[inline]
    pub(crate) fn seen(&self, slot: Slot) -> Option<ReplicationOffset> {
        self.effects.log.seen(&self.lane, slot)
    }

    /// What the gathered changes allocate under a slot's lock if they grow by so many bytes.
    #[inline]
    pub(crate) fn growth_for(&self, bytes: usize) -> usize {
        let mut growth = 0;
        if self.has_gathered.load(Ordering::Relaxed) {
            let records = &self.gathered.lock().records;
            // A record may be longer than its command.
            growth += records.growth(bytes + headroom::LARGE / 4).map_or(0, |size| size - records.len());
            if records.len() + bytes > GATHERED_MAX {
                growth += self.log_copy(records.len() + bytes) + headroom::LARGE;
            }
        }
        if self.effects.feed.is_on() && self.unit.lock().bytes() >= headroom::LARGE / UNIT_COPIES {
            growth += headroom::LARGE;
        }
        growth
    }

    /// The same when they are complete, and are copied into the append log and for Redis replicas.
    #[inline]
    pub(crate) fn final_copies(&self) -> usize {
        let mut copies = 0;
        if self.effects.disk.is_logging() {
            copies += self.log_copy(self.gathered.lock().records.len());
        }
        if self.effects.feed.is_on() {
            let bytes = self.unit.lock().bytes();
            copies +=
                if bytes < headroom::LARGE / UNIT_COPIES { 0 } else { bytes * self.effects.feed.copies() };
        }
        copies
    }

    /// The append log's queue takes a copy, with an eighth to spare.
    fn log_copy(&self, len: usize) -> usize {
        if self.effects.disk.is_logging() { len + len / 8 } else { 0 }
    }

    /// Adds a change that takes the records beyond [`GATHERED_MAX`].
    #[cold]
    fn gather_large(&self, gathered: &mut Group, db: usize, slot: Slot, effect: &Effect<'_>) {
        let (disk, len) = (&self.effects.disk, gathered.records.len() + effect.weight());
        let fits = headroom::reserve(
            self.log_copy(len).next_multiple_of(headroom::LARGE)
                + gathered.records.growth_for(effect).map_or(0, |size| size - gathered.records.len()),
            OnShortage::Overdraw,
        )
        .is_ok();
        if disk.is_logging() && !fits {
            disk.log.detach();
            self.log_piece(gathered);
        }
        gathered.records.push(db, slot, effect, self.effects.log.logs_events());
        if gathered.records.len() > if fits { STORED_GATHERED_MAX } else { GATHERED_MAX } {
            if fits && disk.is_logging() {
                disk.log.detach();
            }
            self.log_piece(gathered);
        }
    }

    fn tell(&self, db: usize, slot: Slot, effect: &Effect<'_>) {
        // A consumer that arrived after `reads_values` gets the change with its copy of the slot.
        if self.effects.is_closed() || effect.lacks_value() {
            return;
        }
        // The record is written either way, and `pass_on` checks for Redis replicas.
        headroom::reserve(effect.weight(), OnShortage::Overdraw).unwrap_or_else(headroom::log_overrun);
        if self.effects.is_recorded() && self.joined.load(Ordering::Relaxed) > 0 {
            let mut gathered = self.gathered.lock();
            self.has_gathered.store(true, Ordering::Relaxed);
            if gathered.records.len() + effect.weight() > GATHERED_MAX {
                self.gather_large(&mut gathered, db, slot, effect);
            } else {
                let len = gathered.records.len();
                if len >= headroom::LARGE
                    && let Some(size) = gathered.records.growth_for(effect)
                {
                    headroom::reserve(size - len, OnShortage::Overdraw).unwrap_or_else(headroom::log_overrun);
                }
                gathered.records.push(db, slot, effect, self.effects.log.logs_events());
            }
        } else if self.effects.is_recorded() {
            self.effects.log.push(&self.lane, db, slot, effect);
        }
        if self.effects.feed.is_replica() {
            let is_local = !self.is_link.load(Ordering::Relaxed) || self.is_serving.load(Ordering::Relaxed);
            if is_local {
                self.effects.feed.stop_relaying();
            }
            self.effects.feed.local_expiry.note(db, slot, effect, is_local);
        }
        if !self.effects.feed.covers(slot) {
            return;
        }
        let mut unit = self.unit.lock();
        unit.set_wall_offset(self.effects.clock.wall_offset());
        unit.tell(db, *effect);
        self.pass_on(&mut unit);
    }

    /// Appends the unit to the stream, unless its request is still running.
    #[inline]
    fn pass_on(&self, unit: &mut Unit) {
        if unit.bytes() >= headroom::LARGE / UNIT_COPIES {
            self.admit_large(unit, !unit.is_running());
        }
        if !unit.is_running() && !unit.is_empty() {
            self.feed(unit);
        }
    }

    /// Obtains the memory for a batch to grow, or for its copies once it `is_complete`. Without that, the replicas must resync.
    #[cold]
    fn admit_large(&self, unit: &mut Unit, is_complete: bool) {
        let bytes = unit.bytes();
        let needed = if is_complete { bytes * self.effects.feed.copies() } else { headroom::LARGE };
        let fits = bytes * UNIT_COPIES <= headroom::available_in_system()
            && (headroom::reserve(needed, OnShortage::Overdraw).is_ok() || bytes < headroom::LARGE);
        if !fits {
            tracing::warn!(
                bytes,
                "Disconnecting Redis replicas: the changes of one request do not fit in memory"
            );
            self.effects.feed.dismiss();
            unit.clear();
        }
    }
}

impl EffectSink for Tap {
    #[inline]
    fn emit(&self, db: usize, slot: Slot, effect: &Effect<'_>) {
        self.counters.count_effect();
        if self.effects.is_heard() {
            self.tell(db, slot, effect);
        }
        if self.effects.tracking.is_on() {
            self.invalidator.note(&self.effects.tracking, db, slot, effect);
            if let Effect::Move { db, to, .. } = *effect {
                self.invalidator.note(
                    &self.effects.tracking,
                    db,
                    Slot::of_key(to),
                    &Effect::Delete { key: to },
                );
            }
        }
    }

    fn takes_moves(&self) -> bool {
        self.effects.takes_moves()
    }

    fn log_event(&self, db: usize, event: &Event<'_>) {
        if !self.effects.is_logged() || self.effects.is_closed() {
            return;
        }
        if self.joined.load(Ordering::Relaxed) > 0 {
            self.has_gathered.store(true, Ordering::Relaxed);
            self.gathered.lock().records.push_event(db, event);
        } else {
            self.effects.log.push_event(&self.lane, db, event);
        }
    }

    fn note_read(&self, slot: Option<Slot>) {
        match slot {
            Some(slot) => self.effects.log.note_read(&self.lane, slot),
            None => self.effects.log_all_writes(),
        }
    }

    fn reads_values(&self) -> bool {
        self.effects.is_heard()
    }

    #[inline]
    fn join(&self) {
        let joined = self.joined.load(Ordering::Relaxed);
        self.joined.store(joined + 1, Ordering::Relaxed);
    }

    #[inline]
    fn part(&self) {
        let joined = self.joined.load(Ordering::Relaxed).saturating_sub(1);
        self.joined.store(joined, Ordering::Relaxed);
        if joined == 0 && self.has_gathered.load(Ordering::Relaxed) {
            self.has_gathered.store(false, Ordering::Relaxed);
            let mut gathered = self.gathered.lock();
            if self.effects.disk.is_logging() {
                headroom::reserve(gathered.records.len(), OnShortage::Overdraw)
                    .unwrap_or_else(headroom::log_overrun);
            }
            match self.effects.is_closed() {
                true => *gathered = Group::default(),
                false => self.log_group(&mut gathered, self.effects.logs_groups()),
            }
            gathered.publishing = None;
        }
    }

    fn begin_serving(&self, attempt: u128) {
        self.gathered.lock().begin_serving(attempt);
    }

    fn end_serving(&self, reply: &[u8]) {
        self.gathered.lock().end_serving(reply);
    }

    fn begin(&self, db: usize, running: Running<'_>) {
        self.is_serving.store(matches!(running, Running::Serving), Ordering::Relaxed);
        if self.effects.feed.is_on() {
            self.unit.lock().begin(db, running);
        }
    }

    fn replicate_as(&self, words: &[&[u8]]) {
        let feed = &self.effects.feed;
        // Every such command names its key first.
        if feed.is_on() && words.get(1).is_none_or(|key| feed.slots.contains(Slot::of_key(key))) {
            self.unit.lock().replicate_as(words);
        }
    }

    fn done(&self, succeeded: bool) {
        self.is_serving.store(false, Ordering::Relaxed);
        if self.effects.feed.is_on() {
            self.unit.lock().done(succeeded);
        }
    }

    fn end(&self) {
        let mut unit = self.unit.lock();
        if unit.bytes() >= headroom::LARGE / UNIT_COPIES {
            self.admit_large(&mut unit, true);
        }
        if unit.is_empty() || !self.effects.feed.is_on() || self.effects.is_closed() {
            unit.clear();
        } else {
            self.feed(&mut unit);
        }
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_engine::{Context, Engine, EngineOptions, Rng, Stats};
    use nuthatch_proto::command_table::DataCommand;
    use nuthatch_proto::ids::Timestamp;
    use nuthatch_proto::resp::args::OwnedArgs;
    use nuthatch_proto::resp::{Protocol, ReplyWriter};

    use super::*;
    use crate::effects::log::Found;

    /// Looks where the log ends whenever something changes.
    struct Watched<'a>(&'a Tap, Mutex<Vec<ReplicationOffset>>);

    impl EffectSink for Watched<'_> {
        fn emit(&self, db: usize, slot: Slot, effect: &Effect<'_>) {
            self.0.emit(db, slot, effect);
            self.1.lock().push(self.0.effects.log.end());
        }

        fn join(&self) {
            self.0.join();
        }

        fn part(&self) {
            self.0.part();
        }
    }

    #[test]
    fn what_was_gathered_when_the_feed_is_closed_is_told_to_nobody() {
        let effects = Arc::new(Effects::default());
        effects.keep_log(true);
        effects.feed.set(crate::effects::feed::FOLLOWED, true);
        let tap = Tap::new(Arc::default(), Arc::clone(&effects));
        let write = || tap.emit(0, Slot::of_key(b"a"), &Effect::Delete { key: b"a" });
        let ends = || (effects.log.end(), effects.feed.offset());
        write();
        let before = ends();
        assert!(before.0 > ReplicationOffset(0) && before.1 > 0);
        let together = tap.gather();
        tap.begin(0, Running::Serving);
        write();
        effects.close();
        write();
        drop(together);
        tap.end();
        tap.bring_in();
        assert_eq!(ends(), before);
    }

    #[test]
    fn a_copy_is_given_a_command_whole() {
        let effects = Arc::new(Effects::default());
        effects.keep_log(true);
        let tap = Tap::new(Arc::default(), Arc::clone(&effects));
        let engine = Engine::new(EngineOptions { databases: 1, in_cluster: true, hash_seed: 1 });
        let (mut stats, mut rng) = (Stats::default(), Rng::new(1));
        for (command, words) in [
            (DataCommand::MSet, &["mset", "{a}1", "1", "{a}2", "2"][..]),
            (DataCommand::SAdd, &["sadd", "{a}3", "1", "2", "3"]),
        ] {
            let from = effects.log.end();
            let watched = Watched(&tap, Mutex::default());
            let mut cx = Context::new(Timestamp(1), &watched, &mut stats, &mut rng);
            let args: OwnedArgs = words.iter().collect();
            let mut reply = Vec::new();
            let mut reply = ReplyWriter::new(&mut reply, Protocol::Resp2);
            let ran = engine.execute(&mut cx, 0, command, args.as_args(), Slot::of_key(b"a"), &mut reply);
            assert_eq!(ran, Ok(nuthatch_proto::outcome::Outcome::Done));
            let seen = watched.1.into_inner();
            assert!(seen.len() >= 2 && seen.iter().all(|end| *end == from), "{command:?}: {seen:?}");
            let end = effects.log.end();
            let Found::Records(records) = effects.log.read(from) else { panic!("{command:?} has no effect") };
            assert_eq!(ReplicationOffset(from.0 + records.len() as u64), end);
        }
    }
}
