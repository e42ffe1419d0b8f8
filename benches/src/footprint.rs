//! Resident memory: per key for the shapes that caches hold, and of a full cache after its values have grown.

use std::io::{self, Write};

use nuthatch_harness::Connection;

use crate::server::Server;
use crate::workload;

/// One kind of key, as the command that stores it. `#` stands for the key's number and `@` for a 64-byte value.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    /// Its name in the report.
    pub name: &'static str,
    command: &'static str,
    arguments: &'static str,
}

const fn shape(name: &'static str, command: &'static str, arguments: &'static str) -> Shape {
    Shape { name, command, arguments }
}

/// All shapes. Keys have 16 bytes.
pub const SHAPES: [Shape; 6] = [
    shape("string", "SET", "@"),
    shape("string-ttl", "SET", "@ EX 3600"),
    shape("hash5", "HSET", "name Ada_Lovelace mail u#@example.org age 36 plan free seen #"),
    shape("list5", "RPUSH", "event:a# event:b# event:c# event:d# event:e#"),
    shape("set5", "SADD", "admin editor team:# region:eu beta"),
    shape("zset5", "ZADD", "1 item:a# 2 item:b# 3 item:c# 4 item:d# # item:e#"),
];

impl Shape {
    /// Stores so many keys.
    pub fn fill(&self, server: &Server, keys: usize) -> io::Result<()> {
        let value = workload::value(64);
        send(server, keys, |number| {
            let argument = |word: &str| match word {
                "@" => value.clone(),
                word => word.replace('#', &number.to_string()).into_bytes(),
            };
            [self.command.into(), workload::key(number)]
                .into_iter()
                .chain(self.arguments.split(' ').map(argument))
                .collect()
        })
    }
}

/// The options of a server for [`grow_values`].
pub const DEFRAGMENTING: &str = "--maxmemory 100mb --maxmemory-policy volatile-ttl --activedefrag yes \
    --active-defrag-ignore-bytes 5mb --active-defrag-cycle-min 25 --active-defrag-cycle-max 50";

/// Fills the cache three times, with ever larger values. A tenth of the keys has a long TTL and survives eviction.
pub fn grow_values(server: &Server) -> io::Result<()> {
    for (round, size) in [600, 1500, 4000].into_iter().enumerate() {
        send(server, (90 << 20) / size, |number| {
            let ttl = if number % 10 == 0 { 86_400 } else { 1000 * (round + 1) };
            let key = format!("{size}:{number}");
            vec!["SET".into(), key.into(), workload::value(size), "EX".into(), ttl.to_string().into()]
        })?;
    }
    Ok(())
}

/// Sends numbered requests in pipelines, and fails at the first error but OOM, which Redis answers at times while it evicts.
fn send(server: &Server, count: usize, words: impl Fn(usize) -> Vec<Vec<u8>>) -> io::Result<()> {
    const BATCH: usize = 500;
    let mut connection = Connection::new(server.connect()?);
    for first in (0..count).step_by(BATCH) {
        let (batch, mut requests) = (first..count.min(first + BATCH), Vec::new());
        batch.clone().for_each(|number| nuthatch_proto::resp::encode_request(&mut requests, &words(number)));
        connection.write_all(&requests)?;
        for _ in batch {
            if let Some(error) = connection.frame()?.as_error().filter(|error| !error.starts_with("OOM")) {
                return Err(io::Error::other(format!("{}: {error}", server.name)));
            }
        }
    }
    Ok(())
}
