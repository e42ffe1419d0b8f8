//! What an operator sees of a standby cluster: `nuthatch standby`, doctor, metrics and the console's API.

use nuthatch_harness::{Kind, Server, eventually, free_port};
use nuthatch_tls::authority::{Authority, server_options};

use crate::subcommands::{expect, nuthatch, report};
use crate::{SERVER, blank, http, single_layout};

fn serve(node: &Server) {
    node.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    node.await_reply("DEL missing", "0");
}

/// The exit status of `doctor` also depends on its other findings.
#[track_caller]
fn expect_finding(line: &str, part: &str) {
    let (_, text) = nuthatch(line);
    assert!(text.contains(part), "{line}: {text}");
}

#[track_caller]
pub(crate) fn await_output(line: &str, part: &str) {
    eventually(&format!("{line} says {part}"), || nuthatch(line).1.contains(part));
}

#[test]
fn mistakes_are_refused_and_change_nothing() {
    simulate!();
    let [active, standby, third] =
        ["1", "1", "2"].map(|count| Server::start(SERVER, &["--cluster-databases", count]));
    let [a, s, t] = [&active, &standby, &third].map(Server::address);
    let follow = format!("standby follow {s} {a}");
    [&active, &third].into_iter().for_each(serve);
    expect(&follow, 1, "16384 slots without an owner");
    serve(&standby);
    standby.ok("SET own 1");
    expect(&follow, 1, "it has 1 key; pass --replace");
    for flag in ["--yes", "--force"] {
        expect(&format!("{follow} {flag}"), 1, "only --replace discards data for an empty source");
    }
    expect(&format!("{follow} --replace --dry-run"), 0, "would follow");
    expect(&format!("standby follow {a} {a}"), 1, "the same cluster");
    expect(&format!("standby follow {s} {t}"), 1, "has 1 database, and needs the 2");
    expect(&format!("standby switchover {s}"), 1, "is not a standby");
    expect(&format!("standby promote {s} --force --yes"), 1, "is not a standby");
    expect(&format!("standby status -p {}", active.port), 0, "has no standby");
    for (words, error) in
        [("SET x", "Invalid standby role"), ("CHECK tcp", "Invalid seeds"), ("STATUS x", "syntax")]
    {
        active.refuses(&format!("CLUSTER STANDBY {words}"), error);
    }
    assert_eq!([standby.run("GET own"), standby.info("standby_role")], ["1", "none"]);

    active.ok("SET key 1");
    expect(&format!("{follow} --force --yes"), 0, "now follows");
    assert_eq!(standby.run("EXISTS own"), "0");
    expect(&follow, 0, "already follows");
    expect(&format!("standby follow {t} {a}"), 1, "already has a standby");
    expect(&format!("standby follow {a} {s} --replace"), 1, "takes no writes");
    expect(&format!("standby promote {s} --yes"), 1, "needs --force");
    expect(&format!("standby promote {s} --force"), 1, "not confirmed");
    expect(&format!("standby detach {s}"), 1, "not confirmed");
    standby.refuses("SET own 2", "READONLY");

    expect(&format!("standby detach {s} --yes"), 0, "is detached");
    standby.ok("SET own 2");
    expect(&format!("standby status {a}"), 3, "has left the pair");
    expect(&format!("standby detach {a}"), 0, "is detached");
}

#[test]
fn links_use_tls_and_their_own_user_in_both_directions() {
    simulate!();
    let issued = Authority::generate().unwrap().issue("node").unwrap();
    let [(active, a), (standby, s)] = ["east", "west"].map(|password| {
        let (mut node, port) = (Server::stopped(Kind::Node, SERVER, &[]), free_port());
        issued.write(node.dir()).unwrap();
        let files = server_options(node.dir()).join(" ");
        let line = format!(
            "{files} --tls-port {port} --cluster-port {} --masteruser link --masterauth wrong",
            node.port + 10_000
        );
        node.set_options(&Vec::from_iter(line.split(' ')));
        node.restart();
        serve(&node);
        node.ok(&format!("ACL SETUSER admin on >{password} +@all"));
        node.ok("ACL SETUSER link on >secret +psync");
        (node, format!("127.0.0.1:{port}"))
    });
    let dir = active.dir().display();
    let own =
        format!("--tls --cacert {dir}/ca.crt --cert {dir}/tls.crt --key {dir}/tls.key --user admin -a west");
    let follow = format!("standby follow {s} {a} {own} --peer-password east");
    let switchover = format!("standby switchover {s} {own} --peer-password east");
    active.ok("SET key 1");
    expect(&format!("standby follow {s} {a} {own}"), 1, "--peer-password");
    expect(&follow, 1, "set masteruser and masterauth");
    assert_eq!(standby.info("standby_role"), "none");
    standby.ok("CONFIG SET masterauth secret");
    expect(&follow, 0, "now follows");
    assert_eq!(standby.run("GET key"), "1");
    let clients = active.run("CLIENT LIST");
    assert!(
        clients.lines().any(|line| line.contains("user=link") && line.contains(&format!("laddr={a}"))),
        "{clients}"
    );

    expect_finding(&format!("doctor {s} {own} --peer-password east"), "standby-reverse-link");
    expect(&switchover, 1, "set masteruser and masterauth");
    active.ok("SET key 2");
    active.ok("CONFIG SET masterauth secret");
    expect(&switchover, 0, "Writes paused for");
    assert_eq!(standby.run("INCR key"), "3");
    active.await_reply("GET key", "3");
    expect(&switchover, 0, "is already the active cluster");
}

