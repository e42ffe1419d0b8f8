//! The arguments of `FT.SEARCH` and `FT.AGGREGATE`.

use std::time::Duration;

use super::{Vector, escape};
use crate::args::millis;
use crate::{Args, ToArg};

/// The names of the distance in a reply, and of the parameter that holds the query's vector.
pub(super) const DISTANCE: &str = "__distance";
const VECTOR: &str = "__vector";

/// The direction of a sort.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Order {
    /// The lowest value first.
    Ascending,
    /// The highest value first.
    Descending,
}

impl Order {
    fn keyword(self) -> &'static str {
        match self {
            Self::Ascending => "ASC",
            Self::Descending => "DESC",
        }
    }
}

/// What both commands take.
#[derive(Debug, Clone)]
pub(super) struct Filter {
    text: String,
    /// Each is a name and a value.
    params: Vec<Args>,
    pub(super) timeout: Option<Duration>,
}

impl Filter {
    fn new(text: String) -> Self {
        Self { text, params: Vec::new(), timeout: None }
    }

    fn options(&self) -> Args {
        let mut args = Args::default();
        if let Some(timeout) = self.timeout {
            args = args.arg("TIMEOUT").arg(millis(timeout));
        }
        if !self.params.is_empty() {
            args = args.arg("PARAMS").arg(2 * self.params.len()).args(&self.params);
        }
        args.args(["DIALECT", "2"])
    }
}

/// A query for [`Client::ft_search`](crate::Client::ft_search). It returns the first 10 hits with all their fields, unless
/// you choose otherwise.
#[derive(Debug, Clone)]
#[must_use]
pub struct Query {
    pub(super) filter: Filter,
    /// The vector field, and how many neighbours are wanted.
    nearest: Option<(String, usize)>,
    returned: Option<Vec<String>>,
    sort: Option<(String, Order)>,
    limit: Option<[usize; 2]>,
    pub(super) with_scores: bool,
}

impl Query {
    /// The documents that match `text`, such as `machine @year:[1890 1900]`. `*` matches all.
    pub fn new(text: impl Into<String>) -> Self {
        let filter = Filter::new(text.into());
        Self { filter, nearest: None, returned: None, sort: None, limit: None, with_scores: false }
    }

    /// Gives `$name` in the text a value.
    pub fn param(mut self, name: &str, value: impl ToArg) -> Self {
        self.filter.params.push(Args::from((name, value)));
        self
    }

    /// Returns the `count` matches whose vectors in `field` are nearest, in order, and with their
    /// [distances](super::Hit::distance).
    pub fn nearest(mut self, field: &str, count: usize, vector: Vector<impl AsRef<[f32]>>) -> Self {
        self.nearest = Some((escape(field), count));
        self.param(VECTOR, vector)
    }

    /// Returns only these fields or JSON paths.
    pub fn returning(self, fields: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { returned: Some(fields.into_iter().map(Into::into).collect()), ..self }
    }

    /// Orders the hits by a field, instead of by score or distance.
    pub fn sort_by(self, field: impl Into<String>, order: Order) -> Self {
        Self { sort: Some((field.into(), order)), ..self }
    }

    /// Skips `offset` hits, and returns at most `count`.
    pub fn limit(self, offset: usize, count: usize) -> Self {
        Self { limit: Some([offset, count]), ..self }
    }

    /// Returns the [scores](super::Hit::score) too.
    pub fn with_scores(self) -> Self {
        Self { with_scores: true, ..self }
    }

    /// How long the server may work on it. Nuthatch allows no more than its `search-timeout`.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.filter.timeout = Some(timeout);
        self
    }

    pub(super) fn command(&self, index: &str) -> Args {
        let mut text = self.filter.text.clone();
        let mut returned = self.returned.clone();
        let mut sort = self.sort.clone();
        let mut limit = self.limit;
        if let Some((field, count)) = &self.nearest {
            let filter = if text == "*" { text } else { format!("({text})") };
            text = format!("{filter}=>[KNN {count} @{field} ${VECTOR} AS {DISTANCE}]");
            if let Some(fields) = &mut returned {
                fields.push(DISTANCE.to_owned());
            }
            sort.get_or_insert_with(|| (DISTANCE.to_owned(), Order::Ascending));
            limit.get_or_insert([0, *count]);
        }
        let mut args =
            Args::new("FT.SEARCH").arg(index).arg(text).args(self.with_scores.then_some("WITHSCORES"));
        if let Some(fields) = returned {
            args = args.arg("RETURN").arg(fields.len()).args(fields);
        }
        if let Some((field, order)) = sort {
            args = args.args(["SORTBY", &field, order.keyword()]);
        }
        if let Some(limit) = limit {
            args = args.arg("LIMIT").args(limit);
        }
        args.arg(self.filter.options())
    }
}

