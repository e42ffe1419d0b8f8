//! Applies the cluster's shared options and scripts to this node.
//!
//! Each change is applied once, so a later command on the node's own port stays in effect. A batch calls [`refresh`] before it runs
//! under a new topology; a task does so for an idle node.

use std::sync::Arc;

use nuthatch_cluster::topology::{ScriptRecords, Topology, property};
use nuthatch_config::{Config, SetError, Settings};
use nuthatch_lua::{Digest, Retention, Source};
use tokio::task::spawn_blocking;

use crate::admin::config;
use crate::cluster::control::MetadataHandle;
use crate::state::Node;
use crate::sys::limits;
use crate::sys::memory::account_scripts;

/// Restores the options under which the node wrote its files, before it loads them. A newer `appendonly` could select the wrong ones.
pub(crate) fn restore(node: &Node, stored: Arc<Topology>) {
    *node.shared.scripts.lock() =
        Arc::new(ScriptRecords { flushes: stored.scripts().flushes, texts: Vec::new() });
    // The loader checks the files itself, and would rather stop than start without them.
    let check = |_: &[(String, String)], old: &Settings, new: &Settings| {
        let checked = if old.maxclients == new.maxclients { Ok(()) } else { limits::check_clients(new) };
        checked.map_err(|reason| SetError::Refused { name: "maxclients".to_owned(), reason })
    };
    apply_options(node, || stored, check);
}

/// Catches up with the topology. A node registers only after loading, so no option changes under the loader.
#[cold]
pub(crate) fn refresh(node: &Node) {
    if let Some(cluster) = node.cluster.as_ref().filter(|cluster| cluster.view().is_registered()) {
        apply_options(
            node,
            || cluster.topology(),
            |pairs, old, new| config::prepare(node, pairs, old, new, None),
        );
        apply_scripts(node, cluster);
    }
}

/// Runs for as long as the node does.
pub(crate) async fn run(node: Arc<Node>, cluster: MetadataHandle) {
    let mut views = cluster.subscribe();
    loop {
        let topology = cluster.topology();
        if property::shared_options(&topology).next().is_some()
            || **topology.scripts() != ScriptRecords::default()
        {
            let node = Arc::clone(&node);
            let _ = spawn_blocking(move || refresh(&node)).await;
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}

fn apply_options(
    node: &Node,
    topology: impl FnOnce() -> Arc<Topology>,
    prepare: impl Fn(&[(String, String)], &Settings, &Settings) -> Result<(), SetError>,
) {
    let mut applied = node.shared.options.lock();
    // Read under the lock, so that a slower thread cannot restore an old value.
    let topology = topology();
    applied.retain(|name, _| property::shared_option(&topology, name).is_some());
    let mut pairs = Vec::new();
    for (name, (index, value)) in property::shared_options(&topology) {
        if applied.get(name).is_none_or(|old| old.0 != index || old.1 != value) {
            applied.insert(name.to_owned(), (index, value.to_owned()));
            pairs.extend(Config::shared_name(name).map(|name| (name.to_owned(), value.to_owned())));
        }
    }
    if pairs.is_empty() {
        return;
    }
    let set = |pairs: &[(String, String)]| node.config.set(pairs, false, |old, new| prepare(pairs, old, new));
    // Some values are valid only together, but one that this machine refuses must not hold back the others.
    if set(&pairs).is_err() {
        // A limit must not evict by the former policy.
        pairs.sort_by_key(|(name, _)| !name.ends_with("-policy"));
        pairs.retain(|pair| set(std::slice::from_ref(pair)).is_err());
        // A value may depend on one that came after it.
        for pair in pairs.chunks(1) {
            if let Err(error) = set(pair) {
                tracing::error!(option = pair[0].0, %error, "Cannot apply a shared option; this node keeps its own value");
            }
        }
    }
    config::apply(node);
}

fn apply_scripts(node: &Node, cluster: &MetadataHandle) {
    let mut applied = node.shared.scripts.lock();
    let records = Arc::clone(cluster.topology().scripts());
    if *applied == records {
        return;
    }
    // A node that leaves its cluster keeps its cache.
    let known = if records.flushes == applied.flushes || records.flushes == 0 {
        applied.texts.iter().zip(&records.texts).take_while(|(old, new)| old == new).count()
    } else {
        node.scripts.flush();
        0
    };
    for source in records.texts[known..].iter().filter_map(|text| Source::new(Digest::of(text), text).ok()) {
        node.scripts.keep(Arc::new(source), Retention::Pinned);
    }
    account_scripts(&node.scripts);
    *applied = records;
}
