//! Creates and drops search indexes, and says when they may grow.
//!
//! A standalone node stores the definitions with its keys: a change goes to the append log and to its replicas. In a cluster they
//! are part of the topology, which each node's engine follows.

use std::ops::Range;
use std::sync::Arc;

use nuthatch_cluster::internal::{Property, TopologyChange, property};
use nuthatch_engine::internal::record;
use nuthatch_search::{Definitions, Error, Growth, Schema};

use crate::cluster::control::MetadataHandle;
use crate::state::Node;
use crate::state::search::of_topology;
use crate::sys::headroom;
use crate::sys::memory::BUDGET;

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
    let own_limit = node.config.memory_rules().databases.get(db).map_or(0, |rules| rules.limit);
    BUDGET.data() <= extended(BUDGET.data_limit(node.config.settings().maxmemory))
        && (own_limit == 0 || node.engine.estimate_memory(db) <= extended(own_limit))
}

/// Creates an index on a standalone node. The caller holds its execution guard, so that no snapshot begins meanwhile.
pub(crate) fn create(node: &Node, db: usize, schema: Arc<Schema>, author: Author) -> Result<(), Error> {
    node.engine.change_definitions(|all| {
        match author {
            Author::Client => all.create(db, Arc::clone(&schema))?,
            Author::Primary => all.insert(db, Arc::clone(&schema)),
        }
        log(node, all, author);
        send_creation(node, db, &schema);
        Ok(())
    })
}

/// The same for dropping one.
pub(crate) fn remove(node: &Node, db: usize, name: &[u8], author: Author) -> Result<(), Error> {
    node.engine.change_definitions(|all| {
        all.remove(db, name)?;
        log(node, all, author);
        send_removal(node, db, name);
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

fn send_creation(node: &Node, db: usize, schema: &Schema) {
    if node.effects.feed.is_on() {
        let arguments = schema.arguments();
        let words: Vec<_> = [&b"FT.CREATE"[..]].into_iter().chain(arguments.as_args().iter()).collect();
        node.effects.feed.say(db, &words);
    }
}

fn send_removal(node: &Node, db: usize, name: &[u8]) {
    if node.effects.feed.is_on() {
        node.effects.feed.say(db, &[b"FT.DROPINDEX", name]);
    }
}

/// The change that creates an index in a cluster.
pub(crate) fn creation(db: usize, schema: &Schema) -> TopologyChange {
    Property::SearchIndex(db, schema.encoded_name().to_owned(), Some(schema.encode().to_owned())).into()
}

pub(crate) fn removal(db: usize, schema: &Schema) -> TopologyChange {
    Property::SearchIndex(db, schema.encoded_name().to_owned(), None).into()
}

/// The definitions in `own` that `other` does not have in the same form.
fn difference<'a>(
    own: &'a Definitions,
    other: &'a Definitions,
) -> impl Iterator<Item = (usize, &'a Arc<Schema>)> {
    own.iter().filter(|&(db, schema)| other.get(db, schema.name()) != Some(schema))
}

/// Commits changes of indexes, and waits until the members that can be reached have them. The error is the reply.
pub(crate) async fn commit(
    node: &Node,
    cluster: &MetadataHandle,
    changes: Vec<TopologyChange>,
) -> Result<(), String> {
    if changes.is_empty() {
        return Ok(());
    }
    // The leader would drop a premature proposal without an answer.
    if let Some(Err(rejected)) = cluster.topology().rehearse_changes(&changes[..1]).pop() {
        return Err(rejected.to_string());
    }
    cluster.commit(changes).await.map_err(|error| error.to_string())?;
    refresh(node);
    cluster.await_members().await;
    Ok(())
}

/// Makes a cluster's indexes those that `change` leaves.
pub(crate) async fn replace(
    node: &Node,
    cluster: &MetadataHandle,
    change: impl FnOnce(&mut Definitions),
) -> Result<(), String> {
    let old = of_topology(&cluster.topology());
    let mut new = old.clone();
    change(&mut new);
    commit(node, cluster, difference(&old, &new).map(|(db, schema)| removal(db, schema)).collect()).await?;
    commit(node, cluster, difference(&new, &old).map(|(db, schema)| creation(db, schema)).collect()).await
}

/// Gives a cluster node's engine the indexes of the topology.
#[cold]
pub(crate) fn refresh(node: &Node) {
    let Some(cluster) = &node.cluster else { return };
    node.engine.change_definitions(|all| {
        let topology = cluster.topology();
        // The two are in different orders.
        let mut wanted = Vec::from_iter(property::search_indexes(&topology));
        let mut present = Vec::from_iter(all.iter().map(|(db, schema)| (db, schema.encode())));
        wanted.sort_unstable();
        present.sort_unstable();
        if wanted == present {
            return;
        }
        let next = of_topology(&topology);
        for (db, schema) in difference(all, &next) {
            send_removal(node, db, schema.name());
        }
        for (db, schema) in difference(&next, all) {
            send_creation(node, db, schema);
        }
        *all = next;
        node.activity.note();
    });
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
