//! Runs the steps of `FT.AGGREGATE` on the rows of all shards, one row at a time so that it can yield.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use nuthatch_proto::resp::{Protocol, ReplyWriter};

use crate::error::Result;
use crate::expression::{Expression, is_true};
use crate::group::Grouping;
use crate::hits::Record;
use crate::merge::{write_envelope, write_fields};
use crate::quota::Quota;
use crate::request::Sort;
use crate::timer::{Halt, Timer};
use crate::value::{Direction, SortKey, Value};

#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    pub(crate) steps: Vec<Step>,
    /// Those of the last step's columns.
    pub(crate) names: Vec<Option<Vec<u8>>>,
    /// Whether the last step counts the rows, and the reply has only that total.
    pub(crate) is_count: bool,
    pub(crate) cursor: Option<CursorOptions>,
}

#[derive(Debug)]
pub(crate) enum Step {
    /// With the column for the result.
    Apply(Expression, usize),
    Filter(Expression),
    Group {
        keys: Vec<usize>,
        reducers: Vec<Reducer>,
    },
    Sort {
        keys: Vec<Sort>,
        max: usize,
    },
    Limit {
        offset: usize,
        count: usize,
    },
}

/// With the column that it reads.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Reducer {
    Count,
    Sum(usize),
    Average(usize),
    Min(usize),
    Max(usize),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct CursorOptions {
    count: usize,
    pub(crate) max_idle: Duration,
}

/// The result of `FT.AGGREGATE`, or what a cursor has left of it.
#[derive(Debug)]
pub struct Table {
    names: Vec<Option<Vec<u8>>>,
    pub(crate) rows: VecDeque<Record>,
    pub(crate) total: usize,
    pub(crate) bytes: usize,
    pub(crate) cursor: Option<CursorOptions>,
}

/// A pipeline in progress.
#[derive(Default)]
pub(crate) struct Run {
    pub(crate) step: usize,
    input: VecDeque<Record>,
    /// How many rows the step has taken.
    taken: usize,
    /// The rows that a sort or a grouping holds until its input ends.
    held: BTreeMap<Vec<SortKey>, Record>,
    output: VecDeque<Record>,
    /// The memory of the three.
    pub(crate) bytes: usize,
}

impl Default for CursorOptions {
    fn default() -> Self {
        Self { count: 1000, max_idle: Duration::from_secs(300) }
    }
}

impl CursorOptions {
    /// Zero leaves it as it is.
    pub(crate) fn set_count(&mut self, count: usize) {
        if count > 0 {
            self.count = count;
        }
    }
}

impl Run {
    pub(crate) fn push(&mut self, row: Record) {
        self.bytes += row.bytes();
        self.input.push_back(row);
    }

    /// Goes on until the last step is done. It can be continued after [`Error::NoMemory`](crate::Error::NoMemory).
    pub(crate) fn step(&mut self, pipeline: &Pipeline, quota: Quota<'_>) -> Result<Table, Halt> {
        let timer = quota.timer;
        while let Some(step) = pipeline.steps.get(self.step) {
            quota.ensure(self.bytes + self.input.front().map_or(0, |row| step.copies(&row.values)))?;
            if let Some(row) = self.input.pop_front() {
                self.bytes -= row.bytes();
                self.take(step, row, timer)?;
                self.taken += 1;
            } else if let Some((keys, mut row)) = self.held.pop_first() {
                self.bytes -= key_bytes(&keys) + row.bytes();
                if let Some(grouping) = Grouping::of(step) {
                    grouping.finish(&mut row);
                }
                self.bytes += row.bytes();
                self.output.push_back(row);
            } else {
                self.input = std::mem::take(&mut self.output);
                self.step += 1;
                self.taken = 0;
            }
            timer.check()?;
        }
        let mut rows = std::mem::take(&mut self.input);
        let mut total = rows.len();
        if pipeline.is_count {
            total = rows.pop_front().and_then(|row| row.values.first()?.number()).unwrap_or(0.0) as usize;
        }
        Ok(Table {
            names: pipeline.names.clone(),
            total,
            rows,
            bytes: std::mem::take(&mut self.bytes),
            cursor: pipeline.cursor,
        })
    }

