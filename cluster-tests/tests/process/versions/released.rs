//! What past releases stored and offered still works. `cluster-tests/released` holds their files.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use nuthatch_cluster::topology::ClusterVersion;
use nuthatch_harness::{Kind, Server, eventually, free_port, lock_released_ports, wait_for};
use nuthatch_proto::resp::Frame;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

use crate::subcommands::succeed;
use crate::{SERVER, blank, copy_directory, memcached};

pub(super) const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../cluster-tests/released");
const LOGGED: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];
const SINGLE: &[&str] = &["--cluster-layout", "single", "--cluster-durability", "insync"];

/// The commands whose replies are in `expected.json`.
const READS: &str = "DBSIZE, GET text, PEXPIRETIME text, GET number, LRANGE list 0 -1, SORT ints, SORT words ALPHA, \
    ZRANGE board 0 -1 WITHSCORES, HMGET hash a b, HPEXPIRETIME hash FIELDS 2 a b, PFCOUNT seen, GEOHASH places x, \
    XRANGE events - +, XPENDING events g, SELECT 9, GET other";

/// The stored metadata names these ports.
pub(super) const PORTS: [u16; 3] = [17_601, 17_602, 17_603];

/// One cluster runs at a time. The tests of this process queue without a timeout.
pub(super) fn lock_ports() -> (TcpListener, MutexGuard<'static, ()>) {
    static QUEUE: Mutex<()> = Mutex::new(());
    let turn = QUEUE.lock();
    (lock_released_ports(), turn)
}

fn entries(directory: &Path) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("a readable entry"))
}

/// The entry of that name and the contents of `expected.json`, for each release that has the entry.
fn fixtures(name: &str) -> Vec<(PathBuf, Value)> {
    let paths = entries(RELEASES.as_ref()).map(|release| release.path().join(name));
    let found = Vec::from_iter(paths.filter(|path| path.exists()).map(|path| {
        let expected = fs::read(path.with_file_name("expected.json")).expect("every release has one");
        (path, serde_json::from_slice(&expected).expect("valid JSON"))
    }));
    assert!(!found.is_empty(), "no release has {name}");
    found
}

fn start_from(fixture: &Path, mut server: Server) -> Server {
    copy_directory(fixture, server.dir());
    server.restart();
    server
}

fn start_cluster<const N: usize>(fixture: &Path, ports: [u16; N], options: &[&str]) -> [Server; N] {
    ports.map(|port| {
        let mut node = Server::stopped(Kind::Node, SERVER, options);
        node.port = port;
        start_from(&fixture.join(port.to_string()), node)
    })
}

/// The reply of the node that serves the command's key.
fn routed(nodes: &[Server], line: &str) -> String {
    wait_for(|| nodes.iter().find_map(|node| node.poll(line).ok()).ok_or(line))
        .expect("a node serves the key")
}

fn await_primary(nodes: &[Server]) -> &Server {
    let is_primary = |node: &&Server| matches!(node.try_command(&["DEL", "absent"]), Ok(Frame::Integer(0)));
    wait_for(|| nodes.iter().find(is_primary).ok_or(())).expect("a node takes writes")
}

fn to_json(frame: &Frame) -> Value {
    let array = frame.as_elements().map(|elements| elements.iter().map(to_json).collect());
    let scalar = frame.as_integer().map(Value::from).or_else(|| frame.as_text().map(Value::from));
    array.or(scalar).unwrap_or_else(|| format!("{frame:?}").into())
}

fn array(server: &Server, line: &str) -> Vec<Value> {
    let reply = server.connect().run(line);
    reply.as_elements().unwrap_or_default().iter().map(to_json).collect()
}

fn replies(server: &Server) -> Value {
    let mut client = server.connect();
    READS.split(',').map(|line| to_json(&client.run(line))).collect()
}

#[test]
fn a_saved_file_opens_whole() {
    simulate!();
    for (fixture, expected) in fixtures("saved") {
        let server = start_from(&fixture, Server::stopped(Kind::Standalone, SERVER, &[]));
        assert_eq!(replies(&server), expected["replies"], "{fixture:?}");
    }
}

