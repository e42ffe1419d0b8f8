//! Few tests with real processes: what neither the simulator nor one process can show.
//!
//! They start the server's own binary, kill it without warning, and ask it over RESP, as an operator would.

use std::fs;

use nuthatch_harness::{Server, eventually};
use nuthatch_node::failpoints;
use tempfile::TempDir;

use crate::{ELECTION, SERVER, await_everywhere, blank, form, join};

mod followed;
mod hidden;
mod moved;
mod moving;
mod shares;
mod slow_links;

/// Waits until all nodes see the same cluster of so many members; how they see it.
#[track_caller]
fn agreement(nodes: &[Server], members: usize) -> Vec<String> {
    let mut seen = Vec::new();
    eventually("all nodes see the same members and slots", || {
        seen = nodes[0].signature();
        seen.len() == members && nodes.iter().all(|node| node.signature() == seen)
    });
    seen
}

/// Three nodes that met, each with a third of the slots and a vote in the metadata group. They have no replicas: who returns goes on
/// without its data.
fn cluster_of_three() -> [Server; 3] {
    form(blank(&["--cluster-restart-empty", "yes"]), 3, 0)
}

#[test]
fn nodes_find_each_other_by_join() {
    simulate!();
    let seed = Server::start(SERVER, &[]);
    let seeds = format!("127.0.0.1:{}", seed.port);
    let [second, third] = blank(&["--join", &seeds]);
    let nodes = [seed, second, third];
    agreement(&nodes, 3);
    nodes[2].ok("CLUSTER ADDSLOTSRANGE 0 16383");
    agreement(&nodes, 3);
    await_everywhere(&nodes, "cluster_state", "ok");
}

#[test]
fn all_nodes_may_be_given_the_same_seed() {
    simulate!();
    let first = Server::start_at(SERVER, |port| vec!["--join".to_owned(), format!("127.0.0.1:{port}")]);
    let seed = format!("127.0.0.1:{}", first.port);
    let [second, third] = blank(&["--join", &seed]);
    agreement(&[first, second, third], 3);
}

#[test]
fn each_node_survives_a_kill_with_its_id_and_the_others_go_on() {
    simulate!();
    let mut nodes = cluster_of_three();
    let before = agreement(&nodes, 3);
    // A key in each third: slots 12182, 5061 and 866.
    for (key, value) in [("foo", "1"), ("bar", "2"), ("hello", "3")] {
        assert!(nodes.iter().any(|node| node.answers(&format!("SET {key} {value}"), "OK")), "{key}");
    }
    for victim in 0..nodes.len() {
        let id = nodes[victim].id();
        nodes[victim].kill();
        // Whichever node led the metadata group, the two that are left agree on a change and back again.
        let (other, slot) = (&nodes[(victim + 1) % 3], [5461, 10923, 0][victim]);
        other.ok(&format!("CLUSTER DELSLOTS {slot}"));
        other.ok(&format!("CLUSTER ADDSLOTS {slot}"));
        nodes[victim].restart();
        assert_eq!(nodes[victim].id(), id);
        assert_eq!(agreement(&nodes, 3), before);
        nodes[victim].await_text("CLUSTER INFO", "cluster_state:ok");
    }
}

#[test]
fn all_nodes_come_back_after_all_were_killed() {
    simulate!();
    let mut nodes = cluster_of_three();
    let before = agreement(&nodes, 3);
    nodes.iter_mut().for_each(Server::kill);
    nodes.iter_mut().for_each(Server::restart);
    await_everywhere(&nodes, "cluster_state", "ok");
    assert_eq!(agreement(&nodes, 3), before);
}

#[test]
fn a_slot_is_given_away_only_when_it_is_empty() {
    simulate!();
    let nodes = cluster_of_three();
    // Node 0 has slot 866, that of `hello`.
    let to = nodes[1].id();
    let give = format!("CLUSTER SETSLOT 866 NODE {to}");
    nodes[0].ok("SET hello 1");
    let refused = nodes[0].error(&give);
    assert!(refused.starts_with("ERR Can't assign hashslot 866"), "{refused}");
    nodes[0].ok("SET hello 2");
    assert!(
        nodes[1].error(&give).contains("is served by node"),
        "only the owner knows whether there are keys"
    );
    assert_eq!(nodes[0].run("DEL hello"), "1");
    nodes[0].ok(&give);
    assert_eq!(nodes[0].error("SET hello 3"), format!("MOVED 866 127.0.0.1:{}", nodes[1].port));
    nodes[1].await_reply("SET hello 4", "OK");
    nodes[1].ok(&give);
}

