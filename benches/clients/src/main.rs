//! Compares nuthatch-client with redis-rs and fred, against servers that it starts.
//!
//! `client-comparison cpu BINARY [REQUESTS]` measures this process's CPU time per GET.
//! `client-comparison failover BINARY` pauses one of three primaries under paced writes.

mod clients;

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use clients::{Client, NAMES};
use nuthatch_harness::{Server, eventually};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

const ROUNDS: usize = 5;
const VALUE_BYTES: usize = 100;
/// One key of each shard. The first shard has the replica.
const KEYS: [&str; 3] = ["b", "c", "a"];
const CALLERS_PER_SHARD: usize = 16;
const PACE: Duration = Duration::from_millis(10);
const BASELINE: Duration = Duration::from_secs(2);
/// How long the load goes on after the promotion.
const AFTERMATH: Duration = Duration::from_secs(4);

fn main() -> Outcome<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["cpu", binary] => cpu(binary, 30_000),
        ["cpu", binary, requests] => cpu(binary, requests.parse()?),
        ["failover", binary] => {
            println!("client           rate of the other shards   first answer after the promotion");
            NAMES.iter().try_for_each(|name| failover(binary, name))
        }
        _ => Err("usage: client-comparison cpu BINARY [REQUESTS] | failover BINARY".into()),
    }
}

/// No workers stands for the current-thread runtime.
fn runtime(workers: usize) -> Outcome<Runtime> {
    let mut builder = if workers == 0 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    Ok(builder.worker_threads(workers.max(1)).enable_all().build()?)
}

/// Three primaries, and the first one's replica.
fn cluster(binary: &str) -> [Server; 4] {
    let nodes = [(); 4].map(|()| Server::start(binary, &["--io-threads", "1"]));
    for (node, range) in nodes.iter().zip(["0 5460", "5461 10922", "10923 16383"]) {
        node.ok(&format!("CLUSTER ADDSLOTSRANGE {range}"));
    }
    nodes[1..].iter().for_each(|node| node.meet(&nodes[0]));
    nodes[3].replicate(&nodes[0]);
    let replica = nodes[3].id();
    eventually("the cluster can lose a node", || {
        nodes.iter().all(|node| {
            node.cluster_info("cluster_state") == "ok"
                && node.cluster_info("cluster_metadata_voters") == "3"
                && node.command("CLUSTER SLOTS").contains(&replica)
        })
    });
    nodes
}

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Microseconds of CPU time per GET.
async fn measure(client: &Client, tasks: usize, requests: usize) -> Outcome<f64> {
    let (each, begun, mut running) = (requests.div_ceil(tasks), cpu_seconds(), JoinSet::<Outcome<()>>::new());
    for task in 0..tasks {
        let mut client = client.clone();
        running.spawn(async move {
            for request in 0..each {
                assert_eq!(client.get(KEYS[(task + request) % KEYS.len()]).await?, VALUE_BYTES);
            }
            Ok(())
        });
    }
    running.join_all().await.into_iter().collect::<Outcome<()>>()?;
    Ok((cpu_seconds() - begun) * 1e6 / (each * tasks) as f64)
}

fn cpu(binary: &str, requests: usize) -> Outcome<()> {
    let (standalone, nodes) = (Server::standalone(binary, &["--io-threads", "1"]), cluster(binary));
    println!("µs of client CPU per GET, median of {ROUNDS} rounds; ratio to the better of the other two");
    println!("server      runtime    tasks {:>16} {:>9} {:>9}  ratio", NAMES[0], NAMES[1], NAMES[2]);
    for (server, port) in [("standalone", standalone.port), ("cluster", nodes[0].port)] {
        for (label, workers) in [("1 thread", 0), ("2 workers", 2)] {
            runtime(workers)?.block_on(async {
                let mut clients = Vec::new();
                for name in NAMES {
                    let mut client = Client::connect(name, port, server == "cluster", None).await?;
                    for key in KEYS {
                        client.set(key, &"x".repeat(VALUE_BYTES)).await?;
                    }
                    clients.push(client);
                }
                for (tasks, requests) in [(1, requests / 4), (16, requests), (256, requests * 2)] {
                    let mut costs = [[0.0; ROUNDS]; 3];
                    for (round, client) in
                        (0..ROUNDS).flat_map(|round| (0..3).map(move |at| (round, (at + round) % 3)))
                    {
                        costs[client][round] = measure(&clients[client], tasks, requests).await?;
                    }
                    costs.iter_mut().for_each(|costs| costs.sort_by(f64::total_cmp));
                    let [ours, redis, fred] = costs.map(|costs| costs[ROUNDS / 2]);
                    let ratio = ours / redis.min(fred);
                    println!(
                        "{server:11} {label:10} {tasks:5} {ours:16.2} {redis:9.2} {fred:9.2} {ratio:6.2}"
                    );
                }
                Outcome::Ok(())
            })?;
        }
    }
    Ok(())
}

fn failover(binary: &str, name: &str) -> Outcome<()> {
    let (nodes, runtime) = (cluster(binary), runtime(2)?);
    let client =
        runtime.block_on(Client::connect(name, nodes[1].port, true, Some(Duration::from_secs(1))))?;
    let successes: Arc<Mutex<Vec<(usize, Instant)>>> = Arc::default();
    for shard in (0..KEYS.len()).cycle().take(KEYS.len() * CALLERS_PER_SHARD) {
        let (mut client, successes) = (client.clone(), Arc::clone(&successes));
        runtime.spawn(async move {
            let mut ticks = interval(PACE);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
            loop {
                ticks.tick().await;
                if client.set(KEYS[shard], "x").await.is_ok() {
                    successes.lock().expect("no panic").push((shard, Instant::now()));
                }
            }
        });
    }
    thread::sleep(BASELINE + BASELINE / 2);
    let mut replica = nodes[3].connect();
    nodes[0].signal("STOP");
    let stopped = Instant::now();
    let promoted = loop {
        let asked = Instant::now();
        if replica.call(&["SET", KEYS[0], "x"])?.as_error().is_none() {
            break asked;
        }
        if asked - stopped > nuthatch_harness::TIMEOUT {
            return Err("the replica was not promoted".into());
        }
        thread::sleep(Duration::from_millis(2));
    };
    thread::sleep(AFTERMATH);
    drop(runtime);

    let successes = successes.lock().expect("no panic");
    let rate = |from: Instant, to: Instant| {
        successes.iter().filter(|(shard, at)| *shard != 0 && (from..to).contains(at)).count() as f64
            / (to - from).as_secs_f64()
    };
    let kept = 100.0 * rate(stopped, promoted + AFTERMATH) / rate(stopped - BASELINE, stopped);
    let first = successes.iter().find(|(shard, at)| *shard == 0 && *at > promoted);
    let first = first.map_or(format!("none in {} s", AFTERMATH.as_secs()), |(_, at)| {
        format!("{} ms", (*at - promoted).as_millis())
    });
    println!("{name:16} {kept:22.1} %   {first}");
    Ok(())
}
