//! Rules about SENTINEL, which has no row in the command table: a request arrives with the row of CLUSTER FAILOVER or SHARDS.
//!
//! Earlier releases knew only those two permissions. So they still apply to each subcommand that no rule has named.

use nuthatch_proto::command_table::{Acl, CommandSpec, Handler, NodeCommand};
use nuthatch_proto::resp::Args;

use crate::RuleError;

/// Those of Valkey 9.1 and Redis 8.8, also the ones that the Sentinel port refuses, so that existing ACL files load.
const SUBCOMMANDS: [&str; 25] = [
    "failover",
    "ckquorum",
    "config",
    "debug",
    "flushconfig",
    "get-master-addr-by-name",
    "get-primary-addr-by-name",
    "help",
    "info-cache",
    "is-master-down-by-addr",
    "is-primary-down-by-addr",
    "master",
    "masters",
    "monitor",
    "myid",
    "pending-scripts",
    "primaries",
    "primary",
    "remove",
    "replicas",
    "reset",
    "sentinels",
    "set",
    "simulate-failure",
    "slaves",
];

// Sets of subcommands, with a bit for each position above.
const FAILOVER: u32 = 1;
const ALL: u32 = (1 << SUBCOMMANDS.len()) - 1;

/// The subcommands that arrive with this row.
#[inline]
fn sharing_row(spec: &CommandSpec) -> u32 {
    if spec.handler == Handler::Node(NodeCommand::ClusterShards) {
        ALL & !FAILOVER
    } else if spec.handler == Handler::Node(NodeCommand::ClusterFailover) {
        FAILOVER
    } else {
        0
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Subcommand(usize);

impl Subcommand {
    /// `None` for any other command.
    #[inline]
    pub(crate) fn of_request(spec: &CommandSpec, args: Args<'_>) -> Option<Self> {
        if sharing_row(spec) == 0 || !args.get(0)?.eq_ignore_ascii_case(b"sentinel") {
            return None;
        }
        Self::by_name(args.get(1)?)
    }

    #[cold]
    fn by_name(name: &[u8]) -> Option<Self> {
        SUBCOMMANDS.iter().position(|known| name.eq_ignore_ascii_case(known.as_bytes())).map(Self)
    }

    pub(crate) fn full_name(self) -> String {
        format!("sentinel|{}", SUBCOMMANDS[self.0])
    }

    fn bit(self) -> u32 {
        1 << self.0
    }
}

/// The subcommands that a selector allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Permissions {
    allowed: u32,
    named: u32,
}

impl Permissions {
    pub(crate) fn new(all: bool) -> Self {
        Self { allowed: if all { ALL } else { 0 }, named: 0 }
    }

    pub(crate) fn is_all(&self) -> bool {
        self.allowed == ALL
    }

    pub(crate) fn allows(&self, subcommand: Subcommand, is_row_allowed: bool) -> bool {
        self.allowed & subcommand.bit() != 0 || (is_row_allowed && self.named & subcommand.bit() == 0)
    }

    /// Applies a rule on `sentinel` or `sentinel|subcommand`.
    pub(crate) fn apply(&mut self, allow: bool, name: &str) -> Result<(), RuleError> {
        let mut parts = name.split('|').skip(1);
        let subcommands = match parts.next() {
            None => ALL,
            Some("") if allow => return Err(RuleError::Syntax),
            Some(name) => Subcommand::by_name(name.as_bytes()).ok_or(RuleError::UnknownCommand)?.bit(),
        };
        if parts.next().is_some() {
            return Err(if allow { RuleError::SubcommandArgument } else { RuleError::UnknownCommand });
        }
        self.named |= subcommands;
        self.set(subcommands, allow);
        Ok(())
    }

    pub(crate) fn set_category(&mut self, category: Acl, allow: bool) {
        if [Acl::ADMIN, Acl::DANGEROUS, Acl::SLOW].contains(&category) {
            self.set(ALL, allow);
        }
    }

    pub(crate) fn set_row(&mut self, spec: &CommandSpec, allow: bool) {
        self.set(sharing_row(spec) & !self.named, allow);
    }

    fn set(&mut self, subcommands: u32, allow: bool) {
        self.allowed = if allow { self.allowed | subcommands } else { self.allowed & !subcommands };
    }
}
