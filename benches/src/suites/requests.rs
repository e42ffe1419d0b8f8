//! The cost of a request: standalone, in a cluster, and with persistence, TLS and other features.

use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, io, thread};

use nuthatch_tls::authority::{Authority, server_options};

use super::{Bench, output};
use crate::cluster;
use crate::load::{Data, GET, Load, SET, Scenario, Target, scenario};
use crate::server::{Server, ServerSpec, connect, cpu_nanoseconds};

const KEY: &str = "key:__rand_int__";
const MGET: &[&str] = &["MGET", KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY];
const XADD: &[&str] = &["XADD", "s", "MAXLEN", "~", "10000", "*", "sensor", "__rand_int__"];
const EVAL: &[&str] = &["EVAL", "return redis.call('GET', KEYS[1])", "1", KEY];
const LIMITER: &str = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end \
                       return {n <= tonumber(ARGV[1]) and 1 or 0, redis.call('PTTL', KEYS[1])}";

const SCENARIOS: [Scenario; 23] = [
    scenario("set1", SET, 1, 1.0),
    scenario("get1", GET, 1, 1.0).reading(Data::Strings),
    scenario("set16", SET, 16, 8.0),
    scenario("get16", GET, 16, 8.0).reading(Data::Strings),
    scenario("set64", SET, 64, 12.0),
    scenario("get64", GET, 64, 12.0).reading(Data::Strings),
    scenario("incr16", &["-t", "incr"], 16, 8.0),
    scenario("lpush16", &["-t", "lpush"], 16, 8.0),
    scenario("hset16", &["-t", "hset"], 16, 8.0),
    scenario("sadd16", &["-t", "sadd"], 16, 8.0),
    scenario("zadd16", &["-t", "zadd"], 16, 4.0),
    scenario("xadd16", XADD, 16, 5.0),
    scenario("mset16", &["-t", "mset"], 16, 1.5),
    scenario("mget16", MGET, 16, 1.5).reading(Data::Strings),
    scenario("lrange16", &["LRANGE", "mylist", "0", "99"], 16, 0.5).reading(Data::List),
    scenario("publish16", &["PUBLISH", "news", "__rand_int__"], 16, 8.0),
    scenario("eval1", EVAL, 1, 0.75).reading(Data::Strings),
    scenario("eval16", EVAL, 16, 3.0).reading(Data::Strings),
    scenario("limiter16", &["EVAL", LIMITER, "1", "user:__rand_int__", "100"], 16, 2.0),
    scenario("set4k", SET, 8, 1.5).large(4096, 20_000),
    scenario("get4k", GET, 8, 1.5).large(4096, 20_000),
    scenario("set256k", SET, 1, 0.075).large(256 << 10, 500),
    scenario("get256k", GET, 1, 0.075).large(256 << 10, 500),
];

pub(super) const CLUSTER_SCENARIOS: [Scenario; 4] = [
    scenario("cluster-set1", SET, 1, 1.0),
    scenario("cluster-set16", SET, 16, 6.0),
    scenario("cluster-get1", GET, 1, 1.0).reading(Data::Strings),
    scenario("cluster-get16", GET, 16, 8.0).reading(Data::Strings),
];

const EVICTING: &str = "--maxmemory 50mb --maxmemory-policy allkeys-lru";

const FEATURES: [Scenario; 7] = [
    scenario("everysec-set16", SET, 16, 8.0).with("--appendonly yes"),
    scenario("always-set16", SET, 16, 8.0).with("--appendonly yes --appendfsync always").timed(),
    scenario("evict16", SET, 16, 8.0).large(1000, 200_000).with(EVICTING),
    scenario("xadd-capped16", &["XADD", "s", "MAXLEN", "1000", "*", "sensor", "__rand_int__"], 16, 5.0),
    scenario("xread16", &["XREAD", "COUNT", "10", "STREAMS", "s", "0"], 16, 2.0).reading(Data::Stream),
    scenario("xreadgroup16", &["XREADGROUP", "GROUP", "g", "c", "COUNT", "1", "STREAMS", "s", ">"], 16, 3.0)
        .reading(Data::Stream),
    scenario("xrevrange16", &["XREVRANGE", "s", "+", "-", "COUNT", "1"], 16, 4.0).reading(Data::Stream),
];

pub(super) const fn get16(name: &'static str) -> Scenario {
    scenario(name, GET, 16, 16.0).reading(Data::Strings)
}

fn each(servers: &[Server]) -> Vec<Target<'_>> {
    servers.chunks(1).map(Target::direct).collect()
}

