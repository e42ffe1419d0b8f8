//! A machine alone and in a group of three, on disks that do not fail and a network that loses nothing; what happens
//! when they do is the simulator's business.

use std::collections::BTreeMap;

use raft::eraftpb::Snapshot;

use super::super::record::{PersistBatch, ValueKey};
use super::super::{Event, TICK_MS};
use super::*;
use crate::topology::arbitrary::{joiner, node_id};
use crate::topology::{ClusterVersion, Outcome, TopologyChange};

const GROUP: GroupId = GroupId([9; 16]);

/// Two maps that never fail.
#[derive(Default, Clone)]
struct Disk {
    entries: BTreeMap<u64, Vec<u8>>,
    values: BTreeMap<ValueKey, Vec<u8>>,
}

impl Disk {
    fn write(&mut self, batch: PersistBatch) {
        for range in batch.delete {
            self.entries.retain(|index, _| !range.contains(index));
        }
        self.entries.extend(batch.put);
        for (key, value) in batch.values {
            match value {
                Some(value) => _ = self.values.insert(key, value),
                None => _ = self.values.remove(&key),
            }
        }
    }

    fn start(&self) -> Machine {
        let entries = self.entries.iter().map(|(index, bytes)| (*index, bytes.clone()));
        let restored = Restored::read(|key| self.values.get(&key).cloned(), entries);
        let restored = restored.expect("the disk is whole").expect("the disk is not blank");
        Machine::new(restored, MetadataConfig::default()).expect("the records are a start")
    }
}

/// Nodes by Raft id, what they said, and the messages on their way.
#[derive(Default)]
struct Group {
    nodes: BTreeMap<u64, (Disk, Machine)>,
    events: Vec<(u64, Event)>,
    mail: Vec<RaftMessage>,
    /// Messages from and to these are lost.
    cut: BTreeSet<u64>,
    /// Messages to these are.
    deaf: BTreeSet<u64>,
    sequence: u64,
}

impl Group {
    fn founded() -> Self {
        let mut group = Self::default();
        group.add(PersistBatch::found(GROUP, joiner(1, Vec::new()), ClusterVersion::LATEST), 1);
        group
    }

    fn add(&mut self, batch: PersistBatch, id: u64) {
        let mut disk = Disk::default();
        disk.write(batch);
        let machine = disk.start();
        self.nodes.insert(id, (disk, machine));
        self.run();
    }

    fn restart(&mut self, id: u64) {
        let (disk, _) = self.nodes.remove(&id).expect("a node");
        let machine = disk.start();
        self.nodes.insert(id, (disk, machine));
        self.run();
    }

    /// Rounds and mail until nobody has anything to do.
    fn run(&mut self) {
        loop {
            for (id, (disk, machine)) in &mut self.nodes {
                while let Some(ready) = machine.ready() {
                    self.mail.extend(ready.messages);
                    disk.write(ready.persist);
                    let done = machine.persisted(ready.after);
                    self.mail.extend(done.messages);
                    self.events.extend(done.events.into_iter().map(|event| (*id, event)));
                }
            }
            if self.mail.is_empty() {
                return;
            }
            for message in std::mem::take(&mut self.mail) {
                let is_lost = |end| self.cut.contains(end);
                if is_lost(&message.from) || is_lost(&message.to) || self.deaf.contains(&message.to) {
                    continue;
                }
                let kind = message.kind();
                let (from, to) = (message.from, message.to);
                if let Some((_, machine)) = self.nodes.get_mut(&to) {
                    _ = machine.step(message);
                    if kind == nuthatch_proto::rpc::RaftMessageKind::Snapshot {
                        self.nodes.get_mut(&from).expect("the sender").1.report_snapshot(RaftId(to), true);
                    }
                }
            }
        }
    }

    fn tick(&mut self, times: u64) {
        for _ in 0..times {
            self.nodes.values_mut().for_each(|(_, machine)| machine.tick());
            self.run();
        }
    }

    fn at(&mut self, id: u64) -> &mut Machine {
        &mut self.nodes.get_mut(&id).expect("a node").1
    }

    fn leader(&self) -> u64 {
        let leads = |(id, (_, machine)): (&u64, &(Disk, Machine))| {
            (machine.is_leader() && !self.cut.contains(id)).then_some(*id)
        };
        self.nodes.iter().find_map(leads).expect("somebody leads")
    }

