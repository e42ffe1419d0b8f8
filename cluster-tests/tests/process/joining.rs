//! A replica that joins its shard while clients write faster than it can follow.

use std::time::Duration;

use nuthatch_harness::eventually;
use nuthatch_proto::resp::Frame;

use crate::{blank, join};

#[test]
fn writers_wait_for_a_slow_replica_but_not_for_a_stopped_one() {
    simulate!();
    let [primary, replica] = join(blank(&["--repl-backlog-size", "8mb"]));
    let link = primary.link_to(&replica);
    link.shape(Duration::ZERO, Some(16_000_000));
    let value = "v".repeat(100_000);
    let mut writer = primary.connect();
    // More than the backlog holds.
    let mut write_all_keys = || {
        for key in 0..100 {
            let reply = writer.call(&["SET", &key.to_string(), &value]).expect("the write is answered");
            assert!(!matches!(reply, Frame::Error(_)), "{reply:?}");
        }
    };
    write_all_keys();

    primary.ok("CONFIG SET replica-copy-max-rate 1mb");
    replica.run_after(&["Unknown node"], &format!("CLUSTER REPLICATE {}", primary.id()));
    eventually("the writer has waited", || {
        write_all_keys();
        primary.number("sync_throttled_ms") > 0
    });
    replica.signal("STOP");
    write_all_keys();
    let waited_ms = primary.number("sync_throttled_ms");
    write_all_keys();
    assert_eq!(primary.number("sync_throttled_ms"), waited_ms);

    primary.ok("CONFIG SET replica-copy-max-rate 0");
    replica.signal("CONT");
    eventually("the replica joins the in-sync set", || {
        write_all_keys();
        primary.run("CLUSTER SLOTS").contains(&replica.id())
    });
}
