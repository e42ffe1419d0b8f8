//! The files and streams of a Redis or Valkey with search.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

use nuthatch_harness::{Kind, Server, Shape, eventually};
use nuthatch_proto::resp::encode_request;

use super::cluster::start;
use crate::SERVER;
use crate::proxy::run;
use crate::subcommands::{nuthatch, succeed};

/// The key `doc:1`, between constructed states of both search modules.
const DUMP: &[u8] = include_bytes!("../../../fuzz/seeds/rdb_file/search-modules");
const IN_DUMP: [&str; 5] =
    ["index 'first'", "alias 'nickname'", "index 'second'", "index 'valkey'", "dictionaries"];

fn requests(lines: &[&str]) -> Vec<u8> {
    let mut stream = Vec::new();
    for line in lines {
        encode_request(&mut stream, &Vec::from_iter(line.split(' ')));
    }
    stream
}

const COMMANDS: [&str; 9] = [
    "FT._CREATEIFNX stack SCHEMA n NUMERIC",
    "_FT._CREATEIFNX eight SCHEMA n NUMERIC",
    "_FT._ALTERIFNX eight SCHEMA ADD t TAG",
    "FT._CREATEIFNX dropped SCHEMA n NUMERIC",
    "MULTI",
    "FT.ALIASUPDATE moved stack",
    "FT._DROPINDEXIFX dropped _FORCEKEEPDOCS",
    "EXEC",
    "HSET doc:2 n 2 t x",
];

const SKIP: [&str; 2] = ["--replica-skip-unsupported", "yes"];

fn names_all(text: &str, names: &[&str]) -> bool {
    names.iter().all(|name| text.contains(name))
}

#[test]
fn files_with_indexes_load_only_by_consent() {
    simulate!();
    let log = [DUMP, &requests(&COMMANDS)].concat();
    for (file, contents, appendonly) in [("dump.rdb", DUMP, "no"), ("appendonly.aof", &log, "yes")] {
        let mut server = Server::stopped(Kind::Standalone, SERVER, &["--appendonly", appendonly]);
        fs::write(server.dir().join(file), contents).unwrap();
        assert!(server.try_restart().is_err());
        assert!(names_all(&server.log(), &IN_DUMP) && server.log().contains("replica-skip-unsupported"));
        assert_eq!(server.log().contains("index 'eight'"), appendonly == "yes");
        assert!(!server.log().contains("'dropped'"));
        server.add_options(&SKIP);
        server.restart();
        server.await_reply("EXISTS doc:1", "1");
    }
}

#[test]
fn a_restore_leaves_indexes_out_only_by_consent() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let dump = server.dir().join("other.rdb");
    fs::write(&dump, DUMP).unwrap();
    let restore = format!("restore {} {}", server.address(), dump.display());
    let (status, refusal) = nuthatch(&restore);
    assert_eq!(status, 1);
    assert!(names_all(&refusal, &IN_DUMP) && refusal.contains("--skip-foreign-indexes"), "{refusal}");
    assert_eq!(server.run("DBSIZE"), "0");
    assert!(names_all(&succeed(&format!("{restore} --skip-foreign-indexes")), &IN_DUMP));
    assert_eq!(server.run("DBSIZE"), "1");
}

/// Has the server follow a primary that sends this snapshot and these commands.
fn feed(server: &Server, snapshot: &[u8], commands: &[&str]) -> TcpStream {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    server.ok(&format!("REPLICAOF 127.0.0.1 {}", listener.local_addr().expect("an address").port()));
    let mut link = listener.accept().expect("a replica").0;
    for line in BufReader::new(link.try_clone().expect("a socket")).lines() {
        let reply: &[u8] = match line.expect("a request").as_str() {
            "PING" => b"+PONG\r\n",
            "REPLCONF" => b"+OK\r\n",
            "NODES" => b"-ERR This instance has cluster support disabled\r\n",
            "PSYNC" => break,
            _ => b"",
        };
        link.write_all(reply).expect("sent");
    }
    let head = format!("+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), snapshot.len());
    link.write_all(&[head.as_bytes(), snapshot, &requests(commands)].concat()).expect("sent");
    link
}

#[test]
fn the_indexes_of_a_stream_come_along_or_stop_it() {
    simulate!();
    let empty = [&b"REDIS0011\xff"[..], &[0; 8]].concat();
    let standalone = Server::standalone(SERVER, &["--repl-diskless-load", "swapdb"]);
    standalone.ok("SET old 1");
    let nodes = start(Shape::Single(1), &[]);
    for server in [&standalone, &nodes[0]] {
        let _link = feed(server, &empty, &COMMANDS);
        let client = &mut server.connect();
        eventually("the index comes", || run(client, "FT.SEARCH eight @t:{x} NOCONTENT") == "1 doc:2");
        assert_eq!(run(client, "FT._LIST; FT.SEARCH moved * LIMIT 0 0"), "eight stack; 1");

        for (snapshot, command, cause) in [
            (&empty[..], "FT._CREATEIFNX german LANGUAGE german SCHEMA t TEXT", "german"),
            (&empty, "FT.SYNUPDATE stack 1 a b", "FT.SYNUPDATE"),
            (DUMP, "PING", "index 'first'"),
        ] {
            let _link = feed(server, snapshot, &[command, "SET later 1"]);
            server.await_text("INFO replication", cause);
            assert_ne!(server.try_run("EXISTS later").as_deref(), Ok("1"));
        }
    }
    standalone.ok("CONFIG SET replica-skip-unsupported yes");
    let _link = feed(&standalone, DUMP, &["FT.SYNUPDATE stack 1 a b", "SET later 1"]);
    standalone.await_reply("EXISTS doc:1 later", "2");
    assert!(names_all(&standalone.log(), &IN_DUMP));
}
