//! A list of slot moves, and how it is carried out.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::Error;
use crate::progress::{Pending, Wait};
use crate::session::Session;
use crate::slots::{self, Range};
use crate::survey::Cluster;

/// Room for a move per slot.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// How far the surveyed node may lag behind the source of a move.
const SURVEY_LAG: Duration = Duration::from_secs(2);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) moves: Vec<Move>,
    /// What the planner has to say besides, in whole sentences.
    #[serde(default)]
    pub(super) notes: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Move {
    /// The ID of a node of the shard that owns the slots.
    pub(super) from: String,
    /// The ID of a node of the shard that gets them.
    pub(super) to: String,
    pub(super) slots: Vec<Range>,
}

impl Plan {
    /// Adds slots to the move between these nodes.
    pub(super) fn add(&mut self, from: &str, to: &str, slots: impl IntoIterator<Item = u16>) {
        match self.moves.iter_mut().find(|one| one.from == from && one.to == to) {
            Some(one) => {
                one.slots = slots::collapse(one.slots.iter().flat_map(|range| range.slots()).chain(slots))
            }
            None => self.moves.push(Move {
                from: from.to_owned(),
                to: to.to_owned(),
                slots: slots::collapse(slots),
            }),
        }
    }

    pub(super) fn slots(&self) -> usize {
        self.moves.iter().map(|one| slots::count(&one.slots)).sum()
    }

    /// Reads a plan and drops the slots that have arrived already, so that an interrupted run can be repeated.
    pub(super) fn read(path: &Path, cluster: &Cluster) -> Result<Self, Error> {
        let failed = |error: &dyn std::fmt::Display| Error::Refused(format!("{}: {error}", path.display()));
        let file = File::open(path).map_err(|error| failed(&error))?.take(FILE_BYTES_MAX);
        let plan: Self = serde_json::from_reader(BufReader::new(file)).map_err(|error| failed(&error))?;
        plan.remaining(cluster).map_err(|error| failed(&error))
    }

    /// The moves that are not done yet, between today's primaries. An error if the plan does not fit the cluster.
    fn remaining(&self, cluster: &Cluster) -> Result<Self, Error> {
        let mut owners = BTreeMap::new();
        for shard in &cluster.shards {
            owners.extend(
                shard.slots.iter().flat_map(|range| range.slots()).map(|slot| (slot, &shard.primary.id)),
            );
        }
        let (mut remaining, mut seen) = (Self::default(), BTreeSet::new());
        for one in &self.moves {
            let (from, to) = (&cluster.find(&one.from)?.0.primary, &cluster.find(&one.to)?.0.primary);
            let mut left = Vec::new();
            for slot in one.slots.iter().flat_map(|range| range.slots()) {
                match owners.get(&slot) {
                    _ if !seen.insert(slot) => {
                        return Err(Error::Refused(format!("slot {slot} is listed twice")));
                    }
                    Some(&owner) if *owner == to.id => {}
                    Some(&owner) if *owner == from.id => left.push(slot),
                    Some(_) | None => {
                        return Err(Error::Refused(format!(
                            "{} does not own slot {slot}; plan again",
                            from.address
                        )));
                    }
                }
            }
            if !left.is_empty() {
                remaining.add(&from.id, &to.id, left);
            }
        }
        Ok(remaining)
    }

    /// Refuses a plan if the cluster would refuse one of its moves, so that none of the others starts.
    pub(super) fn checked(self, cluster: &Cluster) -> Result<Self, Error> {
        for one in &self.moves {
            let (from, to) = (&cluster.find(&one.from)?.0.primary, &cluster.find(&one.to)?.0.primary);
            let wanted: BTreeSet<_> = one.slots.iter().flat_map(|range| range.slots()).collect();
            let others = cluster.migrations.iter().filter(|other| other.is_running() && other.to != to.id);
            let mut moving = others.flat_map(|other| &other.slots).flat_map(|range| range.slots());
            let problem = if from.info.is("cluster_layout", "single") {
                "no slot migrates with cluster-layout single".to_owned()
            } else if let Some(down) = [from, to].into_iter().find(|node| !node.is_online()) {
                format!("{} is not serving", down.address)
            } else if to.is_witness() {
                format!("{} is a witness and cannot have slots", to.address)
            } else if let Some(slot) = moving.find(|slot| wanted.contains(slot)) {
                format!("slot {slot} is moving to another shard")
            } else {
                continue;
            };
            return Err(Error::Refused(problem));
        }
        Ok(self)
    }

