//! When the faults are over: how the world is healed, when it is at rest, and what it must show then.

use nuthatch_cluster::replication::FailoverInput;
use nuthatch_cluster::topology::ShardState;

use super::{OFFLINE_MS, ORDER_MS_MAX, REST_MS_MAX, World};
use crate::shard_sim::NODES;

impl World {
    pub(super) fn heal(&mut self) {
        self.say(|| "healed".to_owned());
        self.network.heal();
        self.metadata.up = true;
        for place in 0..NODES {
            self.start(place);
            let life = self.nodes[place].life;
            self.after(0, super::Happening::Resume(place, life));
        }
        self.healed_at = Some(self.now);
    }

    /// Whether all is as it should be without faults. The shard may be offline only if nobody lives who was in sync.
    /// That must last; then the operator gives it up, and it must come to rest once more.
    pub(super) fn is_over(&mut self) -> Result<bool, String> {
        let unrest = self.unrest();
        if unrest.is_empty() && self.metadata.now.shard.state == ShardState::Active {
            return self.is_replaceable();
        }
        if unrest.is_empty() {
            let since = *self.offline_at.get_or_insert(self.now);
            if self.now >= since + OFFLINE_MS {
                self.begin_anew()?;
            }
            return Ok(false);
        }
        match self.healed_at.is_some_and(|healed| self.now > healed + REST_MS_MAX) {
            true => Err(format!("not at rest: {unrest}{}", self.describe())),
            false => Ok(false),
        }
    }

    /// A primary that all replicas hear is replaced all the same when an operator wants it. A lease bears no wild clocks.
    fn is_replaceable(&mut self) -> Result<bool, String> {
        let epoch = self.metadata.now.shard.epoch;
        let is_new = self.ordered.is_none();
        if is_new {
            self.report.healed_ms = self.healed_at.map_or(0, |healed| self.now - healed);
        }
        let (at, ended) = *self.ordered.get_or_insert((self.now, epoch));
        if self.options.wild_clocks || epoch > ended {
            return Ok(true);
        }
        if self.now > at + ORDER_MS_MAX + self.metadata.now.topology.timings().extra_wait_ms() {
            return Err(format!("a primary that lives was not replaced{}", self.describe()));
        }
        // Once more if it met a leader that is none any more.
        if is_new || !self.metadata.failover.is_under_way() {
            self.at_leader(FailoverInput::Order { to: None });
        }
        Ok(false)
    }

    fn begin_anew(&mut self) -> Result<(), String> {
        self.report.offline += 1;
        self.ledger.begin_anew()?;
        let place = self.random.below(NODES);
        if !self.metadata.force_empty(place) {
            return Err("the operator cannot give up a shard that is offline".to_owned());
        }
        self.healed_at = Some(self.now);
        self.applied()
    }

    fn unrest(&self) -> String {
        if self.clients.iter().any(|client| client.operation.is_some()) {
            return "a client waits".to_owned();
        }
        let shard = &self.metadata.now.shard;
        let members = || self.nodes.iter().filter_map(|node| node.process.as_ref()?.member.as_ref());
        if members().count() < NODES {
            return "somebody is not registered".to_owned();
        }
        if shard.state == ShardState::Offline {
            let survivor = members().any(|member| shard.is_in_sync(member.me()));
            let serving = members().any(|member| member.standing().is_some_and(|standing| standing.serving));
            return match (survivor, serving) {
                (true, _) => "offline, and somebody lives who was in sync".to_owned(),
                (_, true) => "offline, and somebody serves".to_owned(),
                (false, false) => String::new(),
            };
        }
        let primary = &self.nodes[self.primary()];
        let Some(process) = primary.process.as_ref() else { return "no primary".to_owned() };
        let standing = process.member.as_ref().and_then(|member| member.standing());
        let now = primary.clock.at(self.now);
        let Some(standing) = standing.filter(|standing| standing.serving && now < standing.lease_until)
        else {
            return "the primary does not serve".to_owned();
        };
        if shard.isr.len() < NODES || standing.in_sync < NODES || standing.paused {
            return format!("in sync are {:?}", shard.isr);
        }
        if standing.commit.0 != process.data.end() {
            return format!("{} of {} are committed", standing.commit, process.data.end());
        }
        let equal = |node: &super::Node| {
            node.process.as_ref().is_some_and(|other| {
                other.data.log == process.data.log && other.data.state == process.data.state
            })
        };
        if self.nodes.iter().all(equal) { String::new() } else { "copies differ".to_owned() }
    }

    fn describe(&self) -> String {
        let node = |node: &super::Node| {
            let process = node.process.as_ref();
            let member = process.and_then(|process| process.member.as_ref());
            format!("\n  node {} at {}: {member:?}", node.place, node.clock.at(self.now).0)
        };
        let nodes: String = self.nodes.iter().map(node).collect();
        format!("\n  metadata: {:?}{nodes}", self.metadata.now)
    }

    /// The last reads, and the histories as a whole.
    pub(super) fn close(&mut self) -> Result<(), String> {
        let primary = self.primary();
        let process = self.nodes[primary].process.as_ref().ok_or("no primary")?;
        for (key, (value, at)) in process.data.state.into_iter().enumerate() {
            self.ledger.read(key, at, self.ledger.last[key])?;
            self.ledger.histories[key].read(value, self.moment + 1, self.moment + 2)?;
        }
        self.ledger.check_histories()?;
        let report = &mut self.report;
        report.epochs = self.metadata.now.shard.epoch.0;
        report.isr_changes = self.metadata.isr_changes;
        report.committed = self.ledger.end();
        (report.async_lost, report.stale_reads) = (self.ledger.async_lost, self.ledger.stale_reads);
        Ok(())
    }
}
