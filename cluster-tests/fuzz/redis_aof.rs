//! Append-only files and manifests of Redis: no input panics, the outcome of a replay does not depend on the size of reads,
//! and a manifest names nothing outside its directory.

#![cfg_attr(fuzzing, no_main)]

use std::io::{BufRead, BufReader};

use nuthatch_engine::{Context, Engine, EngineOptions, NoEffects, Rng, Stats, Tuning, aof};
use nuthatch_fuzz::fuzz_target;
use nuthatch_proto::ids::Timestamp;

fuzz_target!(|data: &[u8]| {
    assert_eq!(replay(data), replay(BufReader::with_capacity(3, data)));
    for name in aof::parse_manifest(data).unwrap_or_default() {
        assert!(!name.contains(&b'/') && name != b"..");
    }
});

fn replay(input: impl BufRead) -> Result<(), String> {
    let engine = Engine::new(EngineOptions { databases: 2, in_cluster: false, hash_seed: 1 });
    // SETRANGE could otherwise exceed the fuzzer's memory.
    engine.tune(Tuning { string_max: 1 << 20, ..Tuning::default() });
    let (mut stats, mut rng) = (Stats::default(), Rng::new(1));
    let mut cx = Context::new(Timestamp(1_000), &NoEffects, &mut stats, &mut rng);
    aof::replay(&engine, &mut cx, &mut Default::default(), input, |_| None).map_err(|error| error.to_string())
}
