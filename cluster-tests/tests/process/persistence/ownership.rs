//! Servers that share a directory, and data files behind symbolic links.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use nuthatch_harness::{Kind, Server, eventually};
use tempfile::TempDir;

use super::logging;
use crate::{SERVER, copy_directory};

/// A log of the last release that ignored `appendfilename`.
const UNMARKED_LOG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../storage/tests/fixtures/v2/appendonlydir");

fn stopped_in(dir: &Path, options: &str) -> Server {
    let options: Vec<_> = ["--dir", dir.to_str().expect("the path is text")]
        .into_iter()
        .chain(options.split_whitespace())
        .collect();
    Server::stopped(Kind::Standalone, SERVER, &options)
}

fn start_in(dir: &Path, options: &str) -> Server {
    let mut server = stopped_in(dir, options);
    server.restart();
    server
}

#[track_caller]
fn assert_refused(dir: &Path, options: &str, reason: &str) {
    let error = stopped_in(dir, options).try_restart().expect_err("the start fails").to_string();
    assert!(error.contains(reason), "{error}");
}

#[test]
fn each_appendfilename_has_its_own_log() {
    simulate!();
    let (dir, names) = (TempDir::new().unwrap(), ["appendonly", "shop", "forum"]);
    let options = |name| format!("--appendonly yes --appendfilename {name}.aof --dbfilename {name}.rdb");
    let redis = dir.path().join("appendonlydir/shop.aof2.1.incr.aof");
    fs::create_dir(redis.parent().unwrap()).unwrap();
    fs::write(&redis, "").unwrap();
    let mut servers = names.map(|name| start_in(dir.path(), &options(name)));
    assert_refused(dir.path(), &options("shop"), "its own `appendfilename`");
    for (server, name) in servers.iter().zip(names) {
        server.ok(&format!("SET owner {name}"));
    }
    servers[0].run_all(&["SET owner outdated", "CONFIG SET appendonly no", "SET owner appendonly", "SAVE"]);
    for (server, name) in servers.iter_mut().zip(names) {
        server.restart();
        assert_eq!(server.run("GET owner"), name);
    }
    assert!(redis.exists());
    let kept = start_in(redis.parent().unwrap(), "--appendonly yes --appenddirname nuthatch.unused-1");
    assert_eq!(kept.run("GET owner"), "outdated");
}

#[test]
fn a_neighbour_neither_retires_nor_replaces_the_log_of_a_stopped_server() {
    simulate!();
    let mut queue = logging(&["--dbfilename", "queue.rdb"]);
    queue.ok("SET job 1");
    queue.stop();
    fs::write(queue.dir().join("appendonlydir/nuthatch.temporary"), "").unwrap();
    let cache = start_in(queue.dir(), "--save 900 1");
    assert_eq!(cache.run("DBSIZE"), "0");
    cache.ok("SAVE");
    cache.refuses("CONFIG SET appendonly yes", "queue.rdb");
    cache.run("BGREWRITEAOF");
    eventually("the rewrite is refused", || cache.info("aof_last_bgrewrite_status") == "err");
    queue.restart();
    assert_eq!(queue.run("GET job"), "1");
}

#[test]
fn an_unmarked_log_belongs_to_the_first_server_that_loads_it() {
    simulate!();
    let dir = TempDir::new().unwrap();
    copy_directory(UNMARKED_LOG, &dir.path().join("appendonlydir"));
    start_in(dir.path(), "--dbfilename cache.rdb --preset cache").ok("SAVE");
    for name in ["shop", "appendonly", "forum", "shop"] {
        let server = start_in(dir.path(), &format!("--appendonly yes --appendfilename {name}.aof"));
        assert_eq!(server.run("DBSIZE") != "0", name == "shop", "{name}");
    }
}

#[test]
fn two_running_servers_never_write_one_file() {
    // Real time: it compares process IDs.
    let dir = TempDir::new().unwrap();
    let (dir, pidfile) = (dir.path(), dir.path().join("pid"));
    let mut first = start_in(dir, &format!("--save 900 1 --pidfile {}", pidfile.display()));
    for options in ["", "--appendonly yes"] {
        assert_refused(dir, options, "its own `dbfilename`");
    }
    let mut second = start_in(dir, &format!("--preset cache --pidfile {}", pidfile.display()));
    assert_eq!(second.error("SAVE"), "ERR");
    assert!(second.connect().query("CONFIG SET save \"900 1\"").contains("its own `dbfilename`"));
    second.stop();
    assert!(second.log().contains("its own `pidfile`"));
    assert_eq!(fs::read_to_string(pidfile).unwrap().trim(), first.process().id().to_string());
    first.kill();
    let _queue = start_in(dir, "--appendonly yes");
    assert_refused(dir, "--save 900 1", "its own `appendfilename`");
}

#[test]
fn links_stay_and_their_targets_get_the_data() {
    simulate!();
    let [dir, volume] = [(); 2].map(|()| TempDir::new().unwrap());
    let (dir, volume) = (dir.path(), volume.path().join("mounted"));
    let links = ["appendonlydir", "dump.rdb"];
    links.iter().for_each(|name| symlink(volume.join(name), dir.join(name)).unwrap());
    assert_refused(dir, "", "links into a directory that does not exist");
    fs::create_dir_all(volume.join("appendonlydir")).unwrap();
    let mut server = start_in(dir, "--appendonly yes");
    server.run_all(&["CONFIG SET appendonly no", "SET saved 1", "SAVE"]);
    server.restart();
    server.ok("SET logged 1");
    server.kill();
    assert!(links.iter().all(|name| dir.join(name).is_symlink()));
    assert_eq!(["", "--appendonly yes"].map(|options| start_in(&volume, options).run("DBSIZE")), ["1", "2"]);
}

#[test]
fn another_spelling_of_dir_keeps_the_log_in_place() {
    simulate!();
    let server = logging(&["--enable-protected-configs", "yes"]);
    symlink(".", server.dir().join("alias")).unwrap();
    server.ok(&format!("CONFIG SET dir {}/alias", server.dir().display()));
    super::await_rewrite(&server);
    assert_eq!(server.files(), ["alias", "appendonlydir", "dump.rdb.nuthatch-lock", "log"]);
}

#[test]
fn an_append_only_file_of_redis_may_use_renamed_commands() {
    simulate!();
    let (dir, mut file) = (TempDir::new().unwrap(), String::new());
    for line in ["SET a 1", "begin", "wipe", "MSET b 1 c 1", "EXEC", "DEL c"] {
        file += &format!("*{}\r\n", line.split(' ').count());
        file.extend(line.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())));
    }
    fs::write(dir.path().join("appendonly.aof"), file).unwrap();
    let renames = "--rename-command FLUSHALL wipe --rename-command MULTI begin --rename-command DEL drop";
    let server = start_in(dir.path(), &format!("--appendonly yes {renames}"));
    assert_eq!([server.run("DBSIZE"), server.run("GET b")], ["1", "1"]);
}
