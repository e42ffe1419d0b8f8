//! A server's data across restarts, crashes, damaged files and a full disk.
//!
//! `kill -9` keeps the page cache, so torn and unsynced writes are covered by the storage crate's tests.

mod history;
mod ownership;
mod save_points;

use std::{fs, thread};

use nuthatch_harness::{Peer, Server, eventually};

use crate::SERVER;

const SEGMENT: &str = "appendonlydir/nuthatch-1.log";

fn logging(options: &[&str]) -> Server {
    Server::standalone(SERVER, &[&["--appendonly", "yes", "--enable-debug-command", "yes"], options].concat())
}

fn await_rewrite(server: &Server) {
    eventually("the rewrite ends", || server.info("aof_rewrite_in_progress") == "0");
    assert_eq!(server.info("aof_last_bgrewrite_status"), "ok");
}

#[test]
fn a_crash_amid_rewrites_keeps_acknowledged_writes_and_whole_scripts() {
    simulate!();
    for policy in ["always", "everysec", "no"] {
        let mut server = logging(&["--appendfsync", policy]);
        let writers =
            ["INCR plain", "EVAL redis.call('incr','a')return(redis.call('incr','b')) 0"].map(|line| {
                let mut connection = server.connect();
                thread::spawn(move || {
                    (0..)
                        .take_while(|_| {
                            connection.ask(line).inspect(|reply| assert_eq!(reply.as_error(), None)).is_ok()
                        })
                        .count()
                })
            });
        server.await_reply("EXISTS plain b", "2");
        server.run("BGREWRITEAOF");
        await_rewrite(&server);
        server.run("BGREWRITEAOF");
        server.restart();
        for (key, writer) in ["plain", "a"].into_iter().zip(writers) {
            let acknowledged = writer.join().unwrap();
            let stored: usize = server.run(&format!("GET {key}")).parse().unwrap();
            assert!(
                (acknowledged..=acknowledged + 1).contains(&stored),
                "{policy}: {stored} of {acknowledged}"
            );
        }
        assert_eq!(server.run("GET a"), server.run("GET b"));
    }
}

#[test]
fn a_torn_transaction_is_dropped_whole_and_other_damage_stops_the_start() {
    simulate!();
    let mut server = logging(&["--auto-aof-rewrite-percentage", "0"]);
    server.ok("SET a 1");
    // Larger than what is kept together for replicas alone.
    let large = "EVAL \"redis.call('set', 'large', string.rep(string.rep('x', 4096), 5000))\" 0";
    server.run_all(&["MULTI", "INCR a", large, "DEBUG SLEEP 0.05", "INCR b", "EXEC"]);
    assert_eq!(server.run("DBSIZE"), "3");
    server.kill();
    server.change_file(SEGMENT, |bytes| _ = bytes.pop());
    server.restart();
    assert_eq!([server.run("GET a"), server.run("DBSIZE")], ["1", "1"]);
    assert!(server.log().contains("torn write"));
    server.kill();
    server.change_file(SEGMENT, |bytes| bytes[20] ^= 1);
    let error = server.try_restart().unwrap_err().to_string();
    assert!(error.contains("nuthatch-1.log: it is damaged at offset 16"), "{error}");
}

#[cfg(target_os = "linux")]
#[test]
fn a_full_disk_refuses_writes_and_loses_nothing() {
    // Real time: its limit on the size of files would also hit simulated sockets.
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    for policy in ["always", "everysec"] {
        let mut server = logging(&["--appendfsync", policy]);
        let pid = Pid::from_raw(server.process().id().try_into().unwrap());
        let limit_files = |current| prlimit(pid, Resource::Fsize, Rlimit { current, maximum: None }).unwrap();
        server.ok(&format!("SET kept {}", "x".repeat(20_000)));
        limit_files(Some(fs::metadata(server.dir().join(SEGMENT)).unwrap().len() + 10));
        server.refuses("SET uncertain 1", "UNCERTAIN");
        for write in ["SET refused 1", "EVAL return(redis.call('set','refused',1)) 0"] {
            server.refuses(write, "MISCONF");
        }
        assert_eq!([server.run("STRLEN kept"), server.info("aof_last_write_status")], ["20000", "err"]);
        limit_files(None);
        server.run_after(&["MISCONF"], "SET later 1");
        server.restart();
        assert_eq!([server.run("EXISTS kept uncertain later"), server.run("DBSIZE")], ["3", "3"]);
    }
}

/// Returns the file that names the fault.
#[cfg(target_os = "linux")]
pub(crate) fn restart_with_faulty_disk(server: &mut Server) -> std::path::PathBuf {
    let library = nuthatch_harness::compile_library("disk", include_str!("../../src/partition/disk.c"));
    let fault = server.dir().join("fault");
    server.preload(&library);
    server.restart_with("DISK_FAULT", fault.to_str().expect("a UTF-8 path"));
    fault
}

#[test]
fn several_workers_save_and_load_keys_that_change_meanwhile() {
    simulate!();
    let mut server = logging(&["--io-threads", "8"]);
    let mut client = server.connect();
    for db in 0..2 {
        assert_eq!(client.query(&format!("SELECT {db}")), "+OK");
        for keys in ["3000 key 600", "1000 {tag} 600", "2 {tag}large 300000", "2 large 300000"] {
            assert_eq!(client.query(&format!("DEBUG POPULATE {keys}")), "+OK");
        }
    }
    await_rewrite(&server);
    server.run("BGREWRITEAOF");
    let mut number = 0;
    eventually("the rewrite ends", || {
        for _ in 0..20 {
            number += 1;
            client.run_words(&["APPEND", &format!("key:{number}"), "x"]);
            client.run_words(&["DEL", &format!("{{tag}}:{number}")]);
        }
        client.run_words(&["SWAPDB", "0", "1"]);
        server.number("aof_rewrite_scheduled") + server.number("aof_rewrite_in_progress") == 0
    });
    await_rewrite(&server);
    let digest = server.run("DEBUG DIGEST");
    server.restart();
    server.await_reply("DEBUG DIGEST", &digest);
}

