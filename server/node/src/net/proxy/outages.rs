//! Keeps the node's [`Outages`](nuthatch_cluster::forwarding::entry::Outages) current, and probes the primaries that it cannot reach.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use nuthatch_cluster::replication::timing::Time;
use nuthatch_proto::ids::NodeId;
use tokio::time::sleep;

use super::Links;
use crate::sys::clock;
use crate::transport::direct::LinkId;

/// The index of a link that ends after its handshake.
const PROBE: u16 = u16::MAX;

/// Requests for a primary that is back fail for about so long.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// Turns the Memcached reads of a hung primary into misses, well before its link ends.
pub(super) fn note_silence(links: &Links, peer: NodeId, silence: Duration) {
    let node = &links.thread.node;
    let memcached = &node.config.settings().memcached;
    let timeout = memcached.read_timeout.min(links.timeout());
    if !memcached.is_enabled() || silence < timeout {
        return;
    }
    let since = Time(clock::lease().saturating_sub(timeout.as_millis() as u64));
    let routes = links.thread.routes();
    node.forwarding.outages(|outages| outages.note_silence(&routes, peer, since));
    for client in node.clients.all() {
        if client.listener.is_memcached() {
            client.wake();
        }
    }
}

pub(super) async fn watch(links: Rc<Links>) {
    let forwarding = &links.thread.node.forwarding;
    let mut views = links.cluster.subscribe();
    loop {
        let routes = links.thread.routes();
        let nodes = forwarding.outages(|outages| {
            outages.follow(&routes, Time(clock::lease()));
            outages.unreachable(&routes)
        });
        let probe = async |node| {
            if node == routes.me
                || links.cluster.open_link(LinkId { entry: routes.me, thread: PROBE }, node).await.is_ok()
            {
                forwarding.outages(|outages| outages.note_reachable(&routes, node, Time(clock::lease())));
            }
        };
        let due = async {
            if !forwarding.has_outages() {
                forwarding.outage_began.notified().await;
            }
            join_all(nodes.into_iter().map(probe)).await;
            sleep(PROBE_INTERVAL).await;
        };
        tokio::select! {
            changed = views.changed() => if changed.is_err() { return },
            () = due => {}
        }
    }
}
