//! The machines with each other, one rule at a time: a group of members in one place, messages arrive at once, and the
//! metadata does as it is told. What delays, losses and crashes make of it is for the simulator.

use std::collections::{BTreeMap, BTreeSet};

use nuthatch_proto::ids::{Epoch, Incarnation, LogIndex, NodeId, ReplicationOffset, ShardId};

use super::message::{
    Ack, Append, Change, Fence, FenceAnswer, Fenced, Hello, Message, Pledge, Session, Suspect, Sync, SyncKind,
};
use super::position::{EpochStart, History, Log, Position};
use super::timing::{Time, Timings};
use super::*;
use crate::topology::{Grant, Shard, ShardState};

mod failover;
mod flow;
mod handover;
mod resync;

fn grant(number: u8) -> Grant {
    Grant { node: NodeId([number; 20]), incarnation: Incarnation(u64::from(number)) }
}

fn shard(epoch: u64, primary: u8, isr: &[u8], isr_version: u64) -> Shard {
    Shard {
        id: ShardId([7; 20]),
        founded: LogIndex(1),
        history: LogIndex(1),
        slot_epoch: LogIndex(1),
        weight: 100,
        drained: Vec::new(),
        restarted: Vec::new(),
        epoch: Epoch(epoch),
        primary: grant(primary),
        isr: isr.iter().map(|number| grant(*number)).collect(),
        isr_version,
        replicas: [1, 2, 3]
            .into_iter()
            .filter(|number| *number != primary)
            .map(|n| NodeId([n; 20]))
            .collect(),
        state: ShardState::Active,
    }
}

/// Members 1 to 3 of a shard that begins with 1 alone.
struct Group {
    now: u64,
    shard: Shard,
    members: BTreeMap<u8, Member>,
    /// Whom nobody hears, and who hears nobody.
    cut: BTreeSet<u8>,
    /// What went to the driver or the metadata, by member.
    seen: Vec<(u8, Output)>,
    /// Proposals that wait for the metadata.
    proposed: Vec<(u8, u64, Change)>,
    /// A command runs at the primary, and takes long.
    busy: bool,
    /// Every resync loses its connection.
    resyncs_fail: bool,
}

impl Group {
    fn new() -> Self {
        Self::with_failing_resyncs(false)
    }

    fn with_failing_resyncs(resyncs_fail: bool) -> Self {
        let shard = shard(1, 1, &[1], 0);
        let (members, cut) = (BTreeMap::new(), BTreeSet::new());
        let (seen, proposed) = Default::default();
        let mut group = Self { now: 0, shard, members, cut, seen, proposed, busy: false, resyncs_fail };
        for number in 1..=3 {
            let mut out = Vec::new();
            let settings = Settings::default();
            let member = Member::new(Time(0), grant(number), settings, group.shard.clone(), None, &mut out);
            group.members.insert(number, member);
            group.perform(number, out);
        }
        group
    }

    /// All three in sync, with ten bytes of effects.
    fn in_sync() -> Self {
        let mut group = Self::new();
        group.append(1, 10);
        group.pass(300);
        group.decide();
        group.pass(300);
        group.decide();
        group.pass(100);
        assert_eq!(group.shard.isr, [grant(1), grant(2), grant(3)]);
        assert_eq!(group.standing(1).commit, ReplicationOffset(10));
        group.seen.clear();
        group
    }

    fn step(&mut self, number: u8, input: Input) {
        let mut out = Vec::new();
        let member = self.members.get_mut(&number).expect("a member");
        member.step(Time(self.now), input, &mut out);
        self.perform(number, out);
    }

