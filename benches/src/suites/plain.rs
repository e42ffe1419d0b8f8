//! What a client without cluster support gets: its outage in a failover, and the cost of forwarding its requests.

use std::cell::Cell;
use std::io::Read;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

use nuthatch_harness::{Cluster, Peer, Shape, wait_until};

use super::requests::get16;
use super::{Bench, peer};
use crate::cluster;
use crate::load::{SET, Target, scenario};
use crate::server::{Server, ServerSpec, connect, cpu_nanoseconds};
use crate::workload::request;

/// Sentinel detects a failure about as quickly as Nuthatch does by default; its own default is 30 s.
const SENTINEL_TIMEOUTS: &str =
    "sentinel down-after-milliseconds mymaster 500\nsentinel failover-timeout mymaster 2000\n";

pub(super) fn failover(bench: &Bench) -> io::Result<()> {
    let single = Shape::Single(3);
    let sharded = Shape::Sharded { shards: 3, replicas: 3 };
    let errors = Cell::new(None);
    let kill = |shape, leads_raft| -> io::Result<[f64; 2]> {
        let (outages, count) = kill_nuthatch(bench, shape, leads_raft)?;
        errors.set(Some(errors.get().unwrap_or(0) + count));
        Ok(outages)
    };
    bench.measure(["kill-sentinel", "kill-proxy"], "ms", &[true, false], |&is_peer| {
        if is_peer { kill_valkey(bench) } else { kill(single, true) }
    })?;
    for (name, shape, leads_raft) in [
        ("kill-proxy-nonleader", single, false),
        ("kill-sharded", sharded, true),
        ("kill-sharded-nonleader", sharded, false),
    ] {
        bench.measure([name], "ms", &[true, false], |&is_peer| {
            Ok([if is_peer { f64::NAN } else { kill(shape, leads_raft)?[1] }])
        })?;
    }
    if let Some(count) = errors.get() {
        bench.row("proxy-errors", "errors", vec![f64::NAN, f64::from(count)]);
    }
    Ok(())
}

fn kill_valkey(bench: &Bench) -> io::Result<[f64; 2]> {
    let start = |spec: &ServerSpec| Server::start(spec, &bench.both_cpus);
    let spec = peer("Valkey", Peer::Valkey)?.with("--repl-diskless-sync-delay 0");
    let mut primary = start(&spec)?;
    let replica = spec.with(&format!("--replicaof 127.0.0.1 {}", primary.port));
    let replicas = [start(&replica)?, start(&replica)?];
    replicas.iter().try_for_each(cluster::wait_for_sync)?;
    let mut sentinel = ServerSpec::new("Sentinel", &spec.command[0])
        .with("{dir}/config --sentinel --port {port} --bind 127.0.0.1");
    sentinel.config = format!("sentinel monitor mymaster 127.0.0.1 {} 2\n{SENTINEL_TIMEOUTS}", primary.port);
    let sentinels = [start(&sentinel)?, start(&sentinel)?, start(&sentinel)?];
    for sentinel in &sentinels {
        sentinel.wait_for("INFO sentinel", |info| info.contains("slaves=2,sentinels=3"))?;
    }
    let find = || primary_port(sentinels[0].port);
    time_to_write(Instant::now(), "INCR writes", find)?;
    let killed = Instant::now();
    primary.kill()?;
    Ok([time_to_write(killed, "INCR writes", find)?; 2])
}

fn start_nuthatch(bench: &Bench, shape: Shape) -> io::Result<Vec<Server>> {
    let spec = bench.subject().with("--proxy-port {port1} --sentinel-port {port2}");
    if let Shape::Sharded { shards, replicas } = shape {
        return cluster::start(&spec, &bench.both_cpus, shards, replicas / shards);
    }
    start_single(&spec, &bench.both_cpus)
}

/// A primary and then its two replicas.
fn start_single(spec: &ServerSpec, cpus: &str) -> io::Result<Vec<Server>> {
    let spec = spec.with("--cluster-enabled yes --cluster-layout single");
    let first = Server::start(&spec, cpus)?;
    let seed = format!("127.0.0.1:{}", first.port);
    let join = || Server::start(&spec.with(&format!("--join {seed}")), cpus);
    let nodes = vec![first, join()?, join()?];
    cluster::form(&nodes, Shape::Single(3))?;
    Ok(nodes)
}

