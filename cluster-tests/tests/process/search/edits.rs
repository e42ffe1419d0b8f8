//! `FT.ALTER` and aliases.

use std::{fs, thread};

use nuthatch_harness::{Connection, Kind, Server, Shape, eventually};
use tempfile::TempDir;

use super::cluster::start;
use super::{CREATE, ask, check, info};
use crate::SERVER;
use crate::subcommands::{expect, succeed};

const PATIENT: [&str; 2] = ["--search-timeout", "600000"];

/// Needs both the alias and the added field of [`edit`].
const FOUND: (&str, &str) = ("FT.SEARCH a @colour:{red} NOCONTENT", "[1 doc:1]");

fn edit(client: &mut Connection) {
    check(
        client,
        &[
            (CREATE, "OK"),
            ("FT.CREATE old PREFIX 1 old: SCHEMA n NUMERIC", "OK"),
            ("HSET doc:1 c red", "1"),
            ("HSET old:1 n 1", "1"),
            ("FT.ALIASADD a old", "OK"),
            ("FT.ALIASUPDATE b old", "OK"),
            ("FT.SEARCH a * NOCONTENT", "[1 old:1]"),
            ("FT.ALIASADD a i", "-Alias already exists"),
            ("FT.ALIASADD c a", "-Unknown index name"),
            ("FT.ALIASUPDATE old i", "-ERR An alias cannot"),
            ("FT.CREATE a SCHEMA n NUMERIC", "-Index already exists"),
            ("FT.ALIASUPDATE a i", "OK"),
            ("FT.DROPINDEX b DD", "OK"),
            ("EXISTS old:1", "0"),
            ("FT.ALIASDEL b", "-Alias does not exist"),
            ("FT.ALIASADD b i", "OK"),
            ("FT.ALIASDEL b", "OK"),
            ("FT.INFO b", "-Unknown index name"),
            ("FT._LIST", "[i]"),
            ("FT.ALTER i SCHEMA ADD x TAG n TAG", "-ERR Duplicate field"),
            ("FT.ALTER i SCHEMA ADD SORTABLE x TAG", "-ERR Invalid field type"),
            ("FT.ALTER i SKIPINITIALSCAN SCHEMA ADD x TAG", "-ERR SKIPINITIALSCAN is not supported"),
            ("FT.CREATE j SKIPINITIALSCAN SCHEMA x TAG", "-ERR SKIPINITIALSCAN with existing documents"),
            ("FT.CREATE j PREFIX 1 new: SKIPINITIALSCAN SCHEMA x TAG", "OK"),
            ("HSET new:1 x y", "1"),
            ("FT.CREATE j PREFIX 1 new: SKIPINITIALSCAN SCHEMA x TAG", "-Index already exists"),
            ("FT.DROPINDEX j DD", "OK"),
            ("EXISTS new:1", "0"),
            ("FT.ALTER a SCHEMA ADD c AS colour TAG", "OK"),
            FOUND,
        ],
    );
    assert_eq!(info(client, "a", "index_name"), "i");
}

fn await_found(server: &Server) {
    eventually("the alias and the field arrive", || ask(&mut server.connect(), FOUND.0) == FOUND.1);
}

#[test]
fn edits_belong_to_a_database_and_reach_replicas_and_files() {
    simulate!();
    for persistence in [["--appendonly", "yes"], ["--save", "3600 1"]] {
        let mut primary = Server::standalone(SERVER, &[persistence, PATIENT].concat());
        let replica = Server::standalone(SERVER, &PATIENT);
        replica.follow(&primary);
        let client = &mut primary.connect();
        client.run("SELECT 1");
        edit(client);
        check(client, &[("WAIT 1 60000", "1")]);
        let found = [("FT.INFO a", "-Unknown index name"), ("SELECT 1", "OK"), ("FT._LIST", "[i]"), FOUND];
        check(&mut replica.connect(), &found);
        primary.stop();
        primary.restart();
        let client = &mut primary.connect();
        check(client, &found);
        check(client, &[("FLUSHDB", "OK"), (CREATE, "OK"), found[0]]);
    }
}

