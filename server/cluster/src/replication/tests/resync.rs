//! Resyncs that fail.

use super::*;

#[test]
fn failed_resyncs_back_off_and_the_next_good_one_succeeds() {
    let mut group = Group::new();
    group.resyncs_fail = true;
    group.append(1, 10);
    group.pass(30_000);
    let is_attempt = |seen: &&(u8, Output)| matches!(seen, (2, Output::Copy { .. }));
    // Two at once, six after waits of 0.1 to 3.2 s, then one every 5 s.
    assert_eq!(group.seen.iter().filter(is_attempt).count(), 12);
    group.resyncs_fail = false;
    group.pass(5_400);
    group.decide();
    assert_eq!(group.shard.isr.len(), 2);
}
