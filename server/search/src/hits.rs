//! The best hits of a request so far, and their encoding between nodes.

use std::collections::BTreeMap;

use crate::value::{SortKey, Value};

/// A hit's share of a tree's nodes and of its allocations' headers.
const HIT_OVERHEAD: usize = 200;

/// A hit's place in the result: the lower, the better.
pub(crate) type Rank = (SortKey, Vec<u8>);

/// What is loaded from a document.
#[derive(Debug, Default)]
pub(crate) struct Record {
    /// One for each column.
    pub(crate) values: Vec<Value>,
    /// All fields, if the request wants them.
    pub(crate) fields: Vec<(Vec<u8>, Vec<u8>)>,
    /// In a pipeline, the document's key and [digest](crate::selection::Selection::digest). A group has neither.
    pub(crate) origin: Option<Box<(Vec<u8>, u64)>>,
}

/// The result of one shard, or of several.
#[derive(Debug, Default)]
pub struct Hits {
    /// How many documents match. A KNN query stops counting when it has enough.
    pub(crate) total: usize,
    /// The rows, or the unfinished groups without keys.
    pub(crate) best: BTreeMap<Rank, Record>,
    pub(crate) bytes: usize,
}

impl Record {
    /// About its memory.
    pub(crate) fn bytes(&self) -> usize {
        let fields = self.fields.iter().map(|(name, value)| 64 + name.len() + value.len());
        let key = self.origin.as_ref().map_or(0, |origin| origin.0.len());
        HIT_OVERHEAD + key + self.values.iter().map(Value::bytes).chain(fields).sum::<usize>()
    }
}

fn size((sort_key, key): &Rank, record: &Record) -> usize {
    sort_key.heap_bytes() + key.len() + record.bytes()
}

fn encode_count(out: &mut Vec<u8>, count: usize) {
    out.extend_from_slice(&(count as u64).to_le_bytes());
}

pub(crate) fn encode_text(out: &mut Vec<u8>, text: &[u8]) {
    encode_count(out, text.len());
    out.extend_from_slice(text);
}

impl Hits {
    /// Whether a hit of that rank would be among the best `keep`.
    #[inline]
    pub(crate) fn admits(&self, keep: usize, sort_key: &SortKey, key: &[u8]) -> bool {
        self.best.len() < keep
            || self.best.last_key_value().is_some_and(|((last, other), _)| (sort_key, key) < (last, other))
    }

    pub(crate) fn insert(&mut self, keep: usize, rank: Rank, record: Record) {
        self.bytes += size(&rank, &record);
        self.best.insert(rank, record);
        if self.best.len() > keep
            && let Some((rank, record)) = self.best.pop_last()
        {
            self.bytes -= size(&rank, &record);
        }
    }

    pub(crate) fn pop_first(&mut self) -> Option<(Rank, Record)> {
        self.best.pop_first().inspect(|(rank, record)| self.bytes -= size(rank, record))
    }

    /// Its memory without the hit that a better one would displace.
    pub(crate) fn bytes_kept(&self, keep: usize) -> usize {
        let displaced = self.best.last_key_value().filter(|_| self.best.len() == keep);
        self.bytes - displaced.map_or(0, |(rank, record)| size(rank, record))
    }

    /// The keys, best first.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.best.keys().map(|(_, key)| &key[..])
    }

    /// The most that [`Self::encode`] takes.
    pub(crate) fn encoded_len(&self) -> usize {
        8 + self.bytes - (HIT_OVERHEAD - 24) * self.best.len()
    }

    /// The total, and for each hit its key, its values and its fields. Counts and lengths have 8 bytes, in little-endian order.
    pub fn encode(&self) -> Vec<u8> {
        // Doubling would exceed the reservation.
        let mut out = Vec::with_capacity(self.encoded_len());
        encode_count(&mut out, self.total);
        for ((_, key), record) in &self.best {
            encode_text(&mut out, key);
            encode_count(&mut out, record.values.len());
            for value in &record.values {
                match value {
                    Value::Null => out.push(0),
                    Value::Number(number) => out.extend([1].into_iter().chain(number.to_le_bytes())),
                    Value::Text(value) => {
                        out.push(2);
                        encode_text(&mut out, value);
                    }
                }
            }
            encode_count(&mut out, record.fields.len());
            for (name, value) in &record.fields {
                encode_text(&mut out, name);
                encode_text(&mut out, value);
            }
        }
        out
    }
}

/// Reads what [`Hits::encode`] has written.
pub(crate) struct Decoder<'a>(pub(crate) &'a [u8]);

impl Decoder<'_> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*bytes)
    }

    pub(crate) fn count(&mut self) -> Option<usize> {
        u64::from_le_bytes(self.array()?).try_into().ok()
    }

    pub(crate) fn text(&mut self) -> Option<Vec<u8>> {
        let (len, text) = (self.count()?, self.0);
        self.0 = text.get(len..)?;
        Some(text[..len].to_vec())
    }

    /// A key, and a record that has so many values.
    pub(crate) fn hit(&mut self, columns: usize) -> Option<(Vec<u8>, Record)> {
        let (key, mut record) = (self.text()?, Record::default());
        record.values.reserve_exact(columns);
        for _ in 0..self.count().filter(|&count| count == columns)? {
            record.values.push(match self.array()? {
                [0] => Value::Null,
                [1] => Value::Number(f64::from_le_bytes(self.array()?)),
                [2] => Value::Text(self.text()?),
                _ => return None,
            });
        }
        for _ in 0..self.count()? {
            record.fields.push((self.text()?, self.text()?));
        }
        Some((key, record))
    }
}
