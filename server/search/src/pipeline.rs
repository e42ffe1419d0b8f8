//! Runs the steps of `FT.AGGREGATE` on the rows of all shards, one row at a time so that it can yield.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use nuthatch_proto::resp::{Protocol, ReplyWriter};

use crate::error::Result;
use crate::expression::{Expression, is_true};
use crate::hits::Record;
use crate::merge::{write_envelope, write_fields};
use crate::quota::Quota;
use crate::request::{Limits, Sort};
use crate::timer::{Halt, Timer};
use crate::value::{Direction, SortKey, Value};

#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    pub(crate) steps: Vec<Step>,
    /// Those of the last step's columns.
    pub(crate) names: Vec<Option<Vec<u8>>>,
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
    rows: VecDeque<Record>,
    total: usize,
    bytes: usize,
    pub(crate) cursor: Option<CursorOptions>,
}

/// A pipeline in progress.
#[derive(Default)]
pub(crate) struct Run {
    step: usize,
    input: VecDeque<Record>,
    /// How many rows the step has taken.
    taken: usize,
    /// The rows that a sort or a grouping holds until its input ends, each with the counts of its reducers.
    held: BTreeMap<Vec<SortKey>, (Record, Vec<u64>)>,
    output: VecDeque<Record>,
    /// The memory of the three.
    pub(crate) bytes: usize,
    quota: Quota,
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
    pub(crate) fn step(
        &mut self,
        pipeline: &Pipeline,
        limits: &Limits,
        timer: &Timer<'_>,
    ) -> Result<Table, Halt> {
        while let Some(step) = pipeline.steps.get(self.step) {
            self.quota.ensure(limits, self.bytes + self.input.front().map_or(0, |row| step.copies(row)))?;
            if let Some(row) = self.input.pop_front() {
                self.bytes -= row.bytes();
                self.take(step, row, timer)?;
                self.taken += 1;
            } else if let Some((keys, (row, counts))) = self.held.pop_first() {
                self.bytes -= key_bytes(&keys);
                self.output.push_back(finish(step, row, &counts));
            } else {
                self.input = std::mem::take(&mut self.output);
                self.step += 1;
                self.taken = 0;
            }
            timer.check()?;
        }
        let rows = std::mem::take(&mut self.input);
        Ok(Table {
            names: pipeline.names.clone(),
            total: rows.len(),
            rows,
            bytes: self.bytes,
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
                self.held.insert(keys, (row, Vec::new()));
                if self.held.len() > *max {
                    self.bytes -=
                        self.held.pop_last().map_or(0, |(keys, (row, _))| key_bytes(&keys) + row.bytes());
                }
                return Ok(());
            }
            Step::Group { keys, reducers } => {
                let group = keys.iter().map(|&column| sort_key(column, Direction::Ascending)).collect();
                let (group, counts) =
                    self.held.entry(group).or_insert_with_key(|sort_keys: &Vec<SortKey>| {
                        let keys =
                            keys.iter().map(|&column| row.values.get(column).cloned().unwrap_or_default());
                        let group = Record {
                            values: keys.chain(reducers.iter().map(|_| Value::Null)).collect(),
                            fields: Vec::new(),
                        };
                        self.bytes += key_bytes(sort_keys) + group.bytes();
                        (group, vec![0; reducers.len()])
                    });
                for ((reducer, result), count) in
                    reducers.iter().zip(&mut group.values[keys.len()..]).zip(counts)
                {
                    reducer.add(&row, result, count);
                }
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
    fn copies(&self, row: &Record) -> usize {
        let bytes = |column: usize| row.values.get(column).map_or(0, Value::bytes);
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
    /// Values that are not numbers are left out.
    fn add(self, row: &Record, result: &mut Value, count: &mut u64) {
        let number = match self {
            Self::Count => Some(1.0),
            Self::Sum(column) | Self::Average(column) | Self::Min(column) | Self::Max(column) => {
                row.values.get(column).and_then(Value::number)
            }
        };
        let Some(number) = number else { return };
        *count += 1;
        *result = Value::Number(result.number().map_or(number, |so_far| match self {
            Self::Count | Self::Sum(_) | Self::Average(_) => so_far + number,
            Self::Min(_) => so_far.min(number),
            Self::Max(_) => so_far.max(number),
        }));
    }
}

/// Turns the sums of a group's averages into their results.
fn finish(step: &Step, mut row: Record, counts: &[u64]) -> Record {
    if let Step::Group { keys, reducers } = step {
        for ((reducer, result), &count) in reducers.iter().zip(&mut row.values[keys.len()..]).zip(counts) {
            if let (Reducer::Average(_), Value::Number(sum)) = (reducer, result) {
                *sum /= count as f64;
            }
        }
    }
    row
}

impl Table {
    /// About the memory of its rows.
    pub fn bytes(&self) -> usize {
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
