//! `redis-cli --cluster reshard`, which moves one slot at a time.

use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use super::Bench;
use super::migration::{SHORT_STRINGS, beside_writes};
use crate::cluster;
use crate::server::{Server, output};

const SLOTS: u16 = 1_000;
const KEYS_PER_SLOT: usize = 200;

pub(super) fn run(bench: &Bench) -> io::Result<()> {
    bench.measure(["reshard"], "s", &bench.specs, |spec| {
        let nodes = cluster::start(spec, &bench.both_cpus, 3, 1)?;
        let keys = fill(&nodes[0], SLOTS)?;
        let (duration, _) = beside_writes(&nodes[0], SHORT_STRINGS, &keys, true, || reshard(&nodes, SLOTS))?;
        nodes[1].wait_for("DBSIZE", |size| size == keys.len().to_string())?;
        Ok([duration.as_secs_f64()])
    })
}

/// Stores about 200 keys in each of the first `slots` slots. Returns the keys.
pub(super) fn fill(source: &Server, slots: u16) -> io::Result<Vec<String>> {
    let mut keys = Vec::new();
    for number in 0..KEYS_PER_SLOT * usize::from(SLOT_COUNT) {
        let key = format!("key:{number}");
        if Slot::of_key(key.as_bytes()).number() < slots {
            keys.push(key);
        }
    }
    let value = "x".repeat(100);
    source.fill(keys.iter().map(|key| format!("SET {key} {value}")))?;
    Ok(keys)
}

/// Moves the first `slots` slots from the first node to the second.
pub(super) fn reshard(nodes: &[Server], slots: u16) -> io::Result<Duration> {
    let from = nodes[0].ask("CLUSTER MYID")?;
    let to = nodes[1].ask("CLUSTER MYID")?;
    let began = Instant::now();
    output(
        Command::new("redis-cli")
            .args(["--cluster", "reshard", &format!("127.0.0.1:{}", nodes[0].port), "--cluster-yes"])
            .args(["--cluster-from", &from, "--cluster-to", &to, "--cluster-slots", &slots.to_string()]),
    )?;
    Ok(began.elapsed())
}
