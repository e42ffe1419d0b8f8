//! Load from outside: redis-benchmark on a CPU of its own, and what it cost the server.
//!
//! CPU time is read from the server's processes before and after, for it says what a request costs; the rate says as much of
//! the load generator.

use std::io;
use std::process::Command;

use crate::server::{Server, cpu_nanoseconds};

/// What the load is like, whatever the scenario.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// Connections.
    pub connections: usize,
    /// Distinct keys, or elements of the one collection.
    pub keys: usize,
    /// Bytes in a value.
    pub size: usize,
    /// The CPU redis-benchmark runs on.
    pub cpu: usize,
    /// Requests in a run of a scenario whose factor is 1.
    pub requests: usize,
}

/// One kind of request at one depth of pipelining.
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// What it is called here: `set16`.
    pub name: &'static str,
    /// redis-benchmark's last arguments: a test of its own, or a command.
    request: &'static [&'static str],
    /// Requests sent before a reply is awaited.
    pipeline: usize,
    /// How many times the usual number of requests, so that all runs take about as long.
    factor: f64,
    /// The bytes in a value and the number of keys, if they are not the usual ones.
    large: Option<(usize, usize)>,
    /// What the requests read.
    reads: Data,
}

#[derive(Debug, Clone, Copy)]
enum Data {
    Nothing,
    Strings,
    List,
}

const fn scenario(
    name: &'static str,
    request: &'static [&'static str],
    pipeline: usize,
    factor: f64,
) -> Scenario {
    Scenario { name, request, pipeline, factor, large: None, reads: Data::Nothing }
}

impl Scenario {
    const fn reading(self, reads: Data) -> Self {
        Self { reads, ..self }
    }

    const fn large(self, size: usize, keys: usize) -> Self {
        Self { large: Some((size, keys)), reads: Data::Strings, ..self }
    }
}

const KEY: &str = "key:__rand_int__";
const SET: &[&str] = &["-t", "set"];
const GET: &[&str] = &["-t", "get"];
const MGET: &[&str] = &["MGET", KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY];
const XADD: &[&str] = &["XADD", "s", "MAXLEN", "~", "10000", "*", "sensor", "__rand_int__"];
const EVAL: &[&str] = &["EVAL", "return redis.call('GET', KEYS[1])", "1", KEY];
const LIMITER: &str = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end \
                       return {n <= tonumber(ARGV[1]) and 1 or 0, redis.call('PTTL', KEYS[1])}";

/// The scenarios for a standalone server.
pub const SCENARIOS: [Scenario; 23] = [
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

/// The scenarios for a cluster.
pub const CLUSTER_SCENARIOS: [Scenario; 4] = [
    scenario("cluster-set1", SET, 1, 1.0),
    scenario("cluster-set16", SET, 16, 6.0),
    scenario("cluster-get1", GET, 1, 1.0).reading(Data::Strings),
    scenario("cluster-get16", GET, 16, 8.0).reading(Data::Strings),
];

impl Load {
    /// Stores what a scenario reads or overwrites: 98% of the keys.
    pub fn prepare(&self, nodes: &[Server], scenario: &Scenario) -> io::Result<()> {
        let fill = |request, pipeline| Scenario { request, pipeline, ..*scenario };
        match (scenario.reads, scenario.large) {
            (Data::Nothing, _) => Ok(()),
            (Data::Strings, None) => self.send(nodes, &fill(SET, 64), 4 * self.keys),
            (Data::Strings, Some((_, keys))) => self.send(nodes, &fill(SET, scenario.pipeline), 4 * keys),
            (Data::List, _) => self.send(nodes, &fill(&["-t", "lpush"], 1), 100),
        }
    }

    /// Runs a scenario against a server or a cluster. Returns the microseconds of CPU that all nodes spent per request.
    pub fn run(&self, nodes: &[Server], scenario: &Scenario) -> io::Result<f64> {
        let (requests, before) = ((self.requests as f64 * scenario.factor).ceil(), cpu_nanoseconds(nodes));
        self.send(nodes, scenario, requests as usize)?;
        Ok(cpu_nanoseconds(nodes).saturating_sub(before) as f64 / 1e3 / requests)
    }

    fn send(&self, nodes: &[Server], scenario: &Scenario, requests: usize) -> io::Result<()> {
        let (size, keys) = scenario.large.unwrap_or((self.size, self.keys));
        let errors =
            || nodes.iter().map(|node| node.ask("INFO errorstats").unwrap_or_default()).collect::<String>();
        let before = errors();
        let output = Command::new("taskset")
            .args(["-c", &self.cpu.to_string(), "redis-benchmark", "--csv"])
            .args((nodes.len() > 1).then_some("--cluster"))
            .args(["-p", &nodes[0].port.to_string()])
            .args(["-c", &self.connections.to_string(), "-n", &requests.to_string()])
            .args(["-P", &scenario.pipeline.to_string(), "-r", &keys.to_string(), "-d", &size.to_string()])
            .args(scenario.request)
            .output()?;
        // A refused request is cheap, and must not count as a fast one.
        let after = errors();
        if output.status.success() && after == before {
            return Ok(());
        }
        let (server, text) = (&nodes[0].name, String::from_utf8_lossy(&output.stderr));
        Err(io::Error::other(format!("{} failed on {server}: {text}{after}", scenario.name)))
    }
}

/// The middle of the values; of an even number the upper one.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_in_the_middle() {
        assert!((median(vec![3.0, 1.0, 2.0]) - 2.0).abs() < f64::EPSILON);
        assert!(median(Vec::new()).is_nan());
    }
}
