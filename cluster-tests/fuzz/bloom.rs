//! Bloom filters from BF.LOADCHUNK headers and RDB fields: no input panics, and a filter that is accepted keeps its items.

#![cfg_attr(fuzzing, no_main)]

use nuthatch_engine::{Context, Engine, EngineOptions, ModuleTuning, NoEffects, Rng, Stats};
use nuthatch_fuzz::fuzz_target;
use nuthatch_proto::command_table::{Handler, lookup};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

/// A file up to the first field of a filter at the key `k`.
const FILE_START: &[u8] = b"REDIS0011\x07\x01k\x81\x30\x16\xe5\xa2\x89\xbe\xf8\x04";

fuzz_target!(|data: &[u8]| {
    let engine = Engine::new(EngineOptions { databases: 1, in_cluster: false, hash_seed: 1 });
    engine.tune_modules(ModuleTuning { bloom_max_bytes: 1 << 20, ..ModuleTuning::default() });
    let (mut stats, mut rng) = (Stats::default(), Rng::new(1));
    let mut cx = Context::new(Timestamp(1_000), &NoEffects, &mut stats, &mut rng);
    let _ = engine.load(&mut cx, &[FILE_START, data].concat()[..]);
    let mut run = |words: &[&[u8]]| {
        let (args, mut out): (OwnedArgs, _) = (words.iter().collect(), Vec::new());
        let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
        let Handler::Data(command) = lookup(args.as_args().at(0)).expect("a command").handler else {
            panic!("not a command on keys")
        };
        engine
            .execute(&mut cx, 0, command, args.as_args(), Slot::of_key(b"k"), &mut reply)
            .expect("gates are open");
        out
    };
    run(&[b"BF.LOADCHUNK", b"k", b"1", data]);
    let iterator = data.last().unwrap_or(&0).to_string();
    run(&[b"BF.LOADCHUNK", b"k", iterator.as_bytes(), b"chunk"]);
    run(&[b"BF.SCANDUMP", b"k", iterator.as_bytes()]);
    let added = Vec::from_iter(
        data.chunks(5).take(20).filter(|item| run(&[b"BF.ADD", b"k", item]).starts_with(b":")),
    );
    added.iter().for_each(|item| assert_eq!(run(&[b"BF.EXISTS", b"k", item]), b":1\r\n"));
    run(&[b"BF.INFO", b"k"]);
});
