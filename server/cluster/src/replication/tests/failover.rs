//! The metadata leader's part in a failover: whom it fences, whom it promotes, and when it lets things be.

use super::*;

struct Leader {
    failover: Failover,
    now: u64,
    out: Vec<FailoverOutput>,
}

impl Leader {
    fn new() -> Self {
        let failover = Failover::new(Time(0), Timings::default(), shard(1, 1, &[1, 2, 3], 4), true);
        Self { failover, now: 0, out: Vec::new() }
    }

    fn at(&mut self, ms: u64, input: FailoverInput) -> Vec<FailoverOutput> {
        self.now = ms;
        self.failover.step(Time(ms), input, &mut self.out);
        std::mem::take(&mut self.out)
    }

    fn suspect(&mut self, ms: u64, by: u8) -> Vec<FailoverOutput> {
        let suspect = Suspect { member: grant(by), epoch: Epoch(1), silence_ms: 400 };
        self.at(ms, FailoverInput::Suspect(suspect))
    }

    fn answer(&mut self, ms: u64, by: u8, answer: FenceAnswer) -> Vec<FailoverOutput> {
        self.at(ms, FailoverInput::Fenced(Fenced { member: grant(by), epoch: Epoch(2), answer }))
    }
}

fn fence(member: u8) -> FailoverOutput {
    FailoverOutput::Fence(Fence { member: grant(member), epoch: Epoch(2), isr_version: 4, forced: false })
}

fn fenced(epoch: u64, offset: u64) -> FenceAnswer {
    FenceAnswer::Fenced(Position { epoch: Epoch(epoch), offset: ReplicationOffset(offset) })
}

fn promoted(out: &[FailoverOutput]) -> Option<(Grant, Vec<Grant>)> {
    out.iter().find_map(|output| match output {
        FailoverOutput::Propose(proposed) => match &proposed.change {
            Change::Promote { primary, fenced, .. } => Some((*primary, fenced.clone())),
            Change::Shrink { .. } | Change::Grow { .. } => None,
        },
        FailoverOutput::Fence(_) => None,
    })
}

#[test]
fn the_furthest_of_the_fenced_is_promoted() {
    let mut leader = Leader::new();
    assert_eq!(leader.suspect(410, 2), [fence(2), fence(3)]);
    assert_eq!(leader.answer(412, 2, FenceAnswer::Promised { ends_in_ms: 80 }), []);
    assert_eq!(leader.answer(412, 3, fenced(1, 90)), []);
    assert_eq!(leader.at(493, FailoverInput::Tick), [fence(2)]);
    let out = leader.answer(495, 2, fenced(1, 91));
    assert_eq!(promoted(&out), Some((grant(2), vec![grant(2), grant(3)])));
}

#[test]
fn an_epoch_counts_more_than_an_offset_and_the_late_are_left_behind() {
    let mut leader = Leader::new();
    leader.suspect(410, 2);
    assert_eq!(promoted(&leader.answer(420, 3, fenced(1, 5))), None);
    let out = leader.at(520, FailoverInput::Tick);
    assert_eq!(promoted(&out), Some((grant(3), vec![grant(3)])));
    let mut leader = Leader::new();
    leader.suspect(410, 2);
    leader.answer(420, 2, fenced(0, 900));
    let out = leader.answer(420, 3, fenced(1, 5));
    assert_eq!(promoted(&out), Some((grant(3), vec![grant(2), grant(3)])));
}

#[test]
fn a_drained_member_is_promoted_only_if_it_has_more_than_the_others() {
    for (other, drained, chosen) in [(91, 2, 3), (91, 3, 2), (90, 2, 2)] {
        let mut leader = Leader::new();
        let shard = Shard { drained: vec![grant(drained)], ..shard(1, 1, &[1, 2, 3], 4) };
        leader.at(0, FailoverInput::View { shard, primary_lives: true });
        leader.suspect(410, 2);
        leader.answer(420, 2, fenced(1, 91));
        let out = leader.answer(420, 3, fenced(1, other));
        assert_eq!(promoted(&out).map(|(primary, _)| primary), Some(grant(chosen)));
    }
}

#[test]
fn nor_does_a_primary_make_way_for_one_while_there_is_another() {
    for (drained, chosen) in [(2, 3), (3, 2)] {
        let mut group = Group::in_sync();
        group.step(1, Input::View(Shard { drained: vec![grant(drained)], ..group.shard.clone() }));
        group.step(1, Input::Leave);
        let (_, _, change) = group.proposed.last().expect("a promotion");
        assert!(matches!(change, Change::Promote { primary, .. } if *primary == grant(chosen)), "{change:?}");
    }
}

