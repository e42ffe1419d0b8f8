//! The query syntax: operators, words and attributes. [`super::field`] has the conditions on a single field.
//!
//! In dialect 2, `a b | c` is `(a b) | c`, and `-` or `@field:` applies to one word. In dialect 1, `|` binds tighter than
//! the intersection, but a run of words is one operand. Single quotes enclose a phrase only in dialect 2.

use std::sync::Arc;

use super::{Knn, Leaf, Node, Pattern, Proximity, Query, VectorClause};
use crate::error::{Error, Result, invalid, quote};
use crate::schema::{Kind, Options, Schema};
use crate::text;
use crate::words::{keyword, parse as parse_word};

/// Of the query, and of its terms after parameters are replaced.
const BYTES_MAX: usize = 1 << 20;
const OPERANDS_MAX: usize = 4096;
/// It bounds every recursion over a query.
const DEPTH_MAX: usize = 64;
/// Matching a pattern that has more than a final `*` takes the product of both lengths.
const PATTERN_MAX: usize = 128;

/// The punctuation that has a meaning. Any other separates words.
const OPERATORS: &[u8] = b"\"$%()*-:;@[]{|}~";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    One,
    Two,
}

/// The options of a request that affect how its query is read.
pub(crate) struct Syntax<'a> {
    pub(crate) dialect: Dialect,
    pub(crate) params: Vec<(&'a [u8], &'a [u8])>,
    pub(crate) is_verbatim: bool,
    pub(crate) proximity: Proximity,
}

pub(super) struct Parser<'a> {
    len: usize,
    pub(super) rest: &'a [u8],
    pub(super) schema: &'a Schema,
    pub(super) syntax: &'a Syntax<'a>,
    /// The text fields that words are looked for in.
    pub(super) scope: Arc<[usize]>,
    leaves: Vec<Leaf>,
    pub(super) vectors: Vec<VectorClause>,
    depth: usize,
    operands: usize,
    term_bytes: usize,
}

/// `None` stands for stopwords, which an operator ignores.
type Operand = Option<Node>;

pub(crate) fn parse(text: &[u8], schema: &Schema, syntax: &Syntax<'_>) -> Result<Query> {
    if text.len() > BYTES_MAX {
        return invalid(format!("A query is limited to {BYTES_MAX} bytes"));
    }
    let is_searched = |&field: &usize| {
        let field = &schema.fields[field];
        matches!(field.kind, Kind::Text { .. }) && !field.options.contains(Options::NOINDEX)
    };
    let mut parser = Parser {
        len: text.len(),
        rest: text,
        schema,
        syntax,
        scope: (0..schema.fields.len()).filter(is_searched).collect(),
        leaves: Vec::new(),
        vectors: Vec::new(),
        depth: 0,
        operands: 0,
        term_bytes: 0,
    };
    parser.skip_separators();
    let root = if parser.rest.is_empty() { None } else { parser.expression()? };
    let knn = if parser.accept("=>") { Some(parser.knn()?) } else { None };
    parser.skip_separators();
    if !parser.rest.is_empty() {
        return parser.fail("the end of the query");
    }
    Ok(Query { root: root.unwrap_or(Node::Nothing), leaves: parser.leaves, vectors: parser.vectors, knn })
}

impl<'a> Parser<'a> {
    pub(super) fn offset(&self) -> usize {
        self.len - self.rest.len()
    }

    pub(super) fn fail<T>(&self, expected: &str) -> Result<T> {
        let near =
            if self.rest.is_empty() { "at the end".to_owned() } else { format!("near {}", quote(self.rest)) };
        Err(Error::Syntax { offset: self.offset(), cause: format!("expected {expected} {near}") })
    }

