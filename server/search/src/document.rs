//! How an index reads keys, and what it takes from one.

use std::hash::{BuildHasher, Hash, Hasher};
use std::mem;

use foldhash::fast::FixedState;
use nuthatch_proto::slot::Slot;

use crate::schema::{Field, KeyType, Kind, Options, Schema};
use crate::timer::Halt;
use crate::value::Point;
use crate::vector::VectorField;
use crate::words::parse_number;

/// The expiry time of what does not expire.
pub const NEVER: u64 = u64::MAX;

/// The most bytes that an index takes from one document without reserving memory, apart from a hash's vectors.
pub(crate) const UNRESERVED_BYTES_MAX: usize = 4 << 20;

/// A value in a document.
#[derive(Debug, Clone, Copy)]
pub enum Item<'a> {
    /// The value of a hash field.
    Bytes(&'a [u8]),
    /// A JSON string.
    String(&'a [u8]),
    /// A JSON number.
    Number(f64),
    /// A JSON boolean.
    Bool(bool),
    /// A JSON array, whose elements follow.
    Array,
    /// A JSON `null`.
    Null,
    /// What no field can index, such as an object.
    Other,
}

/// A hash or a JSON document. An `identifier` is a hash field or a JSON path.
pub trait Document {
    /// When the key expires.
    fn expiry(&self) -> u64;

    /// When the first of its fields expires, or has expired.
    fn field_expiry(&self) -> u64;

    /// Visits the values at an identifier.
    fn items(&self, identifier: &[u8], visit: &mut dyn FnMut(Item<'_>));

    /// The first of them, as a reply shows it.
    fn text(&self, identifier: &[u8]) -> Option<Vec<u8>>;

    /// All fields of a hash, or a JSON document as the field `$`.
    fn fields(&self) -> Vec<(Vec<u8>, Vec<u8>)>;

    /// About the size of [`Self::fields`].
    fn bytes(&self) -> usize;

    /// Whether the paths have taken more work than one visit may. Values are then missing.
    fn has_exceeded_work(&self) -> bool;
}

/// Why an index needs more memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Growth {
    /// It is new, and reads the keys that were there before it. It may never fit.
    FirstBuild,
    /// It follows keys that were written, loaded or copied, and admitted there.
    Following,
}

/// The keys of one database. A visit runs under the slot's lock, and sees no key or field that has expired by `now`.
pub trait Store {
    /// The time of the data.
    fn now(&self) -> u64;

    /// Whether this node serves the slot.
    fn is_open(&self, slot: Slot) -> bool;

    /// Whether an index may take more memory.
    fn has_capacity(&self, growth: Growth) -> bool;

    /// Visits the key if it has that type.
    fn read(
        &self,
        key_type: KeyType,
        key: &[u8],
        now: u64,
        visit: &mut dyn FnMut(&dyn Document),
    ) -> Result<(), Halt>;

    /// Visits a few keys of that type that are `wanted`, from a slot and a cursor like that of `SCAN`.
    fn scan(
        &self,
        key_type: KeyType,
        wanted: &dyn Fn(&[u8]) -> bool,
        position: (Slot, u64),
        now: u64,
        visit: Visit<'_>,
    ) -> Result<u64, Halt>;
}

/// Gets a key and its value.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &dyn Document);

/// The values of one field in one document. It is empty if the document lacks the field.
pub(crate) enum Cell {
    Strings(Vec<Vec<u8>>),
    /// The bits of each number or point.
    Words(Vec<u64>),
    /// The elements of each vector.
    Vectors(Vec<f64>),
}

/// At least the capacity that [`extract`] needs.
pub(crate) fn extracted_bytes(schema: &Schema, document: &dyn Document) -> usize {
    let mut bytes = 0;
    for field in &schema.fields {
        document.items(&field.identifier, &mut |item| bytes += size(item));
    }
    bytes
}

/// Changes with anything in the document that an index reads, apart from its expiry time.
pub(crate) fn fingerprint(schema: &Schema, document: &dyn Document, hasher: &FixedState) -> u64 {
    let mut hasher = hasher.build_hasher();
    document.field_expiry().hash(&mut hasher);
    for (number, field) in schema.fields.iter().enumerate() {
        document.items(&field.identifier, &mut |item| {
            (number, mem::discriminant(&item)).hash(&mut hasher);
            match item {
                Item::Bytes(text) | Item::String(text) => text.hash(&mut hasher),
                Item::Number(number) => number.to_bits().hash(&mut hasher),
                Item::Bool(value) => value.hash(&mut hasher),
                Item::Array | Item::Null | Item::Other => {}
            }
        });
    }
    hasher.finish()
}

fn size(item: Item<'_>) -> usize {
    8 + if let Item::Bytes(text) | Item::String(text) = item { text.len() } else { 0 }
}

/// A cell for each field. `None` if a value does not fit its field, which keeps the whole document out of the index, or if
/// `capacity` runs out, which leaves it at 0.
pub(crate) fn extract(schema: &Schema, document: &dyn Document, capacity: &mut usize) -> Option<Vec<Cell>> {
    schema.fields.iter().map(|field| extract_field(field, document, capacity)).collect()
}

fn take(capacity: &mut usize, item: Item<'_>) -> bool {
    *capacity = capacity.saturating_sub(size(item));
    *capacity > 0
}

pub(crate) fn extract_field(field: &Field, document: &dyn Document, capacity: &mut usize) -> Option<Cell> {
    let mut cell = match field.kind {
        Kind::Text { .. } | Kind::Tag { .. } if field.options.contains(Options::NOINDEX) => {
            return Some(Cell::Strings(Vec::new()));
        }
        Kind::Text { .. } | Kind::Tag { .. } => Cell::Strings(Vec::new()),
        Kind::Numeric | Kind::Geo => Cell::Words(Vec::new()),
        Kind::Vector(vector) => {
            return extract_vectors(&vector, &field.identifier, document, capacity).map(Cell::Vectors);
        }
    };
    let mut is_valid = true;
    document.items(&field.identifier, &mut |item| {
        is_valid = is_valid && add(&field.kind, item, &mut cell, capacity).is_some();
    });
    is_valid.then_some(cell)
}

fn add(kind: &Kind, item: Item<'_>, cell: &mut Cell, capacity: &mut usize) -> Option<()> {
    if !take(capacity, item) {
        return None;
    }
    match (kind, item, cell) {
        (_, Item::Array | Item::Null, _) => {}
        (_, Item::Bytes(text) | Item::String(text), Cell::Strings(all)) => all.push(text.to_vec()),
        (Kind::Tag { .. }, Item::Bool(value), Cell::Strings(all)) => all.push(value.to_string().into_bytes()),
        (Kind::Numeric, Item::Bytes(text), Cell::Words(all)) => all.push(parse_number(text)?.to_bits()),
        (Kind::Numeric, Item::Number(number), Cell::Words(all)) => all.push(number.to_bits()),
        (Kind::Geo, Item::Bytes(text) | Item::String(text), Cell::Words(all)) => {
            all.push(Point::parse(text)?.to_bits())
        }
        _ => return None,
    }
    Some(())
}

fn extract_vectors(
    field: &VectorField,
    identifier: &[u8],
    document: &dyn Document,
    capacity: &mut usize,
) -> Option<Vec<f64>> {
    let (mut elements, mut arrays, mut is_valid) = (Vec::new(), 0, true);
    document.items(identifier, &mut |item| match item {
        Item::Bytes(blob) => match field.decode(blob) {
            Some(vector) => elements = vector,
            None => is_valid = false,
        },
        Item::Array => {
            is_valid &= elements.len() == arrays * field.dim;
            arrays += 1;
        }
        Item::Number(number) if take(capacity, item) => elements.push(field.element.convert(number)),
        Item::Null if elements.is_empty() => {}
        Item::Number(_) | Item::Null | Item::String(_) | Item::Bool(_) | Item::Other => is_valid = false,
    });
    let count = arrays.max(usize::from(!elements.is_empty()));
    (is_valid && elements.len() == count * field.dim && elements.iter().all(|x| x.is_finite()))
        .then_some(elements)
}
