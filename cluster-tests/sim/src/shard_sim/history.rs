//! Records what clients saw of one key, for the register checker. Every written value is unique, and times are event numbers.

use std::collections::BTreeMap;

use crate::register::{self, Access};

/// A written value. The register begins with 0.
pub type Value = u64;

/// A register's history.
#[derive(Debug, Default)]
pub struct History {
    writes: BTreeMap<Value, Access>,
    reads: Vec<Access>,
}

impl History {
    /// A write begins.
    pub fn write_begins(&mut self, value: Value, at: u64) {
        self.writes.insert(value, Access { is_read: false, value: Some(value), from: at, to: u64::MAX });
    }

    /// It is acknowledged.
    pub fn write_ends(&mut self, value: Value, at: u64) {
        if let Some(write) = self.writes.get_mut(&value) {
            write.to = at;
        }
    }

    /// It was refused, and nothing of it may be seen.
    pub fn write_fails(&mut self, value: Value) {
        self.writes.remove(&value);
    }

    /// A read was answered.
    pub fn read(&mut self, value: Value, begin: u64, end: u64) -> Result<(), String> {
        if value != 0 && self.writes.get(&value).is_none_or(|write| end < write.from) {
            return Err(format!("linearizability: {value} was read before it was written"));
        }
        self.reads.push(Access { is_read: true, value: (value != 0).then_some(value), from: begin, to: end });
        Ok(())
    }

    /// Whether there is an order that explains all of it.
    pub fn check(&self) -> Result<(), String> {
        let history: Vec<_> = self.writes.values().chain(&self.reads).copied().collect();
        match register::check(&history).first() {
            Some((index, anomaly)) => Err(format!("linearizability: {:?} is {anomaly:?}", history[*index])),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `(value, begin, end)` of writes, with no end if it is not known, then of reads.
    fn check(writes: &[(u64, u64, u64)], reads: &[(u64, u64, u64)]) -> bool {
        let mut history = History::default();
        for (value, begin, end) in writes {
            history.write_begins(*value, *begin);
            if *end > 0 {
                history.write_ends(*value, *end);
            }
        }
        reads.iter().all(|(value, begin, end)| history.read(*value, *begin, *end).is_ok())
            && history.check().is_ok()
    }

    #[test]
    fn what_one_register_shows_is_accepted() {
        assert!(check(&[(1, 1, 2), (2, 5, 6)], &[(0, 0, 1), (1, 3, 4), (2, 7, 8)]));
        assert!(check(&[(1, 1, 10), (2, 2, 9)], &[(1, 3, 4), (2, 5, 6)]), "writes at one time, in any order");
        assert!(check(&[(1, 1, 2), (2, 3, 0)], &[(1, 4, 5), (2, 6, 7)]), "an unknown write may come late");
        assert!(check(&[(1, 1, 2), (2, 3, 0)], &[(1, 9, 10)]), "or never");
    }

    #[test]
    fn what_no_register_shows_is_not() {
        assert!(!check(&[(1, 1, 2), (2, 3, 4)], &[(1, 5, 6)]), "a stale read");
        assert!(!check(&[(1, 1, 2)], &[(0, 3, 4)]), "a lost write");
        assert!(!check(&[(1, 1, 2), (2, 3, 0)], &[(2, 4, 5), (1, 6, 7)]), "a value that comes back");
        assert!(!check(&[(1, 5, 6)], &[(1, 1, 2)]), "a read from the future");
        assert!(!check(&[], &[(9, 1, 2)]), "a value out of nowhere");
        assert!(!check(&[(1, 1, 20), (2, 2, 19)], &[(1, 3, 4), (2, 5, 6), (1, 7, 8)]), "there and back");
    }
}
