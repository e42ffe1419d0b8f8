//! What a replica was sent, on its way into its data.
//!
//! Nearly all of it is applied at once, by the thread that replicates or, in large batches, by the workers ([`parallel`]).
//! What may take long is not: a large value, thousands of its elements, and records
//! that have to wait for a script or a long read of clients here. Another thread does that, and those that come meanwhile
//! queue behind it. They count as held: a node that becomes the primary applies them before it serves ([`Applier::settle`]). So
//! no write waits for the work, and the primary goes on hearing this node.
//!
//! Invariants: records are applied in their order, and are in the log when they are in the data, not before; whoever changes
//! the data or the log in another way has waited for all of them.
//!
//! A primary's thread is as busy: large values that come to it with a slot are applied in the same way.
//!
//! Neighbours: `driver` owns it, `link` stops reading when the queue is full, `migration` stages.

pub(super) mod parallel;

use std::cell::Cell;
use std::collections::VecDeque;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nuthatch_engine::record::{Group, Record};
use nuthatch_engine::{Context, Engine, NoEffects, Rng, Seat, Stats, Unapplied};
use nuthatch_proto::ids::ReplicationOffset;
use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use self::parallel::{Sharing, apply_hidden};
use super::driver::give_up;
use crate::clients::pubsub::Pubsub;
use crate::effects::Effects;
use crate::sys::memory::BUDGET;
use crate::sys::{clock, headroom, workers};

/// What is longer is a large value, or has one: no more short records are sent at a time.
pub(super) const AT_ONCE: usize = 256 * 1024;

/// More records of one slot in a row are the elements of a large value, and take milliseconds however short they are.
const RUN_AT_ONCE: usize = 1024;

/// For how long the thread that replicates waits for clients.
pub(super) const PATIENCE: Duration = Duration::from_millis(2);

/// How long the last append of a series waits for the others. Pings wait behind it.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(20);

/// A pipelined batch that takes this long waits for a slow read or has a large value. Writers must not wait for those.
const STALL_MS: u64 = 100;

/// How much may wait and count as held. Then the primary hears no more than what is applied, and sends no more.
const ROOM: usize = 16 * 1024 * 1024;

/// The same as a divisor of `memory-limit`.
const QUEUES_PER_LIMIT: u64 = 32;

/// How much of the primary's window is read all the same while memory is short. Pings come behind it.
const LATE_MAX: usize = 1024 * 1024;

/// See the module.
pub(super) struct Applier {
    target: Target,
    seat: Seat,
    queue: Arc<Queue>,
    /// Records are queued, so that the next ones are read meanwhile.
    is_pipelining: Cell<bool>,
}

/// Where it goes.
#[derive(Clone)]
struct Target {
    engine: Arc<Engine>,
    effects: Arc<Effects>,
    pubsub: Arc<Pubsub>,
    sharing: Arc<Mutex<Sharing>>,
}

#[derive(Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    /// Nothing waits any more.
    emptied: Condvar,
    /// The same for the replication thread.
    drained: Notify,
    /// The same, but it is kept until the driver waits for it.
    caught_up: Arc<Notify>,
}

/// What waits, and the other thread with it.
#[derive(Default)]
struct Waiting {
    work: VecDeque<Work>,
    bytes: usize,
    /// How much of that came when there was no room.
    late: usize,
    /// The other thread runs. It may still do so after its last answer was heard.
    busy: bool,
    /// Where the log will end, if records of the primary were queued since the thread started.
    end: Option<ReplicationOffset>,
    /// The thread started for pipelining, and not for slow work.
    is_pipeline: bool,
    /// The lease clock when the current work began.
    began: u64,
    /// The lease clock when the current work arrived, if it is the primary's records.
    arrived: Option<u64>,
}

