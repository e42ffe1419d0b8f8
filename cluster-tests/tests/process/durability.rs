//! What a reply promises, with real processes: writes that are on all replicas in sync, and reads that are not stale.

use nuthatch_harness::{Connection, Server, eventually};
use nuthatch_node::failpoints::LATE_TURNS;

use crate::{ELECTION, SERVER, blank};

mod copies;

/// A primary with all slots, its replica in sync, and a third node for the majority of the metadata group.
fn shard(options: &[&str]) -> [Server; 3] {
    let options = [&["--enable-debug-command", "yes"], options].concat();
    form(blank::<3>(&options))
}

fn form(nodes: [Server; 3]) -> [Server; 3] {
    let nodes = crate::form(nodes, 1, 1);
    in_sync(&nodes);
    nodes
}

/// Waits until a write is taken that needs both copies.
fn in_sync(nodes: &[Server; 3]) {
    // Who was stopped may have led the metadata group.
    nodes[2].run_after(ELECTION, "CONFIG SET cluster-min-insync 2");
    eventually("the replica is in sync", || {
        nodes[0].converse(&["CLIENT DURABILITY insync", "SET probe 1"]) == ["+OK", "+OK"]
    });
}

/// A key's value at a node that has just taken over: it opens one slot after the other.
fn value(node: &Server, key: &str) -> String {
    node.run_after(&["TRYAGAIN "], &format!("GET {key}"))
}

/// Sends writes of each kind at once: whether all were confirmed.
fn write_all(client: &mut Connection) -> bool {
    for number in 0..2_000 {
        client.send_line(&format!("SET k{number} {number}"));
    }
    client.send_line("EVAL \"return redis.call('SET', KEYS[1], 'script')\" 1 script");
    client.send_line("MULTI");
    client.send_line("SET {multi}a 1");
    client.send_line("SET {multi}b 2");
    client.send_line("EXEC");
    let replies: Vec<String> = (0..2_005).map(|_| client.reply()).collect();
    let (plain, transaction) = replies.split_at(2_001);
    let confirmed =
        plain.iter().all(|reply| reply == "+OK") && transaction == ["+OK", "+QUEUED", "+QUEUED", "*2"];
    if transaction.last().is_some_and(|reply| reply == "*2") {
        // The replies of the two.
        assert_eq!([client.reply(), client.reply()], ["+OK"; 2]);
    }
    let is_doubt = |reply: &String| reply.starts_with("-NOREPLICAS ") || reply.starts_with("-UNCERTAIN ");
    assert!(confirmed || replies.iter().any(is_doubt), "{replies:?}");
    confirmed
}

#[test]
fn an_insync_write_survives_its_primary() {
    simulate!();
    let mut nodes = shard(&["--cluster-writes-when-cut-off", "yes"]);
    nodes[1].ok("CONFIG SET cluster-durability insync");
    for node in &nodes {
        let shown = node.converse(&["CONFIG GET cluster-durability"]);
        assert_eq!(shown, ["*2"]);
        node.await_text("CONFIG GET cluster-durability", "insync");
    }
    // The primary goes by it a moment after it shows it; this connection does not wait for that.
    let mut client = nodes[0].connect();
    assert_eq!(client.query("CLIENT DURABILITY insync"), "+OK");
    assert!(write_all(&mut client), "a write was not confirmed");
    nodes[0].kill();
    nodes[1].await_reply("GET script", "script");
    for number in 0..2_000 {
        assert_eq!(value(&nodes[1], &format!("k{number}")), number.to_string());
    }
    assert_eq!((value(&nodes[1], "{multi}a"), value(&nodes[1], "{multi}b")), ("1".into(), "2".into()));
}