#[test]
fn an_append_log_opens_whole() {
    simulate!();
    for (fixture, expected) in fixtures("log") {
        let server = start_from(&fixture, Server::stopped(Kind::Standalone, SERVER, LOGGED));
        assert_eq!(server.run("FCALL stock 1 number"), "42", "{fixture:?}");
        assert_eq!(replies(&server), expected["replies"], "{fixture:?}");
    }
}

#[test]
fn a_backup_is_restored_whole() {
    simulate!();
    for (fixture, expected) in fixtures("backup") {
        let server = Server::standalone(SERVER, &[]);
        succeed(&format!("restore {} {}", server.address(), fixture.display()));
        assert_eq!(server.run("FCALL stock 1 number"), "42", "{fixture:?}");
        assert_eq!(replies(&server), expected["replies"], "{fixture:?}");
    }
}

#[test]
fn a_cluster_keeps_its_ids_slots_and_settings() {
    simulate!();
    let _lock = lock_ports();
    for (fixture, expected) in fixtures("cluster") {
        let nodes = start_cluster(&fixture, PORTS, &[]);
        assert_eq!(["SET a 1", "SET b 1", "SET c 1"].map(|line| routed(&nodes, line)), ["OK"; 3]);
        assert_eq!(Value::from_iter(nodes.iter().map(Server::id)), expected["ids"], "{fixture:?}");
        eventually("the slots have their former owners", || {
            let mut rows = array(&nodes[0], "CLUSTER SLOTS");
            rows.sort_by_key(|row| row[0].as_u64());
            Value::from_iter(rows.iter().map(|row| json!([row[0], row[1], row[2][2]]))) == expected["slots"]
        });
        assert_eq!(array(&nodes[1], "CONFIG GET cluster-restart-empty")[1], "yes", "{fixture:?}");
    }
}

#[test]
fn a_cluster_starts_without_one_member_and_takes_it_back() {
    simulate!();
    let _lock = lock_ports();
    let has_oldest =
        |node: &Server| node.cluster_info("cluster_version") == ClusterVersion::OLDEST.to_string();
    let takes_writes =
        |node: &Server| (0..100).any(|number| node.poll(&format!("SET key{number} 1")).is_ok());
    for (name, persistence) in [("cluster", &[][..]), ("logged-cluster", LOGGED)] {
        let options =
            [persistence, &["--cluster-max-version", "8", "--cluster-require-full-coverage", "no"]].concat();
        for (fixture, _) in fixtures(name) {
            let others = start_cluster(&fixture, [PORTS[1], PORTS[2]], &options);
            eventually("two members serve", || others.iter().all(takes_writes));
            assert!(others.iter().all(has_oldest), "{fixture:?}");
            let [missing] = start_cluster(&fixture, [PORTS[0]], &options);
            eventually("the third serves", || takes_writes(&missing));
            assert!(has_oldest(&missing), "{fixture:?}");
        }
    }
}

#[test]
fn a_killed_cluster_keeps_its_keys_users_and_functions() {
    simulate!();
    let _lock = lock_ports();
    for (fixture, _) in fixtures("logged-cluster") {
        let nodes = start_cluster(&fixture, PORTS, LOGGED);
        (0..100)
            .for_each(|number| assert_eq!(routed(&nodes, &format!("GET key{number}")), number.to_string()));
        assert_eq!(routed(&nodes, "FCALL stock 1 key7"), "7", "{fixture:?}");
        nodes.iter().for_each(|node| node.ok("AUTH shop example"));
    }
}

