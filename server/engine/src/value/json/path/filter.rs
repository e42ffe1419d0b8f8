//! The conditions of filters.
//!
//! An operand can have any number of values. A comparison holds if it does for one pair of them, and `!=` if no pair is equal.
//! The right operand is evaluated again for each left value, because a list of either could be far larger than the document.

use std::cmp::Ordering;

use super::{Condition, Function, Operand, Operator, Patterns, select};
use crate::base::json_dialect::JsonDialect;
use crate::value::json::{Budget, Numbers, Result, Value};

#[derive(Clone, Copy)]
pub(super) struct Scope<'b, 'd> {
    pub(super) dialect: JsonDialect,
    pub(super) patterns: &'b Patterns,
    /// What `$` stands for.
    pub(super) root: Value<'d>,
    pub(super) budget: &'b Budget,
    /// Of the recursion.
    pub(super) depth: usize,
}

impl<'d> Scope<'_, 'd> {
    pub(super) fn holds(self, condition: &Condition<'_>, current: Value<'d>) -> Result<bool> {
        self.budget.spend(1, 0)?;
        match condition {
            Condition::Any(terms) | Condition::All(terms) => {
                let decisive = matches!(condition, Condition::Any(_));
                for term in terms {
                    if self.holds(term, current)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Condition::Not(inner) => Ok(!self.holds(inner, current)?),
            Condition::Exists(operand) => Ok(self.count(operand, current)?.0 > 0),
            Condition::Compare(left, operator, right) => {
                Ok(self.any_pair(left, *operator, right, current)? != (*operator == Operator::NotEqual))
            }
        }
    }

    fn any_pair(
        self,
        left: &Operand<'_>,
        operator: Operator,
        right: &Operand<'_>,
        current: Value<'d>,
    ) -> Result<bool> {
        match (self.count(left, current)?, self.count(right, current)?) {
            ((1, left), (1, right)) => self.compare(left, operator, right),
            // Two missing values are equal in the RFC and unequal in Redis, which has no functions.
            ((0, _), (0, _)) if matches!(left, Operand::Call(..)) || matches!(right, Operand::Call(..)) => {
                self.compare(Value::Null, operator, Value::Null)
            }
            ((0, _), _) | (_, (0, _)) => Ok(false),
            _ if self.dialect == JsonDialect::Original => Ok(false),
            (_, (1, right)) => self.any(left, current, |_, left| self.compare(left, operator, right)),
            _ => self.any(left, current, |depth, left| {
                Self { depth, ..self }.any(right, current, |_, right| self.compare(left, operator, right))
            }),
        }
    }

    fn any(
        self,
        operand: &'d Operand<'_>,
        current: Value<'d>,
        test: impl Fn(usize, Value<'d>) -> Result<bool>,
    ) -> Result<bool> {
        let mut found = false;
        self.each(operand, current, |depth, value| {
            found = found || test(depth, value)?;
            Ok(())
        })?;
        Ok(found)
    }

    /// The number of its values, and the last one.
    fn count(self, operand: &'d Operand<'_>, current: Value<'d>) -> Result<(usize, Value<'d>)> {
        let mut found = (0, Value::Null);
        self.each(operand, current, |_, value| {
            found = (found.0 + 1, value);
            Ok(())
        })?;
        Ok(found)
    }

    fn each(
        self,
        operand: &'d Operand<'_>,
        current: Value<'d>,
        mut visit: impl FnMut(usize, Value<'d>) -> Result,
    ) -> Result {
        match operand {
            Operand::Scalar(value) => visit(self.depth, *value),
            Operand::String(text) => visit(self.depth, Value::String(text.as_bytes())),
            Operand::Call(function, argument) => {
                self.call(*function, argument, current)?.map_or(Ok(()), |value| visit(self.depth, value))
            }
            Operand::Query { from_root, segments } => {
                let start = if *from_root { self.root } else { current };
                // In Redis, the `$` of a nested filter is where the enclosing query starts.
                let root = if self.dialect.is_redis() { start } else { self.root };
                select::query(Self { root, ..self }, segments, start, visit)
            }
        }
    }

    fn call(
        self,
        function: Function,
        argument: &'d Operand<'_>,
        current: Value<'d>,
    ) -> Result<Option<Value<'d>>> {
        self.budget.spend(1, 0)?;
        let number = match (function, self.count(argument, current)?) {
            (Function::Count, (count, _)) => count,
            (Function::Value, (1, value)) => return Ok(Some(value)),
            (Function::Length, (1, Value::Array(container) | Value::Object(container))) => container.len(),
            (Function::Length, (1, Value::String(text))) => {
                self.budget.spend(0, text.len())?;
                String::from_utf8_lossy(text).chars().count()
            }
            (Function::Value | Function::Length, _) => return Ok(None),
        };
        Ok(Some(Value::Integer(number as i128)))
    }

    /// The caller negates the result for `!=`.
    fn compare(self, left: Value<'_>, operator: Operator, right: Value<'_>) -> Result<bool> {
        let is_redis = self.dialect.is_redis();
        let accepts: fn(Ordering) -> bool = match (operator, left, right) {
            (Operator::Matches(search), Value::String(text), Value::String(pattern)) => {
                return self.patterns.matches(pattern, search, is_redis, text, self.budget);
            }
            (Operator::Matches(_), ..) => return Ok(false),
            (Operator::Equal | Operator::NotEqual, ..) => Ordering::is_eq,
            (_, Value::Array(_) | Value::Object(_), _) if is_redis => return Ok(false),
            (Operator::Less, ..) => Ordering::is_lt,
            (Operator::LessOrEqual, ..) => Ordering::is_le,
            (Operator::Greater, ..) => Ordering::is_gt,
            (Operator::GreaterOrEqual, ..) => Ordering::is_ge,
        };
        Ok(left.compare(right, Numbers::ByValue, self.budget)?.is_some_and(accepts))
    }
}
