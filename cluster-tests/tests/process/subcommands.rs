//! `nuthatch status`, `doctor`, `rebalance`, `drain`, `remove`, `failover` and `completions`, against real nodes.

mod scaling;

use std::fs;
use std::process::Command;

use nuthatch_harness::{Server, eventually, free_port};
use serde_json::{Value, json};

use crate::{SERVER, blank, join, shard};

/// The exit status, and standard output followed by standard error.
pub(crate) fn nuthatch(line: &str) -> (i32, String) {
    let output = Command::new(SERVER)
        .args(line.split_whitespace())
        .env_remove("REDISCLI_AUTH")
        .output()
        .expect("it runs");
    (
        output.status.code().expect("it exits"),
        String::from_utf8([output.stdout, output.stderr].concat()).expect("text"),
    )
}

/// The output of a command line that must succeed.
#[track_caller]
pub(crate) fn succeed(line: &str) -> String {
    let (status, text) = nuthatch(line);
    assert_eq!(status, 0, "{line}: {text}");
    text
}

/// Runs a subcommand, and checks its exit status and a part of its output.
#[track_caller]
pub(crate) fn expect(line: &str, status: i32, part: &str) {
    let (actual, text) = nuthatch(line);
    assert!(actual == status && text.contains(part), "{line}: status {actual}: {text}");
}

/// Runs a subcommand at the node with `--json`.
#[track_caller]
pub(crate) fn report(subcommand: &str, node: &Server, rest: &str) -> (i32, Value) {
    let (status, text) = nuthatch(&format!("{subcommand} {} {rest} --json", node.address()));
    (status, serde_json::from_str(&text).unwrap_or_else(|_| panic!("{subcommand} {rest}: {text}")))
}

#[track_caller]
fn done(subcommand: &str, node: &Server, rest: &str) -> Value {
    let (status, report) = report(subcommand, node, rest);
    assert_eq!(status, 0, "{report}");
    report
}

fn checks(node: &Server, rest: &str) -> (i32, String) {
    let (status, report) = report("doctor", node, rest);
    let findings = report["findings"].as_array().expect("a list").iter();
    let names = findings.filter_map(|finding| finding["check"].as_str());
    // The simulation's noise causes stalls.
    (status, names.filter(|name| !name.starts_with("stalls-")).collect::<Vec<_>>().join(" "))
}

#[test]
fn a_server_names_its_build_and_warns_about_test_variables() {
    simulate!();
    let mut server = Server::standalone(SERVER, &[]);
    let build = server.info("nuthatch_build");
    assert!(!build.is_empty() && nuthatch("--version").1.ends_with(&format!(" build={build}\n")));
    assert!(nuthatch(&format!("status {}", server.address())).1.contains(&format!("+{build}")));
    for variable in ["NUTHATCH_FAILPOINTS", "NUTHATCH_CLOCK_RATE"] {
        assert!(!server.log().contains(variable));
        server.restart_with(variable, "1");
        eventually("it warns", || server.log().contains(&format!("{variable} is set")));
    }
}

#[test]
fn a_shard_is_failed_over_drained_and_shrunk() {
    simulate!();
    let [first, mut second, other] = shard(&["--availability-zone", "north"]);
    assert_eq!(first.converse(&["SET key value", "WAIT 1 0"]), ["+OK", ":1"]);
    eventually("all is well", || report("status", &other, "").0 == 0);
    let nodes = &done("status", &other, "")["shards"][0]["nodes"];
    assert_eq!(
        [&nodes[0]["keys"], &nodes[1]["role"], &nodes[1]["id"]],
        [&json!(1), &json!("replica"), &json!(second.id())]
    );
    eventually("doctor names the zone", || checks(&other, "").1.contains("one-zone"));

    let (old, new) = (first.address(), second.address());
    let fail_over = |flag: &str, expected: String| expect(&format!("failover {old} {flag}"), 0, &expected);
    fail_over("--dry-run", format!("{new} would replace"));
    assert_eq!(first.info("role"), "master");
    fail_over("", format!("{new} has replaced {old}"));
    second.await_reply("GET key", "value");

    eventually("the old primary is in sync", || report("status", &second, "").0 == 0);
    expect(&format!("drain {new}"), 0, "safe to stop");
    first.await_reply("GET key", "value");
    let id = second.id();
    second.kill();
    eventually("the loss shows", || report("status", &first, "").1["state"] == "degraded");
    assert_eq!(report("status", &first, "").0, 2);
    done("remove", &first, &id[..8]);
    eventually("the node is gone", || first.signature().len() == 2);
    assert!(checks(&first, "").1.contains("no-replica"));
    expect(&format!("failover {}", first.address()), 1, "has no replica");
}

