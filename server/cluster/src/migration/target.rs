//! The side that slots go to.
//!
//! Invariants: what it says it holds, its whole in-sync set holds, whatever durability clients ask for: a commit gives it the
//! only copy that counts. It proposes the commit only after the source has said what there is, which gives the slots up, and
//! all of it was found; from then on it takes nothing more.

use super::Limits;
use crate::mutation::Mutation;
use crate::replication::timing::Time;
use crate::topology::AbortReason;

/// What to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Nothing before something happens.
    Wait,
    /// Tell the source that the in-sync set holds the stream up to there.
    Hold(u64),
    /// Have the metadata group commit that the slots are this shard's.
    Commit,
    /// Ask for an abort.
    GiveUp(AbortReason),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Taking,
    /// All has come, and is as the source said.
    Granted,
    Over,
}

/// See the module.
#[derive(Debug, Clone)]
pub struct Target {
    limits: Limits,
    phase: Phase,
    failure: Option<AbortReason>,
    heard: Time,
    taken: u64,
    told: u64,
    /// The source has sent nothing, to hear whether this side is there.
    is_pinged: bool,
}

impl Target {
    /// One that has made a place for the slots, and told the source so.
    pub fn new(now: Time, limits: Limits) -> Self {
        Self { limits, phase: Phase::Taking, failure: None, heard: now, taken: 0, told: 0, is_pinged: false }
    }

    /// Records arrived that stand there in the stream: whether they are to be applied.
    #[must_use]
    pub fn take(&mut self, now: Time, start: u64, bytes: u64) -> bool {
        self.heard = now;
        match self.phase {
            Phase::Taking if start == self.taken || self.limits.rules.broken(Mutation::Gaps) => {
                self.taken = start + bytes;
                self.is_pinged |= bytes == 0;
                true
            }
            Phase::Taking => {
                self.fail(AbortReason::CopyDiffers);
                false
            }
            Phase::Granted | Phase::Over => self.limits.rules.broken(Mutation::LateRecords),
        }
    }

    /// It cannot go on, for that reason.
    pub fn fail(&mut self, reason: AbortReason) {
        self.failure.get_or_insert(reason);
    }

    /// Whether it has found a reason to abort.
    pub fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// The source has given the slots up: it has said where the stream ends and what they hold; whether it is `alike` here.
    pub fn conclude(&mut self, now: Time, end: u64, alike: bool) {
        self.heard = now;
        let alike = alike || self.limits.rules.broken(Mutation::AnyCopy);
        match self.phase == Phase::Taking && end == self.taken && alike {
            true => self.phase = Phase::Granted,
            false => self.fail(AbortReason::CopyDiffers),
        }
    }

    /// How much of the stream has arrived.
    pub fn taken(&self) -> u64 {
        self.taken
    }

    /// What to do next; `held`: up to where the whole in-sync set holds the stream.
    pub fn step(&mut self, now: Time, held: u64) -> Step {
        if self.phase == Phase::Over {
            return Step::Wait;
        }
        let is_silent = self.limits.is_silence(now.since(self.heard));
        if let Some(reason) = self.failure.or(is_silent.then_some(AbortReason::LinkLost)) {
            self.phase = Phase::Over;
            return Step::GiveUp(reason);
        }
        let rules = self.limits.rules;
        let held = if rules.broken(Mutation::Unheld) { self.taken } else { held };
        let is_granted = self.phase == Phase::Granted || rules.broken(Mutation::EarlyCommit);
        match self.phase {
            Phase::Taking | Phase::Granted if is_granted && held >= self.taken => {
                self.phase = Phase::Over;
                Step::Commit
            }
            Phase::Taking if held > self.told || self.is_pinged => {
                (self.told, self.is_pinged) = (held, false);
                Step::Hold(held)
            }
            Phase::Taking | Phase::Granted | Phase::Over => Step::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target() -> Target {
        Target::new(Time(0), Limits::default())
    }

    #[test]
    fn it_says_what_all_hold_and_commits_when_it_is_granted() {
        let mut target = target();
        assert!(target.take(Time(1), 0, 100) && target.take(Time(1), 100, 50));
        assert_eq!(target.step(Time(1), 0), Step::Wait);
        assert_eq!(target.step(Time(2), 100), Step::Hold(100));
        target.conclude(Time(3), 150, true);
        assert!(!target.take(Time(3), 150, 9), "nothing comes after the end");
        assert_eq!(target.step(Time(3), 149), Step::Wait, "a replica lacks some of it");
        assert_eq!(target.step(Time(5), 150), Step::Commit);
        assert_eq!(target.step(Time(9_999), 150), Step::Wait, "the log says what came of it");
    }

    #[test]
    fn what_does_not_fit_is_given_up() {
        let cases: [fn(&mut Target); 4] = [
            |target| assert!(!target.take(Time(2), 11, 5), "a gap"),
            |target| target.conclude(Time(2), 9, true),
            |target| target.conclude(Time(2), 10, false),
            |target| target.fail(AbortReason::CopyDiffers),
        ];
        for happens in cases {
            let mut target = target();
            assert!(target.take(Time(1), 0, 10));
            happens(&mut target);
            assert_eq!(target.step(Time(3), 10), Step::GiveUp(AbortReason::CopyDiffers));
            assert_eq!(target.step(Time(4), 10), Step::Wait);
        }
        assert_eq!(target().step(Time(5_000), 0), Step::GiveUp(AbortReason::LinkLost));
    }
}
