//! A consumer group: how far it has read its stream, and who was given what and has not acknowledged it.
//!
//! Invariant: what is pending in the group is pending with exactly one of its consumers, and the other way round.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::{Arc, OnceLock};

use nuthatch_proto::ids::Timestamp;
use nuthatch_slab::movable;

use super::change::Part;
use super::id_map::IdMap;
use super::{StreamChange, StreamId};
use crate::base::defrag_pass::Pass;
use crate::base::time_shift::TimeShift;
use crate::base::work;

/// About how many bytes a consumer or a pending entry takes.
const PART_BYTES: usize = 72;

/// The consumer that stores the entries released by XNACK. It is hidden until a client uses the same name.
pub(crate) const UNOWNED: &[u8] = b"";

/// How far a group has read.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Cursor {
    /// Entries above this ID are new to it.
    pub last: StreamId,
    /// How many were ever added up to there, if that is known.
    pub read: Option<u64>,
}

/// When a consumer was last heard of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Activity {
    /// When it asked for entries.
    pub seen: Timestamp,
    /// When it got some, if ever.
    pub active: Option<Timestamp>,
}

impl Activity {
    pub(crate) const NEVER: Self = Self { seen: Timestamp(0), active: None };

    /// Only `seen` tells, because a snapshot does not keep `active`.
    pub(crate) fn is_never(self) -> bool {
        self.seen == Self::NEVER.seen
    }

    pub(crate) fn shifted(self, shift: TimeShift) -> Self {
        Self { seen: shift.apply(self.seen), active: self.active.map(|time| shift.apply(time)) }
    }
}

/// How an entry was given out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivery {
    /// When last.
    pub time: Timestamp,
    /// How often.
    pub count: u64,
}

impl Delivery {
    /// The highest count, which XNACK FATAL sets. Replies have signed integers.
    pub(crate) const COUNT_MAX: u64 = i64::MAX.unsigned_abs();

    /// The count after one more delivery.
    pub(crate) fn next_count(count: u64) -> u64 {
        count.saturating_add(1).min(Self::COUNT_MAX)
    }
}

/// A member of a group.
#[derive(Debug, Clone)]
pub(crate) struct Consumer {
    pub(crate) name: Arc<[u8]>,
    pub(crate) activity: Activity,
    pub(crate) pending: IdMap<()>,
}

impl Consumer {
    /// Whether it exists only to store released entries.
    pub(crate) fn is_placeholder(&self) -> bool {
        *self.name == *UNOWNED && self.activity.is_never()
    }
}

/// An entry that was not acknowledged.
#[derive(Debug, Clone)]
pub(crate) struct Pending {
    pub(crate) consumer: Arc<[u8]>,
    pub(crate) delivery: Delivery,
}

impl Pending {
    /// Whether XNACK has released it, so that it has no owner.
    pub(crate) fn is_released(&self) -> bool {
        *self.consumer == *UNOWNED && self.delivery.time == Timestamp(0)
    }
}

/// See the module. Outside of its stream it is only ever looked at.
#[derive(Debug, Default, Clone)]
pub(crate) struct Group {
    pub(crate) cursor: Cursor,
    pub(crate) consumers: BTreeMap<Arc<[u8]>, Consumer>,
    pub(crate) pending: IdMap<Pending>,
    /// `pending` by delivery time. Only groups that are read with CLAIM pay for it.
    by_time: OnceLock<BTreeSet<(Timestamp, StreamId)>>,
    /// How long the names of the consumers are together.
    names: usize,
}

/// Groups with more parts than this stay where they are: copying them would hold the lock too long.
const MOVED_PARTS_MAX: usize = 4096;

/// Offers a stream's groups as one block. A B-tree cannot move a node, so all of them are copied if any must move.
pub(super) fn defrag(groups: &mut BTreeMap<Box<[u8]>, Box<Group>>, pass: &mut Pass) {
    if !pass.wants_block() {
        return pass.no_block();
    }
    let parts = groups
        .iter()
        .flat_map(|(name, group)| group.addresses().chain([name.as_ptr(), std::ptr::from_ref(group).cast()]));
    let mut misplaced = None;
    let mut count = 0;
    for address in parts.take(MOVED_PARTS_MAX) {
        count += 1;
        if pass.must_move(address) {
            misplaced = Some(address);
        }
    }

    work::visit(count);
    match misplaced.filter(|_| count < MOVED_PARTS_MAX) {
        Some(address) => {
            pass.block(address, (count * size_of::<Pending>()).min(nuthatch_slab::BLOCK_MAX), || {
                *groups = groups.clone();
            });
        }
        None => pass.no_block(),
    }
    pass.charge(count);
}

impl Group {
    /// An address in each node of its trees.
    fn addresses(&self) -> impl Iterator<Item = *const u8> {
        fn address<T>(part: &T) -> *const u8 {
            std::ptr::from_ref(part).cast()
        }
        let consumers = self.consumers.values();
        consumers
            .flat_map(|consumer| consumer.pending.addresses().chain([address(consumer)]))
            .chain(self.pending.addresses())
            .chain(self.by_time.get().into_iter().flatten().map(address))
            .chain([address(self)])
    }

    pub(super) fn new(cursor: Cursor) -> Self {
        Self { cursor, ..Self::default() }
    }

