//! The entries of a stream: a row of nodes, each one allocation of packed items.
//!
//! ```text
//! node     the names of its first entry | entry ...
//! entry    ID, as two offsets from the node's first | length | values, if the names are the node's
//!                                                   | -length | names and values in turn
//! ```
//!
//! Most entries of a stream have the same names, and IDs that are near: so one takes about three bytes beside its values. A node is
//! found by bisection and read from its front, entries being passed over by their lengths. What is deleted is gone at once.
//!
//! Invariants: no node is empty, IDs ascend, and a [long](LONG_ENTRY) entry has the names of its node.

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};

use nuthatch_slab::movable;
use smallvec::SmallVec;

use super::fields::LONG_ENTRY;
use super::{ENTRY_MAX, Fields, StreamId};
use crate::base::defrag_pass::Pass;
use crate::base::size_class::size_class;
use crate::value::lendable::Lendable;
use crate::value::{Item, Limits, Loan};

/// What is to be left when a stream is trimmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Threshold {
    /// So many entries.
    Length(usize),
    /// Those from that ID on.
    Id(StreamId),
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    nodes: VecDeque<Node>,
    len: usize,
    /// What the bytes of all nodes take.
    memory: usize,
}

#[derive(Debug, Clone)]
struct Node {
    bytes: Lendable<Vec<u8>>,
    /// Where the names end.
    names: u32,
    /// What offsets are from.
    base: StreamId,
    last: StreamId,
    len: u32,
    /// How many entries it ever had: by this it is full, so that `MAXLEN ~` trims what Redis trims.
    added: u32,
}

/// A node of one entry, which is in no stream yet.
#[derive(Debug)]
pub(crate) struct LooseEntry(Node);

impl LooseEntry {
    /// None if it is too large.
    pub(crate) fn new(id: StreamId, fields: Fields<'_>) -> Option<Self> {
        (fields.weight() <= ENTRY_MAX).then(|| {
            let mut node = Node::new(id, fields);
            node.push(id, fields);
            Self(node)
        })
    }
}

/// An entry, and where it lies in its node.
struct Stored<'a> {
    id: StreamId,
    fields: Fields<'a>,
    span: Range<usize>,
}

impl Node {
    fn new(base: StreamId, fields: Fields<'_>) -> Self {
        let mut node = Self { bytes: Lendable::default(), names: 0, base, last: base, len: 0, added: 0 };
        fields.names().for_each(|name| node.pack(name));
        node.names = node.bytes.len() as u32;
        node
    }

    fn names(&self) -> &[u8] {
        &self.bytes[..self.names as usize]
    }

    /// Whether it takes one more entry of so many bytes. A limit of 0 is none.
    fn has_room(&self, bytes: usize, limits: &Limits) -> bool {
        let (bytes, is_below) = (self.bytes.len() + bytes, |size, limit| limit == 0 || size < limit);
        bytes < ENTRY_MAX
            && is_below(bytes, limits.stream_node_bytes)
            && is_below(self.added as usize, limits.stream_node_entries)
    }

    fn pack(&mut self, item: Item<'_>) {
        let bytes = &mut *self.bytes;
        let at = bytes.len();
        let end = at + item.packed_len();
        if end > bytes.capacity() {
            movable(|| bytes.reserve_exact(size_class(end) - at));
        }
        bytes.resize(end, 0);
        item.pack(&mut bytes[at..]);
    }

    fn push(&mut self, id: StreamId, fields: Fields<'_>) {
        id.offset_from(self.base).into_iter().for_each(|offset| self.pack(Item::Integer(offset)));
        if fields.names().eq(Fields::of_node(self.names(), &[]).iter()) {
            self.pack_all(1, fields.values());
        } else {
            self.pack_all(-1, fields.iter());
        }
        self.bytes.note_growth();
        (self.last, self.len, self.added) = (id, self.len + 1, self.added.saturating_add(1));
    }