#[test]
fn a_primary_that_is_heard_gets_the_time_to_shrink() {
    let mut leader = Leader::new();
    leader.at(400, FailoverInput::Heard);
    assert_eq!(leader.suspect(410, 2), []);
    leader.at(500, FailoverInput::Heard);
    assert_eq!(leader.suspect(510, 2), []);
    leader.at(700, FailoverInput::Heard);
    assert_eq!(leader.suspect(710, 2), [fence(2), fence(3)], "it had it");
    let mut leader = Leader::new();
    leader.at(400, FailoverInput::Heard);
    leader.suspect(410, 2);
    let left = FailoverInput::View { shard: shard(1, 1, &[1, 3], 5), primary_lives: true };
    leader.at(420, left);
    assert_eq!(leader.suspect(710, 2), [], "it has left");
}

#[test]
fn a_life_that_is_over_is_replaced_at_once_and_a_live_one_ends_the_round() {
    let mut leader = Leader::new();
    let view = FailoverInput::View { shard: shard(1, 1, &[1, 2], 4), primary_lives: false };
    assert_eq!(leader.at(10, view), [fence(2)]);
    let mut leader = Leader::new();
    leader.suspect(410, 2);
    for ms in (420..2_500).step_by(10) {
        leader.answer(ms, 2, FenceAnswer::Promised { ends_in_ms: 500 });
    }
    assert!(!leader.failover.is_under_way());
}

#[test]
fn a_refused_promotion_is_tried_with_who_is_left() {
    let mut leader = Leader::new();
    leader.suspect(410, 2);
    leader.answer(420, 2, fenced(1, 9));
    assert!(promoted(&leader.answer(420, 3, fenced(1, 5))).is_some());
    leader.at(430, FailoverInput::View { shard: shard(1, 1, &[1, 3], 5), primary_lives: true });
    let out = leader.at(440, FailoverInput::Decided { number: 1, outcome: Outcome::Refused });
    assert_eq!(promoted(&out), Some((grant(3), vec![grant(3)])));
    assert_eq!(leader.at(450, FailoverInput::Decided { number: 1, outcome: Outcome::Refused }), []);
}

#[test]
fn an_order_prefers_whom_it_names() {
    let mut leader = Leader::new();
    leader.at(10, FailoverInput::Order { to: Some(grant(2).node) });
    leader.answer(20, 2, fenced(1, 5));
    let out = leader.answer(20, 3, fenced(1, 9));
    assert_eq!(promoted(&out), Some((grant(2), vec![grant(2), grant(3)])));
}

#[test]
fn an_order_makes_use_of_the_round_that_has_begun() {
    let mut leader = Leader::new();
    leader.suspect(410, 3);
    leader.answer(415, 2, FenceAnswer::Promised { ends_in_ms: 500 });
    let forced = |output: &FailoverOutput| matches!(output, FailoverOutput::Fence(fence) if fence.forced);
    let out = leader.at(420, FailoverInput::Order { to: Some(grant(2).node) });
    assert_eq!(out.iter().filter(|output| forced(output)).count(), 2, "{out:?}");
    leader.answer(930, 2, fenced(1, 5));
    assert_eq!(promoted(&leader.answer(935, 3, fenced(1, 9))).map(|(primary, _)| primary), Some(grant(2)));
}

/// For that long a leader and the members talk, or until somebody is to be promoted. Returns who, and after how long.
fn talk(group: &mut Group, leader: &mut Leader, first: FailoverInput, ms: u64) -> Option<(Grant, u64)> {
    let began = group.now;
    let mut outputs = leader.at(began, first);
    while group.now < began + ms {
        if let Some((primary, _)) = promoted(&outputs) {
            return Some((primary, group.now - began));
        }
        group.seen.clear();
        for output in std::mem::take(&mut outputs) {
            if let FailoverOutput::Fence(fence) = output {
                group.step(fence.member.node.0[0], Input::Fence(fence));
            }
        }
        for (_, output) in std::mem::take(&mut group.seen) {
            if let Output::Fenced(fenced) = output {
                outputs.extend(leader.at(group.now, FailoverInput::Fenced(fenced)));
            }
        }
        group.pass(10);
        outputs.extend(leader.at(group.now, FailoverInput::Heard));
    }
    None
}

