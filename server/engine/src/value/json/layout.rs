//! How a document lies in its buffer.
//!
//! A value is a 32-bit node: a constant, a small number, or the offset of a block. The first four bytes hold the root's node.
//!
//! | Block | Bytes |
//! |---|---|
//! | string | its length as the tag, or a tag and the length; then UTF-8, and slack if it is long |
//! | number | tag, 8 bytes |
//! | array | [`Header`], one node per element |
//! | object | [`Header`], one offset per member in order, and if it is wide a hash index of the same offsets |
//! | member | the value's node, then the name as a string block |
//!
//! New blocks are appended, and replaced ones stay as garbage until the document is compacted. Only this code writes the
//! buffer and it is never stored, so offsets can be trusted.

use std::hash::BuildHasher;

use foldhash::quality::FixedState;
use nuthatch_slab::movable;

use super::view::Container;
use super::{Document, Value};
use crate::base::size_class::size_class;

/// The bytes of a node or an offset.
pub(super) const WORD: usize = 4;
pub(super) const ROOT: usize = 0;

const NULL: usize = 0;
const FALSE: usize = 1;
const TRUE: usize = 2;
/// The value of a member that was removed from a wide object.
pub(super) const REMOVED: usize = 3;
/// Nodes from here on hold a signed number in their low 27 bits.
const SMALL_INTEGER: usize = 0xF000_0000;
/// The same for a float in thousandths, such as a price.
const SMALL_FLOAT: usize = 0xF800_0000;

const LONG_STRING: u8 = 0xF8;
const NEGATIVE: u8 = 0xF9;
const POSITIVE: u8 = 0xFA;
const FLOAT: u8 = 0xFB;
const CONTAINER: u8 = 0xFC;
const IS_OBJECT: u8 = 1;
const IS_WIDE: u8 = 2;

/// A container with more capacity is wide.
const NARROW_MAX: usize = 16;

/// The start of an array or object: a tag, then two counts of one byte or, if it is wide, three words.
#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    pub(super) at: usize,
    pub(super) is_object: bool,
    pub(super) is_wide: bool,
    pub(super) used: usize,
    pub(super) capacity: usize,
    /// How many of the used cells point to removed members.
    pub(super) removed: usize,
}

impl Header {
    pub(super) fn len(self) -> usize {
        self.used - self.removed
    }

    /// The offset of an element's node, or of a member's offset.
    pub(super) fn cell(self, position: usize) -> usize {
        self.at + position * WORD + if self.is_wide { 1 + 3 * WORD } else { 3 }
    }

    /// More than the capacity, so that every probe ends.
    fn buckets(self) -> usize {
        if self.is_object && self.is_wide { self.capacity + self.capacity / 2 } else { 0 }
    }

    pub(super) fn block_len(self) -> usize {
        self.cell(self.capacity + self.buckets()) - self.at
    }
}

/// The capacity for a container that has grown to this length.
pub(super) fn with_slack(len: usize) -> usize {
    len + len / 4
}

/// The bytes of a string's block. A long one has up to a sixteenth of slack, so that appending takes amortized constant time.
#[inline]
fn string_block_len(len: usize) -> usize {
    match len {
        _ if len < LONG_STRING.into() => 1 + len,
        ..1024 => 1 + WORD + len,
        // Stays a little below a size class, which leaves space for the rest of a small document.
        _ => (len + 256).next_multiple_of(1 << ((len + 256).ilog2() - 4)) - 256 + 1 + WORD,
    }
}

/// The node of a value that needs no block.
#[inline]
fn inline_node(value: Value<'_>) -> Option<usize> {
    let small =
        |number: i128| (-(1 << 26)..1 << 26).contains(&number).then_some(number as usize & 0x7FF_FFFF);
    match value {
        Value::Null => Some(NULL),
        Value::Bool(value) => Some(if value { TRUE } else { FALSE }),
        Value::Integer(number) => Some(SMALL_INTEGER | small(number)?),
        Value::Float(number) => {
            let thousandths = (number * 1e3).round() as i32;
            let is_exact = (f64::from(thousandths) / 1e3).to_bits() == number.to_bits();
            is_exact.then_some(SMALL_FLOAT | small(thousandths.into())?)
        }
        Value::String(_) | Value::Array(_) | Value::Object(_) => None,
    }
}

impl Value<'_> {
    /// The bytes of all its blocks.
    pub(crate) fn memory_bytes(self) -> usize {
        match self {
            Self::String(text) => string_block_len(text.len()),
            Self::Array(array) => {
                array.header().block_len() + array.elements().map(Self::memory_bytes).sum::<usize>()
            }
            Self::Object(object) => {
                object.header().block_len() + object.members().map(member_bytes).sum::<usize>()
            }
            Self::Null | Self::Bool(_) | Self::Integer(_) | Self::Float(_) => {
                inline_node(self).map_or(9, |_| 0)
            }
        }
    }
}

