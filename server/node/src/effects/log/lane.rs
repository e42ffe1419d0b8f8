//! Where the records of one thread wait until what it does now is done.
//!
//! Threads that append one by one take the log's end from each other for every record. So each has a lane, and brings in what
//! gathered there when a batch ends ([`EffectLog::bring_in_from`]), before any reply is sent.
//!
//! Every prefix of the log must still be a state that fits all replies. So a lane with records *claims* each slot that its thread
//! writes or reads, until it is brought in. Another thread brings it in before writing a claimed slot, and when it reads a slot
//! whose last record waits there. This is two-phase locking in which nobody waits: only lanes without a conflict pass each other.
//! A read on an empty lane needs no claim, because its place is the end of the log.
//!
//! Invariants: claims are taken and released under the lock of their lane. A claim covers a slot in all databases, so the slot's
//! lock does not protect it. Locks are taken in the order slot, lanes by ascending ID, ring.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use nuthatch_engine::{Effect, Event, prefetch_value, record};
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::slot::Slot;
use parking_lot::{Mutex, MutexGuard};

use super::EffectLog;
use super::ring::{CHUNK, LONG};
use crate::sys::memory::Exempt;

/// In place of an offset: the slot's last record waits on a lane.
const WAITS: u64 = 1 << 63;

/// In place of a lane's ID.
const UNCLAIMED: usize = 0;

/// Reserved beside a long value, or the rest of its record would double the buffer.
const OTHER_FIELDS: usize = 1024;

/// Records that are to stand one behind the other.
#[derive(Debug, Default)]
pub(crate) struct Records {
    bytes: Vec<u8>,
    /// Which slots they are of. On a lane, also those that were only read.
    slots: Vec<Slot>,
    /// One of them cannot be told.
    broken: bool,
    /// Covers a large buffer until the ring accounts for it.
    exempt: Exempt,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Lane {
    /// Its index plus 1.
    id: usize,
    has_records: AtomicBool,
    /// How many bytes have gone from it to the log.
    logged: AtomicU64,
    records: Mutex<Records>,
}

/// What the log knows of one slot, within one cache line.
#[derive(Debug, Default)]
#[repr(align(16))]
pub(super) struct SlotStatus {
    /// Where its last record ends, or later; 0 if there was none, or [`WAITS`]. A thread that has seen a change under the slot's
    /// lock finds it here too.
    pub(super) written: AtomicU64,
    /// The ID of the lane that claims it.
    claim: AtomicUsize,
}

impl Lane {
    #[inline]
    pub(crate) fn logged(&self) -> u64 {
        self.logged.load(Ordering::Relaxed)
    }
}

impl SlotStatus {
    /// Whether that lane, which is locked, has the claim now.
    #[inline]
    fn try_claim(&self, lane: &Lane) -> bool {
        let claim = self.claim.load(Ordering::Relaxed);
        claim == lane.id
            || self.claim.compare_exchange(UNCLAIMED, lane.id, Ordering::Acquire, Ordering::Relaxed).is_ok()
    }
}

impl Records {
    /// Adds a change. `is_announced`: its events follow.
    pub(crate) fn push(&mut self, db: usize, slot: Slot, effect: &Effect<'_>, is_announced: bool) {
        if self.bytes.len() + effect.weight() > CHUNK {
            self.grow_for(effect);
        }
        let begin = self.bytes.len();
        self.broken |= record::append(&mut self.bytes, db, slot, effect).is_err();
        if is_announced {
            record::mark_announced(&mut self.bytes[begin..]);
        }
        self.note_slot(slot);
        if let Effect::Move { to, .. } = effect {
            self.note_slot(Slot::of_key(to));
        }
    }

    /// Adds a keyspace event.
    pub(crate) fn push_event(&mut self, db: usize, event: &Event<'_>) {
        let slot = Slot::of_key(event.key);
        self.broken |= record::append_event(&mut self.bytes, db, slot, event).is_err();
        self.note_slot(slot);
    }

    #[inline]
    fn note_slot(&mut self, slot: Slot) {
        if self.slots.last() != Some(&slot) {
            self.slots.push(slot);
        }
    }