/// It was stuck in a script, and its replicas heard it as well as ever: the order came to nothing.
#[test]
fn an_order_replaces_a_primary_that_is_alive() {
    let (mut group, mut leader) = (Group::in_sync(), Leader::new());
    let order = FailoverInput::Order { to: Some(grant(3).node) };
    let (primary, after_ms) = talk(&mut group, &mut leader, order, 2_000).expect("it is replaced");
    assert_eq!(primary, grant(3));
    let promise_ms = Timings::default().promise_ms();
    assert!(after_ms <= promise_ms + 20, "{after_ms}");
    assert!(group.standing(1).lease_until < Time(group.now), "nobody counts on a promise any more");
}

#[test]
fn an_order_that_nobody_follows_up_does_not_end_a_primary() {
    let (mut group, mut leader) = (Group::in_sync(), Leader::new());
    let order = FailoverInput::Order { to: None };
    assert_eq!(talk(&mut group, &mut leader, order, 100), None);
    assert!(group.standing(1).lease_until < Time(group.now + 450), "it is promised nothing new");
    // Another node leads, and knows nothing of it.
    group.pass(1_000);
    assert!(group.standing(1).lease_until > Time(group.now + 400), "it is again");
    assert_eq!(group.shard.isr.len(), 3);
}

#[test]
fn a_round_goes_on_with_who_is_in_sync_now() {
    let mut leader = Leader::new();
    leader.at(400, FailoverInput::View { shard: shard(1, 1, &[1, 3], 5), primary_lives: true });
    leader.suspect(410, 3);
    leader.answer(415, 3, fenced(1, 9));
    // 3 has come back empty, and 2 had joined meanwhile.
    leader.at(416, FailoverInput::View { shard: shard(1, 1, &[1, 2], 7), primary_lives: false });
    let out = leader.answer(420, 2, fenced(1, 5));
    assert!(promoted(&out).is_none_or(|(primary, _)| primary == grant(2)), "{out:?}");
    leader.at(530, FailoverInput::Tick);
    leader.at(600, FailoverInput::View { shard: shard(1, 1, &[1], 9), primary_lives: false });
    assert!(!leader.failover.is_under_way(), "nobody is left to be asked");
}

#[test]
fn priority_decides_between_equally_current_replicas() {
    for (offset, chosen) in [(91, 2), (90, 3)] {
        let mut leader = Leader::new();
        leader.failover.set_priorities([(grant(2).node, 1)].into_iter().collect());
        leader.suspect(410, 2);
        leader.answer(420, 2, fenced(1, offset));
        let out = leader.answer(420, 3, fenced(1, 91));
        assert_eq!(promoted(&out).map(|(primary, _)| primary), Some(grant(chosen)));
    }
}

#[test]
fn a_replica_of_priority_zero_is_promoted_only_by_name() {
    let mut leader = Leader::new();
    leader.failover.set_priorities([2, 3].map(|member| (grant(member).node, 0)).into_iter().collect());
    assert_eq!(leader.suspect(410, 2), []);
    leader.at(420, FailoverInput::Order { to: Some(grant(2).node) });
    assert_eq!(promoted(&leader.answer(430, 2, fenced(1, 91))), Some((grant(2), vec![grant(2)])));
}

#[test]
fn a_primary_whose_silence_caused_the_election_is_not_awaited_again() {
    let elected = || {
        let failover = Failover::new(Time(9_000), Timings::default(), shard(1, 1, &[1, 2], 4), true);
        Leader { failover, ..Leader::new() }
    };
    let suspected_at = |ms| {
        let mut leader = elected();
        let suspect = Suspect { member: grant(2), epoch: Epoch(1), silence_ms: 400 };
        leader.failover.note_silent_primary(Some((Time(ms), suspect)));
        leader
    };
    assert_eq!(elected().suspect(9_010, 2), [], "any other primary needs time to find the new leader");
    assert_eq!(suspected_at(8_950).at(9_000, FailoverInput::Tick), [fence(2)]);
    assert_eq!(suspected_at(8_950).at(9_000, FailoverInput::Heard), []);
    let mut leader = suspected_at(8_000);
    assert_eq!(leader.at(9_000, FailoverInput::Tick), [], "that suspicion has passed");
    assert_eq!(leader.suspect(9_010, 2), [fence(2)]);
}
