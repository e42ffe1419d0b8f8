//! The CPU time per call of nuthatch-client, redis-rs and fred, each with its default options.
//!
//! ```sh
//! cargo run --release --manifest-path benches/clients/Cargo.toml -- redis://127.0.0.1:6379
//! ```

use std::error::Error;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fred::prelude::{ClientLike, KeysInterface};
use redis::AsyncCommands;
use redis::aio::MultiplexedConnection;
use rustix::time::{ClockId, clock_gettime};
use tokio::task::JoinSet;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const TASKS: [usize; 3] = [1, 50, 1000];
const RUNS: usize = 3;
const RUN_TIME: Duration = Duration::from_secs(2);
const VALUE: &[u8] = &[b'v'; 100];
/// Each SET is followed by this many GETs.
const READS: u32 = 9;

trait Cache: Clone + Send + 'static {
    fn read(&mut self, key: &str) -> impl Future<Output = Outcome<Option<Bytes>>> + Send;
    fn write(&mut self, key: &str) -> impl Future<Output = Outcome<()>> + Send;
}

impl Cache for nuthatch_client::Client {
    async fn read(&mut self, key: &str) -> Outcome<Option<Bytes>> {
        Ok(Self::get(self, key).await?)
    }

    async fn write(&mut self, key: &str) -> Outcome<()> {
        Ok(Self::set(self, key, VALUE).await?)
    }
}

impl Cache for MultiplexedConnection {
    async fn read(&mut self, key: &str) -> Outcome<Option<Bytes>> {
        Ok(self.get::<_, Option<Vec<u8>>>(key).await?.map(Bytes::from))
    }

    async fn write(&mut self, key: &str) -> Outcome<()> {
        Ok(self.set(key, VALUE).await?)
    }
}

impl Cache for fred::clients::Client {
    async fn read(&mut self, key: &str) -> Outcome<Option<Bytes>> {
        Ok(self.get(key).await?)
    }

    async fn write(&mut self, key: &str) -> Outcome<()> {
        Ok(self.set(key, Bytes::from_static(VALUE), None, None, false).await?)
    }
}

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Returns the number of calls.
async fn work(mut cache: impl Cache, key: String, end: Instant) -> Outcome<u32> {
    let mut calls = 0;
    while Instant::now() < end {
        cache.write(&key).await?;
        for _ in 0..READS {
            if cache.read(&key).await?.as_deref() != Some(VALUE) {
                return Err("a read returned another value".into());
            }
        }
        calls += READS + 1;
    }
    Ok(calls)
}

/// Microseconds of this process's CPU time, in the kernel too, for each call.
async fn measure(cache: &impl Cache, tasks: usize) -> Outcome<f64> {
    let before = cpu_seconds();
    let end = Instant::now() + RUN_TIME;
    let mut running = JoinSet::new();
    for task in 0..tasks {
        running.spawn(work(cache.clone(), format!("key:{task}"), end));
    }
    let calls: Outcome<u32> = running.join_all().await.into_iter().sum();
    Ok((cpu_seconds() - before) * 1e6 / f64::from(calls?))
}

#[tokio::main]
async fn main() -> Outcome<()> {
    let url = std::env::args().nth(1).ok_or("usage: compare-clients URL")?;
    let ours = nuthatch_client::Client::connect(&url).await?;
    let redis = redis::Client::open(url.as_str())?.get_multiplexed_async_connection().await?;
    let fred = fred::prelude::Builder::from_config(fred::prelude::Config::from_url(&url)?).build()?;
    fred.init().await?;
    println!("| Tasks | nuthatch-client | redis-rs | fred | Over redis-rs | Over fred |\n|--:|--:|--:|--:|--:|--:|");
    for tasks in TASKS {
        let mut runs: [Vec<f64>; 3] = Default::default();
        for _ in 0..RUNS {
            runs[0].push(measure(&ours, tasks).await?);
            runs[1].push(measure(&redis, tasks).await?);
            runs[2].push(measure(&fred, tasks).await?);
        }
        let [ours, redis, fred] = runs.map(|mut times| {
            times.sort_by(f64::total_cmp);
            times[RUNS / 2]
        });
        println!("| {tasks} | {ours:.2} | {redis:.2} | {fred:.2} | {:.2} | {:.2} |", ours / redis, ours / fred);
    }
    Ok(())
}
