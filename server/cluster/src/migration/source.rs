//! The side that slots leave.
//!
//! Writers must not outrun the stream, or it would never end. The log goes before further keys, but what it takes from them is owed to them,
//! as is what is written ahead of the reading: as much again is read without a rest. When too much is unread or owed, writes to the slots wait
//! until it is sent ([`Source::brakes`]). So keys that do not rest have half of the stream, however narrow that is.
//!
//! Invariants: the gates are shut before it is said what there is, and stay so whatever this machine does afterwards; it is
//! said once, and gives the slots up to whoever finds it so; it asks for an abort once.

use super::Limits;
use crate::mutation::Mutation;
use crate::replication::timing::Time;
use crate::topology::AbortReason;
use crate::window::Window;

/// How many times [`Limits::window`] the window may grow to. Both nodes may have to buffer all of it.
const WINDOW_GROWTH: u64 = 4;

/// For how many milliseconds writers that are slowed down go on between two waits.
const RELEASE_MS: u64 = 2;

/// For how many milliseconds at a time they wait for keys, as long as less is owed to those each time.
const TURN_MS: u64 = 100;

/// After how many milliseconds in which the target has taken nothing they no longer wait for it.
const STUCK_MS: u64 = 250;

/// For how many bytes one reading counts: a sum has few, and is as much work.
const PIECE: u64 = 64 * 1024;

/// How often a source that rests says that it is there, within the time that it may be silent.
const PINGS: u64 = 5;

/// What the target says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Said {
    /// It has a place for the slots: records may come.
    Ready,
    /// Its whole in-sync set holds the stream up to there.
    Held(u64),
    /// It gives the migration up.
    Failed(AbortReason),
}

/// What is so at the source when it is asked for its next step.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Facts {
    /// All keys have been read; what remains is what the log brings.
    pub copied: bool,
    /// How many bytes of the log have not been read.
    pub unread: u64,
    /// How many bytes were written ahead of the reading, and not made up for.
    pub owed: u64,
    /// The gates are shut, and no command runs on the slots.
    pub shut: bool,
    /// Slots of another migration wait behind shut gates: nothing is to be in its way.
    pub others_wait: bool,
    /// Clients come before what is copied.
    pub rests: bool,
    /// The in-sync set lacks receipts from before the gates were shut. They stay with this shard, so a write that moved now could
    /// lose its receipt with this node, and be sent to the target again.
    pub awaits_receipts: bool,
}

/// What to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Nothing before something happens.
    Wait,
    /// Read on in the slots, and send it.
    Read,
    /// The same for what was written ahead of the reading, which earns no rest.
    MakeUp,
    /// Send what the log has next.
    Follow,
    /// Send no records at all, which the target answers: both are still there.
    Ping,
    /// Shut the gates of the slots.
    Shut,
    /// Say what the slots hold, and with it give them up: nothing comes after it.
    Conclude,
    /// Ask for an abort. Gates that are shut stay shut until it is decided.
    GiveUp(AbortReason),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Greeting,
    /// With the time since when all keys are read.
    Sending(Option<Time>),
    Shutting,
    Granted,
    Over,
}

/// See the module.
#[derive(Debug, Clone)]
pub struct Source {
    limits: Limits,
    phase: Phase,
    failure: Option<AbortReason>,
    heard: Time,
    pinged: Time,
    /// Since when writers wait, or go on between two waits.
    brake: (bool, Time),
    /// Too much of the log was waiting, and not all of it was read since.
    is_behind: bool,
    /// How much was waiting when writers were last let go in the midst of that.
    released: Option<u64>,
    /// From where on the stream has only what the log brought, if it ends so.
    followed: Option<u64>,
    /// What is sent now goes before keys whose turn it was.
    displaces: bool,
    /// How many bytes did, and were not made up for.
    displaced: u64,
    /// When the target last took something, or was given something after it had all.
    advanced: Time,
    /// When the gates were to be shut.
    shut: Time,
    sent: u64,
    held: u64,
    window: Window,
    /// Up to where a few bytes may be much work for the target, which is not to fall into the pause: sums, the end of a long record.
    heavy: u64,
    /// A place in the stream, and when it was sent.
    probe: Option<(u64, Time)>,
    /// How long the last one took to be held.
    round_trip_ms: u64,
}

