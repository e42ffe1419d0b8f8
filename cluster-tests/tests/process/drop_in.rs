//! What a deployment of Redis or Valkey meets when only its server is replaced: files, names, arguments and tools.

use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use nuthatch_harness::{Kind, Peer, Server, eventually, free_port};
use nuthatch_proto::command_table::peer_names;
use nuthatch_proto::resp::Frame;

use crate::subcommands::{expect, succeed};
use crate::{SERVER, form};

const REDIS_SNAPSHOT: &[u8] = include_bytes!("../../../server/engine/fixtures/peers/redis-8.8.rdb");
const SET_STOCK: &str = "*3\r\n$3\r\nSET\r\n$5\r\nstock\r\n$2\r\n10\r\n";
const DECR_STOCK: &str = "*2\r\n$4\r\nDECR\r\n$5\r\nstock\r\n";
const REDIS_LOG: &str = "appendonlydir/appendonly.aof.1.incr.aof";

/// A template, and the hash `user` that refers to it. It is constructed, in a later version than Redis 8.10 writes.
const TEMPLATE_SNAPSHOT: &[u8] =
    b"REDIS0016\xf2\x00\x02\x03age\x04name\xfe\x00\x20\x04user\x00\xc0\x2a\x03Ada\xff\0\0\0\0\0\0\0\0";

fn write(node: &Server, name: &str, bytes: impl AsRef<[u8]>) {
    fs::write(node.dir().join(name), bytes).expect("the directory is writable");
}

/// A stopped node that has imported Redis's log, has taken a write and has saved.
fn after_a_trial() -> Server {
    let mut node = Server::stopped(Kind::Standalone, SERVER, &["--appendonly", "yes"]);
    fs::create_dir(node.dir().join("appendonlydir")).expect("a new directory");
    write(&node, "appendonlydir/appendonly.aof.manifest", "file appendonly.aof.1.incr.aof seq 1 type i\n");
    write(&node, REDIS_LOG, SET_STOCK);
    node.restart();
    node.await_reply("GET stock", "10");
    node.run_all(&["SET stock 99", "SAVE"]);
    node.kill();
    node
}

/// Removes the file, or with a final `*` all that begin so.
fn remove_matching(pattern: &str) {
    let directory = Path::new(pattern).parent().expect("a directory");
    for entry in fs::read_dir(directory).expect("it exists").flatten() {
        let path = entry.path().display().to_string();
        if path == pattern || pattern.strip_suffix('*').is_some_and(|start| path.starts_with(start)) {
            fs::remove_file(path).expect("a file");
        }
    }
}

#[test]
fn what_redis_wrote_after_a_trial_is_never_passed_over() {
    simulate!();
    let later_log = [SET_STOCK, DECR_STOCK].concat();
    for (name, bytes, stock) in [("dump.rdb", REDIS_SNAPSHOT, "0"), (REDIS_LOG, later_log.as_bytes(), "9")] {
        let mut node = after_a_trial();
        write(&node, name, bytes);
        assert!(!node.spawn().unwrap().wait().success());
        let log = node.log();
        assert!(log.contains("another server has since written") && log.contains(name), "{log}");

        let (_, remedy) = log.rsplit_once("move away ").unwrap();
        let (outdated, _) = remedy.split_once(". Servers").unwrap();
        outdated.split(' ').for_each(remove_matching);
        node.restart();
        // The snapshot has no such key.
        node.await_reply("INCRBY stock 0", stock);
    }

    let mut node = after_a_trial();
    node.restart();
    node.run_all(&["CONFIG SET appendonly no", "SAVE"]);
    node.kill();
    write(&node, REDIS_LOG, later_log);
    assert!(!node.spawn().unwrap().wait().success(), "{}", node.log());
}

/// A server under Redis's name, in a directory where Redis has logged one write.
fn replacement_of_redis(folder: &Path) -> Server {
    let link = folder.join("redis-server");
    std::os::unix::fs::symlink(SERVER, &link).expect("a new link");
    let options = ["--appendonly", "yes", "--save", "\"\""];
    let mut node = Server::stopped(Kind::Peer, link.to_str().expect("a path in UTF-8"), &options);
    fs::create_dir(node.dir().join("appendonlydir")).expect("a new directory");
    write(&node, "appendonlydir/appendonly.aof.manifest", "file appendonly.aof.1.incr.aof seq 1 type i\n");
    write(&node, REDIS_LOG, SET_STOCK);
    node.restart();
    node.await_reply("GET stock", "10");
    node
}

