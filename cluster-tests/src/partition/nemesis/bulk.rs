//! Slots that move with a huge hash and a huge list in them, while both are written to at a great pace.
//!
//! These writes are too many for a history. But one client makes them all, in an order that is known ([`Bulk::write`]), so what each reply
//! must be, and what both values must hold in the end, follows from their number alone. What is not so is a trouble of the run. The other
//! clients go on meanwhile, in the same slots too, and are judged as ever.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nuthatch_proto::resp::Frame;

use super::Nemesis;
use crate::conformance::Trouble;
use crate::partition::connection::Blocking;
use crate::partition::health::{self, Holders, Move, Patience};
use crate::partition::history::Means;
use crate::partition::interruption;
use crate::partition::keys::{Key, Share};

/// The hash has so many fields, of so many bytes: 1 GiB.
const FIELDS: u64 = 1 << 20;
const LENGTH: usize = 1024;

/// It gets so many short ones besides, which are set in turns.
const HOT: u64 = 100_000;

/// The list has so many items.
const ITEMS: u64 = 5_000_000;

/// How many writes are asked for in a second, and how many at once: as many of each of the three kinds.
const RATE: u32 = 50_000;
const BATCH: u32 = 3 * 500;

/// How many elements one request puts there, or reads.
const PIECE: u64 = 1000;

/// How long a reply may take, and the migration. That yields to clients, so its time goes with the machine's speed: the limit tells one
/// that never ends from one that is slow, and the report says how long it took.
const REPLY_LIMIT: Duration = Duration::from_secs(10);
const MOVE_LIMIT: Duration = Duration::from_secs(900);

/// The words of a request, and the text or number that answers it.
type Exchange = (Vec<String>, String);

/// The client of the two values.
struct Bulk {
    hash: String,
    list: String,
    connection: Blocking,
    /// Who is asked when the slots have moved.
    heir: Option<SocketAddr>,
    /// How many writes were acknowledged.
    written: u64,
}

impl Nemesis<'_> {
    /// Fills a slot, moves it to the next shard while it is written to, reads all of it there, and removes it.
    pub(super) fn move_bulk(&mut self, shard: usize, holders: &[Holders]) -> Result<String, Trouble> {
        let (source, target) = (holders[shard].primary, holders[(shard + 1) % holders.len()].primary);
        let (share, addresses) =
            (Share { shard, shards: holders.len(), moves: Some(true) }, self.cluster.addresses());
        self.begin(Means::Load, &[source, target]);
        let mut bulk = Bulk::new(&share, addresses[source], addresses[target])?;
        bulk.fill()?;
        let (begun, is_over) = (Instant::now(), AtomicBool::new(false));
        let longest = thread::scope(|scope| {
            let writer = scope.spawn(|| bulk.write_until(&is_over));
            let moved = self.move_whole(shard, source, target);
            is_over.store(true, Ordering::Relaxed);
            moved.and(writer.join().unwrap_or_else(|_| Err(Trouble("a writer panicked".to_owned()))))
        })?;
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let took = millis(begun.elapsed()).max(1);
        self.journal.measure("huge values moved in, ms", took);
        self.journal.measure("writes to them a second", bulk.written * 1000 / took);
        self.journal.measure("longest batch of those, ms", millis(longest));
        bulk.compare_and_remove()?;
        let written = bulk.written;
        Ok(format!("a huge hash and list move from node {source} to {target} under {written} writes"))
    }

    fn move_whole(&self, shard: usize, source: usize, target: usize) -> Result<(), Trouble> {
        self.send_slots(shard, source, target)?;
        Patience::new(MOVE_LIMIT).wait("huge values move", || !health::is_moving(self.cluster, source))?;
        match self.await_end(source)? {
            Move { state, .. } if state == "success" => Ok(()),
            Move { reason, .. } => Err(Trouble(format!("huge values did not move: {reason}"))),
        }
    }
}

impl Bulk {
    fn new(share: &Share, source: SocketAddr, target: SocketAddr) -> Result<Self, Trouble> {
        let tag = (0..u64::MAX).map(Key).find(|key| share.has(*key)).map(Key::text).unwrap_or_default();
        let (hash, list) = (format!("{{{tag}}}hash"), format!("{{{tag}}}list"));
        Ok(Self { hash, list, connection: connect(source)?, heir: Some(target), written: 0 })
    }

    fn fill(&mut self) -> Result<(), Trouble> {
        for fields in pieces(0..FIELDS) {
            let pairs = fields.clone().flat_map(|field| [field.to_string(), long_value(field)]);
            self.expect(vec![(request("HSET", &self.hash, pairs), fields.count().to_string())])?;
        }
        for items in pieces(0..ITEMS) {
            self.expect(vec![(request("RPUSH", &self.list, items.clone()), items.end.to_string())])?;
        }
        Ok(())
    }

