//! Histories for the checkers' tests: written by hand, and judged by trying every order.

use crate::partition::history::{Action, Answer, Effect, Micros, Operation, Setting};
use crate::partition::keys::Key;
use crate::partition::target::{Mode, Target};
use crate::partition::transaction::{Step, Transaction};

/// A run of one shard with that command.
pub(crate) fn setting(again: &str) -> Setting {
    Setting {
        scenario: "kill".to_owned(),
        also: Vec::new(),
        workload: Vec::new(),
        target: Target::Nuthatch,
        version: String::new(),
        options: Vec::new(),
        mode: Mode::InSync,
        seed: 7,
        shards: 1,
        stall: 0,
        again: again.to_owned(),
        moves: false,
        memory: 1024,
        tally: Default::default(),
    }
}

/// One step that was answered at once.
pub(crate) fn asked(from: Micros, step: Step) -> Transaction {
    Transaction { client: 1, node: 0, steps: vec![step], from, to: from + 1, answer: Answer::Ok }
}

/// An acknowledged write to the one key.
pub(crate) fn write(value: u64, from: Micros, to: Micros) -> Operation {
    let (action, value) = (Action::Write, Some(value));
    Operation { client: 1, node: 0, action, key: Key(1), value, from, to, answer: Answer::Ok }
}

/// A write that was not answered.
pub(crate) fn write_unknown(value: u64, from: Micros, to: Micros) -> Operation {
    Operation { answer: Answer::Timeout, ..write(value, from, to) }
}

/// A read of the one key.
pub(crate) fn read(value: Option<u64>, from: Micros, to: Micros) -> Operation {
    Operation { action: Action::Read, value, ..write(0, from, to) }
}

/// Whether there is an order of these few operations that explains them: all are tried.
pub(crate) fn is_linearizable(operations: &[Operation]) -> bool {
    try_orders(None, operations)
}

fn try_orders(holds: Option<u64>, left: &[Operation]) -> bool {
    let must = left.iter().filter(|operation| operation.answer.effect() == Effect::Happened);
    let Some(first_end) = must.map(|operation| operation.to).min() else { return true };
    // Whoever is next must have begun before all that must happen had ended.
    (0..left.len()).filter(|&next| left[next].from <= first_end).any(|next| {
        let (operation, mut rest) = (left[next], left.to_vec());
        rest.remove(next);
        match operation.action {
            Action::Write => try_orders(operation.value, &rest),
            Action::Read => operation.value == holds && try_orders(holds, &rest),
        }
    })
}
