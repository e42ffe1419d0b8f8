//! The resolve phase: which command a request means. [`super::window`] has looked its name up already.

use std::ops::ControlFlow;

use nuthatch_acl::Resolved;
use nuthatch_proto::command_table::{CommandSpec, lookup};
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::args::OwnedArgs;

use super::command::Command;
use super::env::Env;
use super::refusal::Refusal;
use super::window::Request;
use crate::admin::resolve::{is_http, resolve};
use crate::admin::sentinel;
use crate::state::Node;
use crate::state::deferral::{Deferral, Flow};
use crate::state::session::Session;

/// The name of the request that stands in for one which is too large to be read. Its refusal keeps the order of replies, and fails
/// an open transaction.
pub(crate) const TOO_LARGE: &[u8] = b"\0too large";

/// The command of a client's request, or what becomes of a request that is none.
#[inline]
pub(super) fn from_client<'r>(
    env: &Env<'_>,
    session: &Session,
    request: &Request,
    args: Args<'r>,
) -> Result<ControlFlow<Flow, Command<'r>>, Refusal> {
    let resolved = match session.client.is_sentinel() {
        true => sentinel::resolve(request.spec, args),
        false => resolve(request.spec, args),
    };
    match resolved {
        Ok(spec) => Ok(ControlFlow::Continue(Command { spec, args, slot: request.slot })),
        Err(_) if args.get(0) == Some(TOO_LARGE) => Err(Refusal::ProcessMemory),
        Err(error) => {
            if request.spec.is_none()
                && let Some(original) = unalias(&env.thread.node, session, args)
            {
                return Ok(ControlFlow::Break(session.defer(Deferral::Rewrite(original))));
            }
            if is_http(args) {
                tell_of_attack(env, session);
                return Ok(ControlFlow::Break(Flow::Close));
            }
            Err(Refusal::Malformed(error))
        }
    }
}

/// The command that a script means; or what is wrong, and the command that it is wrong with.
pub(super) fn from_script(
    args: Args<'_>,
) -> Result<&'static CommandSpec, (Option<&'static CommandSpec>, &'static str)> {
    let spec = args.get(0).and_then(lookup);
    let spec = match (spec, args.get(1)) {
        (Some(container), Some(name)) if !container.subcommands.is_empty() => container.subcommand(name),
        (spec, _) => spec,
    };
    let spec = spec.ok_or((None, "ERR Unknown Redis command called from script"))?;
    if spec.arity_ok(args.len()) {
        Ok(spec)
    } else {
        Err((Some(spec), "ERR Wrong number of args calling Redis command from script"))
    }
}

/// The request under its command's original name, if it uses one from `rename-command`.
pub(super) fn unalias(node: &Node, session: &Session, args: Args<'_>) -> Option<OwnedArgs> {
    if session.client.forwarded.is_some() {
        // The entry node has applied its own `rename-command`.
        return args.get(0).and_then(lookup).map(|_| args.into());
    }
    match node.users.renames.load().resolve(args) {
        Resolved::Alias(original) => Some(original),
        Resolved::Unchanged | Resolved::Removed => None,
    }
}

#[cold]
fn tell_of_attack(env: &Env<'_>, session: &Session) {
    if env.thread.node.telemetry.tells_of_attack(env.now) {
        let client = &session.client;
        tracing::warn!(client = %client.id, address = %client.addr, "Possible SECURITY ATTACK detected: disconnected a client that sent HTTP (logged once a minute)");
    }
}
