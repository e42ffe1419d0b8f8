//! Whose keys a shard takes in: a running Redis that the cluster moves in from (`CLUSTER IMPORT`).
//!
//! That is agreed by the metadata group, as a property of the shard, and whoever is its primary follows that Redis
//! (`redis_link`). So a primary that fails or makes way leaves the import to its successor, which takes no writes of clients
//! either, and a copy never follows anybody but its primary.
//!
//! While the data comes in, the shard has a part of it, and may have no more for long: its primary and the Redis may both fail. So
//! that a successor does not take the part for the whole, the primary has the cluster agree on a mark before it deletes what was
//! there ([`begin_with_part`]). As long as there is one, the shard answers LOADING to who reads (`import_marks`). The mark is taken
//! away when all data is on every replica that could take over, or, if the import was stopped before, when the part is
//! deleted ([`mend`]).
//!
//! Each transfer has a mark of its own, and takes away those before it. So whoever is late with taking one away never takes
//! away that of a transfer that has begun since.
//!
//! The cluster also agrees on the source's replication ID. Only an operator's command lets another history replace the keys.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::topology::{Property, Rejected, Shard, TopologyChange, property};
use nuthatch_proto::ids::ShardId;
use tokio::time::{sleep, timeout};

use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::View;
use crate::cluster::metadata::import_marks::unmark;
use crate::cluster::metadata::propose::ProposeError;
use crate::cluster::shard::reign::UNCERTAIN;
use crate::effects::log::EffectLog;
use crate::state::Node;
use crate::state::role::left_out::{Idle, LeftOut, Untaken};
use crate::state::role::{Phase, Primary};

const NOT_PRIMARY: &str = "ERR Only a primary can import keys. Send this command to the shard's primary";

/// How often it is looked whether all data is there.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// How long replicas may take to have the last of it.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(5);

/// The change that sets or clears the imported replication ID, if one is needed.
fn change_replid(view: &View, shard: ShardId, replid: Option<&str>) -> Option<TopologyChange> {
    (property::imported_replid(&view.topology, shard) != replid)
        .then(|| Property::ImportedReplid(shard, replid.map(str::to_owned)).into())
}

/// Has the cluster agree that from now on the shard of this node, its primary, has a part only. A standalone node needs nobody.
pub(crate) async fn begin_with_part(cluster: Option<&MetadataHandle>) -> Result<(), ProposeError> {
    let Some(cluster) = cluster else { return Ok(()) };
    let view = cluster.view();
    let shard =
        own_shard(&view).ok_or_else(|| ProposeError::Rejected(Rejected::Other(NOT_PRIMARY.to_owned())))?.id;
    // No mark that is there came later, so none is called the same.
    let mark = Property::PartialImport(shard, view.topology.applied(), true);
    let mut changes = unmark(&view.topology, shard);
    changes.push(mark.into());
    changes.extend(change_replid(&view, shard, None));
    // Were it made later, a shard that has stopped the import by then would lose its data.
    cluster.insist(changes).await.map(|_| ())
}

/// Has the cluster agree that the shard's keys belong to that history of the source.
pub(crate) async fn set_replid(cluster: &MetadataHandle, replid: &str) -> Result<(), ProposeError> {
    let view = cluster.view();
    match own_shard(&view).and_then(|shard| change_replid(&view, shard.id, Some(replid))) {
        Some(change) => cluster.commit(vec![change]).await.map(drop),
        None => Ok(()),
    }
}

/// The history that this node's shard has a whole copy of, unless an operator has allowed replacing it.
pub(crate) fn held_replid(node: &Node) -> Option<String> {
    let view = node.cluster.as_ref()?.view();
    property::imported_replid(&view.topology, own_shard(&view)?.id)
        .filter(|_| !view.has_part)
        .map(str::to_owned)
}

/// Fails if the source has sent keys that no shard takes.
pub(crate) fn check_left_out(node: &Node, idle: Idle) -> Result<(), Untaken> {
    let Some(view) = node.cluster.as_ref().map(MetadataHandle::view) else { return Ok(()) };
    own_shard(&view).map_or(Ok(()), |shard| node.role.left_out.lock().check(&view.topology, shard.id, idle))
}

/// The shard that this node is the primary of.
fn own_shard(view: &View) -> Option<&Shard> {
    view.topology.shard_of(view.me).filter(|shard| shard.primary.node == view.me && !shard.is_offline())
}

/// The Redis that this node is to follow.
fn source(view: &View) -> Option<Primary> {
    let (host, port) = property::import_source(&view.topology, own_shard(view)?.id)?;
    Some(Primary { host, port })
}

