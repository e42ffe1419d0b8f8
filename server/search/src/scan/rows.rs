//! Matches a batch of rows under their part's lock, without reading any key.

use std::cmp::Reverse;
use std::hint::black_box;

use roaring::RoaringBitmap;

use super::{Candidate, Distances, Found, Scan, truth};
use crate::document::Store;
use crate::error::Result;
use crate::hits::Hits;
use crate::matcher::{Matcher, Subject, Truth};
use crate::part::{Column, TEXT_MAX};
use crate::query::Node;
use crate::quota::Quota;
use crate::request::Source;
use crate::schema::{Field, Kind, Options};
use crate::score::Scoring;
use crate::selection::{Rule, Selection};
use crate::text;
use crate::timer::Timer;
use crate::value::{Direction, SortKey, Value};
use crate::vector::Bounds;

/// The work of a batch, in the units of [`Timer::spend`]. Each byte of a candidate counts as one.
const BATCH_WORK: usize = if cfg!(test) { 1 << 9 } else { 1 << 16 };

/// Each batch looks up the query's terms again. It does at least so many times that work, until its candidates take so many bytes.
const WORK_PER_PREPARATION: usize = 4;
const CANDIDATE_BYTES_MAX: usize = 2 << 20;

/// The terms of so many rows are read together, so that their cache misses overlap.
const READ_AHEAD: usize = 32;

/// See [`Scan::tags`].
pub(super) fn tags(selection: &Selection) -> Vec<Option<usize>> {
    let request = &selection.request;
    let mut tags = vec![None; request.columns.len()];
    for &column in &selection.inputs {
        if let Source::Text(identifier) | Source::Folded(identifier) = &request.columns[column].source {
            tags[column] = request.schema.fields.iter().position(|field: &Field| {
                matches!(field.kind, Kind::Tag { .. })
                    && !field.options.contains(Options::NOINDEX)
                    && field.identifier == *identifier
            });
        }
    }
    tags
}

impl Scan {
    /// The rows of the part that may match.
    pub(super) fn first_rows(&self, matcher: &Matcher<'_>, now: u64) -> RoaringBitmap {
        let part = matcher.part;
        if let Some(keys) = self.selection.round.keys() {
            return self.wanted_in_part().iter().filter_map(|&(_, key)| part.find(&keys[key])).collect();
        }
        let mut rows = matcher.candidates();
        rows.extend(part.field_expiry.iter().filter(|&(_, &expiry)| expiry <= now).map(|(&row, _)| row));
        rows
    }

    /// Removes the rows that it has visited, also if it fails.
    pub(super) fn match_batch(
        &mut self,
        rows: &mut RoaringBitmap,
        matcher: &Matcher<'_>,
        preparation: usize,
        store: &dyn Store,
        timer: &Timer<'_>,
    ) -> Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        let Self { selection, slots, tags, statistics, pending, found, .. } = self;
        let request = &*selection.request;
        let Matcher { part, query, .. } = *matcher;
        let now = store.now();
        let scoring = Scoring { scorer: request.scorer, schema: &request.schema, statistics, matcher };
        let needs_scores = request.needs_scores();
        let quota = found.quota(selection, timer);
        let mut ranker = Ranker { selection, tags, matcher, quota, values: Vec::new() };
        let cutoff = cutoff(selection, found).and_then(|(clause, farthest)| {
            let clause = &query.vectors[clause];
            let Column::Vectors(vectors) = &part.columns[clause.field] else { return None };
            Some((vectors, &clause.target, farthest))
        });
        let mut distances: Distances = query.vectors.iter().map(|_| None).collect();
        // Returns the bound and the score of a row that must be loaded.
        let mut visit = |number: u32| -> Result<Option<(SortKey, Option<f64>)>> {
            for (clause, bounds) in query.vectors.iter().zip(&mut distances) {
                if let Column::Vectors(vectors) = &part.columns[clause.field] {
                    *bounds = vectors.bounds(number, &clause.target);
                }
            }
            let subject = Subject { row: number, distances: &distances };
            let is_outdated = !part.field_expiry.is_empty()
                && part.field_expiry.get(&number).is_some_and(|&expiry| expiry <= now);
            let truth = if is_outdated { Truth::Maybe } else { truth(matcher, subject) };
            let row = &part.rows[number as usize];
            let is_served =
                || slots.as_ref().is_none_or(|slots| slots.contains(row.slot)) && store.is_open(row.slot);
            if truth == Truth::No || row.expiry <= now || !is_served() {
                return Ok(None);
            }
            found.slots.insert(row.slot);
            // A clause that is open may not decide the match, and yet decide which words count.
            let is_open = |(bounds, radius): (&Option<Bounds>, f64)| {
                bounds.is_some_and(|b| b.low <= radius && radius < b.high)
            };
            let radii = query.vectors.iter().map(|clause| clause.radius);
            if truth == Truth::Maybe || (needs_scores && distances.iter().zip(radii).any(is_open)) {
                return Ok(Some((SortKey::Unknown, None)));
            }
            let score = if needs_scores { scoring.score(subject) } else { 0.0 };
            let bound = ranker.bound(subject, score, found)?;
            found.staged.total += 1;
            Ok(bound.map(|bound| (bound, Some(score))))
        };

