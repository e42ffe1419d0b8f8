//! What a round keeps of each match: the first steps of an aggregation run while the shards scan.
//!
//! Rows are kept as they were loaded, and the merge runs all steps on the survivors. Groups are kept unfinished, and the merge
//! continues behind their step.

use std::borrow::Cow;
use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::Arc;

use foldhash::fast::FixedState;

use crate::error::Result;
use crate::expression::is_true;
use crate::group::Grouping;
use crate::hits::{Hits, Rank, Record};
use crate::pipeline::Step;
use crate::quota::Quota;
use crate::request::{Output, Request, Sort, Source};
use crate::round::{Round, USED_MAX};
use crate::timer::Timer;
use crate::value::{Direction, SortKey, Value};

pub(crate) struct Selection {
    pub(crate) request: Arc<Request>,
    pub(crate) round: Round,
    pub(crate) rule: Rule,
    /// How many rows it keeps.
    pub(crate) keep: usize,
    /// The columns that decide which rows the result has, in ascending order.
    pub(crate) inputs: Vec<usize>,
    /// Whether the round leaves out the other fields.
    pub(crate) omits_fields: bool,
}

/// How matches compete. Keys break ties.
#[derive(Clone, Copy)]
pub(crate) enum Rule {
    Key,
    Column(Sort),
    /// So many steps filter and order them.
    Steps(usize),
    /// So many steps filter them, and the next one groups them.
    Groups(usize),
}

fn steps(request: &Request) -> &[Step] {
    if let Output::Table(pipeline) = &request.output { &pipeline.steps } else { &[] }
}

/// The rule for the steps up to the first that needs all rows, and how many rows that step lets pass.
fn rule(request: &Request, may_group: bool) -> (Rule, usize) {
    if let Some(sort) = request.rank {
        return (Rule::Column(sort), request.keep);
    }
    let steps = steps(request);
    let mut keep = usize::MAX;
    let mut count = 0;
    for (number, step) in steps.iter().enumerate() {
        match step {
            Step::Apply(..) => {}
            Step::Limit { offset, count } => {
                keep = keep.min(offset.saturating_add(*count));
                break;
            }
            Step::Filter(_) | Step::Sort { .. } | Step::Group { .. } if keep < usize::MAX => break,
            Step::Filter(_) => count = number + 1,
            Step::Sort { max, .. } => {
                count = number + 1;
                keep = *max;
            }
            Step::Group { .. } if may_group => return (Rule::Groups(number), keep),
            Step::Group { .. } => break,
        }
    }
    let rule = match &steps[..count] {
        [] => Rule::Key,
        [Step::Sort { keys, .. }] if keys.len() == 1 => Rule::Column(keys[0]),
        _ => Rule::Steps(count),
    };
    (rule, keep.min(request.keep))
}

fn inputs(request: &Request) -> Vec<usize> {
    let mut columns = Vec::from_iter(request.rank.map(|sort| sort.column));
    if let Output::Page(page) = &request.output {
        columns.extend(page.resort.map(|sort| sort.column));
    }
    for step in steps(request) {
        match step {
            Step::Apply(expression, column) => columns.extend(expression.columns().chain([*column])),
            Step::Filter(expression) => columns.extend(expression.columns()),
            Step::Sort { keys, .. } => columns.extend(keys.iter().map(|sort| sort.column)),
            Step::Limit { .. } => {}
            Step::Group { keys, reducers } => {
                columns.extend(keys);
                columns.extend(reducers.iter().filter_map(|reducer| reducer.column()));
                break;
            }
        }
    }
    columns.sort_unstable();
    columns.dedup();
    columns
}

/// An export loads its fields at once. It returns most rows that it keeps, and in a busy cache one would change before a fetch.
pub(crate) fn first_round(request: &Request) -> Round {
    let (_, keep) = rule(request, true);
    let mut returned = if let Output::Page(page) = &request.output { page.count.min(keep) } else { keep };
    for step in steps(request) {
        if let Step::Limit { count: most, .. } | Step::Sort { max: most, .. } = step {
            returned = returned.min(*most);
        }
    }
    if returned > USED_MAX && returned > keep / 2 { Round::Load } else { Round::Rank }
}

impl Request {
    /// Whether it returns all hits that it keeps, so that a shard can fetch their fields unasked.
    pub fn is_first_page(&self) -> bool {
        matches!(&self.output, Output::Page(page) if page.offset == 0 && page.count >= self.keep)
    }
}

impl Selection {
    pub(crate) fn new(request: Arc<Request>, round: Round, may_group: bool) -> Self {
        let (rule, keep) =
            if round.keys().is_some() { (Rule::Key, usize::MAX) } else { rule(&request, may_group) };
        let is_grouped = steps(&request).iter().any(|step| matches!(step, Step::Group { .. }));
        let omits_fields = round == Round::Rank || is_grouped;
        Self { inputs: inputs(&request), request, round, rule, keep, omits_fields }
    }

