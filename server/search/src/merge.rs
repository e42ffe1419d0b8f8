//! Joins the hits of all shards, and writes the reply.

use std::collections::BTreeSet;
use std::sync::Arc;

use nuthatch_proto::resp::{Protocol, ReplyWriter};

use crate::cursors::{Cursors, Owner};
use crate::error::{Error, Result};
use crate::hits::{Decoder, Hits, Record};
use crate::pipeline::{Run, Table};
use crate::quota::Quota;
use crate::request::{Output, Page, Request, Source};
use crate::round::{Round, USED_MAX};
use crate::selection::{Rule, Selection, first_round, group_rank};
use crate::timer::{Halt, Timer};
use crate::value::{SortKey, Value};

/// A page is deep if it skips so many more rows than it returns. Loading them all could take most of the cache.
const SKIPPED_MAX: usize = 32;
const RETRIES_MAX: usize = 2;

/// The last part of a request, on the node that the client asked.
pub struct Merge {
    /// That of the current round.
    selection: Selection,
    /// The encoded hits of shards, each with how many bytes were read.
    shards: Vec<(Vec<u8>, usize)>,
    hits: Hits,
    run: Run,
    /// The result, while the shards are asked about its keys.
    draft: Option<Answer>,
    /// How often a deep page was ranked again because a hit had changed.
    retries: usize,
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
        Self { hits, ..Self::of(Selection::new(request, Round::Whole, false)) }
    }

    /// Takes [`Hits::encode`] of each shard.
    pub fn of_shards(request: Arc<Request>, shards: Vec<Vec<u8>>) -> Self {
        let mut merge = Self::of(Selection::new(request, Round::Whole, true));
        merge.receive_shares(shards);
        merge
    }

    /// A merge that waits for the hits of its first [round](Self::round).
    pub fn in_rounds(request: Arc<Request>) -> Self {
        let round = first_round(&request);
        Self::of(Selection::new(request, round, true))
    }

    fn of(selection: Selection) -> Self {
        Self {
            selection,
            shards: Vec::new(),
            hits: Hits::default(),
            run: Run::default(),
            draft: None,
            retries: 0,
        }
    }

    /// What it asks of the shards.
    pub fn round(&self) -> &Round {
        &self.selection.round
    }

    /// Takes the round's result from a node that has all slots.
    pub fn receive(&mut self, hits: Hits) {
        self.hits = hits;
    }

    /// Takes it as [`Hits::encode`] of each shard.
    pub fn receive_shares(&mut self, shares: Vec<Vec<u8>>) {
        self.shards = shares.into_iter().map(|bytes| (bytes, 0)).collect();
    }

    /// About the memory that it holds.
    pub fn bytes(&self) -> usize {
        let shares: usize = self.shards.iter().map(|(bytes, _)| bytes.len()).sum();
        shares + self.hits.bytes + self.run.bytes + self.draft.as_ref().map_or(0, Answer::bytes)
    }

    /// Goes on until the result is complete.
    pub fn step(&mut self, timer: &Timer<'_>) -> Result<Answer, Halt> {
        Ok(self.advance(timer)?.ok_or(Error::Mismatch)?)
    }

    /// The same, but returns `None` when it needs another [round](Self::round).
    pub fn advance(&mut self, timer: &Timer<'_>) -> Result<Option<Answer>, Halt> {
        self.read_shares(timer)?;
        let request = Arc::clone(&self.selection.request);
        if let Some(mut answer) = self.draft.take() {
            let Round::Fetch(keys) = self.round() else { return Ok(Some(answer)) };
            let is_resorted = matches!(&request.output, Output::Page(page) if page.resort.is_some());
            let shallow = 2 * keys.len() + SKIPPED_MAX;
            if answer.fill(&self.selection, &mut self.hits) || self.retries == RETRIES_MAX {
                return Ok(Some(answer));
            }
            let mut next = Selection::new(Arc::clone(&request), Round::Rank, true);
            if is_resorted || next.keep <= shallow {
                next = Selection::new(request, Round::Load, true);
            }
            *self = Self { retries: self.retries + 1, ..Self::of(next) };
            return Ok(None);
        }
        let mut answer = self.run_pipeline(timer)?;
        let needs_fetch = self.selection.needs_fetch();
        let keys = answer.keys(if needs_fetch { usize::MAX } else { USED_MAX });
        if keys.is_empty() || *self.round() == Round::Whole {
            return Ok(Some(answer));
        }
        let round = if needs_fetch { Round::Fetch(keys) } else { Round::Use(keys) };
        *self = Self {
            draft: Some(answer),
            retries: self.retries,
            ..Self::of(Selection::new(request, round, false))
        };
        Ok(None)
    }

    fn read_shares(&mut self, timer: &Timer<'_>) -> Result<(), Halt> {
        let beside = self.bytes() - self.hits.bytes;
        let Self { selection, shards, hits, .. } = self;
        let quota = selection.quota(timer, beside);
        while let Some((bytes, read)) = shards.last_mut() {
            let mut decoder = Decoder(&bytes[*read..]);
            if *read == 0 {
                hits.total = hits.total.saturating_add(decoder.count().ok_or(Error::Mismatch)?);
            } else if let Some(grouping) = selection.grouping().filter(|_| selection.round != Round::Whole) {
                let (_, group) = decoder.hit(grouping.width()).ok_or(Error::Mismatch)?;
                selection.join(hits, group_rank(group.values[..grouping.keys.len()].iter()), group);
            } else {
                let (key, record) = decoder.hit(selection.request.columns.len()).ok_or(Error::Mismatch)?;
                if let Some(sort_key) = selection.offer(&record.values, hits, quota)? {
                    hits.insert(selection.keep, (sort_key, key), record);
                }
            }
            *read = bytes.len() - decoder.0.len();
            if *read == bytes.len() {
                shards.pop();
            }
            quota.ensure(hits.bytes)?;
            timer.check()?;
        }
        Ok(quota.ensure(hits.bytes)?)
    }

    fn run_pipeline(&mut self, timer: &Timer<'_>) -> Result<Answer, Halt> {
        let Self { selection, hits, run, .. } = self;
        let request = &selection.request;
        let Output::Table(pipeline) = &request.output else {
            return Ok(Answer::Search(Arc::clone(request), std::mem::take(hits)));
        };
        while let Some(((_, key), mut record)) = hits.pop_first() {
            if let (Rule::Groups(step), Some(grouping)) = (selection.rule, selection.grouping()) {
                grouping.finish(&mut record);
                run.step = step + 1;
            } else {
                record.origin = Some(Box::new((key, selection.digest(&record.values))));
            }
            run.push(record);
            timer.check()?;
        }
        run.step(pipeline, Quota { limits: &request.limits, timer, beside: 0, copies: 2 })
            .map(Answer::Aggregate)
    }
}

