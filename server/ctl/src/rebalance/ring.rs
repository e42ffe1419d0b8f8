//! Rebalancing by the hash ring. The metadata leader plans and starts the moves; this only asks for it and watches.

use nuthatch_proto::slot::SLOT_COUNT;

use super::plan::{Move, Plan, obstacle};
use crate::Error;
use crate::progress::{Pending, Wait};
use crate::session::Session;
use crate::slots;
use crate::survey::Cluster;

/// The moves that are running and those that the ring still asks for.
pub(super) async fn plan(session: &Session, cluster: &Cluster) -> Result<Plan, Error> {
    let reply = session.read(&["CLUSTER", "REBALANCE", "DRYRUN"]).await?;
    let moves: Option<Vec<_>> =
        reply.as_elements().and_then(|lines| lines.iter().map(|line| parse(line.as_text()?)).collect());
    let mut plan = Plan { moves: moves.ok_or(Error::Reply("CLUSTER REBALANCE"))?, notes: Vec::new() };
    for running in cluster.migrations.iter().filter(|migration| migration.is_running()) {
        plan.add(&running.from, &running.to, running.slots.iter().flat_map(|range| range.slots()));
    }
    plan.notes.extend(match cluster.unassigned_slots() {
        0 => None,
        all if all == usize::from(SLOT_COUNT) => {
            Some("The cluster is new: rebalancing assigns all slots.".to_owned())
        }
        some => Some(format!("{some} slots have no owner. Assign them with `redis-cli --cluster fix`.")),
    });
    Ok(plan)
}

/// Parses `1366 slots from <id> to <id>: 4095-5460`.
fn parse(line: &str) -> Option<Move> {
    let (nodes, ranges) = line.split_once(" slots from ")?.1.split_once(": ")?;
    let (from, to) = nodes.split_once(" to ")?;
    Some(Move { from: from.to_owned(), to: to.to_owned(), slots: slots::parse(ranges)? })
}

pub(super) async fn apply(session: &Session, planned: &Plan, wait: &Wait) -> Result<(), Error> {
    let (mut is_ordered, mut was_done) = (false, false);
    wait.until_done("Rebalancing", planned.slots(), async || {
        if !is_ordered {
            session.change(&["CLUSTER", "REBALANCE"]).await?;
            is_ordered = true;
        }
        let cluster = Cluster::fetch(session).await?;
        let slots = plan(session, &cluster).await?.slots();
        // The last moves can start between those two reads, and then appear in neither. The next poll sees them.
        let is_done = slots == 0 && cluster.owners().next().is_some();
        let is_confirmed = std::mem::replace(&mut was_done, is_done) && is_done;
        Ok((!is_confirmed).then(|| Pending { slots, reason: obstacle(&cluster) }))
    })
    .await
}
