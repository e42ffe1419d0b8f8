//! Which commands the Sentinel port has, and which of them need a login.
//!
//! SENTINEL has no row in the command table, because the other ports must not know it. It is audited and counted as the
//! CLUSTER subcommand that does the same job. The `acl` crate tells the two apart by the request's words.

use nuthatch_proto::command_table::{CommandSpec, Handler, NodeCommand, lookup};
use nuthatch_proto::resp::Args;

use crate::admin::resolve::{self, unknown_command, unknown_subcommand, wrong_number};
use crate::admin::text;
use crate::state::Node;
use crate::state::session::Session;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Subcommand {
    Address,
    CheckQuorum,
    Failover,
    Help,
    MyId,
    Primaries,
    Primary,
    Replicas,
    Sentinels,
    /// One that configures a Sentinel process, or takes part in its election.
    Unsupported,
}

impl Subcommand {
    pub(super) fn parse(args: Args<'_>) -> Result<Self, Vec<u8>> {
        let word = args.get(1).ok_or_else(|| wrong_number("sentinel"))?;
        let name = text(&word[..word.len().min(32)]).to_ascii_lowercase();
        let (subcommand, lengths) = match name.as_str() {
            "get-master-addr-by-name" | "get-primary-addr-by-name" => (Self::Address, 3..=3),
            "ckquorum" => (Self::CheckQuorum, 3..=3),
            "failover" => (Self::Failover, 3..=4),
            "help" => (Self::Help, 2..=2),
            "myid" => (Self::MyId, 2..=2),
            "masters" | "primaries" => (Self::Primaries, 2..=2),
            "master" | "primary" => (Self::Primary, 3..=3),
            "replicas" | "slaves" => (Self::Replicas, 3..=3),
            "sentinels" => (Self::Sentinels, 3..=3),
            "monitor"
            | "set"
            | "remove"
            | "reset"
            | "config"
            | "flushconfig"
            | "is-master-down-by-addr"
            | "is-primary-down-by-addr" => return Ok(Self::Unsupported),
            _ => return Err(unknown_subcommand("sentinel", word)),
        };
        if lengths.contains(&args.len()) {
            Ok(subcommand)
        } else {
            Err(wrong_number(&format!("sentinel|{name}")))
        }
    }
}

/// [`resolve::resolve`] for the Sentinel port.
#[cold]
pub(crate) fn resolve(
    spec: Option<&'static CommandSpec>,
    args: Args<'_>,
) -> Result<&'static CommandSpec, Vec<u8>> {
    use NodeCommand::{AclWhoAmI, ClientInfo, ClientKill, ClientList};
    let is_for_operators = |sub: &CommandSpec| {
        matches!(sub.handler, Handler::Node(AclWhoAmI | ClientInfo | ClientKill | ClientList))
    };
    let found = match spec {
        None if args.get(0).is_some_and(|name| name.eq_ignore_ascii_case(b"sentinel")) => {
            let name = if Subcommand::parse(args)? == Subcommand::Failover { "failover" } else { "shards" };
            lookup(b"cluster").and_then(|cluster| cluster.subcommand(name.as_bytes()))
        }
        Some(spec) if spec.subcommands.iter().any(is_for_operators) => {
            let sub = resolve::resolve(Some(spec), args)?;
            if !is_for_discovery(sub) && !is_for_operators(sub) {
                return Err(unknown_subcommand(spec.name, args.at(1)));
            }
            Some(sub)
        }
        Some(spec) if is_for_discovery(spec) => Some(resolve::resolve(Some(spec), args)?),
        Some(_) | None => None,
    };
    found.ok_or_else(|| unknown_command(args))
}

/// Whether clients need the command to find the primary. None of these shows or changes data or other clients.
pub(crate) fn is_for_discovery(spec: &CommandSpec) -> bool {
    use NodeCommand as C;
    let Handler::Node(command) = spec.handler else { return false };
    matches!(command, C::Auth | C::Hello | C::Ping | C::Quit | C::Info | C::Role | C::ClusterShards)
        || matches!(command, C::ClientId | C::ClientGetName | C::ClientSetName | C::ClientSetInfo)
        || matches!(command, C::Subscribe | C::PSubscribe | C::Unsubscribe | C::PUnsubscribe)
}

/// Whether the client may run the commands for discovery without logging in.
pub(crate) fn waives_login(node: &Node, session: &Session) -> bool {
    session.client.is_sentinel() && !node.config.settings().sentinel.require_auth
}
