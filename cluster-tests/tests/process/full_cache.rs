//! A full cache of any data takes every write, tears no transaction, keeps its capacity and stays within `memory-limit`.
//!
//! A new node fills with reference data, lives through shifting mixes, tenants and large requests, and fills with that data again.
//! `NUTHATCH_FULL_CACHE_MIB` sets the limit, `NUTHATCH_FULL_CACHE_SEED` the seed, and `NUTHATCH_FULL_CACHE_BINARY` the server.

#![expect(clippy::print_stdout, reason = "a failed test shows its seed and its faults")]

mod client;
mod commands;
mod large;
mod tally;

use std::{env, thread};

use nuthatch_harness::data::{DataType, Generator, Mix};
use nuthatch_harness::{Kind, Server, eventually, free_port};
use nuthatch_proto::resp::Frame;

use self::client::{Client, Port, Tenants};
use self::tally::Tally;
use crate::{SERVER, form};

/// What the clients write before the replica must catch up. A busy machine could otherwise starve it beyond any backlog.
const ROUND_BYTES: usize = 8 << 20;
/// A round that displaces few keys with its backlog.
const SMALL_ROUND_BYTES: usize = 1 << 20;
/// Of a standalone node.
const DATABASES: usize = 1000;
const POLICIES: [&str; 5] = ["lru", "lfu", "random", "s3fifo", "adaptive"];

fn setting(name: &str, default: usize) -> usize {
    env::var(format!("NUTHATCH_FULL_CACHE_{name}")).map_or(default, |text| text.parse().expect("a number"))
}

fn limit() -> usize {
    setting("MIB", 256) << 20
}

fn binary() -> String {
    env::var("NUTHATCH_FULL_CACHE_BINARY").unwrap_or_else(|_| SERVER.to_owned())
}

fn start(kind: Kind) -> Server {
    let options = format!(
        "--memory-limit {} --maxmemory-policy allkeys-lru --memcached-port {} --memcached-max-item-size 512mb \
         --repl-diskless-sync-delay 0 --busy-reply-threshold 60000",
        limit(),
        free_port()
    );
    let mut server = Server::stopped(kind, &binary(), &Vec::from_iter(options.split(' ')));
    server.add_options(&["--save", ""]);
    if kind == Kind::Node {
        server.add_listeners();
        server.add_options(&["--cluster-failover-timeout", "30000", "--proxy-timeout", "60000"]);
    } else {
        server.add_options(&["--databases", &DATABASES.to_string()]);
    }
    server.restart();
    server
}

#[test]
fn standalone() {
    check(&[start(Kind::Standalone)], &[(0, Port::Data), (0, Port::Memcached)]);
}

#[test]
fn compressed_with_a_replica() {
    let nodes = [Kind::Standalone; 2].map(start);
    for node in &nodes {
        node.ok("CONFIG SET value-compression yes");
    }
    nodes[1].follow(&nodes[0]);
    check(&nodes, &[(0, Port::Data), (0, Port::Memcached)]);
    assert!(nodes.iter().all(|node| node.number("compressed_values") > 0));
}

#[test]
fn with_a_replica() {
    let nodes = [Kind::Standalone; 2].map(start);
    nodes[1].follow(&nodes[0]);
    check(&nodes, &[(0, Port::Data), (0, Port::Memcached)]);
}

#[test]
fn cluster_shard() {
    let nodes = form([Kind::Node; 2].map(start), 1, 1);
    check(
        &nodes,
        &[(0, Port::Data), (0, Port::Proxy), (1, Port::Proxy), (0, Port::Memcached), (1, Port::Memcached)],
    );
}

/// The primary is the first node. A port comes with the index of its node.
fn check(nodes: &[Server], ports: &[(usize, Port)]) {
    let seed = setting("SEED", 1);
    println!("NUTHATCH_FULL_CACHE_SEED={seed} NUTHATCH_FULL_CACHE_MIB={}", limit() >> 20);
    // Each deployment gets other data.
    let mut generator = Generator::new((seed << 8 | nodes.len() << 4 | ports.len()) as u64);
    let tally = Tally::new(nodes);
    let mut clients = Vec::new();
    for id in 0..8 {
        let (node, port) = *ports.get(id).unwrap_or(&ports[0]);
        clients.push(Client::new(id, &nodes[node], port, generator.fork(), &tally));
    }
    let has_databases = ports.iter().all(|&(_, port)| port != Port::Proxy);
    let mut cache = Cache { nodes, clients, databases: if has_databases { DATABASES } else { 1 } };
    let full_resyncs = nodes[0].number("sync_full");

    let mut turnover = 0;
    while nodes[0].number("evicted_keys") == 0 {
        assert!(turnover * ROUND_BYTES < 2 * limit(), "the cache never evicts");
        cache.write_reference(turnover, ROUND_BYTES);
        turnover += 1;
    }
    cache.await_small_backlog();
    let evicted = nodes[0].number("evicted_keys");
    let when_new = cache.top_up(|_| nodes[0].number("evicted_keys") > evicted);
    cache.live_through_history(&mut generator, ports.len());
    cache.refill(turnover);
    let goal = when_new * 95 / 100;
    let afterwards = cache.top_up(|cache| cache.keys() >= goal);

    println!("{when_new} keys when new, {afterwards} afterwards");
    if afterwards < goal {
        tally.add(format!("the node holds {afterwards} keys, and held {when_new} when it was new"), None);
    }
    for node in nodes {
        if node.peak_resident() > limit() as u64 {
            tally.add(format!("port {} outgrew its limit", node.port), Some(node.peak_resident() as usize));
        }
    }
    for _ in full_resyncs..nodes[0].number("sync_full") {
        tally.add("the replica needed another full resync".to_owned(), None);
    }
    assert!(tally.is_empty(), "the cache broke its guarantees");
}

