//! The `db=` rule: the databases of a selector, and those that a request reaches.

use std::collections::BTreeSet;
use std::fmt;

use nuthatch_proto::command_table::{
    CommandSpec, DataCommand, Flags, Group, Handler, KeyspaceCommand, NodeCommand,
};
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::number::parse_integer;

use crate::{Denial, LIST_MAX, RuleError};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Databases {
    All,
    Only(BTreeSet<usize>),
}

impl Databases {
    /// Parses what follows `db=`.
    pub(crate) fn parse(list: &str) -> Result<Self, RuleError> {
        if list.split(',').count() > LIST_MAX {
            return Err(RuleError::TooMany);
        }
        let numbers = list.split(',').map(|word| usize::try_from(word.parse::<i32>().ok()?).ok());
        numbers.collect::<Option<_>>().map(Self::Only).ok_or(RuleError::Syntax)
    }

    #[inline]
    pub(crate) fn is_all(&self) -> bool {
        matches!(self, Self::All)
    }

    pub(crate) fn contains(&self, db: usize) -> bool {
        !matches!(self, Self::Only(list) if !list.contains(&db))
    }

    /// Checks a request of a connection that has selected `db`.
    #[inline]
    pub(crate) fn check(&self, db: usize, spec: &CommandSpec, args: Args<'_>) -> Result<(), Denial> {
        if self.is_all() {
            return Ok(());
        }
        if reaches_all(spec) || (!self.contains(db) && reaches_selected(spec)) {
            return Err(Denial::Database(0));
        }
        let is_denied = |&position: &usize| {
            let number = args.get(position).and_then(parse_integer).and_then(|db| db.try_into().ok());
            !number.is_some_and(|db| self.contains(db))
        };
        let denied = if spec.handler == Handler::Data(DataCommand::Copy) {
            (4..args.len()).filter(|at| args.at(at - 1).eq_ignore_ascii_case(b"db")).find(is_denied)
        } else {
            named(spec).iter().copied().find(is_denied)
        };
        denied.map_or(Ok(()), |position| Err(Denial::Database(position)))
    }
}

/// The positions at which a command always names a database.
#[expect(clippy::wildcard_enum_match_arm, reason = "few commands name one")]
fn named(spec: &CommandSpec) -> &'static [usize] {
    match spec.handler {
        Handler::Node(NodeCommand::Select) => &[1],
        Handler::Keyspace(KeyspaceCommand::SwapDb) => &[1, 2],
        Handler::Data(DataCommand::Move) => &[2],
        // The target may be this server.
        Handler::Node(NodeCommand::Migrate) => &[4],
        _ => &[],
    }
}

fn reaches_selected(spec: &CommandSpec) -> bool {
    use NodeCommand::{ClusterCountKeysInSlot, ClusterGetKeysInSlot};
    match spec.handler {
        Handler::Data(_) | Handler::Node(ClusterCountKeysInSlot | ClusterGetKeysInSlot) => true,
        Handler::Keyspace(command) => command != KeyspaceCommand::SwapDb,
        Handler::Node(_) | Handler::Transaction(_) | Handler::Script(_) | Handler::Container => {
            !spec.keys.is_empty() && spec.group != Group::PubSub
        }
    }
}

/// Most administrative commands can show keys, destroy them or grant access, so all count unless they are listed here.
/// Changes to functions count because other users run them.
fn reaches_all(spec: &CommandSpec) -> bool {
    use NodeCommand as N;
    match spec.handler {
        Handler::Node(
            N::ClientList
            | N::ClientNoEvict
            | N::ClusterReplicas
            | N::ClusterSlaves
            | N::LastSave
            | N::Migrate
            | N::ModuleList
            | N::Role,
        ) => false,
        Handler::Node(_) => spec.flags.intersects(Flags::ADMIN.union(Flags::WRITE)),
        Handler::Keyspace(command) => command == KeyspaceCommand::FlushAll,
        Handler::Data(_) | Handler::Transaction(_) | Handler::Script(_) | Handler::Container => false,
    }
}

impl fmt::Display for Databases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("alldbs"),
            Self::Only(list) if list.is_empty() => f.write_str("resetdbs"),
            Self::Only(list) => {
                write!(f, "db={}", Vec::from_iter(list.iter().map(usize::to_string)).join(","))
            }
        }
    }
}
