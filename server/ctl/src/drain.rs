//! `nuthatch drain` and `nuthatch remove`.
//!
//! Both hand one request to the cluster with `CLUSTER NODE`, and then only watch it, so that a cancellation from elsewhere
//! ends them.

use std::fmt;
use std::time::Duration;

use nuthatch_client::Frame;
use nuthatch_cluster::KnownError;
use nuthatch_cluster::topology::Rejected;
use serde::Serialize;

use crate::Error;
use crate::output::{Exit, Format, count};
use crate::progress::{Pending, Wait};
use crate::reply::Fields;
use crate::session::{Session, Target};
use crate::survey::{Cluster, Node};

/// The arguments that `drain` and `remove` share.
#[derive(Debug, clap::Args)]
struct Common {
    #[command(flatten)]
    target: Target,
    /// The node's address, host name or ID; `remove` and `--cancel` take several [default: HOST:PORT]
    node: Vec<String>,
    /// The node's whole shard: its slots move to the other shards
    #[arg(long)]
    shard: bool,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    format: Format,
}

/// The arguments of `remove`.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    common: Common,
    /// Keep this many shards; the remaining nodes of the others become their replicas
    #[arg(long, value_name = "COUNT", conflicts_with = "shard", requires = "node", value_parser = clap::value_parser!(u16).range(1..))]
    shards: Option<u16>,
}

/// The arguments of `drain`.
#[derive(Debug, clap::Args)]
pub struct Drain {
    #[command(flatten)]
    common: Common,
    /// Undo a drain or an unfinished removal; the shard has the weight that it had before
    #[arg(long, conflicts_with = "shard")]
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

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Drain,
    Cancel,
    Remove,
}

pub(crate) async fn drain(drain: &Drain) -> Result<Exit, Error> {
    if drain.common.node.len() > 1 && !drain.cancel {
        return Err(Error::Refused("drain one node at a time".to_owned()));
    }
    run(&drain.common, if drain.cancel { Action::Cancel } else { Action::Drain }, None).await
}

pub(crate) async fn remove(arguments: &Arguments) -> Result<Exit, Error> {
    run(&arguments.common, Action::Remove, arguments.shards).await
}

async fn run(arguments: &Common, action: Action, shards: Option<u16>) -> Result<Exit, Error> {
    let session = arguments.target.connect().await?;
    let cluster = Cluster::fetch(&session).await?;
    let mut removed = Vec::new();
    if action == Action::Remove {
        let reply = session.read(&["CLUSTER", "NODE", "LIST", "REMOVED"]).await?;
        removed.extend(reply.as_text().unwrap_or_default().split(' ').filter_map(parse_removed));
    }
    let nodes = select(arguments, &session, &cluster, &removed).await?;
    let mut report = Report {
        action,
        dry_run: arguments.wait.dry_run,
        nodes: nodes.iter().map(|node| node.address.as_str()).collect(),
        failover: false,
        moved_slots: 0,
    };
    let is_alone = cluster.nodes().count() == 1
        && cluster.nodes().all(|only| nodes.iter().any(|node| node.id == only.id));
    if is_alone && action != Action::Cancel {
        let mut info = Fields::default();
        info.add(&session.read(&["INFO", "keyspace"]).await?);
        // A removed node is blank, so this is what a repeated command finds there.
        let is_blank = cluster.owners().next().is_none() && info.keys() == 0;
        if !(is_blank && action == Action::Remove) {
            return Err(Error::Refused(NO_OTHER_SHARD.to_owned()));
        }
    } else {
        // A removed node turns blank, so others are asked. But only it knows whether it has keys of unowned slots.
        let own = session.seed_id().await?;
        let seed = nodes.iter().any(|node| node.id == own).then_some(session.seed.as_str());
        let leaving: Vec<_> =
            report.nodes.iter().copied().chain(seed).filter(|_| action == Action::Remove).collect();
        if cluster.unassigned_slots() == 0 {
            session.avoid(&leaving);
        }
        request(arguments, shards, &session, &nodes, &leaving, &mut report).await?;
    }
    arguments.format.print(&report)?;
    Ok(Exit::Success)
}

const NO_OTHER_SHARD: &str = "there is no other shard to take the slots";

