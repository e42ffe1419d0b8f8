//! Numbers that the list of fault scenarios asks for, beside the longest outage: how long something usually takes, and how much memory.
//!
//! Whatever is usual is judged by its median. On a machine that has more to do than it can, one time of many says little about the server, and
//! half of them do.

use super::seconds;
use super::verdicts::Verdicts;
use crate::partition::checkers::healing;
use crate::partition::checkers::outage::{Outage, percentile};
use crate::partition::history::{Fault, Measure, Micros};
use crate::partition::scenario::{Act, Scenario, Shape};
use crate::partition::target::Target;

/// How long half of all takeovers may take.
const TAKEOVER: Micros = 1_250_000;

/// Of how many takeovers it can be said what is usual: a short run on a busy machine has fewer.
const TAKEOVERS_MIN: usize = 5;

/// For how long half of all planned switches may leave a shard without writes.
const SWITCH: Micros = 500_000;

/// Below how many elections a minute must stay where all voters reach a majority.
const ELECTIONS: f64 = 6.0;

/// How long a metadata group may be without a leader, half of the times that it loses one.
const SUCCESSION: Micros = 2_500_000;

/// After how long behind shut gates a source gives up.
const PAUSE_BUDGET: Micros = 250_000;

/// How much more than `maxmemory` a primary may take while a replica copies it, in percent.
const MEMORY: u64 = 25;