#[test]
fn a_write_is_refused_without_enough_replicas_and_in_doubt_if_they_go_meanwhile() {
    simulate!();
    let nodes = shard(&["--cluster-writes-when-cut-off", "yes"]);
    let mut client = nodes[0].connect();
    assert_eq!(client.query("CLIENT DURABILITY insync"), "+OK");
    eventually("a write loses its replica before it is confirmed", || {
        nodes[1].signal("STOP");
        let reply = client.query("SET a 1");
        nodes[1].signal("CONT");
        // The replica may have been missed before the write came.
        let early = reply.starts_with("-NOREPLICAS ");
        assert!(early || reply.starts_with("-UNCERTAIN "), "{reply}");
        in_sync(&nodes);
        !early
    });
    // A key that moves to another server is gone here, and that is a write.
    let other = Server::standalone(SERVER, &[]);
    eventually("so does a key on its way", || {
        assert_eq!(other.run("FLUSHALL"), "OK");
        assert_eq!(client.query("SET m 1"), "+OK");
        nodes[1].signal("STOP");
        let reply = client.query(&format!("MIGRATE 127.0.0.1 {} m 0 1000", other.port));
        nodes[1].signal("CONT");
        in_sync(&nodes);
        assert!(reply.starts_with('-'), "{reply}");
        reply.starts_with("-UNCERTAIN ")
    });
    nodes[0].ok("CONFIG SET cluster-min-insync 3");
    eventually("no write is taken", || client.query("SET b 2").starts_with("-NOREPLICAS "));
    assert_eq!(client.query("GET a"), "1");
    assert_eq!(client.query("CLIENT DURABILITY async"), "+OK");
    assert_eq!(client.query("SET a 3"), "+OK");
    assert_eq!(client.query("RESET"), "+RESET");
    assert_eq!(client.query("GET a"), "3");
}

/// One write is in doubt for as long as there are too few replicas; what has nothing to do with it is not.
#[test]
fn scripts_and_transactions_are_in_doubt_only_for_what_they_wrote() {
    simulate!();
    let nodes = shard(&["--cluster-writes-when-cut-off", "yes"]);
    let mut client = nodes[0].connect();
    assert_eq!(client.query("CLIENT DURABILITY insync"), "+OK");
    eventually("a write loses its replica before it is confirmed", || {
        nodes[1].signal("STOP");
        let is_in_doubt = client.query("SET a 1").starts_with("-UNCERTAIN ");
        if !is_in_doubt {
            nodes[1].signal("CONT");
            in_sync(&nodes);
        }
        is_in_doubt
    });
    assert_eq!(client.query("GET a"), "1");
    assert_eq!(client.query("EVAL \"return 1\" 0"), ":1");
    assert_eq!(client.query("EVAL \"return redis.call('GET', KEYS[1])\" 1 a"), "1");
    assert_eq!(client.query("EVAL_RO \"return redis.call('GET', KEYS[1])\" 1 a"), "1");
    assert_eq!(client.query("SCRIPT LOAD \"return 1\"").len(), 40);
    let refused = client.query("EVAL \"return redis.call('SET', KEYS[1], 2)\" 1 a");
    assert!(refused.starts_with("-NOREPLICAS "), "{refused}");
    let transaction = ["MULTI", "GET a", "EXEC"].map(|line| client.query(line));
    assert_eq!((transaction, client.reply()), (["+OK", "+QUEUED", "*1"].map(str::to_owned), "1".to_owned()));
    let spoilt = ["MULTI", "SET a 2", "EXEC"].map(|line| client.query(line));
    assert!(spoilt[1].starts_with("-NOREPLICAS ") && spoilt[2].starts_with("-EXECABORT "), "{spoilt:?}");
}

