//! Users that `db=` confines to databases, and `user-database`.

use std::io::Read;
use std::iter;

use nuthatch_harness::{Peer, Server, eventually};
use nuthatch_proto::command_table::{Acl, CommandSpec, Handler, commands};

use super::{assert_begins, log_in, with_user};
use crate::{SERVER, join};

const RULES: &str = "+@all ~* &* db=1";
const DENIED: &str = "-NOPERM No permissions to access database";

/// All that `app` is sent in answer to these lines.
fn transcript(node: &Server, lines: &str) -> String {
    let (mut client, mut replies) = (node.connect(), Vec::new());
    client.send_line(&format!("AUTH app sesame\n{lines}\nQUIT"));
    client.read_to_end(&mut replies).expect("the server answers");
    String::from_utf8_lossy(&replies).into_owned()
}

/// Every command with `0` for each argument, which names both the other database and one of its keys.
pub(super) fn requests() -> impl Iterator<Item = (&'static CommandSpec, String)> {
    let rows = commands().iter().flat_map(|top| {
        iter::once((top, vec![top.name]))
            .chain(top.subcommands.iter().map(|sub| (sub, vec![top.name, sub.name])))
    });
    rows.filter(|(spec, _)| spec.handler != Handler::Container).map(|(spec, mut words)| {
        words.resize(spec.arity.unsigned_abs().into(), "0");
        (spec, words.join(" "))
    })
}

/// The request alone, in a transaction and in a script.
fn forms(request: &str) -> [String; 3] {
    let script = format!("EVAL 'return redis.call(unpack(ARGV))' 0 {request}");
    [request.to_owned(), format!("MULTI\n{request}\nEXEC"), script]
}

#[test]
fn no_command_reaches_another_database() {
    simulate!();
    let (node, _) = with_user(RULES, &["--slowlog-log-slower-than", "0", "--slowlog-max-len", "99999"]);
    let mut admin = node.connect();
    admin.talk(&[("MSET 0 hush hush hush", "+OK"), ("ACL SETUSER default off", "+OK")]);
    let before = admin.run("DEBUG DIGEST");
    let mut administrative = Vec::new();
    for (spec, request) in requests() {
        let has_keys = matches!(spec.handler, Handler::Data(_) | Handler::Keyspace(_))
            || (!spec.keys.is_empty() && !spec.categories().contains(Acl::PUBSUB));
        for (index, form) in forms(&request).into_iter().enumerate() {
            let outside = transcript(&node, &form);
            assert!(!has_keys || outside.contains(DENIED), "{form}: {outside}");
            if index == 0 && spec.categories().contains(Acl::ADMIN) && !outside.contains(DENIED) {
                administrative.push(spec.name);
            }
            // The string keeps blocking commands from waiting.
            let inside = transcript(&node, &format!("SELECT 1\nSET 0 own\n{form}\nGET 0"));
            assert!(
                inside.starts_with("+OK\r\n+OK\r\n+OK") && !(outside + &inside).contains("hush"),
                "{form}"
            );
        }
    }
    assert_eq!(administrative, ["list", "no-evict", "replicas", "slaves", "lastsave", "list", "role"]);
    let migrate = format!("MIGRATE 127.0.0.1 {} 0 0 100 REPLACE", node.port);
    for request in
        ["COPY 0 0 DB 1 REPLACE DB 0", "MOVE 0 2", "SWAPDB 1 0", "SWAPDB 0 1", "FLUSHALL", &migrate]
    {
        for form in forms(request) {
            let replies = transcript(&node, &format!("SELECT 1\n{form}"));
            assert!(
                replies.contains("access database") || replies.contains("not allowed from script"),
                "{form}: {replies}"
            );
        }
    }
    for request in ["COPY 0 x DB 1", "MOVE hush 1", "CLUSTER GETKEYSINSLOT 0 1", "SELECT 1\nFUNCTION LOAD x"]
    {
        assert!(transcript(&node, request).contains(DENIED), "{request}");
    }
    assert_eq!(transcript(&node, "MULTI\nSELECT 1\nFLUSHDB\nEXEC").matches("+OK").count(), 5);
    assert_eq!(admin.run("DEBUG DIGEST"), before);
}

#[test]
fn events_and_invalidations_stay_in_their_database() {
    simulate!();
    let (node, mut app) = with_user(RULES, &["--notify-keyspace-events", "E$"]);
    for line in ["HELLO 3", "CLIENT TRACKING ON BCAST", "PSUBSCRIBE *"] {
        assert_eq!(app.ask(line).unwrap().as_error(), None);
    }
    node.run_all(&["SET hush 1", "SELECT 1", "SET own 1"]);
    for _ in 0..2 {
        let push = format!("{:?}", app.frame().unwrap());
        assert!(push.contains("own") && !push.contains("hush"), "{push}");
    }
}

