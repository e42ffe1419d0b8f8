//! A stream: entries in the order of their IDs, and groups of consumers that share them out.
//!
//! It changes in one way only, by `Stream::apply` (or `adopt`), for a command as for a copy; and it can tell the changes that would build it
//! (`Stream::changes_after`), which is how it is sent in pieces and digested. Unlike the other collections it may be empty.
//!
//! Invariants: no entry's ID is 0-0 or above the tally's last one. What is pending may have been deleted since.
//!
//! Source: Redis documentation, "Redis Streams" and XINFO GROUPS, for when the lag of a group is known.

mod change;
mod entries;
mod fields;
mod group;
mod id;
mod id_map;
pub(crate) mod producers;

use std::collections::BTreeMap;
use std::ops::Bound;

pub(crate) use change::Position;
pub use change::StreamChange;
pub(crate) use entries::{Entries, LooseEntry, Threshold};
pub use fields::Fields;
pub use group::{Activity, Cursor, Delivery};
pub(crate) use group::{Group, Pending, UNOWNED};
pub use id::StreamId;

use nuthatch_slab::movable;

use super::Limits;
use crate::base::defrag_pass::Pass;
use crate::base::time_shift::TimeShift;

/// The fields of one entry take at most so many bytes.
pub(crate) const ENTRY_MAX: usize = 1 << 30;

/// What a stream remembers of all entries that it ever had.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Tally {
    /// The next ID must be above this one.
    pub last: StreamId,
    /// The highest that was deleted other than by trimming; 0-0 if none was.
    pub max_deleted: StreamId,
    /// How many were added.
    pub added: u64,
}

/// See the module.
#[derive(Debug, Default, Clone)]
pub struct Stream {
    entries: Entries,
    tally: Tally,
    /// Boxed, because a node of the tree has places for eleven, and most streams have one.
    groups: BTreeMap<Box<[u8]>, Box<Group>>,
    producers: Option<Box<producers::Index>>,
}

impl Stream {
    pub(crate) fn entries(&self) -> &Entries {
        &self.entries
    }

    pub(super) fn shift_times(&mut self, shift: TimeShift) {
        self.groups.values_mut().for_each(|group| group.shift_times(shift));
    }

    pub(crate) fn tally(&self) -> Tally {
        self.tally
    }

