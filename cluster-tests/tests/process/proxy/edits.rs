//! An edit of a user or an option starts from the cluster's value, whichever node receives it.

use std::thread;

use nuthatch_harness::{Connection, Server, eventually};

use super::{run, run_all, start, two_shards};
use crate::{SERVER, form};

const LIMIT: &str = "client-output-buffer-limit";

/// Admits a node that lacks the members' password.
const SECRET: [&str; 2] = ["--cluster-secret", "0123456789abcdef0123456789abcdef"];

fn sidecar(seeds: &[Server]) -> Server {
    let node = Server::proxy_only(SERVER, seeds, &SECRET);
    node.await_ready();
    node
}

/// Changes one node's local default user, as its configuration would. Returns a connection that has logged in.
fn require_password(node: &Server) -> Connection {
    let mut admin = node.connect();
    run_all(&mut admin, "CONFIG SET requirepass pw; AUTH pw");
    admin
}

#[track_caller]
fn assert_needs_password(node: &Server) {
    let replies = run(&mut node.connect(), "PING; AUTH pw");
    assert!(replies.starts_with("NOAUTH") && replies.ends_with("; OK"), "{replies}");
}

#[test]
fn a_user_edited_at_a_proxy_only_node_keeps_the_members_password() {
    simulate!();
    for connect in [Server::connect_proxy, Server::connect] {
        let nodes = two_shards(&SECRET);
        let entry = sidecar(&nodes);
        let mut admins = nodes.each_ref().map(require_password);
        run_all(&mut connect(&entry), "ACL SETUSER default -flushall");
        for (node, admin) in nodes.iter().zip(&mut admins) {
            eventually("the edit arrives", || run(admin, "ACL LIST").contains("-flushall"));
            assert_needs_password(node);
        }
    }
}

#[test]
fn a_user_that_only_the_members_define_keeps_its_rules() {
    simulate!();
    let user = ["--user", "app", "on", ">pw", "~a", "+get"];
    let nodes = two_shards(&[&SECRET[..], &user].concat());
    let entry = sidecar(&nodes);
    run_all(&mut entry.connect_proxy(), "ACL SETUSER app +set; ACL SETUSER new on >pw");
    for node in [&nodes[0], &nodes[1], &entry] {
        eventually("both edits arrive", || node.run("ACL USERS").contains("new"));
        assert_eq!(run(&mut node.connect_proxy(), "AUTH app pw; SET a 1; GET a"), "OK; OK; 1");
    }
}

#[test]
fn a_password_set_at_a_proxy_only_node_keeps_the_members_permissions() {
    simulate!();
    let user = ["--user", "default", "on", "nopass", "~*", "&*", "+@all", "-flushall"];
    let nodes = two_shards(&[&SECRET[..], &user].concat());
    let entry = sidecar(&nodes);
    let mut admin = nodes[0].connect();
    run_all(&mut entry.connect_proxy(), "CONFIG SET requirepass pw");
    eventually("the sidecar has the members' rules", || {
        run(&mut entry.connect(), "AUTH pw; ACL LIST").contains("-flushall")
    });
    let replies = run(&mut admin, "AUTH pw; FLUSHALL");
    assert!(replies.starts_with("OK; NOPERM"), "{replies}");
}

#[test]
fn a_user_edited_at_an_open_member_keeps_the_password_of_a_replica() {
    simulate!();
    let nodes = form([(); 2].map(|()| start(&SECRET)), 1, 1);
    let mut admin = require_password(&nodes[1]);
    nodes[0].ok("ACL SETUSER default -flushall");
    eventually("the edit arrives", || run(&mut admin, "ACL LIST").contains("-flushall"));
    for node in &nodes {
        assert_needs_password(node);
    }
}

#[test]
fn an_edit_is_refused_if_its_result_differs_between_members() {
    simulate!();
    let nodes = two_shards(&SECRET);
    let [mut first, mut second] = nodes.each_ref().map(require_password);
    run_all(&mut first, "CONFIG SET requirepass other");
    let reply = run(&mut first, "ACL SETUSER default -flushall");
    assert!(reply.contains("define user 'default' differently"), "{reply}");
    assert_needs_password(&nodes[1]);

    run_all(&mut first, "ACL SETUSER default resetpass >pw -flushall");
    eventually("the edit arrives", || run(&mut second, "ACL LIST").contains("-flushall"));
    for node in &nodes {
        assert_needs_password(node);
    }
}

