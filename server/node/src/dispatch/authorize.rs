//! The authorize phase: the user's permissions and rate limit, checked on arrival, again at EXEC, and inside scripts.
//!
//! A blocked command is checked again by its `Letterbox`. For a user without restrictions each check is one branch.

use nuthatch_config::Settings;
use nuthatch_proto::command_table::{CommandSpec, Flags, Handler, NodeCommand};

use super::command::{Command, Origin};
use super::env::Env;
use super::refusal::Refusal;
use crate::admin::audit;
use crate::clients::users::Login;
use crate::state::Node;
use crate::state::session::Session;

/// Rejecting one of these would change the meaning of the pipelined commands behind it.
fn is_exempt_from_rate(spec: &CommandSpec) -> bool {
    use NodeCommand::{
        Asking, ClientAfter, ClientDurability, ClientPosition, ClientReply, ClientStaleness, ReadOnly,
        ReadWrite, Select,
    };
    spec.flags.contains(Flags::NO_AUTH)
        || matches!(spec.handler, Handler::Transaction(_))
        || matches!(spec.handler, Handler::Node(ClientAfter | ClientPosition | ClientStaleness))
        || matches!(
            spec.handler,
            Handler::Node(Asking | ClientDurability | ClientReply | ReadOnly | ReadWrite | Select)
        )
}

/// Checks a command, and charges a client's own to the rate limit.
#[inline]
pub(super) fn check(
    env: &Env<'_>,
    session: &Session,
    settings: &Settings,
    command: Command<'_>,
    origin: &Origin<'_, '_>,
) -> Result<(), Refusal> {
    match session.auth.restrictions() {
        Some(login) if !allows(env, session, login, command, origin) => {
            Err(deny(&env.thread.node, session, settings, login, command, origin))
        }
        Some(_) | None => Ok(()),
    }
}

/// [`check`] for the fast path. If it fails, nothing has been charged or recorded.
#[inline]
pub(super) fn passes(env: &Env<'_>, session: &Session, command: Command<'_>) -> bool {
    session.auth.restrictions().is_none_or(|login| allows(env, session, login, command, &Origin::Client))
}

// Out of line, to keep the loop over requests small.
#[inline(never)]
fn allows(
    env: &Env<'_>,
    session: &Session,
    login: &Login,
    command: Command<'_>,
    origin: &Origin<'_, '_>,
) -> bool {
    session.check(command.spec, command.args).is_ok()
        && (origin.is_nested()
            || session.wait.progress.is_some()
            || session.wait.conflicts > 0
            || login.try_charge(env.now)
            || is_exempt_from_rate(command.spec))
}

#[cold]
fn deny(
    node: &Node,
    session: &Session,
    settings: &Settings,
    login: &Login,
    command: Command<'_>,
    origin: &Origin<'_, '_>,
) -> Refusal {
    let (Command { spec, args, .. }, name, rate) = (command, login.name(), login.rate);
    let Err(denial) = session.check(spec, args) else {
        login.count_rejected_command();
        return Refusal::Denied(format!(
            "RATELIMIT User {name} has exceeded its limit of {rate} commands per second"
        ));
    };
    audit::denial(node, session, spec, args, denial, origin.sender());
    let message = denial.message(name, spec, args, settings.acl.options.dialect);
    Refusal::Denied(match origin {
        Origin::Client | Origin::Primary => format!("{} {message}", denial.code()),
        Origin::Transaction(_) => denial.exec_error(),
        Origin::Script(_) => format!("ERR ACL failure in script: {message}"),
    })
}
