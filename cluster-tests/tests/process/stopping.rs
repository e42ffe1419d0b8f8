//! How a server ends when it is told to: with all that it answered on the disk, or not at all.

use std::thread;

use nuthatch_harness::{Connection, Server, eventually};

use crate::SERVER;

/// Few keys with much in them are made in no time, and take long to save.
const MUCH: &str = "DEBUG POPULATE 300 key 50000";

/// Sends a request that counts, again and again until the server is gone; the last count that was answered.
fn count(mut client: Connection, request: &str) -> u64 {
    let mut last = 0;
    while let Some(reply) = client.try_say(request) {
        let number = reply.strip_prefix(':').and_then(|number| number.parse().ok());
        last = number.unwrap_or_else(|| panic!("{request}: {reply}"));
    }
    last
}

/// Has clients write until the server has ended, and looks for what they were answered when it is back.
#[track_caller]
fn check_that_it_keeps_what_it_answered(end: impl FnOnce(&Server)) {
    let mut server = Server::standalone(SERVER, &["--save", "3600 1"]);
    server.ok(MUCH);
    let requests = [("a", "INCR a"), ("b", "EVAL \"return redis.call('incr', 'b')\" 0")];
    let counting = requests.map(|(_, request)| {
        let client = server.connect();
        thread::spawn(move || count(client, request))
    });
    eventually("both write", || {
        requests.iter().all(|(key, _)| server.answers(&format!("EXISTS {key}"), "1"))
    });
    end(&server);
    server.wait();
    let answered = counting.map(|thread| thread.join().expect("it counts"));
    server.restart();
    for ((key, request), answered) in requests.into_iter().zip(answered) {
        let kept: u64 = server.run(&format!("GET {key}")).parse().expect("a number");
        // The last one may have run without an answer.
        assert!(
            (answered..=answered + 1).contains(&kept),
            "{request}: {answered} were answered, {kept} kept"
        );
    }
}

#[test]
fn nothing_is_answered_that_the_last_save_does_not_have() {
    simulate!();
    check_that_it_keeps_what_it_answered(|server| server.signal("TERM"));
    check_that_it_keeps_what_it_answered(|server| {
        // Its connection ends without an answer.
        assert_eq!(server.connect().try_say("SHUTDOWN SAVE"), None);
    });
}

#[test]
fn every_logged_write_is_answered_before_the_exit() {
    simulate!();
    let mut server =
        Server::standalone(SERVER, &["--save", "", "--appendonly", "yes", "--appendfsync", "always"]);
    for key in 0..5 {
        let counting = [(); 8].map(|()| {
            let client = server.connect();
            thread::spawn(move || count(client, &format!("INCR {key}")))
        });
        eventually("they write", || server.answers(&format!("EXISTS {key}"), "1"));
        server.signal("TERM");
        server.wait();
        let answered = counting.map(|thread| thread.join().expect("it counts")).into_iter().max();
        server.restart();
        assert_eq!(server.run(&format!("GET {key}")).parse().ok(), answered);
    }
}

/// A client that tells the server to end may be gone before that has saved.
#[test]
fn a_server_ends_though_nobody_waits_for_it() {
    simulate!();
    let mut server = Server::standalone(SERVER, &[]);
    server.ok(MUCH);
    let mut client = server.connect();
    client.send(b"CLIENT SETNAME leaver\r\nSHUTDOWN SAVE\r\n");
    eventually("it saves", || server.log().contains("User requested shutdown"));
    // If it is too late for that, the server has saved.
    let _ = server.try_command(&["CLIENT", "KILL", "TYPE", "normal"]);
    server.wait();
    server.restart();
    assert_eq!(server.run("DBSIZE"), "300");
}

#[test]
fn a_server_that_cannot_save_goes_on_until_it_can() {
    simulate!();
    let options = ["--save", "3600 1", "--enable-protected-configs", "yes"];
    let mut server = Server::standalone(SERVER, &options);
    server.ok("SET a 1");
    // No file has such a long name.
    server.ok(&format!("CONFIG SET dbfilename {}", "x".repeat(300)));
    for (times, signal) in [(1, "TERM"), (2, "INT")] {
        server.signal(signal);
        let said = || server.log().matches("Error trying to save the DB, can't exit").count();
        eventually("it has tried", || said() == times);
        server.ok(&format!("SET {signal} 1"));
    }
    assert_eq!(server.error("SHUTDOWN"), "ERR Errors trying to SHUTDOWN. Check logs.");
    server.ok("SET b 1");
    server.ok("CONFIG SET dbfilename dump.rdb");
    server.signal("TERM");
    server.wait();
    server.restart();
    assert_eq!(server.run("DBSIZE"), "4");
    server.ok(&format!("CONFIG SET dbfilename {}", "x".repeat(300)));
    assert_eq!(server.connect().try_say("SHUTDOWN SAVE FORCE"), None);
    server.wait();
}

#[test]
fn a_save_that_is_on_is_given_up_when_the_server_ends_without_one() {
    simulate!();
    let mut server = Server::standalone(SERVER, &[]);
    server.ok("SET a 1");
    server.ok("SAVE");
    server.ok(MUCH);
    let said = server.converse(&["BGSAVE", "SHUTDOWN NOSAVE"]);
    assert_eq!(said, ["+Background saving started", ""]);
    server.wait();
    assert_eq!(server.files(), ["dump.rdb", "log"]);
    server.restart();
    assert_eq!(server.run("DBSIZE"), "1");
}

