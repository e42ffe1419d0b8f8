//! All judges' findings on a run, and which promises were kept.
//!
//! What counts as kept depends on the mode. `insync` promises that no acknowledged write is lost and that everything is
//! linearizable. `async` promises that what is lost was acknowledged at most half a second before the fault began or half a second after
//! it, and that everything else is linearizable ([`exposed`]). Where clocks are further apart than leases bear, old reads are only counted.
//!
//! A run in which nothing was broken, or nothing written, keeps no promise: it shows nothing. Nor does one whose clients shared too few
//! keys ([`contested`]), or never asked a former primary that had lived on ([`former`]); nor one whose faults should have made another
//! node take over, and did not ([`successors`]).
//!
//! Neighbours: [`verdicts`] has the promises, [`calm`] those about the time between faults, [`numbers`] those that are about how long something
//! usually takes, or how much, `checkers` the judges, `report` and `page` tell people.

pub use self::kinds::Suspect;
use self::remembered::remembered;
use self::verdicts::Verdicts;
use super::checkers::{append, loss, outage, register};
use super::history::{Action, History, Micros, Operation};
use super::scenario::{self, Deployment};
use super::transaction::Transaction;
use crate::conformance::Trouble;

mod caches;
mod calm;
mod contested;
mod exposed;
mod former;
mod freshness;
mod keywise;
mod kinds;
mod numbers;
mod proxied;
mod refusals;
mod remembered;
mod standby;
mod successors;
mod verdicts;

/// What was promised, and whether it was kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    /// The promise.
    pub promise: &'static str,
    /// Whether it was kept.
    pub is_kept: bool,
    /// What it rests on.
    pub evidence: String,
}

/// See the module.
#[derive(Debug)]
pub struct Judgement {
    /// One for each promise.
    pub verdicts: Vec<Verdict>,
    /// What was counted without being promised.
    pub counts: Vec<Verdict>,
    /// Records.
    pub loss: loss::Findings,
    /// Registers.
    pub reads: register::Findings,
    /// Lists.
    pub lists: append::Findings,
    /// Keys of other kinds that show what is wrong.
    pub suspects: Vec<Suspect>,
    /// By fault.
    pub outages: Vec<outage::Outage>,
    /// Operations that show how a promise was broken, and what is wrong with them.
    pub examples: Vec<(String, Operation)>,
    /// The transactions that were judged: findings name them by their places here.
    pub transactions: Vec<Transaction>,
}

impl Judgement {
    /// Has all judges look at a history.
    pub fn new(history: &History) -> Self {
        let History { setting, faults, .. } = history;
        let (operations, transactions) = &remembered(history);
        let mut verdicts = Verdicts::new(history);
        let loss = loss::check(operations, faults, setting.shards);
        let outages =
            outage::check(&history.operations, Action::Write, faults, setting.shards, setting.moves);
        verdicts.of_records(&loss);
        let reads = verdicts.of_registers(operations);
        // Its clients only write, and half of them are refused.
        let has_standby = verdicts.deployment() == Deployment::Standby;
        if has_standby {
            verdicts.of_sides();
        } else {
            verdicts.of_clients(operations, transactions);
            verdicts.of_successors();
            verdicts.of_owners();
        }
        let (transactions, lists, suspects) = verdicts.of_transactions(transactions);
        verdicts.of_proxy(&transactions, &outages);
        verdicts.of_messages();
        verdicts.of_metadata();
        verdicts.of_caches();
        verdicts.of_freshness();
        verdicts.of_forgotten();
        verdicts.of_refusals();
        verdicts.of_outages(&outages);
        if has_standby {
            verdicts.of_healing();
        } else {
            verdicts.of_faults();
            verdicts.of_calm();
            verdicts.of_numbers(&outages);
        }
        verdicts.of_machine();
        verdicts.of_nodes();
        let Verdicts { promises, counts, examples, .. } = verdicts;
        Self { verdicts: promises, counts, loss, reads, lists, suspects, outages, examples, transactions }
    }

