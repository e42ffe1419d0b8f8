//! Joining by itself: a blank node that was started with addresses of others looks for a cluster among them.
//!
//! If one of them is a member of a cluster, the node joins that. If all are alone, somebody must be the first: a seed
//! that is not looking for a cluster itself is joined at once; among those that are looking, each joins the one with
//! the smallest id; and a seed that knows of no smaller one looks no longer, but stays to be joined. So the same list of seeds
//! can be given to all nodes, were it only the first of them.
//!
//! A node that is a member already, and hears no leader, asks the seeds for members whose addresses have changed: after a
//! restart of the whole cluster under new addresses nobody else could tell. If all seeds have lost their directories, these
//! calls keep them from founding another cluster (`founding`), and the leader invites one, which the others then join.
//!
//! Seeds that do not answer may be the very ones that already form a cluster, so before two looking nodes found one
//! they wait for all seeds, up to [`PATIENCE`]. With `cluster-replicas` they wait for a majority of the seeds without
//! limit: nodes that start together often cannot resolve each other's names at first, and would found several clusters.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nuthatch_cluster::rebalance::AUTOMATIC;
use nuthatch_cluster::routing::MetadataContact;
use nuthatch_cluster::topology::{Layout, Rejected, TopologyChange};
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::rpc::ProbeResponse;
use nuthatch_proto::slot::SLOT_COUNT;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep, timeout};

use super::propose::Proposer;
use super::{Members, Retry, Shared, View, duplicates, succession};
use crate::transport::peers::{CallError, PeerAddress};

/// How long looking nodes wait for seeds that do not answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// For so long after a cluster has all slots, redis-cli may still be about to make replicas of the nodes without any.
const FORMED_WITHIN: Duration = Duration::from_secs(5);

/// How long a seed's name may take to resolve, and how many of its addresses are asked.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const ADDRESSES_MAX: usize = 64;

type Answers = Vec<(PeerAddress, ProbeResponse)>;

/// What the answers of the seeds suggest.
#[derive(Debug, PartialEq, Eq)]
enum Advice<'a> {
    /// Join the node at that address.
    Join(&'a PeerAddress),
    /// Ask again later: a better answer may come.
    Wait,
    /// Let the others come.
    Stay,
}

/// How long to wait before a member without a leader asks the seeds again.
const MEMBER_PAUSE: Duration = Duration::from_secs(1);

/// Makes use of the seeds for as long as the process lives.
pub(crate) async fn use_seeds(shared: Arc<Shared>, seeds: Vec<PeerAddress>) {
    // A node that leaves its cluster later shall stay alone: it joins by itself at the start only.
    join_any(&shared, &seeds).await;
    let mut has_blank_seeds = false;
    let mut retry = Retry::after(MEMBER_PAUSE, &shared.views);
    let may_ask = |view: &View| !view.is_alone() && (view.leads || !view.applies_log());
    while has_blank_seeds || shared.views.until(|view| may_ask(view).then_some(())).await.is_some() {
        let view = shared.view();
        let hears = shared.raft.contact(&view) == MetadataContact::Valid;
        let misses_member =
            view.leads && view.topology.nodes().any(|node| shared.members.presence.is_missing(node.id));
        if hears && !misses_member && !has_blank_seeds {
            retry.reset();
            shared.members.probes.next_turn().await;
            continue;
        }
        let (answers, _) = ask_all(&shared.members, &seeds).await;
        for (address, answer) in &answers {
            succession::follow(&shared.members, address, answer).await;
            shared.members.confirm_address(address, answer);
        }
        // A forced recovery may leave one node, which is a cluster all the same.
        let is_member = !view.is_alone() || view.topology.generation() > 0;
        let blank = stranded_seed(&answers).filter(|_| is_member);
        has_blank_seeds = blank.is_some();
        if let Some(seed) = blank.filter(|_| view.leads) {
            match shared.membership.invite(seed).await {
                Ok(()) => tracing::info!(%seed, "Added a seed that started with an empty directory"),
                Err(error) => {
                    tracing::warn!(%seed, %error, "Cannot add a seed that started with an empty directory")
                }
            }
        }
        // Only one node leads, so it need not back off.
        if view.leads {
            retry.reset();
        }
        retry.wait().await;
    }
}

/// A seed that looks for a cluster, and will find none among the other seeds.
fn stranded_seed(answers: &[(PeerAddress, ProbeResponse)]) -> Option<&PeerAddress> {
    let (seed, _) = answers.iter().find(|(_, answer)| answer.will_join)?;
    (!any_cluster(answers)).then_some(seed)
}

fn any_cluster(answers: &[(PeerAddress, ProbeResponse)]) -> bool {
    answers.iter().any(|(_, answer)| answer.known_nodes > 1 || answer.generation > 0)
}