#[test]
fn a_client_that_waits_is_sent_after_its_slot() {
    simulate!();
    let nodes = cluster_of_three();
    let to = nodes[1].id();
    std::thread::scope(|threads| {
        let waiting = threads.spawn(|| nodes[0].error("BLPOP hello 0"));
        nodes[0].await_text("INFO clients", "blocked_clients:1");
        nodes[0].ok(&format!("CLUSTER SETSLOT 866 NODE {to}"));
        let sent = waiting.join().expect("no panic");
        assert_eq!(sent, format!("MOVED 866 127.0.0.1:{}", nodes[1].port));
    });
    assert!(nodes[0].run("INFO clients").contains("blocked_clients:0"));
}

#[test]
fn a_client_that_waits_hears_that_the_cluster_is_down() {
    simulate!();
    let [node] = join(blank(&[]));
    // Slot 866 is that of `hello`. Without full coverage only its own clients hear of its loss.
    for (lost, coverage, expected) in [
        (1, "yes", "CLUSTERDOWN The cluster is down"),
        (866, "yes", "CLUSTERDOWN The cluster is down"),
        (866, "no", "CLUSTERDOWN Hash slot not served"),
    ] {
        node.await_reply("EXISTS hello", "0");
        node.ok(&format!("CONFIG SET cluster-require-full-coverage {coverage}"));
        std::thread::scope(|threads| {
            let waiting = threads.spawn(|| node.error("BLPOP hello 0"));
            node.await_text("INFO clients", "blocked_clients:1");
            node.ok(&format!("CLUSTER DELSLOTS {lost}"));
            assert_eq!(waiting.join().expect("no panic"), expected, "{lost} {coverage}");
        });
        node.ok(&format!("CLUSTER ADDSLOTS {lost}"));
    }
}

#[test]
fn a_subscriber_hears_where_a_key_is_before_it_hears_that_it_may_not_ask() {
    simulate!();
    let nodes = cluster_of_three();
    // Node 0 has slot 866, that of `hello`; node 2 has 12182, that of `foo`.
    let moved = format!("-MOVED 12182 127.0.0.1:{}", nodes[2].port);
    let refused = "-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
                   allowed in this context";
    // The first reply has six lines.
    let said = nodes[0].converse(&["SUBSCRIBE c", "GET foo", "GET hello", "", "", "", "", ""]);
    assert_eq!(said[6..], [&moved, refused]);
}

#[test]
fn a_transaction_hears_at_once_of_a_channel_of_a_shard_that_is_elsewhere() {
    simulate!();
    let nodes = cluster_of_three();
    // Node 0 has slot 866, that of `hello`; node 2 has 12182, that of `foo`.
    let moved = format!("-MOVED 12182 127.0.0.1:{}", nodes[2].port);
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    let said = nodes[0].converse(&["MULTI", "SPUBLISH hello x", "SPUBLISH foo x", "EXEC"]);
    assert_eq!(said, ["+OK", "+QUEUED", &moved, aborted]);
    let said = nodes[0].converse(&["MULTI", "SPUBLISH hello x", "EXEC"]);
    assert_eq!(said, ["+OK", "+QUEUED", "*1"]);
    // Where a key is comes before what is wrong with the command, and before earlier errors.
    let said = nodes[0].converse(&["MULTI", "WATCH foo", "EXEC"]);
    assert_eq!(said, ["+OK", &moved, aborted]);
    let said = nodes[0].converse(&["MULTI", "GET hello", "GET b", "GET foo", "EXEC"]);
    let scattered = "-CROSSSLOT Keys in request don't hash to the same slot";
    assert_eq!(said, ["+OK", "+QUEUED", "+QUEUED", &moved, scattered]);
    assert_eq!(nodes[0].error("ZDIFFSTORE foo 0 hello"), moved[1..]);
    assert_eq!(nodes[0].error("MIGRATE 127.0.0.1 1 foo 0 10"), moved[1..]);
    let stats = nodes[0].run("INFO commandstats");
    assert!(stats.contains("cmdstat_migrate:calls=0,usec=0,usec_per_call=0.00,rejected_calls=1"), "{stats}");
    let said = nodes[0].error("EVAL return(redis.call('spublish','foo','x')) 0");
    assert!(said.starts_with("ERR Script attempted to access a non local key"), "{said}");
}