fn on_new_servers(bench: &Bench, scenarios: &[Scenario]) -> io::Result<()> {
    let mut wanted = scenarios.iter().filter(|scenario| bench.wants(&[scenario.name]));
    wanted.try_for_each(|scenario| bench.load(&each(&bench.start(scenario.options)?), scenario))
}

pub(super) fn standalone(bench: &Bench) -> io::Result<()> {
    on_new_servers(bench, &SCENARIOS)
}

pub(super) fn cluster(bench: &Bench) -> io::Result<()> {
    let scenarios: Vec<_> =
        CLUSTER_SCENARIOS.iter().filter(|scenario| bench.wants(&[scenario.name])).collect();
    if !bench.wants(&["cluster-idle"]) && scenarios.is_empty() {
        return Ok(());
    }
    let start = |spec| cluster::start(spec, &bench.one_cpu, 3, 1);
    let clusters = bench.specs.iter().map(start).collect::<io::Result<Vec<_>>>()?;
    let targets: Vec<_> = clusters.iter().map(|nodes| Target::direct(nodes)).collect();
    scenarios.iter().try_for_each(|scenario| bench.load(&targets, scenario))?;
    if bench.wants(&["cluster-idle"]) {
        bench.row("cluster-idle", "%", idle(&clusters));
    }
    Ok(())
}

/// The percentage of a core that a node of each cluster uses without clients.
fn idle(clusters: &[Vec<Server>]) -> Vec<f64> {
    thread::sleep(Duration::from_secs(4));
    let per_node =
        || clusters.iter().map(|nodes| (cpu_nanoseconds(nodes) as f64 / nodes.len() as f64, Instant::now()));
    let before: Vec<_> = per_node().collect();
    // CPU time comes in ticks of 10 ms.
    thread::sleep(Duration::from_secs(15));
    per_node()
        .zip(before)
        .map(|(now, then)| 100.0 * (now.0 - then.0) / (now.1 - then.1).as_nanos() as f64)
        .collect()
}

/// Larger clusters than that of [`cluster()`].
pub(super) fn size(bench: &Bench) -> io::Result<()> {
    for (shards, names) in
        [(9, ["idle-18-nodes", "set16-18-nodes"]), (24, ["idle-48-nodes", "set16-48-nodes"])]
    {
        if bench.wants(&names) {
            let start = |spec| cluster::start(spec, &bench.both_cpus, shards, 1);
            let clusters = bench.specs.iter().map(start).collect::<io::Result<Vec<_>>>()?;
            bench.row(names[0], "%", idle(&clusters));
            let targets: Vec<_> = clusters.iter().map(|nodes| Target::direct(nodes)).collect();
            bench.load(&targets, &scenario(names[1], SET, 16, 6.0))?;
        }
    }
    Ok(())
}

pub(super) fn floor(bench: &Bench) -> io::Result<()> {
    let spec =
        ServerSpec::new("Floor", &env::current_exe()?.display().to_string()).with("floor-server {port}");
    let scenarios = [scenario("floor-get1", GET, 1, 2.0).reading(Data::Strings), get16("floor-get16")];
    for scenario in scenarios.iter().filter(|scenario| bench.wants(&[scenario.name])) {
        let mut servers = bench.start("")?;
        each(&servers).iter().try_for_each(|target| bench.options.load.prepare(target, scenario))?;
        servers.insert(0, Server::start(&spec, &bench.one_cpu)?);
        bench.load(&each(&servers), &scenario.reading(Data::Nothing))?;
    }
    Ok(())
}

pub(super) fn features(bench: &Bench) -> io::Result<()> {
    on_new_servers(bench, &FEATURES)?;
    let encrypted = [scenario("tls-get1", GET, 1, 1.0).reading(Data::Strings), get16("tls-get16")];
    for scenario in encrypted.iter().filter(|scenario| bench.wants(&[scenario.name])) {
        let dir = tempfile::tempdir()?;
        Authority::generate()?.issue("compare")?.write(dir.path())?;
        let files = server_options(dir.path()).join(" ");
        let servers = bench.start(&format!("--tls-port {{port1}} --tls-auth-clients no {files}"))?;
        let flags = &format!("--tls --cacert {}/ca.crt", dir.path().display());
        let targets: Vec<_> =
            servers.chunks(1).map(|nodes| Target { nodes, port: nodes[0].port + 1, flags }).collect();
        bench.load(&targets, scenario)?;
    }
    bench.measure(["restart"], "s", &bench.specs, |spec| {
        let keys = (2 * bench.options.memkeys).to_string();
        let mut old = Server::start(&spec.with("--enable-debug-command yes"), &bench.both_cpus)?;
        old.ask(&format!("DEBUG POPULATE {keys}"))?;
        old.ask("SAVE")?;
        old.kill()?;
        let began = Instant::now();
        let new = Server::start(&spec.with(&format!("--dir {}", old.dir().display())), &bench.both_cpus)?;
        new.wait_for("DBSIZE", |size| size == keys)?;
        Ok([began.elapsed().as_secs_f64()])
    })
}

