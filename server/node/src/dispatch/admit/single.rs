//! What a node of the single layout answers while it is not a primary with a lease.
//!
//! A plain client hears what a standalone replica would say. Other clients are treated as in a sharded cluster.

use nuthatch_proto::command_table::{Flags, Handler, ScriptCommand, TransactionCommand};
use nuthatch_proto::redirect::Redirect;

use super::{is_for_primary, runs_any};
use crate::admin::pause::concerned;
use crate::clients::pause::Concern;
use crate::cluster::metadata::View;
use crate::dispatch::command::Command;
use crate::dispatch::env::Env;
use crate::dispatch::refusal::Refusal;
use crate::dispatch::status::is_readable_replica;
use crate::state::Node;
use crate::state::redirect::Redirector;
use crate::state::role::READ_ONLY;
use crate::state::session::Session;

/// Where the client finds the primary, if that is another node.
pub(super) fn other_primary(node: &Node, session: &Session, view: &View) -> Option<(String, u16)> {
    let shard = view.single_shard().filter(|shard| !shard.is_offline())?;
    let primary = view.topology.node(shard.primary.node).filter(|primary| primary.id != view.me)?;
    Some(Redirector { config: &node.config, session }.endpoint(primary))
}

pub(super) fn by_role(env: &Env<'_>, session: &Session, command: Command<'_>) -> Option<Refusal> {
    let node = &env.thread.node;
    let Command { spec, args, slot } = command;
    let view = env.view.as_ref().filter(|_| node.is_plain(&session.client))?;
    let writes = runs_any(session, spec, |spec| spec.flags.contains(Flags::WRITE));
    let uses_keys = runs_any(session, spec, |spec| match spec.handler {
        Handler::Data(_) | Handler::Keyspace(_) | Handler::Transaction(TransactionCommand::Watch) => true,
        Handler::Script(command) => command != ScriptCommand::Load,
        Handler::Node(_) | Handler::Transaction(_) | Handler::Container => false,
    });
    if !uses_keys && !writes {
        return None;
    }
    if view.serves_single_shard() {
        let (reign, insync) = (&view.replication.reign, env.status.insync);
        let may_write = concerned(spec, args, session, &node.scripts) == Concern::Writes;
        let is_cut_off = reign.has_lost_lease(insync);
        return is_cut_off
            .then_some(Refusal::NoLease { code: if may_write { "READONLY" } else { "MASTERDOWN" } });
    }
    if session.redirects
        && is_for_primary(node, session, command)
        && let Some((host, port)) = other_primary(node, session, view)
    {
        return Some(Refusal::ToPrimary(host, port));
    }
    if writes {
        return Some(Refusal::Role(READ_ONLY));
    }
    let has_data = view.served.has(slot) || is_readable_replica(view, slot);
    (!has_data).then_some(Redirect::ClusterDown.into())
}
