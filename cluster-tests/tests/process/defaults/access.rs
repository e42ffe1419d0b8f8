//! Sidecars, edited files and former members open nothing.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use nuthatch_harness::{Cluster, Connection, Kind, Server, Shape, eventually};

use crate::SERVER;
use crate::proxy::run;

const DEFAULT_USER: &str = "user default on nopass ~* &* +@all\n";

fn accepts(mut client: Connection, login: &str) -> bool {
    client.say(&format!("AUTH {login}")) == "+OK"
}

fn write_users(node: &Server, lines: &str) {
    fs::write(node.dir().join("users.acl"), [DEFAULT_USER, lines].concat()).expect("written");
}

fn with_acl_file(lines: &str) -> [Server; 3] {
    let start = |_| {
        let mut node =
            Server::stopped(Kind::Node, SERVER, &["--aclfile", "users.acl", "--cluster-layout", "single"]);
        write_users(&node, lines);
        node.add_listeners();
        node.restart();
        node
    };
    Cluster::start_with(Shape::Single(3), start).into_array()
}

fn restart(node: &mut Server) {
    node.stop();
    node.restart();
    node.await_ready();
}

#[test]
fn the_users_and_renames_of_the_members_apply_to_a_sidecar() {
    simulate!();
    let secret = ["--cluster-secret", "secret"];
    let options = [
        &secret[..],
        &["--cluster-max-version", "8"],
        &["--rename-command", "FLUSHALL", "", "--rename-command", "KEYS", "LIST"],
    ]
    .concat();
    let nodes = Cluster::start(SERVER, Shape::Single(1), &options);
    nodes[0].ok("SET card 4111");
    let mut operator = nodes[0].connect();
    assert_eq!(operator.say("CONFIG SET requirepass first"), "+OK");

    let sidecar = Server::proxy_only(SERVER, &nodes, &secret);
    let mut client = sidecar.connect_proxy();
    for command in ["GET card", "CONFIG GET requirepass"] {
        assert!(client.say(command).starts_with("-NOAUTH"), "{command}");
    }
    assert_eq!(client.say("AUTH first"), "+OK");
    for command in ["FLUSHALL", "KEYS *"] {
        assert!(client.say(command).starts_with("-ERR unknown command"), "{command}");
    }
    assert_eq!(run(&mut client, "LIST *"), "card");

    assert_eq!(operator.say("CONFIG SET requirepass second"), "+OK");
    eventually("the new password applies", || accepts(sidecar.connect_proxy(), "second"));
    assert!(!accepts(sidecar.connect_proxy(), "first"));
}

#[test]
fn an_edit_of_every_acl_file_replaces_a_shared_user() {
    simulate!();
    let mut nodes =
        with_acl_file("user intern on >pw +@all\nuser app on >old +@all\nuser kept on >filed +@all\n");
    nodes[0].ok("ACL LOAD");
    nodes[1].ok("ACL SETUSER kept resetpass >set");
    nodes[2].ok("ACL SETUSER added on >pw");
    for at in 0..3 {
        // The edit applies with the last restart.
        assert!(accepts(nodes[0].connect(), "intern pw"));
        write_users(&nodes[at], "user app on >new +@all\nuser kept on >filed +@all\n");
        restart(&mut nodes[at]);
    }
    for node in &nodes {
        eventually("the edits apply", || {
            !accepts(node.connect(), "intern pw") && accepts(node.connect(), "app new")
        });
        let logins =
            ["app old", "kept filed", "kept set", "added pw"].map(|login| accepts(node.connect(), login));
        assert_eq!(logins, [false, false, true, true]);
    }
}

#[test]
fn a_saved_user_is_no_edit_until_it_is_removed() {
    simulate!();
    let mut nodes = with_acl_file("");
    nodes[0].run_all(&["ACL SETUSER deleted on >pw", "ACL SETUSER removed on >pw"]);
    for node in &nodes {
        eventually("the node has the users", || accepts(node.connect(), "removed pw"));
        node.ok("ACL SAVE");
    }
    nodes[0].run("ACL DELUSER deleted");
    nodes.iter_mut().for_each(restart);
    sleep(Duration::from_secs(3));
    assert!(!accepts(nodes[0].connect(), "deleted pw") && accepts(nodes[0].connect(), "removed pw"));

    for node in &mut nodes {
        write_users(node, "");
        restart(node);
    }
    eventually("the removal applies", || !accepts(nodes[0].connect(), "removed pw"));
}

