//! What a full cache holds and hits, with real JSON records and with random bytes of the same lengths.

use std::io;
use std::process::Command;
use std::slice;

use nuthatch_engine::Rng;

use super::look_aside::{Client, Item, MEMCACHED, look_up, memcached};
use super::{Bench, output};
use crate::load::median;
use crate::server::{Server, ServerSpec, cpu_nanoseconds};

const MEGABYTES: usize = 50;
const KEYS: usize = 500_000;
/// So many lookups warm the cache up, and as many are measured.
const LOOKUPS: usize = 750_000;
const PIPELINE: usize = 32;

pub(super) fn run(bench: &Bench) -> io::Result<()> {
    for (is_random, names) in [
        (false, ["records-per-key", "records-misses", "records-resident", "records-lookup"]),
        (true, ["random-per-key", "random-misses", "random-resident", "random-lookup"]),
    ] {
        if !bench.wants(&names) {
            continue;
        }
        let mut rng = Rng::new(1);
        let mut values = package_records()?;
        values.sort_by_cached_key(|_| rng.next_u64());
        let trace = zipf_trace(&mut rng);
        if is_random {
            values.iter_mut().flatten().for_each(|byte| *byte = rng.next_u64() as u8);
        }
        let specs = servers(bench);
        let mut runs = vec![Vec::new(); specs.len()];
        for _ in 0..bench.options.rounds {
            for (spec, runs) in specs.iter().zip(&mut runs) {
                runs.push(measure(bench, spec, &values, &trace)?);
            }
        }
        for (index, unit) in ["B", "%", "MiB", "µs"].into_iter().enumerate() {
            let medians = runs.iter().map(|runs| median(runs.iter().map(|run| run[index]).collect()));
            bench.row(names[index], unit, medians.collect());
        }
    }
    Ok(())
}

/// Each with its best policy for this trace.
fn servers(bench: &Bench) -> Vec<ServerSpec> {
    let limited = |spec: &ServerSpec| {
        let policy = if spec.command.iter().any(|word| word == "server") { "adaptive" } else { "lfu" };
        spec.with(&format!("--maxmemory {MEGABYTES}mb --maxmemory-policy allkeys-{policy}"))
    };
    let compressing = limited(bench.subject()).with("--value-compression yes");
    [memcached(MEGABYTES)].into_iter().chain(bench.specs.iter().map(limited)).chain([compressing]).collect()
}

/// Debian's package index, each record as a JSON object.
pub(super) fn package_records() -> io::Result<Vec<Vec<u8>>> {
    let index = output(Command::new("apt-cache").arg("dumpavail"))?;
    if index.trim().is_empty() {
        return Err(io::Error::other("the package index is empty: run apt-get update"));
    }
    let object = |record: &str| {
        let fields =
            record.lines().filter(|line| !line.starts_with(' ')).filter_map(|line| line.split_once(": "));
        let members: Vec<_> = fields.map(|(name, value)| format!("{name:?}: {value:?}")).collect();
        format!("{{{}}}", members.join(", ")).into_bytes()
    };
    Ok(index.trim().split("\n\n").map(object).collect())
}

pub(super) fn zipf_trace(rng: &mut Rng) -> Vec<usize> {
    let mut total = 0;
    let totals = Vec::from_iter((1..=KEYS).map(|rank| {
        total += (1e12 * (rank as f64).powf(-0.8)) as usize;
        total
    }));
    (0..2 * LOOKUPS)
        .map(|_| rng.below(total))
        .map(|drawn| totals.partition_point(|&up_to| up_to <= drawn))
        .collect()
}

fn measure(bench: &Bench, spec: &ServerSpec, values: &[Vec<u8>], trace: &[usize]) -> io::Result<[f64; 4]> {
    let is_memcached = spec.name == MEMCACHED;
    let server =
        if is_memcached { Server::spawn(spec, &bench.one_cpu) } else { Server::start(spec, &bench.one_cpu) }?;
    let mut client = Client::connect(&server)?;
    replay(&mut client, &trace[..LOOKUPS], values)?;
    let before = cpu_nanoseconds(slice::from_ref(&server));
    let misses = replay(&mut client, &trace[LOOKUPS..], values)?;
    let cpu = cpu_nanoseconds(slice::from_ref(&server)) - before;
    Ok([
        (MEGABYTES << 20) as f64 / client.count_keys()?,
        100.0 * misses as f64 / LOOKUPS as f64,
        server.resident_bytes() as f64 / f64::from(1 << 20),
        cpu as f64 / 1e3 / LOOKUPS as f64,
    ])
}

/// Returns the number of misses.
pub(super) fn replay(client: &mut Client, trace: &[usize], values: &[Vec<u8>]) -> io::Result<usize> {
    let item =
        |&key: &usize| Item { key: format!("key:{key:08}"), value: &values[key % values.len()], ttl: 0 };
    let mut misses = 0;
    for window in trace.chunks(PIPELINE) {
        misses += look_up(slice::from_mut(client), &[window.iter().map(item).collect()])?;
    }
    Ok(misses)
}
