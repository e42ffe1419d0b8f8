//! Requests and the leader's steps, with proposals that arrive late and in any order.

use nuthatch_proto::ids::LogIndex;
use proptest::prelude::*;

use super::*;
use crate::intent::{Plan, Step, next_steps};
use crate::placement::assign_replicas;
use crate::placement::tests::{apply, sync_all};
use crate::topology::arbitrary::{alone, joiner, node_id};
use crate::topology::{Outcome, Proposal, ProposalId, Role, TopologyChange as Change};

/// Nodes 1 to `shards` are the primaries, and the others follow them in turn.
fn cluster(shards: u8, replicas: u8) -> Topology {
    let join = |number| Change::Join { joiner: joiner(number, Vec::new()), role: Role::Watcher };
    let joins = Vec::from_iter((2..=shards * (replicas + 1)).map(join));
    let joined = apply(alone(), &joins);
    let changes = assign_replicas(&joined, replicas.into(), 1, |_| true);
    sync_all(apply(apply(joined, &changes), &[Change::AssignByRing]))
}

fn propose(topology: &mut Topology, changes: Vec<Change>) -> bool {
    let index = LogIndex(topology.applied().0 + 1);
    let proposal = Proposal { id: ProposalId { node: node_id(1), seq: index.0 }, changes };
    let outcome;
    (*topology, outcome) = topology.apply_proposal(index, &proposal);
    matches!(outcome, Outcome::Applied(_))
}

fn ask(topology: &mut Topology, request: &Request) {
    let changes = Plan::new(request, topology, 1).expect("it is accepted").changes;
    assert!(propose(topology, changes));
}

/// The leader's next proposal. Migrations and failovers take no time here.
fn next(topology: &Topology) -> Option<Vec<Change>> {
    let replicas = assign_replicas(topology, 1, 1, |_| true);
    if !replicas.is_empty() {
        return Some(replicas);
    }
    let Some(Step { node, changes, .. }) = next_steps(topology, 2, |_| true).into_iter().next() else {
        let drained =
            topology.shards().iter().find(|shard| shard.weight == 0 && topology.has_slots(shard.id))?;
        return Some(vec![Change::FlushSlots { node: drained.primary.node }, Change::AssignByRing]);
    };
    if !changes.is_empty() {
        return Some(changes);
    }
    let (shard, primary) = (topology.shard_of(node)?, successors(topology, node).ok()?[0]);
    Some(vec![Change::Promote { shard: shard.id, epoch: shard.epoch, primary, fenced: shard.isr.clone() }])
}

/// Replicas catch up as late as possible, and no shard with slots may have fewer than `copies` meanwhile.
fn settle(mut topology: Topology, copies: usize) -> Topology {
    for _ in 0..60 {
        if let Some(changes) = next(&topology) {
            assert!(propose(&mut topology, changes.clone()), "{changes:?}");
            assert!(topology.shards().iter().all(|shard| shard.isr.len() >= copies || shard.weight == 0));
            continue;
        }
        topology = sync_all(topology);
        if next(&topology).is_none() {
            return topology;
        }
    }
    panic!("the steps do not end");
}

#[test]
fn a_cancelled_drain_or_removal_restores_the_weight() {
    let [primary, replica] = [1, 3].map(node_id);
    let mut topology = cluster(2, 1);
    ask(&mut topology, &Request::Weight(primary, 200));
    let before = topology.shards().to_vec();
    for request in
        [Request::Drain(replica), Request::DrainShard(replica), Request::Remove(vec![primary, replica], None)]
    {
        ask(&mut topology, &request);
        assert_eq!(Plan::new(&request, &topology, 1).unwrap().changes, [], "a repeat proposes nothing");
        (0..2).for_each(|_| ask(&mut topology, &Request::Cancel(vec![replica])));
        assert_eq!(topology.shards(), before);
        assert!(!is_pending(&topology) && request.progress(&topology).is_err());
    }
}

#[test]
fn a_cancellation_stops_a_step_that_is_on_its_way() {
    let mut topology = cluster(2, 1);
    ask(&mut topology, &Request::Remove(vec![node_id(3)], None));
    let late = next(&topology).unwrap();
    ask(&mut topology, &Request::Cancel(vec![node_id(3)]));
    assert!(!propose(&mut topology, late));
}

#[test]
fn the_stored_form_is_stable() {
    let (mut topology, node) = (cluster(2, 0), node_id(2));
    ask(&mut topology, &Request::Remove(vec![node], None));
    let crate::topology::Node { shard, address, .. } = topology.node(node).unwrap();
    let expected = [
        "intent-revision=1".to_owned(),
        format!("member {node} removing=yes"),
        format!("recent-removals={node},{}:{},{}", address.host, address.port, address.hostname),
        format!("shard {shard} dissolving=yes"),
        format!("shard {shard} former-weight=100"),
    ];
    assert_eq!(Vec::from_iter(topology.settings().map(|(key, value)| format!("{key}={value}"))), expected);
    assert_eq!(settle(topology, 1).settings().len(), 2);
}

fn any_request() -> impl Strategy<Value = Request> {
    let node = || (1..=6u8).prop_map(node_id);
    prop_oneof![
        node().prop_map(Request::Drain),
        node().prop_map(Request::DrainShard),
        node().prop_map(|node| Request::Cancel(vec![node])),
        (prop::collection::vec(node(), 1..4), prop::option::of(1..4usize))
            .prop_map(|(nodes, shards)| Request::Remove(nodes, shards)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn any_nodes_can_go_and_every_shard_keeps_two_copies(
        (shards, replicas) in prop::sample::select(vec![(4, 1), (3, 2)]),
        kept in 1..=3usize,
        order in Just(Vec::from_iter(1..=9u8)).prop_shuffle(),
    ) {
        let mut topology = cluster(shards, replicas);
        let nodes = order.into_iter().map(node_id).filter(|node| topology.node(*node).is_some()).skip(2 * kept);
        let request = Request::Remove(nodes.collect(), Some(kept));
        ask(&mut topology, &request);
        let topology = settle(topology, 2);
        prop_assert_eq!(Vec::from_iter(topology.shards().iter().map(|shard| shard.isr.len())), vec![2; kept]);
        prop_assert_eq!(request.progress(&topology), Ok(None));
        prop_assert_eq!(Plan::new(&request, &topology, 1).map(|plan| plan.changes), Ok(Vec::new()));
    }

    #[test]
    fn racing_requests_are_refused_or_finished(
        events in prop::collection::vec((prop::option::of(any_request()), 0..3usize), 1..12),
    ) {
        let mut history = vec![cluster(3, 1)];
        for (request, lag) in events {
            let mut topology = history[history.len() - 1].clone();
            let seen = &history[(history.len() - 1).saturating_sub(lag)];
            let changes = match request {
                Some(request) => Plan::new(&request, seen, 1).ok().map(|plan| plan.changes),
                None => next(&topology),
            };
            propose(&mut topology, changes.unwrap_or_default());
            history.push(topology);
        }
        let topology = settle(history.pop().expect("it has a start"), 1);
        prop_assert!(!is_pending(&topology), "{:?}", Vec::from_iter(topology.settings()));
        prop_assert_eq!((topology.assigned(), topology.broken_invariant()), (16384, None));
    }
}
