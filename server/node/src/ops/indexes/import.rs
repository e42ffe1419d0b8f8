//! The search definitions of a server that this node follows. One that cannot be created is logged, and never stops the keys.

use std::fmt::Display;
use std::ops::Range;

use nuthatch_cluster::topology::Property;
use nuthatch_engine::{ForeignSearch, check_paths};
use nuthatch_proto::command_table::CommandSpec;
use nuthatch_proto::resp::Args;
use nuthatch_search::{Definitions, Edit};

use super::{Author, apply, replace};
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::propose::ProposeError;
use crate::state::Node;

const SKIPPED: &str = "A search definition was not imported. Create it again after the move";

pub(crate) fn log_foreign(foreign: &ForeignSearch) {
    for definition in foreign.descriptions() {
        tracing::warn!(definition, "{SKIPPED}");
    }
}

fn log_failure(db: usize, name: &[u8], reason: &dyn Display) {
    let definition = format!("'{}'", name[..name.len().min(256)].escape_ascii());
    tracing::warn!(definition, db, %reason, "{SKIPPED}");
}

/// Takes the definitions that the engine has skipped in the primary's snapshot.
pub(crate) fn note_snapshot(node: &Node) {
    let skipped = node.engine.take_skipped_indexes();
    log_foreign(&skipped.foreign);
    // Other shards may import from other servers, so a cluster keeps the indexes that this one lacks.
    *node.role.index_edits.lock() = Edit::between(&Definitions::default(), &skipped.definitions);
}

/// Whether a command that is unknown here only changes definitions of a search module.
pub(crate) fn skip_foreign(args: Args<'_>) -> bool {
    let mut foreign = ForeignSearch::default();
    let is_skipped = foreign.note_command(args);
    log_foreign(&foreign);
    is_skipped
}

/// Applies a primary's command. A cluster node queues it for [`commit`].
pub(crate) fn replay(node: &Node, db: usize, spec: &CommandSpec, args: Args<'_>) {
    let outcome = Edit::parse(spec.name, args.skip(1)).and_then(|edit| {
        if let Edit::Create(schema) = &edit {
            check_paths(schema, schema.identifiers())?;
        }
        if !node.in_cluster() {
            return apply(node, db, &edit, Author::Primary);
        }
        node.role.index_edits.lock().push((db, edit));
        Ok(())
    });
    if let Err(error) = outcome {
        log_failure(db, args.at(1), &error);
    }
}

/// Queues a primary's flush on a cluster node.
pub(crate) fn note_flush(node: &Node, databases: Range<usize>) {
    let existing = databases.take_while(|&db| db < node.engine.usable_databases());
    node.role.index_edits.lock().extend(existing.map(|db| (db, Edit::Clear)));
}

/// Commits the queued edits. After an error they stay queued.
pub(crate) async fn commit(node: &Node, cluster: &MetadataHandle) -> Result<(), ProposeError> {
    let edits = node.role.index_edits.lock().clone();
    let replay = |all: &mut Definitions, db: usize, edit: &Edit| {
        if db >= node.engine.usable_databases() {
            return Err("the cluster has no such database".to_owned());
        }
        edit.replay(all, db).map_err(|error| error.to_string())
    };
    // Another shard may have changed the definitions just now, and then an edit could seem to change nothing.
    if edits.iter().any(|(_, edit)| !matches!(edit, Edit::Clear)) || !node.engine.definitions().is_empty() {
        cluster.commit(vec![Property::Barrier.into()]).await?;
    }
    let mut outcomes = Vec::new();
    let change = |all: &mut Definitions| {
        outcomes = Vec::from_iter(edits.iter().map(|(db, edit)| replay(all, *db, edit)))
    };
    match replace(node, cluster, change).await {
        Err(ProposeError::Rejected(reason)) => outcomes.fill(Err(reason.to_string())),
        outcome => outcome?,
    }
    for ((db, edit), outcome) in edits.iter().zip(outcomes) {
        if let Err(reason) = outcome {
            log_failure(*db, edit.name(), &reason);
        }
    }
    node.role.index_edits.lock().clear();
    Ok(())
}
