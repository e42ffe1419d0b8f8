//! Paths: RFC 9535, plus Redis's `=~`, comparisons of several values, looser member names and legacy form.
//!
//! A path of a few names and indexes borrows from its text and allocates nothing.

mod ascii;
mod filter;
mod parser;
mod pattern;
mod select;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use smallvec::SmallVec;

use self::pattern::{Patterns, Search};
use super::{Budget, Location, Result, Step, Value};
use crate::base::json_dialect::JsonDialect;

pub(crate) struct Path<'a> {
    text: &'a str,
    segments: Segments<'a>,
    dialect: JsonDialect,
    patterns: Patterns,
}

type Segments<'a> = SmallVec<[Segment<'a>; 6]>;

#[derive(Debug)]
struct Segment<'a> {
    /// Whether the selector also applies to all descendants.
    descends: bool,
    selector: Selector<'a>,
}

impl Segment<'_> {
    fn is_singular(&self) -> bool {
        !self.descends && matches!(self.selector, Selector::Name(_) | Selector::Index(_))
    }
}

#[derive(Debug)]
enum Selector<'a> {
    Name(Cow<'a, str>),
    Index(i64),
    Wildcard,
    /// Start, end and step.
    Slice(Box<[Option<i64>; 3]>),
    Filter(Box<Condition<'a>>),
    Union(Box<[Self]>),
}

#[derive(Debug)]
enum Condition<'a> {
    Any(Vec<Self>),
    All(Vec<Self>),
    Not(Box<Self>),
    Exists(Operand<'a>),
    Compare(Operand<'a>, Operator, Operand<'a>),
}

#[derive(Debug)]
enum Operand<'a> {
    Scalar(Value<'a>),
    String(Cow<'a, str>),
    Query { from_root: bool, segments: Vec<Segment<'a>> },
    Call(Function, Box<Self>),
}

/// The functions that return a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Function {
    Length,
    Count,
    Value,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches(Search),
}

/// Whether a value can be added at a path that matches nothing.
pub(crate) enum Vacancy {
    Member(Location),
    NoParent,
    /// The parent of this location exists, but is no object.
    WrongParent(Location),
    /// The path ends with an index.
    OutOfRange,
    /// The path has more than names and indexes.
    Ambiguous,
}

impl<'a> Path<'a> {
    /// The path of one location.
    pub(crate) fn at(location: &Location) -> Self {
        let selectors = location.steps().map(|step| match step {
            Step::Index(index) => Selector::Index(index as i64),
            Step::Name(name) => Selector::Name(String::from_utf8_lossy(name).into_owned().into()),
        });
        let segments = selectors.map(|selector| Segment { descends: false, selector }).collect();
        Self { text: "$", segments, dialect: JsonDialect::Current, patterns: Patterns::default() }
    }

    /// Whether it has only names and indexes.
    #[inline]
    pub(crate) fn is_singular(&self) -> bool {
        self.segments.iter().all(Segment::is_singular)
    }

    /// Whether every dialect reads it alike, if it matches here. Errs on the side of no.
    pub(crate) fn is_portable(&self) -> bool {
        let text = self.text.as_bytes();
        self.is_singular()
            && text.iter().all(|byte| byte.is_ascii_alphanumeric() || b"$.[]'\"_-:/".contains(byte))
            && !text.windows(3).any(|window| matches!(window, [b'[' | b'-', b'0', b'0'..=b'9']))
    }

    /// A legacy path stands for one value, and a `$` path for a list of matches.
    #[inline]
    pub(crate) fn is_legacy(&self) -> bool {
        match self.text.as_bytes() {
            [b'$'] | [b'$', b'.' | b'[', ..] => false,
            // Before a space, Redis takes `$` for a member's name.
            [b'$', b'\t' | b'\n' | b'\r', ..] => self.dialect == JsonDialect::Original,
            _ => true,
        }
    }

    pub(crate) fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    pub(crate) fn text(&self) -> &'a str {
        self.text
    }

    /// Visits the matches in the order of RFC 9535.
    #[inline]
    pub(crate) fn select<'d>(
        &self,
        root: Value<'d>,
        budget: &Budget,
        visit: impl FnMut(&Location, Value<'d>) -> Result,
    ) -> Result {
        select::run(self, &self.segments, root, budget, true, visit)
    }

    /// The same without locations.
    #[inline]
    pub(crate) fn values<'d>(
        &self,
        root: Value<'d>,
        budget: &Budget,
        mut visit: impl FnMut(Value<'d>) -> Result,
    ) -> Result {
        select::run(self, &self.segments, root, budget, false, |_, value| visit(value))
    }

    pub(crate) fn first<'d>(&self, root: Value<'d>, budget: &Budget) -> Result<Option<Value<'d>>> {
        let mut first = None;
        self.values(root, budget, |value| {
            first.get_or_insert(value);
            Ok(())
        })?;
        Ok(first)
    }

    pub(crate) fn vacancy(&self, root: Value<'_>, budget: &Budget) -> Result<Vacancy> {
        if !self.is_singular() {
            return Ok(Vacancy::Ambiguous);
        }
        let [parent @ .., Segment { selector: Selector::Name(name), .. }] = &self.segments[..] else {
            return Ok(Vacancy::OutOfRange);
        };
        let mut vacancy = Vacancy::NoParent;
        select::run(self, parent, root, budget, true, |location, value| {
            let member = location.child(Step::Name(name.as_bytes()));
            vacancy = if let Value::Object(_) = value {
                Vacancy::Member(member)
            } else {
                Vacancy::WrongParent(member)
            };
            Ok(())
        })?;
        Ok(vacancy)
    }
}
