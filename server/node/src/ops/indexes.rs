//! Changes the definitions of search indexes, and says when indexes may grow.
//!
//! A standalone node stores the definitions with its keys: a change goes to the append log and to its replicas. In a cluster they
//! are part of the topology, which each node's engine follows.

pub(crate) mod import;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use nuthatch_cluster::topology::{ClusterVersion, Property, Rejected, Topology, TopologyChange, property};
use nuthatch_engine::record;
use nuthatch_search::{Definitions, Edit, Error, Growth, Schema};

use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::propose::ProposeError;
use crate::state::Node;
use crate::state::search::{of_topology, stored_in};
use crate::sys::headroom;
use crate::sys::memory::BUDGET;

/// Each takes up to two of the 1,024 changes that a proposal may have.
const NAMES_PER_PROPOSAL: usize = 256;

/// Who asks for a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Author {
    Client,
    /// It has accepted the change already.
    Primary,
}

/// Whether a database's indexes may take more memory. The limits of the data hold back only a first build: a full node
/// that evicts nothing is often above them, and must still get its indexes back after a restart.
pub(crate) fn has_capacity(node: &Node, db: usize, growth: Growth) -> bool {
    if headroom::must_pause_applying() || BUDGET.refuses_writes() {
        return false;
    }
    // A replica's primary keeps the data within the limits.
    if growth == Growth::Following
        || node.role.is_replica()
        || node.engine.is_passive()
        || node.engine.is_frozen()
    {
        return true;
    }
    // Eviction keeps a full cache only about at its limit.
    let extended = |limit: u64| limit.saturating_add(limit / 32);
    let own_limit = node.config.settings().memory.databases.get(db).map_or(0, |rules| rules.limit);
    BUDGET.data() <= extended(BUDGET.data_limit(node.config.settings().maxmemory))
        && (own_limit == 0 || node.engine.estimate_memory(db) <= extended(own_limit))
}

/// Changes the definitions of a standalone node. The caller holds its execution guard, so that no snapshot begins meanwhile.
pub(crate) fn apply(node: &Node, db: usize, edit: &Edit, author: Author) -> Result<(), Error> {
    node.engine.change_definitions(|all| {
        match author {
            Author::Client => edit.apply(all, db)?,
            Author::Primary => edit.replay(all, db)?,
        }
        log(node, all, author);
        send(node, db, edit);
        Ok(())
    })
}

/// Drops the indexes of databases that a standalone node has flushed. Its replicas do that when they get the flush.
pub(crate) fn clear(node: &Node, databases: Range<usize>) {
    node.engine.change_definitions(|all| {
        all.clear(databases);
        log(node, all, Author::Primary);
    });
}

/// Whether one of the databases has an index.
pub(crate) fn exist_in(node: &Node, databases: &Range<usize>) -> bool {
    node.engine.definitions().iter().any(|(db, _)| databases.contains(&db))
}

fn log(node: &Node, all: &Definitions, author: Author) {
    if node.effects.is_recorded() {
        let mut records = Vec::new();
        record::append_indexes(&mut records, all.encode().as_bytes());
        node.effects.log_all_writes();
        node.effects.log.extend(&records);
    } else {
        node.effects.log.count_unrecorded();
    }
    if author == Author::Client {
        node.effects.feed.stop_relaying();
    }
}

fn send(node: &Node, db: usize, edit: &Edit) {
    if node.effects.feed.is_on() {
        node.effects.feed.say(db, &Vec::from_iter(edit.command().as_args().iter()));
    }
}

/// Commits a client's edit in a cluster. The error is the reply.
pub(crate) async fn propose(
    node: &Node,
    cluster: &MetadataHandle,
    db: usize,
    edit: &Edit,
) -> Result<(), String> {
    // On an outdated topology, this edit could seem to change nothing.
    if let Edit::UpdateAlias { .. } = edit {
        cluster.commit(vec![Property::Barrier.into()]).await.map_err(|error| error.to_string())?;
    }
    update(node, cluster, |all| edit.apply(all, db)).await.map_err(|error| error.to_string())
}

