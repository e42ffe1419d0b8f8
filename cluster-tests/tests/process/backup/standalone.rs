//! Single servers: passwords, databases, plain RDB files, and everything that a restore refuses.

use std::fs;
use std::path::Path;

use nuthatch_harness::{Peer, Server};
use tempfile::tempdir;

use super::{V1, YEAR_2100, fails, rdb_files, set_large_values, succeeds, tool};
use crate::{SERVER, copy_directory};

#[test]
fn all_databases_are_restored_behind_a_password() {
    simulate!();
    let server = Server::standalone(SERVER, &["--requirepass", "secret"]);
    let directory = server.dir().join("new/backup #1");
    assert_eq!(server.converse(&["AUTH secret", "SET a 0", "SELECT 9", "SET a 9"]), ["+OK"; 4]);
    fails(tool("backup", &server, &directory), "requires a password");
    fails(tool("backup --password wrong", &server, &directory), "WRONGPASS");
    succeeds(tool("backup --password secret", &server, &directory));
    fails(tool("backup --password secret", &server, &directory), "already contains files");

    assert_eq!(server.converse(&["AUTH secret", "FLUSHALL", "SELECT 9", "MSET a 100 b 5"]), ["+OK"; 4]);
    fails(tool("restore --password secret", &server, &directory), "already has 2 keys");
    let mut merge = tool("restore --merge", &server, &directory);
    merge.env("REDISCLI_AUTH", "secret");
    succeeds(merge);
    let replies = server.converse(&["AUTH secret", "EXISTS a", "SELECT 9", "INCR a", "INCR b"]);
    assert_eq!(replies, ["+OK", ":1", "+OK", ":10", ":6"]);
}

#[test]
fn a_user_who_may_not_restore_does_not_flush() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    server.ok("SET live 1");
    for rules in ["~* -restore", "~live", "~* -flushall"] {
        server.ok(&format!("ACL SETUSER limited reset on >pw +@all {rules}"));
        fails(tool("restore --flush --user limited -a pw", &server, V1), "NOPERM");
        assert_eq!(server.run("GET live"), "1");
    }
}

#[test]
fn an_append_log_is_no_source() {
    simulate!();
    let server = Server::standalone(SERVER, &["--appendonly", "yes"]);
    server.ok("SET live 1");
    fails(tool("restore --flush", &server, server.dir().join("appendonlydir")), "is an append log");
    assert_eq!(server.run("GET live"), "1");
}

#[test]
fn a_directory_with_an_append_log_is_no_source() {
    simulate!();
    let options = ["--appendonly", "yes", "--appenddirname", "journal", "--appendfilename", "queue"];
    let server = Server::standalone(SERVER, &options);
    assert_eq!(server.converse(&["SET k old", "SAVE", "SET k new"]), ["+OK"; 3]);
    fails(tool("restore --flush", &server, server.dir()), "journal is an append log");
    assert_eq!(server.run("GET k"), "new");
}

#[test]
fn a_server_is_restored_from_its_own_snapshot() {
    simulate!();
    let server = Server::standalone(SERVER, &["--save", "3600 1"]);
    assert_eq!(server.converse(&["SET k old", "SAVE", "SET k new"]), ["+OK"; 3]);
    succeeds(tool("restore --flush", &server, server.dir().join("dump.rdb")));
    assert_eq!(server.run("GET k"), "old");
}

#[test]
fn a_restore_that_cannot_finish_deletes_nothing() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    server.ok("SET live 1");
    // A file without a checksum, whose second set of integers is malformed.
    let file = server.dir().join("damaged.rdb");
    fs::write(&file, b"REDIS0004\x0b\x01a\x0a\x02\0\0\0\x01\0\0\0\x07\0\x0b\x01b\x03bad\xff").unwrap();
    fails(tool("restore --flush", &server, &file), "damaged.rdb");
    server.ok("CONFIG SET min-replicas-to-write 1");
    fails(tool("restore --flush --dry-run", &server, V1), "NOREPLICAS");
    server.ok("CONFIG SET min-replicas-to-write 0");
    server.ok("ACL SETUSER default resetkeys ~live ~s* ~l* ~h*");
    fails(tool("restore --flush", &server, V1), "NOPERM");
    assert_eq!([server.run("DBSIZE"), server.run("GET live")], ["1", "1"]);
}

#[test]
#[ignore = "needs Valkey 9.1"]
fn a_target_that_cannot_read_the_format_is_not_flushed() {
    let valkey = Server::peer(Peer::Valkey, &[]);
    valkey.ok("SET live 1");
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../engine/fixtures/peers/redis-8.8.rdb");
    fails(tool("restore --flush", &valkey, file), "payload version");
    assert_eq!(valkey.run("GET live"), "1");
}

#[test]
fn an_interrupted_backup_can_be_repeated() {
    simulate!();
    let (server, directory) = (Server::standalone(SERVER, &[]), tempdir().unwrap());
    let files = ["66397db7c9525-1.rdb", "66397db7c9525-2.rdb#1", "2026-01.rdb"]
        .map(|name| directory.path().join(format!("nuthatch-backup-{name}")));
    files.iter().for_each(|file| fs::write(file, "REDIS").unwrap());
    fails(tool("backup", &server, &directory), "already contains files");
    fs::remove_file(&files[2]).unwrap();
    succeeds(tool("backup", &server, &directory));
    assert!(!files.iter().any(|file| file.exists()));
    succeeds(tool("restore", &server, &directory));
}

