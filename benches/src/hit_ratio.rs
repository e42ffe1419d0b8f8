//! How often a full cache has what is asked for, by policy: traces replayed on an engine in this process.
//!
//! Every request is a GET, and a SET where that finds nothing. The limit is a number of keys, as a share of those in the trace, so
//! that policies are compared and not sizes. Time passes evenly, an hour for a trace, because the stamps of keys are coarse.
//! Beside them stand an exact LRU and S3-FIFO with real queues. For a trace with sizes, the limit is a share of its bytes.
//!
//! ```sh
//! xz -dc web07.trace.xz | target/release/compare hit-ratio --format int32
//! ```

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::io::{self, Read};

use clap::{Args, ValueEnum};
use nuthatch_engine::{
    Among, Chart, Context, Counting, Evicted, Eviction, First, NoEffects, Rng, Stats, Uses,
};
use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

use crate::local;

/// How a trace names keys.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Format {
    /// Integers of 32 bits.
    Int32,
    /// Integers of 64 bits.
    Int64,
    /// Lines of text, each the first of some keys and their number.
    Ranges,
    /// Lines of text, each a key and the size of its value.
    Sizes,
}

/// Replays a trace from the standard input.
#[derive(Debug, Args)]
pub struct Options {
    #[arg(long)]
    format: Format,
    /// How many requests are replayed at most.
    #[arg(long, default_value_t = 2_000_000)]
    requests: usize,
    /// How many percent of the keys there is room for.
    #[arg(long, value_delimiter = ',', default_value = "1,10")]
    percent: Vec<usize>,
    /// `maxmemory-samples`.
    #[arg(long, default_value_t = 5)]
    samples: usize,
}

const HOUR: u64 = 3_600_000;

/// In a trace with sizes, these low bits of a key are its size. So a value of another size has another key.
const SIZE_BITS: u32 = 28;

fn size_of_value(key: u64) -> usize {
    (key % (1 << SIZE_BITS)) as usize
}

/// Prints the hit ratios.
pub fn run(options: Options) -> io::Result<()> {
    let mut bytes = Vec::new();
    io::stdin().lock().read_to_end(&mut bytes)?;
    let mut trace = keys(options.format, &bytes);
    trace.truncate(options.requests);
    let distinct: BTreeSet<_> = trace.iter().copied().collect();
    println!("{} requests for {} keys", trace.len(), distinct.len());
    let has_sizes = matches!(options.format, Format::Sizes);
    let total: usize = if has_sizes { distinct.into_iter().map(size_of_value).sum() } else { distinct.len() };
    println!(
        "| room for | LRU | S3-FIFO | allkeys-lru | allkeys-lfu | allkeys-random | allkeys-s3fifo | allkeys-adaptive |"
    );
    println!("|---|---|---|---|---|---|---|---|");
    for percent in options.percent {
        let room = (total * percent / 100).max(1);
        let mut row = if has_sizes { Vec::new() } else { vec![lru(&trace, room), s3_fifo(&trace, room)] };
        let eviction = |first| Eviction { among: Among::All, first, samples: options.samples };
        for first in
            [First::LeastRecent, First::LeastFrequent, First::Any, First::Unpromising, First::LeastDense]
        {
            row.push(ours(&trace, room, has_sizes, eviction(first)));
        }
        let row = row.iter().map(|&hits| format!(" {:.1} % |", hits as f64 * 100.0 / trace.len() as f64));
        println!("| {percent} % |{}{}", if has_sizes { " | |" } else { "" }, row.collect::<String>());
    }
    Ok(())
}

pub(crate) fn keys(format: Format, bytes: &[u8]) -> Vec<u64> {
    match format {
        Format::Int32 => {
            bytes.as_chunks::<4>().0.iter().map(|&key| u64::from(u32::from_be_bytes(key))).collect()
        }
        Format::Int64 => bytes.as_chunks::<8>().0.iter().map(|&key| u64::from_be_bytes(key)).collect(),
        Format::Ranges => pairs(bytes).flat_map(|(first, count)| first..first + count).collect(),
        Format::Sizes => {
            pairs(bytes).map(|(key, size)| key << SIZE_BITS | size.min((1 << SIZE_BITS) - 1)).collect()
        }
    }
}

/// The first two numbers of each line.
fn pairs(text: &[u8]) -> impl Iterator<Item = (u64, u64)> {
    text.split(|&byte| byte == b'\n').filter_map(|line| {
        let mut words = str::from_utf8(line).ok()?.split_whitespace().map(str::parse::<u64>);
        Some((words.next()?.ok()?, words.next()?.ok()?))
    })
}

