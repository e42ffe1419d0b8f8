//! The expressions of `APPLY` and `FILTER`: arithmetic, comparisons and logic. They are kept in postfix order, so that a long
//! one needs no recursion.

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::error::{Error, Result, invalid, quote};
use crate::text;
use crate::timer::Timer;
use crate::value::Value;
use crate::words::parse_number;

const BYTES_MAX: usize = 16 * 1024;
const DEPTH_MAX: usize = 64;

/// The binary operators, from the loosest to the tightest. A token precedes those that it begins with.
const LEVELS: [&[&str]; 6] =
    [&["||"], &["&&"], &["==", "!=", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%"], &["^"]];

#[derive(Debug)]
enum Operation {
    Constant(Value),
    Column(usize),
    Negate,
    Not,
    Binary(&'static str),
}

#[derive(Debug)]
pub(crate) struct Expression(Vec<Operation>);

/// Finds the column that has a name.
type Columns<'a> = &'a mut dyn FnMut(&[u8]) -> Result<usize>;

struct Parser<'a> {
    len: usize,
    rest: &'a [u8],
    columns: Columns<'a>,
    operations: Vec<Operation>,
}

impl Expression {
    pub(crate) fn parse<'a>(text: &'a [u8], columns: Columns<'a>) -> Result<Self> {
        if text.len() > BYTES_MAX {
            return invalid(format!("An expression is limited to {BYTES_MAX} bytes"));
        }
        let mut parser = Parser { len: text.len(), rest: text, columns, operations: Vec::new() };
        parser.binary(0, 0)?;
        if !parser.rest.trim_ascii().is_empty() {
            return parser.fail("an operator");
        }
        Ok(Self(parser.operations))
    }

    /// The columns that it reads.
    pub(crate) fn columns(&self) -> impl Iterator<Item = usize> {
        self.0.iter().filter_map(
            |operation| if let Operation::Column(column) = operation { Some(*column) } else { None },
        )
    }

    pub(crate) fn evaluate(&self, row: &[Value], timer: &Timer<'_>) -> Result<Value> {
        // Operands are borrowed, because a column may hold a long text.
        let mut stack: Vec<Cow<'_, Value>> = Vec::new();
        for operation in &self.0 {
            let mut pop = || stack.pop().unwrap_or_default();
            let result = match operation {
                Operation::Constant(value) => Cow::Borrowed(value),
                Operation::Column(column) => Cow::Borrowed(row.get(*column).unwrap_or(&Value::Null)),
                Operation::Negate => Cow::Owned(binary("-", &Value::Number(0.0), &pop())?),
                Operation::Not => Cow::Owned(boolean(!is_true(&pop()))),
                Operation::Binary(operator) => {
                    let right = pop();
                    timer.spend(right.bytes() / 16);
                    timer.check_spent()?;
                    Cow::Owned(binary(operator, &pop(), &right)?)
                }
            };
            stack.push(result);
        }
        Ok(stack.pop().unwrap_or_default().into_owned())
    }
}

pub(crate) fn is_true(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Number(number) => *number != 0.0,
        Value::Text(text) => !text.is_empty(),
    }
}

fn boolean(is_true: bool) -> Value {
    Value::Number(u8::from(is_true).into())
}

/// As in Redis, the empty text counts as 0.
fn operand(value: &Value) -> Option<f64> {
    if matches!(value, Value::Text(text) if text.is_empty()) { Some(0.0) } else { value.number() }
}

fn binary(operator: &str, left: &Value, right: &Value) -> Result<Value> {
    let order = || match (left, right) {
        (Value::Text(left), Value::Text(right)) => Some(left.cmp(right)),
        (Value::Null, Value::Null) => Some(Ordering::Equal),
        _ => operand(left)?.partial_cmp(&operand(right)?),
    };
    Ok(boolean(match operator {
        "||" => is_true(left) || is_true(right),
        "&&" => is_true(left) && is_true(right),
        "==" => order().is_some_and(Ordering::is_eq),
        "!=" => !order().is_some_and(Ordering::is_eq),
        "<" => order().is_some_and(Ordering::is_lt),
        "<=" => order().is_some_and(Ordering::is_le),
        ">" => order().is_some_and(Ordering::is_gt),
        ">=" => order().is_some_and(Ordering::is_ge),
        _ => return arithmetic(operator, left, right),
    }))
}

