//! A replica that joins its shard while clients write faster than it can follow.

use std::time::{Duration, Instant};

use nuthatch_harness::{Kind, Relay, Server, Shaper, eventually};
use nuthatch_proto::resp::Frame;

use crate::{SERVER, join};

const OPTIONS: &[&str] = &["--cluster-failover-timeout", "5000", "--repl-backlog-size", "8mb"];

/// At most 16 MB/s.
struct NarrowLink;

impl Shaper for NarrowLink {
    async fn hold(&self, len: usize, _read_at: Instant) -> bool {
        tokio::time::sleep(Duration::from_micros(len as u64 / 16)).await;
        true
    }
}

#[test]
fn writers_wait_for_a_slow_replica_but_not_for_a_stopped_one() {
    let mut primary = Server::stopped(Kind::Node, SERVER, OPTIONS);
    let ip = primary.address().ip();
    let relay =
        Relay::shaped((ip, 0).into(), (ip, primary.port + 10_000).into(), |_| [NarrowLink, NarrowLink]);
    let relay = relay.expect("a port is free");
    primary.add_options(&["--cluster-announce-bus-port", &relay.address().port().to_string()]);
    primary.restart();
    let [primary, replica] = join([primary, Server::start(SERVER, OPTIONS)]);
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
