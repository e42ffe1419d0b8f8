//! The clients at work: at a pace, whatever becomes of the cluster.
//!
//! Each client belongs to one shard, so that one which waits for a lost node takes nothing from the others, and has one
//! operation under way. Most write and read ([`client`](super::client)), go where they are sent, and elsewhere when a node
//! fails them. One for each node asks that node and no other, as a client with a stale map would, and so it is the first to notice
//! that a replica has taken over, and the last to leave a primary that was deposed. Others read at one node and wait for it
//! while it stands still. Some do more than write and read
//! ([`composer`](super::composer)), some publish and listen ([`messages`]), some have the metadata group agree on something
//! ([`agreed`](super::agreed)), and some only look ([`observer`](super::observer), [`tally`](super::tally)).
//!
//! If the nodes have a proxy port, clients use that. Only those bound to one node stay direct, to show who owns a slot.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Interval, timeout};

use super::agreed::agree;
use super::cached;
use super::caller::{Caller, PROXY_TIMEOUT};
use super::client::Client;
use super::composer::{Beat, Composer};
use super::journal::Journal;
use super::keys::{Share, slots_of_groups};
use super::messages;
use super::observer::{Watch, observe};
use super::pipeliner::{self, Pipeliner};
use super::replica_reads;
use super::scenario::{Act, Deployment, Scenario};
use super::tally::count;
use super::transaction::Kind;
use crate::sim::random::Random;

/// How many clients of a shard write and read.
const CLIENTS_PER_SHARD: usize = 16;

/// One in so many of them times out early, and leaves.
const IMPATIENT_EVERY: usize = 7;

/// How many do more.
const COMPOSERS_PER_SHARD: usize = 8;

/// How many times a second clients ask that are bound to a node, all together.
const FIXED_RATE: u64 = 600;

/// How many clients of each node only read, and wait for it while it stands still.
const READERS: usize = 24;

/// How often each of them asks. One that stays stopped for as long has all of them waiting.
const READERS_PERIOD: Duration = Duration::from_millis(2400);

/// How often clients look whether they are to stop.
const LOOK: Duration = Duration::from_millis(200);

/// What `--workload` has beside the kinds of transactions.
pub const MESSAGES: &str = "messages";
/// The same.
pub const METADATA: &str = "metadata";

/// The same.
pub const CACHE: &str = "cache";

/// The same.
pub const FRESHNESS: &str = "freshness";

/// What the clients are to do.
#[derive(Debug, Clone)]
pub struct Pace {
    /// How many registers and records are written in a second, all together; as many are read.
    pub writes: u64,
    /// How many transactions there are in a second.
    pub transactions: u64,
    /// Of which kinds.
    pub kinds: Vec<Kind>,
    /// Whether messages are published and listened to.
    pub publishes: bool,
    /// Whether the metadata group's register is set and read.
    pub agrees: bool,
    /// Whether counters are read through client-side caches.
    pub caches: bool,
    /// Whether replicas are read with bounds and tokens.
    pub reads_replicas: bool,
    /// Whether the last slots of each shard change hands: then half of the clients use no others.
    pub moves: bool,
    /// Whether any slot may go anywhere.
    pub scatters: bool,
}

impl Pace {
    /// What clients do in a scenario: all that can be judged there.
    pub fn of(scenario: &Scenario) -> Self {
        let is_judged = |kind: &Kind| *kind != Kind::Expiry || scenario.expires_in_time();
        let has_one_cluster = scenario.deployment() != Deployment::Standby;
        let grows = scenario.act == Act::Grow;
        Self {
            writes: scenario.writes(),
            transactions: scenario.transactions(),
            kinds: Kind::ALL.into_iter().filter(|kind| has_one_cluster && is_judged(kind)).collect(),
            // Messages are judged while nothing is broken, which there is never.
            publishes: has_one_cluster && !grows,
            agrees: scenario.asks_metadata(),
            caches: scenario.caches,
            reads_replicas: scenario.reads_replicas,
            moves: matches!(scenario.act, Act::Move(_)),
            scatters: grows,
        }
    }

    /// What clients do beside reading and writing, as `--workload` names it.
    pub fn names(&self) -> Vec<String> {
        let beside = [
            (self.publishes, MESSAGES),
            (self.agrees, METADATA),
            (self.caches, CACHE),
            (self.reads_replicas, FRESHNESS),
        ];
        let beside = beside.into_iter().filter_map(|(is_asked, name)| is_asked.then_some(name));
        self.kinds.iter().map(|kind| kind.name()).chain(beside).map(str::to_owned).collect()
    }
}