/// Returns the index of a primary that leads Raft, or of one that does not.
fn choose_victim(nodes: &[Server], leads_raft: bool) -> io::Result<usize> {
    let fits = |node: &Server| {
        connect(node.port).is_ok_and(|mut connection| {
            connection.run("CLIENT CAPA cluster");
            let field = format!("cluster_metadata_leader:{}", connection.query("CLUSTER MYID"));
            connection.run("CLUSTER INFO").as_text().is_some_and(|info| info.contains(&field)) == leads_raft
        })
    };
    let victim = nodes.iter().position(fits).ok_or_else(|| nodes[0].error("Raft has no leader"))?;
    if !nodes[victim].ask("INFO replication")?.contains("role:master") {
        let addresses = nodes.iter().map(|node| SocketAddr::from(([127, 0, 0, 1], node.port)));
        let cluster = Cluster::new(addresses.collect());
        cluster.fail_over(victim);
        cluster.settle();
    }
    fits(&nodes[victim]).then_some(victim).ok_or_else(|| nodes[0].error("the Raft leader has changed"))
}

/// Returns the outages through Sentinel and a proxy port, and the errors of a client that stays on that port.
fn kill_nuthatch(bench: &Bench, shape: Shape, leads_raft: bool) -> io::Result<([f64; 2], u32)> {
    let mut nodes = start_nuthatch(bench, shape)?;
    let victim = choose_victim(&nodes, leads_raft)?;
    let write = (0..100).map(|key| format!("INCR {key}")).find(|write| nodes[victim].ask(write).is_ok());
    let write = &write.ok_or_else(|| nodes[victim].error("the primary takes no write"))?;
    let survivor = nodes[(victim + 1) % nodes.len()].port;
    let is_done = AtomicBool::new(false);
    let panicked = |_| io::Error::other("a client panicked");
    thread::scope(|scope| {
        let errors = scope.spawn(|| count_errors(survivor + 1, write, &is_done));
        thread::sleep(Duration::from_secs(1));
        let killed = Instant::now();
        let outages = nodes[victim].kill().and_then(|()| {
            let proxied = scope.spawn(move || time_to_write(killed, write, || Some(survivor + 1)));
            Ok([
                time_to_write(killed, write, || primary_port(survivor + 2))?,
                proxied.join().map_err(panicked)??,
            ])
        });
        is_done.store(true, Ordering::Relaxed);
        Ok((outages?, errors.join().map_err(panicked)??))
    })
}

/// Writes without a pause, and counts error replies and lost connections.
fn count_errors(port: u16, write: &str, is_done: &AtomicBool) -> io::Result<u32> {
    let mut connection = connect(port)?;
    let mut errors = 0;
    while !is_done.load(Ordering::Relaxed) {
        if !connection.ask(write).is_ok_and(|reply| reply.as_integer().is_some()) {
            errors += 1;
            connection = connect(port)?;
        }
    }
    Ok(errors)
}

fn primary_port(sentinel: u16) -> Option<u16> {
    let reply = connect(sentinel).ok()?.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").ok()?;
    reply.as_elements()?.get(1)?.as_text()?.parse().ok()
}

/// Finds the server, connects and writes, until a write is acknowledged. Returns the milliseconds since `began`.
fn time_to_write(began: Instant, line: &str, find: impl Fn() -> Option<u16>) -> io::Result<f64> {
    let write = || connect(find()?).ok()?.ask(line).ok()?.as_integer();
    let in_time = wait_until(|| write().is_some());
    in_time
        .then(|| began.elapsed().as_secs_f64() * 1e3)
        .ok_or_else(|| io::Error::other("no write was acknowledged"))
}

