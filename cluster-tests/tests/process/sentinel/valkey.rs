//! Compares replies and events with those of Valkey's Sentinel.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use nuthatch_harness::{Connection, Peer, Process, Server, TIMEOUT, eventually, free_port};
use nuthatch_proto::resp::Frame;

use super::{ADDRESS, ask, column, expect_events, failover_events, single, subscribe, words};

/// The fields whose values are the same in both deployments.
const EQUAL: [&str; 8] = [
    "ip",
    "flags",
    "role-reported",
    "num-slaves",
    "num-other-sentinels",
    "quorum",
    "master-host",
    "slave-priority",
];

/// Starts Valkey's Sentinel, with its files in the primary's directory.
pub(crate) fn start_sentinel(primary: &Server, settings: &str) -> (Process, SocketAddr) {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let port = address.port();
    let file = primary.dir().join(format!("{port}.conf"));
    let config = format!("port {port}\nbind 127.0.0.1\n{settings}\n");
    fs::write(&file, config).expect("the directory is writable");
    let mut command = Command::new(Peer::Valkey.binary());
    command.arg(&file).arg("--sentinel");
    let mut process = Process::spawn(command, &file.with_extension("log")).expect("it starts");
    process.wait_until_ready(address).expect("it answers");
    (process, address)
}

fn connect(address: SocketAddr) -> Connection {
    Connection::connect(address, TIMEOUT).expect("it listens")
}

/// The nesting of a reply about instances, the names of the fields, and the values or their kinds.
fn shape(frame: &Frame) -> String {
    if let Some(instances) = frame.as_elements().filter(|elements| elements[0].as_text().is_none()) {
        return format!("{:?}", instances.iter().map(shape).collect::<Vec<_>>());
    }
    let mut shape = if matches!(frame, Frame::Map(_)) { "map" } else { "array" }.to_owned();
    for pair in words(frame).chunks(2) {
        let kind = if pair[1].parse::<u64>().is_ok() { "number" } else { "text" };
        shape += &format!(" {}={}", pair[0], if EQUAL.contains(&&*pair[0]) { &pair[1] } else { kind });
    }
    shape
}

fn compare_permissions(ours: &mut Connection, theirs: &mut Connection) {
    let names = ask(theirs, "COMMAND LIST FILTERBY PATTERN sentinel*");
    assert!(names.contains(&"sentinel|failover".to_owned()));
    let others = [
        "+@admin",
        "+@slow",
        "+@dangerous -@admin",
        "+@all -sentinel",
        "+@all -sentinel|failover",
        "+sentinel -@dangerous",
        "+sentinel -@slow",
        "-sentinel +@admin",
        "(+sentinel|myid)",
        "+sentinel|",
        "+sentinel|nonsense",
        "+sentinel|master|a",
        "-sentinel|master|a",
    ];
    for rules in names.iter().map(|name| format!("+{name}")).chain(others.map(str::to_owned)) {
        let line = format!("ACL SETUSER u reset {rules}");
        assert_eq!(ask(ours, &line), ask(theirs, &line));
        for request in
            ["FAILOVER a", "HELP", "MYID", "MASTER a", "PRIMARY a", "REPLICAS a", "SLAVES a", "REMOVE a"]
        {
            let line = format!("ACL DRYRUN u SENTINEL {request}");
            assert_eq!(ask(ours, &line), ask(theirs, &line), "{rules}: {request}");
        }
    }
}

#[test]
#[ignore = "needs Valkey 9.1"]
fn replies_and_events_are_those_of_valkey() {
    let mut primary = Server::peer(Peer::Valkey, &["--repl-diskless-sync-delay", "0"]);
    let replica = Server::peer(Peer::Valkey, &["--replicaof", "127.0.0.1", &primary.port.to_string()]);
    eventually("the replica is linked", || replica.is_linked());
    let monitor = format!("sentinel monitor mymaster 127.0.0.1 {} 2\n", primary.port);
    let settings = monitor + "sentinel down-after-milliseconds mymaster 2000";
    let sentinels = [(); 3].map(|()| start_sentinel(&primary, &settings));
    let mut nodes = single();
    let (mut theirs, mut ours) = (connect(sentinels[0].1), nodes[2].connect_sentinel());
    eventually("the Sentinels meet", || column(&mut theirs, "SENTINELS", "flags") == ["sentinel"; 2]);
    for hello in ["HELLO 2", "HELLO 3"] {
        assert_eq!(ask(&mut ours, hello)[4..9], ask(&mut theirs, hello)[4..9]);
        for subcommand in ["MASTERS", "MASTER mymaster", "REPLICAS mymaster", "SENTINELS mymaster"] {
            let line = format!("SENTINEL {subcommand}");
            assert_eq!(shape(&ours.ask(&line).unwrap()), shape(&theirs.ask(&line).unwrap()), "{line}");
        }
        assert_eq!(shape(&ours.ask(ADDRESS).unwrap()), shape(&theirs.ask(ADDRESS).unwrap()));
        for line in [
            "PING",
            "ROLE",
            "GET a",
            "SELECT 0",
            "INFO replication",
            "CLIENT SETNAME a",
            "SENTINEL",
            "SENTINEL nonsense",
            "SENTINEL MASTER",
            "SENTINEL SLAVES other",
            "SENTINEL CKQUORUM mymaster",
            "SENTINEL FAILOVER other",
            "SENTINEL FAILOVER mymaster nonsense",
            "SENTINEL GET-MASTER-ADDR-BY-NAME other",
        ] {
            assert_eq!(ours.ask(line).unwrap(), theirs.ask(line).unwrap(), "{line}");
        }
    }
    compare_permissions(&mut nodes[0].connect(), &mut theirs);
    let info =
        ask(&mut theirs, "INFO sentinel")[0].replace(&primary.port.to_string(), &nodes[0].port.to_string());
    let lines = ask(&mut ours, "INFO sentinel").concat();
    assert!(lines.contains("master0:") && lines.lines().all(|line| info.contains(line)), "{lines}");

    // Only the Sentinel that leads a failover publishes all of its events.
    let mut subscriber = subscribe(connect(sentinels[0].1));
    assert_eq!(theirs.say("SENTINEL FAILOVER mymaster"), "+OK");
    primary.kill();
    expect_events(&mut subscriber, &failover_events(primary.port, replica.port));

    // An instance that is down has one more field.
    nodes[1].kill();
    let [ours, theirs] = [ours, theirs].map(|mut sentinel| {
        eventually("the replica is down", || {
            column(&mut sentinel, "REPLICAS", "flags").concat().contains("s_down")
        });
        Vec::from_iter(ask(&mut sentinel, "SENTINEL REPLICAS mymaster").into_iter().step_by(2))
    });
    assert_eq!(ours, theirs);
}
