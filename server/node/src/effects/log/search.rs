//! Finds receipts in the backlog, off the IO threads. After a failover many clients ask at once, so they share one pass.

use std::collections::HashMap;
use std::sync::Arc;

use nuthatch_cluster::forwarding::receipts::{Findings, Receipt};
use nuthatch_engine::Engine;
use nuthatch_engine::record::{Group, Record};
use nuthatch_proto::ids::ReplicationOffset;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use super::{EffectLog, Found};
use crate::effects::Effects;

#[derive(Debug)]
struct Search {
    from: ReplicationOffset,
    findings: Findings,
    done: oneshot::Sender<Findings>,
}

/// The searches for the next pass, by attempt.
#[derive(Debug, Default)]
pub(super) struct Searches {
    waiting: HashMap<u128, Search>,
    is_running: bool,
}

/// Adds an attempt's receipts from that offset on to the findings. `None` if the backlog has a gap there.
pub(crate) async fn find(
    engine: &Arc<Engine>,
    effects: &Arc<Effects>,
    attempt: u128,
    (from, findings): (ReplicationOffset, Findings),
) -> Option<Findings> {
    let (done, found) = oneshot::channel();
    {
        let Searches { waiting, is_running } = &mut *effects.log.searches.lock();
        if waiting.len() == waiting.capacity() {
            waiting.retain(|_, search| !search.done.is_closed());
        }
        waiting.insert(attempt, Search { from, findings, done });
        if !std::mem::replace(is_running, true) {
            let engine = Arc::clone(engine);
            let effects = Arc::clone(effects);
            spawn_blocking(move || {
                while let Some(searches) = effects.log.next_searches() {
                    // If this node was the primary before, a request may have passed the check of its epoch and still be running.
                    engine.stand_still(|| ());
                    effects.log.search(searches);
                }
            });
        }
    }
    found.await.ok()
}

impl EffectLog {
    fn next_searches(&self) -> Option<HashMap<u128, Search>> {
        let Searches { waiting, is_running } = &mut *self.searches.lock();
        *is_running = !waiting.is_empty();
        is_running.then(|| std::mem::take(waiting))
    }

    /// Drops the searches that it cannot complete.
    fn search(&self, mut searches: HashMap<u128, Search>) -> Option<()> {
        self.bring_in();
        let mut chunks = Vec::new();
        {
            let mut ring = self.ring.lock();
            searches.retain(|_, search| (ring.start()..=ring.end).contains(&search.from.0));
            let mut at = searches.values().map(|search| search.from).min()?;
            while at.0 < ring.end {
                let Found::Records(chunk) = ring.read(at) else { return None };
                at.0 += chunk.len() as u64;
                chunks.push(chunk);
            }
        }
        for chunk in chunks {
            let mut rest = &chunk[..];
            while !rest.is_empty() {
                if !Group::starts(rest) {
                    rest = rest.get(Record::length_of(rest)?..)?;
                    continue;
                }
                let mut group = Group::read(rest).ok()??;
                while !group.receipts.is_empty() {
                    let receipt = Receipt::read(&mut group.receipts)?;
                    if let Some(search) = searches.get_mut(&receipt.attempt) {
                        search.findings.add(receipt)?;
                    }
                }
                rest = &rest[group.encoded_len()..];
            }
        }
        searches.into_values().for_each(|search| _ = search.done.send(search.findings));
        Some(())
    }
}
