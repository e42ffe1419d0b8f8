//! Writes of every type, through whichever proxy port takes them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::{Duration, UNIX_EPOCH};

use nuthatch_harness::{Connection, Server, TIMEOUT, eventually};
use nuthatch_proto::resp::Frame;

use super::region::Region;

const TAGS: u64 = 48;
/// `@` is a hash tag, and `#` the number of the round. The first command records the round.
const ROUND: [&str; 17] = [
    "RPUSH @rounds #",
    "APPEND @string #",
    "INCRBY @counter #",
    "SET @lock # PX 300",
    "HSET @hash f# #",
    "HEXPIRE @hash 3600 FIELDS 1 f#",
    "SADD @set # a#",
    "SPOP @set",
    "ZINCRBY @sorted # member",
    "EXPIRE @sorted 3600",
    "XADD @stream MAXLEN 5 * f #",
    "XGROUP CREATE @stream group 0",
    "XREADGROUP GROUP group reader STREAMS @stream >",
    "PFADD @estimate #",
    "JSON.SET @json $ [] NX",
    "JSON.ARRAPPEND @json $ #",
    "BF.ADD @bloom #",
];

const INTERRUPTIONS: [&str; 3] =
    ["READONLY This cluster is not the active one", "UNCERTAIN ", "CLUSTERDOWN The command was not run"];

/// The number of a round, and the Unix time in milliseconds at which it was seen acknowledged.
pub(super) type Acknowledged = Vec<(u64, u64)>;

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    rounds: AtomicUsize,
}

pub(super) struct Load {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Acknowledged>>,
}

pub(super) fn unix_ms() -> u64 {
    UNIX_EPOCH.elapsed().expect("the clock is set").as_millis() as u64
}

/// Whether every command of a round has run. Panics on an error that no failover or change of role explains.
fn is_complete(replies: &[Frame]) -> bool {
    let mut is_interrupted = false;
    for (command, error) in
        ROUND.iter().zip(replies).filter_map(|(command, reply)| Some((command, reply.as_error()?)))
    {
        let needs_earlier_write =
            ["XGROUP", "XREADGROUP", "JSON.ARRAPPEND"].iter().any(|name| command.starts_with(name));
        if INTERRUPTIONS.iter().any(|start| error.starts_with(start)) {
            is_interrupted = true;
        } else {
            assert!(
                error.starts_with("BUSYGROUP") || (is_interrupted && needs_earlier_write),
                "{command}: {error}"
            );
        }
    }
    !is_interrupted
}

fn write(addresses: &[SocketAddr], shared: &Shared) -> Acknowledged {
    let (mut acknowledged, mut connection) = (Vec::new(), None);
    for round in (0_u64..).take_while(|_| !shared.stop.load(Relaxed)) {
        thread::sleep(Duration::from_millis(5));
        connection = connection
            .or_else(|| Connection::connect(addresses[round as usize % addresses.len()], TIMEOUT).ok());
        let fill =
            |word: &str| word.replace('@', &format!("{{{}}}", round % TAGS)).replace('#', &round.to_string());
        let requests = ROUND.map(|line| Vec::from_iter(line.split(' ').map(fill)));
        let replies = connection.as_mut().and_then(|connection| connection.ask_all(&requests).ok());
        if replies.as_ref().is_some_and(|replies| replies[0].as_integer().is_some()) {
            acknowledged.push((round, unix_ms()));
        }
        if replies.is_some_and(|replies| is_complete(&replies)) {
            shared.rounds.fetch_add(1, Relaxed);
        } else {
            connection = None;
        }
    }
    acknowledged
}

impl Load {
    pub(super) fn start(regions: &[&Region]) -> Self {
        let addresses =
            Vec::from_iter(regions.iter().flat_map(|region| &region.nodes).map(Server::proxy_address));
        let shared = Arc::<Shared>::default();
        let load = Self {
            shared: Arc::clone(&shared),
            thread: Some(thread::spawn(move || write(&addresses, &shared))),
        };
        load.advance();
        load
    }

    /// Waits for about one more complete round per tag.
    pub(super) fn advance(&self) {
        let wanted = self.shared.rounds.load(Relaxed) + TAGS as usize;
        eventually("writes are acknowledged", || self.shared.rounds.load(Relaxed) >= wanted);
    }

    pub(super) fn stop(mut self) -> Acknowledged {
        self.shared.stop.store(true, Relaxed);
        self.thread.take().and_then(|thread| thread.join().ok()).expect("the writer ends")
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stop.store(true, Relaxed);
    }
}

/// The acknowledged rounds that the region lacks. None may be doubled or reordered.
pub(super) fn missing(region: &Region, mut acknowledged: Acknowledged) -> Acknowledged {
    let (mut found, mut connection) = (BTreeSet::new(), region.nodes[0].connect_proxy());
    for tag in 0..TAGS {
        let reply = connection.ask(&format!("LRANGE {{{tag}}}rounds 0 -1")).expect("it answers");
        let rounds = reply.as_elements().unwrap_or_else(|| panic!("{reply:?}")).iter();
        let rounds: Vec<u64> = rounds.filter_map(|round| round.as_text()?.parse().ok()).collect();
        assert!(rounds.is_sorted_by(|one, next| one < next), "{rounds:?}");
        found.extend(rounds);
    }
    acknowledged.retain(|(round, _)| !found.contains(round));
    acknowledged
}
