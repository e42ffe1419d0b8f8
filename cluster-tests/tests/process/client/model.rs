//! Seeded tasks join, cancel and time out their calls, while links stall, nodes restart or fail, and slots move.
//!
//! Each task pushes rising numbers to its own lists, so a list shows the order in which its writes took effect. Other tasks
//! share rows through cache-aside.

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use nuthatch_client::{Client, Durability, Effect, Error, LoadOptions, Script, Slot, cmd};
use nuthatch_harness::{Cluster, Relay, Shape, Shaper, simulation};
use nuthatch_proto::splitmix;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{HOUR, KEYS, Outcome, SERVER};

const WRITERS: usize = 4;
const READERS: usize = 4;
const FAULTS: usize = 8;

struct Dice(Mutex<u64>);

impl Dice {
    fn below(&self, bound: u64) -> u64 {
        splitmix::next(&mut self.0.lock()) % bound
    }

    fn millis(&self, bound: u64) -> Duration {
        Duration::from_millis(self.below(bound))
    }

    fn pick<'a, T>(&self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }
}

struct World {
    dice: Dice,
    has_faults: AtomicBool,
    /// For each row: its version in the source, and the newest version whose invalidation was acknowledged.
    rows: [(AtomicU64, AtomicU64); 3],
}

/// Now and then holds a chunk back, even beyond the stall timeout.
struct Stalls(Arc<World>);

impl Shaper for Stalls {
    async fn hold(&self, _: usize, _: Instant) -> bool {
        let dice = &self.0.dice;
        if self.0.has_faults.load(SeqCst) && dice.below(40) == 0 {
            sleep(dice.millis(*dice.pick(&[20, 20, 20, 300, 300, 3000]))).await;
        }
        true
    }
}

/// Gives some calls up early. `None` is a cancelled call.
async fn impatiently<T>(dice: &Dice, call: impl Future<Output = T>) -> Option<T> {
    let limit = if dice.below(10) == 0 { dice.millis(10) } else { HOUR };
    timeout(limit, call).await.ok()
}

/// A call on a task's list. Calls are numbered in the order of their first poll.
#[derive(Debug)]
struct Call {
    number: i64,
    key: String,
    way: u64,
    /// A write's number or the last number that a read saw; or else what became of the call.
    result: Result<i64, Effect>,
}

const WRITES: u64 = 9;
const READS: u64 = 4;

async fn run(client: &Client, key: &str, number: i64, way: u64) -> Result<i64, Error> {
    let push = cmd::rpush(key, [number]);
    let last = cmd::lindex(key, -1).decode::<Option<i64>>();
    // The servers lack each new script.
    let script = Script::new(format!("return redis.call('RPUSH', KEYS[1], ARGV[1]) + {}", number / 50));
    let read = match way {
        0..=2 => client.run(push).await.map(|_| Some(number)),
        3 => client.run(script.call::<i64>([key], [number])).await.map(|_| Some(number)),
        4 => client.batch((KEYS.map(cmd::get).map(|get| get.fallible()), push)).await.map(|_| Some(number)),
        5 => client.atomic(push).await.map(|_| Some(number)),
        6 => client.transaction([key], |_| std::future::ready(Ok(push.clone()))).await.map(|_| Some(number)),
        7 => client.with_durability(Durability::InSync).run(push).await.map(|_| Some(number)),
        8 => client.with_durability(Durability::Replicas(1)).run(push).await.map(|_| Some(number)),
        9 | 10 => client.run(last).await,
        11 => client.batch(last).await,
        _ => client.cached().run(last).await,
    };
    read.map(|last| last.unwrap_or(0))
}

async fn write_lists(client: Client, world: Arc<World>, task: usize) -> Vec<Call> {
    let (dice, mut calls) = (&world.dice, Vec::new());
    while world.has_faults.load(SeqCst) {
        let first = calls.len() as i64 + 1;
        let count = *dice.pick(&[1, 1, 2, 3, 8, 25]);
        let call = async |number| {
            let key = format!("{}list:{task}", dice.pick(&KEYS));
            let way = dice.below(WRITES + READS);
            let client = client.with_deadline(Duration::from_millis(*dice.pick(&[50, 1000, 1000, 4000])));
            let result = impatiently(dice, Box::pin(run(&client, &key, number, way))).await;
            let result = result.map_or(Err(Effect::Unknown), |result| result.map_err(|error| error.effect()));
            Call { number, key, way, result }
        };
        calls.extend(join_all(Vec::from_iter((first..first + count).map(call))).await);
        sleep(dice.millis(40)).await;
    }
    calls
}

/// Checks a list against the calls on it.
fn check_list(key: &str, list: &[i64], calls: &[Call]) {
    let call_of = |number: i64| &calls[number as usize - 1];
    for pair in list.windows(2) {
        assert!(pair[0] < pair[1], "{:?} took effect before {:?}", call_of(pair[0]), call_of(pair[1]));
    }
    let present = HashSet::<i64>::from_iter(list.iter().copied());
    let mut acknowledged = 0;
    for call in calls.iter().filter(|call| call.key == key) {
        match (call.way < WRITES, call.result) {
            (true, Ok(_)) => {
                assert!(present.contains(&call.number), "{call:?} is lost");
                acknowledged = call.number;
            }
            (true, Err(effect)) => {
                assert!(effect == Effect::Unknown || !present.contains(&call.number), "{call:?} has run");
            }
            (false, Ok(last)) => {
                assert!(last >= acknowledged, "{call:?} has missed {:?}", call_of(acknowledged));
                assert!(last < call.number, "{call:?} has seen the later {:?}", call_of(last));
            }
            (false, Err(_)) => {}
        }
    }
    assert!(list.len() > 10, "{key} has too few writes to show an order");
}