#[test]
fn channels_of_shards_are_served_while_the_cluster_is_down_if_they_may_be() {
    simulate!();
    let node = Server::start(SERVER, &[]);
    node.ok("CLUSTER ADDSLOTSRANGE 0 1000");
    node.await_reply("SPUBLISH hello x", "0");
    assert_eq!(node.error("GET hello"), "CLUSTERDOWN The cluster is down");
    // Of keys in several slots the first says what is wrong.
    assert_eq!(node.error("MGET foo hello"), "CLUSTERDOWN Hash slot not served");
    assert!(node.error("MGET hello foo").starts_with("CROSSSLOT "));
    node.ok("CONFIG SET cluster-allow-pubsubshard-when-down no");
    assert_eq!(node.error("SPUBLISH hello x"), "CLUSTERDOWN The cluster is down");
}

#[test]
fn a_cluster_comes_back_under_other_ports() {
    simulate!();
    let mut nodes = cluster_of_three();
    let slots = |node: &Server| {
        let mut slots: Vec<_> = node
            .signature()
            .iter()
            .map(|line| line.split(' ').nth(2).unwrap_or_default().to_owned())
            .collect();
        slots.sort();
        slots
    };
    let before = slots(&nodes[0]);
    nodes.iter_mut().for_each(Server::kill);
    nodes.iter_mut().for_each(Server::move_to_another_port);
    let seeds: Vec<_> = nodes.iter().map(|node| format!("127.0.0.1:{}", node.port)).collect();
    for node in &mut nodes {
        node.set_options(&["--join", &seeds.join(","), "--cluster-restart-empty", "yes"]);
        node.restart();
    }
    await_everywhere(&nodes, "cluster_state", "ok");
    let after = agreement(&nodes, 3);
    assert_eq!(slots(&nodes[0]), before);
    for node in &nodes {
        assert!(after.iter().any(|line| line.contains(&format!(":{}@", node.port))), "{after:?}");
    }
}

#[test]
fn a_node_says_where_it_is_reached_while_it_runs() {
    simulate!();
    let nodes = cluster_of_three();
    let id = nodes[0].id();
    let line = |node: &Server| {
        let shown = node.run("CLUSTER NODES");
        shown.lines().find(|line| line.starts_with(&id)).expect("a member").to_owned()
    };
    nodes[0].ok("CONFIG SET cluster-announce-ip 127.0.0.9 cluster-announce-hostname a.example");
    for node in &nodes {
        eventually("all know the new address", || {
            let line = line(node);
            line.contains(" 127.0.0.9:") && line.contains(",a.example ")
        });
    }
    let refused = nodes[0].error("CONFIG SET cluster-announce-hostname a,b");
    assert!(refused.contains("cannot announce '") && refused.contains(" a,b'"), "{refused}");
}

#[test]
fn two_processes_do_not_share_a_directory() {
    simulate!();
    let node = Server::start(SERVER, &[]);
    let (status, said) = node.start_another_here();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(said.contains("metadata.redb is in use by another process"), "{said}");
    assert_eq!(said.trim().lines().count(), 1, "{said}");
}

/// At such bits the library that reads the file panics, and any other panic ends the process there and then.
#[test]
fn a_node_with_a_damaged_metadata_file_says_so_and_begins_blank() {
    simulate!();
    let mut node = Server::start(SERVER, &[]);
    let id = node.id();
    node.stop();
    node.change_file("metadata.redb", |bytes| {
        // What a page is stands in its first byte.
        let kinds = bytes.iter_mut().skip(4096).step_by(4096);
        kinds.filter(|kind| **kind != 0).for_each(|kind| *kind ^= 1);
    });
    let (status, said) = node.start_another_here();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(said.contains("panicked") && said.contains("metadata.redb was damaged"), "{said}");
    node.restart();
    assert_ne!(node.id(), id);
}

#[test]
fn a_node_with_another_secret_stays_outside() {
    simulate!();
    let member = Server::start(SERVER, &["--cluster-secret", "swordfish"]);
    let stranger = Server::start(SERVER, &["--cluster-secret", "sword"]);
    for (here, there) in [(&member, &stranger), (&stranger, &member)] {
        here.refuses(&format!("CLUSTER MEET 127.0.0.1 {}", there.port), "has a different cluster-secret");
        assert_eq!(here.signature().len(), 1);
    }
    let friend = Server::start(SERVER, &["--cluster-secret", "swordfish"]);
    friend.meet(&member);
    assert_eq!(friend.signature().len(), 2);
}