    fn perform(&mut self, number: u8, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::Send { to, message } => {
                    let target = to.node.0[0];
                    let reaches = !self.cut.contains(&number) && !self.cut.contains(&target);
                    let lives = self.members.get(&target).is_some_and(|member| member.me() == to);
                    if reaches && lives {
                        self.step(target, Input::Message(message));
                    }
                }
                Output::Stream { to, session, from } => {
                    let end = self.members[&number].log().end();
                    self.send_range(number, to, session, from, end);
                }
                Output::Ping { to, session } => {
                    let end = self.members[&number].log().end();
                    self.send_range(number, to, session, end, end);
                }
                Output::Serve { .. } | Output::Apply { .. } | Output::Clear | Output::Label(_) => {}
                Output::Copy { session, .. } => {
                    let end = self.members[&self.shard.primary.node.0[0]].log().end();
                    self.seen.push((number, output));
                    let outcome = match self.resyncs_fail {
                        true => Input::LinkLost { session },
                        false => Input::Copied { session, end },
                    };
                    self.step(number, outcome);
                }
                Output::Propose(proposed) => self.proposed.push((number, proposed.number, proposed.change)),
                Output::Pause => {
                    self.seen.push((number, output));
                    if !self.busy {
                        self.step(number, Input::Paused);
                    }
                }
                Output::Became(_)
                | Output::Committed(_)
                | Output::Released(_)
                | Output::Resume
                | Output::Suspect(_)
                | Output::Fenced(_) => self.seen.push((number, output)),
            }
        }
    }

    fn send_range(
        &mut self,
        number: u8,
        to: Grant,
        session: Session,
        start: ReplicationOffset,
        end: ReplicationOffset,
    ) {
        let header = self.members[&number].header(Time(self.now), to, session, start, end);
        if let Some(append) = header {
            self.perform(number, vec![Output::Send { to, message: Message::Append(append) }]);
        }
    }

    fn append(&mut self, number: u8, bytes: u64) {
        let start = self.members[&number].log().end();
        let end = ReplicationOffset(start.0 + bytes);
        self.step(number, Input::Log { end, backlog_start: ReplicationOffset(0) });
        for target in (1..=3).filter(|target| *target != number) {
            for session in 0..100 {
                self.send_range(number, grant(target), Session(session), start, end);
            }
        }
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.now += 10;
            for number in 1..=3 {
                if !self.cut.contains(&number) {
                    self.step(number, Input::Answered);
                }
                self.step(number, Input::Tick);
            }
        }
    }

    /// The metadata decides what was proposed, and everybody who is not cut off learns of it.
    fn decide(&mut self) {
        for (by, number, change) in std::mem::take(&mut self.proposed) {
            let shard = &mut self.shard;
            match change {
                Change::Shrink { isr_version, out, .. } if isr_version == shard.isr_version => {
                    shard.isr.retain(|member| *member != out);
                }
                Change::Grow { isr_version, member, .. } if isr_version == shard.isr_version => {
                    shard.isr.push(member);
                    shard.isr.sort_unstable();
                }
                Change::Promote { epoch, primary, fenced } if epoch == shard.epoch => {
                    let isr: Vec<u8> = fenced.iter().map(|member| member.node.0[0]).collect();
                    *shard = self::shard(epoch.0 + 1, primary.node.0[0], &isr, shard.isr_version);
                }
                Change::Shrink { .. } | Change::Grow { .. } | Change::Promote { .. } => {
                    self.step(by, Input::Decided { number, outcome: Outcome::Refused });
                    continue;
                }
            }
            self.shard.isr_version += 1;
            self.step(by, Input::Decided { number, outcome: Outcome::Applied });
        }
        for number in (1..=3).filter(|number| !self.cut.contains(number)).collect::<Vec<_>>() {
            self.step(number, Input::View(self.shard.clone()));
        }
    }

    fn standing(&self, number: u8) -> Standing {
        self.members[&number].standing().expect("a primary")
    }

    fn committed(&self, number: u8) -> u64 {
        self.members[&number].commit().0
    }

    fn fence(&mut self, number: u8, epoch: u64) -> Option<FenceAnswer> {
        self.seen.clear();
        let isr_version = self.shard.isr_version;
        let fence = Fence { member: grant(number), epoch: Epoch(epoch), isr_version, forced: false };
        self.step(number, Input::Fence(fence));
        self.seen.iter().find_map(|(_, output)| {
            if let Output::Fenced(fenced) = output { Some(fenced.answer) } else { None }
        })
    }
}