fn stop(node: &mut Server) {
    node.signal("TERM");
    node.wait();
}

#[test]
#[ignore = "needs Redis 7.0, Redis 8.8 and Valkey 9.1"]
fn redis_takes_its_directory_back_with_every_write() {
    for peer in [Peer::Redis7, Peer::Redis8, Peer::Valkey] {
        let folder = tempfile::tempdir().unwrap();
        let mut node = replacement_of_redis(folder.path());
        assert_eq!(node.run("INCR stock"), "11");
        stop(&mut node);
        node.restart();
        node.await_reply("INCR stock", "12");
        stop(&mut node);
        node.set_binary(&peer.binary());
        for stock in ["13", "14"] {
            node.restart();
            assert_eq!(node.run_after(&["LOADING"], "INCR stock"), stock);
            stop(&mut node);
        }
        // A second move must not serve the data of the first.
        node.set_binary(folder.path().join("redis-server").to_str().unwrap());
        assert!(!node.spawn().unwrap().wait().success());
        remove_matching(&format!("{}/appendonlydir/nuthatch*", node.dir().display()));
        node.restart();
        node.await_reply("INCR stock", "15");
        stop(&mut node);
        node.set_binary(&peer.binary());
        node.restart();
        assert_eq!(node.run_after(&["LOADING"], "GET stock"), "15");
    }
}

#[test]
fn the_log_of_redis_is_set_aside_at_exit_unless_redis_still_writes_it() {
    simulate!();
    let later_log = [SET_STOCK, DECR_STOCK].concat();
    for (name, log) in [(format!("{REDIS_LOG}.unused-1"), SET_STOCK), (REDIS_LOG.to_owned(), &later_log)] {
        let folder = tempfile::tempdir().unwrap();
        let mut node = replacement_of_redis(folder.path());
        let is_in_use = name == REDIS_LOG;
        if is_in_use {
            write(&node, REDIS_LOG, log);
        }
        stop(&mut node);
        assert_eq!(fs::read_to_string(node.dir().join(name)).unwrap(), log);
        assert_eq!(node.dir().join("appendonly.aof").exists(), !is_in_use, "{}", node.log());
    }
}

#[test]
fn hash_templates_arrive_by_file_restore_and_replication() {
    simulate!();
    let mut loaded = Server::stopped(Kind::Standalone, SERVER, &[]);
    write(&loaded, "dump.rdb", TEMPLATE_SNAPSHOT);
    let restored = Server::standalone(SERVER, &[]);
    let report = succeed(&format!("restore {} {}/dump.rdb", restored.address(), loaded.dir().display()));
    assert!(report.contains("RDB version 16 is later"), "{report}");
    loaded.restart();

    let replica = Server::standalone(SERVER, &[]);
    let primary = TcpListener::bind("127.0.0.1:0").unwrap();
    replica.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.local_addr().unwrap().port()));
    let (mut link, _) = primary.accept().unwrap();
    let (id, len) = ("a".repeat(40), TEMPLATE_SNAPSHOT.len());
    write!(link, "+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+FULLRESYNC {id} 0\r\n${len}\r\n").unwrap();
    link.write_all(TEMPLATE_SNAPSHOT).unwrap();
    // As Redis sends HIMPORT SET: without a checksum.
    link.write_all(b"*4\r\n$7\r\nRESTORE\r\n$1\r\nh\r\n$1\r\n0\r\n$17\r\n\x1f\x01\x01\x01f\x01v\x0f\0\0\0\0\0\0\0\0\0\r\n").unwrap();
    replica.await_reply("HGET h f", "v");

    for node in [&loaded, &restored, &replica] {
        node.await_reply("HGET user name", "Ada");
    }
    for node in [&loaded, &replica] {
        assert!(node.log().contains("a later RDB version"), "{}", node.log());
    }
}