/// Looks for a cluster among the seeds until this node is a member of one. That it looks is said from the start, before this.
async fn join_any(shared: &Arc<Shared>, seeds: &[PeerAddress]) {
    let begun = Instant::now();
    let mut retry = Retry::new(&shared.views);
    let (mut logged, mut logged_copy, mut was_called) = (false, false, false);
    // The sole survivor of a forced recovery is a cluster, and its seeds may be former members.
    while shared.view().is_alone() && shared.view().topology.generation() == 0 {
        if !shared.view().joining {
            let (answers, silent) = ask_all(&shared.members, seeds).await;
            let sizes = answers.iter().map(|(_, answer)| answer.known_nodes as usize);
            retry.presumed_nodes = sizes.fold(retry.presumed_nodes, usize::max);
            if answers.is_empty() && !logged {
                let asked: Vec<_> = seeds.iter().map(ToString::to_string).collect();
                tracing::warn!(
                    seeds = asked.join(","),
                    "No seed is responding; retrying. Check that they run and share these credentials and tls-cluster, and use \
         host:port@cluster-port for a non-default cluster-port"
                );
                logged = true;
            }
            check_for_copy(&shared.view(), &answers, &mut logged_copy);
            let has_replicas = shared.views.options.lock().replicas > 0
                || shared.proposer.layout.configured == Layout::Single;
            let lacks_majority = has_replicas && silent.len() * 2 >= seeds.len();
            let patient = lacks_majority || (!silent.is_empty() && begun.elapsed() < PATIENCE);
            let would_found = !any_cluster(&answers);
            let caller = shared.membership.founding.caller().filter(|_| would_found);
            if let Some(caller) = caller.filter(|_| !was_called) {
                tracing::warn!(
                    %caller,
                    "Not founding a cluster: members of an existing one are calling this node. If they have lost their \
                     majority, run `nuthatch recover` there. To start a new cluster, stop them"
                );
            }
            was_called = caller.is_some();
            let holds_back = was_called || (would_found && shared.membership.founding.is_listening());
            let advice = if holds_back { Advice::Wait } else { advise(shared.view().me, &answers, patient) };
            shared.membership.set_will_join(advice != Advice::Stay);
            if let Advice::Join(target) = advice {
                let founds = answers.iter().any(|(seed, answer)| seed == target && answer.known_nodes < 2);
                match shared.membership.meet(target).await {
                    Ok(()) => {
                        tracing::info!(via = %target, "Joined the cluster");
                        if founds && shared.views.rules().auto_rebalance != Some(false) {
                            let task = Arc::clone(shared);
                            shared.runtime.spawn(async move { move_slots_unasked(&task.proposer).await });
                        }
                    }
                    Err(error) => {
                        duplicates::exit_if_duplicate(&Rejected::from_text(error.to_string()));
                        tracing::warn!(via = %target, error = %error.sentence(), "Cannot join the cluster");
                        let reason = format!("seed {target}: {}", error.sentence());
                        shared.membership.founding.set_error(Some(reason));
                    }
                }
            } else {
                let called =
                    caller.map(|ip| format!("the seeds are blank, and {ip} calls as a member of a cluster"));
                shared.membership.founding.set_error(called.or_else(|| silent_seeds(&silent)));
            }
        }
        retry.wait().await;
    }
    shared.membership.set_will_join(false);
    shared.membership.founding.end();
}

fn silent_seeds(silent: &[&PeerAddress]) -> Option<String> {
    let silent: Vec<_> = silent.iter().map(ToString::to_string).collect();
    (!silent.is_empty()).then(|| format!("no answer at the cluster port of {}", silent.join(", ")))
}

/// Looks for a seed with this node's ID. If that is a member of a cluster, this node is the copy and exits.
fn check_for_copy(view: &View, answers: &[(PeerAddress, ProbeResponse)], logged: &mut bool) {
    let is_twin = |answer| view.is_alone() && duplicates::is_duplicate(answer, view.me, view.process);
    for (seed, answer) in answers.iter().filter(|(_, answer)| is_twin(answer)) {
        if answer.known_nodes > 1 {
            duplicates::exit_if_duplicate(&duplicates::refusal(seed));
        } else if !std::mem::replace(logged, true) {
            tracing::warn!(%seed, "A seed has this node's ID, so metadata.redb was copied. Start one of the two without it");
        }
    }
}

/// Has each cluster that this node is in move slots by itself, if the node was told so, for as long as the process lives.
pub(crate) async fn share_rebalancing(shared: Arc<Shared>) {
    let is_due = |view: &Arc<View>| {
        let is_whole =
            view.is_registered() && !view.is_alone() && view.topology.assigned() == usize::from(SLOT_COUNT);
        is_whole
            && view.topology.setting(AUTOMATIC).is_none()
            && shared.views.rules().auto_rebalance == Some(true)
    };
    let mut views = shared.views.subscribe();
    while views.wait_for(is_due).await.is_ok() {
        sleep(FORMED_WITHIN).await;
        if is_due(&shared.view()) {
            move_slots_unasked(&shared.proposer).await;
        }
    }
}

/// Has the cluster move slots by itself, unless somebody says otherwise.
async fn move_slots_unasked(proposer: &Proposer) {
    let group = proposer.views.get().topology.group();
    let mut retry = Retry::new(&proposer.views);
    loop {
        let view = proposer.views.get();
        if view.topology.group() != group || view.topology.setting(AUTOMATIC).is_some() {
            return;
        }
        let value = Some("yes".to_owned());
        if let Err(error) =
            proposer.propose(vec![TopologyChange::Config { key: AUTOMATIC.to_owned(), value }]).await
        {
            tracing::debug!(%error, "Cannot enable automatic rebalancing yet");
            retry.wait().await;
        }
    }
}

