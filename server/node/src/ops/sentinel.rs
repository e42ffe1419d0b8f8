//! What this node tells Sentinel clients, and the task that publishes its changes.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::standby::pair::Role;
use nuthatch_cluster::topology::Layout;
use nuthatch_cluster::views::sentinel::{Context, NoPrimary, Service};
use tokio::time::timeout;

use crate::cluster::metadata::import_marks::has_part;
use crate::state::Node;
use crate::sys::clock;

/// How often the results of probes are looked at. A new topology is published at once.
const INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn master_name(node: &Node) -> String {
    node.config.settings().sentinel.master_name.clone()
}

/// A switchover that has only stopped the writes may still be aborted.
fn is_active(node: &Node) -> bool {
    !matches!(node.effects.standby.pair().role, Role::Standby | Role::Fenced)
}

/// The service, if clients may be sent to its primary.
pub(crate) fn describe(node: &Node, tls: bool) -> Result<Service, NoPrimary> {
    if node.effects.standby.awaits_peer(&node.effects.standby.pair()) {
        return Err(NoPrimary::Starting);
    }
    if is_active(node) { describe_in_any_role(node, tls) } else { Err(NoPrimary::NotActive) }
}

pub(crate) fn describe_in_any_role(node: &Node, tls: bool) -> Result<Service, NoPrimary> {
    let cluster = node.cluster.as_ref().ok_or(NoPrimary::Starting)?;
    let (view, settings, replication) = (cluster.view(), node.config.settings(), cluster.replication());
    let is_unreadable =
        |&id: &_| has_part(&view.topology, id) || (id == view.me && !replication.is_readable());
    let mut unreadable = Vec::new();
    if view.topology.layout() == Layout::Single {
        unreadable.extend(view.topology.nodes().map(|member| member.id).filter(is_unreadable));
    }
    let context = Context {
        name: master_name(node),
        tls,
        endpoint_type: settings.cluster.endpoint_type,
        now: clock::to_wall(clock::now()),
        node_timeout: settings.cluster.node_timeout,
        lacks_lease: replication.reign.has_lost_lease(true),
        unreadable,
    };
    cluster.shared.members.probes.refresh();
    Service::new(&view.topology, &cluster.observed(&view), context)
}

/// Publishes events to the clients of the plaintext or the TLS port, if the node has it.
pub(crate) async fn publish_events(node: Arc<Node>, tls: bool) {
    let port =
        if tls { node.config.settings().sentinel.tls_port } else { node.config.settings().sentinel.port };
    let Some(cluster) = node.cluster.as_ref().filter(|_| port != 0) else { return };
    let (mut views, mut last) = (cluster.subscribe(), None);
    let mut was_active = is_active(&node);
    loop {
        if std::mem::replace(&mut was_active, is_active(&node)) != was_active {
            // No event can name the other cluster's primary. Subscribers ask for the primary when they reconnect.
            let clients = node.clients.all();
            let own = clients.iter().filter(|client| client.is_sentinel() && client.addr.is_tls() == tls);
            own.filter(|client| client.is_subscribed()).for_each(|client| client.kill());
        }
        // An isolated node keeps its last description, and later publishes the switch that it missed.
        if let Ok(current) = describe(&node, tls) {
            for (channel, message) in last.iter().flat_map(|last| current.events_since(last)) {
                node.sentinel_events[usize::from(tls)].publish(channel.as_bytes(), message.as_bytes());
            }
            last = Some(current);
        }
        if let Ok(Err(_)) = timeout(INTERVAL, views.changed()).await {
            return;
        }
    }
}