/// See the module.
#[derive(Debug)]
pub struct Workload {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Workload {
    /// Starts clients for nodes at these addresses, node `n` being of shard `n % shards`.
    pub fn start(
        journal: &Arc<Journal>,
        addresses: &[SocketAddr],
        pace: &Pace,
        seed: u64,
        runtime: &Handle,
    ) -> Self {
        Self::start_through(None, journal, addresses, pace, seed, runtime)
    }

    /// Like [`start`](Self::start), with the proxy port that stands for each node, if there are any.
    pub(super) fn start_through(
        proxy_ports: Option<Vec<SocketAddr>>,
        journal: &Arc<Journal>,
        addresses: &[SocketAddr],
        pace: &Pace,
        seed: u64,
        runtime: &Handle,
    ) -> Self {
        let is_proxied = proxy_ports.is_some();
        let entries = proxy_ports.unwrap_or_else(|| addresses.to_vec());
        let (stop, shards) = (Arc::new(AtomicBool::new(false)), journal.shards);
        let (clients, composers) = (CLIENTS_PER_SHARD * shards, COMPOSERS_PER_SHARD * shards);
        let mut random = Random::new(seed);
        let mut tasks = Vec::new();
        let share = |number| share(number, shards, pace.moves);
        let mobile = |Share { shard, moves, .. }: Share, random: &mut Random| {
            if is_proxied {
                return Caller::proxied(&entries, Random::new(random.bits()));
            }
            // What moves goes to the next shard.
            let goes = |node: &usize| moves == Some(true) && node % shards == (shard + 1) % shards;
            let members = (0..addresses.len()).filter(|node| node % shards == shard || goes(node)).collect();
            Caller::mobile(addresses, members, Random::new(random.bits()))
        };
        for number in 0..clients + addresses.len() {
            let fixed = number.checked_sub(clients);
            let share = share(fixed.unwrap_or(number));
            let caller = match fixed {
                Some(node) => Caller::fixed(addresses, node, Random::new(0)).for_layout(journal),
                None if number % IMPATIENT_EVERY == IMPATIENT_EVERY - 1 => {
                    mobile(share, &mut random).impatient()
                }
                None => mobile(share, &mut random),
            };
            let (id, choice, journal) = (identity(number), Random::new(random.bits()), Arc::clone(journal));
            let client = Client { id, share, caller, attempts: 0, random: choice, journal };
            let period = match fixed {
                Some(_) => period(addresses.len(), FIXED_RATE),
                None => period(clients, 2 * pace.writes),
            };
            tasks.push(runtime.spawn(client.work(period, Arc::clone(&stop))));
        }
        let beat = period(composers, pace.transactions);
        let beats: Vec<_> = (0..shards)
            .map(|_| {
                let delay = beat.mul_f64(random.within(0..1000) as f64 / 1000.0);
                Beat { begin: Instant::now() + delay, period: beat, seed: random.bits() }
            })
            .collect();
        for number in 0..if pace.kinds.is_empty() { 0 } else { composers } {
            let (id, share) = (identity(clients + addresses.len() + number), share(number));
            let (caller, choice) = (mobile(share, &mut random), Random::new(random.bits()));
            let (kinds, journal, leases) = (pace.kinds.clone(), Arc::clone(journal), VecDeque::new());
            let composer = Composer { id, share, kinds, caller, random: choice, journal, leases, values: 0 };
            tasks.push(runtime.spawn(composer.work(beats[share.shard], Arc::clone(&stop))));
        }
        let slots = (!pace.scatters).then(|| slots_of_groups(shards, pace.moves));
        let watch = Arc::new(Watch { nodes: addresses.to_vec(), slots });
        for &address in addresses {
            let watching = observe(address, Arc::clone(&watch), Arc::clone(journal), Arc::clone(&stop));
            tasks.push(runtime.spawn(watching));
            tasks.push(runtime.spawn(count(address, Arc::clone(journal), Arc::clone(&stop))));
        }
        for number in 0..if pace.publishes { shards } else { 0 } {
            let id = identity(clients + addresses.len() + composers + number);
            let caller = mobile(share(number), &mut random);
            tasks.push(runtime.spawn(messages::publish(id, caller, Arc::clone(journal), Arc::clone(&stop))));
        }
        for (node, &entry) in entries.iter().enumerate().filter(|_| pace.publishes) {
            tasks.push(runtime.spawn(messages::listen(node, entry, Arc::clone(journal), Arc::clone(&stop))));
        }
        for node in 0..if pace.agrees { addresses.len() } else { 0 } {
            let id = identity(clients + addresses.len() + composers + shards + node);
            let caller = Caller::fixed(addresses, node, Random::new(0));
            tasks.push(runtime.spawn(agree(id, caller, Arc::clone(journal), Arc::clone(&stop))));
        }
        if pace.caches {
            tasks.push(runtime.spawn(cached::work(entries.clone(), Arc::clone(journal), Arc::clone(&stop))));
        }
        if pace.reads_replicas {
            let reads = replica_reads::work(entries.clone(), Arc::clone(journal), Arc::clone(&stop));
            tasks.push(runtime.spawn(reads));
        }
        let readers = readers(journal, addresses, pace.moves, clients + composers + shards, &mut random);
        for (begin, client) in readers {
            tasks.push(runtime.spawn(client.read(begin, READERS_PERIOD, Arc::clone(&stop))));
        }
        for id in (pipeliner::FIRST_ID..).take(if is_proxied { entries.len() } else { 0 }) {
            let (caller, random) = (mobile(share(0), &mut random), Random::new(random.bits()));
            let (shares, journal) = ((0..2 * shards).map(share).collect(), Arc::clone(journal));
            let client = Pipeliner { id, shares, caller, random, journal };
            let period = period(entries.len() * pipeliner::DEPTH, 2 * pace.writes);
            tasks.push(runtime.spawn(client.work(period, Arc::clone(&stop))));
        }
        Self { stop, tasks }
    }

