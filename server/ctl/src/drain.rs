//! `nuthatch drain` and `nuthatch remove`.
//!
//! Both repeat `CLUSTER NODE DRAIN` until the cluster answers that the node holds the only copy of nothing.

use std::fmt;

use serde::Serialize;

use crate::Error;
use crate::output::{Exit, Format, count};
use crate::progress::{Pending, Wait};
use crate::session::{Session, Target};
use crate::slots;
use crate::survey::{Cluster, Node, Shard};

/// The weight of a shard that nobody has changed.
const DEFAULT_WEIGHT: &str = "100";

/// The arguments of `remove`, which `drain` shares.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    target: Target,
    /// The node's address or ID [default: HOST:PORT]
    node: Option<String>,
    /// The node's whole shard: its slots move to the other shards
    #[arg(long)]
    shard: bool,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    format: Format,
}

/// The arguments of `drain`.
#[derive(Debug, clap::Args)]
pub struct Drain {
    #[command(flatten)]
    arguments: Arguments,
    /// Undo a drain, and set the shard's weight to 100
    #[arg(long, conflicts_with_all = ["shard", "dry_run"])]
    cancel: bool,
}

#[derive(Serialize)]
struct Report<'a> {
    action: Action,
    dry_run: bool,
    nodes: Vec<&'a str>,
    failover: bool,
    moved_slots: usize,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Drain,
    Cancel,
    Remove,
}

pub(crate) async fn drain(drain: &Drain) -> Result<Exit, Error> {
    run(&drain.arguments, if drain.cancel { Action::Cancel } else { Action::Drain }).await
}

pub(crate) async fn remove(arguments: &Arguments) -> Result<Exit, Error> {
    run(arguments, Action::Remove).await
}

async fn run(arguments: &Arguments, action: Action) -> Result<Exit, Error> {
    let session = arguments.target.connect().await?;
    let cluster = match arguments.wait.dry_run {
        true => Cluster::inspect(&session).await?,
        false => Cluster::fetch(&session).await?,
    };
    let (shard, node) = cluster.select(&session, arguments.node.as_deref()).await?;
    // Replicas first, so that the shard needs no new primary in between.
    let leaving: Vec<_> =
        if arguments.shard { shard.replicas.iter().chain([&shard.primary]).collect() } else { vec![node] };
    let is_primary = node.id == shard.primary.id && !matches!(action, Action::Cancel);
    let gives_slots = arguments.shard || (is_primary && shard.replicas.is_empty());
    let report = Report {
        action,
        dry_run: arguments.wait.dry_run,
        nodes: leaving.iter().map(|node| node.address.as_str()).collect(),
        failover: is_primary && !gives_slots && !shard.slots.is_empty(),
        moved_slots: if gives_slots { slots::count(&shard.slots) } else { 0 },
    };
    if gives_slots && cluster.shards.len() == 1 {
        return Err(Error::Refused("there is no other shard to take the slots".to_owned()));
    }
    let may_take_over = |replica: &Node| replica.is_online() && !replica.is_draining();
    if report.dry_run && report.failover && !shard.replicas.iter().any(may_take_over) {
        return Err(Error::Refused(
            "no replica can take over; use --shard to move the slots instead".to_owned(),
        ));
    }
    let drained = async || drained(&session, node, arguments.shard).await;
    match action {
        _ if report.dry_run => {}
        Action::Cancel => {
            _ = session.change(&["CLUSTER", "NODE", "WEIGHT", &node.id, DEFAULT_WEIGHT]).await?
        }
        Action::Drain => arguments.wait.until_done("Draining", report.moved_slots, drained).await?,
        Action::Remove => {
            arguments.wait.until_done("Draining", report.moved_slots, drained).await?;
            for node in &leaving {
                let forgotten =
                    async || forget(&session, &cluster, shard, &leaving, node).await.map(|()| None);
                arguments.wait.until_done("Removing", 0, forgotten).await?;
            }
        }
    }
    arguments.format.print(&report)?;
    Ok(Exit::Success)
}

async fn drained(session: &Session, node: &Node, whole_shard: bool) -> Result<Option<Pending>, Error> {
    let command = ["CLUSTER", "NODE", "DRAIN", &node.id, "SHARD"];
    let reply = session.change(&command[..4 + usize::from(whole_shard)]).await?;
    parse_drain(reply.as_text().unwrap_or_default()).ok_or(Error::Reply("CLUSTER NODE DRAIN"))
}

/// Parses `OK`, `DRAINING 64 slots are left[; reason]` or `DRAINING 64 slots have moved, ...`.
fn parse_drain(reply: &str) -> Option<Option<Pending>> {
    if reply == "OK" {
        return Some(None);
    }
    let (number, rest) = reply.strip_prefix("DRAINING ")?.split_once(' ')?;
    Some(Some(match rest.strip_prefix("slots are left") {
        Some(reason) => {
            Pending { slots: number.parse().ok()?, reason: reason.trim_start_matches("; ").to_owned() }
        }
        None => Pending { slots: 0, reason: format!("{number} {rest}") },
    }))
}

/// A node can forget neither itself nor its primary, so the members of other shards are asked first.
async fn forget(
    session: &Session,
    cluster: &Cluster,
    shard: &Shard,
    leaving: &[&Node],
    node: &Node,
) -> Result<(), Error> {
    let stays = |other: &&Node| leaving.iter().all(|node| node.id != other.id) && other.health != "fail";
    let mut members: Vec<_> = cluster.nodes().filter(stays).collect();
    members.sort_by_key(|member| shard.nodes().any(|own| own.id == member.id));
    let mut result = Err(Error::Refused("no other node is running".to_owned()));
    for member in members {
        let reply = session.changes.command_at(&member.address, &["CLUSTER", "FORGET", &node.id]).await;
        result = reply.map(drop).map_err(Error::from);
        if !result.as_ref().is_err_and(Error::is_transient) {
            break;
        }
    }
    result
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tense = |planned, done| if self.dry_run { planned } else { done };
        if self.failover {
            writeln!(f, "A replica {} as the primary.", tense("would take over", "took over"))?;
        }
        if self.moved_slots > 0 {
            writeln!(
                f,
                "{} {} to other shards.",
                count(self.moved_slots, "slot"),
                tense("would move", "moved")
            )?;
        }
        let outcome = match self.action {
            Action::Drain => tense("Would drain", "Drained and safe to stop"),
            Action::Remove => tense("Would remove", "Removed and safe to stop"),
            Action::Cancel => "No longer drained",
        };
        write!(f, "{outcome}: {}", self.nodes.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ok_ends_a_drain() {
        let parsed = |reply| parse_drain(reply).map(|left| left.map(|left| (left.slots, left.reason)));
        assert_eq!(parsed("OK"), Some(None));
        assert_eq!(parsed("DRAINING 9 slots are left; waiting"), Some(Some((9, "waiting".to_owned()))));
        assert_eq!(parsed("DRAINING 9 slots have moved"), Some(Some((0, "9 slots have moved".to_owned()))));
        assert_eq!([parsed(""), parsed("DRAINING x slots are left")], [None, None]);
    }
}
