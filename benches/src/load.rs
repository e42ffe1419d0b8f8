//! Load from outside: redis-benchmark on a CPU of its own, and what it cost the server.
//!
//! CPU time is read from the server's processes before and after, for it says what a request costs; the rate says as much of
//! the load generator.

use std::io;
use std::process::Command;
use std::time::Instant;

use crate::server::{Server, cpu_nanoseconds, output};

/// What the load is like, whatever the scenario.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Load {
    /// Connections
    #[arg(long = "conns", default_value_t = 50)]
    pub(crate) connections: usize,
    /// Distinct keys, or elements of the one collection
    #[arg(long, default_value_t = 200_000)]
    pub keys: usize,
    /// Bytes in a value
    #[arg(long, default_value_t = 64)]
    pub size: usize,
    /// The load generator's CPU
    #[arg(long = "load-cpu", default_value_t = 1)]
    pub cpu: usize,
    /// Requests per run without pipelining; the other scenarios take a multiple or a part
    #[arg(long = "reqs", default_value_t = 30_000)]
    pub requests: usize,
}

/// Where a load goes.
#[derive(Debug, Clone)]
pub struct Target<'a> {
    /// The processes whose CPU time counts.
    pub nodes: &'a [Server],
    /// The port that redis-benchmark connects to.
    pub port: u16,
    /// Its further flags.
    pub flags: &'a str,
}

impl<'a> Target<'a> {
    /// The client port of a server, or of a cluster.
    pub fn direct(nodes: &'a [Server]) -> Self {
        Self { nodes, port: nodes[0].port, flags: if nodes.len() > 1 { "--cluster" } else { "" } }
    }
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
    /// The server's options.
    pub options: &'static str,
    /// Whether the figure is elapsed time instead of CPU time.
    is_timed: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Data {
    Nothing,
    Strings,
    List,
    /// The stream `s`, with entries that the group `g` has not read.
    Stream,
}

pub(crate) const fn scenario(
    name: &'static str,
    request: &'static [&'static str],
    pipeline: usize,
    factor: f64,
) -> Scenario {
    Scenario {
        name,
        request,
        pipeline,
        factor,
        large: None,
        reads: Data::Nothing,
        options: "",
        is_timed: false,
    }
}

impl Scenario {
    pub(crate) const fn with(self, options: &'static str) -> Self {
        Self { options, ..self }
    }

    pub(crate) const fn timed(self) -> Self {
        Self { is_timed: true, ..self }
    }

    pub(crate) const fn reading(self, reads: Data) -> Self {
        Self { reads, ..self }
    }

    pub(crate) const fn large(self, size: usize, keys: usize) -> Self {
        Self { large: Some((size, keys)), reads: Data::Strings, ..self }
    }
}

pub(crate) const SET: &[&str] = &["-t", "set"];
pub(crate) const GET: &[&str] = &["-t", "get"];

impl Load {
    /// Stores what a scenario reads or overwrites: 98% of the keys.
    pub fn prepare(&self, target: &Target<'_>, scenario: &Scenario) -> io::Result<()> {
        let fill = |request, pipeline| Scenario { request, pipeline, ..*scenario };
        match (scenario.reads, scenario.large) {
            (Data::Nothing, _) => Ok(()),
            (Data::Stream, _) => {
                // Each connection may send one pipeline too many.
                let entries = self.count(scenario) + self.connections * scenario.pipeline;
                self.send(target, &fill(&["XADD", "s", "*", "sensor", "__rand_int__"], 64), entries)
            }
            (Data::Strings, None) => self.send(target, &fill(SET, 64), 4 * self.keys),
            (Data::Strings, Some((_, keys))) => self.send(target, &fill(SET, scenario.pipeline), 4 * keys),
            (Data::List, _) => self.send(target, &fill(&["-t", "lpush"], 1), 100),
        }
    }

    pub(crate) fn count(&self, scenario: &Scenario) -> usize {
        (self.requests as f64 * scenario.factor).ceil() as usize
    }

    /// Runs a scenario. Returns the microseconds per request.
    pub fn run(&self, target: &Target<'_>, scenario: &Scenario) -> io::Result<f64> {
        if matches!(scenario.reads, Data::Stream) {
            target.nodes[0].ask("XGROUP DESTROY s g")?;
            target.nodes[0].ask("XGROUP CREATE s g 0")?;
        }
        let (requests, before, began) = (self.count(scenario), cpu_nanoseconds(target.nodes), Instant::now());
        self.send(target, scenario, requests)?;
        let (elapsed, cpu) =
            (began.elapsed().as_nanos() as u64, cpu_nanoseconds(target.nodes).saturating_sub(before));
        Ok(if scenario.is_timed { elapsed } else { cpu } as f64 / 1e3 / requests as f64)
    }

    fn send(&self, target: &Target<'_>, scenario: &Scenario, requests: usize) -> io::Result<()> {
        without_errors(target.nodes, || self.send_unchecked(target, scenario, requests))
    }

    /// Runs redis-benchmark, and sends the servers nothing else.
    pub(crate) fn send_unchecked(
        &self,
        target: &Target<'_>,
        scenario: &Scenario,
        requests: usize,
    ) -> io::Result<()> {
        let (size, keys) = scenario.large.unwrap_or((self.size, self.keys));
        let Target { port, flags, .. } = target;
        output(
            Command::new("taskset")
                .args(["-c", &self.cpu.to_string(), "redis-benchmark", "--csv"])
                .args(flags.split_whitespace())
                .args(["-p", &port.to_string()])
                .args(["-c", &self.connections.to_string(), "-n", &requests.to_string()])
                .args([
                    "-P",
                    &scenario.pipeline.to_string(),
                    "-r",
                    &keys.to_string(),
                    "-d",
                    &size.to_string(),
                ])
                .args(scenario.request),
        )
        .map(drop)
        .map_err(|error| target.nodes[0].error(&error.to_string()))
    }
}

/// Fails if a node answers with an error during `work`. A refused request is cheap, and must not count as a fast one.
pub(crate) fn without_errors<T>(nodes: &[Server], work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let errors =
        || nodes.iter().map(|node| node.ask("INFO errorstats").unwrap_or_default()).collect::<String>();
    let before = errors();
    let result = work()?;
    let after = errors();
    if after == before { Ok(result) } else { Err(nodes[0].error(&format!("requests were refused: {after}"))) }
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