impl Verdicts<'_> {
    /// What is measured by each fault's outage, and what was measured meanwhile.
    pub(super) fn of_numbers(&mut self, outages: &[Outage]) {
        if self.history.setting.target != Target::Nuthatch {
            return;
        }
        let is_all = |is_it: fn(&Scenario) -> bool| {
            !self.scenarios.is_empty() && self.scenarios.iter().all(|scenario| is_it(scenario))
        };
        let is_kill = is_all(|scenario| matches!(scenario.act, Act::Kill | Act::Rolling));
        let is_switch = is_all(Scenario::hands_over);
        let is_ring = is_all(|scenario| scenario.act == Act::Cut(Shape::Ring));
        let pauses = self.pauses(outages);
        if is_kill {
            if pauses.len() >= TAKEOVERS_MIN && !self.history.has_overlaps() {
                self.of_median("half of all takeovers take no more than 1.25 s", pauses, TAKEOVER);
            }
        } else if is_switch {
            self.of_median(
                "half of all planned switches pause writes for no more than 0.5 s",
                pauses,
                SWITCH,
            );
        }
        if is_ring {
            self.of_elections();
        }
        self.of_healing();
        let successions = self.measured(Measure::LEAD_MOVED).map(|millis| millis * 1000).collect();
        let promise = "half of the times the metadata group has a new leader within 2.5 s";
        self.of_median(promise, successions, SUCCESSION);
        let stops = self.measured(Measure::STOPPED_BEFORE_CUT).map(|millis| millis * 1000).collect();
        self.of_median("half of the cuts came before the migration could be given up", stops, PAUSE_BUDGET);
        if let Some(most) = self.measured(Measure::MEMORY_OVER).max() {
            let promise =
                "a replica that copies a full primary costs that no more than a quarter of its memory";
            self.promise(promise, most <= MEMORY, format!("{most} % at most"));
        }
    }

    pub(super) fn of_healing(&mut self) {
        if let Some((longest, fault)) = healing::check(&self.history.faults) {
            // While the clients stood still, so did whoever looked.
            let allowed = healing::LIMIT + self.history.setting.stall;
            let evidence =
                format!("{} at most, after fault {fault}, {} allowed", seconds(longest), seconds(allowed));
            let promise = "when a fault is mended, the cluster is whole again within 10 s";
            self.promise_in_time(promise, longest <= allowed, evidence);
        }
    }

    fn of_elections(&mut self) {
        let length = self.history.operations.iter().map(|operation| operation.to).max().unwrap_or(0);
        let (elections, minutes) = (self.history.setting.tally.terms, length as f64 / 60e6);
        // A short run may have had its one by chance.
        let is_kept = (elections as f64) < ELECTIONS * minutes.max(1.0);
        let evidence = format!("{elections} in {minutes:.1} minutes");
        self.promise("the metadata group elects fewer than six leaders a minute", is_kept, evidence);
    }

    pub(super) fn measured(&self, figure: &str) -> impl Iterator<Item = u64> {
        let of_figure = self.history.measures.iter().filter(move |measure| measure.figure == figure);
        of_figure.map(|measure| measure.amount)
    }

    /// For how long shards were without writes when they had a new owner.
    fn pauses(&self, outages: &[Outage]) -> Vec<Micros> {
        let has_new_owner = |fault: &Fault| {
            let time = fault.from..=fault.healthy.unwrap_or(fault.to);
            self.history
                .epochs
                .iter()
                .any(|sight| time.contains(&sight.at) && fault.shards.contains(&sight.group))
        };
        let faults = self.history.faults.iter().zip(outages);
        faults.filter(|(fault, _)| has_new_owner(fault)).map(|(_, outage)| outage.hit).collect()
    }

    /// Nothing is promised of what never came about.
    fn of_median(&mut self, promise: &'static str, mut times: Vec<Micros>, limit: Micros) {
        times.sort_unstable();
        if !times.is_empty() {
            let (median, allowed) = (percentile(&times, 50), limit + self.history.setting.stall);
            let (count, longest) = (times.len(), percentile(&times, 100));
            let [median_told, longest, allowed_told] = [median, longest, allowed].map(seconds);
            let evidence = format!("{median_told} of {count}, {longest} at most, {allowed_told} allowed");
            self.promise_in_time(promise, median <= allowed, evidence);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::partition::checkers::testing::{setting, write};
    use crate::partition::history::{Fault, History, Measure, Setting, Sight};
    use crate::partition::judgement::testing::is_kept;
    use crate::partition::target::Target;

    /// Takeovers that took so many milliseconds, three of each, in a run of that scenario.
    fn takeovers(scenario: &str, millis: [u64; 2]) -> History {
        let mut history = History::new(Setting { scenario: scenario.to_owned(), ..setting("") });
        for (turn, millis) in (1u64..).zip(millis.repeat(3)) {
            let (from, end) = (turn * 10_000_000, turn * 10_000_000 + millis * 1000);
            history.operations.extend([write(turn, from - 10, from), write(turn, end - 10, end)]);
            history.epochs.push(Sight { at: end - 5, group: 0, owner: 0, epoch: turn });
            let shards = vec![0];
            history.faults.push(Fault { shards, from, to: end, healthy: Some(end), ..Fault::default() });
        }
        history
    }

    #[test]
    fn one_long_takeover_is_not_what_is_usual() {
        let promise = "half of all takeovers";
        assert_eq!(is_kept(&takeovers("kill", [900, 2000]), promise), Some(true));
        assert_eq!(is_kept(&takeovers("kill", [1900, 2000]), promise), Some(false));
        assert_eq!(is_kept(&takeovers("stop", [1900, 2000]), promise), None);
        let without_owners = History { epochs: Vec::new(), ..takeovers("kill", [1900, 2000]) };
        assert_eq!(is_kept(&without_owners, promise), None);
    }

    #[test]
    fn a_machine_that_stands_still_excuses_nothing() {
        let judge = |stall, promise| {
            let mut history = takeovers("kill", [1900, 2000]);
            history.setting.stall = stall;
            is_kept(&history, promise)
        };
        let promises =
            ["the machine was not too busy", "half of all takeovers", "no slots are without writes"];
        let judge = |stall| promises.map(|promise| judge(stall, promise));
        assert_eq!(judge(500_000), [Some(true), Some(false), Some(true)]);
        assert_eq!(judge(1_000_000), [Some(true); 3]);
        assert_eq!(judge(60_000_000), [Some(false), None, None]);
    }

    #[test]
    fn a_planned_switch_takes_less() {
        let promise = "half of all planned switches";
        assert_eq!(is_kept(&takeovers("retire", [400, 900]), promise), Some(true));
        assert_eq!(is_kept(&takeovers("retire", [800, 900]), promise), Some(false));
    }

    #[test]
    fn none_of_them_pauses_writes_for_more_than_a_second() {
        let promise = "no slots are without writes";
        assert_eq!(is_kept(&takeovers("switch", [100, 1000]), promise), Some(true));
        assert_eq!(is_kept(&takeovers("switch", [100, 1001]), promise), Some(false));
    }

    #[test]
    fn slots_that_go_anywhere_are_not_without_writes_for_long_either() {
        let is_short = |millis| {
            let mut history = takeovers("move-any", [millis; 2]);
            history.operations.truncate(2);
            history.faults.truncate(1);
            is_kept(&history, "no slots are without writes")
        };
        assert_eq!([10_000, 10_001].map(is_short), [true, false].map(Some));
    }

    #[test]
    fn a_cluster_is_soon_whole_again() {
        let is_soon = |healed: u64, target| {
            let (from, to) = (1_000_000, 3_000_000);
            let faults = vec![Fault { from, to, healthy: Some(to + healed), ..Fault::default() }];
            let history = History { faults, ..History::new(Setting { target, ..setting("") }) };
            is_kept(&history, "when a fault is mended, the cluster is whole again")
        };
        let times = [10_000_000, 10_000_001];
        assert_eq!(times.map(|healed| is_soon(healed, Target::Nuthatch)), [true, false].map(Some));
        assert_eq!(times.map(|healed| is_soon(healed, Target::Redis)), [None; 2], "it has no such limit");
    }

    #[test]
    fn who_reaches_a_majority_need_not_elect_again_and_again() {
        let elect = |terms, minutes: u64| {
            let mut setting = Setting { scenario: "ring".to_owned(), ..setting("") };
            setting.tally.terms = terms;
            let operations = vec![write(1, 0, minutes * 60_000_000)];
            let history = History { operations, ..History::new(setting) };
            is_kept(&history, "the metadata group elects")
        };
        assert_eq!(
            [elect(5, 1), elect(6, 1), elect(11, 2), elect(12, 2)],
            [true, false, true, false].map(Some)
        );
        assert_eq!(elect(1, 0), Some(true));
    }

    #[test]
    fn what_was_measured_has_limits() {
        let with = |figure: &str, amount| {
            let measures = vec![Measure { figure: figure.to_owned(), amount }];
            History { measures, ..History::new(setting("")) }
        };
        let copied = |percent| is_kept(&with(Measure::MEMORY_OVER, percent), "a replica that copies");
        assert_eq!((copied(25), copied(26)), (Some(true), Some(false)));
        let led = |millis| is_kept(&with(Measure::LEAD_MOVED, millis), "half of the times the metadata");
        assert_eq!((led(2500), led(2501)), (Some(true), Some(false)));
    }
}
