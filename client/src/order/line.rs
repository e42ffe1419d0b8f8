//! The unfinished calls of one task, and the rules for when each may be sent.
//!
//! Calls that share a [`Lane`] start in order. A call need not wait for the replies of earlier ones if it follows them onto
//! their connection, or if all of them only read. A server may then refuse one call and run the next: a later read is repeated
//! after the retry, and a later write overtakes the refused call, which fails.

use std::any::Any;
use std::sync::Weak;
use std::task::Waker;

use foldhash::HashMap;
use nuthatch_proto::slot::Slot;
use smallvec::SmallVec;

use super::index::Phase::{self, SentRead, SentWrite, WaitingRead, WaitingWrite};
use super::index::{Index, Place};
use super::job::Detach;

/// With more calls than this, a task that cannot follow its earlier ones gets a connection for calls of any kind.
const CROWD: usize = 8;
/// The number of the first call in an empty line.
pub(super) const FIRST_NUMBER: u64 = 2;
/// An empty line keeps tables up to this size for the next calls.
const CAPACITY_KEPT: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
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
    /// It encloses calls that the user's task drives.
    pub(crate) may_stall: bool,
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

const WAITING: &[Phase] = &[WaitingRead, WaitingWrite];

pub(super) struct Call {
    scope: Scope,
    place: Place,
    pub(super) state: State,
    pub(super) holds: usize,
    /// Whether its ticket was dropped.
    has_ended: bool,
    /// Whether it has enclosed a call since it was last checked for a stall.
    is_active: bool,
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

    fn reindex(
        &self,
        before: Option<Phase>,
        after: Option<Phase>,
        depth: Depth,
        lanes: &mut HashMap<Lane, Index>,
    ) {
        for lane in self.lanes(depth) {
            let index = lanes.entry(lane).or_default();
            if let Some(phase) = before {
                index.remove(phase, self.place);
            }
            if let Some(phase) = after {
                index.insert(phase, self.place);
            }
        }
    }

    fn run_on_end(&mut self) {
        if let Some(on_end) = self.scope.on_end.take() {
            on_end();
        }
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
    calls: HashMap<u64, Call>,
    depth: Depth,
    last_number: u64,
    /// The jobs up to this number are detached, if a call has waited at all.
    last_detached: Option<u64>,
    /// No attempt has succeeded since the last refusal. Calls are sent one by one, so that none is overtaken when the server recovers.
    is_recovering: bool,
    /// The version of the slot map that chose the homes of all calls, if each has one.
    map_version: Option<u64>,
    lanes: HashMap<Lane, Index>,
    /// The last write that may have run while an earlier call was unfinished.
    written: HashMap<Lane, Place>,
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
        let map_version = (scope.home.is_some() || !scope.has_slots()).then_some(scope.map_version);
        if self.is_empty() {
            self.map_version = map_version;
        } else {
            let homes_agree = map_version.is_some() && map_version == self.map_version;
            self.deepen(if homes_agree { Depth::Homes } else { Depth::Slots });
        }
        if self.depth == Depth::Slots {
            scope.resolve_slots();
        }
        self.last_number += 2;
        let number = self.last_number;
        let place = Place { position: position.unwrap_or(number), number };
        let state = State::Waiting { may_follow: true };
        let call =
            Call { scope, place, state, holds: 0, has_ended: false, is_active: true, waker: None, job };
        if self.depth != Depth::Nothing {
            call.reindex(None, call.phase(), self.depth, &mut self.lanes);
        }
        self.calls.insert(number, call);
        if let Some(outer) = position.and_then(|position| self.calls.get_mut(&(position + 1))) {
            outer.is_active = true;
        }
        number
    }

    fn deepen(&mut self, depth: Depth) {
        if depth <= self.depth {
            return;
        }
        self.depth = depth;
        let mut calls = SmallVec::<[_; 1]>::from_iter(self.calls.values_mut());
        calls.sort_unstable_by_key(|call| call.place);
        for call in calls {
            if depth == Depth::Slots {
                call.scope.resolve_slots();
            }
            call.reindex(None, call.phase(), depth, &mut self.lanes);
        }
    }

    fn lanes_of<'a>(&'a self, call: &'a Call) -> impl Iterator<Item = &'a Index> {
        call.lanes(self.depth).filter_map(|lane| self.lanes.get(&lane))
    }

    fn link_at(&self, place: Place) -> Option<&Link> {
        let State::Sent(link) = &self.calls.get(&place.number)?.state else { return None };
        link.as_ref()
    }

    /// The turn that the call can have now.
    fn turn_of(&self, call: &Call) -> Option<Turn> {
        let (place, only_reads) = (call.place, call.scope.only_reads);
        let mut turn = Turn { home: call.scope.home, ..Turn::default() };
        let is_barred = self.lanes.get(&Lane::All).is_some_and(|all| all.has_before(WAITING, place));
        if call.holds > 0 || is_barred {
            return None;
        }
        let conflicts: &[Phase] = if only_reads { &[SentWrite] } else { &[SentRead, SentWrite] };
        for lane in self.lanes_of(call) {
            // Later calls have been sent only if this one is a retry, or is in an enclosure.
            if lane.has_before(WAITING, place) || lane.has_after(conflicts, place) {
                return None;
            }
            if only_reads && !turn.must_follow {
                turn.link = lane.before(SentRead, place).next().and_then(|read| self.link_at(read)).cloned();
            }
            // Whatever was sent before the last write is on its connection.
            let last_write = lane.before(SentWrite, place).next();
            let reads =
                lane.before(SentRead, place).take_while(|&read| !only_reads && Some(read) > last_write);
            for earlier in reads.chain(last_write) {
                let link = self.link_at(earlier)?;
                let other = turn.link.replace(link.clone()).filter(|_| turn.must_follow);
                if other.is_some_and(|other| other.connection != link.connection) {
                    return None;
                }
                turn.must_follow = true;
            }
            turn.has_company |= turn.must_follow || lane.has_after(WAITING, place);
        }
        let may_follow = matches!(call.state, State::Waiting { may_follow: true });
        turn.leads_crowd = !may_follow && self.calls.len() > CROWD;
        (!turn.must_follow || (may_follow && !self.is_recovering)).then_some(turn)
    }

