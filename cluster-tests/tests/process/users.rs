//! Users, their limits and the audit log, on one node and in a cluster. Redis's Tcl suite covers the rule language.

mod databases;

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::thread;

use nuthatch_harness::{Connection, Kind, Server, eventually};

use crate::subcommands::succeed;
use crate::{SERVER, blank, join};

/// Waits until the node accepts the user with the password `sesame`.
fn log_in(node: &Server, user: &str) -> Connection {
    let mut connection = node.connect();
    eventually("the user can log in", || connection.say(&format!("AUTH {user} sesame")) == "+OK");
    connection
}

/// A node with the user `app`, and a connection of that user.
fn with_user(rules: &str, options: &[&str]) -> (Server, Connection) {
    let node = Server::standalone(SERVER, options);
    node.ok(&format!("ACL SETUSER app on >sesame {rules}"));
    let connection = log_in(&node, "app");
    (node, connection)
}

#[track_caller]
fn assert_begins(reply: &str, expected: &str) {
    assert!(reply.starts_with(expected), "{reply}");
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("it exists").permissions().mode() & 0o777
}

#[test]
fn a_user_without_rights_runs_only_what_needs_no_auth() {
    simulate!();
    let (node, _) = with_user("", &[]);
    let is_allowed = |(_, line): &(_, String)| !log_in(&node, "app").say(line).contains("NOPERM User app");
    let allowed = Vec::from_iter(databases::requests().filter(is_allowed).map(|(spec, _)| spec.name));
    assert_eq!(allowed, ["auth", "hello", "quit", "reset"]);
}

