//! The log of this node's shard: the newest records of effects, by their offsets.
//!
//! A record is made under the lock of its slot, so the records of one slot are in the order of its changes. The log is
//! bounded (`repl-backlog-size`): what is appended pushes the oldest out, unless a replica has [pinned](EffectLog::pin) it.
//! Any other reader that still needed it must resync.
//! A primary's log grows by what its clients change, a replica's by what it was sent ([`EffectLog::extend`]); so a replica that is
//! promoted can go on with those who followed the same primary.
//!
//! Threads that run commands put their records on lanes of their own ([`lane`]), and what a batch changed goes to the end of the
//! log in one piece. Whoever asks where the log ends ([`EffectLog::end`], [`EffectLog::span`]) brings all lanes in first, so
//! nobody outside of this module sees a log that lacks a change that was made.
//!
//! For each slot it is known where its last record ends: from that a copy that has strayed learns which slots it must take anew.
//!
//! Invariants: offsets never fall but by [`EffectLog::restart`] and [`EffectLog::cut`], which only a replica calls; who waits for
//! the log to grow is woken once, until it looks again.
//!
//! Neighbours: `ring` is the memory, `effects/tap` appends, `serve` reads, `link` extends.

pub(crate) mod checkpoints;
pub(crate) mod lane;
mod open_chunk;
pub(crate) mod retention;
pub(super) mod ring;
pub(crate) mod search;

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use bytes::Bytes;
use nuthatch_budget::Account;
use nuthatch_cluster::standby::checkpoint::Table;
use nuthatch_engine::record::{Group, Record};
use nuthatch_engine::{Classes, Padded};
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::Notify;

use self::lane::{Lane, Records, SlotStatus};
use self::ring::{CHUNK, LONG, Ring};
use crate::sys::memory::{self, BUDGET};

/// See the module.
#[derive(Debug)]
pub(crate) struct EffectLog {
    ring: Padded<Mutex<Ring>>,
    subscriber: Option<Arc<dyn Subscriber>>,
    /// How many records came from other nodes.
    received: AtomicU64,
    /// Where that ends, for who does not want to wait for it.
    tip: Padded<AtomicU64>,
    /// The threads' own.
    lanes: Padded<RwLock<Vec<Arc<Lane>>>>,
    slots: Box<[SlotStatus]>,
    /// Somebody has been told that the log has grown, and has not looked since.
    told: AtomicBool,
    grown: Notify,
    /// Held from when records change a slot that arrives until they are here too: whoever copied it between would have them twice.
    pub(crate) staging: Mutex<()>,
    /// Locked after the ring.
    pub(crate) checkpoints: RwLock<Table>,
    /// This process has logged a receipt.
    pub(crate) has_receipts: AtomicBool,
    searches: Mutex<search::Searches>,
    /// The classes of keyspace events that replicas want.
    event_classes: AtomicU32,
}

/// A consumer that must not miss a record, as a reader of the bounded log can.
///
/// It gets records under the lock of the ring: in the log's order, and before any reader sees them. It must not call the log.
pub(super) trait Subscriber: Debug + Send + Sync {
    /// Whether it wants records now.
    fn is_active(&self) -> bool;
    /// Records of this node's writes, which end at that offset.
    fn on_written(&self, records: &[u8], end: u64);
    /// Records from another node, which end at that offset.
    fn on_received(&self, records: &[u8], end: u64);
    /// A change was too large for a record.
    fn on_gap(&self);
    /// Received records emptied a slot. Called without the lock, and also while it is not active.
    fn on_slot_emptied(&self);
}

/// What a reader finds at an offset.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// Whole records from there on.
    Records(Bytes),
    /// The log ends there.
    End,
    /// Nothing: it was pushed out, or never was.
    Gone,
}

impl Default for EffectLog {
    fn default() -> Self {
        Self {
            ring: Padded::default(),
            subscriber: None,
            received: AtomicU64::new(0),
            tip: Padded::default(),
            lanes: Padded::default(),
            slots: (0..SLOT_COUNT).map(|_| SlotStatus::default()).collect(),
            told: AtomicBool::new(false),
            grown: Notify::new(),
            staging: Mutex::new(()),
            checkpoints: RwLock::default(),
            has_receipts: AtomicBool::new(false),
            searches: Mutex::default(),
            event_classes: AtomicU32::new(0),
        }
    }
}

