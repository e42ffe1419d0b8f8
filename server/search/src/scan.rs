//! Runs a request on one shard's index, a part at a time.
//!
//! The rows of a part give each match a bound on its rank. Matches are then loaded from their keys, best bound first, for as long
//! as one can enter the result. A key that may have changed since its row was read is matched again.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::sync::Arc;

use foldhash::fast::FixedState;
use smallvec::SmallVec;

use crate::document::{self, Cell, DOCUMENT_MAX, Document, Store};
use crate::error::{Result, invalid};
use crate::hits::{Hits, Record};
use crate::index::{Index, PARTS, Version};
use crate::matcher::{Matcher, Subject, Truth};
use crate::part::{Column, Part};
use crate::query::Node;
use crate::quota::Quota;
use crate::request::{Request, Source};
use crate::score::{Scoring, Statistics};
use crate::text;
use crate::timer::{Halt, Timer};
use crate::value::{Direction, SortKey, Value};
use crate::vector::Bounds;

type Distances = SmallVec<[Option<Bounds>; 2]>;

/// A request in progress on one shard.
pub struct Scan {
    index: Arc<Index>,
    request: Arc<Request>,
    /// The writes that it must see.
    version: Version,
    phase: Phase,
    statistics: Statistics,
    pending: Pending,
    hits: Hits,
    quota: Quota,
}

/// With the number of the next part.
#[derive(Clone, Copy)]
enum Phase {
    Statistics(usize),
    Matching(usize),
}

/// The matches of the last part that are still to be loaded.
#[derive(Default)]
struct Pending {
    part: usize,
    /// How many marks the part's rows reflected.
    marks: u64,
    hasher: FixedState,
    keys: Vec<u8>,
    candidates: BinaryHeap<Reverse<Candidate>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// Its rank is no better. [`SortKey::Unknown`] unless it matches for certain, so that it is loaded in any case.
    bound: SortKey,
    /// The start and end of its key in [`Pending::keys`].
    key: [usize; 2],
    /// The bits of its score, if it matches for certain. Then the total counts it already.
    score: Option<u64>,
}

impl Candidate {
    fn key(&self) -> Range<usize> {
        self.key[0]..self.key[1]
    }
}

impl Scan {
    /// The request must have been parsed with the index's schema.
    pub fn new(index: Arc<Index>, request: Arc<Request>) -> Self {
        let has_words = request.query.leaves.iter().any(|leaf| leaf.is_text);
        let phase =
            if has_words && request.needs_scores() { Phase::Statistics(0) } else { Phase::Matching(0) };
        let (statistics, pending, hits, quota) = Default::default();
        Self { version: index.version(), index, request, phase, statistics, pending, hits, quota }
    }

    /// What it answers.
    pub fn request(&self) -> &Arc<Request> {
        &self.request
    }

    /// About the memory that it holds.
    pub fn bytes(&self) -> usize {
        self.hits.bytes + self.pending.keys.len() + self.pending.candidates.len() * size_of::<Candidate>()
    }

    /// Goes on until the result is complete.
    pub fn step(&mut self, store: &dyn Store, timer: &Timer<'_>) -> Result<Hits, Halt> {
        loop {
            self.load_pending(store, timer)?;
            let (Phase::Statistics(number) | Phase::Matching(number)) = self.phase;
            if number == PARTS {
                return Ok(std::mem::take(&mut self.hits));
            }
            let (index, request) = (Arc::clone(&self.index), Arc::clone(&self.request));
            index.catch_up(number, &self.version, store, timer)?;
            let (state, marks) = index.read(number)?;
            let matcher = Matcher::new(&request.query, &state.part, timer);
            if let Phase::Statistics(_) = self.phase {
                self.statistics.add(&matcher);
                self.phase =
                    if number + 1 < PARTS { Phase::Statistics(number + 1) } else { Phase::Matching(0) };
            } else {
                self.pending.part = number;
                self.pending.marks = marks;
                self.match_rows(&matcher, store, timer);
                self.phase = Phase::Matching(number + 1);
            }
            timer.check_spent()?;
            timer.check()?;
        }
    }