#[test]
fn pipelines_transactions_and_scripts_are_checked() {
    simulate!();
    let (node, mut app) = with_user("+@all ~a ~b", &[]);
    let denied = "-NOPERM No permissions to access a key\r\n";
    let pipeline = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n*2\r\n$3\r\nGET\r\n$1\r\nc\r\n";
    app.check(pipeline, format!("$-1\r\n{denied}"));
    assert_begins(&app.say(r#"EVAL "redis.call('set', 'c', 1)" 0"#), "-ERR ACL failure in script");
    app.talk(&[
        (r#"EVAL "return redis.acl_check_cmd('get', 'a')" 0"#, ":1"),
        (r#"EVAL "return redis.acl_check_cmd('get', 'c')" 0"#, "$-1"),
        ("MULTI", "+OK"),
        ("SET a 1", "+QUEUED"),
        ("SET b 1", "+QUEUED"),
    ]);
    node.ok("ACL SETUSER app resetkeys ~a");
    app.talk(&[("EXEC", "*2\r\n+OK")]);
    assert_begins(&app.hear(), "-NOPERM ACLs rules changed");
    assert_eq!(node.run("EXISTS b c"), "0");
    assert_eq!(node.info("acl_access_denied_key"), "3");
}

#[test]
fn a_blocked_command_is_checked_again_when_it_wakes() {
    simulate!();
    let (node, mut app) = with_user("+@all", &[]);
    for (wait, wake, rules, expected) in [
        ("BLPOP list 0", "RPUSH list x", "resetkeys", "-NOPERM"),
        ("XREAD BLOCK 0 STREAMS s $", "XADD s * f v", "resetkeys", "-NOPERM"),
        ("XREAD BLOCK 0 STREAMS s $", "XADD s * f v", "resetkeys ~s", "*1"),
    ] {
        node.ok("ACL SETUSER app ~*");
        write!(app, "{wait}\r\n").unwrap();
        eventually("it blocks", || node.info("blocked_clients") == "1");
        node.ok(&format!("ACL SETUSER app {rules}"));
        node.run(wake);
        assert_begins(&app.hear(), expected);
    }
    assert_eq!(node.run("LLEN list"), "1");
}

#[test]
fn limits_hold_per_user() {
    simulate!();
    let (node, mut app) = with_user("+@all ~*", &["--user-max-connections", "*", "1"]);
    assert_begins(&node.error("AUTH app sesame"), "ERR max number of clients reached for this user");
    app.talk(&[("AUTH app sesame", "+OK")]);
    node.connect().talk(&[("CONFIG SET user-max-commands-per-second 'app 1'", "+OK")]);
    let replies = app.ask_all(&vec![vec!["INCR", "n"]; 200]).unwrap();
    replies.iter().filter_map(|reply| reply.as_error()).for_each(|error| assert_begins(error, "RATELIMIT"));
    let rejected = 200 - node.run("GET n").parse::<u32>().unwrap();
    assert!(rejected > 100, "{rejected}");
    let line = format!("userstat_app:connections=1,rejected_connections=1,rejected_commands={rejected}");
    assert!(node.run("INFO userstats").contains(&line));
    eventually("the error names the limit", || app.say("PING").starts_with("-RATELIMIT User app"));
    app.talk(&[("SELECT 1", "+OK"), ("MULTI", "+OK"), ("DISCARD", "+OK"), ("RESET", "+RESET")]);
    log_in(&node, "app");
}

#[test]
fn renamed_commands_answer_only_to_their_new_name() {
    simulate!();
    let (node, mut app) =
        with_user("+@all -incr ~*", &["--rename-command INCR bump", "--rename-command", "KEYS", ""]);
    assert_begins(&node.error("INCR n"), "ERR unknown command");
    assert_begins(&node.error("KEYS *"), "ERR unknown command");
    assert_begins(&node.error("EVAL redis.call('incr','n') 0"), "ERR Unknown Redis command");
    node.connect().talk(&[
        ("BUMP n", ":1"),
        (r#"EVAL "return redis.call('bump', 'n')" 0"#, ":2"),
        ("MULTI", "+OK"),
        ("bump n", "+QUEUED"),
        ("EXEC", "*1\r\n:3"),
    ]);
    assert_begins(&app.say("BUMP n"), "-NOPERM");
}

#[test]
fn the_audit_log_names_who_did_what_and_no_secret() {
    simulate!();
    let (mut node, mut app) = with_user("+get", &["--audit-logfile", "audit.log"]);
    assert_begins(&app.say("GET other"), "-NOPERM");
    assert_begins(&app.say(r#"AUTH "a\"\n" sesame"#), "-WRONGPASS");
    node.refuses("ACL SETUSER app sesame", "Syntax error");
    node.refuses("CONFIG SET requirpass sesame", "requirpass");
    node.run_all(&["CONFIG SET masterauth sesame", "SET k sesame", "SAVE"]);
    node.run_all(&["MULTI", "FLUSHDB", "EXEC"]);
    assert_eq!(node.connect().try_say("SHUTDOWN NOSAVE"), None);
    node.wait();
    let path = node.dir().join("audit.log");
    let log = fs::read_to_string(&path).unwrap();
    for expected in [
        r#""outcome":"ok","command":"acl|setuser","args":["app","on","(redacted)","+get"]}"#,
        r#""outcome":"denied","command":"get","args":["other"]"#,
        r#""user":"a\"\n","address":"127.0.0.1:"#,
        r#""outcome":"error","command":"config|set""#,
        r#""outcome":"ok","command":"save""#,
        r#""outcome":"ok","command":"flushdb""#,
        r#""command":"shutdown""#,
    ] {
        assert!(log.contains(expected), "{expected} is not in {log}");
    }
    assert!(!log.contains("sesame"), "{log}");
    assert_eq!(mode(&path), 0o600);
}

#[test]
fn the_acl_file_is_saved_privately_and_loaded_whole_or_not_at_all() {
    simulate!();
    let mut node = Server::stopped(Kind::Standalone, SERVER, &["--aclfile", "users.acl"]);
    let path = node.dir().join("users.acl");
    assert!(node.try_restart().unwrap_err().to_string().contains("users.acl"));
    fs::write(&path, "user app on >sesame +ping\n").unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
    node.restart();
    node.ok("ACL SAVE");
    assert_eq!(mode(&path), 0o640);
    fs::remove_file(&path).unwrap();
    node.ok("ACL SAVE");
    assert_eq!(mode(&path), 0o600);
    node.restart();

    let mut app = log_in(&node, "app");
    node.ok("ACL LOAD");
    fs::write(&path, "user app off\nuser other +nonsense\n").unwrap();
    node.refuses("ACL LOAD", "users.acl:2:");
    app.talk(&[("PING", "+PONG")]);
    fs::write(&path, "").unwrap();
    node.connect().talk(&[("CONFIG SET requirepass sesame", "+OK"), ("ACL LOAD", "+OK")]);
    app.expect_closed();
    assert_begins(&node.error("PING"), "NOAUTH");
}

#[test]
fn one_command_reaches_every_node_and_may_be_repeated() {
    simulate!();
    let [first, second] = join(blank(&[]));
    first.ok("ACL SETUSER app on >old +acl");
    thread::scope(|scope| {
        for (node, rule) in [(&first, "~a"), (&second, "~b"), (&first, "~c"), (&second, "~d")] {
            scope.spawn(move || node.ok(&format!("ACL SETUSER app <old >sesame (+set ~s) +mget {rule}")));
        }
    });
    let mut late = Server::start(SERVER, &["--user app on nopass +@all"]);
    late.meet(&first);
    late.ok("ACL DRYRUN app MGET a b c d");
    assert_eq!(late.run("ACL LIST").matches("~s").count(), 1);
    assert_begins(&late.error("AUTH app old"), "WRONGPASS");
    let path = first.dir().join("metadata.redb");
    assert!(!String::from_utf8_lossy(&fs::read(&path).unwrap()).contains("sesame"));
    assert_eq!(mode(&path), 0o600);

    let mut connections = [&first, &second, &late].map(|node| log_in(node, "app"));
    first.connect().talk(&[("CONFIG SET user-max-connections 'app 1'", "+OK")]);
    late.await_error("AUTH app sesame", "max number");
    connections[1].talk(&[("ACL DELUSER app", ":1")]);
    connections.iter_mut().for_each(|connection| connection.expect_closed());
    assert_eq!(first.run("ACL DELUSER app"), "0");
    late.restart();
    assert_begins(&late.error("AUTH app sesame"), "WRONGPASS");
}

#[test]
fn requirepass_is_per_node_until_the_default_user_is_shared() {
    simulate!();
    let [first, second] = join(blank(&[]));
    let mut admin = first.connect();
    admin.talk(&[("CONFIG SET requirepass local", "+OK"), ("ACL SETUSER app on >sesame", "+OK")]);
    log_in(&second, "app");
    assert_eq!(second.run("PING"), "PONG");
    admin.talk(&[("ACL SETUSER default -keys", "+OK"), ("CONFIG SET requirepass sesame", "+OK")]);
    second.run_after(&["without any password", "WRONGPASS"], "AUTH sesame");
    log_in(&second, "default").talk(&[("CLUSTER RESET", "+OK")]);
    assert_begins(&second.error("PING"), "NOAUTH");
}

#[test]
fn users_survive_a_forced_recovery() {
    simulate!();
    let [mut survivor, second, third] = join(blank(&[]));
    survivor.ok("ACL SETUSER admin on >sesame +@all");
    survivor.ok("ACL SETUSER default -cluster|recover");
    drop((second, third));
    eventually("the majority is lost", || survivor.log().contains("nuthatch recover"));
    succeed(&format!("recover {} --yes --user admin -a sesame", survivor.address()));
    survivor.restart();
    log_in(&survivor, "admin").talk(&[("ACL SETUSER app", "+OK")]);
}