    fn propose(&mut self, at: u64, changes: Vec<TopologyChange>) -> Result<ProposalId, ProposeError> {
        self.sequence += 1;
        let id = ProposalId { node: node_id(1), seq: self.sequence };
        self.at(at).propose(&Proposal { id, changes })?;
        Ok(id)
    }

    fn outcome(&self, id: ProposalId) -> Option<&Outcome> {
        self.events.iter().find_map(|(_, event)| match event {
            Event::Applied { id: applied, outcome } if *applied == id => Some(outcome),
            Event::Applied { .. } | Event::Lost(_) | Event::ReadReady { .. } | Event::ReadLost(_) => None,
        })
    }

    /// A node joins and starts as a blank member; it is the group's to make more of it.
    fn join(&mut self, number: u8) -> u64 {
        let leader = self.leader();
        let join = TopologyChange::Join { joiner: joiner(number, Vec::new()), role: Role::Watcher };
        let id = self.propose(leader, vec![join]).expect("the leader takes it");
        self.run();
        let Some(Outcome::Applied(index)) = self.outcome(id) else { panic!("the join was refused") };
        let raft_id = index.0;
        self.add(PersistBatch::join(GROUP, RaftId(raft_id)), raft_id);
        raft_id
    }

    /// Ticks until one of those who are not cut off leads.
    fn await_leader(&mut self) -> u64 {
        let leads =
            |group: &Self| group.nodes.iter().any(|(id, (_, m))| !group.cut.contains(id) && m.is_leader());
        let mut ticks = 0;
        while !leads(self) {
            self.tick(1);
            ticks += 1;
        }
        ticks
    }

    /// Five nodes, five voters.
    fn of_five() -> (Self, [u64; 5]) {
        let (mut group, [first, second, third]) = Self::of_three();
        let ids = [first, second, third, group.join(4), group.join(5)];
        let leader = group.leader();
        ids.iter().for_each(|id| group.at(leader).heard_from(RaftId(*id)));
        group.tick(60);
        assert_eq!(group.at(leader).status().voters, ids.map(RaftId).into());
        (group, ids)
    }

    /// Three nodes, three voters.
    fn of_three() -> (Self, [u64; 3]) {
        let mut group = Self::founded();
        let ids = [1, group.join(2), group.join(3)];
        group.tick(60);
        let voters = ids.map(RaftId).into();
        assert_eq!(group.at(1).status().voters, voters);
        (group, ids)
    }
}

fn setting(value: &str) -> Vec<TopologyChange> {
    vec![TopologyChange::Config { key: "test".to_owned(), value: Some(value.to_owned()) }]
}

#[test]
fn a_founder_leads_at_once_and_goes_on_after_a_restart() {
    let mut group = Group::founded();
    assert!(group.at(1).is_leader());
    let id = group.propose(1, setting("a")).expect("it leads");
    group.run();
    assert_eq!(group.outcome(id), Some(&Outcome::Applied(LogIndex(3))));
    group.restart(1);
    assert!(group.at(1).is_leader());
    assert_eq!(group.at(1).topology().expect("restored").setting("test"), Some("a"));
}

#[test]
fn a_proposal_waits_for_the_disk() {
    let mut group = Group::founded();
    let machine = group.at(1);
    let proposal = Proposal { id: ProposalId { node: node_id(1), seq: 1 }, changes: setting("a") };
    machine.propose(&proposal).expect("it leads");
    let ready = machine.ready().expect("something to persist");
    assert!(!ready.persist.put.is_empty());
    assert_eq!(machine.topology().expect("the founder's").setting("test"), None);
    let done = machine.persisted(ready.after);
    assert_eq!(done.topology.expect("it changed").setting("test"), Some("a"));
    assert!(matches!(done.events[..], [Event::Applied { outcome: Outcome::Applied(_), .. }]));
    assert!(machine.ready().is_none(), "a restart would find out again what is applied");
}

#[test]
fn nodes_that_join_become_voters_and_the_topology_shows_it() {
    let (mut group, ids) = Group::of_three();
    for id in ids {
        let status = group.at(id).status();
        assert_eq!((status.voters.len(), status.learners.len()), (3, 0));
        let topology = group.at(id).topology().expect("caught up").clone();
        assert_eq!(topology.nodes_in_role(Role::Voter).count(), 3);
    }
    let fourth = group.join(4);
    group.tick(40);
    assert_eq!(group.at(fourth).status().role, Role::Watcher);
    assert_eq!(group.at(fourth).topology(), None);
}

