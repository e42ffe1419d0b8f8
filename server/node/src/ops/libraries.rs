//! Changes the function libraries.
//!
//! A standalone node stores them with its keys: a change goes to the append log and to its replicas. In a cluster they
//! are part of the topology. A node proposes the result of an edit, and computes it again if another edit came first.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use nuthatch_cluster::topology::{LibraryUpdate, Rejected, Topology, TopologyChange};
use nuthatch_engine::libraries::{self, Conflicts, Edit, Libraries};
use nuthatch_engine::{Unit, record};
use nuthatch_lua::{LOAD_TIMEOUT, RELOAD_TIMEOUT, Update};
use tokio::task::spawn_blocking;

use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::propose::ProposeError;
use crate::state::Node;
use crate::state::libraries::LibraryStore;
use crate::sys::memory::account_scripts;
use crate::sys::{allocator, headroom};
use crate::telemetry::log;

/// What the code of a library may use however short memory is.
const HEAP_MIN: usize = 8 << 20;

/// Why an edit failed. `Display` is the reply.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EditError {
    #[error("ERR {0}")]
    Edit(#[from] libraries::Error),
    /// The code fails, or takes the name of another library's function.
    #[error("{0}")]
    Code(String),
    /// The cluster does not accept it.
    #[error(transparent)]
    Rejected(Rejected),
    /// It may succeed later, or has succeeded unnoticed.
    #[error(transparent)]
    Undecided(ProposeError),
}

impl From<ProposeError> for EditError {
    fn from(error: ProposeError) -> Self {
        if let ProposeError::Rejected(rejected) = &error
            && !rejected.is_conflict()
        {
            return Self::Rejected(rejected.clone());
        }
        Self::Undecided(error)
    }
}

/// Runs the new code. If that comes from a client, a problem refuses it. Otherwise it has been
/// accepted elsewhere, and is kept without its functions.
fn prepare(node: &Node, changes: &[LibraryUpdate], conflicts: Conflicts) -> Result<Update, EditError> {
    let is_accepted = conflicts == Conflicts::Overwrite;
    let timeout = if is_accepted { RELOAD_TIMEOUT } else { LOAD_TIMEOUT };
    // The interpreter aborts if the allocator fails.
    let memory = node.config.settings().lua_memory_limit.min((headroom::available() / 3).max(HEAP_MIN));
    let _growth = allocator::exempt_growth();
    let changes = changes.iter().map(|(name, code)| (name.as_str(), code.as_ref()));
    let (update, problems) = node.scripts.functions.catalog().prepare(changes, memory, timeout);
    for (library, error) in problems {
        if !is_accepted {
            return Err(EditError::Code(error));
        }
        tracing::error!(library, error = log::user_data(&error), "A function library did not load properly");
    }
    Ok(update)
}

fn commit(node: &Node, store: &mut LibraryStore, changes: &[LibraryUpdate], update: Update) {
    node.scripts.functions.update(update);
    node.scripts.stateful.free_deleted(&node.scripts);
    account_scripts(&node.scripts);
    changes.iter().for_each(|(name, code)| store.libraries.set(name, code.clone()));
}

/// Makes changes that were accepted elsewhere.
fn publish(node: &Node, store: &mut LibraryStore, changes: &[LibraryUpdate]) {
    if let Ok(update) = prepare(node, changes, Conflicts::Overwrite) {
        commit(node, store, changes, update);
    }
}

/// Installs the libraries that came with a snapshot. Those of a cluster node come from the topology instead.
pub(crate) fn install(node: &Node, libraries: Libraries) {
    if !node.in_cluster() {
        let mut store = node.libraries.lock();
        let changes = store.libraries.changes_to(&libraries);
        let changes: Vec<_> =
            changes.into_iter().map(|(name, code)| (name.to_owned(), code.cloned())).collect();
        publish(node, &mut store, &changes);
    }
}

/// Edits the libraries of a standalone node. The caller holds its execution guard, so that no snapshot begins meanwhile.
pub(crate) fn apply(node: &Node, edit: &Edit, conflicts: Conflicts) -> Result<(), EditError> {
    let mut store = node.libraries.lock();
    let changes = edit.changes(&store.libraries, conflicts)?;
    let update = prepare(node, &changes, conflicts)?;
    let (mut records, mut unit) = (Vec::new(), Unit::default());
    for (name, code) in &changes {
        record::append_library(&mut records, name, code.as_deref());
        match code {
            Some(code) => unit.push(0, &[b"FUNCTION", b"LOAD", b"REPLACE", code]),
            None => unit.push(0, &[b"FUNCTION", b"DELETE", name.as_bytes()]),
        }
    }
    if node.effects.is_recorded() {
        node.effects.log_all_writes();
        node.effects.log.extend(&records);
    } else if !records.is_empty() {
        node.effects.log.count_unrecorded();
    }
    // Only a primary overwrites.
    if !matches!(conflicts, Conflicts::Overwrite) {
        node.effects.feed.stop_relaying();
    }
    if node.effects.feed.is_on() && !unit.is_empty() {
        node.effects.feed.append(&mut unit);
    }
    commit(node, &mut store, &changes, update);
    reset_state(node, &mut store, edit, &changes);
    Ok(())
}

