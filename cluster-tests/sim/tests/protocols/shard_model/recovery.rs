//! A shard's return from disk as a bounded model: three members, any of which may lose power, all of them too.
//!
//! The parent model shows that stale views and fences are safe, so here every node sees the metadata at once. What is
//! added is a synced prefix of each log. A power failure keeps that and any part of the rest, and any node may be taken for
//! failed at any time.

use stateright::{Checker, HasDiscoveries, Model, Property};

use super::say;
use super::state::Log;

const WRITES: u8 = 2;
const CRASHES: u8 = 2;

/// A rule that is taken away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// A write counts as durable when all in-sync members have synced it.
    SyncFirst,
    /// A replica syncs before it joins the in-sync set.
    SyncToJoin,
    /// Nothing is committed while a restarted member is in the in-sync set.
    RemoveFirst,
    /// Only copies of the last in-sync members count.
    InSyncOnly,
    /// Without a complete copy, all of them must have reported.
    AwaitAll,
    /// The furthest copy is chosen.
    Furthest,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash)]
struct Node {
    log: Log,
    disk: Log,
    in_sync: bool,
    /// It has restarted, and holds what was on its disk.
    restarted: bool,
    /// Its last stop was orderly.
    complete: bool,
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Hash)]
struct State {
    nodes: [Node; 3],
    primary: usize,
    writes: u8,
    crashes: u8,
    /// Committed writes, as bits.
    committed: u8,
    /// Those that must survive a power failure: acknowledged under `appendfsync always`, or slots that were taken over.
    durable: u8,
    /// A recovery lost a committed write that an in-sync member still had.
    lost_needlessly: bool,
    /// A recovery lost a committed write that no disk had.
    lost_unsynced: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Write,
    Replicate(usize),
    Sync(usize),
    Commit,
    Shrink(usize),
    Grow(usize),
    Promote(usize),
    /// A power failure. Unsynced writes that survive one are the same as a [`Step::Sync`] just before.
    Crash(usize),
    Stop(usize),
    Recover(usize),
}

struct Recovery(Option<Rule>);

impl State {
    fn in_sync(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.in_sync)
    }

    fn elect(&mut self, primary: usize) {
        self.primary = primary;
        (self.nodes[primary].restarted, self.nodes[primary].complete) = (false, false);
        self.nodes.iter_mut().enumerate().for_each(|(place, node)| node.in_sync = place == primary);
    }
}

impl Recovery {
    fn lacks(&self, rule: Rule) -> bool {
        self.0 == Some(rule)
    }

    fn may_recover(&self, state: &State, node: &Node) -> bool {
        let reported = || state.in_sync().filter(|other| other.restarted);
        let is_due = state.in_sync().all(|other| other.restarted)
            || reported().any(|other| other.complete)
            || self.lacks(Rule::AwaitAll);
        let is_furthest =
            reported().all(|other| other.log.length <= node.log.length) || self.lacks(Rule::Furthest);
        node.restarted
            && if node.in_sync {
                is_due && is_furthest
            } else {
                node.complete && self.lacks(Rule::InSyncOnly)
            }
    }
}

impl Model for Recovery {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let nodes = [true, true, false].map(|in_sync| Node { in_sync, ..Node::default() });
        vec![State { nodes, ..State::default() }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let primary = state.nodes[state.primary];
        let serves = !primary.restarted;
        let acks = |node: &Node| {
            if node.restarted { self.lacks(Rule::RemoveFirst) } else { node.log == primary.log }
        };
        steps.extend((serves && state.writes < WRITES).then_some(Step::Write));
        steps.extend((serves && state.in_sync().all(acks)).then_some(Step::Commit));
        for (place, node) in state.nodes.iter().enumerate() {
            let follows = serves && place != state.primary;
            let caught_up =
                node.log == primary.log && (node.disk == node.log || self.lacks(Rule::SyncToJoin));
            let may_stop = !node.restarted && state.crashes < CRASHES;
            let possible = [
                (follows && !(node.in_sync && node.restarted), Step::Replicate(place)),
                (node.disk != node.log, Step::Sync(place)),
                (follows && node.in_sync, Step::Shrink(place)),
                (follows && !node.in_sync && !node.restarted && caught_up, Step::Grow(place)),
                (!serves && node.in_sync && !node.restarted, Step::Promote(place)),
                (may_stop, Step::Crash(place)),
                (may_stop, Step::Stop(place)),
                (self.may_recover(state, node), Step::Recover(place)),
            ];
            steps.extend(possible.into_iter().filter_map(|(may, step)| may.then_some(step)));
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let (mut state, log) = (last.clone(), last.nodes[last.primary].log);
        match step {
            Step::Write => {
                state.writes += 1;
                state.nodes[last.primary].log = log.with(state.writes);
            }
            Step::Replicate(to) => {
                state.nodes[to] = Node { log, restarted: false, complete: false, ..last.nodes[to] }
            }
            Step::Sync(place) => {
                let Node { log, disk, .. } = last.nodes[place];
                state.nodes[place].disk = if disk.begins(log) { log.up_to(disk.length + 1) } else { log };
            }
            Step::Commit => {
                state.committed |= log.set();
                if last.in_sync().all(|node| node.disk == log) || self.lacks(Rule::SyncFirst) {
                    state.durable |= log.set();
                }
            }
            Step::Shrink(place) | Step::Grow(place) => state.nodes[place].in_sync ^= true,
            Step::Promote(place) => state.elect(place),
            Step::Crash(place) | Step::Stop(place) => {
                let (node, complete) = (last.nodes[place], step == Step::Stop(place));
                let disk = if complete { node.log } else { node.disk };
                state.nodes[place] = Node { log: disk, disk, restarted: true, complete, ..node };
                state.crashes += 1;
            }
            Step::Recover(place) => {
                let lost = last.committed & !last.nodes[place].log.set();
                state.lost_needlessly |= last.in_sync().any(|node| node.log.set() & lost != 0);
                state.lost_unsynced |= lost != 0;
                state.committed &= !lost;
                state.elect(place);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a serving primary has every durable write", |_, state: &State| {
                let primary = state.nodes[state.primary];
                primary.restarted || state.durable & !primary.log.set() == 0
            }),
            Property::always("no write is lost that an in-sync member has", |_, state: &State| {
                !state.lost_needlessly
            }),
            Property::sometimes(SOMETIMES, |_, state: &State| state.lost_unsynced && state.durable != 0),
        ]
    }
}

const SOMETIMES: &str = "a blackout takes an unsynced write and leaves a synced one";

#[test]
fn a_shard_returns_from_disk_in_every_interleaving() {
    let checker = Recovery(None).checker().spawn_bfs().join();
    say(&format!("{} states", checker.unique_state_count()));
    checker.assert_properties();
}

#[test]
fn every_rule_of_recovery_is_needed() {
    for rule in [
        Rule::SyncFirst,
        Rule::SyncToJoin,
        Rule::RemoveFirst,
        Rule::InSyncOnly,
        Rule::AwaitAll,
        Rule::Furthest,
    ] {
        let checker =
            Recovery(Some(rule)).checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        let failed = checker.discoveries().into_iter().find(|(name, _)| *name != SOMETIMES);
        let Some((name, path)) = failed else { panic!("the model holds without {rule:?}") };
        say(&format!("{rule:?}: not \"{name}\": {:?}", path.into_actions()));
    }
}
