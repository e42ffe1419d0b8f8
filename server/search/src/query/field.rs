//! The syntax of what follows `@field`: tag sets, ranges, radii and vectors.

use std::ops::Bound::{self, Excluded, Included, Unbounded};

use super::parser::{Dialect, Parser, escape, glob};
use super::{Leaf, Node, Pattern, VectorClause};
use crate::error::{Error, Result, invalid, quote};
use crate::schema::{Kind, Options};
use crate::text;
use crate::value::Point;
use crate::vector::Target;
use crate::words::{keyword, parse_number};

const VECTORS_MAX: usize = 32;
const TAGS_MAX: usize = 65_536;
/// Clients match its beginning, which is Redis's.
const EMPTY_NOT_INDEXED: &str = "Use `INDEXEMPTY` in field creation to search for empty strings";

impl Parser<'_> {
    /// The field whose `@` was just consumed. Dialect 1 allows an unknown one, which matches nothing.
    fn field(&mut self, dialect: Dialect) -> Result<Option<usize>> {
        let offset = self.offset().saturating_sub(1);
        let name = self.word("the name of a field")?;
        match self.schema.field(&name) {
            None if dialect == Dialect::Two => {
                Err(Error::UnknownField(format!("at offset {offset} near {}", quote(&name))))
            }
            field => Ok(field),
        }
    }

    pub(super) fn known_field(&mut self) -> Result<usize> {
        Ok(self.field(Dialect::Two)?.unwrap_or_default())
    }

    fn wrong_type<T>(&self, field: usize, expected: &str) -> Result<T> {
        let cause =
            format!("expected a {expected} field, but {} is not one", quote(&self.schema.fields[field].name));
        Err(Error::Syntax { offset: self.offset(), cause })
    }

    fn has(&self, field: usize, option: Options) -> bool {
        self.schema.fields[field].options.contains(option)
    }

    pub(super) fn condition(&mut self) -> Result<Option<Node>> {
        let mut fields = vec![self.field(self.syntax.dialect)?];
        while self.accept_byte(b'|') {
            fields.push(self.field(self.syntax.dialect)?);
        }
        let (has_colon, is_single) = (self.accept(":"), fields.len() == 1);
        let is_set = has_colon && is_single && self.accept("{");
        let is_range = has_colon && is_single && !is_set && self.accept("[");
        if has_colon && !is_set && !is_range {
            return self.in_text_fields(fields.into_iter().flatten().collect());
        }
        let node = match fields[..] {
            [Some(field)] if is_set => self.tags(field)?,
            [Some(field)] if is_range => self.range(field)?,
            [Some(field)] => self.comparison(field)?,
            [None] if has_colon => self.quoted(if is_set { b'}' } else { b']' }).map(|_| Node::Nothing)?,
            _ => return self.fail("':'"),
        };
        Ok(Some(if fields[0].is_some_and(|field| self.has(field, Options::NOINDEX)) {
            Node::Nothing
        } else {
            node
        }))
    }

    fn in_text_fields(&mut self, mut fields: Vec<usize>) -> Result<Option<Node>> {
        let is_text = |field: &usize| matches!(self.schema.fields[*field].kind, Kind::Text { .. });
        if let Some(&other) = fields.iter().find(|field| !is_text(field))
            && self.syntax.dialect == Dialect::Two
        {
            return self.wrong_type(other, "TEXT");
        }
        fields.retain(is_text);
        fields.sort_unstable();
        fields.dedup();
        let outer = std::mem::replace(&mut self.scope, fields.into());
        let node = self.operand();
        self.scope = outer;
        node
    }

    /// What follows `ismissing(`.
    pub(super) fn missing(&mut self) -> Result<Node> {
        self.expect("@")?;
        let field = self.known_field()?;
        self.expect(")")?;
        if !self.has(field, Options::INDEXMISSING) {
            let name = quote(&self.schema.fields[field].name);
            return invalid(format!("'ismissing' requires field {name} to be defined with 'INDEXMISSING'"));
        }
        Ok(Node::Missing(field))
    }

    fn tags(&mut self, field: usize) -> Result<Node> {
        if !matches!(self.schema.fields[field].kind, Kind::Tag { .. }) {
            return self.wrong_type(field, "TAG");
        }
        let mut patterns = Vec::new();
        loop {
            self.rest = self.rest.trim_ascii_start();
            let mut pattern = self.tag()?;
            if let Pattern::Exact(tag) | Pattern::Glob(tag) = &mut pattern {
                self.count_term(tag)?;
                if tag.is_empty() && !self.has(field, Options::INDEXEMPTY) {
                    return invalid(EMPTY_NOT_INDEXED);
                }
                if !self.has(field, Options::CASESENSITIVE) {
                    text::make_lowercase(tag);
                }
            }
            patterns.push(pattern);
            if patterns.len() > TAGS_MAX {
                return invalid(format!("A tag set is limited to {TAGS_MAX} tags"));
            }
            if !self.accept("|") {
                break;
            }
        }
        self.expect("}")?;
        Ok(self.leaf(Leaf { fields: [field].into(), patterns, is_text: false }))
    }

    /// Punctuation other than `*` stands for itself, with or without a backslash.
    fn tag(&mut self) -> Result<Pattern> {
        if let Some(pattern) = self.wildcard()? {
            return glob(&pattern);
        }
        // The text before the first `*`, and after each.
        let mut pieces = vec![Vec::new()];
        let mut spaces = 0;
        let start = self.offset();
        while let [byte, rest @ ..] = self.rest
            && !b"{|}".contains(byte)
        {
            let is_first =
                self.offset() == start || matches!(&pieces[..], [a, b] if a.is_empty() && b.is_empty());
            self.rest = rest;
            let text = match (byte, rest) {
                (b'*', _) => {
                    pieces.push(Vec::new());
                    Vec::new()
                }
                (b'\\', [escaped, rest @ ..]) => {
                    self.rest = rest;
                    vec![*escaped]
                }
                (b'$', _) if is_first => {
                    let value = self.param()?;
                    self.count_term(value)?;
                    value.to_vec()
                }
                (b'"' | b'\'', _) if is_first => unescape(self.quoted(*byte)?),
                _ => vec![*byte],
            };
            spaces = if byte.is_ascii_whitespace() { spaces + 1 } else { 0 };
            if let Some(piece) = pieces.last_mut() {
                piece.extend(text);
            }
        }
        if let Some(piece) = pieces.last_mut() {
            piece.truncate(piece.len() - spaces);
        }
        match &pieces[..] {
            _ if self.offset() == start => self.fail("a tag"),
            [tag] => Ok(Pattern::Exact(tag.trim_ascii().to_vec())),
            _ => glob(&pieces.iter().map(|piece| escape(piece)).collect::<Vec<_>>().join(&b'*')),
        }
    }

    fn number(&mut self) -> Result<f64> {
        self.accept(",");
        let before = self.rest;
        let is_negated = self.rest.trim_ascii_start().starts_with(b"-$") && self.accept("-");
        match parse_number(self.value("a number")?) {
            Some(number) => Ok(if is_negated { -number } else { number }),
            None => {
                self.rest = before;
                self.fail("a number")
            }
        }
    }

    fn bound(&mut self) -> Result<Bound<f64>> {
        self.accept(",");
        Ok(if self.accept("(") { Excluded(self.number()?) } else { Included(self.number()?) })
    }

    /// What stands in square brackets.
    fn range(&mut self, field: usize) -> Result<Node> {
        let node = match self.schema.fields[field].kind {
            Kind::Numeric => {
                let min = self.bound()?;
                let max = if self.rest.trim_ascii_start().starts_with(b"]") { min } else { self.bound()? };
                Node::Range(field, (min, max))
            }
            Kind::Geo => self.radius(field)?,
            Kind::Vector(_) => {
                self.expect("VECTOR_RANGE")?;
                let radius = self.number()?;
                if radius < 0.0 {
                    return invalid("The radius of a vector range must not be negative");
                }
                Node::Near(self.vector_clause(field, radius)?)
            }
            Kind::Text { .. } | Kind::Tag { .. } => return self.wrong_type(field, "NUMERIC, GEO or VECTOR"),
        };
        self.expect("]")?;
        Ok(node)
    }

    fn radius(&mut self, field: usize) -> Result<Node> {
        let (longitude, latitude, radius) = (self.number()?, self.number()?, self.number()?);
        let unit = match keyword(self.value("a unit")?).as_str() {
            "M" => 1.0,
            "KM" => 1000.0,
            "MI" => 1609.34,
            "FT" => 0.3048,
            _ => return invalid("The unit of a radius must be m, km, mi or ft"),
        };
        match Point::new(longitude, latitude) {
            Some(centre) if radius >= 0.0 => Ok(Node::Radius { field, centre, metres: radius * unit }),
            Some(_) | None => invalid("Invalid longitude, latitude or radius"),
        }
    }

    fn comparison(&mut self, field: usize) -> Result<Node> {
        let Some(operator) =
            ["==", "!=", "<=", ">=", "<", ">"].into_iter().find(|operator| self.accept(operator))
        else {
            return self.fail("':'");
        };
        if !matches!(self.schema.fields[field].kind, Kind::Numeric) {
            return self.wrong_type(field, "NUMERIC");
        }
        let number = self.number()?;
        let range = |min, max| Node::Range(field, (min, max));
        Ok(match operator {
            "==" => range(Included(number), Included(number)),
            "<=" => range(Unbounded, Included(number)),
            ">=" => range(Included(number), Unbounded),
            "<" => range(Unbounded, Excluded(number)),
            ">" => range(Excluded(number), Unbounded),
            _ => Node::Or(vec![range(Unbounded, Excluded(number)), range(Excluded(number), Unbounded)]),
        })
    }

    /// Reads `$blob`, and returns the number of the new clause.
    pub(super) fn vector_clause(&mut self, field: usize, radius: f64) -> Result<usize> {
        let Kind::Vector(vector) = self.schema.fields[field].kind else {
            return self.wrong_type(field, "VECTOR");
        };
        if self.vectors.len() == VECTORS_MAX {
            return invalid(format!("A query is limited to {VECTORS_MAX} vectors"));
        }
        self.expect("$")?;
        let target = Target::new(vector, self.param()?)?;
        self.vectors.push(VectorClause { field, target, radius, name: None });
        Ok(self.vectors.len() - 1)
    }
}

fn unescape(text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    let mut bytes = text.iter().copied();
    while let Some(byte) = bytes.next() {
        plain.extend(if byte == b'\\' { bytes.next() } else { Some(byte) });
    }
    plain
}