#[test]
fn a_killed_single_layout_keeps_its_databases_documents_and_filters() {
    simulate!();
    let _lock = lock_ports();
    for (fixture, expected) in fixtures("single") {
        let nodes = start_cluster(&fixture, PORTS, &[LOGGED, SINGLE].concat());
        let primary = await_primary(&nodes);
        assert_eq!(replies(primary), expected["replies"], "{fixture:?}");
        let mut client = primary.connect();
        let mut ask = |line: &str| to_json(&client.ask(line).unwrap());
        assert_eq!(ask("SELECT 9"), "OK");
        assert_eq!(ask("JSON.GET cart"), r#"{"items":[1,2.5,"é"],"total":3}"#, "{fixture:?}");
        assert!((0..600).all(|item| ask(&format!("BF.EXISTS filter {item}")) == 1), "{fixture:?}");
    }
}

#[test]
fn a_killed_cluster_keeps_what_its_proxy_port_took() {
    simulate!();
    let _lock = lock_ports();
    for (fixture, _) in fixtures("proxied") {
        let nodes = start_cluster(&fixture, PORTS, &[LOGGED, SINGLE].concat());
        let primary = await_primary(&nodes);
        assert_eq!(array(primary, "LRANGE jobs 0 -1"), ["b", "c", "d"], "{fixture:?}");
        assert_eq!(array(primary, "CONFIG GET maxmemory-samples")[1], "7", "{fixture:?}");
        assert_eq!(
            primary.run("EVALSHA d3c21d0c2b9ca22f82737626a27bcaf5d288f99f 1 count"),
            "3",
            "{fixture:?}"
        );
    }
}

#[test]
fn a_killed_cluster_keeps_its_search_index_and_memcached_items() {
    simulate!();
    let _lock = lock_ports();
    for (fixture, expected) in fixtures("indexed") {
        let port = free_port().to_string();
        let [node] = start_cluster(&fixture, [PORTS[0]], &[LOGGED, &["--memcached-port", &port]].concat());
        let _others = start_cluster(&fixture, [PORTS[1], PORTS[2]], LOGGED);
        eventually("the index has the documents of all shards", || {
            let reply = node.connect().ask("FT.SEARCH birds @colour:{c1} LIMIT 0 0").unwrap();
            to_json(&reply) == json!([20])
        });
        if let Some(alias) = expected["alias"].as_str() {
            let reply = node.connect().ask(&format!("FT.SEARCH {alias} @colour:{{c1}} LIMIT 0 0")).unwrap();
            assert_eq!(to_json(&reply), json!([20]), "{fixture:?}");
        }
        let vector = [41.2_f32, 1.0].map(f32::to_le_bytes).concat();
        let query =
            ["FT.SEARCH", "birds", "*=>[KNN 1 @v $v]", "NOCONTENT", "DIALECT", "2", "PARAMS", "2", "v"];
        let nearest = node.connect().run_words(&[&query.map(str::as_bytes)[..], &[&vector]].concat());
        assert_eq!(to_json(&nearest), json!([1, "bird:41"]), "{fixture:?}");
        memcached::connect(&node).check("gets item\r\n", fs::read(fixture.join("item")).unwrap());
    }
}

#[test]
fn a_snapshot_and_a_log_keep_index_aliases_and_added_fields() {
    simulate!();
    let await_match = |server: &Server, query: &str| {
        eventually("the alias finds the document", || {
            let reply = server.connect().ask(&format!("FT.SEARCH {query} NOCONTENT")).unwrap();
            to_json(&reply) == json!([1, "bird:1"])
        });
    };
    for (fixture, _) in fixtures("aliased") {
        let saved = start_from(&fixture.join("saved"), Server::stopped(Kind::Standalone, SERVER, &[]));
        let logged = start_from(&fixture.join("log"), Server::stopped(Kind::Standalone, SERVER, LOGGED));
        for server in [saved, logged] {
            await_match(&server, "flock @colour:{blue}");
            await_match(&server, "flight @home:{oak}");
            let deleted = server.connect().ask("FT.SEARCH deleted @colour:{blue}").unwrap();
            assert!(deleted.as_error().is_some(), "{fixture:?}: {deleted:?}");
        }
    }
}

#[test]
fn a_named_log_keeps_its_eviction_history_and_json_and_bloom_records() {
    simulate!();
    let options =
        "--appendonly yes --appendfilename shop.aof --maxmemory-policy allkeys-lfu --lfu-decay-time 0";
    let options = Vec::from_iter(options.split(' '));
    for (fixture, _) in fixtures("stopped") {
        let server = start_from(&fixture, Server::stopped(Kind::Standalone, SERVER, &options));
        assert_eq!(server.run("OBJECT FREQ hot"), "25", "{fixture:?}");
        let document = r#"{"list":[18,4,6],"text":"ab","on":false,"full":[],"new":1.5}"#;
        assert_eq!(server.run("JSON.GET doc"), document, "{fixture:?}");
        assert_eq!(array(&server, "BF.MEXISTS seen a b c d e absent"), [1, 1, 1, 1, 1, 0], "{fixture:?}");
    }
}

#[test]
fn a_standby_resumes_from_its_checkpoints() {
    simulate!();
    let _lock = lock_ports();
    for (fixture, _) in fixtures("standby") {
        let [standby] = start_cluster(&fixture, [PORTS[1]], LOGGED);
        standby.await_reply("LLEN queue", "2");
        let [active] = start_cluster(&fixture, [PORTS[0]], LOGGED);
        active.await_reply("SET ready 1", "OK");
        assert_eq!(active.run("RPUSH queue resumed"), "3", "{fixture:?}");
        eventually("the write arrives", || {
            array(&standby, "LRANGE queue 0 -1") == ["copied", "streamed", "resumed"]
        });
        for field in ["standby_recopied_slots", "standby_lost_slots"] {
            assert_eq!(standby.info(field), "0", "{field} of {fixture:?}");
        }
    }
}

#[test]
fn commands_options_and_info_fields_remain() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let info = server.run("INFO");
    let surface = [
        ("commands", array(&server, "COMMAND LIST")),
        ("options", array(&server, "CONFIG GET *").into_iter().step_by(2).collect()),
        ("info", info.lines().filter_map(|line| Some(Value::from(line.split_once(':')?.0))).collect()),
    ];
    for (fixture, expected) in fixtures("expected.json") {
        for (kind, present) in &surface {
            let released = expected["surface"][kind].as_array().unwrap();
            let missing = Vec::from_iter(released.iter().filter(|name| !present.contains(name)));
            assert!(missing.is_empty(), "missing {kind} of {fixture:?}: {missing:?}");
        }
    }
}

