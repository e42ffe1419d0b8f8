//! Borrowed values, and how they compare.

use std::cmp::Ordering;

use super::layout::{Header, REMOVED, ROOT};
use super::{Budget, Document, Location, Result, Step};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Value<'a> {
    Null,
    Bool(bool),
    /// Within the range of `i64` or `u64`.
    Integer(i128),
    /// Finite.
    Float(f64),
    /// Valid UTF-8.
    String(&'a [u8]),
    Array(Container<'a>),
    Object(Container<'a>),
}

/// An array or an object.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Container<'a> {
    pub(super) document: &'a Document,
    pub(super) at: usize,
}

impl<'a> Container<'a> {
    #[inline]
    pub(super) fn header(self) -> Header {
        self.document.header(self.at)
    }

    pub(super) fn is_root(self) -> bool {
        self.document.word(ROOT) == self.at
    }

    #[inline]
    pub(crate) fn len(self) -> usize {
        self.header().len()
    }

    /// Of an array that has this index.
    #[inline]
    pub(crate) fn element(self, index: usize) -> Value<'a> {
        self.document.value(self.header().cell(index))
    }

    /// Of an array.
    pub(crate) fn elements(self) -> impl Iterator<Item = Value<'a>> {
        let header = self.header();
        (0..header.used).map(move |index| self.document.value(header.cell(index)))
    }

    /// Of an object, in the order of insertion.
    pub(crate) fn members(self) -> impl Iterator<Item = (&'a [u8], Value<'a>)> {
        let (document, header) = (self.document, self.header());
        (0..header.used).filter_map(move |position| {
            let member = document.word(header.cell(position));
            (document.word(member) != REMOVED).then(|| (document.name(member), document.value(member)))
        })
    }
}

/// Whether `1` equals `1.0`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Numbers {
    ByValue,
    ByTypeAndValue,
}

impl Value<'_> {
    /// The name that JSON.TYPE gives.
    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "boolean",
            Self::Integer(_) => "integer",
            Self::Float(_) => "number",
            Self::String(_) => "string",
            Self::Array(_) => "array",
            Self::Object(_) => "object",
        }
    }

    #[inline]
    pub(crate) fn member(self, name: &[u8]) -> Option<Self> {
        let Self::Object(object) = self else { return None };
        object.document.find(object.header(), name).map(|member| object.document.value(member))
    }

    pub(crate) fn at(self, location: &Location) -> Option<Self> {
        location.steps().try_fold(self, |value, step| match (value, step) {
            (_, Step::Name(name)) => value.member(name),
            (Self::Array(array), Step::Index(index)) if index < array.len() => Some(array.element(index)),
            (_, Step::Index(_)) => None,
        })
    }

    pub(crate) fn is_empty_container(self) -> bool {
        matches!(self, Self::Array(container) | Self::Object(container) if container.len() == 0)
    }

    pub(crate) fn as_float(self) -> Option<f64> {
        match self {
            Self::Integer(number) => Some(number as f64),
            Self::Float(number) => Some(number),
            Self::Null | Self::Bool(_) | Self::String(_) | Self::Array(_) | Self::Object(_) => None,
        }
    }

    /// What limits apply to: the length of its compact text, if every element and member ended with a comma.
    pub(crate) fn size(self) -> usize {
        match self {
            Self::Array(root) | Self::Object(root) if root.is_root() => root.document.size,
            Self::Array(array) => 2 + array.elements().map(element_size).sum::<usize>(),
            Self::Object(object) => 2 + object.members().map(member_size).sum::<usize>(),
            Self::Null | Self::Bool(_) | Self::Integer(_) | Self::Float(_) | Self::String(_) => {
                let mut size = 0;
                self.print(|bytes| size += bytes.len());
                size
            }
        }
    }

    pub(super) fn depth(self) -> usize {
        match self {
            Self::Array(array) => 1 + array.elements().map(Self::depth).max().unwrap_or(0),
            Self::Object(object) => 1 + object.members().map(|(_, value)| value.depth()).max().unwrap_or(0),
            Self::Null | Self::Bool(_) | Self::Integer(_) | Self::Float(_) | Self::String(_) => 0,
        }
    }

    /// `None` for values of different types, and for containers that differ.
    pub(crate) fn compare(self, other: Self, numbers: Numbers, budget: &Budget) -> Result<Option<Ordering>> {
        budget.spend(1, 0)?;
        Ok(match (self, other) {
            (Self::Null, Self::Null) => Some(Ordering::Equal),
            (Self::Bool(a), Self::Bool(b)) => Some(a.cmp(&b)),
            (Self::Integer(a), Self::Integer(b)) => Some(a.cmp(&b)),
            (Self::Float(a), Self::Float(b)) => a.partial_cmp(&b),
            (Self::String(a), Self::String(b)) => {
                budget.spend(0, a.len().min(b.len()))?;
                Some(a.cmp(b))
            }
            (Self::Array(a), Self::Array(b)) if a.len() == b.len() => {
                for (a, b) in a.elements().zip(b.elements()) {
                    if !a.equals(b, numbers, budget)? {
                        return Ok(None);
                    }
                }
                Some(Ordering::Equal)
            }
            (Self::Object(a), Self::Object(b)) if a.len() == b.len() => {
                budget.spend(a.header().removed, 0)?;
                for (name, a) in a.members() {
                    budget.spend(1, name.len())?;
                    if !other.member(name).map_or(Ok(false), |b| a.equals(b, numbers, budget))? {
                        return Ok(None);
                    }
                }
                Some(Ordering::Equal)
            }
            _ if numbers == Numbers::ByTypeAndValue => None,
            _ => self.as_float().zip(other.as_float()).and_then(|(a, b)| a.partial_cmp(&b)),
        })
    }

    pub(crate) fn equals(self, other: Self, numbers: Numbers, budget: &Budget) -> Result<bool> {
        Ok(self.compare(other, numbers, budget)? == Some(Ordering::Equal))
    }
}

pub(super) fn element_size(value: Value<'_>) -> usize {
    value.size() + 1
}

pub(super) fn member_size((name, value): (&[u8], Value<'_>)) -> usize {
    Value::String(name).size() + value.size() + 2
}
