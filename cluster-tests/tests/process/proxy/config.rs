//! Options, scripts and users that are changed on a proxy port hold on every member.

use nuthatch_harness::{Server, eventually};

use super::{flatten, run, run_all, start, two_shards};
use crate::form;

const LOAD: &str = "SCRIPT LOAD \"return 1\"";
const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

fn one_shard(options: &[&str]) -> [Server; 3] {
    let nodes = form([(); 3].map(|()| start(options)), 1, 2);
    nodes[0].await_text("CLUSTER INFO", "cluster_metadata_voters:3");
    nodes
}

fn value(node: &Server, option: &str) -> String {
    run(&mut node.connect(), &format!("CONFIG GET {option}")).split_off(option.len() + 1)
}

fn knows(node: &Server, sha: &str) -> bool {
    run(&mut node.connect(), &format!("SCRIPT EXISTS {sha}")) == "1"
}

fn log_index(node: &Server) -> u64 {
    node.cluster_info("cluster_metadata_applied").parse().expect("a number")
}

#[test]
fn changes_reach_members_that_were_down_restart_or_join() {
    simulate!();
    let mut nodes = one_shard(&["--timeout", "500"]);
    let client = &mut nodes[0].connect_proxy();
    nodes[2].stop();
    run_all(client, "CONFIG SET timeout 700 replica-priority 7 availability-zone north masterauth hidden");
    assert_eq!(run(client, "CONFIG GET availability-zone"), "availability-zone north");
    assert_eq!(["availability-zone", "masterauth"].map(|name| value(&nodes[1], name)), ["", "hidden"]);
    assert_eq!(run(client, LOAD), SHA);
    assert!(run(client, "CONFIG SET timeout 800 maxclients x").starts_with("ERR"));
    assert!(run(client, "SCRIPT LOAD (").starts_with("ERR"));
    for index in [2, 1] {
        nodes[index].restart();
        nodes[0].await_in_sync(&nodes[index]);
    }
    let new = start(&[]);
    new.meet(&nodes[0]);
    for node in [&nodes[1], &nodes[2], &new] {
        eventually("the script arrives", || knows(node, SHA));
        let values =
            ["timeout", "replica-priority", "availability-zone", "masterauth"].map(|name| value(node, name));
        assert_eq!(values, ["700", "100", "", ""]);
        assert_eq!(node.info("shared_scripts"), "1");
    }
    assert!(nodes[1].info("overridden_timeout").contains("CLUSTER UNSET timeout"));

    // A node's own port changes only that node, until the option is set again.
    nodes[1].run_all(&["CONFIG SET timeout 900", "SCRIPT FLUSH"]);
    run_all(client, "CONFIG SET slowlog-max-len 5; SCRIPT LOAD return");
    assert_eq!(nodes[1].info("shared_option_timeout"), "value=700,in_effect=0");
    assert_eq!(nodes.each_ref().map(|node| knows(node, SHA)), [true, false, true]);
    run_all(client, "CONFIG SET timeout 700");
    assert_eq!(value(&nodes[1], "timeout"), "700");

    nodes[1].refuses("CLUSTER UNSET port", "not a shared option");
    nodes[1].ok("CLUSTER UNSET timeout");
    nodes[1].restart();
    assert_eq!(nodes.each_ref().map(|node| value(node, "timeout")), ["700", "500", "700"]);
}

#[test]
fn a_transaction_changes_every_shard_unless_it_is_aborted() {
    simulate!();
    let nodes = two_shards(&["--proxy-split-transactions", "yes"]);
    let client = &mut nodes[1].connect_proxy();
    let changes = format!("CONFIG SET timeout 700; CONFIG SET cluster-replicas 1; {LOAD}");
    assert!(run(client, &format!("WATCH a; INCR a; MULTI; {changes}; EXEC")).ends_with("nil"));
    assert!(nodes.iter().all(|node| !knows(node, SHA) && value(node, "timeout") == "0"));
    let replies = run(client, &format!("INCR a; MULTI; INCR b; {changes}; EVALSHA {SHA} 1 a; EXEC; GET a"));
    assert!(replies.ends_with(&format!("; 1 OK OK {SHA} 1; 2")), "{replies}");
    for node in &nodes {
        assert!(knows(node, SHA));
        assert_eq!(value(node, "cluster-replicas"), "1");
        assert_eq!(node.info("shared_option_timeout"), "value=700,in_effect=1");
    }
    let replies = run(client, "MULTI; INCR a; CONFIG SET cluster-layout single; EXEC");
    assert!(replies.contains("; 3 UNCERTAIN"), "{replies}");

    run_all(&mut nodes[0].connect_proxy(), "MULTI; SCRIPT FLUSH; SCRIPT LOAD return; EXEC");
    for key in ["a", "b"] {
        assert!(run(client, &format!("EVALSHA {SHA} 1 {key}")).starts_with("NOSCRIPT"));
    }
    assert_eq!(nodes[1].info("shared_scripts_bytes"), "6");
}

