//! Evaluates a query on the rows of one part. Postings only narrow the rows down, and each row is then checked by itself.

use std::ops::RangeBounds;

use nuthatch_proto::glob::{self, Case};
use roaring::RoaringBitmap;
use smallvec::SmallVec;

use crate::part::{Column, Dictionary, GAP, Part, Posting};
use crate::query::{Leaf, Node, Pattern, Proximity, Query};
use crate::text;
use crate::timer::Timer;
use crate::value::Point;
use crate::vector::Bounds;

/// The distance between the words of two values of one field.
const GAP_WIDTH: i64 = 100;

/// A range with more rows is checked row by row, because sorting them cannot yield.
const RANGE_ROWS_MAX: usize = 1 << 15;

/// Whether a row matches. Only a distance can leave that open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Truth {
    No,
    Maybe,
    Yes,
}

/// A row, with what is known of its distance for each vector clause.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) row: u32,
    pub(crate) distances: &'a [Option<Bounds>],
}

/// The terms of one field that a leaf matches.
struct Found<'a> {
    field: usize,
    dictionary: &'a Dictionary,
    /// In ascending order.
    words: SmallVec<[u32; 4]>,
    stem: Option<u32>,
}

pub(crate) struct Matcher<'a> {
    pub(crate) query: &'a Query,
    pub(crate) part: &'a Part,
    /// By leaf.
    found: SmallVec<[SmallVec<[Found<'a>; 1]>; 4]>,
    timer: &'a Timer<'a>,
}

impl From<bool> for Truth {
    fn from(is_true: bool) -> Self {
        if is_true { Self::Yes } else { Self::No }
    }
}

impl Found<'_> {
    #[inline]
    fn contains(&self, term: u32) -> bool {
        self.words.binary_search(&term).is_ok()
            || self.stem.is_some_and(|stem| self.dictionary.stem_of(term) == stem)
    }

    fn terms(&self) -> impl Iterator<Item = u32> {
        self.words.iter().copied().chain(self.stem)
    }
}

impl<'a> Matcher<'a> {
    /// Nothing that it returns counts unless [`Timer::check_spent`] succeeds afterwards.
    pub(crate) fn new(query: &'a Query, part: &'a Part, timer: &'a Timer<'a>) -> Self {
        let resolve =
            |leaf: &Leaf| leaf.fields.iter().filter_map(|&field| find(leaf, part, field, timer)).collect();
        Self { query, part, found: query.leaves.iter().map(resolve).collect(), timer }
    }

    /// A superset of the rows that match.
    pub(crate) fn candidates(&self) -> RoaringBitmap {
        let mut rows = RoaringBitmap::new();
        match self.estimate(&self.query.root, self.part.rows.len()) {
            Some(0) => {}
            Some(count) => self.collect(&self.query.root, count + 1, &mut rows),
            None => _ = rows.insert_range(0..self.part.rows.len() as u32),
        }
        rows
    }

    /// At least how many rows [`Self::collect`] gives, if that is below `limit`.
    fn estimate(&self, node: &Node, limit: usize) -> Option<usize> {
        if limit == 0 || !self.timer.spend(4) {
            return None;
        }
        let count = match node {
            Node::Nothing => 0,
            Node::Terms(leaf) => self.postings(*leaf).map(Posting::len).sum(),
            Node::Range(field, range) => {
                let Column::Numbers(numbers) = &self.part.columns[*field] else { return None };
                // Sorting a row costs about as much as checking four.
                let limit = limit.min(RANGE_ROWS_MAX).min(self.part.rows.len() / 4 + 2);
                numbers.within(*range).try_fold(0, |sum, rows| {
                    Some(sum + rows.len()).filter(|&sum| sum < limit && self.timer.spend(16))
                })?
            }
            Node::And(nodes, _) => self.rarest(nodes, limit)?.1,
            Node::Or(nodes) => {
                nodes.iter().try_fold(0, |sum, node| Some(sum + self.estimate(node, limit - sum)?))?
            }
            Node::Weighted(_, node) => self.estimate(node, limit)?,
            Node::All | Node::Not(_) | Node::Optional(_) => return None,
            Node::Radius { .. } | Node::Missing(_) | Node::Near(_) => return None,
        };
        (count < limit).then_some(count)
    }

