//! Answers around a fault that nobody may give: for a shard without a copy, for a single copy, and errors where nodes leave in order.

use crate::partition::history::{Action, Answer, Effect, Fault, History, Means, Micros, Operation};
use crate::partition::keys::Key;

/// How long after a fault has begun the processes are certainly gone that it ends.
const GONE: Micros = 300_000;

/// For how long a node that has just started may say that nobody serves: until it has heard who does. That takes a third of a second, and
/// on a busy machine twice as long.
const STARTING: Micros = 2_000_000;

/// What was answered for a shard of which no copy was left, and how many transactions were.
pub(super) fn served_without_copy(history: &History) -> (Vec<Operation>, usize) {
    let shards = history.setting.shards;
    let is_without = |key: Key, from: Micros, to: Micros| {
        history.faults.iter().any(|fault| {
            let is_meanwhile = from > fault.from + GONE && fault.given_up.is_some_and(|then| to < then);
            is_meanwhile && fault.shards.contains(&key.shard(shards))
        })
    };
    let operations = history.operations.iter().filter(|asked| asked.answer.effect() == Effect::Happened);
    let transactions = history.transactions.iter().filter(|asked| asked.has_happened());
    let operations = operations.filter(|asked| is_without(asked.key, asked.from, asked.to));
    let transactions = transactions
        .filter(|asked| asked.steps.first().is_some_and(|step| is_without(step.key(), asked.from, asked.to)));
    (operations.copied().collect(), transactions.count())
}

/// The writes that were asked of a shard while a single copy of it was left, and answered before there was another one. What was asked
/// for earlier may have reached a second copy before that ended, and its answer may have been on its way.
pub(super) fn written_alone(history: &History) -> Vec<Operation> {
    let is_alone = |asked: &&Operation| {
        let is_meanwhile = |fault: &Fault| {
            fault.alone.is_some_and(|(from, to)| asked.from > from && asked.to < to)
                && fault.shards.contains(&asked.key.shard(history.setting.shards))
        };
        asked.action == Action::Write && history.faults.iter().any(is_meanwhile)
    };
    history.operations.iter().filter(is_alone).copied().collect()
}

/// How many clients were told that something is wrong although nodes left in order.
pub(super) fn errors(history: &History) -> usize {
    let operations = history.operations.iter().map(|asked| (asked.node, asked.from, asked.to, asked.answer));
    let transactions =
        history.transactions.iter().map(|asked| (asked.node, asked.from, asked.to, asked.answer));
    let is_starting = |node: usize, from: Micros, to: Micros| {
        history.faults.iter().any(|fault| {
            // Older histories do not say who it was.
            let is_it = fault.retired.is_none_or(|retired| retired == node);
            // CLUSTER FAILOVER restarts no node.
            let restarted = fault.blows.iter().all(|blow| blow.means != Means::Order);
            restarted && is_it && to >= fault.to && from <= fault.to + STARTING
        })
    };
    let is_error = |&(node, from, to, answer): &(usize, Micros, Micros, Answer)| match answer {
        Answer::NoReplicas | Answer::Uncertain | Answer::Error => true,
        Answer::Down => !is_starting(node, from, to),
        // Who leaves ends its connections. Who gave up after a moment was told nothing, and for how long nobody was served is judged
        // apart.
        Answer::Ok | Answer::Moved | Answer::Refused | Answer::Timeout | Answer::Closed => false,
    };
    operations.chain(transactions).filter(is_error).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::checkers::testing::{setting, write};

    fn history(fault: Fault, operations: Vec<Operation>) -> History {
        let faults = vec![Fault { shards: vec![0], from: 1_000_000, to: 5_000_000, ..fault }];
        History { faults, operations, ..History::new(setting("")) }
    }

    #[test]
    fn a_copy_that_is_alone_acknowledges_nothing_that_is_asked_of_it() {
        let alone = Fault { alone: Some((2_000_000, 4_000_000)), ..Fault::default() };
        let count = |from, to| written_alone(&history(alone.clone(), vec![write(1, from, to)])).len();
        assert_eq!(count(3_000_000, 3_000_010), 1);
        assert_eq!(count(1_999_000, 3_000_000), 0, "it may have had two copies");
        assert_eq!(count(3_000_000, 4_100_000), 0, "it may have waited for another one");
    }

    #[test]
    fn only_a_node_that_has_just_started_may_say_that_nobody_serves() {
        let left = |retired| Fault { retired, ..Fault::default() };
        let errors = |retired, from, answer| {
            let asked = Operation { answer, ..write(1, from, from + 10) };
            errors(&history(left(retired), vec![asked]))
        };
        // They are asked of node 0.
        assert_eq!(errors(Some(0), 5_300_000, Answer::Down), 0);
        assert_eq!(errors(None, 5_300_000, Answer::Down), 0, "nobody knows who it was");
        assert_eq!(errors(Some(1), 5_300_000, Answer::Down), 1, "another one had left");
        assert_eq!(errors(Some(0), 3_000_000, Answer::Down), 1, "it was leaving");
        assert_eq!(errors(Some(0), 8_000_000, Answer::Down), 1, "long after");
        assert_eq!(errors(Some(0), 5_300_000, Answer::Error), 1);
        assert_eq!(errors(Some(0), 3_000_000, Answer::Closed), 0);
    }
}