#[test]
fn files_that_differ_from_those_of_a_former_member_are_no_edit() {
    simulate!();
    let start = |_| {
        let mut node = Server::stopped(Kind::Node, SERVER, &["--aclfile", "users.acl"]);
        write_users(&node, "user app on >old +@all\nuser gone on >pw +@all\n");
        node.restart();
        node
    };
    let mut nodes: [Server; 4] =
        Cluster::start_with(Shape::Sharded { shards: 1, replicas: 3 }, start).into_array();
    let former = nodes[3].id();
    nodes[3].run_all(&["ACL SETUSER app resetpass >new", "ACL DELUSER gone", "ACL SAVE"]);
    sleep(Duration::from_secs(1));
    nodes[3].kill();
    eventually("the node is forgotten", || nodes[0].try_run(&format!("CLUSTER FORGET {former}")).is_ok());
    sleep(Duration::from_secs(5));
    let logins = ["app old", "gone pw", "app new"].map(|login| accepts(nodes[0].connect(), login));
    assert_eq!(logins, [false, false, true]);
}

#[test]
fn an_edit_on_every_node_replaces_an_option_of_the_proxy_port() {
    simulate!();
    let mut nodes = with_acl_file("");
    let setting = "CONFIG SET maxmemory-policy allkeys-lru timeout 77";
    assert_eq!(nodes[0].connect_proxy().say(setting), "+OK");
    for node in &mut nodes {
        node.add_options(&["--maxmemory-policy", "noeviction"]);
        restart(node);
    }
    for node in &nodes {
        node.await_text("CONFIG GET maxmemory-policy", "noeviction");
        node.await_text("CONFIG GET timeout", "77");
    }
}

#[test]
fn a_member_that_has_left_loses_its_key_and_one_that_was_down_keeps_its_place() {
    simulate!();
    let mut nodes: [Server; 5] =
        Cluster::start(SERVER, Shape::Sharded { shards: 1, replicas: 4 }, &[]).into_array();
    let former = nodes[4].id();
    // No node has this password in its configuration, so only the member key admits it.
    let mut operator = nodes[0].connect();
    assert_eq!(operator.say("ACL SETUSER default >password"), "+OK");
    nodes[3].kill();
    nodes[4].kill();
    eventually("the node is forgotten", || operator.say(&format!("CLUSTER FORGET {former}")) == "+OK");
    sleep(Duration::from_secs(20));

    nodes[3].restart();
    assert_eq!(operator.say("SET k v"), "+OK");
    eventually("the member is back in sync", || operator.say("WAIT 3 100") == ":3");
    sleep(Duration::from_secs(20));

    nodes[4].restart();
    let refusal = "Refusing a peer on the cluster port";
    eventually("the former member is refused", || nodes[..4].iter().any(|node| node.log().contains(refusal)));
}

#[test]
fn creating_and_dropping_an_index_need_write_access() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    server.run_all(&[
        "FT.CREATE shop PREFIX 1 item: SCHEMA name TEXT",
        "ACL SETUSER analyst on >pw %R~* +@all -@blocking",
    ]);
    let mut analyst = server.connect();
    assert_eq!(analyst.say("AUTH analyst pw"), "+OK");
    for command in ["FT.DROPINDEX shop", "FT.CREATE own SCHEMA name TEXT", "WAIT 0 0"] {
        assert!(analyst.say(command).starts_with("-NOPERM"), "{command}");
    }
    assert_eq!(run(&mut analyst, "FT.SEARCH shop *"), "0");
}

#[test]
fn the_log_names_a_key_only_on_request() {
    simulate!();
    for (hides, is_named) in [("yes", false), ("no", true)] {
        let primary = Server::standalone(SERVER, &[]);
        let replica =
            Server::standalone(SERVER, &["--replica-read-only", "no", "--hide-user-data-from-log", hides]);
        replica.follow(&primary);
        replica.ok("SET cart:ann 1");
        primary.run("LPUSH cart:ann 1");
        eventually("replication stops", || replica.log().contains("Replication stopped"));
        assert_eq!(replica.log().contains("cart:ann"), is_named);
    }
}
