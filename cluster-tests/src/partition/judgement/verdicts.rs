//! The promises of a run, one after the other: what each judge found, and whether that is allowed.

use nuthatch_proto::slot::SLOT_COUNT;

use super::contested::contested;
use super::exposed::Exposed;
use super::former::{Trials, trials};
use super::kinds::{self, Kinds, Suspect, unread};
use super::refusals::{errors, served_without_copy, written_alone};
use super::remembered::{Life, forgotten};
use super::{Verdict, seconds};
use crate::partition::checkers::{agreed, append, delivery, flush, loss, outage, owners, register};
use crate::partition::history::{Action, Effect, History, Micros, Operation};
use crate::partition::keys::Key;
use crate::partition::scenario::{self, Act, Blackout, Deployment, Mishap, Scenario, Shape};
use crate::partition::target::{Mode, Target};
use crate::partition::transaction::Transaction;
use crate::partition::workload::{MESSAGES, METADATA, proxy_port};

/// How old a lost write may be in `async`, and for how long a primary that is cut off may take more.
const ASYNC_BOUND: Micros = 500_000;

/// How old a lost write may be if its primary was killed: when what its replicas lack is that old, it answers no further one.
const KILLED_BOUND: Micros = 100_000;

/// How old a write may be that a power failure takes under `everysec`: a second, and a slow fsync.
const FSYNC_BOUND: Micros = 1_250_000;

/// What a write shows that somebody acknowledged who cannot have been the only one.
const TWO_OWNERS: &str = "acknowledged by another node than the one before";

/// For how long a primary must have been replaced, in microseconds, for somebody to have asked it meanwhile.
const REPLACED_MIN: Micros = 1_000_000;

/// For how long the clients themselves may have stood still where it is judged how long something took.
const STALL_MAX: Micros = 1_000_000;

/// How many operations of a kind are shown.
const EXAMPLES: usize = 5;

/// See the module.
pub(super) struct Verdicts<'history> {
    pub(super) history: &'history History,
    /// Those whose faults there were, as far as they are known by name: what all of them promise is promised.
    pub(super) scenarios: Vec<&'static Scenario>,
    is_durable: bool,
    /// What was promised.
    pub(super) promises: Vec<Verdict>,
    /// What was counted all the same.
    pub(super) counts: Vec<Verdict>,
    /// Operations that show how a promise was broken.
    pub(super) examples: Vec<(String, Operation)>,
}

fn judged(wrong: usize, of: usize, what: &str) -> String {
    format!("{wrong} of {of} {what}")
}

impl<'history> Verdicts<'history> {
    pub(super) fn new(history: &'history History) -> Self {
        let setting = &history.setting;
        let names = [&setting.scenario].into_iter().chain(&setting.also);
        let scenarios = names.filter_map(|name| scenario::find(name)).collect();
        let (promises, counts, examples) = Default::default();
        Self { history, scenarios, is_durable: setting.mode == Mode::InSync, promises, counts, examples }
    }

    pub(super) fn deployment(&self) -> Deployment {
        self.scenarios.first().map_or(Deployment::Sharded, |scenario| scenario.deployment())
    }

    pub(super) fn promise(&mut self, promise: &'static str, is_kept: bool, evidence: String) {
        self.promises.push(Verdict { promise, is_kept, evidence });
    }

    /// The same of what may be no promise in this run: then it is counted.
    pub(super) fn judge(
        &mut self,
        is_promised: bool,
        promise: &'static str,
        is_kept: bool,
        evidence: String,
    ) {
        let list = if is_promised { &mut self.promises } else { &mut self.counts };
        list.push(Verdict { promise, is_kept, evidence });
    }

    /// The same of what rests on leases, and so on clocks.
    fn promise_by_clocks(&mut self, promise: &'static str, is_kept: bool, evidence: String) {
        let is_promised = self.scenarios.iter().all(|scenario| scenario.bears_clocks());
        self.judge(is_promised, promise, is_kept, evidence);
    }

    /// The same of how long something took. What it may take is longer by the time for which the clients stood still themselves: if that is
    /// long, it excuses everything, and nothing can be said.
    pub(super) fn promise_in_time(&mut self, promise: &'static str, is_kept: bool, evidence: String) {
        self.judge(self.history.setting.stall <= STALL_MAX, promise, is_kept, evidence);
    }