impl Source {
    /// One that has just greeted the target.
    pub fn new(now: Time, limits: Limits) -> Self {
        Self {
            limits,
            phase: Phase::Greeting,
            failure: None,
            heard: now,
            pinged: now,
            brake: (false, now),
            is_behind: false,
            released: None,
            followed: None,
            displaces: false,
            displaced: 0,
            advanced: now,
            shut: now,
            sent: 0,
            held: 0,
            window: Window::new(now, limits.window),
            heavy: 0,
            probe: None,
            round_trip_ms: 0,
        }
    }

    /// So many bytes more were sent.
    pub fn note_sent(&mut self, now: Time, bytes: u64) {
        if self.sent == self.held {
            self.advanced = now;
        }
        if self.displaces {
            self.displaced += bytes;
        }
        self.sent += bytes;
        self.window.note_sent(now, self.sent);
        // Only one long record is so far beyond the window.
        if self.phase == Phase::Sending(None) || self.sent - self.held > 2 * self.window() {
            self.heavy = self.sent;
        }
        if self.probe.is_none() && bytes > 0 {
            self.probe = Some((self.sent, now));
        }
    }

    /// The last step has read so many bytes of keys. It counted as one piece, and may have been many.
    pub fn note_read(&mut self, bytes: u64) {
        self.displaced = self.displaced.saturating_sub(bytes.saturating_sub(PIECE));
    }

    /// The connection to the target is gone.
    pub fn lose(&mut self) {
        self.failure.get_or_insert(AbortReason::LinkLost);
    }

    /// The target has said something.
    pub fn hear(&mut self, now: Time, said: Said) {
        self.heard = now;
        match said {
            Said::Ready if self.phase == Phase::Greeting => self.phase = Phase::Sending(None),
            Said::Held(end) if end <= self.sent => {
                self.window.note_acked(now, end);
                if end > self.held {
                    (self.held, self.advanced) = (end, now);
                }
                if let Some((_, sent)) = self.probe.filter(|(place, _)| *place <= self.held) {
                    self.round_trip_ms = now.since(sent);
                    self.probe = None;
                }
            }
            Said::Failed(reason) => _ = self.failure.get_or_insert(reason),
            // Out of its turn: whatever it is, it does not mean this migration as it stands.
            Said::Ready | Said::Held(_) => _ = self.failure.get_or_insert(AbortReason::CopyDiffers),
        }
    }

    /// How much was sent, and how much of it the target holds.
    pub fn progress(&self) -> (u64, u64) {
        (self.sent, self.held)
    }

    /// Whether the gates are shut, or about to be.
    pub fn is_pausing(&self) -> bool {
        match self.phase {
            Phase::Greeting | Phase::Sending(_) => false,
            Phase::Shutting | Phase::Granted | Phase::Over => true,
        }
    }

    /// What to do next. To be asked again when it is done, when something was heard, and as time goes by.
    pub fn step(&mut self, now: Time, facts: &Facts) -> Step {
        if let Some(reason) = self.give_up(now) {
            return Step::GiveUp(reason);
        }
        self.displaces = false;
        let rules = self.limits.rules;
        match self.phase {
            Phase::Sending(_) if facts.others_wait => Step::Wait,
            Phase::Sending(_) if !facts.copied => self.copy(now, facts),
            Phase::Sending(since) => self.catch_up(now, since.unwrap_or(now), facts),
            Phase::Shutting if !facts.shut && !rules.broken(Mutation::GrantUnshut) => Step::Wait,
            Phase::Shutting if facts.unread > 0 && !rules.broken(Mutation::EarlyEnd) => Step::Follow,
            Phase::Shutting if facts.awaits_receipts => Step::Wait,
            Phase::Shutting => {
                self.phase = Phase::Granted;
                Step::Conclude
            }
            Phase::Greeting | Phase::Granted | Phase::Over => Step::Wait,
        }
    }