fn row_key(row: usize) -> String {
    format!("{}row", KEYS[row])
}

/// Changes and reads rows. Returns how many reads succeeded.
async fn use_rows(client: Client, world: Arc<World>) -> usize {
    // A lease that is left behind stays until the end.
    let options = LoadOptions::new(HOUR).lease(HOUR).max_wait(Duration::from_secs(2));
    let (dice, mut reads) = (&world.dice, 0);
    while world.has_faults.load(SeqCst) {
        let row = dice.below(3) as usize;
        let (source, invalidated) = &world.rows[row];
        if dice.below(4) == 0 {
            let version = source.fetch_add(1, SeqCst) + 1;
            if let Some(Ok(())) = impatiently(dice, client.invalidate(row_key(row))).await {
                invalidated.fetch_max(version, SeqCst);
            }
        } else {
            let least = invalidated.load(SeqCst);
            let load = || async {
                let version = source.load(SeqCst);
                sleep(dice.millis(50)).await;
                Ok::<_, Infallible>(version)
            };
            if let Some(Ok(version)) =
                impatiently(dice, client.get_or_load(row_key(row), options, load)).await
            {
                assert!(version >= least, "row {row} has version {version} after {least} was invalidated");
                reads += 1;
            }
        }
        sleep(dice.millis(20)).await;
    }
    reads
}

/// Each round of four has every kind of fault.
fn cause_fault(cluster: &mut Cluster, dice: &Dice, kind: usize) {
    let key: &str = dice.pick::<&str>(&KEYS);
    let slot = Slot::of_key(key.as_bytes()).number();
    let owner = cluster.owner(slot);
    let has_role = |index: usize, role: &str| cluster[index].info("role") == role;
    let others = Vec::from_iter((0..cluster.len()).filter(|&index| index != owner));
    match kind % 4 {
        0 => {
            let target = others.into_iter().find(|&index| has_role(index, "master"));
            cluster.migrate(slot..=slot, target.expect("there are two shards"));
        }
        1 => {
            cluster.nodes[owner].kill();
            std::thread::sleep(dice.millis(1500));
            cluster.nodes[owner].restart();
        }
        2 => {
            cluster[owner].signal("STOP");
            std::thread::sleep(dice.millis(3000));
            cluster[owner].signal("CONT");
        }
        _ => {
            let replica = others.into_iter().find(|&index| has_role(index, "slave"));
            cluster.fail_over(replica.expect("each shard has a replica"));
        }
    }
    cluster.settle();
}

#[test]
fn order_and_cache_aside_hold_under_faults() -> Outcome {
    simulate!([1, 2]);
    let dice = Dice(Mutex::new(simulation::seed().unwrap_or(1)));
    let world = Arc::new(World { dice, has_faults: true.into(), rows: Default::default() });
    let mut cluster = Cluster::start(SERVER, Shape::Sharded { shards: 2, replicas: 2 }, &[]);
    let mut relays = Vec::new();
    for node in cluster.iter() {
        let world = Arc::clone(&world);
        let stalls = move |_| [(); 2].map(|()| Stalls(Arc::clone(&world)));
        relays.push((
            node.address().to_string(),
            Relay::shaped(([127, 0, 0, 1], 0).into(), node.address(), stalls)?,
        ));
    }
    let seeds = Vec::from_iter(relays.iter().map(|(address, _)| address.clone()));
    let direct = super::deployment::patient(Client::builder(&seeds)).connect_lazy()?;
    let builder = Client::builder(seeds).queue(4).stall_timeout(Duration::from_secs(1)).map_addresses(
        move |announced| {
            relays
                .iter()
                .find(|(address, _)| address == announced)
                .map(|(_, relay)| relay.address().to_string())
        },
    );
    let clients = [builder.clone().connect_lazy()?, builder.connect_lazy()?];

    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let (mut writers, mut readers) = (JoinSet::new(), JoinSet::new());
    for task in 0..WRITERS {
        writers.spawn_on(write_lists(clients[0].clone(), Arc::clone(&world), task), runtime.handle());
    }
    for task in 0..READERS {
        readers.spawn_on(use_rows(clients[task % 2].clone(), Arc::clone(&world)), runtime.handle());
    }
    let first_kind = world.dice.below(4) as usize;
    for kind in first_kind..first_kind + FAULTS {
        std::thread::sleep(world.dice.millis(2000));
        cause_fault(&mut cluster, &world.dice, kind);
    }
    std::thread::sleep(Duration::from_secs(2));
    world.has_faults.store(false, SeqCst);

    runtime.block_on(async {
        let histories = writers.join_all().await;
        assert!(readers.join_all().await.iter().all(|&reads| reads > 10));
        // What was given up has landed by now.
        sleep(Duration::from_secs(10)).await;
        for calls in histories {
            for key in HashSet::<&String>::from_iter(calls.iter().map(|call| &call.key)) {
                check_list(key, &direct.run(cmd::lrange(key, 0, -1).decode::<Vec<i64>>()).await?, &calls);
            }
        }
        assert_eq!(direct.keys("*:lease*").await?, [] as [&str; 0]);
        Ok(())
    })
}
