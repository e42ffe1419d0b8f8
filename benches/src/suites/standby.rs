//! What a standby cluster costs its active cluster, how far it lags, and how long a switchover stops writes.

use std::io::{self, Write};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use nuthatch_engine::Rng;
use nuthatch_harness::SlowLink;
use nuthatch_proto::resp::encode_request;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use super::{Bench, output};
use crate::cluster;
use crate::server::{Server, connect, cpu_nanoseconds};

const ROUND_TRIP: Duration = Duration::from_millis(80);
const SHARDS: [usize; 2] = [3, 5];
const WRITES_PER_SECOND: usize = 20_000;
const SECONDS: usize = 5;
const CONNECTIONS: usize = 24;
const COSTS: [&str; 2] = ["standby-set1", "standby-set16"];
const TIMES: [&str; 3] = ["standby-lag-p50", "standby-lag-p99", "switchover-pause"];
/// A key of the first shard on both sides.
const PROBE: &str = "{06S}probe";

pub(super) fn run(bench: &Bench) -> io::Result<()> {
    if !bench.wants(&[&COSTS[..], &TIMES].concat()) {
        return Ok(());
    }
    let (link, spec) = (SlowLink::new(ROUND_TRIP)?, bench.subject().with("--cluster-announce-port {port1}"));
    let [active, standby] = SHARDS.map(|shards| cluster::start(&spec, &bench.both_cpus, shards, 1));
    let (active, standby) = (&active?[..], &standby?[..]);
    active.iter().chain(standby).try_for_each(|node| link.forward(node.port + 1, node.port))?;
    let [first, second] = [active, standby].map(|nodes| format!("127.0.0.1:{}", nodes[0].port + 1));
    let command = |words: &[&str]| output(Command::new(&spec.command[0]).arg("standby").args(words));
    let follow = || command(&["follow", &second, &first, "--replace"]);
    write(active, 16)?;
    bench.measure(COSTS, "µs", &[false, true], |&has_standby| {
        has_standby.then(follow).transpose()?;
        let costs = [write(active, 1)?, write(active, 16)?];
        for address in [&second, &first].into_iter().filter(|_| has_standby) {
            command(&["detach", address, "--yes"])?;
        }
        Ok(costs)
    })?;
    follow()?;
    bench.measure(TIMES, "ms", &[false, true], |&has_standby| {
        if !has_standby {
            return Ok([f64::NAN; 3]);
        }
        let lags = under_load(active, || lags(&active[0], &standby[0]))?;
        let report = under_load(active, || command(&["switchover", &second, "--json"]))?;
        let pause = report
            .split_once("\"pause_ms\":")
            .and_then(|(_, rest)| rest.split([',', '}']).next()?.trim().parse().ok());
        command(&["switchover", &first])?;
        Ok([lags[lags.len() / 2], lags[lags.len() * 99 / 100], pause.ok_or(io::ErrorKind::InvalidData)?])
    })
}

fn under_load<T>(active: &[Server], work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    thread::scope(|scope| {
        let (load, outcome) = (scope.spawn(|| write(active, 16)), work());
        load.join().map_err(|_| io::ErrorKind::Other)?.and(outcome)
    })
}

/// Writes at the fixed rate with that pipeline depth, and returns the microseconds of CPU per write on these nodes.
fn write(nodes: &[Server], depth: usize) -> io::Result<f64> {
    let (shards, mut rng) = (SHARDS[0], Rng::new(1));
    let mut requests = vec![Vec::new(); shards];
    for key in (0..WRITES_PER_SECOND * SECONDS).map(|number| format!("key:{number}")) {
        let (mut request, value) =
            (Vec::new(), String::from_iter((0..16).map(|_| format!("{:04x}", rng.below(1 << 16)))));
        encode_request(&mut request, &["SET", &key, &value]);
        requests[((Slot::of_key(key.as_bytes()).index() + 1) * shards - 1) / usize::from(SLOT_COUNT)]
            .push(request);
    }
    let mut pipelines = Vec::from_iter(requests.iter().map(|requests| requests.chunks_exact(depth).cycle()));
    let mut connections =
        (0..CONNECTIONS).map(|index| connect(nodes[index % shards].port)).collect::<io::Result<Vec<_>>>()?;
    let (before, began, mut sent) = (cpu_nanoseconds(nodes), Instant::now(), 0);
    while sent < WRITES_PER_SECOND * SECONDS {
        for (index, connection) in connections.iter_mut().enumerate() {
            connection.write_all(&pipelines[index % shards].next().unwrap_or_default().concat())?;
        }
        for connection in &mut connections {
            for _ in 0..depth {
                // The load goes on through a switchover.
                if let Some(error) =
                    connection.frame()?.as_error().filter(|error| !error.starts_with("READONLY"))
                {
                    return Err(nodes[0].error(error));
                }
            }
        }
        sent += CONNECTIONS * depth;
        thread::sleep(
            Duration::from_secs_f64(sent as f64 / WRITES_PER_SECOND as f64).saturating_sub(began.elapsed()),
        );
    }
    Ok((cpu_nanoseconds(nodes) - before) as f64 / 1e3 / sent as f64)
}

/// The milliseconds from the replies to writes until the standby shows them, ascending.
fn lags(active: &Server, standby: &Server) -> io::Result<Vec<f64>> {
    active.ask(&format!("SET {PROBE} 0"))?;
    standby.wait_for(&format!("GET {PROBE}"), |value| value == "0")?;
    let (mut writer, mut reader, began) = (connect(active.port)?, connect(standby.port)?, Instant::now());
    let (mut written, mut lags) = (Vec::new(), Vec::new());
    while began.elapsed().as_secs() < SECONDS as u64 || lags.len() < written.len() {
        if began.elapsed().as_secs() < SECONDS as u64 {
            writer.ask(&format!("INCR {PROBE}"))?.as_integer().ok_or_else(|| active.error("INCR failed"))?;
            written.push(Instant::now());
        } else if began.elapsed() > nuthatch_harness::TIMEOUT {
            return Err(standby.error("the writes do not arrive"));
        }
        let seen =
            reader.ask(&format!("GET {PROBE}"))?.as_text().and_then(|value| value.parse().ok()).unwrap_or(0);
        lags.extend(
            written.iter().take(seen).skip(lags.len()).map(|time| time.elapsed().as_secs_f64() * 1e3),
        );
        thread::sleep(Duration::from_millis(2));
    }
    lags.sort_by(f64::total_cmp);
    Ok(lags)
}