/// A write that came with it is in doubt, and all replies of a batch are decided together.
#[test]
fn a_transaction_that_changed_nothing_is_not_in_doubt() {
    simulate!();
    let nodes = shard(&["--cluster-writes-when-cut-off", "yes"]);
    let mut client = nodes[0].connect();
    assert_eq!(client.query("CLIENT DURABILITY insync"), "+OK");
    eventually("a write loses its replica before it is confirmed", || {
        nodes[1].signal("STOP");
        client.send_line("SET a 1\r\nMULTI\r\nDEL missing\r\nEXEC");
        let replies = [(); 4].map(|()| client.reply());
        nodes[1].signal("CONT");
        in_sync(&nodes);
        // The replica may have been missed before the write came.
        let early = replies[0].starts_with("-NOREPLICAS ");
        assert!(early || replies[0].starts_with("-UNCERTAIN "), "{replies:?}");
        assert!(early || replies[3] == "-CLUSTERDOWN The cluster is down", "{replies:?}");
        !early
    });
}

/// Clients try a command again that was answered so, and give up on others.
#[test]
fn a_primary_that_is_cut_off_answers_scripts_that_write_like_writes() {
    simulate!();
    let nodes = shard(&[]);
    let mut client = nodes[0].connect();
    nodes[1..].iter().for_each(|node| node.signal("STOP"));
    let down = "-CLUSTERDOWN The cluster is down";
    eventually("it takes no writes", || client.query("SET a 1") == down);
    let refused = client.query("EVAL \"return redis.call('SET', KEYS[1], 1)\" 1 a");
    assert!(refused.starts_with(down), "{refused}");
}

#[test]
fn a_primary_that_was_stopped_tells_nothing_that_is_over() {
    simulate!();
    tells_nothing_that_is_over(&shard(&[]));
}

/// It had looked who serves the key before it waited for its turn, and wrote to what was a replica's copy by then.
#[test]
fn neither_does_one_that_is_slow_to_go_on() {
    simulate!();
    let mut nodes = blank::<3>(&[]);
    nodes[0].restart_with(LATE_TURNS, "60");
    tells_nothing_that_is_over(&form(nodes));
}

fn tells_nothing_that_is_over(nodes: &[Server; 3]) {
    nodes[0].ok("CONFIG SET cluster-min-insync 1");
    let lines: [(&str, &[&str]); 11] = [
        ("async", &["GET a"]),
        ("insync", &["GET a"]),
        ("async", &["SET b 1"]),
        ("insync", &["SET c 1"]),
        // What is answered later than the rest of its batch, or by what another client does.
        ("insync", &["SET d 1", "FLUSHALL"]),
        ("insync", &["SET e 1", "BLPOP queue 0"]),
        ("async", &["RPUSH queue 1"]),
        // The time of some is up before the node knows that another one leads.
        ("async", &["BLPOP nothing 0.001"]),
        ("insync", &["BLPOP nothing 0.003"]),
        ("async", &["BLPOP nothing 0.01"]),
        ("async", &["BLPOP nothing 0.03"]),
    ];
    let mut clients = lines.map(|(durability, lines)| (nodes[0].connect(), durability, lines));
    for (client, durability, _) in &mut clients {
        assert_eq!(client.query(&format!("CLIENT DURABILITY {durability}")), "+OK");
    }
    eventually("the primary takes writes", || clients[0].0.query("SET a old") == "+OK");
    nodes[0].signal("STOP");
    for (client, _, lines) in &mut clients {
        client.send_line(&lines.join("\r\n"));
    }
    nodes[1].await_reply("SET a newer", "OK");
    nodes[0].signal("CONT");
    for (client, _, lines) in &mut clients {
        for line in *lines {
            let reply = client.reply();
            assert!(reply.starts_with('-'), "{line}: {reply}");
        }
    }
    eventually("it follows", || nodes[0].is_linked());
    eventually("it has what is new", || nodes[0].converse(&["READONLY", "GET a"]) == ["+OK", "$5"]);
}

#[test]
fn a_primary_that_ends_waits_for_a_replica_that_still_copies() {
    simulate!();
    let mut nodes = shard(&[]);
    nodes[2].ok("CONFIG SET cluster-min-insync 1");
    let value = "x".repeat(100_000);
    (0..100).for_each(|number| nodes[0].ok(&format!("SET {number} {value}")));
    nodes[1].restart();
    eventually("the replica is back", || nodes[0].find_info("slave0").is_some());
    nodes[0].signal("TERM");
    nodes[1].await_reply("DBSIZE", "101");
    nodes[1].await_reply("SET 1 1", "OK");
}