#[test]
fn a_follower_takes_no_proposals_and_names_the_leader() {
    let (mut group, [leader, follower, _]) = Group::of_three();
    let expected = ProposeError::NotLeader { leader: Some(RaftId(leader)) };
    assert_eq!(group.propose(follower, setting("a")), Err(expected));
    let expected = ReadError::NotLeader { leader: Some(RaftId(leader)) };
    assert_eq!(group.at(follower).read_index(), Err(expected));
}

#[test]
fn a_leader_that_is_cut_off_gives_up_and_says_so() {
    let (mut group, [leader, second, third]) = Group::of_three();
    group.cut.insert(leader);
    let id = group.propose(leader, setting("lost")).expect("it does not know yet");
    let read = group.at(leader).read_index().expect("it does not know yet");
    group.tick(4 * ELECTION_TICKS as u64);
    assert!(!group.at(leader).is_leader());
    assert!(group.events.contains(&(leader, Event::Lost(id))));
    assert!(group.events.contains(&(leader, Event::ReadLost(read))));
    let next = group.leader();
    assert!([second, third].contains(&next));
    // The same proposal, under the same id, goes to the next leader; then the first copy's log comes back.
    group.at(next).propose(&Proposal { id, changes: setting("kept") }).expect("it leads");
    group.run();
    group.cut.clear();
    group.tick(40);
    for node in [leader, second, third] {
        assert_eq!(group.at(node).topology().expect("a voter").setting("test"), Some("kept"));
    }
}

#[test]
fn a_change_is_committed_within_a_second_of_the_leaders_death() {
    for round in 0..20 {
        let (mut group, [leader, ..]) = Group::of_three();
        group.tick(round);
        group.cut.insert(leader);
        let ticks = group.await_leader();
        let next = group.leader();
        let id = group.propose(next, setting("after")).expect("it leads");
        group.run();
        assert!(matches!(group.outcome(id), Some(Outcome::Applied(_))));
        assert!(ticks * TICK_MS <= 1_000, "{} ms", ticks * TICK_MS);
    }
}

/// All of the others must agree: who stands at the same time as another, or lacks what a third one has, is not elected.
#[test]
fn three_of_five_elect_a_leader_within_a_second() {
    let (mut group, ids) = Group::of_five();
    for round in 0..300 {
        let leader = group.leader();
        let mut others = ids.iter().copied().filter(|id| *id != leader).cycle().skip(round % 4);
        let (gone, late) = (others.next().expect("four"), others.next().expect("four"));
        // What the leader's last entry reached only two of them is news to the third.
        group.cut.insert(late);
        group.propose(leader, setting(&round.to_string())).expect("it leads");
        group.run();
        group.cut = [leader, gone].into();
        let ticks = group.await_leader();
        assert!(ticks * TICK_MS <= 1_000, "{} ms in round {round}", ticks * TICK_MS);
        assert_ne!(group.leader(), late, "round {round}");
        group.cut.clear();
        group.tick(40 + round as u64 % 7);
    }
}

/// It goes on to send, so that the others wait for it; but it must not take itself for the group's word.
#[test]
fn a_leader_that_hears_nobody_knows_and_is_replaced() {
    let (mut group, [leader, ..]) = Group::of_three();
    assert!(group.at(leader).take_majority());
    group.tick(HEARTBEAT_TICKS as u64);
    assert!(group.at(leader).take_majority(), "each heartbeat is answered");
    group.deaf.insert(leader);
    let mut ticks = 0;
    while group.nodes.iter().all(|(id, (_, machine))| *id == leader || !machine.is_leader()) {
        group.tick(1);
        ticks += 1;
        assert!(!group.at(leader).take_majority());
    }
    assert!(ticks <= 4 * ELECTION_TICKS, "{ticks} ticks");
}