impl EffectLog {
    pub(super) fn with_subscriber(subscriber: Arc<dyn Subscriber>) -> Self {
        Self { subscriber: Some(subscriber), ..Self::default() }
    }

    fn active_subscriber(&self) -> Option<&dyn Subscriber> {
        self.subscriber.as_deref().filter(|subscriber| subscriber.is_active())
    }

    /// The classes of keyspace events that are logged.
    #[inline]
    pub(crate) fn event_classes(&self) -> Classes {
        Classes::from_bits_retain(self.event_classes.load(Ordering::Relaxed))
    }

    #[inline]
    pub(super) fn logs_events(&self) -> bool {
        !self.event_classes().is_empty()
    }

    pub(crate) fn set_event_classes(&self, classes: Classes) {
        if classes != self.event_classes() {
            self.event_classes.store(classes.bits(), Ordering::Relaxed);
        }
    }

    /// Keeps so many bytes from now on.
    pub(crate) fn set_capacity(&self, bytes: usize) {
        let mut ring = self.ring.lock();
        ring.capacity = bytes.max(CHUNK);
        ring.trim();
        self.note(&ring);
    }

    /// Keeps the records from that offset on, even beyond the capacity. The caller makes writers wait, which bounds them.
    pub(crate) fn pin(&self, offset: Option<ReplicationOffset>) {
        let mut ring = self.ring.lock();
        ring.pinned = offset.map(|offset| offset.0);
        let start = ring.start();
        ring.trim();
        if ring.start() != start {
            self.note(&ring);
        }
    }

    /// Gives up the records before that offset, a chunk at a time.
    pub(crate) fn release_before(&self, offset: ReplicationOffset) {
        let mut ring = self.ring.lock();
        ring.release_before(offset.0);
        self.note(&ring);
    }

    /// See [`Ring::release_long`].
    pub(crate) fn release_long(&self, needed: u64, history: usize) {
        let mut ring = self.ring.lock();
        ring.release_long(needed, history);
        self.note(&ring);
    }

    /// Has a replica's default backlog give way to so many bytes from its primary. The replica can free nothing else.
    pub(crate) fn shrink_for(&self, bytes: usize) {
        if bytes as u64 > BUDGET.available() && BUDGET.is_above_limit(0, bytes as u64) {
            let excess = BUDGET.above_target(bytes as u64).min(BUDGET.shrinkable_backlog());
            let mut ring = self.ring.lock();
            ring.shrink_by(excess as usize);
            self.note(&ring);
            drop(ring);
            memory::wake();
        }
    }

    /// Where the log would begin if its capacity were so many bytes.
    pub(crate) fn start_of_last(&self, bytes: usize) -> u64 {
        self.ring.lock().start_of_last(bytes)
    }

    /// How many bytes of records like the present ones fit in so much memory.
    pub(crate) fn fitting_in(&self, memory: usize) -> usize {
        self.ring.lock().fitting_in(memory)
    }

    /// How many bytes are kept at most.
    pub(crate) fn capacity(&self) -> usize {
        self.ring.lock().capacity
    }

    /// Puts records behind the others; where they end.
    fn add(&self, records: &mut Records) -> u64 {
        let mut ring = self.ring.lock();
        if let Some(subscriber) = self.active_subscriber() {
            match records.bytes() {
                Some(bytes) => subscriber.on_written(bytes, ring.end + bytes.len() as u64),
                None => subscriber.on_gap(),
            }
        }
        match records.bytes() {
            Some(bytes) if bytes.len() < LONG => {
                let end = ring.end + bytes.len() as u64;
                Ring::add_and_unlock(ring, bytes, |ring| self.note(ring));
                self.tell();
                return end;
            }
            Some(_) => {
                let bytes = records.take_bytes();
                let room = bytes.capacity();
                ring.add_long(bytes.into(), room);
            }
            // They cannot be told: whoever follows takes the slots anew.
            None => {
                let end = ring.end + 1;
                ring.clear(end);
            }
        }
        let end = ring.end;
        self.note(&ring);
        drop(ring);
        self.tell();
        end
    }

    /// Appends records that were sent here, which stand one behind the other and are whole.
    pub(crate) fn extend(&self, records: &[u8]) {
        self.extend_with(records, |long| (Bytes::copy_from_slice(long), long.len()));
    }

