//! The options and steps of `FT.AGGREGATE`.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_proto::resp::Args;

use super::{Common, Limits, Output, Request, Sort, Source, check_column, direction, unknown_property};
use crate::error::{Error, Result, invalid, quote};
use crate::expression::Expression;
use crate::pipeline::{CursorOptions, Pipeline, Reducer, Step};
use crate::schema::{KeyType, Options, Schema};
use crate::words::{Words, keyword};

const STEPS_MAX: usize = 256;

/// How many rows a `SORTBY` keeps if neither `MAX` nor a `LIMIT` says.
const SORTED_BY_DEFAULT: usize = 10;

/// A step whose names are not resolved yet, because they may depend on the query.
enum Unresolved<'a> {
    Load(Option<Words<'a>>),
    Apply(&'a [u8], &'a [u8]),
    Filter(&'a [u8]),
    Group(Words<'a>, Vec<Reduce<'a>>),
    Sort(Words<'a>, Option<usize>),
    Limit(usize, usize),
}

struct Reduce<'a> {
    function: &'a [u8],
    args: Words<'a>,
    name: Option<&'a [u8]>,
}

struct Planner {
    request: Request,
    /// The names of the last `GROUPBY`'s rows. Before the first, the rows have the request's columns.
    grouped: Option<Vec<Vec<u8>>>,
}

impl Request {
    /// Parses what follows `FT.AGGREGATE index`.
    pub fn aggregate(schema: Arc<Schema>, args: Args<'_>, limits: Limits) -> Result<Self> {
        let (mut common, mut words) = Common::new(args, limits)?;
        let (mut steps, mut cursor, mut adds_scores) = (Vec::new(), None, false);
        while let Some(option) = words.keyword() {
            match option.as_str() {
                "ADDSCORES" => adds_scores = true,
                "WITHCURSOR" => cursor = Some(cursor_options(&mut words)?),
                "LOAD" | "APPLY" | "FILTER" | "GROUPBY" | "SORTBY" | "LIMIT" => {
                    steps.push(step(&option, &mut words)?)
                }
                _ => common.parse_option(&option, &mut words)?,
            }
        }
        if steps.len() > STEPS_MAX {
            return invalid(format!("An aggregation is limited to {STEPS_MAX} steps"));
        }
        let mut planner = Planner { request: common.into_request(schema)?, grouped: None };
        planner.request.show_distances()?;
        planner.request.rank = planner.request.by_distance()?;
        if adds_scores {
            planner.request.add_column(Some(b"__score"), Source::Score)?;
        }
        let has_limit = steps.iter().any(|step| matches!(step, Unresolved::Limit(..)));
        let mut pipeline = Pipeline { cursor, ..Pipeline::default() };
        for step in steps {
            pipeline
                .steps
                .extend(planner.resolve(step, if has_limit { usize::MAX } else { SORTED_BY_DEFAULT })?);
        }
        if let Some(Step::Limit { count: 0, .. }) = pipeline.steps.last() {
            count_instead_of_limit(&mut pipeline);
        }
        let Planner { mut request, grouped } = planner;
        if let Some(Step::Limit { offset, count }) =
            pipeline.steps.iter().find(|step| !matches!(step, Step::Apply(..)))
        {
            request.keep = request.keep.min(offset.saturating_add(*count));
        }
        pipeline.names = match grouped {
            Some(names) => names.into_iter().map(Some).collect(),
            None => request.columns.iter().map(|column| column.name.clone()).collect(),
        };
        request.output = Output::Table(pipeline);
        Ok(request)
    }
}

/// A final `LIMIT 0 0` asks only how many rows there are, so their order does not matter.
fn count_instead_of_limit(pipeline: &mut Pipeline) {
    pipeline.steps.pop();
    while let Some(Step::Sort { .. }) = pipeline.steps.last() {
        pipeline.steps.pop();
    }
    pipeline.steps.push(Step::Group { keys: Vec::new(), reducers: vec![Reducer::Count] });
    pipeline.is_count = true;
}

fn cursor_options(words: &mut Words<'_>) -> Result<CursorOptions> {
    let mut options = CursorOptions::default();
    loop {
        if words.accept("COUNT") {
            options.set_count(words.number("COUNT")?);
        } else if words.accept("MAXIDLE") {
            options.max_idle = options.max_idle.min(Duration::from_millis(words.number("MAXIDLE")?));
        } else {
            return Ok(options);
        }
    }
}

fn step<'a>(option: &str, words: &mut Words<'a>) -> Result<Unresolved<'a>> {
    let alias = |words: &mut Words<'a>| words.accept("AS").then(|| words.value("AS")).transpose();
    Ok(match option {
        "LOAD" if words.accept("*") => Unresolved::Load(None),
        "LOAD" => Unresolved::Load(Some(words.list(option)?)),
        "APPLY" => {
            let expression = words.value(option)?;
            Unresolved::Apply(expression, alias(words)?.unwrap_or(expression))
        }
        "FILTER" => Unresolved::Filter(words.value(option)?),
        "GROUPBY" => {
            let (keys, mut reducers) = (words.list(option)?, Vec::new());
            while words.accept("REDUCE") {
                reducers.push(Reduce {
                    function: words.value("REDUCE")?,
                    args: words.list("REDUCE")?,
                    name: alias(words)?,
                });
            }
            Unresolved::Group(keys, reducers)
        }
        "SORTBY" => Unresolved::Sort(
            words.list(option)?,
            words.accept("MAX").then(|| words.number("MAX")).transpose()?,
        ),
        _ => Unresolved::Limit(words.number(option)?, words.number(option)?),
    })
}

