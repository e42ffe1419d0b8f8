//! The Sentinel port. `clients/applications.py` runs real clients against it.

mod valkey;

use std::io::{Read, Write};

use nuthatch_harness::{Connection, Server, eventually};
use nuthatch_proto::resp::Frame;

pub(crate) use self::valkey::start_sentinel;
use crate::{SERVER, await_everywhere, single_layout};

const ADDRESS: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

/// The strings of a reply, in order.
fn words(frame: &Frame) -> Vec<String> {
    if let Frame::Map(pairs) = frame {
        return pairs.iter().flat_map(|(name, value)| [name, value]).flat_map(words).collect();
    }
    match frame.as_elements() {
        Some(elements) => elements.iter().flat_map(words).collect(),
        None => frame.as_error().or(frame.as_text()).map(str::to_owned).into_iter().collect(),
    }
}

fn ask(sentinel: &mut Connection<impl Read + Write>, line: &str) -> Vec<String> {
    words(&sentinel.ask(line).expect("the Sentinel answers"))
}

/// The port of the primary that the Sentinel names.
pub(crate) fn primary_port(sentinel: &mut Connection<impl Read + Write>) -> Option<u16> {
    ask(sentinel, ADDRESS).get(1)?.parse().ok()
}

/// One field of each instance that the subcommand lists.
pub(crate) fn column(
    sentinel: &mut Connection<impl Read + Write>,
    subcommand: &str,
    field: &str,
) -> Vec<String> {
    let words = ask(sentinel, &format!("SENTINEL {subcommand} mymaster"));
    words.chunks_exact(2).filter(|pair| pair[0] == field).map(|pair| pair[1].clone()).collect()
}

/// Orders a failover, once the Sentinel knows a suitable replica.
pub(crate) fn fail_over(sentinel: &mut Connection, name: &str) {
    eventually("a replica is suitable", || {
        let reply = sentinel.say(&format!("SENTINEL FAILOVER {name}"));
        assert!(reply == "+OK" || reply.starts_with("-NOGOODSLAVE"), "{reply}");
        reply == "+OK"
    });
}

/// Lettuce opens with HELLO and Redisson with PING. Neither asks another Sentinel once that has worked.
#[track_caller]
pub(crate) fn assert_fails_handshakes(node: &Server) {
    assert_eq!(node.connect_sentinel().try_say("HELLO 3"), None);
    assert!(node.connect_sentinel().say("PING").starts_with("-ERR This node names no primary"));
}

pub(crate) fn subscribe(mut sentinel: Connection) -> Connection {
    assert_eq!(ask(&mut sentinel, "PSUBSCRIBE *"), ["psubscribe", "*"]);
    sentinel
}

/// Reads events until all of these have come.
fn expect_events(subscriber: &mut Connection, expected: &[String]) {
    let (mut missing, mut seen) = (expected.to_vec(), Vec::new());
    while !missing.is_empty() {
        let frame = subscriber.frame().unwrap_or_else(|error| panic!("{error}: no {missing:?} in {seen:?}"));
        seen.push(words(&frame)[2..].join(" "));
        missing.retain(|event| !seen.contains(event));
    }
}

fn replica_event(channel: &str, replica: u16, primary: u16) -> String {
    format!("{channel} slave 127.0.0.1:{replica} 127.0.0.1 {replica} @ mymaster 127.0.0.1 {primary}")
}

/// What subscribers hear after the primary is killed.
fn failover_events(old: u16, new: u16) -> [String; 4] {
    [
        format!("+failover-end master mymaster 127.0.0.1 {old}"),
        format!("+switch-master mymaster 127.0.0.1 {old} 127.0.0.1 {new}"),
        replica_event("+slave", old, new),
        replica_event("+sdown", old, new),
    ]
}

/// A primary, its replica and a witness, in the single layout.
fn single() -> [Server; 3] {
    let [primary, replica] = single_layout::start(&["--io-threads", "1"]);
    let options =
        ["--cluster-layout", "single", "--witness", "yes", "--join", &primary.address().to_string()];
    let mut nodes = [primary, replica, Server::start_with_listeners(SERVER, &options)];
    await_everywhere(&nodes, "cluster_metadata_voters", "3");
    for mut sentinel in nodes.iter().map(Server::connect_sentinel) {
        eventually("the replica is up", || column(&mut sentinel, "REPLICAS", "flags") == ["slave"]);
        eventually("the others are known", || column(&mut sentinel, "SENTINELS", "flags") == ["sentinel"; 2]);
    }
    nodes[..2].sort_by_cached_key(|node| node.info("role"));
    nodes
}

