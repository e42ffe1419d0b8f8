//! Votes in the metadata group that change hands: a voter is gone for good, as far as the others can tell, and another node gets its vote.
//!
//! Nodes tell only how many vote. Who does is in the metadata file of each that has a part in the group, and a copy of that is read.

use std::fs;
use std::time::Duration;

use nuthatch_cluster::topology::Role;
use nuthatch_node::RaftLog;

use super::Nemesis;
use crate::conformance::Trouble;
use crate::partition::health::{Holders, Patience};
use crate::partition::history::Means;
use crate::partition::interruption;
use crate::partition::preload::METADATA_FILE;

/// How long the group may take until it knows who votes, after it was made or changed.
const SETTLING_LIMIT: Duration = Duration::from_secs(30);

/// How long it may take to do without a voter. That takes about half a minute, and longer on a busy machine.
const REGROUP_LIMIT: Duration = Duration::from_secs(90);

/// A replica that ends, and a primary that is cut off.
#[derive(Debug, Clone, Copy)]
struct Pair {
    ends: usize,
    alone: usize,
}

impl Nemesis<'_> {
    /// A voter ends and another one is cut off until somebody votes who did not, and for `hold` after that.
    pub(super) fn regroup(
        &mut self,
        shard: usize,
        holders: &[Holders],
        hold: Duration,
    ) -> Result<String, Trouble> {
        let (voters, Pair { ends, alone }) = self.choose_voters(shard, holders)?;
        let witness = voters.iter().copied().find(|node| ![ends, alone].contains(node));
        let witness = witness.ok_or_else(|| Trouble("two nodes are all that vote".to_owned()))?;
        self.down(ends);
        self.links.split(|node| usize::from(node == alone));
        self.begin(Means::Cut, &[alone]);
        let mut new = None;
        let regrouped =
            Patience::new(REGROUP_LIMIT).wait("another node votes in the place of one that is gone", || {
                let now = self.voters(witness).unwrap_or_default();
                new = now.into_iter().find(|node| !voters.contains(node));
                new.is_some()
            });
        if regrouped.is_ok() {
            interruption::sleep(hold);
        }
        self.links.mend();
        self.end(Means::Cut, &[alone]);
        self.up(ends)?;
        regrouped?;
        let new = new.map_or(String::new(), |new| format!(" until node {new} votes"));
        Ok(format!("node {ends} is gone and node {alone} cut off{new}"))
    }

    /// All who vote, and two of them: a replica, of that shard if it votes, and a primary of another shard. Whoever is left can give
    /// their votes away only if there is a node without one.
    fn choose_voters(&self, shard: usize, holders: &[Holders]) -> Result<(Vec<usize>, Pair), Trouble> {
        let (mut voters, mut pair) = (Vec::new(), None);
        Patience::new(SETTLING_LIMIT).wait(
            "a replica and a primary of two shards vote, and not all nodes do",
            || {
                voters = self.cluster.leader().and_then(|leader| self.voters(leader)).unwrap_or_default();
                pair = pair_of(&voters, shard, holders).filter(|_| voters.len() < self.cluster.len());
                pair.is_some()
            },
        )?;
        pair.map(|pair| (voters, pair)).ok_or_else(|| Trouble("nobody votes".to_owned()))
    }

    /// Who votes, as the metadata file of a node has it. Nothing if the copy cannot be read: the node writes meanwhile.
    pub(super) fn voters(&self, told_by: usize) -> Option<Vec<usize>> {
        let directory = self.cluster.directory(told_by);
        let copy = directory.join("copy");
        // What an earlier look has left would be taken for the node's.
        let _ = fs::remove_dir_all(&copy);
        fs::create_dir(&copy).ok()?;
        fs::copy(directory.join(METADATA_FILE), copy.join(METADATA_FILE)).ok()?;
        let stored = RaftLog::open(&copy).ok()?.load().ok()??;
        let addresses = self.cluster.addresses();
        let place = |host: &str| addresses.iter().position(|address| address.ip().to_string() == host);
        stored.machine.topology()?.nodes_in_role(Role::Voter).map(|node| place(&node.address.host)).collect()
    }
}

/// Such two among these voters, from that shard on.
fn pair_of(voters: &[usize], shard: usize, holders: &[Holders]) -> Option<Pair> {
    let all = || (shard..shard + holders.len()).map(|shard| shard % holders.len());
    let votes = |node: &usize| voters.contains(node);
    all().find_map(|first| {
        let ends = holders[first].replicas.iter().copied().find(votes)?;
        let second = all().find(|&second| second != first && votes(&holders[second].primary))?;
        Some(Pair { ends, alone: holders[second].primary })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_is_to_lose_a_vote_has_one() {
        let holders = [0, 1, 2].map(|primary| Holders { primary, replicas: vec![primary + 3] });
        let pair = |voters: &[usize], shard| {
            pair_of(voters, shard, &holders).map(|Pair { ends, alone }| (ends, alone))
        };
        assert_eq!(pair(&[0, 1, 2, 3, 4], 1), Some((4, 2)));
        assert_eq!(pair(&[0, 1, 2, 3, 4], 2), Some((3, 2)), "node 5 does not vote");
        assert_eq!(pair(&[0, 1, 3, 4, 5], 1), Some((4, 0)), "node 2 does not");
        assert_eq!(pair(&[0, 1, 2], 0), None, "no replica does");
    }
}