fn without_sigil(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

impl Planner {
    fn resolve(&mut self, step: Unresolved<'_>, sorted_max: usize) -> Result<Option<Step>> {
        Ok(Some(match step {
            Unresolved::Load(list) => return self.load(list).map(|()| None),
            Unresolved::Apply(text, name) => {
                Step::Apply(Expression::parse(text, &mut |name| self.operand(name))?, self.output(name)?)
            }
            Unresolved::Filter(text) => {
                Step::Filter(Expression::parse(text, &mut |name| self.operand(name))?)
            }
            Unresolved::Group(keys, reducers) => self.group(keys, reducers)?,
            Unresolved::Sort(mut list, max) => {
                let mut keys = Vec::new();
                while let Some(name) = list.next() {
                    check_column(keys.len(), name)?;
                    keys.push(Sort {
                        column: self.input(without_sigil(name))?,
                        direction: direction(&mut list),
                    });
                }
                Step::Sort { keys, max: max.filter(|&max| max > 0).unwrap_or(sorted_max) }
            }
            Unresolved::Limit(offset, count) => Step::Limit { offset, count },
        }))
    }

    fn source(&self, name: &[u8]) -> Option<Source> {
        if name == b"__key" { Some(Source::Key) } else { self.request.source(name) }
    }

    fn load(&mut self, list: Option<Words<'_>>) -> Result<()> {
        if self.grouped.is_some() {
            return invalid("LOAD cannot follow GROUPBY");
        }
        self.request.loads_all |= list.is_none();
        let Some(mut list) = list else { return Ok(()) };
        while let Some(field) = list.next().map(without_sigil) {
            let name = if list.accept("AS") { list.value("AS")? } else { field };
            let source = self.source(field).unwrap_or_else(|| Source::Text(field.to_vec()));
            self.request.add_column(Some(name), source)?;
        }
        Ok(())
    }

    /// The column that a step reads. A field of the schema is loaded without a `LOAD`.
    fn input(&mut self, name: &[u8]) -> Result<usize> {
        if let Some(names) = &self.grouped {
            return names.iter().position(|other| other == name).ok_or_else(|| unknown_property(name));
        }
        if let Some(column) = self.request.named_column(name) {
            return Ok(column);
        }
        let source =
            self.source(name).or_else(|| self.request.loads_all.then(|| Source::Text(name.to_vec())));
        self.request.add_column(Some(name), source.ok_or_else(|| unknown_property(name))?)
    }

    /// The column that an expression reads. As in Redis, `LOAD *` gives a JSON document the column `$` and no others.
    fn operand(&mut self, name: &[u8]) -> Result<usize> {
        let schema = &self.request.schema;
        let is_unsortable = |field: usize| !schema.fields[field].options.contains(Options::SORTABLE);
        if self.request.loads_all
            && schema.key_type() == KeyType::Json
            && self.grouped.is_none()
            && self.request.named_column(name).is_none()
            && schema.field(name).is_some_and(is_unsortable)
        {
            return invalid(format!(
                "Property {} is not loaded by LOAD * from JSON: name it in a LOAD",
                quote(name)
            ));
        }
        self.input(name)
    }

    /// The column that an `APPLY` writes.
    fn output(&mut self, name: &[u8]) -> Result<usize> {
        let Some(names) = &mut self.grouped else {
            return self.request.add_column(Some(name), Source::Computed);
        };
        if !names.iter().any(|other| other == name) {
            check_column(names.len(), name)?;
            names.push(name.to_vec());
        }
        self.input(name)
    }

    fn group(&mut self, keys: Words<'_>, reducers: Vec<Reduce<'_>>) -> Result<Step> {
        let mut names: Vec<Vec<u8>> = Vec::new();
        let mut add_name = |name: Vec<u8>| {
            check_column(names.len(), &name)?;
            if names.contains(&name) {
                return invalid(format!("Property {} specified more than once", quote(&name)));
            }
            names.push(name);
            Ok(())
        };
        let mut columns = Vec::new();
        for name in keys.map(without_sigil) {
            columns.push(self.input(name)?);
            add_name(name.to_vec())?;
        }
        let mut resolved = Vec::new();
        for Reduce { function, args, name } in reducers {
            let argument = args.0.get(0).map(without_sigil).unwrap_or_default();
            resolved.push(match (keyword(function).as_str(), args.0.len()) {
                ("COUNT", 0) => Reducer::Count,
                ("SUM", 1) => Reducer::Sum(self.input(argument)?),
                ("AVG", 1) => Reducer::Average(self.input(argument)?),
                ("MIN", 1) => Reducer::Min(self.input(argument)?),
                ("MAX", 1) => Reducer::Max(self.input(argument)?),
                (known @ ("COUNT" | "SUM" | "AVG" | "MIN" | "MAX"), _) => {
                    return invalid(format!("Wrong number of arguments for the reducer {known}"));
                }
                _ => return Err(Error::Unsupported(format!("The reducer {}", quote(function)))),
            });
            let generated = || [b"__generated_alias", function, argument].concat().to_ascii_lowercase();
            add_name(name.map_or_else(generated, Vec::from))?;
        }
        self.grouped = Some(names);
        Ok(Step::Group { keys: columns, reducers: resolved })
    }
}