/// Nuthatch without and with a feature.
pub(super) fn overhead(bench: &Bench) -> io::Result<()> {
    for (scenario, replicas_without) in [
        (scenario("replica-set16", SET, 16, 16.0), 0),
        (scenario("insync-set16", SET, 16, 16.0).with("--cluster-min-insync 2").timed(), 1),
    ] {
        if bench.wants(&[scenario.name]) {
            let without = cluster::start(
                &bench.subject().with("--cluster-durability async"),
                &bench.both_cpus,
                1,
                replicas_without,
            )?;
            let with = cluster::start(&bench.subject().with(scenario.options), &bench.both_cpus, 1, 1)?;
            with[0].wait_for("SET ready 1", |reply| reply == "OK")?;
            bench.load(&[Target::direct(&without[..1]), Target::direct(&with[..1])], &scenario)?;
        }
    }
    let leaving = scenario("leaving-set16", SET, 16, 16.0).timed();
    if bench.wants(&[leaving.name]) {
        let nodes = cluster::start(bench.subject(), &bench.both_cpus, 1, 1)?;
        nodes[0].wait_for("SET ready 1", |reply| reply == "OK")?;
        let load = bench.options.load;
        let run = || load.run(&Target::direct(&nodes[..1]), &leaving);
        bench.measure([leaving.name], "µs", &[0, 50], |&count| {
            Ok([beside_leaving_clients(&nodes[0], count, run)?])
        })?;
    }
    for (scenario, command) in [
        (get16("hotkeys-get16"), "HOTKEYS START METRICS 2 CPU NET"),
        (
            scenario("s3fifo-evict16", SET, 16, 8.0).large(1000, 200_000).with(EVICTING),
            "CONFIG SET maxmemory-policy allkeys-s3fifo",
        ),
        (
            scenario("adaptive-evict16", SET, 16, 8.0).large(1000, 200_000).with(EVICTING),
            "CONFIG SET maxmemory-policy allkeys-adaptive",
        ),
    ] {
        if bench.wants(&[scenario.name]) {
            let start = || Server::start(&bench.subject().with(scenario.options), &bench.one_cpu);
            let servers = [start()?, start()?];
            servers[1].ask(command)?;
            bench.load(&each(&servers), &scenario)?;
        }
    }
    Ok(())
}

/// Runs `work` while so many clients write, wait for a job, time out and connect again.
fn beside_leaving_clients<T: Send>(
    server: &Server,
    count: usize,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    thread::scope(|threads| {
        let worker = threads.spawn(work);
        while !worker.is_finished() {
            let mut clients = Vec::new();
            for _ in 0..count {
                let mut client = connect(server.port)?;
                client.send("SET heartbeat 1\r\nBRPOP jobs 0\r\n");
                clients.push(client);
            }
            thread::sleep(Duration::from_millis(100));
        }
        server.wait_for("INFO clients", |info| info.contains("\nblocked_clients:0"))?;
        worker.join().map_err(|_| io::Error::other("the load has panicked"))?
    })
}

pub(super) fn bullmq(bench: &Bench) -> io::Result<()> {
    bench.measure(["bullmq-job"], "µs", &bench.specs, |spec| {
        Ok([run_jobs(
            &bench.options.load,
            &Server::start(spec, &bench.one_cpu)?,
            bench.options.load.requests / 2,
        )?])
    })
}

/// Runs so many jobs through BullMQ. Returns the server's microseconds of CPU per job.
pub(super) fn run_jobs(load: &Load, server: &Server, jobs: usize) -> io::Result<f64> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../cluster-tests/clients/bullmq.js");
    let cpu = load.cpu.to_string();
    let arguments = [server.port.into(), jobs].map(|number| number.to_string());
    let printed = output(Command::new("taskset").args(["-c", &cpu, "node", script]).args(arguments))?;
    let figure = printed.split_whitespace().rev().find_map(|word| word.parse().ok());
    figure.ok_or_else(|| server.error("bullmq.js printed no CPU time"))
}