/// No release has let CONFIG SET name these. A released option never joins them: mark it `only_restart` instead.
const IMMUTABLE: &str = "aclfile always-show-logo aof_rewrite_cpulist appenddirname appendfilename bgsave_cpulist bio_cpulist \
    cluster-config-file cluster-enabled cluster-port daemonize databases disable-thp \
    enable-debug-command enable-module-command enable-protected-configs io-threads \
    logfile lua-enable-deprecated-api lua-enable-insecure-api pidfile rdbchecksum replicaof \
    server_cpulist set-proc-title slaveof socket-mark-id supervised syslog-enabled syslog-facility \
    syslog-ident tcp-backlog unixsocket unixsocketperm";

#[test]
fn config_set_takes_the_current_value_of_every_option() {
    simulate!();
    let options = ["--enable-protected-configs", "yes"];
    let [node] = crate::join(blank(&options));
    for server in [Server::standalone(SERVER, &options), node] {
        let all = array(&server, "CONFIG GET *");
        let refused = Vec::from_iter(all.chunks(2).filter_map(|pair| {
            let name = pair[0].as_str().unwrap();
            let reply = server.try_command(&["CONFIG", "SET", name, pair[1].as_str().unwrap()]).unwrap();
            let is_immutable = IMMUTABLE.split(' ').any(|immutable| immutable == name);
            (reply.as_error().is_some() != is_immutable).then(|| format!("{name}: {reply:?}"))
        }));
        assert!(!all.is_empty() && refused.is_empty(), "{refused:#?}");
    }
}