#[test]
fn replicas_copy_and_join_one_after_the_other() {
    let mut group = Group::new();
    group.append(1, 10);
    assert_eq!(group.committed(1), 10, "alone, it commits by itself");
    group.pass(400);
    assert_eq!(group.proposed.len(), 1, "one proposal at a time: {:?}", group.proposed);
    group.decide();
    group.pass(100);
    group.decide();
    assert_eq!(group.shard.isr.len(), 3);
    let copies = group.seen.iter().filter(|(_, output)| matches!(output, Output::Copy { .. }));
    assert_eq!(copies.count(), 2);
}

#[test]
fn nothing_is_committed_without_every_member() {
    let mut group = Group::in_sync();
    group.append(1, 5);
    assert_eq!(group.committed(1), 15);
    group.cut.insert(3);
    group.append(1, 5);
    assert_eq!(group.committed(1), 15);
    group.pass(310);
    assert!(
        matches!(group.proposed.as_slice(), [(1, _, Change::Shrink { out, .. })] if *out == grant(3)),
        "{:?}",
        group.proposed
    );
    assert_eq!(group.committed(1), 15, "R3: proposed is not committed");
    group.decide();
    assert_eq!(group.committed(1), 20);
    assert!(group.standing(1).lease_until > Time(group.now), "who has left owes no promise");
}

#[test]
fn a_stalled_member_leaves_although_it_answers() {
    let mut group = Group::in_sync();
    group.pass(100);
    group.members.get_mut(&1).expect("the primary").set_stalled(grant(2), true);
    group.pass(10);
    assert!(
        matches!(group.proposed.as_slice(), [(1, _, Change::Shrink { out, .. })] if *out == grant(2)),
        "{:?}",
        group.proposed
    );
    group.decide();
    group.pass(100);
    assert_eq!(group.proposed, [], "it does not join while it is stalled");
    group.cut.insert(2);
    let before = group.committed(1);
    group.append(1, 10);
    assert_eq!(group.committed(1), before + 10, "nor is it waited for");
    group.cut.remove(&2);
    group.members.get_mut(&1).expect("the primary").set_stalled(grant(2), false);
    group.pass(100);
    assert!(matches!(group.proposed.as_slice(), [(1, _, Change::Grow { .. })]), "{:?}", group.proposed);
}

/// The primary 1 is told by a member how much it holds, in whichever conversation they are.
fn hear(group: &mut Group, member: u8, offset: u64) {
    for session in (0..100).map(Session) {
        let (offset, sent) = (Some(ReplicationOffset(offset)), Time(group.now));
        let pledge = Pledge::Promise(sent);
        let ack = Ack {
            member: grant(member),
            session,
            epoch: Epoch(1),
            offset,
            synced: disk::Synced::Unlogged,
            pledge,
            sent,
        };
        group.step(1, Input::Message(Message::Ack(ack)));
    }
}

#[test]
fn a_large_value_is_waited_for_while_the_member_is_heard() {
    const LENGTH: u64 = 8 << 20;
    let mut group = Group::in_sync();
    group.cut.insert(1);
    let end = ReplicationOffset(10 + LENGTH);
    group.step(1, Input::Log { end, backlog_start: ReplicationOffset(0) });
    let mut hear_for = |ms| {
        for _ in 0..ms / 10 {
            group.pass(10);
            group.step(1, Input::Answered);
            hear(&mut group, 2, 10);
            hear(&mut group, 3, 10 + LENGTH);
        }
        let standing = group.standing(1);
        let now = Time(group.now);
        (std::mem::take(&mut group.proposed), standing.lease_until > now, standing.async_until <= now)
    };
    assert_eq!(hear_for(5_000), (vec![], true, true), "writes are taken, and answered when it has them");
    let (proposed, ..) = hear_for(200);
    assert!(
        matches!(&proposed[..], [(1, _, Change::Shrink { out, .. })] if *out == grant(2)),
        "not for ever: {proposed:?}"
    );
}