#[test]
fn a_node_leaves_and_begins_anew() {
    simulate!();
    let nodes = cluster_of_three();
    let leaver = Server::start(SERVER, &[]);
    leaver.meet(&nodes[1]);
    let id = leaver.id();
    agreement(&nodes, 4);
    for node in &nodes {
        node.ok(&format!("CLUSTER FORGET {id}"));
    }
    agreement(&nodes, 3);
    leaver.ok("CLUSTER RESET HARD");
    assert_eq!(leaver.signature().len(), 1);
    assert_ne!(leaver.id(), id);
    leaver.meet(&nodes[2]);
    assert_eq!(leaver.signature().len(), 4);
}

#[test]
fn a_node_saves_when_it_is_asked_to_and_comes_back_with_its_data() {
    simulate!();
    let [mut node] = join(blank(&["--cluster-restart-empty", "yes"]));
    node.await_reply("SET a 1", "OK");
    node.save();
    assert!(node.run("INFO persistence").contains("rdb_saves:1"));
    node.restart();
    node.await_text("CLUSTER INFO", "cluster_state:ok");
    node.await_reply("GET a", "1");
}

/// As when the terminal closes that it was started from.
#[test]
fn memory_that_holds_no_data_is_told_apart() {
    simulate!();
    // In a process of its own: nothing else is allocated or freed meanwhile.
    let node = Server::standalone(SERVER, &[]);
    node.ok(&format!("SET k {}", "x".repeat(10_000_000)));
    // A slot's only key needs no table.
    node.ok("SET {k}2 x");
    let info = node.run("INFO memory");
    let field = |name: &str| {
        let value = info.lines().find_map(|line| line.strip_prefix(&format!("{name}:")));
        value.and_then(|value| value.trim().parse::<u64>().ok()).unwrap_or_else(|| panic!("{name} in {info}"))
    };
    let (startup, overhead) = (field("used_memory_startup"), field("used_memory_overhead"));
    assert!(0 < startup && startup < overhead, "{info}");
    assert!(field("used_memory_dataset") >= 10_000_000, "{info}");
    assert!(field("used_memory_dataset") + overhead <= field("used_memory"), "{info}");
}

#[test]
fn a_node_outlives_a_hangup() {
    simulate!();
    let node = Server::standalone(SERVER, &[]);
    node.ok("SET a 1");
    node.signal("HUP");
    (0..10).for_each(|_| node.ok("SAVE"));
}

/// Two nodes, of which the first has all slots.
fn all_and_nothing() -> [Server; 2] {
    join(blank::<2>(&["--enable-debug-command", "yes"]))
}

#[test]
fn a_node_that_is_emptied_gives_up_its_migrations() {
    simulate!();
    const KEYS: usize = 40;
    let nodes = all_and_nothing();
    let (to, slot) = (nodes[1].id(), nodes[0].run("CLUSTER KEYSLOT a"));
    nodes[0].await_reply("SET a 1", "OK");
    for key in 1..KEYS {
        nodes[0].run(&format!("SETRANGE {{a}}{key} 100000 x"));
    }
    // Copying them takes more than a minute.
    nodes[0].ok("CONFIG SET cluster-migration-max-rate 50kb");
    let empties: [(&Server, &[&str]); 3] =
        [(&nodes[1], &["FLUSHALL"]), (&nodes[1], &["MULTI", "FLUSHDB", "EXEC"]), (&nodes[0], &["FLUSHALL"])];
    for (round, (node, lines)) in empties.into_iter().enumerate() {
        assert_eq!(nodes[0].run("DBSIZE"), KEYS.to_string(), "what the target has is not what it is sent");
        nodes[0].ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {to}"));
        let told = || node.run("CLUSTER GETSLOTMIGRATIONS");
        eventually("keys are on their way", || told().contains("copying"));
        node.run_all(lines);
        eventually("the migration is given up", || {
            told().matches("failed").count() == round + 1
                && told().matches("the data was flushed").count() == round + 1
        });
    }
    assert_eq!(nodes[0].run("DBSIZE"), "0");
    nodes[0].ok("SET a 1");
}