    fn pack_all<'a>(&mut self, sign: i64, items: impl Iterator<Item = Item<'a>> + Clone) {
        self.pack(Item::Integer(sign * items.clone().map(Item::packed_len).sum::<usize>() as i64));
        items.for_each(|item| self.pack(item));
    }

    fn iter(&self) -> impl Iterator<Item = Stored<'_>> {
        self.iter_at(self.names as usize)
    }

    /// The entries from the one that begins there on.
    fn iter_at(&self, mut at: usize) -> impl Iterator<Item = Stored<'_>> {
        std::iter::from_fn(move || {
            let begin = at;
            let mut integer = || {
                let rest = self.bytes.get(at..).filter(|rest| !rest.is_empty())?;
                let (Item::Integer(number), taken) = Item::unpack(rest) else { return None };
                at += taken;
                Some(number)
            };
            let (id, length) = (self.base.offset_by([integer()?, integer()?]), integer()?);
            let own = &self.bytes[at..][..length.unsigned_abs() as usize];
            at += own.len();
            let fields =
                if length > 0 { Fields::of_node(self.names(), own) } else { Fields::of_node(own, &[]) };
            Some(Stored { id, fields, span: begin..at })
        })
    }

    /// Removes the entries with those IDs; how many.
    fn remove(&mut self, ids: &RangeInclusive<StreamId>) -> usize {
        let (mut before, mut gone, mut count) = (self.base, self.names as usize..0, 0);
        for Stored { id, span, .. } in self.iter().take_while(|entry| entry.id <= *ids.end()) {
            if id < *ids.start() {
                (before, gone.start) = (id, span.end);
            } else {
                (gone.end, count) = (span.end, count + 1);
            }
        }
        self.len -= count;
        // Without entries it goes as it is: a long one may be lent, and would be copied first.
        if count > 0 && self.len > 0 {
            self.bytes.drain(gone);
            self.last = if ids.contains(&self.last) { before } else { self.last };
            if self.bytes.capacity() > 4 * self.bytes.len() + 64 {
                let capacity = size_class(self.bytes.len());
                self.bytes.shrink_to(capacity);
            }
        }
        count as usize
    }
}

impl Clone for Entries {
    fn clone(&self) -> Self {
        // The copy has no room to spare.
        let nodes = self.nodes.clone();
        Self { memory: nodes.iter().map(|node| node.bytes.capacity()).sum(), nodes, len: self.len }
    }
}

impl Entries {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn nodes(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn defrag(&mut self, pass: &mut Pass) {
        pass.deque(&mut self.nodes);
        pass.each(self.nodes.len(), |pass, number| self.nodes[number].bytes.defrag(pass, Pass::vec));
    }

    /// 0-0 if there is none.
    pub(crate) fn first_id(&self) -> StreamId {
        self.nodes.front().and_then(|node| node.iter().next()).map_or(StreamId::MIN, |entry| entry.id)
    }

    /// 0-0 if there is none.
    pub(crate) fn last_id(&self) -> StreamId {
        self.nodes.back().map_or(StreamId::MIN, |node| node.last)
    }

    /// The first node with an entry of that ID or above; behind the last if there is none.
    fn locate(&self, id: StreamId) -> usize {
        self.nodes.partition_point(|node| node.last < id)
    }

    /// Those from an ID on.
    pub(crate) fn up_from(&self, first: StreamId) -> impl Iterator<Item = (StreamId, Fields<'_>)> {
        let stored = self.nodes.range(self.locate(first)..).flat_map(Node::iter);
        stored.skip_while(move |entry| entry.id < first).map(|entry| (entry.id, entry.fields))
    }

    /// Those above an ID.
    pub(crate) fn after(&self, id: StreamId) -> impl Iterator<Item = (StreamId, Fields<'_>)> {
        self.up_from(id).skip_while(move |(first, _)| *first == id)
    }

    /// Those up to an ID, the last first.
    pub(crate) fn down_from(&self, last: StreamId) -> impl Iterator<Item = (StreamId, Fields<'_>)> {
        let nodes = self.nodes.range(..self.nodes.len().min(self.locate(last) + 1));
        nodes.rev().flat_map(move |node| {
            let stored = node.iter().take_while(|entry| entry.id <= last);
            let begins: SmallVec<[u32; 128]> = stored.map(|entry| entry.span.start as u32).collect();
            begins
                .into_iter()
                .rev()
                .filter_map(|at| node.iter_at(at as usize).next())
                .map(|entry| (entry.id, entry.fields))
        })
    }

    pub(crate) fn get(&self, id: StreamId) -> Option<Fields<'_>> {
        self.up_from(id).next().filter(|(found, _)| *found == id).map(|(_, fields)| fields)
    }

    /// The last entry that is beyond a threshold, if any is. With a `limit` only whole nodes count, of so many entries at most.
    pub(crate) fn last_beyond(&self, threshold: Threshold, limit: Option<usize>) -> Option<StreamId> {
        let is_beyond = |id, number: usize| match threshold {
            Threshold::Length(kept) => self.len - number >= kept,
            Threshold::Id(first) => id < first,
        };
        let (mut last, mut before) = (None, 0);
        for node in &self.nodes {
            let through = before + node.len as usize;
            if !is_beyond(node.last, through) || limit.is_some_and(|limit| through > limit) {
                let ids = node.iter().map(|entry| entry.id).zip(before + 1..);
                let beyond = ids.take_while(|&(id, number)| limit.is_none() && is_beyond(id, number));
                return beyond.last().map(|(id, _)| id).or(last);
            }
            (last, before) = (Some(node.last), through);
        }
        last
    }

    /// Adds an entry behind the others, unless its ID does not belong there or it is too large; whether it did.
    pub(super) fn push(&mut self, id: StreamId, fields: Fields<'_>, limits: &Limits) -> bool {
        let weight = fields.weight();
        if id <= self.last_id() || weight > ENTRY_MAX {
            return false;
        }
        if weight > LONG_ENTRY || !self.nodes.back().is_some_and(|node| node.has_room(weight, limits)) {
            let node = Node::new(id, fields);
            self.memory += node.bytes.capacity();
            movable(|| self.nodes.push_back(node));
        }
        self.edit(self.nodes.len() - 1, |node| node.push(id, fields));
        true
    }