#[test]
fn a_backup_of_version_1_restores() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    succeeds(tool("restore --dry-run", &server, V1));
    assert_eq!(server.run("DBSIZE"), "0");
    assert_eq!(succeeds(tool("restore", &server, V1)), "Restored 6 keys (1 more had expired)");
    for (read, expected) in [
        ("GET string", "hello"),
        ("PEXPIRETIME string", &YEAR_2100.to_string()),
        ("LINDEX list 2", "c"),
        ("SISMEMBER set m", "1"),
        ("HGET hash f", "v"),
        ("ZSCORE zset m", "1.5"),
        ("XLEN stream", "1"),
    ] {
        assert_eq!(server.run(read), expected, "{read}");
    }
}

#[test]
fn a_damaged_backup_is_refused_before_the_target_is_flushed() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    server.ok("SET precious 1");
    let check = |damage: &dyn Fn(&Path), message| {
        let copy = tempdir().unwrap();
        copy_directory(V1, copy.path());
        damage(&rdb_files(copy.path())[0]);
        fails(tool("restore --flush", &server, &copy), message);
        assert_eq!([server.run("DBSIZE"), server.run("GET precious")], ["1", "1"]);
    };
    let set_crc = |file: &Path, crc: &[u8]| {
        let bytes = fs::read(file).unwrap();
        fs::write(file, [&bytes[..bytes.len() - 8], crc].concat()).unwrap();
    };
    check(&|file| set_crc(file, &[1; 8]), "checksum");
    // A CRC of 0 turns the RDB format's own check off.
    check(&|file| set_crc(file, &[0; 8]), "SHA-256");
    check(&|file| set_crc(file, &[]), "its size does not match");
    check(&|file| fs::remove_file(file).unwrap(), "does not exist");
    check(&|file| fs::remove_file(file.with_file_name("manifest.json")).unwrap(), "incomplete");
    check(&|file| fs::write(file.with_file_name("manifest.json"), "{").unwrap(), "not a backup manifest");
}

#[test]
fn plain_rdb_files_give_the_same_data_as_loading_them() {
    simulate!();
    let [mut loaded, restored] =
        [(); 2].map(|()| Server::standalone(SERVER, &["--enable-debug-command", "yes"]));
    for peer in ["redis-6.2", "redis-8.8", "valkey-9.1"] {
        let file = format!("{}/../engine/fixtures/peers/{peer}.rdb", env!("CARGO_MANIFEST_DIR"));
        loaded.kill();
        fs::copy(&file, loaded.dir().join("dump.rdb")).unwrap();
        loaded.restart();
        succeeds(tool("restore --flush", &restored, &file));
        assert_ne!(restored.run("DBSIZE"), "0");
        assert_eq!(restored.run("DEBUG DIGEST"), loaded.run("DEBUG DIGEST"), "{peer}");
    }
}

#[test]
fn a_target_that_is_too_small_fails_the_restore() {
    simulate!();
    let [source, target] = [(); 2].map(|()| Server::standalone(SERVER, &[]));
    set_large_values(&source, 6);
    source.ok("SAVE");
    target.ok("CONFIG SET proto-max-bulk-len 1mb");
    fails(tool("restore", &target, source.dir()), "raise proto-max-bulk-len");
    target.ok("CONFIG SET proto-max-bulk-len 512mb maxmemory-clients 1mb");
    fails(tool("restore", &target, source.dir()), "maxmemory-clients");
    target.ok("CONFIG SET maxmemory-clients 0");
    assert_eq!(target.run("SETRANGE live 3999999 x"), "4000000");
    let limit = target.number("used_memory") + 3_000_000;
    target.ok("CONFIG SET maxmemory 6000000");
    fails(tool("restore --flush", &target, source.dir()), "its limit for data is 6000000");
    assert_eq!(target.run("EXISTS live"), "1");
    target.ok(&format!("CONFIG SET maxmemory {limit}"));
    fails(tool("restore --merge", &target, source.dir()), "OOM");
    target.ok("FLUSHALL");
    assert_eq!(target.run("SETRANGE live 3999999 x"), "4000000");
    target.ok("CONFIG SET maxmemory-policy allkeys-lru");
    fails(tool("restore --merge", &target, source.dir()), "the target evicted");
}

#[test]
fn a_restore_beyond_what_memory_limit_leaves_deletes_nothing() {
    simulate!();
    let source = Server::standalone(SERVER, &["--rdbcompression", "no"]);
    // Less than the limit, which also covers the process's overhead.
    set_large_values(&source, 58);
    source.ok("SAVE");
    let target = Server::standalone(SERVER, &[]);
    target.run_all(&["SET kept 1", "CONFIG SET memory-limit 64mb"]);
    target.await_text("INFO memory", "\nmemory_limit:67108864");
    for line in ["restore --flush --dry-run", "restore --flush"] {
        fails(tool(line, &target, source.dir()), "its limit for data is");
    }
    assert_eq!(target.run("GET kept"), "1");
}

#[test]
#[ignore = "needs Redis 8.8"]
fn redis_loads_the_files_of_a_backup() {
    let (source, directory) = (Server::standalone(SERVER, &[]), tempdir().unwrap());
    succeeds(tool("restore", &source, V1));
    succeeds(tool("backup", &source, &directory));
    let mut redis = Server::peer(Peer::Redis8, &[]);
    redis.kill();
    fs::copy(&rdb_files(directory.path())[0], redis.dir().join("dump.rdb")).unwrap();
    redis.restart();
    assert_eq!(redis.run("DBSIZE"), "6");
    assert_eq!(redis.run("PEXPIRETIME string"), YEAR_2100.to_string());
}
