//! Finds the commands of a request that change the cluster's options or scripts, for `net/proxy/shared`.

use nuthatch_config::Config;
use nuthatch_proto::command_table::{Handler, NodeCommand, TransactionCommand};

use crate::admin::shared::is_change;
use crate::dispatch::command::Command;
use crate::state::queue::{Queue, Queued};

#[inline]
pub(super) fn has_changes(queue: Option<&Queue>, command: Command<'_>) -> bool {
    match queue {
        Some(queue) => {
            command.spec.handler == Handler::Transaction(TransactionCommand::Exec)
                && queue.specs().any(is_change)
        }
        None => is_change(command.spec),
    }
}

pub(super) fn sets_member_option(Command { spec, args, .. }: Command<'_>) -> bool {
    spec.handler == Handler::Node(NodeCommand::ConfigSet)
        && args.iter().skip(2).step_by(2).any(|name| str::from_utf8(name).is_ok_and(Config::describes_member))
}

#[cold]
pub(super) fn changes(queue: Option<&Queue>, command: Command<'_>) -> Vec<(Option<usize>, Queued)> {
    let Some(queue) = queue else {
        return vec![(None, Queued { spec: command.spec, slot: None, args: command.args.into() })];
    };
    let found = queue.commands.iter().enumerate().filter(|(_, queued)| is_change(queued.spec));
    found.map(|(place, queued)| (Some(place), queued.clone())).collect()
}
