//! What a full cache holds and hits, with real JSON records and with random bytes of the same lengths.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::slice;

use nuthatch_engine::Rng;
use nuthatch_harness::{TIMEOUT, wait_for};
use nuthatch_proto::resp::encode_request;

use super::{Bench, output};
use crate::load::median;
use crate::server::{Server, ServerSpec, cpu_nanoseconds};

const MEGABYTES: usize = 50;
const KEYS: usize = 500_000;
/// So many lookups warm the cache up, and as many are measured.
const LOOKUPS: usize = 750_000;
const PIPELINE: usize = 32;
const MEMCACHED: &str = "memcached";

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
    let memcached = ServerSpec::new(MEMCACHED, MEMCACHED)
        .with(&format!("-l 127.0.0.1 -p {{port}} -u nobody -t 1 -m {MEGABYTES}"));
    let compressing = limited(bench.subject()).with("--value-compression yes");
    [memcached].into_iter().chain(bench.specs.iter().map(limited)).chain([compressing]).collect()
}

/// Debian's package index, each record as a JSON object.
fn package_records() -> io::Result<Vec<Vec<u8>>> {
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

fn zipf_trace(rng: &mut Rng) -> Vec<usize> {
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
    let stream = wait_for(|| TcpStream::connect(("127.0.0.1", server.port)))
        .map_err(|_| server.error(&server.log()))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut client = Client { stream: BufReader::with_capacity(1 << 16, stream), is_memcached };
    client.replay(&trace[..LOOKUPS], values)?;
    let before = cpu_nanoseconds(slice::from_ref(&server));
    let misses = client.replay(&trace[LOOKUPS..], values)?;
    let cpu = cpu_nanoseconds(slice::from_ref(&server)) - before;
    Ok([
        (MEGABYTES << 20) as f64 / client.count_keys()?,
        100.0 * misses as f64 / LOOKUPS as f64,
        server.resident_bytes() as f64 / f64::from(1 << 20),
        cpu as f64 / 1e3 / LOOKUPS as f64,
    ])
}

/// A look-aside client, for RESP or memcached's text protocol.
struct Client {
    stream: BufReader<TcpStream>,
    is_memcached: bool,
}

impl Client {
    /// Reads the keys, checks each hit and stores each miss. Returns the number of misses.
    fn replay(&mut self, trace: &[usize], values: &[Vec<u8>]) -> io::Result<usize> {
        let mut misses = 0;
        for window in trace.chunks(PIPELINE) {
            let mut requests = Vec::new();
            window.iter().for_each(|&key| self.encode(&mut requests, key, None));
            self.stream.get_mut().write_all(&requests)?;
            requests.clear();
            let before = misses;
            for &key in window {
                let value = &values[key % values.len()];
                if !self.is_hit(value)? {
                    self.encode(&mut requests, key, Some(value));
                    misses += 1;
                }
            }
            self.stream.get_mut().write_all(&requests)?;
            for _ in before..misses {
                let reply = self.line()?;
                if reply != "+OK" && reply != "STORED" {
                    return Err(io::Error::other(format!("a write got {reply}")));
                }
            }
        }
        Ok(misses)
    }

    /// A write of the value, or without one a read.
    fn encode(&self, out: &mut Vec<u8>, key: usize, value: Option<&[u8]>) {
        let key = format!("key:{key:08}");
        match (self.is_memcached, value) {
            (false, None) => encode_request(out, &["GET", &key]),
            (false, Some(value)) => encode_request(out, &[b"SET", key.as_bytes(), value]),
            (true, None) => out.extend(format!("get {key}\r\n").bytes()),
            (true, Some(value)) => {
                out.extend([format!("set {key} 0 0 {}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat())
            }
        }
    }

    fn is_hit(&mut self, expected: &[u8]) -> io::Result<bool> {
        if matches!(&*self.line()?, "$-1" | "END") {
            return Ok(false);
        }
        let end: &[u8] = if self.is_memcached { b"\r\nEND\r\n" } else { b"\r\n" };
        let mut value = vec![0; expected.len() + end.len()];
        self.stream.read_exact(&mut value)?;
        if value.strip_suffix(end) == Some(expected) {
            Ok(true)
        } else {
            Err(io::Error::other("a key has a wrong value"))
        }
    }

    fn count_keys(&mut self) -> io::Result<f64> {
        let (request, prefix) =
            if self.is_memcached { ("stats\r\n", "STAT curr_items ") } else { ("DBSIZE\r\n", ":") };
        self.stream.get_mut().write_all(request.as_bytes())?;
        loop {
            if let Some(count) = self.line()?.strip_prefix(prefix) {
                return count.parse().map_err(io::Error::other);
            }
        }
    }

    fn line(&mut self) -> io::Result<String> {
        self.stream.by_ref().lines().next().ok_or(io::ErrorKind::UnexpectedEof)?
    }
}
