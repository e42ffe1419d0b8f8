//! The arguments of `FT.SEARCH` and `FT.AGGREGATE`, as a plan: which documents each shard keeps, and what it loads from them.

mod aggregate;
mod search;

use std::sync::Arc;
use std::time::Duration;

use nuthatch_proto::resp::Args;

use crate::error::{Error, Result, invalid, quote};
use crate::pipeline::Pipeline;
use crate::query::{self, Dialect, Proximity, Query, Syntax};
use crate::schema::{Kind, Schema};
use crate::score::Scorer;
use crate::value::Direction;
use crate::words::{Words, check_language, unexpected};

const ARGUMENTS_MAX: usize = 65_536;
const COLUMNS_MAX: usize = 2048;
const NAME_MAX: usize = 1024;

/// The server's limits for one request.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// `TIMEOUT` can only shorten it.
    pub timeout: Duration,
    /// The memory of its result.
    pub bytes: usize,
}

/// A valid `FT.SEARCH` or `FT.AGGREGATE`.
#[derive(Debug)]
pub struct Request {
    pub(crate) schema: Arc<Schema>,
    pub(crate) query: Query,
    pub(crate) scorer: Scorer,
    /// The values of each hit.
    pub(crate) columns: Vec<Column>,
    /// Whether a hit also has all fields of its document.
    pub(crate) loads_all: bool,
    /// The order in which hits compete. Keys break ties.
    pub(crate) rank: Option<Sort>,
    /// How many hits the result needs.
    pub(crate) keep: usize,
    pub(crate) output: Output,
    pub(crate) limits: Limits,
}

#[derive(Debug)]
pub(crate) struct Column {
    /// `None` if replies do not list it among the fields.
    pub(crate) name: Option<Vec<u8>>,
    pub(crate) source: Source,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    Key,
    Score,
    /// That of a vector clause.
    Distance(usize),
    /// The first number of a numeric field.
    Number(usize),
    /// The text at a hash field or a JSON path.
    Text(Vec<u8>),
    /// The same in lower case.
    Folded(Vec<u8>),
    /// A step of the pipeline fills it.
    Computed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sort {
    pub(crate) column: usize,
    pub(crate) direction: Direction,
}

#[derive(Debug)]
pub(crate) enum Output {
    Page(Page),
    Table(Pipeline),
}

/// What `FT.SEARCH` shows of the hits.
#[derive(Debug)]
pub(crate) struct Page {
    /// The order of the nearest hits, if it is not by distance.
    pub(crate) resort: Option<Sort>,
    pub(crate) offset: usize,
    pub(crate) count: usize,
    pub(crate) has_fields: bool,
    /// The columns for `WITHSCORES` and `WITHSORTKEYS`.
    pub(crate) score: Option<usize>,
    pub(crate) sort_key: Option<Option<usize>>,
}

/// The options that both commands have.
struct Common<'a> {
    text: &'a [u8],
    syntax: Syntax<'a>,
    scorer: Scorer,
    limits: Limits,
}

impl<'a> Common<'a> {
    /// Also returns the words after the query.
    fn new(args: Args<'a>, limits: Limits) -> Result<(Self, Words<'a>)> {
        if args.len() > ARGUMENTS_MAX {
            return invalid(format!("A search is limited to {ARGUMENTS_MAX} arguments"));
        }
        let mut words = Words(args);
        let syntax = Syntax {
            dialect: Dialect::One,
            params: Vec::new(),
            is_verbatim: false,
            proximity: Proximity::default(),
        };
        Ok((Self { text: words.value("The index")?, syntax, scorer: Scorer::Bm25Standard, limits }, words))
    }