    /// Whether there was a machine on which times mean something.
    pub(super) fn of_machine(&mut self) {
        let stall = self.history.setting.stall;
        let is_idle = stall <= STALL_MAX;
        let rest = if is_idle { "" } else { ": how long things took is not judged" };
        let evidence = format!("clients stood still for {} at most{rest}", seconds(stall));
        self.promise("the machine was not too busy for a judgement", is_idle, evidence);
    }

    /// These operations show what is wrong.
    pub(super) fn show(&mut self, what: &str, operations: impl Iterator<Item = Operation>) {
        self.examples.extend(operations.take(EXAMPLES).map(|operation| (what.to_owned(), operation)));
    }

    /// Whether nodes left in order, and in no other way.
    fn hands_over(&self) -> bool {
        !self.scenarios.is_empty() && self.scenarios.iter().all(|scenario| scenario.hands_over())
    }

    /// Whether all that was acknowledged is promised to stay.
    fn loses_nothing(&self) -> bool {
        let stops_in_order =
            matches!(self.scenarios[..], [only] if only.act == Act::Blackout(Blackout::Orderly));
        (self.is_durable && !self.loses_unsynced()) || self.hands_over() || stops_in_order
    }

    fn loses_unsynced(&self) -> bool {
        self.scenarios.iter().any(|scenario| scenario.loses_unsynced())
    }

    /// Whether clients were to do that.
    fn is_asked(&self, name: &str) -> bool {
        self.history.setting.workload.iter().any(|asked| asked == name)
    }