    /// Why an abort is to be asked for now, if it is: for who cannot get done with a step.
    pub fn give_up(&mut self, now: Time) -> Option<AbortReason> {
        self.obstacle(now).inspect(|_| self.phase = Phase::Over)
    }

    /// Whether writes to the slots are to wait now, so that the stream catches up. To be asked with each step.
    pub fn brakes(&mut self, now: Time, facts: &Facts) -> bool {
        let Phase::Sending(following) = self.phase else { return false };
        let is_late = following.is_some_and(|since| now.since(since) >= self.limits.patience_ms);
        let Limits { lag, behind, brake_ms, .. } = self.limits;
        let backlog = facts.unread.saturating_sub(lag) + self.owed(facts).saturating_sub(lag);
        // Until keys have had their turn; if there are no more, until the gates are shut.
        self.is_behind = backlog > behind || (self.is_behind && (backlog > 0 || facts.copied));
        let (was_on, since) = self.brake;
        // A target that is gone looks like a slow one for seconds: nobody waits all that time.
        let is_stuck = now.since(self.advanced) >= STUCK_MS;
        let gains = !facts.copied && facts.unread <= lag && self.released.is_none_or(|then| backlog < then);
        let is_due = match (was_on, now.since(since)) {
            (true, waited) => !((is_stuck && waited >= brake_ms) || (gains && waited >= TURN_MS)),
            (false, free) => free >= RELEASE_MS,
        };
        let is_on = is_due && (is_late || self.is_behind);
        self.released = (was_on && !is_on).then_some(backlog).or(self.released).filter(|_| self.is_behind);
        if is_on != was_on {
            self.brake = (is_on, now);
        }
        is_on
    }

    /// How many bytes of keys are to be read without a rest.
    fn owed(&self, facts: &Facts) -> u64 {
        if facts.copied { 0 } else { facts.owed.max(self.displaced) }
    }

    fn window(&self) -> u64 {
        self.window.size(self.limits.window.saturating_mul(WINDOW_GROWTH))
    }

    fn has_room(&self) -> bool {
        self.sent - self.held < self.window()
    }

    /// The log has a window of its own behind the last keys: most of it may be about other slots, and it is not kept for long.
    fn follow(&mut self) -> Step {
        let from = self.held.max(*self.followed.get_or_insert(self.sent));
        if self.sent - from < self.window() { Step::Follow } else { Step::Wait }
    }

    /// The next step while keys are still to be read.
    fn copy(&mut self, now: Time, facts: &Facts) -> Step {
        let is_quiet = now.since(self.heard.max(self.pinged)) >= self.limits.silence_ms / PINGS;
        if is_quiet && self.sent == self.held {
            self.pinged = now;
            Step::Ping
        } else if facts.unread > self.limits.lag {
            self.displaces = !facts.rests;
            self.follow()
        } else if !self.has_room() || (facts.rests && self.owed(facts) <= self.limits.lag) {
            Step::Wait
        } else {
            (self.followed, self.displaced) = (None, self.displaced.saturating_sub(PIECE));
            if facts.owed > self.limits.lag { Step::MakeUp } else { Step::Read }
        }
    }

    /// The same when all are read, as they have been since then.
    fn catch_up(&mut self, now: Time, since: Time, facts: &Facts) -> Step {
        self.phase = Phase::Sending(Some(since));
        let Limits { lag, drain_ms, patience_ms, .. } = self.limits;
        let (missing, waited) = (facts.unread + self.sent - self.held, now.since(since));
        // How long the last round trip took says nothing where nothing is on its way.
        let is_quick = missing == 0 || self.round_trip_ms <= drain_ms;
        let is_near = missing <= lag && (is_quick || waited >= patience_ms);
        if self.held >= self.heavy && (is_near || waited >= 2 * patience_ms) {
            (self.phase, self.shut) = (Phase::Shutting, now);
            Step::Shut
        } else if facts.unread > 0 {
            self.follow()
        } else {
            Step::Wait
        }
    }

