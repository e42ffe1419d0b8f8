//! Whether faults did what they are for: whoever takes a primary away for long must see another node take over. A run in which nobody does
//! shows nothing, however good it looks.

use super::verdicts::Verdicts;
use crate::partition::history::{Fault, History, Micros, Sight};
use crate::partition::scenario::{Act, Mishap, Scenario, Shape};
use crate::partition::target::Target;

/// For how long a primary that lives on must be away, in microseconds, for a busy machine to have replaced it.
const AWAY_MIN: Micros = 2_000_000;

/// Whether a scenario's faults leave a shard to another node; and whether those must last for that, because the primary lives on.
fn replaces(scenario: &Scenario) -> Option<bool> {
    match scenario.act {
        Act::Kill
        | Act::KillTwo
        | Act::Restart
        | Act::Rolling
        | Act::Retire
        | Act::Switch
        | Act::KillLeader
        | Act::Move(Mishap::KillSource | Mishap::KillTarget | Mishap::KillWinner) => Some(false),
        Act::Regroup
        | Act::Stop
        | Act::StopDrifting(_)
        | Act::Cut(Shape::Isolate | Shape::Deaf | Shape::Minority)
        | Act::Move(Mishap::StopSource) => {
            let is_long = scenario.hold.as_micros() >= u128::from(AWAY_MIN);
            is_long.then_some(true)
        }
        // All who could take over are gone, or nobody needs to, or only now and then.
        Act::LoseAll
        | Act::Blackout(_)
        | Act::StopReplica
        | Act::StopLeader
        | Act::Starve
        | Act::Cut(
            Shape::Replicas
            | Shape::Others
            | Shape::Mute
            | Shape::Islands
            | Shape::Ring
            | Shape::Bridge
            | Shape::Flap
            | Shape::Slow
            | Shape::Breaking
            | Shape::Narrow,
        )
        | Act::Move(
            Mishap::Cut
            | Mishap::Quorum
            | Mishap::Blackout
            | Mishap::Bulk
            | Mishap::Watch
            | Mishap::Meddle
            | Mishap::Full,
        )
        | Act::Grow
        | Act::Disk(_)
        | Act::Clock => None,
    }
}

/// During how many of these faults a shard that was hit had a new owner.
fn successions<'a>(history: &History, faults: impl Iterator<Item = &'a Fault>) -> usize {
    let shards = history.setting.shards;
    let mut sights: Vec<&Sight> = history.epochs.iter().filter(|sight| sight.group < shards).collect();
    sights.sort_unstable_by_key(|sight| (sight.group, sight.epoch, sight.at));
    let is_new = |pair: &&[&Sight]| pair[0].group == pair[1].group && pair[0].owner != pair[1].owner;
    let new: Vec<&Sight> = sights.windows(2).filter(is_new).map(|pair| pair[1]).collect();
    let replaces = |fault: &&Fault| {
        let time = fault.from..=fault.healthy.unwrap_or(Micros::MAX);
        let is_hit = |shard| fault.shards.is_empty() || fault.shards.contains(&shard);
        new.iter().any(|sight| time.contains(&sight.at) && is_hit(sight.group))
    };
    faults.filter(replaces).count()
}

impl Verdicts<'_> {
    pub(super) fn of_successors(&mut self) {
        let must_last: Vec<bool> = self.scenarios.iter().filter_map(|scenario| replaces(scenario)).collect();
        let least = if must_last.contains(&false) { 0 } else { AWAY_MIN };
        let lasting = self.history.faults.iter().filter(|fault| fault.to - fault.from >= least);
        let count = lasting.clone().count();
        if must_last.is_empty() || count == 0 {
            return;
        }
        let replaced = successions(self.history, lasting);
        let evidence = format!("{replaced} of {count} faults");
        // How soon others notice is for them to say, and a fault may be over by then.
        let is_promised = self.history.setting.target == Target::Nuthatch;
        self.judge(
            is_promised,
            "another node takes over from a primary that is taken away",
            replaced > 0,
            evidence,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::checkers::testing::setting;
    use crate::partition::history::Setting;
    use crate::partition::judgement::testing::is_kept;

    /// A run of that scenario with a fault of so many seconds, after which that node owned the shard in a new epoch.
    fn run(scenario: &str, seconds: u64, owner: usize) -> History {
        let setting = Setting { scenario: scenario.to_owned(), ..setting("") };
        let (from, to) = (1_000_000, 1_000_000 + seconds * 1_000_000);
        let fault = Fault { shards: vec![0], from, to, healthy: Some(to + 10), ..Fault::default() };
        let epochs = vec![
            Sight { at: 10, group: 0, owner: 0, epoch: 1 },
            Sight { at: from + 10, group: 0, owner, epoch: 2 },
        ];
        History { faults: vec![fault], epochs, ..History::new(setting) }
    }

    #[test]
    fn a_fault_that_takes_a_primary_away_has_a_successor() {
        let is_kept = |history: &History| is_kept(history, "another node takes over");
        for scenario in ["kill", "restart", "stop", "isolate", "deaf", "kill-leader", "move-stop"] {
            let judged = [1, 0].map(|owner| is_kept(&run(scenario, 3, owner)));
            assert_eq!(judged, [Some(true), Some(false)], "{scenario}");
        }
        assert_eq!(is_kept(&run("kill", 0, 0)), Some(false), "it is gone, for however short a time");
        assert_eq!(is_kept(&run("stop", 1, 0)), None, "it was back too soon");
        assert_eq!(is_kept(&run("cut-others", 3, 0)), None, "it is to stay");
    }
}
