//! Two shards of two nodes, and what they have the metadata group agree on.
//!
//! A replica has all that its primary had at some moment, and promises with it to stay one for a while; a primary serves as long
//! as it may count on that. Changes of the in-sync set happen at once for all who take part.

use std::collections::BTreeMap;
use std::sync::Arc;

use nuthatch_cluster::mutation::Mutation;
use nuthatch_cluster::replication::position::EpochStart;
use nuthatch_cluster::topology::{MigrationId, TopologyChange};
use nuthatch_proto::ids::ReplicationOffset;

use super::group::Agreed;
use super::moves::{Incoming, Outgoing};
use super::world::World;

/// For how long a primary may count on its replica's promise, in milliseconds, and how much longer that lasts.
const LEASE: u64 = 300;
const MARGIN: u64 = 20;
/// After how much silence a replica is out of sync.
const SHRINK: u64 = 250;

/// How many keys the slots have.
const KEYS: u32 = 16;

/// A change of the slots, in the order of a shard's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entry {
    /// It replaces what its key had; later ones have higher numbers.
    Write(u32),
    /// By FLUSHALL, or to make a place for slots that are to come.
    Emptied,
}

#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) dead: bool,
    /// Until when it does nothing, and until when nobody hears it.
    pub(super) stopped: u64,
    pub(super) cut: u64,
    /// Until when it has no memory for slots that come.
    pub(super) full: u64,
    /// How many processes it had.
    pub(super) life: u64,
    /// Which entry it knows.
    pub(super) view: usize,
    pub(super) log: Vec<Entry>,
    /// How much of its log is on its in-sync set.
    pub(super) committed: usize,
    /// Until when it may count on its replica.
    pub(super) lease: u64,
    /// Until when it stays a replica.
    pub(super) promise: u64,
    /// When its primary last heard it.
    pub(super) heard: u64,
    /// The migration for which its gates are shut.
    pub(super) shut: Option<MigrationId>,
    /// For how long they have been though it could hear what was decided.
    pub(super) paused: u64,
    pub(super) outgoing: Option<Outgoing>,
    pub(super) incoming: Option<Incoming>,
    pub(super) proposals: Vec<TopologyChange>,
}

/// Which key a write is to.
pub(super) fn key(write: u32) -> u32 {
    write % KEYS
}

/// What a log leaves in the slots: each key's last write.
pub(super) fn content(log: &[Entry]) -> BTreeMap<u32, u32> {
    let begin = log.iter().rposition(|entry| *entry == Entry::Emptied).map_or(0, |place| place + 1);
    let write = |entry: &Entry| match entry {
        Entry::Write(write) => Some((key(*write), *write)),
        Entry::Emptied => None,
    };
    log[begin..].iter().filter_map(write).collect()
}

impl World {
    pub(super) fn top(&self) -> Agreed {
        self.agreed[self.agreed.len() - 1]
    }

    pub(super) fn view(&self, node: usize) -> Agreed {
        self.agreed[self.nodes[node].view]
    }

    pub(super) fn runs(&self, node: usize) -> bool {
        !self.nodes[node].dead && self.nodes[node].stopped <= self.now
    }

    pub(super) fn is_heard(&self, node: usize) -> bool {
        self.runs(node) && self.nodes[node].cut <= self.now
    }

    pub(super) fn leads(&self, node: usize) -> bool {
        self.view(node).primaries[node / 2] == node
    }

    /// Whether it takes the slots for its own, with open gates.
    pub(super) fn serves(&self, node: usize) -> bool {
        let one = &self.nodes[node];
        let is_early = self.options.broken == Some(Mutation::EarlyServe)
            && one.incoming.as_ref().is_some_and(|incoming| incoming.is_proposed);
        let owns = self.view(node).owner == node / 2 || is_early;
        self.runs(node) && self.leads(node) && owns && one.shut.is_none()
    }