    /// The same of records that nobody changes any more: a long one is not copied.
    pub(crate) fn extend_shared(&self, records: &Bytes) -> u64 {
        // One long record keeps the whole buffer alive.
        let mut uncounted = records.len();
        self.extend_with(records, |long| (records.slice_ref(long), std::mem::take(&mut uncounted)))
    }

    /// Returns where they end. `keep` gives a long record as it is to be stored, and the memory that this takes.
    fn extend_with(&self, records: &[u8], mut keep: impl FnMut(&[u8]) -> (Bytes, usize)) -> u64 {
        let mut ring = self.ring.lock();
        let subscriber = self.active_subscriber();
        let (mut at, mut count) = (0, 0);
        let (mut has_flush, mut added) = (false, 0);
        // Short records are copied in runs, which is several times faster. The pending run is `copied..added`.
        let mut copied = 0;
        // They were checked when they were applied. To read one again may take milliseconds, for which writers would wait.
        while let Ok(Some((slot, taken))) = Record::slot_of(&records[at..]) {
            has_flush |= Record::is_flush(&records[at..at + taken]);
            // A group stays in one chunk, so that this node sends it whole if it is promoted.
            let group = Group::read(&records[at..]).ok().flatten();
            if group.is_some_and(|group| !group.receipts.is_empty()) {
                self.has_receipts.store(true, Ordering::Relaxed);
            }
            let end = added.max(at + group.map_or(taken, Group::encoded_len));
            if copied < added && end > added && end - copied > ring.free_in_chunk() {
                ring.add(&records[copied..added]);
                copied = added;
            }
            if end - added >= LONG {
                let long = &records[added..end];
                let (kept, memory) = match subscriber {
                    // The subscriber gets these records in one piece, so nothing may come between them.
                    Some(_) => keep(long),
                    // What clients append meanwhile is about other slots.
                    None => MutexGuard::unlocked(&mut ring, || keep(long)),
                };
                ring.add_long(kept, memory);
                copied = end;
            }
            added = end;
            let offset = ring.end + (added - copied) as u64;
            (at, count) = (at + taken, count + u64::from(group.is_none()));
            match group.map(|group| group.note) {
                None => {
                    self.slots[slot.index()].written.store(offset, Ordering::Relaxed);
                    if let Some(destination) = Record::destination(&records[at - taken..]) {
                        self.slots[destination.index()].written.store(offset, Ordering::Relaxed);
                    }
                }
                Some([]) => {}
                Some(note) => self.apply_note(note, offset),
            }
        }
        if copied < added {
            ring.add(&records[copied..added]);
        }
        self.received.fetch_add(count, Ordering::Relaxed);
        if at > 0
            && let Some(subscriber) = subscriber
        {
            subscriber.on_received(&records[..at], ring.end);
        }
        self.note(&ring);
        let end = ring.end;
        drop(ring);
        if has_flush && let Some(subscriber) = &self.subscriber {
            subscriber.on_slot_emptied();
        }
        end
    }

    /// Counts a change that would have come through [`Self::extend`] if the log were kept.
    pub(crate) fn count_unrecorded(&self) {
        self.received.fetch_add(1, Ordering::Relaxed);
    }

    /// How many records came from other nodes.
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// A slot was copied at the log's end.
    pub(crate) fn note_copied(&self, slot: Slot) {
        let ring = self.ring.lock();
        self.slots[slot.index()].written.store(ring.end, Ordering::Relaxed);
    }

    /// Begins anew at that offset, without records: any slot may have been written to before.
    pub(crate) fn restart(&self, end: ReplicationOffset) {
        self.bring_in();
        let mut ring = self.ring.lock();
        ring.clear(end.0);
        self.note(&ring);
        self.slots.iter().for_each(|slot| slot.written.store(end.0, Ordering::Relaxed));
    }

    /// Forgets what comes after that offset; the slots that were written to since.
    pub(crate) fn cut(&self, end: ReplicationOffset) -> Vec<Slot> {
        self.bring_in();
        let mut ring = self.ring.lock();
        ring.cut(end.0);
        self.note(&ring);
        let strayed: Vec<Slot> = Slot::all().filter(|slot| self.written(*slot) > end).collect();
        for slot in &strayed {
            self.slots[slot.index()].written.store(end.0, Ordering::Relaxed);
        }
        strayed
    }