#[test]
fn every_view_shows_the_lag_and_a_broken_link() {
    simulate!();
    let mut active = Server::start(SERVER, &["--maxmemory", "2gb"]);
    let (standby, http) = http::start(Kind::Node, &["--maxmemory", "1gb"]);
    let (a, s) = (active.address(), standby.address());
    [&active, &standby].into_iter().for_each(serve);
    active.ok("ACL SETUSER app on >secret +get");
    assert_eq!(active.run("SETRANGE key 999999 x"), "1000000");
    assert_eq!(http.metric("nuthatch_standby_lag_seconds"), None);
    expect(&format!("standby follow {s} {a}"), 0, "slots are copied");
    for address in [a, s] {
        await_output(&format!("standby status {address}"), "State: following, lag ");
        let (_, text) = nuthatch(&format!("doctor {address}"));
        for (check, is_found) in
            [("lag", true), ("users", true), ("memory", true), ("databases", false), ("peer", false)]
        {
            assert_eq!(text.contains(&format!("standby-{check}:")), is_found, "{check}: {text}");
        }
    }
    await_output(&format!("status {s}"), "Standby role: standby, lag ");
    let metric = |name: &str| http.metric(&format!("nuthatch_standby_{name}")).unwrap();
    assert!(metric("compressed_bytes_total") < metric("uncompressed_bytes_total"));
    assert_eq!([metric("incomplete_slots"), metric("info{role=\"standby\"}")], [0.0, 1.0]);

    active.kill();
    eventually("the lag grows", || metric("lag_seconds") > 1.0 && metric("links_down") > 0.0);
    assert!(http.api("cluster")["standby"]["lag_seconds"].as_f64() > Some(1.0));
    let (status, shown) = report("standby status", &standby, "");
    assert!(
        status == 2 && shown["state"] == "disconnected" && shown["lag_seconds"].as_f64() > Some(1.0),
        "{shown}"
    );
    await_output(&format!("doctor {s}"), "standby-link-down");
    expect(&format!("standby switchover {s}"), 1, "needs both clusters");
    expect(&format!("standby promote {s} --force --yes"), 0, " s ago)");
    assert_eq!(standby.run("APPEND key y"), "1000001");
    active.restart();
    await_output(&format!("doctor {a}"), "CRITICAL standby-fenced");
}

#[test]
fn yes_keeps_the_copy_of_a_source_that_restarted_empty() {
    simulate!();
    let [mut active, standby] = blank(&["--cluster-restart-empty", "yes"]);
    [&active, &standby].into_iter().for_each(serve);
    let follow = format!("standby follow {} {}", standby.address(), active.address());
    active.ok("SET key 1");
    expect(&follow, 0, "now follows");
    active.restart();
    eventually("the loss is noticed", || standby.info("standby_lost_slots") != "0");
    expect(&format!("{follow} --yes"), 1, "only --replace");
    assert_eq!(standby.run("GET key"), "1");
    expect(&format!("{follow} --yes --replace"), 0, "now follows");
    assert_eq!(standby.run("EXISTS key"), "0");
}

#[test]
fn a_standby_is_displaced_only_once_it_has_left() {
    simulate!();
    let [active, mut first, second] = blank(&["--appendonly", "yes"]);
    [&active, &first, &second].into_iter().for_each(serve);
    let [a, f, s] = [&active, &first, &second].map(Server::address);
    expect(&format!("standby follow {f} {a}"), 0, "now follows");
    first.kill();
    eventually("the link ends", || active.info("standby_senders") == "0");
    expect(&format!("standby follow {s} {a} --replace"), 1, "already has a standby");
    expect(&format!("standby follow {a} {s} --replace"), 1, "already has a standby");
    first.restart();
    await_output(&format!("standby status {f}"), "State: following");
    expect(&format!("standby detach {f} --yes"), 0, "is detached");
    eventually("the link ends", || active.info("standby_senders") == "0");
    expect(&format!("standby follow {s} {a}"), 0, "now follows");
}

#[test]
fn settings_that_lose_keys_are_named_and_stop_a_switchover() {
    simulate!();
    let cache = ["--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru"];
    let active = Server::start(SERVER, &[&cache[..], &["--appendonly", "yes"]].concat());
    let [standby, replica] = single_layout::start(&cache);
    let protect = |node: &Server| {
        let reply = node.try_command(&["CONFIG", "SET", "database-maxmemory-policy", "0 noeviction"]);
        assert_eq!(reply.unwrap().as_text(), Some("OK"));
    };
    serve(&active);
    protect(&active);
    let [a, s] = [&active, &standby].map(Server::address);
    let policy = "`database-maxmemory-policy` of database 0 is 'allkeys-lru' instead of 'noeviction'";
    let switchover = format!("standby switchover {s}");
    expect(&format!("standby follow {s} {a}"), 0, &format!("Warning: at {s}, {policy}"));
    expect(&switchover, 1, &format!("replication: at {s}, {policy}"));
    expect_finding(&format!("doctor {s}"), &format!("At the standby, {policy}"));
    expect_finding(&format!("doctor {a}"), "At the standby, `appendonly` is 'no' instead of 'yes'");

    protect(&standby);
    for address in [a, s] {
        expect_finding(&format!("doctor {address}"), &format!("{policy}.\n  At:     {}", replica.address()));
    }
    expect(&switchover, 1, &format!("replication: at {s}, the number of databases is 16 instead of 1."));
    active.ok("SET key 1");
    expect(&format!("{switchover} --force"), 0, "is now the active cluster");
}
