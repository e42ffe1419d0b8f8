//! Joins the hits of all shards, and writes the reply.

use std::sync::Arc;

use nuthatch_proto::resp::{Protocol, ReplyWriter};

use crate::cursors::{Cursors, Owner};
use crate::error::{Error, Result};
use crate::hits::{Decoder, Hits, Record};
use crate::pipeline::{Run, Table};
use crate::request::{Output, Page, Request};
use crate::timer::{Halt, Timer};
use crate::value::Value;

/// The last part of a request, on the node that the client asked.
pub struct Merge {
    request: Arc<Request>,
    /// The encoded hits of shards, each with how many bytes were read.
    shards: Vec<(Vec<u8>, usize)>,
    hits: Hits,
    run: Run,
}

/// A complete result.
#[expect(missing_docs, reason = "the result of each command")]
pub enum Answer {
    Search(Arc<Request>, Hits),
    Aggregate(Table),
}

impl Merge {
    /// For a node that has all slots.
    pub fn new(request: Arc<Request>, hits: Hits) -> Self {
        Self { request, shards: Vec::new(), hits, run: Run::default() }
    }

    /// Takes [`Hits::encode`] of each shard.
    pub fn of_shards(request: Arc<Request>, shards: Vec<Vec<u8>>) -> Self {
        Self {
            shards: shards.into_iter().map(|bytes| (bytes, 0)).collect(),
            ..Self::new(request, Hits::default())
        }
    }

    /// About the memory that it holds.
    pub fn bytes(&self) -> usize {
        self.shards.iter().map(|(bytes, _)| bytes.len()).sum::<usize>() + self.hits.bytes + self.run.bytes
    }

    /// Goes on until the result is complete.
    pub fn step(&mut self, timer: &Timer<'_>) -> Result<Answer, Halt> {
        let Self { request, shards, hits, run } = self;
        while let Some((bytes, read)) = shards.last_mut() {
            let mut decoder = Decoder(&bytes[*read..]);
            if *read == 0 {
                hits.total = hits.total.saturating_add(decoder.count().ok_or(Error::Mismatch)?);
            } else {
                let (key, record) = decoder.hit(request.columns.len()).ok_or(Error::Mismatch)?;
                hits.insert(request, key, record)?;
            }
            *read = bytes.len() - decoder.0.len();
            if *read == bytes.len() {
                shards.pop();
            }
            timer.check()?;
        }
        let Output::Table(pipeline) = &request.output else {
            return Ok(Answer::Search(Arc::clone(request), std::mem::take(hits)));
        };
        while let Some(((_, key), record)) = hits.best.pop_first() {
            hits.bytes -= key.len() + record.bytes();
            run.push(record);
            timer.check()?;
        }
        run.step(pipeline, &request.limits, timer).map(Answer::Aggregate)
    }
}

impl Answer {
    /// Writes the reply. The rest of an aggregation's rows become a cursor of `owner`.
    pub fn write(
        self,
        cursors: &Cursors,
        owner: impl FnOnce() -> Owner,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<()> {
        match self {
            Self::Search(request, hits) => {
                if let Output::Page(page) = &request.output {
                    write_page(&request, page, &hits, reply);
                }
            }
            Self::Aggregate(table) if table.cursor.is_some() => return cursors.open(table, owner(), reply),
            Self::Aggregate(mut table) => table.write(reply),
        }
        Ok(())
    }
}

fn write_page(request: &Request, page: &Page, hits: &Hits, reply: &mut ReplyWriter<'_>) {
    let mut sorted: Vec<_> = hits.best.iter().map(|((_, key), record)| (key, record)).collect();
    if let Some(sort) = page.resort {
        sorted
            .sort_by_cached_key(|&(key, record)| (record.values[sort.column].sort_key(sort.direction), key));
    }
    let shown = sorted.iter().skip(page.offset).take(page.count);
    let total = request.query.knn.map_or(hits.total, |knn| hits.total.min(knn.count));
    let width = 1
        + usize::from(page.score.is_some())
        + usize::from(page.sort_key.is_some())
        + usize::from(page.has_fields);
    write_envelope(total, shown.len(), width, reply, |reply| {
        for (key, record) in shown {
            if reply.protocol() == Protocol::Resp3 {
                reply.map(width + 1);
            }
            label("id", reply);
            reply.bulk(key);
            if let Some(column) = page.score {
                label("score", reply);
                reply.double(record.values[column].number().unwrap_or(0.0));
            }
            if let Some(column) = page.sort_key {
                let value = column.map_or(&Value::Null, |column| &record.values[column]);
                let sigil = if let Value::Number(_) = value { b"#" } else { b"$" };
                label("sortkey", reply);
                reply.bulk_or_null(value.text().map(|text| [sigil, &text[..]].concat()).as_deref());
            }
            if page.has_fields {
                write_fields(request.columns.iter().map(|column| column.name.as_deref()), record, reply);
            } else {
                end_row(reply);
            }
        }
    });
}

/// The name of a map's entry. RESP2 has only the values.
fn label(name: &str, reply: &mut ReplyWriter<'_>) {
    if reply.protocol() == Protocol::Resp3 {
        reply.simple(name);
    }
}

fn end_row(reply: &mut ReplyWriter<'_>) {
    if reply.protocol() == Protocol::Resp3 {
        reply.simple("values");
        reply.array(0);
    }
}

/// Writes what surrounds so many rows, each of which has `width` elements in RESP2.
pub(crate) fn write_envelope(
    total: usize,
    rows: usize,
    width: usize,
    reply: &mut ReplyWriter<'_>,
    write_rows: impl FnOnce(&mut ReplyWriter<'_>),
) {
    if reply.protocol() == Protocol::Resp2 {
        reply.array(1 + rows * width);
        reply.count(total);
        return write_rows(reply);
    }
    reply.map(5);
    reply.simple("attributes");
    reply.array(0);
    reply.simple("format");
    reply.simple("STRING");
    reply.simple("results");
    reply.array(rows);
    write_rows(reply);
    reply.simple("total_results");
    reply.count(total);
    reply.simple("warning");
    reply.array(0);
}

/// Ends a row with the columns that have a name and a value, and then the document's other fields.
pub(crate) fn write_fields<'a>(
    names: impl Iterator<Item = Option<&'a [u8]>>,
    record: &Record,
    reply: &mut ReplyWriter<'_>,
) {
    let columns: Vec<_> =
        names.zip(&record.values).filter_map(|(name, value)| Some((name?, value.text()?))).collect();
    let others = record.fields.iter().filter(|(name, _)| columns.iter().all(|(other, _)| other != name));
    label("extra_attributes", reply);
    reply.map(columns.len() + others.clone().count());
    for (name, value) in &columns {
        reply.bulk(name);
        reply.bulk(value);
    }
    for (name, value) in others {
        reply.bulk(name);
        reply.bulk(value);
    }
    end_row(reply);
}
