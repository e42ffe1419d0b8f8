//! This world as [`crate::entry_sim`] sees it.

use std::sync::Arc;

use nuthatch_cluster::forwarding::receipts::ShardEpoch;
use nuthatch_cluster::replication::durability::Durability;
use nuthatch_cluster::topology::{ClusterVersion, Topology};

use super::{Options, World};
use crate::entry_sim::{self, Entries, FAILOVERS, Mistake, Nodes, Primary, Report};
use crate::shard_sim::clients::{Ask, Asker};
use crate::sim::Violation;

pub(crate) fn run(seed: u64, options: entry_sim::Options) -> Result<Report, Violation> {
    let mut world =
        World::new(seed, Options { disks: options.disks, trace: options.trace, ..Options::default() });
    world.clients.truncate(1);
    if options.mistake == Some(Mistake::NoBarrier) {
        // It stores no epoch that began from disk.
        world.metadata.set_version(ClusterVersion::V4);
    }
    let mut entries = Entries::new(seed, options, &world);
    let outcome = world.run_to_rest(&mut |world| entries.step(world.now, world));
    outcome.map_err(|what| world.trace.violation(seed, FAILOVERS.test, world.now, what))?;
    Ok(entries.report)
}

impl Nodes for World {
    fn has_faults(&self) -> bool {
        self.healed_at.is_none()
    }

    fn topology(&self) -> &Arc<Topology> {
        &self.metadata.now.topology
    }

    fn process(&self, node: usize) -> Option<u64> {
        self.nodes[node].process.as_ref().map(|process| process.number)
    }

    fn primary(&self, node: usize) -> Option<Primary<'_>> {
        let node = &self.nodes[node];
        let process = node.process.as_ref().filter(|_| !node.stopped)?;
        let member = process.member.as_ref()?;
        let standing = member.standing().filter(|standing| standing.serving)?;
        Some(Primary {
            topology: process.topology.as_ref()?,
            epoch: ShardEpoch::of(member.shard()),
            epochs: member.log().epochs(),
            log: process.log_start..process.data.end(),
            seen: process.seen?,
            now: node.clock.at(self.now),
            // Until its first replica is in sync, the founder stands for a lone primary.
            logs_for_replicas: standing.epoch.0 > 1 || self.metadata.isr_changes > 0,
        })
    }

    fn value_at(&self, node: usize, offset: u64) -> Option<u64> {
        Some(self.nodes[node].process.as_ref()?.data.log.get(offset as usize)?.value)
    }

    fn write(&mut self, node: usize) -> Result<Option<u64>, String> {
        self.values += 1;
        self.moment += 1;
        let now = self.nodes[node].clock.at(self.now);
        let process = self.nodes[node].process.as_mut().ok_or("a dead process writes")?;
        let write = Ask::Write(self.values, Durability::Insync);
        let mut done = Vec::new();
        // The channel makes the reply, so this one is dropped.
        if process.ask(self.now, now, Asker { client: 0, attempt: 0 }, 0, write, &mut done).is_none() {
            return Ok(None);
        }
        self.ledger.histories[0].write_begins(self.values, self.moment);
        self.take_effect(node, done)?;
        Ok(Some(self.values))
    }

    fn take_committed(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.ledger.newly_committed)
    }

    fn kill(&mut self, node: usize) {
        if self.has_faults() {
            self.crash(node, 100);
        }
    }
}
