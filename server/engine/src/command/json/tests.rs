//! The JSON commands: replies recorded from Redis, overlapping matches, limits and effects.

use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::memory::Purpose;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::trial;
use crate::testing::{Bench, row};
use crate::{Classes, Effect, EffectSink, JsonDialect, ModuleTuning, aof};

fn with(document: &str) -> Bench {
    let mut bench = Bench::new();
    bench.check(&format!("JSON.SET k $ {document}"), "+OK");
    bench.effects();
    bench
}

#[test]
fn replies_and_results_are_those_of_redis() {
    const DOCUMENT: &str = r#"{"a":[1,2.5,"x"],"s":"é","n":3,"t":true,"o":{"n":4,"a":[],"z":null}}"#;
    // Redis reorders members when it deletes one.
    let unordered = |text: &str| text.parse::<serde_json::Value>().ok();
    let (mut bench, mut differences) = (Bench::new(), Vec::new());
    bench.run("SET str x");
    for line in
        include_str!("../../../fixtures/peers/json-replies.tsv").lines().filter(|line| !line.starts_with('#'))
    {
        let field = |index| line.split('\t').nth(index).filter(|field| !field.is_empty());
        for (protocol, expected) in [(Protocol::Resp2, field(1)), (Protocol::Resp3, field(2).or(field(1)))] {
            bench.protocol = protocol;
            bench.run("DEL no");
            bench.run(&format!("JSON.SET k $ {DOCUMENT}"));
            let (reply, after) = (bench.run(&format!("JSON.{}", field(0).unwrap())), bench.run("JSON.GET k"));
            let is_error = reply.starts_with("-ERR") || reply.starts_with("-WRONGTYPE");
            if expected != Some(if is_error { "-" } else { &reply })
                || unordered(&after) != unordered(field(3).unwrap_or(DOCUMENT))
            {
                differences.push(format!("{line}\t{protocol:?}: {reply} {after}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn several_paths_come_in_the_order_given() {
    with(r#"{"a":[1],"n":3}"#).check_all(&[
        ("JSON.GET k .n .a", r#"{".n":3,".a":[1]}"#),
        ("JSON.GET k .q $.n", r#"{".q":[],"$.n":[3]}"#),
        ("JSON.GET k INDENT _ NEWLINE / SPACE ~ a n", r#"{/_"a":~[/__1/_],/_"n":~3/}"#),
    ]);
}

#[test]
fn overlapping_matches_change_each_value_once() {
    for (before, command, reply, after) in [
        ("[0,1,2,3,4]", "DEL k $[3,0,3,-1]", ":3", "[1,2]"),
        ("[1,[1,2,1],1,[3,1]]", "DEL k $..[?@==1]", ":5", "[[2],[3]]"),
        (r#"[1,{"a":1,"b":2}]"#, "DEL k $..[?@==1]", ":2", r#"[{"b":2}]"#),
        ("[[[1]]]", "ARRINSERT k $..* 0 7", "[:2 :2 nil]", "[[7,[7,1]]]"),
        ("[[0,[1,2]]]", "ARRPOP k $..* 0", "[0 nil 1 nil nil]", "[[[2]]]"),
        ("[[0,[1,2],[3]]]", "ARRTRIM k ..* 1 1", ":0", "[[[2]]]"),
        ("[1]", "NUMINCRBY k $[0,0] 1", "[2,2]", "[2]"),
        (
            r#"{"a":{"a":{}}}"#,
            r#"MERGE k $..a {"z":1,"b":2}"#,
            "+OK",
            r#"{"a":{"a":{"z":1,"b":2},"z":1,"b":2}}"#,
        ),
        (r#"{"a":{"a":{}}}"#, r#"MERGE k $..a {"a":null,"b":2}"#, "+OK", r#"{"a":{"b":2}}"#),
        ("1", "MSET k $ {} k $.a [1] k $.a[0] 2", "+OK", r#"{"a":[2]}"#),
        ("1", "MERGE k $ 2 FORMAT JSON", "+OK", "2"),
        ("1", "SET k $ [1.1] XX FPHA fp16", "+OK", "[1.1]"),
    ] {
        with(before).check_all(&[(&format!("JSON.{command}"), reply), ("JSON.GET k", after)]);
    }
}

#[test]
fn a_refused_command_changes_nothing() {
    let document = r#"{"a":[1],"b":[],"c":"","d":"","m":1,"n":9223372036854775807}"#;
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    let half = format!("\"{}\"", "x".repeat(500));
    let mut bench = with(document);
    bench.engine.tune_modules(ModuleTuning { json_max_bytes: 1024, ..ModuleTuning::default() });
    for (command, cause) in [
        (format!("SET new $ {}", nested(129)), "128 levels"),
        (format!("SET k $.a {}", nested(128)), "128 levels"),
        (format!("ARRAPPEND k $.a 1 {}", nested(127)), "128 levels"),
        (format!("SET new $ [{half},{half},{half}]"), "json-max-document-size"),
        (format!("SET k $.* {half}"), "json-max-document-size"),
        (format!("STRAPPEND k $.* {half}"), "json-max-document-size"),
        (format!("ARRAPPEND k $.a {half} {half}"), "json-max-document-size"),
        (format!(r#"MERGE k $ {{"x":{half},"y":{half}}}"#), "json-max-document-size"),
        (format!("MSET new $ 1 k $.x {half} k $.y {half}"), "json-max-document-size"),
        (format!("DEL k $[{0}][{0}]", ["*"; 1000].join(",")), "work limit"),
        ("MSET k $.x {} k $.x.y 1 k $.* [] k $ [] k $[0] 1".to_owned(), "out of range"),
        ("ARRINSERT k $.* 1 1".to_owned(), "out of bounds"),
        ("NUMINCRBY k $.* 1".to_owned(), "overflow"),
        ("DEL k .a .b".to_owned(), "syntax"),
    ] {
        let reply = bench.run(&format!("JSON.{command}"));
        assert!(reply.starts_with("-ERR") && reply.contains(cause), "{command:.40}: {reply}");
        assert!(bench.effects().is_empty());
        bench.check_all(&[("JSON.GET k", document), ("EXISTS new", ":0")]);
    }
    bench.check_all(&[(&format!("JSON.SET k $ {}", nested(128)), "+OK"), ("JSON.GET k", &nested(128))]);
}

#[test]
fn a_document_above_a_lowered_limit_can_change_but_not_grow() {
    let mut bench = with(&format!(r#"[1,2,"{}"]"#, "x".repeat(2000)));
    bench.engine.tune_modules(ModuleTuning { json_max_bytes: 1024, ..ModuleTuning::default() });
    bench.check_all(&[
        ("JSON.SET k $[0,1] 3", "+OK"),
        ("JSON.DEL k $[0]", ":1"),
        ("JSON.SET k $[0] 30", "-ERR JSON document would exceed json-max-document-size"),
    ]);
}

#[test]
fn an_update_replicates_only_its_changes_and_notifies_once() {
    let mut bench = with(&format!(r#"{{"a":1,"b":[2],"long":"{}"}}"#, "x".repeat(10_000)));
    bench.classes = Classes::MODULE;
    for (name, arguments, changes) in [
        ("numincrby", "$..[?@>0] 1", 2),
        ("merge", r#"$ {"a":null,"c":1}"#, 2),
        ("strappend", r#"$.long "y""#, 1),
        ("arrappend", "$.b 1 2", 1),
        ("del", "$.b[0,2]", 1),
        ("del", "$.none", 0),
    ] {
        bench.run(&format!("JSON.{name} k {arguments}"));
        let effects = bench.effects();
        assert!(effects.len() == changes && effects.concat().len() < 1000, "{name}: {effects:?}");
        assert_eq!(bench.notices(), vec![format!("json.{name} k@0"); changes.min(1)]);
    }
    bench.check_all(&[("EXPIRE k 100", ":1"), ("JSON.SET k $ 1", "+OK"), ("TTL k", ":100")]);
}

#[test]
fn the_files_of_redis_8_8_give_the_documents_that_it_had() {
    for file in [
        &include_bytes!("../../../fixtures/peers/json.aof")[..],
        include_bytes!("../../../fixtures/peers/json.rdb"),
    ] {
        let mut bench = Bench::new();
        let (engine, mut cx) = bench.parts();
        aof::replay(engine, &mut cx, &mut Default::default(), file, |_| None).unwrap();
        bench.check("LLEN expected", ":33");
        for key in 0..33 {
            let mut read = |command| bench.run(&format!("{command} {key}")).parse::<serde_json::Value>().ok();
            assert_eq!(read("JSON.GET"), read("LINDEX expected"), "{key}");
        }
        bench.check_all(&[("JSON.SET k $ [1]", "+OK"), ("JSON.DEL k $[0]", ":1"), ("JSON.GET k", "[]")]);
    }
}

#[test]
fn a_replayed_command_has_the_result_of_its_dialect() {
    let [exact, float] = ["[9223372036854775811]", "[9.223372036854776e18]"];
    for (before, command, results) in [
        ("[1]", "DEL k $[0]", ["[]", "[]", "[]", "nil"]),
        ("[[1],[1,2]]", "DEL k $[?@.*!=1]", ["[[1]]", "[[1],[1,2]]", "[[1],[1,2]]", "[[1],[1,2]]"]),
        ("[1]", "NUMINCRBY k $[0,0] 1", ["[2]", "[2]", "[3]", "[3]"]),
        ("[9223372036854775810]", "NUMINCRBY k $[0] 1", [float, exact, float, exact]),
    ] {
        for (dialect, after) in JsonDialect::ALL.into_iter().zip(results) {
            let mut bench = with(before);
            bench.sees_expired = true;
            bench.engine.set_source_dialect(dialect);
            bench.run(&format!("JSON.{command}"));
            assert_eq!(bench.run("JSON.GET k"), after, "{command} in {dialect:?}");
        }
    }
    with(exact).check("JSON.TYPE k $[0]", "[integer]");
}

#[test]
fn mset_copies_only_what_it_replaces() {
    let mut bench = with(&format!(r#"{{"a":1,"long":"{}"}}"#, "x".repeat(2 << 20)));
    bench.can_allocate = |_| false;
    bench.check_all(&[
        ("JSON.MSET k $.a {} k $.a.b 1 k $.a.c 2", "+OK"),
        ("JSON.GET k a", r#"{"b":1,"c":2}"#),
    ]);
}

#[test]
fn a_refused_command_builds_no_large_reply() {
    let long = "x".repeat(100_000);
    let mut bench = with(&format!(r#"[{{"{long}":1}},[{}1]]"#, "1,".repeat(4000)));
    let often = ["0"; 4000].join(",");
    for command in [
        format!("GET k INDENT {long} $[1]"),
        format!("GET k NEWLINE {long} $[1] $[2]"),
        format!("RESP k $[{often}]"),
        format!("OBJKEYS k $[{often}]"),
    ] {
        let args: OwnedArgs = format!("JSON.{command}").split(' ').collect();
        let (handler, slot) = row(args.as_args());
        let (engine, mut cx) = bench.parts();
        let mut out = Vec::new();
        let taken = std::cell::Cell::new(0);
        let memory = |bytes| {
            taken.set(taken.get() + bytes);
            assert!(taken.get() < 2 * trial::MAX_BYTES);
            true
        };
        let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2).metered(&memory, Purpose::ReadReply);
        engine.execute(&mut cx, 0, handler, args.as_args(), slot, &mut reply).unwrap();
        assert!(out.starts_with(b"-ERR JSON command exceeds the work limit"), "{command:.20}");
    }
}

#[test]
fn results_beyond_the_trial_are_whole() {
    let text = format!("\"{}\"", "x".repeat(trial::MAX_BYTES / 4));
    let mut bench = with(&format!("[[{text}]]"));
    let all = [&*text; 5];
    assert!(bench.run("JSON.MGET k k k k k [0][0]") == format!("[{}]", all.join(" ")));
    assert_eq!(bench.stats.keyspace_hits, 5);
    assert!(bench.run("JSON.GET k $[0,0,0,0,0][0]") == format!("[{}]", all.join(",")));
    assert!(bench.run("JSON.ARRPOP k $[0,0,0,0,0]") == format!("[{}]", all.join(" ")));
    with(&format!("[{}2]", "1,".repeat(40_000)))
        .check_all(&[("JSON.DEL k $[:-1]", ":40000"), ("JSON.GET k", "[2]")]);
}

#[test]
fn a_sink_that_reads_no_values_gets_only_the_key() {
    #[derive(Default)]
    struct KeysOnly(parking_lot::Mutex<Vec<bool>>);

    impl EffectSink for KeysOnly {
        fn emit(&self, _: usize, _: Slot, effect: &Effect<'_>) {
            self.0.lock().push(effect.lacks_value());
        }

        fn reads_values(&self) -> bool {
            false
        }
    }

    let mut bench = Bench::new();
    bench.check("JSON.SET j $ 1", "+OK");
    let sink = KeysOnly::default();
    let (engine, mut cx) = bench.parts();
    cx.sink = &sink;
    let args: OwnedArgs = ["COPY", "j", "{j}2"].iter().collect();
    let mut out = Vec::new();
    let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
    engine.execute(&mut cx, 0, DataCommand::Copy, args.as_args(), Slot::of_key(b"j"), &mut reply).unwrap();
    assert_eq!(*sink.0.lock(), [true]);
}