    /// The node with the lowest estimate. Ranges go last, because their estimates cost more with a higher limit.
    fn rarest<'n>(&self, nodes: &'n [Node], mut limit: usize) -> Option<(&'n Node, usize)> {
        let is_range = |node: &&Node| matches!(node, Node::Range(..));
        let mut rarest = None;
        for node in nodes.iter().filter(|node| !is_range(node)).chain(nodes.iter().filter(is_range)) {
            if let Some(count) = self.estimate(node, limit) {
                rarest = Some((node, count));
                limit = count;
            }
        }
        rarest
    }

    /// For a node that has an estimate below `limit`.
    fn collect(&self, node: &Node, limit: usize, rows: &mut RoaringBitmap) {
        if let Node::Terms(leaf) = node {
            for posting in self.postings(*leaf).take_while(|posting| self.timer.spend(16 + posting.len())) {
                posting.add_to(rows);
            }
        } else if let Node::Range(field, range) = node
            && let Column::Numbers(numbers) = &self.part.columns[*field]
        {
            let chunks = numbers.within(*range).take_while(|chunk| self.timer.spend(8 * chunk.len()));
            let mut within = Vec::from_iter(chunks.flatten().copied());
            within.sort_unstable();
            rows.extend(within);
        } else if let Node::And(nodes, _) = node {
            if let Some((rarest, _)) = self.rarest(nodes, limit) {
                self.collect(rarest, limit, rows);
            }
        } else if let Node::Or(nodes) = node {
            for node in nodes {
                self.collect(node, limit, rows);
            }
        } else if let Node::Weighted(_, node) = node {
            self.collect(node, limit, rows);
        }
    }

    fn postings(&self, leaf: usize) -> impl Iterator<Item = &Posting> {
        self.found[leaf].iter().flat_map(|found| found.terms().map(|term| found.dictionary.rows(term)))
    }

    /// How many rows match a leaf.
    pub(crate) fn frequency(&self, leaf: usize) -> usize {
        if self.postings(leaf).nth(1).is_none() {
            return self.postings(leaf).map(Posting::len).sum();
        }
        let mut rows = RoaringBitmap::new();
        self.collect(&Node::Terms(leaf), usize::MAX, &mut rows);
        rows.len() as usize
    }

    pub(crate) fn truth(&self, node: &Node, subject: Subject<'_>) -> Truth {
        let row = subject.row;
        match node {
            Node::All | Node::Optional(_) => Truth::Yes,
            Node::Nothing => Truth::No,
            Node::Weighted(_, node) => self.truth(node, subject),
            Node::Not(node) => match self.truth(node, subject) {
                Truth::No => Truth::Yes,
                Truth::Maybe => Truth::Maybe,
                Truth::Yes => Truth::No,
            },
            Node::And(nodes, proximity) => {
                let mut truth = Truth::Yes;
                for node in nodes {
                    truth = truth.min(self.truth(node, subject));
                    if truth == Truth::No {
                        return truth;
                    }
                }
                truth.min(
                    (*proximity == Proximity::default() || self.are_close(nodes, *proximity, subject)).into(),
                )
            }
            Node::Or(nodes) => {
                let mut truth = Truth::No;
                for node in nodes {
                    truth = truth.max(self.truth(node, subject));
                    if truth == Truth::Yes {
                        break;
                    }
                }
                truth
            }
            Node::Terms(leaf) => self
                .sections(*leaf, row)
                .any(|(found, terms)| terms.iter().any(|&term| found.contains(term)))
                .into(),
            Node::Range(field, range) => {
                self.numbers(*field, row).iter().any(|&bits| range.contains(&f64::from_bits(bits))).into()
            }
            Node::Radius { field, centre, metres } => {
                let points = self.numbers(*field, row);
                self.timer.spend(32 * points.len());
                points.iter().any(|&bits| Point::from_bits(bits).metres_to(*centre) <= *metres).into()
            }
            Node::Missing(field) => match &self.part.columns[*field] {
                Column::Terms(_) => self.part.rows[row as usize].sections().all(|(other, _)| other != *field),
                Column::Numbers(numbers) => numbers.get(row).is_empty(),
                Column::Vectors(vectors) => !vectors.has(row),
            }
            .into(),
            Node::Near(clause) => match (subject.distances[*clause], self.query.vectors[*clause].radius) {
                (Some(bounds), radius) if bounds.high <= radius => Truth::Yes,
                (Some(bounds), radius) if bounds.low <= radius => Truth::Maybe,
                (Some(_) | None, _) => Truth::No,
            },
        }
    }

    #[inline]
    pub(crate) fn numbers(&self, field: usize, row: u32) -> &'a [u64] {
        let Column::Numbers(numbers) = &self.part.columns[field] else { return &[] };
        let values = numbers.get(row);
        if self.timer.spend(4 + values.len()) { values } else { &[] }
    }

    /// The row's terms in each field in which the leaf can match.
    fn sections(&self, leaf: usize, row: u32) -> impl Iterator<Item = (&Found<'a>, &'a [u32])> {
        let found = &self.found[leaf];
        let sections =
            (self.timer.spend(4) && !found.is_empty()).then(|| self.part.rows[row as usize].sections());
        sections.into_iter().flatten().filter_map(move |(field, terms)| {
            let found = &found[found.binary_search_by_key(&field, |found| found.field).ok()?];
            self.timer.spend(terms.len()).then_some((found, terms))
        })
    }

    /// Each field in which the row matches the leaf, and how often.
    pub(crate) fn occurrences(&self, leaf: usize, row: u32) -> impl Iterator<Item = (usize, usize)> {
        let count =
            |found: &Found<'_>, terms: &[u32]| terms.iter().filter(|&&term| found.contains(term)).count();
        self.sections(leaf, row).map(move |(found, terms)| (found.field, count(found, terms)))
    }

    fn add_positions(&self, node: &Node, subject: Subject<'_>, positions: &mut Vec<i64>) {
        if let Node::Terms(leaf) = node
            && self.query.leaves[*leaf].is_text
        {
            for (found, terms) in self.sections(*leaf, subject.row) {
                // Words of different fields are farther apart than any slop.
                let mut position = (found.field as i64) << 40;
                for &term in terms {
                    position += if term == GAP { GAP_WIDTH } else { 1 };
                    if found.contains(term) {
                        positions.push(position);
                    }
                }
            }
        } else if let Node::And(nodes, _) | Node::Or(nodes) = node {
            for node in nodes.iter().filter(|node| self.truth(node, subject) != Truth::No) {
                self.add_positions(node, subject, positions);
                positions.sort();
                positions.dedup();
            }
        } else if let Node::Weighted(_, node) = node {
            self.add_positions(node, subject, positions);
        }
    }

    /// Whether the words of these nodes, which all match, stand as they must.
    fn are_close(&self, nodes: &[Node], proximity: Proximity, subject: Subject<'_>) -> bool {
        let mut lists = Vec::new();
        for node in nodes {
            let mut positions = Vec::new();
            self.add_positions(node, subject, &mut positions);
            if !positions.is_empty() {
                lists.push(positions);
            }
        }
        let span_max = proximity.slop.map_or(i64::MAX, |slop| i64::from(slop) + lists.len() as i64 - 1);
        // Each round tries the earliest arrangement that is left, and then drops its first word.
        let mut lists: Vec<&[i64]> = lists.iter().map(Vec::as_slice).collect();
        while lists.len() > 1 && self.timer.spend(lists.len()) {
            let (mut first, mut last) = (0, i64::MIN);
            for index in 0..lists.len() {
                if proximity.is_ordered {
                    lists[index] =
                        &lists[index][lists[index].partition_point(|&position| position <= last)..];
                }
                let Some(&position) = lists[index].first() else { return false };
                last = last.max(position);
                if position < lists[first][0] {
                    first = index;
                }
            }
            if last - lists[first][0] <= span_max {
                return true;
            }
            lists[first] = &lists[first][1..];
        }
        true
    }
}