impl Waiting {
    fn is_full(&self) -> bool {
        let by_memory = || BUDGET.process_limit().map_or(u64::MAX, |limit| limit / QUEUES_PER_LIMIT);
        self.work.len() > 1
            && (self.bytes > ROOM || self.bytes as u64 > by_memory() || headroom::must_pause_applying())
    }

    /// Whether only applied records are acknowledged. Otherwise a replica that is slower than the writers would stay a full queue behind.
    fn acknowledges_applied(&self, now: impl FnOnce() -> u64) -> bool {
        self.is_full() || (self.is_pipeline && now() < self.began + STALL_MS)
    }
}

enum Work {
    /// The primary's records, which have to fit, and the lease clock at their arrival.
    Follow(Bytes, u64),
    /// Records for slots that nobody sees yet, and who is told whether they fit.
    Stage(Bytes, oneshot::Sender<Result<usize, Unapplied>>),
    /// A step of a resync, which does not enter the log.
    Resync(Box<dyn FnOnce(&Engine) + Send>),
}

impl Work {
    fn len(&self) -> usize {
        match self {
            Self::Follow(records, _) | Self::Stage(records, _) => records.len(),
            Self::Resync(_) => 0,
        }
    }
}

impl Applier {
    pub(super) fn new(engine: &Arc<Engine>, effects: &Arc<Effects>, pubsub: &Arc<Pubsub>) -> Self {
        let target = Target {
            engine: Arc::clone(engine),
            effects: Arc::clone(effects),
            pubsub: Arc::clone(pubsub),
            sharing: Arc::default(),
        };
        Self { target, seat: engine.seat(), queue: Arc::default(), is_pipelining: Cell::new(false) }
    }

    /// Applies records that begin there, now or behind those that wait. What does not fit ends the process.
    // The instruction check counts it by name.
    #[inline(never)]
    pub(super) fn apply(&self, start: ReplicationOffset, mut records: Bytes) {
        let (busy, queued) = {
            let waiting = self.queue.waiting.lock();
            (waiting.busy, waiting.end)
        };
        let end = queued.unwrap_or_else(|| self.target.effects.log.end());
        if end != start {
            give_up(
                &self.target.effects,
                &format!("the next records start at offset {start}, but the local log ends at {end}"),
            );
        }
        let last = ReplicationOffset(start.0 + records.len() as u64);
        // A wait for memory happens on the other thread, so that this one still answers the primary.
        let is_immediate = !busy
            && !self.is_pipelining.get()
            && !headroom::must_pause_applying()
            && records.len() <= AT_ONCE;
        if is_immediate && self.target.follow_in_parallel(slice::from_ref(&records)) {
            return;
        }
        if is_immediate
            && !has_long_runs(&records)
            && let Some(_turn) = self.seat.turn_within(PATIENCE)
        {
            let applied =
                self.target.apply(&records, |cx| self.target.engine.apply_within(cx, &records, PATIENCE));
            let _ = records.split_to(applied.unwrap_or_else(|why| astray(&self.target.effects, &why)));
        }
        if !records.is_empty() {
            self.put_off(Work::Follow(records, clock::lease()), Some(last));
        }
    }

    /// The same of a large value that comes to slots which nobody sees yet: whether it fits.
    pub(super) fn stage(&self, records: Bytes) -> oneshot::Receiver<Result<usize, Unapplied>> {
        let (told, applied) = oneshot::channel();
        self.put_off(Work::Stage(records, told), None);
        applied
    }

    /// Has the other thread take a step of a resync, in a turn. If the resync is given up meanwhile, [`Self::settle`] waits for it.
    pub(super) fn resync<R: Send + 'static>(
        &self,
        step: impl FnOnce(&Engine, &mut Context<'_>) -> R + Send + 'static,
    ) -> oneshot::Receiver<R> {
        let (told, done) = oneshot::channel();
        let clock = Arc::clone(&self.target.effects.clock);
        let work =
            move |engine: &Engine| _ = told.send(clock.with_context(&NoEffects, |cx| step(engine, cx)));
        self.put_off(Work::Resync(Box::new(work)), None);
        done
    }