#[test]
fn a_read_is_answered_by_a_state_that_has_all_before_it() {
    let (mut group, [leader, ..]) = Group::of_three();
    let id = group.propose(leader, setting("seen")).expect("it leads");
    group.run();
    let Some(Outcome::Applied(index)) = group.outcome(id).cloned() else { panic!("applied") };
    let read = group.at(leader).read_index().expect("it leads");
    group.run();
    let answer = group.events.iter().find_map(|(_, event)| match event {
        Event::ReadReady { id, index } if *id == read => Some(*index),
        Event::ReadReady { .. } | Event::Applied { .. } | Event::Lost(_) | Event::ReadLost(_) => None,
    });
    assert!(answer.expect("answered") >= index);
}

#[test]
fn leadership_can_be_handed_over_to_voters_only() {
    let (mut group, [leader, second, _]) = Group::of_three();
    assert_eq!(group.at(second).transfer_leader(RaftId(leader)), Err(TransferError::NotLeader));
    assert_eq!(group.at(leader).transfer_leader(RaftId(77)), Err(TransferError::NotVoter(RaftId(77))));
    assert_eq!(group.at(leader).transfer_leader(RaftId(second)), Ok(()));
    group.run();
    assert_eq!(group.leader(), second);
}

#[test]
fn a_long_log_is_cut_off_and_who_lags_gets_the_state() {
    let (mut group, [leader, second, third]) = Group::of_three();
    group.cut.insert(third);
    for number in 0..1_700 {
        group.propose(leader, setting(&number.to_string())).expect("it leads");
        group.run();
    }
    let (disk, _) = &group.nodes[&leader];
    assert!(disk.entries.len() < 1_600, "{} entries are kept", disk.entries.len());
    group.restart(second);
    group.cut.clear();
    group.tick(60);
    let topology = group.at(third).topology().expect("a voter").clone();
    assert_eq!(topology.setting("test"), Some("1699"));
    group.restart(third);
    assert_eq!(group.at(third).topology().expect("restored").setting("test"), Some("1699"));
}

#[test]
fn a_leader_that_its_own_change_removes_steps_down() {
    let (mut group, [leader, second, third]) = Group::of_three();
    group.at(leader).propose_change(RaftConfChangeKind::Remove, RaftId(leader));
    group.run();
    assert!(!group.at(leader).is_leader());
    group.cut.insert(leader);
    group.tick(4 * ELECTION_TICKS as u64);
    assert!([second, third].contains(&group.leader()));
}

#[test]
fn messages_of_others_are_refused() {
    let (mut group, [leader, second, _]) = Group::of_three();
    group.at(leader).tick();
    group.at(leader).tick();
    let ready = group.at(leader).ready().expect("heartbeats");
    let heartbeat = ready.messages.iter().find(|message| message.to == second).expect("to each").clone();
    let _ = group.at(leader).persisted(ready.after);
    let other_group = RaftMessage { group_id: vec![1; 16].into(), ..heartbeat.clone() };
    assert!(matches!(group.at(second).step(other_group), Err(StepError::OtherGroup)));
    let other_node = RaftMessage { to: 77, ..heartbeat.clone() };
    assert!(matches!(group.at(second).step(other_node), Err(StepError::OtherNode(RaftId(77)))));
    let local = RaftMessage { term: 0, ..heartbeat.clone() };
    assert!(matches!(group.at(second).step(local), Err(StepError::Implausible(Implausible::Number))));
    let ahead = RaftMessage { commit: 1_000, ..heartbeat.clone() };
    let committed = group.at(second).status().committed;
    group.at(second).step(ahead).unwrap();
    assert_eq!(group.at(second).status().committed, committed);
    group.at(second).step(heartbeat).expect("the real one");
}

#[test]
fn a_group_whose_members_on_disk_cannot_be_does_not_start() {
    let mut disk = Disk::default();
    disk.write(PersistBatch::found(GROUP, joiner(1, Vec::new()), ClusterVersion::LATEST));
    let entries: [(u64, Vec<u8>); 0] = [];
    let restored = Restored::read(|key| disk.values.get(&key).cloned(), entries).expect("whole");
    let mut restored = restored.expect("not blank");
    let mut applied: Snapshot = restored.applied.clone();
    applied.mut_metadata().mut_conf_state().voters.clear();
    restored.applied = applied;
    let started = Machine::new(restored, MetadataConfig::default());
    assert!(matches!(started, Err(StartError::Members)));
}