/// Every later release must read this file, so never regenerate it.
#[test]
fn stored_definitions_of_version_2_are_loaded() {
    simulate!();
    let mut server = Server::stopped(Kind::Standalone, SERVER, &PATIENT);
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/../storage/tests/fixtures/indexes-v2/dump.rdb");
    fs::copy(fixture, server.dir().join("dump.rdb")).unwrap();
    server.restart();
    let client = &mut server.connect();
    check(client, &[FOUND, ("FT.DROPINDEX skipping DD", "-ERR DD on an index with SKIPINITIALSCAN")]);
    let restore = format!("restore {} {fixture}", server.address());
    server.run_all(&["FLUSHALL", "FT.CREATE a SCHEMA x TAG"]);
    expect(&restore, 1, "is the name of an index");
    check(client, &[("DBSIZE", "0")]);
    assert!(succeed(&format!("{restore} --flush")).contains("loses SKIPINITIALSCAN"));
    check(client, &[FOUND, ("FT._LIST", "[i skipping]")]);
}

#[test]
fn an_alias_gives_no_access_to_another_users_index() {
    simulate!();
    let server = Server::standalone(SERVER, &PATIENT);
    server.run_all(&[CREATE, "FT.ALIASADD a i", "ACL SETUSER u on nopass +@search ~own:*"]);
    check(
        &mut server.connect(),
        &[
            ("AUTH u x", "OK"),
            ("FT.CREATE own PREFIX 1 own: SCHEMA n NUMERIC", "OK"),
            ("FT.ALIASADD b own", "OK"),
            ("FT.SEARCH a *", "-NOPERM"),
            ("FT.ALTER a SCHEMA ADD x TAG", "-NOPERM"),
            ("FT.ALIASADD c i", "-NOPERM"),
            ("FT.ALIASUPDATE b i", "-NOPERM"),
            ("FT.ALIASUPDATE a own", "-NOPERM"),
            ("FT.ALIASDEL a", "-NOPERM"),
            ("FT.DROPINDEX a", "-NOPERM"),
        ],
    );
}

#[test]
fn a_cluster_loses_no_concurrent_edit() {
    simulate!();
    let mut nodes = start(Shape::Sharded { shards: 2, replicas: 1 }, &PATIENT);
    let proxy = &mut nodes[2].connect_proxy();
    edit(proxy);
    thread::scope(|scope| {
        for (number, node) in nodes.iter().cycle().take(6).enumerate() {
            let mut client = node.connect();
            scope.spawn(move || client.run(&format!("FT.ALTER a SCHEMA ADD f AS added{number} TAG")));
        }
    });
    assert_eq!(info(proxy, "a", "attributes").matches("added").count(), 6);

    nodes.fail_over(2);
    nodes[0].kill();
    nodes[0].restart();
    nodes.settle();
    await_found(&nodes[0]);
    let directory = TempDir::new().unwrap();
    for command in ["backup", "restore --flush"] {
        succeed(&format!("{command} {} {}", nodes[1].address(), directory.path().display()));
    }
    check(proxy, &[FOUND]);
}

#[test]
fn queries_on_an_alias_go_on_while_its_index_is_replaced() {
    simulate!();
    let nodes = start(Shape::Sharded { shards: 2, replicas: 0 }, &PATIENT);
    let writer = &mut nodes[0].connect_proxy();
    edit(writer);
    thread::scope(|scope| {
        let replacing = scope.spawn(|| {
            for (old, new) in [("i", "j"), ("j", "i")].repeat(4) {
                writer.run(&format!("FT.CREATE {new} SCHEMA c AS colour TAG"));
                writer.run(&format!("FT.ALIASUPDATE a {new}"));
                writer.run(&format!("FT.DROPINDEX {old}"));
            }
        });
        let reader = &mut nodes[1].connect();
        while !replacing.is_finished() {
            check(reader, &[FOUND]);
        }
    });
}

#[test]
fn a_standalone_server_keeps_its_definitions_when_it_moves_into_a_cluster() {
    simulate!();
    for shape in [Shape::Sharded { shards: 2, replicas: 0 }, Shape::Single(1)] {
        let source = Server::standalone(SERVER, &PATIENT);
        edit(&mut source.connect());
        source.ok("FT.CREATE flushed SCHEMA n NUMERIC");
        let nodes = start(shape, &PATIENT);
        for node in nodes.iter() {
            node.ok(&format!("REPLICAOF 127.0.0.1 {}", source.port));
        }
        await_found(&nodes[0]);
        eventually("all shards follow", || nodes.iter().all(|node| node.info("import_link_status") == "up"));
        source.ok("FLUSHALL");
        edit(&mut source.connect());
        let offset = source.number("master_repl_offset");
        for node in nodes.iter() {
            eventually("the shard has everything", || node.number("import_offset") >= offset);
            node.ok("REPLICAOF NO ONE");
        }
        check(
            &mut nodes[0].connect_proxy(),
            &[FOUND, ("FT._LIST", "[i]"), ("FT.INFO b", "-Unknown index name")],
        );
    }
}
