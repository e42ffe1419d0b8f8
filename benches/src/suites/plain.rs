//! What a client without cluster support gets: its outage in a failover, and the cost of forwarding its requests.

use std::time::Instant;
use std::{io, thread};

use nuthatch_harness::{Peer, Shape, wait_until};

use super::requests::get16;
use super::{Bench, peer};
use crate::cluster;
use crate::load::Target;
use crate::server::{Server, ServerSpec, connect};

/// Sentinel detects a failure about as quickly as Nuthatch does by default; its own default is 30 s.
const SENTINEL_TIMEOUTS: &str =
    "sentinel down-after-milliseconds mymaster 500\nsentinel failover-timeout mymaster 2000\n";

pub(super) fn failover(bench: &Bench) -> io::Result<()> {
    bench.measure(["kill-sentinel", "kill-proxy"], "ms", &[kill_valkey, kill_nuthatch], |kill| kill(bench))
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
    time_to_write(Instant::now(), find)?;
    let killed = Instant::now();
    primary.kill()?;
    Ok([time_to_write(killed, find)?; 2])
}

fn kill_nuthatch(bench: &Bench) -> io::Result<[f64; 2]> {
    let spec = bench
        .subject()
        .with("--cluster-enabled yes --cluster-layout single --proxy-port {port1} --sentinel-port {port2}");
    let first = Server::start(&spec, &bench.both_cpus)?;
    let seed = format!("127.0.0.1:{}", first.port);
    let join = || Server::start(&spec.with(&format!("--join {seed}")), &bench.both_cpus);
    let mut nodes = [first, join()?, join()?];
    cluster::form(&nodes, Shape::Single(nodes.len()))?;
    let port = primary_port(nodes[0].port + 2);
    let primary = nodes.iter().position(|node| Some(node.port) == port);
    let primary = primary.ok_or_else(|| nodes[0].error("the nodes did not form a replicated shard"))?;
    let survivor = nodes[(primary + 1) % nodes.len()].port;
    let (by_sentinel, by_proxy) = (move || primary_port(survivor + 2), move || Some(survivor + 1));
    time_to_write(Instant::now(), by_sentinel)?;
    time_to_write(Instant::now(), by_proxy)?;
    let killed = Instant::now();
    nodes[primary].kill()?;
    let proxied = thread::spawn(move || time_to_write(killed, by_proxy));
    Ok([
        time_to_write(killed, by_sentinel)?,
        proxied.join().map_err(|_| io::Error::other("a client panicked"))??,
    ])
}

fn primary_port(sentinel: u16) -> Option<u16> {
    let reply = connect(sentinel).ok()?.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").ok()?;
    reply.as_elements()?.get(1)?.as_text()?.parse().ok()
}

/// Finds the server, connects and writes, until a write is acknowledged. Returns the milliseconds since `began`.
fn time_to_write(began: Instant, find: impl Fn() -> Option<u16>) -> io::Result<f64> {
    let write = || connect(find()?).ok()?.ask("INCR writes").ok()?.as_integer();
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
