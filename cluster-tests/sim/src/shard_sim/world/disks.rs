//! What happens only in a world with disks: syncs, blackouts, failure detection, and the checks on a return from disk.

use nuthatch_cluster::mutation::Mutation;
use nuthatch_cluster::replication::{Input, Member};
use nuthatch_cluster::topology::Shard;

use super::World;
use crate::shard_sim::NODES;
use crate::shard_sim::disk::{Disk, Fsync, SYNC_EVERY_MS};
use crate::shard_sim::metadata::place_of;
use crate::sim::network::Place;

/// `cluster-node-timeout`. Shorter than a lease, so that safety cannot rest on it.
const NODE_TIMEOUT_MS: u64 = 300;
/// How long before a crash a lost write may have been committed: the sync interval, and the lag of a replica that joins.
const WINDOW_MS: u64 = SYNC_EVERY_MS + 300;

impl World {
    fn disk(&self, place: Place) -> Option<&Disk> {
        let node = &self.nodes[place];
        node.process.as_ref().map_or(node.disk.as_ref(), |process| process.disk.as_ref())
    }

    /// Completes the syncs that are due, and declares silent nodes failed.
    pub(super) fn tick_disks(&mut self) -> Result<(), String> {
        for place in 0..NODES {
            self.sync(place)?;
            let is_silent = self.now > self.heard_ms[place] + NODE_TIMEOUT_MS;
            if self.metadata.up && self.metadata.set_failed(place, is_silent) {
                self.applied()?;
            }
        }
        Ok(())
    }

    fn sync(&mut self, place: Place) -> Result<(), String> {
        let node = &mut self.nodes[place];
        let Some(process) = &mut node.process else { return Ok(()) };
        let Some(disk) = &mut process.disk else { return Ok(()) };
        if disk.is_due(self.now, process.member.as_ref().is_some_and(Member::wants_sync), &mut self.random) {
            disk.sync(self.now, process.data.end(), self.options.broken == Some(Mutation::NoFsync));
        }
        let (state, now, mut done) = (disk.state(), node.clock.at(self.now), Vec::new());
        let Some(member) = process.member.as_ref().filter(|_| !node.stopped) else { return Ok(()) };
        self.ledger.durable = self.ledger.durable.max(member.durable().0);
        if member.disk() != state {
            process.step(self.now, now, Input::Disk(state), &[], &mut done);
        }
        // As the target of a migration does before it takes slots over.
        if self.random.chance(5) {
            process.step(self.now, now, Input::SyncLog, &[], &mut done);
        }
        self.take_effect(place, done)
    }

    /// All nodes stop at once, orderly or by a power failure, and return in any order.
    pub(super) fn blackout(&mut self) {
        let orderly = self.random.chance(250);
        self.say(|| format!("blackout, orderly: {orderly}"));
        for place in 0..NODES {
            let disk = self.nodes[place].process.as_mut().and_then(|process| process.disk.as_mut());
            if let Some(disk) = disk.filter(|_| orderly) {
                disk.close();
            }
            let ms = [20, 200, 1_000][self.random.below(3)] + self.random.within(0..100);
            self.crash(place, ms);
        }
    }

    /// If the last metadata entry brought the shard back from disk, checks what that lost.
    pub(super) fn check_recovery(&mut self, before: &Shard) -> Result<(), String> {
        let shard = &self.metadata.now.shard;
        if shard.epoch == before.epoch || shard.history != before.history || before.is_in_sync(shard.primary)
        {
            return Ok(());
        }
        let Some(chosen) = self.disk(place_of(shard.primary.node)) else { return Ok(()) };
        let data = chosen.data.clone();
        self.report.recoveries += 1;
        if self.options.disks != Some(Fsync::Always) {
            self.ledger.recovered_in = shard.epoch.0;
        }
        let kept = self.ledger.committed_in(&data);
        let Some(lost_at_ms) = self.ledger.committed_at_ms(kept) else { return Ok(()) };
        let lost = format!("recovery: {kept} of {} committed effects are left", self.ledger.end());
        if self.options.disks == Some(Fsync::Always) || kept < self.ledger.durable {
            return Err(format!("{lost}, though more counted as synced"));
        }
        for member in &before.isr {
            let place = place_of(member.node);
            let Some(&ended_ms) = self.ended_ms.get(member) else {
                return Err(format!("{lost}, though node {place} is running and in sync"));
            };
            if lost_at_ms + WINDOW_MS < ended_ms && self.options.disks != Some(Fsync::OnRequest) {
                return Err(format!(
                    "{lost}; the next is from {lost_at_ms}, and node {place} ran until {ended_ms}"
                ));
            }
            if self.disk(place).is_some_and(|disk| self.ledger.committed_in(&disk.data) > kept) {
                return Err(format!("{lost}, though node {place} has more on disk"));
            }
        }
        self.report.rolled_back += self.ledger.end() - kept;
        self.clients.iter_mut().for_each(|client| client.operation = None);
        for client in 0..self.clients.len() {
            self.after(1, super::Happening::Wake(client, self.clients[client].attempt));
        }
        self.ledger.roll_back(&data, kept)
    }
}