#[test]
fn a_new_rule_reaches_monitors_transactions_and_blocked_clients() {
    simulate!();
    let (node, mut monitor) = with_user("+@all ~*", &[]);
    let [mut blocked, mut queued] = [(); 2].map(|()| log_in(&node, "app"));
    blocked.send_line("BLPOP list 0");
    queued.talk(&[("MULTI", "+OK"), ("LPOP list", "+QUEUED")]);
    eventually("the client blocks", || node.info("blocked_clients") == "1");
    monitor.talk(&[("MONITOR", "+OK")]);
    node.run_all(&["ACL SETUSER app db=1", "RPUSH list hush"]);
    monitor.expect_closed();
    queued.talk(&[("EXEC", "*1")]);
    [blocked.hear(), queued.hear()].iter().for_each(|reply| assert_begins(reply, "-NOPERM"));
    assert!(node.run("ACL LOG 1").contains("database") && node.info("acl_access_denied_db") != "0");
}

#[test]
fn a_login_selects_the_database_of_its_user() {
    simulate!();
    let (node, mut app) = with_user("+@all ~*", &["--user-database", "app 1 default 2"]);
    node.ok("ACL SETUSER other on nopass +@all");
    for (line, db) in [
        ("PING", 1),
        ("SELECT 5", 5),
        ("AUTH app sesame", 5),
        ("AUTH other x", 5),
        ("RESET", 2),
        ("AUTH app wrong", 2),
        ("AUTH other x", 0),
        ("HELLO 2 AUTH app sesame", 1),
    ] {
        assert_eq!(app.ask(line).unwrap().as_error().is_some(), line.ends_with("wrong"), "{line}");
        assert!(app.ask("CLIENT INFO").unwrap().as_text().unwrap().contains(&format!(" db={db} ")), "{line}");
    }
    assert!(app.say("CONFIG SET user-database 'app 16'").contains("the last is 15"));
}

#[test]
fn a_cluster_shares_both() {
    simulate!();
    let options = ["--cluster-databases", "2"];
    let nodes = join([(); 2].map(|()| Server::start_with_listeners(SERVER, &options)));
    let create = format!("ACL SETUSER app on >sesame {RULES}");
    nodes[0].run_after(&["SELECT is not allowed"], "SELECT 1");
    nodes[0].run_all(&["CONFIG SET user-database 'app 1'"]);
    nodes[0].ok(&create);
    let mut app = nodes[1].connect_proxy();
    eventually("the user is shared", || app.say("AUTH app sesame") == "+OK");
    app.talk(&[("SET key 1", "+OK"), ("SELECT 0", DENIED), ("FLUSHALL", DENIED), ("DBSIZE", ":1")]);
    assert_begins(&app.say("EVAL \"redis.call('select', 0)\" 1 key"), "-ERR ACL failure");
    assert_eq!(nodes[0].converse(&["EXISTS key", "SELECT 1", "EXISTS key"]), [":0", "+OK", ":1"]);
}

#[test]
#[ignore = "needs Valkey 9.1"]
fn rules_and_denials_read_as_in_valkey() {
    let servers = [Server::standalone(SERVER, &[]), Server::peer(Peer::Valkey, &[])];
    let mut clients = servers.each_ref().map(Server::connect);
    let lines = "ACL SETUSER a on nopass +@all ~* db=5 DB=3,1,1 (db=2 +get ~*) (resetdbs) (+ping); ACL GETUSER a; \
        ACL SETUSER a db=; ACL SETUSER a db=1,; ACL SETUSER a db=x; ACL DRYRUN a GET k; ACL SETUSER a clearselectors; \
        ACL DRYRUN a GET k; ACL DRYRUN a SELECT 2; ACL DRYRUN a FLUSHALL; AUTH a x; GET k; WATCH k; DBSIZE; PUBLISH c m; \
        SWAPDB 1 3; SWAPDB 1 2; MULTI; SELECT 1; SET k v; EXEC; COPY k k DB 0; MOVE k 0; MOVE k 3; FLUSHDB; FLUSHALL";
    for line in lines.split("; ") {
        let [ours, theirs] = clients.each_mut().map(|client| client.ask(line).unwrap());
        assert_eq!(ours, theirs, "{line}");
    }
}
