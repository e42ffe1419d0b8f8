//! Whether a command that was answered with an error may have changed something.
//!
//! Most commands check first and write afterwards, so their errors mean that nothing ran. The exceptions are listed
//! here. The client reports them as [`Effect::Unknown`] and never retries them.

use nuthatch_proto::command_table::{CommandSpec, Flags, Group, Handler, NodeCommand, ScriptCommand};

use crate::error::Effect;

/// How a command can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Atomicity {
    /// It runs completely or not at all.
    AllOrNothing,
    /// It keeps the writes it made before the error: a script, or `MIGRATE`.
    Partial,
    /// It proposes a change of the cluster, which can be committed after the node stopped waiting.
    Proposal,
}

/// Errors that a server sends instead of starting a command. A script may return an error with any code, so the code alone does not
/// tell, except for those that a server replaces once the script has written.
const NOT_STARTED: [&str; 19] = [
    "ASK ",
    "BUSY Redis is busy",
    "BUSY Valkey is busy",
    "CLUSTERDOWN ",
    "CROSSSLOT ",
    "ERR Error compiling script",
    "ERR Function not found",
    "ERR unknown command",
    "ERR wrong number of arguments",
    "LOADING Redis is loading",
    "LOADING This node is checking",
    "LOADING Valkey is loading",
    "MASTERDOWN Link with",
    "MOVED ",
    "NOAUTH ",
    "NOSCRIPT No matching script",
    "READONLY This cluster is not the active one",
    "READONLY You can't write",
    "TRYAGAIN ",
];

impl Atomicity {
    /// Classifies a command.
    pub(crate) fn of(spec: &CommandSpec) -> Self {
        use ScriptCommand::{Eval, EvalSha, FCall};
        if matches!(
            spec.handler,
            Handler::Script(Eval | EvalSha | FCall) | Handler::Node(NodeCommand::Migrate)
        ) {
            Self::Partial
        } else if spec.group == Group::Cluster && spec.flags.contains(Flags::ADMIN) {
            Self::Proposal
        } else {
            Self::AllOrNothing
        }
    }

    /// What became of a command that was answered with `error`.
    pub(crate) fn effect_of(self, error: &str) -> Effect {
        let may_have_run = match self {
            _ if error.starts_with("UNCERTAIN") => true,
            // Users, functions and some options live in a Nuthatch cluster's metadata.
            Self::AllOrNothing => error.starts_with("CLUSTERDOWN ") && error.contains("may still"),
            // An error raised inside a script keeps its code, and gets the script's name appended.
            Self::Partial => {
                error.contains(" script: ") || !NOT_STARTED.iter().any(|start| error.starts_with(start))
            }
            Self::Proposal => {
                ["CLUSTERDOWN ", "may still", "may not have been"].iter().any(|text| error.contains(text))
            }
        };
        if may_have_run { Effect::Unknown } else { Effect::Rejected }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_borrows_an_error_code_may_have_run() {
        for code in ["LOADING", "MASTERDOWN", "READONLY", "NOSCRIPT", "BUSY"] {
            assert_eq!(Atomicity::Partial.effect_of(&format!("{code} x")), Effect::Unknown, "{code}");
        }
        assert_eq!(
            Atomicity::Partial.effect_of("LOADING Redis is loading the dataset in memory"),
            Effect::Rejected
        );
    }
}