    fn match_rows(&mut self, matcher: &Matcher<'_>, store: &dyn Store, timer: &Timer<'_>) {
        let Self { request, statistics, pending, hits, .. } = self;
        let (part, query, now) = (matcher.part, &request.query, store.now());
        let scoring = Scoring { scorer: request.scorer, schema: &request.schema, statistics, matcher };
        let needs_scores = request.needs_scores();
        pending.keys.clear();
        pending.hasher = part.hasher.clone();
        let mut candidates = std::mem::take(&mut pending.candidates).into_vec();
        let mut add = |key: &[u8], bound: SortKey, score: Option<f64>| {
            let range = [pending.keys.len(), pending.keys.len() + key.len()];
            pending.keys.extend_from_slice(key);
            candidates.push(Reverse(Candidate { bound, key: range, score: score.map(f64::to_bits) }));
        };
        let is_visible =
            |row: u32| part.rows[row as usize].expiry > now && store.is_open(part.rows[row as usize].slot);
        let is_outdated = |row: u32| part.field_expiry.get(&row).is_some_and(|&expiry| expiry <= now);
        for (&row, _) in part.field_expiry.iter().filter(|&(&row, &expiry)| expiry <= now && is_visible(row))
        {
            add(&part.rows[row as usize].key, SortKey::Unknown, None);
        }

        let cutoff = cutoff(request, hits).and_then(|(clause, farthest)| {
            let clause = &query.vectors[clause];
            let Column::Vectors(vectors) = &part.columns[clause.field] else { return None };
            Some((vectors, &clause.target, farthest))
        });
        let work: usize = query.vectors.iter().map(|clause| clause.target.dim() / 16).sum();
        let mut distances: Distances = query.vectors.iter().map(|_| None).collect();
        let narrowed = matcher.candidates();
        for position in 0..narrowed.as_ref().map_or(part.rows.len(), Vec::len) {
            let row = narrowed.as_ref().map_or(position as u32, |rows| rows[position]);
            if !timer.spend(4 + work) {
                break;
            }
            if let Some((vectors, target, farthest)) = cutoff
                && vectors.bounds(row, target).is_none_or(|bounds| bounds.low > farthest)
            {
                continue;
            }
            for (clause, bounds) in query.vectors.iter().zip(&mut distances) {
                if let Column::Vectors(vectors) = &part.columns[clause.field] {
                    *bounds = vectors.bounds(row, &clause.target);
                }
            }
            let subject = Subject { row, distances: &distances };
            let truth = truth(matcher, subject);
            if truth == Truth::No || !is_visible(row) || is_outdated(row) {
                continue;
            }
            let key = &part.rows[row as usize].key;
            // A clause that is open may not decide the match, and yet decide which words count.
            let is_open = |(bounds, radius): (&Option<Bounds>, f64)| {
                bounds.is_some_and(|b| b.low <= radius && radius < b.high)
            };
            let radii = query.vectors.iter().map(|clause| clause.radius);
            if truth == Truth::Maybe || (needs_scores && distances.iter().zip(radii).any(is_open)) {
                add(key, SortKey::Unknown, None);
                continue;
            }
            hits.total += 1;
            let score = if needs_scores { scoring.score(subject) } else { 0.0 };
            let bound = bound(request, matcher, subject, score);
            if hits.admits(request.keep, &bound, key) {
                add(key, bound, Some(score));
            }
        }
        pending.candidates = candidates.into();
    }

    fn load_pending(&mut self, store: &dyn Store, timer: &Timer<'_>) -> Result<(), Halt> {
        let Self { index, request, statistics, pending, hits, quota, .. } = self;
        while let Some(Reverse(candidate)) = pending.candidates.peek() {
            let key = &pending.keys[candidate.key()];
            if candidate.score.is_some() && !hits.admits(request.keep, &candidate.bound, key) {
                if candidate.bound != SortKey::Unknown && !hits.admits(request.keep, &candidate.bound, b"") {
                    pending.candidates.clear();
                }
                pending.candidates.pop();
                continue;
            }
            let now = store.now();
            let mut outcome = Ok(false);
            store.read(request.schema.key_type(), key, now, &mut |document| {
                let is_current =
                    index.is_unchanged(pending.part, pending.marks) && document.field_expiry() > now;
                let loader = Loader::new(request, key, document);
                let score = candidate.score.filter(|_| is_current).map(f64::from_bits);
                outcome =
                    match score.or_else(|| loader.match_again(statistics, pending.hasher.clone(), timer)) {
                        Some(score) => loader.load(score, hits, quota).map(|()| true),
                        None => Ok(false),
                    };
                if document.has_exceeded_work() {
                    outcome = invalid("The query's JSON paths exceed the work limit; use narrower ones");
                }
            })?;
            timer.check_spent()?;
            hits.total = hits.total + usize::from(outcome?) - usize::from(candidate.score.is_some());
            pending.candidates.pop();
            timer.check()?;
        }
        Ok(())
    }
}