    /// Why it cannot go on, unless that was said.
    fn obstacle(&self, now: Time) -> Option<AbortReason> {
        if self.phase == Phase::Over {
            return None;
        }
        let is_silent = self.limits.is_silence(now.since(self.heard));
        let is_overdue = self.is_pausing()
            && now.since(self.shut) >= self.limits.pause_ms
            && !self.limits.rules.broken(Mutation::EndlessPause);
        // A target that hears of the commit first has no more to say, and one that finds something else asks for the abort.
        let failure = self.failure.filter(|_| self.phase != Phase::Granted);
        failure
            .or(is_overdue.then_some(AbortReason::PauseOverrun))
            .or(is_silent.then_some(AbortReason::LinkLost))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COPYING: Facts = Facts {
        copied: false,
        unread: 0,
        owed: 0,
        shut: false,
        others_wait: false,
        rests: false,
        awaits_receipts: false,
    };
    const FOLLOWING: Facts = Facts { copied: true, ..COPYING };
    const SHUT: Facts = Facts { shut: true, ..FOLLOWING };

    fn ready() -> Source {
        let mut source = Source::new(Time(0), Limits::default());
        assert_eq!(source.step(Time(1), &COPYING), Step::Wait);
        source.hear(Time(2), Said::Ready);
        source
    }

    /// One that has shut its gates at 10.
    fn shutting() -> Source {
        let mut source = ready();
        assert_eq!(source.step(Time(10), &FOLLOWING), Step::Shut);
        source
    }

    #[test]
    fn slots_are_given_up_when_all_is_said() {
        let mut source = ready();
        assert_eq!(source.step(Time(3), &COPYING), Step::Read);
        source.note_sent(Time(3), 100);
        source.hear(Time(5), Said::Held(100));
        assert_eq!(source.progress(), (100, 100));
        assert_eq!(source.step(Time(6), &FOLLOWING), Step::Shut);
        assert_eq!(source.step(Time(6), &FOLLOWING), Step::Wait, "commands run still");
        assert_eq!(source.step(Time(7), &Facts { unread: 9, ..SHUT }), Step::Follow);
        assert_eq!(source.step(Time(8), &SHUT), Step::Conclude);
        assert_eq!(source.step(Time(8), &SHUT), Step::Wait);
        source.lose();
        assert_eq!(source.step(Time(9), &SHUT), Step::Wait, "the target may have heard of the commit");
    }

    #[test]
    fn uncommitted_receipts_delay_only_the_conclusion() {
        let mut source = shutting();
        let uncommitted = Facts { awaits_receipts: true, ..SHUT };
        assert_eq!(source.step(Time(11), &Facts { unread: 9, ..uncommitted }), Step::Follow);
        assert_eq!(source.step(Time(12), &uncommitted), Step::Wait);
        assert_eq!(source.clone().step(Time(13), &SHUT), Step::Conclude);
        assert_eq!(source.step(Time(260), &uncommitted), Step::GiveUp(AbortReason::PauseOverrun));
    }

    #[test]
    fn only_so_much_is_on_its_way() {
        let mut source = ready();
        source.note_sent(Time(3), Limits::default().window);
        assert_eq!(source.step(Time(4), &COPYING), Step::Wait);
        source.hear(Time(5), Said::Held(1));
        assert_eq!(source.step(Time(5), &COPYING), Step::Read);
        for first in [Facts { others_wait: true, ..COPYING }, Facts { rests: true, ..COPYING }] {
            assert_eq!(source.step(Time(5), &first), Step::Wait);
        }
    }

    #[test]
    fn the_window_grows_for_a_distant_target() {
        let mut source = ready();
        for now in (0..10).map(|round| Time(3 + 20 * round)) {
            source.hear(now, Said::Held(source.sent));
            while source.step(now, &COPYING) == Step::Read {
                source.note_sent(now, PIECE);
            }
        }
        assert_eq!(source.sent - source.held, WINDOW_GROWTH * Limits::default().window);
    }

    #[test]
    fn gates_are_shut_when_little_is_missing_or_patience_ends() {
        let mut source = ready();
        let far = Facts { unread: Limits::default().lag + 1, ..FOLLOWING };
        assert_eq!(source.step(Time(3), &far), Step::Follow);
        assert_eq!(source.step(Time(4), &Facts { others_wait: true, ..FOLLOWING }), Step::Wait);
        source.note_sent(Time(5), 10);
        source.hear(Time(90), Said::Held(10));
        let little = Facts { unread: 1, ..FOLLOWING };
        assert_eq!(source.step(Time(90), &little), Step::Follow, "it would take too long");
        assert!(!source.brakes(Time(2_002), &far) && source.brakes(Time(2_003), &far));
        assert_eq!(source.step(Time(2_003), &far), Step::Follow);
        assert_eq!(source.clone().step(Time(2_004), &little), Step::Shut);
        assert_eq!(source.step(Time(4_003), &far), Step::Shut);
    }

    #[test]
    fn a_pause_that_takes_too_long_is_given_up_once_whatever_was_reached() {
        for granted in [false, true] {
            let mut source = shutting();
            let facts = if granted { SHUT } else { FOLLOWING };
            assert_eq!(source.step(Time(11), &facts) == Step::Conclude, granted);
            assert_eq!(source.step(Time(259), &facts), Step::Wait);
            assert_eq!(source.step(Time(260), &facts), Step::GiveUp(AbortReason::PauseOverrun));
            assert_eq!(source.step(Time(9_999), &facts), Step::Wait);
            assert!(source.is_pausing(), "the log says what came of it");
        }
    }

    #[test]
    fn whatever_goes_wrong_ends_it() {
        type Case = (fn(&mut Source), AbortReason);
        let cases: [Case; 4] = [
            (Source::lose, AbortReason::LinkLost),
            (|source| source.hear(Time(9), Said::Failed(AbortReason::TargetFull)), AbortReason::TargetFull),
            (|source| source.hear(Time(9), Said::Held(1)), AbortReason::CopyDiffers),
            (|source| source.hear(Time(9), Said::Ready), AbortReason::CopyDiffers),
        ];
        for (happens, reason) in cases {
            let mut source = ready();
            happens(&mut source);
            assert_eq!(source.step(Time(10), &COPYING), Step::GiveUp(reason));
            assert_eq!(source.step(Time(11), &COPYING), Step::Wait);
        }
        let mut silent = ready();
        assert_eq!(silent.step(Time(5_002), &COPYING), Step::GiveUp(AbortReason::LinkLost));
    }

    /// The target takes a piece in each millisecond, and writers make so many.
    #[test]
    fn keys_have_half_of_the_stream_however_fast_writers_are() {
        const PIECES: u64 = 1_000;
        for written in [1, 5, 100] {
            let (mut source, limits) = (ready(), Limits::default());
            let (mut facts, mut pieces, mut wrote) = (COPYING, PIECES, 2);
            for now in (3..).map(Time) {
                assert!(facts.unread < 4 * limits.behind, "{written}, {now:?}: {facts:?}");
                assert!(now.0 < 3 * PIECES + if facts.copied { limits.patience_ms } else { 0 }, "{written}");
                if !source.brakes(now, &facts) {
                    (facts.unread, wrote) = (facts.unread + written * PIECE, now.0);
                }
                assert!(now.0 - wrote < PIECES / 2, "{written}: writers have their turns too");
                match source.step(now, &facts) {
                    Step::Read | Step::MakeUp => pieces -= 1,
                    Step::Follow => facts.unread -= PIECE,
                    Step::Shut => break,
                    other @ (Step::Wait | Step::Ping | Step::Conclude | Step::GiveUp(_)) => {
                        panic!("{other:?}")
                    }
                }
                facts.copied = pieces == 0;
                source.note_sent(now, PIECE);
                source.hear(now, Said::Held(source.progress().0));
            }
            assert!(facts.unread <= limits.lag);
        }
    }

    #[test]
    fn writers_are_not_stopped_for_a_target_that_takes_nothing() {
        let (mut source, far) = (ready(), Facts { unread: 2 * Limits::default().behind, ..COPYING });
        source.note_sent(Time(10), PIECE);
        let free = (10..280).filter(|&now| !source.brakes(Time(now), &far));
        assert_eq!(Vec::from_iter(free), [260, 261, 277, 278]);
    }

    #[test]
    fn a_source_that_rests_passes_the_log_on_and_says_that_it_is_there() {
        let (mut source, rests) = (ready(), Facts { rests: true, ..COPYING });
        assert_eq!(source.step(Time(3), &Facts { unread: 1 << 20, ..rests }), Step::Follow);
        for now in (1..20).map(|second| Time(second * 1_000 + 2)) {
            assert_eq!([(); 2].map(|()| source.step(now, &rests)), [Step::Ping, Step::Wait]);
            source.hear(now, Said::Held(0));
        }
    }

    #[test]
    fn what_is_written_ahead_of_the_reading_is_made_up_for() {
        let (mut source, Limits { lag, behind, .. }) = (ready(), Limits::default());
        let owing = |owed| Facts { owed, rests: true, ..COPYING };
        assert_eq!(source.step(Time(3), &owing(lag)), Step::Wait);
        assert_eq!(source.step(Time(3), &owing(lag + 1)), Step::MakeUp);
        assert!(!source.brakes(Time(3), &owing(lag + 1)));
        assert!(source.brakes(Time(3), &owing(2 * behind)));
        assert!(!source.brakes(Time(4), &owing(lag)));
    }

    #[test]
    fn gates_stay_open_until_the_copy_and_long_records_are_held_to_their_last_byte() {
        let far = Facts { unread: 100 << 20, ..FOLLOWING };
        for (facts, bytes) in [(COPYING, 30), (far, far.unread)] {
            let mut source = ready();
            source.step(Time(3), &facts);
            source.note_sent(Time(3), bytes);
            source.hear(Time(9_000), Said::Held(bytes - 1));
            assert_eq!(source.step(Time(9_000), &FOLLOWING), Step::Wait);
            source.hear(Time(9_001), Said::Held(bytes));
            assert_eq!(source.step(Time(9_001), &FOLLOWING), Step::Shut);
        }
    }

    #[test]
    fn writers_have_turns_while_what_one_large_write_owes_shrinks() {
        let (mut source, mut free) = (ready(), Vec::new());
        for now in 10..300 {
            if !source.brakes(Time(now), &Facts { owed: (500 - now) * PIECE, ..COPYING }) {
                free.push(now);
            }
            source.note_sent(Time(now), PIECE);
            source.hear(Time(now), Said::Held(source.progress().0));
        }
        assert_eq!(free, [110, 111, 212, 213]);
        assert!(source.brakes(Time(400), &Facts { owed: 500 * PIECE, ..COPYING }), "it has grown");
    }

    #[test]
    fn the_log_has_a_window_of_its_own_and_what_it_displaces_earns_rest() {
        let (mut source, Limits { window, .. }) = (ready(), Limits::default());
        let far = Facts { unread: 9 * window, ..COPYING };
        source.note_sent(Time(3), 100 * window);
        assert_eq!(source.step(Time(4), &far), Step::Follow, "it may all be about other slots");
        source.note_sent(Time(4), window);
        assert_eq!(source.step(Time(4), &far), Step::Wait);
        source.hear(Time(5), Said::Held(101 * window));
        assert_eq!(source.step(Time(5), &Facts { rests: true, ..COPYING }), Step::Read);
    }
}
