//! A new primary of the single layout holds writes until the clients of all proxy ports have moved their state to it.
//!
//! Otherwise its first writes would miss subscribers and blocked clients. Safety never depends on this wait, so it ends after the
//! failover timeout.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
pub(crate) use nuthatch_cluster::forwarding::entry::{Attached, sole_shard};
use nuthatch_cluster::topology::property::lossless_since;
use nuthatch_cluster::topology::{Node, NodeState, Shard, Topology};
use nuthatch_proto::ids::{Epoch, Timestamp};
use nuthatch_proto::rpc::ReattachRequest;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Shared, View};
use crate::sys::clock;

/// How many of this node's proxy clients have state at the primary of each epoch.
#[derive(Debug, Default)]
pub(crate) struct Attachments(watch::Sender<BTreeMap<(Epoch, Attached), isize>>);

/// Counts as one of them until it is dropped.
pub(crate) struct Attachment {
    all: Arc<Attachments>,
    pub(crate) epoch: Epoch,
    pub(crate) kind: Attached,
}

/// An attachment that does not count until this is dropped.
pub(crate) struct Excused<'a>(&'a Attachment);

impl Attachments {
    pub(crate) fn add(self: &Arc<Self>, epoch: Epoch, kind: Attached) -> Attachment {
        let attachment = Attachment { all: Arc::clone(self), epoch, kind };
        attachment.count(1);
        attachment
    }
}

impl Attachment {
    pub(crate) fn excuse(&self) -> Excused<'_> {
        self.count(-1);
        Excused(self)
    }

    fn count(&self, change: isize) {
        self.all.0.send_if_modified(|counts| {
            *counts.entry((self.epoch, self.kind)).or_default() += change;
            counts.retain(|_, count| *count > 0);
            // Only a failover waits.
            self.all.0.receiver_count() > 0
        });
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.count(-1);
    }
}

impl Drop for Excused<'_> {
    fn drop(&mut self) {
        self.0.count(1);
    }
}

/// The nodes to wait for. After a failure, members outside the in-sync set are probably down.
fn entry_nodes<'a>(topology: &'a Topology, shard: &'a Shard) -> impl Iterator<Item = &'a Node> {
    let is_planned = lossless_since(topology, shard.id, shard.epoch) < shard.epoch;
    let members = topology.nodes().filter(move |node| {
        let ports = topology.ports(node.id);
        ports.proxy.or(ports.tls_proxy).is_some()
            && node.state == NodeState::Active
            && (is_planned || shard.isr.iter().any(|member| member.node == node.id))
    });
    members.chain(topology.proxy_nodes())
}

/// Starts to hold writes if this view makes the node the primary. Call it before the view is published.
pub(super) fn begin(before: &View, view: &View) {
    let Some((old, shard)) = sole_shard(&before.topology).zip(sole_shard(&view.topology)) else { return };
    if shard.primary.node != view.me {
        view.replication.pause.await_reattachment(Timestamp(0));
    } else if shard.epoch != old.epoch && entry_nodes(&view.topology, shard).next().is_some() {
        view.replication
            .pause
            .await_reattachment(Timestamp(clock::now().0 + view.topology.timings().lease_ms));
    }
}

/// Ends each such wait once the members have answered or cannot be reached.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut views = shared.views.subscribe();
    while views.changed().await.is_ok() {
        let view = Arc::clone(&views.borrow_and_update());
        if view.replication.pause.awaits_reattachment(clock::now())
            && let Some(shard) = sole_shard(&view.topology).filter(|shard| shard.primary.node == view.me)
        {
            join_all(entry_nodes(&view.topology, shard).map(|node| ask(&shared, &view, node, shard.epoch)))
                .await;
            view.replication.pause.await_reattachment(Timestamp(0));
        }
    }
}

async fn ask(shared: &Shared, view: &View, node: &Node, epoch: Epoch) {
    let limit = Duration::from_millis(view.topology.timings().lease_ms);
    let is_done = if node.id == view.me {
        timeout(limit, wait(shared, epoch)).await.is_ok()
    } else {
        let request = ReattachRequest { group_id: view.topology.group().0.to_vec().into(), epoch: epoch.0 };
        let address = shared.members.address_of(node);
        shared
            .peers
            .call(&address, limit, |mut client| async move { client.reattach(request).await })
            .await
            .is_ok()
    };
    if !is_done {
        tracing::info!(node = %node.id, "Taking writes before all proxy clients of a member have moved here");
    }
}

/// Returns when no client of this node has state at an earlier primary that can still move.
pub(crate) async fn wait(shared: &Shared, epoch: Epoch) {
    let is_done = |topology: &Topology| {
        sole_shard(topology).is_none_or(|shard| {
            let planned = lossless_since(topology, shard.id, shard.epoch);
            let is_behind =
                |&(at, kind): &(Epoch, _)| at < epoch && (kind == Attached::Subscriptions || at >= planned);
            shard.epoch >= epoch && !shared.forwarding.attachments.0.borrow().keys().any(is_behind)
        })
    };
    let mut views = shared.views.subscribe();
    let mut attachments = shared.forwarding.attachments.0.subscribe();
    while !is_done(&shared.view().topology) {
        // `shared` holds both senders.
        tokio::select! {
            _ = views.changed() => {}
            _ = attachments.changed() => {}
        }
    }
}
