//! The Memcached port beside memcached and the RESP port: the CPU time of a request, and misses in the same resident memory.

use std::{io, slice};

use nuthatch_engine::Rng;

use super::Bench;
use super::capacity::{package_records, replay, zipf_trace};
use super::look_aside::{Client, Item, look_up, memcached, store};
use crate::load::median;
use crate::server::{Server, cpu_nanoseconds};

/// memcached's memory for items, when the cache is full.
const MEGABYTES: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Column {
    Peer,
    RespPort,
    MemcachedPort,
}

const COLUMNS: [Column; 3] = [Column::Peer, Column::RespPort, Column::MemcachedPort];

impl Column {
    /// `options` are Nuthatch's.
    fn start(self, bench: &Bench, options: &str) -> io::Result<Server> {
        if self == Self::Peer {
            return Server::spawn(&memcached(MEGABYTES), &bench.one_cpu);
        }
        Server::start(&bench.subject().with("--memcached-port {port1}").with(options), &bench.one_cpu)
    }

    fn connect(self, server: &Server) -> io::Result<Client> {
        let port = server.port + u16::from(self == Self::MemcachedPort);
        Client::connect_at(server, port, self != Self::RespPort)
    }
}

pub(super) fn run(bench: &Bench) -> io::Result<()> {
    for (names, pipeline) in
        [(["memcached-set", "memcached-get"], 1), (["memcached-set16", "memcached-get16"], 16)]
    {
        bench.measure(names, "µs", &COLUMNS, |&column| request_costs(bench, column, pipeline))?;
    }
    let names = ["memcached-misses", "memcached-resident"];
    if !bench.wants(&names) {
        return Ok(());
    }
    let values = package_records()?;
    let trace = zipf_trace(&mut Rng::new(1));
    let (warm_up, measured) = trace.split_at(trace.len() / 2);
    let mut runs = [const { Vec::new() }; COLUMNS.len()];
    for _ in 0..bench.options.rounds {
        let mut limit = 0;
        for (column, runs) in COLUMNS.into_iter().zip(&mut runs) {
            let server = column
                .start(bench, &format!("--memory-limit {limit} --maxmemory-policy allkeys-adaptive"))?;
            if column != Column::Peer {
                // `memory-limit` leaves out the code, which the peer's figure includes.
                let code = server.resident_file_bytes();
                server.ask(&format!("CONFIG SET memory-limit {}", limit - code))?;
            }
            let client = &mut column.connect(&server)?;
            replay(client, warm_up, &values)?;
            let misses = replay(client, measured, &values)?;
            let resident = server.resident_bytes();
            if column == Column::Peer {
                limit = resident;
            }
            runs.push([100.0 * misses as f64 / measured.len() as f64, resident as f64 / f64::from(1 << 20)]);
        }
    }
    for (index, unit) in ["%", "MiB"].into_iter().enumerate() {
        let medians = runs.iter().map(|runs| median(runs.iter().map(|run| run[index]).collect()));
        bench.row(names[index], unit, medians.collect());
    }
    Ok(())
}

/// The microseconds of a write and of a hit.
fn request_costs(bench: &Bench, column: Column, pipeline: usize) -> io::Result<[f64; 2]> {
    let load = &bench.options.load;
    let server = column.start(bench, "")?;
    let clients: io::Result<Vec<_>> = (0..load.connections).map(|_| column.connect(&server)).collect();
    let mut clients = clients?;
    let value = vec![b'x'; load.size];
    let item = |number: usize| Item { key: format!("key:{number:012}"), value: &value, ttl: 0 };
    for first in (0..load.keys).step_by(100) {
        store(&mut clients[..1], &[(first..first + 100).map(item).collect()])?;
    }
    let rng = &mut Rng::new(1);
    let batches = load.requests * 5 / load.connections / pipeline.isqrt();
    let mut costs = [0.0; 2];
    for (cost, is_read) in costs.iter_mut().zip([false, true]) {
        let before = cpu_nanoseconds(slice::from_ref(&server));
        for _ in 0..batches {
            let draw = |_| (0..pipeline).map(|_| item(rng.below(load.keys))).collect();
            let items: Vec<_> = (0..load.connections).map(draw).collect();
            if !is_read {
                store(&mut clients, &items)?;
            } else if look_up(&mut clients, &items)? > 0 {
                return Err(server.error("a stored key is missing"));
            }
        }
        let cpu = cpu_nanoseconds(slice::from_ref(&server)) - before;
        *cost = cpu as f64 / 1e3 / (batches * load.connections * pipeline) as f64;
    }
    Ok(costs)
}