/// In a short log everybody is close to the end: that must not count as having caught up.
#[test]
fn a_learner_that_was_never_heard_of_is_not_made_a_voter() {
    let mut group = Group::founded();
    for number in [2, 3] {
        let join = TopologyChange::Join { joiner: joiner(number, Vec::new()), role: Role::Watcher };
        group.propose(1, vec![join]).expect("it leads");
        group.run();
    }
    group.tick(60);
    let status = group.at(1).status();
    assert_eq!((status.voters.len(), status.learners.len()), (1, 1));
}

fn leave(group: &mut Group, number: u8) {
    let leader = group.leader();
    let id = group.propose(leader, vec![TopologyChange::Leave { node: node_id(number) }]).expect("it leads");
    group.run();
    assert!(matches!(group.outcome(id), Some(Outcome::Applied(_))));
}

#[test]
fn a_second_voter_goes_only_when_all_that_are_there_have_heard_of_the_first() {
    let (mut group, [leader, second, third]) = Group::of_three();
    let (fourth, fifth) = (group.join(4), group.join(5));
    for id in [fourth, fifth] {
        group.at(leader).heard_from(RaftId(id));
    }
    group.tick(60);
    assert_eq!(group.at(leader).status().voters.len(), 5);
    // One voter is cut off, but not for so long that it would count as dead.
    group.cut.insert(second);
    leave(&mut group, 4);
    leave(&mut group, 5);
    group.tick(60);
    let left = |group: &mut Group, id: u64| group.at(id).status().role;
    assert_eq!((left(&mut group, fourth), left(&mut group, fifth)), (Role::Learner, Role::Voter));
    assert!(group.at(second).status().voters.contains(&RaftId(fourth)), "it has not heard of it");
    group.cut.clear();
    group.tick(60);
    assert_eq!((left(&mut group, fourth), left(&mut group, fifth)), (Role::Watcher, Role::Watcher));
    assert_eq!(group.at(second).status().voters, [leader, second, third].map(RaftId).into());
}

#[test]
fn a_voter_that_is_gone_holds_up_no_removal() {
    let (mut group, [leader, second, third]) = Group::of_three();
    group.cut.insert(second);
    leave(&mut group, 2);
    group.tick(2 * 30_000 / TICK_MS);
    let status = group.at(leader).status();
    assert_eq!((status.voters.len(), status.learners.len()), (1, 0), "one votes of two nodes");
    assert!(!status.voters.contains(&RaftId(second)));
    assert_eq!(group.at(third).status().role == Role::Voter, !status.voters.contains(&RaftId(leader)));
}

#[test]
fn the_only_voter_of_two_nodes_leaves_when_the_other_has_taken_over() {
    let mut group = Group::founded();
    let second = group.join(2);
    group.tick(10);
    leave(&mut group, 1);
    assert!(group.at(1).is_leader(), "who else");
    group.tick(120);
    assert_eq!(group.leader(), second);
    assert_eq!(group.at(second).status().voters, [RaftId(second)].into());
    assert_eq!(group.at(1).status().role, Role::Watcher, "it was told");
    let id = group.propose(second, setting("after")).expect("it leads");
    group.run();
    assert!(matches!(group.outcome(id), Some(Outcome::Applied(_))));
}

/// Makes the founder, which is the only voter, a replica of the second node.
fn replicate_second(group: &mut Group) {
    let replicate = TopologyChange::Replicate { node: node_id(1), primary: node_id(2) };
    group.propose(1, vec![replicate]).expect("it leads");
}

#[test]
fn the_vote_moves_to_the_primary_without_waiting_for_a_tick() {
    let mut group = Group::founded();
    let primary = group.join(2);
    replicate_second(&mut group);
    group.run();
    assert_eq!(group.at(primary).status().voters, [RaftId(primary)].into());
    assert_eq!(group.at(1).status().role, Role::Watcher);
    group.cut.insert(1);
    let id = group.propose(primary, setting("alone")).expect("it leads");
    group.run();
    assert!(matches!(group.outcome(id), Some(Outcome::Applied(_))));
}

#[test]
fn a_silent_primary_gets_the_vote_only_when_it_is_back() {
    let mut group = Group::founded();
    let primary = group.join(2);
    group.cut.insert(primary);
    replicate_second(&mut group);
    group.tick(100);
    group.restart(1);
    group.tick(100);
    assert_eq!(group.at(1).status().voters, [RaftId(1)].into());
    group.cut.clear();
    group.tick(ELECTION_TICKS as u64);
    assert_eq!(group.at(primary).status().voters, [RaftId(primary)].into());
}