    /// Starts the moves and waits for them. The cluster retries those that fail, and suspends its own rebalancing.
    pub(super) async fn apply(&self, session: &Session, wait: &Wait) -> Result<(), Error> {
        let mut unstarted: Vec<_> = self.moves.iter().rev().collect();
        wait.until_done("Moving", self.slots(), async || {
            let cluster = Cluster::fetch(session).await?;
            while let Some(one) = unstarted.last() {
                if one.start(session, &cluster).await.is_err() {
                    // Another run of the same plan may have started it since the survey.
                    retry_stale(|| async { one.start(session, &Cluster::fetch(session).await?).await })
                        .await?;
                }
                unstarted.pop();
            }
            let slots = self.remaining(&cluster)?.slots();
            Ok((slots > 0).then(|| Pending { slots, reason: obstacle(&cluster) }))
        })
        .await
    }
}

impl Move {
    /// Skips slots that are moving or have moved, because an earlier attempt may have succeeded without a reply.
    async fn start(&self, session: &Session, cluster: &Cluster) -> Result<(), Error> {
        let (source, target) = (cluster.find(&self.from)?.0, cluster.find(&self.to)?.0);
        let running = cluster.migrations.iter().filter(|one| one.is_running() && one.to == target.primary.id);
        let started = running.flat_map(|one| &one.slots).chain(&target.slots);
        let started: BTreeSet<_> = started.flat_map(|range| range.slots()).collect();
        let wanted = self.slots.iter().flat_map(|range| range.slots());
        let ranges = slots::collapse(wanted.filter(|slot| !started.contains(slot)));
        if ranges.is_empty() {
            return Ok(());
        }
        let mut command = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE"].map(str::to_owned).to_vec();
        command.extend(
            ranges
                .iter()
                .flat_map(|range| <[u16; 2]>::from(range.slots().into_inner()))
                .map(|end| end.to_string()),
        );
        command.extend(["NODE".to_owned(), target.primary.id.clone()]);
        session.changes.command_at(&source.primary.address, &command).await?;
        Ok(())
    }
}

/// Repeats an attempt for as long as a stale survey can explain its refusal.
async fn retry_stale<F: Future<Output = Result<(), Error>>>(
    mut attempt: impl FnMut() -> F,
) -> Result<(), Error> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(error) if !error.is_transient() && began.elapsed() < SURVEY_LAG => {
                sleep(SURVEY_LAG / 20).await
            }
            outcome => return outcome,
        }
    }
}

/// Why no slots are moving, or nothing.
pub(super) fn obstacle(cluster: &Cluster) -> String {
    if cluster.migrations.iter().any(|migration| migration.is_running()) {
        return String::new();
    }
    if let Some(shard) = cluster.owners().find(|shard| !shard.primary.is_online()) {
        return format!("{} is not serving", shard.primary.address);
    }
    let ended_early = cluster.migrations.first().filter(|latest| latest.state != "success");
    ended_early.map(|one| format!("the latest migration: {} {}", one.state, one.message)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::example;

    fn remaining(from: &str, to: &str, slots: &str) -> Result<String, String> {
        let json = format!(r#"{{"moves": [{{"from": "{from}", "to": "{to}", "slots": {slots}}}]}}"#);
        let plan: Plan = serde_json::from_str(&json).map_err(|error| error.to_string())?;
        let moves = plan.remaining(&example("ab a a a")).map_err(|error| error.to_string())?.moves;
        Ok(moves
            .iter()
            .map(|one| format!("{} {} {}", one.from, one.to, slots::summary(&one.slots)))
            .collect())
    }

    #[test]
    fn a_plan_follows_failovers_and_skips_what_is_done() {
        assert_eq!(
            remaining("abcd01", "10.0.1.0:7000", "[[4090, 4100]]").unwrap(),
            "abcd00 abcd10 4090-4095"
        );
        assert_eq!(remaining("abcd00", "abcd10", "[[4096, 4100]]").unwrap(), "");
    }

    #[tokio::test]
    async fn only_a_refusal_that_outlasts_the_lag_is_final() {
        let refusal = || Err(Error::Refused("busy".to_owned()));
        let mut outcomes = vec![Ok(()), refusal()];
        retry_stale(|| std::future::ready(outcomes.pop().unwrap())).await.unwrap();
        assert!(matches!(retry_stale(|| async { refusal() }).await, Err(Error::Refused(_))));
    }

    #[test]
    fn a_plan_that_does_not_fit_is_refused() {
        for (to, slots, expected) in [
            ("abcd10", "[[9000, 9000]]", "does not own slot 9000"),
            ("abcd10", "[[0, 5], [5, 6]]", "slot 5 is listed twice"),
            ("abcd10", "[[0, 16384]]", "not a range of slots"),
            ("gone", "[[0, 0]]", "no node"),
        ] {
            assert!(remaining("abcd00", to, slots).unwrap_err().contains(expected), "{expected}");
        }
    }
}
