//! A standby whose memory is as large as its source's, or too small.

use nuthatch_harness::eventually;

use super::{one_node, repeat};
use crate::subcommands::nuthatch;

#[test]
fn a_standby_follows_a_full_cache_within_the_same_limit() {
    simulate!();
    let [active, standby] =
        [(); 2].map(|()| one_node(&["--maxmemory", "30mb", "--maxmemory-policy", "allkeys-lru"]));
    standby.run("follow", &active.address());
    // A cut link makes the batches large.
    for (round, is_cut) in [false, true].into_iter().enumerate() {
        active.link.cut(is_cut);
        repeat(&active.nodes[0], &format!("SET {round}:# $"), 0..1500, 30_000);
    }
    active.link.cut(false);
    standby.await_equal(&active);
    assert!(active.count("evicted_keys") > 1500);
    eventually("the standby is near the limit", || {
        standby.count("used_memory").saturating_sub(standby.count("mem_not_counted_for_evict")) < 33 << 20
    });
}

#[test]
fn a_standby_holds_a_small_full_source_within_the_same_limit() {
    simulate!();
    let [active, standby] = [(); 2].map(|()| one_node(&["--maxmemory", "10mb"]));
    repeat(&active.nodes[0], "SET # $", 0..650, 10_000);
    assert!(active.count("mem_data") > 9 << 20);
    standby.run("follow", &active.address());
    standby.await_equal(&active);
}

#[test]
fn a_full_standby_takes_deletions_and_resumes_when_its_source_has_shrunk() {
    simulate!();
    let [active, standby] = [(); 2].map(|()| one_node(&[]));
    let source = &active.nodes[0];
    let copy = &standby.nodes[0];
    source.ok("SET stays value");
    standby.run("follow", &active.address());
    copy.ok("CONFIG SET maxmemory 20mb");
    for (grow, shrink) in
        [("SET k# $", "DEL k#"), ("SET {tag}# $", "SET {tag}# small"), ("RPUSH queue $", "LTRIM queue 0 9")]
    {
        // No key that grows is in its slot.
        source.ok("SET other value");
        standby.await_equal(&active);
        eventually("no slot is paused", || copy.info("standby_link_error").is_empty());
        repeat(source, grow, 0..1000, 30_000);
        eventually("slots are paused", || copy.info("standby_link_error").contains("maxmemory"));
        assert_eq!(nuthatch(&format!("standby status {}", standby.address())).0, 2);
        assert_eq!(source.run("DEL other"), "1");
        copy.await_reply("EXISTS other", "0");
        repeat(source, shrink, 0..1000, 0);
    }
    standby.await_equal(&active);
}

#[test]
fn a_full_standby_takes_a_replacement_that_has_longer_records_but_needs_less_memory() {
    simulate!();
    let [active, standby] = [(); 2].map(|()| one_node(&[]));
    let source = &active.nodes[0];
    let members = String::from_iter((0..1000).map(|member| format!(" m{member}")));
    repeat(source, &format!("SADD {{t}}#{members}"), 0..50, 0);
    standby.run("follow", &active.address());
    let copied = standby.count("standby_uncompressed_bytes");
    standby.nodes[0].ok("CONFIG SET maxmemory 1");
    source.ok("SET {t}more value");
    eventually("the slot is paused", || standby.nodes[0].info("standby_link_error").contains("maxmemory"));
    let memory: usize = standby.nodes[0].run("MEMORY USAGE {t}0 SAMPLES 0").parse().unwrap();
    let size = memory * 3 / 4;
    assert!(50 * size as u64 > copied, "the strings have longer records than the sets");
    active.link.cut(true);
    repeat(source, "SET {t}# $", 0..50, size);
    active.link.cut(false);
    standby.await_equal(&active);
}