pub(super) fn member_bytes((name, value): (&[u8], Value<'_>)) -> usize {
    WORD + Value::String(name).memory_bytes() + value.memory_bytes()
}

impl Document {
    pub(super) fn with_capacity(bytes: usize, hash_seed: u64) -> Self {
        let mut heap = movable(|| Vec::with_capacity(size_class(WORD + bytes)));
        heap.resize(WORD, 0);
        Self { heap, ..Self::new(hash_seed) }
    }

    #[inline]
    pub(crate) fn root(&self) -> Value<'_> {
        if self.heap.is_empty() { Value::Null } else { self.value(ROOT) }
    }

    #[inline]
    fn bytes<const N: usize>(&self, at: usize) -> [u8; N] {
        *self.heap[at..].first_chunk().expect("blocks lie inside the buffer")
    }

    #[inline]
    pub(super) fn word(&self, at: usize) -> usize {
        u32::from_le_bytes(self.bytes(at)) as usize
    }

    #[inline]
    pub(super) fn set_word(&mut self, at: usize, word: usize) {
        self.heap[at..at + WORD].copy_from_slice(&(word as u32).to_le_bytes());
    }

    /// The value whose node is at this offset.
    #[inline]
    pub(super) fn value(&self, cell: usize) -> Value<'_> {
        let node = self.word(cell);
        let small = (node as i32) << 5 >> 5;
        match node {
            NULL => Value::Null,
            FALSE | TRUE => Value::Bool(node == TRUE),
            SMALL_INTEGER..SMALL_FLOAT => Value::Integer(small.into()),
            SMALL_FLOAT.. => Value::Float(f64::from(small) / 1e3),
            at => match self.heap[at] {
                ..=LONG_STRING => Value::String(self.string(at)),
                NEGATIVE => Value::Integer(i64::from_le_bytes(self.bytes(at + 1)).into()),
                POSITIVE => Value::Integer(u64::from_le_bytes(self.bytes(at + 1)).into()),
                FLOAT => Value::Float(f64::from_le_bytes(self.bytes(at + 1))),
                tag if tag & IS_OBJECT == 0 => Value::Array(Container { document: self, at }),
                _ => Value::Object(Container { document: self, at }),
            },
        }
    }

    #[inline]
    fn string(&self, at: usize) -> &[u8] {
        match self.heap[at] {
            LONG_STRING => &self.heap[at + 1 + WORD..][..self.word(at + 1)],
            len => &self.heap[at + 1..][..len.into()],
        }
    }

    #[inline]
    pub(super) fn name(&self, member: usize) -> &[u8] {
        self.string(member + WORD)
    }

    #[inline]
    pub(super) fn header(&self, at: usize) -> Header {
        let [tag, used, capacity] = self.bytes(at);
        let is_wide = tag & IS_WIDE != 0;
        let (used, capacity, removed) = if is_wide {
            (self.word(at + 1), self.word(at + 1 + WORD), self.word(at + 1 + 2 * WORD))
        } else {
            (used.into(), capacity.into(), 0)
        };
        Header { at, is_object: tag & IS_OBJECT != 0, is_wide, used, capacity, removed }
    }

    pub(super) fn set_header(&mut self, Header { at, is_object, is_wide, used, capacity, removed }: Header) {
        self.heap[at] = CONTAINER | if is_object { IS_OBJECT } else { 0 } | if is_wide { IS_WIDE } else { 0 };
        if is_wide {
            for (position, count) in [used, capacity, removed].into_iter().enumerate() {
                self.set_word(at + 1 + position * WORD, count);
            }
        } else {
            (self.heap[at + 1], self.heap[at + 2]) = (used as u8, capacity as u8);
        }
    }

    /// The offset of the first bucket on a name's probe sequence that is empty or has an accepted member.
    #[inline]
    fn probe(&self, object: Header, name: &[u8], accepts: impl Fn(usize) -> bool) -> usize {
        let (hash, buckets) = (FixedState::with_seed(self.hash_seed).hash_one(name), object.buckets());
        let mut bucket = (((hash >> 32) * buckets as u64) >> 32) as usize;
        loop {
            let at = object.cell(object.capacity + bucket);
            let member = self.word(at);
            if member == 0 || accepts(member) {
                return at;
            }
            bucket = if bucket + 1 == buckets { 0 } else { bucket + 1 };
        }
    }

    /// The offset of a member, which is also that of its node.
    #[inline]
    pub(super) fn find(&self, object: Header, name: &[u8]) -> Option<usize> {
        let matches = |member| self.name(member) == name && self.word(member) != REMOVED;
        if object.is_wide {
            Some(self.word(self.probe(object, name, matches))).filter(|&member| member != 0)
        } else {
            (0..object.used).map(|position| self.word(object.cell(position))).find(|&member| matches(member))
        }
    }

    /// Returns the offset of the next block. The buffer grows by size classes, because doubling would waste too much.
    #[inline]
    fn reserve(&mut self, bytes: usize) -> usize {
        let end = self.heap.len();
        if end + bytes > self.heap.capacity() {
            movable(|| self.heap.reserve_exact(size_class(end + bytes) - end));
        }
        end
    }

    #[inline]
    fn append<const N: usize>(&mut self, head: [u8; N], rest: &[u8]) -> usize {
        let at = self.reserve(N + rest.len());
        self.heap.extend_from_slice(&head);
        self.heap.extend_from_slice(rest);
        at
    }

    #[inline]
    fn new_string(&mut self, text: &[u8]) -> usize {
        match (text.len() as u32).to_le_bytes() {
            [len @ ..LONG_STRING, 0, 0, 0] => self.append([len], text),
            [a, b, c, d] => {
                let block_len = string_block_len(text.len());
                let at = self.reserve(block_len);
                self.append([LONG_STRING, a, b, c, d], text);
                self.heap.resize(at + block_len, 0);
                at
            }
        }
    }

    /// Returns the new node of a string that gets a suffix.
    pub(super) fn extend_string(&mut self, at: usize, suffix: &[u8]) -> usize {
        let old = self.string(at);
        let (len, block_len) = (old.len(), Value::String(old).memory_bytes());
        let growth = string_block_len(len + suffix.len()) - block_len;
        if self.heap[at] == LONG_STRING && (growth == 0 || at + block_len == self.heap.len()) {
            let end = self.reserve(growth);
            self.heap.resize(end + growth, 0);
            self.heap[at + 1 + WORD + len..][..suffix.len()].copy_from_slice(suffix);
            self.set_word(at + 1, len + suffix.len());
            return at;
        }
        let joined = [old, suffix].concat();
        self.garbage += block_len;
        self.new_string(&joined)
    }

    /// Appends a member whose value is `null`.
    pub(super) fn new_member(&mut self, name: &[u8]) -> usize {
        let member = self.append([0; WORD], &[]);
        self.new_string(name);
        member
    }

    /// Appends a container. The caller fills it and then calls [`Self::set_header`].
    pub(super) fn new_container(&mut self, is_object: bool, capacity: usize) -> Header {
        let at = self.heap.len();
        let header = Header { at, is_object, is_wide: capacity > NARROW_MAX, used: 0, capacity, removed: 0 };
        self.reserve(header.block_len());
        self.heap.resize(at + header.block_len(), 0);
        header
    }

    /// Adds a node, or a member with a new name, to a container that has the capacity.
    pub(super) fn push(&mut self, container: &mut Header, child: usize) {
        self.set_word(container.cell(container.used), child);
        container.used += 1;
        if container.buckets() > 0 {
            let bucket = self.probe(*container, self.name(child), |member| self.word(member) == REMOVED);
            self.set_word(bucket, child);
        }
    }

    /// Copies a value into the buffer, and returns its node.
    pub(super) fn store(&mut self, value: Value<'_>) -> usize {
        match (inline_node(value), value) {
            (node @ Some(_), _) | (node, Value::Null | Value::Bool(_)) => node.unwrap_or(NULL),
            (None, Value::Integer(number)) => {
                self.append([if number < 0 { NEGATIVE } else { POSITIVE }], &(number as u64).to_le_bytes())
            }
            (None, Value::Float(number)) => self.append([FLOAT], &number.to_le_bytes()),
            (None, Value::String(text)) => self.new_string(text),
            (None, Value::Array(source) | Value::Object(source)) => self.store_container(source),
        }
    }

    fn store_container(&mut self, source: Container<'_>) -> usize {
        let old = source.header();
        // Without its slack, a growing container would move again at once, and cause the next compaction.
        let mut new = self.new_container(old.is_object, old.capacity.min(with_slack(old.len())));
        if old.is_object {
            for (name, value) in source.members() {
                let (member, node) = (self.new_member(name), self.store(value));
                self.set_word(member, node);
                self.push(&mut new, member);
            }
        } else {
            for value in source.elements() {
                let node = self.store(value);
                self.push(&mut new, node);
            }
        }
        self.set_header(new);
        new.at
    }
}