    fn parse_option(&mut self, option: &str, words: &mut Words<'a>) -> Result<()> {
        match option {
            "VERBATIM" => self.syntax.is_verbatim = true,
            "INORDER" => self.syntax.proximity.is_ordered = true,
            "SLOP" => self.syntax.proximity.slop = query::slop(words.value(option)?)?,
            "SCORER" => self.scorer = Scorer::parse(words.value(option)?)?,
            "LANGUAGE" => check_language(words.value(option)?)?,
            "TIMEOUT" => match words.number(option)? {
                0 => {}
                ms => self.limits.timeout = self.limits.timeout.min(Duration::from_millis(ms)),
            },
            "DIALECT" => match words.number::<u32>(option)? {
                1 => self.syntax.dialect = Dialect::One,
                2 => self.syntax.dialect = Dialect::Two,
                other => return Err(Error::Unsupported(format!("DIALECT {other}"))),
            },
            "PARAMS" => {
                let mut list = words.list(option)?;
                while let Some(name) = list.next() {
                    self.syntax.params.push((name, list.value("A parameter")?));
                }
            }
            // The count is always exact.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            _ => {
                let left_out = [
                    "EXPANDER",
                    "EXPLAINSCORE",
                    "FILTER",
                    "FORMAT",
                    "GEOFILTER",
                    "HIGHLIGHT",
                    "INFIELDS",
                    "INKEYS",
                    "NOSTOPWORDS",
                    "PAYLOAD",
                    "SUMMARIZE",
                    "WITHPAYLOADS",
                    "WITHSCHEMA",
                ];
                return Err(unexpected(option, &left_out));
            }
        }
        Ok(())
    }

    /// A request that keeps all hits and shows their distances.
    fn into_request(mut self, schema: Arc<Schema>) -> Result<Request> {
        self.syntax.params.sort_by_key(|(name, _)| *name);
        if let Some(pair) = self.syntax.params.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            return invalid(format!("Duplicate parameter {}", quote(pair[0].0)));
        }
        let query = query::parse(self.text, &schema, &self.syntax)?;
        Ok(Request {
            schema,
            scorer: self.scorer,
            columns: Vec::new(),
            loads_all: false,
            rank: None,
            keep: query.knn.map_or(usize::MAX, |knn| knn.count),
            query,
            output: Output::Table(Pipeline::default()),
            limits: self.limits,
        })
    }
}

impl Request {
    /// How long it may take.
    pub fn timeout(&self) -> Duration {
        self.limits.timeout
    }

    /// The JSON paths or hash fields that it loads.
    pub fn identifiers(&self) -> impl Iterator<Item = &[u8]> {
        self.columns.iter().filter_map(|column| match &column.source {
            Source::Text(identifier) | Source::Folded(identifier) => Some(&identifier[..]),
            Source::Key | Source::Score | Source::Distance(_) | Source::Number(_) | Source::Computed => None,
        })
    }

    /// The source that a name stands for, if the query or the schema defines it.
    fn source(&self, name: &[u8]) -> Option<Source> {
        if let Some(clause) =
            self.query.vectors.iter().position(|clause| clause.name.as_deref() == Some(name))
        {
            return Some(Source::Distance(clause));
        }
        let field = self.schema.field(name)?;
        Some(match self.schema.fields[field].kind {
            Kind::Numeric => Source::Number(field),
            Kind::Text { .. } | Kind::Tag { .. } | Kind::Geo | Kind::Vector(_) => {
                Source::Text(self.schema.fields[field].identifier.clone())
            }
        })
    }

    fn named_column(&self, name: &[u8]) -> Option<usize> {
        self.columns.iter().position(|column| column.name.as_deref() == Some(name))
    }

    /// A column with that name stays as it is. One without a name is any with that source.
    fn add_column(&mut self, name: Option<&[u8]>, source: Source) -> Result<usize> {
        let known = match name {
            Some(name) => self.named_column(name),
            None => self.columns.iter().position(|column| column.source == source),
        };
        if let Some(column) = known {
            return Ok(column);
        }
        check_column(self.columns.len(), name.unwrap_or_default())?;
        if let Source::Text(identifier) = &source {
            check_column(0, identifier)?;
        }
        self.columns.push(Column { name: name.map(Vec::from), source });
        Ok(self.columns.len() - 1)
    }

    fn show_distances(&mut self) -> Result<()> {
        for clause in 0..self.query.vectors.len() {
            if let Some(name) = self.query.vectors[clause].name.clone() {
                self.add_column(Some(&name), Source::Distance(clause))?;
            }
        }
        Ok(())
    }

    /// The order of a KNN query.
    fn by_distance(&mut self) -> Result<Option<Sort>> {
        let Some(knn) = self.query.knn else { return Ok(None) };
        Ok(Some(Sort {
            column: self.add_column(None, Source::Distance(knn.clause))?,
            direction: Direction::Ascending,
        }))
    }

    pub(crate) fn needs_scores(&self) -> bool {
        self.columns.iter().any(|column| column.source == Source::Score)
    }
}

/// Checks a further column beside so many.
fn check_column(count: usize, name: &[u8]) -> Result<()> {
    if count >= COLUMNS_MAX || name.len() > NAME_MAX {
        return invalid(format!(
            "A result is limited to {COLUMNS_MAX} fields, with names of {NAME_MAX} bytes"
        ));
    }
    Ok(())
}

/// `ASC` or `DESC`, if one follows.
fn direction(words: &mut Words<'_>) -> Direction {
    if words.accept("DESC") {
        return Direction::Descending;
    }
    words.accept("ASC");
    Direction::Ascending
}

fn unknown_property(name: &[u8]) -> Error {
    Error::Invalid(format!("Property {} not loaded nor in schema", quote(name)))
}
