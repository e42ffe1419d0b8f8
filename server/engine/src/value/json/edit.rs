//! Checking one change against a document, and applying it.
//!
//! The cost is that of the values added and removed, plus moving the later elements of an array. Compaction copies the whole
//! document, but only after a fifth of it has become garbage.

use std::ops::Range;

use nuthatch_slab::movable;

use super::layout::{Header, REMOVED, ROOT, WORD, member_bytes, with_slack};
use super::view::{element_size, member_size};
use super::{
    Change, CommandError, Document, MAX_DEPTH, MAX_SIZE, Operation, Parsed, Result, Step, TOO_DEEP,
    TOO_LARGE, Value,
};

/// The largest size between two changes of a command, which may add before it removes. Offsets still fit a node.
pub(super) const MAX_INTERIM_SIZE: usize = 2 * MAX_SIZE;

const MISMATCH: CommandError = CommandError::Other("ERR the change does not fit the JSON document");

/// Where a valid change applies, and what it does to the size.
pub(super) struct Site<'a> {
    /// The offsets of the nodes of the value and of its container.
    cell: usize,
    parent: usize,
    /// The name, if the value is a member that does not exist yet.
    new_name: Option<&'a [u8]>,
    pub(super) added: usize,
    pub(super) removed: usize,
}

impl Document {
    pub(crate) fn from_value(value: Value<'_>, hash_seed: u64) -> Self {
        if let Value::Array(root) | Value::Object(root) = value
            && root.is_root()
            && root.document.garbage == 0
        {
            return movable(|| root.document.clone());
        }
        Self::with_capacity(value.memory_bytes(), hash_seed).with_root(value)
    }

    fn with_root(mut self, value: Value<'_>) -> Self {
        let node = self.store(value);
        self.set_word(ROOT, node);
        Self { size: value.size(), ..self }
    }

    #[inline]
    pub(super) fn locate<'c>(&self, change: &'c Change<'_>) -> Result<Site<'c>> {
        let (mut cell, mut parent, mut name, mut depth) = (ROOT, ROOT, None, 0);
        let mut old = Some(self.root());
        for step in change.location.steps() {
            let found;
            (found, name) = match (old, step) {
                (Some(Value::Object(object)), Step::Name(name)) => {
                    (self.find(object.header(), name), Some(name))
                }
                (Some(Value::Array(array)), Step::Index(index)) if index < array.len() => {
                    (Some(array.header().cell(index)), None)
                }
                _ => return Err(MISMATCH),
            };
            (parent, cell, depth) = (cell, found.unwrap_or(ROOT), depth + 1);
            old = found.map(|cell| self.value(cell));
        }
        let (added, removed) = match (&change.operation, old, name) {
            (Operation::Set(new), ..) if depth == 0 => (new.size(), self.size),
            (Operation::Set(new), ..) if depth + new.depth() > MAX_DEPTH => return Err(TOO_DEEP),
            (Operation::Set(new), Some(old), _) => (new.size(), old.size()),
            (Operation::Set(new), None, Some(name)) => (member_size((name, *new)), 0),
            (Operation::Remove, Some(old), Some(name)) => (0, member_size((name, old))),
            (Operation::Append(suffix), Some(Value::String(_)), _) => (Value::String(suffix).size() - 2, 0),
            (Operation::Insert(index, items), Some(Value::Array(array)), _) if *index <= array.len() => {
                if items.iter().any(|item| depth + 1 + item.value().depth() > MAX_DEPTH) {
                    return Err(TOO_DEEP);
                }
                (items.iter().map(|item| element_size(item.value())).sum(), 0)
            }
            (Operation::Cut(ranges), Some(Value::Array(array)), _)
                if ranges
                    .iter()
                    .flat_map(|range| [range.start, range.end])
                    .chain([array.len()])
                    .is_sorted() =>
            {
                (0, ranges.iter().cloned().flatten().map(|index| element_size(array.element(index))).sum())
            }
            _ => return Err(MISMATCH),
        };
        Ok(Site { cell, parent, new_name: name.filter(|_| old.is_none()), added, removed })
    }

    /// A document that is already above the limit may change, but not grow.
    pub(super) fn check_size(&self, added: usize, removed: usize, max_size: usize) -> Result {
        if added > removed && self.size + added - removed > max_size { Err(TOO_LARGE) } else { Ok(()) }
    }