#[test]
fn a_flush_holds_on_a_member_that_missed_it() {
    simulate!();
    let nodes = one_shard(&["--proxy-timeout", "5000"]);
    let client = &mut nodes[2].connect_proxy();
    assert_eq!(run(client, LOAD), SHA);
    nodes[2].signal("STOP");
    run_all(&mut nodes[0].connect_proxy(), "MULTI; SCRIPT FLUSH; EXEC");
    nodes[2].signal("CONT");
    assert!(run(client, &format!("EVALSHA_RO {SHA} 0")).starts_with("NOSCRIPT"));
    eventually("no member has the script", || !nodes.iter().any(|node| knows(node, SHA)));
}

#[test]
fn repeats_and_scripts_above_the_limit_cost_no_log_entry() {
    simulate!();
    const ROUNDS: u64 = 30;
    let mut nodes = two_shards(&[]);
    let client = &mut nodes[0].connect_proxy();
    let repeat = format!("CONFIG SET maxmemory 1gb requirepass \"\"; CONFIG SET cluster-replicas 0; {LOAD}");
    assert_eq!(run(client, &repeat), format!("OK; OK; {SHA}"));
    client.run_words(&["SCRIPT", "LOAD", &" ".repeat((512 << 10) - "return 1".len())]);
    let before = log_index(&nodes[0]);
    for n in 0..ROUNDS {
        assert_eq!(run(client, &repeat), format!("OK; OK; {SHA}"));
        let sha = flatten(&client.run_words(&["SCRIPT", "LOAD", &format!("return -{n}")])).concat();
        assert!(nodes.iter().all(|node| knows(node, &sha)));
    }
    // A new cluster still makes a few entries of its own.
    assert!(log_index(&nodes[0]) < before + ROUNDS);
    assert_eq!(nodes[0].number("shared_script_overflows"), ROUNDS);
    nodes[1].restart();
    eventually("the stored scripts return", || nodes[1].number("number_of_cached_scripts") == 2);
}

#[test]
fn without_a_majority_only_a_repeat_is_acknowledged() {
    simulate!();
    let mut nodes = one_shard(&["--cluster-writes-when-cut-off", "yes"]);
    let client = &mut nodes[0].connect_proxy();
    let repeat = format!("CONFIG SET timeout 700; {LOAD}");
    assert_eq!(run(client, &repeat), format!("OK; {SHA}"));
    nodes[1..].iter_mut().for_each(Server::kill);
    assert_eq!(run(client, &repeat), format!("OK; {SHA}"));
    assert!(run(client, "CONFIG SET timeout 800").starts_with("UNCERTAIN"));
}

#[test]
fn shared_persistence_applies_before_the_data_is_loaded() {
    simulate!();
    for (options, change) in [
        (["--appendonly", "no"], "appendonly yes appendfsync always"),
        (["--appendonly", "yes"], "appendonly no save \"900 1\""),
    ] {
        let [mut node] = form([start(&options)], 1, 0);
        let commands = format!("SET a 1; CONFIG SET {change}; SET a 2");
        assert_eq!(run(&mut node.connect_proxy(), &commands), "OK; OK; OK");
        if options[1] == "no" {
            assert_eq!(run(&mut node.connect(), "SET a 2; WAITAOF 1 0 0"), "OK; 1 0");
        } else {
            node.stop();
        }
        node.restart();
        assert_eq!(run(&mut node.connect_proxy(), "GET a"), "2", "{change}");
    }
}

#[test]
fn a_value_that_one_member_refuses_holds_back_no_other() {
    simulate!();
    let [node] = form([start(&[])], 1, 0);
    let new = start(&["--database-reserved-memory", "0 2gb"]);
    run_all(&mut node.connect_proxy(), "CONFIG SET maxmemory 1gb timeout 700");
    new.meet(&node);
    eventually("the other option applies", || value(&new, "timeout") == "700");
    assert_eq!(new.info("shared_option_maxmemory"), "value=1073741824,in_effect=0");
    eventually("the refusal is logged", || new.log().contains("Cannot apply a shared option"));
}

#[test]
fn a_password_holds_everywhere_and_is_stored_only_as_a_hash() {
    simulate!();
    const PASSWORD: &str = "correct-horse";
    let mut nodes = one_shard(&[]);
    let client = &mut nodes[0].connect_proxy();
    nodes[2].stop();
    run_all(
        client,
        &format!(
            "CONFIG SET requirepass first; MULTI; CONFIG SET requirepass {PASSWORD} masterauth {PASSWORD}; EXEC"
        ),
    );
    nodes[2].restart();
    for node in &nodes {
        eventually("the password applies", || {
            run(&mut node.connect_proxy(), &format!("AUTH {PASSWORD}")) == "OK"
        });
        assert!(run(&mut node.connect_proxy(), "GET a").starts_with("NOAUTH"));
        for bytes in node.files().iter().filter_map(|name| std::fs::read(node.dir().join(name)).ok()) {
            assert!(!String::from_utf8_lossy(&bytes).contains(PASSWORD));
        }
    }
    assert!(!run(client, "INFO everything").contains(PASSWORD));
}

#[test]
fn users_change_as_on_one_server() {
    simulate!();
    let nodes = two_shards(&[]);
    let mut clients = nodes.each_ref().map(Server::connect_proxy);
    for n in 0..10 {
        run_all(&mut clients[n % 2], &format!("ACL SETUSER app on >{n}"));
        run_all(&mut nodes[1 - n % 2].connect_proxy(), &format!("AUTH app {n}"));
    }
}