/// Its driver follows the stream of topologies only while it knows no leader.
#[test]
fn a_learner_forgets_a_silent_leader() {
    let (mut group, [leader, second, _]) = Group::of_three();
    group.at(leader).propose_change(RaftConfChangeKind::Learner, RaftId(second));
    group.run();
    group.cut.insert(second);
    assert_eq!(
        (group.at(second).status().role, group.at(second).leader()),
        (Role::Learner, Some(RaftId(leader)))
    );
    let due = group.at(second).ticks_until_due().expect("its driver must wake");
    group.tick(due as u64);
    assert_eq!((group.at(second).leader(), group.at(second).ticks_until_due()), (None, None));
}

#[test]
fn who_has_left_is_not_asked_after_a_restart() {
    let (mut group, [_, second, third]) = Group::of_three();
    leave(&mut group, 2);
    group.tick(60);
    leave(&mut group, 3);
    group.tick(60);
    assert_eq!(group.at(1).status().voters, [RaftId(1)].into());
    group.cut = [second, third].into();
    group.restart(1);
    assert!(group.at(1).is_leader(), "it votes alone");
}

#[test]
fn the_state_is_written_now_and_then() {
    let mut group = Group::founded();
    let written = |group: &Group| group.nodes[&1].0.values[&ValueKey::Applied].clone();
    let (mut seen, mut times) = (written(&group), 0);
    for number in 0..200 {
        group.propose(1, setting(&number.to_string())).expect("it leads");
        group.run();
        times += usize::from(std::mem::replace(&mut seen, written(&group)) != seen);
    }
    assert_eq!(times, 3);
    group.restart(1);
    assert_eq!(group.at(1).topology().expect("restored").setting("test"), Some("199"));
}

#[test]
fn the_trail_leads_from_an_earlier_topology_to_the_present_one_or_nowhere() {
    let (mut group, mut earlier, mut led) = (Group::founded(), Vec::<Topology>::new(), 0);
    for round in 0..30_u8 {
        if round % 12 == 1 {
            group.join(2 + round);
            group.tick(40);
        }
        let change = TopologyChange::Config { key: "round".to_owned(), value: Some(round.to_string()) };
        group.propose(1, vec![change]).expect("it leads");
        group.run();
        let machine = group.at(1);
        let now = Topology::clone(machine.topology().expect("it has founded the group"));
        for before in &earlier {
            if let Some(mut proposals) = machine.trail().between(before.applied(), now.applied()) {
                let followed =
                    proposals.try_fold(before.clone(), |so_far, next| Trail::follow(&so_far, next));
                assert_eq!(followed.as_ref(), Some(&now));
                led += 1;
            }
        }
        earlier.push(Topology::decode(&now.encode()).expect("it was encoded"));
    }
    assert!(led > earlier.len(), "{led}");
}

#[test]
fn an_unknown_kind_of_change_halts_every_member_before_the_entry() {
    use nuthatch_proto::rpc;
    let (mut group, ids) = Group::of_three();
    let before = group.at(1).status().applied;
    let changes = vec![rpc::TopologyChange { kind: None }];
    let unknown = rpc::TopologyProposal { node: node_id(1).0.to_vec().into(), seq: 99, changes };
    group.at(1).raw.propose(Vec::new(), unknown.encode_to_vec()).unwrap();
    group.propose(1, setting("later")).unwrap();
    group.tick(60);
    for id in ids {
        assert_eq!(group.at(id).halt().map(|halt| halt.index.0), Some(before.0 + 1));
        assert_eq!(group.at(id).status().applied, before);
    }
}

#[test]
fn a_version_beyond_this_build_halts_the_machine_also_after_a_restart() {
    let mut group = Group::founded();
    let later = ClusterVersion(ClusterVersion::LATEST.0 + 1);
    let raise = TopologyChange::next_version(group.at(1).topology().unwrap(), |_| Some(later)).unwrap();
    group.propose(1, vec![raise]).unwrap();
    group.run();
    group.restart(1);
    assert_eq!(group.at(1).halt().map(|halt| &halt.cause), Some(&DecodeError::TooNew(later)));
}