/// How many requests our engine answers from its data.
fn ours(trace: &[u64], room: usize, has_sizes: bool, eviction: Eviction) -> u64 {
    let engine = local::engine();
    let uses = match eviction.first {
        First::LeastFrequent => Uses::Count(Counting { log_factor: 10, decay_minutes: 1 }),
        First::Unpromising => Uses::Queue,
        First::LeastDense => Uses::Density,
        First::LeastRecent | First::Soonest | First::Any => Uses::Time,
    };
    engine.set_accounting(has_sizes);
    engine.count_memory(usize::MAX);
    engine.track_uses(0, uses);
    let (mut stats, mut rng, mut chart) = (Stats::default(), Rng::new(1), Chart::default());
    let (mut replies, mut len) = (Vec::new(), 0);
    for (number, key) in trace.iter().enumerate() {
        let now = Timestamp(HOUR + HOUR * number as u64 / trace.len() as u64);
        let mut cx = Context::new(now, &NoEffects, &mut stats, &mut rng);
        let size = if has_sizes { size_of_value(*key) } else { 1 };
        let (key, hits) = (key.to_string(), cx.stats.keyspace_hits);
        let slot = Slot::of_key(key.as_bytes());
        let mut run = |cx: &mut Context<'_>, command, words: &[&str]| {
            let args: OwnedArgs = words.iter().collect();
            replies.clear();
            let mut reply = ReplyWriter::new(&mut replies, Protocol::Resp2);
            // All gates are open, so nothing is refused.
            let _ = engine.execute(cx, 0, command, args.as_args(), slot, &mut reply);
        };
        run(&mut cx, DataCommand::Get, &["GET", &key]);
        if cx.stats.keyspace_hits == hits && size <= room {
            let used = |len| if has_sizes { engine.estimate_memory(0) as usize } else { len };
            while used(len) + size > room && engine.evict(&mut cx, eviction, &mut chart) == Evicted::Key {
                len -= 1;
            }
            run(&mut cx, DataCommand::Set, &["SET", &key, &"1".repeat(size)]);
            len += 1;
        }
    }
    stats.keyspace_hits
}

/// The same for a cache that always evicts the key that was unused longest.
fn lru(trace: &[u64], room: usize) -> u64 {
    let (mut used, mut order, mut hits) = (HashMap::new(), BTreeSet::new(), 0);
    for (now, &key) in trace.iter().enumerate() {
        if let Some(before) = used.insert(key, now) {
            hits += 1;
            order.remove(&(before, key));
        } else if used.len() > room
            && let Some((_, oldest)) = order.pop_first()
        {
            used.remove(&oldest);
        }
        order.insert((now, key));
    }
    hits
}

/// The same for S3-FIFO as its authors describe it.
fn s3_fifo(trace: &[u64], room: usize) -> u64 {
    let mut uses: HashMap<u64, u8> = HashMap::new();
    let (mut small, mut main, mut left) = (VecDeque::new(), VecDeque::new(), VecDeque::new());
    let (mut remembered, mut hits): (HashMap<u64, usize>, _) = (HashMap::new(), 0);
    for (now, &key) in trace.iter().enumerate() {
        if let Some(uses) = uses.get_mut(&key) {
            hits += 1;
            *uses = (*uses + 1).min(3);
            continue;
        }
        while uses.len() >= room {
            let from_small = small.len() * 10 >= room || main.is_empty();
            let queue = if from_small { &mut small } else { &mut main };
            let Some(first) = queue.pop_front() else { break };
            let used = uses.remove(&first).unwrap_or(0);
            if used > 0 {
                uses.insert(first, if from_small { 0 } else { used - 1 });
                main.push_back(first);
            } else if from_small {
                left.push_back((first, now));
                remembered.insert(first, now);
                if left.len() > room
                    && let Some((oldest, since)) = left.pop_front()
                    && remembered.get(&oldest) == Some(&since)
                {
                    remembered.remove(&oldest);
                }
            }
        }
        uses.insert(key, 0);
        if remembered.contains_key(&key) { main.push_back(key) } else { small.push_back(key) }
    }
    hits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_come_again_are_hits_while_there_is_room() {
        let trace = [1, 2, 1, 2, 3, 4, 1];
        assert_eq!((lru(&trace, 4), s3_fifo(&trace, 4)), (3, 3));
        assert_eq!((lru(&trace, 2), s3_fifo(&trace, 2)), (2, 2));
        let eviction = |first| Eviction { among: Among::All, first, samples: 5 };
        assert_eq!(
            [First::Unpromising, First::LeastDense].map(|first| ours(&trace, 4, false, eviction(first))),
            [3, 3]
        );
    }
}
