//! What clients notice while slots move: a running cluster is written to at a pace, and commands that move slots are run meanwhile.
//!
//! ```text
//! cargo run --release -p nuthatch-benches --bin while-moving -- --seed 127.0.0.1:7001 \
//!     --run 'redis-cli --cluster rebalance 127.0.0.1:7001 --cluster-use-empty-masters' --run '...' --rounds 5
//! ```
//!
//! It works with any cluster that speaks Redis' protocol. Every write puts a new number into a key of its own and gets the old one
//! (`SET` with `GET`), every tenth operation only reads one, and at the end all are read: so each acknowledged write is looked for. One that is not
//! there counts as stale, in the end as lost. The client repeats what is refused for a moment: the servers' `INFO errorstats` tell of that.
//!
//! Before each command the cluster settles, and is then timed while nothing moves: what a shared machine takes for the same work changes within
//! minutes. For each of these phases, and for all of a kind together, it prints how many operations there were, what they took, and what failed.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use nuthatch_client::{Client, Effect, Error};
use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval_at, sleep};

/// Writes at a pace while slots move.
#[derive(Debug, Parser)]
struct Arguments {
    /// A node of the cluster.
    #[arg(long, default_value = "127.0.0.1:7001")]
    seed: String,
    /// A shell command that moves slots; several are run one after the other.
    #[arg(long)]
    run: Vec<String>,
    /// How many times all of them are run.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// How many keys there are.
    #[arg(long, default_value_t = 2_000_000)]
    keys: usize,
    /// Bytes in a value.
    #[arg(long, default_value_t = 1024)]
    size: usize,
    /// How many operations there are in a second.
    #[arg(long, default_value_t = 20_000)]
    rate: usize,
    /// How many clients share them, each with one operation under way.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// For how many seconds the cluster settles before each command: what servers do with keys that have just come would make moves look harmless.
    #[arg(long, default_value_t = 70)]
    settle: u64,
    /// For how many seconds the cluster is timed then, while nothing moves.
    #[arg(long, default_value_t = 20)]
    calm: u64,
}

/// What the operations of one phase came to.
#[derive(Debug, Default)]
struct Phase {
    operations: usize,
    /// Microseconds, one for each operation and for each turn that was missed meanwhile.
    took: Vec<u32>,
    failed: usize,
    last_error: String,
    stale: usize,
    lasted: Duration,
}

impl Phase {
    /// Counts an operation of a client that has a turn in each period. The turns that it missed count with what they would have waited, as
    /// in HdrHistogram's correction for coordinated omission: else a stall of any length would be one sample.
    fn note(&mut self, took: Duration, period: Duration) {
        let later = |waited: &Duration| waited.checked_sub(period).filter(|rest| *rest >= period);
        let waits = std::iter::successors(Some(took), later);
        self.took.extend(waits.map(|waited| u32::try_from(waited.as_micros()).unwrap_or(u32::MAX)));
        self.operations += 1;
    }

    /// Counts another one as a part of this.
    fn add(&mut self, other: &Self) {
        self.operations += other.operations;
        self.took.extend(&other.took);
        self.failed += other.failed;
        self.stale += other.stale;
        self.lasted += other.lasted;
    }
}

struct Shared {
    client: Client,
    size: usize,
    /// The one that is under way.
    phase: Mutex<Phase>,
    stop: AtomicBool,
}

impl Shared {
    /// The phase that ends when that is done, and what came of it.
    async fn during<T>(&self, work: impl Future<Output = T>) -> (Phase, T) {
        let begun = Instant::now();
        let done = work.await;
        (Phase { lasted: begun.elapsed(), ..std::mem::take(&mut *self.phase.lock()) }, done)
    }
}

/// One client: its keys, and the last number that each certainly has; none where a write may or may not have happened.
struct Writer {
    shared: Arc<Shared>,
    first: usize,
    numbers: Vec<Option<u32>>,
    count: u32,
}

impl Writer {
    fn key(&self, index: usize) -> String {
        format!("key:{}", self.first + index)
    }

    /// Whether the key had what was last written to it.
    async fn write(&mut self, index: usize) -> Result<bool, Error> {
        self.count += 1;
        // Not by a width: that is filled letter by letter, on the cores that the servers have too.
        let number = self.count.to_string();
        let value = "0".repeat(self.shared.size.saturating_sub(number.len())) + &number;
        let written = self.shared.client.command(&["SET", &self.key(index), &value, "GET"]).await;
        let written = written.map(|old| self.is_last(index, old.as_text()));
        match &written {
            Ok(_) => self.numbers[index] = Some(self.count),
            Err(error) if error.effect() == Effect::Unknown => self.numbers[index] = None,
            Err(_) => {}
        }
        written
    }

    /// Whether a key has what was last written to it.
    async fn is_there(&self, index: usize) -> Result<bool, Error> {
        let value = self.shared.client.get(&self.key(index)).await?;
        Ok(self.is_last(index, value.as_deref().and_then(|value| std::str::from_utf8(value).ok())))
    }

    fn is_last(&self, index: usize, value: Option<&str>) -> bool {
        let digits = value.and_then(|value| value.get(value.len().saturating_sub(10)..));
        self.numbers[index].is_none_or(|number| digits.is_some_and(|digits| digits.parse() == Ok(number)))
    }