/// `None` if the field has no such term.
fn find<'a>(leaf: &Leaf, part: &'a Part, field: usize, timer: &Timer<'_>) -> Option<Found<'a>> {
    let Column::Terms(dictionary) = &part.columns[field] else { return None };
    let mut found = Found { field, dictionary, words: SmallVec::new(), stem: None };
    for pattern in leaf.patterns.iter().take_while(|_| timer.spend(16)) {
        let mut expand = |len: usize, fits: &dyn Fn(&[u8]) -> bool| {
            let words = dictionary.words().take_while(|(_, word)| timer.spend(len * word.len()));
            found.words.extend(words.filter(|(_, word)| fits(word)).map(|(number, _)| number));
            found.words.sort();
            found.words.dedup();
        };
        match pattern {
            Pattern::Exact(word) => found.words.extend(dictionary.find(word)),
            Pattern::Stem(stem) if dictionary.has_stems() => {
                found.words.extend(dictionary.find(stem));
                found.stem = dictionary.find_stem(stem);
            }
            Pattern::Stem(_) => {}
            Pattern::Glob(pattern) => {
                expand(pattern.len(), &|word| glob::matches(pattern, word, Case::Sensitive))
            }
            Pattern::Fuzzy(letters, edits) => {
                expand(letters.len(), &|word| text::is_similar(letters, word, *edits))
            }
        }
    }
    found.words.sort_unstable();
    found.words.dedup();
    (!found.words.is_empty() || found.stem.is_some()).then_some(found)
}