struct Cache<'a> {
    nodes: &'a [Server],
    clients: Vec<Client<'a>>,
    databases: usize,
}

impl Cache<'_> {
    fn keys(&self) -> usize {
        self.nodes[0].run("DBSIZE").parse().expect("a number")
    }

    /// The backlog grows with the speed of the writes, and displaces keys until it shrinks.
    fn await_small_backlog(&self) {
        eventually("the backlog shrinks", || self.nodes[0].number("mem_backlog") < limit() as u64 / 32);
    }

    /// Adds reference data until the cache is full, or for at most half of the limit. Returns the number of keys.
    fn top_up(&mut self, is_full: impl Fn(&Self) -> bool) -> usize {
        for part in 0..limit() / 2 / SMALL_ROUND_BYTES {
            self.write_reference(part, SMALL_ROUND_BYTES);
            self.await_small_backlog();
            if is_full(self) {
                break;
            }
        }
        self.keys()
    }

    fn set_policy(&self, policy: &str) {
        self.nodes[0].ok(&format!("CONFIG SET maxmemory-policy allkeys-{policy}"));
    }

    /// Runs all clients at once. `work` gets each with its part of the round's bytes.
    fn round(&mut self, bytes: usize, work: impl Fn(&mut Client<'_>, usize) + Sync) {
        let bytes = bytes / self.clients.len();
        thread::scope(|scope| {
            for client in &mut self.clients {
                scope.spawn(|| work(client, bytes));
            }
        });
        await_replicas(self.nodes);
    }

    /// A part has the same items each time, of similar sizes, so that the number of keys measures the data.
    fn write_reference(&mut self, part: usize, bytes: usize) {
        let mix = Mix { types: DataType::ALL.into(), median: 12_000, sigma: 0.6, max: 100_000 };
        self.round(bytes, |client, bytes| {
            client.generator = Generator::new((setting("SEED", 1) << 32 | part << 8 | client.id) as u64);
            client.write(&mix, "reference", bytes);
        });
    }

    /// Turns the cache over about twice. The first clients, one for each port, also send the large requests.
    fn live_through_history(&mut self, generator: &mut Generator, ports: usize) {
        let nodes = self.nodes;
        for client in &mut self.clients {
            client.generator = generator.fork();
        }
        let mixes = generator.shifting_mixes(limit() / 128);
        let requests = large::plan(generator, &self.clients[..ports], limit());
        for (step, request) in requests.iter().enumerate() {
            let mix = &mixes[step * mixes.len() / requests.len()];
            // Other policies would evict the request's input while it is written.
            self.set_policy("lru");
            request.prepare(&mut self.clients[0], || await_replicas(nodes));
            self.set_policy(generator.pick(&POLICIES));
            let tenants = self.draw_tenants(generator);
            for round in 0..(limit() / requests.len() / ROUND_BYTES).max(1) {
                self.round(ROUND_BYTES, |client, bytes| {
                    if round == 0 && client.id == request.client {
                        request.send(client);
                    }
                    client.tenants = tenants;
                    client.write(mix, "history", bytes);
                    client.tenants = Tenants::NONE;
                });
            }
        }
    }

    /// Also turns compression on or off, unless a replica would have to follow that.
    fn draw_tenants(&self, generator: &mut Generator) -> Tenants {
        if let [only] = self.nodes {
            only.ok(&format!("CONFIG SET value-compression {}", generator.pick(&["yes", "no"])));
        }
        Tenants {
            databases: generator.pick(&[1, 16, DATABASES]).min(self.databases),
            renewals: generator.pick(&[0, 1, 8]),
        }
    }

    /// Replaces the history's keys with reference data, of which so many rounds fill the cache.
    fn refill(&mut self, turnover: usize) {
        self.set_policy("lru");
        if let [only] = self.nodes {
            only.ok("CONFIG SET value-compression no");
        }
        let mut connection = self.nodes[0].connect();
        for db in 1..self.databases {
            connection.run_pipeline(&[vec!["SELECT", &db.to_string()], vec!["FLUSHDB", "ASYNC"]]);
        }
        for part in 0..turnover {
            self.write_reference(part, ROUND_BYTES);
        }
        // Eviction samples, so some old keys survive any turnover.
        let mut connection = self.nodes[0].connect();
        let survivors = connection.run("KEYS *history*");
        for keys in survivors.as_elements().expect("an array").chunks(500) {
            connection.run_pipeline(&Vec::from_iter(
                keys.iter().filter_map(Frame::as_text).map(|key| vec!["DEL", key]),
            ));
        }
    }
}

fn await_replicas(nodes: &[Server]) {
    for replica in &nodes[1..] {
        let offset = nodes[0].number("master_repl_offset");
        eventually("the replica catches up", || replica.number("slave_repl_offset") >= offset);
    }
}