    /// The same of a history that was stored, perhaps long ago.
    ///
    /// # Errors
    /// If it names a scenario that there is not, or no more: nobody knows all that was promised.
    pub fn of_stored(history: &History) -> Result<Self, Trouble> {
        let mut names = [&history.setting.scenario].into_iter().chain(&history.setting.also);
        match names.find(|name| !scenario::is_known(name)) {
            Some(name) => Err(Trouble(format!(
                "the history is of a scenario {name:?}, and there is none of that name: `partition list` has those that can be judged"
            ))),
            None => Ok(Self::new(history)),
        }
    }

    /// Whether all promises were kept.
    pub fn is_good(&self) -> bool {
        self.verdicts.iter().all(|verdict| verdict.is_kept)
    }
}

/// What clients asked and heard, as judges look at it: without what was removed meanwhile, and in doubt where `async` may take it back.
pub fn judged(history: &History) -> (Vec<Operation>, Vec<Transaction>) {
    let ((operations, transactions), verdicts) = (remembered(history), Verdicts::new(history));
    (verdicts.held(&operations), verdicts.held_transactions(&transactions))
}

/// A time for people.
pub fn seconds(micros: Micros) -> String {
    format!("{:.3} s", micros as f64 / 1e6)
}

#[cfg(test)]
mod testing {
    use super::*;