impl Answer {
    fn bytes(&self) -> usize {
        match self {
            Self::Search(_, hits) => hits.bytes,
            Self::Aggregate(table) => table.bytes,
        }
    }

    /// The keys of the first documents that it returns.
    fn keys(&mut self, most: usize) -> Arc<[Vec<u8>]> {
        match self {
            Self::Search(request, hits) => {
                shown(request, hits).iter().take(most).map(|(key, _)| key.to_vec()).collect()
            }
            Self::Aggregate(table) => {
                table.rows.iter().take(most).filter_map(|row| Some(row.origin.as_ref()?.0.clone())).collect()
            }
        }
    }

    /// Gives the returned rows their fields, and removes those that no longer match. Returns `false` if any has changed.
    fn fill(&mut self, selection: &Selection, fetched: &mut Hits) -> bool {
        let bytes = fetched.bytes;
        // The steps of an aggregation have used its other columns, or overwritten them.
        let is_search = matches!(self, Self::Search(..));
        let is_fetched = |column: usize| {
            selection.is_field(column)
                || (is_search && selection.request.columns[column].source != Source::Score)
        };
        let mut is_current = true;
        let mut fill = |(key, digest): (Vec<u8>, u64), row: &mut Record| {
            let Some(full) = fetched.best.remove(&(SortKey::Missing, key)) else {
                is_current = false;
                return false;
            };
            is_current &= selection.digest(&full.values) == digest;
            for (column, value) in
                full.values.into_iter().enumerate().filter(|(column, _)| is_fetched(*column))
            {
                row.values[column] = value;
            }
            row.fields = full.fields;
            true
        };
        match self {
            Self::Search(request, hits) => {
                hits.bytes += bytes;
                let mut gone = BTreeSet::new();
                for (key, row) in shown(request, hits) {
                    if !fill((key.to_vec(), selection.digest(&row.values)), row) {
                        gone.insert(key.to_vec());
                    }
                }
                if !gone.is_empty() {
                    hits.best.retain(|(_, key), _| !gone.contains(key));
                }
            }
            Self::Aggregate(table) => {
                table.rows.retain_mut(|row| row.origin.take().is_none_or(|origin| fill(*origin, row)));
                table.total = table.rows.len();
                table.bytes = table.rows.iter().map(Record::bytes).sum();
            }
        }
        is_current
    }

    /// Writes the reply. The rest of an aggregation's rows become a cursor of `owner`.
    pub fn write(
        self,
        cursors: &Cursors,
        owner: impl FnOnce() -> Owner,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<()> {
        match self {
            Self::Search(request, mut hits) => {
                if let Output::Page(page) = &request.output {
                    write_page(&request, page, &mut hits, reply);
                }
            }
            Self::Aggregate(table) if table.cursor.is_some() => return cursors.open(table, owner(), reply),
            Self::Aggregate(mut table) => table.write(reply),
        }
        Ok(())
    }
}

/// The hits on the page of `FT.SEARCH`.
fn shown<'a>(request: &Request, hits: &'a mut Hits) -> Vec<(&'a [u8], &'a mut Record)> {
    let Output::Page(page) = &request.output else { return Vec::new() };
    let all = hits.best.iter_mut().map(|((_, key), record)| (&key[..], record));
    let Some(sort) = page.resort else {
        // A page lies at or near the end.
        let count = all.len().saturating_sub(page.offset);
        return Vec::from_iter(all.rev().take(count)).into_iter().rev().take(page.count).collect();
    };
    let mut sorted = Vec::from_iter(all);
    sorted.sort_by_cached_key(|(key, record)| (record.values[sort.column].sort_key(sort.direction), *key));
    sorted.into_iter().skip(page.offset).take(page.count).collect()
}

fn write_page(request: &Request, page: &Page, hits: &mut Hits, reply: &mut ReplyWriter<'_>) {
    let total = request.query.knn.map_or(hits.total, |knn| hits.total.min(knn.count));
    let shown = shown(request, hits);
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
            reply.key(key);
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

/// Ends a row with the columns that have a name and a value, and then the document's other fields. Any value may name a key.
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
        reply.key(value);
    }
    for (name, value) in others {
        reply.bulk(name);
        reply.key(value);
    }
    end_row(reply);
}
