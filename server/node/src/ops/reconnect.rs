//! Closes the connections of plain clients when this node's role in the single layout changes, as Sentinel does.
//!
//! Such clients look for the primary only when they connect. Subscribers would otherwise never notice the change.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_proto::command_table::{Handler, NodeCommand};
use tokio::time::sleep;

use crate::clients::NO_COMMAND;
use crate::cluster::control::MetadataHandle;
use crate::state::Node;
use crate::sys::clock;

/// How often a primary's lease is checked.
const LEASE_CHECK: Duration = Duration::from_millis(100);

/// Lets the commands that waited at a former primary hear that they have not run.
const GRACE: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Sharded,
    Primary,
    PrimaryWithoutLease,
    Replica,
    /// The shard has not formed, this process has not registered, or it is a proxy-only node.
    None,
}

fn role(node: &Node, cluster: &MetadataHandle) -> Role {
    let (view, reign) = (cluster.view(), &cluster.replication().reign);
    match view.serves_single_shard() {
        _ if cluster.is_proxy_only() => Role::None,
        _ if node.is_sharded() => Role::Sharded,
        // A new primary holds its clients until it has its first lease.
        true if reign.has_lost_lease(reign.is_insync(None)) && !node.pause.is_switching(clock::now()) => {
            Role::PrimaryWithoutLease
        }
        true => Role::Primary,
        false if view.is_registered() && view.single_shard().is_some() => Role::Replica,
        false => Role::None,
    }
}

pub(crate) async fn run(node: Arc<Node>, cluster: MetadataHandle) {
    let mut views = cluster.subscribe();
    let (mut current, mut databases) = (role(&node, &cluster), node.engine.usable_databases());
    loop {
        tokio::select! {
            changed = views.changed() => if changed.is_err() { return },
            () = sleep(LEASE_CHECK), if matches!(current, Role::Primary | Role::PrimaryWithoutLease) => {}
        }
        // The node has joined a cluster whose other members may lack these databases.
        if std::mem::replace(&mut databases, node.engine.usable_databases()) > databases {
            node.clients
                .all()
                .iter()
                .filter(|client| client.db() >= databases)
                .for_each(|client| client.kill());
        }
        let before = std::mem::replace(&mut current, role(&node, &cluster));
        if before != current
            && !matches!((before, current), (Role::None, _) | (Role::PrimaryWithoutLease, Role::Primary))
        {
            close_plain_clients(&node, before, current).await;
        }
    }
}

async fn close_plain_clients(node: &Node, from: Role, to: Role) {
    let mut clients = node.clients.all();
    // A client that has sent nothing has not seen the old role.
    clients.retain(|client| {
        client.is_plain()
            && client.last_command() != NO_COMMAND
            && !client.is_follower()
            && !client.is_primary()
    });
    if [from, to].contains(&Role::Sharded) {
        // The operator who has changed the layout still waits for the reply.
        clients.retain(|client| client.last_command() != Handler::Node(NodeCommand::ConfigSet).index());
    }
    if (from, to) == (Role::Replica, Role::Primary) {
        // These have come for the new primary.
        clients.retain(|client| !client.is_paused() && client.written().is_none());
    } else {
        sleep(GRACE).await;
    }
    tracing::info!(?from, ?to, clients = clients.len(), "Closing client connections after a role change");
    clients.iter().for_each(|client| client.kill());
}
