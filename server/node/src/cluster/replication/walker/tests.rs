//! Copies slots beside threads that write to them.

use std::sync::Arc;
use std::thread;

use nuthatch_engine::{Context, Effect, EffectSink, EngineOptions, NoEffects, Rng, Stats};
use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};

use super::*;
use crate::effects::log::lane::Lane;

const TAGS: usize = 24;
const QUOTA: Quota = Quota { paced: ROUND_MAX, owed: ROUND_MAX };

struct Writer<'a> {
    engine: &'a Engine,
    log: &'a EffectLog,
    lane: Arc<Lane>,
}

impl EffectSink for Writer<'_> {
    fn emit(&self, db: usize, slot: Slot, effect: &Effect<'_>) {
        self.log.push(&self.lane, db, slot, effect);
    }
}

impl<'a> Writer<'a> {
    fn new(engine: &'a Engine, log: &'a EffectLog) -> Self {
        Self { engine, log, lane: log.lane() }
    }

    fn run(&self, db: usize, command: DataCommand, key: &str, len: usize) {
        let args = OwnedArgs::from_iter([&b"command"[..], key.as_bytes(), &vec![b'x'; len]]);
        let mut out = Vec::new();
        let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
        let slot = Slot::of_key(key.as_bytes());
        with_context(self, |cx| self.engine.execute(cx, db, command, args.as_args(), slot, &mut reply))
            .unwrap();
    }

    /// Pushes to lists, which shows a record that is lost or repeated. The slots range from one piece to a dozen.
    fn push(&self, rng: &mut Rng, count: usize, len: usize) {
        for _ in 0..count {
            let tag = rng.below(TAGS).min(rng.below(TAGS));
            let key = format!("{{{tag}}}{}", rng.below(2) * rng.below(20));
            self.run(rng.below(2), DataCommand::RPush, &key, rng.below(len));
            if rng.below(4) == 0 {
                self.log.bring_in_from(&self.lane);
            }
        }
    }
}

fn with_context<R>(sink: &dyn EffectSink, work: impl FnOnce(&mut Context<'_>) -> R) -> R {
    work(&mut Context::new(Timestamp(1), sink, &mut Stats::default(), &mut Rng::new(0)))
}

fn engine(hash_seed: u64) -> Engine {
    Engine::new(EngineOptions { databases: 2, in_cluster: false, hash_seed })
}

fn slots() -> Vec<Slot> {
    (0..TAGS).map(|tag| Slot::of_key(tag.to_string().as_bytes())).collect()
}

fn apply(copy: &Engine, records: &[u8]) {
    assert_eq!(with_context(&NoEffects, |cx| copy.apply(cx, records)), Ok(records.len()));
}

#[test]
fn slots_that_change_during_parallel_rounds_arrive_whole() {
    for seed in 0..4 {
        let [source, copy] = [seed, seed + 1].map(engine);
        let log = EffectLog::default();
        let writer = Writer::new(&source, &log);
        let mut rng = Rng::new(seed);
        writer.push(&mut rng, 2_000, 6_000);
        log.set_capacity(usize::MAX);
        let mut walker = Walker::new(slots(), log.end(), Workers::new(8));
        walker.has_digests = true;
        let mut unchecked = slots();
        let mut most_at_once = 0;
        while !walker.is_done() {
            // Otherwise the workers find the records themselves.
            if rng.below(2) == 0 {
                apply(&copy, &walker.follow(&log, log.tip(), u64::MAX, drop).unwrap());
            }
            let round = thread::scope(|scope| {
                scope.spawn(|| writer.push(&mut rng, 200, 20));
                walker.read(&source, &log, QUOTA).unwrap()
            });
            for records in &round.records {
                apply(&copy, records);
            }
            for sum in round.sums {
                assert_eq!(copy.digest_excerpt(sum.slot, sum.excerpt.as_ref()), sum.found, "seed {seed}");
                unchecked.retain(|slot| *slot != sum.slot);
            }
            most_at_once = most_at_once.max(walker.in_progress().count());
        }
        apply(&copy, &walker.follow(&log, log.end(), u64::MAX, drop).unwrap());
        assert_eq!(copy.digest(Timestamp(1)), source.digest(Timestamp(1)), "seed {seed}");
        assert_eq!(unchecked, []);
        assert_eq!(walker.take_copied().len(), TAGS);
        assert!((2..=8).contains(&most_at_once), "{most_at_once} slots were in progress");
    }
}

#[test]
fn huge_elements_are_buffered_one_at_a_time() {
    const HUGE: usize = 3 * 1024 * 1024;
    let source = engine(1);
    let log = EffectLog::default();
    for tag in 0..8 {
        Writer::new(&source, &log).run(0, DataCommand::RPush, &tag.to_string(), HUGE);
    }
    let mut walker = Walker::new(slots(), log.end(), Workers::new(64));
    let copy = engine(2);
    while !walker.is_done() {
        // As after a run of small keys.
        walker.width = 64;
        let round = walker.read(&source, &log, QUOTA).unwrap();
        assert!(round.records.iter().map(Bytes::len).sum::<usize>() < 2 * HUGE);
        for records in &round.records {
            apply(&copy, records);
        }
    }
    assert_eq!(copy.digest(Timestamp(1)), source.digest(Timestamp(1)));
    assert_eq!(walker.keys(), 8);
}
