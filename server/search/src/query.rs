//! A query, with its fields and parameters resolved.

mod field;
mod parser;

use std::ops::Bound;
use std::sync::Arc;

pub(crate) use self::parser::{Dialect, Syntax, parse, slop};
use crate::value::Point;
use crate::vector::Target;

#[derive(Debug)]
pub(crate) struct Query {
    pub(crate) root: Node,
    pub(crate) leaves: Vec<Leaf>,
    pub(crate) vectors: Vec<VectorClause>,
    pub(crate) knn: Option<Knn>,
}

/// Of the rows that match, only the nearest count.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Knn {
    pub(crate) clause: usize,
    pub(crate) count: usize,
}

#[derive(Debug)]
pub(crate) enum Node {
    All,
    Nothing,
    And(Vec<Self>, Proximity),
    Or(Vec<Self>),
    Not(Box<Self>),
    /// Matches every row, and adds to the score of some.
    Optional(Box<Self>),
    Weighted(f64, Box<Self>),
    /// An index into [`Query::leaves`].
    Terms(usize),
    Range(usize, (Bound<f64>, Bound<f64>)),
    Radius {
        field: usize,
        centre: Point,
        metres: f64,
    },
    Missing(usize),
    /// An index into [`Query::vectors`].
    Near(usize),
}

/// How the words of an intersection must stand.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Proximity {
    /// The most other words between them.
    pub(crate) slop: Option<u32>,
    pub(crate) is_ordered: bool,
}

/// Matches a row in which one of the fields has a term that fits one of the patterns.
#[derive(Debug)]
pub(crate) struct Leaf {
    pub(crate) fields: Arc<[usize]>,
    pub(crate) patterns: Vec<Pattern>,
    /// Tags have neither positions nor scores.
    pub(crate) is_text: bool,
}

#[derive(Debug)]
pub(crate) enum Pattern {
    Exact(Vec<u8>),
    /// The words with this stem, in fields that have stems.
    Stem(Vec<u8>),
    Glob(Vec<u8>),
    /// The words within so many edits.
    Fuzzy(Vec<char>, usize),
}

#[derive(Debug)]
pub(crate) struct VectorClause {
    pub(crate) field: usize,
    pub(crate) target: Target,
    /// Infinite for KNN.
    pub(crate) radius: f64,
    /// Results have the distance under this name.
    pub(crate) name: Option<Vec<u8>>,
}
