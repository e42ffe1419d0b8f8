//! Function libraries in files, in replication streams and in a cluster.

use std::path::Path;
use std::{fs, thread};

use nuthatch_harness::{Kind, Peer, Server, eventually};
use nuthatch_proto::resp::Frame;

use crate::{SERVER, blank, copy_directory, join, shard};

/// Files with the libraries `kept` (1) and `replaced` (3). Every later release must load them.
const V2: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../storage/tests/fixtures/v2");

const REDIS_OPTIONS: [&str; 4] = ["--save", "", "--repl-diskless-sync-delay", "0"];

fn send(server: &Server, words: &[&str]) -> String {
    let reply = server.try_command(words).expect("a reply");
    if let Frame::Error(error) = reply { error } else { reply.as_text().expect("a text").to_owned() }
}

/// A library with one function of the same name.
fn library(name: &str, body: &str) -> String {
    format!(
        "#!lua name={name}\nredis.register_function{{function_name='{name}', flags={{'no-writes'}}, \
         callback=function(keys, args) return {body} end}}"
    )
}

#[track_caller]
pub(crate) fn load(server: &Server, name: &str, body: &str) {
    assert_eq!(send(server, &["FUNCTION", "LOAD", "REPLACE", &library(name, body)]), name);
}

/// The results of these functions, with `-` for one that does not exist and `?` while the server loads.
pub(crate) fn results(server: &Server, names: &str) -> String {
    let call = |name| match server.try_run(&format!("FCALL_RO {name} 0")) {
        Err(error) if error == "ERR Function not found" => "-".to_owned(),
        Err(error) if error.starts_with("LOADING") => "?".to_owned(),
        result => result.expect(name),
    };
    names.split(' ').map(call).collect::<Vec<_>>().join(" ")
}

const EDITED: (&str, &str) = ("kept replaced deleted", "1 3 -");

fn edit(server: &Server) {
    for (name, body) in [("kept", "1"), ("replaced", "2"), ("replaced", "3"), ("deleted", "4")] {
        load(server, name, body);
    }
    server.ok("FUNCTION DELETE deleted");
}

#[test]
fn functions_and_scripts_have_their_own_cjson_settings() {
    simulate!();
    let server = Server::standalone(SERVER, &["--io-threads", "1"]);
    load(&server, "round", "_G.cjson.encode_number_precision(3) and cjson.encode(9.9876)");
    assert_eq!(results(&server, "round"), "9.99");
    assert_eq!(send(&server, &["EVAL", "return cjson.encode(9.9876)", "0"]), "9.9876");
}

#[test]
fn info_shows_the_heap_that_libraries_take() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    load(&server, "large", &format!("'{}'", "x".repeat(100_000)));
    assert!((100_000..400_000).contains(&server.number("used_memory_vm_functions")));
    server.ok("FUNCTION FLUSH");
    assert_eq!(server.number("used_memory_vm_functions"), 0);
}

#[test]
fn every_thread_runs_the_newest_code() {
    simulate!();
    let server = Server::standalone(SERVER, &["--io-threads", "2"]);
    let mut clients = [(); 4].map(|()| server.connect());
    for version in ["1", "2"] {
        load(&server, "f", &format!("server.call('exists', keys[1]) + args[1] + {version}"));
        clients
            .iter_mut()
            .for_each(|client| assert_eq!(client.say("FCALL F 1 k 10"), format!(":1{version}")));
    }
    server.ok("FUNCTION FLUSH");
    clients.iter_mut().for_each(|client| assert_eq!(client.say("FCALL f 0"), "-ERR Function not found"));
}

#[test]
fn a_long_function_is_shown_and_killed() {
    simulate!();
    let server = Server::standalone(SERVER, &["--io-threads", "1", "--busy-reply-threshold", "1"]);
    load(&server, "spin", "(function() while true do end end)()");
    let mut caller = server.connect();
    caller.send_line("FCALL spin 0 argument");
    server.await_error("PING", "You can only call FUNCTION KILL");
    let stats = server.run("FUNCTION STATS");
    assert!(stats.contains("spin") && stats.contains("argument"), "{stats}");
    assert!(server.error("SCRIPT KILL").starts_with("BUSY"));
    server.ok("FUNCTION KILL");
    assert!(caller.hear().contains("killed by user"));
}

#[test]
fn libraries_survive_a_crash_and_a_rewrite() {
    simulate!();
    let mut server = Server::standalone(SERVER, &["--appendonly", "yes", "--appendfsync", "always"]);
    edit(&server);
    for _ in 0..2 {
        server.restart();
        assert_eq!(results(&server, EDITED.0), EDITED.1);
        server.run("BGREWRITEAOF");
        eventually("the log is rewritten", || {
            ["aof_rewrite_in_progress", "aof_rewrite_scheduled"].iter().all(|field| server.info(field) == "0")
        });
    }
}

#[test]
fn stored_libraries_of_version_2_are_loaded() {
    simulate!();
    for appendonly in ["no", "yes"] {
        let mut server = Server::stopped(Kind::Standalone, SERVER, &["--appendonly", appendonly]);
        let folder = if appendonly == "yes" { "appendonlydir" } else { "" };
        fs::create_dir_all(server.dir().join(folder)).expect("a directory");
        let files = fs::read_dir(Path::new(V2).join(folder)).expect("the fixtures").flatten();
        for file in files.filter(|file| file.path().is_file()) {
            fs::copy(file.path(), server.dir().join(folder).join(file.file_name())).expect("a copy");
        }
        server.restart();
        assert_eq!([results(&server, EDITED.0), server.run("GET key")], [EDITED.1, "value"]);
    }
}

