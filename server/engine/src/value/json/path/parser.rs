//! The path parser, by recursive descent.

use std::borrow::Cow;

use super::pattern::{Patterns, Search};
use super::{Condition, Function, Operand, Operator, Path, Segment, Segments, Selector};
use crate::base::error::CommandError;
use crate::base::json_dialect::JsonDialect;
use crate::value::json::{Result, parse};

/// The most selectors and conditions in a path.
const MAX_TERMS: usize = 10_000;
/// The most filters and parentheses inside each other.
const MAX_NESTING: usize = 32;

const OPERATORS: [(&str, Operator); 7] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("=~", Operator::Matches(Search::Operator)),
    ("<", Operator::Less),
    (">", Operator::Greater),
];

const FUNCTIONS: [(&str, Function); 3] =
    [("length(", Function::Length), ("count(", Function::Count), ("value(", Function::Value)];

const SEARCHES: [(&str, Search); 2] = [("match(", Search::Whole), ("search(", Search::Part)];

/// The bytes that a name may have without quotes.
const IN_NAME: [bool; 256] = {
    let (mut table, mut byte) = ([false; 256], u8::MAX);
    while byte > b' ' {
        table[byte as usize] =
            !matches!(byte, b'!' | b'"' | b'&'..=b'*' | b',' | b'.' | b'<'..=b'?' | b'[' | b']' | b'|');
        byte -= 1;
    }
    table
};

impl<'a> Path<'a> {
    #[inline]
    pub(crate) fn parse(text: &'a [u8], dialect: JsonDialect) -> Result<Self> {
        let Ok(text) = str::from_utf8(text) else {
            return Err(CommandError::Other("ERR invalid JSON path: it is not UTF-8"));
        };
        let mut path = Self { text, segments: Segments::new(), dialect, patterns: Patterns::default() };
        let mut parser = Parser { rest: text, terms: 0, nesting: 0, is_redis: dialect.is_redis() };
        match parser.path(&mut path) {
            Ok(()) => Ok(path),
            Err(cause) => {
                let position = text.len() - parser.rest.len();
                Err(CommandError::Worded(format!("ERR invalid JSON path at position {position}: {cause}")))
            }
        }
    }
}

type Parse<T = ()> = Result<T, &'static str>;

struct Parser<'a> {
    rest: &'a str,
    terms: usize,
    nesting: usize,
    is_redis: bool,
}

impl<'a> Parser<'a> {
    /// Skips whitespace, and then the token if it is next.
    #[inline]
    fn eat(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(token).inspect(|&rest| self.rest = rest).is_some()
    }