    pub(crate) fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name).map(Box::as_ref)
    }

    /// The groups in the order of their names.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (&[u8], &Group)> {
        self.stored_groups().filter(|(name, _)| *name != producers::GROUP)
    }

    /// The same with the hidden group of [`producers`].
    pub(crate) fn stored_groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        self.groups.iter().map(|(name, group)| (&**name, &**group))
    }

    /// [`StreamChange::Add`] without copying.
    pub(crate) fn adopt(&mut self, entry: LooseEntry) -> bool {
        self.entries.adopt(entry).then(|| self.count_last()).is_some()
    }

    /// The last entry is new.
    fn count_last(&mut self) {
        (self.tally.last, self.tally.added) = (self.entries.last_id(), self.tally.added.saturating_add(1));
    }

    /// Makes a change, unless it does not fit what is there; whether it did.
    pub(crate) fn apply(&mut self, change: StreamChange<'_>, limits: &Limits) -> bool {
        use StreamChange as C;
        match change {
            C::Add { id, fields } => {
                self.entries.push(id, fields, limits).then(|| self.count_last()).is_some()
            }
            C::Delete { id } => {
                let fits = self.entries.remove(id);
                if fits {
                    self.tally.max_deleted = self.tally.max_deleted.max(id);
                }
                fits
            }
            C::Trim { through } => {
                self.entries.trim(through);
                true
            }
            C::Tally(tally) if tally.last < self.entries.last_id() => false,
            C::Tally(tally) => {
                self.tally = tally;
                true
            }
            C::GroupCreate { group, .. } if self.groups.contains_key(group) => false,
            C::GroupCreate { group, cursor } => {
                movable(|| self.groups.insert(group.into(), Box::new(Group::new(cursor)))).is_none()
            }
            C::GroupDestroy { group } => {
                self.producers.take_if(|_| group == producers::GROUP);
                self.groups.remove(group).is_some()
            }
            C::GroupMove { group, cursor } => {
                self.groups.get_mut(group).map(|group| group.cursor = cursor).is_some()
            }
            C::ConsumerCreate { group, consumer, activity } => {
                let fits = self.in_group(group, |group| group.join(consumer, activity));
                if fits && group == producers::GROUP {
                    self.producers.get_or_insert_default().insert(consumer);
                }
                fits
            }
            C::ConsumerSeen { group, consumer, activity } => {
                self.in_group(group, |group| group.see(consumer, activity))
            }
            C::ConsumerDelete { group, consumer } => {
                if let Some(index) = self.producers.as_mut().filter(|_| group == producers::GROUP) {
                    index.remove(consumer);
                }
                self.in_group(group, |group| group.expel(consumer))
            }
            C::Deliver { group, consumer, id, delivery } => {
                self.in_group(group, |group| group.deliver(consumer, id, delivery))
            }
            C::Acknowledge { group, id } => self.in_group(group, |group| group.acknowledge(id)),
        }
    }

    fn in_group(&mut self, name: &[u8], change: impl FnOnce(&mut Group) -> bool) -> bool {
        self.groups.get_mut(name).is_some_and(|group| change(group))
    }

    /// The changes that build it from nothing, in the order of their positions, but for those up to one.
    pub(crate) fn changes_after<'a>(&'a self, after: Position<'a>) -> impl Iterator<Item = StreamChange<'a>> {
        let (entries, tally, begun) = match after {
            Position::Entry(id) => (Some(self.entries.after(id)), Some(self.tally), None),
            Position::Tally => (None, None, None),
            Position::Group(name, part) => (None, None, Some((name, part))),
        };
        let first = begun.map_or(Bound::Unbounded, |(name, _)| Bound::Included(name));
        let groups =
            self.groups.range::<[u8], _>((first, Bound::Unbounded)).flat_map(move |(name, group)| {
                group.changes_after(name, begun.filter(|(begun, _)| *begun == &**name).map(|(_, part)| part))
            });
        let entries = entries.into_iter().flatten().map(|(id, fields)| StreamChange::Add { id, fields });
        entries.chain(tally.map(StreamChange::Tally)).chain(groups)
    }

    /// How many changes build it.
    pub(crate) fn parts(&self) -> usize {
        self.entries.len() + 1 + self.groups.values().map(|group| group.parts()).sum::<usize>()
    }

    /// Whether an entry was deleted at that ID or later, and entries are left.
    fn has_gap_from(&self, id: StreamId) -> bool {
        let deleted = self.tally.max_deleted;
        self.entries.len() > 0 && deleted != StreamId::MIN && deleted >= id
    }

    /// How many entries were ever added up to an ID, where that can be told without counting.
    pub(crate) fn added_through(&self, id: StreamId) -> Option<u64> {
        let Tally { last, added, .. } = self.tally;
        let (len, first) = (self.entries.len() as u64, self.entries.first_id());
        if added == 0 || id == last || (len == 0 && id < last) {
            return Some(added);
        }
        if id != StreamId::MIN && id < self.tally.max_deleted {
            return None;
        }
        let is_at_front = id <= first && !self.has_gap_from(first);
        is_at_front.then(|| added.saturating_sub(len) + u64::from(id == first))
    }

    /// A group's cursor when it has read the next entry, which has that ID.
    pub(crate) fn advanced(&self, cursor: Cursor, id: StreamId) -> Cursor {
        // The counter is off if entries were trimmed or deleted between the cursor and this one.
        let is_next = cursor.last >= self.entries.first_id() && !self.has_gap_from(cursor.last);
        let counted = cursor.read.filter(|_| is_next).map(|read| read.saturating_add(1));
        Cursor { last: id, read: counted.or_else(|| self.added_through(id)).filter(|&read| read < u64::MAX) }
    }

    /// How many entries a group has still to read, where that can be told.
    pub(crate) fn lag(&self, cursor: Cursor) -> Option<i64> {
        let first = self.entries.first_id();
        // Trimmed entries can no longer be read, so they are no lag.
        if self.entries.len() == 0 || (cursor.last < first && self.tally.max_deleted < first) {
            return Some(self.entries.len() as i64);
        }
        let counted = cursor.read.filter(|_| !self.has_gap_from(cursor.last));
        let read = counted.or_else(|| self.added_through(cursor.last))?;
        Some(self.tally.added.saturating_sub(read) as i64)
    }

    /// About how much heap memory it holds, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let groups = self.groups().map(|(name, group)| name.len() + group.memory_bytes());
        // The index is about as large as the group.
        let producers = self.group(producers::GROUP).map_or(0, |group| 2 * group.memory_bytes());
        size_of::<Self>() + self.entries.memory_bytes() + producers + groups.sum::<usize>()
    }

    /// About how many allocations dropping it frees.
    pub(super) fn free_effort(&self) -> usize {
        self.entries.nodes() + self.groups.values().map(|group| group.parts()).sum::<usize>()
    }

    /// Only its entries move. The B-trees of its groups do not show their nodes.
    pub(super) fn defrag(&mut self, pass: &mut Pass) {
        group::defrag(&mut self.groups, pass);
        self.entries.defrag(pass);
    }

    /// Frees up to so many allocations of a stream that is not used any more; how many.
    pub(super) fn shed(&mut self, most: usize) -> usize {
        let mut freed = self.entries.shed(most);
        while freed < most && self.producers.as_mut().is_some_and(|index| index.shed()) {
            freed += 1;
        }
        while freed < most
            && let Some(mut group) = self.groups.last_entry()
        {
            if !group.get_mut().shed() {
                group.remove();
            }
            freed += 1;
        }
        freed
    }
}
