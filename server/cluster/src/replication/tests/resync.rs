//! Resyncs and handshakes that fail.

use super::*;

#[test]
fn failed_resyncs_back_off_and_the_next_good_one_succeeds() {
    let mut group = Group::with_failing_resyncs(true);
    group.append(1, 10);
    group.pass(30_000);
    let is_attempt = |seen: &&(u8, Output)| matches!(seen, (2, Output::Copy { .. }));
    // Two at once, six after waits of 0.1 to 3.2 s, then one every 5 s; a few may wait for the other replica.
    let attempts = group.seen.iter().filter(is_attempt).count();
    assert!((10..=12).contains(&attempts), "{attempts}");
    group.resyncs_fail = false;
    group.pass(6_000);
    group.decide();
    assert_eq!(group.shard.isr.len(), 2);
}

#[test]
fn a_pending_handshake_is_repeated_only_after_its_timeout() {
    let attempts_at = |is_pending: bool| {
        let mut out = Vec::new();
        let mut replica =
            Member::new(Time(0), grant(2), Settings::default(), shard(1, 1, &[1], 0), None, &mut out);
        let (mut attempts, mut session) = (Vec::new(), None);
        for ms in (0..=2_000).step_by(10) {
            if let Some(session) = session.filter(|_| is_pending) {
                replica.await_handshake(Time(ms), session);
            }
            replica.step(Time(ms), Input::Tick, &mut out);
            for output in out.drain(..) {
                if let Output::Send { message: Message::Hello(hello), .. } = output {
                    session = Some(hello.session);
                    attempts.push(ms);
                }
            }
        }
        attempts
    };
    assert_eq!(attempts_at(true), [0, 1_000, 2_000]);
    assert_eq!(attempts_at(false), [0, 10, 30, 70, 150, 310, 630, 1_130, 1_630]);
}