/// Parses `id,host:port,hostname`.
fn parse_removed(entry: &str) -> Option<Node> {
    let mut parts = entry.split(',').map(str::to_owned);
    let (id, address, hostname) = (parts.next()?, parts.next()?, parts.next()?);
    let ip = address.rsplit_once(':')?.0.to_owned();
    Some(Node { id, address, ip, hostname, ..Node::default() })
}

/// The nodes that the arguments name, at least one. A name that no member has may be that of a removed node.
async fn select<'a>(
    arguments: &Common,
    session: &Session,
    cluster: &'a Cluster,
    removed: &'a [Node],
) -> Result<Vec<&'a Node>, Error> {
    let mut nodes = Vec::new();
    let own = if arguments.node.is_empty() { Some(session.seed_id().await?) } else { None };
    for name in arguments.node.iter().chain(&own) {
        let is_named = |node: &&Node| node.has_name(name);
        let mut former = removed.iter().filter(|node| cluster.find(&node.id).is_err());
        match cluster.find(name) {
            // Replicas first, so that the shard needs no new primary in between.
            Ok((shard, _)) if arguments.shard => nodes.extend(shard.replicas.iter().chain([&shard.primary])),
            Ok((_, node)) => nodes.push(node),
            Err(ambiguous) if cluster.nodes().any(|node| is_named(&node)) => return Err(ambiguous),
            Err(unknown) => nodes.push(former.find(is_named).ok_or(unknown)?),
        }
    }
    Ok(nodes)
}

async fn request(
    arguments: &Common,
    shards: Option<u16>,
    session: &Session,
    nodes: &[&Node],
    leaving: &[&str],
    report: &mut Report<'_>,
) -> Result<(), Error> {
    let (ids, shards) = (nodes.iter().map(|node| node.id.as_str()), shards.map(|count| count.to_string()));
    let mut command = vec!["CLUSTER", "NODE"];
    match report.action {
        Action::Drain => {
            command.extend(["DRAIN"].into_iter().chain(ids.take(1)).chain(arguments.shard.then_some("SHARD")))
        }
        Action::Cancel => command.extend(["CANCEL"].into_iter().chain(ids)),
        Action::Remove => command.extend(["REMOVE"].into_iter().chain(ids)),
    }
    command.extend(shards.iter().flat_map(|count| ["SHARDS", count.as_str()]));
    let send = async |mode: &[&str]| session.change(&[&command[..], mode].concat()).await;
    let mut preview = async || -> Result<(), Error> {
        let reply = send(&["DRYRUN"]).await?;
        let numbers = reply.as_elements().unwrap_or_default().iter().filter_map(Frame::as_integer);
        let [failovers, slots, ..] = Vec::from_iter(numbers)[..] else {
            return Err(Error::Reply("CLUSTER NODE"));
        };
        (report.failover, report.moved_slots) = (failovers > 0, slots.try_into().unwrap_or(0));
        Ok(())
    };
    if arguments.wait.dry_run {
        return preview().await;
    }
    let submit = async || {
        preview().await?;
        send(&[]).await.map(|_| None)
    };
    arguments.wait.until_done("Asking", 0, submit).await?;
    session.avoid(leaving);
    let is_outsider =
        |error| matches!(error, KnownError::Rejected(Rejected::UnknownNode(_)) | KnownError::OtherGroup);
    let watch = async || match send(&["STATUS"]).await {
        Ok(reply) => parse_drain(reply.as_text().unwrap_or_default()).ok_or(Error::Reply("CLUSTER NODE")),
        // Another command may have removed the node that is being asked.
        Err(error) if error.known().is_some_and(is_outsider) && session.drop_contact() => {
            Ok(Some(Pending { slots: 0, reason: error.to_string() }))
        }
        Err(error) => Err(error),
    };
    arguments.wait.until_done("Draining", report.moved_slots, watch).await?;
    if report.action == Action::Remove {
        // The removal is done whether or not another node can vote.
        let _ = tokio::time::timeout(Duration::from_secs(10), await_three_voters(session)).await;
    }
    Ok(())
}

/// A removed voter is replaced only after it has left. Until then the cluster cannot lose another node.
async fn await_three_voters(session: &Session) {
    while let Ok(cluster) = Cluster::fetch(session).await
        && cluster.nodes().filter(|node| node.health != "fail").count() >= 3
        && cluster.info.number("cluster_metadata_voters").is_some_and(|voters: u32| voters < 3)
    {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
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
            Action::Cancel => tense("Would no longer be drained", "No longer drained"),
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