/// Two servers, the second with all that the first is sent.
fn followed(options: &[&str]) -> [Server; 2] {
    let [primary, follower] = [options, &[]].map(|options| Server::standalone(SERVER, options));
    follower.follow(&primary);
    [primary, follower]
}

/// The primary of all slots of a cluster, and its replica, which can be read when the primary is gone.
fn shard(options: &[&str]) -> [Server; 2] {
    crate::shard(&[&["--replica-max-lag", "0"], options].concat())
}

/// What a server has in a key, whether it is the primary or a replica.
fn read(server: &Server, key: &str) -> String {
    // A standalone server refuses READONLY, and needs none.
    let length = server.converse(&["READONLY", &format!("STRLEN {key}")]).remove(1);
    assert!(length.starts_with(':'), "{length}");
    length
}

/// Has a script run again and again that takes a while between two writes, until the server ends; what it was told at last, if it
/// was an error.
fn write_in_pairs(mut client: Connection) -> Option<String> {
    let script =
        "redis.call('append',KEYS[1],'x') for i=1,1e6 do end redis.call('append',KEYS[2],'x') return 1";
    let request = format!("EVAL \"{script}\" 2 {{k}}a {{k}}b");
    std::iter::from_fn(|| client.try_say(&request)).find(|reply| reply != ":1")
}

/// Tells a server to end in the midst of scripts, and compares what these wrote at who follows it.
#[track_caller]
fn check_that_scripts_end([mut primary, follower]: [Server; 2]) {
    // There is always one that is about to begin.
    let writing =
        [(); 4].map(|()| primary.connect()).map(|client| thread::spawn(move || write_in_pairs(client)));
    eventually("scripts run", || read(&follower, "{k}b") != ":0");
    assert_eq!(primary.connect().try_say("SHUTDOWN NOSAVE"), None);
    for last in writing.map(|thread| thread.join().expect("it writes")) {
        assert!(last.as_ref().is_none_or(|reply| reply.starts_with("-MOVED")), "{last:?}");
    }
    primary.wait();
    eventually("the link is down", || !follower.is_linked());
    assert_eq!(read(&follower, "{k}a"), read(&follower, "{k}b"));
}

#[test]
fn scripts_end_before_a_server_does_that_is_told_to() {
    simulate!();
    check_that_scripts_end(shard(&[]));
    check_that_scripts_end(followed(&[]));
}

/// Begins a script that writes and never ends, and waits until others are told of it.
fn begin_endless(server: &Server) -> Connection {
    let mut client = server.connect();
    let script = "redis.call('set',KEYS[1],'torn') while true do end";
    client.send(format!("EVAL \"{script}\" 1 k\r\n"));
    server.await_error("PING", "BUSY");
    client
}

#[test]
fn what_a_script_wrote_that_the_end_cut_short_nobody_hears_of() {
    simulate!();
    let busy = ["--busy-reply-threshold", "1"];
    let [mut primary, follower] = followed(&busy);
    let _client = begin_endless(&primary);
    assert_eq!(primary.connect().try_say("SHUTDOWN NOSAVE"), None);
    primary.wait();
    eventually("the link is down", || follower.info("master_link_status") == "down");
    assert_eq!(read(&follower, "k"), ":0");

    let [mut primary, replica] = shard(&busy);
    let _client = begin_endless(&primary);
    // The second one has it not wait for anybody to take over.
    eventually("it ends", || {
        primary.signal("TERM");
        primary.has_ended()
    });
    // Without a link, or in its place.
    eventually("the link is gone", || !replica.is_linked());
    assert_eq!(read(&replica, "k"), ":0");
}

#[test]
fn replicas_have_everything_before_a_server_ends() {
    simulate!();
    // Who waited for nothing that comes would never end.
    let [mut primary, follower] = followed(&["--shutdown-timeout", "1000000"]);
    let waits = |times| primary.log().matches("Waiting for replicas before shutting down").count() == times;
    follower.signal("STOP");
    primary.ok("SET a 1");
    thread::scope(|threads| {
        let told = threads.spawn(|| primary.error("SHUTDOWN"));
        eventually("it waits", || waits(1));
        assert_eq!(primary.run("GET a"), "1", "only writes wait");
        let writes = threads.spawn(|| primary.run("SET b 1"));
        primary.await_text("CLIENT LIST", "cmd=set");
        primary.ok("SHUTDOWN ABORT");
        assert_eq!(told.join().expect("no panic"), "ERR Errors trying to SHUTDOWN. Check logs.");
        assert_eq!(writes.join().expect("no panic"), "OK");
    });
    assert_eq!(primary.error("SHUTDOWN ABORT"), "ERR No shutdown in progress.");
    primary.signal("TERM");
    eventually("it waits again", || waits(2));
    follower.signal("CONT");
    primary.wait();
    eventually("the link is down", || follower.info("master_link_status") == "down");
    assert_eq!(follower.run("DBSIZE"), "2");
}

#[test]
fn who_wants_a_server_to_end_now_waits_for_no_replica() {
    simulate!();
    let [mut primary, follower] = followed(&["--shutdown-timeout", "1000000"]);
    follower.signal("STOP");
    primary.ok("SET a 1");
    assert_eq!(primary.connect().try_say("SHUTDOWN NOW"), None);
    primary.wait();
}
