//! The rows of an index for 256 slots.
//!
//! Row numbers are dense: the last row takes the place of one that is removed, so nothing of that row stays. A row number is
//! therefore valid only under the part's lock, or in a [`Walk`].

mod dictionary;
mod numbers;
mod order;
mod vectors;
mod walks;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::ops::Range;

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use nuthatch_proto::slot::Slot;

pub(crate) use self::dictionary::{Dictionary, Posting};
use self::numbers::Numbers;
use self::vectors::Vectors;
pub(crate) use self::walks::Walk;
use self::walks::Walks;
use crate::document::{self, Cell, Document, NEVER, Store, UNRESERVED_BYTES_MAX};
use crate::error::{Error, invalid, quote};
use crate::schema::{FIELDS_MAX, Field, KeyType, Kind, Options, Schema};
use crate::text;
use crate::timer::Timer;
use crate::value::Value;

/// Stands between the terms of two values of a text field.
pub(crate) const GAP: u32 = u32::MAX;

/// A header in [`Row::terms`] has a field's number above a count of so many bits.
const COUNT_BITS: u32 = 22;
const _: () = assert!(FIELDS_MAX <= 1 << (32 - COUNT_BITS));

/// The count in a header that is followed by the real one.
const LONG: u32 = (1 << COUNT_BITS) - 1;

/// The most different terms that an index takes from one document without reserving memory.
const UNRESERVED_TERMS_MAX: usize = 1 << 16;

/// About the memory of each new term.
const TERM_BYTES: usize = 100;

/// Queries copy a longer tag or key only from its document, after they have asked for the memory.
pub(crate) const TEXT_MAX: usize = 256;

pub(crate) struct Row {
    pub(crate) key: Box<[u8]>,
    /// For each text or tag field that the document has: a header, and the numbers of its terms in order.
    terms: Box<[u32]>,
    /// A bit for each of the first sections whose only tag is [spelled](Dictionary::spelling) like the field's whole text.
    spelled: u32,
    pub(crate) expiry: u64,
    pub(crate) slot: Slot,
    /// Otherwise the row has no values, and matches no query.
    pub(crate) is_valid: bool,
}

pub(crate) enum Column {
    Terms(Dictionary),
    Numbers(Numbers),
    Vectors(Vectors),
}

pub(crate) struct Part {
    pub(crate) rows: Vec<Row>,
    by_key: HashTable<u32>,
    /// One for each field of the schema.
    pub(crate) columns: Vec<Column>,
    /// The rows that have a field with an expiry time. From the earliest on, only the key says what they match.
    pub(crate) field_expiry: BTreeMap<u32, u64>,
    /// The keys whose rows have no values yet. They need a memory reservation, so the next query indexes them.
    pub(crate) deferred: BTreeSet<Box<[u8]>>,
    /// Of the keys that were deferred, so that a write to another field does not index them again.
    fingerprints: BTreeMap<Box<[u8]>, u64>,
    /// The sum of [`Row::length`].
    pub(crate) length: f64,
    /// The memory that the rows point to.
    row_bytes: usize,
    pub(crate) hasher: FixedState,
    pub(crate) walks: Walks,
}

impl Row {
    /// Each text or tag field that the document has, and its terms.
    #[inline]
    pub(crate) fn sections(&self) -> impl Iterator<Item = (usize, &[u32])> {
        let mut rest = &self.terms[..];
        std::iter::from_fn(move || {
            let (field, range) = section(rest)?;
            let terms = &rest[range.clone()];
            rest = &rest[range.end..];
            Some((field, terms))
        })
    }

    /// The number of its words, weighted by their fields.
    pub(crate) fn length(&self, schema: &Schema) -> f64 {
        self.sections().map(|(field, terms)| schema.fields[field].weight() * terms.len() as f64).sum()
    }

    fn bytes(&self) -> usize {
        allocated(self.key.len()) + allocated(4 * self.terms.len())
    }
}