#[test]
fn slots_follow_the_ring_a_plan_and_a_removal() {
    simulate!();
    let [first, second] = join(blank(&[]));
    // Slots 12182 and 5061.
    ["SET foo 1", "SET bar 2"].iter().for_each(|line| first.ok(line));
    // A small share keeps the test short.
    first.ok(&format!("CLUSTER NODE WEIGHT {} 1", second.id()));
    let planned = done("rebalance", &first, "--dry-run");
    assert_eq!(planned["moves"][0]["to"], second.id());
    assert_eq!(first.cluster_info("cluster_size"), "1");
    assert_eq!(done("rebalance", &first, "")["moves"], planned["moves"]);
    assert_eq!(done("status", &first, "")["migrations"], json!([]));
    assert_eq!(done("rebalance", &first, "--dry-run")["moves"], json!([]));

    let path = first.dir().join("plan.json");
    let plan =
        json!({"moves": [{"from": first.id(), "to": second.id(), "slots": [[5061, 5061], [12182, 12182]]}]});
    fs::write(&path, plan.to_string()).unwrap();
    done("rebalance", &first, &format!("--plan {}", path.display()));
    second.await_reply("DBSIZE", "2");
    assert_eq!(done("rebalance", &first, &format!("--plan {}", path.display()))["moves"], json!([]));

    expect(&format!("drain {} --timeout 0", second.address()), 4, "slots are left");
    done("remove", &second, "");
    assert_eq!([first.run("GET foo"), first.run("GET bar")], ["1", "2"]);
    assert_eq!(first.signature().len(), 1);
    expect(&format!("remove {}", first.address()), 1, "no other shard");
}

#[test]
fn a_standalone_server_is_examined_with_its_password() {
    simulate!();
    let server = Server::standalone(SERVER, &["--maxmemory", "1gb", "--appendonly", "yes"]);
    assert_eq!(checks(&server, ""), (2, "no-password debug-enabled".to_owned()));
    server.ok("CONFIG SET requirepass secret");
    expect(&format!("status {}", server.address()), 1, "REDISCLI_AUTH");
    assert_eq!(checks(&server, "-a secret").1, "debug-enabled");
    assert_eq!(done("status", &server, "-a secret")["mode"], "standalone");
}

#[test]
fn a_password_variable_works_with_and_without_its_line_end() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let mut admin = server.connect();
    for (password, variable, is_accepted) in [
        ("secret", "secret\n", true),
        ("secret", "\u{feff}secret\r\n", true),
        ("secret\n", "secret\n", true),
        ("secret", "secret \n", false),
    ] {
        assert_eq!(admin.call(&["CONFIG", "SET", "requirepass", password]).unwrap().as_text(), Some("OK"));
        let output = Command::new(SERVER)
            .args(["status", &server.address().to_string()])
            .env("REDISCLI_AUTH", variable)
            .output()
            .unwrap();
        assert_eq!(output.status.success(), is_accepted, "{variable:?}: {output:?}");
    }
}

#[test]
fn a_new_node_is_down_and_an_absent_one_is_an_error() {
    simulate!();
    let node = Server::start(SERVER, &[]);
    let (status, report) = report("status", &node, "");
    assert_eq!((status, &report["unserved_slots"]), (3, &json!(16384)));
    assert_eq!(checks(&node, "").0, 3);
    done("rebalance", &node, "");
    node.await_reply("SET key value", "OK");

    expect(&format!("status 127.0.0.1:{}", free_port()), 1, "cannot connect");
    assert!(nuthatch("status localhost").1.contains("expected a host and a port"));
}

#[test]
fn completions_name_the_subcommands() {
    simulate!();
    for shell in ["bash", "zsh", "fish"] {
        let (status, script) = nuthatch(&format!("completions {shell}"));
        assert!(status == 0 && script.contains("rebalance") && script.contains("dry-run"), "{shell}");
    }
}

#[test]
fn a_removal_ends_with_three_voters() {
    simulate!();
    let nodes: [Server; 4] = crate::shard(&[]);
    done("remove", &nodes[1], &nodes[0].id());
    assert!(!checks(&nodes[1], "").1.contains("few-voters"));
}