    /// Starts one client at each node that only writes, whether or not the node accepts it.
    pub(super) fn start_writers(
        journal: &Arc<Journal>,
        addresses: &[SocketAddr],
        pace: &Pace,
        runtime: &Handle,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let start = |node| {
            let client = Client {
                id: identity(node),
                share: share(node, journal.shards, false),
                caller: Caller::fixed(addresses, node, Random::new(0)),
                attempts: 0,
                random: Random::new(node as u64),
                journal: Arc::clone(journal),
            };
            runtime.spawn(client.write(period(journal.shards, pace.writes), Arc::clone(&stop)))
        };
        let tally = |&address| runtime.spawn(count(address, Arc::clone(journal), Arc::clone(&stop)));
        Self { tasks: (0..addresses.len()).map(start).chain(addresses.iter().map(tally)).collect(), stop }
    }

    /// Has them end what they are at.
    pub fn stop(self, runtime: &Handle) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            // One that panicked has said so.
            let _ = runtime.block_on(task);
        }
    }
}

/// The options that give every node a proxy port.
pub(super) fn proxy_options() -> Vec<(String, String)> {
    vec![
        ("proxy-port".to_owned(), nuthatch_harness::free_port().to_string()),
        ("proxy-timeout".to_owned(), PROXY_TIMEOUT.as_millis().to_string()),
    ]
}

/// The proxy port among the nodes' options.
pub(super) fn proxy_port(options: &[(String, String)]) -> Option<u16> {
    options.iter().rfind(|(name, _)| name == "proxy-port")?.1.parse().ok()
}

/// Whether a client that writes and reads is free to choose its node.
pub(super) fn is_mobile(client: u32, shards: usize) -> bool {
    (identity(0)..identity(CLIENTS_PER_SHARD * shards)).contains(&client)
}

/// The time that `count` operations take at `rate` per second.
fn period(count: usize, rate: u64) -> Duration {
    Duration::from_secs(1).mul_f64(count as f64 / rate.max(1) as f64)
}

/// What is the `number`th client's. Where slots move, every other client of a shard has those.
fn share(number: usize, shards: usize, moves: bool) -> Share {
    Share { shard: number % shards, shards, moves: moves.then_some(number / shards % 2 == 1) }
}

/// Clients that only read, each at one node, and when they begin: one after the other. `others` is how many others there are beside
/// those that are bound to a node.
fn readers(
    journal: &Arc<Journal>,
    addresses: &[SocketAddr],
    moves: bool,
    others: usize,
    random: &mut Random,
) -> Vec<(Instant, Client)> {
    let (begin, shards) = (Instant::now(), journal.shards);
    let one = |(node, turn): (usize, usize)| {
        let client = Client {
            // Two of each node have lower numbers.
            id: identity(others + addresses.len() * (2 + turn) + node),
            share: share(node % shards + shards * turn, shards, moves),
            caller: Caller::patient(addresses, node).for_layout(journal),
            attempts: 0,
            random: Random::new(random.bits()),
            journal: Arc::clone(journal),
        };
        (begin + READERS_PERIOD.mul_f64(turn as f64 / READERS as f64), client)
    };
    (0..addresses.len()).flat_map(|node| (0..READERS).map(move |turn| (node, turn))).map(one).collect()
}

/// Waits for a client's next turn; none comes once they are told to stop.
pub async fn turn(ticks: &mut Interval, stop: &AtomicBool) -> Option<Instant> {
    while !stop.load(Ordering::Relaxed) {
        if let Ok(due) = timeout(LOOK, ticks.tick()).await {
            return Some(due);
        }
    }
    None
}

/// A client's number; 0 is the sweep's.
fn identity(number: usize) -> u32 {
    u32::try_from(number + 1).unwrap_or(u32::MAX)
}
