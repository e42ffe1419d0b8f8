//! Slots that move so slowly that an operator can look at both sides meanwhile.
//!
//! Three rules show to nobody else: what is on its way is not seen, FLUSHALL ends a migration, and the former owner keeps its copy for a
//! while. What is not so is a trouble of the run.

use std::time::Duration;

use nuthatch_cluster::topology::AbortReason;
use nuthatch_proto::resp::Frame;

use super::Nemesis;
use super::operator::EMPTIED;
use crate::conformance::Trouble;
use crate::partition::health::{self, Holders, Patience};
use crate::partition::history::Means;
use crate::partition::interruption;
use crate::partition::keys::{MOVING, slots_of};

/// How long it may take until former owners have dropped their copies, and until the first keys have come.
const LIMIT: Duration = Duration::from_secs(30);

/// After how long the former owner is asked for its copy: it keeps it for ten seconds.
const KEPT: Duration = Duration::from_secs(3);

impl Nemesis<'_> {
    /// Moves slots to the next shard, and looks. If they leave the shard that may be emptied, it is.
    pub(super) fn watch_move(&mut self, shard: usize, holders: &[Holders]) -> Result<String, Trouble> {
        let (source, target) = (holders[shard].primary, holders[(shard + 1) % holders.len()].primary);
        let is_tidy = || [source, target].into_iter().all(|node| self.hidden_keys(node) == Some(0));
        Patience::new(LIMIT).wait("nothing is left of the last move", is_tidy)?;
        self.begin(Means::Order, &[source]);
        self.cluster.command(source, "CONFIG SET cluster-migration-max-rate 200")?;
        self.send_slots(shard, source, target)?;
        Patience::new(LIMIT).wait("keys are on their way", || self.hidden_keys(target) > Some(0))?;
        let last = slots_of(shard, holders.len()).1;
        let is_seen = (last + 1 - MOVING..=last)
            .any(|slot| self.count(target, &format!("CLUSTER COUNTKEYSINSLOT {slot}")) > Some(0));
        require(health::is_moving(self.cluster, target), "the slots moved before anybody could look")?;
        require(!is_seen, "keys are seen that are on their way")?;
        let flushed = (shard == EMPTIED).then(|| self.flush(shard, source)).transpose()?;
        // Until the group has heard of that.
        interruption::sleep(Duration::from_secs(1));
        self.cluster.command(source, "CONFIG SET cluster-migration-max-rate 0")?;
        let end = self.await_end(source)?;
        if flushed.is_some() {
            require(end.reason == AbortReason::Flushed.to_string(), "FLUSHALL has not ended the migration")?;
        } else if end.state == "success" {
            interruption::sleep(KEPT);
            require(self.hidden_keys(source) > Some(0), "the former owner has not kept its copy")?;
        }
        Ok(format!("slots move slowly from node {source} to {target}: {}", flushed.unwrap_or(end.state)))
    }

    fn hidden_keys(&self, node: usize) -> Option<i64> {
        self.count(node, "DEBUG HIDDEN-KEYS")
    }

    fn count(&self, node: usize, line: &str) -> Option<i64> {
        let Ok(Frame::Integer(count)) = self.cluster.ask(node, line) else { return None };
        Some(count)
    }
}

fn require(is_so: bool, otherwise: &str) -> Result<(), Trouble> {
    if is_so { Ok(()) } else { Err(Trouble(otherwise.to_owned())) }
}