    /// Consumes the token, and any white space before it.
    pub(super) fn accept(&mut self, token: &str) -> bool {
        let Some((next, rest)) = self.rest.trim_ascii_start().split_at_checked(token.len()) else {
            return false;
        };
        let is_next = next.eq_ignore_ascii_case(token.as_bytes());
        if is_next {
            self.rest = rest;
        }
        is_next
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<()> {
        if self.accept(token) { Ok(()) } else { self.fail(&format!("'{token}'")) }
    }

    /// Consumes the byte if it follows at once.
    pub(super) fn accept_byte(&mut self, byte: u8) -> bool {
        let rest = self.rest.strip_prefix(&[byte]);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn skip_separators(&mut self) {
        while let [byte, rest @ ..] = self.rest
            && !text::is_word(self.rest)
            && !OPERATORS.contains(byte)
            && !self.rest.starts_with(b"=>")
            && !self.rest.starts_with(b"''")
            && !(*byte == b'\'' && self.syntax.dialect == Dialect::Two && rest.contains(byte))
        {
            self.rest = rest;
        }
    }

    pub(super) fn word(&mut self, expected: &str) -> Result<Vec<u8>> {
        if !text::is_word(self.rest) {
            return self.fail(expected);
        }
        let mut word = Vec::new();
        text::take_word(&mut self.rest, &mut word);
        Ok(word)
    }

    /// The value of the parameter whose `$` was just consumed.
    pub(super) fn param(&mut self) -> Result<&'a [u8]> {
        let name = self.word("the name of a parameter")?;
        match self.syntax.params.binary_search_by(|(other, _)| (*other).cmp(&name)) {
            Ok(index) => Ok(self.syntax.params[index].1),
            Err(_) => invalid(format!("No such parameter {}", quote(&name))),
        }
    }

    /// A number, a name or a parameter.
    pub(super) fn value(&mut self, expected: &str) -> Result<&'a [u8]> {
        if self.accept("$") {
            return self.param();
        }
        self.rest = self.rest.trim_ascii_start();
        let len = self.rest.iter().take_while(|byte| !b" \t\r\n,;()[]{}|=".contains(byte)).count();
        if len == 0 {
            return self.fail(expected);
        }
        let value;
        (value, self.rest) = self.rest.split_at(len);
        Ok(value)
    }

