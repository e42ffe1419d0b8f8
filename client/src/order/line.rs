//! The unfinished calls of one task, and the rules for when each may be sent.
//!
//! Calls that share a [`Lane`] start in order. A call need not wait for the replies of earlier ones if it follows them onto
//! their connection, or if all of them only read. A server may then refuse one call and run the next: a later read is repeated
//! after the retry, and a later write overtakes the refused call, which fails.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::task::Waker;

use foldhash::HashMap;
use nuthatch_proto::slot::Slot;
use smallvec::SmallVec;

use super::job::Detach;

/// With more calls than this, a task that cannot follow its earlier ones gets a connection for calls of any kind.
const CROWD: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Lane {
    /// Its calls come after all earlier calls, and before all later ones.
    All,
    /// The primary of a deployment that is not sharded, whichever node that is.
    Primary,
    Node(usize),
    /// Keeps a key's order while its slot moves between nodes.
    Slot(Slot),
}

/// The connection that an attempt is on.
#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) connection: u64,
    /// Its lease, if it is not in a pool.
    pub(crate) lease: Option<Weak<dyn Any + Send + Sync>>,
}

/// Runs when a call can no longer take effect, before the next one starts.
pub(crate) type OnEnd = Box<dyn FnOnce() + Send>;

/// What a call is ordered by.
#[derive(Default)]
pub(crate) struct Scope {
    /// Without one, only its slots count.
    pub(crate) home: Option<Lane>,
    /// The version of the slot map that chose its home.
    pub(crate) map_version: u64,
    pub(crate) slots: SmallVec<[Slot; 1]>,
    /// Finds all slots of a call with several keys. Most calls never need them.
    pub(crate) find_slots: Option<Box<dyn FnOnce() -> Vec<Slot> + Send>>,
    pub(crate) only_reads: bool,
    pub(crate) on_end: Option<OnEnd>,
}

impl Scope {
    pub(crate) fn all() -> Self {
        Self { home: Some(Lane::All), ..Self::default() }
    }

    fn has_slots(&self) -> bool {
        !self.slots.is_empty() || self.find_slots.is_some()
    }

    fn resolve_slots(&mut self) {
        if let Some(find) = self.find_slots.take() {
            self.slots = find().into();
            self.slots.sort_unstable();
            self.slots.dedup();
        }
    }
}

/// The permission for one attempt.
#[derive(Clone, Default)]
pub(crate) struct Turn {
    /// The connection of the call before it.
    pub(crate) link: Option<Link>,
    /// Whether it must use that connection. A read only prefers that of an earlier read.
    pub(crate) must_follow: bool,
    pub(crate) home: Option<Lane>,
    /// Whether other calls share a lane with it.
    pub(crate) has_company: bool,
    /// See [`CROWD`].
    pub(crate) leads_crowd: bool,
}

pub(super) enum State {
    Waiting {
        may_follow: bool,
    },
    /// An attempt is under way. Without a link, no call can follow it.
    Sent(Option<Link>),
    /// Other calls ignore it.
    Aside,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    WaitingRead,
    WaitingWrite,
    SentRead,
    SentWrite,
}

use Phase::{SentRead, SentWrite, WaitingRead, WaitingWrite};

const PHASES: [Phase; 4] = [WaitingRead, WaitingWrite, SentRead, SentWrite];

/// Numbers are even. A call's position is its number, except that the calls in an enclosure share the odd one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    position: u64,
    number: u64,
}

const FIRST: Place = Place { position: 0, number: 0 };
const LAST: Place = Place { position: u64::MAX, number: u64::MAX };

pub(super) struct Call {
    scope: Scope,
    place: Place,
    pub(super) state: State,
    pub(super) holds: usize,
    /// Whether its ticket was dropped.
    has_ended: bool,
    waker: Option<Waker>,
    job: Option<Weak<dyn Detach>>,
}

impl Call {
    fn phase(&self) -> Option<Phase> {
        match self.state {
            State::Waiting { .. } => Some(if self.scope.only_reads { WaitingRead } else { WaitingWrite }),
            State::Sent(_) => Some(if self.scope.only_reads { SentRead } else { SentWrite }),
            State::Aside => None,
        }
    }

    fn lanes(&self, depth: Depth) -> impl Iterator<Item = Lane> {
        let slots = if depth == Depth::Slots { &self.scope.slots[..] } else { &[] };
        let home = self.scope.home.filter(|_| depth != Depth::Nothing);
        home.into_iter().chain(slots.iter().copied().map(Lane::Slot))
    }

