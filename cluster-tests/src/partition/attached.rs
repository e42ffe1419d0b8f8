//! Clients and checkers for a cluster that another program starts and breaks, such as one in containers.
//!
//! That program writes lines to standard input. Each lists proxy ports as `IP:PORT`, and is answered once all of them
//! have acknowledged new writes. Clients stay at their address until the input ends. Then every key is read back.
//!
//! The checkers get no faults, so they excuse nothing: the clients' writes must be `insync`. No duration is checked.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::runtime::Runtime;

use super::caller::Caller;
use super::checkers::{loss, register};
use super::client::Client;
use super::health::Patience;
use super::history::{Action, Answer, Operation};
use super::journal::Journal;
use super::keys::Share;
use crate::conformance::Trouble;
use crate::sim::random::Random;

/// Each port gets one client for each third of the slots, so that a failed shard does not block writes to the others.
const SHARDS: usize = 3;

/// The pause between a client's operations.
const PERIOD: Duration = Duration::from_millis(20);

/// Only ends a run that has failed.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs until standard input ends, and returns whether the history is correct. Each connection first sends `handshake`.
///
/// # Errors
/// If a line is invalid, or a port does not serve.
pub fn run(handshake: &[String], say: &dyn Fn(&str)) -> Result<bool, Trouble> {
    let runtime = Runtime::new().map_err(Trouble::when("starting the clients' threads"))?;
    let journal = Journal::new(SHARDS);
    let stop = Arc::new(AtomicBool::new(false));
    let client = |id: usize, caller: Caller| Client {
        id: id as u32,
        share: Share { shard: id % SHARDS, shards: SHARDS, moves: None },
        caller: caller.with_handshake(handshake),
        attempts: 0,
        random: Random::new(id as u64),
        journal: Arc::clone(&journal),
    };
    let mut addresses: Vec<SocketAddr> = Vec::new();
    let mut nodes = Vec::new();
    let mut tasks = Vec::new();
    for line in std::io::stdin().lines() {
        nodes.clear();
        for word in line.map_err(Trouble::when("reading standard input"))?.split_whitespace() {
            let address: SocketAddr = word.parse().map_err(Trouble::when(word))?;
            let node = addresses.iter().position(|known| *known == address).unwrap_or(addresses.len());
            if node == addresses.len() {
                addresses.push(address);
                for _ in 0..SHARDS {
                    let writer = client(tasks.len() + 1, Caller::fixed(&addresses, node, Random::new(0)));
                    tasks.push(runtime.spawn(writer.work(PERIOD, Arc::clone(&stop))));
                }
            }
            nodes.push(node);
        }
        await_writes(&journal, &addresses, &nodes)?;
        let count = journal.since(0).iter().filter(is_acknowledged_write).count();
        say(&format!("{count} writes acknowledged"));
    }
    stop.store(true, Ordering::Relaxed);
    for task in tasks {
        runtime.block_on(task).map_err(Trouble::when("stopping a client"))?;
    }
    let keys: BTreeSet<_> = journal.since(0).iter().map(|operation| operation.key).collect();
    let mut readers = Vec::new();
    for (index, &node) in nodes.iter().enumerate() {
        let keys = keys.iter().copied().skip(index).step_by(nodes.len()).collect();
        readers.push(runtime.spawn(client(0, Caller::patient(&addresses, node)).read_back(keys, TIMEOUT)));
    }
    for reader in readers {
        runtime.block_on(reader).map_err(Trouble::when("reading back"))??;
    }
    Ok(check(&journal.since(0), say))
}

fn is_acknowledged_write(operation: &&Operation) -> bool {
    operation.action == Action::Write && operation.answer == Answer::Ok
}

/// Waits until each client of these nodes has had a write acknowledged that it sent after this call.
fn await_writes(journal: &Journal, addresses: &[SocketAddr], nodes: &[usize]) -> Result<(), Trouble> {
    let since = journal.now();
    Patience::new(TIMEOUT).wait_for("all ports acknowledge writes", || {
        let mut operations = journal.since(0);
        operations.retain(|operation| operation.from > since);
        for &node in nodes {
            let writes = operations.iter().filter(is_acknowledged_write).filter(|write| write.node == node);
            let writers: BTreeSet<_> = writes.map(|write| write.client).collect();
            if writers.len() < SHARDS {
                return Err(format!("{} does not", addresses[node]));
            }
        }
        Ok(())
    })
}

fn check(operations: &[Operation], say: &dyn Fn(&str)) -> bool {
    let loss::Findings { judged, unread, lost } = loss::check(operations, &[], SHARDS);
    let register::Findings { reads, stale, impossible } = register::check(operations);
    say(&format!("{} of {judged} records lost, {unread} not read back", lost.len()));
    say(&format!("{} of {reads} reads stale, {} impossible", stale.len(), impossible.len()));
    let lost = lost.iter().map(|lost| lost.write);
    let wrong: Vec<_> = lost.chain(stale.iter().map(|stale| stale.read)).chain(impossible).collect();
    for operation in wrong.iter().take(20) {
        say(&format!("{operation:?}"));
    }
    judged > 0 && unread == 0 && wrong.is_empty()
}