/// A vector clause, and the distance beyond which no row can enter the result. Most rows then need no other check.
fn cutoff(request: &Request, hits: &Hits) -> Option<(usize, f64)> {
    let query = &request.query;
    if let Some(knn) = query.knn.filter(|knn| hits.total >= knn.count && hits.best.len() == request.keep) {
        let worst = hits.best.last_key_value().zip(request.rank);
        let distance = worst.and_then(|((_, record), sort)| record.values[sort.column].number());
        return Some((knn.clause, distance.unwrap_or(f64::NEG_INFINITY)));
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

#[inline]
fn truth(matcher: &Matcher<'_>, subject: Subject<'_>) -> Truth {
    if matcher.query.knn.is_some_and(|knn| subject.distances[knn.clause].is_none()) {
        return Truth::No;
    }
    match matcher.truth(&matcher.query.root, subject) {
        truth @ (Truth::Maybe | Truth::Yes) if matcher.part.rows[subject.row as usize].is_valid => truth,
        Truth::Maybe | Truth::Yes | Truth::No => Truth::No,
    }
}

/// The best rank that a row can have.
fn bound(request: &Request, matcher: &Matcher<'_>, subject: Subject<'_>, score: f64) -> SortKey {
    let Some(sort) = request.rank else { return SortKey::Missing };
    let number = match request.columns[sort.column].source {
        Source::Score => Some(score),
        Source::Number(field) => matcher.numbers(field, subject.row).first().copied().map(f64::from_bits),
        Source::Distance(clause) => subject.distances[clause].map(|bounds| match sort.direction {
            Direction::Ascending => bounds.low,
            Direction::Descending => bounds.high,
        }),
        Source::Key | Source::Text(_) | Source::Folded(_) | Source::Computed => return SortKey::Unknown,
    };
    number.map_or(SortKey::Missing, |number| SortKey::of_number(number, sort.direction))
}

/// Reads a hit from its document, under the slot's lock.
struct Loader<'a> {
    request: &'a Request,
    key: &'a [u8],
    document: &'a dyn Document,
    /// They are exact.
    distances: Distances,
}

impl<'a> Loader<'a> {
    fn new(request: &'a Request, key: &'a [u8], document: &'a dyn Document) -> Self {
        let mut loader = Self { request, key, document, distances: Distances::new() };
        for clause in &request.query.vectors {
            let Some(Cell::Vectors(vectors)) = loader.cell(clause.field) else {
                loader.distances.push(None);
                continue;
            };
            loader.distances.push(clause.target.distance(&vectors).map(Bounds::exactly));
        }
        loader
    }

    fn cell(&self, field: usize) -> Option<Cell> {
        let mut capacity = DOCUMENT_MAX;
        document::extract_field(&self.request.schema.fields[field], self.document, &mut capacity)
    }

    /// Indexes the document by itself. Returns its score if it matches.
    fn match_again(&self, statistics: &Statistics, hasher: FixedState, timer: &Timer<'_>) -> Option<f64> {
        let Request { schema, query, scorer, .. } = self.request;
        let mut part = Part::new(schema, hasher);
        part.put(schema, self.key, self.document);
        let matcher = Matcher::new(query, &part, timer);
        let subject = Subject { row: 0, distances: &self.distances };
        let scoring = Scoring { scorer: *scorer, schema, statistics, matcher: &matcher };
        (truth(&matcher, subject) == Truth::Yes).then(|| scoring.score(subject))
    }

    fn value(&self, source: &Source, score: f64) -> Value {
        let value = match source {
            Source::Key => Some(Value::Text(self.key.to_vec())),
            Source::Score => Some(Value::Number(score)),
            Source::Distance(clause) => {
                let radius = self.request.query.vectors[*clause].radius;
                self.distances[*clause]
                    .map(|exact| exact.low)
                    .filter(|&distance| distance <= radius)
                    .map(Value::Number)
            }
            Source::Number(field) => match self.cell(*field) {
                Some(Cell::Words(numbers)) => {
                    numbers.first().map(|&bits| Value::Number(f64::from_bits(bits)))
                }
                Some(Cell::Strings(_) | Cell::Vectors(_)) | None => None,
            },
            Source::Text(identifier) => self.document.text(identifier).map(Value::Text),
            Source::Folded(identifier) => {
                self.document.text(identifier).map(|text| Value::Text(text::lowercase(&text)))
            }
            Source::Computed => None,
        };
        value.unwrap_or_default()
    }

    /// Adds the document to the hits, if it is among the best.
    fn load(&self, score: f64, hits: &mut Hits, quota: &mut Quota) -> Result<()> {
        let request = self.request;
        let sort_key = request.rank.map_or(SortKey::Missing, |sort| {
            self.value(&request.columns[sort.column].source, score).sort_key(sort.direction)
        });
        if !hits.admits(request.keep, &sort_key, self.key) {
            return Ok(());
        }
        // The hit that it displaces does not count.
        let displaced = hits.best.last_key_value().filter(|_| hits.best.len() == request.keep);
        let mut bytes = hits.bytes - displaced.map_or(0, |(_, record)| record.bytes());
        let mut record = Record::default();
        quota.ensure(&request.limits, bytes)?;
        for column in &request.columns {
            let value = self.value(&column.source, score);
            bytes += value.bytes();
            quota.ensure(&request.limits, bytes)?;
            record.values.push(value);
        }
        if request.loads_all {
            quota.ensure(&request.limits, bytes + self.document.bytes())?;
            record.fields = self.document.fields();
        }
        hits.insert(request, self.key.to_vec(), record)
    }
}