#[cfg(target_os = "linux")]
#[test]
fn a_failed_fsync_is_not_acknowledged_and_is_repaired_by_a_new_base() {
    // Real time: it preloads the fault harness's disk.
    let mut server = logging(&["--appendfsync", "always"]);
    let fault = restart_with_faulty_disk(&mut server);
    server.ok("SET kept 1");
    fs::write(&fault, "sync").unwrap();
    server.refuses("SET uncertain 1", "UNCERTAIN");
    server.refuses("SET refused 1", "MISCONF");
    fs::remove_file(&fault).unwrap();
    server.run_after(&["MISCONF"], "SET later 1");
    server.restart();
    assert!(!server.dir().join(SEGMENT).exists());
    assert_eq!(server.run("EXISTS kept uncertain later"), "3");
}

#[test]
fn the_log_is_switched_at_runtime_and_rewrites_itself() {
    simulate!();
    let mut server = Server::standalone(SERVER, &["--save", ""]);
    assert!(server.log().contains("Persistence: off"));
    server.ok("SET before 1");
    server.ok("CONFIG SET appendonly yes appendfsync no auto-aof-rewrite-min-size 1000");
    server.connect().check("WAITAOF 1 0 0\r\n", "*2\r\n:1\r\n:0\r\n");
    server.ok(&format!("SET after {}", "x".repeat(2000)));
    eventually("the log is rewritten", || server.info("aof_rewrites") == "2");
    server.set_options(&["--appendonly", "yes"]);
    server.restart();
    assert_eq!(server.run("DBSIZE"), "2");

    server.run_all(&["CONFIG SET appendonly no", "SET unlogged 1", "SAVE"]);
    server.restart();
    assert_eq!(server.run("DBSIZE"), "3", "an outdated log does not outrank the snapshot");
    assert!(server.dir().join("appendonlydir.unused-1").exists());
}

#[test]
fn a_loaded_snapshot_is_kept_current_unless_the_options_say_otherwise() {
    simulate!();
    let mut server = Server::standalone(SERVER, &["--shutdown-on-sigterm", "save"]);
    let runs: [(&[&str], _); 4] =
        [(&[], "1"), (&["--save", ""], "2"), (&["--shutdown-on-sigterm", "nosave"], "2"), (&[], "2")];
    for (next_options, loaded) in runs {
        server.run("INCR a");
        server.stop();
        server.set_options(next_options);
        server.restart();
        assert_eq!(server.run("GET a"), loaded);
    }
}

#[test]
fn writes_stop_while_saves_fail() {
    simulate!();
    let server = Server::standalone(SERVER, &["--save", "3600 1"]);
    fs::create_dir(server.dir().join("dump.rdb")).unwrap();
    server.run("BGSAVE");
    server.await_error("SET a 1", "MISCONF");
    fs::remove_dir(server.dir().join("dump.rdb")).unwrap();
    server.save();
    server.ok("SET a 1");
}

#[test]
fn clients_never_see_a_part_of_what_is_loading() {
    simulate!();
    let mut server = logging(&[]);
    server.ok("DEBUG POPULATE 40000 key 120");
    server.stop();
    server.spawn().unwrap();
    eventually("it listens", || server.try_command(&["PING"]).is_ok());
    eventually("the load ends", || {
        let info = server.run("INFO persistence");
        let size = server.try_run("DBSIZE");
        match &size {
            Ok(size) => assert_eq!(size, "40000"),
            Err(error) => {
                assert!(error.contains("LOADING") && info.contains("loading_loaded_perc"), "{error}")
            }
        }
        size.is_ok()
    });
}

#[test]
fn a_replica_stores_its_full_resync_and_counts_for_waitaof() {
    simulate!();
    let (primary, mut replica) = (Server::standalone(SERVER, &[]), logging(&[]));
    replica.ok("SET replaced 1");
    primary.ok("SET copied 1");
    replica.follow(&primary);
    primary.connect().check("SET streamed 1\r\nWAITAOF 0 1 0\r\n", "+OK\r\n*2\r\n:0\r\n:1\r\n");
    replica.restart();
    assert_eq!([replica.run("EXISTS copied streamed"), replica.run("DBSIZE")], ["2", "2"]);
}

#[test]
fn a_cluster_node_keeps_a_snapshot_that_it_does_not_load() {
    simulate!();
    let (standalone, mut node) = (Server::standalone(SERVER, &[]), Server::start(SERVER, &[]));
    standalone.run_all(&["SET a 1", "SAVE"]);
    let dump = fs::read(standalone.dir().join("dump.rdb")).unwrap();
    fs::write(node.dir().join("dump.rdb"), &dump).unwrap();
    assert!(node.try_restart().is_err());
    assert!(node.log().contains("belong to no shard"));
    assert_eq!(fs::read(node.dir().join("dump.rdb")).unwrap(), dump);
}

#[test]
#[ignore = "needs Valkey"]
fn valkey_loads_a_snapshot() {
    let (server, mut valkey) = (logging(&[]), Server::peer(Peer::Valkey, &[]));
    server.run_all(&["DEBUG POPULATE 3000 key 1000", "SAVE"]);
    fs::copy(server.dir().join("dump.rdb"), valkey.dir().join("dump.rdb")).unwrap();
    valkey.restart();
    assert_eq!(valkey.run("DBSIZE"), "3000");
}