    /// `accepts` treats all bytes outside ASCII alike.
    #[inline]
    fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> &'a str {
        let taken;
        (taken, self.rest) = self.rest.split_at(self.rest.bytes().take_while(|&byte| accepts(byte)).count());
        taken
    }

    /// Redis skips spaces before a name, even inside quotes.
    #[inline]
    fn skip_spaces_of_redis(&mut self) {
        if self.is_redis {
            self.rest = self.rest.trim_start_matches(' ');
        }
    }

    fn count_term(&mut self) -> Parse {
        self.terms += 1;
        if self.terms > MAX_TERMS { Err("more than 10000 selectors and conditions") } else { Ok(()) }
    }

    fn path(&mut self, path: &mut Path<'a>) -> Parse {
        if !path.is_legacy() || self.rest == "." {
            self.rest = &self.rest[1..];
        } else if !self.rest.starts_with(['.', '[']) {
            path.segments.push(Segment { descends: false, selector: self.shorthand()? });
        }
        self.segments(&mut path.segments)?;
        if self.rest.is_empty() { Ok(()) } else { Err("expected '.' or '['") }
    }

    fn segments(&mut self, segments: &mut Segments<'a>) -> Parse {
        loop {
            let has_dot = self.eat(".");
            let descends = has_dot && self.eat(".");
            let selector = if self.eat("[") {
                self.brackets()?
            } else if has_dot {
                self.shorthand()?
            } else {
                return Ok(());
            };
            segments.push(Segment { descends, selector });
        }
    }

    #[inline]
    fn shorthand(&mut self) -> Parse<Selector<'a>> {
        self.count_term()?;
        self.skip_spaces_of_redis();
        match self.take_while(|byte| IN_NAME[usize::from(byte)]) {
            "" if self.eat("*") => Ok(Selector::Wildcard),
            "" => Err("expected a name or '*'"),
            name => Ok(Selector::Name(name.into())),
        }
    }

    /// One item, or several with a separator between them.
    fn list<T>(
        &mut self,
        separator: &str,
        item: fn(&mut Self) -> Parse<T>,
        join: fn(Vec<T>) -> T,
    ) -> Parse<T> {
        let first = item(self)?;
        if !self.eat(separator) {
            return Ok(first);
        }
        let mut items = vec![first, item(self)?];
        while self.eat(separator) {
            items.push(item(self)?);
        }
        Ok(join(items))
    }

    fn brackets(&mut self) -> Parse<Selector<'a>> {
        let selector = self.list(",", Self::selector, |all| Selector::Union(all.into()))?;
        if self.eat("]") { Ok(selector) } else { Err("expected ']'") }
    }

    fn selector(&mut self) -> Parse<Selector<'a>> {
        self.count_term()?;
        if self.eat("*") {
            return Ok(Selector::Wildcard);
        }
        if self.eat("?") {
            return Ok(Selector::Filter(Box::new(self.condition()?)));
        }
        if let Some(name) = self.string()? {
            return Ok(Selector::Name(name));
        }
        let start = self.integer()?;
        if !self.eat(":") {
            return start.map(Selector::Index).ok_or("expected a quoted name, an index, a slice, '*' or '?'");
        }
        let (end, step) = (self.integer()?, if self.eat(":") { self.integer()? } else { None });
        Ok(Selector::Slice(Box::new([start, end, step])))
    }

    fn integer(&mut self) -> Parse<Option<i64>> {
        self.rest = self.rest.trim_ascii_start();
        match self.take_while(|byte| byte == b'-' || byte.is_ascii_digit()) {
            "" => Ok(None),
            // Redis saturates.
            digits if self.is_redis => {
                digits.parse::<f64>().map(|number| Some(number as i64)).map_err(|_| "expected an integer")
            }
            digits => digits.parse().map(Some).map_err(|_| "expected a 64-bit integer"),
        }
    }

    fn string(&mut self) -> Parse<Option<Cow<'a, str>>> {
        let Some(quote) = ["\"", "'"].into_iter().find(|quote| self.eat(quote)) else { return Ok(None) };
        self.skip_spaces_of_redis();
        let is_plain = |byte| byte != b'\\' && quote.as_bytes() != [byte];
        let mut text = Cow::Borrowed(self.take_while(is_plain));
        while self.eat("\\") {
            text.to_mut().push(self.escape().ok_or("invalid escape")?);
            text.to_mut().push_str(self.take_while(is_plain));
        }
        if self.eat(quote) { Ok(Some(text)) } else { Err("expected a closing quote") }
    }

    fn escape(&mut self) -> Option<char> {
        let rest = self.rest;
        let unit = |at: usize| u16::from_str_radix(rest.get(at..at + 4)?, 16).ok();
        let (len, character) = match rest.bytes().next()? {
            b'u' => match char::from_u32(unit(1)?.into()) {
                Some(character) => (5, character),
                None if rest.get(5..7)? == "\\u" => {
                    (11, char::decode_utf16([unit(1)?, unit(7)?]).next()?.ok()?)
                }
                None => return None,
            },
            byte => {
                (1, b"\"'\\/\x08\x0C\n\r\t"[b"\"'\\/bfnrt".iter().position(|&letter| letter == byte)?].into())
            }
        };
        self.rest = &rest[len..];
        Some(character)
    }

    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Parse<T>) -> Parse<T> {
        self.nesting += 1;
        if self.nesting > MAX_NESTING {
            return Err("more than 32 nested filters and parentheses");
        }
        let parsed = parse(self);
        self.nesting -= 1;
        parsed
    }

    fn close<T>(&mut self, inner: T) -> Parse<T> {
        self.eat(")").then_some(inner).ok_or("expected ')'")
    }

    fn condition(&mut self) -> Parse<Condition<'a>> {
        self.nested(|parser| {
            parser.list("||", |parser| parser.list("&&", Self::term, Condition::All), Condition::Any)
        })
    }

    fn term(&mut self) -> Parse<Condition<'a>> {
        self.count_term()?;
        let is_negated = self.eat("!");
        let condition = if self.eat("(") {
            let inner = self.condition()?;
            self.close(inner)?
        } else if let Some((_, search)) = SEARCHES.into_iter().find(|(token, _)| self.eat(token)) {
            let text = self.single_operand()?;
            self.eat(",").then_some(()).ok_or("expected ','")?;
            let pattern = self.single_operand()?;
            self.close(Condition::Compare(text, Operator::Matches(search), pattern))?
        } else {
            self.comparison()?
        };
        Ok(if is_negated { Condition::Not(Box::new(condition)) } else { condition })
    }

    fn comparison(&mut self) -> Parse<Condition<'a>> {
        let left = self.operand()?;
        let Some((token, operator)) = OPERATORS.into_iter().find(|(token, _)| self.eat(token)) else {
            return if let Operand::Call(..) = left {
                Err("expected a comparison")
            } else {
                Ok(Condition::Exists(left))
            };
        };
        let right = self.operand()?;
        // Redis finds nothing in a literal, nor with a literal pattern that has a backslash or a quote.
        let never_holds = self.is_redis
            && token == "=~"
            && (matches!(left, Operand::String(_))
                || matches!(&right, Operand::String(pattern) if pattern.contains(['\\', '"', '\''])));
        Ok(if never_holds { Condition::Any(Vec::new()) } else { Condition::Compare(left, operator, right) })
    }

    fn single_operand(&mut self) -> Parse<Operand<'a>> {
        let operand = self.operand()?;
        if matches!(&operand, Operand::Query { segments, .. } if !segments.iter().all(Segment::is_singular)) {
            return Err("the function takes a path of only names and indexes");
        }
        Ok(operand)
    }

    fn call(&mut self, function: Function) -> Parse<Operand<'a>> {
        self.count_term()?;
        let argument = if function == Function::Length { self.single_operand() } else { self.operand() }?;
        if function != Function::Length && !matches!(argument, Operand::Query { .. }) {
            return Err("the function takes a path");
        }
        self.close(Operand::Call(function, Box::new(argument)))
    }

    fn operand(&mut self) -> Parse<Operand<'a>> {
        let from_root = self.eat("$");
        if from_root || self.eat("@") {
            let mut segments = Segments::new();
            self.skip_spaces_of_redis();
            // Redis needs no dot before the first name.
            if self.is_redis
                && self.rest.bytes().next().is_some_and(|byte| byte == b'*' || IN_NAME[usize::from(byte)])
            {
                segments.push(Segment { descends: false, selector: self.shorthand()? });
            }
            self.segments(&mut segments)?;
            return Ok(Operand::Query { from_root, segments: segments.into_vec() });
        }
        if let Some((_, function)) = FUNCTIONS.into_iter().find(|(token, _)| self.eat(token)) {
            return self.nested(|parser| parser.call(function));
        }
        if let Some(text) = self.string()? {
            return Ok(Operand::String(text));
        }
        let word = self.take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
        parse::scalar(word.as_bytes())
            .map(Operand::Scalar)
            .ok_or("expected '@', '$', a function or a literal")
    }
}
