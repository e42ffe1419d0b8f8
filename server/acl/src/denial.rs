//! Why a request is denied, and Redis's texts for it.

use nuthatch_proto::internal::command_table::CommandSpec;
use nuthatch_proto::resp::Args;

use crate::Dialect;
use crate::commands::full_name;
use crate::sentinel::Subcommand;

/// How much of a key or channel is repeated in messages and logs.
const OBJECT_MAX: usize = 1024;

/// The part of a request that is not allowed. Of two selectors, the one that got further gives the greater value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denial {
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
            Self::Command => "execute the command or subcommand",
            Self::Key(_) | Self::SortPattern(_) => "touch the specified keys",
            Self::Channel(_) => "access one of the channels used as arguments",
        };
        revoked(action)
    }
}

fn revoked(action: &str) -> String {
    format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. \
             This command is no longer allowed for the following reason: no permission to {action}"
    )
}

/// A [`Denial`], or a database that is not allowed. It is ordered in the same way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Violation {
    /// The database at this position; 0 for the selected one, or all.
    Database(usize),
    /// Anything else.
    Other(Denial),
}

impl Violation {
    /// Its denial, unless it concerns a database.
    pub fn denial(self) -> Option<Denial> {
        if let Self::Other(denial) = self { Some(denial) } else { None }
    }

    /// Like [`Denial::code`].
    pub fn code(self) -> &'static str {
        self.denial().map_or("NOPERM", Denial::code)
    }

    /// Like [`Denial::exec_error`].
    pub fn exec_error(self) -> String {
        self.denial().map_or_else(|| revoked("access the database"), Denial::exec_error)
    }
}

/// The name of the command, key, channel or database.
pub fn denied_object(violation: Violation, spec: &CommandSpec, args: Args<'_>) -> String {
    match violation {
        Violation::Database(0) | Violation::Other(Denial::Command) => command_name(spec, args),
        Violation::Other(Denial::SortPattern(_)) => "*".to_owned(),
        Violation::Database(position)
        | Violation::Other(Denial::Key(position) | Denial::Channel(position)) => argument(args, position),
    }
}

fn command_name(spec: &CommandSpec, args: Args<'_>) -> String {
    Subcommand::of_request(spec, args).map_or_else(|| full_name(spec), Subcommand::full_name)
}

fn argument(args: Args<'_>, position: usize) -> String {
    let name = args.get(position).unwrap_or_default();
    String::from_utf8_lossy(&name[..name.len().min(OBJECT_MAX)]).into_owned()
}

/// What the denied client is told.
pub fn denial_message(
    violation: Violation,
    user: &str,
    spec: &CommandSpec,
    args: Args<'_>,
    dialect: Dialect,
) -> String {
    let denial = match violation {
        Violation::Database(_) => return "No permissions to access database".to_owned(),
        Violation::Other(denial) => denial,
    };
    let noun = if matches!(denial, Denial::Channel(_)) { "channel" } else { "key" };
    match (denial, dialect) {
        (Denial::SortPattern(option), _) => {
            format!("{option} option of SORT denied due to insufficient ACL permissions.")
        }
        (Denial::Command, Dialect::Redis70) => {
            format!("this user has no permissions to run the '{}' command", command_name(spec, args))
        }
        (Denial::Command, Dialect::Redis72) => {
            format!("User {user} has no permissions to run the '{}' command", command_name(spec, args))
        }
        (_, Dialect::Redis70) => {
            format!("this user has no permissions to access one of the {noun}s used as arguments")
        }
        (_, Dialect::Redis72) => format!("No permissions to access a {noun}"),
    }
}

/// The reply of ACL DRYRUN.
pub fn explain_denial(
    violation: Violation,
    user: &str,
    spec: &CommandSpec,
    args: Args<'_>,
    dialect: Dialect,
) -> String {
    let denial = match violation {
        Violation::Database(position) => {
            return format!("User {user} has no permissions to access database {}", argument(args, position));
        }
        Violation::Other(denial) => denial,
    };
    let subject = match dialect {
        Dialect::Redis70 => "This user".to_owned(),
        Dialect::Redis72 => format!("User {user}"),
    };
    let (verb, noun) = match denial {
        Denial::Command => ("run", "command"),
        Denial::Key(_) => ("access", "key"),
        Denial::Channel(_) => ("access", "channel"),
        Denial::SortPattern(_) => return denial_message(violation, user, spec, args, dialect),
    };
    format!("{subject} has no permissions to {verb} the '{}' {noun}", denied_object(violation, spec, args))
}