/// Follows whom the cluster has agreed on, for as long as the node runs.
pub(crate) async fn obey(node: Arc<Node>) {
    let Some(cluster) = &node.cluster else { return };
    let node = &*node;
    let mut views = cluster.subscribe();
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        match source(&view) {
            Some(primary) if node.role.primary().as_ref() != Some(&primary) => {
                follow(node, primary);
            }
            Some(_) => {}
            // What came is deleted first.
            None if is_to_mend(&view) => {}
            None => _ = node.role.stand_alone(),
        }
        let changed = tokio::select! {
            changed = views.changed() => changed,
            () = mend(node, cluster, &view), if is_to_mend(&view) => views.changed().await,
        };
        // An error means that the node is ending.
        if changed.is_err() {
            return;
        }
    }
}

/// Whether the shard has a part only, and this node is to see to it.
fn is_to_mend(view: &View) -> bool {
    view.has_part && own_shard(view).is_some()
}

/// Takes the marks away that are in that view, when the shard has all data, or none because it is to take none in any more.
async fn mend(node: &Node, cluster: &MetadataHandle, view: &View) {
    let Some(shard) = own_shard(view) else { return };
    let changes = unmark(&view.topology, shard.id);
    loop {
        // Every transfer that has a mark in the view began before this is asked.
        let is_mended = match source(view) {
            Some(_) => node.role.is_linked(),
            None => discard(node).await,
        };
        if is_mended
            && is_everywhere(&node.effects.log, cluster).await
            && cluster.commit(changes.clone()).await.is_ok()
        {
            return;
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Deletes what came; `false` if this node has not taken its part as the primary yet, or has lost it.
async fn discard(node: &Node) -> bool {
    if node.engine.is_passive() {
        return false;
    }
    node.role.discard();
    node.role.settled().await;
    !node.engine.is_passive()
}

/// Waits until every replica that could take over has what this node has now; `false` if one has taken over.
async fn is_everywhere(log: &EffectLog, cluster: &MetadataHandle) -> bool {
    let reign = &cluster.replication().reign;
    let Some(stake) = reign.stake(true) else { return true };
    let end = log.end();
    reign.hurry();
    loop {
        match reign.commit(stake.reign) {
            None => return false,
            Some(commit) if commit >= end => return true,
            Some(_) => sleep(LOOK_EVERY).await,
        }
    }
}

/// Has the cluster agree on the source of this node's shard.
async fn agree(node: &Node, cluster: &MetadataHandle, source: Option<(String, u16)>) -> Result<(), String> {
    let view = cluster.view();
    let shard = own_shard(&view).ok_or(NOT_PRIMARY)?.id;
    let is_halted = node.role.standing().phase == Phase::Halted;
    if property::import_source(&view.topology, shard) != source || is_halted {
        let mut changes = vec![Property::ImportSource(shard, source).into()];
        changes.extend(change_replid(&view, shard, None));
        cluster.commit(changes).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

pub(crate) async fn begin(
    node: &Node,
    cluster: &MetadataHandle,
    primary: Primary,
) -> Result<&'static str, String> {
    // That one has no key of these slots: all would be deleted for nothing.
    if cluster.is_member_at(&primary.host, primary.port).await {
        return Err(
            "ERR That address is a node of this cluster. Use CLUSTER REPLICATE to replicate it".to_owned()
        );
    }
    let follows = node.role.primary().as_ref() == Some(&primary);
    agree(node, cluster, Some((primary.host.clone(), primary.port))).await?;
    // A link that has given up tries again.
    match follow(node, primary) || !follows {
        true => Ok("OK"),
        false => Ok("OK Already connected to specified master"),
    }
}

pub(crate) async fn stop(node: &Node, cluster: &MetadataHandle) -> Result<&'static str, String> {
    // An operator who stops a halted import accepts its keys.
    if source(&cluster.view()).is_some() && node.role.is_linked() {
        // This node may not have heard of the other shards' imports yet.
        cluster.commit(vec![Property::Barrier.into()]).await.map_err(|error| error.to_string())?;
        if let Err(untaken) = check_left_out(node, Idle::TakesNothing) {
            *node.role.left_out.lock() = LeftOut::default();
            return Err(format!("ERR {untaken}. Repeat the command to stop without those keys"));
        }
    }
    agree(node, cluster, None).await?;
    node.role.stand_alone();
    // From then on nothing of it can come any more.
    node.role.settled().await;
    // What is here may be a part, which `obey` has deleted. An error means that the node is ending.
    let _ = cluster.subscribe().wait_for(|view| !view.has_part).await;
    // Who hears OK may switch the Redis off.
    match timeout(CONFIRMED_WITHIN, is_everywhere(&node.effects.log, cluster)).await {
        Ok(true) => Ok("OK"),
        Ok(false) | Err(_) => Err(UNCERTAIN.to_owned()),
    }
}

/// Has the node follow that server from now on; `false` if it does already.
pub(crate) fn follow(node: &Node, primary: Primary) -> bool {
    let was_replica = node.role.is_replica();
    let (host, port) = (primary.host.clone(), primary.port);
    if !node.role.follow(primary) {
        return false;
    }
    tracing::info!(%host, port, "Replication from a primary enabled");
    if !was_replica {
        node.clients.end_waits();
    }
    // They come back when the link is up.
    node.effects.feed.disconnect();
    true
}
