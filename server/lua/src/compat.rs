//! The released methods that take the released command types.

use nuthatch_proto::command_table::Handler;
use nuthatch_proto::internal::released_commands::current_handler;
use nuthatch_proto::resp::Args;

use crate::cache::{Scripts, declared_flags, names_keyspace_command};
use crate::source::ScriptFlags;

impl Scripts {
    /// What the script declares that a command runs, if it runs one and that declares something.
    pub fn declared(&self, handler: Handler, args: Args<'_>) -> Option<ScriptFlags> {
        declared_flags(self, current_handler(handler), args)
    }

    /// Whether a command runs a script whose text or arguments name a command on the whole keyspace, such as SCAN.
    pub fn names_keyspace_command(&self, handler: Handler, args: Args<'_>) -> bool {
        names_keyspace_command(self, current_handler(handler), args)
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::command_table::ScriptCommand;
    use nuthatch_proto::resp::args::OwnedArgs;

    use super::*;

    #[test]
    fn released_handlers_find_the_script() {
        let args: OwnedArgs = ["EVAL", "#!lua flags=no-writes\nredis.call('scan', 0)", "0"].iter().collect();
        let scripts = Scripts::default();
        for (command, runs) in [(ScriptCommand::Eval, true), (ScriptCommand::Load, false)] {
            assert_eq!(scripts.declared(Handler::Script(command), args.as_args()).is_some(), runs);
            assert_eq!(scripts.names_keyspace_command(Handler::Script(command), args.as_args()), runs);
        }
    }
}
