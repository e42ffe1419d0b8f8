//! What all module types share: generic commands, stored formats, and the files of Redis.

use nuthatch_proto::command_table::{Handler, commands};
use nuthatch_proto::ids::Timestamp;

use crate::aof;
use crate::format::record::Record;
use crate::libraries::Libraries;
use crate::testing::Bench;

const RDB: &[u8] = include_bytes!("../../fixtures/peers/modules.rdb");
const AOF: &[u8] = include_bytes!("../../fixtures/peers/modules.aof");

/// Each type's name, a write, and a read with its reply.
const TYPES: [(&str, &str, &str, &str); 2] = [
    ("ReJSON-RL", "JSON.SET k . [1]", "JSON.GET k", "[1]"),
    ("MBbloom--", "BF.ADD k x", "BF.EXISTS k x", ":1"),
];

fn load(bench: &mut Bench, file: &[u8]) -> Result<u64, String> {
    let (engine, mut cx) = bench.parts();
    engine.load(&mut cx, file).map(|loaded| loaded.keys).map_err(|error| error.to_string())
}

fn dump_and_restore(bench: &mut Bench) -> String {
    let reply = bench.run_raw(&["DUMP", "k"]);
    let payload = reply[..reply.len() - 2].splitn(2, |&byte| byte == b'\n').nth(1).expect("a payload");
    bench.run_words(&[&b"RESTORE"[..], b"k", b"5", payload, b"REPLACE"])
}

#[test]
fn every_row_has_a_handler() {
    for spec in commands().iter().filter(|spec| spec.module().is_some()) {
        let mut rows = spec.subcommands.iter().chain([spec]);
        assert!(
            rows.any(|row| matches!(row.handler, Handler::Data(_) | Handler::Keyspace(_))),
            "{}",
            spec.name
        );
    }
}

#[test]
fn generic_commands_work() {
    for (name, write, read, reply) in TYPES {
        let mut bench = Bench::new();
        bench.run(write);
        bench.check_all(&[
            ("TYPE k", &format!("+{name}")),
            ("OBJECT ENCODING k", "raw"),
            ("SET s v", "+OK"),
            (&format!("SCAN 0 COUNT 100000 TYPE {name}"), "[0 [k]]"),
            ("MGET k s", "[nil v]"),
            ("COPY k copy", ":1"),
            ("RENAME copy k", "+OK"),
        ]);
        for other in [
            "GET k",
            "APPEND k x",
            "SETRANGE k 0 x",
            "INCR k",
            "SETBIT k 1 1",
            "PFADD k x",
            "HSET k f v",
            "SORT k",
        ] {
            assert!(bench.run(other).starts_with("-WRONGTYPE"), "{other}");
        }
        assert_eq!(dump_and_restore(&mut bench), "+OK");
        bench.check(read, reply);
        bench.now += 6;
        bench.check("TYPE k", "+none");
    }
}

#[test]
fn the_log_of_redis_gives_the_same_bits_as_its_snapshot() {
    let (mut loaded, mut replayed) = (Bench::new(), Bench::new());
    assert_eq!(load(&mut loaded, RDB), Ok(6));
    let (engine, mut cx) = replayed.parts();
    aof::replay(engine, &mut cx, &mut Libraries::default(), AOF, |_| None).unwrap();
    assert_eq!(engine.digest(Timestamp(0)), loaded.engine.digest(Timestamp(0)));
    (1..=500).for_each(|item| loaded.check(&format!("BF.EXISTS scaled {item}"), ":1"));
    loaded.check_all(&[
        ("BF.MEXISTS sparse a-longer-item \"\" other", "[:1 :1 :0]"),
        ("BF.ADD full d", "-ERR non scaling filter is full"),
        ("JSON.GET document", r#"{"name":"y","count":2.5,"tags":[true,null]}"#),
    ]);
}

#[test]
fn what_cannot_be_imported_is_named() {
    let cases: [(&[u8], &str); 3] = [
        (b"\x07\x01k\x81\x6e\x5a\x28\x99\xf9\x6d\xac\x01", "Valkey's format (the key 'k', type bloomfltr)"),
        (b"\x07\x01k\x81\x30\x16\xe5\xa2\x89\xbe\xf8\x09", "(the key 'k', type MBbloom--, version 9)"),
        (b"\xf7\x81\x7e\xdf\xe2\x9d\xd7\xb1\xd4\x02\x02\x01\x02\x01", "global state of type ft_index1"),
    ];
    for (item, expected) in cases {
        let error =
            load(&mut Bench::new(), &[b"REDIS0011", item, b"\x00\xff", &[0; 8]].concat()).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

/// Every later release must apply these records.
#[test]
fn records_of_version_1_apply() {
    let records = include_bytes!("../../fixtures/modules-v1.bin");
    let mut bench = Bench::new();
    let (engine, mut cx) = bench.parts();
    assert_eq!(engine.apply(&mut cx, records), Ok(records.len()));
    assert!(Record::reserved(records) > 0);
    for key in ["", "-copy"] {
        bench.check(&format!("BF.MEXISTS filter{key} a b c d"), "[:1 :1 :1 :0]");
        bench.check(&format!("BF.INFO filter{key} FILTERS"), "[:2]");
        bench.check(&format!("JSON.GET document{key}"), r#"{"n":2,"s":"ab","a":[2,3],"new":true}"#);
    }
}