/// Returns the answers, and the seeds that gave none.
async fn ask_all<'s>(members: &Members, seeds: &'s [PeerAddress]) -> (Answers, Vec<&'s PeerAddress>) {
    let mut answers = Vec::new();
    let mut silent = Vec::new();
    for (seed, result) in seeds.iter().zip(join_all(seeds.iter().map(|seed| ask_seed(members, seed))).await) {
        match result {
            Ok(found) => answers.extend(found),
            Err(error) => {
                tracing::debug!(%error, "Cannot reach a seed");
                silent.push(seed);
            }
        }
    }
    (answers, silent)
}

/// Asks every node behind a seed's name, because the first may hang or have left its cluster. Fails if none answers.
pub(super) async fn ask_seed(members: &Members, seed: &PeerAddress) -> Result<Answers, CallError> {
    let by_address = async {
        let mut addresses = Vec::new();
        if let Ok(Ok(found)) = timeout(LOOKUP_TIMEOUT, lookup_host((seed.host.as_str(), seed.port))).await {
            addresses
                .extend(found.take(ADDRESSES_MAX).map(|at| PeerAddress::new(at.ip().to_string(), seed.port)));
        }
        if addresses.len() == 1 {
            addresses.clear();
        }
        join_all(addresses.into_iter().map(async |address| (members.probe(&address).await, address))).await
    };
    // The name is asked too, and preferred, because a certificate may be valid only for that.
    let (by_name, by_address) = tokio::join!(members.probe(seed), by_address);
    let mut answers = Answers::new();
    let error = by_name.map(|answer| answers.push((seed.clone(), answer))).err();
    for (result, address) in by_address {
        if let Ok(answer) = result
            && answers.iter().all(|(_, known)| known.node_id != answer.node_id)
        {
            answers.push((address, answer));
        }
    }
    error.filter(|_| answers.is_empty()).map_or(Ok(answers), Err)
}

fn advise(me: NodeId, answers: &[(PeerAddress, ProbeResponse)], patient: bool) -> Advice<'_> {
    let others = || answers.iter().filter(|(_, answer)| answer.node_id[..] != me.0);
    let settled = |answer: &ProbeResponse| answer.known_nodes > 1 || !answer.will_join;
    if let Some((target, _)) = others().filter(|(_, a)| settled(a)).max_by_key(|(_, a)| a.known_nodes) {
        return Advice::Join(target);
    }
    let id = |answer: &ProbeResponse| <[u8; 20]>::try_from(&answer.node_id[..]).map(NodeId).ok();
    let smallest = others().filter_map(|(target, answer)| Some((id(answer)?, target))).min();
    match smallest {
        _ if patient => Advice::Wait,
        Some((id, target)) if id < me => Advice::Join(target),
        // This node is no seed, so the seeds may found a cluster without ever asking it.
        Some(_) if others().count() == answers.len() => Advice::Wait,
        Some(_) | None => Advice::Stay,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: u8 = 5;

    /// Answers of nodes with that id, so many members, and whether they are looking; joined is the port named like the id.
    #[track_caller]
    fn check(answers: &[(u8, u32, bool)], patient: bool, expected: &str) {
        let answer = |&(id, known_nodes, will_join): &(u8, u32, bool)| {
            let node_id = vec![id; 20].into();
            let answer = ProbeResponse { node_id, known_nodes, will_join, ..ProbeResponse::default() };
            (PeerAddress::new("h", id.into()), answer)
        };
        let answers: Vec<_> = answers.iter().map(answer).collect();
        let advice = match advise(NodeId([ME; 20]), &answers, patient) {
            Advice::Join(target) => format!("join {target}"),
            Advice::Wait => "Wait".to_owned(),
            Advice::Stay => "Stay".to_owned(),
        };
        assert_eq!(advice, expected, "{answers:?}");
    }

    #[test]
    fn a_cluster_is_joined_first_then_who_does_not_look_then_the_smallest() {
        check(&[(1, 1, true), (7, 1, false), (8, 3, true), (9, 2, true)], true, "join h:8");
        check(&[(1, 1, true), (7, 1, false)], true, "join h:7");
        check(&[(3, 1, true), (2, 1, true), (ME, 1, true)], false, "join h:2");
        check(&[(3, 1, true), (2, 1, true)], true, "Wait");
    }

    #[test]
    fn a_node_that_is_no_seed_waits_for_the_seeds_whatever_its_id() {
        check(&[(6, 1, true)], false, "Wait");
        check(&[(6, 1, true), (7, 1, true)], false, "Wait");
    }

    #[test]
    fn the_smallest_stays_and_so_does_who_knows_nobody_else() {
        check(&[(ME, 1, true), (6, 1, true)], false, "Stay");
        check(&[(ME, 1, true)], false, "Stay");
        check(&[], false, "Stay");
        check(&[], true, "Wait");
    }
}
