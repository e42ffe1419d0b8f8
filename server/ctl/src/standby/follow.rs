//! `nuthatch standby follow`: checks both clusters, pairs them, and waits for the copy.

use std::collections::BTreeSet;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use nuthatch_cluster::standby::pair::Role;
use serde::Serialize;
use tokio::time::Instant;

use super::side::{ALL_SLOTS, Side, union};
use super::{compare_settings, refuse, seconds};
use crate::Error;
use crate::output::{Exit, Format, count};
use crate::progress::{Pending, Wait};
use crate::session::{self, PeerLogin, Target};
use crate::survey::{Cluster, Shard};

/// How long a link may fail without any progress. A failover takes less.
const ERROR_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, clap::Args)]
#[command(mut_args(session::names_standby))]
pub(super) struct Arguments {
    #[command(flatten)]
    target: Target,
    /// HOST:PORT or URL of any node of the cluster to copy
    active: nuthatch_client::ToolAddress,
    #[command(flatten)]
    peer: PeerLogin,
    /// Discard what only the standby has: its own keys and functions, writes that a promotion left behind, slots that ACTIVE has lost
    #[arg(long, overrides_with = "replace")]
    replace: bool,
    /// Like --replace, but discard nothing for an ACTIVE that is empty
    #[arg(long, visible_alias = "force", overrides_with = "yes")]
    yes: bool,
    /// Return without waiting for the copy
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    format: Format,
}

#[derive(Serialize)]
struct Report<'a> {
    dry_run: bool,
    standby: &'a str,
    active: &'a str,
    changed: bool,
    /// Known once the copy is complete.
    lag_seconds: Option<f64>,
}

pub(super) async fn run(arguments: &Arguments) -> Result<Exit, Error> {
    let Arguments { target, wait, .. } = arguments;
    let replace = arguments.replace || arguments.yes;
    let mut standby = Side::new(target.connect().await?).await?;
    if arguments.active.has_login() {
        return refuse("give the login of ACTIVE with --peer-user and --peer-password".to_owned());
    }
    if arguments.active.is_tls() && !standby.session.is_tls {
        return refuse("both clusters must use TLS, or neither".to_owned());
    }
    let mut active =
        Side::new(target.connect_peer(arguments.active.as_str(), &arguments.peer).await?).await?;
    if standby.key() == active.key() {
        return refuse(format!("{} and {} are the same cluster", standby.name(), active.name()));
    }
    let id = RandomState::new().hash_one(active.now());
    let Some(attached) = active.pair.attach(&standby.pair, standby.key(), id, active.now()) else {
        let (name, role) = (active.name(), active.pair.role.name());
        return refuse(format!(
            "{name} takes no writes (its role is {role}); to swap the roles, use `nuthatch standby switchover`"
        ));
    };
    let follows = standby.pair.role == Role::Standby
        && (standby.pair.id, standby.pair.generation) == (active.pair.id, active.pair.generation);
    let is_tls = standby.session.is_tls;
    let [to_active, to_standby] = [&active, &standby].map(|side| side.seeds(is_tls, Some(side.name())));
    let has_moved = (standby.link_error().is_some() && standby.stored_seeds() != to_active)
        || !active.knows_address_of(&standby);
    let changed = !follows || replace || has_moved;
    let (own, source) =
        tokio::try_join!(Cluster::inspect(&standby.session), Cluster::inspect(&active.session))?;
    if !follows {
        check_unpaired(&active, &standby, arguments).await?;
        check_unpaired(&standby, &active, arguments).await?;
        check((&standby, &own), (&active, &source), replace)?;
    }
    if arguments.yes && !arguments.replace {
        check_source((&standby, &own), (&active, &source))?;
    }
    compare_settings(&source, &own, standby.name())?;
    standby.check_links(&active.seeds(is_tls, None)).await?;
    if changed && !wait.dry_run {
        // Its leader may clear `must_fence` at any moment.
        if (!follows || has_moved) && !active.try_commit(attached, Some(&to_standby)).await? {
            return Box::pin(run(arguments)).await;
        }
        let next = standby.pair.follow(&active.pair, active.key(), replace, standby.now());
        if !standby.try_commit(next, Some(&to_active)).await? {
            return Box::pin(run(arguments)).await;
        }
    }
    let mut lag_seconds = None;
    if !wait.dry_run && !arguments.no_wait {
        await_copy(&mut standby, wait, replace).await?;
        lag_seconds = standby.lag_ms().map(seconds);
    }
    let (standby, active) = (standby.name(), active.name());
    arguments.format.print(&Report { dry_run: wait.dry_run, standby, active, changed, lag_seconds })?;
    Ok(Exit::Success)
}

