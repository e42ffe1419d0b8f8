//! The groups of a `GROUPBY`. An unfinished group has its keys, each reducer's result so far, and how many numbers each has taken.

use crate::hits::Record;
use crate::pipeline::{Reducer, Step};
use crate::value::Value;

#[derive(Clone, Copy)]
pub(crate) struct Grouping<'a> {
    pub(crate) keys: &'a [usize],
    pub(crate) reducers: &'a [Reducer],
}

impl<'a> Grouping<'a> {
    pub(crate) fn of(step: &'a Step) -> Option<Self> {
        let Step::Group { keys, reducers } = step else { return None };
        Some(Self { keys, reducers })
    }

    /// How many values an unfinished group has.
    pub(crate) fn width(self) -> usize {
        self.keys.len() + 2 * self.reducers.len()
    }

    /// An empty group with the keys of this row.
    pub(crate) fn open(self, row: &[Value]) -> Record {
        let mut values = Vec::with_capacity(self.width());
        values.extend(self.keys.iter().map(|&column| row.get(column).cloned().unwrap_or_default()));
        values.resize(self.width(), Value::Null);
        Record { values, ..Record::default() }
    }

    /// Values that are not numbers are left out.
    pub(crate) fn add(self, group: &mut Record, row: &[Value]) {
        self.reduce(group, |reducer| {
            let number =
                self.reducers[reducer].column().map_or(Some(1.0), |column| row.get(column)?.number());
            Some((number?, 1.0))
        });
    }

    /// Adds an unfinished group that has the same keys.
    pub(crate) fn join(self, group: &mut Record, other: &Record) {
        let (results, counts) = other.values[self.keys.len()..].split_at(self.reducers.len());
        self.reduce(group, |reducer| results[reducer].number().zip(counts[reducer].number()));
    }

    /// `input` gives a reducer's next number, and how many rows that stands for.
    fn reduce(self, group: &mut Record, input: impl Fn(usize) -> Option<(f64, f64)>) {
        let (results, counts) = group.values[self.keys.len()..].split_at_mut(self.reducers.len());
        for (index, reducer) in self.reducers.iter().enumerate() {
            let Some((number, rows)) = input(index) else { continue };
            counts[index] = Value::Number(counts[index].number().unwrap_or(0.0) + rows);
            results[index] = Value::Number(results[index].number().map_or(number, |so_far| match reducer {
                Reducer::Count | Reducer::Sum(_) | Reducer::Average(_) => so_far + number,
                Reducer::Min(_) => so_far.min(number),
                Reducer::Max(_) => so_far.max(number),
            }));
        }
    }

    /// Turns the sums of averages into their results, and drops the counts.
    pub(crate) fn finish(self, group: &mut Record) {
        let (results, counts) = group.values[self.keys.len()..].split_at_mut(self.reducers.len());
        for ((reducer, result), count) in self.reducers.iter().zip(results).zip(counts) {
            if let (Reducer::Average(_), Value::Number(sum), Value::Number(count)) = (reducer, result, count)
            {
                *sum /= *count;
            }
        }
        group.values.truncate(self.keys.len() + self.reducers.len());
        group.values.shrink_to_fit();
    }
}
