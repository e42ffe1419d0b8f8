//! A slot migration: how long it takes, and what a writing client notices.
//!
//! The first of two primaries gives half of its slots to the second. A run fails if the client gets an error, if a key or an
//! acknowledged write is missing afterwards, or if a handover pauses clients for longer than the manual allows.

use std::time::{Duration, Instant};
use std::{io, thread};

use nuthatch_client::nodes::Member;
use nuthatch_client::{Client, Slot};
use nuthatch_proto::slot::SLOT_COUNT;

use super::Bench;
use crate::cluster;
use crate::server::{Server, ServerSpec};

const MOVED_SLOTS: u16 = SLOT_COUNT / 4;
const BATCH: usize = 10;
const BATCH_INTERVAL: Duration = Duration::from_millis(2);
const PAUSE_MAX_MS: f64 = 250.0;

/// The data that moves, as the commands that write, read and count its items.
#[derive(Clone, Copy)]
pub(super) struct Data {
    write: &'static str,
    read: &'static str,
    count: &'static str,
    size: usize,
}

pub(super) const STRINGS: Data = Data { write: "SET", read: "GET", count: "DBSIZE", size: 1024 };
pub(super) const SHORT_STRINGS: Data = Data { size: 100, ..STRINGS };
/// The key is in slot 3300, which moves.
pub(super) const HASH: Data = Data { write: "HSET b", read: "HGET b", count: "HLEN b", size: 200 };

pub(super) fn run(bench: &Bench) -> io::Result<()> {
    let specs = &bench.specs;
    bench.measure(["idle-duration"], "ms", specs, |spec| Ok([measure(bench, spec, STRINGS, false)?[0]]))?;
    let names = ["duration", "batch-p99", "batch-slowest", "handover-pause"];
    bench.measure(names, "ms", specs, |spec| measure(bench, spec, STRINGS, true))?;
    bench.measure(["hash-duration", "hash-batch-slowest"], "ms", specs, |spec| {
        measure(bench, spec, HASH, true).map(|[duration, _, slowest, _]| [duration, slowest])
    })
}

/// The migration's duration, the 99th percentile and the maximum of a batch, and the handover pause, in milliseconds.
fn measure(bench: &Bench, spec: &ServerSpec, data: Data, has_client: bool) -> io::Result<[f64; 4]> {
    let nodes = cluster::start(spec, &bench.both_cpus, 2, 0)?;
    let (source, target) = (&nodes[0], &nodes[1]);
    let keys = fill(source, data, bench.options.memkeys)?;
    let (duration, mut latencies) =
        beside_writes(source, data, &keys, has_client, || migrate(source, target, Duration::ZERO))?;
    // The source may free its copy later, and redirects questions about the hash.
    let left = || source.ask(data.count).ok().and_then(|count| count.parse().ok()).unwrap_or(0_usize);
    target
        .wait_for(data.count, |count| count.parse().is_ok_and(|count: usize| count + left() == keys.len()))?;
    let log = source.log();
    let pauses = log.split_whitespace().filter_map(|word| word.strip_prefix("paused_ms=")?.parse().ok());
    let pause = pauses.fold(f64::NAN, f64::max);
    if pause > PAUSE_MAX_MS {
        return Err(source.error(&format!("a handover paused clients for {pause} ms")));
    }
    latencies.sort_by(f64::total_cmp);
    let percentile = |percent| {
        latencies.get(latencies.len().saturating_sub(1) * percent / 100).copied().unwrap_or(f64::NAN)
    };
    Ok([duration.as_secs_f64() * 1e3, percentile(99_usize), percentile(100), pause])
}

/// Stores those of so many items whose names hash to the first of two shards. Returns their names.
pub(super) fn fill(source: &Server, data: Data, items: usize) -> io::Result<Vec<String>> {
    let keys = (0..items).map(|number| format!("key:{number}"));
    let keys: Vec<_> = keys.filter(|key| Slot::of_key(key.as_bytes()).number() < SLOT_COUNT / 2).collect();
    let value = "x".repeat(data.size);
    source.fill(keys.iter().map(|key| format!("{} {key} {value}", data.write)))?;
    // A migration yields to recent clients, such as the one that filled the node.
    thread::sleep(Duration::from_secs(2));
    Ok(keys)
}

/// Runs `mover`, beside a client that overwrites the items if `has_client`. Returns its result and the client's latencies.
pub(super) fn beside_writes(
    source: &Server,
    data: Data,
    keys: &[String],
    has_client: bool,
    mover: impl FnOnce() -> io::Result<Duration> + Send,
) -> io::Result<(Duration, Vec<f64>)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let builder = Client::builder([format!("127.0.0.1:{}", source.port)]).deadline(nuthatch_harness::TIMEOUT);
    let client = runtime
        .block_on(builder.stall_timeout(nuthatch_harness::TIMEOUT).connect())
        .map_err(io::Error::other)?;
    let (duration, latencies) = thread::scope(|scope| {
        let mover = scope.spawn(mover);
        let latencies = runtime.block_on(write(&client, data, keys, || has_client && !mover.is_finished()));
        (mover.join().map_err(|_| source.error("the migration's thread panicked")), latencies)
    });
    Ok((duration??, latencies.map_err(|error| source.error(&error.to_string()))?))
}

/// Moves the slots, and pauses for so long between two looks at the result.
pub(super) fn migrate(source: &Server, target: &Server, pause: Duration) -> io::Result<Duration> {
    let (id, last, began) = (target.ask("CLUSTER MYID")?, MOVED_SLOTS - 1, Instant::now());
    if let Err(error) = source.ask(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 {last} NODE {id}")) {
        // Redis has another command for it.
        target.ask(&format!("CLUSTER MIGRATION IMPORT 0 {last}")).map_err(|_| error)?;
    }
    let has_all = |member: &Member| {
        member.id == id && member.slots().count() == usize::from(SLOT_COUNT / 2 + MOVED_SLOTS)
    };
    source.wait_for("CLUSTER NODES", |reply| {
        let is_done = Member::parse_all(reply).is_some_and(|all| all.iter().any(has_all));
        if !is_done {
            thread::sleep(pause);
        }
        is_done
    })?;
    Ok(began.elapsed())
}

/// Overwrites the items in turn with numbered values, and then reads them back. Returns the milliseconds of each batch.
async fn write(
    client: &Client,
    data: Data,
    keys: &[String],
    goes_on: impl Fn() -> bool,
) -> Result<Vec<f64>, Box<dyn std::error::Error>> {
    let (key, value) = (|n: usize| keys[n % keys.len()].as_str(), |n: usize| format!("{n:x<0$}", data.size));
    let (mut latencies, mut written, mut ticks) = (Vec::new(), 0, tokio::time::interval(BATCH_INTERVAL));
    while goes_on() {
        ticks.tick().await;
        let (mut batch, began) = (client.pipeline(), Instant::now());
        for n in written..written + BATCH {
            batch.command(&data.write.split(' ').chain([key(n), &value(n)]).collect::<Vec<_>>());
        }
        batch.run().await.into_iter().try_for_each(|reply| reply.map(drop))?;
        latencies.push(began.elapsed().as_secs_f64() * 1e3);
        written += BATCH;
    }
    for n in written.saturating_sub(keys.len())..written {
        let found = client.command(&data.read.split(' ').chain([key(n)]).collect::<Vec<_>>()).await?;
        if found.as_text() != Some(&value(n)) {
            return Err(format!("the write to {} was lost", key(n)).into());
        }
    }
    Ok(latencies)
}
