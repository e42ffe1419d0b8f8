//! What can happen next, and what comes of it.

use super::state::{Meta, Migration, Rule, SOURCE, State, TARGET, bits};

/// The highest number of a write.
const WRITES: u8 = 2;

/// Something that happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// A node takes a write.
    Write(usize),
    /// A primary has it on its in-sync set, and acknowledges.
    Acknowledge(usize),
    /// The source takes no more writes, and says what it has.
    Pause,
    /// The target takes that.
    Take,
    /// The target confirms it.
    Confirm,
    /// The source answers no more reads, and grants.
    Grant,
    /// The target is the owner.
    Commit,
    /// The source gives up.
    Abort,
    /// The source goes on by itself, after a time.
    GoOn,
    /// The promise of a shard's second member is over.
    Lapse(usize),
    /// It is fenced.
    Fence(usize),
    /// It is the primary, alone in sync.
    Promote(usize),
    /// A node learns of the next entry.
    View(usize),
}

/// What can happen.
pub(crate) fn possible(without: Option<Rule>, state: &State, steps: &mut Vec<Step>) {
    let top = state.top();
    let last = state.values.iter().flatten().max().copied().unwrap_or(0);
    for node in 0..4 {
        if state.serves(node) && last < WRITES && !(node == 0 && state.paused) {
            steps.push(Step::Write(node));
        }
        let takes = node % 2 == 1 || !state.fenced[node / 2] || without == Some(Rule::OldEpoch);
        if state.serves(node) && state.values[node].len() > state.committed[node] && takes {
            steps.push(Step::Acknowledge(node));
        }
        if state.views[node] + 1 < state.metadata.len() {
            steps.push(Step::View(node));
        }
    }
    for shard in [SOURCE, TARGET] {
        if state.promised[shard] {
            steps.push(Step::Lapse(shard));
        }
        if !state.fenced[shard] && (!state.promised[shard] || without == Some(Rule::Lease)) {
            steps.push(Step::Fence(shard));
        }
        if state.fenced[shard] && top.epochs[shard] == 1 {
            steps.push(Step::Promote(shard));
        }
    }
    handover(without, state, steps);
}

fn handover(without: Option<Rule>, state: &State, steps: &mut Vec<Step>) {
    let (top, running) = (state.top(), state.view(0).migration == Migration::Running);
    let settled = state.values[0].len() == state.committed[0];
    if state.serves(0) && running && !state.paused && settled {
        steps.push(Step::Pause);
    }
    if let Some(last) = &state.last
        && state.leads(2)
    {
        let has = state.values[2] == *last;
        if !has && (!state.confirmed || without == Some(Rule::Closed)) {
            steps.push(Step::Take);
        }
        if has && !state.confirmed && (!state.fenced[TARGET] || without == Some(Rule::Replicated)) {
            steps.push(Step::Confirm);
        }
    }
    if state.confirmed && state.paused && !state.granted {
        steps.push(Step::Grant);
    }
    let unchanged = top.epochs == [1, 1] && top.migration == Migration::Running;
    let compared = unchanged || (without == Some(Rule::Compare) && top.owner == SOURCE);
    if state.granted && state.leads(2) && compared {
        steps.push(Step::Commit);
    }
    if state.paused && top.migration == Migration::Running {
        steps.push(Step::Abort);
    }
    if without == Some(Rule::NoTimer) && state.paused && state.serves(0) && running {
        steps.push(Step::GoOn);
    }
}

/// What comes of it.
pub(crate) fn taken(without: Option<Rule>, last: &State, step: Step) -> State {
    let mut state = last.clone();
    let top = last.top();
    match step {
        Step::Write(node) => {
            let next = last.values.iter().flatten().max().map_or(0, |write| write + 1);
            state.values[node].push(next);
        }
        Step::Acknowledge(node) => {
            if node % 2 == 0 {
                append(&mut state, node);
            }
            state.committed[node] = last.values[node].len();
            state.acked |= bits(&last.values[node]);
        }
        Step::Pause => {
            state.paused = true;
            state.last = Some(last.values[0].clone());
            (state.confirmed, state.granted) = (false, false);
        }
        Step::Take => {
            state.values[2] = last.last.clone().unwrap_or_default();
            state.committed[2] = 0;
        }
        Step::Confirm => {
            if without != Some(Rule::Replicated) {
                state.values[3] = last.values[2].clone();
            }
            state.committed[2] = last.values[2].len();
            state.confirmed = true;
        }
        Step::Grant => {
            state.granted = true;
            state.blocked = without != Some(Rule::ReadBlock);
        }
        Step::Commit => {
            state.metadata.push(Meta { owner: TARGET, migration: Migration::Committed, ..top });
        }
        Step::Abort => state.metadata.push(Meta { migration: Migration::Aborted, ..top }),
        Step::GoOn => (state.paused, state.blocked) = (false, false),
        Step::Lapse(shard) => state.promised[shard] = false,
        Step::Fence(shard) => state.fenced[shard] = true,
        Step::Promote(shard) => {
            let mut next = top;
            next.epochs[shard] = 2;
            if top.migration == Migration::Running {
                next.migration = Migration::Aborted;
            }
            state.metadata.push(next);
        }
        Step::View(node) => view(&mut state, node),
    }
    state
}

/// A shard's second member gets what it lacks. A record at a place where it has one counts as received.
fn append(state: &mut State, primary: usize) {
    let known = state.values[primary + 1].len();
    let lacks: Vec<u8> = state.values[primary].iter().skip(known).copied().collect();
    state.values[primary + 1].extend(lacks);
}

fn view(state: &mut State, node: usize) {
    let led = state.leads(node);
    state.views[node] += 1;
    if node == 0 && state.view(0).migration == Migration::Aborted {
        (state.paused, state.blocked) = (false, false);
    }
    if state.leads(node) && !led {
        state.committed[node] = state.values[node].len();
    }
}
