//! How many items of each type a full cache holds, as resident bytes per item.

use std::io;

use nuthatch_harness::data::{DataType, Form, Generator, Item};
use nuthatch_harness::{Connection, first_error};

use super::Bench;
use crate::server::{Server, ServerSpec, connect};

const MEGABYTES: usize = 1024;
const PIPELINE_BYTES: usize = 128 << 10;

/// The name, the type, and the mean numbers of bytes and of elements.
const ROWS: [(&str, DataType, usize, usize); 10] = [
    ("items-strings", DataType::String, 600, 1),
    ("items-pages", DataType::String, 50_000, 1),
    ("items-json-text", DataType::JsonText, 6000, 50),
    ("items-hashes", DataType::Hash, 1500, 6),
    ("items-expiring-hashes", DataType::ExpiringHash, 1500, 6),
    ("items-lists", DataType::List, 6000, 30),
    ("items-sets", DataType::Set, 8000, 200),
    ("items-sorted-sets", DataType::SortedSet, 8000, 200),
    ("items-streams", DataType::Stream, 20_000, 40),
    ("items-bitmaps", DataType::Bitmap, 2000, 1),
];

pub(super) fn run(bench: &Bench) -> io::Result<()> {
    for (name, data_type, size, elements) in ROWS {
        if bench.wants(&[name]) {
            let mean = Item { key: String::new(), data_type, size, elements, offset: 0 };
            let figures = bench.specs.iter().map(|spec| measure(bench, spec, &mean));
            bench.row(name, "B", figures.collect::<io::Result<_>>()?);
        }
    }
    Ok(())
}

/// Fills a new server until it has evicted a fifth of the items.
fn measure(bench: &Bench, spec: &ServerSpec, mean: &Item) -> io::Result<f64> {
    let megabytes = bench.options.cache_mib.unwrap_or(MEGABYTES);
    let limit = if spec.is_nuthatch() {
        format!("--memory-limit {megabytes}mb")
    } else {
        format!("--maxmemory {}mb", megabytes * 15 / 16)
    };
    let server = Server::start(&spec.with(&limit).with("--maxmemory-policy allkeys-lru"), &bench.one_cpu)?;
    let mut connection = connect(server.port)?;
    let mut generator = Generator::new(1);
    let mut written = 0;
    loop {
        let mut items = Vec::new();
        for _ in 0..PIPELINE_BYTES / mean.size {
            written += 1;
            // One size would favour the allocator that has a class for it.
            let permille = 500 + generator.below(1001);
            items.push(Item {
                key: format!("item:{written:09}"),
                data_type: mean.data_type,
                size: mean.size * permille / 1000,
                elements: (mean.elements * permille).div_ceil(1000),
                offset: generator.below(1 << 30),
            });
        }
        store(&mut connection, &items)?;
        let held = connection.ask("DBSIZE")?.as_integer().unwrap_or(0);
        if held * 5 <= written * 4 {
            return Ok(server.resident_bytes() as f64 / held as f64);
        }
    }
}

/// Stores the items in one pipeline. Returns how many were refused with `OOM`.
pub(super) fn store(connection: &mut Connection, items: &[Item]) -> io::Result<usize> {
    let mut requests = Vec::new();
    let mut ranges = Vec::new();
    for item in items {
        let writes = item.writes();
        let form = if writes.len() > 1 { Form::Transaction } else { Form::Plain };
        let first = requests.len();
        requests.extend(form.requests(&item.key, writes));
        ranges.push(first..requests.len());
    }
    let replies = connection.ask_all(&requests)?;
    let errors = Vec::from_iter(ranges.into_iter().filter_map(|range| first_error(&replies[range])));
    match errors.iter().find(|error| !error.contains("OOM")) {
        Some(&error) => Err(io::Error::other(error)),
        None => Ok(errors.len()),
    }
}
