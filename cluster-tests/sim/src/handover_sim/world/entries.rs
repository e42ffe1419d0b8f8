//! This world as [`crate::entry_sim`] sees it.

use std::sync::Arc;

use nuthatch_cluster::forwarding::receipts::ShardEpoch;
use nuthatch_cluster::replication::answer::Seen;
use nuthatch_cluster::replication::timing::Time;
use nuthatch_cluster::topology::Topology;
use nuthatch_proto::ids::ReplicationOffset;

use super::{Entry, Options, World};
use crate::entry_sim::{self, Entries, MIGRATIONS, Mistake, Nodes, Primary, Report};
use crate::shard_sim::metadata::node_id;
use crate::sim::Violation;

pub(crate) fn run(seed: u64, options: entry_sim::Options) -> Result<Report, Violation> {
    let mut world = World::new(seed, Options { broken: None, trace: options.trace });
    world.awaits_receipts = options.mistake != Some(Mistake::EarlyHandover);
    let mut entries = Entries::new(seed, options, &world);
    let outcome = world.run_to_rest(&mut |world| entries.step(world.now, world));
    outcome.map_err(|what| world.trace.violation(seed, MIGRATIONS.test, world.now, what))?;
    Ok(entries.report)
}

impl Nodes for World {
    fn has_faults(&self) -> bool {
        self.is_restless()
    }

    fn topology(&self) -> &Arc<Topology> {
        &self.topologies[self.topologies.len() - 1]
    }

    fn process(&self, node: usize) -> Option<u64> {
        (!self.nodes[node].dead).then_some(self.nodes[node].life)
    }

    fn primary(&self, node: usize) -> Option<Primary<'_>> {
        let one = Some(&self.nodes[node]).filter(|_| self.runs(node) && self.leads(node))?;
        let topology = &self.topologies[one.view];
        let shard = topology.shard_of(node_id(node))?;
        let epochs = &self.epochs[node / 2];
        let commit = ReplicationOffset(one.committed as u64);
        Some(Primary {
            topology,
            epoch: ShardEpoch::of(shard),
            epochs: &epochs[..epochs.partition_point(|entry| entry.epoch <= shard.epoch)],
            log: 0..one.log.len() as u64,
            seen: Seen {
                reign: shard.epoch.0,
                commit,
                released: commit,
                sent: commit,
                async_until: Time(0),
                lease_until: if shard.isr.len() > 1 { Time(one.lease) } else { Time::NEVER },
                is_enough: true,
                is_cut_off: false,
            },
            now: Time(self.now),
            logs_for_replicas: true,
        })
    }

    fn value_at(&self, node: usize, offset: u64) -> Option<u64> {
        match self.nodes[node].log.get(offset as usize)? {
            Entry::Write(write) => Some((*write).into()),
            Entry::Emptied => None,
        }
    }

    fn write(&mut self, node: usize) -> Result<Option<u64>, String> {
        Ok(self.serves(node).then(|| {
            self.change(node, false);
            self.writes.into()
        }))
    }

    fn take_committed(&mut self) -> Vec<u64> {
        self.newly_committed.drain(..).map(u64::from).collect()
    }

    fn kill(&mut self, node: usize) {
        if self.is_restless() {
            self.crash(node);
        }
    }
}
