//! `nuthatch failover`: promotes a replica, chosen by the user or from a primary's shard.

use std::cmp::Reverse;
use std::fmt;

use nuthatch_cluster::KnownError;
use serde::Serialize;

use crate::Error;
use crate::output::{Exit, Format};
use crate::session::Target;
use crate::survey::{Cluster, Node, Shard};

/// The arguments of `failover`.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    target: Target,
    /// The replica to promote, or a primary to replace by its best replica: an address or ID [default: HOST:PORT]
    node: Option<String>,
    /// Make the node the primary, and do nothing if it is; safe to repeat
    #[arg(long)]
    promote: bool,
    /// Replace a primary that does not respond
    #[arg(long)]
    force: bool,
    /// Only show what would be done
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    format: Format,
}

#[derive(Serialize)]
struct Report<'a> {
    dry_run: bool,
    old_primary: &'a str,
    new_primary: &'a str,
}

pub(crate) async fn run(arguments: &Arguments) -> Result<Exit, Error> {
    let session = arguments.target.connect().await?;
    let cluster = Cluster::inspect(&session).await?;
    let (shard, node) = cluster.select(&session, arguments.node.as_deref()).await?;
    let replica = if node.id == shard.primary.id && !arguments.promote { best_replica(shard)? } else { node };
    if replica.is_draining() && !shard.primary.is_draining() && !arguments.force {
        let address = &replica.address;
        return Err(Error::Refused(format!(
            "{address} is drained; undo that first with `nuthatch drain {address} --cancel`"
        )));
    }
    if arguments.dry_run {
        check(&cluster, shard, replica, arguments.force)?;
    } else {
        let command = ["CLUSTER", "FAILOVER", "FORCE"];
        let reply =
            session.changes.command_at(&replica.address, &command[..2 + usize::from(arguments.force)]).await;
        match reply.map_err(Error::from) {
            // It is the primary, perhaps by another command since the survey.
            Err(error) if error.known() == Some(KnownError::AlreadyPrimary) => {}
            reply => _ = reply?,
        }
    }
    let (old_primary, new_primary) = (&shard.primary.address, &replica.address);
    arguments.format.print(&Report { dry_run: arguments.dry_run, old_primary, new_primary })?;
    Ok(Exit::Success)
}

/// What the cluster would refuse. A real run leaves this to the cluster, which waits for a moment first.
fn check(cluster: &Cluster, shard: &Shard, replica: &Node, force: bool) -> Result<(), Error> {
    let problem = if !replica.is_online() {
        format!("{} is down or not in sync", replica.address)
    } else if replica.id == shard.primary.id {
        return Ok(());
    } else if cluster.info.is("cluster_metadata_leader", "")
        || cluster.info.is("cluster_metadata_majority", "missing")
    {
        "the metadata group has no leader".to_owned()
    } else if !shard.primary.is_online() && !force {
        format!("the primary {} is down; use --force", shard.primary.address)
    } else {
        return Ok(());
    };
    Err(Error::Refused(problem))
}

/// A planned failover waits for the replica to catch up, so priority comes before offset.
fn best_replica(shard: &Shard) -> Result<&Node, Error> {
    let candidates = shard.replicas.iter().filter(|node| node.is_online() && node.may_be_elected());
    let best = candidates.min_by_key(|node| {
        (node.is_draining(), node.config.number::<u32>("replica-priority"), Reverse(node.offset))
    });
    best.ok_or_else(|| {
        let problem = match shard.replicas.len() {
            0 => "has no replica",
            _ => "has no in-sync replica that allows automatic failover; name the replica to promote",
        };
        Error::Refused(format!("{} {problem}", shard.primary.address))
    })
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.new_primary == self.old_primary {
            return write!(f, "{} is already the primary.", self.new_primary);
        }
        let verb = if self.dry_run { "would replace" } else { "has replaced" };
        write!(f, "{} {verb} {} as the primary.", self.new_primary, self.old_primary)
    }
}
