//! Kills the metadata leader while it replaces a failed primary.

use std::time::{Duration, Instant};

use super::{KILLS_APART, LEADER_LIMIT, Nemesis};
use crate::conformance::Trouble;
use crate::partition::health::{self, Holders, Patience};
use crate::partition::interruption;

/// How soon after the leader's death the metadata group must commit a change.
const COMMIT_LIMIT: Duration = Duration::from_secs(2);

impl Nemesis<'_> {
    /// Fails unless the survivors commit a change in time and both victims return with their node ids.
    pub(super) fn kill_leader(&mut self, holders: &[Holders]) -> Result<String, Trouble> {
        let (cluster, (leader, shard)) = (self.cluster, self.leader_and_other(holders)?);
        let victims = [holders[shard].primary, leader];
        let ids = || victims.map(|node| health::text(cluster.ask(node, "CLUSTER MYID")));
        let before = ids();
        self.down(victims[0]);
        interruption::sleep(KILLS_APART);
        self.down(leader);

        let killed = Instant::now();
        // A cluster-wide setting goes through the log even if its value stays the same.
        let commits = |node| cluster.command(node, "CONFIG SET cluster-auto-rebalance no").is_ok();
        Patience::new(LEADER_LIMIT).wait("the metadata group commits", || (0..cluster.len()).any(commits))?;
        let took = killed.elapsed();
        self.journal.measure("ms from the leader's death to the next commit", took.as_millis() as u64);

        let done = self.kill(&victims, shard)?;
        Patience::new(LEADER_LIMIT).wait("both nodes return with their ids", || ids() == before)?;
        if took > COMMIT_LIMIT + Duration::from_micros(self.journal.stall()) {
            return Err(Trouble(format!("the first commit after the leader's death took {took:.1?}")));
        }
        Ok(done)
    }
}
