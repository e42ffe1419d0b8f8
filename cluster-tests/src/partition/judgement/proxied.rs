//! The verdicts on a run through proxy ports.

use super::verdicts::Verdicts;
use crate::partition::checkers::pipeline;
use crate::partition::history::{Answer, Blow, History, Micros, Operation};
use crate::partition::scenario::Deployment;
use crate::partition::transaction::Transaction;
use crate::partition::workload::{is_mobile, proxy_port};

/// A request that took longer has waited for a primary.
const HELD: Micros = 250_000;

impl Verdicts<'_> {
    fn is_proxied(&self, operation: &Operation) -> bool {
        let setting = &self.history.setting;
        is_mobile(operation.client, setting.shards) && proxy_port(&setting.options).is_some()
    }

    /// The operations that ran at the node which they name. The others name their entry node.
    pub(super) fn direct(&self, operations: &[Operation]) -> Vec<Operation> {
        operations.iter().filter(|operation| !self.is_proxied(operation)).copied().collect()
    }

    pub(super) fn of_proxy(&mut self, judged: &[Transaction]) {
        let History { setting, operations, transactions, publications, .. } = self.history;
        if proxy_port(&setting.options).is_none() {
            return;
        }
        let mut answers =
            Vec::from_iter(operations.iter().filter(|one| self.is_proxied(one)).map(|one| one.answer));
        answers.extend(transactions.iter().filter(|one| one.client > 0).map(|one| one.answer));
        answers.extend(publications.iter().map(|one| one.answer));
        let redirected = answers.iter().filter(|&&answer| answer == Answer::Moved).count();
        let evidence = format!("{redirected} of {} requests", answers.len());
        self.promise("the proxy port never answers MOVED, ASK or READONLY", redirected == 0, evidence);

        let (reads, wrong) = pipeline::check(judged);
        let first = wrong.first().map_or(String::new(), |read| format!(": the first is {read:?}"));
        let evidence = format!("{} of {reads} reads{first}", wrong.len());
        self.promise("pipelined commands on a key run in order", wrong.is_empty() && reads > 0, evidence);
        if self.deployment().is_proxied() {
            self.of_forwarding();
        }
        if self.deployment() == Deployment::Single {
            let spans_slots = |one: &&Transaction| {
                let mut slots = one.steps.iter().filter(|step| step.is_write()).map(|step| step.key().slot());
                slots.next().is_some_and(|first| slots.any(|slot| slot != first))
            };
            let count = judged.iter().filter(|one| one.has_happened()).filter(spans_slots).count();
            self.promise("transactions wrote to several slots", count > 0, format!("{count} transactions"));
        }
    }

    /// Whether the faults reached requests at entry nodes that were not hit themselves.
    fn of_forwarding(&mut self) {
        let History { operations, faults, .. } = self.history;
        let is_disturbed = |one: &&Operation| {
            let meets =
                |blow: &Blow| blow.from < one.to && one.from < blow.to && !blow.nodes.contains(&one.node);
            (one.answer != Answer::Ok || one.to > one.from + HELD)
                && faults.iter().flat_map(|fault| &fault.blows).any(meets)
        };
        let count = operations.iter().filter(|one| self.is_proxied(one)).filter(is_disturbed).count();
        self.promise("faults delayed or failed forwarded requests", count > 0, format!("{count} requests"));
    }
}