    /// Changes nothing if it fails.
    pub(crate) fn edit(&mut self, change: &Change<'_>, max_size: usize) -> Result {
        let Site { cell, parent, new_name, added, removed } = self.locate(change)?;
        self.check_size(added, removed, max_size)?;
        self.size = self.size + added - removed;
        match (&change.operation, new_name) {
            (Operation::Set(value), Some(name)) => self.add_member(parent, name, *value),
            (Operation::Set(value), None) if cell == ROOT => *self = Self::from_value(*value, self.hash_seed),
            (Operation::Set(value), None) => self.replace(cell, *value),
            (Operation::Remove, _) => self.remove_member(parent, cell),
            (Operation::Append(suffix), _) => {
                let node = self.extend_string(self.word(cell), suffix);
                self.set_word(cell, node);
            }
            (Operation::Insert(index, items), _) => self.insert(cell, *index, items),
            (Operation::Cut(ranges), _) => self.cut(cell, ranges),
        }
        if self.garbage > (self.heap.len() / 5).max(64) {
            *self =
                Self::with_capacity(self.heap.len() - self.garbage, self.hash_seed).with_root(self.root());
        }
        Ok(())
    }

    fn replace(&mut self, cell: usize, value: Value<'_>) {
        let is_scalar = |value: Value<'_>| !matches!(value, Value::Array(_) | Value::Object(_));
        let (old, end) = (self.value(cell), self.heap.len());
        let (old_bytes, is_movable) = (old.memory_bytes(), is_scalar(old) && is_scalar(value));
        let node = self.store(value);
        let new_bytes = self.heap.len() - end;
        if is_movable && (1..=old_bytes).contains(&new_bytes) {
            let old_block = self.word(cell);
            self.heap.copy_within(end.., old_block);
            self.heap.truncate(end);
            self.garbage += old_bytes - new_bytes;
        } else {
            self.set_word(cell, node);
            self.garbage += old_bytes;
        }
    }

    /// The container in `cell`, with capacity for `more` children.
    fn with_space(&mut self, cell: usize, more: usize) -> Header {
        let header = self.header(self.word(cell));
        if header.used + more <= header.capacity { header } else { self.rebuild(cell, header, more) }
    }

    /// Moves a container to a new block, without its removed members.
    fn rebuild(&mut self, cell: usize, old: Header, more: usize) -> Header {
        let mut new = self.new_container(old.is_object, with_slack(old.len() + more));
        self.refill(old, &mut new);
        self.set_word(cell, new.at);
        self.garbage += old.block_len();
        new
    }

    fn refill(&mut self, old: Header, new: &mut Header) {
        for position in 0..old.used {
            let child = self.word(old.cell(position));
            if !old.is_object || self.word(child) != REMOVED {
                self.push(new, child);
            }
        }
    }

    fn add_member(&mut self, parent: usize, name: &[u8], value: Value<'_>) {
        let mut object = self.with_space(parent, 1);
        let (member, node) = (self.new_member(name), self.store(value));
        self.set_word(member, node);
        self.push(&mut object, member);
        self.set_header(object);
    }

    fn remove_member(&mut self, parent: usize, member: usize) {
        self.garbage += member_bytes((self.name(member), self.value(member)));
        self.set_word(member, REMOVED);
        let old = self.header(self.word(parent));
        let mut new = Header { removed: old.removed + 1, ..old };
        if new.len() < old.capacity / 2 {
            new = self.rebuild(parent, new, 0);
        } else if !old.is_wide {
            new = Header { used: 0, ..old };
            self.refill(old, &mut new);
        }
        self.set_header(new);
    }

    fn insert(&mut self, cell: usize, index: usize, items: &[Parsed<'_>]) {
        let array = self.with_space(cell, items.len());
        self.heap.copy_within(array.cell(index)..array.cell(array.used), array.cell(index + items.len()));
        for (position, item) in (index..).zip(items) {
            let node = self.store(item.value());
            self.set_word(array.cell(position), node);
        }
        self.set_header(Header { used: array.used + items.len(), ..array });
    }

    fn cut(&mut self, cell: usize, ranges: &[Range<usize>]) {
        let array = self.header(self.word(cell));
        let mut used = ranges.first().map_or(array.used, |range| range.start);
        for (position, range) in ranges.iter().enumerate() {
            self.garbage +=
                range.clone().map(|index| self.value(array.cell(index)).memory_bytes()).sum::<usize>();
            let kept_end = ranges.get(position + 1).map_or(array.used, |next| next.start);
            self.heap.copy_within(array.cell(range.end)..array.cell(kept_end), array.cell(used));
            used += kept_end - range.end;
        }
        let capacity = if used < array.capacity / 2 { with_slack(used) } else { array.capacity };
        self.garbage += (array.capacity - capacity) * WORD;
        self.set_header(Header { used, capacity, ..array });
    }
}