    /// Whether a read is answered there: nothing that it shows may be lost, and nobody else may have taken over.
    pub(super) fn answers(&self, node: usize) -> bool {
        let one = &self.nodes[node];
        let may = !self.view(node).in_sync[node / 2] || self.now < one.lease;
        self.serves(node) && may && one.committed == one.log.len()
    }

    /// The group decides: who learns of it later finds it in `agreed`.
    pub(super) fn agree(&mut self, change: &TopologyChange) {
        let before = self.top();
        let next = if self.group.apply(change) { self.group.agreed() } else { before };
        if next == before {
            return;
        }
        self.trace.record(self.now, || format!("agreed: {next:?}"));
        self.agreed.push(next);
        self.topologies.push(Arc::clone(&self.group.topology));
        for shard in (0..2).filter(|&shard| next.epochs[shard] != before.epochs[shard]) {
            let start = ReplicationOffset(self.nodes[next.primaries[shard]].log.len() as u64);
            self.epochs[shard].push(EpochStart { epoch: next.epochs[shard], start });
        }
        if before.moving.is_some() && next.moving != before.moving {
            let is_commit = next.owner != before.owner;
            self.report.commits += u64::from(is_commit);
            self.report.aborts += u64::from(!is_commit);
        }
        if next.moving != before.moving {
            self.flaw = self.group.broken_invariant();
        }
    }

    /// A node learns all that was agreed on.
    fn catch_up(&mut self, node: usize) {
        self.nodes[node].view = self.agreed.len() - 1;
        self.see(node);
    }

    /// A shard's primary and its replica hear each other, or not.
    pub(super) fn replicate(&mut self, primary: usize) {
        let (shard, replica) = (primary / 2, primary ^ 1);
        if !self.leads(primary) || !self.is_heard(primary) {
            return;
        }
        let (now, top) = (self.now, self.top());
        let is_top = top.primaries[shard] == primary;
        if !self.view(primary).in_sync[shard] {
            self.nodes[primary].committed = self.nodes[primary].log.len();
            if is_top && self.is_governed() && self.is_heard(replica) && self.random.chance(20) {
                self.catch_up(replica);
                self.agree(&self.group.grow(replica));
                self.catch_up(primary);
                self.exchange(primary, replica);
            }
        } else if self.is_heard(replica) && !self.leads(replica) {
            if self.random.chance(300) {
                self.exchange(primary, replica);
            }
        } else if is_top && self.is_governed() && now > self.nodes[replica].heard + SHRINK {
            self.agree(&self.group.shrink(replica));
            self.catch_up(primary);
        }
    }

    fn exchange(&mut self, primary: usize, replica: usize) {
        let (log, now) = (self.nodes[primary].log.clone(), self.now);
        (self.nodes[primary].committed, self.nodes[primary].lease) = (log.len(), now + LEASE);
        let replica = &mut self.nodes[replica];
        (replica.log, replica.heard, replica.promise) = (log, now, now + LEASE + MARGIN);
    }

    /// The group promotes a replica in sync when its promise is over, and performs what was proposed.
    pub(super) fn govern(&mut self) {
        for node in 0..4 {
            let (shard, top) = (node / 2, self.top());
            let is_heir = top.primaries[shard] != node && top.in_sync[shard];
            if is_heir && self.is_heard(node) && self.now >= self.nodes[node].promise {
                self.promote(node);
            }
            if self.is_heard(node) && !self.nodes[node].proposals.is_empty() && self.random.chance(200) {
                let proposal = self.nodes[node].proposals.remove(0);
                self.agree(&proposal);
            }
        }
        // Also while they move: then it is refused.
        if self.is_restless() && self.random.chance(20) {
            self.agree(&self.group.start());
        }
    }

    fn promote(&mut self, node: usize) {
        if let Some(moving) = self.top().moving {
            self.report.failovers[usize::from(moving.from != node / 2)] += 1;
        }
        self.agree(&self.group.promote(node));
        self.catch_up(node);
    }
}