/// Refuses to displace the standby of `side`. One that does not answer may be restarting, or have been promoted.
async fn check_unpaired(side: &Side, newcomer: &Side, arguments: &Arguments) -> Result<(), Error> {
    let is_sending = side.primaries().any(|node| node.number("senders") > 0);
    let has_standby = is_sending || matches!(side.pair.role, Role::Active | Role::Demoting);
    if !has_standby || side.pair.peer == newcomer.key() {
        return Ok(());
    }
    let is_gone = !is_sending
        && match side.peer(&arguments.target, &arguments.peer).await {
            Ok(peer) => peer.pair.id != side.pair.id,
            // It was rebuilt in place.
            Err(_) => side.knows_address_of(newcomer),
        };
    if is_gone {
        return Ok(());
    }
    let name = side.name();
    refuse(format!("{name} already has a standby; to end that pairing, run `nuthatch standby detach {name}`"))
}

fn has_keys(shard: &Shard) -> bool {
    shard.primary.info.keys() > 0
}

fn has_libraries(shard: &Shard) -> bool {
    shard.primary.info.number::<u64>("number_of_libraries") > Some(0)
}

/// Scripts pass `--yes` to every subcommand, so it is no decision to replace data by nothing.
fn check_source((standby, own): (&Side, &Cluster), (active, source): (&Side, &Cluster)) -> Result<(), Error> {
    let loses_keys = own.owners().any(|shard| has_keys(shard) || shard.primary.error.is_some());
    let loses_libraries = own.owners().any(has_libraries) && !source.owners().any(has_libraries);
    let lost = BTreeSet::from_iter(union(standby.primaries(), "lost").iter().flat_map(|range| range.slots()));
    let has_lost =
        |shard: &Shard| shard.slots.iter().flat_map(|range| range.slots()).any(|slot| lost.contains(&slot));
    let empty = if !source.owners().any(has_keys) && (loses_keys || loses_libraries) {
        active.name()
    } else if let Some(shard) = source.owners().find(|shard| !has_keys(shard) && has_lost(shard)) {
        &shard.primary.address
    } else {
        return Ok(());
    };
    let name = standby.name();
    refuse(format!(
        "{empty} shows no keys, so following it would erase data at {name}. Check that the standby's address comes first; only --replace discards data for an empty source"
    ))
}

fn check(
    (standby, own): (&Side, &Cluster),
    (active, source): (&Side, &Cluster),
    replace: bool,
) -> Result<(), Error> {
    for (name, cluster) in [(standby.name(), own), (active.name(), source)] {
        if cluster.unassigned_slots() > 0 {
            let slots = count(cluster.unassigned_slots(), "slot");
            return refuse(format!("{name} has {slots} without an owner; see `nuthatch doctor {name}`"));
        }
        if let Some(shard) = cluster.owners().find(|shard| !shard.primary.is_online()) {
            return refuse(format!(
                "the primary {} is down; see `nuthatch status {name}`",
                shard.primary.address
            ));
        }
    }
    let (name, other) = (standby.name(), active.name());
    if let Some((has, needs)) = own.databases().zip(source.databases()).filter(|(has, needs)| has < needs) {
        return refuse(format!("{name} has {}, and needs the {needs} of {other}", count(has, "database")));
    }
    let keys = own.owners().map(|shard| shard.primary.info.keys() as usize).sum();
    if !replace && standby.pair.role != Role::None && standby.pair.id == active.pair.id {
        return refuse(format!(
            "{name} may have writes that never reached {other}; pass --replace to discard them"
        ));
    }
    if !replace && keys > 0 {
        return refuse(format!(
            "{name} is not empty: it has {}; pass --replace to discard its keys",
            count(keys, "key")
        ));
    }
    if !replace && own.owners().any(has_libraries) {
        return refuse(format!("{name} has function libraries; pass --replace to discard them"));
    }
    Ok(())
}

async fn await_copy(standby: &mut Side, wait: &Wait, replace: bool) -> Result<(), Error> {
    let (mut left, mut worked) = (ALL_SLOTS, Instant::now());
    let poll = async || {
        standby.poll().await;
        if standby.pair.role != Role::Standby {
            return refuse(format!("{} is no longer a standby", standby.name()));
        }
        let lost = standby.count("lost");
        if lost > 0 && !replace {
            return refuse(format!(
                "the active cluster has lost {}; promote the standby to keep those keys, or pass --replace to discard them",
                count(lost, "slot")
            ));
        }
        let copied = standby.primaries().map(|node| node.number("copied") as usize);
        let slots = copied.fold(ALL_SLOTS, usize::saturating_sub).max(standby.count("incomplete")).max(lost);
        let reason = standby.link_error().unwrap_or_default();
        if slots < left || reason.is_empty() {
            (left, worked) = (slots, Instant::now());
        } else if worked.elapsed() > ERROR_TIMEOUT {
            return refuse(format!("{reason}. The standby keeps trying"));
        }
        Ok((slots > 0 || !reason.is_empty()).then_some(Pending { slots, reason }))
    };
    wait.until_done("Copying", ALL_SLOTS, poll).await
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match (self.changed, self.dry_run) {
            (false, _) => "already follows",
            (true, true) => "would follow",
            (true, false) => "now follows",
        };
        write!(f, "{} {verb} {}.", self.standby, self.active)?;
        self.lag_seconds
            .iter()
            .try_for_each(|lag| write!(f, " All {ALL_SLOTS} slots are copied; the lag is {lag:.3} s."))
    }
}