    fn take(&mut self, step: &Step, mut row: Record, timer: &Timer<'_>) -> Result<()> {
        let sort_key = |column: usize, direction| {
            row.values.get(column).map_or(SortKey::Missing, |value| value.sort_key(direction))
        };
        match step {
            Step::Apply(expression, column) => {
                let value = expression.evaluate(&row.values, timer)?;
                row.values.resize(row.values.len().max(column + 1), Value::Null);
                row.values[*column] = value;
            }
            Step::Filter(expression) if !is_true(&expression.evaluate(&row.values, timer)?) => return Ok(()),
            Step::Limit { offset, count } if self.taken < *offset || self.taken - offset >= *count => {
                return Ok(());
            }
            Step::Filter(_) | Step::Limit { .. } => {}
            Step::Sort { keys, max } => {
                // The position in the input breaks ties.
                let keys = keys.iter().map(|sort| sort_key(sort.column, sort.direction));
                let keys = Vec::from_iter(keys.chain([SortKey::Number(self.taken as u64)]));
                self.bytes += key_bytes(&keys) + row.bytes();
                self.held.insert(keys, row);
                if self.held.len() > *max {
                    self.bytes -=
                        self.held.pop_last().map_or(0, |(keys, row)| key_bytes(&keys) + row.bytes());
                }
                return Ok(());
            }
            Step::Group { keys, reducers } => {
                let group = keys.iter().map(|&column| sort_key(column, Direction::Ascending)).collect();
                let grouping = Grouping { keys, reducers };
                let group = self.held.entry(group).or_insert_with_key(|sort_keys: &Vec<SortKey>| {
                    let group = grouping.open(&row.values);
                    self.bytes += key_bytes(sort_keys) + group.bytes();
                    group
                });
                grouping.add(group, &row.values);
                return Ok(());
            }
        }
        self.bytes += row.bytes();
        self.output.push_back(row);
        Ok(())
    }
}

impl Step {
    /// About the memory of the values that it copies from a row.
    pub(crate) fn copies(&self, row: &[Value]) -> usize {
        let bytes = |column: usize| row.get(column).map_or(0, Value::bytes);
        match self {
            Self::Sort { keys, .. } => keys.iter().map(|sort| bytes(sort.column)).sum(),
            Self::Group { keys, .. } => keys.iter().map(|&column| 2 * bytes(column)).sum(),
            Self::Apply(..) | Self::Filter(_) | Self::Limit { .. } => 0,
        }
    }
}

fn key_bytes(keys: &[SortKey]) -> usize {
    keys.iter().map(SortKey::bytes).sum()
}

impl Reducer {
    pub(crate) fn column(self) -> Option<usize> {
        match self {
            Self::Count => None,
            Self::Sum(column) | Self::Average(column) | Self::Min(column) | Self::Max(column) => Some(column),
        }
    }
}

impl Table {
    /// About the memory of its rows.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// How many rows the next reply has.
    fn batch(&self) -> usize {
        self.cursor.map_or(usize::MAX, |cursor| cursor.count).min(self.rows.len())
    }

    /// Whether rows are left after the next reply.
    pub(crate) fn has_more(&self) -> bool {
        self.batch() < self.rows.len()
    }

    /// Writes the next rows and forgets them.
    pub(crate) fn write(&mut self, reply: &mut ReplyWriter<'_>) {
        let count = self.batch();
        write_envelope(self.total, count, 1, reply, |reply| {
            for row in self.rows.drain(..count) {
                if reply.protocol() == Protocol::Resp3 {
                    reply.map(2);
                }
                write_fields(self.names.iter().map(Option::as_deref), &row, reply);
                self.bytes -= row.bytes();
            }
        });
    }
}