    fn put_off(&self, work: Work, end: Option<ReplicationOffset>) {
        let mut waiting = self.queue.waiting.lock();
        if waiting.is_full() {
            waiting.late += work.len();
        }
        waiting.bytes += work.len();
        waiting.work.push_back(work);
        waiting.end = end.or(waiting.end);
        if !std::mem::replace(&mut waiting.busy, true) {
            waiting.is_pipeline = end.is_some() && self.is_pipelining.get();
            waiting.began = clock::lease();
            let (target, queue) = (self.target.clone(), Arc::clone(&self.queue));
            spawn_blocking(move || target.work_off(&queue));
        }
    }

    /// Precedes each append. One with more behind it needs no acknowledgement, so it can be queued. The last of such a series
    /// gets a wait for the queue, so that the acknowledgement still means that clients can read the records.
    pub(super) fn before_append(&self, has_more: bool) -> Option<impl Future<Output = ()> + use<>> {
        let was_pipelining = self.is_pipelining.replace(has_more && parallel::has_workers());
        let queue = (was_pipelining && !has_more).then(|| Arc::clone(&self.queue))?;
        Some(async move {
            let drained = queue.drained.notified();
            if queue.waiting.lock().busy {
                let _ = timeout(DRAIN_TIMEOUT, drained).await;
            }
        })
    }

    pub(super) fn set_has_readers(&self, has_readers: bool) {
        self.target.sharing.lock().has_readers = has_readers;
    }

    /// Whether records wait.
    pub(super) fn is_behind(&self) -> bool {
        self.queue.waiting.lock().busy
    }

    /// The lease clock up to which all that arrived is applied, if that is known. The latest frame came at `heard`.
    pub(super) fn applied_until(&self, heard: u64) -> Option<u64> {
        let waiting = self.queue.waiting.lock();
        if waiting.busy { waiting.arrived } else { Some(heard) }
    }

    /// Up to where records count as held, if not all do.
    pub(super) fn held(&self) -> Option<ReplicationOffset> {
        self.queue
            .waiting
            .lock()
            .acknowledges_applied(clock::lease)
            .then(|| self.target.effects.log.appended())
    }

    /// Up to where clients can read the primary's records, if some of those wait.
    pub(super) fn applied(&self) -> Option<ReplicationOffset> {
        let has_queued = self.queue.waiting.lock().end.is_some();
        has_queued.then(|| self.target.effects.log.appended())
    }

    /// Is notified when the last of the primary's records that waited is applied.
    pub(super) fn caught_up(&self) -> Arc<Notify> {
        Arc::clone(&self.queue.caught_up)
    }

    /// Whether further records must wait in the socket.
    pub(super) fn is_flooded(&self) -> bool {
        let late = self.queue.waiting.lock().late;
        late > ROOM || (late > LATE_MAX && headroom::must_pause_applying())
    }

    /// Waits until nothing waits.
    pub(super) fn settle(&self) {
        self.settled()();
    }

    /// The same wait, for another thread.
    pub(super) fn settled(&self) -> impl FnOnce() + Send + use<> {
        let queue = Arc::clone(&self.queue);
        move || queue.emptied.wait_while(&mut queue.waiting.lock(), |waiting| waiting.busy)
    }
}

/// Whether more records follow one of the same slot than the thread that replicates has the time for.
pub(super) fn has_long_runs(mut records: &[u8]) -> bool {
    // Hardly any is shorter.
    if records.len() <= 8 * RUN_AT_ONCE {
        return false;
    }
    let (mut last, mut count) = (None, 0);
    while let Ok(Some((slot, length))) = Record::slot_of(records) {
        count += usize::from(!Group::starts(records) && last.replace(slot) == Some(slot));
        records = &records[length..];
    }
    count > RUN_AT_ONCE
}