impl Part {
    pub(crate) fn new(schema: &Schema, hasher: FixedState) -> Self {
        let column = |field: &Field| match field.kind {
            Kind::Text { .. } => {
                Column::Terms(Dictionary::new(hasher.clone(), !field.options.contains(Options::NOSTEM)))
            }
            Kind::Tag { .. } => Column::Terms(Dictionary::new(hasher.clone(), false)),
            Kind::Numeric => Column::Numbers(Numbers::ordered()),
            Kind::Geo => Column::Numbers(Numbers::default()),
            Kind::Vector(vector) => Column::Vectors(Vectors::new(vector)),
        };
        Self {
            rows: Vec::new(),
            by_key: HashTable::new(),
            columns: schema.fields.iter().map(column).collect(),
            field_expiry: BTreeMap::new(),
            deferred: BTreeSet::new(),
            fingerprints: BTreeMap::new(),
            length: 0.0,
            row_bytes: 0,
            hasher,
            walks: Walks::default(),
        }
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<u32> {
        self.by_key.find(self.hasher.hash_one(key), |&row| *self.rows[row as usize].key == *key).copied()
    }

    /// Makes the key's row show this document, or defers that.
    pub(crate) fn put(&mut self, schema: &Schema, key: &[u8], document: &dyn Document) {
        if let Some(&known) = self.fingerprints.get(key)
            && known == document::fingerprint(schema, document, &self.hasher)
            && !document.has_exceeded_work()
            && let Some(row) = self.find(key)
        {
            self.rows[row as usize].expiry = document.expiry();
            return;
        }
        let mut capacity = UNRESERVED_BYTES_MAX;
        let cells = document::extract(schema, document, &mut capacity);
        let has_many_terms =
            |cells: &Vec<Cell>| has_more_terms(schema, cells, &self.hasher, UNRESERVED_TERMS_MAX);
        if cells.as_ref().map_or(capacity == 0 || document.has_exceeded_work(), has_many_terms) {
            self.put_cells(schema, key, document, None);
            self.deferred.insert(key.into());
        } else {
            self.put_cells(schema, key, document, cells);
        }
    }

    /// Makes the key's row show a document of any size, with the memory of a query.
    pub(crate) fn put_deferred(
        &mut self,
        schema: &Schema,
        key: &[u8],
        document: &dyn Document,
        timer: &Timer<'_>,
    ) -> Result<(), Error> {
        // A copy of the text, and the numbers of its terms.
        let bytes = 4 * document::extracted_bytes(schema, document);
        let reserve = |terms| timer.reserve(bytes + terms * TERM_BYTES).then_some(()).ok_or(Error::NoMemory);
        let mut terms = UNRESERVED_TERMS_MAX;
        reserve(terms)?;
        let cells = document::extract(schema, document, &mut { usize::MAX });
        if document.has_exceeded_work() {
            return invalid(format!(
                "The index's JSON paths exceed the work limit in the key {}",
                quote(key)
            ));
        }
        while cells.as_ref().is_some_and(|cells| has_more_terms(schema, cells, &self.hasher, terms)) {
            terms *= 2;
            reserve(terms)?;
        }
        self.put_cells(schema, key, document, cells);
        self.fingerprints.insert(key.into(), document::fingerprint(schema, document, &self.hasher));
        Ok(())
    }

    /// A deferred key that a query could find.
    pub(crate) fn next_deferred(&self, store: &dyn Store) -> Option<Box<[u8]>> {
        let is_visible = |row: &Row| row.expiry > store.now() && store.is_open(row.slot);
        self.deferred
            .iter()
            .find(|key| self.find(key).is_some_and(|row| is_visible(&self.rows[row as usize])))
            .cloned()
    }

    fn put_cells(&mut self, schema: &Schema, key: &[u8], document: &dyn Document, cells: Option<Vec<Cell>>) {
        self.remove_row(schema, key, true);
        let number = self.rows.len() as u32;
        let mut terms = Vec::new();
        let mut spelled = 0;
        let mut section = 1_u32;
        for (field, column) in self.columns.iter_mut().enumerate() {
            match (column, cells.as_ref().map(|cells| &cells[field])) {
                (Column::Terms(dictionary), Some(Cell::Strings(values))) if !values.is_empty() => {
                    let header = terms.len();
                    terms.push((field as u32) << COUNT_BITS);
                    add_terms(schema, &schema.fields[field], values, &mut terms, |term| {
                        dictionary.add(term, number)
                    });
                    let count = (terms.len() - header - 1) as u32;
                    terms[header] |= count.min(LONG);
                    if count >= LONG {
                        terms.insert(header + 1, count);
                    }
                    let Field { kind, identifier, .. } = &schema.fields[field];
                    if let (Kind::Tag { .. }, &[term], [text]) = (kind, &terms[header + 1..], &values[..])
                        && text.len() <= TEXT_MAX
                        && dictionary.note_spelling(term, text)
                        && (schema.key_type() == KeyType::Hash
                            || document.text(identifier).as_ref() == Some(text))
                    {
                        spelled |= section;
                    }
                    section <<= 1;
                }
                (Column::Terms(_), _) => {}
                (Column::Numbers(numbers), Some(Cell::Words(words))) => numbers.push(words),
                (Column::Numbers(numbers), _) => numbers.push(&[]),
                (Column::Vectors(vectors), Some(Cell::Vectors(elements))) => vectors.push(elements),
                (Column::Vectors(vectors), _) => vectors.push(&[]),
            }
        }
        let row = Row {
            key: key.into(),
            terms: terms[..].into(),
            spelled,
            expiry: document.expiry(),
            slot: Slot::of_key(key),
            is_valid: cells.is_some(),
        };
        if document.field_expiry() != NEVER {
            self.field_expiry.insert(number, document.field_expiry());
        }
        self.length += row.length(schema);
        self.row_bytes += row.bytes();
        push(&mut self.rows, row);
        let Self { by_key, rows, hasher, .. } = self;
        insert(by_key, number, |&row| hasher.hash_one(&*rows[row as usize].key));
    }

    /// Sets `value` to the text of a tag field, as a reply shows it. Returns `false` if only the document has that.
    #[inline]
    pub(crate) fn read_tag(&self, schema: &Schema, row: u32, field: usize, value: &mut Value) -> bool {
        let row = &self.rows[row as usize];
        let Column::Terms(dictionary) = &self.columns[field] else { return false };
        let Some((section, (_, terms))) = (0..).zip(row.sections()).find(|(_, (other, _))| *other == field)
        else {
            // An empty JSON array has a text, but no tag.
            *value = Value::Null;
            return schema.key_type() == KeyType::Hash;
        };
        if row.spelled.unbounded_shr(section) & 1 == 0 {
            return false;
        }
        if let Value::Text(text) = value {
            text.clear();
            text.extend(dictionary.spelling(terms[0]));
        } else {
            *value = Value::Text(dictionary.spelling(terms[0]).collect());
        }
        true
    }

    pub(crate) fn remove(&mut self, schema: &Schema, key: &[u8]) {
        self.remove_row(schema, key, false);
    }

    /// If the document `returns`, it gets a new row next.
    fn remove_row(&mut self, schema: &Schema, key: &[u8], returns: bool) {
        let Self { rows, by_key, columns, hasher, .. } = self;
        let Ok(entry) = by_key.find_entry(hasher.hash_one(key), |&row| *rows[row as usize].key == *key)
        else {
            return;
        };
        let number = entry.remove().0;
        let removed = swap_remove(rows, number as usize);
        let last = rows.len() as u32;
        self.walks.swap_remove(number, last, returns);
        for (field, terms) in removed.sections() {
            if let Column::Terms(dictionary) = &mut columns[field] {
                dictionary.remove(terms, number);
            }
        }
        self.field_expiry.remove(&number);
        self.deferred.remove(key);
        self.fingerprints.remove(key);
        if let Some(moved) = rows.get(number as usize) {
            for (field, terms) in moved.sections() {
                if let Column::Terms(dictionary) = &mut columns[field] {
                    dictionary.move_row(terms, last, number);
                }
            }
            if let Some(row) = by_key.find_mut(hasher.hash_one(&*moved.key), |&row| row == last) {
                *row = number;
            }
            if let Some(expiry) = self.field_expiry.remove(&last) {
                self.field_expiry.insert(number, expiry);
            }
        }
        for (field, column) in columns.iter_mut().enumerate() {
            match column {
                Column::Terms(dictionary) if dictionary.is_sparse(rows.len()) => {
                    renumber(rows, field, &dictionary.compact());
                }
                Column::Terms(_) => {}
                Column::Numbers(numbers) => numbers.swap_remove(number),
                Column::Vectors(vectors) => vectors.swap_remove(number),
            }
        }
        if by_key.capacity() > 4 * rows.len() {
            by_key.shrink_to_fit(|&row| hasher.hash_one(&*rows[row as usize].key));
        }
        self.length = if rows.is_empty() { 0.0 } else { self.length - removed.length(schema) };
        self.row_bytes -= removed.bytes();
    }

    /// Frees so many rows, terms or blocks, if it has more. Afterwards the part may only be dropped.
    pub(crate) fn free_some(&mut self, count: usize) -> bool {
        drop_last(&mut self.rows, count)
            || self.columns.iter_mut().any(|column| match column {
                Column::Terms(dictionary) => dictionary.free_some(count),
                Column::Vectors(vectors) => vectors.free_some(count),
                Column::Numbers(_) => false,
            })
    }

    /// About the memory that it points to.
    pub(crate) fn bytes(&self) -> usize {
        let columns = self.columns.iter().map(|column| match column {
            Column::Terms(dictionary) => dictionary.bytes(),
            Column::Numbers(numbers) => numbers.bytes(),
            Column::Vectors(vectors) => vectors.bytes(),
        });
        let tables = self.by_key.allocation_size() + 24 * self.field_expiry.len();
        columns.sum::<usize>() + capacity(&self.columns) + capacity(&self.rows) + self.row_bytes + tables
    }

    pub(crate) fn vector_bytes(&self) -> usize {
        let of_column =
            |column: &Column| if let Column::Vectors(vectors) = column { vectors.bytes() } else { 0 };
        self.columns.iter().map(of_column).sum()
    }
}

/// The field of the first section of [`Row::terms`], and where its terms are.
#[inline]
fn section(words: &[u32]) -> Option<(usize, Range<usize>)> {
    let header = *words.first()?;
    let count = header & LONG;
    let terms = if count == LONG { 2..2 + words[1] as usize } else { 1..1 + count as usize };
    Some(((header >> COUNT_BITS) as usize, terms))
}

/// Whether the cells have more than `max` different terms.
fn has_more_terms(schema: &Schema, cells: &[Cell], hasher: &FixedState, max: usize) -> bool {
    let strings = schema.fields.iter().zip(cells).filter_map(|(field, cell)| match cell {
        Cell::Strings(values) => Some((field, values)),
        Cell::Words(_) | Cell::Vectors(_) => None,
    });
    let bytes: usize = strings.clone().flat_map(|(_, values)| values).map(|value| value.len() + 1).sum();
    if bytes <= max {
        return false;
    }
    let mut seen = BTreeSet::new();
    for (field, values) in strings {
        add_terms(schema, field, values, &mut Vec::new(), |term| {
            if seen.len() <= max {
                seen.insert(hasher.hash_one((&field.name, term)));
            }
            0
        });
    }
    seen.len() > max
}

fn add_terms(
    schema: &Schema,
    field: &Field,
    values: &[Vec<u8>],
    terms: &mut Vec<u32>,
    mut add: impl FnMut(&[u8]) -> u32,
) {
    let indexes_empty = field.options.contains(Options::INDEXEMPTY);
    for (index, value) in values.iter().enumerate() {
        if let Kind::Tag { separator } = field.kind {
            for tag in value.split(|&byte| Some(byte) == separator).map(<[u8]>::trim_ascii) {
                if tag.is_empty() && !indexes_empty {
                    continue;
                }
                let is_exact = field.options.contains(Options::CASESENSITIVE);
                terms.push(if is_exact { add(tag) } else { add(&text::lowercase(tag)) });
            }
            continue;
        }
        if index > 0 {
            terms.push(GAP);
        }
        if value.is_empty() && indexes_empty {
            terms.push(add(b""));
        }
        text::each_term(value, &schema.stopwords, |term| terms.push(add(term)));
    }
}

/// Gives the terms of one field their new numbers.
fn renumber(rows: &mut [Row], field: usize, numbers: &[u32]) {
    for row in rows {
        let mut rest = &mut row.terms[..];
        while let Some((own, range)) = section(rest) {
            let words;
            (words, rest) = rest.split_at_mut(range.end);
            if own == field {
                for term in words[range].iter_mut().filter(|term| **term != GAP) {
                    *term = numbers[*term as usize];
                }
            }
        }
    }
}

/// Grows by an eighth, because a cache's memory is scarcer than its time.
fn push<T>(list: &mut Vec<T>, item: T) {
    if list.len() == list.capacity() {
        list.reserve_exact(list.len() / 8 + 1);
    }
    list.push(item);
}

/// Rebuilds a table that deletions have filled with tombstones. By itself it would double.
fn insert(table: &mut HashTable<u32>, number: u32, hash: impl Fn(&u32) -> u64) {
    if table.len() == table.capacity() {
        let capacity = table.len() + table.len() / 32 + 1;
        for old in std::mem::replace(table, HashTable::with_capacity(capacity)) {
            table.insert_unique(hash(&old), old, &hash);
        }
    }
    table.insert_unique(hash(&number), number, &hash);
}

/// Gives memory back as the list shrinks, so that eviction sees its effect.
fn swap_remove<T>(list: &mut Vec<T>, index: usize) -> T {
    let item = list.swap_remove(index);
    if list.capacity() > list.len() + list.len() / 4 + 1 {
        list.shrink_to(list.len() + list.len() / 16);
    }
    item
}

/// Drops so many items if the list has more, and returns whether it did.
fn drop_last<T>(list: &mut Vec<T>, count: usize) -> bool {
    let has_more = list.len() > count;
    if has_more {
        list.truncate(list.len() - count);
    }
    has_more
}

fn capacity<T>(list: &Vec<T>) -> usize {
    list.capacity() * size_of::<T>()
}

/// About what the allocator takes for so many bytes.
fn allocated(bytes: usize) -> usize {
    bytes.next_multiple_of(16)
}