/// Makes a cluster's indexes those that `change` leaves.
pub(crate) async fn replace(
    node: &Node,
    cluster: &MetadataHandle,
    mut change: impl FnMut(&mut Definitions),
) -> Result<(), ProposeError> {
    update(node, cluster, |all| {
        change(all);
        Ok(())
    })
    .await
}

/// Commits the result of `change`, and waits until the members that can be reached have it.
async fn update(
    node: &Node,
    cluster: &MetadataHandle,
    mut change: impl FnMut(&mut Definitions) -> Result<(), Error>,
) -> Result<(), ProposeError> {
    let plan = async |topology: &Topology| {
        let old = stored_in(topology);
        let mut new = old.clone();
        new.remove_dangling_aliases();
        change(&mut new).map_err(|error| ProposeError::Rejected(Rejected::Other(error.to_string())))?;
        if topology.version() < ClusterVersion::V9
            && new.iter().any(|(_, schema)| schema.idle_timeout().is_some())
        {
            let reason = "ERR TEMPORARY needs cluster version 9; finish the upgrade first";
            return Err(ProposeError::Rejected(Rejected::Other(reason.to_owned())));
        }
        Ok::<_, ProposeError>(proposals(&old, &new))
    };
    if cluster.update(plan).await? {
        refresh(node);
        cluster.await_members().await;
    }
    Ok(())
}

/// The proposals that turn `old` into `new`. There is one, unless it would be too long.
fn proposals(old: &Definitions, new: &Definitions) -> Vec<Vec<TopologyChange>> {
    fn keyed((db, text): (usize, &str)) -> ((usize, &str), &str) {
        ((db, text.split(' ').nth(1).unwrap_or_default()), text)
    }
    let [before, after] = [old, new].map(|all| BTreeMap::from_iter(all.texts().map(keyed)));
    let set = |(db, name): (usize, &str), text: Option<&str>| {
        let expected = before.get(&(db, name));
        let condition = expected.map(|&text| Property::SearchCondition(db, name.to_owned(), text.to_owned()));
        let change = Property::SearchIndex(db, name.to_owned(), text.map(str::to_owned));
        Vec::from_iter(condition.into_iter().chain([change]).map(TopologyChange::from))
    };
    // An alias is removed before its index, and added after it.
    let mut names = Vec::new();
    for (key, _) in old.texts().rev().map(keyed).filter(|(key, _)| !after.contains_key(key)) {
        names.push(set(key, None));
    }
    for (key, text) in new.texts().map(keyed).filter(|(key, text)| before.get(key) != Some(text)) {
        names.push(set(key, Some(text)));
    }
    names.chunks(NAMES_PER_PROPOSAL).map(<[_]>::concat).collect()
}

/// Gives a cluster node's engine the indexes of the topology.
#[cold]
pub(crate) fn refresh(node: &Node) {
    let Some(cluster) = &node.cluster else { return };
    node.engine.change_definitions(|all| {
        let topology = cluster.topology();
        // The two are in different orders.
        let mut wanted = Vec::from_iter(property::search_indexes(&topology));
        let mut present = Vec::from_iter(all.texts());
        wanted.sort_unstable();
        present.sort_unstable();
        if wanted == present {
            return;
        }
        let next = of_topology(&topology);
        for (db, edit) in Edit::between(all, &next) {
            send(node, db, &edit);
        }
        *all = next;
        node.activity.note();
    });
}

/// Whether a name now stands for another index than `former`.
pub(crate) fn has_moved(node: &Node, db: usize, name: &[u8], former: &Schema) -> bool {
    refresh(node);
    node.engine.index(db, name).is_some_and(|index| index.schema().name() != former.name())
}

/// Keeps the indexes of a cluster node without clients up to date.
pub(crate) async fn follow(node: Arc<Node>, cluster: MetadataHandle) {
    let mut views = cluster.subscribe();
    loop {
        refresh(&node);
        if views.changed().await.is_err() {
            return;
        }
    }
}
