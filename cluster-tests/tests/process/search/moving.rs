//! The files and streams of a Redis or Valkey with search.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use nuthatch_harness::{Kind, Server, Shape, eventually};
use nuthatch_proto::resp::encode_request;

use super::cluster::start;
use crate::SERVER;
use crate::subcommands::succeed;

/// The key `doc:1`, between constructed states of both search modules.
const DUMP: &[u8] = include_bytes!("../../../fuzz/seeds/rdb_file/search-modules");
const IN_DUMP: [&str; 5] =
    ["index 'first'", "alias 'nickname'", "index 'second'", "index 'valkey'", "dictionaries"];
const IN_COMMANDS: [&str; 4] = ["index 'stack'", "index 'eight'", "'unsupported'", "'moved'"];

fn commands() -> Vec<u8> {
    let mut stream = Vec::new();
    for line in [
        "FT._CREATEIFNX stack SCHEMA n NUMERIC",
        "_FT._CREATEIFNX eight SCHEMA n NUMERIC",
        "_FT._ALTERIFNX eight SCHEMA ADD t TAG",
        "FT.CREATE unsupported LANGUAGE german SCHEMA t TEXT",
        "FT.SYNUPDATE stack 1 a b",
        "FT._CREATEIFNX dropped SCHEMA n NUMERIC",
        "MULTI",
        "FT.ALIASUPDATE moved stack",
        "DEL doc:1",
        "FT._DROPINDEXIFX dropped _FORCEKEEPDOCS",
        "EXEC",
        "HSET doc:2 n 2",
    ] {
        encode_request(&mut stream, &Vec::from_iter(line.split(' ')));
    }
    stream
}

fn await_names(server: &Server, names: &[&str]) {
    for name in names {
        eventually(name, || {
            server.log().lines().any(|line| line.contains(name) && line.contains("Create it again"))
        });
    }
}

#[test]
fn files_load_and_their_indexes_are_named() {
    simulate!();
    let mut server = Server::stopped(Kind::Standalone, SERVER, &[]);
    let dump = server.dir().join("dump.rdb");
    fs::write(&dump, DUMP).unwrap();
    server.restart();
    server.await_reply("EXISTS doc:1", "1");
    await_names(&server, &IN_DUMP);

    let mut other = Server::stopped(Kind::Standalone, SERVER, &["--appendonly", "yes"]);
    fs::write(other.dir().join("appendonly.aof"), [DUMP, &commands()].concat()).unwrap();
    other.restart();
    other.await_reply("EXISTS doc:1 doc:2 doc:2", "2");
    await_names(&other, &[&IN_DUMP[..], &IN_COMMANDS].concat());
    assert!(!other.log().contains("'dropped'"));

    let report = succeed(&format!("restore {} {} --merge", other.address(), dump.display()));
    assert!(IN_DUMP.iter().all(|name| report.contains(name)), "{report}");
    assert_eq!(other.run("DBSIZE"), "2");
}

#[test]
fn streams_go_on_and_their_indexes_are_named() {
    simulate!();
    let standalone = Server::standalone(SERVER, &["--repl-diskless-load", "swapdb"]);
    standalone.ok("SET old 1");
    let nodes = start(Shape::Single(1), &[]);
    for server in [&standalone, &nodes[0]] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        server.ok(&format!("REPLICAOF 127.0.0.1 {}", listener.local_addr().unwrap().port()));
        let mut link = listener.accept().unwrap().0;
        for line in BufReader::new(link.try_clone().unwrap()).lines() {
            match line.unwrap().as_str() {
                "PING" => link.write_all(b"+PONG\r\n").unwrap(),
                "REPLCONF" => link.write_all(b"+OK\r\n").unwrap(),
                "NODES" => link.write_all(b"-ERR This instance has cluster support disabled\r\n").unwrap(),
                "PSYNC" => break,
                _ => {}
            }
        }
        let head = format!("+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), DUMP.len());
        link.write_all(&[head.as_bytes(), DUMP, &commands()].concat()).unwrap();
        server.await_reply("EXISTS doc:1 doc:2 doc:2", "2");
        await_names(server, &[&IN_DUMP[..], &IN_COMMANDS].concat());
    }
}