/// FLUSHALL waits until it is decided whose they are, as does a script that names such a command. A running script cannot.
#[test]
fn a_script_does_not_leave_out_slots_that_are_about_to_move() {
    // Real time: the failpoint stops its server with a system call that bypasses the scheduler.
    let mut nodes = cluster_of_three();
    let directory = TempDir::with_prefix("nuthatch-order-").expect("the temporary directory is writable");
    let order = directory.path().join("order");
    nodes[1].restart_with(failpoints::VARIABLE, &order.display().to_string());
    nodes[1].await_text("CLUSTER INFO", "cluster_state:ok");
    // Slot 866 is that of `hello`. Its owner has given it up when the two others stand still, without whom nothing is decided.
    nodes[0].await_reply("SET hello 1", "OK");
    fs::write(&order, "target-granted stop 0").expect("writable");
    nodes[2].signal("STOP");
    let begin = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 866 866 NODE {}", nodes[1].id());
    // The stopped node may have led the metadata group, so the outcome of a request can be unknown.
    eventually("the target stands still", || {
        if order.exists()
            && let Err(error) = nodes[0].try_run(&begin)
        {
            assert!(error.contains(ELECTION[0]) || error.contains("already being migrated"), "{error}");
        }
        !order.exists()
    });

    let flush = ["EVAL", "return redis.call('FLUSH' .. 'ALL')", "0"];
    let flushes = || nodes[0].try_command(&flush).expect("it answers");
    assert!(flushes().as_error().is_some_and(|error| error.contains("TRYAGAIN")), "{:?}", flushes());
    let writes = ["EVAL", "redis.call('INCR', KEYS[1]) return redis.call('DB' .. 'SIZE')", "1", "b"];
    let failed = nodes[0].try_command(&writes).expect("it answers");
    assert!(failed.as_error().is_some_and(|error| error.starts_with("ERR Failed")), "{failed:?}");
    let mut script = nodes[0].connect();
    script.send_line("EVAL \"local n = redis.call('INCR', KEYS[1]) redis.call('SCAN', 0) return n\" 1 b");
    let mut scans = nodes[0].connect();
    scans.send_line("SCAN 0");
    eventually("who looks at all keys waits", || nodes[0].info("blocked_clients") == "2");
    nodes[1..].iter().for_each(|node| node.signal("CONT"));
    assert_eq!(script.hear(), ":2");
    eventually("it is decided", || flushes().as_error().is_none());
}

/// The former owner keeps its copy for a while after a slot has moved.
#[test]
fn deleted_keys_do_not_come_back_with_their_slot() {
    simulate!();
    let nodes = all_and_nothing();
    let ids = [0, 1].map(|place: usize| nodes[place].id());
    let keys = ["a", "b"];
    eventually("its slots are served", || {
        keys.iter().all(|key| nodes[0].answers(&format!("SET {key} old"), "OK"))
    });
    let slots = keys.map(|key| nodes[0].run(&format!("CLUSTER KEYSLOT {key}")));
    for slot in &slots {
        nodes[0].ok(&format!("CLUSTER SETSLOT {slot} MIGRATING {}", ids[1]));
        nodes[0].ok(&format!("CLUSTER SETSLOT {slot} NODE {}", ids[1]));
    }
    for key in keys {
        nodes[1].await_reply(&format!("DEL {key}"), "1");
    }
    // With the step that tools make first, and without it.
    nodes[1].ok(&format!("CLUSTER SETSLOT {} MIGRATING {}", slots[0], ids[0]));
    for slot in &slots {
        nodes[1].ok(&format!("CLUSTER SETSLOT {slot} NODE {}", ids[0]));
    }
    for key in keys {
        assert_eq!(nodes[0].run_after(&["MOVED "], &format!("EXISTS {key}")), "0");
    }
}

#[test]
fn what_came_during_a_save_is_saved_at_the_end() {
    simulate!();
    let mut node = Server::standalone(SERVER, &["--save", "3600 1"]);
    // Few keys with much in them are made in no time, and take long to save.
    node.ok("DEBUG POPULATE 2000 key 50000");
    assert_eq!(node.run("BGSAVE"), "Background saving started");
    // It begins a moment later, and the last of them come behind that.
    (0..50).for_each(|number| node.ok(&format!("SET after:{number} 1")));
    node.stop();
    node.restart();
    assert_eq!(node.run("DBSIZE"), "2050");
}