    async fn work(mut self, period: Duration) -> Self {
        let mut ticks = interval_at((Instant::now() + period).into(), period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut at = 0;
        while !self.shared.stop.load(Ordering::Relaxed) {
            ticks.tick().await;
            // A stride that meets every key before it meets one twice.
            at = (at + 7_919) % self.numbers.len();
            let begun = Instant::now();
            let done = match self.count % 10 {
                9 => {
                    self.count += 1;
                    self.is_there(at).await
                }
                _ => self.write(at).await,
            };
            let took = begun.elapsed();
            let mut phase = self.shared.phase.lock();
            phase.note(took, period);
            match done {
                Ok(fresh) => phase.stale += usize::from(!fresh),
                Err(error) => {
                    phase.failed += 1;
                    phase.last_error = error.to_string();
                }
            }
        }
        self
    }

    async fn fill(mut self) -> Result<Self, Error> {
        for index in 0..self.numbers.len() {
            self.write(index).await?;
        }
        Ok(self)
    }

    async fn lost(self) -> usize {
        let mut lost = 0;
        for index in 0..self.numbers.len() {
            lost += usize::from(!self.is_there(index).await.unwrap_or(false));
        }
        lost
    }
}

#[expect(clippy::print_stdout, reason = "a command's output")]
fn say(text: &str) {
    println!("{text}");
}

fn report(what: &str, phase: &mut Phase) {
    phase.took.sort_unstable();
    let count = phase.took.len();
    let at = |part: f64| {
        let place = (count as f64 * part) as usize;
        f64::from(phase.took.get(place.min(count.saturating_sub(1))).copied().unwrap_or(0)) / 1e3
    };
    let seconds = phase.lasted.as_secs_f64();
    let rate = phase.operations as f64 / seconds;
    say(&format!(
        "{seconds:6.1} s  {rate:6.0}/s  p50 {:7.3}  p99 {:7.3}  p99.9 {:7.2}  max {:7.1} ms  failed {}  stale {}  {what} {}",
        at(0.5),
        at(0.99),
        at(0.999),
        at(1.0),
        phase.failed,
        phase.stale,
        phase.last_error
    ));
}

async fn join<T: Send + 'static>(
    tasks: Vec<tokio::task::JoinHandle<T>>,
) -> Result<Vec<T>, tokio::task::JoinError> {
    let mut all = Vec::new();
    for task in tasks {
        all.push(task.await?);
    }
    Ok(all)
}

/// Runs a shell command; the error has what it said.
async fn run(command: &str) -> Result<(), Box<dyn std::error::Error>> {
    let line = command.to_owned();
    let ended =
        tokio::task::spawn_blocking(move || Command::new("sh").args(["-c", &line]).output()).await??;
    if ended.status.success() {
        return Ok(());
    }
    let said = [ended.stdout, ended.stderr].concat();
    Err(format!("{command}: {}", String::from_utf8_lossy(&said)).into())
}

/// Runs the commands, and reports on each and the time before it. Answers all phases of each kind as one.
async fn run_all(
    shared: &Shared,
    arguments: &Arguments,
) -> Result<[(&'static str, Phase); 3], Box<dyn std::error::Error>> {
    let mut all = ["all settling", "all before", "all moves"].map(|what| (what, Phase::default()));
    for command in (0..arguments.rounds).flat_map(|_| &arguments.run) {
        let (settling, ()) = shared.during(sleep(Duration::from_secs(arguments.settle))).await;
        let (mut calm, ()) = shared.during(sleep(Duration::from_secs(arguments.calm))).await;
        say(&format!("running {command}"));
        let (mut moving, ended) = shared.during(run(command)).await;
        ended?;
        // This keeps the clients waiting, which counts for the next settling.
        report("nothing moves", &mut calm);
        report(command, &mut moving);
        all.iter_mut().zip([settling, calm, moving]).for_each(|((_, all), phase)| all.add(&phase));
    }
    Ok(all)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments = Arguments::parse();
    let shared = Arc::new(Shared {
        client: Client::builder([&arguments.seed]).connect().await?,
        size: arguments.size,
        phase: Mutex::default(),
        stop: AtomicBool::new(false),
    });
    let each = arguments.keys.div_ceil(arguments.clients);
    let writer = |client: usize| Writer {
        shared: Arc::clone(&shared),
        first: client * each,
        numbers: vec![None; each],
        count: 0,
    };
    let filling = (0..arguments.clients).map(|client| tokio::spawn(writer(client).fill())).collect();
    let writers = join(filling).await?.into_iter().collect::<Result<Vec<_>, _>>()?;
    say(&format!("{} keys of {} bytes are there", each * arguments.clients, arguments.size));
    let period = Duration::from_secs(1).mul_f64(arguments.clients as f64 / arguments.rate as f64);
    let working = writers.into_iter().map(|writer| tokio::spawn(writer.work(period))).collect();
    let mut all = run_all(&shared, &arguments).await?;
    shared.stop.store(true, Ordering::Relaxed);
    let (last, writers) = shared.during(join(working)).await;
    all[0].1.add(&last);
    all.iter_mut().for_each(|(what, phase)| report(what, phase));
    let looking = writers?.into_iter().map(|writer| tokio::spawn(writer.lost())).collect();
    let lost: usize = join(looking).await?.into_iter().sum();
    say(&format!("lost {lost}"));
    Ok(())
}
