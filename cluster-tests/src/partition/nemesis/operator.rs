//! An operator who does something at the wrong moment, while slots move: cancels that, empties a primary, has a node forgotten. Or at any
//! moment, and has a replica take over.

use super::Nemesis;
use crate::conformance::Trouble;
use crate::partition::health::{self, Holders, Move};
use crate::partition::history::{Flush, Means, Micros};

/// The only shard that is emptied. Of what was in one before nothing can be judged: there must be others.
pub(super) const EMPTIED: usize = 0;

impl Nemesis<'_> {
    /// Has a replica take over from its primary.
    pub(super) fn switch(&mut self, primary: usize, replica: usize) -> Result<String, Trouble> {
        self.noted.retired = Some(primary);
        self.begin(Means::Order, &[primary]);
        self.cluster.command(replica, "CLUSTER FAILOVER")?;
        self.end(Means::Order, &[primary]);
        Ok(format!("node {replica} takes over from node {primary}"))
    }

    /// One of the three in turns, as far as that can be, and what became of the migration. `source` is the shard that slots leave for the
    /// next one. Nothing if the migration was over before.
    pub(super) fn meddle(&mut self, source: usize, holders: &[Holders]) -> Result<Option<String>, Trouble> {
        let node = holders[source].primary;
        if !health::is_moving(self.cluster, node) {
            return Ok(None);
        }
        let sides = [source, (source + 1) % holders.len()];
        let how = match self.strikes % 3 {
            1 if sides.contains(&EMPTIED) => self.flush(EMPTIED, holders[EMPTIED].primary)?,
            0 | 1 => {
                self.begin(Means::Order, &[node]);
                if self.cluster.command(node, "CLUSTER CANCELSLOTMIGRATIONS").is_err() {
                    return Ok(None);
                }
                "an operator cancels it".to_owned()
            }
            _ => self.forget(holders)?,
        };
        let Move { state, reason } = self.await_end(node)?;
        let why = if reason.is_empty() { reason } else { format!(" ({reason})") };
        Ok(Some(format!("{how}: {state}{why}")))
    }

    /// Empties a primary, and notes when: nothing that it held is missed from then on. If it does not answer, nobody knows when it does that.
    pub(super) fn flush(&mut self, shard: usize, node: usize) -> Result<String, Trouble> {
        self.begin(Means::Order, &[node]);
        let from = self.journal.now();
        let done = self.cluster.command(node, "FLUSHALL");
        let to = if done.is_ok() { self.journal.now() } else { Micros::MAX };
        self.noted.flush = Some(Flush { shard, from, to });
        done.map(|()| format!("FLUSHALL of node {node}"))
    }

    /// Has the cluster forget any node. One that owns slots must be refused; a replica leaves, and comes back.
    fn forget(&mut self, holders: &[Holders]) -> Result<String, Trouble> {
        let node = self.random.below(self.cluster.len());
        let other = (node + 1) % self.cluster.len();
        let name = health::text(self.cluster.ask(node, "CLUSTER MYID"));
        self.begin(Means::Order, &[node]);
        let done = self.cluster.command(other, &format!("CLUSTER FORGET {name}"));
        match holders.iter().find(|holders| holders.replicas.contains(&node)) {
            None if done.is_ok() => Err(Trouble(format!("node {node} was forgotten although it had slots"))),
            None => Ok(format!("node {node} is not forgotten, for it has slots")),
            Some(_) if done.is_err() => Ok(format!("node {node} is not forgotten")),
            Some(Holders { primary, .. }) => {
                self.cluster.take_back(node, *primary)?;
                Ok(format!("node {node} is forgotten, and comes back"))
            }
        }
    }
}