#[test]
fn members_join_while_clients_go_on_writing() {
    let mut group = Group::new();
    for _ in 0..100 {
        // Whenever the primary looks at who may join, something is still on its way to them.
        let end = ReplicationOffset(group.members[&1].log().end().0 + 10);
        group.step(1, Input::Log { end, backlog_start: ReplicationOffset(0) });
        group.pass(10);
        group.decide();
    }
    assert_eq!(group.shard.isr, [grant(1), grant(2), grant(3)]);
}

#[test]
fn who_lacks_much_is_in_the_way_when_the_log_has_it_no_longer() {
    let mut group = Group::in_sync();
    group.cut.insert(1);
    let log = |start| Input::Log { end: ReplicationOffset(1 << 30), backlog_start: ReplicationOffset(start) };
    group.step(1, log(10));
    group.pass(50);
    assert_eq!(group.proposed, [], "it may be a single record");
    group.step(1, log(11));
    group.pass(10);
    assert!(matches!(group.proposed[..], [(1, _, Change::Shrink { .. })]), "{:?}", group.proposed);
}

#[test]
fn a_member_that_is_about_to_join_is_required() {
    let mut group = Group::new();
    group.pass(400);
    assert!(matches!(group.proposed[0].2, Change::Grow { .. }));
    group.cut = BTreeSet::from([2, 3]);
    group.append(1, 5);
    assert_eq!(group.committed(1), 0);
    assert!(group.standing(1).lease_until < Time::NEVER);
    let (by, number, _) = group.proposed.remove(0);
    // They do not keep up meanwhile, or they would be waited for: they could join again.
    group.pass(310);
    group.step(by, Input::Decided { number, outcome: Outcome::Refused });
    assert_eq!(group.committed(1), 5, "what is refused will never be");
}

#[test]
fn a_lease_ends_before_the_promise_that_it_rests_on() {
    let mut group = Group::in_sync();
    assert!(group.standing(1).lease_until > Time(group.now + 400));
    group.cut.insert(1);
    let Some(FenceAnswer::Promised { ends_in_ms }) = group.fence(2, 2) else { panic!("it has promised") };
    assert!(group.standing(1).lease_until < Time(group.now + ends_in_ms));
    group.pass(ends_in_ms.next_multiple_of(10));
    assert!(group.standing(1).lease_until < Time(group.now));
    assert!(group.standing(1).async_until < Time(group.now));
    let at = Position { epoch: Epoch(1), offset: ReplicationOffset(10) };
    assert_eq!(group.fence(2, 2), Some(FenceAnswer::Fenced(at)));
    assert_eq!(group.fence(2, 2), Some(FenceAnswer::Fenced(at)), "the answer may be lost");
}

#[test]
fn a_fence_is_for_one_life_and_for_whoever_holds_something() {
    let mut group = Group::in_sync();
    group.cut.insert(1);
    group.pass(600);
    let other = Grant { incarnation: Incarnation(99), ..grant(2) };
    group.seen.clear();
    group.step(2, Input::Fence(Fence { member: other, epoch: Epoch(2), isr_version: 9, forced: false }));
    assert_eq!(group.seen, []);
    assert_eq!(group.fence(2, 1), None, "the epoch that is");
    let mut blank = Group::new();
    blank.cut.insert(1);
    blank.members.insert(
        2,
        Member::new(Time(0), grant(2), Settings::default(), blank.shard.clone(), None, &mut Vec::new()),
    );
    assert_eq!(blank.fence(2, 2), None, "it holds nothing");
}