/// Commits a change, and then puts the voter's disk back to before it.
fn roll_back(group: &mut Group, voter: u64) {
    let backup = group.nodes[&voter].0.clone();
    group.propose(1, setting("after the backup")).unwrap();
    group.tick(4);
    group.nodes.get_mut(&voter).unwrap().0 = backup;
    group.restart(voter);
}

#[test]
fn a_voter_restored_from_a_backup_catches_up_under_the_same_leader() {
    let (mut group, [_, restored, _]) = Group::of_three();
    roll_back(&mut group, restored);
    group.tick(8);
    assert_eq!(group.at(restored).topology().cloned(), group.at(1).topology().cloned());
    assert_eq!((group.leader(), group.at(restored).lost_entries()), (1, None));
}

#[test]
fn a_voter_that_knows_of_its_loss_elects_no_leader_without_the_entries() {
    let (mut group, [leader, restored, behind]) = Group::of_three();
    group.cut.insert(behind);
    roll_back(&mut group, restored);
    group.deaf.insert(leader);
    group.tick(4);
    (group.cut, group.deaf) = ([leader].into(), BTreeSet::new());
    group.tick(100);
    assert_eq!((group.at(restored).leader(), group.at(behind).leader()), (None, None));
    group.cut.clear();
    group.tick(100);
    assert_eq!((group.leader(), group.at(restored).lost_entries()), (leader, None));
}

#[test]
fn large_entries_are_compacted_by_their_size() {
    let (mut group, ids @ [leader, second, third]) = Group::of_three();
    group.cut.insert(third);
    for build in 0..60 {
        let expected = group.at(leader).topology().unwrap().libraries().revision;
        let updates = vec![("app".to_owned(), Some(vec![build; 200_000].into()))];
        group.propose(leader, vec![TopologyChange::SetLibraries { expected, updates }]).unwrap();
        group.run();
        for (disk, machine) in group.nodes.values() {
            let stored: usize = disk.entries.values().map(Vec::len).sum();
            assert!(stored < 2_500_000, "{stored} bytes after {build} builds");
            assert!((stored..4_500_000).contains(&machine.log_memory()));
        }
    }
    group.restart(second);
    group.cut.clear();
    group.tick(60);
    for id in ids {
        assert_eq!(group.at(id).topology().unwrap().libraries().code["app"][0], 59);
    }
}

#[test]
fn a_voter_with_entries_that_the_group_has_lost_notices_and_starts_from_a_snapshot() {
    for (lost, later) in [(1, 0), (1, 9), (9, 1), (1_600, 1)] {
        let (mut group, [old, restored, away]) = Group::of_three();
        let write = |group: &mut Group, count, value| {
            for _ in 0..count {
                group.propose(group.leader(), setting(value)).unwrap();
                group.run();
            }
        };
        let backup = group.nodes[&restored].0.clone();
        group.cut = [away].into();
        write(&mut group, lost, "lost");
        group.cut = [old].into();
        group.nodes.get_mut(&restored).unwrap().0 = backup;
        group.restart(restored);
        group.tick(60);
        write(&mut group, later, "kept");
        group.cut.clear();
        group.tick(20);
        let agreed = group.at(away).topology().unwrap().clone();
        let diverged = [old, restored, away].map(|id| group.at(id).has_diverged(&agreed));
        assert_eq!(diverged, [true, false, false], "{lost} {later}");

        let sole_voter = Topology::singleton(GROUP, LogIndex(1), joiner(1, Vec::new()));
        assert_eq!(group.at(old).discard_log(&sole_voter), None);
        let batch = group.at(old).discard_log(&agreed).unwrap();
        group.nodes.get_mut(&old).unwrap().0.write(batch);
        group.restart(old);
        group.tick(20);
        assert_eq!(group.at(old).topology(), Some(&agreed), "{lost} {later}");
    }
}

#[test]
fn a_new_leader_knows_whether_its_predecessor_is_silent() {
    let (mut group, [first, second, _]) = Group::of_three();
    group.at(first).transfer_leader(RaftId(second)).expect("it leads");
    group.tick(1);
    assert_eq!((group.leader(), group.at(second).silent_leader()), (second, None));
    group.cut.insert(second);
    group.await_leader();
    let leader = group.leader();
    assert_eq!(group.at(leader).silent_leader(), Some(RaftId(second)));
    group.cut.clear();
    group.tick(HEARTBEAT_TICKS as u64);
    assert_eq!(group.at(leader).silent_leader(), None);
}