    /// What is pending from an ID on: with that consumer, or with any.
    pub(crate) fn pending_from(
        &self,
        first: StreamId,
        consumer: Option<&[u8]>,
    ) -> impl Iterator<Item = (&StreamId, &Pending)> + use<'_> {
        let all = consumer.is_none().then(|| self.pending.from(first));
        let own =
            consumer.and_then(|name| self.consumers.get(name)).map(|consumer| consumer.pending.from(first));
        let own = own.into_iter().flatten().filter_map(|(id, ())| Some((id, self.pending.get(id)?)));
        all.into_iter().flatten().chain(own.filter(|(_, pending)| !pending.is_released()))
    }

    /// The consumers that clients have created.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Consumer> {
        self.consumers.values().filter(|consumer| !consumer.is_placeholder())
    }

    pub(crate) fn member_count(&self) -> usize {
        self.consumers.len() - usize::from(self.has_placeholder())
    }

    pub(crate) fn has_placeholder(&self) -> bool {
        self.consumers.get(UNOWNED).is_some_and(Consumer::is_placeholder)
    }

    /// How many pending entries a consumer owns.
    pub(crate) fn owned_count(&self, consumer: &Consumer) -> usize {
        if *consumer.name == *UNOWNED {
            return self.pending_from(StreamId::MIN, Some(UNOWNED)).count();
        }
        consumer.pending.len()
    }

    /// The entries that have been pending for at least `min_idle` milliseconds, the longest first.
    pub(crate) fn idle(&self, min_idle: u64, now: Timestamp) -> impl Iterator<Item = (StreamId, Delivery)> {
        let index = || self.pending.iter().map(|(&id, pending)| (pending.delivery.time, id)).collect();
        self.by_time
            .get_or_init(index)
            .iter()
            .take_while(move |(time, _)| now.0.saturating_sub(time.0) >= min_idle)
            .filter_map(|(_, id)| Some((*id, self.pending.get(id)?.delivery)))
    }

    /// Adds a consumer; whether it is new.
    pub(super) fn join(&mut self, name: &[u8], activity: Activity) -> bool {
        let is_new = !self.consumers.contains_key(name);
        if is_new {
            self.names += name.len();
            let name = Arc::from(name);
            movable(|| {
                self.consumers
                    .insert(Arc::clone(&name), Consumer { name, activity, pending: IdMap::default() })
            });
        }
        is_new
    }

    /// Notes when a consumer was heard of; whether there is one.
    pub(super) fn see(&mut self, name: &[u8], activity: Activity) -> bool {
        self.consumers.get_mut(name).map(|consumer| consumer.activity = activity).is_some()
    }

    /// Removes a consumer, and what is pending with it; whether there was one.
    pub(super) fn expel(&mut self, name: &[u8]) -> bool {
        let Some(consumer) = self.consumers.remove(name) else { return false };
        self.names -= name.len();
        consumer.pending.keys().for_each(|&id| _ = self.acknowledge(id));
        true
    }

    /// Has an entry be pending with that consumer, whoever had it; whether there is one.
    pub(super) fn deliver(&mut self, name: &[u8], id: StreamId, delivery: Delivery) -> bool {
        let Some(consumer) = self.consumers.get_mut(name) else { return false };
        let is_new = consumer.pending.insert(id, ()).is_none();
        let before = self.pending.insert(id, Pending { consumer: Arc::clone(&consumer.name), delivery });
        if let Some(index) = self.by_time.get_mut() {
            before.iter().for_each(|before| _ = index.remove(&(before.delivery.time, id)));
            index.insert((delivery.time, id));
        }
        if let Some(before) = before.filter(|_| is_new) {
            self.relieve(&before.consumer, id);
        }
        true
    }

    /// Has an entry be pending no more; whether it was.
    pub(super) fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(pending) = self.pending.remove(id) else { return false };
        if let Some(index) = self.by_time.get_mut() {
            index.remove(&(pending.delivery.time, id));
        }
        self.relieve(&pending.consumer, id);
        true
    }

    fn relieve(&mut self, name: &[u8], id: StreamId) {
        if let Some(consumer) = self.consumers.get_mut(name) {
            consumer.pending.remove(id);
        }
    }

    /// The changes that build it under that name, but for those up to a part.
    pub(super) fn changes_after<'a>(
        &'a self,
        group: &'a [u8],
        after: Option<Part<'a>>,
    ) -> impl Iterator<Item = StreamChange<'a>> {
        let (consumers, pending) = match after {
            None | Some(Part::Itself) => (Some(Unbounded), Unbounded),
            Some(Part::Consumer(name)) => (Some(Excluded(name)), Unbounded),
            Some(Part::Pending(id)) => (None, Excluded(id)),
        };
        let itself = after.is_none().then_some(StreamChange::GroupCreate { group, cursor: self.cursor });
        let consumers =
            consumers.into_iter().flat_map(|first| self.consumers.range::<[u8], _>((first, Unbounded)));
        let consumers = consumers.map(move |(consumer, &Consumer { activity, .. })| {
            StreamChange::ConsumerCreate { group, consumer, activity }
        });
        let pending = self.pending.above(pending).map(move |(&id, Pending { consumer, delivery })| {
            StreamChange::Deliver { group, consumer, id, delivery: *delivery }
        });
        itself.into_iter().chain(consumers).chain(pending)
    }

    pub(super) fn shift_times(&mut self, shift: TimeShift) {
        self.by_time.take();
        for Consumer { activity, .. } in self.consumers.values_mut() {
            *activity = activity.shifted(shift);
        }
        for Pending { delivery, .. } in self.pending.values_mut() {
            delivery.time = shift.apply(delivery.time);
        }
    }

    /// How many changes build it.
    pub(super) fn parts(&self) -> usize {
        1 + self.consumers.len() + self.pending.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.names + self.parts() * PART_BYTES
    }

    /// Frees a part of a group that is not used any more; whether there was one left.
    pub(super) fn shed(&mut self) -> bool {
        let last = self.pending.keys().next_back().copied();
        match last {
            Some(id) => self.acknowledge(id),
            None => self.consumers.pop_last().is_some(),
        }
    }
}