    /// Where it ends.
    pub(crate) fn end(&self) -> ReplicationOffset {
        self.bring_in();
        self.appended()
    }

    /// Where it ends without what is on lanes.
    pub(crate) fn appended(&self) -> ReplicationOffset {
        ReplicationOffset(self.ring.lock().end)
    }

    /// The same, as somebody last left it.
    #[inline]
    pub(crate) fn tip(&self) -> ReplicationOffset {
        ReplicationOffset(self.tip.load(Ordering::Acquire))
    }

    /// Says how large it is, and where it ends.
    fn note(&self, ring: &Ring) {
        BUDGET.set(Account::Log, ring.memory() as u64);
        self.tip.store(ring.end, Ordering::Release);
    }

    /// Where its oldest record begins, and where it ends.
    pub(crate) fn span(&self) -> (ReplicationOffset, ReplicationOffset) {
        self.bring_in();
        let ring = self.ring.lock();
        (ReplicationOffset(ring.start()), ReplicationOffset(ring.end))
    }

    /// Where a slot's last record ends; while that is on a lane, later than the log will ever end.
    #[inline]
    pub(crate) fn written(&self, slot: Slot) -> ReplicationOffset {
        ReplicationOffset(self.slots[slot.index()].written.load(Ordering::Relaxed))
    }

    /// The records from there on, as far as one chunk has them.
    pub(crate) fn read(&self, from: ReplicationOffset) -> Found {
        Ring::read_and_unlock(self.ring.lock(), from)
    }

    fn tell(&self) {
        if !self.told.load(Ordering::Relaxed) && !self.told.swap(true, Ordering::AcqRel) {
            self.grown.notify_one();
        }
    }

