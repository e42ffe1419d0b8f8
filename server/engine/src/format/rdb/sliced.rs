//! Encodes a large value in slices, as it was when the encoding began, while commands change it in between.
//!
//! Before each change the caller says what it may touch ([`Change`]), and that part is encoded first. The format allows this:
//! the elements of a hash, set or sorted set may come in any order, and the others keep their order by being saved from the ends.
//! What is encoded leaves in [parts](super::parts).

use std::collections::BTreeSet;

use super::parts::{HEAD, Output, Parts, TRAILER};
use super::{file, kind, lzf, module, save, stream};
use crate::base::End;
use crate::base::charge::Charge;
use crate::base::time_shift::TimeShift;
use crate::store::entry::{Entry, ValueRef};
use crate::store::stamp::Used;
use crate::value::module::Module;
use crate::value::stream::{Stream, StreamId};
use crate::value::{IntegerText, Item, List, Object, ScanOrder};

/// How many buckets a slice looks at, of which most may be empty.
const BUCKETS: usize = 1024;

/// A remembered name above this length pays for its memory by saving so many times its length.
const LONG_NAME: usize = 32;

/// What is about to happen to a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change<'a> {
    /// What it holds stays: it gets an expiry time, bytes or entries at its end, or news for a consumer group.
    Addition,
    /// This field or member is added, changed or removed.
    Element(&'a [u8]),
    /// Elements are added at this end of a list, or at most so many are removed.
    End(End, usize),
    /// A stream loses entries at its start, and keeps at least so many.
    Trim(usize),
    /// A stream loses its entries up to this one.
    TrimThrough(StreamId),
    /// It stays as it is, or is removed whole.
    Removal,
    /// Anything.
    Any,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Sliced {
    /// What comes before the elements.
    head: Vec<u8>,
    parts: Parts,
    /// For what `position` keeps.
    charge: Charge,
    /// How many elements, bytes or entries are not encoded yet.
    left: usize,
    position: Position,
}

/// Where the part begins that is not encoded yet.
#[derive(Debug)]
enum Position {
    /// `packed`: the length of its LZF stream so far, if the first slice was worth compressing.
    String {
        offset: usize,
        packed: Option<usize>,
    },
    /// `len`: the list's length before a change at its left end, which shifts `index`.
    List {
        index: usize,
        len: Option<usize>,
    },
    /// `early`: elements ahead of the cursor that are encoded or were added later.
    Scan {
        cursor: u64,
        early: BTreeSet<Box<[u8]>>,
    },
    Stream {
        from: StreamId,
        nodes: usize,
    },
    /// The value is copied in pieces, and encoded once no lock is held.
    Module {
        offset: usize,
        copy: Option<Module>,
    },
}

impl Sliced {
    /// `None` for a value that has no stable order, or that changes when it is read.
    pub(crate) fn begin(
        entry: &Entry,
        used: Used,
        version: save::Version,
        shift: TimeShift,
        output: Output<'_>,
    ) -> Option<Self> {
        let scan = || Position::Scan { cursor: 0, early: BTreeSet::new() };
        let (kind, left, position) = match entry.value() {
            ValueRef::String(bytes) => {
                (kind::STRING, bytes.len(), Position::String { offset: 0, packed: None })
            }
            ValueRef::Object(Object::List(list)) => {
                (kind::LIST, list.len(), Position::List { index: 0, len: None })
            }
            ValueRef::Object(Object::Stream(value)) => {
                output.section(TRAILER, |out, flush| {
                    stream::save_state(out, value, version.stream_kind(), save::string_of_file, shift, flush);
                });
                (
                    version.stream_kind(),
                    value.entries().len(),
                    Position::Stream { from: StreamId::MIN, nodes: 0 },
                )
            }
            ValueRef::Module(value) if value.divisible_bytes() == 0 => return None,
            ValueRef::Module(value) => {
                (kind::MODULE, value.divisible_bytes(), Position::Module { offset: 0, copy: None })
            }
            ValueRef::CompressedHash(_) => return None,
            ValueRef::Object(object) if !object.is_table() || object.expiring().is_some() => return None,
            ValueRef::Object(Object::Hash(hash)) => (kind::HASH, hash.len(), scan()),
            ValueRef::Object(Object::Set(set)) => (kind::SET, set.len(), scan()),
            ValueRef::Object(Object::SortedSet(set)) => (kind::ZSET, set.len(), scan()),
        };
        let mut head = Vec::new();
        file::deadline(&mut head, entry, shift);
        file::history(&mut head, used);
        head.push(kind);
        save::string_of_file(&mut head, entry.key());
        if matches!(position, Position::List { .. } | Position::Scan { .. }) {
            save::length(&mut head, left);
        }
        Some(Self { head, parts: Parts::default(), charge: Charge::default(), left, position })
    }

    /// Whether the value is no longer needed.
    pub(crate) fn is_complete(&self) -> bool {
        self.left == 0
    }

    /// About how many bytes it holds.
    pub(crate) fn len(&self) -> usize {
        let copied = if let Position::Module { offset, .. } = self.position { offset } else { 0 };
        copied + self.head.len()
    }

    /// Encodes what `change` may touch. Returns whether the change had to be remembered.
    pub(crate) fn prepare(
        &mut self,
        entry: &Entry,
        change: Change<'_>,
        order: &ScanOrder,
        slice: usize,
        output: Output<'_>,
    ) -> bool {
        self.follow_shift(entry.value());
        match (change, entry.value(), &mut self.position) {
            (Change::Addition, ..) => {}
            (Change::Element(name), ValueRef::Object(object), Position::Scan { cursor, early }) => {
                if order.is_behind(*cursor, name) || !early.insert(name.into()) {
                    return false;
                }
                self.left -= usize::from(element(&mut self.parts.body, object, name));
                self.charge.add(name.len() + 2 * size_of::<Box<[u8]>>());
                self.parts.flush(output);
                if name.len() > LONG_NAME {
                    self.advance(entry, order, slice.min(LONG_NAME * name.len()), output);
                }
                return true;
            }
            (Change::End(end, count), ValueRef::Object(Object::List(list)), _) => {
                self.list_end(list, end, count, output)
            }
            (Change::Trim(kept), ValueRef::Object(Object::Stream(stream)), _) => {
                // XADD adds its entry first.
                let lost = (stream.entries().len() + 1).saturating_sub(kept);
                if let Some((last, _)) = stream.entries().up_from(StreamId::MIN).take(lost).last() {
                    self.stream_through(stream, last, output);
                }
            }
            (Change::TrimThrough(last), ValueRef::Object(Object::Stream(stream)), _) => {
                self.stream_through(stream, last, output)
            }
            _ => {
                while !self.is_complete() {
                    self.advance(entry, order, slice, output);
                }
            }
        }
        false
    }

    /// Encodes about `slice` more bytes.
    pub(crate) fn advance(&mut self, entry: &Entry, order: &ScanOrder, slice: usize, output: Output<'_>) {
        self.follow_shift(entry.value());
        let Self { parts, charge, left, position, .. } = self;
        let (out, mut is_at_end) = (&mut parts.body, false);
        let enough = out.len() + slice;
        match (entry.value(), position) {
            (ValueRef::String(bytes), Position::String { offset, packed }) => {
                let bytes = bytes.bytes();
                let part = bytes.get(*offset..*offset + slice.min(*left)).unwrap_or_default();
                string_slice(out, part, packed, *offset == 0 && save::is_compressible(*left));
                (*offset, *left, is_at_end) = (*offset + part.len(), *left - part.len(), part.is_empty());
            }
            (ValueRef::Object(Object::List(list)), Position::List { index, .. }) => {
                is_at_end = true;
                for element in list.iter_from(*index).take(*left) {
                    item(out, element);
                    (*index, *left) = (*index + 1, *left - 1);
                    if out.len() >= enough {
                        is_at_end = false;
                        break;
                    }
                }
            }
            (ValueRef::Object(Object::Stream(value)), Position::Stream { from, nodes }) => {
                let mut entries = value.entries().up_from(*from).take(*left).peekable();
                while out.len() < enough
                    && let Some((last, count)) = stream::save_node(out, &mut entries, save::string_of_file)
                {
                    (*from, *nodes, *left) = (last.next().unwrap_or(last), *nodes + 1, *left - count);
                }
                is_at_end = entries.peek().is_none();
            }
            (ValueRef::Object(object), Position::Scan { cursor, early }) => {
                let begin = *cursor;
                // A table that has shrunk may show elements again.
                let mut is_due = |name: &[u8]| !order.is_behind(begin, name) && !early.contains(name);
                for _ in 0..BUCKETS {
                    *cursor = scan(out, object, *cursor, &mut is_due, left);
                    is_at_end = *cursor == 0;
                    if is_at_end || out.len() >= enough {
                        break;
                    }
                }
            }
            (ValueRef::Module(value), Position::Module { offset, copy }) => {
                let len = slice.min(*left);
                value.piece(*offset..*offset + len, &mut |change| match copy {
                    Some(copy) => _ = copy.apply(change),
                    None => *copy = value.kind().create(change, 0),
                });
                if *offset == 0 {
                    charge.add(*left);
                }
                (*offset, *left) = (*offset + len, *left - len);
            }
            _ => is_at_end = true,
        }
        debug_assert!(!is_at_end || *left == 0, "a change to a value was not announced");
        if is_at_end {
            *left = 0;
        }
        parts.flush(output);
    }

    /// Hands out the last parts. A module's value is only encoded now, so the caller should hold no lock.
    pub(crate) fn finish(mut self, take: &dyn Fn(u64, Vec<u8>)) {
        self.charge.add(2 * self.len());
        let head = &mut self.head;
        match self.position {
            Position::String { offset, packed: Some(packed) } => save::compressed_head(head, packed, offset),
            Position::String { offset, packed: None } => save::length(head, offset),
            Position::Stream { nodes, .. } => save::length(head, nodes),
            Position::Module { copy: Some(copy), .. } => module::save(head, &copy, save::string_of_file),
            Position::Module { copy: None, .. } | Position::List { .. } | Position::Scan { .. } => {}
        }
        take(HEAD, self.head);
        self.parts.flush(Output { part_len: 1, take });
    }

    /// Accounts for the last change at the left end of a list.
    fn follow_shift(&mut self, value: ValueRef<'_>) {
        if let (Position::List { index, len }, ValueRef::Object(Object::List(list))) =
            (&mut self.position, value)
            && let Some(before) = len.take()
        {
            *index = (*index + list.len()).saturating_sub(before);
        }
    }

    fn list_end(&mut self, list: &List, end: End, popped: usize, output: Output<'_>) {
        let Position::List { index, len } = &mut self.position else { return };
        match end {
            End::Left => {
                *len = Some(list.len());
                let count = popped.saturating_sub(*index).min(self.left);
                for element in list.iter_from(*index).take(count) {
                    item(&mut self.parts.body, element);
                    self.parts.flush(output);
                }
                *index += count;
                self.left -= count;
            }
            End::Right => {
                let kept = list.len().saturating_sub(popped).saturating_sub(*index);
                while self.left > kept {
                    let per_part = output.part_len * list.len() / list.memory_bytes().max(1);
                    let count = per_part.clamp(1, self.left - kept);
                    self.left -= count;
                    self.parts.prepend_to_tail(|out| {
                        for element in list.iter_from(*index + self.left).take(count) {
                            item(out, element);
                        }
                    });
                    self.parts.flush(output);
                }
            }
        }
    }

    fn stream_through(&mut self, value: &Stream, last: StreamId, output: Output<'_>) {
        let Position::Stream { from, nodes } = &mut self.position else { return };
        let mut entries = value.entries().up_from(*from).take(self.left).peekable();
        while entries.peek().is_some_and(|(id, _)| *id <= last)
            && let Some((id, count)) =
                stream::save_node(&mut self.parts.body, &mut entries, save::string_of_file)
        {
            (*from, *nodes, self.left) = (id.next().unwrap_or(id), *nodes + 1, self.left - count);
            self.parts.flush(output);
        }
    }
}

/// Encodes a slice of a string. With `may_begin_packing`, it decides whether the whole string is compressed.
fn string_slice(out: &mut Vec<u8>, slice: &[u8], packed: &mut Option<usize>, may_begin_packing: bool) {
    let before = out.len();
    if packed.is_some() || may_begin_packing {
        lzf::compress(out, slice);
        let len = out.len() - before;
        if packed.is_some() || len < slice.len() {
            *packed.get_or_insert(0) += len;
            return;
        }
        out.truncate(before);
    }
    out.extend_from_slice(slice);
}

fn item(out: &mut Vec<u8>, item: Item<'_>) {
    match item {
        Item::Bytes(bytes) => save::string_of_file(out, bytes),
        Item::Integer(number) => save::integer(out, number),
    }
}

/// Encodes the element of that name; whether there is one.
fn element(out: &mut Vec<u8>, object: &Object, name: &[u8]) -> bool {
    let before = out.len();
    match object {
        Object::Hash(hash) => hash
            .get(name)
            .into_iter()
            .flat_map(|value| [Item::Bytes(name), value])
            .for_each(|part| item(out, part)),
        Object::Set(set) if set.contains(name) => item(out, Item::Bytes(name)),
        Object::SortedSet(set) => {
            if let Some(score) = set.score(name) {
                item(out, Item::Bytes(name));
                out.extend_from_slice(&score.to_le_bytes());
            }
        }
        Object::Set(_) | Object::List(_) | Object::Stream(_) => {}
    }
    out.len() > before
}

/// Encodes the elements of one bucket that are due, and counts them off `left`. Returns the next cursor.
fn scan(
    out: &mut Vec<u8>,
    object: &Object,
    cursor: u64,
    is_due: &mut impl FnMut(&[u8]) -> bool,
    left: &mut usize,
) -> u64 {
    let mut name = |out: &mut Vec<u8>, name: Item<'_>| {
        let is_due = *left > 0 && is_due(name.bytes(&mut IntegerText::new()));
        if is_due {
            item(out, name);
            *left -= 1;
        }
        is_due
    };
    match object {
        Object::Hash(hash) => hash.scan(cursor, |field, value| {
            if name(out, field) {
                item(out, value);
            }
        }),
        Object::Set(set) => set.scan(cursor, |member| _ = name(out, member)),
        Object::SortedSet(set) => set.scan(cursor, |member, score| {
            if name(out, member) {
                out.extend_from_slice(&score.to_le_bytes());
            }
        }),
        Object::List(_) | Object::Stream(_) => 0,
    }
}
