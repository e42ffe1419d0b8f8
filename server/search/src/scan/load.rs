//! Loads the candidates of a batch from their keys.

use std::cmp::Reverse;

use foldhash::fast::FixedState;

use super::{Distances, Found, Scan, truth};
use crate::document::{self, Cell, Document, Store};
use crate::error::{Result, invalid};
use crate::hits::Record;
use crate::matcher::{Matcher, Subject, Truth};
use crate::part::Part;
use crate::request::{Request, Source};
use crate::score::{Scoring, Statistics};
use crate::selection::Selection;
use crate::text;
use crate::timer::{Halt, Timer};
use crate::value::{SortKey, Value};
use crate::vector::Bounds;

impl Scan {
    pub(super) fn load_pending(&mut self, store: &dyn Store, timer: &Timer<'_>) -> Result<(), Halt> {
        let Self { index, selection, part, statistics, pending, found, .. } = self;
        let request = &*selection.request;
        while let Some(Reverse(candidate)) = pending.candidates.peek() {
            let key = &pending.keys[candidate.key()];
            if candidate.score.is_some() && !found.admits(selection.keep, &candidate.bound, key) {
                if candidate.bound != SortKey::Unknown && !found.admits(selection.keep, &candidate.bound, b"")
                {
                    pending.candidates.clear();
                }
                pending.candidates.pop();
                continue;
            }
            let now = store.now();
            let mut outcome = Ok(false);
            store.read(request.schema.key_type(), key, now, &mut |document| {
                let is_current = index.is_unchanged(*part, pending.marks) && document.field_expiry() > now;
                let loader = Loader::new(request, key, document);
                let score = candidate.score.filter(|_| is_current).map(f64::from_bits);
                let score = match score {
                    Some(score) => Ok(Some(score)),
                    None => loader.match_again(statistics, pending.hasher.clone(), timer),
                };
                outcome = score.and_then(|score| match score {
                    Some(score) => loader.load(selection, score, found, timer).map(|()| true),
                    None => Ok(false),
                });
                if document.has_exceeded_work() {
                    outcome = invalid("The query's JSON paths exceed the work limit; use narrower ones");
                }
            })?;
            timer.check_spent()?;
            found.staged.total =
                found.staged.total + usize::from(outcome?) - usize::from(candidate.score.is_some());
            pending.candidates.pop();
            timer.check()?;
        }
        Ok(())
    }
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
        let mut capacity = usize::MAX;
        document::extract_field(&self.request.schema.fields[field], self.document, &mut capacity)
    }

    /// Indexes the document by itself. Returns its score if it matches.
    fn match_again(
        &self,
        statistics: &Statistics,
        hasher: FixedState,
        timer: &Timer<'_>,
    ) -> Result<Option<f64>> {
        let Request { schema, query, scorer, .. } = self.request;
        let mut part = Part::new(schema, hasher);
        part.put(schema, self.key, self.document);
        if !part.deferred.is_empty() {
            part.put_deferred(schema, self.key, self.document, timer)?;
        }
        let matcher = Matcher::new(query, &part, timer);
        let subject = Subject { row: 0, distances: &self.distances };
        let scoring = Scoring { scorer: *scorer, schema, statistics, matcher: &matcher };
        Ok((truth(&matcher, subject) == Truth::Yes).then(|| scoring.score(subject)))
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

    /// Adds the document to its group, or to the hits if it is among the best.
    fn load(&self, selection: &Selection, score: f64, found: &mut Found, timer: &Timer<'_>) -> Result<()> {
        let request = self.request;
        let quota = found.quota(selection, timer);
        let mut record = Record { values: vec![Value::Null; request.columns.len()], ..Record::default() };
        let mut bytes = found.staged.bytes_kept(selection.keep);
        quota.ensure(bytes + record.bytes())?;
        let mut load = |values: &mut [Value], are_fields: bool| -> Result<()> {
            for column in (0..values.len()).filter(|&column| selection.is_field(column) == are_fields) {
                values[column] = self.value(&request.columns[column].source, score);
                bytes += values[column].bytes();
                quota.ensure(bytes)?;
            }
            Ok(())
        };
        load(&mut record.values, false)?;
        let sort_key = selection.offer(&record.values, &mut found.staged, quota)?;
        let Some(sort_key) = sort_key.filter(|sort_key| found.admits(selection.keep, sort_key, self.key))
        else {
            return Ok(());
        };
        if !selection.omits_fields {
            load(&mut record.values, true)?;
            if request.loads_all {
                quota.ensure(bytes + self.document.bytes())?;
                record.fields = self.document.fields();
            }
        }
        quota.ensure(found.staged.bytes_kept(selection.keep) + self.key.len() + record.bytes())?;
        found.staged.insert(selection.keep, (sort_key, self.key.to_vec()), record);
        Ok(())
    }
}