    /// Waits until something was appended since it was last waited for.
    pub(crate) async fn grown(&self) {
        self.grown.notified().await;
        self.told.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use nuthatch_engine::Effect;

    use super::*;

    fn set(log: &EffectLog, key: &[u8], value: &[u8]) {
        let lane = log.lane();
        log.push(&lane, 0, Slot::of_key(key), &Effect::Set { key, value, deadline: None });
        log.bring_in_from(&lane);
    }

    /// All that a reader gets from there on, and where it ends; `None` if it is gone.
    fn read_on(log: &EffectLog, mut from: ReplicationOffset) -> Option<Vec<u8>> {
        let mut all = Vec::new();
        loop {
            match log.read(from) {
                Found::Records(records) => {
                    from.0 += records.len() as u64;
                    all.extend(records);
                }
                Found::End => return Some(all),
                Found::Gone => return None,
            }
        }
    }

    #[derive(Debug, Default)]
    struct Recorder {
        is_paused: AtomicBool,
        records: Mutex<Vec<u8>>,
        events: Mutex<Vec<&'static str>>,
    }

    impl Recorder {
        fn record(&self, event: &'static str, records: &[u8], end: u64) {
            let mut all = self.records.lock();
            all.extend_from_slice(records);
            assert_eq!(all.len() as u64, end);
            self.events.lock().push(event);
        }
    }

    impl Subscriber for Recorder {
        fn is_active(&self) -> bool {
            !self.is_paused.load(Ordering::Relaxed)
        }

        fn on_written(&self, records: &[u8], end: u64) {
            self.record("written", records, end);
        }

        fn on_received(&self, records: &[u8], end: u64) {
            self.record("received", records, end);
        }

        fn on_gap(&self) {
            self.events.lock().push("gap");
        }

        fn on_slot_emptied(&self) {
            self.events.lock().push("emptied");
        }
    }

    #[test]
    fn the_subscriber_gets_every_record_at_its_offset() {
        let recorder = Arc::new(Recorder::default());
        let log = EffectLog::with_subscriber(recorder.clone());
        log.set_capacity(4 * LONG);
        let mut flush = Vec::new();
        nuthatch_engine::record::append(&mut flush, 0, Slot::of_key(b"a"), &Effect::FlushSlot).unwrap();
        set(&log, b"a", b"1");
        log.extend(&flush);
        set(&log, b"b", &vec![2; LONG]);
        assert!(read_on(&log, ReplicationOffset(0)).unwrap() == *recorder.records.lock());

        recorder.is_paused.store(true, Ordering::Relaxed);
        set(&log, b"a", b"3");
        log.extend(&flush);
        assert_eq!(*recorder.events.lock(), ["written", "received", "emptied", "written", "emptied"]);
    }

    #[test]
    fn a_received_group_is_read_in_one_piece() {
        let (log, mut group, value) = (EffectLog::default(), Vec::new(), vec![0; CHUNK / 3]);
        for key in [b"a", b"b"] {
            let set = nuthatch_engine::Effect::Set { key, value: &value, deadline: None };
            nuthatch_engine::record::append(&mut group, 0, Slot::of_key(key), &set).unwrap();
        }
        Group::wrap(&mut group, None);
        log.set_capacity(4 * CHUNK);
        log.extend(&group.repeat(2));
        for start in [0, group.len() as u64] {
            assert!(log.read(ReplicationOffset(start)) == Found::Records(group.clone().into()));
        }
        assert_eq!((log.received(), log.written(Slot::of_key(b"a"))), (4, log.end()));
    }

    #[test]
    fn what_is_appended_is_read_in_order_from_any_record_on() {
        let log = EffectLog::default();
        log.set_capacity(1 << 20);
        let mut ends = vec![log.end()];
        let mut copy = EffectLog::default();
        for number in 0..3_000u32 {
            set(&log, &number.to_be_bytes(), &[7; 40]);
            ends.push(log.end());
        }
        let all = read_on(&log, ends[0]).expect("all of it");
        for (index, end) in ends.iter().enumerate().step_by(97) {
            let rest = read_on(&log, *end).expect("all of it");
            assert_eq!(rest, all[usize::try_from(end.0).expect("small")..], "from record {index}");
        }
        copy.set_capacity(1 << 20);
        copy.extend(&all);
        assert_eq!((copy.span(), read_on(&copy, ends[0])), (log.span(), Some(all)));
        let slot = Slot::of_key(&7u32.to_be_bytes());
        assert_eq!(copy.written(slot), log.written(slot));
        copy = EffectLog::default();
        assert_eq!(copy.read(ends[1]), Found::Gone, "it never was there");
    }

    #[test]
    fn what_belongs_together_is_read_together() {
        let log = EffectLog::default();
        log.set_capacity(1 << 20);
        set(&log, b"a", &[1; CHUNK - 100]);
        let point = log.end();
        let mut records = Records::default();
        for key in [b"a", b"b"] {
            let effect = &Effect::Set { key, value: &[2; CHUNK], deadline: None };
            records.push(0, Slot::of_key(key), effect, false);
        }
        let len = records.len();
        log.push_all(&log.lane(), &mut records);
        set(&log, b"c", b"3");
        let Found::Records(read) = log.read(point) else { panic!("nothing is there") };
        assert_eq!(read.len(), len);
        let end = ReplicationOffset(point.0 + read.len() as u64);
        assert_eq!((log.written(Slot::of_key(b"a")), log.written(Slot::of_key(b"b"))), (end, end));
        assert!(log.end() > end);
    }

    #[test]
    fn the_oldest_goes_and_the_longest_takes_nobodys_place() {
        let log = EffectLog::default();
        log.set_capacity(2 * CHUNK);
        let fill = |times| (0..times).for_each(|_| set(&log, b"a", &[1; CHUNK / 4]));
        fill(100);
        let (start, end) = log.span();
        assert!(end.0 - start.0 <= 3 * CHUNK as u64, "{start} to {end}");
        assert_eq!(log.read(ReplicationOffset(0)), Found::Gone);
        assert!(read_on(&log, start).is_some());
        set(&log, b"a", &vec![2; 8 * CHUNK]);
        assert!(read_on(&log, start).is_some_and(|records| records.len() > 9 * CHUNK));
        fill(1);
        let Found::Records(long) = log.read(end) else { panic!("it is gone") };
        assert!(long.len() > 8 * CHUNK);
        // Of two long ones, one does.
        set(&log, b"a", &vec![3; 9 * CHUNK]);
        assert_eq!(log.read(end), Found::Gone);
        let point = log.end();
        fill(1);
        set(&log, b"a", &vec![4; 6 * CHUNK]);
        fill(1);
        assert!(read_on(&log, point).is_some_and(|records| records.len() > 6 * CHUNK));
        // When its time has come it goes like all others.
        fill(100);
        let (start, end) = log.span();
        assert!(end.0 - start.0 <= 3 * CHUNK as u64, "{start} to {end}");
    }

    #[test]
    fn a_long_record_is_not_copied_again() {
        let (log, copy) = (EffectLog::default(), EffectLog::default());
        set(&log, b"a", b"1");
        let point = log.end();
        set(&log, b"b", &vec![2; LONG]);
        set(&log, b"c", b"3");
        let read = |log: &EffectLog| match log.read(point) {
            Found::Records(records) => records,
            found @ (Found::End | Found::Gone) => panic!("{found:?}"),
        };
        let long = read(&log);
        assert_eq!((long.as_ptr(), long.len() > LONG), (read(&log).as_ptr(), true));
        copy.restart(point);
        copy.extend_shared(&long);
        assert_eq!(read(&copy).as_ptr(), long.as_ptr());
        assert_eq!(copy.written(Slot::of_key(b"b")), copy.end());
        // It is cut off like any other.
        log.cut(point);
        assert_eq!((log.end(), log.read(point)), (point, Found::End));
        set(&log, b"b", b"4");
        assert!(read(&log).len() < 100);
    }

    #[test]
    fn a_copy_that_has_strayed_learns_which_slots_it_wrote_to_since() {
        let log = EffectLog::default();
        log.set_capacity(1 << 20);
        set(&log, b"a", b"1");
        let point = log.end();
        set(&log, b"b", b"2");
        for _ in 0..1_000 {
            set(&log, b"c", &[3; 100]);
        }
        let mut strayed = log.cut(point);
        strayed.sort_unstable();
        let mut expected = vec![Slot::of_key(b"b"), Slot::of_key(b"c")];
        expected.sort_unstable();
        assert_eq!((strayed, log.end()), (expected, point));
        assert_eq!(log.cut(point), []);
        set(&log, b"d", b"4");
        assert!(read_on(&log, point).is_some_and(|records| !records.is_empty()));
        log.restart(ReplicationOffset(9));
        assert_eq!((log.span().0, log.end()), (ReplicationOffset(9), ReplicationOffset(9)));
        assert_eq!(log.written(Slot::of_key(b"x")), ReplicationOffset(9));
    }

    #[test]
    fn its_memory_is_known_whatever_becomes_of_it() {
        let log = EffectLog::default();
        log.set_capacity(4 * CHUNK);
        let memory = |log: &EffectLog| log.ring.lock().memory();
        let mut points = Vec::new();
        for number in 0..40 {
            set(&log, b"a", &vec![1; CHUNK / 3 + number]);
            points.push(log.end());
            assert!(memory(&log) <= 7 * CHUNK, "{}", memory(&log));
        }
        log.cut(points[37]);
        assert!((3 * CHUNK..=7 * CHUNK).contains(&memory(&log)), "{}", memory(&log));
        log.restart(ReplicationOffset(0));
        assert!(memory(&log) <= 2 * CHUNK, "{}", memory(&log));
    }

    #[test]
    fn a_buffer_that_it_keeps_counts_at_its_real_size() {
        let mut records = Vec::with_capacity(8 * LONG);
        for len in [LONG, CHUNK] {
            let set = Effect::Set { key: b"a", value: &vec![1; len], deadline: None };
            nuthatch_engine::record::append(&mut records, 0, Slot::of_key(b"a"), &set).unwrap();
        }
        let replica = EffectLog::default();
        replica.set_capacity(8 * LONG);
        replica.extend_shared(&Bytes::copy_from_slice(&records));
        assert!(replica.ring.lock().memory() >= records.len() + CHUNK, "the short record is there twice");

        let standby = EffectLog::default();
        standby.append_group(Group::with_note(b"", records));
        let counted = standby.ring.lock().memory();
        let Found::Records(kept) = standby.read(ReplicationOffset(0)) else { panic!("it is gone") };
        drop(standby);
        assert_eq!(kept.try_into_mut().expect("it is the last reference").capacity(), counted);
    }

    #[test]
    fn who_waits_is_woken_by_the_first_of_many() {
        let log = EffectLog::default();
        let is_woken = || log.grown().now_or_never().is_some();
        assert!(!is_woken());
        for writes in [100, 1] {
            (0..writes).for_each(|_| set(&log, b"a", b"1"));
            assert!(is_woken(), "{writes} writes wake nobody");
            assert!(!is_woken(), "{writes} writes wake twice");
        }
    }
}
