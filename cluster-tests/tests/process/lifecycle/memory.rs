//! A full cache, databases at their limits and a large hash, beside the keys that must survive them.
//!
//! Database 2 is the cache, and database 3 a queue whose limit refuses writes. Without quotas, only the cache has keys
//! with an expiry time, and a `volatile-` policy evicts those.

use std::collections::BTreeMap;

use nuthatch_engine::Rng;
use nuthatch_harness::data::{DataType, Generator, Mix};
use nuthatch_harness::{Server, eventually, wait_for};

use super::deployment::{Deployment, configure};
use super::model::TAGS;
use super::pick;
use super::plan::Feature::{Compressed, Full, Large, Limited, Quotas, Sharded};
use super::plan::Features;
use super::workload::{Form, padded};
use crate::compression::hex;
use crate::database_memory::check_counters;

const MB: usize = 1 << 20;
const HASH_FIELDS: usize = 600;

pub(super) const NO_LIMITS: [(&str, &str); 2] = [("maxmemory", "0"), ("database-maxmemory", "")];

/// What an empty node with three busy IO threads and the keys that cannot be evicted need, with some to spare.
fn capacity(deployment: &Deployment) -> usize {
    MB * if deployment.has(Large) { 27 } else { 21 }
}

/// The `memory-limit` of a node that holds the keys of so many shards. Only a [`Limited`] run reaches it.
pub(super) fn process_limit(deployment: &Deployment, shards: usize) -> usize {
    if deployment.has(Limited) { (40 + 80 * shards) * MB } else { 384 * MB }
}

/// Runs `work` while the servers have twice their `memory-limit`, and waits until they are within theirs again.
pub(super) fn with_higher_limit<T>(servers: &[&Server], work: impl FnOnce() -> T) -> T {
    let mut limits = Vec::new();
    for &server in servers {
        if let Some(limit) = server.find_info("memory_limit").filter(|limit| limit != "0") {
            check_peak(server);
            configure(server, &[("memory-limit", (2 * server.number("memory_limit")).to_string())]);
            limits.push((server, limit));
        }
    }
    let result = work();
    for (server, limit) in &limits {
        configure(server, &[("memory-limit", limit)]);
    }
    for (server, _) in limits {
        eventually("the process shrinks to its limit", || {
            server.info("memory_state") == "steady" && { server.resident() < server.number("memory_limit") }
        });
        server.reset_peak_resident();
    }
    result
}

