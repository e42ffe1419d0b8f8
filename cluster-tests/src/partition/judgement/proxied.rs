//! The verdicts on a run through proxy ports.

use std::collections::BTreeSet;

use super::verdicts::Verdicts;
use crate::partition::caller::PROXY_TIMEOUT;
use crate::partition::checkers::outage::Outage;
use crate::partition::checkers::{counter, delivery, pipeline};
use crate::partition::history::{Answer, Blow, History, Means, Measure, Micros, Operation};
use crate::partition::scenario::{Act, Deployment, Mishap};
use crate::partition::target::Mode;
use crate::partition::transaction::{Step, Transaction};
use crate::partition::workload::{is_mobile, proxy_port};

/// A request that took longer has waited for a primary.
const HELD: Micros = 250_000;

/// A request of any workload to a proxy port.
#[derive(Debug)]
struct Request {
    node: usize,
    from: Micros,
    to: Micros,
    answer: Answer,
}

impl Verdicts<'_> {
    fn is_proxied(&self, operation: &Operation) -> bool {
        let setting = &self.history.setting;
        is_mobile(operation.client, setting.shards) && proxy_port(&setting.options).is_some()
    }

    /// The operations that ran at the node which they name. The others name their entry node.
    pub(super) fn direct(&self, operations: &[Operation]) -> Vec<Operation> {
        operations.iter().filter(|operation| !self.is_proxied(operation)).copied().collect()
    }

    fn proxied_requests(&self) -> Vec<Request> {
        let History { operations, transactions, publications, .. } = self.history;
        let operations = operations.iter().filter(|one| self.is_proxied(one));
        let transactions = transactions.iter().filter(|one| one.client > 0);
        operations
            .map(|one| (one.node, one.from, one.to, one.answer))
            .chain(transactions.map(|one| (one.node, one.from, one.to, one.answer)))
            .chain(publications.iter().map(|one| (one.node, one.from, one.to, one.answer)))
            .map(|(node, from, to, answer)| Request { node, from, to, answer })
            .collect()
    }

    pub(super) fn of_proxy(&mut self, judged: &[Transaction], outages: &[Outage]) {
        if proxy_port(&self.history.setting.options).is_none() {
            return;
        }
        let requests = self.proxied_requests();
        self.of_repeats();
        self.of_survivors(&requests, outages);
        self.of_receipts();
        let redirected = requests.iter().filter(|request| request.answer == Answer::Moved).count();
        let evidence = format!("{redirected} of {} requests", requests.len());
        self.promise("the proxy port never answers MOVED, ASK or READONLY", redirected == 0, evidence);

        let (reads, wrong) = pipeline::check(judged);
        let first = wrong.first().map_or(String::new(), |read| format!(": the first is {read:?}"));
        let evidence = format!("{} of {reads} reads{first}", wrong.len());
        self.promise("pipelined commands on a key run in order", wrong.is_empty() && reads > 0, evidence);
        if self.deployment().is_proxied() {
            self.of_forwarding();
        }
        if self.deployment().has_sidecars() {
            let History { publications, hearings, .. } = self.history;
            let gaps = delivery::silent_gaps(publications, hearings);
            let evidence = format!(
                "{gaps} silent gaps in {} messages, on {} connections",
                publications.len(),
                hearings.len()
            );
            self.promise(
                "a subscriber that has missed a message is disconnected",
                gaps == 0 && !publications.is_empty(),
                evidence,
            );
        }
        if matches!(self.deployment(), Deployment::Single | Deployment::Sidecars { is_single: true }) {
            let spans_slots = |one: &&Transaction| {
                let mut slots = one.steps.iter().filter(|step| step.is_write()).map(|step| step.key().slot());
                slots.next().is_some_and(|first| slots.any(|slot| slot != first))
            };
            let count = judged.iter().filter(|one| one.has_happened()).filter(spans_slots).count();
            self.promise("transactions wrote to several slots", count > 0, format!("{count} transactions"));
        }
    }

    /// Unlike the other checks, this also covers the moments in which `async` may lose writes.
    fn of_repeats(&mut self) {
        let all = &self.history.transactions;
        let has_duplicate = |step: &&Step| {
            let (Step::List(_, values) | Step::Rest(_, values)) = step else { return false };
            BTreeSet::from_iter(values).len() < values.len()
        };
        let lists = all.iter().flat_map(|one| &one.steps).filter(has_duplicate).count();
        let counts = counter::check(all).wrong.iter().filter(|wrong| wrong.answer > wrong.bounds.1).count();
        let evidence = format!("{lists} lists with a duplicate, {counts} counts too high");
        self.promise("no write runs twice", lists + counts == 0, evidence);
    }

    /// Only a request without a reply excuses an inexact counter or a missing job, so this tightens those checks too.
    fn of_survivors(&mut self, requests: &[Request], outages: &[Outage]) {
        let History { setting, faults, .. } = self.history;
        let only_kills = self.scenarios.iter().all(|scenario| {
            matches!(
                scenario.act,
                Act::Kill | Act::Restart | Act::Rolling | Act::Move(Mishap::KillSource | Mishap::KillTarget)
            )
        });
        if setting.mode != Mode::InSync || !only_kills || self.history.has_overlaps() {
            return;
        }
        let mut met = Vec::new();
        for (fault, outage) in faults.iter().zip(outages) {
            let [Blow { means: Means::Kill, nodes, .. }] = &fault.blows[..] else { continue };
            let end = fault.healthy.unwrap_or(fault.to);
            let meets = |one: &&Request| fault.from < one.to && one.from < end && !nodes.contains(&one.node);
            // A timeout is excused only if the failover was slow for the direct clients too.
            let timeout = PROXY_TIMEOUT.as_micros() as Micros;
            let is_excused = |one: &Request| one.to >= one.from + timeout && outage.hit > timeout / 2;
            met.extend(requests.iter().filter(meets).filter(|one| !is_excused(one)));
        }
        let failed = Vec::from_iter(met.iter().filter(|request| request.answer != Answer::Ok));
        let first = failed.first().map_or(String::new(), |request| format!(": the first is {request:?}"));
        let evidence = format!("{} of {} requests{first}", failed.len(), met.len());
        let is_kept = failed.is_empty() && !met.is_empty();
        self.promise("one kill fails no request at the other entry nodes", is_kept, evidence);
    }

    /// Applies to the kills that were arranged to need both.
    fn of_receipts(&mut self) {
        if self.measured(Measure::RECOVERED).next().is_some() {
            let recovered: u64 = self.measured(Measure::RECOVERED).sum();
            let resent: u64 = self.measured(Measure::RESENT).sum();
            let evidence = format!("{recovered} recovered, {resent} resent");
            self.promise(
                "entry nodes recovered replies and resent requests",
                recovered.min(resent) > 0,
                evidence,
            );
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::checkers::testing::{asked, setting, write};
    use crate::partition::history::{Fault, Setting};
    use crate::partition::judgement::testing::is_kept;
    use crate::partition::keys::Key;

    /// Node 1 is killed.
    fn history(mode: Mode, transactions: Vec<Transaction>) -> History {
        let options = vec![("proxy-port".to_owned(), "6380".to_owned())];
        let blows = vec![Blow { means: Means::Kill, nodes: vec![1], shards: vec![0], from: 10, to: 90 }];
        History {
            faults: vec![Fault { shards: vec![0], from: 10, to: 90, blows, ..Fault::default() }],
            operations: vec![write(1, 1, 2), write(2, 80, 100)],
            transactions,
            ..History::new(Setting { mode, options, ..setting("") })
        }
    }

    #[test]
    fn a_repeated_write_is_found_where_async_may_lose_it() {
        let check = |step| {
            let transactions = vec![asked(20, Step::Append(Key(2), 7)), asked(30, step)];
            is_kept(&history(Mode::Async, transactions), "no write runs twice")
        };
        assert_eq!(check(Step::List(Key(2), vec![7])), Some(true));
        assert_eq!(check(Step::List(Key(2), vec![7, 7])), Some(false));
        assert_eq!(check(Step::Increment(Key(3), Some(1))), Some(true));
        assert_eq!(check(Step::Increment(Key(3), Some(2))), Some(false));
    }

    #[test]
    fn with_insync_only_the_killed_node_may_fail_a_request() {
        let check = |mode, node| {
            let pop = Transaction { node, answer: Answer::Closed, ..asked(20, Step::Pop(Key(2), None)) };
            is_kept(&history(mode, vec![pop]), "one kill fails no request")
        };
        assert_eq!(check(Mode::InSync, 1), Some(true));
        assert_eq!(check(Mode::InSync, 0), Some(false));
        assert_eq!(check(Mode::Async, 0), None);
    }
}
