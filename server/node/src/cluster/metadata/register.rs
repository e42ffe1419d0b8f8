//! Telling the group of this run of the process, and where it is reached, until the group knows.
//!
//! A node may serve nothing before its process is registered: the registration is what tells the group what it came
//! back with, a disk copy or nothing. It is repeated until it is applied, however long the group has no leader. A node that the group has
//! forgotten meanwhile learns it here, and begins anew, alone.

use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;

use nuthatch_cluster::topology::{Address, ClusterVersion, GroupId, RESTART_EMPTY, Rejected, TopologyChange};

use super::duplicates::exit_if_duplicate;
use super::propose::{ProposeError, Proposer};
use super::{Event, Members, Retry, Shared, View, Views};
use crate::effects::Effects;

/// Registers whenever the group does not know this process, for as long as the process lives.
pub(crate) async fn register(shared: Arc<Shared>, effects: Arc<Effects>) {
    let copy = effects.disk.loaded().await.map(|copy| copy.report);
    let mut views = shared.views.subscribe();
    let mut retry = Retry::new(&shared.views);
    loop {
        let unknown = |view: &Arc<View>| {
            !view.joining && !view.is_registered() && view.topology.version() >= ClusterVersion::OLDEST
        };
        let Ok(view) = views.wait_for(unknown).await.map(|view| Arc::clone(&view)) else { return };
        let group = view.topology.group();
        let Some(address) = address(&shared.members, &view).await else {
            begin_anew(&shared, group).await;
            continue;
        };
        let (node, storage, process) = (view.me, view.storage, view.process);
        let register = match copy {
            Some(copy) => TopologyChange::RegisterWithCopy { node, storage, process, address, copy },
            None => TopologyChange::Register { node, storage, process, address },
        };
        let changes = word_beforehand(&shared.views, &view).into_iter().chain([register]).collect();
        match shared.proposer.propose(changes).await {
            Ok(_) | Err(ProposeError::OtherGroup) => {}
            Err(ProposeError::Rejected(Rejected::UnknownNode(unknown))) if unknown == node => {
                begin_anew(&shared, group).await
            }
            // An earlier attempt was committed while the leader probed the former process for this one.
            Err(_) if shared.view().is_registered() => {}
            Err(error) => {
                if let ProposeError::Rejected(rejected) = &error {
                    exit_if_duplicate(rejected);
                }
                tracing::warn!(%error, "Cannot register with the cluster yet; retrying");
                retry.wait().await;
            }
        }
    }
}

/// What this node was started with, if the cluster was never told: whether shards may begin from nothing is decided by this entry.
fn word_beforehand(views: &Views, view: &View) -> Option<TopologyChange> {
    let is_news = views.rules().restart_empty && view.topology.setting(RESTART_EMPTY).is_none();
    is_news.then(|| TopologyChange::Config { key: RESTART_EMPTY.to_owned(), value: Some("yes".to_owned()) })
}

/// Tells the group where this node is reached whenever the configuration says something else, for as long as the process lives.
pub(crate) async fn announce(shared: Arc<Shared>) {
    loop {
        // The machine's own address may change too.
        tokio::select! {
            () = shared.members.announce.changed() => {}
            () = shared.members.probes.next_turn() => {}
        }
        let mut retry = Retry::new(&shared.views);
        while !is_announced(&shared).await {
            retry.wait().await;
        }
    }
}

/// Whether the group knows this node's address by now. One that does not know the node yet is told by [`register`].
async fn is_announced(shared: &Shared) -> bool {
    let view = shared.view();
    if view.joining || !view.is_registered() {
        return false;
    }
    let Some(address) = address(&shared.members, &view).await else { return false };
    if view.topology.node(view.me).is_some_and(|node| node.address == address) {
        return true;
    }
    let (node, storage, process) = (view.me, view.storage, view.process);
    shared.proposer.propose(vec![TopologyChange::Register { node, storage, process, address }]).await.is_ok()
}

/// Tells a cluster that has not agreed on a durability which one this node was started with, for as long as the process lives.
pub(crate) async fn share_policy(shared: Arc<Shared>) {
    let news = |view: &View| {
        let rules = shared.views.rules();
        TopologyChange::share_policy(&view.topology, rules.policy, rules.is_durability_configured)
    };
    // One that has only joined does not decide for those that serve.
    let has_data =
        |view: &View| view.topology.shard_of(view.me).is_some_and(|own| view.topology.has_slots(own.id));
    let due = |view: &View| {
        let is_due = view.is_registered() && !view.is_alone() && !news(view).is_empty() && has_data(view);
        is_due.then(|| news(view))
    };
    shared.proposer.reconcile("the durability options", due).await;
}

/// Tells the group whether this node is a witness, for as long as the process lives.
pub(crate) async fn be_witness(proposer: Arc<Proposer>) {
    let due = |view: &View| {
        let witness = proposer.views.rules().witness;
        let known = view.topology.node(view.me).filter(|_| view.is_registered() && !view.joining)?;
        (known.witness != witness).then(|| vec![TopologyChange::SetWitness { node: view.me, witness }])
    };
    proposer.reconcile("option 'witness'", due).await;
}

/// The address to register with: configured, or the one the group knows if this machine still has it, or the one towards
/// a peer. `None`: the group does not know the node at all.
async fn address(members: &Members, view: &View) -> Option<Address> {
    let known = &view.topology.node(view.me)?.address.host;
    if members.announce.is_without_host() && !is_local(known) {
        return Some(members.own_address(members.peer_ip().await));
    }
    Some(members.announce.address(|| known.clone()))
}

/// Begins anew when the group can do without the node, unless it has left that group by now (a reset does the same).
async fn begin_anew(shared: &Shared, group: GroupId) {
    let left = shared.view().topology.applied();
    if let Err(error) = shared.membership.await_dismissal(group, left).await {
        tracing::warn!(%error, "This node was removed from the cluster but cannot leave it yet");
        return;
    }
    let _turn = shared.membership.changing.lock().await;
    if shared.view().topology.group() == group {
        tracing::warn!("This node was removed from the cluster and is resetting to a blank node");
        // An error means that the node is stopping.
        let _ = shared.raft.ask(|done| Event::Reset(false, done)).await;
    }
}

/// Whether this machine still has that address. A name is taken to be right.
fn is_local(host: &str) -> bool {
    host.parse::<IpAddr>().map_or(true, |ip| UdpSocket::bind((ip, 0)).is_ok())
}

#[cfg(test)]
mod tests {
    use crate::cluster::metadata::register::is_local;

    #[test]
    #[ignore = "needs ip_nonlocal_bind off"]
    fn only_addresses_of_this_machine_are_local() {
        assert!(is_local("127.0.0.1"));
        assert!(is_local("some-name.example"));
        // Kept for documentation, so no machine has it.
        assert!(!is_local("192.0.2.77"));
    }
}
