//! Resyncs that fail.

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
