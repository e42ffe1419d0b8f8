//! The search definitions of a server that this node follows. One that cannot be created stops the move.

use std::ops::Range;

use nuthatch_cluster::topology::{Property, Rejected};
use nuthatch_engine::{ForeignIndexes, check_paths};
use nuthatch_proto::command_table::CommandSpec;
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_search::{Definitions, Edit, Error};

use super::{Author, apply, replace};
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::propose::ProposeError;
use crate::state::Node;
use crate::storage::load::SKIPPED_INDEXES;

/// Takes the definitions that the engine has skipped in the primary's snapshot.
pub(crate) fn note_snapshot(node: &Node) -> Result<(), ForeignIndexes> {
    let skipped = node.engine.take_skipped_indexes();
    // Other shards may import from other servers, so a cluster keeps the indexes that this one lacks.
    *node.role.index_edits.lock() = Edit::between(&Definitions::default(), &skipped.definitions);
    skipped.foreign.check()
}

/// The public form of a command that Redis's search module sends only to its replicas.
pub(crate) fn plain_command(args: Args<'_>) -> Option<OwnedArgs> {
    let sent = args.get(0).filter(|name| name.len() <= 32)?.to_ascii_uppercase();
    let has_option =
        |option: &str| args.get(2).is_some_and(|word| word.eq_ignore_ascii_case(option.as_bytes()));
    let keeps_documents = has_option("KEEPDOCS") || has_option("_FORCEKEEPDOCS");
    // Redis 8 adds a leading underscore.
    let (name, words) = match sent.strip_prefix(b"_").unwrap_or(&sent).strip_prefix(b"FT.")? {
        b"CREATE" | b"_CREATEIFNX" => ("FT.CREATE", args),
        b"ALTER" | b"_ALTERIFNX" => ("FT.ALTER", args),
        b"ALIASADD" | b"_ALIASADDIFNX" => ("FT.ALIASADD", args),
        b"ALIASUPDATE" => ("FT.ALIASUPDATE", args),
        b"ALIASDEL" | b"_ALIASDELIFX" => ("FT.ALIASDEL", args),
        // RediSearch 2.0 leaves the deletion of the documents to the replica. Later releases send DEL.
        b"DROPINDEX" | b"_DROPINDEXIFX" if !has_option("DD") => ("FT.DROPINDEX", args.take(2)),
        b"DROP" | b"_DROPIFX" if keeps_documents => ("FT.DROPINDEX", args.take(2)),
        _ => return None,
    };
    Some([name.as_bytes()].into_iter().chain(words.skip(1).iter()).collect())
}

/// Applies a primary's command. A cluster node queues it for [`commit`].
pub(crate) fn replay(node: &Node, db: usize, spec: &CommandSpec, args: Args<'_>) -> Result<(), Error> {
    let edit = Edit::parse(spec.name, args.skip(1))?;
    if let Edit::Create(schema) = &edit {
        check_paths(schema, schema.identifiers())?;
    }
    if !node.in_cluster() {
        return apply(node, db, &edit, Author::Primary);
    }
    node.role.index_edits.lock().push((db, edit));
    Ok(())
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
        let Err(reason) = outcome else { continue };
        let reason = format!("'{}' in database {db}: {reason}", edit.name().escape_ascii());
        if !node.config.settings().replication.skip_unsupported {
            return Err(ProposeError::Rejected(Rejected::Other(reason)));
        }
        tracing::warn!(reason, "{SKIPPED_INDEXES}");
    }
    node.role.index_edits.lock().clear();
    Ok(())
}