    /// The write of that number. In each round a field is set, and the list, a queue of rising numbers, goes on by one.
    fn write(&self, number: u64) -> Exchange {
        let round = number / 3;
        let (words, reply) = match number % 3 {
            0 => (request("HSET", &self.hash, [FIELDS + round % HOT, round]), u64::from(round < HOT)),
            1 => (request("RPUSH", &self.list, [ITEMS + round]), ITEMS + 1),
            _ => (request("LPOP", &self.list, None::<u64>), round),
        };
        (words, reply.to_string())
    }

    /// The longest time that a batch took.
    fn write_until(&mut self, is_over: &AtomicBool) -> Result<Duration, Trouble> {
        let (mut due, mut longest) = (Instant::now(), Duration::ZERO);
        while !is_over.load(Ordering::Relaxed) {
            let (asked, end) = (Instant::now(), self.written + u64::from(BATCH));
            self.expect((self.written..end).map(|number| self.write(number)).collect())?;
            (self.written, longest) = (end, longest.max(asked.elapsed()));
            due += Duration::from_secs(1) * BATCH / RATE;
            interruption::sleep(due.saturating_duration_since(Instant::now()));
        }
        Ok(longest)
    }

    fn compare_and_remove(&mut self) -> Result<(), Trouble> {
        let rounds = self.written / 3;
        for fields in pieces(0..FIELDS) {
            let words = request("HMGET", &self.hash, fields.clone());
            self.expect(vec![(words, joined(fields.map(long_value)))])?;
        }
        for last in pieces(rounds.saturating_sub(HOT)..rounds) {
            let words = request("HMGET", &self.hash, last.clone().map(|round| FIELDS + round % HOT));
            self.expect(vec![(words, joined(last))])?;
        }
        for places in pieces(0..ITEMS) {
            let words = request("LRANGE", &self.list, [places.start, places.end - 1]);
            self.expect(vec![(words, joined(places.map(|place| place + rounds)))])?;
        }
        self.expect(vec![
            (request("HLEN", &self.hash, None::<u64>), (FIELDS + rounds.min(HOT)).to_string()),
            (request("LLEN", &self.list, None::<u64>), ITEMS.to_string()),
            (request("DEL", &self.hash, [&self.list]), 2.to_string()),
        ])
    }

    /// Sends requests at once, and from the first that is redirected on to the heir: all must be answered as they say.
    fn expect(&mut self, exchanges: Vec<Exchange>) -> Result<(), Trouble> {
        let (requests, wanted): (Vec<_>, Vec<_>) = exchanges.into_iter().unzip();
        let mut replies = self.ask(&requests)?;
        if let Some(first) = replies.iter().position(|reply| reply.starts_with("MOVED"))
            && let Some(heir) = self.heir.take()
        {
            self.connection = connect(heir)?;
            replies.splice(first.., self.ask(&requests[first..])?);
        }
        match requests.iter().zip(replies.iter().zip(&wanted)).find(|(_, (reply, wanted))| reply != wanted) {
            Some((words, (reply, wanted))) => Err(Trouble(format!(
                "{:.60} was answered with {reply:.80}, not {wanted:.80}",
                words.join(" ")
            ))),
            None => Ok(()),
        }
    }

    fn ask(&mut self, requests: &[Vec<String>]) -> Result<Vec<String>, Trouble> {
        let replies = self.connection.ask_all(requests).map_err(Trouble::when("using huge values"))?;
        Ok(replies.iter().map(text).collect())
    }
}

fn connect(address: SocketAddr) -> Result<Blocking, Trouble> {
    Blocking::connect(address, REPLY_LIMIT).map_err(Trouble::when("connecting for huge values"))
}

fn request(command: &str, key: &str, rest: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    let rest = rest.into_iter().map(|word| word.to_string());
    [command.to_owned(), key.to_owned()].into_iter().chain(rest).collect()
}

fn pieces(all: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    all.clone().step_by(PIECE as usize).map(move |first| first..all.end.min(first + PIECE))
}

fn long_value(field: u64) -> String {
    format!("{field:08}").repeat(LENGTH / 8)
}

fn joined(words: impl Iterator<Item = impl ToString>) -> String {
    words.map(|word| word.to_string()).collect::<Vec<_>>().join(" ")
}

/// What a reply says, whatever its type.
fn text(reply: &Frame) -> String {
    if let Frame::Error(error) = reply {
        return error.clone();
    }
    if let Frame::Integer(number) = reply {
        return number.to_string();
    }
    match reply.as_elements() {
        Some(elements) => joined(elements.iter().map(text)),
        None => reply.as_text().unwrap_or("nothing").to_owned(),
    }
}