fn starts_long(records: &[u8]) -> bool {
    matches!(Record::slot_of(records), Ok(Some((_, len))) if len > AT_ONCE)
}

/// Ends the process.
fn astray(effects: &Effects, why: &Unapplied) -> ! {
    give_up(effects, &format!("cannot apply the primary's records: {why}"))
}

impl Target {
    /// Has records applied, in a turn of the caller, and appends as many to the log; how many bytes they took.
    fn apply(
        &self,
        records: &Bytes,
        apply: impl FnOnce(&mut Context<'_>) -> Result<usize, Unapplied>,
    ) -> Result<usize, Unapplied> {
        let (mut stats, mut rng) = (Stats::default(), Rng::new(0));
        let cx = Context::new(self.effects.clock.now(), &NoEffects, &mut stats, &mut rng);
        let applied = apply(&mut cx.with_notices(&*self.pubsub, self.pubsub.classes()))?;
        self.effects.log.extend_shared(&records.slice(..applied));
        Ok(applied)
    }

    /// Applies all that waits.
    fn work_off(&self, queue: &Queue) {
        let (seat, staging_seat) = (self.engine.seat(), self.engine.hidden_seat());
        while let Some(work) = queue.next() {
            // Collections take more than their records.
            let needed = 2 * work.len();
            if matches!(work, Work::Follow(..)) {
                self.effects.log.shrink_for(needed);
            }
            headroom::pause_applying();
            let _promised = headroom::scope();
            headroom::reserve_for_primary(needed).unwrap_or_else(headroom::log_overrun);
            match work {
                Work::Resync(step) => {
                    let _turn = seat.turn();
                    step(&self.engine);
                }
                // Who does not want to know any more has seen to the slots.
                Work::Stage(records, told) => {
                    _ = told.send(self.stage(&staging_seat, &records));
                    workers::yield_to_requests();
                }
                Work::Follow(records, _) => {
                    let round = queue.join(records, self.follow_round_len());
                    if round.len() == 1 || !self.follow_in_parallel(&round) {
                        for records in round {
                            self.follow(&seat, &records);
                        }
                    }
                }
            }
        }
    }

    fn follow(&self, seat: &Seat, records: &Bytes) {
        if self.follow_in_parallel(slice::from_ref(records)) {
            return;
        }
        let prepared = self.engine.prepare(records);
        let _turn = seat.turn();
        match self.apply(records, |cx| self.engine.apply_prepared(cx, prepared)) {
            Ok(applied) if applied == records.len() => {}
            Ok(_) => give_up(&self.effects, "the last record of a batch is incomplete"),
            Err(why) => astray(&self.effects, &why),
        }
    }

    /// Applies records to slots that nobody sees yet, of a node that may have replicas.
    fn stage(&self, seat: &Seat, records: &Bytes) -> Result<usize, Unapplied> {
        // Nothing long is copied in the turn: scripts wait for its end.
        let prepared = self.engine.prepare(records);
        let _apart = self.effects.log.staging.lock();
        let _turn = seat.turn();
        let apply = |cx: &mut Context<'_>| match starts_long(records) {
            true => self.engine.apply_prepared(cx, prepared),
            false => apply_hidden(&self.engine, &self.effects, slice::from_ref(records)),
        };
        if self.effects.is_recorded() {
            self.apply(records, apply)
        } else {
            self.effects.clock.with_context(&NoEffects, apply)
        }
    }
}

/// Applies records to slots that nobody sees yet, and has the replicas do the same. The caller has a turn, and
/// [`EffectLog::staging`](crate::effects::log::EffectLog::staging).
pub(super) fn stage(engine: &Engine, effects: &Effects, records: &[u8]) -> Result<usize, Unapplied> {
    let applied = effects.clock.with_context(&NoEffects, |cx| engine.apply(cx, records))?;
    if effects.is_recorded() {
        effects.log.extend(&records[..applied]);
    }
    Ok(applied)
}

