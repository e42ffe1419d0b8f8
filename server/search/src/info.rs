//! `FT.INFO`: an index's definition, and its counts over all shards.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::SLOT_COUNT;

use crate::document::Store;
use crate::error::{Error, Result};
use crate::hits::Decoder;
use crate::index::{Index, PARTS, Version};
use crate::schema::{Field, KeyType, Kind, Schema};
use crate::text::Stopwords;
use crate::timer::{Halt, Timer};
use crate::value::format_number;
use crate::vector::{ELEMENTS, METRICS};

/// A survey refreshes for so long, so that its counts are exact unless the index is being built.
const REFRESH_TIME: Duration = Duration::from_millis(200);

/// The counts of one shard, or of several.
#[derive(Debug, Default, Clone, Copy)]
pub struct Summary {
    documents: usize,
    failures: usize,
    bytes: usize,
    vector_bytes: usize,
    /// Of the shard that has read the fewest.
    unread_slots: usize,
    /// The sum of [`Index::uses`].
    pub uses: usize,
}

/// Counts one shard's rows.
pub struct Survey {
    index: Arc<Index>,
    version: Version,
    part: usize,
    summary: Summary,
}

impl Survey {
    /// Begins at the first part.
    pub fn new(index: Arc<Index>) -> Self {
        let summary = Summary { uses: index.uses(), ..Summary::default() };
        Self { version: index.version(), index, part: 0, summary }
    }

    /// Goes on until all parts are counted.
    pub fn step(&mut self, store: &dyn Store, timer: &Timer<'_>) -> Result<Summary, Halt> {
        while self.part < PARTS {
            if timer.elapsed() < REFRESH_TIME {
                match self.index.catch_up(self.part, &self.version, store, timer) {
                    Ok(()) | Err(Halt::Full | Halt::Reserved) => {}
                    Err(halt @ (Halt::Yield | Halt::Outdated | Halt::Failed(_))) => return Err(halt),
                }
            }
            let (state, _) = self.index.read(self.part)?;
            let (summary, now) = (&mut self.summary, store.now());
            for row in state.part.rows.iter().filter(|row| row.expiry > now && store.is_open(row.slot)) {
                let is_document = row.is_valid || state.part.deferred.contains(&row.key);
                summary.documents += usize::from(is_document);
                summary.failures += usize::from(!is_document);
            }
            summary.bytes += state.part.bytes();
            summary.vector_bytes += state.part.vector_bytes();
            summary.unread_slots += state.unread_slots();
            self.part += 1;
            timer.check()?;
        }
        Ok(self.summary)
    }
}

impl Summary {
    /// Its counts, as 8 bytes each in little-endian order.
    pub fn encode(self) -> Vec<u8> {
        let counts =
            [self.documents, self.failures, self.bytes, self.vector_bytes, self.unread_slots, self.uses];
        counts.into_iter().flat_map(|count| (count as u64).to_le_bytes()).collect()
    }

    /// Takes [`Self::encode`] of each shard.
    pub fn of_shards(shards: &[Vec<u8>]) -> Result<Self> {
        let mut all = Self::default();
        for shard in shards {
            let mut decoder = Decoder(shard);
            for sum in [&mut all.documents, &mut all.failures, &mut all.bytes, &mut all.vector_bytes] {
                *sum = sum.saturating_add(decoder.count().ok_or(Error::Mismatch)?);
            }
            all.unread_slots = all.unread_slots.max(decoder.count().ok_or(Error::Mismatch)?);
            // Absent below cluster version 9, where no index is temporary.
            all.uses = all.uses.wrapping_add(decoder.count().unwrap_or(0));
        }
        Ok(all)
    }