#[test]
fn every_member_follows_a_kill_and_a_planned_failover() {
    simulate!();
    let mut nodes = single();
    let (old, new, mut witness) = (nodes[0].port, nodes[1].port, nodes[2].connect_sentinel());
    let all_name = |nodes: &[Server], port| {
        nodes.iter().all(|node| primary_port(&mut node.connect_sentinel()) == Some(port))
    };
    assert!(all_name(&nodes, old));
    let others = column(&mut witness, "SENTINELS", "port");
    assert!(nodes[..2].iter().all(|node| others.contains(&node.sentinel_address().port().to_string())));
    let mut subscribers = [1, 2].map(|index| subscribe(nodes[index].connect_sentinel()));

    nodes[0].kill();
    subscribers.iter_mut().for_each(|subscriber| expect_events(subscriber, &failover_events(old, new)));
    assert!(all_name(&nodes[1..], new));
    assert!(column(&mut witness, "SLAVES", "flags")[0].starts_with("s_down,slave"));
    assert!(witness.say("SENTINEL FAILOVER mymaster").starts_with("-NOGOODSLAVE"));

    nodes[0].restart();
    expect_events(&mut subscribers[1], &[replica_event("-sdown", old, new)]);
    nodes[1].ok("SET key kept");
    fail_over(&mut witness, "mymaster");
    expect_events(&mut subscribers[0], &failover_events(new, old)[..3]);
    eventually("all name the first node", || all_name(&nodes, old));
    eventually("it has the write", || nodes[0].connect().try_say("STRLEN key").as_deref() == Some(":4"));
}

#[test]
fn an_isolated_member_sends_clients_to_the_next() {
    simulate!();
    for survivor in [0, 2] {
        let nodes = single();
        let signal_others =
            |name| (0..3).filter(|&index| index != survivor).for_each(|index| nodes[index].signal(name));
        let mut sentinel = nodes[survivor].connect_sentinel();
        signal_others("STOP");
        eventually("it notices", || {
            ask(&mut sentinel, "SENTINEL MASTERS")[0].starts_with("LOADING This node hears neither")
        });
        assert_eq!(sentinel.say(ADDRESS), "*-1");
        assert_fails_handshakes(&nodes[survivor]);
        eventually("it has no quorum", || {
            sentinel.say("SENTINEL CKQUORUM mymaster").starts_with("-NOQUORUM 1")
        });
        signal_others("CONT");
        eventually("it names a primary again", || primary_port(&mut sentinel).is_some());
    }
}

#[test]
fn a_sharded_cluster_names_a_proxy_port() {
    simulate!();
    let node = Server::start_with_listeners(SERVER, &[]);
    let mut sentinel = node.connect_sentinel();
    assert!(sentinel.say("SENTINEL MASTERS").starts_with("-LOADING"));
    node.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    eventually("the port is published", || primary_port(&mut sentinel) == Some(node.proxy_address().port()));
    assert_eq!(sentinel.say("SENTINEL REPLICAS mymaster"), "*0");
    assert!(sentinel.say("SENTINEL FAILOVER mymaster").contains("CLUSTER FAILOVER"));
    node.ok("CONFIG SET cluster-announce-hostname localhost cluster-preferred-endpoint-type hostname");
    eventually("the host name is used", || ask(&mut sentinel, ADDRESS)[0] == "localhost");
}

#[test]
fn the_port_shares_neither_data_nor_channels_nor_pauses() {
    simulate!();
    let node = Server::start_with_listeners(SERVER, &["--sentinel-master-name", "jobs"]);
    node.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    let (mut sentinel, _subscriber) = (node.connect_sentinel(), subscribe(node.connect_sentinel()));
    for line in ["SET a 1", "GET a", "MULTI", "PUBLISH a b", "CLUSTER SHARDS", "CLIENT PAUSE 1", "SHUTDOWN"] {
        assert!(sentinel.say(line).starts_with("-ERR unknown"), "{line}");
    }
    for line in ["SENTINEL MONITOR a 127.0.0.1 1 1", "SENTINEL SET jobs quorum 1", "SENTINEL REMOVE jobs"] {
        assert!(sentinel.say(line).contains("elects the primary itself"), "{line}");
    }
    assert_eq!(node.run("PUBLISH +switch-master forged"), "0");
    assert!(node.error("SENTINEL MASTERS").starts_with("ERR unknown command"));
    node.ok("CLIENT PAUSE 600000");
    assert_eq!(ask(&mut sentinel, "ROLE"), ["sentinel", "jobs"]);
    assert_eq!(sentinel.say("SENTINEL MASTER mymaster"), "-ERR No such master with that name");
}

