//! Applies an edit of a shared user or option once the files of all members have it, as for cluster-wide options.
//!
//! A member reads its files when it starts. If they differ from what a shared definition has replaced, it asks the others, so the
//! last one that restarts applies the edit. Witnesses and proxy-only nodes do not count.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_acl::DEFAULT_USER;
use nuthatch_cluster::topology::{
    GroupId, Property, REPLACED_MAX, Topology, TopologyChange, UserUpdate, property,
};
use nuthatch_proto::ids::LogIndex;
use nuthatch_proto::rpc::FileDigestsRequest;
use tokio::time::{sleep, sleep_until};

use crate::clients::users::files::Files;
use crate::cluster::control::MetadataHandle;
use crate::state::Node;
use crate::sys::timer;

/// The least time between two rounds, because a migration changes the topology very often.
const PAUSE: Duration = Duration::from_millis(50);

/// Runs for as long as the node does. The next round retries after a conflict, an election or a member's silence.
pub(crate) async fn run(node: Arc<Node>, cluster: MetadataHandle) {
    let mut views = cluster.subscribe();
    let mut published_updates = 0;
    let mut unedited = Unedited::default();
    // The members with which the files were compared.
    let mut compared = Vec::new();
    loop {
        let view = cluster.view();
        let updates = node.users.with_files(|files| files.updates);
        if view.is_registered() {
            unedited.follow(&view.topology);
        }
        let changes = unpublished(&node, &view.topology, &mut unedited, updates != published_updates);
        if changes.is_empty() || cluster.commit(changes).await.is_ok() {
            published_updates = updates;
            let members = Vec::from_iter(view.topology.nodes().map(|member| member.id));
            let is_due = node.users.records_files() && view.is_registered() && members != compared;
            if is_due && apply_edits(&node, &cluster).await.is_some() {
                compared = members;
            }
        }
        sleep(PAUSE).await;
        tokio::select! {
            () = sleep_until(timer::next_second()) => {}
            () = node.users.files_updated.notified() => {}
            changed = views.changed() => if changed.is_err() { return },
        }
    }
}

/// The shared definitions for which this node's files are known to hold no edit.
#[derive(Default)]
struct Unedited {
    /// The cluster, and its index when this process had caught up. What was shared later is newer than the files.
    since: Option<(GroupId, LogIndex)>,
    names: BTreeSet<Name>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    User(String),
    Option(String),
}

impl Unedited {
    fn follow(&mut self, topology: &Topology) {
        if self.since.is_none_or(|(cluster, _)| cluster != topology.origin()) {
            *self = Self { since: Some((topology.origin(), topology.applied())), names: BTreeSet::new() };
        }
    }

    /// The digests to store for a definition that was shared at `index`, if they must change. A member that has written or read its
    /// files starts the list anew, and the others add theirs again: without that, their files would look edited once it has left.
    fn digests(
        &mut self,
        name: Name,
        index: LogIndex,
        stored: &[u64],
        own: Vec<u64>,
        are_updated: bool,
    ) -> Option<Vec<u64>> {
        let is_listed = own.iter().all(|digest| stored.contains(digest));
        let starts_anew = are_updated || stored.is_empty();
        if is_listed || starts_anew || self.since.is_some_and(|(_, since)| index >= since) {
            self.names.insert(name.clone());
        }
        if starts_anew {
            return (own != stored).then_some(own);
        }
        let fits = stored.len() + own.len() <= REPLACED_MAX;
        (!is_listed && fits && self.names.contains(&name)).then(|| [stored, &own].concat())
    }
}

/// Tells the cluster what this node's files say of the shared users and options. Otherwise the cluster would also forget the
/// deletion of a user in time, and a restart would bring that user back.
fn unpublished(
    node: &Node,
    topology: &Topology,
    unedited: &mut Unedited,
    are_updated: bool,
) -> Vec<TopologyChange> {
    let updates = node.users.unpinned(|name, record, own| {
        unedited.digests(Name::User(name.to_owned()), record.revision, &record.replaced, own, are_updated)
    });
    let mut changes = Vec::from_iter((!updates.is_empty()).then_some(TopologyChange::SetUsers { updates }));
    for (option, (index, _)) in property::shared_options(topology).filter(|_| node.users.records_files()) {
        let stored = property::replaced_values(topology, option, index);
        let own = node.users.with_files(|files| files.options.digests(option));
        if let Some(digests) =
            unedited.digests(Name::Option(option.to_owned()), index, &stored, own, are_updated)
        {
            changes.push(Property::ReplacedValues(option.to_owned(), index, digests).into());
        }
    }
    changes
}

/// A definition in this node's files that the cluster has not seen.
struct Edit {
    digest: u64,
    changes: Vec<TopologyChange>,
}

/// `None` if a member did not answer, or the proposal failed.
async fn apply_edits(node: &Node, cluster: &MetadataHandle) -> Option<()> {
    let view = cluster.view();
    let (request, edits) = node.users.with_files(|files| own_edits(files, &view.topology));
    let mut is_unanimous = vec![true; edits.len()];
    for member in view.topology.nodes().filter(|member| member.id != view.me && !member.witness) {
        if !is_unanimous.contains(&true) {
            return Some(());
        }
        let digests = cluster.file_digests(member, request.clone()).await?;
        for (at, edit) in edits.iter().enumerate() {
            is_unanimous[at] &= digests.get(at) == Some(&edit.digest);
        }
    }
    let names = request.users.iter().chain(&request.options);
    for ((edit, name), _) in
        edits.into_iter().zip(names).zip(is_unanimous).filter(|(_, is_unanimous)| *is_unanimous)
    {
        cluster.commit(edit.changes).await.ok()?;
        tracing::info!(name, "The files of all members have changed for a shared user or option");
    }
    Some(())
}

/// The edits, in the order of the request's names.
fn own_edits(files: &Files, topology: &Topology) -> (FileDigestsRequest, Vec<Edit>) {
    let mut request = FileDigestsRequest::default();
    let mut edits = Vec::new();
    let is_edit = |replaced: &[u64], digest| !replaced.is_empty() && !replaced.contains(&digest);
    for (name, record) in topology.users().iter() {
        let digest = files.users.digest(name);
        let rules = files.users.get(name).map(str::to_owned);
        // A missing line must not open the cluster.
        let would_open = rules.is_none() && name == DEFAULT_USER;
        if is_edit(&record.replaced, digest) && !would_open {
            let configured = rules.is_some();
            let update = UserUpdate {
                name: name.clone(),
                rules,
                configured,
                expected: record.revision,
                replaced: vec![digest],
            };
            request.users.push(name.clone());
            edits.push(Edit { digest, changes: vec![TopologyChange::SetUsers { updates: vec![update] }] });
        }
    }
    for (option, (index, _)) in property::shared_options(topology) {
        let digest = files.options.digest(option);
        let Some(value) = files.options.get(option) else { continue };
        if is_edit(&property::replaced_values(topology, option, index), digest) {
            let index = topology.applied();
            let set = Property::SharedOption(option.to_owned(), Some((index, value.to_owned())));
            let replaced = Property::ReplacedValues(option.to_owned(), index, vec![digest]);
            request.options.push(option.to_owned());
            edits.push(Edit { digest, changes: vec![set.into(), replaced.into()] });
        }
    }
    (request, edits)
}
