//! The handover of slots as a bounded model, every interleaving of it: two shards of two members, the metadata log, and a
//! migration from one to the other while either may fail over.
//!
//! The source pauses writes and says what it has; the target's shard takes it and confirms; the source stops reads too and
//! grants; the metadata group commits the new owner if neither shard has changed since. Messages are instant, or do not
//! happen; nodes learn the metadata log as late as they like. What is staged before the pause is left out: it must only come to
//! the same as the whole.
//!
//! Each rule can be taken away, and must be missed within the same bound. `shard_model` does the same for one shard.

mod state;
mod steps;

use stateright::{Checker, HasDiscoveries, Model, Property};

use state::{Migration, Rule, SOURCE, State, TARGET};
use steps::Step;

/// The model, with all rules or all but one.
#[derive(Debug, Clone, Copy)]
struct Handover {
    without: Option<Rule>,
}

/// What is to be seen, so that the rules are put to the test.
const SOMETIMES: [&str; 3] = [
    "the new owner's successor acknowledges",
    "the source fails over and keeps the slots",
    "the source goes on after it gave up",
];

impl Model for Handover {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::initial()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Step>) {
        steps::possible(self.without, state, actions);
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        Some(steps::taken(self.without, last, step))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("who answers reads shows what was acknowledged", |_, state: &State| {
                (0..4).all(|node| !state.answers(node) || state.holds_acked(node))
            }),
            Property::sometimes(SOMETIMES[0], |_, state: &State| {
                state.serves(3) && state.acked_there(3) && state.top().epochs[TARGET] == 2
            }),
            Property::sometimes(SOMETIMES[1], |_, state: &State| {
                state.serves(1) && state.acked_there(1) && state.top().migration == Migration::Aborted
            }),
            Property::sometimes(SOMETIMES[2], |_, state: &State| {
                let gave_up = state.top().migration == Migration::Aborted && state.last.is_some();
                gave_up && state.serves(0) && state.acked_there(0) && state.top().epochs[SOURCE] == 1
            }),
        ]
    }
}

/// Tests say what they did; the harness shows it when asked.
#[expect(clippy::print_stdout, reason = "what a run covered is for whoever runs it")]
fn say(text: &str) {
    println!("{text}");
}

#[test]
fn slots_have_one_owner_in_every_interleaving() {
    let checker = Handover { without: None }.checker().spawn_bfs().join();
    say(&format!("{} states, depth {}", checker.unique_state_count(), checker.max_depth()));
    let discoveries = checker.discoveries();
    for (name, path) in &discoveries {
        assert!(SOMETIMES.contains(name), "not \"{name}\": {:?}", path.clone().into_actions());
    }
    assert_eq!(discoveries.len(), SOMETIMES.len(), "the model gets nowhere: {:?}", discoveries.keys());
}

#[test]
fn every_rule_of_the_handover_is_missed_when_it_is_taken_away() {
    for rule in Rule::ALL {
        let model = Handover { without: Some(rule) };
        let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        let failed = checker.discoveries().into_iter().find(|(name, _)| !SOMETIMES.contains(name));
        let Some((name, path)) = failed else { panic!("nobody misses {rule:?}") };
        let states = checker.unique_state_count();
        say(&format!("{rule:?}: not \"{name}\" in {states} states: {:?}", path.into_actions()));
    }
}