/// It was not there yet when the primary looked whether anybody follows, and the primary ended with the only copy.
#[test]
fn so_it_does_for_one_that_has_just_been_started() {
    simulate!();
    let mut nodes = shard(&[]);
    nodes[2].ok("CONFIG SET cluster-min-insync 1");
    nodes[0].ok("SET a 1");
    nodes[1].kill();
    eventually("the replica is missed", || nodes[0].find_info("slave0").is_none());
    nodes[1].restart();
    nodes[0].signal("TERM");
    nodes[1].await_reply("GET a", "1");
}

/// What was written before another node was the primary may have been lost then: nothing is known of it.
#[test]
fn wait_says_nothing_of_what_was_written_before_another_node_led() {
    simulate!();
    let nodes = shard(&[]);
    let mut client = nodes[0].connect();
    let mut silent = nodes[0].connect();
    silent.send_line("CLIENT REPLY SKIP\r\nSET b 1");
    assert_eq!(silent.query("PING"), "+PONG");
    assert_eq!(client.query("SET a 1"), "+OK");
    eventually("it is on the replica", || client.query("WAIT 1 100") == ":1");
    for next in [1, 0].repeat(5) {
        nodes[next].take_over();
        assert!(nodes[next].run("WAIT 0 0").parse::<u8>().is_ok(), "it is the primary as soon as it says so");
    }
    // Without a time limit too: to wait would change nothing.
    assert_eq!(["WAIT 1 100", "WAIT 1 0"].map(|line| client.query(line)), [":0", ":0"]);
    assert_eq!(silent.query("WAIT 1 100"), ":0", "it has written too");
    eventually("it is known of what is written now", || {
        client.query("SET a 2") == "+OK" && client.query("WAIT 1 100") == ":1"
    });
}

/// Kills a primary of an `async` cluster under load; whatever `write` was told to last must. It writes a key and its number, and says
/// whether it was told so, or none when the server is gone.
fn check_that_it_lasts(greeting: &str, write: fn(&mut Connection, usize) -> Option<bool>) {
    let mut nodes = shard(&["--cluster-writes-when-cut-off", "yes"]);
    let mut client = nodes[0].connect();
    assert_eq!(client.query(greeting), "+OK");
    let others = [(); 2].map(|()| nodes[0].connect());
    let lasting: Vec<usize> = std::thread::scope(|threads| {
        for mut other in others {
            threads.spawn(move || while other.try_say("INCR load").is_some() {});
        }
        let writes = threads.spawn(move || {
            let told = (0..).map_while(|number| Some((number, write(&mut client, number)?)));
            told.filter_map(|(number, lasts)| lasts.then_some(number)).collect()
        });
        nodes[0].await_reply("EXISTS k300", "1");
        // From here on nobody else has what the primary answers, and nobody can agree to go on without the replica.
        nodes[1..].iter().for_each(|node| node.signal("STOP"));
        let before = nodes[0].run("GET load");
        eventually("it answers others all the same", || {
            nodes[0].poll("GET load").is_ok_and(|now| now != before)
        });
        nodes[0].kill();
        nodes[1..].iter().for_each(|node| node.signal("CONT"));
        writes.join().expect("no panic")
    });
    assert!(!lasting.is_empty());
    nodes[1].await_reply("GET probe", "1");
    for number in lasting {
        assert_eq!(value(&nodes[1], &format!("k{number}")), number.to_string());
    }
}

#[test]
fn one_connection_may_be_insync_where_the_others_are_not() {
    simulate!();
    check_that_it_lasts("CLIENT DURABILITY insync", |client, number| {
        Some(client.try_say(&format!("SET k{number} {number}"))? == "+OK")
    });
}