    /// Whether the promise is kept that begins like that; none if nothing was promised.
    pub(super) fn is_kept(history: &History, promise: &str) -> Option<bool> {
        let judgement = Judgement::new(history);
        let mut verdicts = judgement.verdicts.into_iter();
        Some(verdicts.find(|verdict| verdict.promise.starts_with(promise))?.is_kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::checkers::testing::{read, setting, write};
    use crate::partition::history::{Answer, Blow, Fault, Means, Setting, Sight};
    use crate::partition::keys::Key;
    use crate::partition::messages::{Hearing, Publication};
    use crate::partition::target::Mode;

    /// Registers that two clients write and read before the faults of these tests and after them.
    fn shared() -> Vec<Operation> {
        let all = (101..104).flat_map(|key| [1_000_000, 6_000_000].map(|from| (Key(key), from)));
        let used = all.flat_map(|(key, from)| {
            let write =
                |client| Operation { key, client, ..write(from + u64::from(client), from, from + 10) };
            [write(1), write(2), Operation { key, ..read(Some(from + 2), from + 20, from + 30) }]
        });
        // One more is written and read all the time, so that nobody waits for that while nothing is broken.
        let beat = (0..14).map(|turn| (turn + 1, turn * 500_000));
        let beat = beat.flat_map(|(value, from)| {
            [write(value, from, from + 10), read(Some(value), from + 20, from + 30)]
        });
        let beat = beat.map(|operation| Operation { key: Key(100), ..operation });
        let last = (100..104).map(|key| {
            let value = if key == 100 { 14 } else { 6_000_002 };
            Operation { key: Key(key), client: 0, ..read(Some(value), 7_000_000, 7_000_010) }
        });
        used.chain(beat).chain(last).collect()
    }

    /// Whoever reads among these operations is the sweep.
    fn is_good(mode: Mode, operations: &[Operation], faults: &[Fault]) -> bool {
        let client = |action| if action == Action::Read { 0 } else { 1 };
        let operations = operations.iter().map(|one| Operation { client: client(one.action), ..*one });
        let operations: Vec<_> = operations.chain(shared()).collect();
        // Without a name there is no bound for outages.
        let history = History::new(Setting { mode, scenario: String::new(), ..setting("") });
        let epochs = vec![Sight { at: 0, group: 0, owner: 0, epoch: 1 }];
        let faults = faults.to_vec();
        Judgement::new(&History { operations, faults, epochs, ..history }).is_good()
    }

    #[test]
    fn a_run_without_a_peak_of_memory_fails() {
        for (memory, is_kept) in [(0, false), (1 << 20, true), (2 << 20, false)] {
            let history = History::new(Setting { memory, ..setting("kill") });
            assert_eq!(
                testing::is_kept(&history, "no node takes more memory"),
                Some(is_kept),
                "{memory} KiB"
            );
        }
    }

    #[test]
    fn a_run_that_shows_nothing_keeps_no_promise() {
        let faults = [Fault { shards: vec![0], from: 3_000_000, to: 4_000_000, ..Fault::default() }];
        let operations = [write(1, 10, 20), read(Some(1), 5_000_000, 5_000_001)];
        assert!(is_good(Mode::InSync, &operations, &faults));
        assert!(!is_good(Mode::InSync, &operations, &[]), "nothing was broken");
        assert!(!is_good(Mode::InSync, &[], &faults), "nothing was written");
    }

    #[test]
    fn a_stored_history_is_of_a_known_scenario() {
        let refused = |scenario: &str, also: &str| {
            let (scenario, also) = (scenario.to_owned(), vec![also.to_owned()]);
            let history = History::new(Setting { scenario, also, ..setting("") });
            Judgement::of_stored(&history).err().map(|trouble| trouble.0)
        };
        assert_eq!(refused("kill", "stop"), None);
        for (scenario, also) in [("murder", "stop"), ("kill", "murder")] {
            let why = refused(scenario, also).expect("nobody knows what it promises");
            assert!(why.contains(r#"a scenario "murder""#), "{why}");
        }
    }

    #[test]
    fn what_clients_were_to_do_must_have_been_judged() {
        let setting = Setting { scenario: String::new(), workload: vec!["set".to_owned()], ..setting("") };
        let judgement = Judgement::new(&History::new(setting));
        let is_missed = |verdict: &&Verdict| !verdict.is_kept && verdict.promise.starts_with("sets ");
        assert_eq!(judgement.verdicts.iter().filter(is_missed).count(), 1, "{:?}", judgement.verdicts);
    }

    #[test]
    fn messages_must_not_come_late() {
        let is_soon = |late: Micros| {
            let (from, to, answer) = (100, 200, Answer::Ok);
            let message = Publication { publisher: 1, node: 0, message: 1, from, to, answer };
            let heard = vec![(to + late, 1)];
            let hearing = Hearing { listens_at: 0, from: 0, to: 60_000_000, heard };
            let (publications, hearings) = (vec![message], vec![hearing]);
            let history = History { publications, hearings, ..History::new(setting("")) };
            let promises = ["messages are heard within 5 s", "whoever listens hears every message"];
            promises.map(|promise| testing::is_kept(&history, promise))
        };
        assert_eq!([5_000_000, 5_000_001].map(is_soon), [[Some(true); 2], [Some(false), Some(true)]]);
    }

    #[test]
    fn async_may_lose_what_was_written_just_before_a_fault_and_nothing_else() {
        let faults = [Fault { shards: vec![0], from: 3_000_000, to: 4_000_000, ..Fault::default() }];
        let lost = |written| {
            let operations = [write(1, written, written + 10), read(None, 5_000_000, 5_000_001)];
            [Mode::Async, Mode::InSync].map(|mode| is_good(mode, &operations, &faults))
        };
        assert_eq!((lost(2_900_000), lost(2_000_000)), ([true, false], [false, false]));
    }

    #[test]
    fn a_primary_that_is_cut_off_may_go_on_for_half_a_second_and_no_longer() {
        let is_allowed = |stall, heard| {
            let faults = vec![Fault { shards: vec![0], from: 1_000_000, to: 4_000_000, ..Fault::default() }];
            let operations = vec![write(1, 1_000_010, heard), read(None, 5_000_000, 5_000_001)];
            let setting = Setting { mode: Mode::Async, stall, ..setting("") };
            testing::is_kept(&History { operations, faults, ..History::new(setting) }, "lost writes were")
        };
        assert_eq!([1_500_000, 1_500_031].map(|heard| is_allowed(0, heard)), [Some(true), Some(false)]);
        assert_eq!(is_allowed(31, 1_500_031), Some(true), "the client heard it later than it was said");
    }

    #[test]
    fn a_killed_primary_loses_what_was_on_its_way() {
        let (shards, from, to) = (vec![0], 3_000_000, 4_000_000);
        let lost = |means, written| {
            let blows = vec![Blow { means, nodes: vec![0], shards: shards.clone(), from, to }];
            let faults = [Fault { shards: shards.clone(), from, to, blows, ..Fault::default() }];
            let operations = [write(1, written, written + 10), read(None, 5_000_000, 5_000_001)];
            is_good(Mode::Async, &operations, &faults)
        };
        assert_eq!([2_950_000, 2_800_000].map(|written| lost(Means::Kill, written)), [true, false]);
        assert!(lost(Means::Cut, 2_800_000), "its replicas may have heard nothing any more");
    }
}
