//! Only one side of a pair is active: for writes after a restart, for Sentinel clients and for read tokens.

use std::io::Read;

use nuthatch_client::Client;
use nuthatch_harness::{Server, eventually};

use crate::proxy::run;
use crate::sentinel::{assert_fails_handshakes, column, primary_port, subscribe};
use crate::standby_cli::await_output;
use crate::subcommands::expect;
use crate::{SERVER, join, single_layout};

fn cluster(options: &[&str]) -> Server {
    let common = ["--appendonly", "yes", "--io-threads", "1"];
    let [node] = join([Server::start_with_listeners(SERVER, &[&common, options].concat())]);
    node
}

#[track_caller]
fn standby(action: &str, node: &Server) {
    expect(&format!("standby {action} {}", node.address()), 0, "");
}

#[track_caller]
fn follow(node: &Server, active: &Server) {
    expect(&format!("standby follow {} {} --replace", node.address(), active.address()), 0, "now follows");
}

fn pair() -> [Server; 2] {
    let [east, west] = [(); 2].map(|()| cluster(&[]));
    follow(&west, &east);
    [east, west]
}

/// Sets `cart`, and returns a token for that and the `earlier` writes.
fn write(node: &Server, earlier: &str, value: &str) -> String {
    let replies =
        run(&mut node.connect_proxy(), &format!("CLIENT AFTER {earlier}; SET cart {value}; CLIENT POSITION"));
    replies.strip_prefix("OK; OK; ").unwrap_or_else(|| panic!("{replies}")).to_owned()
}

#[track_caller]
fn assert_reads(node: &Server, token: &str, start: &str) {
    for mut client in [node.connect(), node.connect_proxy()] {
        let replies = run(&mut client, &format!("CLIENT AFTER {token}; GET cart"));
        assert!(replies.starts_with(&format!("OK; {start}")), "{token}: {replies}");
    }
}

#[test]
fn an_old_side_that_returns_at_a_new_address_takes_no_write() {
    simulate!();
    let [mut east, west] = pair();
    east.kill();
    standby("promote --force --yes", &west);
    east.move_to_another_port();
    east.restart();
    let mut client = east.connect();
    eventually("it is fenced", || {
        (0..100).for_each(|_| assert!(client.say("SET key 1").starts_with('-')));
        east.info("standby_role") == "fenced"
    });
    assert_eq!(primary_port(&mut east.connect_sentinel()), None);
    eventually("the promoted side knows", || west.info("standby_fence_pending") == "0");
}

#[test]
fn an_old_side_outwaits_a_silent_peer_and_keeps_asking() {
    simulate!();
    let [mut east, west] = pair();
    east.kill();
    west.signal("STOP");
    east.move_to_another_port();
    east.restart();
    east.await_reply("EXISTS key", "0");
    assert_eq!(east.connect_proxy().say("SET key 1"), "+OK");
    assert!(east.log().contains("Taking writes without knowing"), "the write has waited for the timeout");
    west.signal("CONT");
    standby("promote --force --yes", &west);
    east.await_error("SET key 2", "READONLY");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn sentinel_clients_find_the_active_side() {
    simulate!();
    let [east] = single_layout::start(&[]);
    let [west, replica] = single_layout::start(&[]);
    follow(&west, &east);
    assert_eq!(column(&mut west.connect_sentinel(), "REPLICAS", "port"), [replica.port.to_string()]);
    let sentinels = [&west, &east].map(|node| node.sentinel_address().to_string());
    let client = Client::builder(sentinels).sentinel("mymaster").connect().await.unwrap();
    for (active, other) in [(&east, &west), (&west, &east)] {
        assert_eq!(primary_port(&mut active.connect_sentinel()), Some(active.port));
        assert_eq!(primary_port(&mut other.connect_sentinel()), None);
        assert!(other.connect_sentinel().say("SENTINEL MASTERS").contains("not the active one"));
        assert_fails_handshakes(other);
        let subscribers = [active, other].map(|node| subscribe(node.connect_sentinel()));
        standby("switchover", other);
        for mut subscriber in subscribers {
            subscriber.read_to_end(&mut Vec::new()).expect("the node closes the connection");
        }
        let count = client.incr("count").await.unwrap();
        assert_eq!(other.run("GET count"), count.to_string());
    }
}

#[test]
fn a_token_outlives_switchovers_and_the_pairing() {
    simulate!();
    let [east] = single_layout::start(&[]);
    let [west, replica] = single_layout::start(&[]);
    // The other cluster's topology never reaches this index.
    (0..100).for_each(|user| east.ok(&format!("ACL SETUSER user{user}")));
    let first = write(&east, "OFF", "first");
    assert_reads(&west, &first, "POSITIONLOST");
    follow(&west, &east);
    standby("switchover", &west);
    assert_reads(&west, &first, "first");
    let second = write(&west, "OFF", "second");
    eventually("the replica honours both", || {
        run(&mut replica.connect(), &format!("CLIENT AFTER {first} {second}; GET cart")) == "OK; second"
    });
    standby("switchover", &east);
    standby("detach", &east);
    assert_reads(&east, &first, "second");
    assert_reads(&east, &second, "second");
}

#[test]
fn the_token_of_a_write_that_a_promotion_lost_fails_on_both_sides() {
    simulate!();
    let [east, west] = pair();
    let set_login = |password: &str| {
        for node in [&east, &west] {
            node.ok("ACL SETUSER link on >right +psync");
            node.ok(&format!("CONFIG SET masteruser link masterauth {password}"));
        }
    };
    set_login("wrong");
    standby("promote --force --yes", &west);
    let lost = write(&east, "OFF", "lost");
    assert_reads(&west, &lost, "POSITIONLOST");
    let later = write(&west, &lost, "later");
    assert_reads(&west, &later, "later");
    assert!(run(&mut east.connect(), &format!("CLIENT AFTER {later}; GET cart")).starts_with("OK; TRYAGAIN"));

    set_login("right");
    await_output(&format!("standby status {}", east.address()), "State: fenced");
    follow(&east, &west);
    standby("switchover", &east);
    assert_reads(&east, &lost, "POSITIONLOST");
    assert_reads(&east, &later, "later");
}

#[test]
fn a_token_outlives_a_round_trip() {
    simulate!();
    let east = cluster(&[]);
    let west = cluster(&[]);
    follow(&west, &east);
    let token = write(&east, "OFF", "kept");
    for node in [&west, &east] {
        standby("switchover", node);
        assert_reads(node, &token, "kept");
    }
}
