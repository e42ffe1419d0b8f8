//! Steps of a cluster and its standby. Each ends with the roles that it began with.

use nuthatch_harness::eventually;

use super::{Run, Sharded};
use crate::lifecycle::deployment::{Node, configure};
use crate::lifecycle::load::Disruption;
use crate::lifecycle::memory;
use crate::lifecycle::standby::tool;

impl Run {
    /// A node of the active cluster, and the standby.
    fn sides(&self) -> [&Node; 2] {
        [self.deployment.primary(0), &self.standby.as_ref().expect("the run has a standby").node]
    }

    /// Makes the standby active by `change`, and switches back.
    fn visit_standby(&mut self, change: impl FnOnce(&Self)) {
        self.allow(Disruption::Handover);
        self.allowance.errors.extend(["READONLY", "UNBLOCKED", "CLOSED"]);
        if self.deployment.has(Sharded) {
            // One full node holds more than two of half its size, and does not evict evenly from their slots.
            self.deployment.configure(&memory::NO_LIMITS);
            configure(&self.sides()[1].server, &memory::NO_LIMITS);
        }
        let raised = Vec::from_iter(self.all_servers().filter(|_| self.deployment.has(Sharded)));
        memory::with_higher_limit(&raised, || {
            change(self);
            tool(&self.deployment, "switchover", &self.sides()[..1]);
        });
        self.restore_limits();
    }

    fn restore_limits(&mut self) {
        self.deployment.configure(&memory::limits(&self.deployment, 1));
        configure(&self.sides()[1].server, &memory::limits(&self.deployment, self.deployment.shards.len()));
    }
}

pub(super) fn switch_over(run: &mut Run) {
    run.visit_standby(|run| {
        tool(&run.deployment, "switchover", &run.sides()[1..]);
        run.await_jobs();
    });
}

/// A forced promotion, and the failback.
pub(super) fn promote_standby(run: &mut Run) {
    run.allowance.loses_writes = true;
    run.allowance.errors.push("LOADING");
    run.visit_standby(|run| {
        tool(&run.deployment, "promote --force --yes", &run.sides()[1..]);
        run.deployment.servers().for_each(|server| server.await_text("INFO standby", "standby_role:fenced"));
        run.await_jobs();
        tool(&run.deployment, "follow --replace --timeout 60", &run.sides());
    });
}

pub(super) fn fill_standby(run: &mut Run) {
    let server = &run.standby().node.server;
    server.ok(&format!("CONFIG SET maxmemory {}", memory::counted(server) / 2));
    eventually("the standby pauses slots", || {
        server.find_info("standby_link_error").is_some_and(|error| error.contains("memory"))
    });
    run.write_keys(10);
    run.restore_limits();
}
