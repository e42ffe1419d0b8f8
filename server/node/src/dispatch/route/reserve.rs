//! Reserves slots for a script's commands.

use nuthatch_proto::command_table::{Flags, Handler};

use crate::dispatch::command::{Caller, Command};
use crate::dispatch::env::Env;
use crate::dispatch::refusal::Refusal;
use crate::dispatch::runner::Isolation;
use crate::state::deferral::Flow;
use crate::state::session::Session;

/// Reserves the slots of a command. `Some` if the script has to be suspended for them; its rules keep the conflict.
pub(super) fn reserve(
    env: &mut Env<'_>,
    session: &Session,
    Command { spec, args, slot }: Command<'_>,
    caller: &mut Caller<'_>,
) -> Result<Option<Flow>, Refusal> {
    let node = &env.thread.node;
    let reserved = match spec.handler {
        _ if caller.isolation != Isolation::Reservation => Ok(()),
        Handler::Data(command) => {
            node.engine.reserve_for(caller.reservation, session.db, (command, args, slot))
        }
        Handler::Keyspace(_) => node.engine.reserve_all(caller.reservation).map(|()| {
            // No gate shuts from here on.
            env.in_handover = node.pause.has_it_miss_slots(env.now);
        }),
        Handler::Node(_) | Handler::Transaction(_) | Handler::Script(_) | Handler::Container => Ok(()),
    };
    let Err(conflict) = reserved else {
        let is_killed = spec.flags.contains(Flags::WRITE) && !caller.progress.begin_write();
        return if is_killed { Err(Refusal::ScriptKilled) } else { Ok(None) };
    };
    // Only a script that hides its keys from the check of its text gets here without the script lock.
    if !caller.reservation.may_wait() && node.engine.lock_scripts(caller.reservation).is_err() {
        return Err(Refusal::ScriptKeyUndeclared);
    }
    caller.rules.conflict = Some(conflict);
    Ok(Some(Flow::Retry))
}
