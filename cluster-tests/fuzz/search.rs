//! The arguments of `FT.*` commands, stored definitions, and the shares of other shards.
//!
//! The input's lines are the arguments after the index's name. Whatever parses runs on a few keys.

#![cfg_attr(fuzzing, no_main)]

use std::sync::Arc;
use std::time::Duration;

use nuthatch_engine::{Context, Documents, Engine, EngineOptions, NoEffects, Rng, Stats};
use nuthatch_fuzz::fuzz_target;
use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;
use nuthatch_search::{
    Cursors, Definitions, Edit, Limits, Merge, Owner, Request, Scan, Schema, Summary, Timer,
};

const SCHEMA: &str = "i SCHEMA t TEXT g TAG INDEXMISSING n NUMERIC p GEO v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC COSINE";
const KEYS: [&str; 3] =
    ["HSET a t red,running,shoes g x,y n 1 p 1,2 v ab", "HSET b t red n -2.5 v cc", "HSET c g y"];

fn with_keys(work: impl FnOnce(&Engine, &Documents<'_>)) {
    thread_local!(static ENGINE: Engine = Engine::new(EngineOptions { databases: 1, in_cluster: false, hash_seed: 1 }));
    let (mut stats, mut rng) = (Stats::default(), Rng::new(1));
    let mut cx = Context::new(Timestamp(1), &NoEffects, &mut stats, &mut rng);
    ENGINE.with(|engine| {
        if engine.index(0, b"i").is_none() {
            let schema =
                Schema::parse(OwnedArgs::from_iter(SCHEMA.split(' ')).as_args()).expect("it is valid");
            engine.change_definitions(|all| all.insert(0, schema.into()));
            for args in KEYS.map(|line| OwnedArgs::from_iter(line.split(' '))) {
                let (args, mut out) = (args.as_args(), Vec::new());
                let reply = &mut ReplyWriter::new(&mut out, Protocol::Resp2);
                engine
                    .execute(&mut cx, 0, DataCommand::HSet, args, Slot::of_key(args.at(1)), reply)
                    .expect("it runs");
            }
        }
        work(engine, &Documents::of_command(engine, &cx, 0, &|_, _| true));
    });
}

fn reply(mut merge: Merge, timer: &Timer<'_>) -> Option<Vec<u8>> {
    let owner = || Owner {
        id: 1,
        user: String::new(),
        index: (0, Vec::new()),
        now: Duration::ZERO,
        bytes_max: usize::MAX,
    };
    let mut out = Vec::new();
    merge
        .step(timer)
        .ok()?
        .write(&Cursors::default(), owner, &mut ReplyWriter::new(&mut out, Protocol::Resp3))
        .ok()?;
    Some(out)
}

fn check(data: &[u8]) {
    let args = OwnedArgs::from_iter(data.split(|&byte| byte == b'\n'));
    if let Ok(schema) = Schema::parse(args.as_args()) {
        assert_eq!(Schema::decode(schema.encode()).as_ref(), Ok(&schema));
        Summary::default().write(&schema, &mut ReplyWriter::new(&mut Vec::new(), Protocol::Resp2));
    }
    if let Ok(definitions) = Definitions::decode(data) {
        assert_eq!(Definitions::decode(definitions.encode().as_bytes()), Ok(definitions));
    }
    with_keys(|engine, documents| {
        let index = engine.index(0, b"i").expect("it was created");
        for command in ["ft.alter", "ft.aliasadd"] {
            let mut all = engine.definitions();
            if Edit::parse(command, args.as_args()).and_then(|edit| edit.apply(&mut all, 0)).is_ok() {
                assert_eq!(Edit::between(&engine.definitions(), &all).len(), 1);
                assert_eq!(Definitions::decode(all.encode().as_bytes()), Ok(all));
            }
        }
        let timer = Timer::new(&|| Duration::ZERO, Duration::MAX, Duration::MAX);
        let limits = Limits { timeout: Duration::MAX, bytes: 1 << 20 };
        for parse in [Request::search, Request::aggregate] {
            let Ok(request) = parse(Arc::clone(index.schema()), args.as_args(), limits).map(Arc::new) else {
                continue;
            };
            reply(Merge::of_shards(Arc::clone(&request), vec![data.to_vec()]), &timer);
            let Ok(hits) = Scan::new(Arc::clone(&index), Arc::clone(&request)).step(documents, &timer) else {
                continue;
            };
            let forwarded = reply(Merge::of_shards(Arc::clone(&request), vec![hits.encode()]), &timer);
            assert_eq!(forwarded, reply(Merge::new(request, hits), &timer));
        }
    });
}

fuzz_target!(check);

/// Splices the seeds at random. `SEARCH_MUTATIONS` sets the number of inputs.
#[test]
fn mutations_of_the_seeds() {
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/seeds/search")).unwrap();
    let mut seeds = Vec::from_iter(files.map(|file| std::fs::read(file.unwrap().path()).unwrap()));
    seeds.sort();
    let rng = &mut Rng::new(1);
    for _ in 0..std::env::var("SEARCH_MUTATIONS").map_or(3000, |count| count.parse().unwrap()) {
        let mut input = seeds[rng.below(seeds.len())].clone();
        for _ in 0..=rng.below(3) {
            let other = &seeds[rng.below(seeds.len())];
            let (piece, at) = (&other[rng.below(other.len())..], rng.below(input.len() + 1));
            input.splice(at..input.len().min(at + rng.below(6)), piece.iter().take(rng.below(8)).copied());
        }
        assert!(std::panic::catch_unwind(|| check(&input)).is_ok(), "{}", input.escape_ascii());
    }
}