/// A figure for each group of an [`Aggregation`]. Each constructor takes the figure's name in the rows last.
#[derive(Debug, Clone)]
#[must_use]
pub struct Reducer(Args);

impl Reducer {
    fn of(function: &str, field: &str, name: &str) -> Self {
        Self(Args::from(("REDUCE", function, 1, property(field), "AS", name)))
    }

    /// The number of rows.
    pub fn count(name: &str) -> Self {
        Self(Args::new("REDUCE COUNT 0 AS").arg(name))
    }

    /// The sum of a field.
    pub fn sum(field: &str, name: &str) -> Self {
        Self::of("SUM", field, name)
    }

    /// The mean of a field.
    pub fn average(field: &str, name: &str) -> Self {
        Self::of("AVG", field, name)
    }

    /// The lowest value of a field.
    pub fn min(field: &str, name: &str) -> Self {
        Self::of("MIN", field, name)
    }

    /// The highest value of a field.
    pub fn max(field: &str, name: &str) -> Self {
        Self::of("MAX", field, name)
    }
}

fn property(field: impl AsRef<str>) -> String {
    format!("@{}", field.as_ref())
}

/// Steps for [`Client::ft_aggregate`](crate::Client::ft_aggregate), which run in the order in which they are added.
///
/// ```
/// use nuthatch_client::search::{Aggregation, Order, Reducer};
///
/// let genres = Aggregation::new("@year:[1800 1900]")
///     .group_by(["genre"], [Reducer::count("books")])
///     .sort_by("books", Order::Descending)
///     .limit(0, 3);
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct Aggregation {
    pub(super) filter: Filter,
    steps: Args,
}

impl Aggregation {
    /// A row for each document that matches `text`.
    pub fn new(text: impl Into<String>) -> Self {
        Self { filter: Filter::new(text.into()), steps: Args::default() }
    }

    /// See [`Query::param`].
    pub fn param(mut self, name: &str, value: impl ToArg) -> Self {
        self.filter.params.push(Args::from((name, value)));
        self
    }

    /// See [`Query::timeout`].
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.filter.timeout = Some(timeout);
        self
    }

    /// Adds these fields of the documents to the rows.
    pub fn load(self, fields: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let fields = Vec::from_iter(fields.into_iter().map(property));
        self.step(Args::new("LOAD").arg(fields.len()).args(fields))
    }

    /// Adds the value of an expression, such as `@price * 2`, under that name.
    pub fn apply(self, expression: &str, name: &str) -> Self {
        self.step(Args::from(("APPLY", expression, "AS", name)))
    }

    /// Keeps the rows for which an expression is true.
    pub fn filter(self, expression: &str) -> Self {
        self.step(Args::from(("FILTER", expression)))
    }

    /// Replaces the rows by one for each combination of these fields' values.
    pub fn group_by(
        self,
        fields: impl IntoIterator<Item = impl AsRef<str>>,
        reducers: impl IntoIterator<Item = Reducer>,
    ) -> Self {
        let fields = Vec::from_iter(fields.into_iter().map(property));
        let reducers = reducers.into_iter().map(|reducer| reducer.0);
        self.step(Args::new("GROUPBY").arg(fields.len()).args(fields).args(reducers))
    }

    /// Sorts the rows. Without a [limit](Self::limit), this keeps 10.
    pub fn sort_by(self, field: &str, order: Order) -> Self {
        self.step(Args::from(("SORTBY", 2, property(field), order.keyword())))
    }

    /// Skips `offset` rows, and keeps at most `count`.
    pub fn limit(self, offset: usize, count: usize) -> Self {
        self.step(Args::from(("LIMIT", offset, count)))
    }

    fn step(self, words: Args) -> Self {
        Self { steps: self.steps.arg(words), ..self }
    }

    pub(super) fn command(&self, index: &str) -> Args {
        Args::new("FT.AGGREGATE").args([index, &self.filter.text]).arg(&self.steps).arg(self.filter.options())
    }
}
