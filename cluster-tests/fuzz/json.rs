//! JSON paths, and stored documents in both encodings: no input panics, a refused write changes nothing, and every document
//! reads back from its own text.

#![cfg_attr(fuzzing, no_main)]

use nuthatch_engine::{Context, Engine, EngineOptions, JsonDialect, NoEffects, Rng, Stats};
use nuthatch_fuzz::fuzz_target;
use nuthatch_proto::command_table::{Handler, lookup};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

const DOCUMENT: &[u8] = br#"{"a":[1,2.5,"x",[true,{"a":[]}]],"b":{"a":{"b":null},"c":"^x"}}"#;

/// An RDB file with these bytes as the document at `k`.
fn file(version: u8, data: &[u8]) -> Vec<u8> {
    let start: &[u8] = b"REDIS0011\x07\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c";
    [start, &[version, 5, 0x80], &(data.len() as u32).to_be_bytes(), data, b"\0\xFF", &[0; 8]].concat()
}

fn run(engine: &Engine, cx: &mut Context<'_>, name: &str, rest: &[&[u8]]) -> Vec<u8> {
    let (args, mut out): (OwnedArgs, _) = ([name.as_bytes(), b"k"].iter().chain(rest).collect(), Vec::new());
    let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
    let Handler::Data(command) = lookup(args.as_args().at(0)).expect("a command").handler else {
        panic!("not a command on keys")
    };
    engine.execute(cx, 0, command, args.as_args(), Slot::of_key(b"k"), &mut reply).expect("gates are open");
    out
}

/// The document's text, after checking that it reads back.
fn text(engine: &Engine, cx: &mut Context<'_>) -> Vec<u8> {
    let reply = run(engine, cx, "JSON.GET", &[]);
    let text = reply.split(|&byte| byte == b'\n').nth(1).unwrap_or_default().trim_ascii_end();
    if !text.is_empty() {
        assert_eq!(run(engine, cx, "JSON.SET", &[b"$", text]), b"+OK\r\n");
        assert_eq!(run(engine, cx, "JSON.GET", &[]), reply);
    }
    text.to_vec()
}

fuzz_target!(|data: &[u8]| {
    let engine = &Engine::new(EngineOptions { databases: 1, in_cluster: false, hash_seed: 1 });
    let (mut stats, mut rng) = (Stats::default(), Rng::new(1));
    let cx = &mut Context::new(Timestamp(1_000), &NoEffects, &mut stats, &mut rng);
    for version in [3, 4] {
        run(engine, cx, "JSON.DEL", &[]);
        let is_loaded = engine.load(cx, &file(version, data)[..]).is_ok();
        assert_eq!(is_loaded, !text(engine, cx).is_empty());
    }
    let commands: [(_, &[&[u8]]); 8] = [
        ("JSON.GET", &[data]),
        ("JSON.DEL", &[data]),
        ("JSON.ARRPOP", &[data, b"0"]),
        ("JSON.ARRINSERT", &[data, b"1", b"{}"]),
        ("JSON.NUMMULTBY", &[data, b"1e308"]),
        ("JSON.SET", &[data, b"[0]"]),
        ("JSON.MERGE", &[data, br#"{"a":{"b":null},"c":1}"#]),
        ("JSON.MERGE", &[b"$..*", data]),
    ];
    for (name, rest) in commands {
        run(engine, cx, "JSON.DEL", &[]);
        engine.load(cx, &file(3, DOCUMENT)[..]).expect("the file is valid");
        let is_refused = run(engine, cx, name, rest).starts_with(b"-");
        assert!(text(engine, cx) == DOCUMENT || !is_refused, "{name}");
    }
    cx.sees_expired = true;
    for (name, rest) in commands {
        engine.load(cx, &file(3, DOCUMENT)[..]).expect("the file is valid");
        engine.set_source_dialect(JsonDialect::Redis8);
        run(engine, cx, name, rest);
        text(engine, cx);
    }
});