#[test]
fn what_wait_has_seen_on_the_replicas_survives_the_primary() {
    simulate!();
    check_that_it_lasts("CLIENT DURABILITY async", |client, number| {
        client.try_say(&format!("SET k{number} {number}"))?;
        Some(client.try_say("WAIT 1 1000")? == ":1")
    });
}

/// A replica that lacks so much takes long to have it, and all that comes behind it would be lost with it.
#[test]
fn a_very_large_value_is_answered_when_no_replica_lacks_it() {
    simulate!();
    let nodes = shard(&[]);
    nodes[2].ok("CONFIG SET cluster-min-insync 1");
    let mut client = nodes[0].connect();
    let replica = nodes[1].id();
    let value = "x".repeat(20 << 20);
    nodes[1].signal("STOP");
    let reply = client.query(&format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${}\r\n{value}", value.len()));
    // Either the primary goes on alone, or it does not know what becomes of the value.
    let is_alone = !nodes[0].run("CLUSTER SLOTS").contains(&replica);
    assert!(is_alone || reply.starts_with('-'), "{reply}");
    nodes[1].signal("CONT");
}

#[test]
fn a_copy_that_hears_nothing_of_its_primary_sends_readers_there() {
    simulate!();
    let nodes = shard(&["--replica-max-lag", "200"]);
    nodes[0].ok("SET a 1");
    let read = || nodes[1].last_reply(&["READONLY", "GET a"]);
    eventually("the copy answers", || read() == "$1");
    // Nobody can replace the primary meanwhile.
    [&nodes[0], &nodes[2]].iter().for_each(|node| node.signal("STOP"));
    eventually("it does no more", || read().starts_with("-MOVED "));
    [&nodes[0], &nodes[2]].iter().for_each(|node| node.signal("CONT"));
    // It may have taken over by now.
    eventually("one of them serves", || nodes[..2].iter().any(|node| node.answers("SET a 22", "OK")));
    let has_new = |node: &Server| node.last_reply(&["READONLY", "GET a"]) == "$2";
    eventually("both have what is new", || nodes[..2].iter().all(has_new));
}

#[test]
fn what_is_agreed_on_for_writes_holds_once_that_is_answered() {
    simulate!();
    let nodes = shard(&[]);
    let mut client = nodes[0].connect();
    assert_eq!(client.query("CONFIG SET cluster-durability insync"), "+OK");
    for _ in 0..50 {
        assert_eq!(client.query("CONFIG SET cluster-min-insync 3"), "+OK");
        assert!(client.query("SET k 1").starts_with("-NOREPLICAS "), "there are two copies");
        assert_eq!(client.query("CONFIG SET cluster-min-insync 2"), "+OK");
        assert_eq!(client.query("SET k 1"), "+OK");
    }
}

/// What a node knows may be old: another one may have set it otherwise.
#[test]
fn a_setting_is_agreed_on_although_it_seems_to_be_so() {
    simulate!();
    let nodes = shard(&[]);
    let agreed = |node: &Server| node.cluster_info("cluster_metadata_applied").parse::<u64>().unwrap();
    let before = agreed(&nodes[0]);
    (0..100).for_each(|_| nodes[0].ok("CONFIG SET cluster-min-insync 2"));
    assert!(agreed(&nodes[0]) >= before + 100);
}

#[test]
fn a_replica_publishes_keyspace_events_by_its_own_setting() {
    simulate!();
    let nodes = shard(&[]);
    nodes[1].ok("CONFIG SET notify-keyspace-events KA");
    let mut listener = nodes[1].connect();
    assert_eq!(listener.say("READONLY"), "+OK");
    eventually("the replica serves reads", || listener.query("GET probe") == "1");
    listener.run("SUBSCRIBE __keyspace@0__:cart");
    nodes[0].run_all(&["HSET cart a 1 b 2", "DEL cart"]);
    for event in ["hset", "del"] {
        assert_eq!([(); 4].map(|()| listener.reply()), ["*3", "message", "__keyspace@0__:cart", event]);
    }
}
