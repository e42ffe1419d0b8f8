//! What a node of the single layout answers while it is not a primary with a lease.
//!
//! A plain client hears what a standalone replica would say. Other clients are treated as in a sharded cluster.

use nuthatch_cluster::routing::Access;
use nuthatch_proto::internal::command_table::{Flags, Handler, ScriptCommand, TransactionCommand};

use super::{is_for_primary, runs_any};
use crate::admin::pause::concerned;
use crate::clients::pause::Concern;
use crate::cluster::metadata::shared::View;
use crate::dispatch::refusal::Refusal;
use crate::dispatch::request::Command;
use crate::dispatch::{Batch, route};
use crate::state::role::READ_ONLY;

#[inline]
pub(super) fn is_limited(view: &View, insync: bool) -> bool {
    !view.serves_single_shard() || view.replication.reign.has_lost_lease(insync)
}

/// Where the client finds the primary, if that is another node.
pub(super) fn other_primary(batch: &Batch<'_>, view: &View) -> Option<(String, u16)> {
    let shard = view.single_shard().filter(|shard| !shard.is_offline())?;
    let primary = view.topology.node(shard.primary.node).filter(|primary| primary.id != view.me)?;
    Some(route::redirector(batch).endpoint(primary))
}

pub(super) fn by_role(batch: &Batch<'_>, command: Command<'_>) -> Option<Refusal> {
    let (node, session, Command { spec, args, slot }) = (&batch.thread.node, &*batch.session, command);
    let view = batch.view.as_ref().filter(|_| node.is_plain(&session.client))?;
    let writes = runs_any(batch, spec, |spec| spec.flags.contains(Flags::WRITE));
    let uses_keys = runs_any(batch, spec, |spec| match spec.handler {
        Handler::Data(_) | Handler::Keyspace(_) | Handler::Transaction(TransactionCommand::Watch) => true,
        Handler::Script(command) => command != ScriptCommand::Load,
        Handler::Node(_) | Handler::Transaction(_) | Handler::Container => false,
    });
    if !uses_keys && !writes {
        return None;
    }
    if view.serves_single_shard() {
        let (reign, insync) = (&view.replication.reign, batch.status.insync);
        let may_write = concerned(spec, args, session, &node.scripts) == Concern::Writes;
        let is_cut_off = reign.has_lost_lease(insync) || (may_write && reign.is_shut(insync));
        return is_cut_off
            .then_some(Refusal::NoLease { code: if may_write { "READONLY" } else { "MASTERDOWN" } });
    }
    if session.redirects
        && is_for_primary(batch, command)
        && let Some((host, port)) = other_primary(batch, view)
    {
        return Some(Refusal::ToPrimary(host, port));
    }
    if writes {
        return Some(Refusal::Role(READ_ONLY));
    }
    route::slot_served(batch, slot, Access::default()).err().map(Refusal::from)
}