    /// Makes them a group if they change several slots or databases.
    pub(crate) fn group(&mut self) {
        record::Group::wrap(&mut self.bytes, None);
    }

    /// The size of the new buffer, if this change needs one.
    pub(crate) fn growth_for(&self, effect: &Effect<'_>) -> Option<usize> {
        self.growth(effect.weight() + OTHER_FIELDS)
    }

    /// The same for so many more bytes.
    pub(crate) fn growth(&self, more: usize) -> Option<usize> {
        let (needed, capacity) = (self.bytes.len() + more, self.bytes.capacity());
        (needed > capacity).then(|| needed.max(2 * capacity))
    }

    #[cold]
    fn grow_for(&mut self, effect: &Effect<'_>) {
        self.exempt.resize(self.growth_for(effect).unwrap_or(self.bytes.capacity()));
        // An object's weight is its memory, which can be many times its record.
        if !matches!(effect, Effect::SetObject { .. }) {
            self.bytes.reserve(effect.weight() + OTHER_FIELDS);
        }
    }

    /// How many bytes there are.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The records, if all can be told.
    pub(super) fn bytes(&self) -> Option<&[u8]> {
        (!self.broken).then_some(&self.bytes)
    }

    /// Takes them away, if all can be told. The slots stay.
    pub(super) fn take_bytes(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes)
    }

    /// Takes what others are, which go behind these.
    fn absorb(&mut self, others: &mut Self) {
        if self.is_empty() {
            std::mem::swap(self, others);
        } else {
            self.bytes.extend_from_slice(&others.bytes);
            self.slots.extend_from_slice(&others.slots);
            self.broken |= others.broken;
        }
        others.clear();
    }

    /// Drops them, and the memory if it was much.
    fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(CHUNK);
        self.slots.clear();
        self.slots.shrink_to(CHUNK);
        self.broken = false;
        self.exempt.resize(0);
    }
}

impl EffectLog {
    /// A lane for a thread, which may be one that another has left.
    pub(crate) fn lane(&self) -> Arc<Lane> {
        let mut lanes = self.lanes.write();
        if let Some(left) = lanes.iter().find(|lane| Arc::strong_count(lane) == 1) {
            return Arc::clone(left);
        }
        let lane = Arc::new(Lane {
            id: lanes.len() + 1,
            has_records: AtomicBool::new(false),
            logged: AtomicU64::new(0),
            records: Mutex::default(),
        });
        lanes.push(Arc::clone(&lane));
        lane
    }

    /// A thread is about to change those slots: others have done so since, and their marks are far away.
    pub(crate) fn look_ahead(&self, slots: impl Iterator<Item = Slot>) {
        slots.for_each(|slot| prefetch_value(&self.slots[slot.index()]));
    }

    /// Puts a change on the lane. Called under the lock of its slot.
    pub(crate) fn push(&self, lane: &Lane, db: usize, slot: Slot, effect: &Effect<'_>) {
        if effect.weight() >= LONG || matches!(effect, Effect::Move { .. }) {
            return self.push_apart(lane, db, slot, effect);
        }
        let mut records = self.lock_to_write(lane, &[slot]);
        records.push(db, slot, effect, self.logs_events());
        if records.len() >= CHUNK {
            self.take(lane, &mut records);
        }
    }

    /// The same for one that claims two slots, or whose record takes a while to write: who brings the lanes in does not wait for it.
    #[cold]
    fn push_apart(&self, lane: &Lane, db: usize, slot: Slot, effect: &Effect<'_>) {
        let mut apart = Records::default();
        apart.push(db, slot, effect, self.logs_events());
        self.push_all(lane, &mut apart);
    }

    /// Puts a keyspace event on the lane. Called under the lock of its slot.
    pub(crate) fn push_event(&self, lane: &Lane, db: usize, event: &Event<'_>) {
        self.lock_to_write(lane, &[Slot::of_key(event.key)]).push_event(db, event);
    }