#[test]
fn an_open_member_shares_no_default_user_while_another_is_silent() {
    simulate!();
    let options = [&SECRET[..], &["--cluster-failover-timeout", "30000"]].concat();
    let nodes = form([(); 3].map(|()| start(&options)), 3, 0);
    require_password(&nodes[2]);
    nodes[2].signal("STOP");
    nodes[0]
        .refuses("ACL SETUSER default -flushall", "has not reported whether user 'default' has a password");
    nodes[2].signal("CONT");
    assert_needs_password(&nodes[2]);
}

#[test]
fn an_edit_at_a_proxy_only_node_keeps_its_own_password() {
    simulate!();
    let user = ["--user", "default", "on", "nopass", "~*", "&*", "+@all", "-flushall"];
    let nodes = two_shards(&[&SECRET[..], &user].concat());
    let entry = sidecar(&nodes);
    let mut admin = require_password(&entry);
    let reply = run(&mut admin, "ACL SETUSER default -keys");
    assert!(reply.contains("has a password on this node"), "{reply}");
    assert_needs_password(&entry);
    run_all(&mut admin, "ACL SETUSER default nopass -keys");
}

#[test]
fn a_password_that_cannot_be_shared_is_set_nowhere() {
    simulate!();
    let node = |rule| start(&["--user", "default", "on", "nopass", "~*", "&*", "+@all", rule]);
    let nodes = form([node("-flushall"), node("-flushdb")], 2, 0);
    let reply = run(&mut nodes[0].connect_proxy(), "CONFIG SET requirepass pw");
    assert!(reply.starts_with("ERR") && reply.contains("define user 'default' differently"), "{reply}");
    for node in &nodes {
        assert_eq!(node.run("PING"), "PONG");
    }
}

fn set_limit(client: &mut Connection, value: &str) {
    assert_eq!(run(client, &format!("CONFIG SET {LIMIT} \"{value}\"")), "OK");
}

fn limits(node: &Server) -> String {
    run(&mut node.connect(), &format!("CONFIG GET {LIMIT}"))
}

#[test]
fn setting_one_class_of_limits_keeps_the_members_other_classes() {
    simulate!();
    let mut nodes =
        two_shards(&[&SECRET[..], &["--client-output-buffer-limit", "normal 50000000 0 0"]].concat());
    let entry = sidecar(&nodes);
    let client = &mut entry.connect_proxy();
    set_limit(client, "pubsub 60000000 0 0");
    let transaction = format!("MULTI; CONFIG SET {LIMIT} \"REPLICA 70000000 0 0\"; EXEC");
    assert_eq!(run(client, &transaction), "OK; QUEUED; OK");
    nodes[1].restart();
    let expected = format!("{LIMIT} normal 50000000 0 0 slave 70000000 0 0 pubsub 60000000 0 0");
    for node in &nodes {
        eventually("the member has all three limits", || limits(node) == expected);
        assert!(node.info(&format!("shared_option_{LIMIT}")).ends_with("in_effect=1"));
    }
}

#[test]
fn concurrent_changes_to_different_classes_are_all_stored() {
    simulate!();
    let nodes = two_shards(&[]);
    for bytes in 50_000_000..50_000_020 {
        let parts = ["normal", "pubsub"].map(|class| format!("{class} {bytes} 0 0"));
        let clients = nodes.each_ref().map(Server::connect_proxy);
        thread::scope(|scope| {
            for (mut client, part) in clients.into_iter().zip(&parts) {
                scope.spawn(move || set_limit(&mut client, part));
            }
        });
        eventually("both classes are stored", || {
            let stored = nodes[0].info(&format!("shared_option_{LIMIT}"));
            parts.iter().all(|part| stored.contains(part))
        });
    }
}