    /// [`Self::push`] without copying.
    pub(super) fn adopt(&mut self, LooseEntry(node): LooseEntry) -> bool {
        let fits = node.last > self.last_id();
        if fits {
            (self.len, self.memory) = (self.len + 1, self.memory + node.bytes.capacity());
            movable(|| self.nodes.push_back(node));
        }
        fits
    }

    /// See [`crate::value::Object::lend`].
    pub(in crate::value) fn lend(&self, part: &[u8]) -> Option<Loan> {
        self.nodes.iter().find_map(|node| node.bytes.lend(part))
    }

    /// Removes an entry; whether it was there.
    pub(super) fn remove(&mut self, id: StreamId) -> bool {
        self.edit(self.locate(id), |node| node.remove(&(id..=id))) == Some(1)
    }

    /// Removes the entries up to an ID.
    pub(super) fn trim(&mut self, through: StreamId) {
        self.shed(self.nodes.partition_point(|node| node.last <= through));
        self.edit(0, |node| node.remove(&(StreamId::MIN..=through)));
    }

    /// Changes a node, if there is one of that number, and keeps the counts.
    fn edit<R>(&mut self, number: usize, change: impl FnOnce(&mut Node) -> R) -> Option<R> {
        let node = self.nodes.get_mut(number)?;
        (self.len, self.memory) = (self.len - node.len as usize, self.memory - node.bytes.capacity());
        let result = change(node);
        if node.len == 0 {
            self.nodes.remove(number);
            self.fit();
        } else {
            (self.len, self.memory) = (self.len + node.len as usize, self.memory + node.bytes.capacity());
        }
        Some(result)
    }

    /// Removes up to so many nodes from the front; how many.
    pub(super) fn shed(&mut self, most: usize) -> usize {
        let count = most.min(self.nodes.len());
        for node in self.nodes.drain(..count) {
            (self.len, self.memory) = (self.len - node.len as usize, self.memory - node.bytes.capacity());
        }
        self.fit();
        count
    }

    /// Gives the row's own room back when most of it is free.
    fn fit(&mut self) {
        if self.nodes.capacity() > 4 * self.nodes.len() + 16 {
            self.nodes.shrink_to(2 * self.nodes.len());
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory + self.nodes.capacity() * size_of::<Node>()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use nuthatch_proto::resp::args::OwnedArgs;
    use proptest::prelude::*;

    use super::*;

    fn text((id, fields): (StreamId, Fields<'_>)) -> (StreamId, Vec<u8>) {
        (id, fields.iter().map(Item::to_vec).collect::<Vec<_>>().join(&b' '))
    }

    proptest! {
        #[test]
        fn entries_are_an_ordered_map(
            steps in prop::collection::vec((0..12, 0..30_u64, prop::sample::select(vec![0, 1, u64::MAX]), "[a1] [x7]{0,70}( b 2)?"), 1..99),
            stream_node_entries in 0..6_usize,
        ) {
            let limits = Limits { stream_node_entries, stream_node_bytes: 300, ..Limits::default() };
            let (mut entries, mut model) = (Entries::default(), BTreeMap::new());
            for (what, ms, seq, words) in steps {
                let id = StreamId { ms, seq };
                match what {
                    0 => {
                        entries.last_beyond(Threshold::Id(id), None).into_iter().for_each(|last| entries.trim(last));
                        model.retain(|kept, _| *kept >= id);
                    }
                    1 => {
                        let last = entries.last_beyond(Threshold::Length(ms as usize), None);
                        prop_assert_eq!(last, model.keys().rev().nth(ms as usize).copied());
                        entries = entries.clone();
                    }
                    2..6 => prop_assert_eq!(entries.remove(id), model.remove(&id).is_some()),
                    _ => {
                        let last = model.keys().next_back().copied().unwrap_or_default();
                        let (id, args) = (StreamId { ms: last.ms + ms % 2, seq }, OwnedArgs::from_iter(words.split(' ')));
                        let fields = Fields::of_request(args.as_args()).expect("pairs");
                        prop_assert_eq!(entries.push(id, fields, &limits), id > last);
                        model.extend((id > last).then(|| (id, words.into_bytes())));
                    }
                }
                let cloned = |(id, words): (&StreamId, &Vec<u8>)| (*id, words.clone());
                prop_assert!(entries.up_from(id).map(text).eq(model.range(id..).map(cloned)));
                prop_assert!(entries.down_from(id).map(text).eq(model.range(..=id).rev().map(cloned)));
                prop_assert_eq!(entries.len(), model.len());
                prop_assert_eq!(entries.memory, entries.nodes.iter().map(|node| node.bytes.capacity()).sum::<usize>());
            }
        }
    }
}
