//! Why a request is denied, and Redis's texts for it.

use nuthatch_proto::command_table::CommandSpec;
use nuthatch_proto::resp::Args;

use crate::Dialect;
use crate::commands::full_name;
use crate::sentinel::Subcommand;

/// How much of a key or channel is repeated in messages and logs.
const OBJECT_MAX: usize = 1024;

/// The part of a request that is not allowed. Of two selectors, the one that got further gives the greater value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denial {
    /// The database at this position; 0 for the selected one, or all.
    Database(usize),
    /// The command.
    Command,
    /// The key at this position.
    Key(usize),
    /// This option of SORT, which needs read access to all keys.
    SortPattern(&'static str),
    /// The channel at this position.
    Channel(usize),
}

impl Denial {
    /// The error code of the reply.
    pub fn code(self) -> &'static str {
        if matches!(self, Self::SortPattern(_)) { "ERR" } else { "NOPERM" }
    }

    /// The error in the reply of EXEC for a command that was allowed when it was queued.
    pub fn exec_error(self) -> String {
        let action = match self {
            Self::Database(_) => "access the database",
            Self::Command => "execute the command or subcommand",
            Self::Key(_) | Self::SortPattern(_) => "touch the specified keys",
            Self::Channel(_) => "access one of the channels used as arguments",
        };
        format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. \
             This command is no longer allowed for the following reason: no permission to {action}"
        )
    }

    /// The name of the command, key, channel or database.
    pub fn object(self, spec: &CommandSpec, args: Args<'_>) -> String {
        match self {
            Self::Database(0) | Self::Command => command_name(spec, args),
            Self::SortPattern(_) => "*".to_owned(),
            Self::Database(position) | Self::Key(position) | Self::Channel(position) => {
                argument(args, position)
            }
        }
    }

    /// What the denied client is told.
    pub fn message(self, user: &str, spec: &CommandSpec, args: Args<'_>, dialect: Dialect) -> String {
        let noun = if matches!(self, Self::Channel(_)) { "channel" } else { "key" };
        match (self, dialect) {
            (Self::Database(_), _) => "No permissions to access database".to_owned(),
            (Self::SortPattern(option), _) => {
                format!("{option} option of SORT denied due to insufficient ACL permissions.")
            }
            (Self::Command, Dialect::Redis70) => {
                format!("this user has no permissions to run the '{}' command", command_name(spec, args))
            }
            (Self::Command, Dialect::Redis72) => {
                format!("User {user} has no permissions to run the '{}' command", command_name(spec, args))
            }
            (_, Dialect::Redis70) => {
                format!("this user has no permissions to access one of the {noun}s used as arguments")
            }
            (_, Dialect::Redis72) => format!("No permissions to access a {noun}"),
        }
    }

    /// The reply of ACL DRYRUN.
    pub fn explain(self, user: &str, spec: &CommandSpec, args: Args<'_>, dialect: Dialect) -> String {
        let (verb, noun) = match self {
            Self::Database(position) => {
                return format!(
                    "User {user} has no permissions to access database {}",
                    argument(args, position)
                );
            }
            Self::Command => ("run", "command"),
            Self::Key(_) => ("access", "key"),
            Self::Channel(_) => ("access", "channel"),
            Self::SortPattern(_) => return self.message(user, spec, args, dialect),
        };
        let subject = match dialect {
            Dialect::Redis70 => "This user".to_owned(),
            Dialect::Redis72 => format!("User {user}"),
        };
        format!("{subject} has no permissions to {verb} the '{}' {noun}", self.object(spec, args))
    }
}

fn command_name(spec: &CommandSpec, args: Args<'_>) -> String {
    Subcommand::of_request(spec, args).map_or_else(|| full_name(spec), Subcommand::full_name)
}

fn argument(args: Args<'_>, position: usize) -> String {
    let name = args.get(position).unwrap_or_default();
    String::from_utf8_lossy(&name[..name.len().min(OBJECT_MAX)]).into_owned()
}
