//! RDB files and the DUMP payloads in them: no input panics, and verifying a file predicts whether it loads.

#![cfg_attr(fuzzing, no_main)]

use nuthatch_engine::{Context, Engine, EngineOptions, NoEffects, Rng, Stats, Wanted};
use nuthatch_fuzz::fuzz_target;
use nuthatch_proto::ids::Timestamp;

fuzz_target!(|data: &[u8]| {
    let engine = Engine::new(EngineOptions { databases: 2, in_cluster: false, hash_seed: 1 });
    let (mut stats, mut rng) = (Stats::default(), Rng::new(1));
    let mut cx = Context::new(Timestamp(1_000), &NoEffects, &mut stats, &mut rng);
    for known_only in [false, true] {
        let wanted = Wanted { expired: true, known_only };
        let verified = engine.verify_rdb(data, wanted).err().map(|error| error.to_string());
        assert_eq!(verified, engine.load_some(&mut cx, data, wanted).err().map(|error| error.to_string()));
    }
});