    /// The reply to `FT.INFO`. node-redis 4 reads the entries up to `stopwords_list` by position, so add new ones last.
    pub fn write(self, schema: &Schema, reply: &mut ReplyWriter<'_>) {
        let custom = if let Stopwords::Custom(words) = &schema.stopwords { Some(words) } else { None };
        reply.map(25 + usize::from(custom.is_some()));
        reply.simple("index_name");
        reply.bulk(schema.name());
        reply.simple("index_options");
        reply.array(0);
        reply.simple("index_definition");
        reply.map(3);
        reply.simple("key_type");
        reply.simple(if schema.key_type() == KeyType::Json { "JSON" } else { "HASH" });
        write_list("prefixes", schema.prefixes(), reply);
        write_number("default_score", schema.score, reply);
        reply.simple("attributes");
        reply.array(schema.fields.len());
        for field in &schema.fields {
            write_field(field, reply);
        }
        write_count("num_docs", self.documents, reply);
        write_zeros(&["max_doc_id", "num_terms", "num_records", "inverted_sz_mb"], reply);
        write_number("vector_index_sz_mb", self.vector_bytes as f64 / f64::from(1 << 20), reply);
        write_zeros(&["total_inverted_index_blocks", "offset_vectors_sz_mb", "doc_table_size_mb"], reply);
        write_zeros(&["sortable_values_size_mb", "key_table_size_mb", "records_per_doc_avg"], reply);
        write_zeros(&["bytes_per_record_avg", "offsets_per_term_avg", "offset_bits_per_record_avg"], reply);
        write_count("hash_indexing_failures", self.failures, reply);
        write_count("indexing", usize::from(self.unread_slots > 0), reply);
        write_number("percent_indexed", 1.0 - self.unread_slots as f64 / f64::from(SLOT_COUNT), reply);
        for name in ["gc_stats", "cursor_stats"] {
            reply.simple(name);
            reply.map(0);
        }
        if let Some(words) = custom {
            write_list("stopwords_list", words, reply);
        }
        write_number("total_index_memory_sz_mb", self.bytes as f64 / f64::from(1 << 20), reply);
    }
}

/// Statistics of Redis's own structures, which clients expect. Sizes and averages are doubles there.
fn write_zeros(names: &[&str], reply: &mut ReplyWriter<'_>) {
    for name in names {
        if name.ends_with("_mb") || name.ends_with("_avg") {
            write_number(name, 0.0, reply);
        } else {
            write_count(name, 0, reply);
        }
    }
}

fn write_list(name: &str, words: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    reply.simple(name);
    reply.array(words.len());
    for word in words {
        reply.bulk(word);
    }
}

fn write_count(name: &str, count: usize, reply: &mut ReplyWriter<'_>) {
    reply.simple(name);
    reply.count(count);
}

fn write_number(name: &str, number: f64, reply: &mut ReplyWriter<'_>) {
    reply.simple(name);
    reply.double_text(&format_number(number));
}

/// In RESP2 the options follow the pairs. In RESP3 they are the entry `flags`.
fn write_field(field: &Field, reply: &mut ReplyWriter<'_>) {
    let pairs = 3 + match &field.kind {
        Kind::Text { .. } | Kind::Tag { .. } => 1,
        Kind::Numeric | Kind::Geo => 0,
        Kind::Vector(vector) => 4 + 3 * usize::from(vector.graph.is_some()),
    };
    let options = field.options.iter_names().count();
    match reply.protocol() {
        Protocol::Resp2 => reply.array(2 * pairs + options),
        Protocol::Resp3 => reply.map(pairs + 1),
    }
    let mut write_text = |name: &str, text: &[u8]| {
        reply.simple(name);
        reply.bulk(text);
    };
    write_text("identifier", &field.identifier);
    write_text("attribute", &field.name);
    write_text("type", field.type_name().as_bytes());
    match &field.kind {
        Kind::Text { weight } => write_number("WEIGHT", *weight, reply),
        Kind::Tag { separator } => write_text("SEPARATOR", separator.as_slice()),
        Kind::Numeric | Kind::Geo => {}
        Kind::Vector(vector) => {
            write_text("algorithm", if vector.graph.is_some() { b"HNSW" } else { b"FLAT" });
            write_text("data_type", name_of(&ELEMENTS, vector.element).as_bytes());
            write_count("dim", vector.dim, reply);
            reply.simple("distance_metric");
            reply.simple(name_of(&METRICS, vector.metric));
            if let Some(graph) = vector.graph {
                write_count("M", graph.m as usize, reply);
                write_count("ef_construction", graph.ef_construction as usize, reply);
                write_count("ef_runtime", graph.ef_runtime as usize, reply);
            }
        }
    }
    if reply.protocol() == Protocol::Resp3 {
        reply.simple("flags");
        reply.array(options);
    }
    for (name, _) in field.options.iter_names() {
        reply.simple(name);
    }
}

fn name_of<T: PartialEq>(known: &[(&'static str, T)], value: T) -> &'static str {
    known.iter().find(|(_, other)| *other == value).map_or("", |(name, _)| name)
}