#[test]
fn the_password_can_be_waived_for_discovery_only() {
    simulate!();
    let node = Server::start_with_listeners(SERVER, &["--requirepass", "secret"]);
    let (mut operator, mut sentinel) = (node.connect(), node.connect_sentinel());
    assert!(sentinel.say(ADDRESS).starts_with("-NOAUTH"));
    for line in [
        "AUTH secret",
        "CLUSTER ADDSLOTSRANGE 0 16383",
        "ACL SETUSER app on >pass +cluster|shards",
        "CONFIG SET sentinel-require-auth no",
    ] {
        assert_eq!(operator.say(line), "+OK");
    }
    assert!(ask(&mut sentinel, "HELLO 3").contains(&"sentinel".to_owned()));
    eventually("the primary is named", || primary_port(&mut sentinel).is_some());
    (0..64)
        .for_each(|channel| assert_eq!(ask(&mut sentinel, &format!("SUBSCRIBE {channel}"))[0], "subscribe"));
    for line in ["SENTINEL FAILOVER mymaster", "CLIENT LIST", "CLIENT KILL ID 1", "SUBSCRIBE more"] {
        assert!(sentinel.say(line).starts_with("-NOAUTH"), "{line}");
    }
    for mut other in [node.connect(), node.connect_proxy()] {
        assert!(other.say("HELLO 3").starts_with("-NOAUTH"));
    }
    let mut user = node.connect_sentinel();
    assert_eq!(user.say("AUTH app pass"), "+OK");
    assert!(primary_port(&mut user).is_some());
    assert!(user.say("SENTINEL FAILOVER mymaster").starts_with("-NOPERM"));
}

#[test]
fn rules_on_sentinel_take_precedence_over_those_on_cluster() {
    simulate!();
    let node = Server::start_with_listeners(SERVER, &["--user", "app", "on", ">pass", "+sentinel|myid"]);
    let mut user = node.connect_sentinel();
    eventually("the cluster has the user", || user.say("AUTH app pass") == "+OK");
    assert_eq!(ask(&mut user, "SENTINEL MYID"), [node.run("CLUSTER MYID")]);
    assert!(user.say(ADDRESS).ends_with("to run the 'sentinel|get-master-addr-by-name' command"));
    assert!(node.run("ACL LOG").contains("sentinel|get-master-addr-by-name"));
    for version in ["7.0", "7.2"] {
        node.ok(&format!("CONFIG SET compatibility-version {version}"));
        for (rules, expected) in [
            ("+sentinel", [true, true, true]),
            ("+@all -sentinel|failover", [true, true, false]),
            ("+@all -sentinel +sentinel|masters", [false, true, false]),
            ("+@all +sentinel -cluster", [true, true, true]),
            ("-sentinel|myid +cluster|shards", [false, true, false]),
            ("+sentinel -@dangerous", [false, false, false]),
            ("+@admin", [true, true, true]),
            // As in earlier releases.
            ("+@all -@dangerous", [true, true, false]),
            ("+@all -cluster|shards", [false, false, true]),
            ("+@all -cluster", [false, false, false]),
            ("+cluster|failover", [false, false, true]),
        ] {
            node.ok(&format!("ACL SETUSER app -@all {rules}"));
            let allowed = ["sentinel MyId", "SENTINEL MASTERS", "SENTINEL FAILOVER other"]
                .map(|line| !ask(&mut user, line)[0].starts_with("NOPERM"));
            assert_eq!(allowed, expected, "{version}: {rules}");
        }
    }
    node.ok("ACL SETUSER app -@all +sentinel");
    assert!(node.run("ACL DRYRUN app CLUSTER FAILOVER").contains("'cluster|failover'"));
}