pub(super) fn proxy(bench: &Bench) -> io::Result<()> {
    for (name, shards, has_peer) in
        [("direct-1-shard", 1, false), ("direct-3-shards", 3, false), ("twemproxy-3-shards", 3, true)]
    {
        if !bench.wants(&[name]) {
            continue;
        }
        let nodes = cluster::start(&bench.subject().with("--proxy-port {port1}"), &bench.one_cpu, shards, 1)?;
        // A replica owns no slot, so it forwards every request.
        let forwarded = Target { nodes: &nodes, port: nodes[shards].port + 1, flags: "" };
        let peers = has_peer.then(|| twemproxy(bench, shards)).transpose()?;
        let baseline = match &peers {
            Some(nodes) => Target { nodes, port: nodes[shards].port, flags: "" },
            None => Target { nodes: &nodes, ..Target::direct(&nodes[..shards]) },
        };
        bench.load(&[baseline, forwarded], &get16(name))?;
    }
    forwarded_writes(bench)?;
    bench.measure(["fan-out-50"], "µs", &[true, false], |&is_baseline| {
        let has_other_build = is_baseline && bench.options.baseline.is_some();
        let spec = if has_other_build { &bench.specs[0] } else { bench.subject() };
        let nodes = start_single(&spec.with("--proxy-port {port1}"), &bench.one_cpu)?;
        let port = if is_baseline && !has_other_build { nodes[0].port } else { nodes[1].port + 1 };
        Ok([fan_out(&nodes, port)?])
    })
}

/// The microseconds of CPU per message, with a publisher and its subscribers on one port.
fn fan_out(nodes: &[Server], port: u16) -> io::Result<f64> {
    const SUBSCRIBERS: usize = 50;
    const DEPTH: usize = 16;
    const ROUNDS: usize = 2_000;
    let message = "m".repeat(100);
    let mut subscribers = Vec::new();
    for _ in 0..SUBSCRIBERS {
        let mut subscriber = connect(port)?;
        subscriber.ask("SUBSCRIBE news")?;
        subscribers.push(subscriber);
    }
    let mut publisher = connect(port)?;
    let requests = vec![vec!["PUBLISH", "news", &message]; DEPTH];
    let expected = request(&[b"message", b"news", message.as_bytes()]).repeat(DEPTH);
    let mut received = vec![0; expected.len()];
    let before = cpu_nanoseconds(nodes);
    for _ in 0..ROUNDS {
        publisher.ask_all(&requests)?;
        for subscriber in &subscribers {
            subscriber.stream().read_exact(&mut received)?;
            if received != expected {
                return Err(io::Error::other("a subscriber got other messages"));
            }
        }
    }
    Ok((cpu_nanoseconds(nodes) - before) as f64 / 1e3 / (ROUNDS * DEPTH) as f64)
}

/// Beside direct writes, or beside the forwarded ones of `--baseline`.
fn forwarded_writes(bench: &Bench) -> io::Result<()> {
    let scenarios = [
        scenario("forward-async-set16", SET, 16, 8.0).with("--cluster-durability async"),
        scenario("forward-insync-set1", SET, 1, 1.0),
        scenario("forward-insync-set16", SET, 16, 8.0),
    ];
    for scenario in scenarios.iter().filter(|scenario| bench.wants(&[scenario.name])) {
        let start = |spec: &ServerSpec| {
            cluster::start(&spec.with("--proxy-port {port1}").with(scenario.options), &bench.one_cpu, 1, 1)
        };
        let nodes = start(bench.subject())?;
        let others = bench.options.baseline.is_some().then(|| start(&bench.specs[0])).transpose()?;
        let baseline = match &others {
            Some(nodes) => Target { nodes, port: nodes[1].port + 1, flags: "" },
            None => Target { nodes: &nodes, port: nodes[0].port, flags: "" },
        };
        bench.load(&[baseline, Target { nodes: &nodes, port: nodes[1].port + 1, flags: "" }], scenario)?;
    }
    Ok(())
}

/// So many Valkey servers, and then the proxy before them.
fn twemproxy(bench: &Bench, shards: usize) -> io::Result<Vec<Server>> {
    let valkey = peer("Valkey", Peer::Valkey)?;
    let mut nodes =
        (0..shards).map(|_| Server::start(&valkey, &bench.one_cpu)).collect::<io::Result<Vec<_>>>()?;
    let mut proxy =
        ServerSpec::new("twemproxy", "nutcracker").with("-c {dir}/config -a 127.0.0.1 -s {port1}");
    proxy.config =
        "pool:\n  listen: 127.0.0.1:{port}\n  redis: true\n  hash: murmur\n  servers:\n".to_owned();
    proxy.config.extend(nodes.iter().map(|node| format!("   - 127.0.0.1:{}:1\n", node.port)));
    nodes.push(Server::start(&proxy, &bench.one_cpu)?);
    Ok(nodes)
}