impl Queue {
    /// A primary's batch, and those behind it that fit in a round of that length.
    fn join(&self, first: Bytes, round_len: usize) -> Vec<Bytes> {
        let mut waiting = self.waiting.lock();
        let mut len = first.len();
        let mut round = vec![first];
        while let Some(Work::Follow(records, _)) = waiting.work.front()
            && len + records.len() <= round_len
        {
            len += records.len();
            round.push(records.clone());
            waiting.bytes -= records.len();
            waiting.work.pop_front();
        }
        round
    }

    /// The next work; if there is none, that is the end of it.
    fn next(&self) -> Option<Work> {
        let mut waiting = self.waiting.lock();
        let work = waiting.work.pop_front();
        waiting.bytes -= work.as_ref().map_or(0, Work::len);
        if !waiting.is_full() {
            waiting.late = 0;
        }
        waiting.began = clock::lease();
        waiting.arrived = if let Some(Work::Follow(_, arrived)) = work { Some(arrived) } else { None };
        if work.is_none() {
            if waiting.end.is_some() {
                self.caught_up.notify_one();
            }
            waiting.is_pipeline = false;
            (waiting.busy, waiting.end) = (false, None);
            self.emptied.notify_all();
            self.drained.notify_waiters();
        }
        work
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_engine::record::append;
    use nuthatch_engine::{Effect, EngineOptions};
    use nuthatch_proto::slot::Slot;

    use super::*;

    fn records(values: &[(&[u8], &[u8])]) -> Bytes {
        let mut records = Vec::new();
        for &(key, value) in values {
            let effect = Effect::Set { key, value, deadline: None };
            append(&mut records, 0, Slot::of_key(key), &effect).expect("it is short enough");
        }
        records.into()
    }

    fn applier() -> (Arc<Engine>, Applier) {
        let engine = Arc::new(Engine::new(EngineOptions { databases: 1, in_cluster: true, hash_seed: 1 }));
        let applier = Applier::new(&engine, &Arc::default(), &Arc::default());
        (engine, applier)
    }

    #[test]
    fn what_does_not_take_long_is_there_at_once() {
        let (engine, applier) = applier();
        let few = records(&[(b"a", b"1"), (b"b", b"2")]);
        let end = ReplicationOffset(few.len() as u64);
        applier.apply(ReplicationOffset(0), few);
        assert_eq!((applier.is_behind(), applier.target.effects.log.end()), (false, end));
        assert_eq!(engine.count_keys_in_slot(0, Slot::of_key(b"b")), 1);
    }

    #[test]
    fn many_records_take_long_if_they_are_of_one_slot() {
        let of = |keys: &[&[u8]], times| {
            records(&keys.repeat(times).iter().map(|key| (*key, &b"1"[..])).collect::<Vec<_>>())
        };
        assert!(has_long_runs(&of(&[b"a"], 2 * RUN_AT_ONCE)));
        assert!(
            !has_long_runs(&of(&[b"a"], RUN_AT_ONCE)) && !has_long_runs(&of(&[b"a", b"b"], 2 * RUN_AT_ONCE))
        );
    }

    #[tokio::test]
    async fn who_is_in_the_way_holds_up_what_comes_and_not_the_thread() {
        let (engine, applier) = applier();
        let (first, second) = (records(&[(b"a", b"1")]), records(&[(b"a", b"2"), (b"b", &[3; 2 * AT_ONCE])]));
        let mut end = ReplicationOffset(0);
        let seat = engine.seat();
        engine.alone(&seat, || {
            for records in [&first, &second] {
                applier.apply(end, records.clone());
                end.0 += records.len() as u64;
            }
            assert_eq!((applier.is_behind(), applier.target.effects.log.end()), (true, ReplicationOffset(0)));
        });
        // Long ones wait even if nobody is in the way.
        applier.apply(end, records(&[(b"c", &[3; 2 * AT_ONCE])]));
        applier.settle();
        assert!(!applier.is_behind() && applier.target.effects.log.end() > end);
        assert_eq!([b"a", b"b", b"c"].map(|key| engine.count_keys_in_slot(0, Slot::of_key(key))), [1; 3]);
    }

    #[tokio::test]
    async fn what_there_is_no_room_for_is_not_confirmed() {
        let (engine, applier) = applier();
        let large = records(&[(b"a", &[3; ROOM])]);
        let length = large.len() as u64;
        let seat = engine.seat();
        engine.alone(&seat, || {
            let send = |at| {
                applier.apply(ReplicationOffset(at * length), large.clone());
                (applier.held(), applier.is_flooded())
            };
            assert_eq!([send(0).1, send(1).1], [false; 2], "the primary could not know");
            // The other thread takes the first out of the line at some time.
            send(2);
            assert_eq!(send(3), (Some(ReplicationOffset(0)), true));
        });
        applier.settle();
        assert_eq!((applier.held(), applier.is_flooded()), (None, false));
        assert_eq!(applier.target.effects.log.end(), ReplicationOffset(4 * length));
    }

    #[tokio::test]
    async fn pipelined_records_are_acknowledged_when_they_are_applied_or_stalled() {
        for is_pipelining in [true, false] {
            let (engine, applier) = applier();
            applier.is_pipelining.set(is_pipelining);
            let sent = clock::lease();
            engine.stand_still(|| {
                applier.apply(ReplicationOffset(0), records(&[(b"a", b"1")]));
                let waiting = applier.queue.waiting.lock();
                assert_eq!(waiting.acknowledges_applied(|| waiting.began), is_pipelining);
                assert!(!waiting.acknowledges_applied(|| waiting.began + STALL_MS));
                drop(waiting);
                // A queue that never empties must not make the replica too old to read.
                assert!(applier.queue.next().is_some());
                assert!((Some(sent)..Some(u64::MAX)).contains(&applier.applied_until(u64::MAX)));
            });
            applier.settle();
            assert_eq!((applier.held(), applier.applied_until(7)), (None, Some(7)));
        }
    }

    #[tokio::test]
    async fn the_log_may_move_on_before_the_thread_of_a_resync_has_ended() {
        let (engine, applier) = applier();
        let (during, after) = (records(&[(b"a", b"1")]), records(&[(b"b", b"2")]));
        let start = ReplicationOffset(during.len() as u64);
        let seat = engine.seat();
        engine.alone(&seat, || {
            drop(applier.resync(|_, _| ()));
            applier.target.effects.log.extend(&during);
            applier.apply(start, after.clone());
        });
        applier.settle();
        assert_eq!(applier.target.effects.log.end().0, start.0 + after.len() as u64);
    }

    #[tokio::test]
    async fn who_stages_hears_whether_it_fits() {
        let (engine, applier) = applier();
        let fits = records(&[(b"a", b"1")]);
        assert_eq!(applier.stage(fits.clone()).await, Ok(Ok(fits.len())));
        assert_eq!(engine.count_keys_in_slot(0, Slot::of_key(b"a")), 1);
        assert_eq!(applier.target.effects.log.end(), ReplicationOffset(0), "there is no replica");
        applier.target.effects.keep_log(true);
        let mut gone = Vec::new();
        append(&mut gone, 0, Slot::of_key(b"b"), &Effect::Delete { key: b"b" }).expect("it is short enough");
        assert!(matches!(applier.stage(gone.into()).await, Ok(Err(Unapplied::Diverged { at: 0, .. }))));
        assert_eq!(applier.stage(fits.clone()).await, Ok(Ok(fits.len())));
        assert_eq!(applier.target.effects.log.end(), ReplicationOffset(fits.len() as u64));
    }
}