#[test]
#[ignore = "needs Redis 7.0"]
fn libraries_are_replicated_from_redis_and_back() {
    let [source, sink] = [(); 2].map(|()| Server::peer(Peer::Redis7, &REDIS_OPTIONS));
    let ours = Server::standalone(SERVER, &[]);
    load(&ours, "stale", "0");
    load(&source, "first", "0");
    for (replica, primary) in [(&ours, &source), (&sink, &ours)] {
        replica.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
        eventually("the snapshot arrives", || results(replica, "first stale") == "0 -");
    }
    edit(&source);
    load(&source, "last", "5");
    eventually("the stream arrives", || results(&sink, "last") == "5");
    assert_eq!([results(&ours, EDITED.0), results(&sink, EDITED.0)], [EDITED.1; 2]);
    assert!(ours.error("FUNCTION FLUSH").starts_with("READONLY"));
}

#[test]
#[ignore = "needs Redis 7.0, Redis 8.8 and Valkey 9.1"]
fn files_and_payloads_are_exchanged_with_peers() {
    for kind in [Peer::Redis7, Peer::Redis8, Peer::Valkey] {
        let mut peer = Server::peer(kind, &["--appendonly", "yes", "--appendfsync", "always"]);
        edit(&peer);
        let mut ours = Server::stopped(Kind::Standalone, SERVER, &["--appendonly", "yes"]);
        copy_directory(peer.dir().join("appendonlydir"), &ours.dir().join("appendonlydir"));
        ours.restart();
        assert_eq!(results(&ours, EDITED.0), EDITED.1);

        for (from, to) in [(&peer, &ours), (&ours, &peer)] {
            let Ok(Frame::Bulk(payload)) = from.try_command(&["FUNCTION", "DUMP"]) else {
                panic!("no payload")
            };
            to.ok("FUNCTION FLUSH");
            to.connect().run_words(&[&b"FUNCTION"[..], &b"RESTORE"[..], &payload]);
            assert_eq!(results(to, EDITED.0), EDITED.1);
        }

        ours.ok("SAVE");
        peer.kill();
        fs::copy(ours.dir().join("dump.rdb"), peer.dir().join("dump.rdb")).expect("a copy");
        peer.set_options(&[]);
        peer.restart();
        eventually("the peer loads our snapshot", || results(&peer, EDITED.0) == EDITED.1);
    }
}

#[test]
fn one_load_serves_every_node_after_a_failover_a_join_and_a_restart() {
    simulate!();
    let mut nodes = shard::<3>(&[]);
    edit(&nodes[2]);
    let has_all = |node: &Server| results(node, EDITED.0) == EDITED.1;
    eventually("all nodes have them", || nodes.iter().all(has_all));
    nodes[0].kill();
    load(&nodes[1], "exists", "redis.call('exists', keys[1])");
    nodes[1].await_reply("FCALL exists 1 k", "0");
    let late = Server::start(SERVER, &[]);
    late.meet(&nodes[1]);
    eventually("the new node has them", || has_all(&late));
    nodes.iter_mut().for_each(Server::kill);
    nodes[2].restart();
    eventually("a node has them without a majority", || has_all(&nodes[2]));
}

#[test]
fn clients_may_send_the_same_edit_to_every_node() {
    simulate!();
    let nodes = join(blank::<3>(&[]));
    let everywhere = |words: &[&str]| {
        thread::scope(|scope| {
            let replies = nodes.each_ref().map(|node| scope.spawn(move || send(node, words)));
            replies.map(|reply| reply.join().expect("a reply"))
        })
    };
    assert_eq!(everywhere(&["FUNCTION", "LOAD", &library("f", "1")]), ["f"; 3]);
    assert!(nodes.iter().all(|node| results(node, "f") == "1"));
    assert_eq!(everywhere(&["FUNCTION", "LOAD", &library("f", "2")]), ["ERR Library 'f' already exists"; 3]);
    let rival = library("f", "2").replacen("name=f", "name=g", 1);
    assert_eq!(everywhere(&["FUNCTION", "LOAD", &rival]), ["ERR Function f already exists"; 3]);
    assert_eq!(everywhere(&["FUNCTION", "DELETE", "f"]), ["OK"; 3]);
    assert_eq!(everywhere(&["FUNCTION", "DELETE", "f"]), ["ERR Library not found"; 3]);
    assert_eq!(everywhere(&["FUNCTION", "FLUSH"]), ["OK"; 3]);
}

#[test]
fn a_cluster_states_its_limits() {
    simulate!();
    let [node] = join(blank(&[]));
    let large = library("f", &format!("'{}'", "x".repeat(2 << 20)));
    assert!(send(&node, &["FUNCTION", "LOAD", &large]).contains("the cluster's limit of 524288 bytes"));
    load(&node, "f", "1");
}

#[test]
#[ignore = "needs Redis 7.0"]
fn a_cluster_imports_libraries_and_passes_them_on() {
    let [source, sink] = [(); 2].map(|()| Server::peer(Peer::Redis7, &REDIS_OPTIONS));
    let nodes = join(blank::<2>(&[]));
    load(&source, "first", "0");
    nodes[0].ok(&format!("REPLICAOF 127.0.0.1 {}", source.port));
    eventually("the snapshot arrives", || results(&nodes[1], "first") == "0");
    sink.ok(&format!("REPLICAOF 127.0.0.1 {}", nodes[0].port));
    eventually("the snapshot is passed on", || results(&sink, "first") == "0");
    edit(&source);
    load(&source, "last", "5");
    eventually("the stream arrives", || {
        [&nodes[1], &sink].iter().all(|server| results(server, "last") == "5")
    });
    assert_eq!([results(&nodes[1], EDITED.0), results(&sink, EDITED.0)], [EDITED.1; 2]);
}