        pending.keys.clear();
        pending.hasher = part.hasher.clone();
        let mut candidates = std::mem::take(&mut pending.candidates).into_vec();
        let work = 4 + query.vectors.iter().map(|clause| clause.target.dim() / 16).sum::<usize>();
        let end =
            timer.spent().saturating_add(BATCH_WORK.max(preparation.saturating_mul(WORK_PER_PREPARATION)));
        let mut bytes = 0;
        let mut outcome = Ok(());
        let mut unvisited = u32::MAX;
        for row in ascending(rows) {
            if timer.spent() >= end || bytes > CANDIDATE_BYTES_MAX || !timer.spend(work) {
                unvisited = row;
                break;
            }
            if let Some((vectors, target, farthest)) = cutoff
                && vectors
                    .bounds(row, target)
                    .map_or_else(|| part.rows[row as usize].is_valid, |bounds| bounds.low > farthest)
            {
                continue;
            }
            match visit(row) {
                Ok(None) => {}
                Ok(Some((bound, score))) => {
                    let key = &part.rows[row as usize].key;
                    let size = size_of::<Candidate>() + bound.heap_bytes() + key.len();
                    bytes += size;
                    timer.spend(size);
                    let range = [pending.keys.len(), pending.keys.len() + key.len()];
                    pending.keys.extend_from_slice(key);
                    candidates.push(Reverse(Candidate { bound, key: range, score: score.map(f64::to_bits) }));
                }
                Err(error) => {
                    outcome = Err(error);
                    unvisited = row;
                    break;
                }
            }
        }
        rows.remove_range(..unvisited);
        pending.candidates = candidates.into();
        timer.check_spent().and(outcome)
    }
}

/// Most scans visit one range of rows, which is faster to count through.
fn ascending(rows: &RoaringBitmap) -> impl Iterator<Item = u32> {
    let mut range = rows.min().unwrap_or(0)..rows.max().map_or(0, |last| last + 1);
    let mut sparse = (range.len() as u64 != rows.len()).then(|| rows.iter());
    std::iter::from_fn(move || match &mut sparse {
        Some(rows) => rows.next(),
        None => range.next(),
    })
}

/// A vector clause, and the distance beyond which no row can enter the result. Most rows then need no other check.
fn cutoff(selection: &Selection, found: &Found) -> Option<(usize, f64)> {
    let query = &selection.request.query;
    if let (Some(knn), Rule::Column(sort)) = (query.knn, selection.rule) {
        let is_full = |hits: &&Hits| hits.total >= knn.count && hits.best.len() == selection.keep;
        let farthest = |hits: &Hits| {
            let worst = hits.best.last_key_value();
            worst.and_then(|(_, record)| record.values[sort.column].number()).unwrap_or(f64::NEG_INFINITY)
        };
        if let Some(distance) =
            [&found.committed, &found.staged].into_iter().filter(is_full).map(farthest).reduce(f64::min)
        {
            return Some((knn.clause, distance));
        }
    }
    let required =
        if let Node::And(nodes, _) = &query.root { &nodes[..] } else { std::slice::from_ref(&query.root) };
    for node in required {
        if let Node::Near(clause) = node {
            return Some((*clause, query.vectors[*clause].radius));
        }
    }
    None
}

