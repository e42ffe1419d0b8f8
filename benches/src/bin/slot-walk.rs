//! How long a slot is locked while it is copied to where it moves, in this process.
//!
//! A slot of many keys, and large values of each type, are walked through and applied to another engine. Printed is for
//! each how long a piece took to take, which is done under the slot's lock: the median, the longest but one in a hundred, and
//! the longest, in which other work on the machine shows; how fast both sides are; and the longest step of comparing the two
//! by digests, under that lock too.
#![expect(clippy::print_stdout, reason = "a report is what this program is for")]

use std::convert::Infallible;
use std::time::{Duration, Instant};

use clap::Parser;
use nuthatch_benches::local::{self, Requests, Thread};
use nuthatch_benches::workload::{element, value};
use nuthatch_engine::{Audit, Context, Engine, NoEffects, Rng, Stats};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Walks through slots.
#[derive(Parser)]
struct Options {
    /// Keys of the slot, or elements of the value.
    #[arg(long, default_value_t = 1_000_000)]
    elements: usize,
    /// Bytes in a value.
    #[arg(long, default_value_t = 64)]
    size: usize,
}

/// Adds the request that adds an element, given its name and a value.
type Make = fn(&mut Requests, &[u8], &[u8]);

const CASES: [(&str, Make); 6] = [
    ("keys", |to, name, value| to.push(&[b"SET", &[b"{t}", name].concat(), value])),
    ("hash", |to, name, value| to.push(&[b"HSET", b"{t}", name, value])),
    ("set", |to, name, _| to.push(&[b"SADD", b"{t}", name])),
    ("sorted set", |to, name, _| to.push(&[b"ZADD", b"{t}", &name[name.len() - 6..], name])),
    ("list", |to, _, value| to.push(&[b"RPUSH", b"{t}", value])),
    ("string", |to, _, value| to.push(&[b"APPEND", b"{t}", value])),
];

fn main() {
    let options = Options::parse();
    println!("{} elements, values of {} B; times in microseconds", options.elements, options.size);
    println!("{:<11} pieces   median      p99  longest   digest  taken MB/s  applied MB/s", "");
    for (name, make) in CASES {
        let (source, target) = (local::engine(), local::engine());
        fill(&source, &options, make);
        let (mut taken, mut applied, mut bytes) = (Vec::new(), Duration::ZERO, 0);
        let mut walk = source.walk([Slot::of_key(b"t")]);
        let mut records = Vec::new();
        while !walk.is_whole() {
            let begun = Instant::now();
            let Ok(_) = source.walk_on(&mut walk, &mut records, || (), |_, (), _| Ok::<_, Infallible>(()));
            taken.push(begun.elapsed());
            applied += apply(&target, &records);
            bytes += records.len();
            records.clear();
        }
        let digested = audit(&source, &target);
        let all: Duration = taken.iter().sum();
        taken.sort_unstable();
        let at = |percent: usize| taken[(taken.len() - 1) * percent / 100].as_micros();
        let rate = |time: Duration| bytes as f64 / 1e6 / time.as_secs_f64();
        println!(
            "{name:<11} {:6} {:8} {:8} {:8} {:8} {:11.0} {:13.0}",
            taken.len(),
            at(50),
            at(99),
            at(100),
            digested.as_micros(),
            rate(all),
            rate(applied),
        );
    }
}

/// Compares the two; how long the longest step took.
fn audit(source: &Engine, target: &Engine) -> Duration {
    let (mut audit, mut longest) = (Audit::new([Slot::of_key(b"t")]), Duration::ZERO);
    while let Some((sum, locked)) = source.audit_on(&mut audit, Instant::now) {
        longest = longest.max(locked.elapsed());
        assert_eq!(target.digest_excerpt(sum.slot, sum.excerpt.as_ref()), sum.found);
    }
    longest
}

fn fill(engine: &Engine, options: &Options, make: Make) {
    let (mut thread, value) = (Thread::default(), value(options.size));
    for first in (0..options.elements).step_by(100_000) {
        let mut requests = Requests::default();
        let last = options.elements.min(first + 100_000);
        (first..last).for_each(|number| make(&mut requests, &element(number), &value));
        thread.run_all(engine, &requests);
    }
}

/// Applies records; how long that took.
fn apply(engine: &Engine, records: &[u8]) -> Duration {
    let (mut stats, mut rng) = (Stats::default(), Rng::new(1));
    let mut cx = Context::new(Timestamp(1_000), &NoEffects, &mut stats, &mut rng);
    let begun = Instant::now();
    let applied = engine.apply(&mut cx, records);
    let time = begun.elapsed();
    assert_eq!(applied, Ok(records.len()));
    time
}