/// A library that an edit loads with the code that it had is no change, but loses its state on this node.
fn reset_state(node: &Node, store: &mut LibraryStore, edit: &Edit, changes: &[LibraryUpdate]) {
    let (Edit::Load(loaded, _) | Edit::Restore(loaded, _)) = edit else { return };
    let mut repeated = Vec::new();
    for (name, code) in loaded.iter() {
        let has_state =
            node.scripts.functions.catalog().libraries.get(name).is_some_and(|library| library.has_state);
        let is_unchanged =
            store.libraries.get(name) == Some(code) && changes.iter().all(|(other, _)| other != name);
        if has_state && is_unchanged {
            repeated.push((name.to_owned(), store.libraries.get(name).cloned()));
        }
    }
    if !repeated.is_empty() {
        publish(node, store, &repeated);
    }
}

/// Edits the libraries of the cluster, and waits until the members that can be reached have the result.
pub(crate) async fn propose(
    node: &Node,
    cluster: &MetadataHandle,
    edit: &Edit,
    conflicts: Conflicts,
) -> Result<(), EditError> {
    let mut outcome = Ok(Vec::new());
    let plan = async |topology: &Topology| {
        // If this finds newer libraries than those of `topology`, the proposal is rejected.
        refresh(node);
        let next = edit.changes(&node.libraries.lock().libraries, conflicts).map_err(EditError::from);
        let next = next.and_then(|changes| prepare(node, &changes, conflicts).map(|_| changes));
        // A refusal is proposed too, without updates: this node may not have heard of the last edit yet.
        let updates = next.as_ref().cloned().unwrap_or_default();
        outcome = next;
        Ok::<_, EditError>([vec![TopologyChange::SetLibraries {
            expected: topology.libraries().revision,
            updates,
        }]])
    };
    cluster.update(plan).await?;
    refresh(node);
    let is_repeat = matches!(edit, Edit::Delete(name) if node.libraries.lock().take_deletion(name));
    if let Ok(changes) = &outcome {
        reset_state(node, &mut node.libraries.lock(), edit, changes);
        cluster.await_members().await;
    }
    if is_repeat { Ok(()) } else { outcome.map(drop) }
}

/// Catches up with the topology, on a cluster node.
pub(crate) fn refresh(node: &Node) {
    let Some(cluster) = &node.cluster else { return };
    let mut store = node.libraries.lock();
    let topology = cluster.topology();
    if Arc::ptr_eq(&store.records, topology.libraries()) {
        return;
    }
    let changes = store.changes_to(topology.libraries());
    if !changes.is_empty() {
        publish(node, &mut store, &changes);
        // A replica's snapshot may be newer than `store`, so it gets the whole set.
        if node.effects.feed.is_on() {
            node.effects.feed.say(0, &[b"FUNCTION", b"RESTORE", &store.libraries.dump(), b"FLUSH"]);
        }
        store.note_deletions(changes);
    }
    node.library_records.store(address_of_records(&topology), Ordering::Release);
    store.records = Arc::clone(topology.libraries());
}

/// The same, but without a lock if the node has the libraries of that topology.
#[inline]
pub(crate) fn refresh_for(node: &Node, topology: &Topology) {
    if node.library_records.load(Ordering::Acquire) != address_of_records(topology) {
        refresh(node);
    }
}

fn address_of_records(topology: &Topology) -> usize {
    Arc::as_ptr(topology.libraries()).addr()
}

/// Keeps a cluster node's libraries up to date. Runs on the main thread.
pub(crate) async fn follow(node: Arc<Node>, cluster: MetadataHandle) {
    let mut views = cluster.subscribe();
    loop {
        let (seen, node) = (Arc::clone(cluster.topology().libraries()), Arc::clone(&node));
        let _ = spawn_blocking(move || refresh(&node)).await;
        if views.wait_for(|view| !Arc::ptr_eq(view.topology.libraries(), &seen)).await.is_err() {
            return;
        }
    }
}