    /// What stands before the closing quote, with its backslashes.
    pub(super) fn quoted(&mut self, quote: u8) -> Result<&'a [u8]> {
        let mut len = 0;
        while let Some(&byte) = self.rest.get(len) {
            if byte == quote {
                let inner = &self.rest[..len];
                self.rest = &self.rest[len + 1..];
                return Ok(inner);
            }
            len += 1 + usize::from(byte == b'\\');
        }
        self.rest = b"";
        self.fail("a closing quote")
    }

    fn expression(&mut self) -> Result<Operand> {
        match self.syntax.dialect {
            Dialect::One => self.intersection(|parser| parser.union(Self::operand)),
            Dialect::Two => self.union(|parser| parser.intersection(Self::operand)),
        }
    }

    fn union(&mut self, operand: fn(&mut Self) -> Result<Operand>) -> Result<Operand> {
        let mut nodes = Vec::from_iter(operand(self)?);
        while self.accept("|") {
            nodes.extend(operand(self)?);
        }
        Ok(if nodes.len() > 1 { Some(Node::Or(nodes)) } else { nodes.pop() })
    }

    fn intersection(&mut self, operand: fn(&mut Self) -> Result<Operand>) -> Result<Operand> {
        let mut nodes = Vec::from_iter(operand(self)?);
        while !matches!(self.rest, [] | [b')' | b'|' | b'=', ..]) {
            nodes.extend(operand(self)?);
        }
        Ok(join(nodes, self.syntax.proximity))
    }

    /// Also consumes the separators around it.
    pub(super) fn operand(&mut self) -> Result<Operand> {
        self.depth += 1;
        self.count_operand()?;
        if self.depth > DEPTH_MAX {
            return invalid(format!("A query is limited to {DEPTH_MAX} levels"));
        }
        self.skip_separators();
        let mut node = if self.accept_byte(b'-') {
            self.operand()?.map(|node| Node::Not(node.into()))
        } else if self.accept_byte(b'~') {
            self.operand()?.map(|node| Node::Optional(node.into()))
        } else if self.accept_byte(b'(') {
            let node = self.expression()?;
            self.expect(")")?;
            node
        } else if self.accept_byte(b'@') {
            self.condition()?
        } else if self.accept("ismissing(") {
            Some(self.missing()?)
        } else {
            self.words()?
        };
        self.skip_separators();
        if self.rest.strip_prefix(b"=>").is_some_and(|rest| rest.trim_ascii_start().starts_with(b"{")) {
            node = self.attributes(node)?;
            self.skip_separators();
        }
        self.depth -= 1;
        Ok(node)
    }

    fn count_operand(&mut self) -> Result<()> {
        self.operands += 1;
        if self.operands > OPERANDS_MAX {
            return invalid(format!("A query is limited to {OPERANDS_MAX} operands"));
        }
        Ok(())
    }

    fn words(&mut self) -> Result<Operand> {
        let is_plain = text::is_word(self.rest);
        let mut nodes = Vec::from_iter(self.term()?);
        while is_plain && self.syntax.dialect == Dialect::One {
            self.skip_separators();
            if !text::is_word(self.rest) || self.rest.starts_with(b"ismissing(") {
                break;
            }
            self.count_operand()?;
            nodes.extend(self.term()?);
        }
        Ok(join(nodes, self.syntax.proximity))
    }

    fn term(&mut self) -> Result<Operand> {
        // Redis OM for Node sends `(@title:'vitamin w')`, in which `w'` begins no pattern.
        let is_last_word = self.syntax.dialect == Dialect::One && self.rest.starts_with(b"w')");
        if !is_last_word && let Some(pattern) = self.wildcard()? {
            return self.text_leaf(vec![glob(&text::lowercase(&pattern))?]);
        }
        if let [quote @ (b'"' | b'\''), rest @ ..] = self.rest {
            self.rest = rest;
            let phrase = self.quoted(*quote)?;
            return self.phrase(phrase);
        }
        if self.rest.starts_with(b"%") {
            return self.fuzzy();
        }
        let has_any_start = self.accept_byte(b'*');
        if has_any_start && !text::is_word(self.rest) && !self.rest.starts_with(b"$") {
            return Ok(Some(Node::All));
        }
        let word = self.word_or_param()?;
        // An apostrophe within a word begins no phrase.
        if self.rest.strip_prefix(b"'").is_some_and(text::is_word) {
            self.rest = &self.rest[1..];
        }
        let has_any_end = self.accept_byte(b'*');
        if has_any_start || has_any_end {
            let star = |is_present| if is_present { &b"*"[..] } else { b"" };
            return self
                .text_leaf(vec![glob(&[star(has_any_start), &escape(&word), star(has_any_end)].concat())?]);
        }
        if self.schema.stopwords.contains(&word) {
            return Ok(None);
        }
        let mut patterns = Vec::new();
        if !self.syntax.is_verbatim {
            patterns.push(Pattern::Stem(text::stem(&word).unwrap_or_else(|| word.clone())));
        }
        patterns.push(Pattern::Exact(word));
        self.text_leaf(patterns)
    }

    /// In lower case.
    fn word_or_param(&mut self) -> Result<Vec<u8>> {
        if self.accept_byte(b'$') {
            let value = self.param()?;
            self.count_term(value)?;
            return Ok(text::lowercase(value));
        }
        Ok(text::lowercase(&self.word("a word")?))
    }

    /// The glob of a `w'pattern'`, if one follows.
    pub(super) fn wildcard(&mut self) -> Result<Option<Vec<u8>>> {
        if !self.rest.strip_prefix(b"w'").is_some_and(|rest| rest.contains(&b'\'')) {
            return Ok(None);
        }
        self.rest = &self.rest[2..];
        let mut pattern = Vec::new();
        let mut bytes = self.quoted(b'\'')?.iter().copied();
        while let Some(byte) = bytes.next() {
            match byte {
                b'\\' => pattern.extend([b'\\'].into_iter().chain(bytes.next())),
                b'[' => pattern.extend(b"\\["),
                _ => pattern.push(byte),
            }
        }
        Ok(Some(pattern))
    }

    fn phrase(&mut self, phrase: &[u8]) -> Result<Operand> {
        let mut words = Vec::new();
        text::each_term(phrase, &self.schema.stopwords, |word| words.push(word.to_vec()));
        if phrase.is_empty() {
            words.push(Vec::new());
        }
        let mut nodes = Vec::new();
        for word in words {
            self.count_operand()?;
            nodes.extend(self.text_leaf(vec![Pattern::Exact(word)])?);
        }
        Ok(join(nodes, Proximity { slop: Some(0), is_ordered: true }))
    }

    fn fuzzy(&mut self) -> Result<Operand> {
        let mut edits = 0;
        while edits < 3 && self.accept_byte(b'%') {
            edits += 1;
        }
        let word = self.word_or_param()?;
        for _ in 0..edits {
            self.expect("%")?;
        }
        check_pattern(&word)?;
        self.text_leaf(vec![Pattern::Fuzzy(String::from_utf8_lossy(&word).chars().collect(), edits)])
    }

    pub(super) fn count_term(&mut self, term: &[u8]) -> Result<()> {
        self.term_bytes += term.len();
        if self.term_bytes > BYTES_MAX {
            return invalid(format!("The parameters in a query's terms are limited to {BYTES_MAX} bytes"));
        }
        Ok(())
    }

    fn text_leaf(&mut self, patterns: Vec<Pattern>) -> Result<Operand> {
        Ok(Some(self.leaf(Leaf { fields: Arc::clone(&self.scope), patterns, is_text: true })))
    }

    pub(super) fn leaf(&mut self, leaf: Leaf) -> Node {
        self.leaves.push(leaf);
        Node::Terms(self.leaves.len() - 1)
    }

    /// `=>{$name: value; ...}`.
    fn attributes(&mut self, mut node: Operand) -> Result<Operand> {
        self.expect("=>")?;
        self.expect("{")?;
        let mut weight = None;
        while !self.accept("}") {
            self.expect("$")?;
            let name = keyword(&self.word("the name of an attribute")?);
            self.expect(":")?;
            let value = self.value("a value")?;
            self.accept(";");
            let is_true = value.eq_ignore_ascii_case(b"true");
            match (name.as_str(), &mut node) {
                ("WEIGHT", _) => weight = Some(amount(&name, value)?),
                ("SLOP", Some(Node::And(_, proximity))) => proximity.slop = slop(value)?,
                ("INORDER", Some(Node::And(_, proximity))) => proximity.is_ordered = is_true,
                ("PHONETIC", _) if is_true => return Err(Error::Unsupported(name)),
                ("SLOP" | "INORDER" | "PHONETIC", _) => {}
                (_, Some(Node::Near(clause))) => self.vector_attribute(*clause, &name, value)?,
                // The condition is on a field that is not indexed.
                (_, Some(Node::Nothing)) => {}
                _ => return invalid(format!("Invalid attribute {}", quote(name.as_bytes()))),
            }
        }
        Ok(match weight {
            Some(weight) => node.map(|node| Node::Weighted(weight, node.into())),
            None => node,
        })
    }

    fn vector_attribute(&mut self, clause: usize, name: &str, value: &[u8]) -> Result<()> {
        match name {
            "AS" | "YIELD_DISTANCE_AS" => {
                self.count_term(value)?;
                let is_taken = self.vectors.iter().any(|other| other.name.as_deref() == Some(value));
                if is_taken || self.schema.field(value).is_some() {
                    return invalid(format!(
                        "Property {} already exists in the schema or the query",
                        quote(value)
                    ));
                }
                self.vectors[clause].name = Some(value.to_vec());
            }
            // These trade recall for speed elsewhere.
            "EF_RUNTIME" | "BATCH_SIZE" | "EPSILON" | "SHARD_K_RATIO" => _ = amount(name, value)?,
            "HYBRID_POLICY" if matches!(keyword(value).as_str(), "BATCHES" | "ADHOC_BF") => {}
            _ => return invalid(format!("Invalid option {} of a vector query", quote(name.as_bytes()))),
        }
        Ok(())
    }

    /// `[KNN count @field $blob name value ...]`, and its attributes.
    fn knn(&mut self) -> Result<Knn> {
        self.expect("[")?;
        self.expect("KNN")?;
        let Some(count) = parse_word(self.value("a count")?) else { return self.fail("a count") };
        self.expect("@")?;
        let field = self.known_field()?;
        let clause = self.vector_clause(field, f64::INFINITY)?;
        while !self.accept("]") {
            let name = keyword(self.value("an option or ']'")?);
            let value = self.value("a value")?;
            self.vector_attribute(clause, &name, value)?;
        }
        if !self.rest.trim_ascii().is_empty() {
            self.attributes(Some(Node::Near(clause)))?;
        }
        let default = [b"__", &self.schema.fields[field].name[..], b"_score"].concat();
        self.vectors[clause].name.get_or_insert(default);
        Ok(Knn { clause, count })
    }
}