#[test]
fn who_is_fenced_takes_nothing_of_the_epoch_and_says_so() {
    let mut group = Group::in_sync();
    group.cut.insert(1);
    group.pass(600);
    assert!(matches!(group.fence(2, 2), Some(FenceAnswer::Fenced(_))));
    group.cut.clear();
    group.pass(250);
    group.append(1, 5);
    assert_eq!(group.members[&2].log().end(), ReplicationOffset(10));
    assert_eq!(group.members[&3].log().end(), ReplicationOffset(15));
    assert_eq!(group.committed(1), 10);
    assert_eq!(group.standing(1).lease_until, Time(0), "its promise is over");
}

#[test]
fn a_fence_without_a_promotion_ends_when_the_member_has_left() {
    let mut group = Group::in_sync();
    group.cut.insert(1);
    group.pass(600);
    group.fence(2, 2);
    group.cut = BTreeSet::from([2]);
    group.pass(300);
    group.cut.clear();
    group.decide();
    assert!(!group.shard.isr.contains(&grant(2)));
    group.pass(500);
    group.decide();
    assert!(group.shard.isr.contains(&grant(2)), "it follows again, and joins");
}

#[test]
fn a_fence_that_comes_when_the_member_has_left_means_nothing() {
    let mut group = Group::in_sync();
    let isr_version = group.shard.isr_version;
    group.cut.insert(2);
    group.pass(600);
    group.decide();
    assert!(!group.shard.isr.contains(&grant(2)));
    group.cut.clear();
    group.decide();
    group.step(2, Input::Fence(Fence { member: grant(2), epoch: Epoch(2), isr_version, forced: false }));
    assert_eq!(group.members[&2].fence(), Epoch(1));
    group.pass(500);
    group.decide();
    assert!(group.shard.isr.contains(&grant(2)), "it follows again, and joins");
}

/// The fence for the epoch after the next arrives before the view of the next one.
#[test]
fn a_fence_that_overtakes_a_view_ends_like_any_other() {
    let mut group = Group::in_sync();
    group.cut = BTreeSet::from([1, 3]);
    group.pass(600);
    assert!(matches!(group.fence(3, 3), Some(FenceAnswer::Fenced(_))));
    // 2 takes over with 3, whom nobody reaches any more, and has it removed.
    let change = Change::Promote { epoch: Epoch(1), primary: grant(2), fenced: vec![grant(2), grant(3)] };
    group.proposed = vec![(2, 0, change)];
    group.decide();
    group.pass(400);
    group.decide();
    assert_eq!(group.shard.isr, [grant(2)]);
    group.cut.clear();
    group.decide();
    assert_eq!(group.members[&3].fence(), Epoch(2));
    group.pass(500);
    group.decide();
    group.pass(500);
    group.decide();
    assert_eq!(group.shard.isr, [grant(1), grant(2), grant(3)], "all follow, and join");
}

/// 1 is cut off with five more bytes that nobody else has; 2 takes over with 3.
fn after_failover() -> Group {
    let mut group = Group::in_sync();
    group.cut.insert(1);
    group.append(1, 5);
    group.pass(600);
    for number in [2, 3] {
        assert!(matches!(group.fence(number, 2), Some(FenceAnswer::Fenced(_))));
    }
    group.proposed.clear();
    let change = Change::Promote { epoch: Epoch(1), primary: grant(2), fenced: vec![grant(2), grant(3)] };
    group.proposed.push((2, 0, change));
    group
}

#[test]
fn a_new_primary_serves_when_its_log_is_on_its_in_sync_set() {
    let mut group = after_failover();
    let (_, _, change) = group.proposed[0].clone();
    group.proposed.clear();
    let Change::Promote { primary, fenced, .. } = change else { panic!("a promotion") };
    group.shard = Shard { epoch: Epoch(2), primary, isr: fenced, isr_version: 9, ..group.shard.clone() };
    group.step(2, Input::View(group.shard.clone()));
    assert_eq!(group.members[&2].role(), Role::Primary);
    assert!(!group.standing(2).serving, "3 has not acknowledged anything in this epoch");
    group.step(3, Input::View(group.shard.clone()));
    group.pass(100);
    assert!(group.standing(2).serving);
    assert_eq!(group.committed(2), 10);
}