    fn link(&self) -> Option<&Link> {
        if let State::Sent(link) = &self.state { link.as_ref() } else { None }
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

/// Which lanes are in the index. A single call needs none, and slots matter only once they may have different homes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Depth {
    #[default]
    Nothing,
    Homes,
    Slots,
}

#[derive(Default)]
pub(super) struct Line {
    /// By number.
    calls: BTreeMap<u64, Call>,
    index: BTreeSet<(Lane, Phase, Place)>,
    depth: Depth,
    /// The last write that may have run while an earlier call was unfinished.
    written: HashMap<Lane, Place>,
    last_number: u64,
    /// The jobs up to this number are detached.
    last_detached: u64,
    /// No attempt has ended a call since the last refusal. Calls are sent one by one, so that none is overtaken when the server recovers.
    is_recovering: bool,
}

impl Line {
    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    pub(super) fn insert(
        &mut self,
        mut scope: Scope,
        position: Option<u64>,
        job: Option<Weak<dyn Detach>>,
    ) -> u64 {
        if let Some((_, previous)) = self.calls.last_key_value() {
            let is_homeless = |scope: &Scope| scope.home.is_none() && scope.has_slots();
            let homes_agree = previous.scope.map_version == scope.map_version
                && !is_homeless(&previous.scope)
                && !is_homeless(&scope);
            self.deepen(if homes_agree { Depth::Homes } else { Depth::Slots });
        }
        if self.depth == Depth::Slots {
            scope.resolve_slots();
        }
        self.last_number += 2;
        let number = self.last_number;
        let place = Place { position: position.unwrap_or(number), number };
        let call = Call { scope, place, state: State::Aside, holds: 0, has_ended: false, waker: None, job };
        self.calls.insert(number, call);
        self.update(number, |call| call.state = State::Waiting { may_follow: true });
        number
    }

    fn deepen(&mut self, depth: Depth) {
        if depth <= self.depth {
            return;
        }
        self.depth = depth;
        for call in self.calls.values_mut() {
            if depth == Depth::Slots {
                call.scope.resolve_slots();
            }
            if let Some(phase) = call.phase() {
                self.index.extend(call.lanes(depth).map(|lane| (lane, phase, call.place)));
            }
        }
    }

    /// The calls of a lane and a phase between two places, which are left out.
    fn between(
        &self,
        lane: Lane,
        phase: Phase,
        from: Place,
        to: Place,
    ) -> impl DoubleEndedIterator<Item = Place> {
        let places = self.index.range((lane, phase, from)..(lane, phase, to));
        places.map(|&(_, _, place)| place).filter(move |&place| place != from)
    }

    fn has(&self, lane: Lane, phases: &[Phase], from: Place, to: Place) -> bool {
        phases.iter().any(|&phase| self.between(lane, phase, from, to).next().is_some())
    }

    fn link_at(&self, place: Place) -> Option<&Link> {
        self.calls.get(&place.number)?.link()
    }

    /// The turn that the call can have now.
    fn turn_of(&self, call: &Call) -> Option<Turn> {
        let mut turn = Turn { home: call.scope.home, ..Turn::default() };
        if call.holds > 0 {
            return None;
        }
        if self.depth == Depth::Nothing {
            return Some(turn);
        }
        let place = call.place;
        if self.has(Lane::All, &[WaitingWrite], FIRST, place) {
            return None;
        }
        let conflicts: &[Phase] = if call.scope.only_reads { &[SentWrite] } else { &[SentRead, SentWrite] };
        for lane in call.lanes(self.depth) {
            // Later calls have been sent only if this one is a retry, or is in an enclosure.
            if self.has(lane, &[WaitingRead, WaitingWrite], FIRST, place)
                || self.has(lane, conflicts, place, LAST)
            {
                return None;
            }
            // Whatever was sent before the last write is on its connection.
            let last_write = self.between(lane, SentWrite, FIRST, place).next_back();
            let mut reads = self.between(lane, SentRead, last_write.unwrap_or(FIRST), place).rev();
            if call.scope.only_reads && !turn.must_follow {
                turn.link = reads.next().and_then(|read| self.link_at(read)).cloned();
            }
            for earlier in reads.take_while(|_| !call.scope.only_reads).chain(last_write) {
                let link = self.link_at(earlier)?;
                let other = turn.link.replace(link.clone()).filter(|_| turn.must_follow);
                if other.is_some_and(|other| other.connection != link.connection) {
                    return None;
                }
                turn.must_follow = true;
            }
            turn.has_company |= turn.must_follow || self.has(lane, &[WaitingRead, WaitingWrite], place, LAST);
        }
        let may_follow = matches!(call.state, State::Waiting { may_follow: true });
        turn.leads_crowd = !may_follow && self.calls.len() > CROWD;
        (!turn.must_follow || (may_follow && !self.is_recovering)).then_some(turn)
    }

    pub(super) fn take_turn(&mut self, number: u64) -> Option<Turn> {
        let turn = self.turn_of(self.calls.get(&number)?)?;
        self.update(number, |call| call.state = State::Sent(None));
        Some(turn)
    }

    /// Whether the earlier calls that it conflicts with have ended.
    pub(super) fn is_first(&self, number: u64) -> bool {
        let Some(call) = self.calls.get(&number) else { return true };
        if call.scope.home == Some(Lane::All) {
            return !self.calls.values().any(|other| other.place < call.place && other.phase().is_some());
        }
        self.turn_of(call).is_some_and(|turn| !turn.must_follow)
    }