fn join(mut nodes: Vec<Node>, proximity: Proximity) -> Operand {
    if nodes.len() > 1 { Some(Node::And(nodes, proximity)) } else { nodes.pop() }
}

/// A finite number that is not negative.
fn amount(name: &str, value: &[u8]) -> Result<f64> {
    let number = parse_word::<f64>(value).filter(|number| number.is_finite() && *number >= 0.0);
    number.ok_or_else(|| Error::Invalid(format!("Bad value {} for {name}", quote(value))))
}

/// A negative slop is none.
pub(crate) fn slop(value: &[u8]) -> Result<Option<u32>> {
    match parse_word::<i32>(value) {
        Some(slop) => Ok(slop.try_into().ok()),
        None => invalid(format!("Bad value {} for SLOP", quote(value))),
    }
}

/// The glob that matches only this text.
pub(super) fn escape(text: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::with_capacity(text.len());
    for &byte in text {
        if b"*?[\\".contains(&byte) {
            pattern.push(b'\\');
        }
        pattern.push(byte);
    }
    pattern
}

pub(super) fn glob(pattern: &[u8]) -> Result<Pattern> {
    if pattern.strip_suffix(b"*").unwrap_or(pattern).contains(&b'*') {
        check_pattern(pattern)?;
    }
    Ok(Pattern::Glob(pattern.to_vec()))
}

fn check_pattern(pattern: &[u8]) -> Result<()> {
    if pattern.len() > PATTERN_MAX {
        return invalid(format!("A suffix, infix or fuzzy pattern is limited to {PATTERN_MAX} bytes"));
    }
    Ok(())
}