#[test]
fn an_old_primary_gets_the_slots_anew_that_it_wrote_to() {
    let mut group = after_failover();
    group.decide();
    group.pass(100);
    group.append(2, 7);
    assert_eq!(group.committed(2), 17);
    group.seen.clear();
    group.cut.clear();
    group.decide();
    group.pass(50);
    let kinds: Vec<_> = group
        .seen
        .iter()
        .filter_map(
            |(number, output)| {
                if let Output::Copy { kind, .. } = output { Some((*number, *kind)) } else { None }
            },
        )
        .collect();
    assert_eq!(kinds, [(1, SyncKind::Slots { after: ReplicationOffset(10) })]);
    assert!(group.seen.contains(&(1, Output::Became(Role::Replica))));
    group.pass(400);
    group.decide();
    assert_eq!(group.shard.isr, [grant(1), grant(2), grant(3)]);
    assert_eq!(group.members[&1].log().epochs().len(), 2);
}

#[test]
fn a_planned_switch_waits_for_no_lease() {
    let mut group = Group::in_sync();
    group.step(1, Input::HandOver { to: Some(grant(3).node) });
    assert!(group.seen.contains(&(1, Output::Pause)));
    assert!(!group.standing(1).serving, "it has resigned");
    let (_, _, change) = group.proposed.last().cloned().expect("a promotion");
    let fenced = vec![grant(1), grant(2), grant(3)];
    assert_eq!(change, Change::Promote { epoch: Epoch(1), primary: grant(3), fenced });
    group.decide();
    group.pass(20);
    assert!(group.standing(3).serving);
    assert_eq!(group.members[&1].role(), Role::Replica);
}

/// Nobody could decide on it, and the shard would serve nothing until somebody can.
#[test]
fn a_primary_that_does_not_hear_the_metadata_group_makes_way_for_nobody() {
    let mut group = Group::in_sync();
    let unheard = Settings::default().timings.answer_ms;
    group.now += unheard;
    group.step(1, Input::HandOver { to: Some(grant(3).node) });
    assert_eq!(group.seen.last(), Some(&(1, Output::Resume)));
    group.step(1, Input::Answered);
    group.busy = true;
    group.step(1, Input::HandOver { to: Some(grant(3).node) });
    assert_eq!(group.seen.last(), Some(&(1, Output::Pause)));
    group.now += unheard;
    group.step(1, Input::Paused);
    assert!(group.proposed.is_empty(), "it has lost the group meanwhile");
}

#[test]
fn a_planned_switch_waits_for_the_command_that_runs() {
    let mut group = Group::in_sync();
    group.busy = true;
    group.step(1, Input::HandOver { to: Some(grant(3).node) });
    group.pass(1_000);
    assert!(group.standing(1).paused && group.standing(1).serving);
    assert!(group.standing(1).lease_until > Time(group.now), "it is heard all the time");
    group.append(1, 5);
    assert!(group.proposed.is_empty());
    group.step(1, Input::Paused);
    let (_, _, change) = group.proposed.last().cloned().expect("a promotion");
    assert!(matches!(change, Change::Promote { primary, .. } if primary == grant(3)));
    assert_eq!(group.members[&3].log().end(), group.members[&1].log().end());
}

#[test]
fn a_switch_that_a_command_holds_up_for_too_long_is_given_up() {
    let mut group = Group::in_sync();
    group.busy = true;
    group.step(1, Input::HandOver { to: Some(grant(3).node) });
    group.pass(Settings::default().timings.give_up_ms);
    assert_eq!(group.seen.last(), Some(&(1, Output::Resume)));
    // The word that comes late is of no switch.
    group.step(1, Input::Paused);
    group.pass(100);
    assert!(group.proposed.is_empty() && !group.standing(1).paused && group.standing(1).serving);
}