    /// Puts changes on the lane that belong together: who reads one of them reads all. Called under the locks of their slots.
    pub(crate) fn push_all(&self, lane: &Lane, changes: &mut Records) {
        if changes.len() >= LONG {
            // Behind nothing they need not be copied.
            self.bring_in_from(lane);
        }
        let mut records = self.lock_to_write(lane, &changes.slots);
        records.absorb(changes);
        if records.len() >= CHUNK {
            self.take(lane, &mut records);
        }
    }

    /// The same with receipts, for which there need be no changes.
    pub(crate) fn push_with_receipts(&self, lane: &Lane, changes: &mut Records, receipts: &[u8]) {
        if !self.has_receipts.load(Ordering::Relaxed) {
            self.has_receipts.store(true, Ordering::Relaxed);
        }
        record::Group::wrap(&mut changes.bytes, Some(receipts));
        if !changes.is_empty() {
            return self.push_all(lane, changes);
        }
        self.bring_in_from(lane);
        self.add(changes);
        changes.clear();
    }

    /// Locks the lane with claims on those slots. The caller must add a record for each.
    #[inline]
    fn lock_to_write<'l>(&self, lane: &'l Lane, slots: &[Slot]) -> MutexGuard<'l, Records> {
        slots.iter().for_each(|slot| self.make_way(lane, *slot));
        let mut records = lane.records.lock();
        if !slots.iter().all(|slot| self.slots[slot.index()].try_claim(lane)) {
            drop(records);
            records = self.force_claims(lane, slots);
        }
        debug_assert!(
            slots.iter().all(|slot| self.slots[slot.index()].claim.load(Ordering::Relaxed) == lane.id),
            "a lane takes records only of slots that it claims, so the log keeps their order"
        );
        lane.has_records.store(true, Ordering::Relaxed);
        slots.iter().for_each(|slot| self.slots[slot.index()].written.store(WAITS, Ordering::Release));
        records
    }

    /// Claims slots after a thread in another database was faster. A retry could lose again, so this stops and empties all lanes.
    /// Any claim that is left then belongs to a thread on its way here.
    #[cold]
    fn force_claims<'l>(&self, lane: &'l Lane, slots: &[Slot]) -> MutexGuard<'l, Records> {
        let lanes = self.lanes.read();
        let _lower: Vec<_> = lanes[..lane.id - 1].iter().map(|other| self.lock_empty(other)).collect();
        let records = self.lock_empty(lane);
        let _higher: Vec<_> = lanes[lane.id..].iter().map(|other| self.lock_empty(other)).collect();
        slots.iter().for_each(|slot| self.slots[slot.index()].claim.store(lane.id, Ordering::Release));
        records
    }

    fn lock_empty<'l>(&self, lane: &'l Lane) -> MutexGuard<'l, Records> {
        let mut records = lane.records.lock();
        self.take(lane, &mut records);
        records
    }

    /// Brings in the other lane that claims the slot, if there is one.
    #[inline]
    fn make_way(&self, lane: &Lane, slot: Slot) {
        let claim = self.slots[slot.index()].claim.load(Ordering::Acquire);
        if claim != UNCLAIMED && claim != lane.id {
            self.bring_in_from(&self.lanes.read()[claim - 1]);
        }
    }

    /// Orders the lane's later records behind the slot's last write, and its earlier ones before the slot's next write. Called
    /// while no other thread can change what was read.
    #[inline]
    pub(crate) fn note_read(&self, lane: &Lane, slot: Slot) {
        let status = &self.slots[slot.index()];
        if status.claim.load(Ordering::Acquire) == lane.id {
            return;
        }
        if status.written.load(Ordering::Acquire) == WAITS {
            self.make_way(lane, slot);
        }
        if lane.has_records.load(Ordering::Acquire) {
            let mut records = lane.records.lock();
            match !records.is_empty() && status.try_claim(lane) {
                true => records.slots.push(slot),
                false => self.take(lane, &mut records),
            }
        }
    }

    /// Appends what is on the lane.
    pub(crate) fn bring_in_from(&self, lane: &Lane) {
        if lane.has_records.load(Ordering::Acquire) {
            self.take(lane, &mut lane.records.lock());
        }
    }

    /// Appends what is on any lane.
    pub(in crate::effects) fn bring_in(&self) {
        for lane in &*self.lanes.read() {
            self.bring_in_from(lane);
        }
    }

    /// Where the last record ends of a slot that somebody has looked at who has this lane; none if it waits there.
    #[inline]
    pub(crate) fn seen(&self, lane: &Lane, slot: Slot) -> Option<ReplicationOffset> {
        let written = self.written(slot);
        if written.0 == WAITS { self.seen_on_lane(lane, slot) } else { Some(written) }
    }

    fn seen_on_lane(&self, lane: &Lane, slot: Slot) -> Option<ReplicationOffset> {
        if self.slots[slot.index()].claim.load(Ordering::Relaxed) == lane.id {
            return None;
        }
        self.make_way(lane, slot);
        Some(self.appended())
    }

    fn take(&self, lane: &Lane, records: &mut Records) {
        if records.is_empty() {
            return;
        }
        lane.logged.store(lane.logged() + records.len() as u64, Ordering::Relaxed);
        let end = self.add(records);
        for slot in &records.slots {
            let status = &self.slots[slot.index()];
            // One that stands here twice may be another lane's since.
            if status.claim.load(Ordering::Relaxed) == lane.id {
                if status.written.load(Ordering::Relaxed) == WAITS {
                    status.written.store(end, Ordering::Release);
                }
                status.claim.store(UNCLAIMED, Ordering::Release);
            }
        }
        records.clear();
        lane.has_records.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use nuthatch_engine::record::Record;

    use super::*;
    use crate::effects::log::Found;

    const KEYS: [&[u8]; 3] = [b"a", b"b", b"c"];

    fn set(key: &[u8], count: u32) -> (Slot, [u8; 4]) {
        (Slot::of_key(key), count.to_be_bytes())
    }

    /// What records tell: of which slot, and the number that was set.
    fn changes(records: &[u8]) -> impl Iterator<Item = (Slot, u32)> {
        let mut rest = records;
        std::iter::from_fn(move || {
            let (record, taken) = Record::read(rest).expect("they are whole")?;
            let count = u32::from_be_bytes(*rest[..taken].last_chunk().expect("four bytes"));
            rest = &rest[taken..];
            Some((record.slot, count))
        })
    }

    #[test]
    fn records_of_a_slot_stand_in_the_order_of_its_changes_whoever_made_them() {
        let log = EffectLog::default();
        log.set_capacity(64 << 20);
        let slots = KEYS.map(|_| Mutex::new(0));
        let done = AtomicBool::new(false);
        std::thread::scope(|threads| {
            let writers: Vec<_> = (0..3)
                .map(|thread| {
                    let (log, slots) = (&log, &slots);
                    threads.spawn(move || {
                        let (lane, mut apart) = (log.lane(), Records::default());
                        for turn in 0..20_000 {
                            let which = (turn * 7 + thread) % KEYS.len();
                            let mut count = slots[which].lock();
                            *count += 1;
                            let (slot, value) = set(KEYS[which], *count);
                            let effect = &Effect::Set { key: KEYS[which], value: &value, deadline: None };
                            match turn % 11 {
                                0 => {
                                    apart.push(0, slot, effect, false);
                                    log.push_all(&lane, &mut apart);
                                }
                                _ => log.push(&lane, 0, slot, effect),
                            }
                            let seen = log.seen(&lane, slot);
                            assert!(seen.is_none_or(|seen| seen <= log.appended()), "{seen:?}");
                            drop(count);
                            if turn % 16 == 0 {
                                log.bring_in_from(&lane);
                            }
                        }
                    })
                })
                .collect();
            threads.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    log.end();
                }
            });
            writers.into_iter().for_each(|writer| writer.join().expect("it ends well"));
            done.store(true, Ordering::Relaxed);
        });
        let (mut at, end) = (ReplicationOffset(0), log.end());
        let mut last = HashMap::new();
        while let Found::Records(records) = log.read(at) {
            for (slot, count) in changes(&records) {
                assert_eq!(last.insert(slot, count).unwrap_or(0) + 1, count, "slot {slot}");
            }
            at.0 += records.len() as u64;
        }
        assert_eq!(at, end);
        assert!(KEYS.iter().all(|key| log.written(Slot::of_key(key)) <= end));
        assert_eq!(last.into_values().sum::<u32>(), 60_000);
    }

    #[test]
    fn what_a_thread_changed_stands_in_that_order_alone_or_together() {
        let log = EffectLog::default();
        log.set_capacity(1 << 20);
        let (lane, mut together) = (log.lane(), Records::default());
        for (count, key) in (1..).zip(KEYS) {
            let (slot, value) = set(key, count);
            let effect = &Effect::Set { key, value: &value, deadline: None };
            match count {
                2 => {
                    together.push(0, slot, effect, false);
                    log.push_all(&lane, &mut together);
                    assert_eq!(together.len(), 0);
                }
                _ => log.push(&lane, 0, slot, effect),
            }
        }
        log.end();
        let Found::Records(records) = log.read(ReplicationOffset(0)) else { panic!("nothing is there") };
        assert_eq!(changes(&records).map(|(_, count)| count).collect::<Vec<_>>(), [1, 2, 3]);
    }

    #[test]
    fn a_lane_that_loses_a_claim_to_another_database_follows_the_winner() {
        let log = EffectLog::default();
        let [winner, loser, next] = [(); 3].map(|()| log.lane());
        let slot = Slot::of_key(b"a");
        let effect = |value| Effect::Set { key: b"a", value, deadline: None };
        log.push(&winner, 1, slot, &effect(&[0, 0, 0, 1]));
        assert!(!log.slots[slot.index()].try_claim(&loser));
        drop(log.force_claims(&loser, &[slot]));
        // The loser's claim covers no record yet, so this lane has to force its own.
        log.push(&next, 2, slot, &effect(&[0, 0, 0, 2]));
        log.push(&loser, 0, slot, &effect(&[0, 0, 0, 3]));
        assert_eq!(log.end(), log.written(slot));
        let Found::Records(records) = log.read(ReplicationOffset(0)) else { panic!("nothing is there") };
        assert_eq!(changes(&records).map(|(_, count)| count).collect::<Vec<_>>(), [1, 2, 3]);
    }

    #[test]
    fn a_slot_that_was_only_read_does_not_count_as_written() {
        let log = EffectLog::default();
        let lane = log.lane();
        let read = Slot::of_key(b"b");
        log.push(&lane, 0, Slot::of_key(b"a"), &Effect::Delete { key: b"a" });
        log.note_read(&lane, read);
        assert_eq!(log.written(read).0, 0);
        log.end();
        assert_eq!(log.written(read).0, 0);
    }

    #[test]
    fn a_lane_that_a_thread_has_left_is_the_next_ones() {
        let log = EffectLog::default();
        let (one, other) = (log.lane(), log.lane());
        let (slot, value) = set(b"a", 1);
        log.push(&one, 0, slot, &Effect::Set { key: b"a", value: &value, deadline: None });
        let id = one.id;
        drop(one);
        let next = log.lane();
        assert!(next.id == id && other.id != id);
        assert!(log.end().0 > 0, "what it left is not lost");
    }

    #[test]
    fn who_looks_at_a_change_of_another_lane_has_it_brought_in() {
        let log = EffectLog::default();
        let (one, other) = (log.lane(), log.lane());
        let (slot, value) = set(b"a", 1);
        log.push(&one, 0, slot, &Effect::Set { key: b"a", value: &value, deadline: None });
        assert_eq!((log.appended(), log.seen(&one, slot)), (ReplicationOffset(0), None));
        assert!(log.written(slot) > log.appended());
        let seen = log.seen(&other, slot);
        assert!(seen.is_some_and(|seen| seen.0 > 0 && seen == log.appended()), "{seen:?}");
        assert_eq!((log.seen(&one, slot), log.written(slot)), (seen, log.end()));
    }
}