/// Ranks and groups rows by the values that the index has.
struct Ranker<'a, 'm> {
    selection: &'a Selection,
    tags: &'a [Option<usize>],
    matcher: &'a Matcher<'m>,
    quota: Quota<'a>,
    /// By column. Each row reuses the buffers of the last.
    values: Vec<Value>,
}

impl Ranker<'_, '_> {
    /// The best rank that a match can have, if it must be loaded.
    #[inline]
    fn bound(&mut self, subject: Subject<'_>, score: f64, found: &mut Found) -> Result<Option<SortKey>> {
        let selection = self.selection;
        let key = &self.matcher.part.rows[subject.row as usize].key;
        let bound = match selection.rule {
            _ if selection.keep == 0 => None,
            Rule::Key => Some(SortKey::Missing),
            Rule::Column(sort) => Some(match selection.request.columns[sort.column].source {
                Source::Score => SortKey::of_number(score, sort.direction),
                Source::Distance(clause) => subject.distances[clause].map_or(SortKey::Missing, |bounds| {
                    let best = if sort.direction == Direction::Ascending { bounds.low } else { bounds.high };
                    SortKey::of_number(best, sort.direction)
                }),
                Source::Key | Source::Number(_) | Source::Text(_) | Source::Folded(_) | Source::Computed => {
                    if self.read(sort.column, subject.row, score) {
                        std::mem::take(&mut self.values[sort.column]).into_sort_key(sort.direction)
                    } else {
                        SortKey::Unknown
                    }
                }
            }),
            Rule::Steps(_) | Rule::Groups(_) => {
                if selection.inputs.iter().all(|&column| self.read(column, subject.row, score)) {
                    selection.offer(&self.values, &mut found.staged, self.quota)?
                } else {
                    Some(SortKey::Unknown)
                }
            }
        };
        if bound.as_ref().is_some_and(|bound| found.admits(selection.keep, bound, key)) {
            return Ok(bound);
        }
        if let (Rule::Column(sort), Some(SortKey::Ascending(text) | SortKey::Descending(Reverse(text)))) =
            (selection.rule, bound)
        {
            self.values[sort.column] = Value::Text(text);
        }
        Ok(None)
    }

    /// Sets a column's value. Returns `false` if only the document has it.
    #[inline]
    fn read(&mut self, column: usize, row: u32, score: f64) -> bool {
        let request = &self.selection.request;
        if self.values.is_empty() {
            self.values.resize(request.columns.len(), Value::Null);
        }
        let part = self.matcher.part;
        let source = &request.columns[column].source;
        let value = &mut self.values[column];
        match *source {
            Source::Score => *value = Value::Number(score),
            Source::Number(field) => {
                let first = self.matcher.numbers(field, row).first();
                *value = first.map_or(Value::Null, |&bits| Value::Number(f64::from_bits(bits)));
            }
            Source::Key if part.rows[row as usize].key.len() <= TEXT_MAX => {
                *value = Value::Text(part.rows[row as usize].key.to_vec());
            }
            Source::Text(_) | Source::Folded(_) => {
                if row.is_multiple_of(READ_AHEAD as u32) {
                    let ahead = part.rows[row as usize..].iter().take(READ_AHEAD);
                    black_box(
                        ahead.filter_map(|row| row.sections().next()).map(|(field, _)| field).sum::<usize>(),
                    );
                }
                if !self.tags[column].is_some_and(|field| part.read_tag(&request.schema, row, field, value)) {
                    return false;
                }
                if let (Source::Folded(_), Value::Text(text)) = (source, &mut *value) {
                    text::make_lowercase(text);
                }
            }
            Source::Computed => {}
            Source::Key | Source::Distance(_) => return false,
        }
        self.quota.timer.spend(value.bytes() / 2);
        true
    }
}