#[test]
fn a_primary_that_is_about_to_end_is_not_in_sync_with_the_next() {
    let mut group = Group::in_sync();
    group.step(1, Input::Leave);
    let (_, _, change) = group.proposed.last().cloned().expect("a promotion");
    let Change::Promote { fenced, .. } = change else { panic!("{change:?}") };
    assert_eq!(fenced, [grant(2), grant(3)]);
    group.decide();
    group.pass(400);
    group.decide();
    assert_eq!(group.shard.isr, [grant(2), grant(3)], "it does not come back by itself");
}

#[test]
fn a_primary_that_is_about_to_end_waits_for_the_last_one_that_has_its_data() {
    let mut group = Group::in_sync();
    group.cut.insert(2);
    group.pass(310);
    group.decide();
    assert_eq!(group.shard.isr, [grant(1), grant(3)]);
    group.cut.insert(3);
    group.append(1, 5);
    group.step(1, Input::Leave);
    group.pass(3_000);
    assert!(group.proposed.is_empty(), "alone it would take the data with it");
    assert!(!group.seen.contains(&(1, Output::Resume)), "without a lease, the paused commands would fail");
    group.cut.clear();
    group.pass(500);
    let (_, _, change) = group.proposed.last().cloned().expect("a promotion");
    assert!(matches!(change, Change::Promote { primary, .. } if primary == grant(3)), "{change:?}");
}

#[test]
fn a_replica_that_is_about_to_end_is_not_waited_for() {
    let mut group = Group::in_sync();
    group.step(3, Input::Leave);
    let (_, _, change) = group.proposed.last().cloned().expect("a change");
    let isr_version = group.shard.isr_version;
    assert_eq!(change, Change::Shrink { epoch: Epoch(1), isr_version, by: grant(1), out: grant(3) });
    group.decide();
    group.append(1, 5);
    assert_eq!(group.committed(1), 15);
}

#[test]
fn a_switch_that_is_refused_gives_back_writes_and_a_new_lease() {
    let mut group = Group::in_sync();
    group.step(1, Input::HandOver { to: None });
    let (by, number, _) = group.proposed.pop().expect("a promotion");
    group.step(by, Input::Decided { number, outcome: Outcome::Refused });
    assert!(group.seen.contains(&(1, Output::Resume)));
    assert!(group.standing(1).serving);
    assert_eq!(group.standing(1).lease_until, Time(0), "the promises were given back");
    group.pass(60);
    assert!(group.standing(1).lease_until > Time(group.now));
    assert!(matches!(group.fence(3, 2), Some(FenceAnswer::Promised { .. })));
}

#[test]
fn a_switch_to_who_has_left_the_in_sync_set_is_given_up_at_once() {
    let mut group = Group::in_sync();
    group.cut.insert(3);
    group.append(1, 5);
    group.step(1, Input::HandOver { to: Some(grant(3).node) });
    group.pass(310);
    assert!(group.standing(1).paused, "it waits for that member");
    group.decide();
    group.pass(10);
    assert!(!group.standing(1).paused && group.standing(1).serving);
}

#[test]
fn a_switch_to_nobody_fit_is_none() {
    let mut group = Group::new();
    group.step(1, Input::HandOver { to: Some(NodeId([9; 20])) });
    assert_eq!(group.seen.last(), Some(&(1, Output::Resume)));
    assert!(!group.standing(1).paused);
}

#[test]
fn insync_writes_are_answered_with_enough_members_only() {
    let mut group = Group::in_sync();
    group.step(1, Input::MinInsync(3));
    group.append(1, 5);
    assert_eq!(group.standing(1).released, ReplicationOffset(15));
    group.cut.insert(3);
    group.append(1, 5);
    group.pass(310);
    group.decide();
    assert_eq!((group.committed(1), group.standing(1).released.0), (20, 15));
    group.step(1, Input::MinInsync(2));
    assert_eq!(group.standing(1).released, ReplicationOffset(20));
}