    /// For its hits. The reply after a ranking has only a page of them, which the next round reserves.
    pub(crate) fn quota<'a>(&'a self, timer: &'a Timer<'a>, beside: usize) -> Quota<'a> {
        let copies = if self.round == Round::Rank { 1 } else { 2 };
        Quota { limits: &self.request.limits, timer, beside, copies }
    }

    /// Whether a column is stored in the document, and only the reply needs it.
    pub(crate) fn is_field(&self, column: usize) -> bool {
        matches!(self.request.columns[column].source, Source::Number(_) | Source::Text(_) | Source::Folded(_))
            && self.inputs.binary_search(&column).is_err()
    }

    /// Whether rows lack something that the reply shows.
    pub(crate) fn needs_fetch(&self) -> bool {
        self.omits_fields
            && (self.request.loads_all || (0..self.request.columns.len()).any(|column| self.is_field(column)))
    }

    /// Differs if a document has changed in what its row shows before a fetch. Scores change with every other document.
    pub(crate) fn digest(&self, values: &[Value]) -> u64 {
        let mut hasher = FixedState::default().build_hasher();
        for (column, value) in values.iter().enumerate() {
            if !self.is_field(column) && self.request.columns[column].source != Source::Score {
                match value {
                    Value::Null => hasher.write_u8(0),
                    Value::Number(number) => (1_u8, number.to_bits()).hash(&mut hasher),
                    Value::Text(text) => (2_u8, text).hash(&mut hasher),
                }
            }
        }
        hasher.finish()
    }

    pub(crate) fn grouping(&self) -> Option<Grouping<'_>> {
        let Rule::Groups(number) = self.rule else { return None };
        Grouping::of(&steps(&self.request)[number])
    }

    /// Takes a match of which the [inputs](Self::inputs) are known. Returns its sort key, unless it is filtered out or has joined a group.
    pub(crate) fn offer(
        &self,
        values: &[Value],
        hits: &mut Hits,
        quota: Quota<'_>,
    ) -> Result<Option<SortKey>> {
        let count = match self.rule {
            Rule::Key => return Ok(Some(SortKey::Missing)),
            Rule::Column(sort) => return Ok(Some(values[sort.column].sort_key(sort.direction))),
            Rule::Steps(count) | Rule::Groups(count) => count,
        };
        let steps = steps(&self.request);
        let mut values = Cow::Borrowed(values);
        let mut order = Vec::new();
        let mut bytes = hits.bytes;
        for step in &steps[..count] {
            bytes += step.copies(&values);
            quota.ensure(bytes)?;
            quota.timer.spend(32);
            match step {
                Step::Apply(expression, column) => {
                    let value = expression.evaluate(&values, quota.timer)?;
                    bytes += value.bytes();
                    values.to_mut()[*column] = value;
                }
                Step::Filter(expression) if !is_true(&expression.evaluate(&values, quota.timer)?) => {
                    return Ok(None);
                }
                // An earlier sort breaks the ties of a later one.
                Step::Sort { keys, .. } => {
                    order.extend(keys.iter().map(|sort| values[sort.column].sort_key(sort.direction)));
                    order.rotate_right(keys.len());
                }
                Step::Filter(_) | Step::Group { .. } | Step::Limit { .. } => {}
            }
        }
        quota.timer.spend((bytes - hits.bytes) / 8);
        let Some(grouping) = self.grouping() else { return Ok(Some(SortKey::List(order))) };
        quota.ensure(bytes + steps[count].copies(&values))?;
        quota.timer.spend(8 * grouping.width());
        let rank = group_rank(grouping.keys.iter().map(|&column| &values[column]));
        if let Some(group) = hits.best.get_mut(&rank) {
            grouping.add(group, &values);
        } else {
            let mut group = grouping.open(&values);
            grouping.add(&mut group, &values);
            hits.insert(self.keep, rank, group);
        }
        Ok(None)
    }

    /// Adds a row or a group from other slots.
    pub(crate) fn join(&self, hits: &mut Hits, rank: Rank, record: Record) {
        if let Some(grouping) = self.grouping()
            && let Some(group) = hits.best.get_mut(&rank)
        {
            grouping.join(group, &record);
        } else {
            hits.insert(self.keep, rank, record);
        }
    }
}

pub(crate) fn group_rank<'a>(keys: impl ExactSizeIterator<Item = &'a Value>) -> Rank {
    let mut keys = keys.map(|value| value.sort_key(Direction::Ascending));
    let sort_key =
        if keys.len() > 1 { SortKey::List(keys.collect()) } else { keys.next().unwrap_or(SortKey::Missing) };
    (sort_key, Vec::new())
}
