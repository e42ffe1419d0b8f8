//! The relevance of a row to the words of a query. A prefix or another pattern counts as one word.

use crate::error::{Error, Result, quote};
use crate::matcher::{Matcher, Subject, Truth};
use crate::part::{GAP, Row};
use crate::query::Node;
use crate::schema::Schema;
use crate::words::keyword;

/// BM25's saturation of a word's frequency.
const K1: f64 = 1.2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scorer {
    Bm25Standard,
    Bm25,
    TfIdf,
    TfIdfByLength,
    DisMax,
    DocScore,
}

/// What scores depend on besides the row, summed over the parts of one shard.
#[derive(Debug, Default)]
pub(crate) struct Statistics {
    rows: usize,
    length: f64,
    /// By leaf, the rows that match it.
    frequencies: Vec<usize>,
}

impl Scorer {
    pub(crate) fn parse(name: &[u8]) -> Result<Self> {
        Ok(match keyword(name).as_str() {
            "BM25STD" => Self::Bm25Standard,
            "BM25" => Self::Bm25,
            "TFIDF" => Self::TfIdf,
            "TFIDF.DOCNORM" => Self::TfIdfByLength,
            "DISMAX" => Self::DisMax,
            "DOCSCORE" => Self::DocScore,
            _ => return Err(Error::Unsupported(format!("The scorer {}", quote(name)))),
        })
    }
}

impl Statistics {
    pub(crate) fn add(&mut self, matcher: &Matcher<'_>) {
        self.rows += matcher.part.rows.len();
        self.length += matcher.part.length;
        self.frequencies.resize(matcher.query.leaves.len(), 0);
        for (leaf, frequency) in self.frequencies.iter_mut().enumerate() {
            if matcher.query.leaves[leaf].is_text {
                *frequency += matcher.frequency(leaf);
            }
        }
    }
}

pub(crate) struct Scoring<'a, 'm> {
    pub(crate) scorer: Scorer,
    pub(crate) schema: &'a Schema,
    pub(crate) statistics: &'a Statistics,
    pub(crate) matcher: &'a Matcher<'m>,
}

impl Scoring<'_, '_> {
    /// For a row that matches.
    pub(crate) fn score(&self, subject: Subject<'_>) -> f64 {
        let (root, row) = (&self.matcher.query.root, &self.matcher.part.rows[subject.row as usize]);
        if self.scorer == Scorer::DocScore || matches!(root, Node::All) {
            return self.schema.score;
        }
        let sum = self.of_node(root, subject);
        let score = match self.scorer {
            _ if sum == 0.0 => 0.0,
            Scorer::DisMax => sum,
            Scorer::TfIdf => self.schema.score * sum / self.highest_frequency(row),
            Scorer::TfIdfByLength => self.schema.score * sum / row.length(self.schema),
            Scorer::Bm25Standard | Scorer::Bm25 | Scorer::DocScore => self.schema.score * sum,
        };
        // Extreme weights can overflow.
        if score.is_nan() { 0.0 } else { score }
    }

    fn of_node(&self, node: &Node, subject: Subject<'_>) -> f64 {
        let if_matching = |node| match self.matcher.truth(node, subject) {
            Truth::No => 0.0,
            Truth::Maybe | Truth::Yes => self.of_node(node, subject),
        };
        match node {
            Node::Terms(leaf) if self.matcher.query.leaves[*leaf].is_text => self.of_leaf(*leaf, subject.row),
            Node::And(nodes, _) => nodes.iter().map(|node| self.of_node(node, subject)).sum(),
            Node::Or(nodes) if self.scorer == Scorer::DisMax => {
                nodes.iter().map(if_matching).fold(0.0, f64::max)
            }
            Node::Or(nodes) => nodes.iter().map(if_matching).sum(),
            Node::Optional(node) => if_matching(node),
            Node::Weighted(weight, node) => weight * self.of_node(node, subject),
            Node::Terms(_) | Node::All | Node::Nothing | Node::Not(_) => 0.0,
            Node::Range(..) | Node::Radius { .. } | Node::Missing(_) | Node::Near(_) => 0.0,
        }
    }

    fn of_leaf(&self, leaf: usize, row: u32) -> f64 {
        let weighted = |(field, count): (usize, usize)| self.schema.fields[field].weight() * count as f64;
        let frequency: f64 = self.matcher.occurrences(leaf, row).map(weighted).sum();
        if frequency == 0.0 {
            return 0.0;
        }
        let Statistics { rows, length, frequencies } = self.statistics;
        let with_word = frequencies.get(leaf).map_or(1, |&count| count.max(1)) as f64;
        let rows = (*rows as f64).max(with_word);
        let saturated = |b: f64| {
            let relative =
                self.matcher.part.rows[row as usize].length(self.schema) / (length.max(1.0) / rows);
            frequency / (frequency + K1 * (1.0 - b + b * relative))
        };
        let rarity = (1.0 + rows / with_word).log2().floor();
        match self.scorer {
            Scorer::Bm25Standard => {
                ((rows - with_word + 0.5) / (with_word + 0.5)).ln_1p() * (K1 + 1.0) * saturated(0.75)
            }
            Scorer::Bm25 => rarity * saturated(0.5),
            Scorer::TfIdf | Scorer::TfIdfByLength => rarity * frequency,
            Scorer::DisMax | Scorer::DocScore => frequency,
        }
    }

    /// The weighted count of the word that is most frequent in one field.
    fn highest_frequency(&self, row: &Row) -> f64 {
        let of_section = |(field, terms): (usize, &[u32])| {
            let mut terms: Vec<_> = terms.iter().filter(|&&term| term != GAP).collect();
            terms.sort_unstable();
            let count = terms.chunk_by(|a, b| a == b).map(<[_]>::len).max().unwrap_or(0);
            self.schema.fields[field].weight() * count as f64
        };
        row.sections().map(of_section).fold(0.0, f64::max)
    }
}