#[test]
fn a_primary_that_does_not_hear_its_replica_is_suspected_and_can_be_replaced() {
    let mut group = Group::in_sync();
    for _ in 0..100 {
        group.now += 10;
        group.step(2, Input::Tick);
        let me = &group.members[&2];
        let (epoch, session, end) = (Epoch(1), Session(1), me.log().end());
        let ping = Append {
            sync_to: ReplicationOffset(0),
            epoch,
            session,
            start: end,
            end,
            commit: end,
            sent: Time(group.now),
            heard: None,
            resigned: false,
        };
        let mut out = Vec::new();
        let now = Time(group.now);
        for session in 1..9 {
            let ping = Append { session: Session(session), ..ping };
            let input = Input::Message(Message::Append(ping));
            group.members.get_mut(&2).expect("a member").step(now, input, &mut out);
        }
    }
    assert!(group.seen.iter().any(|(number, output)| *number == 2 && matches!(output, Output::Suspect(_))));
    assert!(matches!(group.fence(2, 2), Some(FenceAnswer::Fenced(_))));
}

#[test]
fn a_primary_that_hears_nobody_has_nobody_removed() {
    let mut group = Group::in_sync();
    group.cut.insert(1);
    group.pass(2_000);
    assert_eq!(group.proposed, [], "what it sends may arrive all the same");
    // The metadata leader answers again, and the others still do not.
    group.cut = BTreeSet::from([2, 3]);
    group.pass(10);
    assert!(matches!(group.proposed.as_slice(), [(1, _, Change::Shrink { .. })]), "{:?}", group.proposed);
}

/// Whatever a peer says: nothing panics, and nothing of it counts.
#[test]
fn absurd_messages_change_nothing() {
    let max = u64::MAX;
    let (offset, time, session, epoch) = (ReplicationOffset(max), Time(max), Session(max), Epoch(max));
    let start = EpochStart { epoch, start: offset };
    let log = Log::from_parts(Some(History(LogIndex(1))), vec![start], offset).expect("a log");
    let stranger = Grant { node: NodeId([9; 20]), incarnation: Incarnation(max) };
    let mut group = Group::in_sync();
    for epoch in [Epoch(0), Epoch(1), epoch] {
        for member in [grant(1), grant(2), stranger] {
            for number in 1..=3 {
                let ends = [ReplicationOffset(0), ReplicationOffset(10), offset];
                for (end, kind) in ends.map(|end| (end, SyncKind::Slots { after: end })) {
                    let ack = Ack {
                        synced: disk::Synced::Unlogged,
                        member,
                        session: Session(1),
                        epoch,
                        offset: Some(end),
                        pledge: Pledge::Promise(time),
                        sent: time,
                    };
                    group.step(number, Input::Message(Message::Ack(ack)));
                    let ack = Ack { session, pledge: Pledge::Release(time), ..ack };
                    group.step(number, Input::Message(Message::Ack(ack)));
                    let sync = Sync { epoch, session, log: log.clone(), kind };
                    group.step(number, Input::Message(Message::Sync(sync)));
                    let append = Append {
                        sync_to: ReplicationOffset(0),
                        epoch,
                        session,
                        start: end,
                        end: offset,
                        commit: offset,
                        sent: time,
                        heard: Some(time),
                        resigned: true,
                    };
                    group.step(number, Input::Message(Message::Append(append)));
                    group.step(number, Input::Copied { session, end });
                    group.step(
                        number,
                        Input::Fence(Fence { member: stranger, epoch, isr_version: max, forced: true }),
                    );
                }
            }
        }
        let hello = Hello { member: stranger, session, epoch, log: log.clone() };
        group.step(1, Input::Message(Message::Hello(hello)));
    }
    assert_eq!(group.committed(1), 10);
    assert!(group.standing(1).lease_until <= Time(group.now + 500));
    group.append(1, 5);
    assert_eq!(group.committed(1), 15);
}
