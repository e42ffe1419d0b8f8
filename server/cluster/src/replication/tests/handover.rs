//! The cause that a primary gives for not handing over.

use super::*;

fn blocker(group: &Group, at: u8, to: u8) -> Option<HandoverBlocker> {
    group.members[&at].handover_blocker(Time(group.now), grant(to).node)
}

#[test]
fn a_failover_that_cannot_begin_has_one_cause() {
    let mut group = Group::in_sync();
    assert_eq!(blocker(&group, 1, 3), None);
    assert_eq!(blocker(&group, 2, 3), Some(HandoverBlocker::NotPrimary));
    assert_eq!(blocker(&group, 1, 9), Some(HandoverBlocker::NotInSync));
    group.now += Settings::default().timings.answer_ms;
    assert_eq!(blocker(&group, 1, 3), Some(HandoverBlocker::NoMajority));
    group.step(1, Input::Answered);
    assert_eq!(blocker(&group, 1, 3), None);
}

#[test]
fn a_failover_in_progress_names_what_it_waits_for() {
    let mut group = Group::in_sync();
    group.busy = true;
    group.step(1, Input::HandOver { to: Some(grant(3).node) });
    assert_eq!(blocker(&group, 1, 3), Some(HandoverBlocker::CommandRunning));
    assert_eq!(blocker(&group, 1, 2), Some(HandoverBlocker::OtherSuccessor));
    group.step(1, Input::Paused);
    assert_eq!(blocker(&group, 1, 3), Some(HandoverBlocker::NotCommitted));
}