    /// `None` until the earlier writes have seen their replies.
    pub(super) fn has_missed_write(&self, number: u64) -> Option<bool> {
        let call = self.calls.get(&number)?;
        let follows = |phase| call.lanes(self.depth).any(|lane| self.has(lane, &[phase], FIRST, call.place));
        (!follows(SentWrite)).then(|| follows(WaitingWrite))
    }

    /// Has the call woken when it may be able to go on. Returns the jobs to detach.
    pub(super) fn wait(&mut self, number: u64, waker: &Waker) -> Vec<Weak<dyn Detach>> {
        if let Some(call) = self.calls.get_mut(&number) {
            call.waker = Some(waker.clone());
        }
        let attached = self.calls.range_mut(self.last_detached + 1..);
        self.last_detached = self.last_number;
        attached.filter_map(|(_, call)| call.job.take()).collect()
    }

    pub(super) fn retry(&mut self, number: u64) {
        self.is_recovering = true;
        self.update(number, |call| call.state = State::Waiting { may_follow: true });
    }

    pub(super) fn move_to(&mut self, number: u64, home: Lane) {
        if self.calls.get(&number).is_some_and(|call| call.scope.has_slots()) {
            self.deepen(Depth::Slots);
        }
        self.update(number, |call| call.state = State::Aside);
        self.update(number, |call| {
            call.scope.home = Some(home);
            call.state = State::Waiting { may_follow: true };
        });
    }

    pub(super) fn note_written(&mut self, number: u64, slots: &[Slot]) {
        let Some(call) = self.calls.get(&number) else { return };
        for lane in slots.iter().copied().map(Lane::Slot) {
            let last = self.written.entry(lane).or_insert(call.place);
            *last = call.place.max(*last);
        }
    }

    /// A read is overtaken only within its slots, and so is a write in a sharded cluster.
    pub(super) fn is_overtaken(&self, number: u64, slots: &[Slot], writes: bool) -> bool {
        let Some(call) = self.calls.get(&number) else { return false };
        let lanes = slots.iter().copied().map(Lane::Slot).chain(call.scope.home.filter(|_| writes));
        // A call in an enclosure is placed before writes that had run when it was made.
        lanes
            .filter_map(|lane| self.written.get(&lane))
            .any(|last| *last > call.place && last.number > number)
    }

    /// The call's ticket was dropped.
    pub(super) fn end(&mut self, number: u64, may_have_run: bool) {
        let Some(call) = self.calls.get(&number) else { return };
        let (place, is_write) = (call.place, call.phase() == Some(SentWrite));
        if matches!(call.state, State::Sent(_)) && may_have_run {
            self.is_recovering = false;
        }
        let overtakes = is_write
            && may_have_run
            && call.lanes(self.depth).any(|lane| self.has(lane, &PHASES, FIRST, place));
        if overtakes && let Some(call) = self.calls.get_mut(&number) {
            call.scope.resolve_slots();
            let slots = call.scope.slots.clone();
            if call.scope.home == Some(Lane::Primary) {
                let last = self.written.entry(Lane::Primary).or_insert(place);
                *last = place.max(*last);
            }
            self.note_written(number, &slots);
        }
        self.update(number, |call| {
            call.has_ended = true;
            // A blocking command that was given up can still take what a later call writes.
            if matches!(call.state, State::Aside) && call.holds > 0 {
                call.state = State::Waiting { may_follow: false };
            }
        });
    }

    /// Changes a call, removes it if it is over, and wakes those that may be able to go on. Only a call that is aside may
    /// change its lanes.
    pub(super) fn update(&mut self, number: u64, change: impl FnOnce(&mut Call)) {
        let Some(call) = self.calls.get_mut(&number) else { return };
        let before = call.phase();
        change(call);
        call.wake();
        let is_over = call.has_ended && call.holds == 0;
        if self.depth != Depth::Nothing {
            let after = call.phase().filter(|_| !is_over);
            let lanes = SmallVec::<[Lane; 2]>::from_iter(call.lanes(self.depth));
            for &lane in lanes.iter().filter(|_| before != after) {
                if let Some(phase) = before {
                    self.index.remove(&(lane, phase, call.place));
                }
                self.index.extend(after.map(|phase| (lane, phase, call.place)));
            }
            self.wake_first(&lanes);
        }
        if is_over && let Some(on_end) = self.calls.remove(&number).and_then(|call| call.scope.on_end) {
            on_end();
        }
        if self.calls.is_empty() {
            self.depth = Depth::Nothing;
            self.written = HashMap::default();
            self.last_detached = 0;
            self.is_recovering = false;
        }
    }

    /// Each woken call that goes on wakes the next.
    fn wake_first(&mut self, lanes: &[Lane]) {
        if self.last_detached == 0 {
            return;
        }
        if lanes.contains(&Lane::All) {
            return self.calls.values_mut().for_each(Call::wake);
        }
        let phases = lanes.iter().flat_map(|&lane| PHASES.map(|phase| (lane, phase)));
        for (lane, phase) in phases.chain([(Lane::All, WaitingWrite)]) {
            let first = self.between(lane, phase, FIRST, LAST).next();
            if let Some(call) = first.and_then(|place| self.calls.get_mut(&place.number)) {
                call.wake();
            }
        }
    }
}