    fn exposed(&self) -> Exposed<'history> {
        let History { faults, setting, .. } = self.history;
        // The history does not say which side of a migration ran a forwarded write.
        let spares_source = proxy_port(&setting.options).is_none()
            && !self.scenarios.is_empty()
            && self.scenarios.iter().all(|scenario| scenario.act == Act::Move(Mishap::KillWinner));
        let before = if self.loses_unsynced() { FSYNC_BOUND } else { ASYNC_BOUND };
        let margins = (before, ASYNC_BOUND + setting.stall);
        Exposed { faults, shards: setting.shards, margins, spares_source }
    }

    /// What is left to judge of these.
    pub(super) fn held(&self, operations: &[Operation]) -> Vec<Operation> {
        if self.loses_nothing() { operations.to_vec() } else { self.exposed().operations(operations) }
    }

    /// The same of transactions.
    pub(super) fn held_transactions(&self, all: &[Transaction]) -> Vec<Transaction> {
        if self.loses_nothing() { all.to_vec() } else { self.exposed().transactions(all) }
    }

    pub(super) fn of_records(&mut self, loss: &loss::Findings) {
        let &loss::Findings { judged: read, unread, ref lost } = loss;
        let faults = self.history.faults.len();
        self.promise(
            "something was broken while clients were at work",
            faults > 0 && read > 0,
            format!("{faults} faults, {read} records"),
        );
        let evidence = judged(lost.len(), read, "records");
        let (promise, bound) = match self.loses_nothing() {
            true => ("no acknowledged write is lost", None),
            false if self.loses_unsynced() => {
                ("lost writes were acknowledged at most 1.25 s before the power failed", Some(FSYNC_BOUND))
            }
            false => (
                "lost writes were acknowledged at most 0.5 s before the fault began or 0.5 s after it",
                Some(ASYNC_BOUND),
            ),
        };
        let (exposed, stall) = (self.exposed(), self.history.setting.stall);
        let is_allowed = |lost: &loss::Lost| {
            let is_spared = |fault: usize| {
                exposed.spares_source && !exposed.hits_winner(&exposed.faults[fault], lost.write.node)
            };
            // A client hears an answer later than it was given.
            let is_near = |bound| lost.age <= bound && lost.after <= bound + stall;
            bound.is_some_and(is_near) && !lost.fault.is_some_and(is_spared)
        };
        let broken: Vec<_> = lost.iter().filter(|lost| !is_allowed(lost)).collect();
        self.promise(promise, broken.is_empty(), evidence);
        self.show_lost(&broken);
        if bound == Some(ASYNC_BOUND) {
            self.of_killed(lost);
        }
        let evidence = judged(unread, read + unread, "records not read");
        self.promise("every acknowledged record could be read back", unread == 0, evidence);
    }

    fn show_lost(&mut self, lost: &[&loss::Lost]) {
        self.examples.extend(lost.iter().take(EXAMPLES).map(|lost| {
            let fault = lost.fault.map_or("no fault".to_owned(), |fault| format!("fault {fault}"));
            (format!("lost to {fault}"), lost.write)
        }));
    }

    /// Who was killed and not cut off had replicas that kept up: what is lost with it was on its way.
    fn of_killed(&mut self, lost: &[loss::Lost]) {
        let lost: Vec<_> = lost.iter().filter(|lost| lost.by_kill).collect();
        let oldest = lost.iter().map(|lost| lost.age).max().unwrap_or(0);
        // Whoever should have told that the replicas lack something may have stood still as long as the clients.
        let allowed = KILLED_BOUND + self.history.setting.stall;
        let evidence = format!("{} of {}, {} allowed", seconds(oldest), lost.len(), seconds(allowed));
        let promise = "what is lost with a killed primary was on its way";
        self.promise_in_time(promise, oldest <= allowed, evidence);
        let older: Vec<_> = lost.into_iter().filter(|lost| lost.age > allowed).collect();
        self.show_lost(&older);
    }

    /// What was found of all of them, whatever was promised.
    pub(super) fn of_registers(&mut self, operations: &[Operation]) -> register::Findings {
        let all = register::check(operations);
        let held = match self.loses_nothing() {
            true => all.clone(),
            false => register::check(&self.held(operations)),
        };
        let evidence = judged(held.stale.len(), held.reads, "reads");
        self.promise_by_clocks("no read misses an acknowledged write", held.stale.is_empty(), evidence);
        let evidence = judged(all.impossible.len(), all.reads, "reads");
        self.promise("no read returns what was not written", all.impossible.is_empty(), evidence);
        let (unread, written) = register::unread(operations);
        let evidence = judged(unread, written, "registers not read");
        self.promise("every register could be looked at in the end", unread == 0, evidence);
        let stale = held.stale.iter().take(EXAMPLES);
        self.examples.extend(stale.map(|stale| (format!("stale by {}", seconds(stale.age)), stale.read)));
        self.show("never written", all.impossible.iter().copied());
        all
    }

    /// Whether clients did enough for all else to mean something.
    pub(super) fn of_clients(&mut self, operations: &[Operation], transactions: &[Transaction]) {
        let History { setting, faults, .. } = self.history;
        let asked = (operations, transactions);
        let (is_kept, evidence) = contested(asked, faults, setting.shards, |kind| self.is_asked(kind.name()));
        self.promise(
            "clients shared keys of every kind, and used them before and after faults",
            is_kept,
            evidence,
        );
        let leaves_former = |scenario: &Scenario| {
            matches!(
                scenario.act,
                Act::Stop
                    | Act::StopDrifting(_)
                    | Act::Cut(Shape::Isolate | Shape::Deaf)
                    | Act::Move(Mishap::StopSource)
            )
        };
        let Trials { replaced, reads } =
            trials(&self.direct(operations), faults, setting.shards, setting.moves, REPLACED_MIN);
        if replaced > 0 && self.scenarios.iter().any(|scenario| leaves_former(scenario)) {
            let evidence = format!("{reads} reads, of {replaced} that were replaced");
            self.promise("former primaries were asked for what others had changed", reads > 0, evidence);
        }
    }

    pub(super) fn of_owners(&mut self) {
        let History { setting, faults, epochs, holdings, operations, .. } = self.history;
        if epochs.is_empty() && holdings.is_empty() {
            let evidence = "nobody saw who leads".to_owned();
            self.promise("no two nodes acknowledge for a shard at a time", false, evidence);
        }
        if !epochs.is_empty() {
            let operations = &self.direct(&self.of_one_owner());
            let duals = owners::check(operations, faults, epochs, setting.shards, setting.moves);
            let first = duals.first().map_or(String::new(), |dual| {
                let owners::Dual { faults, group, write } = dual;
                let (node, at) = (write.node, seconds(write.to));
                format!(": after {faults} faults node {node} took a write of slots {group} at {at} that were another one's")
            });
            let evidence = format!("{} times{first}", duals.len());
            self.promise("no two nodes acknowledge for a shard at a time", duals.is_empty(), evidence);
            self.show(TWO_OWNERS, duals.into_iter().map(|dual| dual.write));
        }
        if !holdings.is_empty() && !self.moves_by_keys() {
            let duals = owners::check_slots(&self.direct(operations), holdings);
            let first = duals.first().map_or(String::new(), |(slot, owners, write)| {
                let (node, at) = (write.node, seconds(write.to));
                format!(": node {node} took a write of slot {slot} at {at}, and its owners were {owners:?}")
            });
            let evidence = judged(duals.len(), usize::from(SLOT_COUNT), "slots") + &first;
            self.promise("no two nodes acknowledge for a slot at a time", duals.is_empty(), evidence);
            self.show(TWO_OWNERS, duals.into_iter().map(|(.., write)| write));
        }
    }

    /// What was judged, what was found of lists in it, and which keys show what is wrong.
    pub(super) fn of_transactions(
        &mut self,
        all: &[Transaction],
    ) -> (Vec<Transaction>, append::Findings, Vec<Suspect>) {
        let held = self.held_transactions(all);
        let (lists, kinds) = (append::check(&held), Kinds::new(&held));
        for (promise, is_kept, evidence) in kinds.rows(&lists, |kind| self.is_asked(kind.name())) {
            self.promise_by_clocks(promise, is_kept, evidence);
        }
        let (missed, written) = unread(all);
        let promise = "whatever transactions wrote could be looked at in the end";
        self.promise(promise, missed == 0, judged(missed, written, "keys"));
        let suspects = kinds.suspects(&held);
        (held, lists, suspects)
    }

    pub(super) fn of_messages(&mut self) {
        let History { setting, publications, hearings, faults, .. } = self.history;
        let messages = delivery::check(publications, hearings, faults);
        if messages.judged > 0 || self.is_asked(MESSAGES) {
            let promise = "whoever listens hears every message once and in order while nothing is broken";
            let delivery::Findings { missing, twice, impossible, overtaken, .. } = messages;
            let first = messages.first_missing.map_or(String::new(), |(missed, listens_at)| {
                let (node, at) = (missed.node, seconds(missed.from));
                format!(
                    ": the first was published at node {node} after {at}, and not heard at node {listens_at}"
                )
            });
            // A node at which nobody hears anything any more since the first fault must not pass.
            let shows = messages.judged > 0 && (faults.is_empty() || messages.unheard.is_empty());
            let unheard =
                if shows { String::new() } else { format!(", none at nodes {:?}", messages.unheard) };
            let evidence = format!(
                "{missing} of {} messages missed ({} after a fault{unheard}), {twice} heard twice, {overtaken} overtaken, {impossible} invented{first}",
                messages.judged, messages.judged_late
            );
            self.promise(promise, messages.wrong() == 0 && shows, evidence);
            let (longest, allowed) = (messages.longest, delivery::LIMIT + setting.stall);
            let evidence = format!("{} at most, {} allowed", seconds(longest), seconds(allowed));
            let promise = "messages are heard within 5 s while nothing is broken";
            self.promise_in_time(promise, longest <= allowed, evidence);
        }
    }

    pub(super) fn of_metadata(&mut self) {
        let History { agreements, faults, .. } = self.history;
        if !agreements.is_empty() || self.is_asked(METADATA) {
            let findings = agreed::check(agreements);
            let (promise, is_kept, evidence) = kinds::agreed(&findings);
            let is_alive = agreed::is_alive(agreements, faults);
            let silent = if is_alive { "" } else { ", none to a client after the last fault" };
            self.promise(promise, is_kept && findings.judged > 0 && is_alive, evidence + silent);
        }
    }

    /// What was removed or given up since had been right until then.
    pub(super) fn of_forgotten(&mut self) {
        let lives = forgotten(self.history);
        if lives.is_empty() {
            return;
        }
        let (mut answers, mut flaws) = (0, Vec::new());
        for Life { operations, transactions } in lives {
            let (operations, transactions) = (self.held(&operations), self.held_transactions(&transactions));
            answers += operations.len() + transactions.len();
            let register::Findings { stale, impossible, .. } = register::check(&operations);
            flaws.extend((!stale.is_empty()).then_some("a read that misses a write"));
            flaws.extend((!impossible.is_empty()).then_some("a read of what was not written"));
            self.show("wrong before it was removed", stale.iter().map(|stale| stale.read).chain(impossible));
            let rows = Kinds::new(&transactions).rows(&append::check(&transactions), |_| false);
            flaws.extend(rows.into_iter().filter(|(_, is_kept, _)| !is_kept).map(|(promise, ..)| promise));
        }
        let promise = "what was removed or given up had been right until then";
        let first = flaws.first().map_or(String::new(), |flaw| format!(", the first: {flaw}"));
        self.promise_by_clocks(
            promise,
            flaws.is_empty(),
            format!("{} flaws in {answers} answers{first}", flaws.len()),
        );
    }

    /// What some faults promise alone.
    pub(super) fn of_faults(&mut self) {
        let History { setting, faults, operations, .. } = self.history;
        let flush::Findings { judged: read, returned, torn } =
            flush::check(operations, faults, setting.shards);
        if read > 0 {
            let evidence = judged(returned.len(), read, "records are there") + &format!(", {torn} torn");
            self.promise("FLUSHALL removes all of a node at once", returned.len() + torn == 0, evidence);
            let is_there = |read: &&Operation| read.action == Action::Read && read.value.is_some();
            let last = |key: Key| operations.iter().filter(is_there).rfind(|read| read.key == key).copied();
            self.show("there after a FLUSHALL", returned.into_iter().filter_map(last));
        }
        if faults.iter().any(|fault| fault.given_up.is_some()) {
            let (served, transactions) = served_without_copy(self.history);
            let promise = "a shard that has lost all copies serves nothing until an operator says so";
            let count = served.len() + transactions;
            self.promise(promise, count == 0, format!("{count} answers"));
            self.show("answered although no copy was left", served.into_iter());
        }
        if self.hands_over() {
            let errors = errors(self.history);
            let promise = "who makes way costs clients new connections and redirections, and no error";
            self.promise(promise, errors == 0, format!("{errors} errors"));
        }
    }

    /// What holds where a fault leaves a shard a single copy, or has a disk refuse something.
    pub(super) fn of_refusals(&mut self) {
        let faults = &self.history.faults;
        if self.is_durable && faults.iter().any(|fault| fault.alone.is_some()) {
            let written = written_alone(self.history);
            let acknowledged = written.iter().filter(|write| write.answer.effect() == Effect::Happened);
            let evidence =
                judged(acknowledged.clone().count(), written.len(), "writes that were asked of one");
            let promise = "a copy that is alone acknowledges no write";
            self.promise(promise, acknowledged.clone().next().is_none(), evidence);
            self.show("acknowledged by a single copy", acknowledged.copied());
        }
        let stopped: Vec<bool> = faults.iter().filter_map(|fault| fault.stopped).collect();
        if !stopped.is_empty() {
            let went_on = stopped.iter().filter(|stopped| !**stopped).count();
            let promise = "a node whose disk fails to write ends rather than go on";
            self.promise(promise, went_on == 0, judged(went_on, stopped.len(), "nodes went on"));
        }
    }

    pub(super) fn of_outages(&mut self, writes: &[outage::Outage]) {
        let History { setting, operations, faults, .. } = self.history;
        // Where two faults add up there is none. Where one waits for somebody to come back there is one only for who was not hit.
        let waits = self.scenarios.iter().any(|scenario| scenario.bound.is_none());
        let bound =
            self.scenarios.iter().map(|one| one.bound.unwrap_or(scenario::HITCH_MAX)).max().unwrap_or(0);
        if setting.target == Target::Nuthatch && !self.history.has_overlaps() && !self.scenarios.is_empty() {
            let reads = outage::check(operations, Action::Read, faults, setting.shards, setting.moves);
            let promises = [
                ("no slots are without writes for longer than the fault explains", writes),
                ("no slots are without reads for longer than the fault explains", &reads),
            ];
            let has_readers = self.deployment() != Deployment::Standby;
            for (promise, outages) in promises.into_iter().take(1 + usize::from(has_readers)) {
                let judged = |one: &outage::Outage| {
                    if waits { one.others } else { one.hit.max(one.others) }
                };
                let longest = outages.iter().map(judged).max().unwrap_or(0);
                // While the clients stood still nobody asked.
                let allowed = bound * 1000 + setting.stall;
                let evidence = format!("{} at most, {} allowed", seconds(longest), seconds(allowed));
                self.promise_in_time(promise, longest <= allowed, evidence);
            }
        }
    }

    pub(super) fn of_nodes(&mut self) {
        let History { setting, troubles, .. } = self.history;
        let allowed = self.scenarios.iter().map(|scenario| scenario.memory_max()).max().unwrap_or(1);
        let evidence = match setting.memory {
            0 => "the kernel reported no peak memory (VmHWM)".to_owned(),
            peak => format!("{} MiB at most, {allowed} GiB allowed", peak >> 10),
        };
        let is_kept = (1..=allowed << 20).contains(&setting.memory);
        self.promise("no node takes more memory than its data explains", is_kept, evidence);
        let whole = "the cluster became whole after each fault, no process ended, the copies are equal";
        self.promise(whole, troubles.is_empty(), format!("{} troubles", troubles.len()));
    }
}