/// The other limits of such a node.
pub(super) fn limits(deployment: &Deployment, shards: usize) -> [(&'static str, String); 2] {
    let maxmemory =
        if deployment.has(Full) && !deployment.has(Limited) { shards * capacity(deployment) } else { 0 };
    let cache = if deployment.has(Full) { 0 } else { shards * MB / 2 };
    let quotas = if deployment.has(Quotas) { format!("2 {cache} 3 64kb") } else { String::new() };
    [("maxmemory", maxmemory.to_string()), ("database-maxmemory", quotas)]
}

pub(super) fn draw_policy(deployment: &Deployment, rng: &mut Rng) -> [(&'static str, String); 1] {
    if deployment.has(Quotas) {
        let policy = pick(rng, &["lru", "lfu", "random", "s3fifo", "adaptive"]);
        [("database-maxmemory-policy", format!("2 allkeys-{policy}"))]
    } else {
        let keys = if deployment.has(Full) { "volatile" } else { "allkeys" };
        [("maxmemory-policy", format!("{keys}-{}", pick(rng, &["lru", "lfu", "random"])))]
    }
}

/// Atomic, because a key that a fault leaves without its expiry time could not be evicted.
fn cache_write(tag: &str, rng: &mut Rng) -> Vec<String> {
    let number = rng.next_u64();
    let key = format!("{tag}cached:{number}");
    // Strings fill a cache with far less CPU.
    let types = if number.is_multiple_of(4) { DataType::ALL.into() } else { vec![DataType::String] };
    let item =
        Generator::new(number).item(&Mix { types, median: 10_000, sigma: 1.0, max: 64_000 }, key.clone());
    let writes = Vec::from_iter(item.writes().iter().map(|words| words.join(" ")));
    if item.data_type == DataType::String {
        return vec![format!("{} EX 100000000", writes[0])];
    }
    let mut lines = vec!["MULTI".to_owned(), format!("DEL {key}")];
    lines.extend(writes);
    lines.extend([format!("EXPIRE {key} 100000000"), "EXEC".to_owned()]);
    lines
}

/// Commands that a writer sends between its items.
pub(super) fn pressure(features: &Features, tag: char, rng: &mut Rng) -> Vec<String> {
    let mut lines = Vec::new();
    if features.contains(&Full) || features.contains(&Quotas) {
        lines.push("SELECT 2".to_owned());
        lines.extend(cache_write(&format!("{{{tag}}}"), rng));
        lines.push("SELECT 0".to_owned());
    }
    if features.contains(&Large) && tag == TAGS[0] {
        lines.push(hash_write(rng.below(HASH_FIELDS), rng));
    }
    lines
}

fn hash_write(field: usize, rng: &mut Rng) -> String {
    format!("HSET {{{}}}large {field} {}", TAGS[0], padded(rng.next_u64(), 1000))
}

/// The writers' few slots would come to hold most of a small cache, and then fit in no other shard.
fn cap_slots_at_a_third_of_the_cache(deployment: &Deployment) {
    for tag in TAGS {
        let mut client = deployment.owner(tag).server.connect();
        client.talk(&[("SELECT 2", "+OK")]);
        let kept = client.run("DBSIZE").as_integer().expect("a number") as usize / 3;
        let reply = client.ask(&format!("KEYS {{{tag}}}cached:*")).expect("it answers");
        let keys = reply.as_elements().expect("a list of keys").iter().filter_map(|key| key.as_text());
        Form::Plain.run(&mut client, &Vec::from_iter(keys.skip(kept).map(|key| format!("DEL {key}"))));
    }
}

/// Over the whole run, the queue exceeds its quota only by what the threads may count late.
fn fill_queue_to_its_quota(owner: &Server) {
    // The ninth item of 8,000 bytes crosses 64 KiB.
    const FITTING: i64 = 9;
    // Two other IO threads, three workers and replication's two threads may each count one item late.
    const UNCOUNTED: i64 = 7;
    let mut client = owner.connect();
    client.talk(&[("SELECT 3", "+OK")]);
    let push = format!("RPUSH {{{}}}queue {}", TAGS[0], padded(0, 8000));
    let refusal = loop {
        let reply = client.ask(&push).expect("it answers");
        match reply.as_integer() {
            Some(len) => assert!(len <= FITTING + UNCOUNTED, "the queue has {len} items"),
            None => break reply,
        }
    };
    assert!(refusal.as_error().is_some_and(|error| error.starts_with("OOM")), "at the quota: {refusal:?}");
}

/// Its client gets the error at the header, and leaves in the middle of the value.
fn abandon_an_oversized_write(owner: &Server) {
    let mut client = owner.connect();
    client.send(format!("*3\r\n$3\r\nSET\r\n$3\r\n{{{}}}\r\n${}\r\nFLUSHALL\r\n", TAGS[0], 500 * MB));
    let refusal = client.frame().expect("a reply");
    assert!(refusal.as_error().is_some_and(|error| error.starts_with("OOM")), "{refusal:?}");
}

/// Makes sure that the limits are reached, the hash is large, and values are compressed.
pub(super) fn fill(deployment: &Deployment, seed: u64) {
    let rng = &mut Rng::new(seed);
    let owner = &deployment.owner(TAGS[0]).server;
    if deployment.has(Limited) {
        abandon_an_oversized_write(owner);
    }
    if deployment.has(Large) && owner.run(&format!("HLEN {{{}}}large", TAGS[0])) != HASH_FIELDS.to_string() {
        Form::Plain
            .run(&mut owner.connect(), &Vec::from_iter((0..HASH_FIELDS).map(|field| hash_write(field, rng))));
    }
    if deployment.has(Quotas) {
        fill_queue_to_its_quota(owner);
    }
    if deployment.has(Full) && deployment.has(Sharded) && !deployment.has(Limited) {
        cap_slots_at_a_third_of_the_cache(deployment);
    }
    if deployment.has(Full) || deployment.has(Quotas) {
        let mut client = if deployment.is_cluster() { owner.connect_proxy() } else { owner.connect() };
        client.talk(&[("SELECT 2", "+OK")]);
        for primary in deployment.primaries().into_iter().map(|index| &deployment.nodes[index].server) {
            let evicted = primary.info("evicted_keys");
            eventually("the cache evicts", || {
                Form::Plain.run(&mut client, &[(); 32].map(|()| cache_write("", rng)).concat());
                primary.info("evicted_keys") != evicted
            });
            check_is_full(deployment, primary);
        }
    }
    if deployment.has(Compressed) {
        let write = format!("SET {{{}}}cached:{seed} {} EX 100000000", TAGS[0], hex(seed, 8000));
        let key = format!("{{{}}}cached:hash:{seed}", TAGS[0]);
        let fields = String::from_iter((0..8).map(|field| format!(" {field} {}", hex(seed + field, 1000))));
        let hash = [format!("HSET {key}{fields}"), format!("EXPIRE {key} 100000000")];
        owner.run_all(&["SELECT 2", &write, "MULTI", &hash[0], &hash[1], "EXEC"]);
        for &member in &deployment.shards[deployment.shard_of(TAGS[0])].members {
            eventually("values are compressed", || {
                deployment.nodes[member].server.number("compressed_values") > 0
            });
        }
    }
}

pub(super) fn counted(server: &Server) -> usize {
    let [used, exempt] =
        ["used_memory", "mem_not_counted_for_evict"].map(|field| server.number(field) as usize);
    used.saturating_sub(exempt)
}

/// How many keys each primary's process has evicted, by its run ID.
pub(super) fn evictions(deployment: &Deployment) -> BTreeMap<String, u64> {
    let primaries = deployment.primaries().into_iter().map(|index| &deployment.nodes[index].server);
    primaries.map(|server| (server.info("run_id"), server.number("evicted_keys"))).collect()
}

/// A primary that has evicted keys since `before` is still full.
pub(super) fn check_evictions(deployment: &Deployment, before: &BTreeMap<String, u64>) {
    for index in deployment.primaries() {
        let server = &deployment.nodes[index].server;
        if server.number("evicted_keys") > before.get(&server.info("run_id")).copied().unwrap_or(u64::MAX) {
            check_is_full(deployment, server);
        }
    }
}

fn check_is_full(deployment: &Deployment, server: &Server) {
    if deployment.has(Limited) {
        // The data has given way to any backlog and buffers that the step has needed.
        let taken = server.peak_resident().max(server.resident());
        let is_full = taken > server.number("memory_limit") / 4 * 3
            && server.number("mem_data") > server.number("mem_data_limit") / 4;
        assert!(is_full, "keys were evicted while memory is free: {}", server.run("INFO memory"));
    } else if deployment.has(Full) {
        let is_full = counted(server) as u64 > server.number("maxmemory") / 4 * 3;
        assert!(is_full, "keys were evicted while memory is free: {}", server.run("INFO memory"));
    }
}

fn check_peak(server: &Server) {
    if let Some(limit) = server.find_info("memory_limit").and_then(|limit| limit.parse::<u64>().ok()) {
        let peak = server.peak_resident();
        assert!(
            limit == 0 || peak <= limit,
            "port {} took {peak} bytes: {}",
            server.port,
            server.run("INFO memory")
        );
    }
}

/// Every copy stays near its limit and within `memory-limit`, and the memory of its databases equals a recount.
pub(super) fn check(deployment: &Deployment, server: &Server) {
    check_peak(server);
    if !deployment.has(Full) && !deployment.has(Quotas) {
        assert_eq!(server.number("evicted_keys"), 0, "port {} has memory to spare", server.port);
    }
    if deployment.has(Quotas) {
        check_counters(server);
    }
    let limit = server.number("maxmemory") as usize;
    let outcome = wait_for(|| match counted(server) {
        used if limit > 0 && used > limit + limit / 5 => Err(used),
        _ => Ok(()),
    });
    assert_eq!(outcome, Ok(()), "the memory at port {}, with a limit of {limit}", server.port);
}