/// A missing operand makes the result missing.
fn arithmetic(operator: &str, left: &Value, right: &Value) -> Result<Value> {
    let number = |value: &Value| match (value, operand(value)) {
        (Value::Text(text), None) => invalid(format!("Cannot convert {} to a number", quote(text))),
        (_, number) => Ok(number),
    };
    let (Some(left), Some(right)) = (number(left)?, number(right)?) else { return Ok(Value::Null) };
    Ok(Value::Number(match operator {
        "+" => left + right,
        "-" => left - right,
        "*" => left * right,
        "/" if right == 0.0 => f64::NAN,
        "/" => left / right,
        "%" => left % right,
        _ => left.powf(right),
    }))
}

impl Parser<'_> {
    fn fail<T>(&self, expected: &str) -> Result<T> {
        let cause = format!("expected {expected} near {}", quote(self.rest));
        Err(Error::Syntax { offset: self.len - self.rest.len(), cause })
    }

    fn accept(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        let rest = self.rest.strip_prefix(token.as_bytes());
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn binary(&mut self, level: usize, depth: usize) -> Result<()> {
        let Some(operators) = LEVELS.get(level) else { return self.operand(depth) };
        self.binary(level + 1, depth)?;
        while let Some(operator) = operators.iter().find(|operator| self.accept(operator)) {
            self.binary(level + 1, depth)?;
            self.operations.push(Operation::Binary(operator));
        }
        Ok(())
    }

    fn operand(&mut self, depth: usize) -> Result<()> {
        if depth > DEPTH_MAX {
            return invalid(format!("An expression is limited to {DEPTH_MAX} levels"));
        }
        let operation = if self.accept("(") {
            self.binary(0, depth + 1)?;
            return if self.accept(")") { Ok(()) } else { self.fail("')'") };
        } else if self.accept("+") {
            return self.operand(depth + 1);
        } else if self.accept("-") {
            self.operand(depth + 1).map(|()| Operation::Negate)?
        } else if self.accept("!") {
            self.operand(depth + 1).map(|()| Operation::Not)?
        } else if self.accept("@") {
            let mut name = Vec::new();
            text::take_word(&mut self.rest, &mut name);
            Operation::Column((self.columns)(&name)?)
        } else {
            Operation::Constant(self.constant()?)
        };
        self.operations.push(operation);
        Ok(())
    }

    fn constant(&mut self) -> Result<Value> {
        if let [quote @ (b'"' | b'\''), rest @ ..] = self.rest {
            let (mut text, mut bytes) = (Vec::new(), rest.iter());
            while let Some(byte) = bytes.next() {
                if byte == quote {
                    self.rest = bytes.as_slice();
                    return Ok(Value::Text(text));
                }
                text.extend(if *byte == b'\\' { bytes.next() } else { Some(byte) });
            }
            return self.fail("a closing quote");
        }
        let is_in_token = |(at, byte): &(usize, &u8)| match byte {
            b'+' | b'-' => matches!(self.rest[..*at], [b'0'..=b'9' | b'.', .., b'e' | b'E']),
            _ => byte.is_ascii_alphanumeric() || b"._".contains(byte),
        };
        let (token, rest) = self.rest.split_at(self.rest.iter().enumerate().take_while(is_in_token).count());
        let value = match parse_number(token) {
            Some(number) => Value::Number(number),
            None if token == b"NULL" => Value::Null,
            None if !token.is_empty() && rest.trim_ascii_start().starts_with(b"(") => {
                return Err(Error::Unsupported(format!("The function {}", quote(token))));
            }
            None => return self.fail("a value"),
        };
        self.rest = rest;
        Ok(value)
    }
}