#[test]
fn a_link_of_the_servers_name_acts_as_that_server() {
    simulate!();
    for (name, version) in [("redis-server", "Redis server v="), ("valkey-server", "Valkey server v=")] {
        let folder = tempfile::tempdir().unwrap();
        let link = folder.path().join(name);
        std::os::unix::fs::symlink(SERVER, &link).unwrap();
        let line = String::from_utf8(Command::new(&link).arg("--version").output().unwrap().stdout).unwrap();
        assert!(line.starts_with(version) && line.contains(" sha="), "{line}");

        let options = ["--include", "more.conf", "--logfile", "own.log", "--save", "\"\""];
        let mut node = Server::stopped(Kind::Peer, link.to_str().unwrap(), &options);
        write(&node, "more.conf", "search-workers 4\nuser exporter on nopass +arcount -@array\n");
        node.restart();
        let log = || fs::read_to_string(node.dir().join("own.log")).unwrap();
        eventually("it is ready", || log().contains(" * Ready to accept connections"));
        assert!(log().contains("'search-workers'") && log().contains("arcount, @array"), "{}", log());
    }
}

fn names(server: &Server, line: &str) -> Vec<String> {
    let reply = server.connect().ask(line).expect("a reply");
    reply.as_elements().expect("a list").iter().filter_map(Frame::as_text).map(str::to_lowercase).collect()
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn rules_may_name_every_command_and_category_of_the_peers() {
    let node = Server::standalone(SERVER, &[]);
    for (peer, group) in [(Peer::Redis8, "Redis 8.8"), (Peer::Valkey, "Valkey 9.1")] {
        let peer = Server::peer(peer, &[]);
        let mut all = names(&peer, "COMMAND LIST");
        all.extend(names(&peer, "ACL CAT").iter().map(|category| format!("@{category}")));
        for name in &all {
            node.ok(&format!("ACL SETUSER u reset +{name} -{name}"));
        }
        for (_, name) in peer_names().filter(|(heading, _)| *heading == group) {
            assert!(all.iter().any(|known| known == name), "{group} lacks {name}");
        }
    }
}

#[test]
fn a_rule_for_a_missing_command_grants_nothing() {
    simulate!();
    let node = Server::standalone(SERVER, &[]);
    let known = names(&node, "COMMAND LIST");
    for (_, name) in peer_names() {
        assert!(!known.iter().any(|known| known == name), "{name} is no longer missing");
        // Denying a subcommand must not be ignored while its command runs as a whole.
        if let Some((command, _)) = name.split_once('|') {
            assert!(known.iter().any(|known| known.starts_with(&format!("{command}|"))), "{name}");
        }
    }
    node.ok("ACL SETUSER u on nopass ~* +cluster|flushslot +ts.add -vadd");
    assert!(node.run("ACL LIST").contains("+cluster|flushslot +ts.add -vadd"));
    assert!(node.run("ACL DRYRUN u CLUSTER INFO").contains("no permissions"));
    node.refuses("ACL SETUSER u -json.sett", "Unknown command");
}

#[test]
fn requests_across_slots_are_counted_and_doctor_names_the_single_layout() {
    simulate!();
    let nodes = form([(); 2].map(|()| Server::start_with_listeners(SERVER, &[])), 2, 0);
    nodes[0].refuses("RENAME a b", "CROSSSLOT");
    let mut proxy = nodes[0].connect_proxy();
    // `a` and `d` are at the other node, in different slots.
    for line in ["RENAME a b", "EVAL \"return redis.call('DEL', 'b')\" 1 a"] {
        assert!(proxy.say(line).starts_with('-'), "{line}");
    }
    assert_eq!(nodes.each_ref().map(|node| node.number("proxy_cross_slot_refusals")), [1, 1]);
    assert!(nodes[0].log().contains("cluster-layout single command=rename"), "{}", nodes[0].log());
    expect(&format!("doctor {}", nodes[0].address()), 2, "Use `cluster-layout single`");
}

#[test]
fn tools_take_a_url_and_explain_a_wrong_port() {
    simulate!();
    let http = free_port().to_string();
    let options = ["--http-port", &http, "--cluster-layout", "single"];
    let [node] = form([Server::start_with_listeners(SERVER, &options)], 1, 0);
    node.ok("ACL SETUSER ada on >p@ss +@all ~*");
    let target = node.dir().join("backup").display().to_string();
    expect(&format!("status redis://ada:wrong@{}", node.address()), 1, "WRONGPASS");
    expect(&format!("status redis://127.0.0.1:{http}"), 1, "this is an HTTP port");
    expect(&format!("backup {} {target}", node.proxy_address()), 1, "send it to a node's own port");
    expect(&format!("backup {} {target}", node.sentinel_address()), 1, "is a Sentinel port");
    succeed(&format!("backup redis://ada:p%40ss@{}/0 {target}", node.address()));
}