    pub(super) fn take_turn(&mut self, number: u64) -> Option<Turn> {
        if self.depth == Depth::Nothing {
            let call = self.calls.get_mut(&number).filter(|call| call.holds == 0)?;
            call.state = State::Sent(None);
            return Some(Turn { home: call.scope.home, ..Turn::default() });
        }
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
        let follows = |phase| self.lanes_of(call).any(|lane| lane.has_before(&[phase], call.place));
        (!follows(SentWrite)).then(|| follows(WaitingWrite))
    }

    /// Has the call woken when it may be able to go on. Returns the jobs to detach.
    pub(super) fn wait(&mut self, number: u64, waker: &Waker) -> Vec<Weak<dyn Detach>> {
        if let Some(call) = self.calls.get_mut(&number) {
            call.waker = Some(waker.clone());
        }
        match self.last_detached.replace(self.last_number) {
            Some(last) => (last + 1..=self.last_number)
                .filter_map(|number| self.calls.get_mut(&number)?.job.take())
                .collect(),
            None => self.calls.values_mut().filter_map(|call| call.job.take()).collect(),
        }
    }

    /// Returns whether the call has stalled. If so, all that can stall step aside, because the next would hold up the line again.
    pub(super) fn end_stall(&mut self, number: u64) -> bool {
        let encloses_call = self.calls.values().any(|call| call.place.position == number - 1);
        let Some(call) = self.calls.get_mut(&number).filter(|call| call.phase().is_some()) else {
            return true;
        };
        if std::mem::replace(&mut call.is_active, encloses_call) || encloses_call {
            return false;
        }
        let numbers = self.calls.iter().filter(|(_, call)| call.scope.may_stall).map(|(&number, _)| number);
        for number in Vec::from_iter(numbers) {
            self.update(number, |call| call.state = State::Aside);
        }
        true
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

    pub(super) fn note_written(&mut self, number: u64, lanes: impl Iterator<Item = Lane>) {
        let Some(call) = self.calls.get(&number) else { return };
        for lane in lanes {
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

    /// Notes that the call's attempt, if it has one, was its last and may have run.
    fn conclude(&mut self, number: u64) {
        let Some(call) = self.calls.get(&number).filter(|call| matches!(call.state, State::Sent(_))) else {
            return;
        };
        self.is_recovering = false;
        let overtakes = !call.scope.only_reads
            && self.lanes_of(call).flat_map(Index::firsts).any(|first| first < call.place);
        if overtakes && let Some(Call { scope, .. }) = self.calls.get_mut(&number) {
            scope.resolve_slots();
            let primary = scope.home.filter(|&home| home == Lane::Primary);
            let lanes = scope.slots.clone().into_iter().map(Lane::Slot).chain(primary);
            self.note_written(number, lanes);
        }
    }

    /// One of the call's holds was dropped. If the call `has_succeeded`, later calls need not wait for it to see that.
    pub(super) fn release(&mut self, number: u64, has_succeeded: bool) {
        if has_succeeded && self.depth != Depth::Nothing {
            self.conclude(number);
        }
        self.update(number, |call| {
            call.holds -= 1;
            if has_succeeded {
                call.state = State::Aside;
                call.run_on_end();
            }
        });
    }

    /// The call's ticket was dropped.
    pub(super) fn end(&mut self, number: u64, may_have_run: bool) {
        if may_have_run && self.depth != Depth::Nothing {
            self.conclude(number);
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
        let is_over = call.has_ended && call.holds == 0;
        let after = call.phase().filter(|_| !is_over);
        if self.depth != Depth::Nothing && before != after {
            call.reindex(before, after, self.depth, &mut self.lanes);
        }
        if is_over {
            call.run_on_end();
        }
        if self.last_detached.is_some() {
            self.wake_after(number);
        }
        if is_over {
            self.calls.remove(&number);
            if self.is_empty() {
                self.reset();
            }
        }
    }

    /// Wakes the first calls of that call's lanes. Each that goes on wakes the next.
    fn wake_after(&mut self, number: u64) {
        let Some(call) = self.calls.get(&number) else { return };
        if call.scope.home == Some(Lane::All) {
            return self.calls.values_mut().for_each(Call::wake);
        }
        let firsts = self.lanes_of(call).chain(self.lanes.get(&Lane::All)).flat_map(Index::firsts);
        for place in SmallVec::<[Place; 4]>::from_iter(firsts.chain([call.place])) {
            if let Some(call) = self.calls.get_mut(&place.number) {
                call.wake();
            }
        }
    }

    fn reset(&mut self) {
        if std::mem::take(&mut self.depth) != Depth::Nothing
            && self.calls.capacity().max(self.lanes.len()) > CAPACITY_KEPT
        {
            *self = Self::default();
        }
        self.last_number = 0;
        self.last_detached = None;
        self.is_recovering = false;
        if !self.written.is_empty() {
            self.written = HashMap::default();
        }
    }
}
